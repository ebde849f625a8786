//! Restores, undo and the first start on nodes that have little memory.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use steadfast_server::resp::encode_command;

use crate::harness::{Node, TempDir, query, steadfast, wait_for, wait_for_log};

/// The sizes in these tests are those without compression.
const CACHE: [&str; 6] =
    ["--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lru", "--compression", "no"];
const UNDO: &str = "undo --dir";
/// The exit code of a load that has left out keys.
const LEFT_OUT: i32 = 3;

pub(crate) fn connect(node: &Node) -> redis::Connection {
    drop(node.client());
    let client = redis::Client::open(("127.0.0.1", node.port)).expect("the address is valid");
    client.get_connection().expect("the node is serving")
}

fn spawn(node: &Node, line: &str, path: &Path) -> Child {
    drop(node.client());
    let mut tool = steadfast(&line.split(' ').collect::<Vec<_>>());
    tool.arg(path).args(["-p", &node.port.to_string()]);
    tool.stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the tool starts")
}

#[track_caller]
fn output(tool: Child, exit_code: i32) -> String {
    let output = tool.wait_with_output().expect("the tool ends");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(exit_code), "{text}");
    text
}

/// Runs a tool whose last argument is `path`, checks its exit code, and returns its output.
#[track_caller]
pub(crate) fn tool(node: &Node, line: &str, path: &Path, exit_code: i32) -> String {
    output(spawn(node, line, path), exit_code)
}

fn pipe(node: &Node, line: &str, path: &str, bytes: &[u8]) -> Child {
    let mut tool = spawn(node, line, Path::new(path));
    let _ = tool.stdin.as_mut().expect("the input is a pipe").write_all(bytes); // it may stop early
    tool
}

pub(crate) struct Site {
    pub(crate) node: Node,
    pub(crate) dir: TempDir,
}

impl Site {
    pub(crate) fn new(flags: &[&str]) -> Self {
        Self::on(TempDir::new(), flags)
    }

    pub(crate) fn on(dir: TempDir, flags: &[&str]) -> Self {
        Self { node: Node::start(dir.path(), flags), dir }
    }

    /// Runs commands that are separated by semicolons, and returns the last reply.
    pub(crate) fn run(&self, lines: &str) -> String {
        let mut client = self.node.client();
        lines.split("; ").fold(String::new(), |_, line| query(&mut client, line))
    }

    /// Runs a command with a value of 2,000 bytes `count` times. `#` stands for a number.
    fn fill(&self, line: &str, count: usize) {
        let mut pipe = redis::pipe();
        for number in 0..count {
            let line = line.replace('#', &number.to_string());
            pipe.add_command(redis::Cmd::new())
                .arg(line.split(' ').collect::<Vec<_>>())
                .arg(format!("{number:2000}"));
        }
        pipe.exec(&mut connect(&self.node)).expect("the writes fit");
    }

    /// Writes 500 keys in short pipelines.
    fn write_newest(&self) {
        (0..25).for_each(|round| self.fill(&format!("SET newest:{round}:#"), 20));
    }

    pub(crate) fn number(&self, field: &str) -> usize {
        self.node.info(field).and_then(|it| it.parse().ok()).expect("INFO has the field")
    }

    fn count(&self, pattern: &str) -> usize {
        self.run(&format!("EVAL return(#redis.call('KEYS','{pattern}')) 0"))
            .parse()
            .expect("a number")
    }

    pub(crate) fn backup(&self) -> PathBuf {
        let file = self.dir.path().join("backup.rdb");
        tool(&self.node, "backup", &file, 0);
        file
    }

    #[track_caller]
    pub(crate) fn undo(&self, exit_code: i32) -> String {
        tool(&self.node, UNDO, self.dir.path(), exit_code)
    }

    fn is_marked(&self) -> bool {
        self.run("INFO health").contains("was interrupted")
    }
}

#[test]
fn file_that_does_not_fit_changes_nothing_and_pipe_stops() {
    let (source, target) = (Site::new(&[]), Site::new(&CACHE));
    source.fill("SET key:#", 2500);
    let file = source.backup();
    let bytes = fs::read(&file).expect("the backup exists");
    target.run("SET own 1");
    for text in [
        tool(&target.node, "restore --empty-first", &file, 1),
        output(pipe(&target.node, "restore --empty-first", "-", &bytes), 1),
    ] {
        assert!(
            text.contains("room for 4.0 MiB") && text.contains("Nothing was changed"),
            "{text}"
        );
    }
    assert_eq!((&*target.run("DEL own"), target.is_marked()), ("1", false));

    let text = output(pipe(&target.node, "restore", "-", &bytes), 1);
    assert!(text.contains("out of memory") && text.contains("incomplete"), "{text}");
    wait_for("the node reports the interruption", || target.is_marked().then_some(()));
    assert_eq!(target.node.info("evicted_keys").as_deref(), Some("0"));
    assert!(target.run("LOAD HELP").contains("ABORT"));

    target.run("FLUSHDB"); // otherwise, most keys would be counted as equal
    let text = tool(&target.node, "restore --empty-first --evict", &file, LEFT_OUT);
    let keys = target.count("*");
    let account = format!("restored {keys} keys, left out {} keys", 2500 - keys);
    assert!(keys > 1900 && text.contains(&account) && text.contains("evicted: `key:"), "{text}");

    tool(&target.node, "restore --empty-first --with-settings", &file, 0);
    assert_eq!((target.count("*"), target.is_marked()), (2500, false));
}

#[test]
fn memory_of_an_index_counts_in_the_check() {
    let (source, target) = (Site::new(&[]), Site::new(&["--maxmemory", "200kb"]));
    source.run(
        "EVAL for\ti=1,1000\tdo\tredis.call('HSET',i,'text',i..',a1,b2,c3,d4,e5,f6,g7,h8')end 0",
    );
    source.run("CONFIG SET maxmemory 200kb");
    target.run("FT.CREATE own SCHEMA text TEXT");
    assert!(tool(&target.node, "restore", &source.backup(), 1).contains("Nothing was changed"));
    let bytes = fs::read(source.backup()).expect("the backup exists");
    assert!(output(pipe(&target.node, "restore", "-", &bytes), 1).contains("out of memory"));
    tool(&target.node, "restore --empty-first", &source.backup(), 0);
    source.run("CONFIG SET maxmemory 0; FT.CREATE all SCHEMA text TEXT");
    assert!(
        tool(&target.node, "restore --empty-first", &source.backup(), 1)
            .contains("Nothing was changed")
    );
}

