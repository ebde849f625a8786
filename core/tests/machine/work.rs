//! Checks that the work of a request is proportional to its size and to the data that it accesses.
//!
//! The tests use the machine's work counter, never a clock. Some inputs are so large that a
//! quadratic algorithm would not finish.

use proptest::prelude::*;
use steadfast_core::acl::{AclRequest, DenialReason, RuleError, User};
use steadfast_core::base::glob;
use steadfast_core::commands::{TABLE, resolve};
use steadfast_core::entry::push_transaction;
use steadfast_core::rdb;
use steadfast_lua::LuaEngine;

use crate::world::{Argv, CLIENT, NO_LIMIT, TestSandbox, World, split_args};

const TOO_LONG: &str = "-ERR the command would take too long because ";
const TOO_COMPLEX: &str = "-ERR the pattern is too complex";
const BUDGET_EXCEEDED: &str = "-ERR the transaction exceeded its budget";

pub fn lua_world() -> World {
    World::with(TestSandbox::new(|| Box::new(LuaEngine::new())))
}

/// Returns `count` numbered arguments, each preceded by a space: `{prefix}0`, `{prefix}1` and so
/// on.
pub fn numbered(prefix: &str, count: usize) -> String {
    (0..count).map(|number| format!(" {prefix}{number}")).collect::<Vec<_>>().concat()
}

/// Applies `command(0)` to `command(count - 1)` in one entry.
fn run_each(world: &mut World, count: usize, command: impl Fn(usize) -> String) {
    let commands: Vec<Argv> = (0..count).map(|number| split_args(&command(number))).collect();
    assert!(world.run(0, &commands).replies().iter().all(|reply| !reply.starts_with('-')));
}

/// Returns the reply to a command and the instructions that it cost.
pub fn measure(world: &mut World, line: &str) -> (String, u64) {
    let before = world.machine.work_instructions();
    let reply = world.query(line);
    (reply, world.machine.work_instructions() - before)
}

/// Asserts that a command is rejected for `cause` before it has changed any key.
#[track_caller]
fn assert_too_long(world: &mut World, line: &str, cause: &str) {
    let revision = world.machine.revision();
    let reply = world.query(line);
    assert!(reply.starts_with(TOO_LONG) && reply.contains(cause), "{line:.40}: {reply:.200}");
    assert_eq!(world.machine.revision(), revision, "{line:.40}");
}

/// A reference matcher: a star matches any number of bytes, and every other element matches one
/// byte.
fn matches_by_definition(elements: &[&str], subject: &[u8]) -> bool {
    let mut reachable: Vec<bool> = (0..=subject.len()).map(|length| length == 0).collect();
    for element in elements {
        let ends_at = |end: usize| match *element {
            "*" => reachable[..=end].contains(&true),
            _ => {
                end > 0
                    && reachable[end - 1]
                    && glob::matches(element.as_bytes(), &subject[end - 1..end])
            }
        };
        reachable = (0..=subject.len()).map(ends_at).collect();
    }
    reachable[subject.len()]
}

/// Pattern elements without stars, most of which match `a`. Half of the segments are literal.
fn segment() -> impl Strategy<Value = Vec<&'static str>> {
    let literal = [["a"; 20].as_slice(), &["\\a", "\\a", "b", "\\*"]].concat();
    let wildcard = [literal.as_slice(), &["?", "?", "[ab]", "[^b]", "[*-a]", "[\\]a]"]].concat();
    let of = |elements| prop::collection::vec(prop::sample::select(elements), 0..24);
    prop_oneof![of(literal), of(wildcard)]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    /// All of the matcher's search algorithms agree with the reference matcher.
    #[test]
    fn patterns_match_by_the_definition(
        segments in prop::collection::vec(segment(), 1..5),
        subject in prop::collection::vec(prop::sample::select([[b'a'; 20].as_slice(), b"b*"].concat()), 1..120),
        (star_first, star_last) in any::<(bool, bool)>(),
    ) {
        let stars = |is_present: bool| vec!["*"; usize::from(is_present)];
        let elements = [stars(star_first), segments.join(&"*"), stars(star_last)].concat();
        let pattern = elements.concat();
        prop_assert_eq!(glob::matches(pattern.as_bytes(), &subject), matches_by_definition(&elements, &subject), "{}", pattern);
    }
}

