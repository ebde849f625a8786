//! Tests no-op writes, which are answered from the applied state without going through the log.
//! `ReplicaPair` checks that the log would give the same result, including for random commands.

use steadfast_core::base::reply::Reply;
use steadfast_core::commands::FAMILIES;
use steadfast_core::txn::Handler;

use crate::replica_pair::ReplicaPair;
use crate::world::split_args;

/// Returns replicas with a key of each type. `lock` expires after 100 ms.
fn pair() -> ReplicaPair {
    let mut pair = ReplicaPair::new();
    let lines = "SET lock token PX 100;RPUSH list a;SADD set a b;ZADD zset 1 a;SETBIT bits 9 1;PFADD dense a b;PFDEBUG TODENSE dense";
    lines.split(';').for_each(|line| drop(pair.query(&split_args(line))));
    pair
}

fn as_no_op(replicas: &ReplicaPair, line: &str) -> Option<Reply<'static>> {
    replicas.as_no_op(0, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

/// Each command that can be a no-op is detected as one, and has the same result through the log.
#[test]
fn no_op_writes_bypass_the_log() {
    let lines = "SET lock other NX PX 5;SETNX list x;DEL no none;UNLINK no;LPOP no;RPOP no;RPOPLPUSH no lock;SPOP no;ZPOPMIN no;ZPOPMAX no;\
                 SADD set b a;SETBIT bits 9 1;SETBIT bits 15 0;PFADD dense b;PFADD dense";
    let mut replicas = pair();
    for line in lines.split(';') {
        assert!(as_no_op(&replicas, line).is_some(), "{line}");
        replicas.query(&split_args(line));
    }
    for spec in FAMILIES.iter().flat_map(|family| family.commands) {
        let is_covered = lines.split(';').any(|line| line.starts_with(&format!("{} ", spec.name)));
        assert_eq!(
            matches!(spec.handler, Handler::WriteUnlessNoOp { .. }),
            is_covered,
            "{}",
            spec.name
        );
    }
}

/// Commands that change the state, fail or return a value go through the log.
#[test]
fn other_writes_go_through_the_log() {
    let lines = "SET lock token;SET no x NX;SET lock x NX GET;SET lock x NX PX 0;SET lock x NX XX;SET lock NX;SETNX no x;DEL no lock;LPOP list;\
                 LPOP no x;RPOP lock;RPOPLPUSH list no;SPOP set;ZPOPMIN zset;SADD set a c;SADD no a;SADD list a;SETBIT bits 9 0;\
                 SETBIT bits 16 0;SETBIT bits 9 2;SETBIT no 0 0;PFADD dense a c;PFADD no;PFADD lock a";
    let replicas = pair();
    for line in lines.split(';') {
        assert_eq!(as_no_op(&replicas, line), None, "{line}");
    }
}

/// A lock that has expired according to the node's clock must not block a client, even if no log
/// entry has removed it yet.
#[test]
fn expired_key_goes_through_the_log() {
    let mut replicas = pair();
    replicas.world.now += 99;
    assert_eq!(as_no_op(&replicas, "SET lock other NX"), Some(Reply::Nil));
    replicas.world.now += 1;
    assert_eq!(as_no_op(&replicas, "SET lock other NX"), None);
    assert_eq!(replicas.query(&split_args("SET lock other NX")), Reply::Ok);
}

/// The no-op check counts as neither a hit nor a miss. It counts as an access only if the command
/// bypasses the log.
#[test]
fn no_op_check_counts_at_most_one_access() {
    let mut replicas = pair();
    for line in ["CONFIG SET maxmemory-policy allkeys-lfu lfu-log-factor 0", "SETBIT used 0 1"] {
        assert!(!matches!(replicas.query(&split_args(line)), Reply::Error(_)), "{line}");
    }
    let frequency =
        || replicas.world.read("OBJECT FREQ used")[1..].parse::<u32>().expect("a number");
    let before = frequency();
    assert_eq!(as_no_op(&replicas, "SETBIT used 0 0"), None);
    assert_eq!(frequency(), before);
    let lookups = replicas.world.machine.stats().lookups();
    assert!(
        as_no_op(&replicas, "SETBIT used 0 1").is_some() && as_no_op(&replicas, "DEL no").is_some()
    );
    assert_eq!(replicas.world.machine.stats().lookups(), lookups);
    assert_eq!(frequency(), before + 1);
}
