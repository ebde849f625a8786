//! `steadfast container`: the image's entry point. Like the official Redis image, it accepts flags,
//! a configuration file, or a program with its arguments.
//!
//! It must not change server settings or the user, because a server can also be started without it, for
//! example from a shell. The image's variables `STEADFAST_SETTINGS` and `STEADFAST_DROP_ROOT` do that.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use rustix::fs::Mode;
use rustix::process::umask;

const SERVER: &str = "redis-server";
/// The exit code that shells use when a program cannot be run.
const CANNOT_RUN: u8 = 127;

/// Replaces this process with the selected program. Returns only if `exec` fails.
pub(crate) fn run(args: &[String]) -> ExitCode {
    let (program, arguments) = program(args);
    let mut command = Command::new(program);
    command.args(arguments);
    let previous = umask(Mode::RWXG | Mode::RWXO); // keep data private, unless a custom umask is set
    if previous != Mode::WGRP | Mode::WOTH {
        umask(previous);
    }
    let error = command.exec();
    eprintln!("steadfast: cannot run `{program}`: {error}");
    ExitCode::from(CANNOT_RUN)
}

/// Returns the program to run and its arguments. The server is selected if there are no arguments,
/// or if the first one is a flag or a `.conf` file.
fn program(args: &[String]) -> (&str, &[String]) {
    match args.split_first() {
        Some((first, rest)) if !first.starts_with('-') && first.strip_suffix(".conf").is_none() => {
            (first, rest)
        }
        _ => (SERVER, args),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cases match the entry point of the official image.
    #[test]
    fn arguments_select_the_server_or_a_program() {
        for (line, expected) in [
            ("", "redis-server"),
            ("--appendonly yes", "redis-server --appendonly yes"),
            ("/etc/redis/redis.conf --port 1", "redis-server /etc/redis/redis.conf --port 1"),
            ("redis-server --save 60 1", "redis-server --save 60 1"),
            ("redis-cli -h redis ping", "redis-cli -h redis ping"),
            ("sh", "sh"),
        ] {
            let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            let (first, rest) = program(&args);
            let all: Vec<&str> =
                std::iter::once(first).chain(rest.iter().map(String::as_str)).collect();
            assert_eq!(all.join(" "), expected);
        }
    }
}
