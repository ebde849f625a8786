//! Scores documents with the formulas of RediSearch in Redis 8
//! (<https://redis.io/docs/latest/develop/ai/search-and-query/advanced-concepts/scoring/>), and finds
//! the best ones. Where RediSearch computes with `f32`, so does this code.
//!
//! All statistics cover only the documents that the client may read, so that a score reveals nothing
//! about other keys.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cell::Cell;

use roaring::RoaringBitmap;

use super::ranking::{Order, Ranked, Ranking};
use super::select::{Clause, Matches};
use super::terms::Hit;
use super::{BATCH, Searcher};
use crate::base::cost::{SEARCH, VISIT};
use crate::base::error::Result;
use crate::search::index::{Document, DocumentId, Norms};
use crate::search::query::{Filter, TermKind};

/// The usual parameters of Okapi BM25 (Robertson and Zaragoza, 2009).
const BM25_K1: f32 = 1.2;
const BM25_B: f32 = 0.75;
const TANH_FACTOR: f64 = 4.0;
/// An upper bound is summed in another order than a score, so it is raised by this factor.
const ROUNDING: f64 = 1.0 + 1e-9;
/// Up to this many documents are scored together, so that a clause visits only those that it has.
const SCORED_IDS: usize = 32;
/// The work of scoring one clause for one document.
const CLAUSE_WORK: usize = 48;

/// `SCORER`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Scorer {
    #[default]
    Bm25,
    /// Divided by the highest score.
    Bm25Normalized,
    Bm25Tanh,
    /// An older variant, which ignores the length of the document.
    LegacyBm25,
    /// The frequency of a word, divided by the highest one in the document, times its rarity.
    TfIdf,
    /// Divided by the length of the document instead.
    TfIdfByLength,
    /// The frequency of a word. Of a union, only the best part counts.
    Dismax,
    DocumentScore,
}

impl Scorer {
    pub(crate) const NAMES: [(&str, Self); 8] = [
        ("BM25STD", Self::Bm25),
        ("BM25STD.NORM", Self::Bm25Normalized),
        ("BM25STD.TANH", Self::Bm25Tanh),
        ("BM25", Self::LegacyBm25),
        ("TFIDF", Self::TfIdf),
        ("TFIDF.DOCNORM", Self::TfIdfByLength),
        ("DISMAX", Self::Dismax),
        ("DOCSCORE", Self::DocumentScore),
    ];

    const fn is_bm25(self) -> bool {
        matches!(self, Self::Bm25 | Self::Bm25Normalized | Self::Bm25Tanh)
    }

    const fn is_tf_idf(self) -> bool {
        matches!(self, Self::TfIdf | Self::TfIdfByLength)
    }
}

/// A clause with the data that its score needs.
struct Node<'m> {
    clause: &'m Clause<'m>,
    children: Vec<Self>,
    /// For a term, its hits, and for each group the number of documents and their rarity.
    hits: Vec<Hit>,
    groups: Vec<(u32, f64)>,
    /// Where the last search in `hits` ended.
    cursor: Cell<usize>,
}

impl Node<'_> {
    /// Calls `visit` for each of some ascending `ids` that has hits, with its position and those hits.
    /// Most calls come in ascending order.
    #[inline]
    fn for_each_match(&self, ids: &[DocumentId], mut visit: impl FnMut(usize, &[Hit])) {
        let (passed, mut hits) = self.hits.split_at(self.cursor.get());
        if passed.last().is_some_and(|it| it.document >= ids[0]) {
            hits = &self.hits;
        }
        let mut at = 0;
        while let Some(&Hit { document, .. }) =
            hits.first().filter(|it| it.document <= ids[ids.len() - 1])
        {
            at += ids[at..].iter().take_while(|id| **id < document).count();
            let own;
            (own, hits) = split_before(hits, ids[at].max(document + 1));
            if ids[at] == document {
                visit(at, own);
            }
        }
        self.cursor.set(self.hits.len() - hits.len());
    }

    /// RediSearch sorts the parts of an intersection by this estimate of their matches.
    fn estimate(&self) -> u64 {
        let children = self.children.iter().map(Self::estimate);
        match self.clause.filter {
            Filter::Term(_) => self.groups.iter().map(|it| u64::from(it.0)).sum(),
            Filter::Or(_) => children.sum(),
            Filter::And(all) | Filter::Near(all, _) | Filter::Phrase(all) => {
                children.min().unwrap_or(0) / all.len() as u64
            }
            _ => u32::MAX.into(),
        }
    }
}

