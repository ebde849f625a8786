//! Tests scores and approximate vector searches against models without an index, and searches in
//! steps against searches that run at once.

use std::collections::BTreeMap;

use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::{ReadContext, SearchOutcome, StepLimits, SteppedSearch};

use crate::random::split_mix64;
use crate::search::{command, finish_backfill, read, world};
use crate::world::{World, show};

const CREATE: &str = "FT.CREATE i SCHEMA title TEXT WEIGHT 2 body TEXT tag TAG n NUMERIC \
    v VECTOR HNSW 8 TYPE UINT8 DIM 64 DISTANCE_METRIC L2 TRAINING_THRESHOLD 16";
const SMALL_STEPS: StepLimits =
    StepLimits { work: 10_000, bytes: 1 << 30, retention_divisor: 1, shares_memory: false };

#[derive(Clone)]
struct Passage {
    title: String,
    body: Vec<String>,
    vector: String,
}

struct Corpus {
    world: World,
    /// Valid only until [`Self::change`] is called.
    passages: BTreeMap<String, Passage>,
    keys: u64,
    seed: u64,
}

impl Corpus {
    fn new(keys: u64) -> Self {
        let mut corpus = Self { world: world(), passages: BTreeMap::new(), keys, seed: keys };
        corpus.world.query("CONFIG SET script-instructions-max 100000");
        assert_eq!(corpus.world.query(CREATE), "Ok");
        let writes: Vec<_> = (0..keys).map(|key| command(&corpus.write(key))).collect();
        writes.chunks(50).for_each(|writes| drop(corpus.world.run(0, writes)));
        corpus
    }

    fn below(&mut self, bound: u64) -> u64 {
        split_mix64(&mut self.seed) % bound
    }

    /// Low numbers are common, and high ones are rare.
    fn word(&mut self) -> String {
        let bound = 2 << self.below(9);
        format!("w{}", self.below(bound))
    }

    fn vector(&mut self) -> String {
        (0..64).map(|_| char::from(b'a' + self.below(26) as u8)).collect()
    }

    fn write(&mut self, key: u64) -> String {
        let (title, tag, number, vector) =
            (self.word(), self.word(), self.below(100), self.vector());
        let body: Vec<_> = (0..=self.below(20)).map(|_| self.word()).collect();
        let line = format!(
            "HSET k{key} title {title} body {} tag {tag} n {number} v {vector}",
            body.join(",")
        );
        self.passages.insert(format!("k{key}"), Passage { title, body, vector });
        line
    }

    fn change(&mut self) {
        let [key, other] = [(); 2].map(|()| self.below(self.keys));
        let line = match self.below(16) {
            0 => format!("DEL k{key}"),
            1 => format!("RENAME k{key} k{other}"),
            2 => format!("HSET k{key} n invalid"),
            3 => format!("HSET k{key} other {}", self.word().repeat(40)),
            4 => format!("PEXPIRE k{key} 3"),
            5 => format!("HPEXPIRE k{key} 2 FIELDS 2 n body"),
            6 => format!("SET k{key} string PX 1"),
            7 => format!(
                "EVAL redis.pcall('{}')while~1~do~end 0",
                self.write(key).replace(' ', "','")
            ),
            _ => self.write(key),
        };
        self.world.now += 1;
        self.world.run(0, &[command(&line)]);
    }

    fn search(&mut self) -> String {
        let ([a, b, c], number) = ([(); 3].map(|()| self.word()), self.below(100));
        let vector = format!("PARAMS 2 p {}", self.vector());
        match self.below(10) {
            0 => format!("FT.SEARCH i {a}|{b}|{c} WITHSCORES"),
            1 => format!("FT.SEARCH i *{}|%{b}% WITHSCORES SCORER TFIDF HIGHLIGHT", number % 10),
            2 => format!("FT.SEARCH i \"w0~w1\"|(@n:[{number}~+inf]~-{a}) SORTBY tag DESC"),
            3 => format!("FT.SEARCH i @tag:{{w0|w1|{a}*}}~@n:[0~{}] WITHSCORES", number / 9),
            4 => format!("FT.SEARCH i (-{a})=>[KNN~3~@v~$p] {vector}"),
            5 => format!("FT.SEARCH i @v:[VECTOR_RANGE~6000~$p] SORTBY n {vector}"),
            6 => format!("FT.SEARCH i -{a} INKEYS 2 k{number} k1"),
            7 => format!("FT.HYBRID i SEARCH {a}|{b} VSIM @v $p LOAD 2 @body @__score {vector}"),
            8 => format!("FT.AGGREGATE i {a}|{b} ADDSCORES LOAD *"),
            _ => "FT.AGGREGATE i w1 LOAD 1 other GROUPBY 1 tag REDUCE TOLIST 1 other".into(),
        }
    }

