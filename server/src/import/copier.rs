//! Writes what was read into a node: values by RESTORE, commands as they are. What there is not here is left out and counted, before it is
//! sent: inside a transaction it would take the others along.

use std::time::{Duration, SystemTime};

use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::state::settings::DATABASES_MAX;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::sleep;

use super::ImportError;
use super::expiry::{PAYLOAD_BYTES_MAX, PUT_OFF_MS, put_off, put_off_in};
use super::feed::Step;
use super::metadata::Shared;
use super::report::Tally;
use super::target::{Target, shortened};
use crate::commands::find;
use crate::redis_format::{Entry, Item, Kind, Usage, convert_payload};

const ASK_AGAIN: Duration = Duration::from_millis(20);
/// What a node says that has no password.
const NO_PASSWORD: &str = "without any password configured";
/// What WAITAOF says on a node without persistence.
const NO_PERSISTENCE: &str = "appendonly is disabled";
/// Keys that are asked for at once when deadlines are put back.
const KEYS_AT_ONCE: &[u8] = b"1000";

/// What becomes of what a node holds before anything is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Before {
    /// Nothing may be there.
    MustBeEmpty,
    /// It goes.
    Emptied,
    /// It stays, but for keys that come again.
    Kept,
}

/// What becomes of deadlines until the last command has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Deadlines {
    /// No commands come.
    Stay,
    PutOff,
    /// Some are of fields of hashes.
    PutOffInHashes,
}

/// Writes imported keys and commands to a node, and counts the data that it has to omit.
pub struct Copier<S> {
    /// The connection to the node.
    pub target: Target<S>,
    /// Counts of the imported and the omitted data.
    pub tally: Tally,
    /// What a backup holds beside keys, if that is wanted.
    pub shared: Option<Shared>,
    deadlines: Deadlines,
    /// The databases that are flushed as soon as there is something to take the place of their keys.
    to_flush: Vec<u64>,
    /// Keys that the node had evicted before.
    evicted: u64,
    /// The database that the source has selected, and the one that the target has.
    db: u64,
    selected: u64,
    /// The number of databases that the target has.
    databases: u64,
    in_multi: bool,
}

impl<S: AsyncRead + AsyncWrite> Copier<S> {
    /// Writes to the node behind `stream`. With `puts_off`, expiry times are postponed until `finish`.
    pub fn new(stream: S, puts_off: bool) -> Self {
        Self {
            target: Target::new(stream),
            tally: Tally::default(),
            shared: None,
            deadlines: if puts_off { Deadlines::PutOff } else { Deadlines::Stay },
            to_flush: Vec::new(),
            evicted: 0,
            db: 0,
            selected: 0,
            databases: 0,
            in_multi: false,
        }
    }

