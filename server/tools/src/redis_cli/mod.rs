//! `steadfast cli`, a drop-in replacement for `redis-cli`. Its output, exit codes and quirks match
//! redis-cli 7.0, so that existing scripts keep working.
//! `server/tests/end_to_end/test_redis_cli.py` compares the two and lists the differences. It is an
//! ordinary client that uses only the Redis protocol.
//!
//! `options` parses the command line, `session` holds the connection and its state, and `print`
//! formats replies. `prompt` runs if no command is given. `keyspace`, `latency`, `stat`, `rdb`,
//! `pipe` and `lru_test` implement the special modes.

mod docs;
mod history;
mod input;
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
mod rdb;
mod session;
mod stat;
mod syntax;

use std::ffi::OsString;
use std::io;
use std::process::ExitCode;

use steadfast_console::Info;
use steadfast_core::commands::REDIS_VERSION;

pub(crate) use options::cli_options;
pub(crate) use rdb::{Download, is_stream, save};

use options::{Mode, Options};
use session::Session;

use crate::client::io_error_message;

/// Runs the tool and returns its exit code. `args` excludes the program name.
pub(crate) fn run(args: &[OsString]) -> ExitCode {
    exit_code(options::parse(args).and_then(start))
}

/// Prints the error, if there is one, and returns the exit code for `result`.
fn exit_code(result: Result<(), CliError>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            error.report();
            ExitCode::from(error.code)
        }
    }
}

fn start(mut options: Options) -> Result<(), CliError> {
    if options.asks_password {
        options.password = Some(prompt::ask_password()?);
    }
    let Some(mode) = options.mode else {
        if options.script.is_none() && options.args.is_empty() {
            return prompt::run(options);
        }
        return one_shot::run(options);
    };
    if mode == Mode::IntrinsicLatency {
        return latency::intrinsic(options.intrinsic_seconds);
    }
    let mut session = Session::new(options);
    session.connect()?;
    if matches!(mode, Mode::Dump | Mode::BigKeys | Mode::MemKeys | Mode::HotKeys | Mode::Scan) {
        note_shard(&mut session)?;
    }
    match mode {
        Mode::Latency => latency::run(&mut session),
        Mode::LatencyDist => latency::spectrum(&mut session),
        Mode::Dump => rdb::run(&mut session),
        Mode::Functions => rdb::dump_functions(&mut session),
        Mode::Pipe => pipe::run(session),
        Mode::BigKeys | Mode::MemKeys => keyspace::largest(&mut session, mode == Mode::MemKeys),
        Mode::HotKeys => keyspace::hottest(&mut session),
        Mode::Stat => stat::run(&mut session),
        Mode::Scan => keyspace::scan(&mut session),
        Mode::LruTest => lru_test::run(&mut session),
        Mode::IntrinsicLatency => Ok(()),
    }
}

/// If the server is a node of a shard, says on standard error that it has only a part of the keys.
fn note_shard(session: &mut Session) -> Result<(), CliError> {
    let info = Info::parse(&session.call(&["INFO", "server"])?.lossy_text());
    if let Some(name) = info.get("shard_name") {
        print::print_error(&format!("note: this covers only shard {name}"));
    }
    Ok(())
}

/// Returns the version string, with both the emulated Redis version and the Steadfast version.
fn version() -> String {
    format!("{REDIS_VERSION} (steadfast {})", env!("CARGO_PKG_VERSION"))
}

/// An error or early exit. It terminates the tool or, in interactive mode, only the current
/// command.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct CliError {
    /// The message for standard error. Empty if there is nothing to print.
    text: String,
    code: u8,
    /// Set if reconnecting would not fix the error.
    is_fatal: bool,
}

impl CliError {
    pub(crate) fn failed(text: impl Into<String>) -> Self {
        Self { text: text.into(), code: 1, is_fatal: true }
    }

    fn silent(code: u8) -> Self {
        Self { text: String::new(), code, is_fatal: true }
    }

    /// Creates the error for a broken connection.
    fn connection_lost(error: &io::Error) -> Self {
        let is_fatal = error.kind() == io::ErrorKind::InvalidData;
        Self { is_fatal, ..Self::failed(format!("Error: {}", io_error_message(error))) }
    }

    /// Creates the error for a failed write to standard output. On a broken pipe, the tool exits
    /// silently with the same status as a process killed by SIGPIPE.
    fn stdout_failed(error: &io::Error) -> Self {
        const SIGPIPE_EXIT_CODE: u8 = 128 + 13;
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::silent(SIGPIPE_EXIT_CODE),
            _ => Self::failed(format!(
                "cannot write to standard output: {}",
                io_error_message(error)
            )),
        }
    }

    fn report(&self) {
        if !self.text.is_empty() {
            print::print_error(&self.text);
        }
    }
}
