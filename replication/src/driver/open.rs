//! Recovers a data directory and builds the driver and the log writer.

use std::sync::Arc;

use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use steadfast_base::entry::cancel::{Cancellations, RequestPosition};
use tokio::sync::mpsc;

use super::wal_queue::LOG_MESSAGES_MAX;
use super::{Driver, ReplicationConfig};
use crate::api::FencedError;
use crate::membership::bootstrap::BootstrapRecord;
use crate::membership::{LearnerGoal, MemberList, Membership};
use crate::node::dedup::GatewaySessions;
use crate::node::{InitialState, KnownVoters, NodeConfig, ReplayedEntries};
use crate::ports::{Disk, LocalBoxFuture};
use crate::secret::{ClusterSecret, SecureRng};
use crate::storage::{
    self, CopyPolicy, DamagePolicy, EntryBatches, FenceReason, LogEvent, LogRequest, LogStore,
    NodeMeta, Recovered, RejoinState, StorageWorkers, StoreError, WorkerHandle, write_loop,
};
use crate::types::{
    Checkpoint, EarlierRuns, HardState, Hold, LogDigests, LogEntry, RecordedDigests, SnapshotMeta,
    stamp_of,
};

/// An error that prevents a node from starting.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The data directory cannot be used.
    #[error("{0}{advice}", advice = advice_on_damage(.0))]
    Store(#[source] StoreError),
    /// The data directory belongs to another node.
    #[error(
        "this data directory belongs to node {stored}, but this is node {configured}. Nothing was changed. Check --node-id and --dir."
    )]
    OtherNode {
        /// The id in the data directory.
        stored: u64,
        /// The id in the settings.
        configured: u64,
    },
    /// The data directory belongs to another cluster.
    #[error(
        "this data directory belongs to the cluster of nodes {stored:?}, but the configuration \
         lists {configured:?}. Nothing was changed. Set --cluster to the original list of \
         nodes, or use a different --dir. To grow a single node into a cluster, start it with a --cluster that \
         lists only itself, and add the others with `steadfast cluster add`."
    )]
    OtherCluster {
        /// The members stored in the data directory.
        stored: Vec<u64>,
        /// The members in the configuration.
        configured: Vec<u64>,
    },
    /// The node metadata passes its checksum, but its member list cannot be decoded.
    #[error(
        "the file `meta` in the data directory lists the members in a format that this release \
         does not support. Nothing was changed. Start the release that wrote this directory."
    )]
    UnknownMembers,
    /// The node must not take part in its cluster again.
    #[error(transparent)]
    Fenced(FencedError),
}

/// Returns advice for a damaged directory. Other storage errors include their own advice.
fn advice_on_damage(error: &StoreError) -> String {
    if !matches!(error, StoreError::Damaged { .. }) {
        return String::new();
    }
    format!(
        ". This node will not start, because it may have lost acknowledged data; no file was \
         changed. If you were unpacking a backup, unpack the backup again and wait for `tar` to \
         finish. In a cluster of three or more voters, replace this node with a new one that has an \
         empty directory (steadfast cluster replace). Otherwise keep this directory, and run the \
         following command, which says whether an acknowledged write is missing. If one is, \
         restore a backup into an empty directory, or go on with `steadfast recover --accept-loss`. \
         Then start the node from NEW_DIR: {}",
        error.salvage_command().unwrap_or_else(|| storage::salvage_command("DIR"))
    )
}

/// A recovered data directory.
pub struct RecoveredNode {
    config: ReplicationConfig,
    store: LogStore,
    meta: NodeMeta,
    random: SecureRng,
    hard_state: HardState,
    snapshot: Option<SnapshotMeta>,
    /// The entries before `entries`, which are replayed without Raft.
    replayed: Option<(ReplayedEntries, EntryBatches)>,
    entries: Vec<LogEntry>,
    /// The gateways found in the log, as (node, incarnation).
    incarnations: Vec<(u64, u64)>,
    cancellations: Cancellations,
    digests: RecordedDigests,
    hold: Option<Hold>,
    earlier: EarlierRuns,
}

/// Information that is needed from the log before it is applied.
#[derive(Default)]
struct LogSummary {
    sessions: GatewaySessions,
    /// The highest stamp, in milliseconds.
    stamp_ms: u64,
}

/// The log writer. It must run on a thread where `fdatasync` may block.
pub struct LogWriterTask {
    store: LogStore,
    worker: WorkerHandle,
    requests: mpsc::Receiver<LogRequest>,
    done: mpsc::Sender<LogEvent>,
}

