//! Backpressure on writes. When the proposal queue is full, a connection is parked if its next
//! command must go through the log. Its input stays in the socket until it is unparked.

use std::collections::VecDeque;
use std::rc::Rc;

use super::EventLoop;
use crate::client::Client;
use crate::commands::{LocalHandler, ResolvedCommand, find};
use crate::replica::Replica;

/// The parked connections, in arrival order.
#[derive(Debug, Default)]
pub(super) struct Backpressure {
    parked: VecDeque<Rc<Client>>,
}

impl Backpressure {
    /// Whether any connection is parked.
    pub(super) fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    /// Unparks connections in order while the queue has capacity.
    pub(super) fn unpark(&mut self, replica: &Replica) {
        let mut capacity = replica.queue_free_bytes();
        while !self.parked.is_empty() && capacity > 0 {
            let client = self.parked.pop_front().expect("the queue is not empty");
            capacity = capacity.saturating_sub(client.unread_bytes().max(1));
            client.grant_quota();
        }
    }
}

impl EventLoop {
    /// Parks the connection if its next command must wait for space in the queue. Returns whether
    /// it was parked.
    #[inline]
    pub(super) fn park_if_full(
        &mut self,
        client: &Rc<Client>,
        argv: &[&[u8]],
        is_once: bool,
    ) -> bool {
        (self.replica.queue_free_bytes() == 0 || self.backpressure.has_parked())
            && self.park(client, argv, is_once)
    }

    #[cold]
    fn park(&mut self, client: &Rc<Client>, argv: &[&[u8]], is_once: bool) -> bool {
        if client.has_quota(self.replica.proposals().waiting_bytes())
            || self.replica.is_unavailable()
            || !self.is_logged(client, argv, is_once)
        {
            return false;
        }
        client.replies.borrow_mut().park();
        self.backpressure.parked.push_back(Rc::clone(client));
        self.front.env.request_flush();
        true
    }

    /// Whether a command may add a request to the queue.
    pub(super) fn is_logged(&self, client: &Client, argv: &[&[u8]], is_once: bool) -> bool {
        let session = client.session.borrow();
        let logs_reads = self.logs_reads(session.consistency);
        match find(argv) {
            _ if !session.login.is_authenticated() && !self.access().is_open() => false,
            Ok(ResolvedCommand::Core(spec)) => {
                let is_read = spec.handler.reader(argv).is_some()
                    || self.machine().is_read_only_script(spec, argv);
                let is_local = !is_once && self.replica.is_local_publish(spec.flags, argv);
                !session.transaction.is_open() && !is_local && (logs_reads || !is_read)
            }
            Ok(ResolvedCommand::Local(spec)) => {
                matches!(
                    spec.handler,
                    LocalHandler::Exec
                        | LocalHandler::Logged(_)
                        | LocalHandler::Once
                        | LocalHandler::Unblock
                )
            }
            Err(_) => false,
        }
    }
}
