//! Tests behavior that golden scripts and random commands cannot observe: RESP3 types, cursors over
//! changing data, and commands that must leave no trace.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::ReadOutcome;

use crate::replica_pair::ReplicaPair;
use crate::script::Resp2Reply;
use crate::world::{World, split_args};

/// Checks which replies are maps, sets and pairs in RESP3.
#[test]
fn resp3_reply_types_match_redis() {
    let mut world = World::new();
    for line in ["HSET h f v", "SADD s 1", "SADD w x", "SADD o 1"] {
        world.query(line);
    }
    for (line, shape) in [
        ("HGETALL h", "Map"),
        ("HGETALL missing", "Map"),
        ("HKEYS h", "Array"),
        ("HVALS missing", "Array"),
        ("HMGET h f", "Array"),
        ("HRANDFIELD h", "Bulk"),
        ("HRANDFIELD missing", "Nil"),
        ("HRANDFIELD h 1", "Array"),
        ("HRANDFIELD h 1 WITHVALUES", "Pairs"),
        ("HRANDFIELD missing 1", "Array"),
        ("HSCAN h 0", "Array"),
        ("SMEMBERS s", "Set"),
        ("SMEMBERS missing", "Set"),
        ("SINTER s o", "Set"),
        ("SINTER s missing", "Set"),
        ("SDIFF s o", "Set"),
        ("SUNION s w", "Set"),
        ("SUNION s", "Set"),
        ("SRANDMEMBER s", "Bulk"),
        ("SRANDMEMBER missing", "Nil"),
        ("SRANDMEMBER s 1", "Array"),
        ("SMISMEMBER s 1", "Array"),
    ] {
        let (argv, clock) = (split_args(line), UnixMillis(world.now));
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        let ReadOutcome::Reply(reply) = world.machine.read(0, &argv, clock, 7) else {
            panic!("{line} waits for a stamp");
        };
        assert_eq!(format!("{reply:?}").split('(').next(), Some(shape), "{line}");
    }
    for (line, shape) in [("SPOP s 1", "Set("), ("SPOP missing 1", "Set("), ("SPOP w", "x")] {
        assert!(world.query(line).starts_with(shape), "{line}");
    }
}

/// A scan of a large sorted set returns every member that exists for the whole iteration.
#[test]
fn zscan_returns_every_stable_member() {
    let mut replicas = ReplicaPair::new();
    for number in 0..1000 {
        replicas.query(&split_args(&format!("ZADD z {} m{number}", number % 7)));
    }
    let (mut cursor, mut seen) = (b"0".to_vec(), Vec::new());
    loop {
        let query = [b"ZSCAN".to_vec(), b"z".to_vec(), cursor, b"COUNT".to_vec(), b"30".to_vec()];
        let Reply::Array(step) = replicas.query(&query) else { panic!("a scan returns an array") };
        let [Reply::Bulk(next), Reply::Array(pairs)] = &step[..] else { panic!("{step:?}") };
        assert!(pairs.len() < 200);
        seen.extend(pairs.iter().step_by(2).map(Resp2Reply::from_reply));
        cursor = next.to_vec();
        if cursor == b"0" {
            break;
        }
        let number = seen.len();
        replicas.query(&split_args(&format!("ZADD z {number} late{number}")));
        replicas.query(&split_args(&format!("ZREM z late{number}")));
    }
    seen.sort();
    seen.dedup();
    assert_eq!(seen.len(), 1000);
}

/// RESP3 distinguishes doubles from strings, but golden scripts do not.
#[test]
fn score_reply_types_match_redis() {
    let mut replicas = ReplicaPair::new();
    let mut query = |line: &str| replicas.query(&split_args(line));
    let (bulk, one) = (|text: &str| Reply::bulk_owned(text), Reply::Double(1.0));
    assert_eq!(query("ZADD z INCR 1 a"), one);
    assert_eq!(query("ZADD z 2 b 3 c 4 d 5 e"), Reply::Int(4));
    assert_eq!(query("ZSCORE z a"), one);
    assert_eq!(query("ZMSCORE z a x"), Reply::Array(vec![one.clone(), Reply::Nil]));
    assert_eq!(query("ZINCRBY z 0 a"), one);
    let pairs = Reply::Pairs(vec![(bulk("a"), one.clone())]);
    for line in [
        "ZRANGE z 0 0 WITHSCORES",
        "ZREVRANGE z -1 -1 WITHSCORES",
        "ZRANGEBYSCORE z 1 1 WITHSCORES",
        "ZREVRANGEBYSCORE z 1 1 WITHSCORES",
    ] {
        assert_eq!(query(line), pairs);
    }
    query("ZADD y 1 a");
    for line in ["ZUNION 1 y WITHSCORES", "ZINTER 1 y WITHSCORES", "ZDIFF 1 y WITHSCORES"] {
        assert_eq!(query(line), pairs);
    }
    assert_eq!(query("ZRANDMEMBER y 1 WITHSCORES"), pairs);
    assert_eq!(query("ZRANK z a WITHSCORE"), Reply::Array(vec![Reply::Int(0), one.clone()]));
    assert_eq!(query("ZRANK z x WITHSCORE"), Reply::NilArray);
    assert_eq!(
        query("ZSCAN y 0"),
        Reply::Array(vec![bulk("0"), Reply::Array(vec![bulk("a"), bulk("1")])])
    );
    assert_eq!(query("ZPOPMIN y 5"), pairs);
    assert_eq!(query("ZPOPMIN z"), Reply::Array(vec![bulk("a"), one]));
    let last = Reply::Array(vec![bulk("e"), Reply::Double(5.0)]);
    assert_eq!(query("ZMPOP 1 z MAX"), Reply::Array(vec![bulk("z"), Reply::Array(vec![last])]));
    assert_eq!(query("ZMPOP 1 y MAX"), Reply::NilArray);
    assert_eq!(query("ZPOPMIN y"), Reply::Array(vec![]));
}

/// A command that changes nothing keeps the key's revision, so it does not invalidate a WATCH.
#[test]
fn commands_that_change_nothing_leave_no_trace() {
    let mut replicas = ReplicaPair::new();
    replicas.query(&split_args("ZADD z 1 a 2 b"));
    let token = |pair: &ReplicaPair| pair.world.machine.watch(0, b"z", UnixMillis(pair.world.now));
    let before = token(&replicas);
    for line in [
        "ZADD z 1 a",
        "ZADD z NX 5 a",
        "ZADD z XX 5 c",
        "ZADD z GT 0 a",
        "ZADD z INCR 0 a",
        "ZADD none XX 1 a",
        "ZINCRBY z 0 a",
        "ZREM z c",
        "ZREM none c",
        "ZREMRANGEBYRANK z 5 9",
        "ZREMRANGEBYSCORE z 5 9",
        "ZREMRANGEBYLEX none - +",
        "ZPOPMIN z 0",
        "ZPOPMIN none",
        "ZMPOP 1 none MIN",
        "ZRANGESTORE none z 5 9",
        "ZUNIONSTORE none 1 nothing",
    ] {
        replicas.query(&split_args(line));
        assert_eq!(token(&replicas), before, "{line}");
    }
}

/// Errors that gateways construct start with an uppercase code, like those of the core.
#[test]
fn error_texts_have_a_code() {
    for error in
        [ReplyError::SYNTAX, ReplyError::WRONG_TYPE, ReplyError::NO_SCRIPT, ReplyError::NO_SUCH_KEY]
    {
        let first = error
            .text()
            .split(|byte| *byte == b' ')
            .next()
            .expect("split returns at least one part");
        assert!(first.iter().all(u8::is_ascii_uppercase));
    }
}
