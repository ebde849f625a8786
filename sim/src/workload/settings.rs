//! Commands whose effect depends on replicated settings, mixed with changes to those settings. The
//! commands use databases above 15, and trim streams in whole stream nodes (`MAXLEN ~`). The
//! reference state machine determines their replies (`model/reference.rs`).

use super::WorkloadClient;
use crate::history::Request;
use crate::history::value::Argv;

/// The databases that the clients use. Database 0 is left to the simulator's own keys.
const DATABASES: [u64; 3] = [16, 256, 1023];
/// Runs the command in `ARGV[2..]` in the database `ARGV[1]`. It has no spaces, because spaces
/// separate the arguments of a command.
const IN_DATABASE: &str = "redis.call('SELECT',ARGV[1]);return(redis.call(unpack(ARGV,2)))";

pub(super) async fn use_settings(client: &mut WorkloadClient) {
    let depth = client.pipeline_depth();
    let requests = (0..depth).map(|_| settings_request(client)).collect();
    client.send(requests).await;
}

fn settings_request(client: &mut WorkloadClient) -> Request {
    let lines: Vec<String> = match client.rng.below(20) {
        0 => vec![format!("CONFIG SET stream-node-max-entries {}", client.rng.between(1, 6))],
        1 => vec![format!("CONFIG SET databases {}", client.rng.pick(&[16, 1024, 1024, 1024]))],
        _ => (0..client.rng.between(1, 3)).map(|_| high_database_command(client)).collect(),
    };
    let call = |line: &String| -> Argv { line.split(' ').map(Vec::from).collect() };
    Request::logged_transaction(lines.iter().map(call).collect())
}

fn high_database_command(client: &mut WorkloadClient) -> String {
    let (db, other) = (client.rng.pick(&DATABASES), client.rng.pick(&DATABASES));
    let number = client.rng.below(4);
    let command = match client.rng.below(40) {
        0 => return format!("SWAPDB {db} {other}"),
        1 => "FLUSHDB".to_owned(),
        2..5 => format!("MOVE key:{number} {other}"),
        5..8 => format!("COPY events events DB {other} REPLACE"),
        8..13 => format!("INCR key:{number}"),
        13..16 => format!("PEXPIRE key:{number} {}", client.rng.between(1, 500)),
        16..19 => "DBSIZE".to_owned(),
        19..22 => format!("XTRIM events MAXLEN ~ {number}"),
        22..26 => "XLEN events".to_owned(),
        _ => format!("XADD events MAXLEN ~ 8 * number {number}"),
    };
    format!("EVAL {IN_DATABASE} 0 {db} {command}")
}
