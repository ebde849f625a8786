//! Makes room when memory is full: the node that leads chooses what goes (`core/src/state/eviction/mod.rs`) and says so in the log, ahead
//! of what its own clients write. It counts what they have sent and what is not applied yet, so memory stays below its limit and nobody is
//! refused; what other nodes' clients write may go a little above it, and then waits too. Also tells the others how much this node can
//! hold.

use std::time::Duration;

use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::state::eviction::{MAKE_ROOM, REMOVED, Victim, words};
use steadfast_replication::types::Role;

use super::Replica;
use crate::frontend::Frontend;
use crate::stats::Counter;

/// Keys that are chosen in a turn at the most: some half a millisecond.
const VICTIMS_MAX: usize = 256;
/// Rest after a search that has found nothing that may go: it is long.
const FRUITLESS_REST: Duration = Duration::from_millis(50);
/// How often it is logged at the most that writes are refused.
const REFUSAL_LOGGED_EVERY: Duration = Duration::from_secs(3600);

/// Proposes evictions and the memory limit of this node, and logs when memory is full.
#[derive(Debug, Default)]
pub(crate) struct Evictor {
    /// The parcel with the last victims. Before it is applied the same ones would be chosen again.
    last: u64,
    /// Nothing is looked for before this time.
    rests_until: Duration,
    /// The parcel that last told how much this node can hold.
    room_told: u64,
    /// The proposal that last evicted keys for a client's large request or reply.
    for_client: u64,
    /// No further keys are evicted for a client before this time.
    client_rests_until: Duration,
    /// When it was last logged that writes are refused, and how many were then.
    refusal_logged: Option<(Duration, u64)>,
    /// When the eviction of lock-like keys was last logged, and how many had been evicted then.
    lock_eviction_logged: Option<(Duration, u64)>,
    /// When it was last logged that only protected keys are left.
    protection_logged: Option<Duration>,
}

impl Evictor {
    /// Evicts what is too much, if that is this node's business. Whether clients' requests are to wait until it has come about.
    pub(crate) fn make_room(&mut self, replica: &mut Replica, front: &Frontend) -> bool {
        let Some(limit) = replica.machine.memory_limit().filter(|_| replica.machine.evicts())
        else {
            return false;
        };
        // What is imported comes in pieces: a key that went in the middle would come back as a part of itself.
        if front.lifecycle.is_importing() {
            return false;
        }
        let to_come = replica.proposals.waiting_bytes() + replica.proposals.bytes_inflight();
        let used = replica.machine.used_bytes() + to_come as u64;
        let Some(excess) = used.checked_sub(limit).filter(|excess| *excess > 0) else {
            return false;
        };
        if replica.check_health().is_err() {
            return false; // the other nodes may have enough memory
        }
        let is_much = excess > replica.machine.memory_slack() / 2; // the rest is for other nodes' clients
        if replica.status().role() != Role::Leader {
            // Clients can write faster than the leader evicts. They wait for it instead of being refused.
            return is_much && replica.machine.awaits_eviction();
        }
        let passed = replica.applied_sequence();
        if self.last > passed {
            return is_much;
        }
        let now = front.env.now();
        if now < self.rests_until && !replica.machine.awaits_eviction() {
            return false;
        }
        let (clock, seed) = (replica.log_time(&front.env), replica.read_seed());
        let victims = replica.machine.choose_victims(excess, VICTIMS_MAX, clock, seed);
        if victims.is_empty() {
            coverage::reached(Mark::NothingToEvict);
            self.rests_until = now + FRUITLESS_REST;
            if replica.machine.used_bytes() > limit && !replica.machine.is_exhausted() {
                self.last = replica.propose_internal(&front.env, 0, &words(&[]));
            }
            return false;
        }
        coverage::reached(Mark::Evicted);
        self.evict(replica, front, victims);
        is_much
    }

