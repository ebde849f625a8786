//! What `steadfast import`, `restore` and `export` are told.

use std::path::PathBuf;

use clap::Args;

use crate::client::args::NodeArgs;

/// Flags of `steadfast import`.
#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools)] // each is a flag
pub(crate) struct ImportArgs {
    /// A dump.rdb, an append-only file or its manifest, or the folder in which Redis kept them.
    #[arg(required_unless_present = "from", conflicts_with = "from")]
    pub(crate) path: Option<PathBuf>,
    /// A running Redis, host:port: copied, and followed until you end this with Ctrl-C.
    #[arg(long)]
    pub(crate) from: Option<String>,
    /// Its user.
    #[arg(long, default_value = "", requires = "from")]
    pub(crate) from_user: String,
    /// Its password; without it that in IMPORT_FROM_PASSWORD.
    #[arg(long, requires = "from")]
    pub(crate) from_pass: Option<String>,
    /// Speak TLS with it, by the certificates that are named for the node.
    #[arg(long, requires = "from")]
    pub(crate) from_tls: bool,
    /// End as soon as everything that the running Redis had at that moment is copied.
    #[arg(long, requires = "from")]
    pub(crate) until_synced: bool,
    /// Where to.
    #[command(flatten)]
    pub(crate) target: NodeArgs,
    /// Delete all that the node holds first.
    #[arg(long)]
    pub(crate) empty_first: bool,
    /// Let what the node holds stay; keys that are in the file take the place of those with their name. Only for an RDB file.
    #[arg(long, conflicts_with_all = ["empty_first", "from"])]
    pub(crate) keep: bool,
    /// Go on without what there is not here: functions, values of modules. They are counted and named in any case.
    #[arg(long)]
    pub(crate) skip_unsupported: bool,
}

/// Flags of `steadfast restore`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RestoreArgs {
    /// What `steadfast backup` has written.
    pub(crate) file: PathBuf,
    /// Where to.
    #[command(flatten)]
    pub(crate) target: NodeArgs,
    /// Delete all that the node holds first.
    #[arg(long)]
    pub(crate) empty_first: bool,
}

/// Flags of `steadfast export`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ExportArgs {
    /// The RDB file to write; it must not be there yet.
    pub(crate) file: PathBuf,
    /// The data directory of a node that is stopped, or a copy of one.
    #[arg(long)]
    pub(crate) dir: PathBuf,
}
