//! Writes imported data to a node. Keys are sent with the LOAD commands, and commands are forwarded
//! as they are. Unsupported items are counted but never sent, because inside a transaction they
//! would abort the other commands.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use steadfast_core::base::error::{Code, ReplyError};
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::FIRST_LEVEL;
use steadfast_core::shard::{SlotSet, revision_at};
use steadfast_core::state::load::LoadRoom;
use steadfast_core::state::settings::Settings;
use steadfast_replication::ports::{LocalBoxFuture, Stream};
use steadfast_server::commands::{is_known, syntax_error};
use steadfast_server::errors::{NO_LOCAL_DISK, NO_PASSWORD_CONFIGURED};
use steadfast_server::redis_format::LOST_PRODUCERS;
use steadfast_server::redis_format::{RdbEntry, RdbItem, convert_payload};
use tokio::time::{Instant, sleep};

use super::ImportError;
use super::account::{Account, SourceKeys};
use super::compression::LoadCompression;
use super::eviction::{Effect, EvictedKeys};
use super::expiry::postpone_in_command;
use super::feed::{Batches, ImportStep};
use super::keys::KeyPacker;
use super::metadata::{Argv, BackupUsers, Definition, split_setting};
use super::plan::Definitions;
use super::report::{ImportStats, LeftOut, display_key};
use super::shard::{ShardFilter, SourceShards};
use super::status::TargetStatus;
use super::target::{Target, handle_error};

const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How often to ask whether another load has ended. Its tool may have been killed a moment ago.
const BEGIN_ATTEMPTS_MAX: u32 = 250;
/// How long a target may take to give the keys of an import their true expiry times.
const EXPIRY_TIMES_TIMEOUT: Duration = Duration::from_secs(600);
/// The setting that is applied last, because it can make the target refuse all writes.
const MIN_REPLICAS: &str = "min-replicas-to-write";
/// How often to ask a target that is evicting, but whose data does not shrink because of other
/// clients.
const EVICTION_POLLS_MAX: u32 = 500;
/// The partial keys are deleted when there are this many (see `eviction.rs`).
const PARTIAL_KEYS_MAX: usize = 1024;

/// What to do with any data that is already on the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ExistingData {
    /// Fail if the target has any keys.
    #[default]
    MustBeEmpty,
    /// Delete the existing data.
    Flush,
    /// Overwrite the existing data. The caller deletes the rest, with `stale_keys`.
    Replace,
    /// Keep the existing data.
    Keep,
}

/// What to do if a key has no room.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WhenFull {
    /// Stop with an error.
    #[default]
    Fail,
    /// Like `Fail`, and also stop if the target evicts a key of the source. Redis does not record which of
    /// them are locks.
    FailOnEviction,
    /// Count the keys that do not fit, and go on.
    SkipKeys,
}

/// The options of a load.
#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools)] // independent options
pub struct CopyOptions {
    /// What to do with the target's data.
    pub existing: ExistingData,
    /// The memory that the keys may use.
    pub room: LoadRoom,
    /// What to do if a key has no room.
    pub when_full: WhenFull,
    /// Whether commands follow the keys. No key then expires before the load has ended.
    pub has_commands: bool,
    /// Collects the users of a backup, or `None` if they are not restored.
    pub users: Option<BackupUsers>,
    /// Whether the settings of a backup replace those of the target.
    pub applies_settings: bool,
    /// Whether to leave out the users, settings, queue rules and indexes, which all shards share.
    pub skips_definitions: bool,
    /// Whether the target records what clients write meanwhile, so that the load does not revert it.
    pub is_undo: bool,
    /// Whether the target serves no other client, so that the loaded keys need not be listed.
    pub is_only_client: bool,
    /// Identifies a load that keeps the target's data. Only a load of the same name, or one without,
    /// completes it after an interruption.
    pub name: Option<u32>,
}

/// Writes imported keys and commands to a node, and counts the data that it has to omit.
pub struct Copier {
    /// The connection to the node.
    pub target: Target,
    /// Counts of the imported and the omitted data.
    pub stats: ImportStats,
    options: CopyOptions,
    status: TargetStatus,
    /// Set if the target is a shard.
    filter: Option<ShardFilter>,
    source_shards: SourceShards,
    /// Whether [`Self::hold_slots`] has begun the load.
    holds_slots: bool,
    /// Whether the target warns of an earlier load. Ending this one can remove the warning.
    follows_interrupted_load: bool,
    packer: KeyPacker,
    compression: LoadCompression,
    /// The commands to run after the last key, each with its database.
    deferred: Vec<(u64, Argv)>,
    /// The indexes and aliases to create after the last key.
    deferred_indexes: Vec<(Argv, bool)>,
    /// The database selected in the source. `selected` is the one selected on the target.
    db: u64,
    selected: u64,
    /// The effects of the commands since MULTI, while a transaction is open.
    transaction: Option<Vec<Effect>>,
}

