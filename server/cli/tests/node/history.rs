//! Tests of point-in-time recovery with real nodes: `steadfast history`, `restore --to`, `export
//! --to` and `archive`.

use std::cell::Cell;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;

use steadfast_core::base::stamp::{Stamp, UnixMillis};
use steadfast_core::entry;
use steadfast_ops::history::{History, Point, Progress, Step, format_time};
use steadfast_replication::ports::Clock;
use steadfast_replication::storage::memory::example_log_files;
use steadfast_replication::storage::{LogConfig, NodeMeta};
use steadfast_replication::types::{EntryKind, LogEntry};
use steadfast_server::os::{FileDisk, SystemClock};

use crate::harness::{
    Client, Node, TempDir, next_reply, query, startup_error, steadfast, wait_for,
};
use crate::recover::{SMALL_SEGMENTS, corrupt};
use crate::three_nodes::Cluster;

/// A running node and a client.
struct Setup {
    node: Node,
    client: Client,
    dir: TempDir,
}

fn text(path: &Path) -> &str {
    path.to_str().expect("temporary paths are UTF-8")
}

/// Runs a tool that must succeed, and returns its standard output and its standard error.
fn run(line: &str) -> (String, String) {
    run_with_exit_code(line, 0)
}

fn run_with_exit_code(line: &str, code: i32) -> (String, String) {
    let output = steadfast(&line.split(' ').collect::<Vec<_>>()).output().expect("the tool runs");
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    let text = |bytes| String::from_utf8_lossy(bytes).trim_end().to_owned();
    (text(&output.stdout), text(&output.stderr))
}

fn error_of(line: &str) -> String {
    startup_error(&line.split(' ').collect::<Vec<_>>())
}

impl Setup {
    fn new(flags: &[&str]) -> Self {
        let dir = TempDir::new();
        let node = Node::start(dir.path(), &[&SMALL_SEGMENTS, flags].concat());
        Self { client: node.client(), node, dir }
    }

    /// Runs commands that are separated by commas, and returns their replies.
    fn send(&mut self, lines: &str) -> String {
        lines.split(", ").map(|line| query(&mut self.client, line)).collect::<Vec<_>>().join(", ")
    }

    fn dir(&self) -> &str {
        text(self.dir.path())
    }

    fn restore_line(&self, flags: &str) -> String {
        format!("restore --dir {} -p {} --to {flags}", self.dir(), self.node.port)
    }

    fn restore(&self, flags: &str) -> String {
        run(&self.restore_line(flags)).0
    }

    fn undo_line(&self, flags: &str) -> String {
        format!("undo --dir {} -p {} {flags}", self.dir(), self.node.port)
    }

    fn number(&self, field: &str) -> u64 {
        self.node.info(field).and_then(|it| it.parse().ok()).expect("INFO has the field")
    }

    /// Fills some segments and saves a snapshot, `count` times.
    fn save(&mut self, count: usize) {
        let filler = "x".repeat(40_000);
        for _ in 0..count {
            self.send(&format!("SET filler {filler}, SET filler y{filler}, DEL filler"));
            let index = self.number("raft_applied_index");
            assert_eq!(self.send("SAVE"), "OK");
            wait_for("the snapshot is saved", || {
                (self.number("snapshot_index") >= index).then_some(())
            });
        }
    }

    /// Returns the flushed databases and the number of keys before the last flush of `db`, and the
    /// number of replays that it took to find them.
    fn before_flush(&self, db: Option<usize>) -> (Vec<usize>, u64, u64) {
        let (disk, replays) = (FileDisk::unlocked(self.dir()).expect("it exists"), Cell::new(0));
        let count = |it: Progress| {
            replays.set(replays.get() + u64::from((it.step, it.done) == (Step::Replaying, 1)));
            Ok(())
        };
        let history = History::open(&disk, &count).expect("the history is readable");
        let past = history.state_at(Point::BeforeFlush, db).expect("there is a flush");
        let databases = past.flushed_databases.expect("the point is a flush");
        (databases, past.machine.memory_stats().keys, replays.get())
    }

    fn files_with(&self, marker: &str) -> Vec<String> {
        files_with(self.dir.path(), marker)
    }
}

