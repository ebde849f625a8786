//! How clients are told that keys have changed: in RESP3 by a push of their own, in RESP2 by a message to a connection that listens for
//! them. Decides by what the state says at that moment who listens.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_core::base::reply::Reply;
use steadfast_core::machine::StateMachine;
use steadfast_core::state::pubsub::Subscriber;

use crate::client::Client;
use crate::client::tracking_mode::Mode;
use crate::config::limits::OutputLimit;
use crate::resp::Protocol;

/// The channel at which RESP2 clients are told.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// What it takes to tell clients something.
pub(crate) struct Mail<'a> {
    pub(crate) clients: &'a BTreeMap<u64, Rc<Client>>,
    pub(crate) state: &'a StateMachine,
    pub(crate) node: u64,
    pub(crate) limit: OutputLimit,
    pub(crate) now: Duration,
}

/// What somebody is told.
#[derive(Debug)]
pub(crate) struct Letter {
    to: Rc<Client>,
    message: Reply<'static>,
}

/// What the client that has made a request is told behind its reply, and what it has read.
#[derive(Debug, Default)]
pub(crate) struct Own {
    /// Some only if its reads count: what it has read with this very request, and then changed.
    pub(crate) letters: Vec<(Letter, bool)>,
    /// Keys that are to be remembered, if its reads count.
    pub(crate) read: Vec<Arc<[u8]>>,
}

impl Own {
    pub(crate) fn is_empty(&self) -> bool {
        self.letters.is_empty() && self.read.is_empty()
    }
}

impl Letter {
    /// Puts it into its connection's output.
    pub(crate) fn send(self, limit: OutputLimit, now: Duration) {
        let protocol = self.to.session.borrow().protocol;
        let mut line = self.to.line.borrow_mut();
        if self.to.subscriber.get() {
            line.push(protocol, &self.message, limit, now);
        } else {
            line.tell(protocol, &self.message, limit, now);
        }
    }
}

impl Mail<'_> {
    pub(super) fn send(&self, letter: Option<Letter>) {
        if let Some(letter) = letter {
            letter.send(self.limit, self.now);
        }
    }

    /// What is true of how a client tracks; nothing is if it does not.
    pub(super) fn is(&self, client: u64, what: impl Fn(&Mode) -> bool) -> bool {
        let client = self.clients.get(&client);
        client.is_some_and(|client| client.session.borrow().tracking.as_deref().is_some_and(what))
    }

    /// What a client that tracks is told of changed keys, or of all: none if there is no way to tell it, or it tracks no more.
    pub(crate) fn write(&self, client: u64, keys: Option<&[&[u8]]>) -> Option<Letter> {
        let client = self.clients.get(&client)?;
        let mut session = client.session.borrow_mut();
        let is_heard = session.protocol == Protocol::Resp3;
        let mode = session.tracking.as_mut()?;
        let keys = keys.map_or(Reply::Nil, |keys| {
            Reply::Array(keys.iter().map(|key| Reply::bulk_owned(*key)).collect())
        });
        let invalidate = |keys| Reply::Push(vec![Reply::bulk(b"invalidate"), keys]);
        let redirect = mode.redirect;
        if redirect == 0 {
            return is_heard.then(|| Letter { to: Rc::clone(client), message: invalidate(keys) });
        }
        let Some(other) = self.clients.get(&redirect) else {
            mode.is_broken = true;
            let id = Reply::Int(redirect as i64);
            let message = Reply::Push(vec![Reply::bulk(b"tracking-redir-broken"), id]);
            return is_heard.then(|| Letter { to: Rc::clone(client), message });
        };
        drop(session); // the other may be itself
        let to = Rc::clone(other);
        if other.session.borrow().protocol == Protocol::Resp3 {
            return Some(Letter { to, message: invalidate(keys) });
        }
        let who = Subscriber { node: self.node, client: redirect };
        let listens = !self.state.subscriptions_of(who).is_empty();
        let message = Reply::Push(vec![Reply::bulk(b"message"), Reply::bulk(CHANNEL), keys]);
        listens.then_some(Letter { to, message })
    }
}
