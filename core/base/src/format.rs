//! The format number, which stands for the layout of all stored and sent data.
//!
//! The files of data directories and archives carry it, and so do the handshakes between nodes. RDB
//! backups do not. The number is frozen since 0.2.0. Every later release must accept it, and may
//! write anything new only at a new semantics level (`entry/versions.rs`). `steadfast migrate`
//! converts the files that have a lower number.

/// The format that this version reads and writes.
pub const FORMAT: u8 = 20;
