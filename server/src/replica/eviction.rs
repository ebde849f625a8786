//! Evicts keys when memory is full.
//!
//! The leader chooses the keys (`core/src/state/eviction/mod.rs`) and logs the eviction ahead of
//! its own clients' writes. It counts those unapplied writes as used memory, so usage stays below
//! the limit and no write is rejected. Writes that arrive through other nodes may exceed the limit
//! slightly. Beyond that margin, they also wait for an eviction. The same eviction makes room for large
//! requests (`room.rs`). It frees a little more than is needed, so that most writes need no eviction.

use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::machine::control::Control;
use steadfast_core::state::eviction::Victim;
use steadfast_core::state::load::LoadPhase;
use steadfast_replication::types::Role;

use super::Replica;
use crate::frontend::Frontend;
use crate::stats::Counter;

/// The maximum number of keys in one eviction. Choosing and removing them takes a few milliseconds.
const VICTIMS_MAX: usize = 2048;
/// The bytes after which one eviction ends. A snapshot in progress has to copy them.
const VICTIM_BYTES_MAX: u64 = 4 << 20;
/// An eviction frees about this many average keys ahead of need, but at most `1 / AHEAD_DIVISOR` of what
/// can be evicted.
const AHEAD_KEYS: u64 = 32;
const AHEAD_DIVISOR: u64 = 1024;
/// The backoff after a search that found no evictable key.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Minimum interval between repetitions of an out-of-memory warning.
const WARNING_INTERVAL: Duration = Duration::from_secs(3600);

/// Proposes evictions, and logs warnings when memory is full.
#[derive(Debug, Default)]
pub(crate) struct Evictor {
    /// The sequence number of the last eviction. No new search starts until that eviction is
    /// applied, because the search would choose the same keys again.
    last_eviction_sequence: u64,
    /// The last term in which this node has served as the leader.
    term: u64,
    /// No search for victims starts before this time.
    retry_at: Duration,
    /// `(time, count)` of the last warning about rejected writes.
    rejection_logged: Option<(Duration, u64)>,
    /// `(time, count)` of the last warning about evicted lock-like keys.
    lock_eviction_logged: Option<(Duration, u64)>,
    /// The time of the last warning that only protected keys are left.
    protection_logged: Option<Duration>,
}

impl Evictor {
    /// On the leader, proposes an eviction if memory use exceeds the limit or room is missing. Returns
    /// true if client requests must wait for an eviction to be applied.
    pub(crate) fn evict_if_needed(&mut self, replica: &mut Replica, front: &Frontend) -> bool {
        let Some(limit) = replica.machine.memory_limit().filter(|_| replica.machine.evicts())
        else {
            return false;
        };
        let (is_leader, term) = (replica.status().role() == Role::Leader, replica.status().term());
        if is_leader && term != self.term && front.lifecycle.has_started() {
            self.term = term;
            replica.machine.start_choosing_victims(replica.log_time(&front.env));
        }
        // A load skips some of the keys that it sends, so nothing may be evicted ahead of it.
        let is_loading = matches!(replica.machine.load_phase(), Some(LoadPhase::Running(_)));
        let small_bytes = if is_loading { 0 } else { replica.proposals.small_bytes() as u64 };
        let large_bytes = replica.memory_of_next_request().stored_bytes
            + replica.proposals.memory_inflight().stored_bytes;
        let machine = &replica.machine;
        let excess = (machine.used_bytes() + small_bytes + large_bytes).saturating_sub(limit);
        let shortfall = machine.room_shortfall();
        let is_retained = || machine.retains_excess() && !is_injected(Canary::BackupExcessEvicted);
        // If this node is unhealthy, the others may have enough memory.
        if (excess == 0 || is_retained()) && shortfall == 0 || replica.check_health().is_err() {
            return false;
        }
        // Clients can write faster than the leader evicts. Writes stop at half of the slack or the
        // margin, because those of other nodes may be in flight.
        let is_far_over =
            excess > machine.memory_slack() / 2 && (is_leader || machine.exceeds_limit());
        let must_wait =
            (is_far_over || shortfall > machine.room_margin() / 2) && machine.candidate_bytes() > 0;
        let now = front.env.now();
        if !is_leader
            || self.last_eviction_sequence > replica.applied_sequence()
            || now < self.retry_at && machine.candidate_bytes() == 0
        {
            return must_wait;
        }
        let (clock, seed) = (replica.log_time(&front.env), replica.read_seed());
        let ahead = if is_loading { 0 } else { Self::bytes_ahead(replica) };
        let bytes = (excess + ahead).max(shortfall).min(VICTIM_BYTES_MAX);
        let victims = machine.choose_victims(bytes, VICTIMS_MAX, clock, seed);
        if victims.is_empty() {
            coverage::reached(Mark::NothingToEvict);
            self.retry_at = now + RETRY_DELAY;
            return false;
        }
        coverage::reached(Mark::Evicted);
        self.evict(replica, front, victims);
        must_wait
    }

    fn bytes_ahead(Replica { machine, .. }: &Replica) -> u64 {
        let key_bytes = machine.used_bytes() / machine.total_key_count().max(1) as u64;
        (AHEAD_KEYS * key_bytes).min(machine.candidate_bytes() / AHEAD_DIVISOR)
    }

    fn evict(&mut self, replica: &mut Replica, front: &Frontend, mut victims: Vec<Victim>) {
        victims.sort_by_key(|victim| victim.db); // each request addresses one database
        for same_db in victims.chunk_by(|one, other| one.db == other.db) {
            let eviction = Control::evict(same_db);
            self.last_eviction_sequence = replica.propose_control(&front.env, &eviction);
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
                 TTL) because they use {} of {limit} bytes. {evicted} of them were evicted. \
                 This is harmless if they are cache \
                 entries. If a lock must never be evicted, add it to `evict-protect-keys`",
                replica.machine.lock_like_bytes()
            );
        }
        if is_full && self.protection_logged.is_none_or(is_due) {
            self.protection_logged = Some(now);
            tracing::warn!(
                "memory is full: {} of {limit} bytes are used, and only protected keys are left. \
                 `evict-protect` covers locks, queues, and other keys without a TTL up to a quarter of \
                 the limit. `evict-protect-keys`, QUEUE and FEED cover the keys that they name. Writes \
                 that need more memory are refused with OOM. Delete keys, give \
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
            "the eviction policy covers none of the keys"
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
