//! Tests of rejoining. If a member of a three-node cluster has a damaged directory, it starts
//! empty, recovers its data from its peers, and only then votes again.

use std::sync::Arc;
use std::time::Duration;

use steadfast_replication::driver::{self, OpenError};
use steadfast_replication::ports::Disk as _;
use steadfast_replication::storage::memory::{InjectedFailure, MemoryDisk};
use steadfast_replication::storage::{self, CopyPolicy, DamagePolicy, LogConfig, RejoinState};
use tokio::time::sleep;

use crate::harness::{
    MemoryNet, NODE_IDS, RunningNode, config, run, start, start_three, wait_for, wait_until_equal,
};

/// Corrupts a byte in the middle of the first segment's data.
fn damage(disk: &MemoryDisk) {
    let mut file = disk.open("log-0000000000000001").expect("file should exist");
    let mut byte = [0];
    file.read_at(&mut byte, 4500).expect("read should succeed");
    file.write_at(&[byte[0] ^ 0x55], 4500).expect("write should succeed");
}

fn rejoin(disk: &MemoryDisk) -> RejoinState {
    storage::read_meta(disk).expect("read should succeed").expect("metadata should exist").rejoin
}

/// Returns log settings that quarantine damaged files.
fn quarantine_config() -> LogConfig {
    LogConfig { damage: DamagePolicy::Quarantine, ..config(2, &NODE_IDS).log }
}

fn quarantined_files(disk: &MemoryDisk) -> usize {
    let names = disk.list().expect("directory should be readable");
    names.iter().filter(|name| name.starts_with("damaged-")).count()
}

async fn write(nodes: &mut [RunningNode], proposals: usize) {
    for _ in 0..proposals {
        nodes.iter_mut().for_each(|node| node.submit(300));
        wait_for("all proposals are applied", || nodes.iter().all(RunningNode::has_applied_all))
            .await;
    }
}

/// Starts three nodes, writes to them, then crashes node 2 and damages its log. Returns the other
/// nodes and the disk of node 2.
async fn cluster_with_damaged_node(net: &MemoryNet) -> (Vec<RunningNode>, MemoryDisk) {
    let mut nodes = start_three(net).await;
    write(&mut nodes, 20).await;
    let disk = nodes.remove(1).crash().await;
    damage(&disk);
    (nodes, disk)
}

#[test]
fn damaged_log_is_restored_from_peers() {
    run(async {
        let net = MemoryNet::new();
        let (mut nodes, disk) = cluster_with_damaged_node(&net).await;
        let node = start(&net, 2, disk).await;
        assert_eq!(rejoin(&node.disk), RejoinState::InProgress);
        assert!(quarantined_files(&node.disk) > 0, "the damaged files should be kept");
        wait_for("the node has rejoined", || rejoin(&node.disk) == RejoinState::NotNeeded).await;
        nodes.push(node);
        write(&mut nodes, 3).await;
        wait_until_equal(&nodes).await;
        // The node is a full member again: it forms a quorum with one other node, and may become
        // the leader.
        let crashed_disk = nodes.remove(0).crash().await;
        write(&mut nodes, 3).await;
        nodes.push(start(&net, 1, crashed_disk).await);
        wait_until_equal(&nodes).await;
        // The next startup deletes the quarantined files.
        let kept = nodes[1].machine().applied.len();
        let again = start(&net, 2, nodes.remove(1).crash().await).await;
        assert_eq!(
            (quarantined_files(&again.disk), rejoin(&again.disk)),
            (0, RejoinState::NotNeeded)
        );
        wait_for("the node has replayed its log", || again.machine().applied.len() >= kept).await;
    });
}

/// A member that has lost its last segment rejoins instead of voting with the shortened log.
#[test]
fn a_member_without_its_last_segment_rejoins() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = Vec::new();
        for id in NODE_IDS {
            nodes.push(start(&net, id, MemoryDisk::default().with_creation_times(id.into())).await);
        }
        wait_for("all nodes are registered", || nodes.iter().all(RunningNode::is_registered)).await;
        write(&mut nodes, 80).await;
        let disk = nodes.remove(1).crash().await;
        let segments: Vec<String> =
            disk.files().into_keys().filter(|name| name.starts_with("log-")).collect();
        assert!(segments.len() > 1, "{segments:?}");
        disk.remove(&segments[segments.len() - 1]).expect("file should exist");
        let node = start(&net, 2, disk).await;
        assert_eq!(rejoin(&node.disk), RejoinState::InProgress);
        wait_for("the node has rejoined", || rejoin(&node.disk) == RejoinState::NotNeeded).await;
        nodes.push(node);
        write(&mut nodes, 3).await;
        wait_until_equal(&nodes).await;
    });
}

