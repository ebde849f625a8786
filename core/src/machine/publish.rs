//! Lets a node without peers publish a message without a log entry. A message changes the state
//! only if a feed records it.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::StateMachine;
use crate::base::error::Result;
use crate::base::glob;
use crate::base::reply::Reply;
use crate::state::pubsub::{Subscriber, push_message};

impl StateMachine {
    /// Returns whether a feed records the messages of `channel`.
    pub fn has_feed_for(&self, channel: &[u8]) -> bool {
        self.state.has_feeds()
            && self
                .state
                .feeds()
                .any(|feed| feed.classes.is_none() && glob::matches(feed.pattern, channel))
    }

    /// Returns the push messages that publishing `payload` causes, each with its receivers.
    ///
    /// # Errors
    /// Matching the channel against all pattern subscriptions would take too long.
    pub fn route_message<'a>(
        &'a self,
        is_shard: bool,
        channel: &'a [u8],
        payload: &'a [u8],
    ) -> Result<Vec<(Reply<'a>, &'a BTreeSet<Subscriber>)>> {
        if !is_shard {
            self.state.check_matching_work(1, channel.len())?;
        }
        let routes = self.state.subscriptions.routes(is_shard, channel);
        Ok(routes
            .map(|(pattern, all)| {
                (push_message(is_shard, pattern.map(|it| &**it), channel, payload), all)
            })
            .collect())
    }
}
