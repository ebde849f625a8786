//! Writes the keys of a past state to a running node, for `steadfast restore --to`. Each key is one
//! RESTORE command. Without REPLACE, the node itself decides whether the key is missing, so a
//! concurrent write is never overwritten.

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::glob;
use steadfast_core::base::reply::Reply;
use steadfast_core::machine::{ReadOutcome, StateMachine};
use steadfast_replication::ports::{Clock, LocalBoxFuture};

use super::ImportError;
use super::copier::{Copier, ExistingData, parse_scan_reply};
use super::expiry::PAYLOAD_BYTES_MAX;
use super::target::display_key;

/// A key of a past state.
struct PastKey {
    db: usize,
    key: Vec<u8>,
    /// The expiry as Unix time in milliseconds, if any.
    expires_at: Option<u64>,
    /// The value, in the format that RESTORE accepts.
    payload: Vec<u8>,
}

/// A batch of keys is sent once it has reached one of these sizes.
const BATCH_KEYS: usize = 1000;
const BATCH_BYTES: usize = 1 << 20;

/// What a restore does with the keys that the target has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExistingKeys {
    /// Overwrite those that the past state has too.
    Overwrite,
    /// Leave all of them unchanged.
    Keep,
    /// Delete all selected keys first.
    Delete,
}

/// Which keys to restore, and how.
#[derive(Clone, Copy)]
pub struct PastRestore<'a> {
    /// A glob pattern that selects keys.
    pub pattern: &'a [u8],
    /// The selected database, or `None` for all of them.
    pub db: Option<usize>,
    /// What to do with the keys that the target has.
    pub existing: ExistingKeys,
    /// Whether to restore lock-like keys too.
    pub restores_locks: bool,
    /// Whether to count the keys without changing anything.
    pub is_dry_run: bool,
    /// The clock that decides which keys have expired since.
    pub clock: &'a dyn Clock,
}

/// The numbers of keys that a restore has handled, or would handle in a dry run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestoreCounts {
    /// Keys that were written.
    pub restored: u64,
    /// Keys that the target already had. Without `ExistingKeys::Keep`, only a dry run counts them.
    pub existing: u64,
    /// Keys that were deleted first.
    pub deleted: u64,
    /// Lock-like keys, which are skipped because their holders have lost them.
    pub locks: u64,
    /// Keys that are skipped because their deadlines have passed since.
    pub expired: u64,
}

