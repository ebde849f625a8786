//! Which keys requests touch, as gateways hear it whose clients keep copies.

use steadfast_core::entry::push_transaction;

use crate::world::{CLIENT, NO_LIMIT, World, words};

/// What one request did to keys: `+` changed, `<` read before that, `>` read behind it; `*` for everything.
fn told(world: &mut World, db: u16, lines: &[&str]) -> String {
    world.machine.hear_touched(true);
    let heard = if let [line] = lines {
        world.run(db, &[words(line)])
    } else {
        let calls: Vec<_> = lines.iter().map(|line| (db, words(line))).collect();
        let mut bytes = Vec::new();
        push_transaction(&mut bytes, CLIENT, NO_LIMIT, &[], &calls);
        let parcel = world.parcel(&bytes);
        world.entry(&[parcel])
    };
    let mut out = Vec::new();
    for (by, touched) in &heard.touched {
        assert_eq!(*by, Some(CLIENT));
        out.extend(touched.is_everything.then(|| "*".to_owned()));
        out.extend(touched.keys.iter().map(|touch| {
            let marks = [(touch.is_outdated, '<'), (touch.is_changed(), '+'), (touch.is_read, '>')];
            let marks = marks.iter().filter(|(is_set, _)| *is_set).map(|(_, mark)| mark);
            marks.collect::<String>() + &String::from_utf8_lossy(&touch.key)
        }));
    }
    out.join(" ")
}

/// Commands name what they read and change, in order; what changes nothing names nothing.
#[test]
fn commands_name_their_keys() {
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
        assert_eq!(told(&mut world, 0, &[line]), expected, "{line}");
    }
}

/// In a transaction it counts whether a key was read before it was changed, or behind that.
#[test]
fn transactions_tell_each_key_once() {
    let mut world = World::new();
    let lines = ["GET a", "SET a 1", "SET b 1", "GET b", "GET c", "GET a", "INCR a"];
    assert_eq!(told(&mut world, 0, &lines), "<+a +>b >c");
}

/// Scripts are looked into; what is taken back was not changed, but by earlier commands of the same transaction.
#[test]
fn what_is_taken_back_is_not_told() {
    let mut world = World::new();
    assert_eq!(told(&mut world, 0, &["EVAL get\ta;set\ta\t1;set\tb\t1 0"]), "<+a +b");
    assert_eq!(told(&mut world, 0, &["EVAL set\ta\t2;del\tb;!budget 0"]), "");
    assert_eq!(told(&mut world, 0, &["SET a 3", "EVAL set\ta\t4;set\tc\t1;!budget 0"]), "+a");
    assert_eq!(
        told(&mut world, 0, &["SET a 5", "EVAL set\tc\t1;!panic 0"]),
        "",
        "a panic undoes the transaction"
    );
    assert_eq!(world.say("GET a"), "3");
}
