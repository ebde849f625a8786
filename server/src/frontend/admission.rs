//! Admits new connections, and cleans up after closed ones.

use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::INTERNAL_CLIENT;

use super::{Access, Frontend};
use crate::client::Client;
use crate::client::login::Login;
use crate::client::session::{Endpoints, Session};
use crate::errors;
use crate::resp::Protocol;
use crate::stats::Counter;

/// The memory used by a connection, excluding its buffers. This covers its task, its session and
/// the socket's registration.
const CONNECTION_BYTES: usize = 2 << 10;
/// The memory used by a TLS connection. It is higher because the TLS library has its own buffers.
const TLS_CONNECTION_BYTES: usize = 16 << 10;
/// How many reserved file descriptors displaced connections may use while they are closing.
const CLOSING_MAX: usize = 8;

impl Access<'_> {
    /// Creates the client for a new connection. `unregistered` is the number of open connections
    /// that are not in the registry yet.
    ///
    /// # Errors
    /// Returns the error reply to send before closing the connection.
    pub(crate) fn admit(
        self,
        endpoints: Endpoints,
        unregistered: usize,
    ) -> Result<Rc<Client>, ReplyError> {
        let is_refused =
            self.config().protected_mode && !endpoints.client.is_local() && self.is_open();
        let rejection = is_refused.then(|| self.check_serving().err().unwrap_or(errors::PROTECTED));
        // A rejected TLS connection gets the error after the handshake, and counts as a client
        // until then. Otherwise an attacker could open an unlimited number of pending handshakes.
        if let Some(error) = rejection.as_ref().filter(|_| !endpoints.is_tls) {
            return Err(error.clone());
        }
        let bytes = if endpoints.is_tls { TLS_CONNECTION_BYTES } else { CONNECTION_BYTES };
        self.claim_connection(bytes, unregistered)?;
        let login = self.initial_login();
        // Even without a password, a TLS client may have to present a certificate.
        let (must_log_in, ip) =
            (!login.is_authenticated() || endpoints.is_tls, endpoints.client.ip());
        let session =
            Session::new(self.clients.allocate_id(), endpoints, login, self.env.wall_ms());
        let client = self.clients.create(session, bytes);
        if must_log_in {
            client.account.await_login(ip);
        }
        if let Some(error) = rejection {
            let mut replies = client.replies.borrow_mut();
            replies.reply(Protocol::Resp2, &Reply::Error(error));
            replies.close_after_replies();
        } else if self.lifecycle.is_stopping() {
            client.replies.borrow_mut().close_after_replies();
        }
        Ok(client)
    }

    /// Checks that another connection fits, if necessary in place of unauthenticated ones.
    fn claim_connection(self, bytes: usize, unregistered: usize) -> Result<(), ReplyError> {
        let (count, budget) = (self.clients.count() + unregistered, self.clients.budget());
        let has_descriptor = count.saturating_sub(self.config().maxclients_max) < CLOSING_MAX;
        if count >= self.config().maxclients
            && !(has_descriptor && budget.displace_unauthenticated())
        {
            return Err(errors::TOO_MANY_CLIENTS);
        }
        if budget.claim_connection(bytes) { Ok(()) } else { Err(errors::TOO_MANY_CLIENTS) }
    }
}

/// Whether a result of [`Access::admit`] counts as a rejected connection.
pub(crate) fn is_rejected(admitted: &Result<Rc<Client>, ReplyError>) -> bool {
    admitted.as_ref().map_or(true, |client| client.replies.borrow().is_closing())
}

impl Frontend {
    /// Counts the result of [`Access::admit`], and registers an admitted client.
    pub(crate) fn register(&mut self, admitted: &Result<Rc<Client>, ReplyError>) {
        self.stats.counters.add(Counter::ConnectionsReceived, 1);
        self.stats.counters.add(Counter::ConnectionsRejected, u64::from(is_rejected(admitted)));
        if let Ok(client) = admitted {
            self.clients.insert(Rc::clone(client));
        }
    }

    /// Admits the client that imports Redis data files. It runs in this process and needs no
    /// password.
    pub(crate) fn admit_importer(&mut self) -> Rc<Client> {
        self.lifecycle.begin_import(INTERNAL_CLIENT);
        self.admit_in_process(INTERNAL_CLIENT, Login::internal())
    }

    /// Admits a client that runs this shard's part of a search, unless there is no memory for it.
    pub(crate) fn admit_for_shard(&mut self, login: Login) -> Option<Rc<Client>> {
        let fits = self.clients.budget().claim_connection(CONNECTION_BYTES);
        fits.then(|| self.admit_in_process(self.clients.allocate_id(), login))
    }

    fn admit_in_process(&mut self, id: u64, login: Login) -> Rc<Client> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let endpoints = Endpoints {
            client: address.into(),
            local: None,
            is_sentinel_port: false,
            is_tls: false,
        };
        let session = Session::new(id, endpoints, login, self.env.wall_ms());
        let client = self.clients.create(session, CONNECTION_BYTES);
        self.clients.insert(Rc::clone(&client));
        client
    }

    /// Removes a client whose connection has ended. Its proposed requests are still applied.
    pub(crate) fn remove_client(&mut self, id: u64) {
        let Some(client) = self.clients.remove(id) else { return };
        self.stats.activity.set_monitor(&client, false);
        self.set_tracking(&mut client.session.borrow_mut(), None);
        self.stats.counters.add(
            Counter::OutputLimitDisconnections,
            u64::from(client.replies.borrow().is_over_output_limit()),
        );
        self.stats
            .counters
            .add(Counter::ConnectionsRejected, u64::from(client.account.is_displaced()));
        if client.replies.borrow().is_evicted() {
            self.stats.counters.add(Counter::EvictedClients, 1);
            let (address, limit) =
                (&client.session.borrow().endpoints.client, self.clients.budget().limit());
            tracing::warn!(
                "closed the connection of client {id} at {address}: clients may use only {limit} bytes of memory"
            );
        }
        client.replies.borrow_mut().abandon();
        client.session.borrow_mut().transaction.discard();
        client.account.close();
        if client.is_replicated_subscriber()
            || client.block_state.has_proposed()
            || client.may_run_load()
            || client.has_suspended_scripts()
        {
            // Leave the cleanup to the next turn. This code also runs while a simulated host is
            // being torn down, when the clock cannot be read.
            self.clients.mark_disconnected(client);
            self.env.wake();
        }
    }
}
