//! Parses the reply to `INFO`.

use std::collections::BTreeMap;

/// The fields of one node's `INFO` reply.
#[derive(Clone, Debug, Default)]
pub(crate) struct Info(BTreeMap<String, String>);

impl Info {
    pub(crate) fn parse(reply: &str) -> Self {
        let fields = reply.lines().filter_map(|line| line.split_once(':'));
        Self(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// Returns a field, or an empty string if it is missing.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns a numeric field, or 0 if it is missing.
    pub(crate) fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    pub(crate) fn node_id(&self) -> u64 {
        self.number("raft_node_id")
    }

    /// Returns the fields whose name is `prefix` followed by a number, ordered by that number.
    pub(crate) fn numbered(&self, prefix: &str) -> BTreeMap<u64, &str> {
        let number = |name: &str| name.strip_prefix(prefix)?.parse().ok();
        self.0.iter().filter_map(|(name, value)| Some((number(name)?, value.as_str()))).collect()
    }

    /// Returns the number of keys in each database that has any.
    pub(crate) fn key_counts(&self) -> BTreeMap<u64, u64> {
        let count = |fields| attribute(fields, ',', "keys").parse().unwrap_or(0);
        self.numbered("db").into_iter().map(|(db, fields)| (db, count(fields))).collect()
    }
}

/// Returns a value from a list of `name=value` pairs, or an empty string if it is missing.
pub(crate) fn attribute<'a>(pairs: &'a str, separator: char, name: &str) -> &'a str {
    let value = |pair: &'a str| pair.strip_prefix(name)?.strip_prefix('=');
    pairs.split(separator).find_map(value).unwrap_or_default()
}
