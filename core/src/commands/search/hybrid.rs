//! FT.HYBRID (<https://redis.io/docs/latest/commands/ft.hybrid/>), which fuses the best matches of
//! a text query with the nearest vectors. Both searches see the same state.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec;
use alloc::vec::Vec;

use super::aggregate::{SCORE, arrangement, parse_step, positive};
use super::request::{Request, pairs};
use super::results::{Format, SearchResults};
use super::scope::SearchScope;
use crate::base::cost::{SEARCH, VISIT};
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::base::number::parse_double;
use crate::search::aggregate::{Pipeline, PropertyKind, Row, Step, Steps};
use crate::search::execute::Searcher;
use crate::search::execute::ranking::{Order, Ranked, Ranking};
use crate::search::execute::score::Scoring;
use crate::search::index::DocumentId;
use crate::search::parts::{INVALID_PART, MergedRows};
use crate::search::query::{Query, QueryVector};
use crate::search::scalar::Scalar;
use crate::search::schema::parse_count;
use crate::search::source::KEY;
use crate::spec::args::{Args, keyword, unsupported};

const YIELD: &str = "YIELD_SCORE_AS";
/// The estimated memory of a document with its scores.
const FUSED_BYTES: usize = 128;

/// Which vectors take part.
#[derive(Clone, Copy)]
enum Neighbors {
    Nearest(usize),
    Within(f64),
}

#[derive(Clone, Copy)]
enum Fusion {
    /// The sum of 1 / (constant + rank) (Cormack, Clarke and Büttcher, 2009).
    ReciprocalRank(f64),
    /// The weights of the text score and of the similarity.
    Linear([f64; 2]),
}

struct Hybrid<'r> {
    request: Request<'r>,
    /// The names of the vector's field and parameter.
    vector: (&'r [u8], &'r [u8]),
    neighbors: Neighbors,
    candidates: Option<usize>,
    vector_filter: &'r [u8],
    fusion: Fusion,
    /// How many results of each search are fused.
    window: usize,
    /// The names of the text score, of the similarity and of the fused score.
    aliases: [Option<&'r [u8]>; 3],
    steps: Steps<'r>,
}

fn invalid(problem: &str) -> ReplyError {
    ReplyError::new(format!("ERR invalid FT.HYBRID: {problem}"))
}

fn non_negative(text: &[u8]) -> Result<f64> {
    let number = parse_double(text).filter(|it| (0.0..f64::INFINITY).contains(it));
    number.ok_or_else(|| invalid("a radius, a constant or a weight is not a number of at least 0"))
}

pub(super) async fn run(
    searcher: &Searcher<'_>,
    args: Args<'_>,
    seed: u64,
    scope: &SearchScope,
) -> Result<SearchResults> {
    let (hybrid, meter) = (Hybrid::parse(args, searcher.meter())?, searcher.meter());
    let has_load =
        hybrid.steps.loads_all || hybrid.steps.list.iter().any(|it| matches!(it, Step::Load(_)));
    let kind = |is_shown| if is_shown { PropertyKind::Explicit } else { PropertyKind::Hidden };
    let mut properties =
        vec![(KEY, kind(!has_load)), (SCORE, kind(!has_load && hybrid.aliases[2].is_none()))];
    properties.extend(hybrid.aliases.iter().flatten().map(|name| (*name, PropertyKind::Explicit)));
    let mut pipeline = Pipeline::new(searcher, (&properties, &hybrid.steps), false, seed)?;
    let total = if let SearchScope::Merge(parts) = scope {
        hybrid.merge(searcher, parts, &mut pipeline).await?
    } else {
        let rankings = [hybrid.best_texts(searcher).await?, hybrid.best_vectors(searcher).await?];
        let fused = hybrid.fuse(searcher, &rankings).await?;
        let key = |id| meter.temporarily(|| Scalar::text(searcher.document(id).key(), meter));
        if matches!(scope, SearchScope::Part) {
            // The ranks on one shard mean nothing, so the gateway gets the scores of both searches.
            pipeline.begin_part(true);
            let documents = fused.keys().collect();
            for id in searcher.in_order(&documents).await? {
                let scores =
                    fused[&id][..2].iter().map(|it| it.map_or(Scalar::Missing, Scalar::number));
                pipeline.add(id, scores.chain([key(id)?]).collect()).await?;
            }
            return pipeline.finish_part(fused.len()).await.map(SearchResults::from_part);
        }
        let mut ranking = Ranking::new(searcher, Order::BestScore, usize::MAX, fused.len() as u64)?;
        for (&id, scores) in &fused {
            ranking.add(Ranked { id, value: scores[2].unwrap_or(0.0) }, 0).await?;
        }
        for Ranked { id, .. } in ranking.finish().await? {
            if !pipeline.add(id, hybrid.cells(key(id)?, fused[&id])).await? {
                break;
            }
        }
        fused.len()
    };
    let (total, rows) = pipeline.finish(total).await?;
    Ok(SearchResults::new(total, rows, Format::Hybrid))
}

/// The text score, the similarity and the fused score of a document.
type Scores = [Option<f64>; 3];

