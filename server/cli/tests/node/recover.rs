//! Tests of `steadfast recover` and `steadfast export` on the directories of real nodes.
//! `disaster_recovery.rs` tests the documented procedures.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use steadfast_core::base::stamp::{Stamp, UnixMillis};
use steadfast_core::entry::{self, BatchPart};
use steadfast_core::machine::control::{Capacity, Control};
use steadfast_replication::membership::bootstrap::BootstrapRecord;
use steadfast_replication::storage::memory::example_log_files;
use steadfast_replication::storage::{LogConfig, NodeMeta};
use steadfast_replication::types::{EntryKind, LogEntry};

use crate::harness::{Client, Node, TempDir, query, startup_error, steadfast, wait_for};
use crate::three_nodes::Cluster;

/// Small segments, so that a few writes fill several.
pub(crate) const SMALL_SEGMENTS: [&str; 2] = ["--segment-bytes", "65536"];

fn path_str(path: &Path) -> &str {
    path.to_str().expect("temporary paths are UTF-8")
}

/// Runs a tool that must succeed, and returns its standard output.
fn run(arguments: &[&str]) -> String {
    let output = steadfast(arguments).output().expect("the tool runs");
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir)
        .expect("the directory is readable")
        .map(|file| file.expect("the directory is readable").path())
        .filter(|path| path.is_file());
    paths.map(|path| (path.clone(), fs::read(path).expect("the file is readable"))).collect()
}

fn files_with_prefix(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let has_prefix = |path: &PathBuf| path_str(path).starts_with(path_str(&dir.join(prefix)));
    files(dir).into_keys().filter(has_prefix).collect()
}

/// Flips one bit of `marker` in each file whose name starts with `prefix` and that contains the
/// marker.
pub(crate) fn corrupt(dir: &Path, prefix: &str, marker: &str) {
    let mut found = false;
    for path in files_with_prefix(dir, prefix) {
        let mut bytes = fs::read(&path).expect("the file is readable");
        if let Some(at) = bytes.windows(marker.len()).position(|it| it == marker.as_bytes()) {
            bytes[at] ^= 1;
            fs::write(path, bytes).expect("the file is writable");
            found = true;
        }
    }
    assert!(found, "no file contains {marker}");
}

/// Returns the entry index and request number of the first line of `steadfast inspect log` that
/// contains `marker`.
pub(crate) fn locate(dir: &Path, marker: &str) -> (u64, u64) {
    let log = run(&["inspect", "log", path_str(dir), "--from", "1", "--json"]);
    let line = log.lines().find(|line| line.contains(marker)).expect("the log contains the marker");
    let line: serde_json::Value = serde_json::from_str(line).expect("the line is JSON");
    let number = |name: &str| line[name].as_u64().expect("the line describes a request");
    (number("entry"), number("request"))
}

