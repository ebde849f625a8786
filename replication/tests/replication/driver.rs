//! Tests of complete nodes (driver, log writer and links) without a server, from the data directory
//! to the applied proposals.

use std::sync::Arc;
use std::time::Duration;

use steadfast_base::entry::{self, BatchPart};
use steadfast_replication::api::DriverRequest;
use steadfast_replication::ports::Disk as _;
use steadfast_replication::storage::memory::{InjectedFailure, MemoryDisk};
use steadfast_replication::types::PROPOSAL_BYTES_MAX;
use steadfast_replication::{driver, storage};
use tokio::time::{sleep, timeout};

use crate::harness::{
    MemoryNet, NODE_IDS, ObservedEvents, RunningNode, config, run, start, start_three, wait_for,
    wait_until_equal,
};

pub(crate) async fn leader_of(nodes: &[RunningNode]) -> usize {
    wait_for("a leader is elected", || nodes.iter().any(RunningNode::is_leader)).await;
    nodes.iter().position(RunningNode::is_leader).expect("there should be a leader")
}

/// Asserts that all nodes apply every submitted proposal exactly once and in the same order.
pub(crate) async fn assert_settled(nodes: &[RunningNode]) {
    wait_for("all proposals are applied", || nodes.iter().all(RunningNode::has_applied_all)).await;
    wait_until_equal(nodes).await;
    let applied = nodes[0].machine().applied;
    let mut once = applied.clone();
    once.sort_unstable();
    once.dedup();
    assert_eq!(once.len(), applied.len(), "a proposal was applied twice");
    assert_eq!(nodes[0].machine().bootstraps, 1);
}

/// A single node elects itself, applies proposals in order, preserves them across clean shutdowns
/// and power cuts, and counts its restarts.
#[test]
fn one_node_end_to_end() {
    run(async {
        let net = MemoryNet::new();
        let mut disk = MemoryDisk::default();
        let mut kept = Vec::new();
        for start in 1..=4 {
            let mut node =
                RunningNode::start(&net, config(1, &[]), disk).await.expect("open should succeed");
            assert_eq!(node.incarnation() >> 32, start, "the incarnation should count restarts");
            wait_for("the node is registered", || node.is_registered()).await;
            assert!(node.status.sole_voter() && node.is_leader());
            assert_eq!(
                node.machine().applied,
                kept,
                "earlier proposals should survive the restart"
            );
            (0..20).for_each(|_| node.submit(100));
            wait_for("all proposals are applied", || node.has_applied_all()).await;
            kept = node.machine().applied;
            assert_eq!(kept.len() as u64, start * 20);
            node.send(DriverRequest::Read { round: 7 });
            wait_for("the read index arrives", || {
                node.observed.borrow().read_indexes.iter().any(|(round, _)| *round == 7)
            })
            .await;
            disk = if start % 2 == 0 { node.crash().await } else { node.stop().await };
        }
    });
}

/// The commit index is persisted even if no write follows: when the node stops, or after it has
/// been idle for a while.
#[test]
fn the_commit_index_reaches_the_disk() {
    run(async {
        for stops in [true, false] {
            let (net, disk) = (MemoryNet::new(), MemoryDisk::default());
            let mut node =
                RunningNode::start(&net, config(1, &[]), disk).await.expect("open should succeed");
            node.submit(100);
            wait_for("the proposal is applied", || node.has_applied_all()).await;
            let committed = node.status.commit_index();
            let disk = if stops {
                node.stop().await
            } else {
                sleep(Duration::from_millis(500)).await;
                node.crash().await
            };
            let (_, found) = storage::open(Arc::new(disk), config(1, &[]).log)
                .await
                .expect("open should succeed");
            assert_eq!(found.hard_state.commit, committed, "stops: {stops}");
        }
    });
}

