//! CLIENT PAUSE: commands of this node's clients wait where they are, in their connections, until its time is over. Those of other nodes go
//! on, and so does the log: what is under way ends, keys expire.

use std::time::Duration;

use steadfast_core::machine::StateMachine;
use steadfast_core::spec::Flags;
use steadfast_replication::ports::Clock;

use super::Client;
use crate::commands::{Found, LocalHandler, find};
use crate::event_loop::Shell;
use crate::replica::pubsub::is_subscription;

/// What clients say when they have connected, and what ends a pause.
const GREETINGS: [&str; 4] = ["CLIENT|SETINFO", "CLIENT|SETNAME", "CLIENT|UNPAUSE", "SELECT"];

/// What is held back, and until when.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pause {
    until: Duration,
    only_writes: bool,
}

impl<C: Clock> Shell<C> {
    /// Two pauses at once are one: the longer time, and all commands if one of them is of all.
    pub(crate) fn begin_pause(&mut self, lasts: Duration, only_writes: bool) {
        let now = self.clock.monotonic();
        let until = now.saturating_add(lasts);
        let new = Pause { until, only_writes };
        let both = |old: Pause| Pause {
            until: old.until.max(until),
            only_writes: old.only_writes && only_writes,
        };
        self.pause = Some(self.pause.map_or(new, both)).filter(|pause| pause.until > now);
    }

    /// Everybody goes on.
    pub(crate) fn end_pause(&mut self) {
        if self.pause.take().is_some() {
            self.clients.values().for_each(|client| client.line.borrow_mut().go_on());
        }
    }

    /// Looks whether its time is over.
    pub(crate) fn look_at_pause(&mut self) {
        if self.pause.is_some_and(|pause| pause.until <= self.clock.monotonic()) {
            self.end_pause();
        }
    }

    /// Whether a command of the client is waiting for the pause to end.
    pub(crate) fn is_paused(&self, client: &Client) -> bool {
        self.pause.is_some() && client.held_back.get()
    }

    /// The number of clients that are waiting for the pause to end.
    pub(crate) fn paused_count(&self) -> usize {
        self.pause
            .map_or(0, |_| self.clients.values().filter(|client| self.is_paused(client)).count())
    }

    /// Whether a command has to wait until the pause is over. Strangers' are refused at once: nothing of theirs is kept.
    #[inline]
    pub(crate) fn holds_back(&self, client: &Client, argv: &[&[u8]]) -> bool {
        self.pause.is_some() && self.is_paused_for(client, argv)
    }

    #[cold]
    fn is_paused_for(&self, client: &Client, argv: &[&[u8]]) -> bool {
        let Some(pause) = self.pause.filter(|_| !self.is_stranger(client)) else { return false };
        let Ok(found) = find(argv) else { return false };
        // Whoever is to end it may have to connect first.
        let goes_on = found.flags().contains(Flags::NO_AUTH) || GREETINGS.contains(&found.name());
        if goes_on || client.session.borrow().ends.at_sentinel {
            return false;
        }
        !pause.only_writes || may_write(&self.machine, client, found, argv)
    }
}

fn may_write(machine: &StateMachine, client: &Client, found: Found, argv: &[&[u8]]) -> bool {
    match found {
        Found::Core(spec) => {
            spec.handler.is_write()
                && !is_subscription(spec.flags)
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
