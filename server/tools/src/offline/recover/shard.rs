//! Keeps track of the inputs and the outputs when `steadfast recover` gets several shards.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use steadfast_core::machine::StateMachine;
use steadfast_core::shard::{Layout, SlotSet};

use super::RecoverError;

/// The layout and an input directory of each shard that the tool has read, by name.
#[derive(Default)]
pub(super) struct SeenShards(BTreeMap<String, (Layout, PathBuf)>);

impl SeenShards {
    /// Adds the state that `dir` has given, and returns the name of its shard. `other` is a directory
    /// of another Raft group.
    ///
    /// # Errors
    /// The state is not that of a further shard of the same deployment.
    pub(super) fn add(
        &mut self,
        machine: &StateMachine,
        [dir, other]: [&Path; 2],
    ) -> Result<String, RecoverError> {
        let layout = machine.shard().filter(|layout| {
            let id = layout.deployment_id();
            id.is_some() && self.layouts().all(|it| it.deployment_id() == id)
        });
        let layout =
            layout.ok_or_else(|| RecoverError::DifferentClusters(dir.into(), other.into()))?;
        let name = layout.name().to_owned();
        match self.0.insert(name.clone(), (layout.clone(), dir.into())) {
            Some((_, first)) => Err(RecoverError::ShardTwice { name, dirs: [first, dir.into()] }),
            None => Ok(name),
        }
    }

    fn layouts(&self) -> impl Iterator<Item = &Layout> {
        self.0.values().map(|(layout, _)| layout)
    }

    /// Describes the slots that a shard has received only according to the states of other shards.
    pub(super) fn risks(&self) -> impl Iterator<Item = String> {
        self.layouts().filter_map(|layout| {
            let is_forgotten = |slot: &u16| {
                let epoch = |it: &Layout| it.epoch_of(*slot).0;
                let newest = self.layouts().max_by_key(|it| epoch(it)).unwrap_or(layout);
                newest.owner_of(*slot) == layout.local_index() && epoch(newest) > epoch(layout)
            };
            let (name, slots): (_, SlotSet) =
                (layout.name(), SlotSet::all().iter().filter(is_forgotten).collect());
            (!slots.is_empty()).then(|| {
                format!(
                    "the state of shard {name} is from before it received the slots {slots}, so it \
                     lacks their keys (see docs/disaster-recovery.md)"
                )
            })
        })
    }
}

/// The directories that the tool has created for shards. A failed run removes them, so that it can be
/// repeated.
#[derive(Clone, Default)]
pub(in crate::offline) struct ShardOutputs(Arc<Mutex<Vec<PathBuf>>>);

impl ShardOutputs {
    pub(in crate::offline) fn add(&self, dir: PathBuf) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(dir);
    }

    /// Removes all directories. The next run reports one that remains.
    pub(in crate::offline) fn remove_all(&self) {
        for dir in self.0.lock().unwrap_or_else(PoisonError::into_inner).drain(..) {
            let _ = fs::remove_dir_all(dir);
        }
    }
}
