//! Injected bugs that lose or repeat a job on its way to the worker.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const FINAL_AT_ONCE: CanarySpec = CanarySpec::new(
    "pop-final-at-once",
    InjectedBug::Product(Canary::PopFinalAtOnce),
    "a blocking pop is final before its reply has been sent",
    &["deliveries"],
)
.found_in("lost-volumes", 20);

pub(super) const UNREPORTED_RETURNS: CanarySpec = CanarySpec::new(
    "unreported-pop-returns",
    InjectedBug::Product(Canary::UnreportedPopReturns),
    "a job returns to its queue although its lost node may have sent it",
    &["deliveries"],
)
.found_in("lost-volumes", 40);

pub(super) const STALE_RECORD_TRUSTED: CanarySpec = CanarySpec::new(
    "stale-pop-record-trusted",
    InjectedBug::Product(Canary::StalePopRecordTrusted),
    "after its volume was remounted, a node takes the jobs that it has sent for unsent",
    &["deliveries"],
)
.found_in("lost-volumes", 40)
.alone();
