//! Tests of log recovery after crashes, power cuts, corruption and full disks. Recovery must either
//! find everything that was acknowledged and nothing that was never written, or fail with an error
//! that names the file and offset.

mod log_harness;

mod copies;

mod formats;

mod history;

mod restores;

mod salvage;

mod snapshots;

mod syncs;

mod tails;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log_harness::{
    LogHarness, LogOp, LogState, SMALL_SEGMENTS, SplitMix64, entry, from_files, inspect,
    load_uncached_entries, meta, run, snapshot_meta, state_chunks,
};
use proptest::prelude::*;
use steadfast_replication::driver::OpenError;
use steadfast_replication::storage::memory::{InjectedFailure, MemoryDisk, recover_from_bytes};
use steadfast_replication::storage::{
    Fsync, LogConfig, LogEvent, LogRequest, NodeMeta, Recovered, StoreError, open,
};
use steadfast_replication::types::HardState;
use tokio::time::timeout;

/// Returns a sequence of operations that covers appends across several segments, conflicts,
/// snapshots with compaction, a snapshot install over a conflicting log, and metadata updates.
fn history() -> Vec<LogOp> {
    let append = |count, bytes| LogOp::Append { count, bytes };
    let install = |ahead, contradicting| LogOp::Install { ahead, contradicting };
    vec![
        append(3, 100),
        append(5, 300),
        LogOp::NewTerm { replaced: 2 },
        append(4, 200),
        LogOp::SaveMeta,
        LogOp::Snapshot { back: 1 },
        append(9, 150),
        LogOp::Idle,
        append(3, 900),
        LogOp::Snapshot { back: 0 },
        append(7, 100),
        LogOp::Snapshot { back: 3 },
        append(6, 10),
        install(2, true),
        append(3, 100),
        install(5, false),
        LogOp::NewTerm { replaced: 0 },
        append(9, 300),
        LogOp::Snapshot { back: 0 },
        append(8, 120),
        LogOp::Snapshot { back: 2 },
        append(2, 5),
        append(9, 300),
        append(9, 300),
        append(3, 50),
        LogOp::SaveMeta,
    ]
}

/// Runs the history, optionally lets the log idle, and closes it. Returns the files and the
/// harness.
async fn closed_log(idles: bool) -> (BTreeMap<String, Vec<u8>>, LogHarness) {
    let (mut harness, _) = LogHarness::start(MemoryDisk::default(), SMALL_SEGMENTS)
        .await
        .expect("a new log should open");
    for op in history() {
        assert!(harness.execute(&op).await, "{:?}", harness.fatal);
    }
    if idles {
        harness.execute(&LogOp::Idle).await;
    }
    let closed = harness.close().await;
    (closed.disk.files(), closed)
}

/// Returns whether the file is required at startup. Damage to `end-of-log` is tested separately, in
/// the `tails` module.
fn holds_data(name: &str) -> bool {
    !["spare", "end-of-log"].contains(&name)
}

fn has_lost_history(recovered: &Recovered) -> bool {
    recovered.notes.iter().any(|note| note.contains("only history was lost"))
}

fn damage_at(outcome: Result<Recovered, StoreError>) -> Result<Recovered, (String, u64)> {
    outcome.map_err(|error| match error {
        StoreError::Damaged { file, offset, reason } => {
            assert!(!reason.is_empty());
            (file, offset)
        }
        error => panic!("{error}"),
    })
}

/// A closed log recovers to its last state, and opening it repeatedly gives the same result.
#[test]
fn closed_log_recovers_completely() {
    run(async {
        let (files, harness) = closed_log(true).await;
        let at_end = harness.states.len() - 1;
        let disk = MemoryDisk::with_files(files);
        for _ in 0..3 {
            let (store, mut recovered) =
                open(Arc::new(disk.clone()), SMALL_SEGMENTS).await.expect("data should be intact");
            load_uncached_entries(&store, &mut recovered).expect("data should be intact");
            assert_eq!(harness.check(&recovered, at_end), at_end);
            assert_eq!(recovered.notes, Vec::<String>::new());
            assert_eq!(store.meta(), recovered.meta.as_ref().expect("metadata should exist"));
        }
        assert!(harness.snapshots == 5 && disk.files().len() > 4, "the history is too short");
    });
}

