//! Commands that answer once something has come about that no key brings: WAIT and WAITAOF, once other nodes have on their disks what the
//! connection wrote, and SAVE, once this node's state is written down. Nothing of it is replicated, and no other connection is held up.
//!
//! Who has what, the leader knows. It is asked when somebody begins to wait, and again at each look while somebody does: what it says is
//! never more than is true, but may be old.

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::Unblock;
use steadfast_replication::ports::Clock;
use steadfast_replication::storage::Fsync;

use crate::client::{Client, Place};
use crate::commands::NodeFacts;
use crate::errors;
use crate::event_loop::{Owner, Shell, fill};
use crate::resp::Protocol;

/// Stands for the entry of a write that may stand in none.
const UNSURE: u64 = u64::MAX;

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

/// Everybody who waits, and what is known.
#[derive(Default)]
pub(crate) struct Awaiting {
    all: Vec<Waiter>,
    /// The last question to the leader, and the last that was answered.
    asked: u64,
    answered: u64,
    /// Each member, and up to which entry it has the log on its disk at least.
    holders: Vec<(u64, u64)>,
}

struct Waiter {
    owner: Owner,
    awaited: Awaited,
    /// None while earlier commands of its connection are under way.
    began: Option<Began>,
    /// CLIENT UNBLOCK was said.
    unblocked: Option<Unblock>,
}

#[derive(Clone, Copy)]
struct Began {
    at: Duration,
    /// The last entry that it is about. For SAVE, the number of its save.
    index: u64,
    /// The first question whose answer counts.
    question: u64,
}

impl Awaiting {
    /// The number of the next question to the leader.
    pub(crate) fn next_question(&mut self) -> u64 {
        self.asked += 1;
        self.asked
    }

    /// Whether nobody waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// How many wait for disks.
    pub(crate) fn blocked_count(&self) -> usize {
        self.all.iter().filter(|one| one.awaited.is_of_disks()).count()
    }

    /// The leader has said who has what.
    pub(crate) fn told(&mut self, question: u64, holders: Vec<(u64, u64)>) {
        if question >= self.answered {
            (self.answered, self.holders) = (question, holders);
        }
    }

    /// How many nodes besides `own` have everything up to `index`.
    fn others(&self, own: u64, index: u64) -> i64 {
        let has = |(id, held): &&(u64, u64)| *id != own && *held >= index.max(1);
        self.holders.iter().filter(has).count() as i64
    }
}

impl<C: Clock> Shell<C> {
    /// A command of `client` waits. No further one of that connection is run until it is answered.
    pub(crate) fn begin_to_await(
        &mut self,
        client: &Rc<Client>,
        protocol: Protocol,
        awaited: Awaited,
    ) {
        let mut line = client.line.borrow_mut();
        if let Err(error) = self.check_awaitable(awaited) {
            return line.answer(protocol, &Reply::Error(error));
        }
        let ticket = line.stand(Place::Batched { protocol, exec: None });
        line.stalled = true;
        drop(line);
        self.await_at((Rc::clone(client), ticket), awaited);
    }

    /// A node without persistence can't wait for its own disk.
    fn check_awaitable(&self, awaited: Awaited) -> Result<(), ReplyError> {
        let needs_disk = matches!(awaited, Awaited::Disks(Disks { own: Some(true), .. }));
        if needs_disk && self.config.persistence.is_off() {
            Err(errors::NO_LOCAL_DISK)
        } else {
            Ok(())
        }
    }

    /// The same for a command that has its place.
    pub(crate) fn await_at(&mut self, owner: Owner, awaited: Awaited) {
        owner.0.awaits.set(true);
        self.awaiting.all.push(Waiter { owner, awaited, began: None, unblocked: None });
        self.look_at_awaited(false);
    }

    /// Answers those for whom it has come about, or who have waited long enough. Asks the leader for the others: `again` if they have
    /// asked before.
    pub(crate) fn look_at_awaited(&mut self, again: bool) {
        if self.awaiting.all.is_empty() {
            return;
        }
        let (mut all, mut asks) = (std::mem::take(&mut self.awaiting.all), false);
        all.retain_mut(|one| {
            let (client, ticket) = (Rc::clone(&one.owner.0), one.owner.1);
            if client.gone.get() {
                return false;
            }
            if !client.line.borrow().heads_with(ticket) {
                return true;
            }
            if one.began.is_none() {
                client.session.borrow_mut().blocked = one.awaited.is_of_disks();
                client.line.borrow_mut().wake(); // its end may have been seen while others were owed their replies
            }
            let mut began = one.began.unwrap_or_else(|| self.begun(&client, one.awaited));
            if one.awaited.is_of_disks() && began.index == UNSURE {
                began.index = self.written_by(&client);
            }
            one.began = Some(began);
            let outcome = match (one.awaited, one.unblocked) {
                (_, Some(Unblock::Error)) => Some(Reply::Error(errors::UNBLOCKED)),
                // Under load one snapshot follows on the other, and there may be no moment without.
                (Awaited::Dump, _) if self.has_dump_since(began.index) => Some(Reply::Ok),
                (Awaited::Dump, _) => self.is_saved(began),
                (Awaited::Save, _) if began.index == u64::MAX => {
                    Some(Reply::Error(errors::SAVING_ALREADY))
                }
                (Awaited::Save, _) if self.closing => Some(Reply::Error(errors::shutting_down())),
                (Awaited::Save, _) => self.rdb_saves.reply(began.index),
                (Awaited::Disks(disks), unblocked) => {
                    self.are_on_disk(disks, began, unblocked.is_some())
                }
            };
            let Some(reply) = outcome else {
                let is_first = began.question > self.awaiting.asked;
                asks |= one.awaited.is_of_disks() && (again || is_first);
                return true;
            };
            client.awaits.set(false);
            client.session.borrow_mut().blocked = false;
            if one.awaited == Awaited::Dump && reply == Reply::Ok {
                self.promise_dump((client, ticket));
                return false;
            }
            fill(&mut self.stirred, &client, ticket, &reply);
            false
        });
        self.awaiting.all = all;
        if asks {
            self.ask_holders();
        }
    }

