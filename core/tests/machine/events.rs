//! Tests keyspace notifications and replicated settings across rollback, expiry and snapshots. The
//! notifications of each command are tested in `scripts/events`, which is compared with Redis.

use std::collections::BTreeMap;

use crate::world::{Recorded, World, batch_of, split_args};

/// Returns a world in which client 3 is subscribed to these event classes.
fn subscribed_world(classes: &str) -> World {
    let mut world = World::new();
    assert_eq!(world.query(&format!("CONFIG SET notify-keyspace-events {classes}")), "Ok");
    world.run_as(3, "PSUBSCRIBE __keyevent@0__:*");
    world
}

/// Returns the event and key of each message, in order.
fn notifications(recorded: &Recorded) -> Vec<String> {
    let event = |message: &str| {
        let message = message.trim_end_matches(']').rsplit_once("__:").map(|(_, event)| event);
        message.expect("the message is a keyspace event").to_owned()
    };
    recorded.messages.iter().map(|(_, message, _)| event(message)).collect()
}

#[test]
fn rolled_back_changes_send_no_notifications() {
    let mut world = subscribed_world("EA");
    for (script, expected) in [
        ("SET k 1;!panic", vec![]),
        ("SET k 1;RPUSH l 1;!budget", vec![]),
        ("SET k 1;DEL k;!error", vec!["set k", "del k"]),
    ] {
        let command = vec![b"EVAL".to_vec(), script.as_bytes().to_vec(), b"0".to_vec()];
        assert_eq!(notifications(&world.run(0, &[command])), expected, "{script}");
    }
}

/// Keys expire at the start of the first entry whose stamp reaches their deadline. If more keys are
/// due than one entry can remove, each expiry still produces exactly one notification, even if the
/// key is overwritten before it is removed.
#[test]
fn each_expiry_is_notified_once() {
    let mut world = subscribed_world("EAn");
    let keys: Vec<_> = (0..2500).map(|key| split_args(&format!("SET {key} 1 PX 5"))).collect();
    world.run(0, &keys);
    world.now += 4;
    assert_eq!(notifications(&world.entry(&[steadfast_core::entry::encode_tick()])), [""; 0]);
    world.now += 1;
    let overwrites: Vec<_> =
        (0..2500).rev().map(|key| split_args(&format!("SET {key} 2"))).collect();
    let proposal = world.proposal(&batch_of(4, 0, &overwrites));
    let recorded = world.entry(&[proposal]);
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let all = notifications(&recorded);
    all.iter().for_each(|event| *counts.entry(event.clone()).or_default() += 1);
    assert_eq!(counts.len(), 3 * 2500, "each key has an expired, a new and a set event");
    assert!(counts.values().all(|count| *count == 1));
    let at = |event: &str| {
        all.iter().position(|notified| notified == event).expect("the event was sent")
    };
    for key in 0..2500 {
        let (expired, new) = (at(&format!("expired {key}")), at(&format!("new {key}")));
        assert!(expired < new && new < at(&format!("set {key}")), "{key}");
    }
    let early = recorded.messages.iter().take_while(|(_, _, replies_before)| *replies_before == 0);
    assert_eq!(early.count(), 1000, "the limit of expirations before the first command");
}

#[test]
fn set_with_past_deadline_notifies_set_and_expiry() {
    let mut world = subscribed_world("EAn");
    for line in ["SET k 1 PXAT 1", "SET k 1 EXAT 1"] {
        let recorded = world.run_as(4, line);
        assert_eq!(notifications(&recorded), ["new k", "set k", "expire k", "expired k"]);
    }
    assert_eq!(world.query("EXISTS k"), ":0");
}

/// A key that RESTORE replaces is deleted first, and so is reported as new.
#[test]
fn restore_notifications_match_redis() {
    let mut world = subscribed_world("EAn");
    world.query("RPUSH l 1");
    let payload = {
        let argv: [&[u8]; 2] = [b"DUMP", b"l"];
        let time = steadfast_core::base::stamp::UnixMillis(world.now);
        match world.machine.read(0, &argv, time, 0) {
            steadfast_core::machine::ReadOutcome::Reply(
                steadfast_core::base::reply::Reply::Bulk(bytes),
            ) => bytes.to_vec(),
            other => panic!("{other:?}"),
        }
    };
    let restore = |ttl: &str, key: &str| {
        let mut command = split_args(&format!("RESTORE {key} {ttl}"));
        command.extend([payload.clone(), b"REPLACE".to_vec(), b"ABSTTL".to_vec()]);
        command
    };
    for (command, expected) in [
        (restore("0", "r"), vec!["new r", "restore r"]),
        (restore("9999999999999", "r"), vec!["new r", "restore r"]),
        (restore("1", "r"), vec!["del r"]),
        (restore("1", "r"), vec![]),
    ] {
        assert_eq!(notifications(&world.run(0, &[command])), expected);
    }
}

/// Settings are part of the digest and of snapshots, and CONFIG SET is atomic.
#[test]
fn settings_are_replicated_state() {
    let mut world = World::new();
    let (revision, digest) = (world.machine.revision(), world.machine.digest());
    let refused = world.query("CONFIG SET script-instructions-max 77 notify-keyspace-events KEq");
    assert!(refused.starts_with("-ERR CONFIG SET failed"), "{refused}");
    let values = |world: &World| world.machine.settings().all().collect::<Vec<_>>();
    assert_eq!(values(&world), values(&World::new()), "all or nothing");
    assert_eq!(
        world.query("CONFIG SET script-instructions-max 77 notify-keyspace-events xnE"),
        "Ok"
    );
    assert_ne!(world.machine.digest(), digest);
    assert_eq!(world.machine.revision(), revision, "no key is touched");
    let mut restored = world.restored(100);
    assert_eq!(restored.machine.digest(), world.machine.digest());
    let expected = [
        ("notify-keyspace-events", "xnE".to_owned()),
        ("script-instructions-max", "77".to_owned()),
    ];
    assert_eq!(values(&restored)[..2], expected);
    restored.run_as(3, "SUBSCRIBE __keyevent@0__:new");
    assert_eq!(restored.run_as(4, "SET k 1").messages.len(), 1);
}
