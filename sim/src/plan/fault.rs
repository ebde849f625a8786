//! Describes a fault: what breaks, when, and for how long. Times are in simulated milliseconds. A
//! fault can be triggered by an event instead of at a fixed time, so that it still fires at the
//! right moment when other faults are removed from the plan.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ports::disk::{DiskCorruption, FileFilter, IoKind, IoPhase, RestoreMode};
use crate::ports::net::StreamScope;

/// A fault with its trigger and duration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedFault {
    /// Identifies the fault in the trace, and selects its random stream.
    pub number: u32,
    /// The shard in which the fault happens. Its nodes, its leader and its Raft messages are the
    /// only ones that `when` and `fault` refer to.
    #[serde(default, skip_serializing_if = "super::is_zero")]
    pub shard: usize,
    /// When the fault begins.
    pub when: Trigger,
    /// How long the fault lasts. For a fault that stops a process, this is the delay until the
    /// restart.
    #[serde(default)]
    pub duration_ms: u64,
    /// The fault to inject.
    pub fault: Fault,
}

/// The condition that starts a fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trigger {
    /// At this time, in milliseconds.
    At(u64),
    /// At the nth leader election of the run.
    LeaderElected(u64),
    /// When the nth Raft message of a type is sent.
    Message {
        /// The message type, such as `MsgAppend`.
        kind: String,
        /// Which occurrence fires the trigger, counted from 1.
        nth: u64,
    },
    /// At a disk operation of a node. The process is stopped at exactly that operation.
    Io {
        /// The node id.
        node: u64,
        /// The kind of operation. `None` matches any operation that modifies the disk.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        kind: Option<IoKind>,
        /// Only operations on these files are counted.
        #[serde(default)]
        files: FileClass,
        /// Which occurrence fires the trigger, counted from the start of the run or from the node's
        /// previous I/O trigger.
        nth: u64,
        /// The point within the operation.
        moment: IoPhase,
    },
    /// When a step of a move has taken effect for the nth time, in any shard.
    Move {
        /// The step.
        step: MoveStep,
        /// Which occurrence fires the trigger, counted from 1.
        nth: u64,
    },
    /// A fixed time after another fault began.
    After {
        /// The number of the other fault.
        fault: u32,
        /// The delay in milliseconds.
        ms: u64,
    },
}

/// A step in the move of a batch of slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MoveStep {
    /// The source stops serving the slots.
    Freeze,
    /// The target stores a part of the batch.
    Stage,
    /// The source gives the slots away.
    Commit,
    /// The source takes the slots back.
    Abort,
    /// The target serves the slots.
    Activate,
    /// The target deletes its copy of an aborted batch.
    Discard,
    /// The source deletes the batch.
    Finish,
}

/// A class of files in a data directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FileClass {
    /// All files.
    #[default]
    Any,
    /// Log segments.
    Segments,
    /// Snapshots, including those that are still being written.
    Snapshots,
    /// The node's identity file.
    Identity,
}

impl FileClass {
    /// Converts the class to the simulated disk's file filter.
    pub fn to_filter(self) -> FileFilter {
        match self {
            Self::Any => FileFilter::Any,
            Self::Segments => FileFilter::Segments,
            Self::Snapshots => FileFilter::Snapshots,
            Self::Identity => FileFilter::Identity,
        }
    }
}

/// The node that a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Target {
    /// The node with this id.
    Node(u64),
    /// The node that is the leader when the fault begins, or the first node if no leader has been
    /// elected yet.
    Leader,
    /// The node after the leader in id order, wrapping around.
    Follower,
    /// The node that caused the trigger to fire.
    Cause,
}

/// The direction of the traffic that a partition blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CutDirection {
    /// Both directions.
    Both,
    /// Traffic from the node.
    Out,
    /// Traffic to the node.
    In,
}

/// The hosts from which a node is cut off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CutFrom {
    /// All other nodes of the node's Raft group.
    Peers,
    /// All clients.
    Clients,
    /// All other nodes, also those of other shards, and all clients.
    All,
    /// One node.
    Node(u64),
    /// All nodes of another shard.
    Shard(usize),
}

