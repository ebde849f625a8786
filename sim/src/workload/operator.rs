//! A simulated operator that makes membership changes one at a time, as `steadfast cluster` does.
//! It retries each request until the leader reports the new membership.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::entry::SEMANTICS_LEVEL;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{sleep, timeout};

use super::SharedClientState;
use crate::client::read_reply;
use crate::history::value::{Argv, Value, argv, encode_command};
use crate::plan::PlannedMemberChange;
use crate::ports::net::{ClientStream, PEER_PORT};

/// Long enough for any reply that does not wait for replication.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(150);

/// Makes each requested change in turn, retrying for as long as necessary.
pub(super) async fn run(
    mut changes: UnboundedReceiver<PlannedMemberChange>,
    nodes: u64,
    shared: Rc<RefCell<SharedClientState>>,
) {
    while let Some(change) = changes.recv().await {
        while !try_change(change, nodes).await {
            sleep(RETRY_INTERVAL).await;
        }
        let mut shared = shared.borrow_mut();
        shared.membership_changes += 1;
        shared.removals_after_heal +=
            usize::from(shared.healed && change.added_and_removed().1.is_some());
    }
}

async fn try_change(change: PlannedMemberChange, nodes: u64) -> bool {
    for node in 1..=nodes {
        if try_change_on_node(change, node).await {
            return true;
        }
    }
    false
}

/// Returns whether `node` is the leader and reports the change as complete. If `node` is the leader
/// and the change is incomplete, sends the next command of the change.
async fn try_change_on_node(change: PlannedMemberChange, node: u64) -> bool {
    let Some(Value::Bulk(info)) = query(node, &argv([b"INFO", b"raft"])).await else {
        return false;
    };
    let info = String::from_utf8_lossy(&info).into_owned();
    if !info.contains("raft_role:leader") {
        return false;
    }
    if change == PlannedMemberChange::FinalizeUpgrade {
        query(node, &argv([b"RAFT", b"FINALIZE"])).await;
        return info.contains(&format!("raft_semantics_level:{}\r", SEMANTICS_LEVEL + 1));
    }
    let is_voter = |id: u64| {
        let line = info.lines().find_map(|line| line.strip_prefix(&format!("raft_member_{id}:")));
        line.is_some_and(|fields| fields.contains("votes=yes"))
    };
    let is_listed = |id: u64| info.contains(&format!("raft_member_{id}:"));
    let (added, removed) = change.added_and_removed();
    let is_learner = matches!(change, PlannedMemberChange::AddLearner(_));
    let is_added = |id| if is_learner { is_listed(id) } else { is_voter(id) };
    if added.is_none_or(is_added) && !removed.is_some_and(is_listed) {
        return true;
    }
    let args = match (added, removed) {
        (Some(new), _) if !is_listed(new) => {
            let (id, address) = (new.to_string(), format!("n{new}:{PEER_PORT}"));
            let mut command = argv([b"RAFT", b"ADD", id.as_bytes(), address.as_bytes()]);
            if let Some(old) = removed.filter(|old| is_listed(*old)) {
                command.extend([b"REPLACES".to_vec(), old.to_string().into_bytes()]);
            }
            command.extend(is_learner.then(|| b"LEARNER".to_vec()));
            command
        }
        (Some(new), _) if !is_voter(new) => return false, // the new member is still catching up
        (_, Some(old)) if old == node => argv([b"RAFT", b"STEPDOWN"]),
        (_, Some(old)) => argv([b"RAFT", b"REMOVE", old.to_string().as_bytes()]),
        (_, None) => return false,
    };
    query(node, &args).await;
    false
}

/// Sends one command to a node on a new connection, and returns the reply, if any.
pub(crate) async fn query(node: u64, args: &Argv) -> Option<Value> {
    let mut request = Vec::new();
    encode_command(&mut request, args);
    let exchange = async {
        let mut stream = ClientStream::connect(node).await?;
        stream.write_all(&request).await?;
        read_reply(&mut stream, &mut Vec::new(), false).await
    };
    timeout(REPLY_TIMEOUT, exchange).await.ok()?.ok()
}
