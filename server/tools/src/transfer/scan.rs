//! Reads a server with `SCAN` and `DUMP`, if it sends no snapshot.
//!
//! Hosted services and ACL rules forbid many other commands too, so all of those are optional here.
//! A server buffers the replies of a pipeline, and a full one evicts keys to make room for them.
//! Each pipeline therefore asks for a limited number of bytes.

use std::collections::BTreeMap;
use std::io::{BufRead, Read};
use std::time::{Instant, SystemTime};

use steadfast_core::state::load::KeyUsage;
use steadfast_core::state::settings::DATABASES_MAX;
use steadfast_server::redis_format::{DumpedKey, RdbItem, read_dump};
use steadfast_server::resp::Frame;

use super::merge::MergedFeed;
use super::source::{Source, SourceClient, SourceError};

const SCAN_COUNT: &str = "1000";
/// The most bytes that one pipeline asks for, unless it has a single key.
const PIPELINE_BYTES_MAX: u64 = 1 << 20;
/// The size that is assumed for a key if the source refuses MEMORY USAGE.
const ASSUMED_KEY_BYTES: u64 = 32 << 10;
/// The longest line that can announce a string.
const HEADER_BYTES_MAX: u64 = 32;
const IDLE_TIME: &str = "IDLETIME";
const FREQUENCY: &str = "FREQ";
/// The commands that list what a scan cannot copy, and the names of those things.
const DEFINITIONS: [(&[&str], &str); 3] = [
    (&["FT._LIST"], "the definitions of search indexes"),
    (&["QUEUE", "LIST"], "queue rules and pending jobs"),
    (&["FEED", "LIST"], "the definitions of feeds"),
];

/// The databases of a server.
pub(super) struct Databases {
    /// The number of keys in database 0 and in each other one that may have any. `None` if unknown.
    keys: BTreeMap<u64, Option<u64>>,
    /// The reason why there may be further databases.
    denied: Option<SourceError>,
}

impl Databases {
    pub(super) fn query(source: &Source) -> Result<Self, SourceError> {
        let mut client = source.connect()?;
        let mut keys = BTreeMap::from([(0, Some(0))]);
        let counts = client.info("keyspace")?.unwrap_or_default().key_counts();
        if !counts.is_empty() {
            keys.extend(counts.into_iter().map(|(db, count)| (db, Some(count))));
            return Ok(Self { keys, denied: None });
        }
        for db in 0..=DATABASES_MAX as u64 {
            match select(&mut client, db) {
                Err(error @ SourceError::Refused { .. }) => {
                    return Ok(Self { keys, denied: Some(error).filter(SourceError::is_denied) });
                }
                selected => selected?,
            }
            let count = client.call_if_allowed(&["DBSIZE"])?.as_ref().and_then(unsigned);
            if count != Some(0) {
                keys.insert(db, count);
            }
        }
        Ok(Self { keys, denied: None })
    }

    /// Returns the number of keys in all databases, if it is known.
    pub(super) fn total_keys(&self) -> Option<u64> {
        self.keys.values().copied().sum()
    }
}

/// Passes the keys and the function libraries of `source` to `feed`. Returns descriptions of the
/// data that the user is not allowed to read. `started` is when the import began.
pub(super) fn scan(
    source: &Source,
    feed: &mut MergedFeed<'_>,
    started: Instant,
) -> Result<Vec<String>, SourceError> {
    let Databases { keys, denied } = Databases::query(source)?;
    let mut unread = Vec::from_iter(denied.map(|error| format!("any other databases ({error})")));
    let mut scanner = Scanner { client: source.connect()?, feed, db: 0, support: None, started };
    // DUMP would count as a use, and a repeated import would find the order of this scan.
    scanner.client.call_if_allowed(&["CLIENT", "NO-TOUCH", "ON"])?;
    // Keys come first, so that the target is unchanged if the source refuses SCAN or DUMP.
    for db in keys.into_keys() {
        scanner.copy_database(db)?;
    }
    match scanner.copy_libraries() {
        Err(error) if error.is_denied() => unread.push(format!("any function libraries ({error})")),
        Err(error @ SourceError::Refused { .. }) => {
            scanner
                .feed
                .push_item(RdbItem::Skipped(format!("any function libraries ({error})")))?;
        }
        copied => copied?,
    }
    let mut client = source.connect()?; // search works only in database 0
    for (command, name) in DEFINITIONS {
        if client.call_if_allowed(command)?.is_some_and(|reply| !reply.list().is_empty()) {
            match command[0] {
                "QUEUE" => unread.push(name.to_owned()), // jobs are data
                _ => feed.push_item(RdbItem::Skipped(name.to_owned()))?,
            }
        }
    }
    Ok(unread)
}