pub(crate) fn write(client: &mut Client, lines: &[&str]) {
    for line in lines {
        let reply = query(client, line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
}

/// A run of `steadfast recover`, which must leave its input unchanged.
struct Recovery {
    report: String,
    succeeded: bool,
    output: TempDir,
}

impl Recovery {
    fn run(dirs: &[&TempDir], flags: &[&str]) -> Self {
        let output = TempDir::new();
        let contents = || dirs.iter().map(|dir| files(dir.path())).collect::<Vec<_>>();
        let before = contents();
        let mut arguments = vec!["recover", "--output", path_str(output.path())];
        arguments.extend(dirs.iter().flat_map(|dir| ["--dir", path_str(dir.path())]));
        let result = steadfast(&arguments).args(flags).output().expect("the tool runs");
        assert!(before == contents(), "the input was changed");
        let report = String::from_utf8_lossy(&[result.stdout, result.stderr].concat()).into_owned();
        Self { report, succeeded: result.status.success(), output }
    }

    #[track_caller]
    fn assert_reports(self, expected: &str) -> Self {
        assert!(self.report.contains(expected), "no {expected:?} in:\n{}", self.report);
        self
    }

    #[track_caller]
    fn fails_with(self, expected: &str) {
        assert!(!self.succeeded && files(self.output.path()).is_empty(), "{}", self.report);
        self.assert_reports(expected);
    }

    #[track_caller]
    fn start(&self) -> Node {
        assert!(self.succeeded, "{}", self.report);
        Node::start(self.output.path(), &[])
    }

    #[track_caller]
    fn query_recovered(&self, line: &str) -> String {
        query(&mut self.start().client(), line)
    }
}

const ACCEPT: &str = "--accept-loss";

/// After a cluster is killed, any two of its directories together contain every write, and so does
/// an export from the leader. Users and settings are kept. The blocked clients and subscriptions of
/// the old members are dropped.
#[test]
fn a_killed_cluster_loses_no_acknowledged_write() {
    let mut cluster = Cluster::start(&SMALL_SEGMENTS);
    let leader = cluster.leader();
    let follower = &cluster.nodes[(leader + 1) % 3];
    let (mut blocked, mut subscriber) = (cluster.nodes[2].client(), cluster.nodes[1].client());
    blocked.send(&["BLPOP", "jobs", "0"]).expect("the request is sent");
    wait_for("the client is blocked", || {
        (cluster.nodes[2].info("blocked_clients")? == "1").then_some(())
    });
    write(&mut subscriber, &["SUBSCRIBE news"]);
    let old_id = wait_for("the follower has a replication id", || follower.info("master_replid"));
    let mut client = cluster.nodes[leader].client();
    write(&mut client, &["ACL SETUSER ann on >secret ~* +get", "CONFIG SET maxmemory 77000000"]);
    write(&mut client, &["INCR counter"; 200]);
    // Pause all nodes first, so that none of them logs the failure of another.
    cluster.nodes.iter().for_each(|node| node.signal("STOP"));
    cluster.nodes.iter_mut().for_each(Node::kill);

    let check = |node: &Node| {
        let mut client = node.client();
        assert_eq!(query(&mut client, "RPUSH jobs first"), "1");
        assert_eq!(query(&mut client, "LLEN jobs"), "1");
        assert_eq!(query(&mut client, "PUBLISH news hello"), "0");
        assert_eq!(query(&mut client, "CONFIG GET maxmemory"), "[maxmemory 77000000]");
        assert_eq!(query(&mut client, "AUTH ann secret"), "OK");
        assert_eq!(query(&mut client, "GET counter"), "200");
        assert_ne!(node.info("master_replid"), Some(old_id.clone()));
    };
    let dirs = &cluster.dirs;
    for (one, other) in [(0, 1), (1, 2), (2, 0)] {
        check(&Recovery::run(&[&dirs[one], &dirs[other]], &[]).start());
    }
    Recovery::run(&[&dirs[leader]], &[]).fails_with("not a majority of the voters ([1, 2, 3])");
    check(&Recovery::run(&[&dirs[leader]], &[ACCEPT]).start());

    let (files, target) = (TempDir::new(), TempDir::new());
    let dump = files.path().join("dump.rdb");
    let stdout = run(&["export", path_str(&dump), "--dir", path_str(dirs[leader].path())]);
    assert!(stdout.contains("other members may have later writes"), "{stdout}");
    let node = Node::start(target.path(), &[]);
    drop(node.client());
    run(&["restore", path_str(&dump), "--port", &node.port.to_string(), "--with-settings"]);
    check(&node);
}

/// The node may have acknowledged later writes on its new disk.
#[test]
fn a_replaced_disk_does_not_count_toward_the_majority() {
    let secret = tempfile::NamedTempFile::new().expect("the file is created");
    fs::write(secret.path(), "the secret of this test").expect("the file is writable");
    let mut cluster = Cluster::start(&["--cluster-secret-file", path_str(secret.path())]);
    write(&mut cluster.nodes[0].client(), &["SET key old"]);
    cluster.nodes[0].kill();
    let replaced = TempDir::new();
    for path in files(cluster.dirs[0].path()).into_keys() {
        let moved = replaced.path().join(path.file_name().expect("the path names a file"));
        fs::rename(path, moved).expect("both directories are on one file system");
    }
    cluster.nodes[0].restart();
    write(&mut cluster.nodes[0].client(), &["SET key new"]);
    let has_rejoined = || (cluster.nodes[0].info("raft_rejoining")? == "0").then_some(());
    wait_for("the node votes again", has_rejoined);
    cluster.nodes.iter_mut().for_each(Node::kill);

    let dirs = &cluster.dirs;
    Recovery::run(&[&replaced, &dirs[1]], &[])
        .assert_reports("later rejoined with another disk")
        .fails_with("not a majority of the voters");
    let recovery = Recovery::run(&[&replaced, &dirs[0], &dirs[1]], &[]);
    assert_eq!(recovery.query_recovered("GET key"), "new");
}

/// Returns the directory of a cleanly stopped node. The node wrote `a` and `b` with a SAVE after
/// each, and then wrote `key0` to `key29` across several segments.
fn stopped_node() -> TempDir {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &SMALL_SEGMENTS);
    let mut client = node.client();
    write(&mut client, &["SET a in-both", "SAVE", "SET b in-the-newest", "SAVE"]);
    for number in 0..30 {
        write(&mut client, &[&format!("SET key{number} value{number}-{}", "x".repeat(10_000))]);
    }
    node.signal("TERM");
    assert_eq!(node.exit_code(), Some(0));
    dir
}

/// Recovery needs no flag and loses nothing if a snapshot covers the damaged part of the log, or if
/// the log covers a damaged snapshot.
#[test]
fn redundant_damage_loses_nothing() {
    for prefix in ["snapshot-", "log-"] {
        let dir = stopped_node();
        corrupt(dir.path(), prefix, "in-the-newest");
        let recovery = Recovery::run(&[&dir], &[]).assert_reports("Damage: ");
        assert_eq!(recovery.query_recovered("EXISTS a b key29"), "3", "{prefix}");
    }
}

/// Recovery stops before a damaged record or a missing segment, and the report lists the later
/// requests.
#[test]
fn a_damaged_node_is_salvaged_up_to_the_last_good_entry() {
    let dir = stopped_node();
    let (index, _) = locate(dir.path(), "key20");
    corrupt(dir.path(), "log-", "value20-");
    Recovery::run(&[&dir], &[]).fails_with(ACCEPT);
    let dump = TempDir::new();
    let dump = dump.path().join("dump.rdb");
    let error = startup_error(&["export", path_str(&dump), "--dir", path_str(dir.path())]);
    assert!(error.contains("steadfast recover"), "{error}");
    let recovery = Recovery::run(&[&dir], &[ACCEPT])
        .assert_reports(&format!("entries {index} to {index} are unreadable"))
        .assert_reports("SET \"key21\" (user default)")
        .assert_reports("9 readable client requests");
    assert_eq!(recovery.query_recovered("DBSIZE"), "22");

    fs::remove_file(&files_with_prefix(dir.path(), "log-")[1]).expect("the file exists");
    fs::remove_file(dir.path().join("meta")).expect("the file exists");
    Recovery::run(&[&dir], &[]).fails_with(ACCEPT);
    assert_eq!(Recovery::run(&[&dir], &[ACCEPT]).query_recovered("DBSIZE"), "8");
}

/// A zeroed tail or a missing last segment just looks like a shorter log. The loss can be detected
/// only from the recorded end of the log.
#[test]
fn a_lost_tail_is_reported() {
    for is_removed in [false, true] {
        let dir = stopped_node();
        let (last_write, _) = locate(dir.path(), "key29");
        let segment = files_with_prefix(dir.path(), "log-").pop().expect("there are segments");
        if is_removed {
            fs::remove_file(segment).expect("the file exists");
        } else {
            let mut bytes = fs::read(&segment).expect("the file exists");
            bytes[64..].fill(0); // everything after the header
            fs::write(segment, bytes).expect("the file is writable");
        }
        Recovery::run(&[&dir], &[]).fails_with(ACCEPT);
        let recovery = Recovery::run(&[&dir], &[ACCEPT]);
        let range =
            recovery.report.lines().find_map(|it| it.strip_suffix(" are unreadable or missing"));
        let last_lost = range.and_then(|range| range.rsplit(' ').next()?.parse().ok());
        assert!(last_lost >= Some(last_write), "{}", recovery.report);
        assert_eq!(recovery.query_recovered("EXISTS key0 key20 key29"), "2");
    }
}

/// Invalid arguments are rejected, and nothing is written.
#[test]
fn wrong_arguments_are_refused() {
    let (dir, other, empty) = (stopped_node(), TempDir::new(), TempDir::new());
    let mut node = Node::start(other.path(), &SMALL_SEGMENTS);
    write(&mut node.client(), &["SET a 1"]);
    let recover = |from: &Path, to: &Path| {
        startup_error(&["recover", "--dir", path_str(from), "--output", path_str(to), ACCEPT])
    };
    assert!(recover(other.path(), empty.path()).contains("held by another process"));
    node.kill();
    assert!(recover(dir.path(), other.path()).contains("is not empty"));
    assert!(recover(dir.path(), &dir.path().join("new")).contains("is inside"));
    Recovery::run(&[&dir, &other], &[ACCEPT]).fails_with("different clusters");
    Recovery::run(&[&dir, &dir], &[ACCEPT]).fails_with("given twice");
    Recovery::run(&[&dir, &empty], &[ACCEPT]).fails_with("holds no data");
    Recovery::run(&[&dir], &[ACCEPT, "--to", "9999"]).fails_with("after the last entry");
    Recovery::run(&[&dir], &[ACCEPT, "--skip", "9999"]).fails_with("after the last entry");
    Recovery::run(&[&dir], &[ACCEPT, "--skip", "5:0"]).fails_with("numbers from 1");
    let (index, _) = locate(dir.path(), "key20");
    Recovery::run(&[&dir], &[ACCEPT, "--skip", &format!("{index}:7")]).fails_with("no request");
}

#[test]
fn a_flush_is_not_skipped() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &SMALL_SEGMENTS);
    write(&mut node.client(), &["SET a 1", "FLUSHALL", "SET b 1"]);
    node.kill();
    let (index, request) = locate(dir.path(), "FLUSHALL");
    for skip in [index.to_string(), format!("{index}:{request}")] {
        Recovery::run(&[&dir], &["--skip", &skip, ACCEPT])
            .assert_reports("it names a flush")
            .fails_with(&format!("undo --flush {index}"));
    }
}

