//! Mistakes in the flags of a first start: no node records a cluster, and the same ids and directories work once the flags are right.

use std::time::Duration;

use steadfast_replication::driver::ReplicationConfig;
use steadfast_replication::storage::memory::MemoryDisk;
use tokio::time::sleep;

use crate::authentication::{all_serve, stored, with_secret};
use crate::world::{MemoryNet, Running, THREE, run};

const RIGHT: &str = "--cluster 1=node-1:1,2=node-2:2,3=node-3:3";
/// A generated secret, and a configured one.
const SECRETS: [&str; 2] = ["", "configured"];

async fn start(net: &MemoryNet, config: ReplicationConfig, disk: MemoryDisk) -> Running {
    Running::start(net, config, disk).await.expect("it opens")
}

/// Starts three nodes, node `id` with `wrong`, whose list is printed as `printed`. Then corrects it.
async fn corrects(id: u64, wrong: ReplicationConfig, printed: &str, secret: &str) {
    let net = MemoryNet::new();
    let mut nodes = Vec::new();
    for other in THREE.into_iter().filter(|other| *other != id) {
        nodes.push(start(&net, with_secret(other, &THREE, secret), MemoryDisk::default()).await);
    }
    nodes.push(start(&net, wrong, MemoryDisk::default()).await);
    sleep(Duration::from_secs(20)).await;
    for node in &nodes {
        let (meta, waiting) = (stored(node), node.status.waiting());
        assert!(meta.formation.is_empty() && meta.secret.is_empty(), "{printed}: {meta:?}");
        let shows =
            |list: &str| [", ", ". "].iter().any(|end| waiting.contains(&format!("{list}{end}")));
        assert!(shows(RIGHT) && shows(printed), "{printed}: {waiting}");
    }
    let disk = nodes.remove(2).stop().await;
    nodes.push(start(&net, with_secret(id, &THREE, secret), disk).await);
    all_serve(&nodes).await;
}

#[test]
fn a_wrong_list_uses_up_no_id() {
    for secret in SECRETS {
        let mut wrong_port = with_secret(1, &THREE, secret);
        wrong_port.members[2].port = 9;
        let mut wrong_own_port = with_secret(3, &THREE, secret);
        wrong_own_port.members[2].port = 9;
        for (wrong, printed) in [
            (with_secret(1, &[1], secret), "--cluster 1=node-1:1"),
            (with_secret(1, &[1, 2], secret), "--cluster 1=node-1:1,2=node-2:2"),
            (with_secret(3, &[2, 3], secret), "--cluster 2=node-2:2,3=node-3:3"),
            (with_secret(2, &[1, 2, 3, 4], secret), "3=node-3:3,4=node-4:4"),
            (wrong_port, "3=node-3:9"),
            (wrong_own_port, "3=node-3:9"),
        ] {
            run(corrects(wrong.node_id, wrong, printed, secret));
        }
    }
}

/// The order of a list does not matter, and addresses may differ if they all lead to the right nodes.
#[test]
fn lists_that_name_the_same_nodes_differently_form_a_cluster() {
    for secret in SECRETS {
        run(async {
            let net = MemoryNet::new();
            let mut nodes = Vec::new();
            for id in THREE {
                let mut config = with_secret(id, &THREE, secret);
                "0.0.0.0".clone_into(&mut config.members[id as usize - 1].host);
                config.members.rotate_left(id as usize);
                nodes.push(start(&net, config, MemoryDisk::default()).await);
            }
            all_serve(&nodes).await;
        });
    }
}

/// A directory is tied to its node id only once the node belongs to a cluster.
#[test]
fn a_wrong_node_id_can_be_corrected() {
    run(async {
        let net = MemoryNet::new();
        let mut disk = start(&net, with_secret(2, &THREE, ""), MemoryDisk::default().drawing(77))
            .await
            .stop()
            .await;
        let mut nodes = Vec::new();
        for id in THREE {
            nodes.push(start(&net, with_secret(id, &THREE, ""), std::mem::take(&mut disk)).await);
        }
        all_serve(&nodes).await;
    });
}
