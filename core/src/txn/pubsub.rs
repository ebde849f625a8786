//! Channels, as commands use them: who is subscribed in the whole cluster, and what is published.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Txn;
use crate::base::error::Result;
use crate::state::pubsub::{Counts, Kind};

impl Txn<'_> {
    /// Subscribes the calling client; false if it was.
    pub fn subscribe(&mut self, kind: Kind, name: &[u8]) -> bool {
        let change = self.keyspace.pubsub.add(kind, name, self.caller);
        self.keyspace.keep_change(change)
    }

    /// Ends a subscription of the calling client; false if it had none.
    pub fn unsubscribe(&mut self, kind: Kind, name: &[u8]) -> bool {
        let change = self.keyspace.pubsub.remove(kind, name, self.caller);
        self.keyspace.keep_change(change)
    }

    /// What the calling client is subscribed to, in order.
    pub fn subscriptions(&self, kind: Kind) -> Vec<Arc<[u8]>> {
        self.keyspace.pubsub.names_of(kind, self.caller)
    }

    /// How much the calling client is subscribed to.
    pub fn subscription_counts(&self) -> Counts {
        self.keyspace.pubsub.counts_of(self.caller)
    }

    /// Whether there is room for subscriptions to these names.
    pub fn has_room_for(&self, names: &[&[u8]]) -> bool {
        self.keyspace.pubsub.has_room(names)
    }

    /// Sends a message, once the command has ended; answers how many receive it.
    ///
    /// # Errors
    /// [`Self::PUBLISHED_TOO_MUCH`], or matching the channel against all pattern subscriptions would take too long.
    pub fn publish(&mut self, is_shard: bool, channel: &[u8], payload: &[u8]) -> Result<usize> {
        if !is_shard {
            self.keyspace.check_matching_work(1, channel.len())?;
        }
        self.keyspace.budget.reserve(channel.len() + payload.len())?;
        let published = self.keyspace.pubsub.publish(is_shard, channel, payload);
        let (receivers, change) = published.ok_or(Self::PUBLISHED_TOO_MUCH)?;
        self.keyspace.note_published(channel, receivers);
        self.keyspace.keep_change(change);
        Ok(receivers)
    }
}
