//! Commands that defer their reply without blocking on a key. WAIT and WAITAOF wait until enough
//! nodes have persisted the connection's writes. SAVE and SYNC wait until the state is saved. None
//! of this is replicated, and other connections are not delayed.
//!
//! The leader tracks each member's match index. This node queries the leader when a client starts
//! waiting, and again on each timer tick while any client is waiting. The response may be stale,
//! but never overstates progress.

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::UnblockMode;
use steadfast_replication::storage::Fsync;

use super::{RdbSaves, Replica};
use crate::client::{Client, ReplySlot, ReplyTo};
use crate::config::Config;
use crate::errors;
use crate::frontend::Frontend;
use crate::resp::Protocol;

/// The condition that a deferred command waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeferredCommand {
    /// WAIT or WAITAOF: the connection's writes are persisted.
    Durability(DurabilityRequirement),
    /// SAVE, which writes a point-in-time copy of the state to the RDB file
    /// (`crate::replica::rdb_save`).
    Save,
    /// SHUTDOWN SAVE, which gets a reply only if more than this many of its saves have failed.
    Shutdown {
        /// The failures before this command.
        failures: u64,
    },
    /// SYNC, which takes a snapshot of the current state and then sends it
    /// (`crate::replica::snapshot::rdb_stream`).
    Dump,
}

impl DeferredCommand {
    /// Returns true for WAIT and WAITAOF, which need to query the leader.
    const fn is_durability(self) -> bool {
        matches!(self, Self::Durability(_))
    }
}

/// The arguments of WAIT or WAITAOF.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DurabilityRequirement {
    /// Whether this node must have persisted the writes. `None` for WAIT, which has no such
    /// argument.
    pub local: Option<bool>,
    /// The number of other nodes that must have persisted the writes.
    pub replicas: i64,
    /// The maximum time to wait. Zero means no limit.
    pub timeout: Duration,
}

/// The deferred commands, and the match indexes last reported by the leader.
#[derive(Default)]
pub(crate) struct DeferredCommands {
    waiters: Vec<DeferredWaiter>,
    /// The ID of the last query that the leader has answered.
    answered_query: u64,
    /// Each member's ID and the index up to which it has persisted the log.
    match_indexes: Vec<(u64, u64)>,
}

struct DeferredWaiter {
    to: ReplyTo,
    command: DeferredCommand,
    /// `None` while earlier commands of the connection are in flight.
    start: Option<WaitStart>,
    /// Set by CLIENT UNBLOCK.
    unblocked: Option<UnblockMode>,
}

#[derive(Clone, Copy)]
struct WaitStart {
    at: Duration,
    /// The log index that must be persisted. For SAVE, this is the number of the save, or `None` if
    /// another save was in progress.
    target: Option<u64>,
    /// The first query whose response is recent enough for this command.
    query: u64,
}

impl DeferredCommands {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Returns the number of clients in WAIT or WAITAOF.
    pub(crate) fn blocked_count(&self) -> usize {
        self.waiters.iter().filter(|waiter| waiter.command.is_durability()).count()
    }

    /// Returns each member's ID and the index up to which it had persisted the log, according to
    /// the leader's last response.
    pub(crate) fn match_indexes(&self) -> &[(u64, u64)] {
        &self.match_indexes
    }

    /// Stores the leader's response to a query.
    pub(crate) fn record_match_indexes(&mut self, query: u64, match_indexes: Vec<(u64, u64)>) {
        if query >= self.answered_query {
            (self.answered_query, self.match_indexes) = (query, match_indexes);
        }
    }

    /// Defers a new command, and stalls its connection until the reply is ready. Call
    /// [`Self::poll`] afterwards.
    ///
    /// # Errors
    /// Fails if WAITAOF requires the local disk and persistence is off.
    pub(crate) fn defer(
        &mut self,
        config: &Config,
        client: &Rc<Client>,
        protocol: Protocol,
        command: DeferredCommand,
    ) -> Result<(), ReplyError> {
        check_awaitable(config, command)?;
        let mut replies = client.replies.borrow_mut();
        let ticket = replies.reserve(ReplySlot::Pending { protocol, exec: None });
        replies.stall();
        self.insert(ReplyTo::new(client, ticket), command);
        Ok(())
    }

    /// Defers a command that already has a reply slot. Call [`Self::poll`] afterwards.
    pub(crate) fn insert(&mut self, to: ReplyTo, command: DeferredCommand) {
        to.client.block_state.defer();
        self.waiters.push(DeferredWaiter { to, command, start: None, unblocked: None });
    }