#[test]
fn word_that_many_keys_share_counts_once_in_the_check() {
    let (source, target) = (Site::new(&[]), Site::new(&["--maxmemory", "1mb"]));
    let text: Vec<_> = (0..100).map(|number| format!("w{number}")).collect();
    source.run("FT.CREATE i SCHEMA text TEXT");
    source.run(&format!(
        "EVAL for\ti=1,500\tdo\tredis.call('HSET',i,'text','{}')end 0",
        text.join(",")
    ));
    tool(&target.node, "restore", &source.backup(), 0);
}

#[test]
fn restore_needs_an_administrator_but_no_dangerous_command() {
    let disabled = ["FLUSHALL", "FLUSHDB", "CONFIG"].map(|name| ["--rename-command", name, ""]);
    let site = Site::new(disabled.as_flattened());
    site.run("ACL SETUSER app on >secret ~* +@all -acl; SET key good");
    let file = site.backup();
    site.run("MSET key bad other bad");
    assert!(
        tool(&site.node, "restore --user app -a secret --empty-first", &file, 1).contains("NOPERM")
    );
    tool(&site.node, "restore --empty-first --with-settings", &file, 0);
    assert_eq!((&*site.run("GET key"), site.count("*")), ("good", 1));
}

#[test]
fn killed_import_leaves_true_ttls_and_no_partial_key() {
    let (source, target) = (Site::new(&[]), Site::new(&[]));
    source.run("SET session x PXAT 4102444800000; SELECT 1; RPUSH long x; SWAPDB 0 1");
    source.fill("RPUSH long", 1500);
    source.run("SWAPDB 0 1");
    let bytes = fs::read(source.backup()).expect("the backup exists");
    // A file of this name may have commands, so its expiry times are postponed.
    let mut tool = pipe(&target.node, "import", "/dev/stdin", &bytes[..2_900_000]);
    let used = || target.node.info("used_memory_dataset").and_then(|it| it.parse::<u64>().ok());
    wait_for("parts have arrived", || used().filter(|bytes| *bytes > 1_000_000));
    assert_eq!(target.run("PEXPIRETIME session"), "64102444800000");
    assert_eq!(target.run("SELECT 1; DBSIZE"), "0");
    assert!(fs::metadata(target.backup()).expect("the backup exists").len() < 10_000);

    tool.kill().and_then(|()| tool.wait()).expect("the tool is running");
    wait_for("the TTL is true", || {
        (target.run("PEXPIRETIME session") == "4102444800000").then_some(())
    });
    assert!(target.is_marked() && used() < Some(100_000));
    target.run("LOAD ABORT");
    assert!(!target.is_marked());
}

#[test]
fn dump_carries_definitions_and_the_protection_of_locks() {
    let (source, dir) = (Site::new(&[]), TempDir::new());
    source.run("FT.CREATE i SCHEMA t TAG; QUEUE SET q; FEED SET f EVENTS A; HSET h t x; SET lock me NX EX 999; SAVE");
    fs::copy(source.dir.path().join("dump.rdb"), dir.path().join("dump.rdb"))
        .expect("the dump exists");
    let target = Site::on(dir, &CACHE);
    for line in ["FT.SEARCH i @t:{x}", "QUEUE LIST", "FEED LIST", "XRANGE f - +"] {
        assert_eq!(target.run(line), source.run(line));
    }
    (0..12).for_each(|round| target.fill(&format!("SET {round}:#"), 500));
    assert_eq!(target.run("GET lock"), "me");
}

#[test]
fn first_start_evicts_whole_keys_of_a_larger_volume() {
    let (dir, mut file, value) = (TempDir::new(), Vec::new(), "v".repeat(10_000));
    encode_command(&["SET", "lock", "me", "PXAT", "4102444800000"], &mut file);
    for (field, value) in [("first", &*value), ("second", "v")] {
        (0..4000)
            .for_each(|key| encode_command(&["HSET", &format!("h{key}"), field, value], &mut file));
    }
    // This command needs far more memory than its size suggests.
    encode_command(&["SETRANGE", "bitmap", "9000000", "x"], &mut file);
    fs::write(dir.path().join("appendonly.aof"), file).expect("the directory is writable");
    let log = dir.path().join("node.txt");
    let flags = [
        "--memory-limit",
        "64mb",
        "--maxmemory-policy",
        "allkeys-lru",
        "--evict-protect-keys", // Redis does not record which keys are locks
        "lock bitmap",
        "--logfile",
        &log.to_string_lossy(),
    ];
    let site = Site::on(dir, &flags);
    let (keys, mut client) = (site.count("h*"), site.node.client());
    assert!(keys > 500, "{keys}");
    assert!((0..4000).all(|key| query(&mut client, &format!("HLEN h{key}")) != "1"));
    assert_eq!([site.run("GET lock"), site.run("STRLEN bitmap")], ["me", "9000001"]);
    wait_for_log(&log, &format!("evicted {} keys", 4000 - keys));
}

/// Writes an append-only file with `first`, 6 MB of cache entries and `last`.
fn large_append_only_file(dir: &TempDir, first: &[String], last: &[String]) -> PathBuf {
    let (path, mut file, value) = (dir.path().join("appendonly.aof"), Vec::new(), "v".repeat(2000));
    first.iter().for_each(|line| encode_command(&line.split(' ').collect::<Vec<_>>(), &mut file));
    for key in 0..3000 {
        encode_command(&["SET", &format!("k{key}"), &value, "PXAT", "4102444900000"], &mut file);
    }
    last.iter().for_each(|line| encode_command(&line.split(' ').collect::<Vec<_>>(), &mut file));
    fs::write(&path, file).expect("the directory is writable");
    path
}

#[test]
fn import_evicts_only_if_it_may() {
    let (dir, source, target) = (TempDir::new(), Site::new(&[]), Site::new(&CACHE));
    source.fill("SET key:#", 3000);
    let (file, address) =
        (large_append_only_file(&dir, &[], &[]), format!("127.0.0.1:{}", source.node.port));
    for (flag, input) in [("", &*file), (" --from", Path::new(&address))] {
        let text = tool(&target.node, &format!("import --empty-first{flag}"), input, 1);
        assert!(text.contains("add --evict") && text.contains("incomplete"), "{text}");
        wait_for("the node reports the interruption", || target.is_marked().then_some(()));
        let text =
            tool(&target.node, &format!("import --empty-first --evict{flag}"), input, LEFT_OUT);
        assert!(text.contains(&format!("left out {} keys", 3000 - target.count("*"))), "{text}");
    }
}

