//! The prompt: lines are edited, hinted and completed on a terminal, and read as they are from elsewhere.
//!
//! `rustyline` edits them. It descends from linenoise, which redis-cli uses, so keys do what hands are used to, and terminals that can't
//! move a cursor are treated alike. reedline is as well kept, and made for shells: it draws its own prompt, and brings several times the
//! code.

use std::borrow::Cow;
use std::io::{self, BufRead, IsTerminal};
use std::time::{Duration, Instant};

use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::{CmdKind, Highlighter};
use rustyline::hint::{Hint, Hinter};
use rustyline::history::MemHistory;
use rustyline::validate::Validator;
use rustyline::{Config, Context, Editor, Helper};
use steadfast_core::base::quoting::words;

use super::Stop;
use super::docs::{self, Docs};
use super::history::{History, LINES_MAX, dotfile};
use super::interrupts::Interrupts;
use super::options::Options;
use super::print::{Form, say};
use super::quote::leading_number;
use super::session::Session;
use crate::client::plain;

/// Commands that took longer say so.
const SLOW: Duration = Duration::from_millis(500);

/// Reads lines until there are none, or one says `quit`.
pub(super) fn run(options: Options) -> Result<(), Stop> {
    let mut session = Session::new(options);
    session.interrupts = Interrupts::of_prompt().ok();
    if let Err(why) = session.connect() {
        why.tell(); // each command tries again
    }
    if !io::stdin().is_terminal() {
        return without_terminal(&mut session);
    }
    let mut prompt = open(&mut session)?;
    let mut history = History::load(dotfile("REDISCLI_HISTFILE", ".rediscli_history"));
    for line in &history.lines {
        let _ = prompt.add_history_entry(line.as_str()); // kept in memory: it can't fail
    }
    loop {
        let line = match prompt.readline(&session.prompt()) {
            Ok(line) => line,
            Err(ReadlineError::Eof | ReadlineError::Interrupted) => return Ok(()),
            Err(why) => return Err(Stop::failed(why.to_string())),
        };
        // What was pasted may have several lines: each is a command of its own.
        for line in line.lines().filter(|line| !line.is_empty()) {
            let _ = prompt.add_history_entry(line);
            let read = words(line.as_bytes());
            history.add(line, own_words(read.as_deref().unwrap_or_default()).1);
            let hints = prompt.helper_mut().map(|helper| &mut helper.are_hinted);
            if !obey(&mut session, read, hints)? {
                return Ok(());
            }
        }
    }
}

/// Lines of a file or a pipe: no prompt is shown, and any bytes will do.
fn without_terminal(session: &mut Session) -> Result<(), Stop> {
    let mut input = io::stdin().lock();
    loop {
        let mut line = Vec::new();
        let read = input.read_until(b'\n', &mut line);
        if read.map_err(|why| Stop::failed(plain(&why)))? == 0 {
            return Ok(());
        }
        if !obey(session, words(line.trim_ascii_end()), None)? {
            return Ok(());
        }
    }
}

/// A command in front of which may stand how often it is to run.
fn own_words(words: &[Vec<u8>]) -> (Option<i64>, &[Vec<u8>]) {
    match words {
        [first, rest @ ..] if !rest.is_empty() => match leading_number(first) {
            (times, b"") => (Some(times), rest),
            _ => (None, words),
        },
        _ => (None, words),
    }
}

/// Does what a line says; answers whether another one may follow.
fn obey(
    session: &mut Session,
    line: Option<Vec<Vec<u8>>>,
    hints: Option<&mut bool>,
) -> Result<bool, Stop> {
    let Some(line) = line else {
        say("Invalid argument(s)\n")?;
        return Ok(true);
    };
    let (times, command) = own_words(&line);
    let Some(first) = command.first() else { return Ok(true) };
    if times.is_some_and(|times| times <= 0) {
        say("Invalid redis-cli repeat command option value.\n")?;
        return Ok(true);
    }
    match (&*first.to_ascii_lowercase(), command) {
        (b"quit" | b"exit", _) => return Ok(false),
        ([b':', ..], _) => prefer(command, "", hints)?,
        (b"help" | b"?", [_, about @ ..]) => docs::help(session, about)?,
        (b"clear", [_]) => say("\x1b[H\x1b[2J")?,
        (b"restart", _) => say("Use 'restart' only in Lua debugging mode.\n")?,
        (b"connect", [_, host, port]) => {
            session.options.place.host = String::from_utf8_lossy(host).into_owned();
            let port = u16::try_from(leading_number(port).0);
            session.options.place.port = port.unwrap_or(0);
            session.options.place.socket = None;
            if let Err(why) = session.connect() {
                why.tell();
            }
        }
        _ => {
            let began = Instant::now();
            if let Err(why) = session.run(command, times.unwrap_or(1)) {
                if why.text.is_empty() {
                    return Err(why); // nobody reads the answers
                }
                why.tell();
            }
            let took = began.elapsed();
            if took >= SLOW && session.options.printer.form == Form::Standard {
                say(format!("({:.2}s)\n", took.as_secs_f64()))?;
            }
        }
    }
    Ok(true)
}

