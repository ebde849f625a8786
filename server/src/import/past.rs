//! Selects the keys of a past state that `steadfast restore --to` writes. The state is exported to
//! an RDB file, and loaded like a backup. The node decides whether a key is missing, so a concurrent
//! write is never overwritten.

use std::collections::BTreeMap;

use steadfast_core::base::glob;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::xxh3::xxh3_128_with_seed;
use steadfast_core::entry::{self, BatchPart, Call, Op, Request, RequestBody};
use steadfast_core::state::load::{KeyUsage, LoadMode};

use super::ImportError;
use super::copier::Copier;
use super::feed::{Batches, ImportStep};
use super::metadata::Definition;
use super::plan::{Pass, Selection};
use super::report::ImportStats;
use super::status::TargetStatus;
use crate::history::{History, PastState, ReplaySource};
use crate::redis_format::{RdbEntry, RdbItem};

/// What the log says about the keys that clients have written since a flush. The target cannot tell
/// that a missing key was written and has expired since, or at which end a list grows.
#[derive(Debug, Default)]
pub struct LaterWrites {
    /// The sorted hashes of the keys that were overwritten or deleted.
    replaced: Vec<u64>,
    /// The sorted hashes of the keys that RPUSH has added to.
    growing_right: Vec<u64>,
    /// Whether a key without a TTL may have been evicted. Otherwise the target has each such key,
    /// unless it has refused the write for lack of memory.
    evicts_any_key: bool,
    first_missing: Option<u64>,
}

fn hash_of(db: u64, key: &[u8]) -> u64 {
    xxh3_128_with_seed(key, db) as u64
}

impl LaterWrites {
    /// Reads the entries after the flush that follows `past`, as far as the history has them.
    pub fn read(history: &History<'_>, past: &PastState) -> Self {
        let gateways = past.machine.gateways().states();
        let mut applied: BTreeMap<_, _> =
            gateways.map(|(node, it)| (node, (it.incarnation, it.last_applied))).collect();
        let (mut writes, flush_index) = (Self::default(), past.position.index + 1);
        writes.evicts_any_key = past
            .machine
            .settings()
            .all()
            .any(|(name, value)| name == "maxmemory-policy" && value.starts_with("allkeys"));
        for (index, logged) in (flush_index..).zip(history.entries_after(past.position.index)) {
            if !logged.as_ref().is_ok_and(|it| it.index == index) {
                writes.first_missing.get_or_insert(index);
            }
            let Ok(logged) = logged else { break };
            let Ok((stamp, ops)) = entry::decode_entry(logged.state_machine_payload()) else {
                continue;
            };
            for op in ops {
                let Ok(Op::Proposal(proposal)) = op else { continue };
                // After a change of leader, a proposal from before the flush can be logged again.
                let (last, this) = (
                    applied.entry(proposal.node).or_default(),
                    (proposal.incarnation, proposal.sequence),
                );
                let is_later =
                    std::mem::replace(last, this.max(*last)) < this && logged.index > flush_index;
                let batch = (proposal.part == BatchPart::Whole)
                    .then(|| entry::decode_whole_batch(proposal.bytes));
                for request in batch.into_iter().flatten().flatten() {
                    writes.add_request(&request, is_later && stamp.time <= request.latest);
                }
            }
        }
        for hashes in [&mut writes.replaced, &mut writes.growing_right] {
            hashes.sort_unstable();
            hashes.dedup();
            hashes.shrink_to_fit();
        }
        writes
    }

    /// Returns the index of the first later entry that could not be read, if there is one.
    pub const fn first_missing(&self) -> Option<u64> {
        self.first_missing
    }

