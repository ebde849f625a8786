//! A log that has lost its tail is refused, and the error names the missing entries. Crashes and backups cause no false alarm.

use steadfast_replication::driver::OpenError;
use steadfast_replication::ports::{Disk, File};
use steadfast_replication::storage::memory::{Failure, MemoryDisk};
use steadfast_replication::storage::{Fsync, LogConfig, StoreError, examine, recorded_end};

use super::world::{Op, SMALL, World, entry, from_files, opened, run};

const MODES: [Fsync; 3] = [Fsync::Always, Fsync::EverySecond, Fsync::No];
const RECORD: &str = "end-of-log";
const LAST: u64 = 18;
const ENTRY_BYTES: usize = 200;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stop {
    Clean,
    Kill,
    /// A kill after the log has been idle.
    IdleKill,
}

/// A running log with `LAST` entries in three segments or more.
async fn running(disk: MemoryDisk, fsync: Fsync) -> World {
    let (mut world, _) = World::start(disk, LogConfig { fsync, ..SMALL }).await.expect("it is new");
    for _ in 0..LAST {
        assert!(world.act(&Op::Append { count: 1, bytes: ENTRY_BYTES }).await);
    }
    assert!(segments(&world.disk).len() >= 3);
    world
}

/// The directory of such a log after it has stopped.
async fn stopped(fsync: Fsync, stop: Stop) -> MemoryDisk {
    let mut world = running(MemoryDisk::default().born(1), fsync).await;
    match stop {
        Stop::Clean => return world.close().await.disk.after_power_cut(|| false),
        Stop::Kill => {}
        Stop::IdleKill => assert!(world.act(&Op::Rest).await),
    }
    world.disk.after_power_cut(|| true)
}

fn segments(disk: &MemoryDisk) -> Vec<String> {
    disk.files().into_keys().filter(|name| name.starts_with("log-")).collect()
}

/// The segment and the offset of an entry's payload.
fn find(disk: &MemoryDisk, index: u64) -> Option<(String, usize)> {
    let payload = entry(index, 1, ENTRY_BYTES).payload;
    disk.files().into_iter().find_map(|(name, bytes)| {
        bytes.windows(ENTRY_BYTES).position(|window| window == payload).map(|at| (name, at))
    })
}

fn first_missing(disk: &MemoryDisk) -> u64 {
    (1..=LAST).find(|index| find(disk, *index).is_none()).expect("an entry was lost")
}

fn zero_from(disk: &MemoryDisk, name: &str, offset: usize) {
    let zeroes = vec![0; disk.files()[name].len() - offset];
    let mut file = disk.open(name).expect("it is there");
    file.write_at(&zeroes, offset as u64).expect("it is written");
}

/// The error of a start, which must change nothing and agree with `steadfast check`.
async fn refusal(disk: &MemoryDisk) -> String {
    let before = disk.files();
    let error = opened(disk.clone(), SMALL).await.expect_err("entries were lost");
    assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
    assert!(disk.files() == before, "a refused start changed the directory");
    let checked = examine(disk).expect("it can be listed").whole.expect_err("entries were lost");
    assert_eq!(checked.to_string(), error.to_string());
    let text = OpenError::Store(error).to_string();
    assert!(text.contains("steadfast recover --dir memory --output NEW_DIR"), "{text}");
    text
}

/// Any number of deleted last segments is noticed, however the node stopped, in every mode.
#[test]
fn deleted_segments_are_refused() {
    run(async {
        for fsync in MODES {
            for stop in [Stop::Clean, Stop::Kill, Stop::IdleKill] {
                let disk = stopped(fsync, stop).await;
                let (last, _) = find(&disk, LAST).expect("it was written");
                for name in segments(&disk).iter().rev() {
                    disk.remove(name).expect("it is there");
                    let text = refusal(&disk).await;
                    if *name > last {
                        continue; // it held only a seal
                    }
                    let first = first_missing(&disk);
                    let exact = format!("entries {first} to {LAST} are missing.");
                    let open = [format!("entries {first} to"), format!("entries from {first} on")];
                    let is_named = match stop {
                        Stop::Clean => text.contains(&exact),
                        _ => open.iter().any(|part| text.contains(part)),
                    };
                    assert!(is_named, "{fsync:?} {stop:?} {name}: {text}");
                }
            }
        }
    });
}

/// A last segment that is zeroed or truncated from any entry on is refused: after a clean stop, and after a kill of an idle node.
#[test]
fn a_zeroed_or_truncated_tail_is_refused() {
    run(async {
        let idle = [Fsync::Always, Fsync::EverySecond].map(|fsync| (fsync, Stop::IdleKill));
        for (fsync, stop) in MODES.map(|fsync| (fsync, Stop::Clean)).into_iter().chain(idle) {
            let whole = stopped(fsync, stop).await;
            let last = segments(&whole).pop().expect("there are several");
            let payloads = (1..=LAST).filter_map(|index| find(&whole, index));
            let offsets: Vec<usize> =
                payloads.filter(|(name, _)| *name == last).map(|(_, at)| at).collect();
            assert!(offsets.len() > 1, "{offsets:?}");
            for offset in offsets.into_iter().chain([0, 64]) {
                for is_truncated in [false, true] {
                    let disk = whole.after_power_cut(|| true);
                    if is_truncated {
                        let mut file = disk.open(&last).expect("it is there");
                        file.set_len(offset as u64).expect("it is cut");
                    } else {
                        zero_from(&disk, &last, offset);
                    }
                    let text = refusal(&disk).await;
                    let missing = format!("entries {} to {LAST} are missing", first_missing(&disk));
                    assert!(text.contains(&missing), "{fsync:?} {stop:?} {offset}: {text}");
                }
            }
        }
    });
}

