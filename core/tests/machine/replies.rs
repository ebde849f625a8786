//! What neither golden scripts nor random commands tell apart: types that only RESP3 has, cursors over what changes, and commands that
//! change nothing and must leave no trace.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::ReadOutcome;

use crate::script::Answer;
use crate::twins::Twins;
use crate::world::{World, words};

/// Which replies are maps, sets and pairs, as RESP3 shows them.
#[test]
fn replies_have_the_shape_that_redis_gives_them() {
    let mut world = World::new();
    for line in ["HSET h f v", "SADD s 1", "SADD w x", "SADD o 1"] {
        world.say(line);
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
        let (argv, clock) = (words(line), UnixMillis(world.now));
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        let ReadOutcome::Reply(reply) = world.machine.read(0, &argv, clock, 7) else {
            panic!("{line} waits");
        };
        assert_eq!(format!("{reply:?}").split('(').next(), Some(shape), "{line}");
    }
    for (line, shape) in [("SPOP s 1", "Set("), ("SPOP missing 1", "Set("), ("SPOP w", "x")] {
        assert!(world.say(line).starts_with(shape), "{line}");
    }
}

/// A cursor shows every member that stays once, in large sorted sets too.
#[test]
fn a_scan_shows_everything_once() {
    let mut twins = Twins::new();
    for number in 0..1000 {
        twins.ask(&words(&format!("ZADD z {} m{number}", number % 7)));
    }
    let (mut cursor, mut seen) = (b"0".to_vec(), Vec::new());
    loop {
        let ask = [b"ZSCAN".to_vec(), b"z".to_vec(), cursor, b"COUNT".to_vec(), b"30".to_vec()];
        let Reply::Array(step) = twins.ask(&ask) else { panic!("a scan is an array") };
        let [Reply::Bulk(next), Reply::Array(pairs)] = &step[..] else { panic!("{step:?}") };
        assert!(pairs.len() < 200);
        seen.extend(pairs.iter().step_by(2).map(Answer::of));
        cursor = next.to_vec();
        if cursor == b"0" {
            break;
        }
        let number = seen.len();
        twins.ask(&words(&format!("ZADD z {number} late{number}")));
        twins.ask(&words(&format!("ZREM z late{number}")));
    }
    seen.sort();
    seen.dedup();
    assert_eq!(seen.len(), 1000);
}

/// What RESP3 tells apart and golden scripts do not.
#[test]
fn scores_are_doubles_where_redis_has_them() {
    let mut twins = Twins::new();
    let mut ask = |line: &str| twins.ask(&words(line));
    let (bulk, one) = (|text: &str| Reply::bulk_owned(text), Reply::Double(1.0));
    assert_eq!(ask("ZADD z INCR 1 a"), one);
    assert_eq!(ask("ZADD z 2 b 3 c 4 d 5 e"), Reply::Int(4));
    assert_eq!(ask("ZSCORE z a"), one);
    assert_eq!(ask("ZMSCORE z a x"), Reply::Array(vec![one.clone(), Reply::Nil]));
    assert_eq!(ask("ZINCRBY z 0 a"), one);
    let pairs = Reply::Pairs(vec![(bulk("a"), one.clone())]);
    for line in [
        "ZRANGE z 0 0 WITHSCORES",
        "ZREVRANGE z -1 -1 WITHSCORES",
        "ZRANGEBYSCORE z 1 1 WITHSCORES",
        "ZREVRANGEBYSCORE z 1 1 WITHSCORES",
    ] {
        assert_eq!(ask(line), pairs);
    }
    ask("ZADD y 1 a");
    for line in ["ZUNION 1 y WITHSCORES", "ZINTER 1 y WITHSCORES", "ZDIFF 1 y WITHSCORES"] {
        assert_eq!(ask(line), pairs);
    }
    assert_eq!(ask("ZRANDMEMBER y 1 WITHSCORES"), pairs);
    assert_eq!(ask("ZRANK z a WITHSCORE"), Reply::Array(vec![Reply::Int(0), one.clone()]));
    assert_eq!(ask("ZRANK z x WITHSCORE"), Reply::NilArray);
    assert_eq!(
        ask("ZSCAN y 0"),
        Reply::Array(vec![bulk("0"), Reply::Array(vec![bulk("a"), bulk("1")])])
    );
    assert_eq!(ask("ZPOPMIN y 5"), pairs);
    assert_eq!(ask("ZPOPMIN z"), Reply::Array(vec![bulk("a"), one]));
    let last = Reply::Array(vec![bulk("e"), Reply::Double(5.0)]);
    assert_eq!(ask("ZMPOP 1 z MAX"), Reply::Array(vec![bulk("z"), Reply::Array(vec![last])]));
    assert_eq!(ask("ZMPOP 1 y MAX"), Reply::NilArray);
    assert_eq!(ask("ZPOPMIN y"), Reply::Array(vec![]));
}

/// What changes nothing leaves the revision alone, so that WATCH does not see it.
#[test]
fn commands_that_change_nothing_leave_no_trace() {
    let mut twins = Twins::new();
    twins.ask(&words("ZADD z 1 a 2 b"));
    let token = |twins: &Twins| twins.world.machine.watch(0, b"z", UnixMillis(twins.world.now));
    let before = token(&twins);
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
        twins.ask(&words(line));
        assert_eq!(token(&twins), before, "{line}");
    }
}

/// The errors that only the gateway makes are spelled as the core's are.
#[test]
fn error_texts_have_a_code() {
    for error in
        [ReplyError::SYNTAX, ReplyError::WRONG_TYPE, ReplyError::NO_SCRIPT, ReplyError::NO_SUCH_KEY]
    {
        let first =
            error.text().split(|byte| *byte == b' ').next().expect("split answers one at least");
        assert!(first.iter().all(u8::is_ascii_uppercase));
    }
}
