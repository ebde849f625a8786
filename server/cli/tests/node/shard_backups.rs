//! Backups, restores, imports and the history of all shards, before and after slots move. The key
//! `bar` is in slot 5061, which shard a has at first. `foo` and `x` are in slots of shard b.

use std::fs;

use steadfast_server::resp::encode_command;

use crate::harness::{Node, query, wait_for};
use crate::shard_tools::check;
use crate::shards::Shards;

/// Runs a command on a shard, and checks its reply.
#[track_caller]
fn expect(shards: &Shards, shard: usize, line: &str, reply: &str) {
    assert_eq!(query(&mut shards.client(shard), line), reply, "{line}");
}

/// Moves the slot of `bar` from shard a to shard b.
fn move_bar(shards: &Shards) {
    expect(shards, 0, "CLUSTER MOVESLOTS b 5061", "OK");
    let is_moved = || query(&mut shards.client(0), "GET bar").starts_with("-MOVED").then_some(());
    wait_for("the slot has moved", is_moved);
}

#[test]
fn backup_of_all_shards_is_restored_to_the_current_owners() {
    let shards = Shards::start(2, 1, &[]);
    let (b, dir) = (Some(&shards.nodes[1][0]), shards.dir.path().display());
    for line in ["HSET bar n 1", "FT.CREATE i SCHEMA n NUMERIC", "ACL SETUSER ann"] {
        query(&mut shards.client(0), line);
    }
    expect(&shards, 1, "HSET foo n 2", "1");
    check(b, &format!("backup {dir}/old"), 0, "2 keys of 2 shards");
    check(b, &format!("backup {dir}/old"), 1, "is not empty");
    check(b, "backup -", 1, "add --one-shard");
    check(None, &format!("check {dir}/old"), 0, "a complete backup of all shards");

    move_bar(&shards);
    for line in ["DEL bar", "SET x 1", "ACL DELUSER ann"] {
        query(&mut shards.client(1), line);
    }
    check(b, &format!("restore {dir}/old"), 1, "shard b: the target node holds 2 keys");
    check(b, &format!("restore {dir}/old/b.rdb --empty-first"), 1, "the keys of slots 5061,");
    check(
        b,
        &format!("restore {dir}/old --empty-first --with-users"),
        0,
        "1 key, found 1 equal key",
    );
    for (line, reply) in [("HGET bar n", "1"), ("EXISTS x", "0"), ("ACL USERS", "[ann default]")] {
        expect(&shards, 1, line, reply);
    }
    wait_for("both keys are indexed", || {
        query(&mut shards.client(0), "FT.SEARCH i * LIMIT 0 0").eq("[2]").then_some(())
    });
    let whole = Node::start(&shards.dir.path().join("whole"), &[]);
    let mut client = whole.client();
    check(Some(&whole), &format!("restore {dir}/old"), 0, "restored 2 keys");
    assert_eq!(query(&mut client, "EXISTS foo bar"), "2");

    // Files from before and after a move are not one backup.
    check(b, &format!("backup {dir}/new"), 0, "2 keys");
    fs::rename(format!("{dir}/old/a.rdb"), format!("{dir}/new/a.rdb")).expect("rename");
    for (name, error) in [("old", "0-8191 are missing"), ("new", "5061 occur more than once")] {
        check(None, &format!("check {dir}/{name}"), 1, error);
        check(b, &format!("restore {dir}/{name} --empty-first"), 1, error);
    }

    // A backup that was killed is never the one that is kept.
    let killed = format!("{dir}/all/backup-20000102T000000.000Z.rdb");
    fs::create_dir_all(&killed).expect("create a directory");
    fs::write(format!("{killed}/incomplete"), "").expect("write a file");
    fs::rename(format!("{dir}/new"), killed.replace("0102T", "0101T")).expect("rename");
    let output = check(b, &format!("backup {dir}/all --keep 1d"), 0, "2 keys");
    assert!(!output.contains("deleted"), "{output}");
    check(b, &format!("backup {}", killed.replace("0102T", "0103T")), 0, "2 keys");
    check(b, &format!("backup {dir}/all --keep 1d"), 0, &format!("deleted {killed}"));
    assert_eq!(fs::read_dir(format!("{dir}/all")).expect("list").count(), 3);
    check(None, &format!("check {dir}/all"), 0, "a complete backup");
}