/// The commit index is also persisted if it advances long after the last write. Otherwise an export
/// from the stopped node's directory would lack that write.
#[test]
fn a_late_commit_reaches_the_disk() {
    run(async {
        let net = MemoryNet::new();
        net.set_rate(100_000);
        let mut nodes = start_three(&net).await;
        let mut leader = nodes.remove(leader_of(&nodes).await);
        sleep(Duration::from_secs(1)).await;
        leader.submit(35_000);
        // the log is sealed, and no election timeout has passed yet
        sleep(Duration::from_millis(250)).await;
        let (written, term) = (leader.status.last_index(), leader.status.term());
        assert!(leader.status.commit_index() < written);
        wait_for("the proposal is applied", || leader.has_applied_all()).await;
        sleep(Duration::from_millis(500)).await;
        assert_eq!((leader.status.last_index(), leader.status.term()), (written, term));
        let found = storage::open(Arc::new(leader.crash().await), config(1, &NODE_IDS).log).await;
        assert_eq!(found.expect("open should succeed").1.hard_state.commit, written);
    });
}

/// The proposals of all three gateways reach the log through the leader. A follower's read index
/// covers everything applied on any node before the read.
#[test]
fn three_nodes_apply_everything_once() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three(&net).await;
        for _ in 0..20 {
            nodes.iter_mut().for_each(|node| node.submit(100));
        }
        assert_settled(&nodes).await;
        assert_eq!(nodes[0].machine().applied.len(), 60);

        let leader = leader_of(&nodes).await;
        let follower = (leader + 1) % 3;
        nodes[leader].submit(10);
        wait_for("the leader has applied the proposal", || nodes[leader].has_applied_all()).await;
        let index = nodes[leader].machine().index;
        nodes[follower].send(DriverRequest::Read { round: 1 });
        wait_for("the read index arrives", || {
            !nodes[follower].observed.borrow().read_indexes.is_empty()
        })
        .await;
        assert!(nodes[follower].observed.borrow().read_indexes[0].1 >= index);
    });
}

/// The match index of a partitioned node covers only the entries that the node has acknowledged.
/// The index catches up once the node reconnects.
#[test]
fn any_node_can_query_match_indexes() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three(&net).await;
        let leader = leader_of(&nodes).await;
        let (requester, cut) = ((leader + 1) % 3, (leader + 2) % 3);
        for other in [leader, requester] {
            net.cut(nodes[cut].id, nodes[other].id);
        }
        nodes[requester].submit(100);
        wait_for("the proposal is applied", || {
            nodes[requester].has_applied_all() && nodes[leader].has_applied_all()
        })
        .await;
        let index = nodes[requester].machine().index;
        let wait_for_replicas = async |node: &RunningNode, expected: &[u64]| {
            let replica_ids = |observed: &ObservedEvents| {
                let holds = observed.match_indexes.iter().filter(|(_, held)| *held >= index);
                holds.map(|(id, _)| *id).collect::<Vec<_>>()
            };
            wait_for("the expected match indexes arrive", || {
                node.send(DriverRequest::MatchIndexes { query_id: 1 });
                replica_ids(&node.observed.borrow()) == expected
            })
            .await;
        };
        let mut two = [nodes[leader].id, nodes[requester].id];
        two.sort_unstable();
        wait_for_replicas(&nodes[leader], &two).await;
        wait_for_replicas(&nodes[requester], &two).await;
        net.heal();
        wait_for_replicas(&nodes[requester], &NODE_IDS).await;
    });
}

/// Restarts a follower that is cut off from the other follower. The leader is out of reach too for the
/// first five seconds. Returns the registered node, the other follower's id, and the other nodes.
async fn restart_without_one_voter(net: &MemoryNet) -> (RunningNode, u64, Vec<RunningNode>) {
    let mut nodes = start_three(net).await;
    let leader = leader_of(&nodes).await;
    let (leader_id, voter) = (nodes[leader].id, nodes[(leader + 1) % 3].id);
    let follower = nodes.remove((leader + 2) % 3);
    let (id, disk) = (follower.id, follower.crash().await);
    net.cut(id, voter);
    net.cut(id, leader_id);
    let restarted = start(net, id, disk).await;
    sleep(Duration::from_secs(5)).await;
    net.heal();
    net.cut(id, voter);
    wait_for("the restarted node is registered", || restarted.is_registered()).await;
    (restarted, voter, nodes)
}

#[test]
fn restarted_node_stops_waiting_for_a_voter_that_it_cannot_reach() {
    run(async {
        let (restarted, voter, _others) = restart_without_one_voter(&MemoryNet::new()).await;
        tokio::time::advance(Duration::from_secs(3)).await; // a paused node cannot dial
        sleep(Duration::from_millis(1800)).await;
        assert_eq!(restarted.status.awaited_voter(), voter);
        sleep(Duration::from_millis(400)).await;
        assert_eq!(restarted.status.awaited_voter(), 0);
    });
}

