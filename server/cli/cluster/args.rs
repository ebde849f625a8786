//! The flags and subcommands of `steadfast cluster`.

use clap::{Args, Subcommand};

use crate::client::args::NodeArgs;

/// Flags of `steadfast cluster`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ClusterArgs {
    /// Whom to ask.
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// What to do.
    #[command(subcommand)]
    pub(crate) action: ClusterAction,
}

/// What `steadfast cluster` can do.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum ClusterAction {
    /// Print the nodes and the health of the cluster. Exits with 0 if it is healthy, 1 if degraded, 2 if critical and 3 if unknown.
    Status {
        /// Print one JSON object instead of the table.
        #[arg(long)]
        json: bool,
    },
    /// Print the cluster secret, which a new node needs. Run it on a member; the node may be running.
    Secret {
        /// The member's data directory.
        dir: String,
    },
    /// Have the given node lead.
    Transfer {
        /// Its id in --cluster.
        node: u64,
    },
    /// Have another node lead than the one that does.
    Stepdown,
    /// Add a new node, which was started with --join and the cluster secret: it learns, and votes once it has caught up.
    ///
    /// `steadfast cluster secret DIR` prints the secret on a member. Give it to the new node with --cluster-secret-file or in the
    /// environment variable STEADFAST_CLUSTER_SECRET.
    Add {
        /// Its id, never used before, and where its peers reach it: 4=host:port.
        node: String,
        /// Keep it a learner: it serves clients, and does not count for a majority.
        #[arg(long)]
        learner: bool,
    },
    /// Make a learner a voter.
    Promote {
        /// Its id.
        node: u64,
    },
    /// Remove a node for ever. One that leads hands over first.
    Remove {
        /// Its id.
        node: u64,
    },
    /// Put a new node, which was started with --join and the cluster secret, in the place of another one, which may be lost.
    Replace {
        /// The id of the one that goes.
        old: u64,
        /// The new one: 4=host:port.
        new: String,
    },
}
