//! Makes room when memory is full: the node that leads chooses what goes (`core/src/state/eviction/mod.rs`) and says so in the log, ahead
//! of what its own clients write. It counts what they have sent and what is not applied yet, so memory stays below its limit and nobody is
//! refused; what other nodes' clients write may go a little above it, and then waits too. Also tells the others how much this node can
//! hold.

use std::time::Duration;

use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::{self, By};
use steadfast_core::state::eviction::{MAKE_ROOM, REMOVED, Victim, words};
use steadfast_replication::api::Intake;
use steadfast_replication::ports::Clock;
use steadfast_replication::types::Role;

use crate::event_loop::Shell;

/// Keys that are chosen in a turn at the most: some half a millisecond.
const VICTIMS_MAX: usize = 256;
/// Rest after a search that has found nothing that may go: it is long.
const FRUITLESS_REST: Duration = Duration::from_millis(50);

/// How often it is logged at the most that writes are refused.
const REFUSAL_LOGGED_EVERY: Duration = Duration::from_secs(3600);

/// What is under way.
#[derive(Debug, Default)]
pub(crate) struct Eviction {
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

impl<C: Clock> Shell<C> {
    /// Evicts what is too much, if that is this node's business. Whether clients' requests are to wait until it has come about.
    pub(crate) fn make_room(&mut self) -> bool {
        let Some(limit) = self.machine.memory_limit().filter(|_| self.machine.evicts()) else {
            return false;
        };
        // What is imported comes in pieces: a key that went in the middle would come back as a part of itself.
        if self.importer.is_some() {
            return false;
        }
        let to_come = self.batches.waiting_bytes() + self.batches.bytes_inflight();
        let used = self.machine.used_bytes() + to_come as u64;
        let Some(excess) = used.checked_sub(limit).filter(|excess| *excess > 0) else {
            return false;
        };
        if self.check_state_health().is_err() {
            return false; // the other nodes may have enough memory
        }
        let is_much = excess > self.machine.memory_slack() / 2; // the rest is for other nodes' clients
        if self.status.role() != Role::Leader {
            // Clients can write faster than the leader evicts. They wait for it instead of being refused.
            return is_much && self.machine.awaits_eviction();
        }
        let passed = self.machine.gateway(self.origin.node).map_or(0, |own| own.passed);
        if self.eviction.last > passed {
            return is_much;
        }
        let now = self.clock.monotonic();
        if now < self.eviction.rests_until && !self.machine.awaits_eviction() {
            return false;
        }
        let (clock, seed) = (self.log_time(), self.figures.read_seed());
        let victims = self.machine.choose_victims(excess, VICTIMS_MAX, clock, seed);
        if victims.is_empty() {
            coverage::reached(Mark::NothingToEvict);
            self.eviction.rests_until = now + FRUITLESS_REST;
            if self.machine.used_bytes() > limit && !self.machine.is_exhausted() {
                self.eviction.last = self.say(0, &words(&[]));
            }
            return false;
        }
        coverage::reached(Mark::Evicted);
        self.evict(victims);
        is_much
    }

    /// Evicts about `bytes`, because a client's request or reply does not fit beside the data. Does nothing while an earlier such eviction
    /// is in flight, or while deleted values are still being freed.
    pub(crate) fn evict_for_client(&mut self, bytes: u64) {
        let passed = self.machine.gateway(self.origin.node).map_or(0, |own| own.passed);
        let is_settled = self.eviction.for_client <= passed
            && self.machine.unfreed() == 0
            && self.machine.frozen_bytes() == 0;
        let may_write = self.serving
            && !self.closing
            && self.importer.is_none()
            && self.check_state_health().is_ok();
        let now = self.clock.monotonic();
        if is_settled
            && may_write
            && self.machine.evictable_bytes() > 0
            && now >= self.eviction.client_rests_until
        {
            self.eviction.client_rests_until = now + FRUITLESS_REST; // all keys may be protected
            self.eviction.for_client =
                self.say(0, &[MAKE_ROOM.to_vec(), bytes.to_string().into_bytes()]);
        }
    }

