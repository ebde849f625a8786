//! Connects the unconfirmed subscriptions of `early_messages.rs` to the clients.

use std::time::Duration;

use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{CommandSpec, Flags};
use steadfast_core::state::pubsub::SubscriptionKind;
use steadfast_core::txn::Handler;

use super::Replica;
use crate::client::Clients;
use crate::env::Env;

/// Returns a function that sends a message to the client with a given id, if it is connected.
pub(super) fn message_sender<'a>(
    env: &Env,
    clients: &'a Clients,
    now: Duration,
) -> impl FnMut(u64, &Reply<'_>) + use<'a> {
    let limit = env.config().output_limits.pubsub;
    move |id, message| {
        if let Some(client) = clients.get(id) {
            let protocol = client.session.borrow().protocol;
            client.replies.borrow_mut().push(protocol, message, limit, now);
        }
    }
}

impl Replica {
    /// Starts to hold messages for a proposed command, if it subscribes. `request` is the client's
    /// id and the command's ticket.
    pub(crate) fn await_confirmation(
        &mut self,
        request: (u64, u64),
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
    ) {
        // On a single node, PUBLISH waits for the subscription instead (`publish.rs`).
        if !spec.flags.contains(Flags::SUBSCRIBES) || self.status().is_only_member() {
            return;
        }
        let kind = if spec.flags.contains(Flags::CHANNEL_PATTERNS) {
            SubscriptionKind::Pattern
        } else if spec.keys.is_none() {
            SubscriptionKind::Channel
        } else {
            SubscriptionKind::Shard
        };
        self.early_messages.add_request(request, kind, &argv[1..]);
    }

    /// Stops holding messages for the requests that have failed without being applied, and for
    /// closed connections.
    pub(crate) fn forget_failed_subscriptions(&mut self, env: &Env, clients: &Clients) {
        let failed = self.early_messages.requests().filter(|(id, ticket)| {
            clients.get(*id).is_none_or(|client| !client.replies.borrow_mut().is_pending(*ticket))
        });
        for request in failed.collect::<Vec<_>>() {
            let send = &mut message_sender(env, clients, env.now());
            self.early_messages.after_reply(request, false, send);
        }
    }

    /// Drops the early messages, because a snapshot has replaced the entries that follow them.
    pub(crate) fn drop_early_messages(&mut self, env: &Env, clients: &Clients) {
        self.early_messages.drop_early(&mut message_sender(env, clients, env.now()));
    }
}
