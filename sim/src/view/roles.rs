//! Infers each node's role over time from its messages. A node that sends entries or heartbeats is
//! the leader, one that requests votes is a candidate, and one that sees a later term is a
//! follower. If the run recorded no messages, nodes are only up or down.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::trace::{Actor, Event, EventKind, TracedMessage};

/// The role of a node, as far as the trace reveals it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NodeRole {
    Down,
    Up,
    Follower,
    Candidate,
    Leader,
}

/// A period during which a node's role and term do not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RolePeriod {
    pub(super) from: Duration,
    pub(super) role: NodeRole,
    pub(super) term: u64,
}

impl NodeRole {
    /// Returns the role's CSS class.
    pub(super) fn class(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Up => "up",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        }
    }

    pub(super) fn letter(self) -> &'static str {
        match self {
            Self::Down => "\u{d7}",
            Self::Up => "",
            Self::Follower => "F",
            Self::Candidate => "C",
            Self::Leader => "L",
        }
    }
}

/// Returns the role periods of each node. Every node is initially down.
pub(super) fn roles(nodes: u64, events: &[Event]) -> BTreeMap<u64, Vec<RolePeriod>> {
    let down = RolePeriod { from: Duration::ZERO, role: NodeRole::Down, term: 0 };
    let mut roles: BTreeMap<u64, Vec<RolePeriod>> =
        (1..=nodes).map(|id| (id, vec![down])).collect();
    for event in events {
        let Actor::Node(id) = event.actor else { continue };
        let Some(periods) = roles.get_mut(&id) else { continue };
        let Some(last) = periods.last().copied() else { continue };
        let Some((role, term)) = role_after(last, &event.kind) else { continue };
        if (role, term) == (last.role, last.term) {
            continue;
        }
        if last.from == event.at {
            periods.pop();
        }
        periods.push(RolePeriod { from: event.at, role, term });
    }
    roles
}

/// Returns a node's role and term after an event, or `None` if they are unchanged.
fn role_after(last: RolePeriod, kind: &EventKind) -> Option<(NodeRole, u64)> {
    match kind {
        EventKind::Started => Some((NodeRole::Up, last.term)),
        EventKind::Stopped(_) => Some((NodeRole::Down, last.term)),
        EventKind::Sent(message) if last.role != NodeRole::Down => role_after_send(last, message),
        EventKind::Received(message) if last.role != NodeRole::Down => {
            role_after_receive(last, message)
        }
        _ => None,
    }
}

fn role_after_send(last: RolePeriod, message: &TracedMessage) -> Option<(NodeRole, u64)> {
    let term = message.term;
    match message.name() {
        "MsgAppend" | "MsgHeartbeat" | "MsgSnapshot" => Some((NodeRole::Leader, term)),
        "MsgRequestVote" | "MsgRequestPreVote" => Some((NodeRole::Candidate, term)),
        // Pre-vote responses are excluded, because they carry a term that has not started.
        "MsgAppendResponse" | "MsgHeartbeatResponse" | "MsgRequestVoteResponse"
            if term > last.term || last.role == NodeRole::Up =>
        {
            Some((NodeRole::Follower, term.max(last.term)))
        }
        _ => None,
    }
}

fn role_after_receive(last: RolePeriod, message: &TracedMessage) -> Option<(NodeRole, u64)> {
    let term = message.term;
    let is_from_leader = matches!(message.name(), "MsgAppend" | "MsgHeartbeat" | "MsgSnapshot");
    let is_pre_vote = matches!(message.name(), "MsgRequestPreVote" | "MsgRequestPreVoteResponse");
    let follows = is_from_leader && term >= last.term && last.role != NodeRole::Leader;
    (follows || !is_pre_vote && term > last.term).then_some((NodeRole::Follower, term))
}

#[cfg(test)]
mod tests {
    use super::super::wire::message;
    use super::*;

    /// Node 1 campaigns, wins, sees a later term and is killed. Node 2 only follows, and node 3
    /// never starts.
    #[test]
    fn roles_are_inferred_from_messages() {
        let at = |ms, node, kind| Event {
            at: Duration::from_millis(ms),
            actor: Actor::Node(node),
            kind,
        };
        let events = [
            at(0, 1, EventKind::Started),
            at(0, 2, EventKind::Started),
            at(10, 1, EventKind::Sent(message("MsgRequestPreVote", 1, 2, 2, 0))),
            at(11, 1, EventKind::Sent(message("MsgRequestVote", 1, 2, 2, 0))),
            at(12, 2, EventKind::Received(message("MsgRequestVote", 1, 2, 2, 0))),
            at(13, 1, EventKind::Sent(message("MsgAppend", 1, 2, 2, 0))),
            at(14, 1, EventKind::Sent(message("MsgHeartbeat", 1, 2, 2, 0))),
            at(15, 2, EventKind::Received(message("MsgHeartbeat", 1, 2, 2, 0))),
            at(20, 1, EventKind::Received(message("MsgRequestPreVote", 3, 1, 9, 0))),
            at(21, 1, EventKind::Received(message("MsgRequestVote", 3, 1, 3, 0))),
            at(30, 1, EventKind::Stopped("is killed".to_owned())),
            at(31, 1, EventKind::Sent(message("MsgHeartbeat", 1, 2, 3, 0))),
        ];
        let roles = roles(3, &events);
        let of = |id: u64| -> Vec<(u64, NodeRole, u64)> {
            let each =
                |period: &RolePeriod| (period.from.as_millis() as u64, period.role, period.term);
            roles[&id].iter().map(each).collect()
        };
        let one = [
            (0, NodeRole::Up, 0),
            (10, NodeRole::Candidate, 2),
            (13, NodeRole::Leader, 2),
            (21, NodeRole::Follower, 3),
            (30, NodeRole::Down, 3),
        ];
        assert_eq!(of(1), one);
        assert_eq!(of(2), [(0, NodeRole::Up, 0), (12, NodeRole::Follower, 2)]);
        assert_eq!(of(3), [(0, NodeRole::Down, 0)]);
    }
}
