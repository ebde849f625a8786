//! Commands that this node answers later, without blocking on a key: WAIT and WAITAOF, once the connection's writes are on enough disks,
//! and SAVE and SYNC, once the state is saved. None of this is replicated, and no other connection is held up.
//!
//! The leader knows how much of the log each member has. It is asked when a client begins to wait, and again at each timer tick while one
//! waits. Its answer may be old, but never claims too much.

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::Unblock;
use steadfast_replication::storage::Fsync;

use super::{RdbSaves, Replica};
use crate::client::{Client, ReplyTo, Slot};
use crate::config::Config;
use crate::errors;
use crate::frontend::Frontend;
use crate::resp::Protocol;

/// What a command waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Awaited {
    /// What the connection wrote is on disks.
    Disks(Disks),
    /// The state, as it is when the command's turn has come, is written to the RDB file (`crate::replica::rdb_save`).
    Save,
    /// That state is saved as a snapshot, which is sent then (`crate::replica::snapshot::rdb_stream`).
    Dump,
}

impl Awaited {
    /// WAIT and WAITAOF, which the leader is asked about.
    const fn is_of_disks(self) -> bool {
        matches!(self, Self::Disks(_))
    }
}

/// On which disks, and for how long that is waited for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Disks {
    /// Whether on that of this node; none if nobody asks about it (WAIT).
    pub own: Option<bool>,
    /// On those of how many other nodes.
    pub others: i64,
    /// How long; zero stands for ever.
    pub timeout: Duration,
}

/// The deferred commands, and what the leader has reported.
#[derive(Default)]
pub(crate) struct Waits {
    waiters: Vec<Waiter>,
    /// The number of the last query that the leader has answered.
    answered_query: u64,
    /// Each member, and an index up to which it has the log on its disk.
    match_indexes: Vec<(u64, u64)>,
}

struct Waiter {
    to: ReplyTo,
    awaited: Awaited,
    /// `None` while earlier commands of the connection are in flight.
    began: Option<Began>,
    /// Set by CLIENT UNBLOCK.
    unblocked: Option<Unblock>,
}

#[derive(Clone, Copy)]
struct Began {
    at: Duration,
    /// The log index that must be on disk; `None` while a write of the client may still be applied. For SAVE, the number of the save;
    /// `None` if another one was in progress.
    target: Option<u64>,
    /// The first query whose answer counts.
    query: u64,
}

impl Waits {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// The number of clients in WAIT or WAITAOF.
    pub(crate) fn blocked_count(&self) -> usize {
        self.waiters.iter().filter(|waiter| waiter.awaited.is_of_disks()).count()
    }

    /// Takes the leader's answer to a query.
    pub(crate) fn note_match_indexes(&mut self, query: u64, match_indexes: Vec<(u64, u64)>) {
        if query >= self.answered_query {
            (self.answered_query, self.match_indexes) = (query, match_indexes);
        }
    }

    /// Defers a command that has just arrived, and stalls its connection until it is answered. [`Self::poll`] must follow.
    ///
    /// # Errors
    /// This node cannot wait for that.
    pub(crate) fn defer(
        &mut self,
        config: &Config,
        client: &Rc<Client>,
        protocol: Protocol,
        awaited: Awaited,
    ) -> Result<(), ReplyError> {
        check_awaitable(config, awaited)?;
        let mut replies = client.replies.borrow_mut();
        let ticket = replies.reserve(Slot::Pending { protocol, exec: None });
        replies.stall();
        self.insert(ReplyTo::new(client, ticket), awaited);
        Ok(())
    }

    /// Defers a command that has its reply slot. [`Self::poll`] must follow.
    pub(crate) fn insert(&mut self, to: ReplyTo, awaited: Awaited) {
        to.client.block_state.defer();
        self.waiters.push(Waiter { to, awaited, began: None, unblocked: None });
    }

