//! Tests subscriptions as replicated state: ownership, lifetime, rollback and snapshots. The
//! replies of the commands are tested in `scripts/pubsub`.

use steadfast_core::base::reply::Reply;
use steadfast_core::entry::{
    BatchPart, encode_proposal, encode_register, encode_retire, encode_unreachable,
};
use steadfast_core::machine::{Sink, StateMachine};
use steadfast_core::state::pubsub::{Subscriber, SubscriptionCounts, SubscriptionKind};

use crate::two_gateways::{TwoGateways, local};
use crate::world::{NODE, Recorded, World, batch_of, snapshot_of, split_args};

/// A second gateway, whose output the tests do not record.
const OTHER_NODE: u64 = 2;

/// Registers an incarnation of the other gateway.
fn register_other(world: &mut World, incarnation: u64) {
    world.entry(&[encode_register(OTHER_NODE, incarnation, "")]);
}

/// Applies a command from a client of the other gateway.
fn run_on_other_node(world: &mut World, incarnation: u64, sequence: u64, line: &str) -> Recorded {
    let batch = batch_of(9, 0, &[split_args(line)]);
    world.entry(&[encode_proposal(OTHER_NODE, incarnation, sequence, BatchPart::Whole, &batch)])
}

fn messages(recorded: &Recorded) -> Vec<(u64, &str)> {
    recorded.messages.iter().map(|(client, message, _)| (*client, message.as_str())).collect()
}

/// PUBLISH counts the subscribers of the whole cluster, but each node delivers only to its own
/// clients.
#[test]
fn counts_are_global_and_delivery_is_local() {
    let mut world = World::new();
    register_other(&mut world, 1);
    world.run_as(3, "SUBSCRIBE a");
    run_on_other_node(&mut world, 1, 1, "SUBSCRIBE a");
    run_on_other_node(&mut world, 1, 2, "PSUBSCRIBE *");
    let recorded = world.run_as(4, "PUBLISH a x");
    assert_eq!(recorded.replies(), [":3"]);
    assert_eq!(messages(&recorded), [(3, ">[message a x]")]);
    let recorded = run_on_other_node(&mut world, 1, 3, "PUBLISH a y");
    assert_eq!(
        messages(&recorded),
        [(3, ">[message a y]")],
        "messages from other gateways are delivered too"
    );
}

/// A gateway's subscriptions end when its next incarnation registers or its session expires. Other
/// gateways are not affected.
#[test]
fn subscriptions_end_with_their_incarnation() {
    let mut world = World::new();
    let initial_digest = world.machine.digest();
    register_other(&mut world, 1);
    world.run_as(3, "SUBSCRIBE a");
    run_on_other_node(&mut world, 1, 1, "SUBSCRIBE a b");
    assert_eq!(world.query("PUBSUB NUMSUB a b"), "[a :2 b :1]");
    register_other(&mut world, 2);
    assert_eq!(world.query("PUBSUB NUMSUB a b"), "[a :1 b :0]");
    run_on_other_node(&mut world, 2, 1, "SSUBSCRIBE a");
    run_on_other_node(&mut world, 2, 2, "PSUBSCRIBE a");
    world.entry(&[encode_retire(OTHER_NODE, 1)]);
    assert_eq!(world.query("PUBSUB NUMPAT"), ":1", "incarnation 1 was already replaced");
    world.entry(&[encode_retire(OTHER_NODE, 2)]);
    assert_eq!(world.query("PUBSUB NUMPAT"), ":0");
    assert_eq!(world.query("PUBSUB SHARDNUMSUB a"), "[a :0]");
    run_on_other_node(&mut world, 2, 3, "SUBSCRIBE late");
    assert_eq!(
        world.query("PUBSUB NUMSUB a late"),
        "[a :1 late :1]",
        "the gateway can still subscribe"
    );
    assert_ne!(world.machine.digest(), initial_digest);
}

