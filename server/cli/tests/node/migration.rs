//! Migration from Redis and back, using files written by Redis 7.0.15 (`tests/redis-7.0`). Tests
//! against running Redis servers are in `tests/end_to_end/test_migration.py`.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use steadfast_core::rdb::crc64;
use steadfast_server::resp::encode_command;

use crate::backups::{tar, tar_programs};
use crate::harness::{Node, TempDir, free_port, query, startup_error, steadfast, wait_for};

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/redis-7.0");

/// Returns a fixture with an extra key in database 20. That key cannot be imported, because there
/// are 16 databases by default.
fn fixture_with_unsupported_key(name: &str) -> Vec<u8> {
    let mut file = fs::read(Path::new(FILES).join(name)).expect("the fixture exists");
    if !name.ends_with("rdb") {
        file.extend(
            b"*2\r\n$6\r\nSELECT\r\n$2\r\n20\r\n*3\r\n$3\r\nset\r\n$6\r\nbeyond\r\n$1\r\n1\r\n",
        );
        return file;
    }
    file.truncate(file.len() - 9); // the EOF opcode and the checksum
    file.extend(b"\xfe\x14\x00\x06beyond\x011\xff");
    file.extend(crc64(0, &file).to_le_bytes());
    file
}

/// Writes a `dump.rdb` whose modification time is long before any node started.
fn write_old_dump(dir: &Path) {
    let path = dir.join("dump.rdb");
    fs::write(&path, fixture_with_unsupported_key("all.rdb")).expect("the directory is writable");
    let file = File::options().write(true).open(path).expect("the file exists");
    file.set_modified(UNIX_EPOCH + Duration::from_secs(1_700_000_000))
        .expect("the file is writable");
}

/// Checks that the node has all supported data of the fixtures.
fn assert_fixture_data(node: &Node) {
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
        assert_eq!(query(&mut client, command), expected, "{command}");
    }
}

/// Unsupported data prevents startup unless `--import-redis supported` is given. The node imports
/// only once and keeps Redis's files. Another node can import its export.
#[test]
fn redis_volume_is_imported() {
    for (fixture, name) in [("all.rdb", "dump.rdb"), ("all.aof", "appendonly.aof")] {
        let dir = TempDir::new();
        let old = dir.path().join(name);
        let before = fixture_with_unsupported_key(fixture);
        fs::write(&old, &before).expect("the directory is writable");
        let dir_arg = dir.path().display().to_string();
        let port = free_port().to_string();
        let error = startup_error(&["server", "--port", &port, "--dir", &dir_arg]);
        assert!(error.contains("--import-redis supported"), "{error}");
        assert!(error.contains("beyond"), "{error}");

        let mut node = Node::start(dir.path(), &["--import-redis", "supported"]);
        assert_fixture_data(&node);
        assert_eq!(query(&mut node.client(), "DEL text"), "1");
        node.kill();
        node.restart();
        assert_eq!(
            query(&mut node.client(), "EXISTS text"),
            "0",
            "the file must not be imported again"
        );
        assert_eq!(query(&mut node.client(), "SET text hello"), "OK");
        // A field with a TTL makes the export use an RDB version that needs Redis 7.4 or later.
        let reply = query(&mut node.client(), "HPEXPIREAT hash 4102444800000 FIELDS 1 f");
        assert_eq!(reply, "[1]");
        node.kill();
        let kept = dir.path().join(name.replace(".aof", ".aof.replaced"));
        assert_eq!(fs::read(kept).expect("the file exists"), before);

        let out = dir.path().join("out.rdb").display().to_string();
        let run = |args: &[&str]| {
            let output = steadfast(args).output().expect("the tool runs");
            let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            assert!(output.status.success(), "{args:?}: {stderr}");
        };
        run(&["export", &out, "--dir", &dir_arg]);
        let other = TempDir::new();
        let other = Node::start(other.path(), &[]);
        let _ = other.client();
        run(&["import", &out, "--port", &other.port.to_string()]);
        assert_fixture_data(&other);
        let reply = query(&mut other.client(), "HPEXPIRETIME hash FIELDS 2 f g");
        assert_eq!(reply, "[4102444800000 -1]");
        let again = startup_error(&["import", &out, "--port", &other.port.to_string()]);
        assert!(again.contains("--empty-first"), "{again}");
    }
}

