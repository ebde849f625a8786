//! Tests of state comparison between replicas. A diverged node keeps its log and its vote, and
//! replaces its state with a snapshot from the leader.

use std::time::Duration;

use steadfast_replication::api::{DriverRequest, MembershipChange};
use steadfast_replication::driver::ReplicationConfig;
use steadfast_replication::membership::LearnerGoal;
use steadfast_replication::storage;
use steadfast_replication::storage::memory::MemoryDisk;
use steadfast_replication::types::Checkpoint;
use steadfast_replication::types::StateHealth::{self, Disputed, Diverged, Healthy};
use tokio::time::sleep;

use crate::harness::{
    MemoryNet, NODE_IDS, RunningNode, config, run, start, start_three, wait_for, wait_until_equal,
};
use crate::members::{add, is_listed, start_joining};

/// Long enough for every repair timer to fire.
const LONG_WAIT: Duration = Duration::from_secs(40);

/// Changes the digest of a node to simulate a bug that makes it diverge.
fn corrupt(node: &RunningNode, digest: u64) {
    node.observed.borrow_mut().machine.digest = digest;
}

fn health(node: &RunningNode) -> StateHealth {
    node.status.state_health()
}

fn digests(nodes: &[RunningNode]) -> Vec<u64> {
    nodes.iter().map(|node| node.machine().digest).collect()
}

fn divergences(nodes: &[RunningNode]) -> Vec<u64> {
    nodes.iter().map(|node| node.status.divergences()).collect()
}

/// Waits for all gateways to register and moves the leader to the front.
async fn leader_first(mut nodes: Vec<RunningNode>) -> Vec<RunningNode> {
    wait_for("all gateways are registered", || nodes.iter().all(RunningNode::is_registered)).await;
    nodes.sort_by_key(|node| !node.is_leader());
    assert!(nodes[0].is_leader());
    nodes
}

async fn start_cluster(
    net: &MemoryNet,
    ids: &[u64],
    adjust: fn(&mut ReplicationConfig),
) -> Vec<RunningNode> {
    let mut nodes = Vec::new();
    for id in ids {
        let mut config = config(*id, ids);
        adjust(&mut config);
        nodes.push(
            RunningNode::start(net, config, MemoryDisk::default())
                .await
                .expect("open should succeed"),
        );
    }
    leader_first(nodes).await
}

async fn start_three_leader_first(net: &MemoryNet) -> Vec<RunningNode> {
    leader_first(start_three(net).await).await
}

async fn write(node: &mut RunningNode, value_bytes: usize) {
    node.submit(value_bytes);
    wait_for("the write is applied", || node.has_applied_all()).await;
}

/// Leaves a node enough disk space for its log but not for a snapshot, so that its repair cannot
/// finish.
fn block_repair(node: &RunningNode) {
    node.disk.set_free_bytes(Some(32 << 10));
}

async fn all_healthy_and_equal(nodes: &[RunningNode]) {
    wait_until_equal(nodes).await;
    wait_for("all nodes are healthy", || nodes.iter().all(|node| health(node) == Healthy)).await;
}

/// A cluster with few writes still compares its states: once it is idle, the leader appends a
/// checkpoint entry.
#[test]
fn idle_cluster_compares_digests() {
    run(async {
        let mut nodes = start_three_leader_first(&MemoryNet::new()).await;
        write(&mut nodes[0], 100).await;
        let all_checked = |nodes: &[RunningNode]| {
            nodes.iter().all(|node| node.status.checked_index() == node.machine().index)
        };
        wait_for("all entries are checked", || all_checked(&nodes)).await;
        let idle_index = nodes[0].machine().index;
        assert!(idle_index < 64, "the entry count should not have triggered the check");
        sleep(Duration::from_secs(100)).await;
        assert_eq!(
            nodes[0].machine().index,
            idle_index,
            "an idle cluster should not append entries"
        );

        corrupt(&nodes[2], 8);
        write(&mut nodes[0], 100).await;
        all_healthy_and_equal(&nodes).await;
        assert_eq!((digests(&nodes), divergences(&nodes)), (vec![0; 3], vec![0, 0, 1]));
        assert_eq!(nodes[2].status.repairs(), 1);
    });
}

