//! Copies of the directory taken file by file while the log is written, as `tar` and `cp` take them: each file from its beginning to its
//! end, in any order, at any moments. What is unpacked, over an empty directory or a used one, is one state that the log had, with all
//! that was acknowledged before the copy began.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_replication::ports::{Disk, File};
use steadfast_replication::storage::Recovered;
use steadfast_replication::storage::memory::{Failure, MemoryDisk, MemoryFile};
use steadfast_replication::types::{HardState, LogEntry};
use tokio::time::Instant;

use super::world::{Draw, LogState, Op, SMALL, World, from_files, look, run};

/// How a program comes by the names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Listing {
    /// All at once, in the beginning, then sorted: `tar --sort=name`, or by inode.
    Sorted,
    /// All at once, in the order of the directory: GNU tar, cp.
    AtOnce,
    /// So many at a time while the files are read, in an order of hashes: busybox. What has come meanwhile is seen or not.
    AsItGoes(usize),
}

const LISTINGS: [Listing; 5] = [
    Listing::Sorted,
    Listing::AtOnce,
    Listing::AsItGoes(1),
    Listing::AsItGoes(3),
    Listing::AsItGoes(9),
];

type Archive = BTreeMap<String, Vec<u8>>;

/// A file that is being read, and how long it was when it was opened: as much of it goes into the archive.
struct Open {
    name: String,
    file: MemoryFile,
    bytes: Vec<u8>,
    length: usize,
}

/// A copy under way.
struct Copy {
    listing: Listing,
    salt: u64,
    /// Names that were listed and not read yet, the next one last.
    names: Vec<String>,
    /// The hash of the last name that was listed.
    listed_to: Option<u64>,
    files: Archive,
    open: Option<Open>,
    /// The state that was acknowledged when it began.
    since: usize,
}

impl Copy {
    fn begin(world: &World, draw: &mut Draw) -> Self {
        world.disk.set_read_since(Some(Instant::now()));
        let listing = LISTINGS[draw.below(LISTINGS.len() as u64) as usize];
        let (names, files) = (Vec::new(), Archive::new());
        let (salt, since) = (draw.below(u64::MAX), world.acked);
        let mut copy = Self { listing, salt, names, listed_to: None, files, open: None, since };
        if !matches!(listing, Listing::AsItGoes(_)) {
            copy.list(&world.disk, usize::MAX);
        }
        if listing == Listing::Sorted {
            copy.names.sort_by(|one, other| other.cmp(one));
        }
        copy
    }

    /// The next names of the directory in the order of their hashes.
    fn list(&mut self, disk: &MemoryDisk, count: usize) {
        let hash = |name: &String| {
            name.bytes().fold(self.salt, |hash, byte| Draw(hash ^ u64::from(byte)).below(u64::MAX))
        };
        let names = disk.list().expect("a disk in memory");
        let mut next: Vec<(u64, String)> =
            names.into_iter().map(|name| (hash(&name), name)).collect();
        next.retain(|(hash, _)| self.listed_to.is_none_or(|to| *hash > to));
        next.sort();
        next.truncate(count);
        self.listed_to = next.last().map(|(hash, _)| *hash).or(self.listed_to);
        self.names = next.into_iter().rev().map(|(_, name)| name).collect();
    }

    /// Copies one file, or one piece of a file; true at the end. A file that is gone by now is left out.
    fn step(&mut self, disk: &MemoryDisk, piece: usize) -> bool {
        if let (Listing::AsItGoes(count), true) = (self.listing, self.names.is_empty()) {
            self.list(disk, count);
        }
        let mut open = match self.open.take() {
            Some(open) => open,
            None => match self.names.pop() {
                None => return true,
                Some(name) => match disk.open(&name) {
                    Ok(file) => {
                        let length = file.len().expect("a disk in memory") as usize;
                        Open { name, file, bytes: Vec::new(), length }
                    }
                    Err(_) => return false,
                },
            },
        };
        let mut buffer = vec![0; piece.min(open.length - open.bytes.len())];
        let read = open.file.read_at(&mut buffer, open.bytes.len() as u64).expect("it can be read");
        assert_eq!(read, buffer.len(), "{} was cut while it was read", open.name);
        open.bytes.extend_from_slice(&buffer);
        if open.bytes.len() == open.length {
            self.files.insert(open.name, open.bytes);
        } else {
            self.open = Some(open);
        }
        false
    }
}

/// What was found, without what is said of it.
pub(crate) fn facts(recovered: &Recovered) -> (HardState, Option<(u64, u64)>, Vec<LogEntry>) {
    let snapshot = recovered.snapshot.as_ref().map(|(meta, _)| (meta.index, meta.term));
    (recovered.hard_state, snapshot, recovered.entries.clone())
}

