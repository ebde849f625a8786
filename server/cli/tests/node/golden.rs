//! Checks that the data directories of past releases stay readable. `tests/golden/RELEASE` holds
//! the directories of a single node and of a three-node cluster.
//!
//! Until a release is published, regenerate its directories with `UPDATE_GOLDENFILES=1` when a
//! format changes. Never regenerate them after the release: a changed format gets a new version
//! number, and the old format must remain readable.

use std::fs;
use std::path::{Path, PathBuf};

use crate::blocking::blocked_client;
use crate::harness::{Client, Node, TempDir, free_port, query, wait_for};

/// The release under development.
const CURRENT_RELEASE: &str = "0.1";
/// Small segments, so that there are several.
const FLAGS: [&str; 2] = ["--segment-bytes", "4096"];

fn golden_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden")
}

/// Grows a collection of each type into its large encoding. The script uses tabs because commands
/// are split at spaces.
const FILL: &str = "EVAL for\ti=1,130\tdo\tlocal\tcall=redis.call;call('rpush',KEYS[1],i..('x'):rep(70));call('sadd',KEYS[3],'m'..i);\
                    for\tn=4*i,4*i+3\tdo\tcall('hset',KEYS[2],'f'..n,i);call('sadd',KEYS[4],n)end;call('zadd',KEYS[5],i/4,'m'..i)end \
                    5 list:large hash:large set:large ints:large zset:large";
/// Commands of the clients that are blocked or subscribed while the snapshot is taken.
const BLOCKING_COMMANDS: &[&str] =
    &["BLPOP jobs 0", "BLMOVE served taken LEFT LEFT 0", "BZPOPMIN board 0"];
