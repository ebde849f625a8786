//! A node where a Redis was before, and the way back, with files that Redis 7.0.15 has written (`tests/redis-7.0`). Running Redis
//! servers are in `tests/real/test_migration.py`.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use steadfast_core::rdb::crc64;
use steadfast_server::resp::encode_command;

use crate::backups::{programs, tar};
use crate::harness::{Node, TempDir, free_port, refusal, said, steadfast, wait_for};

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/redis-7.0");

/// One of those files, with a key more that has no place here: there are 16 databases by default.
fn with_too_much(name: &str) -> Vec<u8> {
    let mut file = fs::read(Path::new(FILES).join(name)).expect("it is part of the repository");
    if !name.ends_with("rdb") {
        file.extend(
            b"*2\r\n$6\r\nSELECT\r\n$2\r\n20\r\n*3\r\n$3\r\nset\r\n$6\r\nbeyond\r\n$1\r\n1\r\n",
        );
        return file;
    }
    file.truncate(file.len() - 9); // its end, and the checksum
    file.extend(b"\xfe\x14\x00\x06beyond\x011\xff");
    file.extend(crc64(0, &file).to_le_bytes());
    file
}

/// Puts a dump.rdb there as a Redis has left it that ran long before any node.
fn leave_dump(folder: &Path) {
    let path = folder.join("dump.rdb");
    fs::write(&path, with_too_much("all.rdb")).expect("there is room");
    let file = File::options().write(true).open(path).expect("it was just made");
    file.set_modified(UNIX_EPOCH + Duration::from_secs(1_700_000_000)).expect("it is ours");
}

/// What those files hold, and this release knows.
fn check(node: &Node) {
    let mut client = node.client();
    for (command, expected) in [
        ("GET text", "hello"),
        ("GET int", "12345"),
        ("STRLEN packed", "80"),
        ("PEXPIRETIME ends", "4102444800000"),
        ("LRANGE list 0 -1", "[a 1 -77777 ccc]"),
        ("SMEMBERS ints", "[1 2 300]"),
        ("SCARD words", "3"),
        ("HGETALL hash", "[f v g 7]"),
        ("HLEN large", "3"),
        ("ZRANGE zlarge 0 -1 WITHSCORES", "[a 1 b 2.5]"),
        ("XRANGE stream - +", "[[1797883892492-0 [f v]]]"),
        ("DBSIZE", "12"),
        ("FCALL f 0", "1"),
        ("SELECT 3", "OK"),
        ("GET other", "db"),
    ] {
        assert_eq!(said(&mut client, command), expected, "{command}");
    }
}

/// What would be missing keeps a node from starting, until it is told to go on without. It imports once, from the append-only file where
/// there is one, and leaves Redis's files alone. What it exports, another node takes in.
#[test]
fn a_volume_of_redis_is_taken_over() {
    for (written, name) in [("all.rdb", "dump.rdb"), ("all.aof", "appendonly.aof")] {
        let dir = TempDir::new();
        let old = dir.path().join(name);
        let before = with_too_much(written);
        fs::write(&old, &before).expect("there is room");
        let place = dir.path().display().to_string();
        let port = free_port().to_string();
        let refused = refusal(&["server", "--port", &port, "--dir", &place]);
        assert!(refused.contains("--import-redis supported"), "{refused}");
        assert!(refused.contains("beyond"), "{refused}");

        let mut node = Node::start(dir.path(), &["--import-redis", "supported"]);
        check(&node);
        assert_eq!(said(&mut node.client(), "DEL text"), "1");
        node.kill();
        node.restart();
        assert_eq!(said(&mut node.client(), "EXISTS text"), "0", "it is not imported again");
        assert_eq!(said(&mut node.client(), "SET text hello"), "OK");
        // A file with such a field has a form that Redis reads from 7.4 on.
        let ends = said(&mut node.client(), "HPEXPIREAT hash 4102444800000 FIELDS 1 f");
        assert_eq!(ends, "[1]");
        node.kill();
        assert_eq!(fs::read(&old).expect("it is there"), before);

        let out = dir.path().join("out.rdb").display().to_string();
        let run = |words: &[&str]| {
            let output = steadfast(words).output().expect("it runs");
            let said = String::from_utf8_lossy(&output.stderr).into_owned();
            assert!(output.status.success(), "{words:?}: {said}");
        };
        run(&["export", &out, "--dir", &place]);
        let other = TempDir::new();
        let other = Node::start(other.path(), &[]);
        let _ = other.client();
        run(&["import", &out, "--port", &other.port.to_string()]);
        check(&other);
        let ends = said(&mut other.client(), "HPEXPIRETIME hash FIELDS 2 f g");
        assert_eq!(ends, "[4102444800000 -1]");
        let again = refusal(&["import", &out, "--port", &other.port.to_string()]);
        assert!(again.contains("--empty-first"), "{again}");
    }
}