/// Creates a directory in which request 2:3 never ends.
fn directory_with_endless_request() -> TempDir {
    let limit = "CONFIG SET script-instructions-max 50000000000";
    let requests = batch(&[limit, "SET a 1", "EVAL while(1)do\tend 0", "SET b 2"]);
    directory_with(&[(FUTURE, vec![entry::encode_proposal(1, 1, 1, BatchPart::Whole, &requests)])])
}

#[test]
fn an_endless_request_is_skipped_with_a_warning() {
    let dir = directory_with_endless_request();
    let recovery = Recovery::run(&[&dir], &["--skip", "2:3", ACCEPT])
        .assert_reports("Skipped: request 2:3 EVAL")
        .assert_reports("later conditional writes");
    assert_eq!(recovery.query_recovered("MGET a b"), "[1 2]");
}

#[test]
fn a_signal_ends_a_recovery_without_output() {
    let (dir, output) = (directory_with_endless_request(), TempDir::new());
    let mut tool = steadfast(&["recover", "--dir", path_str(dir.path()), "--output"]);
    tool.arg(output.path()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut tool = tool.spawn().expect("the tool starts");
    tool.stdout.as_mut().expect("it is piped").read_exact(&mut [0]).expect("the report begins");
    let kill = Command::new("sh").args(["-c", &format!("kill {}", tool.id())]).status();
    assert!(kill.is_ok_and(|status| status.success()));
    let result = tool.wait_with_output().expect("the tool ends");
    let report = String::from_utf8_lossy(&result.stderr).into_owned();
    Recovery { report, succeeded: result.status.success(), output }
        .fails_with("interrupted. Nothing was recovered");
}

#[test]
fn a_recovery_whose_output_does_not_fit_can_be_repeated() {
    let (dir, output) = (TempDir::new(), TempDir::new());
    let mut node = Node::start(dir.path(), &[]);
    write(&mut node.client(), &[&format!("SET key {}", "v".repeat(20_000))]);
    node.kill();
    let recover = ["recover", "--dir", path_str(dir.path()), "--output", path_str(output.path())];
    let limited = ["-c", "ulimit -f 8 && exec \"$@\"", "sh", env!("CARGO_BIN_EXE_steadfast")];
    let result = Command::new("sh").args(limited).args(recover).output().expect("the tool runs");
    assert!(
        String::from_utf8_lossy(&result.stderr).contains("Nothing was recovered"),
        "{result:?}"
    );
    run(&recover);
    assert_eq!(query(&mut Node::start(output.path(), &[]).client(), "STRLEN key"), "20000");
}

/// A skipped write still consumes its revision, so a later write that refers to a fencing token
/// still applies.
#[test]
fn a_skipped_write_does_not_shift_later_fencing_tokens() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &SMALL_SEGMENTS);
    let mut client = node.client();
    write(&mut client, &["SET unwanted 1", "SET lock mine NX PX 600000"]);
    let token = query(&mut client, "FENCE lock mine");
    write(&mut client, &[&format!("FENCED lock {token} SET guarded 1"), "SAVE"]);
    node.kill();
    let skip = locate(dir.path(), "unwanted").0.to_string();
    Recovery::run(&[&dir], &["--skip", &skip]).fails_with(ACCEPT);
    let recovery = Recovery::run(&[&dir], &["--skip", &skip, ACCEPT]);
    assert_eq!(recovery.query_recovered("MGET unwanted guarded"), "[Nil 1]");
}

