//! The async loop that owns the `Node` and does its I/O. Each turn it takes all waiting inputs from the log writer, the event loop and the
//! peers, steps the node, publishes the `Status`, and then carries out the node's outputs. It never waits for the event loop.
//!
//! The status is published before any message leaves that relies on it: the commit index first, then the lease.
//!
//! * `open` recovers a data directory and draws a new incarnation, which is synced before it is used. Its upper half counts starts and its
//!   lower half is random, so that an old copy of a directory never reuses one.
//! * `bootstrap` runs until the node belongs to a cluster. After that, `members` keeps the links and the stored identity up to date.
//! * `outbound` orders the messages to the event loop, and `wal_queue` those to the log writer.
//! * `divergence`, `match_index` and `commit_latency` report the state's health, the members' progress and the time to commit.

mod bootstrap;
mod commit_latency;
mod divergence;
mod match_index;
mod members;
mod open;
mod outbound;
mod wal_queue;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Interval, MissedTickBehavior, interval};

pub use open::{OpenError, Opened, Writer, open};

use commit_latency::Underway;
use members::Standing;
use outbound::Outbound;
use wal_queue::LogLink;

use crate::api::{FatalError, Intake, Outlet, Status};
use crate::histogram::Durations;
use crate::membership::bootstrap::Record;
use crate::membership::{Member, Roster};
use crate::node::io::{Input, Output};
use crate::node::{Node, NodeConfig, NodeStart};
use crate::ports::{Clock, Net};
use crate::secret::{ClusterSecret, Random};
use crate::storage::{
    Entries, LogConfig, LogDone, LogRequest, NodeMeta, PIECES_MAX, Piece, Reading, Rejoin,
};
use crate::transport::{Admission, Identity, Links, PeerEvent};
use crate::types::{PARCEL_BYTES_MAX, Role};
use crate::wire::{PeerFrame, RaftMessage, SnapshotMetadata, StateDigest};

/// What a forming peer said counts for one to two of these; nodes greet each other more often, also where one does not answer at first.
const HEARD_FOR: Duration = Duration::from_secs(2);
const PEER_EVENTS_MAX: usize = 1024;
/// Inputs taken in one turn at the most, so that outputs are not held up without end.
const TURN_INPUTS_MAX: usize = 1024;
/// Ops that travel in one frame, so that heartbeats do not queue behind a whole backlog.
const FORWARD_BYTES_MAX: usize = PARCEL_BYTES_MAX;

/// Settings of replication.
#[derive(Debug, Clone)]
#[allow(clippy::struct_excessive_bools)] // each is a setting of its own
pub struct ReplicationConfig {
    /// Own id; 1 for a node on its own.
    pub node_id: u64,
    /// All members as the cluster is formed, the own entry included; empty for a node on its own, which no peer can reach. Later on the log
    /// says who is a member, and this where those are that it names.
    pub members: Vec<Member>,
    /// Whether a node with an empty directory waits to be added to a cluster, and forms none.
    pub joins: bool,
    /// The configured cluster secret. If it is empty, the node uses the stored one, which is generated when the cluster forms.
    pub secret: ClusterSecret,
    /// Where clients find this node, `host:port`; empty to say nothing. All nodes learn it.
    pub announced: String,
    /// The log.
    pub log: LogConfig,
    /// Whether a member of a cluster of several may start from a copy of its data directory.
    pub adopt_copy: bool,
    /// Bytes of log after which a snapshot is taken.
    pub snapshot_log_bytes: u64,
    /// Whether it is taken only after as many as the last one has, if those are more and the disk has room for them.
    pub snapshot_log_grows: bool,
    /// Bytes of entries kept behind a snapshot for slow followers.
    pub tail_bytes: u64,
    /// Bytes of applied entries that one of several nodes keeps in memory at the most, for others that lack them: more are read from
    /// the disk. A log that grows has a bound of its own.
    pub held_bytes: u64,
    /// Length of a tick.
    pub tick: Duration,
    /// Ticks in the election timeout, see `NodeConfig`.
    pub election_ticks: usize,
    /// Ticks between heartbeats.
    pub heartbeat_ticks: usize,
    /// Whether a leader answers reads by itself while its lease holds.
    pub lease_reads: bool,
    /// Silence of a node after which the leader has the state give up what that node's clients wait for, and are subscribed to.
    pub session_time: Duration,
    /// The encoded settings of the first entry, if this node bootstraps the cluster.
    pub settings: Vec<u8>,
    /// The encoded ACL users of that entry.
    pub users: Vec<u8>,
    /// The highest semantics level that this release knows.
    pub level: u32,
    /// All that is drawn comes from it.
    pub seed: u64,
}

