//! Selects the keys of a past state that `steadfast restore --to` and `steadfast undo` write. The
//! state is exported to an RDB file, and loaded like a backup. The node decides whether a key is
//! missing or was deleted during the load, so an undo never reverts a concurrent write.

use std::collections::BTreeMap;
use std::sync::Arc;

use steadfast_core::base::glob;
use steadfast_core::base::key_hash::slot_of;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::FIRST_LEVEL;
use steadfast_core::machine::TypeName;
use steadfast_core::state::Replicated;
use steadfast_core::state::load::{
    ElementId, KeyId, KeyUsage, KeyUses, LaterWrite, LoadMode, elements_of, large_value_digests,
};
use steadfast_server::redis_format::{RdbEntry, RdbItem};

use super::ImportError;
use super::copier::Copier;
use super::feed::{Batches, ImportStep};
use super::later_writes::LaterWrites;
use super::metadata::Definition;
use super::plan::{Everything, Pass, Selection};
use super::report::{ImportStats, LeftOut};
use super::status::TargetStatus;

/// Keeps a key that yields older than every later write, however long the restore takes.
const MARGIN_SECONDS: u64 = 3600;

/// The keys that the operator has chosen.
#[derive(Debug, Clone, Default)]
pub struct KeyFilter {
    /// A glob pattern, or `None` for all keys.
    pub pattern: Option<Vec<u8>>,
    /// The databases in ascending order, or `None` for all of them.
    pub databases: Option<Vec<usize>>,
    /// Whether locks are treated like all other keys.
    pub restores_locks: bool,
}

impl KeyFilter {
    pub(super) fn has_database(&self, db: u64) -> bool {
        self.databases.as_ref().is_none_or(|all| all.binary_search(&(db as usize)).is_ok())
    }

    pub(super) fn selects(&self, entry: &RdbEntry) -> bool {
        self.has_database(entry.db)
            && self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, &entry.key))
    }

    /// Returns the mode in which a key is overwritten.
    pub const fn replace_mode(&self) -> LoadMode {
        if self.restores_locks { LoadMode::Replace } else { LoadMode::ReplaceUnlessLock }
    }
}

/// Returns one entry for each key.
pub(super) fn entries_of(batch: Vec<ImportStep>) -> impl Iterator<Item = RdbEntry> {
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
    /// The rules of an undo (docs/guides/undo.md).
    Undo(Box<Undo>),
}

/// What decides about the keys of an undo.
#[derive(Debug)]
pub struct Undo {
    /// The writes since the flush.
    pub writes: LaterWrites,
    /// The glob patterns of the keys that come back even if that is doubtful, or needs eviction.
    merged: Vec<Vec<u8>>,
    /// The keys that eviction could have taken, in ascending order.
    evictable: Vec<KeyId>,
}

impl Undo {
    /// Takes the state before the flush, and the status of its node now. Has no writes yet.
    pub fn new(state: &Replicated, target: &TargetStatus, merged: Vec<Vec<u8>>) -> Self {
        let mut evictable = Vec::new();
        if state.evicts() && target.evicts() {
            state.visit_evictable_keys(target.bytes_without_ttl(), &mut |db, key| {
                evictable.push(KeyId::new(db as u64, key));
            });
        }
        evictable.sort_unstable();
        evictable.shrink_to_fit();
        Self { writes: LaterWrites::default(), merged, evictable }
    }
}

/// What a restore needs to know about a past state, besides its RDB file.
#[derive(Debug)]
pub struct PastSource {
    /// What happens to the keys that were written after that state.
    pub later: LaterKeys,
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
}

