//! The transaction of a connection: the commands queued since MULTI, and the watched keys.

use std::collections::BTreeMap;

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::WatchedKey;
use steadfast_core::spec::Flags;

use super::CoreSpec;
use super::packed::PackedCommands;
use crate::errors;

/// The memory used by an argument, excluding its contents.
const ARG_OVERHEAD_BYTES: usize = 24;
/// The memory used by a watched key, excluding its name.
const WATCH_BYTES: usize = 96;
/// The memory that EXEC needs for each call of a transaction that has node-local commands.
const PLANNED_CALL_BYTES: usize = 32;
/// Maximum number of commands in one transaction.
const QUEUED_CALLS_MAX: usize = 1 << 20;

/// Everything that the next EXEC of a connection depends on.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    /// `None` outside MULTI.
    queue: Option<Queue>,
    /// Maps `(database, key)` to `(existed, revision)` at the time of the WATCH.
    watched: BTreeMap<(u16, Vec<u8>), (bool, u64)>,
    watched_bytes: usize,
}

/// What a transaction records about a command besides its arguments.
pub(crate) struct QueuedCall {
    /// The command's table entry, or `None` if the command is node-local.
    pub(crate) spec: Option<CoreSpec>,
    pub(crate) flags: Flags,
    /// Whether `CLIENT PAUSE WRITE` delays the command.
    pub(crate) may_write: bool,
    /// The memory that EXEC needs to run the command on this node.
    pub(crate) local_bytes: usize,
}

/// The commands of a transaction.
#[derive(Debug, Default)]
pub(crate) struct QueuedCalls {
    arguments: PackedCommands,
    specs: Vec<Option<CoreSpec>>,
    flags: Flags,
    may_write: bool,
}

impl QueuedCalls {
    /// Returns the bytes that a transaction needs for a command, including the copy that EXEC makes.
    pub(crate) fn memory_of(argv: &[&[u8]]) -> usize {
        2 * PackedCommands::encoded_len(argv) + size_of::<CoreSpec>()
    }

    pub(crate) const fn count(&self) -> usize {
        self.specs.len()
    }

    /// Returns the union of the commands' flags.
    pub(crate) const fn flags(&self) -> Flags {
        self.flags
    }

    /// Returns whether [`QueuedCall::may_write`] is set for any command.
    pub(crate) const fn may_write(&self) -> bool {
        self.may_write
    }

    /// Returns [`QueuedCall::spec`] and the arguments of each command, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Option<CoreSpec>, Vec<&[u8]>)> {
        self.specs.iter().copied().zip(self.arguments.commands())
    }
}

/// The commands since MULTI.
#[derive(Debug, Default)]
struct Queue {
    calls: QueuedCalls,
    /// The memory that EXEC needs to run the node-local commands, or 0 if there are none.
    local_bytes: usize,
    /// The size of all queued arguments in bytes, including overhead.
    bytes: usize,
    /// Set if a command could not be queued.
    has_failed: bool,
}

/// A transaction that EXEC may run.
pub(crate) struct Exec {
    pub(crate) calls: QueuedCalls,
    pub(crate) has_local_calls: bool,
    /// The preconditions.
    pub(crate) watched: Vec<WatchedKey>,
}

fn argument_bytes(arguments: &[&[u8]]) -> usize {
    arguments.iter().map(|argument| argument.len() + ARG_OVERHEAD_BYTES).sum()
}

impl Transaction {
    /// Whether the connection is inside MULTI.
    pub(crate) const fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    /// Returns the queued commands, or `None` outside MULTI.
    pub(crate) fn calls(&self) -> Option<&QueuedCalls> {
        self.queue.as_ref().map(|queue| &queue.calls)
    }

    pub(crate) fn watched_count(&self) -> usize {
        self.watched.len()
    }

    /// Returns the bytes that the watched keys add to the EXEC request.
    pub(crate) const fn watched_bytes(&self) -> usize {
        self.watched_bytes
    }