/// Any truncation of a needed file is rejected, because a segment is fully preallocated before it is used.
#[test]
fn truncated_file_is_rejected() {
    run(async {
        let (files, harness) = closed_log(true).await;
        let newest_snapshot = files.keys().rfind(|name| name.starts_with("snapshot-")).cloned();
        for (name, bytes) in files.iter().filter(|(name, _)| holds_data(name)) {
            for cut in 0..bytes.len() {
                let mut files = files.clone();
                files.insert(name.clone(), bytes[..cut].to_vec());
                // A placeholder counts as missing, which is an error only if it is needed.
                let is_placeholder = cut <= 8 && name.starts_with("log-");
                match damage_at(recover_from_bytes(files)) {
                    Err(_) if is_placeholder => {}
                    Ok(recovered) if is_placeholder || has_lost_history(&recovered) => {
                        harness.check(&recovered, harness.states.len() - 1);
                    }
                    Err((file, offset)) => {
                        assert_eq!(file, format!("memory/{name}"));
                        assert!(offset <= cut as u64);
                    }
                    Ok(recovered) => {
                        assert!(name.starts_with("snapshot-"), "{name} truncated at {cut}");
                        harness.check(&recovered, harness.states.len() - 1);
                        let skipped = Some(name) == newest_snapshot.as_ref();
                        assert_eq!(recovered.notes.len(), usize::from(skipped));
                    }
                }
            }
        }
    });
}

/// If a file is longer than its header declares, only the header is read, because the file may not
/// fit in memory.
#[test]
fn oversized_file_is_rejected() {
    run(async {
        let (files, harness) = closed_log(true).await;
        for name in files.keys().filter(|name| holds_data(name)) {
            let mut files = files.clone();
            let bytes = files.get_mut(name).expect("file should exist");
            let length = bytes.len();
            bytes.resize(length * 2, 0);
            match damage_at(recover_from_bytes(files)) {
                Err((file, offset)) => {
                    let at_end = name.starts_with("log-") || name.starts_with("snapshot-");
                    assert_eq!(file, format!("memory/{name}"));
                    assert!(!at_end || offset == length as u64, "{name} at {offset}");
                }
                Ok(recovered) => {
                    assert!(
                        name.starts_with("snapshot-") || has_lost_history(&recovered),
                        "{name}"
                    );
                    harness.check(&recovered, harness.states.len() - 1);
                }
            }
        }
    });
}

/// A missing file causes an error, unless recovery does not need that file.
#[test]
fn a_missing_file_is_noticed() {
    run(async {
        let (files, harness) = closed_log(true).await;
        let mut refused = 0;
        for name in files.keys() {
            let mut files = files.clone();
            files.remove(name);
            match damage_at(recover_from_bytes(files)) {
                Err(_) => refused += 1,
                Ok(recovered) => {
                    harness.check(&recovered, harness.states.len() - 1);
                }
            }
        }
        assert!(refused >= 4, "{refused} of {:?}", files.keys());
        let only_meta = files.into_iter().filter(|(name, _)| name == "meta").collect();
        damage_at(recover_from_bytes(only_meta)).expect_err("a missing log should be rejected");
    });
}