/// Splits off the hits in documents before `id`. They are usually few, so the search gallops.
#[inline]
fn split_before(hits: &[Hit], id: DocumentId) -> (&[Hit], &[Hit]) {
    let (mut start, mut stride) = (0, 1);
    while hits.get(start + stride - 1).is_some_and(|it| it.document < id) {
        (start, stride) = (start + stride, 2 * stride);
    }
    let rest = &hits[start..hits.len().min(start + stride - 1)];
    hits.split_at(start + rest.partition_point(|it| it.document < id))
}

/// The formula of a scorer for one index.
struct Formula {
    scorer: Scorer,
    documents: u64,
    average_length: f64,
    /// FT.HYBRID does not score tags.
    scores_tags: bool,
}

impl Formula {
    /// Returns the inverse document frequency of a word that `count` documents have.
    fn rarity(&self, count: u32, is_bm25: bool) -> f64 {
        if is_bm25 {
            let others = (self.documents - u64::from(count)) as f32;
            return libm::log((1.0 + (others + 0.5) / (count as f32 + 0.5)).into());
        }
        (1 + (self.documents + 1) / u64::from(count.max(1))).ilog2().into()
    }

    /// Returns the term of BM25 that depends on the length of a document.
    fn saturation(&self, length: u32) -> f64 {
        f64::from(BM25_K1)
            * match self.scorer {
                Scorer::LegacyBm25 => 0.5 + 0.5 * self.average_length,
                _ if self.average_length == 0.0 => 1.0,
                _ => {
                    f64::from(1.0 - BM25_B)
                        + f64::from(BM25_B * length as f32) / self.average_length
                }
            }
    }

    fn word(&self, frequency: u32, rarity: f64, saturation: f64) -> f64 {
        let frequency = f64::from(frequency);
        match self.scorer {
            Scorer::TfIdf | Scorer::TfIdfByLength => frequency * rarity,
            Scorer::Dismax => frequency,
            Scorer::LegacyBm25 => rarity * frequency / (frequency + saturation),
            _ => rarity * frequency * f64::from(BM25_K1 + 1.0) / (frequency + saturation),
        }
    }

    fn add_alternative(&self, total: f64, score: f64) -> f64 {
        if self.scorer == Scorer::Dismax { total.max(score) } else { total + score }
    }

    /// Scores a clause without children, given its hits in a matching document.
    fn leaf(&self, node: &Node<'_>, hits: &[Hit], frequency_max: u32, saturation: f64) -> f64 {
        match node.clause.filter {
            Filter::Term(term) if term.kind != TermKind::Tag || self.scores_tags => {
                let frequency_max = if term.kind == TermKind::Tag { 1 } else { frequency_max };
                // Of the words that match a wildcard, only one counts.
                let hits = if term.pattern.is_wildcard() { &hits[..1] } else { hits };
                hits.iter().fold(0.0, |total, hit| {
                    let rarity = node.groups[hit.group as usize].1;
                    self.add_alternative(
                        total,
                        self.word(hit.frequency.min(frequency_max), rarity, saturation),
                    )
                })
            }
            Filter::Everything => self.word(1, 1.0, saturation),
            Filter::Range { .. } | Filter::Radius { .. } if !self.scorer.is_bm25() => {
                self.word(1, 1.0, saturation)
            }
            _ => 0.0,
        }
    }