    /// Evicts about `bytes`, because a client's request or reply does not fit beside the data. Does nothing while an earlier such eviction
    /// is in flight, or while deleted values are still being freed.
    pub(crate) fn evict_for_client(&mut self, replica: &mut Replica, front: &Frontend, bytes: u64) {
        let passed = replica.applied_sequence();
        let is_settled = self.for_client <= passed
            && replica.machine.unfreed() == 0
            && replica.machine.frozen_bytes() == 0;
        let may_write = front.lifecycle.has_started()
            && !front.lifecycle.is_closing()
            && !front.lifecycle.is_importing()
            && replica.check_health().is_ok();
        let now = front.env.now();
        if is_settled
            && may_write
            && replica.machine.evictable_bytes() > 0
            && now >= self.client_rests_until
        {
            self.client_rests_until = now + FRUITLESS_REST; // all keys may be protected
            self.for_client = replica.propose_internal(
                &front.env,
                0,
                &[MAKE_ROOM.to_vec(), bytes.to_string().into_bytes()],
            );
        }
    }

    fn evict(&mut self, replica: &mut Replica, front: &Frontend, mut victims: Vec<Victim>) {
        victims.sort_by_key(|victim| victim.db); // a call is of one database
        for of_one in victims.chunk_by(|one, other| one.db == other.db) {
            let db = of_one[0].db;
            self.last = replica.propose_internal(&front.env, db, &words(of_one));
        }
    }

    /// Reports this follower's reads to the leader, which chooses the keys to evict. Reports begin when data reach 3/4 of their limit.
    pub(crate) fn report_reads(replica: &mut Replica, front: &Frontend) {
        let leads = replica.status().role() == Role::Leader;
        // On a full disk what room is left is for deletes.
        let may_tell = front.lifecycle.has_started()
            && !leads
            && !front.lifecycle.is_closing()
            && !replica.status().disk_full();
        let is_nearly_full = |limit: u64| replica.machine.used_bytes() >= limit - limit / 4;
        let tells = may_tell
            && replica.machine.evicts()
            && replica.machine.memory_limit().is_some_and(is_nearly_full);
        replica.machine.tell_uses(tells);
        if tells {
            for (db, words) in replica.machine.uses_to_tell() {
                replica.propose_internal(&front.env, db, &words);
            }
        }
    }

    /// Tells the others how much this node can hold, unless the state says so already.
    pub(crate) fn report_room(&mut self, replica: &mut Replica, front: &Frontend) {
        let (room, passed) = (front.env.config().room_bytes(), replica.applied_sequence());
        let is_known = replica.machine.room_of(replica.node_id()) == room;
        if !is_known
            && front.lifecycle.has_started()
            && !front.lifecycle.is_closing()
            && self.room_told <= passed
        {
            let words = [&b"CONFIG"[..], b"SET", b"room-bytes", room.to_string().as_bytes()]
                .map(<[u8]>::to_vec);
            self.room_told = replica.propose_internal(&front.env, 0, &words);
            Self::warn_of_room(replica, front, room);
        }
        if replica.status().role() == Role::Leader && self.room_told <= passed {
            self.lift_room_of_removed(replica, front, room);
        }
    }

    /// Logs that a node with less room than this one has left the cluster, so that it no longer limits the others.
    fn lift_room_of_removed(&mut self, replica: &mut Replica, front: &Frontend, room: u64) {
        let nodes = replica.machine.gateways().map(|(node, _)| node);
        let mut smaller = nodes.filter(|node| (1..room).contains(&replica.machine.room_of(*node)));
        let removed = smaller.find(|node| replica.status().is_former_member(*node));
        drop(smaller);
        if let Some(node) =
            removed.filter(|_| front.lifecycle.has_started() && !front.lifecycle.is_closing())
        {
            self.room_told = replica.propose_internal(
                &front.env,
                0,
                &[REMOVED.to_vec(), node.to_string().into_bytes()],
            );
        }
    }

    /// Says where data has to be smaller than its settings allow.
    fn warn_of_room(replica: &Replica, front: &Frontend, room: u64) {
        let (used, maxmemory) =
            (replica.machine.used_bytes(), replica.machine.settings().maxmemory());
        if room == 0 || room >= used.max(maxmemory) {
            return;
        }
        let memory = front.env.config().memory_bytes();
        tracing::warn!(
            "this node may take {memory} bytes of memory, of which data can have {room}. That bounds data on all nodes: `maxmemory` is \
             {maxmemory}, and {used} are used. Beyond it keys are evicted, or writes refused, as `maxmemory-policy` says; more memory here \
             raises it"
        );
    }

