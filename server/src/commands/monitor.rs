//! MONITOR, SLOWLOG and LATENCY: what this node does, and what takes long. Table first; handlers below in the same order.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{Arity, CommandSpec, Family, Group, Keys, categories, flags};

use super::LocalHandler::{self, Plain};
use super::help::help;
use super::{Context, LocalOutcome};
use crate::client::login::PastLogin;
use crate::client::session::Session;
use crate::stats::CommandFigures;

type Run = fn(&mut Session, &mut Context<'_>, &[&[u8]]) -> LocalOutcome;

const fn command(
    name: &'static str,
    arity: Arity,
    run: Run,
    (summary, syntax, since): (&'static str, &'static str, &'static str),
) -> CommandSpec<LocalHandler> {
    let flags = flags!(ADMIN | STALE);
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
        complexity: "O(N) where N is what is told",
    }
}

pub(super) const FAMILY: Family<LocalHandler> = Family {
    group: Group::Server,
    commands: &[
        command(
            "LATENCY|DOCTOR",
            Arity::Exactly(2),
            latency_doctor,
            ("Returns a human-readable latency analysis report.", "", "2.8.13"),
        )
        .with(flags!(NONDETERMINISTIC | REQUEST_ALL_NODES | RESPONSE_SPECIAL)),
        command(
            "LATENCY|GRAPH",
            Arity::Exactly(3),
            latency_graph,
            ("Returns a latency graph for an event.", "event", "2.8.13"),
        )
        .with(flags!(NONDETERMINISTIC | REQUEST_ALL_NODES | RESPONSE_SPECIAL)),
        help("LATENCY|HELP", "2.8.13"),
        command(
            "LATENCY|HISTOGRAM",
            Arity::AtLeast(2),
            latency_histogram,
            (
                "Returns the cumulative distribution of latencies of a subset or all commands.",
                "[command [command ...]]",
                "7.0.0",
            ),
        )
        .with(flags!(NONDETERMINISTIC | REQUEST_ALL_NODES | RESPONSE_SPECIAL)),
        command(
            "LATENCY|HISTORY",
            Arity::Exactly(3),
            latency_history,
            ("Returns timestamp-latency samples for an event.", "event", "2.8.13"),
        )
        .with(flags!(NONDETERMINISTIC | REQUEST_ALL_NODES | RESPONSE_SPECIAL)),
        command(
            "LATENCY|LATEST",
            Arity::Exactly(2),
            latency_latest,
            ("Returns the latest latency samples for all events.", "", "2.8.13"),
        )
        .with(flags!(NONDETERMINISTIC | REQUEST_ALL_NODES | RESPONSE_SPECIAL)),
        command(
            "LATENCY|RESET",
            Arity::AtLeast(2),
            latency_reset,
            ("Resets the latency data for one or more events.", "[event [event ...]]", "2.8.13"),
        )
        .with(flags!(REQUEST_ALL_NODES | RESPONSE_AGG_SUM)),
        command(
            "MONITOR",
            Arity::Exactly(1),
            monitor,
            ("Listens for all requests received by this node in real-time.", "", "1.0.0"),
        ),
        command(
            "SLOWLOG|GET",
            Arity::AtLeast(2),
            slowlog_get,
            ("Returns the slow log's entries.", "[count]", "2.2.12"),
        )
        .with(flags!(REQUEST_ALL_NODES | NONDETERMINISTIC)),
        help("SLOWLOG|HELP", "6.2.0"),
        command(
            "SLOWLOG|LEN",
            Arity::Exactly(2),
            slowlog_len,
            ("Returns the number of entries in the slow log.", "", "2.2.12"),
        )
        .with(flags!(REQUEST_ALL_NODES | RESPONSE_AGG_SUM | NONDETERMINISTIC)),
        command(
            "SLOWLOG|RESET",
            Arity::Exactly(2),
            slowlog_reset,
            ("Clears all entries from the slow log.", "", "2.2.12"),
        )
        .with(flags!(REQUEST_ALL_NODES | RESPONSE_ALL_SUCCEEDED)),
    ],
};

/// Slow commands that are told unless more are asked for.
const SLOW_TOLD: usize = 10;

fn int(number: u64) -> Reply<'static> {
    Reply::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

fn text(text: String) -> LocalOutcome {
    LocalOutcome::Reply(Reply::Verbatim(text.into_bytes().into()))
}

fn latency_doctor(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    text(node.front.stats.activity.latency.report(node.view().wall_us() / 1_000_000))
}

fn latency_graph(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let event = argv[2];
    let graph = node.front.stats.activity.latency.graph(event, node.view().wall_us() / 1_000_000);
    graph.map_or_else(
        || {
            let none = [b"ERR No samples available for event '", event, b"'"].concat();
            Err(ReplyError::made(none)).into()
        },
        text,
    )
}

/// A container stands for its subcommands.
fn latency_histogram(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let wanted = &argv[2..];
    let is_wanted = |name: &str| {
        let container = name.split('|').next().expect("a split yields one part");
        let is = |own: &str| wanted.iter().any(|word| word.eq_ignore_ascii_case(own.as_bytes()));
        wanted.is_empty() || is(name) || is(container)
    };
    let all = node.front.stats.activity.commands.all();
    let told = all.into_iter().filter(|own| is_wanted(own.name) && own.times.is_some());
    let one = |own: &CommandFigures| {
        let buckets = own.distribution().into_iter().map(|(bound, calls)| (int(bound), int(calls)));
        let about = vec![
            (Reply::bulk(b"calls"), int(own.calls)),
            (Reply::bulk(b"histogram_usec"), Reply::Map(buckets.collect())),
        ];
        (Reply::bulk_owned(own.name.to_ascii_lowercase()), Reply::Map(about))
    };
    LocalOutcome::Reply(Reply::Map(told.map(one).collect()))
}

fn latency_history(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let event = node.front.stats.activity.latency.event(argv[2]);
    let samples = event.into_iter().flat_map(|(_, event)| event.samples());
    let sample = |one: crate::stats::Sample| Reply::Array(vec![int(one.second), int(one.millis)]);
    LocalOutcome::Reply(Reply::Array(samples.map(sample).collect()))
}

fn latency_latest(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let events = node.front.stats.activity.latency.events().map(|(name, event)| {
        let last = event.latest();
        let name = Reply::bulk(name.as_bytes());
        Reply::Array(vec![name, int(last.second), int(last.millis), int(event.worst)])
    });
    LocalOutcome::Reply(Reply::Array(events.collect()))
}

fn latency_reset(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let count = node.front.stats.activity.latency.reset(&argv[2..]);
    LocalOutcome::Reply(int(count as u64))
}

fn monitor(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    const MONITOR: &[&[u8]] = &[b"MONITOR"];
    session.monitors = true;
    session.monitor_login = Some(PastLogin::of(session, MONITOR, node.view().log_time()));
    node.set_monitor(session, true);
    LocalOutcome::Reply(Reply::Ok)
}

fn slowlog_get(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let count = match &argv[2..] {
        [] => Some(SLOW_TOLD),
        [word] => match parse_int(word) {
            Some(-1) => Some(usize::MAX),
            count => count.and_then(|count| usize::try_from(count).ok()),
        },
        _ => {
            let text =
                "ERR unknown subcommand or wrong number of arguments for 'GET'. Try SLOWLOG HELP.";
            return Err(ReplyError::fixed(text)).into();
        }
    };
    let Some(count) = count else {
        return Err(ReplyError::fixed("ERR count should be greater than or equal to -1")).into();
    };
    let told = node.front.stats.activity.slowlog.all().take(count).map(|slow| {
        let words = slow.words.iter().map(|word| Reply::bulk_owned(word.clone()));
        Reply::Array(vec![
            int(slow.id),
            int(slow.second),
            int(u64::try_from(slow.took.as_micros()).unwrap_or(u64::MAX)),
            Reply::Array(words.collect()),
            Reply::bulk_owned(slow.client.clone()),
            Reply::bulk_owned(slow.name.clone()),
        ])
    });
    LocalOutcome::Reply(Reply::Array(told.collect()))
}

fn slowlog_len(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    LocalOutcome::Reply(int(node.front.stats.activity.slowlog.all().len() as u64))
}

fn slowlog_reset(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    node.front.stats.activity.slowlog.reset();
    LocalOutcome::Reply(Reply::Ok)
}
