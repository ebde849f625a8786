//! Tests the work and the memory that it takes to keep search indexes up to date, and to parse queries.

use steadfast_core::entry::encode_tick;

use crate::allocations::peak_of;
use crate::random::split_mix64;
use crate::search::{command, finish_backfill, read, world};
use crate::world::World;

/// Ends a script with a call that exceeds any memory limit of these tests.
const ROLL_BACK: &str = "redis.call('SETRANGE','large',500000000,'x')";

fn world_after(lines: &[&str]) -> World {
    let mut world = world();
    for line in lines {
        let reply = world.query(line);
        assert!(!reply.starts_with('-'), "{reply}");
    }
    world
}

fn distinct_words(count: usize) -> String {
    (0..count).map(|number| format!("w{number}")).collect::<Vec<_>>().join(",")
}

fn work_of(world: &mut World, line: &str) -> u64 {
    let before = world.machine.work_instructions();
    world.query(line);
    world.machine.work_instructions() - before
}

/// Asserts that the index `i` equals the one that a snapshot rebuilds.
fn assert_rebuilds(world: &mut World, context: &str) {
    let restored = world.restored(5000);
    assert_eq!(restored.machine.used_bytes(), world.machine.used_bytes(), "{context}");
    for line in ["FT.INFO i", "FT.SEARCH i * NOCONTENT", "FT.SEARCH i run|@n:[1~1] WITHSCORES"] {
        assert_eq!(read(&restored, line), read(world, line), "{context}");
    }
}

#[test]
fn incremental_updates_and_rollbacks_match_a_rebuilt_index() {
    const CALLS: [&str; 16] = [
        "HSET K t running,the,runs",
        "HSET K t walk n 1",
        "HSET K n bad",
        "HSET K v AB",
        "HSET K v A",
        "HINCRBY K other 1",
        "HINCRBY K n 1",
        "HDEL K n t",
        "HPEXPIRE K 2 FIELDS 2 n v",
        "HPEXPIRE K 1 FIELDS 1 t",
        "PEXPIRE K 5",
        "PERSIST K",
        "DEL K",
        "RENAME K {d}0",
        "COPY K {d}1 REPLACE",
        "SET K string PX 1",
    ];
    let mut world = world_after(&[
        "CONFIG SET script-instructions-max 50000",
        "FT.CREATE i SCHEMA t TEXT n NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2",
    ]);
    world.set_capacity(1_000_000);
    let mut seed = 1;
    let mut below = |bound: usize| split_mix64(&mut seed) as usize % bound;
    for _ in 0..600 {
        let calls = [(); 6].map(|()| {
            let call = CALLS[below(CALLS.len())].replace('K', &format!("{{d}}{}", below(3)));
            format!("redis.pcall('{}')", call.replace(' ', "','"))
        });
        let end = ["", "", ROLL_BACK, "while~1~do~end"][below(4)];
        let script = format!("EVAL {}{end} 0", calls.concat());
        world.now += 1;
        world.run(0, &[command(&script)]);
        assert_rebuilds(&mut world, &script);
    }
    assert_eq!(world.machine.statistics().contained_panics, 0);
}

