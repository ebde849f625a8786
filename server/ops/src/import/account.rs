//! Counts each key of a load exactly once.
//!
//! The target replies with an outcome for each key, and sends a message for each key that it
//! evicts. Both arrive in the order of the log. A key that is evicted before the load ends is left
//! out.

use std::collections::BTreeMap;

use steadfast_core::base::error::Code;
use steadfast_core::base::reply::Reply;
use steadfast_core::state::load::{KeyHeader, KeyId, LoadMode, LoadOutcome, LoadRoom, RecordBatch};

use super::ImportError;
use super::eviction::{Effect, EvictedKeys};
use super::keys::LoadCommand;
use super::report::{ImportStats, LeftOut, describe_key};

/// Which of the target's keys belong to the source.
#[derive(Debug, Default)]
pub(super) enum SourceKeys {
    /// All of them, because the target was empty, and has no other client or evicts nothing.
    #[default]
    All,
    /// All of them, and the commands of the source go on changing them.
    Replayed(EvictedKeys),
    /// These, each with the way in which it was counted.
    Listed(BTreeMap<KeyId, (LoadOutcome, LoadMode)>),
}

/// Turns the replies and messages of the target into [`ImportStats`].
#[derive(Debug, Default)]
pub(super) struct Account {
    source_keys: SourceKeys,
    /// Whether an earlier part of the current key has decided its outcome.
    is_decided: bool,
}

impl Account {
    pub(super) fn new(source_keys: SourceKeys) -> Self {
        Self { source_keys, ..Self::default() }
    }

    /// Counts the keys of a command.
    pub(super) fn count_reply(
        &mut self,
        command: &LoadCommand,
        reply: &Reply<'_>,
        stats: &mut ImportStats,
    ) -> Result<(), ImportError> {
        let mut headers = RecordBatch::headers(&command.records);
        let outcomes = match reply {
            Reply::Bulk(outcomes) if outcomes.len() == command.keys => &outcomes[..],
            Reply::Error(error) if error.code() == Some(Code::OutOfMemory) => {
                &vec![LoadOutcome::NoRoom as u8; command.keys]
            }
            Reply::Error(error) => {
                let name = describe_key(headers.next().unwrap_or_default().key, command.db);
                return Err(ImportError::refused(name, error));
            }
            _ => return Err(ImportError::Protocol),
        };
        for (header, byte) in headers.zip(outcomes) {
            let outcome = LoadOutcome::from_byte(*byte).ok_or(ImportError::Protocol)?;
            let decides = !command.is_unfinished || outcome != LoadOutcome::Stored;
            if decides && !self.is_decided {
                self.count_key(command, &header, outcome, stats);
            }
            self.is_decided = command.is_unfinished && (self.is_decided || decides);
        }
        Ok(())
    }

    fn count_key(
        &mut self,
        command: &LoadCommand,
        header: &KeyHeader<'_>,
        outcome: LoadOutcome,
        stats: &mut ImportStats,
    ) {
        let (db, key) = (command.db, header.key);
        match outcome {
            LoadOutcome::Kept if header.mode == LoadMode::ReplaceUnlessLock => {
                stats.skipped_locks.add(db, key);
            }
            LoadOutcome::Kept => stats.newer.add(db, key),
            LoadOutcome::Expired => stats.expired_keys += 1,
            LoadOutcome::Invalid => stats.record_invalid(db, key),
            LoadOutcome::Unmerged => stats.leave_out(LeftOut::Unmerged, db, key),
            LoadOutcome::NoRoom
                if command.room == LoadRoom::Evict || header.mode == LoadMode::Merge =>
            {
                stats.leave_out(LeftOut::NoRoom, db, key);
            }
            LoadOutcome::NoRoom => stats.leave_out(LeftOut::NoFreeMemory, db, key),
            LoadOutcome::Stored | LoadOutcome::Merged | LoadOutcome::Equal => {
                *counter(stats, outcome) += 1;
                if let SourceKeys::Listed(keys) = &mut self.source_keys {
                    keys.insert(KeyId::new(db, key), (outcome, header.mode));
                }
            }
        }
    }

    /// Counts the key of a message about an eviction.
    pub(super) fn count_eviction(
        &mut self,
        message: &[Reply<'_>],
        stats: &mut ImportStats,
    ) -> Result<(), ImportError> {
        let [Reply::Int(db), Reply::Bulk(key)] = message else { return Err(ImportError::Protocol) };
        let db = db.unsigned_abs();
        let id = KeyId::new(db, key);
        let counted = match &mut self.source_keys {
            SourceKeys::Replayed(evicted) => {
                evicted.add(db, key);
                return Ok(());
            }
            SourceKeys::All => (stats.keys > 0).then_some((LoadOutcome::Stored, LoadMode::Replace)),
            SourceKeys::Listed(keys) => keys.remove(&id),
        };
        match counted {
            Some((outcome, mode)) => {
                *counter(stats, outcome) -= 1;
                let is_merged = mode == LoadMode::Merge;
                stats.leave_out(
                    if is_merged { LeftOut::NoRoom } else { LeftOut::Evicted },
                    db,
                    key,
                );
            }
            None => stats.evicted_others += 1,
        }
        Ok(())
    }

    /// Follows the commands of a request. Returns false if any has needed an evicted key.
    ///
    /// # Errors
    /// See [`EvictedKeys::follow`].
    pub(super) fn follow(&mut self, effects: Vec<Effect>) -> Result<bool, ImportError> {
        let Some(evicted) = self.evicted_keys() else { return Ok(true) };
        effects.into_iter().try_fold(true, |is_intact, it| Ok(evicted.follow(it)? & is_intact))
    }

    /// Returns the name of a key of the source that the target has evicted, if there is one.
    pub(super) fn first_evicted(&self, stats: &ImportStats) -> Option<String> {
        match &self.source_keys {
            SourceKeys::Replayed(evicted) => evicted.first(),
            _ => stats.first_left_out(LeftOut::Evicted..=LeftOut::Evicted),
        }
    }

    /// Returns the keys that a load with commands has lost so far.
    pub(super) const fn evicted_keys(&mut self) -> Option<&mut EvictedKeys> {
        if let SourceKeys::Replayed(evicted) = &mut self.source_keys { Some(evicted) } else { None }
    }
}

/// Returns the counter for a key that the target has.
const fn counter(stats: &mut ImportStats, outcome: LoadOutcome) -> &mut u64 {
    match outcome {
        LoadOutcome::Merged => &mut stats.merged,
        LoadOutcome::Equal => &mut stats.equal,
        _ => &mut stats.keys,
    }
}
