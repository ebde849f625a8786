//! Moves slots between two state machines. The test takes the place of the source's leader.

use steadfast_core::base::key_hash::slot_of;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::{
    RequestBody, SEMANTICS_LEVEL, decode_whole_batch, encode_bootstrap, encode_level,
    encode_register,
};
use steadfast_core::machine::control::{Control, DefinitionsCopy};
use steadfast_core::machine::{
    ReadContext, SearchOutcome, SearchScope, StepLimits, SteppedSearch, covers_all_slots,
};
use steadfast_core::shard::steps::{
    Abort, Discard, MoveFailure, MoveStep, Repair, Stage, TakeSlots,
};
use steadfast_core::shard::{Batch, BatchPhase, Layout, Shard, ShardState};
use steadfast_lua::LuaEngine;

use crate::two_gateways::{TwoGateways, code, local, served};
use crate::world::{NODE, Recorded, TestSandbox, World};

/// The keys with the hash tag `{b}` are in this slot, and `c` is in another slot of the first shard.
const SLOT: u16 = 3300;
/// A time at which log time determines the revision.
const NOW: u64 = 1_800_000_000_000;
const FREEZE: MoveStep = MoveStep::Freeze(());
const REPAIR: MoveStep = MoveStep::Repair(Repair { revision: 0, open_number: 0 });
const HOUR_MS: u64 = 3_600_000;

fn world<const ID: u128>() -> World {
    let sandbox = TestSandbox::new(|| Box::new(LuaEngine::new()));
    let mut world = World { now: NOW, sandbox, ..World::empty() };
    let bootstrap = encode_bootstrap(ID, [ID as u64, 5], &[], &[]);
    world.entry(&[bootstrap, encode_level(SEMANTICS_LEVEL), encode_register(NODE, 1, "")]);
    world
}

/// Returns the shards `a` and `b`. The first owns [`SLOT`].
fn shards() -> (TwoGateways, TwoGateways) {
    assert_eq!(slot_of(b"b"), SLOT);
    let assign = |name: &str, mut shard: TwoGateways| {
        assert_eq!(shard.name_shard(name), "Ok");
        assert_eq!(shard.query("CLUSTER ASSIGN a a 0 8191 - b b 8192 16383 -"), "Ok");
        shard
    };
    (assign("a", TwoGateways::of(world::<0xA>)), assign("b", TwoGateways::of(world::<0xB>)))
}

fn layout(shard: &TwoGateways) -> &Layout {
    shard.world.machine.shard().expect("the group is a shard")
}

fn step(shard: &mut TwoGateways, step: MoveStep) -> Recorded {
    shard.control(&step.into())
}

fn ask(shard: &mut TwoGateways, step: MoveStep) -> String {
    shard.control(&step.into()).replies().concat()
}

fn plan(source: &mut TwoGateways, slots: &str) {
    let target = if layout(source).name() == "a" { "b" } else { "a" };
    assert_eq!(source.query(&format!("CLUSTER MOVESLOTS {target} {slots}")), "Ok");
}

/// A frozen batch with its data, which a late step may still carry.
struct Frozen(Batch, Vec<u8>);

impl Frozen {
    fn of(source: &TwoGateways) -> Option<Self> {
        Some(Self(layout(source).outgoing()?, source.world.machine.outgoing_batch()?.to_vec()))
    }

    fn stage_part(&self, target: &mut TwoGateways, start: usize, end: usize) -> String {
        let bytes = self.1[start..end].to_vec().into();
        ask(target, MoveStep::Stage(Stage { batch: self.0, offset: start as u64, bytes }))
    }

    fn stage(&self, target: &mut TwoGateways) -> String {
        self.stage_part(target, 0, self.1.len())
    }

    fn activate(&self, target: &mut TwoGateways) -> String {
        ask(target, MoveStep::Activate(self.0))
    }

    /// Runs a step on the source that takes only the number of the batch.
    fn run(&self, source: &mut TwoGateways, kind: fn(u64) -> MoveStep) -> Recorded {
        step(source, kind(self.0.number))
    }

    fn abort(&self, source: &mut TwoGateways, failure: MoveFailure) {
        step(source, MoveStep::Abort(Abort { number: self.0.number, failure: failure.into() }));
    }

    fn discard(&self, target: &mut TwoGateways) {
        let Batch { source, number, .. } = self.0;
        assert_eq!(ask(target, MoveStep::Discard(Discard { source, number })), "Ok");
    }

    fn complete(&self, source: &mut TwoGateways, target: &mut TwoGateways) -> Recorded {
        assert_eq!(self.stage(target), "Ok");
        self.run(source, MoveStep::Commit);
        assert_eq!(self.activate(target), "Ok");
        self.run(source, MoveStep::Finish)
    }
}

fn freeze(source: &mut TwoGateways) -> Frozen {
    plan(source, &SLOT.to_string());
    assert_eq!(ask(source, FREEZE), "Ok");
    Frozen::of(source).expect("a batch is frozen")
}

