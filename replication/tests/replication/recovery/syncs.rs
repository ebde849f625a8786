//! Tests of when data becomes durable in the fsync modes that acknowledge a write before syncing
//! it.

use std::sync::Arc;
use std::time::Duration;

use steadfast_replication::storage::memory::MemoryDisk;
use steadfast_replication::storage::{
    Fsync, HistoryPolicy, LogConfig, LogEvent, LogRequest, StorageWorkers, open, write_loop,
};
use steadfast_replication::types::HardState;
use tokio::sync::mpsc;
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout};

use super::log_harness::{
    LogHarness, LogOp, SMALL_SEGMENTS, entry, inspect, meta, run, snapshot_meta, state_chunks,
};

/// With `appendfsync everysec`, entries that fit in the current segment are synced even on a full
/// disk.
#[test]
fn everysec_syncs_on_a_full_disk() {
    run(async {
        let config =
            LogConfig { fsync: Fsync::EverySecond, segment_bytes: 1 << 14, ..SMALL_SEGMENTS };
        let disk = MemoryDisk::default();
        let (mut harness, _) =
            LogHarness::start(disk.clone(), config).await.expect("a new log should open");
        disk.set_capacity(Some(disk.files().values().map(|bytes| bytes.len() as u64).sum()));
        let (mut on_full, mut unsynced) = (0, 0);
        for at in 0..120 {
            assert!(harness.execute(&LogOp::Append { count: 1, bytes: 20 }).await);
            tokio::time::sleep(Duration::from_millis(100)).await;
            let recovered = inspect(&disk.after_power_cut(|| false), config).await;
            let synced = recovered.expect("log should recover").entries.len();
            assert!(synced + 12 > at, "{synced} of {at}");
            on_full += u64::from(harness.no_space_events > 0);
            unsynced += u64::from(harness.no_space_events > 0 && synced < at);
        }
        assert!(
            harness.space_available_events == 0 && on_full > 20 && unsynced > 10,
            "{on_full} {unsynced}"
        );
    });
}

/// With `appendfsync everysec`, the log is synced even under continuous load.
#[test]
fn everysec_syncs_under_load() {
    run(async {
        let config = LogConfig { fsync: Fsync::EverySecond, ..SMALL_SEGMENTS };
        let config = LogConfig { segment_bytes: 1 << 20, ..config };
        let (mut harness, _) =
            LogHarness::start(MemoryDisk::default(), config).await.expect("a new log should open");
        let mut synced_entries = Vec::new();
        for _ in 0..40 {
            assert!(harness.execute(&LogOp::Append { count: 1, bytes: 20 }).await);
            // The next request always arrives within a second.
            tokio::time::sleep(Duration::from_millis(100)).await;
            let recovered = inspect(&harness.disk.after_power_cut(|| false), config).await;
            synced_entries.push(recovered.expect("log should recover").entries.len());
        }
        assert!(
            synced_entries.iter().enumerate().all(|(at, synced)| synced + 12 > at),
            "{synced_entries:?}"
        );
        assert!(
            synced_entries.iter().enumerate().any(|(at, synced)| *synced <= at),
            "every append was synced individually"
        );
    });
}

/// Once a requested sync is reported as complete, all earlier writes are durable.
#[test]
fn explicit_sync_works_in_every_mode() {
    run(async {
        for fsync in [Fsync::Always, Fsync::EverySecond, Fsync::No] {
            let config = LogConfig { fsync, segment_bytes: 1 << 20, ..SMALL_SEGMENTS };
            let disk = MemoryDisk::default();
            let (mut harness, _) =
                LogHarness::start(disk.clone(), config).await.expect("a new log should open");
            let durable = async || {
                let recovered = inspect(&disk.after_power_cut(|| false), config).await;
                recovered.expect("log should recover").entries.len()
            };
            // a new term is always synced
            assert!(harness.execute(&LogOp::Append { count: 1, bytes: 20 }).await);
            assert!(harness.execute(&LogOp::Append { count: 5, bytes: 20 }).await);
            assert!(fsync == Fsync::Always || durable().await < 6, "{fsync:?}");
            harness.send(LogRequest::Sync { index: 6 }).await;
            let report = harness.event().await;
            assert!(matches!(report, Some(LogEvent::Synced { index: 6 })), "{report:?}");
            assert_eq!(durable().await, 6, "{fsync:?}");
        }
    });
}

