//! The directories given to `steadfast recover`: which one has the best log, and whether that log must hold every acknowledged write.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use steadfast_core::base::stamp::Stamp;
use steadfast_replication::storage::Salvage;
use steadfast_server::os::FileDisk;

use super::RecoverError;
use crate::replay;

/// One input directory.
pub(super) struct Input<'a> {
    pub(super) dir: &'a Path,
    pub(super) log: Salvage<FileDisk>,
}

impl Input<'_> {
    fn node(&self) -> Option<u64> {
        self.log.meta().map(|meta| meta.node_id)
    }

    /// Whether its node was removed from the cluster, or had a diverged state that was not repaired yet.
    fn is_excluded(&self) -> bool {
        self.has_diverged() || self.log.meta().is_some_and(|meta| meta.barred.is_some())
    }

    /// Whether the snapshots in the directory may hold a wrong state.
    fn has_diverged(&self) -> bool {
        self.log.meta().is_some_and(|meta| meta.lost_to.is_some())
    }

    /// Whether the directory holds everything that its node confirmed as a member.
    fn is_reliable(&self) -> bool {
        self.log.is_complete() && !self.is_excluded()
    }
}

/// All input directories: at least one, and all of one cluster.
pub(super) struct Inputs<'a> {
    all: Vec<Input<'a>>,
    source: usize,
}

impl<'a> Inputs<'a> {
    pub(super) fn open(dirs: &'a [PathBuf]) -> Result<Self, RecoverError> {
        let mut all = Vec::new();
        let mut seen = BTreeSet::new();
        for dir in dirs {
            if !seen.insert(dir.canonicalize().unwrap_or_else(|_| dir.clone())) {
                return Err(RecoverError::DuplicateInput(dir.clone()));
            }
            replay::check_import_finished(dir)?;
            all.push(Input { dir, log: replay::open(dir)? });
        }
        check_same_cluster(&all)?;
        let best = |only_reliable: bool| {
            let candidates = all.iter().enumerate().rev();
            let candidates = candidates.filter(|(_, input)| input.is_reliable() || !only_reliable);
            candidates.max_by_key(|(_, input)| {
                (!input.has_diverged(), input.log.end(), input.is_reliable())
            })
        };
        // What another directory has beyond the best log of a reliable majority was never committed.
        let of_majority = best(true).filter(|(_, input)| {
            let end = input.log.end().index;
            has_majority(&all, input) && all.iter().all(|other| other.log.committed() <= end)
        });
        let source = of_majority.or_else(|| best(false));
        let source = source.filter(|(_, input)| input.log.end().index > 0).map(|(at, _)| at);
        let inputs = Self { all, source: source.unwrap_or(0) };
        if source.is_none() {
            inputs.print();
            return Err(RecoverError::NothingReadable);
        }
        Ok(inputs)
    }

    /// The directory to recover from.
    pub(super) fn source(&self) -> &Input<'a> {
        &self.all[self.source]
    }

    /// Prints what each directory holds.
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
            } else if input.is_excluded() {
                println!("  This node had been excluded from its cluster.");
            }
            if input.log.is_copy() {
                println!(
                    "  This is a copy. If the node ran after it was taken, it lacks those writes."
                );
            }
        }
    }

    /// The highest index that the source had, or that any directory knows to be committed.
    pub(super) fn reached(&self) -> u64 {
        let committed = self.all.iter().map(|input| input.log.committed());
        committed.fold(self.source().log.reached(), u64::max)
    }

    /// The stamp with the latest log time in any directory.
    pub(super) fn newest_stamp(&self) -> Stamp {
        let stamps = self.all.iter().map(|input| input.log.newest_stamp());
        stamps.max_by_key(|stamp| stamp.time).expect("there is at least one input")
    }

    /// Why the whole log of the source may lack acknowledged writes; empty if it cannot.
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
                "the nodes with intact directories, {:?}, are not a majority of the voters ({sets}), so entries after {end} may be only \
                 on other nodes (add a --dir for each)",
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

/// The nodes whose directories are all reliable. An intact backup does not make up for the same node's damaged, newer directory.
fn reliable_nodes(all: &[Input<'_>]) -> BTreeSet<u64> {
    let is_doubted = |node| all.iter().any(|it| it.node() == Some(node) && !it.is_reliable());
    all.iter().filter_map(Input::node).filter(|node| !is_doubted(*node)).collect()
}

/// Whether the reliable nodes are a majority of the voters at the end of this log. If they are, and none of them has a better log, then
/// this log could win an election, so it holds every committed entry.
fn has_majority(all: &[Input<'_>], input: &Input<'_>) -> bool {
    input.log.voters().is_majority(&reliable_nodes(all))
}

fn check_same_cluster(all: &[Input<'_>]) -> Result<(), RecoverError> {
    let cluster = |input: &Input<'_>| {
        let formation = input.log.meta().map(|meta| meta.formation.clone());
        formation
            .filter(|formation| !formation.is_empty())
            .ok_or_else(|| RecoverError::UnknownCluster(input.dir.into()))
    };
    for (one, other) in all.iter().zip(all.iter().skip(1)) {
        if cluster(one)? != cluster(other)? {
            return Err(RecoverError::DifferentClusters(one.dir.into(), other.dir.into()));
        }
    }
    Ok(())
}
