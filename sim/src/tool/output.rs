//! Standard output and standard error of the command-line tool. Unlike `println!`, these functions
//! do not panic on a closed pipe.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write};
use std::process::exit;

use super::ExitStatus;

/// Prints a line to standard output, with the syntax of `println!`. Exits the process if the line
/// cannot be written.
#[macro_export]
macro_rules! outputln {
    ($($format:tt)*) => {
        $crate::tool::output::line(format_args!($($format)*))
    };
}

/// Prints a line to standard output. Exits silently with [`ExitStatus::PipeClosed`] if the reader
/// has closed the pipe, and with an error message and [`ExitStatus::Error`] on any other write
/// error.
pub fn line(text: Arguments<'_>) {
    let Err(cause) = writeln!(io::stdout(), "{text}") else { return };
    if cause.kind() == ErrorKind::BrokenPipe {
        exit(ExitStatus::PipeClosed as i32);
    }
    error(&format!("failed to write to standard output: {cause}"));
    exit(ExitStatus::Error as i32);
}

/// Prints a line to standard error. A write error is ignored, because it could not be reported
/// anywhere.
pub fn error(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}
