//! Pub/Sub commands. Test scripts: tests/scripts/pubsub.

use alloc::vec;
use alloc::vec::Vec;

use crate::base::error::{ReplyError, Result};
use crate::base::glob;
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, Flags, KeyFlags, Keys, categories, flags,
    wrong_subcommand,
};
use crate::state::pubsub::{SUBSCRIPTION_MEMORY_BYTES, SubscriptionKind};
use crate::txn::{Handler, ReadHandler, Txn, View, WriteHandler};

/// The positions of shard channel names. Cluster clients use them to route the command to the
/// slot's owner.
const SHARD_CHANNEL_KEYS: Keys =
    Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::NOT_KEY };

const fn subscription_spec(
    name: &'static str,
    min_args: usize,
    keys: Keys,
    action: Flags,
    run: WriteHandler,
    (summary, syntax, since): (&'static str, &'static str, &'static str),
) -> CommandSpec<Handler> {
    let flags = flags!(PUB_SUB | NO_SCRIPT).union(action);
    CommandSpec {
        name,
        arity: Arity::AtLeast(min_args),
        keys,
        flags,
        categories: categories!(PUB_SUB),
        handler: Handler::Write(run),
        summary,
        syntax,
        since,
        complexity: "O(N) for N channels or patterns",
    }
}

const fn introspection_spec(
    name: &'static str,
    arity: Arity,
    run: ReadHandler,
    (summary, syntax, since): (&'static str, &'static str, &'static str),
) -> CommandSpec<Handler> {
    CommandSpec {
        name,
        arity,
        keys: Keys::None,
        flags: flags!(PUB_SUB),
        categories: categories!(PUB_SUB),
        handler: Handler::Read(run),
        summary,
        syntax,
        since,
        complexity: "O(N) for N active or requested channels",
    }
}

pub(super) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::PubSub,
    commands: &[
        subscription_spec(
            "PSUBSCRIBE",
            2,
            Keys::None,
            flags!(SUBSCRIBES | CHANNEL_PATTERNS),
            psubscribe,
            (
                "Subscribes the connection to all channels whose names match the given glob \
                 patterns.",
                "pattern [pattern ...]",
                "2.0.0",
            ),
        ),
        CommandSpec {
            name: "PUBLISH",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(PUB_SUB | FAST | PUBLISHES),
            categories: categories!(PUB_SUB),
            handler: Handler::Write(publish),
            summary: "Sends a message to all subscribers of a channel.",
            syntax: "channel message",
            since: "2.0.0",
            complexity: "O(N+M) for N recipients and M subscribed patterns",
        },
        introspection_spec(
            "PUBSUB|CHANNELS",
            Arity::AtLeast(2),
            channels,
            ("Lists the channels that have subscribers.", "[pattern]", "2.8.0"),
        ),
        CommandSpec {
            name: "PUBSUB|HELP",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(),
            categories: categories!(),
            handler: Handler::Read(help),
            summary: "Lists the subcommands of PUBSUB.",
            syntax: "",
            since: "6.2.0",
            complexity: "O(1)",
        },
        introspection_spec(
            "PUBSUB|NUMPAT",
            Arity::Exactly(2),
            numpat,
            ("Counts the distinct patterns that have subscribers.", "", "2.8.0"),
        ),
        introspection_spec(
            "PUBSUB|NUMSUB",
            Arity::AtLeast(2),
            numsub,
            ("Counts the subscribers of each given channel.", "[channel [channel ...]]", "2.8.0"),
        ),
        introspection_spec(
            "PUBSUB|SHARDCHANNELS",
            Arity::AtLeast(2),
            shard_channels,
            ("Lists the shard channels that have subscribers.", "[pattern]", "7.0.0"),
        ),
        introspection_spec(
            "PUBSUB|SHARDNUMSUB",
            Arity::AtLeast(2),
            shard_numsub,
            (
                "Counts the subscribers of each given shard channel.",
                "[shardchannel [shardchannel ...]]",
                "7.0.0",
            ),
        ),
        subscription_spec(
            "PUNSUBSCRIBE",
            1,
            Keys::None,
            flags!(UNSUBSCRIBES | CHANNEL_PATTERNS),
            punsubscribe,
            (
                "Cancels the given pattern subscriptions, or all of them if none is given.",
                "[pattern [pattern ...]]",
                "2.0.0",
            ),
        ),
        CommandSpec {
            name: "SPUBLISH",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::NOT_KEY),
            flags: flags!(PUB_SUB | FAST | PUBLISHES),
            categories: categories!(PUB_SUB),
            handler: Handler::Write(spublish),
            summary: "Sends a message to all subscribers of a shard channel.",
            syntax: "shardchannel message",
            since: "7.0.0",
            complexity: "O(N) for N recipients",
        },
        subscription_spec(
            "SSUBSCRIBE",
            2,
            SHARD_CHANNEL_KEYS,
            flags!(SUBSCRIBES),
            ssubscribe,
            (
                "Subscribes the connection to the given shard channels.",
                "shardchannel [shardchannel ...]",
                "7.0.0",
            ),
        ),
        subscription_spec(
            "SUBSCRIBE",
            2,
            Keys::None,
            flags!(SUBSCRIBES),
            subscribe,
            ("Subscribes the connection to the given channels.", "channel [channel ...]", "2.0.0"),
        ),
        subscription_spec(
            "SUNSUBSCRIBE",
            1,
            SHARD_CHANNEL_KEYS,
            flags!(UNSUBSCRIBES),
            sunsubscribe,
            (
                "Cancels the given shard channel subscriptions, or all of them if none is given.",
                "[shardchannel [shardchannel ...]]",
                "7.0.0",
            ),
        ),
        subscription_spec(
            "UNSUBSCRIBE",
            1,
            Keys::None,
            flags!(UNSUBSCRIBES),
            unsubscribe,
            (
                "Cancels the given channel subscriptions, or all of them if none is given.",
                "[channel [channel ...]]",
                "2.0.0",
            ),
        ),
    ],
};

