//! Parses the reply to `INFO`, for the console and the command-line tools.

use std::collections::BTreeMap;

/// The fields of one node's `INFO` reply.
#[derive(Clone, Debug, Default)]
pub struct Info(BTreeMap<String, String>);

impl Info {
    /// Parses lines of the form `name:value`, and ignores all other lines.
    pub fn parse(reply: &str) -> Self {
        let fields = reply.lines().filter_map(|line| line.split_once(':'));
        Self(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// Returns a field, or `None` if it is missing.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns a field, or an empty string if it is missing.
    pub fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    /// Returns a numeric field, or 0 if it is missing.
    pub fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    pub(crate) fn node_id(&self) -> u64 {
        self.number("raft_node_id")
    }

    /// Returns the fields whose name is `prefix` followed by a number, ordered by that number.
    pub fn numbered(&self, prefix: &str) -> BTreeMap<u64, &str> {
        let number = |name: &str| name.strip_prefix(prefix)?.parse().ok();
        self.0.iter().filter_map(|(name, value)| Some((number(name)?, value.as_str()))).collect()
    }

    /// Returns the number of keys in each database that has any.
    pub fn key_counts(&self) -> BTreeMap<u64, u64> {
        let count = |fields| attribute(fields, ',', "keys").parse().unwrap_or(0);
        self.numbered("db").into_iter().map(|(db, fields)| (db, count(fields))).collect()
    }
}

/// Returns a value from a list of `name=value` pairs, or an empty string if it is missing.
pub(crate) fn attribute<'a>(pairs: &'a str, separator: char, name: &str) -> &'a str {
    let value = |pair: &'a str| pair.strip_prefix(name)?.strip_prefix('=');
    pairs.split(separator).find_map(value).unwrap_or_default()
}
