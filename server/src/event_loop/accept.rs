//! What the shell tells node-local commands about itself, and how connections come and go.

use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::{By, NODE_ITSELF};
use steadfast_core::machine::StateMachine;
use steadfast_core::state::pubsub::Counts;
use steadfast_replication::api::{MembershipChange, Status};
use steadfast_replication::ports::Clock;

use super::Shell;
use super::auth::Credential;
use super::listeners::ListenError;
use crate::client::Client;
use crate::client::budget::{Account, Budget};
use crate::client::session::{Connections, Ends, Session, Usage};
use crate::commands::NodeFacts;
use crate::config::Config;
use crate::errors;
use crate::ports::Process;
use crate::replica::rdb_save::RdbSaves;
use crate::resp::Protocol;
use crate::stats::Activity;
use crate::stats::acl_log::{AclLog, Refusals};
use crate::stats::counters::Figures;
use crate::tracking::Tracking;

/// The memory of a connection without its buffers: its task, its session and the socket's registration.
const CONNECTION_BYTES: usize = 2 << 10;
/// The memory of a TLS connection, whose library keeps buffers of its own.
const TLS_CONNECTION_BYTES: usize = 16 << 10;

/// Decides whether a new connection is accepted.
pub(crate) struct Admission<'a> {
    pub(crate) config: &'a Config,
    pub(crate) budget: &'a Rc<Budget>,
    pub(crate) client_count: usize,
    pub(crate) is_closing: bool,
    /// Whether the default user needs no password.
    pub(crate) is_open: bool,
    /// The error of a node that does not know its ACL users yet.
    pub(crate) loading: Option<ReplyError>,
    pub(crate) wall_ms: u64,
    pub(crate) log_time: UnixMillis,
}

impl Admission<'_> {
    /// Creates the client of a new connection, with the ID `next_id`.
    ///
    /// # Errors
    /// The reply that the connection gets before it is closed.
    pub(crate) fn admit(self, ends: Ends, next_id: &mut u64) -> Result<Rc<Client>, ReplyError> {
        if self.is_closing || self.client_count >= self.config.maxclients {
            let full = ReplyError::fixed("ERR max number of clients reached");
            return Err(if self.is_closing { errors::shutting_down() } else { full });
        }
        let bytes = if ends.speaks_tls { TLS_CONNECTION_BYTES } else { CONNECTION_BYTES };
        if !self.budget.admits_connection(bytes) {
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
        let id = std::mem::replace(next_id, *next_id + 1);
        let client = new_client(self.budget, Session::new(id, ends, open, self.wall_ms), bytes);
        client.session.borrow_mut().credential = Credential::anonymous(self.log_time);
        if let Some(refusal) = refusal {
            let mut line = client.line.borrow_mut();
            line.answer(Protocol::Resp2, &Reply::Error(refusal));
            line.closing = true;
        }
        Ok(client)
    }

    /// Whether a result of [`Self::admit`] counts as a rejected connection.
    pub(crate) fn is_rejected(admitted: &Result<Rc<Client>, ReplyError>) -> bool {
        admitted.as_ref().map_or(true, |client| client.line.borrow().closing)
    }
}

fn new_client(budget: &Rc<Budget>, session: Session, connection_bytes: usize) -> Rc<Client> {
    let account = Account::new(budget, session.id, connection_bytes);
    let client = Rc::new(Client::new(session, account));
    budget.register(&client);
    client
}

impl<C: Clock> Shell<C> {
    /// Takes a connection on, unless there are too many.
    ///
    /// # Errors
    /// What the connection is told before it is closed.
    pub(crate) fn admit(&mut self, ends: Ends) -> Result<Rc<Client>, ReplyError> {
        let admission = Admission {
            config: &self.config,
            budget: &self.budget,
            client_count: self.clients.len(),
            is_closing: self.closing,
            is_open: self.is_open(),
            loading: (!self.knows_users()).then(|| self.loading()),
            wall_ms: self.clock.wall_ms(),
            log_time: self.log_time(),
        };
        let admitted = admission.admit(ends, &mut self.next_client);
        self.figures.connections_received += 1;
        self.figures.connections_rejected += u64::from(Admission::is_rejected(&admitted));
        admitted.inspect(|client| drop(self.clients.insert(client.id, Rc::clone(client))))
    }

