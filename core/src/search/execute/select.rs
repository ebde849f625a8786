//! Finds the set of documents that match a query.
//!
//! Each clause gets a set of candidates, and returns those that it matches. It reads postings, or
//! examines the candidates if there are few. An intersection starts with its most selective part.

use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;

use roaring::RoaringBitmap;

use super::ranking::Ranked;
use super::terms::TermWords;
use super::{DocumentSet, Searcher};
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::{SEARCH, VISIT};
use crate::base::error::Result;
use crate::search::index::{Document, NumberScan};
use crate::search::query::{Filter, Query};
use crate::search::scalar::sortable_bits;
use crate::types::geo::Point;

/// The estimated memory of a clause while it is evaluated and scored.
const CLAUSE_BYTES: usize = 512;

/// A clause of a query, and its matches.
pub(super) struct Clause<'q> {
    pub(super) filter: &'q Filter,
    pub(super) weight: f64,
    pub(super) children: Vec<Self>,
    pub(super) words: Option<TermWords<'q>>,
    /// The matches among the candidates of the clause.
    pub(super) documents: DocumentSet,
    /// An upper bound on the number of matches. It affects only the order of evaluation.
    estimate: usize,
}

/// The documents that match a query.
pub(crate) struct Matches<'q> {
    pub(super) root: Clause<'q>,
    pub(crate) documents: DocumentSet,
    /// With `KNN`, the documents and their distances, nearest first.
    pub(crate) nearest: Option<Vec<Ranked>>,
}

