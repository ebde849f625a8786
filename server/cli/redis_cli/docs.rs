//! `help`, and what the prompt knows of commands. The server that is asked says it, so that hints fit it; without one, this release does.

use steadfast_server::commands::command_docs;
use steadfast_server::resp::{Frame, FrameReader, Protocol, encode};

use super::print::say;
use super::session::Session;
use super::syntax::Syntax;
use super::{Stop, version};

/// A command, or a subcommand.
#[derive(Debug)]
pub(super) struct Entry {
    /// In capitals.
    pub(crate) name: Vec<String>,
    pub(super) syntax: Syntax,
    summary: String,
    since: String,
    group: String,
}

impl Entry {
    fn is_named(&self, words: &[Vec<u8>]) -> bool {
        let alike = |(own, word): (&String, &Vec<u8>)| own.as_bytes().eq_ignore_ascii_case(word);
        self.name.iter().zip(words).all(alike)
    }
}

/// Commands in the order of their names.
#[derive(Debug, Default)]
pub(super) struct Docs(pub(super) Vec<Entry>);

/// Whether a command is not for the server.
pub(super) fn is_help(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"help") || word == b"?"
}

impl Docs {
    /// What the server tells; without one, or where it tells nothing, what this release knows.
    pub(super) fn load(session: &mut Session) -> Self {
        if session.is_connected()
            && let Ok(answer @ (Frame::Map(_) | Frame::Array(_))) =
                session.call(&["COMMAND", "DOCS"])
        {
            return Self::of(answer);
        }
        let mut own = Vec::new();
        encode(&command_docs(), Protocol::Resp3, &mut own);
        Self::of(FrameReader::new(&*own).read().expect("the encoder writes a whole reply"))
    }

    fn of(answer: Frame) -> Self {
        let mut entries = Vec::new();
        add(answer, &mut entries);
        entries.sort_by(|one, other| one.name.cmp(&other.name));
        Self(entries)
    }

    /// The command that a line begins with, by as many words as fit.
    pub(super) fn find(&self, words: &[Vec<u8>]) -> Option<&Entry> {
        let fitting = self.0.iter().filter(|it| it.name.len() <= words.len() && it.is_named(words));
        fitting.max_by_key(|entry| entry.name.len())
    }

    /// The groups of commands.
    pub(super) fn groups(&self) -> Vec<&str> {
        let mut groups: Vec<&str> = self.0.iter().map(|entry| &*entry.group).collect();
        groups.sort_unstable();
        groups.dedup();
        groups
    }
}

/// Adds commands by name, and their subcommands.
fn add(answer: Frame, entries: &mut Vec<Entry>) {
    let text =
        |answer: &Frame| String::from_utf8_lossy(answer.text().unwrap_or_default()).into_owned();
    let mut all = answer.into_elements().into_iter();
    while let (Some(name), Some(about)) = (all.next(), all.next()) {
        let name = text(&name).to_ascii_uppercase();
        let mut entry = Entry {
            name: name.split('|').map(str::to_owned).collect(),
            syntax: Syntax::nothing(),
            summary: String::new(),
            since: String::new(),
            group: String::new(),
        };
        let mut fields = about.into_elements().into_iter();
        while let (Some(field), Some(value)) = (fields.next(), fields.next()) {
            match &*text(&field) {
                "summary" => entry.summary = text(&value),
                "since" => entry.since = text(&value),
                "group" => entry.group = text(&value),
                "arguments" => entry.syntax = Syntax::of_docs(value),
                "subcommands" => add(value, entries),
                _ => {}
            }
        }
        entries.push(entry);
    }
}

/// Prints help about commands, a group (`@string`), or the prompt.
pub(super) fn help(session: &mut Session, about: &[Vec<u8>]) -> Result<(), Stop> {
    let Some(first) = about.first() else { return say(general()) };
    if !session.is_connected() {
        let _ = session.connect(); // help is there without a server
    }
    let docs = Docs::load(session);
    let mut out = Vec::new();
    let group = first.strip_prefix(b"@");
    for entry in &docs.0 {
        let is_meant = match group {
            Some(group) => entry.group.as_bytes().eq_ignore_ascii_case(group),
            None => about.len() <= entry.name.len() && entry.is_named(about),
        };
        if !is_meant {
            continue;
        }
        let (name, syntax) = (entry.name.join(" "), entry.syntax.shown());
        out.push(format!("\r\n  \x1b[1m{name}\x1b[0m \x1b[90m{syntax}\x1b[0m\r\n"));
        out.push(format!("  \x1b[33msummary:\x1b[0m {}\r\n", entry.summary));
        out.push(format!("  \x1b[33msince:\x1b[0m {}\r\n", entry.since));
        if group.is_none() {
            out.push(format!("  \x1b[33mgroup:\x1b[0m {}\r\n", entry.group));
        }
    }
    say(out.concat() + "\r\n")
}

fn general() -> String {
    let version = version();
    format!(
        "redis-cli {version}
To get help about Redis commands type:
      \"help @<group>\" to get a list of commands in <group>
      \"help <command>\" for help on <command>
      \"help <tab>\" to get a list of possible help topics
      \"quit\" to exit

To set redis-cli preferences:
      \":set hints\" enable online hints
      \":set nohints\" disable online hints
Set your preferences in ~/.redisclirc
"
    )
}
