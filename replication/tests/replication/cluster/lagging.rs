//! What a leader keeps for a member that is behind, and where.

use super::{VOTERS, World, settle};

/// One member gets no entries while so many parcels are applied; then it catches up.
fn starve(seed: u64, world: &mut World, parcels: u64) {
    let leader = world.leader().expect("they have settled");
    world.starved = Some(if leader == 1 { 2 } else { 1 });
    for round in 1..=parcels * 20 {
        if round % 20 == 0 {
            world.submit(leader);
        }
        world.round(round);
    }
    assert_eq!(world.leader(), Some(leader), "heartbeats get through");
    let snapshot = world.processes[&leader].node.snapshot_index();
    assert!(snapshot > 25, "snapshots were taken: {snapshot}");
    world.starved = None;
    settle(seed, world);
}

/// A member that is heard of and behind is kept log for, up to four times what makes a snapshot due, in memory or on the disk; beyond
/// that it gets the state.
#[test]
fn a_connected_member_finds_its_log() {
    for seed in 0..20_u64 {
        for (parcels, is_installed) in [(60, false), (250, true)] {
            let held_bytes = if seed.is_multiple_of(2) { u64::MAX } else { 500 };
            let mut world = World::of_memory(seed, held_bytes);
            settle(seed, &mut world);
            let before = world.installs;
            starve(seed, &mut world, parcels);
            assert_eq!(world.installs > before, is_installed, "seed {seed}, {parcels} parcels");
        }
    }
}

/// Of a log that grows with the state, memory holds twice what makes the first snapshot due, though nothing else bounds it: what a member
/// lacks beyond that is read from the disk.
#[test]
fn a_log_that_grows_does_so_on_the_disk() {
    for seed in 0..6 {
        for log_grows in [false, true] {
            let mut world = World { log_grows, ..World::new(seed) };
            VOTERS.into_iter().for_each(|id| world.crash(id));
            settle(seed, &mut world);
            let before = (world.installs, world.reads);
            starve(seed, &mut world, 70);
            assert_eq!(world.installs, before.0, "seed {seed}");
            assert_eq!(world.reads > before.1, log_grows, "seed {seed}");
        }
    }
}
