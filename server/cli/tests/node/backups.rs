//! Backups made with `tar` while writes continue, as is common for container volumes. The tests
//! unpack them into empty directories and into directories that already hold data.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fs, thread};

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, TempDir, query, steadfast, wait_for};

const WRITERS: usize = 3;
/// Small segments and snapshots, so that many files are created and deleted while `tar` reads.
const FLAGS: [&str; 4] = ["--segment-bytes", "65536", "--snapshot-log-bytes", "262144"];

/// Returns GNU tar and, if installed, BusyBox tar, which lists a directory incrementally.
pub(crate) fn tar_programs() -> Vec<Vec<&'static str>> {
    let busybox = ["busybox", "tar"];
    let probe = Command::new(busybox[0]).stdout(Stdio::null()).stderr(Stdio::null()).status();
    let busybox = probe.is_ok().then(|| busybox.to_vec());
    [vec!["tar"]].into_iter().chain(busybox).collect()
}

/// Runs `tar` in `dir`. Accepts exit code 1, which GNU tar returns if a file changed or was deleted
/// while being read.
pub(crate) fn tar(program: &[&str], args: &[&str], archive: &Path, dir: &Path) {
    let mut command = Command::new(program[0]);
    command.args(&program[1..]).args(args).arg(archive).arg("-C").arg(dir);
    if args == ["czf"] {
        command.arg("data");
    }
    let output = command.output().expect("run program");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code().is_some_and(|code| code <= 1), "{program:?} {args:?}: {stderr}");
    assert!(!stderr.contains("short read"), "{stderr}");
}

/// Writes numbered keys until `stop` is set. After each key, stores its number in a counter key.
fn write_until_stopped(
    mut client: Client,
    writer: usize,
    acknowledged: &AtomicU64,
    stop: &AtomicBool,
) {
    let value = "v".repeat(300);
    while !stop.load(Ordering::Relaxed) {
        let next = acknowledged.load(Ordering::Relaxed) + 1;
        let set = ["SET", &format!("w{writer}:{next}"), &value];
        client.send(&set).expect("the node is ready");
        client
            .send(&["SET", &format!("last{writer}"), &next.to_string()])
            .expect("the node is ready");
        for _ in 0..2 {
            assert_eq!(client.receive().expect("the node is ready"), Reply::Ok);
        }
        acknowledged.store(next, Ordering::Relaxed);
    }
}

/// Runs `action` while clients write. `action` receives a function that waits until the given
/// number of additional writes have been acknowledged, and returns each writer's count.
fn with_writers<T>(node: &Node, action: impl FnOnce(&dyn Fn(u64) -> Vec<u64>) -> T) -> T {
    let counts: Vec<AtomicU64> = last_numbers(node).into_iter().map(AtomicU64::new).collect();
    let stop = AtomicBool::new(false);
    let current = || counts.iter().map(|count| count.load(Ordering::Relaxed)).collect::<Vec<u64>>();
    let more = |more| {
        let target = current().iter().sum::<u64>() + more;
        wait_for("enough writes are acknowledged", || {
            let totals = current();
            (totals.iter().sum::<u64>() >= target).then_some(totals)
        })
    };
    thread::scope(|scope| {
        for (writer, count) in counts.iter().enumerate() {
            let (client, stop_flag) = (node.client(), &stop);
            scope.spawn(move || write_until_stopped(client, writer, count, stop_flag));
        }
        let result = action(&more);
        stop.store(true, Ordering::Relaxed);
        result
    })
}

/// Returns each writer's last number. Asserts that all of its earlier keys exist and that no later
/// keys do.
fn last_numbers(node: &Node) -> Vec<u64> {
    let mut client = node.client();
    let (mut last_numbers, mut keys) = (Vec::new(), 0);
    for writer in 0..WRITERS {
        let last: u64 = query(&mut client, &format!("GET last{writer}")).parse().unwrap_or(0);
        let numbers: Vec<u64> = (1..=last + 1).collect();
        let mut count = 0;
        for numbers in numbers.chunks(500) {
            let names: Vec<String> =
                numbers.iter().map(|number| format!("w{writer}:{number}")).collect();
            let existing = query(&mut client, &format!("EXISTS {}", names.join(" ")));
            count += existing.parse::<u64>().expect("a number");
        }
        assert!(count >= last, "{} of writer {writer}'s keys are missing", last - count);
        keys += count + u64::from(last > 0);
        last_numbers.push(last);
    }
    assert_eq!(
        query(&mut client, "DBSIZE"),
        keys.to_string(),
        "found keys that were written later"
    );
    last_numbers
}

