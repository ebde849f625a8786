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

pub(super) const APPLY_RECORD_ALWAYS_TRUSTED: CanarySpec = CanarySpec::new(
    "apply-record-always-trusted",
    InjectedBug::Product(Canary::ApplyRecordAlwaysTrusted),
    "a node trusts its apply record after a power cut",
    &["durability"],
)
.found_in("poison-request", 200);

pub(super) const APPLY_RECORD_LAGS: CanarySpec = CanarySpec::new(
    "apply-record-lags",
    InjectedBug::Product(Canary::ApplyRecordLags),
    "the apply record covers an entry only after its replies have been sent",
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
