//! Injected bugs in client-side caching.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

/// Covers changes that are not caused by a command.
pub(super) const NO_INVALIDATION_ON_EXPIRY: CanarySpec = CanarySpec::new(
    "no-invalidation-on-expiry",
    InjectedBug::Product(Canary::NoInvalidationOnExpiry),
    "a client that caches a key gets no invalidation when the key expires",
    &["client-cache"],
)
.found_in("client-cache", 20)
.alone();
/// Covers changes from entries that the node skips by installing a snapshot.
pub(super) const NO_INVALIDATION_ON_RESTORE: CanarySpec = CanarySpec::new(
    "no-invalidation-on-restore",
    InjectedBug::Product(Canary::NoInvalidationOnRestore),
    "client-side caches are not invalidated when a node installs a snapshot",
    &["client-cache"],
)
.found_in("client-cache-snapshots", 20)
.alone();
