//! Tests the search indexes: their contents against a brute-force model, their backfill, their
//! memory, and what they reveal to a user with limited permissions.

use std::collections::BTreeMap;

use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::aliases::RenamedCommands;
use steadfast_core::entry::{Principal, encode_tick, push_as, push_command};
use steadfast_core::machine::ReadContext;
use steadfast_core::machine::ReadOutcome;
use steadfast_core::machine::control::Control;
use steadfast_lua::LuaEngine;

use crate::allocations::peak_of;
use crate::random::split_mix64;
use crate::search_ranking::cost;
use crate::world::{Argv, CLIENT, NO_LIMIT, START, TestSandbox, World, show, split_args};

const CREATE: &str = "FT.CREATE i PREFIX 1 {d} SCHEMA tag TAG n NUMERIC text TEXT \
    v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2";
const WORDS: [&str; 5] = ["red", "green", "blue", "black", "grey"];

pub(crate) fn world() -> World {
    World::with(TestSandbox::new(|| Box::new(LuaEngine::new())))
}

/// Splits a command line. `~` stands for a space inside an argument.
pub(crate) fn command(line: &str) -> Argv {
    line.split(' ').map(|arg| arg.replace('~', " ").into_bytes()).collect()
}

fn read_as(world: &World, user: &str, line: &str) -> String {
    let args = command(line);
    let argv: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
    match world
        .machine
        .read_as(&ReadContext { user: user.as_bytes(), ..world.read_context(0) }, &argv)
    {
        ReadOutcome::Reply(reply) => show(&reply),
        ReadOutcome::AwaitStamp(_) => "waits".to_owned(),
    }
}

pub(crate) fn read(world: &World, line: &str) -> String {
    read_as(world, "default", line)
}

fn write_as(world: &mut World, user: &str, line: &str) -> String {
    let (args, mut batch) = (command(line), Vec::new());
    let argv: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
    let principal = Principal { user: user.as_bytes(), renamed: RenamedCommands::default() };
    push_as(&mut batch, principal, None, |batch| push_command(batch, CLIENT, NO_LIMIT, 0, &argv));
    let proposal = world.proposal(&batch);
    world.entry(&[proposal]).replies()[0].to_owned()
}

/// Applies ticks until the backfill of the index `i` is complete, and returns their number.
pub(crate) fn finish_backfill(world: &mut World) -> usize {
    (0..10_000)
        .find(|_| {
            read(world, "FT.SEARCH i x") != "waits" || {
                world.entry(&[encode_tick()]);
                false
            }
        })
        .expect("the backfill ends")
}

/// A document of the model. All keys are in one slot, where a deletion moves another key.
#[derive(Clone)]
struct Document {
    tag: &'static str,
    number: u64,
    words: [&'static str; 3],
    vector: [u8; 2],
}

type Test = Box<dyn Fn(&Document) -> bool>;

struct Model {
    documents: BTreeMap<String, Document>,
    seed: u64,
    /// The number of the last document. Numbers are unique, so they define an order.
    number: u64,
}

impl Model {
    fn new(seed: u64) -> Self {
        Self { documents: BTreeMap::new(), seed, number: 0 }
    }

    fn below(&mut self, bound: u64) -> u64 {
        split_mix64(&mut self.seed) % bound
    }

    fn word(&mut self) -> &'static str {
        WORDS[self.below(5) as usize]
    }

    /// Returns the command that writes a new document.
    fn write(&mut self, key: u64) -> String {
        self.number += 1;
        let (tag, words) = (self.word(), [(); 3].map(|()| self.word()));
        let vector = [(); 2].map(|()| b'A' + self.below(50) as u8);
        let (key, number) = (format!("{{d}}{key}"), self.number);
        self.documents.insert(key.clone(), Document { tag, number, words, vector });
        format!(
            "HSET {key} tag {tag} n {number} text {} v {}",
            words.join(","),
            String::from_utf8_lossy(&vector)
        )
    }

