//! How clients are told that keys have changed: in RESP3 by a push of their own, in RESP2 by a message to a connection that listens for
//! them. Decides by what the state says at that moment who listens.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_core::base::reply::Reply;
use steadfast_core::machine::StateMachine;

use crate::client::tracking_mode::Mode;
use crate::client::{Client, Clients};
use crate::config::limits::OutputLimit;
use crate::env::Env;
use crate::resp::Protocol;

/// The channel at which RESP2 clients are told.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// What sending an invalidation message needs.
pub(crate) struct InvalidationContext<'a> {
    pub(crate) env: &'a Env,
    pub(crate) clients: &'a Clients,
    pub(crate) state: &'a StateMachine,
}

/// An invalidation message and its receiver.
#[derive(Debug)]
pub(crate) struct Invalidation {
    to: Rc<Client>,
    message: Reply<'static>,
}

/// What the client that has made a request is told behind its reply, and what it has read.
#[derive(Debug, Default)]
pub(crate) struct Own {
    /// Some only if its reads count: what it has read with this very request, and then changed.
    pub(crate) letters: Vec<(Invalidation, bool)>,
    /// Keys that are to be remembered, if its reads count.
    pub(crate) read: Vec<Arc<[u8]>>,
}

impl Own {
    pub(crate) fn is_empty(&self) -> bool {
        self.letters.is_empty() && self.read.is_empty()
    }
}

impl Invalidation {
    /// Puts it into its connection's output.
    pub(crate) fn send(self, limit: OutputLimit, now: Duration) {
        let protocol = self.to.session.borrow().protocol;
        let mut replies = self.to.replies.borrow_mut();
        if self.to.is_subscriber() {
            replies.push(protocol, &self.message, limit, now);
        } else {
            replies.tell(protocol, &self.message, limit, now);
        }
    }
}

impl InvalidationContext<'_> {
    pub(super) fn send(&self, letter: Option<Invalidation>) {
        if let Some(letter) = letter {
            letter.send(self.env.config().output_limits.pubsub, self.env.now());
        }
    }

    /// What is true of how a client tracks; nothing is if it does not.
    pub(super) fn is(&self, client: u64, what: impl Fn(&Mode) -> bool) -> bool {
        let client = self.clients.get(client);
        client.is_some_and(|client| client.session.borrow().tracking.as_deref().is_some_and(what))
    }

    /// What a client that tracks is told of changed keys, or of all: none if there is no way to tell it, or it tracks no more.
    pub(crate) fn write(&self, client: u64, keys: Option<&[&[u8]]>) -> Option<Invalidation> {
        let client = self.clients.get(client)?;
        let mut session = client.session.borrow_mut();
        let is_heard = session.protocol == Protocol::Resp3;
        let mode = session.tracking.as_mut()?;
        let keys = keys.map_or(Reply::Nil, |keys| {
            Reply::Array(keys.iter().map(|key| Reply::bulk_owned(*key)).collect())
        });
        let invalidate = |keys| Reply::Push(vec![Reply::bulk(b"invalidate"), keys]);
        let redirect = mode.redirect;
        if redirect == 0 {
            return is_heard
                .then(|| Invalidation { to: Rc::clone(client), message: invalidate(keys) });
        }
        let Some(other) = self.clients.get(redirect) else {
            mode.is_broken = true;
            let id = Reply::Int(redirect as i64);
            let message = Reply::Push(vec![Reply::bulk(b"tracking-redir-broken"), id]);
            return is_heard.then(|| Invalidation { to: Rc::clone(client), message });
        };
        drop(session); // the other may be itself
        let to = Rc::clone(other);
        if other.session.borrow().protocol == Protocol::Resp3 {
            return Some(Invalidation { to, message: invalidate(keys) });
        }
        let who = self.clients.subscriber(redirect);
        let listens = !self.state.subscriptions_of(who).is_empty();
        let message = Reply::Push(vec![Reply::bulk(b"message"), Reply::bulk(CHANNEL), keys]);
        listens.then_some(Invalidation { to, message })
    }
}
