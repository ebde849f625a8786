//! The pages. Each file has a page's handlers first, then the commands that it sends, then its HTML.

pub(crate) mod action;
pub(crate) mod clients;
mod diagram;
pub(crate) mod element;
pub(crate) mod history;
pub(crate) mod indexes;
pub(crate) mod keys;
pub(crate) mod locks;
pub(crate) mod login;
pub(crate) mod overview;
pub(crate) mod prompt;
mod resources;
mod search;
mod shards;
mod usage;
pub(crate) mod value;