    /// Returns a random command on one of `keys` keys.
    fn change(&mut self, keys: u64) -> String {
        let [key, other] = [(); 2].map(|()| self.below(keys));
        let (name, new_name) = (format!("{{d}}{key}"), format!("{{d}}{other}"));
        match self.below(5) {
            0 | 1 => self.write(key),
            2 => {
                self.documents.remove(&name);
                format!("DEL {name}")
            }
            3 => {
                if let Some(document) = self.documents.remove(&name) {
                    self.documents.insert(new_name.clone(), document);
                }
                format!("RENAME {name} {new_name}")
            }
            _ => format!(
                "EVAL redis.call('DEL',KEYS[1])redis.call('HSET',KEYS[2],'n',0)redis.call(ARGV[1])while~1~do~end \
                 2 {name} {new_name} {}",
                ["PING", "FLUSHALL"][self.below(2) as usize]
            ),
        }
    }

    /// Returns a random query and the test that it stands for.
    fn query(&mut self, depth: u32) -> (String, Test) {
        let (word, other, bound) = (self.word(), self.word(), self.below(self.number + 1));
        match self.below(if depth == 0 { 5 } else { 9 }) {
            0 => (
                format!("@tag:{{{word}|{other}}}"),
                Box::new(move |it| [word, other].contains(&it.tag)),
            ),
            1 => (format!("@n:[({bound}~+inf]"), Box::new(move |it| it.number > bound)),
            2 => (word.to_uppercase(), Box::new(move |it| it.words.contains(&word))),
            3 => (
                format!("@text:{}*", &word[..2]),
                Box::new(move |it| it.words.iter().any(|it| it[..2] == word[..2])),
            ),
            4 => (
                format!("\"{word}~{other}\""),
                Box::new(move |it| it.words.windows(2).any(|it| it == [word, other])),
            ),
            5 => {
                let (text, test) = self.query(depth - 1);
                (format!("(-({text}))"), Box::new(move |it| !test(it)))
            }
            kind => {
                let ((left, one), (right, two)) = (self.query(depth - 1), self.query(depth - 1));
                match kind {
                    6 => (format!("(({left})|({right}))"), Box::new(move |it| one(it) || two(it))),
                    _ => (format!("({left}~{right})"), Box::new(move |it| one(it) && two(it))),
                }
            }
        }
    }

    /// Compares a random query with the model, both sorted by number and by distance.
    fn check(&mut self, world: &World) {
        let (query, test) = self.query(3);
        let mut found: Vec<_> = self.documents.iter().filter(|(_, it)| test(it)).collect();
        found.sort_by_key(|(_, document)| document.number);
        let keys = found.iter().take(20).fold(String::new(), |all, (key, _)| all + " " + key);
        let search = format!("FT.SEARCH i {query} NOCONTENT SORTBY n LIMIT 0 20");
        assert_eq!(read(world, &search), format!("[:{}{keys}]", found.len()), "{query}");
        let distance =
            |it: &Document| it.vector.map(|it| u64::from(it - b'A').pow(2)).iter().sum::<u64>();
        let nearest = found.iter().map(|(_, document)| distance(document)).min();
        let reply = read(
            world,
            &format!("FT.SEARCH i ({query})=>[KNN~1~@v~$p~AS~d] RETURN 1 d PARAMS 2 p AA"),
        );
        let fields = |distance: u64| {
            let distance = Reply::bulk_owned(distance.to_string());
            format!("{}]", show(&Reply::Map(vec![(Reply::bulk(b"d"), distance)])))
        };
        assert!(
            reply.ends_with(&nearest.map_or_else(|| "[:0]".into(), fields)),
            "{query}: {reply}"
        );
    }
}

/// Returns a world with `keys` documents and no index.
fn filled(model: &mut Model, keys: u64) -> World {
    let mut world = world();
    world.query("CONFIG SET script-instructions-max 20000");
    world.run(0, &(0..keys).map(|key| command(&model.write(key))).collect::<Vec<_>>());
    world
}

#[test]
fn random_queries_match_a_brute_force_model() {
    let mut model = Model::new(1);
    let mut world = filled(&mut model, 40);
    assert_eq!(world.query(CREATE), "Ok");
    for _ in 0..1000 {
        world.run(0, &[command(&model.change(40))]);
        model.check(&world);
    }
    assert_eq!(world.machine.statistics().contained_panics, 0);
    assert_eq!(world.restored(1000).machine.used_bytes(), world.machine.used_bytes());
}

