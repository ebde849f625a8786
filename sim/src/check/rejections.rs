//! Checks for unjustified rejections.
//!
//! A delete must not be rejected for lack of disk space. The log checker verifies the replies
//! themselves.

use crate::base::Violation;
use crate::history::value::slices;
use crate::history::{Operation, Outcome, Request};

/// A fragment of the error for a write to a node with a full disk.
const DISK_FULL: &str = "the disk is full";

/// Returns a violation for the first unjustified rejection.
pub fn check(operations: &[Operation]) -> Vec<Violation> {
    let found = operations.iter().find_map(|operation| {
        let Outcome::NotApplied(error) = &operation.outcome else { return None };
        let reason = "a delete or an acknowledgment was rejected because the disk is full";
        (frees_space(&operation.request) && error.contains(DISK_FULL))
            .then(|| Violation::new("rejections", format!("{}: {reason}", operation.readable())))
    });
    found.into_iter().collect()
}

fn frees_space(request: &Request) -> bool {
    let Request::Command(argv) = request else { return false };
    matches!(
        slices(argv)[..],
        [b"DEL" | b"UNLINK" | b"XACK" | b"LREM", ..] | [b"QUEUE", b"ACK", ..]
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::history::ConnectionId;
    use crate::history::value::argv;

    fn is_violation(request: Request, error: &str) -> bool {
        let operation = Operation {
            client: "c1".to_owned(),
            connection: ConnectionId { node: 1, incarnation: 1, client: 1 },
            request,
            invoked: Duration::ZERO,
            applied_at_invocation: 0,
            returned: Some(Duration::from_secs(1)),
            applied_at_return: 0,
            outcome: Outcome::NotApplied(error.to_owned()),
        };
        !check(&[operation]).is_empty()
    }

    /// A delete may be rejected for other reasons, and a transaction with a delete may be rejected
    /// on a full disk.
    #[test]
    fn deletes_need_no_disk_space() {
        let error = format!("TRYAGAIN {DISK_FULL}; the command was not applied");
        let delete = || argv([b"DEL", b"a"]);
        assert!(is_violation(Request::Command(delete()), &error));
        assert!(!is_violation(Request::Command(argv([b"SET", b"a", b"b"])), &error));
        assert!(!is_violation(Request::Transaction(vec![delete()]), &error));
        assert!(!is_violation(Request::Command(delete()), "LOADING"));
    }
}