    /// Has the leader say who has what.
    pub(crate) fn ask_holders(&mut self) {
        self.wish(|wishes| wishes.holders = true);
    }

    /// The turn of a command has come that waits.
    fn begun(&mut self, client: &Client, awaited: Awaited) -> Began {
        let index = match awaited {
            Awaited::Disks(disks) => {
                let (index, applied) = (self.written_by(client), self.machine.applied_index());
                if disks.own == Some(true) && !self.is_synced(index) {
                    self.wish(|wishes| wishes.sync = Some(applied));
                }
                index
            }
            Awaited::Save => self.begin_rdb_save().unwrap_or(u64::MAX),
            Awaited::Dump if self.has_dump_since(self.machine.applied_index()) => {
                self.machine.applied_index()
            }
            Awaited::Dump => {
                self.save();
                self.machine.applied_index()
            }
        };
        Began { at: self.clock.monotonic(), index, question: self.awaiting.asked + 1 }
    }

    /// The last entry that something of a connection's stands in; `UNSURE` while nobody knows whether a part of it stands anywhere.
    fn written_by(&self, client: &Client) -> u64 {
        let own = self.machine.gateway(self.origin.node);
        let own = own.filter(|own| own.incarnation == self.origin.incarnation);
        if client.unsure.get() > own.map_or(0, |own| own.passed) {
            return UNSURE;
        }
        if client.unsure.take() > 0 {
            client.wrote_at.set(self.machine.applied_index());
        }
        client.wrote_at.get()
    }

    /// Whether the own disk has the log up to an entry that was applied here.
    fn is_synced(&self, index: u64) -> bool {
        let is_always = self.config.appendfsync == Fsync::Always;
        index != UNSURE
            && !self.config.persistence.is_off()
            && (is_always || self.status.synced_index() >= index)
    }

    /// Whether the snapshot for a dump was saved; none while it is being written.
    fn is_saved(&self, began: Began) -> Option<Reply<'static>> {
        if self.closing {
            return Some(Reply::Error(errors::shutting_down()));
        }
        if let Err(error) = self.check_state_health() {
            return Some(Reply::Error(error));
        }
        if self.is_saving() {
            return None;
        }
        // Not asked before: the one that was being saved may be there by now.
        let is_saved = self.status.snapshot_index() >= began.index;
        Some(if is_saved { Reply::Ok } else { Reply::Error(errors::NOT_SAVED) })
    }

    /// What WAIT and WAITAOF answer; none while they have reason to wait. Without a leader nobody can say more than is known already.
    fn are_on_disk(&self, disks: Disks, began: Began, ends: bool) -> Option<Reply<'static>> {
        let (own, others) = self.count_disks(began.index);
        let waited = self.clock.monotonic().saturating_sub(began.at);
        let is_enough = others >= disks.others && (own || disks.own != Some(true));
        let is_known =
            self.awaiting.answered >= began.question || waited >= self.config.request_timeout();
        let is_over = !disks.timeout.is_zero() && waited >= disks.timeout;
        let ends = ends || is_over || self.closing || is_enough && is_known;
        ends.then(|| disks.reply(own, others))
    }

    fn count_disks(&self, index: u64) -> (bool, i64) {
        (self.is_synced(index), self.awaiting.others(self.origin.node, index))
    }

    /// What a command answers inside MULTI, where nobody waits: what is known.
    pub(crate) fn known_now(&self, client: &Client, awaited: Awaited) -> Reply<'static> {
        if let Err(error) = self.check_awaitable(awaited) {
            return Reply::Error(error);
        }
        match awaited {
            Awaited::Disks(disks) => {
                let (own, others) = self.count_disks(self.written_by(client));
                disks.reply(own, others)
            }
            Awaited::Save | Awaited::Dump => Reply::Error(errors::NOT_IN_MULTI),
        }
    }

    /// CLIENT UNBLOCK; false if that client waits for no disk.
    pub(crate) fn unblock_awaiting(&mut self, target: u64, how: Unblock) -> bool {
        let mut all = self.awaiting.all.iter_mut();
        let waits = |one: &&mut Waiter| {
            one.owner.0.id == target && one.awaited.is_of_disks() && one.began.is_some()
        };
        let Some(waiter) = all.find(waits) else { return false };
        waiter.unblocked = Some(how);
        self.look_at_awaited(false);
        true
    }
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
