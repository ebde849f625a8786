//! The event trace of a run, with a rolling hash of all events. Events contain no addresses, real
//! time or thread names, so the same seed gives the same trace. Periodic checkpoints of the hash
//! show where two runs diverge.

use std::hash::Hash;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use twox_hash::XxHash3_128;

use crate::base::heap;

mod event;

pub use event::{Actor, Event, EventKind, TracedMessage};

/// The number of events between two hash checkpoints.
pub const CHECKPOINT_EVENTS: usize = 1024;

/// The events of a run and their rolling hash.
#[derive(Debug, Default)]
pub struct Trace {
    events: Vec<Event>,
    hash: u128,
    hash_checkpoints: Vec<u128>,
    buffer: event::HashInput,
}

/// The trace shared by all parts of a run.
pub type SharedTrace = Arc<Mutex<Trace>>;

impl Trace {
    /// Adds one event.
    pub fn push(&mut self, event: Event) {
        self.buffer.0.clear();
        self.buffer.0.extend_from_slice(&self.hash.to_le_bytes());
        event.hash(&mut self.buffer);
        self.hash = XxHash3_128::oneshot(&self.buffer.0);
        self.events.push(event);
        if self.events.len().is_multiple_of(CHECKPOINT_EVENTS) {
            self.hash_checkpoints.push(self.hash);
        }
    }

    /// Returns all events so far.
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// Returns the hash of all events so far.
    pub fn hash(&self) -> u128 {
        self.hash
    }

    /// Returns the hash after every `CHECKPOINT_EVENTS` events.
    pub fn hash_checkpoints(&self) -> &[u128] {
        &self.hash_checkpoints
    }

    /// Removes and returns all events.
    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }
}

/// Adds an event at the current simulated time.
pub fn record_event(trace: &SharedTrace, actor: Actor, kind: EventKind) {
    let at = turmoil::sim_elapsed().unwrap_or_default();
    record_event_at(trace, at, actor, kind);
}

/// Adds an event at the time `at`. The world uses this because it runs outside the simulated hosts.
pub fn record_event_at(trace: &SharedTrace, at: Duration, actor: Actor, kind: EventKind) {
    let _owner = heap::untracked();
    trace.lock().expect("the trace mutex is not poisoned").push(Event { at, actor, kind });
}

/// Formats bytes for display, with unprintable bytes escaped. Long input is truncated and followed
/// by its full length.
pub fn readable(bytes: &[u8]) -> String {
    const MAX_SHOWN_BYTES: usize = 40;
    let text = bytes
        .get(..MAX_SHOWN_BYTES.min(bytes.len()))
        .unwrap_or_default()
        .escape_ascii()
        .to_string();
    if bytes.len() > MAX_SHOWN_BYTES { format!("{text}..({})", bytes.len()) } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A differing event changes all later checkpoints and no earlier ones.
    #[test]
    fn checkpoints_show_where_runs_diverge() {
        let run = |odd: usize| {
            let mut trace = Trace::default();
            for at in 0..3 * CHECKPOINT_EVENTS {
                let text = if at == odd { "odd" } else { "even" };
                let kind = EventKind::Note(text.to_owned());
                trace.push(Event { at: Duration::ZERO, actor: Actor::World, kind });
            }
            (trace.hash(), trace.hash_checkpoints().to_vec())
        };
        let (hash, hash_checkpoints) = run(usize::MAX);
        assert_eq!(run(usize::MAX), (hash, hash_checkpoints.clone()));
        let (other, diverged) = run(CHECKPOINT_EVENTS + 5);
        assert_ne!(hash, other);
        let equal: Vec<bool> =
            hash_checkpoints.iter().zip(&diverged).map(|(a, b)| a == b).collect();
        assert_eq!(equal, [true, false, false]);
    }
}
