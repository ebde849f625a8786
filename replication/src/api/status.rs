//! The status that the driver publishes and that any thread may read.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::stamp::WallOffset;

use super::KnownMember;
use crate::histogram::Durations;
use crate::ports::Clock;
use crate::secret::HOW_TO_PROVIDE;
use crate::types::{Role, StateHealth};

/// How many refused membership changes are remembered.
const REFUSALS_KEPT: usize = 32;

/// Figures that replication publishes for the event loop. Plain atomics: each stands for itself, but for the lease and the commit index
/// (see `lease_index`).
#[derive(Debug, Default)]
pub struct Status {
    role: AtomicU8,
    leader_id: AtomicU64,
    term: AtomicU64,
    commit_index: AtomicU64,
    last_index: AtomicU64,
    snapshot_index: AtomicU64,
    snapshot_bytes: AtomicU64,
    log_bytes: AtomicU64,
    last_save_ms: AtomicU64,
    checked_index: AtomicU64,
    state_health: AtomicU8,
    divergences: AtomicU64,
    repairs: AtomicU64,
    synced_index: AtomicU64,
    saving: AtomicBool,
    /// Log time minus the local monotonic clock, in microseconds: with it any thread can tell log time without a message.
    log_time_offset_us: AtomicI64,
    wall_offset_ms: AtomicI64,
    sole_voter: AtomicBool,
    rejoining: AtomicBool,
    level: AtomicU32,
    disk_scrub_rounds: AtomicU64,
    /// End of the leader's lease on the monotonic clock, in microseconds; 0 without one.
    lease_until_us: AtomicU64,
    disk_full: AtomicBool,
    /// The last leader that was known.
    last_leader_id: AtomicU64,
    /// The peers to which a link is up.
    connected: Mutex<BTreeSet<u64>>,
    /// Peers that have rejected this node's cluster secret since their link was last up.
    rejecting: Mutex<BTreeSet<u64>>,
    waiting: Mutex<String>,
    members: Mutex<(Vec<KnownMember>, Vec<u64>)>,
    tickets: AtomicU64,
    refusals: Mutex<VecDeque<(u64, String)>>,
    commits: Durations,
    syncs: OnceLock<Arc<Durations>>,
}

