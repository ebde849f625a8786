//! `steadfast backup` and `redis-cli --rdb`: a running node's state as a file, whole and as of one moment.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, TempDir, refusal, said, steadfast, wait_for};
use crate::three_nodes::Cluster;

const WRITERS: usize = 2;

/// Runs the tool, which must succeed; answers what it prints.
fn run(words: &[&str]) -> String {
    let output = steadfast(words).output().expect("it runs");
    let complaint = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{words:?}: {complaint}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn back_up(port: u16, file: &Path) -> String {
    run(&["backup", "--port", &port.to_string(), &file.display().to_string()])
}

/// Moves a number from one key to the next, and adds to a list, in one transaction each, until told to stop.
fn write(mut client: Client, writer: usize, acknowledged: &AtomicU64, ends: &AtomicBool) {
    while !ends.load(Ordering::Relaxed) {
        let next = acknowledged.load(Ordering::Relaxed) + 1;
        let (old, new) = (format!("w{writer}:{}", next - 1), format!("w{writer}:{next}"));
        let (list, next_word) = (format!("list{writer}"), next.to_string());
        let calls: [&[&str]; 5] = [
            &["MULTI"],
            &["DEL", &old],
            &["SET", &new, &next_word],
            &["RPUSH", &list, &next_word],
            &["EXEC"],
        ];
        calls.iter().for_each(|call| client.send(call).expect("it serves"));
        let replies: Vec<Reply<'_>> =
            calls.iter().map(|_| client.receive().expect("it serves")).collect();
        assert!(matches!(replies.last(), Some(Reply::Array(_))), "{replies:?}");
        acknowledged.store(next, Ordering::Relaxed);
    }
}

/// Whatever is written meanwhile, a backup holds the state of one moment, with all that was acknowledged before it was asked for.
#[test]
fn a_backup_is_the_state_of_one_moment() {
    let (dir, other) = (TempDir::new(), TempDir::new());
    let node = Node::start(dir.path(), &["--snapshot-log-bytes", "65536"]);
    drop(node.client());
    let counts: Vec<AtomicU64> = (0..WRITERS).map(|_| AtomicU64::new(0)).collect();
    let ends = AtomicBool::new(false);
    let file = dir.path().join("backup.rdb");
    let taken = thread::scope(|scope| {
        for (writer, count) in counts.iter().enumerate() {
            let (client, ends) = (node.client(), &ends);
            scope.spawn(move || write(client, writer, count, ends));
        }
        let read = || counts.iter().map(|count| count.load(Ordering::Relaxed)).collect::<Vec<_>>();
        let enough = |count: u64| read().iter().all(|written| *written > count);
        for count in [100, 300, 500] {
            wait_for("something is written", || enough(count).then_some(()));
            let before = read();
            let told = back_up(node.port, &file);
            assert!(told.starts_with("wrote 4 keys"), "{told}");
            let target = Node::start(&other.path().join(count.to_string()), &[]);
            drop(target.client());
            run(&["import", &file.display().to_string(), "--port", &target.port.to_string()]);
            let mut client = target.client();
            for (writer, before) in before.into_iter().enumerate() {
                let length: u64 =
                    said(&mut client, &format!("LLEN list{writer}")).parse().expect("a number");
                assert!(length >= before, "{before} were acknowledged, {length} are there");
                let (last, only) =
                    (format!("LINDEX list{writer} -1"), format!("GET w{writer}:{length}"));
                assert_eq!(said(&mut client, &last), length.to_string());
                assert_eq!(said(&mut client, &only), length.to_string());
            }
            assert_eq!(
                said(&mut client, "DBSIZE"),
                "4",
                "a transaction is there in whole or not at all"
            );
        }
        ends.store(true, Ordering::Relaxed);
        read()
    });
    assert!(taken.iter().all(|count| *count > 500));
}

/// A node that follows sends what was acknowledged elsewhere, too, though it may not have heard of it yet.
#[test]
fn a_backup_of_a_follower_lacks_nothing() {
    let cluster = Cluster::start(&[]);
    let file = cluster.dirs[0].path().join("backup.rdb");
    for round in 0..10 {
        let (writes, asked) = (&cluster.nodes[round % 3], &cluster.nodes[(round + 1) % 3]);
        let word = format!("written-in-round-{round}");
        drop(asked.client());
        assert_eq!(said(&mut writes.client(), &format!("SET key {word}")), "OK");
        back_up(asked.port, &file);
        let bytes = std::fs::read(&file).expect("it was written");
        let is_there = bytes.windows(word.len()).any(|found| found == word.as_bytes());
        assert!(is_there, "{word} was acknowledged before");
    }
}

/// Whoever wants to follow a node as a replica is told that nobody can, and who may not see everything gets nothing.
#[test]
fn only_whoever_wants_a_dump_gets_one() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--requirepass", "secret"]);
    let mut client = wait_for("it serves", || {
        let mut client = Client::connect(node.port).ok()?;
        let is_serving =
            said(&mut client, "AUTH secret") == "OK" && said(&mut client, "PING") == "PONG";
        is_serving.then_some(client)
    });
    assert!(said(&mut client, "SYNC").contains("no Redis can follow"), "nothing was said before");
    assert!(said(&mut client, "PSYNC ? -1").contains("no Redis can follow"));
    assert_eq!(said(&mut client, "REPLCONF capa eof rdb-only 1"), "OK");
    assert_eq!(said(&mut client, "MULTI"), "OK");
    assert!(said(&mut client, "SYNC").contains("inside a transaction"));
    assert_eq!(said(&mut client, "DISCARD"), "OK");
    let file = dir.path().join("backup.rdb").display().to_string();
    let port = node.port.to_string();
    let refused = refusal(&["backup", "--port", &port, &file]);
    assert!(refused.contains("NOAUTH"), "{refused}");
    assert!(!Path::new(&file).exists());
    assert_eq!(said(&mut client, "ACL SETUSER reader on >word ~* &* +@read +replconf"), "OK");
    let refused =
        refusal(&["backup", "--port", &port, "--user", "reader", "--pass", "word", &file]);
    assert!(refused.contains("NOPERM"), "{refused}");
    let told = run(&["backup", "--port", &port, "--pass", "secret", &file]);
    assert!(told.starts_with("wrote 0 keys"), "{told}");
}