/// The link to the voter opens only after the registration, and later breaks for a moment.
#[test]
fn restarted_node_awaits_a_reachable_voter_until_that_voter_connects() {
    run(async {
        let net = MemoryNet::new();
        let (restarted, voter, _others) = restart_without_one_voter(&net).await;
        for _ in 0..2 {
            net.cut(restarted.id, voter);
            wait_for("the link is down", || !restarted.status.is_connected(voter)).await;
            net.heal();
            net.cut_one_way(voter, restarted.id);
            sleep(Duration::from_secs(10)).await;
            assert_eq!(restarted.status.awaited_voter(), voter);
        }
        net.heal();
        sleep(Duration::from_secs(2)).await;
        assert_eq!(restarted.status.awaited_voter(), 0);
    });
}

#[test]
fn restarted_node_awaits_a_voter_for_at_most_a_minute() {
    run(async {
        let net = MemoryNet::new();
        let (restarted, voter, _others) = restart_without_one_voter(&net).await;
        net.heal();
        net.cut_one_way(voter, restarted.id);
        sleep(Duration::from_secs(50)).await;
        assert_eq!(restarted.status.awaited_voter(), voter);
        sleep(Duration::from_secs(6)).await;
        assert_eq!(restarted.status.awaited_voter(), 0);
    });
}

/// The leader loses power repeatedly. The other nodes keep running, and the old leader restarts
/// with everything that it acknowledged.
#[test]
fn cluster_survives_leader_crashes() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three(&net).await;
        for _ in 0..3 {
            let leader = leader_of(&nodes).await;
            nodes.iter_mut().for_each(|node| node.submit(1000));
            let dead = nodes.remove(leader);
            let (id, disk) = (dead.id, dead.crash().await);
            nodes.iter_mut().for_each(|node| node.submit(1000));
            wait_for("the surviving nodes apply their proposals", || {
                nodes.iter().all(RunningNode::has_applied_all)
            })
            .await;
            nodes.push(start(&net, id, disk).await);
            wait_for("the restarted node is registered", || {
                nodes.iter().all(RunningNode::is_registered)
            })
            .await;
        }
        assert_settled(&nodes).await;
    });
}

/// A batch that cannot be decoded never enters the log, where it would stop every node.
#[test]
fn an_unreadable_batch_is_not_logged() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three(&net).await;
        for node in &mut nodes {
            let op = entry::encode_proposal(
                node.id,
                node.incarnation(),
                1,
                BatchPart::Whole,
                b"garbage",
            );
            node.send(DriverRequest::Proposal { sequence: 1, op: op.into() });
        }
        let logged = |node: &RunningNode| node.status.last_index();
        let before: Vec<u64> = nodes.iter().map(logged).collect();
        // simulated time, during which the proposal is retried repeatedly
        sleep(Duration::from_secs(5)).await;
        assert_eq!(nodes.iter().map(logged).collect::<Vec<_>>(), before);
        assert!(nodes.iter().all(|node| node.observed.borrow().exit_result.is_none()));
    });
}

/// The successor needs longer than an election timeout to store the last entry.
#[test]
fn stopping_leader_transfers_leadership_on_slow_disks() {
    run(async {
        let (net, mut nodes) = (MemoryNet::new(), Vec::new());
        let disks = NODE_IDS.map(|_| MemoryDisk::default());
        for (id, disk) in NODE_IDS.into_iter().zip(disks.clone()) {
            let mut config = config(id, &NODE_IDS);
            config.node.failover_timeout = Duration::from_secs(60);
            nodes.push(RunningNode::start(&net, config, disk).await.expect("open should succeed"));
        }
        wait_for("all gateways are registered", || nodes.iter().all(RunningNode::is_registered))
            .await;
        disks.iter().for_each(|disk| disk.set_sync_time(Duration::from_secs(2)));
        let mut leader = nodes.remove(leader_of(&nodes).await);
        leader.submit(100);
        wait_for("the proposal is applied", || leader.has_applied_all()).await;
        leader.submit(100);
        sleep(Duration::from_millis(10)).await;
        let stopped_at = tokio::time::Instant::now();
        leader.stop().await;
        leader_of(&nodes).await;
        assert!(stopped_at.elapsed().as_secs() < 60, "the followers have waited for their timeout");
    });
}

