//! Splits text into words, and compares words and tags.

use alloc::borrow::Cow;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use rust_stemmers::{Algorithm, Stemmer};
use sha2::{Digest, Sha256};
use steadfast_base::unwind::catch_panic;
use unicode_case_mapping::{to_lowercase, to_uppercase};

/// A shorter word of a document is not stemmed, as in RediSearch.
const STEMMED_BYTES_MIN: usize = 4;
const STEMMED_BYTES_MAX: usize = 128;
/// A fuzzy term must not be longer than this, because its cost is quadratic.
pub(super) const FUZZY_LETTERS_MAX: usize = 32;

/// A longer word or tag is shortened. Deleting a document copies its words, and has no memory budget.
const WORD_BYTES_MAX: usize = 4 << 10;

/// Returns whether a word is one of the default stop words of RediSearch.
#[rustfmt::skip]
const fn is_default_stop_word(word: &[u8]) -> bool {
    matches!(
        word,
        b"a" | b"an" | b"and" | b"are" | b"as" | b"at" | b"be" | b"but" | b"by" | b"for" | b"if"
            | b"in" | b"into" | b"is" | b"it" | b"no" | b"not" | b"of" | b"on" | b"or" | b"such"
            | b"that" | b"the" | b"their" | b"then" | b"there" | b"these" | b"they" | b"this"
            | b"to" | b"was" | b"will" | b"with"
    )
}

/// The words that are left out of documents and queries.
#[derive(Debug, Default)]
pub(crate) enum StopWords {
    #[default]
    Default,
    /// These words, in lower case.
    Custom(BTreeSet<Vec<u8>>),
}

impl StopWords {
    pub(super) fn contains(&self, word: &[u8]) -> bool {
        match self {
            Self::Default => is_default_stop_word(word),
            Self::Custom(words) => words.contains(word),
        }
    }

    /// Returns the words of `text` in lower case, without stop words, and where each one is. A
    /// backslash makes the next byte a part of the word.
    pub(super) fn words<'t>(
        &self,
        text: &'t [u8],
    ) -> impl Iterator<Item = (Range<usize>, Cow<'t, [u8]>)> {
        let mut end = 0;
        let words = core::iter::from_fn(move || {
            end += text[end..].iter().position(|byte| !is_separator(*byte))?;
            let start = end;
            let is_plain = |byte: &&u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
            end += text[start..].iter().take_while(is_plain).count();
            let rest = word_length(&text[end..]);
            end += rest;
            let word = &text[start..end];
            Some((start..end, shorten(if rest == 0 { word.into() } else { normalize(word) })))
        });
        words.filter(|(_, word)| !self.contains(word))
    }
}

/// Returns the length of the word with which a text of a document begins, in bytes.
pub(super) fn word_length(text: &[u8]) -> usize {
    let mut end = 0;
    while let Some(byte) = text.get(end).filter(|byte| !is_separator(**byte)) {
        end = text.len().min(end + if *byte == b'\\' { 2 } else { 1 });
    }
    end
}

/// Removes each backslash before punctuation or a space. Any other backslash is literal.
pub(super) fn unescape(text: &[u8]) -> Vec<u8> {
    let is_escaped = |byte: &u8| byte.is_ascii_punctuation() || byte.is_ascii_whitespace();
    let (mut bytes, mut out) = (text.iter().copied().peekable(), Vec::with_capacity(text.len()));
    while let Some(byte) = bytes.next() {
        out.push(bytes.next_if(|next| byte == b'\\' && is_escaped(next)).unwrap_or(byte));
    }
    out
}

/// Returns a word of a document or a query in lower case, and without escapes.
pub(super) fn normalize(word: &[u8]) -> Cow<'_, [u8]> {
    let word = lower_case(word);
    if word.contains(&b'\\') { unescape(&word).into() } else { word }
}

/// Replaces the end of an overlong word or tag with a hash. The hash consists of control characters,
/// so that no search for a suffix finds it.
pub(super) fn shorten(word: Cow<'_, [u8]>) -> Cow<'_, [u8]> {
    if word.len() <= WORD_BYTES_MAX {
        return word;
    }
    let hash = Sha256::digest(&word).into_iter().flat_map(|it| [16 + it / 16, 16 + it % 16]);
    word[..WORD_BYTES_MAX].iter().copied().chain(hash).collect()
}

/// Returns whether a byte of a document ends a word.
pub(super) const fn is_separator(byte: u8) -> bool {
    !is_in_word(byte) && byte != b'\\'
}

/// Returns whether a byte belongs to a word. Every byte outside ASCII does.
pub(super) const fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Converts a text to lower case. The tables of the standard library would change with the compiler.
pub(crate) fn lower_case(text: &[u8]) -> Cow<'_, [u8]> {
    if text.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        return Cow::Borrowed(text);
    }
    Cow::Owned(if text.is_ascii() {
        text.to_ascii_lowercase()
    } else {
        map_case(text, to_lowercase)
    })
}

/// Returns the form in which a `SORTABLE` text is sorted. For example, "ß" becomes "ss".
pub(super) fn fold_case(text: &[u8]) -> Cow<'_, [u8]> {
    if text.is_ascii() {
        return lower_case(text);
    }
    map_case(&map_case(text, to_uppercase), to_lowercase).into()
}

