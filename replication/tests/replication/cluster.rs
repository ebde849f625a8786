//! Randomized tests of three nodes without I/O.
//!
//! The seeded network loses, duplicates, delays and reorders messages. Disks complete requests
//! late, are sometimes full, and lose unfinished requests in a crash. Entries are applied with a
//! delay, several inputs can arrive between flushes, and leaders transfer leadership. Each seed
//! runs thousands of steps without an async runtime, so bugs in `Node` itself show up here first.

mod disk;
mod follower;
mod lagging;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use disk::ModelDisk;
use steadfast_base::entry::{self, BatchPart};
use steadfast_base::stamp::{Stamp, UnixMillis};
use steadfast_replication::membership::Membership;
use steadfast_replication::node::io::{Input, Output};
use steadfast_replication::node::{InitialState, Node, NodeConfig};
use steadfast_replication::types::{
    CommittedEntry, EntryRange, HardState, LogEntry, Role, SnapshotMeta,
};
use steadfast_replication::wire;

use crate::harness::{TestStateMachine, node_config};

const VOTERS: [u64; 3] = [1, 2, 3];
const STEPS: u64 = 6000;
/// The eraftpb message type `MsgAppend`.
const APPEND: i32 = 3;
const APPEND_RESPONSE: i32 = 4;

/// A seeded random number generator.
struct SplitMix64(u64);

impl SplitMix64 {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (z ^ (z >> 31)) % end
    }
}

/// A queued disk request. Requests complete in order, and a crash drops the pending ones.
enum DiskRequest {
    Append(u64, Vec<LogEntry>, Option<HardState>),
    Install(u64, SnapshotMeta, u64, Option<HardState>),
    Save(SnapshotMeta, Vec<Bytes>, u64),
    Read(EntryRange),
}

/// Work queued for the event loop.
enum ApplyTask {
    Entries(Vec<CommittedEntry>),
    Restore(Vec<Bytes>),
    Snapshot,
}

struct NodeProcess {
    node: Node,
    machine: TestStateMachine,
    requests: VecDeque<DiskRequest>,
    to_apply: VecDeque<ApplyTask>,
    /// The encoded state of the snapshot that is being saved.
    encoded: Option<Vec<Bytes>>,
    incarnation: u64,
    submitted: u64,
    read_indexes: Vec<(u64, u64)>,
    round: u64,
    /// Whether inputs were stepped since the last flush.
    needs_flush: bool,
    /// Whether the disk is full.
    disk_full: bool,
    /// The lease and the commit index as published by the last flush.
    published: (Option<Duration>, u64),
}

struct TestCluster {
    rng: SplitMix64,
    /// If set, only node 1 crashes, and its wall clock is one hour fast.
    fast_clock: bool,
    /// The offset of log time from real time, measured at the first stamp.
    log_time: Option<u64>,
    now: u64,
    disks: BTreeMap<u64, ModelDisk>,
    incarnations: BTreeMap<u64, u64>,
    processes: BTreeMap<u64, NodeProcess>,
    /// The snapshot states that were sent, indexed by transfer number.
    sent: Vec<Vec<Bytes>>,
    /// Inputs in flight, each with its receiver.
    network: Vec<(u64, Input)>,
    /// Each log entry as first applied by any node.
    log: BTreeMap<u64, (u64, Bytes)>,
    leaders: BTreeMap<u64, BTreeSet<u64>>,
    /// The proposals that were acknowledged. They must never be lost.
    acknowledged: BTreeSet<(u64, u64, u64)>,
    crashes: u64,
    installs: u64,
    /// The maximum bytes of log that each node may hold in memory. Other entries are read from disk
    /// and counted in `reads`.
    held_bytes: u64,
    reads: u64,
    log_grows: bool,
    /// Append messages to this node are lost. Other messages are delivered.
    starved: Option<u64>,
    /// If set, the sender of a snapshot gets neither the result of the transfer nor the response to it.
    has_silent_transfers: bool,
    /// The node whose responses to appends are lost until it gets an append.
    muted: Option<u64>,
}

