//! Back-pressure on writes (`docs/decisions/2026-12-26-back-pressure.md`). When the queue of requests for the log is full, a connection
//! whose next command goes through the log is parked: its input stays in the socket until its turn.

use std::collections::VecDeque;
use std::rc::Rc;

use super::EventLoop;
use crate::client::Client;
use crate::client::session::Consistency;
use crate::commands::{Found, LocalHandler, find};
use crate::frontend::Frontend;
use crate::replica::Replica;

/// The parked connections, in the order of their turns.
#[derive(Debug, Default)]
pub(super) struct Backpressure {
    parked: VecDeque<Rc<Client>>,
}

impl Backpressure {
    /// Whether any connection waits for its turn.
    pub(super) fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    /// Gives parked connections their turns, in order, as far as the queue has room.
    pub(super) fn unpark(&mut self, replica: &Replica, front: &Frontend) {
        let mut room = replica.queue_room();
        let admits_all = || front.lifecycle.is_closing() || replica.is_stalled(&front.env);
        while !self.parked.is_empty() && (room > 0 || admits_all()) {
            let client = self.parked.pop_front().expect("the queue is not empty");
            room = room.saturating_sub(client.unread_bytes().max(1));
            client.begin_turn();
        }
    }
}

impl EventLoop {
    /// Parks the connection if its next command has to wait for room in the queue. Returns whether it did.
    #[inline]
    pub(super) fn parks(&mut self, client: &Rc<Client>, argv: &[&[u8]]) -> bool {
        (self.replica.queue_room() == 0 || self.backpressure.has_parked())
            && self.park(client, argv)
    }

    #[cold]
    fn park(&mut self, client: &Rc<Client>, argv: &[&[u8]]) -> bool {
        if client.has_turn(self.replica.proposals().waiting_bytes())
            || self.front.lifecycle.is_closing()
            || self.replica.is_stalled(&self.front.env)
            || !self.is_logged(client, argv)
        {
            return false;
        }
        client.replies.borrow_mut().park();
        self.backpressure.parked.push_back(Rc::clone(client));
        self.front.env.request_flush();
        true
    }

    /// Whether a command may add a request to the queue.
    fn is_logged(&self, client: &Client, argv: &[&[u8]]) -> bool {
        let session = client.session.borrow();
        let logs_reads =
            self.machine().hears_misses() && session.consistency == Consistency::Linearizable;
        match find(argv) {
            _ if !session.authenticated => false,
            Ok(Found::Core(spec)) => {
                let is_read = spec.handler.reader(argv).is_some()
                    || self.machine().is_read_only_script(spec, argv);
                session.multi.is_none() && (logs_reads || !is_read)
            }
            Ok(Found::Local(spec)) => {
                matches!(
                    spec.handler,
                    LocalHandler::Exec | LocalHandler::Logged(_) | LocalHandler::Unblock
                )
            }
            Err(_) => false,
        }
    }
}
