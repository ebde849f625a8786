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

pub(super) const TRUSTS_LATER_POSTINGS: CanarySpec = CanarySpec::new(
    "search-trusts-later-postings",
    InjectedBug::Product(Canary::SearchTrustsLaterPostings),
    "a paused search uses the current postings of a changed document",
    &["replies", "stale-read"],
)
.found_in("search", 100);

pub(super) const SEES_LATER_DOCUMENT: CanarySpec = CanarySpec::new(
    "search-sees-later-document",
    InjectedBug::Product(Canary::SearchSeesLaterDocument),
    "a paused search sees the second version of a document that has changed twice",
    &["replies", "stale-read"],
)
.found_in("search", 100);

pub(super) const RETURNS_LATER_VALUE: CanarySpec = CanarySpec::new(
    "search-returns-later-value",
    InjectedBug::Product(Canary::SearchReturnsLaterValue),
    "a paused search returns the current value of a changed key",
    &["replies", "stale-read"],
)
.found_in("search", 100);

pub(super) const RECOMPUTES_CENTER: CanarySpec = CanarySpec::new(
    "restore-recomputes-center",
    InjectedBug::Product(Canary::RestoreRecomputesCenter),
    "after a snapshot is loaded, a vector field gets a new center",
    &["equal-state"],
)
.found_in("search", 100);
