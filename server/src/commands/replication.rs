//! Commands for replication roles and leadership transfer.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, Keys, categories, flags,
};
use steadfast_replication::api::MemberInfo;
use steadfast_replication::types::Role;

use super::LocalHandler::{self, Plain};
use super::replies::integer;
use super::{Context, LocalOutcome};
use crate::client::session::Session;
use crate::errors;
use crate::info::topology::{self, ReportedRole};

pub(super) const SYNC: &CommandSpec<LocalHandler> = &CommandSpec {
    name: "SYNC",
    arity: Arity::Exactly(1),
    keys: Keys::None,
    flags: flags!(ADMIN | NO_MULTI),
    categories: categories!(),
    handler: LocalHandler::Dump,
    summary: "Sends all data as an RDB file, and then closes the connection.",
    syntax: "",
    since: "1.0.0",
    complexity: "O(N) in the number of keys, done incrementally",
};

pub(super) const FAMILY: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Server,
    commands: &[
        CommandSpec {
            name: "FAILOVER",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE),
            categories: categories!(),
            handler: Plain(failover),
            summary: "Not supported, because failover is automatic and loses no data.",
            syntax: "",
            since: "6.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "PSYNC",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(ADMIN | NO_MULTI),
            categories: categories!(),
            handler: Plain(|_, _, _| Err(errors::NO_REPLICAS)),
            summary: "Not supported, because Redis cannot replicate from a node. Use SYNC to get a \
                 copy of the data.",
            syntax: "replicationid offset",
            since: "2.8.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "RAFT|STEPDOWN",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(ADMIN | NO_MULTI | WHILE_DIVERGED),
            categories: categories!(),
            handler: Plain(stepdown),
            summary: "Transfers leadership to another node. Must be sent to the leader.",
            syntax: "",
            since: "7.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "RAFT|TRANSFER",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(ADMIN | NO_MULTI | WHILE_DIVERGED),
            categories: categories!(),
            handler: Plain(transfer),
            summary: "Transfers leadership to the given node. Must be sent to the leader.",
            syntax: "node-id",
            since: "7.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "REPLCONF",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE),
            categories: categories!(),
            handler: Plain(replconf),
            summary: "Sets options for SYNC. SYNC requires `REPLCONF rdb-only 1` to be sent first.",
            syntax: "[option value [option value ...]]",
            since: "3.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "REPLICAOF",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE),
            categories: categories!(),
            handler: Plain(replicaof),
            summary: "Accepts NO ONE, which has no effect. Replicating from another server is not \
                 supported.",
            syntax: "host port | NO ONE",
            since: "5.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "ROLE",
            arity: Arity::Exactly(1),
            keys: Keys::None,
            flags: flags!(FAST),
            categories: categories!(ADMIN | DANGEROUS),
            handler: Plain(role),
            summary: "Returns the replication role, as INFO reports it.",
            syntax: "",
            since: "2.8.12",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SLAVEOF",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE),
            categories: categories!(),
            handler: Plain(replicaof),
            summary: "The old name of REPLICAOF.",
            syntax: "host port | NO ONE",
            since: "1.0.0",
            complexity: "O(1)",
        },
        *SYNC,
    ],
};

fn failover(_: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    Err(errors::NO_FAILOVER)
}

/// OK means only that the transfer was requested. `INFO raft` shows the new leader.
fn stepdown(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    check_is_leader(node)?;
    if node.status().members().len() <= 1 {
        return Err(errors::NO_OTHER_NODE);
    }
    node.replica.raft(&node.front.env).transfer_leadership(None);
    Ok(Reply::Ok)
}

fn transfer(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let id = argv.get(2).and_then(|arg| parse_int(arg)).and_then(|id| u64::try_from(id).ok());
    let members = node.status().members();
    let target = id.and_then(|id| members.iter().find(|member| member.id == id));
    check_is_leader(node)?;
    let Some(MemberInfo { id, is_voter, .. }) = target.cloned() else {
        return Err(errors::NO_SUCH_NODE);
    };
    if !is_voter {
        return Err(errors::LEARNER_CANNOT_LEAD);
    }
    if id != node.replica.node_id() {
        if !node.status().is_connected(id) {
            return Err(errors::NODE_UNREACHABLE);
        }
        node.replica.raft(&node.front.env).transfer_leadership(Some(id));
    }
    Ok(Reply::Ok)
}

pub(super) fn check_is_leader(node: &Context<'_>) -> Result<(), ReplyError> {
    if node.status().role() == Role::Leader {
        return Ok(());
    }
    Err(errors::not_leader(node.status().leader_id()))
}

/// Accepts the options that Redis replicas send. The replica is rejected later, when it sends
/// PSYNC.
fn replconf(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let (pairs, rest) = argv[1..].as_chunks::<2>();
    if !rest.is_empty() {
        return Err(ReplyError::SYNTAX);
    }
    for [option, value] in pairs {
        if option.eq_ignore_ascii_case(b"rdb-only") {
            session.rdb_only = *value == b"1";
        }
        // Only the backup tool knows whether a dump was verified and stored.
        if option.eq_ignore_ascii_case(b"backup-stored") && *value == b"1" {
            let now_ms = node.front.env.wall_ms();
            node.status().record_backup(now_ms, now_ms);
        }
        if option.eq_ignore_ascii_case(b"rdb-filter-only") && !value.is_empty() {
            return Err(errors::FILTERED_DUMP_UNSUPPORTED);
        }
    }
    Ok(Reply::Ok)
}

/// Every node already accepts writes, so `NO ONE` has no effect, as on a Redis master.
fn replicaof(_: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let is_no_one = matches!(argv, [_, host, port] if host.eq_ignore_ascii_case(b"NO") && port.eq_ignore_ascii_case(b"ONE"));
    if is_no_one { Ok(Reply::Ok) } else { Err(errors::NO_REPLICAOF) }
}

/// Reports the role `sentinel` on the Sentinel port. For the other roles, the offset is the applied
/// index.
fn role(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let text = |text: &str| Reply::bulk_owned(text);
    if session.endpoints.is_sentinel_port {
        let masters = Reply::Array(vec![text(&node.config().sentinel_master)]);
        return Ok(Reply::Array(vec![text("sentinel"), masters]));
    }
    let index = node.machine().applied_index();
    let offset = integer(index);
    Ok(Reply::Array(match topology::role(node.view(), Some(session)) {
        ReportedRole::Master(replicas) => {
            let replicas = replicas.into_iter().map(|replica| {
                let fields = [replica.host, replica.port.to_string(), index.to_string()];
                Reply::Array(fields.into_iter().map(Reply::bulk_owned).collect())
            });
            vec![text("master"), offset, Reply::Array(replicas.collect())]
        }
        ReportedRole::Replica { master, is_connected } => {
            let state = if is_connected { "connected" } else { "connect" };
            let port = Reply::Int(i64::from(master.port));
            vec![text("slave"), text(&master.host), port, text(state), offset]
        }
    }))
}
