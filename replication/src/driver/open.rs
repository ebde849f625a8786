//! From a data directory to a driver and a log writer that are ready to run.

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use tokio::sync::mpsc;

use super::wal_queue::LOG_MESSAGES_MAX;
use super::{Driver, ReplicationConfig};
use crate::api::FencedError;
use crate::membership::bootstrap::Record;
use crate::membership::voters::Electorate;
use crate::membership::{Goal, Member, Membership, Roster};
use crate::node::dedup::Sessions;
use crate::node::io::Known;
use crate::node::{NodeStart, Replayed};
use crate::ports::Disk;
use crate::secret::{ClusterSecret, Random};
use crate::storage::{
    self, Barred, Copies, Damage, Entries, LogDone, LogRequest, LogStore, NodeMeta, Recovered,
    Rejoin, StoreError, WorkerLink, Workers, write_loop,
};
use crate::types::{HardState, LogEntry, SnapshotMeta, stamp_of};

/// Why a node cannot start.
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
        "this data directory belongs to the cluster of nodes {stored:?}, but the flags name {configured:?}. Nothing was changed. Start \
         with the cluster's own --cluster, or choose another --dir. To let a node on its own grow, start it with a --cluster that names \
         it alone, and add the others with `steadfast cluster add`."
    )]
    OtherCluster {
        /// The members by the data directory.
        stored: Vec<u64>,
        /// The members by the settings.
        configured: Vec<u64>,
    },
    /// The node's identity passes its checksum, but its members cannot be decoded.
    #[error(
        "the file `meta` in the data directory lists the members in a format that this release does not know. Nothing was changed. \
         Start the release that wrote this directory."
    )]
    UnknownMembers,
    /// The node must not take part in its cluster again.
    #[error(transparent)]
    Fenced(FencedError),
}

/// What an operator can do about a damaged directory. Other errors of the store give their own advice.
fn advice_on_damage(error: &StoreError) -> String {
    if !matches!(error, StoreError::Damaged { .. }) {
        return String::new();
    }
    format!(
        ". This node does not start, so that it can't serve or vote on less than it promised; no file was changed. \
         If this is one of several nodes, the others hold the data: replace this node by a new one with an empty \
         directory (steadfast cluster replace). If it is alone, restore a backup of the directory: empty it, unpack the \
         backup, and wait until `tar` has ended. To salvage the readable data instead, run this and then start the \
         node from NEW_DIR: {}",
        error.salvage_command().unwrap_or_else(|| storage::salvage_command("DIR"))
    )
}

/// A recovered data directory.
pub struct Opened<D: Disk> {
    config: ReplicationConfig,
    store: LogStore<D>,
    meta: NodeMeta,
    random: Random,
    hard_state: HardState,
    snapshot: Option<SnapshotMeta>,
    /// What raft is not told of, before `entries`.
    replayed: Option<(Replayed, Entries)>,
    entries: Vec<LogEntry>,
    /// The gateways that the log knows: (node, incarnation).
    incarnations: Vec<(u64, u64)>,
}

/// What must be known of a log before it is applied.
#[derive(Default)]
struct Logged {
    sessions: Sessions,
    /// The highest stamp, in milliseconds.
    stamp_ms: u64,
}

/// The log writer, to be run wherever `fdatasync` may block.
pub struct Writer<D: Disk> {
    store: LogStore<D>,
    worker: WorkerLink<D::File>,
    requests: mpsc::Receiver<LogRequest>,
    done: mpsc::Sender<LogDone>,
}

