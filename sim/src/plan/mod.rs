//! A plan holds everything that determines a run. A scenario expands a seed into a plan, and a run
//! follows it exactly. A plan can be saved to a file, so that a failure can be replayed and
//! minimized even after the scenarios have changed.
//!
//! A plan file is in JSON Lines format: the header, followed by one line per fault. Removing a
//! fault does not affect the others, because each fault has its own random stream, selected by its
//! number.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use steadfast_replication::storage::HistoryLimits;

mod fault;
mod injected_bug;
mod mix;
mod shard;
mod validate;

pub use fault::{
    CutDirection, CutFrom, DiskError, Fault, FileClass, Impairment, MoveStep, PlannedFault,
    PlannedMemberChange, Poison, Target, Trigger,
};
pub use injected_bug::InjectedBug;
pub use mix::{EXPIRY_COMMANDS, REGISTER_COMMANDS, WorkloadKind, WorkloadMix};
pub use shard::{
    Copies, LAST_SLOT, Layout, PlannedRecovery, PlannedShard, Remedy, key_in_slot, shard_name,
};
pub use validate::PlanError;

/// The number of clients in a connection storm that request large replies and never read them. They
/// are the first clients of the storm.
pub const GREEDY_CLIENTS: u64 = 2;

/// The plan format version. It also covers how the simulator interprets a plan.
pub const VERSION: u32 = 1;

/// The settings and faults of one run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The settings of the run.
    #[serde(flatten)]
    pub header: PlanHeader,
    /// The faults to inject.
    #[serde(skip)]
    pub faults: Vec<PlannedFault>,
}

/// The settings of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlanHeader {
    /// The format version, which must be `VERSION`.
    pub plan: u32,
    /// The scenario that generated the plan.
    pub scenario: String,
    /// The seed of all random streams.
    pub seed: u64,
    /// The fault class, which determines the guarantees that must hold.
    pub class: FaultClass,
    /// One clock per node. The length is the number of nodes.
    pub clocks: Vec<ClockPlan>,
    /// The shards, or none for a single cluster without `--shard`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<PlannedShard>,
    /// Whether an operator keeps moving slots between the shards (`workload/moves.rs`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub moves_slots: bool,
    /// The shards that are recovered after the run (`world/recovery.rs`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<PlannedRecovery>,
    /// The number of spare nodes. They are the last nodes in the list, are not initial members, and
    /// wait to be added.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub spares: u64,
    /// The maximum message latency on a healthy network.
    pub latency_ms: u64,
    /// The size of a log segment file.
    pub segment_bytes: u64,
    /// The number of bytes written to the log between two snapshots.
    pub snapshot_log_bytes: u64,
    /// The request timeout of the nodes.
    pub request_timeout_ms: u64,
    /// The `failover-timeout` of each node that does not use the default, as (node, milliseconds).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failover_timeouts_ms: Vec<(u64, u64)>,
    /// The pause between two scrubs of a node's disk.
    #[serde(default = "scrub_pause_ms", skip_serializing_if = "is_scrub_pause_ms")]
    pub scrub_pause_ms: u64,
    /// The `maxmemory` setting in bytes, or 0 for no limit.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub maxmemory: u64,
    /// The memory limit of the first node in bytes, or 0 for no limit. The limit of the other nodes
    /// is one sixth higher.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub memory_limit: u64,
    /// The number of workload clients.
    pub clients: u64,
    /// Whether clients without timeouts and readiness probes run too (`check/service.rs`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub checks_service: bool,
    /// The time of the state that is backed up and restored after the run (`world/restore.rs`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_ms: Option<u64>,
    /// If set, all nodes keep their history for this long, whatever its size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_ms: Option<u64>,
    /// The workloads that the clients run.
    pub mix: WorkloadMix,
    /// The maximum number of steps, for each client that has a limit.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub steps: BTreeMap<String, u64>,
    /// The steps that each client skips, as inclusive ranges.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub skipped: BTreeMap<String, Vec<(u64, u64)>>,
    /// The time at which fault injection ends and the cluster is healed.
    pub heal_ms: u64,
    /// Nodes that are not healed. Their active faults last until the end of the run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub abandoned: Vec<u64>,
    /// Nodes whose disks may be corrupted or replaced. Together with the abandoned nodes, they must
    /// be a minority. A corrupted node must recover, unless some node is abandoned or has had its
    /// disk replaced. In that case, only safety is required of the corrupted node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub corruptible: Vec<u64>,
}