/// A repair under load replays the entries that follow the snapshot, including entries that are no
/// longer in memory.
#[test]
fn a_repair_replays_the_log_after_the_snapshot() {
    for held_bytes in [u64::MAX, 2048] {
        run(async {
            let net = MemoryNet::new();
            net.set_rate(100_000);
            let adjust: fn(&mut ReplicationConfig) = if held_bytes == u64::MAX {
                |_| {}
            } else {
                |config| config.node.held_bytes = 2048
            };
            let mut nodes = start_cluster(&net, &NODE_IDS, adjust).await;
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
            assert_eq!(
                nodes[2].status.repairs(),
                1,
                "the repair should finish while writes continue"
            );
            assert!(nodes[2].machine().index > nodes[2].status.snapshot_index() + 20);
            all_healthy_and_equal(&nodes).await;
            assert_eq!((digests(&nodes), nodes[2].observed.borrow().restores), (vec![0; 3], 1));
        });
    }
}

/// A diverged node does not serve from its own snapshots after a restart, and the repair deletes
/// them.
#[test]
fn divergence_survives_a_restart() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three_leader_first(&net).await;
        corrupt(&nodes[2], 8);
        nodes[2].send(DriverRequest::Save);
        wait_for("the diverged state is saved", || nodes[2].status.snapshot_index() > 0).await;
        block_repair(&nodes[2]);
        write(&mut nodes[0], 100).await;
        wait_for("the node has diverged", || health(&nodes[2]) == Diverged).await;
        sleep(Duration::from_secs(1)).await;

        let id = nodes[2].id;
        let disk = nodes.remove(2).crash().await;
        nodes.iter().for_each(|node| net.cut(node.id, id));
        nodes.push(start(&net, id, disk).await);
        wait_for("the state is loaded", || nodes[2].observed.borrow().restores > 0).await;
        assert_eq!((health(&nodes[2]), nodes[2].machine().digest), (Diverged, 8));

        nodes[2].disk.set_free_bytes(None);
        net.heal();
        all_healthy_and_equal(&nodes).await;
        let disk = nodes.remove(2).stop().await;
        assert_eq!(disk.files().keys().filter(|name| name.starts_with("snapshot-")).count(), 1);
        assert_eq!(
            storage::read_meta(&disk)
                .expect("metadata should be readable")
                .expect("metadata should exist")
                .diverged_from,
            None
        );
        nodes.push(start(&net, id, disk).await);
        all_healthy_and_equal(&nodes).await;
        assert_eq!((digests(&nodes), divergences(&nodes)), (vec![0; 3], vec![0; 3]));
    });
}

/// A diverged leader steps down. It still counts towards the quorum for writes and elections, but
/// does not become leader again or cause a dispute.
#[test]
fn a_diverged_leader_steps_down_and_keeps_its_vote() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three_leader_first(&net).await;
        corrupt(&nodes[0], 8);
        block_repair(&nodes[0]);
        write(&mut nodes[0], 100).await;
        wait_for("another node is the leader", || nodes[1..].iter().any(RunningNode::is_leader))
            .await;
        assert_eq!(health(&nodes[0]), Diverged);

        let leader =
            nodes.iter().position(RunningNode::is_leader).expect("there should be a leader");
        nodes.remove(leader).crash().await;
        wait_for("the healthy node is elected", || {
            assert!(!nodes[0].is_leader());
            nodes[1].is_leader()
        })
        .await;
        write(&mut nodes[1], 100).await;
        sleep(LONG_WAIT).await;
        assert_eq!((health(&nodes[0]), health(&nodes[1])), (Diverged, Healthy));
        nodes[0].disk.set_free_bytes(None);
        all_healthy_and_equal(&nodes).await;
        assert_eq!(digests(&nodes), [0, 0]);
    });
}

/// If the only log that can win an election is on a diverged node, that node stays leader until it
/// has replicated the log to a healthy node.
#[test]
fn a_diverged_node_passes_on_the_longest_log() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three_leader_first(&net).await;
        corrupt(&nodes[2], 8);
        block_repair(&nodes[2]);
        write(&mut nodes[0], 100).await;
        wait_for("the node has diverged", || health(&nodes[2]) == Diverged).await;
        net.cut(nodes[0].id, nodes[1].id);
        write(&mut nodes[0], 100).await;
        nodes.remove(0).crash().await;
        wait_for("the healthy node is the leader", || nodes[0].is_leader()).await;
        nodes[1].disk.set_free_bytes(None);
        all_healthy_and_equal(&nodes).await;
        assert_eq!((digests(&nodes), nodes[0].machine().applied.len()), (vec![0, 0], 2));
    });
}

