//! Injected bugs of wall time.

use steadfast_core::base::canary::Canary;

use super::{Entry, Planted};

pub(super) const KEYS_EXPIRE_BY_WALL_TIME: Entry = Entry::new(
    "keys-expire-by-wall-time",
    Planted::Inside(Canary::KeysExpireByWallTime),
    "a step of wall time shortens TTLs",
    &["replies", "final-state", "stale-read", "expiry", "watch"],
)
.found_in("clock-step", 20);
pub(super) const MINORITY_STEPS_WALL_TIME: Entry = Entry::new(
    "minority-steps-wall-time",
    Planted::Inside(Canary::MinorityStepsWallTime),
    "wall time steps to the leader's clock alone",
    &["wall-time"],
)
.found_in("wrong-clock", 20);
pub(super) const WALL_TIME_NEVER_STEPS: Entry = Entry::new(
    "wall-time-never-steps",
    Planted::Inside(Canary::WallTimeNeverSteps),
    "wall time stays wrong after the clocks were corrected",
    &["wall-time"],
)
.found_in("clock-step", 20);
pub(super) const DOWNTIME_BY_OWN_CLOCK: Entry = Entry::new(
    "downtime-by-own-clock",
    Planted::Inside(Canary::DowntimeByOwnClock),
    "after all nodes were down, the new leader trusts its own clock",
    &["wall-time"],
)
.found_in("wrong-clock", 20);
