//! Tests of snapshots that are written and read in the background, including abandoned, superseded
//! and corrupted ones.

use std::time::Duration;

use bytes::Bytes;
use steadfast_replication::ports::Disk as _;
use steadfast_replication::storage::memory::MemoryDisk;
use steadfast_replication::storage::{
    CHUNKS_MAX, LogEvent, LogRequest, SnapshotStream, StateChunk,
};
use tokio::sync::mpsc::{self, error::TryRecvError};
use tokio::time::sleep;

use super::log_harness::{
    LogHarness, LogOp, SMALL_SEGMENTS, inspect, run, snapshot_meta, state_bytes,
};

const APPEND: LogOp = LogOp::Append { count: 3, bytes: 40 };
const SNAPSHOT: LogOp = LogOp::Snapshot { back: 0 };

fn snapshots(disk: &MemoryDisk) -> Vec<String> {
    disk.files().into_keys().filter(|name| name.starts_with("snapshot-")).collect()
}

/// Starts saving a snapshot at `index`, and returns the sender for its chunks.
async fn begin_snapshot(harness: &mut LogHarness, index: u64) -> mpsc::Sender<StateChunk> {
    let mut meta = snapshot_meta(index, 1);
    (meta.bytes, meta.checksum) = (0, 0);
    let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
    harness.send(LogRequest::SaveSnapshot { meta, chunks, compact_to: index }).await;
    sender
}

/// Sends the chunks of the state at `index` as the encoder does, and calls `between` after each.
async fn feed(channel: &mpsc::Sender<StateChunk>, index: u64, mut between: impl AsyncFnMut()) {
    let chunks = state_bytes(index, 1);
    let count = chunks.len();
    for (number, bytes) in (1..).zip(chunks) {
        // the snapshot may have been abandoned
        let _ = channel.send(StateChunk { bytes, is_last: number == count }).await;
        between().await;
    }
}

/// Saves a snapshot of 8 MiB at `index`.
async fn save_large(harness: &mut LogHarness, index: u64) {
    let (channel, before) = (begin_snapshot(harness, index).await, harness.snapshots);
    for is_last in [false, true] {
        let bytes = Bytes::from(vec![index as u8; 4 << 20]);
        channel
            .send(StateChunk { bytes, is_last })
            .await
            .expect("the writer should accept the chunk");
    }
    while harness.snapshots == before {
        harness.event().await.expect("log writer should be running");
    }
}

async fn read_to_end(channel: &mut mpsc::Receiver<Bytes>) -> Vec<u8> {
    read_at_least(usize::MAX, channel).await
}

/// Reads chunks until at least `bytes` bytes have arrived or the channel closes.
async fn read_at_least(bytes: usize, channel: &mut mpsc::Receiver<Bytes>) -> Vec<u8> {
    let mut state = Vec::new();
    while state.len() < bytes
        && let Some(chunk) = channel.recv().await
    {
        state.extend(chunk);
    }
    state
}

/// A snapshot that is being sent stays readable from the requested offset to the end, no matter how
/// many newer snapshots are taken meanwhile. It is deleted after the transfer.
#[test]
fn a_snapshot_stays_until_it_is_sent() {
    run(async {
        let disk = MemoryDisk::default();
        let (mut harness, _) =
            LogHarness::start(disk.clone(), SMALL_SEGMENTS).await.expect("a new log should open");
        assert!(harness.execute(&APPEND).await);
        save_large(&mut harness, 3).await;
        harness.send(LogRequest::LoadSnapshot { to: 2 }).await;
        let Some(LogEvent::SnapshotLoading { snapshot: Some(stream), .. }) = harness.event().await
        else {
            panic!("the snapshot should load");
        };
        let SnapshotStream { meta, start_offset, mut chunks, rejected } = stream;
        for _ in 0..3 {
            assert!(harness.execute(&APPEND).await && harness.execute(&SNAPSHOT).await);
        }
        sleep(Duration::from_secs(10)).await;
        start_offset.send(5).expect("the reader should be waiting");
        drop(rejected); // the receiver accepts the snapshot
        let state = read_to_end(&mut chunks).await;
        assert_eq!((meta.index, state.len()), (3, (8 << 20) - 5));
        assert!(state.iter().all(|byte| *byte == 3), "the state should match what was written");
        sleep(Duration::from_secs(10)).await;
        assert_eq!(snapshots(&disk).len(), 2, "{:?}", snapshots(&disk));
    });
}

