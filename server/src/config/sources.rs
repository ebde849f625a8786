//! Collects the directives of files, standard input and flags into one list, as `redis-server` does: it expands `include`, resolves
//! relative paths, and drops directives that a later one overrides.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use glob::{MatchOptions, Pattern};

use super::directive::{Directive, Effect, named};
use super::error::ConfigError;
use super::file::{self, Line};

/// The deepest nesting of `include`.
const INCLUDES_MAX: usize = 16;

/// Settings whose repeated lines add up.
const CUMULATIVE: [&str; 2] = ["save", "client-output-buffer-limit"];
/// Settings that name a file which the node creates.
const OUTPUT_FILES: [&str; 3] = ["logfile", "pidfile", "unixsocket"];
/// Settings that name a file or directory which the node reads.
const INPUT_FILES: [&str; 8] = [
    "aclfile",
    "cluster-secret-file",
    "tls-ca-cert-dir",
    "tls-ca-cert-file",
    "tls-cert-file",
    "tls-client-cert-file",
    "tls-client-key-file",
    "tls-key-file",
];

/// The directives that have been read so far.
#[derive(Debug, Default)]
pub(super) struct Collector {
    lines: Vec<Line>,
    /// The last `dir`. Redis makes it the working directory, so relative paths start there.
    dir: Option<PathBuf>,
    stdin: String,
    /// Stands in for standard input, which a running node must not read again.
    saved_stdin: Option<String>,
}

impl Collector {
    /// Starts with directives that all others override. A `dir` among them does not affect relative paths. With `saved_stdin`, `-`
    /// gives that text instead of standard input.
    pub(super) fn with_defaults(lines: Vec<Line>, saved_stdin: Option<String>) -> Self {
        Self { lines, saved_stdin, ..Self::default() }
    }

    /// Adds the directives of a file, of all files that match a wildcard pattern, or of standard input for `-`.
    pub(super) fn read(&mut self, path: &str, depth: usize) -> Result<(), ConfigError> {
        if path == "-" {
            let text = if let Some(saved) = &mut self.saved_stdin {
                std::mem::take(saved)
            } else {
                let mut bytes = Vec::new();
                io::stdin().read_to_end(&mut bytes).map_err(|error| unreadable(path, error))?;
                String::from_utf8_lossy(&bytes).into_owned()
            };
            self.stdin.push_str(&text);
            return self.add(file::lines(path, &text)?, depth);
        }
        let has_wildcard = path.contains(['*', '?', '[']);
        for path in if has_wildcard { self.expand(path) } else { vec![self.locate(path)] } {
            let name = path.to_string_lossy();
            let bytes = fs::read(&path).map_err(|error| unreadable(&name, error))?;
            self.add(file::lines(&name, &String::from_utf8_lossy(&bytes))?, depth)?;
        }
        Ok(())
    }

    /// Adds directives, and reads the files that they include.
    pub(super) fn add(&mut self, lines: Vec<Line>, depth: usize) -> Result<(), ConfigError> {
        for mut line in lines {
            match (&*line.name, &mut line.words[..]) {
                ("include", _) if depth == INCLUDES_MAX => {
                    return Err(ConfigError::IncludeLoop(line.place));
                }
                ("include", paths) => {
                    paths.iter().try_for_each(|path| self.read(path, depth + 1))?;
                    continue;
                }
                ("dir", [path]) if !path.is_empty() => {
                    *path = absolute(&self.locate(path));
                    self.dir = Some(PathBuf::from(&*path));
                }
                _ => {}
            }
            self.lines.push(line);
        }
        Ok(())
    }

    /// Returns the directives that take effect, in order, and the text that was read from standard input.
    pub(super) fn finish(self) -> (Vec<Line>, String) {
        let (mut kept, mut seen) = (Vec::new(), Vec::new());
        for mut line in self.lines.iter().rev().cloned() {
            if let Some(directive) = named(&line.name).filter(|it| !is_lines(it)) {
                if seen.contains(&directive.name) && !CUMULATIVE.contains(&directive.name) {
                    continue;
                }
                seen.push(directive.name);
                self.normalize(directive, &mut line.words);
            }
            kept.push(line);
        }
        kept.reverse();
        (kept, self.stdin)
    }

    /// Splits several values that came as one argument (`--save "60 1"`), and resolves a relative path.
    fn normalize(&self, directive: &Directive, words: &mut Vec<String>) {
        let [word] = &mut words[..] else { return };
        if word.is_empty() {
            return;
        }
        if directive.form.has_words() {
            if let Ok(parts) = file::split(word) {
                *words = parts;
            }
        } else if INPUT_FILES.contains(&directive.name) {
            *word = self.locate(word).to_string_lossy().into_owned();
        } else if let Some(dir) = &self.dir
            && OUTPUT_FILES.contains(&directive.name)
        {
            *word = dir.join(&*word).to_string_lossy().into_owned();
        }
    }

    /// A relative path is in `dir` if it exists there, as in Redis, and otherwise in the working directory.
    fn locate(&self, path: &str) -> PathBuf {
        let in_dir = self.dir.as_ref().map(|dir| dir.join(path));
        in_dir.filter(|path| path.exists()).unwrap_or_else(|| path.into())
    }

    /// The paths that match a pattern, in alphabetical order. Like `locate`, it tries `dir` first.
    fn expand(&self, pattern: &str) -> Vec<PathBuf> {
        let escaped = self.dir.as_ref().map(|dir| Pattern::escape(&dir.to_string_lossy()));
        let in_dir = escaped.map(|dir| matching(&Path::new(&dir).join(pattern).to_string_lossy()));
        in_dir.filter(|paths| !paths.is_empty()).unwrap_or_else(|| matching(pattern))
    }
}

/// Returns a path as an absolute one, without `.` components and without a trailing slash.
pub(super) fn absolute(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
    path.components().collect::<PathBuf>().to_string_lossy().into_owned()
}

const fn is_lines(directive: &Directive) -> bool {
    matches!(directive.effect, Effect::Lines(_))
}

/// Matches like glob(3): `**` is not special, a wildcard matches no leading dot, and a malformed pattern matches nothing.
fn matching(pattern: &str) -> Vec<PathBuf> {
    let mut pattern = pattern.replace("[^", "[!");
    while pattern.contains("**") {
        pattern = pattern.replace("**", "*");
    }
    let options = MatchOptions { require_literal_leading_dot: true, ..MatchOptions::new() };
    glob::glob_with(&pattern, options).into_iter().flatten().flatten().collect()
}

fn unreadable(path: &str, source: io::Error) -> ConfigError {
    ConfigError::Unreadable { path: path.to_owned(), source }
}
