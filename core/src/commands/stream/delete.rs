//! XACKDEL and XDELEX (Redis 8.2). These commands delete entries, with options for entries that
//! consumer groups still reference. Test scripts: tests/scripts/stream.

use alloc::vec::Vec;

use super::{PENDING_EDITS, parse_ids};
use crate::base::cost::{self, FREE_PASSES, SEARCH};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::commands::options::count::at_least;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup as Families, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::state::notify::EventClass;
use crate::txn::{Handler, Txn, View};
use crate::types::{ConsumerGroup, Stream, StreamId};

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: Families::Stream,
    commands: &[
        CommandSpec {
            name: "XACKDEL",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RW_UPDATE_DELETE),
            flags: flags!(FAST | RELEASES),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xackdel),
            summary: "Acknowledges entries for a consumer group and removes them from the stream in \
                 one step.",
            syntax: "key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
            since: "8.2.0",
            complexity: "O(1) per ID",
        },
        CommandSpec {
            name: "XDELEX",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RW_DELETE),
            flags: flags!(FAST),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xdelex),
            summary: "Removes stream entries by ID, with control over references from consumer groups.",
            syntax: "key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
            since: "8.2.0",
            complexity: "O(1) per ID",
        },
    ],
};

/// How a deletion treats references from consumer groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum RefPolicy {
    /// KEEPREF: pending IDs remain after the entry is deleted.
    #[default]
    Keep,
    /// DELREF: the ID is removed from every pending entries list.
    Delete,
    /// ACKED: the entry is deleted only if every group has read and acknowledged it.
    RequireAcked,
}

/// The result for one ID. The discriminant is the reply code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DeleteOutcome {
    Missing = -1,
    Deleted = 1,
    StillReferenced = 2,
}

impl RefPolicy {
    pub(super) fn parse(args: &mut Args<'_>) -> Option<Self> {
        let all =
            [("KEEPREF", Self::Keep), ("DELREF", Self::Delete), ("ACKED", Self::RequireAcked)];
        args.consume_one_of(&all)
    }

    /// Returns the consumer groups that must be checked when deleting `entries` entries, and
    /// charges for that work.
    ///
    /// # Errors
    /// Checking every group for every entry would exceed the work limit.
    pub(super) fn groups(
        self,
        view: &View<'_>,
        stream: &Stream,
        entries: usize,
    ) -> Result<Vec<ConsumerGroup>> {
        if self == Self::Keep || entries == 0 {
            return Ok(Vec::new());
        }
        view.budget().reserve_each(stream.metadata.group_count(), size_of::<ConsumerGroup>())?;
        let groups = stream.metadata.groups().inspect(|(name, _)| view.work().read(name));
        let groups: Vec<_> = groups.map(|(_, group)| group).collect();
        let cause = "it looks up each entry in many consumer groups";
        cost::check_excess(groups.len().saturating_sub(FREE_PASSES), entries * SEARCH, cause)?;
        view.work().search(groups.len() * entries);
        Ok(groups)
    }

    /// Deletes one entry. `groups` is the result of [`Self::groups`].
    pub(super) fn delete(
        self,
        stream: &mut Stream,
        groups: &[ConsumerGroup],
        id: StreamId,
    ) -> DeleteOutcome {
        match self {
            Self::Keep => {}
            Self::Delete => groups.iter().for_each(|group| {
                stream.metadata.acknowledge(group, id);
            }),
            Self::RequireAcked => {
                let is_referenced = groups.iter().any(|group| {
                    group.last_delivered < id || stream.metadata.pending(group, id).is_some()
                });
                if is_referenced {
                    return DeleteOutcome::StillReferenced;
                }
            }
        }
        if stream.delete(id) { DeleteOutcome::Deleted } else { DeleteOutcome::Missing }
    }
}

/// Parses the reference policy and the IDs, which follow the key and group.
fn parse_delete_args(mut args: Args<'_>) -> Result<(RefPolicy, Vec<StreamId>)> {
    let (mut ref_policy, mut parsed_ids) = (None, None);
    while args.has_more() {
        if parsed_ids.is_none() && args.consume("IDS") {
            let count = at_least(1, args.bytes()?, "ERR Number of IDs must be a positive integer")?;
            let text = "ERR The `numids` parameter must match the number of arguments";
            let id_args = args.next_n(count).ok_or_else(|| ReplyError::from_static(text))?;
            parsed_ids = Some(parse_ids(id_args)?);
        } else if ref_policy.is_none()
            && let Some(found) = RefPolicy::parse(&mut args)
        {
            ref_policy = Some(found);
        } else {
            return Err(ReplyError::SYNTAX);
        }
    }
    Ok((ref_policy.unwrap_or_default(), parsed_ids.ok_or(ReplyError::SYNTAX)?))
}

fn xackdel(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, name) = (args.bytes()?, args.bytes()?);
    let (ref_policy, ids) = parse_delete_args(args)?;
    let group = tx.get::<Stream>(key)?.and_then(|stream| stream.metadata.group(name));
    delete(tx, key, ref_policy, ids, |stream, groups, id| {
        let is_pending = group.is_some_and(|group| stream.metadata.acknowledge(&group, id));
        match is_pending.then(|| ref_policy.delete(stream, groups, id)) {
            None => DeleteOutcome::Missing,
            Some(DeleteOutcome::Missing) => DeleteOutcome::Deleted, // the entry was already deleted
            Some(outcome) => outcome,
        }
    })
}

fn xdelex(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let (ref_policy, ids) = parse_delete_args(args)?;
    delete(tx, key, ref_policy, ids, |stream, groups, id| ref_policy.delete(stream, groups, id))
}

/// Calls `delete_one` for each ID in order, and replies with the outcomes.
fn delete(
    tx: &mut Txn<'_>,
    key: &[u8],
    ref_policy: RefPolicy,
    ids: Vec<StreamId>,
    mut delete_one: impl FnMut(&mut Stream, &[ConsumerGroup], StreamId) -> DeleteOutcome,
) -> Result<Reply<'static>> {
    let to_reply = |all: Vec<DeleteOutcome>| {
        Reply::Array(all.into_iter().map(|outcome| Reply::Int(outcome as i64)).collect())
    };
    let Some(stream) = tx.get::<Stream>(key)? else {
        return Ok(to_reply(ids.iter().map(|_| DeleteOutcome::Missing).collect()));
    };
    let groups = ref_policy.groups(&tx.view(), stream, ids.len())?;
    tx.view().work().search(ids.len());
    tx.expect_edits(PENDING_EDITS * groups.len() * ids.len());
    let (all, any_deleted) = tx.change_stream(key, |stream| {
        let length = stream.len();
        let all: Vec<DeleteOutcome> =
            ids.into_iter().map(|id| delete_one(stream, &groups, id)).collect();
        ((all, stream.len() < length), true)
    })?;
    if any_deleted {
        tx.notify(EventClass::Stream, "xdel", key);
    }
    Ok(to_reply(all))
}