/// The driver, to be run inside a `LocalSet`.
pub struct Driver {
    config: ReplicationConfig,
    meta: NodeMeta,
    random: Random,
    /// Who is a member, by what is written down.
    roster: Roster,
    start: NodeStart,
    /// The state of the newest snapshot, and what of the log behind it is applied without raft.
    restore: Option<mpsc::Receiver<Bytes>>,
    replay: Option<Entries>,
    /// The gateways that the log knows: (node, incarnation).
    incarnations: Vec<(u64, u64)>,
    log: mpsc::Sender<LogRequest>,
    log_done: mpsc::Receiver<LogDone>,
    /// Where the log writer counts how long it syncs.
    syncs: Arc<Durations>,
}

/// The driver while it runs.
struct Running<N: Net, C: Clock> {
    node: Node,
    meta: NodeMeta,
    /// Where the flags say that members are.
    members: Vec<Member>,
    /// Who is a member, as far as the log here makes it known for ever, or as this node was told when it joined.
    roster: Roster,
    standing: Standing,
    links: Links<N>,
    clock: C,
    log: LogLink,
    outbound: Outbound,
    status: Arc<Status>,
    underway: Underway,
    /// Announcements of snapshots that are being read from disk, by receiver.
    announced: BTreeMap<u64, RaftMessage>,
    /// Where the event loop's pieces of the own state come out, until they are saved.
    pieces: Option<mpsc::Receiver<Piece>>,
    /// Beats that are left for handing leadership over before the log is closed.
    leaving: Option<usize>,
    /// Beats that it may take: an election takes no longer.
    hand_over_beats: usize,
    ended: bool,
}

impl Driver {
    /// Runs the node until it is shut down or must stop.
    pub async fn run<N: Net, C: Clock>(
        self,
        net: N,
        clock: C,
        mut intake: mpsc::Receiver<Intake>,
        outlet: mpsc::Sender<Outlet>,
        status: Arc<Status>,
    ) {
        let fatal = outlet.clone();
        if let Err(error) = self.run_to_end(net, clock, &mut intake, outlet, status).await {
            // The event loop may be gone: then there is nobody to tell.
            let _ = fatal.send(Outlet::Fatal(error)).await;
        }
    }

    async fn run_to_end<N: Net, C: Clock>(
        mut self,
        net: N,
        clock: C,
        intake: &mut mpsc::Receiver<Intake>,
        outlet: mpsc::Sender<Outlet>,
        status: Arc<Status>,
    ) -> Result<(), FatalError> {
        let (events, mut peer_events) = mpsc::channel(PEER_EVENTS_MAX);
        let mut links = self.start_links(net, clock.clone(), events.clone()).await?;
        // Before the first peer is heard: an older copy of a member must not get a word in while the log is being applied.
        links.learn(self.incarnations.iter().copied());
        let is_new = self.meta.formation.is_empty();
        let standing = Standing::at_start(&self.config, is_new);
        if is_new && !self.form(&mut links, &mut peer_events, intake, &status).await? {
            drop(self.log.send(LogRequest::Close).await);
            drop(outlet.send(Outlet::Stopped).await);
            return Ok(());
        }
        let _ = status.set_waiting(""); // that it waits no more is no news worth a line
        status.set_syncs(Arc::clone(&self.syncs));
        let node_config = self.node_config();
        let restored_index = self.start.snapshot.as_ref().map_or(0, |meta| meta.index);
        let node = Node::new(node_config, self.start)?;
        let mut running = Running {
            node,
            meta: self.meta,
            members: self.config.members,
            roster: self.roster,
            standing,
            links,
            clock,
            log: LogLink::new(self.log),
            outbound: Outbound::new(outlet),
            status,
            underway: Underway::new(),
            announced: BTreeMap::new(),
            pieces: None,
            leaving: None,
            hand_over_beats: self.config.election_ticks,
            ended: false,
        };
        let state = self.restore.map(|pieces| (restored_index, pieces));
        running.outbound.begin(state, self.replay);
        let mut beat = interval(self.config.tick);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut sources =
            Sources { log_done: self.log_done, intake, peer_events, beat, _events: events };
        running.tell_members();
        running.turn()?; // a node on its own leads at once
        while !running.ended {
            let first = sources.next().await;
            running.take(first)?;
            let mut taken = 1;
            while let Some(event) = sources.try_next() {
                running.take(event)?;
                taken += 1;
                if taken >= TURN_INPUTS_MAX {
                    break;
                }
            }
            if sources.beat_is_due() {
                running.take(Event::Beat)?;
            }
            running.turn()?;
            running.leave()?;
        }
        running.outbound.end().await;
        Ok(())
    }

