//! Backups that are unpacked as people do it: under a running node that is restarted afterwards, and not always to the end. Whatever the
//! order in which files come, and wherever it stops, a start finds one state that the log had, or refuses; unpacked once more, it is the
//! backup's.

use std::collections::BTreeMap;

use steadfast_replication::driver::OpenError;
use steadfast_replication::ports::{Disk, File};
use steadfast_replication::storage::memory::{Failure, MemoryDisk};
use steadfast_replication::storage::{Recovered, StoreError};
use tokio::task::yield_now;

use super::copies::{facts, restored, unpack};
use super::world::{Draw, Op, SMALL, World, from_files, look, opened, run};

type Archive = BTreeMap<String, Vec<u8>>;

fn some_op(draw: &mut Draw) -> Op {
    match draw.below(12) {
        0..3 => Op::Snapshot { back: draw.below(3) },
        3 => Op::NewTerm { replaced: draw.below(3) },
        4 => Op::Meta,
        5 => Op::Rest,
        _ => Op::Append { count: 1 + draw.below(3), bytes: draw.below(500) as usize },
    }
}

async fn go_on(world: &mut World, draw: &mut Draw, count: u64) {
    for _ in 0..count {
        let op = some_op(draw);
        assert!(world.act(&op).await, "{op:?}: {:?}", world.fatal);
    }
}

/// Backups of a log, from moments at which it was doing something, in the order in which they were taken.
async fn backups(world: &mut World, draw: &mut Draw) -> Vec<Archive> {
    let mut taken = Vec::new();
    for _ in 0..4 {
        let count = 4 + draw.below(12);
        go_on(world, draw, count).await;
        let (op, pause, disk) = (some_op(draw), draw.below(8), world.disk.clone());
        let copy = async {
            for _ in 0..pause {
                yield_now().await;
            }
            disk.files()
        };
        let (goes_on, files) = tokio::join!(world.act(&op), copy);
        assert!(goes_on, "{:?}", world.fatal);
        taken.push(files);
    }
    taken
}

/// The files of a backup in any order.
fn shuffled(archive: &Archive, draw: &mut Draw) -> Vec<(String, Vec<u8>)> {
    let mut files: Vec<_> =
        archive.iter().map(|(name, bytes)| (name.clone(), bytes.clone())).collect();
    for at in (1..files.len()).rev() {
        files.swap(at, draw.below(at as u64 + 1) as usize);
    }
    files
}

/// One file as `tar` brings it, or the beginning of it.
async fn unpack_one(disk: &MemoryDisk, name: &str, bytes: &[u8]) {
    let _ = disk.remove(name); // there may be none
    let mut file = disk.create(name).expect("there is none now");
    file.write_at(bytes, 0).expect("there is room");
    file.sync().await.expect("the disk is well");
    disk.sync_directory().await.expect("the disk is well");
}

/// Unpacks these under a running log.
async fn unpack_under(world: &mut World, files: &[(String, Vec<u8>)], draw: &mut Draw) {
    for (name, bytes) in files {
        let (op, pause, disk) = (some_op(draw), draw.below(8), world.disk.clone());
        let brought = async {
            for _ in 0..pause {
                yield_now().await;
            }
            unpack_one(&disk, name, bytes).await;
        };
        let (goes_on, ()) = tokio::join!(world.act(&op), brought);
        assert!(goes_on, "{op:?} while {name} came: {:?}", world.fatal);
        let count = draw.below(4);
        go_on(world, draw, count).await;
    }
}

/// What these files of a backup give over an empty directory.
async fn by_itself(files: Archive) -> Result<Recovered, StoreError> {
    opened(from_files(files).born(9), SMALL).await
}

/// What a backup gives there.
async fn alone(archive: &Archive) -> Recovered {
    by_itself(archive.clone()).await.expect("it is whole")
}

/// A log that went back to an earlier backup, so that a later one has names that it has yet to use.
async fn gone_back(world: World, archive: &Archive) -> World {
    let disk = world.disk.after_power_cut(|| true);
    unpack(&disk, archive).await;
    World::start(disk, SMALL).await.expect("it is whole").0
}

async fn unpacked_under_load(seed: u64) {
    let mut draw = Draw(seed);
    let disk = MemoryDisk::default().born(1);
    let (mut world, _) = World::start(disk, SMALL).await.expect("it is new");
    let archives = backups(&mut world, &mut draw).await;
    if draw.below(2) == 0 {
        world = gone_back(world, &archives[draw.below(2) as usize]).await;
        go_on(&mut world, &mut draw, 5).await;
    }
    let archive = &archives[draw.below(4) as usize];
    unpack_under(&mut world, &shuffled(archive, &mut draw), &mut draw).await;
    go_on(&mut world, &mut draw, 20).await;
    let there = world.disk.files();
    for (name, bytes) in archive {
        assert!(there.get(name) == Some(bytes), "seed {seed}: {name} was changed or is gone");
    }
    let disk = world.disk.after_power_cut(|| draw.below(2) == 0);
    let (found, _) = restored(disk, &format!("seed {seed}")).await;
    assert_eq!(facts(&found), facts(&alone(archive).await), "seed {seed}");
}

