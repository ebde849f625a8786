//! The slots of PUBLISH commands that need no log entry (`replica/publish.rs`).

use std::rc::Rc;

use super::{QueueFlags, ReplyQueue, ReplySlot, WaitingRead};

impl ReplyQueue {
    /// Returns true if the request with this ticket was proposed and has no reply yet.
    pub(crate) fn is_pending(&mut self, ticket: u64) -> bool {
        matches!(self.slot(ticket), Some(ReplySlot::Pending { .. }))
    }

    /// Returns true if a transaction has been applied, and its node-local commands have yet to run.
    pub(crate) fn is_executing(&self) -> bool {
        self.has_flag(QueueFlags::EXECUTING)
    }

    /// Returns true if the next command is a PUBLISH that can run now.
    #[inline]
    pub(crate) fn has_publish_at_head(&self) -> bool {
        self.head_read().is_some_and(|read| read.is_publish() && read.index.get().is_some())
    }

    /// Takes the next command and its ticket, if it is a PUBLISH that can run now. The caller must
    /// fill the slot.
    pub(crate) fn take_head_publish(&mut self) -> Option<(u64, Rc<WaitingRead>)> {
        if !self.has_publish_at_head() {
            return None;
        }
        let pending =
            ReplySlot::Pending { protocol: self.head_read()?.settings.protocol, exec: None };
        let ReplySlot::Read(publish) = std::mem::replace(&mut self.slots[0], pending) else {
            unreachable!("the head of the queue is a PUBLISH")
        };
        self.read_bytes -= publish.memory_bytes();
        self.reads -= 1;
        self.pending += 1;
        self.recharge();
        Some((self.first, publish))
    }
}
