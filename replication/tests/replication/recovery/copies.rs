//! Tests of directory copies that are made while the log is being written. As with `tar` and `cp`,
//! each file is read from start to end, but the files are read in any order and at different times.
//!
//! The copy must recover to a past state of the log, whether it is unpacked into an empty directory
//! or an existing one. That state must include everything acknowledged before the copy began.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_replication::ports::{Disk, File};
use steadfast_replication::storage::memory::{InjectedFailure, MemoryDisk};
use steadfast_replication::storage::{LogConfig, LogEvent, LogRequest, Recovered};
use steadfast_replication::types::{HardState, LogEntry};
use tokio::time::Instant;

use super::log_harness::{
    LogHarness, LogOp, LogState, SMALL_SEGMENTS, SplitMix64, from_files, inspect, run,
};

/// How the copying program lists the directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ListingMode {
    /// Lists all names up front and sorts them, like `tar --sort=name` or `--sort=inode`.
    Sorted,
    /// Lists all names up front in directory order, like GNU tar and cp.
    AtOnce,
    /// Lists this many names at a time in hash order and reads files in between, like BusyBox.
    /// Files created during the copy may be missed.
    Incremental(usize),
}

const LISTINGS: [ListingMode; 5] = [
    ListingMode::Sorted,
    ListingMode::AtOnce,
    ListingMode::Incremental(1),
    ListingMode::Incremental(3),
    ListingMode::Incremental(9),
];

type Archive = BTreeMap<String, Vec<u8>>;

/// A file that is being read. Only the first `length` bytes are archived, which was the file's size
/// when it was opened.
struct OpenFile {
    name: String,
    file: Box<dyn File>,
    bytes: Vec<u8>,
    length: usize,
}

/// A copy in progress.
struct DirectoryCopy {
    listing: ListingMode,
    salt: u64,
    /// Names that have been listed but not yet read, in reverse order.
    names: Vec<String>,
    /// The hash of the last name that was listed.
    listed_to: Option<u64>,
    files: Archive,
    open: Option<OpenFile>,
    /// The index of the last acknowledged state when the copy began.
    since: usize,
}

impl DirectoryCopy {
    fn begin(harness: &LogHarness, rng: &mut SplitMix64) -> Self {
        harness.disk.set_read_since(Some(Instant::now()));
        let listing = LISTINGS[rng.below(LISTINGS.len() as u64) as usize];
        let (names, files) = (Vec::new(), Archive::new());
        let (salt, since) = (rng.below(u64::MAX), harness.acked);
        let mut copy = Self { listing, salt, names, listed_to: None, files, open: None, since };
        if !matches!(listing, ListingMode::Incremental(_)) {
            copy.list(&harness.disk, usize::MAX);
        }
        if listing == ListingMode::Sorted {
            copy.names.sort_by(|one, other| other.cmp(one));
        }
        copy
    }

    /// Lists the next `count` names of the directory in hash order.
    fn list(&mut self, disk: &MemoryDisk, count: usize) {
        let hash = |name: &String| {
            name.bytes()
                .fold(self.salt, |hash, byte| SplitMix64(hash ^ u64::from(byte)).below(u64::MAX))
        };
        let names = disk.list().expect("directory should be readable");
        let mut next: Vec<(u64, String)> =
            names.into_iter().map(|name| (hash(&name), name)).collect();
        next.retain(|(hash, _)| self.listed_to.is_none_or(|to| *hash > to));
        next.sort();
        next.truncate(count);
        self.listed_to = next.last().map(|(hash, _)| *hash).or(self.listed_to);
        self.names = next.into_iter().rev().map(|(_, name)| name).collect();
    }

    /// Copies one chunk of a file, skipping files that have been deleted. Returns `true` when the
    /// copy is complete.
    fn step(&mut self, disk: &MemoryDisk, chunk_bytes: usize) -> bool {
        if let (ListingMode::Incremental(count), true) = (self.listing, self.names.is_empty()) {
            self.list(disk, count);
        }
        let mut open = match self.open.take() {
            Some(open) => open,
            None => match self.names.pop() {
                None => return true,
                Some(name) => match disk.open(&name) {
                    Ok(file) => {
                        let length = file.len().expect("file length should be readable") as usize;
                        OpenFile { name, file, bytes: Vec::new(), length }
                    }
                    Err(_) => return false,
                },
            },
        };
        let mut buffer = vec![0; chunk_bytes.min(open.length - open.bytes.len())];
        let read =
            open.file.read_at(&mut buffer, open.bytes.len() as u64).expect("read should succeed");
        assert_eq!(read, buffer.len(), "{} was truncated while being read", open.name);
        open.bytes.extend_from_slice(&buffer);
        if open.bytes.len() == open.length {
            self.files.insert(open.name, open.bytes);
        } else {
            self.open = Some(open);
        }
        false
    }
}

