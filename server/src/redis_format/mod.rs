//! The file formats of Redis: RDB files, append-only files and their manifest. Readers stream their input and trust none of it.
//!
//! `rdb`, `value` and `aof` read, and `convert` translates the value types of Redis 8 and Valkey 9. `write` and `from_snapshot` write an
//! RDB file. `folder` finds the files of Redis in a directory, and `known` records which of them this node has written or imported.

mod aof;
mod convert;
mod folder;
mod from_snapshot;
mod input;
mod known;
mod rdb;
mod value;
mod version;
mod write;

pub use aof::next_command;
pub(crate) use convert::convert_payload;
pub(crate) use folder::written_at;
pub use folder::{Files, FilesError, Names};
pub(crate) use from_snapshot::Converter;
pub use input::{Input, ReadError};
pub(crate) use known::{FileStatus, Fingerprint, KnownFiles, is_reserved_name};
pub(crate) use rdb::is_from_save;
pub use rdb::{Entry, Item, RdbReader, Usage};
pub use value::Kind;

pub(crate) use write::{FileKind, acl_line};
pub use write::{RdbWriter, Reads, write_state};
