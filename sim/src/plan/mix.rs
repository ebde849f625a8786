//! The workload mix of a seed: which workloads and commands run, how large values get, and how deep
//! pipelines are. Each seed omits many features, so that rare interactions among the remaining ones
//! become more likely.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::base::rng::SimRng;

/// The commands of the register workload. GET and SET are twice as likely as the others.
pub const REGISTER_COMMANDS: [&str; 27] = [
    "GET",
    "SET",
    "GET",
    "SET",
    "SET NX",
    "SET XX GET",
    "GETSET",
    "APPEND",
    "STRLEN",
    "DEL",
    "MSET",
    "MGET",
    "DECR",
    "DECRBY",
    "GETDEL",
    "SETNX",
    "GETRANGE",
    "SETRANGE",
    "RENAME",
    "RENAMENX",
    "COPY",
    "TYPE",
    "MSETNX",
    "UNLINK",
    "TOUCH",
    "MULTI",
    "DISCARD",
];

/// The commands of the expiry workload.
pub const EXPIRY_COMMANDS: [&str; 20] = [
    "GET",
    "SET PX",
    "GET",
    "SET PX",
    "SET NX PX",
    "SET KEEPTTL",
    "PEXPIRE",
    "PERSIST",
    "PTTL",
    "EXISTS",
    "GETEX",
    "SETEX",
    "PSETEX",
    "EXPIRE",
    "PEXPIRE NX",
    "PEXPIRE XX",
    "PEXPIRE GT",
    "PEXPIRE LT",
    "TTL",
    "PEXPIRETIME",
];

/// A workload that clients can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WorkloadKind {
    /// Counters: `workload/counters.rs`.
    Counters,
    /// Pipelined commands on single values: `workload/registers.rs`.
    Registers,
    /// Transfers with and without WATCH: `workload/transactions.rs`.
    Transactions,
    /// Expiring keys: `workload/expiry.rs`.
    Expiry,
    /// redis-py's lock: `workload/locks.rs`.
    Locks,
    /// Appends to lists: `workload/appends.rs`.
    Appends,
    /// A rate limiter: `workload/limiter.rs`.
    Limiter,
    /// Keys that expire while they are watched: `workload/expiry.rs`.
    WatchedExpiry,
    /// Queues with blocking clients: `workload/queues.rs`.
    Queues,
    /// Scripts that write random values: `workload/random.rs`.
    Random,
    /// A script that fills a database and flushes it: `workload/random.rs`.
    Flushes,
    /// Publish and subscribe: `workload/messages.rs`.
    Messages,
    /// Client-side caching and invalidation: `workload/client_cache.rs`.
    ClientCache,
    /// Randomly generated commands of all kinds.
    Generated,
    /// Leader discovery: `workload/discovery.rs`.
    Discovery,
    /// Fencing tokens of locks: `workload/fences.rs`.
    Fences,
    /// A job queue on a stream with a consumer group: `workload/jobs.rs`.
    Jobs,
    /// Expiring hash fields: `workload/fields.rs`.
    Fields,
    /// Requests that need more memory than a node has: `workload/oversized.rs`.
    Oversized,
    /// A cache that is always full: `workload/cache.rs`.
    Cache,
    /// Cache entries that fill the memory that the other workloads leave: `workload/cache.rs`.
    LargeEntries,
    /// Chat histories, large values and large transactions on full nodes: `workload/histories.rs`.
    Histories,
    /// Reads of keys that must not be evicted: `workload/histories.rs`. It needs `Histories`.
    HotKeys,
    /// High-numbered databases, stream trimming and the settings that they depend on:
    /// `workload/settings.rs`.
    Settings,
    /// Requests that are retried under `ONCE`: `workload/once.rs`.
    Once,
    /// Locks that are taken with `BSETNX`: `workload/fair_locks.rs`.
    FairLocks,
    /// Workers on lists that have a `QUEUE` rule: `workload/reliable_queues.rs`.
    ReliableQueues,
    /// Workers on lists that have no rule: `workload/deliveries.rs`.
    Deliveries,
    /// Messages and keyspace events that are recorded with `FEED`: `workload/feeds.rs`.
    Feeds,
    /// Searches over hashes and JSON documents: `workload/search.rs`.
    Search,
    /// Requests at the ends of the shards' slot ranges, and requests that span several slots:
    /// `workload/shard.rs`.
    Slots,
    /// Changes to users, settings and queue rules, which all shards share: `workload/shard.rs`.
    Definitions,
    /// `FLUSHALL` on one shard: `workload/shard.rs`. Only workloads that tolerate the loss of their
    /// keys can run with it.
    ShardFlushes,
    /// Searches for documents on all shards: `workload/shard.rs`.
    ShardSearch,
}

