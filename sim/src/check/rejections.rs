//! Checks what a node rejects, and what follows a rejection.
//!
//! A delete must not be rejected for lack of disk space. A rejected `WATCH` must be the last request
//! that its connection gets an answer to. The log checker verifies the replies themselves.

use std::collections::BTreeSet;

use crate::base::Violation;
use crate::history::value::slices;
use crate::history::{Operation, Outcome, Request};

/// A fragment of the error for a write to a node with a full disk.
const DISK_FULL: &str = "the disk is full";

/// Returns a violation for the first operation that breaks one of the rules.
pub fn check(operations: &[Operation]) -> Vec<Violation> {
    let mut after_rejected_watch = BTreeSet::new();
    let found = operations.iter().find_map(|operation| {
        let reason = match &operation.outcome {
            Outcome::Unknown(_) => return None,
            _ if after_rejected_watch.contains(&operation.connection) => {
                "the connection stayed open after its WATCH was rejected"
            }
            Outcome::NotApplied(error)
                if frees_space(&operation.request) && error.contains(DISK_FULL) =>
            {
                "a delete or an acknowledgment was rejected because the disk is full"
            }
            Outcome::NotApplied(error)
                if operation.request.name() == b"WATCH" && is_temporary(error) =>
            {
                after_rejected_watch.insert(operation.connection);
                return None;
            }
            _ => return None,
        };
        Some(Violation::new("rejections", format!("{}: {reason}", operation.readable())))
    });
    found.into_iter().collect()
}

/// A redirect is not temporary. It does not close the connection, because Redis sends it too.
fn is_temporary(error: &str) -> bool {
    matches!(error.split(' ').next(), Some("TRYAGAIN" | "BUSY" | "LOADING" | "OOM"))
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

    fn rejected(request: Request, error: &str) -> Operation {
        Operation {
            client: "c1".to_owned(),
            connection: ConnectionId { node: 1, incarnation: 1, client: 1 },
            request,
            invoked: Duration::ZERO,
            applied_at_invocation: 0,
            returned: Some(Duration::from_secs(1)),
            applied_at_return: 0,
            outcome: Outcome::NotApplied(error.to_owned()),
        }
    }

    fn is_violation(request: Request, error: &str) -> bool {
        !check(&[rejected(request, error)]).is_empty()
    }

    #[test]
    fn rejected_watch_is_the_last_answer_of_its_connection() {
        let watch = |error| rejected(Request::command([b"WATCH", b"a"]), error);
        let next = || rejected(Request::command([b"INCR", b"a"]), "LOADING");
        let unanswered = Operation { outcome: Outcome::Unknown("closed".into()), ..next() };
        assert_eq!(check(&[watch("LOADING"), next()]).len(), 1);
        assert!(check(&[watch("LOADING"), unanswered]).is_empty());
        assert!(check(&[next(), watch("LOADING")]).is_empty());
        assert!(check(&[watch("MOVED 1 host:1"), next()]).is_empty());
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