/// Starting on an incomplete data directory changes nothing in it, even if it also has a Redis
/// file. When the missing file is restored, the data is intact.
#[test]
fn incomplete_directory_is_not_mistaken_for_redis_volume() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    assert_eq!(query(&mut node.client(), "SET kept 1"), "OK");
    node.kill();
    write_old_dump(dir.path());
    let (meta, moved) = (dir.path().join("meta"), dir.path().join("away"));
    fs::rename(&meta, &moved).expect("the file exists");
    let dir_arg = dir.path().display().to_string();
    let port = free_port().to_string();
    let error = startup_error(&["server", "--port", &port, "--dir", &dir_arg]);
    assert!(error.contains("dump.rdb"), "{error}");
    let error =
        startup_error(&["server", "--port", &port, "--dir", &dir_arg, "--import-redis", "no"]);
    assert!(error.contains("meta"), "{error}");
    fs::rename(&moved, &meta).expect("the file exists");
    node.restart();
    assert_eq!(query(&mut node.client(), "GET kept"), "1");
}

/// A backup that is unpacked over an interrupted import is kept. If the backup itself was taken
/// during an interrupted import, the import starts over. A stray import marker does not cause any
/// data to be deleted.
#[test]
fn interrupted_import_does_not_delete_restored_backup() {
    let dir = TempDir::new();
    let (data, program) = (dir.path().join("data"), &tar_programs()[0]);
    let (backup, interrupted) =
        (dir.path().join("backup.tar.gz"), dir.path().join("interrupted.tar.gz"));
    let mut node = Node::start(&data, &["--import-redis", "supported"]);
    assert_eq!(query(&mut node.client(), "SET kept 1"), "OK");
    node.kill();
    tar(program, &["czf"], &backup, dir.path());

    fs::remove_dir_all(&data).expect("the directory is removable");
    fs::create_dir(&data).expect("the directory is writable");
    write_old_dump(&data);
    let (dir_arg, port) = (data.display().to_string(), free_port().to_string());
    let error = startup_error(&["server", "--port", &port, "--dir", &dir_arg]);
    assert!(error.contains("--import-redis supported"), "{error}");
    let marker = data.join("import-under-way");
    assert!(marker.exists(), "the import was not interrupted");
    tar(program, &["czf"], &interrupted, dir.path());

    tar(program, &["xzf"], &backup, dir.path());
    node.restart();
    assert_eq!(query(&mut node.client(), "GET kept"), "1");
    assert_eq!(query(&mut node.client(), "DBSIZE"), "1");
    assert!(!marker.exists(), "the next start would delete everything");
    node.kill();

    let other_dir = TempDir::new();
    tar(program, &["xzf"], &interrupted, other_dir.path());
    fs::copy(other_dir.path().join("data/import-under-way"), &marker)
        .expect("the directory is writable");
    let error = node.restart_error();
    assert!(error.contains("npack the backup again"), "{error}");
    fs::remove_file(&marker).expect("the file exists");
    node.restart();
    assert_eq!(query(&mut node.client(), "GET kept"), "1");
    node.kill();

    tar(program, &["xzf"], &interrupted, dir.path());
    node.restart();
    assert_fixture_data(&node);
    assert!(!marker.exists(), "the marker remains after the import");
}

/// An append-only file builds each key with several commands. If a key were evicted during the
/// import, the later commands would recreate only part of it.
#[test]
fn nothing_is_evicted_during_startup_import() {
    const KEYS: usize = 4000;
    let dir = TempDir::new();
    let hset = |key: usize, field: &str, value: &str| {
        let key = format!("h:{key}");
        let args = ["HSET", &key, field, value].map(|arg| format!("${}\r\n{arg}\r\n", arg.len()));
        format!("*4\r\n{}", args.concat())
    };
    let large = "x".repeat(1000);
    let lines = (0..KEYS).map(|key| hset(key, "name", &large));
    let lines: Vec<String> = lines.chain((0..KEYS).map(|key| hset(key, "age", "30"))).collect();
    fs::write(dir.path().join("appendonly.aof"), lines.concat())
        .expect("the directory is writable");
    let node =
        Node::start(dir.path(), &["--maxmemory", "2mb", "--maxmemory-policy", "allkeys-lru"]);
    let mut client = node.client();
    assert_eq!(query(&mut client, "SET later 1"), "OK");
    wait_for("keys are evicted after the import", || {
        let left: usize = query(&mut client, "DBSIZE").parse().ok()?;
        (left < KEYS).then_some(())
    });
    for key in 0..KEYS {
        let fields = query(&mut client, &format!("HLEN h:{key}"));
        assert!(fields == "2" || fields == "0", "h:{key} has {fields} fields");
    }
}

