//! What an operator does around a node: `start` sets up its process, `import` loads data into it, and
//! `history` replays its log. No request passes through this crate.

pub mod history;
pub mod import;
pub mod start;
