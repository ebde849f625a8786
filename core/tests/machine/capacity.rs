//! Tests which nodes limit the size of the data, and which are too small for it.

use steadfast_core::entry::{BatchPart, encode_proposal, encode_register};
use steadfast_core::machine::control::{Capacity, Control};

use crate::world::{World, batch, control_batch, split_args};

const MB: u64 = 1_000_000;

/// Restarts node `10 + number` with a capacity in megabytes. `voters` lists numbers too.
fn start(world: &mut World, number: u64, megabytes: u64, voters: &[u64]) {
    let (node, incarnation) = (10 + number, world.machine.applied_index());
    let voters = voters.iter().map(|voter| 10 + voter).collect();
    let report = Control::SetCapacity(Capacity { bytes: megabytes * MB, voters, can_spill: false });
    let report = encode_proposal(node, incarnation, 1, BatchPart::Whole, &control_batch(&report));
    world.entry(&[encode_register(node, incarnation, ""), report]);
}

/// Returns a cluster with 5 MB of data, whose voters can hold 8 MB.
fn cluster(voters: &[u64]) -> World {
    let mut world = World::new();
    voters.iter().for_each(|voter| start(&mut world, *voter, 8, voters));
    world.query("SETRANGE data 4999000 x");
    world
}

/// Returns the limit in megabytes, and the numbers of the nodes that are too small.
fn outcome(world: &World) -> (u64, Vec<u64>) {
    let machine = world.restored(usize::MAX).machine;
    let limit = machine.memory_limit().expect("a node has announced its capacity").div_ceil(MB);
    (limit, (1..=4).filter(|number| machine.gateways().is_too_small(10 + number)).collect())
}

#[test]
fn a_minority_that_is_too_small_does_not_limit_the_cluster() {
    for voters in [&[1, 2][..], &[1, 2, 3]] {
        let mut world = cluster(voters);
        start(&mut world, 2, 2, voters);
        start(&mut world, 4, 1, voters); // a learner
        assert_eq!(outcome(&world), (8, vec![2, 4]));
        start(&mut world, 2, 6, voters);
        assert_eq!(outcome(&world), (6, vec![4]), "a node that holds the data sets the limit");
    }
}

#[test]
fn the_cluster_shrinks_to_what_a_majority_can_hold() {
    for (first, second) in [((1, 1), (2, 3)), ((2, 3), (1, 1))] {
        let mut world = cluster(&[1, 2, 3]);
        start(&mut world, first.0, first.1, &[1, 2, 3]);
        start(&mut world, second.0, second.1, &[1, 2, 3]);
        assert_eq!(outcome(&world), (3, vec![1]));
    }
    let mut single = cluster(&[1]);
    start(&mut single, 1, 2, &[1]);
    assert_eq!(outcome(&single), (2, vec![]));
}

#[test]
fn an_equal_node_may_join_a_cluster_that_is_over_its_limit() {
    let mut world = cluster(&[1]);
    world.query("SETRANGE more 4999000 x");
    start(&mut world, 2, 8, &[1]);
    assert_eq!(outcome(&world), (8, vec![]));
}

#[test]
fn a_node_that_is_slightly_smaller_than_a_full_cache_may_serve() {
    let mut world = World::new();
    [1, 2, 3].into_iter().for_each(|voter| start(&mut world, voter, 50, &[1, 2, 3]));
    (0..10).for_each(|key| drop(world.query(&format!("SETRANGE {key} 4999000 x"))));
    start(&mut world, 2, 48, &[1, 2, 3]);
    assert_eq!(outcome(&world), (50, vec![2]));
    start(&mut world, 2, 49, &[1, 2, 3]);
    assert_eq!(outcome(&world), (49, vec![]));
}

#[test]
fn an_incomplete_deletion_takes_no_memory_from_other_requests() {
    let mut world = World::new();
    start(&mut world, 1, 40, &[1]);
    let incarnation = world.machine.applied_index();
    world.entry(&[encode_register(12, incarnation, "")]);
    (0..8).for_each(|key| drop(world.query(&format!("SETRANGE {key} 4900000 x"))));
    let mut argv = split_args("DEL");
    argv.extend(std::iter::repeat_n(vec![b'k'; 1000], 12_000));
    for (part, sequence) in batch(0, &[argv]).chunks(1_000_000).take(11).zip(1..) {
        world.entry(&[encode_proposal(12, incarnation, sequence, BatchPart::More, part)]);
    }
    assert_eq!(world.restored(usize::MAX).query("SET small value"), "Ok");
}