/// Returns the names of the files in `dir` that contain `marker`.
pub(crate) fn files_with(dir: &Path, marker: &str) -> Vec<String> {
    let files = fs::read_dir(dir).expect("the directory is readable").flatten();
    let has_marker = |bytes: Vec<u8>| bytes.windows(marker.len()).any(|it| it == marker.as_bytes());
    let files = files.filter(|file| fs::read(file.path()).is_ok_and(has_marker));
    files.map(|file| file.file_name().to_string_lossy().into_owned()).collect()
}

/// The history protects the state before a flush only if the log has a record of that flush.
#[test]
fn flush_is_known_after_a_save_and_a_kill_without_a_later_write() {
    let mut setup = Setup::new(&[]);
    setup.send("SET key old, SAVE, FLUSHALL, SAVE");
    setup.node.kill_and_restart_with(&[]);
    wait_for("the flush is listed", || {
        setup.node.info("history_flushes").filter(|it| !it.is_empty())
    });
}

#[test]
fn flush_is_undone_after_saves_and_a_restart() {
    let mut setup = Setup::new(&[]);
    setup.send("SET kept old, RPUSH list a b, SET session s EX 9000, SET lock me NX EX 9000");
    setup.send("SELECT 3, HSET hash f v, SELECT 0");
    setup.save(1);
    setup.send("SET late 1, FLUSHALL, FLUSHALL, SET kept new");
    setup.save(3);
    assert!(setup.number("history_bytes") > 0 && setup.number("history_oldest_time") > 0);
    setup.node.kill_and_restart_with(&[]);
    setup.client = setup.node.client();
    setup.save(1);

    let list = run(&format!("history list --dir {}", setup.dir())).0;
    assert!(list.starts_with("recoverable: entries 0 to ") && list.lines().count() == 2, "{list}");
    assert!(list.contains(" 6 keys removed by FLUSHALL (user default, node 1, client "), "{list}");
    let planned = setup.restore("before-flush --missing-only --dry-run");
    assert_eq!(planned, "would restore 5 keys, keep 1 newer key");
    assert_eq!(setup.send("DBSIZE"), "1");

    // As with `docker exec`, the working directory is the data directory.
    let port = setup.node.port.to_string();
    let mut tool = steadfast(&["undo", "-p", &port]);
    let output = tool.current_dir(setup.dir.path()).output().expect("the tool runs");
    assert_eq!(output.stdout, b"restored 5 keys, kept 1 newer key\n");
    assert!(String::from_utf8_lossy(&output.stderr).contains("matches the node's digests"));
    let found = setup.send("GET kept, LRANGE list 0 -1, GET late, EXISTS lock, PERSIST session");
    assert_eq!(found, "new, [a b], 1, 1, 1");
    assert_eq!(setup.send("SELECT 3, HGET hash f"), "OK, v");
}

#[test]
fn list_names_the_flushed_database_and_restore_asks_for_the_password() {
    let mut setup = Setup::new(&[]);
    setup.send("SET other 1, SELECT 2, SET key 1, FLUSHDB, CONFIG SET requirepass secret");
    let list = run(&format!("history list --dir {}", setup.dir())).0;
    let (_, flags) = list.split_once("run steadfast undo ").expect("the flush is listed");
    assert!(flags.ends_with(" --db 2"), "{list}");
    let error = error_of(&setup.undo_line(flags));
    assert!(
        error.contains("requires a password") && error.contains("Nothing was changed"),
        "{error}"
    );
    assert_eq!(run(&setup.undo_line(&format!("{flags} -a secret"))).0, "restored 1 key");
}

#[test]
fn writes_in_the_entry_of_the_flush_are_restored() {
    let mut setup = Setup::new(&[]);
    // One write to the socket becomes one entry.
    let mut socket = TcpStream::connect(("127.0.0.1", setup.node.port)).expect("the node listens");
    let pipeline = "SET a 1\r\nSET b 2\r\nFLUSHALL\r\nSET c 3\r\nDEL c\r\nSET a 4\r\nQUIT\r\n";
    socket.write_all(pipeline.as_bytes()).expect("the connection is open");
    socket.read_to_end(&mut Vec::new()).expect("the node replies");
    setup.send("FLUSHALL");
    let (done, notes) = run(&setup.restore_line("before-flush"));
    assert_eq!((&*done, &*setup.send("MGET a b c")), ("restored 1 key", "[4 Nil Nil]"));
    let earlier = notes.split_whitespace().find(|word| word.starts_with("before-flush:"));
    assert_eq!(setup.restore(earlier.expect("the earlier flush is named")), "restored 2 keys");
    assert_eq!(setup.send("MGET a b c"), "[1 2 Nil]");
    assert!(error_of(&setup.restore_line("before-flush:1")).contains("flushed no key"));
}

