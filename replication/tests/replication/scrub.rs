//! Tests of the disk scrub, which rereads files while the node runs and rewrites corrupted data
//! from memory.

use std::time::Duration;

use steadfast_replication::ports::Disk as _;
use steadfast_replication::storage::memory::MemoryDisk;
use tokio::time::sleep;

use crate::harness::{MemoryNet, NODE_IDS, RunningNode, config, run, start_three, wait_for};

const SCRUB_INTERVAL: Duration = Duration::from_secs(5);

/// Starts a single node whose segments hold a few entries each.
async fn start(disk: MemoryDisk) -> RunningNode {
    let mut node_config = config(1, &[]);
    node_config.log.segment_bytes = 4096;
    node_config.log.scrub_interval = SCRUB_INTERVAL;
    RunningNode::start(&MemoryNet::new(), node_config, disk).await.expect("open should succeed")
}

async fn write(node: &mut RunningNode, proposals: usize) {
    for _ in 0..proposals {
        node.submit(300);
        wait_for("the proposal is applied", || node.has_applied_all()).await;
    }
}

fn names(node: &RunningNode, kind: &str) -> Vec<String> {
    let mut names = node.disk.list().expect("directory should be readable");
    names.retain(|name| name.starts_with(kind) && !name.contains(".part"));
    names.sort();
    names
}

/// Flips a bit in the middle of a file's data, in the zero padding before a sector-aligned record,
/// or in the zeroes at the end.
async fn corrupt(node: &RunningNode, name: &str, site: CorruptionSite) {
    let mut file = node.disk.open(name).expect("file should exist");
    let mut bytes = vec![0; file.len().expect("file length should be readable") as usize];
    file.read_at(&mut bytes, 0).expect("read should succeed");
    let used = bytes.iter().rposition(|byte| *byte != 0).expect("file should hold data");
    let sealed = || (512..used).step_by(512).find(|at| bytes[at - 1] == 0 && bytes[*at] != 0);
    let at = match site {
        CorruptionSite::Middle => used / 2,
        CorruptionSite::Gap => sealed().expect("a record should start at a sector boundary") - 1,
        CorruptionSite::End => bytes.len() - 1,
    };
    file.write_at(&[bytes[at] ^ 4], at as u64).expect("write should succeed");
    file.sync().await.expect("sync should succeed");
}

#[derive(Clone, Copy)]
enum CorruptionSite {
    Middle,
    Gap,
    End,
}

async fn snapshot(node: &mut RunningNode) {
    let before = node.status.snapshot_index();
    node.send(steadfast_replication::api::DriverRequest::Save);
    wait_for("the snapshot is saved", || node.status.snapshot_index() > before).await;
}

/// The scrub finds and repairs corruption in each kind of file. The next startup finds an intact
/// directory with all data, even if little has been written since the corruption.
#[test]
fn corrupted_files_are_rewritten() {
    run(async {
        for (kind, site) in [
            ("log-", CorruptionSite::Middle),
            ("log-", CorruptionSite::Gap),
            ("log-", CorruptionSite::End),
            ("snapshot-", CorruptionSite::Middle),
            ("meta", CorruptionSite::Middle),
        ] {
            let mut node = start(MemoryDisk::default()).await;
            wait_for("the node is registered", || node.is_registered()).await;
            write(&mut node, 40).await;
            snapshot(&mut node).await;
            write(&mut node, 40).await;
            snapshot(&mut node).await;
            for _ in 0..20 {
                write(&mut node, 2).await;
                sleep(Duration::from_millis(300)).await; // simulated time: lets the log be sealed
            }
            let all = names(&node, kind);
            let name = if kind == "log-" { &all[all.len() / 2] } else { &all[all.len() - 1] };
            corrupt(&node, name, site).await;
            let corrupted = node.disk.files().remove(name);
            let rounds = node.status.disk_scrub_rounds();
            wait_for("a full scrub round has finished", || {
                node.status.disk_scrub_rounds() > rounds + 1
            })
            .await;
            sleep(Duration::from_secs(1)).await; // simulated time: lets the snapshot be written
            let kept = node.machine();
            let disk = node.crash().await;
            assert_ne!(disk.files().remove(name), corrupted, "{name} was not rewritten");
            let again = start(disk).await;
            wait_for("all data is recovered", || again.machine().applied == kept.applied).await;
        }
    });
}