/// Recovers a data directory and generates a new incarnation, which is synced before it is used.
///
/// # Errors
/// See `OpenError`.
pub fn open(
    config: ReplicationConfig,
    disk: Arc<dyn Disk>,
) -> LocalBoxFuture<'static, Result<RecoveredNode, OpenError>> {
    Box::pin(recover_node(config, disk))
}

async fn recover_node(
    config: ReplicationConfig,
    disk: Arc<dyn Disk>,
) -> Result<RecoveredNode, OpenError> {
    // Run these checks before modifying the directory, because their error messages state that
    // nothing was changed.
    let mut log = config.log;
    if let Some(meta) = storage::read_meta(&*disk).map_err(store_error)? {
        check_owner(&config, &meta)?;
        log.copies = copy_policy(&config, &meta);
        log.damage = damage_policy(&meta);
        // A member of a multi-node cluster may become the leader before replay ends, so it keeps
        // the log in memory unless memory is limited.
        let holds_log = meta.has_peers() && config.node.held_bytes == u64::MAX;
        log.cached_entry_bytes = if holds_log { u64::MAX } else { 0 };
    }
    log.keep_snapshot_in_memory = false;
    let (random_id, entropy) = (disk.random_id(), disk.random_id());
    let (mut store, mut recovered) = storage::open(disk, log).await.map_err(store_error)?;
    if is_injected(Canary::RecoverySkipped) {
        recovered = Recovered { meta: recovered.meta, ..Recovered::default() };
    }
    recovered.notes.iter().for_each(|note| tracing::warn!("{note}"));
    let mut meta = recovered.meta.take().unwrap_or_else(|| new_meta(&config, random_id));
    if meta.formation.is_empty() {
        meta.rejoin = RejoinState::NotNeeded; // a quarantined log was empty
    }
    // `check_owner` allows the id to change until the node belongs to a cluster
    meta.node_id = config.node.node_id;
    meta.fenced.take_if(|reason| is_fence_lifted(&config, *reason));
    let (is_new, kept) = (meta.incarnation == 0, is_injected(Canary::IncarnationReused));
    if is_new || !kept {
        meta.incarnation = incarnation((meta.incarnation >> 32) + 1, config.node.seed);
    }
    // Only a standalone node forms its cluster here. Peers may know a networked node from before it
    // lost its disk, so such a node must go through bootstrap.
    if config.members.is_empty() && !config.joins && meta.formation.is_empty() {
        meta.form_standalone_cluster();
    }
    let random = SecureRng::new(entropy, config.node.seed, meta.incarnation);
    update_secret(&mut meta, &config, &random);
    meta.diverged_from =
        meta.diverged_from.or_else(|| snapshot_with_cancelled_requests(&recovered));
    let mut summary = LogSummary::default();
    // A single node does not need the summary. It has no peers to validate, and it becomes the
    // leader only after it has read the log time from its restored state.
    if meta.has_peers() {
        for chunk in store.entries(&recovered.span).map_err(store_error)? {
            summary.observe(&chunk.map_err(store_error)?);
        }
    }
    // Slow steps come before this one. A process that ends between here and `plan_replay` leaves the
    // next one unable to tell what clients have seen.
    if is_new || !is_injected(Canary::IncarnationNotSaved) {
        store.save_meta(meta.clone()).await.map_err(store_error)?;
    }
    store.refill_reserve().await.map_err(store_error)?;
    let Recovered { hard_state, snapshot, span, entries, cancellations, digests, .. } = recovered;
    let snapshot = snapshot.map(|(meta, _)| meta);
    let replayed = span.last().map(|last| {
        let (terms, bytes) = (span.terms().clone(), span.bytes());
        let replayed = ReplayedEntries { last, terms, bytes, stamp_ms: summary.stamp_ms };
        Ok((replayed, store.entries(&span)?))
    });
    let replayed = replayed.transpose().map_err(store_error)?;
    summary.observe(&entries);
    let incarnations = summary.sessions.incarnations().collect();
    Ok(RecoveredNode {
        config,
        store,
        meta,
        random,
        hard_state,
        snapshot,
        replayed,
        entries,
        incarnations,
        cancellations,
        digests,
        hold: None,
        earlier: EarlierRuns::default(),
    })
}

/// Returns the metadata of a directory that has never been used.
fn new_meta(config: &ReplicationConfig, random_id: Option<u128>) -> NodeMeta {
    // Anyone who knows the storage id can impersonate this node. The id should therefore not be
    // derived from the seed, which clients can infer from the cluster id.
    let NodeConfig { node_id, seed, .. } = config.node;
    let from_seed = || (u128::from(seed) << 64) | u128::from(seed.rotate_left(17) ^ 0xA5A5);
    let storage_id = random_id.unwrap_or_else(from_seed);
    NodeMeta { node_id, storage_id: storage_id.max(1), ..NodeMeta::default() }
}

