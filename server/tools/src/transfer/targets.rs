//! The Raft groups that a load writes to: one cluster, or the shards of a deployment.
//!
//! The load begins on all shards before the first write, and a shard moves no slot during a load.
//! Each key therefore goes to the shard that owns it when the load ends.

use std::future::{pending, poll_fn};
use std::task::Poll;
use std::time::Duration;

use steadfast_core::shard::SlotSet;
use steadfast_ops::import::ImportError;
use steadfast_ops::import::copier::{Copier, CopyOptions};
use steadfast_ops::import::feed::ImportStep;
use steadfast_ops::import::report::ImportStats;
use steadfast_ops::import::status::TargetStatus;
use steadfast_server::redis_format::check_coverage;
use tokio::time::sleep;

use super::connect;
use super::report::TransferError;
use super::slots::shard_nodes;
use crate::client::args::NodeArgs;
use crate::shard::report::ShardNode;

/// Half of the shortest idle `timeout`.
const KEEP_OPEN_INTERVAL: Duration = Duration::from_millis(500);

/// A cluster without shards, or one shard.
pub(super) struct Target {
    pub(super) node: NodeArgs,
    pub(super) status: TargetStatus,
    /// The slots that it served when it was found.
    pub(super) slots: SlotSet,
}

impl Target {
    /// Returns the cluster of `node`. If that is a shard, returns all shards that have slots.
    pub(super) async fn find_all(node: &NodeArgs) -> Result<Vec<Self>, TransferError> {
        let first = Self::inspect(node.clone()).await?;
        if first.status.shard().is_none() {
            return Ok(vec![first]);
        }
        // A user who may not run INSPECT learns of a missing shard from its connection.
        if let Some(name) =
            ShardNode::connect(node).ok().as_ref().and_then(|it| it.unavailable_shard())
        {
            return Err(TransferError::ShardUnavailable(name.to_owned()));
        }
        let mut targets = Vec::new();
        for node in shard_nodes(node).map_err(TransferError::NoShardList)? {
            targets.push(Self::inspect(node).await?);
        }
        targets.sort_by(|one, other| one.status.shard().cmp(&other.status.shard()));
        check_coverage(targets.iter().map(|it| &it.slots)).map_err(TransferError::NotServed)?;
        Ok(targets)
    }

    async fn inspect(node: NodeArgs) -> Result<Self, TransferError> {
        let mut copier = connect(&node).await?;
        let status = copier.status().await?.clone();
        let slots = status.shard().map_or_else(SlotSet::all, |_| status.slots());
        Ok(Self { node, status, slots })
    }

    /// Adds the name of the shard, if there is one, to an error.
    pub(super) fn explain(&self, error: impl Into<TransferError>) -> TransferError {
        match self.status.shard() {
            Some(name) => TransferError::OnShard(name.to_owned(), Box::new(error.into())),
            None => error.into(),
        }
    }
}

/// One load, with a connection to each of its targets. The first gets the definitions, which all
/// shards share.
pub(super) struct Load<'a> {
    pub(super) targets: &'a [Target],
    /// One for each target.
    pub(super) copiers: Vec<Copier>,
    /// The number of targets on which the load has not ended.
    unfinished: usize,
}

impl<'a> Load<'a> {
    /// Connects to the targets, and checks their data against the options. Changes nothing.
    pub(super) async fn begin(
        targets: &'a [Target],
        options: CopyOptions,
    ) -> Result<Self, TransferError> {
        let CopyOptions { existing, room, when_full, has_commands, is_undo, name, .. } = options;
        let (mut first, mut copiers) = (Some(options), Vec::new());
        for target in targets {
            let options = first.take().unwrap_or_else(|| CopyOptions {
                existing,
                room,
                when_full,
                has_commands,
                is_undo,
                name,
                skips_definitions: true,
                ..CopyOptions::default()
            });
            let mut copier = connect(&target.node).await.map_err(|it| target.explain(it))?;
            copier.begin(options).await.map_err(|it| target.explain(it))?;
            copiers.push(copier);
        }
        Ok(Self { targets, copiers, unfinished: targets.len() })
    }