/// The end of the log is recorded at startup and with each snapshot, so a last segment that goes
/// missing afterwards is detected.
#[test]
fn a_missing_last_segment_is_noticed_after_a_start_or_a_snapshot() {
    run(async {
        let (files, _) = closed_log(true).await;
        let (started, _) = LogHarness::start(MemoryDisk::with_files(files), SMALL_SEGMENTS)
            .await
            .expect("log should be intact");
        let (mut harness, _) = LogHarness::start(MemoryDisk::default(), SMALL_SEGMENTS)
            .await
            .expect("a new log should open");
        for op in [LogOp::Append { count: 9, bytes: 300 }, LogOp::Snapshot { back: 0 }] {
            assert!(harness.execute(&op).await);
        }
        for mut files in [started.disk.files(), harness.disk.files()] {
            files.remove(&last_segment(&files));
            damage_at(recover_from_bytes(files))
                .expect_err("the missing segment should be detected");
        }
    });
}

fn last_segment(files: &BTreeMap<String, Vec<u8>>) -> String {
    files.keys().rfind(|name| name.starts_with("log-")).expect("file should exist").clone()
}

/// Once the log has been idle, a flipped bit anywhere is either harmless or rejected. No data is
/// lost silently.
#[test]
fn a_flipped_bit_is_harmless_or_refused() {
    run(async {
        let (files, harness) = closed_log(true).await;
        let mut refused = 0;
        for (name, bytes) in &files {
            let mut disk = files.clone();
            for at in 0..bytes.len() {
                let bit = 1 << (at % 8);
                disk.get_mut(name).expect("file should exist")[at] ^= bit;
                match damage_at(recover_from_bytes(disk.clone())) {
                    Err((file, _)) => {
                        assert_eq!(file, format!("memory/{name}"));
                        refused += 1;
                    }
                    Ok(recovered) => {
                        harness.check(&recovered, harness.states.len() - 1);
                    }
                }
                disk.get_mut(name).expect("file should exist")[at] ^= bit;
            }
        }
        assert!(refused > 2000, "only {refused} flips were detected");
    });
}

/// If the log has not been idle, damage to the last write can be mistaken for a torn write. All
/// other damage is rejected.
#[test]
fn only_last_write_can_be_treated_as_torn() {
    run(async {
        let (mut harness, _) = LogHarness::start(MemoryDisk::default(), SMALL_SEGMENTS)
            .await
            .expect("a new log should open");
        for index in 0..5 {
            assert!(harness.execute(&LogOp::Append { count: 1, bytes: 50 + index }).await);
        }
        let files = harness.disk.files();
        let name = last_segment(&files);
        let mut refused = 0;
        for at in 0..files[&name].len() {
            let mut disk = files.clone();
            disk.get_mut(&name).expect("file should exist")[at] ^= 0x10;
            match damage_at(recover_from_bytes(disk)) {
                Err(_) => refused += 1,
                Ok(recovered) => {
                    let found = harness.check(&recovered, harness.acked - 1);
                    assert!(
                        found == harness.acked || !recovered.notes.is_empty(),
                        "data was lost silently"
                    );
                }
            }
        }
        assert!(refused > 4 * 64, "{refused}");
    });
}

/// Returns the states that the disk could be in after a power cut. In each state, none, all, or a
/// random subset of the unsynced bytes and directory entries survive.
fn power_cuts(disk: &MemoryDisk, seed: u64) -> impl Iterator<Item = MemoryDisk> {
    let disk = disk.clone();
    (0..5).map(move |cut| {
        let mut rng = SplitMix64(seed * 16 + cut);
        disk.after_power_cut(|| match cut {
            0 => false,
            1 => true,
            _ => rng.below(2) == 0,
        })
    })
}

