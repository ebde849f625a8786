//! `complete-search`: a search across shards fails, or returns every document once, in a version
//! that was current at some time during the search. The documents are never deleted, and each version
//! is written once.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::Violation;
use crate::history::value::{Value, slices};
use crate::history::{Operation, Outcome};
use crate::trace::readable;

/// A `JSON.SET` that may have been applied.
struct Write<'a> {
    value: &'a [u8],
    invoked: Duration,
    /// `Duration::MAX` if the outcome is unknown, because the write may then take effect at any time.
    acknowledged: Duration,
}

/// The writes of each document, by its key.
pub struct Documents<'a>(BTreeMap<&'a [u8], Vec<Write<'a>>>);

impl<'a> Documents<'a> {
    /// Collects the writes from the clients' history.
    pub fn of(operations: &'a [Operation]) -> Self {
        let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for operation in operations.iter().filter(|it| it.request.name() == b"JSON.SET") {
            let acknowledged = match &operation.outcome {
                Outcome::Reply(reply) if *reply == Value::ok() => operation.returned,
                Outcome::Unknown(_) => None,
                _ => continue,
            };
            let (call, invoked) = (slices(&operation.request.calls()[0]), operation.invoked);
            let acknowledged = acknowledged.unwrap_or(Duration::MAX);
            all.entry(call[1]).or_default().push(Write { value: call[3], invoked, acknowledged });
        }
        Self(all)
    }

    /// Describes what is wrong with the reply to a search for all documents. Each document must have
    /// been current at some time between `since(key)` and `until`.
    pub fn problem(
        &self,
        reply: &Value,
        since: impl Fn(&[u8]) -> Duration,
        until: Duration,
    ) -> Option<String> {
        let Some((total, rows)) = reply.elements().split_first() else {
            return Some("the reply has no total".to_owned());
        };
        let rows = rows.as_chunks().0;
        let found: BTreeMap<_, _> =
            rows.iter().map(|[key, fields]| (key.bytes(), fields.field(b"$").bytes())).collect();
        if found.len() != rows.len() || total.number() != Some(rows.len() as i64) {
            return Some("a document is returned twice, or the total is wrong".to_owned());
        }
        self.0.keys().chain(found.keys()).find_map(|key| {
            let (writes, since) = (self.0.get(key).map_or(&[][..], Vec::as_slice), since(key));
            let required = writes.iter().filter(|it| it.acknowledged < since);
            let last_invoked = required.map(|it| it.invoked).max();
            let Some(value) = found.get(key) else {
                return last_invoked.map(|_| format!("{} is missing", readable(key)));
            };
            let is_current = |it: &Write<'_>| {
                it.value == *value && it.invoked <= until && Some(it.acknowledged) >= last_invoked
            };
            (!writes.iter().any(is_current))
                .then(|| format!("{} has the wrong version {}", readable(key), readable(value)))
        })
    }
}

/// Returns a violation for the first search with wrong results.
pub(super) fn check(operations: &[Operation]) -> Option<Violation> {
    let documents = Documents::of(operations);
    operations.iter().filter(|it| it.request.name() == b"FT.SEARCH").find_map(|search| {
        let reply = search.outcome.reply().filter(|reply| !reply.is_error(""))?;
        let problem = documents.problem(reply, |_| search.invoked, search.returned?)?;
        Some(Violation::new("complete-search", format!("{problem}: {}", search.readable())))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::test_history;
    use crate::history::Request;

    /// Version 1 is written at 10 ms, and version 2 at 20 ms.
    fn is_valid(first: &Outcome, ms: u64, versions: &[&str]) -> bool {
        let set = |version| Request::command([b"JSON.SET", b"key", b"$", version]);
        let bulk = |text: &str| Value::Bulk(text.into());
        let rows =
            versions.iter().flat_map(|it| [bulk("key"), Value::Array(vec![bulk("$"), bulk(it)])]);
        let reply =
            Value::Array([Value::Int(versions.len() as i64)].into_iter().chain(rows).collect());
        let history = test_history(vec![
            (10, set(b"1"), first.clone()),
            (20, set(b"2"), Outcome::Reply(Value::ok())),
            (ms, Request::command([b"FT.SEARCH"]), Outcome::Reply(reply)),
        ]);
        check(&history).is_none()
    }

    #[test]
    fn search_returns_each_document_once_in_a_current_version() {
        let (ok, unknown) = (&Outcome::Reply(Value::ok()), &Outcome::Unknown(String::new()));
        assert!(is_valid(ok, 5, &[]) && is_valid(ok, 15, &["1"]) && is_valid(ok, 30, &["2"]));
        assert!(is_valid(ok, 20, &["1"]) && is_valid(ok, 20, &["2"]));
        assert!(!is_valid(ok, 15, &[]) && !is_valid(ok, 15, &["1", "1"]));
        assert!(!is_valid(ok, 15, &["2"]) && !is_valid(ok, 30, &["1"]));
        assert!(is_valid(unknown, 15, &[]) && is_valid(unknown, 30, &["1"]));
        assert!(!is_valid(&Outcome::NotApplied(String::new()), 15, &["1"]));
    }
}
