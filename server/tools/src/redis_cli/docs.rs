//! The `help` command, and the command documentation used for hints and completion. The
//! documentation is fetched from the connected server so that it matches that server. The built-in
//! command table is the fallback.

use steadfast_server::commands::command_docs;
use steadfast_server::resp::{Frame, FrameReader, Protocol, encode};

use super::print::write_stdout;
use super::session::Session;
use super::syntax::Syntax;
use super::{CliError, version};

/// The documentation of a command or subcommand.
#[derive(Debug)]
pub(super) struct CommandDoc {
    /// The command name and any subcommand name, in upper case.
    pub(crate) name: Vec<String>,
    pub(super) syntax: Syntax,
    summary: String,
    since: String,
    group: String,
}

impl CommandDoc {
    fn matches_name(&self, args: &[Vec<u8>]) -> bool {
        let matches = |(part, arg): (&String, &Vec<u8>)| part.as_bytes().eq_ignore_ascii_case(arg);
        self.name.iter().zip(args).all(matches)
    }
}

/// The documentation of all commands, sorted by name.
#[derive(Debug, Default)]
pub(super) struct CommandDocs(pub(super) Vec<CommandDoc>);

/// Returns whether this is the `help` command, which is handled locally.
pub(super) fn is_help(arg: &[u8]) -> bool {
    arg.eq_ignore_ascii_case(b"help") || arg == b"?"
}

impl CommandDocs {
    /// Fetches `COMMAND DOCS` from the server, and falls back to the built-in documentation.
    pub(super) fn load(session: &mut Session) -> Self {
        if session.is_connected()
            && let Ok(reply @ (Frame::Map(_) | Frame::Array(_))) =
                session.call(&["COMMAND", "DOCS"])
        {
            return Self::from_reply(reply);
        }
        Self::built_in()
    }

    /// Returns the documentation of this binary's own commands.
    pub(super) fn built_in() -> Self {
        let mut encoded = Vec::new();
        encode(&command_docs(), Protocol::Resp3, &mut encoded);
        Self::from_reply(
            FrameReader::new(&*encoded).read().expect("the encoder writes a complete reply"),
        )
    }

    fn from_reply(reply: Frame) -> Self {
        let mut entries = Vec::new();
        add_entries(reply, &mut entries);
        entries.sort_by(|one, other| one.name.cmp(&other.name));
        Self(entries)
    }

    /// Returns the command with the longest name that is a prefix of `args`.
    pub(super) fn find(&self, args: &[Vec<u8>]) -> Option<&CommandDoc> {
        let matching =
            self.0.iter().filter(|it| it.name.len() <= args.len() && it.matches_name(args));
        matching.max_by_key(|entry| entry.name.len())
    }

    /// Returns the sorted names of the command groups.
    pub(super) fn groups(&self) -> Vec<&str> {
        let mut groups: Vec<&str> = self.0.iter().map(|entry| &*entry.group).collect();
        groups.sort_unstable();
        groups.dedup();
        groups
    }
}

/// Appends the commands and subcommands of a `COMMAND DOCS` reply to `entries`.
fn add_entries(reply: Frame, entries: &mut Vec<CommandDoc>) {
    let mut all = reply.into_elements().into_iter();
    while let (Some(name), Some(docs)) = (all.next(), all.next()) {
        let name = name.lossy_text().to_ascii_uppercase();
        let mut entry = CommandDoc {
            name: name.split('|').map(str::to_owned).collect(),
            syntax: Syntax::empty(),
            summary: String::new(),
            since: String::new(),
            group: String::new(),
        };
        let mut fields = docs.into_elements().into_iter();
        while let (Some(field), Some(value)) = (fields.next(), fields.next()) {
            match &*field.lossy_text() {
                "summary" => entry.summary = value.lossy_text(),
                "since" => entry.since = value.lossy_text(),
                "group" => entry.group = value.lossy_text(),
                "arguments" => entry.syntax = Syntax::from_docs(value),
                "subcommands" => add_entries(value, entries),
                _ => {}
            }
        }
        entries.push(entry);
    }
}

/// Prints help for a command or a group (`@string`), or general help if there is no topic.
pub(super) fn help(session: &mut Session, topic: &[Vec<u8>]) -> Result<(), CliError> {
    let Some(first) = topic.first() else { return write_stdout(general_help()) };
    if !session.is_connected() {
        let _ = session.connect(); // help also works offline
    }
    let docs = CommandDocs::load(session);
    let mut out = Vec::new();
    let group = first.strip_prefix(b"@");
    for entry in &docs.0 {
        let is_selected = match group {
            Some(group) => entry.group.as_bytes().eq_ignore_ascii_case(group),
            None => topic.len() <= entry.name.len() && entry.matches_name(topic),
        };
        if !is_selected {
            continue;
        }
        let (name, syntax) = (entry.name.join(" "), entry.syntax.to_notation());
        out.push(format!("\r\n  \x1b[1m{name}\x1b[0m \x1b[90m{syntax}\x1b[0m\r\n"));
        out.push(format!("  \x1b[33msummary:\x1b[0m {}\r\n", entry.summary));
        out.push(format!("  \x1b[33msince:\x1b[0m {}\r\n", entry.since));
        if group.is_none() {
            out.push(format!("  \x1b[33mgroup:\x1b[0m {}\r\n", entry.group));
        }
    }
    write_stdout(out.concat() + "\r\n")
}

fn general_help() -> String {
    let version = version();
    format!(
        "redis-cli {version}\nCommands:\n  help <command>    Show the syntax and summary of a command\n  help @<group>     Show all commands in a group\n  help <tab>        Cycle through the help topics\n  quit              Leave the prompt\n\nPreferences (add them to ~/.redisclirc to keep them):\n  :set hints        Show argument hints while typing\n  :set nohints      Hide argument hints
"
    )
}
