//! Injected bugs in the handling of a node that runs but cannot serve.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const CONNECTIONS_STAY_OPEN: CanarySpec = CanarySpec::new(
    "connections-stay-open",
    InjectedBug::Product(Canary::ConnectionsStayOpen),
    "an unavailable node keeps its connections open",
    &["client-progress"],
)
.found_in("cut-off-node", 40)
.alone();

pub(super) const READY_WITHOUT_PROGRESS: CanarySpec = CanarySpec::new(
    "ready-without-progress",
    InjectedBug::Product(Canary::ReadyWithoutProgress),
    "a node that makes no progress reports that it is ready",
    &["readiness"],
)
.found_in("hung-disk", 40)
.alone();

pub(super) const STALL_IGNORES_COMMIT_INDEX: CanarySpec = CanarySpec::new(
    "stall-ignores-commit-index",
    InjectedBug::Product(Canary::StallIgnoresCommitIndex),
    "a slow disk counts as stalled even if all disks are slow",
    &["stability"],
)
.found_in("slow-disks", 40);

pub(super) const STALLED_NODE_REACHABLE: CanarySpec = CanarySpec::new(
    "stalled-node-reachable",
    InjectedBug::Product(Canary::StalledNodeReachable),
    "values are popped for the waiters of a node whose disk hangs",
    &["sessions"],
)
.found_in("hung-disk", 40);

pub(super) const WRITE_WITHOUT_DEADLINE: CanarySpec = CanarySpec::new(
    "write-without-deadline",
    InjectedBug::Product(Canary::WriteWithoutDeadline),
    "a write can be logged long after its connection was closed",
    &["late-write"],
)
.found_in("cut-off-node", 40)
.alone();

pub(super) const SLOW_LEADER_STAYS: CanarySpec = CanarySpec::new(
    "slow-leader-stays",
    InjectedBug::Product(Canary::SlowLeaderStays),
    "a leader whose disk stays slow keeps its leadership",
    &["stability"],
)
.found_in("slow-leader", 20);

pub(super) const FULL_MEMBER_KEEPS_CLIENTS: CanarySpec = CanarySpec::new(
    "full-member-keeps-clients",
    InjectedBug::Product(Canary::FullMemberKeepsClients),
    "a member with a full disk stays ready, although the other members can write",
    &["readiness", "client-progress"],
)
.found_in("full-members", 40);

pub(super) const DISK_SPACE_NOT_RESERVED: CanarySpec = CanarySpec::new(
    "disk-space-not-reserved",
    InjectedBug::Product(Canary::DiskSpaceNotReserved),
    "a large write that does not fit on the disks is applied when space returns",
    &["late-write"],
)
.found_in("big-values-full-disks", 20);
