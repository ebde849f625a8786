//! The error replies of a node, and [`RunError`], which says why a node has stopped.
//!
//! Clients act on the first word of an error reply (docs/consistency.md): `CLUSTERDOWN` and `TRYAGAIN` mean that the command was not
//! applied, `LOADING` that the node does not serve yet, and `UNKNOWN` that this node cannot tell. The rest of the text says what failed,
//! whether the command was applied, and what to do.

use std::io;

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::error::ReplyError;
use steadfast_replication::driver::OpenError;
use steadfast_replication::types::StateHealth;

/// Why a node could not start or had to stop. The text says what failed, what was not lost, and what to do.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// A port or the Unix socket cannot be bound.
    #[error(
        "cannot listen for clients on {address}: {source}. Nothing was changed. Another server may be running there: stop it, or choose \
         another {settings}."
    )]
    Bind {
        /// `host:port`, or the path of the socket.
        address: String,
        /// The flags that set this address.
        settings: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A thread cannot be started.
    #[error(
        "cannot start the thread {name}: {source}. Nothing was changed; free memory or raise the limit of threads."
    )]
    Thread {
        /// The name of the thread.
        name: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    Open(OpenError),
    /// The running node had to stop.
    #[error(transparent)]
    Fatal(Box<dyn std::error::Error + Send + Sync>),
}

/// A connection from another machine.
pub(crate) const PROTECTED: ReplyError = ReplyError::fixed(
    "DENIED this server has no password, and serves its own machine only. Set one (--requirepass, or REDIS_PASSWORD in its environment); \
     or start it with --protected-mode no, where the network keeps strangers out",
);
/// What a Redis has left in the data directory comes first.
pub(crate) const IMPORTING: ReplyError = ReplyError::fixed(
    "LOADING this node is importing what Redis has left in its directory; nothing was applied. Try again shortly",
);
/// REPLICAOF and SLAVEOF.
pub(crate) const NO_REPLICAOF: ReplyError = ReplyError::fixed(
    "ERR REPLICAOF is not needed here and changes nothing: the nodes named by --cluster replicate by themselves, and each takes writes",
);
/// PSYNC, and SYNC of whoever wants to follow this node.
pub(crate) const NO_REPLICAS: ReplyError = ReplyError::fixed(
    "ERR no Redis can follow this node: what it copies would be old at once, and nobody would tell it. `redis-cli --rdb FILE` and \
     `steadfast backup FILE` write a file that Redis loads",
);
/// REPLCONF rdb-filter-only.
pub(crate) const DUMPS_ARE_WHOLE: ReplyError =
    ReplyError::fixed("ERR a dump has all there is: a part of it can't be chosen");
/// FAILOVER.
pub(crate) const NO_FAILOVER: ReplyError = ReplyError::fixed(
    "ERR FAILOVER is not needed here and changes nothing: `steadfast cluster stepdown` has another node lead, and a leader that is \
     stopped (SIGTERM, SHUTDOWN) hands over first",
);
/// RAFT STEPDOWN of a node on its own.
pub(crate) const NOBODY_ELSE: ReplyError =
    ReplyError::fixed("ERR this node is on its own: nobody else can lead. Nothing was changed");
/// RAFT TRANSFER.
pub(crate) const NO_SUCH_NODE: ReplyError = ReplyError::fixed(
    "ERR no node has that id: RAFT NODES and INFO raft tell them. Nothing was changed",
);
/// RAFT TRANSFER.
pub(crate) const NODE_OUT_OF_REACH: ReplyError = ReplyError::fixed(
    "ERR the leader has no link to that node: start it, or mend the network between them. Nothing was changed",
);

/// RAFT TRANSFER.
pub(crate) const LEARNERS_DO_NOT_LEAD: ReplyError = ReplyError::fixed(
    "ERR that node is a learner: it can lead once it is a voter (RAFT PROMOTE). Nothing was changed",
);
/// RAFT ADD.
pub(crate) const NO_PEER_ADDRESS: ReplyError = ReplyError::fixed(
    "ERR this node was started without --cluster, so no other could reach it: start it with --cluster 1=host:port, which names where \
     others reach it, and add them then. Nothing was changed",
);
/// RAFT ADD.
pub(crate) const NO_NEW_MEMBER: ReplyError = ReplyError::fixed(
    "ERR a node has an id from 1 to 4294967295 and a place host:port, where its peers reach it. Nothing was changed",
);
/// RAFT REMOVE.
pub(crate) const LAST_ONE_STAYS: ReplyError =
    ReplyError::fixed("ERR this node is the only one: nobody would be left. Nothing was changed");