/// A member whose log is damaged can restart repeatedly on a full disk, and rejoins once space is
/// available.
///
/// Regression test: in seed 268767022 at dabf108, the node exited because the first segment of the
/// new log did not fit.
#[test]
fn a_damaged_member_starts_on_a_full_disk() {
    run(async {
        let net = MemoryNet::new();
        let (mut nodes, disk) = cluster_with_damaged_node(&net).await;
        write(&mut nodes, 40).await; // more than the small first segment holds
        let fill = |disk: &MemoryDisk| {
            disk.set_capacity(Some(disk.files().values().map(|bytes| bytes.len() as u64).sum()));
        };
        fill(&disk);
        let node = start(&net, 2, disk).await;
        wait_for("the node reports the full disk", || node.status.disk_full()).await;
        let disk = node.crash().await;
        fill(&disk);
        let node = start(&net, 2, disk).await;
        wait_for("the node reports the full disk again", || node.status.disk_full()).await;
        assert_eq!(
            (rejoin(&node.disk), quarantined_files(&node.disk)),
            (RejoinState::InProgress, 1)
        );
        node.disk.set_capacity(None);
        wait_for("the node has rejoined", || rejoin(&node.disk) == RejoinState::NotNeeded).await;
        nodes.push(node);
        write(&mut nodes, 3).await;
        wait_until_equal(&nodes).await;
    });
}

/// Regression test: after a crash, the node mistook the directory for a partly unpacked backup.
#[test]
fn quarantine_of_an_adopted_copy_survives_a_crash_at_any_point() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = Vec::new();
        for id in NODE_IDS {
            nodes.push(start(&net, id, MemoryDisk::default().with_creation_times(id.into())).await);
        }
        wait_for("all nodes are registered", || nodes.iter().all(RunningNode::is_registered)).await;
        write(&mut nodes, 20).await;
        let original = nodes.remove(1).crash().await;
        damage(&original);
        let mut config = config(2, &NODE_IDS);
        config.adopt_copy = true;
        for operation in 1.. {
            let copy = MemoryDisk::with_files(original.files()).with_creation_times(9);
            copy.fail_at(operation, InjectedFailure::Crash);
            let is_complete = driver::open(config.clone(), Arc::new(copy.clone())).await.is_ok();
            for keeps in [false, true] {
                let disk = copy.after_power_cut(|| keeps);
                let error = driver::open(config.clone(), Arc::new(disk.clone())).await.err();
                assert!(error.is_none(), "operation {operation}: {error:?}");
                assert_eq!(rejoin(&disk), RejoinState::InProgress);
            }
            if is_complete {
                break;
            }
        }
    });
}

/// A rejoining node ignores Raft messages until every voter has replied. No leader is elected if
/// two nodes have lost their logs, or if one has lost its log and another is down.
#[test]
fn rejoin_waits_for_all_voters() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three(&net).await;
        write(&mut nodes, 20).await;
        let mut disks = Vec::new();
        for node in nodes {
            disks.push(node.crash().await);
        }
        let [one, two, three] =
            <[MemoryDisk; 3]>::try_from(disks).expect("there should be three disks");
        damage(&two);
        damage(&three);
        let mut nodes = vec![start(&net, 1, one).await];
        for (id, disk) in [(2, two), (3, three)] {
            nodes.push(start(&net, id, disk).await);
        }
        wait_for("all nodes are connected", || {
            NODE_IDS[1..].iter().all(|id| nodes[0].status.is_connected(*id))
        })
        .await;
        wait_for("each damaged node reports that it waits for the other", || {
            let reports = |node: usize, peer: &str| nodes[node].status.wait_reason().contains(peer);
            reports(1, "node 3") && reports(2, "node 2")
        })
        .await;
        sleep(Duration::from_secs(30)).await; // simulated time: many election timeouts
        assert!(nodes.iter().all(|node| node.status.leader_id() == 0));
        assert!(nodes[1..].iter().all(|node| rejoin(&node.disk) == RejoinState::InProgress));
    });
}

/// In a two-node cluster, neither node can recover without the other's vote. A damaged node refuses
/// to start and changes nothing.
#[test]
fn damaged_member_of_two_refuses_to_start() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = Vec::new();
        for id in [1, 2] {
            let node = RunningNode::start(&net, config(id, &[1, 2]), MemoryDisk::default()).await;
            nodes.push(node.expect("open should succeed"));
        }
        wait_for("both nodes are registered", || nodes.iter().all(RunningNode::is_registered))
            .await;
        write(&mut nodes, 20).await;
        let disk = nodes.remove(1).crash().await;
        damage(&disk);
        let before = disk.files();
        let result = RunningNode::start(&net, config(2, &[1, 2]), disk.clone()).await;
        assert!(matches!(result, Err(OpenError::Store(storage::StoreError::Damaged { .. }))));
        assert_eq!(disk.files(), before);
    });
}