#[test]
fn rolled_back_script_publishes_nothing() {
    let mut world = World::new();
    world.run_as(3, "SUBSCRIBE a");
    let digest = world.machine.digest();
    for (script, expected_messages) in [
        ("PUBLISH a 1;!panic", 0),
        ("PUBLISH a 1;!budget", 0),
        ("PUBLISH a 1;PUBLISH a 2", 2),
        ("PUBLISH a 1;!error", 1),
        ("PUBLISH nobody 1", 0),
    ] {
        let command = vec![b"EVAL".to_vec(), script.as_bytes().to_vec(), b"0".to_vec()];
        let recorded = world.run(0, &[command]);
        assert_eq!(recorded.messages.len(), expected_messages, "{script}: {recorded:?}");
    }
    assert_ne!(world.machine.digest(), digest, "log time has advanced");
    assert_eq!(world.query("PUBSUB NUMSUB a"), "[a :1]");
}

#[test]
fn messages_follow_the_reply_of_their_request() {
    let mut world = World::new();
    world.run_as(3, "SUBSCRIBE a");
    let requests =
        batch_of(3, 0, &[split_args("SET k 1"), split_args("PUBLISH a x"), split_args("SET k 2")]);
    let proposal = world.proposal(&requests);
    let recorded = world.entry(&[proposal]);
    assert_eq!(recorded.messages, [(3, ">[message a x]".to_owned(), 2)]);
    let mut batch = Vec::new();
    let calls = [
        (0, split_args("SUBSCRIBE b")),
        (0, split_args("PUBLISH b x")),
        (0, split_args("UNSUBSCRIBE b")),
    ];
    steadfast_core::entry::push_transaction(&mut batch, 3, crate::world::NO_LIMIT, &[], &calls);
    let requests = world.proposal(&batch);
    let recorded = world.entry(&[requests]);
    assert_eq!(recorded.replies(), ["[>[subscribe b :2] :1 >[unsubscribe b :1]]"]);
    assert_eq!(recorded.messages, [(3, ">[message b x]".to_owned(), 1)]);
}

/// Subscriptions and messages touch no key, so they neither invalidate a WATCH nor advance a
/// fencing token.
#[test]
fn pubsub_does_not_change_the_revision() {
    let mut world = World::new();
    let revision = world.machine.revision();
    world.run_as(3, "SUBSCRIBE a");
    world.run_as(4, "PUBLISH a x");
    world.run_as(3, "UNSUBSCRIBE");
    assert_eq!(world.machine.revision(), revision);
}

/// A script cannot buffer unlimited messages, but its first message is always sent.
#[test]
fn script_publishing_is_limited() {
    let mut world = World::new();
    world.run_as(3, "SUBSCRIBE a");
    let large = "x".repeat(40 << 20);
    assert_eq!(world.script(&format!("PUBLISH a {large}{large}")), ":1");
    let refused = "-ERR the script has published too much data; this message was not sent";
    assert_eq!(world.script(&format!("PUBLISH a {large};PUBLISH a {large}")), refused);
    assert_eq!(world.script("PUBLISH a 1;PUBLISH a 2"), ":1");
}

/// The memory of subscriptions is limited, and unsubscribing frees it.
#[test]
#[ignore = "long"]
fn long_subscriptions_are_bounded() {
    let mut world = World::new();
    let large = "x".repeat(100 << 20);
    for name in ["a", "b"] {
        world.run_as(3, &format!("SUBSCRIBE {name}{large}"));
    }
    let recorded = world.run_as(3, &format!("SUBSCRIBE small c{large}"));
    assert_eq!(
        recorded.replies(),
        ["-ERR the subscription limit is reached; no subscription was added"]
    );
    let counts =
        |client| world.machine.subscriptions().counts_of(Subscriber { node: NODE, client });
    assert_eq!(counts(3), SubscriptionCounts { channels: 2, ..SubscriptionCounts::default() });
    assert!(counts(4).is_empty());
    world.run_as(3, "UNSUBSCRIBE");
    let recorded = world.run_as(4, &format!("SUBSCRIBE c{large}"));
    assert!(recorded.replies()[0].starts_with(">[subscribe "));
}

