//! The pages. Each file has a page's handlers first, then the commands that it sends, then its HTML.

pub(crate) mod clients;
pub(crate) mod cluster;
mod diagram;
pub(crate) mod history;
pub(crate) mod keys;
pub(crate) mod locks;
pub(crate) mod login;
mod search;
pub(crate) mod value;