/// A backtracking matcher would need 10^11 steps for each of these patterns.
#[test]
fn long_patterns_match_in_linear_time() {
    let mut world = World::new();
    let (key, run) = ("a".repeat(1_000_000), "a".repeat(200_000));
    world.query(&format!("SET {key} 1"));
    let wildcards = format!("*{}b*", "a?".repeat(63));
    for pattern in [format!("*{run}b"), format!("*{run}b*"), format!("*{run}?b"), wildcards] {
        let (reply, work) = measure(&mut world, &format!("KEYS {pattern}"));
        assert!(reply == "[]" && work < 1_000_000, "{pattern:.20}: {reply} after {work}");
    }
    // Each segment with a wildcard is charged for the table that its search builds.
    let (reply, work) = measure(&mut world, &format!("KEYS {}b", "*?".repeat(200_000)));
    assert!(reply == "[]" && work < 30_000_000, "{reply} after {work}");
    world.run_as(9, &format!("PSUBSCRIBE *{run}b* *{run}*"));
    assert_eq!(world.query(&format!("PUBLISH {key} message")), ":1");
}

/// Patterns that can't be matched in linear time are rejected wherever a client can send one.
#[test]
fn complex_patterns_are_rejected() {
    let mut world = World::new();
    ["HSET h f v", "SADD s m", "ZADD z 1 m"].iter().for_each(|line| drop(world.query(line)));
    for pattern in
        [format!("*{}*", "?".repeat(129)), format!("[{}]", "a".repeat(1023)), "*".repeat(1026)]
    {
        for command in [
            "KEYS",
            "SCAN 0 MATCH",
            "HSCAN h 0 MATCH",
            "SSCAN s 0 MATCH",
            "ZSCAN z 0 MATCH",
            "PSUBSCRIBE",
            "PUBSUB CHANNELS",
            "PUBSUB SHARDCHANNELS",
            "FUNCTION LIST LIBRARYNAME",
        ] {
            let reply = world.query(&format!("{command} {pattern}"));
            assert!(reply.starts_with(TOO_COMPLEX), "{command} {pattern:.10}: {reply}");
        }
        for sign in ["~", "&"] {
            let outcome =
                User::new(false).set(format!("{sign}{pattern}").as_bytes(), false, &TABLE);
            assert_eq!(outcome, Err(RuleError::PatternTooComplex));
        }
    }
    for pattern in
        [format!("*{}*", "[0-9a-f]".repeat(128)), "?".repeat(5000) + "*" + &"?".repeat(5000)]
    {
        assert_eq!(glob::check(pattern.as_bytes()), Ok(()));
    }
}

/// Naming one large key many times is rejected, but a few repetitions work as in Redis.
#[test]
fn repeated_keys_are_limited() {
    let mut world = World::new();
    world.query(&format!("SADD s{}", numbered("member", 5000)));
    world.query(&format!("ZADD z{}", numbered("1 member", 5000)));
    world.query(&format!("PFADD p{}", numbered("member", 5000)));
    world.query("SETRANGE b 100000 x");
    let count = 100_000;
    for (command, key) in [
        ("SUNION", " s"),
        ("SUNIONSTORE to", " s"),
        ("SINTERSTORE to", " s"),
        ("SDIFFSTORE to", " s"),
        ("SUNIONCARD 100000", " s"),
        ("ZUNIONSTORE to 100000", " z"),
        ("ZINTERSTORE to 100000", " z"),
        ("ZINTERCARD 100000", " s"),
        ("ZDIFF 100000", " z"),
        ("BITOP XOR to", " b"),
        ("PFCOUNT", " p"),
        ("PFMERGE to", " p"),
    ] {
        assert_too_long(
            &mut world,
            &format!("{command}{}", key.repeat(count)),
            "repeats the same keys",
        );
    }
    assert_eq!(world.query(&format!("ZUNIONSTORE to 10{}", " z".repeat(10))), ":5000");
    assert_eq!(world.query("ZSCORE to member1"), "Double(10.0)");
}

