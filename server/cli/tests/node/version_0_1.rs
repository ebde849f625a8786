//! The files of version 0.1.0 in `tests/steadfast-0.1.0`, which never change. `recovered` holds the
//! snapshot that its `recover` has made of `node`, so a script can stand in for the old program.
//! `.ci/full upgrade` runs the real one.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Output;

use steadfast_core::machine::StateMachine;
use steadfast_core::snapshot::SnapshotDecoder;

use crate::golden::{check_rdb_backup, check_replies, copy, golden_dir};
use crate::harness::{Node, TempDir, free_port, query, startup_error, steadfast};

const SNAPSHOT: &str = "snapshot-000000000000004f";

fn release_dir() -> PathBuf {
    golden_dir().with_file_name("steadfast-0.1.0")
}

/// Returns a copy of a directory of the release.
fn copy_of(source: &str) -> TempDir {
    let dir = TempDir::new();
    copy(&release_dir().join(source), dir.path());
    fs::write(dir.path().join("lock"), "").expect("write file");
    dir
}

/// Returns the contents of each file in a directory that has no subdirectories.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).expect("list directory").flatten().map(|entry| entry.path());
    paths.map(|path| (path.clone(), fs::read(path).expect("read file"))).collect()
}

/// Migrates `input` to `work/new`, with an old program that runs `script` in place of `recover`. The
/// script gets its input as `$3` and its output as `$5`.
fn migrate(input: &Path, work: &TempDir, script: &str) -> Output {
    let (program, temporary) = (work.path().join("old"), work.path().join("temporary"));
    let version = r#"if [ "$1" = --version ]; then echo steadfast 0.1.0; exit; fi"#;
    fs::write(&program, format!("#!/bin/sh\nset -e\n{version}\n{script}\n")).expect("write file");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o700)).expect("set the mode");
    fs::create_dir_all(&temporary).expect("create directory");
    let before = contents(input);
    let mut tool = steadfast(&["migrate", "--old-binary", "old", "--output", "new", "--dir"]);
    tool.arg(input).current_dir(work.path()).env("TMPDIR", &temporary);
    let output =
        tool.env("RECOVERED", release_dir().join("recovered")).output().expect("it starts");
    assert!(contents(input) == before, "the input has changed");
    let mut left = [&temporary, work.path()].into_iter().flat_map(fs::read_dir).flatten().flatten();
    assert!(!left.any(|it| it.file_name().to_string_lossy().starts_with("steadfast-migrate-")));
    output
}