impl TestCluster {
    fn new(seed: u64) -> Self {
        Self::with_memory_limit(seed, u64::MAX)
    }

    fn with_memory_limit(seed: u64, held_bytes: u64) -> Self {
        let mut cluster = Self {
            rng: SplitMix64(seed),
            fast_clock: seed % 4 == 1,
            log_time: None,
            now: 1000,
            disks: VOTERS.into_iter().map(|id| (id, ModelDisk::default())).collect(),
            incarnations: BTreeMap::new(),
            processes: BTreeMap::new(),
            sent: Vec::new(),
            network: Vec::new(),
            log: BTreeMap::new(),
            leaders: BTreeMap::new(),
            acknowledged: BTreeSet::new(),
            crashes: 0,
            installs: 0,
            held_bytes,
            reads: 0,
            log_grows: false,
            starved: None,
            has_silent_transfers: false,
            muted: None,
        };
        VOTERS.into_iter().for_each(|id| cluster.start(id));
        cluster
    }

    fn start(&mut self, id: u64) {
        let disk = self.disks.get(&id).expect("node should have a disk").clone();
        let incarnation = self.incarnations.entry(id).and_modify(|count| *count += 1).or_insert(1);
        let config = NodeConfig {
            seed: id * 1000 + *incarnation,
            held_bytes: self.held_bytes,
            snapshot_log_grows: self.log_grows,
            ..node_config(id)
        };
        let (snapshot, chunks) = disk.snapshot.unzip();
        let membership = Membership::with_voters(&VOTERS);
        let start = InitialState {
            incarnation: *incarnation,
            hard_state: disk.hard_state,
            membership,
            snapshot,
            entries: disk.entries,
            ..InitialState::default()
        };
        let process = NodeProcess {
            node: Node::new(config, start).expect("node should start from its disk"),
            machine: TestStateMachine::default(),
            requests: VecDeque::new(),
            to_apply: chunks.map(ApplyTask::Restore).into_iter().collect(),
            encoded: None,
            incarnation: *incarnation,
            submitted: 0,
            read_indexes: Vec::new(),
            round: 0,
            needs_flush: false,
            disk_full: false,
            published: (None, 0),
        };
        self.processes.insert(id, process);
    }

    fn input(&mut self, id: u64, input: Input) {
        let (now, wall) = (Duration::from_millis(self.now), self.wall(id));
        let Some(process) = self.processes.get_mut(&id) else { return };
        process.node.step(now, wall, input);
        process.needs_flush = true;
        if self.rng.below(3) > 0 {
            self.flush(id);
        }
    }

    fn flush(&mut self, id: u64) {
        let (now, wall) = (Duration::from_millis(self.now), self.wall(id));
        let Some(process) = self.processes.get_mut(&id).filter(|process| process.needs_flush)
        else {
            return;
        };
        process.needs_flush = false;
        process.node.flush(now, wall);
        process.published = (process.node.lease_until(), process.node.raft().commit_index());
        self.handle_outputs(id);
    }

    fn wall(&self, id: u64) -> u64 {
        1000 * (self.now + if self.fast_clock && id == 1 { 3_600_000 } else { 0 })
    }

    /// Checks the stamp of a newly applied entry. Log time must advance at the same rate as real
    /// time across leader changes, because at least one member always knows the current log time.
    fn check_stamp(&mut self, payload: &[u8]) {
        let Ok((stamp, _)) = entry::decode_entry(payload) else { return };
        let ahead = stamp.time.0.saturating_sub(self.now);
        let first = *self.log_time.get_or_insert(ahead);
        assert!(
            // the first entry may have been applied late
            !self.fast_clock || ahead <= first + STEPS,
            "log time jumped by {} ms",
            ahead - first
        );
    }