/// Runs the source's plan to its end, and returns the number of batches.
fn run_plan(source: &mut TwoGateways, target: &mut TwoGateways) -> usize {
    let mut batches = 0;
    while layout(source).plan().is_some_and(|plan| plan.is_running) {
        assert_eq!(ask(source, FREEZE), "Ok");
        batches += Frozen::of(source).map(|it| it.complete(source, target)).iter().count();
    }
    batches
}

fn move_slot(source: &mut TwoGateways, target: &mut TwoGateways) {
    plan(source, &SLOT.to_string());
    assert_eq!(run_plan(source, target), 1);
}

fn copy_definitions(from: &TwoGateways, to: &mut TwoGateways) {
    let copy = from.world.machine.shared_definitions();
    let copy = DefinitionsCopy { version: copy.version, bytes: copy.bytes.into() };
    to.control(&Control::InstallDefinitions(copy));
}

fn merge(to: &mut TwoGateways, from: &TwoGateways) -> String {
    to.control(&Control::MergeLayout(layout(from).encode().into())).replies().concat()
}

/// Attaches a recovered shard with what `others` know, and returns the reply.
fn replace(shard: &mut TwoGateways, others: &[&TwoGateways]) -> String {
    let layouts: Vec<_> = others.iter().map(|it| layout(it)).chain([layout(shard)]).collect();
    let id = format!("{:x}", shard.world.machine.cluster_id());
    let group = Shard::parse(layout(shard).name().as_bytes(), id.as_bytes(), b"-")
        .expect("the id is valid");
    let replaced = Layout::combine(&layouts)
        .and_then(|it| it.with_groups(&[group], NOW))
        .expect("the layouts agree");
    let is_only = replaced.members().count() == 1;
    let replaced = if is_only { replaced.in_new_deployment() } else { replaced };
    shard.send_argv(local(99), 0, &[b"CLUSTER", b"REPLACE", &replaced.encode()]).replies().concat()
}

fn take_slots(shard: &mut TwoGateways, lost: u32) -> String {
    ask(shard, MoveStep::TakeSlots(TakeSlots { lost, revision: 0 }))
}

fn repair(shard: &mut TwoGateways, other: &mut TwoGateways) {
    if layout(shard).is_detached() {
        assert_eq!([replace(shard, &[]), merge(other, shard)], ["Ok"; 2]);
    }
    let source = layout(shard).local_index().expect("the shard has joined");
    let number = layout(other).last_batch_of(source).max(shard.world.now);
    assert_eq!(ask(other, MoveStep::Discard(Discard { source: source as u32, number })), "Ok");
    assert_eq!(merge(shard, other), "Ok");
    let open_number = layout(other).outgoing().map_or(0, |batch| batch.number);
    let revision = other.world.machine.revision_max();
    assert_eq!(ask(shard, MoveStep::Repair(Repair { revision, open_number })), "Ok");
}

fn token(shard: &mut TwoGateways, key: &str) -> u64 {
    shard.query(&format!("FENCE {key} holder"))[1..].parse().expect("the lock is held")
}

const WRITES: [&str; 14] = [
    "SET {b}lock holder NX PX 5000",
    "SET {b}number 12",
    "RPUSH {b}list x y",
    "SADD {b}set 1 2",
    "ZADD {b}zset 1.5 x inf y",
    "HSET {b}hash x 1 y 2",
    "HPEXPIRE {b}hash 7000 FIELDS 1 x",
    "JSON.SET {b}json $ {\"x\":[1,2.5,null]}",
    "XADD {b}stream 1-1 x y",
    "XGROUP CREATE {b}stream group 0",
    "XGROUP CREATECONSUMER {b}stream group idle",
    "XREADGROUP GROUP group busy STREAMS {b}stream >",
    "CL.THROTTLE {b}rate 0 1 60",
    "SET c stays",
];
const READS: [&str; 14] = [
    "PTTL {b}lock",
    "FENCE {b}lock holder",
    "GET {b}number",
    "PTTL {b}number",
    "LRANGE {b}list 0 -1",
    "SMEMBERS {b}set",
    "ZRANGE {b}zset 0 -1 WITHSCORES",
    "HGETALL {b}hash",
    "HPTTL {b}hash FIELDS 2 x y",
    "JSON.GET {b}json",
    "XRANGE {b}stream - +",
    "XINFO CONSUMERS {b}stream group",
    "XPENDING {b}stream group - + 9",
    "CL.THROTTLE {b}rate 0 1 60",
];

