//! Puts pending jobs back into their queues while a snapshot is converted to an RDB file. The
//! workers that hold the jobs will not be connected to the server that loads the file.
//!
//! The jobs precede all keys in a snapshot, and may be as large as the whole state. The decoder's
//! caller therefore stores them, and this module remembers only their positions.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::ops::Range;

use crate::rdb;
use crate::state::tables::jobs::PendingJob;
use crate::types::ListEnd;

/// The pending jobs of one queue, as `(id, end of the queue, position in the caller's storage)`.
#[derive(Debug, Default)]
pub(super) struct QueueJobs(Vec<(u64, ListEnd, Range<u64>)>);

impl QueueJobs {
    pub(super) const fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the positions of the jobs that were popped from one end of the queue, in list order.
    /// The oldest job is the outermost.
    pub(super) fn at(&mut self, end: ListEnd) -> Vec<Range<u64>> {
        self.0.sort_unstable_by_key(|(id, ..)| if end == ListEnd::Left { *id } else { !*id });
        let jobs = self.0.iter().filter(|(_, job_end, _)| *job_end == end);
        jobs.map(|(.., position)| position.clone()).collect()
    }
}

/// The pending jobs that have not been written yet.
#[derive(Debug, Default)]
pub(super) struct UnwrittenJobs {
    queues: BTreeMap<(usize, Vec<u8>), QueueJobs>,
    stored_bytes: u64,
}

impl UnwrittenJobs {
    /// Adds a job. Returns its element in RDB encoding, which the caller must append to its
    /// storage.
    pub(super) fn add(&mut self, job: &PendingJob<'_>) -> Vec<u8> {
        let (element, start) = (rdb::parts::element(job.element), self.stored_bytes);
        self.stored_bytes += element.len() as u64;
        let queue = self.queues.entry((job.db, job.key.to_vec())).or_default();
        queue.0.push((job.id, job.end, start..self.stored_bytes));
        element
    }

    /// Takes the jobs of a key that is about to be written. If the key is no longer a list, its
    /// jobs stay here, and are written later under the name `key:pending:ID`.
    pub(super) fn take(&mut self, db: usize, key: &[u8], is_list: bool) -> Option<QueueJobs> {
        if self.queues.is_empty() {
            return None;
        }
        let queue = self.queues.remove(&(db, key.to_vec()))?;
        if is_list {
            return Some(queue);
        }
        let oldest = queue.0.iter().map(|(id, ..)| *id).min()?;
        self.queues.insert((db, [key, format!(":pending:{oldest}").as_bytes()].concat()), queue);
        None
    }

    /// Takes a queue that consists of pending jobs only, with its database and key.
    pub(super) fn take_first(&mut self) -> Option<((usize, Vec<u8>), QueueJobs)> {
        self.queues.pop_first()
    }
}