fn psubscribe(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    subscribe_generic(tx, args, SubscriptionKind::Pattern, "psubscribe")
}

fn publish(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (channel, payload) = (args.bytes()?, args.bytes()?);
    args.end()?;
    Ok(Reply::Int(tx.publish(false, channel, payload)? as i64))
}

fn channels<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    active_channels(view, args, SubscriptionKind::Channel)
}

const HELP: [&str; 14] = [
    "PUBSUB <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CHANNELS [<pattern>]",
    "    List the channels that have subscribers, optionally filtered by <pattern>.",
    "NUMPAT",
    "    Count the distinct patterns that have subscribers.",
    "NUMSUB [<channel> ...]",
    "    Count the subscribers of each <channel>. Clients that are subscribed only",
    "    through a pattern are not included.",
    "SHARDCHANNELS [<pattern>]",
    "    List the shard channels that have subscribers, optionally filtered by <pattern>.",
    "SHARDNUMSUB [<shardchannel> ...]",
    "    Count the subscribers of each <shardchannel>.",
    "HELP",
    "    Show this list of subcommands.",
];

fn help<'a>(_view: &View<'a>, _args: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Array(HELP.iter().map(|line| Reply::status(line)).collect()))
}

fn numpat<'a>(view: &View<'a>, _args: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Int(view.subscribed(SubscriptionKind::Pattern).count() as i64))
}

fn numsub<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    Ok(subscriber_counts(view, args, SubscriptionKind::Channel))
}

fn shard_channels<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    active_channels(view, args, SubscriptionKind::Shard)
}

fn shard_numsub<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    Ok(subscriber_counts(view, args, SubscriptionKind::Shard))
}

fn punsubscribe(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    Ok(unsubscribe_generic(tx, args, SubscriptionKind::Pattern, "punsubscribe"))
}

fn spublish(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (channel, payload) = (args.bytes()?, args.bytes()?);
    args.end()?;
    Ok(Reply::Int(tx.publish(true, channel, payload)? as i64))
}

fn ssubscribe(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    subscribe_generic(tx, args, SubscriptionKind::Shard, "ssubscribe")
}

fn subscribe(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    subscribe_generic(tx, args, SubscriptionKind::Channel, "subscribe")
}

fn sunsubscribe(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    Ok(unsubscribe_generic(tx, args, SubscriptionKind::Shard, "sunsubscribe"))
}