macro_rules! figures {
    ($($(#[$doc:meta])* $get:ident, $set:ident;)*) => {
        $($(#[$doc])*
        pub fn $get(&self) -> u64 { self.$get.load(Ordering::Acquire) }
        /// Publishes it.
        pub fn $set(&self, value: u64) { self.$get.store(value, Ordering::Release); })*
    };
}

impl Status {
    figures! {
        /// The leader that this node follows (its own id on the leader), 0 if none is known.
        leader_id, set_leader_id;
        /// The leader that was known last, for those who ask while there is none; 0 before the first.
        last_leader_id, set_last_leader_id;
        /// Current term.
        term, set_term;
        /// Commit index known here.
        commit_index, set_commit_index;
        /// Last index of the log here.
        last_index, set_last_index;
        /// Index of the newest durable snapshot.
        snapshot_index, set_snapshot_index;
        /// Its bytes.
        snapshot_bytes, set_snapshot_bytes;
        /// Bytes of the log since the last snapshot.
        log_bytes, set_log_bytes;
        /// Wall-clock milliseconds at which it became durable; 0 before the first of this start.
        last_save_ms, set_last_save_ms;
        /// The highest index at which this node and most voters had the same state; 0 if they have not compared since this start.
        checked_index, set_checked_index;
        /// How often the state of this node was found to have diverged, since this start.
        divergences, set_divergences;
        /// How often a diverged state was replaced, since this start.
        repairs, set_repairs;
        /// Up to here the log was synced because somebody asked for it (`Intake::Sync`).
        synced_index, set_synced_index;
    }

    /// How long parcels of this node took from the event loop into the committed log.
    pub fn commits(&self) -> &Durations {
        &self.commits
    }

    /// How long it took each time to sync the log; none before replication runs.
    pub fn syncs(&self) -> Option<&Durations> {
        self.syncs.get().map(|syncs| &**syncs)
    }

    /// Publishes where the log writer counts that.
    pub(crate) fn set_syncs(&self, syncs: Arc<Durations>) {
        let _ = self.syncs.set(syncs); // there is one log for as long as a node runs
    }

    /// Whether a snapshot is being taken.
    pub fn is_saving(&self) -> bool {
        self.saving.load(Ordering::Acquire)
    }

    /// Publishes it.
    pub fn set_saving(&self, saving: bool) {
        self.saving.store(saving, Ordering::Release);
    }

    /// The role.
    pub fn role(&self) -> Role {
        match self.role.load(Ordering::Acquire) {
            2 => Role::Leader,
            1 => Role::Candidate,
            3 => Role::Learner,
            _ => Role::Follower,
        }
    }

    /// Publishes the role.
    pub fn set_role(&self, role: Role) {
        self.role.store(role as u8, Ordering::Release);
    }

    /// Whether the state of this node may be served.
    pub fn state_health(&self) -> StateHealth {
        match self.state_health.load(Ordering::Acquire) {
            0 => StateHealth::Healthy,
            1 => StateHealth::Disputed,
            _ => StateHealth::Diverged,
        }
    }

    /// Publishes whether the state of this node may be served.
    pub(crate) fn set_state_health(&self, health: StateHealth) {
        self.state_health.store(health as u8, Ordering::Release);
    }

    /// Whether this node alone is the quorum: then applied state is linearizable without a read index.
    pub fn sole_voter(&self) -> bool {
        self.sole_voter.load(Ordering::Acquire)
    }

    /// Publishes it.
    pub fn set_sole_voter(&self, sole: bool) {
        self.sole_voter.store(sole, Ordering::Release);
    }

    /// Whether this node has lost its log, and has not yet got back from the others all that it may have promised.
    pub fn is_rejoining(&self) -> bool {
        self.rejoining.load(Ordering::Acquire)
    }

    /// Publishes it.
    pub fn set_rejoining(&self, rejoining: bool) {
        self.rejoining.store(rejoining, Ordering::Release);
    }

    /// How often all that lies on the disk was read again.
    pub fn disk_scrub_rounds(&self) -> u64 {
        self.disk_scrub_rounds.load(Ordering::Acquire)
    }

    /// Once more.
    pub fn add_disk_scrub_round(&self) {
        self.disk_scrub_rounds.fetch_add(1, Ordering::AcqRel);
    }

    /// The semantics level that the log has come to; 0 before that is known.
    pub fn level(&self) -> u32 {
        self.level.load(Ordering::Acquire)
    }

    /// Publishes it.
    pub fn set_level(&self, level: u32) {
        self.level.store(level, Ordering::Release);
    }

    /// The index that a read may be served at without asking anybody: on a leader whose lease holds, its commit index.
    ///
    /// The order matters. The lease is loaded first: it was published after the commit index that it stands for, and withdrawn
    /// before any message that another leader could come from. The clock is read last, so at the moment of the first load
    /// nobody else could lead, and the commit index loaded since covers all that was acknowledged until then.
    pub fn lease_index(&self, clock: &impl Clock) -> Option<u64> {
        let until = self.lease_until_us.load(Ordering::Acquire);
        if until == 0 {
            return None;
        }
        let index = self.commit_index();
        let holds = is_planted(Canary::LeaseWithoutClock)
            || clock.monotonic() < Duration::from_micros(until);
        holds.then_some(index)
    }

    /// Publishes until when the lease holds. The commit index must have been published before.
    pub fn set_lease(&self, until: Option<Duration>) {
        // Rounded down: a lease may end early.
        let micros = until.map_or(0, |until| u64::try_from(until.as_micros()).unwrap_or(0));
        self.lease_until_us.store(micros, Ordering::Release);
    }

    /// Whether client writes are refused because the disk has no room beyond the reserve.
    pub fn disk_full(&self) -> bool {
        self.disk_full.load(Ordering::Acquire)
    }

    /// Publishes it.
    pub fn set_disk_full(&self, full: bool) {
        self.disk_full.store(full, Ordering::Release);
    }

    /// Log time as this node estimates it now.
    pub fn log_time_ms(&self, clock: &impl Clock) -> u64 {
        self.log_time_ms_at(clock.monotonic())
    }

    /// The same for a moment at which the monotonic clock has been read.
    pub fn log_time_ms_at(&self, monotonic: Duration) -> u64 {
        let offset_us = self.log_time_offset_us.load(Ordering::Acquire);
        (monotonic.as_micros() as u64).saturating_add_signed(offset_us) / 1000
    }

    /// Wall time minus log time, by the committed log.
    pub fn wall_offset(&self) -> WallOffset {
        WallOffset(self.wall_offset_ms.load(Ordering::Acquire))
    }

    /// Publishes that log time is `log_time_us` at the moment `monotonic`, and its offset to wall time.
    pub fn set_time(&self, monotonic: Duration, log_time_us: u64, wall_offset: WallOffset) {
        let offset_us = (log_time_us as i64).saturating_sub(monotonic.as_micros() as i64);
        self.log_time_offset_us.store(offset_us, Ordering::Release);
        self.wall_offset_ms.store(wall_offset.0, Ordering::Release);
    }

    /// Whether the link to a peer is up.
    pub fn is_connected(&self, peer: u64) -> bool {
        lock(&self.connected).contains(&peer)
    }

    /// Publishes it.
    pub fn set_connected(&self, peer: u64, up: bool) {
        if up {
            lock(&self.rejecting).remove(&peer);
            lock(&self.connected).insert(peer);
        } else {
            lock(&self.connected).remove(&peer);
        }
    }

    /// Records that a member has rejected this node's cluster secret.
    pub(crate) fn note_rejected_secret(&self, peer: u64) {
        lock(&self.rejecting).insert(peer);
    }

    /// The reason and the remedy, if this node has no link to a majority and a voter has rejected its secret.
    fn secret_problem(&self) -> Option<String> {
        let rejecting = lock(&self.rejecting).clone();
        if rejecting.is_empty() {
            return None;
        }
        let voters = self.members().into_iter().filter(|member| member.votes);
        let (linked, unlinked): (Vec<u64>, Vec<u64>) =
            voters.map(|member| member.id).partition(|id| self.is_connected(*id));
        // This node is among the unlinked voters, and counts towards its own majority.
        let lacks_majority = linked.len() + 2 <= unlinked.len();
        let ids: Vec<String> =
            unlinked.iter().filter(|id| rejecting.contains(id)).map(u64::to_string).collect();
        (lacks_majority && !ids.is_empty()).then(|| {
            format!(
                "this node can't reach a majority, and node {} rejected its cluster secret. If this node's secret is the wrong one, \
                 {HOW_TO_PROVIDE}",
                ids.join(" and node ")
            )
        })
    }

    /// Only these are peers now: the others have no link any more.
    pub fn keep_connected(&self, peers: &BTreeSet<u64>) {
        lock(&self.connected).retain(|peer| peers.contains(peer));
    }

    /// Who is a member, in the order of the ids; nobody before the cluster has formed.
    pub fn members(&self) -> Vec<KnownMember> {
        lock(&self.members).0.clone()
    }

    /// Whether this node was a member once, and is none any more.
    pub fn is_former_member(&self, id: u64) -> bool {
        lock(&self.members).1.contains(&id)
    }

    /// Publishes both.
    pub(crate) fn set_members(&self, known: Vec<KnownMember>, former: Vec<u64>) {
        *lock(&self.members) = (known, former);
    }

    /// A number for a change of members that is asked for. Never 0.
    pub fn next_ticket(&self) -> u64 {
        self.tickets.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// The last changes of members that were not made, by their tickets, and why.
    pub fn change_refusals(&self) -> Vec<(u64, String)> {
        lock(&self.refusals).iter().cloned().collect()
    }

    /// Publishes one.
    pub(crate) fn refuse_change(&self, ticket: u64, why: &str) {
        let mut refusals = lock(&self.refusals);
        refusals.push_back((ticket, why.to_owned()));
        if refusals.len() > REFUSALS_KEPT {
            refusals.pop_front();
        }
    }

    /// Why this node cannot serve yet, for people (empty if nothing is amiss).
    pub fn waiting(&self) -> String {
        self.secret_problem().unwrap_or_else(|| lock(&self.waiting).clone())
    }

    /// Publishes it; answers whether it is another reason than before.
    pub fn set_waiting(&self, text: &str) -> bool {
        let mut waiting = lock(&self.waiting);
        let is_news = *waiting != text;
        if is_news {
            text.clone_into(&mut waiting);
        }
        is_news
    }
}

/// Locks a field of `Status`. No update leaves a value half changed, so the value is still valid after a thread has panicked.
fn lock<T>(field: &Mutex<T>) -> MutexGuard<'_, T> {
    field.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A panic of another thread does not make the cluster look empty.
    #[test]
    fn a_poisoned_lock_keeps_its_value() {
        let status = Status::default();
        let member = KnownMember { id: 1, host: "one".to_owned(), port: 1, votes: true };
        status.set_members(vec![member.clone()], vec![2]);
        let poison = || {
            let _guard = status.members.lock();
            panic!("while the lock is held");
        };
        assert!(std::panic::catch_unwind(poison).is_err() && status.members.is_poisoned());
        assert_eq!(status.members(), [member]);
        assert!(status.is_former_member(2));
    }
}