/// Selects keys and index definitions. The target keeps its functions, rules, feeds and users.
#[derive(Debug)]
pub struct PastSelection {
    filter: KeyFilter,
    source: Arc<PastSource>,
    /// Whether the target can add counters, and leave removed elements out of a collection.
    follows_elements: bool,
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
        Self { filter, source, follows_elements: target.level() > FIRST_LEVEL, now_ms }
    }

    /// The rules of an undo. Returns the pass of a key, or counts it in `stats` and returns `None`.
    fn select_for_undo(
        &self,
        undo: &Undo,
        entry: &mut RdbEntry,
        stats: &mut ImportStats,
    ) -> Option<Pass> {
        let (db, key, id) = (entry.db, &entry.key[..], KeyId::new(entry.db, &entry.key));
        let is_chosen = undo.merged.iter().any(|pattern| glob::matches(pattern, key));
        let is_collection =
            entry.is_queue() || matches!(entry.value_type, Some(TypeName::Hash | TypeName::Set));
        let writes = undo.writes.of_key(id);
        let mut uses = writes.map_or_else(KeyUses::empty, |it| it.uses);
        let has_ttl = entry.expires_at.is_some() || uses.contains(KeyUses::CHANGES_TTL);
        let is_counter = writes.is_some_and(|it| it.effect == LaterWrite::Named)
            && uses.only_counts()
            && (is_chosen || !has_ttl);
        if undo.writes.may_hide_values() && !is_chosen {
            uses.insert(KeyUses::SETS_VALUES);
        }
        let needs_level_2 = uses.intersects(KeyUses::HAS_REMOVALS | KeyUses::COUNTS);
        let is_inexact = needs_level_2 && !self.follows_elements
            || is_counter && !is_collection && !uses.only_counts();
        let may_be_released = entry.header().is_lock() && !self.filter.restores_locks && !is_chosen;
        match writes.map(|it| it.effect).filter(|it| *it != LaterWrite::Read || may_be_released) {
            _ if undo.writes.is_restored(id) => stats.restored_earlier += 1,
            Some(LaterWrite::Read) => stats.skipped_locks.add(db, key),
            Some(_) if !is_collection && !is_counter => stats.newer.add(db, key),
            Some(LaterWrite::Deleted) => stats.deleted_later.add(db, key),
            Some(effect) if !is_chosen && (effect == LaterWrite::MaybeDeleted || is_inexact) => {
                stats.leave_out(LeftOut::Unmerged, db, key);
            }
            _ => {
                stats.in_moved_slots += u64::from(undo.writes.has_moved(slot_of(key)));
                entry.mode = match is_collection {
                    true if is_chosen || entry.is_queue() => LoadMode::Merge,
                    // It may have expired since, or have been meant to.
                    true if uses.contains(KeyUses::CHANGES_TTL) => LoadMode::CompareOnly,
                    true => LoadMode::MergeUnlessChanged,
                    false if is_counter => LoadMode::Merge,
                    false => LoadMode::Keep,
                };
                entry.is_forced = is_chosen || entry.header().is_lock() && !may_be_released;
                entry.uses = uses;
                return Some(
                    self.undo_pass(entry, !is_chosen && undo.evictable.binary_search(&id).is_ok()),
                );
            }
        }
        None
    }

    /// Returns the pass of a key in an undo, and makes a key that yields the first to be evicted.
    fn undo_pass(&self, entry: &mut RdbEntry, is_evictable: bool) -> Pass {
        let has_ttl = entry.expires_at.is_some();
        let pass = match (entry.is_queue(), is_evictable) {
            (true, _) if entry.uses.contains(KeyUses::HAS_CONSUMERS) => Pass::ConsumedQueues,
            (true, true) => Pass::EvictableQueues,
            (true, false) => Pass::Queues,
            (false, true) if has_ttl => Pass::Expiring,
            (false, true) => Pass::Evictable,
            (false, false) => Pass::Data,
        };
        if pass.yields() {
            // The keys with a TTL go first, because jobs may refer to the others.
            let idle_seconds = self.now_ms.saturating_sub(self.source.unix_ms) / 1000;
            let margin = MARGIN_SECONDS * (1 + u64::from(has_ttl));
            entry.usage = Some(KeyUsage::Unused(idle_seconds + margin));
        }
        pass
    }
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
        let id = KeyId::new(entry.db, &entry.key);
        entry.digest = self.source.digests.get(&id).copied().unwrap_or(0);
        entry.compresses.get_or_insert(false); // the keys have fitted as they are
        entry.mode = match &self.source.later {
            LaterKeys::Undo(undo) => return self.select_for_undo(undo, entry, stats),
            // Its holder may have released it since.
            _ if entry.header().is_lock() && !self.filter.restores_locks => {
                stats.skipped_locks.add(entry.db, &entry.key);
                return None;
            }
            LaterKeys::Replace => self.filter.replace_mode(),
            LaterKeys::Keep => LoadMode::Keep,
        };
        Everything(entry.mode).select_key(entry, stats)
    }

    /// Workers remove far more elements than the old value had, so only those of this part are sent.
    fn add_removals(&self, entry: &mut RdbEntry) {
        let (LaterKeys::Undo(undo), true) = (&self.source.later, self.follows_elements) else {
            return;
        };
        let id = KeyId::new(entry.db, &entry.key);
        let mut found = match undo.writes.removals(id) {
            [] => return,
            all if entry.value_type == Some(TypeName::Stream) => {
                if entry.part.is_first() {
                    all.to_vec()
                } else {
                    Vec::new()
                }
            }
            all => {
                let position = |it| all.binary_search_by_key(&(id, it), |(key, _)| *key).ok();
                let elements = elements_of(id, &entry.payload, entry.part).into_iter();
                elements.filter_map(|element| Some(all[position(element)?])).collect()
            }
        };
        found.sort_unstable();
        found.dedup();
        let encode = |((_, element), copies): ((KeyId, ElementId), u8)| {
            element.0.into_iter().chain([copies])
        };
        entry.removed = found.into_iter().flat_map(encode).collect();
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

/// Counts what loading the keys in `batches` would do if they all fitted and could be merged, and if no existing
/// key were equal or a lock. Changes nothing.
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
                    (Reply::Int(1), LoadMode::Merge | LoadMode::MergeUnlessChanged) => {
                        stats.merged += 1;
                    }
                    (Reply::Int(1), LoadMode::Keep) => stats.newer.add(entry.db, &entry.key),
                    (_, LoadMode::CompareOnly) => {
                        stats.leave_out(LeftOut::Unmerged, entry.db, &entry.key);
                    }
                    _ => stats.keys += 1,
                }
            }
        }
    }
    Ok(())
}