/// `map` pads its result with zeros, and returns only zeros for a letter that does not change.
fn map_case<const N: usize>(text: &[u8], map: fn(char) -> [u32; N]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        for letter in chunk.valid().chars() {
            let codes = map(letter);
            let mapped = codes.into_iter().take_while(|it| *it != 0).filter_map(char::from_u32);
            for letter in mapped.chain((codes[0] == 0).then_some(letter)) {
                out.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
            }
        }
        out.extend_from_slice(chunk.invalid());
    }
    out
}

/// `LANGUAGE`, which selects a Snowball stemmer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Language(Algorithm);

impl Language {
    pub(crate) const ENGLISH: Self = Self(Algorithm::English);
    pub(crate) const NAMES: [(&str, Self); 18] = [
        ("arabic", Self(Algorithm::Arabic)),
        ("danish", Self(Algorithm::Danish)),
        ("dutch", Self(Algorithm::Dutch)),
        ("english", Self(Algorithm::English)),
        ("finnish", Self(Algorithm::Finnish)),
        ("french", Self(Algorithm::French)),
        ("german", Self(Algorithm::German)),
        ("greek", Self(Algorithm::Greek)),
        ("hungarian", Self(Algorithm::Hungarian)),
        ("italian", Self(Algorithm::Italian)),
        ("norwegian", Self(Algorithm::Norwegian)),
        ("portuguese", Self(Algorithm::Portuguese)),
        ("romanian", Self(Algorithm::Romanian)),
        ("russian", Self(Algorithm::Russian)),
        ("spanish", Self(Algorithm::Spanish)),
        ("swedish", Self(Algorithm::Swedish)),
        ("tamil", Self(Algorithm::Tamil)),
        ("turkish", Self(Algorithm::Turkish)),
    ];

    /// Returns the stem of a lower-case word.
    pub(super) fn stem(self, word: &[u8]) -> Vec<u8> {
        let text = core::str::from_utf8(word).ok().filter(|_| word.len() <= STEMMED_BYTES_MAX);
        // The Greek stemmer panics on a few words. While a key is indexed, that would stop every node.
        let stem = text
            .and_then(|text| catch_panic(|| Stemmer::create(self.0).stem(text)))
            .filter(|it| !it.is_empty());
        stem.map_or_else(|| word.into(), |stem| stem.into_owned().into())
    }

    /// Returns the stem under which a word of a document is found in addition to itself.
    pub(super) fn indexed_stem(self, word: &[u8]) -> Option<Vec<u8>> {
        (word.len() >= STEMMED_BYTES_MIN).then(|| self.stem(word)).filter(|stem| stem != word)
    }
}

/// A test of a word or a tag.
#[derive(Clone, Debug)]
pub(super) enum Pattern {
    Exact(Vec<u8>),
    /// Any of these tags.
    OneOf(BTreeSet<Vec<u8>>),
    /// Any word that has this stem, other than the stem itself.
    Stem(Vec<u8>),
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    /// Any word within this Levenshtein distance.
    Fuzzy(String, usize),
}

impl Pattern {
    /// Creates the pattern for `text` with a `*` before it, after it, or both.
    pub(super) fn with_stars(before: bool, text: Vec<u8>, after: bool) -> Self {
        match (before, after) {
            (false, false) => Self::Exact(shorten(text.into()).into()),
            (false, true) => Self::Prefix(text),
            (true, false) => Self::Suffix(text),
            (true, true) => Self::Infix(text),
        }
    }

    pub(super) const fn is_stem(&self) -> bool {
        matches!(self, Self::Stem(_))
    }

    /// Returns whether the pattern can match any number of unrelated words.
    pub(super) const fn is_wildcard(&self) -> bool {
        !matches!(self, Self::Exact(_) | Self::OneOf(_) | Self::Stem(_))
    }

    /// Tests a word, or for [`Self::Stem`] its stem. Adds the work to `work`.
    pub(super) fn matches(&self, candidate: &[u8], work: &mut usize) -> bool {
        *work += 96 + 8 * candidate.len();
        match self {
            Self::Exact(word) | Self::Stem(word) => candidate == word,
            Self::OneOf(tags) => tags.contains(candidate),
            Self::Prefix(prefix) => candidate.starts_with(prefix),
            Self::Suffix(suffix) => candidate.ends_with(suffix),
            // The search takes time for the whole needle, and only the candidate is charged.
            Self::Infix(infix) => {
                infix.len() <= candidate.len() && memchr::memmem::find(candidate, infix).is_some()
            }
            Self::Fuzzy(word, distance) => {
                let candidate = String::from_utf8_lossy(candidate);
                let lengths = [word.chars().count(), candidate.chars().count()];
                lengths[0].abs_diff(lengths[1]) <= *distance && {
                    *work += 128 + 12 * lengths[0] * lengths[1];
                    strsim::levenshtein(word, &candidate) <= *distance
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn word_on_which_the_stemmer_panics_is_its_own_stem() {
        let word = "ίσαίσα".as_bytes();
        assert_eq!(Language(Algorithm::Greek).stem(word), word);
    }
}
