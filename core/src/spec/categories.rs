//! Redis's ACL categories, as used by ACL rules, `ACL CAT` and `COMMAND`.

bitflags::bitflags! {
    /// A set of ACL categories.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
    pub struct Categories: u32 {
        /// `@keyspace`
        const KEYSPACE = 1;
        /// `@read`
        const READ = 1 << 1;
        /// `@write`
        const WRITE = 1 << 2;
        /// `@set`
        const SET = 1 << 3;
        /// `@sortedset`
        const SORTED_SET = 1 << 4;
        /// `@list`
        const LIST = 1 << 5;
        /// `@hash`
        const HASH = 1 << 6;
        /// `@string`
        const STRING = 1 << 7;
        /// `@bitmap`
        const BITMAP = 1 << 8;
        /// `@hyperloglog`
        const HYPERLOGLOG = 1 << 9;
        /// `@geo`
        const GEO = 1 << 10;
        /// `@stream`
        const STREAM = 1 << 11;
        /// `@pubsub`
        const PUB_SUB = 1 << 12;
        /// `@admin`
        const ADMIN = 1 << 13;
        /// `@fast`
        const FAST = 1 << 14;
        /// `@slow`
        const SLOW = 1 << 15;
        /// `@blocking`
        const BLOCKING = 1 << 16;
        /// `@dangerous`
        const DANGEROUS = 1 << 17;
        /// `@connection`
        const CONNECTION = 1 << 18;
        /// `@transaction`
        const TRANSACTION = 1 << 19;
        /// `@scripting`
        const SCRIPTING = 1 << 20;
        /// `@search`
        const SEARCH = 1 << 21;
        /// `@json`
        const JSON = 1 << 22;
    }
}

/// The name of each bit, in the order of Redis's replies.
const NAMES: &str = "keyspace read write set sortedset list hash string bitmap hyperloglog geo stream pubsub admin \
    fast slow blocking dangerous connection transaction scripting search json";

impl Categories {
    /// Returns the category with this name, ignoring case.
    pub fn parse_category(name: &[u8]) -> Option<Self> {
        Self::with_names()
            .find(|(_, category_name)| category_name.as_bytes().eq_ignore_ascii_case(name))
            .map(|(category, _)| category)
    }

    /// The names of the categories in the set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::with_names()
            .filter(move |(category, _)| self.contains(*category))
            .map(|(_, name)| name)
    }

    fn with_names() -> impl Iterator<Item = (Self, &'static str)> {
        Self::all().iter().zip(NAMES.split(' '))
    }
}
