//! Pub/sub operations for command handlers. Subscriptions are cluster-wide.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Txn;
use crate::base::error::{ReplyError, Result};
use crate::shard::MESSAGE_BYTES_MAX;
use crate::state::notify::check_matching_work;
use crate::state::pubsub::{SubscriptionCounts, SubscriptionKind, publish};

const TOO_LARGE_FOR_SHARDS: ReplyError = ReplyError::from_static(
    "ERR with shards, the channel and the message of PUBLISH may have at most 1 MiB; the message \
     was not sent. Use SPUBLISH for larger messages",
);

impl Txn<'_> {
    /// Subscribes the calling client. Returns false if it was already subscribed.
    pub fn subscribe(&mut self, kind: SubscriptionKind, name: &[u8]) -> bool {
        self.state.change_subscriptions(|all| all.add(kind, name, self.caller))
    }

    /// Unsubscribes the calling client. Returns false if it was not subscribed.
    pub fn unsubscribe(&mut self, kind: SubscriptionKind, name: &[u8]) -> bool {
        self.state.change_subscriptions(|all| all.remove(kind, name, self.caller))
    }

    /// Returns the calling client's subscriptions of one kind, sorted by name.
    pub fn subscriptions(&self, kind: SubscriptionKind) -> Vec<Arc<[u8]>> {
        self.state.subscriptions.names_of(kind, self.caller)
    }

    /// Returns the calling client's subscription counts.
    pub fn subscription_counts(&self) -> SubscriptionCounts {
        self.state.subscriptions.counts_of(self.caller)
    }

    /// Returns whether subscriptions to all of `names` fit within the subscription limit.
    pub fn can_subscribe(&self, names: &[&[u8]]) -> bool {
        self.state.subscriptions.has_capacity(names)
    }

    /// Queues a message for delivery after the command ends, and returns the number of receivers.
    ///
    /// # Errors
    /// Fails with [`Self::PUBLISH_LIMIT_EXCEEDED`] if too much data is already queued. Also fails
    /// if matching the channel against all pattern subscriptions would take too long, or if the
    /// message is too large to send to the other shards.
    pub fn publish(&mut self, is_shard: bool, channel: &[u8], payload: &[u8]) -> Result<usize> {
        if !is_shard {
            check_matching_work(&self.state.subscriptions, self.state.work(), 1, channel.len())?;
        }
        let forwarded_by = self.state.shard().filter(|_| !is_shard).map(|_| self.caller.node);
        if forwarded_by.is_some() && channel.len() + payload.len() > MESSAGE_BYTES_MAX {
            return Err(TOO_LARGE_FOR_SHARDS);
        }
        self.state.budget().reserve(channel.len() + payload.len())?;
        publish(self.state, is_shard, (channel, payload), forwarded_by)
            .ok_or(Self::PUBLISH_LIMIT_EXCEEDED)
    }
}