    async fn ask(&mut self, words: &[&[u8]]) -> Result<Reply<'static>, ImportError> {
        let mut replies = self.target.ask(&[words.to_vec()], &mut self.tally).await?;
        Ok(replies.pop().expect("the target has waited for one reply to each command"))
    }

    /// The same where only one answer is right.
    async fn ask_ok(&mut self, words: &[&[u8]]) -> Result<(), ImportError> {
        match self.ask(words).await? {
            Reply::Error(error) => Err(ImportError::Refused {
                command: words[0].escape_ascii().to_string(),
                error: String::from_utf8_lossy(error.text()).into_owned(),
            }),
            _ => Ok(()),
        }
    }

    /// Waits until the node serves: it may have just been started.
    pub async fn wait_for_service(&mut self) -> Result<(), ImportError> {
        while let Reply::Error(error) = self.ask(&[b"PING"]).await?
            && error.text().starts_with(b"LOADING")
        {
            sleep(ASK_AGAIN).await;
        }
        Ok(())
    }

    /// Says who writes. A node without a password takes any, which may stand in the environment for others.
    pub async fn authenticate(&mut self, user: &str, password: &str) -> Result<(), ImportError> {
        loop {
            let done = match user {
                "" => self.ask_ok(&[b"AUTH", password.as_bytes()]).await,
                user => self.ask_ok(&[b"AUTH", user.as_bytes(), password.as_bytes()]).await,
            };
            match done {
                Err(ImportError::Refused { error, .. }) if error.starts_with("LOADING") => {
                    sleep(ASK_AGAIN).await;
                }
                Err(ImportError::Refused { error, .. }) if error.contains(NO_PASSWORD) => {
                    return Ok(());
                }
                done => return done,
            }
        }
    }

    /// Whether the user `default` has a password on the target. It is assumed to have one if the target does not say.
    pub async fn has_default_password(&mut self) -> Result<bool, ImportError> {
        let Reply::Array(fields) = self.ask(&[b"ACL", b"GETUSER", b"default"]).await? else {
            return Ok(true);
        };
        let none = [Reply::bulk_owned("passwords"), Reply::Array(Vec::new())];
        Ok(!fields.as_chunks::<2>().0.contains(&none))
    }

    /// Sees to it that what is written meets what was expected.
    pub async fn begin(&mut self, before: Before) -> Result<(), ImportError> {
        self.evicted = self.evicted_keys().await?;
        self.databases = self.count_databases().await?;
        if before == Before::Kept {
            return Ok(());
        }
        let mut keys = 0;
        for db in 0..self.databases {
            let size = self.size_of(db).await?;
            keys += size;
            if size > 0 {
                self.to_flush.push(db);
            }
        }
        if keys > 0 && before == Before::MustBeEmpty {
            return Err(ImportError::NotEmpty(keys));
        }
        Ok(())
    }

    async fn empty(&mut self) -> Result<(), ImportError> {
        if !self.to_flush.is_empty() {
            // With `save` rules, FLUSHALL would overwrite the node's dump.rdb, which may be the file that is being restored.
            for db in std::mem::take(&mut self.to_flush) {
                self.ask_ok(&[b"SELECT", db.to_string().as_bytes()]).await?;
                self.selected = db;
                self.ask_ok(&[b"FLUSHDB"]).await?;
            }
            self.ask_ok(&[b"FUNCTION", b"FLUSH"]).await?;
            self.tally.has_emptied = true;
        }
        Ok(())
    }

    async fn evicted_keys(&mut self) -> Result<u64, ImportError> {
        let (Reply::Bulk(text) | Reply::Verbatim(text)) = self.ask(&[b"INFO", b"stats"]).await?
        else {
            return Err(ImportError::NoEvictionCount);
        };
        let text = String::from_utf8_lossy(&text);
        let number = text.lines().find_map(|line| line.strip_prefix("evicted_keys:"));
        number.and_then(|number| number.parse().ok()).ok_or(ImportError::NoEvictionCount)
    }

    /// Sees what the node has evicted meanwhile. Where commands come, that ends all: the next one makes the key anew, with a part of what
    /// it held, and nobody could tell.
    pub async fn look_at_evictions(&mut self) -> Result<(), ImportError> {
        if self.in_multi {
            return Ok(()); // the question would be a part of the transaction
        }
        let evicted = self.evicted_keys().await?.saturating_sub(self.evicted);
        self.tally.evicted = evicted;
        if evicted == 0 || !self.puts_off() {
            return Ok(());
        }
        Err(ImportError::Evicted(evicted))
    }

    /// Finds the target's number of databases by a binary search with SELECT, because the user may not be allowed to run CONFIG GET.
    async fn count_databases(&mut self) -> Result<u64, ImportError> {
        let (mut present, mut absent) = (0, DATABASES_MAX as u64);
        while absent - present > 1 {
            let db = u64::midpoint(present, absent);
            match self.ask_ok(&[b"SELECT", db.to_string().as_bytes()]).await {
                Ok(()) => present = db,
                Err(ImportError::Refused { error, .. })
                    if error.contains("DB index is out of range") =>
                {
                    absent = db;
                }
                Err(why) => return Err(why),
            }
        }
        self.ask_ok(&[b"SELECT", self.selected.to_string().as_bytes()]).await?;
        Ok(absent)
    }

    /// Gives the target at least as many databases as a backup had, before its keys arrive.
    async fn raise_databases(&mut self, count: &[u8]) -> Result<(), ImportError> {
        if parse_int(count).is_some_and(|count| count > self.databases as i64) {
            self.ask_ok(&[b"CONFIG", b"SET", b"databases", count]).await?;
            self.databases = self.count_databases().await?;
        }
        Ok(())
    }

    fn beyond_databases(&self, what: &str) -> String {
        format!("{what} beyond database {} (raise the setting `databases`)", self.databases - 1)
    }

    async fn size_of(&mut self, db: u64) -> Result<i64, ImportError> {
        self.ask_ok(&[b"SELECT", db.to_string().as_bytes()]).await?;
        self.selected = db;
        match self.ask(&[b"DBSIZE"]).await? {
            Reply::Int(keys) => Ok(keys),
            other => Err(ImportError::NoKeyCount(format!("{other:?}"))),
        }
    }

    /// Does one thing.
    pub async fn take(&mut self, step: Step) -> Result<(), ImportError> {
        self.empty().await?;
        match step {
            Step::Item(Item::Key(entry)) => self.restore(entry).await,
            Step::Item(Item::Foreign { db, key, kind }) => {
                let what = match kind {
                    Kind::Known => return Ok(()),
                    Kind::Module(name) => format!("values of the module type {name}"),
                    Kind::Array => "values of the type array".to_owned(),
                };
                self.tally.leave_out(what, &format!("{} in database {db}", shortened(&key)));
                Ok(())
            }
            Step::Item(Item::Library(text)) => {
                self.tally.libraries += 1;
                let words: [&[u8]; 4] = [b"FUNCTION", b"LOAD", b"REPLACE", &text];
                self.target.send(&words, &mut self.tally).await
            }
            Step::Item(Item::Skipped(what)) => {
                self.tally.skipped.insert(what);
                Ok(())
            }
            Step::Item(Item::FencingToken(token)) => {
                self.target.send(&[b"FENCEFLOOR", &token], &mut self.tally).await
            }
            Step::Item(Item::Setting(text)) => {
                let Some(shared) = &mut self.shared else {
                    self.tally.left_alone += 1;
                    return Ok(());
                };
                let Some(space) = text.iter().position(|byte| *byte == b' ') else {
                    self.tally.leave_out("settings without a value".to_owned(), &shortened(&text));
                    return Ok(());
                };
                let (name, value) = (&text[..space], &text[space + 1..]);
                if name == b"databases" {
                    return self.raise_databases(value).await;
                }
                match shared.take_setting(name, value) {
                    Some(words) => self.target.send(&words, &mut self.tally).await,
                    None => Ok(()),
                }
            }
            Step::Item(Item::User(line)) => {
                match &mut self.shared {
                    Some(shared) => shared.take_user(&line),
                    None => self.tally.left_alone += 1,
                }
                Ok(())
            }
            Step::Command(words, until) => {
                self.command(words).await?;
                self.target.reached(until);
                Ok(())
            }
            Step::Copied(from) => {
                self.target.reached(from);
                Ok(())
            }
            Step::Note(_) => Ok(()),
        }
    }

    fn puts_off(&self) -> bool {
        self.deadlines != Deadlines::Stay
    }

    /// Selects a database; false if there is none of that number.
    async fn select(&mut self, db: u64) -> Result<bool, ImportError> {
        if db >= self.databases {
            return Ok(false);
        }
        if self.selected != db {
            self.target.send(&[b"SELECT", db.to_string().as_bytes()], &mut self.tally).await?;
            self.selected = db;
        }
        Ok(true)
    }

    async fn restore(&mut self, entry: Entry) -> Result<(), ImportError> {
        let Entry { db, key, expires_at, usage, mut payload } = entry;
        let named = format!("{} in database {db}", shortened(&key));
        if payload.len() > PAYLOAD_BYTES_MAX {
            self.tally.leave_out("values of more than 512 MB".to_owned(), &named);
            return Ok(());
        }
        if !self.select(db).await? {
            self.tally.leave_out(self.beyond_databases("keys"), &named);
            return Ok(());
        }
        let later = if self.puts_off() { PUT_OFF_MS } else { 0 };
        if self.puts_off() && put_off_in(&mut payload) {
            self.deadlines = Deadlines::PutOffInHashes;
        }
        // 0 would stand for none, and is long past.
        let ends = expires_at.map_or(0, |at| at.saturating_add(later).max(1)).to_string();
        let mut words: Vec<&[u8]> =
            vec![b"RESTORE", &key, ends.as_bytes(), &payload, b"REPLACE", b"ABSTTL"];
        let (name, number): (&[u8], _) = match usage {
            Some(Usage::Idle(seconds)) => (b"IDLETIME", seconds.to_string()),
            Some(Usage::Frequency(counter)) => (b"FREQ", counter.to_string()),
            None => (b"", String::new()),
        };
        if usage.is_some() {
            words.extend([name, number.as_bytes()]);
        }
        self.tally.keys += 1;
        let has_passed =
            |at| SystemTime::UNIX_EPOCH.elapsed().is_ok_and(|now| now >= Duration::from_millis(at));
        self.tally.expired_keys += u64::from(expires_at.is_some_and(has_passed));
        self.target.send(&words, &mut self.tally).await
    }

    async fn command(&mut self, mut words: Vec<Vec<u8>>) -> Result<(), ImportError> {
        let name = words
            .first()
            .expect("the reader rejects a command without a name")
            .to_ascii_uppercase();
        match &*name {
            b"REPLCONF" => return Ok(()), // between a primary and its replicas
            // Now and then while nothing is written: so this node hears from us as well, and does not end the connection (`timeout`).
            b"PING" => return self.target.send(&[b"PING"], &mut self.tally).await,
            b"SELECT" => {
                let number = words.get(1).and_then(|number| parse_int(number));
                self.db = number.and_then(|db| u64::try_from(db).ok()).unwrap_or(u64::MAX);
                return Ok(());
            }
            b"MULTI" => self.in_multi = true,
            b"EXEC" => self.in_multi = false,
            b"RESTORE" | b"RESTORE-ASKING" => convert_argument(words.get_mut(3)),
            b"FUNCTION" if words.get(1).is_some_and(|it| it.eq_ignore_ascii_case(b"RESTORE")) => {
                convert_argument(words.get_mut(2));
            }
            _ => {}
        }
        let shown = String::from_utf8_lossy(&name).into_owned();
        let argv: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let example = argv.iter().take(2).map(|word| shortened(word)).collect::<Vec<_>>().join(" ");
        if let Err(error) = find(&argv) {
            let text = String::from_utf8_lossy(error.text()).into_owned();
            let why = if text.contains("unknown") { String::new() } else { format!(": {text}") };
            self.tally.leave_out(format!("{shown} commands{why}"), &example);
            return Ok(());
        }
        if !self.select(self.db).await? {
            self.tally.leave_out(self.beyond_databases("commands"), &example);
            return Ok(());
        }
        if self.puts_off() && put_off(&mut words) {
            self.deadlines = Deadlines::PutOffInHashes;
        }
        self.tally.commands += 1;
        self.send_words(&words).await
    }

    /// The last step was taken: puts deadlines back, and answers once all is on the node's disk.
    pub async fn finish(&mut self) -> Result<(), ImportError> {
        self.empty().await?;
        if std::mem::take(&mut self.in_multi) {
            // Its end never came, so nothing of it ever happened.
            self.ask_ok(&[b"DISCARD"]).await?;
        }
        self.target.finish(&mut self.tally).await?;
        self.look_at_evictions().await?;
        if self.puts_off() {
            for db in 0..self.databases {
                if self.size_of(db).await? > 0 {
                    self.put_back().await?;
                    self.put_back_fields().await?;
                }
            }
        }
        let mut rest = self.shared.take().map_or_else(Vec::new, Shared::into_commands);
        let last = rest.pop();
        for words in rest {
            self.send_words(&words).await?;
        }
        self.target.finish(&mut self.tally).await?;
        match self.ask_ok(&[b"WAITAOF", b"1", b"0", b"0"]).await {
            Err(ImportError::Refused { error, .. }) if error.contains(NO_PERSISTENCE) => {
                self.tally.is_in_memory_only = true;
            }
            synced => synced?,
        }
        if let Some(words) = last {
            self.send_words(&words).await?; // who writes may have no right to ask for more behind it
            self.target.finish(&mut self.tally).await?;
        }
        Ok(())
    }

    async fn send_words(&mut self, words: &[Vec<u8>]) -> Result<(), ImportError> {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        self.target.send(&words, &mut self.tally).await
    }

    /// Puts back the deadlines of the database that is selected.
    async fn put_back(&mut self) -> Result<(), ImportError> {
        let mut cursor = b"0".to_vec();
        loop {
            let found = self.ask(&[b"SCAN", &cursor, b"COUNT", KEYS_AT_ONCE]).await?;
            let (next, keys) = scanned(found).ok_or(ImportError::NoKeyList)?;
            let questions: Vec<_> =
                keys.iter().map(|key| vec![&b"PEXPIRETIME"[..], key.as_slice()]).collect();
            let deadlines = self.target.ask(&questions, &mut self.tally).await?;
            for (key, deadline) in keys.iter().zip(deadlines) {
                if let Some(at) = before(&deadline) {
                    let words: [&[u8]; 4] = [b"PEXPIREAT", key, at.as_bytes(), b"XX"];
                    self.target.send(&words, &mut self.tally).await?;
                }
            }
            if next == b"0" {
                return self.target.finish(&mut self.tally).await;
            }
            cursor = next;
        }
    }

    /// The same for fields of hashes, if there are such deadlines. Whole pages of keys are asked for at once: there may be millions.
    async fn put_back_fields(&mut self) -> Result<(), ImportError> {
        let mut cursor = b"0".to_vec();
        while self.deadlines == Deadlines::PutOffInHashes {
            let question: [&[u8]; 6] = [b"SCAN", &cursor, b"COUNT", KEYS_AT_ONCE, b"TYPE", b"hash"];
            let (next, keys) = scanned(self.ask(&question).await?).ok_or(ImportError::NoKeyList)?;
            let mut left: Vec<_> = keys.into_iter().map(|key| (key, b"0".to_vec())).collect();
            while !left.is_empty() {
                left = self.put_back_fields_of(&left).await?;
            }
            if next == b"0" {
                break;
            }
            cursor = next;
        }
        self.target.finish(&mut self.tally).await
    }

    /// Does so for the next fields of these hashes, from their cursors on; answers those that have more.
    async fn put_back_fields_of(&mut self, hashes: &[Hash]) -> Result<Vec<Hash>, ImportError> {
        let questions: Vec<Vec<&[u8]>> = hashes
            .iter()
            .map(|(key, cursor)| {
                vec![b"HSCAN", &key[..], cursor, b"COUNT", KEYS_AT_ONCE, b"NOVALUES"]
            })
            .collect();
        let (mut left, mut found) = (Vec::new(), Vec::new());
        for ((key, _), answer) in
            hashes.iter().zip(self.target.ask(&questions, &mut self.tally).await?)
        {
            let (next, fields) = scanned(answer).ok_or(ImportError::NoKeyList)?;
            if next != b"0" {
                left.push((key.clone(), next));
            }
            if !fields.is_empty() {
                found.push((key, fields.len().to_string(), fields));
            }
        }
        let questions: Vec<Vec<&[u8]>> = found
            .iter()
            .map(|(key, count, fields)| {
                let head: [&[u8]; 4] = [b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()];
                head.into_iter().chain(fields.iter().map(Vec::as_slice)).collect()
            })
            .collect();
        let answers = self.target.ask(&questions, &mut self.tally).await?;
        for ((key, _, fields), answer) in found.iter().zip(answers) {
            let Reply::Array(deadlines) = answer else { return Err(ImportError::NoKeyList) };
            for (field, deadline) in fields.iter().zip(&deadlines) {
                if let Some(at) = before(deadline) {
                    let words: [&[u8]; 6] =
                        [b"HPEXPIREAT", key, at.as_bytes(), b"FIELDS", b"1", field];
                    self.target.send(&words, &mut self.tally).await?;
                }
            }
        }
        Ok(left)
    }
}