/// A leader with a full disk keeps starting transfers, but no successor can store its last entry.
#[test]
fn leader_stops_although_all_disks_are_full() {
    run(async {
        let (net, mut nodes) = (MemoryNet::new(), Vec::new());
        let disks = NODE_IDS.map(|_| MemoryDisk::default());
        for (id, disk) in NODE_IDS.into_iter().zip(disks.clone()) {
            let started = RunningNode::start(&net, config(id, &NODE_IDS), disk).await;
            nodes.push(started.expect("open should succeed"));
        }
        wait_for("all gateways are registered", || nodes.iter().all(RunningNode::is_registered))
            .await;
        disks.iter().for_each(|disk| disk.set_capacity(Some(0)));
        let mut leader = nodes.remove(leader_of(&nodes).await);
        while !leader.status.disk_full() || leader.has_applied_all() {
            leader.submit(PROPOSAL_BYTES_MAX);
            sleep(Duration::from_millis(100)).await;
        }
        sleep(Duration::from_secs(2)).await;
        timeout(Duration::from_secs(8), leader.stop()).await.expect("the leader should stop");
    });
}

/// A leader that shuts down transfers leadership first, so the other nodes do not wait for an
/// election timeout.
#[test]
fn stopping_leader_transfers_leadership() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = Vec::new();
        let slow_election_config = |id| {
            let mut config = config(id, &NODE_IDS);
            config.node.election_ticks = 600; // half a minute
            config.node.failover_timeout = Duration::from_secs(60);
            config
        };
        for id in NODE_IDS {
            let disk = MemoryDisk::default();
            nodes.push(
                RunningNode::start(&net, slow_election_config(id), disk)
                    .await
                    .expect("open should succeed"),
            );
        }
        wait_for("all gateways are registered", || nodes.iter().all(RunningNode::is_registered))
            .await;
        for _ in 0..2 {
            let leader = leader_of(&nodes).await;
            nodes.iter_mut().for_each(|node| node.submit(100));
            wait_for("all proposals are applied", || {
                nodes.iter().all(RunningNode::has_applied_all)
            })
            .await;
            let stopped_at = tokio::time::Instant::now();
            let id = nodes[leader].id;
            let disk = nodes.remove(leader).stop().await;
            leader_of(&nodes).await;
            assert!(
                stopped_at.elapsed().as_secs() < 30,
                "a new leader should be elected before the election timeout"
            );
            nodes.push(
                RunningNode::start(&net, slow_election_config(id), disk)
                    .await
                    .expect("open should succeed"),
            );
            wait_for("the restarted node is registered", || {
                nodes.iter().all(RunningNode::is_registered)
            })
            .await;
        }
        assert_settled(&nodes).await;
    });
}

/// The leader's streams fail silently. The other nodes elect a new leader, and the old leader's
/// proposals are applied once the partition heals.
#[test]
fn cluster_survives_leader_partition() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three(&net).await;
        let leader = leader_of(&nodes).await;
        let leader_id = nodes[leader].id;
        NODE_IDS.into_iter().filter(|id| *id != leader_id).for_each(|id| net.cut(leader_id, id));
        (0..10).for_each(|_| nodes.iter_mut().for_each(|node| node.submit(100)));
        wait_for("the other nodes apply their proposals", || {
            nodes.iter().filter(|node| node.id != leader_id).all(RunningNode::has_applied_all)
        })
        .await;
        wait_for("the old leader steps down", || !nodes[leader].is_leader()).await;
        assert!(!nodes[leader].has_applied_all());
        net.heal();
        assert_settled(&nodes).await;
        assert_eq!(nodes[0].machine().applied.len(), 30);
    });
}

