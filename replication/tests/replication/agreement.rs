//! Replicas compare their states. A diverged node keeps its log and its vote, and replaces its state by a snapshot from the leader.

use std::time::Duration;

use steadfast_replication::api::{Intake, MembershipChange};
use steadfast_replication::driver::ReplicationConfig;
use steadfast_replication::membership::Goal;
use steadfast_replication::storage;
use steadfast_replication::storage::memory::MemoryDisk;
use steadfast_replication::types::Checkpoint;
use steadfast_replication::types::StateHealth::{self, Disputed, Diverged, Healthy};
use tokio::time::sleep;

use crate::members::{add, is_listed, newcomer};
use crate::world::{MemoryNet, Running, THREE, config, equal, run, start, start_three, wait_for};

/// Longer than any timer of a repair: what has not happened by then does not happen.
const LONG: Duration = Duration::from_secs(40);

/// Makes the state of a node differ, as a bug would.
fn corrupt(node: &Running, digest: u64) {
    node.seen.borrow_mut().machine.digest = digest;
}

fn health(node: &Running) -> StateHealth {
    node.status.state_health()
}

fn digests(nodes: &[Running]) -> Vec<u64> {
    nodes.iter().map(|node| node.machine().digest).collect()
}

fn divergences(nodes: &[Running]) -> Vec<u64> {
    nodes.iter().map(|node| node.status.divergences()).collect()
}

/// Puts the leader first.
async fn leader_first(mut nodes: Vec<Running>) -> Vec<Running> {
    wait_for("all gateways are registered", || nodes.iter().all(Running::is_registered)).await;
    nodes.sort_by_key(|node| !node.is_leader());
    assert!(nodes[0].is_leader());
    nodes
}

async fn cluster(net: &MemoryNet, ids: &[u64], adjust: fn(&mut ReplicationConfig)) -> Vec<Running> {
    let mut nodes = Vec::new();
    for id in ids {
        let mut config = config(*id, ids);
        adjust(&mut config);
        nodes.push(Running::start(net, config, MemoryDisk::default()).await.expect("it opens"));
    }
    leader_first(nodes).await
}

async fn three(net: &MemoryNet) -> Vec<Running> {
    leader_first(start_three(net).await).await
}

async fn write(node: &mut Running, value_bytes: usize) {
    node.submit(value_bytes);
    wait_for("the write is applied", || node.is_settled()).await;
}

/// Leaves a node enough room for its log but not for a snapshot, so that its repair cannot finish.
fn block_repair(node: &Running) {
    node.disk.set_free_bytes(Some(32 << 10));
}

async fn all_healthy_and_equal(nodes: &[Running]) {
    equal(nodes).await;
    wait_for("all nodes are healthy", || nodes.iter().all(|node| health(node) == Healthy)).await;
}

/// A cluster with few writes compares its states all the same: the leader ends the rest behind them with an entry at which all do.
#[test]
fn few_writes_are_compared() {
    run(async {
        let mut nodes = three(&MemoryNet::new()).await;
        write(&mut nodes[0], 100).await;
        let all_checked = |nodes: &[Running]| {
            nodes.iter().all(|node| node.status.checked_index() == node.machine().index)
        };
        wait_for("all that was written is compared", || all_checked(&nodes)).await;
        let rests_at = nodes[0].machine().index;
        assert!(rests_at < 64, "it was not due by the number of entries");
        sleep(Duration::from_secs(100)).await;
        assert_eq!(
            nodes[0].machine().index,
            rests_at,
            "nothing is written where nothing is to be compared"
        );

        corrupt(&nodes[2], 8);
        write(&mut nodes[0], 100).await;
        all_healthy_and_equal(&nodes).await;
        assert_eq!((digests(&nodes), divergences(&nodes)), (vec![0; 3], vec![0, 0, 1]));
        assert_eq!(nodes[2].status.repairs(), 1);
    });
}

