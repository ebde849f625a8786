//! How connections are admitted, and what happens when they end.

use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::{By, NODE_ITSELF};

use super::Frontend;
use crate::client::login::Credential;
use crate::client::session::{Ends, Session};
use crate::client::{Client, Clients};
use crate::config::Config;
use crate::errors;
use crate::resp::Protocol;
use crate::stats::Counter;

/// The memory of a connection without its buffers: its task, its session and the socket's registration.
const CONNECTION_BYTES: usize = 2 << 10;
/// The memory of a TLS connection, whose library keeps buffers of its own.
const TLS_CONNECTION_BYTES: usize = 16 << 10;

/// Decides whether a new connection is accepted.
pub(crate) struct Admission<'a> {
    pub(crate) config: &'a Config,
    pub(crate) clients: &'a Clients,
    /// Open connections that are not in `clients` yet.
    pub(crate) unregistered: usize,
    pub(crate) is_closing: bool,
    /// Whether the default user needs no password.
    pub(crate) is_open: bool,
    /// The error of a node that does not know its ACL users yet.
    pub(crate) loading: Option<ReplyError>,
    pub(crate) wall_ms: u64,
    pub(crate) log_time: UnixMillis,
}

impl Admission<'_> {
    /// Creates the client of a new connection.
    ///
    /// # Errors
    /// The reply that the connection gets before it is closed.
    pub(crate) fn admit(self, ends: Ends) -> Result<Rc<Client>, ReplyError> {
        if self.is_closing || self.clients.count() + self.unregistered >= self.config.maxclients {
            let full = ReplyError::fixed("ERR max number of clients reached");
            return Err(if self.is_closing { errors::shutting_down() } else { full });
        }
        let bytes = if ends.speaks_tls { TLS_CONNECTION_BYTES } else { CONNECTION_BYTES };
        if !self.clients.budget().admits_connection(bytes) {
            return Err(errors::NO_MEMORY_FOR_CONNECTION);
        }
        let is_refused = self.config.protected_mode && !ends.client.is_local() && self.is_open;
        // Before the users are known there may be passwords.
        let open = self.loading.is_none() && self.is_open;
        let refusal = is_refused.then(|| self.loading.unwrap_or(errors::PROTECTED));
        // One that speaks TLS is told so when hands are shaken, and counts as a client until then: else anybody could have us wait for
        // any number.
        if let Some(refusal) = refusal.as_ref().filter(|_| !ends.speaks_tls) {
            return Err(refusal.clone());
        }
        let id = self.clients.allocate_id();
        let client = self.clients.create(Session::new(id, ends, open, self.wall_ms), bytes);
        client.session.borrow_mut().credential = Credential::anonymous(self.log_time);
        if let Some(refusal) = refusal {
            let mut replies = client.replies.borrow_mut();
            replies.answer(Protocol::Resp2, &Reply::Error(refusal));
            replies.close_after_replies();
        }
        Ok(client)
    }

    /// Whether a result of [`Self::admit`] counts as a rejected connection.
    pub(crate) fn is_rejected(admitted: &Result<Rc<Client>, ReplyError>) -> bool {
        admitted.as_ref().map_or(true, |client| client.replies.borrow().is_closing())
    }
}

impl Frontend {
    /// Counts the result of [`Admission::admit`], and registers an admitted client.
    pub(crate) fn register(&mut self, admitted: &Result<Rc<Client>, ReplyError>) {
        self.stats.counters.add(Counter::ConnectionsReceived, 1);
        self.stats
            .counters
            .add(Counter::ConnectionsRejected, u64::from(Admission::is_rejected(admitted)));
        if let Ok(client) = admitted {
            self.clients.insert(Rc::clone(client));
        }
    }

    /// Admits the client that imports the files of Redis. It belongs to this process, and needs no password.
    pub(crate) fn admit_importer(&mut self) -> Rc<Client> {
        let (id, at) = (NODE_ITSELF, SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        let ends = Ends { client: at.into(), own: None, at_sentinel: false, speaks_tls: false };
        let mut session = Session::new(id, ends, true, self.env.wall_ms());
        session.user = Some(By::NODE_ITSELF.user.into());
        let client = self.clients.create(session, CONNECTION_BYTES);
        self.clients.insert(Rc::clone(&client));
        self.lifecycle.begin_import(id);
        client
    }

    /// Removes a client whose connection has ended. Its proposed requests are still applied.
    pub(crate) fn dismiss(&mut self, id: u64) {
        let Some(client) = self.clients.remove(id) else { return };
        self.stats.activity.monitor(&client, false);
        self.set_tracking(&mut client.session.borrow_mut(), None);
        self.stats.counters.add(
            Counter::OutputLimitDisconnections,
            u64::from(client.replies.borrow().is_over_output_limit()),
        );
        if client.replies.borrow().is_evicted() {
            self.stats.counters.add(Counter::EvictedClients, 1);
            let (address, limit) =
                (&client.session.borrow().ends.client, self.clients.budget().limit());
            tracing::warn!(
                "closed the connection of client {id} at {address}: clients may use only {limit} bytes of memory"
            );
        }
        client.replies.borrow_mut().abandon();
        client.session.borrow_mut().multi = None;
        client.account.close();
        if client.is_replicated_subscriber() || client.block_state.blocking_ticket().is_some() {
            // The next flush proposes the cleanup: a simulated host that is torn down gets here too, and cannot read its clock.
            self.clients.mark_departed(client);
            self.env.request_flush();
        }
    }
}
