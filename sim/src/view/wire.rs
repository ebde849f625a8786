//! Matches sent Raft messages with received ones. Identical messages are assumed to arrive in the
//! order in which they were sent.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::trace::{Actor, Event, EventKind, TracedMessage};

/// A message sent this close to the end of the run may still be in flight.
const IN_FLIGHT_WINDOW: Duration = Duration::from_millis(20);

/// The outcome of sending a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeliveryStatus {
    /// The message was received. Holds the index of the receive event.
    Received(usize),
    /// The message was never received.
    Lost,
    /// The run ended before the message could arrive.
    InFlight,
}

/// A sent message and its outcome.
#[derive(Debug)]
pub(super) struct Flight<'a> {
    pub(super) message: &'a TracedMessage,
    /// The index of the send event.
    pub(super) sent: usize,
    pub(super) delivery: DeliveryStatus,
}

/// Returns all sent messages, in order.
pub(super) fn flights(events: &[Event]) -> Vec<Flight<'_>> {
    type MatchKey = (u64, u64, i32, u64, u64);
    let end = events.last().map_or(Duration::ZERO, |event| event.at);
    let mut flights: Vec<Flight<'_>> = Vec::new();
    let mut waiting: BTreeMap<MatchKey, VecDeque<usize>> = BTreeMap::new();
    let match_key = |m: &TracedMessage| (m.from, m.to, m.kind, m.term, m.index);
    for (at, event) in events.iter().enumerate() {
        match (&event.kind, event.actor) {
            (EventKind::Sent(message), _) => {
                waiting.entry(match_key(message)).or_default().push_back(flights.len());
                let late = end.saturating_sub(event.at) < IN_FLIGHT_WINDOW;
                let delivery = if late { DeliveryStatus::InFlight } else { DeliveryStatus::Lost };
                flights.push(Flight { message, sent: at, delivery });
            }
            (EventKind::Received(message), _) => {
                let first = waiting.get_mut(&match_key(message)).and_then(VecDeque::pop_front);
                if let Some(flight) = first.and_then(|first| flights.get_mut(first)) {
                    flight.delivery = DeliveryStatus::Received(at);
                }
            }
            // A stopped node loses its connections, so messages in flight to it never arrive.
            (EventKind::Stopped(_), Actor::Node(id)) => {
                waiting.retain(|match_key, _| match_key.1 != id);
            }
            _ => {}
        }
    }
    flights
}

/// Returns whether the message is a heartbeat or a heartbeat response.
pub(super) fn is_heartbeat(message: &TracedMessage) -> bool {
    matches!(message.name(), "MsgHeartbeat" | "MsgHeartbeatResponse")
}

#[cfg(test)]
pub(super) fn message(name: &str, from: u64, to: u64, term: u64, index: u64) -> TracedMessage {
    let kind = TracedMessage::kind_named(name).expect("a valid Raft message type");
    TracedMessage { from, to, kind, term, index, entries: 0, commit: 0, reject: false }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(at: u64, node: u64, kind: EventKind) -> Event {
        Event { at: Duration::from_millis(at), actor: Actor::Node(node), kind }
    }

    /// An unmatched message counts as lost, or as in flight if it was sent at the very end of the
    /// run. A message is also lost if its receiver stops.
    #[test]
    fn sends_are_matched_with_receipts() {
        let append = message("MsgAppend", 1, 2, 3, 7);
        let other = TracedMessage { index: 8, ..append.clone() };
        let events = [
            event(0, 1, EventKind::Sent(append.clone())),
            event(1, 1, EventKind::Sent(append.clone())),
            event(2, 1, EventKind::Sent(other.clone())),
            event(5, 2, EventKind::Received(append.clone())),
            event(6, 2, EventKind::Received(append.clone())),
            event(7, 2, EventKind::Stopped("is killed".to_owned())),
            event(8, 2, EventKind::Received(other)),
            event(100, 1, EventKind::Sent(append)),
        ];
        let deliveries: Vec<DeliveryStatus> =
            flights(&events).iter().map(|flight| flight.delivery).collect();
        assert_eq!(
            deliveries,
            [
                DeliveryStatus::Received(3),
                DeliveryStatus::Received(4),
                DeliveryStatus::Lost,
                DeliveryStatus::InFlight
            ]
        );
    }

    #[test]
    fn heartbeats_are_recognized() {
        assert!(is_heartbeat(&message("MsgHeartbeatResponse", 1, 2, 3, 0)));
        assert!(!is_heartbeat(&message("MsgAppend", 1, 2, 3, 0)));
    }
}