/// A repair under load applies the entries after the snapshot again, also those that only the disk still holds.
#[test]
fn a_repair_replays_the_log_after_the_snapshot() {
    for held_bytes in [u64::MAX, 2048] {
        run(async {
            let net = MemoryNet::new();
            net.set_rate(100_000);
            let adjust: fn(&mut ReplicationConfig) =
                if held_bytes == u64::MAX { |_| {} } else { |config| config.held_bytes = 2048 };
            let mut nodes = cluster(&net, &THREE, adjust).await;
            for _ in 0..20 {
                write(&mut nodes[0], 10_000).await;
            }
            corrupt(&nodes[2], 8);
            for _ in 0..1000 {
                write(&mut nodes[0], 100).await;
                if nodes[2].status.repairs() > 0 {
                    break;
                }
            }
            assert_eq!(nodes[2].status.repairs(), 1, "the repair ends while writes go on");
            assert!(nodes[2].machine().index > nodes[2].status.snapshot_index() + 20);
            all_healthy_and_equal(&nodes).await;
            assert_eq!((digests(&nodes), nodes[2].seen.borrow().restores), (vec![0; 3], 1));
        });
    }
}

/// The snapshots of a diverged node are not served after a restart, and are gone after the repair.
#[test]
fn divergence_survives_a_restart() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = three(&net).await;
        corrupt(&nodes[2], 8);
        nodes[2].send(Intake::Save);
        wait_for("the wrong state is saved", || nodes[2].status.snapshot_index() > 0).await;
        block_repair(&nodes[2]);
        write(&mut nodes[0], 100).await;
        wait_for("it has diverged", || health(&nodes[2]) == Diverged).await;
        sleep(Duration::from_secs(1)).await;

        let id = nodes[2].id;
        let disk = nodes.remove(2).crash().await;
        nodes.iter().for_each(|node| net.cut(node.id, id));
        nodes.push(start(&net, id, disk).await);
        wait_for("its state is loaded", || nodes[2].seen.borrow().restores > 0).await;
        assert_eq!((health(&nodes[2]), nodes[2].machine().digest), (Diverged, 8));

        nodes[2].disk.set_free_bytes(None);
        net.heal();
        all_healthy_and_equal(&nodes).await;
        let disk = nodes.remove(2).stop().await;
        assert_eq!(disk.files().keys().filter(|name| name.starts_with("snapshot-")).count(), 1);
        assert_eq!(
            storage::identity(&disk).expect("it is readable").expect("it exists").lost_to,
            None
        );
        nodes.push(start(&net, id, disk).await);
        all_healthy_and_equal(&nodes).await;
        assert_eq!((digests(&nodes), divergences(&nodes)), (vec![0; 3], vec![0; 3]));
    });
}

/// A diverged leader steps down. It then completes the quorum for writes and elections, without leading and without a dispute.
#[test]
fn a_diverged_leader_steps_down_and_keeps_its_vote() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = three(&net).await;
        corrupt(&nodes[0], 8);
        block_repair(&nodes[0]);
        write(&mut nodes[0], 100).await;
        wait_for("another node leads", || nodes[1..].iter().any(Running::is_leader)).await;
        assert_eq!(health(&nodes[0]), Diverged);

        let leader = nodes.iter().position(Running::is_leader).expect("one leads");
        nodes.remove(leader).crash().await;
        wait_for("the healthy node is elected", || {
            assert!(!nodes[0].is_leader());
            nodes[1].is_leader()
        })
        .await;
        write(&mut nodes[1], 100).await;
        sleep(LONG).await;
        assert_eq!((health(&nodes[0]), health(&nodes[1])), (Diverged, Healthy));
        nodes[0].disk.set_free_bytes(None);
        all_healthy_and_equal(&nodes).await;
        assert_eq!(digests(&nodes), [0, 0]);
    });
}