    /// Makes the disk of a node full, or frees space on it.
    fn set_full(&mut self, id: u64, full: bool) {
        if let Some(process) =
            self.processes.get_mut(&id).filter(|process| process.disk_full != full)
        {
            process.disk_full = full;
            self.input(id, Input::NoSpace(full));
        }
    }

    /// Records the node if it is a leader, and checks that its term has no other leader.
    fn check_one_leader_per_term(&mut self, id: u64) {
        let Some(process) = self.processes.get(&id) else { return };
        if process.node.raft().role() == Role::Leader {
            let term_leaders = self.leaders.entry(process.node.raft().term()).or_default();
            term_leaders.insert(id);
            assert_eq!(term_leaders.len(), 1, "two leaders in term {}", process.node.raft().term());
        }
    }

    fn handle_outputs(&mut self, id: u64) {
        self.check_one_leader_per_term(id);
        let Some(process) = self.processes.get_mut(&id) else { return };
        while let Some(output) = process.node.poll() {
            match output {
                Output::Persist { number, entries, hard_state, .. } => {
                    process.requests.push_back(DiskRequest::Append(number, entries, hard_state));
                }
                Output::CommitHint { number, hard_state } => {
                    process.requests.push_back(DiskRequest::Append(
                        number,
                        vec![],
                        Some(hard_state),
                    ));
                }
                Output::Install { number, meta, received, hard_state } => {
                    process
                        .requests
                        .push_back(DiskRequest::Install(number, meta, received, hard_state));
                }
                Output::DiscardSnapshot { received } => self.sent[received as usize].clear(),
                Output::SaveSnapshot { meta, compact_to } => {
                    let chunks = process.encoded.take().expect("the state should be encoded");
                    process.requests.push_back(DiskRequest::Save(meta, chunks, compact_to));
                }
                Output::Send { message, time_sample } => {
                    assert_eq!(message.from, id, "a message should name its real sender");
                    self.network.push((message.to, Input::Peer { message, time_sample }));
                }
                Output::Forward { to, ops, .. } => {
                    self.network.push((to, Input::Forwarded { from: id, ops }));
                }
                Output::SendSnapshot { mut message } => {
                    let stored = self.disks.get(&id).and_then(|disk| disk.snapshot.clone());
                    let (meta, chunks) = stored.expect("Raft should send only a saved snapshot");
                    let metadata = wire::SnapshotMetadata::from_meta(&meta);
                    let snapshot_message =
                        message.snapshot.as_mut().expect("the message should contain a snapshot");
                    snapshot_message.metadata = Some(metadata);
                    let (to, received) = (message.to, self.sent.len() as u64);
                    self.sent.push(chunks);
                    self.network.push((to, Input::SnapshotReceived { message, meta, received }));
                }
                Output::ReadEntries { range } => {
                    process.requests.push_back(DiskRequest::Read(range));
                }
                Output::Apply { entries } => {
                    process.to_apply.push_back(ApplyTask::Entries(entries));
                }
                Output::ReadIndex { round, index } => process.read_indexes.push((round, index)),
                Output::TakeSnapshot => process.to_apply.push_back(ApplyTask::Snapshot),
                Output::SendProgressReport(_) => {} // these tests have no clients
                Output::AbandonSnapshot => process.encoded = None,
                Output::ChangeRejected { ticket, error } => {
                    panic!("unexpected rejection of ticket {ticket}: {error}")
                }
                Output::SendStateReport { .. }
                | Output::SendHoldReport(_)
                | Output::ReplaceSnapshots { .. }
                | Output::Replayed
                | Output::SendRejoinRequest
                | Output::SendRejoinReply { .. }
                | Output::Rejoined => {
                    unreachable!("these tests neither compare states nor lose logs")
                }
                Output::RepeatedDivergence(_) | Output::LogLost(_) | Output::Fatal(_) => {
                    panic!("node {id}: {output:?}")
                }
            }
        }
    }