/// Which of the optional commands the source accepts.
#[derive(Clone, Copy)]
struct Support {
    memory_usage: bool,
    /// PEXPIRETIME needs Redis 7.
    expire_time: bool,
    /// The subcommand of OBJECT that tells how a key is used. It depends on the eviction policy.
    usage: Option<&'static str>,
}

struct Scanner<'a, 'b> {
    client: SourceClient,
    feed: &'a mut MergedFeed<'b>,
    db: u64,
    /// `None` until there is a key to try the commands on.
    support: Option<Support>,
    started: Instant,
}

impl Scanner<'_, '_> {
    fn copy_database(&mut self, db: u64) -> Result<(), SourceError> {
        select(&mut self.client, db)?;
        self.db = db;
        let mut cursor = "0".to_owned();
        loop {
            let reply = self.client.call(&["SCAN", &cursor, "COUNT", SCAN_COUNT])?;
            let [next, Frame::Array(keys)] = reply.list() else {
                return Err(SourceError::unexpected_reply("SCAN"));
            };
            self.copy_page(&keys.iter().filter_map(Frame::text).collect::<Vec<_>>())?;
            cursor = next.lossy_text();
            if cursor == "0" {
                return Ok(());
            }
        }
    }

    fn copy_page(&mut self, keys: &[&[u8]]) -> Result<(), SourceError> {
        let Some(first) = keys.first() else { return Ok(()) };
        let support = self.support(first)?;
        let mut sizes = vec![ASSUMED_KEY_BYTES; keys.len()];
        if support.memory_usage {
            self.client.send(keys.iter().map(|key| [&b"MEMORY"[..], b"USAGE", key]))?;
            for size in &mut sizes {
                *size = unsigned(&self.client.receive("MEMORY USAGE")?).unwrap_or(*size);
            }
        }
        let (mut start, mut bytes) = (0, 0);
        for (at, size) in sizes.into_iter().enumerate() {
            if bytes + size > PIPELINE_BYTES_MAX {
                self.copy_keys(&keys[start..at], support)?;
                (start, bytes) = (at, 0);
            }
            bytes += size;
        }
        self.copy_keys(&keys[start..], support)?;
        self.feed.flush()
    }

    fn support(&mut self, key: &[u8]) -> Result<Support, SourceError> {
        if let Some(support) = self.support {
            return Ok(support);
        }
        let mut allows = |args: &[&[u8]]| self.client.call_if_allowed(args).map(|it| it.is_some());
        let memory_usage = allows(&[b"MEMORY", b"USAGE", key])?;
        let expire_time = allows(&[b"PEXPIRETIME", key])?;
        let mut usage = None;
        for name in [IDLE_TIME, FREQUENCY] {
            if usage.is_none() && allows(&[b"OBJECT", name.as_bytes(), key])? {
                usage = Some(name);
            }
        }
        Ok(*self.support.insert(Support { memory_usage, expire_time, usage }))
    }

