//! The format number, which stands for the layout and the meaning of all stored and sent data.
//!
//! The files of data directories and archives carry it, and so do the handshakes between nodes. RDB
//! backups do not. The number is frozen since 0.2.0. Every later release must accept it, and may
//! write anything new only at a new semantics level (`entry/versions.rs`).

/// The format that this version reads and writes.
pub const FORMAT: u8 = 20;

/// Each earlier format, with the last version that reads it. Version 0.1.0 had a number for each
/// kind of file, and its row covers them all.
#[rustfmt::skip]
const EARLIER_FORMATS: &[(u8, &str)] = &[
    (10, "0.1.0 (commit 1f610ae7)"),
    (11, "0.2.0-dev (commit c1bde244)"),
    (12, "0.2.0-dev (commit 00fd87b3)"),
    (13, "0.2.0-dev (commit 584b4c8f)"),
    (14, "0.2.0-dev (commit c6e05132)"),
    (15, "0.2.0-dev (commit 9d2e1455)"),
    (16, "0.2.0-dev (commit e59ebea4)"),
    (17, "0.2.0-dev (commit 31d6a1d8)"),
    (18, "0.2.0-dev (commit bf71e4be)"),
    (19, "0.2.0-dev (commit 91550b43)"),
];

/// Returns the last version that reads an earlier format, such as `0.1.0 (commit 1f610ae7)`.
/// Returns `None` for [`FORMAT`] and for later formats.
pub fn last_version_of(format: u8) -> Option<&'static str> {
    EARLIER_FORMATS.iter().find(|(number, _)| format <= *number).map(|(_, version)| *version)
}

const _: () = assert!(EARLIER_FORMATS[EARLIER_FORMATS.len() - 1].0 + 1 == FORMAT);