/// Appends do not block on a background sync or on preparing the next segment, unless some data has
/// been unsynced for a second.
#[test]
fn appends_continue_during_background_sync() {
    append_during_syncs(10);
}

#[test]
#[ignore = "long"]
fn long_appends_continue_during_background_sync() {
    append_during_syncs(1);
}

fn append_during_syncs(appends_between_power_cuts: usize) {
    run(async {
        for (sync_time, waits_max) in [(50, 0), (300, 0), (2000, 9)] {
            let config =
                LogConfig { fsync: Fsync::EverySecond, segment_bytes: 1 << 18, ..SMALL_SEGMENTS };
            let disk = MemoryDisk::default();
            let (mut harness, _) =
                LogHarness::start(disk.clone(), config).await.expect("a new log should open");
            // a new term is always synced
            assert!(harness.execute(&LogOp::Append { count: 1, bytes: 20 }).await);
            disk.set_sync_time(Duration::from_millis(sync_time));
            let (mut waits, mut written) = (0, Vec::new());
            for _ in 0..400 {
                let started_at = Instant::now();
                assert!(harness.execute(&LogOp::Append { count: 1, bytes: 500 }).await);
                waits += u64::from(!started_at.elapsed().is_zero());
                written.push(Instant::now());
                if written.len() % appends_between_power_cuts == 0 {
                    let recovered = inspect(&disk.after_power_cut(|| false), config).await;
                    let synced = recovered.expect("log should recover").entries.len() - 1;
                    let lost = written.get(synced).map_or(Duration::ZERO, Instant::elapsed);
                    assert!(lost <= Duration::from_millis(1020), "{sync_time}: {lost:?}");
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            assert!(waits <= waits_max && (waits > 0) == (waits_max > 0), "{sync_time}: {waits}");
        }
    });
}

/// Appends do not block on the log sync that a snapshot requires. The entries up to the snapshot's
/// index still become durable together with the snapshot.
#[test]
fn appends_continue_during_snapshot_sync() {
    run(async {
        let config = LogConfig { fsync: Fsync::No, segment_bytes: 1 << 18, ..SMALL_SEGMENTS };
        let disk = MemoryDisk::default();
        let (mut harness, _) =
            LogHarness::start(disk.clone(), config).await.expect("a new log should open");
        for count in [1, 5] {
            assert!(harness.execute(&LogOp::Append { count, bytes: 20 }).await);
        }
        disk.set_sync_time(Duration::from_millis(55));
        let term = harness.current().term_of(6).expect("the entry should exist");
        let (meta, chunks) = (snapshot_meta(6, term), state_chunks(6, term));
        harness.send(LogRequest::SaveSnapshot { meta, chunks, compact_to: 0 }).await;
        for _ in 0..50 {
            let started_at = Instant::now();
            assert!(harness.execute(&LogOp::Append { count: 1, bytes: 20 }).await);
            assert!(started_at.elapsed().is_zero());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let recovered =
            inspect(&disk.after_power_cut(|| false), config).await.expect("data should be intact");
        assert_eq!(recovered.snapshot.map(|(meta, _)| meta.index), Some(6));
    });
}

/// If each sync covers a lot of data, the next segment is not zero-filled in advance. Preparing it
/// then takes one disk operation instead of one per chunk.
#[test]
fn large_groups_skip_zero_fill() {
    run(async {
        let config = LogConfig { segment_bytes: 8 << 20, ..SMALL_SEGMENTS };
        for (bytes, is_filled) in [(100 << 10, true), (200 << 10, false)] {
            let disk = MemoryDisk::default();
            let (mut harness, _) =
                LogHarness::start(disk.clone(), config).await.expect("a new log should open");
            let mut before = 0;
            while !disk.files().contains_key("spare") {
                before = disk.operations();
                assert!(harness.execute(&LogOp::Append { count: 1, bytes }).await);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            let operations = disk.operations() - before;
            assert_eq!(operations > 32, is_filled, "{bytes}: {operations}");
        }
    });
}

/// Time is simulated, and the disk takes none.
#[test]
fn zero_fill_pauses_between_chunks_until_the_log_needs_the_segment() {
    run(async {
        let config = LogConfig { segment_bytes: 8 << 20, ..SMALL_SEGMENTS };
        let disk = MemoryDisk::default();
        let (mut harness, _) =
            LogHarness::start(disk.clone(), config).await.expect("a new log should open");
        for (appends, filled_bytes) in [(42, 256 << 10), (11, 8 << 20)] {
            for _ in 0..appends {
                assert!(harness.execute(&LogOp::Append { count: 1, bytes: 100 << 10 }).await);
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
            assert_eq!(disk.files()["spare"].len(), filled_bytes);
        }
    });
}

const SYNC_TIME: Duration = Duration::from_secs(2);

/// Opens a new log. Once it is idle, makes each sync take `SYNC_TIME`.
async fn start_on_slow_disk(config: LogConfig) -> LogHarness {
    let (harness, _) =
        LogHarness::start(MemoryDisk::default(), config).await.expect("a new log should open");
    tokio::time::sleep(SYNC_TIME).await;
    harness.disk.set_sync_time(SYNC_TIME);
    harness
}

/// Time is simulated, so the durations count syncs.
#[test]
fn appends_on_a_slow_disk_wait_for_no_needless_sync() {
    run(async {
        let config = LogConfig { segment_bytes: 1 << 20, ..SMALL_SEGMENTS };
        let mut harness = start_on_slow_disk(config).await;
        for indexes in [1..=5, 6..=6] {
            let started = Instant::now();
            for index in indexes {
                harness.append(vec![entry(index, 0, 10)], None).await;
                harness.send(LogRequest::TrimHistory(HistoryPolicy::default())).await;
            }
            assert!(harness.settle().await);
            assert_eq!(started.elapsed().as_secs(), SYNC_TIME.as_secs());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
}

/// If either background worker exits, the log writer stops immediately. It does not keep running
/// until it next needs that worker.
#[test]
fn a_log_does_not_outlive_its_workers() {
    run(async {
        for syncer_is_lost in [false, true] {
            let (mut store, _) = open(Arc::new(MemoryDisk::default()), SMALL_SEGMENTS)
                .await
                .expect("a new log should open");
            store.save_meta(meta(1)).await.expect("write should succeed");
            let (StorageWorkers { snapshots, syncer }, link) = store.create_workers();
            if syncer_is_lost {
                drop(syncer);
                spawn_local(snapshots.run());
            } else {
                drop(snapshots);
                spawn_local(syncer.run());
            }
            let (_requests, received) = mpsc::channel(1);
            let (sender, mut done) = mpsc::channel(1);
            spawn_local(write_loop(store, link, received, sender));
            let event = timeout(Duration::from_secs(10), done.recv()).await;
            assert!(matches!(event, Ok(Some(LogEvent::Fatal(_)))), "{syncer_is_lost}: {event:?}");
        }
    });
}

/// A reader holds a whole group in memory, so groups are small. That must not cost more syncs.
#[test]
fn large_append_is_synced_once_and_read_in_small_batches() {
    run(async {
        let config = LogConfig { segment_bytes: 16 << 20, ..SMALL_SEGMENTS };
        let mut harness = start_on_slow_disk(config).await;
        let (started, committed) = (Instant::now(), HardState { term: 1, vote: 1, commit: 24 });
        let entries = (1..=24).map(|index| entry(index, 1, 250 << 10)).collect();
        harness.append(entries, Some(committed)).await;
        assert!(harness.settle().await);
        assert_eq!(started.elapsed().as_secs(), SYNC_TIME.as_secs());
        let config = LogConfig { cached_entry_bytes: 0, ..config };
        let (store, recovered) = open(Arc::new(harness.disk.after_power_cut(|| false)), config)
            .await
            .expect("the log should recover");
        let batches = store.entries(&recovered.span).expect("the segment should open");
        let counts: Vec<usize> = batches.map(|it| it.expect("the group is intact").len()).collect();
        assert_eq!(counts, [4; 6]);
    });
}
