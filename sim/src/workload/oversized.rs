//! Transactions that make small changes and then sometimes request more memory than a node has. The
//! reference state machine determines their replies (`model/reference.rs`). The memory checker
//! catches a node that allocates the memory before it rejects the request.

use super::WorkloadClient;
use crate::history::Request;
use crate::history::value::Argv;

/// A length that exceeds the replicated budget in the `oversized` scenario, but fits in the memory
/// of the larger nodes.
const BETWEEN_LIMITS_BYTES: u64 = 58 << 20;
/// A length that exceeds the memory of every node.
const BEYOND_LIMITS_BYTES: u64 = 80 << 20;
const FITTING_BYTES_MAX: u64 = 2000;

// The scripts have no spaces, because spaces separate the arguments of a command.
/// Writes `ARGV[1]` bytes, and tries to catch the error.
const CAUGHT_WRITE: &str = "return(pcall(redis.call,'SETRANGE','large',ARGV[1],'x'))";
/// Builds a string of `ARGV[1]` bytes. The last step is the largest, so a rejection costs little
/// time.
const LONG_STRING: &str =
    "local\ts=('x'):rep(ARGV[1]/100);s=s..s..s..s..s;s=s..s..s..s;return#(s..s..s..s..s)";
/// Stores a value that depends on the iteration order of a table whose keys are objects. The order
/// must be the same on every replica.
const KEY_ORDER: &str =
    "redis.call('SET','text',(select(2,next{[{}]=1,[{}]=2,[{}]=3,[{}]=4,a=5})))";

pub(super) async fn send_oversized(client: &mut WorkloadClient) {
    let depth = client.pipeline_depth();
    let requests = (0..depth).map(|_| oversized_request(client)).collect();
    client.send(requests).await;
}

fn oversized_request(client: &mut WorkloadClient) -> Request {
    // Only a few requests are oversized, because each one is slow if an injected bug lets the
    // allocation go ahead.
    let length = match client.rng.below(80) {
        0 => BETWEEN_LIMITS_BYTES,
        1 => BEYOND_LIMITS_BYTES,
        _ => client.rng.below(FITTING_BYTES_MAX),
    };
    let large = match client.rng.below(5) {
        0 => format!("SETRANGE large {length} x"),
        1 => format!("SETBIT large {} 1", 8 * length),
        2 => format!("EVAL {CAUGHT_WRITE} 0 {length}"),
        3 => format!("EVAL {LONG_STRING} 0 {length}"),
        _ => format!("BITFIELD large SET u8 #{length} 1"),
    };
    let mut lines: Vec<String> = (0..client.rng.below(5)).map(|_| small_change(client)).collect();
    lines.extend([large, small_change(client)]);
    let call = |line: &String| -> Argv { line.split(' ').map(Vec::from).collect() };
    Request::Transaction(lines.iter().map(call).collect())
}

/// Returns a change that a rollback must undo, or a read that shows whether the rollback
/// worked.
fn small_change(client: &mut WorkloadClient) -> String {
    let number = client.rng.below(8);
    match client.rng.below(9) {
        0 => "INCR total".to_owned(),
        1 => format!("SADD members {number}"),
        2 => format!("SREM members {number}"),
        3 => format!("SETRANGE text {number} {number}"),
        4 => "RENAME text renamed".to_owned(),
        5 => "DEL large renamed".to_owned(),
        6 => "SMEMBERS members".to_owned(),
        7 => format!("EVAL {KEY_ORDER} 0"),
        _ => "MGET total text renamed".to_owned(),
    }
}