const SUBSCRIPTIONS: &[&str] = &["SUBSCRIBE news", "PSUBSCRIBE n*", "SSUBSCRIBE shard"];
/// The writes before the snapshot. See also `AFTER_SNAPSHOT` and `EXPECTED`.
const BEFORE_SNAPSHOT: &[&str] = &[
    "CONFIG SET notify-keyspace-events KEA",
    "SET kept before",
    "SET replaced before",
    "SET gone before",
    "SET ends before EXAT 4102444800",
    "SETRANGE long 5000 end",
    "INCRBY count 40",
    "SET fence token NX PX 4000000000000",
    "EVAL return(redis.call('incr',KEYS[1])) 1 count",
    "RPUSH list a 2 c",
    "HSET hash one 1 two 2",
    "SADD ints 3 1 2",
    "SADD set a b",
    "ZADD zset 1.5 a -inf b 2 c",
    FILL,
    "JSON.SET json $ {\"n\":[1.0]}",
    "FT.CREATE index ON JSON SCHEMA $.n AS n NUMERIC",
    "EXPIREAT hash 4102444800",
    "EXPIREAT zset:large 4102444801",
    "SELECT 3",
    "RPUSH elsewhere a b",
    "SET elsewhere:ends x EXAT 4102444802",
    "SELECT 7",
    "CONFIG SET once-window 2000000000",
    "ONCE session 1 BSETNX lock holder 4000000000000 0",
    "ONCE session 2 RPUSH tasks a b",
    "QUEUE SET tasks",
    "BLPOP tasks 0",
    "FEED SET feed CHANNELS alerts",
    "PUBLISH alerts before",
    "SELECT 0",
];
const AFTER_SNAPSHOT: &[&str] = &[
    "SET replaced after",
    "DEL gone",
    "INCR count",
    "APPEND kept ,after",
    "MSET one 1 two 2",
    "RPUSH served a b",
    "LSET list 1 b",
    "LPOP list:large",
    "HDEL hash one",
    "HSET hash:large f1 new",
    "SREM ints 3",
    "SADD set c",
    "SREM set:large m1",
    "ZINCRBY zset 2 a",
    "ZREM zset:large m1",
    "SWAPDB 3 5",
    "CONFIG SET script-instructions-max 12345678 cluster-announce-port 7",
];
const EXPECTED: &[(&str, &str)] = &[
    ("DBSIZE", "21"),
    ("FT.SEARCH index @n:[1]", "[1 json [$ {\"n\":[1.0]}]]"),
    ("GET kept", "before,after"),
    ("GET replaced", "after"),
    ("EXISTS gone", "0"),
    ("EXPIRETIME ends", "4102444800"),
    ("STRLEN long", "5003"),
    ("GETRANGE long 5000 -1", "end"),
    ("GET count", "42"),
    ("SET fence other NX", "Nil"),
    ("GET fence", "token"),
    ("EVALSHA {sha} 1 count", "43"),
    ("MGET one two", "[1 2]"),
    ("LRANGE list 0 -1", "[a b c]"),
    ("HGETALL hash", "[two 2]"),
    ("EXPIRETIME hash", "4102444800"),
    ("SMEMBERS ints", "[1 2]"),
    ("SMISMEMBER set a b c d", "[1 1 1 0]"),
    ("ZRANGE zset 0 -1 WITHSCORES", "[b -inf c 2 a 3.5]"),
    ("OBJECT ENCODING list:large", "quicklist"),
    ("LLEN list:large", "129"),
    ("OBJECT ENCODING hash:large", "hashtable"),
    ("HLEN hash:large", "521"),
    ("HMGET hash:large f1 f130", "[new 32]"),
    ("OBJECT ENCODING set:large", "hashtable"),
    ("SCARD set:large", "129"),
    ("OBJECT ENCODING ints:large", "hashtable"),
    ("SMISMEMBER ints:large 3 4 523 524", "[0 1 1 0]"),
    ("OBJECT ENCODING zset:large", "skiplist"),
    ("ZRANGE zset:large -1 -1 WITHSCORES", "[m130 32.5]"),
    ("EXPIRETIME zset:large", "4102444801"),
    // The log after the snapshot serves one waiter. The remaining waiters are removed.
    ("LRANGE taken 0 -1", "[a]"),
    ("LRANGE served 0 -1", "[b]"),
    ("RPUSH jobs 1", "1"),
    ("LLEN jobs", "1"),
    ("PUBSUB NUMSUB news", "[news 0]"),
    ("PUBSUB NUMPAT", "0"),
    ("CONFIG GET notify-keyspace-events", "[notify-keyspace-events AKE]"),
    ("CONFIG GET script-instructions-max", "[script-instructions-max 12345678]"),
    ("SELECT 5", "OK"),
    ("LRANGE elsewhere 0 -1", "[a b]"),
    ("EXPIRETIME elsewhere:ends", "4102444802"),
    ("SELECT 7", "OK"),
    ("GET lock", "holder"),
    ("ONCE session 2 RPUSH tasks a b", "2"),
    ("LRANGE tasks 0 -1", "[a b]"),
    ("PUBLISH alerts after", "0"),
    ("FEED LIST", "[[key feed db 7 maxlen 10000 events Nil pattern alerts seq 2]]"),
];

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("create directory");
    for file in fs::read_dir(from).expect("list directory").flatten() {
        let is_state = !["lock", "spare", "reserve"]
            .iter()
            .any(|name| file.file_name().to_string_lossy().starts_with(name));
        if is_state && file.path().is_file() {
            fs::copy(file.path(), to.join(file.file_name())).expect("copy file");
        }
    }
}

/// Starts a single node or three nodes on these directories.
fn start(dirs: &[&Path], extra_args: &[&str]) -> Vec<Node> {
    if let [dir] = dirs {
        return vec![Node::start(dir, &[&FLAGS[..], extra_args].concat())];
    }
    let members: Vec<String> =
        (1..=3).map(|id| format!("{id}=127.0.0.1:{}", free_port())).collect();
    let members = members.join(",");
    let node = |(at, dir): (usize, &&Path)| {
        let id = (at + 1).to_string();
        let identity = ["--node-id", &id, "--cluster", &members];
        Node::start(dir, &[&FLAGS[..], &identity, extra_args].concat())
    };
    dirs.iter().enumerate().map(node).collect()
}

