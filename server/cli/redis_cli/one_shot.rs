//! One command of the command line, or a script out of a file.

use std::io::Read;
use std::path::Path;

use super::options::{Input, Options};
use super::print::say;
use super::quote::unquoted;
use super::session::Session;
use super::{Stop, docs};
use crate::client::plain;

/// Runs it as often as the options say.
pub(super) fn run(mut options: Options) -> Result<(), Stop> {
    let given = std::mem::take(&mut options.words);
    let repeat = options.repeat;
    if let Some(path) = options.script.clone() {
        let mut session = Session::new(options);
        session.connect()?;
        let words = script(&path, given)?;
        return session.run(&words, repeat);
    }
    let words = words(&options, given)?;
    let mut session = Session::new(options);
    match words.split_first() {
        Some((first, about)) if docs::is_help(first) => docs::help(&mut session, about),
        _ => session.run(&words, repeat),
    }
}

/// The words as they are sent.
fn words(options: &Options, mut words: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, Stop> {
    if options.quoted_input {
        let read: Option<Vec<_>> = words.iter().map(|word| unquoted(word)).collect();
        let Some(read) = read else {
            say("Invalid quoted string\n")?;
            return Err(Stop::silent(1));
        };
        words = read;
    }
    match &options.input {
        Input::None => {}
        Input::Last => words.push(standard_input()?),
        Input::Named(tag) => match words.iter_mut().find(|word| *word == tag) {
            Some(word) => *word = standard_input()?,
            None => return Err(Stop::failed("Using -X option but stdin tag not match.")),
        },
    }
    Ok(words)
}

fn standard_input() -> Result<Vec<u8>, Stop> {
    let mut text = Vec::new();
    let read = std::io::stdin().lock().read_to_end(&mut text);
    read.map_err(|why| Stop::failed(format!("Reading from standard input: {}", plain(&why))))?;
    Ok(text)
}

/// EVAL with the script of a file; a comma stands between keys and arguments.
fn script(path: &Path, given: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, Stop> {
    let script = std::fs::read(path).map_err(|why| {
        Stop::failed(format!("Can't open file '{}': {}", path.display(), plain(&why)))
    })?;
    let keys = given.iter().position(|word| word == b",").unwrap_or(given.len());
    let mut words = vec![b"EVAL".to_vec(), script, keys.to_string().into_bytes()];
    let is_comma = |at: usize| at == keys;
    words.extend(given.into_iter().enumerate().filter(|(at, _)| !is_comma(*at)).map(|(_, it)| it));
    Ok(words)
}
