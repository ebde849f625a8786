//! Compares a search across shards with the same search on one state machine that has all keys.

use std::rc::Rc;

use steadfast_core::base::key_hash::slot_of;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::encode_tick;
use steadfast_core::machine::control::Control;
use steadfast_core::machine::{ReadContext, SearchOutcome, SearchScope, StepLimits, SteppedSearch};

use crate::search::{command, read, world};
use crate::shards::install;
use crate::world::{World, show};

const CREATE: &str = "FT.CREATE i PREFIX 1 doc: SCHEMA tag TAG n NUMERIC name TEXT SORTABLE \
    text TEXT v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2";
const WORDS: [&str; 5] = ["red", "green", "blue", "black", "grey"];
const DOCUMENTS: usize = 90;
const SLOTS_PER_SHARD: usize = 6000;
/// Small enough to make each search pause.
const LIMITS: StepLimits =
    StepLimits { work: 2000, bytes: 1 << 24, retention_divisor: 1, shares_memory: false };

struct Deployment {
    shards: [World; 3],
    /// Has the keys of all shards.
    whole: World,
}

fn write(world: &mut World, line: &str) -> String {
    world.run(0, &[command(line)]).replies().concat()
}

impl Deployment {
    /// The documents differ in `n`, `name` and their distance from `!!`, so those orders are total.
    fn new() -> Self {
        let shards = [0, 1, 2].map(|index| {
            let (mut shard, mut ids) = (world(), ["1", "2", "3"]);
            ids[index] = "c1"; // the cluster id of every test world
            let [a, b, c] = ids;
            let layout = format!("a {a} 0 5999 - b {b} 6000 11999 - c {c} 12000 16383 -");
            let name = Control::NameShard(["a", "b", "c"][index].into());
            assert_eq!(shard.control(&name).replies(), ["Ok"]);
            assert_eq!(write(&mut shard, &format!("CLUSTER ASSIGN {layout}")), "Ok");
            shard
        });
        let mut deployment = Self { shards, whole: world() };
        deployment.define(CREATE);
        for at in 0..DOCUMENTS {
            let (tag, words) = (WORDS[at % 5], [WORDS[at % 3], WORDS[at % 4]].join("~"));
            let (n, vector) = (at * 37 % DOCUMENTS, char::from(b'!' + at as u8));
            let name = format!("name{}", at * 7 % DOCUMENTS);
            let fields = format!("tag {tag} n {n} name {name} text {words} v {vector}! other {at}");
            deployment.set(&format!("doc:{at}"), &fields);
        }
        deployment
    }

    fn set(&mut self, key: &str, fields: &str) {
        let owner = usize::from(slot_of(key.as_bytes())) / SLOTS_PER_SHARD;
        for world in [&mut self.shards[owner], &mut self.whole] {
            assert!(write(world, &format!("HSET {key} {fields}")).starts_with(':'));
        }
    }

    /// Changes the definitions on all shards.
    fn define(&mut self, line: &str) {
        let [first, others @ ..] = &mut self.shards;
        assert_eq!([write(first, line), write(&mut self.whole, line)], ["Ok", "Ok"], "{line}");
        others.iter_mut().for_each(|other| assert_eq!(install(other, first), "Ok"));
    }