#[test]
fn keys_keep_their_values_times_and_tokens_whichever_clock_is_ahead() {
    for (source_lead, target_lead) in [(HOUR_MS, 0), (0, HOUR_MS)] {
        let (mut source, mut target) = shards();
        source.advance(source_lead);
        source.query(&format!("FENCEFLOOR {}", source.world.machine.revision_max()));
        target.advance(target_lead);
        WRITES.iter().for_each(|line| assert!(!source.query(line).starts_with('-'), "{line}"));
        source.send_argv(local(1), 3, &[b"SET", b"b", b"third"]);
        source.advance(100);
        let (expected, first) = (READS.map(|it| source.query(it)), token(&mut source, "{b}lock"));

        move_slot(&mut source, &mut target);
        assert_eq!(READS.map(|line| target.query(line)), expected);
        assert_eq!(target.send_argv(local(1), 3, &[b"GET", b"b"]).replies(), ["third"]);
        assert!(target.world.machine.lock_like_bytes() > 0);
        assert_eq!(
            [source.query("KEYS *"), code(&source.query("GET b")).into()],
            ["[c]", "-TRYAGAIN"]
        );
        target.advance(4900);
        assert_eq!(target.query("SET {b}lock holder NX PX 5000"), "Ok");
        let second = token(&mut target, "{b}lock");
        assert!(first < second && second <= target.world.machine.revision_max());
    }
}

#[test]
fn abort_restores_the_keys_and_closes_the_batch() {
    let (mut source, mut target) = shards();
    WRITES.iter().for_each(|line| drop(source.query(line)));
    let (expected, bytes) = (READS.map(|it| source.query(it)), source.world.machine.stored_bytes());
    let frozen = freeze(&mut source);
    assert!(source.world.machine.stored_bytes() >= bytes, "the memory of the keys stays reserved");
    for line in ["GET b", "SET b 1", "FLUSHALL", "KEYS *", "FENCED c 1 SET b 1"] {
        assert!(source.query(line).starts_with('-'), "{line}");
    }
    assert_eq!(code(&source.exec(local(1), &[], &["DEL c", "FLUSHDB"])), "-TRYAGAIN");
    assert_eq!(frozen.stage(&mut target), "Ok");
    assert_eq!(code(&target.query("GET b")), "-TRYAGAIN");

    frozen.abort(&mut source, MoveFailure::TimedOut);
    frozen.run(&mut source, MoveStep::Commit);
    assert_eq!(READS.map(|line| source.query(line)), expected);
    frozen.discard(&mut target);
    assert_eq!(code(&frozen.stage(&mut target)), "-TRYAGAIN");
    assert_eq!(code(&frozen.activate(&mut target)), "-TRYAGAIN");
    assert_eq!(layout(&target).incoming(), None);
    frozen.run(&mut source, MoveStep::Finish);
    assert_eq!(run_plan(&mut source, &mut target), 1);
    assert_eq!(target.query("GET {b}number"), "12");
}

#[test]
fn first_decision_counts_and_a_late_commit_aborts() {
    let (mut source, mut target) = shards();
    source.query("SET b 1");
    let frozen = freeze(&mut source);
    source.advance(frozen.0.deadline() - NOW + 1);
    frozen.run(&mut source, MoveStep::Commit);
    assert_eq!(source.query("GET b"), "1");
    frozen.run(&mut source, MoveStep::Finish);

    ask(&mut source, FREEZE);
    let next = Frozen::of(&source).unwrap();
    frozen.run(&mut source, MoveStep::Commit);
    assert_eq!(layout(&source).outgoing().unwrap().phase(), BatchPhase::Frozen);
    assert_eq!(next.stage(&mut target), "Ok");
    next.run(&mut source, MoveStep::Commit);
    next.abort(&mut source, MoveFailure::TimedOut);
    assert_eq!(code(&source.query("GET b")), "-TRYAGAIN");
}

#[test]
fn repeated_and_late_steps_change_nothing() {
    let (mut source, mut target) = shards();
    source.query("SET b old");
    let frozen = freeze(&mut source);
    assert_eq!(code(&frozen.stage_part(&mut target, 5, 9)), "-TRYAGAIN");
    for (start, end) in [(0, 5), (0, 5), (5, 9), (0, 5), (9, frozen.1.len()), (5, 9)] {
        assert_eq!(frozen.stage_part(&mut target, start, end), "Ok");
    }
    frozen.complete(&mut source, &mut target);
    assert_eq!(target.query("SET b new GET"), "old");
    frozen.complete(&mut source, &mut target);
    assert_eq!(target.query("GET b"), "new");

    run_plan(&mut source, &mut target);
    move_slot(&mut target, &mut source);
    frozen.complete(&mut source, &mut target);
    assert_eq!([source.query("GET b"), code(&target.query("GET b")).into()], ["new", "-TRYAGAIN"]);
}

#[test]
fn once_request_runs_once_on_either_shard() {
    let (mut source, mut target) = shards();
    assert_eq!(source.ask(local(1).once("moved", 7), "INCR b"), ":1");
    assert_eq!(source.ask(local(1).once("later", 1), "INCR {b}other"), ":1");
    assert_eq!(source.ask(local(1).once("later", 2), "INCR c"), ":1");
    source.send(local(2).once("blocked", 1), "BLPOP {b}list 0");
    plan(&mut source, &SLOT.to_string());
    let recorded = step(&mut source, FREEZE);
    assert!(served(&recorded)[0].contains("slot 3300 is not served"));
    Frozen::of(&source).unwrap().complete(&mut source, &mut target);

    assert_eq!(target.ask(local(1).once("moved", 7), "INCR b"), ":1");
    assert!(target.ask(local(1).once("later", 1), "INCR {b}other").contains("higher number"));
    target.query("RPUSH {b}list x");
    assert_eq!(target.ask(local(2).once("blocked", 1), "BLPOP {b}list 0"), "[{b}list x]");
}