    fn add_request(&mut self, request: &Request<'_>, is_later: bool) {
        // A request with ONCE may be the retry of a write from before the flush.
        let may_be_retry = |call: &Call<'_>| {
            let name = call.arguments().next().unwrap_or_default().to_ascii_uppercase();
            request.once.is_some() && !matches!(&*name, b"DEL" | b"UNLINK" | b"GETDEL")
        };
        match &request.body {
            RequestBody::Command(call) => self.add_call(call, is_later && !may_be_retry(call)),
            RequestBody::Transaction(transaction) => {
                // A transaction with WATCH may not have run.
                let has_run = is_later && transaction.watches().next().is_none();
                transaction
                    .calls()
                    .for_each(|call| self.add_call(&call, has_run && !may_be_retry(&call)));
            }
            RequestBody::Unblock { .. } => {}
        }
    }

    fn add_call(&mut self, call: &Call<'_>, has_run: bool) {
        let name = call.arguments().next().unwrap_or_default().to_ascii_uppercase();
        let arguments = call.arguments().skip(1).map(|key| hash_of(call.db.into(), key));
        let needs_key = |option: &[u8]| {
            [&b"XX"[..], b"IFEQ", b"IFDEQ"].iter().any(|it| option.eq_ignore_ascii_case(it))
        };
        let is_root = matches!(call.arguments().nth(2), None | Some(b"$" | b"."));
        match &*name {
            b"RPUSH" => self.growing_right.extend(arguments.take(1)),
            _ if !has_run => {}
            b"SET" if call.arguments().skip(3).any(needs_key) => {}
            b"SET" if !self.evicts_any_key && call.arguments().count() < 5 => {} // it has no TTL
            b"SET" | b"SETEX" | b"PSETEX" => self.replaced.extend(arguments.take(1)),
            b"MSET" if self.evicts_any_key => self.replaced.extend(arguments.step_by(2)),
            b"HSET" | b"HMSET" | b"HINCRBY" | b"SADD" | b"INCR" | b"INCRBY" | b"GETSET"
                if self.evicts_any_key =>
            {
                self.replaced.extend(arguments.take(1));
            }
            b"JSON.SET"
                if self.evicts_any_key && is_root && !call.arguments().skip(4).any(needs_key) =>
            {
                self.replaced.extend(arguments.take(1));
            }
            b"JSON.DEL" if is_root => self.replaced.extend(arguments.take(1)),
            b"DEL" | b"UNLINK" | b"GETDEL" => self.replaced.extend(arguments),
            _ => {}
        }
    }
}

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
        for db in (0..copier.status().await?.databases()).filter(|db| self.has_database(*db)) {
            copier.select(db).await?;
            let mut cursor = Some(b"0".to_vec());
            while let Some(from) = cursor {
                let reply = copier
                    .query_ok(&[b"SCAN", &from, b"MATCH", pattern, b"COUNT", b"1000"])
                    .await?;
                let (next, keys) = parse_scan_reply(&reply).ok_or(ImportError::Protocol)?;
                if !is_dry_run && !keys.is_empty() {
                    copier.query_ok(&[&[&b"UNLINK"[..]], &keys[..]].concat()).await?;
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
    later: LaterWrites,
    protected_patterns: String,
    now_ms: u64,
    idle_seconds: u64,
}

impl PastSelection {
    /// `past_ms` is the Unix time of the state, and `now_ms` the current one.
    pub fn new(
        filter: KeyFilter,
        later: LaterWrites,
        target: &TargetStatus,
        (past_ms, now_ms): (u64, u64),
    ) -> Self {
        /// Keeps a restored key older than every later write, however long the restore takes.
        const MARGIN_SECONDS: u64 = 3600;
        let protected_patterns = target.text("evict-protect-keys").to_owned();
        let idle_seconds = now_ms.saturating_sub(past_ms) / 1000 + MARGIN_SECONDS;
        Self { filter, later, protected_patterns, now_ms, idle_seconds }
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
        let hash = hash_of(entry.db, &entry.key);
        let skipped = if entry.expires_at.is_some_and(|at| at <= self.now_ms) {
            &mut stats.expired_keys
        } else if entry.lock_class != 0 && !self.filter.restores_locks {
            &mut stats.skipped_locks
        } else if self.later.replaced.binary_search(&hash).is_ok() {
            &mut stats.kept
        } else {
            let is_protected =
                self.protected_patterns.split_whitespace().map(str::as_bytes).any(matches);
            entry.grows_right = self.later.growing_right.binary_search(&hash).is_ok();
            entry.usage = Some(KeyUsage::Unused(self.idle_seconds));
            return Some(match (entry.is_queue, is_protected, entry.expires_at) {
                (true, false, Some(_)) => Pass::ExpiringQueues,
                (true, ..) => Pass::Queues,
                (false, true, _) => Pass::Protected,
                (false, false, None) => Pass::Data,
                (false, false, Some(_)) => Pass::Expiring,
            });
        };
        *skipped += 1;
        None
    }

    fn selects(&self, item: &RdbItem) -> bool {
        match item {
            // A flush drops the indexes along with the keys.
            RdbItem::Definition(line) => {
                matches!(Definition::parse(line), Some(Definition::Index(_)))
                    && self.filter.pattern.is_none()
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
                    (Reply::Int(-1), LoadMode::Merge)
                        if entry.is_queue && entry.expires_at.is_none() =>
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