/// The documents have every combination of three words in `f`, in `g` and in the tag `t`.
#[test]
fn each_dialect_has_the_precedence_of_redisearch() {
    let mut world = world();
    world.query("FT.CREATE i SCHEMA f TEXT g TEXT t TAG");
    let subsets = ["q", "x", "y", "z", "x,y", "x,z", "y,z", "x,y,z"];
    for key in 0..512 {
        let [f, g, t] = [key % 8, key / 8 % 8, key / 64].map(|it| subsets[it]);
        world.query(&format!("HSET {key} f {f} g {g} t {t}"));
    }
    for (query, in_1, in_2) in [
        ("@t:{x} @t:{y}|@t:{z}", "@t:{x} (@t:{y|z})", "(@t:{x} @t:{y})|@t:{z}"),
        ("@t:{x}|@t:{y} @t:{z}", "(@t:{x|y}) @t:{z}", "@t:{x}|(@t:{y} @t:{z})"),
        ("x y|z", "(x y)|z", "(x y)|z"),
        ("x|y z", "x|(y z)", "x|(y z)"),
        ("x|y \"z\"", "(x|y) z", "x|(y z)"),
        ("x|y z*", "(x|y) z", "x|(y z)"),
        ("x the y|z", "x (y|z)", "(x y)|z"),
        ("-x y", "-(x y)", "(-x) y"),
        ("-x|y", "-(x|y)", "(-x)|y"),
        ("-x -y", "(-x) (-y)", "(-x) (-y)"),
        ("-x \"y\"", "(-x) y", "(-x) y"),
        ("-x y*", "-(x y)", "-(x y)"),
        ("-@t:{x} @t:{y}", "-(@t:{x} @t:{y})", "(-@t:{x}) @t:{y}"),
        ("x|-\"y\" z", "x|(-(y z))", "x|((-y) z)"),
        ("x ~y -z", "x", "x (-z)"),
        ("@f:x y", "@f:(x y)", "(@f:x) y"),
        ("@f:x|y", "@f:(x|y)", "(@f:x)|y"),
        ("@f:(x) y", "(@f:x) y", "(@f:x) y"),
        ("@f:x y @g:z", "(@f:(x y)) (@g:z)", "(@f:x) y (@g:z)"),
        ("@f:x=>{$weight:2} y", "(@f:x) y", "(@f:x) y"),
        ("@f:x|@g:y", "@f:x", "(@f:x)|(@g:y)"),
    ] {
        for (dialect, grouped) in [(1, in_1), (2, in_2), (3, in_2)] {
            let [found, expected] = [query, grouped].map(|it| {
                let mut search =
                    command(&format!("FT.AGGREGATE i * LOAD 1 __key DIALECT {dialect}"));
                search[2] = it.into();
                world.run(0, &[search]).replies()[0].to_owned()
            });
            assert!(
                found.starts_with("[:") && found != "[:0]" && found == expected,
                "{query} in dialect {dialect}"
            );
        }
    }
}

/// At each step, a replica that is restored from a snapshot must charge the same memory.
#[test]
fn backfill_advances_by_entries_while_keys_change() {
    let mut model = Model::new(2);
    let mut world = filled(&mut model, 3000);
    assert_eq!(world.query(CREATE), "Ok");
    assert!(write_as(&mut world, "default", "FT.SEARCH i *").starts_with("-TRYAGAIN"));
    let mut entries = 0;
    while read(&world, "FT.SEARCH i *") == "waits" {
        assert_eq!(world.machine.next_deadline(), Some(UnixMillis(START)), "a tick is due");
        world.run(0, &(0..50).map(|_| command(&model.change(3000))).collect::<Vec<_>>());
        let restored = world.restored(5000);
        assert_eq!(restored.machine.used_bytes(), world.machine.used_bytes());
        entries += 1;
        if entries % 2 == 0 {
            world = restored;
        }
    }
    assert!(entries > 5, "the backfill took only {entries} entries");
    assert_eq!(world.machine.next_deadline(), None);
    (0..50).for_each(|_| model.check(&world));
}

#[test]
fn search_waits_only_for_expiry_that_affects_it() {
    let mut world = world();
    for line in [CREATE, "HSET {d}1 tag a", "HSET {d}2 tag b", "PEXPIRE {d}1 5"] {
        world.query(line);
    }
    assert_eq!(world.read_at(START + 9, "FT.SEARCH i @tag:{a}"), "await 5");
    assert_eq!(world.read_at(START + 9, "FT.SEARCH i @tag:{b} NOCONTENT"), "[:1 {d}2]");
    world.query("HPEXPIRE {d}2 3 FIELDS 1 tag");
    assert_eq!(world.read_at(START + 4, "FT.SEARCH i -@tag:{b}"), "await 3");
}

