//! Commands for Redis Cluster clients. The nodes appear as one shard that owns all slots, so
//! clients are never redirected. The commands are rejected unless `cluster-enabled` is set.

use std::fmt::Write as _;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::key_hash::{SLOTS, slot_of};
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, Flags, categories, flags,
};

use super::LocalHandler::{self, Plain};
use super::help::help;
use super::replies::{integer, map};
use super::{Context, HandlerFn, LocalOutcome, entry};
use crate::client::session::Session;
use crate::config::Config;
use crate::info::topology::{self, TopologyNode};

const fn command(
    name: &'static str,
    arg_count: usize,
    (syntax, since): (&'static str, &'static str),
    summary: &'static str,
    handler: HandlerFn,
) -> CommandSpec<LocalHandler> {
    entry(name, Arity::Exactly(arg_count), flags!(), Plain(handler), (summary, syntax, since))
}

/// Marks a command as one that affects only the connection.
const fn connection(command: CommandSpec<LocalHandler>) -> CommandSpec<LocalHandler> {
    CommandSpec { flags: flags!(FAST), categories: categories!(CONNECTION), ..command }
}

pub(super) const FAMILY: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Cluster,
    commands: &[
        connection(command(
            "ASKING",
            1,
            ("", "3.0.0"),
            "Has no effect, because slots never migrate.",
            reply_ok,
        )),
        command(
            "CLUSTER|COUNTKEYSINSLOT",
            3,
            ("slot", "3.0.0"),
            "Counts the keys that hash to a slot.",
            count_keys_in_slot,
        ),
        command(
            "CLUSTER|GETKEYSINSLOT",
            4,
            ("slot count", "3.0.0"),
            "Lists up to the given number of keys that hash to a slot.",
            get_keys_in_slot,
        )
        .with(Flags::NONDETERMINISTIC),
        help("CLUSTER|HELP", "5.0.0"),
        command(
            "CLUSTER|INFO",
            2,
            ("", "3.0.0"),
            "Reports the cluster's health, size and current epoch.",
            info,
        )
        .with(Flags::NONDETERMINISTIC),
        command(
            "CLUSTER|KEYSLOT",
            3,
            ("key", "3.0.0"),
            "Computes the slot that a key hashes to.",
            keyslot,
        ),
        command(
            "CLUSTER|MYID",
            2,
            ("", "3.0.0"),
            "Returns this node's Redis Cluster node ID.",
            myid,
        ),
        command(
            "CLUSTER|NODES",
            2,
            ("", "3.0.0"),
            "Lists every node with its address, role and link state.",
            nodes,
        )
        .with(Flags::NONDETERMINISTIC.union(Flags::DISCOVERY)),
        command(
            "CLUSTER|SHARDS",
            2,
            ("", "7.0.0"),
            "Describes the single shard, which owns all slots, and its nodes.",
            shards,
        )
        .with(Flags::NONDETERMINISTIC.union(Flags::DISCOVERY)),
        command(
            "CLUSTER|SLOTS",
            2,
            ("", "3.0.0"),
            "Returns the single slot range and the nodes that serve it.",
            slots,
        )
        .with(Flags::NONDETERMINISTIC.union(Flags::DISCOVERY)),
        connection(command(
            "READONLY",
            1,
            ("", "3.0.0"),
            "Has no effect, because every node serves linearizable reads.",
            reply_ok,
        )),
        connection(command(
            "READWRITE",
            1,
            ("", "3.0.0"),
            "Has no effect, because every node accepts writes.",
            reply_ok,
        )),
    ],
};

const LAST_SLOT: usize = SLOTS - 1;

/// Unless `cluster-enabled` is set, rejects the cluster commands as a standalone Redis does.
pub(crate) fn check_enabled(
    config: &Config,
    spec: &CommandSpec<LocalHandler>,
) -> Result<(), ReplyError> {
    if config.mode.cluster_enabled
        || FAMILY.commands.iter().all(|command| command.name != spec.name)
    {
        return Ok(());
    }
    Err(ReplyError::from_static("ERR This instance has cluster support disabled"))
}

fn reply_ok(_: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    Ok(Reply::Ok)
}

/// Parses the slot argument. Fails with `error_text` if the slot is out of range.
fn slot(argv: &[&[u8]], error_text: &'static str) -> Result<usize, ReplyError> {
    let number = argv.get(2).and_then(|arg| parse_int(arg)).ok_or(ReplyError::NOT_AN_INTEGER)?;
    let slot = usize::try_from(number).ok().filter(|slot| *slot < SLOTS);
    slot.ok_or_else(|| ReplyError::from_static(error_text))
}