    /// Counts a command that is refused here because memory is full, and answers its error. The state would refuse it as well.
    pub(crate) fn refuse_when_full(
        &mut self,
        replica: &Replica,
        front: &mut Frontend,
    ) -> ReplyError {
        front.stats.counters.add(Counter::RefusedOutOfMemory, 1);
        front.stats.counters.add(
            Counter::RefusedByProtection,
            u64::from(replica.machine.is_full_of_protected_keys()),
        );
        self.log_refusals(replica, front);
        replica.machine.out_of_memory()
    }

    /// Warns, at most once an hour each, that lock-like keys are evicted, and that protected keys cause refusals.
    fn watch_protection(&mut self, replica: &Replica, front: &Frontend) {
        let evicted = replica.machine.statistics().evicted_lock_like_keys;
        let is_full = replica.machine.is_full_of_protected_keys();
        if evicted == 0 && !is_full {
            return;
        }
        let now = front.env.now();
        let is_due = |at: Duration| now >= at + REFUSAL_LOGGED_EVERY;
        let limit = replica.machine.memory_limit().unwrap_or(0);
        let logged = self.lock_eviction_logged;
        if evicted > 0 && logged.is_none_or(|(at, then)| evicted != then && is_due(at)) {
            self.lock_eviction_logged = Some((now, evicted));
            tracing::warn!(
                "eviction protection is lifted for some lock-like keys (strings set with NX and a TTL): they take {} of {limit} bytes, and \
                 {evicted} were evicted, the largest and longest-lived first. That is harmless if they are cache entries. Name locks \
                 that must never be evicted in `evict-protect-keys`",
                replica.machine.lock_like_bytes()
            );
        }
        if is_full && self.protection_logged.is_none_or(is_due) {
            self.protection_logged = Some(now);
            tracing::warn!(
                "memory is full: {} of {limit} bytes are used, and only protected keys are left to evict: lists, sorted sets and streams \
                 without a TTL and locks (`evict-protect`), or keys that match `evict-protect-keys`. Writes that need more are refused \
                 with OOM; nothing was lost. Delete keys, give them a TTL, change those settings, or {}",
                replica.machine.used_bytes(),
                Self::how_to_raise_limit(replica)
            );
        }
    }

    fn how_to_raise_limit(replica: &Replica) -> &'static str {
        if replica.machine.is_short_of_room() {
            "give more memory to the node that has least, which bounds data on all nodes"
        } else {
            "raise `maxmemory`"
        }
    }

    /// Logs that writes are refused, at the first one and then once an hour: nobody may read the clients' logs.
    pub(crate) fn log_refusals(&mut self, replica: &Replica, front: &Frontend) {
        self.watch_protection(replica, front);
        let refused = replica.machine.statistics().refused_full
            + front.stats.counters.get(Counter::RefusedOutOfMemory);
        let now = front.env.now();
        let is_known =
            |(at, then): (Duration, u64)| refused == then || now < at + REFUSAL_LOGGED_EVERY;
        if refused == 0 || self.refusal_logged.is_some_and(is_known) {
            return;
        }
        self.refusal_logged = Some((now, refused));
        let (used, limit) =
            (replica.machine.used_bytes(), replica.machine.memory_limit().unwrap_or(0));
        if replica.machine.is_full_of_protected_keys() {
            return; // `watch_protection` logs it
        }
        if !replica.machine.is_full() {
            tracing::warn!(
                "a request was refused with OOM because it needed more memory than was available; it was not applied. {used} of {limit} \
                 bytes are used. Use smaller values or batches, or give the nodes more memory"
            );
            return;
        }
        let why = if replica.machine.evicts() {
            "the policy finds no key to evict, or not fast enough"
        } else {
            "`maxmemory-policy noeviction` keeps every key"
        };
        let raise = Self::how_to_raise_limit(replica);
        tracing::warn!(
            "memory is full: {used} of {limit} bytes are used, and {why}. Writes that need more are refused with OOM; nothing was lost. Delete \
             keys, {raise}, or choose another policy"
        );
    }
}