/// If the latest snapshot is unreadable, it is not sent. The next snapshot replaces it, and the
/// previous intact snapshot is kept.
#[test]
fn an_unreadable_snapshot_is_replaced() {
    for (offset, header_is_intact) in [(20, false), (140, true)] {
        run(check_unreadable_snapshot(offset, header_is_intact));
    }
}

async fn check_unreadable_snapshot(offset: u64, header_is_intact: bool) {
    let disk = MemoryDisk::default();
    let (mut harness, _) =
        LogHarness::start(disk.clone(), SMALL_SEGMENTS).await.expect("a new log should open");
    for op in [APPEND, SNAPSHOT, APPEND, SNAPSHOT] {
        assert!(harness.execute(&op).await);
    }
    let both = snapshots(&disk);
    let [before, newest] = &both[..] else { panic!("expected two snapshots: {both:?}") };
    let mut file = disk.open(newest).expect("file should exist");
    file.write_at(&[0xA5; 8], offset).expect("write should succeed"); // the state starts at byte 124
    for is_corrupted in [true, false] {
        harness.send(LogRequest::LoadSnapshot { to: 2 }).await;
        let Some(LogEvent::SnapshotLoading { snapshot, .. }) = harness.event().await else {
            panic!("expected a `SnapshotLoading` event");
        };
        assert_eq!(snapshot.is_some(), header_is_intact || !is_corrupted);
        if let Some(SnapshotStream { meta, start_offset, mut chunks, .. }) = snapshot {
            start_offset.send(0).expect("the reader should be waiting");
            let state = read_to_end(&mut chunks).await;
            if is_corrupted {
                assert!(
                    (state.len() as u64) < meta.bytes,
                    "a corrupted snapshot should not be delivered in full"
                );
                assert!(matches!(harness.event().await, Some(LogEvent::SnapshotUnreadable)));
            } else {
                assert_eq!((meta.index, state), (9, state_bytes(9, 1).concat()));
            }
        }
        assert!(harness.execute(&APPEND).await && harness.execute(&SNAPSHOT).await);
        if is_corrupted {
            let kept = snapshots(&disk);
            assert!(kept.len() == 2 && kept.contains(before) && !kept.contains(newest), "{kept:?}");
        }
    }
    let recovered =
        inspect(&disk, SMALL_SEGMENTS).await.expect("the damaged snapshot should be gone");
    harness.check(&recovered, harness.states.len() - 1);
}

/// A resumed transfer reads only the end of the file, so it misses corruption at the start. If the
/// receiver rejects the snapshot, the sender verifies the whole file.
#[test]
fn rejected_snapshot_is_verified_again() {
    run(async {
        let disk = MemoryDisk::default();
        let (mut harness, _) =
            LogHarness::start(disk.clone(), SMALL_SEGMENTS).await.expect("a new log should open");
        assert!(harness.execute(&APPEND).await);
        save_large(&mut harness, 3).await;
        let name = snapshots(&disk).pop().expect("a snapshot should exist");
        let mut file = disk.open(&name).expect("file should exist");
        file.write_at(&[0xA5; 8], 4096).expect("write should succeed");
        for is_rejected in [false, true] {
            harness.send(LogRequest::LoadSnapshot { to: 2 }).await;
            let Some(LogEvent::SnapshotLoading { snapshot: Some(stream), .. }) =
                harness.event().await
            else {
                panic!("the snapshot should load, because its header is intact");
            };
            let SnapshotStream { start_offset, mut chunks, rejected, .. } = stream;
            start_offset.send(4 << 20).expect("the reader should be waiting");
            assert_eq!(read_at_least(4 << 20, &mut chunks).await.len(), 4 << 20);
            sleep(Duration::from_secs(1)).await; // the outcome of the transfer is not known yet
            assert_eq!(chunks.try_recv(), Err(TryRecvError::Empty));
            if is_rejected {
                rejected.send(()).expect("the reader should wait for the outcome");
                assert_eq!(chunks.recv().await, None);
                assert!(matches!(harness.event().await, Some(LogEvent::SnapshotUnreadable)));
            }
        }
    });
}

