//! MEMORY, LOLWUT and MODULE, plus the table entry for DEBUG, which is implemented in `debug.rs`.
//! MEMORY USAGE is in `core/src/commands/server/memory.rs`. Modules are not supported.

use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, Flags, categories, flags,
};

use super::LocalHandler::{self, Plain};
use super::debug::debug;
use super::help::help;
use super::replies::map;
use super::{Context, LocalOutcome, entry};
use crate::client::session::Session;
use crate::info::{MODULES, MemoryInfo};

pub(super) const FAMILY: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Server,
    commands: &[
        entry(
            "DEBUG",
            Arity::AtLeast(2),
            flags!(ADMIN | STALE),
            Plain(debug),
            ("Runs a testing subcommand. Requires `enable-debug-command`.", "subcommand", "1.0.0"),
        ),
        CommandSpec {
            categories: categories!(READ),
            ..entry(
                "LOLWUT",
                Arity::AtLeast(1),
                flags!(FAST | STALE),
                Plain(lolwut),
                (
                    "Returns the Redis version that this server is compatible with.",
                    "[VERSION version]",
                    "5.0.0",
                ),
            )
        },
        entry(
            "MEMORY|DOCTOR",
            Arity::Exactly(2),
            Flags::STALE,
            Plain(doctor),
            ("Checks this node's memory usage and describes any problems.", "", "4.0.0"),
        )
        .with(flags!(NONDETERMINISTIC | REQUEST_ALL_SHARDS | RESPONSE_SPECIAL)),
        help("MEMORY|HELP", "4.0.0"),
        entry(
            "MEMORY|MALLOC-STATS",
            Arity::Exactly(2),
            Flags::STALE,
            Plain(malloc_stats),
            ("Reports that allocator statistics are not available.", "", "4.0.0"),
        )
        .with(flags!(NONDETERMINISTIC | REQUEST_ALL_SHARDS | RESPONSE_SPECIAL)),
        entry(
            "MEMORY|PURGE",
            Arity::Exactly(2),
            Flags::STALE,
            Plain(purge),
            ("Returns free memory pages to the operating system.", "", "4.0.0"),
        )
        .with(flags!(REQUEST_ALL_SHARDS | RESPONSE_ALL_SUCCEEDED)),
        entry(
            "MEMORY|STATS",
            Arity::Exactly(2),
            Flags::STALE,
            Plain(stats),
            ("Breaks down this node's memory usage by purpose.", "", "4.0.0"),
        )
        .with(flags!(NONDETERMINISTIC | REQUEST_ALL_SHARDS | RESPONSE_SPECIAL)),
        help("MODULE|HELP", "5.0.0"),
        entry(
            "MODULE|LIST",
            Arity::Exactly(2),
            Flags::ADMIN,
            Plain(modules),
            ("Lists the modules of Redis Stack whose commands are built in.", "", "4.0.0"),
        )
        .with(Flags::NONDETERMINISTIC_ORDER),
    ],
};

/// MEMORY DOCTOR reports nothing if the node uses less memory than this, in bytes.
const DOCTOR_MIN_BYTES: u64 = 5 << 20;
const TOO_LITTLE_DATA_REPORT: &str = "This node uses too little memory for a meaningful analysis. Try again when it holds more \
     data.\n";
const HEALTHY_REPORT: &str = "No memory problems were found on this node.\n";
const ISSUES_HEADER: &str = "The following memory problems were found on this node:\n\n";
/// The thresholds of MEMORY DOCTOR: the ratio of peak to used memory, the ratio of resident to used
/// memory, and the average buffer size per client.
const PEAK_RATIO_THRESHOLD: f64 = 1.5;
const FRAGMENTATION_THRESHOLD: f64 = 1.4;
const CLIENT_BYTES_THRESHOLD: u64 = 200 << 10;

fn lolwut(_: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let text = format!("Redis ver. {}\n", steadfast_core::commands::REDIS_VERSION);
    Ok(Reply::Verbatim(text.into_bytes().into()))
}