    /// Merges the parts of the shards with these indexes, on the last shard.
    fn merge(&self, shards: &[usize], user: &str, line: &str) -> Reply<'static> {
        let part = |&shard: &usize| match run(&self.shards[shard], SearchScope::Part, user, line) {
            Reply::Bulk(part) => Ok(part.into_owned()),
            error => Err(error),
        };
        let merge = |parts| run(&self.shards[2], SearchScope::Merge(parts), user, line);
        shards.iter().map(part).collect::<Result<Rc<_>, _>>().map_or_else(|it| it, merge)
    }

    fn search_on(&self, shards: &[usize], user: &str, line: &str) -> String {
        show(&self.merge(shards, user, line))
    }

    /// Returns `num_docs` from `FT.INFO`.
    fn documents(&self, user: &str) -> i64 {
        let Reply::Map(info) = self.merge(&[0, 1, 2], user, "FT.INFO i") else { panic!("no map") };
        match info.iter().find(|(name, _)| show(name).ends_with("num_docs")) {
            Some((_, Reply::Int(count))) => *count,
            other => panic!("{other:?}"),
        }
    }

    fn search(&self, line: &str) -> String {
        self.search_on(&[0, 1, 2], "default", line)
    }

    #[track_caller]
    fn assert_equal(&self, user: &str, line: &str) -> String {
        let expected = show(&run(&self.whole, SearchScope::Whole, user, line));
        assert_eq!(self.search_on(&[0, 1, 2], user, line), expected, "{line}");
        expected
    }
}

fn run(world: &World, scope: SearchScope, user: &str, line: &str) -> Reply<'static> {
    let (args, mut search, clock) =
        (command(line), SteppedSearch::new(scope), UnixMillis(world.now));
    let argv: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
    loop {
        match world.machine.step_search(
            &mut search,
            &ReadContext { user: user.as_bytes(), clock, ..world.read_context(0) },
            &argv,
            LIMITS,
        ) {
            SearchOutcome::Paused => {}
            SearchOutcome::Done(results, _) => {
                return results.reply(false, usize::MAX, 0).into_owned();
            }
            SearchOutcome::Failed(error) => return Reply::Error(error),
            SearchOutcome::AwaitStamp(_) => panic!("{line} waits"),
        }
    }
}

