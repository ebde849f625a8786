//! `steadfast restore`: a backup back into a node, or a first start on a volume that holds nothing else.

use std::fs::{self, File};
use std::io::Write;
use std::process::{Command, Stdio};

use crate::certificates::{Identity, authority};
use crate::harness::{Client, Node, TempDir, free_port, refusal, said, steadfast, wait_for};
use crate::logins::{admits, log_in};
use crate::migration::rdb;

const KEYS: usize = 3000;
const PASSWORD: &str = "secret";
/// SHA-256 of that.
const HASH: &str = "#2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
/// Less than the keys take.
const SMALL: [&str; 4] = ["--maxmemory", "1mb", "--maxmemory-policy", "allkeys-lru"];

/// What `steadfast backup` writes of a node with keys, two users, and settings.
fn backup() -> Vec<u8> {
    let default = format!("user default on {HASH} ~* &* +@all");
    let facts = [
        ("steadfast-user", &*default),
        ("steadfast-user", "user bob on nopass resetchannels -@all +get (~b* +set)"),
        ("steadfast-setting", "notify-keyspace-events xE"),
        ("steadfast-setting", "maxmemory 104857600"),
        ("steadfast-setting", "maxmemory-policy volatile-lfu"),
        ("steadfast-setting", "of-a-later-release 1"),
    ];
    let value = "v".repeat(1000);
    let keys: Vec<String> = (0..KEYS).map(|key| format!("key:{key}")).collect();
    let strings: Vec<(&str, &str)> = keys.iter().map(|key| (&**key, &*value)).collect();
    rdb(&facts, &strings)
}

fn write(dir: &TempDir, name: &str, bytes: &[u8]) -> String {
    let path = dir.path().join(name);
    fs::write(&path, bytes).expect("there is room");
    path.display().to_string()
}

/// Runs the tool; answers whether it succeeded, and what it said.
fn run(words: &[&str]) -> (bool, String) {
    let output = steadfast(words).output().expect("it runs");
    let said = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&said).into_owned())
}

/// Whether a node has all that the backup holds.
fn check(node: &Node) {
    let mut client = wait_for("the node serves", || {
        let mut client = Client::connect(node.port).ok()?;
        (said(&mut client, &format!("AUTH {PASSWORD}")) == "OK").then_some(())?;
        (said(&mut client, "PING") == "PONG").then_some(client)
    });
    assert_eq!(said(&mut client, "DBSIZE"), KEYS.to_string());
    assert_eq!(said(&mut client, "STRLEN key:77"), "1000");
    for (name, value) in [
        ("notify-keyspace-events", "xE"),
        ("maxmemory", "104857600"),
        ("maxmemory-policy", "volatile-lfu"),
    ] {
        let expected = format!("[{name} {value}]");
        assert_eq!(said(&mut client, &format!("CONFIG GET {name}")), expected);
    }
    assert_eq!(said(&mut client, "ACL USERS"), "[bob default]");
    assert_eq!(said(&mut client, "AUTH bob any"), "OK");
    assert!(said(&mut client, "SET a 1").contains("NOPERM"));
    assert_eq!(said(&mut client, "SET b 1"), "OK");
    assert_eq!(said(&mut client, &format!("AUTH {PASSWORD}")), "OK");
    assert_eq!(said(&mut client, "DEL b"), "1");
}

/// Keys, users and settings come back into a new node, by its port even if its own limit of memory is too low for them, or at its
/// first start. What the node does not know is named.
#[test]
fn a_backup_comes_back_whole() {
    let dir = TempDir::new();
    let file = write(&dir, "monday", &backup());
    let node = Node::start(&dir.path().join("data"), &SMALL);
    let (port, _) = (node.port.to_string(), node.client());
    let (is_whole, text) = run(&["restore", &file, "--port", &port]);
    assert!(!is_whole && text.contains("of-a-later-release"), "{text}");
    check(&node);
    let (is_done, text) = run(&["restore", &file, "--port", &port, "-a", PASSWORD]);
    assert!(!is_done && text.contains("--empty-first"), "{text}");
    check(&node);

    let volume = TempDir::new();
    write(&volume, "dump.rdb", &backup());
    check(&Node::start(volume.path(), &["--import-redis", "supported"]));

    let other = Node::start(&dir.path().join("other"), &[]);
    let mut client = other.client();
    let file = write(&dir, "monday.rdb", &backup());
    let (is_whole, text) = run(&["import", &file, "--port", &other.port.to_string()]);
    assert!(is_whole && text.contains("6 users and settings"), "{text}");
    assert_eq!(said(&mut client, "DBSIZE"), KEYS.to_string());
    assert_eq!(said(&mut client, "ACL USERS"), "[default]");
}

