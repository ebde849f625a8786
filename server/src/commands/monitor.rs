//! MONITOR, SLOWLOG and LATENCY, which report this node's commands and slow operations.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{Arity, CommandFamily, CommandGroup, CommandSpec, flags};

use super::LocalHandler::{self, Plain};
use super::help::help;
use super::replies::{integer, map};
use super::{Context, HandlerFn, LocalOutcome, entry};
use crate::client::login::PastLogin;
use crate::client::session::Session;
use crate::stats::CommandStats;

const fn command(
    name: &'static str,
    arity: Arity,
    handler: HandlerFn,
    docs: (&'static str, &'static str, &'static str),
) -> CommandSpec<LocalHandler> {
    CommandSpec {
        complexity: "O(N) in the size of the reply",
        ..entry(name, arity, flags!(ADMIN | STALE), Plain(handler), docs)
    }
}

pub(super) const FAMILY: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Server,
    commands: &[
        command(
            "LATENCY|DOCTOR",
            Arity::Exactly(2),
            latency_doctor,
            ("Summarizes this node's latency spikes in plain text.", "", "2.8.13"),
        )
        .with(flags!(NONDETERMINISTIC | REQUEST_ALL_NODES | RESPONSE_SPECIAL)),
        command(
            "LATENCY|GRAPH",
            Arity::Exactly(3),
            latency_graph,
            ("Draws an event's recent latency spikes as a text chart.", "event", "2.8.13"),
        )
        .with(flags!(NONDETERMINISTIC | REQUEST_ALL_NODES | RESPONSE_SPECIAL)),
        help("LATENCY|HELP", "2.8.13"),
        command(
            "LATENCY|HISTOGRAM",
            Arity::AtLeast(2),
            latency_histogram,
            (
                "Returns a latency histogram for each given command, or for every command that \
                 has run.",
                "[command [command ...]]",
                "7.0.0",
            ),
        )
        .with(flags!(NONDETERMINISTIC | REQUEST_ALL_NODES | RESPONSE_SPECIAL)),
        command(
            "LATENCY|HISTORY",
            Arity::Exactly(3),
            latency_history,
            ("Lists the time and duration of an event's recent latency spikes.", "event", "2.8.13"),
        )
        .with(flags!(NONDETERMINISTIC | REQUEST_ALL_NODES | RESPONSE_SPECIAL)),
        command(
            "LATENCY|LATEST",
            Arity::Exactly(2),
            latency_latest,
            ("Lists the most recent and the worst latency spike of each event.", "", "2.8.13"),
        )
        .with(flags!(NONDETERMINISTIC | REQUEST_ALL_NODES | RESPONSE_SPECIAL)),
        command(
            "LATENCY|RESET",
            Arity::AtLeast(2),
            latency_reset,
            (
                "Deletes the recorded spikes of the given events, or of all events.",
                "[event [event ...]]",
                "2.8.13",
            ),
        )
        .with(flags!(REQUEST_ALL_NODES | RESPONSE_AGG_SUM)),
        command(
            "MONITOR",
            Arity::Exactly(1),
            monitor,
            ("Streams a live feed of every command that this node receives.", "", "1.0.0"),
        )
        .with(flags!(AWAITS_REPLIES))
        .with_handler(LocalHandler::Monitor(monitor)),
        command(
            "SLOWLOG|GET",
            Arity::AtLeast(2),
            slowlog_get,
            (
                "Lists the most recent slow commands. The default count is 10, and -1 lists all \
                 of them.",
                "[count]",
                "2.2.12",
            ),
        )
        .with(flags!(REQUEST_ALL_NODES | NONDETERMINISTIC)),
        help("SLOWLOG|HELP", "6.2.0"),
        command(
            "SLOWLOG|LEN",
            Arity::Exactly(2),
            slowlog_len,
            ("Counts the commands recorded as slow.", "", "2.2.12"),
        )
        .with(flags!(REQUEST_ALL_NODES | RESPONSE_AGG_SUM | NONDETERMINISTIC)),
        command(
            "SLOWLOG|RESET",
            Arity::Exactly(2),
            slowlog_reset,
            ("Empties the slow log.", "", "2.2.12"),
        )
        .with(flags!(REQUEST_ALL_NODES | RESPONSE_ALL_SUCCEEDED)),
    ],
};

