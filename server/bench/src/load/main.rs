//! The load generator for all benchmarks. It prints one line of JSON, or fails at the first error
//! reply.

mod client;
mod etcd;
mod latency;
mod null_server;
mod resp;
mod workload;

use std::num::{NonZeroU64, NonZeroUsize};
use std::path::PathBuf;

use clap::Parser;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Sends load to servers on loopback and prints throughput and latency (in milliseconds) as JSON.
///
/// A unit is one command, or several commands separated by `;`. Its latency is measured up to its
/// last reply.
///
/// By default the load is a closed loop, as in redis-benchmark: a connection sends its next units
/// when all previous ones have completed. With --rate the load is an open loop: each unit is sent
/// on schedule, and its latency is measured from the scheduled time. A server stall therefore shows
/// up in the latency of every unit that was due during the stall.
#[derive(Parser)]
struct Options {
    /// Server ports. Connections are assigned to them round-robin.
    #[arg(long, value_delimiter = ',', default_value = "6379")]
    port: Vec<u16>,
    /// Number of connections.
    #[arg(long, default_value = "50")]
    connections: NonZeroUsize,
    /// Number of units that a connection sends per batch. With --etcd, the number of concurrent
    /// HTTP/2 streams per connection.
    #[arg(long, default_value = "1")]
    pipeline: NonZeroUsize,
    /// Run an open loop at this many units per second.
    #[arg(long, conflicts_with_all = ["pipeline", "etcd"])]
    rate: Option<NonZeroU64>,
    /// Total number of units.
    #[arg(long, default_value = "100000")]
    units: NonZeroU64,
    /// Run for this many seconds instead of a fixed number of units.
    #[arg(long, conflicts_with = "units")]
    seconds: Option<NonZeroU64>,
    /// Exclusive upper bound for generated numbers.
    #[arg(long, default_value = "100000")]
    keys: NonZeroU64,
    /// Seed of the generated numbers and values.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Pad generated numbers with zeros to this width.
    #[arg(long, default_value_t = 12)]
    digits: usize,
    /// Size of `__data__` and of etcd values.
    #[arg(long, default_value_t = 64)]
    bytes: usize,
    /// Make `__unit__` count up from zero instead of being random.
    #[arg(long)]
    fill: bool,
    /// Draw `__rand__` from a Zipf distribution, in which the frequency of the nth number is
    /// proportional to 1/n.
    #[arg(long)]
    zipf: bool,
    /// Relative frequencies of the alternative units, which are separated by `|`.
    #[arg(long, value_delimiter = ',', default_value = "1")]
    weights: Vec<u64>,
    /// Send etcd put requests for random keys instead of Redis commands.
    #[arg(long, conflicts_with = "commands")]
    etcd: bool,
    /// Instead of sending load, run a server on this port that replies OK to every command.
    #[arg(long, value_name = "PORT", conflicts_with_all = ["commands", "etcd"])]
    null: Option<u16>,
    /// Make the null server sync all requests to this file before it replies.
    #[arg(long, requires = "null")]
    log: Option<PathBuf>,
    /// The commands. `__data__` is a value, `__rand__` a random number, and `__unit__` a number
    /// that is constant within a unit.
    #[arg(last = true, required_unless_present_any = ["etcd", "null"])]
    commands: Vec<String>,
}

#[allow(clippy::print_stdout)] // the result is the program's output
fn main() -> Result<()> {
    let options = Options::parse();
    if let Some(port) = options.null {
        return null_server::serve(port, options.log.as_deref());
    }
    let report = if options.etcd { etcd::run(&options)? } else { client::run(&options)? };
    println!("{report}");
    Ok(())
}