/// A disk operation that fails once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskError {
    /// A sync fails. The data is not durable, but the next sync reports success.
    Sync,
    /// A write fails after this percentage of its bytes.
    Write(u64),
    /// A read fails.
    Read,
    /// Opening a file fails with `EACCES`.
    Denied,
    /// Opening a file fails with `EMFILE`.
    TooManyFiles,
}

/// An impairment of a node's TCP streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Impairment {
    /// Data is read and written in chunks of at most this many bytes.
    Split(u64),
    /// Incoming data is held for this many milliseconds and then delivered together.
    Coalesce(u64),
    /// Reads are limited to this many bytes per second.
    Rate(u64),
    /// Incoming data has an exponentially distributed delay with this mean, in milliseconds.
    ExponentialDelay(u64),
    /// Incoming data is delayed by this many milliseconds. In 1% of cases the delay is 50 times
    /// longer.
    BimodalDelay(u64),
    /// Nothing is read.
    Stalled,
    /// Nothing is read or sent, and neither side gets an error.
    Silent,
    /// Each stream is reset after at most this many bytes.
    Reset(u64),
}

/// A membership change. A simulated operator retries it until it takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PlannedMemberChange {
    /// Adds this node.
    Add(u64),
    /// Adds this node as a learner that is never promoted.
    AddLearner(u64),
    /// Removes this node.
    Remove(u64),
    /// Replaces one node with another.
    Replace {
        /// The node to remove.
        old: u64,
        /// The node to add.
        new: u64,
    },
    /// Raises the semantics level to that of the next release.
    FinalizeUpgrade,
}

impl PlannedMemberChange {
    /// Returns the node that the change adds, and the node that it removes.
    pub const fn added_and_removed(self) -> (Option<u64>, Option<u64>) {
        match self {
            Self::Add(id) | Self::AddLearner(id) => (Some(id), None),
            Self::Remove(id) => (None, Some(id)),
            Self::Replace { old, new } => (Some(new), Some(old)),
            Self::FinalizeUpgrade => (None, None),
        }
    }
}

/// A request that kills the nodes that apply it, as one does that exhausts their memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Poison {
    /// The nodes that always die in the request.
    pub nodes: Vec<u64>,
    /// The nodes that finish the request once, are killed, and die in it from then on.
    pub after_restart: Vec<u64>,
    /// The nodes that are killed once more, just after they have applied the cancellation.
    pub after_cancellation: Vec<u64>,
    /// The number of new requests between the start of the fault and the fatal request.
    pub after_requests: u64,
    /// Whether the fault lasts for the rest of the run, even after healing.
    pub is_permanent: bool,
}