/// An entry deletes at most 1,000 expired keys.
#[test]
fn expired_keys_are_not_found_before_they_are_deleted() {
    let mut world = filled(&mut Model::new(3), 2500);
    world.query(CREATE);
    finish_backfill(&mut world);
    world.run(
        0,
        &(0..2500).map(|key| split_args(&format!("PEXPIRE {{d}}{key} 1"))).collect::<Vec<_>>(),
    );
    world.now += 1;
    assert_eq!(world.query("FT.SEARCH i *"), "[:0]");
    assert_eq!(world.read("DBSIZE"), ":1500");
}

/// Every reply must equal the reply on a node that has only the user's keys.
#[test]
fn user_learns_nothing_about_keys_that_it_may_not_read() {
    let (mut shared, mut private) = (world(), world());
    for world in [&mut shared, &mut private] {
        for line in
            [CREATE, "HSET {d}own1 text red,red n 1 v ZZ", "HSET {d}own2 text blue n 2 v YY"]
        {
            world.query(line);
        }
    }
    for line in ["HSET {d}secret1 text red,grey,grey n 3 v AA", "HSET {d}secret2 n bad"] {
        shared.query(line);
    }
    // The second selector may read everything, but not with a search.
    let rules = "ACL SETUSER resetchannels bob +@all ~{d}own*";
    for world in [&mut shared, &mut private] {
        assert_eq!(
            world.run(0, &[[split_args(rules), vec![b"(+type ~*)".to_vec()]].concat()]).replies(),
            ["Ok"]
        );
    }
    for line in [
        "FT.SEARCH i *",
        "FT.SEARCH i red|blue WITHSCORES NOCONTENT",
        "FT.SEARCH i *re*|%blu% WITHSCORES SCORER TFIDF",
        "FT.SEARCH i *=>[KNN~1~@v~$p] PARAMS 2 p AA",
        "FT.AGGREGATE i * GROUPBY 0 REDUCE SUM 1 n",
        "FT.INFO i",
    ] {
        // The memory of the dictionary is reported only to a user who may read all keys.
        let expected = read_as(&private, if line == "FT.INFO i" { "bob" } else { "default" }, line);
        assert_ne!(read(&shared, line), expected, "{line}");
        assert_eq!(read_as(&shared, "bob", line), expected, "{line}");
        assert_eq!(write_as(&mut shared, "bob", line), expected, "{line}");
    }
    assert_eq!(
        write_as(&mut shared, "bob", "EVAL return~redis.call('FT.SEARCH','i','*')[1] 0"),
        ":2"
    );
    assert_eq!(read_as(&shared, "deleted", "FT.SEARCH i *"), "[:0]");
    assert_eq!(write_as(&mut shared, "bob", "FT.DROPINDEX i DD"), "Ok");
    assert_eq!(shared.read("EXISTS {d}secret1 {d}own1 {d}own2"), ":1");
}

#[test]
fn backfill_pauses_while_memory_is_full() {
    let mut world = filled(&mut Model::new(4), 3000);
    let keys_bytes = world.machine.used_bytes();
    world.query(&format!("CONFIG SET maxmemory {}", keys_bytes + 300_000));
    assert_eq!(world.query(CREATE), "Ok");
    finish_backfill(&mut world);
    assert!(read(&world, "FT.SEARCH i *").starts_with("-OOM the index is incomplete"));
    assert!(world.machine.used_bytes() < keys_bytes + 500_000);
    world.query("CONFIG SET maxmemory 0");
    world.now += 1000;
    world.entry(&[encode_tick()]);
    finish_backfill(&mut world);
    assert_eq!(read(&world, "FT.SEARCH i * LIMIT 0 0"), "[:3000]");
    world.query("FT.DROPINDEX i");
    assert_eq!(world.machine.used_bytes(), keys_bytes);
    assert!(world.machine.unfreed() > 0, "a large index is freed in steps");
}

