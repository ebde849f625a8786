//! For random data that fills a node, a backup and a restore give equal data, and so do a flush and
//! its undo.

use std::collections::BTreeMap;

use proptest::prelude::*;
use redis::{Cmd, Connection, FromRedisValue, Value, cmd};
use steadfast_core::base::xxh3::xxh3_128;

use crate::harness::{Node, TempDir};
use crate::loader::{connect, tool};

/// A node with a data limit of 25 MiB.
const SMALL: [&str; 2] = ["--memory-limit", "64mb"];
const DATABASES: [u8; 2] = [0, 9];
/// The most data that one command writes or reads, unless one element is larger.
const PAGE_BYTES: usize = 64 << 10;
const EXPIRES_AT: u64 = 4_102_444_800_000;

#[derive(Debug, Clone, Copy)]
enum Kind {
    String,
    List,
    Set,
    Zset,
    Hash,
    HashWithTtl,
    Stream,
    Json,
}

const KINDS: [Kind; 8] = {
    use Kind::{Hash, HashWithTtl, Json, List, Set, Stream, String, Zset};
    [String, List, Set, Zset, Hash, HashWithTtl, Stream, Json]
};

#[derive(Debug, Clone)]
struct Key {
    db: u8,
    elements: usize,
    element_bytes: usize,
    has_ttl: bool,
}

/// Sizes are spread evenly on a logarithmic scale, up to elements of 3 MB and keys of 16 MB.
fn key() -> impl Strategy<Value = Key> {
    (prop::sample::select(&DATABASES), 0.0..21.5, 0.0..1.0, any::<bool>()).prop_map(
        |(db, size, length, has_ttl): (_, f64, f64, _)| {
            let elements = ((24.0 - size).min(14.0) * length).exp2() as usize;
            Key { db, elements, element_bytes: size.exp2() as usize, has_ttl }
        },
    )
}

fn command(name: &str, key: &str) -> Cmd {
    let mut command = Cmd::new();
    command.arg(name.split(' ').collect::<Vec<_>>()).arg(key);
    command
}

/// Sends commands, and returns false if the node has refused one for lack of memory.
fn write(link: &mut Connection, commands: &redis::Pipeline) -> bool {
    let is_full = |error: &redis::RedisError| assert!(error.to_string().contains("OOM"), "{error}");
    commands.exec(link).inspect_err(is_full).is_ok()
}

fn write_key(link: &mut Connection, name: &str, kind: Kind, key: &Key) {
    let elements = if matches!(kind, Kind::Json) { 1 } else { key.elements };
    let numbers: Vec<usize> = (0..elements).collect();
    for page in numbers.chunks((PAGE_BYTES / key.element_bytes).clamp(1, 500)) {
        let mut pipe = redis::pipe();
        pipe.cmd("SELECT").arg(key.db);
        for number in page {
            let text = format!("{number}{}", "x".repeat(key.element_bytes - 1));
            match kind {
                Kind::String => pipe.append(name, text),
                Kind::List => pipe.lpush(name, text),
                Kind::Set => pipe.sadd(name, text),
                Kind::Zset => pipe.zadd(name, text, (number % 7) as f64 / 3.0),
                Kind::HashWithTtl if number % 3 == 0 => pipe.cmd("HSETEX").arg((
                    name,
                    "PXAT",
                    EXPIRES_AT + *number as u64,
                    "FIELDS",
                    1,
                    number,
                    text,
                )),
                Kind::Hash | Kind::HashWithTtl => pipe.hset(name, number, text),
                Kind::Stream => pipe.cmd("XADD").arg((name, number + 1, number % 2, text)),
                Kind::Json => pipe.cmd("JSON.SET").arg((name, "$", format!("[\"{text}\"]"))),
            };
        }
        if !write(link, &pipe) {
            return;
        }
    }
    let mut pipe = redis::pipe();
    pipe.cmd("PING");
    if matches!(kind, Kind::Stream) {
        pipe.cmd("XGROUP").arg(("CREATE", name, "group", 0));
        for (consumer, ids) in numbers.chunks(2500).enumerate() {
            let ids: Vec<_> = ids.iter().map(|number| number + 1).collect();
            pipe.cmd("XCLAIM").arg((name, "group", consumer % 2, 0, ids, "FORCE", "JUSTID"));
        }
    }
    if key.has_ttl {
        pipe.cmd("PEXPIREAT").arg((name, EXPIRES_AT));
    }
    write(link, &pipe);
}

fn ask<T: FromRedisValue>(link: &mut Connection, command: &Cmd) -> T {
    command.query(link).expect("the node answers a read")
}

fn digest(value: &Value) -> u128 {
    match value {
        Value::BulkString(bytes) => xxh3_128(bytes),
        Value::Array(all) => {
            xxh3_128(&all.iter().flat_map(|it| digest(it).to_le_bytes()).collect::<Vec<_>>())
        }
        other => xxh3_128(format!("{other:?}").as_bytes()),
    }
}

