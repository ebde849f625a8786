//! The status that the driver publishes and that any thread may read.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::stamp::WallOffset;

use super::MemberInfo;
use crate::histogram::LatencyHistogram;
use crate::membership::bootstrap::Exclusion;
use crate::ports::Clock;
use crate::secret::HOW_TO_PROVIDE;
use crate::types::{LogTimeReading, Progress, Role, StateHealth};

/// Number of rejected membership changes that are remembered.
const REJECTIONS_MAX: usize = 32;
const SEAL_AWAITED: u8 = 2;

/// Replication status, published for the event loop. The fields are updated independently, except
/// for the lease and the commit index (see `lease_index`).
#[derive(Debug, Default)]
pub struct Status {
    role: AtomicU8,
    leader_id: AtomicU64,
    term: AtomicU64,
    commit_index: AtomicU64,
    last_index: AtomicU64,
    snapshot_index: AtomicU64,
    snapshot_bytes: AtomicU64,
    incoming_snapshot_percent: AtomicU64,
    log_bytes: AtomicU64,
    last_save_ms: AtomicU64,
    checked_index: AtomicU64,
    state_health: AtomicU8,
    divergences: AtomicU64,
    repairs: AtomicU64,
    synced_index: AtomicU64,
    history_bytes: AtomicU64,
    history_oldest_ms: AtomicU64,
    history_flushes: Mutex<Vec<u64>>,
    disk_used_bytes: AtomicU64,
    disk_free_bytes: AtomicU64,
    last_backup_ms: AtomicU64,
    purged_ticket: AtomicU64,
    awaited_voter: AtomicU64,
    saving: AtomicBool,
    /// 1 while a seal is being synced, [`SEAL_AWAITED`] once the event loop waits for that, or else 0.
    seal: AtomicU8,
    /// Log time minus the local monotonic clock, in microseconds. It lets any thread compute log
    /// time.
    log_time_offset_us: AtomicI64,
    /// How far log time may be ahead of the estimate, rounded up; 0 if there is no bound.
    log_time_slack_ms: AtomicU64,
    wall_offset_ms: AtomicI64,
    sole_voter: AtomicBool,
    leaving: AtomicBool,
    rejoining: AtomicBool,
    level: AtomicU32,
    disk_scrub_rounds: AtomicU64,
    /// When the leader's lease expires, in microseconds on the monotonic clock. 0 if there is no
    /// lease.
    lease_until_us: AtomicU64,
    disk_full: AtomicBool,
    lacks_disk_space: AtomicBool,
    disk_space_low: AtomicBool,
    progress: Mutex<Progress>,
    last_leader_id: AtomicU64,
    /// The peers to which a link is up.
    connected: Mutex<BTreeSet<u64>>,
    /// Peers that have rejected this node's cluster secret since their link was last up.
    rejecting: Mutex<BTreeSet<u64>>,
    wait_reason: Mutex<String>,
    exclusion: Mutex<Option<Exclusion>>,
    /// The summary of this node, until the driver sends it.
    summary: Mutex<Option<String>>,
    peer_summaries: Mutex<BTreeMap<u64, String>>,
    members: Mutex<(Vec<MemberInfo>, Vec<u64>)>,
    tickets: AtomicU64,
    rejections: Mutex<VecDeque<(u64, String)>>,
    commit_latency: LatencyHistogram,
    sync_latency: OnceLock<Arc<LatencyHistogram>>,
}