/// Returns the recovered hard state, snapshot position and entries, without the notes.
pub(crate) fn contents(recovered: &Recovered) -> (HardState, Option<(u64, u64)>, Vec<LogEntry>) {
    let snapshot = recovered.snapshot.as_ref().map(|(meta, _)| (meta.index, meta.term));
    (recovered.hard_state, snapshot, recovered.entries.clone())
}

/// Returns whether `recovered` is a prefix of some state of the log since the copy began, and
/// includes everything that the log held when the copy began.
fn is_restored(harness: &LogHarness, recovered: &Recovered, since: usize) -> bool {
    let (hard_state, snapshot, entries) = contents(recovered);
    let (index, term) = snapshot.unwrap_or_default();
    let last = entries.last().map_or(index, |entry| entry.index);
    let before = &harness.states[since];
    let vote_is_kept = hard_state.term > before.hard_state.term
        || (hard_state.term, hard_state.vote) == (before.hard_state.term, before.hard_state.vote);
    let is_prefix_of = |state: &LogState| {
        let known = |entry: &LogEntry| state.entries.iter().any(|other| other == entry);
        let common = before.entries.iter().rev().find(|entry| known(entry));
        index >= state.base.0
            && state.term_of(index) == Some(term)
            && entries.iter().all(known)
            && last >= common.map_or(state.base.0, |entry| entry.index)
    };
    vote_is_kept && harness.states[since..].iter().any(is_prefix_of)
}

/// Unpacks an archive as tar does: an existing file is removed and created again.
pub(crate) async fn unpack(disk: &MemoryDisk, archive: &Archive) {
    for (name, bytes) in archive {
        let _ = disk.remove(name);
        let mut file = disk.create(name).expect("create should succeed");
        file.write_at(bytes, 0).expect("write should succeed");
        file.sync().await.expect("sync should succeed");
    }
    disk.sync_directory().await.expect("sync should succeed");
}

/// Starts a log from an unpacked copy and checks that it accepts further writes.
pub(crate) async fn start_restored(disk: MemoryDisk, context: &str) -> (Recovered, MemoryDisk) {
    let begun = LogHarness::start(disk.clone(), SMALL_SEGMENTS).await;
    let (mut harness, recovered) = begun.unwrap_or_else(|error| panic!("{context}: {error}"));
    assert!(recovered.notes.iter().any(|note| note.contains("is a copy")), "{context}");
    let appended = LogOp::Append { count: 2, bytes: 700 };
    for op in [appended.clone(), LogOp::Snapshot { back: 0 }, appended.clone(), appended] {
        assert!(harness.execute(&op).await, "{context}: {:?}", harness.fatal);
    }
    let disk = disk.after_power_cut(|| false);
    let again =
        inspect(&disk, SMALL_SEGMENTS).await.unwrap_or_else(|error| panic!("{context}: {error}"));
    harness.check(&again, harness.acked);
    (recovered, disk)
}

/// Statistics on the copies made over several seeds.
#[derive(Default, Debug)]
struct CopyStats {
    opened: usize,
    /// The number of copies that would be rejected as damaged if they were treated as the original
    /// directory.
    with_gaps: usize,
    /// Copies during which more than one snapshot was saved.
    long: usize,
    /// The number of existing files that were absent from the archive unpacked over them.
    replaced: usize,
}

