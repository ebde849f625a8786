//! The steps of a move of slots, as they are logged and sent to the target. `machine/shard/moves.rs`
//! describes their order and applies them.

use prost::bytes::Bytes;

use super::Batch;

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
}

/// The message that holds a [`MoveStep`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StepMessage {
    /// `None` if the step is unknown to this release.
    #[prost(oneof = "MoveStep", tags = "1, 2, 3, 4, 5, 6, 7, 8")]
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
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Abort {
    /// The number of the batch.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The error reply of the target.
    #[prost(bytes = "bytes", tag = "2")]
    pub error: Bytes,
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
