//! Injected bugs in wall time.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const KEYS_EXPIRE_BY_WALL_TIME: CanarySpec = CanarySpec::new(
    "keys-expire-by-wall-time",
    InjectedBug::Product(Canary::KeysExpireByWallTime),
    "a step in wall time shortens TTLs",
    &["replies", "final-state", "stale-read", "expiry", "watch"],
)
.found_in("clock-step", 20);
pub(super) const MINORITY_STEPS_WALL_TIME: CanarySpec = CanarySpec::new(
    "minority-steps-wall-time",
    InjectedBug::Product(Canary::MinorityStepsWallTime),
    "wall time is stepped to the leader's clock without agreement from a majority",
    &["wall-time"],
)
.found_in("wrong-clock", 20);
pub(super) const WALL_TIME_NEVER_STEPS: CanarySpec = CanarySpec::new(
    "wall-time-never-steps",
    InjectedBug::Product(Canary::WallTimeNeverSteps),
    "wall time stays wrong after the clocks were corrected",
    &["wall-time"],
)
.found_in("clock-step", 20);
pub(super) const DOWNTIME_BY_OWN_CLOCK: CanarySpec = CanarySpec::new(
    "downtime-by-own-clock",
    InjectedBug::Product(Canary::DowntimeByOwnClock),
    "after all nodes were down, the new leader trusts its own clock",
    &["wall-time"],
)
.found_in("wrong-clock", 20);
pub(super) const CLOCK_STEP_COUNTS_AS_DOWNTIME: CanarySpec = CanarySpec::new(
    "clock-step-counts-as-downtime",
    InjectedBug::Product(Canary::ClockStepCountsAsDowntime),
    "a forward step of the clocks shortens TTLs if all processes restart",
    &["wall-time"],
)
.found_in("clock-step-restart", 10);
pub(super) const REQUESTS_SHARE_TIME: CanarySpec = CanarySpec::new(
    "requests-share-time",
    InjectedBug::Product(Canary::RequestsShareTime),
    "the requests of an entry get the same value from TIME",
    &["unique-time"],
)
.found_in("all-commands", 20);