    /// Completes the oldest disk request of a node.
    fn finish_request(&mut self, id: u64) {
        let Some(process) = self.processes.get_mut(&id) else { return };
        let writes = |request: &DiskRequest| {
            !matches!(request, DiskRequest::Save(..) | DiskRequest::Read(_))
        };
        if process.disk_full && process.requests.front().is_some_and(writes) {
            return;
        }
        let failed = process.disk_full || self.starved.is_none() && self.rng.below(10) == 0;
        let Some(request) = process.requests.pop_front() else { return };
        let disk = self.disks.get_mut(&id).expect("node should have a disk");
        match request {
            DiskRequest::Append(number, entries, hard_state) => {
                disk.append(entries, hard_state);
                self.input(id, Input::Persisted { number });
            }
            DiskRequest::Install(number, meta, received, hard_state) => {
                let chunks = self.sent[received as usize].clone();
                disk.install((meta, chunks.clone()), hard_state);
                self.installs += 1;
                process.to_apply.push_back(ApplyTask::Restore(chunks));
                self.input(id, Input::Persisted { number });
            }
            DiskRequest::Save(..) if failed => self.input(id, Input::SnapshotFailed),
            DiskRequest::Save(meta, chunks, compact_to) => {
                let compacted_to = disk.save(meta.clone(), chunks, compact_to);
                self.input(id, Input::SnapshotSaved { meta, compacted_to });
            }
            DiskRequest::Read(range) => {
                let (first, entries) = (range.first, disk.read(&range));
                self.reads += 1;
                self.input(id, Input::EntriesRead { first, entries });
            }
        }
    }

    /// Runs a few apply tasks of a node, and usually reports the applied index afterwards.
    fn apply(&mut self, id: u64) {
        for _ in 0..=self.rng.below(3) {
            self.run_apply_task(id);
        }
        if self.rng.below(4) == 0 {
            return; // simulates a slow iteration, in which other inputs arrive before the report
        }
        let Some(process) = self.processes.get(&id) else { return };
        let local =
            process.machine.gateways.get(&id).filter(|(inc, _)| *inc == process.incarnation);
        let (applied_sequence, registered) =
            (local.map_or(0, |(_, applied)| *applied), local.is_some());
        for number in 1..=applied_sequence {
            self.acknowledged.insert((id, process.incarnation, number));
        }
        let index = process.machine.index;
        self.input(id, Input::Applied { index, applied_sequence, registered });
    }

    fn run_apply_task(&mut self, id: u64) {
        let Some(process) = self.processes.get_mut(&id) else { return };
        let Some(task) = process.to_apply.pop_front() else { return };
        let mut new_payloads = Vec::new();
        match task {
            ApplyTask::Entries(entries) => {
                for entry in entries {
                    process.machine.apply(entry.index, &entry.payload);
                    if !self.log.contains_key(&entry.index) {
                        new_payloads.push(entry.payload.clone());
                    }
                    let seen = (entry.term, entry.payload.clone());
                    let known = self.log.entry(entry.index).or_insert_with(|| seen.clone());
                    assert_eq!(*known, seen, "node {id}: logs differ at index {}", entry.index);
                }
            }
            ApplyTask::Restore(chunks) => {
                process.machine = TestStateMachine::decode(&chunks);
                let gateways = process.machine.gateways.iter();
                let gateways =
                    gateways.map(|(node, (inc, applied))| (*node, *inc, *applied)).collect();
                let index = process.machine.index;
                self.input(
                    id,
                    Input::Restored { index, stamp: Stamp::default(), level: 1, gateways },
                );
            }
            ApplyTask::Snapshot => {
                process.encoded = Some(vec![process.machine.encode()]);
                let index = process.machine.index;
                self.input(id, Input::SnapshotStarted { index });
            }
        }
        new_payloads.iter().for_each(|payload| self.check_stamp(payload));
    }

