//! Runs a single command from the command line, or a script file (`--eval`).

use std::fs::File;
use std::path::Path;

use steadfast_server::config::input_files::decode_all;

use super::options::{Options, StdinArg};
use super::print::write_stdout;
use super::quote::unquoted;
use super::session::Session;
use super::{CliError, docs};
use crate::client::io_error_message;

/// Runs the command as many times as `-r` specifies.
pub(super) fn run(mut options: Options) -> Result<(), CliError> {
    let given = std::mem::take(&mut options.args);
    let repeat = options.repeat;
    if let Some(path) = options.script.clone() {
        let mut session = Session::new(options);
        session.connect()?;
        let args = script(&path, given)?;
        return session.run(&args, repeat);
    }
    let args = prepare_args(&options, given)?;
    let mut session = Session::new(options);
    match args.split_first() {
        Some((first, topic)) if docs::is_help(first) => docs::help(&mut session, topic),
        _ => session.run(&args, repeat),
    }
}

/// Applies `--quoted-input`, `-x` and `-X` to the arguments.
fn prepare_args(options: &Options, mut args: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, CliError> {
    if options.quoted_input {
        let parsed: Option<Vec<_>> = args.iter().map(|arg| unquoted(arg)).collect();
        let Some(read) = parsed else {
            write_stdout("Invalid quoted string\n")?;
            return Err(CliError::silent(1));
        };
        args = read;
    }
    match &options.input {
        StdinArg::None => {}
        StdinArg::Last => args.push(read_stdin()?),
        StdinArg::Named(tag) => match args.iter_mut().find(|arg| *arg == tag) {
            Some(arg) => *arg = read_stdin()?,
            None => return Err(CliError::failed("Using -X option but stdin tag not match.")),
        },
    }
    Ok(args)
}

fn read_stdin() -> Result<Vec<u8>, CliError> {
    super::input::read_value().map_err(|error| {
        CliError::failed(format!("Reading from standard input: {}", io_error_message(&error)))
    })
}

/// Builds the `EVAL` command for a script file. A comma separates the keys from the arguments.
fn script(path: &Path, given: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, CliError> {
    let script = File::open(path).and_then(decode_all).map_err(|error| {
        CliError::failed(format!(
            "Can't open file '{}': {}",
            path.display(),
            io_error_message(&error)
        ))
    })?;
    let keys = given.iter().position(|arg| arg == b",").unwrap_or(given.len());
    let mut args = vec![b"EVAL".to_vec(), script, keys.to_string().into_bytes()];
    let is_comma = |at: usize| at == keys;
    args.extend(given.into_iter().enumerate().filter(|(at, _)| !is_comma(*at)).map(|(_, it)| it));
    Ok(args)
}