#[test]
fn one_node_records_each_event_once_for_equal_feeds_of_all_shards() {
    let shards = Shards::start(2, 1, &[]);
    let (a, dir) = (&shards.nodes[0][0], shards.dir.path().display());
    let feeds =
        ["audit", "events"].map(|it| check(Some(a), &format!("shard feed {it} EVENTS $"), 0, it));
    let other = format!("alerts:{}", shards.key(1, ""));
    expect(&shards, 1, &format!("FEED SET {other} EVENTS $ LOCAL"), "OK");
    check(Some(a), &format!("backup {dir}/all"), 0, "2 shards");
    let loads = [format!("restore {dir}/all"), format!("import --from 127.0.0.1:{}", a.port)];
    for (at, load) in loads.iter().enumerate() {
        let whole = Node::start(&shards.dir.path().join(at.to_string()), &[]);
        let mut client = whole.client();
        let output = check(Some(&whole), load, 0, "an equal feed of another shard");
        assert!(!output.contains("covers only"), "{output}");
        assert_eq!(query(&mut client, "SET foo 1"), "OK");
        assert_eq!(query(&mut client, &format!("XLEN {other}")), "1");
        for streams in &feeds {
            let lengths = streams.lines().map(|key| query(&mut client, &format!("XLEN {key}")));
            let mut lengths: Vec<_> = lengths.collect();
            lengths.sort(); // an import reads the shards in any order
            assert_eq!(lengths, ["0", "1"], "{load}");
        }
    }
}

#[test]
fn file_of_one_shard_does_not_bring_back_a_deleted_user() {
    let shards = Shards::start(2, 1, &[]);
    let (b, dir) = (Some(&shards.nodes[1][0]), shards.dir.path().display());
    for (shard, line) in [(0, "SET bar 1"), (1, "SET foo 1"), (1, "ACL SETUSER ann")] {
        expect(&shards, shard, line, "OK");
    }
    check(b, &format!("backup {dir}/b.rdb --one-shard"), 0, "only shard b");
    expect(&shards, 1, "DEL foo", "1");
    expect(&shards, 1, "ACL DELUSER ann", "1");
    check(b, &format!("restore {dir}/b.rdb"), 0, "restored 1 key");
    expect(&shards, 0, "ACL USERS", "[default]");
}

#[test]
fn copy_of_a_shard_names_the_slots_that_were_moving() {
    let mut shards = Shards::start(2, 1, &[]);
    let dir = shards.dir.path().display().to_string();
    expect(&shards, 0, "SET bar 1", "OK");
    move_bar(&shards);
    let history = check(None, &format!("history key bar --dir {dir}/a1"), 0, "to shard b");
    let moved = history.lines().find(|line| line.contains("moved with")).expect("a line");
    let finish: u64 = moved.split(' ').nth(1).and_then(|it| it.parse().ok()).expect("an index");
    let export = format!("export {dir}/a.rdb --dir {dir}/a1 --to {}", finish - 1);
    check(None, &export, 0, "lacks slots 5061, which were moving");
    check(None, &format!("check {dir}/a.rdb"), 0, "lacks slots 5061, which were moving");

    shards.nodes[0][0].kill();
    let recover = format!("recover --dir {dir}/a1 --output {dir}/new");
    check(None, &format!("{recover} --skip {finish} --accept-loss"), 1, "a step of a move");
    check(None, &recover, 0, "steadfast shard replace a=");
}

#[test]
fn import_sends_keys_and_commands_to_their_shards() {
    let shards = Shards::start(2, 1, &["--maxmemory", "4mb"]);
    let (a, dir) = (Some(&shards.nodes[0][0]), shards.dir.path().display());
    let import = |commands: &str, code, expected| {
        let mut file = Vec::new();
        for line in commands.split("; ") {
            encode_command(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>(), &mut file);
        }
        fs::write(format!("{dir}/appendonly.aof"), file).expect("write a file");
        check(a, &format!("import {dir}/appendonly.aof --empty-first"), code, expected);
    };
    let commands =
        "MSET foo 1 bar 2 x 3 b 4; MULTI; INCR foo; INCR bar; EXEC; DEL x b; MULTI; DEL foo";
    import(commands, 0, "shards a, b");
    let check_unchanged = || {
        for (shard, key, value) in [(0, "bar", "3"), (1, "foo", "2")] {
            expect(&shards, shard, "DBSIZE", "1");
            expect(&shards, shard, &format!("GET {key}"), value);
        }
    };
    check_unchanged();
    import("SET foo 1; RENAME foo bar", 1, "`RENAME foo`, whose keys are not in one slot");

    let whole = Node::start(&shards.dir.path().join("whole"), &[]);
    for line in ["SET bar 5", "SETRANGE foo 8000000 x", "FEED SET events EVENTS A"] {
        query(&mut whole.client(), line);
    }
    check(Some(&whole), &format!("backup {dir}/whole.rdb"), 0, "3 keys");
    check(a, &format!("restore {dir}/whole.rdb --empty-first"), 1, "shard b: the data needs");
    let own = format!("import --from 127.0.0.1:{} --empty-first", shards.nodes[1][0].port);
    check(a, &own, 1, "same cluster as the target");
    check_unchanged();

    assert_eq!(query(&mut whole.client(), "SET foo 6"), "OK");
    let from = format!("import --from 127.0.0.1:{} --empty-first", whole.port);
    check(a, &from, 0, "skipped: the feed `events`");
    expect(&shards, 0, "GET bar", "5");
    expect(&shards, 1, "GET foo", "6");
}

