//! The QUEUE commands, which make `BLPOP` and `BRPOP` deliver the elements of chosen lists at least
//! once. See docs/guides/queues.md. Tests: tests/scripts/list/queue.golden.

use alloc::format;
use alloc::vec;

use crate::base::error::{ReplyError, Result};
use crate::base::key_hash::slot_of;
use crate::base::reply::Reply;
use crate::commands::options::definition::{check_name, check_pattern, fields, non_negative};
use crate::shard::is_pattern_in_slot;
use crate::spec::args::{Args, keyword};
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::state::tables::queue_rules::QueueRule;
use crate::txn::{Handler, Txn, View};

/// The maximum number of rules. Every blocking pop is matched against all of them.
const RULES_MAX: usize = 64;
const DEFAULT_RETRIES: u64 = 3;

const DEAD_LETTER_IN_OTHER_SLOT: ReplyError = ReplyError::from_static(
    "CROSSSLOT with shards, the DEADLETTER key must be in the slot of its queues; the rule was not \
     changed. Start the pattern and the key with the same hash tag, or leave out DEADLETTER",
);

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::List,
    commands: &[
        CommandSpec {
            name: "QUEUE|ACK",
            arity: Arity::AtLeast(2),
            keys: Keys::Range { first: 2, last: -1, step: 1, flags: KeyFlags::RW },
            flags: flags!(FAST | RELEASES),
            categories: categories!(WRITE | LIST),
            handler: Handler::Write(ack),
            summary: "Acknowledges the connection's pending job, so that it is not redelivered.",
            syntax: "[key]",
            since: "0.1.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "QUEUE|DEL",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(ADMIN | NO_SCRIPT | CHANGES_DEFINITIONS),
            categories: categories!(),
            handler: Handler::Write(del),
            summary: "Deletes the redelivery rule for a key pattern.",
            syntax: "pattern [DB index]",
            since: "0.1.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "QUEUE|LIST",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(ADMIN | NO_SCRIPT),
            categories: categories!(),
            handler: Handler::Read(list),
            summary: "Lists the redelivery rules of all databases.",
            syntax: "",
            since: "0.1.0",
            complexity: "O(N) for N rules",
        },
        CommandSpec {
            name: "QUEUE|PENDING",
            arity: Arity::Exactly(3),
            keys: Keys::at(2, KeyFlags::RO_ACCESS),
            flags: flags!(NO_SCRIPT | HIDES_MISSES | NONDETERMINISTIC),
            categories: categories!(READ | LIST),
            handler: Handler::Read(pending),
            summary: "Lists the jobs that were popped from a queue and not acknowledged yet.",
            syntax: "key",
            since: "0.1.0",
            complexity: "O(N) for N pending jobs in all queues",
        },
        CommandSpec {
            name: "QUEUE|SET",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(ADMIN | NO_SCRIPT | CHANGES_DEFINITIONS),
            categories: categories!(),
            handler: Handler::Write(set),
            summary: "Redelivers the unacknowledged jobs of the lists that match a key pattern.",
            syntax: "pattern [DB index] [TIMEOUT milliseconds] [RETRIES count] [DEADLETTER key]",
            since: "0.1.0",
            complexity: "O(N) for N rules",
        },
    ],
};

fn ack(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (_subcommand, key) = (args.bytes()?, args.bytes().ok());
    args.end()?;
    // The key lets a cluster client choose a shard. After a move, it may hold another job there.
    let is_other = key.is_some_and(|key| tx.holds_job_in_other_slot(key));
    Ok(Reply::flag(!is_other && tx.acknowledge_job()))
}

fn del(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (_subcommand, pattern) = (args.bytes()?, args.bytes()?);
    let db = if args.consume("DB") { tx.database(args.database_index()?)? } else { tx.db() };
    args.end()?;
    Ok(Reply::flag(check_name("pattern", pattern).is_ok() && tx.delete_queue_rule(db, pattern)))
}

fn list<'a>(view: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    let rules = view.queue_rules().map(|rule| {
        fields(vec![
            ("pattern", Reply::bulk(rule.pattern)),
            ("db", Reply::Int(rule.db as i64)),
            ("timeout", Reply::Int(rule.timeout_ms as i64)),
            ("retries", Reply::Int(rule.retries as i64)),
            ("deadletter", rule.dead_letter.map_or(Reply::Nil, Reply::bulk)),
        ])
    });
    Ok(Reply::Array(rules.collect()))
}

fn pending<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (_subcommand, key) = (args.bytes()?, args.bytes()?);
    let jobs = view.pending_jobs(key);
    view.budget().reserve_each(jobs.len(), 11 * size_of::<Reply<'_>>())?;
    let jobs = jobs.into_iter().map(|job| {
        fields(vec![
            ("element", Reply::bulk(job.element)),
            ("node", Reply::Int(job.owner.node as i64)),
            ("client", Reply::Int(job.owner.client as i64)),
            ("age", Reply::Int(view.clock().0.saturating_sub(job.popped_at) as i64)),
            ("deliveries", Reply::Int(job.deliveries as i64)),
        ])
    });
    Ok(Reply::Array(jobs.collect()))
}

fn set(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (_subcommand, pattern) = (args.bytes()?, check_pattern(args.bytes()?)?);
    let (db, retries) = (tx.db(), DEFAULT_RETRIES);
    let mut rule = QueueRule { db, pattern, timeout_ms: 0, retries, dead_letter: None };
    while let Some(option) = args.next_arg() {
        match keyword(option).as_slice() {
            b"DB" => rule.db = tx.database(args.database_index()?)?,
            b"TIMEOUT" => rule.timeout_ms = non_negative("TIMEOUT", args.int()?)?,
            b"RETRIES" => rule.retries = non_negative("RETRIES", args.int()?)?,
            b"DEADLETTER" => rule.dead_letter = Some(check_name("DEADLETTER key", args.bytes()?)?),
            _ => return Err(ReplyError::SYNTAX),
        }
    }
    let is_in_queue_slot = |key| is_pattern_in_slot(pattern, b"*?[\\", slot_of(key));
    if tx.view().shard().is_some() && !rule.dead_letter.is_none_or(is_in_queue_slot) {
        return Err(DEAD_LETTER_IN_OTHER_SLOT);
    }
    let others = tx.view().queue_rules().filter(|it| (it.db, it.pattern) != (rule.db, pattern));
    if others.count() >= RULES_MAX {
        return Err(ReplyError::new(format!(
            "ERR there are already {RULES_MAX} queue rules; the rule was not added. Use broader \
             patterns, or delete a rule with QUEUE DEL"
        )));
    }
    tx.put_queue_rule(&rule);
    Ok(Reply::Ok)
}