/// Converts a payload of Redis 8 or Valkey 9 in a replicated command.
fn convert_argument(payload: Option<&mut Vec<u8>>) {
    if let Some(payload) = payload
        && let Some(converted) = convert_payload(payload)
    {
        *payload = converted;
    }
}

/// A hash whose fields are gone through, and the cursor that they are gone on with.
type Hash = (Vec<u8>, Vec<u8>);

/// What a deadline was that was put off, if it is one.
fn before(put_off: &Reply<'_>) -> Option<String> {
    let Reply::Int(at) = put_off else { return None };
    let at = u64::try_from(*at).ok()?.checked_sub(PUT_OFF_MS)?;
    Some(at.to_string())
}

/// The next cursor and the keys of a reply to SCAN, or the fields of one to HSCAN.
fn scanned(reply: Reply<'static>) -> Option<(Vec<u8>, Vec<Vec<u8>>)> {
    let Reply::Array(parts) = reply else { return None };
    let [Reply::Bulk(cursor), Reply::Array(keys)] = &parts[..] else { return None };
    let key = |key: &Reply<'_>| match key {
        Reply::Bulk(key) => Some(key.to_vec()),
        _ => None,
    };
    Some((cursor.to_vec(), keys.iter().map(key).collect::<Option<_>>()?))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, duplex};

    use super::*;

    /// A target that does not count evictions could lose keys unnoticed, and a setting without a value must not be set to nothing.
    #[test]
    fn missing_values_are_reported() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("it starts");
        runtime.block_on(async {
            let (stream, mut node) = duplex(1024);
            node.write_all(b"$7\r\n# Stats\r\n").await.expect("the pipe has room");
            let mut copier = Copier::new(stream, false);
            assert!(matches!(copier.evicted_keys().await, Err(ImportError::NoEvictionCount)));

            copier.shared = Some(Shared::new(""));
            let setting = Item::Setting(b"evict-protect-keys".to_vec());
            copier.take(Step::Item(setting)).await.expect("nothing is sent");
            assert!(copier.tally.missing().contains("settings without a value"));
        });
    }
}
