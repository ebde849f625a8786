//! Builds and sends invalidation messages. A RESP3 client gets a push message. In RESP2, the
//! message goes through Pub/Sub to the redirect target, if that connection is subscribed in the
//! current state.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_core::base::reply::Reply;
use steadfast_core::state::State;

use crate::client::tracking_mode::TrackingMode;
use crate::client::{Client, Clients};
use crate::config::limits::OutputLimit;
use crate::env::Env;
use crate::resp::Protocol;

/// The Pub/Sub channel for invalidations in RESP2.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// The context needed to send an invalidation message.
pub(crate) struct InvalidationContext<'a> {
    pub(crate) env: &'a Env,
    pub(crate) clients: &'a Clients,
    pub(crate) state: &'a State,
}

/// An invalidation message and its receiver.
#[derive(Debug)]
pub(crate) struct Invalidation {
    to: Rc<Client>,
    message: Reply<'static>,
}

/// Tracking work for the client that made a request, deferred until after its reply.
#[derive(Debug, Default)]
pub(crate) struct DeferredTracking {
    /// `(invalidation, is_for_read)` pairs for the client. `is_for_read` is set if this request
    /// both read and changed the key. Such a message is sent only if the request's reads are
    /// tracked.
    pub(crate) invalidations: Vec<(Invalidation, bool)>,
    /// The keys to record if the request's reads are tracked.
    pub(crate) read_keys: Vec<Arc<[u8]>>,
}

impl DeferredTracking {
    pub(crate) fn is_empty(&self) -> bool {
        self.invalidations.is_empty() && self.read_keys.is_empty()
    }
}

impl Invalidation {
    /// Appends the message to the receiver's output.
    pub(crate) fn send(self, limit: OutputLimit, now: Duration) {
        let protocol = self.to.session.borrow().protocol;
        let mut replies = self.to.replies.borrow_mut();
        if self.to.is_subscriber() {
            replies.push(protocol, &self.message, limit, now);
        } else {
            replies.push_invalidation(protocol, &self.message, limit, now);
        }
    }
}

impl InvalidationContext<'_> {
    pub(super) fn send(&self, invalidation: Option<Invalidation>) {
        if let Some(pending) = invalidation {
            pending.send(self.env.config().output_limits.pubsub, self.env.now());
        }
    }

    /// Returns true if the client has tracking enabled and its mode satisfies the predicate.
    pub(super) fn mode_matches(
        &self,
        client: u64,
        predicate: impl Fn(&TrackingMode) -> bool,
    ) -> bool {
        let client = self.clients.get(client);
        client.is_some_and(|client| {
            client.session.borrow().tracking.as_deref().is_some_and(predicate)
        })
    }

    /// Builds the invalidation of `keys` for a client, or of all keys if `keys` is `None`. Returns
    /// `None` if the client has disabled tracking or cannot receive the message.
    pub(crate) fn build_invalidation(
        &self,
        client: u64,
        keys: Option<&[&[u8]]>,
    ) -> Option<Invalidation> {
        let client = self.clients.get(client)?;
        let mut session = client.session.borrow_mut();
        let supports_push = session.protocol == Protocol::Resp3;
        let mode = session.tracking.as_mut()?;
        let keys = keys.map_or(Reply::Nil, |keys| {
            Reply::Array(keys.iter().map(|key| Reply::bulk_owned(*key)).collect())
        });
        let invalidate = |keys| Reply::Push(vec![Reply::bulk(b"invalidate"), keys]);
        let redirect = mode.redirect;
        if redirect == 0 {
            return supports_push
                .then(|| Invalidation { to: Rc::clone(client), message: invalidate(keys) });
        }
        let Some(other) = self.clients.get(redirect) else {
            mode.is_redirect_broken = true;
            let id = Reply::Int(redirect as i64);
            let message = Reply::Push(vec![Reply::bulk(b"tracking-redir-broken"), id]);
            return supports_push.then(|| Invalidation { to: Rc::clone(client), message });
        };
        drop(session); // the client may redirect to itself
        let to = Rc::clone(other);
        if other.session.borrow().protocol == Protocol::Resp3 {
            return Some(Invalidation { to, message: invalidate(keys) });
        }
        let subscriber = self.clients.subscriber(redirect);
        let is_subscribed = !self.state.subscriptions().counts_of(subscriber).is_empty();
        let message = Reply::Push(vec![Reply::bulk(b"message"), Reply::bulk(CHANNEL), keys]);
        is_subscribed.then_some(Invalidation { to, message })
    }
}
