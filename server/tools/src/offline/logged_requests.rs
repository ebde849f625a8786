//! Lists the requests in log entries without applying them. The numbering matches
//! `steadfast recover --skip INDEX:N`.

use std::collections::BTreeMap;

use steadfast_core::entry::{self, BatchPart, Call, Op, Request, RequestBody, Transaction};
use steadfast_core::machine::control::Control;

/// A summary truncates the command name and each argument to this many bytes.
const SHOWN_BYTES_MAX: usize = 64;
/// A summary lists at most this many of a transaction's commands.
const SHOWN_CALLS_MAX: usize = 8;

/// Assigns each request a number within its entry. Entries must be visited consecutively, because a
/// large batch is split across entries. The requests of such a batch are numbered within the entry
/// that holds its last part.
#[derive(Default)]
pub(crate) struct RequestNumbers {
    /// The parts received so far, by node and incarnation. `None` if the batch was dropped when its
    /// node's session expired.
    parts: BTreeMap<(u64, u64), Option<Vec<u8>>>,
    count: u64,
}

impl RequestNumbers {
    /// Starts the next entry.
    pub(crate) fn next_entry(&mut self) {
        self.count = 0;
    }

    /// Calls `each` with the number and contents of every request in this operation. The request is
    /// `None` if it belongs to a large batch whose first parts are unreadable.
    pub(crate) fn visit(&mut self, op: &Op<'_>, mut each: impl FnMut(u64, Option<&Request<'_>>)) {
        let proposal = match *op {
            Op::Proposal(proposal) => proposal,
            Op::Retire { node, incarnation } => {
                self.parts.entry((node, incarnation)).and_modify(|parts| *parts = None);
                return;
            }
            _ => return,
        };
        let gateway = (proposal.node, proposal.incarnation);
        let mut parts = self.parts.remove(&gateway).unwrap_or_else(|| Some(Vec::new()));
        if proposal.part != BatchPart::Whole {
            parts.iter_mut().for_each(|parts| parts.extend_from_slice(proposal.bytes));
        }
        let batch = match (proposal.part, &parts) {
            (BatchPart::Whole, _) => proposal.bytes,
            (BatchPart::Last, Some(joined)) => joined,
            (BatchPart::Last, None) => return,
            (BatchPart::More, _) => return drop(self.parts.insert(gateway, parts)),
        };
        for request in entry::decode_batch(batch) {
            self.count += 1;
            each(self.count, request.as_ref().ok());
        }
    }
}

/// Summarizes a request in one line: each command with its first argument, which is usually the
/// key. Values are not shown.
pub(crate) fn summary(request: &Request<'_>) -> String {
    let once = request.once.map(|id| format!(", ONCE {} {}", id.session.escape_ascii(), id.number));
    match (commands(request, 1), user(request)) {
        (commands, user) if user.is_empty() => commands, // a node's own request
        (commands, user) => format!("{commands} (user {user}{})", once.unwrap_or_default()),
    }
}

/// Returns the ACL user that a request runs as.
pub(crate) fn user(request: &Request<'_>) -> String {
    let user = request.principal.map_or(&b"default"[..], |principal| principal.user);
    user.escape_ascii().to_string()
}

/// Describes the commands of a request in one line, each with its first `arguments` arguments.
pub(crate) fn commands(request: &Request<'_>, arguments: usize) -> String {
    match &request.body {
        RequestBody::Command(call) => call_summary(call, arguments),
        RequestBody::Transaction(transaction) => {
            let calls = transaction.calls().map(|call| call_summary(&call, arguments));
            transaction_summary(transaction, calls)
        }
        RequestBody::Unblock { client, .. } => format!("unblock client {client}"),
        RequestBody::Control(_) => describe_control(Control::of(&request.body).as_ref()),
    }
}

/// Lists the first of `calls`, which describe some or all commands of a transaction, and counts the
/// other commands.
pub(crate) fn transaction_summary(
    transaction: &Transaction<'_>,
    calls: impl Iterator<Item = String>,
) -> String {
    let mut calls: Vec<_> = calls.take(SHOWN_CALLS_MAX).collect();
    match transaction.calls().count() - calls.len() {
        0 => {}
        1 => calls.push("1 more command".to_owned()),
        more => calls.push(format!("{more} more commands")),
    }
    format!("MULTI: {}", calls.join(", "))
}

/// Describes a request that a node has issued itself. `control` is `None` if it is malformed.
pub(crate) fn describe_control(control: Option<&Control>) -> String {
    control.map_or_else(|| "an unknown control request".to_owned(), Control::to_string)
}

fn call_summary(call: &Call<'_>, arguments: usize) -> String {
    let mut argv = Vec::new();
    call.argv_into(&mut argv);
    let name = argv.first().map_or_default(|name| shown(name));
    let quoted = argv.iter().skip(1).take(arguments).map(|it| format!(" \"{}\"", shown(it)));
    let arguments = quoted.collect::<Vec<_>>().concat();
    format!("{name}{arguments}{}", database(call))
}

/// Escapes and truncates an argument.
pub(crate) fn shown(argument: &[u8]) -> String {
    match argument.split_at_checked(SHOWN_BYTES_MAX) {
        Some((front, rest)) if !rest.is_empty() => format!("{}...", front.escape_ascii()),
        _ => argument.escape_ascii().to_string(),
    }
}

/// Returns the suffix that names the database of a call. It is empty for database 0.
pub(crate) fn database(call: &Call<'_>) -> String {
    if call.db == 0 { String::new() } else { format!(" in db {}", call.db) }
}
