//! Checks that the files of past releases stay readable. `tests/golden/RELEASE` holds the data
//! directories of a single node and of a three-node cluster, a backup, an archive, the replies that
//! their data must give, and the names of the release's commands, settings and `INFO` fields.
//! Each directory is checked at every [`Stage`] of an upgrade.
//!
//! `.ci/record-formats` writes the files of a new minor release, once its version has no
//! pre-release part.

mod keys;
mod situations;
mod stages;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Once;

use steadfast_core::base::reply::Reply;
use steadfast_core::entry::SEMANTICS_LEVEL;

use self::stages::{Stage, take_snapshot, wait_until_in_sync};
use crate::blocking::blocked_client;
use crate::harness::{Client, Node, TempDir, format_reply, free_port, query, steadfast, wait_for};

/// The release under development.
const CURRENT_RELEASE: &str =
    concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
/// The level of a pre-release may still change, so a pre-release records no files.
const IS_PRE_RELEASE: bool = !env!("CARGO_PKG_VERSION_PRE").is_empty();
/// Small segments, so that there are several.
const FLAGS: [&str; 2] = ["--segment-bytes", "4096"];

pub(crate) fn golden_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden")
}

/// Grows a collection of each type into its large encoding. The script uses tabs because commands
/// are split at spaces.
const FILL: &str = "EVAL for\ti=1,130\tdo\tlocal\tcall=redis.call;call('rpush',KEYS[1],i..('x'):rep(70));call('sadd',KEYS[3],'m'..i);\
                    for\tn=4*i,4*i+3\tdo\tcall('hset',KEYS[2],'f'..n,i);call('sadd',KEYS[4],n)end;call('zadd',KEYS[5],i/4,'m'..i)end \
                    5 list:large hash:large set:large ints:large zset:large";
/// Adds enough vectors for their index to compute its centers.
const FILL_VECTORS: &str =
    "EVAL for\ti=1,20\tdo\tredis.call('hset','v:'..i,'v',struct.pack('<f',i):rep(64))end 0";
/// Commands of the clients that are blocked or subscribed while the snapshot is taken.
const BLOCKING_COMMANDS: &[&str] =
    &["BLPOP jobs 0", "BLMOVE served taken LEFT LEFT 0", "BZPOPMIN board 0"];
const SUBSCRIPTIONS: &[&str] = &["SUBSCRIBE news", "PSUBSCRIBE n*", "SSUBSCRIBE shard"];
/// The writes before the snapshot. See also `AFTER_SNAPSHOT`, `DATA` and `STATE`.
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
    "FT.CREATE texts PREFIX 1 t: SCHEMA body TEXT tag TAG place GEO",
    "FT.ALIASADD alias texts",
    "HSET t:1 body running,dogs tag red place 13.4,52.5",
    "FT.CREATE vectors PREFIX 1 v: SCHEMA v VECTOR HNSW 8 TYPE FLOAT32 DIM 64 DISTANCE_METRIC L2 TRAINING_THRESHOLD 16",
    FILL_VECTORS,
    "HSETEX fields EXAT 4102444803 FIELDS 1 ends x",
    "XADD stream 1-1 a 1",
    "XADD stream 2-1 b 2",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group worker STREAMS stream >",
    "PFADD visitors a b c",
    "SETBIT bits 100 1",
    "GEOADD places 13.4 52.5 berlin",
    "FUNCTION LOAD #!lua\tname=library\nredis.register_function('seven',function()return(7)end)",
    "ACL SETUSER reader on >secret %R~kept +get",
    "CONFIG SET maxmemory 100mb maxmemory-policy allkeys-lfu evict-protect-keys kept",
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
    "ONCE worker 1 BLPOP tasks 0",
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
    "XACK stream group 1-1",
    "HSET t:2 body sleeping,cats tag blue",
    "HSET fields stays y",
    "DEL v:1",
    "ACL SETUSER reader +strlen",
    "SELECT 9",
    "SET flushed x",
    "FLUSHDB",
    "SWAPDB 3 5",
    "CONFIG SET script-instructions-max 12345678 cluster-announce-port 7",
];
/// The commands and replies that check the data which a backup contains.
const DATA: &[(&str, &str)] = &[
    ("DBSIZE", "47"),
    ("FT.SEARCH alias run NOCONTENT", "[1 t:1]"),
    ("FT.SEARCH texts @tag:{blue} NOCONTENT", "[1 t:2]"),
    ("FT.SEARCH vectors *=>[KNN\t1\t@v\t$q] NOCONTENT PARAMS 2 q {vector} DIALECT 2", "[1 v:12]"),
    ("HEXPIRETIME fields FIELDS 2 ends stays", "[4102444803 -1]"),
    ("XRANGE stream - +", "[[1-1 [a 1]] [2-1 [b 2]]]"),
    ("XPENDING stream group", "[1 2-1 2-1 [[worker 1]]]"),
    ("PFCOUNT visitors", "3"),
    ("BITPOS bits 1", "100"),
    ("GEOSEARCH places FROMLONLAT 13.4 52.5 BYRADIUS 1 km", "[berlin]"),
    ("FCALL seven 0", "7"),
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
    ("SELECT 5", "OK"),
    ("LRANGE elsewhere 0 -1", "[a b]"),
    ("EXPIRETIME elsewhere:ends", "4102444802"),
    ("SELECT 7", "OK"),
    ("GET lock", "holder"),
    ("QUEUE LIST", "[[pattern tasks db 7 timeout 0 retries 3 deadletter Nil]]"),
    ("LRANGE tasks 0 -1", "[a b]"),
    ("PUBLISH alerts after", "0"),
    ("FEED LIST", "[[key feed db 7 maxlen 10000 events Nil pattern alerts seq 2]]"),
];
/// Checks the users and settings, which a backup also contains.
const SETTINGS: &[(&str, &str)] = &[
    ("CONFIG GET notify-keyspace-events", "[notify-keyspace-events AKE]"),
    ("CONFIG GET script-instructions-max", "[script-instructions-max 12345678]"),
    ("CONFIG GET maxmemory-policy", "[maxmemory-policy allkeys-lfu]"),
    ("CONFIG GET evict-protect-keys", "[evict-protect-keys kept]"),
    ("AUTH reader secret", "OK"),
    ("STRLEN kept", "12"),
];
/// Checks what only a data directory contains.
const STATE: &[(&str, &str)] = &[
    ("EVALSHA a79a73d4efb6d4d8861290b54f6770d6422c2144 1 count", "43"),
    ("SELECT 7", "OK"),
    ("ONCE session 2 RPUSH tasks a b", "2"),
    ("LLEN tasks", "2"),
];

