//! Formats numbers, times and binary strings for display, and binary keys for URLs.

use std::fmt::Write;
use std::time::{SystemTime, UNIX_EPOCH};

use chrono::DateTime;
use maud::{Markup, html};

use crate::resp::Value;

/// Shown in place of a value that is not known.
pub(crate) const UNKNOWN: &str = "–";
const HIGHLIGHTED_RUNS_MAX: usize = 32;

/// Formats an integer with thousands separators.
pub(crate) fn count(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", count(number / 1000), number % 1000),
    }
}

/// Returns the text with its first letter in upper case.
pub(crate) fn capitalized(text: &str) -> String {
    text.chars().take(1).flat_map(char::to_uppercase).chain(text.chars().skip(1)).collect()
}

/// Formats a count followed by a noun in the matching form.
pub(crate) fn plural(number: u64, one: &str, many: &str) -> String {
    format!("{} {}", count(number), if number == 1 { one } else { many })
}

pub(crate) fn bytes(number: u64) -> String {
    let units = [("GB", 1_u64 << 30), ("MB", 1 << 20), ("KB", 1 << 10)];
    match units.into_iter().find(|(_, size)| number >= *size) {
        Some((unit, size)) => format!("{:.1} {unit}", number as f64 / size as f64),
        None => format!("{number} B"),
    }
}

pub(crate) fn duration(milliseconds: u64) -> String {
    let seconds = milliseconds / 1000;
    match seconds {
        0 => format!("{milliseconds} ms"),
        1..60 => format!("{seconds} s"),
        60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{} d {} h", count(seconds / 86_400), seconds % 86_400 / 3600),
    }
}

/// Formats a Unix time in milliseconds as a UTC date and time.
pub(crate) fn date(unix_ms: u64) -> String {
    let time = DateTime::from_timestamp_millis(unix_ms as i64).unwrap_or_default();
    time.format("%Y-%m-%d %H:%M:%S UTC").to_string()
}

/// Shows how long ago a Unix time in milliseconds was, with the date as a tooltip.
pub(crate) fn ago(unix_ms: u64) -> Markup {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let elapsed = (now.as_millis() as u64).saturating_sub(unix_ms);
    html! {
        span.ago title=(date(unix_ms)) {
            @if elapsed < 1000 { "just now" } @else { (duration(elapsed)) " ago" }
        }
    }
}

/// Whether a character is invisible, or changes the order of the text around it.
fn is_hidden(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{feff}')
        || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
}

fn is_hidden_in_block(character: char) -> bool {
    character != '\n' && character != '\t' && is_hidden(character)
}

/// Splits a binary string into runs of text. A run is marked if it consists of `\xNN` escapes, which
/// replace invalid UTF-8 and the characters that `must_escape` selects.
fn runs(bytes: &[u8], must_escape: fn(char) -> bool) -> Vec<(bool, String)> {
    let mut runs: Vec<(bool, String)> = Vec::new();
    let mut push = |is_escaped: bool, bytes: &[u8]| {
        if runs.last().is_none_or(|(was_escaped, _)| *was_escaped != is_escaped) {
            runs.push((is_escaped, String::new()));
        }
        let (_, text) = runs.last_mut().expect("a run was just added");
        if is_escaped {
            bytes.iter().for_each(|byte| write!(text, "\\x{byte:02x}").expect("text has no limit"));
        } else {
            text.push_str(&String::from_utf8_lossy(bytes));
        }
    };
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            push(must_escape(character), character.encode_utf8(&mut [0; 4]).as_bytes());
        }
        chunk.invalid().iter().for_each(|byte| push(true, &[*byte]));
    }
    runs
}

fn highlight(mut runs: Vec<(bool, String)>) -> Markup {
    // With an element for each run, the HTML of binary data would be twenty times its size.
    if runs.len() > HIGHLIGHTED_RUNS_MAX {
        runs = vec![(false, runs.into_iter().map(|(_, text)| text).collect())];
    }
    html! {
        @for (is_escaped, text) in runs {
            @if is_escaped { span.escape { (text) } } @else { (text) }
        }
    }
}

/// Shows a binary string on one line.
pub(crate) fn binary(bytes: &[u8]) -> Markup {
    html! { bdi.data { (highlight(runs(bytes, is_hidden))) } }
}

/// Shows a binary string as a block, with its line breaks and tabs.
pub(crate) fn binary_block(bytes: &[u8]) -> Markup {
    html! { pre.data { code { (highlight(runs(bytes, is_hidden_in_block))) } } }
}

