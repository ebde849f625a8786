//! Builds the replies that several node-local commands use.

use steadfast_core::base::reply::Reply;

/// Returns a count or an ID as an integer reply, saturating at `i64::MAX`.
pub(super) fn integer(number: impl TryInto<i64>) -> Reply<'static> {
    Reply::Int(number.try_into().unwrap_or(i64::MAX))
}

/// Returns a map reply with static field names.
pub(super) fn map(
    fields: impl IntoIterator<Item = (&'static str, Reply<'static>)>,
) -> Reply<'static> {
    let fields = fields.into_iter().map(|(name, value)| (Reply::bulk(name.as_bytes()), value));
    Reply::Map(fields.collect())
}