/// Creates the directory of a single node whose log has a bootstrap entry followed by `entries`.
/// Each entry is `(log time, operations)`.
fn directory_with(entries: &[(u64, Vec<Vec<u8>>)]) -> TempDir {
    let bootstrap = entry::encode_bootstrap(7, [1, 2], &[], &[]);
    let first = (entries[0].0, vec![bootstrap, entry::encode_register(1, 1, "")]);
    let entries = (1..).zip(std::iter::once(&first).chain(entries)).map(|(index, (time, ops))| {
        let stamp = Stamp::new(UnixMillis(*time), index);
        let payload = entry::encode_entry(stamp, ops.iter().map(Vec::as_slice)).into();
        LogEntry { index, term: 1, kind: EntryKind::Normal, payload }
    });
    let formation = BootstrapRecord::single_node(1, 5).encode();
    let meta = NodeMeta { node_id: 1, storage_id: 5, formation, ..NodeMeta::default() };
    let dir = TempDir::new();
    let config = LogConfig { segment_bytes: 4096, ..LogConfig::default() };
    for (name, bytes) in example_log_files(meta, config, entries) {
        fs::write(dir.path().join(name), bytes).expect("the directory is writable");
    }
    dir
}

fn batch(lines: &[&str]) -> Vec<u8> {
    let mut batch = Vec::new();
    for line in lines {
        let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        entry::push_command(&mut batch, 9, UnixMillis(u64::MAX), 0, &argv);
    }
    batch
}