/// A diverged leader does not send its state to a member that needs a snapshot.
#[test]
fn a_diverged_leader_sends_no_snapshot() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_cluster(&net, &NODE_IDS, |config| config.node.tail_bytes = 0).await;
        nodes.push(start_joining(&net, 4).await);
        add(&nodes[0], 4, LearnerGoal::Learner);
        wait_for("the learner is registered", || nodes[3].is_registered()).await;
        NODE_IDS.into_iter().for_each(|id| net.cut(id, 4));
        (7..).zip(&nodes[..3]).for_each(|(digest, node)| corrupt(node, digest));
        for _ in 0..2 {
            write(&mut nodes[0], 100).await;
            sleep(Duration::from_secs(1)).await;
            nodes[1..3].iter().for_each(|node| node.send(DriverRequest::Save));
        }
        wait_for("the diverged states are saved", || {
            nodes[1..3].iter().all(|node| node.status.snapshot_index() >= node.machine().index)
        })
        .await;
        nodes[1..3].iter().for_each(block_repair);
        wait_for("both followers have diverged", || {
            nodes[1..3].iter().all(|node| health(node) == Diverged)
        })
        .await;
        nodes.remove(0).crash().await;
        let before = nodes[2].machine().index;
        net.heal();
        sleep(LONG_WAIT).await;
        assert!(nodes[..2].iter().any(RunningNode::is_leader));
        assert_eq!((nodes[2].machine().index, nodes[2].observed.borrow().restores), (before, 0));
    });
}

/// If no digest has a majority after every voter has reported, the leader's state wins. Tested with
/// three voters and with two.
#[test]
fn the_leader_wins_without_a_majority() {
    for ids in [&NODE_IDS[..], &[1, 2]] {
        run(async {
            let mut nodes = start_cluster(&MemoryNet::new(), ids, |_| {}).await;
            (7..).zip(&nodes).for_each(|(digest, node)| corrupt(node, digest));
            write(&mut nodes[0], 100).await;
            all_healthy_and_equal(&nodes).await;
            assert_eq!(digests(&nodes), vec![7; ids.len()]);
            assert_eq!(divergences(&nodes), [0, 1, 1][..ids.len()]);
        });
    }
}

/// Creates a state mismatch between the leader and a follower while the third voter is down.
/// Returns those two nodes, and the id and disk of the third voter.
async fn create_dispute(net: &MemoryNet) -> (Vec<RunningNode>, u64, MemoryDisk) {
    let mut nodes = start_three_leader_first(net).await;
    let id = nodes[2].id;
    let disk = nodes.remove(2).stop().await;
    corrupt(&nodes[0], 8);
    write(&mut nodes[0], 100).await;
    wait_for("both nodes stop serving", || nodes.iter().all(|node| health(node) == Disputed)).await;
    sleep(LONG_WAIT).await;
    assert!(nodes.iter().all(|node| health(node) == Disputed));
    assert_eq!(digests(&nodes), [8, 0], "no state should win before every voter has reported");
    (nodes, id, disk)
}

/// When two voters disagree, neither serves clients until the third voter reports its digest. The
/// leader may turn out to be wrong.
#[test]
fn disputed_nodes_wait_for_third_voter() {
    run(async {
        let net = MemoryNet::new();
        let (mut nodes, id, disk) = create_dispute(&net).await;
        nodes.push(start(&net, id, disk).await);
        all_healthy_and_equal(&nodes).await;
        assert_eq!((digests(&nodes), divergences(&nodes)), (vec![0; 3], vec![1, 0, 0]));
    });
}

/// An operator ends a dispute by removing the voter that does not report.
#[test]
fn removing_the_missing_voter_ends_a_dispute() {
    run(async {
        let (nodes, id, _) = create_dispute(&MemoryNet::new()).await;
        nodes[0].send(DriverRequest::Change { ticket: 1, change: MembershipChange::Remove { id } });
        all_healthy_and_equal(&nodes).await;
        assert_eq!(digests(&nodes), [8, 8]);
    });
}