/// The result must replace a copy that has only the number, and no such copy may replace the result.
#[test]
fn result_of_a_session_follows_its_slot() {
    let (mut source, mut target) = shards();
    assert_eq!(source.ask(local(1).once("s", 1), "INCR c"), ":1");
    move_slot(&mut source, &mut target);
    for slots in [slot_of(b"c").to_string(), "0".to_owned()] {
        plan(&mut source, &slots);
        run_plan(&mut source, &mut target);
        assert_eq!(target.ask(local(1).once("s", 1), "INCR c"), ":1");
    }
}

#[test]
fn pending_job_is_delivered_again_with_its_count() {
    let (mut source, mut target) = shards();
    source.query("QUEUE SET {b}jobs RETRIES 1");
    copy_definitions(&source, &mut target);
    source.query("RPUSH {b}jobs first second");
    assert_eq!(source.ask(local(1), "BLPOP {b}jobs 0"), "[{b}jobs first]");
    source.disconnect(local(1));
    assert_eq!(source.ask(local(2), "BLPOP {b}jobs 0"), "[{b}jobs first]");
    move_slot(&mut source, &mut target);
    source.disconnect(local(2));
    assert_eq!(source.query("KEYS *"), "[]");
    assert_eq!(target.ask(local(1), "BLPOP {b}jobs 0"), "[{b}jobs first]");
    target.disconnect(local(1));
    assert_eq!(target.query("LRANGE {b}jobs:dead 0 -1"), "[first]");
}

#[test]
fn watch_fails_if_the_slot_has_been_away() {
    let (mut source, mut target) = shards();
    let (missing, unrelated) = ([source.world.watch("b")], [target.world.watch("a")]);
    move_slot(&mut source, &mut target);
    assert_eq!(target.exec(local(1), &unrelated, &["GET a"]), "[Nil]");
    target.query("SET b 1");
    target.query("DEL b");
    move_slot(&mut target, &mut source);
    assert_eq!(source.exec(local(1), &missing, &["SET b 2"]), "NilArray");
    let later = [source.world.watch("b")];
    assert_eq!(source.exec(local(1), &later, &["SET b 2"]), "[Ok]");
}

#[test]
fn feeds_record_each_event_once_and_their_slot_moves_last() {
    let (mut source, mut target) = shards();
    assert_eq!(source.query("FEED SET events{c} EVENTS A LOCAL"), "Ok");
    source.query("SET b 1 PX 50");
    source.send(local(5), "SSUBSCRIBE b");
    let recorded = freeze(&mut source).complete(&mut source, &mut target);
    assert_eq!(recorded.messages[0].1, ">[sunsubscribe b :0]");
    run_plan(&mut source, &mut target);
    source.advance(50);
    target.advance(50);
    let stream = target.query("KEYS events*").replace(['[', ']'], "");
    let events = target.query(&format!("XRANGE {stream} - +"));
    assert!(events.contains("expired") && events.matches("seq").count() == 1, "{events}");
    assert_eq!(source.query("XLEN events{c}"), ":2");

    plan(&mut source, "7000-8191");
    run_plan(&mut source, &mut target);
    assert_eq!(source.query("XLEN events{c}"), ":2");
    let rest = layout(&source).owned_slots().to_string();
    plan(&mut source, &rest);
    run_plan(&mut source, &mut target);
    assert_eq!([source.query("FEED LIST"), target.query("XLEN events{c}")], ["[]", ":2"]);
}

#[test]
fn indexes_follow_their_keys() {
    let (mut source, mut target) = shards();
    assert_eq!(source.query("FT.CREATE i SCHEMA text TEXT"), "Ok");
    copy_definitions(&source, &mut target);
    source.query("HSET b text red");
    source.query("HSET c text red");
    move_slot(&mut source, &mut target);
    let found = [&source, &target].map(|it| it.world.read("FT.SEARCH i red NOCONTENT"));
    assert!(found[0].contains(" c") && !found[0].contains(" b"), "{found:?}");
    assert!(found[1].contains(" b") && !found[1].contains(" c"), "{found:?}");
}

