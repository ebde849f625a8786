//! The rows of the loads that are running or have not ended cleanly (`state/load`), and the row that
//! lets a restored backup stay above the memory limit.

use alloc::vec::Vec;

use super::codec::{FieldReader, FieldWriter};
use super::{TableId, delete_row, put_row};
use crate::base::stamp::NEVER;
use crate::state::pubsub::Subscriber;
use crate::state::{Replicated, State};

const RETAINED: &[u8] = b"retained";

/// How far a restore, an undo or an import has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LoadPhase {
    /// This connection is sending data.
    Running(Subscriber),
    /// All data has arrived, and the keys are getting their true expiry times.
    Ending,
    /// The connection was lost, so data may be missing.
    Interrupted,
}

/// The state of a load.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    pub(crate) phase: LoadPhase,
    /// Whether a feed existed when the load began.
    pub(in crate::state) had_feeds: bool,
    /// Whether the writes of clients are recorded (`state/load/later_writes.rs`).
    pub(in crate::state) is_undo: bool,
    /// The number of the part that continues the partial value, or 0 if there is no such value.
    pub(in crate::state) next_part: u64,
    /// The log time at which the load began.
    pub(in crate::state) started_at: u64,
    /// The databases that the load has written to, one bit for each number modulo 64.
    pub(in crate::state) databases: u64,
    /// Set while deadlines are postponed. Those below this log time have been restored.
    pub(crate) postponed_from: Option<u64>,
    pub(in crate::state) unfinished_hash: Option<UnfinishedHash>,
}

impl Load {
    /// Returns whether the load may have written to a database.
    pub(crate) const fn has_written(&self, db: usize) -> bool {
        self.databases & 1 << (db % 64) != 0
    }

    pub(in crate::state) const fn record_write(&mut self, db: usize) {
        self.databases |= 1 << (db % 64);
    }
}

/// A hash in which only the field deadlines below `postponed_from` have been restored.
#[derive(Clone, Debug)]
pub(in crate::state) struct UnfinishedHash {
    pub(in crate::state) db: usize,
    pub(in crate::state) key: Vec<u8>,
    pub(in crate::state) postponed_from: u64,
}

/// Returns the load, if there is one.
pub(crate) fn current_load(state: &Replicated) -> Option<Load> {
    let mut fields = FieldReader::new(&state.tables.get(TableId::Load).get(b"")?.value);
    let phase = match fields.number()? {
        0 => LoadPhase::Running(Subscriber { node: fields.number()?, client: fields.number()? }),
        1 => LoadPhase::Ending,
        _ => LoadPhase::Interrupted,
    };
    Some(Load {
        phase,
        had_feeds: fields.number()? == 1,
        is_undo: fields.number()? == 1,
        next_part: fields.number()?,
        started_at: fields.number()?,
        databases: fields.number()?,
        postponed_from: fields.number().filter(|from| *from != NEVER),
        unfinished_hash: fields.number().and_then(|db| {
            let (key, postponed_from) = (fields.bytes()?.to_vec(), fields.number()?);
            Some(UnfinishedHash { db: db as usize, key, postponed_from })
        }),
    })
}

/// Writes the row, or deletes it if the load has ended. The row is due while the deadlines of keys
/// remain to be restored.
pub(in crate::state) fn put_load(state: &mut State, load: &Load) {
    let deadline = match (load.phase, load.postponed_from) {
        (LoadPhase::Ending, None) => return drop(delete_row(state, TableId::Load, b"")),
        (LoadPhase::Running(_), _) | (_, None) => NEVER,
        (_, Some(_)) => state.stamp.time.0,
    };
    let mut fields = FieldWriter::default();
    match load.phase {
        LoadPhase::Running(owner) => fields.number(0).number(owner.node).number(owner.client),
        LoadPhase::Ending => fields.number(1),
        LoadPhase::Interrupted => fields.number(2),
    };
    fields.number(load.had_feeds.into()).number(load.is_undo.into());
    fields.number(load.next_part).number(load.started_at);
    fields.number(load.databases).number(load.postponed_from.unwrap_or(NEVER));
    if let Some(hash) = &load.unfinished_hash {
        fields.number(hash.db as u64).bytes(&hash.key).number(hash.postponed_from);
    }
    put_row(state, TableId::Load, b"", deadline, fields.finish());
}

/// A row with the name of a load.
#[derive(Clone, Copy)]
pub(in crate::state) enum NameRow {
    /// The load of [`current_load`].
    Current,
    /// An earlier load that was interrupted.
    Interrupted,
}

impl NameRow {
    const fn key(self) -> &'static [u8] {
        match self {
            Self::Current => b"name",
            Self::Interrupted => b"interrupted",
        }
    }

    pub(in crate::state) fn get(self, state: &Replicated) -> Option<u64> {
        FieldReader::new(&state.tables.get(TableId::Load).get(self.key())?.value).number()
    }

    pub(in crate::state) fn set(self, state: &mut State, name: Option<u64>) {
        if let Some(name) = name {
            let row = FieldWriter::default().number(name).finish();
            put_row(state, TableId::Load, self.key(), NEVER, row);
        } else if self.get(state).is_some() {
            delete_row(state, TableId::Load, self.key());
        }
    }
}

/// Lets the data stay above its limit until it grows, or the limit changes.
pub(in crate::state) fn retain_excess(state: &mut State) {
    let limit = state.configured_limit().unwrap_or(0);
    let row = FieldWriter::default().number(state.used_bytes()).number(limit).finish();
    put_row(state, TableId::Load, RETAINED, NEVER, row);
}

/// Returns whether [`retain_excess`] is still in effect.
pub(in crate::state) fn is_excess_retained(state: &Replicated) -> bool {
    state.tables.get(TableId::Load).get(RETAINED).is_some_and(|row| {
        let mut fields = FieldReader::new(&row.value);
        Some(state.used_bytes()) <= fields.number() && state.configured_limit() == fields.number()
    })
}

/// Ends the effect of [`retain_excess`].
pub(crate) fn release_excess(state: &mut State) {
    delete_row(state, TableId::Load, RETAINED);
}
