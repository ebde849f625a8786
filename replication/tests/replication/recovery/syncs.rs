//! What is durable when, if no answer waits for it.

use std::time::Duration;

use steadfast_replication::storage::memory::MemoryDisk;
use steadfast_replication::storage::{
    Fsync, LogConfig, LogDone, LogRequest, Workers, open, write_loop,
};
use tokio::sync::mpsc;
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout};

use super::world::{Op, SMALL, World, look, meta, run, snapshot_meta, state_pieces};

/// With a sync a second, what still fits into the segment in use is synced on a full disk, too.
#[test]
fn everysec_syncs_on_a_full_disk() {
    run(async {
        let config = LogConfig { fsync: Fsync::EverySecond, segment_bytes: 1 << 14, ..SMALL };
        let disk = MemoryDisk::default();
        let (mut world, _) = World::start(disk.clone(), config).await.expect("it is new");
        disk.set_capacity(Some(disk.files().values().map(|bytes| bytes.len() as u64).sum()));
        let (mut on_full, mut unsynced) = (0, 0);
        for at in 0..120 {
            assert!(world.act(&Op::Append { count: 1, bytes: 20 }).await);
            tokio::time::sleep(Duration::from_millis(100)).await;
            let recovered = look(&disk.after_power_cut(|| false), config).await;
            let synced = recovered.expect("it was synced once").entries.len();
            assert!(synced + 12 > at, "{synced} of {at}");
            on_full += u64::from(world.full > 0);
            unsynced += u64::from(world.full > 0 && synced < at);
        }
        assert!(world.returned == 0 && on_full > 20 && unsynced > 10, "{on_full} {unsynced}");
    });
}

/// With a sync a second, a load that never pauses is synced all the same.
#[test]
fn everysec_syncs_under_load() {
    run(async {
        let config = LogConfig { fsync: Fsync::EverySecond, ..SMALL };
        let config = LogConfig { segment_bytes: 1 << 20, ..config };
        let (mut world, _) = World::start(MemoryDisk::default(), config).await.expect("it is new");
        let mut synced_entries = Vec::new();
        for _ in 0..40 {
            assert!(world.act(&Op::Append { count: 1, bytes: 20 }).await);
            // There is always a request before the second is over.
            tokio::time::sleep(Duration::from_millis(100)).await;
            let recovered = look(&world.disk.after_power_cut(|| false), config).await;
            synced_entries.push(recovered.expect("it was synced once").entries.len());
        }
        assert!(
            synced_entries.iter().enumerate().all(|(at, synced)| synced + 12 > at),
            "{synced_entries:?}"
        );
        assert!(
            synced_entries.iter().enumerate().any(|(at, synced)| *synced <= at),
            "each was synced"
        );
    });
}

/// Whoever asks for a sync has all that was written before it on the disk when that is reported, in every mode.
#[test]
fn who_asks_for_a_sync_gets_one() {
    run(async {
        for fsync in [Fsync::Always, Fsync::EverySecond, Fsync::No] {
            let config = LogConfig { fsync, segment_bytes: 1 << 20, ..SMALL };
            let disk = MemoryDisk::default();
            let (mut world, _) = World::start(disk.clone(), config).await.expect("it is new");
            let durable = async || {
                let left = look(&disk.after_power_cut(|| false), config).await;
                left.expect("it was synced once").entries.len()
            };
            assert!(world.act(&Op::Append { count: 1, bytes: 20 }).await); // its term is synced in any case
            assert!(world.act(&Op::Append { count: 5, bytes: 20 }).await);
            assert!(fsync == Fsync::Always || durable().await < 6, "{fsync:?}");
            world.ask(LogRequest::Sync { index: 6 }).await;
            let report = world.report().await;
            assert!(matches!(report, Some(LogDone::Synced { index: 6 })), "{report:?}");
            assert_eq!(durable().await, 6, "{fsync:?}");
        }
    });
}

