//! Sentinel's discovery commands. Every node serves them on its client port, and reports the leader
//! as the master.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{Arity, CommandFamily, CommandGroup, CommandSpec, Flags, flags};

use super::LocalHandler::{self, Plain};
use super::cluster::myid;
use super::help::help;
use super::{Context, HandlerFn, LocalOutcome, entry};
use crate::client::session::Session;
use crate::info::topology::{self, TopologyNode};

const fn sentinel(
    name: &'static str,
    arg_count: usize,
    syntax: &'static str,
    summary: &'static str,
    handler: HandlerFn,
) -> CommandSpec<LocalHandler> {
    let flags = flags!(ADMIN | NO_SCRIPT | NO_SHARDS);
    entry(name, Arity::Exactly(arg_count), flags, Plain(handler), (summary, syntax, "2.8.4"))
}

const NAME: &str = "master-name";

pub(super) const FAMILY: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Sentinel,
    commands: &[
        sentinel(
            "SENTINEL|CKQUORUM",
            3,
            NAME,
            "Checks that a leader is known and a majority of the nodes is reachable.",
            ckquorum,
        ),
        sentinel(
            "SENTINEL|GET-MASTER-ADDR-BY-NAME",
            3,
            NAME,
            "Returns the address of the leader.",
            get_master_addr_by_name,
        )
        .with(Flags::DISCOVERY),
        help("SENTINEL|HELP", "6.2.0"),
        sentinel("SENTINEL|MASTER", 3, NAME, "Describes the leader.", master)
            .with(Flags::DISCOVERY),
        sentinel("SENTINEL|MASTERS", 2, "", "Lists the leader as the only master.", masters)
            .with(Flags::DISCOVERY),
        sentinel("SENTINEL|MYID", 2, "", "Returns this node's Sentinel ID.", myid),
        sentinel("SENTINEL|REPLICAS", 3, NAME, "Lists all nodes except the leader.", replicas),
        sentinel("SENTINEL|SENTINELS", 3, NAME, "Lists all other nodes as sentinels.", sentinels),
        sentinel("SENTINEL|SLAVES", 3, NAME, "The old name of SENTINEL REPLICAS.", replicas),
    ],
};

/// Checks that the client passed the configured master name.
fn check_name(node: &Context<'_>, argv: &[&[u8]]) -> Result<(), ReplyError> {
    if argv.get(2).is_some_and(|name| *name == node.config().sentinel_master.as_bytes()) {
        return Ok(());
    }
    Err(ReplyError::from_static("ERR No such master with that name"))
}

fn ckquorum(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    check_name(node, argv)?;
    let nodes = topology::nodes(node.view(), session);
    let up = nodes.iter().filter(|node| node.is_up).count();
    if node.status().leader_id() != 0 && up * 2 > nodes.len() {
        let text =
            format!("OK {up} usable Sentinels. Quorum and failover authorization can be reached");
        return Ok(Reply::Status(text.into_bytes().into()));
    }
    Err(ReplyError::new(format!(
        "NOQUORUM {up} usable Sentinels. This node has no leader or cannot reach a majority"
    )))
}

fn get_master_addr_by_name(
    session: &mut Session,
    node: &mut Context<'_>,
    argv: &[&[u8]],
) -> LocalOutcome {
    if check_name(node, argv).is_err() {
        // matches Sentinel, which is what clients expect
        return Ok(Reply::NilArray);
    }
    let nodes = topology::nodes(node.view(), session);
    let leader = nodes.into_iter().find(|node| node.is_leader);
    Ok(leader.map_or(Reply::NilArray, |leader| {
        Reply::Array(vec![
            Reply::bulk_owned(leader.host),
            Reply::bulk_owned(leader.port.to_string()),
        ])
    }))
}

fn master(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    check_name(node, argv)?;
    let leader = master_entries(session, node).into_iter().next();
    leader.ok_or(ReplyError::from_static("ERR internal error: the node list has no leader"))
}

fn masters(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    Ok(Reply::Array(master_entries(session, node)))
}

fn master_entries(session: &Session, node: &Context<'_>) -> Vec<Reply<'static>> {
    let nodes = topology::nodes(node.view(), session);
    let others = nodes.len().saturating_sub(1);
    let leaders = nodes.iter().filter(|node| node.is_leader).map(|leader| {
        let mut fields = node_fields(node, leader, node.config().sentinel_master.clone(), "master");
        fields.push(("role-reported", "master".to_owned()));
        fields.push(("config-epoch", node.status().term().to_string()));
        fields.push(("num-slaves", others.to_string()));
        fields.push(("num-other-sentinels", others.to_string()));
        fields.push(("quorum", (nodes.len() / 2 + 1).to_string()));
        fields.push(("parallel-syncs", "1".to_owned()));
        map(fields)
    });
    leaders.collect()
}

fn replicas(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    check_name(node, argv)?;
    let nodes = topology::nodes(node.view(), session);
    let leader = nodes.iter().find(|node| node.is_leader);
    let index = node.machine().applied_index().to_string();
    let replicas = nodes.iter().filter(|node| !node.is_leader).map(|replica| {
        let mut fields = node_fields(node, replica, replica.address(), "slave");
        fields.push(("role-reported", "slave".to_owned()));
        let link = if replica.is_up { "ok" } else { "err" };
        fields.push(("master-link-status", link.to_owned()));
        fields.extend(leader.map(|leader| ("master-host", leader.host.clone())));
        fields.extend(leader.map(|leader| ("master-port", leader.port.to_string())));
        fields.push(("slave-priority", "100".to_owned()));
        fields.push(("slave-repl-offset", index.clone()));
        map(fields)
    });
    Ok(Reply::Array(replicas.collect()))
}

fn sentinels(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    check_name(node, argv)?;
    let nodes = topology::nodes(node.view(), session);
    let others = nodes.iter().filter(|other| !other.is_self).map(|other| {
        let name = topology::cluster_name(node.view(), other.id);
        map(node_fields(node, other, name, "sentinel"))
    });
    Ok(Reply::Array(others.collect()))
}

/// Returns the fields that Sentinel reports for every kind of node.
fn node_fields(
    context: &Context<'_>,
    node: &TopologyNode,
    name: String,
    kind: &str,
) -> Vec<(&'static str, String)> {
    let down = if node.is_up { "" } else { ",s_down,disconnected" };
    vec![
        ("name", name),
        ("ip", node.host.clone()),
        ("port", node.port.to_string()),
        ("runid", topology::cluster_name(context.view(), node.id)),
        ("flags", format!("{kind}{down}")),
        ("link-pending-commands", "0".to_owned()),
        ("link-refcount", "1".to_owned()),
        ("last-ping-sent", "0".to_owned()),
        ("last-ok-ping-reply", "0".to_owned()),
        ("last-ping-reply", "0".to_owned()),
        ("down-after-milliseconds", "1500".to_owned()),
    ]
}

fn map(fields: Vec<(&'static str, String)>) -> Reply<'static> {
    let pair = |(name, value)| (Reply::bulk_owned(name), Reply::bulk_owned(value));
    Reply::Map(fields.into_iter().map(pair).collect())
}
