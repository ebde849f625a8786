//! Injected bugs in `FEED` and its consumers.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const KEEPS_ROLLED_BACK: CanarySpec = CanarySpec::new(
    "feed-keeps-rolled-back",
    InjectedBug::Product(Canary::FeedKeepsRolledBack),
    "a feed records the events of a script that was rolled back",
    &["feed"],
)
.found_in("feeds", 10);

pub(super) const LACKS_EXPIRY: CanarySpec = CanarySpec::new(
    "feed-lacks-expiry",
    InjectedBug::Product(Canary::FeedLacksExpiry),
    "a feed does not record that a key has expired",
    &["feed"],
)
.found_in("feeds", 10);

/// Events are missed because of a client bug.
pub(super) const RESUMED_AT_END: CanarySpec = CanarySpec::new(
    "feed-resumed-at-end",
    InjectedBug::FeedResumedAtEnd,
    "a consumer that reconnects continues at the end of the feed",
    &["feed"],
)
.found_in("feeds", 10)
.alone();