    fn node_config(&self) -> NodeConfig {
        NodeConfig {
            node_id: self.meta.node_id,
            incarnation: self.meta.incarnation,
            announced: self.config.announced.clone(),
            election_ticks: self.config.election_ticks,
            heartbeat_ticks: self.config.heartbeat_ticks,
            tick: self.config.tick,
            lease_reads: self.config.lease_reads,
            session_time: self.config.session_time,
            settings: self.config.settings.clone(),
            users: self.config.users.clone(),
            level: self.config.level,
            rejoins: open::known(&self.meta),
            lost_to: self.meta.lost_to,
            snapshot_log_bytes: self.config.snapshot_log_bytes,
            snapshot_log_grows: self.config.snapshot_log_grows,
            tail_bytes: self.config.tail_bytes,
            held_bytes: self.config.held_bytes,
            seed: self.config.seed,
        }
    }

    fn identity(&self) -> Identity {
        Identity {
            node_id: self.meta.node_id,
            incarnation: self.meta.incarnation,
            storage_id: self.meta.storage_id,
            record: Record::decode(&self.meta.formation),
            roster: self.roster.clone(),
            heard: Roster::default(),
            voters: Vec::new(), // its log says them, once it is followed
            level: self.config.level,
            level_reached: 0,
        }
    }

    async fn start_links<N: Net>(
        &self,
        net: N,
        clock: impl Clock,
        events: mpsc::Sender<PeerEvent>,
    ) -> Result<Links<N>, FatalError> {
        let own = self.config.members.iter().find(|member| member.id == self.meta.node_id);
        let mut listener = None;
        if let Some(own) = own {
            let bound = net.bind(&own.host, own.port).await;
            let failed =
                |source| FatalError::Listen { host: own.host.clone(), port: own.port, source };
            listener = Some(bound.map_err(failed)?);
        }
        let ReplicationConfig { members, joins, secret, .. } = &self.config;
        let random = self.random.fork();
        let admission = Admission::new(members.clone(), *joins, secret, &self.meta.secret, random);
        let mut links = Links::start(net, clock, self.identity(), admission, listener, events);
        links.dial(if self.meta.formation.is_empty() {
            // Who waits to be added is called by those that add it.
            let others = self.config.members.iter().filter(|member| member.id != self.meta.node_id);
            others.filter(|_| !self.config.joins).cloned().collect()
        } else {
            members::peers(&self.roster, &self.config.members, self.meta.node_id)
        });
        Ok(links)
    }

    /// Makes the identity durable before anything relies on it.
    async fn save_meta(&mut self) -> Result<(), FatalError> {
        // A writer that has ended says why in its last report.
        let _ = self.log.send(LogRequest::SaveMeta { meta: self.meta.clone(), vital: true }).await;
        loop {
            match self.log_done.recv().await {
                Some(LogDone::MetaSaved) => return Ok(()),
                Some(LogDone::Fatal(error)) => return Err(FatalError::Log(error)),
                Some(_) => {}
                None => return Err(FatalError::WriterEnded),
            }
        }
    }
}

/// Where inputs come from.
struct Sources<'a> {
    log_done: mpsc::Receiver<LogDone>,
    intake: &'a mut mpsc::Receiver<Intake>,
    peer_events: mpsc::Receiver<PeerEvent>,
    beat: Interval,
    /// Keeps the channel open for a node without peers.
    _events: mpsc::Sender<PeerEvent>,
}

#[allow(clippy::large_enum_variant)] // one of them lives at a time, on the stack
enum Event {
    Log(Option<LogDone>),
    Intake(Option<Intake>),
    Peer(PeerEvent),
    Beat,
}