/// With one large operand and many small ones, the cost is the sum of their sizes, not the product.
#[test]
fn many_small_operands_cost_their_sum() {
    let mut world = World::new();
    world.query(&format!("SADD s{}", numbered("m", 5000)));
    world.query("SETRANGE bits 100000 x");
    run_each(&mut world, 2000, |number| format!("SADD s{number} m{number} other"));
    run_each(&mut world, 2000, |number| format!("SET b{number} x"));
    let (sets, strings) = (numbered("s", 2000), numbered("b", 2000));
    for (line, expected) in [
        (format!("ZDIFFSTORE to 2001 s{sets}"), ":3000"),
        (format!("SDIFFCARD 2001 s{sets}"), ":3000"),
        (format!("BITOP OR or bits{strings}"), ":100001"),
        (format!("BITOP AND and bits{strings}"), ":100001"),
    ] {
        let (reply, work) = measure(&mut world, &line);
        assert!(reply == expected && work < 2_000_000, "{line:.20}: {reply} after {work}");
    }
    assert_eq!([world.query("BITCOUNT or"), world.query("BITCOUNT and")], [":8", ":0"]);
    world.query(&format!("SADD long {}", "m".repeat(4_000_000)));
    assert_too_long(&mut world, &format!("SDIFFSTORE to long{sets}"), "long members");
}

/// The cost of undoing an edit depends on the size of the edit, not of the string.
#[test]
fn undoing_small_edits_is_cheap() {
    let mut world = World::new();
    world.query("SETRANGE bits 4000000 x");
    let mut untouched = world.restored(1 << 20);
    let edits =
        (0..300).map(|number| format!("SETBIT bits {} 1;APPEND bits more;", number * 99_991));
    let script = edits.collect::<Vec<_>>().concat() + "SETRANGE bits 4100000 y;!panic";
    let before = world.machine.work_instructions();
    assert!(world.script(&script).starts_with("-ERR internal error"));
    let work = world.machine.work_instructions() - before;
    assert!(work < 5_000_000, "{work}");
    untouched.query("GET nosuch");
    assert_eq!(world.machine.digest(), untouched.machine.digest());
}

/// For BITFIELD, the product of the operation count and the key length is limited.
#[test]
fn bitfield_limits_operations_on_a_long_key() {
    let line = format!("BITFIELD {}{}", "k".repeat(1_000_000), " INCRBY u8 0 1".repeat(10_000));
    assert_too_long(&mut World::new(), &line, "long key");
}

/// SORT limits two products: element count × pattern size, and element count × length of a shared
/// weight.
#[test]
fn sort_limits_its_patterns() {
    let mut world = World::new();
    world.query(&format!("RPUSH l{}", " 1".repeat(10_000)));
    world.query(&format!("SET w1 {}", "0".repeat(100_000)));
    assert_too_long(
        &mut world,
        &format!("SORT l{} STORE to", " GET x*".repeat(1000)),
        "many or long patterns",
    );
    assert_too_long(
        &mut world,
        &format!("SORT l BY {}* STORE to", "x".repeat(100_000)),
        "many or long patterns",
    );
    assert_too_long(&mut world, "SORT l BY w* STORE to", "same long weight");
    assert_too_long(&mut world, "SORT l BY w* ALPHA STORE to", "same long weight");
    assert_eq!(world.query("SORT l BY x* GET # GET y* STORE to"), ":20000");
}

/// Stream commands limit two products: entries × consumer groups, and streams × name length.
#[test]
fn streams_limit_their_groups() {
    let mut world = World::new();
    run_each(&mut world, 4000, |number| format!("XADD q 1-{number} f v"));
    run_each(&mut world, 4000, |number| format!("XGROUP CREATE q g{number} $"));
    let ids = numbered("1-", 4000);
    for line in [
        format!("XDELEX q DELREF IDS 4000{ids}"),
        format!("XACKDEL q g1 ACKED IDS 4000{ids}"),
        "XTRIM q MAXLEN 0 DELREF".to_owned(),
        "XADD q ACKED MINID 2 * f v".to_owned(),
    ] {
        assert_too_long(&mut world, &line, "many consumer groups");
    }
    let (reply, work) = measure(&mut world, &format!("XDELEX q KEEPREF IDS 4000{ids}"));
    assert!(reply.starts_with("[:1 :1") && work < 1_000_000, "{reply:.20} after {work}");
    world.query("XGROUP CREATE small g $ MKSTREAM");
    let streams = " small".repeat(1000) + &" >".repeat(1000);
    let line = format!("XREADGROUP GROUP g {} STREAMS{streams}", "c".repeat(1_000_000));
    assert_too_long(&mut world, &line, "long names");
}

