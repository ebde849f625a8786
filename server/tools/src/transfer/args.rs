//! The flags of `steadfast import` and `restore`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use steadfast_server::history::Point;

use crate::client::args::NodeArgs;
use crate::offline::past::DirArgs;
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
    /// Skip unsupported data, such as module values, instead of failing. Unsupported
    /// data is always reported.
    #[arg(long)]
    pub(crate) skip_unsupported: bool,
}

/// Flags of `steadfast restore`.
#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools)] // each is a flag
pub(crate) struct RestoreArgs {
    /// A file written by `steadfast backup`, which may be `s3://BUCKET/FILE`, or `-` for standard
    /// input. The backup of a sharded cluster is a folder.
    #[arg(required_unless_present = "to", conflicts_with_all = ["to", "dirs", "pattern", "db", "missing_only", "with_locks", "other_cluster", "dry_run"], value_parser = PathKind::LocalOrBucket)]
    pub(crate) file: Option<PathBuf>,
    /// Bring back the keys as they were at this point of the history in --dir: `latest`,
    /// `before-flush`, the index of an entry, or an RFC 3339 time. Locks and keys that
    /// have expired since are skipped.
    #[arg(long, value_name = "POINT")]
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
    /// With --to: keep the keys that exist now, instead of overwriting them. After a flush, a queue
    /// gets its old jobs back in front of the new ones.
    #[arg(long, conflicts_with = "empty_first")]
    pub(crate) missing_only: bool,
    /// With --to: also restore the keys that were created with SET NX and a TTL, or with BSETNX.
    #[arg(long)]
    pub(crate) with_locks: bool,
    /// With --to: accept the history of another cluster than the target's.
    #[arg(long)]
    pub(crate) other_cluster: bool,
    /// Also apply the replicated settings of the backup, such as `maxmemory`.
    #[arg(long)]
    pub(crate) with_settings: bool,
    /// With --to: count the keys, but change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Delete all data on the target node first. With --to: delete the keys that --match and --db
    /// select.
    #[arg(long)]
    pub(crate) empty_first: bool,
    /// The target node.
    #[command(flatten)]
    pub(crate) target: NodeArgs,
}

impl RestoreArgs {
    /// Returns the sources for --to. There is at least one.
    pub(crate) fn dirs(&self) -> Vec<DirArgs> {
        let dirs = self.dirs.iter().map(|dir| DirArgs::new(dir));
        dirs.chain(self.dirs.is_empty().then(DirArgs::default)).collect()
    }
}