/// A directory that has lost `meta` together with its log is not taken for a new one.
#[test]
fn a_directory_without_meta_and_log_is_refused() {
    run(async {
        let disk = stopped(Fsync::Always, Stop::Clean).await;
        for name in segments(&disk).iter().map(String::as_str).chain(["meta"]) {
            disk.remove(name).expect("it is there");
        }
        let text = refusal(&disk).await;
        assert!(text.contains("entry 18"), "{text}");
    });
}

/// The recorded end can be read beside a damaged log, follows a log that a new leader has shortened, and is exact only after a clean stop.
#[test]
fn the_recorded_end_can_be_read() {
    run(async {
        let read = |disk: &MemoryDisk| {
            let end = recorded_end(disk).expect("it can be listed").expect("it was recorded");
            (end.index(), end.is_clean_stop(), end.may_be_ahead())
        };
        let disk = stopped(Fsync::Always, Stop::Clean).await;
        assert_eq!(read(&disk), (LAST, true, false));
        assert_eq!(read(&from_files(disk.files()).born(2)), (LAST, true, true));
        let (mut world, _) = World::start(disk, SMALL).await.expect("it is whole");
        assert_eq!(read(&world.disk), (LAST, false, false));
        assert!(world.act(&Op::NewTerm { replaced: 10 }).await);
        let killed = opened(world.disk.after_power_cut(|| false), SMALL).await;
        assert_eq!(killed.expect("it is whole").entries.len(), 10);
        let disk = world.close().await.disk;
        segments(&disk).iter().for_each(|name| disk.remove(name).expect("it is there"));
        assert_eq!(read(&disk), (10, true, false));
    });
}

/// A backup whose record was read after its segments opens with a warning, also where the file system has no birth times.
#[test]
fn a_backup_with_a_newer_record_opens() {
    run(async {
        for has_births in [true, false] {
            let born = |disk: MemoryDisk, birth| if has_births { disk.born(birth) } else { disk };
            let mut world = running(born(MemoryDisk::default(), 1), Fsync::Always).await;
            let mut archive = world.disk.files();
            for op in [Op::Append { count: 9, bytes: 300 }, Op::Rest] {
                assert!(world.act(&op).await);
            }
            archive.insert(RECORD.to_owned(), world.disk.files()[RECORD].clone());
            let disk = born(from_files(archive), 2);
            let found = opened(disk.clone(), SMALL).await.expect("it is a backup");
            assert_eq!(found.entries.len() as u64, LAST);
            let warns = |note: &String| note.contains("entries 19 to 27 are missing");
            assert!(found.notes.iter().any(warns), "{:?}", found.notes);
            assert_eq!(opened(disk, SMALL).await.expect("it opened before").notes, [""; 0]);
        }
    });
}

/// A node without a readable record starts with a warning, and writes a new one. One damaged slot needs no warning.
#[test]
fn a_lost_record_is_reported_and_replaced() {
    run(async {
        for (zeroed_from, warnings) in [(None, 1), (Some(0), 1), (Some(512), 0)] {
            let disk = stopped(Fsync::Always, Stop::Clean).await;
            match zeroed_from {
                Some(offset) => zero_from(&disk, RECORD, offset),
                None => disk.remove(RECORD).expect("it is there"),
            }
            let found = opened(disk.clone(), SMALL).await.expect("the log is whole");
            assert_eq!(found.notes.iter().filter(|note| note.contains(RECORD)).count(), warnings);
            disk.remove(&segments(&disk).pop().expect("there are several")).expect("it is there");
            refusal(&disk).await;
        }
    });
}

/// A power cut at any operation of a clean stop causes no false alarm, and a full disk does not prevent the record.
#[test]
fn an_interrupted_stop_is_no_lost_tail() {
    run(async {
        for fsync in MODES {
            for operation in 1.. {
                let world = running(MemoryDisk::default().born(1), fsync).await;
                world.disk.set_free_bytes(Some(0));
                world.disk.fail_at(world.disk.operations() + operation, Failure::Crash);
                let world = world.close().await;
                for disk in super::cuts(&world.disk, operation) {
                    let found = opened(disk, SMALL).await.expect("no durable record was lost");
                    assert!(
                        found.notes.iter().all(|note| !note.contains(RECORD)),
                        "{:?}",
                        found.notes
                    );
                }
                if world.fatal.is_none() {
                    let end = recorded_end(&world.disk.after_power_cut(|| false));
                    assert!(end.expect("it can be listed").is_some_and(|end| end.is_clean_stop()));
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
        let config = LogConfig { segment_bytes: 1 << 16, ..SMALL };
        let (mut world, _) = World::start(MemoryDisk::default(), config).await.expect("it is new");
        let before = world.disk.operations();
        for _ in 0..LAST {
            assert!(world.act(&Op::Append { count: 1, bytes: ENTRY_BYTES }).await);
        }
        assert_eq!(world.disk.operations() - before, 2 * LAST);
    });
}
