//! `steadfast shard`: administers the shards of a sharded cluster through ordinary client commands.
//!
//! `report` asks a node what it knows about the shards, and `deployment` stays connected to all of
//! them. `create`, `add`, `moves`, `replace`, `status` and `feed` are the subcommands. `plan` chooses the slots
//! to move, and `mover` follows the shards while they move them.

mod add;
pub(crate) mod create;
mod deployment;
mod error;
mod feed;
mod mover;
mod moves;
mod plan;
mod replace;
pub(crate) mod report;
pub(crate) mod status;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use steadfast_core::shard::SlotSet;

use create::{CreateOptions, NewShard};
pub(crate) use error::ShardError;
use moves::MoveOptions;
pub(crate) use moves::give_slots;
use replace::ReplaceOptions;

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
    /// A single shard may be an existing cluster. After a failure, run the same command again.
    Create {
        /// The name of each shard, as in --shard, and the client address of any of its nodes. The
        /// first shard becomes the configuration shard.
        #[arg(required = true, value_name = "NAME=HOST:PORT")]
        shards: Vec<NewShard>,
        #[command(flatten)]
        options: CreateOptions,
    },
    /// Add empty shards to the deployment, without slots. After a failure, run the same command
    /// again.
    Add {
        /// The name of each new shard, as in --shard, and the client address of any of its nodes.
        #[arg(required = true, value_name = "NAME=HOST:PORT")]
        shards: Vec<NewShard>,
        /// How long to wait for a shard that is not available, and for the links between the shards.
        #[arg(long, value_name = "SECONDS", default_value_t = 30)]
        timeout: u64,
    },
    /// Move slots and their keys to a shard, while clients keep running. Ctrl-C stops the move.
    Move {
        /// The slots, such as 0-99,200. They may belong to several shards.
        #[arg(value_parser = moves::parse_slots)]
        slots: SlotSet,
        /// The shard that gets the slots.
        #[arg(long, value_name = "NAME")]
        to: String,
        #[command(flatten)]
        options: MoveOptions,
    },
    /// Move the fewest slots that give all shards equally many. Ctrl-C stops the move.
    Rebalance(MoveOptions),
    /// Move all slots of a shard to the others, and remove it from the deployment. After a failure,
    /// run the same command again.
    Remove {
        /// The shard to remove. The configuration shard cannot be removed.
        name: String,
        /// Give up a lost shard and its keys, and confirm that its nodes are stopped for good. Its slots
        /// go to the configuration shard.
        #[arg(long)]
        accept_loss: bool,
        #[command(flatten)]
        options: MoveOptions,
    },
    /// Make recovered groups, or groups with new addresses, the shards of their names. If all shards
    /// were recovered, they become a new deployment, which cannot affect the old one. After a failure, run the
    /// same command again.
    Replace {
        /// The name of each shard, and the client address of any node of its new group.
        #[arg(required = true, value_name = "NAME=HOST:PORT")]
        shards: Vec<NewShard>,
        #[command(flatten)]
        options: ReplaceOptions,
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

/// The exit code of `create` if the shards already have another layout.
/// The Helm chart's `create-shards.sh` then runs `add`.
const EXIT_OTHER_LAYOUT: u8 = 3;

/// Runs `steadfast shard` and returns its exit code.
pub(crate) fn run(args: &ShardArgs) -> ExitCode {
    let result = match &args.action {
        ShardAction::Status { json } => return status::run(&args.node, *json),
        ShardAction::Create { shards, options } => create::run(&args.node, shards, options),
        ShardAction::Add { shards, timeout } => {
            add::run(&args.node, shards, Duration::from_secs(*timeout))
        }
        ShardAction::Move { slots, to, options } => {
            moves::move_slots(&args.node, slots, to, options)
        }
        ShardAction::Rebalance(options) => moves::rebalance(&args.node, options),
        ShardAction::Remove { name, accept_loss: false, options } => {
            moves::remove(&args.node, name, options)
        }
        ShardAction::Remove { name, accept_loss: true, options } => {
            replace::give_up(&args.node, name, options)
        }
        ShardAction::Replace { shards, options } => replace::run(&args.node, shards, options),
        ShardAction::Feed { name, definition } => feed::run(&args.node, name, definition),
    };
    match result {
        Ok(text) => {
            print_result(text);
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_notice(format_args!("steadfast: {error}."));
            match (&args.action, error) {
                (ShardAction::Create { .. }, ShardError::OtherLayout { .. }) => {
                    ExitCode::from(EXIT_OTHER_LAYOUT)
                }
                _ => ExitCode::FAILURE,
            }
        }
    }
}