/// Returns at most `bytes_max` of the known bytes of a string. If more follow, it ends with a whole character.
pub(crate) fn beginning(known: &[u8], length: usize, bytes_max: usize) -> &[u8] {
    let shown = known.get(..bytes_max).unwrap_or(known);
    let invalid = shown.utf8_chunks().last().map_or(&[][..], |chunk| chunk.invalid());
    let is_cut =
        shown.len() < length && str::from_utf8(invalid).is_err_and(|it| it.error_len().is_none());
    &shown[..shown.len() - if is_cut { invalid.len() } else { 0 }]
}

/// Shows at most `bytes_max` bytes of a string, followed by its size if it is longer.
pub(crate) fn shortened(value: &Value, bytes_max: usize) -> Markup {
    let shown = beginning(value.bytes(), value.length(), bytes_max);
    html! {
        (binary(shown))
        @if shown.len() < value.length() {
            span.muted { "… (" (bytes(value.length() as u64)) ")" }
        }
    }
}

/// Converts a key to text from which [`unescape`] restores it.
pub fn escape(key: &[u8]) -> String {
    escape_where(key, is_hidden)
}

/// Like [`escape`], but keeps line breaks and tabs.
pub(crate) fn escape_lines(value: &[u8]) -> String {
    escape_where(value, is_hidden_in_block)
}

/// Returns a pattern for the search form that matches the keys that begin with `prefix`.
pub(crate) fn prefix_pattern(prefix: &[u8]) -> String {
    escape_where(prefix, |it| r"*?[\".contains(it) || is_hidden(it)) + "*"
}

/// A backslash needs escaping only before an `x`, which keeps JSON readable.
fn escape_where(bytes: &[u8], must_escape: fn(char) -> bool) -> String {
    let runs = runs(bytes, must_escape).into_iter();
    runs.map(|(is_escaped, text)| if is_escaped { text } else { text.replace(r"\x", r"\x5cx") })
        .collect()
}

/// Replaces each `\xNN` with its byte.
pub fn unescape(text: &str) -> Vec<u8> {
    unescape_with_prefix(text, b"")
}

/// Replaces each `\xNN` with a pattern that matches only that byte, even if it is a wildcard.
pub(crate) fn unescape_pattern(text: &str) -> Vec<u8> {
    unescape_with_prefix(text, b"\\")
}

fn unescape_with_prefix(text: &str, prefix: &[u8]) -> Vec<u8> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
    let (mut rest, mut bytes) = (text.as_bytes(), Vec::new());
    while let [first, others @ ..] = rest {
        if let [b'\\', b'x', high, low, others @ ..] = rest
            && let Some((high, low)) = digit(high).zip(digit(low))
        {
            bytes.extend(prefix);
            bytes.push(high << 4 | low);
            rest = others;
        } else {
            bytes.push(*first);
            rest = others;
        }
    }
    bytes
}

/// Builds a URL within the console. Parameters that are empty are left out.
pub(crate) fn url(path: &str, parameters: &[(&str, &str)]) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(parameters.iter().filter(|(_, value)| !value.is_empty()));
    format!("{path}?{}", query.finish())
}

/// Returns the first word of an error reply. The console reacts to this code, not to the message.
pub(crate) fn error_code(text: &str) -> &str {
    text.split(' ').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_survives_escaping() {
        let all_bytes: Vec<u8> = (0..=255).collect();
        for key in [&all_bytes[..], &br"\x41\\x"[..], "naïve \u{202e}".as_bytes(), b"\\\xff", b""]
        {
            assert_eq!(unescape(&escape_lines(key)), key);
            assert_eq!(unescape(&escape(key)), key);
        }
    }

    #[test]
    fn a_beginning_ends_with_a_whole_character() {
        let text = "aé€😀".as_bytes();
        let lengths = (0..=11).map(|bytes_max| beginning(text, text.len(), bytes_max).len());
        assert!(lengths.eq([0, 1, 1, 3, 3, 3, 6, 6, 6, 6, 10, 10]));
        assert_eq!(beginning(b"a\xe2", 2, 2), b"a\xe2", "the end of binary data is shown");
    }

    #[test]
    fn markup_and_hidden_characters_are_shown_as_text() {
        let shown = binary(b"<b>\"\xff\xe2\x80\xae!").into_string();
        let expected = r#"&lt;b&gt;&quot;<span class="escape">\xff\xe2\x80\xae</span>!"#;
        assert_eq!(shown, format!(r#"<bdi class="data">{expected}</bdi>"#));
    }
}