macro_rules! atomic_accessors {
    ($($(#[$doc:meta])* $get:ident, $set:ident;)*) => {
        $($(#[$doc])*
        pub fn $get(&self) -> u64 { self.$get.load(Ordering::Acquire) }
        /// Sets the value that the getter of the same name returns.
        pub fn $set(&self, value: u64) { self.$get.store(value, Ordering::Release); })*
    };
}

impl Status {
    atomic_accessors! {
        /// The leader that this node follows (its own id on the leader), 0 if none is known.
        leader_id, set_leader_id;
        /// The most recently known leader, even if there is currently no leader; 0 if none has been
        /// known yet.
        last_leader_id, set_last_leader_id;
        /// Current term.
        term, set_term;
        /// The local commit index.
        commit_index, set_commit_index;
        /// Last index of the local log.
        last_index, set_last_index;
        /// Index of the newest durable snapshot.
        snapshot_index, set_snapshot_index;
        /// Size of the newest durable snapshot, in bytes.
        snapshot_bytes, set_snapshot_bytes;
        /// How much of a peer's snapshot has arrived, from 1 to 100; 0 if none is being received.
        incoming_snapshot_percent, set_incoming_snapshot_percent;
        /// Bytes of the log since the last snapshot.
        log_bytes, set_log_bytes;
        /// Unix time in milliseconds at which the last snapshot became durable; 0 if none was saved
        /// since startup.
        last_save_ms, set_last_save_ms;
        /// The highest index at which this node's state matched that of a majority of voters; 0 if
        /// no comparison has been made since startup.
        checked_index, set_checked_index;
        /// Number of times this node's state has diverged since startup.
        divergences, set_divergences;
        /// Number of times a diverged state has been repaired since startup.
        repairs, set_repairs;
        /// The index up to which the log was synced for a `DriverRequest::Sync`.
        synced_index, set_synced_index;
        /// Total size of the history files, in bytes.
        history_bytes, set_history_bytes;
        /// Unix time in milliseconds of the oldest state that the data directory can provide; 0 if
        /// it is unknown.
        history_oldest_ms, set_history_oldest_ms;
        /// The approximate size of the log, the snapshots and the history, in bytes.
        disk_used_bytes, set_disk_used_bytes;
        /// The free space on the disk of the data directory, in bytes; 0 if it is unknown.
        disk_free_bytes, set_disk_free_bytes;
        /// The ticket of the last completed `DriverRequest::PurgeHistory`; 0 if there is none.
        purged_ticket, set_purged_ticket;
        /// A voter that has not connected to this node since startup; 0 if there is none, or if
        /// this node has stopped waiting for it.
        awaited_voter, set_awaited_voter;
    }

    /// Returns the index of each database's last flush that the history can undo, oldest first.
    pub fn history_flushes(&self) -> Vec<u64> {
        lock(&self.history_flushes).clone()
    }

    pub(crate) fn set_history_flushes(&self, flushes: Vec<u64>) {
        *lock(&self.history_flushes) = flushes;
    }

    /// Returns the Unix time in milliseconds of the last backup of any node, or 0 if none is known.
    pub fn last_backup_ms(&self) -> u64 {
        self.last_backup_ms.load(Ordering::Acquire)
    }

    /// Records the Unix time of a backup in milliseconds, unless a later backup is known. A time in
    /// the future comes from a wrong clock and is dropped, because it would hide failing backups.
    pub fn record_backup(&self, at_ms: u64, now_ms: u64) {
        let latest =
            |known| [0, known, at_ms].into_iter().filter(|ms| *ms <= now_ms + 60_000).max();
        let _ = self.last_backup_ms.try_update(Ordering::AcqRel, Ordering::Acquire, latest);
    }

    /// Sends a description of this node to its peers, with the next progress report. It is only
    /// shown to operators.
    pub fn announce_summary(&self, summary: String) {
        *lock(&self.summary) = Some(summary);
    }

    pub(crate) fn take_summary(&self) -> Option<String> {
        lock(&self.summary).take()
    }

    /// Returns the last description that each peer has sent since it connected, by node id.
    pub fn peer_summaries(&self) -> BTreeMap<u64, String> {
        lock(&self.peer_summaries).clone()
    }

    pub(crate) fn set_peer_summary(&self, peer: u64, summary: String) {
        lock(&self.peer_summaries).insert(peer, summary);
    }

    /// Returns the submit-to-commit latencies of this node's proposals.
    pub fn commit_latency(&self) -> &LatencyHistogram {
        &self.commit_latency
    }

    /// Returns the latencies of log syncs, or `None` before the driver runs.
    pub fn sync_latency(&self) -> Option<&LatencyHistogram> {
        self.sync_latency.get().map(|sync_latency| &**sync_latency)
    }

    /// Registers the log writer's histogram of sync latencies.
    pub(crate) fn set_sync_latency(&self, sync_latency: Arc<LatencyHistogram>) {
        let _ = self.sync_latency.set(sync_latency); // a running node has only one log
    }

    /// Whether a snapshot is being taken.
    pub fn is_saving(&self) -> bool {
        self.saving.load(Ordering::Acquire)
    }

    /// Sets whether a snapshot is being taken.
    pub fn set_saving(&self, saving: bool) {
        self.saving.store(saving, Ordering::Release);
    }

    /// Returns whether the log writer is syncing a seal. If so, `DriverEvent::StatusChanged` follows
    /// when it has finished.
    pub fn await_seal(&self) -> bool {
        let awaited = |seal| (seal > 0).then_some(SEAL_AWAITED);
        self.seal.try_update(Ordering::AcqRel, Ordering::Acquire, awaited).is_ok()
    }

    /// Returns whether the event loop waits for this change.
    pub(crate) fn set_sealing(&self, is_sealing: bool) -> bool {
        self.seal.swap(is_sealing.into(), Ordering::AcqRel) == SEAL_AWAITED
    }

    /// Returns this node's Raft role.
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

    /// Whether this node is a quorum by itself. If so, reads of the applied state are linearizable
    /// without a read index.
    pub fn sole_voter(&self) -> bool {
        self.sole_voter.load(Ordering::Acquire)
    }

    /// Sets whether this node is a quorum by itself.
    pub fn set_sole_voter(&self, sole: bool) {
        self.sole_voter.store(sole, Ordering::Release);
    }

    /// Whether the removal of this node is committed, and takes effect soon.
    pub fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Acquire)
    }

    pub(crate) fn set_leaving(&self, is_leaving: bool) {
        self.leaving.store(is_leaving, Ordering::Release);
    }

    /// Whether this node has lost its log and has not yet recovered all entries that it may have
    /// acknowledged.
    pub fn is_rejoining(&self) -> bool {
        self.rejoining.load(Ordering::Acquire)
    }

    /// Sets whether this node is rejoining.
    pub fn set_rejoining(&self, rejoining: bool) {
        self.rejoining.store(rejoining, Ordering::Release);
    }

    /// Returns the number of completed scrubs of the data directory.
    pub fn disk_scrub_rounds(&self) -> u64 {
        self.disk_scrub_rounds.load(Ordering::Acquire)
    }

    /// Counts a completed scrub.
    pub fn add_disk_scrub_round(&self) {
        self.disk_scrub_rounds.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns the log's current semantics level, or 0 if it is not known yet.
    pub fn level(&self) -> u32 {
        self.level.load(Ordering::Acquire)
    }

    /// Sets the log's current semantics level.
    pub fn set_level(&self, level: u32) {
        self.level.store(level, Ordering::Release);
    }

    /// Returns the commit index as a read index if this node is the leader and its lease is valid.
    ///
    /// The order of the loads matters. The lease is loaded first. The driver publishes a lease
    /// after the commit index that it covers, and revokes it before sending any message that could
    /// elect another leader. The clock is read last. If the lease has not expired by then, there
    /// was no other leader when the lease was loaded. The commit index, which is loaded in between,
    /// therefore covers every write acknowledged up to that point.
    pub fn lease_index(&self, clock: &dyn Clock) -> Option<u64> {
        let until = self.lease_until();
        if until.is_zero() {
            return None;
        }
        let index = self.commit_index();
        let is_valid = is_injected(Canary::LeaseWithoutClock) || clock.monotonic() < until;
        is_valid.then_some(index)
    }

    /// Returns the end of the lease on the monotonic clock, or zero if there is no lease.
    pub fn lease_until(&self) -> Duration {
        Duration::from_micros(self.lease_until_us.load(Ordering::Acquire))
    }

    /// Publishes the end of the lease. The commit index must be published first.
    pub fn set_lease(&self, until: Option<Duration>) {
        // Round down, because it is safe for a lease to end early.
        let micros = until.map_or(0, |until| u64::try_from(until.as_micros()).unwrap_or(0));
        self.lease_until_us.store(micros, Ordering::Release);
    }

    /// Whether this node's disk has no free space beyond the reserve.
    pub fn disk_full(&self) -> bool {
        self.disk_full.load(Ordering::Acquire)
    }

    /// Whether client writes are rejected, because no majority of the nodes has disk space.
    pub fn lacks_disk_space(&self) -> bool {
        self.lacks_disk_space.load(Ordering::Acquire)
    }

    /// Sets whether the disk is full.
    pub fn set_disk_full(&self, full: bool) {
        self.disk_full.store(full, Ordering::Release);
    }

    /// Whether the disk lacks the space for the next log segments, snapshot and RDB file.
    pub fn is_disk_space_low(&self) -> bool {
        self.disk_space_low.load(Ordering::Acquire)
    }

    pub(crate) fn set_disk_space_low(&self, is_low: bool) {
        self.disk_space_low.store(is_low, Ordering::Release);
    }

    /// Returns whether this node and its peers can serve clients.
    pub fn progress(&self) -> Progress {
        let mut progress = lock(&self.progress).clone();
        progress.awaits_disk |= self.seal.load(Ordering::Acquire) == SEAL_AWAITED;
        progress
    }

    /// Publishes the progress. Returns whether this node's unavailability has changed.
    pub fn set_progress(&self, progress: Progress) -> bool {
        let unavailability = progress.unavailability;
        self.lacks_disk_space.store(progress.lacks_disk_space, Ordering::Release);
        std::mem::replace(&mut *lock(&self.progress), progress).unavailability != unavailability
    }

    /// Returns this node's estimate of the current log time, in milliseconds.
    pub fn log_time_ms(&self, clock: &dyn Clock) -> u64 {
        self.log_time_ms_at(clock.monotonic())
    }

    /// Returns the estimated log time, in milliseconds, at a given reading of the monotonic clock.
    pub fn log_time_ms_at(&self, monotonic: Duration) -> u64 {
        self.log_time_us_at(monotonic) / 1000
    }

    /// Like [`Self::log_time_ms_at`], in microseconds.
    #[inline]
    pub fn log_time_us_at(&self, monotonic: Duration) -> u64 {
        let offset_us = self.log_time_offset_us.load(Ordering::Acquire);
        (monotonic.as_micros() as u64).saturating_add_signed(offset_us)
    }

    /// Returns bounds on log time at a given reading of the monotonic clock, if they are known.
    pub fn log_time_reading(&self, monotonic: Duration) -> Option<LogTimeReading> {
        let slack_ms = self.log_time_slack_ms.load(Ordering::Acquire);
        let monotonic_ms = monotonic.as_millis() as u64;
        let log_time_ms = self.log_time_ms_at(Duration::from_millis(monotonic_ms));
        (slack_ms > 0).then_some(LogTimeReading { monotonic_ms, log_time_ms, slack_ms })
    }

    /// Publishes the uncertainty of the time mapping. The mapping must be published first.
    pub(crate) fn set_log_time_slack(&self, slack: Option<Duration>) {
        let slack_ms = slack.map_or(0, |slack| slack.as_millis() as u64 + 1);
        self.log_time_slack_ms.store(slack_ms, Ordering::Release);
    }

    /// Returns wall time minus log time, according to the committed log.
    pub fn wall_offset(&self) -> WallOffset {
        WallOffset(self.wall_offset_ms.load(Ordering::Acquire))
    }

    /// Publishes the time mapping: log time is `log_time_us` when the monotonic clock reads
    /// `monotonic`, and wall time differs from log time by `wall_offset`.
    pub fn set_time(&self, monotonic: Duration, log_time_us: u64, wall_offset: WallOffset) {
        let offset_us = (log_time_us as i64).saturating_sub(monotonic.as_micros() as i64);
        self.log_time_offset_us.store(offset_us, Ordering::Release);
        self.wall_offset_ms.store(wall_offset.0, Ordering::Release);
    }

    /// Whether the link to a peer is up.
    pub fn is_connected(&self, peer: u64) -> bool {
        lock(&self.connected).contains(&peer)
    }

    /// Sets whether the link to a peer is up.
    pub fn set_connected(&self, peer: u64, up: bool) {
        if up {
            lock(&self.rejecting).remove(&peer);
            lock(&self.connected).insert(peer);
        } else {
            lock(&self.connected).remove(&peer);
            lock(&self.peer_summaries).remove(&peer);
        }
    }

    /// Records that a member has rejected this node's cluster secret.
    pub(crate) fn record_rejected_secret(&self, peer: u64) {
        lock(&self.rejecting).insert(peer);
    }

    /// If this node cannot reach a majority and a voter has rejected its secret, returns a message
    /// that explains the problem and how to fix it.
    fn secret_problem(&self) -> Option<String> {
        let rejecting = lock(&self.rejecting).clone();
        if rejecting.is_empty() {
            return None;
        }
        let voters = self.members().into_iter().filter(|member| member.is_voter);
        let (linked, unlinked): (Vec<u64>, Vec<u64>) =
            voters.map(|member| member.id).partition(|id| self.is_connected(*id));
        // `unlinked` includes this node, which counts towards its own majority.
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

    /// Marks every node that is not in `peers` as disconnected.
    pub fn retain_connected(&self, peers: &BTreeSet<u64>) {
        lock(&self.connected).retain(|peer| peers.contains(peer));
    }

    /// Returns the members, sorted by id. The list is empty before the cluster has formed.
    pub fn members(&self) -> Vec<MemberInfo> {
        lock(&self.members).0.clone()
    }

    /// Returns how many members have a lower id than `id`, and how many have a higher one.
    pub fn members_around(&self, id: u64) -> (usize, usize) {
        let members = &lock(&self.members).0;
        let count = |order| members.iter().filter(|it| it.id.cmp(&id) == order).count();
        (count(std::cmp::Ordering::Less), count(std::cmp::Ordering::Greater))
    }

    /// Whether this node is the leader of a cluster that has no other voter and no learner.
    pub fn is_only_member(&self) -> bool {
        self.sole_voter() && lock(&self.members).0.len() == 1
    }

    /// Whether node `id` has been removed from the cluster.
    pub fn is_former_member(&self, id: u64) -> bool {
        lock(&self.members).1.contains(&id)
    }

    /// Publishes the current members and the ids of former members.
    pub(crate) fn set_members(&self, known: Vec<MemberInfo>, former: Vec<u64>) {
        *lock(&self.members) = (known, former);
    }

    /// Returns a unique, nonzero ticket for a membership change.
    pub fn next_ticket(&self) -> u64 {
        self.tickets.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// Returns the ticket and the reason of each recently rejected membership change.
    pub fn rejected_changes(&self) -> Vec<(u64, String)> {
        lock(&self.rejections).iter().cloned().collect()
    }

    /// Records a rejected membership change.
    pub(crate) fn reject_change(&self, ticket: u64, reason: &str) {
        let mut rejections = lock(&self.rejections);
        rejections.push_back((ticket, reason.to_owned()));
        if rejections.len() > REJECTIONS_MAX {
            rejections.pop_front();
        }
    }

    /// Returns a human-readable reason why this node cannot serve yet, or an empty string.
    pub fn wait_reason(&self) -> String {
        self.secret_problem().unwrap_or_else(|| lock(&self.wait_reason).clone())
    }

    /// Returns the exclusion that [`Self::wait_reason`] describes, if it describes one.
    pub fn exclusion(&self) -> Option<Exclusion> {
        let exclusion = *lock(&self.exclusion);
        exclusion.filter(|_| self.secret_problem().is_none())
    }

    pub(crate) fn set_exclusion(&self, exclusion: Option<Exclusion>) {
        *lock(&self.exclusion) = exclusion;
    }

    /// Sets the reason why this node cannot serve yet. Returns whether it changed.
    pub fn set_wait_reason(&self, text: &str) -> bool {
        let mut wait_reason = lock(&self.wait_reason);
        let changed = *wait_reason != text;
        if changed {
            text.clone_into(&mut wait_reason);
        }
        changed
    }
}

/// Locks a field of `Status`, ignoring poisoning. No update leaves a value partially changed, so
/// the value is still valid after a thread has panicked.
fn lock<T>(field: &Mutex<T>) -> MutexGuard<'_, T> {
    field.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A panic in another thread must not make the cluster look empty.
    #[test]
    fn poisoned_lock_keeps_its_value() {
        let status = Status::default();
        let member = MemberInfo { id: 1, host: "one".to_owned(), port: 1, is_voter: true };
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
