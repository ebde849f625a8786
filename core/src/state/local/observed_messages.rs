//! Records all published messages, with or without subscribers, while a client of this node waits
//! for the confirmation of a subscription. Only this node knows about that client, so the records
//! must stay out of the undo list and the request's budget.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::state::pubsub::{PublishedMessage, message_bytes};

/// The limit on the messages that are recorded between two deliveries.
const BYTES_MAX: usize = 1 << 20;

/// A message, or `None` in place of messages that were not recorded.
pub(crate) type ObservedMessage = Option<Arc<PublishedMessage>>;

/// The messages of the running command.
#[derive(Debug, Default)]
pub(crate) struct ObservedMessages {
    is_enabled: bool,
    /// Each message, with the number of messages that were queued for subscribers before it.
    messages: Vec<(usize, ObservedMessage)>,
    bytes: usize,
}

impl ObservedMessages {
    pub(crate) const fn set_enabled(&mut self, is_enabled: bool) {
        self.is_enabled = is_enabled;
    }

    /// Records a message that follows `position` queued messages.
    #[inline]
    pub(crate) fn record(
        &mut self,
        position: usize,
        is_shard: bool,
        channel: &[u8],
        payload: &[u8],
    ) {
        if !self.is_enabled {
            return;
        }
        self.bytes += message_bytes(channel.len() + payload.len(), 0);
        if self.bytes <= BYTES_MAX {
            let message = PublishedMessage::new(is_shard, channel, payload);
            self.messages.push((position, Some(Arc::new(message))));
        } else if !matches!(self.messages.last(), Some((_, None))) {
            self.messages.push((position, None));
        }
    }

    pub(crate) const fn len(&self) -> usize {
        self.messages.len()
    }

    /// Removes all but the first `len` messages.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.messages.truncate(len);
    }

    pub(crate) fn take(&mut self) -> Vec<(usize, ObservedMessage)> {
        core::mem::take(&mut self.messages)
    }

    /// Records that the messages that were taken have been freed.
    pub(crate) const fn record_delivery(&mut self) {
        self.bytes = 0;
    }
}
