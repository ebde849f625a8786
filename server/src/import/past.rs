//! Selects the keys of a past state that `steadfast restore --to` and `steadfast undo` write. The
//! state is exported to an RDB file, and loaded like a backup. The node decides whether a key is
//! missing or was deleted during the load, so an undo never reverts a concurrent write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use steadfast_core::base::glob;
use steadfast_core::base::reply::Reply;
use steadfast_core::machine::TypeName;
use steadfast_core::state::Replicated;
use steadfast_core::state::load::{KeyUsage, LaterWrite, LoadMode, large_value_digests};

use super::ImportError;
use super::copier::Copier;
use super::feed::{Batches, ImportStep};
use super::key_id::KeyId;
use super::later_writes::LaterWrites;
use super::metadata::Definition;
use super::plan::{Everything, Pass, Selection};
use super::report::{ImportStats, LeftOut};
use super::status::TargetStatus;
use crate::redis_format::{RdbEntry, RdbItem};

/// Keeps a key that yields older than every later write, however long the restore takes.
const MARGIN_SECONDS: u64 = 3600;

/// The keys that the operator has chosen.
#[derive(Debug, Clone, Default)]
pub struct KeyFilter {
    /// A glob pattern, or `None` for all keys.
    pub pattern: Option<Vec<u8>>,
    /// The databases in ascending order, or `None` for all of them.
    pub databases: Option<Vec<usize>>,
    /// Whether to restore lock-like keys too.
    pub restores_locks: bool,
}

impl KeyFilter {
    fn has_database(&self, db: u64) -> bool {
        self.databases.as_ref().is_none_or(|all| all.binary_search(&(db as usize)).is_ok())
    }

    fn selects(&self, entry: &RdbEntry) -> bool {
        self.has_database(entry.db)
            && self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, &entry.key))
    }

    /// Deletes the chosen keys of the target that are not in `spared`, or only counts them in a dry
    /// run.
    ///
    /// # Errors
    /// The target refuses a command.
    pub async fn delete_keys(
        &self,
        copier: &mut Copier,
        spared: &PastKeys,
        is_dry_run: bool,
    ) -> Result<(), ImportError> {
        let pattern = self.pattern.as_deref().unwrap_or(b"*");
        if !is_dry_run {
            copier.start().await?;
        }
        // On a shard, the keys of one command must be in one slot.
        let keys_max = if copier.status().await?.shard().is_some() { 1 } else { usize::MAX };
        for db in (0..copier.status().await?.databases()).filter(|db| self.has_database(*db)) {
            copier.select(db).await?;
            let mut cursor = Some(b"0".to_vec());
            while let Some(from) = cursor {
                let reply = copier
                    .query_ok(&[b"SCAN", &from, b"MATCH", pattern, b"COUNT", b"1000"])
                    .await?;
                let (next, mut keys) = parse_scan_reply(&reply).ok_or(ImportError::Protocol)?;
                keys.retain(|key| !spared.0.contains(&KeyId::new(db, key)));
                if !is_dry_run && !keys.is_empty() {
                    let commands = keys.chunks(keys_max).map(|it| [&[&b"UNLINK"[..]], it].concat());
                    let commands: Vec<_> = commands.collect();
                    for reply in copier.target.query(&commands, &mut copier.stats).await? {
                        if let Reply::Error(error) = reply {
                            return Err(ImportError::refused("UNLINK".into(), &error));
                        }
                    }
                }
                copier.stats.deleted += keys.len() as u64;
                cursor = (next != b"0").then(|| next.to_vec());
            }
        }
        Ok(())
    }
}

/// Parses a SCAN reply into the next cursor and the keys.
fn parse_scan_reply<'r>(reply: &'r Reply<'static>) -> Option<(&'r [u8], Vec<&'r [u8]>)> {
    let Reply::Array(parts) = reply else { return None };
    let [Reply::Bulk(cursor), Reply::Array(keys)] = &parts[..] else { return None };
    let keys = keys.iter().map(|key| if let Reply::Bulk(key) = key { Some(&**key) } else { None });
    Some((cursor, keys.collect::<Option<_>>()?))
}

/// The chosen keys of past states, which a restore does not delete.
#[derive(Debug, Default)]
pub struct PastKeys(BTreeSet<KeyId>);

impl PastKeys {
    /// Adds the keys in `batches` that `filter` selects, unless they have expired at the Unix time
    /// `now_ms`. A lock is added anyway, because its holder may have extended it.
    ///
    /// # Errors
    /// The source cannot be read.
    pub async fn add(
        &mut self,
        mut batches: Batches,
        filter: &KeyFilter,
        now_ms: u64,
    ) -> Result<(), ImportError> {
        while let Some(batch) = batches.recv().await {
            let entries = entries_of(batch?).filter(|entry| filter.selects(entry));
            let entries =
                entries.filter(|it| is_lock(it) || it.expires_at.is_none_or(|at| at > now_ms));
            self.0.extend(entries.map(|entry| KeyId::new(entry.db, &entry.key)));
        }
        Ok(())
    }
}

