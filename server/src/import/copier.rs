//! Writes imported data to a node. Values are sent with RESTORE, and commands are forwarded as they
//! are. Unsupported items are counted but never sent, because inside a transaction they would abort
//! the other commands.

use std::sync::Arc;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::number::parse_int;
use steadfast_core::base::quoting::split_args;
use steadfast_core::base::reply::Reply;
use steadfast_core::state::settings::DATABASES_MAX;
use steadfast_replication::ports::{Clock, LocalBoxFuture, Stream};
use tokio::time::sleep;

use super::ImportError;
use super::expiry::{PAYLOAD_BYTES_MAX, POSTPONE_MS, postpone_in_command, postpone_in_payload};
use super::feed::{Batches, ImportStep};
use super::metadata::BackupMetadata;
use super::report::ImportStats;
use super::target::{Target, display_key};
use crate::commands::find;
use crate::redis_format::{KeyUsage, RdbEntry, RdbItem, RdbValueKind, convert_payload};

/// The interval between progress messages.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Part of the error that AUTH returns on a node without a password.
const NO_PASSWORD: &str = "without any password configured";
/// Part of the error that WAITAOF returns on a node without persistence.
const NO_PERSISTENCE: &str = "appendonly is disabled";
/// Page size of the scans that restore expiry times.
const SCAN_COUNT: &[u8] = b"1000";

/// What to do with any data that is already on the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExistingData {
    /// Fail if the target has any keys.
    MustBeEmpty,
    /// Delete the existing data.
    Flush,
    /// Keep the existing data. Imported keys overwrite keys of the same name.
    Keep,
}

/// How expiry times are handled until the last command has been replayed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ExpiryMode {
    /// The source has no commands to replay, so expiry times are left unchanged.
    Unchanged,
    Postponed,
    /// Expiry times are postponed, including some on hash fields.
    PostponedWithFields,
}

/// Writes imported keys and commands to a node, and counts the data that it has to omit.
pub struct Copier {
    /// The connection to the node.
    pub target: Target,
    /// Counts of the imported and the omitted data.
    pub stats: ImportStats,
    /// The settings and users of a backup, or `None` if they are not restored.
    pub metadata: Option<BackupMetadata>,
    clock: Arc<dyn Clock>,
    /// The FT.CREATE commands to run after the last key.
    indexes: Vec<Vec<Vec<u8>>>,
    expiry_mode: ExpiryMode,
    /// The databases to flush. Flushing is deferred until the first imported data arrives.
    to_flush: Vec<u64>,
    /// The target's count of evicted keys before the import.
    evicted: u64,
    /// The database selected in the source. `selected` is the one selected on the target.
    db: u64,
    selected: u64,
    /// The number of databases that the target has.
    databases: u64,
    in_multi: bool,
}

impl Copier {
    /// Creates a copier that writes to the node at the other end of `stream`. If `postpones_expiry`
    /// is set, expiry times are postponed until `finish`.
    pub fn new(stream: Box<dyn Stream>, clock: Arc<dyn Clock>, postpones_expiry: bool) -> Self {
        Self {
            target: Target::new(stream),
            stats: ImportStats::default(),
            metadata: None,
            clock,
            indexes: Vec::new(),
            expiry_mode: if postpones_expiry {
                ExpiryMode::Postponed
            } else {
                ExpiryMode::Unchanged
            },
            to_flush: Vec::new(),
            evicted: 0,
            db: 0,
            selected: 0,
            databases: 0,
            in_multi: false,
        }
    }

