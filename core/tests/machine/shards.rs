//! What the state machine of one shard enforces, whatever its gateways have checked.

use steadfast_core::base::key_hash::slot_of;
use steadfast_core::entry::encode_register;
use steadfast_core::machine::control::{Control, DefinitionsCopy, StartConfig, StartValue};

use crate::two_gateways::{TwoGateways, code, local, remote};
use crate::world::{NODE, World};

/// Shard `a` owns the slots of the keys `b` and `c`, and shard `b` those of `a` and `d`.
const A: usize = 0;
const B: usize = 1;

/// Returns one of two shards. Every test world has the cluster id `c1`.
fn shard(index: usize) -> TwoGateways {
    let mut cluster = TwoGateways::with_lua();
    let (name, [a, b]) = [("a", ["c1", "2"]), ("b", ["2", "c1"])][index];
    assert_eq!(cluster.name_shard(name), "Ok");
    assert_eq!(cluster.query(&format!("CLUSTER ASSIGN a {a} 0 8191 - b {b} 8192 16383 -")), "Ok");
    cluster
}

/// Installs the definitions of `from`, and returns the reply.
pub(crate) fn install(to: &mut World, from: &World) -> String {
    let copy = from.machine.shared_definitions();
    let copy = DefinitionsCopy { version: copy.version, bytes: copy.bytes.into() };
    to.control(&Control::InstallDefinitions(copy)).replies().concat()
}

#[test]
fn group_with_data_can_become_only_the_first_shard() {
    for line in ["SET k 1", "QUEUE SET q", "FEED SET feed CHANNELS *", "BLPOP a b 0"] {
        let mut cluster = TwoGateways::new();
        cluster.send(remote(1), line);
        assert!(cluster.name_shard("a").starts_with("-ERR only a new group"), "{line}");
        let several = "CLUSTER ASSIGN a c1 0 9 - b 2 10 16383 -";
        assert!(cluster.query(several).contains("not part of a shard"), "{line}");
        assert_eq!(cluster.query("CLUSTER ASSIGN a c1 0 16383 -"), "Ok", "{line}");
    }
    let mut cluster = TwoGateways::new();
    assert_eq!(["RPUSH jobs 1", "LPOP jobs"].map(|line| cluster.query(line)), [":1", "1"]);
    assert!(cluster.name_shard("a").starts_with("-ERR only a new group"));
    let mut cluster = TwoGateways::new();
    cluster.query("QUEUE SET jobs DEADLETTER failed");
    assert!(cluster.query("CLUSTER ASSIGN a c1 0 16383 -").contains("dead-letter list"));
    let mut cluster = TwoGateways::new();
    assert_eq!(cluster.name_shard("a"), "Ok");
    assert_eq!(code(&cluster.query("SET k 1")), "-CLUSTERDOWN");
}

#[test]
fn layout_gives_each_slot_to_one_shard_and_is_assigned_once() {
    let mut cluster = TwoGateways::new();
    cluster.name_shard("a");
    for layout in [
        "a c1 0 16382 -",
        "a c1 1 16383 -",
        "a c1 0 9 - b 2 9 16383 -",
        "a c1 0 9 - b 2 11 16383 -",
        "a c1 0 9 - a 2 10 16383 -",
        "a c1 0 9 - b c1 10 16383 -",
        "a c1 0 9 - b 2 10 9 - c 3 10 16383 -",
        "a c1 0 65535 -",
        "a c1 0 16383 - b",
    ] {
        let reply = cluster.query(&format!("CLUSTER ASSIGN {layout}"));
        assert!(reply.starts_with("-ERR the layout is invalid"), "{layout}: {reply}");
    }
    assert!(cluster.query("CLUSTER ASSIGN a 7 0 16383 -").contains("does not list this shard"));
    assert_eq!(cluster.query("CLUSTER ASSIGN a c1 0 9 - b 2 10 16383 old"), "Ok");
    assert!(cluster.query("CLUSTER ASSIGN a c1 0 10 - b 2 11 16383 -").contains("another layout"));
    assert_eq!(cluster.query("CLUSTER ASSIGN a c1 0 9 - b 2 10 16383 new"), "Ok");
    assert_eq!(cluster.world.machine.shard().unwrap().shards()[B].nodes, "old");
}