#[test]
fn migrated_directory_has_the_whole_state() {
    let (input, work) = (copy_of("node"), TempDir::new());
    let output = migrate(input.path(), &work, r#"rm "$3/meta"; cp -R "$RECOVERED" "$5""#);
    assert!(output.status.success(), "{output:?}");
    let node = Node::start(&work.path().join("new"), &[]);
    for file in ["data.txt", "settings.txt"] {
        check_replies(&node, &release_dir(), file, "the migrated directory");
    }
    check_replies(&node, &golden_dir().join("0.2"), "state.txt", "the migrated directory");
    assert_eq!(node.info("raft_semantics_level"), node.info("raft_supported_level"));
    let token = |key: &str| query(&mut node.client(), &format!("FENCE {key} token")).parse::<u64>();
    query(&mut node.client(), "SET later token");
    assert!(token("later").expect("a token") > token("fence").expect("a token"));
}

#[test]
fn failed_migration_names_its_cause_and_leaves_no_directory() {
    let changed_digest = TempDir::new();
    let mut snapshot = fs::read(release_dir().join("recovered").join(SNAPSHOT)).expect("read file");
    let end = snapshot.len() - 17;
    snapshot[end + 1] ^= 1;
    let checksum = steadfast_core::base::xxh3::xxh3_64(&snapshot[end..]);
    snapshot[end - 8..end].copy_from_slice(&checksum.to_le_bytes());
    fs::write(changed_digest.path().join(SNAPSHOT), snapshot).expect("write file");
    let copy_changed = format!(r#"cp -R {} "$5""#, changed_digest.path().display());
    let truncate = format!(r#"mkdir "$5"; head -c 9000 "$RECOVERED/{SNAPSHOT}" >"$5/{SNAPSHOT}""#);
    let (old, current, empty) = (copy_of("node"), copy_of("../golden/0.2/alone/1"), TempDir::new());
    let no_majority = format!("{} has no majority", old.path().display());
    for (input, script, cause) in [
        (&old, r#"echo "$3 has no majority" >&2; exit 1"#, &*no_majority),
        (&old, "", "has not written a snapshot"),
        (&old, &truncate, "truncated"),
        (&old, &copy_changed, "does not match its digest"),
        (&current, "", "needs no migration"),
        (&empty, "", "holds no data"),
    ] {
        let work = TempDir::new();
        let output = migrate(input.path(), &work, script);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && error.contains(cause), "{cause}: {output:?}");
        assert!(!work.path().join("new").exists(), "{cause}");
    }
}

#[test]
fn mistaken_flags_are_refused() {
    let (input, work) = (copy_of("node"), TempDir::new());
    let (dir, output) = (input.path().display().to_string(), work.path().join("new"));
    let (same_dir, output_text) = (format!("{dir}/."), output.display().to_string());
    let new_binary = env!("CARGO_BIN_EXE_steadfast");
    let command = ["migrate", "--dir", &dir, "--old-binary", new_binary, "--output", &output_text];
    for (flags, cause) in
        [(&[][..], "is not a steadfast from before"), (&["--dir", &same_dir], "is given twice")]
    {
        let error = startup_error(&[&command, flags].concat());
        assert!(error.contains(cause) && !output.exists(), "{cause}: {error}");
    }
}

#[test]
fn suggested_command_keeps_the_name_of_the_directory_as_one_word() {
    let parent = TempDir::new();
    let dir = parent.path().join("my data; $HOME");
    fs::create_dir(&dir).expect("create directory");
    copy(&release_dir().join("node"), &dir);
    let error = startup_error(&["check", &dir.display().to_string()]);
    assert!(error.contains(&format!("steadfast migrate --dir '{}' ", dir.display())), "{error}");
}

#[test]
fn backup_loads() {
    let (release, dir) = (release_dir(), TempDir::new());
    check_rdb_backup(&release);
    fs::copy(release.join("backup.rdb"), dir.path().join("dump.rdb")).expect("copy file");
    check_replies(&Node::start(dir.path(), &[]), &release, "data.txt", "dump.rdb");
}

#[test]
fn files_are_refused_unchanged_and_the_error_has_the_command_to_migrate() {
    let (port, peer) = (free_port().to_string(), free_port());
    let members = format!("1=127.0.0.1:{peer},2=127.0.0.1:1,3=127.0.0.1:2");
    let elsewhere = TempDir::new();
    let output = elsewhere.path().join("output").display().to_string();
    let commands: [(&str, &[&str]); 9] = [
        ("node", &["server", "--port", &port, "--dir"]),
        ("node", &["server", "--port", &port, "--import-redis", "newer", "--dir"]),
        ("node", &["server", "--port", &port, "--node-id", "1", "--cluster", &members, "--dir"]),
        ("node", &["check"]),
        ("node", &["export", &output, "--dir"]),
        ("node", &["recover", "--output", &output, "--dir"]),
        ("archive", &["export", &output, "--to", "latest", "--dir"]),
        ("archive", &["history", "list", "--dir"]),
        ("node", &["archive", "--once", "--to", &output, "--dir"]),
    ];
    for (source, command) in commands {
        let dir = copy_of(source);
        let (before, name) = (contents(dir.path()), dir.path().display().to_string());
        let error = startup_error(&[command, &[&name]].concat());
        assert!(
            error.contains(&format!("steadfast migrate --dir {name} ")),
            "{command:?}: {error}"
        );
        assert!(contents(dir.path()) == before, "{command:?} has changed the directory");
    }
}

#[test]
fn files_that_appear_in_the_output_meanwhile_are_kept() {
    let (input, work) = (copy_of("node"), TempDir::new());
    let output =
        migrate(input.path(), &work, r#"mkdir new; : >new/users.acl; cp -R "$RECOVERED" "$5""#);
    assert!(String::from_utf8_lossy(&output.stderr).contains("is not empty"), "{output:?}");
    assert!(work.path().join("new/users.acl").exists());
}

#[test]
fn migrated_lists_are_protected_like_queues() {
    let file = fs::read(release_dir().join("recovered").join(SNAPSHOT)).expect("read file");
    let start = file.windows(7).position(|it| it == b"SFSTATE").expect("the file has a state");
    let (mut decoder, mut dump) = (SnapshotDecoder::for_version_0_1(), SnapshotDecoder::for_dump());
    decoder.feed(&file[start..]).expect("the snapshot is valid");
    let machine = StateMachine::from(decoder.finish().expect("the snapshot is complete"));
    machine.snapshot(&mut |chunk| dump.feed(&chunk).expect("the snapshot is valid"));
    let keys = dump.dumped();
    let has_role = |name: &str| keys.iter().any(|it| it.key == name.as_bytes() && it.role != 0);
    assert_eq!(["list", "zset", "zset:large", "set"].map(has_role), [true, true, false, false]);
}
