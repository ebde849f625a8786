//! Injected bugs in the recovery from a request that kills nodes.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const MAJORITY_CANCELS: CanarySpec = CanarySpec::new(
    "majority-cancels",
    InjectedBug::Product(Canary::MajorityCancels),
    "requests are cancelled once a majority of the members is on hold",
    &["durability"],
)
.found_in("poison-request", 200);

pub(super) const CANCELLATION_IGNORES_LEARNERS: CanarySpec = CanarySpec::new(
    "cancellation-ignores-learners",
    InjectedBug::Product(Canary::CancellationIgnoresLearners),
    "requests are cancelled although a learner is not on hold",
    &["durability"],
)
.found_in("poison-request", 200);

pub(super) const OLD_HOLD_REPORT_COUNTS: CanarySpec = CanarySpec::new(
    "old-hold-report-counts",
    InjectedBug::Product(Canary::OldHoldReportCounts),
    "a node's report of a hold counts although the node has served since",
    &["durability"],
)
.found_in("poison-request", 200);

pub(super) const NODE_ON_HOLD_REGISTERS: CanarySpec = CanarySpec::new(
    "node-on-hold-registers",
    InjectedBug::Product(Canary::NodeOnHoldRegisters),
    "a node on hold registers and serves clients",
    &["one-log", "durability"],
)
.found_in("poison-request", 200);

pub(super) const MARK_REMOVAL_NOT_SYNCED: CanarySpec = CanarySpec::new(
    "mark-removal-not-synced",
    InjectedBug::Product(Canary::MarkRemovalNotSynced),
    "a marked request is answered before the removal of its mark is durable",
    &["durability"],
)
.found_in("poison-request", 200);

pub(super) const MARK_OF_REPLAY_COUNTS: CanarySpec = CanarySpec::new(
    "mark-of-replay-counts",
    InjectedBug::Product(Canary::MarkOfReplayCounts),
    "a mark from a replay counts as proof that no client has seen the result",
    &["durability"],
)
.found_in("poison-request", 200);

pub(super) const REPLAY_IGNORES_CANCELLATION: CanarySpec = CanarySpec::new(
    "replay-ignores-cancellation",
    InjectedBug::Product(Canary::ReplayIgnoresCancellation),
    "the replay at startup runs cancelled requests",
    &["no-unexpected-exit"],
)
.found_in("poison-request", 200);