/// The leader's snapshot file is corrupted, and every stream breaks partway through the transfer,
/// so only the follower's final checksum reveals the corruption. The leader then verifies its file
/// and takes a new snapshot.
#[test]
fn corrupted_snapshot_is_not_resent_forever() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = start_three(&net).await;
        wait_for("a leader is elected", || nodes.iter().any(RunningNode::is_leader)).await;
        let follower =
            nodes.iter().position(|node| !node.is_leader()).expect("there should be a follower");
        let lagging = nodes.remove(follower);
        let (id, disk) = (lagging.id, lagging.stop().await);
        sleep(SCRUB_INTERVAL).await; // the log is retained for a member that was connected recently
        for _ in 0..20 {
            (0..8).for_each(|_| nodes.iter_mut().for_each(|node| node.submit(4000)));
            wait_for("all proposals are applied", || {
                nodes.iter().all(RunningNode::has_applied_all)
            })
            .await;
        }
        for node in &mut nodes {
            for _ in 0..2 {
                node.submit(10);
                wait_for("the proposal is applied", || node.has_applied_all()).await;
                snapshot(node).await; // the second snapshot compacts the log up to the first
            }
            let name = names(node, "snapshot-").pop().expect("file should exist");
            corrupt(node, &name, CorruptionSite::Middle).await;
        }
        net.break_after(Some(400_000));
        let index_before = nodes.iter().map(|node| node.status.snapshot_index()).max();
        nodes.push(
            RunningNode::start(&net, config(id, &NODE_IDS), disk)
                .await
                .expect("open should succeed"),
        );
        wait_for("the follower has caught up", || nodes.iter().all(RunningNode::is_registered))
            .await;
        assert_eq!(
            nodes[2].observed.borrow().restores,
            1,
            "the follower should restore one snapshot"
        );
        assert!(nodes.iter().map(|node| node.status.snapshot_index()).max() > index_before);
    });
}

/// The scrub reports no false positives while segments and snapshots are being created and deleted.
#[test]
fn intact_files_are_not_rewritten() {
    run(async {
        let mut node = start(MemoryDisk::default()).await;
        wait_for("the node is registered", || node.is_registered()).await;
        for _ in 0..20 {
            write(&mut node, 10).await;
            snapshot(&mut node).await;
            sleep(SCRUB_INTERVAL / 2).await; // simulated time
        }
        assert!(node.status.disk_scrub_rounds() >= 5);
        for _ in 0..20 {
            write(&mut node, 3).await;
            sleep(Duration::from_millis(300)).await; // simulated time: lets the log be sealed
        }
        let index = node.status.snapshot_index();
        sleep(SCRUB_INTERVAL * 3).await; // simulated time: no snapshot is requested
        assert_eq!(node.status.snapshot_index(), index);
    });
}

/// A disk that stays full does not cause busy retries, and repairs wait for free space.
#[test]
fn scrub_continues_on_full_disk() {
    run(async {
        let mut node = start(MemoryDisk::default()).await;
        wait_for("the node is registered", || node.is_registered()).await;
        node.disk.set_free_bytes(Some(0));
        for _ in 0..20 {
            node.submit(300);
            sleep(Duration::from_millis(100)).await; // simulated time
        }
        assert!(!node.has_applied_all(), "some proposals should not fit");
        let (rounds, operations) = (node.status.disk_scrub_rounds(), node.disk.operations());
        sleep(SCRUB_INTERVAL * 4).await; // simulated time
        assert!(node.status.disk_scrub_rounds() > rounds + 1);
        assert!(node.disk.operations() < operations + 500, "retries should be infrequent");
        node.disk.set_free_bytes(None);
        wait_for("all proposals are applied", || node.has_applied_all()).await;
    });
}
