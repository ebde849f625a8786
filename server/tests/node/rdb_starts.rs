//! What a start does about the `dump.rdb` that it finds, and the fencing token that such a file carries.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::harness::{Client, Node, TempDir, refusal, said, steadfast};
use crate::migration::{put, rdb};
use crate::rdb_saves::{contains, directory_with, expect};
use crate::three_nodes::Cluster;

fn yesterday() -> SystemTime {
    SystemTime::now() - Duration::from_secs(86_400)
}

/// An RDB file with one string, without auxiliary fields and without a checksum.
fn bare_rdb(value: &str) -> Vec<u8> {
    let mut file = rdb(&[], &[("key", value)]);
    let checksum_at = file.len() - 8;
    file[checksum_at..].fill(0);
    file
}

fn read(path: &Path) -> Vec<u8> {
    fs::read(path).expect("the file exists")
}

/// Any file but the last one that the node wrote is refused with advice, whatever its date and whoever wrote it. The advice works.
#[test]
fn a_dump_that_was_put_back_is_refused_until_the_operator_decides() {
    let dir = TempDir::new();
    let dump = dir.path().join("dump.rdb");
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    expect(&mut client, &[("SET key earlier", "OK"), ("SAVE", "OK")]);
    let earlier = read(&dump);
    expect(&mut client, &[("SET key damaged", "OK"), ("SAVE", "OK")]);
    // The last two differ only in the middle.
    let padded = |middle: &str| format!("{0}{middle}{0}", "x".repeat(5000));
    let (one, two) = (padded("1"), padded("2"));
    for (file, value) in [(earlier, "earlier"), (bare_rdb(&one), &*one), (bare_rdb(&two), &*two)] {
        node.kill();
        put(&dump, &file, yesterday());
        let refused = node.refused();
        for part in ["dump.rdb", "--import-redis newer", "--import-redis no"] {
            assert!(refused.contains(part), "{refused}");
        }
        node.restart_once_with(&["--import-redis", "newer"]);
        expect(&mut node.client(), &[("GET key", value), ("SET key changed", "OK")]);
        node.kill();
        node.restart_once_with(&["--import-redis", "newer"]);
        expect(&mut node.client(), &[("GET key", "changed")]);
    }
}

/// The file that was put back is loaded, not a newer append-only file that was imported long ago. A damaged file deletes nothing.
#[test]
fn only_an_intact_unknown_file_replaces_the_data() {
    let dir = TempDir::new();
    let dump = dir.path().join("dump.rdb");
    let aof = b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$3\r\naof\r\n";
    fs::write(dir.path().join("appendonly.aof"), aof).expect("the directory is writable");
    let mut node =
        Node::start(dir.path(), &["--import-redis", "newer", "--rename-command", "FLUSHALL", ""]);
    expect(&mut node.client(), &[("GET key", "aof"), ("SET other 1", "OK")]);
    node.kill();
    let backup = rdb(&[], &[("key", "backup")]);
    put(&dump, &backup[..backup.len() - 3], yesterday());
    assert!(node.refused().contains("ends too early"));
    fs::remove_file(&dump).expect("the file exists");
    node.restart();
    expect(&mut node.client(), &[("MGET key other", "[aof 1]")]);
    node.kill();
    put(&dump, &backup, yesterday());
    node.restart();
    expect(&mut node.client(), &[("GET key", "backup"), ("DBSIZE", "1")]);
}

/// A backup that is copied in before the node is stopped survives the save at the shutdown.
#[test]
fn a_shutdown_does_not_overwrite_a_backup() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &["--save", "900", "1"]);
    expect(&mut node.client(), &[("SET key damaged", "OK"), ("SAVE", "OK")]);
    put(&dir.path().join("dump.rdb"), &bare_rdb("backup"), yesterday());
    node.signal("TERM");
    assert_eq!(node.exit_code(), Some(0));
    assert!(node.refused().contains("dump.rdb"));
    node.restart_once_with(&["--import-redis", "newer"]);
    expect(&mut node.client(), &[("GET key", "backup")]);
}

/// A crash just before or just after the rename leaves a list that names both files.
#[test]
fn a_crash_during_the_rename_does_not_stop_the_next_start() {
    let dir = TempDir::new();
    let (dump, list) = (dir.path().join("dump.rdb"), dir.path().join("redis-files"));
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let saved = ["SET key 1", "SET key 2"].map(|write| {
        expect(&mut client, &[(write, "OK"), ("SAVE", "OK")]);
        (read(&dump), fs::read_to_string(&list).expect("the list exists"))
    });
    let both = format!("{}{}", saved[0].1, saved[1].1.replace("saved", "pending"));
    for (file, _) in &saved {
        node.kill();
        fs::write(&list, &both).expect("the directory is writable");
        fs::write(&dump, file).expect("the directory is writable");
        node.restart();
        expect(&mut node.client(), &[("GET key", "2")]);
    }
}