impl WorkloadKind {
    /// The workloads that ordinary seeds choose from. Except for [`Self::EXTRA`], the others run
    /// only in dedicated scenarios. The model cannot predict the results of `Random` and `Flushes`,
    /// so most checkers do not apply to those two. The scenarios for `Messages`, `ClientCache`,
    /// `Generated`, `Fences`, `Jobs` and `Fields` inject the same faults as the swarm scenario.
    pub const ALL: [Self; 9] = [
        Self::Counters,
        Self::Registers,
        Self::Transactions,
        Self::Expiry,
        Self::Locks,
        Self::Appends,
        Self::Limiter,
        Self::WatchedExpiry,
        Self::Queues,
    ];

    /// The workloads that the `swarm` scenario adds: all of them if the cache is full.
    pub const EXTRA: &[Self] =
        &[Self::Once, Self::FairLocks, Self::ReliableQueues, Self::Feeds, Self::Search];

    /// The workloads that run with and without shards, in addition to [`Self::ALL`].
    pub const ALSO_SHARDED: &[Self] = &[
        Self::Messages,
        Self::Fences,
        Self::Fields,
        Self::LargeEntries,
        Self::Once,
        Self::FairLocks,
        Self::ReliableQueues,
        Self::Deliveries,
    ];

    /// The workloads that need shards.
    pub const ONLY_SHARDED: &[Self] =
        &[Self::Slots, Self::Definitions, Self::ShardFlushes, Self::ShardSearch];
}

/// The workloads of a run and their parameters.
#[allow(clippy::struct_excessive_bools)] // the flags are chosen independently
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadMix {
    /// The enabled workloads.
    pub kinds: Vec<WorkloadKind>,
    /// The enabled commands of the register workload.
    #[serde(deserialize_with = "deserialize_register_commands")]
    pub registers: Vec<&'static str>,
    /// The enabled commands of the expiry workload.
    #[serde(deserialize_with = "deserialize_expiry_commands")]
    pub expiry: Vec<&'static str>,
    /// Whether some values are a few kilobytes long.
    pub kilobytes: bool,
    /// Whether a few values are large enough to need several proposals.
    pub large_values: bool,
    /// The percentage of values that need several proposals, regardless of the other settings.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub big_percent: u64,
    /// The percentage of `WATCH` commands that are pipelined with the commands after them.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub pipelined_watch_percent: u64,
    /// The percentage of blocking pops that wait for several seconds.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub long_wait_percent: u64,
    /// `SETRANGE` offsets are multiples of this many bytes. 0 is treated as 1. A large stride lets
    /// a short command create a long value.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub setrange_stride_bytes: u64,
    /// The percentage of reads in the register and expiry workloads that may be stale.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub stale_percent: u64,
    /// The maximum number of requests in a pipeline.
    pub depth_max: u64,
    /// Whether some connections use RESP3.
    pub resp3: bool,
}

