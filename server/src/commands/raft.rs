//! Commands that change the cluster's membership, which must be sent to the leader, and `RAFT
//! PURGE`, which removes the past states of the node that receives it.
//!
//! A command replies OK if the change is already in effect. Otherwise it replies with a ticket
//! number, and the client polls `INFO raft`. That section lists the current members. It also lists
//! each rejected change, with its ticket number and the reason.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{Arity, CommandFamily, CommandGroup, CommandSpec, flags};
use steadfast_replication::api::{MemberInfo, MembershipChange};
use steadfast_replication::membership::{ChangeError, HOST_BYTES_MAX, LearnerGoal, Member};

use super::LocalHandler::{self, Plain};
use super::help::help;
use super::replication::check_is_leader;
use super::replies::integer;
use super::{Context, HandlerFn, LocalOutcome, entry};
use crate::client::session::Session;
use crate::config::{address, parse_address};
use crate::errors;

const fn command(
    name: &'static str,
    arity: Arity,
    syntax: &'static str,
    summary: &'static str,
    handler: HandlerFn,
) -> CommandSpec<LocalHandler> {
    let flags = flags!(ADMIN | NO_MULTI | WHILE_DIVERGED);
    entry(name, arity, flags, Plain(handler), (summary, syntax, "7.0.0"))
}

pub(super) const FAMILY: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Server,
    commands: &[
        command(
            "RAFT|ADD",
            Arity::AtLeast(4),
            "node-id host:port [LEARNER | REPLACES node-id]",
            "Adds a node, which by default becomes a voter once it has caught up. Must be sent to \
             the leader.",
            add,
        ),
        command(
            "RAFT|FINALIZE",
            Arity::Exactly(2),
            "",
            "Makes an upgrade irreversible by raising the semantics level. Must be sent to the leader.",
            finalize,
        ),
        help("RAFT|HELP", "7.0.0"),
        CommandSpec {
            flags: flags!(WHILE_DIVERGED),
            ..command(
                "RAFT|NODES",
                Arity::Exactly(2),
                "",
                "Returns the members in the format of CLUSTER NODES, even without `cluster-enabled`.",
                super::cluster::members,
            )
        },
        command(
            "RAFT|PROMOTE",
            Arity::Exactly(3),
            "node-id",
            "Promotes a learner to voter once it has caught up. Must be sent to the leader.",
            promote,
        ),
        command(
            "RAFT|PURGE",
            Arity::Exactly(2),
            "",
            "Starts removing the history and all older snapshots and log entries from this node.",
            purge,
        )
        // The logged part erases the recorded ONCE replies.
        .with_handler(LocalHandler::PartlyLogged(purge, |_, _| {
            Some(vec![b"RAFT".to_vec(), b"PURGE".to_vec()])
        })),
        command(
            "RAFT|REMOVE",
            Arity::Exactly(3),
            "node-id",
            "Removes a node from the cluster permanently. Must be sent to the leader.",
            remove,
        ),
    ],
};

/// Runs after the log entry that erases the ONCE replies, so the new snapshot has none of them.
fn purge(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    node.front.stats.activity.slowlog.reset();
    Ok(integer(node.replica.raft(&node.front.env).purge_history()))
}

fn finalize(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    check_is_leader(node)?;
    if node.status().level() >= node.config().semantics_level {
        return Ok(Reply::Ok);
    }
    Ok(integer(
        node.replica.raft(&node.front.env).change_members(MembershipChange::FinalizeUpgrade),
    ))
}

/// Parses a node id.
fn id(arg: Option<&&[u8]>) -> Result<u64, ReplyError> {
    let id = arg.and_then(|arg| parse_int(arg)).and_then(|id| u64::try_from(id).ok());
    id.filter(|id| (1..=u64::from(u32::MAX)).contains(id)).ok_or(errors::INVALID_MEMBER)
}

fn add(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    check_is_leader(node)?;
    let endpoint = argv.get(3).and_then(|arg| core::str::from_utf8(arg).ok());
    let host_port =
        endpoint.and_then(parse_address).filter(|(host, _)| host.len() <= HOST_BYTES_MAX);
    let (id, (host, port)) = (id(argv.get(2))?, host_port.ok_or(errors::INVALID_MEMBER)?);
    let option = argv.get(4).map(|arg| arg.to_ascii_uppercase());
    let goal = match (option.as_deref(), argv.get(5..).unwrap_or_default()) {
        (None, _) => LearnerGoal::Voter,
        (Some(b"LEARNER"), []) => LearnerGoal::Learner,
        (Some(b"REPLACES"), [other]) => LearnerGoal::Replacement(member(node, Some(other))?.id),
        _ => return Err(ReplyError::SYNTAX),
    };
    if goal == LearnerGoal::Replacement(id) {
        return Err(errors::REPLACES_ITSELF);
    }
    if node.config().persistence.is_off() {
        return Err(errors::NO_CLUSTER_WITHOUT_DISK);
    }
    if node.config().members.is_empty() {
        return Err(errors::NO_PEER_ADDRESS);
    }
    if node.status().is_former_member(id) {
        return Err(errors::former_member(id));
    }
    match node.status().members().into_iter().find(|member| member.id == id) {
        Some(existing) if (&existing.host, existing.port) != (&host, port) => {
            Err(errors::member_at_other_address(id, &address(&existing.host, existing.port)))
        }
        Some(existing) if existing.is_voter && goal == LearnerGoal::Learner => {
            Err(errors::already_voter(id))
        }
        Some(_) => Ok(Reply::Ok),
        None => {
            let (member, required_bytes) =
                (Member { id, host, port }, node.replica.required_capacity());
            let change = MembershipChange::Add { member, goal, required_bytes };
            Ok(integer(node.replica.raft(&node.front.env).change_members(change)))
        }
    }
}

fn promote(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    check_is_leader(node)?;
    let MemberInfo { id, is_voter, .. } = member(node, argv.get(2))?;
    if is_voter {
        return Ok(Reply::Ok);
    }
    let machine = node.replica.machine();
    if machine.gateways().is_too_small(id) {
        let (capacity, required) =
            (machine.gateways().capacity_of(id), node.replica.required_capacity());
        let error = ChangeError::TooSmall { id, capacity, required };
        return Err(ReplyError::new(format!("ERR {error}. Nothing was changed.")));
    }
    Ok(integer(node.replica.raft(&node.front.env).change_members(MembershipChange::Promote { id })))
}

/// A leader that is asked to remove itself transfers leadership and then rejects the change. The
/// command must be sent again to the new leader.
fn remove(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    check_is_leader(node)?;
    if node.status().is_former_member(id(argv.get(2))?) {
        return Ok(Reply::Ok);
    }
    let MemberInfo { id, .. } = member(node, argv.get(2))?;
    if node.status().members().len() == 1 {
        return Err(errors::CANNOT_REMOVE_LAST_NODE);
    }
    Ok(integer(node.replica.raft(&node.front.env).change_members(MembershipChange::Remove { id })))
}

/// Returns the member with the given id.
fn member(node: &Context<'_>, arg: Option<&&[u8]>) -> Result<MemberInfo, ReplyError> {
    let (id, members) = (id(arg)?, node.status().members());
    members.into_iter().find(|member| member.id == id).ok_or(errors::NO_SUCH_NODE)
}
