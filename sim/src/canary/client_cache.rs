//! Planted bugs of client-side caching.

use steadfast_core::base::canary::Canary;

use super::{Entry, Planted};

/// A change that no command makes.
pub(super) const ENDS_KEEP_COPIES: Entry = Entry::new(
    "ends-keep-copies",
    Planted::Inside(Canary::EndsKeepCopies),
    "who has a copy of a key is not told that the key has ended",
    &["copies"],
)
.found_in("copies", 20)
.alone();
/// Changes that never came by.
pub(super) const OUTLIVE_STATE: Entry = Entry::new(
    "copies-outlive-state",
    Planted::Inside(Canary::CopiesOutliveState),
    "copies stay good when a snapshot took the place of what has changed them",
    &["copies"],
)
.found_in("copies-behind", 20)
.alone();
