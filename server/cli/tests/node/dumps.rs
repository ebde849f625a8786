//! `steadfast backup` and `redis-cli --rdb`, which save a complete point-in-time copy of a running
//! node's state.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, TempDir, query, startup_error, steadfast, wait_for};
use crate::three_nodes::Cluster;

const WRITERS: usize = 2;

/// Runs `steadfast`, asserts that it succeeds, and returns its standard output.
fn run(args: &[&str]) -> String {
    let output = steadfast(args).output().expect("run program");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{args:?}: {stderr}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn back_up(port: u16, file: &Path) -> String {
    run(&["backup", "--port", &port.to_string(), &file.display().to_string()])
}

/// Runs transactions until stopped. Each one replaces the writer's numbered key with the next one
/// and appends the number to a list.
fn write_until_stopped(
    mut client: Client,
    writer: usize,
    acknowledged: &AtomicU64,
    stop: &AtomicBool,
) {
    while !stop.load(Ordering::Relaxed) {
        let next = acknowledged.load(Ordering::Relaxed) + 1;
        let (old, new) = (format!("w{writer}:{}", next - 1), format!("w{writer}:{next}"));
        let (list, next_text) = (format!("list{writer}"), next.to_string());
        let calls: [&[&str]; 5] = [
            &["MULTI"],
            &["DEL", &old],
            &["SET", &new, &next_text],
            &["RPUSH", &list, &next_text],
            &["EXEC"],
        ];
        calls.iter().for_each(|call| client.send(call).expect("the node is ready"));
        let replies: Vec<Reply<'_>> =
            calls.iter().map(|_| client.receive().expect("the node is ready")).collect();
        assert!(matches!(replies.last(), Some(Reply::Array(_))), "{replies:?}");
        acknowledged.store(next, Ordering::Relaxed);
    }
}

/// Despite concurrent writes, a backup holds one consistent state, with all writes acknowledged
/// before it was requested.
#[test]
fn backup_is_a_point_in_time_state() {
    let (dir, other) = (TempDir::new(), TempDir::new());
    let node = Node::start(dir.path(), &["--snapshot-log-bytes", "65536"]);
    drop(node.client());
    let counts: Vec<AtomicU64> = (0..WRITERS).map(|_| AtomicU64::new(0)).collect();
    let stop = AtomicBool::new(false);
    let file = dir.path().join("backup.rdb");
    let totals = thread::scope(|scope| {
        for (writer, count) in counts.iter().enumerate() {
            let (client, stop_flag) = (node.client(), &stop);
            scope.spawn(move || write_until_stopped(client, writer, count, stop_flag));
        }
        let read = || counts.iter().map(|count| count.load(Ordering::Relaxed)).collect::<Vec<_>>();
        let enough = |count: u64| read().iter().all(|written| *written > count);
        for count in [100, 300, 500] {
            wait_for("enough writes are acknowledged", || enough(count).then_some(()));
            let before = read();
            let output = back_up(node.port, &file);
            assert!(output.starts_with("wrote 4 keys"), "{output}");
            let target = Node::start(&other.path().join(count.to_string()), &[]);
            drop(target.client());
            run(&["import", &file.display().to_string(), "--port", &target.port.to_string()]);
            let mut client = target.client();
            for (writer, before) in before.into_iter().enumerate() {
                let length: u64 =
                    query(&mut client, &format!("LLEN list{writer}")).parse().expect("a number");
                assert!(
                    length >= before,
                    "{before} writes were acknowledged, but the backup has {length}"
                );
                let (last, only) =
                    (format!("LINDEX list{writer} -1"), format!("GET w{writer}:{length}"));
                assert_eq!(query(&mut client, &last), length.to_string());
                assert_eq!(query(&mut client, &only), length.to_string());
            }
            assert_eq!(
                query(&mut client, "DBSIZE"),
                "4",
                "the backup contains a partial transaction"
            );
        }
        stop.store(true, Ordering::Relaxed);
        read()
    });
    assert!(totals.iter().all(|count| *count > 500));
}

/// A follower's backup includes writes acknowledged by other nodes, even if the follower had not
/// received them yet.
#[test]
fn follower_backup_has_all_acknowledged_writes() {
    let cluster = Cluster::start(&[]);
    let file = cluster.dirs[0].path().join("backup.rdb");
    for round in 0..10 {
        let (writer, source) = (&cluster.nodes[round % 3], &cluster.nodes[(round + 1) % 3]);
        let value = format!("written-in-round-{round}");
        drop(source.client());
        assert_eq!(query(&mut writer.client(), &format!("SET key {value}")), "OK");
        back_up(source.port, &file);
        let bytes = std::fs::read(&file).expect("read file");
        let is_included = bytes.windows(value.len()).any(|window| window == value.as_bytes());
        assert!(is_included, "{value} was acknowledged before the backup");
    }
}

/// A Redis replica's sync request is rejected. A client without the necessary permissions gets no
/// dump.
#[test]
fn sync_serves_only_authorized_dumps() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--requirepass", "secret"]);
    let mut client = wait_for("the node is ready", || {
        let mut client = Client::connect(node.port).ok()?;
        let is_serving =
            query(&mut client, "AUTH secret") == "OK" && query(&mut client, "PING") == "PONG";
        is_serving.then_some(client)
    });
    assert!(
        query(&mut client, "SYNC").contains("Redis replicas are not supported"),
        "SYNC without REPLCONF rdb-only"
    );
    assert!(query(&mut client, "PSYNC ? -1").contains("Redis replicas are not supported"));
    assert_eq!(query(&mut client, "REPLCONF capa eof rdb-only 1"), "OK");
    assert_eq!(query(&mut client, "MULTI"), "OK");
    assert!(query(&mut client, "SYNC").contains("inside a transaction"));
    assert_eq!(query(&mut client, "DISCARD"), "OK");
    let file = dir.path().join("backup.rdb").display().to_string();
    let port = node.port.to_string();
    let stderr = startup_error(&["backup", "--port", &port, &file]);
    assert!(stderr.contains("NOAUTH") && stderr.contains("REDIS_PASSWORD"), "{stderr}");
    assert!(!Path::new(&file).exists());
    assert_eq!(query(&mut client, "ACL SETUSER reader on >word ~* &* +@read +replconf"), "OK");
    let stderr =
        startup_error(&["backup", "--port", &port, "--user", "reader", "--pass", "word", &file]);
    assert!(stderr.contains("NOPERM"), "{stderr}");
    let output = run(&["backup", "--port", &port, "--pass", "secret", &file]);
    assert!(output.starts_with("wrote 0 keys"), "{output}");
}