/// From the first file of a backup on, nothing that a running log does touches one of them: neither the segments and snapshots that it
/// begins, nor what it removes, nor its identity. The next start finds exactly the backup.
#[test]
fn a_backup_that_is_unpacked_under_a_running_node_stays_whole() {
    for seed in 0..300 {
        run(unpacked_under_load(seed));
    }
}

/// What became of starts on backups that were not unpacked to the end.
#[derive(Default, Debug)]
struct Tally {
    refused: u32,
    /// On what was there before.
    old: u32,
    /// On a part of the backup, or all of it.
    new: u32,
}

/// A start. One that is refused changes nothing, and says what to do.
async fn started(disk: &MemoryDisk, told: &str) -> Option<(World, Recovered)> {
    let before = disk.files();
    match World::start(disk.clone(), SMALL).await {
        Ok(started) => Some(started),
        Err(error) => {
            let text = OpenError::Store(error).to_string();
            assert!(text.contains("npack"), "{told}: {text}");
            assert!(disk.files() == before, "{told}: it was refused and changed");
            None
        }
    }
}

async fn cut_short(seed: u64, tally: &mut Tally) {
    let mut draw = Draw(seed);
    let disk = MemoryDisk::default().born(1);
    let (mut world, _) = World::start(disk, SMALL).await.expect("it is new");
    let archives = backups(&mut world, &mut draw).await;
    let archive = &archives[draw.below(4) as usize];
    let disk = match draw.below(3) {
        0 => MemoryDisk::default().born(2),
        1 => world.disk.after_power_cut(|| true),
        _ => {
            let mut back = gone_back(world, &archives[draw.below(2) as usize]).await;
            go_on(&mut back, &mut draw, 10).await;
            back.disk.after_power_cut(|| true)
        }
    };
    let old = look(&disk, SMALL).await.expect("it is whole");
    let files = shuffled(archive, &mut draw);
    let (came, rest) = files.split_at(draw.below(files.len() as u64 + 1) as usize);
    let mut part: Archive = came.iter().cloned().collect();
    if let Some((name, bytes)) = rest.first().filter(|_| draw.below(4) > 0) {
        let end = draw.below(bytes.len() as u64 + 1).min(draw.below(2000)) as usize;
        part.insert(name.clone(), bytes[..end].to_vec());
    }
    unpack(&disk, &part).await;
    let told = format!("seed {seed}, {} of {} files", part.len(), files.len());
    match started(&disk, &told).await {
        None => tally.refused += 1,
        Some((mut world, found)) => {
            // What a part gives by itself is a state that the log had: see `a_part_of_a_backup_is_an_earlier_state`.
            let is_old = facts(&found) == facts(&old);
            let is_new = by_itself(part).await.is_ok_and(|new| facts(&found) == facts(&new));
            assert!(is_old || is_new, "{told}: a mixture, {:?}", facts(&found));
            (tally.old, tally.new) =
                (tally.old + u32::from(is_old), tally.new + u32::from(!is_old));
            // `tar` was not done yet when the node started: the rest comes under it.
            go_on(&mut world, &mut draw, 5).await;
            unpack_under(&mut world, rest, &mut draw).await;
            let disk = world.disk.after_power_cut(|| true);
            if let Some((_, later)) = started(&disk, &told).await {
                let is_own = world.states.iter().any(|state| state.is(&later));
                let is_whole = facts(&later) == facts(&alone(archive).await);
                assert!(is_own || is_whole, "{told}: a mixture later, {:?}", facts(&later));
            }
        }
    }
    unpack(&disk, archive).await;
    let (found, _) = restored(disk.after_power_cut(|| true), &told).await;
    assert_eq!(facts(&found), facts(&alone(archive).await), "{told}, and unpacked once more");
}

/// A backup of which only a part has come, up to any byte of any file, over an empty directory or a used one: a start refuses it, or finds
/// the old state or one of the backup, and never something of both; also if the rest comes after that start. Unpacked again it is whole.
#[test]
fn a_backup_that_was_not_unpacked_to_its_end_is_never_a_mixture() {
    let mut tally = Tally::default();
    for seed in 0..600 {
        run(cut_short(seed, &mut tally));
    }
    assert!(tally.refused > 100 && tally.old > 20 && tally.new > 20, "{tally:?}");
}

