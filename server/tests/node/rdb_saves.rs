//! SAVE, BGSAVE, `save` rules and shutdowns write a current RDB file, and INFO reports on them.

use std::fs;
use std::path::Path;

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, TempDir, heard, said, steadfast, wait_for};
use crate::migration::rdb;
use crate::reference::Redis;
use crate::three_nodes::Cluster;

/// Whether the file contains `text`. RDB files of a node are not compressed.
pub(crate) fn contains(path: &Path, text: &str) -> bool {
    let bytes = fs::read(path).unwrap_or_default();
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

/// A new directory whose `dump.rdb` is a copy of `file`.
pub(crate) fn directory_with(file: &Path) -> TempDir {
    let dir = TempDir::new();
    fs::copy(file, dir.path().join("dump.rdb")).expect("the file exists");
    dir
}

/// Sends each command and compares its reply.
pub(crate) fn expect(client: &mut Client, exchanges: &[(&str, &str)]) {
    for (command, expected) in exchanges {
        assert_eq!(said(client, command), *expected, "{command}");
    }
}

fn field(node: &Node, name: &str) -> String {
    node.info(name).expect("INFO has the field")
}

fn wait_until_saved(node: &Node) {
    wait_for("the save ends", || (field(node, "rdb_bgsave_in_progress") == "0").then_some(()));
}

/// On a volume that Redis has left, SAVE replaces `dump.rdb` with current data and keeps Redis's file. A backup script finds the file by
/// CONFIG GET. The copy has no users, so it can't bring back a revoked password.
#[test]
fn save_then_copy_is_a_backup() {
    let dir = TempDir::new();
    let dump = dir.path().join("dump.rdb");
    let of_redis = rdb(&[], &[("balance", "at-the-migration")]);
    fs::write(&dump, &of_redis).expect("the directory is writable");
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_eq!(field(&node, "rdb_last_load_keys_loaded"), "1");
    expect(
        &mut client,
        &[
            ("SET balance today", "OK"),
            ("ACL SETUSER bob on >old", "OK"),
            ("SAVE", "OK"),
            ("SAVE", "OK"),
        ],
    );
    assert_eq!(said(&mut client, "CONFIG GET dir"), format!("[dir {}]", dir.path().display()));
    assert_eq!(said(&mut client, "CONFIG GET dbfilename"), "[dbfilename dump.rdb]");
    assert_eq!(fs::read(dir.path().join("dump.rdb.replaced")).expect("it was kept"), of_redis);

    let copy = directory_with(&dump);
    let restored = Node::start(copy.path(), &[]);
    expect(&mut restored.client(), &[("GET balance", "today"), ("ACL USERS", "[default]")]);

    expect(&mut client, &[("SET balance later", "OK")]);
    node.kill();
    node.restart();
    expect(&mut node.client(), &[("GET balance", "later")]);
}

/// The counter of changes starts at zero, also after a restart, and counts keys. BGSAVE is complete when INFO says so.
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
        said(&mut client, command);
        assert_eq!(changes(&node), expected, "{command}");
    }
    let started = said(&mut client, "LASTSAVE");
    client.send_raw(b"BGSAVE\r\nBGSAVE SCHEDULE\r\n").expect("the node serves");
    assert_eq!(heard(&mut client), "Background saving started");
    assert_eq!(heard(&mut client), "-ERR Background save already in progress");
    wait_until_saved(&node);
    assert!(contains(&dir.path().join("dump.rdb"), "marker"));
    assert_eq!(
        [changes(&node), field(&node, "rdb_saves"), field(&node, "rdb_last_bgsave_status")],
        ["0", "1", "ok"]
    );
    wait_for("LASTSAVE moves", || {
        expect(&mut client, &[("SAVE", "OK")]);
        (said(&mut client, "LASTSAVE") > started).then_some(())
    });

    // A snapshot alone is no save.
    let saves = field(&node, "rdb_saves");
    expect(
        &mut client,
        &[("SET a 3", "OK"), ("BGREWRITEAOF", "Background append only file rewriting started")],
    );
    wait_for("the snapshot ends", || {
        (field(&node, "aof_rewrite_in_progress") == "0").then_some(())
    });
    assert_eq!((changes(&node), field(&node, "rdb_saves")), ("1".to_owned(), saves));
    node.kill();
    node.restart();
    drop(node.client());
    assert_eq!(changes(&node), "0");
}