/// Recovers a data directory and draws a new incarnation, synced before it is used.
///
/// # Errors
/// See `OpenError`.
pub async fn open<D: Disk>(config: ReplicationConfig, disk: D) -> Result<Opened<D>, OpenError> {
    // Before anything is changed, as the message says.
    let mut log = config.log;
    if let Some(meta) = storage::identity(&disk).map_err(refused)? {
        check_owner(&config, &meta)?;
        log.copies = copies(&config, &meta);
        log.damage = damage(&meta);
        // One of several may have to lead before all is applied; where memory is short there is no room for that.
        let holds_log = meta.is_one_of_several() && config.held_bytes == u64::MAX;
        log.held_bytes = if holds_log { u64::MAX } else { 0 };
    }
    log.holds_state = false;
    let (drawn, entropy) = (disk.draw_id(), disk.draw_id());
    let (mut store, mut recovered) = storage::open(disk, log).await.map_err(refused)?;
    if is_planted(Canary::RecoverySkipped) {
        recovered = Recovered { meta: recovered.meta, ..Recovered::default() };
    }
    recovered.notes.iter().for_each(|note| tracing::warn!("{note}"));
    let mut meta = if let Some(meta) = recovered.meta {
        meta
    } else {
        // Whoever knows it can speak in this node's name, so it must not follow from what clients are told: the cluster's id
        // tells the seed.
        let from_seed =
            || (u128::from(config.seed) << 64) | u128::from(config.seed.rotate_left(17) ^ 0xA5A5);
        let storage_id = drawn.unwrap_or_else(from_seed);
        NodeMeta { node_id: config.node_id, storage_id: storage_id.max(1), ..NodeMeta::default() }
    };
    meta.node_id = config.node_id; // `check_owner` allows another id until the node belongs to a cluster
    meta.barred.take_if(|why| is_lifted(&config, *why));
    let (is_new, kept) = (meta.incarnation == 0, is_planted(Canary::IncarnationKept));
    if is_new || !kept {
        meta.incarnation = next_incarnation(meta.incarnation, config.seed);
    }
    // Where others may reach it, one of them may know it with another disk: it listens first, like any node that forms a cluster.
    if config.members.is_empty() && !config.joins && meta.formation.is_empty() {
        let record = Record::alone(meta.node_id, meta.storage_id);
        meta.formation = record.encode();
        let founders = founders(&record, &config.members, &Roster::default());
        (meta.roster, meta.electorate) = (founders.roster.encode(), Electorate::of(&founders));
    }
    let random = Random::new(entropy, config.seed, meta.incarnation);
    update_secret(&mut meta, &config, &random);
    if is_new || !is_planted(Canary::IncarnationNotSaved) {
        store.save_meta(meta.clone()).await.map_err(refused)?;
    }
    store.keep_reserve().await.map_err(refused)?;
    let Recovered { hard_state, snapshot, span, entries, .. } = recovered;
    let snapshot = snapshot.map(|(meta, _)| meta);
    let mut logged = Logged::default();
    // A node alone has no peer to judge, and leads only when its state has told it the time.
    if meta.is_one_of_several() {
        for piece in store.entries(&span).map_err(refused)? {
            logged.follow(&piece.map_err(refused)?);
        }
    }
    let replayed = span.last().map(|last| {
        let (terms, bytes) = (span.terms().clone(), span.bytes());
        let replayed = Replayed { last, terms, bytes, stamp_ms: logged.stamp_ms };
        Ok((replayed, store.entries(&span)?))
    });
    let replayed = replayed.transpose().map_err(refused)?;
    logged.follow(&entries);
    let incarnations = logged.sessions.incarnations().collect();
    Ok(Opened {
        config,
        store,
        meta,
        random,
        hard_state,
        snapshot,
        replayed,
        entries,
        incarnations,
    })
}

/// Gives a node that belongs to a cluster a stored secret, also a single or recovered one, so that it can grow. A member of several stores
/// a configured secret only after a peer has accepted it.
fn update_secret(meta: &mut NodeMeta, config: &ReplicationConfig, random: &Random) {
    if meta.formation.is_empty() {
        return;
    }
    if !config.secret.is_empty() && !meta.is_one_of_several() {
        meta.secret = config.secret.clone();
    } else if meta.secret.is_empty() {
        meta.secret = ClusterSecret::generate(random);
    }
}

impl Logged {
    fn follow(&mut self, entries: &[LogEntry]) {
        for entry in entries {
            self.sessions.follow(&entry.payload);
            self.stamp_ms =
                self.stamp_ms.max(stamp_of(&entry.payload).map_or(0, |stamp| stamp.time.0));
        }
    }
}