/// Builds an RDB file with the given auxiliary fields and string keys.
pub(crate) fn rdb(aux_fields: &[(&str, &str)], strings: &[(&str, &str)]) -> Vec<u8> {
    let mut file = b"REDIS0011".to_vec();
    let text = |text: &str, file: &mut Vec<u8>| {
        file.push(0x80);
        file.extend((text.len() as u32).to_be_bytes());
        file.extend(text.as_bytes());
    };
    for (opcode, pairs) in [(0xfa, aux_fields), (0, strings)] {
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

/// Writes a file and sets its modification time.
pub(crate) fn write_with_mtime(path: &Path, bytes: &[u8], at: SystemTime) {
    fs::write(path, bytes).expect("the directory is writable");
    let file = File::options().append(true).open(path).expect("the file exists");
    file.set_modified(at).expect("the file is writable");
}

/// The newer of `dump.rdb` and the append-only file is imported, even if Redis would load the other
/// one. The exception is `appendonly no` with a newer append-only file, which prevents startup.
#[test]
fn newer_redis_file_is_imported() {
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
        write_with_mtime(&file, aof, UNIX_EPOCH + Duration::from_secs(appended_at));
        fs::write(dir.path().join("dump.rdb"), &saved).expect("the directory is writable");
        let Some(expected) = expected else {
            let (port, dir_arg) = (free_port().to_string(), dir.path().display().to_string());
            let error =
                startup_error(&[&["server", "--port", &port, "--dir", &dir_arg], flags].concat());
            for part in ["appendonly.aof", "dump.rdb", "Nov 2023", "`appendonly yes`", "move"] {
                assert!(error.contains(part), "{part}: {error}");
            }
            continue;
        };
        let node = Node::start(dir.path(), flags);
        assert_eq!(query(&mut node.client(), "GET from"), expected, "{appended_at} {flags:?}");
    }
}

/// Like keys, hash fields expire only after the whole file is replayed. Otherwise a later command
/// would recreate an expired field without a TTL. The TTL may come from a saved value or from a
/// command.
#[test]
fn hash_fields_expire_after_aof_replay() {
    let dir = TempDir::new();
    let mut file = b"REDIS0012\x18\x05saved".to_vec(); // a hash with field TTLs
    file.extend(1000_u64.to_le_bytes());
    file.extend(b"\x01\x01\x01n\x011\xff"); // one field that expired in 1970
    file.extend(crc64(0, &file).to_le_bytes());
    for command in [
        "SELECT 0",
        "HINCRBY saved n 1",
        "HSET set n 1 m 1",
        "HPEXPIREAT set 1000 FIELDS 1 n",
        "HPEXPIREAT set 4102444800000 FIELDS 1 m",
        "HINCRBY set n 1",
    ] {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        encode_command(&args, &mut file);
    }
    fs::write(dir.path().join("appendonly.aof"), &file).expect("the directory is writable");
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_eq!(query(&mut client, "EXISTS saved"), "0");
    assert_eq!(query(&mut client, "HPEXPIRETIME set FIELDS 2 n m"), "[-2 4102444800000]");
}

/// Only the IDs that make `XADD` idempotent are lost, not the entries.
#[test]
fn idempotent_entries_of_redis_8_are_imported() {
    let (dir, mut file) = (TempDir::new(), Vec::new());
    for command in [
        "XADD s IDMP producer 1 1-0 IDMP value",
        "XADD s KEEPREF MAXLEN = 5 IDMPAUTO producer 2-0 f v",
        "XADD s 3-0 IDMPAUTO value",
        "XCFGSET s IDMP-DURATION 5",
    ] {
        encode_command(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>(), &mut file);
    }
    fs::write(dir.path().join("appendonly.aof"), &file).expect("the directory is writable");
    let node = Node::start(dir.path(), &[]);
    let entries = query(&mut node.client(), "XRANGE s - +").replace('"', "");
    assert_eq!(entries, "[[1-0 [IDMP value]] [2-0 [f v]] [3-0 [IDMPAUTO value]]]");
}

/// If Redis has run in the directory since the node last ran, the operator must choose which data
/// to keep. A known file whose modification time has changed does not prevent startup.
#[test]
fn later_redis_run_is_detected() {
    let redis_dump = |value: &str| rdb(&[("used-mem", "1000000")], &[("key", value)]);
    let dir = TempDir::new();
    let dump = dir.path().join("dump.rdb");
    let later = |seconds: u64| SystemTime::now() + Duration::from_secs(seconds);
    let assert_value =
        |node: &Node, value: &str| assert_eq!(query(&mut node.client(), "GET key"), value);
    write_with_mtime(&dump, &redis_dump("first"), later(0));
    let mut node = Node::start(dir.path(), &[]);
    assert_value(&node, "first");
    assert_eq!(query(&mut node.client(), "SET key ours"), "OK");
    node.kill();
    write_with_mtime(&dump, &redis_dump("first"), later(1000));
    node.restart();
    assert_value(&node, "ours");

    node.kill();
    write_with_mtime(&dump, &redis_dump("second"), later(1000));
    for _ in 0..2 {
        let error = node.restart_error();
        assert!(error.contains("--import-redis newer"), "{error}");
        assert!(error.contains("--import-redis no"), "{error}");
    }
    node.restart_once_with(&["--import-redis", "no"]);
    assert_value(&node, "ours");
    node.kill();
    node.restart();
    assert_value(&node, "ours"); // the choice is remembered

    node.kill();
    write_with_mtime(&dump, &redis_dump("third"), later(2000));
    node.restart_once_with(&["--import-redis", "newer"]);
    assert_value(&node, "third");
    assert_eq!(query(&mut node.client(), "SET key ours"), "OK");
    node.kill();
    node.restart_once_with(&["--import-redis", "newer"]);
    assert_value(&node, "ours"); // Redis has not run again
}

/// Commands in an append-only file depend on earlier ones. If keys are evicted during the import,
/// the import counts them, and leaves no partial key.
#[test]
fn aof_import_reports_evicted_keys_and_leaves_no_part_of_them() {
    const KEYS: usize = 4000;
    let dir = TempDir::new();
    let file = dir.path().join("appendonly.aof");
    let hset = |key: usize, field: &str, value: &str| {
        let args = ["HSET", &format!("h:{key}"), field, value]
            .map(|arg| format!("${}\r\n{arg}\r\n", arg.len()));
        format!("*4\r\n{}", args.concat())
    };
    let large = "x".repeat(1000);
    let lines = (0..KEYS).map(|key| hset(key, "name", &large));
    let lines: Vec<String> = lines.chain((0..KEYS).map(|key| hset(key, "age", "30"))).collect();
    fs::write(&file, lines.concat()).expect("the directory is writable");
    let node = Node::start(
        &dir.path().join("data"),
        &["--maxmemory", "2mb", "--maxmemory-policy", "allkeys-lru"],
    );
    let mut client = node.client();
    let (file, port) = (file.display().to_string(), node.port.to_string());
    let error = startup_error(&["import", &file, "--port", &port, "--evict"]);
    let whole = (0..KEYS).filter(|key| query(&mut client, &format!("HLEN h:{key}")) == "2").count();
    assert_eq!(query(&mut client, "DBSIZE"), whole.to_string());
    assert!(error.contains(&format!("left out {} keys", KEYS - whole)), "{error}");
    assert!(error.contains("--empty-first"), "{error}");
    assert_eq!(query(&mut client, "CONFIG SET maxmemory 0"), "OK");
    let again = steadfast(&["import", &file, "--port", &port, "--empty-first"]).output();
    let again = again.expect("the tool runs");
    assert!(again.status.success(), "{}", String::from_utf8_lossy(&again.stderr));
    for key in 0..KEYS {
        assert_eq!(query(&mut client, &format!("HLEN h:{key}")), "2");
    }
}
