//! Tests of two kinds of restore: a backup that is unpacked while the node is still running, and a
//! backup that is only partly unpacked.
//!
//! Whatever the order of the files and wherever unpacking is interrupted, startup must either
//! recover a past state of the log, or fail. Unpacking the backup again must restore it completely.

use std::collections::BTreeMap;

use steadfast_replication::driver::OpenError;
use steadfast_replication::ports::Disk;
use steadfast_replication::storage::memory::{InjectedFailure, MemoryDisk};
use steadfast_replication::storage::{Recovered, StoreError};
use tokio::task::yield_now;

use super::copies::{contents, start_restored, unpack};
use super::log_harness::{
    LogHarness, LogOp, SMALL_SEGMENTS, SplitMix64, from_files, inspect, open_and_recover, run,
};

type Archive = BTreeMap<String, Vec<u8>>;

fn random_op(rng: &mut SplitMix64) -> LogOp {
    match rng.below(12) {
        0..3 => LogOp::Snapshot { back: rng.below(3) },
        3 => LogOp::NewTerm { replaced: rng.below(3) },
        4 => LogOp::SaveMeta,
        5 => LogOp::Idle,
        _ => LogOp::Append { count: 1 + rng.below(3), bytes: rng.below(500) as usize },
    }
}

async fn run_random_ops(harness: &mut LogHarness, rng: &mut SplitMix64, count: u64) {
    for _ in 0..count {
        let op = random_op(rng);
        assert!(harness.execute(&op).await, "{op:?}: {:?}", harness.fatal);
    }
}

/// Takes backups while the log is being written, and returns them oldest first.
async fn backups(harness: &mut LogHarness, rng: &mut SplitMix64) -> Vec<Archive> {
    let mut taken = Vec::new();
    for _ in 0..4 {
        let count = 4 + rng.below(12);
        run_random_ops(harness, rng, count).await;
        let (op, pause, disk) = (random_op(rng), rng.below(8), harness.disk.clone());
        let copy = async {
            for _ in 0..pause {
                yield_now().await;
            }
            disk.files()
        };
        let (is_running, files) = tokio::join!(harness.execute(&op), copy);
        assert!(is_running, "{:?}", harness.fatal);
        taken.push(files);
    }
    taken
}

/// Returns the files of a backup in random order.
fn shuffled(archive: &Archive, rng: &mut SplitMix64) -> Vec<(String, Vec<u8>)> {
    let mut files: Vec<_> =
        archive.iter().map(|(name, bytes)| (name.clone(), bytes.clone())).collect();
    for at in (1..files.len()).rev() {
        files.swap(at, rng.below(at as u64 + 1) as usize);
    }
    files
}

/// Unpacks one file, or a prefix of it, as `tar` does.
async fn unpack_one(disk: &MemoryDisk, name: &str, bytes: &[u8]) {
    let _ = disk.remove(name); // the file may not exist
    let mut file = disk.create(name).expect("create should succeed");
    file.write_at(bytes, 0).expect("write should succeed");
    file.sync().await.expect("sync should succeed");
    disk.sync_directory().await.expect("sync should succeed");
}

/// Unpacks `files` while the log is being written.
async fn unpack_while_running(
    harness: &mut LogHarness,
    files: &[(String, Vec<u8>)],
    rng: &mut SplitMix64,
) {
    for (name, bytes) in files {
        let (op, pause, disk) = (random_op(rng), rng.below(8), harness.disk.clone());
        let unpacking = async {
            for _ in 0..pause {
                yield_now().await;
            }
            unpack_one(&disk, name, bytes).await;
        };
        let (is_running, ()) = tokio::join!(harness.execute(&op), unpacking);
        assert!(is_running, "{op:?} while unpacking {name}: {:?}", harness.fatal);
        let count = rng.below(4);
        run_random_ops(harness, rng, count).await;
    }
}

/// Recovers the log from `files` unpacked into an empty directory.
async fn recover_files(files: Archive) -> Result<Recovered, StoreError> {
    open_and_recover(from_files(files).with_creation_times(9), SMALL_SEGMENTS).await
}