    /// Answers the commands that are done or have timed out. Queries the leader for those that have not asked yet, or for all if `repeats`.
    pub(crate) fn poll(
        &mut self,
        replica: &mut Replica,
        front: &Frontend,
        saves: &mut RdbSaves,
        repeats: bool,
    ) {
        if self.waiters.is_empty() {
            return;
        }
        let (mut waiters, mut must_query) = (std::mem::take(&mut self.waiters), false);
        waiters.retain_mut(|waiter| {
            let (client, awaited) = (&waiter.to.client, waiter.awaited);
            if client.is_gone() {
                return false;
            }
            if !client.replies.borrow().heads_with(waiter.to.ticket) {
                return true;
            }
            let began =
                waiter.began.get_or_insert_with(|| begin(replica, front, saves, client, awaited));
            if awaited.is_of_disks() && began.target.is_none() {
                began.target = last_write(replica, client);
            }
            let outcome = match (awaited, waiter.unblocked) {
                (_, Some(Unblock::Error)) => Some(Reply::Error(errors::UNBLOCKED)),
                (Awaited::Dump, _) => {
                    began.target.and_then(|index| dump_outcome(replica, front, index))
                }
                (Awaited::Save, _) => match began.target {
                    None => Some(Reply::Error(errors::SAVING_ALREADY)),
                    Some(_) if front.lifecycle.is_closing() => {
                        Some(Reply::Error(errors::shutting_down()))
                    }
                    Some(number) => saves.reply(number),
                },
                (Awaited::Disks(disks), unblocked) => {
                    self.disks_outcome(replica, front, disks, *began, unblocked.is_some())
                }
            };
            let Some(reply) = outcome else {
                let is_first = began.query > replica.raft.last_query();
                must_query |= awaited.is_of_disks() && (repeats || is_first);
                return true;
            };
            client.block_state.end_deferred();
            if awaited == Awaited::Dump && reply == Reply::Ok {
                replica.request_dump(front.env.config(), waiter.to.clone());
            } else {
                waiter.to.send(&front.clients, &reply);
            }
            false
        });
        self.waiters = waiters;
        if must_query {
            replica.raft.query_match_indexes();
        }
    }

    /// The reply to WAIT or WAITAOF; `None` while it has reason to wait. Without a leader, no more can be learned than is known already.
    fn disks_outcome(
        &self,
        replica: &Replica,
        front: &Frontend,
        disks: Disks,
        began: Began,
        is_unblocked: bool,
    ) -> Option<Reply<'static>> {
        let config = front.env.config();
        let (own, others) = self.count_disks(replica, config, began.target);
        let waited = front.env.now().saturating_sub(began.at);
        let is_enough = others >= disks.others && (own || disks.own != Some(true));
        let is_known = self.answered_query >= began.query || waited >= config.request_timeout();
        let is_over = !disks.timeout.is_zero() && waited >= disks.timeout;
        let ends = is_unblocked || is_over || front.lifecycle.is_closing() || is_enough && is_known;
        ends.then(|| disks.reply(own, others))
    }

    /// Whether this node has the log up to `index` on its disk, and how many other nodes have.
    fn count_disks(&self, replica: &Replica, config: &Config, index: Option<u64>) -> (bool, i64) {
        let Some(index) = index else { return (false, 0) };
        let has =
            |(id, matched): &&(u64, u64)| *id != replica.node_id() && *matched >= index.max(1);
        (is_synced(replica, config, index), self.match_indexes.iter().filter(has).count() as i64)
    }

    /// The reply inside a transaction, where a command cannot wait.
    pub(crate) fn reply_now(
        &self,
        replica: &Replica,
        config: &Config,
        client: &Client,
        awaited: Awaited,
    ) -> Result<Reply<'static>, ReplyError> {
        check_awaitable(config, awaited)?;
        let Awaited::Disks(disks) = awaited else { return Err(errors::NOT_IN_MULTI) };
        let (own, others) = self.count_disks(replica, config, last_write(replica, client));
        Ok(disks.reply(own, others))
    }

    /// CLIENT UNBLOCK. Returns whether that client waits for disks; [`Self::poll`] then answers it.
    pub(crate) fn unblock(&mut self, target: u64, how: Unblock) -> bool {
        let waits = |waiter: &&mut Waiter| {
            waiter.to.client.id == target && waiter.awaited.is_of_disks() && waiter.began.is_some()
        };
        self.waiters.iter_mut().find(waits).map(|waiter| waiter.unblocked = Some(how)).is_some()
    }
}