fn count_keys_in_slot(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    Ok(integer(node.machine().keys_of_slot(slot(argv, "ERR Invalid slot")?, 0).1))
}

fn get_keys_in_slot(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    const INVALID: &str = "ERR Invalid slot or number of keys";
    let slot = slot(argv, INVALID)?;
    let count = parse_int(argv[3]).ok_or(ReplyError::NOT_AN_INTEGER)?;
    let count = usize::try_from(count).map_err(|_| ReplyError::from_static(INVALID))?;
    let (keys, _) = node.machine().keys_of_slot(slot, count);
    Ok(Reply::Array(keys.into_iter().map(Reply::bulk_owned).collect()))
}

fn info(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let node_count = topology::nodes(node.view(), session).len();
    let state = if node.status().leader_id() == 0 { "fail" } else { "ok" };
    let term = node.status().term();
    Ok(Reply::bulk_owned(format!(
        "cluster_enabled:1\r\ncluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\ncluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{node_count}\r\ncluster_size:1\r\ncluster_current_epoch:{term}\r\ncluster_my_epoch:{term}\r\n"
    )))
}

fn keyslot(_: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let key = argv[2];
    Ok(Reply::Int(i64::from(slot_of(key))))
}

pub(super) fn myid(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let name = topology::cluster_name(node.view(), node.replica.node_id());
    Ok(Reply::bulk_owned(name))
}

/// Returns one line per node: `name host:port@bus-port flags master ping-sent pong-received epoch
/// link-state slots`. There is no cluster bus, so the client port is repeated as the bus port.
pub(super) fn nodes(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let (nodes, term) = (topology::nodes(node.view(), session), node.status().term());
    let master = nodes.iter().find(|node| node.is_leader).map(|leader| leader.id);
    let mut lines = String::new();
    for member in &nodes {
        let myself = if member.is_self { "myself," } else { "" };
        let role = if member.is_leader { "master" } else { "slave" };
        let down = if member.is_up { "" } else { ",fail?" };
        let link = if member.is_up { "connected" } else { "disconnected" };
        let name = topology::cluster_name(node.view(), member.id);
        let master_name =
            master.filter(|_| !member.is_leader).map(|id| topology::cluster_name(node.view(), id));
        let master_field = master_name.unwrap_or_else(|| "-".to_owned());
        let slots = if member.is_leader { format!(" 0-{LAST_SLOT}") } else { String::new() };
        let (address, port) = (member.address(), member.port);
        let line = writeln!(
            lines,
            "{name} {address}@{port} {myself}{role}{down} {master_field} 0 0 {term} {link}{slots}"
        );
        line.expect("writing to a string does not fail");
    }
    Ok(Reply::bulk_owned(lines))
}

fn shards(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let text = |text: &str| Reply::bulk_owned(text);
    let offset = node.machine().applied_index();
    let nodes = topology::nodes(node.view(), session);
    let nodes = nodes.iter().map(|member| {
        let ports = [("port", member.plain_port), ("tls-port", member.tls_port)];
        let ports = ports.iter().filter(|(_, port)| *port > 0);
        let mut fields = vec![("id", text(&topology::cluster_name(node.view(), member.id)))];
        fields.extend(ports.map(|(name, port)| (*name, integer(*port))));
        fields.extend([
            ("ip", text(&member.host)),
            ("endpoint", text(&member.host)),
            ("role", text(if member.is_leader { "master" } else { "replica" })),
            ("replication-offset", integer(offset)),
            ("health", text(if member.is_up { "online" } else { "fail" })),
        ]);
        map(fields)
    });
    let slots = Reply::Array(vec![Reply::Int(0), integer(LAST_SLOT)]);
    let shard = map([("slots", slots), ("nodes", Reply::Array(nodes.collect()))]);
    Ok(Reply::Array(vec![shard]))
}

/// Omits unreachable nodes other than the leader, so that clients do not try to connect to them.
fn slots(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let nodes = topology::nodes(node.view(), session);
    let node_of = |member: &TopologyNode| {
        let name = topology::cluster_name(node.view(), member.id);
        Reply::Array(vec![
            Reply::bulk_owned(member.host.clone()),
            Reply::Int(i64::from(member.port)),
            Reply::bulk_owned(name),
            Reply::Array(Vec::new()),
        ])
    };
    let nodes = nodes.iter().filter(|member| member.is_up || member.is_leader).map(node_of);
    let range = [Reply::Int(0), integer(LAST_SLOT)].into_iter().chain(nodes);
    Ok(Reply::Array(vec![Reply::Array(range.collect())]))
}
