//! How startup handles an existing `dump.rdb`, and the fencing token stored in that file.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::harness::{Client, Node, TempDir, copy_dir, query, startup_error, steadfast};
use crate::migration::{rdb, write_with_mtime};
use crate::rdb_saves::{assert_replies, contains, directory_with};
use crate::three_nodes::Cluster;

fn yesterday() -> SystemTime {
    SystemTime::now() - Duration::from_hours(24)
}

/// Builds an RDB file with one string, no auxiliary fields and no checksum.
fn bare_rdb(value: &str) -> Vec<u8> {
    let mut file = rdb(&[], &[("key", value)]);
    let checksum_at = file.len() - 8;
    file[checksum_at..].fill(0);
    file
}

fn read(path: &Path) -> Vec<u8> {
    fs::read(path).expect("the file exists")
}

/// A foreign `dump.rdb` prevents startup, regardless of its date. The flag that the error names loads
/// it, and also loads an earlier file of this node.
#[test]
fn restored_dump_requires_operator_decision() {
    let dir = TempDir::new();
    let dump = dir.path().join("dump.rdb");
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_replies(&mut client, &[("SET key earlier", "OK"), ("SAVE", "OK")]);
    let earlier = read(&dump);
    assert_replies(&mut client, &[("SET key damaged", "OK"), ("SAVE", "OK")]);
    // The last two files differ only in the middle.
    let padded = |middle: &str| format!("{0}{middle}{0}", "x".repeat(5000));
    let (one, two) = (padded("1"), padded("2"));
    for (file, value) in [(earlier, "earlier"), (bare_rdb(&one), &*one), (bare_rdb(&two), &*two)] {
        node.kill();
        write_with_mtime(&dump, &file, yesterday());
        if value == "earlier" {
            node.restart();
            assert_replies(&mut node.client(), &[("GET key", "damaged")]);
            node.kill();
            fs::rename(dir.path().join("dump.rdb.not-loaded-1"), &dump).expect("it was set aside");
        } else {
            let error = node.restart_error();
            for part in ["dump.rdb", "--import-redis newer", "--import-redis no"] {
                assert!(error.contains(part), "{error}");
            }
        }
        node.restart_once_with(&["--import-redis", "newer"]);
        assert_replies(&mut node.client(), &[("GET key", value), ("SET key changed", "OK")]);
        node.kill();
        node.restart_once_with(&["--import-redis", "newer"]);
        assert_replies(&mut node.client(), &[("GET key", "changed")]);
    }
}

/// A restored `dump.rdb` takes precedence over a newer append-only file that was already imported.
/// A damaged `dump.rdb` does not cause any data to be deleted.
#[test]
fn only_an_intact_unknown_file_replaces_the_data() {
    let dir = TempDir::new();
    let dump = dir.path().join("dump.rdb");
    let aof = b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$3\r\naof\r\n";
    fs::write(dir.path().join("appendonly.aof"), aof).expect("the directory is writable");
    let mut node =
        Node::start(dir.path(), &["--import-redis", "newer", "--rename-command", "FLUSHALL", ""]);
    assert_replies(&mut node.client(), &[("GET key", "aof"), ("SET other 1", "OK")]);
    node.kill();
    let backup = rdb(&[], &[("key", "backup")]);
    write_with_mtime(&dump, &backup[..backup.len() - 3], yesterday());
    assert!(node.restart_error().contains("is truncated"));
    fs::remove_file(&dump).expect("the file exists");
    node.restart();
    assert_replies(&mut node.client(), &[("MGET key other", "[aof 1]")]);
    node.kill();
    write_with_mtime(&dump, &backup, yesterday());
    node.restart();
    assert_replies(&mut node.client(), &[("GET key", "backup"), ("DBSIZE", "1")]);
}

