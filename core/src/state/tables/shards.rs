//! The row that holds a shard's [`Layout`], and the copies of the definitions that all shards share.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use super::codec::{FieldReader, FieldWriter};
use super::indexes::{create_index, drop_index, index_definition, index_names};
use super::{TableId, delete_rows, put_row};
use crate::acl::Users;
use crate::base::meter::Meter;
use crate::base::stamp::NEVER;
use crate::base::xxh3::xxh3_128;
use crate::search::schema::Schema;
use crate::shard::{Layout, Shard};
use crate::spec::local_commands::CommandNames;
use crate::state::settings::Settings;
use crate::state::{Replicated, State};

/// The estimated memory of a decoded [`Shard`] without its strings, in bytes.
const SHARD_BYTES: usize = 160;
/// The tables whose rows are equal on all shards.
const COPIED_TABLES: [TableId; 2] = [TableId::QueueRules, TableId::IndexAliases];

/// Stores the layout, which makes the group a shard.
pub(crate) fn put_layout(state: &mut State, layout: &Layout) {
    let mut fields = FieldWriter::default();
    fields.bytes(layout.name().as_bytes()).number(layout.version());
    for Shard { name, cluster_id, slots, nodes } in layout.shards() {
        fields.bytes(name.as_bytes()).bytes(&cluster_id.to_le_bytes());
        fields.number(slots.start.into()).number(slots.end.into()).bytes(nodes.as_bytes());
    }
    put_row(state, TableId::Shards, b"", NEVER, fields.finish());
}

/// The inverse of [`put_layout`].
pub(super) fn decode_layout(value: &[u8]) -> Option<Layout> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
    let (mut fields, mut shards) = (FieldReader::new(value), Vec::new());
    let (name, version) = (text(fields.bytes()?)?, fields.number()?);
    while !fields.is_empty() {
        shards.push(Shard {
            name: text(fields.bytes()?)?,
            cluster_id: u128::from_le_bytes(fields.bytes()?.try_into().ok()?),
            slots: fields.number()?.try_into().ok()?..fields.number()?.try_into().ok()?,
            nodes: text(fields.bytes()?)?,
        });
    }
    Some(Layout::new(name, version, shards))
}

/// Returns an upper bound on the memory of the layout that is decoded from `value`, in bytes.
pub(super) const fn decoded_bytes(value: &[u8]) -> usize {
    value.len() + crate::shard::SHARDS_MAX * SHARD_BYTES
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
        state.settings.write(&mut settings);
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

fn encode_list<'a>(items: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    items.fold(&mut FieldWriter::default(), FieldWriter::bytes).finish()
}

fn decode_list(bytes: &[u8]) -> Vec<&[u8]> {
    let mut fields = FieldReader::new(bytes);
    core::iter::from_fn(|| fields.bytes()).collect()
}

/// Raises the version of the definitions. Only the configuration shard may do this.
pub(crate) fn raise_version(state: &mut State) {
    let Some(layout) = state.shard() else { return };
    // Log time keeps the versions rising if a recovery has lost the last changes.
    let layout = layout.with_version((layout.version() + 1).max(state.stamp.time.0));
    put_layout(state, &layout);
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