#[test]
fn write_whose_index_entries_do_not_fit_is_rolled_back() {
    let mut world = world();
    let fields = (0..8)
        .fold(String::new(), |all, number| all + " text AS t" + &number.to_string() + " TEXT");
    for line in [&format!("FT.CREATE i SCHEMA{fields}"), "HSET k text small"] {
        world.query(line);
    }
    world.set_capacity(1_000_000);
    let before = world.machine.used_bytes();
    let text: Vec<String> = (0..100_000).map(|number| format!("w{number}")).collect();
    let write = format!("HSET k text {}", text.join(","));
    let (reply, peak) = peak_of(|| world.query(&write));
    assert!(reply.starts_with("-OOM") && peak < 50 << 20, "{reply}, {peak} bytes");
    assert_eq!(world.machine.used_bytes(), before);
    assert_eq!(read(&world, "FT.SEARCH i small NOCONTENT"), "[:1 k]");
}

#[test]
fn eviction_removes_keys_from_the_index() {
    let mut world = filled(&mut Model::new(5), 100);
    for line in [CREATE, "CONFIG SET maxmemory-policy allkeys-random evict-protect no"] {
        world.query(line);
    }
    let victims = crate::eviction::choose_victims(&world, 8000, 100, 1);
    world.control(&Control::evict(&victims));
    let keys = world.machine.key_count(0);
    assert!((50..90).contains(&keys), "index memory counts as freed: {keys} keys are left");
    assert_eq!(read(&world, "FT.SEARCH i * LIMIT 0 0"), format!("[:{keys}]"));
}

/// Work is counted, so this needs no clock.
#[test]
fn selective_query_does_not_depend_on_the_number_of_keys() {
    let work = [100, 3000].map(|keys| {
        let mut world = filled(&mut Model::new(6), keys);
        world.query(CREATE);
        finish_backfill(&mut world);
        let before = world.machine.work_instructions();
        let reply = read(&world, "FT.SEARCH i @tag:{red|green|blue|black|grey}~@n:[1~5] LIMIT 0 0");
        assert_eq!(reply, "[:5]");
        world.machine.work_instructions() - before
    });
    assert!(work[1] < work[0] * 11 / 10, "{work:?}");
}

#[test]
fn path_that_selects_exponentially_many_nodes_is_stopped() {
    let mut world = world();
    let path = format!("${}", "[0,0,0,0]".repeat(40));
    world.query(&format!("JSON.SET d $ {}1{}", "[".repeat(40), "]".repeat(40)));
    world.read_bytes_max = Some(1 << 20);
    assert!(world.read(&format!("JSON.GET d {path}")).starts_with("-OOM"));
    assert_eq!(world.query(&format!("FT.CREATE i ON JSON SCHEMA {path} AS n NUMERIC")), "Ok");
    finish_backfill(&mut world);
    assert_eq!(
        read(&world, "FT.SEARCH i ismissing(@n) NOCONTENT"),
        "[:1 d]",
        "only the field is left out"
    );
    assert_eq!(
        world.script("return redis.call('FT.INFO', 'i')[48]"),
        ":1",
        "hash_indexing_failures"
    );
}

#[test]
fn expiry_of_an_invalid_field_needs_no_memory() {
    let mut world = world();
    let wide = "w VECTOR FLAT 6 TYPE UINT8 DIM 30000 DISTANCE_METRIC L2";
    for line in [
        &format!("{CREATE} {wide}"),
        "HSET {d}1 n bad text red,running tag a,b v AA",
        "HPEXPIRE {d}1 5 FIELDS 1 n",
    ] {
        world.query(line);
    }
    assert_eq!(read(&world, "FT.SEARCH i red NOCONTENT"), "[:0]");
    let before = world.machine.used_bytes();
    world.now += 10;
    assert_eq!(world.query("FT.SEARCH i red NOCONTENT"), "[:1 {d}1]");
    assert!(world.machine.used_bytes() <= before);
}

/// A client can observe the work of a search as time, or by coming close to the limit.
#[test]
fn work_does_not_depend_on_the_contents_of_hidden_keys() {
    let work = |secret: &str, patterns: &str| {
        let mut world = world();
        for line in [
            CREATE,
            "HSET {d}own text red",
            &format!("ACL SETUSER resetchannels bob +@all {patterns}"),
        ] {
            world.query(line);
        }
        for key in 0..2000 {
            world.query(&format!("HSET {{d}}hidden{key} text {secret}"));
        }
        let before = world.machine.work_instructions();
        read_as(&world, "bob", "FT.SEARCH i red NOCONTENT");
        world.machine.work_instructions() - before
    };
    let (limited, full) = (work("tan", "~{d}own*"), work("tan", "~{d*"));
    assert!(work("red", "~{d}own*").abs_diff(limited) <= 1);
    assert!(full * 4 < limited, "full access uses the postings: {full} and {limited} instructions");
}