/// RAFT ADD.
pub(crate) const REPLACES_ITSELF: ReplyError = ReplyError::fixed(
    "ERR a node is replaced by another one, with an id that was never used. Nothing was changed",
);

/// RAFT ADD of a former member.
pub(crate) fn was_a_member(id: u64) -> ReplyError {
    ReplyError::made(format!(
        "ERR node {id} was a member once, and what it promised then must not be forgotten: choose an id that was never used. \
         Nothing was changed"
    ))
}

/// RAFT ADD of a member.
pub(crate) fn is_elsewhere(id: u64, place: &str) -> ReplyError {
    ReplyError::made(format!(
        "ERR node {id} is a member already, at {place}. If it has moved, start the others with a --cluster that says where it is. \
         Nothing was changed"
    ))
}

/// RAFT ADD of a learner that is none.
pub(crate) fn votes_already(id: u64) -> ReplyError {
    ReplyError::made(format!("ERR node {id} is a voter already. Nothing was changed"))
}

/// RAFT STEPDOWN and TRANSFER.
pub(crate) fn does_not_lead(leader: u64) -> ReplyError {
    let who = match leader {
        0 => "nobody is known to lead".to_owned(),
        leader => format!("node {leader} does: ask it"),
    };
    ReplyError::made(format!("ERR this node does not lead, {who}. Nothing was changed"))
}

/// BGSAVE and SAVE while a snapshot is being taken.
pub(crate) const SAVING_ALREADY: ReplyError =
    ReplyError::fixed("ERR Background save already in progress");
/// SAVE, when the RDB file could not be written.
pub(crate) fn save_failed(why: &str) -> ReplyError {
    ReplyError::made(format!("ERR {why}. The previous file and the node's data are unchanged"))
}
/// WAITAOF on a node without persistence, in Redis's words.
pub(crate) const NO_LOCAL_DISK: ReplyError = ReplyError::fixed(
    "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
);
/// RAFT ADD on a node without persistence.
pub(crate) const NO_CLUSTER_WITHOUT_DISK: ReplyError = ReplyError::fixed(
    "ERR this node runs without persistence, and members of a cluster need a disk. Nothing was changed. To keep its data, run SAVE, \
     restart it with --node-id 1 --cluster 1=host:port, and add the others then",
);
/// SYNC.
pub(crate) const NOT_SAVED: ReplyError = ReplyError::fixed(
    "ERR the snapshot could not be saved, and this node's own log says why; every acknowledged write is in the log all the same",
);
/// What a client is told that another one has had waiting no more.
pub(crate) const UNBLOCKED: ReplyError =
    ReplyError::fixed("UNBLOCKED client unblocked via CLIENT UNBLOCK");

/// A script has run past `busy-reply-threshold`.
pub(crate) const BUSY_WITH_SCRIPT: ReplyError = ReplyError::fixed(
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
);
/// A function has run past `busy-reply-threshold`.
pub(crate) const BUSY_WITH_FUNCTION: ReplyError = ReplyError::fixed(
    "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.",
);
/// SCRIPT KILL or FUNCTION KILL of a script that is in the log.
pub(crate) const UNKILLABLE: ReplyError = ReplyError::fixed(
    "UNKILLABLE The script is in the replicated log, so every node must run it to the same end. Wait until it finishes or exceeds \
     script-instructions-max.",
);
/// The error that ends a killed script or function.
pub(crate) const SCRIPT_KILLED: ReplyError =
    ReplyError::fixed("ERR Script killed by user with SCRIPT KILL...");

/// WATCH between MULTI and EXEC.
pub(crate) const WATCH_IN_MULTI: ReplyError =
    ReplyError::fixed("ERR WATCH inside MULTI is not allowed");
/// MONITOR in a transaction, in Redis's words.
pub(crate) const MONITOR_IN_MULTI: ReplyError =
    ReplyError::fixed("ERR MONITOR isn't allowed for DENY BLOCKING client");
/// A client that has said MONITOR.
pub(crate) const ONLY_MONITORS: ReplyError =
    ReplyError::fixed("ERR Replica can't interact with the keyspace");
/// A command that can't be queued.
pub(crate) const NOT_IN_MULTI: ReplyError =
    ReplyError::fixed("ERR Command not allowed inside a transaction");
