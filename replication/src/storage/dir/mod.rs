//! Writes, renames and removes the files of a data directory, other than the segments.

pub(crate) mod files;
pub(crate) mod log_end;
pub(crate) mod meta;
pub(crate) mod obsolete;
pub(crate) mod origin;
pub(crate) mod quarantine;
pub(crate) mod reserve;
pub(crate) mod snapshot;
