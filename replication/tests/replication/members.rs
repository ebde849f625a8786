//! Tests of membership changes. Most use complete nodes on an in-memory network; those that need
//! exact timing use a `Node` without I/O.

use std::time::Duration;

use raft::eraftpb::MessageType;
use steadfast_replication::api::{DriverRequest, MembershipChange};
use steadfast_replication::driver::ReplicationConfig;
use steadfast_replication::membership::{
    LearnerGoal, Member, MemberChange, MemberEntry, MemberList, Membership,
};
use steadfast_replication::node::io::{Input, Output};
use steadfast_replication::node::{InitialState, Node};
use steadfast_replication::ports::Disk as _;
use steadfast_replication::storage::memory::MemoryDisk;
use steadfast_replication::storage::{self};
use steadfast_replication::types::HardState;
use steadfast_replication::wire::RaftMessage;

use crate::harness::{
    MemoryNet, NODE_IDS, RunningNode, config, node_config, run, start_three, wait_for,
};

fn member_for(id: u64) -> Member {
    Member { id, host: format!("node-{id}"), port: id as u16 }
}

async fn start_initial_member(net: &MemoryNet, disk: MemoryDisk) -> RunningNode {
    RunningNode::start(net, config(1, &[1]), disk).await.expect("open should succeed")
}

pub(crate) async fn start_joining(net: &MemoryNet, id: u64) -> RunningNode {
    let mut joins = config(id, &[id]);
    joins.joins = true;
    RunningNode::start(net, joins, MemoryDisk::default()).await.expect("open should succeed")
}

pub(crate) fn is_voter(node: &RunningNode, id: u64) -> bool {
    node.status.members().iter().any(|member| member.id == id && member.is_voter)
}

pub(crate) fn is_listed(node: &RunningNode, id: u64) -> bool {
    node.status.members().iter().any(|member| member.id == id)
}

pub(crate) fn add(leader: &RunningNode, new: u64, goal: LearnerGoal) {
    let member = member_for(new);
    leader.send(DriverRequest::Change {
        ticket: new,
        change: MembershipChange::Add { member, goal, required_bytes: 0 },
    });
}

/// Returns the error that the node exited with, if any.
fn exit_error(node: &RunningNode) -> Option<String> {
    node.observed.borrow().exit_result.clone().and_then(Result::err)
}

/// A single node adds other nodes, which catch up and become voters. Then one node is replaced. The
/// replaced node is notified of its removal and stops.
#[test]
fn a_cluster_grows_and_changes() {
    run(async {
        let net = MemoryNet::new();
        let mut one = start_initial_member(&net, MemoryDisk::default()).await;
        wait_for("the node is registered", || one.is_registered()).await;
        assert!(one.status.sole_voter());
        for _ in 0..20 {
            one.submit(10);
        }
        wait_for("all proposals are applied", || one.has_applied_all()).await;
        let two = start_joining(&net, 2).await;
        wait_for("node 2 waits to be added", || two.status.wait_reason().contains("cluster add 2"))
            .await;
        add(&one, 2, LearnerGoal::Voter);
        wait_for("node 2 is a voter", || is_voter(&one, 2) && is_voter(&two, 2)).await;
        assert!(!one.status.sole_voter());
        let three = start_joining(&net, 3).await;
        add(&one, 3, LearnerGoal::Learner);
        wait_for("node 3 is a learner", || is_listed(&one, 3) && three.is_registered()).await;
        assert!(!is_voter(&one, 3), "a learner should not be promoted without a request");
        one.send(DriverRequest::Change { ticket: 1, change: MembershipChange::Promote { id: 3 } });
        wait_for("node 3 is a voter", || is_voter(&one, 3)).await;
        let four = start_joining(&net, 4).await;
        add(&one, 4, LearnerGoal::Replacement(3));
        wait_for("node 4 has replaced node 3", || is_voter(&one, 4) && !is_listed(&one, 3)).await;
        wait_for("node 3 stops", || exit_error(&three).is_some()).await;
        assert!(
            exit_error(&three).is_some_and(|text| text.contains("was removed from its cluster"))
        );
        for _ in 0..20 {
            one.submit(10);
        }
        wait_for("all nodes have the same state", || {
            one.has_applied_all()
                && one.machine() == two.machine()
                && one.machine() == four.machine()
        })
        .await;
        add(&one, 3, LearnerGoal::Voter);
        let other = start_joining(&net, 3).await;
        wait_for("the change is rejected", || {
            let rejections = one.status.rejected_changes();
            rejections.iter().any(|(ticket, reason)| *ticket == 3 && reason.contains("never used"))
        })
        .await;
        assert!(!is_listed(&one, 3) && !other.is_registered());
    });
}

