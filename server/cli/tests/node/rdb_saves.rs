//! SAVE, BGSAVE, `save` rules and shutdowns write a current RDB file, and INFO reports on them.

use std::fs;
use std::path::Path;

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, TempDir, next_reply, query, steadfast, wait_for};
use crate::migration::rdb;
use crate::reference::Redis;
use crate::three_nodes::Cluster;

/// Returns whether the file contains `text`. This works for RDB files because a node does not
/// compress them.
pub(crate) fn contains(path: &Path, text: &str) -> bool {
    let bytes = fs::read(path).unwrap_or_default();
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

/// Creates a directory whose `dump.rdb` is a copy of `file`.
pub(crate) fn directory_with(file: &Path) -> TempDir {
    let dir = TempDir::new();
    fs::copy(file, dir.path().join("dump.rdb")).expect("the file exists");
    dir
}

/// Sends each command and compares its reply.
pub(crate) fn assert_replies(client: &mut Client, exchanges: &[(&str, &str)]) {
    for (command, expected) in exchanges {
        assert_eq!(query(client, command), *expected, "{command}");
    }
}

fn field(node: &Node, name: &str) -> String {
    node.info(name).expect("INFO has the field")
}

fn wait_until_saved(node: &Node) {
    wait_for("the save finishes", || (field(node, "rdb_bgsave_in_progress") == "0").then_some(()));
}

/// On a former Redis volume, SAVE replaces `dump.rdb` with current data and keeps a copy of Redis's
/// file. A backup script can locate the file with CONFIG GET. The file contains no users, so it
/// cannot restore a revoked password.
#[test]
fn save_then_copy_is_a_backup() {
    let dir = TempDir::new();
    let dump = dir.path().join("dump.rdb");
    let redis_dump = rdb(&[], &[("balance", "at-the-migration")]);
    fs::write(&dump, &redis_dump).expect("the directory is writable");
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_eq!(field(&node, "rdb_last_load_keys_loaded"), "1");
    assert_replies(
        &mut client,
        &[
            ("SET balance today", "OK"),
            ("ACL SETUSER bob on >old", "OK"),
            ("SAVE", "OK"),
            ("SAVE", "OK"),
        ],
    );
    assert_eq!(query(&mut client, "CONFIG GET dir"), format!("[dir {}]", dir.path().display()));
    assert_eq!(query(&mut client, "CONFIG GET dbfilename"), "[dbfilename dump.rdb]");
    let other_dump = rdb(&[], &[("balance", "elsewhere")]);
    fs::write(&dump, &other_dump).expect("the directory is writable");
    assert_replies(&mut client, &[("SAVE", "OK")]);
    let kept = ["dump.rdb.replaced", "dump.rdb.last.replaced"]
        .map(|name| fs::read(dir.path().join(name)).expect("the file was kept"));
    assert_eq!(kept, [redis_dump, other_dump]);

    let copy = directory_with(&dump);
    let restored = Node::start(copy.path(), &[]);
    assert_replies(&mut restored.client(), &[("GET balance", "today"), ("ACL USERS", "[default]")]);

    assert_replies(&mut client, &[("SET balance later", "OK")]);
    node.kill();
    node.restart();
    assert_replies(&mut node.client(), &[("GET balance", "later")]);
}

/// The change counter counts changed keys, and resets to zero on restart. Once INFO reports that
/// BGSAVE has finished, the file is complete.
#[test]
fn info_follows_changes_and_saves() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let changes = |node: &Node| field(node, "rdb_changes_since_last_save");
    assert_eq!(changes(&node), "0");
    for (command, expected) in [
        ("SET a 1", "1"),
        ("GET a", "1"),
        ("MSET a 2 b 2 c 2", "4"),
        ("FLUSHALL", "7"),
        ("RPUSH from job", "8"),
        ("LMOVE from to LEFT LEFT", "9"),
        ("BITFIELD bits INCRBY i5 0 1", "10"),
        ("FLUSHALL", "12"),
        ("SET a marker", "13"),
    ] {
        query(&mut client, command);
        assert_eq!(changes(&node), expected, "{command}");
    }
    let started = query(&mut client, "LASTSAVE");
    client.send_raw(b"BGSAVE\r\nBGSAVE SCHEDULE\r\n").expect("the node is serving");
    assert_eq!(next_reply(&mut client), "Background saving started");
    assert_eq!(next_reply(&mut client), "-ERR Background save already in progress");
    wait_until_saved(&node);
    assert!(contains(&dir.path().join("dump.rdb"), "marker"));
    assert_eq!(
        [changes(&node), field(&node, "rdb_saves"), field(&node, "rdb_last_bgsave_status")],
        ["0", "1", "ok"]
    );
    wait_for("LASTSAVE advances", || {
        assert_replies(&mut client, &[("SAVE", "OK")]);
        (query(&mut client, "LASTSAVE") > started).then_some(())
    });

    // A snapshot does not count as a save.
    let saves = field(&node, "rdb_saves");
    assert_replies(
        &mut client,
        &[("SET a 3", "OK"), ("BGREWRITEAOF", "Background append only file rewriting started")],
    );
    wait_for("the snapshot finishes", || {
        (field(&node, "aof_rewrite_in_progress") == "0").then_some(())
    });
    assert_eq!((changes(&node), field(&node, "rdb_saves")), ("1".to_owned(), saves));
    node.kill();
    node.restart();
    drop(node.client());
    assert_eq!(changes(&node), "0");
}