/// Runs `ops` with a crash at the given disk operation, and checks recovery after each possible
/// power cut. Returns whether the history finished before the crash.
async fn crash_at(operation: u64, config: LogConfig, ops: &[LogOp]) -> bool {
    let disk = MemoryDisk::default();
    disk.fail_at(operation, InjectedFailure::Crash);
    let Ok((mut harness, _)) = LogHarness::start(disk.clone(), config).await else {
        for disk in power_cuts(&disk, operation) {
            let recovered =
                inspect(&disk, config).await.expect("an interrupted first startup should recover");
            assert!(recovered.entries.is_empty() && recovered.snapshot.is_none());
            let (retried, _) =
                LogHarness::start(disk, config).await.expect("the retry should succeed");
            retried.close().await;
        }
        return false;
    };
    let mut completed = true;
    for op in ops {
        completed = harness.execute(op).await;
        if !completed {
            break;
        }
    }
    let at_least = if config.fsync == Fsync::Always { harness.acked } else { harness.durable };
    for (cut, after) in power_cuts(&disk, operation).enumerate() {
        let recovered = inspect(&after, config).await;
        let recovered =
            recovered.unwrap_or_else(|error| panic!("operation {operation}, cut {cut}: {error}"));
        let found = harness.check(&recovered, at_least);
        let notes = &recovered.notes;
        assert!(notes.iter().all(|note| !note.contains("end-of-log")), "false alarm: {notes:?}");
        crash_again(&after, config, &harness, found, operation).await;
        check_log_continues(after, config, &harness.states[found]).await;
    }
    // If only the process is killed, everything acknowledged survives in every fsync mode.
    let recovered = inspect(&MemoryDisk::with_files(disk.files()), config).await;
    harness.check(&recovered.expect("the log should open after a kill"), harness.acked);
    completed
}

/// Checks that a crash during recovery does not change the recovered log.
async fn crash_again(
    after: &MemoryDisk,
    config: LogConfig,
    harness: &LogHarness,
    found: usize,
    seed: u64,
) {
    for operation in 1.. {
        let disk = MemoryDisk::with_files(after.files());
        disk.fail_at(operation, InjectedFailure::Crash);
        let opened = open(Arc::new(disk.clone()), config).await.is_ok();
        let mut rng = SplitMix64(seed + operation);
        let disk = disk.after_power_cut(|| rng.below(2) == 0);
        let recovered = inspect(&disk, config).await.expect("log should open again");
        assert!(
            harness.states[found].matches(&recovered),
            "the second recovery found a different log"
        );
        if opened {
            break;
        }
    }
}

/// Checks that a recovered log accepts appends and keeps them across a restart, and that no
/// discarded entry reappears.
async fn check_log_continues(disk: MemoryDisk, config: LogConfig, found: &LogState) {
    let (mut harness, _) = LogHarness::start(disk, config).await.expect("log should open again");
    assert!(found.entries.ends_with(&harness.current().entries));
    for op in [LogOp::NewTerm { replaced: 1 }, LogOp::Append { count: 2, bytes: 33 }] {
        assert!(harness.execute(&op).await, "{:?}", harness.fatal);
    }
    let closed = harness.close().await;
    let recovered = inspect(&closed.disk, config).await.expect("a closed log should open");
    closed.check(&recovered, closed.states.len() - 1);
}

/// Covers power cuts during segment rollover, compaction, snapshots, installs, metadata updates and
/// the first startup.
#[test]
fn a_crash_at_any_operation_loses_nothing_acknowledged() {
    crash_with_fsync(3);
}

#[test]
#[ignore = "long"]
fn long_a_crash_at_any_operation_loses_nothing_acknowledged() {
    crash_with_fsync(1);
}

fn crash_with_fsync(operations_between_crashes: u64) {
    run(async {
        let mut operation = 1;
        while !crash_at(operation, SMALL_SEGMENTS, &history()).await {
            operation += operations_between_crashes;
        }
        assert!(operation > 150, "the history is too short: {operation}");
    });
}

/// The relaxed fsync modes may lose recent entries, but never a vote, a term or an install.
#[test]
fn relaxed_fsync_modes_keep_votes_and_log_prefix() {
    crash_with_relaxed_fsync(7);
}

#[test]
#[ignore = "long"]
fn long_relaxed_fsync_modes_keep_votes_and_log_prefix() {
    crash_with_relaxed_fsync(1);
}