    /// Replies to the commands that are done or have timed out. Queries the leader for new
    /// commands, or for all commands if `query_all` is set.
    pub(crate) fn poll(
        &mut self,
        replica: &mut Replica,
        front: &Frontend,
        saves: &mut RdbSaves,
        query_all: bool,
    ) {
        if self.waiters.is_empty() {
            return;
        }
        let (mut waiters, mut must_query) = (std::mem::take(&mut self.waiters), false);
        waiters.retain_mut(|waiter| {
            let (client, command) = (&waiter.to.client, waiter.command);
            if client.is_closed() {
                return false;
            }
            if !client.replies.borrow().is_head(waiter.to.ticket) {
                return true;
            }
            let start =
                waiter.start.get_or_insert_with(|| begin(replica, front, saves, client, command));
            let outcome = match (command, waiter.unblocked) {
                (_, Some(UnblockMode::Error)) => Some(Reply::Error(errors::UNBLOCKED)),
                (DeferredCommand::Dump, _) => {
                    start.target.and_then(|index| dump_outcome(replica, index))
                }
                (DeferredCommand::Shutdown { failures }, _) => (saves.failed_shutdowns()
                    > failures)
                    .then_some(Reply::Error(errors::SHUTDOWN_FAILED)),
                (DeferredCommand::Save, _) => match start.target {
                    None => Some(Reply::Error(errors::SAVE_IN_PROGRESS)),
                    Some(number) => saves.reply(number),
                },
                (DeferredCommand::Durability(requirement), unblocked) => self.durability_outcome(
                    replica,
                    front,
                    requirement,
                    *start,
                    unblocked.is_some(),
                ),
            };
            let Some(reply) = outcome else {
                if front.lifecycle.is_closing()
                    || client.replies.borrow().drops_replies()
                    || replica.is_unavailable()
                        && !matches!(
                            command,
                            DeferredCommand::Save | DeferredCommand::Shutdown { .. }
                        )
                {
                    waiter.to.close_without_reply();
                    return false;
                }
                let is_first = start.query > replica.raft.last_query();
                must_query |= command.is_durability() && (query_all || is_first);
                return true;
            };
            client.block_state.end_deferred();
            if command == DeferredCommand::Dump && reply == Reply::Ok {
                replica.request_dump(&front.env, waiter.to.clone());
            } else {
                waiter.to.send(&front.clients, &reply);
            }
            false
        });
        self.waiters = waiters;
        if must_query {
            replica.raft(&front.env).query_match_indexes();
        }
    }

    /// Returns the reply to WAIT or WAITAOF, or `None` if it must keep waiting. If the leader does
    /// not respond within `request-timeout`, the last known match indexes are used.
    fn durability_outcome(
        &self,
        replica: &Replica,
        front: &Frontend,
        requirement: DurabilityRequirement,
        start: WaitStart,
        is_unblocked: bool,
    ) -> Option<Reply<'static>> {
        let config = front.env.config();
        let (local, replicas) = self.count_durable(replica, config, start.target);
        let waited = front.env.now().saturating_sub(start.at);
        let is_enough =
            replicas >= requirement.replicas && (local || requirement.local != Some(true));
        let is_known = self.answered_query >= start.query || waited >= config.request_timeout();
        let is_timed_out = !requirement.timeout.is_zero() && waited >= requirement.timeout;
        let is_done =
            is_unblocked || is_timed_out || front.lifecycle.is_closing() || is_enough && is_known;
        is_done.then(|| requirement.reply(local, replicas))
    }

    /// Returns whether this node has persisted the log up to `index`, and how many other nodes
    /// have.
    fn count_durable(&self, replica: &Replica, config: &Config, index: Option<u64>) -> (bool, i64) {
        let Some(index) = index else { return (false, 0) };
        let is_caught_up =
            |(id, matched): &&(u64, u64)| *id != replica.node_id() && *matched >= index.max(1);
        (
            is_synced(replica, config, index),
            self.match_indexes.iter().filter(is_caught_up).count() as i64,
        )
    }

    /// Returns the reply inside a transaction, where a command cannot wait.
    pub(crate) fn reply_now(
        &self,
        replica: &Replica,
        config: &Config,
        client: &Client,
        command: DeferredCommand,
    ) -> Result<Reply<'static>, ReplyError> {
        check_awaitable(config, command)?;
        let DeferredCommand::Durability(requirement) = command else {
            return Err(errors::NOT_IN_MULTI);
        };
        let (local, replicas) = self.count_durable(replica, config, Some(client.last_write()));
        Ok(requirement.reply(local, replicas))
    }

    /// Implements CLIENT UNBLOCK. Returns true if the client is in WAIT or WAITAOF, in which case
    /// [`Self::poll`] replies to it.
    pub(crate) fn unblock(&mut self, target: u64, mode: UnblockMode) -> bool {
        let is_target = |waiter: &&mut DeferredWaiter| {
            waiter.to.client.id == target
                && waiter.command.is_durability()
                && waiter.start.is_some()
        };
        self.waiters
            .iter_mut()
            .find(is_target)
            .map(|waiter| waiter.unblocked = Some(mode))
            .is_some()
    }
}

