//! Injected bugs in the search indexes.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const MISSES_EXPIRY: CanarySpec = CanarySpec::new(
    "index-misses-expiry",
    InjectedBug::Product(Canary::IndexMissesExpiry),
    "an index is not updated when a key or a hash field expires",
    &["replies", "stale-read"],
)
.found_in("search", 10);

pub(super) const MISSES_ROLLBACK: CanarySpec = CanarySpec::new(
    "index-misses-rollback",
    InjectedBug::Product(Canary::IndexMissesRollback),
    "an index keeps the writes of a script that was rolled back",
    &["replies", "stale-read"],
)
.found_in("search", 10);

pub(super) const BACKFILL_FORGETS_KEY: CanarySpec = CanarySpec::new(
    "backfill-forgets-unfinished-key",
    InjectedBug::Product(Canary::BackfillForgetsUnfinishedKey),
    "after a snapshot is loaded, a partly indexed key counts as complete",
    &["equal-state"],
)
.found_in("search", 100);