/// A backup neither replaces the password of the node that it is restored into, nor overrides the flags of a first start.
#[test]
fn a_backup_does_not_bring_back_an_old_password() {
    let (dir, volume) = (TempDir::new(), TempDir::new());
    let flags = ["--import-redis", "supported", "--requirepass", "new", "--maxmemory", "50000000"];
    let running = Node::start(&dir.path().join("data"), &flags);
    log_in(&running, "new");
    let file = write(&volume, "dump.rdb", &backup());
    run(&["restore", &file, "--port", &running.port.to_string(), "-a", "new"]);
    let started = Node::start(volume.path(), &flags);
    for (node, maxmemory) in [(&running, "104857600"), (&started, "50000000")] {
        let mut client = log_in(node, "new");
        assert_eq!(said(&mut client, "ACL USERS"), "[bob default]");
        assert_eq!(said(&mut client, "CONFIG GET maxmemory"), format!("[maxmemory {maxmemory}]"));
        assert!(!admits(node, PASSWORD));
    }
}

/// A node that is killed in the middle holds a part. The tool says so, and once it is run again all is there.
#[test]
fn a_restore_that_was_cut_is_done_again() {
    let dir = TempDir::new();
    let (bytes, pipe) = (backup(), dir.path().join("pipe").display().to_string());
    let made = Command::new("mkfifo").arg(&pipe).status().expect("it is part of POSIX");
    assert!(made.success());
    let mut node = Node::start(&dir.path().join("data"), &[]);
    let (port, mut client) = (node.port.to_string(), node.client());
    let tool = steadfast(&["restore", &pipe, "--port", &port]).stderr(Stdio::piped()).spawn();
    let tool = tool.expect("it runs");
    let mut writer = File::options().write(true).open(&pipe).expect("it is read");
    let (first, rest) = bytes.split_at(bytes.len() / 2);
    writer.write_all(first).expect("it is read");
    wait_for("a part is there", || (said(&mut client, "DBSIZE") != "0").then_some(()));
    node.kill();
    let _ = writer.write_all(rest); // the tool may have ended
    drop(writer);
    let output = tool.wait_with_output().expect("it ends");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{text}");
    assert!(text.contains("holds a part") && text.contains("--empty-first"), "{text}");

    node.restart();
    let held: usize = said(&mut node.client(), "DBSIZE").parse().expect("a number");
    assert!((1..KEYS).contains(&held), "{held}");
    let file = write(&dir, "monday", &bytes);
    let (_, text) = run(&["restore", &file, "--port", &port, "--empty-first"]);
    assert!(text.contains(&format!("restored {KEYS} keys")), "{text}");
    check(&node);
}

/// Nothing is deleted for a file that is not there, is damaged, or is none; nor for a Redis that can't be reached.
#[test]
fn what_can_not_come_in_deletes_nothing() {
    let dir = TempDir::new();
    let node = Node::start(&dir.path().join("data"), &[]);
    let (port, mut client) = (node.port.to_string(), node.client());
    assert_eq!(said(&mut client, "SET kept 1"), "OK");
    let mut damaged = backup();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    let cut = &backup()[..middle];
    let nobody = format!("127.0.0.1:{}", free_port());
    let place = |name: &str| dir.path().join(name).display().to_string();
    for words in [
        ["restore", &place("missing")],
        ["restore", &write(&dir, "damaged", &damaged)],
        ["restore", &write(&dir, "cut", cut)],
        ["restore", &write(&dir, "none", b"*1\r\n$4\r\nPING\r\n")],
        ["restore", &place("data")],
        ["import", &place("missing.aof")],
        ["import", &write(&dir, "damaged.rdb", &damaged)],
        ["import", &format!("--from={nobody}")],
    ] {
        let refused = refusal(&[&words[..], &["--empty-first", "--port", &port]].concat());
        assert!(refused.contains("Nothing was"), "{words:?}: {refused}");
        assert_eq!(said(&mut client, "GET kept"), "1", "{words:?}");
    }
}

/// The tools speak TLS as `steadfast cli` does.
#[test]
fn tools_speak_tls() {
    let (own, dir) = (authority(), TempDir::new());
    let identity = Identity::new("redis.example", &own, &own);
    let secure = free_port().to_string();
    let flags = [&["--tls-port", &*secure], &identity.flags()[..]].concat();
    let node = Node::start(&dir.path().join("data"), &flags);
    let mut client = node.client();
    let file = write(&dir, "monday.rdb", &rdb(&[], &[("key", "value")]));
    let settings = &identity.settings;
    let words = ["import", &file, "--port", &secure, "--tls", "--empty-first"];
    let shows = ["--cert", &*settings.certificate, "--key", &*settings.key];
    let unbelieved = refusal(&[&words[..], &shows].concat());
    assert!(unbelieved.contains("cannot reach"), "{unbelieved}");
    for believes in [&["--insecure"][..], &["--cacert", &settings.authority]] {
        assert_eq!(said(&mut client, "FLUSHALL"), "OK");
        let (is_done, text) = run(&[&words[..], &shows, believes].concat());
        assert!(is_done, "{text}");
        assert_eq!(said(&mut client, "GET key"), "value");
    }
}