#[test]
fn import_stops_instead_of_deleting_a_queue_that_an_evicted_key_feeds() {
    let flags = [&CACHE[..], &["--maxmemory-policy", "volatile-ttl"]].concat();
    let (dir, target) = (TempDir::new(), Site::new(&flags));
    // Eviction samples the keys, so it could miss a single queue.
    let for_each_queue = |line: &str| -> Vec<_> {
        (0..40).map(|queue| line.replace('#', &queue.to_string())).collect()
    };
    let mut first = vec!["RPUSH running job".to_owned()];
    first.extend(for_each_queue("RPUSH new# a b"));
    first.extend(for_each_queue("PEXPIREAT new# 4102444800000"));
    let last = for_each_queue("LMOVE new# running LEFT RIGHT");
    let file = large_append_only_file(&dir, &first, &last);
    let text = tool(&target.node, "import --evict", &file, 1);
    assert!(text.contains("from `new") && text.contains("` to `running`"), "{text}");

    target.run("CONFIG SET evict-protect-keys new*");
    tool(&target.node, "import --empty-first --evict", &file, LEFT_OUT);
    assert_eq!(target.run("LRANGE running 0 -1"), format!("[job{}]", " a".repeat(40)));
}

#[test]
fn evicted_keys_of_other_clients_are_not_left_out() {
    let flags = [&CACHE[..], &["--maxmemory-policy", "volatile-ttl"]].concat();
    let (source, target) = (Site::new(&[]), Site::new(&flags));
    source.fill("SET key:#", 1000);
    let bytes = fs::read(source.backup()).expect("the backup exists");
    let (first, rest) = bytes.split_at(bytes.len() - 100);
    let mut tool = pipe(&target.node, "restore --evict", "-", first);
    wait_for("keys have arrived", || (target.count("*") > 0).then_some(()));
    target.fill("SETEX other:# 999", 3000);
    tool.stdin.take().expect("the input is a pipe").write_all(rest).expect("the tool is reading");
    let text = output(tool, 0);
    assert!(
        text.contains("restored 1000 keys;") && text.contains("other keys meanwhile"),
        "{text}"
    );
}

#[test]
fn warning_depends_only_on_the_interrupted_load() {
    let site = Site::new(&[]);
    site.run("SET session 1; FLUSHALL; ACL SETUSER operator on nopass ~* +@all -info");
    let mut other_tool = site.node.client();
    query(&mut other_tool, "LOAD BEGIN");
    let refused = spawn(&site.node, "undo --user operator -a any --dir", site.dir.path());
    wait_for("the undo waits for the other load", || {
        site.run("INFO errorstats").contains("TRYAGAIN").then_some(())
    });
    query(&mut other_tool, "LOAD END");
    assert!(output(refused, 1).contains("refused INFO"));
    assert!(site.run("LOAD STATUS").contains("phase none"));

    site.run("LOAD BEGIN NAME 1");
    wait_for("the load ends with its connection", || site.is_marked().then_some(()));
    assert_eq!(query(&mut other_tool, "LOAD BEGIN NAME 2"), "OK");
    assert!(site.is_marked());
}

#[test]
fn undo_on_a_full_cache_keeps_later_writes_and_queues() {
    for policy in ["allkeys-lru", "allkeys-random"] {
        let site = Site::new(&[&CACHE[..], &["--maxmemory-policy", policy]].concat());
        site.fill("RPUSH jobs", 500);
        site.fill("SET old:#", 1400);
        site.run("FLUSHALL");
        site.fill("SET new:#", 600);
        let (text, old) = (site.undo(LEFT_OUT), site.count("old:*"));
        assert!(old > 850 && text.contains(&format!("left out {} keys", 1400 - old)), "{text}");
        assert_eq!((site.count("new:*"), &*site.run("LLEN jobs")), (600, "500"), "{policy}");

        site.run("CONFIG SET maxmemory 8mb");
        site.undo(0);
        assert_eq!((site.count("*"), &*site.run("LLEN jobs")), (2001, "500"), "{policy}");
    }
}

#[test]
fn undo_merges_queues_in_order_and_can_be_repeated() {
    let site = Site::new(&[]);
    site.fill("LPUSH long", 200);
    site.run("RPUSH rq 1 2; LPUSH celery 1 2; ZADD due 1 a 2 b; RPUSH rebuilt 1 2; RPUSH cached 1; SET price old");
    site.run("XADD s 1 n 1; XADD s 2 n 2; XGROUP CREATE s g 0; XREADGROUP GROUP g ann COUNT 1 STREAMS s >; FLUSHALL");
    site.run("RPUSH rq 3; LPUSH celery 3; ZADD due 5 b 3 c; RPUSH rebuilt 1 2; RPUSH cached 2; EXPIRE cached 999");
    site.run("LPUSH long new; XADD s 3 n 3; XGROUP CREATE s g 0; XREADGROUP GROUP g bob STREAMS s >; SET price new; DEL price");
    let expected = Site::new(&[]);
    expected.run("RPUSH rq 1 2 3; LPUSH celery 1 2 3; ZADD due 1 a 5 b 3 c; RPUSH rebuilt 1 2 1 2; RPUSH cached 1 2");
    expected.run("XADD s 1 n 1; XADD s 2 n 2; XADD s 3 n 3; XGROUP CREATE s g 1; XCLAIM s g ann 0 1 FORCE; XCLAIM s g bob 0 3 FORCE");
    for summary in [
        "merged 7 keys, kept 1 newer key",
        "0 keys, kept 1 newer key, skipped 7 previously restored",
    ] {
        let text = site.undo(0);
        assert!(text.contains(summary) && text.contains("`price`"), "{text}");
        let lists = ["rq", "celery", "rebuilt", "cached"].map(|key| format!("LRANGE {key} 0 -1"));
        let others = ["ZRANGE due 0 -1 WITHSCORES", "XRANGE s - +", "XPENDING s g", "EXISTS price"];
        for line in lists.iter().map(String::as_str).chain(others) {
            assert_eq!(site.run(line), expected.run(line), "{line}");
        }
        assert_eq!([site.run("LLEN long"), site.run("LINDEX long 0")], ["201", "new"]);
    }
    assert!(site.run("XREADGROUP GROUP g ann COUNT 1 STREAMS s >").contains("2-0"));
}

