//! Read-only accessors that find the keys used as locks and queues, and describe their use. They
//! read the state as of the last applied entry, and do not count as an access to a key.

use alloc::vec::Vec;

use super::StateMachine;
use super::reads::read_view;
use crate::base::glob;
use crate::base::stamp::{NEVER, UnixMillis};
use crate::state::tables::jobs::pending_jobs;
use crate::state::tables::queue_rules::queue_rule;
use crate::types::value::TypeName;

/// How clients use one key. See [`StateMachine::key_usage`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyUsage {
    /// The type of the key's value, or `None` if the key does not exist.
    pub type_name: Option<TypeName>,
    /// The log time at which the key expires, if it has a TTL.
    pub expires_at: Option<UnixMillis>,
    /// The fencing token, if the key was created by one command with both `NX` and a TTL.
    pub fencing_token: Option<u64>,
    /// The requests that are blocked on the key, across all nodes.
    pub waiters: usize,
    /// The jobs that were popped from the key and not acknowledged yet.
    pub pending_jobs: usize,
    /// The key of the dead-letter list, if a queue rule applies to the key.
    pub dead_letter: Option<Vec<u8>>,
}

impl StateMachine {
    /// Describes how clients use a key. For a list or a missing key, this visits all pending jobs,
    /// of which each connection has at most one.
    pub fn key_usage(&self, db: usize, key: &[u8]) -> KeyUsage {
        let record = self.state.keyspace.find_item(db, key).map(|(_, item)| item.record);
        let record = record.filter(|record| record.is_live(self.state.stamp.time.0));
        let record = record.as_ref();
        let type_name = record.map(|record| record.value.type_name());
        let mut usage = KeyUsage {
            type_name,
            expires_at: record.map(|it| it.expires_at).filter(|at| *at != NEVER).map(UnixMillis),
            fencing_token: record.filter(|it| it.lock_ttl.is_some()).map(|it| it.fencing_token),
            waiters: self.state.waiters.count_on(db, key),
            pending_jobs: 0,
            dead_letter: None,
        };
        if type_name.is_none_or(|it| it == TypeName::List) {
            let jobs = pending_jobs(&self.state);
            usage.pending_jobs = jobs.filter(|job| job.db == db && job.key == key).count();
            usage.dead_letter = queue_rule(&self.state, db, key).map(|it| it.dead_letter_key(key));
        }
        usage
    }

    /// Runs one step of a SCAN that visits about `count` keys. Returns the next cursor, and the
    /// lock-like keys, lists and streams that match `pattern`, which must pass [`glob::check`].
    pub fn scan_locks_and_queues(
        &self,
        db: usize,
        cursor: u64,
        count: usize,
        pattern: &[u8],
    ) -> (u64, Vec<&[u8]>) {
        let mut found = Vec::new();
        let next = read_view(&self.state, db, self.state.stamp.time, 0).scan(
            cursor,
            count,
            &mut |key, kind| {
                let is_selected = match kind {
                    TypeName::String => self.is_lock_like(db, key),
                    other => other == TypeName::List || other == TypeName::Stream,
                };
                if is_selected && glob::matches(pattern, key) {
                    found.push(key);
                }
            },
        );
        (next, found)
    }
}