#[test]
fn last_flush_of_each_database_is_found() {
    let mut setup = Setup::new(&[]);
    setup.send("MSET a 1 b 1 c 1, FLUSHDB");
    setup.save(1);
    setup.send("SELECT 1, MSET a 1 b 1, EVAL redis.call('flushdb') 0");
    setup.save(1);
    setup.send("SELECT 2, SET a 1, SELECT 3, SET a 1, MULTI, FLUSHDB, SELECT 2, FLUSHDB, EXEC");
    setup.save(1);
    assert_eq!(setup.before_flush(Some(0)), (vec![0], 3, 1));
    assert_eq!(setup.before_flush(Some(1)), (vec![1], 2, 2));
    assert_eq!(setup.before_flush(None), (vec![2, 3], 2, 2));
    assert!(
        error_of(&setup.restore_line("before-flush --db 4")).contains("no flush of database 4")
    );
    // The node may not have recorded this flush yet.
    setup.send("SET a 1, EVAL redis.call('flushall') 0");
    assert_eq!(setup.before_flush(None), ((0..16).collect(), 1, 2));
    assert_ne!(setup.node.info("master_replid"), Setup::new(&[]).node.info("master_replid"));
}

#[test]
fn each_flush_of_a_pipeline_is_undone() {
    let mut setup = Setup::new(&[]);
    let pipeline = b"SET a 0\r\nFLUSHDB\r\nSELECT 1\r\nSET a 1\r\nFLUSHDB\r\n";
    setup.client.send_raw(pipeline).expect("the connection is open");
    (0..5).for_each(|_| assert_eq!(next_reply(&mut setup.client), "OK"));
    assert_eq!(setup.before_flush(None).0, [1]);
    let list = run(&format!("history list --dir {}", setup.dir())).0;
    for (_, flags) in list.lines().filter_map(|line| line.split_once("run steadfast undo ")) {
        run(&setup.undo_line(flags));
    }
    assert_eq!(setup.send("GET a, SELECT 0, GET a"), "1, OK, 0");
}

#[test]
fn flush_of_only_the_record_of_a_flush_does_not_hide_that_flush() {
    let mut setup = Setup::new(&[]);
    let replies = setup.send("FEED SET feed MAXLEN 9 CHANNELS *, MSET a 1 b 1, FLUSHALL, DBSIZE");
    assert_eq!(replies, "OK, OK, OK, 1");
    setup.send("FLUSHALL, SET later 1");
    assert_eq!(setup.before_flush(None).1, 3);
}

#[test]
fn log_is_printed_after_a_clean_stop_and_damage_is_an_error() {
    let mut setup = Setup::new(&[]);
    setup.send("SET a first-value, SET b damaged-value, SET c 1");
    setup.node.signal("TERM");
    assert_eq!(setup.node.exit_code(), Some(0));
    let inspect = format!("inspect log {}", setup.dir());
    assert!(run(&inspect).0.contains("first-value"));
    corrupt(setup.dir.path(), "log-0000000000000001", "damaged-value");
    assert!(run_with_exit_code(&inspect, 1).1.contains("the log is damaged"));
}

#[test]
fn flush_in_a_gap_is_not_mistaken_for_an_earlier_one() {
    let (mut setup, archive) = (Setup::new(&[]), TempDir::new());
    let update = format!("archive --dir {} --to {} --once", setup.dir(), text(archive.path()));
    setup.send("SET old 1, FLUSHALL, SET new 1");
    run(&update);
    setup.send("FLUSHALL");
    run(&format!("history purge -p {}", setup.node.port));
    setup.save(1);
    setup.send("SET later 1");
    assert!(run_with_exit_code(&update, 1).1.contains("has a gap"));
    let line = format!("restore --dir {} -p {} --to", text(archive.path()), setup.node.port);
    let error = error_of(&format!("{line} before-flush"));
    assert!(error.contains("a later flush may be in a part"), "{error}");
    let named = error.split('`').nth(1).expect("the error names the earlier flush");
    let error = error_of(&format!("{line} {named} --missing-only"));
    assert!(error.contains("lacks entries") && error.contains("--accept-gap"), "{error}");
    assert_eq!(run(&format!("{line} {named} --missing-only --accept-gap")).0, "restored 1 key");
}

