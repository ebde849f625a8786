//! Writes that applied state answers because they would change nothing. That the log agrees is held by `twins`, for random commands too.

use steadfast_core::base::reply::Reply;
use steadfast_core::commands::FAMILIES;
use steadfast_core::txn::Handler;

use crate::twins::Twins;
use crate::world::words;

/// A state with a key of each kind; `lock` ends after 100 ms.
fn twins() -> Twins {
    let mut twins = Twins::new();
    let lines = "SET lock token PX 100;RPUSH list a;SADD set a b;ZADD zset 1 a;SETBIT bits 9 1;PFADD dense a b;PFDEBUG TODENSE dense";
    lines.split(';').for_each(|line| drop(twins.ask(&words(line))));
    twins
}

fn as_no_op(twins: &Twins, line: &str) -> Option<Reply<'static>> {
    twins.as_no_op(0, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

/// Each command that can be a no-op is taken for one where it is, and the log makes nothing else of it.
#[test]
fn what_changes_nothing_is_answered() {
    let lines = "SET lock other NX PX 5;SETNX list x;DEL no none;UNLINK no;LPOP no;RPOP no;RPOPLPUSH no lock;SPOP no;ZPOPMIN no;ZPOPMAX no;\
                 SADD set b a;SETBIT bits 9 1;SETBIT bits 15 0;PFADD dense b;PFADD dense";
    let mut twins = twins();
    for line in lines.split(';') {
        assert!(as_no_op(&twins, line).is_some(), "{line}");
        twins.ask(&words(line));
    }
    for spec in FAMILIES.iter().flat_map(|family| family.commands) {
        let is_met = lines.split(';').any(|line| line.starts_with(&format!("{} ", spec.name)));
        assert_eq!(matches!(spec.handler, Handler::Unless { .. }), is_met, "{}", spec.name);
    }
}

/// What changes something, is refused, or answers a value is left to the log.
#[test]
fn all_else_goes_through_the_log() {
    let lines = "SET lock token;SET no x NX;SET lock x NX GET;SET lock x NX PX 0;SET lock x NX XX;SET lock NX;SETNX no x;DEL no lock;LPOP list;\
                 LPOP no x;RPOP lock;RPOPLPUSH list no;SPOP set;ZPOPMIN zset;SADD set a c;SADD no a;SADD list a;SETBIT bits 9 0;\
                 SETBIT bits 16 0;SETBIT bits 9 2;SETBIT no 0 0;PFADD dense a c;PFADD no;PFADD lock a";
    let twins = twins();
    for line in lines.split(';') {
        assert_eq!(as_no_op(&twins, line), None, "{line}");
    }
}

/// A lock that is due by the clock keeps nobody out, though the log has not ended it yet.
#[test]
fn a_key_that_is_due_is_left_to_the_log() {
    let mut twins = twins();
    twins.world.now += 99;
    assert_eq!(as_no_op(&twins, "SET lock other NX"), Some(Reply::Nil));
    twins.world.now += 1;
    assert_eq!(as_no_op(&twins, "SET lock other NX"), None);
    assert_eq!(twins.ask(&words("SET lock other NX")), Reply::Ok);
}

/// A look counts neither as a hit nor as a miss, and as a use only if the log has no part in the command.
#[test]
fn a_look_counts_once() {
    let mut twins = twins();
    for line in ["CONFIG SET maxmemory-policy allkeys-lfu lfu-log-factor 0", "SETBIT used 0 1"] {
        assert!(!matches!(twins.ask(&words(line)), Reply::Error(_)), "{line}");
    }
    let frequency = || twins.world.read("OBJECT FREQ used")[1..].parse::<u32>().expect("a number");
    let before = frequency();
    assert_eq!(as_no_op(&twins, "SETBIT used 0 0"), None);
    assert_eq!(frequency(), before);
    let lookups = twins.world.machine.lookups();
    assert!(as_no_op(&twins, "SETBIT used 0 1").is_some() && as_no_op(&twins, "DEL no").is_some());
    assert_eq!(twins.world.machine.lookups(), lookups);
    assert_eq!(frequency(), before + 1);
}
