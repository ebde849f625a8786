//! `steadfast container`: the image's entry point. It understands what the official image of Redis is told: flags, a file, or a program
//! with its arguments. It may not set anything of a server's: what differs in a container stands in the image's environment
//! (`STEADFAST_SETTINGS`), for a server can also be started past this, by a shell for example.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use rustix::fs::{Access, Mode, access};
use rustix::process::{WaitOptions, getuid, umask, wait};
use tokio::signal::unix::{SignalKind, signal};

/// Whom data belongs to, in the official image as in ours: a volume is taken over as it is.
const USER: u32 = 999;
const GROUP: u32 = 1000;

const SERVER: &str = "redis-server";
/// What a shell answers for a program that it can't run.
const CANNOT_RUN: u8 = 127;

/// Becomes what the words say. Comes back only if that can't be run.
pub(crate) fn run(words: &[String]) -> ExitCode {
    let (program, arguments) = program(words);
    let mut next = Command::new(program);
    next.args(arguments);
    if program == SERVER {
        let here = Path::new(".");
        if getuid().is_root() {
            if let Err(error) = hand_over(here) {
                eprintln!(
                    "steadfast: cannot give all files here to user {USER}: {error}; going on without"
                );
            }
            next.uid(USER).gid(GROUP);
        } else if access(here, Access::WRITE_OK).is_err() {
            eprintln!(
                "steadfast: user {} may not write here. If the data is to lie here, start this container as root (`user: root`): it gives the \
                 directory to user {USER}, and then serves as that one.",
                getuid().as_raw()
            );
        }
    }
    let found = umask(Mode::RWXG | Mode::RWXO); // data is for the server alone, unless somebody has said otherwise
    if found != Mode::WGRP | Mode::WOTH {
        umask(found);
    }
    let error = next.exec();
    eprintln!("steadfast: cannot run `{program}`: {error}");
    ExitCode::from(CANNOT_RUN)
}

/// The program that is meant, and its arguments: a server for flags, for a file of settings, and for nothing.
fn program(words: &[String]) -> (&str, &[String]) {
    match words.split_first() {
        Some((first, rest)) if !first.starts_with('-') && first.strip_suffix(".conf").is_none() => {
            (first, rest)
        }
        _ => (SERVER, words),
    }
}

/// Gives the server's user what others own below a directory, and the directory. Links are given, not what they lead to.
fn hand_over(path: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    if found.uid() != USER {
        lchown(path, Some(USER), Some(GROUP))?;
    }
    if found.is_dir() {
        for entry in fs::read_dir(path)? {
            hand_over(&entry?.path())?;
        }
    }
    Ok(())
}

/// Buries processes that have lost their parents, as the first process of a container must: what `docker exec` has left behind, say. The
/// server has no children of its own.
pub(crate) async fn bury_orphans() {
    let Ok(mut ended) = signal(SignalKind::child()) else { return };
    while ended.recv().await.is_some() {
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As the official image's entry point takes its words.
    #[test]
    fn words_mean_a_server_or_a_program() {
        for (line, meant) in [
            ("", "redis-server"),
            ("--appendonly yes", "redis-server --appendonly yes"),
            ("/etc/redis/redis.conf --port 1", "redis-server /etc/redis/redis.conf --port 1"),
            ("redis-server --save 60 1", "redis-server --save 60 1"),
            ("redis-cli -h redis ping", "redis-cli -h redis ping"),
            ("sh", "sh"),
        ] {
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            let (first, rest) = program(&words);
            let all: Vec<&str> =
                std::iter::once(first).chain(rest.iter().map(String::as_str)).collect();
            assert_eq!(all.join(" "), meant);
        }
    }
}
