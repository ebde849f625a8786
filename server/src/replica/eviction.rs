//! Evicts keys when memory is full.
//!
//! The leader chooses the keys (`core/src/state/eviction/mod.rs`) and logs the eviction ahead of
//! its own clients' writes. It counts those unapplied writes as used memory, so usage stays below
//! the limit and no write is rejected. Writes that arrive through other nodes may exceed the limit
//! slightly. Beyond that margin, they also wait for an eviction.

use std::time::Duration;

use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::state::eviction::{MAKE_ROOM, Victim, evict_argv};
use steadfast_core::state::load::LoadPhase;
use steadfast_replication::types::Role;

use super::Replica;
use crate::frontend::Frontend;
use crate::stats::Counter;

/// Maximum number of keys chosen per event loop iteration. This takes about half a millisecond.
const VICTIMS_MAX: usize = 256;
/// The backoff after a search that found no evictable key. Unsuccessful searches are slow.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Minimum interval between repetitions of an out-of-memory warning.
const WARNING_INTERVAL: Duration = Duration::from_secs(3600);

/// Proposes evictions, and logs warnings when memory is full.
#[derive(Debug, Default)]
pub(crate) struct Evictor {
    /// The sequence number of the last eviction. No new search starts until that eviction is
    /// applied, because the search would choose the same keys again.
    last_eviction_sequence: u64,
    /// No search for victims starts before this time.
    retry_at: Duration,
    /// The part of the keys at which an unsuccessful search continues in the next iteration.
    next_part: u64,
    /// The sequence number of the last eviction for a client's large request or reply.
    client_eviction_sequence: u64,
    /// No further keys are evicted for a client before this time.
    client_retry_at: Duration,
    /// `(time, count)` of the last warning about rejected writes.
    rejection_logged: Option<(Duration, u64)>,
    /// `(time, count)` of the last warning about evicted lock-like keys.
    lock_eviction_logged: Option<(Duration, u64)>,
    /// The time of the last warning that only protected keys are left.
    protection_logged: Option<Duration>,
}

impl Evictor {
    /// On the leader, proposes an eviction if memory use exceeds the limit. Returns true if client
    /// requests must wait for an eviction to be applied.
    pub(crate) fn evict_if_needed(&mut self, replica: &mut Replica, front: &Frontend) -> bool {
        let part = std::mem::take(&mut self.next_part);
        let Some(limit) = replica.machine.memory_limit().filter(|_| replica.machine.evicts())
        else {
            return false;
        };
        // The import at the first start evicts by itself (`import/eviction.rs`).
        if front.lifecycle.is_importing() {
            return false;
        }
        // A load leaves out the keys that do not fit, so nothing may be evicted ahead of it.
        let pending_bytes = match replica.machine.load_phase() {
            Some(LoadPhase::Running(_)) => 0,
            _ => replica.proposals.waiting_bytes() + replica.proposals.bytes_inflight(),
        };
        let used = replica.machine.used_bytes() + pending_bytes as u64;
        let Some(excess) = used.checked_sub(limit).filter(|excess| *excess > 0) else {
            return false;
        };
        if replica.check_health().is_err() {
            return false; // the other nodes may have enough memory
        }
        // the other half of the slack is for other nodes' clients
        let is_far_over = excess > replica.machine.memory_slack() / 2;
        if replica.status().role() != Role::Leader {
            // Clients can write faster than the leader evicts. They wait for the eviction instead
            // of being rejected.
            return is_far_over && replica.machine.awaits_eviction();
        }
        let applied_sequence = replica.applied_sequence();
        if self.last_eviction_sequence > applied_sequence {
            return is_far_over;
        }
        let now = front.env.now();
        if now < self.retry_at && !replica.machine.awaits_eviction() {
            return false;
        }
        let (clock, seed) = (replica.log_time(&front.env), replica.read_seed());
        let mut victims = replica.machine.choose_victims(excess, VICTIMS_MAX, clock, seed);
        // A few large values among many protected keys must be found before a write is refused.
        if victims.is_empty()
            && replica.machine.awaits_eviction()
            && let Some(found) = replica.machine.choose_victims_in_part(excess, VICTIMS_MAX, part)
        {
            if found.is_empty() {
                self.next_part = part + 1;
                front.env.request_flush();
                return true;
            }
            victims = found;
        }
        if victims.is_empty() {
            coverage::reached(Mark::NothingToEvict);
            self.retry_at = now + RETRY_DELAY;
            if replica.machine.used_bytes() > limit && !replica.machine.is_eviction_exhausted() {
                self.last_eviction_sequence =
                    replica.propose_internal(&front.env, 0, &evict_argv(&[]));
            }
            return false;
        }
        coverage::reached(Mark::Evicted);
        self.evict(replica, front, victims);
        is_far_over
    }

    /// Evicts about `bytes` so that a client's large request or reply fits. Does nothing while an
    /// earlier such eviction is in flight, or while deleted values are still being freed.
    pub(crate) fn evict_for_client(&mut self, replica: &mut Replica, front: &Frontend, bytes: u64) {
        let applied_sequence = replica.applied_sequence();
        let is_idle = self.client_eviction_sequence <= applied_sequence
            && replica.machine.unfreed() == 0
            && replica.machine.frozen_bytes() == 0;
        let may_write = front.lifecycle.has_started()
            && !front.lifecycle.is_closing()
            && !front.lifecycle.is_importing()
            && replica.check_health().is_ok();
        let now = front.env.now();
        if is_idle
            && may_write
            && replica.machine.request_bytes_after_eviction() > 0
            && now >= self.client_retry_at
        {
            self.client_retry_at = now + RETRY_DELAY; // all keys may be protected
            self.client_eviction_sequence = replica.propose_internal(
                &front.env,
                0,
                &[MAKE_ROOM.to_vec(), bytes.to_string().into_bytes()],
            );
        }
    }