/// A backup that is copied in before the node is stopped survives the save at shutdown.
#[test]
fn a_shutdown_does_not_overwrite_a_backup() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &["--save", "900", "1"]);
    assert_replies(&mut node.client(), &[("SET key damaged", "OK"), ("SAVE", "OK")]);
    write_with_mtime(&dir.path().join("dump.rdb"), &bare_rdb("backup"), yesterday());
    node.signal("TERM");
    assert_eq!(node.exit_code(), Some(0));
    assert!(node.restart_error().contains("dump.rdb"));
    node.restart_once_with(&["--import-redis", "newer"]);
    assert_replies(&mut node.client(), &[("GET key", "backup")]);
}

/// After a crash just before or just after the rename, the list of known files names both the old
/// and the new `dump.rdb`.
#[test]
fn a_crash_during_the_rename_does_not_stop_the_next_start() {
    let dir = TempDir::new();
    let (dump, list) = (dir.path().join("dump.rdb"), dir.path().join("redis-files"));
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let saved = ["SET key 1", "SET key 2"].map(|write| {
        assert_replies(&mut client, &[(write, "OK"), ("SAVE", "OK")]);
        (read(&dump), fs::read_to_string(&list).expect("the list exists"))
    });
    let both = format!("{}{}", saved[0].1, saved[1].1.replace("saved", "pending"));
    for (file, _) in &saved {
        node.kill();
        fs::write(&list, &both).expect("the directory is writable");
        fs::write(&dump, file).expect("the directory is writable");
        node.restart();
        assert_replies(&mut node.client(), &[("GET key", "2")]);
    }
}

/// `tar` reads `dump.rdb` and the list of known files at different times. A node starts from any
/// copy that this can produce, but not from a copy with a foreign `dump.rdb`.
#[test]
fn copy_starts_regardless_of_when_its_dump_was_read() {
    let dir = TempDir::new();
    let (dump, list) = (dir.path().join("dump.rdb"), dir.path().join("redis-files"));
    fs::write(&dump, bare_rdb("imported")).expect("the directory is writable");
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let mut versions = vec![(read(&dump), read(&list))];
    for write in ["SET key 1", "SET key 2"] {
        assert_replies(&mut client, &[(write, "OK"), ("SAVE", "OK")]);
        versions.push((read(&dump), read(&list)));
    }
    assert_replies(&mut client, &[("SET key 3", "OK")]);
    node.kill();
    let copy_with = |dump: &[u8], list: &[u8]| {
        let copy = TempDir::new();
        copy_dir(dir.path(), copy.path());
        fs::write(copy.path().join("dump.rdb"), dump).expect("the directory is writable");
        fs::write(copy.path().join("redis-files"), list).expect("the directory is writable");
        copy
    };
    for (dump_at, list_at) in [(0, 2), (1, 2), (2, 0), (2, 1)] {
        let copy = copy_with(&versions[dump_at].0, &versions[list_at].1);
        let mut node = Node::start(copy.path(), &[]);
        assert_replies(&mut node.client(), &[("GET key", "3")]);
        node.kill();
        node.restart();
        assert_replies(&mut node.client(), &[("GET key", "3")]);
    }
    let copy = copy_with(&bare_rdb("foreign"), &versions[2].1);
    assert!(
        startup_error(&["server", "--dir", &copy.path().display().to_string()])
            .contains("dump.rdb")
    );
}

/// A cluster member starts normally with a `dump.rdb` that it wrote itself. It rejects any other
/// file, even on its first startup, and explains how to load it.
#[test]
fn a_member_refuses_a_foreign_dump() {
    let mut cluster = Cluster::start(&[]);
    let (node, dump) = (&mut cluster.nodes[0], cluster.dirs[0].path().join("dump.rdb"));
    assert_replies(&mut node.client(), &[("SET key ours", "OK"), ("SAVE", "OK")]);
    node.kill();
    node.restart();
    assert_replies(&mut node.client(), &[("GET key", "ours")]);
    node.kill();
    write_with_mtime(&dump, &bare_rdb("foreign"), yesterday());
    assert!(node.restart_error().contains("steadfast restore"));
    node.restart_once_with(&["--import-redis", "no"]);
    assert_replies(&mut node.client(), &[("GET key", "ours")]);

    let new = directory_with(&dump);
    let flags = ["server", "--node-id", "4", "--cluster", "4=127.0.0.1:1", "--join", "--dir"];
    let error = startup_error(&[&flags[..], &[&new.path().display().to_string()]].concat());
    assert!(error.contains("steadfast restore"), "{error}");
}