    /// Runs a search in steps, and calls `between` at each pause. Also returns the number of pauses.
    fn in_steps(
        &mut self,
        line: &str,
        limits: StepLimits,
        between: &mut dyn FnMut(&mut Self),
    ) -> (String, usize) {
        let (args, mut search, clock) =
            (command(line), SteppedSearch::default(), UnixMillis(self.world.now));
        let (argv, mut pauses): (Vec<&[u8]>, _) = (args.iter().map(Vec::as_slice).collect(), 0);
        loop {
            match self.world.machine.step_search(
                &mut search,
                &ReadContext { user: b"default", clock, ..self.world.read_context(0) },
                &argv,
                limits,
            ) {
                SearchOutcome::Paused if search.awaits_memory() => {
                    return ("awaits memory".into(), pauses);
                }
                SearchOutcome::Paused => between(self),
                SearchOutcome::Done(results, _) => {
                    return (show(&results.reply(false, usize::MAX, 0)), pauses);
                }
                SearchOutcome::Failed(error) => return (show(&Reply::Error(error)), pauses),
                SearchOutcome::AwaitStamp(_) => return ("waits".into(), pauses),
            }
            assert!(search.used_bytes() <= limits.bytes);
            pauses += 1;
        }
    }
}

/// Returns the reply to a read, its work and its memory.
pub(crate) fn cost(world: &World, line: &str) -> (String, u64, u64) {
    let (before, reply) = (world.machine.work_instructions(), read(world, line));
    (reply, world.machine.work_instructions() - before, world.machine.last_charge())
}

/// Returns the elements of a flat reply after its total.
fn elements(reply: &str) -> Vec<&str> {
    reply.trim_end_matches(']').split(' ').skip(1).collect()
}

#[test]
fn search_in_steps_sees_the_state_of_its_first_step() {
    let (mut corpus, mut total) = (Corpus::new(100), 0);
    for round in 0..200 {
        if round == 170 {
            corpus.world.query("ACL SETUSER allchannels default resetkeys ~k?? ~k[1-7]");
        }
        let line = corpus.search();
        let expected = read(&corpus.world, &line);
        assert!(!expected.starts_with('-'), "{line}: {expected}");
        let (reply, pauses) = corpus.in_steps(&line, SMALL_STEPS, &mut Corpus::change);
        assert_eq!(reply, expected, "{line}");
        total += pauses;
    }
    assert!(total > 1000, "only {total} pauses");
}

#[test]
fn search_starts_again_if_it_cannot_keep_its_state() {
    let line = "FT.AGGREGATE i * LOAD 1 title GROUPBY 0 REDUCE COUNT_DISTINCT 1 title";
    let keys: Vec<_> = (0..280).map(|key| format!("k{key}")).collect();
    for change in [
        &format!("DEL {}", keys.join(" ")),
        "FLUSHALL",
        "FT.ALTER i SCHEMA ADD other TAG",
        "ACL SETUSER allchannels default resetkeys ~k1",
    ] {
        let (mut corpus, mut change) = (Corpus::new(300), Some(change));
        let (before, limits) =
            (read(&corpus.world, line), StepLimits { bytes: 50_000, ..SMALL_STEPS });
        let (reply, _) = corpus
            .in_steps(line, limits, &mut |it| drop(change.take().map(|line| it.world.query(line))));
        assert_ne!(reply, before);
        assert_eq!(reply, read(&corpus.world, line));
    }
}