/// An append does not wait for a sync that goes on beside it, nor for the next segment, until something has been unsynced for a second.
#[test]
fn appends_go_on_beside_a_sync() {
    run(async {
        for (sync_time, waits_max) in [(50, 0), (300, 0), (2000, 9)] {
            let config = LogConfig { fsync: Fsync::EverySecond, segment_bytes: 1 << 18, ..SMALL };
            let disk = MemoryDisk::default();
            let (mut world, _) = World::start(disk.clone(), config).await.expect("it is new");
            assert!(world.act(&Op::Append { count: 1, bytes: 20 }).await); // its term is synced in any case
            disk.set_sync_time(Duration::from_millis(sync_time));
            let (mut waits, mut written) = (0, Vec::new());
            for _ in 0..400 {
                let asked = Instant::now();
                assert!(world.act(&Op::Append { count: 1, bytes: 500 }).await);
                waits += u64::from(!asked.elapsed().is_zero());
                written.push(Instant::now());
                let left = look(&disk.after_power_cut(|| false), config).await;
                let synced = left.expect("it was synced once").entries.len() - 1;
                let lost = written.get(synced).map_or(Duration::ZERO, Instant::elapsed);
                assert!(lost <= Duration::from_millis(1020), "{sync_time}: {lost:?}");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            assert!(waits <= waits_max && (waits > 0) == (waits_max > 0), "{sync_time}: {waits}");
        }
    });
}

/// Nor does it wait for the sync that a snapshot needs of the log; what led to the snapshot is durable with it all the same.
#[test]
fn appends_go_on_beside_a_snapshot() {
    run(async {
        let config = LogConfig { fsync: Fsync::No, segment_bytes: 1 << 18, ..SMALL };
        let disk = MemoryDisk::default();
        let (mut world, _) = World::start(disk.clone(), config).await.expect("it is new");
        for count in [1, 5] {
            assert!(world.act(&Op::Append { count, bytes: 20 }).await);
        }
        disk.set_sync_time(Duration::from_millis(55));
        let term = world.now().term_of(6).expect("it was appended");
        let (meta, pieces) = (snapshot_meta(6, term), state_pieces(6, term));
        world.ask(LogRequest::SaveSnapshot { meta, pieces, compact_to: 0 }).await;
        for _ in 0..50 {
            let asked = Instant::now();
            assert!(world.act(&Op::Append { count: 1, bytes: 20 }).await);
            assert!(asked.elapsed().is_zero());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let left = look(&disk.after_power_cut(|| false), config).await.expect("it is whole");
        assert_eq!(left.snapshot.map(|(meta, _)| meta.index), Some(6));
    });
}

/// Where each sync is of much the next segment is not written twice: it takes one operation of the disk, and not one for each piece.
#[test]
fn large_groups_need_no_zeroes() {
    run(async {
        let config = LogConfig { segment_bytes: 8 << 20, ..SMALL };
        for (bytes, is_filled) in [(100 << 10, true), (200 << 10, false)] {
            let disk = MemoryDisk::default();
            let (mut world, _) = World::start(disk.clone(), config).await.expect("it is new");
            let mut most = 0;
            while !disk.files().contains_key("spare") {
                let before = disk.operations();
                assert!(world.act(&Op::Append { count: 1, bytes }).await);
                tokio::time::sleep(Duration::from_millis(1)).await;
                most = most.max(disk.operations() - before);
            }
            assert_eq!(most > 32, is_filled, "{bytes}: {most}");
        }
    });
}

/// Either of those who work beside the log may end without the other. The log ends with them at once, and not when it next needs them.
#[test]
fn a_log_does_not_outlive_its_workers() {
    run(async {
        for syncer_is_lost in [false, true] {
            let (mut store, _) = open(MemoryDisk::default(), SMALL).await.expect("it is new");
            store.save_meta(meta(1)).await.expect("there is room");
            let (Workers { snapshots, syncer }, link) = store.worker();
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
            let told = timeout(Duration::from_secs(10), done.recv()).await;
            assert!(matches!(told, Ok(Some(LogDone::Fatal(_)))), "{syncer_is_lost}: {told:?}");
        }
    });
}
