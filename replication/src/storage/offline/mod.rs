//! What the command-line tools do with the directory of a stopped node: `check` verifies it,
//! `salvage` reads what is left of a damaged one, and `create` writes a new one.

pub(crate) mod check;
pub(crate) mod create;
mod read_only;
pub(crate) mod salvage;
pub(crate) mod salvage_scan;
