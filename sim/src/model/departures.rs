//! The model of departures: an entry serves no waiter whose end it records, at any position.

use steadfast_core::entry::{self, BatchPart, Op, OpIter, RequestBody};

use crate::history::ConnectionId;

/// The departures that an entry records. A gateway is a node id and an incarnation.
#[derive(Debug, Clone, Default)]
pub(super) struct Departures {
    closed: Vec<ConnectionId>,
    registered: Vec<(u64, u64)>,
    expired: Vec<(u64, u64)>,
    unreachable: Vec<(u64, u64)>,
}

impl Departures {
    /// Collects the departures from the operations of an entry.
    pub(super) fn of(ops: OpIter<'_>) -> Self {
        let mut all = Self::default();
        for op in ops.flatten() {
            match op {
                Op::Register { node, incarnation, .. } => all.registered.push((node, incarnation)),
                Op::Retire { node, incarnation } => all.expired.push((node, incarnation)),
                Op::Unreachable { node, incarnation, is_unreachable } => {
                    all.unreachable.retain(|gateway| *gateway != (node, incarnation));
                    all.unreachable.extend(is_unreachable.then_some((node, incarnation)));
                }
                Op::Proposal(entry::Proposal {
                    node,
                    incarnation,
                    part: BatchPart::Whole,
                    bytes,
                    ..
                }) => {
                    for request in entry::decode_batch(bytes).flatten() {
                        if let RequestBody::Unblock { client, .. } = request.body {
                            all.closed.push(ConnectionId { node, incarnation, client });
                        }
                    }
                }
                _ => {}
            }
        }
        all
    }

    /// Returns whether the entry records the end of this connection or of its gateway.
    pub(super) fn includes(&self, connection: ConnectionId) -> bool {
        let gateway = (connection.node, connection.incarnation);
        self.closed.contains(&connection)
            || self.expired.contains(&gateway)
            || self.unreachable.contains(&gateway)
            || self.registered.iter().any(|new| new.0 == gateway.0 && new.1 > gateway.1)
    }

    /// Records that a session has expired, which does not affect the gateway's later waiters.
    pub(super) fn finish_expiry(&mut self, gateway: (u64, u64)) {
        self.expired.retain(|other| *other != gateway);
    }
}