/// The year 2100: ahead of the clock of any machine that runs this test.
const FUTURE: u64 = 4_102_444_800_000;

/// Requests are numbered across the batches of an entry, and a split batch belongs to the entry
/// with its last part. A skipped request does not run, and later batches from its node still apply.
#[test]
fn only_the_named_request_is_skipped() {
    let large = batch(&["RPUSH list c", "SETBIT poison 4000000000 1"]);
    let (front, back) = large.split_at(20);
    let proposal =
        |sequence, part, bytes: &[u8]| entry::encode_proposal(1, 1, sequence, part, bytes);
    let dir = directory_with(&[
        (
            FUTURE,
            vec![
                proposal(1, BatchPart::Whole, &batch(&["RPUSH list a"])),
                proposal(2, BatchPart::More, front),
            ],
        ),
        (
            FUTURE,
            vec![
                proposal(3, BatchPart::Last, back),
                proposal(4, BatchPart::Whole, &batch(&["RPUSH list d"])),
            ],
        ),
        (FUTURE, vec![proposal(5, BatchPart::Whole, &batch(&["RPUSH list e", "RPUSH list f"]))]),
    ]);
    assert_eq!(locate(dir.path(), "poison"), (3, 2));
    assert_eq!(locate(dir.path(), "\"d\""), (3, 3));
    for (skips, list) in [
        (&["--skip", "3:2"][..], "[a c d e f]"),
        (&["--skip", "3"], "[a e f]"),
        (&["--skip", "4:1", "--skip", "3:2"], "[a c d f]"),
    ] {
        let recovery = Recovery::run(&[&dir], &[skips, &[ACCEPT]].concat());
        let recovery = recovery
            .assert_reports("Skipped: request 3:2 SETBIT \"poison\"")
            .assert_reports("has 1 keys");
        assert_eq!(recovery.query_recovered("LRANGE list 0 -1"), list);
    }
}

