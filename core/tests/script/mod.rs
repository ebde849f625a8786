//! Parses the commands of golden scripts and formats their replies. Shared by `golden.rs`, which
//! runs the scripts on the state machine, and `differential.rs`, which runs them on a real Redis.

#![allow(dead_code, unreachable_pub)] // each test crate uses only part of this module

use std::fs;
use std::path::{Path, PathBuf};

use steadfast_core::base::number::print_double;
use steadfast_core::base::reply::Reply;
use steadfast_core::script::sha1_hex;

/// Returns the directory of the scripts. It has one subdirectory per command group.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts")
}

/// Returns the paths of all scripts, sorted.
pub fn scripts() -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for family in fs::read_dir(root()).expect("the scripts are part of the repository").flatten() {
        if family.file_name() == ".DS_Store" {
            continue; // written by macOS
        }
        let files = fs::read_dir(family.path())
            .expect("each command group should be a directory")
            .flatten();
        paths.extend(
            files
                .map(|file| file.path())
                .filter(|path| path.extension().is_some_and(|e| e == "golden")),
        );
    }
    paths.sort();
    assert!(!paths.is_empty());
    paths
}

/// Splits a line into arguments, as redis-cli does. Double quotes support the escapes `\n`, `\r`,
/// `\t`, `\\`, `\"` and `\xHH`, and single quotes support none. An unquoted `@x.lua` expands to the
/// contents of that file, and `#x.lua` to its SHA-1.
pub fn split(line: &str) -> Vec<Vec<u8>> {
    let (mut args, mut bytes) = (Vec::new(), line.bytes().peekable());
    loop {
        while bytes.next_if_eq(&b' ').is_some() {}
        if bytes.peek().is_none() {
            return args;
        }
        let mut arg = Vec::new();
        if bytes.next_if_eq(&b'"').is_some() {
            loop {
                match bytes.next().expect("unterminated quote") {
                    b'"' => break,
                    b'\\' => arg.push(match bytes.next().expect("incomplete escape") {
                        b'n' => b'\n',
                        b'r' => b'\r',
                        b't' => b'\t',
                        b'x' => {
                            let mut digit = || {
                                let byte = bytes.next().expect("\\x needs two digits");
                                (byte as char).to_digit(16).expect("\\x needs hex digits") as u8
                            };
                            digit() << 4 | digit()
                        }
                        other => other,
                    }),
                    other => arg.push(other),
                }
            }
        } else if bytes.next_if_eq(&b'\'').is_some() {
            arg.extend(std::iter::from_fn(|| bytes.next_if(|byte| *byte != b'\'')));
            bytes.next().expect("unterminated quote");
        } else {
            while let Some(byte) = bytes.next_if(|byte| *byte != b' ') {
                arg.push(byte);
            }
            arg = lua_file(&arg).unwrap_or(arg);
        }
        args.push(arg);
    }
}

/// Expands `@x.lua` or `#x.lua`. Returns `None` for any other argument.
fn lua_file(arg: &[u8]) -> Option<Vec<u8>> {
    let (kind, name) = std::str::from_utf8(arg).ok()?.split_at_checked(1)?;
    if !["@", "#"].contains(&kind) || Path::new(name).extension() != Some("lua".as_ref()) {
        return None;
    }
    let body = fs::read(root().join("scripting").join(name)).expect("failed to read the Lua file");
    Some(if kind == "@" { body } else { sha1_hex(&body).to_vec() })
}

/// Expands each `{*count text}` to `count` copies of `text`, so that scripts can use long values.
pub fn expand_repeats(line: &str) -> String {
    let (mut out, mut rest) = (String::new(), line);
    while let Some((before, after)) = rest.split_once("{*") {
        let (inside, tail) = after.split_once('}').expect("unterminated {*count text}");
        let (count, text) = inside.split_once(' ').expect("{*count text} needs a count and a text");
        out.push_str(before);
        out.push_str(&text.repeat(count.parse().expect("the count should be a number")));
        rest = tail;
    }
    out + rest
}

/// Quotes a bulk string as redis-cli does. Long strings are truncated.
pub fn quote(bytes: &[u8]) -> String {
    if bytes.len() > 120 {
        return format!("{}… {} bytes", quote(&bytes[..20]), bytes.len());
    }
    format!("\"{}\"", bytes.escape_ascii())
}

