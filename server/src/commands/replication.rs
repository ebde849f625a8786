//! Commands about who leads and who follows. Table first; handlers below in the same order.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{Arity, CommandSpec, Family, Group, Keys, categories, flags};
use steadfast_replication::api::KnownMember;
use steadfast_replication::types::Role;

use super::LocalHandler::{self, Plain};
use super::{Context, LocalOutcome};
use crate::client::session::Session;
use crate::errors;
use crate::info::topology::{self, ReportedRole};

pub(super) const FAMILY: Family<LocalHandler> = Family {
    group: Group::Server,
    commands: &[
        CommandSpec {
            name: "FAILOVER",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE),
            categories: categories!(),
            handler: Plain(failover),
            summary: "Is refused: leadership moves by itself, without loss.",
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
            handler: Plain(|_, _, _| Err(errors::NO_REPLICAS).into()),
            summary: "Is refused: no Redis can follow a node. SYNC copies one.",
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
            summary: "Has another node lead; asked of the leader.",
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
            summary: "Has the given node lead; asked of the leader.",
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
            summary: "Says what SYNC is to send: `rdb-only 1` goes before it.",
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
            summary: "Accepts NO ONE, which changes nothing. Following another server is refused.",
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
            summary: "An older name of REPLICAOF.",
            syntax: "host port | NO ONE",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SYNC",
            arity: Arity::Exactly(1),
            keys: Keys::None,
            flags: flags!(ADMIN | NO_MULTI),
            categories: categories!(),
            handler: LocalHandler::Dump,
            summary: "Answers the whole state as an RDB file, and ends the connection.",
            syntax: "",
            since: "1.0.0",
            complexity: "O(N) where N is the number of keys, in steps",
        },
    ],
};

fn failover(_: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    Err(errors::NO_FAILOVER).into()
}

/// The answer says that it was asked for: who leads then, `INFO raft` tells.
fn stepdown(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let asked = check_leads(node).and_then(|()| {
        if node.status().members().len() <= 1 {
            return Err(errors::NOBODY_ELSE);
        }
        node.replica.raft().transfer_leadership(None);
        Ok(Reply::Ok)
    });
    asked.into()
}

fn transfer(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let id = argv.get(2).and_then(|word| parse_int(word)).and_then(|id| u64::try_from(id).ok());
    let members = node.status().members();
    let known = id.and_then(|id| members.iter().find(|member| member.id == id));
    let asked = check_leads(node).and_then(|()| {
        let Some(KnownMember { id, votes, .. }) = known.cloned() else {
            return Err(errors::NO_SUCH_NODE);
        };
        if !votes {
            return Err(errors::LEARNERS_DO_NOT_LEAD);
        }
        if id != node.replica.node_id() {
            if !node.status().is_connected(id) {
                return Err(errors::NODE_OUT_OF_REACH);
            }
            node.replica.raft().transfer_leadership(Some(id));
        }
        Ok(Reply::Ok)
    });
    asked.into()
}

pub(super) fn check_leads(node: &Context<'_>) -> Result<(), ReplyError> {
    if node.status().role() == Role::Leader {
        return Ok(());
    }
    Err(errors::does_not_lead(node.status().leader_id()))
}

/// What Redis's replicas say of themselves is accepted: they are told at PSYNC that there is nothing to follow.
fn replconf(session: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let (pairs, rest) = argv[1..].as_chunks::<2>();
    if !rest.is_empty() {
        return Err(ReplyError::SYNTAX).into();
    }
    for [option, value] in pairs {
        if option.eq_ignore_ascii_case(b"rdb-only") {
            session.takes_dump = *value == b"1";
        }
        if option.eq_ignore_ascii_case(b"rdb-filter-only") && !value.is_empty() {
            return Err(errors::DUMPS_ARE_WHOLE).into();
        }
    }
    LocalOutcome::Reply(Reply::Ok)
}

/// Every node takes writes already, so `NO ONE` has nothing to change, as on a Redis master.
fn replicaof(_: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let is_no_one = matches!(argv, [_, host, port] if host.eq_ignore_ascii_case(b"NO") && port.eq_ignore_ascii_case(b"ONE"));
    if is_no_one { Ok(Reply::Ok) } else { Err(errors::NO_REPLICAOF) }.into()
}

/// At its port a sentinel says that it is one. Otherwise the offset is the applied index.
fn role(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let text = |text: &str| Reply::bulk_owned(text);
    if session.ends.at_sentinel {
        let masters = Reply::Array(vec![text(&node.config().sentinel_master)]);
        return LocalOutcome::Reply(Reply::Array(vec![text("sentinel"), masters]));
    }
    let index = node.machine().applied_index();
    let offset = i64::try_from(index).unwrap_or(i64::MAX);
    LocalOutcome::Reply(Reply::Array(match topology::role(node.view(), Some(session)) {
        ReportedRole::Master(replicas) => {
            let replicas = replicas.into_iter().map(|replica| {
                let words = [replica.host, replica.port.to_string(), index.to_string()];
                Reply::Array(words.into_iter().map(Reply::bulk_owned).collect())
            });
            vec![text("master"), Reply::Int(offset), Reply::Array(replicas.collect())]
        }
        ReportedRole::Replica { master, is_connected } => {
            let state = if is_connected { "connected" } else { "connect" };
            let port = Reply::Int(i64::from(master.port));
            vec![text("slave"), text(&master.host), port, text(state), Reply::Int(offset)]
        }
    }))
}
