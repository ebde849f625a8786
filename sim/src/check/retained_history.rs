//! Checks that the history on a node's disk gives the past that the nodes really had: a replay to
//! any retained index must have the digest that was observed there.

use steadfast_core::entry::SEMANTICS_LEVEL;
use steadfast_core::machine::StateMachine;
use steadfast_ops::history::{History, HistoryError, Range};

use super::corruption::fake_gateways;
use super::observer::Observations;
use crate::base::Violation;
use crate::ports::disk::{DiskFaults, SharedDiskImage};

/// What may be expected of a node's history, apart from being right.
#[derive(Debug, Clone, Copy)]
pub struct Expectations {
    /// The disk has not been damaged, so every range must be replayable.
    pub is_intact: bool,
    /// Nothing has given the node a reason to remove a segment from the middle of its history.
    pub is_complete: bool,
}

/// Checks the history on the disk of `node`. Does not change the disk.
pub fn check(
    node: u64,
    image: &SharedDiskImage,
    expected: Expectations,
    observations: &Observations,
) -> Option<Violation> {
    let copy = image.copy();
    copy.lock().faults = DiskFaults::default();
    let disk = copy.mount();
    let replayed = History::open(&disk, &|_| Ok(())).and_then(|history| {
        // Some nodes run the next release.
        let history = history.with_supported_level(SEMANTICS_LEVEL + 1);
        let mut results = history.ranges().iter().map(|it| replay(&history, it, observations));
        results.find_map(Result::transpose).transpose()
    });
    let problem = match replayed {
        Ok(Some(index)) => format!("gives a state at entry {index} that the nodes did not have"),
        // The node has not started yet, or its state is still being repaired.
        Err(HistoryError::NoData(_) | HistoryError::Diverged) => return None,
        Err(error) if expected.is_intact => format!("cannot be replayed: {error}"),
        _ => {
            let files = copy.lock().files();
            let missing = missing_segment(&files).filter(|_| expected.is_complete)?;
            format!("has lost segment {missing}")
        }
    };
    Some(Violation::new("history", format!("the history of n{node} {problem}")))
}

/// Returns the first index in `range` at which the state is wrong.
fn replay(
    history: &History<'_>,
    range: &Range,
    observations: &Observations,
) -> Result<Option<u64>, HistoryError> {
    if !observations.corruptions.all().is_empty() {
        // The nodes have applied altered entries, so only the snapshots can be checked. A state
        // that is still diverged has not been noticed by its node.
        let mut diverged = Vec::new();
        for base in &range.bases {
            diverged
                .push((*base, !fake_gateways(history.replay_from(*base)?.machine()).is_empty()));
        }
        let is_repaired = diverged.last().is_some_and(|(_, is_diverged)| !is_diverged);
        return Ok(diverged.iter().find(|(_, it)| *it && is_repaired).map(|(base, _)| *base));
    }
    // A sole voter may have written entries that it has not applied yet.
    let mut last = range.last.min(observations.highest_index());
    // A node that stopped before a cancellation cannot know of it.
    let is_newest = history.ranges().last().is_some_and(|newest| newest.last == range.last);
    if let Some((from, _)) = observations.cancellations.covering(last).filter(|_| is_newest) {
        last = from.index - 1;
    }
    let is_wrong = |machine: &StateMachine| {
        observations
            .log
            .get(&machine.applied_index())
            .is_some_and(|it| it.digest != machine.digest())
    };
    let mut replay = history.replay_from(range.first)?;
    while !is_wrong(replay.machine()) {
        if replay.index() >= last {
            return Ok(None);
        }
        replay.step(&mut ())?;
    }
    Ok(Some(replay.index()))
}

/// Returns the number of a segment that is missing between two others.
fn missing_segment(files: &[(String, u64)]) -> Option<u64> {
    let number = |(name, _): &(String, u64)| {
        let name = name.trim_prefix("history-");
        u64::from_str_radix(name.strip_prefix("log-")?, 16).ok()
    };
    let mut segments: Vec<u64> = files.iter().filter_map(number).collect();
    segments.sort_unstable();
    segments.windows(2).find(|pair| pair[0] + 1 < pair[1]).map(|pair| pair[0] + 1)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use steadfast_core::base::stamp::{Stamp, UnixMillis};
    use steadfast_core::entry::{encode_entry, encode_tick};
    use steadfast_replication::ports::Disk;
    use steadfast_replication::storage::memory::example_log_files;
    use steadfast_replication::storage::{LogConfig, NodeMeta};
    use steadfast_replication::types::{EntryKind, LogEntry};
    use steadfast_server::replica::sandbox::LuaSandbox;

    use super::super::observer::LogRecord;
    use super::*;

    #[test]
    fn wrong_state_and_lost_segment_are_detected() {
        let entries = (1..=30).map(|index| {
            let payload = encode_entry(Stamp::new(UnixMillis(index), 0), [&encode_tick()[..]]);
            LogEntry { index, term: 1, kind: EntryKind::Normal, payload: payload.into() }
        });
        let (mut observations, mut machine) = (Observations::default(), StateMachine::new());
        for LogEntry { index, payload, .. } in entries.clone() {
            machine.apply(index, &payload, &mut LuaSandbox::new(), &mut ()).expect("apply");
            let (payload, digest, applied_at) =
                (payload.to_vec(), machine.digest(), Duration::ZERO);
            observations.log.insert(
                index,
                LogRecord {
                    term: 1,
                    payload,
                    digest,
                    revision: 0,
                    applied_at,
                    ..LogRecord::default()
                },
            );
        }
        let meta = NodeMeta { node_id: 1, storage_id: 5, ..NodeMeta::default() };
        let config = LogConfig { segment_bytes: 1024, ..LogConfig::default() };
        let image = SharedDiskImage::default();
        for (name, bytes) in example_log_files(meta, config, entries) {
            image.mount().create(&name).and_then(|mut it| it.write_at(&bytes, 0)).expect("write");
        }
        let expected = Expectations { is_intact: true, is_complete: true };
        let found = |observations: &Observations| {
            check(1, &image, expected, observations).map(|it| it.text)
        };
        assert_eq!(found(&observations), None);
        image.mount().remove("log-0000000000000002").expect("remove");
        assert!(found(&observations).is_some_and(|text| text.contains("lost segment 2")));
        observations.log.get_mut(&3).expect("the entry exists").digest ^= 1;
        assert!(found(&observations).is_some_and(|text| text.contains("at entry 3")));
    }
}