impl Sources<'_> {
    async fn next(&mut self) -> Event {
        tokio::select! {
            biased; // the disk first: it lets answers go; ticks last, see `beat_is_due`
            done = self.log_done.recv() => Event::Log(done),
            message = self.intake.recv() => Event::Intake(message),
            Some(event) = self.peer_events.recv() => Event::Peer(event),
            _ = self.beat.tick() => Event::Beat,
        }
    }

    /// Whether a tick is due while other inputs keep coming: under load something else is always ready first, and a node
    /// without ticks neither sends heartbeats nor asks again. It comes after what was queued, so that a node that was
    /// held up hears its leader before it counts the silence.
    fn beat_is_due(&mut self) -> bool {
        let mut context = Context::from_waker(Waker::noop()); // `next` registers the real one before it sleeps
        self.beat.poll_tick(&mut context).is_ready()
    }

    fn try_next(&mut self) -> Option<Event> {
        if let Ok(done) = self.log_done.try_recv() {
            return Some(Event::Log(Some(done)));
        }
        if let Ok(message) = self.intake.try_recv() {
            return Some(Event::Intake(Some(message)));
        }
        self.peer_events.try_recv().ok().map(Event::Peer)
    }
}

impl<N: Net, C: Clock> Running<N, C> {
    fn step(&mut self, input: Input) {
        self.node.step(self.clock.monotonic(), self.clock.wall_us(), input);
    }

    fn take(&mut self, event: Event) -> Result<(), FatalError> {
        match event {
            Event::Beat => {
                self.log.send_hint()?;
                self.step(Input::Tick);
                self.court_on();
                self.save_meta_again()?;
                if let Some(beats) = &mut self.leaving {
                    *beats = beats.saturating_sub(1);
                    self.step(Input::HandOver { to: None }); // at first nobody may have been heard of lately
                }
            }
            Event::Peer(event) => return self.take_peer(event),
            Event::Intake(message) => return self.take_intake(message),
            Event::Log(done) => return self.take_log(done),
        }
        Ok(())
    }

    fn take_peer(&mut self, event: PeerEvent) -> Result<(), FatalError> {
        match event {
            PeerEvent::Heard { peer, heard } => return self.take_heard(peer, heard),
            // What it had to write down now would not be written any more.
            PeerEvent::Frame { .. } if self.log.is_closed() => {}
            PeerEvent::Frame { from, frame } => {
                let word = frame.word();
                if let Some(reading) = frame.clock_reading() {
                    self.step(Input::PeerClock { from, reading }); // before the vote that may make this node lead
                }
                if !frame.ops.is_empty() {
                    self.step(Input::Forwarded { from, ops: frame.ops });
                }
                if let Some(report) = frame.checkpoint.and_then(StateDigest::report) {
                    self.step(Input::PeerState { from, report });
                }
                if frame.rejoins > 0 {
                    self.step(Input::RejoinAsked { from, incarnation: frame.rejoins });
                }
                if frame.asks_holders > 0 {
                    self.tell_holders(from, frame.asks_holders);
                }
                if let Some(holders) = frame.holders {
                    self.take_holders(holders);
                }
                if let Some(word) = frame.rejoin_word {
                    self.step(Input::RejoinTold { from, word });
                }
                if let Some(message) = frame.raft {
                    self.step(Input::Peer { message, word });
                }
            }
            PeerEvent::Greeted { peer, incarnation, level } => {
                self.step(Input::PeerLevel { peer, incarnation, level });
            }
            PeerEvent::Claimed { peer, claim, was_dialled } => {
                return self.take_claim(peer, &claim, was_dialled);
            }
            PeerEvent::SecretReceived(_) => {}
            PeerEvent::Up { peer } => {
                self.status.set_connected(peer, true);
                return self.store_configured_secret();
            }
            PeerEvent::Down { peer } => {
                self.status.set_connected(peer, false);
                self.step(Input::Unreachable { peer });
            }
            PeerEvent::SnapshotComes(arrival) => self.log.ask(LogRequest::Receive(arrival))?,
            PeerEvent::SnapshotReceived { message, meta, received } => {
                self.step(Input::SnapshotReceived { message, meta, received });
            }
            PeerEvent::SnapshotSent { to, arrived } => {
                self.step(Input::SnapshotSent { to, arrived });
            }
        }
        Ok(())
    }