/// A fault that the simulator can inject.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// The process is killed. The page cache and data already written to sockets survive.
    Kill {
        /// The affected node.
        node: Target,
    },
    /// The process is asked to shut down, as by a signal, and restarts some time after it has
    /// exited.
    Shutdown {
        /// The affected node.
        node: Target,
    },
    /// The machine loses power, and may lose unsynced data.
    PowerCut {
        /// The affected node.
        node: Target,
        /// If set, the connections are dropped without notifying the other side.
        silent: bool,
    },
    /// All machines of a Raft group lose power at once, including those whose node is down.
    PowerCutAll,
    /// A node is partitioned from other hosts.
    Cut {
        /// The affected node.
        node: Target,
        /// The direction of the blocked traffic.
        direction: CutDirection,
        /// The hosts on the other side of the partition.
        from: CutFrom,
        /// If set, blocked messages are held and delivered when the fault ends. Otherwise they are
        /// dropped.
        held: bool,
    },
    /// The latency between a node and its peers increases.
    SlowNetwork {
        /// The affected node.
        node: Target,
        /// The maximum latency in milliseconds.
        ms: u64,
    },
    /// The process is paused. Time keeps passing, so its timers may expire during the pause.
    Pause {
        /// The affected node.
        node: Target,
    },
    /// Syncs take longer.
    SlowDisk {
        /// The affected node.
        node: Target,
        /// The additional time per sync in milliseconds.
        ms: u64,
    },
    /// No sync completes until the fault ends.
    HungDisk {
        /// The affected node.
        node: Target,
    },
    /// The node's name lookups take longer. Open connections are not affected.
    SlowLookups {
        /// The affected node.
        node: Target,
        /// The time per lookup in milliseconds.
        ms: u64,
    },
    /// The node's name lookups fail. Open connections are not affected.
    FailingLookups {
        /// The affected node.
        node: Target,
    },
    /// The process has used up its CPU quota, and is paused for a part of every 100 ms.
    Throttle {
        /// The affected node.
        node: Target,
        /// The length of each pause in milliseconds.
        ms: u64,
    },
    /// The node has a different memory limit from its next restart on.
    MemoryLimit {
        /// The affected node.
        node: Target,
        /// The new limit.
        bytes: u64,
    },
    /// One disk operation fails.
    DiskError {
        /// The affected node.
        node: Target,
        /// The operation that fails.
        error: DiskError,
    },
    /// The disk is full or nearly full.
    DiskFull {
        /// The affected node.
        node: Target,
        /// The remaining free space.
        free_bytes: u64,
    },
    /// Data at rest on the disk is corrupted.
    Corruption {
        /// The affected node.
        node: Target,
        /// The kind of corruption.
        kind: DiskCorruption,
        /// The files that may be corrupted.
        files: FileClass,
    },
    /// The machine gets a new, empty disk.
    Wipe {
        /// The affected node.
        node: Target,
    },
    /// All nodes but one restart with empty disks. When the fault ends, they restart with their
    /// original disks.
    EmptyMajority {
        /// The node that keeps its disk.
        node: Target,
    },
    /// The disk is backed up when the fault begins, and restored from that backup when it ends.
    RestoreBackup {
        /// The affected node.
        node: Target,
        /// How the backup is restored.
        #[serde(default)]
        mode: RestoreMode,
    },
    /// A node applies the next entry differently from the others (`crate::check::corruption`).
    Diverge {
        /// The affected node.
        node: Target,
    },
    /// A request kills nodes, which their supervisors restart.
    Poison(Poison),
    /// The TCP streams of a node are impaired.
    Streams {
        /// The affected node.
        node: Target,
        /// The affected streams.
        scope: StreamScope,
        /// The kind of impairment.
        impairment: Impairment,
    },
    /// Many clients connect to a node at once, and most of them misbehave.
    Storm {
        /// The affected node.
        node: Target,
        /// The number of clients.
        clients: u64,
    },
    /// The wall clock jumps.
    ClockJump {
        /// The affected node.
        node: Target,
        /// The size of the jump in milliseconds. Negative values jump backwards.
        ms: i64,
    },
    /// The monotonic and wall clocks of a machine run at a different rate. Timers are not affected.
    ClockRate {
        /// The affected node.
        node: Target,
        /// Microseconds gained per second.
        ppm: i64,
    },
    /// The wall clock stops.
    ClockFrozen {
        /// The affected node.
        node: Target,
    },
    /// The machine is suspended: nothing runs, and its clocks stop.
    Suspend {
        /// The affected node.
        node: Target,
    },
    /// Not a failure: the node switches to a different release at its next restart. The next
    /// release supports one more semantics level than the current one.
    Release {
        /// The affected node.
        node: Target,
        /// Whether to run the next release instead of the current one.
        next: bool,
    },
    /// Not a failure: an operator changes the membership.
    ChangeMembership {
        /// The requested change.
        change: PlannedMemberChange,
    },
}

impl Fault {
    /// Returns the node that the fault affects, or `None` if it affects the whole cluster.
    pub fn target(&self) -> Option<Target> {
        match self {
            Self::PowerCutAll | Self::Poison(_) | Self::ChangeMembership { .. } => None,
            Self::Kill { node }
            | Self::Shutdown { node }
            | Self::PowerCut { node, .. }
            | Self::Cut { node, .. }
            | Self::SlowNetwork { node, .. }
            | Self::Pause { node }
            | Self::SlowDisk { node, .. }
            | Self::HungDisk { node }
            | Self::SlowLookups { node, .. }
            | Self::FailingLookups { node }
            | Self::Throttle { node, .. }
            | Self::MemoryLimit { node, .. }
            | Self::DiskError { node, .. }
            | Self::DiskFull { node, .. }
            | Self::Corruption { node, .. }
            | Self::Wipe { node }
            | Self::EmptyMajority { node }
            | Self::Diverge { node }
            | Self::RestoreBackup { node, .. }
            | Self::Streams { node, .. }
            | Self::Storm { node, .. }
            | Self::Release { node, .. }
            | Self::ClockJump { node, .. }
            | Self::ClockRate { node, .. }
            | Self::ClockFrozen { node }
            | Self::Suspend { node } => Some(*node),
        }
    }