impl PastRestore<'_> {
    /// Writes the selected keys of `past`, and returns when they are on the node's disk. `counts`
    /// is also valid after an error. `on_progress` is called after each batch.
    ///
    /// # Errors
    /// Fails at the first command that the target refuses.
    pub fn run<'a>(
        &'a self,
        past: &'a StateMachine,
        copier: &'a mut Copier,
        counts: &'a mut RestoreCounts,
        on_progress: &'a dyn Fn(&RestoreCounts),
    ) -> LocalBoxFuture<'a, Result<(), ImportError>> {
        Box::pin(async move {
            copier.begin(ExistingData::Keep).await?;
            let is_selected = |db: &usize| self.db.is_none_or(|selected| selected == *db);
            let databases: Vec<usize> = past.databases_in_use().filter(is_selected).collect();
            // If the target has too few databases, fail before anything is changed.
            select(copier, self.db.or_else(|| databases.last().copied()).unwrap_or(0)).await?;
            if self.existing == ExistingKeys::Delete {
                for db in (0..copier.databases() as usize).filter(is_selected) {
                    select(copier, db).await?;
                    self.delete_keys(copier, counts, on_progress).await?;
                }
            }
            for db in databases {
                select(copier, db).await?;
                let mut keys =
                    dumped_keys(past, db).filter(|it| glob::matches(self.pattern, &it.key));
                loop {
                    let batch = next_batch(&mut keys, past, self, counts);
                    if batch.is_empty() {
                        break;
                    }
                    self.send(&batch, copier, counts).await?;
                    on_progress(counts);
                }
            }
            if self.pattern == b"*" && is_selected(&0) {
                // A flush drops the indexes along with the keys.
                past.index_definitions().for_each(|command| copier.add_index(command));
            }
            if self.is_dry_run { Ok(()) } else { copier.finish().await }
        })
    }

    /// Does not use FLUSHDB, which would change the meaning of `before-flush` for another attempt.
    async fn delete_keys(
        &self,
        copier: &mut Copier,
        counts: &mut RestoreCounts,
        on_progress: &dyn Fn(&RestoreCounts),
    ) -> Result<(), ImportError> {
        let mut cursor = b"0".to_vec();
        loop {
            let scan: [&[u8]; 6] = [b"SCAN", &cursor, b"MATCH", self.pattern, b"COUNT", b"1000"];
            let (next, keys) = parse_scan_reply(&copier.query(&scan).await?)?;
            if !self.is_dry_run && !keys.is_empty() {
                let keys = keys.iter().map(Vec::as_slice);
                let unlink: Vec<&[u8]> = std::iter::once(&b"UNLINK"[..]).chain(keys).collect();
                copier.query_ok(&unlink).await?;
            }
            counts.deleted += keys.len() as u64;
            on_progress(counts);
            if next == b"0" {
                return Ok(());
            }
            cursor = next;
        }
    }

    async fn send(
        &self,
        batch: &[PastKey],
        copier: &mut Copier,
        counts: &mut RestoreCounts,
    ) -> Result<(), ImportError> {
        let deadline = |key: &PastKey| key.expires_at.unwrap_or(0).to_string();
        let deadlines: Vec<String> = batch.iter().map(deadline).collect();
        let mut commands: Vec<Vec<&[u8]>> = Vec::new();
        for (PastKey { key, payload, .. }, deadline) in batch.iter().zip(&deadlines) {
            if payload.len() > PAYLOAD_BYTES_MAX {
                copier
                    .stats
                    .record_omitted("values larger than 512 MB".to_owned(), &display_key(key));
            } else if self.is_dry_run {
                commands.push(vec![b"EXISTS", key]);
            } else {
                let replaces =
                    self.existing != ExistingKeys::Keep || is_injected(Canary::UndoOverwrites);
                let replace = replaces.then_some(&b"REPLACE"[..]);
                let restore: [&[u8]; 5] =
                    [b"RESTORE", key, deadline.as_bytes(), payload, b"ABSTTL"];
                commands.push(restore.into_iter().chain(replace).collect());
            }
        }
        let replies = copier.target.query(&commands, &mut copier.stats).await?;
        let mut refused = None;
        for (command, reply) in commands.iter().zip(replies) {
            let exists = match reply {
                Reply::Error(error) if !error.text().starts_with(b"BUSYKEY") => {
                    let (name, key) = (command[0].escape_ascii(), display_key(command[1]));
                    refused.get_or_insert_with(|| {
                        ImportError::refused(format!("`{name} {key}`"), &error)
                    });
                    continue;
                }
                reply => matches!(reply, Reply::Error(_) | Reply::Int(1)),
            };
            counts.existing += u64::from(exists);
            counts.restored += u64::from(!exists || self.existing != ExistingKeys::Keep);
        }
        refused.map_or(Ok(()), Err)
    }
}

async fn select(copier: &mut Copier, db: usize) -> Result<(), ImportError> {
    copier.query_ok(&[b"SELECT", db.to_string().as_bytes()]).await
}

/// Takes the next keys to write, and counts the skipped ones. The result is empty at the end.
fn next_batch(
    keys: &mut impl Iterator<Item = PastKey>,
    past: &StateMachine,
    restore: &PastRestore<'_>,
    counts: &mut RestoreCounts,
) -> Vec<PastKey> {
    let now_ms = restore.clock.wall_ms();
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while batch.len() < BATCH_KEYS
        && bytes < BATCH_BYTES
        && let Some(key) = keys.next()
    {
        if key.expires_at.is_some_and(|at| at <= now_ms) {
            counts.expired += 1;
        } else if !restore.restores_locks && past.is_lock_like(key.db, &key.key) {
            counts.locks += 1;
        } else {
            bytes += key.key.len() + key.payload.len();
            batch.push(key);
        }
    }
    batch
}

/// Iterates over the live keys of a database, with their values in DUMP format.
fn dumped_keys(machine: &StateMachine, db: usize) -> impl Iterator<Item = PastKey> {
    let mut cursor = Some(b"0".to_vec());
    let pages = std::iter::from_fn(move || {
        let reply = read(machine, db, &[b"SCAN", &cursor.take()?, b"COUNT", b"1000"]);
        let (next, keys) = parse_scan_reply(&reply).ok()?;
        cursor = Some(next).filter(|next| next != b"0");
        Some(keys)
    });
    pages.flatten().filter_map(move |key| {
        let Reply::Bulk(payload) = read(machine, db, &[b"DUMP", &key]) else { return None };
        let expires_at = match read(machine, db, &[b"PEXPIRETIME", &key]) {
            Reply::Int(at) => u64::try_from(at).ok(),
            _ => None,
        };
        Some(PastKey { db, key, expires_at, payload: payload.into_owned() })
    })
}

/// Runs a read command at the log time of the last entry. Keys that had expired by then are not
/// visible.
fn read<'m>(machine: &'m StateMachine, db: usize, argv: &[&[u8]]) -> Reply<'m> {
    match machine.read(db, argv, machine.last_stamp().time, 0) {
        ReadOutcome::Reply(reply) => reply,
        ReadOutcome::AwaitStamp(_) => Reply::Nil,
    }
}
