//! Injected bugs in moves of slots.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const SLOT_CHECKED_ONLY_BY_GATEWAY: CanarySpec = CanarySpec::new(
    "slot-checked-only-by-gateway",
    InjectedBug::Product(Canary::SlotCheckedOnlyByGateway),
    "a logged write runs although its slot has begun to move",
    &["one-owner"],
)
.found_in("moves", 40);

pub(super) const WAITING_READ_IGNORES_MOVE: CanarySpec = CanarySpec::new(
    "waiting-read-ignores-move",
    InjectedBug::Product(Canary::WaitingReadIgnoresMove),
    "a read runs although its slot has begun to move",
    &["replies", "stale-read", "one-owner"],
)
.found_in("late-steps", 40);

pub(super) const NO_OP_IGNORES_MOVE: CanarySpec = CanarySpec::new(
    "no-op-ignores-move",
    InjectedBug::Product(Canary::NoOpIgnoresMove),
    "a write to a moving slot is answered as a no-op",
    &["one-owner"],
)
.found_in("moves", 40);

pub(super) const ACTIVATED_EARLY: CanarySpec = CanarySpec::new(
    "batch-activated-early",
    InjectedBug::Product(Canary::BatchActivatedEarly),
    "the target serves a batch before the source has committed it",
    &["one-owner"],
)
.found_in("moves", 40);

pub(super) const ABORTED_AFTER_COMMIT: CanarySpec = CanarySpec::new(
    "batch-aborted-after-commit",
    InjectedBug::Product(Canary::BatchAbortedAfterCommit),
    "the source takes back a batch that it has committed",
    &["one-owner"],
)
.found_in("moves", 40);

pub(super) const STAGED_AFTER_DISCARD: CanarySpec = CanarySpec::new(
    "batch-staged-after-discard",
    InjectedBug::Product(Canary::BatchStagedAfterDiscard),
    "the target accepts a batch that it has discarded",
    &["moves-end"],
)
.found_in("late-steps", 40);

pub(super) const PART_STORED_TWICE: CanarySpec = CanarySpec::new(
    "batch-part-stored-twice",
    InjectedBug::Product(Canary::BatchPartStoredTwice),
    "the target appends a repeated part of a batch",
    &["moves-end"],
)
.found_in("large-moves", 40)
.alone();

pub(super) const SNAPSHOT_LACKS_BATCH: CanarySpec = CanarySpec::new(
    "snapshot-lacks-batch",
    InjectedBug::Product(Canary::SnapshotLacksBatch),
    "a snapshot omits the data of a batch",
    &["equal-state"],
)
.found_in("late-steps", 40);

pub(super) const FLUSH_DURING_MOVE: CanarySpec = CanarySpec::new(
    "flush-during-move",
    InjectedBug::Product(Canary::FlushDuringMove),
    "a flush runs while slots are frozen, and misses their keys",
    &["replies"],
)
.found_in("moves", 40);

pub(super) const MEMORY_UNCHECKED: CanarySpec = CanarySpec::new(
    "batch-memory-unchecked",
    InjectedBug::Product(Canary::BatchMemoryUnchecked),
    "the target accepts a batch for which it has no memory",
    &["capacity"],
)
.found_in("moves", 40);

pub(super) const KEEPS_TIMES: CanarySpec = CanarySpec::new(
    "move-keeps-times",
    InjectedBug::Product(Canary::MoveKeepsTimes),
    "a move does not convert log times",
    &["conservation"],
)
.found_in("moves", 40)
.alone();

pub(super) const KEEPS_FIELD_TIMES: CanarySpec = CanarySpec::new(
    "move-keeps-field-times",
    InjectedBug::Product(Canary::MoveKeepsFieldTimes),
    "a move does not convert the log times of hash fields",
    &["conservation"],
)
.found_in("moves", 40);

pub(super) const KEEPS_REVISION: CanarySpec = CanarySpec::new(
    "move-keeps-revision",
    InjectedBug::Product(Canary::MoveKeepsRevision),
    "a move does not raise the revision of the target",
    &["fence"],
)
.found_in("moves", 40);

pub(super) const WATCH_IGNORES_MOVE: CanarySpec = CanarySpec::new(
    "watch-ignores-move",
    InjectedBug::Product(Canary::WatchIgnoresMove),
    "WATCH does not notice that a slot may have left and returned",
    &["replies"],
)
.found_in("moves", 40);

pub(super) const SESSIONS_STAY: CanarySpec = CanarySpec::new(
    "sessions-stay-behind",
    InjectedBug::Product(Canary::SessionsStayBehind),
    "a move does not copy the results of ONCE requests",
    &["once"],
)
.found_in("moves", 40);

