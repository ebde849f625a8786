//! Reads the snapshot that `steadfast recover` of version 0.1.0 writes, for `steadfast migrate`.
//!
//! Its sections and its keys have today's layout, but some rows and the digest differ. Recovery has
//! removed the gateways, whose part of the digest differs too. The levels of that version have
//! nothing to do with today's, so the converted state has the current one.

use core::mem::{replace, swap};

use super::SnapshotError;
use crate::base::stamp::NEVER;
use crate::base::xxh3::xxh3_128;
use crate::entry::{FIRST_LEVEL, SEMANTICS_LEVEL};
use crate::state::databases::visit_keys;
use crate::state::tables::version_0_1::convert_row;
use crate::state::tables::{Row, SystemTables, TableId};
use crate::state::{Replicated, State};
use crate::types::value::KeyRole;

const TERM_BYTES: usize = size_of::<u128>();
/// The positions of two terms of the digest.
const LEVEL_TERM: usize = 4;
const EXHAUSTED_AT_TERM: usize = 6;

/// The fields of the machine section that are not converted.
#[derive(prost::Message)]
pub(super) struct OldMachineRecord {
    #[prost(uint32, tag = "1")]
    level: u32,
    #[prost(uint64, tag = "9")]
    exhausted_at: u64,
}

/// What the digest of version 0.1.0 covers, and the converted state lacks.
#[derive(Debug, Default)]
pub(super) struct OldParts {
    machine: OldMachineRecord,
    tables: SystemTables,
}

impl OldParts {
    /// Call this after the machine section has been restored.
    pub(super) const fn convert_machine(&mut self, state: &mut Replicated, old: OldMachineRecord) {
        (self.machine, state.level) = (old, SEMANTICS_LEVEL);
    }

    /// Returns the row to store. There is none for the centers of vector fields, which a node computes
    /// again.
    pub(super) fn convert_row(
        &mut self,
        state: &Replicated,
        (table, key, row): (TableId, &[u8], Row),
    ) -> Result<Option<Row>, SnapshotError> {
        let converted = convert_row(table, &row, state.stamp.time.0);
        self.tables.put(table, key.into(), Some(row));
        let converted = converted.ok_or(SnapshotError::Damaged("a row is malformed"))?;
        Ok((table != TableId::IndexCenters).then_some(converted))
    }

    /// Returns the digest that version 0.1.0 gives the state, which is left as it was.
    pub(super) fn digest(&mut self, state: &mut Replicated) -> u128 {
        let level = replace(&mut state.level, FIRST_LEVEL);
        swap(&mut state.tables, &mut self.tables);
        let mut terms = state.digest_terms();
        swap(&mut state.tables, &mut self.tables);
        state.level = level;

        let OldMachineRecord { level, exhausted_at } = self.machine;
        terms.as_chunks_mut().0[LEVEL_TERM] = u128::from(level).to_le_bytes();
        let at = EXHAUSTED_AT_TERM * TERM_BYTES;
        terms.splice(at..at, u128::from(exhausted_at).to_le_bytes());
        xxh3_128(&terms)
    }
}

/// Marks each list, sorted set and stream without a TTL as a queue. Version 0.1.0 never evicted them,
/// and has not recorded which of them have workers.
pub(super) fn protect_collections(state: &mut State) {
    visit_keys(state, |state, location| {
        let record = state.keyspace.item(location).record;
        if record.expires_at == NEVER && record.value.type_name().is_queue() {
            state.add_role(location, KeyRole::QUEUE);
            state.commit();
        }
    });
}