pub(crate) fn copy(from: &Path, to: &Path) {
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
    nodes.iter().for_each(take_snapshot);
    write(&mut client, AFTER_SNAPSHOT);
    wait_until_in_sync(&nodes);
    let release = golden_dir().join(CURRENT_RELEASE);
    if let [node] = &nodes[..] {
        run(steadfast(&["backup", "--port", &node.port.to_string()])
            .arg(release.join("backup.rdb")));
        run(steadfast(&["archive", "--once", "--dir"])
            .arg(paths[0])
            .arg("--to")
            .arg(release.join("archive")));
        fs::write(release.join("names.txt"), names(node).join("\n")).expect("write file");
    }
    for node in &mut nodes {
        node.signal("TERM");
        node.exit_code();
    }
    drop((waiting, subscribers)); // dropping them earlier would put the disconnects in the log
    for (at, path) in paths.iter().enumerate() {
        copy(path, &release.join(kind).join((at + 1).to_string()));
    }
}

/// Returns the directories in `parent`, sorted. macOS may have added a file of its own.
fn subdirectories(parent: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(parent).expect("list directory").flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).filter(|it| it.is_dir()).collect();
    paths.sort();
    paths
}

fn run(command: &mut Command) {
    let output = command.output().expect("the tool starts");
    assert!(output.status.success(), "{command:?}: {output:?}");
}

/// Returns the names of a node's commands, settings and `INFO` fields, sorted.
fn names(node: &Node) -> Vec<String> {
    let mut client = node.client();
    let mut list = |argv: &[&str], step| {
        let Ok(Reply::Array(items)) = client.call(argv) else { panic!("{argv:?} has failed") };
        items
            .iter()
            .step_by(step)
            .map(|it| format!("{} {}", argv[0], format_reply(it)))
            .collect::<Vec<_>>()
    };
    let mut names = [list(&["COMMAND", "LIST"], 1), list(&["CONFIG", "GET", "*"], 2)].concat();
    let info = query(&mut client, "INFO server clients memory persistence stats raft");
    names.extend(info.lines().filter_map(|line| Some(format!("INFO {}", line.split_once(':')?.0))));
    names.sort();
    names
}

/// Runs the commands of a file such as `data.txt`, and compares the replies. If the file has only
/// the code of an error, the rest of the error is ignored.
pub(crate) fn check_replies(node: &Node, release: &Path, file: &str, source: &str) {
    let (text, mut client) =
        (fs::read_to_string(release.join(file)).expect("read file"), node.client());
    wait_for("the indexes are complete", || {
        let indexes = query(&mut client, "FT._LIST");
        let mut indexes = indexes.trim_matches(['[', ']']).split(' ');
        indexes
            .all(|name| !query(&mut client, &format!("FT.INFO {name}")).contains("indexing 1"))
            .then_some(())
    });
    for line in text.split('\n') {
        let (command, expected) = line.split_once(" → ").expect("each line has a reply");
        let reply = query(&mut client, command);
        let is_code = expected.starts_with('-') && !expected.contains(' ');
        let reply = reply.split_once(' ').filter(|_| is_code).map_or(&*reply, |(code, _)| code);
        assert_eq!(reply, expected, "{command} on {source} of {}", release.display());
    }
}