/// A follower whose missing entries have been compacted receives a snapshot and continues from
/// there.
#[test]
fn a_follower_far_behind_gets_a_snapshot() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three(&net).await;
        let leader = leader_of(&nodes).await;
        let lagging = nodes.remove((leader + 1) % 3);
        let reached = lagging.status.last_index();
        let (id, disk) = (lagging.id, lagging.stop().await);
        for node in std::mem::take(&mut nodes) {
            let (id, disk) = (node.id, node.stop().await);
            let config = driver_config_with_snapshots(id);
            nodes.push(RunningNode::start(&net, config, disk).await.expect("open should succeed"));
        }
        wait_for("both nodes are registered", || nodes.iter().all(RunningNode::is_registered))
            .await;
        for _ in 0..20 {
            (0..8).for_each(|_| nodes.iter_mut().for_each(|node| node.submit(4000)));
            wait_for("all proposals are applied", || {
                nodes.iter().all(RunningNode::has_applied_all)
            })
            .await;
        }
        wait_for("snapshots are taken", || {
            nodes.iter().all(|node| node.status.snapshot_index() > reached)
        })
        .await;
        let config = driver_config_with_snapshots(id);
        nodes.push(RunningNode::start(&net, config, disk).await.expect("open should succeed"));
        wait_for("the node is registered", || nodes.iter().all(RunningNode::is_registered)).await;
        assert_eq!(
            nodes[2].observed.borrow().restores,
            1,
            "the follower should restore one snapshot"
        );
        nodes.iter_mut().for_each(|node| node.submit(10));
        assert_settled(&nodes).await;

        // The received snapshot must be on the follower's disk.
        let last = nodes.remove(2);
        let (machine, disk) = (last.machine(), last.crash().await);
        let config = driver_config_with_snapshots(id);
        nodes.push(RunningNode::start(&net, config, disk).await.expect("open should succeed"));
        wait_for("the node is registered", || nodes.iter().all(RunningNode::is_registered)).await;
        assert!(nodes[2].machine().applied.starts_with(&machine.applied));
        assert_settled(&nodes).await;
    });
}

fn driver_config_with_snapshots(id: u64) -> driver::ReplicationConfig {
    let mut config = config(id, &NODE_IDS);
    config.node.snapshot_log_bytes = 128 << 10;
    config
}

/// Values that span many proposals are replicated over a slow network without causing an election.
#[test]
fn slow_networks_carry_large_values() {
    run(async {
        let net = MemoryNet::new();
        net.set_rate(400_000);
        let mut nodes = start_three(&net).await;
        let leader = leader_of(&nodes).await;
        let term = nodes[leader].status.term();
        for at in [leader, (leader + 1) % 3] {
            (0..32).for_each(|_| nodes[at].submit(PROPOSAL_BYTES_MAX - 100));
        }
        for _ in 0..4 {
            sleep(Duration::from_secs(30)).await; // simulated time: sending 16 MiB takes 42 s
        }
        assert_settled(&nodes).await;
        assert!(nodes.iter().all(|node| node.status.term() == term), "there should be no election");
    });
}

/// A node waits for the initial members that it cannot reach yet, and lists them in its wait
/// reason. The cluster forms when the last member starts.
#[test]
fn formation_waits_for_all_members() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = vec![start(&net, 1, MemoryDisk::default()).await];
        wait_for("node 1 waits for both peers", || {
            nodes[0].status.wait_reason().contains("waits for node 2 and 3")
        })
        .await;
        nodes.push(start(&net, 2, MemoryDisk::default()).await);
        wait_for("both nodes wait for node 3", || {
            nodes.iter().all(|node| node.status.wait_reason().contains("waits for node 3 "))
        })
        .await;
        assert!(
            nodes.iter().all(|node| node.status.term() == 0),
            "Raft should not start before the cluster forms"
        );
        // A power cut during formation is harmless, because the disk keeps its storage id.
        let disk = nodes.remove(0).crash().await;
        nodes.insert(0, start(&net, 1, disk).await);
        nodes.push(start(&net, 3, MemoryDisk::default()).await);
        wait_for("the cluster forms", || nodes.iter().all(RunningNode::is_registered)).await;
        assert!(nodes.iter().all(|node| node.status.wait_reason().is_empty()));
        assert_settled(&nodes).await;
    });
}

/// If the system provides a random storage id for a new directory, that id is used instead of one
/// derived from the seed.
#[test]
fn storage_id_comes_from_disk_not_seed() {
    run(async {
        let disk = MemoryDisk::default().with_storage_id(0xF00D << 100);
        for seed in [1, 2] {
            let mut config = config(1, &[]);
            config.node.seed = seed;
            drop(driver::open(config, Arc::new(disk.clone())).await.expect("open should succeed"));
            let meta = storage::read_meta(&disk)
                .expect("data should be intact")
                .expect("metadata should exist");
            assert_eq!(meta.storage_id, 0xF00D << 100);
        }
    });
}