/// A new quarantine replaces the files of an earlier one.
#[test]
fn the_newest_damage_is_kept() {
    run(async {
        let net = MemoryNet::new();
        let (_nodes, disk) = cluster_with_damaged_node(&net).await;
        for (rejoin, before) in [(RejoinState::NotNeeded, "older"), (RejoinState::Required, "old")]
        {
            let disk = MemoryDisk::with_files(disk.files());
            let old = disk.create("damaged-log-0000000000000001");
            old.and_then(|mut file| file.write_at(before.as_bytes(), 0))
                .expect("write should succeed");
            let now = disk.files().remove("log-0000000000000001").expect("file should exist");
            let (mut store, recovered) = storage::open(Arc::new(disk.clone()), quarantine_config())
                .await
                .expect("open should succeed");
            assert_eq!(disk.files().get("damaged-log-0000000000000001"), Some(&now));
            // This also holds if the node itself detected that entries are missing.
            let meta = recovered.meta.expect("metadata should exist");
            store
                .save_meta(storage::NodeMeta { rejoin, ..meta })
                .await
                .expect("metadata should be saved");
            let now = disk.files().remove("log-0000000000000001").expect("file should exist");
            if rejoin == RejoinState::Required {
                storage::open(Arc::new(disk.clone()), quarantine_config())
                    .await
                    .expect("open should succeed");
                assert_eq!(disk.files().get("damaged-log-0000000000000001"), Some(&now));
            }
        }
    });
}

#[test]
fn copy_is_rejected_despite_pending_quarantine() {
    run(async {
        let net = MemoryNet::new();
        let (_nodes, disk) = cluster_with_damaged_node(&net).await;
        for rejoin in [RejoinState::Required, RejoinState::Quarantining] {
            let disk = MemoryDisk::with_files(disk.files()).with_creation_times(1);
            let (mut store, recovered) = storage::open(Arc::new(disk.clone()), quarantine_config())
                .await
                .expect("open should succeed");
            let meta = recovered.meta.expect("metadata should exist");
            store
                .save_meta(storage::NodeMeta { rejoin, ..meta })
                .await
                .expect("metadata should be saved");
            let copy = MemoryDisk::with_files(disk.files()).with_creation_times(2);
            let before = copy.files();
            let config = LogConfig { copies: CopyPolicy::Reject, ..quarantine_config() };
            let result = storage::open(Arc::new(copy.clone()), config).await.err();
            assert!(matches!(result, Some(storage::StoreError::Copied { .. })), "{rejoin:?}");
            assert_eq!(copy.files(), before);
        }
    });
}

/// Each node saves the voter set in its metadata, so that the set is available even if the log is
/// damaged. A node quarantines a damaged log only if there are at least three voters.
#[test]
fn voter_set_is_persisted() {
    run(async {
        let net = MemoryNet::new();
        for node in start_three(&net).await {
            let meta = storage::read_meta(&node.disk).expect("read should succeed");
            assert_eq!(meta.expect("metadata should exist").voter_set.voters, NODE_IDS);
        }
    });
}

#[test]
fn quarantine_resumes_after_crash() {
    run(async {
        let net = MemoryNet::new();
        let (mut nodes, disk) = cluster_with_damaged_node(&net).await;
        let mut operation = 0;
        let disk = loop {
            operation += 1;
            let interrupted = MemoryDisk::with_files(disk.files());
            interrupted.fail_at(operation, InjectedFailure::Crash);
            if driver::open(config(2, &NODE_IDS), Arc::new(interrupted.clone())).await.is_ok() {
                break interrupted;
            }
            let after = interrupted.after_power_cut(|| operation % 2 == 0);
            let opened = driver::open(config(2, &NODE_IDS), Arc::new(after.clone())).await;
            opened.expect("the next startup should succeed");
            assert_eq!(rejoin(&after), RejoinState::InProgress, "{operation}");
            assert!(quarantined_files(&after) > 0, "{operation}");
        };
        assert!(operation > 10, "only {operation} crash points");
        let disk = MemoryDisk::with_files(disk.files());
        let node = start(&net, 2, disk).await;
        wait_for("the node has rejoined", || rejoin(&node.disk) == RejoinState::NotNeeded).await;
        nodes.push(node);
        write(&mut nodes, 3).await;
        wait_until_equal(&nodes).await;
    });
}