/// Returns one entry for each key.
fn entries_of(batch: Vec<ImportStep>) -> impl Iterator<Item = RdbEntry> {
    batch.into_iter().filter_map(|step| match step {
        ImportStep::Item(RdbItem::Key(entry)) if entry.part.is_last() => Some(entry),
        _ => None,
    })
}

/// What happens to the keys that were written after a past state.
#[derive(Debug)]
pub enum LaterKeys {
    /// They get their old values, unless they are locks now and the filter skips locks.
    Replace,
    /// Those that exist are kept.
    Keep,
    /// The rule of an undo (docs/guides/undo.md).
    Undo {
        /// The writes since the flush.
        writes: LaterWrites,
        /// The glob patterns of the keys that hold the data of jobs. They never yield to later
        /// writes, and collections among them are merged unless they were deleted.
        merged: Vec<Vec<u8>>,
    },
}

/// What a restore needs to know about a past state, besides its RDB file.
#[derive(Debug)]
pub struct PastSource {
    later: LaterKeys,
    unix_ms: u64,
    digests: BTreeMap<KeyId, u64>,
}

impl PastSource {
    /// Describes `state`, which can then be freed.
    pub fn new(state: &Replicated, later: LaterKeys) -> Self {
        let mut digests = BTreeMap::new();
        large_value_digests(state, &mut |db, key, digest| {
            digests.insert(KeyId::new(db as u64, key), digest);
        });
        Self { later, unix_ms: state.last_stamp().wall_ms(), digests }
    }

    /// Returns the writes since the flush, if this is the source of an undo.
    pub const fn later_writes(&self) -> Option<&LaterWrites> {
        match &self.later {
            LaterKeys::Undo { writes, .. } => Some(writes),
            LaterKeys::Replace | LaterKeys::Keep => None,
        }
    }

    /// Like [`Self::later_writes`], for adding more of them.
    pub const fn later_writes_mut(&mut self) -> Option<&mut LaterWrites> {
        match &mut self.later {
            LaterKeys::Undo { writes, .. } => Some(writes),
            LaterKeys::Replace | LaterKeys::Keep => None,
        }
    }
}

/// Selects keys and index definitions. The target keeps its functions, rules, feeds and users.
#[derive(Debug)]
pub struct PastSelection {
    filter: KeyFilter,
    source: Arc<PastSource>,
    protected_patterns: String,
    /// Whether the target's policy evicts only keys with a TTL.
    is_volatile: bool,
    now_ms: u64,
}

impl PastSelection {
    /// `now_ms` is the current Unix time.
    pub fn new(
        filter: KeyFilter,
        source: Arc<PastSource>,
        target: &TargetStatus,
        now_ms: u64,
    ) -> Self {
        let protected_patterns = target.text("evict-protect-keys").to_owned();
        let is_volatile = target.text("maxmemory-policy").starts_with("volatile");
        Self { filter, source, protected_patterns, is_volatile, now_ms }
    }

    /// Returns the pass of a key in an undo, and makes a key that yields the first to be evicted.
    fn undo_pass(&self, entry: &mut RdbEntry, merged: &[Vec<u8>]) -> Pass {
        let protected = self.protected_patterns.split_whitespace().map(str::as_bytes);
        let mut patterns = protected.chain(merged.iter().map(Vec::as_slice));
        let is_protected =
            is_lock(entry) || patterns.any(|pattern| glob::matches(pattern, &entry.key));
        let is_cached = entry.expires_at.is_some() && !is_protected;
        let is_string = entry.value_type == Some(TypeName::String);
        let pass = match (entry.is_queue(), is_cached) {
            (true, _) if entry.has_consumers => Pass::ConsumedQueues,
            (true, true) => Pass::ExpiringQueues,
            (true, false) => Pass::Queues,
            (false, true) => Pass::Expiring,
            (false, false) if is_string && !is_protected && !self.is_volatile => Pass::Strings,
            (false, false) => Pass::Data,
        };
        if pass.yields() {
            // The keys with a TTL go first, because jobs may refer to the others.
            let idle_seconds = self.now_ms.saturating_sub(self.source.unix_ms) / 1000;
            let margin = MARGIN_SECONDS * (1 + u64::from(is_cached));
            entry.usage = Some(KeyUsage::Unused(idle_seconds + margin));
        }
        pass
    }
}