#[test]
fn undo_restores_jobs_after_their_data_and_keeps_unread_feed_entries() {
    let site = Site::new(&[]);
    site.fill("SET job:#", 1500);
    let mut worker = site.node.client();
    site.run(
        "QUEUE SET q RETRIES 0; FEED SET f MAXLEN 10 EVENTS A; XGROUP CREATE f g 0; LPUSH q job:7",
    );
    query(&mut worker, "BRPOP q 0");
    site.run("FLUSHALL");
    worker.send_raw(b"BRPOP q 0\r\nDBSIZE\r\n").expect("the node is serving");
    site.undo(0);
    let [job, keys] = [(); 2].map(|()| crate::harness::next_reply(&mut worker));
    assert!(job.contains("job:7") && keys == "1501", "{job} {keys}");
    let unread = site.run("XREADGROUP GROUP g me STREAMS f >");
    assert!(["lpush", "flush", "load"].iter().all(|event| unread.contains(event)), "{unread}");
}

#[test]
fn undo_stays_in_its_database_and_its_cluster() {
    let (site, other) = (Site::new(&[]), Site::new(&[]));
    site.run("LPUSH done a; SELECT 1; SET page text; FLUSHDB; SELECT 0; RPOP done");
    site.undo(0);
    assert_eq!([site.run("DBSIZE"), site.run("SELECT 1; GET page")], ["0", "text"]);
    assert!(tool(&other.node, UNDO, site.dir.path(), 1).contains("--other-cluster"));
    assert_eq!(other.run("SELECT 1; DBSIZE"), "0");
    tool(&other.node, "restore --other-cluster --to before-flush --dir", site.dir.path(), 0);
    assert_eq!(other.run("SELECT 1; GET page"), "text");
}

#[test]
fn restore_says_if_its_point_or_its_pattern_selects_nothing() {
    let site = Site::new(&[]);
    site.run("SET session:1 a");
    let restore = |line, code| tool(&site.node, line, site.dir.path(), code);
    assert!(restore("restore --to 0 --dir", 1).contains("before the first write"));
    assert!(
        restore("restore --to latest --match sesion:* --dir", 0).contains("no key was selected")
    );
}

#[test]
fn restored_keys_are_evicted_before_later_writes() {
    let site = Site::new(&CACHE);
    site.fill("SET old:#", 1900);
    site.run("FLUSHALL");
    site.fill("SET new:#", 600);
    site.undo(LEFT_OUT);
    site.write_newest();
    assert!(site.count("new*") >= 1095, "eviction is approximate, but must find the old keys");
}

#[test]
fn restored_keys_with_a_ttl_are_evicted_first() {
    let site = Site::new(&CACHE);
    site.fill("SETEX old:# 9999", 1800);
    site.fill("SET job:#", 100);
    site.run("FLUSHALL");
    site.fill("SET new:#", 600);
    site.undo(LEFT_OUT);
    site.write_newest();
    assert!(site.count("new*") >= 1095, "eviction is approximate, but must find the old keys");
    assert!(site.count("job:*") >= 95, "keys with a TTL go first");
}

#[test]
fn undo_leaves_each_key_that_a_later_write_has_named() {
    let site = Site::new(&[]);
    site.run("MSET a 1 b 1 c 1 d 1 e 1 read 1; JSON.SET j $ 1; HSET h f v; RPUSH l 1; RPUSH m 1; ZADD z 1 a");
    let mut pipeline = redis::pipe();
    pipeline.cmd("FLUSHALL").del("a").exec(&mut connect(&site.node)).expect("the node is serving");
    site.run("EXPIRE b 0; GETDEL c; EVAL redis.call('DEL',KEYS[1]) 1 d; DECR e; PEXPIREAT e 1; JSON.DEL j");
    site.run("MULTI; UNLINK h l; GET read; EXEC; EXPIRE m 0; DEL z");
    let text = site.undo(0);
    assert!(text.contains("restored 1 key, kept 10 newer keys") && text.contains("`l`"), "{text}");
    assert_eq!(site.run("KEYS *"), "[read]");
}

#[test]
fn full_node_backs_up_a_large_element() {
    let flags = ["--memory-limit", "64mb", "--maxmemory-policy", "volatile-lru"];
    let (source, target) = (Site::new(&flags), Site::new(&flags));
    let set = redis::cmd("HSET")
        .arg(&["hash", "field", &"x".repeat(7_000_000)])
        .exec(&mut connect(&source.node));
    set.expect("an empty node has room");
    (0..30).for_each(|round| source.fill(&format!("SETEX {round}:# 9999"), 500));
    tool(&target.node, "restore", &source.backup(), 0);
    assert_eq!(target.run("HSTRLEN hash field"), "7000000");
}

#[test]
fn first_start_evicts_expired_keys_first() {
    let (dir, mut file, value) = (TempDir::new(), Vec::new(), "v".repeat(10_000));
    for key in 0..2000 {
        let deadline = if key < 50 { "4102444800000" } else { "1000" };
        encode_command(&["SET", &key.to_string(), &value, "PXAT", deadline], &mut file);
    }
    fs::write(dir.path().join("appendonly.aof"), file).expect("the directory is writable");
    assert!(Site::on(dir, &CACHE).count("*") >= 45);
}

#[test]
fn undo_merges_emptied_collections_and_names_those_that_it_leaves_out() {
    let site = Site::new(&[]);
    site.run("RPUSH jobs a a; ZADD due 1 a; SADD admins ann bob; HSET cart a 1; HSET same a 1");
    site.run("XADD s 5 n 1; RPUSH retyped 1; HSET job:1 data old owner ann; FLUSHALL");
    site.run("RPUSH jobs a; LREM jobs 0 a; ZREM due a; SREM admins bob; HSET cart b 2");
    site.run("XADD s 5 n 2; SADD retyped 1; HSET same a 1 b 2; HSET job:1 data new");
    let text = site.undo(LEFT_OUT);
    let counts = "restored 1 key, merged 1 key, kept 3 newer keys, left out 3 keys";
    assert!(text.contains(counts), "{text}");
    let left_out = text.lines().find(|it| it.starts_with("left out")).expect("keys are named");
    assert!(["`s`", "`retyped`", "`job:1`"].iter().all(|it| left_out.contains(it)), "{text}");
    let lengths = || ["LLEN jobs", "ZCARD due", "SCARD admins", "HLEN cart"].map(|it| site.run(it));
    assert_eq!(
        (lengths(), &*site.run("HLEN job:1")),
        (["0", "0", "1", "2"].map(String::from), "1")
    );
    site.run("DEL s retyped");
    let text = tool(&site.node, "undo --merge job:* --dir", site.dir.path(), 0);
    assert!(
        text.contains("skipped 2 previously restored keys") && !text.contains("`cart`"),
        "{text}"
    );
    assert_eq!(site.run("HMGET job:1 data owner"), "[new ann]");
}

