//! The names and byte formats of the files. Nothing here does I/O.

pub(crate) mod envelope;
pub(crate) mod headers;
pub(crate) mod meta;
pub(crate) mod names;
pub(crate) mod record;
