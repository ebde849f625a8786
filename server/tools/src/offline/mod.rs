//! The tools that read a data directory or an archive directly. They share `replay` and
//! `logged_requests` for the log of a stopped node, and `past` for the retained history.

pub(crate) mod archive;
pub(crate) mod check;
pub(crate) mod export;
pub(crate) mod history;
pub(crate) mod inspect;
mod logged_requests;
pub(crate) mod migrate;
pub(crate) mod past;
pub(crate) mod recover;
mod replay;
mod steps;