fn crash_with_relaxed_fsync(operations_between_crashes: u64) {
    let ops: Vec<LogOp> = history()
        .into_iter()
        .map(|op| if let LogOp::Snapshot { .. } = op { LogOp::Snapshot { back: 0 } } else { op })
        .collect();
    for fsync in [Fsync::EverySecond, Fsync::No] {
        run(async {
            let mut operation = 1;
            while !crash_at(operation, LogConfig { fsync, ..SMALL_SEGMENTS }, &ops).await {
                operation += operations_between_crashes;
            }
        });
    }
}

/// An installed snapshot discards a conflicting log. Entries acknowledged after the install are
/// recovered.
#[test]
fn entries_after_an_install_over_a_contradicting_log_are_kept() {
    run(async {
        let (mut harness, _) = LogHarness::start(MemoryDisk::default(), SMALL_SEGMENTS)
            .await
            .expect("a new log should open");
        for op in [
            LogOp::Append { count: 8, bytes: 10 },
            LogOp::Install { ahead: 2, contradicting: true },
            LogOp::Append { count: 2, bytes: 10 },
        ] {
            assert!(harness.execute(&op).await);
        }
        let recovered = inspect(&harness.disk, SMALL_SEGMENTS).await.expect("log should be intact");
        assert_eq!(recovered.entries.len(), 2);
        harness.check(&recovered, harness.acked);
    });
}

/// The hard state that accompanies a snapshot install is durable by the time the install is
/// reported as complete.
#[test]
fn an_install_makes_its_hard_state_durable() {
    run(async {
        let (mut harness, _) = LogHarness::start(MemoryDisk::default(), SMALL_SEGMENTS)
            .await
            .expect("a new log should open");
        assert!(harness.execute(&LogOp::Install { ahead: 4, contradicting: false }).await);
        let expected = harness.current().hard_state.term;
        let recovered = inspect(&harness.disk.after_power_cut(|| false), SMALL_SEGMENTS).await;
        assert_eq!(recovered.expect("log should recover").hard_state.term, expected);
    });
}

/// After a failed sync, the log writer does not acknowledge or retry any write. It reports the
/// error and stops.
#[test]
fn failed_sync_stops_log_writer() {
    run(async {
        let mut operation = 1;
        loop {
            let disk = MemoryDisk::default();
            disk.fail_at(operation, InjectedFailure::Sync);
            let Ok((mut harness, _)) = LogHarness::start(disk.clone(), SMALL_SEGMENTS).await else {
                operation += 1;
                continue;
            };
            let mut completed = true;
            for op in history() {
                let before = harness.acked;
                completed = harness.execute(&op).await;
                if !completed {
                    assert!(harness.acked == before && harness.fatal.is_some(), "{op:?}");
                    let operations = disk.operations();
                    harness.append(vec![entry(1, 1, 1)], None).await;
                    assert!(!harness.settle().await);
                    assert_eq!(
                        disk.operations(),
                        operations,
                        "the writer continued after a failed sync"
                    );
                    break;
                }
            }
            if completed {
                break;
            }
            operation += 1;
        }
    });
}

/// After a failed sync, the OS marks the unwritten pages as clean. A restarted node may still read
/// them from the page cache, so it rewrites them before relying on them. Everything that it
/// recovered then survives a power cut.
#[test]
fn restart_rewrites_pages_of_failed_sync() {
    run(async {
        let mut found_in_memory = 0;
        for operation in 1..200 {
            let disk = MemoryDisk::default();
            disk.fail_at(operation, InjectedFailure::Sync);
            let Ok((mut harness, _)) = LogHarness::start(disk.clone(), SMALL_SEGMENTS).await else {
                continue;
            };
            for op in history() {
                if !harness.execute(&op).await {
                    break;
                }
            }
            let acked = harness.acked;
            let (again, recovered) = LogHarness::start(disk.clone(), SMALL_SEGMENTS)
                .await
                .expect("log should be intact");
            let found = harness.check(&recovered, acked);
            found_in_memory += usize::from(found > acked);
            drop(again);
            let after = inspect(&disk.after_power_cut(|| false), SMALL_SEGMENTS).await;
            harness.check(&after.expect("recovered data should be durable"), found);
        }
        assert!(found_in_memory > 5, "only {found_in_memory} restarts found more than was synced");
    });
}