/// Rules add up on the command line, and CONFIG SET replaces them. After a crash they also save changes from before the start.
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
    expect(&mut client, &[("CONFIG GET save", "[save 900 1 300 10]"), ("SET key first", "OK")]);
    assert!(client.refused(&["CONFIG", "SET", "save", "1"]).ends_with("Invalid save parameters"));
    assert!(!file.exists());
    assert_eq!(client.call(&["CONFIG", "SET", "save", "1 1"]).expect("the node serves"), Reply::Ok);
    expect(&mut client, &[("CONFIG GET save", "[save 1 1]")]);
    wait_for("the rule saves", || contains(&file, "first").then_some(()));
    assert_eq!(client.call(&["CONFIG", "SET", "save", ""]).expect("the node serves"), Reply::Ok);
    expect(&mut client, &[("SET key second", "OK")]);
    node.kill();
    node.restart_once_with(&["--save", "1", "1"]);
    wait_for("the rule saves after the crash", || contains(&file, "second").then_some(()));
}

/// With a rule, FLUSHALL saves at once, also from a script. A SAVE is not refused because of that save, and has the later writes.
#[test]
fn flushall_saves_if_there_are_rules() {
    let dir = TempDir::new();
    let file = dir.path().join("dump.rdb");
    let node = Node::start(dir.path(), &["--save", "900", "1000000"]);
    let mut client = node.client();
    for flush in [&["FLUSHALL"][..], &["EVAL", "return redis.call('FLUSHALL')", "0"]] {
        expect(&mut client, &[("SET key flushed", "OK"), ("SAVE", "OK")]);
        assert!(contains(&file, "flushed"));
        client.call(flush).expect("the node serves");
        wait_for("it saves", || (!contains(&file, "flushed")).then_some(()));
    }
    expect(&mut client, &[("SET key later", "OK"), ("SAVE", "OK")]);
    assert!(contains(&file, "later"));
}

/// A restore empties the node without FLUSHALL, whose save would overwrite the backup.
#[test]
fn a_restore_does_not_overwrite_its_own_file() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--save", "900", "1000000"]);
    let mut client = node.client();
    expect(
        &mut client,
        &[("SET key saved", "OK"), ("SAVE", "OK"), ("SELECT 3", "OK"), ("SET other 1", "OK")],
    );
    let (file, port) = (dir.path().join("dump.rdb").display().to_string(), node.port.to_string());
    let output = steadfast(&["restore", &file, "--port", &port, "--empty-first"]).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
    expect(&mut client, &[("DBSIZE", "0"), ("SELECT 0", "OK"), ("GET key", "saved")]);
    assert_eq!((node.info("cmdstat_flushall"), field(&node, "rdb_saves")), (None, "1".to_owned()));
}

/// A shutdown writes the file exactly when Redis would.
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
        expect(&mut client, &[("SET key marker", "OK")]);
        if stop.starts_with("SHUTDOWN") {
            client.send(&stop.split(' ').collect::<Vec<_>>()).expect("the node serves");
        } else {
            node.signal(stop);
        }
        assert_eq!(node.exit_code(), Some(0));
        assert_eq!(contains(&dir.path().join("dump.rdb"), "marker"), saves, "{flags:?} {stop}");
    }
}

/// A save that fails is reported, leaves no temporary file, and does not stop writes.
#[test]
fn a_failed_save_is_reported() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let dump = dir.path().join("dump.rdb");
    fs::create_dir(&dump).expect("the directory is writable");
    expect(&mut client, &[("SET key 1", "OK")]);
    let refused = client.refused(&["SAVE"]);
    assert!(refused.starts_with("ERR cannot write") && refused.contains("dump.rdb"), "{refused}");
    assert_eq!(
        [field(&node, "rdb_last_bgsave_status"), field(&node, "rdb_changes_since_last_save")],
        ["err", "1"]
    );
    let mut names = fs::read_dir(dir.path()).expect("it exists").flatten();
    assert!(names.all(|file| !file.file_name().to_string_lossy().starts_with("temp-")));
    fs::remove_dir(&dump).expect("it is empty");
    expect(&mut client, &[("SET key 2", "OK"), ("SAVE", "OK")]);
    assert_eq!(field(&node, "rdb_last_bgsave_status"), "ok");
}

