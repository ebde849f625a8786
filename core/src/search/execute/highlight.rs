//! `HIGHLIGHT` and `SUMMARIZE`
//! (<https://redis.io/docs/latest/develop/ai/search-and-query/advanced-concepts/highlight/>).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

use super::Searcher;
use crate::base::cost::SEARCH;
use crate::base::error::Result;
use crate::search::scalar::Scalar;
use crate::search::text::is_separator;

/// Matches with more positions between them belong to different fragments.
const FRAGMENT_GAP: usize = 8;
/// The length of the context is given in words, and each counts as this many bytes.
const WORD_BYTES: usize = 6;
/// The estimated memory of a match and of its fragment.
const MATCH_BYTES: usize = 128;

/// The options of `SUMMARIZE`.
#[derive(Clone, Copy)]
pub(crate) struct Summary<'o> {
    pub(crate) fragments: usize,
    /// The number of words around the matches of a fragment.
    pub(crate) context: usize,
    pub(crate) separator: &'o [u8],
}

/// The texts to put before and after a match.
pub(crate) type Tags<'o> = [&'o [u8]; 2];

/// A word of the text that the query has found.
struct Match<'w> {
    bytes: Range<usize>,
    position: usize,
    word: &'w [u8],
}

impl Searcher<'_> {
    /// Puts tags around `words` in a text, shortens it to the parts around them, or does both.
    /// `words` is the result of `Scoring::matched_words`.
    pub(crate) async fn highlight(
        &self,
        text: &[u8],
        words: &BTreeMap<Vec<u8>, f64>,
        tags: Option<Tags<'_>>,
        summary: Option<Summary<'_>>,
    ) -> Result<Scalar> {
        let (marks, mut matches) = (tags.unwrap_or_default(), Vec::new());
        let added = marks[0].len() + marks[1].len() + summary.map_or(0, |it| it.separator.len());
        self.meter.allocate(4 * text.len())?;
        self.meter.spend(32 * text.len())?;
        for (position, (bytes, word)) in self.schema().stop_words.words(text).enumerate() {
            self.spend(SEARCH).await?;
            if let Some((word, _)) = words.get_key_value(&*word) {
                self.meter.allocate(MATCH_BYTES + 3 * added)?;
                matches.push(Match { bytes, position, word });
            }
        }
        let result = match summary {
            Some(summary) if !matches.is_empty() => {
                summary.join(text, &summary.choose(&matches, words), marks)
            }
            Some(summary) if tags.is_none() => summary.start_of(text),
            _ => with_tags(text, 0..text.len(), &matches, marks),
        };
        Scalar::text(&result, self.meter)
    }
}

/// Copies a part of a text that includes all of `matches`.
fn with_tags(
    text: &[u8],
    mut part: Range<usize>,
    matches: &[Match<'_>],
    [open, close]: Tags<'_>,
) -> Vec<u8> {
    let mut out = Vec::new();
    for Match { bytes, .. } in matches {
        for piece in [&text[part.start..bytes.start], open, &text[bytes.clone()], close] {
            out.extend_from_slice(piece);
        }
        part.start = bytes.end;
    }
    out.extend_from_slice(&text[part]);
    out
}

fn collapse_spaces(mut text: Vec<u8>) -> Vec<u8> {
    text.iter_mut().filter(|byte| byte.is_ascii_whitespace()).for_each(|byte| *byte = b' ');
    text.dedup_by(|one, other| [*one, *other] == *b"  ");
    text
}

/// Returns the length of the first word, which may be cut off, and of the separators after it.
fn partial_word<'t>(bytes: impl Iterator<Item = &'t u8> + Clone) -> usize {
    let word = bytes.clone().take_while(|byte| !is_separator(**byte)).count();
    word + bytes.skip(word).take_while(|byte| is_separator(**byte)).count()
}

impl Summary<'_> {
    /// Returns the fragments with the rarest words, in the order of the text.
    fn choose<'m>(
        self,
        matches: &'m [Match<'m>],
        words: &BTreeMap<Vec<u8>, f64>,
    ) -> Vec<&'m [Match<'m>]> {
        let all = matches.chunk_by(|one, next| next.position - one.position <= FRAGMENT_GAP);
        let mut ranked = BTreeMap::new();
        for fragment in all {
            let distinct: BTreeSet<_> = fragment.iter().map(|it| it.word).collect();
            let score: i64 = distinct.iter().map(|word| words[*word] as i64).sum();
            ranked.insert((-score, fragment[0].position), fragment);
        }
        let mut best: Vec<_> = ranked.into_values().take(self.fragments).collect();
        best.sort_unstable_by_key(|fragment| fragment[0].position);
        best
    }

    fn join(self, text: &[u8], fragments: &[&[Match<'_>]], tags: Tags<'_>) -> Vec<u8> {
        let (mut out, mut previous_end) = (Vec::new(), 0);
        for (number, fragment) in fragments.iter().enumerate() {
            let (first, last) = (&fragment[0], &fragment[fragment.len() - 1]);
            let (mut start, mut end) = (first.bytes.start, last.bytes.end);
            let between = last.position + 1 - first.position - fragment.len();
            if self.context > between {
                let bytes = ((self.context - between) / 2).saturating_mul(WORD_BYTES);
                let earliest = start.saturating_sub(bytes).max(previous_end);
                start = earliest + partial_word(text[earliest..start].iter());
                let next = fragments.get(number + 1).map_or(text.len() - 1, |it| it[0].bytes.start);
                let latest = end.saturating_add(bytes).min(next);
                // As in RediSearch, the byte after the last match always stays.
                let after = text.get(end + 1..=latest).unwrap_or_default();
                end = end.max(latest + 1 - partial_word(after.iter().rev()));
            }
            previous_end = last.bytes.end;
            out.extend(collapse_spaces(with_tags(text, start..end, fragment, tags)));
            out.extend_from_slice(self.separator);
        }
        out
    }

    /// Returns the summary of a text without a match: its start, up to the last separator.
    fn start_of(self, text: &[u8]) -> Vec<u8> {
        let words = self.context.saturating_mul(self.fragments).saturating_add(1);
        let start =
            collapse_spaces(text[..text.len().min(words.saturating_mul(WORD_BYTES))].into());
        // Without a separator, a character must not be cut in half.
        let whole = || start.utf8_chunks().next().map_or(0, |chunk| chunk.valid().len());
        let end =
            start.iter().rposition(|byte| is_separator(*byte)).map_or_else(whole, |it| it + 1);
        start[..end].trim_ascii_end().into()
    }
}
