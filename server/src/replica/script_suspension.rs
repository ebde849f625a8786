//! Ends the suspension of a connection's scripts (`core/src/machine/script_suspension.rs`). The
//! request that does so must follow all requests that the connection had in flight.

use std::collections::BTreeSet;
use std::rc::Rc;

use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::script_suspension::RESUME_SCRIPTS;

use super::Replica;
use super::blocked::RESUME_TICKET;
use crate::client::{Client, ReplyTo};
use crate::env::Env;
use crate::frontend::Frontend;

impl Replica {
    /// Resumes the scripts of a client whose whole pipeline has been queued.
    pub(crate) fn resume_scripts(&mut self, env: &Env, client: &Rc<Client>) {
        client.resume_scripts();
        self.propose_cleanup(env, ReplyTo::new(client, RESUME_TICKET));
    }

    /// Handles the suspensions that no connection is about to end: those of closed connections, and
    /// those that this node has received in a snapshot.
    #[cold]
    pub(crate) fn check_suspended_clients(&mut self, front: &Frontend) {
        let mut ids = BTreeSet::from_iter(self.machine.suspended_clients(self.node_id()));
        if ids.is_empty() || !front.lifecycle.has_started() || front.lifecycle.is_closing() {
            return;
        }
        for to in self.proposals.owners() {
            if to.ticket == RESUME_TICKET || to.client.is_closed() {
                ids.remove(&to.client.id);
            }
        }
        let mut argv = vec![RESUME_SCRIPTS.to_vec()];
        for id in ids {
            match front.clients.get(id) {
                Some(client) => client.suspend_scripts(),
                None => argv.push(id.to_string().into_bytes()),
            }
        }
        if argv.len() > 1
            && self.may_send_proposals(front)
            && self.proposals.is_applied(self.resume_sequence)
        {
            self.resume_sequence = self.propose_internal_until(UnixMillis(u64::MAX), 0, &argv);
        }
    }
}
