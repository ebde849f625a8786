//! Puts pending jobs back into their queues while a snapshot is converted to an RDB file. The
//! workers that hold the jobs will not be connected to the server that loads the file.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::state::Replicated;
use crate::types::{List, ListEnd};

/// The pending jobs of one queue, newest first.
#[derive(Debug, Default)]
pub(super) struct QueueJobs {
    jobs: Vec<(ListEnd, Vec<u8>)>,
    /// The id of the oldest job.
    id: u64,
}

impl QueueJobs {
    pub(super) const fn len(&self) -> usize {
        self.jobs.len()
    }

    /// Pushes each job onto the end of `list` that it was popped from.
    pub(super) fn return_to(&self, list: &mut List) {
        self.jobs.iter().for_each(|(end, element)| list.push(*end, element));
    }

    /// Returns the jobs that belong at one end of the queue, as a list.
    pub(super) fn at(&self, end: ListEnd) -> List {
        let mut list = List::default();
        let jobs = self.jobs.iter().filter(|(job_end, _)| *job_end == end);
        jobs.for_each(|(_, element)| list.push(end, element));
        list
    }
}

/// The pending jobs that have not been written yet, by database and key.
#[derive(Debug, Default)]
pub(super) struct UnwrittenJobs(BTreeMap<(usize, Vec<u8>), QueueJobs>);

impl UnwrittenJobs {
    pub(super) fn of(state: &Replicated) -> Self {
        let mut jobs: Vec<_> = state.pending_jobs().collect();
        jobs.sort_unstable_by_key(|job| Reverse(job.id));
        let mut queues = Self::default();
        for job in jobs {
            let queue = queues.0.entry((job.db, job.key.to_vec())).or_default();
            queue.jobs.push((job.end, job.element.to_vec()));
            queue.id = job.id;
        }
        queues
    }

    /// Takes the jobs of a key that is about to be written. If the key is no longer a list, its jobs
    /// stay here, and are written later under the name `key:pending:ID`.
    pub(super) fn take(&mut self, db: usize, key: &[u8], is_list: bool) -> Option<QueueJobs> {
        if self.0.is_empty() {
            return None;
        }
        let queue = self.0.remove(&(db, key.to_vec()))?;
        if is_list {
            return Some(queue);
        }
        self.0.insert((db, [key, format!(":pending:{}", queue.id).as_bytes()].concat()), queue);
        None
    }

    /// Returns a list for each queue that consists of pending jobs only, with its database and key.
    pub(super) fn into_lists(self) -> impl Iterator<Item = (usize, Vec<u8>, List)> {
        self.0.into_iter().map(|((db, key), queue)| {
            let mut list = List::default();
            queue.return_to(&mut list);
            (db, key, list)
        })
    }
}