/// The data directory can't be used.
fn refused(error: StoreError) -> OpenError {
    coverage::reached(match &error {
        StoreError::Damaged { .. } => Mark::StartRefusedDamaged,
        StoreError::Io { .. } => Mark::StartRefusedByDisk,
        StoreError::Copied { .. } | StoreError::Mixed { .. } | StoreError::Displaced { .. } => {
            Mark::StartRefusedCopy
        }
    });
    OpenError::Store(error)
}

/// What a node promised to others holds for it, not for a copy of its directory; a node alone promised nothing to anybody but its clients,
/// who restore a backup because they want it back as it was.
fn copies(config: &ReplicationConfig, meta: &NodeMeta) -> Copies {
    let is_refused =
        meta.is_one_of_several() && !config.adopt_copy && !is_planted(Canary::CopyTaken);
    if is_refused { Copies::Refused } else { Copies::Taken }
}

/// The data of one of three voters or more is with the others, who can do without it until it is made good. Of two the other could not.
pub(super) fn damage(meta: &NodeMeta) -> Damage {
    let is_with_others = meta.electorate.can_spare_one() || meta.rejoin != Rejoin::Needless;
    if is_with_others { Damage::SetAside } else { Damage::Refused }
}

/// What is left of what a node knew that has lost its log; none if it has not.
pub(super) fn known(meta: &NodeMeta) -> Option<Known> {
    let roster = roster_of(meta);
    let coming = roster.iter().filter(|(_, listed)| listed.goal != Goal::Learner);
    let coming = coming.map(|(id, _)| id).collect();
    let electorate = meta.electorate.clone();
    (meta.rejoin != Rejoin::Needless).then_some(Known { electorate, coming })
}

/// Starts are counted in the upper half; the lower half is drawn, so that a node started from an older copy of its directory
/// never speaks under a number that it has used.
fn next_incarnation(last: u64, seed: u64) -> u64 {
    (((last >> 32) + 1) << 32) | (seed & 0xFFFF_FFFF)
}

/// An operator may know that the other cluster is the one that is not to count.
fn is_lifted(config: &ReplicationConfig, why: Barred) -> bool {
    why == Barred::Outgrown && config.adopt_copy
}

/// Whether the flags fit what the data directory says.
fn check_owner(config: &ReplicationConfig, meta: &NodeMeta) -> Result<(), OpenError> {
    if meta.formation.is_empty() {
        return Ok(());
    }
    if meta.node_id != config.node_id {
        return Err(OpenError::OtherNode { stored: meta.node_id, configured: config.node_id });
    }
    // Read as empty, the members would make a member of several nodes act as if it were alone.
    let has_bad_roster = !meta.roster.is_empty() && Roster::decode(&meta.roster).is_none();
    if has_bad_roster || Record::decode(&meta.formation).is_none() {
        return Err(OpenError::UnknownMembers);
    }
    let roster = roster_of(meta);
    if let Some(why) = meta.barred.filter(|why| !is_lifted(config, *why)) {
        return Err(OpenError::Fenced(FencedError::new(meta.node_id, why)));
    }
    let others = |ids: Vec<u64>| ids.into_iter().filter(|id| *id != meta.node_id);
    let mut named: Vec<u64> =
        others(config.members.iter().map(|member| member.id).collect()).collect();
    named.sort_unstable();
    let known: Vec<u64> = others(roster.ids()).collect();
    // Once members have changed, the flags say where they were in the beginning at the most; the log knows who they are.
    let changed = roster.version() > 0 && !config.members.is_empty();
    if named != known && !changed && !named.iter().any(|id| known.contains(id)) {
        let with_own = |ids: &[u64]| {
            let mut ids = [ids, &[meta.node_id]].concat();
            ids.sort_unstable();
            ids
        };
        let (stored, configured) = (with_own(&known), with_own(&named));
        return Err(OpenError::OtherCluster { stored, configured });
    }
    if named != known {
        tracing::warn!(
            "--cluster names the nodes {named:?} besides this one, but the members are {known:?} by what this node knows: these count"
        );
    }
    Ok(())
}

/// The member list in a node's identity. It is empty before the cluster has formed; `check_owner` rejects one that cannot be decoded.
fn roster_of(meta: &NodeMeta) -> Roster {
    Roster::decode(&meta.roster).unwrap_or_default()
}