#[test]
fn undo_leaves_out_the_elements_that_were_removed_by_name() {
    let old = "ZADD z 1 a 2 b 3 c; SADD s a b c; HSET h a 1 b 1 c 1 d 1 e 1; RPUSH l a a a b b c; RPUSH gone a; RPUSH r a b a c a; \
               RPUSH ends a b a c a d a; \
               XADD x 1 n 1; XADD x 2 n 2; XADD x 3 n 3; XGROUP CREATE x g 0; XGROUP CREATE x slow 0; \
               XREADGROUP GROUP g ann STREAMS x >";
    let later = "ZADD z 9 a 9 new; ZREM z a; EVAL redis.call('ZREM','z','b') 0; SREM s a; SADD s b; SMOVE s t b; \
                 HDEL h a; HGETDEL h FIELDS 1 b; HEXPIRE h 0 FIELDS 1 c; HGETEX h EX 0 FIELDS 1 e; LREM l 2 a; LREM l 0 b; \
                 LREM gone 1 a; LREM r -2 a; LREM ends 1 a; LREM ends -2 a; \
                 XACK x g 1; XDEL x 2-0; XACKDEL x g ACKED IDS 1 3";
    let (site, expected) = (Site::new(&[]), Site::new(&[]));
    for (site, between) in [(&site, "FLUSHALL"), (&expected, "PING")] {
        site.fill("HSET large #", 3000); // is loaded in parts
        site.run(&[old, between, later, "HDEL large 0 1500 2999 missing"].join("; "));
    }
    site.undo(0);
    for line in [
        "ZRANGE z 0 -1",
        "SMEMBERS s",
        "SMEMBERS t",
        "HGETALL h",
        "LRANGE l 0 -1",
        "LRANGE r 0 -1",
        "LRANGE ends 0 -1",
        "EXISTS gone",
        "XRANGE x - +",
        "XPENDING x g",
        "HLEN large",
        "HMGET large 0 1500 2999",
    ] {
        assert_eq!(site.run(line), expected.run(line), "{line}");
    }
}

#[test]
fn undo_does_not_double_a_counter_that_was_refilled() {
    let site = Site::new(&[]);
    site.run("MSET a 70 b 1.5 other 70 later 70 one 1; HSET h n 70; ZADD z 70 m; FLUSHALL");
    site.run("INCRBY a 70; DECR a; INCRBYFLOAT b 1.50; HINCRBY h n 70; ZINCRBY z 70 m");
    site.run("INCRBY other 5; INCR later; INCRBY later 70; INCRBY one 1");
    let text = site.undo(LEFT_OUT);
    assert!(text.contains("merged 3 keys, left out 4 keys"), "{text}");
    assert_eq!(site.run("MGET a b other later one"), "[69 1.5 75 141 2]");
    assert_eq!(["HGET h n", "ZSCORE z m"].map(|it| site.run(it)), ["70", "70"]);
    tool(&site.node, "undo --merge * --dir", site.dir.path(), 0);
    assert_eq!(site.run("MGET a other"), "[139 75]");
}

#[test]
fn undo_follows_what_scripts_and_transactions_have_done() {
    let site = Site::new(&[]);
    site.run(
        "MSET built 1 read 1 aborted 1 copied 1; RPUSH queue 1; RPUSH failed 1; RPUSH moved 1 2",
    );
    site.run("SELECT 1; SET other 1; FLUSHALL");
    site.run("EVAL redis.call('DEL','bu'..ARGV[1],'queue') 0 ilt; EVAL return(redis.call('GET',KEYS[1])) 1 read");
    site.run("EVAL redis.call('SELECT',1)redis.call('DEL','other') 0; RENAME missing failed");
    site.run(
        "WATCH x; SET x 3; MULTI; DEL aborted; EXEC; COPY x copied DB 2; FENCED lock 1 DEL failed",
    );
    site.run("LPUSH source 3; LMOVE source moved LEFT RIGHT");
    site.undo(0);
    let found = [
        "EXISTS built queue",
        "SELECT 1; DBSIZE",
        "EXISTS read aborted copied failed",
        "LRANGE moved 0 -1",
    ];
    assert_eq!(found.map(|line| site.run(line)), ["0", "0", "4", "[1 2 3]"]);
}

#[test]
fn undo_adds_the_old_values_of_counters_once() {
    let old = "MSET id 10 same 1 rebuilt 10 cost 0.5 used 9 nx 4 credit 7; HSET h a 1 b 5 c 1.5 d 7 name ann; ZADD z 5 a 1 b 3 c; \
                 SADD s ann bob";
    let later = "INCR id; INCR same; SET rebuilt 10; INCR rebuilt; INCRBYFLOAT cost 0.25; HINCRBY h a 1; HINCRBY h b -2; \
                 HINCRBYFLOAT h c 1; HDEL h d; HINCRBY h d 1; ZINCRBY z 2 a; ZADD z CH INCR 1 b; SMOVE s banned ann; \
                 INCREX id BYINT 2; INCR used; GETDEL used; SETNX nx 0; SET nx 0 NX; INCR nx; HSETNX h a 0; \
                 INCREX credit BYINT -9 LBOUND 0";
    let (site, expected) = (Site::new(&[]), Site::new(&[]));
    site.run(&[old, "FLUSHALL", later].join("; "));
    expected.run(&[old, later].join("; "));
    for line in [UNDO, UNDO, "undo --merge * --dir"] {
        tool(&site.node, line, site.dir.path(), 0);
        for line in [
            "MGET id same rebuilt cost used nx credit",
            "HMGET h a b c d name",
            "ZRANGE z 0 -1 WITHSCORES",
            "SMEMBERS s",
        ] {
            assert_eq!(site.run(line), expected.run(line), "{line}");
        }
    }
}

