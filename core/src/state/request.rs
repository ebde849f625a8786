//! What the running request has caused besides its changes to the replicated state.

use alloc::rc::Rc;

use super::departures::Departures;
use super::pubsub::PendingMessages;
use super::ready::ReadyKeys;
use super::tables::feeds::FeedBuffer;
use super::time::TimeUse;
use super::users::AclReports;
use crate::entry::Expanded;

/// The data of the running request and its entry. A snapshot needs none of it.
#[derive(Debug, Default)]
pub(crate) struct RequestState {
    /// The departures of the whole entry.
    pub(crate) departures: Departures,
    pub(crate) ready: ReadyKeys,
    pub(crate) messages: PendingMessages,
    pub(crate) feeds: FeedBuffer,
    pub(crate) acl: AclReports,
    pub(crate) time: TimeUse,
    /// Set if `min-replicas-to-write` prevents the request from writing.
    pub(crate) lacks_replicas: bool,
    /// Set if a script of the request has exhausted its work budget.
    pub(crate) is_script_exhausted: bool,
    /// On a shard, the slot of the keys that the running transaction names.
    pub(crate) slot: Option<u16>,
    /// Set by a blocking pop outside a transaction. It counts only if its request replies with jobs.
    pub(crate) popped: Option<PoppedList>,
    /// The frames of a compressed request, and the memory that its expanded copy takes.
    pub(crate) expanded: Option<(Rc<Expanded>, usize)>,
    /// The most memory that work between requests has needed for one item.
    due_bytes: usize,
}

impl RequestState {
    /// Returns whether there is anything to report to the gateways: messages, subscribers that
    /// missed one, ACL denials or changed users.
    #[inline]
    pub(crate) fn has_reports(&self) -> bool {
        self.messages.has_routed() || !self.acl.is_empty()
    }

    pub(super) fn record_due_bytes(&mut self, bytes: usize) {
        self.due_bytes = self.due_bytes.max(bytes);
    }

    /// Returns the largest amount that `State::charge_due_item` has counted since the last call.
    pub(crate) fn take_due_bytes(&mut self) -> u64 {
        core::mem::take(&mut self.due_bytes) as u64
    }
}

/// What a blocking pop records about its list, besides the key and the jobs in its reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PoppedList {
    pub(crate) db: usize,
    pub(crate) end: crate::types::ListEnd,
    pub(crate) expires_at: u64,
    /// Set if a queue rule has made the job pending.
    pub(crate) is_pending: bool,
}
