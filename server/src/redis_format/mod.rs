//! Redis's file formats: RDB files, append-only files and their manifest. The readers stream their
//! input and treat it as untrusted.
//!
//! `rdb`, `value` and `aof` read files, and `convert` translates the value types of Redis 8 and
//! Valkey 9. `write` and `from_snapshot` write an RDB file. `discovery` finds Redis's files in a
//! directory, and `known` records which of them this node has written or imported. `guard` keeps
//! Redis from loading them once they are outdated. `shard` says which slots a file has.

mod aof;
mod convert;
mod discovery;
mod dump;
mod from_snapshot;
mod guard;
mod input;
mod known;
mod rdb;
mod shard;
mod split;
mod value;
mod version;
mod write;

pub use aof::next_command;
pub use convert::convert_payload;
pub use discovery::written_at;
pub use discovery::{FilesError, RedisFileNames, RedisFiles};
pub use dump::{DumpedKey, read_dump};
pub(crate) use from_snapshot::SnapshotConverter;
pub(crate) use guard::REPLACED_SUFFIX;
pub use input::{InputReader, ReadError};
pub use known::{FileStatus, Fingerprint, KnownFiles, is_node_file, is_reserved_name};
pub use rdb::{LOST_PRODUCERS, OnItem, RdbEntry, RdbItem, RdbReader, cluster_of};
pub use rdb::{is_from_save, shard_of};
pub use shard::{CoverageError, ShardSlots, check_coverage};
pub use value::RdbValueKind;

pub use from_snapshot::{ExportOptions, ExportedKeys, export_state, write_state};
pub use write::{RdbCompatibility, RdbWriter};
pub(crate) use write::{RdbFileKind, acl_line};