impl PlanHeader {
    /// Returns the limits of a node's retained history. By default, they vary with the node and the
    /// seed: no history, tight limits on size or age, or limits that a run never reaches.
    pub fn history_limits(&self, node: u64) -> HistoryLimits {
        if let Some(retention) = self.history_ms.map(Duration::from_millis) {
            return HistoryLimits { retention, ..UNLIMITED_HISTORY };
        }
        let (seconds, bytes_max) = match (self.seed + node) % 6 {
            0 => (0, 0),
            1 => (3600, self.segment_bytes * 5),
            2 => (1, u64::MAX),
            3 => (2, self.segment_bytes * 20),
            _ => return UNLIMITED_HISTORY,
        };
        HistoryLimits { retention: Duration::from_secs(seconds), bytes_max, is_auto: false }
    }
}

/// Limits of the retained history that a run never reaches, even if its clocks jump.
pub const UNLIMITED_HISTORY: HistoryLimits =
    HistoryLimits { retention: Duration::MAX, bytes_max: u64::MAX, is_auto: false };

/// Short enough that scrubs overlap with the creation and removal of snapshots.
pub(crate) const SCRUB_PAUSE_MS: u64 = 700;

fn scrub_pause_ms() -> u64 {
    SCRUB_PAUSE_MS
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes a reference
fn is_scrub_pause_ms(ms: &u64) -> bool {
    *ms == SCRUB_PAUSE_MS
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

/// The initial skew and drift of a node's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockPlan {
    /// The offset of the wall clock at the start of the run.
    pub skew_ms: i64,
    /// Microseconds gained per second.
    pub drift_ppm: i64,
}

/// Limits the faults that a plan may contain, and thereby determines the guarantees that must hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultClass {
    /// Network, process, power and disk errors, with bounded clock skew and drift. All guarantees
    /// hold.
    BoundedClocks,
    /// Adds disk corruption on a minority of nodes. All guarantees hold, except that a node whose
    /// disk was wiped or restored may stop permanently.
    StorageCorruption,
    /// Adds arbitrary clock behavior. All guarantees hold except those about real time.
    WildClocks,
}

impl FaultClass {
    /// Returns whether clocks are accurate enough for the guarantees about real time.
    pub fn has_bounded_clocks(self) -> bool {
        self != Self::WildClocks
    }

    /// Returns the name used in plan files.
    fn name(self) -> &'static str {
        match self {
            Self::BoundedClocks => "bounded-clocks",
            Self::StorageCorruption => "storage-corruption",
            Self::WildClocks => "wild-clocks",
        }
    }
}

impl Plan {
    /// Serializes the plan in the plan file format.
    ///
    /// # Panics
    /// Never, because every field can be serialized as JSON.
    pub fn to_text(&self) -> String {
        let header = serde_json::to_string(&self.header).expect("a header is serializable");
        let mut text = header + "\n";
        for fault in &self.faults {
            text += &serde_json::to_string(fault).expect("a fault is serializable");
            text.push('\n');
        }
        text
    }

    /// Parses and validates the text of a plan file.
    ///
    /// # Errors
    /// Fails if a line cannot be parsed or the plan is inconsistent.
    pub fn from_text(text: &str) -> Result<Self, PlanError> {
        let mut lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
        let (_, first_line) = lines.next().ok_or(PlanError::Empty)?;
        let header: PlanHeader =
            serde_json::from_str(first_line).map_err(|error| PlanError::Line(1, error))?;
        if header.plan != VERSION {
            return Err(PlanError::Version(header.plan));
        }
        let fault = |(line_number, line): (usize, &str)| {
            serde_json::from_str(line).map_err(|error| PlanError::Line(line_number, error))
        };
        let plan = Self { header, faults: lines.map(fault).collect::<Result<_, _>>()? };
        validate::check(&plan)?;
        Ok(plan)
    }

    /// Reads a plan file.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is not a valid plan.
    pub fn read(path: &Path) -> io::Result<Self> {
        let text = std::fs::read_to_string(path)?;
        Self::from_text(&text).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }

    /// Adds a fault that starts at `at_ms`.
    pub fn add_fault(&mut self, at_ms: u64, duration_ms: u64, fault: Fault) {
        self.add_shard_fault(0, at_ms, duration_ms, fault);
    }

