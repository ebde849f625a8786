//! A log that has lost its tail is rejected with an error that names the missing entries. Crashes
//! and backups do not cause false positives.

use steadfast_replication::driver::OpenError;
use steadfast_replication::ports::Disk;
use steadfast_replication::storage::memory::{InjectedFailure, MemoryDisk};
use steadfast_replication::storage::{Fsync, LogConfig, StoreError, check_directory, recorded_end};

use super::log_harness::{
    LogHarness, LogOp, SMALL_SEGMENTS, entry, from_files, open_and_recover, run,
};

const MODES: [Fsync; 3] = [Fsync::Always, Fsync::EverySecond, Fsync::No];
const LOG_END_FILE: &str = "end-of-log";
const LAST: u64 = 18;
const ENTRY_BYTES: usize = 200;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ShutdownKind {
    Clean,
    Kill,
    /// A kill after the log has been idle.
    IdleKill,
}

/// Returns a running log with `LAST` entries in at least three segments.
async fn running_log(disk: MemoryDisk, fsync: Fsync) -> LogHarness {
    let (mut harness, _) = LogHarness::start(disk, LogConfig { fsync, ..SMALL_SEGMENTS })
        .await
        .expect("a new log should open");
    for _ in 0..LAST {
        assert!(harness.execute(&LogOp::Append { count: 1, bytes: ENTRY_BYTES }).await);
    }
    assert!(segments(&harness.disk).len() >= 3);
    harness
}

/// Returns the disk of a log with `LAST` entries after it has stopped.
async fn stopped_log(fsync: Fsync, stop: ShutdownKind) -> MemoryDisk {
    let mut harness = running_log(MemoryDisk::default().with_creation_times(1), fsync).await;
    match stop {
        ShutdownKind::Clean => return harness.close().await.disk.after_power_cut(|| false),
        ShutdownKind::Kill => {}
        ShutdownKind::IdleKill => assert!(harness.execute(&LogOp::Idle).await),
    }
    harness.disk.after_power_cut(|| true)
}

fn segments(disk: &MemoryDisk) -> Vec<String> {
    disk.files().into_keys().filter(|name| name.starts_with("log-")).collect()
}

/// Returns the segment and offset of an entry's payload.
fn find(disk: &MemoryDisk, index: u64) -> Option<(String, usize)> {
    let payload = entry(index, 1, ENTRY_BYTES).payload;
    disk.files().into_iter().find_map(|(name, bytes)| {
        bytes.windows(ENTRY_BYTES).position(|window| window == payload).map(|at| (name, at))
    })
}

fn first_missing(disk: &MemoryDisk) -> u64 {
    (1..=LAST).find(|index| find(disk, *index).is_none()).expect("an entry should be missing")
}

fn zero_from(disk: &MemoryDisk, name: &str, offset: usize) {
    let zeroes = vec![0; disk.files()[name].len() - offset];
    let mut file = disk.open(name).expect("file should exist");
    file.write_at(&zeroes, offset as u64).expect("write should succeed");
}

/// Returns the startup error. Checks that startup changes no file and agrees with
/// `steadfast check`.
async fn startup_error(disk: &MemoryDisk) -> String {
    let before = disk.files();
    let error = open_and_recover(disk.clone(), SMALL_SEGMENTS)
        .await
        .expect_err("the lost entries should be detected");
    assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
    assert!(disk.files() == before, "a failed startup changed the directory");
    let checked = check_directory(disk)
        .expect("directory should be readable")
        .summary
        .expect_err("the lost entries should be detected");
    assert_eq!(checked.to_string(), error.to_string());
    let text = OpenError::Store(error).to_string();
    assert!(text.contains("steadfast recover --dir memory --output NEW_DIR"), "{text}");
    text
}

#[test]
fn copy_of_a_stopped_log_must_reach_its_end() {
    run(async {
        let stopped = stopped_log(Fsync::Always, ShutdownKind::Clean).await;
        for index in 1..=LAST {
            let copy = from_files(stopped.files()).with_creation_times(2);
            let (name, offset) = find(&copy, index).expect("the entry should exist");
            let mut file = copy.open(&name).expect("file should exist");
            file.write_at(&[0; ENTRY_BYTES], offset as u64).expect("write should succeed");
            startup_error(&copy).await;
        }
    });
}

