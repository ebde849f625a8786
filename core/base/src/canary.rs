//! Canaries: injected bugs that verify the simulator's checkers.
//!
//! Each canary reproduces a mistake that similar systems have made. It is guarded by `is_injected`
//! at the line where the mistake would occur. The simulator enables one canary at a time and must
//! detect it. Canaries exist only in builds with the `canaries` feature, and the `steadfast` binary
//! does not compile with that feature. In other builds, `is_injected` is always false.

/// A bug that can be injected. `sim/src/canary/list.rs` lists the checkers that must detect each
/// one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u16)]
pub enum Canary {
    /// Entries count as durable as soon as they are passed to the log.
    AckBeforeFsync = 1,
    /// A follower sends responses and votes before the state that they acknowledge is durable.
    RespondBeforeFsync,
    /// The first batch after a restart from a snapshot is executed twice.
    EntryAppliedTwice,
    /// Every node serves reads from its applied state, without a read index.
    ReadWithoutIndex,
    /// A write overtakes earlier reads on the same connection.
    WriteOvertakesRead,
    /// The sequence number of a batch that timed out is reused for the next batch.
    SequenceReused,
    /// Keys expire by the node's local clock instead of log time.
    LocalClockExpiry,
    /// A resent batch is executed again.
    ResendApplied,
    /// A leader that restarts from a snapshot forgets the proposals that it delivered during the
    /// restore, and then treats every later proposal as out of sequence. This was a real bug, found
    /// by seeds 9, 22, 77 and 230 at commit 36edf18.
    RestoreLosesSequences,
    /// Heartbeat responses wait for pending disk writes.
    HeartbeatsAwaitDisk,
    /// A leader does not step down even though its disk is consistently slower than a follower's.
    SlowLeaderStays,

