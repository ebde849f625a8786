//! ACL categories: a command is in those that follow from its flags and its group, as in Redis. ACL rules, ACL CAT and COMMAND read them.

use crate::commands::{Flags, Group};

/// A set of categories.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Categories(u32);

/// All of them, in Redis's order.
const NAMES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// Commands about the connection that stand in another group.
const OF_CONNECTIONS: [&str; 5] = ["ASKING", "READONLY", "READWRITE", "WAIT", "WAITAOF"];

/// Commands that read, and are in the category of no group.
const IN_NO_GROUP: [&str; 2] = ["LOLWUT", "MEMORY|USAGE"];

impl Categories {
    const KEYSPACE: Self = Self(1);
    const READ: Self = Self(1 << 1);
    const WRITE: Self = Self(1 << 2);
    const SET: Self = Self(1 << 3);
    const SORTED_SET: Self = Self(1 << 4);
    const LIST: Self = Self(1 << 5);
    const HASH: Self = Self(1 << 6);
    const STRING: Self = Self(1 << 7);
    const BITMAP: Self = Self(1 << 8);
    const HYPER_LOG_LOG: Self = Self(1 << 9);
    const GEO: Self = Self(1 << 10);
    const STREAM: Self = Self(1 << 11);
    const PUB_SUB: Self = Self(1 << 12);
    const ADMIN: Self = Self(1 << 13);
    const FAST: Self = Self(1 << 14);
    const SLOW: Self = Self(1 << 15);
    const BLOCKING: Self = Self(1 << 16);
    const DANGEROUS: Self = Self(1 << 17);
    const CONNECTION: Self = Self(1 << 18);
    const TRANSACTION: Self = Self(1 << 19);
    const SCRIPTING: Self = Self(1 << 20);

    /// Those of a command. `writes` is none for one that a gateway answers itself.
    pub fn of(name: &str, group: Group, flags: Flags, writes: Option<bool>) -> Self {
        let use_of_keys = match use_of_data(name, group, flags, writes) {
            Some(true) => Self::WRITE,
            Some(false) => Self::READ,
            None => Self::default(),
        };
        let speed = if flags.has(Flags::FAST) { Self::FAST } else { Self::SLOW };
        let mut all = of_group(name, group, use_of_keys).and(use_of_keys).and(speed);
        if name == "ROLE" {
            all = all.and(Self::ADMIN).and(Self::DANGEROUS); // by no flag
        }
        for (flag, category) in [
            (Flags::BLOCKING, Self::BLOCKING),
            (Flags::ADMIN, Self::ADMIN.and(Self::DANGEROUS)),
            (Flags::DANGEROUS, Self::DANGEROUS),
        ] {
            if flags.has(flag) {
                all = all.and(category);
            }
        }
        all
    }

    /// What a container is in, which is none but by its subcommands.
    pub const CONTAINER: Self = Self::SLOW;

    /// The one of this name, in any case.
    pub fn named(name: &[u8]) -> Option<Self> {
        let at = NAMES.iter().position(|own| own.as_bytes().eq_ignore_ascii_case(name))?;
        Some(Self(1 << at))
    }

    /// The names of all that there are.
    pub fn all_names() -> impl Iterator<Item = &'static str> {
        NAMES.into_iter()
    }

    /// The names of those in the set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let named = NAMES.into_iter().enumerate();
        named.filter(move |(at, _)| self.0 & (1 << at) != 0).map(|(_, name)| name)
    }

    /// Whether a category is in both sets.
    pub const fn meets(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// Whether a command writes or reads, as Redis has it: what touches no key by itself does neither, but that libraries of functions are
/// data when they change, and that LOLWUT is said to read. `writes` says what a command does here.
pub fn use_of_data(name: &str, group: Group, flags: Flags, writes: Option<bool>) -> Option<bool> {
    if name == "LOLWUT" {
        return Some(false);
    }
    if name == "PFSELFTEST" {
        return None; // it stands among those of a type all the same
    }
    let changes_libraries = writes == Some(true) && name.starts_with("FUNCTION|");
    writes.filter(|_| changes_libraries || touches_keys(group, flags))
}

const fn touches_keys(group: Group, flags: Flags) -> bool {
    !matches!(group, Group::Connection | Group::PubSub | Group::Scripting)
        && !flags.has(Flags::STALE)
}

fn of_group(name: &str, group: Group, use_of_keys: Categories) -> Categories {
    type Is = Categories;
    let of_node = use_of_keys == Is::default();
    if matches!(name, "SORT" | "SORT_RO") {
        return Is::LIST.and(Is::SET).and(Is::SORTED_SET);
    }
    if IN_NO_GROUP.contains(&name) {
        return Is::default();
    }
    if OF_CONNECTIONS.contains(&name) || name.starts_with("COMMAND") {
        return Is::CONNECTION;
    }
    match group {
        Group::Bitmap => Is::BITMAP,
        Group::Connection => Is::CONNECTION,
        Group::Cluster | Group::Sentinel | Group::Server if of_node => Is::default(),
        Group::Cluster | Group::Generic | Group::Sentinel | Group::Server => Is::KEYSPACE,
        Group::Geo => Is::GEO,
        Group::Hash => Is::HASH,
        Group::HyperLogLog => Is::HYPER_LOG_LOG,
        Group::List => Is::LIST,
        Group::PubSub if name == "PUBSUB|HELP" => Is::default(),
        Group::PubSub => Is::PUB_SUB,
        Group::Scripting => Is::SCRIPTING,
        Group::Set => Is::SET,
        Group::SortedSet => Is::SORTED_SET,
        Group::Stream => Is::STREAM,
        Group::String => Is::STRING,
        Group::Transactions => Is::TRANSACTION,
    }
}
