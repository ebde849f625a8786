//! The row that holds a shard's [`Layout`], and the copies of the definitions that all shards share.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::codec::{FieldWriter, decode_list, encode_list};
use super::indexes::{create_index, drop_index, index_definition, index_names};
use super::{TableId, delete_rows, put_row};
use crate::acl::Users;
use crate::base::meter::Meter;
use crate::base::stamp::NEVER;
use crate::base::xxh3::xxh3_128;
use crate::search::schema::Schema;
use crate::shard::{Layout, LayoutRecord};
use crate::spec::local_commands::CommandNames;
use crate::state::settings::Settings;
use crate::state::{Replicated, State};

/// The estimated memory of an empty [`Layout`], in bytes.
const LAYOUT_BYTES: usize = 4 << 10;
/// The most that a range of slots grows by decoding, with the spare capacity of its list.
const DECODED_BYTES_PER_BYTE: usize = 6;
/// The tables whose rows are equal on all shards.
const COPIED_TABLES: [TableId; 2] = [TableId::QueueRules, TableId::IndexAliases];

/// Stores the layout, which makes the group a shard.
pub(crate) fn put_layout(state: &mut State, layout: &Layout) {
    put_row(state, TableId::Shards, b"", NEVER, layout.encode());
}

/// Changes the layout, if the group is a shard.
pub(crate) fn change_layout(state: &mut State, change: impl FnOnce(&mut LayoutRecord)) {
    if let Some(layout) = state.shard().map(|layout| layout.with(change)) {
        put_layout(state, &layout);
    }
}

/// Returns an upper bound on the memory of the layout that is decoded from `value`, in bytes.
pub(super) const fn decoded_bytes(value: &[u8]) -> usize {
    LAYOUT_BYTES + DECODED_BYTES_PER_BYTE * value.len()
}

/// A copy of what is the same on all shards: the ACL users, the replicated settings, the queue
/// rules, and the definitions and aliases of the search indexes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Definitions {
    /// See [`Layout::version`].
    pub version: u64,
    /// The encoded definitions. Equal definitions have equal bytes.
    pub bytes: Vec<u8>,
}

impl Definitions {
    pub(crate) fn of(state: &Replicated) -> Self {
        let (mut settings, mut users) = (Vec::new(), Vec::new());
        state.settings.write(state.level, &mut settings);
        state.users.write(&mut users);
        let mut fields = FieldWriter::default();
        fields.bytes(&settings).bytes(&users);
        for table in COPIED_TABLES {
            let rows = state.tables.get(table).rows.iter();
            fields.bytes(&encode_list(rows.flat_map(|(key, row)| [&key[..], &row.value])));
        }
        for name in state.tables.get(TableId::Indexes).keys() {
            fields.bytes(&encode_list(index_definition(state, name)));
        }
        Self { version: state.shard().map_or(0, Layout::version), bytes: fields.finish() }
    }

    /// Returns a hash of the definitions, without their version.
    pub fn digest(&self) -> u128 {
        xxh3_128(&self.bytes)
    }
}

/// Raises the version of the definitions. Only the configuration shard may do this.
pub(crate) fn raise_version(state: &mut State) {
    // Log time keeps the versions rising if a recovery has lost the last changes.
    let now = state.stamp.time.0;
    change_layout(state, |layout| layout.version = (layout.version + 1).max(now));
}

/// Replaces the definitions with those in [`Definitions::bytes`]. Returns `None`, and changes
/// nothing, if they are malformed or come from a higher semantics level.
pub(crate) fn install_definitions(
    state: &mut State,
    bytes: &[u8],
    commands: &impl CommandNames,
) -> Option<()> {
    let (lists, mut settings) = (decode_list(bytes), Settings::default());
    let ([encoded_settings, users, tables @ ..], indexes) =
        lists.split_first_chunk::<{ 2 + COPIED_TABLES.len() }>()?;
    settings.read(encoded_settings).then_some(())?;
    settings.limit_to(state.level); // shards are finalized one at a time
    let users = Users::read(users, commands)?;
    let (mut names, mut changed) = (BTreeSet::new(), Vec::new());
    for definition in indexes.iter().map(|it| decode_list(it)) {
        let name = *definition.first()?;
        names.insert(name);
        if state.indexes.get(name).is_none()
            || !index_definition(state, name).eq(definition.iter().copied())
        {
            let schema =
                Schema::parse(&definition, &Meter::new(state.budget(), state.work())).ok()?;
            changed.push((definition, schema));
        }
    }
    if settings != state.settings {
        state.configure(settings);
    }
    for changed in users.changes_since(&state.users) {
        state.put_user(&changed.name, changed.after);
    }
    for name in index_names(state).iter().filter(|name| !names.contains(&name[..])) {
        drop_index(state, name);
    }
    // A copy may have many new indexes, so all of their backfills are left to later entries.
    for (definition, schema) in changed {
        create_index(state, &definition, schema, 0);
    }
    for (table, rows) in COPIED_TABLES.into_iter().zip(tables) {
        delete_rows(state, table, b"");
        for [key, value] in decode_list(rows).as_chunks().0 {
            put_row(state, table, key, NEVER, value.to_vec());
        }
    }
    Some(())
}
