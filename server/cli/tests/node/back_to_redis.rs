//! Going back to Redis: the guard file in the data directory, and `steadfast export`.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::harness::{Client, Node, TempDir, free_port, query, steadfast, wait_for};
use crate::migration::rdb;
use crate::rdb_saves::{assert_replies, contains};
use crate::reference::Redis;
use crate::three_nodes::Cluster;

const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";
const GUARD_TEXT: &str = "Steadfast has the current data";

/// Runs a tool, which must succeed, and returns all that it has printed.
fn run(args: &[&str]) -> String {
    let output = steadfast(args).output().expect("the tool runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

/// Returns a directory with each kind of files that Redis writes. `key` has the value `old`.
fn redis_volumes() -> [TempDir; 3] {
    let (aof, dump) =
        (&b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$3\r\nold\r\n"[..], rdb(&[], &[("key", "old")]));
    [
        vec![("dump.rdb", &dump[..])],
        vec![("appendonly.aof", aof)],
        vec![("appendonlydir/1.aof", aof), (MANIFEST, b"file 1.aof seq 1 type i\n")],
    ]
    .map(|files| {
        let dir = TempDir::new();
        for (name, bytes) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().expect("it has a parent")).expect("create directory");
            fs::write(path, bytes).expect("the directory is writable");
        }
        dir
    })
}

/// Calls `check` with the directories of nodes that have stopped in different ways, and then checks
/// that each node starts again.
fn check_stopped_nodes(check: impl Fn(&Path)) {
    let stop_and_check = |node: &mut Node, dir: &TempDir, signal| {
        assert_replies(&mut node.client(), &[("SET key new", "OK")]);
        node.signal(signal);
        assert_eq!(node.exit_code(), (signal == "TERM").then_some(0));
        check(dir.path());
        node.restart();
        assert_replies(&mut node.client(), &[("GET key", "new")]);
    };
    for dir in redis_volumes() {
        stop_and_check(&mut Node::start(dir.path(), &[]), &dir, "KILL");
    }
    for rules in ["", "900 1"] {
        let dir = TempDir::new();
        let flags = ["--appendonly", "yes", "--save", rules];
        stop_and_check(&mut Node::start(dir.path(), &flags), &dir, "TERM");
    }
    let mut cluster = Cluster::start(&[]);
    stop_and_check(&mut cluster.nodes[0], &cluster.dirs[0], "TERM");
}

#[test]
fn stopped_node_leaves_a_guard_file() {
    check_stopped_nodes(|dir| {
        assert!(contains(&dir.join(MANIFEST), GUARD_TEXT));
        let single_file = dir.join("appendonly.aof");
        assert!(!single_file.exists() || contains(&single_file, GUARD_TEXT));
    });
}

#[test]
#[ignore = "needs Redis 7.4"]
fn redis_refuses_the_directory_of_a_node() {
    let program = std::env::var_os("STEADFAST_REDIS").expect("run this test with .ci/test");
    check_stopped_nodes(|dir| {
        for append_only in ["yes", "no"] {
            let mut redis = Command::new(&program)
                .args(["--bind", "127.0.0.1", "--port", &free_port().to_string()])
                .args(["--appendonly", append_only])
                .current_dir(dir)
                .stdout(Stdio::piped())
                .spawn()
                .expect("Redis starts");
            wait_for("Redis exits", || redis.try_wait().expect("the process exists"));
            let output = redis.wait_with_output().expect("the process exists");
            assert!(String::from_utf8_lossy(&output.stdout).contains(GUARD_TEXT), "{output:?}");
        }
    });
}

#[test]
fn guarded_redis_files_can_still_be_imported() {
    for dir in redis_volumes() {
        let node = Node::start(dir.path(), &["--import-redis", "no"]);
        assert_replies(&mut node.client(), &[("DBSIZE", "0")]);
        assert!(contains(&dir.path().join(MANIFEST), GUARD_TEXT));
        run(&["import", &dir.path().display().to_string(), "--port", &node.port.to_string()]);
        assert_replies(&mut node.client(), &[("GET key", "old")]);
    }
}

#[test]
fn export_reports_json_keys_and_can_leave_them_out() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &["--databases", "20"]);
    let mut client = node.client();
    let large = format!("JSON.SET large $ [{}1]", format!("\"{}\",", "x".repeat(999)).repeat(2000));
    for line in ["SET a 1", "JSON.SET small $ {}", &large, "SELECT 17", "SET z 1"] {
        assert_eq!(query(&mut client, line), "OK");
    }
    node.kill();
    for (flags, texts, keys) in [
        (&[][..], ["wrote 4 keys", "cannot load", "--skip-json"], "3"),
        (&["--skip-json"], ["wrote 2 keys", "left out 2 JSON keys", "--databases 18"], "1"),
    ] {
        let target = TempDir::new();
        let (file, dir) = (target.path().join("dump.rdb"), dir.path().display().to_string());
        let output =
            run(&[&["export", &file.display().to_string(), "--dir", &dir], flags].concat());
        assert!(texts.iter().all(|text| output.contains(text)), "{output}");
        let loaded = Node::start(target.path(), &["--databases", "20"]);
        let replies = [("DBSIZE", keys), ("GET a", "1"), ("SELECT 17", "OK"), ("GET z", "1")];
        assert_replies(&mut loaded.client(), &replies);
    }
}