#[test]
fn nested_filters_over_a_deep_document_fit_on_a_small_stack() {
    let evaluate = || {
        let mut world = world();
        world.query(&format!("JSON.SET d $ {}1{}", "[".repeat(127), "]".repeat(127)));
        world.read(&format!("JSON.GET d {}@{}", "$..[?@==1&&".repeat(63), "]".repeat(63)))
    };
    let thread = std::thread::Builder::new().stack_size(512 << 10).spawn(evaluate);
    assert_eq!(thread.expect("the thread starts").join().expect("the thread ends"), "[1]");
}

#[test]
fn repeated_use_of_a_long_argument_counts_as_work() {
    let mut world = world();
    world.query(CREATE);
    world.query(&format!("JSON.SET d $ [{}0]", "[],".repeat(20_000)));
    let (long, uses) = ("0".repeat(1 << 20), "$weight:$p;".repeat(1000));
    for line in [
        format!("FT.SEARCH i red=>{{{uses}}} PARAMS 2 p {long}"),
        format!("JSON.ARRINDEX d $ {{\"{long}\":1}}"),
    ] {
        assert!(read(&world, &line).contains("two seconds of work"));
    }
}

#[test]
fn write_that_takes_too_long_to_index_is_rolled_back() {
    let mut world = world();
    for index in 0..100 {
        world.query(&format!("FT.CREATE i{index} SCHEMA text TEXT"));
    }
    (0..100).for_each(|_| _ = world.entry(&[encode_tick()]));
    world.query("HSET k text small");
    let before = world.machine.used_bytes();
    let reply = world.query(&format!("HSET k text {}", ",".repeat(1 << 20)));
    assert!(reply.starts_with("-ERR updating the search indexes"), "{reply}");
    assert_eq!(world.machine.used_bytes(), before);
    assert_eq!(read(&world, "FT.SEARCH i0 small NOCONTENT"), "[:1 k]");
    let aliases = (0..9).fold(String::new(), |all, it| all + " t AS t" + &it.to_string() + " TAG");
    assert!(world.query(&format!("FT.CREATE i SCHEMA{aliases}")).contains("one identifier"));
}

#[test]
fn comparison_may_directly_precede_knn() {
    let mut world = filled(&mut Model::new(7), 3);
    world.query(CREATE);
    let search = "FT.SEARCH i @n>=3=>[KNN~5~@v~$p] NOCONTENT PARAMS 2 p AA";
    assert_eq!(read(&world, search), "[:1 {d}2]");
}

#[test]
fn user_can_index_only_keys_that_it_may_read() {
    let mut world = world();
    world.query("ACL SETUSER resetchannels bob +@all ~own:* ~app:*:doc:* %W~inbox:*");
    for prefixes in ["0", "1 own", "1 app:1:", "1 inbox:", "2 own: secret:"] {
        let create = format!("FT.CREATE i ON JSON PREFIX {prefixes} SCHEMA $.a TAG");
        assert!(write_as(&mut world, "bob", &create).starts_with("-NOPERM"), "{prefixes}");
    }
    assert_eq!(
        write_as(&mut world, "bob", "FT.CREATE i PREFIX 2 own: app:1:doc: SCHEMA a TAG"),
        "Ok"
    );
}

/// Each deletion moves the last key of the slot, which the backfill may or may not have passed.
#[test]
fn expiry_during_a_paused_backfill_needs_no_memory() {
    let (mut world, mut model) = (world(), Model::new(8));
    let strings = (0..900).map(|key| format!("SET {{d}}string{key} x PX 5"));
    let lines = strings.chain((0..3000).map(|key| model.write(key)));
    world.run(0, &lines.map(|line| command(&line)).collect::<Vec<_>>());
    world.query(&format!("CONFIG SET maxmemory {}", world.machine.used_bytes() + 300_000));
    world.query(CREATE);
    finish_backfill(&mut world);
    let before = world.machine.used_bytes();
    world.now += 10;
    assert_eq!(world.query("DBSIZE"), ":3000");
    assert!(world.machine.used_bytes() < before);
    assert_eq!(world.restored(5000).machine.used_bytes(), world.machine.used_bytes());
}

