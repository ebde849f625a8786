//! A command's words for people: without secrets, and shortened.

use std::borrow::Cow;

use steadfast_core::spec::Flags;

use super::Running;
use crate::config::is_secret;

/// Words that are kept of a command, and bytes of a word.
pub(super) const WORDS_MAX: usize = 32;
const WORD_BYTES_MAX: usize = 128;
const REDACTED: &[u8] = b"(redacted)";

/// The words of a command, with `(redacted)` in the place of what Redis never shows.
pub(super) fn without_secrets<'a>(command: Running, argv: &[&'a [u8]]) -> Vec<Cow<'a, [u8]>> {
    let is = |word: Option<&&[u8]>, name: &str| {
        word.is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
    };
    let is_hidden = |at: usize| match command.name {
        name if command.flags.contains(Flags::SECRET_ARGUMENTS) => at >= name.split('|').count(),
        "HELLO" => {
            let (mut option, mut behind_auth) = (2, 0);
            while option < at {
                let is_auth = is(argv.get(option), "AUTH");
                behind_auth = if is_auth { option + 2 } else { 0 };
                option +=
                    if is_auth { 3 } else { 1 + usize::from(is(argv.get(option), "SETNAME")) };
            }
            (2..=behind_auth).contains(&at)
        }
        "CONFIG|SET" => {
            at >= 3 && at % 2 == 1 && argv.get(at - 1).is_some_and(|name| is_secret(name))
        }

        _ => false,
    };
    let word = |(at, word): (usize, &&'a [u8])| {
        Cow::Borrowed(if is_hidden(at) { REDACTED } else { *word })
    };
    argv.iter().enumerate().map(word).collect()
}

/// As many words as SLOWLOG keeps, none longer than it keeps them; what is left out is said. `words` are the first of `count` arguments.
pub(super) fn shortened(words: &[Cow<'_, [u8]>], count: usize) -> Vec<Vec<u8>> {
    let shown = if count > WORDS_MAX { WORDS_MAX - 1 } else { count };
    let mut short: Vec<Vec<u8>> = words
        .iter()
        .take(shown)
        .map(|word| match word.get(..WORD_BYTES_MAX) {
            Some(start) if word.len() > WORD_BYTES_MAX => {
                let more = word.len() - WORD_BYTES_MAX;
                [start, format!("... ({more} more bytes)").as_bytes()].concat()
            }
            _ => word.to_vec(),
        })
        .collect();
    if count > shown {
        short.push(format!("... ({} more arguments)", count - shown).into_bytes());
    }
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(name: &'static str, line: &str) -> String {
        let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let flags = crate::commands::find(&argv).expect("it is a command").flags();
        let words = without_secrets(Running { name, flags }, &argv);
        words.iter().map(|word| String::from_utf8_lossy(word)).collect::<Vec<_>>().join(" ")
    }

    /// Passwords are never told, wherever they stand.
    #[test]
    fn secrets_are_kept() {
        for (name, line, shown) in [
            ("AUTH", "auth pw", "auth (redacted)"),
            ("AUTH", "AUTH me pw", "AUTH (redacted) (redacted)"),
            ("HELLO", "HELLO 3", "HELLO 3"),
            (
                "HELLO",
                "HELLO 3 SETNAME x auth me pw",
                "HELLO 3 SETNAME x auth (redacted) (redacted)",
            ),
            (
                "HELLO",
                "HELLO 3 SETNAME auth AUTH me x AUTH me pw",
                "HELLO 3 SETNAME auth AUTH (redacted) (redacted) AUTH (redacted) (redacted)",
            ),
            (
                "CONFIG|SET",
                "CONFIG SET port 1 RequirePass pw timeout 3",
                "CONFIG SET port 1 RequirePass (redacted) timeout 3",
            ),
            ("CONFIG|GET", "CONFIG GET requirepass", "CONFIG GET requirepass"),
            ("ACL|SETUSER", "ACL SETUSER me >pw", "ACL SETUSER (redacted) (redacted)"),
            ("SET", "SET auth pw", "SET auth pw"),
        ] {
            assert_eq!(told(name, line), shown);
        }
    }

    /// Many words and long ones are cut short as in Redis.
    #[test]
    fn words_are_shortened() {
        let long = vec![b'x'; 130];
        let words: Vec<Cow<'_, [u8]>> = vec![Cow::Borrowed(&long); 32];
        let short = shortened(&words, 32);
        assert_eq!(short.len(), 32);
        assert!(short[0].ends_with(b"x... (2 more bytes)") && short[0].len() == 146);
        let more: Vec<Cow<'_, [u8]>> = vec![Cow::Borrowed(b"x"); 40];
        assert_eq!(shortened(&more, 40).len(), 32);
        assert_eq!(shortened(&more, 40)[31], b"... (9 more arguments)");
    }
}
