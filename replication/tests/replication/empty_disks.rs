//! Tests of members that restart with an empty disk and the cluster secret.

use std::time::Duration;

use steadfast_replication::driver::ReplicationConfig;
use steadfast_replication::membership::LearnerGoal;
use steadfast_replication::storage::memory::MemoryDisk;
use tokio::time::sleep;

use crate::driver::{assert_settled, leader_of};
use crate::harness::{MemoryNet, NODE_IDS, RunningNode, config, run, start, start_three, wait_for};
use crate::members::{add, is_voter};

fn empty_disk(storage_id: u128) -> MemoryDisk {
    MemoryDisk::default().with_storage_id(storage_id)
}

/// Restarts the node at position `at` on `disk`, and returns its previous disk.
async fn exchange_disk(
    net: &MemoryNet,
    nodes: &mut Vec<RunningNode>,
    at: usize,
    disk: MemoryDisk,
) -> MemoryDisk {
    let node = nodes.remove(at);
    let (id, previous) = (node.id, node.crash().await);
    nodes.insert(at, start(net, id, disk).await);
    previous
}

async fn wait_until_rejoined(node: &RunningNode) {
    wait_for("the node has rejoined", || node.is_registered() && !node.status.is_rejoining()).await;
}

/// In the end no original disk is left, and every write is.
#[test]
fn every_member_can_lose_its_disk_in_turn() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three(&net).await;
        for (round, at) in [0, 1, 2, 0].into_iter().enumerate() {
            nodes[at].submit(10);
            assert_settled(&nodes).await;
            let before = nodes[at].incarnation();
            exchange_disk(&net, &mut nodes, at, empty_disk(100 + round as u128)).await;
            wait_until_rejoined(&nodes[at]).await;
            assert!(nodes[at].incarnation() > before);
            assert_eq!(nodes[at].machine().applied.len(), round + 1);
        }
    });
}

#[test]
fn previous_disk_is_refused_once_the_new_one_is_registered() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three(&net).await;
        assert_settled(&nodes).await;
        let original = exchange_disk(&net, &mut nodes, 2, empty_disk(77)).await;
        wait_until_rejoined(&nodes[2]).await;
        let new = exchange_disk(&net, &mut nodes, 2, original).await;
        wait_for("the node stops", || nodes[2].observed.borrow().exit_result.is_some()).await;
        let original = nodes.remove(2).crash().await;
        let refusal = RunningNode::start(&net, config(3, &NODE_IDS), original).await.err();
        let message = refusal.expect("the directory should be fenced").to_string();
        assert!(message.contains("has registered that directory instead"), "{message}");
        nodes.push(start(&net, 3, new).await);
        wait_until_rejoined(&nodes[2]).await;
    });
}

/// The leader sees both empty disks before it loses its leadership. When one original disk returns,
/// there is a majority again, and it readmits the other node.
#[test]
fn empty_majority_waits_for_an_original_disk() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three(&net).await;
        nodes[0].submit(10);
        assert_settled(&nodes).await;
        let leader = leader_of(&nodes).await;
        nodes.swap(0, leader);
        let original = exchange_disk(&net, &mut nodes, 1, empty_disk(77)).await;
        exchange_disk(&net, &mut nodes, 2, empty_disk(78)).await;
        sleep(Duration::from_secs(30)).await;
        assert!(!nodes[0].is_leader(), "one of three nodes is not a majority");
        for node in &nodes[1..] {
            let reason = node.status.wait_reason();
            assert!(reason.contains("cannot repair itself"), "{reason}");
            assert!(reason.contains("steadfast recover") && node.status.term() == 0);
        }
        exchange_disk(&net, &mut nodes, 1, original).await;
        for node in &nodes {
            wait_until_rejoined(node).await;
            assert_eq!(node.machine().applied.len(), 1, "no write should be lost");
        }
    });
}

/// Nodes 1 and 2 have formed the cluster, and their `--cluster` lists still name only each other.
#[test]
fn empty_initial_members_of_a_grown_cluster_do_not_form_another_one() {
    run(async {
        let net = MemoryNet::new();
        let start = async |id, storage_id| {
            let members: &[u64] = if id <= 2 { &[1, 2] } else { &[id] };
            let config = ReplicationConfig { joins: id > 2, ..config(id, members) };
            let node = RunningNode::start(&net, config, empty_disk(storage_id)).await;
            node.expect("open should succeed")
        };
        let mut nodes = vec![start(1, 1).await, start(2, 2).await];
        assert_settled(&nodes).await;
        let leader = leader_of(&nodes).await;
        nodes.push(start(3, 3).await);
        add(&nodes[leader], 3, LearnerGoal::Voter);
        wait_for("node 3 is a voter", || is_voter(&nodes[2], 3)).await;
        for node in nodes.drain(..2) {
            node.crash().await;
        }
        sleep(Duration::from_secs(5)).await; // node 3 now redials at its longest interval
        let empty = [start(1, 11).await, start(2, 12).await];
        sleep(Duration::from_secs(30)).await;
        for node in &empty {
            let reason = node.status.wait_reason();
            assert!(reason.contains("cannot repair itself") && node.status.term() == 0, "{reason}");
        }
    });
}

/// Node 5 misses the registration, and rejects the new disk while node 4 is saving its metadata.
#[test]
fn peer_that_missed_the_registration_does_not_fence_the_new_disk() {
    const IDS: [u64; 5] = [1, 2, 3, 4, 5];
    run(async {
        let (net, mut nodes) = (MemoryNet::new(), Vec::new());
        let start = async |id, disk| {
            RunningNode::start(&net, config(id, &IDS), disk).await.expect("open should succeed")
        };
        for id in IDS {
            nodes.push(start(id, empty_disk(id.into())).await);
        }
        wait_for("all nodes serve", || nodes.iter().all(RunningNode::is_registered)).await;
        (1..=3).for_each(|id| net.cut(id, 5));
        drop(nodes.remove(3).crash().await);
        let slow_disk = empty_disk(77);
        slow_disk.set_sync_time(Duration::from_secs(1));
        let node = start(4, slow_disk).await;
        sleep(Duration::from_secs(30)).await;
        assert_eq!(node.observed.borrow().exit_result, None);
        net.heal();
        wait_until_rejoined(&node).await;
    });
}
