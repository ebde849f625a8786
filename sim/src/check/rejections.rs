//! Checks for unjustified rejections.
//!
//! A stale read must not be rejected for lack of a quorum, and a delete must not be rejected for
//! lack of disk space. The log checker verifies the replies themselves.

use crate::base::Violation;
use crate::history::{Operation, Outcome, Request};

/// A fragment of the error for a read that timed out waiting for a quorum.
const NO_QUORUM: &str = "no quorum answered in time; nothing was read";
/// A fragment of the error for a write to a node with a full disk.
const DISK_FULL: &str = "the disk is full";

/// Returns a violation for the first unjustified rejection.
pub fn check(operations: &[Operation]) -> Vec<Violation> {
    let found = operations.iter().find_map(|operation| {
        let Outcome::NotApplied(error) = &operation.outcome else { return None };
        let reason = if operation.request.is_stale() && error.contains(NO_QUORUM) {
            "a stale read waited for a quorum"
        } else if frees_space(&operation.request) && error.contains(DISK_FULL) {
            "a delete was rejected because the disk is full"
        } else {
            return None;
        };
        Some(Violation::new("rejections", format!("{}: {reason}", operation.readable())))
    });
    found.into_iter().collect()
}

fn frees_space(request: &Request) -> bool {
    matches!(request, Request::Command(_)) && [&b"DEL"[..], b"UNLINK"].contains(&request.name())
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

    #[test]
    fn stale_reads_need_no_quorum() {
        let error = format!("CLUSTERDOWN {NO_QUORUM} or changed");
        let read = || argv([b"GET", b"a"]);
        assert!(is_violation(Request::Stale(read()), &error));
        assert!(!is_violation(Request::Command(read()), &error));
        assert!(!is_violation(Request::Stale(read()), "LOADING the node is starting"));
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
        assert!(!is_violation(Request::Command(delete()), "CLUSTERDOWN no leader"));
    }
}
