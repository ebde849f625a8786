//! `Salvage` finds the last good entry of a damaged log, and never reports an incomplete log as
//! complete. `create` is atomic.

use std::sync::Arc;

use prost::Message as _;
use steadfast_replication::membership::bootstrap::BootstrapRecord;
use steadfast_replication::storage::memory::example_log_files;
use steadfast_replication::storage::{EntryId, Salvage, create};
use steadfast_replication::types::{EntryKind, LogEntry};
use steadfast_replication::wire::{ConfChange, ConfChangeSingle};

use super::log_harness::state_bytes;
use super::*;

fn salvage(files: BTreeMap<String, Vec<u8>>) -> Salvage {
    Salvage::read(Arc::new(from_files(files)))
        .expect("directory should be readable")
        .expect("directory should hold data")
}

/// Checks that every salvageable state is part of the true log, and returns the last position.
fn check_against(log: &Salvage, truth: &LogState) -> EntryId {
    for range in log.ranges() {
        let (start, end) = range.into_inner();
        let state: Result<Vec<_>, _> = if start == 0 {
            Ok(Vec::new())
        } else {
            log.snapshot(start).and_then(|(_, chunks)| chunks.collect())
        };
        let term = truth.term_of(start).expect("the snapshot should belong to the true log");
        assert_eq!(
            state.expect("the snapshot should be intact").concat(),
            state_bytes(start, term).concat()
        );
        let entries: Result<Vec<_>, _> = log.entries(start + 1..=end).collect();
        let expected = truth.entries.iter().filter(|it| (start + 1..=end).contains(&it.index));
        assert!(
            expected.eq(&entries.expect("entries should be intact")),
            "entries {start} to {end}"
        );
    }
    log.end()
}

fn last_of(state: &LogState) -> EntryId {
    let (index, term) = state.last();
    EntryId { term, index }
}

/// Salvage recovers the whole log after each step of a history with replaced entries, snapshots and
/// installs.
#[test]
fn an_intact_log_is_complete() {
    run(async {
        let (mut harness, _) = LogHarness::start(MemoryDisk::default(), SMALL_SEGMENTS)
            .await
            .expect("a new log should open");
        for op in history() {
            assert!(harness.execute(&op).await);
            let log = salvage(harness.disk.files());
            assert_eq!(
                (log.end(), log.is_complete()),
                (last_of(harness.current()), true),
                "{op:?}"
            );
            let found =
                inspect(&harness.disk, SMALL_SEGMENTS).await.expect("data should be intact");
            let entries: Result<Vec<_>, _> =
                log.entries(log.newest_snapshot() + 1..=u64::MAX).collect();
            assert_eq!(entries.expect("entries should be intact"), found.entries, "{op:?}");
        }
    });
}

/// No matter which byte is changed or which file is removed, the result is a prefix of the log, and
/// a shortened log is never reported as complete.
#[test]
fn damage_is_never_silent() {
    run(async {
        let (files, harness) = closed_log(true).await;
        let (mut lossless, mut lossy) = (0, 0);
        let mut check = |files, description: String| {
            let log = salvage(files);
            let is_all = check_against(&log, harness.current()) == last_of(harness.current());
            assert!(is_all || !log.is_complete(), "{description}");
            *(if log.is_complete() { &mut lossless } else { &mut lossy }) += 1;
            log.is_complete()
        };
        for (name, bytes) in &files {
            for at in (0..bytes.len()).step_by(7) {
                let mut files = files.clone();
                files.get_mut(name).expect("file should exist")[at] ^= 0x10;
                let is_complete = check(files, format!("{name} at {at}"));
                assert!(
                    is_complete || !name.starts_with("snapshot-"),
                    "one intact snapshot should be enough"
                );
            }
            let mut files = files.clone();
            files.remove(name);
            check(files, format!("without {name}"));
        }
        assert!(lossless > 100 && lossy > 100, "{lossless} and {lossy}");
    });
}

fn single_node_log(entries: impl Iterator<Item = LogEntry>) -> BTreeMap<String, Vec<u8>> {
    let formation = BootstrapRecord::single_node(1, 5).encode();
    let meta = NodeMeta { node_id: 1, storage_id: 5, formation, ..NodeMeta::default() };
    example_log_files(meta, SMALL_SEGMENTS, entries)
}

/// The salvaged state ends right before a damaged entry. Later entries can still be listed.
#[test]
fn the_state_ends_at_the_last_good_entry() {
    let mut files = single_node_log((1..=40).map(|index| entry(index, 1, 100)));
    let marked = entry(20, 1, 100).payload;
    for bytes in files.values_mut() {
        if let Some(at) = bytes.windows(100).position(|window| window == &marked[..]) {
            bytes[at] ^= 1;
        }
    }
    let log = salvage(files);
    assert_eq!((log.end().index, log.reached(), log.is_complete()), (19, 40, false));
    let later = log.entries(20..=40).map(|entry| entry.expect("the entry should be intact").index);
    assert!(later.eq(21..=40));
}