#[test]
fn history_of_all_shards_follows_a_move() {
    let shards = Shards::start(2, 1, &[]);
    let (a, dir) = (Some(&shards.nodes[0][0]), shards.dir.path().display());
    for (shard, key) in [(0, "bar"), (1, "foo")] {
        expect(&shards, shard, &format!("SET {key} secret-{key}"), "OK");
        expect(&shards, shard, "FLUSHALL", "OK");
    }
    expect(&shards, 0, "SET {bar}new secret-new", "OK");
    fs::create_dir(format!("{dir}/early")).expect("create a directory");
    check(None, &format!("archive --dir {dir}/a1 --to {dir}/early --once"), 0, "");
    move_bar(&shards);
    expect(&shards, 1, "SET {bar}new later", "OK");

    let output = check(None, &format!("history key {{bar}}new --dir {dir}/a1"), 0, "to shard b");
    assert!(output.contains("created") && !output.contains("deleted"), "{output}");
    let output = check(None, &format!("history key {{bar}}new --dir {dir}/b1"), 0, "from shard a");
    assert!(output.contains("changed by SET") && !output.contains("created"), "{output}");

    let both = format!("--dir {dir}/b1 --dir {dir}/a1");
    check(a, &format!("restore --to 5 {both}"), 1, "numbers its own entries");
    check(a, &format!("restore --to latest --dir {dir}/a1 --dir {dir}/a1"), 1, "the same shard");
    check(a, &format!("undo {both}"), 1, "the slots of 1 key have moved");
    expect(&shards, 1, "EXISTS foo", "0");
    check(a, &format!("undo --accept-gap {both}"), 0, "restored 2 keys");
    expect(&shards, 1, "GET bar", "secret-bar");
    expect(&shards, 1, "GET foo", "secret-foo");
    // Both states have the slot of `bar`, and that of shard b is the later one.
    check(
        a,
        &format!("restore --to latest --dir {dir}/b1 --dir {dir}/early"),
        0,
        "restored 0 keys, found 3 equal keys",
    );
    expect(&shards, 1, "GET {bar}new", "later");

    // The steps of the move have put the old value into the log of shard b.
    let has_secret = || {
        let files = fs::read_dir(format!("{dir}/b1")).expect("list").flatten();
        let mut contents = files.filter_map(|file| fs::read(file.path()).ok());
        contents.any(|bytes| String::from_utf8_lossy(&bytes).contains("secret-new"))
    };
    assert!(has_secret());
    check(Some(&shards.nodes[1][0]), "history purge", 0, "purge the nodes of all shards");
    assert!(!has_secret());
}

#[test]
fn backup_of_full_shards_fits_a_new_deployment_whose_slots_differ() {
    let flags = ["--maxmemory", "1mb", "--maxmemory-policy", "noeviction"];
    let (source, target) = (Shards::start(2, 1, &flags), Shards::start(2, 1, &flags));
    let (a, value) = (Some(&source.nodes[0][0]), "v".repeat(10_000));
    // Both hash tags are in the slots that the new shard `a` has at first.
    check(a, "shard move 5061 --to b", 0, "");
    for (shard, tag) in [(0, "b"), (1, "bar")] {
        let mut client = source.client(shard);
        for number in 0..80 {
            assert_eq!(query(&mut client, &format!("SET {{{tag}}}{number} {value}")), "OK");
        }
    }
    let backup = source.dir.path().join("backup").display().to_string();
    check(a, &format!("backup {backup}"), 0, "");
    check(Some(&target.nodes[0][0]), &format!("restore {backup}"), 0, "restored 160 keys");
    assert_eq!(query(&mut target.client(1), "DBSIZE"), "80");
}