    fn evict(&mut self, replica: &mut Replica, front: &Frontend, mut victims: Vec<Victim>) {
        victims.sort_by_key(|victim| victim.db); // each request addresses one database
        for same_db in victims.chunk_by(|one, other| one.db == other.db) {
            let db = same_db[0].db;
            self.last_eviction_sequence =
                replica.propose_internal(&front.env, db, &evict_argv(same_db));
        }
    }

    /// Reports this follower's reads to the leader, which needs them to choose the keys to evict.
    /// Reporting starts when memory use reaches 3/4 of the limit.
    pub(crate) fn report_reads(replica: &mut Replica, front: &Frontend) {
        let is_leader = replica.status().role() == Role::Leader;
        // On a full disk, the remaining space is reserved for deletes.
        let may_report = front.lifecycle.has_started()
            && !is_leader
            && !front.lifecycle.is_closing()
            && !replica.status().disk_full();
        let is_nearly_full = |limit: u64| replica.machine.used_bytes() >= limit - limit / 4;
        let should_report = may_report
            && replica.machine.evicts()
            && replica.machine.memory_limit().is_some_and(is_nearly_full);
        replica.machine.set_read_reporting(should_report);
        if should_report {
            for (db, argv) in replica.machine.take_read_reports() {
                replica.propose_internal(&front.env, db, &argv);
            }
        }
    }

    /// Counts a command that is rejected locally because memory is full, and returns the error
    /// reply. The state machine would reject it too.
    pub(crate) fn reject_out_of_memory(
        &mut self,
        replica: &Replica,
        front: &mut Frontend,
    ) -> ReplyError {
        front.stats.counters.add(Counter::RefusedOutOfMemory, 1);
        front.stats.counters.add(
            Counter::RefusedByProtection,
            u64::from(replica.machine.is_full_of_protected_keys()),
        );
        self.log_rejections(replica, front);
        ReplyError::OUT_OF_MEMORY
    }

    /// Logs a warning if lock-like keys are being evicted, or if protected keys are causing writes
    /// to be rejected. Each warning is logged at most once an hour.
    fn log_protection_warnings(&mut self, replica: &Replica, front: &Frontend) {
        let evicted = replica.machine.statistics().evicted_lock_like_keys;
        let is_full = replica.machine.is_full_of_protected_keys();
        if evicted == 0 && !is_full {
            return;
        }
        let now = front.env.now();
        let is_due = |at: Duration| now >= at + WARNING_INTERVAL;
        let limit = replica.machine.memory_limit().unwrap_or(0);
        let logged = self.lock_eviction_logged;
        if evicted > 0 && logged.is_none_or(|(at, count)| evicted != count && is_due(at)) {
            self.lock_eviction_logged = Some((now, evicted));
            tracing::warn!(
                "eviction protection is lifted for some lock-like keys (strings set with NX and a \
                 TTL) because they use {} of {limit} bytes. {evicted} of them were evicted, \
                 starting with the largest and longest-lived. This is harmless if they are cache \
                 entries. If a lock must never be evicted, add it to `evict-protect-keys`",
                replica.machine.lock_like_bytes()
            );
        }
        if is_full && self.protection_logged.is_none_or(is_due) {
            self.protection_logged = Some(now);
            tracing::warn!(
                "memory is full: {} of {limit} bytes are used, and only protected keys are left. \
                 `evict-protect` covers locks, as well as lists, sorted sets and streams that \
                 have no TTL. `evict-protect-keys` covers keys that match its patterns. Writes \
                 that need more memory are refused with OOM; nothing was lost. Delete keys, give \
                 them a TTL, change those settings, or {}",
                replica.machine.used_bytes(),
                Self::how_to_raise_limit(replica)
            );
        }
    }

    fn how_to_raise_limit(replica: &Replica) -> &'static str {
        if replica.machine.is_limited_by_capacity() {
            "give more memory to the smallest node, which limits the data set on all nodes"
        } else {
            "raise `maxmemory`"
        }
    }

    /// Logs a warning about rejected writes, because operators may not see the errors that clients
    /// get. The first warning is logged immediately, and later ones at most once an hour.
    pub(crate) fn log_rejections(&mut self, replica: &Replica, front: &Frontend) {
        self.log_protection_warnings(replica, front);
        let refused = replica.machine.statistics().rejected_oom
            + front.stats.counters.get(Counter::RefusedOutOfMemory);
        let now = front.env.now();
        let is_suppressed =
            |(at, count): (Duration, u64)| refused == count || now < at + WARNING_INTERVAL;
        if refused == 0 || self.rejection_logged.is_some_and(is_suppressed) {
            return;
        }
        self.rejection_logged = Some((now, refused));
        let (used, limit) =
            (replica.machine.used_bytes(), replica.machine.memory_limit().unwrap_or(0));
        if replica.machine.is_full_of_protected_keys() {
            return; // `log_protection_warnings` covers this case
        }
        if !replica.machine.is_full() {
            tracing::warn!(
                "a request was refused with OOM because it needed more memory than was available; it was not applied. {used} of {limit} \
                 bytes are used. Use smaller values or batches, or give the nodes more memory"
            );
            return;
        }
        let reason = if replica.machine.evicts() {
            "the eviction policy cannot find keys to evict fast enough"
        } else {
            "`maxmemory-policy noeviction` prevents eviction"
        };
        let raise = Self::how_to_raise_limit(replica);
        tracing::warn!(
            "memory is full: {used} of {limit} bytes are used, and {reason}. Writes that need \
             more memory are refused with OOM; nothing was lost. Delete keys, {raise}, or choose \
             another policy"
        );
    }
}
