//! Parses redis.conf and the `redis-server` command line. Both consist of setting names followed by
//! arguments. Also replaces config and ACL files.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use steadfast_core::base::quoting;

use super::directive::{Directive, find};
use super::error::ConfigError;
use super::syntax::ValueSyntax;
use crate::private_files::{create_replacement, rename_durably};

/// One occurrence of a setting in a file or on the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ConfigLine {
    /// The location for error messages, such as `line 3 of /etc/redis.conf` or `--port`.
    pub location: String,
    /// The setting's name, in lower case.
    pub name: String,
    /// The arguments after the name.
    pub args: Vec<String>,
    /// Whether the line comes from a file or standard input, and not from a flag.
    pub is_from_file: bool,
}

/// Parses a config file, skipping comments and empty lines.
///
/// # Errors
/// A line has unbalanced quotes or a trailing comment, or is not valid UTF-8.
pub(super) fn parse_lines(path: &str, text: &str) -> Result<Vec<ConfigLine>, ConfigError> {
    let mut parsed = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let location = format!("line {} of {path}", number + 1);
        let line = line.trim();
        if line.starts_with('#') && line.contains('\r') {
            return Err(ConfigError::Syntax { location, reason: LONE_CARRIAGE_RETURN });
        }
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let args = split(line)
            .map_err(|reason| ConfigError::Syntax { location: location.clone(), reason })?;
        if let Some((name, values)) = args.split_first() {
            if has_trailing_comment(line, name, values) {
                return Err(ConfigError::Syntax { location, reason: TRAILING_COMMENT });
            }
            parsed.push(ConfigLine {
                location,
                name: name.to_lowercase(),
                args: values.to_vec(),
                is_from_file: true,
            });
        }
    }
    Ok(parsed)
}

/// Such a comment would hide all settings behind it.
pub(super) const LONE_CARRIAGE_RETURN: &str =
    "a comment ends with only a carriage return. Save the file with LF or CRLF line ends";
const TRAILING_COMMENT: &str =
    "a comment needs a line of its own. If the `#` begins a value, put that value in quotes";

/// The first value may begin with `#`, as may the password hashes of a user and the new name of a command.
fn has_trailing_comment(line: &str, name: &str, values: &[String]) -> bool {
    let has_hashes = ["user", "rename-command"].iter().any(|it| name.eq_ignore_ascii_case(it));
    let is_comment = |word: &str| if has_hashes { word == "#" } else { word.starts_with('#') };
    // The line also shows whether the `#` is in quotes.
    values.iter().skip(1).any(|value| is_comment(value))
        && line.split_ascii_whitespace().skip(2).any(is_comment)
}

/// Parses the server's command line like `redis-server`: an optional config file, followed by
/// `--name` flags and their values. `--name=value` is also accepted, as is `--name value` in a
/// single argument. If the first or last argument is `-`, the result starts with an `include` line
/// for standard input.
///
/// # Errors
/// An argument is malformed or does not follow a flag.
pub(super) fn arguments(
    arguments: &[String],
) -> Result<(Option<String>, Vec<ConfigLine>), ConfigError> {
    let (file, rest) = match arguments.split_first() {
        Some((first, rest)) if !first.starts_with('-') => (Some(first.clone()), rest),
        _ => (None, arguments),
    };
    let (mut parsed, mut reads_stdin) = (Vec::<ConfigLine>::new(), false);
    for (at, arg) in rest.iter().enumerate() {
        let is_value = parsed.last().is_some_and(needs_value);
        let flag = arg.strip_prefix("--").filter(|flag| !flag.trim().is_empty() && !is_value);
        if let Some(flag) = flag {
            parsed.extend(parse_flag(flag)?);
        } else if arg == "-" && !is_value && (at == 0 || at + 1 == rest.len()) {
            reads_stdin = true;
        } else {
            let last = parsed.last_mut();
            last.ok_or_else(|| not_a_flag(format!("`{arg}`")))?.args.push(arg.clone());
        }
    }
    // If `$RULES` is empty, the shell turns `--save $RULES` into a bare `--save`.
    for line in parsed.iter_mut().filter(|line| line.name == "save" && line.args.is_empty()) {
        line.args.push(String::new());
    }
    if reads_stdin {
        let (location, name) = ("-".to_owned(), "include".to_owned());
        parsed.insert(
            0,
            ConfigLine { location, name, args: vec!["-".to_owned()], is_from_file: false },
        );
    }
    Ok((file, parsed))
}

/// Returns the error for an argument that belongs to no flag.
pub(super) const fn not_a_flag(location: String) -> ConfigError {
    ConfigError::Syntax { location, reason: "a setting must begin with --" }
}

/// Returns whether the next argument is this flag's value even if it begins with `--`, as a
/// password may.
fn needs_value(line: &ConfigLine) -> bool {
    let may_be_bare = |it: &Directive| it.syntax == ValueSyntax::YesNo || it.name == "save";
    line.args.is_empty() && find(&line.name).is_some_and(|it| !may_be_bare(it))
}

