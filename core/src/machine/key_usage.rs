//! Read-only accessors that find the keys used as locks and queues, and describe their use. They
//! read the state as of the last applied entry, and do not count as an access to a key.

use alloc::vec::Vec;

use super::StateMachine;
use super::reads::read_view;
use crate::base::stamp::{NEVER, UnixMillis};
use crate::state::tables::jobs::pending_jobs;
use crate::state::tables::queue_rules::queue_rule;
use crate::types::value::{KeyRole, TypeName};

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

/// A key that [`StateMachine::scan_keys`] has visited.
#[derive(Clone, Copy, Debug)]
pub struct ScannedKey<'a> {
    /// The name of the key.
    pub name: &'a [u8],
    /// The type of its value.
    pub type_name: TypeName,
    /// The bytes that `MEMORY USAGE` reports for it.
    pub bytes: u64,
    /// Set for a lock-like key. Keys that were created with similar TTLs have the same class, and
    /// fair locks have a class of their own.
    pub lock_class: Option<u8>,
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
            fencing_token: record.filter(|it| it.is_lock()).map(|it| it.fencing_token),
            waiters: self.state.waiters.count_on(db, key),
            pending_jobs: 0,
            dead_letter: None,
        };
        if type_name.is_none_or(|it| it == TypeName::List) {
            let jobs = pending_jobs(&self.state);
            usage.pending_jobs = jobs.filter(|job| job.db == db && job.key == key).count();
            usage.dead_letter =
                queue_rule(&self.state, db, key).map(|it| it.dead_letter_key(&self.state, key));
        }
        usage
    }

    /// Returns the values of the requests that wait for the lock `key`, in the order in which they will get it.
    pub fn lock_waiters(&self, db: usize, key: &[u8]) -> impl Iterator<Item = &[u8]> + use<'_> {
        let waiters = &self.state.waiters;
        waiters.awaiting_absence(db, key, 0).filter_map(|number| waiters.get(number)?.lock_value())
    }

    /// Runs one step of a SCAN that visits up to `count` keys. Returns the next cursor.
    pub fn scan_keys<'a>(
        &'a self,
        db: usize,
        cursor: u64,
        count: usize,
        visit: &mut dyn FnMut(ScannedKey<'a>),
    ) -> u64 {
        read_view(&self.state, db, self.state.stamp.time, 0).scan(cursor, count, &mut |item| {
            visit(ScannedKey {
                name: item.key,
                type_name: item.record.value.type_name(),
                bytes: item.used_bytes(),
                lock_class: item.record.role.filter(|it| it.is_lock()).map(KeyRole::byte),
            });
        })
    }
}
