//! The answers that level 2 corrects. Each test also pins the answer of level 1, on the same state
//! before the upgrade is finalized.

use steadfast_core::acl::hash_password;
use steadfast_core::entry::{FIRST_LEVEL, encode_level};
use steadfast_core::machine::control::{Control, StartConfig, StartValue};
use steadfast_lua::LuaEngine;

use crate::world::{TestSandbox, World, split_args};

/// Returns a world at level 1 that runs Lua.
pub fn before_upgrade() -> World {
    let sandbox = TestSandbox::new(|| Box::new(LuaEngine::new()));
    let mut world = World { sandbox, ..World::empty() };
    world.bootstrap_at(FIRST_LEVEL);
    world
}

pub fn finalize(world: &mut World) {
    world.entry(&[encode_level(2)]);
}

fn run_with(world: &mut World, line: &str, last: &str) -> String {
    let mut command = split_args(line);
    command.push(last.into());
    world.run(0, &[command]).replies()[0].to_owned()
}

fn holds(world: &World, text: &str) -> bool {
    world.snapshot().windows(text.len()).any(|bytes| bytes == text.as_bytes())
}

#[test]
fn whole_scores_have_all_their_digits() {
    let mut world = before_upgrade();
    world.query("ZADD z 1700000000000000000 a -177101116729724928 b 5e18 c");
    let printed = |world: &mut World| {
        let scores = world.script("return redis.call('ZMSCORE', 'z', 'a', 'b', 'c')");
        let dump = world.script("return redis.call('DUMP', 'z'):find('1.7e+18', 1, true) ~= nil");
        (scores, world.query("ZSCAN z 0 MATCH a"), dump == ":1")
    };
    let old = ("[1.7e+18 -177101116729724930 5e+18]".into(), "[0 [a 1.7e+18]]".into(), true);
    assert_eq!(printed(&mut world), old);
    finalize(&mut world);
    let scores = "[1700000000000000000 -177101116729724928 5e+18]";
    assert_eq!(printed(&mut world), (scores.into(), "[0 [a 1700000000000000000]]".into(), false));
}

#[test]
fn purge_erases_the_field_names_of_deleted_stream_entries() {
    let mut world = before_upgrade();
    for (id, name) in (1..).zip(["trimmed@x", "shared@x", "deleted@x", "shared@x", "kept@x"]) {
        world.query(&format!("XADD logins {id}-0 {name} in"));
    }
    for line in ["XTRIM logins MINID 2", "XDEL logins 2-0 3-0", "MOVE logins 5", "RAFT PURGE"] {
        assert!(!world.query(line).starts_with('-'), "{line}");
    }
    assert!(holds(&world, "trimmed@x") && holds(&world, "deleted@x"));
    finalize(&mut world);
    world.query("RAFT PURGE");
    assert!(!holds(&world, "trimmed@x") && !holds(&world, "deleted@x"));

    // New names must not take the number of a remaining list.
    let mut world = world.restored(4096);
    let lines = ["XADD logins 6-0 new@x in", "XADD logins 7-0 deleted@x in", "XRANGE logins - +"];
    let recorded = world.run(5, &lines.map(split_args));
    let entries = "[[4-0 [shared@x in]] [5-0 [kept@x in]] [6-0 [new@x in]] [7-0 [deleted@x in]]]";
    assert_eq!(recorded.replies()[2], entries);
}

#[test]
fn filter_of_an_index_reads_large_fields() {
    let text = |word: &str| format!("{word} {}", "some more words ".repeat(150_000));
    for (kind, field, write) in
        [("HASH", "body", "HSET {} body"), ("JSON", "$.body", "JSON.SET {} $")]
    {
        let mut world = before_upgrade();
        let filter = "@body!='deleted'&&!startswith(lower(@body),'hidden')";
        world.query(&format!("FT.CREATE i ON {kind} FILTER {filter} SCHEMA {field} AS body TEXT"));
        let put = |world: &mut World, key: &str, word: &str| {
            let value =
                if kind == "JSON" { format!("{{\"body\":{:?}}}", text(word)) } else { text(word) };
            assert!(!run_with(world, &write.replace("{}", key), &value).starts_with('-'));
        };
        let found = |world: &World| world.read("FT.SEARCH i words NOCONTENT");
        put(&mut world, "old", "needle");
        put(&mut world, "old-hidden", "Hidden");
        assert_eq!(found(&world), "[:0]");
        finalize(&mut world);
        put(&mut world, "new", "needle");
        put(&mut world, "new-hidden", "Hidden");
        assert_eq!(found(&world), "[:2 old new]", "{kind}");
        let restored = world.restored(1 << 16);
        assert_eq!(found(&restored), found(&world));
        assert_eq!(restored.machine.used_bytes(), world.machine.used_bytes());
    }
}

#[test]
fn write_fails_if_a_filter_cannot_decide_on_its_key() {
    let mut world = World::new();
    let doubled = (0..4).fold("@a".to_owned(), |it, _| format!("format('%s%s%s',{it},{it},{it})"));
    world.query(&format!("FT.CREATE i FILTER strlen({doubled})>0 SCHEMA a TEXT"));
    assert_eq!(world.query("HSET small a word"), ":1");
    let reply = run_with(&mut world, "HSET large a", &"word ".repeat(10_000));
    assert!(reply.starts_with("-ERR the FILTER of a search index needs too much"), "{reply}");
    assert_eq!(world.query("EXISTS large"), ":0");

    // A value that exists already is not held up, because it could then not be restored or moved.
    world.run(1, &[[split_args("HSET large b 1 a"), vec!["word ".repeat(10_000).into()]].concat()]);
    assert_eq!(world.run(1, &[split_args("MOVE large 0")]).replies(), [":1"]);
    assert_eq!(world.query("HDEL large b"), ":1");
    assert_eq!(world.read("FT.SEARCH i word NOCONTENT"), "[:1 small]");
}

#[test]
fn large_field_stays_searchable_when_another_field_expires() {
    let mut world = World::new();
    world.query("FT.CREATE i FILTER @body!='deleted'&&!exists(@draft) SCHEMA body TEXT");
    world.query("HSETEX doc PX 100 FIELDS 1 draft 1");
    run_with(&mut world, "HSET doc body", &"some more words ".repeat(100_000));
    assert_eq!(world.read("FT.SEARCH i words NOCONTENT"), "[:0]");
    world.now += 100;
    world.entry(&[]);
    assert_eq!(world.read("FT.SEARCH i words NOCONTENT"), "[:1 doc]");
}

#[test]
fn start_value_applies_only_over_the_expected_one() {
    let configure = |world: &mut World, expected: &str, value: &str| {
        let expected = Some(hash_password(expected.as_bytes()).to_vec());
        let values = vec![StartValue { name: "once-window".into(), value: value.into(), expected }];
        world.control(&Control::Configure(StartConfig { record: None, values }));
        world.machine.settings().all().find(|(name, _)| *name == "once-window").unwrap().1
    };
    let mut world = before_upgrade();
    assert_eq!(configure(&mut world, "1", "7"), "7");
    finalize(&mut world);
    assert_eq!([configure(&mut world, "1", "8"), configure(&mut world, "7", "9")], ["7", "9"]);
}