/// Appends are acknowledged while a snapshot is being written. The snapshot takes effect only once
/// it is complete.
#[test]
fn appends_continue_while_snapshot_is_written() {
    run(async {
        let disk = MemoryDisk::default();
        let (mut harness, _) =
            LogHarness::start(disk.clone(), SMALL_SEGMENTS).await.expect("a new log should open");
        assert!(harness.execute(&APPEND).await);
        let channel = begin_snapshot(&mut harness, 3).await;
        let shared = std::cell::RefCell::new(harness);
        #[allow(clippy::await_holding_refcell_ref)] // only one task uses it
        let append = async || {
            assert!(
                shared.borrow_mut().execute(&APPEND).await,
                "the append should be acknowledged"
            );
        };
        feed(&channel, 3, append).await;
        let mut harness = shared.into_inner();
        while harness.snapshots == 0 {
            harness.event().await.expect("log writer should be running");
        }
        assert!(harness.execute(&APPEND).await);
        let recovered = inspect(&disk, SMALL_SEGMENTS).await.expect("log should be intact");
        assert_eq!(recovered.snapshot.as_ref().map(|(meta, _)| meta.index), Some(3));
        harness.check(&recovered, harness.states.len() - 1);
    });
}

#[test]
fn abandoned_snapshot_leaves_no_file() {
    run(async {
        let disk = MemoryDisk::default();
        let (mut harness, _) =
            LogHarness::start(disk.clone(), SMALL_SEGMENTS).await.expect("a new log should open");
        assert!(harness.execute(&APPEND).await);
        let channel = begin_snapshot(&mut harness, 3).await;
        let bytes = state_bytes(3, 1).remove(0);
        channel
            .send(StateChunk { bytes, is_last: false })
            .await
            .expect("the writer should accept the chunk");
        drop(channel);
        assert!(matches!(harness.event().await, Some(LogEvent::SnapshotAbandoned)));
        assert_eq!(snapshots(&disk), Vec::<String>::new());
        assert!(harness.execute(&APPEND).await && harness.execute(&SNAPSHOT).await);
        let recovered = inspect(&disk, SMALL_SEGMENTS).await.expect("log should be intact");
        harness.check(&recovered, harness.states.len() - 1);
    });
}

/// A snapshot from the leader at the same or a later index supersedes a local snapshot, no matter
/// how much of the local one has been written.
#[test]
fn install_supersedes_local_snapshot() {
    for (ahead, fed_before, fed_after) in
        [(0, false, false), (0, true, false), (4, false, true), (4, true, false), (4, false, false)]
    {
        run(async {
            let disk = MemoryDisk::default();
            let (mut harness, _) = LogHarness::start(disk.clone(), SMALL_SEGMENTS)
                .await
                .expect("a new log should open");
            assert!(harness.execute(&APPEND).await);
            // an index that is not in the log, as if its entry had been replaced
            let channel = begin_snapshot(&mut harness, 4).await;
            if fed_before {
                feed(&channel, 4, async || {}).await;
            }
            assert!(harness.execute(&LogOp::Install { ahead, contradicting: false }).await);
            if fed_after {
                feed(&channel, 4, async || {}).await;
            }
            drop(channel);
            for op in [APPEND, SNAPSHOT, APPEND, SNAPSHOT, APPEND] {
                assert!(harness.execute(&op).await, "{:?}", harness.fatal);
            }
            let kept = snapshots(&disk);
            assert!(kept.len() == 2 && kept.iter().all(|name| !name.contains("part")), "{kept:?}");
            let recovered = inspect(&disk, SMALL_SEGMENTS).await.expect("log should be intact");
            harness.check(&recovered, harness.states.len() - 1);
        });
    }
}

/// A large obsolete file is renamed and then truncated in steps. If the node crashes meanwhile, the
/// next startup deletes the file.
#[test]
fn large_files_are_freed_incrementally() {
    run(async {
        let disk = MemoryDisk::default();
        let (mut harness, _) =
            LogHarness::start(disk.clone(), SMALL_SEGMENTS).await.expect("a new log should open");
        for round in 1..=3 {
            assert!(harness.execute(&APPEND).await);
            save_large(&mut harness, round * 3).await;
        }
        let deleted_file_size = |disk: &MemoryDisk| {
            let mut files = disk.files().into_iter();
            files.find(|(name, _)| name.contains(".gone")).map(|(_, bytes)| bytes.len())
        };
        let mut sizes = Vec::new();
        sleep(Duration::from_millis(1)).await;
        while let Some(size) = deleted_file_size(&disk) {
            sizes.push(size);
            let recovered =
                inspect(&disk, SMALL_SEGMENTS).await.expect("log should be intact at every step");
            assert_eq!(recovered.snapshot.map(|(meta, _)| meta.index), Some(9));
            sleep(Duration::from_millis(10)).await;
        }
        assert!(sizes.len() >= 3 && sizes.is_sorted_by(|one, next| one > next), "{sizes:?}");
        assert_eq!(snapshots(&disk).len(), 2);
    });
}