/// The memory limit of a former member does not apply to the new cluster.
#[test]
fn old_members_do_not_limit_memory() {
    let (capacity, mut limit) = (Capacity { bytes: 1, ..Capacity::default() }, Vec::new());
    Control::SetCapacity(capacity).push(&mut limit, 9, UnixMillis(u64::MAX));
    let ops = vec![
        entry::encode_register(2, 1, ""),
        entry::encode_proposal(2, 1, 1, BatchPart::Whole, &limit),
    ];
    let rejected =
        vec![entry::encode_proposal(2, 1, 2, BatchPart::Whole, &batch(&["SET refused 1"]))];
    let dir = directory_with(&[(FUTURE, ops), (FUTURE, rejected)]);
    assert_eq!(
        Recovery::run(&[&dir], &[]).assert_reports("has 0 keys").query_recovered("SET key 1"),
        "OK"
    );
}

/// New fencing tokens are higher than those in omitted entries, even if the old cluster's time was
/// ahead of the new node's clock.
#[test]
fn fencing_tokens_keep_rising() {
    let lock = |incarnation| {
        let grant = batch(&["SET lock old PX 600000"]);
        let register = entry::encode_register(1, incarnation, "");
        vec![register, entry::encode_proposal(1, incarnation, 1, BatchPart::Whole, &grant)]
    };
    let dir = directory_with(&[(FUTURE, lock(2)), (FUTURE + 3_600_000, lock(3))]);
    let old: u64 = Recovery::run(&[&dir], &[])
        .query_recovered("FENCE lock old")
        .parse()
        .expect("a token is a number");
    Recovery::run(&[&dir], &["--to", "2"]).fails_with("leaves out 1 client requests");
    let recovery =
        Recovery::run(&[&dir], &["--to", "2", ACCEPT]).assert_reports("request 3:1 SET \"lock\"");
    let node = recovery.start();
    let mut client = node.client();
    write(&mut client, &["SET lock new PX 600000"]);
    let new: u64 = query(&mut client, "FENCE lock new").parse().expect("a token is a number");
    assert!(new > old, "{new} after {old}");
}
