//! Glob patterns, compatible with Redis's `stringmatchlen`.
//!
//! Stars divide a pattern into fixed-length segments. The first segment must match at the start of
//! the subject and the last segment at its end. Each segment in between takes its leftmost match.
//! There is no backtracking, so a pattern that passes [`check`] is matched in time linear in the
//! length of the subject, regardless of the pattern's length.

use alloc::vec::Vec;

use super::error::{ReplyError, Result};

/// The maximum number of pattern bytes in character classes and repeated stars. These are the only
/// pattern bytes that are read without consuming a subject byte.
const CLASS_AND_STAR_BYTES_MAX: usize = 1024;
/// The maximum length, in subject bytes, of a segment that lies between two stars and contains `?`
/// or a class.
const WILDCARD_SEGMENT_BYTES_MAX: usize = u128::BITS as usize;
/// Subjects of up to this many bytes use a naive search for wildcards, which has no setup cost.
const SHORT_SUBJECT_BYTES_MAX: usize = 256;
/// If more than this many segments follow a star, Redis gives up and reports no match.
const SEGMENTS_MAX: usize = 1000;
/// The work of reading one byte of a pattern or subject, in the unit of `crate::base::cost`.
const WORK_PER_BYTE: usize = 8;

const TOO_COMPLEX: ReplyError = ReplyError::from_static(
    "ERR the pattern is too complex; the command was not applied. Use at most 1024 bytes of [classes] and repeated stars, and at most 128 \
     characters between two stars if they include ? or a class",
);

/// Checks that [`matches()`] takes linear time with this pattern. Every pattern from a client must
/// pass this check.
///
/// # Errors
/// The pattern exceeds a limit, which the error states.
pub fn check(pattern: &[u8]) -> Result<()> {
    let (mut rest, mut class_and_star_bytes) = (pattern, 0);
    let mut follows_star = false;
    while let Some(segment) = Segment::first_of(rest, usize::MAX) {
        class_and_star_bytes += segment.class_bytes;
        let Some(after_star) = rest.get(segment.text.len() + 1..) else { break };
        if follows_star && !segment.is_literal && segment.length > WILDCARD_SEGMENT_BYTES_MAX {
            return Err(TOO_COMPLEX);
        }
        class_and_star_bytes += usize::from(follows_star && segment.length == 0);
        (rest, follows_star) = (after_star, true);
    }
    if class_and_star_bytes > CLASS_AND_STAR_BYTES_MAX { Err(TOO_COMPLEX) } else { Ok(()) }
}

/// Estimates the work of matching a checked pattern against a subject of `subject_bytes`, in the
/// unit of `crate::base::cost`.
pub fn work(pattern: &[u8], subject_bytes: usize) -> usize {
    // Each subject byte consumes at most three pattern bytes: a star, a backslash and a literal.
    let read = pattern.get(..3 * subject_bytes + CLASS_AND_STAR_BYTES_MAX).unwrap_or(pattern);
    if read.iter().filter(|byte| **byte == b'*').nth(1).is_none() {
        return WORK_PER_BYTE * read.len();
    }
    // A search for wildcards reads its segment for each position of a short subject, or for each
    // distinct byte of a long one.
    let has_wildcards = memchr::memchr2(b'?', b'[', read).is_some();
    let passes = if has_wildcards { subject_bytes.min(SHORT_SUBJECT_BYTES_MAX) } else { 0 };
    WORK_PER_BYTE * (read.len() + subject_bytes + passes * read.len() / 2)
}

/// Whether `subject` matches `pattern`.
pub fn matches(mut pattern: &[u8], mut subject: &[u8]) -> bool {
    if subject.is_empty() {
        // In Redis, an empty subject matches only the empty pattern and the special case `*`.
        return pattern.is_empty() || pattern == b"*";
    }
    while pattern.first().is_some_and(|first| *first != b'*') {
        let Some((byte, rest)) = subject.split_first() else { return false };
        let (true, used) = match_element(pattern, *byte) else { return false };
        (pattern, subject) = (&pattern[used..], rest);
    }
    let mut segments = 0;
    while let [b'*', rest @ ..] = pattern {
        let Some(segment) = Segment::first_of(rest, subject.len()) else { return false };
        segments += usize::from(segment.length > 0);
        if segments > SEGMENTS_MAX {
            return false;
        }
        pattern = &rest[segment.text.len()..];
        if pattern.is_empty() {
            return segment.matches(&subject[subject.len() - segment.length..]);
        }
        let Some(start) = segment.find(subject) else { return false };
        subject = &subject[start + segment.length..];
    }
    subject.is_empty()
}

/// A part of a pattern without stars.
struct Segment<'a> {
    text: &'a [u8],
    /// The number of subject bytes that the segment matches.
    length: usize,
    /// Whether the segment contains neither `?` nor a class.
    is_literal: bool,
    class_bytes: usize,
}

impl<'a> Segment<'a> {
    /// Returns the segment up to the first star in `pattern`, or `None` if it would match more than
    /// `length_max` bytes.
    fn first_of(pattern: &'a [u8], length_max: usize) -> Option<Self> {
        let mut segment = Self { text: &[], length: 0, is_literal: true, class_bytes: 0 };
        let mut at = 0;
        while let Some(&first) = pattern.get(at).filter(|first| **first != b'*') {
            if segment.length == length_max {
                return None;
            }
            let (_, used) = match_element(&pattern[at..], 0);
            segment.length += 1;
            segment.is_literal &= !matches!(first, b'?' | b'[');
            segment.class_bytes += if first == b'[' { used } else { 0 };
            at += used;
        }
        Some(Self { text: &pattern[..at], ..segment })
    }