/// `save` rules accumulate on the command line, and CONFIG SET replaces them. After a crash,
/// unsaved changes from before the restart also trigger a rule.
#[test]
fn save_rules_write_the_file() {
    let dir = TempDir::new();
    let file = dir.path().join("data.rdb");
    let flags = [
        "--save",
        "5",
        "5",
        "--save",
        "",
        "--save",
        "900",
        "1",
        "--save",
        "300 10",
        "--dbfilename",
        "data.rdb",
    ];
    let mut node = Node::start(dir.path(), &flags);
    let mut client = node.client();
    assert_replies(
        &mut client,
        &[("CONFIG GET save", "[save 900 1 300 10]"), ("SET key first", "OK")],
    );
    assert!(
        client.call_error(&["CONFIG", "SET", "save", "1"]).ends_with("Invalid save parameters")
    );
    assert!(!file.exists());
    assert_eq!(
        client.call(&["CONFIG", "SET", "save", "1 1"]).expect("the node is serving"),
        Reply::Ok
    );
    assert_replies(&mut client, &[("CONFIG GET save", "[save 1 1]")]);
    wait_for("the rule triggers a save", || contains(&file, "first").then_some(()));
    assert_eq!(
        client.call(&["CONFIG", "SET", "save", ""]).expect("the node is serving"),
        Reply::Ok
    );
    assert_replies(&mut client, &[("SET key second", "OK")]);
    node.kill();
    node.restart_once_with(&["--save", "1", "1"]);
    wait_for("the rule triggers a save after the crash", || {
        contains(&file, "second").then_some(())
    });
}

/// If a `save` rule is configured, FLUSHALL saves immediately, even from a script. That save does
/// not cause a later SAVE to fail or miss writes.
#[test]
fn flushall_saves_if_there_are_rules() {
    let dir = TempDir::new();
    let file = dir.path().join("dump.rdb");
    let node = Node::start(dir.path(), &["--save", "900", "1000000"]);
    let mut client = node.client();
    for flush in [&["FLUSHALL"][..], &["EVAL", "return redis.call('FLUSHALL')", "0"]] {
        assert_replies(&mut client, &[("SET key flushed", "OK"), ("SAVE", "OK")]);
        assert!(contains(&file, "flushed"));
        client.call(flush).expect("the node is serving");
        wait_for("the file is saved", || (!contains(&file, "flushed")).then_some(()));
    }
    assert_replies(&mut client, &[("SET key later", "OK"), ("SAVE", "OK")]);
    assert!(contains(&file, "later"));
}

