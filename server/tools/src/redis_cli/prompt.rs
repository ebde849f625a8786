//! The interactive prompt. On a terminal it provides line editing, hints and completion. Otherwise,
//! input is read line by line.
//!
//! Line editing uses `rustyline`. It is derived from linenoise, the library that redis-cli uses, so
//! key bindings and dumb-terminal handling are the same. The alternative, reedline, is designed for
//! shells, draws its own prompt and is several times larger.

use std::borrow::Cow;
use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::{CmdKind, Highlighter};
use rustyline::hint::{Hint, Hinter};
use rustyline::history::MemHistory;
use rustyline::validate::Validator;
use rustyline::{Config, Context, Editor, Helper};
use steadfast_core::base::quoting::split_args;

use super::docs::{self, CommandDocs};
use super::history::{History, LINES_MAX, dotfile};
use super::interrupts::Interrupts;
use super::options::Options;
use super::print::{OutputFormat, write_stdout};
use super::quote::leading_number;
use super::session::Session;
use super::{CliError, input};
use crate::client::io_error_message;

/// The duration of a command is printed if it takes at least this long.
const SLOW_COMMAND: Duration = Duration::from_millis(500);

/// Runs commands until the end of the input or `quit`.
pub(super) fn run(options: Options) -> Result<(), CliError> {
    let mut session = Session::new(options);
    session.interrupts = Interrupts::for_prompt().ok();
    if let Err(error) = session.connect() {
        error.report(); // not fatal, because each command tries to reconnect
    }
    if !io::stdin().is_terminal() {
        return without_terminal(&mut session);
    }
    let mut prompt = create_editor(&mut session)?;
    let mut history = History::load(dotfile("REDISCLI_HISTFILE", ".rediscli_history"));
    for line in &history.lines {
        let _ = prompt.add_history_entry(line.as_str()); // in-memory history cannot fail
    }
    loop {
        let line = match prompt.readline(&session.prompt()) {
            Ok(line) => line,
            Err(ReadlineError::Eof | ReadlineError::Interrupted) => return Ok(()),
            Err(error) => return Err(CliError::failed(error.to_string())),
        };
        // Pasted text may contain several lines, each of which is a separate command.
        for line in line.lines().filter(|line| !line.is_empty()) {
            let _ = prompt.add_history_entry(line);
            let read = split_args(line.as_bytes());
            history.add(line, split_repeat_count(read.as_deref().unwrap_or_default()).1);
            let hints = prompt.helper_mut().map(|helper| &mut helper.hints_enabled);
            if !run_line(&mut session, read, hints)? {
                return Ok(());
            }
        }
    }
}

/// Runs commands from a file or pipe, without a prompt. The input need not be UTF-8.
fn without_terminal(session: &mut Session) -> Result<(), CliError> {
    while let Some(line) = read_line()? {
        if !run_line(session, split_args(&line), None)? {
            break;
        }
    }
    Ok(())
}

fn read_line() -> Result<Option<Vec<u8>>, CliError> {
    input::read_line().map_err(|error| CliError::failed(io_error_message(&error)))
}

/// Splits a line into an optional leading repeat count and the command.
fn split_repeat_count(args: &[Vec<u8>]) -> (Option<i64>, &[Vec<u8>]) {
    match args {
        [first, rest @ ..] if !rest.is_empty() => match leading_number(first) {
            (times, b"") => (Some(times), rest),
            _ => (None, args),
        },
        _ => (None, args),
    }
}

/// Runs one line. Returns `false` if the prompt should exit.
fn run_line(
    session: &mut Session,
    line: Option<Vec<Vec<u8>>>,
    hints: Option<&mut bool>,
) -> Result<bool, CliError> {
    let Some(line) = line else {
        write_stdout("Invalid argument(s)\n")?;
        return Ok(true);
    };
    let (times, command) = split_repeat_count(&line);
    let Some(first) = command.first() else { return Ok(true) };
    if times.is_some_and(|times| times <= 0) {
        write_stdout("Invalid redis-cli repeat command option value.\n")?;
        return Ok(true);
    }
    match (&*first.to_ascii_lowercase(), command) {
        (b"quit" | b"exit", _) => return Ok(false),
        ([b':', ..], _) => set_preference(command, "", hints)?,
        (b"help" | b"?", [_, topic @ ..]) => docs::help(session, topic)?,
        (b"clear", [_]) => write_stdout("\x1b[H\x1b[2J")?,
        (b"restart", _) => write_stdout("Use 'restart' only in Lua debugging mode.\n")?,
        (b"connect", [_, host, port]) => {
            session.options.endpoint.host = String::from_utf8_lossy(host).into_owned();
            let port = u16::try_from(leading_number(port).0);
            session.options.endpoint.port = port.unwrap_or(0);
            session.options.endpoint.socket = None;
            if let Err(error) = session.connect() {
                error.report();
            }
        }
        _ => {
            let started = Instant::now();
            if let Err(error) = session.run(command, times.unwrap_or(1)) {
                if error.text.is_empty() {
                    return Err(error); // standard output is closed
                }
                error.report();
            }
            let elapsed = started.elapsed();
            if elapsed >= SLOW_COMMAND && session.options.printer.format == OutputFormat::Standard {
                write_stdout(format!("({:.2}s)\n", elapsed.as_secs_f64()))?;
            }
        }
    }
    Ok(true)
}