#[test]
fn undo_reports_the_counts_that_it_cannot_know() {
    let site = Site::new(&[]);
    site.run("SET full 9223372036854775807; SET window 5 EX 9999; HSET h n 1; ZADD best 9 a; ZADD z 1 a; FLUSHALL");
    site.run("INCR full; INCR window; HSET h x 1; HINCRBY h n 1; ZADD best GT 2 a; ZADD z 1 b; ZINCRBY z 1 a");
    let text = site.undo(LEFT_OUT);
    for key in ["full", "h", "best", "z"] {
        let left_out = text.lines().find(|line| line.contains("written since and not merged:"));
        assert!(left_out.is_some_and(|it| it.contains(&format!("`{key}`"))), "{key}: {text}");
    }
    assert_eq!(site.run("MGET full window"), "[1 1]");
}

#[test]
fn undo_does_not_add_a_count_that_another_undo_has_brought_back() {
    let site = Site::new(&[]);
    site.run("SET id 10; FLUSHALL; INCR id");
    let flush = steadfast(&["history", "list", "--dir"]).arg(site.dir.path()).output().unwrap();
    let flush = String::from_utf8(flush.stdout).unwrap();
    let line = flush.lines().find(|it| it.contains("FLUSHALL")).unwrap();
    let index = line.split_whitespace().find(|it| it.parse::<u64>().is_ok()).unwrap();
    site.undo(0);
    site.run("FLUSHALL; INCR id");
    site.undo(0);
    tool(&site.node, &format!("undo --flush {index} --dir"), site.dir.path(), LEFT_OUT);
    assert_eq!(site.run("GET id"), "12");
}

#[test]
fn undo_does_not_add_a_count_again_after_a_swap() {
    let site = Site::new(&[]);
    site.run("SET id 10; FLUSHALL; INCR id");
    site.undo(0);
    site.run("SWAPDB 0 1; SWAPDB 0 1");
    site.undo(LEFT_OUT);
    assert_eq!(site.run("GET id"), "11");
}

#[test]
fn undo_does_not_bring_back_a_field_whose_later_value_has_expired() {
    let site = Site::new(&[]);
    site.run("HSET h a old b old c old; HSET extended a old; FLUSHALL");
    site.run("HSETEX h PX 1 FIELDS 1 a c; HSET h b new; HPEXPIRE h 1 FIELDS 1 b; HEXPIRE extended 99 FIELDS 1 a");
    wait_for("the fields expire", || (site.run("EXISTS h") == "0").then_some(()));
    assert!(site.undo(LEFT_OUT).contains("not merged: `extended`"));
    assert_eq!(site.run("HKEYS h"), "[c]");
}

#[test]
fn undo_restores_locks_unless_a_script_has_looked_for_them() {
    let site = Site::new(&[]);
    site.run("SET paid 1 NX EX 9999; SET held me NX; SET timed me NX EX 9999; SET untimed me NX");
    site.run("SETNX balance 1; INCRBY balance 9; FLUSHALL");
    for key in ["timed", "untimed", "balance"] {
        site.run(&format!(
            "EVAL if(redis.call('GET',KEYS[1])=='me')then\tredis.call('DEL',KEYS[1])end 1 {key}"
        ));
    }
    let text = site.undo(0);
    assert!(
        text.contains("restored 3 keys, skipped 2 locks") && text.contains("`untimed`"),
        "{text}"
    );
    assert_eq!(site.run("EXISTS paid held balance"), "3");
    tool(&site.node, "undo --with-locks --dir", site.dir.path(), 0);
    assert_eq!(site.run("DBSIZE"), "5");
}

#[test]
fn undo_restores_balances_into_a_cache_that_has_refilled() {
    for ttl in ["SET new:#", "SETEX new:# 9999"] {
        let site = Site::new(&CACHE);
        site.fill("SET page:#", 1500);
        site.fill("SET balance:#", 100);
        site.run("FLUSHALL");
        (0..5).for_each(|round| site.fill(&ttl.replace('#', &format!("{round}:#")), 500));
        site.undo(LEFT_OUT);
        assert_eq!(site.count("balance:*"), 100, "{ttl}");
    }
}

#[test]
fn restore_that_does_not_fit_beside_the_locks_changes_nothing() {
    let (source, target) = (Site::new(&[]), Site::new(&CACHE));
    source.fill("SET key:#", 1500);
    target.fill("SETNX added:#", 1000);
    target.run("SET own 1");
    let file = source.backup();
    assert!(tool(&target.node, "restore --empty-first", &file, 1).contains("--with-locks"));
    assert_eq!(target.count("*"), 1001);
    tool(&target.node, "restore --empty-first --with-locks", &file, 0);
    assert_eq!(target.count("*"), 1500);
}

#[test]
fn restore_of_a_file_keeps_held_locks_and_deletes_only_what_the_file_lacks() {
    let site = Site::new(&[]);
    site.run("MSET same 1 changed 1; SET lock old NX EX 9999; FT.CREATE kept SCHEMA a TAG");
    let load = |name: &str| {
        let code = format!(
            "#!lua name={name}\nredis.register_function('{name}', function() return 1 end)"
        );
        redis::cmd("FUNCTION")
            .arg("LOAD")
            .arg(code)
            .exec(&mut connect(&site.node))
            .expect("the code is valid");
    };
    load("kept");
    let file = site.backup();
    load("later");
    site.run("MSET changed 2 later 1; DEL lock; SET lock new NX; SET other me NX EX 9999; FT.CREATE later SCHEMA b TAG");
    let mut watcher = site.node.client();
    query(&mut watcher, "WATCH same lock other");
    let text = tool(&site.node, "restore --empty-first", &file, 0);
    assert!(
        text.contains("found 1 equal key, skipped 1 lock, deleted 1 later key, kept 1"),
        "{text}"
    );
    assert_eq!(
        [site.run("MGET changed lock other"), site.run("FT._LIST")],
        ["[1 new me]", "[kept]"]
    );
    assert!(site.run("FCALL kept 0") == "1" && site.run("FCALL later 0").contains("not found"));
    assert!(site.run("INFO commandstats").contains("function|delete:calls=1,"));
    assert_eq!(["MULTI", "DBSIZE", "EXEC"].map(|line| query(&mut watcher, line))[2], "[4]");
    tool(&site.node, "restore --empty-first --with-locks", &file, 0);
    assert_eq!([site.run("GET lock"), site.run("DBSIZE")], ["old", "3"]);
}