/// In every fsync mode, a clean close records that the last record is complete. Damage to that
/// record is then an error and is not truncated as a torn write.
#[test]
fn damage_in_closed_log_is_not_treated_as_torn() {
    run(async {
        for fsync in [Fsync::Always, Fsync::EverySecond, Fsync::No] {
            let config = LogConfig { fsync, ..SMALL_SEGMENTS };
            let disk = MemoryDisk::default();
            let (mut harness, _) =
                LogHarness::start(disk.clone(), config).await.expect("a new log should open");
            for _ in 0..3 {
                assert!(harness.execute(&LogOp::Append { count: 1, bytes: 50 }).await);
            }
            let last =
                harness.current().entries.last().expect("the entry should exist").payload.clone();
            harness.close().await;
            let mut files = disk.files();
            let segment = files
                .values_mut()
                .find(|bytes| bytes.windows(last.len()).any(|window| window == &last[..]));
            let bytes = segment.expect("a segment should contain the payload");
            let at = bytes.windows(last.len()).position(|window| window == &last[..]);
            bytes[at.expect("the payload should be found")] ^= 1;
            let opened = inspect(&from_files(files), config).await;
            assert!(matches!(opened, Err(StoreError::Damaged { .. })), "{fsync:?}");
        }
    });
}

/// A change of the commit index does not trigger a write. It is piggybacked on the next append.
#[test]
fn commit_index_is_written_with_next_append() {
    run(async {
        let disk = MemoryDisk::default();
        let (mut harness, _) =
            LogHarness::start(disk.clone(), SMALL_SEGMENTS).await.expect("a new log should open");
        assert!(harness.execute(&LogOp::Append { count: 5, bytes: 20 }).await);
        let term = harness.current().hard_state.term;
        harness.append(Vec::new(), Some(HardState { term, vote: 0, commit: 4 })).await;
        assert!(harness.settle().await);
        harness.append(vec![entry(6, term, 20)], None).await;
        assert!(harness.settle().await);
        let recovered = inspect(&disk.after_power_cut(|| false), SMALL_SEGMENTS)
            .await
            .expect("data should be intact");
        assert_eq!(recovered.hard_state.commit, 4);
    });
}

/// On a full disk, the log writer reports the condition, keeps its pending requests, and resumes
/// when space is available.
#[test]
fn writer_resumes_after_full_disk() {
    run(async {
        let mut waited = 0;
        for free in (0..16_000).step_by(331) {
            let (mut harness, _) = LogHarness::start(MemoryDisk::default(), SMALL_SEGMENTS)
                .await
                .expect("a new log should open");
            harness.disk.set_free_bytes(Some(free));
            for op in history() {
                assert!(harness.execute(&op).await, "{free} {op:?} {:?}", harness.fatal);
            }
            let closed = harness.close().await;
            assert!(
                closed.no_space_events - closed.space_available_events <= 1,
                "{} {}",
                closed.no_space_events,
                closed.space_available_events
            );
            waited += closed.no_space_events;
            let recovered =
                inspect(&closed.disk, SMALL_SEGMENTS).await.expect("a closed log should open");
            closed.check(&recovered, closed.states.len() - 1);
        }
        assert!(waited > 20, "{waited}");
    });
}

#[test]
fn install_waits_for_disk_space() {
    run(async {
        for free in (0..2_000).step_by(97) {
            let disk = MemoryDisk::default();
            let (mut harness, _) = LogHarness::start(disk.clone(), SMALL_SEGMENTS)
                .await
                .expect("a new log should open");
            assert!(harness.execute(&LogOp::Append { count: 5, bytes: 300 }).await);
            disk.set_free_bytes(Some(free));
            let free_space = tokio::task::spawn_local(async move {
                tokio::time::sleep(Duration::from_secs(3)).await;
                disk.set_free_bytes(None);
            });
            for op in [
                LogOp::Install { ahead: 3, contradicting: false },
                LogOp::Append { count: 2, bytes: 10 },
            ] {
                assert!(harness.execute(&op).await, "{free}: {:?}", harness.fatal);
            }
            free_space.await.expect("task should not panic");
            let closed = harness.close().await;
            let recovered =
                inspect(&closed.disk, SMALL_SEGMENTS).await.expect("a closed log should open");
            closed.check(&recovered, closed.states.len() - 1);
        }
    });
}