    pub(super) async fn query(&mut self, args: &[&[u8]]) -> Result<Reply<'static>, ImportError> {
        let mut replies = self.target.query(&[args.to_vec()], &mut self.stats).await?;
        Ok(replies.pop().expect("the target returns one reply per command"))
    }

    /// Sends a command and fails if the reply is an error.
    pub(super) async fn query_ok(&mut self, args: &[&[u8]]) -> Result<(), ImportError> {
        match self.query(args).await? {
            Reply::Error(error) => {
                Err(ImportError::refused(args[0].escape_ascii().to_string(), &error))
            }
            _ => Ok(()),
        }
    }

    /// Selects a database on the target, and waits for the reply.
    async fn select_now(&mut self, db: u64) -> Result<(), ImportError> {
        self.query_ok(&[b"SELECT", db.to_string().as_bytes()]).await?;
        self.selected = db;
        Ok(())
    }

    /// Waits until the node has finished loading, in case it has only just started.
    ///
    /// # Errors
    /// The connection fails, or the node requires a login.
    pub async fn wait_until_serving(&mut self) -> Result<(), ImportError> {
        while let Reply::Error(error) = self.query(&[b"PING"]).await? {
            if error.text().starts_with(b"NOAUTH") {
                return Err(ImportError::NoPassword);
            }
            if !error.text().starts_with(b"LOADING") {
                break;
            }
            sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Logs in to the target. Succeeds even if the target has no password, because the given
    /// password may come from an environment variable that is meant for other nodes.
    ///
    /// # Errors
    /// The connection fails, or the node rejects the login.
    pub async fn authenticate(&mut self, user: &str, password: &str) -> Result<(), ImportError> {
        loop {
            let result = match user {
                "" => self.query_ok(&[b"AUTH", password.as_bytes()]).await,
                user => self.query_ok(&[b"AUTH", user.as_bytes(), password.as_bytes()]).await,
            };
            match result {
                Err(ImportError::Refused { error, .. }) if error.starts_with("LOADING") => {
                    sleep(RETRY_DELAY).await;
                }
                Err(ImportError::Refused { error, .. }) if error.contains(NO_PASSWORD) => {
                    return Ok(());
                }
                result => return result,
            }
        }
    }

    /// Returns whether the `default` user has a password on the target. Returns `true` if the
    /// target rejects the query.
    ///
    /// # Errors
    /// The connection fails.
    pub async fn has_default_password(&mut self) -> Result<bool, ImportError> {
        let Reply::Array(fields) = self.query(&[b"ACL", b"GETUSER", b"default"]).await? else {
            return Ok(true);
        };
        let none = [Reply::bulk_owned("passwords"), Reply::Array(Vec::new())];
        Ok(!fields.as_chunks::<2>().0.contains(&none))
    }

    /// Inspects the target before the import, and checks its existing data against the given
    /// policy.
    pub fn begin(&mut self, existing: ExistingData) -> LocalBoxFuture<'_, Result<(), ImportError>> {
        Box::pin(async move {
            self.evicted = self.evicted_keys().await?;
            self.databases = self.count_databases().await?;
            if existing == ExistingData::Keep {
                return Ok(());
            }
            let mut keys = 0;
            for db in 0..self.databases {
                let size = self.count_keys(db).await?;
                keys += size;
                if size > 0 {
                    self.to_flush.push(db);
                }
            }
            if keys > 0 && existing == ExistingData::MustBeEmpty {
                return Err(ImportError::NotEmpty(keys));
            }
            Ok(())
        })
    }

    async fn flush_existing_data(&mut self) -> Result<(), ImportError> {
        if !self.to_flush.is_empty() {
            // With `save` rules, FLUSHALL would overwrite the node's dump.rdb, which may be the
            // file that is being restored.
            for db in std::mem::take(&mut self.to_flush) {
                self.select_now(db).await?;
                self.query_ok(&[b"FLUSHDB"]).await?;
            }
            self.query_ok(&[b"FUNCTION", b"FLUSH"]).await?;
            self.stats.has_flushed = true;
        }
        Ok(())
    }

    async fn evicted_keys(&mut self) -> Result<u64, ImportError> {
        let text = match self.query(&[b"INFO", b"stats"]).await? {
            Reply::Bulk(text) | Reply::Verbatim(text) => text,
            Reply::Error(error) => return Err(ImportError::refused("INFO".to_owned(), &error)),
            _ => return Err(ImportError::NoEvictionCount),
        };
        let text = String::from_utf8_lossy(&text);
        let number = text.lines().find_map(|line| line.strip_prefix("evicted_keys:"));
        number.and_then(|number| number.parse().ok()).ok_or(ImportError::NoEvictionCount)
    }

    /// Returns the ID of the target's cluster, or 0 if the target does not reveal it.
    ///
    /// # Errors
    /// The connection fails.
    pub async fn cluster_id(&mut self) -> Result<u128, ImportError> {
        let Reply::Bulk(info) = self.query(&[b"INFO", b"replication"]).await? else { return Ok(0) };
        let id = |line: &str| u128::from_str_radix(line.strip_prefix("master_replid:")?, 16).ok();
        Ok(String::from_utf8_lossy(&info).lines().find_map(id).unwrap_or(0))
    }

    /// Updates the count of keys that the target has evicted during the import.
    ///
    /// # Errors
    /// A key was evicted while commands are being replayed. A later command could recreate the
    /// key with only part of its contents, and the loss would go unnoticed.
    pub async fn check_evictions(&mut self) -> Result<(), ImportError> {
        if self.in_multi {
            return Ok(()); // the query would become part of the transaction
        }
        let evicted = self.evicted_keys().await?.saturating_sub(self.evicted);
        self.stats.evicted = evicted;
        if evicted == 0 || !self.postpones_expiry() {
            return Ok(());
        }
        Err(ImportError::Evicted(evicted))
    }

    /// Finds the target's number of databases by a binary search with SELECT, because the user may
    /// not be allowed to run CONFIG GET.
    async fn count_databases(&mut self) -> Result<u64, ImportError> {
        let (mut present, mut absent) = (0, DATABASES_MAX as u64);
        while absent - present > 1 {
            let db = u64::midpoint(present, absent);
            match self.query_ok(&[b"SELECT", db.to_string().as_bytes()]).await {
                Ok(()) => present = db,
                Err(ImportError::Refused { error, .. })
                    if error.contains("DB index is out of range") =>
                {
                    absent = db;
                }
                Err(error) => return Err(error),
            }
        }
        self.select_now(self.selected).await?;
        Ok(absent)
    }

    /// Raises the target's `databases` setting to match the backup. This must happen before any
    /// keys are sent.
    async fn raise_databases(&mut self, count: &[u8]) -> Result<(), ImportError> {
        if parse_int(count).is_some_and(|count| count > self.databases as i64) {
            self.query_ok(&[b"CONFIG", b"SET", b"databases", count]).await?;
            self.databases = self.count_databases().await?;
        }
        Ok(())
    }

    /// Returns the number of databases that `begin` has found on the target.
    pub(super) const fn databases(&self) -> u64 {
        self.databases
    }

    fn beyond_databases(&self, description: &str) -> String {
        format!(
            "{description} beyond database {} (raise the setting `databases`)",
            self.databases - 1
        )
    }

    async fn count_keys(&mut self, db: u64) -> Result<i64, ImportError> {
        self.select_now(db).await?;
        match self.query(&[b"DBSIZE"]).await? {
            Reply::Int(keys) => Ok(keys),
            other => Err(ImportError::NoKeyCount(format!("{other:?}"))),
        }
    }

    /// Applies all steps of a source to the target, and finishes the import.
    pub fn copy<'a>(
        &'a mut self,
        mut batches: Batches,
        report_progress: &'a dyn Fn(String),
    ) -> LocalBoxFuture<'a, Result<(), ImportError>> {
        Box::pin(async move {
            let mut last_report = self.clock.monotonic();
            while let Some(batch) = batches.recv().await {
                for step in batch? {
                    if let ImportStep::Notice(text) = &step {
                        report_progress(text.clone());
                    }
                    self.apply_step(step).await?;
                }
                if self.clock.monotonic() >= last_report + PROGRESS_INTERVAL {
                    self.check_evictions().await?;
                    last_report = self.clock.monotonic();
                    let percent = batches.percent_read().map(|it| format!(", {it} % of the input"));
                    report_progress(format!(
                        "{} so far{}",
                        self.stats,
                        percent.unwrap_or_default()
                    ));
                }
            }
            self.finish().await
        })
    }

    /// Applies one step to the target.
    ///
    /// # Errors
    /// The connection fails, or the target refuses a command. Earlier steps stay applied.
    pub async fn apply_step(&mut self, step: ImportStep) -> Result<(), ImportError> {
        self.flush_existing_data().await?;
        match step {
            ImportStep::Item(item) => self.apply_item(item).await?,
            ImportStep::Command(args, offset) => {
                self.command(args).await?;
                self.target.record_sent_offset(offset);
            }
            ImportStep::SnapshotEnd(from) => self.target.record_sent_offset(from),
            ImportStep::Notice(_) => {}
        }
        Ok(())
    }

    async fn apply_item(&mut self, item: RdbItem) -> Result<(), ImportError> {
        match item {
            RdbItem::Key(entry) => self.restore(entry).await?,
            RdbItem::Unsupported { db, key, kind } => {
                let description = match kind {
                    RdbValueKind::Supported => return Ok(()),
                    RdbValueKind::Module(name) => format!("values of the module type {name}"),
                    RdbValueKind::Array => "values of the type array".to_owned(),
                };
                self.stats.record_omitted(description, &describe_key(&key, db));
            }
            RdbItem::Library(text) => {
                self.stats.libraries += 1;
                self.send(&[b"FUNCTION", b"LOAD", b"REPLACE", &text]).await?;
            }
            RdbItem::StreamDatabase(_) => {} // a replication client sends SELECT instead
            RdbItem::Skipped(description) => drop(self.stats.skipped.insert(description)),
            RdbItem::FencingToken(token) => self.send(&[b"FENCEFLOOR", &token]).await?,
            RdbItem::Setting(text) => self.add_setting(&text).await?,
            RdbItem::Definition(line) if line.starts_with(b"0 \"FT.CREATE\" ") => {
                self.indexes.extend(split_args(&line[2..]));
            }
            RdbItem::Definition(line) => {
                match self.metadata.as_mut().map(|metadata| metadata.add_definition(&line)) {
                    Some(true) => {}
                    Some(false) => self
                        .stats
                        .record_omitted("unknown definitions".to_owned(), &display_key(&line)),
                    None => self.stats.ignored_metadata += 1,
                }
            }
            RdbItem::User(line) => match &mut self.metadata {
                Some(metadata) => metadata.add_user(&line),
                None => self.stats.ignored_metadata += 1,
            },
        }
        Ok(())
    }

    /// Handles a replicated setting from a backup: its name, a space and its value.
    async fn add_setting(&mut self, text: &[u8]) -> Result<(), ImportError> {
        let Some(metadata) = &mut self.metadata else {
            self.stats.ignored_metadata += 1;
            return Ok(());
        };
        let Some(space) = text.iter().position(|byte| *byte == b' ') else {
            self.stats.record_omitted("settings without a value".to_owned(), &display_key(text));
            return Ok(());
        };
        let (name, value) = (&text[..space], &text[space + 1..]);
        if name == b"databases" {
            return self.raise_databases(value).await;
        }
        match metadata.add_setting(name, value) {
            Some(args) => self.send(&args).await,
            None => Ok(()),
        }
    }

    fn postpones_expiry(&self) -> bool {
        self.expiry_mode != ExpiryMode::Unchanged
    }

    /// Selects a database on the target. Returns `false` if it does not exist.
    async fn select(&mut self, db: u64) -> Result<bool, ImportError> {
        if db >= self.databases {
            return Ok(false);
        }
        if self.selected != db {
            self.send(&[b"SELECT", db.to_string().as_bytes()]).await?;
            self.selected = db;
        }
        Ok(true)
    }

    async fn restore(&mut self, entry: RdbEntry) -> Result<(), ImportError> {
        let RdbEntry { db, key, expires_at, usage, mut payload } = entry;
        let example = describe_key(&key, db);
        if payload.len() > PAYLOAD_BYTES_MAX {
            self.stats.record_omitted("values larger than 512 MB".to_owned(), &example);
            return Ok(());
        }
        if !self.select(db).await? {
            self.stats.record_omitted(self.beyond_databases("keys"), &example);
            return Ok(());
        }
        let delay_ms = if self.postpones_expiry() { POSTPONE_MS } else { 0 };
        if self.postpones_expiry() && postpone_in_payload(&mut payload) {
            self.expiry_mode = ExpiryMode::PostponedWithFields;
        }
        let expires_at = expires_at.filter(|_| !is_injected(Canary::RestoreDropsExpiry));
        // RESTORE treats 0 as "no expiry", so an expiry time of 0 is sent as 1, which is also in
        // the past.
        let expiry = expires_at.map_or(0, |at| at.saturating_add(delay_ms).max(1)).to_string();
        let mut args: Vec<&[u8]> =
            vec![b"RESTORE", &key, expiry.as_bytes(), &payload, b"REPLACE", b"ABSTTL"];
        let usage = usage.map(|usage| match usage {
            KeyUsage::Idle(seconds) => ("IDLETIME", seconds.to_string()),
            KeyUsage::Frequency(counter) => ("FREQ", counter.to_string()),
        });
        if let Some((name, number)) = &usage {
            args.extend([name.as_bytes(), number.as_bytes()]);
        }
        self.stats.keys += 1;
        let has_passed = |at| self.clock.wall_ms() >= at;
        self.stats.expired_keys += u64::from(expires_at.is_some_and(has_passed));
        self.send(&args).await
    }

    async fn command(&mut self, mut args: Vec<Vec<u8>>) -> Result<(), ImportError> {
        let name =
            args.first().expect("the reader rejects a command without a name").to_ascii_uppercase();
        match &*name {
            b"REPLCONF" => return Ok(()), // meaningful only between a primary and its replicas
            // An idle primary sends PING periodically. Forward it so that the target's idle
            // `timeout` does not close the connection.
            b"PING" => return self.send(&[b"PING"]).await,
            b"SELECT" => {
                let number = args.get(1).and_then(|number| parse_int(number));
                self.db = number.and_then(|db| u64::try_from(db).ok()).unwrap_or(u64::MAX);
                return Ok(());
            }
            _ if only_changes_search_metadata(&name, &args) => {
                self.stats.skipped.insert("commands that define search indexes".to_owned());
                return Ok(());
            }
            b"MULTI" => self.in_multi = true,
            b"EXEC" => self.in_multi = false,
            b"RESTORE" | b"RESTORE-ASKING" => convert_argument(args.get_mut(3)),
            b"FUNCTION" if args.get(1).is_some_and(|it| it.eq_ignore_ascii_case(b"RESTORE")) => {
                convert_argument(args.get_mut(2));
            }
            _ => {}
        }
        let command_name = String::from_utf8_lossy(&name).into_owned();
        let argv: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let example = argv.iter().take(2).map(|arg| display_key(arg)).collect::<Vec<_>>().join(" ");
        if let Err(error) = find(&argv) {
            let text = String::from_utf8_lossy(error.text()).into_owned();
            let detail = if text.contains("unknown") { String::new() } else { format!(": {text}") };
            self.stats.record_omitted(format!("{command_name} commands{detail}"), &example);
            return Ok(());
        }
        if !self.select(self.db).await? {
            self.stats.record_omitted(self.beyond_databases("commands"), &example);
            return Ok(());
        }
        if self.postpones_expiry() && postpone_in_command(&mut args) {
            self.expiry_mode = ExpiryMode::PostponedWithFields;
        }
        self.stats.commands += 1;
        self.send_args(&args).await
    }

    /// Makes [`Self::finish`] run an FT.CREATE command.
    pub(super) fn add_index(&mut self, command: Vec<Vec<u8>>) {
        self.indexes.push(command);
    }

    /// Creates the search indexes of the source. An index that the target already has is kept.
    async fn create_indexes(&mut self) -> Result<(), ImportError> {
        for command in std::mem::take(&mut self.indexes) {
            self.select_now(0).await?;
            match self.query_ok(&command.iter().map(Vec::as_slice).collect::<Vec<_>>()).await {
                Err(ImportError::Refused { error, .. })
                    if error.contains("Index already exists") =>
                {
                    let name = command.get(1).map_or(&[][..], Vec::as_slice).escape_ascii();
                    self.stats.skipped.insert(format!(
                        "the definition of the index `{name}`, because that name is in use"
                    ));
                }
                created => created?,
            }
        }
        Ok(())
    }

    /// Completes the import after the last step. Restores the expiry times, and returns when all
    /// data is on the node's disk.
    pub fn finish(&mut self) -> LocalBoxFuture<'_, Result<(), ImportError>> {
        Box::pin(async move {
            self.flush_existing_data().await?;
            if std::mem::take(&mut self.in_multi) {
                // The stream ended before EXEC, so the transaction never ran on the source.
                self.query_ok(&[b"DISCARD"]).await?;
            }
            self.target.finish(&mut self.stats).await?;
            self.check_evictions().await?;
            if self.postpones_expiry() {
                for db in 0..self.databases {
                    if self.count_keys(db).await? > 0 {
                        self.restore_key_expiry().await?;
                        self.restore_field_expiry().await?;
                    }
                }
            }
            self.create_indexes().await?;
            let mut rest =
                self.metadata.take().map_or_else(Vec::new, BackupMetadata::into_commands);
            let last = rest.pop();
            for args in rest {
                self.send_args(&args).await?;
            }
            self.target.finish(&mut self.stats).await?;
            match self.query_ok(&[b"WAITAOF", b"1", b"0", b"0"]).await {
                Err(ImportError::Refused { error, .. }) if error.contains(NO_PERSISTENCE) => {
                    self.stats.is_in_memory_only = true;
                }
                synced => synced?,
            }
            if let Some(args) = last {
                // this command may revoke the importing user's permissions
                self.send_args(&args).await?;
                self.target.finish(&mut self.stats).await?;
            }
            Ok(())
        })
    }

    async fn send(&mut self, args: &[&[u8]]) -> Result<(), ImportError> {
        self.target.send(args, &mut self.stats).await
    }

    async fn send_args(&mut self, args: &[Vec<u8>]) -> Result<(), ImportError> {
        let argv: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        self.send(&argv).await
    }

    /// Restores the original expiry times of the keys in the selected database.
    async fn restore_key_expiry(&mut self) -> Result<(), ImportError> {
        let mut cursor = b"0".to_vec();
        loop {
            let found = self.query(&[b"SCAN", &cursor, b"COUNT", SCAN_COUNT]).await?;
            let (next, keys) = parse_scan_reply(&found)?;
            let queries: Vec<_> =
                keys.iter().map(|key| vec![&b"PEXPIRETIME"[..], key.as_slice()]).collect();
            let deadlines = self.target.query(&queries, &mut self.stats).await?;
            for (key, deadline) in keys.iter().zip(deadlines) {
                if let Some(at) = original_expiry(&deadline) {
                    self.send(&[b"PEXPIREAT", key, at.as_bytes(), b"XX"]).await?;
                }
            }
            if next == b"0" {
                return self.target.finish(&mut self.stats).await;
            }
            cursor = next;
        }
    }

    /// Restores the original expiry times of hash fields, if any were postponed. Queries are
    /// pipelined by page, because there may be millions of hashes.
    async fn restore_field_expiry(&mut self) -> Result<(), ImportError> {
        let mut cursor = b"0".to_vec();
        while self.expiry_mode == ExpiryMode::PostponedWithFields {
            let scan: [&[u8]; 6] = [b"SCAN", &cursor, b"COUNT", SCAN_COUNT, b"TYPE", b"hash"];
            let (next, keys) = parse_scan_reply(&self.query(&scan).await?)?;
            let mut remaining: Vec<_> = keys.into_iter().map(|key| (key, b"0".to_vec())).collect();
            while !remaining.is_empty() {
                remaining = self.restore_field_expiry_page(&remaining).await?;
            }
            if next == b"0" {
                break;
            }
            cursor = next;
        }
        self.target.finish(&mut self.stats).await
    }

    /// For each hash, restores the expiry times in its next page of fields. Returns the hashes that
    /// have more pages.
    async fn restore_field_expiry_page(
        &mut self,
        hashes: &[HashCursor],
    ) -> Result<Vec<HashCursor>, ImportError> {
        let queries: Vec<Vec<&[u8]>> = hashes
            .iter()
            .map(|(key, cursor)| {
                vec![b"HSCAN", &key[..], cursor, b"COUNT", SCAN_COUNT, b"NOVALUES"]
            })
            .collect();
        let (mut remaining, mut found) = (Vec::new(), Vec::new());
        for ((key, _), reply) in
            hashes.iter().zip(self.target.query(&queries, &mut self.stats).await?)
        {
            let (next, fields) = parse_scan_reply(&reply)?;
            if next != b"0" {
                remaining.push((key.clone(), next));
            }
            if !fields.is_empty() {
                found.push((key, fields.len().to_string(), fields));
            }
        }
        let queries: Vec<Vec<&[u8]>> = found
            .iter()
            .map(|(key, count, fields)| {
                let head: [&[u8]; 4] = [b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()];
                head.into_iter().chain(fields.iter().map(Vec::as_slice)).collect()
            })
            .collect();
        let replies = self.target.query(&queries, &mut self.stats).await?;
        for ((key, _, fields), reply) in found.iter().zip(replies) {
            let Reply::Array(deadlines) = reply else { return Err(ImportError::NoKeyList) };
            for (field, deadline) in fields.iter().zip(&deadlines) {
                if let Some(at) = original_expiry(deadline) {
                    self.send(&[b"HPEXPIREAT", key, at.as_bytes(), b"FIELDS", b"1", field]).await?;
                }
            }
        }
        Ok(remaining)
    }
}

