//! The flags of `steadfast import`, `restore` and `undo`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use steadfast_ops::history::Point;

use crate::client::args::NodeArgs;
use crate::offline::past::{DirArgs, parse_point};
use crate::paths::PathKind;

/// Flags of `steadfast import`.
#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools)] // command-line flags
pub(crate) struct ImportArgs {
    /// A dump.rdb, an append-only file or its manifest, or a Redis data directory. `-` reads an RDB
    /// file from standard input.
    #[arg(required_unless_present = "from", conflicts_with = "from", value_parser = PathKind::Local)]
    pub(crate) path: Option<PathBuf>,
    /// Copy a running Redis server or Redis Cluster, then replicate its writes until you press
    /// Ctrl-C. A source that forbids replication is copied once. Takes `host:port` or a `redis://`
    /// URI.
    #[arg(long)]
    pub(crate) from: Option<String>,
    /// The user on the source server.
    #[arg(long, requires = "from")]
    pub(crate) from_user: Option<String>,
    /// The password of the source server. Defaults to the environment variable
    /// IMPORT_FROM_PASSWORD.
    #[arg(long, requires = "from")]
    pub(crate) from_pass: Option<String>,
    /// Connect to the source server with TLS, using the same certificate options as for the target
    /// node.
    #[arg(long, requires = "from")]
    pub(crate) from_tls: bool,
    /// Exit once the initial copy is complete and the target has caught up with the source.
    #[arg(long, requires = "from")]
    pub(crate) until_synced: bool,
    /// The target node.
    #[command(flatten)]
    pub(crate) target: NodeArgs,
    /// Delete all data on the target node first.
    #[arg(long)]
    pub(crate) empty_first: bool,
    /// Keep the existing data. Imported keys overwrite keys of the same name. Only for RDB files.
    #[arg(long, conflicts_with_all = ["empty_first", "from"])]
    pub(crate) keep: bool,
    /// Load the data even if it does not fit, and let the target evict keys under its policy. First
    /// name long-held locks in `evict-protect-keys`, because Redis does not mark them.
    #[arg(long)]
    pub(crate) evict: bool,
    /// Skip unsupported data, such as module values, instead of failing. Unsupported
    /// data is always reported, with exit code 3.
    #[arg(long)]
    pub(crate) skip_unsupported: bool,
}

/// Flags of `steadfast restore`.
#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools)] // each is a flag
pub(crate) struct RestoreArgs {
    /// A file written by `steadfast backup`, which may be `s3://BUCKET/FILE`, or `-` for standard
    /// input. The backup of a sharded cluster is a folder.
    #[arg(required_unless_present = "to", conflicts_with_all = ["to", "dirs", "pattern", "db", "missing_only", "accept_gap", "other_cluster", "dry_run"], value_parser = PathKind::LocalOrBucket)]
    pub(crate) file: Option<PathBuf>,
    /// Bring back the keys as they were at this point of the history in --dir: a time ago such as
    /// `10m`, an RFC 3339 time, the index of an entry, `before-flush` or `latest`. Locks and keys
    /// that have expired since are skipped.
    #[arg(long, value_name = "POINT", value_parser = parse_point)]
    pub(crate) to: Option<Point>,
    /// With --to: the data directory or the archive, which can be `s3://BUCKET/PATH`. Defaults to the
    /// working directory if it is a data directory, and otherwise to ./data. To restore all shards,
    /// pass one --dir for each.
    #[arg(long = "dir", value_name = "DIR", value_parser = PathKind::LocalOrBucket)]
    dirs: Vec<PathBuf>,
    /// With --to: restore only the keys that match this glob pattern.
    #[arg(long = "match")]
    pub(crate) pattern: Option<OsString>,
    /// With --to: restore only this database.
    #[arg(long)]
    pub(crate) db: Option<u16>,
    /// With --to: keep the keys that exist now, instead of overwriting them. With `before-flush`,
    /// this is `steadfast undo`.
    #[arg(long, conflicts_with = "empty_first")]
    pub(crate) missing_only: bool,
    /// Also overwrite and delete the locks that are held now, and with --to, restore the old ones. A lock
    /// is a key that was created with NX or BSETNX.
    #[arg(long)]
    pub(crate) with_locks: bool,
    /// With `--to before-flush --missing-only`: as for `steadfast undo`.
    #[arg(long, requires = "missing_only")]
    pub(crate) accept_gap: bool,
    /// With --to: accept the history of another cluster than the target's.
    #[arg(long)]
    pub(crate) other_cluster: bool,
    /// Also apply the replicated settings of the backup, such as `maxmemory`.
    #[arg(long)]
    pub(crate) with_settings: bool,
    /// Also restore the ACL users of the backup, with the passwords that they had then. A new
    /// cluster gets them anyway.
    #[arg(long)]
    pub(crate) with_users: bool,
    /// Load a backup even if it does not fit, and let the target evict keys under its policy. The
    /// keys of a cluster's own history never need this flag.
    #[arg(long)]
    pub(crate) evict: bool,
    /// The patterns of --merge, if the command is `steadfast undo`.
    #[arg(skip)]
    pub(crate) merge: Option<Vec<OsString>>,
    /// With --to: count the keys as if they all fitted, but change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Replace the target's data: first delete the keys that the backup lacks or that would have expired,
    /// except for locks. With --to, only the keys that --match and --db select. The whole state of another
    /// cluster is loaded like a backup.
    #[arg(long)]
    pub(crate) empty_first: bool,
    /// The target node.
    #[command(flatten)]
    pub(crate) target: NodeArgs,
}