    fn submit(&mut self, id: u64) {
        let Some(process) = self.processes.get_mut(&id) else { return };
        process.submitted += 1;
        let (sequence, incarnation) = (process.submitted, process.incarnation);
        let mut batch = Vec::new();
        let value = [b'x'; 60];
        entry::push_command(&mut batch, 1, UnixMillis(u64::MAX), 0, &[b"SET", b"k", &value]);
        let op = entry::encode_proposal(id, incarnation, sequence, BatchPart::Whole, &batch);
        self.input(id, Input::Proposal { sequence, op: op.into() });
    }

    /// Starts a read. Returns the node id, the round, and the highest index applied on any node,
    /// which the read index must cover.
    fn read(&mut self, id: u64) -> Option<(u64, u64, u64)> {
        let applied = self.processes.values().map(|process| process.machine.index).max()?;
        let process = self.processes.get_mut(&id)?;
        process.round += 1;
        let round = process.round;
        self.input(id, Input::Read { round });
        Some((id, round, applied))
    }

    /// Checks that the commit index of each node with a valid lease covers everything applied on
    /// any node. Returns the number of valid leases.
    fn check_leases(&self, seed: u64) -> u64 {
        let now = Duration::from_millis(self.now);
        let applied = self.processes.values().map(|process| process.machine.index).max();
        let mut holding = 0;
        for (id, process) in &self.processes {
            let (until, index) = process.published;
            if until.is_some_and(|until| now < until) {
                assert!(
                    Some(index) >= applied,
                    "seed {seed}: node {id} holds a lease but is stale"
                );
                holding += 1;
            }
        }
        holding
    }

    fn deliver(&mut self, lossy: bool) {
        if self.network.is_empty() {
            return;
        }
        let at = self.rng.below(self.network.len().min(40) as u64) as usize;
        let (to, input) = self.network.swap_remove(at);
        let roll = self.rng.below(100);
        let lost = lossy && roll < 6;
        let duplicate = match &input {
            Input::Peer { message, time_sample } => {
                Some(Input::Peer { message: message.clone(), time_sample: *time_sample })
            }
            Input::Forwarded { from, ops } => {
                Some(Input::Forwarded { from: *from, ops: ops.clone() })
            }
            _ => None,
        };
        self.network.extend(duplicate.filter(|_| (6..10).contains(&roll)).map(|input| (to, input)));
        self.arrive(to, input, lost);
    }

    /// Delivers or drops an input. The sender of a snapshot is notified of the outcome.
    fn arrive(&mut self, to: u64, input: Input, lost: bool) {
        let sender = match &input {
            Input::SnapshotReceived { message, .. } => Some(message.from),
            _ => None,
        };
        let is_append = matches!(&input, Input::Peer { message, .. } if message.msg_type == APPEND);
        let starves = is_append && self.starved == Some(to);
        self.muted.take_if(|muted| is_append && *muted == to);
        let is_muted = matches!(&input, Input::Peer { message, .. }
            if message.msg_type == APPEND_RESPONSE && self.muted == Some(message.from));
        if !lost && !starves && !is_muted {
            self.input(to, input);
        }
        if sender.is_some() && self.has_silent_transfers {
            self.muted = Some(to);
        } else if let Some(sender) = sender {
            self.input(sender, Input::SnapshotSent { to, arrived: !lost });
        }
    }

    /// Lets every node make progress, with a tick every twenty rounds.
    fn round(&mut self, round: u64) {
        self.now += 1;
        if round.is_multiple_of(20) {
            VOTERS.into_iter().for_each(|id| self.input(id, Input::Tick));
        }
        for _ in 0..self.network.len() {
            self.deliver(false);
        }
        for id in VOTERS {
            self.finish_request(id);
            self.apply(id);
            self.flush(id);
        }
    }

