//! RDB files of Redis 8 and Valkey 9, and unusual files that Redis accepts.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};

use crate::harness::{Client, Node, TempDir, query, startup_error, steadfast, wait_for};
use crate::rdb_saves::{assert_replies, directory_with};
use crate::reference::Redis;

/// The commands that created `tests/redis-8.8/all.rdb`. The file also has a key `array` of the
/// array type. `REDIS_READS` lists reads and their expected replies.
const REDIS_WRITES: [&str; 10] = [
    "XADD stream 1-1 f v",
    "XADD stream 1-2 f v",
    "XADD stream 1-3 f v",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group worker STREAMS stream >",
    "XNACK stream group FAIL IDS 1 1-3",
    "XADD once IDMP producer id * f v",
    "HSET hash a 1 b 2",
    "HPEXPIREAT hash 4102444800000 FIELDS 1 a",
    "SET text hello PXAT 4102444800000",
];
const REDIS_READS: [(&str, &str); 5] = [
    ("XRANGE stream 1-3 +", "[[1-3 [f v]]]"),
    ("XPENDING stream group", "[3 1-1 1-3 [[worker 2]]]"),
    ("XLEN once", "1"),
    ("HPEXPIRETIME hash FIELDS 2 a b", "[4102444800000 -1]"),
    ("PEXPIRETIME text", "4102444800000"),
];
/// The commands that created `tests/valkey-9.1/all.rdb`. `VALKEY_READS` lists reads and their
/// expected replies.
const VALKEY_WRITES: [&str; 4] = [
    "HSET hash a 1 b 2",
    "HPEXPIREAT hash 4102444800000 FIELDS 1 a",
    "XADD stream 1-1 f v",
    "SET text hello",
];
const VALKEY_READS: [(&str, &str); 4] = [
    ("HMGET hash a b", "[1 2]"),
    ("HPEXPIRETIME hash FIELDS 2 a b", "[4102444800000 -1]"),
    ("XLEN stream", "1"),
    ("GET text", "hello"),
];

fn fixture(release: &str) -> TempDir {
    directory_with(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests").join(release).join("all.rdb"),
    )
}

/// Creates a directory with a `dump.rdb` that consists of `parts`, the EOF opcode, a zero checksum
/// and `trailer`.
fn crafted_dump(parts: &[&[u8]], trailer: &[u8]) -> TempDir {
    let dir = TempDir::new();
    let file = [&parts.concat(), &b"\xff\0\0\0\0\0\0\0\0"[..], trailer].concat();
    fs::write(dir.path().join("dump.rdb"), file).expect("the directory is writable");
    dir
}

fn startup_error_in(dir: &TempDir) -> String {
    let port = crate::harness::free_port().to_string();
    startup_error(&["server", "--port", &port, "--dir", &dir.path().display().to_string()])
}

/// The unsupported array in a Redis 8.8 file is reported, and is skipped only on request.
#[test]
fn redis_8_file_is_loaded() {
    let dir = fixture("redis-8.8");
    let error = startup_error_in(&dir);
    assert!(error.contains("the type array") && !error.contains("damaged"), "{error}");
    assert_replies(
        &mut Node::start(dir.path(), &["--import-redis", "supported"]).client(),
        &REDIS_READS,
    );
}

/// The file is accepted both as `dump.rdb` and as the preamble of an append-only file.
#[test]
fn valkey_9_file_is_loaded() {
    for name in ["dump.rdb", "appendonly.aof"] {
        let dir = fixture("valkey-9.1");
        fs::rename(dir.path().join("dump.rdb"), dir.path().join(name)).expect("the file exists");
        assert_replies(&mut Node::start(dir.path(), &[]).client(), &VALKEY_READS);
    }
}

/// The error for a type from a later release names the type and the key, and does not claim that
/// the file is damaged.
#[test]
fn an_unknown_type_is_named() {
    for (magic, kind, expected) in [
        (b"REDIS0019", 99, "type 99 of Redis's RDB version 19"),
        (b"VALKEY081", 23, "a path hash"),
        (b"REDIS0015", 30, "hash templates"),
    ] {
        let error = startup_error_in(&crafted_dump(&[magic, &[kind], b"\x05mykey"], b""));
        assert!(
            error.contains(expected) && error.contains("mykey") && !error.contains("damaged"),
            "{error}"
        );
    }
}