/// If only a diverged node has a log that can win an election, it leads until a healthy node has that log.
#[test]
fn a_diverged_node_passes_on_the_longest_log() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = three(&net).await;
        corrupt(&nodes[2], 8);
        block_repair(&nodes[2]);
        write(&mut nodes[0], 100).await;
        wait_for("it has diverged", || health(&nodes[2]) == Diverged).await;
        net.cut(nodes[0].id, nodes[1].id);
        write(&mut nodes[0], 100).await;
        nodes.remove(0).crash().await;
        wait_for("the healthy node leads", || nodes[0].is_leader()).await;
        nodes[1].disk.set_free_bytes(None);
        all_healthy_and_equal(&nodes).await;
        assert_eq!((digests(&nodes), nodes[0].machine().applied.len()), (vec![0, 0], 2));
    });
}

/// A member that needs a snapshot does not get the state of a diverged leader.
#[test]
fn a_diverged_leader_sends_no_snapshot() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = cluster(&net, &THREE, |config| config.tail_bytes = 0).await;
        nodes.push(newcomer(&net, 4).await);
        add(&nodes[0], 4, Goal::Learner);
        wait_for("it learns", || nodes[3].is_registered()).await;
        THREE.into_iter().for_each(|id| net.cut(id, 4));
        (7..).zip(&nodes[..3]).for_each(|(digest, node)| corrupt(node, digest));
        for _ in 0..2 {
            write(&mut nodes[0], 100).await;
            sleep(Duration::from_secs(1)).await;
            nodes[1..3].iter().for_each(|node| node.send(Intake::Save));
        }
        wait_for("the wrong states are saved", || {
            nodes[1..3].iter().all(|node| node.status.snapshot_index() >= node.machine().index)
        })
        .await;
        nodes[1..3].iter().for_each(block_repair);
        wait_for("both diverge", || nodes[1..3].iter().all(|node| health(node) == Diverged)).await;
        nodes.remove(0).crash().await;
        let before = nodes[2].machine().index;
        net.heal();
        sleep(LONG).await;
        assert!(nodes[..2].iter().any(Running::is_leader));
        assert_eq!((nodes[2].machine().index, nodes[2].seen.borrow().restores), (before, 0));
    });
}

/// Without a majority the leader's state wins once every voter has reported, with three voters and with two.
#[test]
fn the_leader_wins_without_a_majority() {
    for ids in [&THREE[..], &[1, 2]] {
        run(async {
            let mut nodes = cluster(&MemoryNet::new(), ids, |_| {}).await;
            (7..).zip(&nodes).for_each(|(digest, node)| corrupt(node, digest));
            write(&mut nodes[0], 100).await;
            all_healthy_and_equal(&nodes).await;
            assert_eq!(digests(&nodes), vec![7; ids.len()]);
            assert_eq!(divergences(&nodes), [0, 1, 1][..ids.len()]);
        });
    }
}

/// The leader and a follower differ while the third voter is down; returns the two, and the id and the disk of the third.
async fn dispute(net: &MemoryNet) -> (Vec<Running>, u64, MemoryDisk) {
    let mut nodes = three(net).await;
    let id = nodes[2].id;
    let disk = nodes.remove(2).stop().await;
    corrupt(&nodes[0], 8);
    write(&mut nodes[0], 100).await;
    wait_for("both stop serving", || nodes.iter().all(|node| health(node) == Disputed)).await;
    sleep(LONG).await;
    assert!(nodes.iter().all(|node| health(node) == Disputed));
    assert_eq!(digests(&nodes), [8, 0], "no state wins while a voter has not reported");
    (nodes, id, disk)
}

/// One against one: neither serves until the third voter decides, and it may decide against the leader.
#[test]
fn two_that_differ_wait_for_the_third() {
    run(async {
        let net = MemoryNet::new();
        let (mut nodes, id, disk) = dispute(&net).await;
        nodes.push(start(&net, id, disk).await);
        all_healthy_and_equal(&nodes).await;
        assert_eq!((digests(&nodes), divergences(&nodes)), (vec![0; 3], vec![1, 0, 0]));
    });
}

