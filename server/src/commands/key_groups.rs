//! Adds up the keys of one step of a scan by group, for `INSPECT PREFIXES` and `INSPECT GROUPS`. The
//! size of the reply has a limit, however the keys are named.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use steadfast_core::base::reply::Reply;
use steadfast_core::machine::{ScannedKey, TypeName};

use super::replies::integer;

/// The most groups in one reply.
const GROUPS_MAX: usize = 50;
/// The most keys that a reply lists for one group.
const LISTED_KEYS_MAX: usize = 25;
const SEPARATOR: u8 = b':';
/// Words that the names of locks and queues often contain.
const PURPOSE_WORDS: [&str; 4] = ["lock", "mutex", "queue", "job"];

/// What the keys of a group have in common.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupId<'a> {
    kind: &'static str,
    prefix: &'a [u8],
    /// Distinguishes groups with the same prefix. The value has no other meaning.
    class: u32,
}

impl<'a> GroupId<'a> {
    /// Groups the keys that begin with `parent` by the next part of their names. Keys without a
    /// further separator form the group `keys`.
    pub(super) fn by_prefix(name: &'a [u8], parent: &[u8]) -> Option<Self> {
        let separator = name.strip_prefix(parent)?.iter().position(|byte| *byte == SEPARATOR);
        let (kind, length) = separator.map_or(("keys", 0), |at| ("prefix", at + 1));
        Some(Self { kind, prefix: &name[..parent.len() + length], class: 0 })
    }

    /// Groups locks, lists and streams by their likely purpose. A session that was set with `NX`
    /// looks like a lock, but rarely has both the TTL and the kind of name that a lock has. The
    /// prefix has at most `depth` parts, and ends before the first digit, which suggests an ID.
    pub(super) fn by_use(key: ScannedKey<'a>, depth: usize) -> Option<Self> {
        let (kind, lock_class) = match key.type_name {
            TypeName::List => ("list", 0),
            TypeName::Stream => ("stream", 0),
            _ => ("lock", key.lock_class?),
        };
        let before_id = key.name.split(u8::is_ascii_digit).next().unwrap_or_default();
        let parts = before_id.split_inclusive(|byte| *byte == SEPARATOR).take(depth);
        let length = parts.filter(|part| part.ends_with(&[SEPARATOR])).map(<[u8]>::len).sum();
        let name = String::from_utf8_lossy(key.name).to_ascii_lowercase();
        let names_purpose = PURPOSE_WORDS.iter().any(|word| name.contains(word));
        let has_id = before_id.len() < key.name.len();
        let class = u32::from_le_bytes([lock_class, has_id.into(), names_purpose.into(), 0]);
        Some(Self { kind, prefix: &key.name[..length], class })
    }
}

#[derive(Default)]
struct Group<'a> {
    keys: u64,
    bytes: u64,
    /// The names and sizes of the largest keys, in descending order of size.
    largest: Vec<(&'a [u8], u64)>,
}

/// The totals of each group.
#[derive(Default)]
pub(super) struct KeyGroups<'a>(BTreeMap<GroupId<'a>, Group<'a>>);

impl<'a> KeyGroups<'a> {
    pub(super) fn add(&mut self, id: GroupId<'a>, key: ScannedKey<'a>) {
        // The keys of a prefix are listed one level further down.
        let listed_max = if id.kind == "prefix" { 1 } else { LISTED_KEYS_MAX };
        let group = self.0.entry(id).or_default();
        group.keys += 1;
        group.bytes += key.bytes;
        let rank = group.largest.partition_point(|(_, bytes)| *bytes >= key.bytes);
        if rank < listed_max {
            group.largest.truncate(listed_max - 1);
            group.largest.insert(rank, (key.name, key.bytes));
        }
    }

    /// Returns `[kind, prefix, class, keys, bytes, [name, bytes, ...]]` for the largest groups. The
    /// remaining groups are added up under the kind `other`.
    pub(super) fn into_reply(self) -> Reply<'static> {
        let mut groups: Vec<_> = self.0.into_iter().collect();
        if groups.len() > GROUPS_MAX {
            groups.sort_by_key(|(_, group)| Reverse(group.bytes));
            let mut other = Group::default();
            for (_, group) in groups.drain(GROUPS_MAX..) {
                other.keys += group.keys;
                other.bytes += group.bytes;
            }
            groups.push((GroupId { kind: "other", prefix: b"", class: 0 }, other));
        }
        let describe = |(id, group): (GroupId<'_>, Group<'_>)| {
            let largest = group.largest.into_iter();
            let largest =
                largest.flat_map(|(name, bytes)| [Reply::bulk_owned(name), integer(bytes)]);
            Reply::Array(vec![
                Reply::bulk(id.kind.as_bytes()),
                Reply::bulk_owned(id.prefix),
                integer(id.class),
                integer(group.keys),
                integer(group.bytes),
                Reply::Array(largest.collect()),
            ])
        };
        Reply::Array(groups.into_iter().map(describe).collect())
    }
}
