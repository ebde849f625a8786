//! Opens a data directory. `scan` reads the log and tells a torn write from damage, `open` decides
//! what to recover and then prepares the directory, `partial_log` handles copies of a running node,
//! and `unused` directories that never held data.

mod covered_damage;
pub(crate) mod open;
mod partial_log;
pub(crate) mod scan;
pub(crate) mod unused;
