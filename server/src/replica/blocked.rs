//! Clients that wait for a key. That they wait, for what and for how long is part of the replicated state, and whoever feeds the key serves
//! them there; this file keeps who is owed the reply, and sees to it that nobody waits in the state whose connection is gone.
//!
//! No further command of a connection is run while one of it may wait: it would overtake it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::{self, Unblock};
use steadfast_core::spec::wrong_arity;
use steadfast_replication::ports::Clock;

use crate::client::{Client, Place};
use crate::errors;
use crate::event_loop::{Owner, Shell, fill};

/// Who is owed the replies of requests that wait, by the place that they had: (sequence, position).
pub(crate) type Waiting = BTreeMap<(u64, u32), Owner>;

/// Stands for the ticket of a request that ends what a connection waits for that is gone: it has no place in any line.
pub(crate) const ENDS_WAITING: u64 = u64::MAX - 1;

/// The state has said that a request waits. For a connection that is gone the end of that is on its way.
pub(crate) fn begin_to_wait(waiting: &mut Waiting, place: (u64, u32), owner: Owner) {
    let client = &owner.0;
    if client.gone.get() {
        return;
    }
    client.waits_at.set(Some(place));
    client.session.borrow_mut().blocked = true;
    client.line.borrow_mut().wake(); // its connection may have ended while this was not known
    waiting.insert(place, owner);
}

/// What it waited for has come, or it has waited long enough.
pub(crate) fn end_waiting(client: &Client) {
    client.may_wait.set(None);
    client.waits_at.set(None);
    client.session.borrow_mut().blocked = false;
}

/// What CLIENT UNBLOCK asks for: whom, and how.
///
/// # Errors
/// Redis's own texts.
pub(crate) fn unblock_asked(argv: &[&[u8]]) -> Result<(u64, Unblock), ReplyError> {
    let how = match argv.get(3) {
        None => Unblock::Timeout,
        Some(word) if word.eq_ignore_ascii_case(b"TIMEOUT") => Unblock::Timeout,
        Some(word) if word.eq_ignore_ascii_case(b"ERROR") => Unblock::Error,
        Some(_) => {
            let text = "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR";
            return Err(ReplyError::fixed(text));
        }
    };
    if argv.len() > 4 {
        return Err(wrong_arity("client|unblock"));
    }
    let id = argv.get(2).and_then(|word| parse_int(word)).ok_or(ReplyError::NOT_AN_INTEGER)?;
    Ok((u64::try_from(id).unwrap_or(0), how))
}

impl<C: Clock> Shell<C> {
    /// CLIENT UNBLOCK: the state knows whether it waits, and may have served it meanwhile.
    pub(crate) fn unblock(&mut self, client: &Rc<Client>, place: Place, argv: &[&[u8]]) {
        let protocol = client.session.borrow().answers_in();
        match unblock_asked(argv) {
            Ok((target, how)) if self.unblock_awaiting(target, how) => {
                client.line.borrow_mut().answer(protocol, &Reply::Int(1));
            }
            Ok((target, _)) if !self.clients.contains_key(&target) => {
                client.line.borrow_mut().answer(protocol, &Reply::Int(0));
            }
            Ok((target, how)) => {
                let id = client.id;
                self.submit(client, place, |batch, latest| {
                    entry::push_unblock(batch, id, latest, target, how);
                });
            }
            Err(error) => client.line.borrow_mut().answer(protocol, &Reply::Error(error)),
        }
    }

    /// What CLIENT UNBLOCK has to say in the log as a part of a transaction: that ends what waits for a key. None if the client waits for
    /// disks, is not here, or nothing right is asked: this node knows the answer.
    pub(crate) fn unblocks_in_log(&self, argv: &[&[u8]]) -> Option<Vec<Vec<u8>>> {
        let [name, sub, ..] = argv else { return None };
        if !name.eq_ignore_ascii_case(b"CLIENT") || !sub.eq_ignore_ascii_case(b"UNBLOCK") {
            return None;
        }
        let (target, how) = unblock_asked(argv).ok()?;
        let client = self.clients.get(&target).filter(|client| !client.awaits.get())?;
        let how = if how == Unblock::Error { "ERROR" } else { "TIMEOUT" };
        let words = ["CLIENT", "UNBLOCK", &client.id.to_string(), how];
        Some(words.iter().map(|word| word.as_bytes().to_vec()).collect())
    }

