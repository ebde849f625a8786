//! `Salvage` finds the last good entry of a damaged log, and never calls an incomplete log complete. `create` is atomic.

use prost::Message as _;
use steadfast_replication::membership::bootstrap::Record;
use steadfast_replication::storage::{Position, Salvage, create, example};
use steadfast_replication::types::LogEntry;
use steadfast_replication::wire::{ConfChange, ConfChangeSingle};

use super::world::state_bytes;
use super::*;

fn salvage(files: BTreeMap<String, Vec<u8>>) -> Salvage<MemoryDisk> {
    Salvage::read(from_files(files)).expect("it is readable").expect("it holds data")
}

/// Checks that every state on offer is part of the true log, and returns the last position.
fn check_against(log: &Salvage<MemoryDisk>, truth: &LogState) -> Position {
    for range in log.ranges() {
        let (start, end) = range.into_inner();
        let state: Result<Vec<_>, _> = log.snapshot(start).collect();
        let term = truth.term_of(start).expect("the snapshot is of the true log");
        assert_eq!(state.expect("it is intact").concat(), state_bytes(start, term).concat());
        let entries: Result<Vec<_>, _> = log.entries(start + 1..=end).collect();
        let expected = truth.entries.iter().filter(|it| (start + 1..=end).contains(&it.index));
        assert!(expected.eq(&entries.expect("they are intact")), "entries {start} to {end}");
    }
    log.end()
}

fn last_of(state: &LogState) -> Position {
    let (index, term) = state.last();
    Position { term, index }
}

/// After each step of a history with replaced entries, snapshots and installs, the whole log is found.
#[test]
fn an_intact_log_is_complete() {
    run(async {
        let (mut world, _) = World::start(MemoryDisk::default(), SMALL).await.expect("it is new");
        for op in history() {
            assert!(world.act(&op).await);
            let log = salvage(world.disk.files());
            assert_eq!((log.end(), log.is_complete()), (last_of(world.now()), true), "{op:?}");
            let found = look(&world.disk, SMALL).await.expect("it is whole");
            let entries: Result<Vec<_>, _> =
                log.entries(log.newest_snapshot() + 1..=u64::MAX).collect();
            assert_eq!(entries.expect("they are intact"), found.entries, "{op:?}");
        }
    });
}

/// Whichever byte is changed and whichever file is removed, the result is a prefix of the log, and a shorter one is never called complete.
#[test]
fn damage_is_never_silent() {
    run(async {
        let (files, world) = finished(true).await;
        let (mut lossless, mut lossy) = (0, 0);
        let mut check = |files, what: String| {
            let log = salvage(files);
            let is_all = check_against(&log, world.now()) == last_of(world.now());
            assert!(is_all || !log.is_complete(), "{what}");
            *(if log.is_complete() { &mut lossless } else { &mut lossy }) += 1;
            log.is_complete()
        };
        for (name, bytes) in &files {
            for at in (0..bytes.len()).step_by(7) {
                let mut files = files.clone();
                files.get_mut(name).expect("it is there")[at] ^= 0x10;
                let is_complete = check(files, format!("{name} at {at}"));
                assert!(is_complete || !name.starts_with("snapshot-"), "one snapshot is enough");
            }
            let mut files = files.clone();
            files.remove(name);
            check(files, format!("without {name}"));
        }
        assert!(lossless > 100 && lossy > 100, "{lossless} and {lossy}");
    });
}

fn single_node_log(entries: impl Iterator<Item = LogEntry>) -> BTreeMap<String, Vec<u8>> {
    let formation = Record::alone(1, 5).encode();
    let meta = NodeMeta { node_id: 1, storage_id: 5, formation, ..NodeMeta::default() };
    example(meta, SMALL, entries)
}

/// The state ends right before a damaged entry. The entries after it can still be listed.
#[test]
fn the_state_ends_at_the_last_good_entry() {
    let mut files = single_node_log((1..=40).map(|index| entry(index, 1, 100)));
    let marked = entry(20, 1, 100).payload;
    for bytes in files.values_mut() {
        if let Some(at) = bytes.windows(100).position(|window| window == &marked[..]) {
            bytes[at] ^= 1;
        }
    }
    let log = salvage(files);
    assert_eq!((log.end().index, log.reached(), log.is_complete()), (19, 40, false));
    let later = log.entries(20..=40).map(|entry| entry.expect("it is intact").index);
    assert!(later.eq(21..=40));
}

/// The voters follow the membership changes in the log, through a joint configuration.
#[test]
fn voters_follow_the_log() {
    let (add, remove, learner) = (0, 1, 2);
    let steps = [
        (&[(learner, 2)][..], &[1_u64][..], &[0_u64; 0][..]),
        (&[(add, 2)], &[1, 2], &[]),
        (&[(add, 3)], &[1, 2, 3], &[]),
        (&[(add, 4), (remove, 1)], &[2, 3, 4], &[1, 2, 3]),
        (&[], &[2, 3, 4], &[]),
    ];
    let mut entries = Vec::new();
    for (index, (changes, voters, outgoing)) in (1..).zip(steps) {
        let single = |&(change_type, node_id)| ConfChangeSingle { change_type, node_id };
        let changes = changes.iter().map(single).collect();
        let payload = ConfChange { changes, ..ConfChange::default() }.encode_to_vec().into();
        entries.push(LogEntry { index, term: 1, kind: 2, payload });
        let found = salvage(single_node_log(entries.iter().cloned())).voters();
        assert_eq!((&found.voters[..], &found.outgoing[..]), (voters, outgoing));
        assert_eq!(found.is_majority(&[3, 4].into()), index == 5);
    }
}

/// A member that has quarantined its damaged log still offers what is readable in it.
#[test]
fn a_quarantined_log_is_read() {
    run(async {
        let (mut files, world) = finished(true).await;
        let first = files.keys().find(|name| name.starts_with("log-")).cloned();
        files.get_mut(&first.expect("there are segments")).expect("it is there")[100] ^= 1;
        let disk = from_files(files);
        let config =
            LogConfig { damage: steadfast_replication::storage::Damage::SetAside, ..SMALL };
        let (_, recovered) = open(disk.clone(), config).await.expect("it starts empty");
        assert!(recovered.snapshot.is_none());
        let log = salvage(disk.files());
        assert_eq!(check_against(&log, world.now()), last_of(world.now()));
        assert!(!log.is_complete());
    });
}

/// Wherever `create` is interrupted, a node finds either no file at all, or refuses to start, or finds the whole state.
#[test]
fn an_interrupted_creation_never_starts() {
    run(async {
        let state = || state_bytes(9, 1).into_iter().map(|chunk| Ok(chunk.to_vec()));
        let mut refused = 0;
        for operation in 1.. {
            let disk = MemoryDisk::default().born(1);
            disk.fail_at(operation, Failure::Crash);
            let is_done = create(disk.clone(), SMALL, 5, 9, state()).await.is_ok();
            for keeps in [false, true] {
                let after = disk.after_power_cut(|| keeps);
                let is_empty = after.files().is_empty();
                match world::opened(after, SMALL).await {
                    Ok(_) if is_empty => assert!(!is_done),
                    Ok(found) => {
                        let (meta, chunks) = found.snapshot.expect("it has the state");
                        assert_eq!((meta.index, chunks.concat()), (9, state_bytes(9, 1).concat()));
                    }
                    Err(error) => {
                        assert!(!is_done, "{error}");
                        refused += 1;
                    }
                }
            }
            if is_done {
                break;
            }
        }
        assert!(refused > 10);
    });
}
