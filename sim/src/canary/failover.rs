//! Injected bugs in failure detection, elections and leases.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const SUSPICION_ENDS_HOLD: CanarySpec = CanarySpec::new(
    "suspicion-ends-hold",
    InjectedBug::Product(Canary::SuspicionEndsHold),
    "a follower ends its vote hold when the link to the leader closes",
    &["lease"],
)
.found_in("reset-in-lease", 20);

pub(super) const VOTER_USES_OWN_HOLD: CanarySpec = CanarySpec::new(
    "voter-uses-own-hold",
    InjectedBug::Product(Canary::VoterUsesOwnHold),
    "a voter takes the length of its hold from its own settings",
    &["lease"],
)
.found_in("reset-in-lease", 20)
.alone();

pub(super) const CLOSED_LINK_IGNORED: CanarySpec = CanarySpec::new(
    "closed-link-ignored",
    InjectedBug::Product(Canary::ClosedLinkIgnored),
    "a follower waits for the failover timeout although the leader's link has closed",
    &["failover-time"],
)
.found_in("failover", 10)
.alone();

pub(super) const EARLY_PRE_VOTE_DROPPED: CanarySpec = CanarySpec::new(
    "early-pre-vote-dropped",
    InjectedBug::Product(Canary::EarlyPreVoteDropped),
    "a voter drops a pre-vote request that arrives before it suspects the leader",
    &["failover-time"],
)
.found_in("failover", 100);

pub(super) const PRE_CANDIDATES_NEVER_WITHDRAW: CanarySpec = CanarySpec::new(
    "pre-candidates-never-withdraw",
    InjectedBug::Product(Canary::PreCandidatesNeverWithdraw),
    "followers that start a pre-vote together all become candidates",
    &["failover-time"],
)
.found_in("failover", 40);

pub(super) const PREDECESSOR_STAYS_REACHABLE: CanarySpec = CanarySpec::new(
    "predecessor-stays-reachable",
    InjectedBug::Product(Canary::PredecessorStaysReachable),
    "a new leader treats its silent predecessor as reachable",
    &["sessions"],
)
.found_in("failover", 10);

pub(super) const LEADER_SUSPECTED_EARLY: CanarySpec = CanarySpec::new(
    "leader-suspected-early",
    InjectedBug::Product(Canary::LeaderSuspectedEarly),
    "a follower suspects the leader as soon as its vote hold ends",
    &["stability"],
)
.found_in("throttled", 10);

pub(super) const ELECTIONS_IGNORE_SYNCS: CanarySpec = CanarySpec::new(
    "elections-ignore-syncs",
    InjectedBug::Product(Canary::ElectionsIgnoreSyncs),
    "an election times out while the votes are being stored",
    &["outage"],
)
.found_in("slow-syncs", 10)
.alone();

pub(super) const LEASE_TOO_LONG: CanarySpec = CanarySpec::new(
    "lease-too-long",
    InjectedBug::Product(Canary::LeaseTooLong),
    "a lease outlasts the period in which the voters withhold their votes",
    &["lease", "stale-read", "linearizable"],
)
.found_in("reset-in-lease", 20);

pub(super) const LEASE_STARTS_AT_RESPONSE: CanarySpec = CanarySpec::new(
    "lease-starts-at-response",
    InjectedBug::Product(Canary::LeaseStartsAtResponse),
    "a lease starts when its round is acknowledged, not when it is sent",
    &["lease", "stale-read", "linearizable"],
)
.found_in("lease-cut-off", 300);

pub(super) const LEASE_IN_TRANSFER: CanarySpec = CanarySpec::new(
    "lease-in-transfer",
    InjectedBug::Product(Canary::LeaseInTransfer),
    "a lease survives a leadership transfer",
    &["lease", "stale-read", "linearizable"],
)
.found_in("transfer-in-lease", 10);

pub(super) const VOTE_AFTER_START: CanarySpec = CanarySpec::new(
    "vote-after-start",
    InjectedBug::Product(Canary::VoteAfterStart),
    "a node votes immediately after it starts",
    &["lease", "stale-read", "linearizable"],
)
.found_in("restart-in-lease", 200);