/// Whether this is the beginning of a log that the node had at a moment since the copy began, and holds all that it had then.
fn is_restored(world: &World, recovered: &Recovered, since: usize) -> bool {
    let (hard_state, snapshot, entries) = facts(recovered);
    let (index, term) = snapshot.unwrap_or_default();
    let last = entries.last().map_or(index, |entry| entry.index);
    let before = &world.states[since];
    let vote_is_kept = hard_state.term > before.hard_state.term
        || (hard_state.term, hard_state.vote) == (before.hard_state.term, before.hard_state.vote);
    let is_its_beginning = |state: &LogState| {
        let known = |entry: &LogEntry| state.entries.iter().any(|other| other == entry);
        let common = before.entries.iter().rev().find(|entry| known(entry));
        index >= state.base.0
            && state.term_of(index) == Some(term)
            && entries.iter().all(known)
            && last >= common.map_or(state.base.0, |entry| entry.index)
    };
    vote_is_kept && world.states[since..].iter().any(is_its_beginning)
}

/// Unpacks an archive as tar does it: a file that is there makes room for a new one.
pub(crate) async fn unpack(disk: &MemoryDisk, archive: &Archive) {
    for (name, bytes) in archive {
        let _ = disk.remove(name);
        let mut file = disk.create(name).expect("there is none now");
        file.write_at(bytes, 0).expect("there is room");
        file.sync().await.expect("the disk is well");
    }
    disk.sync_directory().await.expect("the disk is well");
}

/// Starts from what was unpacked, and goes on with it.
pub(crate) async fn restored(disk: MemoryDisk, told: &str) -> (Recovered, MemoryDisk) {
    let begun = World::start(disk.clone(), SMALL).await;
    let (mut world, recovered) = begun.unwrap_or_else(|error| panic!("{told}: {error}"));
    assert!(recovered.notes.iter().any(|note| note.contains("is a copy")), "{told}");
    let appended = Op::Append { count: 2, bytes: 700 };
    for op in [appended.clone(), Op::Snapshot { back: 0 }, appended.clone(), appended] {
        assert!(world.act(&op).await, "{told}: {:?}", world.fatal);
    }
    let disk = disk.after_power_cut(|| false);
    let again = look(&disk, SMALL).await.unwrap_or_else(|error| panic!("{told}: {error}"));
    world.check(&again, world.acked);
    (recovered, disk)
}

/// What became of the copies of some seeds.
#[derive(Default, Debug)]
struct Tally {
    opened: usize,
    /// Those whose bytes would be damage in the original.
    with_gaps: usize,
    /// Copies during which more than one snapshot was saved.
    long: usize,
    /// Files that did not belong to what was unpacked over them.
    replaced: usize,
}

async fn copies(seed: u64, piece: usize, tally: &mut Tally) {
    let mut draw = Draw(seed);
    let (mut world, _) =
        World::start(MemoryDisk::default().born(1), SMALL).await.expect("it is new");
    let mut copy: Option<(Copy, u64)> = None;
    let mut archives: Vec<(Archive, Recovered)> = Vec::new();
    let mut volume: Option<MemoryDisk> = None;
    for turn in 0..250 {
        let op = match draw.below(16) {
            0..3 => Op::Snapshot { back: draw.below(3) },
            3 => Op::NewTerm { replaced: draw.below(3) },
            4 => Op::Meta,
            5 => Op::Rest,
            6 if draw.below(4) == 0 => {
                Op::Install { ahead: draw.below(4), contradicting: draw.below(2) == 0 }
            }
            _ => Op::Append { count: 1 + draw.below(3), bytes: draw.below(400) as usize },
        };
        assert!(world.act(&op).await, "{:?}", world.fatal);
        let (taken, _) =
            copy.get_or_insert_with(|| (Copy::begin(&world, &mut draw), world.snapshots));
        let mut ended = false;
        for _ in 0..draw.below(3) {
            ended = ended || taken.step(&world.disk, piece);
        }
        let Some((copy, snapshots)) = copy.take_if(|_| ended) else { continue };
        world.disk.set_read_since(None);
        let told = format!("seed {seed}, turn {turn}, {:?}", copy.listing);
        tally.opened += 1;
        tally.long += usize::from(world.snapshots > snapshots + 1);
        tally.with_gaps += usize::from(look(&from_files(copy.files.clone()), SMALL).await.is_err());
        let (recovered, disk) = restored(from_files(copy.files.clone()).born(2), &told).await;
        let before = &world.states[copy.since];
        let (had, last) = (before.hard_state, before.last());
        let found = facts(&recovered);
        assert!(
            is_restored(&world, &recovered, copy.since),
            "{told}: {had:?} and entries up to {last:?} were there, but not all in {found:?}"
        );
        archives.push((copy.files, recovered));
        // Over what the node has written since, and over what was restored before and has gone another way: any of the archives.
        let used = [Some(world.disk.after_power_cut(|| true)), volume.replace(disk)];
        for used in used.into_iter().flatten() {
            let (archive, expected) = &archives[draw.below(archives.len() as u64) as usize];
            let before: BTreeSet<String> = used.files().into_keys().collect();
            unpack(&used, archive).await;
            let (recovered, after) = restored(used, &format!("{told}, over a used one")).await;
            assert_eq!(facts(&recovered), facts(expected), "{told}: a mixture");
            let is_log = |name: &&String| name.starts_with("log-") || name.starts_with("snapshot-");
            tally.replaced +=
                before.iter().filter(is_log).filter(|name| !archive.contains_key(*name)).count();
            volume = Some(after);
        }
    }
}