    /// The same where the log has nothing to say.
    pub(crate) fn unblock_here(&mut self, argv: &[&[u8]]) -> Reply<'static> {
        let asked = unblock_asked(argv);
        asked.map_or_else(Reply::Error, |(target, how)| {
            Reply::Int(i64::from(self.unblock_awaiting(target, how)))
        })
    }

    /// The connection is gone, or its node goes: what it waits for would be lost with it. While it is there it is owed the reply of what
    /// serves it meanwhile.
    pub(crate) fn stop_waiting(&mut self, client: &Rc<Client>) {
        if client.gone.get()
            && let Some(place) = client.waits_at.take()
        {
            self.waiting.remove(&place);
        }
        let (id, deadline) = (client.id, self.deadline());
        self.batches.push(deadline, (Rc::clone(client), ENDS_WAITING), |open| {
            entry::push_unblock(open, id, UnixMillis(u64::MAX), id, Unblock::Gone);
        });
        self.wakes.flush.notify_one();
    }

    /// A node that has not followed the log for a session knows nothing of those who wait and listen here, and the others have given them
    /// up, or soon will: they are told so, and go elsewhere. Their connections end, and with them what they may still have in the state.
    pub(crate) fn watch_silence(&mut self, now: Duration) {
        let applied = self.machine.applied_index();
        let is_led = self.status.leader_id() != 0;
        let follows = applied >= self.status.commit_index() || applied != self.followed.1;
        // A state that is being put in place says who waits: nobody has given this node up meanwhile, for it answers its leader.
        if self.restore.is_some() || is_led && follows {
            self.followed = (now, applied);
        }
        if now <= self.followed.0 + self.config.session_time() {
            return;
        }
        self.followed.0 = now;
        self.disconnect_waiters_and_listeners(&errors::unknown_outcome());
    }

    /// Closes the connections of blocked clients, which get `error` first, of subscribers, and of clients that cache what they read.
    pub(crate) fn disconnect_waiters_and_listeners(&mut self, error: &ReplyError) {
        let unknown = Reply::Error(error.clone());
        for (client, ticket) in self.waiting.values() {
            client.line.borrow_mut().closing = true;
            fill(&mut self.stirred, client, *ticket, &unknown);
        }
        for client in self.clients.values() {
            let session = client.session.borrow();
            let listens = client.subscriber.get() && !session.ends.at_sentinel;
            if listens || session.tracking.is_some() {
                client.line.borrow_mut().miss_messages();
            }
        }
    }

    /// A snapshot was installed: of this node's requests that waited, or were on their way, the state says which wait now. The others
    /// were served or ended by what went by unseen.
    pub(crate) fn wait_as_restored(&mut self) {
        let still = self.machine.waiting(self.origin.node, self.origin.incarnation);
        let still: BTreeSet<(u64, u32)> = still.into_iter().collect();
        for (sequence, position) in &still {
            if let Some(owner) = self.batches.settle(*sequence, *position) {
                begin_to_wait(&mut self.waiting, (*sequence, *position), owner);
            }
        }
        let lost = |place: &(u64, u32)| !still.contains(place);
        let places: Vec<(u64, u32)> = self.waiting.keys().copied().filter(lost).collect();
        for place in places {
            let Some((client, ticket)) = self.waiting.remove(&place) else { continue };
            coverage::reached(Mark::ReplyLost);
            end_waiting(&client);
            fill(&mut self.stirred, &client, ticket, &Reply::Error(errors::reply_lost()));
        }
    }
}
