//! Scores documents by how well their text matches a query. Only words contribute to a score.
//!
//! All statistics cover only the documents that the client may read, so that a score reveals nothing
//! about other keys.

use alloc::vec::Vec;

use super::document::{Content, Document};
use super::execute::{Searcher, count};
use super::query::{Filter, Query, Term};
use super::schema::FieldKind;
use crate::base::cost::VISIT;
use crate::base::error::Result;
use crate::base::meter::Meter;

/// The usual parameters of Okapi BM25 (Robertson and Zaragoza, 2009).
const BM25_K1: f64 = 1.2;
const BM25_B: f64 = 0.75;

/// `SCORER`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Scorer {
    #[default]
    Bm25,
    /// The frequency of a word divided by the length of the document, times the word's rarity.
    TfIdf,
    /// The frequency of a word. Of a union, only the best part counts.
    Dismax,
    /// The `SCORE` of the index.
    DocumentScore,
}

impl Scorer {
    pub(crate) const NAMES: [(&str, Self); 6] = [
        ("BM25STD", Self::Bm25),
        ("BM25", Self::Bm25),
        ("TFIDF", Self::TfIdf),
        ("TFIDF.DOCNORM", Self::TfIdf),
        ("DISMAX", Self::Dismax),
        ("DOCSCORE", Self::DocumentScore),
    ];
}

impl Searcher<'_, '_> {
    /// Returns the score of each document. If the query has no words, all scores are equal.
    pub(crate) fn scores(
        &self,
        query: &Query<'_>,
        scorer: Scorer,
        documents: &[&Document],
    ) -> Result<Vec<f64>> {
        let (factor, mut terms) = (query.schema.default_score, Vec::new());
        query.filter.collect_terms(&mut terms);
        if terms.is_empty() || scorer == Scorer::DocumentScore || documents.is_empty() {
            return Ok(alloc::vec![factor; documents.len()]);
        }
        let totals = self.totals()?;
        let total = totals.documents as f64;
        for term in terms {
            let frequency = (self.document_frequency(query, term)? as f64).clamp(1.0, total);
            term.rarity.set(match scorer {
                Scorer::Bm25 => libm::log(1.0 + (total - frequency + 0.5) / (frequency + 0.5)),
                _ => libm::log2(1.0 + total / frequency),
            });
        }
        let average_words = (totals.words as f64 / total).max(1.0);
        let scoring = Scoring { query, scorer, average_words, meter: self.meter };
        let score = |document: &&Document| {
            let content = document.valid_content().expect("only valid documents match");
            Ok(factor * scoring.score(&query.filter, content)?)
        };
        documents.iter().map(score).collect()
    }

    /// Counts the documents that have a word, once for each field that has it.
    fn document_frequency(&self, query: &Query<'_>, term: &Term) -> Result<usize> {
        if self.may_read.is_none() {
            return Ok(count(&self.postings_of(term)?.unwrap_or_default()));
        }
        self.meter.spend(16 * self.index.documents().len())?;
        let mut frequency = 0;
        for document in self.index.documents().iter() {
            let Some(content) = document.valid_content() else { continue };
            if self.is_readable(document)? {
                for field in &term.fields {
                    let found = occurrences(query, term, (content, *field), self.meter)?;
                    frequency += usize::from(found > 0);
                }
            }
        }
        Ok(frequency)
    }
}

/// Counts the words that match a term in the field with this number.
fn occurrences(
    query: &Query<'_>,
    term: &Term,
    (content, field): (&Content, usize),
    meter: &Meter<'_>,
) -> Result<usize> {
    let (is_stemmed, mut found) = (query.schema.fields[field].is_stemmed(), 0);
    meter.spend(Content::lookup_work(field))?;
    for text in content.values(field) {
        meter.spend(VISIT + text.len() * term.pattern.work_per_byte())?;
        let words = query.schema.stop_words.words(text);
        found += words.filter(|word| term.pattern.matches(word, is_stemmed)).count();
    }
    Ok(found)
}

struct Scoring<'s> {
    query: &'s Query<'s>,
    scorer: Scorer,
    average_words: f64,
    meter: &'s Meter<'s>,
}

impl Scoring<'_> {
    /// Scores a filter that the document matches.
    fn score(&self, filter: &Filter, content: &Content) -> Result<f64> {
        self.meter.spend(VISIT)?;
        let if_matching = |filter: &Filter| {
            if self.query.matches(filter, content, self.meter)? {
                self.score(filter, content)
            } else {
                Ok(0.0)
            }
        };
        let add = |total: f64, score: Result<f64>| score.map(|score| total + score);
        match filter {
            Filter::And(filters) => {
                filters.iter().map(|it| self.score(it, content)).try_fold(0.0, add)
            }
            Filter::Or(filters) if self.scorer == Scorer::Dismax => filters
                .iter()
                .map(if_matching)
                .try_fold(0.0, |best, score| score.map(|it| it.max(best))),
            Filter::Or(filters) => filters.iter().map(if_matching).try_fold(0.0, add),
            Filter::Optional(inner) => if_matching(inner),
            Filter::Weighted(weight, inner) => Ok(weight * self.score(inner, content)?),
            Filter::Term(term) => self.score_term(term, content),
            Filter::Near(terms, _) => {
                terms.iter().map(|it| self.score_term(it, content)).try_fold(0.0, add)
            }
            _ => Ok(0.0),
        }
    }

    fn score_term(&self, term: &Term, content: &Content) -> Result<f64> {
        let mut frequency = 0.0;
        for field in &term.fields {
            let FieldKind::Text { weight } = self.query.schema.fields[*field].kind else {
                continue;
            };
            frequency +=
                weight * occurrences(self.query, term, (content, *field), self.meter)? as f64;
        }
        let words = f64::from(content.word_count.max(1));
        Ok(match self.scorer {
            Scorer::Bm25 => {
                let saturation = BM25_K1 * (1.0 - BM25_B + BM25_B * words / self.average_words);
                term.rarity.get() * frequency * (BM25_K1 + 1.0) / (frequency + saturation)
            }
            Scorer::TfIdf => term.rarity.get() * frequency / words,
            Scorer::Dismax | Scorer::DocumentScore => frequency,
        })
    }
}