/// On a full disk, a snapshot compacts the log up to the snapshot's own index, and the pending
/// appends then complete.
#[test]
fn snapshot_frees_space_on_full_disk() {
    run(async {
        let disk = MemoryDisk::default();
        let (mut harness, _) =
            LogHarness::start(disk.clone(), SMALL_SEGMENTS).await.expect("a new log should open");
        let used = |disk: &MemoryDisk| disk.files().values().map(|f| f.len() as u64).sum::<u64>();
        disk.set_capacity(Some(used(&disk) + 4 * SMALL_SEGMENTS.segment_bytes + 1500));
        assert!(harness.execute(&LogOp::Append { count: 1, bytes: 10 }).await);
        for round in 1..=5 {
            while harness.no_space_events < round {
                let (last, _) = harness.current().last();
                harness.append(vec![entry(last + 1, 1, 300)], None).await;
                let report = timeout(Duration::from_secs(60), harness.event()).await;
                report
                    .expect("the append should complete or report a full disk")
                    .expect("log writer should be running");
            }
            let written = &harness.states[harness.acked].entries;
            let index = written.last().expect("the first entries should fit").index;
            let (mut meta, chunks) = (snapshot_meta(index, 1), state_chunks(index, 1));
            (meta.bytes, meta.checksum) = (0, 0); // the log writer fills these in
            harness.send(LogRequest::SaveSnapshot { meta, chunks, compact_to: index }).await;
            while harness.space_available_events < round {
                let report = timeout(Duration::from_secs(60), harness.event()).await;
                report
                    .expect("space should become available")
                    .expect("log writer should be running");
            }
            assert!(harness.settle().await, "the pending appends should complete");
        }
        assert_eq!(harness.snapshots, 5);
        let recovered = inspect(&disk, SMALL_SEGMENTS).await.expect("log should be intact");
        harness.check(&recovered, harness.states.len() - 1);
    });
}

/// Appends that waited for disk space are written in batches of bounded size, each with its own
/// sync and event. The writer can therefore make progress as soon as one group fits, and no segment
/// grows to the size of the whole backlog.
#[test]
fn backlog_is_written_in_bounded_groups() {
    run(async {
        let disk = MemoryDisk::default();
        let (mut harness, _) =
            LogHarness::start(disk.clone(), SMALL_SEGMENTS).await.expect("a new log should open");
        let used = disk.files().values().map(|bytes| bytes.len() as u64).sum();
        disk.set_capacity(Some(used));
        for index in 1..=40 {
            // Some appends replace pending entries.
            let index = if index > 20 { index - 3 } else { index };
            let term = if index > 17 { 2 } else { 1 };
            let hard_state = HardState { term, vote: 1, commit: 0 };
            harness.append(vec![entry(index, term, 1 << 20)], Some(hard_state)).await;
        }
        while harness.no_space_events == 0 {
            harness.event().await.expect("the log writer should keep running");
        }
        disk.set_capacity(Some(used + (20 << 20)));
        let report = timeout(Duration::from_secs(60), harness.event()).await;
        let report =
            report.expect("the first group should fit").expect("log writer should be running");
        let LogEvent::Appended { number } = report else { panic!("{report:?}") };
        assert!((5..15).contains(&number), "{number}");
        disk.set_capacity(None);
        assert!(harness.settle().await, "{:?}", harness.fatal);
        assert!(disk.files().values().all(|bytes| bytes.len() < 10 << 20));
        let recovered = inspect(&disk.after_power_cut(|| false), SMALL_SEGMENTS)
            .await
            .expect("data should be intact");
        harness.check(&recovered, harness.states.len() - 1);
    });
}

