//! Tests of wrong flags at first startup. No node stores a bootstrap record, so the same ids and
//! directories can be reused once the flags are corrected.

use std::time::Duration;

use steadfast_replication::driver::ReplicationConfig;
use steadfast_replication::storage::memory::MemoryDisk;
use tokio::time::sleep;

use crate::authentication::{stored_meta, wait_until_serving, with_secret};
use crate::harness::{MemoryNet, NODE_IDS, RunningNode, run};

const CORRECT_FLAG: &str = "--cluster 1=node-1:1,2=node-2:2,3=node-3:3";
/// The secrets to test with. The empty string makes the cluster generate its own.
const SECRETS: [&str; 2] = ["", "configured"];

async fn start(net: &MemoryNet, config: ReplicationConfig, disk: MemoryDisk) -> RunningNode {
    RunningNode::start(net, config, disk).await.expect("open should succeed")
}

/// Starts three nodes, using the config `wrong` for node `id`. Checks that every node reports the
/// wrong member list as `printed`, and that the cluster forms once the config is corrected.
async fn check_wrong_list_can_be_corrected(
    id: u64,
    wrong: ReplicationConfig,
    printed: &str,
    secret: &str,
) {
    let net = MemoryNet::new();
    let mut nodes = Vec::new();
    for other in NODE_IDS.into_iter().filter(|other| *other != id) {
        nodes.push(start(&net, with_secret(other, &NODE_IDS, secret), MemoryDisk::default()).await);
    }
    nodes.push(start(&net, wrong, MemoryDisk::default()).await);
    sleep(Duration::from_secs(20)).await;
    for node in &nodes {
        let (meta, waiting) = (stored_meta(node), node.status.wait_reason());
        assert!(meta.formation.is_empty() && meta.secret.is_empty(), "{printed}: {meta:?}");
        let shows =
            |list: &str| [", ", ". "].iter().any(|end| waiting.contains(&format!("{list}{end}")));
        assert!(shows(CORRECT_FLAG) && shows(printed), "{printed}: {waiting}");
    }
    let disk = nodes.remove(2).stop().await;
    nodes.push(start(&net, with_secret(id, &NODE_IDS, secret), disk).await);
    wait_until_serving(&nodes).await;
}

#[test]
fn wrong_member_list_can_be_corrected() {
    for secret in SECRETS {
        let mut wrong_port = with_secret(1, &NODE_IDS, secret);
        wrong_port.members[2].port = 9;
        let mut wrong_own_port = with_secret(3, &NODE_IDS, secret);
        wrong_own_port.members[2].port = 9;
        for (wrong, printed) in [
            (with_secret(1, &[1], secret), "--cluster 1=node-1:1"),
            (with_secret(1, &[1, 2], secret), "--cluster 1=node-1:1,2=node-2:2"),
            (with_secret(3, &[2, 3], secret), "--cluster 2=node-2:2,3=node-3:3"),
            (with_secret(2, &[1, 2, 3, 4], secret), "3=node-3:3,4=node-4:4"),
            (wrong_port, "3=node-3:9"),
            (wrong_own_port, "3=node-3:9"),
        ] {
            run(check_wrong_list_can_be_corrected(wrong.node.node_id, wrong, printed, secret));
        }
    }
}

/// The order of the member list does not matter, and nodes may list different addresses as long as
/// they reach the right peers.
#[test]
fn lists_that_name_the_same_nodes_differently_form_a_cluster() {
    for secret in SECRETS {
        run(async {
            let net = MemoryNet::new();
            let mut nodes = Vec::new();
            for id in NODE_IDS {
                let mut config = with_secret(id, &NODE_IDS, secret);
                "0.0.0.0".clone_into(&mut config.members[id as usize - 1].host);
                config.members.rotate_left(id as usize);
                nodes.push(start(&net, config, MemoryDisk::default()).await);
            }
            wait_until_serving(&nodes).await;
        });
    }
}

/// A directory is tied to its node id only once the node belongs to a cluster.
#[test]
fn a_wrong_node_id_can_be_corrected() {
    run(async {
        let net = MemoryNet::new();
        let mut disk =
            start(&net, with_secret(2, &NODE_IDS, ""), MemoryDisk::default().with_storage_id(77))
                .await
                .stop()
                .await;
        let mut nodes = Vec::new();
        for id in NODE_IDS {
            nodes
                .push(start(&net, with_secret(id, &NODE_IDS, ""), std::mem::take(&mut disk)).await);
        }
        wait_until_serving(&nodes).await;
    });
}