/// If the only node with the winning state is permanently lost, removing it lets one of the
/// diverged states win.
#[test]
fn a_cluster_of_diverged_voters_recovers() {
    run(async {
        let mut nodes = start_three_leader_first(&MemoryNet::new()).await;
        (7..).zip(&nodes).for_each(|(digest, node)| corrupt(node, digest));
        nodes[1..].iter().for_each(block_repair);
        write(&mut nodes[0], 100).await;
        wait_for("both followers have diverged", || {
            nodes[1..].iter().all(|node| health(node) == Diverged)
        })
        .await;
        let id = nodes[0].id;
        nodes.remove(0).crash().await;
        nodes.iter().for_each(|node| node.disk.set_free_bytes(None));
        sleep(LONG_WAIT).await;
        assert!(nodes.iter().all(|node| health(node) == Diverged));
        assert_eq!(digests(&nodes), [8, 9], "a diverged leader should not repair a peer");
        let leader = nodes.iter().find(|node| node.is_leader()).expect("there should be a leader");
        leader.send(DriverRequest::Change { ticket: 1, change: MembershipChange::Remove { id } });
        all_healthy_and_equal(&nodes).await;
    });
}

/// A learner is repaired like a voter, and its digest never counts against a voter.
#[test]
fn a_diverged_learner_is_repaired() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_cluster(&net, &[1], |_| {}).await;
        nodes.push(start_joining(&net, 2).await);
        add(&nodes[0], 2, LearnerGoal::Learner);
        wait_for("the learner is registered", || {
            is_listed(&nodes[1], 2) && nodes[1].is_registered()
        })
        .await;
        corrupt(&nodes[1], 8);
        write(&mut nodes[0], 100).await;
        all_healthy_and_equal(&nodes).await;
        assert_eq!((digests(&nodes), divergences(&nodes)), (vec![0, 0], vec![0, 1]));
    });
}

/// A node that reaches a checkpoint late receives the digests of the other nodes, even if they
/// agreed long ago and its first report was lost.
#[test]
fn lagging_node_detects_divergence_after_lost_report() {
    run(async {
        let net = MemoryNet::new();
        let nodes = start_three_leader_first(&net).await;
        let report_checkpoint = |node: &RunningNode, digest| {
            node.send(DriverRequest::Checkpoint(Checkpoint { index: 64, digest }));
        };
        nodes[..2].iter().for_each(|node| net.cut(node.id, nodes[2].id));
        nodes[..2].iter().for_each(|node| report_checkpoint(node, 7));
        wait_for("the two connected nodes have compared digests", || {
            nodes[..2].iter().all(|node| node.status.checked_index() == 64)
        })
        .await;
        report_checkpoint(&nodes[2], 8);
        sleep(Duration::from_secs(5)).await; // the report is lost
        net.heal();
        wait_for("the node has diverged", || health(&nodes[2]) == Diverged).await;
        assert_eq!(divergences(&nodes), [0, 0, 1]);
    });
}

/// A node stops when it diverges for the third time within an hour, and is repaired after a
/// restart.
#[test]
fn repeated_divergence_stops_the_node() {
    diverge_repeatedly(&[0, 0]);
}

#[test]
#[ignore = "long"]
fn long_divergence_is_forgotten_after_an_hour() {
    diverge_repeatedly(&[3600, 0, 0]);
}

/// A node is repaired before each pause, and must stop at the next divergence after them.
fn diverge_repeatedly(pauses_seconds: &[u64]) {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three_leader_first(&net).await;
        for seconds in pauses_seconds {
            corrupt(&nodes[2], 8);
            write(&mut nodes[0], 100).await;
            all_healthy_and_equal(&nodes).await;
            sleep(Duration::from_secs(*seconds)).await;
        }
        corrupt(&nodes[2], 8);
        write(&mut nodes[0], 100).await;
        wait_for("the node stops", || nodes[2].observed.borrow().exit_result.is_some()).await;
        let message = nodes[2]
            .observed
            .borrow()
            .exit_result
            .clone()
            .and_then(Result::err)
            .expect("node should exit with an error");
        assert!(
            message.contains("3 times within an hour") && message.contains("start this node again")
        );
        let id = nodes[2].id;
        let disk = nodes.remove(2).crash().await;
        nodes.push(start(&net, id, disk).await);
        wait_for("the node is repaired", || nodes[2].status.repairs() == 1).await;
        all_healthy_and_equal(&nodes).await;
    });
}
