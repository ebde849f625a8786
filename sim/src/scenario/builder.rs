//! A builder for the plans of designed scenarios.

use crate::base::rng::SimRng;
use crate::plan::{
    CutDirection, CutFrom, Fault, Plan, PlanHeader, PlannedFault, Target, Trigger, WorkloadKind,
};

/// The time at which faults end in a designed scenario. These scenarios have few faults and inject
/// them early.
pub(super) const HEAL_MS: u64 = 8_000;
/// The time by which a new cluster has formed and elected a leader.
pub(crate) const FORMED_MS: u64 = 1_500;

/// A plan under construction.
pub(super) struct PlanBuilder {
    pub(super) header: PlanHeader,
    pub(super) rng: SimRng,
    faults: Vec<PlannedFault>,
}

impl PlanBuilder {
    /// Creates a plan without faults. File size limits are small, so that logs are compacted and
    /// snapshots are transferred.
    ///
    /// `rng_stream` is hashed with the seed, so changing it changes the plan for every seed. It
    /// therefore stays the same when a scenario is renamed.
    pub(super) fn new(seed: u64, rng_stream: &str, nodes: u64) -> Self {
        let mut rng = SimRng::new(seed, rng_stream);
        let mut header = super::default_header(seed, &mut rng, nodes);
        header.segment_bytes = 4096;
        header.snapshot_log_bytes = 8 * 1024;
        header.heal_ms = HEAL_MS;
        Self { header, rng, faults: Vec::new() }
    }

    /// Restricts the clients to the given workloads.
    pub(super) fn set_workloads(&mut self, kinds: &[WorkloadKind]) {
        self.header.mix.kinds = kinds.to_vec();
        // the model supports only the RESP2 replies of stream reads
        self.header.mix.resp3 &= !kinds.contains(&WorkloadKind::Jobs);
    }

    /// Restricts the clients to the register workload with the given commands.
    pub(super) fn set_register_commands(&mut self, commands: &[&'static str]) {
        self.set_workloads(&[WorkloadKind::Registers]);
        self.header.mix.registers = commands.to_vec();
    }

    /// Adds a fault and returns its number.
    pub(super) fn add(&mut self, when: Trigger, duration_ms: u64, fault: Fault) -> u32 {
        let number = self.faults.len() as u32 + 1;
        self.faults.push(PlannedFault { number, shard: 0, when, duration_ms, fault });
        number
    }

    /// Adds a fault that starts `ms` milliseconds after the start of fault number `fault`, and
    /// returns its number.
    pub(super) fn add_after(&mut self, fault: u32, ms: u64, duration_ms: u64, next: Fault) -> u32 {
        self.add(Trigger::After { fault, ms }, duration_ms, next)
    }

    /// Returns the id of a random node.
    pub(super) fn random_node(&mut self) -> u64 {
        self.rng.between(1, self.header.clocks.len() as u64)
    }

    pub(super) fn build(self) -> Plan {
        Plan { header: self.header, faults: self.faults }
    }
}

/// Returns a fault that partitions a node from its peers.
pub(super) fn cut(node: Target, direction: CutDirection) -> Fault {
    Fault::Cut { node, direction, from: CutFrom::Peers, held: false }
}

/// Returns a fault that holds back all traffic between a node and its peers until the fault ends.
pub(super) fn hold(node: Target) -> Fault {
    Fault::Cut { node, direction: CutDirection::Both, from: CutFrom::Peers, held: true }
}