    fn take_intake(&mut self, message: Option<Intake>) -> Result<(), FatalError> {
        match message {
            Some(Intake::Parcel { sequence, op }) => {
                self.underway.begins(sequence);
                self.step(Input::Parcel { sequence, op });
            }
            Some(Intake::Read { round }) => self.step(Input::Read { round }),
            Some(Intake::Tick) => self.step(Input::TickWanted),
            Some(Intake::Holders { question }) => self.ask_holders(question),
            Some(Intake::Sync { index }) => self.log.ask(LogRequest::Sync { index })?,
            Some(Intake::Applied { index, passed, registered }) => {
                self.outbound.has_applied(index);
                self.step(Input::Applied { index, passed, registered });
            }
            Some(Intake::Checkpoint(own)) => self.step(Input::Checkpoint(own)),
            Some(Intake::Restored { index, stamp, level, gateways }) => {
                // Also if more is to come before the node goes by it: an older copy of a member must not get a word in.
                self.links
                    .learn(gateways.iter().map(|(node, incarnation, _)| (*node, *incarnation)));
                self.step(Input::Restored { index, stamp, level, gateways });
                self.links.learn(self.node.incarnations());
            }
            // Where the log was closed it has ended for that.
            Some(Intake::RestoreFailed { why }) if !self.log.is_closed() => {
                return Err(FatalError::Restore(why));
            }
            Some(Intake::RestoreFailed { .. }) => {}
            Some(Intake::SnapshotBegun { index }) => self.step(Input::SnapshotBegun { index }),
            Some(Intake::Save) => self.step(Input::SnapshotAsked),
            Some(Intake::ReadSnapshot) => {
                self.log.ask(LogRequest::LoadSnapshot { to: self.meta.node_id })?;
            }
            Some(Intake::SessionTime(time)) => self.step(Input::SessionTime(time)),
            Some(Intake::HandOver { to }) => self.step(Input::HandOver { to }),
            Some(Intake::Change { ticket, change }) => self.take_change(ticket, change),
            Some(Intake::Shutdown) => {
                // Otherwise the others would wait for a whole election timeout before they miss it.
                self.step(Input::HandOver { to: None });
                self.leaving = Some(self.hand_over_beats);
            }
            None => self.ended = true,
        }
        Ok(())
    }

    /// Closes the log once leadership is another's, or nobody took it in time.
    fn leave(&mut self) -> Result<(), FatalError> {
        let alone = self.node.is_sole_leader();
        let Some(beats) = self.leaving else { return Ok(()) };
        if !self.log.is_closed() && (alone || beats == 0 || self.node.role() != Role::Leader) {
            self.log.ask(LogRequest::Close)?;
        }
        Ok(())
    }

    fn take_log(&mut self, done: Option<LogDone>) -> Result<(), FatalError> {
        match done {
            Some(LogDone::Appended { number }) => self.step(Input::Persisted { number }),
            Some(LogDone::Installed { number, meta, pieces }) => {
                self.out(Outlet::Restore { index: meta.index, pieces });
                self.step(Input::Persisted { number });
            }
            Some(LogDone::SnapshotsReplaced(snapshot)) => self.snapshots_replaced(snapshot),
            Some(LogDone::NoSpace) => self.space(true),
            Some(LogDone::SpaceReturned) => self.space(false),
            Some(LogDone::SnapshotSaved { meta, compacted_to, free_bytes }) => {
                self.step(Input::FreeBytes(free_bytes));
                self.status.set_last_save_ms(self.clock.wall_ms());
                self.step(Input::SnapshotSaved { meta, compacted_to });
            }
            Some(LogDone::SnapshotFailed { why }) => {
                tracing::error!(
                    "a snapshot could not be saved ({why}); the log goes on without it"
                );
                self.step(Input::SnapshotFailed);
            }
            Some(LogDone::SnapshotAbandoned) => self.step(Input::SnapshotAbandoned),
            Some(LogDone::SnapshotLoading { to, snapshot }) if to == self.meta.node_id => {
                self.out(Outlet::SnapshotRead(snapshot));
            }
            Some(LogDone::SnapshotLoading { to, snapshot }) => self.send_snapshot(to, snapshot),
            Some(LogDone::SnapshotUnreadable) => self.step(Input::SnapshotUnreadable),
            Some(LogDone::EntriesRead { first, entries }) => {
                self.step(Input::EntriesRead { first, entries });
            }
            Some(LogDone::Scrubbed { wants_snapshot }) => {
                self.status.add_disk_scrub_round();
                if wants_snapshot {
                    self.step(Input::SnapshotAsked);
                }
            }
            Some(LogDone::Synced { index }) => {
                self.status.set_synced_index(index);
                self.out(Outlet::StatusChanged);
            }
            Some(LogDone::MetaSaved) => return self.meta_saved(),
            Some(LogDone::MetaWithoutRoom) => self.meta_without_room(),
            Some(LogDone::Fatal(error)) => return Err(FatalError::Log(error)),
            Some(LogDone::Closed) | None if self.log.is_closed() => {
                self.out(Outlet::Stopped);
                self.ended = true;
            }
            Some(LogDone::Closed) | None => return Err(FatalError::WriterEnded),
        }
        Ok(())
    }