/// `:set hints` and `:set nohints`. A preference that there is not is told with the file's name in front, if it came from there.
fn prefer(words: &[Vec<u8>], from: &str, hints: Option<&mut bool>) -> Result<(), Stop> {
    let shown = |at: usize| {
        String::from_utf8_lossy(words.get(at).map_or(&b""[..], |word| word)).into_owned()
    };
    if words.len() < 2 || !shown(0).eq_ignore_ascii_case(":set") {
        return say(format!("{from}unknown redis-cli internal command '{}'\n", shown(0)));
    }
    let are_hinted = match &*shown(1).to_ascii_lowercase() {
        "hints" => true,
        "nohints" => false,
        _ => return say(format!("{from}unknown redis-cli preference '{}'\n", shown(1))),
    };
    if let Some(hints) = hints {
        *hints = are_hinted;
    }
    Ok(())
}

/// What the editor asks about a line.
struct Assistant {
    docs: Docs,
    are_hinted: bool,
}

type Prompt = Editor<Assistant, MemHistory>;

/// An editor that knows the server's commands and the user's preferences.
fn open(session: &mut Session) -> Result<Prompt, Stop> {
    let failed = |why: ReadlineError| Stop::failed(why.to_string());
    let config = Config::builder().max_history_size(LINES_MAX).map_err(failed)?.build();
    let history = MemHistory::with_config(&config);
    let mut editor = Editor::with_history(config, history).map_err(failed)?;
    let mut assistant = Assistant { docs: Docs::load(session), are_hinted: true };
    let file = dotfile("REDISCLI_RCFILE", ".redisclirc").map(std::fs::read);
    for line in file.and_then(Result::ok).unwrap_or_default().split(|byte| *byte == b'\n') {
        let words = words(line).unwrap_or_default();
        if !words.is_empty() {
            prefer(&words, ".redisclirc: ", Some(&mut assistant.are_hinted))?;
        }
    }
    editor.set_helper(Some(assistant));
    Ok(editor)
}

/// What may follow: shown, and never taken over.
struct Rest(String);

impl Hint for Rest {
    fn display(&self) -> &str {
        &self.0
    }

    fn completion(&self) -> Option<&str> {
        None
    }
}

impl Hinter for Assistant {
    type Hint = Rest;

    fn hint(&self, line: &str, at: usize, _: &Context<'_>) -> Option<Rest> {
        if !self.are_hinted || at < line.len() {
            return None;
        }
        let mut typed = words(line.as_bytes())?;
        let is_between = line.ends_with(char::is_whitespace);
        let last = if is_between { None } else { typed.pop() };
        // A word counts once a space follows, but for the command's own name.
        let entry = self.docs.find(&typed).or_else(|| {
            typed.extend(last);
            self.docs.find(&typed)
        })?;
        let rest = entry.syntax.behind(typed.get(entry.name.len()..)?)?.shown();
        let space = if is_between { "" } else { " " };
        (!rest.is_empty()).then(|| Rest(format!("{space}{rest}")))
    }
}

impl Completer for Assistant {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let typed = &line[..at];
        let about = typed.split_at_checked(5);
        let about = about.filter(|(first, _)| first.eq_ignore_ascii_case("help "));
        let from = about.map_or(0, |(_, rest)| typed.len() - rest.trim_start().len());
        let typed = &typed[from..];
        let groups = self.docs.groups().into_iter().map(|group| format!("@{group}"));
        let groups = groups.filter(|_| about.is_some());
        let names = self.docs.0.iter().map(|entry| entry.name.join(" "));
        let begins = |name: &String| {
            name.get(..typed.len()).is_some_and(|first| first.eq_ignore_ascii_case(typed))
        };
        Ok((from, groups.chain(names).filter(begins).collect()))
    }
}

impl Highlighter for Assistant {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        Cow::Owned(format!("\x1b[90m{hint}\x1b[0m"))
    }
}

impl Validator for Assistant {}

impl Helper for Assistant {}

/// Asks for a password, and shows a star for each of its letters.
pub(super) fn ask_password() -> Result<Vec<u8>, Stop> {
    if !io::stdin().is_terminal() {
        let mut line = Vec::new();
        let read = io::stdin().lock().read_until(b'\n', &mut line);
        read.map_err(|why| Stop::failed(plain(&why)))?;
        return Ok(line.trim_ascii_end().to_vec());
    }
    let failed = |why: ReadlineError| match why {
        ReadlineError::Eof | ReadlineError::Interrupted => Stop::silent(1),
        why => Stop::failed(why.to_string()),
    };
    let mut editor: Editor<Stars, MemHistory> =
        Editor::with_history(Config::default(), MemHistory::new()).map_err(failed)?;
    editor.set_helper(Some(Stars));
    editor.readline("Please input password: ").map(String::into_bytes).map_err(failed)
}

/// Shows a line as stars.
struct Stars;

impl Highlighter for Stars {
    fn highlight<'l>(&self, line: &'l str, _: usize) -> Cow<'l, str> {
        Cow::Owned("*".repeat(line.chars().count()))
    }

    fn highlight_char(&self, _: &str, _: usize, _: CmdKind) -> bool {
        true
    }
}

impl Hinter for Stars {
    type Hint = String;
}

impl Completer for Stars {
    type Candidate = String;
}

impl Validator for Stars {}

impl Helper for Stars {}
