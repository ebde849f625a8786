//! Refusals that must not be. A read that may be stale needs nobody but the node that is asked, and is not refused for want of a quorum;
//! what makes room is not refused for want of room. What such requests answer is the witness's to judge.

use crate::base::Violation;
use crate::history::{Operation, Outcome, Request};

/// What a read is told that has asked for a quorum.
const ASKED: &str = "no quorum answered in time; nothing was read";
/// What a write is told by a node whose disk is full.
const FULL: &str = "the disk is full";

/// Judges all requests that were refused.
pub fn check(operations: &[Operation]) -> Vec<Violation> {
    let found = operations.iter().find_map(|operation| {
        let Outcome::NotApplied(said) = &operation.outcome else { return None };
        let why = if operation.request.is_stale() && said.contains(ASKED) {
            "it may be stale, and waited for a quorum"
        } else if makes_room(&operation.request) && said.contains(FULL) {
            "it makes room, and was refused for want of it"
        } else {
            return None;
        };
        Some(Violation::new("refusals", format!("{}: {why}", operation.readable())))
    });
    found.into_iter().collect()
}

fn makes_room(request: &Request) -> bool {
    matches!(request, Request::Command(_)) && [&b"DEL"[..], b"UNLINK"].contains(&request.name())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::history::ConnectionId;
    use crate::history::value::argv;

    fn is_found(request: Request, said: &str) -> bool {
        let operation = Operation {
            client: "c1".to_owned(),
            connection: ConnectionId { node: 1, incarnation: 1, client: 1 },
            request,
            invoked: Duration::ZERO,
            applied_at_invocation: 0,
            returned: Some(Duration::from_secs(1)),
            applied_at_return: 0,
            outcome: Outcome::NotApplied(said.to_owned()),
        };
        !check(&[operation]).is_empty()
    }

    /// Only what may be stale is found, and only if it has waited for others.
    #[test]
    fn stale_reads_need_no_quorum() {
        let said = format!("CLUSTERDOWN {ASKED} or changed");
        let read = || argv([b"GET", b"a"]);
        assert!(is_found(Request::Stale(read()), &said));
        assert!(!is_found(Request::Command(read()), &said));
        assert!(!is_found(Request::Stale(read()), "LOADING it has just started"));
    }

    /// A delete may be refused for other reasons, and a transaction that holds one for this one, too.
    #[test]
    fn deletes_need_no_room() {
        let said = format!("TRYAGAIN {FULL}; the command was not applied");
        let delete = || argv([b"DEL", b"a"]);
        assert!(is_found(Request::Command(delete()), &said));
        assert!(!is_found(Request::Command(argv([b"SET", b"a", b"b"])), &said));
        assert!(!is_found(Request::Transaction(vec![delete()]), &said));
        assert!(!is_found(Request::Command(delete()), "CLUSTERDOWN nobody leads"));
    }
}