/// A learner never campaigns, but it still detects that its leader is gone, so that it does not
/// direct clients to a dead node.
#[test]
fn learner_detects_dead_leader() {
    run(async {
        let net = MemoryNet::new();
        let one = start_initial_member(&net, MemoryDisk::default()).await;
        wait_for("the node is registered", || one.is_registered()).await;
        let two = start_joining(&net, 2).await;
        wait_for("the node waits to be added", || !two.status.wait_reason().is_empty()).await;
        add(&one, 2, LearnerGoal::Learner);
        wait_for("the learner follows node 1", || {
            two.is_registered() && two.status.leader_id() == 1
        })
        .await;
        drop(one.stop().await);
        wait_for("the learner has no leader", || two.status.leader_id() == 0).await;
        assert_eq!(two.status.last_leader_id(), 1);
    });
}

/// A node is removed while it is partitioned, and knows only one of the two voters that can confirm
/// the removal. That voter gives it the address of the other voter.
#[test]
fn removed_node_queries_unknown_voters() {
    run(async {
        let net = MemoryNet::new();
        let one = start_initial_member(&net, MemoryDisk::default()).await;
        wait_for("the node is registered", || one.is_registered()).await;
        let (two, three) = (start_joining(&net, 2).await, start_joining(&net, 3).await);
        for (id, node) in [(2, &two), (3, &three)] {
            wait_for("the node waits to be added", || !node.status.wait_reason().is_empty()).await;
            add(&one, id, LearnerGoal::Voter);
            wait_for("the node is a voter", || is_voter(&one, id) && is_voter(node, id)).await;
        }
        for other in [1, 2, 4] {
            net.cut(3, other);
        }
        let four = start_joining(&net, 4).await;
        add(&one, 4, LearnerGoal::Replacement(2));
        wait_for("node 4 has replaced node 2", || is_voter(&four, 4) && exit_error(&two).is_some())
            .await;
        one.send(DriverRequest::Change { ticket: 3, change: MembershipChange::Remove { id: 3 } });
        wait_for("node 3 is removed", || !is_listed(&one, 3) && !is_listed(&four, 3)).await;
        assert!(
            exit_error(&three).is_none() && !is_listed(&three, 4),
            "node 3 should be unaware of the changes"
        );
        net.heal();
        wait_for("node 3 stops", || exit_error(&three).is_some()).await;
        assert!(
            exit_error(&three).is_some_and(|text| text.contains("was removed from its cluster"))
        );
    });
}

/// The initial member loses its disk after the cluster has grown, and its flags still list only
/// itself. It waits for incoming connections before bootstrapping, discovers the existing cluster,
/// and does not create a second one.
#[test]
fn wiped_initial_member_does_not_bootstrap_again() {
    run(async {
        let net = MemoryNet::new();
        let (one, two) = grow_to_two_voters(&net, MemoryDisk::default()).await;
        drop(one.stop().await);
        let one = start_initial_member(&net, MemoryDisk::default().with_storage_id(77)).await;
        wait_for("the node discovers the cluster", || {
            one.status.wait_reason().contains("with another disk")
        })
        .await;
        assert!(!one.is_leader() && is_voter(&two, 1));
    });
}

/// The initial member restarts from a copy of its disk that was made before the cluster grew. It
/// acts as leader until a peer contacts it. It then stops and fences its directory, which can only
/// be reopened with `--adopt-copy`.
#[test]
fn old_copy_of_initial_member_stops_when_contacted() {
    run(async {
        let net = MemoryNet::new();
        let disk = MemoryDisk::default();
        let mut one = start_initial_member(&net, disk.clone()).await;
        wait_for("the node is registered", || one.is_registered()).await;
        one.submit(10);
        wait_for("all proposals are applied", || one.has_applied_all()).await;
        drop(one.stop().await);
        let copy = MemoryDisk::with_files(disk.files());
        let (one, _two) = grow_to_two_voters(&net, disk).await;
        drop(one.stop().await);
        let one = start_initial_member(&net, copy).await;
        wait_for("the node stops", || exit_error(&one).is_some()).await;
        assert!(
            exit_error(&one)
                .is_some_and(|text| text.contains("served separately from that cluster"))
        );
        let copy = one.crash().await;
        let again = RunningNode::start(&net, config(1, &[1]), copy.clone()).await;
        let message = again.err().expect("the directory should be fenced").to_string();
        assert!(message.contains("--adopt-copy"), "{message}");
        net.cut(1, 2);
        let adopting = ReplicationConfig { adopt_copy: true, ..config(1, &[1]) };
        let one =
            RunningNode::start(&net, adopting, copy).await.expect("the copy should be adopted");
        wait_for("the node is the leader", || one.is_leader()).await;
    });
}

