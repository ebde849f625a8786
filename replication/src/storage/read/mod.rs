//! The only code that parses files. Its callers decide what to do about damage.

pub(crate) mod file;
pub(crate) mod segment;
pub(crate) mod snapshot;
pub(crate) mod span;
