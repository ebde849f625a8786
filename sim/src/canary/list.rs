//! The list of injected bugs.
//!
//! Each entry has a description and lists the checkers that can detect the bug. An entry that names
//! no scenario uses `basic`.

use steadfast_core::base::canary::Canary;

use super::{
    COVERAGE, CanarySpec, DETERMINISM, InjectedBug, client_cache, clients, clocks, deliveries,
    departures, disk, failover, fair_locks, feeds, fields, history, lost_disk, memory, messages,
    moves, once, poison, queues, reliable_queues, search, settings, shard, snapshots, streams,
    unavailable,
};

/// All injected bugs.
pub const ALL: &[CanarySpec] = &[
    CanarySpec::new(
        "ack-before-fsync",
        InjectedBug::Product(Canary::AckBeforeFsync),
        "entries are treated as durable before the log is synced",
        &["persistence", "one-log", "durability"],
    ),
    CanarySpec::new(
        "respond-before-fsync",
        InjectedBug::Product(Canary::RespondBeforeFsync),
        "a follower responds before its fsync",
        &["persistence"],
    ),
    CanarySpec::new(
        "entry-applied-twice",
        InjectedBug::Product(Canary::EntryAppliedTwice),
        "an entry is applied twice after a restart",
        &["equal-state"],
    ),
    CanarySpec::new(
        "read-without-index",
        InjectedBug::Product(Canary::ReadWithoutIndex),
        "a follower serves reads without a read index",
        &["stale-read"],
    ),
    CanarySpec::new(
        "write-overtakes-read",
        InjectedBug::Product(Canary::WriteOvertakesRead),
        "a write overtakes an earlier read on the same connection",
        &["replies"],
    ),
    CanarySpec::new(
        "sequence-reused",
        InjectedBug::Product(Canary::SequenceReused),
        "the sequence number of a timed-out batch is reused for different bytes",
        &["durability", "replies", "not-applied", "no-panic"],
    ),
    CanarySpec::new(
        "local-clock-expiry",
        InjectedBug::Product(Canary::LocalClockExpiry),
        "keys expire according to the local clock",
        &["equal-state", "replies"],
    )
    .found_in("expiry-failover", 20),
    CanarySpec::new(
        "resend-applied",
        InjectedBug::Product(Canary::ResendApplied),
        "a retransmitted batch is applied again",
        &["replies", "exactly-once", "equal-state"],
    ),
    CanarySpec::new(
        "restore-loses-sequences",
        InjectedBug::Product(Canary::RestoreLosesSequences),
        "a leader loses the sequence numbers that it delivered while its state was being restored",
        &["progress"],
    )
    .found_in("snapshot-churn", 600),
    CanarySpec::new(
        "sync-lies",
        InjectedBug::SyncLies,
        "disks report a successful fsync without syncing",
        &["persistence", "one-log", "durability"],
    ),
    clients::RELEASE_WITHOUT_TOKEN,
    clients::LOCK_OVERWRITTEN,
    clients::EXTEND_WITH_WRONG_TOKEN,
    clients::LIMITER_NOT_ATOMIC,
    clients::LIMITER_CHECK_THEN_ACT,
    memory::TOKENS_WRAP_AROUND,
    memory::SNAPSHOT_LACKS_TOKENS,
    streams::DELIVERY_NOT_PENDING,
    streams::WORKERS_USE_NOACK,
    streams::GROUP_CURSOR_NOT_ADVANCED,
    streams::ONE_READER_WOKEN,
    memory::LOCKS_EVICTED,
    memory::PROTECTED_KEYS_EVICTED,
    memory::EXPIRING_LISTS_KEPT,
    memory::PERSISTENT_KEYS_EVICTED,
    memory::GROUPS_IGNORED,
    memory::EVICTION_IGNORES_READS,
    memory::POPS_NOT_RECORDED,
    memory::ROOM_IGNORED,
    memory::MODIFIED_KEY_EVICTED,
    memory::GROWTH_UNCHARGED,
    memory::REPLICA_DEPENDENT_BUDGET,
    memory::SMALL_NODE_SHRINKS_CLUSTER,
    CanarySpec::new(
        "transfer-not-atomic",
        InjectedBug::NonAtomicTransfer,
        "money is transferred by two writes outside a transaction",
        &["total-balance"],
    )
    .within(50)
    .alone(),
    CanarySpec::new(
        "request-twice",
        InjectedBug::DuplicateRequest,
        "a client library resends its last complete request before it disconnects",
        &["exactly-once"],
    )
    .within(50)
    .alone(),
    CanarySpec::new(
        "blind-to-stale-reads",
        InjectedBug::StaleReadsWithoutLogChecker,
        "the log checker is disabled, and reads are served without a read index",
        &["linearizable"],
    )
    .within(50),
    CanarySpec::new(
        "blind-to-split-exec",
        InjectedBug::SplitExecWithoutLogChecker,
        "the log checker is disabled, and a transaction's commands are logged separately",
        &["transactions"],
    )
    .within(200),
    CanarySpec::new(
        "unknown-as-not-applied",
        InjectedBug::UnknownAsNotApplied,
        "a checker treats requests with an unknown outcome as not applied",
        &["checker-disagreement"],
    )
    .within(50),
    CanarySpec::new(
        "clock-ahead",
        InjectedBug::ClockAhead,
        "clocks that the plan declares as bounded are one second ahead",
        &["log-time"],
    ),
    CanarySpec::new(
        "task-panics",
        InjectedBug::TaskPanics,
        "a connection's task panics",
        &["no-panic"],
    ),
    CanarySpec::new(
        "host-time-leak",
        InjectedBug::HostTimeLeak,
        "the host's time leaks into a simulated clock",
        &[DETERMINISM],
    )
    .within(5),
    CanarySpec::new(
        "idle-injector",
        InjectedBug::IdleInjector,
        "faults are counted but have no effect",
        &[COVERAGE],
    )
    .found_in("swarm", 200),
    // Elections and log replication.
    CanarySpec::new(
        "vote-before-fsync",
        InjectedBug::Product(Canary::VoteBeforeFsync),
        "votes and vote requests are sent before the hard state is durable",
        &["persistence", "one-leader"],
    ),
    CanarySpec::new(
        "vote-forgotten",
        InjectedBug::Product(Canary::VoteForgotten),
        "a node loses its last vote when it restarts",
        &["persistence", "one-leader"],
    ),
    CanarySpec::new(
        "vote-not-persisted",
        InjectedBug::Product(Canary::VoteNotPersisted),
        "a vote is not persisted if its term is already on disk",
        &["persistence", "one-leader"],
    )
    .found_in("split-votes", 50),
    CanarySpec::new(
        "vote-rejection-lost",
        InjectedBug::Product(Canary::VoteRejectionLost),
        "a rejected vote is decoded as granted",
        &["one-leader"],
    )
    .found_in("split-votes", 200)
    .alone(),
    CanarySpec::new(
        "append-rejection-lost",
        InjectedBug::Product(Canary::AppendRejectionLost),
        "a rejected append is decoded as accepted",
        &["one-log", "durability", "no-unexpected-exit"],
    ),
    CanarySpec::new(
        "no-check-quorum",
        InjectedBug::Product(Canary::NoCheckQuorum),
        "a leader that has lost its quorum does not step down",
        &["stability", "progress"],
    )
    .found_in("leader-without-quorum", 10),
    CanarySpec::new(
        "no-pre-vote",
        InjectedBug::Product(Canary::NoPreVote),
        "an isolated node increments its term without a pre-vote",
        &["stability"],
    )
    .found_in("flapping-node", 10),
    CanarySpec::new(
        "heartbeats-await-disk",
        InjectedBug::Product(Canary::HeartbeatsAwaitDisk),
        "heartbeat responses are delayed by pending disk writes",
        &["stability"],
    )
    .found_in("slow-disks", 10),
    unavailable::SLOW_LEADER_STAYS,
    unavailable::CONNECTIONS_STAY_OPEN,
    unavailable::READY_WITHOUT_PROGRESS,
    unavailable::FULL_MEMBER_KEEPS_CLIENTS,
    unavailable::DISK_SPACE_NOT_RESERVED,
    unavailable::STALL_IGNORES_COMMIT_INDEX,
    unavailable::STALLED_NODE_REACHABLE,
    unavailable::WRITE_WITHOUT_DEADLINE,
    CanarySpec::new(
        "conflict-keeps-one",
        InjectedBug::Product(Canary::ConflictKeepsOne),
        "one entry of a conflicting suffix is not overwritten",
        &["one-log", "no-panic"],
    )
    .alone(),
    CanarySpec::new(
        "rejected-counts-as-logged",
        InjectedBug::Product(Canary::RejectedCountsAsLogged),
        "a proposal rejected during a leadership transfer is treated as logged",
        &["availability"],
    )
    .found_in("full-disk", 100),
    CanarySpec::new(
        "old-term-counted",
        InjectedBug::Product(Canary::OldTermCounted),
        "an entry of an earlier term is committed as soon as a quorum stores it",
        &["one-log", "durability", "persistence", "no-panic"],
    )
    .found_in("figure-8", 100),
    CanarySpec::new(
        "script-not-rolled-back",
        InjectedBug::Product(Canary::ScriptNotRolledBack),
        "a script's writes are not rolled back when it exceeds its budget",
        &["total-balance", "replies", "final-state", "transactions"],
    ),
    CanarySpec::new(
        "scripts-not-suspended",
        InjectedBug::Product(Canary::ScriptsNotSuspended),
        "the scripts in a pipeline still run after one of them has exhausted its budget",
        &["replies", "final-state", "transactions"],
    ),
    CanarySpec::new(
        "resend-skips-one",
        InjectedBug::Product(Canary::ResendSkipsOne),
        "retransmission skips the first pending proposal",
        &["progress"],
    ),
    CanarySpec::new(
        "bootstrap-by-majority",
        InjectedBug::Product(Canary::BootstrapByMajority),
        "a cluster bootstraps as soon as a majority has responded",
        &["progress", "no-unexpected-exit"],
    ),
    CanarySpec::new(
        "older-copy-accepted",
        InjectedBug::Product(Canary::OlderCopyAccepted),
        "an older copy of a member's data directory is accepted as that member",
        &["persistence", "one-log", "durability", "no-unexpected-exit"],
    )
    .found_in("volume-rollback", 10),
    CanarySpec::new(
        "copy-accepted",
        InjectedBug::Product(Canary::CopyAccepted),
        "a member starts from a copy of its data directory as if it were the original",
        &["persistence", "one-log", "durability", "no-unexpected-exit"],
    )
    .found_in("restored-copy", 10),
    lost_disk::WIPED_NODE_ACCEPTED,
    lost_disk::NEW_DISK_SKIPS_REJOIN,
    lost_disk::NEW_DISK_KEEPS_INCARNATION,
    lost_disk::NEW_DISK_WITHOUT_MAJORITY,
    lost_disk::BOOTSTRAP_WITHOUT_WAITING,
    poison::MAJORITY_CANCELS,
    poison::CANCELLATION_IGNORES_LEARNERS,
    poison::OLD_HOLD_REPORT_COUNTS,
    poison::NODE_ON_HOLD_REGISTERS,
    poison::MARK_REMOVAL_NOT_SYNCED,
    poison::MARK_OF_REPLAY_COUNTS,
    poison::REPLAY_IGNORES_CANCELLATION,
    CanarySpec::new(
        "cluster-secret-not-stored",
        InjectedBug::Product(Canary::ClusterSecretNotStored),
        "a member loses the generated cluster secret when it restarts",
        &["progress", "availability"],
    )
    .found_in("interrupted-formation", 10),
    CanarySpec::new(
        "snapshot-has-stale-members",
        InjectedBug::Product(Canary::SnapshotHasStaleMembers),
        "a snapshot contains the member list of the previous snapshot",
        &["no-unexpected-exit", "no-panic", "progress", "one-log"],
    )
    .found_in("membership-churn", 100),
    CanarySpec::new(
        "joint-consensus-skipped",
        InjectedBug::Product(Canary::JointConsensusSkipped),
        "a voter change takes effect without joint consensus",
        &["one-log", "durability", "one-leader", "persistence"],
    )
    .found_in("cut-while-joint", 300),
    CanarySpec::new(
        "any-snapshot-sent",
        InjectedBug::Product(Canary::AnySnapshotSent),
        "a new member is sent a snapshot that was taken before it joined",
        &["progress", "no-panic", "no-unexpected-exit"],
    )
    .found_in("membership-churn", 100),
    CanarySpec::new(
        "removed-leader-stays",
        InjectedBug::Product(Canary::RemovedLeaderStays),
        "a removed leader does not step down",
        &["no-panic"],
    )
    .found_in("membership-churn", 400),
    CanarySpec::new(
        "exits-before-removal-confirmed",
        InjectedBug::Product(Canary::ExitsBeforeRemovalConfirmed),
        "a node exits as soon as its removal is in its own log, before the other nodes have it",
        &["progress"],
    )
    .found_in("shrink-to-one", 100),
    CanarySpec::new(
        "member-gossip-ignored",
        InjectedBug::Product(Canary::MemberGossipIgnored),
        "a node that missed membership changes keeps using its old member list",
        &["progress", "availability"],
    )
    .found_in("all-peers-replaced", 20),
    CanarySpec::new(
        "removal-sent-early",
        InjectedBug::Product(Canary::RemovalSentEarly),
        "a member is notified of its removal before the removal is durable",
        &["progress"],
    )
    .found_in("shrink-to-one", 100),
    CanarySpec::new(
        "removal-not-sent",
        InjectedBug::Product(Canary::RemovalNotSent),
        "a removed member is not notified",
        &["progress"],
    )
    .found_in("shrink-to-one", 20),
    CanarySpec::new(
        "unreadable-snapshot-kept",
        InjectedBug::Product(Canary::UnreadableSnapshotKept),
        "a leader does not replace an unreadable snapshot until the next one is due",
        &["progress", "availability"],
    )
    .found_in("corrupt-snapshot", 200),
    CanarySpec::new(
        "lost-log-votes",
        InjectedBug::Product(Canary::LostLogVotes),
        "a node whose corrupted log was reset votes and acknowledges entries immediately",
        &["persistence", "one-log"],
    )
    .found_in("bit-rot", 50),
    CanarySpec::new(
        "rejoins-after-one-reply",
        InjectedBug::Product(Canary::RejoinsAfterOneReply),
        "a node that has lost its log starts to rejoin after only one voter has replied",
        &["persistence", "one-log", "durability"],
    )
    .found_in("forgotten-term", 100),
    CanarySpec::new(
        "rejoins-without-log",
        InjectedBug::Product(Canary::RejoinsWithoutLog),
        "a node that has lost its log votes before it has caught up",
        &["persistence", "one-log"],
    )
    .found_in("minority-corruption", 100),
    CanarySpec::new(
        "lost-log-still-counts",
        InjectedBug::Product(Canary::LostLogStillCounts),
        "a leader keeps the match index of a node that has lost its log",
        &["progress"],
    )
    .found_in("minority-corruption", 100),
    CanarySpec::new(
        "level-raised-unchecked",
        InjectedBug::Product(Canary::LevelRaisedUnchecked),
        "an upgraded leader raises the semantics level without checking that all members support \
         it",
        &["no-unexpected-exit", "progress", "availability"],
    )
    .found_in("rolling-upgrade", 20),
    CanarySpec::new(
        "snapshot-lacks-level",
        InjectedBug::Product(Canary::SnapshotLacksLevel),
        "a state restored from a snapshot falls back to the first semantics level",
        &["equal-state"],
    )
    .found_in("rolling-upgrade", 50),
    failover::SUSPICION_ENDS_HOLD,
    failover::VOTER_USES_OWN_HOLD,
    failover::CLOSED_LINK_IGNORED,
    failover::EARLY_PRE_VOTE_DROPPED,
    failover::PRE_CANDIDATES_NEVER_WITHDRAW,
    failover::PREDECESSOR_STAYS_REACHABLE,
    failover::LEADER_SUSPECTED_EARLY,
    failover::ELECTIONS_IGNORE_SYNCS,
    // Reads.
    CanarySpec::new(
        "read-lease",
        InjectedBug::Product(Canary::ReadLease),
        "reads trust the leader's lease",
        &["stale-read", "linearizable"],
    )
    .found_in("paused-leader-read", 10),
    failover::LEASE_TOO_LONG,
    failover::LEASE_STARTS_AT_RESPONSE,
    CanarySpec::new(
        "lease-at-election",
        InjectedBug::Product(Canary::LeaseAtElection),
        "a new leader holds a lease before it knows the commit index",
        &["stale-read", "linearizable"],
    )
    .found_in("lease-at-election", 100),
    failover::LEASE_IN_TRANSFER,
    CanarySpec::new(
        "lease-without-clock",
        InjectedBug::Product(Canary::LeaseWithoutClock),
        "a read uses the lease without checking the clock",
        &["stale-read", "linearizable"],
    )
    .found_in("paused-leader-read", 10),
    CanarySpec::new(
        "lease-reads-applied",
        InjectedBug::Product(Canary::LeaseReadsApplied),
        "a lease read uses the applied index instead of the commit index",
        &["stale-read", "linearizable"],
    )
    .found_in("lease-cut-off", 10),
    failover::VOTE_AFTER_START,
    CanarySpec::new(
        "read-context-reused",
        InjectedBug::Product(Canary::ReadContextReused),
        "read context numbers restart in each round",
        &["stale-read", "linearizable"],
    )
    .found_in("slow-read-index", 10),
    CanarySpec::new(
        "stale-read-response",
        InjectedBug::Product(Canary::StaleReadResponse),
        "a response to an earlier read round completes the current one",
        &["stale-read", "linearizable"],
    )
    .found_in("slow-read-index", 10),
    CanarySpec::new(
        "read-joins-round",
        InjectedBug::Product(Canary::ReadJoinsRound),
        "a read joins a round that is already in flight",
        &["stale-read", "linearizable"],
    )
    .found_in("slow-read-index", 10),
    CanarySpec::new(
        "read-before-applied",
        InjectedBug::Product(Canary::ReadBeforeApplied),
        "a read does not wait for its read index to be applied",
        &["stale-read", "linearizable"],
    ),
    CanarySpec::new(
        "serves-too-early",
        InjectedBug::Product(Canary::ServesTooEarly),
        "a node serves clients before its registration is applied",
        &["stale-read", "linearizable"],
    )
    .found_in("single-node", 100),
    CanarySpec::new(
        "read-past-deadline",
        InjectedBug::Product(Canary::ReadPastDeadline),
        "a read of a key past its deadline does not wait for the expiry to be logged",
        &["expiry"],
    )
    .within(500),
    CanarySpec::new(
        "read-expires-by-clock",
        InjectedBug::Product(Canary::ReadExpiresByClock),
        "a read expires a key according to the local clock",
        &["replies", "expiry", "stale-read"],
    ),
    CanarySpec::new(
        "stale-read-overtakes",
        InjectedBug::Product(Canary::StaleReadOvertakes),
        "a stale read overtakes earlier writes on the same connection",
        &["stale-read", "replies"],
    ),
    CanarySpec::new(
        "deletes-need-disk-space",
        InjectedBug::Product(Canary::DeletesNeedDiskSpace),
        "deletes are rejected like other writes when the disk is full",
        &["rejections"],
    )
    .found_in("full-members", 40)
    .alone(),
    CanarySpec::new(
        "stale-read-uses-index",
        InjectedBug::Product(Canary::StaleReadUsesIndex),
        "a stale read requests a read index",
        &["rejections"],
    )
    .found_in("lost-quorum", 50)
    .alone(),
    // Storage.
    disk::FSYNC_ERROR_IGNORED,
    disk::SEGMENT_NAME_UNSYNCED,
    disk::SNAPSHOT_UNSYNCED,
    disk::PARTIAL_SNAPSHOT_LOADED,
    disk::IDENTITY_UNSYNCED,
    disk::TORN_TAIL_ACCEPTED,
    disk::CORRUPTION_TREATED_AS_END,
    disk::LOG_END_IGNORED,
    disk::COMPACTS_TOO_MUCH,
    disk::LOG_KEPT,
    history::NOT_TRIMMED,
    history::LOSES_SEGMENTS,
    history::HAS_UNCOMMITTED,
    history::KEEPS_DIVERGED,
    history::RESTORE_DROPS_EXPIRY,
    history::LOAD_IGNORES_LIMIT,
    history::LOAD_MISSES_EVICTIONS,
    history::BACKUP_EXCESS_EVICTED,
    history::LOAD_DROPS_LAST_PART,
    history::UNDO_OVERWRITES,
    history::UNDO_MISSES_DELETION,
    history::UNDO_MISSES_REMOVAL,
    disk::INSTALL_NOT_SAVED,
    disk::RECOVERY_SKIPPED,
    disk::INCARNATION_REUSED,
    disk::INCARNATION_NOT_SAVED,
    snapshots::LACKS_DEADLINES,
    fields::SNAPSHOT_LACKS_DEADLINES,
    snapshots::LACKS_GATEWAYS,
    snapshots::LACKS_PARTS,
    snapshots::LACKS_SCRIPTS,
    snapshots::LACKS_DELETIONS,
    settings::STARTUP_SETTINGS_NOT_REPLICATED,
    settings::MISSING_FLAG_RESETS,
    settings::OUTDATED_FLAG_APPLIED,
    settings::SNAPSHOT_LACKS_START_RECORDS,
    settings::SNAPSHOT_LACKS_HIGH_DATABASES,
    snapshots::UNFROZEN,
    snapshots::LOSES_FLUSHED,
    snapshots::WRONG_PREFIX_RESUMED,
    snapshots::DIVERGED_NODE_SERVES,
    snapshots::COMPACTION_IGNORES_FOLLOWERS,
    snapshots::LOST_REPLY_REJECTED,
    snapshots::SUBSCRIBERS_KEPT,
    // Log time.
    CanarySpec::new(
        "clock-steps-back",
        InjectedBug::Product(Canary::ClockStepsBack),
        "a new leader continues from its own clock, even if that is behind the last stamp",
        &["log-time"],
    ),
    CanarySpec::new(
        "leader-trusts-its-clock",
        InjectedBug::Product(Canary::LeaderTrustsItsClock),
        "a new leader takes log time from its own clock",
        &["log-time", "lock-retention", "expiry"],
    )
    .found_in("clock-jump", 10),
    CanarySpec::new(
        "clock-follows-jumps",
        InjectedBug::Product(Canary::ClockFollowsJumps),
        "log time immediately follows a jump of the leader's clock",
        &["log-time", "lock-retention", "expiry"],
    )
    .found_in("clock-jump", 10),
    CanarySpec::new(
        "sample-delay-ignored",
        InjectedBug::Product(Canary::SampleDelayIgnored),
        "the latest time sample is used without allowing for its network delay",
        &["log-time", "lock-retention"],
    ),
    CanarySpec::new(
        "stale-samples-trusted",
        InjectedBug::Product(Canary::StaleSamplesTrusted),
        "a node trusts time samples that were buffered while it was paused",
        &["log-time", "lock-retention"],
    )
    .found_in("pause-after-restart", 600),
    clocks::KEYS_EXPIRE_BY_WALL_TIME,
    clocks::MINORITY_STEPS_WALL_TIME,
    clocks::WALL_TIME_NEVER_STEPS,
    clocks::DOWNTIME_BY_OWN_CLOCK,
    clocks::CLOCK_STEP_COUNTS_AS_DOWNTIME,
    clocks::REQUESTS_SHARE_TIME,
    // Command semantics.
    CanarySpec::new(
        "latest-ignored",
        InjectedBug::Product(Canary::LatestIgnored),
        "the deadline of a request is ignored",
        &["replies", "final-state", "not-applied"],
    ),
    CanarySpec::new(
        "parts-kept",
        InjectedBug::Product(Canary::PartsKept),
        "the first multi-part batch stays in the buffer and precedes the next one",
        &["replies", "stale-read", "exactly-once", "durability", "no-unexpected-exit"],
    )
    .found_in("big-values", 12),
    CanarySpec::new(
        "replica-dependent-seed",
        InjectedBug::Product(Canary::ReplicaDependentSeed),
        "random choices depend on what this replica has executed",
        &["equal-state", "replies"],
    )
    .found_in("random-writes", 10),
    CanarySpec::new(
        "replica-dependent-order",
        InjectedBug::Product(Canary::ReplicaDependentOrder),
        "the order of set members depends on what this replica has executed",
        &["replies"],
    )
    .found_in("all-commands", 20),
    CanarySpec::new(
        "keep-ttl-clears",
        InjectedBug::Product(Canary::KeepTtlClears),
        "a command that should keep the TTL clears it",
        &["replies", "final-state", "expiry"],
    )
    .within(50),
    CanarySpec::new(
        "frame-length-used",
        InjectedBug::Product(Canary::FrameLengthUsed),
        "commands take the length of a compressed string's frame for that of the string",
        &["replies", "final-state", "linearizable", "stale-read"],
    )
    .found_in(crate::scenario::compression::NAME, 20),
    fields::KEEPS_DEADLINE,
    CanarySpec::new(
        "no-op-without-index",
        InjectedBug::Product(Canary::NoOpWithoutIndex),
        "a follower answers a no-op write from its local state without a read index",
        &["stale-read"],
    )
    .found_in(crate::scenario::NO_OPS, 20),
    CanarySpec::new(
        "deadline-only-sooner",
        InjectedBug::Product(Canary::DeadlineOnlySooner),
        "a key's deadline can only be moved earlier",
        &["replies", "final-state", "expiry", "lock-retention"],
    )
    .within(50),
    CanarySpec::new(
        "watches-ignored",
        InjectedBug::Product(Canary::WatchesIgnored),
        "EXEC ignores watched keys",
        &["watch", "replies", "linearizable", "transactions"],
    )
    .within(50),
    CanarySpec::new(
        "watch-misses-expiry",
        InjectedBug::Product(Canary::WatchMissesExpiry),
        "the expiry of a watched key does not count as a change",
        &["replies"],
    )
    .found_in("watched-expiry", 10),
    CanarySpec::new(
        "watch-not-awaited",
        InjectedBug::Product(Canary::WatchNotAwaited),
        "commands after WATCH run before its precondition is established",
        &["durability", "replies"],
    )
    .found_in("watched-expiry", 10),
    CanarySpec::new(
        "rejected-watch-ignored",
        InjectedBug::Product(Canary::RejectedWatchIgnored),
        "the commands that are pipelined after a rejected WATCH are served",
        &["rejections"],
    )
    .found_in("rejected-watch", 10),
    CanarySpec::new(
        "exec-not-atomic",
        InjectedBug::Product(Canary::ExecNotAtomic),
        "a transaction's commands are logged separately",
        &["durability", "exactly-once", "linearizable", "transactions"],
    )
    .within(50),
    CanarySpec::new(
        "discard-keeps-watches",
        InjectedBug::Product(Canary::DiscardKeepsWatches),
        "DISCARD leaves the keys watched",
        &["watch"],
    )
    .found_in("watched-expiry", 10)
    .alone(),
    CanarySpec::new(
        "script-deadline-late",
        InjectedBug::Product(Canary::ScriptDeadlineLate),
        "a deadline set by a script is one millisecond late",
        &["stale-read", "replies", "final-state"],
    )
    .within(50),
    CanarySpec::new(
        "keys-omits-last",
        InjectedBug::Product(Canary::KeysOmitsLast),
        "a reply that lists keys omits the last one",
        &["final-state"],
    )
    .within(10)
    .alone(),
    messages::SKIPPED,
    messages::TWICE,
    messages::PUBLISH_OVERTAKES,
    messages::REVERSED,
    messages::SETTING_NOT_REPLICATED,
    messages::EXPIRY_EVENTS_DROPPED,
    messages::PATTERNS_UNCOUNTED,
    messages::SUBSCRIPTIONS_SURVIVE_RESTART,
    client_cache::NO_INVALIDATION_ON_EXPIRY,
    client_cache::NO_INVALIDATION_ON_RESTORE,
    queues::LAST_IN_FIRST_OUT,
    queues::SERVED_TWICE,
    queues::WAKE_UP_LOST,
    queues::GHOSTS,
    queues::SESSION_NEVER_EXPIRES,
    queues::LEFT_OUT_OF_SNAPSHOTS,
    queues::REVERSED_BY_SNAPSHOTS,
    queues::UNREACHABLE_WAITER_SERVED,
    queues::UNREACHABLE_NOT_LOGGED,
    queues::REACHABLE_NOT_LOGGED,
    // Connections.
    clients::SUBMITTED_WRITE_REJECTED,
    CanarySpec::new(
        "local-replies-overtake",
        InjectedBug::Product(Canary::LocalRepliesOvertake),
        "local replies overtake earlier pending replies",
        &["replies", "protocol"],
    )
    .within(50),
    CanarySpec::new(
        "output-unbounded",
        InjectedBug::Product(Canary::OutputUnbounded),
        "commands keep running while their client does not read its replies",
        &["memory"],
    )
    .found_in("connection-storms", 5)
    .alone(),
    CanarySpec::new(
        "discard-replies-twice",
        InjectedBug::Product(Canary::DiscardRepliesTwice),
        "DISCARD is answered twice",
        &["protocol"],
    )
    .found_in("watched-expiry", 10)
    .alone(),
    CanarySpec::new(
        "listener-closed",
        InjectedBug::Product(Canary::ListenerClosed),
        "the listener closes during a connection storm",
        &["availability"],
    )
    .within(100),
    CanarySpec::new(
        "reply-before-apply",
        InjectedBug::Product(Canary::ReplyBeforeApply),
        "a plain SET is acknowledged when it is submitted, before it is applied",
        &["real-time"],
    )
    .found_in("calm", 200)
    .alone(),
    CanarySpec::new(
        "dead-leader-advertised",
        InjectedBug::Product(Canary::DeadLeaderAdvertised),
        "while there is no leader, the last leader is advertised even if it is down",
        &["discovery"],
    )
    .found_in("lost-quorum", 10)
    .alone(),
    once::SNAPSHOT_LACKS_TABLES,
    once::NO_OP_NOT_RECORDED,
    once::LOWER_NUMBER_RUNS,
    once::ERASED_REQUEST_RUNS,
    once::IGNORED_BY_EXEC,
    fair_locks::NEWEST_WAITER_FIRST,
    fair_locks::EXPIRY_WAKES_NOBODY,
    fair_locks::EVICTED,
    reliable_queues::KEPT_AFTER_DISCONNECT,
    reliable_queues::KEPT_AFTER_RESTART,
    deliveries::FINAL_AT_ONCE,
    deliveries::UNREPORTED_RETURNS,
    deliveries::STALE_RECORD_TRUSTED,
    departures::APPLIED_LATE,
    departures::TICK_FIRST,
    feeds::KEEPS_ROLLED_BACK,
    feeds::LACKS_EXPIRY,
    feeds::RESUMED_AT_END,
    search::MISSES_EXPIRY,
    search::MISSES_ROLLBACK,
    search::BACKFILL_FORGETS_KEY,
    search::TRUSTS_LATER_POSTINGS,
    search::SEES_LATER_DOCUMENT,
    search::RETURNS_LATER_VALUE,
    search::RECOMPUTES_CENTER,
    shard::OWNER_UNCHECKED,
    shard::OWNER_UNCHECKED_BY_READS,
    shard::SETTLED_ANYWHERE,
    shard::SCRIPT_LEAVES_SLOT,
    shard::DEAD_LETTER_IN_OTHER_SLOT,
    shard::NEW_SHARD_SERVES,
    shard::CONFIRMED_EARLY,
    shard::CHANGED_LOCALLY,
    shard::FORWARDED_BY_ALL,
    shard::NOT_FORWARDED,
    moves::SLOT_CHECKED_ONLY_BY_GATEWAY,
    moves::WAITING_READ_IGNORES_MOVE,
    moves::NO_OP_IGNORES_MOVE,
    moves::ACTIVATED_EARLY,
    moves::ABORTED_AFTER_COMMIT,
    moves::STAGED_AFTER_DISCARD,
    moves::PART_STORED_TWICE,
    moves::SNAPSHOT_LACKS_BATCH,
    moves::FLUSH_DURING_MOVE,
    moves::MEMORY_UNCHECKED,
    moves::KEEPS_TIMES,
    moves::KEEPS_FIELD_TIMES,
    moves::KEEPS_REVISION,
    moves::WATCH_IGNORES_MOVE,
    moves::SESSIONS_STAY,
    moves::SESSION_NUMBERS_STAY,
    moves::REDIRECT_RECORDED,
    moves::WAITER_SURVIVES,
    moves::JOBS_STAY,
    moves::EMITS_EVENTS,
    moves::INDEX_NOT_RESERVED,
    moves::SEARCH_IGNORES_SLOTS,
    moves::RECOVERED_SERVES,
    moves::RETRIES_REVERSED,
    moves::LOST_TOKENS_IGNORED,
    moves::SNAPSHOT_LACKS_LEAD,
    moves::COPY_SERVES,
    moves::NAME_IS_IDENTITY,
    moves::ADDRESS_UNCHECKED,
    moves::REPLACED_SERVES,
    CanarySpec::new(
        "input-leaks",
        InjectedBug::Product(Canary::InputLeaks),
        "a partial command from a closed connection is prepended to the next connection's input",
        &["protocol", "replies", "exactly-once", "durability"],
    )
    .within(50),
];