/// Waits until all nodes have applied the same entries.
fn wait_until_in_sync(nodes: &[Node]) {
    wait_for("all nodes have the same applied index", || {
        let mut indexes = nodes.iter().map(|node| node.info("raft_applied_index"));
        let first = indexes.next()??;
        indexes.all(|index| index.as_ref() == Some(&first)).then_some(())
    });
}

/// Generates the golden directories of the current release.
fn generate(kind: &str, count: usize) {
    let dirs: Vec<TempDir> = (0..count).map(|_| TempDir::new()).collect();
    let paths: Vec<&Path> = dirs.iter().map(TempDir::path).collect();
    let mut nodes = start(&paths, &[]);
    let write = |client: &mut Client, lines: &[&str]| {
        for line in lines {
            let reply = query(client, line);
            assert!(!reply.starts_with('-'), "{line}: {reply}");
        }
    };
    let mut client = nodes[0].client();
    write(&mut client, BEFORE_SNAPSHOT);
    let block = |(at, line): (usize, &&str)| blocked_client(&nodes[0], line, at + 1);
    let waiting: Vec<Client> = BLOCKING_COMMANDS.iter().enumerate().map(block).collect();
    let mut subscribers: Vec<Client> = SUBSCRIPTIONS.iter().map(|_| nodes[0].client()).collect();
    subscribers.iter_mut().zip(SUBSCRIPTIONS).for_each(|(client, line)| write(client, &[line]));
    wait_until_in_sync(&nodes);
    for node in &nodes {
        query(&mut node.client(), "BGSAVE");
        wait_for("the node has a snapshot", || (node.info("snapshot_index")? != "0").then_some(()));
    }
    write(&mut client, AFTER_SNAPSHOT);
    wait_until_in_sync(&nodes);
    for node in &mut nodes {
        node.signal("TERM");
        node.exit_code();
    }
    drop((waiting, subscribers)); // dropping them earlier would put the disconnects in the log
    let release = golden_dir().join(CURRENT_RELEASE).join(kind);
    let _ = fs::remove_dir_all(&release); // it does not exist on the first run
    for (at, path) in paths.iter().enumerate() {
        copy(path, &release.join((at + 1).to_string()));
    }
}

/// Returns the directories in `parent`, sorted. macOS may have added a file of its own.
fn subdirectories(parent: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(parent).expect("list directory").flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).filter(|it| it.is_dir()).collect();
    paths.sort();
    paths
}

/// Starts nodes on copies of a release's directories and verifies the data.
fn check(release: &Path) {
    let golden_dirs = subdirectories(release);
    let dirs: Vec<TempDir> = golden_dirs.iter().map(|_| TempDir::new()).collect();
    for (from, to) in golden_dirs.iter().zip(&dirs) {
        copy(from, to.path());
    }
    let paths: Vec<&Path> = dirs.iter().map(TempDir::path).collect();
    let nodes = start(&paths, if paths.len() > 1 { &["--adopt-copy"] } else { &[] });
    let mut client = nodes[0].client();
    let sha = query(&mut client, "SCRIPT LOAD return(redis.call('incr',KEYS[1]))");
    for (line, expected) in EXPECTED {
        let reply = query(&mut client, &line.replace("{sha}", &sha));
        assert_eq!(reply, *expected, "{line} on {}", release.display());
    }
    wait_until_in_sync(&nodes);
    assert!(nodes.iter().all(|node| query(&mut node.client(), "GET count") == "43"));
}

#[test]
fn data_directories_of_all_releases_are_readable() {
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        generate("alone", 1);
        generate("three", 3);
    }
    let mut checked = 0;
    for release in subdirectories(&golden_dir()) {
        for kind in subdirectories(&release) {
            check(&kind);
            checked += 1;
        }
    }
    assert!(checked >= 2, "only {checked} configurations were checked");
}