/// The source's part has the keys that it had when the search began, so it must name their slots.
#[test]
fn search_that_overlaps_a_move_is_not_merged() {
    let (mut source, mut target) = shards();
    source.query("FT.CREATE i SCHEMA text TEXT");
    copy_definitions(&source, &mut target);
    (0..20).for_each(|number| drop(source.query(&format!("HSET {{b}}{number} text red"))));
    let step = |shard: &TwoGateways, search: &mut SteppedSearch| {
        let context = ReadContext { user: b"default", ..shard.world.read_context(0) };
        let limits =
            StepLimits { work: 2000, bytes: 1 << 24, retention_divisor: 1, shares_memory: false };
        match shard.world.machine.step_search(
            search,
            &context,
            &[b"FT.SEARCH", b"i", b"red"],
            limits,
        ) {
            SearchOutcome::Done(results, _) => match results.reply(false, usize::MAX, 0) {
                Reply::Bulk(part) => Some(part.into_owned()),
                other => panic!("{other:?}"),
            },
            SearchOutcome::Paused => None,
            other => panic!("{other:?}"),
        }
    };
    let finish = |shard: &TwoGateways, mut search| {
        std::iter::repeat_with(|| step(shard, &mut search)).flatten().next().unwrap()
    };
    let (new, mut early) =
        (|| SteppedSearch::new(SearchScope::Part), SteppedSearch::new(SearchScope::Part));
    assert_eq!(step(&source, &mut early), None);
    move_slot(&mut source, &mut target);
    assert!(!covers_all_slots(&[finish(&source, early), finish(&target, new())]));
    assert!(covers_all_slots(&[finish(&source, new()), finish(&target, new())]));
}

/// A worker can hold one job on each shard.
#[test]
fn acknowledgement_that_follows_its_slot_spares_another_job() {
    let (mut source, mut target) = shards();
    source.query("QUEUE SET *");
    copy_definitions(&source, &mut target);
    for (shard, queue) in [(&mut source, "b"), (&mut target, "a")] {
        shard.query(&format!("RPUSH {queue} job"));
        assert_eq!(shard.ask(local(1), &format!("BLPOP {queue} 0")), format!("[{queue} job]"));
    }
    move_slot(&mut source, &mut target);
    assert_eq!(["QUEUE ACK b", "QUEUE ACK a"].map(|line| target.ask(local(1), line)), [":0", ":1"]);
}

#[test]
fn dbsize_counts_a_batch_on_its_source_and_its_acknowledged_pop_stays_final() {
    let (mut source, mut target) = shards();
    for line in ["QUEUE SET b", "LPUSH b one two", "SET {b}other 1", "SET c 1"] {
        source.query(line);
    }
    source.send(local(1).once("s", 1), "BRPOP b 0");
    assert_eq!(source.ask(local(1), "QUEUE ACK b"), ":1");
    let frozen = freeze(&mut source);
    frozen.stage(&mut target);
    assert_eq!([source.query("DBSIZE"), target.query("DBSIZE")], [":3", ":0"]);
    frozen.abort(&mut source, MoveFailure::TimedOut);
    assert_eq!(source.query("DBSIZE"), ":3");
    frozen.discard(&mut target);
    frozen.run(&mut source, MoveStep::Finish);
    assert_eq!(run_plan(&mut source, &mut target), 1);
    assert_eq!([source.query("DBSIZE"), target.query("DBSIZE")], [":1", ":2"]);
    assert_eq!(code(&target.ask(local(1).once("s", 1), "ONCE KEY b")), "-NOREPLY");
}

#[test]
fn target_refuses_what_it_cannot_serve() {
    let (mut source, mut target) = shards();
    source.query("SETRANGE b 300000 x");
    target.set_capacity(200_000);
    let frozen = freeze(&mut source);
    let reply = frozen.stage(&mut target);
    assert!(reply.contains("no room"), "{reply}");
    assert_eq!((layout(&target).incoming(), target.world.machine.used_bytes()), (None, 0));
    frozen.abort(&mut source, MoveFailure::TargetFull);
    let plan = layout(&source).plan().unwrap();
    assert!(!plan.is_running && plan.error.starts_with("the target has no room"), "{plan:?}");
    assert_eq!(source.query("STRLEN b"), ":300001");
}

#[test]
fn target_that_has_forgotten_a_committed_batch_cannot_refuse_it() {
    let obstacles: [fn(&mut TwoGateways); 3] = [
        |target| target.set_capacity(200_000),
        |target| {
            let library = "#!lua\tname=l\nredis.register_function('f',function()end)";
            assert_eq!(target.query(&format!("FUNCTION LOAD {library}")), "l");
        },
        |target| {
            for it in 0..16 {
                assert_eq!(target.query(&format!("FEED SET {{a}}{it} EVENTS x LOCAL")), "Ok");
            }
        },
    ];
    for add_obstacle in obstacles {
        let ((mut source, mut lost), (_, mut target)) = (shards(), shards());
        source.query("SETRANGE b 300000 x");
        assert_eq!(source.query("FEED SET events{c} EVENTS A LOCAL"), "Ok");
        add_obstacle(&mut target);
        let frozen = freeze(&mut source);
        assert_eq!(code(&frozen.stage(&mut target)), "-ERR");
        assert_eq!(frozen.stage(&mut lost), "Ok");
        frozen.run(&mut source, MoveStep::Commit);

        let committed = Frozen::of(&source).expect("the source keeps the batch");
        assert_eq!(committed.stage_part(&mut target, 0, 100), "Ok");
        assert_eq!(committed.stage_part(&mut target, 100, committed.1.len()), "Ok");
        assert_eq!(committed.activate(&mut target), "Ok");
        assert_eq!(target.query("STRLEN b"), ":300001");
    }
}