#[test]
fn flush_in_a_damaged_end_of_the_log_is_not_mistaken_for_an_earlier_one() {
    let mut setup = Setup::new(&[]);
    setup.send("SET old 1, FLUSHALL, SET a 1, SET new damaged-value, FLUSHALL, SET z 1, SET z 2");
    setup.node.signal("TERM");
    assert_eq!(setup.node.exit_code(), Some(0));
    corrupt(setup.dir.path(), "log-0000000000000001", "damaged-value");
    let error = error_of(&format!("export {0}/out.rdb --dir {0} --to before-flush", setup.dir()));
    assert!(error.contains("a later flush may be in a part"), "{error}");
}

#[test]
fn other_files_with_the_prefix_of_the_history_are_left_alone() {
    let mut setup = Setup::new(&[]);
    let file = setup.dir.path().join("history-before.rdb");
    fs::write(&file, "mine").expect("the directory is writable");
    fs::create_dir(setup.dir.path().join("history-notes")).expect("the directory is writable");
    setup.node.kill_and_restart_with(&[]);
    assert_eq!(query(&mut setup.node.client(), "SET key 1"), "OK");
    run(&format!("history purge -p {}", setup.node.port));
    assert!(file.exists());
}

/// The node has never saved a snapshot, so the replay starts at entry 1.
#[test]
fn restore_selects_keys_and_overwrites_or_empties() {
    let mut setup = Setup::new(&[]);
    setup.send("MSET a:1 old a:2 old b old, SELECT 1, SET a:1 old, SELECT 0");
    let index = setup.number("raft_applied_index");
    setup.send("MSET a:1 new a:3 new b new, DEL a:2, SELECT 1, SET a:1 new, SELECT 0");
    let state = |setup: &mut Setup| setup.send("MGET a:1 a:2 a:3 b, SELECT 1, GET a:1, SELECT 0");
    assert_eq!(setup.restore(&format!("{index} --match a:* --db 0")), "restored 2 keys");
    assert_eq!(state(&mut setup), "[old old new new], OK, new, OK");
    let flags = format!("{index} --match a:* --empty-first");
    assert_eq!(
        setup.restore(&format!("{flags} --dry-run")),
        "would restore 3 keys, delete 1 later key"
    );
    assert_eq!(setup.restore(&flags), "restored 1 key, found 2 equal keys, deleted 1 later key");
    assert_eq!(state(&mut setup), "[old old Nil new], OK, old, OK");

    setup.send("DEL a:1 a:2, CONFIG SET maxmemory 1");
    let error = run_with_exit_code(&setup.restore_line(&index.to_string()), 3).1;
    assert!(
        error.contains("left out 2 keys") && error.contains(&format!("again with --to {index}")),
        "{error}"
    );
}

#[test]
fn key_that_has_expired_since_is_skipped() {
    let mut setup = Setup::new(&[]);
    // The key exists after its own entry, however slow the machine is.
    setup.send("SET brief old PX 50");
    wait_for("the key expires", || (setup.send("EXISTS brief") == "0").then_some(()));
    setup.send("SET brief new");
    let changes = run(&format!("history key brief --json --dir {}", setup.dir())).0;
    let parse = |line| serde_json::from_str(line).expect("each line is JSON");
    let changes: Vec<serde_json::Value> = changes.lines().map(parse).collect();
    assert_eq!(
        changes.iter().map(|it| &it["event"]).collect::<Vec<_>>(),
        ["created", "expired", "created"]
    );
    let done = setup.restore(&changes[0]["entry"].to_string());
    assert_eq!(
        (&*done, &*setup.send("GET brief")),
        ("restored 0 keys, skipped 1 expired key", "new")
    );
    setup.restore(&format!("{} --empty-first", changes[0]["entry"]));
    assert_eq!(setup.send("EXISTS brief"), "0");
}

#[test]
fn export_goes_back_to_a_time_and_unknown_points_name_the_ranges() {
    let mut setup = Setup::new(&[]);
    setup.send("SET key first");
    // The time of the next entry must differ, so let a deadline pass.
    setup.send("SET pause 1 PX 5");
    wait_for("the key expires", || (setup.send("EXISTS pause") == "0").then_some(()));
    setup.send("SET key second");
    let changes = run(&format!("history key key --dir {}", setup.dir())).0;
    let time = changes.split(' ').nth(2).expect("a change has a time");
    let out = TempDir::new();
    let export =
        |to: &str| format!("export {}/dump.rdb --dir {} --to {to}", text(out.path()), setup.dir());
    for point in ["999999", "9h", "2001-01-01T00:00:00Z", "2999-01-01T00:00:00Z", "before-flush"] {
        let error = error_of(&export(point));
        assert!(error.contains("in the history, which has entries 0 to "), "{error}");
    }
    assert!(error_of(&export("yesterday")).contains("steadfast history list"));
    run(&export(time));
    assert_eq!(query(&mut Node::start(out.path(), &[]).client(), "GET key"), "first");
}