/// Empty and expired keys, module metadata, rare hash encodings and trailing bytes do not prevent
/// startup.
#[test]
fn unusual_files_that_redis_accepts_are_loaded() {
    let parts: [&[u8]; 7] = [
        b"REDIS0015",
        b"\xf7\x81\0\0\0\0\0\0\x04\x03\x02\x01\x05\x01x\0", // module data
        // an expiry time, then key metadata
        b"\xfc\0\xd8\xc3\x2c\xbb\x03\0\0\xf3\x01meta\x02\x05\0\0\x04text\x01v",
        b"\xfc\x01\0\0\0\0\0\0\0\0\x07expired\x01v",
        b"\xfc\x01\0\0\0\0\0\0\0\x02\x05empty\0", // this expiry time must not apply to the next key
        b"\x16\x09candidate\x01\x81\0\0\x03\xbb\x2c\xc3\xd8\0\x01f\x01v",
        b"\x10\x06empty2\x07\x07\0\0\0\0\0\xff",
    ];
    let dir = crafted_dump(&parts, b"0123456789");
    let node = Node::start(dir.path(), &[]);
    assert_replies(
        &mut node.client(),
        &[
            ("DBSIZE", "2"),
            ("PEXPIRETIME text", "4102444800000"),
            ("HPEXPIRETIME candidate FIELDS 1 f", "[4102444800000]"),
        ],
    );
    assert_eq!(node.info("rdb_last_load_keys_expired").as_deref(), Some("1"));
}

/// If the file uses a database that is out of range, the error suggests raising `databases`. That
/// works even though the failed startup has stored the old value.
#[test]
fn import_uses_current_databases_setting() {
    let flags = ["--databases", "1024"];
    let dir = crafted_dump(&[b"REDIS0011", b"\xfe\x41\x2c", b"\0\x03key\x01v"], b"");
    let error = startup_error_in(&dir);
    assert!(error.contains("raise the setting `databases`"), "{error}");
    let node = Node::start(dir.path(), &flags);
    assert_replies(
        &mut node.client(),
        &[("SELECT 300", "OK"), ("APPEND key 2", "2"), ("SAVE", "OK")],
    );
    let copy = directory_with(&dir.path().join("dump.rdb"));
    let restored = Node::start(copy.path(), &flags);
    assert_replies(&mut restored.client(), &[("SELECT 300", "OK"), ("GET key", "v2")]);
}

fn write_all(client: &mut Client, writes: &[&str]) {
    for write in writes {
        let reply = query(client, write);
        assert!(!reply.starts_with('-'), "{write}: {reply}");
    }
}

/// Imports from a running Redis 8 or Valkey 9, including the payloads of RESTORE commands that it
/// replicates after the initial sync. Then imports again with SCAN and DUMP.
#[test]
#[ignore = "needs a real Redis"]
fn running_servers_are_copied() {
    let copy_by_restore = "for _, key in ipairs(redis.call('KEYS', '*')) do \
        redis.call('RESTORE', 'copy:' .. key, 0, redis.call('DUMP', key)) end return redis.call('SET', 'done', 1)";
    for (variable, writes, reads) in [
        ("STEADFAST_REDIS_8_8", &REDIS_WRITES[..], &REDIS_READS[..]),
        ("STEADFAST_VALKEY_9_1", &VALKEY_WRITES, &VALKEY_READS),
    ] {
        let (source_dir, dir) = (TempDir::new(), TempDir::new());
        let source = Redis::start(variable, &source_dir, &["--repl-diskless-sync-delay", "0"]);
        let node = Node::start(dir.path(), &[]);
        let (mut from, mut to) = (source.client(), node.client());
        write_all(&mut from, writes);
        let address = format!("127.0.0.1:{}", source.port);
        let tool = steadfast(&["import", "--from", &address, "--port", &node.port.to_string()])
            .stderr(Stdio::piped())
            .spawn();
        let mut tool = tool.expect("the tool runs");
        let mut wait_for_key = |key: &str| {
            wait_for(key, || {
                assert!(
                    tool.try_wait().expect("the tool's status is available").is_none(),
                    "{variable}: the import has failed"
                );
                (query(&mut to, &format!("EXISTS {key}")) == "1").then_some(())
            });
        };
        wait_for_key("text");
        from.call(&["EVAL", copy_by_restore, "0"]).expect("the source is serving");
        wait_for_key("done");
        kill_process(Pid::from_child(&tool), Signal::INT).expect("the tool is running");
        let output = tool.wait_with_output().expect("the tool exits");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert_replies(&mut to, reads);
        assert_replies(&mut to, &[("HPEXPIRETIME copy:hash FIELDS 1 a", "[4102444800000]")]);
        assert_eq!(query(&mut to, "DBSIZE"), query(&mut from, "DBSIZE"));

        write_all(&mut from, &["ACL SETUSER default -psync -sync"]);
        let port = node.port.to_string();
        let scan =
            steadfast(&["import", "--from", &address, "-p", &port, "--empty-first"]).output();
        let scan = scan.expect("the tool runs");
        assert!(String::from_utf8_lossy(&scan.stdout).contains("SCAN and DUMP"), "{scan:?}");
        assert_replies(&mut to, reads);
    }
}