/// Rejects a wait for the local disk on a node without persistence.
fn check_awaitable(config: &Config, command: DeferredCommand) -> Result<(), ReplyError> {
    let needs_disk = matches!(
        command,
        DeferredCommand::Durability(DurabilityRequirement { local: Some(true), .. })
    );
    if needs_disk && config.persistence.is_off() { Err(errors::NO_LOCAL_DISK) } else { Ok(()) }
}

/// Starts the wait of a command that has reached the head of its reply queue.
fn begin(
    replica: &mut Replica,
    front: &Frontend,
    saves: &mut RdbSaves,
    client: &Client,
    command: DeferredCommand,
) -> WaitStart {
    if command.is_durability() {
        client.block_state.block_on_durability();
    }
    // the connection may have seen EOF while earlier replies were outstanding
    client.replies.borrow_mut().wake();
    let applied = replica.machine.applied_index();
    let target = match command {
        DeferredCommand::Durability(requirement) => {
            let index = client.last_write();
            if requirement.local == Some(true) && !is_synced(replica, front.env.config(), index) {
                replica.raft(&front.env).request_sync(applied);
            }
            Some(index)
        }
        DeferredCommand::Save => saves.request(replica, front).ok(),
        DeferredCommand::Shutdown { .. } => None,
        DeferredCommand::Dump => {
            if !replica.has_dump_since(applied) {
                replica.request_snapshot(&front.env);
            }
            Some(applied)
        }
    };
    WaitStart { at: front.env.now(), target, query: replica.raft.last_query() + 1 }
}

/// Returns true if this node has synced the log up to the applied entry `index`.
fn is_synced(replica: &Replica, config: &Config, index: u64) -> bool {
    !config.persistence.is_off()
        && (config.appendfsync == Fsync::Always || replica.status().synced_index() >= index)
}

/// Returns OK once a snapshot that includes `index` is saved, an error if that failed, or `None`
/// while one is being written.
fn dump_outcome(replica: &Replica, index: u64) -> Option<Reply<'static>> {
    // Check this first: under load, snapshots may run back to back, so there may always be one in
    // progress.
    if replica.has_dump_since(index) {
        return Some(Reply::Ok);
    }
    if let Err(error) = replica.check_health() {
        return Some(Reply::Error(error));
    }
    if replica.is_saving() {
        return None;
    }
    // The index is read again, because the snapshot may have become durable meanwhile.
    let is_saved = replica.status().snapshot_index() >= index;
    Some(if is_saved { Reply::Ok } else { Reply::Error(errors::SNAPSHOT_FAILED) })
}

impl DurabilityRequirement {
    /// Builds the reply. WAIT returns the replica count, and WAITAOF returns the local flag and the
    /// replica count.
    fn reply(self, local: bool, replicas: i64) -> Reply<'static> {
        match self.local {
            None => Reply::Int(replicas),
            Some(_) => Reply::Array(vec![Reply::Int(i64::from(local)), Reply::Int(replicas)]),
        }
    }
}

/// Parses a timeout argument in milliseconds.
///
/// # Errors
/// Returns the Redis error if the argument is not an integer or is negative.
pub(crate) fn timeout(arg: Option<&&[u8]>) -> Result<Duration, ReplyError> {
    let number = arg.and_then(|arg| steadfast_core::base::number::parse_int(arg));
    let number =
        number.ok_or(ReplyError::from_static("ERR timeout is not an integer or out of range"))?;
    let millis =
        u64::try_from(number).map_err(|_| ReplyError::from_static("ERR timeout is negative"))?;
    Ok(Duration::from_millis(millis))
}