/// The members as the cluster was formed.
pub(super) fn founders(record: &Record, members: &[Member], told: &Roster) -> Membership {
    let roster = Roster::founding(record, members, told);
    Membership { roster, ..Membership::of_voters(&record.voters()) }
}

impl<D: Disk> Opened<D> {
    /// This start's incarnation.
    pub fn incarnation(&self) -> u64 {
        self.meta.incarnation
    }

    /// The node's id.
    pub fn node_id(&self) -> u64 {
        self.meta.node_id
    }

    /// The loops to run. The workers block for longer than the log writer, so each wants a thread even where the others share one.
    pub fn into_parts(mut self) -> (Workers<D>, Writer<D>, Driver) {
        let (worker, link) = self.store.worker();
        let (log, requests) = mpsc::channel(LOG_MESSAGES_MAX);
        let (done, log_done) = mpsc::channel(LOG_MESSAGES_MAX);
        let snapshot = self.snapshot;
        // If it can't be opened any more, nothing comes, and the event loop says so.
        let restore = |_| self.store.restore(&link).unwrap_or_else(|| mpsc::channel(1).1);
        let restore = snapshot.as_ref().map(restore);
        let told = roster_of(&self.meta);
        let mut membership = snapshot.as_ref().map_or_else(
            || {
                let record = Record::decode(&self.meta.formation).unwrap_or_default();
                founders(&record, &self.config.members, &told)
            },
            |meta| meta.membership.clone(),
        );
        membership.roster.fill_addresses(&self.config.members); // nodes that join learn them from the member list
        let listed = &membership.roster;
        let roster = if listed.is_newer_than(&told) { listed.clone() } else { told };
        let (replayed, replay) = self.replayed.unzip();
        let (hard_state, entries) = (self.hard_state, self.entries);
        let start = NodeStart { hard_state, membership, snapshot, replayed, entries };
        let (config, meta) = (self.config, self.meta);
        let syncs = self.store.syncs();
        let driver = Driver {
            config,
            meta,
            random: self.random,
            roster,
            start,
            restore,
            replay,
            incarnations: self.incarnations,
            log,
            log_done,
            syncs,
        };
        (worker, Writer { store: self.store, worker: link, requests, done }, driver)
    }
}

impl<D: Disk> Writer<D> {
    /// Runs until the driver closes it.
    pub async fn run(self) {
        write_loop(self.store, self.worker, self.requests, self.done).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::Listed;

    fn meta(voters: &[u64], outgoing: &[u64]) -> NodeMeta {
        let (voters, outgoing) = (voters.to_vec(), outgoing.to_vec());
        let electorate = Electorate { version: 9, voters, outgoing };
        let member = |id: u64| Member { id, host: format!("node-{id}"), port: 7000 };
        let record = Record::alone(1, 5);
        let members: Vec<Member> = (1..=3).map(member).collect();
        let listed = |id| Listed { storage_id: id, ..Listed::default() };
        let news = (1..=3).map(|id| (id, listed(id.into()))).collect();
        let founding = Roster::founding(&record, &members, &Roster::default());
        let roster = founding.after(9, news, &[1, 2, 3]).encode();
        NodeMeta { node_id: 1, roster, electorate, ..NodeMeta::default() }
    }

    /// Whoever is on the way to voting is none of those with whom the data surely is.
    #[test]
    fn damage_is_set_aside_where_the_others_can_make_it_good() {
        for (voters, outgoing, damaged) in [
            (&[1, 2, 3][..], &[][..], Damage::SetAside),
            (&[1], &[], Damage::Refused),
            (&[1, 2], &[], Damage::Refused),
            (&[1, 2, 3], &[1, 2], Damage::Refused),
            (&[1, 2, 4], &[1, 2, 3], Damage::SetAside),
            (&[], &[], Damage::Refused),
        ] {
            assert_eq!(damage(&meta(voters, outgoing)), damaged, "{voters:?} {outgoing:?}");
        }
        let meta = NodeMeta { rejoin: Rejoin::UnderWay, ..meta(&[1, 2], &[]) };
        let known = known(&meta).expect("its log is lost");
        assert_eq!((known.electorate, known.coming), (meta.electorate, [1, 2, 3].into()));
    }
}
