//! Restoring a backup, either with `steadfast restore` or by starting a new node on a volume that
//! contains only the backup.

use std::fs::{self, File};
use std::io::Write;
use std::process::{Command, Stdio};

use crate::certificates::{Identity, authority};
use crate::harness::{Client, Node, TempDir, free_port, query, startup_error, steadfast, wait_for};
use crate::logins::{accepts_login, log_in};
use crate::migration::rdb;

const KEYS: usize = 3000;
const PASSWORD: &str = "secret";
/// The SHA-256 hash of `PASSWORD`.
const HASH: &str = "#2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
/// A memory limit that is too low for the keys in the backup.
const LOW_MEMORY: [&str; 4] = ["--maxmemory", "1mb", "--maxmemory-policy", "allkeys-lru"];

/// Builds a file like the one that `steadfast backup` writes, with keys, two users and settings.
fn backup() -> Vec<u8> {
    let default = format!("user default on {HASH} ~* &* +@all");
    let aux_fields = [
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
    rdb(&aux_fields, &strings)
}

fn write(dir: &TempDir, name: &str, bytes: &[u8]) -> String {
    let path = dir.path().join(name);
    fs::write(&path, bytes).expect("the directory is writable");
    path.display().to_string()
}

/// Runs the tool and returns whether it succeeded, and its output.
fn run(args: &[&str]) -> (bool, String) {
    let output = steadfast(args).output().expect("the tool runs");
    let combined = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&combined).into_owned())
}

/// Checks that the node has everything in the backup.
fn assert_restored(node: &Node) {
    let mut client = wait_for("the node is serving", || {
        let mut client = Client::connect(node.port).ok()?;
        (query(&mut client, &format!("AUTH {PASSWORD}")) == "OK").then_some(())?;
        (query(&mut client, "PING") == "PONG").then_some(client)
    });
    assert_eq!(query(&mut client, "DBSIZE"), KEYS.to_string());
    assert_eq!(query(&mut client, "STRLEN key:77"), "1000");
    for (name, value) in [
        ("notify-keyspace-events", "xE"),
        ("maxmemory", "104857600"),
        ("maxmemory-policy", "volatile-lfu"),
    ] {
        let expected = format!("[{name} {value}]");
        assert_eq!(query(&mut client, &format!("CONFIG GET {name}")), expected);
    }
    assert_eq!(query(&mut client, "ACL USERS"), "[bob default]");
    assert_eq!(query(&mut client, "AUTH bob any"), "OK");
    assert!(query(&mut client, "SET a 1").contains("NOPERM"));
    assert_eq!(query(&mut client, "SET b 1"), "OK");
    assert_eq!(query(&mut client, &format!("AUTH {PASSWORD}")), "OK");
    assert_eq!(query(&mut client, "DEL b"), "1");
}

/// Keys, users and settings are restored into a running node, even if its memory limit is too low.
/// Unknown settings are reported. At its first start, a node keeps its own settings.
#[test]
fn backup_is_restored_completely() {
    let dir = TempDir::new();
    let file = write(&dir, "monday", &backup());
    let node = Node::start(&dir.path().join("data"), &LOW_MEMORY);
    let (port, _) = (node.port.to_string(), node.client());
    let (succeeded, text) = run(&["restore", &file, "--port", &port, "--with-settings"]);
    assert!(!succeeded && text.contains("of-a-later-release"), "{text}");
    assert_restored(&node);
    let (succeeded_again, text) = run(&["restore", &file, "--port", &port, "-a", PASSWORD]);
    assert!(!succeeded_again && text.contains("--empty-first"), "{text}");
    assert_restored(&node);

    let volume = TempDir::new();
    write(&volume, "dump.rdb", &backup());
    let started = Node::start(volume.path(), &[]);
    let mut client = log_in(&started, PASSWORD);
    wait_for("the keys are loaded", || {
        (query(&mut client, "DBSIZE") == KEYS.to_string()).then_some(())
    });
    assert_eq!(query(&mut client, "ACL USERS"), "[bob default]");
    assert_eq!(query(&mut client, "CONFIG GET maxmemory"), "[maxmemory 0]");

    let other = Node::start(&dir.path().join("other"), &[]);
    let mut client = other.client();
    let file = write(&dir, "monday.rdb", &backup());
    let (succeeded, text) = run(&["import", &file, "--port", &other.port.to_string()]);
    assert!(succeeded && text.contains("2 ACL users"), "{text}");
    assert_eq!(query(&mut client, "DBSIZE"), KEYS.to_string());
    assert_eq!(query(&mut client, "ACL USERS"), "[default]");
}

/// Restoring a backup neither replaces the target node's password nor overrides the flags given at
/// first startup.
#[test]
fn a_backup_does_not_bring_back_an_old_password() {
    let (dir, volume) = (TempDir::new(), TempDir::new());
    let flags = ["--import-redis", "supported", "--requirepass", "new", "--maxmemory", "50000000"];
    let running = Node::start(&dir.path().join("data"), &flags);
    log_in(&running, "new");
    let file = write(&volume, "dump.rdb", &backup());
    run(&["restore", &file, "--port", &running.port.to_string(), "-a", "new"]);
    let started = Node::start(volume.path(), &flags);
    for node in [&running, &started] {
        let mut client = log_in(node, "new");
        assert_eq!(query(&mut client, "ACL USERS"), "[bob default]");
        assert_eq!(query(&mut client, "CONFIG GET maxmemory"), "[maxmemory 50000000]");
        assert!(!accepts_login(node, PASSWORD));
    }
}