impl Searcher<'_> {
    /// Returns the matches of a query that the client may read.
    pub(crate) async fn find<'q>(&self, query: &'q Query<'_>) -> Result<Matches<'q>> {
        let mut root = self.plan(&query.filter).await?;
        self.select(query, &mut root, &self.visible).await?;
        let documents = self.unexpired(Rc::clone(&root.documents)).await?;
        let Some((count, vector)) = query.nearest else {
            return Ok(Matches { root, documents, nearest: None });
        };
        let nearest = self.nearest(&query.vectors[vector], count, &documents).await?;
        let documents = self.charge_set(nearest.iter().map(|it| it.id).collect()).await?;
        Ok(Matches { root, documents, nearest: Some(nearest) })
    }

    async fn plan<'q>(&self, filter: &'q Filter) -> Result<Clause<'q>> {
        self.meter.allocate(CLAUSE_BYTES)?;
        let ((filter, weight), mut children, mut words) = (filter.unweighted(), Vec::new(), None);
        for child in filter.children() {
            children.push(Box::pin(self.plan(child)).await?);
        }
        let (estimates, all) =
            (children.iter().map(|it| it.estimate), self.totals.documents as usize);
        let estimate = match filter {
            Filter::And(_) | Filter::Near(..) | Filter::Phrase(_) => estimates.min().unwrap_or(0),
            Filter::Or(_) => estimates.fold(0, usize::saturating_add),
            Filter::Term(term) => words.insert(Box::pin(self.find_words(term)).await?).postings(),
            Filter::Range { field, bounds, .. } if !self.is_restricted => {
                self.spend(2 * SEARCH).await?;
                self.reader.count_numbers(&NumberScan::new(*field, bounds))
            }
            Filter::Keys(keys) => keys.len(),
            Filter::Within { .. } => usize::MAX, // the most expensive test
            _ => all + 1,
        };
        Ok(Clause { filter, weight, children, words, documents: Rc::default(), estimate })
    }

    /// Sets the documents of a clause and of its children.
    async fn select(
        &self,
        query: &Query<'_>,
        clause: &mut Clause<'_>,
        candidates: &DocumentSet,
    ) -> Result<()> {
        if candidates.is_empty() {
            return Ok(());
        }
        let is_intersection =
            matches!(clause.filter, Filter::And(_) | Filter::Near(..) | Filter::Phrase(_));
        let (mut left, mut children) =
            (Rc::clone(candidates), Vec::from_iter(&mut clause.children));
        children.sort_by_key(|child| child.estimate);
        for child in children {
            Box::pin(self.select(query, child, &left)).await?;
            if is_intersection {
                left = Rc::clone(&child.documents);
            }
        }
        let documents = match (clause.filter, clause.filter.proximity()) {
            (_, Some(proximity)) => Box::pin(self.near(clause, proximity, &left)).await?,
            (Filter::Everything | Filter::And(_) | Filter::Optional(_), _) => {
                clause.documents = left;
                return Ok(());
            }
            (Filter::Or(_), _) => {
                let mut union = RoaringBitmap::new();
                for child in clause.children.iter().filter(|it| !it.documents.is_empty()) {
                    union |= &*child.documents;
                    self.spend(2 * self.set_bytes(&union)).await?;
                }
                union
            }
            (Filter::Not(_), _) => &*left - &*clause.children[0].documents,
            _ => Box::pin(self.select_leaf(query, clause, &left)).await?,
        };
        clause.documents = self.charge_set(documents).await?;
        Ok(())
    }

    async fn select_leaf(
        &self,
        query: &Query<'_>,
        clause: &Clause<'_>,
        candidates: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        if let Some(words) = &clause.words {
            return self.with_term(words, candidates).await;
        }
        let (mut found, mut test) =
            (RoaringBitmap::new(), |it: &Document| self.test(clause.filter, it));
        let uses_postings = !self.is_restricted && clause.estimate / 4 < candidates.len() as usize;
        match clause.filter {
            Filter::Within { vector, radius } => {
                return self.within(&query.vectors[*vector], *radius, candidates).await;
            }
            Filter::Range { field, bounds, .. } if uses_postings => {
                let mut scan = NumberScan::new(*field, bounds);
                while let count @ 1.. = self.reader.scan_numbers(&mut scan, &mut found) {
                    self.spend(SEARCH + VISIT * count).await?;
                }
            }
            Filter::Keys(keys) if uses_postings => {
                for key in keys {
                    self.spend(2 * SEARCH + 4 * key.len()).await?;
                    found.extend(self.reader.find(key));
                }
            }
            _ => return self.filter(candidates, &mut test).await,
        }
        self.recheck_changed(found, candidates, &mut test).await
    }

    /// Turns the documents of current postings into the candidates that matched when the search
    /// began. `test` decides for the documents that have changed since then.
    pub(super) async fn recheck_changed(
        &self,
        mut found: RoaringBitmap,
        candidates: &RoaringBitmap,
        test: &mut dyn FnMut(&Document) -> Result<bool>,
    ) -> Result<RoaringBitmap> {
        self.meter.spend(self.set_bytes(candidates).min(8 * SEARCH * found.len() as usize))?;
        found &= candidates;
        if is_injected(Canary::SearchTrustsLaterPostings) {
            return Ok(found);
        }
        let changed = self.reader.changed_documents() & candidates;
        Ok((found - &changed) | self.filter(&changed, test).await?)
    }

    /// Evaluates a filter that needs neither the dictionary nor a vector.
    fn test(&self, filter: &Filter, document: &Document) -> Result<bool> {
        let numbers = |field: usize, work: usize| {
            let content = document.field(field).unwrap_or_default();
            let work = Document::lookup_work(field) + work * content.count();
            self.meter.spend(work).map(|()| content.numbers())
        };
        Ok(match filter {
            Filter::Range { field, bounds, .. } => {
                numbers(*field, 16)?.any(|number| bounds.contains(&sortable_bits(number)))
            }
            Filter::Radius { field, center, meters } => {
                let mut numbers = numbers(*field, 2 * VISIT)?;
                let mut points =
                    core::iter::from_fn(|| Point::new(numbers.next()?, numbers.next()?));
                points.any(|point| point.distance(*center) <= *meters)
            }
            Filter::Missing { field } => {
                numbers(*field, 0).map(|_| document.field(*field).is_none())?
            }
            Filter::Keys(keys) => {
                self.meter.spend(SEARCH + 4 * document.key().len())?;
                keys.contains(document.key())
            }
            _ => unreachable!("the callers evaluate all other filters"),
        })
    }
}
