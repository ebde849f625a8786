//! Finds the documents that match a query.

use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ops::Range;

use super::document::{Content, Document, stored_number};
use super::index::{Index, Totals};
use super::query::{Filter, Query, Term};
use super::scalar::Scalar;
use super::schema::{FieldFlags, FieldKind};
use super::text::{Pattern, lower_case};
use crate::base::cost::SEARCH;
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::base::prefetch::prefetch;

/// The memory that a search needs per candidate, in bytes.
const CANDIDATE_BYTES: usize = 16;
/// How many vectors ahead the nearest-neighbor search prefetches.
const PREFETCH_DISTANCE: usize = 4;

/// The view of one index that a client has.
pub(crate) struct Searcher<'i, 'c> {
    pub(crate) index: &'i Index,
    /// Tests whether the client may read a key. `None` if it may read all keys.
    pub(crate) may_read: Option<KeyTest<'c>>,
    /// Tests whether a key with this deadline still exists.
    pub(crate) is_live: &'c dyn Fn(u64) -> bool,
    pub(crate) meter: &'c Meter<'c>,
}

/// A test of a key, which fails if it takes too much work.
pub(crate) type KeyTest<'c> = &'c dyn Fn(&[u8]) -> Result<bool>;

/// Keeps the first `count` items in the given total order, and sorts them.
pub(crate) fn keep_first<T>(items: &mut Vec<T>, count: usize, order: impl Fn(&T, &T) -> Ordering) {
    if count < items.len() {
        items.select_nth_unstable_by(count, &order);
        items.truncate(count);
    }
    items.sort_unstable_by(order);
}