#[test]
fn batches_are_small_and_an_oversized_slot_is_skipped() {
    let (mut source, mut target) = shards();
    source.set_capacity(12_000_000);
    (0..11).for_each(|part| drop(source.query(&format!("SETRANGE {{b}}{part} 1000000 x"))));
    source.query("SET c small");
    plan(&mut source, "3000-7400");
    assert!(run_plan(&mut source, &mut target) > 3);
    assert_eq!(layout(&source).plan().unwrap().skipped, "3300");
    assert_eq!([source.query("DBSIZE"), target.query("GET c")], [":11", "small"]);
}

#[test]
fn recovered_source_gives_up_what_it_has_forgotten_giving_away() {
    for steps in 0..3 {
        let ((mut source, mut target), (mut forgetful, _)) = (shards(), shards());
        source.query("SET b old");
        forgetful.query("SET b old");
        let frozen = freeze(&mut source);
        (steps > 0).then(|| freeze(&mut forgetful));
        (steps > 1).then(|| frozen.run(&mut forgetful, MoveStep::Commit));
        frozen.complete(&mut source, &mut target);

        forgetful.recover();
        assert_eq!(code(&forgetful.query("GET c")), "-CLUSTERDOWN");
        repair(&mut forgetful, &mut target);
        assert_eq!([forgetful.query("KEYS *"), forgetful.query("GET c")], ["[]", "Nil"]);
        assert_eq!(
            (layout(&forgetful).owner_of(SLOT), layout(&forgetful).outgoing()),
            (Some(1), None)
        );
    }
}

#[test]
fn recovered_source_keeps_a_batch_that_the_target_has_not_activated() {
    let (mut source, mut target) = shards();
    source.query("SET b 1");
    let frozen = freeze(&mut source);
    frozen.stage(&mut target);
    frozen.run(&mut source, MoveStep::Commit);
    source.recover();
    repair(&mut source, &mut target);
    assert_eq!(code(&frozen.activate(&mut target)), "-TRYAGAIN");
    assert_eq!(source.query("GET b"), "1");
    source.advance(1);
    move_slot(&mut source, &mut target);
}

#[test]
fn recovered_target_serves_its_slots_and_never_reuses_a_token() {
    for is_staged in [false, true] {
        let ((mut source, mut target), (_, mut forgetful)) = (shards(), shards());
        source.advance(HOUR_MS);
        source.query(&format!("FENCEFLOOR {}", source.world.machine.revision_max()));
        source.query("SET b holder");
        let frozen = freeze(&mut source);
        is_staged.then(|| frozen.stage(&mut forgetful));
        frozen.complete(&mut source, &mut target);
        let first = token(&mut target, "b");

        // A start from a copy of the directory keeps the cluster id, so only the other map tells.
        assert_eq!(merge(&mut forgetful, &source), "Ok");
        assert!(!layout(&forgetful).is_serving());
        repair(&mut forgetful, &mut source);
        assert_eq!(forgetful.query("SET b holder GET"), if is_staged { "holder" } else { "Nil" });
        assert!(token(&mut forgetful, "b") > first);
    }
}

/// Another client may add an entry between an abort and the next attempt.
#[test]
fn blocked_stream_read_is_kept_with_the_id_that_it_waits_for() {
    let (mut shard, _) = shards();
    shard.query("XADD b 5-1 field value");
    let kept = shard.send(local(1), "XREAD BLOCK 0 STREAMS b $").kept;
    let request = decode_whole_batch(&kept[0]).unwrap()[0];
    let RequestBody::Command(call) = request.body else { panic!("{request:?} is no command") };
    assert_eq!(call.arguments().collect::<Vec<_>>().join(&b' '), b"XREAD BLOCK 0 STREAMS b 5-1");
}

/// A node continues with `revision_max` after a restart, which may have lost the last writes.
#[test]
fn tokens_that_are_ahead_of_log_time_are_not_reused_after_lost_writes() {
    let (mut source, mut target) = shards();
    source.advance(HOUR_MS);
    source.query(&format!("FENCEFLOOR {}", source.world.machine.revision_max()));
    move_slot(&mut source, &mut target);
    target.advance(10);
    let after_restart = target.world.machine.revision_max();
    (0..100).for_each(|_| assert_eq!(target.query("SET b holder"), "Ok"));
    assert!(token(&mut target, "b") < after_restart);
}