    /// Returns the name under which reports count this fault.
    pub fn family(&self) -> &'static str {
        match self {
            Self::Kill { .. } => "kill",
            Self::Shutdown { .. } => "shutdown",
            Self::PowerCut { silent: false, .. } => "power-cut",
            Self::PowerCut { silent: true, .. } => "silent-power-cut",
            Self::PowerCutAll => "power-cut-all",
            Self::Cut { from: CutFrom::Shard(_), .. } => "cut-shards",
            Self::Cut { held: true, .. } => "hold",
            Self::Cut { from: CutFrom::Clients, .. } => "cut-clients",
            Self::Cut { direction: CutDirection::Both, .. } => "cut",
            Self::Cut { .. } => "cut-one-way",
            Self::SlowNetwork { .. } => "slow-network",
            Self::Pause { .. } => "pause",
            Self::SlowDisk { .. } => "slow-disk",
            Self::HungDisk { .. } => "hung-disk",
            Self::SlowLookups { .. } => "slow-lookups",
            Self::FailingLookups { .. } => "failing-lookups",
            Self::Throttle { .. } => "throttle",
            Self::MemoryLimit { .. } => "memory-limit",
            Self::DiskError { error, .. } => match error {
                DiskError::Sync => "sync-error",
                DiskError::Write(_) => "write-error",
                DiskError::Read => "read-error",
                DiskError::Denied | DiskError::TooManyFiles => "open-error",
            },
            Self::DiskFull { .. } => "disk-full",
            Self::Corruption { .. } => "corruption",
            Self::Wipe { .. } | Self::EmptyMajority { .. } => "wipe",
            Self::RestoreBackup { .. } => "restore-backup",
            Self::Diverge { .. } => "diverge",
            Self::Poison(_) => "poison",
            Self::Streams { impairment, .. } => match impairment {
                Impairment::Split(_) | Impairment::Coalesce(_) => "streams-split",
                Impairment::Rate(_) => "streams-slow",
                Impairment::ExponentialDelay(_) | Impairment::BimodalDelay(_) => "streams-late",
                Impairment::Stalled => "streams-stalled",
                Impairment::Silent => "streams-silent",
                Impairment::Reset(_) => "streams-reset",
            },
            Self::Storm { .. } => "storm",
            Self::ClockJump { .. } => "clock-jump",
            Self::ClockRate { .. } => "clock-rate",
            Self::ClockFrozen { .. } => "clock-frozen",
            Self::Suspend { .. } => "suspend",
            Self::Release { .. } => "release",
            Self::ChangeMembership { .. } => "members",
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(id) => write!(f, "n{id}"),
            Self::Leader => f.write_str("the leader"),
            Self::Follower => f.write_str("a follower"),
            Self::Cause => f.write_str("the triggering node"),
        }
    }
}

impl fmt::Display for CutFrom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Peers => f.write_str("its peers"),
            Self::Clients => f.write_str("the clients"),
            Self::All => f.write_str("all hosts"),
            Self::Shard(shard) => write!(f, "shard {shard}"),
            Self::Node(id) => write!(f, "n{id}"),
        }
    }
}

impl fmt::Display for PlannedMemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add(id) => write!(f, "an operator adds n{id}"),
            Self::AddLearner(id) => write!(f, "an operator adds n{id} as a learner"),
            Self::Remove(id) => write!(f, "an operator removes n{id}"),
            Self::FinalizeUpgrade => f.write_str("an operator finalizes the upgrade"),
            Self::Replace { old, new } => {
                write!(f, "an operator replaces n{old} with n{new}")
            }
        }
    }
}

impl fmt::Display for Poison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a request kills nodes {:?}, and {:?} after a restart",
            self.nodes, self.after_restart
        )
    }
}

impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::At(ms) => write!(f, "at {}.{:03} s", ms / 1000, ms % 1000),
            Self::LeaderElected(nth) => write!(f, "at leader election number {nth}"),
            Self::Message { kind, nth } => write!(f, "at {kind} number {nth}"),
            Self::Io { node, kind, files, nth, moment } => {
                let kind =
                    kind.map_or_else(|| "disk operation".to_owned(), |kind| format!("{kind:?}"));
                write!(f, "{moment:?} {kind} number {nth} of {files:?} on n{node}")
            }
            Self::Move { step, nth } => write!(f, "at {step:?} number {nth}"),
            Self::After { fault, ms } => write!(f, "{ms} ms after fault {fault}"),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill { node } => write!(f, "{node} is killed"),
            Self::Shutdown { node } => write!(f, "{node} is asked to shut down"),
            Self::PowerCut { node, silent } => {
                let suffix = if *silent { " without closing its connections" } else { "" };
                write!(f, "{node} loses power{suffix}")
            }
            Self::PowerCutAll => f.write_str("all machines lose power"),
            Self::Cut { node, direction, from, held } => {
                let text = match direction {
                    CutDirection::Both => format!("{node} is cut off from {from}"),
                    CutDirection::Out => format!("{node} cannot send to {from}"),
                    CutDirection::In => format!("{node} cannot receive from {from}"),
                };
                f.write_str(&text)?;
                if *held { f.write_str("; messages are held") } else { Ok(()) }
            }
            Self::SlowNetwork { node, ms } => {
                write!(f, "messages to and from {node} take up to {ms} ms")
            }
            Self::Pause { node } => write!(f, "{node} is paused"),
            Self::SlowDisk { node, ms } => write!(f, "syncs on {node} take {ms} ms longer"),
            Self::HungDisk { node } => write!(f, "the disk of {node} hangs"),
            Self::SlowLookups { node, ms } => write!(f, "name lookups on {node} take {ms} ms"),
            Self::FailingLookups { node } => write!(f, "name lookups on {node} fail"),
            Self::Throttle { node, ms } => write!(f, "{node} is paused for {ms} of every 100 ms"),
            Self::MemoryLimit { node, bytes } => {
                write!(f, "{node} will restart with {bytes} bytes")
            }
            Self::DiskError { node, error } => {
                write!(f, "the disk of {node} fails once: {error:?}")
            }
            Self::DiskFull { node, free_bytes } => {
                write!(f, "the disk of {node} has only {free_bytes} bytes free")
            }
            Self::Corruption { node, kind, files } => {
                write!(f, "the disk of {node} is corrupted: {kind:?} in {files:?}")
            }
            Self::Wipe { node } => write!(f, "{node} gets an empty disk"),
            Self::EmptyMajority { node } => write!(f, "all nodes but {node} run on empty disks"),
            Self::Diverge { node } => write!(f, "the state of {node} diverges"),
            Self::RestoreBackup { node, mode } => {
                write!(f, "the disk of {node} is backed up and will be restored: {mode:?}")
            }
            Self::Streams { node, scope, impairment } => {
                write!(f, "streams of {node} ({scope:?}): {impairment:?}")
            }
            Self::Storm { node, clients } => {
                write!(f, "{clients} clients connect to {node} at once")
            }
            Self::ClockJump { node, ms } => write!(f, "the wall clock of {node} jumps by {ms} ms"),
            Self::ClockRate { node, ppm } => write!(f, "the clocks of {node} drift by {ppm} ppm"),
            Self::ClockFrozen { node } => write!(f, "the wall clock of {node} stops"),
            Self::Suspend { node } => write!(f, "{node} is suspended and its clocks stop"),
            Self::Release { node, next } => {
                let release = if *next { "next" } else { "current" };
                write!(f, "{node} will run the {release} release after its next restart")
            }
            Self::Poison(poison) => poison.fmt(f),
            Self::ChangeMembership { change } => change.fmt(f),
        }
    }
}

impl PlannedFault {
    /// Describes the fault, and names its shard unless that is the first or the only group.
    pub fn description(&self) -> String {
        match self.shard {
            0 => self.fault.to_string(),
            shard => format!("in shard {shard}, {}", self.fault),
        }
    }
}

impl fmt::Display for PlannedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.when, self.description())?;
        if self.duration_ms > 0 { write!(f, ", for {} ms", self.duration_ms) } else { Ok(()) }
    }
}
