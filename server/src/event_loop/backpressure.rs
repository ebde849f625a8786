//! Backpressure on writes. When the proposal queue is full, a connection is parked if its next
//! command must go through the log. Its input stays in the socket until it is unparked.

use std::collections::VecDeque;
use std::rc::Rc;

use super::request::Request;
use crate::client::Client;
use crate::frontend::Frontend;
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

    /// Parks the connection if `request` must wait for space in the queue. Returns whether it was
    /// parked.
    #[inline]
    pub(super) fn park_if_full(
        &mut self,
        front: &Frontend,
        replica: &Replica,
        client: &Rc<Client>,
        request: &Request<'_>,
    ) -> bool {
        (replica.queue_free_bytes() == 0 || self.has_parked())
            && request.needs_log()
            && self.park(front, replica, client)
    }

    #[cold]
    fn park(&mut self, front: &Frontend, replica: &Replica, client: &Rc<Client>) -> bool {
        // A client that has not logged in is rejected, so that its commands are never buffered.
        let is_logged_in = front
            .access(replica.status(), replica.machine())
            .is_logged_in(&client.session.borrow());
        if !is_logged_in
            || client.has_quota(replica.proposals().waiting_bytes())
            || replica.is_unavailable()
        {
            return false;
        }
        client.replies.borrow_mut().park();
        self.parked.push_back(Rc::clone(client));
        front.env.wake();
        true
    }
}
