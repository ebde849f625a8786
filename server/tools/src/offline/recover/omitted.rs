//! Reports what a recovery omits: the ranges of unreadable entries, and the client requests in the
//! readable entries.

use steadfast_core::entry::{self, INTERNAL_CLIENT};
use steadfast_replication::storage::Salvage;

use crate::offline::logged_requests::{RequestNumbers, summary};
use crate::offline::replay::ReplayError;

/// The maximum number of requests to list. `steadfast inspect log` lists all of them.
const LISTED_MAX: u64 = 100;

/// Prints the entries after `to`, up to `reached`. Returns how many of their client requests could
/// have been recovered.
pub(super) fn print(log: &Salvage, to: u64, reached: u64) -> Result<u64, ReplayError> {
    if reached <= to {
        return Ok(0);
    }
    println!("Left out: entries {} to {reached}.", to + 1);
    let print_unreadable = |first: u64, last: u64| {
        if first <= last {
            println!("  entries {first} to {last} are unreadable or missing");
        }
    };
    let end = log.end().index;
    let (mut next, mut requests, mut recoverable) = (to + 1, 0, 0);
    let mut numbers = RequestNumbers::default();
    for entry in log.entries(to + 1..=reached) {
        let entry = entry.map_err(ReplayError::ReadEntry)?;
        print_unreadable(next, entry.index - 1);
        next = entry.index + 1;
        let decoded = entry::decode_entry(entry.state_machine_payload()).ok();
        numbers.next_entry();
        for op in decoded.into_iter().flat_map(|(_, ops)| ops).flatten() {
            numbers.visit(&op, |number, request| {
                if request.is_some_and(|request| request.client == INTERNAL_CLIENT) {
                    return;
                }
                requests += 1;
                recoverable += u64::from(entry.index <= end);
                if requests <= LISTED_MAX {
                    let text = request.map_or_else(|| "a large request".to_owned(), summary);
                    println!("  request {}:{number} {text}", entry.index);
                }
            });
        }
    }
    print_unreadable(next, reached);
    if requests > LISTED_MAX {
        println!("  ... and {} more", requests - LISTED_MAX);
    }
    if requests > 0 {
        println!(
            "  {requests} readable client requests in total; `steadfast inspect log DIR --from \
             {}` prints them in full",
            to + 1
        );
    }
    Ok(recoverable)
}
