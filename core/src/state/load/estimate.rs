//! Validates the values of a file and computes their memory, without keeping them.

use alloc::collections::BTreeSet;

use roaring::RoaringBitmap;

use super::KeyHeader;
use crate::base::key_hash::slot_of;
use crate::base::meter::Meter;
use crate::base::stamp::{NEVER, WallOffset};
use crate::base::xxh3::{xxh3_64, xxh3_128_with_seed};
use crate::entry::SEMANTICS_LEVEL;
use crate::keyspace::changed_keys::INDEXED_DB;
use crate::keyspace::slot::GROUP_SLOTS;
use crate::keyspace::{is_charged, slot_table_bytes};
use crate::rdb::{RdbDecoder, ValuePart};
use crate::search::index::backfill::BACKFILL_INSTRUCTIONS;
use crate::search::schema::Schema;
use crate::spec::Categories;
use crate::state::State;
use crate::state::tables::indexes::create_index;
use crate::types::value::{ItemRef, Record, TypeName, Value};

/// The number of distinct hashes of words. Their set takes at most 2 MB.
const WORD_HASHES: u64 = 1 << 24;

/// Computes how many bytes keys will count against a node's memory limit, including their share of
/// the search indexes. It is for tools, and has no memory budget.
#[derive(Debug, Default)]
pub struct SizeEstimator {
    /// Has the indexes, and at most one key.
    state: State,
    /// Each `(database, slot group)` whose table counts against a node's capacity.
    groups: BTreeSet<(usize, usize)>,
    /// The hashes of the words so far. The keys of an index share its dictionary.
    words: RoaringBitmap,
}

impl SizeEstimator {
    /// Counts the later keys in an index. `definition` holds the arguments of FT.CREATE, starting
    /// with the name. Does nothing if they are invalid, or if the name is in use.
    pub fn add_index(&mut self, definition: &[&[u8]]) {
        let state = &mut self.state;
        state.budget().start(0, u64::MAX);
        let schema = Schema::parse(definition, &Meter::new(state.budget(), state.work()));
        if let Ok(schema) = schema
            && state.indexes.get(definition[0]).is_none()
        {
            create_index(state, definition, schema, BACKFILL_INSTRUCTIONS);
        }
        state.commit();
    }

    /// Returns the bytes of a key, or of one part of its value. Returns `None` if the value is
    /// malformed.
    pub fn key_bytes(
        &mut self,
        db: usize,
        header: &KeyHeader<'_>,
        (encoded, part): (&[u8], ValuePart),
    ) -> Option<u64> {
        let (state, key) = (&self.state, header.key);
        state.budget().start(0, u64::MAX);
        let decoder =
            RdbDecoder::new(encoded, state.budget(), state.work()).with_frames(SEMANTICS_LEVEL);
        let value = decoder.for_load(part != ValuePart::Whole, 0).value(WallOffset(0))?;
        if is_charged(db) {
            self.groups.insert((db, usize::from(slot_of(key)) / GROUP_SLOTS));
        }
        let record = Record::new(value, header.expires_at.unwrap_or(NEVER), 0);
        let bytes = match record.value.entries() {
            _ if part.is_first() => ItemRef { key, record: record.as_ref() }.used_bytes(),
            // The owners of a stream's pending entries are not stored without those entries.
            0 => record.value.element_bytes().max(encoded.len()) as u64,
            _ => record.value.element_bytes() as u64,
        };
        Some(bytes + if db == INDEXED_DB { self.indexed_bytes(key, record.value) } else { 0 })
    }

    /// Returns the bytes of the slot tables of all keys so far. They count against a node's
    /// capacity, but not against `maxmemory`.
    pub fn table_bytes(&self) -> u64 {
        let databases: BTreeSet<_> = self.groups.iter().map(|(db, _)| db).collect();
        slot_table_bytes(databases.len(), self.groups.len())
    }

    fn indexed_bytes(&mut self, key: &[u8], value: Value) -> u64 {
        let (state, is_document) =
            (&mut self.state, matches!(value.type_name(), TypeName::Hash | TypeName::Json));
        if !is_document || state.indexes.used_bytes() == 0 {
            return 0;
        }
        let (savepoint, before) = (state.savepoint(), state.indexes.used_bytes());
        state.set(INDEXED_DB, key, value, NEVER);
        state.update_indexes_for_command(Categories::empty(), &[]);
        let mut bytes = state.indexes.used_bytes() - before;
        // A word with a new hash also stands for the new words whose hash was taken (Whang et al.,
        // "A linear-time probabilistic counting algorithm for database applications", 1990).
        let factor = WORD_HASHES as f64 / (WORD_HASHES - self.words.len()).max(1) as f64;
        for (name, index) in state.indexes.iter() {
            let seed = xxh3_64(name);
            index.visit_words(key, &mut |word, word_bytes| {
                let hash = xxh3_128_with_seed(word.text, seed ^ word.field as u64) as u64;
                bytes -= word_bytes;
                if self.words.insert((hash % WORD_HASHES) as u32) {
                    bytes += libm::round(factor * word_bytes as f64) as u64;
                }
            });
        }
        state.rewind(savepoint);
        state.commit();
        bytes
    }
}