/// Returns a stream payload with one listpack, in which `entries` entries share a field name of
/// 100,000 bytes.
fn payload_with_shared_name(entries: u16) -> Vec<u8> {
    let number = |value: u16| [&[0xF1][..], &value.to_le_bytes(), &[3]].concat();
    let length = |value: usize| [&[0x80][..], &(value as u32).to_be_bytes()].concat();
    let name = [&[0xF0][..], &100_000_u32.to_le_bytes(), &vec![b'n'; 100_000], &[0x06, 0x8D, 0xA5]]
        .concat();
    let mut items = [number(entries), number(0), number(1), name, number(0)].concat();
    (1..=entries).for_each(|id| items.extend([2, id, 0, 7, 4].map(number).concat()));
    let listpack =
        [&(items.len() as u32 + 7).to_le_bytes()[..], &[0xFF; 2], &items, &[0xFF]].concat();
    let count = length(entries.into());
    let mut payload =
        [&[15, 1, 16][..], &[0; 16], &length(listpack.len()), &listpack, &count, &count, &[0, 0]]
            .concat();
    rdb::append_footer(&mut payload, 10);
    payload
}

/// RESTORE limits how many times a short payload can make the server process a long field
/// name.
#[test]
fn restore_limits_shared_field_names() {
    let mut world = World::new();
    for (entries, expected) in [(100, "Ok"), (3000, "-ERR Bad data format")] {
        let command = [
            split_args("RESTORE q 0"),
            vec![payload_with_shared_name(entries)],
            split_args("REPLACE"),
        ]
        .concat();
        assert_eq!(world.run(0, &[command]).replies(), [expected]);
    }
}

/// A client that waits for many keys is retried once after a request, not once for each key.
#[test]
fn a_waiter_is_retried_once_for_all_its_keys() {
    let mut world = World::new();
    let blocking_read =
        format!("XREAD BLOCK 0 STREAMS{}{}", numbered("q", 1000), " 5".repeat(1000));
    assert_eq!(world.run_as(9, &blocking_read).blocked.len(), 1);
    let adds: Vec<_> =
        (0..1000).map(|number| (0, split_args(&format!("XADD q{number} 1 f v")))).collect();
    let before = world.machine.work_instructions();
    world.exec(&[], &adds);
    let work = world.machine.work_instructions() - before;
    assert!(work < 2_000_000, "{work}");
    assert_eq!(world.run_as(8, "XADD q999 6 f v").served.len(), 1);
}

/// With many pattern subscriptions, there are limits on the number of keys that one command can
/// send notifications for, and on the length of a channel name.
#[test]
fn many_pattern_subscriptions_limit_one_command() {
    let mut world = World::new();
    world.run_as(9, &format!("PSUBSCRIBE{}", numbered("*x*", 10_000)));
    assert_too_long(
        &mut world,
        &format!("PUBLISH {} message", "c".repeat(100_000)),
        "pattern subscriptions",
    );
    let many_keys = format!("MSET{}", numbered("key ", 2000));
    assert_eq!(world.query(&many_keys), "Ok");
    world.query("FT.CREATE index SCHEMA n NUMERIC");
    run_each(&mut world, 2000, |number| format!("HSET hash{number} n 1"));
    world.query("CONFIG SET notify-keyspace-events KEA");
    assert_too_long(&mut world, "FT.DROPINDEX index DD", "pattern subscriptions");
    assert_too_long(&mut world, &many_keys, "pattern subscriptions");
    assert_eq!(world.run_as(8, "SET x1 v").messages.len(), 1);
}

