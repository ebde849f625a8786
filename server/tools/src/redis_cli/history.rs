//! The prompt's history file, with one command per line as in redis-cli. Commands that may contain
//! a password can be recalled during the session, but are never written to the file.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The maximum number of lines to keep.
pub(super) const LINES_MAX: usize = 100;

/// Returns the path in the environment variable `variable`, falling back to the file `name` in the
/// home directory. Returns `None` for `/dev/null`.
pub(super) fn dotfile(variable: &str, name: &str) -> Option<PathBuf> {
    let env_var = |variable: &str| std::env::var_os(variable).filter(|path| !path.is_empty());
    let from_env = env_var(variable).map(PathBuf::from);
    let path = from_env.or_else(|| Some(Path::new(&env_var("HOME")?).join(name)))?;
    (path != Path::new("/dev/null")).then_some(path)
}

/// The command history that is saved between sessions.
#[derive(Debug)]
pub(super) struct History {
    path: Option<PathBuf>,
    pub(super) lines: Vec<String>,
}

impl History {
    /// Loads the history from `path`.
    pub(super) fn load(path: Option<PathBuf>) -> Self {
        let (path, text) = match path.as_ref().map(fs::read) {
            Some(Ok(text)) => (path, text),
            Some(Err(error)) if error.kind() == io::ErrorKind::NotFound => (path, Vec::new()),
            _ => (None, Vec::new()), // disable saving, which would overwrite the unreadable file
        };
        let text = String::from_utf8_lossy(&text);
        let lines = text.lines().map(|line| line.trim_end_matches('\r').to_owned()).collect();
        let mut history = Self { path, lines };
        history.truncate();
        history
    }

    fn truncate(&mut self) {
        let excess = self.lines.len().saturating_sub(LINES_MAX);
        self.lines.drain(..excess);
    }

    /// Appends a line and saves the file, unless the line repeats the previous one or may contain a
    /// password.
    pub(super) fn add(&mut self, line: &str, args: &[Vec<u8>]) {
        if may_contain_password(args) || self.lines.last().is_some_and(|last| last == line) {
            return;
        }
        self.lines.push(line.to_owned());
        self.truncate();
        let _ = self.save(); // an unwritable history file is not fatal
    }

    fn save(&self) -> io::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        let mut file =
            OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        file.write_all((self.lines.join("\n") + "\n").as_bytes())
    }
}

/// Settings whose values are passwords or user names.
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

fn may_contain_password(args: &[Vec<u8>]) -> bool {
    let lowercase: Vec<String> =
        args.iter().map(|arg| String::from_utf8_lossy(arg).to_ascii_lowercase()).collect();
    let args: Vec<&str> = lowercase.iter().map(String::as_str).collect();
    match &*args {
        ["auth", ..] | ["acl", "setuser" | "deluser" | "getuser", ..] => true,
        ["config" | "sentinel", rest @ ..] => rest.iter().any(|arg| SECRETS.contains(arg)),
        ["hello", rest @ ..] => rest.contains(&"auth"),
        ["migrate", rest @ ..] => rest.contains(&"auth") || rest.contains(&"auth2"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use steadfast_core::base::quoting::split_args;

    use super::*;

    #[test]
    fn unreadable_history_file_is_not_overwritten() {
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        assert_eq!(History::load(Some(dir.path().into())).path, None);
        assert!(History::load(Some(dir.path().join("missing"))).path.is_some());
    }

    #[test]
    fn commands_with_passwords_are_detected() {
        let secret = |line: &str| {
            may_contain_password(&split_args(line.as_bytes()).expect("the quoting is valid"))
        };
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
