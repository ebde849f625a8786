//! Commands that delete entries with a thought for the groups that know of them, as Redis 8.2 has them. Table first; handlers below in the
//! same order. Scripts: tests/scripts/stream.

use alloc::vec::Vec;

use super::{PENDING_EDITS, ids};
use crate::base::cost::{self, FREE_PASSES, SEARCH};
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandSpec, Family, Group as Families, KeyFlags, Keys, categories, flags,
};
use crate::state::notify::Class;
use crate::txn::{Handler, Txn, View};
use crate::types::{Group, Id, Stream};

pub(in crate::commands) const FAMILY: Family<Handler> = Family {
    group: Families::Stream,
    commands: &[
        CommandSpec {
            name: "XACKDEL",
            arity: Arity::AtLeast(6),
            keys: Keys::at(1, KeyFlags::RW_UPDATE_DELETE),
            flags: flags!(FAST),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xackdel),
            summary: "Acknowledges and deletes one or multiple messages for a stream consumer group.",
            syntax: "key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
            since: "8.2.0",
            complexity: "O(1) for each message ID processed.",
        },
        CommandSpec {
            name: "XDELEX",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RW_DELETE),
            flags: flags!(FAST),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xdelex),
            summary: "Deletes one or multiple entries from the stream.",
            syntax: "key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
            since: "8.2.0",
            complexity: "O(1) for each single item to delete in the stream, regardless of the stream size.",
        },
    ],
};

/// What an entry is deleted with.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum References {
    /// What is pending stays so, and has no entry any more.
    #[default]
    Stay,
    /// Nothing of it is pending any more.
    Go,
    /// It is deleted only if every group was given it and has acknowledged it.
    MustBeNone,
}

/// What became of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Deleted {
    Missing = -1,
    Yes = 1,
    Wanted = 2,
}

impl References {
    pub(super) fn eat(args: &mut Args<'_>) -> Option<Self> {
        let all = [("KEEPREF", Self::Stay), ("DELREF", Self::Go), ("ACKED", Self::MustBeNone)];
        all.into_iter().find(|(word, _)| args.eat(word)).map(|(_, references)| references)
    }

    /// Returns the consumer groups that must be consulted to delete `entries` entries, and counts that work.
    ///
    /// # Errors
    /// Consulting every group for every entry would exceed the limit on work.
    pub(super) fn groups(
        self,
        view: &View<'_>,
        stream: &Stream,
        entries: usize,
    ) -> Result<Vec<Group>> {
        if self == Self::Stay || entries == 0 {
            return Ok(Vec::new());
        }
        view.budget().reserve_each(stream.ledger.group_count(), size_of::<Group>())?;
        let groups = stream.ledger.groups().inspect(|(name, _)| view.work().read(name));
        let groups: Vec<_> = groups.map(|(_, group)| group).collect();
        let cause = "it looks up each entry in many consumer groups";
        cost::check_excess(groups.len().saturating_sub(FREE_PASSES), entries * SEARCH, cause)?;
        view.work().search(groups.len() * entries);
        Ok(groups)
    }

    /// Deletes one entry. `groups` is the result of [`Self::groups`].
    pub(super) fn delete(self, stream: &mut Stream, groups: &[Group], id: Id) -> Deleted {
        match self {
            Self::Stay => {}
            Self::Go => groups.iter().for_each(|group| {
                stream.ledger.acknowledge(group, id);
            }),
            Self::MustBeNone => {
                let is_wanted = groups
                    .iter()
                    .any(|group| group.last < id || stream.ledger.pending(group, id).is_some());
                if is_wanted {
                    return Deleted::Wanted;
                }
            }
        }
        if stream.delete(id) { Deleted::Yes } else { Deleted::Missing }
    }
}

/// The words behind the key, and the group if there is one: ids, and what they are deleted with.
fn asked(mut args: Args<'_>) -> Result<(References, Vec<Id>)> {
    let (mut references, mut ids_asked) = (None, None);
    while args.has_more() {
        if ids_asked.is_none() && args.eat("IDS") {
            let count = parse_int(args.bytes()?).and_then(|count| usize::try_from(count).ok());
            let count = count.filter(|count| *count > 0);
            let count =
                count.ok_or(ReplyError::fixed("ERR Number of IDs must be a positive integer"))?;
            if args.left() < count {
                let text = "ERR The `numids` parameter must match the number of arguments";
                return Err(ReplyError::fixed(text));
            }
            let words: Vec<&[u8]> = (0..count).filter_map(|_| args.maybe()).collect();
            ids_asked = Some(ids(&words)?);
        } else if references.is_none()
            && let Some(found) = References::eat(&mut args)
        {
            references = Some(found);
        } else {
            return Err(ReplyError::SYNTAX);
        }
    }
    Ok((references.unwrap_or_default(), ids_asked.ok_or(ReplyError::SYNTAX)?))
}

fn xackdel(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, name) = (args.bytes()?, args.bytes()?);
    let (references, ids) = asked(args)?;
    let group = tx.get::<Stream>(key)?.and_then(|stream| stream.ledger.group(name));
    delete(tx, key, references, ids, |stream, groups, id| {
        let is_pending = group.is_some_and(|group| stream.ledger.acknowledge(&group, id));
        match is_pending.then(|| references.delete(stream, groups, id)) {
            None => Deleted::Missing,
            Some(Deleted::Missing) => Deleted::Yes, // it was deleted before
            Some(deleted) => deleted,
        }
    })
}

fn xdelex(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let (references, ids) = asked(args)?;
    delete(tx, key, references, ids, |stream, groups, id| references.delete(stream, groups, id))
}

/// Deletes one entry after the other; answers what became of each.
fn delete(
    tx: &mut Txn<'_>,
    key: &[u8],
    references: References,
    ids: Vec<Id>,
    mut one: impl FnMut(&mut Stream, &[Group], Id) -> Deleted,
) -> Result<Reply<'static>> {
    let answers = |all: Vec<Deleted>| {
        Reply::Array(all.into_iter().map(|deleted| Reply::Int(deleted as i64)).collect())
    };
    let Some(stream) = tx.get::<Stream>(key)? else {
        return Ok(answers(ids.iter().map(|_| Deleted::Missing).collect()));
    };
    let groups = references.groups(&tx.view(), stream, ids.len())?;
    tx.view().work().search(ids.len());
    tx.expect_edits(PENDING_EDITS * groups.len() * ids.len());
    let (all, shrinks) = tx.change_stream(key, |stream| {
        let length = stream.len();
        let all: Vec<Deleted> = ids.into_iter().map(|id| one(stream, &groups, id)).collect();
        ((all, stream.len() < length), true)
    })?;
    if shrinks {
        tx.notify(Class::Stream, "xdel", key);
    }
    Ok(answers(all))
}
