//! Operations on queue rules, pending jobs and feeds, for command handlers.

use alloc::vec::Vec;

use super::{Txn, View};
use crate::base::canary::{Canary, is_injected};
use crate::base::error::Result;
use crate::base::key_hash::slot_of;
use crate::level_1;
use crate::state::request::PoppedList;
use crate::state::tables::feeds::{Feed, all_feeds, define_feed, delete_feed};
use crate::state::tables::jobs::{PendingJob, add_pending_job, jobs_of, pending_job, pending_jobs};
use crate::state::tables::queue_names::{NAMES_MAX, add_queue_name, is_new_queue_name};
use crate::state::tables::queue_rules::{
    QueueRule, all_queue_rules, delete_queue_rule, put_queue_rule, queue_rule,
};
use crate::state::tables::sessions::record_acknowledgement;
use crate::state::tables::{TableId, delete_row};
use crate::types::ListEnd;
use crate::types::value::KeyRole;

/// A blocking pop is matched against the queue rules by at most this many of its keys.
const MATCHED_KEYS_MAX: usize = 1024;

impl<'a> View<'a> {
    /// Returns the queue rules of all databases.
    pub(crate) fn queue_rules(&self) -> impl Iterator<Item = QueueRule<'a>> + use<'a> {
        all_queue_rules(self.state)
    }

    /// Returns whether [`Txn::record_empty_queue`] would record `key` without forgetting another name.
    pub(crate) fn is_unknown_queue(&self, key: &[u8]) -> bool {
        !level_1::evicts_by_use(self.state.level)
            && self.state.tables.get(TableId::QueueNames).len() < NAMES_MAX
            && is_new_queue_name(self.state, key)
    }

    /// Returns the feeds of all databases.
    pub(crate) fn feeds(&self) -> impl Iterator<Item = Feed<'a>> + use<'a> {
        all_feeds(self.state)
    }

    /// Returns the pending jobs of the queue at `key`, oldest first.
    pub(crate) fn pending_jobs(&self, key: &[u8]) -> Vec<PendingJob<'a>> {
        self.work().visit(self.state.tables.get(TableId::PendingJobs).len());
        let jobs = pending_jobs(self.state);
        let jobs = jobs.filter(|job| job.db == self.db && job.key == key);
        let mut jobs: Vec<_> = jobs
            .take_while(|_| self.budget().try_reserve(2 * size_of::<PendingJob<'_>>()))
            .collect();
        jobs.sort_unstable_by_key(|job| job.id);
        jobs
    }
}

impl Txn<'_> {
    /// Records for eviction that the running command has popped from the collection at `key`.
    pub(crate) fn record_pop(&mut self, key: &[u8]) {
        self.add_role(key, KeyRole::POPPED);
    }