/// Recovers the log from a complete backup unpacked into an empty directory.
async fn recover_backup(archive: &Archive) -> Recovered {
    recover_files(archive.clone()).await.expect("data should be intact")
}

/// Restores an earlier backup, so that later backups contain file names that the restored log has
/// not used yet.
async fn restore_earlier(harness: LogHarness, archive: &Archive) -> LogHarness {
    let disk = harness.disk.after_power_cut(|| true);
    unpack(&disk, archive).await;
    LogHarness::start(disk, SMALL_SEGMENTS).await.expect("data should be intact").0
}

async fn unpacked_under_load(seed: u64) {
    let mut rng = SplitMix64(seed);
    let disk = MemoryDisk::default().with_creation_times(1);
    let (mut harness, _) =
        LogHarness::start(disk, SMALL_SEGMENTS).await.expect("a new log should open");
    let archives = backups(&mut harness, &mut rng).await;
    if rng.below(2) == 0 {
        harness = restore_earlier(harness, &archives[rng.below(2) as usize]).await;
        run_random_ops(&mut harness, &mut rng, 5).await;
    }
    let archive = &archives[rng.below(4) as usize];
    unpack_while_running(&mut harness, &shuffled(archive, &mut rng), &mut rng).await;
    run_random_ops(&mut harness, &mut rng, 20).await;
    let files = harness.disk.files();
    for (name, bytes) in archive {
        assert!(files.get(name) == Some(bytes), "seed {seed}: {name} was changed or removed");
    }
    let disk = harness.disk.after_power_cut(|| rng.below(2) == 0);
    let (found, _) = start_restored(disk, &format!("seed {seed}")).await;
    assert_eq!(contents(&found), contents(&recover_backup(archive).await), "seed {seed}");
}

/// A running log never touches the unpacked files of a backup, even when it creates segments and
/// snapshots, removes files or saves its metadata. The next startup recovers exactly the state of
/// the backup.
#[test]
fn backup_unpacked_under_running_node_stays_intact() {
    for seed in 0..300 {
        run(unpacked_under_load(seed));
    }
}

/// The outcomes of startups on partly unpacked backups.
#[derive(Default, Debug)]
struct RestoreStats {
    refused: u32,
    /// Startups that found the previous state.
    old: u32,
    /// Startups that found all or part of the backup.
    new: u32,
}

/// Starts the log. If startup fails, checks that no file changed and that the error says what to
/// do.
async fn started(disk: &MemoryDisk, context: &str) -> Option<(LogHarness, Recovered)> {
    let before = disk.files();
    match LogHarness::start(disk.clone(), SMALL_SEGMENTS).await {
        Ok(started) => Some(started),
        Err(error) => {
            let text = OpenError::Store(error).to_string();
            assert!(text.contains("npack"), "{context}: {text}");
            assert!(disk.files() == before, "{context}: a failed startup changed the directory");
            None
        }
    }
}