/// A start that finds a directory of ours in pieces changes nothing in it, also where a Redis was before: when the rest is back, so are the
/// data.
#[test]
fn a_directory_in_pieces_is_not_taken_for_one_of_redis() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    assert_eq!(said(&mut node.client(), "SET kept 1"), "OK");
    node.kill();
    leave_dump(dir.path());
    let (meta, away) = (dir.path().join("meta"), dir.path().join("away"));
    fs::rename(&meta, &away).expect("it is there");
    let place = dir.path().display().to_string();
    let port = free_port().to_string();
    let refused = refusal(&["server", "--port", &port, "--dir", &place]);
    assert!(refused.contains("dump.rdb"), "{refused}");
    let refused = refusal(&["server", "--port", &port, "--dir", &place, "--import-redis", "no"]);
    assert!(refused.contains("meta"), "{refused}");
    fs::rename(&away, &meta).expect("it is there");
    node.restart();
    assert_eq!(said(&mut node.client(), "GET kept"), "1");
}

/// A backup that is unpacked where an import was interrupted counts: nothing deletes it. One that was taken of such a directory begins the
/// import anew; and if no more than its mark has come, that deletes nothing either.
#[test]
fn an_interrupted_import_ends_with_its_directory() {
    let dir = TempDir::new();
    let (data, program) = (dir.path().join("data"), &programs()[0]);
    let (backup, interrupted) =
        (dir.path().join("backup.tar.gz"), dir.path().join("interrupted.tar.gz"));
    let mut node = Node::start(&data, &["--import-redis", "supported"]);
    assert_eq!(said(&mut node.client(), "SET kept 1"), "OK");
    tar(program, &["czf"], &backup, dir.path());
    node.kill();

    fs::remove_dir_all(&data).expect("it is ours");
    fs::create_dir(&data).expect("there is room");
    leave_dump(&data);
    let (place, port) = (data.display().to_string(), free_port().to_string());
    let refused = refusal(&["server", "--port", &port, "--dir", &place]);
    assert!(refused.contains("--import-redis supported"), "{refused}");
    let mark = data.join("import-under-way");
    assert!(mark.exists(), "it was not stopped in the middle");
    tar(program, &["czf"], &interrupted, dir.path());

    tar(program, &["xzf"], &backup, dir.path());
    node.restart();
    assert_eq!(said(&mut node.client(), "GET kept"), "1");
    assert_eq!(said(&mut node.client(), "DBSIZE"), "1");
    assert!(!mark.exists(), "the next start would delete everything");
    node.kill();

    let apart = TempDir::new();
    tar(program, &["xzf"], &interrupted, apart.path());
    fs::copy(apart.path().join("data/import-under-way"), &mark).expect("there is room");
    let refused = node.refused();
    assert!(refused.contains("npack the backup again"), "{refused}");
    fs::remove_file(&mark).expect("it is there");
    node.restart();
    assert_eq!(said(&mut node.client(), "GET kept"), "1");
    node.kill();

    tar(program, &["xzf"], &interrupted, dir.path());
    node.restart();
    check(&node);
    assert!(!mark.exists(), "it is imported");
}