    fn leader(&self) -> Option<u64> {
        let leads = |(id, process): (&u64, &NodeProcess)| {
            (process.node.raft().role() == Role::Leader)
                .then_some((process.node.raft().term(), *id))
        };
        self.processes.iter().filter_map(leads).max().map(|(_, id)| id)
    }

    fn crash(&mut self, id: u64) {
        self.crashes += 1;
        self.processes.remove(&id);
        let (lost, rest) =
            std::mem::take(&mut self.network).into_iter().partition(|(to, _)| *to == id);
        self.network = rest;
        let lost: Vec<(u64, Input)> = lost;
        lost.into_iter().for_each(|(to, input)| self.arrive(to, input, true));
        self.start(id);
    }
}

/// Runs one seed. Returns (entries applied, crashes, snapshots installed, steps under a lease, log
/// reads).
fn run_seed(seed: u64) -> (u64, u64, u64, u64, u64) {
    let held_bytes = if seed.is_multiple_of(2) { u64::MAX } else { 500 };
    let mut cluster = TestCluster::with_memory_limit(seed, held_bytes);
    let mut reads: Vec<(u64, u64, u64)> = Vec::new();
    let mut leased = 0;
    let (crash_rate, slow_disk, slow_apply) =
        (cluster.rng.below(4), 1 + cluster.rng.below(4), 1 + cluster.rng.below(4));
    for step in 0..STEPS {
        cluster.now += 1;
        let calm = step > STEPS * 2 / 3;
        let id = 1 + cluster.rng.below(3);
        match cluster.rng.below(100) {
            0..45 => cluster.deliver(!calm),
            45..55 => cluster.input(id, Input::Tick),
            55..72 if cluster.rng.below(slow_disk) == 0 || calm => cluster.finish_request(id),
            72..89 if cluster.rng.below(slow_apply) == 0 || calm => cluster.apply(id),
            89..95 if !calm => cluster.submit(id),
            95..98 => {
                let busy = reads.iter().any(|(node_id, _, _)| *node_id == id);
                reads.extend(if busy { None } else { cluster.read(id) });
            }
            98 if !calm && cluster.rng.below(10) < crash_rate => {
                let id = if cluster.fast_clock { 1 } else { id };
                cluster.crash(id);
                reads.retain(|(node_id, _, _)| *node_id != id);
            }
            99 if !calm => match cluster.rng.below(6) {
                0..3 => cluster.set_full(id, cluster.rng.0.is_multiple_of(4)),
                3 => cluster.input(id, Input::TransferLeadership { to: None }),
                _ => {}
            },
            _ => {}
        }
        if cluster.rng.below(4) == 0 {
            cluster.flush(id);
        }
        leased += cluster.check_leases(seed);
        reads.retain(|(node_id, round, applied)| {
            let read_indexes =
                &cluster.processes.get(node_id).expect("node should be running").read_indexes;
            let answer = read_indexes.iter().find(|(known, _)| known == round);
            if let Some((_, index)) = answer {
                assert!(index >= applied, "seed {seed}: stale read on node {node_id}");
            }
            answer.is_none()
        });
    }
    VOTERS.into_iter().for_each(|id| cluster.set_full(id, false));
    settle(seed, &mut cluster);
    (cluster.log.len() as u64, cluster.crashes, cluster.installs, leased, cluster.reads)
}

