//! `steadfast check` on backups, archives and incomplete copies, and the exit code of `archive`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::harness::{
    Node, TempDir, copy_dir, free_port, query, startup_error, steadfast, wait_for,
};
use crate::recover::corrupt;

/// Runs a tool with `path` as its last argument, and checks its exit code and its output.
#[track_caller]
fn assert_tool(line: &str, path: &Path, code: i32, expected: &str) {
    let output = steadfast(&line.split(' ').collect::<Vec<_>>()).arg(path).output();
    let output = output.expect("the tool runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.code() == Some(code) && text.contains(expected), "{line}: {text}");
    assert!(code == 0 || !text.contains("intact"), "{text}");
}

fn files(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).expect("the directory exists").flatten();
    let files = files.filter(|file| file.file_name().to_string_lossy().starts_with(prefix));
    let mut paths: Vec<_> = files.map(|file| file.path()).collect();
    paths.sort();
    paths
}

/// Checks that `target` is rejected while `file` is truncated or zeroed.
fn assert_damage_is_found(target: &Path, file: &Path, expected: &str) {
    let bytes = fs::read(file).expect("the file exists");
    for damaged in [&bytes[..20], &vec![0; bytes.len()]] {
        fs::write(file, damaged).expect("the file is writable");
        assert_tool("check", target, 1, expected);
    }
    fs::write(file, bytes).expect("the file is writable");
    assert_tool("check", target, 0, "intact");
}

/// Checks that `check` rejects `target` without `file`, and that a node does if it is a data directory.
fn assert_loss_is_found(target: &Path, file: &Path) {
    let bytes = fs::read(file).expect("the file exists");
    fs::remove_file(file).expect("the directory is writable");
    assert_tool("check", target, 1, "");
    if target.join("apply-position").exists() {
        let (dir, port) = (target.display().to_string(), free_port().to_string());
        let error = startup_error(&["server", "--dir", &dir, "--port", &port]);
        assert!(error.contains("--accept-loss") || error.contains("npack"), "{error}");
    }
    fs::write(file, bytes).expect("the directory is writable");
    assert_tool("check", target, 0, "intact");
}

#[test]
fn backup_files_are_verified() {
    let (dir, backups) = (TempDir::new(), TempDir::new());
    let node = Node::start(dir.path(), &[]);
    assert_eq!(query(&mut node.client(), "SET key some-value"), "OK");
    assert_tool(&format!("backup -p {} --keep 1d", node.port), backups.path(), 0, "wrote 1 key ");
    let file = files(backups.path(), "backup-").remove(0);
    assert_damage_is_found(&file, &file, "NOT USABLE");
    assert_tool("check", backups.path(), 0, "intact RDB file with 1 keys");
    corrupt(backups.path(), &file.to_string_lossy(), "some-value");
    assert_tool("check", backups.path(), 1, "checksum");
}

#[test]
fn keep_deletes_only_the_backups_of_its_own_cluster() {
    let (dirs, backups) = ([TempDir::new(), TempDir::new()], TempDir::new());
    let [own, other] = dirs.each_ref().map(|dir| Node::start(dir.path(), &[]));
    let file = |day| backups.path().join(format!("backup-2020010{day}T000000.000Z.rdb"));
    for (day, node) in (1..).zip([&other, &own, &own, &other]) {
        drop(node.client());
        assert_tool(&format!("backup -p {}", node.port), &file(day), 0, "wrote");
    }
    fs::write(file(5), "damaged").expect("the directory is writable");
    assert_tool(
        &format!("backup -p {} --keep 1d", own.port),
        backups.path(),
        0,
        "kept 3 old backups",
    );
    assert_eq!([1, 2, 3, 4, 5].map(|day| file(day).exists()), [true, false, true, true, true]);
}

#[test]
fn archives_are_verified() {
    let (dir, archive) = (TempDir::new(), TempDir::new());
    let mut node = Node::start(dir.path(), &[]);
    let update = format!("archive --once --dir {} --to", dir.path().display());
    for line in ["SET a some-value", "SET b 1", "SET c 1"] {
        assert_eq!(query(&mut node.client(), line), "OK");
        assert_tool(&update, archive.path(), 0, "archived");
    }
    let segments = files(archive.path(), "archive-log-");
    assert_eq!(segments.len(), 3);
    segments.iter().for_each(|file| assert_damage_is_found(archive.path(), file, "DAMAGED"));
    segments[..2].iter().for_each(|file| assert_loss_is_found(archive.path(), file));

    // The state before a missing file must not pass for the latest one.
    fs::remove_file(&segments[1]).expect("the directory is writable");
    let restore = format!("restore -p {} --to latest --dir", node.port);
    assert_tool(&restore, archive.path(), 1, "the latest state cannot be rebuilt");

    node.kill();
    corrupt(dir.path(), "log-0000000000000001", "some-value");
    assert_tool(&update, TempDir::new().path(), 1, "damaged");
}