impl Copier {
    /// Creates a copier that writes to the node at the other end of `stream`. It fails if the node
    /// stays silent for `timeout`.
    pub fn new(stream: Box<dyn Stream>, timeout: Option<Duration>) -> Self {
        Self {
            target: Target::new(stream, timeout),
            stats: ImportStats::default(),
            options: CopyOptions::default(),
            status: TargetStatus::default(),
            filter: None,
            source_shards: SourceShards::default(),
            holds_slots: false,
            follows_interrupted_load: false,
            packer: KeyPacker::default(),
            compression: LoadCompression::default(),
            deferred: Vec::new(),
            deferred_indexes: Vec::new(),
            db: 0,
            selected: 0,
            transaction: None,
        }
    }

    async fn query(&mut self, args: &[&[u8]]) -> Result<Reply<'static>, ImportError> {
        self.send_batch().await?;
        let mut replies = self.target.query(&[args.to_vec()], &mut self.stats).await?;
        Ok(replies.pop().expect("the target returns one reply per command"))
    }

    /// Sends a command and returns its reply. Fails if the reply is an error.
    pub(super) async fn query_ok(&mut self, args: &[&[u8]]) -> Result<Reply<'static>, ImportError> {
        match self.query(args).await? {
            Reply::Error(error) => {
                Err(ImportError::refused(args[0].escape_ascii().to_string(), &error))
            }
            reply => Ok(reply),
        }
    }

    /// Waits until the node has finished loading, in case it has only just started.
    ///
    /// # Errors
    /// The connection fails, or the node requires a login.
    pub async fn wait_until_serving(&mut self) -> Result<(), ImportError> {
        while let Reply::Error(error) = self.query(&[b"PING"]).await? {
            match error.code() {
                Some(Code::NoAuth) => return Err(ImportError::NoPassword),
                Some(Code::Loading) => sleep(RETRY_DELAY).await,
                _ => break,
            }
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
                Err(error) if error.code() == Some(Code::Loading) => sleep(RETRY_DELAY).await,
                Err(error) if error.is_reply(&NO_PASSWORD_CONFIGURED) => return Ok(()),
                result => return result.map(drop),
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

    /// Asks the target for its status.
    ///
    /// # Errors
    /// The connection fails, or the user is not an administrator.
    pub async fn status(&mut self) -> Result<&TargetStatus, ImportError> {
        let reply =
            self.query_ok(&[b"LOAD", b"STATUS"]).await.map_err(|error| match error.code() {
                Some(Code::Generic) => ImportError::NoLoadCommand,
                _ => error,
            });
        self.status = TargetStatus::parse(&reply?)?;
        Ok(&self.status)
    }

    /// Returns the index of the last entry that the target has applied.
    ///
    /// # Errors
    /// The connection fails, or the target refuses INFO.
    pub async fn applied_index(&mut self) -> Result<u64, ImportError> {
        let reply = self.query_ok(&[b"INFO", b"raft"]).await?;
        let Reply::Bulk(text) = reply else { return Err(ImportError::Protocol) };
        let text = String::from_utf8_lossy(&text);
        let index = text.lines().find_map(|it| it.strip_prefix("raft_applied_index:"));
        index.and_then(|it| it.parse().ok()).ok_or(ImportError::Protocol)
    }

    /// Inspects the target before the import, and checks its existing data against the options.
    /// Nothing is changed until the first data arrives.
    pub fn begin(&mut self, options: CopyOptions) -> LocalBoxFuture<'_, Result<(), ImportError>> {
        Box::pin(async move {
            let keys = self.status().await?.keys();
            if keys > 0 && options.existing == ExistingData::MustBeEmpty {
                return Err(ImportError::NotEmpty(keys));
            }
            let is_emptied =
                matches!(options.existing, ExistingData::MustBeEmpty | ExistingData::Flush);
            let may_evict = self.status.evicts() || options.applies_settings;
            self.target.account = Account::new(if options.has_commands {
                SourceKeys::Replayed(EvictedKeys::default())
            } else if is_emptied && (options.is_only_client || !may_evict) {
                SourceKeys::All
            } else {
                SourceKeys::Listed(BTreeMap::new())
            });
            self.packer = KeyPacker::new(options.room);
            self.compression = LoadCompression::of(&self.status);
            self.stats.target_shards = Vec::from_iter(self.status.shard().map(str::to_owned));
            self.filter = self.status.shard().map(|_| ShardFilter::new(self.status.slots()));
            self.options = options;
            Ok(())
        })
    }

    /// Prepares for the next file of the same load. `undone_flush` is the index of the flush that it
    /// undoes. The log then tells a repeated undo which keys it must skip.
    ///
    /// # Errors
    /// The connection fails.
    pub async fn begin_file(
        &mut self,
        skips_definitions: bool,
        undone_flush: Option<u64>,
    ) -> Result<(), ImportError> {
        self.status().await?; // an earlier file may have changed the settings
        self.set_room(self.options.room).await?;
        self.options.skips_definitions = skips_definitions;
        if let Some(index) = undone_flush.filter(|_| self.stats.has_started) {
            self.send(&[b"LOAD", b"NOTE", &index.to_be_bytes()]).await?;
        }
        Ok(())
    }

    /// Begins the load on a shard, which then moves no slot. Changes no data.
    ///
    /// # Errors
    /// Another load is running, or the shard no longer serves exactly `slots`.
    pub async fn hold_slots(&mut self, slots: &SlotSet) -> Result<(), ImportError> {
        self.begin_load().await?;
        self.holds_slots = true;
        let is_unchanged = self.status().await?.slots() == *slots
            && self.filter.as_ref().is_some_and(|filter| filter.slots == *slots);
        is_unchanged.then_some(()).ok_or(ImportError::SlotsMoving)
    }

    /// Ends a load that has written nothing, so that the target does not warn of an interrupted one.
    /// After an interrupted load, it leaves this one to be interrupted too, which keeps the warning.
    pub async fn cancel(&mut self) {
        let has_begun =
            std::mem::take(&mut self.holds_slots) | std::mem::take(&mut self.stats.has_started);
        if has_begun && !self.follows_interrupted_load {
            drop(self.query(&[b"LOAD", b"END"]).await); // the load also ends with the connection
        }
    }

    /// Keeps the target's idle `timeout` from closing the connection. This method is cancel safe.
    ///
    /// # Errors
    /// The connection fails, or the target refuses a command.
    pub async fn keep_open(&mut self) -> Result<(), ImportError> {
        self.target.send(&[b"LOAD", b"STATUS"], Vec::new(), &mut self.stats).await?;
        self.target.finish(&mut self.stats).await
    }

    /// Begins the load on the target, unless it has begun. Deletes its data if the options say so.
    ///
    /// # Errors
    /// The connection fails, or another load is running.
    pub async fn start(&mut self) -> Result<(), ImportError> {
        if self.stats.has_started {
            return Ok(());
        }
        if !self.holds_slots {
            self.begin_load().await?;
        }
        self.stats.has_started = true;
        if self.options.existing == ExistingData::Flush {
            self.query_ok(&[b"LOAD", b"FLUSH"]).await?;
            // The keys that were evicted so far were the target's own.
            self.target.account.follow(vec![Effect::Flush(None)])?;
        }
        Ok(())
    }

    async fn begin_load(&mut self) -> Result<(), ImportError> {
        let mut begin: Vec<&[u8]> = vec![b"LOAD", b"BEGIN"];
        begin.extend(self.options.has_commands.then_some(&b"POSTPONE"[..]));
        begin.extend(self.options.is_undo.then_some(&b"UNDO"[..]));
        let name = self.options.name.filter(|_| self.status.level() > FIRST_LEVEL);
        let name = name.map(|it| (u64::from(it) + 1).to_string()); // 0 is no name
        begin.extend(name.iter().flat_map(|name| [b"NAME", name.as_bytes()]));
        let (started, mut attempts) = (Instant::now(), 0);
        while let Err(error) = self.query_ok(&begin).await {
            if error.code() != Some(Code::TryAgain) || attempts == BEGIN_ATTEMPTS_MAX {
                return Err(error);
            }
            // In the other phases, the target is restoring expiry times.
            attempts += u32::from(matches!(self.status().await?.text("phase"), "running" | "none"));
            wait_for_expiry_times(started).await?;
        }
        if self.status.level() > FIRST_LEVEL {
            self.status().await?; // another load may have ended since the last question
        }
        self.follows_interrupted_load = self.status.has_interrupted_load();
        Ok(())
    }

    /// Waits for all replies, and deletes what commands have made of evicted keys.
    ///
    /// # Errors
    /// The target is full, or has ended the load.
    pub async fn check_target(&mut self) -> Result<(), ImportError> {
        if self.transaction.is_some() {
            return Ok(()); // the query would become part of the transaction
        }
        if self.stats.has_started && self.has_lost_load().await? {
            if self.options.has_commands {
                // The commands since the abort have postponed deadlines too. The target restores
                // them when this second load loses its connection.
                self.begin_load().await?;
            }
            return Err(ImportError::Aborted);
        }
        let partial = self.target.account.evicted_keys().map(EvictedKeys::take_partial);
        for (db, key) in partial.into_iter().flatten() {
            self.send_in(db, &[b"UNLINK".to_vec(), key]).await?;
        }
        self.count_evicted_keys().await?;
        self.check_memory()
    }

    /// Updates the keys that a load with commands has left out, and those that the target has.
    async fn count_evicted_keys(&mut self) -> Result<(), ImportError> {
        let Some(keys) = self.target.account.evicted_keys().map(|it| it.list()) else {
            return Ok(());
        };
        let has_any = keys.count > 0;
        self.stats.left_out.insert(LeftOut::Evicted, keys);
        if has_any {
            self.stats.keys = self.status().await?.keys(); // commands may have created the evicted keys
        }
        Ok(())
    }

    /// Returns whether the load has ended. Another tool may have begun its own since.
    async fn has_lost_load(&mut self) -> Result<bool, ImportError> {
        match self.query_ok(&[b"LOAD", b"NOTE", b""]).await {
            Err(error) if error.code() == Some(Code::NoLoad) => Ok(true),
            result => result.map(|_| false),
        }
    }

    fn check_memory(&self) -> Result<(), ImportError> {
        let unfitting = || self.stats.first_left_out(LeftOut::NoRoom..=LeftOut::NoFreeMemory);
        let error = match self.options.when_full {
            WhenFull::FailOnEviction if self.status.evicts() => {
                let evicted = || self.target.account.first_evicted(&self.stats);
                unfitting().or_else(evicted).map(ImportError::WouldEvict)
            }
            WhenFull::Fail | WhenFull::FailOnEviction => unfitting().map(ImportError::Full),
            WhenFull::SkipKeys => None,
        };
        error.map_or(Ok(()), Err)
    }

    async fn set_room(&mut self, room: LoadRoom) -> Result<(), ImportError> {
        self.send_batch().await?;
        self.packer = KeyPacker::new(room);
        Ok(())
    }

    /// Lets an empty target hold all that a node with the same limit has held.
    async fn apply_data_limit(&mut self, source_limit: u64) -> Result<(), ImportError> {
        let is_unlimited = self.options.room == LoadRoom::UNLIMITED;
        let is_empty = self.options.existing != ExistingData::Keep && self.stats.keys == 0;
        let target = self.status().await?;
        if is_empty
            && source_limit <= target.data_limit()
            && (is_unlimited || target.indexes().is_empty())
        {
            self.set_room(LoadRoom::Retain).await?;
        }
        Ok(())
    }

    /// Skips the fencing tokens that the source can have granted until now.
    async fn apply_token_lead(&mut self, lead: u64) -> Result<(), ImportError> {
        let Reply::Array(time) = self.query_ok(&[b"TIME"]).await? else { return Ok(()) };
        let part = |at: usize| match time.get(at) {
            Some(Reply::Bulk(digits)) => parse_int(digits).map_or(0, i64::unsigned_abs),
            _ => 0,
        };
        let token = revision_at(UnixMillis(part(0) * 1000 + part(1) / 1000)).saturating_add(lead);
        self.send(&[b"FENCEFLOOR", token.to_string().as_bytes()]).await
    }

    fn beyond_databases(&self, description: &str) -> String {
        let last = self.status.databases() - 1;
        format!("{description} beyond database {last} (raise the setting `databases`)")
    }

    /// Calls [`Self::apply_all`], and finishes the import.
    pub fn copy<'a>(
        &'a mut self,
        batches: Batches,
        on_notice: &'a dyn Fn(&str),
        on_batch: &'a dyn Fn(u64, &ImportStats),
    ) -> LocalBoxFuture<'a, Result<(), ImportError>> {
        Box::pin(async move {
            self.apply_all(batches, on_notice, on_batch).await?;
            self.finish().await
        })
    }

    /// Applies all steps of a source to the target. `on_batch` gets the number of bytes that have
    /// been read.
    pub fn apply_all<'a>(
        &'a mut self,
        mut batches: Batches,
        on_notice: &'a dyn Fn(&str),
        on_batch: &'a dyn Fn(u64, &ImportStats),
    ) -> LocalBoxFuture<'a, Result<(), ImportError>> {
        Box::pin(async move {
            while let Some(batch) = batches.recv().await {
                if batch.is_err() {
                    self.await_replies().await?; // so that the error can say what is stored
                }
                for step in batch? {
                    if let ImportStep::Notice(text) = &step {
                        on_notice(text);
                    }
                    match self.filter {
                        Some(_) => self.apply_to_shard(&step).await?,
                        None => self.apply_step(step).await?,
                    }
                }
                on_batch(batches.bytes_read(), &self.stats);
            }
            self.await_replies().await?;
            self.check_memory()
        })
    }

    /// Applies the part of a step that belongs to the target, which must be a shard.
    pub fn apply_to_shard<'a>(
        &'a mut self,
        step: &'a ImportStep,
    ) -> LocalBoxFuture<'a, Result<(), ImportError>> {
        Box::pin(async move {
            let filter = self.filter.as_mut().ok_or(ImportError::Protocol)?;
            for step in filter.select(step, !self.options.skips_definitions)? {
                self.apply_step(step).await?;
            }
            if let ImportStep::Command(_, offset) = step {
                self.target.record_sent_offset(*offset);
            }
            Ok(())
        })
    }

    /// Applies one step to the target.
    ///
    /// # Errors
    /// The connection fails, or the target refuses a command. Earlier steps stay applied.
    pub async fn apply_step(&mut self, step: ImportStep) -> Result<(), ImportError> {
        if !self.stats.has_started && !matches!(step, ImportStep::Notice(_)) {
            Box::pin(self.start()).await?;
        }
        match step {
            ImportStep::Item(RdbItem::Key(entry)) => self.send_key(&entry).await?,
            ImportStep::Item(item) => Box::pin(self.apply_item(item)).await?,
            ImportStep::Room(room) => self.set_room(room).await?,
            ImportStep::Command(args, offset) => {
                Box::pin(self.command(args)).await?;
                self.target.record_sent_offset(offset);
            }
            ImportStep::SnapshotEnd(from) => {
                self.await_replies().await?;
                self.target.record_sent_offset(from);
            }
            ImportStep::Notice(_) => {}
        }
        self.check_memory()
    }

    /// Removes the function libraries and search indexes of the target that are not in `kept`.
    ///
    /// # Errors
    /// The connection fails, or the target refuses a command.
    pub async fn remove_definitions(&mut self, kept: &Definitions) -> Result<(), ImportError> {
        self.start().await?;
        self.select(0).await?;
        for index in self.status().await?.indexes() {
            if !self.options.skips_definitions && !kept.indexes.contains(&index) {
                self.query_ok(&[b"FT.DROPINDEX", &index[0]]).await?;
            }
        }
        let libraries = self.query_ok(&[b"FUNCTION", b"LIST", b"WITHCODE"]).await?;
        let Reply::Array(libraries) = libraries else { return Err(ImportError::Protocol) };
        for library in libraries {
            let Reply::Array(fields) = library else { return Err(ImportError::Protocol) };
            let [_, Reply::Bulk(name), .., Reply::Bulk(code)] = &fields[..] else {
                return Err(ImportError::Protocol);
            };
            if !kept.libraries.iter().any(|it| **it == **code) {
                self.query_ok(&[b"FUNCTION", b"DELETE", name]).await?;
            }
        }
        Ok(())
    }

    fn add_feed(&mut self, db: u64, command: Argv) {
        if self.source_shards.add_feed(db, &command) {
            // A feed continues the numbers in its stream, which has not arrived yet.
            self.deferred.push((db, command));
        } else {
            let key = display_key(&command[2]);
            let text =
                format!("the feed `{key}`, whose events an equal feed of another shard records");
            self.stats.skipped.insert(text);
        }
    }

    async fn apply_item(&mut self, item: RdbItem) -> Result<(), ImportError> {
        match item {
            RdbItem::Key(entry) => self.send_key(&entry).await?,
            RdbItem::Unsupported { db, key, kind } => {
                self.stats.record_unsupported(db, &key, &kind);
            }
            RdbItem::Library(text) => {
                match self.query(&[b"FUNCTION", b"LOAD", b"REPLACE", &text]).await? {
                    Reply::Error(error) => handle_error("FUNCTION LOAD", &error, &mut self.stats)?,
                    _ => self.stats.libraries += 1,
                }
            }
            RdbItem::StreamDatabase(_) => {} // a replication client sends SELECT instead
            RdbItem::Skipped(description) => drop(self.stats.skipped.insert(description)),
            RdbItem::Shard(shard) => {
                let is_only = self.source_shards.begin(&shard.name) == 1;
                self.stats.source_shard =
                    Some(*shard).filter(|it| is_only && it.slots != SlotSet::all());
            }
            RdbItem::Setting(_) | RdbItem::User(_) if self.options.skips_definitions => {}
            RdbItem::FencingToken(token) => self.send(&[b"FENCEFLOOR", &token]).await?,
            RdbItem::FencingLead(lead) => self.apply_token_lead(lead).await?,
            RdbItem::DataLimit(bytes) => self.apply_data_limit(bytes).await?,
            RdbItem::UnfinishedIndex => {
                self.stats.has_unfinished_index = true;
                // The evictions for the rest of the index must happen while they can be reported.
                if self.packer.room() == LoadRoom::Retain {
                    self.set_room(LoadRoom::UNLIMITED).await?;
                }
            }
            RdbItem::OmittedPassword => {
                self.stats.lacks_password = !self.has_default_password().await?;
            }
            RdbItem::Setting(text) => self.add_setting(&text).await?,
            RdbItem::Definition(line) => match Definition::parse(&line) {
                Some(Definition::Feed(db, command)) => self.add_feed(db, command),
                _ if self.options.skips_definitions => {}
                Some(Definition::Index(command)) => self.add_index(command, false).await?,
                Some(Definition::IndexAlias(command)) => self.add_index(command, true).await?,
                Some(Definition::QueueRule(db, command)) => self.send_in(db, &command).await?,
                None => {
                    self.stats
                        .record_omitted("unknown definitions".to_owned(), &display_key(&line));
                }
            },
            RdbItem::User(line) => match &mut self.options.users {
                Some(users) => users.add(&line),
                None => self.stats.ignored_users += 1,
            },
        }
        Ok(())
    }

    /// Handles a replicated setting from a backup: its name, a space and its value.
    async fn add_setting(&mut self, text: &[u8]) -> Result<(), ImportError> {
        let Some((name, value)) = split_setting(text) else {
            self.stats.record_omitted("settings without a value".to_owned(), &display_key(text));
            return Ok(());
        };
        // A target at level 1 lacks the later settings, and behaves as it always has.
        let is_later = Settings::default().all_at(self.status.level()).all(|(it, _)| it != name)
            && Settings::default().all().any(|(it, _)| it == name);
        if self.status.text(&name) == value || is_later {
            return Ok(());
        }
        self.stats
            .other_settings
            .push(format!("{name} {}", if value.is_empty() { "\"\"" } else { &value }));
        let command = ["LOAD", "CONFIG", &name, &value].map(Vec::from).to_vec();
        if self.options.applies_settings && name == MIN_REPLICAS {
            self.deferred.push((0, command));
        } else if self.options.applies_settings {
            self.send_in(0, &command).await?;
            self.status().await?;
        }
        Ok(())
    }

    /// Selects a database on the target. Returns `false` if it does not exist.
    pub(super) async fn select(&mut self, db: u64) -> Result<bool, ImportError> {
        if self.selected != db && db < self.status.databases() {
            self.send(&[b"SELECT", db.to_string().as_bytes()]).await?;
            self.selected = db;
        }
        Ok(self.selected == db)
    }

    async fn send_key(&mut self, entry: &RdbEntry) -> Result<(), ImportError> {
        if !self.select(entry.db).await? {
            if entry.part.is_last() {
                self.stats.record_omitted_key(self.beyond_databases("keys"), entry.db, &entry.key);
            }
            return Ok(());
        }
        let entry = &*self.compression.apply(entry);
        if KeyPacker::is_large(entry) {
            for command in self.packer.take().into_iter().chain(self.packer.parts(entry)) {
                self.target.send_keys(command, &mut self.stats).await?;
            }
        } else if let Some(command) = self.packer.push(entry) {
            self.target.send_keys(command, &mut self.stats).await?;
        }
        Ok(())
    }

    /// Sends the keys that wait for their batch to fill.
    async fn send_batch(&mut self) -> Result<(), ImportError> {
        let Some(command) = self.packer.take() else { return Ok(()) };
        self.target.send_keys(command, &mut self.stats).await
    }

    async fn await_replies(&mut self) -> Result<(), ImportError> {
        self.send_batch().await?;
        self.target.finish(&mut self.stats).await
    }

    async fn command(&mut self, mut args: Vec<Vec<u8>>) -> Result<(), ImportError> {
        let name =
            args.first().expect("the reader rejects a command without a name").to_ascii_uppercase();
        let evicted = self.target.account.evicted_keys();
        if evicted.is_some_and(|it| it.partial_count() >= PARTIAL_KEYS_MAX) {
            self.check_target().await?;
        }
        let mut effects = Vec::new();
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
            b"XCFGSET" | b"XIDMPRECORD" => {
                self.stats.skipped.insert(LOST_PRODUCERS.to_owned());
                return Ok(());
            }
            b"XADD" if let Some(option) = idempotency_option(&args) => {
                self.stats.skipped.insert(LOST_PRODUCERS.to_owned());
                args.drain(option);
            }
            b"MULTI" => self.transaction = Some(Vec::new()),
            b"EXEC" => effects = self.transaction.take().unwrap_or_default(),
            b"RESTORE" | b"RESTORE-ASKING" => convert_argument(args.get_mut(3)),
            b"FUNCTION" if args.get(1).is_some_and(|it| it.eq_ignore_ascii_case(b"RESTORE")) => {
                convert_argument(args.get_mut(2));
            }
            _ => {}
        }
        let command_name = String::from_utf8_lossy(&name).into_owned();
        let argv: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let example = argv.iter().take(2).map(|arg| display_key(arg)).collect::<Vec<_>>().join(" ");
        if let Some(error) = syntax_error(&argv) {
            let text = String::from_utf8_lossy(error.text());
            let detail = if is_known(&argv) { format!(": {text}") } else { String::new() };
            self.stats.record_omitted(format!("{command_name} commands{detail}"), &example);
            return Ok(());
        }
        if !self.select(self.db).await? {
            self.stats.record_omitted(self.beyond_databases("commands"), &example);
            return Ok(());
        }
        self.stats.commands += 1;
        self.transaction.as_mut().unwrap_or(&mut effects).extend(Effect::of(self.db, &argv));
        if self.options.has_commands {
            postpone_in_command(&mut args);
        }
        self.send_batch().await?;
        let argv: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        self.target.send(&argv, effects, &mut self.stats).await
    }

    /// An index precedes the keys, so that the target counts its memory as they arrive. An
    /// unfinished one follows them if the target cannot evict, because it could take their room.
    async fn add_index(&mut self, command: Argv, is_alias: bool) -> Result<(), ImportError> {
        if self.stats.has_unfinished_index && !self.status.evicts() {
            self.deferred_indexes.push((command, is_alias));
            return Ok(());
        }
        self.create_index(&command, is_alias).await
    }

    /// Creates a search index or an alias. An index that the target already has is kept.
    async fn create_index(
        &mut self,
        command: &[Vec<u8>],
        is_alias: bool,
    ) -> Result<(), ImportError> {
        if !is_alias && self.status.indexes().iter().any(|it| *it == command[1..]) {
            return Ok(());
        }
        self.select(0).await?;
        let name = command[1].escape_ascii().to_string();
        match self.query_ok(&command.iter().map(Vec::as_slice).collect::<Vec<_>>()).await {
            Err(error) if error.is_reply(&ReplyError::INDEX_EXISTS) => {
                let text =
                    format!("the definition of the index `{name}`, because that name is in use");
                self.stats.skipped.insert(text);
            }
            // Only the errors for a name in use and for an omitted index have no code.
            Err(ImportError::Refused { error, .. })
                if is_alias && Code::of(error.as_bytes()).is_none() =>
            {
                self.stats.skipped.insert(format!("the alias `{name}`: {error}"));
            }
            Err(error) if error.is_out_of_memory() => {
                self.stats.record_omitted("indexes that do not fit into memory".to_owned(), &name);
            }
            created => drop(created?),
        }
        Ok(())
    }

    /// Completes the import after the last step. Returns when the keys have their true expiry times
    /// and all data is on the node's disk.
    pub fn finish(&mut self) -> LocalBoxFuture<'_, Result<(), ImportError>> {
        Box::pin(async move {
            self.start().await?;
            if self.transaction.take().is_some() {
                // The stream ended before EXEC, so the transaction never ran on the source.
                self.query_ok(&[b"DISCARD"]).await?;
                self.selected = u64::MAX; // it may have had a SELECT
            }
            self.check_target().await?;
            for (command, is_alias) in std::mem::take(&mut self.deferred_indexes) {
                self.create_index(&command, is_alias).await?;
            }
            let (own_user, users) = self.options.users.take().unwrap_or_default().into_commands();
            self.stats.restored_users = (own_user.len() + users.len()) as u64;
            let users = users.into_iter().map(|command| (0, command));
            for (db, command) in users.chain(std::mem::take(&mut self.deferred).into_iter().rev()) {
                self.send_in(db, &command).await?;
            }
            self.end_load().await?;
            match self.query_ok(&[b"WAITAOF", b"1", b"0", b"0"]).await {
                Err(error) if error.is_reply(&NO_LOCAL_DISK) => {
                    self.stats.is_in_memory_only = true;
                }
                synced => drop(synced?),
            }
            for command in own_user {
                self.send_in(0, &command).await?; // may revoke the importing user's permissions
            }
            self.await_replies().await
        })
    }

    /// Ends the load once the target has reported the evictions that the load has caused.
    async fn end_load(&mut self) -> Result<(), ImportError> {
        let (mut used_min, mut polls) = (u64::MAX, 0);
        while self.status().await?.text("evicting") == "yes" && polls < EVICTION_POLLS_MAX {
            let used = self.status.number("used");
            (used_min, polls) = (used.min(used_min), if used < used_min { 0 } else { polls + 1 });
            sleep(RETRY_DELAY).await;
        }
        self.check_memory()?;
        self.query_ok(&[b"LOAD", b"END"]).await?;
        let started = Instant::now();
        while self.status().await?.text("phase") == "ending" {
            wait_for_expiry_times(started).await?;
        }
        self.count_evicted_keys().await
    }

    async fn send(&mut self, args: &[&[u8]]) -> Result<(), ImportError> {
        self.send_batch().await?;
        self.target.send(args, Vec::new(), &mut self.stats).await
    }

    /// Sends a command for a database, or counts it as omitted if the target lacks that database.
    async fn send_in(&mut self, db: u64, args: &[Vec<u8>]) -> Result<(), ImportError> {
        if !self.select(db).await? {
            self.stats.record_omitted(self.beyond_databases("commands"), &display_key(&args[0]));
            return Ok(());
        }
        self.send(&args.iter().map(Vec::as_slice).collect::<Vec<_>>()).await
    }
}