/// Redis would load a file in the working directory, so a node with the default `dir` warns that it
/// ignores the file.
#[test]
fn a_dump_in_the_working_directory_is_reported() {
    let dir = TempDir::new();
    write_with_mtime(&dir.path().join("dump.rdb"), &bare_rdb("value"), yesterday());
    // makes startup fail after the warning
    fs::write(dir.path().join("data"), "").expect("the directory is writable");
    let output = steadfast(&["server", "--logfile", "log"]).current_dir(dir.path()).output();
    assert!(output.as_ref().is_ok_and(|output| !output.status.success()), "{output:?}");
    assert!(contains(&dir.path().join("log"), "./dump.rdb is not loaded"));
}

/// Takes a new lock and returns its fencing token.
pub(crate) fn next_token(client: &mut Client) -> u64 {
    query(client, "DEL lock");
    assert_replies(client, &[("SET lock me NX PX 600000", "OK")]);
    query(client, "FENCE lock me").parse().expect("a token is a number")
}

/// New fencing tokens are higher than the token in a saved file or a backup, even if that token is
/// far ahead of the clock. Checked on a single node and on a cluster.
#[test]
fn a_restore_never_lowers_the_fencing_token() {
    const AHEAD: u64 = 1 << 52;
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_replies(&mut client, &[(&format!("FENCEFLOOR {AHEAD}"), "OK"), ("FENCEFLOOR 5", "OK")]);
    client.call_error(&["FENCEFLOOR", &i64::MAX.to_string()]);
    let highest = next_token(&mut client);
    assert!(highest > AHEAD);
    assert_replies(&mut client, &[("DEL lock", "1"), ("SAVE", "OK")]);

    let copy = directory_with(&dir.path().join("dump.rdb"));
    assert!(next_token(&mut Node::start(copy.path(), &[]).client()) > highest);

    let backup = dir.path().join("backup.rdb");
    let run = |tool: &str, node: &Node| {
        drop(node.client());
        let output =
            steadfast(&[tool, &backup.display().to_string(), "--port", &node.port.to_string()])
                .output();
        assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
    };
    run("backup", &node);
    assert!(contains(&backup, "steadfast-fencing-token"));
    let cluster = Cluster::start(&[]);
    run("restore", &cluster.nodes[0]);
    assert!(next_token(&mut cluster.nodes[1].client()) > highest);
    cluster.assert_equal();
}

/// The tokens after a floor keep their distance from the clock, so they also exceed those that were
/// granted after the copy or the file was made.
#[test]
fn tokens_above_a_floor_keep_rising_after_a_loss() {
    let (dir, copy) = (TempDir::new(), TempDir::new());
    let mut node = Node::start(dir.path(), &[]);
    assert_replies(&mut node.client(), &[("FENCEFLOOR 4611686018427387904", "OK"), ("SAVE", "OK")]);
    node.kill();
    copy_dir(dir.path(), copy.path());
    let saved = directory_with(&dir.path().join("dump.rdb"));
    node.restart();
    let mut client = node.client();
    for _ in 0..50 {
        next_token(&mut client);
        assert_replies(&mut client, &[("DEL lock", "1")]);
    }
    let highest = next_token(&mut client);
    for dir in [copy, saved] {
        assert!(next_token(&mut Node::start(dir.path(), &[]).client()) > highest);
    }
}
