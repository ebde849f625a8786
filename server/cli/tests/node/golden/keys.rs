//! Compares all keys of running nodes with a file such as `keys.txt`.
//!
//! The file has one line for each key: its database, name, deadline in Unix seconds or -1, type and
//! value. The files are frozen, so the notation of a value must be the same at every level.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, format_reply, query};

/// A longer value is listed by its length and checksum.
const VALUE_BYTES_MAX: usize = 200;

/// The deadline, and the type and value, of each database and key name.
type Keys = BTreeMap<(String, String), (i64, String)>;

/// Asserts that `node` has exactly the keys in `file`.
pub(super) fn assert_keys(node: &Node, file: &Path) {
    assert_keys_of_shards(&[node], file, 0);
}

/// Asserts that each key in `file` is on exactly one of `shards`, and that there are no other keys.
/// A deadline may be up to `delay_seconds` later than in the file.
pub(super) fn assert_keys_of_shards(shards: &[&Node], file: &Path, delay_seconds: i64) {
    let (expected, mut actual) = (read_keys(file), Keys::new());
    shards.iter().for_each(|node| add_keys(&mut node.client(), &mut actual));
    let names: BTreeSet<_> = expected.keys().chain(actual.keys()).collect();
    let describe_difference = |name| match (expected.get(name), actual.get(name)) {
        (Some((old_deadline, old)), Some((deadline, value)))
            if old == value && (0..=delay_seconds).contains(&(deadline - old_deadline)) =>
        {
            None
        }
        (old, new) => Some(format!("{name:?}: expected {old:?}, found {new:?}")),
    };
    let differences: Vec<_> = names.into_iter().filter_map(describe_difference).collect();
    assert!(differences.is_empty(), "{}:\n{}", file.display(), differences.join("\n"));
}

fn read_keys(file: &Path) -> Keys {
    let parse = |line: &str| {
        let fields: Vec<_> = line.splitn(4, ' ').map(str::to_owned).collect();
        let [db, key, deadline, value] = fields.try_into().expect("a line has four fields");
        ((db, key), (deadline.parse().expect("the deadline is a number"), value))
    };
    fs::read_to_string(file).expect("read file").lines().map(parse).collect()
}

fn add_keys(client: &mut Client, keys: &mut Keys) {
    let info = query(client, "INFO keyspace");
    for (db, _) in info.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':')) {
        assert_eq!(query(client, &format!("SELECT {db}")), "OK");
        for key in elements(client, &["KEYS", "*"]) {
            let deadline = query(client, &format!("EXPIRETIME {key}")).parse().expect("a number");
            let kind = query(client, &format!("TYPE {key}"));
            let value = format!("{kind} {}", abbreviate(read_value(client, &kind, &key)));
            let earlier = keys.insert((db.to_owned(), key.clone()), (deadline, value));
            assert!(earlier.is_none(), "two shards have the key {key}");
        }
    }
}

fn elements(client: &mut Client, argv: &[&str]) -> Vec<String> {
    let Ok(Reply::Array(items)) = client.call(argv) else { panic!("{argv:?} has failed") };
    items.iter().map(format_reply).collect()
}

fn read_value(client: &mut Client, kind: &str, key: &str) -> String {
    let sorted = |mut items: Vec<String>| {
        items.sort();
        format!("[{}]", items.join(" "))
    };
    match kind {
        "string" => query(client, &format!("GET {key}")),
        "list" => query(client, &format!("LRANGE {key} 0 -1")),
        "stream" => query(client, &format!("XRANGE {key} - +")),
        "ReJSON-RL" => query(client, &format!("JSON.GET {key}")),
        "set" => sorted(elements(client, &["SMEMBERS", key])),
        "hash" => {
            let fields = elements(client, &["HGETALL", key]);
            sorted(fields.chunks(2).map(|pair| pair.join("=")).collect())
        }
        "zset" => {
            // The levels print the same score differently.
            let member = |[name, score]: &[String; 2]| {
                format!("{name}={:.16e}", score.parse::<f64>().expect("a score is a number"))
            };
            let members = elements(client, &["ZRANGE", key, "0", "-1", "WITHSCORES"]);
            let members: Vec<_> = members.as_chunks().0.iter().map(member).collect();
            format!("[{}]", members.join(" "))
        }
        _ => panic!("{key} has the type {kind}"),
    }
}

fn abbreviate(value: String) -> String {
    if value.len() <= VALUE_BYTES_MAX && value.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return value;
    }
    format!("({} bytes, CRC {:08x})", value.len(), crc32fast::hash(value.as_bytes()))
}