/// The salvaged voter set reflects the membership changes in the log, including a joint
/// configuration.
#[test]
fn voters_follow_the_log() {
    let (add, remove, learner) = (0, 1, 2);
    let steps = [
        (&[(learner, 2)][..], &[1_u64][..], &[0_u64; 0][..]),
        (&[(add, 2)], &[1, 2], &[]),
        (&[(add, 3)], &[1, 2, 3], &[]),
        (&[(add, 4), (remove, 1)], &[2, 3, 4], &[1, 2, 3]),
        (&[], &[2, 3, 4], &[]),
    ];
    let mut entries = Vec::new();
    for (index, (changes, voters, outgoing)) in (1..).zip(steps) {
        let single = |&(change_type, node_id)| ConfChangeSingle { change_type, node_id };
        let changes = changes.iter().map(single).collect();
        let payload = ConfChange { changes, ..ConfChange::default() }.encode_to_vec().into();
        entries.push(LogEntry { index, term: 1, kind: EntryKind::ConfChange, payload });
        let found = salvage(single_node_log(entries.iter().cloned())).voters();
        assert_eq!((&found.voters[..], &found.outgoing[..]), (voters, outgoing));
        assert_eq!(found.is_majority(&[3, 4].into()), index == 5);
    }
}

/// The readable part of a damaged log can still be salvaged after the member has quarantined it.
#[test]
fn a_quarantined_log_is_read() {
    run(async {
        let (mut files, harness) = closed_log(true).await;
        let first = files.keys().find(|name| name.starts_with("log-")).cloned();
        files.get_mut(&first.expect("there should be a segment")).expect("file should exist")
            [100] ^= 1;
        // The snapshot covers that damage, but not a wrong length of the last segment.
        let last = files.iter_mut().rfind(|(name, _)| name.starts_with("log-"));
        last.expect("there should be a segment").1.extend([0; 512]);
        let disk = from_files(files);
        let config = LogConfig {
            damage: steadfast_replication::storage::DamagePolicy::Quarantine,
            ..SMALL_SEGMENTS
        };
        let (_, recovered) =
            open(Arc::new(disk.clone()), config).await.expect("the log should start empty");
        assert!(recovered.snapshot.is_none());
        let log = salvage(disk.files());
        assert_eq!(check_against(&log, harness.current()), last_of(harness.current()));
        assert!(!log.is_complete());
    });
}

/// Wherever `create` is interrupted, a node finds no files, refuses to start, or finds the complete
/// state.
#[test]
fn an_interrupted_creation_never_starts() {
    run(async {
        let state = || state_bytes(9, 1).into_iter().map(|chunk| Ok(chunk.to_vec()));
        let mut refused = 0;
        for operation in 1.. {
            let disk = MemoryDisk::default().with_creation_times(1);
            disk.fail_at(operation, InjectedFailure::Crash);
            let is_done = create(Arc::new(disk.clone()), SMALL_SEGMENTS, 5, (9, 0), &mut state())
                .await
                .is_ok();
            for keeps in [false, true] {
                let after = disk.after_power_cut(|| keeps);
                let is_empty = after.files().is_empty();
                match log_harness::open_and_recover(after, SMALL_SEGMENTS).await {
                    Ok(_) if is_empty => assert!(!is_done),
                    Ok(found) => {
                        let (meta, chunks) = found.snapshot.expect("the snapshot should exist");
                        assert_eq!((meta.index, chunks.concat()), (9, state_bytes(9, 1).concat()));
                    }
                    Err(error) => {
                        assert!(!is_done, "{error}");
                        refused += 1;
                    }
                }
            }
            if is_done {
                break;
            }
        }
        assert!(refused > 10);
    });
}

/// A follower that catches up gets entries that are already committed.
#[test]
fn log_that_ends_within_a_batch_is_complete() {
    run(async {
        let disk = MemoryDisk::default();
        let (mut harness, _) =
            LogHarness::start(disk.clone(), SMALL_SEGMENTS).await.expect("a new log should open");
        disk.set_capacity(Some(3 << 20));
        for index in 1..=24 {
            let hard_state = HardState { term: 1, vote: 1, commit: index };
            harness.append(vec![entry(index, 1, 250 << 10)], Some(hard_state)).await;
        }
        while harness.no_space_events == 0 {
            harness.event().await.expect("the log writer should keep running");
        }
        let partial = salvage(disk.files());
        assert!(partial.is_complete() && (1..24).contains(&partial.end().index));
        disk.set_capacity(None);
        assert!(harness.settle().await, "{:?}", harness.fatal);
        assert_eq!(salvage(disk.after_power_cut(|| false).files()).committed(), 24);
    });
}