#[test]
fn key_history_names_the_author_of_each_change() {
    let mut setup = Setup::new(&[]);
    setup.send("ACL SETUSER worker on nopass ~* +@all");
    let mut worker = setup.node.client();
    assert_eq!(query(&mut worker, "AUTH worker any"), "OK");
    worker.send(&["BRPOP", "jobs", "0"]).expect("the connection is open");
    wait_for("the worker is blocked", || (setup.number("blocked_clients") == 1).then_some(()));
    setup.send("LPUSH jobs secret");
    assert_eq!(next_reply(&mut worker), "[jobs secret]");
    setup.send("SELECT 1, SET jobs elsewhere, SELECT 0, SET other 1");
    setup.send("EVAL redis.call('SET','jobs',1) 0, MULTI, INCR jobs, EXEC, SETNX jobs 5, FLUSHDB");
    setup.send("SET jobs 1, CONFIG SET maxmemory-policy allkeys-random maxmemory 1");
    wait_for("the key is evicted", || (setup.send("DBSIZE") == "0").then_some(()));

    let history = |flags: &str| run(&format!("history key jobs --dir {}{flags}", setup.dir())).0;
    let events = |flags| {
        let event = |line: &str| {
            let rest = line.splitn(4, ' ').last().unwrap_or_default();
            rest.split(", node").next().unwrap_or_default().to_owned()
        };
        history(flags).lines().map(event).collect::<Vec<_>>()
    };
    let expected = [
        r#"created by LPUSH "jobs" "secret" (user default"#,
        r#"deleted by BRPOP "jobs" "0" (user worker"#,
        "created by EVAL of script 77003733c978d1c5a4501eb73db99e351a00d41c (user default",
        r#"changed by MULTI: INCR "jobs" (user default"#,
        "flushed by FLUSHDB (user default",
        r#"created by SET "jobs" "1" (user default"#,
        "evicted",
    ];
    assert_eq!(events(""), expected);
    assert_eq!(events(" --since before-flush"), expected[4..]);
    assert!(
        history(" --db 1").contains("elsewhere") && !history(" --no-values").contains("secret")
    );
}