    /// Records for eviction that a blocking pop or a move between lists has named `keys`. Only workers
    /// use those commands, whereas a plain pop may just limit the length of a history.
    pub(crate) fn record_queues<'k>(&mut self, keys: impl IntoIterator<Item = &'k [u8]>) {
        let is_level_1 = level_1::evicts_by_use(self.state.level);
        let count = if is_level_1 { level_1::RECORDED_QUEUES_MAX } else { usize::MAX };
        for (number, key) in keys.into_iter().take(count).enumerate() {
            self.add_role(key, KeyRole::QUEUE);
            // Further names would only replace the first ones.
            if number < NAMES_MAX && !is_injected(Canary::PopsNotRecorded) {
                add_queue_name(self.state, key);
            }
        }
    }

    /// Records for eviction that a move between lists has found `key` empty.
    pub(crate) fn record_empty_queue(&mut self, key: &[u8]) {
        if !level_1::evicts_by_use(self.state.level) {
            self.record_queues([key]);
        }
    }

    fn add_role(&mut self, key: &[u8], role: KeyRole) {
        let found = self.state.keyspace.find(self.db, key);
        if let Some(location) = found.filter(|_| !is_injected(Canary::PopsNotRecorded)) {
            self.state.add_role(location, role);
        }
    }

    /// Adds a queue rule, or replaces the rule with the same database and pattern.
    pub(crate) fn put_queue_rule(&mut self, rule: &QueueRule<'_>) {
        put_queue_rule(self.state, rule);
    }

    /// Deletes a queue rule. Returns false if it does not exist.
    pub(crate) fn delete_queue_rule(&mut self, db: usize, pattern: &[u8]) -> bool {
        delete_queue_rule(self.state, db, pattern)
    }

    /// Acknowledges the pending job of the calling client. Returns false if it has none.
    pub(crate) fn acknowledge_job(&mut self) -> bool {
        let jobs = jobs_of(self.state, self.caller.node, Some(self.caller.client));
        for job in &jobs {
            delete_row(self.state, TableId::PendingJobs, job);
            record_acknowledgement(self.state, job);
        }
        !jobs.is_empty()
    }

    /// Returns whether the calling client holds a job that a shard has popped in another slot than
    /// that of `key`.
    pub(crate) fn holds_job_in_other_slot(&self, key: &[u8]) -> bool {
        let jobs = jobs_of(self.state, self.caller.node, Some(self.caller.client));
        let job = jobs.first().and_then(|job| pending_job(self.state, job));
        self.state.shard().is_some() && job.is_some_and(|job| slot_of(job.key) != slot_of(key))
    }

    /// Acknowledges the calling client's job if the running pop asks for the next job. A pop on
    /// other lists does not, because it may be part of the work on the job.
    #[inline]
    pub(crate) fn acknowledge_job_before_pop(&mut self, keys: &[&[u8]]) {
        if !self.is_top_level || self.state.tables.get(TableId::PendingJobs).is_empty() {
            return;
        }
        let jobs = jobs_of(self.state, self.caller.node, Some(self.caller.client));
        let Some(job) = jobs.first().and_then(|job| pending_job(self.state, job)) else { return };
        let is_queue = |key: &&[u8]| queue_rule(self.state, self.db, key).is_some();
        if job.db == self.db && keys.contains(&job.key)
            || keys.iter().take(MATCHED_KEYS_MAX).any(is_queue)
        {
            self.acknowledge_job();
        }
    }

    /// Records that a blocking pop takes its jobs from the first of `keys` that exists, so that they can
    /// return if the reply is never sent. A pop in a transaction or a script is final.
    #[inline]
    pub(crate) fn begin_blocking_pop(&mut self, keys: &[&[u8]], end: ListEnd) {
        if self.is_top_level && !level_1::pops_at_once(self.state.level) {
            let (db, now) = (self.db, self.now.0);
            let list = keys.iter().find_map(|key| self.state.keyspace.live(db, key, now));
            let expires_at = list.map(|(_, item)| item.record.expires_at);
            self.state.request.popped =
                expires_at.map(|expires_at| PoppedList { db, end, expires_at, is_pending: false });
        }
    }

    /// Makes a popped element the calling client's pending job, if a queue rule covers `key`. A pop
    /// in a transaction or a script is final.
    ///
    /// # Errors
    /// The budget is exceeded.
    #[inline]
    pub(crate) fn hold_job(&mut self, key: &[u8], end: ListEnd, element: &[u8]) -> Result<()> {
        if !self.is_top_level || self.state.tables.get(TableId::QueueRules).is_empty() {
            return Ok(());
        }
        let Some(QueueRule { timeout_ms, .. }) = queue_rule(self.state, self.db, key) else {
            return Ok(());
        };
        self.state.budget().reserve(key.len() + element.len())?;
        self.acknowledge_job();
        self.state.request.popped.iter_mut().for_each(|it| it.is_pending = true);
        add_pending_job(self.state, self.caller, (self.db, key, end), element, timeout_ms);
        Ok(())
    }

    /// Defines a feed. Its key must be missing or hold a stream.
    pub(crate) fn define_feed(&mut self, feed: Feed<'_>) {
        define_feed(self.state, feed);
    }

    /// Deletes the definition of the feed at `key`. Returns false if it does not exist.
    pub(crate) fn delete_feed(&mut self, key: &[u8]) -> bool {
        delete_feed(self.state, self.db, key)
    }
}