#[test]
fn undo_that_has_no_room_changes_nothing_and_can_be_done_in_parts() {
    let site = Site::new(&["--maxmemory", "4mb"]);
    site.fill("RPUSH large", 1500);
    site.run("RPUSH drained 1; RPUSH jobs 1 2; FLUSHALL");
    site.fill("SET new:#", 1000);
    for line in [UNDO, "undo --dry-run --dir"] {
        assert!(tool(&site.node, line, site.dir.path(), 1).contains("--match"));
    }
    assert_eq!((site.count("*"), site.is_marked()), (1000, false));
    tool(&site.node, "undo --match [dj]* --dir", site.dir.path(), 0);
    site.run("LPOP drained; LPOP jobs; CONFIG SET maxmemory 0");
    site.undo(0);
    let lengths = ["drained", "jobs", "large"].map(|key| site.run(&format!("LLEN {key}")));
    assert_eq!(lengths, ["0", "1", "1500"]);
}

#[test]
fn repeated_undo_restores_a_queue_that_was_evicted_after_the_first() {
    let site = Site::new(&CACHE);
    site.fill("RPUSH jobs", 2); // a small key would be spared
    site.run("EXPIRE jobs 9999; FLUSHALL");
    site.undo(0);
    (0..5).for_each(|round| site.fill(&format!("SETEX new:{round}:# 9999"), 1000));
    assert_eq!(site.run("CONFIG SET maxmemory 0; EXISTS jobs"), "0");
    site.undo(0);
    assert_eq!(site.run("LLEN jobs"), "2");
}