fn unsubscribe(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    Ok(unsubscribe_generic(tx, args, SubscriptionKind::Channel, "unsubscribe"))
}

/// Subscribes to each name and returns one confirmation per name.
fn subscribe_generic(
    tx: &mut Txn<'_>,
    mut args: Args<'_>,
    kind: SubscriptionKind,
    reply_name: &'static str,
) -> Result<Reply<'static>> {
    let names = args.rest();
    if kind == SubscriptionKind::Pattern {
        names.iter().try_for_each(|pattern| glob::check(pattern))?;
    }
    if !tx.can_subscribe(names) {
        return Err(Txn::SUBSCRIPTIONS_FULL);
    }
    tx.view()
        .budget()
        .reserve(names.iter().map(|name| 2 * name.len() + SUBSCRIPTION_MEMORY_BYTES).sum())?;
    let confirmed = names.iter().map(|name| {
        tx.subscribe(kind, name);
        confirmation(tx, kind, reply_name, Some(name))
    });
    Ok(combine_confirmations(confirmed.collect()))
}

/// Unsubscribes from the given names, or from all if none is given. Returns one confirmation per
/// name, and always at least one.
fn unsubscribe_generic(
    tx: &mut Txn<'_>,
    mut args: Args<'_>,
    kind: SubscriptionKind,
    reply_name: &'static str,
) -> Reply<'static> {
    let current;
    let names: Vec<&[u8]> = if args.has_more() {
        args.rest().to_vec()
    } else {
        current = tx.subscriptions(kind);
        current.iter().map(|name| &**name).collect()
    };
    if names.is_empty() {
        return confirmation(tx, kind, reply_name, None);
    }
    let confirmed = names.into_iter().map(|name| {
        tx.unsubscribe(kind, name);
        confirmation(tx, kind, reply_name, Some(name))
    });
    combine_confirmations(confirmed.collect())
}

/// Builds a confirmation with the name and the client's current number of subscriptions. Shard
/// channels are counted separately.
fn confirmation(
    tx: &Txn<'_>,
    kind: SubscriptionKind,
    reply_name: &'static str,
    name: Option<&[u8]>,
) -> Reply<'static> {
    let counts = tx.subscription_counts();
    let count = match kind {
        SubscriptionKind::Channel | SubscriptionKind::Pattern => counts.channels + counts.patterns,
        SubscriptionKind::Shard => counts.shards,
    };
    let name = name.map_or(Reply::Nil, Reply::bulk_owned);
    Reply::Push(vec![Reply::bulk(reply_name.as_bytes()), name, Reply::Int(count as i64)])
}

fn combine_confirmations(mut confirmed: Vec<Reply<'static>>) -> Reply<'static> {
    if confirmed.len() == 1 { confirmed.remove(0) } else { Reply::Several(confirmed) }
}

/// Lists the channels of `kind` that have subscribers, optionally filtered by a pattern.
fn active_channels<'a>(
    view: &View<'a>,
    args: Args<'_>,
    kind: SubscriptionKind,
) -> Result<Reply<'a>> {
    let pattern = match args.argv() {
        [_, _] => None,
        [_, _, pattern] => Some(*pattern),
        [_, _, ..] => return Err(wrong_subcommand("PUBSUB", args.argv())),
        _ => return Err(ReplyError::SYNTAX),
    };
    pattern.map_or(Ok(()), glob::check)?;
    let is_match = |name: &[u8]| pattern.is_none_or(|pattern| view.work().matches(pattern, name));
    let names = view.subscribed(kind).filter(|name| is_match(name));
    Ok(Reply::Array(view.budget().collect(names.map(Reply::bulk))))
}

/// Lists each requested channel with its number of subscribers.
fn subscriber_counts<'a>(view: &View<'a>, mut args: Args<'_>, kind: SubscriptionKind) -> Reply<'a> {
    let names = args.rest().iter().skip(1); // skip the subcommand
    let names = names.take_while(|name| view.budget().try_reserve_copy(name));
    let pairs = names.flat_map(|name| {
        [Reply::bulk_owned(*name), Reply::Int(view.subscribers(kind, name) as i64)]
    });
    Reply::Array(pairs.collect())
}