/// Pauses before the next question to a target that has been restoring expiry times since `started`.
async fn wait_for_expiry_times(started: Instant) -> Result<(), ImportError> {
    sleep(RETRY_DELAY).await;
    (started.elapsed() < EXPIRY_TIMES_TIMEOUT)
        .then_some(())
        .ok_or(ImportError::ExpiryTimes(EXPIRY_TIMES_TIMEOUT))
}

/// Returns whether a command that RediSearch has logged leaves all keys unchanged. `name` is in upper
/// case. Such a command may refer to an index in the RDB file, which the import cannot read.
pub(super) fn only_changes_search_metadata(name: &[u8], args: &[Vec<u8>]) -> bool {
    let Some(name) = name.strip_prefix(b"FT.") else { return false };
    // The logged form of `FT.CREATE` is `FT._CREATEIFNX`, and the other commands are similar.
    let is = |start: &str| name.trim_prefix(b"_").starts_with(start.as_bytes());
    let has = |option: &[u8]| args.get(2).is_some_and(|it| it.eq_ignore_ascii_case(option));
    ["CREATE", "ALTER", "ALIAS", "SYN", "DICT"].into_iter().any(is)
        || is("DROPINDEX") && !has(b"DD")
        || is("DROP") && (has(b"KEEPDOCS") || has(b"_FORCEKEEPDOCS"))
}

