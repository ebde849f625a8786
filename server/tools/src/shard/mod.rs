//! `steadfast shard`: administers the shards of a sharded cluster through ordinary client commands.
//!
//! `report` asks a node what it knows about the shards. `create`, `status` and `feed` are the
//! subcommands.

pub(crate) mod create;
mod error;
mod feed;
pub(crate) mod report;
mod status;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};

use create::NewShard;
pub(crate) use error::ShardError;

use crate::client::args::NodeArgs;
use crate::progress::{print_notice, print_result};

/// Flags of `steadfast shard`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ShardArgs {
    /// The node to contact. `create` uses only the credentials and the TLS options.
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(subcommand)]
    action: ShardAction,
}

/// The subcommands of `steadfast shard`.
#[derive(Debug, Clone, Subcommand)]
enum ShardAction {
    /// Split the hash slots evenly between new shards, and wait until the shards are connected.
    /// After a failure, run the same command again.
    Create {
        /// The name of each shard, as in --shard, and the client address of any of its nodes. The
        /// first shard becomes the configuration shard.
        #[arg(required = true, value_name = "NAME=HOST:PORT")]
        shards: Vec<NewShard>,
        /// How long to wait for the links between the shards.
        #[arg(long, value_name = "SECONDS", default_value_t = 30)]
        timeout: u64,
    },
    /// Print the slots and the health of each shard. Exits with 0 if all shards are healthy, 1 if
    /// one is degraded, 2 if one is critical and 3 if the health is unknown.
    Status {
        /// Print one JSON object instead of the table.
        #[arg(long)]
        json: bool,
    },
    /// Create a feed on each shard, and print the keys of their streams.
    Feed {
        /// The start of each key. The tool appends a hash tag that belongs to the shard.
        #[arg(value_parser = feed::parse_name)]
        name: String,
        /// The arguments of FEED SET after the key, such as: EVENTS x MATCH 'session:*'.
        #[arg(required = true)]
        definition: Vec<String>,
    },
}

/// Runs `steadfast shard` and returns its exit code.
pub(crate) fn run(args: &ShardArgs) -> ExitCode {
    let result = match &args.action {
        ShardAction::Status { json } => return status::run(&args.node, *json),
        ShardAction::Create { shards, timeout } => {
            create::run(&args.node, shards, Duration::from_secs(*timeout))
        }
        ShardAction::Feed { name, definition } => feed::run(&args.node, name, definition),
    };
    match result {
        Ok(text) => {
            print_result(text);
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_notice(format_args!("steadfast: {error}."));
            ExitCode::FAILURE
        }
    }
}