/// Runs without faults until all nodes have applied all proposals. Checks that each was applied
/// once and that no acknowledged proposal was lost.
fn settle(seed: u64, cluster: &mut TestCluster) {
    for round in 0.. {
        assert!(round < 20_000, "seed {seed}: the nodes did not converge");
        cluster.round(round);
        let processes: Vec<&NodeProcess> = cluster.processes.values().collect();
        let settled = processes.iter().zip(VOTERS).all(|(process, id)| {
            let local = (process.incarnation, process.submitted);
            process.machine.gateways.get(&id) == Some(&local)
        });
        if settled && processes.windows(2).all(|pair| pair[0].machine == pair[1].machine) {
            break;
        }
    }
    let machine = &cluster.processes.values().next().expect("there should be three nodes").machine;
    let applied: BTreeSet<_> =
        machine.applied.iter().map(|(node, inc, number, _)| (*node, *inc, *number)).collect();
    assert_eq!(applied.len(), machine.applied.len(), "seed {seed}: a proposal was applied twice");
    let lost: Vec<_> = cluster.acknowledged.difference(&applied).collect();
    assert!(lost.is_empty(), "seed {seed}: acknowledged proposals were lost: {lost:?}");
    assert_eq!(machine.bootstraps, 1, "seed {seed}");
}

/// Checks over many seeds that there is one leader per term and one log, that every acknowledged
/// proposal is applied once, that no read is stale, and that all nodes converge. The totals confirm
/// that the seeds exercised these cases.
#[test]
fn three_nodes_agree_under_random_faults() {
    run_seeds(100);
}

#[test]
#[ignore = "long"]
fn long_three_nodes_agree_under_random_faults() {
    run_seeds(600);
}

fn run_seeds(count: u64) {
    let (mut entries, mut crashes, mut installs, mut leased, mut reads) = (0, 0, 0, 0, 0);
    for seed in 0..count {
        let seen = run_seed(seed);
        entries += seen.0;
        crashes += seen.1;
        installs += seen.2;
        leased += seen.3;
        reads += seen.4;
    }
    assert!(
        entries > count * 10 / 3 && crashes > count / 6 && installs > count / 60,
        "{entries} {crashes} {installs}"
    );
    assert!(reads > count / 6, "{reads}");
    assert!(leased > count * STEPS / 4, "{leased}");
}

/// The disks of both followers stall for many election timeouts. Nothing is committed, and the
/// leader keeps its role.
#[test]
fn stalled_follower_disks_cause_no_election() {
    for seed in 0..20 {
        let mut cluster = TestCluster::new(seed);
        settle(seed, &mut cluster);
        let leader = cluster.leader().expect("there should be a leader");
        let term = cluster.processes[&leader].node.raft().term();
        let followers = || VOTERS.into_iter().filter(|id| *id != leader);
        for id in followers() {
            cluster.processes.get_mut(&id).expect("node should be running").disk_full = true;
        }
        cluster.submit(leader);
        // more heartbeats than the limit on pending readies
        let rounds = if seed == 0 { 200_000 } else { 3000 };
        for round in 0..rounds {
            cluster.round(round);
        }
        let waits = |id| {
            cluster.processes[&id].requests.iter().any(|r| matches!(r, DiskRequest::Append(..)))
        };
        assert!(followers().all(waits), "seed {seed}: the followers have no pending appends");
        let now = (cluster.leader(), cluster.processes[&leader].node.raft().term());
        assert_eq!(now, (Some(leader), term), "seed {seed}");
    }
}

/// A node whose disk was already full before it became leader steps down as soon as a write blocks,
/// because the other nodes still have space.
#[test]
fn leader_with_full_disk_steps_down() {
    let mut cluster = TestCluster::new(7);
    settle(7, &mut cluster);
    let before = cluster.leader().expect("there should be a leader");
    cluster.input(if before == 1 { 2 } else { 1 }, Input::NoSpace(true));
    cluster.input(before, Input::TransferLeadership { to: None });
    let mut rounds = 0..20_000;
    let full = loop {
        cluster.round(rounds.next().expect("leadership should be transferred"));
        if let Some(leader) = cluster.leader().filter(|leader| *leader != before) {
            break leader;
        }
    };
    cluster.processes.get_mut(&full).expect("node should be running").disk_full = true;
    cluster.submit(before);
    while cluster.leader() == Some(full) {
        cluster.round(rounds.next().expect("the leader should step down"));
    }
    cluster.set_full(full, false);
    settle(7, &mut cluster);
}
