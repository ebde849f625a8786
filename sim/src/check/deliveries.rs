//! Accounts for the jobs of the lists that have no `QUEUE` rule. The log is not used. A job counts as
//! delivered once a node has written its whole reply to a socket.
//!
//! * No job is delivered twice, and no delivered job is in its queue at the end.
//! * Every other pushed job is in its queue, or was set aside.
//! * Once all nodes are back, no pop waits for a report.

use std::collections::BTreeSet;

use super::final_state::Items;
use crate::base::Violation;
use crate::history::Operation;
use crate::history::value::{Parsed, Value, parse, slices};
use crate::model::{SET_ASIDE_SUFFIX, lists};
use crate::trace::readable;

/// The prefix of the queues.
pub const PREFIX: &[u8] = b"queue:jobs:";

/// The end of a run, over all Raft groups.
pub struct Ending {
    /// The final keys.
    pub items: Items,
    /// The pops that still wait for the report of their node.
    pub unconfirmed_pops: u64,
    /// Whether all nodes were repaired.
    pub all_healed: bool,
}

/// Returns a violation for the first job that breaks a guarantee. `outputs` has the bytes that were written
/// to each client.
pub fn check(operations: &[Operation], outputs: &[Vec<u8>], ending: &Ending) -> Option<Violation> {
    account(operations, outputs, ending).err().map(|text| Violation::new("deliveries", text))
}

fn account(operations: &[Operation], outputs: &[Vec<u8>], ending: &Ending) -> Result<(), String> {
    let mut found = BTreeSet::new();
    let mut add = |job: Vec<u8>, problem: &str| {
        found.replace(job).map_or(Ok(()), |job| Err(format!("job {} {problem}", readable(&job))))
    };
    for job in outputs.iter().flat_map(|bytes| delivered_jobs(bytes)) {
        add(job, "was written to two connections")?;
    }
    let jobs_in = |is_match: fn(&[u8]) -> bool| {
        let items = ending.items.iter().filter(move |(key, _)| is_match(key));
        items.flat_map(|(_, item)| lists::elements(&item.value))
    };
    for job in jobs_in(|key| key.starts_with(PREFIX) && !key.ends_with(SET_ASIDE_SUFFIX)) {
        add(job, "is still queued, although it was delivered or is queued twice")?;
    }
    found.extend(jobs_in(|key| key.ends_with(SET_ASIDE_SUFFIX)));
    let results = operations.iter().flat_map(Operation::results);
    let missing: Vec<_> = results
        .filter_map(|(call, reply)| match (&slices(call)[..], reply) {
            ([b"LPUSH", key, job], Value::Int(_)) if key.starts_with(PREFIX) => Some(*job),
            _ => None,
        })
        .filter(|job| !found.contains(*job))
        .collect();
    if ending.all_healed && ending.unconfirmed_pops > 0 {
        Err(format!("{} pops were never reported", ending.unconfirmed_pops))
    } else if missing.len() as u64 > ending.unconfirmed_pops {
        Err(format!("job {} was written to no connection, and is in no list", readable(missing[0])))
    } else {
        Ok(())
    }
}

/// Returns the jobs in the complete replies of one connection.
fn delivered_jobs(mut bytes: &[u8]) -> Vec<Vec<u8>> {
    let mut jobs = Vec::new();
    while let Parsed::Value(reply, length) = parse(bytes) {
        if let [Value::Bulk(key), job] = reply.elements()
            && key.starts_with(PREFIX)
        {
            jobs.push(job.elements().first().unwrap_or(job).bytes().to_vec());
        }
        bytes = &bytes[length..];
    }
    jobs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::test_history;
    use crate::history::{Outcome, Request};
    use crate::model::Item;

    #[test]
    fn job_is_delivered_once_or_kept() {
        let (queue, aside) = ("queue:jobs:a", "queue:jobs:a:steadfast:unconfirmed");
        let reply = "*2\r\n$12\r\nqueue:jobs:a\r\n$3\r\njob\r\n";
        let is_valid = |outputs: &[&str], lists: &[&str]| {
            let push = Request::command([b"LPUSH", queue.as_bytes(), b"job"]);
            let history = test_history(vec![(0, push, Outcome::Reply(Value::Int(1)))]);
            let list = Item { value: lists::encode_list([&b"job"[..]]), deadline: None };
            let items = lists.iter().map(|key| (Vec::from(*key), list.clone())).collect();
            let outputs: Vec<_> = outputs.iter().map(|it| Vec::from(*it)).collect();
            check(&history, &outputs, &Ending { items, unconfirmed_pops: 0, all_healed: true })
                .is_none()
        };
        let partial = reply.trim_end();
        assert!(is_valid(&[reply], &[]) && is_valid(&[partial], &[queue]));
        assert!(is_valid(&[reply], &[aside]) && is_valid(&[], &[aside]));
        assert!(!is_valid(&[partial], &[]), "the job is lost");
        assert!(!is_valid(&[reply, reply], &[]) && !is_valid(&[reply], &[queue]));
    }
}
