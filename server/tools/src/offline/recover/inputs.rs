//! The input directories of `steadfast recover`. Selects the best log, and determines whether it is
//! guaranteed to hold every acknowledged write.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use steadfast_core::base::stamp::Stamp;
use steadfast_replication::membership::MemberList;
use steadfast_replication::storage::Salvage;

use super::RecoverError;
use crate::offline::replay;

/// One input directory.
pub(super) struct InputDir<'a> {
    pub(super) dir: &'a Path,
    pub(super) log: Salvage,
    /// Whether another input shows that the node has since rejoined with a different disk.
    is_replaced: bool,
}

impl InputDir<'_> {
    fn node(&self) -> Option<u64> {
        self.log.meta().map(|meta| meta.node_id)
    }

    /// Returns the record that identifies the node's cluster, or nothing if it is unknown.
    fn formation(&self) -> &[u8] {
        self.log.meta().map_or(&[], |meta| &meta.formation)
    }

    /// Returns whether the node was removed from the cluster or has moved to another disk, or its
    /// state had diverged and was never repaired.
    fn is_excluded(&self) -> bool {
        let is_fenced = self.log.meta().is_some_and(|meta| meta.fenced.is_some());
        self.has_diverged() || self.is_replaced || is_fenced
    }

    /// Returns whether the node's state had diverged, in which case its snapshots may be incorrect.
    fn has_diverged(&self) -> bool {
        self.log.meta().is_some_and(|meta| meta.diverged_from.is_some())
    }

    /// Returns whether the directory holds everything that its node acknowledged as a member.
    fn is_reliable(&self) -> bool {
        self.log.is_complete() && !self.is_excluded()
    }
}

/// The input directories of one cluster or shard. There is at least one.
pub(super) struct InputDirs<'a> {
    all: Vec<InputDir<'a>>,
    source: usize,
}

impl<'a> InputDirs<'a> {
    /// Opens the directories, and groups them by their cluster.
    pub(super) fn open_groups(dirs: &[&'a PathBuf]) -> Result<Vec<Self>, RecoverError> {
        let mut groups: Vec<Vec<InputDir<'a>>> = Vec::new();
        super::check_distinct(dirs.iter().copied())?;
        for &dir in dirs {
            replay::check_import_finished(dir)?;
            let input = InputDir { dir, log: replay::open(dir)?, is_replaced: false };
            if input.formation().is_empty() && dirs.len() > 1 {
                return Err(RecoverError::UnknownCluster(dir.clone()));
            }
            match groups.iter_mut().find(|group| group[0].formation() == input.formation()) {
                Some(group) => group.push(input),
                None => groups.push(vec![input]),
            }
        }
        groups.into_iter().map(Self::new).collect()
    }

    fn new(mut all: Vec<InputDir<'a>>) -> Result<Self, RecoverError> {
        mark_replaced_disks(&mut all);
        let best = |only_reliable: bool| {
            let candidates = all.iter().enumerate().rev();
            let candidates = candidates.filter(|(_, input)| input.is_reliable() || !only_reliable);
            candidates.max_by_key(|(_, input)| {
                (!input.has_diverged(), input.log.end(), input.is_reliable())
            })
        };
        // Prefer the best reliable log if the reliable nodes form a majority. In that case, any
        // later entries in the other directories were never committed.
        let majority_source = best(true).filter(|(_, input)| {
            let end = input.log.end().index;
            has_majority(&all, input) && all.iter().all(|other| other.log.committed() <= end)
        });
        let source = majority_source.or_else(|| best(false));
        let source = source.filter(|(_, input)| input.log.end().index > 0).map(|(at, _)| at);
        let inputs = Self { all, source: source.unwrap_or(0) };
        if source.is_none() {
            inputs.print();
            return Err(RecoverError::NothingReadable);
        }
        Ok(inputs)
    }

    /// Returns the directory to recover from.
    pub(super) fn source(&self) -> &InputDir<'a> {
        &self.all[self.source]
    }