#[test]
fn unchanged_text_is_not_indexed_again() {
    let text = distinct_words(20_000);
    let (hash, json) =
        (format!("HSET h t {text} n 1"), format!(r#"JSON.SET j $ {{"t":"{text}","n":1}}"#));
    let mut world = world_after(&[
        "FT.CREATE i SCHEMA t TEXT n NUMERIC",
        "FT.CREATE j ON JSON SCHEMA $.t TEXT",
    ]);
    let indexing = work_of(&mut world, &hash).min(work_of(&mut world, &json));
    for (line, divisor) in [
        ("HINCRBY h views 1", 1000),
        ("EXPIRE h 100", 1000),
        ("EXPIRE j 100", 1000),
        ("HINCRBY h n 1", 100),
        ("JSON.NUMINCRBY j $.n 1", 10),
    ] {
        let work = work_of(&mut world, line);
        assert!(work < indexing / divisor, "{line}: {work} of {indexing} instructions");
    }
    world.query("HPEXPIRE h 1 FIELDS 2 views n");
    world.now += 1;
    assert!(work_of(&mut world, "DBSIZE") < indexing / 100);
    assert_rebuilds(&mut world, "after the expiry");
}

#[test]
fn rollback_costs_no_more_than_the_deletion() {
    let mut world = world_after(&[
        "FT.CREATE i SCHEMA t TEXT",
        "FT.CREATE j ON JSON SCHEMA $[?($[?($[?(@==1)])])] AS n NUMERIC",
        &format!("HSET h t run,{}", "the,".repeat(20_000)),
        &format!("JSON.SET j $ [{}0]", "0,".repeat(100)),
    ]);
    world.set_capacity(10_000_000);
    let total = work_of(&mut world, &format!("EVAL redis.call('DEL','h','j'){ROLL_BACK} 0"));
    let rollback = world.machine.rollback_instructions();
    assert!(rollback > 0 && rollback <= total / 2, "{rollback} of {total} instructions");
    assert_eq!(read(&world, "FT.SEARCH i run NOCONTENT"), "[:1 h]");
}

#[test]
fn script_keeps_one_old_version_of_a_document() {
    let hash = format!("HSET h t {}", ",".repeat(100_000));
    let mut world = world_after(&["FT.CREATE i SCHEMA t TEXT n NUMERIC", &hash]);
    world.run(0, &[command("EVAL for~_=1,200~do~redis.call('HINCRBY','h','n',1)end 0")]);
    assert!(world.machine.last_charge() < 2_000_000);
    assert_eq!(read(&world, "FT.SEARCH i @n:[200] NOCONTENT"), "[:1 h]");
}

#[test]
fn deletion_copies_no_other_key_and_needs_no_memory_for_the_index() {
    let mut world = world_after(&["FT.CREATE i SCHEMA t TAG"]);
    let keys: Vec<_> = (0..1000).map(|key| format!("{{d}}{key}")).collect();
    keys.iter().rev().for_each(|key| drop(world.query(&format!("HSET {key} other 1"))));
    world.query(&format!("HSET {{d}}{} t x", "k".repeat(20_000)));
    let (reply, peak) = peak_of(|| world.query(&format!("DEL {}", keys.join(" "))));
    assert!(reply == ":1000" && peak < 1_000_000, "{reply}, {peak} bytes");
    assert!(world.machine.last_charge() < 100_000);
}

#[test]
fn expiry_of_large_documents_resumes_in_the_next_entry() {
    let (mut world, text) = (world_after(&["FT.CREATE i SCHEMA t TEXT"]), distinct_words(10_000));
    for key in 0..6 {
        world.query(&format!("HSET {key} t {text}"));
        world.query(&format!("PEXPIRE {key} 1"));
    }
    world.now += 1;
    assert_eq!(world.query("FT.SEARCH i w1"), "[:0]");
    assert!((1..6).contains(&world.machine.key_count(0)));
    (0..5).for_each(|_| drop(world.entry(&[encode_tick()])));
    assert_eq!(world.machine.key_count(0), 0);
}

#[test]
fn backfill_resumes_within_a_key_that_changes_and_moves() {
    let text = distinct_words(3000);
    let values: Vec<_> = (0..8).map(|field| format!("f{field} {text}")).collect();
    let fields: Vec<_> = (0..8).map(|field| format!("f{field} TEXT")).collect();
    let mut world = world_after(&[
        "SET {d}first x",
        &format!("HSET {{d}}h {}", values.join(" ")),
        &format!("FT.CREATE i SCHEMA {}", fields.join(" ")),
    ]);
    for line in ["HSET {d}h f0 run f7 run", "HPEXPIRE {d}h 1 FIELDS 1 f1", "DBSIZE", "DEL {d}first"]
    {
        world.now += 1;
        world.query(line);
        assert_eq!(read(&world, "FT.SEARCH i *"), "waits");
        assert_rebuilds(&mut world, line);
        world = world.restored(5000);
    }
    assert!(finish_backfill(&mut world) >= 5);
    assert_eq!(read(&world, "FT.SEARCH i @f0:run~@f6:w9~@f7:run~-@f1:w9 NOCONTENT"), "[:1 {d}h]");
    assert_rebuilds(&mut world, "at the end");
}

#[test]
fn backfill_that_does_not_fit_is_idle_until_it_can_continue() {
    const MORE_MEMORY: &str = "more memory";
    for remedy in [
        "CONFIG SET maxmemory-policy volatile-lru",
        MORE_MEMORY,
        "DEL s0 s1 s2 s3",
        "JSON.SET j $ {}",
    ] {
        // Parsing the document needs 18 MB, which is more than a request may use on a full node.
        let mut world = world_after(&[&format!("JSON.SET j $ [{}0]", "0,".repeat(280_000))]);
        for key in 0..10 {
            world.query(&format!("SETRANGE s{key} 1000000 x"));
            world.query(&format!("EXPIRE s{key} 100000"));
        }
        let (idle, limit) = (world.machine.next_deadline(), world.machine.stored_bytes() + 100_000);
        for line in ["SWAPDB 0 1", "FT.CREATE i ON JSON SCHEMA $.a TAG"] {
            assert_eq!(world.query(line), "Ok");
        }
        world.set_capacity(limit);
        assert_eq!(world.query("SWAPDB 0 1"), "Ok");
        finish_backfill(&mut world);
        world = world.restored(1 << 20);
        assert_eq!(world.machine.next_deadline(), idle);
        let before = world.machine.work_instructions();
        world.now += 60_000;
        world.entry(&[encode_tick()]);
        assert_eq!(world.machine.work_instructions(), before);
        assert!(read(&world, "FT.SEARCH i *").starts_with("-OOM the index is incomplete"));
        if remedy == MORE_MEMORY {
            world.set_capacity(30_000_000);
        } else {
            world.query(remedy);
        }
        crate::eviction::evict_to_limit(&mut world);
        assert!(world.machine.next_deadline() < idle, "{remedy}");
        finish_backfill(&mut world);
        assert_eq!(read(&world, "FT.SEARCH i * NOCONTENT"), "[:1 j]", "{remedy}");
    }
}

#[test]
fn parsing_counts_as_work_even_if_it_fails() {
    let mut world = world_after(&["FT.CREATE i SCHEMA t TEXT"]);
    let long = |unit: &str| unit.repeat(20_000 / unit.len());
    for line in [
        format!("FT.SEARCH i {})", long("|")),
        format!("FT.SEARCH missing * PARAMS 10000{}", long(" p")),
        format!("FT.AGGREGATE i * FILTER {}", long("1+")),
        format!("FT.CREATE other STOPWORDS 10000{}", long(" w")),
        format!("JSON.NUMINCRBY missing $ 0.{}", long("1")),
    ] {
        assert!(work_of(&mut world, &line) > 10_000, "{}", &line[..30]);
    }
}

#[test]
fn aggregation_is_charged_for_the_names_that_it_copies() {
    let mut world = world_after(&["FT.CREATE i SCHEMA t TEXT", "HSET h t x", "EVAL return 0"]);
    for (start, repeated) in [
        ("'GROUPBY',0", "'REDUCE','COUNT',0,'AS',long"),
        ("'GROUPBY',0", "'REDUCE','SUM',1,long"),
        ("", "'LOAD',3,long,'AS',i"),
    ] {
        let script = format!(
            "local long, call = ('n'):rep(50000), {{'FT.AGGREGATE','i','*',{start}}} for i = 1, 200 do \
             for _, it in ipairs({{{repeated}}}) do call[#call + 1] = it end end redis.pcall(unpack(call))"
        );
        let (_, peak) = peak_of(|| world.run(0, &[vec!["EVAL".into(), script.into(), "0".into()]]));
        assert!(peak < world.machine.last_charge() + 1_000_000, "{repeated}: {peak} bytes");
    }
}

#[test]
fn aggregation_has_at_most_1024_steps() {
    let world = world_after(&["FT.CREATE i SCHEMA t TEXT"]);
    let run = |steps| read(&world, &format!("FT.AGGREGATE i *{}", " FILTER 1".repeat(steps)));
    assert!(!run(1024).contains("ERR"), "{}", run(1024));
    assert!(run(1025).contains("more than 1024 steps"), "{}", run(1025));
}