#[test]
fn history_has_the_name_that_a_client_had_at_the_time() {
    let mut setup = Setup::new(&[]);
    setup.send("SET key 0");
    let index = setup.number("raft_applied_index");
    setup.send("CLIENT SETNAME billing");
    assert_eq!(setup.number("raft_applied_index"), index);
    setup.save(2);
    // The deletion waits as a read, because it may turn out to change nothing.
    let long = "n".repeat(100);
    let pipeline = format!(
        "SET key 1\r\nGET key\r\nDEL key\r\nCLIENT SETNAME {long}\r\nSET key 2\r\nPING\r\n"
    );
    setup.client.send_raw(pipeline.as_bytes()).expect("the connection is open");
    while next_reply(&mut setup.client) != "PONG" {}
    setup.client.call(&["HELLO", "2", "SETNAME", "a\")"]).expect("the connection is open");
    setup.send("FLUSHALL, RESET, SET key 3");

    let history = |flags: &str| run(&format!("history {flags} --dir {}", setup.dir())).0;
    let name = |line: &str| {
        let change: serde_json::Value = serde_json::from_str(line).expect("each line is JSON");
        change.get("name").and_then(|it| it.as_str()).unwrap_or("none").to_owned()
    };
    let names: Vec<_> = history("key key --json").lines().map(name).collect();
    assert_eq!(names, ["none", "billing", "billing", &long[..64], r#"a\")"#, "none"]);
    for text in [history("key key"), history("list")] {
        assert!(text.contains(r#" "a\")")"#), "{text}");
    }
}

#[test]
fn key_history_shows_no_other_key() {
    let mut setup = Setup::new(&[]);
    setup.send("MSET other secret key 1, FLUSHALL");
    setup.restore("before-flush");
    setup.send("MULTI, SET other secret, INCR key, EXEC, DEL other key");
    setup.send("EVAL redis.call('MSET','other',ARGV[1],KEYS[1],3) 1 key secret");
    // The node itself restores the expiry time after an import.
    setup.send("LOAD BEGIN POSTPONE, SET key 4 PXAT 64102444800000, LOAD END");
    wait_for("the expiry time is restored", || {
        (setup.send("SET other secret, PEXPIRETIME key") == "OK, 4102444800000").then_some(())
    });
    for flags in ["", " --json", " --no-values"] {
        let history = run(&format!("history key key --dir {}{flags}", setup.dir())).0;
        assert!(!history.contains("other") && !history.contains("secret"), "{history}");
        assert!(history.contains("a restore, undo or import"), "{history}");
        assert_eq!(history.lines().count(), 8, "{history}");
        assert!(!flags.is_empty() || history.ends_with("Z changed"), "{history}");
    }
}

#[test]
fn purge_erases_deleted_data_on_a_running_node() {
    let mut setup = Setup::new(&[]);
    setup.send("SET card secret-number, SET other kept");
    setup.save(3);
    setup.send("DEL card");
    assert!(setup.files_with("secret-number").len() > 3);
    assert!(
        error_of(&format!("history purge --dir {}", setup.dir())).contains("a node is running")
    );
    let message = run(&format!("history purge -p {}", setup.node.port)).0;
    assert!(message.contains("RDB file"), "{message}");
    assert_eq!(setup.files_with("secret-number"), ["dump.rdb"]);
    assert_eq!(setup.number("history_bytes"), 0);
    assert!(error_of(&setup.restore_line("3")).contains("entry 3 is not in the history"));
    setup.node.kill_and_restart_with(&[]);
    assert_eq!(query(&mut setup.node.client(), "GET other"), "kept");
    let ticket = query(&mut setup.node.client(), "RAFT PURGE");
    wait_for("the node reports the ticket", || {
        (setup.node.info("history_purged_ticket")? == ticket).then_some(())
    });

    setup.node.kill();
    fs::write(setup.dir.path().join("history-log-0000000000000001"), "secret").expect("write");
    let message = run(&format!("history purge --dir {}", setup.dir())).0;
    assert!(message.starts_with("removed 1 history files") && message.contains("start the node"));
}

#[test]
fn a_purged_leader_sends_no_deleted_data_to_a_lagging_follower() {
    let mut cluster = Cluster::start(&["--slowlog-log-slower-than", "0"]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let lagging = (cluster.leader() + 1) % 3;
    cluster.nodes[lagging].kill();
    let running = [1, 2].map(|offset| &cluster.nodes[(lagging + offset) % 3]);
    let mut client = running[0].client();
    for line in ["SET k 4111-1111", "ONCE s 1 GETDEL k", "QUEUE SET q", "LPUSH q a", "BRPOP q 0"] {
        assert!(!query(&mut client, line).starts_with('-'), "{line}");
    }
    for node in running {
        let message = run(&format!("history purge -p {}", node.port)).0;
        assert!(message.contains("1 pending job(s) remain"), "{message}");
    }
    assert!(!query(&mut client, "SLOWLOG GET -1").contains("4111-1111"));
    cluster.nodes[lagging].restart();
    assert!(query(&mut cluster.nodes[lagging].client(), "ONCE s 1").starts_with("-NOREPLY"));
    for dir in &cluster.dirs {
        assert_eq!(files_with(dir.path(), "4111-1111"), [""; 0]);
    }
}

#[test]
fn limits_apply_at_runtime_and_memory_only_mode_has_no_history() {
    let mut setup = Setup::new(&[]);
    setup.save(3);
    assert!(setup.number("history_bytes") > 0);
    assert_eq!(setup.send("CONFIG SET history-max-bytes 0"), "OK");
    wait_for("the history is trimmed", || (setup.number("history_bytes") == 0).then_some(()));

    let mut setup = Setup::new(&["--save", "", "--appendonly", "no"]);
    setup.save(3);
    assert_eq!((setup.number("history_bytes"), setup.number("history_oldest_time")), (0, 0));
    assert!(error_of(&setup.restore_line("1")).contains("without persistence has no history"));
}

#[test]
fn damage_shortens_the_history_and_is_reported() {
    let mut setup = Setup::new(&[]);
    setup.send("SET key in-the-first-segment");
    let index = setup.number("raft_applied_index");
    setup.save(2);
    setup.send("FLUSHALL");
    setup.save(1);
    setup.node.kill();
    for prefix in ["log-0000000000000001", "history-log-0000000000000001"] {
        if setup.dir.path().join(prefix).exists() {
            corrupt(setup.dir.path(), prefix, "in-the-first-segment");
        }
    }
    let (list, warnings) = run_with_exit_code(&format!("history list --dir {}", setup.dir()), 1);
    assert!(list.matches("recoverable").count() == 2 && list.contains("1 key removed"), "{list}");
    assert!(warnings.contains("log-0000000000000001 has damaged or missing records"), "{warnings}");
    let error = error_of(&format!("export {0}/out.rdb --dir {0} --to {index}", setup.dir()));
    assert!(error.contains("is not in the history"), "{error}");
}

/// No later segment shows that records are missing.
#[test]
fn damage_in_the_last_segment_or_in_an_archive_is_reported() {
    let (mut setup, archive) = (Setup::new(&[]), TempDir::new());
    setup.send("SET a 1, SET b damaged-value, SET c 1, SET d 1");
    setup.node.kill();
    run(&format!("archive --dir {} --to {} --once", setup.dir(), text(archive.path())));
    let files = [(setup.dir.path(), "log-"), (archive.path(), "archive-log-")];
    for (dir, prefix) in files {
        let list = |code| run_with_exit_code(&format!("history list --dir {}", text(dir)), code).1;
        assert!(!list(0).contains("damaged"));
        corrupt(dir, &format!("{prefix}0000000000000001"), "damaged-value");
        let warnings = list(1);
        assert!(warnings.contains("0001 has damaged or missing records"), "{warnings}");
    }
}

/// Replaces `old` by `new` in the first segment, and corrects the record's checksums. For a replay,
/// this is the same as a release that applies the entry differently.
fn alter_entry(dir: &Path, old: &[u8], new: &[u8]) {
    let path = dir.join("log-0000000000000001");
    let mut bytes = fs::read(&path).expect("the segment is readable");
    let at = bytes.windows(old.len()).position(|it| it == old).expect("the value is in the log");
    bytes[at..at + new.len()].copy_from_slice(new);
    let record =
        bytes[..at].windows(4).rposition(|it| it == b"FCER").expect("a record has a magic");
    let length = u32::from_le_bytes(bytes[record + 4..record + 8].try_into().expect("four bytes"));
    let body = crc32fast::hash(&bytes[record + 40..][..length as usize]);
    bytes[record + 32..record + 36].copy_from_slice(&body.to_le_bytes());
    let header = crc32fast::hash(&[&bytes[12..28], &bytes[record..record + 36]].concat());
    bytes[record + 36..record + 40].copy_from_slice(&header.to_le_bytes());
    fs::write(path, bytes).expect("the segment is writable");
}

/// The difference shows in a later snapshot, in a digest in the log, or in the flushed keys.
#[test]
fn replay_that_gives_another_past_is_an_error() {
    for later in ["BGREWRITEAOF", "INCR counter", "FLUSHALL"] {
        let mut setup = Setup::new(&[]);
        setup.send("SET balance one-hundred");
        let index = setup.number("raft_applied_index");
        setup.send(&format!("INCR counter, {later}"));
        let export = |name: &str| {
            format!("export {0}/{name} --dir {0} --to {index}", text(setup.dir.path()))
        };
        let mut attempts = 0..;
        wait_for("a later digest is recorded", || {
            query(&mut setup.client, "INCRBY counter 2");
            let name = format!("{}.rdb", attempts.next()?);
            (0..16 * usize::from(later == "INCR counter"))
                .for_each(|_| drop(query(&mut setup.client, later)));
            run(&export(&name)).1.contains("matches the node's digests").then_some(())
        });
        setup.node.kill();
        alter_entry(setup.dir.path(), b"one-hundred", b"two-hundred");
        let error = error_of(&export("altered.rdb"));
        assert!(error.contains("digest mismatch at entry"), "{later}: {error}");
        if later == "BGREWRITEAOF" {
            continue; // the newest state starts from the snapshot, which is right
        }
        let (dir, output) = (setup.dir(), TempDir::new());
        let recover = format!("recover --dir {dir} --output {}", text(output.path()));
        let export = format!("export {dir}/newest.rdb --dir {dir}");
        let restarts = [setup.node.restart_error(), setup.node.restart_error()];
        for error in [error_of(&export), error_of(&recover)].into_iter().chain(restarts) {
            assert!(error.contains("digest mismatch at entry"), "{later}: {error}");
        }
        assert!(run(&format!("{recover} --accept-loss")).0.contains("its data may be wrong"));
    }
}

/// A second replay would double the time of `restore --to`.
#[test]
fn one_replay_reads_a_past_state_and_checks_it() {
    let mut setup = Setup::new(&[]);
    setup.send("SET first 1");
    let index = setup.number("raft_applied_index");
    setup.send("SET second 2, SET third 3, FLUSHALL");
    setup.save(1);
    let (disk, replays) = (FileDisk::unlocked(setup.dir()).expect("it exists"), Cell::new(0));
    let count = |it: Progress| {
        replays.set(replays.get() + u64::from((it.step, it.done) == (Step::Replaying, 1)));
        Ok(())
    };
    let history = History::open(&disk, &count).expect("the history is readable");
    let past = history.read_state_at(Point::Index(index), None, |state| state.key_count(0));
    let past = past.expect("the history has the entry");
    assert!(past.describe().contains("matches the node's digests"), "{}", past.describe());
    assert!(past.machine.1.applied_index() > index);
    assert_eq!((past.machine.0, replays.get()), (1, 1));
}

#[test]
fn unchecked_entries_are_stated_and_later_semantics_are_refused() {
    let dir = TempDir::new();
    let level = entry::SEMANTICS_LEVEL + 1;
    let operations = [entry::encode_tick(), entry::encode_level(level), entry::encode_tick()];
    let entries = (1..).zip(&operations).map(|(index, op)| {
        let payload = entry::encode_entry(Stamp::new(UnixMillis(index), 0), [&op[..]]).into();
        LogEntry { index, term: 1, kind: EntryKind::Normal, payload }
    });
    let meta = NodeMeta { node_id: 1, storage_id: 5, ..NodeMeta::default() };
    let config = LogConfig { segment_bytes: 4096, ..LogConfig::default() };
    for (name, bytes) in example_log_files(meta, config, entries) {
        fs::write(dir.path().join(name), bytes).expect("the directory is writable");
    }
    let export = |to| format!("export {0}/{to}.rdb --dir {0} --to {to}", text(dir.path()));
    assert!(run(&export(1)).1.contains("entries 1 to 1 are not checked"));
    assert!(error_of(&export(2)).contains(&format!("semantics level {level}")));
}

#[test]
fn archive_follows_a_node_and_restores_after_its_loss() {
    let (mut setup, archive) = (Setup::new(&[]), TempDir::new());
    let (source, target) = (setup.dir().to_owned(), text(archive.path()));
    setup.send("SET first 1");
    run(&format!("archive --dir {source} --to {target} --once"));
    let mut tool = steadfast(&["archive", "--dir", &source, "--to", target, "--every", "1"]);
    let mut archiver = tool.stdout(Stdio::null()).spawn().expect("the tool starts");
    setup.save(3);
    setup.send("SET second 2, FLUSHALL");
    let is_archived = std::panic::catch_unwind(|| {
        let list = || run(&format!("history list --dir {target}")).0;
        wait_for("the flush is archived", || list().contains("2 keys removed").then_some(()));
    });
    archiver.kill().and_then(|()| archiver.wait()).expect("the tool can be killed");
    assert!(is_archived.is_ok());
    drop(setup);

    let mut other = Setup::new(&[]);
    run(&format!(
        "restore --dir {target} --to before-flush --other-cluster -p {}",
        other.node.port
    ));
    assert_eq!(other.send("MGET first second"), "[1 2]");
    // The archive cannot tell what happened after its last entry.
    let now = format_time(SystemClock.wall_ms());
    let error = error_of(&format!(
        "restore --dir {target} --to {now} --other-cluster -p {}",
        other.node.port
    ));
    assert!(error.contains("is not in the history"), "{error}");
    let archive_to = |to| error_of(&format!("archive --dir {} --to {to} --once", other.dir()));
    assert!(archive_to(target).contains("belongs to another node"));
    assert!(archive_to(other.dir()).contains("is a data directory"));
}

#[test]
fn undo_includes_pending_jobs_and_locks() {
    let mut setup = Setup::new(&[]);
    setup.send("QUEUE SET q, LPUSH q job, BRPOP q 0, BSETNX lock a 9000000 0, SET key 1, FLUSHALL");
    assert_eq!(setup.restore("before-flush --missing-only"), "restored 3 keys");
    assert_eq!(setup.send("LRANGE q 0 -1, GET lock"), "[job], a");
}
