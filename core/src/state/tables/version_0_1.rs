//! Converts the rows whose layout was different in version 0.1.0.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::codec::{FieldReader, FieldWriter};
use super::{Row, TableId};
use crate::base::key_hash::SLOTS;
use crate::shard::Layout;

/// Returns today's form of a row of a recovered state, or `None` if the row is malformed.
pub(crate) fn convert_row(table: TableId, row: &Row, now: u64) -> Option<Row> {
    let value = match table {
        TableId::Indexes => convert_index(FieldReader::new(&row.value))?,
        TableId::Load => convert_load(FieldReader::new(&row.value), now)?,
        TableId::Shards => Layout::from_version_0_1(&row.value)?.encode(),
        _ => return Some(row.clone()),
    };
    Some(Row { deadline: row.deadline, value: Arc::new(value) })
}

/// An unfinished backfill keeps its position, and forgets that it has lacked memory.
fn convert_index(mut old: FieldReader<'_>) -> Option<Vec<u8>> {
    let (mut new, slot) = (FieldWriter::default(), old.number()?);
    new.number(slot).number(old.number()?);
    if slot < SLOTS as u64 {
        match old.number()? {
            0 => new.number(0),
            done => new.number(done).bytes(old.bytes()?),
        };
        if old.number()? != 0 {
            let (_free_bytes, _eviction_scope) = (old.number()?, old.number()?);
        }
        let (shortage, has_failed) = (0, 0);
        new.number(shortage).number(has_failed);
    }
    Some(with_rest(new, old))
}

/// Recovery has interrupted the load. Its row may still hold deadlines to restore.
fn convert_load(mut old: FieldReader<'_>, now: u64) -> Option<Vec<u8>> {
    let mut new = FieldWriter::default();
    let (phase, had_feeds, is_undo) = (old.number().filter(|it| *it != 0)?, old.number()?, 0);
    let (next_part, _later_rank, started_at) = (old.number()?, old.number()?, now);
    new.number(phase).number(had_feeds).number(is_undo).number(next_part).number(started_at);
    Some(with_rest(new, old))
}

fn with_rest(mut new: FieldWriter, mut old: FieldReader<'_>) -> Vec<u8> {
    core::iter::from_fn(|| old.bytes()).fold(&mut new, FieldWriter::bytes).finish()
}
