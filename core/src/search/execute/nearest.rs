//! Finds the vectors that are nearest to a query, or within a radius of it.
//!
//! In a quantized field, the search computes a lower bound for every candidate from its code, and
//! keeps a shortlist of the lowest. It computes their exact distances in order, until a bound is too
//! high to rank. If the shortlist ends before that, a second scan finds the remaining candidates.
//! Data that the codes describe poorly therefore costs time, but not recall.
//!
//! Ids differ between replicas, so candidates with equal bounds are always treated alike.

use alloc::vec::Vec;

use roaring::RoaringBitmap;

use super::ranking::{Order, Ranked, Ranking};
use super::{Access, BATCH, Searcher};
use crate::base::error::Result;
use crate::search::index::{Document, DocumentId};
use crate::search::quantizer::{Candidate, QuantizedQuery, Quantizer};
use crate::search::query::QueryVector;
use crate::search::source::Source;
use crate::types::value::ValueRef;

/// The distance of a bound from its estimate, in standard errors. A vector that only just belongs
/// to the result is missed with a probability of about 3% by `KNN`, and of 0.1% by `VECTOR_RANGE`.
const NEAREST_STANDARD_ERRORS: f32 = 1.9;
const RANGE_STANDARD_ERRORS: f32 = 3.0;
/// A search computes at least this many exact distances for each wanted result.
const EXACT_PER_RESULT: usize = 4;
/// The shortlist has room for those, and for one in this many candidates.
const SHORTLIST_DIVISOR: usize = 128;
/// The shortlist is cut to its length without a pause.
const SHORTLIST_MAX: usize = 1 << 15;
/// How many documents ahead of an exact distance are prefetched.
const PREFETCH_DISTANCE: usize = 4;

/// The codes of some documents, and a query to compare them with.
struct CodeScan<'s> {
    searcher: &'s Searcher<'s>,
    field: usize,
    query: QuantizedQuery,
    documents: &'s RoaringBitmap,
}

impl Searcher<'_> {
    /// Returns the exact distance of a document, or `None` if it has no vector.
    pub(crate) async fn distance(
        &self,
        query: &QueryVector<'_>,
        id: DocumentId,
    ) -> Result<Option<f64>> {
        let (document, space) = (self.document(id), &query.field.space);
        let content = document.field(query.number).unwrap_or_default();
        self.spend(Document::lookup_work(query.number) + content.vectors().len()).await?;
        if content.count() == 0 || !content.vectors().is_empty() {
            return Ok(space.distance(&query.prepared, content.vectors()));
        }
        self.meter.spend(4 * space.prepared_bytes())?;
        let (value, field) =
            (self.value(&document, Access::Examined).await?, &self.schema().fields[query.number]);
        let vector = Source::of(ValueRef::External(&value)).and_then(|it| it.hash_vector(field));
        Ok(vector.and_then(|vector| space.distance(&query.prepared, &vector)))
    }

    /// Returns the `count` nearest candidates with their distances, nearest first.
    pub(crate) async fn nearest(
        &self,
        query: &QueryVector<'_>,
        count: usize,
        candidates: &RoaringBitmap,
    ) -> Result<Vec<Ranked>> {
        if count == 0 {
            return Ok(Vec::new());
        }
        let mut ranking = Ranking::new(self, Order::Ascending, count, candidates.len())?;
        match self.code_scan(query, NEAREST_STANDARD_ERRORS, candidates)? {
            Some(scan) => self.rank_by_bounds(query, count, &scan, &mut ranking).await?,
            None => self.rank_all(query, candidates, &mut ranking).await?,
        }
        ranking.finish().await
    }

    /// Adds every document of a scan that could be among the `count` nearest to a ranking.
    async fn rank_by_bounds(
        &self,
        query: &QueryVector<'_>,
        count: usize,
        scan: &CodeScan<'_>,
        ranking: &mut Ranking<'_>,
    ) -> Result<()> {
        let total = scan.documents.len() as usize;
        let exact_min = count.saturating_mul(EXACT_PER_RESULT).max(query.candidates).min(total);
        let length = (2 * exact_min + total / SHORTLIST_DIVISOR).min(SHORTLIST_MAX);
        let limit = |ranking: &Ranking<'_>, ranked: usize| {
            ranking.threshold().filter(|_| ranked >= exact_min).map_or(f32::MAX, |it| it as f32)
        };
        let ((shortlist, mut omitted_from), mut ranked) = (scan.lowest(length).await?, 0);
        let mut later = shortlist.iter().skip(PREFETCH_DISTANCE).map(|it| it.id);
        for equal in shortlist.chunk_by(|one, next| one.bound >= next.bound) {
            if equal[0].bound > limit(ranking, ranked) {
                return Ok(());
            }
            for candidate in equal {
                self.rank_exactly(query, candidate.id, later.next(), ranking).await?;
            }
            ranked += equal.len();
        }
        // Many copies of one vector do not fit in the shortlist, but there is no limit without them.
        if ranked < exact_min && omitted_from < f32::INFINITY {
            let equal = scan.between(omitted_from, omitted_from).await?;
            self.rank_all(query, &equal, ranking).await?;
            (ranked, omitted_from) = (ranked + equal.len() as usize, omitted_from.next_up());
        }
        let remaining = scan.between(omitted_from, limit(ranking, ranked)).await?;
        self.rank_all(query, &remaining, ranking).await
    }

    async fn rank_all(
        &self,
        query: &QueryVector<'_>,
        documents: &RoaringBitmap,
        ranking: &mut Ranking<'_>,
    ) -> Result<()> {
        let mut later = documents.iter().skip(PREFETCH_DISTANCE);
        for id in documents {
            self.rank_exactly(query, id, later.next(), ranking).await?;
        }
        Ok(())
    }

    /// Adds a document to a ranking, and prefetches a `later` one.
    async fn rank_exactly(
        &self,
        query: &QueryVector<'_>,
        id: DocumentId,
        later: Option<DocumentId>,
        ranking: &mut Ranking<'_>,
    ) -> Result<()> {
        later.into_iter().for_each(|it| self.reader.with_document(it, Document::prefetch));
        let Some(value) = self.distance(query, id).await? else { return Ok(()) };
        ranking.add(Ranked { id, value }, 0).await
    }

    /// Returns the candidates whose distance is at most `radius`.
    pub(crate) async fn within(
        &self,
        query: &QueryVector<'_>,
        radius: f64,
        candidates: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let radius = query.field.space.round_distance(radius);
        let near = match self.code_scan(query, RANGE_STANDARD_ERRORS, candidates)? {
            Some(scan) => Some(scan.between(f32::NEG_INFINITY, radius as f32).await?),
            None => None,
        };
        let mut found = RoaringBitmap::new();
        for id in near.as_ref().unwrap_or(candidates) {
            found.extend(self.distance(query, id).await?.filter(|it| *it <= radius).map(|_| id));
        }
        Ok(found)
    }

    /// Returns `None` if the search must be exact. That is so for a restricted client, because the
    /// center depends on keys that it may not read.
    fn code_scan<'s>(
        &'s self,
        query: &QueryVector<'_>,
        standard_errors: f32,
        documents: &'s RoaringBitmap,
    ) -> Result<Option<CodeScan<'s>>> {
        let (count, field) = (documents.len() as usize, query.number);
        let is_exact =
            self.is_restricted || count <= query.field.training_threshold.max(query.candidates);
        let Some(quantizer) = self.reader.quantizer(field).filter(|_| !is_exact) else {
            return Ok(None);
        };
        self.meter.spend(Quantizer::work(&query.field.space))?;
        let query = quantizer.query(&query.prepared, standard_errors);
        Ok(Some(CodeScan { searcher: self, field, query, documents }))
    }
}