/// A restore empties the node without using FLUSHALL, because FLUSHALL would trigger a save that
/// overwrites the backup.
#[test]
fn a_restore_does_not_overwrite_its_own_file() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--save", "900", "1000000"]);
    let mut client = node.client();
    assert_replies(
        &mut client,
        &[("SET key saved", "OK"), ("SAVE", "OK"), ("SELECT 3", "OK"), ("SET other 1", "OK")],
    );
    let (file, port) = (dir.path().join("dump.rdb").display().to_string(), node.port.to_string());
    let output = steadfast(&["restore", &file, "--port", &port, "--empty-first"]).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
    assert_replies(&mut client, &[("DBSIZE", "0"), ("SELECT 0", "OK"), ("GET key", "saved")]);
    assert_eq!((node.info("cmdstat_flushall"), field(&node, "rdb_saves")), (None, "1".to_owned()));
}

/// A shutdown writes the file in exactly the cases in which Redis would.
#[test]
fn shutdowns_save_as_in_redis() {
    let rules = ["--save", "900", "1"];
    for (flags, stop, saves) in [
        (&rules[..], "TERM", true),
        (&rules, "SHUTDOWN", true),
        (&rules, "SHUTDOWN NOSAVE", false),
        (&[], "TERM", false),
        (&[], "SHUTDOWN SAVE", true),
        (&["--save", "900 1", "--shutdown-on-sigterm", "nosave", "now"], "TERM", false),
        (&["--shutdown-on-sigint", "save"], "INT", true),
    ] {
        let dir = TempDir::new();
        let mut node = Node::start(dir.path(), flags);
        let mut client = node.client();
        assert_replies(&mut client, &[("SET key marker", "OK")]);
        if stop.starts_with("SHUTDOWN") {
            client.send(&stop.split(' ').collect::<Vec<_>>()).expect("the node is serving");
        } else {
            node.signal(stop);
        }
        assert_eq!(node.exit_code(), Some(0));
        assert_eq!(contains(&dir.path().join("dump.rdb"), "marker"), saves, "{flags:?} {stop}");
    }
}

#[test]
fn a_node_keeps_running_if_shutdown_save_fails() {
    for flags in [&["--save", "", "--appendonly", "no"][..], &[]] {
        let dir = TempDir::new();
        let (mut node, file) = (Node::start(dir.path(), flags), dir.path().join("dump.rdb"));
        let mut client = node.client();
        fs::create_dir_all(file.join("in the way")).expect("create directory");
        assert_replies(&mut client, &[("SET key marker", "OK")]);
        assert!(client.call_error(&["SHUTDOWN", "SAVE"]).contains("Errors trying to SHUTDOWN"));
        assert_replies(&mut client, &[("APPEND key -2", "8")]);
        fs::remove_dir_all(&file).expect("remove directory");
        client.send(&["SHUTDOWN", "SAVE"]).expect("the node is serving");
        drop(client);
        assert_eq!(node.exit_code(), Some(0));
        assert!(contains(&file, "marker-2"), "{flags:?}");
    }
}

#[test]
fn shutdown_save_without_persistence_keeps_every_acknowledged_write() {
    let (dir, flags) = (TempDir::new(), ["--save", "", "--appendonly", "no"]);
    let mut node = Node::start(dir.path(), &flags);
    let (mut writer, mut operator, mut acknowledged) = (node.client(), node.client(), 0);
    while let Ok(Reply::Int(count)) = writer.call(&["INCR", "count"]) {
        acknowledged = count;
        if count == 100 {
            operator.send(&["SHUTDOWN", "SAVE"]).expect("the node is serving");
        }
    }
    assert_eq!(node.exit_code(), Some(0));
    node.restart();
    assert_eq!(query(&mut node.client(), "GET count"), acknowledged.to_string());
}

#[test]
fn a_save_does_not_replace_a_directory_that_has_vanished() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--save", "", "--appendonly", "no"]);
    let mut client = node.client();
    fs::remove_dir_all(dir.path()).expect("remove directory");
    assert!(client.call_error(&["SAVE"]).contains("No such file"));
}