/// Returns the arguments of `IDMP` or `IDMPAUTO` in an XADD of Redis 8.6. Redis logs only the entries that it
/// has added, so the command has the same effect without them.
fn idempotency_option(args: &[Vec<u8>]) -> Option<Range<usize>> {
    let mut at = 2;
    loop {
        at += match &*args.get(at)?.to_ascii_uppercase() {
            b"IDMP" => return (at + 3 <= args.len()).then_some(at..at + 3),
            b"IDMPAUTO" => return (at + 2 <= args.len()).then_some(at..at + 2),
            b"NOMKSTREAM" | b"KEEPREF" | b"DELREF" | b"ACKED" => 1,
            b"MAXLEN" | b"MINID" if matches!(&args.get(at + 1)?[..], b"=" | b"~") => 3,
            b"MAXLEN" | b"MINID" | b"LIMIT" => 2,
            _ => return None,
        };
    }
}

/// Converts a Redis 8 or Valkey 9 DUMP payload in a replicated command to a supported format.
fn convert_argument(payload: Option<&mut Vec<u8>>) {
    if let Some(payload) = payload
        && let Some(converted) = convert_payload(payload)
    {
        *payload = converted;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    #[test]
    fn setting_without_a_value_is_reported() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().build().expect("the runtime starts");
        runtime.block_on(async {
            let mut copier = Copier::new(Box::new(duplex(1024).0), None);
            let setting = RdbItem::Setting(b"evict-protect-keys".to_vec());
            copier.apply_item(setting).await.expect("nothing is sent");
            assert!(copier.stats.describe_omitted().contains("settings without a value"));
        });
    }

    #[test]
    fn silent_target_is_an_error() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.expect("the runtime starts").block_on(async {
            let (stream, _node) = duplex(1024);
            let mut copier = Copier::new(Box::new(stream), Some(Duration::from_millis(1)));
            assert!(matches!(copier.status().await, Err(ImportError::NoReply(_))));
        });
    }
}