/// Subscriptions at the port of the sentinel that it has none of.
pub(crate) const NOT_AT_SENTINEL: ReplyError = ReplyError::fixed(
    "ERR at this port there are events of the sentinel alone, without shard channels and transactions; nothing was subscribed to",
);
/// EXEC alone.
pub(crate) const EXEC_WITHOUT_MULTI: ReplyError = ReplyError::fixed("ERR EXEC without MULTI");
/// DISCARD alone.
pub(crate) const DISCARD_WITHOUT_MULTI: ReplyError = ReplyError::fixed("ERR DISCARD without MULTI");
/// MULTI twice.
pub(crate) const NESTED_MULTI: ReplyError = ReplyError::fixed("ERR MULTI calls can not be nested");
/// A queued command was refused.
pub(crate) const EXEC_ABORTED: ReplyError =
    ReplyError::fixed("EXECABORT Transaction discarded because of previous errors.");

/// What MULTI has queued is more than one request may be.
pub(crate) const TRANSACTION_TOO_LARGE: ReplyError = ReplyError::fixed(
    "ERR the transaction is larger than one request may be (--max-request); EXEC will refuse it, nothing was applied. Send it in parts",
);

/// A request does not fit into the memory budget for clients.
pub(crate) const NO_MEMORY_FOR_REQUEST: ReplyError = ReplyError::fixed(
    "OOM this node does not have enough free memory for the request; it was not applied. Send it in parts, or give the node more memory",
);
/// The reply to a read does not fit into the memory budget for clients.
pub(crate) const NO_MEMORY_FOR_REPLY: ReplyError = ReplyError::fixed(
    "OOM this node does not have enough free memory for the reply; nothing was changed. Read less at once, or give the node more memory",
);
/// Another connection does not fit into the memory budget for clients.
pub(crate) const NO_MEMORY_FOR_CONNECTION: ReplyError = ReplyError::fixed(
    "ERR max number of clients reached: this node does not have enough free memory for another connection",
);

/// A WATCH before it was refused.
pub(crate) const EXEC_WITHOUT_ITS_WATCH: ReplyError = ReplyError::fixed(
    "EXECABORT Transaction discarded because a WATCH before it could not be carried out; nothing was applied. Begin again with WATCH",
);

/// EXEC itself was refused.
pub(crate) fn exec_aborted_by(error: &ReplyError) -> ReplyError {
    let text = String::from_utf8_lossy(error.text());
    let reason = text.strip_prefix("ERR ").unwrap_or(&text);
    ReplyError::made(format!("EXECABORT Transaction discarded because of: {reason}"))
}

/// A RESP2 client with subscriptions runs another command.
pub(crate) fn only_listens(name: &str) -> ReplyError {
    let name = name.to_ascii_lowercase();
    ReplyError::made(format!(
        "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
    ))
}

/// No password was given yet.
pub(crate) const fn no_auth() -> ReplyError {
    ReplyError::fixed("NOAUTH Authentication required.")
}

/// This node does not serve yet.
pub(crate) fn loading(waiting: &str) -> ReplyError {
    if waiting.is_empty() {
        return ReplyError::fixed(
            "LOADING this node is joining its cluster; nothing was applied. Try again shortly, or on another node. If this lasts, \
             read the log of this node",
        );
    }
    ReplyError::made(format!(
        "LOADING {waiting}; nothing was applied. Try again later, or on another node"
    ))
}

/// The state of this node differs from that of another voter, and there is no verdict yet.
pub(crate) const STATE_DISPUTED: ReplyError = ReplyError::fixed(
    "LOADING this node's data differs from another node's, and more voters must report to decide which is right; the command was not \
     applied. Try again later, or on another node",
);

/// The state of this node has diverged, and is being replaced.
pub(crate) const STATE_DIVERGED: ReplyError = ReplyError::fixed(
    "LOADING this node's data has diverged from the cluster's and is being replaced; the command was not applied. Try again later, or on \
     another node",
);

/// A command was already in the log, or on its way there, when this node stopped serving its state.
pub(crate) fn reply_untrusted(health: StateHealth) -> ReplyError {
    let why = if health == StateHealth::Diverged {
        "has diverged from the cluster's"
    } else {
        "differs from another node's"
    };
    ReplyError::made(format!(
        "UNKNOWN the command was handed to the cluster and may be applied, but this node cannot give its reply because its data {why}. \
         Check on another node whether it was applied before you retry"
    ))
}

/// A write waited for a leader and was never handed over.
pub(crate) const fn no_quorum() -> ReplyError {
    ReplyError::fixed(
        "CLUSTERDOWN no quorum can be reached; the command was not applied. Try again, also on another node",
    )
}

/// A write timed out before it was handed over, although a leader is known.
pub(crate) const fn no_progress() -> ReplyError {
    ReplyError::fixed(
        "TRYAGAIN the log has made no progress for --request-timeout; the command was not applied. Try again, also on another node",
    )
}