    // ---- elections and log replication ----
    /// Votes and vote requests are sent before the hard state is durable. Append responses still
    /// wait for it.
    VoteBeforeFsync,
    /// The vote cast in the most recent term is lost on restart.
    VoteForgotten,
    /// A vote is not treated as a change to the hard state if its term is already on disk.
    VoteNotPersisted,
    /// A rejected vote is decoded as granted.
    VoteRejectionLost,
    /// A rejected append is decoded as acknowledged.
    AppendRejectionLost,
    /// A leader that has lost contact with a quorum does not step down.
    NoCheckQuorum,
    /// An isolated node increments its term without a pre-vote.
    NoPreVote,
    /// When an append overwrites a conflicting suffix, the first entry of the old suffix is kept.
    ConflictKeepsOne,
    /// A proposal that was rejected during a leadership transfer counts as logged.
    RejectedCountsAsLogged,
    /// A leader commits an entry of an earlier term as soon as a quorum has stored it.
    OldTermCounted,
    /// The writes of a script that exceeds its budget are not rolled back.
    ScriptNotRolledBack,
    /// The scripts in a pipeline still run after one of them has exhausted its budget.
    ScriptsNotSuspended,
    /// A replicated setting changes only on the node that received the command.
    SettingNotReplicated,
    /// The settings that a node applies at startup take effect only on that node.
    StartupSettingsNotReplicated,
    /// A member that restarts without a flag resets that setting on all nodes.
    MissingFlagResets,
    /// A member applies a changed flag although the cluster has moved on from its previous one.
    OutdatedFlagApplied,
    /// Locks are evicted like any other key.
    LocksEvicted,
    /// Keys that match `evict-protect-keys` are evicted like any other key.
    ProtectedKeysEvicted,
    /// Lists, sorted sets and streams are protected even if they have a TTL.
    ExpiringListsKept,
    /// Keys without a TTL are evicted although they are within their share.
    PersistentKeysEvicted,
    /// Keys without a TTL are evicted although another group fills the memory.
    GroupsIgnored,
    /// A blocking pop is final before its reply has been sent.
    PopFinalAtOnce,
    /// The jobs of a pop return if its node reports nothing.
    UnreportedPopReturns,
    /// A restarted node trusts its record of pops although the volume was mounted again.
    StalePopRecordTrusted,
    /// The leader chooses the keys to evict without regard to reads.
    EvictionIgnoresReads,
    /// A pop does not record that its collection is a queue.
    PopsNotRecorded,
    /// A gateway sends a large request without waiting for room.
    RoomIgnored,
    /// Fencing tokens wrap around after six bits.
    TokensWrapAround,
    /// Stream entries that are delivered to a consumer group are not added to its pending list.
    DeliveryNotPending,
    /// Entries delivered by a blocking group read are still treated as undelivered.
    GroupCursorNotAdvanced,
    /// A new stream entry wakes only the first waiter.
    OneReaderWoken,
    /// A key is evicted even if it was modified after it was chosen.
    ModifiedKeyEvicted,
    /// Waiters on an unreachable node are served like any other waiter.
    UnreachableWaiterServed,
    /// The pub/sub messages of one entry are delivered in reverse order.
    MessagesReversed,
    /// Waiters are restored from a snapshot in reverse order.
    WaitersReversed,
    /// Resending to a new leader skips the first proposal.
    ResendSkipsOne,
    /// A cluster bootstraps as soon as a majority of its members has responded.
    BootstrapByMajority,
    /// A node that runs on an older copy of a member's directory is accepted as that member.
    OlderCopyAccepted,
    /// A member starts from a copy of its directory as if it were the original.
    CopyAccepted,
    /// A node with an empty disk is accepted under its former identity.
    WipedNodeAccepted,
    /// A member whose new disk was registered takes part in Raft as if it had lost nothing.
    NewDiskSkipsRejoin,
    /// Requests are cancelled once a majority of the members is on hold.
    MajorityCancels,
    /// Requests are cancelled once all voters are on hold.
    CancellationIgnoresLearners,
    /// A report counts although its node has registered since.
    OldHoldReportCounts,
    /// A node on hold registers, and so serves clients.
    NodeOnHoldRegisters,
    /// A node answers a marked request before the removal of the mark is durable.
    MarkRemovalNotSynced,
    /// A member with a full disk keeps its clients, although the other members can write.
    FullMemberKeepsClients,
    /// A large write is proposed without a reservation of disk space.
    DiskSpaceNotReserved,
    /// The mark of a replayed request counts as proof that no client has seen its result.
    MarkOfReplayCounts,
    /// The replay at startup runs cancelled requests.
    ReplayIgnoresCancellation,
    /// A member whose new disk was registered keeps the incarnation of a first start.
    NewDiskKeepsIncarnation,
    /// A leader proposes a member's new disk although no majority responds.
    NewDiskWithoutMajority,
    /// A node that is the only configured member bootstraps a new cluster without waiting to see
    /// whether an existing cluster contacts it.
    BootstrapWithoutWaiting,
    /// A node does not save the generated cluster secret in its bootstrap record.
    ClusterSecretNotStored,
    /// A leader whose newest snapshot is unreadable waits for the next scheduled one. This was a
    /// real bug, found by seed 13258 at commit b527f01.
    UnreadableSnapshotKept,

    // ---- membership ----
    /// A snapshot contains the member list of the previous snapshot.
    SnapshotHasStaleMembers,
    /// A new voter set takes effect without joint consensus as soon as the change is committed.
    JointConsensusSkipped,
    /// A new member is sent any existing snapshot, however old.
    AnySnapshotSent,
    /// A leader that has been removed keeps leading.
    RemovedLeaderStays,
    /// A node exits as soon as its own log contains its removal, even if the other members do not
    /// have that entry yet.
    ExitsBeforeRemovalConfirmed,
    /// A node that was unreachable during a membership change keeps using its old member list.
    MemberGossipIgnored,
    /// A member is notified of its removal before the removal is final.
    RemovalSentEarly,
    /// A removed member is not notified.
    RemovalNotSent,

