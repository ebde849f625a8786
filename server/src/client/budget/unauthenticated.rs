//! The allowance for connections that have never logged in. Their memory is counted apart from the
//! budget, so they neither wait for other clients nor make them wait. When there are too many, old
//! ones are closed, so that a new client can always try its password.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{Budget, Pool};
use crate::client::Client;

/// The memory that unauthenticated connections may use even if the budget is exhausted.
const ALLOWANCE_BYTES: usize = 2 << 20;
/// The buffers that a login needs. Only connections within this size may exceed the allowance, by
/// borrowing free memory from the budget.
const LOGIN_BYTES_MAX: usize = 4 << 10;

/// The IDs of the unauthenticated clients, by IP address.
#[derive(Debug, Default)]
pub(super) struct UnauthenticatedClients(RefCell<BTreeMap<Option<IpAddr>, BTreeSet<u64>>>);

impl UnauthenticatedClients {
    pub(super) fn insert(&self, ip: Option<IpAddr>, id: u64) {
        self.0.borrow_mut().entry(ip).or_default().insert(id);
    }

    pub(super) fn remove(&self, ip: Option<IpAddr>, id: u64) {
        let mut by_ip = self.0.borrow_mut();
        if by_ip.get_mut(&ip).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
            by_ip.remove(&ip);
        }
    }

    fn next_to_close(&self) -> Option<u64> {
        let by_ip = self.0.borrow();
        by_ip.values().max_by_key(|ids| (ids.len(), Reverse(ids.first())))?.first().copied()
    }
}

impl Budget {
    /// Closes the oldest unauthenticated connection of the address that has the most. Returns false
    /// if there is none.
    pub(crate) fn displace_unauthenticated(&self) -> bool {
        let client = self.unauthenticated.next_to_close().and_then(|id| self.client(id));
        client.inspect(|client| displace(client)).is_some()
    }

    /// Enforces the allowance after the unauthenticated `client` was served.
    #[cold]
    pub(crate) fn check_unauthenticated(&self, client: &Client) {
        if client.account.total() > LOGIN_BYTES_MAX
            && self.unauthenticated_bytes() > ALLOWANCE_BYTES
        {
            displace(client);
        }
        self.limit_unauthenticated();
    }

    /// Closes unauthenticated connections until they borrow at most half of the free memory.
    pub(crate) fn limit_unauthenticated(&self) {
        while self.unauthenticated_bytes() > self.unauthenticated_bytes_max()
            && self.displace_unauthenticated()
        {}
    }

    pub(super) fn unauthenticated_bytes(&self) -> usize {
        self.pool(Pool::Unauthenticated).get()
    }

    pub(super) fn unauthenticated_bytes_max(&self) -> usize {
        // Apply may take the unused part of the data capacity at any time.
        ALLOWANCE_BYTES + self.available().min(self.guaranteed) / 2
    }
}

fn displace(client: &Client) {
    client.disconnect();
    client.account.displace();
}