#[test]
fn restore_reports_the_keys_that_an_unfinished_index_displaces() {
    let (source, target) = (Site::new(&CACHE), Site::new(&CACHE));
    (0..5).for_each(|round| source.fill(&format!("HSET doc:{round}:# number # text"), 500));
    source.run("MULTI; SET marker 1; FT.CREATE docs SCHEMA number NUMERIC text TEXT; EXEC");
    let dir = source.dir.path().to_str().expect("the path is UTF-8");
    let run = |args: &[&str]| {
        let output = steadfast(args).args(["--dir", dir]).output().expect("the tool starts");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    // Unlike a backup, this state is certain to be from before the index was complete.
    let (change, file) = (run(&["history", "key", "marker"]), format!("{dir}/backup.rdb"));
    run(&["export", &file, "--to", change.split(' ').nth(1).expect("the entry has an index")]);
    let text = tool(&target.node, "restore", Path::new(&file), LEFT_OUT);
    assert!(text.contains("had not finished a search index") && text.contains("`doc:"), "{text}");
}

#[test]
fn queue_with_a_worker_comes_after_other_lists_and_is_merged_despite_a_ttl() {
    let site = Site::new(&[]);
    site.fill("RPUSH input:#", 1500);
    site.run("RPUSH jobs input:7; RPUSH timed old; EXPIRE timed 9999; FLUSHALL");
    site.run("RPUSH timed done new; LPOP timed; EXPIREAT timed 4102444800");
    let mut worker = site.node.client();
    worker.send_raw(b"BLPOP jobs 0\r\nDBSIZE\r\n").expect("the node is serving");
    wait_for("the worker waits", || site.node.info("blocked_clients").filter(|it| it == "1"));
    site.run("SET barrier 1");
    site.undo(0);
    let [_, keys] = [(); 2].map(|()| crate::harness::next_reply(&mut worker));
    assert_eq!(keys, "1502");
    assert_eq!([site.run("LINDEX timed 0"), site.run("EXPIRETIME timed")], ["old", "4102444800"]);
}

#[test]
fn undo_restores_the_unacknowledged_jobs_of_celery() {
    let site = Site::new(&CACHE);
    let take = |tag| format!("MULTI; ZADD unacked_index 1 {tag}; HSET unacked {tag} job; EXEC");
    site.run(&format!("{}; {}; FLUSHALL; {}", take(1), take(2), take(3)));
    site.run("MULTI; ZREM unacked_index 1; HDEL unacked 1; EXEC");
    site.undo(0);
    assert_eq!(["HLEN unacked", "ZCARD unacked_index"].map(|line| site.run(line)), ["2", "2"]);
}

#[test]
fn undo_keeps_a_deletion_in_a_large_transaction() {
    let site = Site::new(&[]);
    site.run("SET key 1; FLUSHALL");
    let mut transaction = redis::pipe();
    transaction.atomic().del("key").set("large", "x".repeat(5_000_000));
    transaction.exec(&mut connect(&site.node)).expect("the node has room");
    site.undo(0);
    assert_eq!(site.run("EXISTS key"), "0");
}

#[test]
fn undo_evicts_cache_entries_for_jobs() {
    let site = Site::new(&CACHE);
    site.fill("RPUSH jobs", 300);
    site.fill("HSET job:# data", 300);
    site.run("FLUSHALL");
    site.fill("SETEX new:# 9999", 2500);
    site.undo(0);
    assert_eq!((site.count("job:*"), &*site.run("LLEN jobs")), (300, "300"));
}

#[test]
fn undo_evicts_cache_entries_for_the_data_of_jobs() {
    let site = Site::new(&CACHE);
    site.fill("HSET rq:job:# data", 20);
    site.fill("SETEX own:# 9999", 20);
    (0..20).for_each(|id| drop(site.run(&format!("RPUSH jobs {id}"))));
    site.run("FLUSHALL");
    (0..5).for_each(|round| site.fill(&format!("SET new:{round}:#"), 500));
    tool(&site.node, "undo --merge own:* --dir", site.dir.path(), 0);
    assert_eq!([site.count("rq:job:*"), site.count("own:*")], [20, 20]);
}

#[test]
fn undo_refuses_a_history_that_ends_early() {
    let (site, archive) = (Site::new(&[]), TempDir::new());
    site.run("SET session 1; FLUSHALL");
    let mut archiver = steadfast(&["archive", "--once", "--dir"]);
    let archived = archiver.arg(site.dir.path()).arg("--to").arg(archive.path()).output();
    assert!(archived.expect("the tool starts").status.success());
    site.run("DEL session");
    assert!(tool(&site.node, UNDO, archive.path(), 1).contains("--accept-gap"));
    assert_eq!((site.count("*"), site.is_marked()), (0, false));
    tool(&site.node, "undo --accept-gap --dir", archive.path(), 0);
    assert_eq!(site.count("*"), 1);
}

#[test]
fn undo_keeps_a_deletion_between_its_replay_and_its_load() {
    let site = Site::new(&[]);
    site.run("MSET session:1 a session:2 b; FLUSHALL");
    let mut other_tool = site.node.client();
    query(&mut other_tool, "LOAD BEGIN");
    let undo = spawn(&site.node, UNDO, site.dir.path());
    wait_for("the undo waits for the other load", || {
        site.run("INFO errorstats").contains("TRYAGAIN").then_some(())
    });
    site.run("DEL session:1");
    query(&mut other_tool, "LOAD END");
    let output = undo.wait_with_output().expect("the tool ends");
    assert_eq!(site.run("KEYS *"), "[session:2]", "{output:?}");
}

/// Without INFO, the tool cannot tell whether the node of `--dir` has logged all deletions.
#[test]
fn undo_refuses_a_user_who_may_not_run_info() {
    let site = Site::new(&[]);
    site.run("SET session 1; FLUSHALL; ACL SETUSER default -info");
    assert!(site.undo(1).contains("refused INFO"));
    let is_interrupted = || site.run("LOAD STATUS").contains("phase interrupted");
    assert_eq!((&*site.run("DBSIZE"), is_interrupted()), ("0", false));

    // The refusal does not remove the warning about an earlier load.
    assert_eq!(query(&mut site.node.client(), "LOAD BEGIN"), "OK");
    wait_for("the load ends with its connection", || is_interrupted().then_some(()));
    assert!(site.undo(1).contains("refused INFO"));
    wait_for("the undo's load ends with its connection", || is_interrupted().then_some(()));
}

#[test]
fn undos_at_the_same_time_restore_a_queue_once() {
    let site = Site::new(&[]);
    site.fill("RPUSH jobs", 1000);
    site.run("FLUSHALL");
    let undos = [(); 2].map(|()| spawn(&site.node, UNDO, site.dir.path()));
    let outputs = undos.map(|undo| undo.wait_with_output().expect("the tool ends"));
    assert!(outputs.iter().any(|output| output.status.success()), "{outputs:?}");
    assert_eq!((&*site.run("LLEN jobs"), site.is_marked()), ("1000", false), "{outputs:?}");
}

#[test]
fn going_back_keeps_a_lock_that_is_held_now() {
    let site = Site::new(&[]);
    site.run("MSET lock old untimed old; SET released old NX; FLUSHALL");
    site.run("SET lock new NX EX 9999; SET untimed new NX; SET later new NX EX 9999");
    tool(&site.node, "restore --to before-flush --empty-first --dir", site.dir.path(), 0);
    assert_eq!([site.run("MGET lock untimed later"), site.run("DBSIZE")], ["[new new new]", "3"]);
    tool(&site.node, "restore --to before-flush --with-locks --dir", site.dir.path(), 0);
    assert_eq!(site.run("GET lock"), "old");
}

#[test]
fn undo_finds_a_flush_of_only_a_pending_job() {
    for flush in ["FLUSHALL", "FLUSHDB"] {
        let site = Site::new(&[]);
        site.run(&format!("QUEUE SET q; LPUSH q job; BRPOP q 0; {flush}"));
        site.undo(0);
        assert_eq!(site.run("LRANGE q 0 -1"), "[job]");
    }
}

#[test]
fn deletion_of_a_missing_key_is_logged_only_if_an_undo_is_possible() {
    for (retention, is_logged) in [("0", false), ("9999", true)] {
        let site = Site::new(&["--history-retention", retention]);
        site.run("SET key 1; FLUSHALL");
        let before = site.number("raft_applied_index");
        site.run(&["DEL key"; 200].join("; "));
        assert_eq!(site.number("raft_applied_index") >= before + 200, is_logged);
    }
}

#[test]
fn going_back_on_a_full_cache_takes_room_only_for_the_changed_keys() {
    let site = Site::new(&CACHE);
    site.fill("RPUSH my:queue", 800);
    site.fill("SET cold:#", 1500);
    site.fill("SET my:#", 100);
    site.run("SET my:lock me NX EX 9999");
    let line = format!(
        "restore --to {} --match my:* --empty-first --dir",
        site.number("raft_applied_index")
    );
    site.run("EVAL for\ti=0,49\tdo\tredis.call('SET','my:'..i,0)end 0; SET my:later 1");
    site.fill("SET later:#", 100);
    site.run("EVAL for\ti=0,99\tdo\tredis.call('GET','my:'..i)end 0");
    let evicted = site.number("evicted_keys");
    let text = tool(&site.node, &line, site.dir.path(), 0);
    assert!(
        text.contains("restored 50 keys, found 51 equal keys, skipped 1 lock, deleted 1"),
        "{text}"
    );
    assert!(site.number("evicted_keys") - evicted < 60, "{text}");
    assert_eq!([site.run("STRLEN my:0"), site.run("GET my:lock")], ["2000", "me"]);
}

#[test]
fn users_come_only_into_a_new_cluster_or_on_request() {
    let (site, used) = (Site::new(&[]), Site::new(&[]));
    site.run("ACL SETUSER app on >leaked ~* +@all");
    let file = site.backup();
    site.run("ACL DELUSER app");
    used.run("SET key 1; FLUSHALL");
    for target in [&site, &used] {
        assert!(tool(&target.node, "restore", &file, 0).contains("--with-users"));
        assert_eq!(target.run("ACL USERS"), "[default]");
    }
    tool(&used.node, "restore --with-users", &file, 0);
    assert_eq!(used.run("AUTH app leaked"), "OK");

    site.run("CONFIG SET requirepass secret");
    let port = site.node.port.to_string();
    let backup =
        steadfast(&["backup", "-", "-a", "secret", "-p", &port]).output().expect("the tool runs");
    assert!(output(pipe(&used.node, "restore", "-", &backup.stdout), 0).contains("had a password"));
}

#[test]
fn queue_that_may_have_been_deleted_is_left_out_until_it_is_chosen() {
    let site = Site::new(&[]);
    site.run("RPUSH a 1; ZADD d 1 a; SADD r old; HSET l ann 1; EXPIRE l 9999; HSET t f 1; FLUSHALL; EXPIRE t 1");
    site.run("ZUNIONSTORE d 2 d more; EXPIRE a 0 XX; SADD r new; RENAME r revoked; HSET l bob 1");
    assert!(site.undo(LEFT_OUT).contains("restored 0 keys, left out 5 keys"));
    assert!(
        tool(&site.node, "undo --merge ? --dir", site.dir.path(), 0)
            .contains("restored 4 keys, merged 1")
    );
}