fn copies_of(seeds: std::ops::Range<u64>, piece: usize) -> Tally {
    let mut tally = Tally::default();
    for seed in seeds {
        run(copies(seed, piece, &mut tally));
    }
    tally
}

/// When each file is read at one moment, every copy opens, with all that was acknowledged before it began, however many snapshots were
/// saved meanwhile, and also over files of another moment or another history.
#[test]
fn a_copy_of_whole_files_opens() {
    let tally = copies_of(0..30, 1 << 20);
    assert!(tally.opened > 100 && tally.long > 50 && tally.replaced > 100, "{tally:?}");
}

/// When files are read in pieces while they are written, a copy can hold a later record without an earlier one. In the
/// original that is a write that the disk lost, and refused; a copy opens with all that was acknowledged before it began.
#[test]
fn a_copy_of_pieces_opens() {
    let tally = copies_of(100..200, 512);
    assert!(tally.opened > 200 && tally.long > 100 && tally.with_gaps > 10, "{tally:?}");
}

/// A crash at any operation while a copy is opened that was unpacked over a used directory: the next start finds the same.
#[test]
fn a_crash_while_a_copy_is_opened_changes_nothing() {
    run(async {
        let append = Op::Append { count: 5, bytes: 500 };
        let (mut world, _) =
            World::start(MemoryDisk::default().born(1), SMALL).await.expect("it is new");
        let mut archive = Archive::new();
        for op in [append.clone(), Op::Snapshot { back: 1 }, append.clone(), append.clone()] {
            assert!(world.act(&op).await);
        }
        archive.extend(world.disk.files());
        for op in [append.clone(), Op::Snapshot { back: 3 }, append.clone(), append] {
            assert!(world.act(&op).await);
        }
        let used = world.disk.after_power_cut(|| true);
        unpack(&used, &archive).await;
        let expected = look(&from_files(archive).born(2), SMALL).await.expect("it is whole");
        let (mut draw, mut operation) = (Draw(7), 0);
        loop {
            operation += 1;
            let disk = used.after_power_cut(|| true);
            disk.fail_at(operation, Failure::Crash);
            if World::start(disk.clone(), SMALL).await.is_ok() {
                break;
            }
            let after = disk.after_power_cut(|| draw.below(2) == 0);
            let again = World::start(after, SMALL).await;
            let (_, found) = again.unwrap_or_else(|error| panic!("operation {operation}: {error}"));
            assert_eq!(facts(&found), facts(&expected), "operation {operation}");
        }
        assert!(operation > 15, "only {operation} places to crash at");
    });
}

/// People unpack a backup while the node still runs, and restart it then: it leaves the files alone, and the next start goes on from them.
#[test]
fn a_copy_that_is_unpacked_under_a_running_node_stays() {
    run(async {
        let append = Op::Append { count: 5, bytes: 500 };
        let (mut world, _) =
            World::start(MemoryDisk::default().born(1), SMALL).await.expect("it is new");
        for op in [append.clone(), Op::Snapshot { back: 1 }, append.clone(), append.clone()] {
            assert!(world.act(&op).await);
        }
        let archive = world.disk.files();
        assert!(world.act(&append).await);
        unpack(&world.disk, &archive).await;
        for _ in 0..5 {
            assert!(world.act(&append).await && world.act(&Op::Snapshot { back: 0 }).await);
        }
        let expected = look(&from_files(archive), SMALL).await.expect("it is whole");
        let (found, _) = restored(world.disk.after_power_cut(|| false), "unpacked meanwhile").await;
        assert_eq!(facts(&found), facts(&expected));
    });
}
