//! Files that Redis writes, and what it sends its replicas: read piece by piece, without a network and without trust in a byte of them.
//! And written, for the way back.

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
pub use convert::convert_payload;
pub use folder::{Files, FilesError, Names, written_at};
pub use from_snapshot::Converter;
pub use input::{Input, ReadError};
pub use known::{FileStatus, Fingerprint, KnownFiles, is_reserved_name};
pub use rdb::{Entry, Item, RdbReader, Usage, head, is_from_save};
pub use value::Kind;
pub(crate) use write::acl_line;
pub use write::{FileKind, RdbWriter, Reads, write_state};