/// Unpacks an archive, starts a node on it, and returns each writer's last number.
fn restore_and_verify(program: &[&str], archive: &Path, dir: &Path) -> Vec<u64> {
    tar(program, &["xzf"], archive, dir);
    let node = Node::start(&dir.join("data"), &FLAGS);
    last_numbers(&node)
}

/// An archive holds one consistent state, with all writes acknowledged before `tar` started. This
/// also holds when it is unpacked over newer files or over another restored backup.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: inotify")]
fn tar_of_running_node_is_consistent() {
    for program in tar_programs() {
        let dir = TempDir::new();
        let (data, mut archives) = (dir.path().join("data"), Vec::new());
        for round in 0..3 {
            let node = Node::start(&data, &FLAGS);
            let archive = dir.path().join(format!("{round}.tar.gz"));
            let acknowledged = with_writers(&node, |more| {
                let acknowledged = more(1500);
                tar(&program, &["czf"], &archive, dir.path());
                more(500);
                acknowledged
            });
            drop(node);
            let empty = TempDir::new();
            let restored = restore_and_verify(&program, &archive, empty.path());
            let has_all_writes =
                restored.iter().zip(&acknowledged).all(|(actual, minimum)| actual >= minimum);
            assert!(
                has_all_writes,
                "restored {restored:?}, but {acknowledged:?} were acknowledged"
            );
            assert_eq!(
                restore_and_verify(&program, &archive, dir.path()),
                restored,
                "unpacked over a used directory"
            );
            archives.push((archive, restored));
        }
        for (archive, restored) in &archives {
            assert_eq!(
                restore_and_verify(&program, archive, dir.path()),
                *restored,
                "unpacked over a newer backup"
            );
        }
    }
}

/// The archive is unpacked into the volume while the node keeps writing, and then the node is
/// restarted. The concurrent writes must not alter the unpacked backup, even if an earlier restore
/// causes the node to reuse file names from the archive.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: inotify")]
fn backup_unpacked_under_running_node_is_restored() {
    for program in tar_programs() {
        let dir = TempDir::new();
        let (data, archive) = (dir.path().join("data"), |name: &str| dir.path().join(name));
        let mut node = Node::start(&data, &FLAGS);
        with_writers(&node, |more| {
            for name in ["early.tar.gz", "late.tar.gz"] {
                more(1000);
                tar(&program, &["czf"], &archive(name), dir.path());
            }
            more(1000);
        });
        for (name, stop) in
            [("early.tar.gz", "KILL"), ("late.tar.gz", "TERM"), ("early.tar.gz", "TERM")]
        {
            let written = with_writers(&node, |more| {
                more(100);
                tar(&program, &["xzf"], &archive(name), dir.path());
                more(2500)
            });
            node.signal(stop);
            node.exit_code();
            let empty = TempDir::new();
            let expected = restore_and_verify(&program, &archive(name), empty.path());
            node.restart();
            assert_eq!(
                last_numbers(&node),
                expected,
                "{program:?}, {name}; {written:?} were written"
            );
        }
    }
}