/// The error message states what happened, what was not changed, and what to do.
#[test]
fn damage_error_is_actionable() {
    let damaged =
        StoreError::Damaged { file: "/data/log-1".into(), offset: 77, reason: "gone".into() };
    let text = OpenError::Store(damaged).to_string();
    for part in ["/data/log-1", "byte 77", "gone", "no file was changed", "restore a backup"] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn foreign_files_are_refused() {
    run(async {
        let (files, _) = closed_log(true).await;
        let last = last_segment(&files);
        let logs = || files.keys().filter(|name| name.starts_with("log-") && **name != last);
        let mut swapped = files.clone();
        swapped.insert(
            logs().next_back().expect("there should be several segments").clone(),
            files[&last].clone(),
        );
        damage_at(recover_from_bytes(swapped)).expect_err("a misplaced segment should be rejected");
        let other = MemoryDisk::default();
        let (mut store, _) =
            open(Arc::new(other.clone()), SMALL_SEGMENTS).await.expect("a new log should open");
        let other_meta = NodeMeta { storage_id: 5, ..meta(1) };
        store.save_meta(other_meta).await.expect("write should succeed");
        let foreign = other.files();
        for (name, bytes) in
            [("meta", &foreign["meta"]), (&last, &foreign[&last_segment(&foreign)])]
        {
            let mut files = files.clone();
            files.insert(name.to_owned(), bytes.clone());
            damage_at(recover_from_bytes(files))
                .expect_err("a file from another directory should be rejected");
        }
    });
}

fn any_op() -> impl Strategy<Value = LogOp> {
    prop_oneof![
        6 => (1..6_u64, 0..600_usize).prop_map(|(count, bytes)| LogOp::Append { count, bytes }),
        2 => (0..4_u64).prop_map(|replaced| LogOp::NewTerm { replaced }),
        2 => (0..4_u64).prop_map(|back| LogOp::Snapshot { back }),
        1 => (0..5_u64, any::<bool>())
            .prop_map(|(ahead, contradicting)| LogOp::Install { ahead, contradicting }),
        1 => Just(LogOp::SaveMeta),
        1 => Just(LogOp::Idle),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]

    /// Acknowledged data survives random histories, crashes and power cuts.
    #[test]
    fn random_histories_survive_a_crash(
        ops in prop::collection::vec(any_op(), 1..30),
        operation in 1..400_u64,
        small in 300..3000_u64,
    ) {
        run(crash_at(operation, LogConfig { segment_bytes: small, ..SMALL_SEGMENTS }, &ops));
    }

    /// Random damage to an idle log is either rejected or causes no data loss.
    #[test]
    fn random_damage_is_harmless_or_refused(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<prop::sample::Index>(), 1..=255_u8, 1..600_usize), 1..4),
    ) {
        run(async {
            let (mut files, harness) = closed_log(true).await;
            let names: Vec<String> = files.keys().cloned().collect();
            for (name, at, value, length) in changes {
                let name = name.get(&names);
                let bytes = files.get_mut(name).expect("file should exist");
                let at = at.index(bytes.len());
                let end = (at + length).min(bytes.len());
                bytes[at..end].iter_mut().for_each(|byte| *byte ^= value);
            }
            if let Ok(recovered) = recover_from_bytes(files) {
                harness.check(&recovered, harness.states.len() - 1);
            }
        });
    }

    /// Arbitrary bytes in the log's files never cause a panic.
    #[test]
    fn arbitrary_files_never_panic(
        files in prop::collection::btree_map("(meta|log-000000000000000[1-3]|snapshot-000000000000000[1-3]|spare)", prop::collection::vec(any::<u8>(), 0..200), 0..5),
    ) {
        drop(recover_from_bytes(files));
    }
}
