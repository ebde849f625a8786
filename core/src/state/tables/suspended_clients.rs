//! The connections whose scripts are rejected, because one of their scripts has exhausted its work
//! budget (`machine/script_suspension.rs`). A row has only a key: the node id and the client id.

use alloc::vec::Vec;

use super::{TableId, delete_rows, put_row};
use crate::base::stamp::NEVER;
use crate::state::{Replicated, State};

fn row_key(node: u64, client: u64) -> [u8; 16] {
    (u128::from(node) << 64 | u128::from(client)).to_be_bytes()
}

/// Returns whether the scripts of a node's client are suspended.
#[inline]
pub(crate) fn has_suspended_scripts(state: &Replicated, node: u64, client: u64) -> bool {
    let table = state.tables.get(TableId::SuspendedClients);
    !table.is_empty() && table.get(&row_key(node, client)).is_some()
}

/// Returns the ids of a node's clients whose scripts are suspended.
pub(crate) fn suspended_clients(state: &Replicated, node: u64) -> Vec<u64> {
    let prefix = node.to_be_bytes();
    let rows = state.tables.get(TableId::SuspendedClients).with_prefix(&prefix);
    rows.filter_map(|(key, _)| key.last_chunk().copied().map(u64::from_be_bytes)).collect()
}

/// Suspends the scripts of a node's client, between two requests.
pub(crate) fn suspend_scripts(state: &mut State, node: u64, client: u64) {
    state.assert_committed();
    put_row(state, TableId::SuspendedClients, &row_key(node, client), NEVER, Vec::new());
    state.commit();
}

/// Ends the suspensions of a node's clients, or only that of one `client`, between two requests.
pub(crate) fn end_suspensions(state: &mut State, node: u64, client: Option<u64>) {
    let key = row_key(node, client.unwrap_or(0));
    let prefix = if client.is_some() { &key[..] } else { &key[..size_of::<u64>()] };
    delete_rows(state, TableId::SuspendedClients, prefix);
    state.commit();
}