    // ---- reads ----
    /// Raft trusts its tick-based lease when it should confirm leadership with a quorum.
    ReadLease,
    /// A lease outlasts the period during which voters refuse to vote for another candidate.
    LeaseTooLong,
    /// A follower ends its vote hold when the link to the leader closes.
    SuspicionEndsHold,
    /// A voter takes the length of its hold from its own settings.
    VoterUsesOwnHold,
    /// A follower waits for the failover timeout although the leader's link has closed.
    ClosedLinkIgnored,
    /// A voter drops a pre-vote request that arrives before it suspects the leader.
    EarlyPreVoteDropped,
    /// Followers that start a pre-vote together all become candidates.
    PreCandidatesNeverWithdraw,
    /// A new leader treats its silent predecessor as reachable.
    PredecessorStaysReachable,
    /// A follower suspects the leader as soon as its vote hold ends.
    LeaderSuspectedEarly,
    /// An election times out while the votes are being stored.
    ElectionsIgnoreSyncs,
    /// A lease starts when the responses to a read round arrive, rather than when the requests were
    /// sent.
    LeaseStartsAtResponse,
    /// A new leader has a lease immediately, before it knows the commit index.
    LeaseAtElection,
    /// A lease survives a leadership transfer.
    LeaseInTransfer,
    /// A read relies on a lease without checking the clock.
    LeaseWithoutClock,
    /// A lease read uses the applied index instead of the commit index.
    LeaseReadsApplied,
    /// A node votes immediately after startup.
    VoteAfterStart,
    /// Each read round restarts the numbering of its contexts.
    ReadContextReused,
    /// A response to an earlier read round completes the current round.
    StaleReadResponse,
    /// A read joins a round that is already in flight.
    ReadJoinsRound,
    /// A read does not wait until its read index is applied.
    ReadBeforeApplied,
    /// A node serves clients before its own registration is applied.
    ServesTooEarly,
    /// A read does not wait for log time to catch up with a deadline that has already passed
    /// according to the local clock.
    ReadPastDeadline,
    /// A read treats a key as expired based on the local clock.
    ReadExpiresByClock,
    /// A stale read does not wait for earlier writes on its connection.
    StaleReadOvertakes,
    /// A stale read requests a read index like a linearizable read.
    StaleReadUsesIndex,

    // ---- upgrades and waiters ----
    /// An upgraded leader raises the semantics level without checking that all members support it.
    LevelRaisedUnchecked,
    /// Restoring a snapshot resets the semantics level to the first level.
    SnapshotLacksLevel,
    /// The requests of an entry get the same value from `TIME`.
    RequestsShareTime,
    /// Snapshots omit waiters.
    SnapshotLacksWaiters,
    /// The waiters of a key are served in last-in, first-out order.
    WaitersLastInFirstOut,
    /// A served waiter stays blocked and is served again.
    ServedTwice,
    /// Elements that a served waiter pushes do not wake other waiters.
    WakeUpLost,
    /// The waiters of a dead gateway stay blocked and pop elements that no client receives.
    GhostWaiters,
    /// A leader never expires the session of an unresponsive gateway.
    SessionNeverExpires,
    /// A leader does not log that a gateway is unreachable.
    UnreachableNotLogged,
    /// A leader does not log that a gateway is reachable again.
    ReachableNotLogged,

    // ---- rejoining after log loss ----
    /// A node that has discarded its damaged log votes and acknowledges entries immediately.
    LostLogVotes,
    /// A rejoining node accepts Raft messages as soon as one voter has replied.
    RejoinsAfterOneReply,
    /// A rejoining node votes as soon as all voters have replied, even if it has not recovered its
    /// log.
    RejoinsWithoutLog,
    /// The leader keeps the match index of a node that has lost its log.
    LostLogStillCounts,