/// A node without persistence can't wait for its own disk.
fn check_awaitable(config: &Config, awaited: Awaited) -> Result<(), ReplyError> {
    let needs_disk = matches!(awaited, Awaited::Disks(Disks { own: Some(true), .. }));
    if needs_disk && config.persistence.is_off() { Err(errors::NO_LOCAL_DISK) } else { Ok(()) }
}

/// Starts what a command waits for, once it has reached the head of its reply queue.
fn begin(
    replica: &mut Replica,
    front: &Frontend,
    saves: &mut RdbSaves,
    client: &Client,
    awaited: Awaited,
) -> Began {
    if awaited.is_of_disks() {
        client.block_state.block_on_disks();
    }
    client.replies.borrow_mut().wake(); // the connection may have seen its end while earlier replies were owed
    let applied = replica.machine.applied_index();
    let target = match awaited {
        Awaited::Disks(disks) => {
            let index = last_write(replica, client);
            if disks.own == Some(true)
                && !index.is_some_and(|index| is_synced(replica, front.env.config(), index))
            {
                replica.raft.request_sync(applied);
            }
            index
        }
        Awaited::Save => saves.request(replica, front).ok(),
        Awaited::Dump => {
            if !replica.has_dump_since(applied) {
                replica.request_snapshot();
            }
            Some(applied)
        }
    };
    Began { at: front.env.now(), target, query: replica.raft.last_query() + 1 }
}

fn last_write(replica: &Replica, client: &Client) -> Option<u64> {
    client.last_write(replica.applied_sequence(), replica.machine.applied_index())
}

/// Whether this node's disk has the log up to an entry that it has applied.
fn is_synced(replica: &Replica, config: &Config, index: u64) -> bool {
    !config.persistence.is_off()
        && (config.appendfsync == Fsync::Always || replica.status().synced_index() >= index)
}

/// Whether a snapshot that includes `index` was saved for a dump; `None` while one is being written.
fn dump_outcome(replica: &Replica, front: &Frontend, index: u64) -> Option<Reply<'static>> {
    // Under load one snapshot follows the other, so there may be no moment without one in progress.
    if replica.has_dump_since(index) {
        return Some(Reply::Ok);
    }
    if front.lifecycle.is_closing() {
        return Some(Reply::Error(errors::shutting_down()));
    }
    if let Err(error) = replica.check_health() {
        return Some(Reply::Error(error));
    }
    if replica.is_saving() {
        return None;
    }
    // The index is read again, because the snapshot may have become durable meanwhile.
    let is_saved = replica.status().snapshot_index() >= index;
    Some(if is_saved { Reply::Ok } else { Reply::Error(errors::NOT_SAVED) })
}

impl Disks {
    /// WAIT tells the number of other nodes, WAITAOF whether this one has it and that number.
    fn reply(self, own: bool, others: i64) -> Reply<'static> {
        match self.own {
            None => Reply::Int(others),
            Some(_) => Reply::Array(vec![Reply::Int(i64::from(own)), Reply::Int(others)]),
        }
    }
}

/// Milliseconds that a command may wait.
///
/// # Errors
/// Redis's own texts.
pub(crate) fn timeout(word: Option<&&[u8]>) -> Result<Duration, ReplyError> {
    let number = word.and_then(|word| steadfast_core::base::number::parse_int(word));
    let number =
        number.ok_or(ReplyError::fixed("ERR timeout is not an integer or out of range"))?;
    let millis = u64::try_from(number).map_err(|_| ReplyError::fixed("ERR timeout is negative"))?;
    Ok(Duration::from_millis(millis))
}