#[test]
fn merged_results_equal_those_without_shards() {
    let deployment = Deployment::new();
    for line in [
        "FT.SEARCH i * LIMIT 0 0",
        "FT.SEARCH i nothing",
        "FT.SEARCH i @n:[7~7]",
        "FT.SEARCH i red SORTBY n",
        "FT.SEARCH i @tag:{blue} SORTBY n DESC LIMIT 3 7 WITHSORTKEYS RETURN 2 name other",
        "FT.SEARCH i * SORTBY name LIMIT 80 20 NOCONTENT",
        "FT.SEARCH i * SORTBY n LIMIT 200 5",
        "FT.SEARCH i green SORTBY name DESC HIGHLIGHT FIELDS 1 text RETURN 1 text",
        "FT.SEARCH i *=>[KNN~7~@v~$p~AS~d] SORTBY d RETURN 1 d VECTOR",
        "FT.SEARCH i *=>[KNN~20~@v~$p~AS~d] SORTBY n DESC LIMIT 2 3 RETURN 2 n d VECTOR",
        "FT.SEARCH i red=>[KNN~9~@v~$p~AS~d] SORTBY d DESC LIMIT 0 4 NOCONTENT VECTOR",
        "FT.SEARCH i *=>[KNN~5~@v~$p] LIMIT 0 0 VECTOR",
        "FT.SEARCH i *=>[KNN~500~@v~$p] LIMIT 0 0 VECTOR",
        "FT.SEARCH i @v:[VECTOR_RANGE~99~$p]=>{$yield_distance_as:d} SORTBY d NOCONTENT VECTOR",
        "FT.AGGREGATE i * GROUPBY 0 REDUCE COUNT 0 REDUCE AVG 1 @n REDUCE QUANTILE 2 @n 0.5",
        "FT.AGGREGATE i * GROUPBY 1 @tag REDUCE SUM 1 @n AS s REDUCE COUNT_DISTINCT 1 @text \
         REDUCE FIRST_VALUE 4 @name BY @n DESC SORTBY 2 @tag ASC",
        "FT.AGGREGATE i red LOAD 2 @n @other APPLY @n*2 AS m FILTER @m>50 SORTBY 2 @m DESC MAX 4",
        "FT.AGGREGATE i * SORTBY 2 @n ASC LIMIT 5 3 LOAD 2 @__key @other",
        "FT.AGGREGATE i * SORTBY 2 @n ASC MAX 30 GROUPBY 1 @tag REDUCE COUNT 0 SORTBY 1 @tag",
        "FT.AGGREGATE i * SORTBY 1 @n MAX 3 APPLY upper(@name) AS upper LOAD 1 @text",
        "FT.AGGREGATE i * LOAD * SORTBY 2 @name DESC LIMIT 0 2",
        "FT.AGGREGATE i @n:[0~3] LOAD 1 @missing SORTBY 1 @n WITHCURSOR COUNT 9",
        "FT.AGGREGATE i * LIMIT 0 0",
        "FT.AGGREGATE i * LIMIT 0 7 GROUPBY 0 REDUCE COUNT 0",
        "FT.AGGREGATE i *=>[KNN~6~@v~$p~AS~d] LOAD 1 @__key VECTOR",
        "FT.AGGREGATE i *=>[KNN~12~@v~$p~AS~d] LOAD 1 @n FILTER @n>20 SORTBY 2 @n DESC MAX 3 VECTOR",
        "FT.AGGREGATE i *=>[KNN~12~@v~$p] GROUPBY 1 @tag REDUCE MAX 1 @n SORTBY 1 @tag VECTOR",
        "FT.HYBRID i SEARCH name3 VSIM @v $p KNN 2 K 5 COMBINE RRF 2 CONSTANT 1 LOAD 1 @n \
         SORTBY 2 @n ASC PARAMS 2 p !!",
        "FT.HYBRID i SEARCH nothing VSIM @v $p KNN 2 K 8 YIELD_SCORE_AS s PARAMS 2 p !!",
        "FT.HYBRID i SEARCH name3 SCORER DISMAX VSIM @v $p RANGE 2 RADIUS 50 FILTER @tag:{red} \
         COMBINE LINEAR 4 ALPHA 3 BETA 1 PARAMS 2 p !!",
    ] {
        let line = line
            .replace(" VECTOR", " PARAMS 2 p !! DIALECT 2")
            .replace("$p PARAMS 2 p !! DIALECT 2", "$p KNN");
        let reply = deployment.assert_equal("default", &line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
    for line in ["FT.SEARCH other *", "FT.SEARCH i ((", "FT.AGGREGATE i * APPLY @unknown AS x"] {
        assert!(deployment.assert_equal("default", line).starts_with('-'), "{line}");
    }
    assert_eq!(deployment.documents("default"), DOCUMENTS as i64);
}

#[test]
fn pages_of_equal_rows_neither_overlap_nor_leave_out_a_row() {
    let deployment = Deployment::new();
    for order in ["", " SORTBY tag"] {
        let page =
            |offset| deployment.search(&format!("FT.SEARCH i * NOCONTENT{order} LIMIT {offset} 7"));
        let pages: String = (0..DOCUMENTS).step_by(7).map(page).collect();
        let mut keys: Vec<_> =
            pages.split([' ', ']']).filter(|it| it.starts_with("doc:")).collect();
        assert_eq!(keys.len(), DOCUMENTS);
        keys.sort_unstable();
        keys.dedup();
        assert_eq!(keys.len(), DOCUMENTS);
    }
}

#[test]
fn each_shard_applies_the_permissions_of_the_user() {
    let mut deployment = Deployment::new();
    let rules = ["ACL SETUSER resetchannels bob on +@all", "~doc:1*"];
    let argv = [command(rules[0]), vec![rules[1].into()]].concat();
    let [first, others @ ..] = &mut deployment.shards;
    for world in [&mut *first, &mut deployment.whole] {
        assert_eq!(world.run(0, std::slice::from_ref(&argv)).replies(), ["Ok"]);
    }
    others.iter_mut().for_each(|other| assert_eq!(install(other, first), "Ok"));
    assert_eq!(deployment.assert_equal("bob", "FT.SEARCH i * LIMIT 0 0"), "[:11]");
    deployment.assert_equal("bob", "FT.AGGREGATE i * GROUPBY 0 REDUCE SUM 1 @n");
    assert_eq!(deployment.documents("bob"), 11);
}

#[test]
fn search_fails_unless_each_slot_is_searched_once_with_the_same_index() {
    let mut deployment = Deployment::new();
    for line in ["FT.SEARCH i *", "FT.AGGREGATE i *", "FT.INFO i"] {
        for shards in [&[0, 1][..], &[1, 2], &[0, 2], &[0, 1, 1, 2], &[]] {
            let reply = deployment.search_on(shards, "default", line);
            assert!(reply.starts_with("-TRYAGAIN slots have moved"), "{shards:?}: {reply}");
        }
    }
    let [first, _, last] = &mut deployment.shards;
    assert_eq!(write(first, "FT.ALTER i SCHEMA ADD other NUMERIC"), "Ok");
    assert_eq!(install(last, first), "Ok");
    deployment.shards.iter_mut().for_each(|shard| drop(write(shard, "PING")));
    assert!(deployment.search("FT.INFO i").starts_with("-TRYAGAIN a change to the index"));
}

#[test]
fn part_in_the_format_of_another_release_is_an_error() {
    let (deployment, line) = (Deployment::new(), "FT.SEARCH i *");
    let mut parts = deployment.shards.each_ref().map(|shard| {
        let Reply::Bulk(part) = run(shard, SearchScope::Part, "default", line) else { panic!() };
        part.into_owned()
    });
    *parts[1].last_mut().unwrap() += 1;
    let reply = run(&deployment.shards[0], SearchScope::Merge(parts.into()), "default", line);
    assert!(show(&reply).contains("Run the same release on all shards"));
}

#[test]
fn indexes_and_aliases_are_copied_with_the_definitions() {
    let mut deployment = Deployment::new();
    for line in [
        "FT.ALIASADD alias i",
        "FT.ALTER i SCHEMA ADD other NUMERIC",
        "FT.CREATE j SCHEMA n NUMERIC",
    ] {
        deployment.define(line);
        assert!(write(&mut deployment.shards[1], line).starts_with("-TRYAGAIN"), "{line}");
    }
    assert_eq!(
        deployment.assert_equal("default", "FT.SEARCH alias @other:[0~9] LIMIT 0 0"),
        "[:10]"
    );
    deployment.define("FT.ALIASUPDATE alias j");
    deployment.define("FT.DROPINDEX i");
    assert_eq!(deployment.assert_equal("default", "FT.SEARCH alias * LIMIT 0 0"), "[:90]");
    assert_eq!(read(&deployment.shards[2], "FT._LIST"), read(&deployment.whole, "FT._LIST"));
    assert!(write(&mut deployment.shards[0], "FT.DROPINDEX j DD").starts_with("-ERR with shards"));
}

#[test]
fn flush_of_another_shard_empties_its_part_of_the_index() {
    let mut deployment = Deployment::new();
    let remaining = DOCUMENTS - deployment.shards[1].machine.key_count(0);
    assert_eq!(write(&mut deployment.shards[1], "FLUSHALL"), "Ok");
    deployment.shards[1].entry(&[encode_tick()]); // ends the backfill
    assert_eq!(deployment.search("FT.SEARCH i * LIMIT 0 0"), format!("[:{remaining}]"));
    deployment.set("doc:{c}", "n 1");
    assert_eq!(deployment.search("FT.SEARCH i * LIMIT 0 0"), format!("[:{}]", remaining + 1));
    deployment.shards[1].restored(4096);

    // As without shards, the flush of the configuration shard drops the indexes.
    deployment.define("FLUSHALL");
    assert!(
        deployment
            .shards
            .iter()
            .all(|shard| read(shard, "FT._LIST") == read(&deployment.whole, "FT._LIST"))
    );
}
