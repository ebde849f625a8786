//! Coverage marks: code paths that a long simulation must reach.
//!
//! A test can pass without ever executing the path that it is meant to cover. Each mark counts how
//! many times it was reached, and `steadfast-sim marks` reports the counts.
//!
//! Each thread has its own counters. A simulation runs on one thread, so its counts do not include
//! those of other runs in the process. The counters exist in every build. Production code never
//! reads them, so they cannot affect replies, entries or digests.

use alloc::vec::Vec;
use core::cell::RefCell;

/// The fraction of seeds in a long sweep that must reach a mark.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Rarity {
    /// At least one in 100.
    Common,
    /// At least one in 1000.
    Rare,
    /// A dedicated scenario must reach the mark within a few seeds. Used for marks that the swarm
    /// reaches too rarely, or that need faults the swarm is not allowed to generate.
    Designed,
}

macro_rules! marks {
    ($($mark:ident $rarity:ident $name:literal $description:literal;)*) => {
        /// A code path that the simulator must reach.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Mark {
            $(#[doc = $description] $mark,)*
        }

        impl Mark {
            /// All marks.
            pub const ALL: &[Self] = &[$(Self::$mark),*];

            /// Returns the name used in reports.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$mark => $name,)* }
            }

            /// Returns a sentence that describes when the mark is reached.
            pub const fn description(self) -> &'static str {
                match self { $(Self::$mark => $description,)* }
            }

            /// Returns how often the mark must be reached.
            pub const fn rarity(self) -> Rarity {
                match self { $(Self::$mark => Rarity::$rarity,)* }
            }

            /// Returns the variant's name as it is spelled in the source code.
            pub const fn variant(self) -> &'static str {
                match self { $(Self::$mark => stringify!($mark),)* }
            }
        }
    };
}