    fn has_shards(&self) -> bool {
        self.targets[0].status.shard().is_some()
    }

    /// Starts the load on all shards, unless it has started. A cluster without shards starts it with
    /// the first data.
    pub(super) async fn start(&mut self) -> Result<(), TransferError> {
        if !self.has_shards() || self.copiers[0].stats.has_started {
            return Ok(());
        }
        for (at, target) in self.targets.iter().enumerate() {
            let held = self.on(at, async |it| Ok(it.hold_slots(&target.slots).await?)).await;
            if held.is_err() {
                self.cancel().await;
                return held;
            }
        }
        // A flush of the configuration shard drops the indexes of all shards, so it cannot wait.
        for at in 0..self.targets.len() {
            self.on(at, async |it| Ok(it.start().await?)).await?;
        }
        Ok(())
    }

    /// Ends a load that has written nothing. See [`Copier::cancel`].
    pub(super) async fn cancel(&mut self) {
        for copier in &mut self.copiers {
            copier.cancel().await;
        }
    }

    /// Runs `work` on one target, and keeps the other connections open meanwhile.
    pub(super) async fn on<T>(
        &mut self,
        at: usize,
        work: impl AsyncFnOnce(&mut Copier) -> Result<T, TransferError>,
    ) -> Result<T, TransferError> {
        let mut others: Vec<_> =
            self.targets.iter().zip(&mut self.copiers).take(self.unfinished).collect();
        let (target, copier) = others.remove(at);
        let keep_open = async {
            while !others.is_empty() {
                sleep(KEEP_OPEN_INTERVAL).await;
                for (target, copier) in &mut others {
                    if let Err(error) = copier.keep_open().await {
                        return target.explain(error);
                    }
                }
            }
            pending().await
        };
        tokio::select! {
            biased; // the work may revoke the permissions of the other connections as it ends
            result = work(copier) => result.map_err(|error| target.explain(error)),
            error = keep_open => Err(error),
        }
    }

    /// Applies a step to the targets that it concerns.
    pub(super) async fn apply_step(&mut self, step: ImportStep) -> Result<(), TransferError> {
        if !self.has_shards() {
            return Ok(self.copiers[0].apply_step(step).await?);
        }
        self.start().await?;
        for (target, copier) in self.targets.iter().zip(&mut self.copiers) {
            copier.apply_to_shard(&step).await.map_err(|it| target.explain(it))?;
        }
        Ok(())
    }

    /// Calls [`Copier::check_target`] for each target.
    pub(super) async fn check_targets(&mut self) -> Result<(), TransferError> {
        for (target, copier) in self.targets.iter().zip(&mut self.copiers) {
            copier.check_target().await.map_err(|it| target.explain(it))?;
        }
        Ok(())
    }

    /// Waits until a connection with outstanding replies has read or written. This method is cancel
    /// safe.
    pub(super) async fn advance(&mut self) -> Result<(), ImportError> {
        let waiting = self.copiers.iter_mut().filter(|it| it.target.has_pending_replies());
        let mut all: Vec<_> =
            waiting.map(|it| Box::pin(it.target.advance(&mut it.stats))).collect();
        poll_fn(|context| {
            let mut polls = all.iter_mut().map(|it| it.as_mut().poll(context));
            polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await
    }

    /// Returns the offset in the source's stream up to which all targets have replied.
    pub(super) fn confirmed_offset(&self) -> u64 {
        self.copiers.iter().map(|it| it.target.confirmed_offset).min().unwrap_or(0)
    }

    /// Completes the load. The first target is last, because it may change the users.
    pub(super) async fn finish(&mut self) -> Result<(), TransferError> {
        self.start().await?;
        while let Some(last) = self.unfinished.checked_sub(1) {
            self.on(last, async |it| Ok(it.finish().await?)).await?;
            self.unfinished = last;
        }
        Ok(())
    }

    /// Returns the counts of all targets.
    pub(super) fn stats(&self) -> ImportStats {
        let mut total = ImportStats::default();
        self.copiers.iter().for_each(|copier| total.add(&copier.stats));
        total
    }
}