/// The other members reject an older copy of a member's directory, even right after they restart,
/// because their logs record that member's latest incarnation.
#[test]
fn an_older_copy_of_a_member_is_refused() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three(&net).await;
        let copy = MemoryDisk::with_files(nodes[1].disk.files());
        for _ in 0..2 {
            let disk = nodes.remove(1).stop().await;
            nodes.insert(1, start(&net, 2, disk).await);
            wait_for("the node is registered", || nodes.iter().all(RunningNode::is_registered))
                .await;
        }
        assert_settled(&nodes).await;
        let mut disks = Vec::new();
        for node in nodes {
            disks.push(node.stop().await);
        }
        let old = start(&net, 2, copy).await;
        let one = start(&net, 1, disks.remove(0)).await;
        sleep(Duration::from_secs(30)).await; // simulated time
        assert!(!one.is_registered() && !one.is_leader(), "the copy's vote should not count");
        let three = start(&net, 3, disks.remove(1)).await;
        wait_for("the other nodes are registered", || one.is_registered() && three.is_registered())
            .await;
        assert!(!old.is_registered() && !old.is_leader());
        drop(old.crash().await);
        let two = start(&net, 2, disks.remove(0)).await;
        wait_for("the latest directory is accepted", || two.is_registered()).await;
    });
}

/// A copy that was made after a member's last restart has the same restart count, so it is detected
/// by its file creation times instead. It can only be opened with `--adopt-copy`, and is treated as
/// the original from then on. A single node accepts a copy without that option.
#[test]
fn a_copy_of_a_member_does_not_start() {
    run(async {
        let net = MemoryNet::new();
        let disk_created_at =
            |creation_time| MemoryDisk::default().with_creation_times(creation_time);
        let mut nodes = Vec::new();
        for id in NODE_IDS {
            nodes.push(start(&net, id, disk_created_at(1)).await);
        }
        wait_for("all nodes are registered", || nodes.iter().all(RunningNode::is_registered)).await;
        let original = nodes.remove(0).stop().await;
        let copy = MemoryDisk::with_files(original.files()).with_creation_times(2);
        let before = copy.files();
        let opened = RunningNode::start(&net, config(1, &NODE_IDS), copy.clone()).await;
        let message = opened.err().expect("the copy should be rejected").to_string();
        assert!(message.contains("is a copy") && message.contains("--adopt-copy"), "{message}");
        assert!(copy.files() == before, "the directory should be unchanged");
        let adopting = driver::ReplicationConfig { adopt_copy: true, ..config(1, &NODE_IDS) };
        let adopted =
            RunningNode::start(&net, adopting, copy).await.expect("the copy should be adopted");
        let disk = adopted.stop().await;
        drop(start(&net, 1, disk).await.stop().await);
        drop(nodes.remove(0).stop().await);

        let net = MemoryNet::new();
        let first = RunningNode::start(&net, config(1, &[1]), disk_created_at(1)).await.unwrap();
        wait_for("the only member is registered", || first.is_registered()).await;
        let copy = MemoryDisk::with_files(first.stop().await.files()).with_creation_times(2);
        let opened = RunningNode::start(&net, config(1, &[1]), copy).await;
        assert!(opened.is_err_and(|error| error.to_string().contains("--adopt-copy")));

        let alone = RunningNode::start(&net, config(1, &[]), disk_created_at(1))
            .await
            .expect("open should succeed");
        let copy = MemoryDisk::with_files(alone.stop().await.files()).with_creation_times(2);
        drop(
            RunningNode::start(&net, config(1, &[]), copy)
                .await
                .expect("open should succeed")
                .stop()
                .await,
        );
    });
}

