//! Decides which commands CLIENT PAUSE delays. Those commands stay in their connections' input
//! buffers until the pause ends.

use steadfast_core::machine::StateMachine;
use steadfast_core::spec::Flags;

use super::EventLoop;
use crate::client::packed::PackedCommands;
use crate::client::{Client, PauseMode};
use crate::commands::{LocalHandler, ResolvedCommand, find};

impl EventLoop {
    /// Whether a command must wait until the pause ends. Commands from unauthenticated clients are
    /// not paused. They are rejected immediately, so that they are never buffered.
    #[inline]
    pub(super) fn is_command_paused(&self, client: &Client, argv: &[&[u8]]) -> bool {
        self.front.clients.pause_mode().is_some() && self.is_paused_for(client, argv)
    }

    #[cold]
    fn is_paused_for(&self, client: &Client, argv: &[&[u8]]) -> bool {
        let Some(mode) = self
            .front
            .clients
            .pause_mode()
            .filter(|_| !self.access().is_unauthenticated(&client.session.borrow()))
        else {
            return false;
        };
        let Ok(found) = find(argv) else { return false };
        // The client that will end the pause may have to connect and authenticate first.
        let is_exempt = found.flags().intersects(Flags::NO_AUTH | Flags::NO_PAUSE);
        if is_exempt || client.session.borrow().endpoints.is_sentinel_port {
            return false;
        }
        mode == PauseMode::All || may_write(self.machine(), client, found, argv)
    }
}

fn may_write(
    machine: &StateMachine,
    client: &Client,
    found: ResolvedCommand,
    argv: &[&[u8]],
) -> bool {
    match found {
        ResolvedCommand::Core(spec) => {
            spec.handler.is_write()
                && !spec.flags.is_subscription()
                && !machine.is_read_only_script(spec, argv)
        }
        ResolvedCommand::Local(spec) if matches!(spec.handler, LocalHandler::Exec) => {
            let session = client.session.borrow();
            let mut calls =
                session.transaction.calls().into_iter().flat_map(PackedCommands::commands);
            calls
                .any(|argv| find(&argv).is_ok_and(|found| may_write(machine, client, found, &argv)))
        }
        ResolvedCommand::Local(_) => false,
    }
}