    fn space(&mut self, none: bool) {
        if none {
            tracing::error!(
                "the disk is full: writes are refused until there is room again; reads go on"
            );
        } else {
            tracing::info!("the disk has room again: writes are taken");
        }
        self.status.set_disk_full(none);
        self.step(Input::NoSpace(none));
        self.out(Outlet::StatusChanged);
    }

    fn send_snapshot(&mut self, to: u64, snapshot: Option<Reading>) {
        let Some(mut message) = self.announced.remove(&to) else { return };
        let Some(reading) = snapshot else {
            self.step(Input::SnapshotUnreadable);
            return self.step(Input::SnapshotSent { to, arrived: false });
        };
        // The newest on disk may be newer than the one that raft announced.
        if let Some(announced) = &mut message.snapshot {
            announced.metadata = Some(SnapshotMetadata::from_meta(&reading.meta));
        }
        let to = message.to;
        if self.node.lost_to().is_some() || !self.links.send_snapshot(message, reading) {
            self.step(Input::SnapshotSent { to, arrived: false });
        }
    }

    /// Ends a turn: lets the node form entries and readies, publishes figures, carries out what the node wants.
    fn turn(&mut self) -> Result<(), FatalError> {
        self.node.turn(self.clock.monotonic(), self.clock.wall_us());
        self.publish_rejoin();
        self.note_divergence()?;
        self.underway.committed(self.node.committed_parcel(), self.status.commits());
        if self.publish() {
            self.out(Outlet::StatusChanged);
        }
        self.note_members()?;
        while let Some(output) = self.node.poll() {
            self.carry_out(output)?;
        }
        self.outbound.flush()
    }

    /// Says what a node waits for that has lost its log.
    fn publish_rejoin(&self) {
        if !self.node.is_rejoining() && !self.status.is_rejoining() {
            return;
        }
        let waits_for = self.node.rejoin_waits_for();
        if self.status.set_waiting(&waits_for) && !waits_for.is_empty() {
            tracing::warn!("{waits_for}");
        }
    }

    /// Publishes figures; answers whether somebody may have waited for the change.
    fn publish(&self) -> bool {
        let (node, status) = (&self.node, &self.status);
        let changed = node.role() != status.role()
            || node.leader_id() != status.leader_id()
            || node.is_sole_leader() != status.sole_voter();
        assert!(node.term() >= status.term(), "the published term never falls");
        assert!(
            node.commit_index() >= status.commit_index(),
            "the published commit index never falls"
        );
        status.set_role(node.role());
        status.set_leader_id(node.leader_id());
        if node.leader_id() != 0 {
            status.set_last_leader_id(node.leader_id());
        }
        status.set_term(node.term());
        status.set_commit_index(node.commit_index());
        // The snapshot of a repair is needed although the log is past it.
        self.links.has_come_to(if node.lost_to().is_some() { 0 } else { node.commit_index() });
        status.set_last_index(node.last_index());
        status.set_snapshot_index(node.snapshot_index());
        status.set_snapshot_bytes(node.snapshot_bytes());
        status.set_log_bytes(node.log_bytes());
        status.set_checked_index(node.checked_index());
        status.set_saving(node.is_taking_snapshot());
        status.set_sole_voter(node.is_sole_leader());
        status.set_rejoining(node.is_rejoining());
        if let Some(level) = node.level().filter(|level| *level != status.level()) {
            status.set_level(level);
            self.links.set_level(level);
        }
        status.set_lease(node.lease_until());
        let now = self.clock.monotonic();
        status.set_time(now, node.log_time_us(now), node.wall_offset());
        if changed && node.role() == Role::Leader {
            tracing::info!("node {} leads in term {}", self.meta.node_id, node.term());
        }
        changed
    }

