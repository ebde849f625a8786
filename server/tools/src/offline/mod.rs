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

use std::fmt::Display;
use std::process::ExitCode;

/// Prints the error of a tool, if there is one, and returns the tool's exit code.
pub(crate) fn exit_code(result: Result<(), impl Display>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("steadfast: {error}");
    ExitCode::FAILURE
}