/// An append-only file makes keys piece by piece. None goes for want of memory while it is read: its later pieces would be taken for all of
/// it.
#[test]
fn nothing_is_evicted_while_it_comes_in() {
    const KEYS: usize = 4000;
    let dir = TempDir::new();
    let hset = |key: usize, field: &str, value: &str| {
        let key = format!("h:{key}");
        let words =
            ["HSET", &key, field, value].map(|word| format!("${}\r\n{word}\r\n", word.len()));
        format!("*4\r\n{}", words.concat())
    };
    let large = "x".repeat(1000);
    let lines = (0..KEYS).map(|key| hset(key, "name", &large));
    let lines: Vec<String> = lines.chain((0..KEYS).map(|key| hset(key, "age", "30"))).collect();
    fs::write(dir.path().join("appendonly.aof"), lines.concat()).expect("there is room");
    let node =
        Node::start(dir.path(), &["--maxmemory", "2mb", "--maxmemory-policy", "allkeys-lru"]);
    let mut client = node.client();
    assert_eq!(said(&mut client, "SET later 1"), "OK");
    wait_for("what is too much goes then", || {
        let left: usize = said(&mut client, "DBSIZE").parse().ok()?;
        (left < KEYS).then_some(())
    });
    for key in 0..KEYS {
        let fields = said(&mut client, &format!("HLEN h:{key}"));
        assert!(fields == "2" || fields == "0", "h:{key} has {fields}");
    }
}

/// An RDB file with what it says of itself, and with strings.
pub(crate) fn rdb(facts: &[(&str, &str)], strings: &[(&str, &str)]) -> Vec<u8> {
    let mut file = b"REDIS0011".to_vec();
    let text = |text: &str, file: &mut Vec<u8>| {
        file.push(0x80);
        file.extend((text.len() as u32).to_be_bytes());
        file.extend(text.as_bytes());
    };
    for (opcode, pairs) in [(0xfa, facts), (0, strings)] {
        for (name, value) in pairs {
            file.push(opcode);
            text(name, &mut file);
            text(value, &mut file);
        }
    }
    file.push(0xff);
    file.extend(crc64(0, &file).to_le_bytes());
    file
}

/// Writes a file, as if it had been written at another time.
pub(crate) fn put(path: &Path, bytes: &[u8], at: SystemTime) {
    fs::write(path, bytes).expect("there is room");
    let file = File::options().append(true).open(path).expect("it is there");
    file.set_modified(at).expect("it is ours");
}

/// Of a dump.rdb and an append-only file the newer one counts, whatever a Redis would be told that runs on; a node does not start where it
/// is told that the newer one would not be read.
#[test]
fn the_newer_file_of_redis_is_imported() {
    let aof = b"*3\r\n$3\r\nSET\r\n$4\r\nfrom\r\n$3\r\naof\r\n";
    let saved = rdb(&[("ctime", "1700000500")], &[("from", "rdb")]);
    for (appended_at, flags, expected) in [
        (1_700_000_400, &[][..], Some("rdb")),
        (1_700_000_400, &["--appendonly", "yes"], Some("rdb")),
        (1_700_000_400, &["--appendonly", "no"], Some("rdb")),
        (1_700_000_600, &[], Some("aof")),
        (1_700_000_600, &["--appendonly", "yes"], Some("aof")),
        (1_700_000_600, &["--appendonly", "no"], None),
    ] {
        let dir = TempDir::new();
        let file = dir.path().join("appendonly.aof");
        put(&file, aof, UNIX_EPOCH + Duration::from_secs(appended_at));
        fs::write(dir.path().join("dump.rdb"), &saved).expect("there is room");
        let Some(expected) = expected else {
            let (port, place) = (free_port().to_string(), dir.path().display().to_string());
            let refused = refusal(&[&["server", "--port", &port, "--dir", &place], flags].concat());
            for part in ["appendonly.aof", "dump.rdb", "Nov 2023", "`appendonly yes`", "move"] {
                assert!(refused.contains(part), "{part}: {refused}");
            }
            continue;
        };
        let node = Node::start(dir.path(), flags);
        assert_eq!(said(&mut node.client(), "GET from"), expected, "{appended_at} {flags:?}");
    }
}

