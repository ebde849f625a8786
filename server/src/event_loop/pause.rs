//! Decides which commands CLIENT PAUSE holds back. They wait in their connections until the pause is over.

use steadfast_core::machine::StateMachine;
use steadfast_core::spec::Flags;

use super::EventLoop;
use crate::client::{Client, PauseMode};
use crate::commands::{Found, LocalHandler, find};

impl EventLoop {
    /// Whether a command has to wait until the pause is over. Strangers' are refused at once: nothing of theirs is kept.
    #[inline]
    pub(super) fn holds_back(&self, client: &Client, argv: &[&[u8]]) -> bool {
        self.front.clients.pause_mode().is_some() && self.is_paused_for(client, argv)
    }

    #[cold]
    fn is_paused_for(&self, client: &Client, argv: &[&[u8]]) -> bool {
        let Some(mode) = self.front.clients.pause_mode().filter(|_| !self.is_stranger(client))
        else {
            return false;
        };
        let Ok(found) = find(argv) else { return false };
        // Whoever is to end it may have to connect first.
        let goes_on = found.flags().intersects(Flags::NO_AUTH | Flags::NO_PAUSE);
        if goes_on || client.session.borrow().ends.at_sentinel {
            return false;
        }
        mode == PauseMode::All || may_write(self.machine(), client, found, argv)
    }
}

fn may_write(machine: &StateMachine, client: &Client, found: Found, argv: &[&[u8]]) -> bool {
    match found {
        Found::Core(spec) => {
            spec.handler.is_write()
                && !spec.flags.is_subscription()
                && !machine.is_read_only_script(spec, argv)
        }
        Found::Local(spec) if matches!(spec.handler, LocalHandler::Exec) => {
            let session = client.session.borrow();
            let mut calls = session.multi.iter().flat_map(|multi| multi.calls.commands());
            calls
                .any(|argv| find(&argv).is_ok_and(|found| may_write(machine, client, found, &argv)))
        }
        Found::Local(_) => false,
    }
}