    fn evict(&mut self, mut victims: Vec<Victim>) {
        victims.sort_by_key(|victim| victim.db); // a call is of one database
        for of_one in victims.chunk_by(|one, other| one.db == other.db) {
            let db = of_one.first().map_or(0, |victim| victim.db);
            self.eviction.last = self.say(db, &words(of_one));
        }
    }

    /// Says something of this node itself in the log, at once. Answers the number of the parcel that ends with it.
    fn say(&mut self, db: u16, words: &[Vec<u8>]) -> u64 {
        self.say_until(self.latest(), db, words)
    }

    /// Proposes a request of this node that is applied only until the log time `latest`. Returns its last sequence number.
    pub(crate) fn say_until(&mut self, latest: UnixMillis, db: u16, words: &[Vec<u8>]) -> u64 {
        let origin = self.origin;
        let argv: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let mut parcels = Vec::new();
        let last = self.batches.number_own(
            origin,
            |batch| {
                entry::push_by(batch, By::NODE_ITSELF, |batch| {
                    entry::push_command(batch, entry::NODE_ITSELF, latest, db, &argv);
                });
            },
            |sequence, op| parcels.push(Intake::Parcel { sequence, op }),
        );
        parcels.into_iter().for_each(|parcel| self.send(parcel));
        last
    }

    /// Reports this follower's reads to the leader, which chooses the keys to evict. Reports begin when data reach 3/4 of their limit.
    pub(crate) fn tell_uses(&mut self) {
        let leads = self.status.role() == Role::Leader;
        // On a full disk what room is left is for deletes.
        let may_tell = self.serving && !leads && !self.closing && !self.status.disk_full();
        let is_nearly_full = |limit: u64| self.machine.used_bytes() >= limit - limit / 4;
        let tells = may_tell
            && self.machine.evicts()
            && self.machine.memory_limit().is_some_and(is_nearly_full);
        self.machine.tell_uses(tells);
        if tells {
            for (db, words) in self.machine.uses_to_tell() {
                self.say(db, &words);
            }
        }
    }

    /// Tells the others how much this node can hold, unless the state says so already.
    pub(crate) fn tell_room(&mut self, passed: u64) {
        let room = self.config.room_bytes();
        let is_known = self.machine.room_of(self.origin.node) == room;
        if !is_known && self.serving && !self.closing && self.eviction.room_told <= passed {
            let words = [&b"CONFIG"[..], b"SET", b"room-bytes", room.to_string().as_bytes()]
                .map(<[u8]>::to_vec);
            self.eviction.room_told = self.say(0, &words);
            self.warn_of_room(room);
        }
        if self.status.role() == Role::Leader && self.eviction.room_told <= passed {
            self.lift_room_of_removed(room);
        }
    }

    /// Logs that a node with less room than this one has left the cluster, so that it no longer limits the others.
    fn lift_room_of_removed(&mut self, room: u64) {
        let nodes = self.machine.gateways().map(|(node, _)| node);
        let mut smaller = nodes.filter(|node| (1..room).contains(&self.machine.room_of(*node)));
        let removed = smaller.find(|node| self.status.is_former_member(*node));
        drop(smaller);
        if let Some(node) = removed.filter(|_| self.serving && !self.closing) {
            self.eviction.room_told =
                self.say(0, &[REMOVED.to_vec(), node.to_string().into_bytes()]);
        }
    }

    /// Says where data has to be smaller than its settings allow.
    fn warn_of_room(&self, room: u64) {
        let (used, maxmemory) = (self.machine.used_bytes(), self.machine.settings().maxmemory());
        if room == 0 || room >= used.max(maxmemory) {
            return;
        }
        let memory = self.config.memory_bytes();
        tracing::warn!(
            "this node may take {memory} bytes of memory, of which data can have {room}. That bounds data on all nodes: `maxmemory` is \
             {maxmemory}, and {used} are used. Beyond it keys are evicted, or writes refused, as `maxmemory-policy` says; more memory here \
             raises it"
        );
    }

