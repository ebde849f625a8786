//! Planted bugs of publish and subscribe.

use steadfast_core::base::canary::Canary;

use super::{Entry, Planted};

/// Delivery leaves some out.
pub(super) const SKIPPED: Entry = Entry::new(
    "message-skipped",
    Planted::Inside(Canary::MessageSkipped),
    "messages of some entries are not delivered",
    &["messages"],
)
.found_in("listeners", 20)
.alone();
/// Delivery repeats some.
pub(super) const TWICE: Entry = Entry::new(
    "message-twice",
    Planted::Inside(Canary::MessageTwice),
    "messages of some entries are delivered twice",
    &["messages", "protocol"],
)
.found_in("listeners", 20);
/// Keys that end together are told of as if they were one.
pub(super) const ENDS_UNTOLD: Entry = Entry::new(
    "ends-untold",
    Planted::Inside(Canary::EndsUntold),
    "of the keys that end in one entry the first alone is told to those who listen to that",
    &["messages"],
)
.found_in("listeners", 50)
.alone();
/// A count is wrong.
pub(super) const PATTERNS_UNCOUNTED: Entry = Entry::new(
    "patterns-uncounted",
    Planted::Inside(Canary::PatternsUncounted),
    "PUBLISH does not count those who are subscribed by a pattern",
    &["replies"],
)
.found_in("listeners", 20)
.alone();
/// What must end with an incarnation does not.
pub(super) const SUBSCRIPTIONS_OUTLIVE: Entry = Entry::new(
    "subscriptions-outlive",
    Planted::Inside(Canary::SubscriptionsOutlive),
    "subscriptions of a node stay when its next incarnation registers",
    &["replies", "messages", "protocol"],
)
.found_in("listeners", 50);
/// Subscribers hear what the log holds in another order.
pub(super) const TURNED: Entry = Entry::new(
    "messages-turned",
    Planted::Inside(Canary::MessagesTurned),
    "messages of one entry are delivered in the opposite order",
    &["messages"],
)
.found_in("listeners", 20)
.alone();
/// Nodes differ in what they tell, or refuse.
pub(super) const SETTING_OF_ONE_NODE: Entry = Entry::new(
    "setting-of-one-node",
    Planted::Inside(Canary::SettingOfOneNode),
    "a setting that all nodes share holds on that node alone that was told",
    &["equal-state"],
)
.found_in("listeners", 20);