impl Hybrid<'_> {
    /// Returns the scores of the documents in the results of the text search and the vector search.
    async fn fuse(
        &self,
        searcher: &Searcher<'_>,
        rankings: &[Vec<Ranked>; 2],
    ) -> Result<BTreeMap<DocumentId, Scores>> {
        let mut fused: BTreeMap<_, Scores> = BTreeMap::new();
        for (side, ranking) in rankings.iter().enumerate() {
            searcher.meter().allocate(FUSED_BYTES * ranking.len())?;
            for (rank, Ranked { id, value }) in ranking.iter().enumerate() {
                searcher.spend(SEARCH).await?;
                let scores = fused.entry(*id).or_default();
                scores[side] = Some(*value);
                *scores[2].get_or_insert(0.0) += match self.fusion {
                    Fusion::ReciprocalRank(constant) => 1.0 / (constant + (rank + 1) as f64),
                    Fusion::Linear(weights) => weights[side] * value,
                };
            }
        }
        Ok(fused)
    }

    /// Returns the cells with which a document enters the pipeline.
    fn cells(&self, key: Scalar, scores: Scores) -> Vec<Scalar> {
        let named = scores.into_iter().zip(self.aliases).filter(|(_, alias)| alias.is_some());
        let named = named.map(|(score, _)| score.map_or(Scalar::Missing, Scalar::number));
        [key, Scalar::number(scores[2].unwrap_or(0.0))].into_iter().chain(named).collect()
    }

    /// Ranks and fuses the rows of all shards, and adds them to the pipeline. Returns their number.
    async fn merge(
        &self,
        searcher: &Searcher<'_>,
        parts: &[Vec<u8>],
        pipeline: &mut Pipeline<'_>,
    ) -> Result<usize> {
        let (mut merged, mut rows) = (MergedRows::new(searcher, parts, None).await?, Vec::new());
        while let Some(row) = merged.next().await? {
            searcher.meter().allocate(FUSED_BYTES + row.used_bytes())?;
            rows.push(row);
        }
        // The position of a row takes the place of a document's id.
        let mut rankings = [Vec::new(), Vec::new()];
        for (side, count) in [self.window, self.vector_count()].into_iter().enumerate() {
            let score = |(id, row): (_, &Row)| {
                Some(Ranked { id, value: row.cells.get(side)?.to_number()? })
            };
            rankings[side] =
                best_first(searcher, (0..).zip(&rows).filter_map(score).collect()).await?;
            rankings[side].truncate(count);
        }
        let fused = self.fuse(searcher, &rankings).await?;
        let all = fused.iter().map(|(&id, scores)| Ranked { id, value: scores[2].unwrap_or(0.0) });
        for Ranked { id, .. } in best_first(searcher, all.collect()).await? {
            let mut row = core::mem::replace(&mut rows[id as usize], Row::new(None, Vec::new()));
            row.cells = self.cells(row.cells.pop().ok_or(INVALID_PART)?, fused[&id]);
            if !pipeline.add_row(row).await? {
                break;
            }
        }
        Ok(fused.len())
    }

    /// Returns how many of the nearest documents are fused at most.
    fn vector_count(&self) -> usize {
        match self.neighbors {
            Neighbors::Nearest(count) => count.min(self.window),
            Neighbors::Within(_) => self.window,
        }
    }
}

/// Sorts by descending value, and then by id.
async fn best_first(searcher: &Searcher<'_>, mut ranked: Vec<Ranked>) -> Result<Vec<Ranked>> {
    let order = |one: &Ranked, other: &Ranked| {
        other.value.total_cmp(&one.value).then(one.id.cmp(&other.id))
    };
    searcher.sort(&mut ranked, VISIT, order).await.map(|()| ranked)
}

impl<'r> Hybrid<'r> {
    fn parse(mut args: Args<'r>, meter: &Meter<'_>) -> Result<Self> {
        args.consume("2"); // the optional number of searches
        let query = args.consume("SEARCH").then(|| args.next_arg()).flatten();
        let mut request = Request::new(query.ok_or_else(|| invalid("SEARCH is required"))?, 2);
        let mut aliases = [None; 3];
        while !args.consume("VSIM") {
            if args.consume(YIELD) {
                aliases[0] = Some(args.bytes()?);
            } else if args.consume("SCORER") {
                request.parse_option(b"SCORER", &mut args)?;
            } else {
                return Err(invalid("VSIM must follow SEARCH and its options"));
            }
        }
        let vector = args.bytes()?.strip_prefix(b"@").zip(args.bytes()?.strip_prefix(b"$"));
        let mut hybrid = Self {
            request,
            vector: vector.ok_or_else(|| invalid("VSIM needs a @field and a $parameter"))?,
            neighbors: Neighbors::Nearest(10),
            candidates: None,
            vector_filter: b"*",
            fusion: Fusion::ReciprocalRank(60.0),
            window: 20,
            aliases,
            steps: Steps::default(),
        };
        hybrid.parse_vector_options(&mut args)?;
        let mut is_sorted = true;
        while let Some(option) = args.next_arg() {
            match keyword(option).as_slice() {
                b"COMBINE" => hybrid.parse_fusion(&mut args)?,
                b"NOSORT" => is_sorted = false,
                b"PARAMS" | b"TIMEOUT" => hybrid.request.parse_option(option, &mut args)?,
                _ if parse_step(&mut hybrid.steps, option, &mut args, meter)? => {}
                _ => return Err(unsupported("option", option)),
            }
        }
        if is_sorted {
            arrangement(&mut hybrid.steps); // its default keeps ten rows
        }
        // Fields are loaded first, wherever the command names them.
        let list = &mut hybrid.steps.list;
        let loads: Vec<_> = list.extract_if(.., |step| matches!(step, Step::Load(_))).collect();
        list.splice(..0, loads);
        Ok(hybrid)
    }