impl<'i> Searcher<'i, '_> {
    /// Returns the totals over the documents that the client may read.
    pub(crate) fn totals(&self) -> Result<Totals> {
        self.may_read.map_or_else(|| Ok(self.index.totals()), |test| self.index.totals_of(test))
    }

    pub(super) fn is_readable(&self, document: &Document) -> Result<bool> {
        self.may_read.map_or(Ok(true), |test| test(&document.key))
    }

    /// Returns the matches of a query. With `KNN`, the nearest comes first. Otherwise their order
    /// differs between replicas, and the caller must sort them.
    pub(crate) fn find(&self, query: &Query<'_>) -> Result<Vec<&'i Document>> {
        // The cost of reading postings depends on the contents of all keys. A client could measure
        // it, and so learn about the keys that it may not read.
        let ranks = if self.may_read.is_some() { None } else { self.candidates(&query.filter)? };
        let mut documents = self.documents_of(ranks.as_deref())?;
        let mut kept = 0;
        for position in 0..documents.len() {
            let document = documents[position];
            if let Some(content) = document.valid_content()
                && self.is_readable(document)?
                && query.matches(&query.filter, content, self.meter)?
                && (self.is_live)(document.expires_at)
            {
                documents[kept] = document;
                kept += 1;
            }
        }
        documents.truncate(kept);
        // Sorting compares the keys of equal results.
        self.meter.spend(documents.iter().map(|document| document.key.len()).sum())?;
        match query.nearest {
            Some(nearest) => self.nearest(query, nearest, &documents),
            None => Ok(documents),
        }
    }

    fn nearest(
        &self,
        query: &Query<'_>,
        (count, vector): (usize, usize),
        documents: &[&'i Document],
    ) -> Result<Vec<&'i Document>> {
        let vector = &query.vectors[vector];
        self.meter.allocate(CANDIDATE_BYTES * documents.len())?;
        self.meter.spend(vector.work() * documents.len())?;
        let mut measured = Vec::with_capacity(documents.len());
        for (position, document) in documents.iter().enumerate() {
            let later =
                documents.get(position + PREFETCH_DISTANCE).and_then(|it| it.valid_content());
            later.and_then(|content| content.vector_slot(vector.field)).inspect(|it| prefetch(*it));
            let distance = document.valid_content().and_then(|content| vector.distance(content));
            measured.extend(distance.map(|distance| (distance, *document)));
        }
        keep_first(&mut measured, count, |one, other| {
            one.0.total_cmp(&other.0).then_with(|| one.1.order().cmp(&other.1.order()))
        });
        Ok(measured.into_iter().map(|(_, document)| document).collect())
    }

    /// Returns the documents of some postings, or all documents.
    fn documents_of(&self, ranks: Option<&[Range<usize>]>) -> Result<Vec<&'i Document>> {
        let Some(ranks) = ranks else {
            self.meter.allocate(CANDIDATE_BYTES * self.index.documents().len())?;
            return Ok(self.index.documents().iter().collect());
        };
        self.meter.allocate(CANDIDATE_BYTES * count(ranks))?;
        self.meter.spend(SEARCH * count(ranks))?;
        Ok(self.index.documents_of(ranks))
    }

    /// Returns postings that include every match of a filter, or `None` if all documents must be
    /// examined. Of an intersection, the part with the fewest postings is used.
    fn candidates(&self, filter: &Filter) -> Result<Option<Vec<Range<usize>>>> {
        let fewest =
            |parts: Vec<Option<Vec<_>>>| parts.into_iter().flatten().min_by_key(|it| count(it));
        let all = |parts: Vec<Option<Vec<_>>>| {
            Some(parts.into_iter().collect::<Option<Vec<_>>>()?.concat())
        };
        let each = |filters: &[Filter]| {
            filters.iter().map(|it| self.candidates(it)).collect::<Result<_>>()
        };
        let ranks = match filter {
            Filter::And(filters) => fewest(each(filters)?),
            Filter::Or(filters) => all(each(filters)?),
            Filter::Weighted(_, inner) => self.candidates(inner)?,
            Filter::Term(term) => self.postings_of(term)?,
            Filter::Near(terms, _) => {
                fewest(terms.iter().map(|term| self.postings_of(term)).collect::<Result<_>>()?)
            }
            Filter::Tags { field, exact, patterns } => {
                self.charge_lookups(exact.len() + patterns.len())?;
                let exact =
                    exact.iter().map(|tag| Some(self.index.postings_between(*field, tag, tag)));
                exact.chain(patterns.iter().map(|it| self.postings_in(*field, it, false))).collect()
            }
            Filter::Range { field, bounds } => {
                let (low, high) = (bounds.start().to_be_bytes(), bounds.end().to_be_bytes());
                self.charge_lookups(1)?;
                Some(core::iter::once(self.index.postings_between(*field, &low, &high)).collect())
            }
            Filter::Not(_)
            | Filter::Optional(_)
            | Filter::Radius { .. }
            | Filter::Within { .. }
            | Filter::Missing { .. } => None,
        };
        // Visiting every document in order is cheaper than looking most of them up.
        Ok(ranks.filter(|ranks| count(ranks) <= self.index.documents().len()))
    }

    fn charge_lookups(&self, lookups: usize) -> Result<()> {
        self.meter.allocate(lookups * 2 * size_of::<Range<usize>>())?;
        self.meter.spend(lookups * 4 * SEARCH)
    }

    /// Returns the postings of a word in each of its fields, if postings can narrow it down.
    pub(super) fn postings_of(&self, term: &Term) -> Result<Option<Vec<Range<usize>>>> {
        self.charge_lookups(term.fields.len())?;
        let is_stemmed = |field: usize| self.index.schema().fields[field].is_stemmed();
        Ok(term
            .fields
            .iter()
            .map(|it| self.postings_in(*it, &term.pattern, is_stemmed(*it)))
            .collect())
    }

    fn postings_in(
        &self,
        field: usize,
        pattern: &Pattern,
        is_stemmed: bool,
    ) -> Option<Range<usize>> {
        let term = match pattern {
            Pattern::Stem { stem, .. } if is_stemmed => stem,
            Pattern::Exact(word) | Pattern::Stem { word, .. } => word,
            Pattern::Prefix(prefix) => return Some(self.index.postings_with_prefix(field, prefix)),
            Pattern::Suffix(_) | Pattern::Infix(_) | Pattern::Fuzzy(..) => return None,
        };
        Some(self.index.postings_between(field, term, term))
    }

    /// Returns each document's first value of the field with this number, for sorting.
    pub(crate) fn sort_values(
        &self,
        field: usize,
        documents: &[&'i Document],
    ) -> Result<Vec<Scalar<'i>>> {
        let definition = &self.index.schema().fields[field];
        let first = |document: &&'i Document| document.valid_content()?.values(field).next();
        let keeps_case = definition.flags.intersects(FieldFlags::UNF | FieldFlags::CASESENSITIVE);
        let scalar = |value: &'i [u8]| match definition.kind {
            FieldKind::Numeric => Scalar::Number(stored_number(value)),
            _ if keeps_case => Scalar::Text(value.into()),
            _ => Scalar::Text(lower_case(value)),
        };
        self.meter.spend(2 * Content::lookup_work(field) * documents.len())?;
        // One reservation, because a failed one must be the same on every replica.
        let bytes = documents.iter().filter_map(first).map(<[u8]>::len).sum();
        self.meter.allocate(bytes)?;
        self.meter.spend(16 * bytes)?;
        Ok(documents
            .iter()
            .map(|document| first(document).map_or(Scalar::Missing, scalar))
            .collect())
    }
}

pub(super) fn count(ranks: &[Range<usize>]) -> usize {
    ranks.iter().map(Range::len).sum()
}