/// Default number of entries that SLOWLOG GET returns.
const DEFAULT_SLOWLOG_COUNT: usize = 10;

fn text(text: String) -> LocalOutcome {
    Ok(Reply::Verbatim(text.into_bytes().into()))
}

fn latency_doctor(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    text(node.front.stats.activity.latency.report(node.view().wall_us() / 1_000_000))
}

fn latency_graph(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let event = argv[2];
    let graph = node.front.stats.activity.latency.graph(event, node.view().wall_us() / 1_000_000);
    let message = || [b"ERR No samples available for event '", event, b"'"].concat();
    graph.map_or_else(|| Err(ReplyError::new(message())), text)
}

/// Naming a container command selects all of its subcommands.
fn latency_histogram(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let requested = &argv[2..];
    let is_requested = |name: &str| {
        let container = name.split('|').next().expect("split always yields at least one part");
        let is_named = |command: &str| {
            requested.iter().any(|arg| arg.eq_ignore_ascii_case(command.as_bytes()))
        };
        requested.is_empty() || is_named(name) || is_named(container)
    };
    let all = node.front.stats.activity.commands.all();
    let selected =
        all.into_iter().filter(|command| is_requested(command.name) && command.times.is_some());
    let histogram_entry = |command: &CommandStats| {
        let buckets = command
            .distribution()
            .into_iter()
            .map(|(bound, calls)| (integer(bound), integer(calls)));
        let fields =
            [("calls", integer(command.calls)), ("histogram_usec", Reply::Map(buckets.collect()))];
        (Reply::bulk_owned(command.name.to_ascii_lowercase()), map(fields))
    };
    Ok(Reply::Map(selected.map(histogram_entry).collect()))
}

fn latency_history(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let event = node.front.stats.activity.latency.event(argv[2]);
    let samples = event.into_iter().flat_map(|(_, event)| event.samples());
    let samples = samples.map(|it| Reply::Array(vec![integer(it.second), integer(it.millis)]));
    Ok(Reply::Array(samples.collect()))
}

fn latency_latest(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let events = node.front.stats.activity.latency.events().map(|(name, event)| {
        let last = event.latest();
        let name = Reply::bulk(name.as_bytes());
        Reply::Array(vec![
            name,
            integer(last.second),
            integer(last.millis),
            integer(event.max_millis),
        ])
    });
    Ok(Reply::Array(events.collect()))
}

fn latency_reset(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let count = node.front.stats.activity.latency.reset(&argv[2..]);
    Ok(integer(count))
}

fn monitor(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    const MONITOR: &[&[u8]] = &[b"MONITOR"];
    session.is_monitor = true;
    session.monitor_login = Some(PastLogin::new(&session.login, MONITOR, node.view().log_time()));
    node.set_monitor(session, true);
    Ok(Reply::Ok)
}

fn slowlog_get(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let count = match &argv[2..] {
        [] => Some(DEFAULT_SLOWLOG_COUNT),
        [arg] => match parse_int(arg) {
            Some(-1) => Some(usize::MAX),
            count => count.and_then(|count| usize::try_from(count).ok()),
        },
        _ => {
            let text =
                "ERR unknown subcommand or wrong number of arguments for 'GET'. Try SLOWLOG HELP.";
            return Err(ReplyError::from_static(text));
        }
    };
    let count =
        count.ok_or(ReplyError::from_static("ERR count should be greater than or equal to -1"))?;
    let entries = node.front.stats.activity.slowlog.entries().take(count).map(|entry| {
        let args = entry.args.iter().map(|arg| Reply::bulk_owned(arg.clone()));
        Reply::Array(vec![
            integer(entry.id),
            integer(entry.second),
            integer(entry.took.as_micros()),
            Reply::Array(args.collect()),
            Reply::bulk_owned(entry.client.clone()),
            Reply::bulk_owned(entry.name.clone()),
        ])
    });
    Ok(Reply::Array(entries.collect()))
}

fn slowlog_len(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    Ok(integer(node.front.stats.activity.slowlog.entries().len()))
}

fn slowlog_reset(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    node.front.stats.activity.slowlog.reset();
    Ok(Reply::Ok)
}