    // ---- storage ----
    /// A failed log sync is recorded, but writing continues.
    FsyncErrorIgnored,
    /// The directory entry of a new segment is not synced.
    SegmentNameUnsynced,
    /// A snapshot file is renamed before its contents are durable.
    SnapshotUnsynced,
    /// A snapshot is written under its final name, and loaded without checking its length and
    /// checksum.
    PartialSnapshotLoaded,
    /// A new node metadata file is renamed before its contents are durable.
    IdentityUnsynced,
    /// A log record of the right length is accepted regardless of its checksum.
    TornTailAccepted,
    /// Corruption in the middle of the log is treated as the end of the log.
    CorruptionTreatedAsEnd,
    /// Recovery does not compare the log with its recorded end.
    LogEndIgnored,
    /// Compaction looks only at which write group was current when the newest snapshot was taken,
    /// so it removes entries that are newer than the snapshot.
    CompactsTooMuch,
    /// Compaction ignores lagging members.
    CompactionIgnoresFollowers,
    /// Compaction never removes obsolete segments.
    LogKept,
    /// The retained history ignores its limits.
    HistoryNotTrimmed,
    /// At startup, a segment whose rename to the history was lost is deleted.
    HistoryLosesSegments,
    /// A replay of the history applies entries that were never committed.
    HistoryHasUncommitted,
    /// The repair of a diverged state leaves the diverged snapshots in the history.
    HistoryKeepsDiverged,
    /// A snapshot from the leader is installed but not saved.
    InstallNotSaved,
    /// A node starts with an empty log regardless of its disk contents.
    RecoverySkipped,
    /// A restart reuses the previous incarnation.
    IncarnationReused,
    /// A new incarnation is used but not saved.
    IncarnationNotSaved,

    // ---- state snapshots ----
    /// A key that changes while a snapshot is being written is saved with its new value.
    SnapshotUnfrozen,
    /// A database that is flushed while a snapshot is being written is missing from the snapshot.
    SnapshotLosesFlushed,
    /// Snapshots omit key deadlines.
    SnapshotLacksDeadlines,
    /// Snapshots omit hash field deadlines.
    SnapshotLacksFieldDeadlines,
    /// Snapshots omit the gateway records.
    SnapshotLacksGateways,
    /// Snapshots omit partially received batches.
    SnapshotLacksParts,
    /// Snapshots omit the script cache.
    SnapshotLacksScripts,
    /// Snapshots omit the revision, from which fencing tokens continue.
    SnapshotLacksTokens,
    /// Snapshots omit how far the fencing tokens are ahead of log time.
    SnapshotLacksLead,
    /// Snapshots omit the deletions that WATCH must detect.
    SnapshotLacksDeletions,
    /// Snapshots omit the start records of the nodes.
    SnapshotLacksStartRecords,
    /// Snapshots omit the keys of databases above 15.
    SnapshotLacksHighDatabases,
    /// A partial file from an interrupted transfer is resumed even if it belongs to another
    /// snapshot, and the final checksum is not verified.
    WrongPrefixResumed,

    // ---- log time ----
    /// A new leader resumes log time from its own wall clock, even if that clock is behind the last
    /// stamp.
    ClockStepsBack,
    /// A new leader resumes log time from its own wall clock, unless that clock is behind the last
    /// stamp.
    LeaderTrustsItsClock,
    /// When the leader's wall clock jumps, log time immediately jumps with it.
    ClockFollowsJumps,
    /// Keys expire by wall time, so a forward clock jump shortens their TTLs.
    KeysExpireByWallTime,
    /// Wall time is stepped to match the leader's clock even if the other clocks disagree.
    MinorityStepsWallTime,
    /// Wall time never steps.
    WallTimeNeverSteps,
    /// After a full cluster outage, the new leader measures the downtime using only its own clock.
    DowntimeByOwnClock,
    /// After all processes restart, a forward step of the clocks counts as downtime.
    ClockStepCountsAsDowntime,
    /// The latest time sample is used as if it had no network delay.
    SampleDelayIgnored,
    /// A node that resumes from a pause trusts the time samples that were queued in its buffers.
    StaleSamplesTrusted,