    /// Adds a fault of `shard` that starts at `at_ms`.
    pub fn add_shard_fault(&mut self, shard: usize, at_ms: u64, duration_ms: u64, fault: Fault) {
        let (number, when) = (self.faults.len() as u32 + 1, Trigger::At(at_ms));
        self.faults.push(PlannedFault { number, shard, when, duration_ms, fault });
    }

    /// Returns the number of nodes.
    pub fn nodes(&self) -> u64 {
        self.header.clocks.len() as u64
    }

    /// Returns the names of the enabled workloads, separated by commas.
    fn workload_names(&self) -> String {
        let names = serde_json::to_string(&self.header.mix.kinds).expect("names are valid JSON");
        names.replace(['[', ']', '"'], "").replace(',', ", ")
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let header = &self.header;
        write!(
            f,
            "scenario {}, seed {}: {} nodes, {} clients ({}), {} faults, latency up to {} ms, \
             segments of {} bytes, request timeout {} ms",
            header.scenario,
            header.seed,
            self.nodes(),
            header.clients,
            self.workload_names(),
            self.faults.len(),
            header.latency_ms,
            header.segment_bytes,
            header.request_timeout_ms
        )?;
        let layout = self.layout();
        for shard in layout.shards().filter(|_| layout.is_sharded()) {
            let (nodes, slots) = (layout.nodes(shard), layout.slots(shard));
            write!(f, "; shard {shard} has nodes {nodes:?} and slots {slots:?}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::disk::{IoKind, IoPhase};

    fn plan() -> Plan {
        let header = PlanHeader {
            plan: VERSION,
            scenario: "swarm".to_owned(),
            seed: 7,
            class: FaultClass::BoundedClocks,
            clocks: vec![ClockPlan { skew_ms: -3, drift_ppm: 100 }; 3],
            shards: Vec::new(),
            moves_slots: false,
            spares: 0,
            latency_ms: 5,
            segment_bytes: 4096,
            snapshot_log_bytes: 8192,
            request_timeout_ms: 800,
            failover_timeouts_ms: Vec::new(),
            scrub_pause_ms: SCRUB_PAUSE_MS,
            maxmemory: 0,
            memory_limit: 0,
            clients: 4,
            checks_service: true,
            backup_ms: Some(3000),
            history_ms: Some(8000),
            recovery: None,
            mix: WorkloadMix::all_workloads(),
            steps: BTreeMap::new(),
            skipped: BTreeMap::from([("c1".to_owned(), vec![(3, 5)])]),
            heal_ms: 12_000,
            abandoned: Vec::new(),
            corruptible: Vec::new(),
        };
        let cut = Fault::Cut {
            node: Target::Leader,
            direction: CutDirection::Out,
            from: CutFrom::Peers,
            held: false,
        };
        let kill = Fault::Kill { node: Target::Cause };
        let on_io = Trigger::Io {
            node: 2,
            kind: Some(IoKind::Sync),
            files: FileClass::Snapshots,
            nth: 3,
            moment: IoPhase::During,
        };
        let faults = vec![
            PlannedFault {
                number: 4,
                shard: 0,
                when: Trigger::At(1500),
                duration_ms: 700,
                fault: cut,
            },
            PlannedFault { number: 9, shard: 0, when: on_io, duration_ms: 100, fault: kill },
        ];
        Plan { header, faults }
    }

    /// Also checks that removing a line removes only that fault, and that errors name the line.
    #[test]
    fn plan_round_trips_through_text() {
        let plan = plan();
        let text = plan.to_text();
        assert_eq!(Plan::from_text(&text).expect("the plan is valid"), plan);
        let shorter: Vec<&str> = text.lines().take(2).collect();
        let shorter = Plan::from_text(&shorter.join("\n")).expect("the plan is valid");
        assert_eq!((shorter.header, shorter.faults.as_slice()), (plan.header, &plan.faults[..1]));
        let error = Plan::from_text(&format!("{text}{{}}"))
            .expect_err("an empty object is not a fault")
            .to_string();
        assert!(error.starts_with("line 4:"), "{error}");
        let error = Plan::from_text(&text.replace("\"plan\":1", "\"plan\":0"))
            .expect_err("the version is unsupported")
            .to_string();
        assert!(error.contains("version 0"), "{error}");
    }
}
