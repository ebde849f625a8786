//! MEMORY, but for what it says of a key (`core/src/commands/server/memory.rs`); LOLWUT; DEBUG (`debug.rs`); and MODULE, of which there are
//! none. Table first; handlers below in the same order.

use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{Arity, CommandSpec, Family, Flags, Group, Keys, categories, flags};

use super::LocalHandler::{self, Plain};
use super::debug::debug;
use super::help::help;
use super::{Context, LocalOutcome};
use crate::client::session::Session;
use crate::info::Memory;

type Run = fn(&mut Session, &mut Context<'_>, &[&[u8]]) -> LocalOutcome;

const fn command(
    name: &'static str,
    arity: Arity,
    flags: Flags,
    run: Run,
    (summary, syntax, since): (&'static str, &'static str, &'static str),
) -> CommandSpec<LocalHandler> {
    CommandSpec {
        name,
        arity,
        keys: Keys::None,
        flags,
        categories: categories!(),
        handler: Plain(run),
        summary,
        syntax,
        since,
        complexity: "O(1)",
    }
}

pub(super) const FAMILY: Family<LocalHandler> = Family {
    group: Group::Server,
    commands: &[
        command(
            "DEBUG",
            Arity::AtLeast(2),
            flags!(ADMIN | STALE),
            debug,
            (
                "A container for debugging commands; it needs `enable-debug-command`.",
                "subcommand",
                "1.0.0",
            ),
        ),
        CommandSpec {
            categories: categories!(READ),
            ..command(
                "LOLWUT",
                Arity::AtLeast(1),
                flags!(FAST | STALE),
                lolwut,
                ("Displays the version that this server is like.", "[VERSION version]", "5.0.0"),
            )
        },
        command(
            "MEMORY|DOCTOR",
            Arity::Exactly(2),
            Flags::STALE,
            doctor,
            ("Outputs a memory problems report.", "", "4.0.0"),
        )
        .with(flags!(NONDETERMINISTIC | REQUEST_ALL_SHARDS | RESPONSE_SPECIAL)),
        help("MEMORY|HELP", "4.0.0"),
        command(
            "MEMORY|MALLOC-STATS",
            Arity::Exactly(2),
            Flags::STALE,
            malloc_stats,
            ("Returns the allocator statistics.", "", "4.0.0"),
        )
        .with(flags!(NONDETERMINISTIC | REQUEST_ALL_SHARDS | RESPONSE_SPECIAL)),
        command(
            "MEMORY|PURGE",
            Arity::Exactly(2),
            Flags::STALE,
            purge,
            ("Asks the allocator to release memory.", "", "4.0.0"),
        )
        .with(flags!(REQUEST_ALL_SHARDS | RESPONSE_ALL_SUCCEEDED)),
        command(
            "MEMORY|STATS",
            Arity::Exactly(2),
            Flags::STALE,
            stats,
            ("Returns details about memory usage.", "", "4.0.0"),
        )
        .with(flags!(NONDETERMINISTIC | REQUEST_ALL_SHARDS | RESPONSE_SPECIAL)),
        help("MODULE|HELP", "5.0.0"),
        command(
            "MODULE|LIST",
            Arity::Exactly(2),
            Flags::ADMIN,
            modules,
            ("Returns all loaded modules: there are none.", "", "4.0.0"),
        )
        .with(Flags::NONDETERMINISTIC_ORDER),
    ],
};

/// Below this the doctor has nothing to say, in bytes.
const LITTLE_MEMORY: u64 = 5 << 20;
const LITTLE: &str = "Hi Sam, this instance is empty or is using very little memory, my issues detector can't be used in these conditions. Please, leave for your mission on Earth and fill it with some data. The new Sam and I will be back to our programming as soon as I finished rebooting.\n";
const HEALTHY: &str = "Hi Sam, I can't find any memory issue in your instance. I can only account for what occurs on this base.\n";
const ISSUES: &str = "Sam, I detected a few issues in this Redis instance memory implants:\n\n";
/// Where a finding begins: by what factor more was taken than now, and more is taken than is used; and bytes of a client.
const PEAK_MUCH: f64 = 1.5;
const FRAGMENTED_MUCH: f64 = 1.4;
const CLIENT_BYTES_MUCH: u64 = 200 << 10;

fn lolwut(_: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let text = format!("Redis ver. {}\n", steadfast_core::commands::REDIS_VERSION);
    LocalOutcome::Reply(Reply::Verbatim(text.into_bytes().into()))
}

fn doctor(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let memory = Memory::of(node.view(), Some(&*session), &node.front.env.process().usage());
    let clients = node.front.clients.count().max(1) as u64;
    let findings = [
        (
            memory.peak as f64 / memory.used.max(1) as f64 > PEAK_MUCH,
            " * Peak memory: In the past this instance used more than 150% the memory that is currently using. What was freed is given back to \
             the system little by little; MEMORY PURGE does so at once.\n\n",
        ),
        (
            memory.fragmentation() > FRAGMENTED_MUCH,
            " * High total RSS: This instance has a memory fragmentation and RSS overhead greater than 1.4. MEMORY PURGE gives free pages back; a \
             restart writes everything anew.\n\n",
        ),
        (
            memory.clients / clients > CLIENT_BYTES_MUCH,
            " * Big client buffers: The clients of this instance have more than 200K of buffers each on average. They may send large commands, or \
             not take their replies: CLIENT LIST tells which.\n\n",
        ),
    ];
    let found: String =
        findings.iter().filter(|(is_so, _)| *is_so).map(|(_, text)| *text).collect();
    let text = match () {
        () if memory.used < LITTLE_MEMORY => LITTLE.to_owned(),
        () if found.is_empty() => HEALTHY.to_owned(),
        () => [ISSUES, &found, "I'm here to keep you safe, Sam. I want to help you.\n"].concat(),
    };
    LocalOutcome::Reply(Reply::Verbatim(text.into_bytes().into()))
}

/// The C library's allocator tells nothing that would help anybody here; Redis says the same with it.
fn malloc_stats(_: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    LocalOutcome::Reply(Reply::bulk(b"Stats not supported for the current allocator"))
}

fn purge(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    node.front.env.process().release_memory();
    LocalOutcome::Reply(Reply::Ok)
}

fn stats(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let memory = Memory::of(node.view(), Some(&*session), &node.front.env.process().usage());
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
        let main = int(memory.overhead_of(keys));
        let tables = [("main", main), ("expires", int(0))];
        let tables = tables.map(|(table, bytes)| {
            (Reply::bulk_owned(format!("overhead.hashtable.{table}")), bytes)
        });
        fields.push((Reply::bulk_owned(format!("db.{db}")), Reply::Map(tables.into())));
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
    LocalOutcome::Reply(Reply::Map(fields))
}

/// Clients and tools ask before they use what a module brings.
fn modules(_: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    LocalOutcome::Reply(Reply::Array(Vec::new()))
}