#[test]
fn shard_joins_without_slots_and_leaves_without_them() {
    let (mut a, mut b) = shards();
    let mut c = TwoGateways::of(world::<0xC>);
    c.name_shard("c");
    assert!(merge(&mut c, &a).contains("does not list this shard"));
    assert!(b.query("CLUSTER ADDSHARD c c -").contains("only the configuration shard"));
    assert!(a.query("CLUSTER ADDSHARD b c -").contains("has this name"));
    assert_eq!([0; 2].map(|_| a.query("CLUSTER ADDSHARD c c -")), ["Ok"; 2]);
    assert_eq!([merge(&mut c, &a), merge(&mut b, &a)], ["Ok"; 2]);

    assert!(b.query("CLUSTER LEAVE").contains("cannot leave"));
    b.query("SET a 1");
    assert_eq!(b.query("CLUSTER MOVESLOTS c 8192-16383"), "Ok");
    run_plan(&mut b, &mut c);
    assert_eq!([b.query("CLUSTER LEAVE"), merge(&mut a, &b), c.query("GET a")], ["Ok", "Ok", "1"]);
    assert_eq!(layout(&a).members().collect::<Vec<_>>(), [0, 2]);
    assert_eq!(layout(&a).slots_of(2).to_string(), "8192-16383");
    assert!(a.query("CLUSTER MOVESLOTS b 0").contains("not another shard"));
    assert_eq!(a.query("CLUSTER ADDSHARD b d -"), "Ok");
    assert_eq!([merge(&mut c, &a), merge(&mut a, &c)], ["Ok"; 2]);
    assert_eq!(layout(&a).map_digest(), layout(&c).map_digest());
}

#[test]
fn configuration_shard_serves_its_own_slots_while_it_gives_up_another_shard() {
    let (mut a, mut b) = shards();
    assert!(b.query("CLUSTER DROPSHARD a").contains("only the configuration shard"));
    assert_eq!(
        [take_slots(&mut a, 1), a.query("CLUSTER DROPSHARD b"), a.query("SET b 1")],
        ["Ok"; 3]
    );
    assert_eq!(code(&a.query("SET a 1")), "-TRYAGAIN");
    assert_eq!([take_slots(&mut a, 1), a.query("SET a 1"), merge(&mut b, &a)], ["Ok"; 3]);
    assert!(b.query("SET a 2").contains("replaced or given up"));
}

#[test]
fn layout_of_a_detached_or_replaced_group_is_never_merged() {
    let ((mut a, mut old), (mut stale, mut new)) = (shards(), shards());
    new.recover();
    assert_eq!([merge(&mut new, &a), code(&ask(&mut new, REPAIR)).to_owned()], ["Ok", "-TRYAGAIN"]);
    assert_eq!([replace(&mut new, &[&a]), merge(&mut a, &new)], ["Ok"; 2]);
    // The old group goes on with a shard that does not know of the new one either.
    move_slot(&mut stale, &mut old);
    let before = layout(&a).clone();
    assert_eq!((&*merge(&mut a, &old), layout(&a)), ("Ok", &before));
    assert_eq!((&*merge(&mut old, &a), layout(&old).state()), ("Ok", ShardState::Retired));
    stale.recover();
    assert_eq!((&*merge(&mut a, &stale), layout(&a)), ("Ok", &before));
}

#[test]
fn recovered_only_shard_serves_once_it_is_attached() {
    let [mut a, mut alone, mut forgetful] = [0; 3].map(|_| {
        let mut shard = TwoGateways::of(world::<0xA>);
        assert_eq!(
            ["SET b old", "CLUSTER ASSIGN a a 0 16383 -"].map(|it| shard.query(it)),
            ["Ok"; 2]
        );
        shard
    });
    let mut b = TwoGateways::of(world::<0xB>);
    assert_eq!([a.query("CLUSTER ADDSHARD b b -"), b.name_shard("b")], ["Ok"; 2]);
    assert_eq!(merge(&mut b, &a), "Ok");
    for shard in [&mut alone, &mut forgetful] {
        shard.recover();
        assert_eq!(code(&ask(shard, REPAIR)), "-TRYAGAIN");
        for line in ["GET b", "FLUSHALL", "CLUSTER ADDSHARD c c -", "ACL DELUSER ann"] {
            assert!(shard.query(line).contains("not attached to a deployment"), "{line}");
        }
    }
    assert_eq!([replace(&mut alone, &[]), ask(&mut alone, REPAIR)], ["Ok"; 2]);
    assert_eq!(alone.query("GET b"), "old");
    assert!(merge(&mut b, &alone).contains("another layout"), "it is a new deployment");

    move_slot(&mut a, &mut b);
    assert_eq!(merge(&mut forgetful, &b), "Ok");
    repair(&mut forgetful, &mut b);
    assert_eq!([forgetful.query("GET c"), forgetful.query("KEYS *")], ["Nil", "[]"]);
    assert_eq!(layout(&forgetful).owner_of(SLOT), Some(1));
}

#[test]
fn remaining_shards_stay_ahead_of_the_tokens_of_a_removed_one() {
    let (mut a, mut b) = shards();
    plan(&mut b, "8192-16383");
    run_plan(&mut b, &mut a);
    b.advance(HOUR_MS);
    assert_eq!([b.query("CLUSTER LEAVE"), merge(&mut a, &b)], ["Ok"; 2]);
    assert!(a.world.machine.revision_max() >= b.world.machine.revision_max());
}

