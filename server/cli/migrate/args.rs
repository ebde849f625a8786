//! The flags of `steadfast import`, `restore` and `export`.

use std::path::PathBuf;

use clap::Args;

use crate::client::args::NodeArgs;

/// Flags of `steadfast import`.
#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools)] // command-line flags
pub(crate) struct ImportArgs {
    /// A dump.rdb, an append-only file or its manifest, or a Redis data directory.
    #[arg(required_unless_present = "from", conflicts_with = "from")]
    pub(crate) path: Option<PathBuf>,
    /// Copy a running Redis server, then replicate its writes until you press Ctrl-C. Takes
    /// `host:port` or a `redis://` URI.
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
    /// Skip unsupported data, such as functions and module values, instead of failing. Unsupported
    /// data is always reported.
    #[arg(long)]
    pub(crate) skip_unsupported: bool,
}

/// Flags of `steadfast restore`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RestoreArgs {
    /// A file written by `steadfast backup`.
    pub(crate) file: PathBuf,
    /// The target node.
    #[command(flatten)]
    pub(crate) target: NodeArgs,
    /// Delete all data on the target node first.
    #[arg(long)]
    pub(crate) empty_first: bool,
}

/// Flags of `steadfast export`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ExportArgs {
    /// The RDB file to write. It must not exist.
    pub(crate) file: PathBuf,
    /// The data directory of a stopped node, or a copy of it.
    #[arg(long)]
    pub(crate) dir: PathBuf,
}