    // ---- commands ----
    /// The `latest` time of a request is ignored.
    LatestIgnored,
    /// The parts of the first split batch are kept and prepended to the next split batch.
    PartsKept,
    /// Random choices depend on how many commands this replica has executed since startup.
    ReplicaDependentSeed,
    /// The order of set members in replies depends on what this replica has executed.
    ReplicaDependentOrder,
    /// A command that should keep the deadline clears it.
    KeepTtlClears,
    /// `STRLEN` and `APPEND` take the length of a frame for that of its string.
    FrameLengthUsed,
    /// An overwritten hash field keeps its deadline.
    FieldKeepsDeadline,
    /// If a write would be a no-op on a node's applied state, the node replies without obtaining a
    /// read index.
    NoOpWithoutIndex,
    /// A deadline can be moved earlier but not later.
    DeadlineOnlySooner,
    /// EXEC ignores the watched keys.
    WatchesIgnored,
    /// The expiry of a watched key does not count as a change.
    WatchMissesExpiry,
    /// Commands after WATCH do not wait until its precondition is recorded.
    WatchNotAwaited,
    /// A connection stays open after its WATCH was rejected.
    RejectedWatchIgnored,
    /// The commands of a transaction are logged one by one.
    ExecNotAtomic,
    /// DISCARD leaves the keys watched.
    DiscardKeepsWatches,
    /// A deadline that a script sets is a millisecond late.
    ScriptDeadlineLate,
    /// Key listings omit the last key.
    KeysOmitsLast,

    // ---- ONCE ----
    /// Snapshots omit the rows of the system tables.
    SnapshotLacksTables,
    /// A request that replies nil is not recorded in its session.
    OnceNoOpNotRecorded,
    /// A request runs although its session has already used a higher number.
    OnceLowerNumberRuns,
    /// A request runs again if its reply has been erased.
    OnceErasedRequestRuns,
    /// EXEC is proposed without its session and number.
    OnceIgnoredByExec,

    // ---- BSETNX ----
    /// A free lock goes to the waiter that arrived last.
    NewestLockWaiterFirst,
    /// The expiry of a lock does not wake its waiters.
    LockExpiryWakesNobody,
    /// A BSETNX lock is evicted like any other key.
    FairLockEvicted,

    // ---- QUEUE ----
    /// The job of a closed connection stays pending.
    JobKeptAfterDisconnect,
    /// The jobs of a node's clients stay pending when the node restarts.
    JobsKeptAfterRestart,
    /// A waiter is served although the same entry records that its client is gone.
    DeparturesAppliedLate,
    /// A new leader advances log time before it logs which gateways are gone.
    TickBeforeDepartures,

    // ---- FEED ----
    /// The feed entries of a request survive its rollback.
    FeedKeepsRolledBack,
    /// Feeds do not record the expiry of keys.
    FeedLacksExpiry,

    // ---- search ----
    /// The search indexes are not updated when a key or a hash field expires.
    IndexMissesExpiry,
    /// The search indexes are not updated after a rollback.
    IndexMissesRollback,
    /// After a snapshot is loaded, a key that a backfill has indexed only in part counts as
    /// complete.
    BackfillForgetsUnfinishedKey,
    /// A paused search uses the current postings of a document that has changed.
    SearchTrustsLaterPostings,
    /// A paused search sees the second version of a document that has changed twice.
    SearchSeesLaterDocument,
    /// A paused search returns the current value of a key that has changed.
    SearchReturnsLaterValue,
    /// After a snapshot is loaded, a vector field gets a new center.
    RestoreRecomputesCenter,