/// A restored replica has other ids, and other blocks of postings.
#[test]
fn replies_and_charges_do_not_depend_on_history() {
    let mut corpus = Corpus::new(1500);
    (0..600).for_each(|_| corpus.change());
    let mut restored = corpus.world.restored(5000);
    assert_eq!(restored.machine.used_bytes(), corpus.world.machine.used_bytes());
    for _ in 0..150 {
        let (line, bytes) = (corpus.search(), 2000 << corpus.below(12));
        let [one, other] = [&mut corpus.world, &mut restored].map(|world| {
            world.read_bytes_max = Some(bytes);
            cost(world, &line)
        });
        assert_eq!((&one.0, one.2), (&other.0, other.2), "{line}");
        assert!(one.1.abs_diff(other.1) <= 1, "{line}: {} and {}", one.1, other.1);
    }
}

#[test]
fn best_matches_have_the_highest_bm25_scores() {
    let mut corpus = Corpus::new(500);
    for _ in 0..50 {
        let (words, all) = ([(); 5].map(|()| corpus.word()), &corpus.passages);
        let length = |it: &Passage| (2 + it.body.len()) as f64;
        let count = |it: &Passage, word| {
            it.body.iter().chain([&it.title; 2]).filter(|it| *it == word).count() as f64
        };
        let average = all.values().map(length).sum::<f64>() / 500.0;
        let mut scores: BTreeMap<&str, f64> = BTreeMap::new();
        for word in &words {
            let having: Vec<_> = all.iter().filter(|(_, it)| count(it, word) > 0.0).collect();
            let rarity = (501.0 / (having.len() as f64 + 0.5)).ln();
            for (key, it) in having {
                let saturation = 1.2 * (0.25 + 0.75 * length(it) / average);
                *scores.entry(key).or_default() +=
                    rarity * 2.2 / (1.0 + saturation / count(it, word));
            }
        }
        let mut best: Vec<_> = scores.values().copied().collect();
        best.sort_by(|one, other| other.total_cmp(one));
        let reply = read(&corpus.world, &format!("FT.SEARCH i {} NOCONTENT", words.join("|")));
        assert!(reply.starts_with(&format!("[:{} ", best.len())), "{reply}");
        for (key, expected) in elements(&reply).into_iter().zip(best) {
            assert!((scores[key] - expected).abs() < 1e-5, "{words:?}: {key}");
        }
    }
}

#[test]
fn skipping_saves_work_and_changes_no_result() {
    let (mut corpus, mut work) = (Corpus::new(600), [0, 0]);
    for scorer in
        ["BM25STD", "BM25STD.NORM", "BM25STD.TANH", "BM25", "TFIDF", "TFIDF.DOCNORM", "DISMAX"]
    {
        for _ in 0..15 {
            let [a, b, c, d] = [(); 4].map(|()| corpus.word());
            let query =
                format!("w0|w1|({a}~{b})=>{{$weight:3}}|@tag:{{{c}|{d}}}|{d}*|@n:[1~9]|w40|w41");
            let line =
                format!("FT.SEARCH i {query} NOCONTENT WITHSCORES SCORER {scorer} DIALECT 2");
            let [few, all, none] = ["0 3", "0 999", "999 1"]
                .map(|it| cost(&corpus.world, &format!("{line} LIMIT {it}")));
            assert!(
                all.0.starts_with(few.0.trim_end_matches(']')) && few.0.starts_with("[:"),
                "{line}"
            );
            work = [work[0] + few.1, work[1] + none.1];
        }
    }
    assert!(work[0] < work[1] * 2 / 3, "{work:?}");
}