/// Deleting any number of trailing segments is detected in every fsync mode, regardless of how the
/// node stopped.
#[test]
fn deleted_segments_are_refused() {
    run(async {
        for fsync in MODES {
            for stop in [ShutdownKind::Clean, ShutdownKind::Kill, ShutdownKind::IdleKill] {
                let disk = stopped_log(fsync, stop).await;
                let (last, _) = find(&disk, LAST).expect("the entry should exist");
                for name in segments(&disk).iter().rev() {
                    disk.remove(name).expect("file should exist");
                    let text = startup_error(&disk).await;
                    if *name > last {
                        continue; // the segment held only a seal
                    }
                    let first = first_missing(&disk);
                    let exact = format!("entries {first} to {LAST} are missing.");
                    let open = [format!("entries {first} to"), format!("entries from {first} on")];
                    let is_named = match stop {
                        ShutdownKind::Clean => text.contains(&exact),
                        _ => open.iter().any(|part| text.contains(part)),
                    };
                    assert!(is_named, "{fsync:?} {stop:?} {name}: {text}");
                }
            }
        }
    });
}

/// The log is rejected if its last segment is zeroed or truncated from any entry onward. This holds
/// both after a clean shutdown and after an idle node is killed.
#[test]
fn a_zeroed_or_truncated_tail_is_refused() {
    run(async {
        let idle = [Fsync::Always, Fsync::EverySecond].map(|fsync| (fsync, ShutdownKind::IdleKill));
        for (fsync, stop) in MODES.map(|fsync| (fsync, ShutdownKind::Clean)).into_iter().chain(idle)
        {
            let intact = stopped_log(fsync, stop).await;
            let last = segments(&intact).pop().expect("there should be a segment");
            let payloads = (1..=LAST).filter_map(|index| find(&intact, index));
            let offsets: Vec<usize> =
                payloads.filter(|(name, _)| *name == last).map(|(_, at)| at).collect();
            assert!(offsets.len() > 1, "{offsets:?}");
            for offset in offsets.into_iter().chain([0, 64]) {
                for is_truncated in [false, true] {
                    let disk = intact.after_power_cut(|| true);
                    if is_truncated {
                        let mut file = disk.open(&last).expect("file should exist");
                        file.set_len(offset as u64).expect("truncation should succeed");
                    } else {
                        zero_from(&disk, &last, offset);
                    }
                    let text = startup_error(&disk).await;
                    let missing = format!("entries {} to {LAST} are missing", first_missing(&disk));
                    assert!(text.contains(&missing), "{fsync:?} {stop:?} {offset}: {text}");
                }
            }
        }
    });
}

/// A directory that has lost both `meta` and its log is not mistaken for a new one.
#[test]
fn a_directory_without_meta_and_log_is_refused() {
    run(async {
        let disk = stopped_log(Fsync::Always, ShutdownKind::Clean).await;
        for name in segments(&disk).iter().map(String::as_str).chain(["meta"]) {
            disk.remove(name).expect("file should exist");
        }
        let text = startup_error(&disk).await;
        assert!(text.contains("entry 18"), "{text}");
    });
}

/// The recorded end of the log is readable even if the log is damaged. It moves back when a new
/// leader truncates the log, and is exact only after a clean shutdown.
#[test]
fn the_recorded_end_can_be_read() {
    run(async {
        let read = |disk: &MemoryDisk| {
            let end = recorded_end(disk)
                .expect("directory should be readable")
                .expect("the end should be recorded");
            (end.index(), end.is_clean_stop(), end.may_be_ahead())
        };
        let disk = stopped_log(Fsync::Always, ShutdownKind::Clean).await;
        assert_eq!(read(&disk), (LAST, true, false));
        assert_eq!(read(&from_files(disk.files()).with_creation_times(2)), (LAST, true, false));
        let (mut harness, _) =
            LogHarness::start(disk, SMALL_SEGMENTS).await.expect("data should be intact");
        assert_eq!(read(&harness.disk), (LAST, false, false));
        assert!(harness.execute(&LogOp::NewTerm { replaced: 10 }).await);
        let killed = open_and_recover(harness.disk.after_power_cut(|| false), SMALL_SEGMENTS).await;
        assert_eq!(killed.expect("data should be intact").entries.len(), 10);
        let disk = harness.close().await.disk;
        segments(&disk).iter().for_each(|name| disk.remove(name).expect("file should exist"));
        assert_eq!(read(&disk), (10, true, false));
    });
}

/// If a backup captured `end-of-log` later than the segments, it opens with a warning, even if the
/// file system does not record creation times.
#[test]
fn a_backup_with_a_newer_record_opens() {
    run(async {
        for has_creation_times in [true, false] {
            let with_creation_time = |disk: MemoryDisk, creation_time| {
                if has_creation_times { disk.with_creation_times(creation_time) } else { disk }
            };
            let mut harness =
                running_log(with_creation_time(MemoryDisk::default(), 1), Fsync::Always).await;
            let mut archive = harness.disk.files();
            harness.disk.set_read_since(Some(tokio::time::Instant::now()));
            for op in [LogOp::Append { count: 9, bytes: 300 }, LogOp::Idle] {
                assert!(harness.execute(&op).await);
            }
            archive.insert(LOG_END_FILE.to_owned(), harness.disk.files()[LOG_END_FILE].clone());
            let disk = with_creation_time(from_files(archive), 2);
            let found = open_and_recover(disk.clone(), SMALL_SEGMENTS)
                .await
                .expect("the backup should open");
            assert_eq!(found.entries.len() as u64, LAST);
            let warns = |note: &String| note.contains("entries 19 to 27 are missing");
            assert!(found.notes.iter().any(warns), "{:?}", found.notes);
            assert_eq!(
                open_and_recover(disk, SMALL_SEGMENTS).await.expect("log should open again").notes,
                [""; 0]
            );
        }
    });
}

