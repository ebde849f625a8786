//! Error types for `steadfast shard`.

use std::io;

use steadfast_core::base::error::Code;
use steadfast_core::shard::{SHARDS_MAX, SLOT_BYTES_MAX, SlotSet};
use steadfast_ops::import::report::format_bytes;
use thiserror::Error;

/// A node that could not be reached, or that has rejected a command.
#[derive(Debug, Error)]
#[error("{address}: {}", .reason.trim_end_matches('.'))]
pub(crate) struct NodeError {
    pub(super) address: String,
    pub(super) reason: String,
}

impl NodeError {
    pub(super) fn no_address() -> Self {
        let reason = "no client address has been announced".to_owned();
        Self { address: "an unknown address".to_owned(), reason }
    }

    /// Returns whether a node has answered.
    pub(super) fn is_reply(&self) -> bool {
        Code::of(self.reason.as_bytes()).is_some()
    }

    pub(super) fn is_loading(&self) -> bool {
        Code::of(self.reason.as_bytes()) == Some(Code::Loading)
    }

    /// Returns whether the node has replied with an error that another attempt would also get.
    pub(super) fn is_rejection(&self) -> bool {
        matches!(
            Code::of(self.reason.as_bytes()),
            Some(
                Code::Generic
                    | Code::OutOfMemory
                    | Code::NoAuth
                    | Code::NoPermission
                    | Code::WrongPassword
            )
        )
    }
}

