//! Injected bugs that give a job or a lock to a client that is gone.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const APPLIED_LATE: CanarySpec = CanarySpec::new(
    "departures-applied-late",
    InjectedBug::Product(Canary::DeparturesAppliedLate),
    "an entry serves a waiter before it records that the waiter's client is gone",
    &["replies"],
)
.found_in("stopped-nodes", 40);

pub(super) const TICK_FIRST: CanarySpec = CanarySpec::new(
    "tick-before-departures",
    InjectedBug::Product(Canary::TickBeforeDepartures),
    "a restarted leader expires locks before it logs that its earlier clients are gone",
    &["departures"],
)
.found_in("stopped-nodes", 40)
.alone();
