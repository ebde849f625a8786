//! Finds the vectors that are nearest to a query, or within a radius of it.
//!
//! In a quantized field, the search first computes a lower bound for every candidate from its code.
//! It then computes exact distances for the lowest bounds, and finally for every other bound that
//! could still rank. Data that the codes describe poorly therefore costs time, but not recall.

use alloc::collections::BinaryHeap;
use alloc::vec::Vec;

use roaring::RoaringBitmap;

use super::ranking::{Order, Ranked, Ranking};
use super::{Access, BATCH, Searcher};
use crate::base::error::Result;
use crate::search::index::{Document, DocumentId};
use crate::search::quantizer::Quantizer;
use crate::search::query::QueryVector;
use crate::search::scalar::{from_sortable_bits, sortable_bits};
use crate::search::source::Source;
use crate::types::value::ValueRef;

/// The distance of a bound from its estimate, in standard errors. A vector that only just belongs
/// to the result is missed with a probability of about 3% by `KNN`, and of 0.1% by `VECTOR_RANGE`.
const NEAREST_STANDARD_ERRORS: f32 = 1.9;
const RANGE_STANDARD_ERRORS: f32 = 3.0;
/// The first round computes this many exact distances for each wanted result.
const FIRST_ROUND_FACTOR: usize = 4;

/// The candidates of a search, and a lower bound on the distance of each.
struct Bounds {
    ids: Vec<DocumentId>,
    bounds: Vec<f32>,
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
        if let Some(bounds) = self.bounds(query, NEAREST_STANDARD_ERRORS, candidates).await? {
            let round = count.saturating_mul(FIRST_ROUND_FACTOR).max(query.candidates);
            let first = self.up_to(&bounds, self.nth_bound(&bounds, round).await?).await?;
            self.rank_exactly(query, &first, &mut ranking).await?;
            let rest = self.up_to(&bounds, ranking.threshold().unwrap_or(f64::MAX)).await? - first;
            self.rank_exactly(query, &rest, &mut ranking).await?;
        } else {
            self.rank_exactly(query, candidates, &mut ranking).await?;
        }
        ranking.finish().await
    }

    async fn rank_exactly(
        &self,
        query: &QueryVector<'_>,
        documents: &RoaringBitmap,
        ranking: &mut Ranking<'_>,
    ) -> Result<()> {
        let mut later = documents.iter().skip(4);
        for id in documents {
            later
                .next()
                .into_iter()
                .for_each(|it| self.reader.with_document(it, Document::prefetch));
            if let Some(value) = self.distance(query, id).await? {
                ranking.add(Ranked { id, value }, 0).await?;
            }
        }
        Ok(())
    }

    /// Returns the candidates whose distance is at most `radius`.
    pub(crate) async fn within(
        &self,
        query: &QueryVector<'_>,
        radius: f64,
        candidates: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let (radius, reserved) = (query.field.space.round_distance(radius), self.meter.reserved());
        let near = match self.bounds(query, RANGE_STANDARD_ERRORS, candidates).await? {
            Some(bounds) => Some(self.up_to(&bounds, radius).await?),
            None => None,
        };
        self.meter.release_to(reserved);
        let mut found = RoaringBitmap::new();
        for id in near.as_ref().unwrap_or(candidates) {
            found.extend(self.distance(query, id).await?.filter(|it| *it <= radius).map(|_| id));
        }
        Ok(found)
    }

    /// Returns `None` if the search must be exact. That is so for a restricted client, because the
    /// center depends on keys that it may not read.
    async fn bounds(
        &self,
        query: &QueryVector<'_>,
        standard_errors: f32,
        candidates: &RoaringBitmap,
    ) -> Result<Option<Bounds>> {
        let count = candidates.len() as usize;
        let is_exact =
            self.is_restricted || count <= query.field.training_threshold.max(query.candidates);
        let Some(quantizer) = self.reader.quantizer(query.number).filter(|_| !is_exact) else {
            return Ok(None);
        };
        self.meter.spend(Quantizer::work(&query.field.space))?;
        self.meter.reserve((size_of::<DocumentId>() + size_of::<f32>()) * count)?;
        let (quantized, mut left) =
            (quantizer.query(&query.prepared, standard_errors), candidates.iter());
        let (mut ids, mut bounds) = (Vec::with_capacity(count), Vec::with_capacity(count));
        while bounds.len() < count {
            let end = count.min(bounds.len() + BATCH);
            while ids.len() < end {
                ids.extend(left.next_range().expect("the set has `count` documents"));
            }
            let batch = &ids[bounds.len()..end];
            self.reader.lower_bounds((query.number, &quantized), batch, &mut bounds);
            self.spend(quantized.work() * batch.len()).await?;
        }
        Ok(Some(Bounds { ids, bounds }))
    }

    /// Returns the highest of the `count` lowest bounds.
    async fn nth_bound(&self, Bounds { bounds, .. }: &Bounds, count: usize) -> Result<f64> {
        let count = count.min(bounds.len());
        self.meter.allocate(size_of::<u64>() * count)?;
        let (mut lowest, mut highest) = (BinaryHeap::with_capacity(count + 1), f32::MAX);
        for batch in bounds.chunks(BATCH) {
            for &bound in batch {
                if bound < highest {
                    lowest.push(sortable_bits(bound.into()));
                    if lowest.len() == count {
                        highest = lowest.pop().map_or(highest, |it| from_sortable_bits(it) as f32);
                    }
                }
            }
            self.spend((2 + count.ilog2() as usize) * batch.len()).await?;
        }
        Ok(highest.into())
    }

    /// Returns the documents whose bound is at most `limit`.
    async fn up_to(&self, Bounds { ids, bounds }: &Bounds, limit: f64) -> Result<RoaringBitmap> {
        let (mut found, limit) = (RoaringBitmap::new(), limit as f32);
        for (ids, bounds) in ids.chunks(BATCH).zip(bounds.chunks(BATCH)) {
            let before = found.len();
            for (id, bound) in ids.iter().zip(bounds) {
                if *bound <= limit {
                    found.insert(*id);
                }
            }
            self.spend(4 * ids.len() + 32 * (found.len() - before) as usize).await?;
        }
        Ok(found)
    }
}
