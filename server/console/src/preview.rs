//! Shows a stored string in its most readable form: JSON with indentation, a vector as numbers, and
//! anything else as text.

use maud::{Markup, html};
use serde::de::IgnoredAny;

use crate::resp::Value;
use crate::text::{self, binary_block, count, shortened};

/// How many numbers of a vector are visible before the user expands it.
const SUMMARY_NUMBERS: usize = 6;
/// Shorter binary strings are more likely IDs or hashes than vectors.
const GUESSED_DIMENSIONS_MIN: usize = 3;
const INDENT_LEVELS_MAX: usize = 12;

/// Shows up to `bytes_max` bytes of a string. `vector_type` is the `TYPE` that a search index gives
/// it, if there is one.
pub(crate) fn show(value: &Value, bytes_max: usize, vector_type: Option<&str>) -> Markup {
    formatted(value, bytes_max, vector_type).unwrap_or_else(|| shortened(value, bytes_max))
}

/// Like [`show`], but returns `None` for a string that is neither a vector nor JSON.
pub(crate) fn formatted(
    value: &Value,
    bytes_max: usize,
    vector_type: Option<&str>,
) -> Option<Markup> {
    let shown = value.bytes().get(..bytes_max).unwrap_or_else(|| value.bytes());
    let is_cut = shown.len() < value.length();
    if let Some(kind) = vector_type.or_else(|| guess_vector_type(shown))
        && let Some((width, numbers)) = decode_vector(shown, kind)
        && value.length().is_multiple_of(width)
    {
        let print =
            |it: &f64| if width == 8 { format!("{it:?}") } else { format!("{:?}", *it as f32) };
        let numbers: Vec<String> = numbers.iter().map(print).collect();
        let (first, rest) = numbers.split_at(numbers.len().min(SUMMARY_NUMBERS));
        return Some(html! {
            details.vector {
                summary {
                    span.tag {
                        @if vector_type.is_none() { "probably " }
                        (count((value.length() / width) as u64)) " × " (kind)
                    }
                    " " span.data { (first.join(", ")) @if !rest.is_empty() { ", …" } }
                }
                span.data { (rest.join(", ")) @if is_cut { ", …" } }
                @if vector_type.is_none() { p { span.muted { "As bytes: " } (shortened(value, 64)) } }
            }
        });
    }
    is_json(shown, is_cut).then(|| {
        html! {
            (binary_block(&indent_json(text::beginning(shown, value.length(), bytes_max))))
            @if is_cut { span.muted { "… (" (text::bytes(value.length() as u64)) ")" } }
        }
    })
}

/// Returns the size of an element and the elements, for a vector type of `FT.CREATE`.
fn decode_vector(bytes: &[u8], kind: &str) -> Option<(usize, Vec<f64>)> {
    fn decode<const N: usize>(bytes: &[u8], element: fn([u8; N]) -> f64) -> (usize, Vec<f64>) {
        (N, bytes.as_chunks().0.iter().copied().map(element).collect())
    }
    Some(match kind {
        "FLOAT64" => decode(bytes, f64::from_le_bytes),
        "FLOAT32" => decode(bytes, |it| f32::from_le_bytes(it).into()),
        "FLOAT16" => decode(bytes, |it| half::f16::from_le_bytes(it).into()),
        "BFLOAT16" => decode(bytes, |it| half::bf16::from_le_bytes(it).into()),
        "INT8" => decode(bytes, |it| i8::from_le_bytes(it).into()),
        "UINT8" => decode(bytes, |it| u8::from_le_bytes(it).into()),
        _ => return None,
    })
}