/// The disk is full.
pub(crate) const fn disk_full() -> ReplyError {
    ReplyError::fixed(
        "TRYAGAIN the disk is full; the command was not applied, and nothing that was acknowledged is lost. Deletes are still \
         taken: free space on the disk, and try again",
    )
}

/// The state machine met the command after its time.
pub(crate) const fn too_late() -> ReplyError {
    ReplyError::fixed(
        "TRYAGAIN the command came to the log after its time (--request-timeout); it was not applied. Try again",
    )
}

/// The node is going down.
pub(crate) const fn shutting_down() -> ReplyError {
    ReplyError::fixed(
        "CLUSTERDOWN this node is shutting down; the command was not applied. Go on with another node, or when it is back",
    )
}

/// The node has ended, and how: what those are told whose commands it will not take on any more.
pub(crate) const fn ended<E>(end: &Result<(), E>) -> ReplyError {
    match end {
        Ok(()) => shutting_down(),
        Err(_) => ReplyError::fixed(
            "CLUSTERDOWN this node had to stop, and its own log says why; the command was not applied. Go on with another \
             node, or when it is back",
        ),
    }
}

/// A read found no quorum in time.
pub(crate) const fn read_timed_out() -> ReplyError {
    ReplyError::fixed(
        "CLUSTERDOWN no quorum answered in time; nothing was read or changed. Try again, also on another node",
    )
}

/// A write was handed over and nothing was heard of it.
pub(crate) const fn unknown_outcome() -> ReplyError {
    ReplyError::fixed(
        "UNKNOWN the command was handed to the cluster, and whether it is applied was not heard in time; what was answered \
         before holds. Look before you send it again",
    )
}

/// A snapshot took the place of the replies.
pub(crate) fn reply_lost() -> ReplyError {
    if is_planted(Canary::LostReplyRefused) {
        return no_quorum();
    }
    ReplyError::fixed(
        "UNKNOWN the command was applied or came too late, and its reply was lost when this node caught up by a snapshot; \
         what was answered before holds. Look before you send it again",
    )
}

/// It waited for a key while this node was silent.
pub(crate) const fn given_up() -> ReplyError {
    ReplyError::fixed(
        "CLUSTERDOWN this node was cut off for so long that the others gave up who waits here; nothing was taken. Try again, also on \
         another node",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every refusal says by its first word what clients may assume, then what became of the command and what to do.
    #[test]
    fn refusals_say_what_to_do() {
        let failed = Err("the disk failed".to_owned());
        let definite = [
            ("LOADING ", loading("")),
            ("LOADING ", IMPORTING),
            ("LOADING ", STATE_DISPUTED),
            ("LOADING ", STATE_DIVERGED),
            ("LOADING ", loading("it waits for node 2")),
            ("CLUSTERDOWN ", no_quorum()),
            ("TRYAGAIN ", no_progress()),
            ("TRYAGAIN ", disk_full()),
            ("TRYAGAIN ", too_late()),
            ("CLUSTERDOWN ", shutting_down()),
            ("CLUSTERDOWN ", ended(&failed)),
            ("CLUSTERDOWN ", read_timed_out()),
            ("CLUSTERDOWN ", given_up()),
            ("EXECABORT ", EXEC_WITHOUT_ITS_WATCH),
            ("ERR ", TRANSACTION_TOO_LARGE),
            ("OOM ", NO_MEMORY_FOR_REQUEST),
        ];
        let text = |error: &ReplyError| String::from_utf8_lossy(error.text()).into_owned();
        let advice = ["Try again", "try again", "Go on", "Begin again", "Send it in parts"];
        for (word, error) in definite {
            let text = text(&error);
            assert!(text.starts_with(word), "{text}");
            assert!(text.contains("not applied") || text.contains("nothing was"), "{text}");
            assert!(advice.iter().any(|advice| text.contains(advice)), "{text}");
        }
        for error in [unknown_outcome(), reply_lost()] {
            let text = text(&error);
            assert!(
                text.starts_with("UNKNOWN ") && text.contains("what was answered before holds")
            );
            assert!(text.ends_with("Look before you send it again"), "{text}");
        }
    }

    /// A node that ends says why, and blames no quorum.
    #[test]
    fn the_end_has_its_cause() {
        assert_eq!(ended::<()>(&Ok(())), shutting_down());
        let failed = ended(&Err("the disk failed".to_owned()));
        assert!(failed != shutting_down() && failed != no_quorum());
    }
}