async fn run_copies(seed: u64, chunk_bytes: usize, stats: &mut CopyStats) {
    let mut rng = SplitMix64(seed);
    let (mut harness, _) =
        LogHarness::start(MemoryDisk::default().with_creation_times(1), SMALL_SEGMENTS)
            .await
            .expect("a new log should open");
    let mut copy: Option<(DirectoryCopy, u64)> = None;
    let mut archives: Vec<(Archive, Recovered)> = Vec::new();
    let mut volume: Option<MemoryDisk> = None;
    for step in 0..250 {
        let op = match rng.below(16) {
            0..3 => LogOp::Snapshot { back: rng.below(3) },
            3 => LogOp::NewTerm { replaced: rng.below(3) },
            4 => LogOp::SaveMeta,
            5 => LogOp::Idle,
            6 if rng.below(4) == 0 => {
                LogOp::Install { ahead: rng.below(4), contradicting: rng.below(2) == 0 }
            }
            _ => LogOp::Append { count: 1 + rng.below(3), bytes: rng.below(400) as usize },
        };
        assert!(harness.execute(&op).await, "{:?}", harness.fatal);
        let (taken, _) = copy
            .get_or_insert_with(|| (DirectoryCopy::begin(&harness, &mut rng), harness.snapshots));
        let mut ended = false;
        for _ in 0..rng.below(3) {
            ended = ended || taken.step(&harness.disk, chunk_bytes);
        }
        let Some((copy, snapshots)) = copy.take_if(|_| ended) else { continue };
        harness.disk.set_read_since(None);
        let context = format!("seed {seed}, step {step}, {:?}", copy.listing);
        stats.opened += 1;
        stats.long += usize::from(harness.snapshots > snapshots + 1);
        stats.with_gaps +=
            usize::from(inspect(&from_files(copy.files.clone()), SMALL_SEGMENTS).await.is_err());
        let (recovered, disk) =
            start_restored(from_files(copy.files.clone()).with_creation_times(2), &context).await;
        let before = &harness.states[copy.since];
        let (had, last) = (before.hard_state, before.last());
        let found = contents(&recovered);
        assert!(
            is_restored(&harness, &recovered, copy.since),
            "{context}: expected {had:?} and entries up to {last:?}, but found {found:?}"
        );
        archives.push((copy.files, recovered));
        // Unpack a random archive over the node's current files, and over an earlier restore whose
        // history has since diverged.
        let used = [Some(harness.disk.after_power_cut(|| true)), volume.replace(disk)];
        for used in used.into_iter().flatten() {
            let (archive, expected) = &archives[rng.below(archives.len() as u64) as usize];
            let before: BTreeSet<String> = used.files().into_keys().collect();
            unpack(&used, archive).await;
            let (recovered, after) =
                start_restored(used, &format!("{context}, over a used directory")).await;
            assert_eq!(
                contents(&recovered),
                contents(expected),
                "{context}: the states were mixed"
            );
            let is_log = |name: &&String| name.starts_with("log-") || name.starts_with("snapshot-");
            stats.replaced +=
                before.iter().filter(is_log).filter(|name| !archive.contains_key(*name)).count();
            volume = Some(after);
        }
    }
}

fn run_seeds(seeds: std::ops::Range<u64>, chunk_bytes: usize) -> CopyStats {
    let mut stats = CopyStats::default();
    for seed in seeds {
        run(run_copies(seed, chunk_bytes, &mut stats));
    }
    stats
}

/// If each file is read atomically, every copy opens and contains everything acknowledged before
/// the copy began. This holds no matter how many snapshots are taken meanwhile, and even if the
/// copy is unpacked over files from another point in time or a diverged history.
#[test]
fn a_copy_of_whole_files_opens() {
    let stats = run_seeds(0..30, 1 << 20);
    assert!(stats.opened > 100 && stats.long > 50 && stats.replaced > 100, "{stats:?}");
}

/// If files are read in chunks while they are being written, a copy can contain a later record but
/// lack an earlier one. In the original directory, such a gap would be rejected as a lost write. A
/// copy still opens, and contains everything acknowledged before the copy began.
#[test]
fn copy_read_in_chunks_opens() {
    let stats = run_seeds(100..200, 512);
    assert!(stats.opened > 200 && stats.long > 100 && stats.with_gaps > 10, "{stats:?}");
}