/// Parses one argument, without its leading `--`. Redis treats the argument as text appended to the
/// config file, so it may contain values, quotes and multiple lines.
fn parse_flag(flag: &str) -> Result<Vec<ConfigLine>, ConfigError> {
    let end = flag.find(|c: char| c == '=' || c.is_ascii_whitespace());
    let (name, rest) = flag.split_at(end.unwrap_or(flag.len()));
    let location = format!("--{name}");
    if let Some(value) = rest.strip_prefix('=') {
        return Ok(vec![ConfigLine {
            location,
            name: name.to_lowercase(),
            args: vec![value.to_owned()],
            is_from_file: false,
        }]);
    }
    let parsed = parse_lines(&location, flag)?.into_iter();
    Ok(parsed
        .map(|line| ConfigLine {
            location: format!("--{}", line.name),
            is_from_file: false,
            ..line
        })
        .collect())
}

/// Formats an argument for a config file, quoting it if necessary.
pub(super) fn quoted(arg: &[u8]) -> String {
    let is_plain = |c: &u8| c.is_ascii_graphic() && !matches!(c, b'"' | b'\'' | b'\\' | b'#');
    let is_plain = !arg.is_empty() && arg.iter().all(is_plain);
    let shown = if is_plain { arg.to_vec() } else { quoting::quoted(arg) };
    String::from_utf8_lossy(&shown).into_owned()
}

/// Splits a line into arguments, using Redis's quoting rules.
///
/// # Errors
/// The line has unbalanced quotes or is not valid UTF-8.
pub(super) fn split(line: &str) -> Result<Vec<String>, &'static str> {
    const INVALID_UTF8: &str = "the line is not valid UTF-8";
    // Files are decoded lossily, because their comments may be in any encoding.
    if line.contains(char::REPLACEMENT_CHARACTER) {
        return Err(INVALID_UTF8);
    }
    if line.starts_with('\u{feff}') {
        return Err(
            "a byte-order mark is in the middle of the file, as after joining two files. Remove it",
        );
    }
    let args = quoting::split_args(line.as_bytes())
        .ok_or("a quote is not closed, or a closing quote is not followed by a space")?;
    let text = args.into_iter().map(String::from_utf8).collect::<Result<_, _>>();
    text.map_err(|_| INVALID_UTF8)
}

/// Replaces the file `path` atomically, by writing `parts` to the temporary file `new`.
pub(super) fn replace<'a>(
    path: &Path,
    new: &Path,
    parts: impl IntoIterator<Item = &'a [u8]>,
) -> io::Result<()> {
    let write = || {
        let mut file = create_replacement(new, path)?;
        parts.into_iter().try_for_each(|part| file.write_all(part))?;
        file.sync_all()?;
        rename_durably(new, path)
    };
    write().inspect_err(|_| drop(fs::remove_file(new)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn parses_config_file() {
        let text = "# a comment\n\n  PORT 7000\r\nsave 900 1\nrequirepass \"a b\\\"\\x41\\n\"\nuser 'it\\'s'\nsave \"\"\nrename x\"a b\"\n";
        let parsed = parse_lines("a.conf", text).expect("the file is valid");
        let actual: Vec<_> = parsed.iter().map(|line| (&*line.name, line.args.join("|"))).collect();
        let expected = [
            ("port", "7000"),
            ("save", "900|1"),
            ("requirepass", "a b\"A\n"),
            ("user", "it's"),
            ("save", ""),
            ("rename", "xa b"),
        ];
        assert_eq!(actual, expected.map(|(name, args)| (name, args.to_owned())));
        assert_eq!(parsed[0].location, "line 3 of a.conf");
        for invalid in ["a \"b", "a 'b", "a \"b\"c", "a \"b\\"] {
            let message = parse_lines("a.conf", invalid).expect_err(invalid).to_string();
            assert!(message.contains("line 1 of a.conf"), "{message}");
        }
    }

    #[test]
    fn quoting_round_trips() {
        for arg in ["", "plain", "a b", "\"'\\", "line\r\n\tend", "#", "größer"] {
            let line = format!("name {}", quoted(arg.as_bytes()));
            let parsed = parse_lines("a.conf", &line).expect("the line is valid");
            assert_eq!(parsed[0].args, [arg], "{line}");
        }
    }

    #[test]
    fn parses_command_line() {
        let line = "--appendonly yes --maxmemory 256mb --save 900 1 --save 300 10 --port=1";
        let (file, parsed) = arguments(&args(line)).expect("the arguments are valid");
        let actual: Vec<_> = parsed.iter().map(|line| (&*line.name, line.args.join(" "))).collect();
        let expected = [
            ("appendonly", "yes"),
            ("maxmemory", "256mb"),
            ("save", "900 1"),
            ("save", "300 10"),
            ("port", "1"),
        ];
        assert_eq!(file, None);
        assert_eq!(actual, expected.map(|(name, values)| (name, values.to_owned())));
        let (file, parsed) =
            arguments(&args("/etc/redis.conf --Timeout -1")).expect("the arguments are valid");
        assert_eq!(file.as_deref(), Some("/etc/redis.conf"));
        assert_eq!((&*parsed[0].name, &parsed[0].args[..]), ("timeout", &["-1".to_owned()][..]));
        assert!(arguments(&args("--")).is_err());
    }
}