/// An archive also has the temporary files of its node. If `tar` replaces one just before the node
/// renames it, the node must not make the unpacked file part of its log.
#[test]
fn unpacked_temporary_files_do_not_become_part_of_the_log() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &FLAGS);
    let (mut client, write) = (node.client(), format!("SET k {}", "v".repeat(10_000)));
    let spare = wait_for("the node prepares a segment", || {
        query(&mut client, &write);
        let mut files = fs::read_dir(dir.path()).expect("list files").flatten();
        files.find(|it| it.file_name().to_string_lossy().starts_with("spare")).map(|it| it.path())
    });
    let mut fill = |writes| (0..writes).for_each(|_| assert_eq!(query(&mut client, &write), "OK"));
    fill(20);
    thread::scope(|scope| {
        let writer = scope.spawn(|| fill(300));
        while !writer.is_finished() {
            _ = fs::remove_file(&spare);
            _ = fs::File::create_new(&spare);
        }
    });
    node.signal("TERM");
    node.exit_code();
    node.restart();
    assert_eq!(query(&mut node.client(), "STRLEN k"), "10000");
}

/// `steadfast check` reports a directory's contents and modifies nothing. It fails if a file is
/// damaged or a node is running.
#[test]
fn check_detects_damage_and_changes_nothing() {
    let dir = TempDir::new();
    let path = dir.path().display().to_string();
    let check = || {
        let output = steadfast(&["check", &path]).output().expect("run program");
        let bytes = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&bytes).into_owned())
    };
    let files = || {
        let names = fs::read_dir(dir.path()).expect("path exists").flatten();
        let mut files: Vec<_> = names
            .map(|file| (file.path(), fs::read(file.path()).expect("path is a file")))
            .collect();
        files.sort();
        files
    };
    let mut node = Node::start(dir.path(), &[]);
    assert_eq!(query(&mut node.client(), "SET key value"), "OK");
    assert_eq!(query(&mut node.client(), "SAVE"), "OK");
    let (is_ok, text) = check();
    assert!(!is_ok && text.contains("held by another process"), "{text}");
    node.kill();
    let before = files();
    let (is_ok, text) = check();
    assert!(is_ok && text.contains("intact up to entry") && text.contains("snapshot-"), "{text}");
    assert!(files() == before, "check modified the directory");
    let (snapshot, mut bytes) = files()
        .into_iter()
        .find(|(path, _)| path.to_string_lossy().contains("snapshot-"))
        .expect("a snapshot was saved");
    *bytes.last_mut().expect("the snapshot is not empty") ^= 1;
    fs::write(snapshot, bytes).expect("path is writable");
    let (is_ok, text) = check();
    assert!(is_ok && text.contains("DAMAGED"), "the log still has all entries: {text}");
    let segment = dir.path().join("log-0000000000000001");
    let mut bytes = fs::read(&segment).expect("the segment exists");
    bytes[100..400].fill(0);
    fs::write(segment, bytes).expect("path is writable");
    let (is_ok, text) = check();
    assert!(!is_ok && text.contains("cannot start"), "{text}");
}

/// `steadfast inspect` prints the contents of the log and the snapshot. `--no-values` hides the
/// values.
#[test]
fn inspect_prints_log_and_snapshot() {
    let dir = TempDir::new();
    let path = dir.path().display().to_string();
    let inspect = |args: &[&str]| {
        let output = steadfast(&[&["inspect"], args, &[path.as_str()]].concat()).output();
        let output = output.expect("run program");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    for line in [
        "SET ends secret PXAT 4102444800000",
        "SELECT 3",
        "RPUSH list a b",
        "SAVE",
        "SET key later",
    ] {
        assert!(!query(&mut client, line).starts_with('-'), "{line}");
    }
    node.kill();
    let (log, lengths) = (inspect(&["log"]), inspect(&["log", "--no-values"]));
    assert!(log.contains("db=3 command \"SET\" \"key\" \"later\""), "{log}");
    assert!(lengths.contains("\"SET\" \"(3 bytes)\" \"(5 bytes)\""), "{lengths}");
    let json = inspect(&["log", "--json"]);
    assert!(json.contains(r#""description":"command","args":["SET","key","later"]}"#), "{json}");
    let snapshot = inspect(&["snapshot"]);
    assert!(snapshot.contains("db=0 keys=1\ndb=3 keys=1\n"), "{snapshot}");
}

#[test]
fn check_rejects_an_empty_copy() {
    let dir = TempDir::new();
    let check = steadfast(&["check", &dir.path().display().to_string()]).output();
    assert_eq!(check.expect("the tool runs").status.code(), Some(1));
}