    // ---- connections ----
    /// A submitted command whose outcome is unknown is reported as not applied.
    SubmittedWriteRejected,
    /// An unavailable node keeps its connections open.
    ConnectionsStayOpen,
    /// A node that makes no progress reports that it is ready.
    ReadyWithoutProgress,
    /// A node counts as stalled whenever its disk is slow, even if all disks are.
    StallIgnoresCommitIndex,
    /// The leader ignores a node's report that it cannot serve its blocked clients.
    StalledNodeReachable,
    /// A write can be logged at any time after its connection was closed.
    WriteWithoutDeadline,
    /// Immediate replies overtake earlier pending replies.
    LocalRepliesOvertake,
    /// A client's commands keep running even though the client is not reading the replies.
    OutputUnbounded,
    /// When the disk is full, deletes are rejected like any other write.
    DeletesNeedDiskSpace,
    /// A command whose reply was lost to a snapshot install is reported as not applied.
    LostReplyRejected,
    /// A node keeps accepting commands after detecting that its state has diverged.
    DivergedNodeServes,
    /// Subscribers stay connected after a snapshot install has skipped messages.
    SubscribersKept,
    /// A partial command from a closed connection stays in the input buffer when the next
    /// connection reuses that buffer.
    InputLeaks,
    /// DISCARD gets two replies.
    DiscardRepliesTwice,
    /// The listener closes under a burst of connections.
    ListenerClosed,
    /// A plain SET is acknowledged when it is submitted instead of when it is applied.
    ReplyBeforeApply,
    /// Messages of some entries are not delivered.
    MessageSkipped,
    /// Messages of some entries are delivered twice.
    MessageTwice,
    /// On a single node, PUBLISH does not wait for the earlier commands of its connection.
    PublishOvertakes,
    /// If several keys expire in one entry, only the first triggers a notification.
    ExpiryEventsDropped,
    /// PUBLISH does not count pattern subscribers.
    PatternsUncounted,
    /// A node's subscriptions survive the registration of its next incarnation.
    SubscriptionsSurviveRestart,
    /// Client-side caches are not invalidated when a key expires.
    NoInvalidationOnExpiry,
    /// Client-side caches are not invalidated when a snapshot is installed.
    NoInvalidationOnRestore,
    /// While there is no leader, clients are directed to the previous leader, even if it is down.
    DeadLeaderAdvertised,
    /// SETRANGE and SETBIT allocate a string before they reserve its memory.
    GrowthUncharged,
    /// Each replica uses its own memory limit to decide whether a request fits.
    ReplicaDependentBudget,
    /// A node that is too small for the data lowers the limit of the whole cluster.
    SmallNodeShrinksCluster,
    /// The keys of a backup are restored without their expiry times.
    RestoreDropsExpiry,
    /// Undoing a flush overwrites the keys that were written after the flush.
    UndoOverwrites,
    /// An undo brings back a key that was deleted while it ran.
    UndoMissesDeletion,
    /// An undo brings back an element that was removed by name.
    UndoMissesRemoval,
    /// A load stores keys that do not fit, so that other keys are evicted.
    LoadIgnoresLimit,
    /// The client that runs a load is not told of evictions.
    LoadMissesEvictions,
    /// The leader evicts the excess of a restored backup at once.
    BackupExcessEvicted,
    /// A large value is loaded without its last part.
    LoadDropsLastPart,