pub(super) const SESSION_NUMBERS_STAY: CanarySpec = CanarySpec::new(
    "session-numbers-stay-behind",
    InjectedBug::Product(Canary::SessionNumbersStayBehind),
    "a move does not copy the numbers of the ONCE sessions of other slots",
    &["replies"],
)
.found_in("moves", 40);

pub(super) const REDIRECT_RECORDED: CanarySpec = CanarySpec::new(
    "redirect-recorded",
    InjectedBug::Product(Canary::RedirectRecorded),
    "a ONCE session records the redirect of its blocked request",
    &["not-applied"],
)
.found_in("moves", 40);

pub(super) const WAITER_SURVIVES: CanarySpec = CanarySpec::new(
    "waiter-survives-move",
    InjectedBug::Product(Canary::WaiterSurvivesMove),
    "a blocked command stays on the source after its slot has moved",
    &["replies", "one-owner", "durability"],
)
.found_in("moves", 40);

pub(super) const JOBS_STAY: CanarySpec = CanarySpec::new(
    "jobs-stay-behind",
    InjectedBug::Product(Canary::JobsStayBehind),
    "a pending job stays on the source after its queue has moved",
    &["conservation"],
)
.found_in("moves", 40);

pub(super) const EMITS_EVENTS: CanarySpec = CanarySpec::new(
    "move-emits-events",
    InjectedBug::Product(Canary::MoveEmitsEvents),
    "a move reports its keys as deleted",
    &["final-state"],
)
.found_in("moves", 40);

pub(super) const INDEX_NOT_RESERVED: CanarySpec = CanarySpec::new(
    "index-entries-not-reserved",
    InjectedBug::Product(Canary::IndexEntriesNotReserved),
    "the target reserves no memory for the index entries of a batch",
    &["capacity"],
)
.found_in("document-moves", 40);

pub(super) const SEARCH_IGNORES_SLOTS: CanarySpec = CanarySpec::new(
    "search-ignores-slots",
    InjectedBug::Product(Canary::SearchIgnoresSlots),
    "a search merges its parts without comparing their slots",
    &["complete-search"],
)
.found_in("moves", 40)
.alone();

pub(super) const RECOVERED_SERVES: CanarySpec = CanarySpec::new(
    "recovered-shard-serves",
    InjectedBug::Product(Canary::RecoveredShardServes),
    "a recovered shard serves before the others have confirmed its slots",
    &["one-owner"],
)
.found_in("shard-recovery", 40);

pub(super) const RETRIES_REVERSED: CanarySpec = CanarySpec::new(
    "retries-reversed",
    InjectedBug::Product(Canary::RetriesReversed),
    "after an aborted move, a node proposes the refused requests again in reverse order",
    &["durability", "replies"],
)
.found_in("aborted-moves", 40);

pub(super) const LOST_TOKENS_IGNORED: CanarySpec = CanarySpec::new(
    "lost-tokens-ignored",
    InjectedBug::Product(Canary::LostTokensIgnored),
    "a shard that takes over from a lost group continues with the fencing tokens that it knows",
    &["fence"],
)
.found_in("shard-recovery", 100);

pub(super) const SNAPSHOT_LACKS_LEAD: CanarySpec = CanarySpec::new(
    "snapshot-lacks-lead",
    InjectedBug::Product(Canary::SnapshotLacksLead),
    "snapshots omit how far a floor has raised the fencing tokens",
    &["equal-state", "history", "no-unexpected-exit"],
)
.found_in("shard-recovery", 5);

pub(super) const COPY_SERVES: CanarySpec = CanarySpec::new(
    "shard-copy-serves",
    InjectedBug::Product(Canary::ShardCopyServes),
    "a copy of a shard serves keys before the other shards have confirmed its slots",
    &["identity"],
)
.found_in("shard-recovery", 60);

pub(super) const NAME_IS_IDENTITY: CanarySpec = CanarySpec::new(
    "name-is-identity",
    InjectedBug::Product(Canary::NameIsIdentity),
    "a recovered copy is not detached, and other shards accept it because of its name",
    &["identity"],
)
.found_in("shard-recovery", 40);

pub(super) const ADDRESS_UNCHECKED: CanarySpec = CanarySpec::new(
    "shard-address-unchecked",
    InjectedBug::Product(Canary::ShardAddressUnchecked),
    "a shard accepts a node of another shard at any address",
    &["identity"],
)
.found_in("shard-recovery", 40);

pub(super) const REPLACED_SERVES: CanarySpec = CanarySpec::new(
    "replaced-group-serves",
    InjectedBug::Product(Canary::ReplacedGroupServes),
    "a group keeps serving after it has learnt that it was replaced or given up",
    &["identity"],
)
.found_in("shard-recovery", 40);
