//! Collects directives from files, standard input and flags into one list, as `redis-server` does.
//! It expands `include`, resolves relative paths, and drops directives that are overridden later.

use std::io;
use std::path::{Path, PathBuf};

use glob::{MatchOptions, Pattern};

use super::directive::{Directive, Effect, find};
use super::error::ConfigError;
use super::file::{self, ConfigLine};
use super::input_files;

/// The maximum nesting depth of `include`.
const INCLUDES_MAX: usize = 16;

/// Settings whose repeated lines accumulate.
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
pub(super) struct DirectiveCollector {
    lines: Vec<ConfigLine>,
    /// The most recent `dir` value. Redis makes it the working directory, so relative paths are
    /// resolved against it.
    dir: Option<PathBuf>,
    stdin: String,
    /// Text to use in place of standard input. A running node must not read standard input a second
    /// time.
    saved_stdin: Option<String>,
}

impl DirectiveCollector {
    /// Creates a collector that starts with the default directives in `lines`. Directives added
    /// later override them. A `dir` in `lines` does not affect relative paths. If `saved_stdin` is
    /// given, `-` reads that text instead of standard input.
    pub(super) fn with_defaults(lines: Vec<ConfigLine>, saved_stdin: Option<String>) -> Self {
        Self { lines, saved_stdin, ..Self::default() }
    }

    /// Adds the directives of a file, of all files that match a wildcard pattern, or of standard
    /// input for `-`.
    pub(super) fn read(&mut self, path: &str, depth: usize) -> Result<(), ConfigError> {
        if path == "-" {
            let text = if let Some(saved) = &mut self.saved_stdin {
                std::mem::take(saved)
            } else {
                let bytes = input_files::decode_all(io::stdin())
                    .map_err(|error| unreadable(path, error))?;
                String::from_utf8_lossy(&bytes).into_owned()
            };
            self.stdin.push_str(&text);
            return self.add(file::parse_lines(path, &text)?, depth);
        }
        let has_wildcard = path.contains(['*', '?', '[']);
        for path in if has_wildcard { self.expand(path) } else { vec![self.locate(path)] } {
            let name = path.to_string_lossy();
            let bytes = input_files::read(&path).map_err(|error| unreadable(&name, error))?;
            self.add(file::parse_lines(&name, &String::from_utf8_lossy(&bytes))?, depth)?;
        }
        Ok(())
    }

    /// Adds directives, and reads the files that they include.
    pub(super) fn add(&mut self, lines: Vec<ConfigLine>, depth: usize) -> Result<(), ConfigError> {
        for mut line in lines {
            match (&*line.name, &mut line.args[..]) {
                ("include", _) if depth == INCLUDES_MAX => {
                    return Err(ConfigError::IncludeLoop(line.location));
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

    /// Returns all directives so far, including those that a later one overrides.
    pub(super) fn lines(&self) -> &[ConfigLine] {
        &self.lines
    }

    /// Returns the directives that take effect, in order, and the text that was read from standard
    /// input.
    pub(super) fn finish(mut self) -> (Vec<ConfigLine>, String) {
        // Compose makes an empty password from a variable that is not set.
        if self.lines.iter().any(|line| line.name == "cluster") {
            self.lines.retain(|line| line.name != "requirepass" || line.args != [""]);
        }
        let (mut kept, mut seen) = (Vec::new(), Vec::new());
        for mut line in self.lines.iter().rev().cloned() {
            if let Some(directive) = find(&line.name).filter(|it| !is_repeated(it)) {
                if seen.contains(&directive.name) && !CUMULATIVE.contains(&directive.name) {
                    continue;
                }
                seen.push(directive.name);
                self.normalize(directive, &mut line.args);
            }
            kept.push(line);
        }
        kept.reverse();
        (kept, self.stdin)
    }

    /// Splits multiple values that were passed as one argument (`--save "60 1"`), and resolves a
    /// relative path.
    fn normalize(&self, directive: &Directive, args: &mut Vec<String>) {
        let [arg] = &mut args[..] else { return };
        if arg.is_empty() {
            return;
        }
        if directive.syntax.is_list() {
            if let Ok(parts) = file::split(arg) {
                *args = parts;
            }
        } else if INPUT_FILES.contains(&directive.name) {
            *arg = self.locate(arg).to_string_lossy().into_owned();
        } else if let Some(dir) = &self.dir
            && OUTPUT_FILES.contains(&directive.name)
        {
            *arg = dir.join(&*arg).to_string_lossy().into_owned();
        }
    }

    /// Resolves a relative path against `dir`, as Redis does. If the resulting path does not exist,
    /// falls back to the working directory.
    fn locate(&self, path: &str) -> PathBuf {
        let in_dir = self.dir.as_ref().map(|dir| dir.join(path));
        in_dir.filter(|path| path.exists()).unwrap_or_else(|| path.into())
    }

    /// Returns the paths that match a pattern, in alphabetical order. Like `locate`, it tries `dir`
    /// first.
    fn expand(&self, pattern: &str) -> Vec<PathBuf> {
        let escaped = self.dir.as_ref().map(|dir| Pattern::escape(&dir.to_string_lossy()));
        let in_dir =
            escaped.map(|dir| glob_paths(&Path::new(&dir).join(pattern).to_string_lossy()));
        in_dir.filter(|paths| !paths.is_empty()).unwrap_or_else(|| glob_paths(pattern))
    }
}

/// Returns the absolute form of a path, without `.` components or a trailing slash.
pub(super) fn absolute(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
    path.components().collect::<PathBuf>().to_string_lossy().into_owned()
}

const fn is_repeated(directive: &Directive) -> bool {
    matches!(directive.effect, Effect::Repeated(_))
}

/// Matches like glob(3): `**` is not special, wildcards do not match a leading dot, and a malformed
/// pattern matches nothing.
fn glob_paths(pattern: &str) -> Vec<PathBuf> {
    let mut pattern = pattern.replace("[^", "[!");
    while pattern.contains("**") {
        pattern = pattern.replace("**", "*");
    }
    Path::new(&pattern).parent().into_iter().for_each(input_files::watch_directory);
    let options = MatchOptions {
        require_literal_leading_dot: true,
        require_literal_separator: true,
        case_sensitive: true,
    };
    let unlisted = input_files::unlisted_files()
        .filter(|path| Pattern::new(&pattern).is_ok_and(|it| it.matches_path_with(path, options)));
    glob::glob_with(&pattern, options).into_iter().flatten().flatten().chain(unlisted).collect()
}

fn unreadable(path: &str, source: io::Error) -> ConfigError {
    ConfigError::Unreadable { path: input_files::redact_path(path).to_owned(), source }
}
