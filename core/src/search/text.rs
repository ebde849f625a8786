//! Splits text into words, and compares words and tags.

use alloc::borrow::Cow;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use rust_stemmers::{Algorithm, Stemmer};

use crate::base::cursor::unescape;

/// Shorter and longer words are not stemmed.
const STEMMED_LENGTHS: core::ops::RangeInclusive<usize> = 4..=48;
/// A fuzzy term must not be longer than this, because its cost is quadratic.
pub(super) const FUZZY_BYTES_MAX: usize = 32;

/// The default stop words of RediSearch, sorted.
const DEFAULT_STOP_WORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it",
    "no", "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these",
    "they", "this", "to", "was", "will", "with",
];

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
            Self::Default => {
                DEFAULT_STOP_WORDS.binary_search_by(|it| it.as_bytes().cmp(word)).is_ok()
            }
            Self::Custom(words) => words.contains(word),
        }
    }

    /// Returns the words of `text` in lower case, without stop words. A backslash makes the next
    /// byte a part of the word.
    pub(super) fn words<'t>(&self, mut text: &'t [u8]) -> impl Iterator<Item = Cow<'t, [u8]>> {
        let words = core::iter::from_fn(move || {
            text = &text[text.iter().position(|byte| is_in_word(*byte) || *byte == b'\\')?..];
            let (mut end, mut has_escape) = (0, false);
            while let Some(byte) = text.get(end).filter(|it| is_in_word(**it) || **it == b'\\') {
                has_escape |= *byte == b'\\';
                end += if *byte == b'\\' { 2 } else { 1 };
            }
            let word;
            (word, text) = text.split_at(end.min(text.len()));
            Some(if has_escape {
                Cow::Owned(lower_case(&unescape(word)).into())
            } else {
                lower_case(word)
            })
        });
        words.filter(|word| !word.is_empty() && !self.contains(word))
    }
}

/// Returns whether a byte belongs to a word. Every byte outside ASCII does.
pub(super) const fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Converts Latin, Greek and Cyrillic letters to lower case. Other letters are left alone, because
/// each version of Unicode adds some, and replicas may be built with different versions.
pub(crate) fn lower_case(text: &[u8]) -> Cow<'_, [u8]> {
    if text.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        return Cow::Borrowed(text);
    }
    let Some(text) = core::str::from_utf8(text).ok().filter(|text| !text.is_ascii()) else {
        return Cow::Owned(text.to_ascii_lowercase());
    };
    let lower = |letter: char| match letter {
        '\0'..='\u{52F}' | '\u{1E00}'..='\u{1FFF}' => {
            letter.to_lowercase().next().unwrap_or(letter)
        }
        _ => letter,
    };
    Cow::Owned(text.chars().map(lower).collect::<String>().into_bytes())
}

/// Returns the English stem of a lower-case word (Snowball's Porter2 algorithm).
pub(super) fn stem(word: &[u8]) -> Cow<'_, [u8]> {
    let is_stemmed =
        STEMMED_LENGTHS.contains(&word.len()) && word.iter().all(u8::is_ascii_lowercase);
    match core::str::from_utf8(word) {
        Ok(word) if is_stemmed => match Stemmer::create(Algorithm::English).stem(word) {
            Cow::Borrowed(stem) => Cow::Borrowed(stem.as_bytes()),
            Cow::Owned(stem) => Cow::Owned(stem.into_bytes()),
        },
        _ => Cow::Borrowed(word),
    }
}

/// A test of a word or a tag.
#[derive(Clone, Debug)]
pub(super) enum Pattern {
    Exact(Vec<u8>),
    /// Any word with the same stem as `word`.
    Stem {
        word: Vec<u8>,
        stem: Vec<u8>,
    },
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    /// Any word within this Levenshtein distance, counted in bytes.
    Fuzzy(Vec<u8>, usize),
}

impl Pattern {
    /// Creates the pattern for `text` with a `*` before it, after it, or both.
    pub(super) fn with_stars(before: bool, text: Vec<u8>, after: bool) -> Self {
        match (before, after) {
            (false, false) => Self::Exact(text),
            (false, true) => Self::Prefix(text),
            (true, false) => Self::Suffix(text),
            (true, true) => Self::Infix(text),
        }
    }

    /// Tests a word. `is_stemmed` is false for a field with `NOSTEM`.
    pub(super) fn matches(&self, candidate: &[u8], is_stemmed: bool) -> bool {
        match self {
            Self::Exact(word) => candidate == word,
            // Stemming is slow, and it never changes the first letter.
            Self::Stem { word, stem: wanted } => {
                candidate == word
                    || is_stemmed
                        && candidate.first() == wanted.first()
                        && (candidate == wanted || *stem(candidate) == **wanted)
            }
            Self::Prefix(prefix) => candidate.starts_with(prefix),
            Self::Suffix(suffix) => candidate.ends_with(suffix),
            // The search takes time for the whole needle, and only the candidate is charged.
            Self::Infix(infix) => {
                infix.len() <= candidate.len() && memchr::memmem::find(candidate, infix).is_some()
            }
            Self::Fuzzy(word, distance) => {
                word.len().abs_diff(candidate.len()) <= *distance
                    && strsim::generic_levenshtein(word, &candidate.to_vec()) <= *distance
            }
        }
    }

    /// Returns the work of splitting and testing one byte of a document.
    pub(super) const fn work_per_byte(&self) -> usize {
        match self {
            Self::Exact(_) | Self::Prefix(_) | Self::Suffix(_) => 32,
            Self::Stem { .. } | Self::Infix(_) => 64,
            Self::Fuzzy(..) => 256,
        }
    }
}