/// The log keeps only some obsolete files for a copy. A copy that takes too long is rejected, and
/// never opens without the writes that were acknowledged before it began.
#[test]
fn a_copy_that_outlasts_the_limit_is_complete_or_rejected() {
    let config = LogConfig { backup_bytes: 0, ..SMALL_SEGMENTS };
    let (mut opened, mut rejected) = (0, 0);
    for seed in 0..300 {
        run(async {
            let (mut rng, disk) = (SplitMix64(seed), MemoryDisk::default().with_creation_times(1));
            let mut harness = LogHarness::start(disk, config).await.expect("a new log opens").0;
            write_and_compact(&mut harness, &mut rng, 12).await;
            let mut copy = DirectoryCopy::begin(&harness, &mut rng);
            let mut steps = rng.below(12);
            while !copy.step(&harness.disk, 1 << 20) {
                if steps == 0 {
                    write_and_compact(&mut harness, &mut rng, 4 + seed % 16).await;
                }
                steps = steps.wrapping_sub(1);
            }
            let files =
                harness.disk.files().into_iter().filter(|(name, _)| name.starts_with("log-"));
            assert!(files.filter(|(_, bytes)| bytes.len() > 8).count() < 12, "seed {seed}");
            match inspect(&from_files(copy.files).with_creation_times(2), config).await {
                Ok(recovered) => {
                    assert!(is_restored(&harness, &recovered, copy.since), "seed {seed}");
                    opened += 1;
                }
                Err(_) => rejected += 1,
            }
            let restarted = inspect(&harness.disk.after_power_cut(|| true), config).await;
            harness.check(&restarted.expect("the original opens"), harness.acked);
        });
    }
    assert!(opened > 50 && rejected > 50, "{opened} opened, {rejected} rejected");
}

#[test]
fn placeholders_survive_a_restart_but_do_not_reject_an_unpacked_backup() {
    run(async {
        let config = LogConfig { backup_bytes: 0, ..SMALL_SEGMENTS };
        let (mut rng, disk) = (SplitMix64(1), MemoryDisk::default().with_creation_times(1));
        let mut harness = LogHarness::start(disk, config).await.expect("a new log opens").0;
        write_and_compact(&mut harness, &mut rng, 4).await;
        let mut backup = DirectoryCopy::begin(&harness, &mut rng);
        while !backup.step(&harness.disk, 1 << 20) {}
        let _unfinished = DirectoryCopy::begin(&harness, &mut rng);
        write_and_compact(&mut harness, &mut rng, 40).await;
        let placeholders = |disk: &MemoryDisk| {
            let files = disk.files().into_iter();
            files.filter(|(name, bytes)| name.starts_with("log-") && bytes.len() == 8).count()
        };
        let (before, disk) = (placeholders(&harness.disk), harness.disk.after_power_cut(|| true));
        assert!(before > 5, "{before}");
        let restarted = LogHarness::start(disk, config).await.expect("the original opens").0;
        let disk = restarted.disk.after_power_cut(|| true);
        assert!(placeholders(&disk) >= before);
        unpack(&disk, &backup.files).await;
        start_restored(disk, "unpacked over placeholders").await;
    });
}

#[test]
fn placeholders_of_a_purge_do_not_reject_an_unpacked_backup() {
    run(async {
        let (mut rng, disk) = (SplitMix64(1), MemoryDisk::default().with_creation_times(1));
        let mut harness = LogHarness::start(disk, SMALL_SEGMENTS).await.expect("a new log opens").0;
        write_and_compact(&mut harness, &mut rng, 4).await;
        let mut backup = DirectoryCopy::begin(&harness, &mut rng);
        while !backup.step(&harness.disk, 1 << 20) {}
        write_and_compact(&mut harness, &mut rng, 12).await;
        harness.send(LogRequest::PurgeHistory { ticket: 1 }).await;
        while !matches!(harness.event().await, Some(LogEvent::PurgeStarted { .. })) {}
        assert!(harness.execute(&LogOp::Snapshot { back: 0 }).await);
        let disk = harness.disk.after_power_cut(|| true);
        assert!(disk.files().iter().any(|(name, it)| name.starts_with("log-") && it.len() <= 8));
        unpack(&disk, &backup.files).await;
        start_restored(disk, "unpacked after a purge").await;
    });
}

/// Fills about `count` halves of a segment, and saves a snapshot after every fourth.
async fn write_and_compact(harness: &mut LogHarness, rng: &mut SplitMix64, count: u64) {
    for step in 1..=count {
        let bytes = 300 + rng.below(100) as usize;
        let last = if step % 4 == 2 { LogOp::Snapshot { back: 0 } } else { LogOp::Idle };
        for op in [LogOp::Append { count: 2, bytes }, last] {
            assert!(harness.execute(&op).await, "{:?}", harness.fatal);
        }
    }
}