    /// Yields, for each position in the segment, whether `byte` matches at that position.
    fn positions(&self, byte: u8) -> impl Iterator<Item = bool> {
        let mut rest = self.text;
        (0..self.length).map(move |_| {
            let (is_match, used) = match_element(rest, byte);
            rest = &rest[used..];
            is_match
        })
    }

    /// Returns whether the segment matches `window`. Both must have the same length.
    fn matches(&self, window: &[u8]) -> bool {
        let mut rest = self.text;
        window.iter().all(|byte| {
            let (is_match, used) = match_element(rest, *byte);
            rest = &rest[used..];
            is_match
        })
    }

    /// The start of the leftmost match in `subject`.
    fn find(&self, subject: &[u8]) -> Option<usize> {
        let is_long = subject.len() > SHORT_SUBJECT_BYTES_MAX;
        if self.length == 0 {
            Some(0)
        } else if self.is_literal && self.length == self.text.len() {
            memchr::memmem::find(subject, self.text)
        } else if self.is_literal {
            memchr::memmem::find(subject, &self.unescaped())
        } else if is_long && self.length <= WILDCARD_SEGMENT_BYTES_MAX {
            self.find_by_shift_and(subject)
        } else {
            subject.windows(self.length).position(|window| self.matches(window))
        }
    }

    fn unescaped(&self) -> Vec<u8> {
        let mut bytes = self.text.iter().copied();
        let next = || {
            bytes.next().map(|byte| if byte == b'\\' { bytes.next().unwrap_or(byte) } else { byte })
        };
        core::iter::from_fn(next).collect()
    }

    /// Searches with the shift-and algorithm (Baeza-Yates and Gonnet, 1992). Bit `i` of `state` is
    /// set if the first `i + 1` positions of the segment match the most recently read bytes.
    fn find_by_shift_and(&self, subject: &[u8]) -> Option<usize> {
        let mask_of = |byte| {
            let positions = self.positions(byte).enumerate();
            positions.fold(0, |mask, (at, is_match)| mask | u128::from(is_match) << at)
        };
        let (mut masks, mut state) = ([None; 256], 0_u128);
        let last = subject.iter().position(|byte| {
            let mask = masks[usize::from(*byte)].get_or_insert_with(|| mask_of(*byte));
            state = (state << 1 | 1) & *mask;
            state >> (self.length - 1) == 1
        })?;
        Some(last + 1 - self.length)
    }
}

/// Returns whether `byte` matches the first element of `pattern`, along with the length of that
/// element.
#[inline]
fn match_element(pattern: &[u8], byte: u8) -> (bool, usize) {
    match pattern {
        [] => (false, 0),
        [b'?', ..] => (true, 1),
        [b'[', rest @ ..] => {
            let (is_match, used) = match_class(rest, byte);
            (is_match, used + 1)
        }
        [b'\\', escaped, ..] => (*escaped == byte, 2),
        [plain, ..] => (*plain == byte, 1),
    }
}

/// Like [`match_element`], but for the class that follows an opening bracket. An unclosed class
/// extends to the end of the pattern.
fn match_class(pattern: &[u8], byte: u8) -> (bool, usize) {
    let negated = pattern.first() == Some(&b'^');
    let mut at = usize::from(negated);
    let mut found = false;
    loop {
        match &pattern[at..] {
            [] => break,
            [b'\\', escaped, ..] => {
                found |= *escaped == byte;
                at += 2;
            }
            [b']', ..] => {
                at += 1;
                break;
            }
            [from, b'-', to, ..] => {
                let (low, high) = (from.min(to), from.max(to));
                found |= (low..=high).contains(&&byte);
                at += 3;
            }
            [plain, ..] => {
                found |= *plain == byte;
                at += 1;
            }
        }
    }
    (found != negated, at)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples from the Redis documentation, plus edge cases.
    #[test]
    fn matches_like_redis() {
        for (pattern, subject, expected) in [
            ("h?llo", "hello", true),
            ("h*llo", "heeeello", true),
            ("h*llo", "hllo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-b]llo", "hbllo", true),
            ("h[b-a]llo", "hallo", true),
            ("h\\[llo", "h[llo", true),
            ("[a\\]b]", "]", true),
            ("[abc", "c", true),
            ("*", "", true),
            ("", "", true),
            ("", "x", false),
            ("a*b*c", "axxbyyc", true),
            ("a*b*c", "axxbyy", false),
            ("\\", "\\", true),
        ] {
            assert_eq!(
                matches(pattern.as_bytes(), subject.as_bytes()),
                expected,
                "{pattern} {subject}"
            );
        }
    }

    #[test]
    fn pathological_patterns_finish_quickly() {
        let subject = [b'a'; 5000];
        assert!(matches(&b"a*".repeat(40), &subject));
        assert!(!matches(&[&b"a*".repeat(40)[..], b"b"].concat(), &subject));
    }
}
