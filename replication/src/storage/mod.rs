//! The data directory, built on the `Disk` port: a write-ahead log in segment files, snapshots, the
//! node's metadata, and the retained history.
//!
//! * Every write that `write_loop` has reported is as durable as the `Fsync` mode guarantees. A
//!   failed sync stops the node.
//! * `open` recovers all durable data, or fails with a file name and an offset. The section below
//!   says how it tells damage from the end of the log.
//! * A directory with a file in another format is reported as such, and is never changed.
//! * A member of a multi-node cluster does not start from a copy of its directory, because the copy
//!   lacks its later votes and acknowledgements.
//! * On a full disk, appends wait and reads continue. The file `reserve` lets a node start on a
//!   full disk.
//!
//! # Layers
//!
//! A module imports only from the rows below it, and no files import each other in a cycle.
//!
//! | Module | Contents |
//! |---|---|
//! | `memory` | A disk for tests |
//! | `offline` | Checks, salvages and creates directories for the command-line tools |
//! | `recovery` | Opens a directory at startup |
//! | `writer` | The open directory: appends, syncs, compacts and scrubs |
//! | `history` | The obsolete files that are kept for point-in-time recovery, and their archive |
//! | `backup` | Tells the files of an unpacked backup from those that were there before |
//! | `dir` | Writes snapshots and the small files |
//! | `read` | The only parsers of files: one for segments, and one for snapshots |
//! | `format` | File names and byte formats |
//! | `config`, `error` | The settings and `StoreError` |
//!
//! # A torn write or damage
//!
//! The log is a sequence of checksummed records. Each holds one *group* of entries, and the groups
//! are numbered consecutively. If the next group is missing or invalid, the log is either *torn* (a
//! crash lost bytes that were never synced) or *damaged* (durable bytes were lost). It is damaged
//! if anything proves that the missing group was durable:
//!
//! 1. A later record that was written after the missing group had been synced. Its header has its
//!    own checksum, and names the last synced group. An idle or stopping node writes an empty
//!    record, a *seal*, to provide this proof.
//! 2. The header of a later segment, because a segment is synced before the next one is created.
//! 3. The segment's high-water mark, the files `end-of-log` and `meta`, or a snapshot. Each records a
//!    group that was durable, and so reveals a tail that was lost together with its proof.
//!
//! Without a proof, the tail is discarded. It cannot reappear, because the next write starts a new
//! segment, whose header names the discarded group as its first. Only the last sync before a crash
//! can be durable and lack a proof. A damaged directory is left unchanged. With three or more
//! voters (`DamagePolicy`), it is *quarantined* instead: its files get the prefix `damaged-`, and
//! the node starts a new log.
//!
//! A *copy* of a directory is recognized by the creation times that its files record. It may have
//! been taken while the log was written, so there a run of zeroes above the high-water mark is not
//! damage (`recovery/scan.rs`), unless the copy records a clean stop.
//!
//! Damage is skipped if the snapshot covers it, and a later record has the hard state
//! (`recovery/covered_damage.rs`). The offline tools take their verdict from the same code.
//!
//! # Adding a stored field
//!
//! Each file that holds data begins with an envelope of magic, format number, length and checksum
//! (`format/envelope.rs`).
//!
//! * A fact about the node goes into `MetaMessage` (`format/meta.rs`), and one about a snapshot
//!   file or another small file into its message in `format/headers.rs`. These are protobuf
//!   messages: use a new tag, and give the missing value a meaning.
//! * A fact that must be durable together with entries goes into the `Prologue` of a record, with
//!   a new flag (`format/record.rs`). Records and segment headers are not protobuf, so any
//!   change to them needs a new format number, which a node may write only after the upgrade
//!   is finalized. Later releases must go on reading the old one (docs/upgrades.md).
//! * Replicated state is not stored by this module. It goes into `core/src/snapshot`, and
//!   into the state's digest.
//!
//! An older release ignores a protobuf field that it does not know, and drops it when it rewrites
//! the file. If that would be wrong, write the field only at a new semantics level.

mod backup;
mod config;
mod dir;
mod error;
mod format;
mod history;
#[cfg(feature = "test-util")]
pub mod memory;
mod offline;
mod read;
mod recovery;
mod writer;

pub use config::{CopyPolicy, DamagePolicy, Fsync, HistoryLimits, LogConfig};
pub use dir::log_end::{LogEnd, recorded_end};
pub use dir::meta::read_meta;
pub use dir::origin::{Origin, origin};
pub use error::{StoreError, salvage_command};
pub use format::meta::{FenceReason, NodeMeta, RejoinState};
pub use format::names::{ArchiveFile, snapshot_of};
pub use history::archive::{Archive, ArchiveError, ArchiveReport, archive_snapshot};
pub use history::files::remove_history;
pub use history::reader::{HistoryReader, HistorySnapshot};
pub use history::retention::{HistoryPolicy, HistorySummary};
pub use history::stream::LogRecord;
pub use offline::check::{CheckReport, check_directory, dry_run_recovery};
pub use offline::create::create;
pub use offline::salvage::Salvage;
pub use offline::salvage_scan::EntryId;
pub use read::file::check_directory_format;
pub use read::span::{EntryBatches, LogSpan};
pub use recovery::open::{Recovered, open};
pub use writer::messages::{LogEvent, LogRequest};
pub use writer::receive::{IncomingChunk, IncomingSnapshot, ReceiveOutcome};
pub use writer::store::LogStore;
pub use writer::syncer::Syncer;
pub use writer::worker::{CHUNKS_MAX, SnapshotStream, SnapshotWorker, StateChunk};
pub use writer::workers::{StorageWorkers, WorkerHandle};
pub use writer::write_loop::write_loop;