/// Returns whether a command that RediSearch has logged leaves all keys unchanged. `name` is in upper
/// case. Such a command may refer to an index in the RDB file, which the import cannot read.
fn only_changes_search_metadata(name: &[u8], args: &[Vec<u8>]) -> bool {
    let Some(name) = name.strip_prefix(b"FT.") else { return false };
    // The logged form of `FT.CREATE` is `FT._CREATEIFNX`, and the other commands are similar.
    let is = |start: &str| name.strip_prefix(b"_").unwrap_or(name).starts_with(start.as_bytes());
    let has = |option: &[u8]| args.get(2).is_some_and(|it| it.eq_ignore_ascii_case(option));
    ["CREATE", "ALTER", "ALIAS", "SYN", "DICT"].into_iter().any(is)
        || is("DROPINDEX") && !has(b"DD")
        || is("DROP") && (has(b"KEEPDOCS") || has(b"_FORCEKEEPDOCS"))
}

fn describe_key(key: &[u8], db: u64) -> String {
    format!("{} in database {db}", display_key(key))
}

/// Converts a Redis 8 or Valkey 9 DUMP payload in a replicated command to a supported format.
fn convert_argument(payload: Option<&mut Vec<u8>>) {
    if let Some(payload) = payload
        && let Some(converted) = convert_payload(payload)
    {
        *payload = converted;
    }
}