/// A save that fails is reported, leaves no temporary file, and does not stop writes.
#[test]
fn a_failed_save_is_reported() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let dump = dir.path().join("dump.rdb");
    fs::create_dir(&dump).expect("the directory is writable");
    assert_replies(&mut client, &[("SET key 1", "OK")]);
    let error = client.call_error(&["SAVE"]);
    assert!(error.starts_with("ERR cannot write") && error.contains("dump.rdb"), "{error}");
    assert_eq!(
        [field(&node, "rdb_last_bgsave_status"), field(&node, "rdb_changes_since_last_save")],
        ["err", "1"]
    );
    let mut names = fs::read_dir(dir.path()).expect("the directory exists").flatten();
    assert!(names.all(|file| !file.file_name().to_string_lossy().starts_with("temp-")));
    fs::remove_dir(&dump).expect("the directory is empty");
    assert_replies(&mut client, &[("SET key 2", "OK"), ("SAVE", "OK")]);
    assert_eq!(field(&node, "rdb_last_bgsave_status"), "ok");
}

/// `dbfilename` is protected as in Redis. It cannot be used to overwrite the node's own files or
/// any other non-RDB file.
#[test]
fn dbfilename_changes_only_when_allowed() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    let error = node.client().call_error(&["CONFIG", "SET", "dbfilename", "other.rdb"]);
    assert!(error.ends_with("can't set protected config"), "{error}");
    node.kill();
    node.restart_once_with(&["--enable-protected-configs", "local"]);
    let mut client = node.client();
    for name in [
        "../other.rdb",
        "meta",
        "log-0000000000000002",
        "other.part",
        "adopted-1.rdb",
        "damaged-1.rdb",
    ] {
        client.call_error(&["CONFIG", "SET", "dbfilename", name]);
    }
    fs::write(dir.path().join("users.acl"), "user default on").expect("the directory is writable");
    assert_replies(
        &mut client,
        &[("SET key marker", "OK"), ("SAVE", "OK"), ("CONFIG SET dbfilename users.acl", "OK")],
    );
    client.call_error(&["SAVE"]);
    assert_replies(&mut client, &[("CONFIG SET dbfilename other.rdb", "OK"), ("SAVE", "OK")]);
    assert!(contains(&dir.path().join("other.rdb"), "marker"));
    for flags in [&["--dbfilename", "other.rdb"][..], &[]] {
        node.kill();
        node.restart_once_with(flags);
        assert_replies(&mut node.client(), &[("GET key", "marker")]);
    }
}

/// A follower's file contains all writes that the leader has acknowledged, even if the follower was
/// lagging when SAVE arrived.
#[test]
fn a_follower_saves_all_acknowledged_writes() {
    let cluster = Cluster::start(&["--request-timeout", "50s"]);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let (mut writer, mut saver) =
        (cluster.nodes[leader].client(), cluster.nodes[follower].client());
    cluster.nodes[follower].pause();
    let large = "v".repeat(1 << 20);
    for key in 0..8 {
        assert_eq!(query(&mut writer, &format!("SET {key} {large}")), "OK");
    }
    assert_replies(&mut writer, &[("SET key marker", "OK")]);
    saver.send(&["SAVE"]).expect("the socket has a buffer");
    cluster.nodes[follower].signal("CONT");
    assert_eq!(next_reply(&mut saver), "OK");
    assert!(contains(&cluster.dirs[follower].path().join("dump.rdb"), "marker"));
    assert!(!cluster.dirs[leader].path().join("dump.rdb").exists());
}

/// Fills one key of each type with much more data than fits in a snapshot section.
const FILL: &str = "local pad = string.rep('x', 100) \
    for i = 1, 4000 do \
        redis.call('RPUSH', 'list', i, pad .. i) redis.call('HSET', 'hash', i, pad .. i) redis.call('SADD', 'set', i, pad .. i) \
        redis.call('ZADD', 'zset', i / 3, pad .. i) redis.call('XADD', 'stream', i .. '-1', 'f', pad) \
        redis.call('APPEND', 'string', pad .. i) \
        redis.call('SET', 'key' .. i, i) redis.call('HSET', 'timed', i, pad .. pad .. pad .. i) \
        if i % 3 > 0 then redis.call('HPEXPIREAT', 'timed', 4102444800000 + i, 'FIELDS', 1, i) end \
    end \
    redis.call('XGROUP', 'CREATE', 'stream', 'group', 0) \
    redis.call('XREADGROUP', 'GROUP', 'group', 'worker', 'COUNT', 9, 'STREAMS', 'stream', '>') \
    redis.call('PEXPIREAT', 'hash', 4102444800000) redis.call('SET', 'expired', string.rep(pad, 4000), 'PX', 1)";
