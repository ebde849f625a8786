//! Injected bugs in Pub/Sub.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const SKIPPED: CanarySpec = CanarySpec::new(
    "message-skipped",
    InjectedBug::Product(Canary::MessageSkipped),
    "messages of some entries are not delivered",
    &["messages"],
)
.found_in("pubsub", 20)
.alone();
pub(super) const TWICE: CanarySpec = CanarySpec::new(
    "message-twice",
    InjectedBug::Product(Canary::MessageTwice),
    "messages from some log entries are delivered twice",
    &["messages", "protocol"],
)
.found_in("pubsub", 20);
pub(super) const PUBLISH_OVERTAKES: CanarySpec = CanarySpec::new(
    "publish-overtakes",
    InjectedBug::Product(Canary::PublishOvertakes),
    "on a single node, PUBLISH does not wait for the earlier commands of its connection",
    &["messages"],
)
.found_in("single-node-pubsub", 50)
.alone();
pub(super) const EXPIRY_EVENTS_DROPPED: CanarySpec = CanarySpec::new(
    "expiry-events-dropped",
    InjectedBug::Product(Canary::ExpiryEventsDropped),
    "if several keys expire in one entry, only the first causes a notification",
    &["messages"],
)
.found_in("pubsub", 50)
.alone();
pub(super) const PATTERNS_UNCOUNTED: CanarySpec = CanarySpec::new(
    "patterns-uncounted",
    InjectedBug::Product(Canary::PatternsUncounted),
    "PUBLISH does not count pattern subscribers",
    &["replies"],
)
.found_in("pubsub", 20)
.alone();
/// Subscriptions must end with their node's incarnation.
pub(super) const SUBSCRIPTIONS_SURVIVE_RESTART: CanarySpec = CanarySpec::new(
    "subscriptions-survive-restart",
    InjectedBug::Product(Canary::SubscriptionsSurviveRestart),
    "a node's subscriptions remain when its next incarnation registers",
    &["replies", "messages", "protocol"],
)
.found_in("pubsub", 50);
pub(super) const REVERSED: CanarySpec = CanarySpec::new(
    "messages-reversed",
    InjectedBug::Product(Canary::MessagesReversed),
    "messages of one entry are delivered in reverse order",
    &["messages"],
)
.found_in("pubsub", 20)
.alone();
/// Nodes differ in which notifications they send and which commands they reject.
pub(super) const SETTING_NOT_REPLICATED: CanarySpec = CanarySpec::new(
    "setting-not-replicated",
    InjectedBug::Product(Canary::SettingNotReplicated),
    "a replicated setting changes only on the node that received the command",
    &["equal-state"],
)
.found_in("pubsub", 20);