/// A field of a hash ends when Redis has said so, as a key does: what came behind its deadline was meant for the old one, and makes none
/// that never ends. Its deadline may be in a value that was saved, or come by a command.
#[test]
fn fields_end_behind_the_last_command() {
    let dir = TempDir::new();
    let mut file = b"REDIS0012\x18\x05saved".to_vec(); // a hash with deadlines
    file.extend(1000_u64.to_le_bytes());
    file.extend(b"\x01\x01\x01n\x011\xff"); // one field that ended in 1970
    file.extend(crc64(0, &file).to_le_bytes());
    for command in [
        "SELECT 0",
        "HINCRBY saved n 1",
        "HSET set n 1 m 1",
        "HPEXPIREAT set 1000 FIELDS 1 n",
        "HPEXPIREAT set 4102444800000 FIELDS 1 m",
        "HINCRBY set n 1",
    ] {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        encode_command(&words, &mut file);
    }
    fs::write(dir.path().join("appendonly.aof"), &file).expect("there is room");
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_eq!(said(&mut client, "EXISTS saved"), "0");
    assert_eq!(said(&mut client, "HPEXPIRETIME set FIELDS 2 n m"), "[-2 4102444800000]");
}

/// When a Redis has run in the directory after the node, somebody has to say whose data count. A known file with a new
/// date does not keep the node from starting.
#[test]
fn a_redis_that_ran_since_is_noticed() {
    let of_redis = |value: &str| rdb(&[("used-mem", "1000000")], &[("key", value)]);
    let dir = TempDir::new();
    let dump = dir.path().join("dump.rdb");
    let later = |seconds: u64| SystemTime::now() + Duration::from_secs(seconds);
    let holds = |node: &Node, value: &str| assert_eq!(said(&mut node.client(), "GET key"), value);
    put(&dump, &of_redis("first"), later(0));
    let mut node = Node::start(dir.path(), &[]);
    holds(&node, "first");
    assert_eq!(said(&mut node.client(), "SET key ours"), "OK");
    node.kill();
    put(&dump, &of_redis("first"), later(1000));
    node.restart();
    holds(&node, "ours");

    node.kill();
    put(&dump, &of_redis("second"), later(1000));
    for _ in 0..2 {
        let refused = node.refused();
        assert!(refused.contains("--import-redis newer"), "{refused}");
        assert!(refused.contains("--import-redis no"), "{refused}");
    }
    node.restart_once_with(&["--import-redis", "no"]);
    holds(&node, "ours");
    node.kill();
    node.restart();
    holds(&node, "ours"); // it was said once

    node.kill();
    put(&dump, &of_redis("third"), later(2000));
    node.restart_once_with(&["--import-redis", "newer"]);
    holds(&node, "third");
    assert_eq!(said(&mut node.client(), "SET key ours"), "OK");
    node.kill();
    node.restart_once_with(&["--import-redis", "newer"]);
    holds(&node, "ours"); // Redis has not run again
}

/// Commands count on what those before them have made. Where keys are evicted meanwhile the import fails, and says what to do; it does not
/// leave parts of keys behind without a word.
#[test]
fn an_import_by_commands_notices_evictions() {
    const KEYS: usize = 4000;
    let dir = TempDir::new();
    let file = dir.path().join("appendonly.aof");
    let hset = |key: usize, field: &str, value: &str| {
        let words = ["HSET", &format!("h:{key}"), field, value]
            .map(|word| format!("${}\r\n{word}\r\n", word.len()));
        format!("*4\r\n{}", words.concat())
    };
    let large = "x".repeat(1000);
    let lines = (0..KEYS).map(|key| hset(key, "name", &large));
    let lines: Vec<String> = lines.chain((0..KEYS).map(|key| hset(key, "age", "30"))).collect();
    fs::write(&file, lines.concat()).expect("there is room");
    let node = Node::start(
        &dir.path().join("data"),
        &["--maxmemory", "2mb", "--maxmemory-policy", "allkeys-lru"],
    );
    let mut client = node.client();
    let (file, port) = (file.display().to_string(), node.port.to_string());
    let refused = refusal(&["import", &file, "--port", &port]);
    assert!(refused.contains("evicted") && refused.contains("CONFIG SET maxmemory"), "{refused}");
    assert!(refused.contains("--empty-first"), "{refused}");
    assert_eq!(said(&mut client, "CONFIG SET maxmemory 0"), "OK");
    let again = steadfast(&["import", &file, "--port", &port, "--empty-first"]).output();
    let again = again.expect("it runs");
    assert!(again.status.success(), "{}", String::from_utf8_lossy(&again.stderr));
    for key in 0..KEYS {
        assert_eq!(said(&mut client, &format!("HLEN h:{key}")), "2");
    }
}
