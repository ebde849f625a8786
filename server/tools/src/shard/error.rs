//! Error types for `steadfast shard`.

use thiserror::Error;

/// A node that could not be reached, or that has rejected a command.
#[derive(Debug, Error)]
#[error("{address}: {}", .reason.trim_end_matches('.'))]
pub(crate) struct NodeError {
    pub(super) address: String,
    pub(super) reason: String,
}

/// An error from creating the shards or their feeds.
#[derive(Debug, Error)]
pub(crate) enum ShardError {
    #[error("cannot get the list of shards from {0}. Nothing was changed")]
    NoShardList(#[source] NodeError),
    #[error("shard {name} is not available at {source}. Nothing was changed")]
    Unavailable { name: String, source: NodeError },
    #[error("shard {0} has no slots. Nothing was changed. Run `steadfast shard create` first")]
    NoLayout(String),
    #[error("shard {0} is listed twice. Nothing was changed")]
    DuplicateName(String),
    #[error(
        "{address} is a node of shard {found}, not of shard {name}. Nothing was changed. Check the \
         address, and that node's --shard"
    )]
    WrongShard { name: String, address: String, found: String },
    #[error(
        "shard {name} already has another layout: {layout}. Nothing was changed. Slots cannot be \
         moved, so list exactly those shards, in that order"
    )]
    OtherLayout { name: String, layout: String },
    #[error(
        "shard {name} is not the Raft group that shard {known_by} knows by that name, so it does \
         not have the data of its slots. Nothing was changed. Start the original nodes of shard \
         {name}. If their disks are lost, run `steadfast recover` on a copy or an archive, or \
         create a new cluster and restore the backup of each shard"
    )]
    Replacement { name: String, known_by: String },
    #[error(
        "the users, replicated settings or queue rules of shard {name} differ from those of shard \
         {first}, which would replace them. Nothing was changed. Start all shards with the same \
         settings, and compare ACL LIST, CONFIG GET * and QUEUE LIST"
    )]
    OtherDefinitions { name: String, first: String },
    #[error(
        "shard {name} has not confirmed the layout: {source}. Some shards may already have their \
         slots. Run the same command again"
    )]
    NotAssigned { name: String, source: NodeError },
    #[error(
        "the slots are assigned, but the cluster is not ready after {seconds} s:\n  {}\nFix that, \
         and run the same command again",
        .problems.join("\n  ")
    )]
    NotReady { seconds: u64, problems: Vec<String> },
    #[error(
        "shard {name} has not confirmed its feed: {source}. {}. Fix that, and run the command again",
        if .created.is_empty() {
            "No other shard was changed".to_owned()
        } else {
            format!("These feeds were created: {}", .created.join(", "))
        }
    )]
    FeedNotCreated { name: String, source: NodeError, created: Vec<String> },
}
