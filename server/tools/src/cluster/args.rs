//! The flags and subcommands of `steadfast cluster`.

use clap::{Args, Subcommand};

use crate::client::args::NodeArgs;
use crate::paths::local_text;

/// Flags of `steadfast cluster`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ClusterArgs {
    /// The node to contact.
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// The action to perform.
    #[command(subcommand)]
    pub(crate) action: ClusterAction,
}

/// The subcommands of `steadfast cluster`.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum ClusterAction {
    /// Print the nodes and the health of the cluster. Exits with 0 if it is healthy, 1 if degraded,
    /// 2 if critical and 3 if unknown.
    Status {
        /// Print one JSON object instead of the table.
        #[arg(long)]
        json: bool,
    },
    /// Print the cluster secret, which a new node needs in order to join. Run this on an existing
    /// member. The node does not need to be stopped.
    Secret {
        /// The member's data directory.
        #[arg(value_parser = local_text())]
        dir: String,
    },
    /// Transfer leadership to the given node.
    Transfer {
        /// The node ID, as in --cluster.
        node: u64,
    },
    /// Transfer leadership to any other node.
    Stepdown,
    /// Add a new node that was started with --join and the cluster secret. It joins as a learner
    /// and becomes a voter once it has caught up.
    ///
    /// To get the secret, run `steadfast cluster secret DIR` on a member. Pass it to the new node
    /// with --cluster-secret-file or in the environment variable STEADFAST_CLUSTER_SECRET.
    Add {
        /// A node ID that has never been used, and the peer address: 4=host:port.
        node: String,
        /// Keep the node as a learner. A learner serves clients but does not count toward a
        /// majority.
        #[arg(long)]
        learner: bool,
    },
    /// Promote a learner to a voter.
    Promote {
        /// The node ID.
        node: u64,
    },
    /// Remove a node permanently. If it is the leader, it transfers leadership first.
    Remove {
        /// The node ID.
        node: u64,
    },
    /// Replace a member with a new node that was started with --join and the cluster secret. The
    /// old member may be down.
    Replace {
        /// The ID of the node to remove.
        old: u64,
        /// The new node's ID and peer address: 4=host:port.
        new: String,
    },
    /// Turn on the behavior and formats of the new release, once every node runs it. Afterwards you
    /// cannot roll back.
    FinalizeUpgrade,
}
