//! Lists the requests in log entries without applying them, numbered as `steadfast recover --skip INDEX:N` numbers them.

use std::collections::BTreeMap;

use steadfast_core::entry::{self, Body, Call, Op, Part, Request};

/// Bytes of a command's name and of its first argument that a summary shows.
const SHOWN_BYTES_MAX: usize = 64;
/// Commands of a transaction that a summary shows.
const SHOWN_CALLS_MAX: usize = 8;

/// Numbers requests within their entries. It must see consecutive entries, because a large batch arrives in parts and counts in the entry
/// of its last part.
#[derive(Default)]
pub(crate) struct RequestNumbers {
    /// The parts received so far, by node and incarnation; none if the batch was dropped when its node's session expired.
    parts: BTreeMap<(u64, u64), Option<Vec<u8>>>,
    count: u64,
}

impl RequestNumbers {
    /// Starts the next entry.
    pub(crate) fn next_entry(&mut self) {
        self.count = 0;
    }

    /// Calls `each` with every request that this operation runs, and its number. The request is none for a large batch whose first parts
    /// are not readable.
    pub(crate) fn visit(&mut self, op: &Op<'_>, mut each: impl FnMut(u64, Option<&Request<'_>>)) {
        let proposal = match *op {
            Op::Parcel(proposal) => proposal,
            Op::Retire { node, incarnation } => {
                self.parts.entry((node, incarnation)).and_modify(|parts| *parts = None);
                return;
            }
            _ => return,
        };
        let gateway = (proposal.node, proposal.incarnation);
        let mut parts = self.parts.remove(&gateway).unwrap_or_else(|| Some(Vec::new()));
        if proposal.part != Part::Whole {
            parts.iter_mut().for_each(|parts| parts.extend_from_slice(proposal.bytes));
        }
        let batch = match (proposal.part, &parts) {
            (Part::Whole, _) => proposal.bytes,
            (Part::Last, Some(joined)) => joined,
            (Part::Last, None) => return,
            (Part::More, _) => return drop(self.parts.insert(gateway, parts)),
        };
        for request in entry::decode_batch(batch) {
            self.count += 1;
            each(self.count, request.as_ref().ok());
        }
    }
}

/// A request in one line: each command with its first argument, which is usually the key. Values are not shown.
pub(crate) fn summary(request: &Request<'_>) -> String {
    let what = match &request.body {
        Body::Command(call) => call_summary(call),
        Body::Transaction(transaction) => {
            let shown = transaction.calls().take(SHOWN_CALLS_MAX).map(|call| call_summary(&call));
            let more = transaction.calls().count().saturating_sub(SHOWN_CALLS_MAX);
            let more = (more > 0).then(|| format!("{more} more commands"));
            format!("MULTI: {}", shown.chain(more).collect::<Vec<_>>().join(", "))
        }
        Body::Unblock { client, .. } => format!("unblock client {client}"),
    };
    let user = request.by.map_or(&b"default"[..], |by| by.user);
    format!("{what} (user {})", user.escape_ascii())
}

fn call_summary(call: &Call<'_>) -> String {
    let mut argv = Vec::new();
    call.argv_into(&mut argv);
    let shown = |argument: &[u8]| match argument.split_at_checked(SHOWN_BYTES_MAX) {
        Some((front, rest)) if !rest.is_empty() => format!("{}...", front.escape_ascii()),
        _ => argument.escape_ascii().to_string(),
    };
    let name = argv.first().map(|name| shown(name)).unwrap_or_default();
    let key = argv.get(1).map(|key| format!(" \"{}\"", shown(key))).unwrap_or_default();
    let db = if call.db == 0 { String::new() } else { format!(" in db {}", call.db) };
    format!("{name}{key}{db}")
}