    /// Prints a summary of each directory.
    pub(super) fn print(&self) {
        for input in &self.all {
            let node = input.node().map_or_else(|| "unknown".to_owned(), |node| node.to_string());
            let (dir, end) = (input.dir.display(), input.log.end());
            println!("{dir}: node {node}, readable up to entry {} (term {})", end.index, end.term);
            input.log.damage().for_each(|damage| println!("  Damage: {damage}."));
            if input.has_diverged() {
                println!(
                    "  The state of this node had diverged from the others, so its data may be wrong."
                );
            } else if input.is_replaced {
                println!(
                    "  This node later rejoined with another disk. This one lacks its later writes."
                );
            } else if input.is_excluded() {
                println!("  This node had been excluded from its cluster.");
            }
            if input.log.is_copy() {
                println!(
                    "  This is a copy. It lacks any writes that the node accepted after it was \
                     taken."
                );
            }
        }
    }

    /// Returns the highest index that the source's log ever reached, or the highest commit index
    /// recorded in any directory, whichever is greater.
    pub(super) fn highest_index(&self) -> u64 {
        let committed = self.all.iter().map(|input| input.log.committed());
        committed.fold(self.source().log.reached(), u64::max)
    }

    /// Returns the stamp with the latest log time in any directory.
    pub(super) fn newest_stamp(&self) -> Stamp {
        let stamps = self.all.iter().map(|input| input.log.newest_stamp());
        stamps.max_by_key(|stamp| stamp.time).expect("there is at least one input")
    }

    /// Returns the reasons, if any, why acknowledged writes may be missing from the source's log.
    pub(super) fn risks(&self) -> Vec<String> {
        let source = self.source();
        let (voters, end) = (source.log.voters(), source.log.end().index);
        let mut risks = Vec::new();
        if !source.log.is_complete() {
            risks.push(format!("{} may lack entries after entry {end}", source.dir.display()));
        }
        if source.has_diverged() {
            risks.push(format!(
                "the state in {} had diverged, so its data may be wrong",
                source.dir.display()
            ));
        } else if source.is_excluded() {
            risks.push(format!("the node of {} had been excluded", source.dir.display()));
        }
        let is_single = source.node().is_some_and(|node| voters.ids().eq([node]));
        let lacks_majority = !has_majority(&self.all, source);
        if lacks_majority && is_single && risks.is_empty() {
            risks.push(format!(
                "a damaged directory of this node may have had entries after entry {end}"
            ));
        } else if lacks_majority && !is_single {
            let sets: Vec<String> = voters.halves().map(|half| format!("{half:?}")).collect();
            let sets = if sets.is_empty() { "unknown".to_owned() } else { sets.join(" and ") };
            risks.push(format!(
                "the nodes with intact directories, {:?}, are not a majority of the voters \
                 ({sets}), so entries after {end} may exist only on other nodes (add a --dir for \
                 each)",
                reliable_nodes(&self.all).into_iter().collect::<Vec<_>>()
            ));
        }
        let ahead = self.all.iter().filter(|input| input.log.committed() > end);
        risks.extend(ahead.map(|input| {
            let (dir, committed) = (input.dir.display(), input.log.committed());
            format!("{dir} shows that entries up to {committed} were committed")
        }));
        risks
    }
}

/// Marks the directories that the newest member list among the inputs no longer has. Such a directory
/// does not know that it was replaced, unless its node was started on it again.
fn mark_replaced_disks(all: &mut [InputDir<'_>]) {
    let lists = all.iter().filter_map(|input| MemberList::decode(&input.log.meta()?.member_list));
    let Some(newest) = lists.max_by_key(MemberList::version) else { return };
    for input in all {
        let meta = input.log.meta();
        input.is_replaced = meta.is_some_and(|it| newest.has_other_disk(it.node_id, it.storage_id));
    }
}

/// Returns the nodes whose current disks are all reliable. If a node's newer directory is damaged,
/// an intact backup does not make that node reliable.
fn reliable_nodes(all: &[InputDir<'_>]) -> BTreeSet<u64> {
    let current = || all.iter().filter(|input| !input.is_replaced);
    let has_unreliable_dir =
        |node| current().any(|it| it.node() == Some(node) && !it.is_reliable());
    current().filter_map(InputDir::node).filter(|node| !has_unreliable_dir(*node)).collect()
}

/// Returns whether the reliable nodes form a majority of the voters as of the end of this log. If
/// so, and none of them has a more up-to-date log, this log could win an election. It therefore
/// holds every committed entry.
fn has_majority(all: &[InputDir<'_>], input: &InputDir<'_>) -> bool {
    input.log.voters().is_majority(&reliable_nodes(all))
}
