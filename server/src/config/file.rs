//! redis.conf, and the command line of redis-server, which says the same: a name and what stands behind it.

use steadfast_core::base::quoting;

use super::directive::{Directive, named};
use super::error::ConfigError;
use super::syntax::Form;

/// A directive as somebody has written it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Line {
    /// Where, for whoever has to mend it: `line 3 of /etc/redis.conf`, or `--port`.
    pub place: String,
    /// Its name, in lower case.
    pub name: String,
    /// What stands behind it.
    pub words: Vec<String>,
}

/// The lines of a file; comments and empty ones are none.
///
/// # Errors
/// The quotes of a line are not closed.
pub(super) fn lines(path: &str, text: &str) -> Result<Vec<Line>, ConfigError> {
    let mut found = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let place = format!("line {} of {path}", number + 1);
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let words =
            split(line).map_err(|reason| ConfigError::Syntax { place: place.clone(), reason })?;
        if let Some((name, words)) = words.split_first() {
            found.push(Line { place, name: name.to_lowercase(), words: words.to_vec() });
        }
    }
    Ok(found)
}

/// Parses the command line of a server as `redis-server` does: first a file, if there is one, then `--name` with its values, up to the
/// next name. `--name=value` and a single argument `--name value` mean the same. A `-` as the first or last argument becomes a first line
/// that includes standard input.
///
/// # Errors
/// An argument is malformed, or belongs to no flag.
pub(super) fn arguments(arguments: &[String]) -> Result<(Option<String>, Vec<Line>), ConfigError> {
    let (file, rest) = match arguments.split_first() {
        Some((first, rest)) if !first.starts_with('-') => (Some(first.clone()), rest),
        _ => (None, arguments),
    };
    let (mut found, mut reads_stdin) = (Vec::<Line>::new(), false);
    for (at, word) in rest.iter().enumerate() {
        let is_value = found.last().is_some_and(needs_value);
        let flag = word.strip_prefix("--").filter(|flag| !flag.trim().is_empty() && !is_value);
        if let Some(flag) = flag {
            found.extend(flag_lines(flag)?);
        } else if word == "-" && !is_value && (at == 0 || at + 1 == rest.len()) {
            reads_stdin = true;
        } else {
            let last = found.last_mut();
            last.ok_or_else(|| not_a_flag(format!("`{word}`")))?.words.push(word.clone());
        }
    }
    // A shell drops the empty value of `--save $RULES`.
    for line in found.iter_mut().filter(|line| line.name == "save" && line.words.is_empty()) {
        line.words.push(String::new());
    }
    if reads_stdin {
        let (place, name) = ("-".to_owned(), "include".to_owned());
        found.insert(0, Line { place, name, words: vec!["-".to_owned()] });
    }
    Ok((file, found))
}

/// The error for an argument that belongs to no flag.
pub(super) const fn not_a_flag(place: String) -> ConfigError {
    ConfigError::Syntax { place, reason: "a setting begins with --" }
}

/// Whether the next argument is this flag's value even if it begins with `--`, as a password may.
fn needs_value(line: &Line) -> bool {
    let may_be_bare = |it: &Directive| it.form == Form::YesNo || it.name == "save";
    line.words.is_empty() && named(&line.name).is_some_and(|it| !may_be_bare(it))
}

/// Parses one argument, without its leading `--`. Redis appends it to the file, so it may hold values, quotes and several lines.
fn flag_lines(flag: &str) -> Result<Vec<Line>, ConfigError> {
    let end = flag.find(|c: char| c == '=' || c.is_ascii_whitespace());
    let (name, rest) = flag.split_at(end.unwrap_or(flag.len()));
    let place = format!("--{name}");
    if let Some(value) = rest.strip_prefix('=') {
        return Ok(vec![Line { place, name: name.to_lowercase(), words: vec![value.to_owned()] }]);
    }
    let found = lines(&place, flag)?.into_iter();
    Ok(found.map(|line| Line { place: format!("--{}", line.name), ..line }).collect())
}

/// A word as it stands in a file: within quotes if it could be read as anything else.
pub(super) fn quoted(word: &[u8]) -> String {
    let is_plain = |c: &u8| c.is_ascii_graphic() && !matches!(c, b'"' | b'\'' | b'\\' | b'#');
    let is_plain = !word.is_empty() && word.iter().all(is_plain);
    let shown = if is_plain { word.to_vec() } else { quoting::quoted(word) };
    String::from_utf8_lossy(&shown).into_owned()
}

/// The words of a line, as Redis reads them.
///
/// # Errors
/// What is wrong with it.
pub(super) fn split(line: &str) -> Result<Vec<String>, &'static str> {
    const NO_TEXT: &str = "what it says is no UTF-8 text";
    // Files are decoded lossily, because their comments may be in any encoding.
    if line.contains(char::REPLACEMENT_CHARACTER) {
        return Err(NO_TEXT);
    }
    let words =
        quoting::words(line.as_bytes()).ok_or("a quote is not closed, or stands in a word")?;
    let text = words.into_iter().map(String::from_utf8).collect::<Result<_, _>>();
    text.map_err(|_| NO_TEXT)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    /// Names, words and quotes as Redis reads them.
    #[test]
    fn a_file_is_read() {
        let text = "# a comment\n\n  PORT 7000\r\nsave 900 1\nrequirepass \"a b\\\"\\x41\\n\"\nuser 'it\\'s'\nsave \"\"\nrename x\"a b\"\n";
        let found = lines("a.conf", text).expect("it is sound");
        let short: Vec<_> = found.iter().map(|line| (&*line.name, line.words.join("|"))).collect();
        let expected = [
            ("port", "7000"),
            ("save", "900|1"),
            ("requirepass", "a b\"A\n"),
            ("user", "it's"),
            ("save", ""),
            ("rename", "xa b"),
        ];
        assert_eq!(short, expected.map(|(name, words)| (name, words.to_owned())));
        assert_eq!(found[0].place, "line 3 of a.conf");
        for wrong in ["a \"b", "a 'b", "a \"b\"c", "a \"b\\"] {
            let why = lines("a.conf", wrong).expect_err(wrong).to_string();
            assert!(why.contains("line 1 of a.conf"), "{why}");
        }
    }

    /// What is quoted is read as it was.
    #[test]
    fn quotes_keep_words() {
        for word in ["", "plain", "a b", "\"'\\", "line\r\n\tend", "#", "größer"] {
            let line = format!("name {}", quoted(word.as_bytes()));
            let found = lines("a.conf", &line).expect("it is sound");
            assert_eq!(found[0].words, [word], "{line}");
        }
    }

    /// The document's own command, and a file in front of others.
    #[test]
    fn a_command_line_is_read() {
        let line = "--appendonly yes --maxmemory 256mb --save 900 1 --save 300 10 --port=1";
        let (file, found) = arguments(&words(line)).expect("it is sound");
        let short: Vec<_> = found.iter().map(|line| (&*line.name, line.words.join(" "))).collect();
        let expected = [
            ("appendonly", "yes"),
            ("maxmemory", "256mb"),
            ("save", "900 1"),
            ("save", "300 10"),
            ("port", "1"),
        ];
        assert_eq!(file, None);
        assert_eq!(short, expected.map(|(name, words)| (name, words.to_owned())));
        let (file, found) = arguments(&words("/etc/redis.conf --Timeout -1")).expect("it is sound");
        assert_eq!(file.as_deref(), Some("/etc/redis.conf"));
        assert_eq!((&*found[0].name, &found[0].words[..]), ("timeout", &["-1".to_owned()][..]));
        assert!(arguments(&words("--")).is_err());
    }
}