/// Checks whether the node has run requests and taken a snapshot before it learned that they were
/// cancelled. If so, returns a checkpoint for the repair of its state. The digest is not known.
fn snapshot_with_cancelled_requests(recovered: &Recovered) -> Option<Checkpoint> {
    let (_, index) = recovered.cancellations.covering(recovered.snapshot.as_ref()?.0.index)?;
    Some(Checkpoint { index, digest: 0 })
}

/// Ensures that every member has a stored secret, so that even a single or recovered node can later
/// be expanded into a cluster. A member of a multi-node cluster stores a configured secret only
/// after a peer has accepted it.
fn update_secret(meta: &mut NodeMeta, config: &ReplicationConfig, random: &SecureRng) {
    if meta.formation.is_empty() {
        return;
    }
    if !config.secret.is_empty() && !meta.has_peers() {
        meta.secret = config.secret.clone();
    } else if meta.secret.is_empty() {
        meta.secret = ClusterSecret::generate(random);
    }
}

impl LogSummary {
    fn observe(&mut self, entries: &[LogEntry]) {
        for entry in entries {
            self.sessions.observe_entry(&entry.payload);
            self.stamp_ms =
                self.stamp_ms.max(stamp_of(&entry.payload).map_or(0, |stamp| stamp.time.0));
        }
    }
}

/// Wraps a storage error and records its coverage mark.
fn store_error(error: StoreError) -> OpenError {
    coverage::reached(match &error {
        StoreError::Damaged { .. } => Mark::StartRefusedDamaged,
        StoreError::Io { .. } | StoreError::OtherFormat { .. } => Mark::StartRefusedByDisk,
        StoreError::Copied { .. }
        | StoreError::PartialRestore { .. }
        | StoreError::FilesReplaced { .. } => Mark::StartRefusedCopy,
    });
    OpenError::Store(error)
}

/// Returns whether the node may start from a copy of its directory. A copy may lack votes and
/// entries that the node has acknowledged to peers. Even the only member may have got peers, or lost
/// slots, after the copy was made. A node without `--cluster` has neither, so restoring its backup is safe.
fn copy_policy(config: &ReplicationConfig, meta: &NodeMeta) -> CopyPolicy {
    let is_member = meta.has_peers() || !config.members.is_empty();
    let reject = is_member && !config.adopt_copy && !is_injected(Canary::CopyAccepted);
    if reject { CopyPolicy::Reject } else { CopyPolicy::Adopt }
}

/// Returns how to handle a damaged log. With three or more voters, the other voters have the data
/// and keep a quorum during the repair. With only two, the remaining voter is not a quorum. A node
/// that has not joined a cluster yet has an empty log, so it has nothing to lose.
pub(super) fn damage_policy(meta: &NodeMeta) -> DamagePolicy {
    let is_recoverable = meta.formation.is_empty()
        || meta.voter_set.tolerates_one_failure()
        || meta.rejoin != RejoinState::NotNeeded;
    if is_recoverable { DamagePolicy::Quarantine } else { DamagePolicy::Reject }
}

/// Returns the membership that a node remembers after losing its log, or `None` if it is not
/// rejoining.
pub(super) fn rejoin_info(meta: &NodeMeta) -> Option<KnownVoters> {
    let member_list = member_list_of(meta);
    let future_voters =
        member_list.iter().filter(|(_, listed)| listed.goal != LearnerGoal::Learner);
    let prospective = future_voters.map(|(id, _)| id).collect();
    let voter_set = meta.voter_set.clone();
    (meta.rejoin != RejoinState::NotNeeded).then_some(KnownVoters { voter_set, prospective })
}

/// Returns the incarnation of a run. The upper half is the run number, which counts restarts. The
/// lower half is random, so a node started from an older copy of its directory never reuses an
/// incarnation.
pub(super) fn incarnation(run: u64, seed: u64) -> u64 {
    (run << 32) | (seed & 0xFFFF_FFFF)
}

/// Whether the operator has overridden a split-brain fence with `--adopt-copy`.
fn is_fence_lifted(config: &ReplicationConfig, reason: FenceReason) -> bool {
    reason == FenceReason::LeftBehind && config.adopt_copy
}