async fn check_partial_unpack(seed: u64, stats: &mut RestoreStats) {
    let mut rng = SplitMix64(seed);
    let disk = MemoryDisk::default().with_creation_times(1);
    let (mut harness, _) =
        LogHarness::start(disk, SMALL_SEGMENTS).await.expect("a new log should open");
    let archives = backups(&mut harness, &mut rng).await;
    let archive = &archives[rng.below(4) as usize];
    let disk = match rng.below(3) {
        0 => MemoryDisk::default().with_creation_times(2),
        1 => harness.disk.after_power_cut(|| true),
        _ => {
            let mut back = restore_earlier(harness, &archives[rng.below(2) as usize]).await;
            run_random_ops(&mut back, &mut rng, 10).await;
            back.disk.after_power_cut(|| true)
        }
    };
    let old = inspect(&disk, SMALL_SEGMENTS).await.expect("data should be intact");
    let files = shuffled(archive, &mut rng);
    let (unpacked, rest) = files.split_at(rng.below(files.len() as u64 + 1) as usize);
    let mut part: Archive = unpacked.iter().cloned().collect();
    if let Some((name, bytes)) = rest.first().filter(|_| rng.below(4) > 0) {
        let end = rng.below(bytes.len() as u64 + 1).min(rng.below(2000)) as usize;
        part.insert(name.clone(), bytes[..end].to_vec());
    }
    unpack(&disk, &part).await;
    // Without the backup's record of the end, the one that was there before counts.
    part.extend(disk.files().remove_entry("end-of-log"));
    let context = format!("seed {seed}, {} of {} files", part.len(), files.len());
    match started(&disk, &context).await {
        None => stats.refused += 1,
        Some((mut harness, found)) => {
            // A partial backup recovers to an earlier state of the log: see
            // `a_part_of_a_backup_is_an_earlier_state`.
            let is_old = contents(&found) == contents(&old);
            let is_new =
                recover_files(part).await.is_ok_and(|new| contents(&found) == contents(&new));
            assert!(is_old || is_new, "{context}: the states were mixed: {:?}", contents(&found));
            (stats.old, stats.new) =
                (stats.old + u32::from(is_old), stats.new + u32::from(!is_old));
            // `tar` had not finished when the node started, so it unpacks the rest under the
            // running node.
            run_random_ops(&mut harness, &mut rng, 5).await;
            unpack_while_running(&mut harness, rest, &mut rng).await;
            let disk = harness.disk.after_power_cut(|| true);
            if let Some((_, later)) = started(&disk, &context).await {
                let is_own = harness.states.iter().any(|state| state.matches(&later));
                let is_backup = contents(&later) == contents(&recover_backup(archive).await);
                assert!(
                    is_own || is_backup,
                    "{context}: the states were mixed after a restart: {:?}",
                    contents(&later)
                );
            }
        }
    }
    unpack(&disk, archive).await;
    let (found, _) = start_restored(disk.after_power_cut(|| true), &context).await;
    assert_eq!(
        contents(&found),
        contents(&recover_backup(archive).await),
        "{context}, after unpacking again"
    );
}

/// Unpacking a backup into an empty or existing directory is interrupted at an arbitrary byte.
/// Startup then fails, recovers the old state, or recovers a state from the backup. It never mixes
/// the two, even if the rest is unpacked after startup. Unpacking again restores the whole backup.
#[test]
fn partly_unpacked_backup_never_mixes_states() {
    let mut stats = RestoreStats::default();
    for seed in 0..600 {
        run(check_partial_unpack(seed, &mut stats));
    }
    assert!(stats.refused > 100 && stats.old > 20 && stats.new > 20, "{stats:?}");
}

/// No matter which files of a backup are missing, a successful recovery returns a past state of the
/// log.
#[test]
fn a_part_of_a_backup_is_an_earlier_state() {
    let mut opened = 0;
    for seed in 0..300 {
        run(async {
            let mut rng = SplitMix64(seed);
            let disk = MemoryDisk::default().with_creation_times(1);
            let (mut harness, _) =
                LogHarness::start(disk, SMALL_SEGMENTS).await.expect("a new log should open");
            for archive in backups(&mut harness, &mut rng).await {
                let mut part = archive.clone();
                part.retain(|_, _| rng.below(8) > 0);
                let Ok(found) = recover_files(part).await else { continue };
                let (_, snapshot, entries) = contents(&found);
                let (index, term) = snapshot.unwrap_or_default();
                let is_known_state = harness.states.iter().any(|state| {
                    state.term_of(index) == Some(term)
                        && entries.iter().all(|entry| state.entries.contains(entry))
                });
                let follows = entries.iter().zip(index + 1..).all(|(entry, at)| entry.index == at);
                assert!(is_known_state && follows, "seed {seed}: {:?}", contents(&found));
                opened += 1;
            }
        });
    }
    assert!(opened > 100, "only {opened}");
}