    /// Takes on the client that is served before all others: it comes from this process, and needs no password.
    pub(crate) fn admit_importer(&mut self) -> Rc<Client> {
        let (id, at) = (NODE_ITSELF, SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        let ends = Ends { client: at.into(), own: None, at_sentinel: false, speaks_tls: false };
        let mut session = Session::new(id, ends, true, self.clock.wall_ms());
        session.user = Some(By::NODE_ITSELF.user.into());
        let client = new_client(&self.budget, session, CONNECTION_BYTES);
        self.clients.insert(id, Rc::clone(&client));
        self.importer = Some(id);
        client
    }

    /// Whether this client's commands may run: the node is a part of its cluster, and holds all that it should.
    pub(crate) fn serves(&self, client: u64) -> bool {
        self.serving && self.importer.is_none_or(|importer| importer == client)
    }

    /// A connection is gone. What it has under way goes on; nobody hears of it.
    pub(crate) fn dismiss(&mut self, id: u64) {
        let Some(client) = self.clients.remove(&id) else { return };
        self.activity.monitor(&client, false);
        if let Some(mode) = client.session.borrow_mut().tracking.take() {
            self.tracking.set(id, Some(&mode), None);
            self.wakes.flush.notify_one();
        }
        let listens = client.subscriber.get() && !client.session.borrow().ends.at_sentinel;
        self.figures.ended_by_output += u64::from(client.line.borrow().untaken);
        if client.line.borrow().evicted {
            self.figures.evicted_clients += 1;
            let (address, limit) = (&client.session.borrow().ends.client, self.budget.limit());
            tracing::warn!(
                "closed the connection of client {id} at {address}: clients may use only {limit} bytes of memory"
            );
        }
        client.line.borrow_mut().abandon();
        client.session.borrow_mut().multi = None;
        client.account.close();
        if listens || client.may_wait.get().is_some() {
            // A host that is torn down comes by here as well, where there is no present time: the turn's end does the rest.
            self.departed.push(client);
            self.wakes.flush.notify_one();
        }
    }
}

impl<C: Clock> NodeFacts for Shell<C> {
    fn config(&self) -> &Config {
        &self.config
    }

    fn acl_log(&mut self) -> &mut AclLog {
        &mut self.acl_log
    }

    fn refusals(&self) -> Refusals {
        self.acl_log.counts()
    }

    fn note_wrong_password(&mut self, session: &Session, user: &[u8]) {
        self.refuse_password(session, user);
    }

    fn configure(&mut self, config: Config) -> Result<(), ListenError> {
        Self::configure(self, config)
    }

    fn note_file_saved(&mut self) {
        self.note_files_synchronized(true);
    }

    fn machine(&self) -> &StateMachine {
        &self.machine
    }

    fn lua_bytes(&self) -> usize {
        self.surroundings.memory_bytes()
    }

    fn status(&self) -> &Status {
        &self.status
    }

    fn blocked_count(&self) -> usize {
        self.waiting.len() + self.awaiting.blocked_count() + self.paused_count()
    }

    fn node_id(&self) -> u64 {
        self.origin.node
    }

    fn is_serving(&self) -> bool {
        self.knows_users()
    }

    fn has_lease(&self) -> bool {
        self.status.lease_index(&self.clock).is_some()
    }

    fn log_time(&self) -> UnixMillis {
        Self::log_time(self)
    }

    fn uptime_seconds(&self) -> u64 {
        self.clock.monotonic().saturating_sub(self.figures.started).as_secs()
    }

    fn other_clients(&self) -> Vec<String> {
        // The one that asks is in use, and adds itself.
        let line =
            |client: &Rc<Client>| Some(self.client_line(&*client.session.try_borrow().ok()?));
        self.clients.values().filter_map(line).collect()
    }