    fn parse_vector_options(&mut self, args: &mut Args<'r>) -> Result<()> {
        if let Some(is_range) = args.consume_one_of(&[("KNN", false), ("RANGE", true)]) {
            let mut neighbors = None;
            for [name, value] in pairs(args)? {
                match (keyword(name).as_slice(), is_range) {
                    (b"K", false) => neighbors = Some(Neighbors::Nearest(positive(value)?)),
                    (b"EF_RUNTIME", false) => self.candidates = Some(positive(value)?),
                    (b"RADIUS", true) => neighbors = Some(Neighbors::Within(non_negative(value)?)),
                    (b"SHARD_K_RATIO", false) | (b"EPSILON", true) => drop(non_negative(value)?),
                    (b"YIELD_SCORE_AS", _) => self.aliases[1] = Some(value),
                    _ => return Err(unsupported("option", name)),
                }
            }
            self.neighbors =
                neighbors.ok_or_else(|| invalid("KNN needs K, and RANGE needs RADIUS"))?;
        }
        if args.consume("FILTER") {
            self.vector_filter = args.bytes()?;
            if parse_count(self.vector_filter).is_ok() {
                self.vector_filter = args.bytes()?;
            }
            // These tune the search in a graph.
            while args.consume("POLICY") || args.consume("BATCH_SIZE") {
                args.bytes()?;
            }
        }
        if args.consume(YIELD) {
            self.aliases[1] = Some(args.bytes()?);
        }
        Ok(())
    }

    fn parse_fusion(&mut self, args: &mut Args<'r>) -> Result<()> {
        let is_linear = args.choice("method of COMBINE", &[("RRF", false), ("LINEAR", true)])?;
        let mut weights = [None; 2];
        for [name, value] in pairs(args)? {
            match (keyword(name).as_slice(), is_linear) {
                (b"CONSTANT", false) => self.fusion = Fusion::ReciprocalRank(non_negative(value)?),
                (b"ALPHA", true) => weights[0] = Some(non_negative(value)?),
                (b"BETA", true) => weights[1] = Some(non_negative(value)?),
                (b"WINDOW", _) => self.window = positive(value)?,
                (b"YIELD_SCORE_AS", _) => self.aliases[2] = Some(value),
                _ => return Err(unsupported("option", name)),
            }
        }
        match weights {
            _ if !is_linear => {}
            [None, None] => self.fusion = Fusion::Linear([0.3, 0.7]),
            [Some(alpha), Some(beta)] => self.fusion = Fusion::Linear([alpha, beta]),
            _ => return Err(invalid("LINEAR needs both ALPHA and BETA, or neither")),
        }
        if args.consume(YIELD) {
            self.aliases[2] = Some(args.bytes()?);
        }
        Ok(())
    }

    fn query<'s>(&self, text: &[u8], searcher: &Searcher<'s>) -> Result<Query<'s>> {
        let query = Query::parse(text, searcher.schema(), &self.request.options, searcher.meter())?;
        if query.has_vectors() {
            Err(invalid("only VSIM can search for vectors"))
        } else {
            Ok(query)
        }
    }

    /// Returns the best matches of the text query, with their scores.
    async fn best_texts(&self, searcher: &Searcher<'_>) -> Result<Vec<Ranked>> {
        let query = self.query(self.request.query, searcher)?;
        let matches = searcher.find(&query).await?;
        Scoring::new(searcher, &matches, self.request.scorer, false).await?.best(self.window).await
    }

    /// Returns the nearest documents, with their similarities.
    async fn best_vectors(&self, searcher: &Searcher<'_>) -> Result<Vec<Ranked>> {
        let mut vector = QueryVector::parse(
            self.vector,
            searcher.schema(),
            &self.request.options,
            searcher.meter(),
        )?;
        vector.candidates = self.candidates.unwrap_or(vector.candidates);
        let (space, query) = (vector.field.space, self.query(self.vector_filter, searcher)?);
        let (count, radius) = match self.neighbors {
            Neighbors::Nearest(_) => (self.vector_count(), f64::INFINITY),
            Neighbors::Within(radius) => (self.vector_count(), space.round_distance(radius)),
        };
        let mut nearest =
            searcher.nearest(&vector, count, &searcher.find(&query).await?.documents).await?;
        nearest.retain(|it| it.value <= radius);
        nearest.iter_mut().for_each(|it| it.value = space.similarity(it.value));
        Ok(nearest)
    }
}