impl WorkloadMix {
    /// Generates a random mix. Each workload and command is included with a probability of 50%, and
    /// no list is left empty.
    pub fn generate(rng: &mut SimRng) -> Self {
        Self {
            kinds: random_subset(rng, &WorkloadKind::ALL),
            registers: random_subset(rng, &REGISTER_COMMANDS),
            expiry: random_subset(rng, &EXPIRY_COMMANDS),
            kilobytes: rng.chance(30),
            large_values: rng.chance(10),
            big_percent: 0,
            pipelined_watch_percent: 0,
            long_wait_percent: 0,
            setrange_stride_bytes: 0,
            stale_percent: 0,
            depth_max: if rng.chance(15) { 50 } else { 6 },
            resp3: rng.chance(30),
        }
    }

    /// Returns a mix of all ordinary workloads and commands, with small values.
    pub fn all_workloads() -> Self {
        Self {
            kinds: WorkloadKind::ALL.to_vec(),
            registers: REGISTER_COMMANDS.to_vec(),
            expiry: EXPIRY_COMMANDS.to_vec(),
            kilobytes: false,
            large_values: false,
            big_percent: 0,
            pipelined_watch_percent: 0,
            long_wait_percent: 0,
            setrange_stride_bytes: 0,
            stale_percent: 0,
            depth_max: 6,
            resp3: false,
        }
    }

    /// Returns whether the independent model (`model/mod.rs`) supports all workloads. Otherwise the
    /// real state machine serves as the model.
    pub fn is_modeled(&self) -> bool {
        !self.kinds.iter().any(|kind| {
            matches!(
                kind,
                WorkloadKind::Generated
                    | WorkloadKind::Oversized
                    | WorkloadKind::Settings
                    | WorkloadKind::Histories
            )
        })
    }

    /// Returns a random number of padding bytes for a value.
    pub fn padding(&self, rng: &mut SimRng) -> usize {
        if self.big_percent > 0 && rng.chance(self.big_percent) {
            return rng.between(300_000, 600_000) as usize;
        }
        let bytes = match rng.below(1000) {
            0..10 if self.large_values => rng.between(100_000, 600_000),
            10..87 if self.kilobytes => rng.between(1000, 4000),
            _ => 0,
        };
        bytes as usize
    }
}

// serde passes the value by reference.
#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_zero(percent: &u64) -> bool {
    *percent == 0
}

fn deserialize_register_commands<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<&'static str>, D::Error> {
    deserialize_commands(deserializer, &REGISTER_COMMANDS)
}

fn deserialize_expiry_commands<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<&'static str>, D::Error> {
    deserialize_commands(deserializer, &EXPIRY_COMMANDS)
}

/// Deserializes a list of command names, each of which must be in `all`.
fn deserialize_commands<'de, D: Deserializer<'de>>(
    deserializer: D,
    all: &[&'static str],
) -> Result<Vec<&'static str>, D::Error> {
    let names = Vec::<String>::deserialize(deserializer)?;
    let known = |name: &String| all.iter().find(|known| **known == name.as_str()).copied();
    let unknown = |name: &String| D::Error::custom(format!("unknown command {name}"));
    names.iter().map(|name| known(name).ok_or_else(|| unknown(name))).collect()
}

fn random_subset<T: Copy>(rng: &mut SimRng, all: &[T]) -> Vec<T> {
    let chosen: Vec<T> = all.iter().copied().filter(|_| rng.chance(50)).collect();
    if chosen.is_empty() { vec![rng.pick(all)] } else { chosen }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_workload_is_sometimes_included_and_sometimes_omitted() {
        let mixes: Vec<WorkloadMix> =
            (0..60).map(|seed| WorkloadMix::generate(&mut SimRng::new(seed, "m"))).collect();
        for kind in WorkloadKind::ALL {
            let with = mixes.iter().filter(|mix| mix.kinds.contains(&kind)).count();
            assert!((10..50).contains(&with), "{kind:?}: {with}");
        }
        let empty = |mix: &WorkloadMix| {
            mix.kinds.is_empty() || mix.registers.is_empty() || mix.expiry.is_empty()
        };
        assert!(!mixes.iter().any(empty));
    }
}
