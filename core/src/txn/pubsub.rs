//! Channels, as commands use them: who is subscribed in the whole cluster, and what is published.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Txn;
use crate::base::error::Result;
use crate::state::pubsub::{Counts, Kind};

impl Txn<'_> {
    /// Subscribes the calling client; false if it was.
    pub fn subscribe(&mut self, kind: Kind, name: &[u8]) -> bool {
        self.state.subscribe(kind, name, self.caller)
    }

    /// Ends a subscription of the calling client; false if it had none.
    pub fn unsubscribe(&mut self, kind: Kind, name: &[u8]) -> bool {
        self.state.unsubscribe(kind, name, self.caller)
    }

    /// What the calling client is subscribed to, in order.
    pub fn subscriptions(&self, kind: Kind) -> Vec<Arc<[u8]>> {
        self.state.subscriptions.names_of(kind, self.caller)
    }

    /// How much the calling client is subscribed to.
    pub fn subscription_counts(&self) -> Counts {
        self.state.subscriptions.counts_of(self.caller)
    }

    /// Whether there is room for subscriptions to these names.
    pub fn has_room_for(&self, names: &[&[u8]]) -> bool {
        self.state.subscriptions.has_room(names)
    }

    /// Sends a message, once the command has ended; answers how many receive it.
    ///
    /// # Errors
    /// [`Self::PUBLISHED_TOO_MUCH`], or matching the channel against all pattern subscriptions would take too long.
    pub fn publish(&mut self, is_shard: bool, channel: &[u8], payload: &[u8]) -> Result<usize> {
        if !is_shard {
            self.state.check_matching_work(1, channel.len())?;
        }
        self.state.budget().reserve(channel.len() + payload.len())?;
        self.state.publish(is_shard, channel, payload).ok_or(Self::PUBLISHED_TOO_MUCH)
    }
}