/// Exports hashes with field TTLs for Valkey. The large one spans several sections of a snapshot.
fn export_for_valkey() -> TempDir {
    let (dir, target) = (TempDir::new(), TempDir::new());
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let fill = "for i=1,3000 do redis.call('HSET','large',i,string.rep('x',999)) end";
    client.call(&["EVAL", fill, "0"]).expect("the node is serving");
    for line in [
        "HSET small a 1 b two c 3",
        "HPEXPIREAT small 4102444800000 FIELDS 1 a",
        "HPEXPIREAT small 4102444800007 FIELDS 1 c",
        "HPEXPIREAT large 4102444800001 FIELDS 2 1 3000",
        "PEXPIREAT small 4102444800009",
        "HSET plain f v",
        "XADD stream 1-1 f v",
        "XGROUP CREATE stream group 0",
        "SET lock me NX EX 9000",
    ] {
        assert!(!query(&mut client, line).starts_with('-'), "{line}");
    }
    node.kill();
    let export = |name: &str, flags: &[&str]| {
        let (file, dir) = (target.path().join(name), dir.path().display().to_string());
        run(&[&["export", &file.display().to_string(), "--dir", &dir], flags].concat())
    };
    assert!(export("redis.rdb", &[]).contains("export again with --valkey"));
    assert!(export("dump.rdb", &["--valkey"]).contains("for Valkey 9.0 and later"));
    target
}

fn assert_exported_for_valkey(client: &mut Client) {
    let replies = [
        ("DBSIZE", "5"),
        ("HMGET small a b c", "[1 two 3]"),
        ("HPEXPIRETIME small FIELDS 3 a b c", "[4102444800000 -1 4102444800007]"),
        ("PEXPIRETIME small", "4102444800009"),
        ("HLEN large", "3000"),
        ("HPEXPIRETIME large FIELDS 3 1 2 3000", "[4102444800001 -1 4102444800001]"),
    ];
    assert_replies(client, &replies);
}

#[test]
fn export_for_valkey_can_be_imported_again() {
    let dir = export_for_valkey();
    assert!(fs::read(dir.path().join("dump.rdb")).is_ok_and(|it| it.starts_with(b"VALKEY080")));
    assert_exported_for_valkey(&mut Node::start(dir.path(), &[]).client());
}

#[test]
#[ignore = "needs Valkey 9.1"]
fn valkey_loads_an_export_with_field_ttls() {
    let dir = export_for_valkey();
    assert_exported_for_valkey(&mut Redis::start("STEADFAST_VALKEY_9_1", &dir, &[]).client());
}