/// Starts node 1 as a single node and adds node 2 as a voter.
async fn grow_to_two_voters(net: &MemoryNet, disk: MemoryDisk) -> (RunningNode, RunningNode) {
    let one = start_initial_member(net, disk).await;
    wait_for("the node is registered", || one.is_registered()).await;
    let two = start_joining(net, 2).await;
    wait_for("node 2 waits to be added", || !two.status.wait_reason().is_empty()).await;
    add(&one, 2, LearnerGoal::Voter);
    wait_for("both nodes are voters", || {
        is_voter(&one, 2) && is_voter(&two, 2) && is_voter(&two, 1)
    })
    .await;
    (one, two)
}

/// The voter set is saved in the node metadata, even if the disk is full at first.
#[test]
fn voter_set_is_persisted_once_disk_has_space() {
    run(async {
        let net = MemoryNet::new();
        let nodes = start_three(&net).await;
        let stored_voters = |node: &RunningNode| {
            let meta = storage::read_meta(&node.disk).expect("read should succeed");
            meta.expect("metadata should exist").voter_set.voters
        };
        let leader = nodes.iter().find(|node| node.is_leader()).expect("there should be a leader");
        let full = nodes.iter().find(|node| !node.is_leader()).expect("there should be a follower");
        full.disk.remove("reserve").expect("file should exist");
        full.disk.set_free_bytes(Some(0));
        let four = start_joining(&net, 4).await;
        wait_for("node 4 waits to be added", || !four.status.wait_reason().is_empty()).await;
        add(leader, 4, LearnerGoal::Voter);
        wait_for("node 4 is a voter", || {
            is_voter(full, 4) && stored_voters(leader) == [1, 2, 3, 4]
        })
        .await;
        assert_eq!(stored_voters(full), NODE_IDS);
        full.disk.set_free_bytes(None);
        wait_for("the voter set is saved", || stored_voters(full) == [1, 2, 3, 4]).await;
    });
}

/// Two nodes, including the leader, are replaced concurrently while the third is down.
#[test]
fn two_nodes_are_replaced_at_once() {
    run(async {
        let net = MemoryNet::new();
        let mut nodes = Vec::new();
        for id in 1..=3 {
            let node =
                RunningNode::start(&net, config(id, &[1, 2, 3]), MemoryDisk::default()).await;
            nodes.push(node.expect("open should succeed"));
        }
        wait_for("a leader is elected", || nodes.iter().any(RunningNode::is_leader)).await;
        let at = nodes.iter().position(RunningNode::is_leader).expect("there should be a leader");
        wait_for("the node is registered", || nodes[at].is_registered()).await;
        let leader = nodes.remove(at);
        let other = nodes.remove(0);
        let mut stopped = Vec::new();
        for (new, old) in [(4, leader.id), (5, other.id)] {
            let node = start_joining(&net, new).await;
            add(&leader, new, LearnerGoal::Replacement(old));
            wait_for("the node is listed", || is_listed(&leader, new)).await;
            assert!(!is_voter(&leader, new), "the node has not caught up yet");
            stopped.push((new, node.crash().await));
        }
        // only the two outgoing nodes can be leader until they are replaced
        drop(nodes.remove(0).crash().await);
        let term = leader.status.term();
        let mut restarted = Vec::new();
        for (id, disk) in stopped {
            let mut joins = config(id, &[id]);
            joins.joins = true;
            restarted
                .push(RunningNode::start(&net, joins, disk).await.expect("open should succeed"));
        }
        let four = restarted.remove(0);
        wait_for("both nodes are replaced", || {
            is_voter(&four, 4)
                && is_voter(&four, 5)
                && !is_listed(&four, leader.id)
                && !is_listed(&four, other.id)
        })
        .await;
        assert!(four.status.term() < term + 5, "leadership changed too often");
        for removed in [&leader, &other] {
            wait_for("the removed node stops", || exit_error(removed).is_some()).await;
        }
    });
}

fn node(membership: Membership) -> Node {
    let (hard_state, entries) = (HardState::default(), Vec::new());
    let start =
        InitialState { incarnation: 1, hard_state, membership, entries, ..InitialState::default() };
    Node::new(node_config(1), start).expect("node should start")
}

/// Returns the response of an idle peer to a message.
fn response_to(request: &RaftMessage) -> Option<RaftMessage> {
    use MessageType as Kind;
    let is = |kind: Kind| request.msg_type == kind as i32;
    let kind = match () {
        () if is(Kind::MsgRequestPreVote) => Kind::MsgRequestPreVoteResponse,
        () if is(Kind::MsgRequestVote) => Kind::MsgRequestVoteResponse,
        () if is(Kind::MsgAppend) => Kind::MsgAppendResponse,
        () if is(Kind::MsgHeartbeat) => Kind::MsgHeartbeatResponse,
        () => return None,
    };
    Some(RaftMessage {
        msg_type: kind as i32,
        to: request.from,
        from: request.to,
        term: request.term,
        index: request.index + request.entries.len() as u64,
        context: request.context.clone(),
        ..RaftMessage::default()
    })
}

