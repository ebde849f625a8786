//! Injected bugs in `BSETNX`.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const NEWEST_WAITER_FIRST: CanarySpec = CanarySpec::new(
    "newest-lock-waiter-first",
    InjectedBug::Product(Canary::NewestLockWaiterFirst),
    "a free lock goes to the client that has waited for the shortest time",
    &["fair-lock"],
)
.found_in("fair-locks", 10);

/// The waiters time out although the lock is free.
pub(super) const EXPIRY_WAKES_NOBODY: CanarySpec = CanarySpec::new(
    "lock-expiry-wakes-nobody",
    InjectedBug::Product(Canary::LockExpiryWakesNobody),
    "an expired lock is not given to its first waiter",
    &["replies", "durability"],
)
.found_in("fair-locks", 10);

/// The model follows the leader's evictions, so it agrees with the replies.
pub(super) const EVICTED: CanarySpec = CanarySpec::new(
    "fair-lock-evicted",
    InjectedBug::Product(Canary::FairLockEvicted),
    "a BSETNX lock is evicted when memory is full",
    &["fair-lock"],
)
.found_in("fair-locks", 40)
.alone();