/// If the node is killed during a restore, the tool reports that the data is incomplete. A second
/// run restores everything.
#[test]
fn interrupted_restore_can_be_repeated() {
    let dir = TempDir::new();
    let (bytes, pipe) = (backup(), dir.path().join("pipe").display().to_string());
    let status = Command::new("mkfifo").arg(&pipe).status().expect("every POSIX system has mkfifo");
    assert!(status.success());
    let mut node = Node::start(&dir.path().join("data"), &[]);
    let (port, mut client) = (node.port.to_string(), node.client());
    let tool = steadfast(&["restore", &pipe, "--port", &port]).stderr(Stdio::piped()).spawn();
    let tool = tool.expect("the tool runs");
    let mut writer = File::options().write(true).open(&pipe).expect("the tool reads the pipe");
    let (first, rest) = bytes.split_at(bytes.len() / 2);
    writer.write_all(first).expect("the tool reads the pipe");
    wait_for("some keys are restored", || (query(&mut client, "DBSIZE") != "0").then_some(()));
    node.kill();
    let _ = writer.write_all(rest); // the tool may have exited
    drop(writer);
    let output = tool.wait_with_output().expect("the tool exits");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{text}");
    assert!(
        text.contains("holds partial data") && text.contains("--empty-first --with-users"),
        "{text}"
    );

    node.restart();
    let restored_keys: usize =
        query(&mut node.client(), "DBSIZE").parse().expect("DBSIZE returns a number");
    assert!((1..KEYS).contains(&restored_keys), "{restored_keys}");
    let file = write(&dir, "monday", &bytes);
    let (_, text) = run(&[
        "restore",
        &file,
        "--port",
        &port,
        "--empty-first",
        "--with-users",
        "--with-settings",
    ]);
    let counts = text.split(' ').filter_map(|word| word.parse::<usize>().ok());
    assert_eq!(counts.take(2).sum::<usize>(), KEYS, "each key is restored or equal: {text}");
    assert_restored(&node);
}

/// Nothing is deleted if the file is missing, damaged or not an RDB file, or if the source Redis is
/// unreachable.
#[test]
fn unusable_source_deletes_nothing() {
    let dir = TempDir::new();
    let node = Node::start(&dir.path().join("data"), &[]);
    let (port, mut client) = (node.port.to_string(), node.client());
    assert_eq!(query(&mut client, "SET kept 1"), "OK");
    let mut damaged = backup();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    let truncated = &backup()[..middle];
    let unreachable = format!("127.0.0.1:{}", free_port());
    let path_of = |name: &str| dir.path().join(name).display().to_string();
    for args in [
        ["restore", &path_of("missing")],
        ["restore", &write(&dir, "damaged", &damaged)],
        ["restore", &write(&dir, "cut", truncated)],
        ["restore", &write(&dir, "none", b"*1\r\n$4\r\nPING\r\n")],
        ["restore", &path_of("data")],
        ["import", &path_of("missing.aof")],
        ["import", &write(&dir, "damaged.rdb", &damaged)],
        ["import", &format!("--from={unreachable}")],
    ] {
        let error = startup_error(&[&args[..], &["--empty-first", "--port", &port]].concat());
        assert!(error.contains("Nothing was"), "{args:?}: {error}");
        assert_eq!(query(&mut client, "GET kept"), "1", "{args:?}");
    }
}

/// The tools take the same TLS options as `steadfast cli`.
#[test]
fn tools_support_tls() {
    let (ca, dir) = (authority(), TempDir::new());
    let identity = Identity::new("redis.example", &ca, &ca);
    let tls_port = free_port().to_string();
    let flags = [&["--tls-port", &*tls_port], &identity.flags()[..]].concat();
    let node = Node::start(&dir.path().join("data"), &flags);
    let mut client = node.client();
    let file = write(&dir, "monday.rdb", &rdb(&[], &[("key", "value")]));
    let settings = &identity.settings;
    let args = ["import", &file, "--port", &tls_port, "--tls", "--empty-first"];
    let client_cert = ["--cert", &*settings.certificate, "--key", &*settings.key];
    let error = startup_error(&[&args[..], &client_cert].concat());
    assert!(error.contains("cannot reach"), "{error}");
    for tool in ["backup", "restore"] {
        for (flags, advice) in [(&[][..], "add --tls"), (&["--tls", "--insecure"], "--cert")] {
            let error = startup_error(&[&[tool, &file, "--port", &tls_port], flags].concat());
            assert!(error.contains(advice), "{error}");
        }
    }
    for trust_flags in [&["--insecure"][..], &["--cacert", &settings.ca_file]] {
        assert_eq!(query(&mut client, "FLUSHALL"), "OK");
        let (succeeded, text) = run(&[&args[..], &client_cert, trust_flags].concat());
        assert!(succeeded, "{text}");
        assert_eq!(query(&mut client, "GET key"), "value");
    }
}