/// Checks that the configuration matches the data directory.
fn check_owner(config: &ReplicationConfig, meta: &NodeMeta) -> Result<(), OpenError> {
    if meta.formation.is_empty() {
        return Ok(());
    }
    if meta.node_id != config.node.node_id {
        return Err(OpenError::OtherNode { stored: meta.node_id, configured: config.node.node_id });
    }
    // Treating the list as empty would make a member of a multi-node cluster act as a single node.
    let has_bad_member_list =
        !meta.member_list.is_empty() && MemberList::decode(&meta.member_list).is_none();
    if has_bad_member_list || BootstrapRecord::decode(&meta.formation).is_none() {
        return Err(OpenError::UnknownMembers);
    }
    let member_list = member_list_of(meta);
    if let Some(reason) = meta.fenced.filter(|fence_reason| !is_fence_lifted(config, *fence_reason))
    {
        return Err(OpenError::Fenced(FencedError::new(meta.node_id, reason)));
    }
    let others = |ids: Vec<u64>| ids.into_iter().filter(|id| *id != meta.node_id);
    let mut configured_ids: Vec<u64> =
        others(config.members.iter().map(|member| member.id).collect()).collect();
    configured_ids.sort_unstable();
    let stored_ids: Vec<u64> = others(member_list.ids()).collect();
    // After a membership change, the configured list may be outdated and only the log is
    // authoritative.
    let changed = member_list.version() > 0 && !config.members.is_empty();
    if configured_ids != stored_ids
        && !changed
        && !configured_ids.iter().any(|id| stored_ids.contains(id))
    {
        let with_local_id = |ids: &[u64]| {
            let mut ids = [ids, &[meta.node_id]].concat();
            ids.sort_unstable();
            ids
        };
        let (stored, configured) = (with_local_id(&stored_ids), with_local_id(&configured_ids));
        return Err(OpenError::OtherCluster { stored, configured });
    }
    if configured_ids != stored_ids {
        tracing::warn!(
            "--cluster lists the peers {configured_ids:?}, but the stored member list has \
             {stored_ids:?}; using the stored list"
        );
    }
    Ok(())
}

/// Returns the member list in the node metadata. It is empty before the cluster has formed.
/// `check_owner` rejects a list that cannot be decoded.
fn member_list_of(meta: &NodeMeta) -> MemberList {
    MemberList::decode(&meta.member_list).unwrap_or_default()
}

impl RecoveredNode {
    /// Returns the incarnation of this run, unless `DriverEvent::IncarnationRaised` replaces it.
    pub fn incarnation(&self) -> u64 {
        self.meta.incarnation
    }

    /// Returns whether the directory is a copy for which no run has sent `DriverRequest::ConfirmCopy`.
    pub const fn is_unconfirmed_copy(&self) -> bool {
        self.meta.is_unconfirmed_copy
    }

    /// The node's id.
    pub fn node_id(&self) -> u64 {
        self.meta.node_id
    }

    /// Returns the digests that the replay of the log must reach. There are none if the node has
    /// peers: they compare their states, and repair one that differs.
    pub fn expected_digests(&self) -> LogDigests {
        let mut digests = LogDigests::default();
        if !self.meta.has_peers() {
            digests.add(&self.digests);
        }
        digests
    }

    /// Decides which requests the state machine must skip. Returns the committed cancellations and,
    /// if the node starts on hold, the request from which it skips all others (`node/hold.rs`).
    pub fn plan_replay(
        &mut self,
        earlier: EarlierRuns,
    ) -> (Cancellations, Option<RequestPosition>) {
        if is_injected(Canary::ReplayIgnoresCancellation) {
            self.cancellations = Cancellations::default();
        }
        let base = self.snapshot.as_ref().map_or(0, |meta| meta.index);
        let replayed = self.replayed.as_ref().map_or(base, |(replayed, _)| replayed.last.0);
        let last = self.entries.last().map_or(replayed, |entry| entry.index);
        // A hold cannot undo the requests in a snapshot. That state is repaired instead.
        let in_snapshot = self.cancellations.covering(base).map_or(0, |(_, index)| index);
        let uncommitted = self.cancellations.truncate(self.hard_state.commit.max(in_snapshot));
        let died_in = earlier.died_in.into_iter().flatten().filter(|request| {
            let cancelled = self.cancellations.covering(request.index);
            let is_unseen = earlier.unseen_from.is_some_and(|first| first <= *request);
            (base + 1..=last).contains(&request.index)
                && cancelled.is_none_or(|(from, _)| *request < from)
                && (is_unseen || self.meta.has_peers()) // or nothing could end the hold
        });
        let from = died_in.chain(uncommitted).min();
        self.hold = from.map(|from| Hold { from, unseen_from: earlier.unseen_from });
        self.earlier = earlier;
        (self.cancellations.clone(), from)
    }