#[test]
fn definition_is_charged_for_its_parsed_form() {
    let words: Vec<String> = (0..5000).map(|number| number.to_string()).collect();
    let paths = ["?@,", "?@.a,", "?!!!!!@,", "0,"]
        .map(|selector| format!("ON JSON SCHEMA $[{}0] AS a TAG", selector.repeat(1025)));
    let stop_words = format!("STOPWORDS 5000 {} SCHEMA a TEXT", words.join(" "));
    for definition in paths.into_iter().chain([stop_words]) {
        let mut world = world();
        let create = |name| drop(world.query(&format!("FT.CREATE i{name} {definition}")));
        let ((), peak) = peak_of(|| (0..50).for_each(create));
        let charged = world.machine.used_bytes();
        assert!(peak <= charged * 5 / 4, "{}: {peak} and {charged} bytes", &definition[..30]);
    }
}

#[test]
fn total_number_of_prefixes_is_limited() {
    let mut world = world();
    let mut create =
        |name| world.query(&format!("FT.CREATE i{name} PREFIX 64 {}SCHEMA a TAG", "p ".repeat(64)));
    (0..32).for_each(|name| assert_eq!(create(name), "Ok"));
    assert!(create(32).contains("2048 prefixes"));
}

#[test]
fn tests_of_missing_and_empty_values_count_as_work() {
    let mut world = world();
    let fields: Vec<String> = (0..200).map(|number| format!("f{number} TEXT")).collect();
    world.query(&format!("FT.CREATE i SCHEMA t TAG INDEXEMPTY {}", fields.join(" ")));
    world.query(&format!("HSET k t {}", ",".repeat(200)));
    for query in ["-zz~".repeat(500), format!("@t:{{{}*a}}", "*a|".repeat(500))] {
        let before = world.machine.work_instructions();
        assert!(read(&world, &format!("FT.SEARCH i {query} LIMIT 0 0")).starts_with("[:"));
        assert!(world.machine.work_instructions() - before > 200 * 500, "{}", &query[..9]);
    }
}

#[test]
fn single_value_that_takes_too_long_to_index_is_rolled_back() {
    let mut world = world();
    world.query(CREATE);
    for field in ["text", "tag", "n invalid text"] {
        let reply = world.query(&format!("HSET {{d}}1 {field} {}", "x,".repeat(2_200_000)));
        assert!(reply.starts_with("-ERR updating the search indexes"), "{reply}");
    }
    assert_eq!(read(&world, "FT.SEARCH i *"), "[:0]");
}

#[test]
fn largest_indexed_value_can_be_replaced() {
    let mut world = world();
    world.query(CREATE);
    assert_eq!(world.query(&format!("HSET {{d}}1 tag {}", "x,".repeat(1_100_000))), ":1");
    assert_eq!(world.query("HSET {d}1 n 2"), ":1");
}

#[test]
fn restore_of_a_document_does_not_build_its_tree() {
    let mut world = world();
    world.query(&format!("JSON.SET d $ [{}0]", "0,".repeat(200_000)));
    world.query("EVAL return 0");
    let restore = "EVAL redis.call('RESTORE','copy',0,redis.call('DUMP','d')) 0";
    let (_, peak) = peak_of(|| world.query(restore));
    assert!(peak < 5_000_000, "{peak} bytes");
    assert_eq!(world.read("JSON.ARRLEN copy"), ":200001");
}