    /// Adds the score of a clause to the total of each document in a batch that matches it.
    fn add_clause(
        &self,
        (node, is_alternative): (&Node<'_>, bool),
        batch @ (ids, saturations): (&[DocumentId], &[f64]),
        totals: &mut [f64],
    ) {
        let mut add = |at: usize, score: f64| {
            let (total, score) = (totals[at], node.clause.weight * score);
            totals[at] =
                if is_alternative { self.add_alternative(total, score) } else { total + score };
        };
        if let Filter::Term(_) = node.clause.filter {
            return node.for_each_match(ids, |at, hits| {
                add(at, self.leaf(node, hits, u32::MAX, saturations[at]));
            });
        }
        let (is_union, mut sums) = (matches!(node.clause.filter, Filter::Or(_)), [0.0; SCORED_IDS]);
        node.children.iter().for_each(|child| self.add_clause((child, is_union), batch, &mut sums));
        for (at, id) in ids.iter().enumerate() {
            match () {
                () if is_union => add(at, sums[at]),
                () if !node.clause.documents.contains(*id) => {}
                () if node.children.is_empty() => add(at, self.leaf(node, &[], 1, saturations[at])),
                () => add(at, sums[at]),
            }
        }
    }
}

/// Scores the matches of one query.
pub(crate) struct Scoring<'m> {
    searcher: &'m Searcher<'m>,
    matches: &'m Matches<'m>,
    formula: Formula,
    root: Option<Node<'m>>,
    /// The documents of each clause that adds to scores, and an upper bound on what it adds.
    bounds: Vec<(f64, &'m RoaringBitmap)>,
    work_per_document: usize,
    /// The divisor of [`Scorer::Bm25Normalized`].
    highest: f64,
}

impl<'m> Scoring<'m> {
    /// Reads the frequencies of the query's words in its matches.
    pub(crate) async fn new(
        searcher: &'m Searcher<'m>,
        matches: &'m Matches<'m>,
        scorer: Scorer,
        scores_tags: bool,
    ) -> Result<Self> {
        let documents = searcher.totals.documents;
        let average_length = searcher.totals.length as f64 / documents.max(1) as f64;
        let formula = Formula { scorer, documents, average_length, scores_tags };
        let (root, bounds) = (None, Vec::new());
        let mut scoring = Self {
            searcher,
            matches,
            formula,
            root,
            bounds,
            work_per_document: VISIT,
            highest: 1.0,
        };
        let is_bare_knn =
            matches.nearest.is_some() && matches!(matches.root.filter, Filter::Everything);
        if !is_bare_knn && !matches.documents.is_empty() {
            scoring.root = Some(scoring.prepare(&matches.root, 1.0).await?);
        }
        scoring.bounds.sort_by(|one, other| other.0.total_cmp(&one.0));
        if scorer == Scorer::Bm25Normalized
            && let [Ranked { value: highest @ f64::MIN_POSITIVE.., .. }] =
                scoring.best(1).await?[..]
        {
            scoring.highest = highest;
        }
        Ok(scoring)
    }