    /// Counts a command that is refused here because memory is full, and answers its error. The state would refuse it as well.
    pub(crate) fn refuse_when_full(&mut self) -> ReplyError {
        self.figures.refused_full += 1;
        self.figures.refused_protected += u64::from(self.machine.is_full_of_protected_keys());
        self.watch_room();
        self.machine.out_of_memory()
    }

    /// Warns, at most once an hour each, that lock-like keys are evicted, and that protected keys cause refusals.
    fn watch_protection(&mut self) {
        let evicted = self.machine.statistics().evicted_lock_like_keys;
        let is_full = self.machine.is_full_of_protected_keys();
        if evicted == 0 && !is_full {
            return;
        }
        let now = self.clock.monotonic();
        let is_due = |at: Duration| now >= at + REFUSAL_LOGGED_EVERY;
        let limit = self.machine.memory_limit().unwrap_or(0);
        let logged = self.eviction.lock_eviction_logged;
        if evicted > 0 && logged.is_none_or(|(at, then)| evicted != then && is_due(at)) {
            self.eviction.lock_eviction_logged = Some((now, evicted));
            tracing::warn!(
                "eviction protection is lifted for some lock-like keys (strings set with NX and a TTL): they take {} of {limit} bytes, and \
                 {evicted} were evicted, the largest and longest-lived first. That is harmless if they are cache entries. Name locks \
                 that must never be evicted in `evict-protect-keys`",
                self.machine.lock_like_bytes()
            );
        }
        if is_full && self.eviction.protection_logged.is_none_or(is_due) {
            self.eviction.protection_logged = Some(now);
            tracing::warn!(
                "memory is full: {} of {limit} bytes are used, and only protected keys are left to evict: lists, sorted sets and streams \
                 without a TTL and locks (`evict-protect`), or keys that match `evict-protect-keys`. Writes that need more are refused \
                 with OOM; nothing was lost. Delete keys, give them a TTL, change those settings, or {}",
                self.machine.used_bytes(),
                self.how_to_raise_limit()
            );
        }
    }

    fn how_to_raise_limit(&self) -> &'static str {
        if self.machine.is_short_of_room() {
            "give more memory to the node that has least, which bounds data on all nodes"
        } else {
            "raise `maxmemory`"
        }
    }

    /// Logs that writes are refused, at the first one and then once an hour: nobody may read the clients' logs.
    pub(crate) fn watch_room(&mut self) {
        self.watch_protection();
        let refused = self.machine.statistics().refused_full + self.figures.refused_full;
        let now = self.clock.monotonic();
        let is_known =
            |(at, then): (Duration, u64)| refused == then || now < at + REFUSAL_LOGGED_EVERY;
        if refused == 0 || self.eviction.refusal_logged.is_some_and(is_known) {
            return;
        }
        self.eviction.refusal_logged = Some((now, refused));
        let (used, limit) = (self.machine.used_bytes(), self.machine.memory_limit().unwrap_or(0));
        if self.machine.is_full_of_protected_keys() {
            return; // `watch_protection` logs it
        }
        if !self.machine.is_full() {
            tracing::warn!(
                "a request was refused with OOM because it needed more memory than was available; it was not applied. {used} of {limit} \
                 bytes are used. Use smaller values or batches, or give the nodes more memory"
            );
            return;
        }
        let why = if self.machine.evicts() {
            "the policy finds no key to evict, or not fast enough"
        } else {
            "`maxmemory-policy noeviction` keeps every key"
        };
        let raise = self.how_to_raise_limit();
        tracing::warn!(
            "memory is full: {used} of {limit} bytes are used, and {why}. Writes that need more are refused with OOM; nothing was lost. Delete \
             keys, {raise}, or choose another policy"
        );
    }
}
