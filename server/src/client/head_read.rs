//! The reads that wait in a client's reply queue: searching them, accessing the one at the head, moving that one into a batch for the
//! log, and waking the connection after reads have run.

use super::{Line, Place, WaitingRead};

impl Line {
    /// Whether any read that has not run meets the condition.
    pub(crate) fn has_read(&self, condition: impl Fn(&WaitingRead) -> bool) -> bool {
        self.reads > 0
            && self.places.iter().any(|place| matches!(place, Place::Read(read) if condition(read)))
    }

    /// The read at the head of the queue, if there is one.
    pub(crate) fn head_read(&mut self) -> Option<&mut WaitingRead> {
        match self.places.front_mut()? {
            Place::Read(read) => Some(read),
            Place::Ready(_) | Place::Batched { .. } => None,
        }
    }

    /// The ticket of the read at the head of the queue, if there is one.
    pub(crate) fn head_read_ticket(&self) -> Option<u64> {
        self.heads_with_read().then_some(self.first)
    }

    /// Wakes the connection after reads have run, unless the read `first_ticket` is still at the head and waits for memory. The budget
    /// wakes the connection then, and waking it here would make it spin.
    pub(crate) fn wake_after_reads(&mut self, first_ticket: Option<u64>) {
        let is_unchanged = first_ticket == Some(self.first);
        if !(is_unchanged && self.unfitted_reply.is_some() && self.account.is_waiting()) {
            self.wake();
        }
    }

    /// Hands the read at the head of the queue to `batch` with its ticket. Its reply then comes from the log.
    pub(crate) fn batch_head_read(&mut self, batch: impl FnOnce(u64, &WaitingRead)) {
        let Some(place) = self.places.front_mut() else { return };
        let Place::Read(read) = place else { return };
        batch(self.first, read);
        if read.is_kept {
            self.kept.push_front(self.first);
        }
        self.read_bytes -= read.memory_bytes();
        *place = Place::Batched { protocol: read.protocol, exec: None };
        self.reads -= 1;
        self.batched += 1;
    }
}