marks! {
    // Elections and log replication.
    ElectionLost Common "election-lost" "A candidate did not become leader.";
    PreVoteRejected Common "pre-vote-rejected" "A node's pre-vote was rejected.";
    QuorumMissed Common "quorum-missed" "A leader lost contact with a quorum and stepped down.";
    OldTermEntries Common "old-term-entries" "A new leader had uncommitted entries from earlier terms.";
    CampaignSkipped Designed "campaign-skipped" "A node did not campaign because its state was not restored yet.";
    TransferStarted Common "transfer-started" "A leader started a leadership transfer.";
    TransferReceived Common "transfer-received" "The leader asked a node to campaign immediately.";
    ProposalDropped Rare "proposal-dropped" "An entry was rejected during a leadership transfer.";
    ConflictTruncated Common "conflict-truncated" "A later leader overwrote two or more entries of a follower's log.";
    AppendRejected Common "append-rejected" "A follower rejected an append and sent a hint about where its log ends.";
    FollowerLeftBehind Common "follower-left-behind" "A leader compacted its log past a follower's last entry.";
    EntriesReadFromDisk Rare "entries-read-from-disk" "A follower needed entries that the leader had to read from disk.";
    AppendsThrottled Rare "appends-throttled" "A node ignored appends because its apply backlog was at the limit.";
    SnapshotSuperseded Rare "snapshot-superseded" "A node installed the leader's snapshot while it was saving an older one of its own.";
    ConfirmedEntryLost Designed "confirmed-entry-lost" "A node found that its disk had lost acknowledged entries, and stopped.";
    DeliveredWhileRestoring Common "delivered-while-restoring" "Entries were delivered while the snapshot that precedes them was still being restored.";

    // Membership.
    MembershipChanged Designed "membership-changed" "A committed membership change took effect.";
    LearnerPromoted Designed "learner-promoted" "A leader promoted a learner that had caught up.";
    JointConsensusEnded Designed "joint-consensus-ended" "A leader left joint consensus.";
    MemberGossipReceived Designed "member-gossip-received" "A node learned from a peer about members that were not in its log yet.";
    DamageQuarantined Designed "damage-quarantined" "A damaged directory was quarantined, and the node started with an empty log.";
    NodeRejoined Designed "node-rejoined" "A node recovered its lost log and resumed voting.";
    ScrubFoundCorruption Designed "scrub-found-corruption" "A disk scrub found corruption.";
    StatesCompared Common "states-compared" "A node confirmed that its state matches the majority of voters.";
    StateDiverged Designed "state-diverged" "A node found that its state had diverged, and stopped serving.";
    LeaderStateChosen Designed "leader-state-chosen" "No state was shared by a majority, so the leader's state was chosen.";
    StateRepaired Designed "state-repaired" "A diverged node replaced its state and resumed serving.";
    CancellationProposed Designed "cancellation-proposed" "All members were on hold, and the leader proposed to cancel requests.";
    StateScrubbed Common "state-scrubbed" "A node completed a scrub of its in-memory state.";
    LevelRaised Designed "level-raised" "The semantics level was raised after all members were upgraded.";
    RemovedNodeNotified Designed "removed-node-notified" "A node was notified of its removal and exited.";

    // Gateways and proposals.
    ProposalResent Common "proposal-resent" "Unacknowledged proposals were resent.";
    ProposalDeduplicated Common "proposal-deduplicated" "A leader dropped a proposal that was already in its log.";
    DeduplicatedAfterRestore Common "deduplicated-after-restore" "A leader that was restored from a snapshot dropped a duplicate proposal.";
    ProposalGap Common "proposal-gap" "A leader dropped a proposal because an earlier one was missing.";
    BatchSplit Rare "batch-split" "A large request was split into several proposals.";
    RequestCompressed Rare "request-compressed" "A gateway compressed an argument of a request.";
    PartsJoined Rare "parts-joined" "The state machine received the last part of a batch.";
    TooLate Common "too-late" "A request was logged after its deadline and was not executed.";
    OutcomeUnknown Common "outcome-unknown" "A connection was closed while the outcome of its write was unknown.";
    ReplyLost Designed "reply-lost" "A request was applied through a snapshot while its client was still waiting for the \
         reply.";

    // Reads.
    ReadRetried Common "read-retried" "An unanswered read round was retried.";
    ReadDropped Common "read-dropped" "The leader changed during a read round, so the round was retried with the new leader.";
    SearchPaused Rare "search-paused" "A search paused between two steps.";
    ReadAwaitedTick Common "read-awaited-tick" "A read found a key that had expired according to the local clock, but not yet in log \
         time.";
    ReadLoggedWithWrite Common "read-logged-with-write" "A pending read was logged together with a later write.";
    ReadAbandoned Common "read-abandoned" "A pending read failed because no quorum responded in time or the node was stopping.";

    FollowerReadByLease Common "follower-read-by-lease" "A leader served a follower's read index request from its lease.";
    LeaseExpired Common "lease-expired" "A read on the leader found the lease expired and fell back to a quorum round.";
    LeaseReleased Common "lease-released" "A leader transferred leadership while it held a lease.";
    LeaderSuspected Common "leader-suspected" "A follower forgot its leader, which was silent or had closed its link.";
    VoteWithheld Common "vote-withheld" "A node withheld its vote because a leader's lease might still depend on it.";

    // Storage.
    TornTailCut Common "torn-tail-cut" "Recovery truncated a torn write at the end of the log.";
    DamageFound Rare "damage-found" "Corrupted data was found on disk.";
    StartRefusedDamaged Designed "start-refused-damaged" "A node did not start because its directory was damaged.";
    StartRefusedByDisk Common "start-refused-by-disk" "A node did not start because of a disk error.";
    DamagedSnapshotSkipped Rare "damaged-snapshot-skipped" "The newest snapshot was damaged, so recovery used an older one or the log.";
    CompactionResumed Designed "compaction-resumed" "Recovery found segments left by an interrupted compaction.";
    PartialFileRemoved Common "partial-file-removed" "An unfinished snapshot or metadata file was removed.";
    FirstStartRepeated Rare "first-start-repeated" "Recovery found a directory whose first startup was interrupted.";
    InstallUnlogged Rare "install-unlogged" "Recovery found an installed snapshot that had no record in the log.";
    UnsyncedTailRewritten Common "unsynced-tail-rewritten" "Recovery rewrote data that was not known to be durable.";
    SyncFailed Common "sync-failed" "A sync of the log failed.";
    LogStopped Common "log-stopped" "The log failed, and the node stopped.";
    DiskFilled Common "disk-filled" "The log ran out of disk space.";
    DiskSpaceRecovered Common "disk-space-recovered" "Disk space became available to the log again.";
    RejectedDuringScript Designed "rejected-during-script" "A command was rejected because a script was running.";
    RejectedDiskFull Common "rejected-disk-full" "A write was rejected because the disk was full.";
    ReserveReleased Rare "reserve-released" "A node started on a full disk by using its reserved space.";
    EntriesReplaced Designed "entries-replaced" "Queued entries were replaced before they were written to disk.";

    // Snapshots.
    SnapshotWhileWriting Common "snapshot-while-writing" "A snapshot was taken while the node's own requests were in flight.";
    SnapshotWithDeadlines Common "snapshot-with-deadlines" "A snapshot contained keys with deadlines.";
    SnapshotWithParts Designed "snapshot-with-parts" "A snapshot contained a partially received batch.";
    SnapshotWithWaiters Rare "snapshot-with-waiters" "A snapshot contained waiters.";
    Blocked Common "blocked" "A blocking command found no data and became a waiter.";
    WaiterServed Common "waiter-served" "A waiter was served.";
    WaiterTimedOut Common "waiter-timed-out" "A waiter timed out.";
    WaiterDropped Rare "waiter-dropped" "Waiters were dropped because their gateway restarted or its session expired.";
    WaiterSkipped Designed "waiter-skipped" "A waiter on an unreachable node was skipped, and the element was kept for other waiters.";
    GatewaySessionExpired Common "gateway-session-expired" "A leader logged that the session of an unresponsive gateway had expired.";
    SnapshotKeptKey Common "snapshot-kept-key" "A key changed before the snapshot in progress had written it.";
    SnapshotKeptDatabase Designed "snapshot-kept-database" "A database was flushed before the snapshot in progress had written it.";
    SnapshotSplitValue Rare "snapshot-split-value" "A snapshot split a value into chunks.";
    SnapshotUnreadable Rare "snapshot-unreadable" "A leader could not read the snapshot that a follower needed, and took a new one.";
    SnapshotNotSaved Common "snapshot-not-saved" "There was not enough disk space to save a local snapshot.";
    SnapshotNotDelivered Rare "snapshot-not-delivered" "A snapshot transfer to a follower failed.";
    SnapshotResumed Designed "snapshot-resumed" "An interrupted snapshot transfer was resumed.";
    InstallInterrupted Rare "install-interrupted" "A snapshot stream ended before the snapshot was complete.";
    InstallAwaitedSpace Designed "install-awaited-space" "There was not enough disk space for a received snapshot.";
    InstalledOverState Common "installed-over-state" "A snapshot from the leader replaced the state of a running node.";

    // Log time.
    JumpClamped Common "jump-clamped" "A leader's wall clock was off by at least a second, and log time did not follow it.";
    WallTimeStepped Common "wall-time-stepped" "A majority of clocks agreed on a different wall time, and the leader logged the new \
         offset.";
    StaleSamplesDropped Common "stale-samples-dropped" "A node resumed from a pause and discarded its queued time samples.";
    VoterSamplesTrusted Rare "voter-samples-trusted" "A node resumed from a pause and trusted the time samples in the voters' replies.";
    LogTimeFromWallClocks Common "log-time-from-wall-clocks" "A leader had stamps in its log but no time samples, so it resumed log time from a \
         majority of wall clocks.";
    StampHeldBack Common "stamp-held-back" "A new leader's time was earlier than the last stamp in its log.";
    LogTimeBehind Common "log-time-behind" "A node's estimate of log time was ahead of the leader's upper bound and was lowered.";
    WallWithinBounds Common "wall-within-bounds" "A new leader used its wall clock, which was within the bounds of its time samples.";

    // Commands.
    Evicted Common "evicted" "Keys were evicted because memory was full.";
    LockLikeEvicted Designed "lock-like-evicted" "Lock-like keys exceeded their share of memory, and one was evicted.";
    PersistentKeyEvicted Designed "persistent-key-evicted" "Keys without a TTL exceeded their share of memory, and one was evicted.";
    UnsentJobReturned Designed "unsent-job-returned" "The reply to a blocking pop was never sent, and its job returned to the queue.";
    JobSetAside Designed "job-set-aside" "A job was set aside, because it may have been delivered.";
    RoomRequested Designed "room-requested" "A node asked the leader to evict keys for a large request or reply.";
    NothingToEvict Designed "nothing-to-evict" "Memory was full, and no key could be evicted.";
    OverBudget Designed "over-budget" "A request exceeded its memory budget and was rolled back.";
    VictimSpared Designed "victim-spared" "A key chosen for eviction was kept because it had changed in the meantime.";
    ExpiredAtDeadline Common "expired-at-deadline" "A key expired at the exact millisecond of its deadline.";
    ExecAborted Common "exec-aborted" "EXEC was aborted because a watched key had changed.";
    NoScript Common "no-script" "EVALSHA named a script that is not in the cache.";
    WatchRejected Designed "watch-rejected" "A connection was closed because its WATCH was rejected.";
    OnceRepeated Designed "once-repeated" "A repeated ONCE request got its recorded reply.";
    OnceTakenOver Designed "once-taken-over" "A repeated ONCE request took over the waiter of an earlier attempt.";
    OnceCancelled Designed "once-cancelled" "ONCE without a command cancelled a request that had not run.";
    LockLeftToWaiter Designed "lock-left-to-waiter" "BSETNX did not take a free lock, because an earlier client was waiting for it.";
    JobReturned Designed "job-returned" "A pending job went back to its queue.";
    JobDead Designed "job-dead" "A pending job went to a dead-letter list.";
    FeedEntryRolledBack Designed "feed-entry-rolled-back" "A rollback discarded an entry that was buffered for a feed.";

    // Client connections.
    RequestTruncated Common "request-truncated" "A connection closed in the middle of a request.";
    OutputPaused Designed "output-paused" "A read was paused because its client was not reading replies.";
    RejectedLoading Common "rejected-loading" "A node that was not serving yet returned LOADING.";
    RejectedNoQuorum Rare "rejected-no-quorum" "A write was dropped because no leader was known.";
    RejectedBusy Rare "rejected-busy" "A write was dropped because it was queued for too long.";
    RejectedAtShutdown Rare "rejected-at-shutdown" "A stopping node dropped the requests that it had not submitted.";

    // Peer connections.
    PeerRejected Designed "peer-rejected" "A peer was rejected during the handshake.";
    StartRefusedCopy Rare "start-refused-copy" "A member did not start because its data directory was a copy.";
    OlderCopyRejected Designed "older-copy-rejected" "A peer was rejected because it ran on an older copy of its directory.";
    WipedNodeRejected Rare "wiped-node-rejected" "A node with an empty or replaced disk was not allowed to vote under its old id.";
    NewDiskProposed Designed "new-disk-proposed" "A leader proposed to register the new disk of a member that had lost its disk.";
    StreamTimedOut Common "stream-timed-out" "A peer stream was closed because it was idle for too long.";
    StreamReplaced Rare "stream-replaced" "A peer's stream was replaced by a newer one.";
    NewerIncarnationKnown Designed "newer-incarnation-known" "A stream was closed because the log recorded a newer incarnation of the peer.";
}

