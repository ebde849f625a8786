//! Injected bugs in the handling of a member that has lost its disk.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const WIPED_NODE_ACCEPTED: CanarySpec = CanarySpec::new(
    "wiped-node-accepted",
    InjectedBug::Product(Canary::WipedNodeAccepted),
    "a member with a wiped disk is accepted under its old identity",
    &["one-log", "persistence", "durability", "one-leader"],
)
.found_in("wiped-disk", 10);

pub(super) const NEW_DISK_SKIPS_REJOIN: CanarySpec = CanarySpec::new(
    "new-disk-skips-rejoin",
    InjectedBug::Product(Canary::NewDiskSkipsRejoin),
    "a member with a newly registered disk takes part in Raft as if it had lost nothing",
    &["no-unexpected-exit", "progress", "one-log", "persistence", "one-leader"],
)
.found_in("empty-minority", 10);

pub(super) const NEW_DISK_KEEPS_INCARNATION: CanarySpec = CanarySpec::new(
    "new-disk-keeps-incarnation",
    InjectedBug::Product(Canary::NewDiskKeepsIncarnation),
    "a member with a newly registered disk keeps the incarnation of a first start",
    &["progress"],
)
.found_in("empty-minority", 10);

pub(super) const NEW_DISK_WITHOUT_MAJORITY: CanarySpec = CanarySpec::new(
    "new-disk-without-majority",
    InjectedBug::Product(Canary::NewDiskWithoutMajority),
    "a leader proposes a member's new disk although no majority responds",
    &["no-unexpected-exit"],
)
.found_in("empty-majority", 20);

pub(super) const BOOTSTRAP_WITHOUT_WAITING: CanarySpec = CanarySpec::new(
    "bootstrap-without-waiting",
    InjectedBug::Product(Canary::BootstrapWithoutWaiting),
    "an empty node bootstraps without waiting for an existing cluster to contact it",
    &["one-log", "persistence", "durability", "one-leader", "stale-read"],
)
.found_in("wiped-initial-member", 10);