    fn client_line(&self, session: &Session) -> String {
        let usage = self.clients.get(&session.id).map(|client| {
            let (unread, unread_free) = client.input.get();
            let usage = client.line.borrow().usage(self.clock.monotonic());
            Usage { unread, unread_free, is_paused: self.is_paused(client), ..usage }
        });
        session.line(self.clock.wall_ms(), self.counts_of(session), usage.unwrap_or_default())
    }

    fn subscriptions_of(&self, session: &Session) -> Counts {
        self.counts_of(session)
    }

    fn end_clients(&mut self, fits: &dyn Fn(&Session, Counts) -> bool) -> usize {
        let is_meant = |client: &&Rc<Client>| {
            // The one that asks is in use, and ends by itself.
            let session = client.session.try_borrow();
            session.is_ok_and(|session| fits(&session, self.counts_of(&session)))
        };
        let ended = self.clients.values().filter(is_meant).map(|client| {
            let mut line = client.line.borrow_mut();
            line.abandon();
            line.wake();
        });
        ended.count()
    }

    fn pause(&mut self, lasts: Duration, only_writes: bool) {
        self.begin_pause(lasts, only_writes);
    }

    fn unpause(&mut self) {
        self.end_pause();
    }

    fn client_count(&self) -> usize {
        self.clients.len()
    }

    fn figures(&self) -> &Figures {
        &self.figures
    }

    fn reset_counters(&mut self) {
        self.activity.reset(self.clock.monotonic());
        self.machine.reset_statistics();
        self.figures.reset();
        self.rdb_saves.reset_statistics();
    }

    fn hand_over(&mut self, to: Option<u64>) {
        self.wish(|wishes| wishes.hand_over = Some(to.unwrap_or(0)));
    }

    fn change_members(&mut self, change: MembershipChange) -> u64 {
        let ticket = self.status.next_ticket();
        self.wish(|wishes| wishes.changes.push_back((ticket, change)));
        ticket
    }

    fn save(&mut self) {
        self.save_asked = true;
        self.wish(|wishes| wishes.save = true);
    }

    fn is_saving(&self) -> bool {
        self.save_asked || self.snapshot.is_some() || self.status.is_saving()
    }

    fn save_rdb(&mut self) -> Result<(), ReplyError> {
        self.begin_rdb_save().map(drop)
    }

    fn rdb_saves(&self) -> &RdbSaves {
        &self.rdb_saves
    }

    fn shut_down(&mut self, saves: Option<bool>) {
        self.rdb_saves.note_shutdown_option(saves);
        self.shutdown_asked = true;
        self.wakes().flush.notify_one();
    }

    fn activity(&self) -> &Activity {
        &self.activity
    }

    fn activity_mut(&mut self) -> &mut Activity {
        &mut self.activity
    }

    fn monitor(&mut self, session: &Session, begins: bool) {
        if let Some(client) = self.clients.get(&session.id) {
            self.activity.monitor(client, begins);
        }
    }

    fn tracking(&self) -> &Tracking {
        &self.tracking
    }

    fn tracking_mut(&mut self) -> &mut Tracking {
        self.wakes.flush.notify_one(); // something may be left to be tidied up
        &mut self.tracking
    }

    fn has_client(&self, id: u64) -> bool {
        self.clients.contains_key(&id)
    }

    fn numbers_client(&self, id: u64) -> bool {
        self.origin.has_client(id)
    }

    fn connections(&self, session: Option<&Session>) -> Connections {
        let now = self.clock.monotonic();
        let mut all = Connections::default();
        for client in self.clients.values() {
            let (unread, unread_free) = client.input.get();
            let usage = Usage { unread, unread_free, ..client.line.borrow().usage(now) };
            let other = client.session.try_borrow(); // the one that asks is in use
            if let Some(session) = other.as_deref().ok().or(session) {
                all.add(session, self.counts_of(session), usage);
            }
        }
        all
    }

    fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    fn wall_us(&self) -> u64 {
        self.activity.wall_us(self.clock.monotonic())
    }

    fn process(&self) -> &dyn Process {
        &*self.process
    }

    fn incarnation(&self) -> u64 {
        self.origin.incarnation
    }
}
