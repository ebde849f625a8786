//! The connections whose scripts are rejected, because one of their scripts has exhausted its work
//! budget (`machine/script_suspension.rs`). A row has only a key: the node id and the client id.

use alloc::vec::Vec;

use super::TableId;
use crate::base::stamp::NEVER;
use crate::state::{Replicated, State};

fn row_key(node: u64, client: u64) -> [u8; 16] {
    (u128::from(node) << 64 | u128::from(client)).to_be_bytes()
}

impl Replicated {
    /// Returns whether the scripts of a node's client are suspended.
    #[inline]
    pub(crate) fn has_suspended_scripts(&self, node: u64, client: u64) -> bool {
        let table = self.tables.get(TableId::SuspendedClients);
        !table.is_empty() && table.get(&row_key(node, client)).is_some()
    }

    /// Returns the ids of a node's clients whose scripts are suspended.
    pub(crate) fn suspended_clients(&self, node: u64) -> Vec<u64> {
        let prefix = node.to_be_bytes();
        let rows = self.tables.get(TableId::SuspendedClients).with_prefix(&prefix);
        rows.filter_map(|(key, _)| key.last_chunk().copied().map(u64::from_be_bytes)).collect()
    }
}

impl State {
    /// Returns whether a script of the running request has exhausted its work budget.
    pub(crate) const fn is_script_exhausted(&self) -> bool {
        self.pending.is_script_exhausted
    }

    /// Sets [`Self::is_script_exhausted`], and returns its previous value.
    pub(crate) const fn replace_script_exhausted(&mut self, is_exhausted: bool) -> bool {
        core::mem::replace(&mut self.pending.is_script_exhausted, is_exhausted)
    }

    /// Suspends the scripts of a node's client, between two requests.
    pub(crate) fn suspend_scripts(&mut self, node: u64, client: u64) {
        self.assert_committed();
        self.put_row(TableId::SuspendedClients, &row_key(node, client), NEVER, Vec::new());
        self.commit();
    }

    /// Ends the suspension of a node's client.
    pub(crate) fn resume_scripts(&mut self, node: u64, client: u64) {
        self.delete_row(TableId::SuspendedClients, &row_key(node, client));
    }

    /// Ends the suspensions of all clients of a node, between two requests.
    pub(crate) fn resume_scripts_of_node(&mut self, node: u64) {
        self.delete_rows(TableId::SuspendedClients, &node.to_be_bytes());
        self.commit();
    }
}