    /// `weight` is the product of the weights of the enclosing clauses.
    async fn prepare(&mut self, clause: &'m Clause<'m>, weight: f64) -> Result<Node<'m>> {
        let (searcher, weight) = (self.searcher, weight * clause.weight);
        let (children, hits, groups, cursor) = Default::default();
        let mut node = Node { clause, children, hits, groups, cursor };
        self.work_per_document += CLAUSE_WORK;
        for child in clause.children.iter().filter(|_| !matches!(clause.filter, Filter::Not(_))) {
            let child = Box::pin(self.prepare(child, weight)).await?;
            let is_absent = child.clause.words.is_some() && child.estimate() == 0;
            node.children.extend((!is_absent).then_some(child));
        }
        let is_sorted = |it| matches!(it, &(Filter::And(_) | Filter::Near(..)));
        if is_sorted(clause.filter) && clause.filter.proximity().is_none_or(|it| !it.is_ordered) {
            searcher.spend(self.work_per_document).await?;
            node.children.sort_by_cached_key(Node::estimate);
        }
        let (formula, saturation) = (&self.formula, self.formula.saturation(0));
        let mut highest: f64 = 0.0;
        if let Some(words) = &clause.words {
            let counts;
            (node.hits, counts) = Box::pin(searcher.hits(words, &self.matches.documents)).await?;
            for count in counts {
                searcher.spend(VISIT).await?;
                node.groups.push((count, formula.rarity(count, formula.scorer.is_bm25())));
            }
            // TFIDF divides by a number that is at least as high as the frequency.
            let frequency_max = if formula.scorer.is_tf_idf() { 1 } else { u32::MAX };
            let mut single = None;
            for (number, hits) in
                node.hits.chunk_by(|one, other| one.document == other.document).enumerate()
            {
                // Most documents have one hit that is like the last one.
                let kind = (hits[0].group, hits[0].frequency);
                if hits.len() > 1 || single.replace(kind) != Some(kind) {
                    highest = highest.max(formula.leaf(&node, hits, frequency_max, saturation));
                }
                if number % BATCH == BATCH - 1 {
                    searcher.spend(CLAUSE_WORK * BATCH).await?;
                }
            }
        } else {
            highest = formula.leaf(&node, &[], 1, saturation);
        }
        self.bounds.extend((highest > 0.0).then(|| (weight * highest, &*clause.documents)));
        Ok(node)
    }

    /// Returns the score of a match.
    pub(crate) fn score(&self, id: DocumentId) -> Result<f64> {
        self.scores(&[id]).map(|scores| scores[0])
    }

    /// Returns the scores of up to [`SCORED_IDS`] matches, which must be in ascending order.
    fn scores(&self, ids: &[DocumentId]) -> Result<[f64; SCORED_IDS]> {
        self.searcher.meter.spend(self.work_per_document * ids.len())?;
        let (mut norms, mut saturations) = ([Norms::default(); SCORED_IDS], [0.0; SCORED_IDS]);
        for (at, id) in ids.iter().enumerate() {
            norms[at] = self.searcher.reader.with_document(*id, Document::norms);
            saturations[at] = self.formula.saturation(norms[at].length);
        }
        let mut scores = [0.0; SCORED_IDS];
        if let Some(root) = &self.root {
            self.formula.add_clause((root, false), (ids, &saturations), &mut scores);
        }
        for (at, id) in ids.iter().enumerate() {
            scores[at] = self.apply_norms(*id, norms[at], scores[at])?;
        }
        Ok(scores)
    }

    /// Turns the sum over the clauses into the score of a document.
    fn apply_norms(&self, id: DocumentId, norms: Norms, sum: f64) -> Result<f64> {
        let Norms { length, max_frequency, score: factor } = norms;
        let (formula, factor) = (&self.formula, f64::from(factor));
        let divisor = match formula.scorer {
            Scorer::DocumentScore => return Ok(factor),
            Scorer::Dismax => return Ok(sum),
            Scorer::LegacyBm25 => 1,
            Scorer::TfIdf => max_frequency,
            Scorer::TfIdfByLength => length,
            _ => return Ok(self.normalize(factor * sum)),
        };
        if divisor == 0 {
            return Ok(0.0);
        }
        Ok(factor * sum / f64::from(divisor) / self.distance_penalty(id)?)
    }

    fn normalize(&self, score: f64) -> f64 {
        if self.formula.scorer == Scorer::Bm25Tanh {
            libm::tanh(score / TANH_FACTOR)
        } else {
            score / self.highest
        }
    }