    /// Reads keys in one pipeline. Leaves out those that have been deleted since SCAN listed them.
    fn copy_keys(&mut self, keys: &[&[u8]], support: Support) -> Result<(), SourceError> {
        let usages = self.usages(keys, support)?;
        let (expiry_command, base_ms) = if support.expire_time {
            ("PEXPIRETIME", 0)
        } else {
            ("PTTL", SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64)
        };
        let names = [expiry_command.as_bytes(), b"DUMP"];
        self.client.send(keys.iter().flat_map(|key| names.map(|name| [name, key])))?;
        for (key, usage) in keys.iter().zip(usages) {
            let Frame::Int(expiry) = self.client.receive(expiry_command)? else {
                return Err(SourceError::unexpected_reply(expiry_command));
            };
            let Some(bytes) = self.payload_length(key)? else { continue };
            let expires_at = u64::try_from(expiry).ok().map(|ms| base_ms + ms);
            let input = self.client.raw();
            // A key that was created between the two commands has an unknown expiry time.
            let push = |item| if expiry == -2 { Ok(()) } else { self.feed.push_item(item) };
            read_dump(DumpedKey { db: self.db, key, expires_at, usage }, input, bytes, push)?;
            input.read_exact(&mut [0; 2])?; // CRLF
        }
        Ok(())
    }

    /// Asks how recently or how often each key was used.
    fn usages(
        &mut self,
        keys: &[&[u8]],
        support: Support,
    ) -> Result<Vec<Option<KeyUsage>>, SourceError> {
        let Some(name) = support.usage else { return Ok(vec![None; keys.len()]) };
        self.client.send(keys.iter().map(|key| [b"OBJECT", name.as_bytes(), key]))?;
        // The target adds the time since the start of the load, as for the keys of a file.
        let elapsed = self.started.elapsed().as_secs();
        let usage = |number: u64| match name {
            IDLE_TIME => KeyUsage::Idle(number.saturating_sub(elapsed)),
            _ => KeyUsage::Frequency(number.try_into().unwrap_or(u8::MAX)),
        };
        let receive = |_| match self.client.receive("OBJECT") {
            Err(SourceError::Refused { .. }) => Ok(None), // the policy may have changed
            reply => Ok(unsigned(&reply?).map(usage)),
        };
        keys.iter().map(receive).collect()
    }

    /// Reads the first line of a reply to DUMP. Returns `None` if the key does not exist.
    fn payload_length(&mut self, key: &[u8]) -> Result<Option<u64>, SourceError> {
        if !self.client.raw().fill_buf()?.starts_with(b"$") {
            self.client.receive(&format!("DUMP {:.60}", key.escape_ascii().to_string()))?;
            return Err(SourceError::unexpected_reply("DUMP"));
        }
        let mut line = String::new();
        self.client.raw().take(HEADER_BYTES_MAX).read_line(&mut line)?;
        match line[1..].trim_end() {
            "-1" => Ok(None),
            bytes => bytes.parse().map(Some).map_err(|_| SourceError::unexpected_reply("DUMP")),
        }
    }

    fn copy_libraries(&mut self) -> Result<(), SourceError> {
        for library in self.client.call(&["FUNCTION", "LIST", "WITHCODE"])?.list() {
            let mut fields = library.list().as_chunks::<2>().0.iter();
            let field = fields.find(|[name, _]| name.text() == Some(b"library_code"));
            let code = field.and_then(|[_, code]| code.text());
            let code = code.ok_or_else(|| SourceError::unexpected_reply("FUNCTION LIST"))?;
            self.feed.push_item(RdbItem::Library(code.to_vec()))?;
        }
        Ok(())
    }
}

/// Selects the next database of a connection that visits them in ascending order. Database 0 then
/// needs no command, which matters to servers that refuse SELECT.
fn select(client: &mut SourceClient, db: u64) -> Result<(), SourceError> {
    if db > 0 {
        client.call(&["SELECT", &db.to_string()])?;
    }
    Ok(())
}

fn unsigned(reply: &Frame) -> Option<u64> {
    if let Frame::Int(number) = reply { u64::try_from(*number).ok() } else { None }
}