#[test]
fn request_outside_one_owned_slot_changes_nothing() {
    let mut cluster = shard(A);
    assert_eq!(cluster.query("SET b 1"), "Ok");
    let token = cluster.query("FENCE b 1").replace(':', "");
    for (line, expected) in [
        ("SET a 1", "-TRYAGAIN"),
        ("GET a", "-TRYAGAIN"),
        ("BLPOP a 0", "-TRYAGAIN"),
        ("SPUBLISH a hello", "-TRYAGAIN"),
        ("MSET b 2 c 2", "-CROSSSLOT"),
        ("RENAME b c", "-CROSSSLOT"),
        ("ZUNIONSTORE c 1 b", "-CROSSSLOT"),
        ("SORT b STORE c", "-CROSSSLOT"),
        ("JSON.MSET b $ 1 c $ 1", "-CROSSSLOT"),
        (&format!("FENCED b {token} SET c 2"), "-CROSSSLOT"),
        (&format!("FENCED b {token} QUEUE SET q"), "-ERR"),
        ("SWAPDB 0 1", "-ERR"),
        ("EVAL redis.call('del','b');redis.pcall('set','c',2) 1 b", "-ERR"),
        ("EVAL redis.call('del','b');redis.pcall('set','c',2) 0", "-ERR"),
        ("EVAL redis.call('set','c',2) 1 b", "-ERR"),
        ("EVAL redis.call('set','a',2) 0", "-ERR"),
        ("EVAL redis.call('del','b');redis.pcall('swapdb',0,1) 1 b", "-ERR"),
    ] {
        assert_eq!(code(&cluster.query(line)), expected, "{line}");
    }
    let watched = [cluster.world.watch("c")];
    assert_eq!(code(&cluster.exec(local(1), &[], &["DEL b", "SET c 2"])), "-CROSSSLOT");
    assert_eq!(code(&cluster.exec(local(1), &watched, &["DEL b"])), "-CROSSSLOT");
    assert_eq!(code(&cluster.exec(local(1), &[], &["FLUSHALL", "SET a 2"])), "-TRYAGAIN");
    let reply = cluster.exec(local(1), &[], &["GET b", "EVAL redis.call('set','c',2) 0"]);
    assert!(reply.contains("do not hash to the same slot"), "{reply}");
    assert!(cluster.query("EVAL #!lua\tflags=no-cluster\nreturn 0").contains("'no-cluster'"));
    assert_eq!([cluster.query("KEYS *"), cluster.query("GET b")], ["[b]", "1"]);
    assert_eq!(cluster.query("EVAL return(redis.call('incr','{b}undeclared')) 1 b"), ":1");
}

#[test]
fn sort_patterns_stay_in_the_slot_of_the_key() {
    let mut cluster = shard(A);
    cluster.query("RPUSH b 1 2");
    cluster.query("MSET {b}1 9 {b}2 8");
    assert_eq!(cluster.query("SORT b BY {b}* GET # GET {b}*"), "[2 8 1 9]");
    assert_eq!(cluster.query("SORT b BY nosort"), "[1 2]");
    for options in ["BY w*", "BY {c}*", "BY *{b}", "BY {b*}", "GET {b}* GET w*"] {
        assert!(cluster.query(&format!("SORT b {options}")).contains("denied"), "{options}");
    }
}

#[test]
fn once_session_does_not_record_a_refusal() {
    let mut cluster = shard(A);
    assert_eq!(code(&cluster.ask(local(1).once("s", 5), "INCR a")), "-TRYAGAIN");
    assert_eq!(code(&cluster.ask(local(1).once("s", 5), "ONCE KEY a")), "-TRYAGAIN");
    assert_eq!(cluster.ask(local(1).once("s", 1), "INCR b"), ":1");
    assert_eq!(cluster.ask(local(1).once("s", 1), "ONCE KEY b"), ":1");
    assert_eq!(code(&cluster.ask(local(1).once("a", 1), "PUBLISH news 1")), "-TRYAGAIN");
    assert_eq!(cluster.ask(local(1).once("b", 1), "PUBLISH news 1"), ":0");
}