    fn distance_penalty(&self, id: DocumentId) -> Result<f64> {
        let Some(mut node) = self.root.as_ref().filter(|_| self.matches.nearest.is_none()) else {
            return Ok(1.0);
        };
        while let (Filter::Optional(_), [child]) = (node.clause.filter, &node.children[..]) {
            node = child;
        }
        self.searcher.meter.spend(VISIT * node.children.len())?;
        let children = node.children.iter().map(|child| child.clause);
        let matched: Vec<_> = children.filter(|it| it.documents.contains(id)).collect();
        if matched.len() < 2 || !node.clause.documents.contains(id) {
            return Ok(1.0);
        }
        self.searcher.distance_penalty(&matched, id)
    }

    /// Returns the `count` matches with the highest scores. With `KNN`, the nearest of equal ones
    /// comes first.
    ///
    /// This scores the documents of one clause after another, starting with the clause that can add
    /// most. It stops when the remaining clauses together cannot reach the result (Turtle and Flood,
    /// "Query evaluation: strategies and optimizations", 1995). It decides only between clauses, so
    /// the work does not depend on the ids.
    pub(crate) async fn best(&self, count: usize) -> Result<Vec<Ranked>> {
        let (searcher, all) = (self.searcher, &*self.matches.documents);
        let mut ranking = Ranking::new(searcher, Order::BestScore, count, all.len())?;
        if let Some(nearest) = &self.matches.nearest {
            for (position, &Ranked { id, .. }) in nearest.iter().enumerate() {
                ranking.add(Ranked { id, value: self.score(id)? }, position as u32).await?;
            }
            return ranking.finish().await;
        }
        let factor = match self.formula.scorer {
            Scorer::Dismax => Some(1.0),
            Scorer::DocumentScore => None,
            _ if searcher.schema().score_field.is_some() => None,
            _ => Some(f64::from(searcher.schema().default_score as f32)),
        };
        searcher.meter.allocate(2 * searcher.set_bytes(all))?;
        let mut left = all.clone();
        for (done, documents) in self.bounds.iter().map(|it| it.1).chain([all]).enumerate() {
            searcher.spend(8 * self.bounds.len() + searcher.set_bytes(&left)).await?;
            let rest: f64 = self.bounds[done..].iter().map(|it| it.0).sum();
            let reachable = factor.map(|factor| self.normalize(factor * rest) * ROUNDING);
            if left.is_empty() || reachable.is_some() && reachable < ranking.threshold() {
                break;
            }
            let next = documents & &left;
            left -= &next;
            let (mut next, mut buffer) = (next.iter(), [0; SCORED_IDS]);
            while let ids @ [_, ..] = next.next_many(&mut buffer) {
                for (&id, value) in ids.iter().zip(self.scores(ids)?) {
                    ranking.add(Ranked { id, value }, 0).await?;
                }
            }
        }
        ranking.finish().await
    }

    /// Returns the words of a match that the query has found, each with its rarity.
    pub(crate) fn matched_words(&self, id: DocumentId) -> Result<BTreeMap<Vec<u8>, f64>> {
        let (searcher, mut found) = (self.searcher, BTreeMap::new());
        let (document, mut nodes) = (searcher.document(id), Vec::from_iter(&self.root));
        searcher.meter.spend(4 * self.work_per_document)?;
        while let Some(node) = nodes.pop() {
            if !node.clause.documents.contains(id) {
                continue;
            }
            nodes.extend(&node.children);
            let words = node.clause.words.as_ref().filter(|it| it.term.kind != TermKind::Tag);
            let Some(words) = words else { continue };
            for variant in searcher.words_of(words, &document)?.filter_map(|it| words.variant(it)) {
                let text = searcher.reader.with_word(variant.word, |word| word.text.to_vec());
                let bytes = VISIT + text.len();
                let rarity = self.formula.rarity(node.groups[variant.group as usize].0, false);
                searcher.meter.spend(SEARCH + 4 * bytes)?;
                if found.insert(text, rarity).is_none() {
                    searcher.meter.allocate(bytes)?;
                }
            }
        }
        Ok(found)
    }
}