/// The list of restored files is needed only for the next restore. If the list is corrupted, the
/// node still starts, but the next backup must be restored into an empty directory.
#[test]
fn node_starts_with_corrupted_list_of_restored_files() {
    run(async {
        let mut rng = SplitMix64(3);
        let disk = MemoryDisk::default().with_creation_times(1);
        let (mut harness, _) =
            LogHarness::start(disk, SMALL_SEGMENTS).await.expect("a new log should open");
        let archives = backups(&mut harness, &mut rng).await;
        let (found, disk) =
            start_restored(from_files(archives[1].clone()).with_creation_times(2), "restored")
                .await;
        assert_eq!(contents(&found), contents(&recover_backup(&archives[1]).await));
        let names = disk.list().expect("directory should be readable");
        let list = names
            .iter()
            .find(|name| name.starts_with("adopted-"))
            .expect("the list of restored files should exist");
        let mut file = disk.open(list).expect("file should exist");
        file.write_at(b"rot", 3).expect("write should succeed");
        let (mut harness, _) = LogHarness::start(disk.clone(), SMALL_SEGMENTS)
            .await
            .expect("the data should be intact");
        run_random_ops(&mut harness, &mut rng, 5).await;
        let disk = harness.disk.after_power_cut(|| true);
        unpack(&disk, &archives[0]).await;
        assert!(started(&disk, "over a used directory").await.is_none());
    });
}

/// Some file systems give a new file the creation time of the previous file with that name. A node
/// can restart repeatedly on such a file system without mistaking its own directory for a copy or a
/// partial restore.
#[test]
fn inherited_creation_times_are_harmless() {
    run(async {
        let (mut rng, disk) = (
            SplitMix64(5),
            MemoryDisk::default().with_creation_times(1).with_inherited_creation_times(),
        );
        for start in 0..5 {
            let (mut harness, found) = LogHarness::start(disk.clone(), SMALL_SEGMENTS)
                .await
                .expect("data should be intact");
            assert!(found.notes.is_empty(), "start {start}: {:?}", found.notes);
            run_random_ops(&mut harness, &mut rng, 20).await;
            harness.close().await;
        }
    });
}

/// If the first startup was interrupted at any operation, a complete copy of that directory opens
/// as an empty log, even after a crash while opening it.
///
/// Regression test: seed 1798280950925 at d80fa54 reported a partly unpacked backup.
#[test]
fn a_copy_of_an_interrupted_first_start_opens() {
    run(async {
        let mut without_origin = 0;
        for operation in 1.. {
            let disk = MemoryDisk::default().with_creation_times(1);
            disk.fail_at(operation, InjectedFailure::Crash);
            if LogHarness::start(disk.clone(), SMALL_SEGMENTS).await.is_ok() {
                break;
            }
            let files = disk.files();
            let has_segment = files.contains_key("log-0000000000000001");
            without_origin += u32::from(has_segment && !files.contains_key("origin"));
            for crash in 1.. {
                let copy = from_files(files.clone()).with_creation_times(2);
                copy.fail_at(crash, InjectedFailure::Crash);
                let has_started = LogHarness::start(copy.clone(), SMALL_SEGMENTS).await.is_ok();
                let mut rng = SplitMix64(crash);
                let again =
                    open_and_recover(copy.after_power_cut(|| rng.below(2) == 0), SMALL_SEGMENTS)
                        .await;
                let found = again.unwrap_or_else(|error| panic!("{operation}, {crash}: {error}"));
                assert!(found.entries.is_empty());
                if has_started {
                    break;
                }
            }
        }
        assert!(without_origin > 5, "{without_origin}");
    });
}

/// A backup that was unpacked only as far as the first bytes of its first segment is not mistaken
/// for an interrupted first startup. The rest of that backup may hold data.
#[test]
fn a_partly_unpacked_first_segment_is_refused() {
    run(async {
        let disk = MemoryDisk::default().with_creation_times(1);
        let (mut harness, _) =
            LogHarness::start(disk, SMALL_SEGMENTS).await.expect("a new log should open");
        assert!(harness.execute(&LogOp::Append { count: 1, bytes: 20 }).await);
        let name = "log-0000000000000001";
        let header = harness.disk.files()[name][..64].to_vec();
        let refused = recover_files([(name.to_owned(), header)].into()).await;
        assert!(matches!(refused, Err(StoreError::PartialRestore { .. })), "{refused:?}");
    });
}