    /// Returns the bytes that the queued commands add to the EXEC request.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.bytes)
    }

    /// Returns the memory of the queued commands in bytes, including the copy that EXEC makes.
    pub(crate) fn queue_memory_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| {
            let planned = if queue.local_bytes > 0 { queue.calls.count() } else { 0 };
            let specs = queue.calls.count() * size_of::<CoreSpec>();
            2 * queue.calls.arguments.bytes()
                + specs
                + queue.local_bytes
                + planned * PLANNED_CALL_BYTES
        })
    }

    /// Returns all memory of the transaction in bytes, assuming that `more_keys` are also watched.
    pub(crate) fn memory_bytes(&self, more_keys: &[&[u8]]) -> usize {
        2 * (self.watched_bytes + argument_bytes(more_keys))
            + WATCH_BYTES * (self.watched.len() + more_keys.len())
            + self.queue_memory_bytes()
    }

    /// Implements WATCH. A key that is already watched keeps its first precondition.
    pub(crate) fn watch(&mut self, keys: Vec<WatchedKey>) {
        for WatchedKey { db, present, revision, key } in keys {
            let bytes = argument_bytes(&[&key]);
            self.watched.entry((db, key)).or_insert_with(|| {
                self.watched_bytes += bytes;
                (present, revision)
            });
        }
    }

    /// Checks that the keys of a WATCH command would keep the EXEC request within `bytes_max`.
    pub(crate) fn check_watch(&self, argv: &[&[u8]], bytes_max: usize) -> Result<(), ReplyError> {
        let key_bytes: usize = argv.iter().map(|key| key.len()).sum();
        if self.watched_bytes + key_bytes > bytes_max {
            Err(errors::WATCH_TOO_LARGE)
        } else {
            Ok(())
        }
    }

    /// Implements UNWATCH.
    pub(crate) fn unwatch(&mut self) {
        *self = Self { queue: self.queue.take(), ..Self::default() };
    }

    /// Implements MULTI.
    pub(crate) fn begin(&mut self) -> Reply<'static> {
        if self.is_open() {
            return Reply::Error(errors::NESTED_MULTI);
        }
        self.queue = Some(Queue::default());
        Reply::Ok
    }

    /// Queues a command for EXEC. The whole transaction becomes a single request, which is limited
    /// to `bytes_max` bytes. `fits` checks whether the connection may use that many more bytes of
    /// memory.
    pub(crate) fn queue(
        &mut self,
        call: &QueuedCall,
        argv: &[&[u8]],
        bytes_max: usize,
        fits: impl FnOnce(usize) -> bool,
    ) -> Reply<'static> {
        let queue = self.queue.as_mut().expect("commands are queued only inside MULTI");
        if queue.has_failed {
            return Reply::status("QUEUED"); // as in Redis, the command is not stored
        }
        queue.bytes += argument_bytes(argv);
        let error = if queue.calls.count() >= QUEUED_CALLS_MAX
            || queue.bytes + self.watched_bytes > bytes_max
        {
            errors::TRANSACTION_TOO_LARGE
        } else if fits(QueuedCalls::memory_of(argv) + call.local_bytes) {
            queue.calls.arguments.push(argv);
            queue.calls.specs.push(call.spec);
            queue.calls.flags |= call.flags;
            queue.calls.may_write |= call.may_write;
            queue.local_bytes += call.local_bytes;
            return Reply::status("QUEUED");
        } else {
            errors::NO_MEMORY_FOR_REQUEST
        };
        self.fail();
        Reply::Error(error)
    }

    /// Inside MULTI, frees the queued commands and makes EXEC fail.
    pub(crate) fn fail(&mut self) {
        if let Some(queue) = &mut self.queue {
            *queue = Queue { has_failed: true, ..Queue::default() };
        }
    }

    /// Implements DISCARD.
    pub(crate) fn discard(&mut self) -> Reply<'static> {
        if self.queue.take().is_none() {
            return Reply::Error(errors::DISCARD_WITHOUT_MULTI);
        }
        if !is_injected(Canary::DiscardKeepsWatches) {
            self.unwatch();
        }
        Reply::Ok
    }

    /// Ends the transaction for EXEC.
    ///
    /// # Errors
    /// Returns the reply to EXEC if there was no MULTI, or if a queued command failed.
    pub(crate) fn take(&mut self) -> Result<Exec, ReplyError> {
        let queue = self.queue.take().ok_or(errors::EXEC_WITHOUT_MULTI)?;
        let Self { watched, .. } = std::mem::take(self);
        if queue.has_failed {
            return Err(errors::EXEC_ABORTED);
        }
        let watched = watched
            .into_iter()
            .map(|((db, key), (present, revision))| WatchedKey { db, present, revision, key })
            .collect();
        Ok(Exec { calls: queue.calls, has_local_calls: queue.local_bytes > 0, watched })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewatched_key_keeps_first_revision() {
        let key = |db, revision| WatchedKey { db, present: true, revision, key: b"k".to_vec() };
        let mut transaction = Transaction::default();
        transaction.watch(vec![key(0, 1), key(1, 2)]);
        transaction.watch(vec![key(0, 3), key(1, 4)]);
        assert_eq!(transaction.watched_bytes(), 2 * (1 + ARG_OVERHEAD_BYTES));
        transaction.begin();
        assert_eq!(transaction.take().map(|exec| exec.watched), Ok(vec![key(0, 1), key(1, 2)]));
    }
}
