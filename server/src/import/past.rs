//! Selects the keys of a past state that `steadfast restore --to` writes. The state is exported to
//! an RDB file, and loaded like a backup. The node decides whether a key is missing, so a concurrent
//! write is never overwritten.

use std::sync::Arc;

use steadfast_core::base::glob;
use steadfast_core::base::reply::Reply;
use steadfast_core::state::load::{KeyUsage, LoadMode, LoadOutcome};

use super::ImportError;
use super::copier::Copier;
use super::feed::{Batches, ImportStep};
use super::later_writes::{KeyId, LaterWrites};
use super::metadata::Definition;
use super::plan::{Pass, Selection};
use super::report::ImportStats;
use super::status::TargetStatus;
use crate::redis_format::{RdbEntry, RdbItem};

/// Keeps a restored key older than every later write, however long the restore takes.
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

    /// Deletes the chosen keys on the target, or only counts them in a dry run. Does not flush,
    /// which would change the meaning of `before-flush` for another attempt.
    ///
    /// # Errors
    /// The target refuses a command.
    pub async fn delete_keys(
        &self,
        copier: &mut Copier,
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
                let (next, keys) = parse_scan_reply(&reply).ok_or(ImportError::Protocol)?;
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

/// Selects keys and index definitions. The target keeps its functions, rules, feeds and users.
#[derive(Debug)]
pub struct PastSelection {
    filter: KeyFilter,
    later: Arc<LaterWrites>,
    protected_patterns: String,
    now_ms: u64,
    idle_seconds: u64,
}

impl PastSelection {
    /// `past_ms` is the Unix time of the state, and `now_ms` the current one.
    pub fn new(
        filter: KeyFilter,
        later: impl Into<Arc<LaterWrites>>,
        target: &TargetStatus,
        (past_ms, now_ms): (u64, u64),
    ) -> Self {
        let protected_patterns = target.text("evict-protect-keys").to_owned();
        let idle_seconds = now_ms.saturating_sub(past_ms) / 1000;
        Self { filter, later: later.into(), protected_patterns, now_ms, idle_seconds }
    }
}

impl Selection for PastSelection {
    fn select_key(&self, entry: &mut RdbEntry, stats: &mut ImportStats) -> Option<Pass> {
        let matches = |pattern: &[u8]| glob::matches(pattern, &entry.key);
        if !self.filter.has_database(entry.db)
            || !self.filter.pattern.as_deref().is_none_or(matches)
        {
            return None;
        }
        let id = KeyId::new(entry.db, &entry.key);
        let skipped = if entry.expires_at.is_some_and(|at| at <= self.now_ms) {
            &mut stats.expired_keys
        } else if entry.role != 0 && !entry.is_queue && !self.filter.restores_locks {
            &mut stats.skipped_locks
        } else if self.later.is_replaced(id) {
            if entry.is_queue {
                stats.record_queue(LoadOutcome::Kept, entry.db, &entry.key);
            }
            &mut stats.kept
        } else if self.later.is_restored(id) {
            &mut stats.restored_earlier
        } else {
            let is_protected =
                self.protected_patterns.split_whitespace().map(str::as_bytes).any(matches);
            entry.grows_right = self.later.grows_right(id);
            entry.has_consumers = self.later.has_consumers(id);
            // Cache entries are evicted before the keys that jobs may refer to.
            let is_cached = entry.expires_at.is_some() && !entry.has_consumers;
            let margin = MARGIN_SECONDS * (1 + u64::from(is_cached));
            entry.usage = Some(KeyUsage::Unused(self.idle_seconds + margin));
            return Some(
                match (entry.is_queue, is_protected || entry.has_consumers, entry.expires_at) {
                    (true, ..) if entry.has_consumers => Pass::ConsumedQueues,
                    (true, false, Some(_)) => Pass::ExpiringQueues,
                    (true, ..) => Pass::Queues,
                    (false, true, _) => Pass::Protected,
                    (false, false, None) => Pass::Data,
                    (false, false, Some(_)) => Pass::Expiring,
                },
            );
        };
        *skipped += 1;
        None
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
            item => matches!(item, RdbItem::FencingToken(_)),
        }
    }
}

/// Counts what loading the keys in `batches` would do if they all fitted, and changes nothing.
///
/// # Errors
/// The source cannot be read, or the target refuses a command.
pub async fn dry_run(
    copier: &mut Copier,
    mut batches: Batches,
    mode: LoadMode,
) -> Result<(), ImportError> {
    while let Some(batch) = batches.recv().await {
        let entries = batch?.into_iter().filter_map(|step| match step {
            ImportStep::Item(RdbItem::Key(entry)) if entry.part.is_last() => Some(entry),
            _ => None,
        });
        for entries in entries.collect::<Vec<_>>().chunk_by(|one, next| one.db == next.db) {
            copier.select(entries[0].db).await?;
            let commands: Vec<_> = entries.iter().map(|it| vec![&b"PTTL"[..], &it.key]).collect();
            let (replies, stats) =
                (copier.target.query(&commands, &mut copier.stats).await?, &mut copier.stats);
            for (entry, reply) in entries.iter().zip(replies) {
                match (reply, mode) {
                    (Reply::Error(error), _) => {
                        return Err(ImportError::refused("PTTL".into(), &error));
                    }
                    (Reply::Int(-2), _) => stats.keys += 1,
                    (Reply::Int(ttl), LoadMode::Merge)
                        if entry.has_consumers
                            || entry.is_queue && ttl == -1 && entry.expires_at.is_none() =>
                    {
                        stats.merged += 1;
                    }
                    (_, LoadMode::Replace) => {
                        (stats.keys, stats.kept) = (stats.keys + 1, stats.kept + 1);
                    }
                    _ => stats.kept += 1,
                }
            }
        }
    }
    Ok(())
}