/// `dbfilename` is protected as in Redis, and never names a file of the node or another file that is no RDB file.
#[test]
fn dbfilename_changes_only_when_allowed() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    let refused = node.client().refused(&["CONFIG", "SET", "dbfilename", "other.rdb"]);
    assert!(refused.ends_with("can't set protected config"), "{refused}");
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
        client.refused(&["CONFIG", "SET", "dbfilename", name]);
    }
    fs::write(dir.path().join("users.acl"), "user default on").expect("the directory is writable");
    expect(
        &mut client,
        &[("SET key marker", "OK"), ("SAVE", "OK"), ("CONFIG SET dbfilename users.acl", "OK")],
    );
    client.refused(&["SAVE"]);
    expect(&mut client, &[("CONFIG SET dbfilename other.rdb", "OK"), ("SAVE", "OK")]);
    assert!(contains(&dir.path().join("other.rdb"), "marker"));
    for flags in [&["--dbfilename", "other.rdb"][..], &[]] {
        node.kill();
        node.restart_once_with(flags);
        expect(&mut node.client(), &[("GET key", "marker")]);
    }
}

/// The file of a follower has the writes that the leader had acknowledged, also if the follower was behind when SAVE arrived.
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
        assert_eq!(said(&mut writer, &format!("SET {key} {large}")), "OK");
    }
    expect(&mut writer, &[("SET key marker", "OK")]);
    saver.send(&["SAVE"]).expect("the socket has a buffer");
    cluster.nodes[follower].signal("CONT");
    assert_eq!(heard(&mut saver), "OK");
    assert!(contains(&cluster.dirs[follower].path().join("dump.rdb"), "marker"));
    assert!(!cluster.dirs[leader].path().join("dump.rdb").exists());
}

/// Fills one key of each type with far more than a section of a snapshot holds.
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
    assert_eq!(client.call(&["EVAL", FILL, "0"]).expect("the node serves"), Reply::Nil);
    wait_for("the key expires", || (said(&mut client, "DBSIZE") == "4007").then_some(()));
    expect(&mut client, &[("SAVE", "OK")]);
    let summary = client.call(&["EVAL", SUMMARY, "0"]).expect("the node serves");
    assert!(matches!(summary, Reply::Array(_)), "{summary:?}");
    (directory_with(&dir.path().join("dump.rdb")), summary)
}

/// Values that are written in parts are loaded as they were.
#[test]
fn large_values_are_saved_whole() {
    let (dir, summary) = save_large_values();
    let node = Node::start(dir.path(), &[]);
    assert_eq!(node.client().call(&["EVAL", SUMMARY, "0"]).expect("the node serves"), summary);
}

/// Redis loads the file.
#[test]
#[ignore = "needs a real Redis"]
fn redis_loads_a_saved_file() {
    let (dir, summary) = save_large_values();
    for variable in ["STEADFAST_REDIS", "STEADFAST_REDIS_8_8"] {
        let redis = Redis::start(variable, &dir, &[]);
        assert_eq!(
            redis.client().call(&["EVAL", SUMMARY, "0"]).expect("it serves"),
            summary,
            "{variable}"
        );
    }
}

/// A save needs little memory, however large one value is.
#[test]
#[ignore = "writes 200 MB"]
fn long_a_save_holds_no_large_value() {
    let fill = "local pad = string.rep('x', 1000) for i = ARGV[1] * 1000, ARGV[1] * 1000 + 999 do \
        redis.call('XADD', 'stream', '*', 'f', pad) redis.call('RPUSH', 'list', pad) redis.call('APPEND', 'string', pad) \
        redis.call('HSET', 'timed', i, pad) redis.call('HEXPIRE', 'timed', 1000, 'FIELDS', 1, i) end";
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    for round in 0..50 {
        let reply = client.call(&["EVAL", fill, "0", &round.to_string()]);
        assert_eq!(reply.expect("the node serves"), Reply::Nil);
    }
    let process = Path::new("/proc").join(field(&node, "process_id"));
    let peak_kib = || -> u64 {
        let status = fs::read_to_string(process.join("status")).expect("this is Linux");
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        line.and_then(|line| line.trim_end_matches("kB").trim().parse().ok()).expect("it is there")
    };
    fs::write(process.join("clear_refs"), "5").expect("Linux resets the peak");
    let before = peak_kib();
    expect(&mut client, &[("SAVE", "OK")]);
    assert!(peak_kib() < before + (20 << 10), "{before} KiB grew to {}", peak_kib());
    assert!(fs::metadata(dir.path().join("dump.rdb")).is_ok_and(|file| file.len() > 200_000_000));
}