/// Commands whose replies have no guaranteed order.
const UNORDERED: [&str; 12] = [
    "HGETALL", "HKEYS", "HSCAN", "HVALS", "KEYS", "SCAN", "SDIFF", "SINTER", "SMEMBERS", "SSCAN",
    "SUNION", "ZSCAN",
];
/// Commands whose replies depend on the random seed.
const RANDOM: [&str; 5] = ["HRANDFIELD", "RANDOMKEY", "SPOP", "SRANDMEMBER", "ZRANDMEMBER"];

fn is_one_of(names: &[&str], name: &[u8]) -> bool {
    names.iter().any(|candidate| name.eq_ignore_ascii_case(candidate.as_bytes()))
}

/// Returns whether the command's reply has no guaranteed order. Scripts show such replies sorted.
pub fn is_unordered(argv: &[Vec<u8>]) -> bool {
    argv.first().is_some_and(|name| is_one_of(&UNORDERED, name) || is_random(name))
}

/// Returns whether the command's reply is random, so that two calls may differ.
pub fn is_random(name: &[u8]) -> bool {
    is_one_of(&RANDOM, name)
}

/// A reply, with only the distinctions that RESP2 makes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resp2Reply {
    Simple(Vec<u8>),
    Error(Vec<u8>),
    Int(i64),
    Bulk(Vec<u8>),
    Nil,
    NilArray,
    Array(Vec<Self>),
    /// Consecutive replies to one command, such as SUBSCRIBE with several channels.
    Several(Vec<Self>),
}

impl Resp2Reply {
    /// Converts a reply of the state machine.
    pub fn from_reply(reply: &Reply<'_>) -> Self {
        let all = |items: &[Reply<'_>]| items.iter().map(Self::from_reply).collect();
        match reply {
            Reply::Ok => Self::Simple(b"OK".to_vec()),
            Reply::Status(text) => Self::Simple(text.to_vec()),
            Reply::Int(number) => Self::Int(*number),
            Reply::Bool(flag) => Self::Int(i64::from(*flag)),
            Reply::Bulk(bytes)
            | Reply::Verbatim(bytes)
            | Reply::VerbatimAs(_, bytes)
            | Reply::BigNumber(bytes)
            | Reply::Decimal(bytes) => Self::Bulk(bytes.to_vec()),
            Reply::Compressed(_) => Self::from_reply(&reply.clone().into_owned()),
            Reply::ByProtocol(both) => Self::from_reply(&both[0]),
            Reply::Nil => Self::Nil,
            Reply::NilArray => Self::NilArray,
            Reply::Several(items) => Self::Several(all(items)),
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => Self::Array(all(items)),
            Reply::Sections(pairs) => Self::Array(
                pairs
                    .iter()
                    .map(|(key, it)| Self::Array(vec![Self::from_reply(key), Self::from_reply(it)]))
                    .collect(),
            ),
            Reply::Map(pairs) | Reply::Pairs(pairs) => Self::Array(
                pairs
                    .iter()
                    .flat_map(|(key, value)| [Self::from_reply(key), Self::from_reply(value)])
                    .collect(),
            ),
            Reply::Double(number) => Self::Bulk(print_double(*number).into_bytes()),
            Reply::Error(error) => Self::Error(error.text().to_vec()),
        }
    }

    /// Formats the reply as it appears in golden scripts.
    pub fn show(&self) -> String {
        match self {
            Self::Simple(text) => String::from_utf8_lossy(text).into_owned(),
            Self::Error(text) => format!("(error) {}", String::from_utf8_lossy(text)),
            Self::Int(number) => number.to_string(),
            Self::Bulk(bytes) => quote(bytes),
            Self::Nil => "nil".to_owned(),
            Self::NilArray => "nil array".to_owned(),
            Self::Several(items) => items.iter().map(Self::show).collect::<Vec<_>>().join(" then "),
            Self::Array(items) => {
                format!("[{}]", items.iter().map(Self::show).collect::<Vec<_>>().join(", "))
            }
        }
    }

    /// Sorts every array in the reply, recursively. A scan's cursor stays first.
    pub fn sorted(self) -> Self {
        let Self::Array(items) = self else { return self };
        let is_scan = matches!(items.as_slice(), [Self::Bulk(_), Self::Array(_)]);
        let mut items: Vec<Self> = items.into_iter().map(Self::sorted).collect();
        if !is_scan {
            items.sort();
        }
        Self::Array(items)
    }
}