/// Whatever files of a backup are missing, what is found is a state that the log had.
#[test]
fn a_part_of_a_backup_is_an_earlier_state() {
    let mut opened = 0;
    for seed in 0..300 {
        run(async {
            let mut draw = Draw(seed);
            let disk = MemoryDisk::default().born(1);
            let (mut world, _) = World::start(disk, SMALL).await.expect("it is new");
            for archive in backups(&mut world, &mut draw).await {
                let mut part = archive.clone();
                part.retain(|_, _| draw.below(8) > 0);
                let Ok(found) = by_itself(part).await else { continue };
                let (_, snapshot, entries) = facts(&found);
                let (index, term) = snapshot.unwrap_or_default();
                let is_it = world.states.iter().any(|state| {
                    state.term_of(index) == Some(term)
                        && entries.iter().all(|entry| state.entries.contains(entry))
                });
                let follows = entries.iter().zip(index + 1..).all(|(entry, at)| entry.index == at);
                assert!(is_it && follows, "seed {seed}: {:?}", facts(&found));
                opened += 1;
            }
        });
    }
    assert!(opened > 100, "only {opened}");
}

/// What is written down of a restored backup is a help for the next one. If it rots, the node starts all the same; only a further backup
/// needs an empty directory then.
#[test]
fn a_node_does_without_the_list_of_what_was_restored() {
    run(async {
        let mut draw = Draw(3);
        let disk = MemoryDisk::default().born(1);
        let (mut world, _) = World::start(disk, SMALL).await.expect("it is new");
        let archives = backups(&mut world, &mut draw).await;
        let (found, disk) = restored(from_files(archives[1].clone()).born(2), "restored").await;
        assert_eq!(facts(&found), facts(&alone(&archives[1]).await));
        let names = disk.list().expect("a disk in memory");
        let list = names.iter().find(|name| name.starts_with("adopted-")).expect("it is a copy");
        let mut file = disk.open(list).expect("it is there");
        file.write_at(b"rot", 3).expect("there is room");
        let (mut world, _) = World::start(disk.clone(), SMALL).await.expect("all data are there");
        go_on(&mut world, &mut draw, 5).await;
        let disk = world.disk.after_power_cut(|| true);
        unpack(&disk, &archives[0]).await;
        assert!(started(&disk, "over a used one").await.is_none());
    });
}

/// Where a file gets its birth with its name, a node starts again and again on its own directory, and takes it for no copy and no mixture.
#[test]
fn births_that_come_with_names_do_no_harm() {
    run(async {
        let (mut draw, disk) = (Draw(5), MemoryDisk::default().born(1).with_births_that_stay());
        for start in 0..5 {
            let (mut world, found) = World::start(disk.clone(), SMALL).await.expect("it is whole");
            assert!(found.notes.is_empty(), "start {start}: {:?}", found.notes);
            go_on(&mut world, &mut draw, 20).await;
            world.close().await;
        }
    });
}

/// A complete copy of a directory whose first start was interrupted, at any operation, opens as a directory without data, also after a
/// crash while it is opened. Seed 1798280950925 at d80fa54 was told that its backup was not unpacked to the end.
#[test]
fn a_copy_of_an_interrupted_first_start_opens() {
    run(async {
        let mut without_origin = 0;
        for operation in 1.. {
            let disk = MemoryDisk::default().born(1);
            disk.fail_at(operation, Failure::Crash);
            if World::start(disk.clone(), SMALL).await.is_ok() {
                break;
            }
            let files = disk.files();
            let has_segment = files.contains_key("log-0000000000000001");
            without_origin += u32::from(has_segment && !files.contains_key("origin"));
            for crash in 1.. {
                let copy = from_files(files.clone()).born(2);
                copy.fail_at(crash, Failure::Crash);
                let has_started = World::start(copy.clone(), SMALL).await.is_ok();
                let mut draw = Draw(crash);
                let again = opened(copy.after_power_cut(|| draw.below(2) == 0), SMALL).await;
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

/// The first bytes of a backup's first segment are not taken for an interrupted first start: the rest may hold data.
#[test]
fn a_partly_unpacked_first_segment_is_refused() {
    run(async {
        let disk = MemoryDisk::default().born(1);
        let (mut world, _) = World::start(disk, SMALL).await.expect("it is new");
        assert!(world.act(&Op::Append { count: 1, bytes: 20 }).await);
        let name = "log-0000000000000001";
        let header = world.disk.files()[name][..64].to_vec();
        let refused = by_itself([(name.to_owned(), header)].into()).await;
        assert!(matches!(refused, Err(StoreError::Mixed { .. })), "{refused:?}");
    });
}
