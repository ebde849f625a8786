//! Injected bugs in `QUEUE`.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const KEPT_AFTER_DISCONNECT: CanarySpec = CanarySpec::new(
    "job-kept-after-disconnect",
    InjectedBug::Product(Canary::JobKeptAfterDisconnect),
    "a job stays pending after its worker has disconnected",
    &["reliable-queue"],
)
.found_in("reliable-queues", 20)
.alone();

pub(super) const KEPT_AFTER_RESTART: CanarySpec = CanarySpec::new(
    "jobs-kept-after-restart",
    InjectedBug::Product(Canary::JobsKeptAfterRestart),
    "jobs stay pending after their workers' node has restarted",
    &["reliable-queue", "replies"],
)
.found_in("reliable-queues", 40);