fn doctor(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let memory = MemoryInfo::of(node.view(), &node.front.env.process().usage());
    let clients = node.front.clients.count().max(1) as u64;
    let findings = [
        (
            memory.peak as f64 / memory.used.max(1) as f64 > PEAK_RATIO_THRESHOLD,
            " * High peak: Memory usage was once more than 1.5 times its current level. Freed \
             memory is returned to the system gradually. Run MEMORY PURGE to return it now.\n\n",
        ),
        (
            memory.fragmentation() > FRAGMENTATION_THRESHOLD,
            " * Fragmentation: The resident size of the process is more than 1.4 times the memory \
             in use. MEMORY PURGE releases free pages, and a restart removes the \
             fragmentation.\n\n",
        ),
        (
            memory.clients / clients > CLIENT_BYTES_THRESHOLD,
            " * Large client buffers: Buffers average more than 200 KiB per client. Clients may \
             be sending large commands or not reading their replies. Use CLIENT LIST to find \
             them.\n\n",
        ),
    ];
    let issues: String =
        findings.iter().filter(|(applies, _)| *applies).map(|(_, text)| *text).collect();
    let text = match () {
        () if memory.used < DOCTOR_MIN_BYTES => TOO_LITTLE_DATA_REPORT.to_owned(),
        () if issues.is_empty() => HEALTHY_REPORT.to_owned(),
        () => [ISSUES_HEADER, &issues, "Run MEMORY STATS for details.\n"].concat(),
    };
    Ok(Reply::Verbatim(text.into_bytes().into()))
}

/// The C library's allocator has no useful statistics. Redis gives the same reply when it uses that
/// allocator.
fn malloc_stats(_: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    Ok(Reply::bulk(b"Stats not supported for the current allocator"))
}

fn purge(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    node.front.env.process().release_memory();
    Ok(Reply::Ok)
}

fn stats(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let memory = MemoryInfo::of(node.view(), &node.front.env.process().usage());
    let name = |name: &'static str| Reply::bulk(name.as_bytes());
    let int = |number: u64| Reply::Int(number as i64);
    let percent = |part: u64, whole: u64| Reply::Double(part as f64 * 100.0 / whole.max(1) as f64);
    let mut fields = vec![
        (name("peak.allocated"), int(memory.peak)),
        (name("total.allocated"), int(memory.used)),
        (name("startup.allocated"), int(0)),
        (name("replication.backlog"), int(0)),
        (name("clients.slaves"), int(0)),
        (name("clients.normal"), int(memory.clients)),
        (name("cluster.links"), int(0)),
        (name("aof.buffer"), int(0)),
        (name("lua.caches"), int(memory.scripts)),
        (name("functions.caches"), int(memory.libraries)),
    ];
    for db in node.machine().databases_in_use() {
        let keys = node.machine().database_stats(db).keys;
        let tables = map([
            ("overhead.hashtable.main", int(memory.overhead_of(keys))),
            ("overhead.hashtable.expires", int(0)),
        ]);
        fields.push((Reply::bulk_owned(format!("db.{db}")), tables));
    }
    let dataset = memory.dataset();
    fields.extend([
        (name("overhead.db.hashtable.lut"), int(0)),
        (name("overhead.db.hashtable.rehashing"), int(0)),
        (name("overhead.total"), int(memory.overhead)),
        (name("db.dict.rehashing.count"), int(0)),
        (name("keys.count"), int(memory.keys)),
        (name("keys.bytes-per-key"), int(memory.used / memory.keys.max(1))),
        (name("dataset.bytes"), int(dataset)),
        (name("dataset.percentage"), percent(dataset, memory.used)),
        (name("peak.percentage"), percent(memory.used, memory.peak)),
        (name("allocator.allocated"), int(memory.used)),
        (name("allocator.active"), int(memory.resident)),
        (name("allocator.resident"), int(memory.resident)),
        (name("allocator.muzzy"), int(0)),
        (name("allocator-fragmentation.ratio"), Reply::Double(memory.fragmentation())),
        (name("allocator-fragmentation.bytes"), Reply::Int(memory.fragmented_bytes())),
        (name("allocator-rss.ratio"), Reply::Double(1.0)),
        (name("allocator-rss.bytes"), int(0)),
        (name("rss-overhead.ratio"), Reply::Double(1.0)),
        (name("rss-overhead.bytes"), int(0)),
        (name("fragmentation"), Reply::Double(memory.fragmentation())),
        (name("fragmentation.bytes"), Reply::Int(memory.fragmented_bytes())),
    ]);
    Ok(Reply::Map(fields))
}

fn modules(_: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let module = |(name, version): (&'static str, i64)| {
        map([
            ("name", Reply::bulk(name.as_bytes())),
            ("ver", Reply::Int(version)),
            ("path", Reply::bulk(b"")),
            ("args", Reply::Array(Vec::new())),
        ])
    };
    Ok(Reply::Array(MODULES.map(module).into()))
}
