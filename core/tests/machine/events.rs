//! Keyspace notifications and the settings that all nodes share, as state: what is taken back is not told, what ends by itself is told
//! once, and a snapshot holds what was set. Shared parts: `world`. What each command tells stands in `scripts/events`, where Redis judges
//! it.

use std::collections::BTreeMap;

use crate::world::{Heard, World, batch_of, words};

/// A world in which client 3 listens to events of these classes.
fn listening(classes: &str) -> World {
    let mut world = World::new();
    assert_eq!(world.say(&format!("CONFIG SET notify-keyspace-events {classes}")), "Ok");
    world.run_as(3, "PSUBSCRIBE __keyevent@0__:*");
    world
}

/// Event and key of each message, in order.
fn told(heard: &Heard) -> Vec<String> {
    let event = |message: &str| {
        let message = message.trim_end_matches(']').rsplit_once("__:").map(|(_, event)| event);
        message.expect("it is an event").to_owned()
    };
    heard.messages.iter().map(|(_, message, _)| event(message)).collect()
}

/// Changes that are rolled back cause no notifications.
#[test]
fn what_is_taken_back_is_not_told() {
    let mut world = listening("EA");
    for (script, expected) in [
        ("SET k 1;!panic", vec![]),
        ("SET k 1;RPUSH l 1;!budget", vec![]),
        ("SET k 1;DEL k;!error", vec!["set k", "del k"]),
    ] {
        let command = vec![b"EVAL".to_vec(), script.as_bytes().to_vec(), b"0".to_vec()];
        assert_eq!(told(&world.run(0, &[command])), expected, "{script}");
    }
}

/// Keys end in the entry whose stamp has reached their deadline, in front of all that it does. Where more are due than one entry deletes,
/// each is told once all the same, also one that is overwritten meanwhile.
#[test]
fn every_key_that_ends_is_told_once() {
    let mut world = listening("EAn");
    let keys: Vec<_> = (0..2500).map(|key| words(&format!("SET {key} 1 PX 5"))).collect();
    world.run(0, &keys);
    world.now += 4;
    assert_eq!(told(&world.entry(&[steadfast_core::entry::encode_tick()])), [""; 0]);
    world.now += 1;
    let again: Vec<_> = (0..2500).rev().map(|key| words(&format!("SET {key} 2"))).collect();
    let parcel = world.parcel(&batch_of(4, 0, &again));
    let heard = world.entry(&[parcel]);
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let all = told(&heard);
    all.iter().for_each(|event| *counts.entry(event.clone()).or_default() += 1);
    assert_eq!(counts.len(), 3 * 2500, "each has ended, is new, and was set");
    assert!(counts.values().all(|count| *count == 1));
    let at = |event: &str| all.iter().position(|told| told == event).expect("it was told");
    for key in 0..2500 {
        let (ended, new) = (at(&format!("expired {key}")), at(&format!("new {key}")));
        assert!(ended < new && new < at(&format!("set {key}")), "{key}");
    }
    let early = heard.messages.iter().take_while(|(_, _, answered)| *answered == 0);
    assert_eq!(early.count(), 1000, "as many as may end before the first command");
}

/// A string that is set with a deadline in the past was there, and has ended.
#[test]
fn a_deadline_in_the_past_is_told_whole() {
    let mut world = listening("EAn");
    for line in ["SET k 1 PXAT 1", "SET k 1 EXAT 1"] {
        let heard = world.run_as(4, line);
        assert_eq!(told(&heard), ["new k", "set k", "expire k", "expired k"]);
    }
    assert_eq!(world.say("EXISTS k"), ":0");
}

/// RESTORE tells what Redis tells: a key that it replaces is deleted first, and is new.
#[test]
fn restored_keys_are_new() {
    let mut world = listening("EAn");
    world.say("RPUSH l 1");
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
        let mut command = words(&format!("RESTORE {key} {ttl}"));
        command.extend([payload.clone(), b"REPLACE".to_vec(), b"ABSTTL".to_vec()]);
        command
    };
    for (command, expected) in [
        (restore("0", "r"), vec!["new r", "restore r"]),
        (restore("9999999999999", "r"), vec!["new r", "restore r"]),
        (restore("1", "r"), vec!["del r"]),
        (restore("1", "r"), vec![]),
    ] {
        assert_eq!(told(&world.run(0, &[command])), expected);
    }
}

/// Settings are part of the digest and of snapshots: a restored replica tells the same, and takes back what did not stand.
#[test]
fn settings_are_state() {
    let mut world = World::new();
    let (revision, digest) = (world.machine.revision(), world.machine.digest());
    let refused = world.say("CONFIG SET script-instructions-max 77 notify-keyspace-events KEq");
    assert!(refused.starts_with("-ERR CONFIG SET failed"), "{refused}");
    let values = |world: &World| world.machine.settings().all().collect::<Vec<_>>();
    assert_eq!(values(&world), values(&World::new()), "all or nothing");
    assert_eq!(world.say("CONFIG SET script-instructions-max 77 notify-keyspace-events xnE"), "Ok");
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
