//! The lines that were typed at the prompt, in a file of their own: one a line, as redis-cli keeps them. What holds a password is
//! remembered while the prompt is open, and never written.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Lines that are kept.
pub(super) const LINES_MAX: usize = 100;

/// A file of the user's: the one that the environment names, or `name` at home. `/dev/null` stands for none.
pub(super) fn dotfile(variable: &str, name: &str) -> Option<PathBuf> {
    let some = |variable: &str| std::env::var_os(variable).filter(|path| !path.is_empty());
    let named = some(variable).map(PathBuf::from);
    let path = named.or_else(|| Some(Path::new(&some("HOME")?).join(name)))?;
    (path != Path::new("/dev/null")).then_some(path)
}

/// See the file's head.
#[derive(Debug)]
pub(super) struct History {
    path: Option<PathBuf>,
    pub(super) lines: Vec<String>,
}

impl History {
    /// What was typed before.
    pub(super) fn load(path: Option<PathBuf>) -> Self {
        let (path, text) = match path.as_ref().map(fs::read) {
            Some(Ok(text)) => (path, text),
            Some(Err(error)) if error.kind() == io::ErrorKind::NotFound => (path, Vec::new()),
            _ => (None, Vec::new()), // saving would replace the lines that could not be read
        };
        let text = String::from_utf8_lossy(&text);
        let lines = text.lines().map(|line| line.trim_end_matches('\r').to_owned()).collect();
        let mut own = Self { path, lines };
        own.shorten();
        own
    }

    fn shorten(&mut self) {
        let surplus = self.lines.len().saturating_sub(LINES_MAX);
        self.lines.drain(..surplus);
    }

    /// Keeps a line, unless it is the last one again, or holds a secret.
    pub(super) fn add(&mut self, line: &str, words: &[Vec<u8>]) {
        if is_secret(words) || self.lines.last().is_some_and(|last| last == line) {
            return;
        }
        self.lines.push(line.to_owned());
        self.shorten();
        let _ = self.save(); // a home that can't be written is no reason to stop
    }

    fn save(&self) -> io::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        let mut file =
            OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        file.write_all((self.lines.join("\n") + "\n").as_bytes())
    }
}

/// Settings whose values are secrets, or half of one.
const SECRETS: [&str; 8] = [
    "masterauth",
    "masteruser",
    "requirepass",
    "tls-key-file-pass",
    "tls-client-key-file-pass",
    "sentinel-pass",
    "sentinel-user",
    "auth-pass",
];

/// Whether a command may hold a password.
fn is_secret(words: &[Vec<u8>]) -> bool {
    let words: Vec<String> =
        words.iter().map(|word| String::from_utf8_lossy(word).to_ascii_lowercase()).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match &*words {
        ["auth", ..] | ["acl", "setuser" | "deluser" | "getuser", ..] => true,
        ["config" | "sentinel", rest @ ..] => rest.iter().any(|word| SECRETS.contains(word)),
        ["hello", rest @ ..] => rest.contains(&"auth"),
        ["migrate", rest @ ..] => rest.contains(&"auth") || rest.contains(&"auth2"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use steadfast_core::base::quoting::words;

    use super::*;

    /// A history file that cannot be read is not replaced, and one that is missing is created.
    #[test]
    fn an_unreadable_file_is_left_alone() {
        let dir = tempfile::tempdir().expect("there is room");
        assert_eq!(History::load(Some(dir.path().into())).path, None);
        assert!(History::load(Some(dir.path().join("missing"))).path.is_some());
    }

    #[test]
    fn secrets_are_known() {
        let secret = |line: &str| is_secret(&words(line.as_bytes()).expect("it is well quoted"));
        for line in [
            "AUTH x",
            "acl SETUSER a >x",
            "config set maxmemory 0 requirepass x",
            "hello 3 auth a b",
            "migrate h 1 k 0 1 auth x",
        ] {
            assert!(secret(line), "{line}");
        }
        for line in ["get auth", "acl list", "config get maxmemory", "hello 3", ""] {
            assert!(!secret(line), "{line}");
        }
    }
}