/// Recognizes an embedding that no index describes: it is not text, and all its numbers have a
/// moderate size, which is very unlikely for other binary data.
fn guess_vector_type(bytes: &[u8]) -> Option<&'static str> {
    let is_utf8 = str::from_utf8(bytes).err().is_none_or(|it| it.error_len().is_none());
    if is_utf8 && !bytes.contains(&0) {
        return None;
    }
    let is_plausible = |(_, numbers): (usize, Vec<f64>)| {
        let moderate = numbers.iter().filter(|it| (1e-6..1e4).contains(&it.abs())).count();
        let tiny = numbers.iter().filter(|it| **it != 0.0 && it.abs() < 1e-6).count();
        numbers.len() >= GUESSED_DIMENSIONS_MIN
            && numbers.iter().all(|it| it.abs() < 1e4)
            && moderate > 20 * tiny
    };
    let mut kinds = ["FLOAT32", "FLOAT64"].into_iter();
    kinds.find(|kind| decode_vector(bytes, kind).is_some_and(is_plausible))
}

/// Whether `text` is a JSON object or array or, if `is_cut`, the beginning of one.
fn is_json(text: &[u8], is_cut: bool) -> bool {
    let is_at_end =
        |error: serde_json::Error| is_cut && (error.is_eof() || error.column() >= text.len());
    matches!(text.trim_ascii_start(), [b'{' | b'[', ..])
        && serde_json::from_slice::<IgnoredAny>(text).err().is_none_or(is_at_end)
}

/// Indents valid JSON, or the beginning of it. An array of numbers stays on one line. Only white
/// space changes: a parser would round large numbers and drop repeated names.
pub(crate) fn indent_json(text: &[u8]) -> Vec<u8> {
    // For each open object or array, whether it has one line for each element.
    let (mut out, mut levels) = (Vec::new(), Vec::new());
    let (mut is_in_string, mut is_escaped) = (false, false);
    let new_line = |out: &mut Vec<u8>, depth: usize| {
        out.push(b'\n');
        out.resize(out.len() + 2 * depth, b' ');
    };
    for (at, &byte) in text.iter().enumerate() {
        match byte {
            _ if is_in_string => {
                out.push(byte);
                is_in_string = is_escaped || byte != b'"';
                is_escaped = !is_escaped && byte == b'\\';
            }
            b'{' | b'[' => {
                let next = text[at + 1..].trim_ascii_start();
                let has_lines =
                    matches!(next, [b'"' | b'{' | b'[', ..]) && levels.len() < INDENT_LEVELS_MAX;
                out.push(byte);
                levels.push(has_lines);
                if has_lines {
                    new_line(&mut out, levels.len());
                }
            }
            b'}' | b']' => {
                if levels.pop() == Some(true) {
                    new_line(&mut out, levels.len());
                }
                out.push(byte);
            }
            b',' if levels.last() == Some(&true) => {
                out.push(byte);
                new_line(&mut out, levels.len());
            }
            b',' | b':' => out.extend([byte, b' ']),
            _ if byte.is_ascii_whitespace() => {}
            _ => {
                out.push(byte);
                is_in_string = byte == b'"';
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indenting_changes_only_white_space() {
        let text = br#"{"a" :[1.10,-2e400],"a":{},"s":"\\\", {\\","n":123456789012345678901}"#;
        let expected = r#"{
  "a": [1.10, -2e400],
  "a": {},
  "s": "\\\", {\\",
  "n": 123456789012345678901
}"#;
        assert_eq!(String::from_utf8(indent_json(text)).unwrap(), expected);
        assert!(is_json(text, false) && !is_json(b"[error] disk full", true));
        for end in 1..text.len() {
            assert!(is_json(&text[..end], true) && !is_json(&text[..end], false), "{end}");
        }
    }

    #[test]
    fn only_plausible_numbers_are_taken_for_a_vector() {
        let guess = guess_vector_type;
        assert_eq!(guess(&[0.1_f32, -0.2, 0.0].map(f32::to_le_bytes).concat()), Some("FLOAT32"));
        assert_eq!(guess(&[0.1_f64, -0.2, 0.3].map(f64::to_le_bytes).concat()), Some("FLOAT64"));
        for other in [&b"ABCDABCDABCD"[..], &[0; 24], b"\x80\x04\x95\x09\0\0\0\0\0\0\0\x8c\x02hi."]
        {
            assert_eq!(guess(other), None);
        }
    }
}