#[test]
fn quantized_search_finds_nearly_all_neighbors_with_a_part_of_the_work() {
    let (mut corpus, mut found, mut work) = (Corpus::new(3000), 0, [0, 0]);
    for _ in 0..40 {
        let query = corpus.vector();
        let square = |(a, b): (u8, u8)| u32::from(a.abs_diff(b)).pow(2);
        let distance = |it: &Passage| it.vector.bytes().zip(query.bytes()).map(square).sum::<u32>();
        let mut distances: Vec<_> = corpus.passages.values().map(distance).collect();
        distances.sort_unstable();
        let [estimated, exact] = [1, 3000].map(|it| {
            cost(
                &corpus.world,
                &format!(
                    "FT.SEARCH i *=>[KNN~10~@v~$p~EF_RUNTIME~{it}] NOCONTENT PARAMS 2 p {query}"
                ),
            )
        });
        let correct = |reply| {
            elements(reply)
                .iter()
                .filter(|key| distance(&corpus.passages[**key]) <= distances[9])
                .count()
        };
        assert_eq!(correct(&exact.0), 10);
        found += correct(&estimated.0);
        work = [work[0] + estimated.1, work[1] + exact.1];
    }
    assert!(found >= 392 && work[0] < work[1] / 2, "{found} of 400, {work:?}");
    for (key, passage) in corpus.passages.iter().take(20) {
        let line =
            format!("FT.SEARCH i @v:[VECTOR_RANGE~0~$p] NOCONTENT PARAMS 2 p {}", passage.vector);
        assert_eq!(read(&corpus.world, &line), format!("[:1 {key}]"));
    }
}

#[test]
fn deleting_all_keys_frees_the_dictionary_and_the_center_goes_with_its_index() {
    let mut corpus = Corpus::new(0);
    let empty = corpus.world.machine.used_bytes();
    corpus = Corpus::new(100);
    (0..300).for_each(|_| corpus.change());
    (0..100).for_each(|key| drop(corpus.world.query(&format!("DEL k{key}"))));
    let center_row_bytes = 513; // no longer charged to the index, because the row exists
    assert_eq!(corpus.world.machine.used_bytes(), empty - center_row_bytes);
    let restored = corpus.world.restored(5000);
    let [one, other] = [&corpus.world, &restored].map(|world| cost(world, "FT.SEARCH i *w*").1);
    assert!(one.abs_diff(other) <= 1, "unused words were scanned");
    corpus.world.query("FT.DROPINDEX i");
    corpus.world.query("FT.CREATE i SCHEMA t TEXT");
    finish_backfill(&mut corpus.world.restored(5000));
}

/// Equal vectors have equal bounds, and more of them than the shortlist holds need a second scan.
#[test]
fn oldest_of_many_equal_vectors_are_found() {
    let mut corpus = Corpus::new(1500);
    for copies in [3, 30, 1200] {
        let vector = corpus.vector();
        // The oldest copy has the highest id. Keys without a vector leave gaps between the codes.
        for key in (0..copies).rev() {
            corpus.world.query(&format!("HSET k{key} v {vector}"));
        }
        corpus.world.query(&format!("HDEL k{} v", copies - 2));
        let line = format!("FT.SEARCH i *=>[KNN~2~@v~$p] NOCONTENT PARAMS 2 p {vector}");
        let expected = format!("[:2 k{} k{}]", copies - 1, copies - 3);
        assert_eq!(read(&corpus.world.restored(5000), &line), expected);
        let exact = line.replace("$p]", "$p~EF_RUNTIME~1500]");
        let [work, exact_work] = [&line, &exact].map(|line| cost(&corpus.world, line).1);
        assert!(work < exact_work * (500 + copies) / 1500, "{copies}: {work} and {exact_work}");
        let mut delete = |it: &mut Corpus| drop(it.world.query(&format!("DEL k{}", copies - 1)));
        assert_eq!(corpus.in_steps(&line, SMALL_STEPS, &mut delete).0, expected);
    }
}

#[test]
fn search_that_lacks_memory_waits_for_others_and_a_cursor_needs_little() {
    let mut corpus = Corpus::new(1000);
    let limits = StepLimits { bytes: 60_000, shares_memory: true, ..SMALL_STEPS };
    let line = "FT.AGGREGATE i * LOAD 1 @__key";
    assert_eq!(corpus.in_steps(line, limits, &mut |_| {}).0, "awaits memory");
    let alone = corpus.in_steps(line, StepLimits { shares_memory: false, ..limits }, &mut |_| {}).0;
    assert_eq!(alone, read(&corpus.world, line));
    let (paged, _) = corpus.in_steps(&format!("{line} WITHCURSOR COUNT 10"), limits, &mut |_| {});
    assert_eq!(paged, format!("[{alone} :0]"));
}
