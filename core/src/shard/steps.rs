//! The steps of a move of slots, as they are logged and sent to the target. `machine/shard/moves.rs`
//! describes their order and applies them.

use prost::bytes::Bytes;

use super::Batch;
use crate::base::error::ReplyError;

/// One step of a move. Every step can be repeated or arrive late.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum MoveStep {
    /// On the source: turns the next slots of the plan into a batch.
    #[prost(message, tag = "1")]
    Freeze(()),
    /// On the target: stores a part of a batch.
    #[prost(message, tag = "2")]
    Stage(Stage),
    /// On the source: gives up the slots of the batch with this number.
    #[prost(uint64, tag = "3")]
    Commit(u64),
    /// On the source: takes a batch back.
    #[prost(message, tag = "4")]
    Abort(Abort),
    /// On the target: serves the slots of a committed batch.
    #[prost(message, tag = "5")]
    Activate(Batch),
    /// On the target: ends the batches of a source.
    #[prost(message, tag = "6")]
    Discard(Discard),
    /// On the source: deletes the batch with this number.
    #[prost(uint64, tag = "7")]
    Finish(u64),
    /// On a recovered shard: makes its keys agree with the merged layout.
    #[prost(message, tag = "8")]
    Repair(Repair),
    /// On the configuration shard: serves the slots of a shard that was given up.
    #[prost(message, tag = "9")]
    TakeSlots(TakeSlots),
}

/// The message that holds a [`MoveStep`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StepMessage {
    /// `None` if the step is unknown to this release.
    #[prost(oneof = "MoveStep", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9")]
    pub step: Option<MoveStep>,
}

impl From<MoveStep> for StepMessage {
    fn from(step: MoveStep) -> Self {
        Self { step: Some(step) }
    }
}

/// The arguments of [`MoveStep::Stage`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Stage {
    /// The batch that the part belongs to.
    #[prost(message, required, tag = "1")]
    pub batch: Batch,
    /// The position of the part in the encoded batch, in bytes.
    #[prost(uint64, tag = "2")]
    pub offset: u64,
    /// The part.
    #[prost(bytes = "bytes", tag = "3")]
    pub bytes: Bytes,
}

/// The arguments of [`MoveStep::Abort`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Abort {
    /// The number of the batch.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// Why the target has not accepted the batch.
    #[prost(enumeration = "MoveFailure", tag = "2")]
    pub failure: i32,
}

/// The arguments of [`MoveStep::Discard`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Discard {
    /// The source's position in the list of shards.
    #[prost(uint32, tag = "1")]
    pub source: u32,
    /// The highest number of the batches to end.
    #[prost(uint64, tag = "2")]
    pub number: u64,
}

/// The arguments of [`MoveStep::Repair`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Repair {
    /// A revision that no fencing token of the other shards has exceeded.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The number of the batch that the source of the incoming batch is sending, or 0.
    #[prost(uint64, tag = "2")]
    pub open_number: u64,
}

/// The arguments of [`MoveStep::TakeSlots`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct TakeSlots {
    /// The lost shard's position in the list of shards.
    #[prost(uint32, tag = "1")]
    pub lost: u32,
    /// A revision that no fencing token of that shard has exceeded.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
}

/// Why a step has failed. The step has then changed nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
pub enum MoveFailure {
    /// The shard has not logged the step in time, or has not answered.
    TimedOut = 0,
    /// The target is receiving another batch, or lacks an earlier part of this one.
    TargetBusy = 1,
    /// The shard was recovered, and is repairing its layout.
    Repairing = 2,
    /// The source has already ended the batch.
    BatchEnded = 3,
    /// The target has lost the batch in a recovery, so it must be staged again.
    UnknownBatch = 4,
    /// The batch needs too much memory or work for one request.
    TooLarge = 5,
    /// The keys do not fit into the target.
    TargetFull = 6,
    /// The target has left the deployment.
    TargetRemoved = 7,
    /// A restore or an import is running.
    LoadRunning = 8,
    /// The step or the data of the batch cannot be decoded.
    Invalid = 9,
    /// The two shards have different function libraries.
    OtherFunctions = 10,
    /// The target cannot create a feed that the source has.
    FeedConflict = 11,
}

impl MoveFailure {
    /// Returns whether the same batch may succeed later.
    pub const fn is_temporary(self) -> bool {
        use MoveFailure::{BatchEnded, Repairing, TargetBusy, TimedOut, UnknownBatch};
        matches!(self, TimedOut | TargetBusy | Repairing | BatchEnded | UnknownBatch)
    }

    /// Returns the explanation for an operator.
    pub const fn text(self) -> &'static str {
        match self {
            Self::TimedOut => "the shard has not answered",
            Self::TargetBusy => {
                "the target is busy with another batch, or lacks a part of this one"
            }
            Self::Repairing => "the shard was recovered, and is repairing its layout",
            Self::BatchEnded => "the batch has already ended",
            Self::UnknownBatch => "the target does not have the batch",
            Self::TooLarge => "the batch is too large for one request; it was not moved",
            Self::TargetFull => {
                "the target has no room for more keys. Give it more memory, delete keys, or allow \
                 eviction"
            }
            Self::TargetRemoved => "the target has been removed. Choose another shard",
            Self::LoadRunning => {
                "slots cannot be assigned or moved during a restore or an import. Wait for its end, \
                 or send LOAD ABORT if it was interrupted"
            }
            Self::Invalid => {
                "the slots have data that cannot be decoded; they were not moved. Run the same \
                 release on all shards, and finalize the upgrade on each"
            }
            Self::OtherFunctions => {
                "the two shards have different function libraries; the slots were not moved. Load \
                 the same libraries on both"
            }
            Self::FeedConflict => {
                "the target lacks a feed of the source, and has too many feeds or no free key for \
                 its stream. Compare FEED LIST on both shards, and delete a feed"
            }
        }
    }
}

/// A step gets an error reply only from its memory budget.
impl From<ReplyError> for MoveFailure {
    fn from(_: ReplyError) -> Self {
        Self::TooLarge
    }
}