/// The number of rules per user is limited. So is the product of the user's pattern count and the
/// number of keys in a command.
#[test]
fn acl_rules_are_limited() {
    let mut world = World::new();
    assert_too_long(
        &mut world,
        &format!("ACL SETUSER resetchannels u{}", numbered("~k", 100_000)),
        "too many rules",
    );
    let reply = world.query(&format!("ACL SETUSER resetchannels u{}", numbered("~k", 4097)));
    assert!(reply.contains("'~k4096': A user may have at most 4096 rules"), "{reply}");
    assert_eq!(
        world.query(&format!("ACL SETUSER resetchannels u +@all{}", numbered("~k", 4096))),
        "Ok"
    );
    let user = world.machine.users().get(b"u").expect("the user was created");
    for (keys, expected) in [(100, Ok(())), (100_000, Err(DenialReason::TooMuchWork))] {
        let argv = [vec![&b"DEL"[..]], vec![&b"k4095"[..]; keys]].concat();
        let spec = resolve(&argv).expect("DEL is a command");
        assert_eq!(user.check(&AclRequest::new(spec, &argv)), expected);
    }
}

/// Short but slow commands are charged, so that the budget of a script or transaction stops a loop
/// of them.
#[test]
fn hidden_loops_are_counted() {
    let mut world = World::new();
    world.query(&format!("RPUSH l x x{}", numbered("e", 20_000)));
    world.query(&format!("RPUSH long {}", "e".repeat(2_000_000)));
    world.query(&format!("RPUSH renumbered a b c d {}", "e".repeat(2_000_000)));
    world.query(&format!("SADD members {}", "m".repeat(2_000_000)));
    for line in [
        "LINSERT renumbered AFTER d x",
        "LREM renumbered 1 x",
        "SINTERCARD 2 members members",
        "ZINTERCARD 2 members members",
        "LREM l 2 x",
        "LINSERT long AFTER nosuch x",
        "INCRBYFLOAT a 1e4900",
        "HINCRBYFLOAT b f 1e4900",
        "INCREX c BYFLOAT 1e4900",
    ] {
        let (reply, work) = measure(&mut world, line);
        assert!(!reply.starts_with('-') && work > 100_000, "{line}: {reply:.40} after {work}");
    }
}

/// Applies a transaction without building its reply, like a node that is not the client's gateway.
fn exec_on_another_node(world: &mut World, calls: &[(u16, Argv)]) {
    let mut batch = Vec::new();
    push_transaction(&mut batch, CLIENT, NO_LIMIT, &[], calls);
    world.muted = true;
    let proposal = world.proposal(&batch);
    world.entry(&[proposal]);
    world.muted = false;
}

/// Repeats `commands` and an INCR `times` times in a transaction, on the gateway and on a second
/// replica that was restored from a snapshot. Asserts that both end in the same state. Returns the
/// reply and the number of INCRs that were applied.
fn repeat_in_transaction(world: &mut World, commands: &[Argv], times: usize) -> (String, usize) {
    let mut replica = world.restored(1000);
    let round = commands.iter().cloned().chain([split_args("INCR rounds")]);
    let calls: Vec<_> =
        round.cycle().take(times * (commands.len() + 1)).map(|command| (0, command)).collect();
    let reply = world.exec(&[], &calls);
    exec_on_another_node(&mut replica, &calls);
    assert_eq!(world.machine.digest(), replica.machine.digest());
    let rounds = world.read("GET rounds").parse().unwrap_or(0);
    world.query("DEL rounds");
    (reply, rounds)
}

pub fn eval(body: &str) -> Argv {
    vec![b"EVAL".to_vec(), body.into(), b"0".to_vec()]
}

/// Reads in a transaction have their own budget. Only the gateway runs them, so the writes must all
/// be applied even if that budget runs out.
#[test]
fn reads_of_a_transaction_never_stop_its_writes() {
    // SCAN is charged for all hash slots, but returns immediately in an empty database.
    let mut world = World::new();
    let members = (0..1000).map(|number| format!(" {number}")).collect::<Vec<_>>().concat();
    world.query(&format!("SADD set{members}"));
    let mut replica = world.restored(1000);
    let mut calls = vec![(1, split_args("SCAN 0")); 80_000];
    calls.push((0, split_args("SPOP set"))); // its seed must not depend on which reads were rejected
    calls.push((0, split_args("INCR rounds")));
    let reply = world.exec(&[], &calls);
    assert!(
        reply.starts_with("[[0 []]")
            && reply.contains("-ERR the reads of the transaction")
            && reply.ends_with(" :1]"),
        "{reply:.100}"
    );
    exec_on_another_node(&mut replica, &calls);
    assert_eq!(world.machine.digest(), replica.machine.digest());
}