/// An operator ends a dispute by removing the voter that does not report.
#[test]
fn removing_the_missing_voter_ends_a_dispute() {
    run(async {
        let (nodes, id, _) = dispute(&MemoryNet::new()).await;
        nodes[0].send(Intake::Change { ticket: 1, change: MembershipChange::Remove { id } });
        all_healthy_and_equal(&nodes).await;
        assert_eq!(digests(&nodes), [8, 8]);
    });
}

/// If the only node with the winning state is lost for good, removing it lets one of the diverged states win.
#[test]
fn a_cluster_of_diverged_voters_recovers() {
    run(async {
        let mut nodes = three(&MemoryNet::new()).await;
        (7..).zip(&nodes).for_each(|(digest, node)| corrupt(node, digest));
        nodes[1..].iter().for_each(block_repair);
        write(&mut nodes[0], 100).await;
        wait_for("both diverge", || nodes[1..].iter().all(|node| health(node) == Diverged)).await;
        let id = nodes[0].id;
        nodes.remove(0).crash().await;
        nodes.iter().for_each(|node| node.disk.set_free_bytes(None));
        sleep(LONG).await;
        assert!(nodes.iter().all(|node| health(node) == Diverged));
        assert_eq!(digests(&nodes), [8, 9], "a diverged leader repairs no peer");
        let leader = nodes.iter().find(|node| node.is_leader()).expect("one leads");
        leader.send(Intake::Change { ticket: 1, change: MembershipChange::Remove { id } });
        all_healthy_and_equal(&nodes).await;
    });
}

/// A learner is repaired like a voter, and its digest never counts against one.
#[test]
fn a_diverged_learner_is_repaired() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = cluster(&net, &[1], |_| {}).await;
        nodes.push(newcomer(&net, 2).await);
        add(&nodes[0], 2, Goal::Learner);
        wait_for("it learns", || is_listed(&nodes[1], 2) && nodes[1].is_registered()).await;
        corrupt(&nodes[1], 8);
        write(&mut nodes[0], 100).await;
        all_healthy_and_equal(&nodes).await;
        assert_eq!((digests(&nodes), divergences(&nodes)), (vec![0, 0], vec![0, 1]));
    });
}

/// Who comes late to an index hears what the others had there, though they have agreed on it long ago, and
/// nobody heard what it said there at first.
#[test]
fn who_is_behind_is_found_out() {
    run(async {
        let net = MemoryNet::new();
        let nodes = three(&net).await;
        let reach = |node: &Running, digest| {
            node.send(Intake::Checkpoint(Checkpoint { index: 64, digest }));
        };
        nodes[..2].iter().for_each(|node| net.cut(node.id, nodes[2].id));
        nodes[..2].iter().for_each(|node| reach(node, 7));
        wait_for("the two have compared", || {
            nodes[..2].iter().all(|node| node.status.checked_index() == 64)
        })
        .await;
        reach(&nodes[2], 8);
        sleep(Duration::from_secs(5)).await; // nobody hears it
        net.heal();
        wait_for("it has diverged", || health(&nodes[2]) == Diverged).await;
        assert_eq!(divergences(&nodes), [0, 0, 1]);
    });
}

/// The third divergence within an hour stops the node, and its next start repairs it. Older divergences do not count.
#[test]
fn repeated_divergence_stops_the_node() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = three(&net).await;
        for round in 0..3 {
            corrupt(&nodes[2], 8);
            write(&mut nodes[0], 100).await;
            all_healthy_and_equal(&nodes).await;
            if round == 0 {
                sleep(Duration::from_secs(3600)).await;
            }
        }
        corrupt(&nodes[2], 8);
        write(&mut nodes[0], 100).await;
        wait_for("it stops", || nodes[2].seen.borrow().end.is_some()).await;
        let message = nodes[2].seen.borrow().end.clone().and_then(Result::err).expect("it failed");
        assert!(
            message.contains("3 times within an hour") && message.contains("start this node again")
        );
        let id = nodes[2].id;
        let disk = nodes.remove(2).crash().await;
        nodes.push(start(&net, id, disk).await);
        wait_for("it is repaired", || nodes[2].status.repairs() == 1).await;
        all_healthy_and_equal(&nodes).await;
    });
}