/// `tar` reads `dump.rdb` and the list of known files at different times. Every such pair starts, but a foreign file in a copy does not.
#[test]
fn a_copy_starts_whenever_its_dump_was_read() {
    let dir = TempDir::new();
    let (dump, list) = (dir.path().join("dump.rdb"), dir.path().join("redis-files"));
    fs::write(&dump, bare_rdb("imported")).expect("the directory is writable");
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let mut moments = vec![(read(&dump), read(&list))];
    for write in ["SET key 1", "SET key 2"] {
        expect(&mut client, &[(write, "OK"), ("SAVE", "OK")]);
        moments.push((read(&dump), read(&list)));
    }
    expect(&mut client, &[("SET key 3", "OK")]);
    node.kill();
    let copy_with = |dump: &[u8], list: &[u8]| {
        let copy = TempDir::new();
        for file in fs::read_dir(dir.path()).expect("it exists").flatten() {
            fs::copy(file.path(), copy.path().join(file.file_name())).expect("it is a file");
        }
        fs::write(copy.path().join("dump.rdb"), dump).expect("the directory is writable");
        fs::write(copy.path().join("redis-files"), list).expect("the directory is writable");
        copy
    };
    for (dump_at, list_at) in [(0, 2), (1, 2), (2, 0), (2, 1)] {
        let copy = copy_with(&moments[dump_at].0, &moments[list_at].1);
        let mut node = Node::start(copy.path(), &[]);
        expect(&mut node.client(), &[("GET key", "3")]);
        node.kill();
        node.restart();
        expect(&mut node.client(), &[("GET key", "3")]);
    }
    let copy = copy_with(&bare_rdb("foreign"), &moments[2].1);
    assert!(refusal(&["server", "--dir", &copy.path().display().to_string()]).contains("dump.rdb"));
}

/// A member starts with its own file. It refuses another one, at its first start too, and says how to load it.
#[test]
fn a_member_refuses_a_foreign_dump() {
    let mut cluster = Cluster::start(&[]);
    let (node, dump) = (&mut cluster.nodes[0], cluster.dirs[0].path().join("dump.rdb"));
    expect(&mut node.client(), &[("SET key ours", "OK"), ("SAVE", "OK")]);
    node.kill();
    node.restart();
    expect(&mut node.client(), &[("GET key", "ours")]);
    node.kill();
    put(&dump, &bare_rdb("foreign"), yesterday());
    assert!(node.refused().contains("steadfast restore"));
    node.restart_once_with(&["--import-redis", "no"]);
    expect(&mut node.client(), &[("GET key", "ours")]);

    let new = directory_with(&dump);
    let flags = ["server", "--node-id", "4", "--cluster", "4=127.0.0.1:1", "--join", "--dir"];
    let refused = refusal(&[&flags[..], &[&new.path().display().to_string()]].concat());
    assert!(refused.contains("steadfast restore"), "{refused}");
}

/// Redis would load a file in the working directory, so a node with the default `dir` says that it does not.
#[test]
fn a_dump_in_the_working_directory_is_reported() {
    let dir = TempDir::new();
    put(&dir.path().join("dump.rdb"), &bare_rdb("value"), yesterday());
    fs::write(dir.path().join("data"), "").expect("the directory is writable"); // ends the start after the warning
    let output = steadfast(&["server", "--logfile", "log"]).current_dir(dir.path()).output();
    assert!(output.as_ref().is_ok_and(|output| !output.status.success()), "{output:?}");
    assert!(contains(&dir.path().join("log"), "./dump.rdb is not loaded"));
}

/// Takes a new lock and returns its fencing token.
pub(crate) fn next_token(client: &mut Client) -> u64 {
    said(client, "DEL lock");
    expect(client, &[("SET lock me NX PX 600000", "OK")]);
    said(client, "FENCE lock me").parse().expect("a token is a number")
}

/// Tokens go on above those of a saved file or a backup, even if those are far ahead of the clock. Checked on one node and on three.
#[test]
fn a_restore_never_lowers_the_fencing_token() {
    const AHEAD: u64 = 1 << 52;
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    expect(&mut client, &[(&format!("FENCEFLOOR {AHEAD}"), "OK"), ("FENCEFLOOR 5", "OK")]);
    client.refused(&["FENCEFLOOR", &i64::MAX.to_string()]);
    let highest = next_token(&mut client);
    assert!(highest > AHEAD);
    expect(&mut client, &[("DEL lock", "1"), ("SAVE", "OK")]);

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