/// An error from changing the shards or their feeds.
#[derive(Debug, Error)]
pub(crate) enum ShardError {
    #[error("cannot get the list of shards from {0}. Nothing was changed")]
    NoShardList(#[source] NodeError),
    #[error("shard {name} is not available at {source}. Nothing was changed")]
    Unavailable { name: String, source: NodeError },
    #[error(
        "{0}. If that shard is lost, make sure that its nodes are stopped for good, and give up its keys with --accept-loss"
    )]
    MayBeLost(#[source] Box<Self>),
    #[error(
        "shard {0} has no slots. Nothing was changed. Run `steadfast shard create` or `add` first"
    )]
    NoLayout(String),
    #[error("shard {0} is listed twice. Nothing was changed")]
    DuplicateName(String),
    #[error(
        "{address} is a node of shard {found}, not of shard {name}. Nothing was changed. Check the \
         address, and that node's --shard"
    )]
    WrongShard { name: String, address: String, found: String },
    #[error(
        "shard {name} already has another layout: {layout}. Nothing was changed. List exactly \
         those shards, in that order, or add a shard with `steadfast shard add`"
    )]
    OtherLayout { name: String, layout: String },
    #[error(
        "shard {name} is not the Raft group that shard {known_by} knows by that name, so it does \
         not have the data of its slots. Nothing was changed. Start the original nodes of shard \
         {name}. If their disks are lost, see `steadfast shard replace`"
    )]
    Replacement { name: String, known_by: String },
    #[error(
        "the users, replicated settings or queue rules of shard {name} differ from those of shard \
         {first}, which would replace them. Nothing was changed. Start all shards with the same \
         settings, and compare ACL LIST, CONFIG GET * and QUEUE LIST"
    )]
    OtherDefinitions { name: String, first: String },
    #[error(
        "the deployment lacks the user {user} of the new shard {name}, or defines it differently, so \
         the shard could be open while it joins. Nothing was changed. Start it with the deployment's \
         password or ACL file, or compare ACL LIST and use ACL SETUSER or ACL DELUSER"
    )]
    OtherUser { name: String, user: String },
    #[error(
        "shard {0} was founded without --shard, so it must begin a deployment on its own. Nothing \
         was changed. Run `steadfast shard create` with only this shard, and add new shards afterwards"
    )]
    NotNew(String),
    #[error(
        "{seconds} s ago, a client sent {command} with keys in several slots, which a shard rejects. \
         Nothing was changed. Give those keys one hash tag, and try again after ten minutes. Celery \
         needs a cluster without shards. To go on anyway, add --force"
    )]
    CrossSlotClients { command: String, seconds: u64 },
    #[error(
        "these databases have keys, but most cluster clients use only database 0: {0}. Nothing was \
         changed. Move or delete those keys. To go on anyway, add --force"
    )]
    OtherDatabases(String),
    #[error(
        "cannot confirm that every member of the cluster runs with --shard {name}: {problem}. \
         Nothing was changed. Start all members with that flag and the shard secret"
    )]
    MemberNotReady { name: String, problem: String },
    #[error(
        "shard {0} was removed from its deployment. Nothing was changed. To use its nodes again, \
         start them with empty data directories"
    )]
    WasRemoved(String),
    #[error(
        "the deployment already has another shard named {0}. Nothing was changed. Start the new \
         nodes with empty data directories and another --shard"
    )]
    NameInUse(String),
    #[error("shard {0} belongs to another deployment. Nothing was changed. Check its address")]
    OtherDeployment(String),
    #[error("a deployment can have at most {SHARDS_MAX} shards. Nothing was changed")]
    TooManyShards,
    #[error(
        "shard {0} does not have the layout. Nothing was changed. Repeat the `steadfast shard \
         create` or `add` that has failed"
    )]
    NotJoined(String),
    #[error(
        "shard {0} was recovered, and is waiting for the other shards. Nothing was changed. See \
         `steadfast shard status`"
    )]
    Recovering(String),
    #[error(
        "this group of shard {0} was recovered, replaced or given up, and is not part of a \
         deployment. Nothing was changed. Connect to another shard, or see `steadfast shard replace`"
    )]
    Detached(String),
    #[error(
        "shard {name} is still running: {evidence}. Nothing was changed. Stop its nodes first, or \
         wait ten seconds if they have just been stopped"
    )]
    StillRunning { name: String, evidence: String },
    #[error(
        "the old nodes do not answer, but that is no proof that they are stopped. If they still serve \
         clients, a lock can get two holders. Nothing was changed. Make sure that they are stopped, and \
         add --confirm-stopped"
    )]
    NotConfirmedStopped,
    #[error(
        "the new group of shard {0} is empty, or has the data of a group that was replaced since. It \
         lacks the later keys and locks of that shard. Nothing was changed. Recover the newest group, \
         or add --accept-loss"
    )]
    LacksData(String),
    #[error(
        "-h and -p name no other shard that serves in the deployment of the new groups. Nothing was \
         changed. Pass the address of one. For a drill, or if all shards are lost, name all of them: {0}"
    )]
    NoOtherShard(String),
    #[error(
        "the new groups are empty, and no shard of a deployment answers. Nothing was changed. Pass the \
         address of one with -h and -p"
    )]
    NoDeployment,
    #[error(
        "the named groups and the other shards are not from one deployment. Nothing was changed. Check \
         the addresses"
    )]
    MixedDeployments,
    #[error(
        "there is no shard {0}. Nothing was changed. `steadfast shard status` lists the shards"
    )]
    UnknownShard(String),
    #[error("shard {0} is the configuration shard, which cannot be removed. Nothing was changed")]
    ConfigurationShard(String),
    #[error(
        "shard {0} is moving slots, so a plan would be outdated. Nothing was changed. Try again when \
         `steadfast shard status` shows no move"
    )]
    Moving(String),
    #[error(
        "slots {slots} hold the feeds of shard {name}, and move only together with all its other \
         slots. The move was not started. Leave them out"
    )]
    FeedSlots { name: String, slots: SlotSet },
    #[error(
        "slots {slots} are too large to move. Their largest keys in database 0 are: {keys}. The move \
         was not started. Shrink or delete those keys. Up to {max}, more memory for both shards \
         helps too",
        max = format_bytes(SLOT_BYTES_MAX)
    )]
    LargeSlots { slots: SlotSet, keys: String },
    #[error(
        "shard {name} would need about {}, but has room for {}. The move was not started. {}",
        format_bytes(*.needed),
        format_bytes(*.limit),
        if *.fits_by_eviction {
            "Give it more memory, or pass --evict to let it evict keys"
        } else {
            "Give it more memory, or delete keys"
        }
    )]
    NoRoom { name: String, needed: u64, limit: u64, fits_by_eviction: bool },
    #[error(
        "shard {name}: {state}. The other slots have stayed. Fix that, and run the same command \
         again{}",
        if *.suggests_eviction { ". --evict allows eviction" } else { "" }
    )]
    MoveFailed { name: String, state: String, suggests_eviction: bool },
    #[error(
        "the move from shard {name} to shard {target} has made no progress for {seconds} s, and was \
         stopped. {}Check with `steadfast shard status` that shard {target} has a leader and links, \
         and run the same command again",
        if .frozen.is_empty() {
            String::new()
        } else {
            format!("Slots {} are unavailable until that shard answers. ", .frozen)
        }
    )]
    Stalled { name: String, target: String, seconds: u64, frozen: SlotSet },
    #[error(
        "slots {0} have stayed, and any others have moved. A slot stays if it is too large for one \
         request or takes too long to load, or if it holds a feed and its shard has other slots. Delete some keys of the large \
         slots, or give both shards more memory, and run the same command again"
    )]
    Stayed(SlotSet),
    #[error(
        "the move was stopped. The slots that have moved stay with their new shards. To continue, \
         run the same command again"
    )]
    Interrupted,
    #[error("cannot handle signals: {0}. The move was not started")]
    Signals(#[source] io::Error),
    #[error(
        "shard {name} has not confirmed a step: {source}. Earlier steps have taken effect, and a \
         move that has begun continues by itself. Fix that, and run the same command again"
    )]
    Unfinished { name: String, source: NodeError },
    #[error(
        "shard {name} does not confirm that {expected}. Another command may have changed the layout \
         meanwhile. See `steadfast shard status`, and run the same command again"
    )]
    NotConfirmed { name: String, expected: String },
    #[error(
        "shard {name} has not confirmed the layout: {source}. Some shards may already have their \
         slots. Run the same command again"
    )]
    NotAssigned { name: String, source: NodeError },
    #[error(
        "the layout is stored, but the cluster is not ready after {seconds} s:\n  {}\nFix that, \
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