#[test]
fn incomplete_copies_and_damaged_small_files_are_rejected() {
    for signal in ["TERM", "KILL"] {
        let (dir, copy) = (TempDir::new(), TempDir::new());
        let mut node = Node::start(dir.path(), &["--segment-bytes", "64kb"]);
        let mut client = node.client();
        for number in 0..20 {
            assert_eq!(query(&mut client, &format!("SET {number} {}", "v".repeat(8000))), "OK");
        }
        node.signal(signal);
        node.exit_code();
        copy_dir(dir.path(), copy.path());
        for name in ["origin", "end-of-log"] {
            for file in files(dir.path(), name) {
                assert_damage_is_found(dir.path(), &file, "DAMAGED");
            }
        }
        for file in
            ["log-", "meta", "origin", "end-of-log"].map(|it| files(copy.path(), it)).concat()
        {
            assert_loss_is_found(copy.path(), &file);
        }
    }
}

#[test]
fn a_host_is_not_taken_for_a_request_for_help() {
    let code = |args: &[&str]| steadfast(args).output().expect("the binary runs").status.code();
    assert_eq!(code(&["check", "missing.rdb", "-h", "redis"]), Some(2));
    assert_eq!(code(&["check", "-h"]), Some(0));
    assert_eq!(code(&["status", "-h", "redis", "--help"]), Some(0));
}

/// A copy that has listed the directory before the node began another segment is a valid backup.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: inotify")]
fn copy_may_lack_the_segments_that_were_begun_after_its_listing() {
    let (dir, copy) = (TempDir::new(), TempDir::new());
    let mut node = Node::start(dir.path(), &["--segment-bytes", "64kb"]);
    let mut client = node.client();
    let mut fill = |keys: std::ops::Range<u32>| {
        for key in keys {
            assert_eq!(query(&mut client, &format!("SET {key} {}", "v".repeat(8000))), "OK");
        }
    };
    fill(0..20);
    let listed = files(dir.path(), "");
    fs::read(dir.path().join("meta")).expect("read the first file");
    fill(20..40);
    node.kill();
    for file in listed.iter().filter(|file| file.is_file()) {
        fs::copy(file, copy.path().join(file.file_name().expect("a name"))).expect("copy a file");
    }
    assert!(files(copy.path(), "log-").len() < files(dir.path(), "log-").len());
    assert_tool("check", copy.path(), 0, "intact");
    assert_eq!(query(&mut Node::start(copy.path(), &[]).client(), "EXISTS 0 19"), "2");
}

#[test]
fn idle_archiver_is_no_current_backup() {
    let (dir, archive) = (TempDir::new(), TempDir::new());
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let now = |client: &mut _| query(client, "TIME")[1..11].parse::<u64>().expect("seconds");
    let last_backup = || node.info("backup_last_time")?.parse::<u64>().ok().filter(|it| *it > 0);
    let mut tool = steadfast(&["archive", "--every", "1h", "--dir"]);
    let tool = tool.arg(dir.path()).arg("--to").arg(archive.path()).stdout(Stdio::null());
    let mut archiver = tool.spawn().expect("the tool starts");
    let first = wait_for("the node knows of the archive", last_backup);
    wait_for("the node has looked again", || (now(&mut client) > first + 4).then_some(()));
    let later = last_backup();
    archiver.kill().and_then(|()| archiver.wait()).expect("the tool can be killed");
    assert_eq!(later, Some(first));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: inotify")]
fn earlier_copies_and_listings_do_not_hide_a_missing_segment() {
    let (dir, first, second) = (TempDir::new(), TempDir::new(), TempDir::new());
    let mut node = Node::start(dir.path(), &["--segment-bytes", "64kb"]);
    let mut client = node.client();
    for key in 0..60 {
        assert_eq!(query(&mut client, &format!("SET {key} {}", "v".repeat(8000))), "OK");
        match key {
            10 => copy_dir(dir.path(), first.path()),
            20 => drop(files(dir.path(), "")),
            _ => {}
        }
    }
    node.kill();
    copy_dir(dir.path(), second.path());
    assert_tool("check", second.path(), 0, "intact");
    for file in files(second.path(), "log-").iter().rev().take(2) {
        fs::remove_file(file).expect("the directory is writable");
    }
    assert_tool("check", second.path(), 1, "are missing");
}