#[test]
fn dead_letter_list_is_in_the_slot_of_its_queue() {
    for queue in ["jobs", "{tag}jobs", "a{b", "a}b", "{}jobs", ""] {
        let slot = slot_of(queue.as_bytes());
        let mut cluster = shard(usize::from(slot / 8192));
        let mut source = shard(A);
        assert_eq!(source.query("QUEUE SET * RETRIES 0"), "Ok");
        assert_eq!(install(&mut cluster.world, &source.world), "Ok");
        let world = &mut cluster.world;
        world.run(0, &[vec![b"RPUSH".to_vec(), queue.into(), b"job".to_vec()]]);
        world.run(0, &[vec![b"BLPOP".to_vec(), queue.into(), b"0".to_vec()]]);
        world.confirm_pops();
        world.entry(&[encode_register(NODE, 2, "")]);
        let (keys, count) = world.machine.keys_of_slot(slot.into(), 1);
        assert_eq!((count, world.machine.key_count(0)), (1, 1), "{queue}");
        assert!(keys[0].ends_with(b":dead"), "{queue}");
    }
    let mut cluster = shard(A);
    for rule in ["jobs:* DEADLETTER dead", "{a}* DEADLETTER {b}dead", "{?}x DEADLETTER {?}dead"] {
        assert_eq!(code(&cluster.query(&format!("QUEUE SET {rule}"))), "-CROSSSLOT", "{rule}");
    }
    assert_eq!(cluster.query("QUEUE SET {a}* DEADLETTER {a}dead"), "Ok");
    assert_eq!(cluster.query("QUEUE SET jobs DEADLETTER {jobs}dead"), "Ok");
}

#[test]
fn feed_on_a_shard_is_local() {
    let mut cluster = shard(A);
    assert!(cluster.query("FEED SET b CHANNELS *").contains("Add LOCAL"));
    assert_eq!(cluster.query("FEED SET b CHANNELS * LOCAL"), "Ok");
    let (_, command) = cluster.world.machine.definitions().next().unwrap();
    assert_eq!(command.last().unwrap(), b"LOCAL");
}

#[test]
fn definitions_change_in_the_first_shard_and_are_copied_in_order() {
    let (mut a, mut b) = (shard(A), shard(B));
    let version = |cluster: &TwoGateways| cluster.world.machine.shard().unwrap().version();
    let mut copies = Vec::new();
    for line in [
        "ACL SETUSER resetchannels bob on",
        "CONFIG SET maxmemory 100mb",
        "CONFIG SET once-window 5",
        "LOAD CONFIG lfu-log-factor 3",
        "QUEUE SET q",
        "QUEUE DEL q",
        "ACL DELUSER bob",
    ] {
        assert_eq!(code(&b.query(line)), "-TRYAGAIN", "{line}");
        let before = version(&a);
        assert!(!a.query(line).starts_with('-') && version(&a) > before, "{line}");
        copies.push(a.world.restored(4096));
    }
    assert_eq!(b.control(&Control::Announce("host:1".into())).replies(), ["Ok"]);
    for (at, expected) in [(4, 4), (1, 4), (6, 6), (5, 6)] {
        assert_eq!(install(&mut b.world, &copies[at]), "Ok");
        let expected = copies[expected].machine.shared_definitions();
        assert_eq!(b.world.machine.shared_definitions(), expected);
    }
    let damaged = DefinitionsCopy { version: 9_000_000_000_000, bytes: "damaged".into() };
    let recorded = b.world.control(&Control::InstallDefinitions(damaged));
    assert_eq!(recorded.replies(), ["-ERR syntax error"]);
    assert_eq!(version(&b), version(&a));
    let values = vec![StartValue { name: "once-window".into(), value: "6".into(), expected: None }];
    let flags = Control::Configure(StartConfig { record: None, values });
    assert_eq!(code(b.world.control(&flags).replies()[0]), "-TRYAGAIN");
    assert_eq!(a.control(&flags).replies(), ["Ok"]);
    assert!(version(&a) > version(&b));
    let large = format!("ACL SETUSER resetchannels {}", "x".repeat(1 << 20));
    assert!(a.query(&large).contains("limit of 1 MiB"));
}