    fn carry_out(&mut self, output: Output) -> Result<(), FatalError> {
        match output {
            Output::Persist { number, entries, hard_state, vital } => {
                self.log.ask(LogRequest::Append { number, entries, hard_state, vital })?;
            }
            Output::Hint { number, hard_state } => self.log.hold_hint(number, hard_state),
            Output::Discard { received } => self.log.ask(LogRequest::Discard { received })?,
            Output::Install { number, meta, received, hard_state } => {
                self.outbound.end_replay();
                self.log.ask(LogRequest::Install { number, meta, received, hard_state })?;
            }
            Output::Send { message, word } => {
                self.links.send(message.to, &PeerFrame::of_raft(message, word, &self.clock));
            }
            // On a slow link, copies of proposals that are still queued would delay the new ones.
            Output::Forward { to, is_repeat: true, .. } if self.links.has_queued_ops(to) => {}
            Output::Forward { to, ops, .. } => self.forward(to, ops),
            Output::SendSnapshot { message } => {
                let to = message.to;
                self.announced.insert(to, message);
                self.log.ask(LogRequest::LoadSnapshot { to })?;
            }
            Output::ReadEntries { range } => self.log.ask(LogRequest::ReadEntries { range })?,
            Output::Apply { entries } => {
                self.links.learn(self.node.incarnations()); // these entries may have raised them
                self.out(Outlet::Apply { entries });
            }
            Output::ReadIndex { round, index } => self.out(Outlet::ReadIndex { round, index }),
            Output::TakeSnapshot => {
                let (pieces, received) = mpsc::channel(PIECES_MAX);
                self.pieces = Some(received);
                self.out(Outlet::TakeSnapshot { pieces });
            }
            Output::AbandonSnapshot => self.pieces = None,
            Output::SaveSnapshot { meta, compact_to } => {
                if let Some(pieces) = self.pieces.take() {
                    self.log.ask(LogRequest::SaveSnapshot { meta, pieces, compact_to })?;
                }
            }
            Output::ChangeRefused { ticket, why } => self.refuse_change(ticket, &why),
            Output::Tell { to, report } => self.send_report(to, report),
            Output::ReplaceSnapshots { meta, received } => {
                self.log.ask(LogRequest::ReplaceSnapshots { meta, received })?;
            }
            Output::Replayed => self.out(Outlet::Replayed),
            Output::AskRejoin => {
                let frame = PeerFrame { rejoins: self.meta.incarnation, ..PeerFrame::default() };
                self.links.send_all(&frame);
            }
            Output::TellRejoin { to, word } => {
                self.links.send(to, &PeerFrame { rejoin_word: Some(word), ..PeerFrame::default() });
            }
            Output::Rejoined => {
                tracing::info!("all data is back from the other nodes: this node votes again");
                self.meta.rejoin = Rejoin::Needless;
                self.save_meta(true)?;
            }
            Output::LogLost(lost) => return self.lose_log(lost),
            Output::RepeatedDivergence(error) => {
                return self.stop_after_saving_meta(FatalError::Diverged(error));
            }
            Output::Fatal(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Sends ops in frames of a bounded size, in order.
    fn forward(&self, to: u64, ops: Vec<Bytes>) {
        let mut ops = ops.into_iter().peekable();
        while ops.peek().is_some() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            let fits =
                |op: &Bytes, bytes: usize| bytes == 0 || bytes + op.len() <= FORWARD_BYTES_MAX;
            while let Some(op) = ops.next_if(|op| fits(op, bytes)) {
                bytes += op.len();
                batch.push(op);
            }
            self.links.send(to, &PeerFrame { ops: batch, ..PeerFrame::default() });
        }
    }

    fn out(&mut self, message: Outlet) {
        self.outbound.push(message);
    }
}
