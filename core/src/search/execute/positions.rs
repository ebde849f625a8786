//! Compares the positions of words, for phrases, for `SLOP` and for scores.

use alloc::vec::Vec;
use core::iter::Peekable;

use roaring::RoaringBitmap;

use super::Searcher;
use super::select::Clause;
use super::terms::TermWords;
use crate::base::cost::{SEARCH, VISIT};
use crate::base::error::Result;
use crate::search::index::{Document, DocumentId};
use crate::search::query::{Filter, Proximity, TermKind};

impl Searcher<'_> {
    /// Appends the text terms that make a document match a clause.
    fn matching_terms<'c>(
        &self,
        clause: &'c Clause<'c>,
        id: DocumentId,
        out: &mut Vec<&'c TermWords<'c>>,
    ) -> Result<()> {
        self.meter.spend(VISIT)?;
        if matches!(clause.filter, Filter::Not(_)) || !clause.documents.contains(id) {
            return Ok(());
        }
        out.extend(clause.words.iter().filter(|it| it.term.kind != TermKind::Tag));
        clause.children.iter().try_for_each(|child| self.matching_terms(child, id, out))
    }

    /// Returns the ascending positions of each clause that matches words of a document.
    fn positions<'c>(
        &'c self,
        clauses: &mut dyn Iterator<Item = &'c Clause<'c>>,
        (id, document): (DocumentId, &'c Document),
    ) -> Result<Vec<Peekable<impl Iterator<Item = i64> + use<'c>>>> {
        let (schema, mut lists) = (self.schema(), Vec::new());
        let length =
            schema.fields.len() + document.texts(schema).map(|it| it.count()).sum::<usize>();
        for clause in clauses {
            let mut terms = Vec::new();
            self.matching_terms(clause, id, &mut terms)?;
            self.meter
                .spend(VISIT + terms.iter().map(|it| length * it.word_work()).sum::<usize>())?;
            if !terms.is_empty() {
                let all = document.positions(schema);
                let own = all.filter(move |(_, word)| terms.iter().any(|it| it.matches(*word)));
                lists.push(own.map(|(position, _)| position).peekable());
            }
        }
        Ok(lists)
    }

    /// Returns the candidates in which the words of a clause's children are close enough.
    pub(super) async fn near(
        &self,
        clause: &Clause<'_>,
        Proximity { slop, is_ordered }: Proximity,
        candidates: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        if clause.children.len() == 1 {
            return Ok(candidates.clone());
        }
        let (mut found, slop) = (RoaringBitmap::new(), slop.map_or(i64::MAX, |it| it as i64));
        for id in candidates {
            self.spend(SEARCH + 8 * self.schema().fields.len()).await?;
            let document = self.document(id);
            let mut lists = self.positions(&mut clause.children.iter(), (id, &document))?;
            let span = slop.saturating_add(lists.len() as i64 - 1);
            let search = if is_ordered { find_ordered } else { find_unordered };
            found.extend((lists.len() < 2 || search(&mut lists, span).is_some()).then_some(id));
        }
        Ok(found)
    }

    /// Returns the number by which `TFIDF` and `BM25` divide the score of a document that matches
    /// several clauses: the Euclidean norm of the least distances between neighboring clauses.
    pub(super) fn distance_penalty(&self, clauses: &[&Clause<'_>], id: DocumentId) -> Result<f64> {
        let (document, mut squares) = (self.document(id), 0.0);
        let lists = || self.positions(&mut clauses.iter().copied(), (id, &document));
        for (mut one, mut other) in lists()?.into_iter().zip(lists()?.into_iter().skip(1)) {
            let mut least = u64::MAX;
            while let Some((a, b)) = one.peek().zip(other.peek()).filter(|_| least > 1) {
                least = least.min(a.abs_diff(*b));
                _ = if a < b { one.next() } else { other.next() };
            }
            squares += least as f64 * least as f64;
        }
        Ok(if squares > 0.0 {
            libm::trunc(libm::sqrt(squares))
        } else {
            (clauses.len() - 1) as f64
        })
    }
}

/// Looks for one position from each list, in the order of the lists and at most `span` apart.
fn find_ordered<P: Iterator<Item = i64>>(lists: &mut [Peekable<P>], span: i64) -> Option<()> {
    loop {
        let first = lists[0].next()?;
        let last = lists[1..].iter_mut().try_fold(first, |last, list| advance(list, last + 1))?;
        if last - first <= span {
            return Some(());
        }
    }
}

/// Looks for one position from each list, at most `span` apart and not all the same.
fn find_unordered<P: Iterator<Item = i64>>(lists: &mut [Peekable<P>], span: i64) -> Option<()> {
    let mut last = 0;
    loop {
        let mut first = i64::MAX;
        for list in &mut *lists {
            let position = advance(list, last - span)?;
            (first, last) = (first.min(position), last.max(position));
        }
        if first == last {
            // Any list that has a later position can make the difference.
            let next = lists.iter_mut().filter_map(|list| advance(list, last + 1)).min()?;
            if next - last <= span {
                return Some(());
            }
        } else if last - first <= span {
            return Some(());
        }
    }
}

/// Skips the positions before `first`, and returns the next one.
fn advance<P: Iterator<Item = i64>>(list: &mut Peekable<P>, first: i64) -> Option<i64> {
    while list.next_if(|position| *position < first).is_some() {}
    list.peek().copied()
}