/// All replicas make the same commit or rollback decision, even if they run short scripts in
/// different ways.
#[test]
fn replicas_agree_on_the_work_of_a_transaction() {
    let mut world = lua_world();
    // After an error, the gateway's engine runs this script in the interpreter. The restored
    // replica's engine does not.
    let short = eval("return redis.call('GET', 'string')");
    world.query("RPUSH string x");
    world.run(0, std::slice::from_ref(&short));
    world.query("DEL string");
    let long = eval("redis.call('SELECT', 1) for i = 1, 1000 do redis.call('SCAN', 0) end");
    let commands = [short, long];
    assert_eq!(repeat_in_transaction(&mut world, &commands, 50).1, 50);
    let (reply, rounds) = repeat_in_transaction(&mut world, &commands, 70);
    assert!(reply.starts_with(BUDGET_EXCEEDED) && rounds == 0, "{rounds}");
}

/// Each script has its own budget, so the transaction must add up the work of all its scripts,
/// including those that were stopped.
#[test]
fn a_transaction_counts_its_scripts() {
    let mut world = lua_world();
    let (reply, work) = measure(&mut world, "EVAL for\ti=1,1e6\tdo\tend 0");
    assert!(reply == "Nil" && work >= 1_000_000, "{reply} after {work}");
    let stopped = eval("redis.call('SELECT', 1) while true do redis.call('SCAN', 0) end");
    let (reply, rounds) = repeat_in_transaction(&mut world, &[stopped], 100);
    assert!(reply.starts_with(BUDGET_EXCEEDED) && rounds == 0, "{rounds}");
}

/// The more data a transaction accesses, the more work it may do.
#[test]
fn the_budget_of_a_transaction_grows_with_its_data() {
    let rounds_with = |bytes: usize| {
        let mut world = lua_world();
        world.query(&format!("SETRANGE data {bytes} x"));
        let long = eval("redis.call('SELECT', 1) for i = 1, 1000 do redis.call('SCAN', 0) end");
        repeat_in_transaction(&mut world, &[long, split_args("STRLEN data")], 70).1
    };
    assert_eq!((rounds_with(1), rounds_with(20_000_000)), (0, 70));
}

/// Otherwise a script could decode a payload again and again for little more than its length.
#[test]
fn restore_counts_the_work_of_a_value_that_is_not_stored() {
    const ELEMENTS: usize = 5000;
    let mut world = lua_world();
    let mut work = |is_valid: bool| {
        let script = format!(
            "return redis.pcall('RESTORE', 'copy', {}, redis.call('DUMP', KEYS[1]), 'ABSTTL')",
            if is_valid { 1 } else { -1 }
        );
        [
            format!("RPUSH key{}", numbered("", ELEMENTS)),
            format!("SADD key{}", numbered("", ELEMENTS)),
            format!("HSET key{}", numbered("", 2 * ELEMENTS)),
            format!("ZADD key{}", numbered("", 2 * ELEMENTS)),
            format!("XADD key *{}", numbered("", 2 * ELEMENTS)),
            format!("JSON.SET key $ [{}0]", "0,".repeat(ELEMENTS)),
        ]
        .map(|create| {
            world.query("DEL key");
            world.query(&create);
            let before = world.machine.work_instructions();
            let command = ["EVAL", &script, "1", "key"].map(|arg| arg.as_bytes().to_vec());
            assert_eq!(world.run(0, &[command.to_vec()]).replies()[0].starts_with('-'), !is_valid);
            world.machine.work_instructions() - before
        })
    };
    // An invalid TTL ends the command before it decodes the payload.
    for (decoded, rejected) in work(true).into_iter().zip(work(false)) {
        assert!(decoded > rejected + 8 * ELEMENTS as u64, "{decoded} and {rejected} instructions");
    }
}