/// A node rejects a directory that belongs to another node or cluster.
#[test]
fn foreign_directories_are_refused() {
    run(async {
        let net = MemoryNet::new();
        let node = RunningNode::start(&net, config(1, &[]), MemoryDisk::default()).await;
        let disk = node.expect("open should succeed").stop().await;
        let open_error = |id: u64, members: Vec<u64>| {
            let (net, disk) = (net.clone(), disk.clone());
            async move {
                let started = RunningNode::start(&net, config(id, &members), disk).await;
                started.err().expect("the directory should be rejected").to_string()
            }
        };
        assert!(open_error(2, vec![]).await.contains("belongs to node 1"));
        assert!(open_error(1, vec![1, 2, 3]).await.contains("[1, 2, 3]"));
        // opening the directory would delete this file first
        disk.create("meta.part").expect("write should succeed");
        let before = disk.files();
        assert!(open_error(2, vec![]).await.contains("Nothing was changed"));
        assert!(disk.files() == before, "the directory should be unchanged");
    });
}

/// A member list that cannot be decoded is rejected. Treating it as empty would make a cluster
/// member act as a single node.
#[test]
fn an_unknown_member_list_is_refused() {
    run(async {
        let net = MemoryNet::new();
        let node = RunningNode::start(&net, config(1, &[]), MemoryDisk::default()).await;
        let disk = node.expect("open should succeed").stop().await;
        let opened = storage::open(Arc::new(disk.clone()), config(1, &[]).log).await;
        let (mut store, _) = opened.expect("log should be intact");
        let meta = storage::NodeMeta { member_list: b"unknown".to_vec(), ..store.meta().clone() };
        store.save_meta(meta).await.expect("write should succeed");
        let started = RunningNode::start(&net, config(1, &[]), disk).await;
        assert!(matches!(started, Err(driver::OpenError::UnknownMembers)));
    });
}

/// The reserve file lets a node restart repeatedly on a full disk. Without that file, startup fails
/// with an error that explains the problem and does not suggest using another data directory.
#[test]
fn node_starts_on_full_disk() {
    run(async {
        let net = MemoryNet::new();
        let mut disk = MemoryDisk::default();
        for full in [false, true, true, true] {
            let used = disk.files().values().map(|bytes| bytes.len() as u64).sum();
            disk.set_capacity(full.then_some(used));
            let mut node =
                RunningNode::start(&net, config(1, &[]), disk).await.expect("open should succeed");
            wait_for("the node is registered", || node.is_registered()).await;
            node.submit(10);
            wait_for("the proposal is applied", || node.has_applied_all()).await;
            disk = node.crash().await;
        }
        disk.remove("reserve").expect("file should exist");
        let used = disk.files().values().map(|bytes| bytes.len() as u64).sum();
        disk.set_capacity(Some(used));
        let result = RunningNode::start(&net, config(1, &[]), disk.clone()).await;
        let text = result.err().expect("startup should fail on a full disk").to_string();
        for part in ["is full", "No acknowledged writes were lost", "Free some space"] {
            assert!(text.contains(part), "{text}");
        }
        assert!(!text.contains("--dir"), "{text}");
        disk.set_capacity(None);
        let node =
            RunningNode::start(&net, config(1, &[]), disk).await.expect("open should succeed");
        wait_for("the node is registered", || node.is_registered()).await;
        assert_eq!(node.machine().applied.len(), 4, "no write should be lost");
    });
}

/// A failed sync stops the node with an error message. Acknowledged writes survive the restart.
#[test]
fn failed_sync_stops_node() {
    run(async {
        let net = MemoryNet::new();
        let disk = MemoryDisk::default();
        let mut node =
            RunningNode::start(&net, config(1, &[]), disk).await.expect("open should succeed");
        wait_for("the node is registered", || node.is_registered()).await;
        node.submit(10);
        wait_for("the proposal is applied", || node.has_applied_all()).await;
        node.disk.fail_at(node.disk.operations() + 1, InjectedFailure::Sync);
        node.submit(10);
        wait_for("the node stops", || node.observed.borrow().exit_result.is_some()).await;
        assert!(!node.has_applied_all(), "an entry that is not durable should not be applied");
        let end = node.observed.borrow().exit_result.clone();
        let Some(Err(text)) = end else { panic!("the node should exit with an error") };
        assert!(text.contains("injected sync failure"), "{text}");
        let node = RunningNode::start(&net, config(1, &[]), node.crash().await)
            .await
            .expect("open should succeed");
        wait_for("the node is registered", || node.is_registered()).await;
        assert!(!node.machine().applied.is_empty(), "the acknowledged write should survive");
    });
}