const SUMMARY: &str = "local function sum(words, sorts) if sorts then table.sort(words) end return redis.sha1hex(table.concat(words, ' ')) end \
    return {redis.call('DBSIZE'), redis.call('XLEN', 'stream'), redis.call('PEXPIRETIME', 'hash'), sum({redis.call('GET', 'string')}), \
        sum(redis.call('LRANGE', 'list', 0, -1)), sum(redis.call('HGETALL', 'hash'), true), sum(redis.call('SMEMBERS', 'set'), true), \
        sum(redis.call('ZRANGE', 'zset', 0, -1)), redis.call('ZCOUNT', 'zset', 100, 200), sum(redis.call('HGETALL', 'timed'), true), \
        redis.call('HPEXPIRETIME', 'timed', 'FIELDS', 3, 1, 3, 4000), redis.call('XPENDING', 'stream', 'group'), \
        sum({cjson.encode(redis.call('XRANGE', 'stream', '-', '+'))})}";

/// Saves large values, and returns a directory with the file and the reply to `SUMMARY`.
fn save_large_values() -> (TempDir, Reply<'static>) {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_eq!(client.call(&["EVAL", FILL, "0"]).expect("the node is serving"), Reply::Nil);
    wait_for("the key expires", || (query(&mut client, "DBSIZE") == "4007").then_some(()));
    assert_replies(&mut client, &[("SAVE", "OK")]);
    let summary = client.call(&["EVAL", SUMMARY, "0"]).expect("the node is serving");
    assert!(matches!(summary, Reply::Array(_)), "{summary:?}");
    (directory_with(&dir.path().join("dump.rdb")), summary)
}

/// Values that are written in chunks are loaded unchanged.
#[test]
fn large_values_survive_save_and_load() {
    let (dir, summary) = save_large_values();
    let node = Node::start(dir.path(), &[]);
    assert_eq!(node.client().call(&["EVAL", SUMMARY, "0"]).expect("the node is serving"), summary);
}

#[test]
#[ignore = "needs a real Redis"]
fn redis_loads_a_saved_file() {
    let (dir, summary) = save_large_values();
    for variable in ["STEADFAST_REDIS", "STEADFAST_REDIS_8_8"] {
        let redis = Redis::start(variable, &dir, &[]);
        assert_eq!(
            redis.client().call(&["EVAL", SUMMARY, "0"]).expect("Redis is serving"),
            summary,
            "{variable}"
        );
    }
}

/// A save needs little memory, regardless of value sizes.
#[test]
#[ignore = "writes 200 MB"]
fn long_save_does_not_buffer_large_values() {
    let fill = "local pad = string.rep('x', 1000) for i = ARGV[1] * 1000, ARGV[1] * 1000 + 999 do \
        redis.call('XADD', 'stream', '*', 'f', pad) redis.call('RPUSH', 'list', pad) redis.call('APPEND', 'string', pad) \
        redis.call('HSET', 'timed', i, pad) redis.call('HEXPIRE', 'timed', 1000, 'FIELDS', 1, i) end";
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    for round in 0..50 {
        let reply = client.call(&["EVAL", fill, "0", &round.to_string()]);
        assert_eq!(reply.expect("the node is serving"), Reply::Nil);
    }
    let process = Path::new("/proc").join(field(&node, "process_id"));
    let peak_kib = || -> u64 {
        let status = fs::read_to_string(process.join("status")).expect("/proc is available");
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        line.and_then(|line| line.trim_end_matches("kB").trim().parse().ok())
            .expect("the status includes VmHWM")
    };
    fs::write(process.join("clear_refs"), "5").expect("Linux resets the peak");
    let before = peak_kib();
    assert_replies(&mut client, &[("SAVE", "OK")]);
    assert!(peak_kib() < before + (20 << 10), "{before} KiB grew to {}", peak_kib());
    assert!(fs::metadata(dir.path().join("dump.rdb")).is_ok_and(|file| file.len() > 200_000_000));
}