    /// Returns the loops to run. The workers can block for longer than the log writer does, so each
    /// worker needs its own thread, even if the other loops share a thread.
    pub fn into_parts(mut self) -> (StorageWorkers, LogWriterTask, Driver) {
        let (worker, link) = self.store.create_workers();
        let (log, requests) = mpsc::channel(LOG_MESSAGES_MAX);
        let (done, log_done) = mpsc::channel(LOG_MESSAGES_MAX);
        let snapshot = self.snapshot;
        // If the snapshot cannot be opened, the channel is closed and the event loop reports the
        // failure.
        let restore = |_| self.store.restore(&link).unwrap_or_else(|| mpsc::channel(1).1);
        let restore = snapshot.as_ref().map(restore);
        let stored_list = member_list_of(&self.meta);
        let mut membership = snapshot.as_ref().map_or_else(
            || {
                let record = BootstrapRecord::decode(&self.meta.formation).unwrap_or_default();
                Membership::initial(&record, &self.config.members, &stored_list)
            },
            |meta| meta.membership.clone(),
        );
        // joining nodes learn the addresses from the member list
        membership.member_list.fill_addresses(&self.config.members);
        let listed = &membership.member_list;
        let member_list =
            if listed.is_newer_than(&stored_list) { listed.clone() } else { stored_list };
        let (replayed, replay) = self.replayed.unzip();
        let start = InitialState {
            hard_state: self.hard_state,
            membership,
            snapshot,
            replayed,
            entries: self.entries,
            hold: self.hold,
            earlier_holds: self.earlier.holds,
            earlier_log_time: self.earlier.log_time,
            cancelled_at: self.cancellations.last_index(),
            ..InitialState::default()
        };
        let driver = Driver {
            config: self.config,
            meta: self.meta,
            random: self.random,
            member_list,
            start,
            recorded_index: self.digests.state.map_or(0, |digest| digest.index),
            restore,
            replay,
            incarnations: self.incarnations,
            log,
            log_done,
            syncs: self.store.sync_durations(),
        };
        (worker, LogWriterTask { store: self.store, worker: link, requests, done }, driver)
    }
}

impl LogWriterTask {
    /// Runs until the driver closes the log.
    pub async fn run(self) {
        write_loop(self.store, self.worker, self.requests, self.done).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::Member;
    use crate::membership::MemberEntry;
    use crate::membership::voters::VoterSet;

    fn meta(voters: &[u64], outgoing: &[u64]) -> NodeMeta {
        let (voters, outgoing) = (voters.to_vec(), outgoing.to_vec());
        let voter_set = VoterSet { version: 9, voters, outgoing };
        let member = |id: u64| Member { id, host: format!("node-{id}"), port: 7000 };
        let record = BootstrapRecord::single_node(1, 5);
        let members: Vec<Member> = (1..=3).map(member).collect();
        let listed = |id| MemberEntry { storage_id: id, ..MemberEntry::default() };
        let changes = (1..=3).map(|id| (id, listed(id.into()))).collect();
        let initial_list = MemberList::initial(&record, &members, &MemberList::default());
        let member_list = initial_list.with_change(9, changes, &[1, 2, 3]).encode();
        NodeMeta {
            node_id: 1,
            formation: record.encode(),
            member_list,
            voter_set,
            ..NodeMeta::default()
        }
    }

    /// A learner that is about to be promoted is not guaranteed to have the data.
    #[test]
    fn damage_is_quarantined_only_if_peers_can_repair_it() {
        for (voters, outgoing, expected) in [
            (&[1, 2, 3][..], &[][..], DamagePolicy::Quarantine),
            (&[1], &[], DamagePolicy::Reject),
            (&[1, 2], &[], DamagePolicy::Reject),
            (&[1, 2, 3], &[1, 2], DamagePolicy::Reject),
            (&[1, 2, 4], &[1, 2, 3], DamagePolicy::Quarantine),
            (&[], &[], DamagePolicy::Reject),
        ] {
            assert_eq!(damage_policy(&meta(voters, outgoing)), expected, "{voters:?} {outgoing:?}");
        }
        let meta = NodeMeta { rejoin: RejoinState::InProgress, ..meta(&[1, 2], &[]) };
        let info = rejoin_info(&meta).expect("the node is rejoining");
        assert_eq!((info.voter_set, info.prospective), (meta.voter_set, [1, 2, 3].into()));
    }
}