fn is_lock(entry: &RdbEntry) -> bool {
    entry.header().is_lock()
}

/// The rule of an undo. Returns how a key is loaded, or counts it in `stats` and returns `None`.
fn undo_mode(
    entry: &RdbEntry,
    writes: &LaterWrites,
    merged: &[Vec<u8>],
    stats: &mut ImportStats,
) -> Option<LoadMode> {
    let id = KeyId::new(entry.db, &entry.key);
    let is_hash_or_set = matches!(entry.value_type, Some(TypeName::Hash | TypeName::Set));
    let is_chosen = (is_hash_or_set || entry.is_queue())
        && merged.iter().any(|pattern| glob::matches(pattern, &entry.key));
    let is_merged = entry.is_queue() || is_chosen;
    match writes.of_key(id) {
        _ if writes.is_restored(id) => stats.restored_earlier += 1,
        Some(LaterWrite::Deleted) if is_merged => stats.deleted_later.add(entry.db, &entry.key),
        Some(LaterWrite::MaybeDeleted) if is_merged && !is_chosen => {
            stats.leave_out(LeftOut::Unmerged, entry.db, &entry.key);
        }
        _ if is_merged => return Some(LoadMode::Merge),
        Some(LaterWrite::Named | LaterWrite::MaybeDeleted) if is_hash_or_set => {
            return Some(LoadMode::CompareOnly);
        }
        Some(_) => stats.newer.add(entry.db, &entry.key),
        None if is_hash_or_set => return Some(LoadMode::Compare),
        None => return Some(LoadMode::Keep),
    }
    None
}

impl Selection for PastSelection {
    fn select_key(&self, entry: &mut RdbEntry, stats: &mut ImportStats) -> Option<Pass> {
        if !self.filter.selects(entry) {
            return None;
        }
        if entry.expires_at.is_some_and(|at| at <= self.now_ms) {
            stats.expired_keys += 1;
            return None;
        }
        if is_lock(entry) && !self.filter.restores_locks {
            stats.skipped_locks += 1;
            return None;
        }
        let id = KeyId::new(entry.db, &entry.key);
        entry.digest = self.source.digests.get(&id).copied().unwrap_or(0);
        match &self.source.later {
            LaterKeys::Replace if self.filter.restores_locks => entry.mode = LoadMode::Replace,
            LaterKeys::Replace => entry.mode = LoadMode::ReplaceUnlessLock,
            LaterKeys::Keep => entry.mode = LoadMode::Keep,
            LaterKeys::Undo { writes, merged } => {
                entry.mode = undo_mode(entry, writes, merged, stats)?;
                entry.grows_right = writes.grows_right(id);
                entry.has_consumers = writes.has_consumers(id);
                return Some(self.undo_pass(entry, merged));
            }
        }
        Everything.select_key(entry, stats)
    }

    fn selects(&self, item: &RdbItem) -> bool {
        match item {
            // A flush drops the indexes along with the keys.
            RdbItem::Definition(line) => {
                matches!(
                    Definition::parse(line),
                    Some(Definition::Index(_) | Definition::IndexAlias(_))
                ) && self.filter.pattern.is_none()
                    && self.filter.has_database(0)
            }
            item => matches!(item, RdbItem::FencingToken(_) | RdbItem::FencingLead(_)),
        }
    }
}

/// Counts what loading the keys in `batches` would do if they all fitted and no existing key were
/// equal. Changes nothing.
///
/// # Errors
/// The source cannot be read, or the target refuses a command.
pub async fn dry_run(copier: &mut Copier, mut batches: Batches) -> Result<(), ImportError> {
    while let Some(batch) = batches.recv().await {
        for entries in
            entries_of(batch?).collect::<Vec<_>>().chunk_by(|one, next| one.db == next.db)
        {
            copier.select(entries[0].db).await?;
            let commands: Vec<_> = entries.iter().map(|it| vec![&b"EXISTS"[..], &it.key]).collect();
            let (replies, stats) =
                (copier.target.query(&commands, &mut copier.stats).await?, &mut copier.stats);
            for (entry, reply) in entries.iter().zip(replies) {
                match (reply, entry.mode) {
                    (Reply::Error(error), _) => {
                        return Err(ImportError::refused("EXISTS".into(), &error));
                    }
                    (Reply::Int(1), LoadMode::Merge) => stats.merged += 1,
                    (Reply::Int(1), LoadMode::Keep) => stats.newer.add(entry.db, &entry.key),
                    (Reply::Int(1), LoadMode::Compare) | (_, LoadMode::CompareOnly) => {
                        stats.leave_out(LeftOut::Unmerged, entry.db, &entry.key);
                    }
                    _ => stats.keys += 1,
                }
            }
        }
    }
    Ok(())
}
