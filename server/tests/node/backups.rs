//! The data directory packed by `tar` while writes go on, and unpacked over an empty directory and over a used one, as people do it with
//! the volume of a container.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fs, thread};

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, TempDir, said, steadfast, wait_for};

const WRITERS: usize = 3;
/// Small segments and snapshots, so that many come and go while `tar` reads.
const FLAGS: [&str; 4] = ["--segment-bytes", "65536", "--snapshot-log-bytes", "262144"];

/// GNU tar, and that of busybox where there is one: it lists names as it goes.
pub(crate) fn programs() -> Vec<Vec<&'static str>> {
    let busybox = ["busybox", "tar"];
    let is_there = Command::new(busybox[0]).stdout(Stdio::null()).stderr(Stdio::null()).status();
    let busybox = is_there.is_ok().then(|| busybox.to_vec());
    [vec!["tar"]].into_iter().chain(busybox).collect()
}

/// Runs it. That a file changed or went while it was read is no reason to fail: GNU tar ends with 1 then.
pub(crate) fn tar(program: &[&str], words: &[&str], archive: &Path, at: &Path) {
    let mut command = Command::new(program[0]);
    command.args(&program[1..]).args(words).arg(archive).arg("-C").arg(at);
    if words == ["czf"] {
        command.arg("data");
    }
    let output = command.output().expect("it runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code().is_some_and(|code| code <= 1), "{program:?} {words:?}: {said}");
    assert!(!said.contains("short read"), "{said}");
}

/// Writes numbered keys, each followed by its number, until told to stop.
fn write(mut client: Client, writer: usize, acknowledged: &AtomicU64, ends: &AtomicBool) {
    let value = "v".repeat(300);
    while !ends.load(Ordering::Relaxed) {
        let next = acknowledged.load(Ordering::Relaxed) + 1;
        let set = ["SET", &format!("w{writer}:{next}"), &value];
        client.send(&set).expect("it serves");
        client.send(&["SET", &format!("last{writer}"), &next.to_string()]).expect("it serves");
        for _ in 0..2 {
            assert_eq!(client.receive().expect("it serves"), Reply::Ok);
        }
        acknowledged.store(next, Ordering::Relaxed);
    }
}

/// Does something while clients write. It can wait until so many more writes were acknowledged, and is told which.
fn while_written<T>(node: &Node, act: impl FnOnce(&dyn Fn(u64) -> Vec<u64>) -> T) -> T {
    let counts: Vec<AtomicU64> = found(node).into_iter().map(AtomicU64::new).collect();
    let ends = AtomicBool::new(false);
    let now = || counts.iter().map(|count| count.load(Ordering::Relaxed)).collect::<Vec<u64>>();
    let more = |more| {
        let enough = now().iter().sum::<u64>() + more;
        wait_for("enough is written", || {
            let now = now();
            (now.iter().sum::<u64>() >= enough).then_some(now)
        })
    };
    thread::scope(|scope| {
        for (writer, count) in counts.iter().enumerate() {
            let (client, ends) = (node.client(), &ends);
            scope.spawn(move || write(client, writer, count, ends));
        }
        let done = act(&more);
        ends.store(true, Ordering::Relaxed);
        done
    })
}

/// The last numbers that are found. All before them are there, and nothing that came after.
fn found(node: &Node) -> Vec<u64> {
    let mut client = node.client();
    let (mut lasts, mut keys) = (Vec::new(), 0);
    for writer in 0..WRITERS {
        let last: u64 = said(&mut client, &format!("GET last{writer}")).parse().unwrap_or(0);
        let numbers: Vec<u64> = (1..=last + 1).collect();
        let mut count = 0;
        for numbers in numbers.chunks(500) {
            let names: Vec<String> =
                numbers.iter().map(|number| format!("w{writer}:{number}")).collect();
            let found = said(&mut client, &format!("EXISTS {}", names.join(" ")));
            count += found.parse::<u64>().expect("a number");
        }
        assert!(count >= last, "{} of writer {writer}'s keys are missing", last - count);
        keys += count + u64::from(last > 0);
        lasts.push(last);
    }
    assert_eq!(said(&mut client, "DBSIZE"), keys.to_string(), "there are keys of a later time");
    lasts
}

/// What an archive gives, started and stopped.
fn unpacked(program: &[&str], archive: &Path, at: &Path) -> Vec<u64> {
    tar(program, &["xzf"], archive, at);
    let node = Node::start(&at.join("data"), &FLAGS);
    found(&node)
}

/// Whatever is written meanwhile, an archive holds one state of the node, with all that was acknowledged before `tar` began; also over
/// the files of a later time, and over those of another restored one.
#[test]
fn tar_of_a_running_node_is_a_backup() {
    for program in programs() {
        let dir = TempDir::new();
        let (data, mut archives) = (dir.path().join("data"), Vec::new());
        for round in 0..3 {
            let node = Node::start(&data, &FLAGS);
            let archive = dir.path().join(format!("{round}.tar.gz"));
            let acknowledged = while_written(&node, |more| {
                let acknowledged = more(1500);
                tar(&program, &["czf"], &archive, dir.path());
                more(500);
                acknowledged
            });
            drop(node);
            let empty = TempDir::new();
            let restored = unpacked(&program, &archive, empty.path());
            let is_whole = restored.iter().zip(&acknowledged).all(|(has, had)| has >= had);
            assert!(is_whole, "{restored:?} is restored of {acknowledged:?}");
            assert_eq!(unpacked(&program, &archive, dir.path()), restored, "over a used one");
            archives.push((archive, restored));
        }
        for (archive, restored) in &archives {
            assert_eq!(unpacked(&program, archive, dir.path()), *restored, "over a later one");
        }
    }
}

/// The users' own way: the archive is unpacked into the volume while the node runs and writes go on, and the container is restarted.
/// Nothing that the node has written meanwhile has changed it, also where the node had gone back and uses names that the archive has
/// brought.
#[test]
fn a_backup_is_unpacked_under_a_running_node() {
    for program in programs() {
        let dir = TempDir::new();
        let (data, archive) = (dir.path().join("data"), |name: &str| dir.path().join(name));
        let mut node = Node::start(&data, &FLAGS);
        while_written(&node, |more| {
            for name in ["early.tar.gz", "late.tar.gz"] {
                more(1000);
                tar(&program, &["czf"], &archive(name), dir.path());
            }
            more(1000);
        });
        for (name, stop) in
            [("early.tar.gz", "KILL"), ("late.tar.gz", "TERM"), ("early.tar.gz", "TERM")]
        {
            let written = while_written(&node, |more| {
                more(100);
                tar(&program, &["xzf"], &archive(name), dir.path());
                more(2500)
            });
            node.signal(stop);
            node.exit_code();
            let empty = TempDir::new();
            let expected = unpacked(&program, &archive(name), empty.path());
            node.restart();
            assert_eq!(found(&node), expected, "{program:?}, {name}; {written:?} were written");
        }
    }
}

/// `steadfast check` says what a directory holds, changes nothing, and fails where something is damaged or a node runs.
#[test]
fn check_tells_what_is_whole() {
    let dir = TempDir::new();
    let path = dir.path().display().to_string();
    let check = || {
        let output = steadfast(&["check", &path]).output().expect("it runs");
        let said = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&said).into_owned())
    };
    let files = || {
        let names = fs::read_dir(dir.path()).expect("it is there").flatten();
        let mut files: Vec<_> =
            names.map(|file| (file.path(), fs::read(file.path()).expect("it is a file"))).collect();
        files.sort();
        files
    };
    let mut node = Node::start(dir.path(), &[]);
    assert_eq!(said(&mut node.client(), "SET key value"), "OK");
    assert_eq!(said(&mut node.client(), "SAVE"), "OK");
    let (is_whole, text) = check();
    assert!(!is_whole && text.contains("held by another process"), "{text}");
    node.kill();
    let before = files();
    let (is_whole, text) = check();
    assert!(is_whole && text.contains("whole up to entry") && text.contains("snapshot-"), "{text}");
    assert!(files() == before, "something was changed");
    let (snapshot, mut bytes) = files()
        .into_iter()
        .find(|(path, _)| path.to_string_lossy().contains("snapshot-"))
        .expect("one was saved");
    *bytes.last_mut().expect("it holds the state") ^= 1;
    fs::write(snapshot, bytes).expect("it is ours");
    let (is_whole, text) = check();
    assert!(!is_whole && text.contains("DAMAGED"), "{text}");
}