#[test]
fn punctuation_inside_json_strings_does_not_count_as_values() {
    let mut world = world();
    let commas = ",".repeat(1 << 20);
    assert_eq!(write_as(&mut world, "default", &format!(r#"JSON.SET d $ "\"{commas}""#)), "Ok");
    world.read_bytes_max = Some(4 << 20);
    assert_eq!(world.read("JSON.STRLEN d"), ":1048577");
    let too_many = format!("JSON.SET d $ [{}0]", "0,".repeat(8_000_000));
    assert!(world.query(&too_many).contains("8 million values"));
}

#[test]
fn centers_are_charged_before_they_exist() {
    let mut world = world();
    let vector = "VECTOR HNSW 8 TYPE INT8 DIM 4096 DISTANCE_METRIC L2 TRAINING_THRESHOLD 1";
    world.query(&format!("FT.CREATE i SCHEMA v AS a {vector} v AS b {vector} v AS c {vector}"));
    world.query(&format!("HSET k v {}", "x".repeat(4096)));
    let (charged, stored) = (world.machine.stored_bytes(), world.snapshot().len());
    (0..3).for_each(|_| drop(world.entry(&[encode_tick()])));
    assert!(world.snapshot().len() > stored + 4 * 4096, "more centers exist");
    assert!(world.machine.stored_bytes() <= charged);
    assert_eq!(world.restored(1000).machine.used_bytes(), world.machine.used_bytes());
}

/// One replica frees the postings of deleted keys at once, and the other only when it must.
#[test]
fn freeing_postings_changes_no_reply_and_no_charge() {
    let (mut seed, mut worlds, mut unfreed) = (7, [Box::new(world()), Box::new(world())], 0);
    let mut below = |bound| split_mix64(&mut seed) % bound;
    for round in 0..4000 {
        let (key, word) = (below(300), below(400));
        let line = match below(12) {
            _ if round == 0 => "FT.CREATE i SCHEMA t TEXT".to_owned(),
            0 => {
                (key..key + below(20)).fold("UNLINK x".to_owned(), |it, key| format!("{it} {key}"))
            }
            1 => format!("FT.SEARCH i w{}*|all WITHSCORES", word % 40),
            2 => format!("FT.SEARCH i w{word}"),
            _ => format!("HSET {key} t all,w{word},w{}", below(30)),
        };
        let [one, other] = worlds.each_mut().map(|world| {
            let found = if line.starts_with("FT.S") {
                cost(world, &line)
            } else {
                (world.query(&line), 0, 0)
            };
            (found, world.machine.used_bytes())
        });
        assert_eq!(one, other, "{line}");
        while !worlds[0].machine.reclaim(100) {}
        unfreed += worlds[1].machine.unfreed();
    }
    assert!(unfreed > 1000);
}

#[test]
fn documents_that_one_request_adds_and_deletes_are_freed_at_once() {
    let mut world = world();
    for number in 0..20 {
        let vector = "VECTOR FLAT 6 TYPE UINT8 DIM 10000 DISTANCE_METRIC L2";
        world.query(&format!("FT.CREATE i{number} PREFIX 1 {number}: SCHEMA v {vector}"));
    }
    let script = "local v = string.rep('x', 10000) for index = 0, 19 do \
        for key = 1, 100 do redis.call('HSET', index .. ':' .. key, 'v', v) end \
        for key = 1, 100 do redis.call('DEL', index .. ':' .. key) end end return 1";
    let argv = ["EVAL", script, "0"].map(Vec::from).to_vec();
    let (reply, peak) = peak_of(|| world.run(0, &[argv]).replies()[0].to_owned());
    assert_eq!(reply, ":1");
    let charge = world.machine.last_charge();
    assert!(peak < 2 * charge, "{peak} bytes are allocated, and {charge} are charged");
}

#[test]
fn index_is_defragmented_without_changing_any_result() {
    let mut worlds = [Box::new(world()), Box::new(world())];
    let mut copied = 0;
    for number in 0..4100 {
        let line = match number {
            0 => "CONFIG SET maxmemory 2mb maxmemory-policy allkeys-lru".to_owned(),
            1 => CREATE.to_owned(),
            // These keys are much smaller than their documents and their words.
            ..4000 => {
                format!("HSET {{d}}{number} n {number} text all,a{number},b{number},c{number}")
            }
            _ => format!("SET large{number} {}", "x".repeat(10_000)),
        };
        let [one, other] = worlds.each_mut().map(|world| {
            world.now += 1000;
            world.query(&line);
            crate::eviction::evict_to_limit(world);
            (number >= 4000).then(|| cost(world, "FT.SEARCH i all~(a3*|@n:[0~2000]) WITHSCORES"))
        });
        assert_eq!(one, other);
        copied += crate::eviction::defragment(&mut worlds[0]);
    }
    assert!(copied > 4 << 20, "{copied} bytes");
    assert_eq!(worlds[0].machine.digest(), worlds[1].machine.digest());
}