/// Handles `:set hints` and `:set nohints`. `from` is the prefix for error messages, such as the
/// name of the preferences file.
fn set_preference(args: &[Vec<u8>], from: &str, hints: Option<&mut bool>) -> Result<(), CliError> {
    let shown =
        |at: usize| String::from_utf8_lossy(args.get(at).map_or(&b""[..], |arg| arg)).into_owned();
    if args.len() < 2 || !shown(0).eq_ignore_ascii_case(":set") {
        return write_stdout(format!("{from}unknown redis-cli internal command '{}'\n", shown(0)));
    }
    let hints_enabled = match &*shown(1).to_ascii_lowercase() {
        "hints" => true,
        "nohints" => false,
        _ => return write_stdout(format!("{from}unknown redis-cli preference '{}'\n", shown(1))),
    };
    if let Some(hints) = hints {
        *hints = hints_enabled;
    }
    Ok(())
}

/// Provides hints and completions to the line editor.
struct PromptHelper {
    docs: CommandDocs,
    hints_enabled: bool,
}

type Prompt = Editor<PromptHelper, MemHistory>;

/// Creates the line editor, with the server's command documentation and the user's preferences.
fn create_editor(session: &mut Session) -> Result<Prompt, CliError> {
    let failed = |error: ReadlineError| CliError::failed(error.to_string());
    let config = Config::builder().max_history_size(LINES_MAX).map_err(failed)?.build();
    let history = MemHistory::with_config(&config);
    let mut editor = Editor::with_history(config, history).map_err(failed)?;
    let mut helper = PromptHelper { docs: CommandDocs::load(session), hints_enabled: true };
    let file = dotfile("REDISCLI_RCFILE", ".redisclirc").map(std::fs::read);
    for line in file.and_then(Result::ok).unwrap_or_default().split(|byte| *byte == b'\n') {
        let args = split_args(line).unwrap_or_default();
        if !args.is_empty() {
            set_preference(&args, ".redisclirc: ", Some(&mut helper.hints_enabled))?;
        }
    }
    editor.set_helper(Some(helper));
    Ok(editor)
}

/// A hint that shows the remaining arguments of a command. It is displayed but never inserted into
/// the line.
struct ArgumentHint(String);

impl Hint for ArgumentHint {
    fn display(&self) -> &str {
        &self.0
    }

    fn completion(&self) -> Option<&str> {
        None
    }
}

impl Hinter for PromptHelper {
    type Hint = ArgumentHint;

    fn hint(&self, line: &str, at: usize, _: &Context<'_>) -> Option<ArgumentHint> {
        if !self.hints_enabled || at < line.len() {
            return None;
        }
        let mut typed = split_args(line.as_bytes())?;
        let ends_with_space = line.ends_with(char::is_whitespace);
        let last = if ends_with_space { None } else { typed.pop() };
        // An argument is considered complete only once a space follows it. The command name is
        // matched without waiting for the space.
        let entry = self.docs.find(&typed).or_else(|| {
            typed.extend(last);
            self.docs.find(&typed)
        })?;
        let rest = entry.syntax.remaining_after(typed.get(entry.name.len()..)?)?.to_notation();
        let space = if ends_with_space { "" } else { " " };
        (!rest.is_empty()).then(|| ArgumentHint(format!("{space}{rest}")))
    }
}

impl Completer for PromptHelper {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let typed = &line[..at];
        let topic = typed.split_at_checked(5);
        let about = topic.filter(|(first, _)| first.eq_ignore_ascii_case("help "));
        let from = about.map_or(0, |(_, rest)| typed.len() - rest.trim_start().len());
        let typed = &typed[from..];
        let groups = self.docs.groups().into_iter().map(|group| format!("@{group}"));
        let groups = groups.filter(|_| about.is_some());
        let names = self.docs.0.iter().map(|entry| entry.name.join(" "));
        let has_prefix = |name: &String| {
            name.get(..typed.len()).is_some_and(|first| first.eq_ignore_ascii_case(typed))
        };
        Ok((from, groups.chain(names).filter(has_prefix).collect()))
    }
}

impl Highlighter for PromptHelper {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        Cow::Owned(format!("\x1b[90m{hint}\x1b[0m"))
    }
}

impl Validator for PromptHelper {}

impl Helper for PromptHelper {}

/// Prompts for a password, and masks the input with asterisks.
pub(super) fn ask_password() -> Result<Vec<u8>, CliError> {
    if !io::stdin().is_terminal() {
        return Ok(read_line()?.unwrap_or_default());
    }
    let failed = |error: ReadlineError| match error {
        ReadlineError::Eof | ReadlineError::Interrupted => CliError::silent(1),
        error => CliError::failed(error.to_string()),
    };
    let mut editor: Editor<PasswordMask, MemHistory> =
        Editor::with_history(Config::default(), MemHistory::new()).map_err(failed)?;
    editor.set_helper(Some(PasswordMask));
    editor.readline("Please input password: ").map(String::into_bytes).map_err(failed)
}

/// Displays the input as asterisks.
struct PasswordMask;

impl Highlighter for PasswordMask {
    fn highlight<'l>(&self, line: &'l str, _: usize) -> Cow<'l, str> {
        Cow::Owned("*".repeat(line.chars().count()))
    }

    fn highlight_char(&self, _: &str, _: usize, _: CmdKind) -> bool {
        true
    }
}

impl Hinter for PasswordMask {
    type Hint = String;
}

impl Completer for PasswordMask {
    type Candidate = String;
}

impl Validator for PasswordMask {}

impl Helper for PasswordMask {}
