//! Tests the key accesses that are reported to gateways for client-side caching.

use steadfast_core::entry::push_transaction;

use crate::world::{CLIENT, NO_LIMIT, World, split_args};

/// Runs one request and formats its key accesses. `+` marks a changed key, `<` a key read before it
/// changed, and `>` a key read after any change to it. `*` means that all keys changed.
fn tracked_keys(world: &mut World, db: u16, lines: &[&str]) -> String {
    world.machine.set_key_tracking(true);
    let recorded = if let [line] = lines {
        world.run(db, &[split_args(line)])
    } else {
        let calls: Vec<_> = lines.iter().map(|line| (db, split_args(line))).collect();
        let mut bytes = Vec::new();
        push_transaction(&mut bytes, CLIENT, NO_LIMIT, &[], &calls);
        let proposal = world.proposal(&bytes);
        world.entry(&[proposal])
    };
    let mut out = Vec::new();
    for (client, touched) in &recorded.touched {
        assert_eq!(*client, Some(CLIENT));
        out.extend(touched.all_changed.then(|| "*".to_owned()));
        out.extend(touched.keys.iter().map(|tracked| {
            let marks =
                [(tracked.is_outdated, '<'), (tracked.is_changed(), '+'), (tracked.is_read, '>')];
            let marks = marks.iter().filter(|(is_set, _)| *is_set).map(|(_, mark)| mark);
            marks.collect::<String>() + &String::from_utf8_lossy(&tracked.key)
        }));
    }
    out.join(" ")
}

/// Keys are reported in order. A write that changes nothing reports nothing.
#[test]
fn commands_report_their_keys() {
    let mut world = World::new();
    for (line, expected) in [
        ("MSET b 1 a 2", "+b +a"),
        ("MGET a none", ">a >none"),
        ("GETSET a 3", "+a"),
        ("SETNX a 4", ""),
        ("RENAME a c", "+a +c"),
        ("COPY c d", "+d"),
        ("EXPIRE d 100", "+d"),
        ("PERSIST d", "+d"),
        ("SETRANGE d 5 x", "+d"),
        ("RPUSH l 1 2 3", "+l"),
        ("LREM l 0 9", ""),
        ("LMOVE l m LEFT RIGHT", "+m +l"),
        ("ZADD z 1 a", "+z"),
        ("ZRANGESTORE y z 0 -1", "+y"),
        ("HSET h f 1", "+h"),
        ("SINTERCARD 2 s t", ">s >t"),
        ("DEL none d", "+d"),
        ("INCR l", ""),
        ("PING", ""),
        ("FLUSHDB", "*"),
    ] {
        assert_eq!(tracked_keys(&mut world, 0, &[line]), expected, "{line}");
    }
}

/// A transaction reports whether each key was read before or after it was changed.
#[test]
fn transactions_report_each_key_once() {
    let mut world = World::new();
    let lines = ["GET a", "SET a 1", "SET b 1", "GET b", "GET c", "GET a", "INCR a"];
    assert_eq!(tracked_keys(&mut world, 0, &lines), "<+a +>b >c");
}

/// Accesses inside scripts are reported. Rolling back a script keeps the changes of earlier
/// commands in the same transaction.
#[test]
fn rolled_back_changes_are_not_reported() {
    let mut world = World::new();
    assert_eq!(tracked_keys(&mut world, 0, &["EVAL get\ta;set\ta\t1;set\tb\t1 0"]), "<+a +b");
    assert_eq!(tracked_keys(&mut world, 0, &["EVAL set\ta\t2;del\tb;!budget 0"]), "");
    assert_eq!(
        tracked_keys(&mut world, 0, &["SET a 3", "EVAL set\ta\t4;set\tc\t1;!budget 0"]),
        "+a"
    );
    assert_eq!(
        tracked_keys(&mut world, 0, &["SET a 5", "EVAL set\tc\t1;!panic 0"]),
        "",
        "a panic undoes the transaction"
    );
    assert_eq!(world.query("GET a"), "3");
}