/// Returns a digest of the members of a set, or the fields of a hash, in any order.
fn scan(link: &mut Connection, name: &str, is_hash: bool, step: usize) -> u128 {
    let (mut cursor, mut sum) = (0_u64, 0);
    loop {
        let mut scan = command(if is_hash { "HSCAN" } else { "SSCAN" }, name);
        let found: Vec<Vec<u8>>;
        (cursor, found) = ask(link, scan.arg((cursor, "COUNT", step)));
        let mut deadlines = vec![0_i64; found.len()];
        if is_hash && !found.is_empty() {
            let fields: Vec<_> = found.iter().step_by(2).collect();
            deadlines =
                ask(link, command("HPEXPIRETIME", name).arg(("FIELDS", fields.len(), fields)));
        }
        for (entry, deadline) in found.chunks(1 + usize::from(is_hash)).zip(deadlines) {
            sum ^= xxh3_128(&[entry.join(&b' '), deadline.to_le_bytes().into()].concat());
        }
        if cursor == 0 {
            return sum;
        }
    }
}

/// Reads a key in pages, because a full node has no memory for a large reply.
fn read_key(link: &mut Connection, name: &str) -> Vec<u128> {
    let bytes: usize = name.rsplit(':').next().and_then(|it| it.parse().ok()).expect("see `fill`");
    let (kind, step): (String, _) =
        (ask(link, &command("TYPE", name)), PAGE_BYTES / (bytes + 50) + 1);
    let mut found = vec![digest(&ask(link, &command("PEXPIRETIME", name)))];
    let (length, range, step) = match &*kind {
        "string" => ("STRLEN", "GETRANGE", PAGE_BYTES),
        "list" => ("LLEN", "LRANGE", step),
        "zset" => ("ZCARD", "ZRANGE", step),
        "stream" => ("XLEN", "XRANGE", step),
        "set" | "hash" => return vec![found[0], scan(link, name, kind == "hash", step)],
        _ => return vec![found[0], digest(&ask(link, &command("JSON.GET", name)))],
    };
    for start in (0..=ask::<usize>(link, &command(length, name))).step_by(step) {
        let scores = (kind == "zset").then_some("WITHSCORES");
        found.push(digest(&ask(link, command(range, name).arg((start, start + step - 1, scores)))));
    }
    if kind == "stream" {
        for group in ask::<Vec<Value>>(link, &command("XINFO GROUPS", name)) {
            let pending = ask(link, command("XPENDING", name).arg("group"));
            found.extend([digest(&group), digest(&pending)]);
        }
    }
    found
}

fn contents(node: &Node) -> BTreeMap<(u8, String), Vec<u128>> {
    let (link, mut all) = (&mut connect(node), BTreeMap::new());
    for db in DATABASES {
        ask::<()>(link, cmd("SELECT").arg(db));
        for name in ask::<Vec<String>>(link, cmd("KEYS").arg("*")) {
            all.insert((db, name.clone()), read_key(link, &name));
        }
    }
    all
}

/// Writes the keys, and then grows a string until the node refuses it. Each name ends with the size
/// of the key's elements.
fn fill(node: &Node, keys: &[Key]) {
    let link = &mut connect(node);
    for (number, (key, kind)) in keys.iter().zip(KINDS.iter().cycle()).enumerate() {
        write_key(link, &format!("{kind:?}:{number}:{}", key.element_bytes), *kind, key);
    }
    while write(link, redis::pipe().append("rest:1", "r".repeat(PAGE_BYTES))) {}
}

fn assert_equal(node: &Node, expected: &BTreeMap<(u8, String), Vec<u128>>, after: &str) {
    let found = contents(node);
    let differs = found.keys().chain(expected.keys()).find(|it| found.get(it) != expected.get(it));
    assert_eq!(differs, None, "a key differs after the {after}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2, max_shrink_iters: 0, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn restore_and_undo_give_equal_data(keys in prop::collection::vec(key(), 16..64)) {
        let dirs = [TempDir::new(), TempDir::new(), TempDir::new()];
        let [source, target] = [0, 1].map(|at| Node::start(dirs[at].path(), &SMALL));
        fill(&source, &keys);
        let (expected, file) = (contents(&source), dirs[2].path().join("backup.rdb"));

        tool(&source, "backup", &file, 0);
        tool(&target, "restore", &file, 0);
        assert_equal(&target, &expected, "restore");

        ask::<()>(&mut connect(&source), &cmd("FLUSHALL"));
        tool(&source, "restore --to before-flush --missing-only --dir", dirs[0].path(), 0);
        assert_equal(&source, &expected, "undo");
    }
}