/// The key of a hash and its HSCAN cursor.
type HashCursor = (Vec<u8>, Vec<u8>);

/// Converts a postponed expiry time back to the original. Returns `None` if the reply is not a
/// postponed time.
fn original_expiry(postponed: &Reply<'_>) -> Option<String> {
    let Reply::Int(at) = postponed else { return None };
    let at = u64::try_from(*at).ok()?.checked_sub(POSTPONE_MS)?;
    Some(at.to_string())
}

/// Parses a SCAN or HSCAN reply into the next cursor and the keys or fields.
pub(super) fn parse_scan_reply(reply: &Reply<'_>) -> Result<(Vec<u8>, Vec<Vec<u8>>), ImportError> {
    let Reply::Array(parts) = reply else { return Err(ImportError::NoKeyList) };
    let [cursor, Reply::Array(keys)] = &parts[..] else { return Err(ImportError::NoKeyList) };
    let bytes = |part: &Reply<'_>| match part {
        Reply::Bulk(bytes) => Ok(bytes.to_vec()),
        _ => Err(ImportError::NoKeyList),
    };
    Ok((bytes(cursor)?, keys.iter().map(bytes).collect::<Result<_, _>>()?))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, duplex};

    use super::*;

    /// A missing eviction count must be an error, because evictions would otherwise go unnoticed. A
    /// setting with no value must be reported instead of being set to an empty string.
    #[test]
    fn missing_values_are_reported() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().build().expect("the runtime starts");
        runtime.block_on(async {
            let (stream, mut node) = duplex(1024);
            node.write_all(b"$7\r\n# Stats\r\n").await.expect("the pipe has enough capacity");
            let mut copier = Copier::new(Box::new(stream), Arc::new(crate::os::SystemClock), false);
            assert!(matches!(copier.evicted_keys().await, Err(ImportError::NoEvictionCount)));

            copier.metadata = Some(BackupMetadata::new(""));
            let setting = RdbItem::Setting(b"evict-protect-keys".to_vec());
            copier.apply_step(ImportStep::Item(setting)).await.expect("nothing is sent");
            assert!(copier.stats.describe_omitted().contains("settings without a value"));
        });
    }
}
