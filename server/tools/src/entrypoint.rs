//! `steadfast container`: the image's entry point. Like the official Redis image, it accepts flags,
//! a configuration file, or a program with its arguments.
//!
//! It must not change server settings, because a server can also be started without it, for example
//! from a shell. Container defaults belong in the image's `STEADFAST_SETTINGS` variable.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use rustix::fs::{Access, Mode, access};
use rustix::process::{getuid, umask};

/// The owner of the data files. The official image uses the same IDs, so its volumes work
/// unchanged.
const USER: u32 = 999;
const GROUP: u32 = 1000;

const SERVER: &str = "redis-server";
/// The exit code that shells use when a program cannot be run.
const CANNOT_RUN: u8 = 127;

/// Replaces this process with the selected program. Returns only if `exec` fails.
pub(crate) fn run(args: &[String]) -> ExitCode {
    let (program, arguments) = program(args);
    let mut command = Command::new(program);
    command.args(arguments);
    if program == SERVER {
        let working_dir = Path::new(".");
        if getuid().is_root() {
            if let Err(error) = chown_recursive(working_dir) {
                eprintln!(
                    "steadfast: cannot change the owner of the working directory to user {USER}: \
                     {error}; continuing anyway"
                );
            }
            command.uid(USER).gid(GROUP);
        } else if access(working_dir, Access::WRITE_OK).is_err() {
            eprintln!(
                "steadfast: user {} cannot write to the working directory. To store data there, \
                 start the container as root (`user: root`): it then changes the directory's \
                 owner to user {USER} and runs the server as that user.",
                getuid().as_raw()
            );
        }
    }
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

/// Makes the server's user the owner of `path` and everything below it. Does not follow symbolic
/// links.
fn chown_recursive(path: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    if metadata.uid() != USER {
        lchown(path, Some(USER), Some(GROUP))?;
    }
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            chown_recursive(&entry?.path())?;
        }
    }
    Ok(())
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