impl RestoreArgs {
    /// Returns whether this is `steadfast undo`.
    pub(crate) const fn is_undo(&self) -> bool {
        self.missing_only && matches!(self.to, Some(Point::BeforeFlush | Point::BeforeFlushAt(_)))
    }

    /// Returns the sources for --to. There is at least one.
    pub(crate) fn dirs(&self) -> Vec<DirArgs> {
        let dirs = self.dirs.iter().map(|dir| DirArgs::new(dir));
        dirs.chain(self.dirs.is_empty().then(DirArgs::default)).collect()
    }
}

/// Flags of `steadfast undo`.
#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools)] // each is a flag
pub(crate) struct UndoArgs {
    /// Undo the flush in this entry instead of the last one. `steadfast history list` shows all
    /// flushes.
    #[arg(long, value_name = "INDEX")]
    flush: Option<u64>,
    /// Undo the last flush of this database, and restore only this database.
    #[arg(long)]
    db: Option<u16>,
    /// Restore only the keys that match this glob pattern.
    #[arg(long = "match")]
    pattern: Option<OsString>,
    /// Bring back the keys that match this glob pattern even if they would be left out: merge them, and
    /// evict other keys for them. Can be repeated.
    #[arg(long, value_name = "PATTERN")]
    merge: Vec<OsString>,
    /// Also restore the locks that a script has looked for since the flush, and may have released.
    #[arg(long)]
    with_locks: bool,
    /// Go on if the history lacks writes after the flush, or if slots have moved since. Keys that clients
    /// deleted with those writes come back, and so do jobs that they finished.
    #[arg(long)]
    accept_gap: bool,
    /// Count the keys as if they all fitted and could be merged, but change nothing.
    #[arg(long)]
    dry_run: bool,
    /// The data directory or the archive, which can be `s3://BUCKET/PATH`. Defaults to the working
    /// directory if it is a data directory, and otherwise to ./data. Pass one --dir for each shard.
    #[arg(long = "dir", value_name = "DIR", value_parser = PathKind::LocalOrBucket)]
    dirs: Vec<PathBuf>,
    /// Accept the history of another cluster than the target's.
    #[arg(long)]
    other_cluster: bool,
    /// The target node.
    #[command(flatten)]
    pub(crate) target: NodeArgs,
}

impl UndoArgs {
    /// Returns the restore that has the same effect.
    pub(crate) fn to_restore(&self) -> RestoreArgs {
        let Self {
            flush,
            db,
            pattern,
            merge,
            with_locks,
            accept_gap,
            dry_run,
            dirs,
            other_cluster,
            target,
        } = self.clone();
        RestoreArgs {
            file: None,
            to: Some(flush.map_or(Point::BeforeFlush, Point::BeforeFlushAt)),
            dirs,
            pattern,
            db,
            missing_only: true,
            with_locks,
            accept_gap,
            other_cluster,
            with_settings: false,
            with_users: false,
            evict: false,
            merge: Some(merge),
            dry_run,
            empty_first: false,
            target,
        }
    }
}