/// A copy is unpacked over an existing directory, and the node crashes at each disk operation in
/// turn while opening it. The next startup always recovers the same state.
#[test]
fn a_crash_while_a_copy_is_opened_changes_nothing() {
    run(async {
        let append = LogOp::Append { count: 5, bytes: 500 };
        let (mut harness, _) =
            LogHarness::start(MemoryDisk::default().with_creation_times(1), SMALL_SEGMENTS)
                .await
                .expect("a new log should open");
        let mut archive = Archive::new();
        for op in [append.clone(), LogOp::Snapshot { back: 1 }, append.clone(), append.clone()] {
            assert!(harness.execute(&op).await);
        }
        archive.extend(harness.disk.files());
        for op in [append.clone(), LogOp::Snapshot { back: 3 }, append.clone(), append] {
            assert!(harness.execute(&op).await);
        }
        let used = harness.disk.after_power_cut(|| true);
        unpack(&used, &archive).await;
        let expected = inspect(&from_files(archive).with_creation_times(2), SMALL_SEGMENTS)
            .await
            .expect("data should be intact");
        let (mut rng, mut operation) = (SplitMix64(7), 0);
        loop {
            operation += 1;
            let disk = used.after_power_cut(|| true);
            disk.fail_at(operation, InjectedFailure::Crash);
            if LogHarness::start(disk.clone(), SMALL_SEGMENTS).await.is_ok() {
                break;
            }
            let after = disk.after_power_cut(|| rng.below(2) == 0);
            let again = LogHarness::start(after, SMALL_SEGMENTS).await;
            let (_, found) = again.unwrap_or_else(|error| panic!("operation {operation}: {error}"));
            assert_eq!(contents(&found), contents(&expected), "operation {operation}");
        }
        assert!(operation > 15, "only {operation} crash points");
    });
}

/// An operator may unpack a backup while the node is running, and restart it afterwards. The node
/// leaves the unpacked files alone, and the next startup uses them.
#[test]
fn copy_unpacked_under_running_node_is_preserved() {
    run(async {
        let append = LogOp::Append { count: 5, bytes: 500 };
        let (mut harness, _) =
            LogHarness::start(MemoryDisk::default().with_creation_times(1), SMALL_SEGMENTS)
                .await
                .expect("a new log should open");
        for op in [append.clone(), LogOp::Snapshot { back: 1 }, append.clone(), append.clone()] {
            assert!(harness.execute(&op).await);
        }
        let archive = harness.disk.files();
        assert!(harness.execute(&append).await);
        unpack(&harness.disk, &archive).await;
        for _ in 0..5 {
            assert!(
                harness.execute(&append).await
                    && harness.execute(&LogOp::Snapshot { back: 0 }).await
            );
        }
        let expected =
            inspect(&from_files(archive), SMALL_SEGMENTS).await.expect("data should be intact");
        let (found, _) =
            start_restored(harness.disk.after_power_cut(|| false), "unpacked while running").await;
        assert_eq!(contents(&found), contents(&expected));
    });
}

/// Zeroes are a gap of the copy only where the log had not been written when the file was opened.
#[test]
fn zeroed_records_in_a_copy_of_a_running_node_are_damage() {
    run(async {
        let disk = MemoryDisk::default().with_creation_times(1);
        let mut harness = LogHarness::start(disk, SMALL_SEGMENTS).await.expect("a new log opens").0;
        for op in [vec![LogOp::Append { count: 1, bytes: 200 }; 20], vec![LogOp::Idle]].concat() {
            assert!(harness.execute(&op).await);
        }
        let intact = harness.disk.files();
        let segments: Vec<_> = intact.keys().filter(|name| name.starts_with("log-")).collect();
        assert!(segments.len() > 1);
        for name in segments {
            let mut files = intact.clone();
            files.get_mut(name).expect("the segment exists")[96..400].fill(0);
            let opened = inspect(&from_files(files).with_creation_times(2), SMALL_SEGMENTS).await;
            assert!(opened.is_err(), "{name}");
        }
    });
}
