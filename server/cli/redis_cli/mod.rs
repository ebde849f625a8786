//! `steadfast cli`, which is `redis-cli` as well: what people type and scripts run against Redis must not notice that it is another
//! program. So texts, exit codes and even oddities are those of redis-cli 7.0 (`server/tests/real/test_redis_cli.py` compares them and
//! lists what differs). It is a client like any other: nothing here knows more of a server than the protocol tells.
//!
//! `options` reads the command line, `session` is a connection with what redis-cli remembers of it, `print` formats its
//! replies. Without a command there is a `prompt`; `keyspace`, `latency`, `stat`, `backup`, `pipe` and `lru_test` are what redis-cli does
//! instead of running one.

mod backup;
mod docs;
mod history;
mod interrupts;
mod keyspace;
mod latency;
mod lru_test;
mod one_shot;
mod option_table;
mod options;
mod pipe;
mod print;
mod prompt;
mod quote;
mod session;
mod stat;
mod syntax;
mod uri;

use std::ffi::OsString;
use std::io;
use std::process::ExitCode;

use steadfast_core::commands::REDIS_VERSION;

pub(crate) use backup::{BackupArgs, backup};
pub(crate) use options::cli_options;

use options::{Mode, Options};
use session::Session;

use crate::client::plain;

/// Runs the tool to its end; `words` is the command line behind the program's name.
pub(crate) fn run(words: &[OsString]) -> ExitCode {
    match options::parse(words).and_then(start) {
        Ok(()) => ExitCode::SUCCESS,
        Err(stop) => {
            stop.tell();
            ExitCode::from(stop.code)
        }
    }
}

fn start(mut options: Options) -> Result<(), Stop> {
    if options.asks_password {
        options.password = Some(prompt::ask_password()?);
    }
    let Some(mode) = options.mode else {
        if options.script.is_none() && options.words.is_empty() {
            return prompt::run(options);
        }
        return one_shot::run(options);
    };
    if mode == Mode::IntrinsicLatency {
        return latency::intrinsic(options.intrinsic_seconds);
    }
    let mut session = Session::new(options);
    session.connect()?;
    match mode {
        Mode::Latency => latency::run(&mut session),
        Mode::LatencyDist => latency::spectrum(&mut session),
        Mode::Dump => backup::run(&mut session),
        Mode::Functions => backup::functions(&mut session),
        Mode::Pipe => pipe::run(session),
        Mode::BigKeys | Mode::MemKeys => keyspace::largest(&mut session, mode == Mode::MemKeys),
        Mode::HotKeys => keyspace::hottest(&mut session),
        Mode::Stat => stat::run(&mut session),
        Mode::Scan => keyspace::scan(&mut session),
        Mode::LruTest => lru_test::run(&mut session),
        Mode::IntrinsicLatency => Ok(()),
    }
}

/// The release of Redis whose tool this is, and ours.
fn version() -> String {
    format!("{REDIS_VERSION} (steadfast {})", env!("CARGO_PKG_VERSION"))
}

/// Why the tool, or a command at its prompt, does not go on.
#[derive(Debug)]
pub(crate) struct Stop {
    /// For standard error; empty if all is said.
    text: String,
    code: u8,
    /// Another connection would do no better.
    is_final: bool,
}

impl Stop {
    pub(crate) fn failed(text: impl Into<String>) -> Self {
        Self { text: text.into(), code: 1, is_final: true }
    }

    fn silent(code: u8) -> Self {
        Self { text: String::new(), code, is_final: true }
    }

    /// The connection is of no use any more.
    fn lost(why: &io::Error) -> Self {
        let is_final = why.kind() == io::ErrorKind::InvalidData;
        Self { is_final, ..Self::failed(format!("Error: {}", plain(why))) }
    }

    /// Standard output can't be written. One whose reader is gone ends others by a signal: the shell sees the same number.
    fn unread(why: &io::Error) -> Self {
        const BY_SIGPIPE: u8 = 128 + 13;
        match why.kind() {
            io::ErrorKind::BrokenPipe => Self::silent(BY_SIGPIPE),
            _ => Self::failed(format!("cannot write what was answered: {}", plain(why))),
        }
    }

    fn tell(&self) {
        if !self.text.is_empty() {
            print::complain(&self.text);
        }
    }
}