/// A snapshot contains every subscription, even if one channel spans several sections. The restored
/// replica delivers messages to all subscribers.
#[test]
fn snapshots_hold_subscriptions() {
    let mut world = World::new();
    register_other(&mut world, 1);
    run_on_other_node(&mut world, 1, 1, "SUBSCRIBE a");
    let mut batch = Vec::new();
    for client in 1..=20_000 {
        batch.extend(batch_of(client, 0, &[split_args("SUBSCRIBE a")]));
    }
    batch.extend(batch_of(5, 0, &[split_args("PSUBSCRIBE b*"), split_args("SSUBSCRIBE a c")]));
    let proposal = world.proposal(&batch);
    world.entry(&[proposal]);
    let mut restored = world.restored(1000);
    assert_eq!(world.machine.digest(), restored.machine.digest());
    for world in [&mut world, &mut restored] {
        assert_eq!(world.query("PUBLISH a x"), ":20001");
        assert_eq!(world.query("PUBSUB SHARDNUMSUB a b c"), "[a :1 b :0 c :1]");
        let recorded = world.run_as(1, "PUBLISH bb x");
        assert_eq!(messages(&recorded), [(5, ">[pmessage b* bb x]")]);
        assert_eq!(world.machine.subscriptions().count(SubscriptionKind::Shard), 2);
    }
    assert_eq!(world.snapshot(), restored.snapshot());
}

#[test]
fn incremental_snapshot_captures_subscriptions_at_start() {
    let mut world = World::new();
    world.run_as(3, "SUBSCRIBE a b");
    let before = world.snapshot();
    world.machine.begin_snapshot();
    world.run_as(3, "UNSUBSCRIBE a");
    world.run_as(4, "SUBSCRIBE c");
    let mut written = Vec::new();
    while let Some(step) = world.machine.step_snapshot(1) {
        let (bytes, is_last) = step.expect("memory is not corrupted");
        written.extend(bytes);
        if is_last {
            break;
        }
    }
    let restored = StateMachine::restore(&mut [&written[..]].into_iter());
    assert_eq!(snapshot_of(&restored.expect("the snapshot should be valid")), before);
}

#[test]
fn replica_without_local_gateway_delivers_no_messages() {
    struct MutedSink;
    impl Sink for MutedSink {
        fn message(&mut self, _to: Subscriber, _message: &Reply<'_>) {
            panic!("unexpected message");
        }
    }
    let mut world = World::new();
    world.run_as(3, "SUBSCRIBE a");
    let proposal = world.proposal(&batch_of(4, 0, &[split_args("PUBLISH a x")]));
    let stamp = world.machine.last_stamp();
    let payload = steadfast_core::entry::encode_entry(stamp, [&proposal[..]]);
    let index = world.machine.applied_index() + 1;
    let applied = world.machine.apply(index, &payload, &mut world.sandbox, &mut MutedSink);
    assert!(applied.is_ok());
}

#[test]
fn subscribers_of_an_unreachable_node_get_messages_but_are_not_counted() {
    let mut world = World::new();
    for line in ["SUBSCRIBE a", "PSUBSCRIBE *", "SSUBSCRIBE a"] {
        world.run_as(3, line);
    }
    let lines =
        ["PUBLISH a x", "SPUBLISH a x", "PUBSUB NUMSUB a", "PUBSUB NUMPAT", "PUBSUB CHANNELS"];
    for (is_unreachable, replies) in [(true, ":0 :0 [a :0] :0 []"), (false, ":2 :1 [a :1] :1 [a]")]
    {
        world.entry(&[encode_unreachable(NODE, 1, is_unreachable)]);
        let recorded = world.run(0, &lines.map(split_args));
        assert_eq!((&*recorded.replies().join(" "), recorded.messages.len()), (replies, 3));
    }
}

/// The harness compares the state with that of a replica which observes nothing.
#[test]
fn committed_messages_are_observed_in_order_with_the_deliveries() {
    let mut cluster = TwoGateways::new();
    cluster.world.machine.set_message_observation(true);
    cluster.send(local(3), "SUBSCRIBE a");
    let script = "PUBLISH\tb\t1;PUBLISH\ta\t2;PUBLISH\tb\t3";
    assert_eq!(messages(&cluster.send(local(4), &format!("EVAL {script};!budget 0"))), []);
    let large = format!("PUBLISH b {}", "x".repeat(1 << 20));
    assert_eq!(messages(&cluster.send(local(4), &large)), [(0, "omitted")]);
    let [b1, a2, b3] = [">[message b 1]", ">[message a 2]", ">[message b 3]"];
    let recorded = cluster.send(local(4), &format!("EVAL {script} 0"));
    assert_eq!(messages(&recorded), [(0, b1), (0, a2), (3, a2), (0, b3)]);
}