/// A membership change is published only once its commit is durable. Otherwise a node could restart
/// with the old membership and depend on members that have been removed.
///
/// Regression test: in a cluster that shrank from two nodes to one, the remaining node restarted
/// and waited forever for the removed node's vote.
#[test]
fn membership_change_is_published_only_when_durable() {
    let mut node = node(Membership::with_voters(&[1]));
    let now = Duration::from_secs(1);
    let mut held = Vec::new();
    let mut requested = false;
    for step in 0..200_u32 {
        let now = now + Duration::from_millis(10) * step;
        node.step(now, 0, Input::Tick);
        if step == 50 {
            let info = MemberEntry {
                storage_id: 2,
                host: "two".to_owned(),
                port: 2,
                goal: LearnerGoal::Learner,
                first_run: 0,
            };
            node.step(now, 0, Input::PeerLevel { peer: 2, incarnation: 1, level: 1 });
            node.step(
                now,
                0,
                Input::Change { ticket: 1, change: MemberChange::Add { id: 2, info } },
            );
            requested = true;
        }
        node.flush(now, 0);
        while let Some(output) = node.poll() {
            match output {
                Output::Persist { number, must_sync, hard_state, .. } => {
                    let is_known =
                        hard_state.is_some_and(|state| state.commit >= node.raft().commit_index());
                    assert!(
                        !must_sync || is_known,
                        "a synced write should include the commit index"
                    );
                    held.push((number, must_sync));
                }
                Output::Apply { entries } => {
                    let index = entries.last().expect("entries should not be empty").index;
                    node.step(
                        now,
                        0,
                        Input::Applied { index, applied_sequence: 0, registered: true },
                    );
                }
                _ => {}
            }
        }
        // Hold back the write that makes the commit durable.
        while held.first().is_some_and(|(_, must_sync)| !must_sync) {
            let (number, _) = held.remove(0);
            node.step(now, 0, Input::Persisted { number });
        }
    }
    assert!(
        requested && node.raft().membership().learners == [2],
        "the change should be committed"
    );
    assert_eq!(
        node.durable_membership().learners,
        Vec::<u64>::new(),
        "the change should not be published yet"
    );
    let (number, must_sync) = held.first().copied().expect("the commit should be pending");
    assert!(must_sync);
    node.step(now, 0, Input::Persisted { number });
    assert_eq!(node.durable_membership().learners, [2]);
    assert!(node.durable_membership().member_list.get(2).is_some_and(|two| two.port == 2));
}

/// A leader that is being replaced makes all other changes first, and does not transfer leadership
/// to another outgoing node. Regression test: two outgoing nodes transferred leadership to each
/// other forever, and neither was replaced.
#[test]
fn outgoing_leader_transfers_leadership_last() {
    let listed = |id: u64, goal| {
        (id, MemberEntry { storage_id: u128::from(id), goal, ..MemberEntry::default() })
    };
    let updates = vec![
        listed(1, LearnerGoal::Voter),
        listed(2, LearnerGoal::Voter),
        listed(3, LearnerGoal::Voter),
        listed(4, LearnerGoal::Replacement(1)),
        listed(5, LearnerGoal::Replacement(2)),
    ];
    let member_list = MemberList::default().with_change(0, updates, &[1, 2, 3, 4, 5]);
    let voters = Membership::with_voters(&[1, 2, 3]);
    let mut node = node(Membership { learners: vec![4, 5], member_list, ..voters });
    let mut now = Duration::ZERO;
    for _ in 0..200 {
        now += Duration::from_millis(30);
        node.step(now, 0, Input::Tick);
        node.flush(now, 0);
        while let Some(output) = node.poll() {
            match output {
                Output::Persist { number, .. } => node.step(now, 0, Input::Persisted { number }),
                Output::Apply { entries } => {
                    let index = entries.last().expect("entries should not be empty").index;
                    node.step(
                        now,
                        0,
                        Input::Applied { index, applied_sequence: 0, registered: true },
                    );
                }
                Output::Send { message, .. } if message.to != 3 => {
                    if message.msg_type == MessageType::MsgTimeoutNow as i32 {
                        let membership = node.raft().membership();
                        assert_eq!((message.to, &membership.voters), (5, &vec![1, 3, 5]));
                        return;
                    }
                    if let Some(message) = response_to(&message) {
                        node.step(now, 0, Input::Peer { message, time_sample: None });
                    }
                }
                _ => {}
            }
            node.flush(now, 0);
        }
    }
    panic!(
        "leadership was not transferred: {:?}, {:?}",
        node.raft().role(),
        node.raft().membership()
    );
}