/// `steadfast inspect` prints what the log and the snapshot hold, and no values if it is told so.
#[test]
fn inspect_prints_what_stands_there() {
    let dir = TempDir::new();
    let path = dir.path().display().to_string();
    let inspect = |words: &[&str]| {
        let output = steadfast(&[&["inspect"], words, &[path.as_str()]].concat()).output();
        let output = output.expect("it runs");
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
        assert!(!said(&mut client, line).starts_with('-'), "{line}");
    }
    node.kill();
    let (log, lengths) = (inspect(&["log"]), inspect(&["log", "--no-values"]));
    assert!(log.contains("db=3 command \"SET\" \"key\" \"later\""), "{log}");
    assert!(lengths.contains("\"SET\" \"(3 bytes)\" \"(5 bytes)\""), "{lengths}");
    let json = inspect(&["log", "--json"]);
    assert!(json.contains(r#""what":"command","words":["SET","key","later"]}"#), "{json}");
    let (snapshot, keys) = (inspect(&["snapshot"]), inspect(&["snapshot", "--keys"]));
    assert!(snapshot.contains("db=0 keys=1\ndb=3 keys=1\n"), "{snapshot}");
    let expected = "db=0 ends=4102444800000 string \"ends\"\ndb=3 list \"list\"\n";
    assert!(keys.contains(expected), "{keys}");
}