impl CodeScan<'_> {
    /// Appends the documents whose bound is at most `limit` to `found`. After each batch, `reduce`
    /// may remove some, and lower the limit.
    async fn run(
        &self,
        mut limit: f32,
        found: &mut Vec<Candidate>,
        reduce: &mut dyn FnMut(&mut Vec<Candidate>, &mut f32),
    ) -> Result<()> {
        let (mut ids, mut left) = (self.documents.iter(), self.documents.len() as usize);
        let (mut batch, mut range) = (Vec::new(), 0..0);
        while left > 0 {
            let (count, mut taken) = (left.min(BATCH), 0);
            batch.clear();
            while taken < count {
                if range.is_empty() {
                    let next = ids.next_range().expect("documents are left");
                    range = *next.start()..*next.end() + 1;
                }
                let length = range.len().min(count - taken);
                batch.push(range.start..range.start + length as u32);
                (range.start, taken) = (range.start + length as u32, taken + length);
            }
            self.searcher.reader.scan_codes((self.field, &self.query), &batch, limit, found);
            reduce(found, &mut limit);
            left -= count;
            self.searcher.spend(self.query.work() * count).await?;
        }
        Ok(())
    }

    /// Returns at most `count` documents with the lowest bounds, in order. Also returns the lowest
    /// bound of all other documents, which is higher, or infinity if there is none.
    async fn lowest(&self, count: usize) -> Result<(Vec<Candidate>, f32)> {
        let capacity = (2 * count + BATCH).min(self.documents.len() as usize);
        self.searcher.meter.allocate(size_of::<Candidate>() * capacity)?;
        let (mut found, mut omitted_from) = (Vec::with_capacity(capacity), f32::INFINITY);
        let order = |one: &Candidate, other: &Candidate| one.bound.total_cmp(&other.bound);
        let mut cut_if_longer = |found: &mut Vec<Candidate>, length: usize| {
            if found.len() > length {
                omitted_from = found.select_nth_unstable_by(count, order).1.bound;
                found.truncate(count);
            }
            omitted_from
        };
        let mut reduce = |found: &mut _, limit: &mut _| *limit = cut_if_longer(found, 2 * count);
        self.run(f32::INFINITY, &mut found, &mut reduce).await?;
        cut_if_longer(&mut found, count);
        found.retain(|it| it.bound < omitted_from);
        self.searcher.sort(&mut found, 16, order).await.map(|()| (found, omitted_from))
    }

    /// Returns the documents whose bound is at least `low` and at most `high`.
    async fn between(&self, low: f32, high: f32) -> Result<RoaringBitmap> {
        let mut ids = RoaringBitmap::new();
        if low <= high {
            let mut collect = |found: &mut Vec<Candidate>, _: &mut _| {
                ids.extend(found.drain(..).filter(|it| it.bound >= low).map(|it| it.id));
            };
            self.run(high, &mut Vec::new(), &mut collect).await?;
        }
        Ok(ids)
    }
}
