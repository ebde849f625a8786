//! Works out how much memory large requests and replies need, so that keys can be evicted for them.
//! Nothing is evicted for a client that has not logged in, or that does not read its replies.

use super::{Account, Budget, HEADROOM_DIVISOR, MemoryRequest};
use crate::client::Client;

/// The memory of the clients with large requests or replies, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Demand {
    /// What the budget must have for the largest waiting client to continue.
    pub(crate) wanted: usize,
    /// What the clients that make progress already have.
    pub(crate) held: usize,
}

impl Budget {
    /// Returns the result of the last [`Self::measure_demand`].
    pub(crate) fn demand(&self) -> Demand {
        self.demand.get()
    }

    /// Updates [`Self::demand`]. This can visit every client.
    pub(crate) fn measure_demand(&self) {
        let is_relevant = self.has_waiters() || self.charged() > self.guaranteed / 4;
        self.demand.set(if is_relevant && self.data_min.get().is_some() {
            Demand { wanted: self.wanted_bytes().unwrap_or(0), held: self.held_bytes() }
        } else {
            Demand::default()
        });
    }

    /// Sets the size to which eviction can reduce the data, or `None` if the policy does not evict.
    pub(crate) fn set_data_min(&self, bytes: Option<u64>) {
        self.data_min.set(bytes.map(|bytes| bytes as usize));
    }

    /// Returns the largest size of the data that leaves `bytes` to the clients.
    pub(crate) fn data_max(&self, bytes: usize) -> u64 {
        let all = self.guaranteed - self.guaranteed / HEADROOM_DIVISOR + self.data_capacity;
        all.saturating_sub(bytes) as u64
    }

    /// Returns the memory that eviction can provide while at least `kept` bytes of data remain.
    #[inline]
    fn usable_keeping(&self, kept: usize) -> usize {
        let evicted =
            self.data_min.get().map(|min| self.data_peak.get().saturating_sub(min.max(kept)));
        let excess = self.data_peak.get().saturating_sub(self.data_capacity);
        self.usable() + evicted.unwrap_or(0).saturating_sub(excess)
    }

    /// Returns the most memory that a write of known size can get for its buffers.
    pub(crate) fn write_bytes_max(&self) -> usize {
        self.usable_keeping(0)
    }

    /// Returns the most memory that open transactions can get. Their final size is unknown, and one
    /// that turns out to be too large must not empty the cache.
    pub(crate) fn transaction_bytes_max(&self) -> usize {
        self.usable_keeping(self.data_capacity / 4)
    }

    /// Returns the most memory that a read or its reply can get. It needs the data that it reads.
    #[inline]
    pub(crate) fn read_bytes_max(&self) -> usize {
        self.usable_keeping(self.data_capacity / 2)
    }

    pub(super) fn held_bytes(&self) -> usize {
        let is_large = |bytes: &usize| *bytes > self.guaranteed / 32;
        self.sum_of(|account| account.active_bytes().filter(is_large).unwrap_or(0))
    }

    fn wanted_bytes(&self) -> Option<usize> {
        let mut waiters = self.waiting_clients();
        waiters.retain(|(client, need)| may_evict_for(client, *need));
        // Partially received requests cannot give up their buffers for each other.
        let buffers: usize = waiters.iter().map(|(client, _)| client.account.upload_bytes()).sum();
        let extra = waiters.iter().map(|(_, need)| need.extra()).max()?;
        let needed = Some(buffers + extra).filter(|bytes| *bytes > self.guaranteed / 4)?;
        let shared = [&self.connection_bytes, &self.tracking_bytes, &self.link_bytes];
        let shared: usize = shared.iter().map(|bytes| bytes.get()).sum();
        // Output is soon sent, or else its client is disconnected.
        let own_output = waiters.iter().map(|(client, _)| client.account.output()).max()?;
        let others = self.charged().saturating_sub(buffers + self.sum_of(Account::output));
        let others =
            others.min(shared.saturating_sub(self.unauthenticated_bytes()) + self.guaranteed / 2);
        Some(needed + own_output + others)
    }
}

fn may_evict_for(client: &Client, need: MemoryRequest) -> bool {
    let account = &client.account;
    // Libraries send a whole transaction before they read the replies to its commands.
    let reads_replies = client.replies.borrow().unsent() == 0 || account.has_large_transaction();
    // Announcing a large value must not be enough.
    let has_arrived = match need {
        MemoryRequest::Input { total, .. } => total <= 3 * account.upload_bytes(),
        MemoryRequest::Output(_) | MemoryRequest::Queue(_) => true,
    };
    reads_replies && has_arrived && !need.is_deletion() && !account.is_unauthenticated()
}
