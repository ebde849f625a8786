//! Commands for Redis Cluster clients. Without `shard`, the nodes appear as one shard that owns all
//! slots, so clients are never redirected. The commands are rejected unless `cluster-enabled` is set.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::key_hash::{SLOTS, slot_of};
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::machine::shard::NOT_A_SHARD;
use steadfast_core::spec::local_commands::{
    CLUSTER_ADDSHARD, CLUSTER_ASSIGN, CLUSTER_DROPSHARD, CLUSTER_LEAVE, CLUSTER_MERGE,
    CLUSTER_MOVESLOTS, CLUSTER_REPLACE,
};
use steadfast_core::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, Flags, categories, flags,
};

use super::LocalHandler::{self, Plain};
use super::help::help;
use super::replies::{integer, map};
use super::{Context, HandlerFn, LocalOutcome, entry};
use crate::client::session::Session;
use crate::config::Config;
use crate::info::topology::{self, TopologyNode, TopologyShard};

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
            "Has no effect, because a slot moves as a whole.",
            reply_ok,
        )),
        CLUSTER_ADDSHARD.with_handler(LocalHandler::Logged(change_layout)),
        CLUSTER_ASSIGN.with_handler(LocalHandler::Logged(change_layout)),
        command(
            "CLUSTER|COUNTKEYSINSLOT",
            3,
            ("slot", "3.0.0"),
            "Counts the keys that hash to a slot.",
            count_keys_in_slot,
        ),
        CLUSTER_DROPSHARD.with_handler(LocalHandler::Logged(change_layout)),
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
        CLUSTER_LEAVE.with_handler(LocalHandler::Logged(change_layout)),
        CLUSTER_MERGE.with_handler(LocalHandler::Logged(change_layout)),
        CLUSTER_MOVESLOTS.with_handler(LocalHandler::Logged(change_layout)),
        command(
            "CLUSTER|MYID",
            2,
            ("", "3.0.0"),
            "Returns this node's Redis Cluster node ID.",
            myid,
        ),
        command(
            "CLUSTER|MYSHARDID",
            2,
            ("", "7.2.0"),
            "Returns the ID of this node's shard.",
            myshardid,
        )
        .with(Flags::NONDETERMINISTIC),
        command(
            "CLUSTER|NODES",
            2,
            ("", "3.0.0"),
            "Lists every node with its address, role and link state.",
            nodes,
        )
        .with(Flags::NONDETERMINISTIC.union(Flags::DISCOVERY)),
        CLUSTER_REPLACE.with_handler(LocalHandler::Logged(change_layout)),
        command(
            "CLUSTER|REPLICAS",
            3,
            ("node-id", "5.0.0"),
            "Lists the other nodes of a leader's shard, in the format of CLUSTER NODES.",
            replicas,
        )
        .with(Flags::NONDETERMINISTIC.union(Flags::ADMIN)),
        command(
            "CLUSTER|SHARDS",
            2,
            ("", "7.0.0"),
            "Describes each shard, with its slots and its nodes.",
            shards,
        )
        .with(Flags::NONDETERMINISTIC.union(Flags::DISCOVERY)),
        command(
            "CLUSTER|SLOTS",
            2,
            ("", "3.0.0"),
            "Returns each range of slots with the nodes that serve it.",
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

/// Checks a subcommand that changes the layout against this node's flags, and returns it for the log.
fn change_layout(config: &Config, argv: &[&[u8]]) -> Result<Vec<Vec<u8>>, ReplyError> {
    if !config.shard.is_on() {
        return Err(NOT_A_SHARD);
    }
    let subcommand = argv[1].to_ascii_uppercase();
    // A group with data takes the name that it is assigned, which must be that of its nodes.
    if subcommand == b"ASSIGN" && argv.len() == 7 && argv[2] != config.shard.name.as_bytes() {
        return Err(ReplyError::from_static(
            "ERR the layout does not list this shard with its name; no slot was assigned",
        ));
    }
    let arguments = argv[2..].iter().map(|argument| argument.to_vec());
    Ok([b"CLUSTER".to_vec(), subcommand].into_iter().chain(arguments).collect())
}

/// Parses the slot argument. Fails with `error_text` if the slot is out of range.
pub(super) fn slot(argv: &[&[u8]], error_text: &'static str) -> Result<usize, ReplyError> {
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

/// The state is that of this node's shard, so that clients keep using it when another shard fails.
fn info(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let shards = topology::shards(node.view(), session);
    let node_count: usize = shards.iter().map(|shard| shard.nodes.len()).sum();
    let assigned: usize = shards.iter().map(|shard| shard.slots.len()).sum();
    let unreachable = shards.iter().filter(|shard| !shard.nodes.iter().any(|it| it.is_up));
    let pfail: usize = unreachable.map(|shard| shard.slots.len()).sum();
    let size = shards.iter().filter(|shard| !shard.slots.is_empty()).count();
    let state = if node.status().leader_id() == 0 || assigned == 0 { "fail" } else { "ok" };
    let (ok, term) = (assigned - pfail, node.status().term());
    let epoch = shards.iter().map(|shard| shard.term).fold(term, u64::max);
    Ok(verbatim(format!(
        "cluster_enabled:1\r\ncluster_state:{state}\r\ncluster_slots_assigned:{assigned}\r\ncluster_slots_ok:{ok}\r\ncluster_slots_pfail:{pfail}\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{node_count}\r\ncluster_size:{size}\r\ncluster_current_epoch:{epoch}\r\ncluster_my_epoch:{term}\r\n"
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

fn myshardid(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    Ok(Reply::bulk_owned(topology::local_shard(node.view(), session).id()))
}

fn nodes(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    Ok(node_lines(&topology::shards(node.view(), session)))
}

/// Implements RAFT NODES, which lists only this node's group.
pub(super) fn members(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    Ok(node_lines(&[topology::local_shard(node.view(), session)]))
}

fn node_lines(shards: &[TopologyShard]) -> Reply<'static> {
    let lines = shards.iter().flat_map(|shard| shard.nodes.iter().map(|it| node_line(shard, it)));
    verbatim(lines.map(|line| line + "\n").collect())
}

fn verbatim(text: String) -> Reply<'static> {
    Reply::Verbatim(text.into_bytes().into())
}

/// Returns `name host:port@bus-port flags master ping-sent pong-received epoch link-state slots`.
/// The bus port is `cluster-port`. Without shards there is none, so the client port is repeated.
fn node_line(shard: &TopologyShard, member: &TopologyNode) -> String {
    let myself = if member.is_self { "myself," } else { "" };
    let role = if member.is_leader { "master" } else { "slave" };
    let down = if member.is_up { "" } else { ",fail?" };
    let link = if member.is_up { "connected" } else { "disconnected" };
    let leader = shard.nodes.first().filter(|_| !member.is_leader);
    let master = leader.map_or_else(|| "-".to_owned(), |leader| shard.name_of(leader));
    let has_slots = member.is_leader && !shard.slots.is_empty();
    let slots =
        if has_slots { format!(" {}", shard.slots).replace(',', " ") } else { String::new() };
    let port = if member.cluster_port > 0 { member.cluster_port } else { member.port };
    let (name, address, term) = (shard.name_of(member), member.address(), shard.term);
    format!("{name} {address}@{port} {myself}{role}{down} {master} 0 0 {term} {link}{slots}")
}

/// The errors are those of Redis.
fn replicas(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    for shard in topology::shards(node.view(), session) {
        match shard.nodes.iter().find(|member| shard.name_of(member).as_bytes() == argv[2]) {
            Some(member) if member.is_leader => {
                let lines = shard.nodes[1..].iter().map(|it| node_line(&shard, it));
                return Ok(Reply::Array(lines.map(Reply::bulk_owned).collect()));
            }
            Some(_) => {
                return Err(ReplyError::from_static("ERR The specified node is not a master"));
            }
            None => {}
        }
    }
    Err(ReplyError::new([b"ERR Unknown node ", argv[2]].concat()))
}

/// The replication offset of another shard's node is not known, and is reported as 0.
fn shards(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let text = |text: &str| Reply::bulk_owned(text);
    let describe = |shard: &TopologyShard| {
        let is_local = shard.nodes.iter().any(|member| member.is_self);
        let offset = if is_local { node.machine().applied_index() } else { 0 };
        let nodes = shard.nodes.iter().map(|member| {
            let ports = [("port", member.plain_port), ("tls-port", member.tls_port)];
            let ports = ports.iter().filter(|(_, port)| *port > 0);
            let mut fields = vec![("id", text(&shard.name_of(member)))];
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
        let slots = Reply::Array(shard.bounds().flatten().map(integer).collect());
        map([("slots", slots), ("nodes", Reply::Array(nodes.collect()))])
    };
    Ok(Reply::Array(topology::shards(node.view(), session).iter().map(describe).collect()))
}

/// Omits unreachable nodes other than a leader, so that clients do not try to connect to them. A
/// shard that is down is still listed, because most clients refuse a map with missing slots.
fn slots(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let describe = |(range, shard): ([u16; 2], &TopologyShard)| {
        let node_of = |member: &TopologyNode| {
            Reply::Array(vec![
                Reply::bulk_owned(member.host.clone()),
                Reply::Int(i64::from(member.port)),
                Reply::bulk_owned(shard.name_of(member)),
                Reply::Map(Vec::new()),
            ])
        };
        let nodes = shard.nodes.iter().filter(|it| it.is_up || it.is_leader).map(node_of);
        Reply::Array(range.map(integer).into_iter().chain(nodes).collect())
    };
    let shards = topology::shards(node.view(), session);
    let ranges = shards.iter().flat_map(|shard| shard.bounds().map(move |range| (range, shard)));
    let mut ranges: Vec<_> = ranges.collect();
    ranges.sort_unstable_by_key(|(range, _)| *range);
    Ok(Reply::Array(ranges.into_iter().map(describe).collect()))
}