    // ---- shards ----
    /// A shard serves the keys of any slot.
    SlotOwnerUnchecked,
    /// A gateway answers reads of another shard's keys itself.
    SlotOwnerUncheckedByReads,
    /// A shard serves keys before it has been assigned slots.
    NewShardServes,
    /// A shard settles the `ONCE` request of another shard's slot.
    OnceSettledAnywhere,
    /// A script can access the keys of any slot.
    ScriptLeavesSlot,
    /// The default dead-letter list is in another slot than its queue.
    DeadLetterInOtherSlot,
    /// A change to the definitions is confirmed before the last shard has its copy.
    DefinitionsConfirmedEarly,
    /// A change to the definitions is applied only by the shard that receives it.
    DefinitionsChangedLocally,
    /// Every replica sends a published message to the other shards.
    MessageForwardedByAll,
    /// A published message is not sent to the other shards.
    MessageNotForwarded,
    /// The state machine applies a command without checking its slot.
    SlotCheckedOnlyByGateway,
    /// The slot of a read is not checked again after the read has waited.
    WaitingReadIgnoresMove,
    /// A write to a moving slot is answered as a no-op.
    NoOpIgnoresMove,
    /// The target serves a batch before the source has committed it.
    BatchActivatedEarly,
    /// The source takes a batch back when the target does not confirm its activation.
    BatchAbortedAfterCommit,
    /// The target accepts a batch that it has discarded.
    BatchStagedAfterDiscard,
    /// The target appends a repeated part of a batch.
    BatchPartStoredTwice,
    /// A snapshot omits the data of a batch.
    SnapshotLacksBatch,
    /// A flush runs while slots are frozen.
    FlushDuringMove,
    /// The target accepts a batch for which it has no memory.
    BatchMemoryUnchecked,
    /// A move does not convert log times.
    MoveKeepsTimes,
    /// A move does not convert the log times of hash fields and streams.
    MoveKeepsFieldTimes,
    /// A move does not raise the revision of the target.
    MoveKeepsRevision,
    /// WATCH does not notice that a slot has left the shard and returned.
    WatchIgnoresMove,
    /// A move does not copy the results of `ONCE` requests.
    SessionsStayBehind,
    /// A move does not copy the numbers of `ONCE` sessions that last used another slot.
    SessionNumbersStayBehind,
    /// A `ONCE` session records the redirect of its blocked request.
    RedirectRecorded,
    /// A blocked command stays on the source after its slot has moved.
    WaiterSurvivesMove,
    /// A pending job stays on the source after its queue has moved.
    JobsStayBehind,
    /// A move reports its keys as deleted.
    MoveEmitsEvents,
    /// The target reserves no memory for the index entries of a batch.
    IndexEntriesNotReserved,
    /// A search merges its parts without comparing their slots.
    SearchIgnoresSlots,
    /// A recovered shard serves before the other shards have confirmed its slots.
    RecoveredShardServes,
    /// After an aborted move, a node proposes the refused requests again in reverse order.
    RetriesReversed,
    /// A shard that takes over from a lost group continues with the fencing tokens that it knows.
    LostTokensIgnored,
    /// A recovered group is not detached, and other shards accept it because of its name.
    NameIsIdentity,
    /// A shard accepts a node of another shard at any address.
    ShardAddressUnchecked,
    /// A group keeps serving after it has learnt that it was replaced or given up.
    ReplacedGroupServes,
    /// A copy of a shard serves before the other shards have confirmed its slots.
    ShardCopyServes,
}

/// Whether this build supports injected bugs.
pub const ENABLED: bool = cfg!(feature = "canaries");

#[cfg(feature = "canaries")]
static INJECTED: core::sync::atomic::AtomicU16 = core::sync::atomic::AtomicU16::new(0);

/// Enables `canary` for the whole process.
#[cfg(feature = "canaries")]
pub fn inject(canary: Canary) {
    INJECTED.store(canary as u16, core::sync::atomic::Ordering::Relaxed);
}

/// Returns whether `canary` is enabled.
#[cfg(feature = "canaries")]
pub fn is_injected(canary: Canary) -> bool {
    INJECTED.load(core::sync::atomic::Ordering::Relaxed) == canary as u16
}

/// Always returns false, because this build has no injected bugs.
#[cfg(not(feature = "canaries"))]
pub const fn is_injected(_canary: Canary) -> bool {
    false
}