std::thread_local! {
    static COUNTS: RefCell<[u32; Mark::ALL.len()]> = const { RefCell::new([0; _]) };
}

/// Records that `mark` was reached.
pub fn reached(mark: Mark) {
    COUNTS
        .with_borrow_mut(|counts| counts[mark as usize] = counts[mark as usize].saturating_add(1));
}

/// Runs `work`. Returns its result, and each mark that it reached on this thread with the number of
/// times. Calls must not be nested.
pub fn count<T>(work: impl FnOnce() -> T) -> (T, Vec<(Mark, u32)>) {
    COUNTS.set([0; _]);
    let result = work();
    let counts = Mark::ALL.iter().copied().zip(COUNTS.with_borrow(|counts| *counts));
    (result, counts.filter(|(_, times)| *times > 0).collect())
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;

    /// Also checks the format of names and descriptions.
    #[test]
    fn names_are_unique() {
        let names: BTreeSet<&str> = Mark::ALL.iter().map(|mark| mark.name()).collect();
        assert_eq!(names.len(), Mark::ALL.len());
        let is_kebab_case =
            |name: &str| name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
        assert!(names.iter().all(|name| is_kebab_case(name)));
        assert!(Mark::ALL.iter().all(|mark| mark.description().ends_with('.')));
    }

    #[test]
    fn count_excludes_earlier_work_and_other_threads() {
        let last = *Mark::ALL.last().expect("there is at least one mark");
        reached(Mark::ElectionLost);
        let ((), counts) = count(|| {
            reached(last);
            let other = std::thread::spawn(|| count(|| reached(Mark::Evicted)).1);
            assert_eq!(other.join().expect("the thread does not panic"), [(Mark::Evicted, 1)]);
            reached(last);
        });
        assert_eq!(counts, [(last, 2)]);
    }
}