/// Without `end-of-log`, a lost tail would go unnoticed. One of its slots is enough.
#[test]
fn a_log_without_its_record_is_refused() {
    run(async {
        for zeroed_from in [None, Some(0), Some(512)] {
            let disk = stopped_log(Fsync::Always, ShutdownKind::Clean).await;
            match zeroed_from {
                Some(offset) => zero_from(&disk, LOG_END_FILE, offset),
                None => disk.remove(LOG_END_FILE).expect("file should exist"),
            }
            if zeroed_from == Some(512) {
                open_and_recover(disk, SMALL_SEGMENTS).await.expect("log should be intact");
            } else {
                assert!(startup_error(&disk).await.contains(LOG_END_FILE));
            }
        }
    });
}

#[test]
fn copy_of_a_running_log_needs_the_segments_that_existed_when_it_began() {
    run(async {
        let killed = stopped_log(Fsync::Always, ShutdownKind::IdleKill).await;
        let copy = from_files(killed.files()).with_creation_times(2);
        copy.remove(&segments(&copy).pop().expect("there is a segment")).expect("it exists");
        assert!(startup_error(&copy).await.contains("--accept-loss"));
    });
}

#[test]
fn log_opens_on_a_disk_without_free_inodes() {
    run(async {
        let disk = stopped_log(Fsync::Always, ShutdownKind::Kill).await;
        let _ = disk.remove("spare"); // startup would free its inode
        disk.create("reserve").expect("the driver creates this file");
        disk.set_files_max(disk.files().len());
        let found = open_and_recover(disk, SMALL_SEGMENTS).await.expect("the reserve has an inode");
        assert_eq!(found.entries.len() as u64, LAST);
    });
}

/// After a clean shutdown, either slot of `end-of-log` is enough to detect a lost tail.
#[test]
fn one_damaged_slot_does_not_hide_a_lost_tail() {
    run(async {
        for slot in [0, 512] {
            let disk = stopped_log(Fsync::Always, ShutdownKind::Clean).await;
            let mut file = disk.open(LOG_END_FILE).expect("file should exist");
            file.write_at(&[0; 512], slot).expect("write should succeed");
            let (name, offset) = find(&disk, LAST).expect("the last entry should exist");
            zero_from(&disk, &name, offset);
            startup_error(&disk).await;
        }
    });
}

/// A power cut at any point during a clean shutdown is not reported as a lost tail. The end of the
/// log is recorded even on a full disk.
#[test]
fn interrupted_stop_is_not_reported_as_lost_tail() {
    run(async {
        for fsync in MODES {
            for operation in 1.. {
                let harness =
                    running_log(MemoryDisk::default().with_creation_times(1), fsync).await;
                harness.disk.set_free_bytes(Some(0));
                harness.disk.fail_at(harness.disk.operations() + operation, InjectedFailure::Crash);
                let closed = harness.close().await;
                for disk in super::power_cuts(&closed.disk, operation) {
                    let found = open_and_recover(disk, SMALL_SEGMENTS)
                        .await
                        .expect("no durable record should be lost");
                    assert!(
                        found.notes.iter().all(|note| !note.contains(LOG_END_FILE)),
                        "{:?}",
                        found.notes
                    );
                }
                if closed.fatal.is_none() {
                    let end = recorded_end(&closed.disk.after_power_cut(|| false));
                    assert!(
                        end.expect("directory should be readable")
                            .is_some_and(|end| end.is_clean_stop())
                    );
                    break;
                }
            }
        }
    });
}

/// An append within a segment costs one write and one sync.
#[test]
fn appends_do_not_write_the_record() {
    run(async {
        let config = LogConfig { segment_bytes: 1 << 16, ..SMALL_SEGMENTS };
        let (mut harness, _) =
            LogHarness::start(MemoryDisk::default(), config).await.expect("a new log should open");
        let before = harness.disk.operations();
        for _ in 0..LAST {
            assert!(harness.execute(&LogOp::Append { count: 1, bytes: ENTRY_BYTES }).await);
        }
        assert_eq!(harness.disk.operations() - before, 2 * LAST);
    });
}