#[test]
fn request_that_was_blocked_before_the_group_became_a_shard_runs_once() {
    let (mut a, mut b) = (TwoGateways::of(world::<0xA>), TwoGateways::of(world::<0xB>));
    a.send(local(2).once("s", 1), "BLPOP c 0");
    assert_eq!(
        [a.query("CLUSTER ASSIGN a a 0 16383 -"), a.query("CLUSTER ADDSHARD b b -")],
        ["Ok"; 2]
    );
    assert_eq!([b.name_shard("b"), merge(&mut b, &a)], ["Ok"; 2]);
    move_slot(&mut a, &mut b);
    a.query("RPUSH c first second");
    plan(&mut a, &slot_of(b"c").to_string());
    run_plan(&mut a, &mut b);
    assert_eq!(b.ask(local(2).once("s", 1), "BLPOP c 0"), "[c first]");
}

#[test]
fn batch_of_a_lost_shard_does_not_block_its_target() {
    let (mut a, mut b) = shards();
    assert_eq!([b.query("CLUSTER MOVESLOTS a 9000"), ask(&mut b, FREEZE)], ["Ok"; 2]);
    let frozen = Frozen::of(&b).expect("a batch is frozen");
    copy_definitions(&a, &mut b);
    assert_eq!([frozen.stage(&mut a), a.query("CLUSTER DROPSHARD b")], ["Ok"; 2]);
    assert_eq!((layout(&a).incoming(), code(&frozen.activate(&mut a))), (None, "-TRYAGAIN"));
}

#[test]
fn slots_that_were_on_their_way_to_a_lost_shard_get_an_owner() {
    let (mut a, mut b) = shards();
    assert_eq!([a.query("CLUSTER ADDSHARD c c -"), merge(&mut b, &a)], ["Ok"; 2]);
    assert_eq!([b.query("CLUSTER MOVESLOTS c 9000"), ask(&mut b, FREEZE)], ["Ok"; 2]);
    let frozen = Frozen::of(&b).expect("a batch is frozen");
    frozen.run(&mut b, MoveStep::Commit);
    assert_eq!([a.query("CLUSTER DROPSHARD c"), merge(&mut b, &a)], ["Ok"; 2]);
    frozen.run(&mut b, MoveStep::Finish);
    assert_eq!([merge(&mut a, &b), take_slots(&mut a, 2), merge(&mut b, &a)], ["Ok"; 3]);
    assert!(layout(&a).serves(9000) && layout(&b).owner_of(9000) == Some(0));
}

#[test]
fn repair_keeps_the_result_of_a_finished_move() {
    let (mut source, mut target) = shards();
    move_slot(&mut source, &mut target);
    source.recover();
    repair(&mut source, &mut target);
    assert_eq!(layout(&source).plan().unwrap().error, "");
}

#[test]
fn target_gets_feeds_with_equal_names_but_not_too_many() {
    for (own_feeds, expected) in [(14, "Ok"), (15, "-ERR")] {
        let (mut source, mut target) = shards();
        for key in ["events{c}", "events{f}"] {
            assert_eq!(source.query(&format!("FEED SET {key} EVENTS A LOCAL")), "Ok");
        }
        for it in 0..own_feeds {
            assert_eq!(target.query(&format!("FEED SET {{a}}{it} EVENTS x LOCAL")), "Ok");
        }
        assert_eq!(code(&freeze(&mut source).stage(&mut target)), expected);
    }
}

#[test]
fn long_ttl_does_not_use_up_a_rate_limit() {
    let (mut shard, _) = shards();
    shard.query("CL.THROTTLE b 10 10 1");
    shard.query("EXPIRE b 3600");
    assert_eq!(shard.query("CL.THROTTLE b 10 10 1"), "[:0 :11 :9 :-1 :1]");
}

#[test]
fn plan_does_not_move_a_returned_slot_again() {
    let (mut a, mut b) = shards();
    freeze(&mut a).complete(&mut a, &mut b);
    freeze(&mut b).complete(&mut b, &mut a);
    assert_eq!(run_plan(&mut a, &mut b), 0);
}

#[test]
fn unconfirmed_job_is_set_aside_on_the_source_of_its_slot() {
    let (mut source, mut target) = shards();
    source.query("RPUSH b sent unsent queued");
    let [sent, unsent] = [(); 2].map(|()| source.send(local(1), "BLPOP b 0").pops);
    move_slot(&mut source, &mut target);
    crate::pops::report(&mut source, [&sent, &unsent, &[]]);
    assert_eq!(target.query("LRANGE b 0 -1"), "[queued]");
    let list = source.query("KEYS {*}b:steadfast:unconfirmed");
    assert_eq!(source.query(&format!("LRANGE {} 0 -1", list.trim_matches(['[', ']']))), "[unsent]");
}
