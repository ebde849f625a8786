//! Handles data directories that were restored from a backup, or into which one is being unpacked.

pub(crate) mod file_set;
pub(crate) mod isolation;