/// Verifies everything that a data directory of a release contains.
fn check_state(node: &Node, release: &Path, source: &str) {
    for file in ["data.txt", "settings.txt", "state.txt"] {
        check_replies(node, release, file, source);
    }
}

/// Starts nodes on copies of a release's directories and verifies the data. A node also compares its
/// state with the digests in its log.
fn check_directories(release: &Path, kind: &str, stage: Stage) {
    let golden_dirs = subdirectories(&release.join(kind));
    let dirs: Vec<TempDir> = golden_dirs.iter().map(|_| TempDir::new()).collect();
    for (from, to) in golden_dirs.iter().zip(&dirs) {
        copy(from, to.path());
    }
    let paths: Vec<&Path> = dirs.iter().map(TempDir::path).collect();
    let mut nodes = start(&paths, if paths.len() > 1 { &["--adopt-copy"] } else { &[] });
    stage.reach(release, &mut nodes);
    check_state(&nodes[0], release, kind);
    assert!(nodes.iter().all(|node| query(&mut node.client(), "GET count") == "43"));
}

/// Restores a file into a new node.
fn restore(file: &Path, flags: &[&str]) -> (Node, TempDir) {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    drop(node.client());
    run(steadfast(&["restore", "--port", &node.port.to_string()]).args(flags).arg(file));
    (node, dir)
}

/// Restores the RDB backup of a release into a new node, and verifies the data and the settings.
pub(crate) fn check_rdb_backup(release: &Path) -> (Node, TempDir) {
    let restored = restore(&release.join("backup.rdb"), &["--with-settings"]);
    check_replies(&restored.0, release, "data.txt", "backup.rdb");
    check_replies(&restored.0, release, "settings.txt", "backup.rdb");
    restored
}

fn check_backups(release: &Path) {
    let restored = check_rdb_backup(release);
    let (current, earlier) = (names(&restored.0), fs::read_to_string(release.join("names.txt")));
    for name in earlier.expect("read file").lines() {
        assert!(current.iter().any(|it| it == name), "{name} of {} is missing", release.display());
    }

    let archive = TempDir::new();
    copy(&release.join("archive"), archive.path());
    let restored =
        restore(archive.path(), &["--to", "latest", "--with-locks", "--other-cluster", "--dir"]);
    check_replies(&restored.0, release, "data.txt", "archive");
}

/// Returns the data directory that `steadfast recover` builds from an archive.
fn recover(archive: &Path) -> TempDir {
    let dir = TempDir::new();
    let mut command = steadfast(&["recover", "--accept-loss", "--dir"]);
    run(command.arg(archive).arg("--output").arg(dir.path()));
    dir
}

/// Writes all files of the current release.
fn generate_release(release: &Path) {
    fs::create_dir_all(release).expect("create directory");
    generate("alone", 1);
    generate("three", 3);
    fs::write(release.join("level.txt"), format!("{SEMANTICS_LEVEL}\n")).expect("write file");
    for (file, pairs) in [("data.txt", DATA), ("settings.txt", SETTINGS), ("state.txt", STATE)] {
        let lines: Vec<_> = pairs.iter().map(|(line, reply)| format!("{line} → {reply}")).collect();
        let vector = "AAAA".repeat(64); // each component is about 12.08
        fs::write(release.join(file), lines.join("\n").replace("{vector}", &vector))
            .expect("write file");
    }
}

/// Returns the directories of all releases. Generates that of the current release if asked to.
fn releases() -> Vec<PathBuf> {
    static GENERATED: Once = Once::new();
    if !IS_PRE_RELEASE {
        let current = golden_dir().join(CURRENT_RELEASE);
        GENERATED.call_once(|| {
            if std::env::var_os("UPDATE_GOLDENFILES").is_some() && !current.exists() {
                generate_release(&current);
            }
        });
        assert!(
            current.exists(),
            "generate the files of {CURRENT_RELEASE} with .ci/record-formats"
        );
    }
    let releases = subdirectories(&golden_dir());
    assert!(!releases.is_empty(), "the files of 0.2 are missing");
    releases
}

/// Calls `check` for each release and each stage of its upgrade.
fn check_upgrades(check: impl Fn(&Path, Stage)) {
    for release in releases() {
        Stage::ALL.into_iter().for_each(|stage| check(&release, stage));
    }
}

#[test]
fn single_nodes_of_all_releases_give_the_same_data() {
    check_upgrades(|release, stage| check_directories(release, "alone", stage));
}

#[test]
fn clusters_of_all_releases_give_the_same_data() {
    check_upgrades(|release, stage| check_directories(release, "three", stage));
}

#[test]
fn recovered_archives_of_all_releases_give_the_same_data() {
    check_upgrades(|release, stage| {
        let archive = TempDir::new();
        copy(&release.join("archive"), archive.path());
        let dir = recover(archive.path());
        let mut nodes = start(&[dir.path()], &[]);
        stage.reach(release, &mut nodes);
        check_state(&nodes[0], release, "recovered archive");
    });
}

#[test]
fn backups_of_all_releases_give_the_same_data() {
    releases().iter().for_each(|release| check_backups(release));
}
