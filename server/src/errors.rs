//! The error replies of a node, and [`RunError`], which describes why a node stopped.
//!
//! Clients act on the first word of an error reply (docs/errors.md). An error that Redis also has
//! uses Redis's text. Any other message states what failed, whether the command was applied, and
//! what to do. A node that cannot answer sends no error, and closes the connection instead
//! (`replica/unavailable.rs`).

use std::io;

use steadfast_core::base::error::ReplyError;
use steadfast_replication::driver::OpenError;

/// An error that prevented a node from starting or forced it to stop. The message states what
/// failed, which data is safe, and what to do.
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
        "cannot start the thread {name}: {source}. Nothing was changed; free memory or raise the \
         thread limit."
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

/// Protected mode rejects a connection from another machine.
pub(crate) const PROTECTED: ReplyError = ReplyError::from_static(
    "DENIED this server has no password, so it accepts only local connections. Set a password \
     (--requirepass or the REDIS_PASSWORD environment variable), or start it with \
     --protected-mode no if the network is trusted",
);
/// The node is not serving. Some clients retry only after this exact text.
pub(crate) const LOADING: ReplyError =
    ReplyError::from_static("LOADING Redis is loading the dataset in memory");
/// REPLICAOF and SLAVEOF.
pub(crate) const NO_REPLICAOF: ReplyError = ReplyError::from_static(
    "ERR REPLICAOF is not needed and has no effect: the nodes listed in --cluster replicate \
     automatically, and each accepts writes",
);
/// PSYNC, or SYNC from a client that tries to become a replica.
pub(crate) const NO_REPLICAS: ReplyError = ReplyError::from_static(
    "ERR Redis replicas are not supported: they would receive no updates after the initial sync. \
     Use `redis-cli --rdb FILE` or `steadfast backup FILE` to write a file that Redis can load",
);
/// REPLCONF rdb-filter-only.
pub(crate) const FILTERED_DUMP_UNSUPPORTED: ReplyError =
    ReplyError::from_static("ERR filtered RDB dumps are not supported");
/// FAILOVER.
pub(crate) const NO_FAILOVER: ReplyError = ReplyError::from_static(
    "ERR FAILOVER is not needed and has no effect: use `steadfast cluster stepdown` to transfer \
     leadership. A leader also transfers leadership before it stops (SIGTERM, SHUTDOWN)",
);
/// RAFT STEPDOWN on a single node.
pub(crate) const NO_OTHER_NODE: ReplyError = ReplyError::from_static(
    "ERR there is no other node that could become the leader. Nothing was changed",
);
/// RAFT TRANSFER to an unknown node.
pub(crate) const NO_SUCH_NODE: ReplyError = ReplyError::from_static(
    "ERR no node has that id: see RAFT NODES or INFO raft. Nothing was changed",
);
/// RAFT TRANSFER to an unreachable node.
pub(crate) const NODE_UNREACHABLE: ReplyError = ReplyError::from_static(
    "ERR the leader is not connected to that node: start the node, or check the network between \
     them. Nothing was changed",
);

/// RAFT TRANSFER to a learner.
pub(crate) const LEARNER_CANNOT_LEAD: ReplyError = ReplyError::from_static(
    "ERR that node is a learner and cannot become the leader until it is promoted (RAFT PROMOTE). \
     Nothing was changed",
);
/// RAFT ADD on a node that has no peer address.
pub(crate) const NO_PEER_ADDRESS: ReplyError = ReplyError::from_static(
    "ERR this node was started without --cluster, so other nodes cannot reach it: restart it with \
     its peer address in --cluster 1=host:port, then add the other nodes. Nothing was changed",
);
/// RAFT ADD with an invalid id or address.
pub(crate) const INVALID_MEMBER: ReplyError = ReplyError::from_static(
    "ERR a node needs an id from 1 to 4294967295 and a peer address of the form host:port. \
     Nothing was changed",
);
/// RAFT REMOVE of the last node.
pub(crate) const CANNOT_REMOVE_LAST_NODE: ReplyError =
    ReplyError::from_static("ERR cannot remove the only node of the cluster. Nothing was changed");
/// RAFT ADD of a node as its own replacement.
pub(crate) const REPLACES_ITSELF: ReplyError = ReplyError::from_static(
    "ERR a node cannot replace itself: the replacement needs an id that was never used. Nothing \
     was changed",
);

/// RAFT ADD of a former member.
pub(crate) fn former_member(id: u64) -> ReplyError {
    ReplyError::new(format!(
        "ERR node {id} is a former member, and reusing its id is unsafe: choose an id that was \
         never used. Nothing was changed"
    ))
}

/// RAFT ADD of an existing member with a different address.
pub(crate) fn member_at_other_address(id: u64, address: &str) -> ReplyError {
    ReplyError::new(format!(
        "ERR node {id} is already a member, at {address}. If it has moved, restart the other \
         nodes with its new address in --cluster. Nothing was changed"
    ))
}

/// RAFT ADD of a voter as a learner.
pub(crate) fn already_voter(id: u64) -> ReplyError {
    ReplyError::new(format!("ERR node {id} is already a voter. Nothing was changed"))
}

/// RAFT STEPDOWN or TRANSFER on a node that is not the leader.
pub(crate) fn not_leader(leader: u64) -> ReplyError {
    let hint = match leader {
        0 => "no leader is known".to_owned(),
        leader => format!("send the command to node {leader}"),
    };
    ReplyError::new(format!("ERR this node is not the leader: {hint}. Nothing was changed"))
}

/// BGSAVE and SAVE while a snapshot is being taken.
pub(crate) const SAVE_IN_PROGRESS: ReplyError =
    ReplyError::from_static("ERR Background save already in progress");
/// SHUTDOWN SAVE, when the RDB file could not be written.
pub(crate) const SHUTDOWN_FAILED: ReplyError =
    ReplyError::from_static("ERR Errors trying to SHUTDOWN. Check logs.");
/// SAVE, when the RDB file could not be written.
pub(crate) fn save_failed(reason: &str) -> ReplyError {
    ReplyError::new(format!("ERR {reason}. The previous file and the node's data are unchanged"))
}
/// WAITAOF on a node without persistence. The text matches Redis's.
pub const NO_LOCAL_DISK: ReplyError = ReplyError::from_static(
    "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
);
/// RAFT ADD on a node without persistence.
pub(crate) const NO_CLUSTER_WITHOUT_DISK: ReplyError = ReplyError::from_static(
    "ERR this node runs without persistence, which cluster members require. Nothing was changed. \
     To keep its data, run SAVE, restart it with --node-id 1 --cluster 1=host:port, and then add \
     the other nodes",
);
/// SYNC, when the snapshot could not be saved.
pub(crate) const SNAPSHOT_FAILED: ReplyError = ReplyError::from_static(
    "ERR the snapshot could not be saved; see this node's server log for the cause, such as a full \
     disk. No acknowledged write was lost",
);
/// The reply to a client that CLIENT UNBLOCK has unblocked.
pub(crate) const UNBLOCKED: ReplyError =
    ReplyError::from_static("UNBLOCKED client unblocked via CLIENT UNBLOCK");

/// A script has run past `busy-reply-threshold`.
pub(crate) const BUSY_WITH_SCRIPT: ReplyError = ReplyError::from_static(
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
);
/// A function has run past `busy-reply-threshold`.
pub(crate) const BUSY_WITH_FUNCTION: ReplyError = ReplyError::from_static(
    "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.",
);
/// A script or function that is in the log has run past `busy-reply-threshold`.
pub(crate) const BUSY_WITH_LOGGED_SCRIPT: ReplyError = ReplyError::from_static(
    "BUSY Redis is busy running a script. It is in the replicated log, so it runs until it finishes \
     or exceeds script-instructions-max. The command was not applied; retry later.",
);
/// SCRIPT KILL or FUNCTION KILL of a script that is in the log.
pub(crate) const UNKILLABLE: ReplyError = ReplyError::from_static(
    "UNKILLABLE The script is in the replicated log, so it must have the same outcome on every \
     node. Wait until it finishes or exceeds script-instructions-max.",
);
/// The error that ends a killed script or function.
pub(crate) const SCRIPT_KILLED: ReplyError =
    ReplyError::from_static("ERR Script killed by user with SCRIPT KILL...");

/// WATCH between MULTI and EXEC.
pub(crate) const WATCH_IN_MULTI: ReplyError =
    ReplyError::from_static("ERR WATCH inside MULTI is not allowed");
/// MONITOR in a transaction. The text matches Redis's.
pub(crate) const MONITOR_IN_MULTI: ReplyError =
    ReplyError::from_static("ERR MONITOR isn't allowed for DENY BLOCKING client");
/// A keyspace command from a client in MONITOR mode.
pub(crate) const MONITOR_MODE: ReplyError =
    ReplyError::from_static("ERR Replica can't interact with the keyspace");
/// A command that can't be queued.
pub(crate) const NOT_IN_MULTI: ReplyError =
    ReplyError::from_static("ERR Command not allowed inside a transaction");
/// A sharded subscription, or a subscription in a transaction, on the Sentinel port.
pub(crate) const NOT_AT_SENTINEL: ReplyError = ReplyError::from_static(
    "ERR this port only serves Sentinel events, and supports neither shard channels nor \
     transactions; no subscription was made",
);
/// EXEC outside a transaction.
pub(crate) const EXEC_WITHOUT_MULTI: ReplyError = ReplyError::from_static("ERR EXEC without MULTI");
/// DISCARD outside a transaction.
pub(crate) const DISCARD_WITHOUT_MULTI: ReplyError =
    ReplyError::from_static("ERR DISCARD without MULTI");
/// MULTI inside a transaction.
pub(crate) const NESTED_MULTI: ReplyError =
    ReplyError::from_static("ERR MULTI calls can not be nested");
/// EXEC after a queued command was rejected.
pub(crate) const EXEC_ABORTED: ReplyError =
    ReplyError::from_static("EXECABORT Transaction discarded because of previous errors.");

/// The queued commands exceed the maximum request size.
pub(crate) const TRANSACTION_TOO_LARGE: ReplyError = ReplyError::from_static(
    "ERR the transaction is larger than --max-request; nothing was applied, and EXEC will fail. \
     Split it into smaller transactions",
);

/// A request does not fit into the memory budget for clients.
pub(crate) const NO_MEMORY_FOR_REQUEST: ReplyError = ReplyError::from_static(
    "OOM this node does not have enough free memory for the request; it was not applied. Split it \
     into smaller requests, or give the node more memory",
);
/// A partially received request has stalled while other clients were waiting for memory.
pub(crate) const REQUEST_STALLED: ReplyError = ReplyError::from_static(
    "OOM the request arrived too slowly while other clients needed its memory; it was not \
     applied. Try again",
);
/// The node has no room for this connection.
pub(crate) const TOO_MANY_CLIENTS: ReplyError =
    ReplyError::from_static("ERR max number of clients reached");
/// The reply to a read does not fit into the memory budget for clients.
pub(crate) const NO_MEMORY_FOR_REPLY: ReplyError = ReplyError::from_static(
    "OOM this node does not have enough free memory for the reply; nothing was changed. Request \
     less data at a time, or give the node more memory",
);

/// The watched keys exceed the maximum request size.
pub(crate) const WATCH_TOO_LARGE: ReplyError = ReplyError::from_static(
    "ERR the watched keys are larger than --max-request; nothing was applied, and the connection is \
     closed. Watch fewer keys",
);

/// The recorded reply of a ONCE transaction is shorter than the repeated transaction.
pub(crate) const REPLY_MISSING: ReplyError = ReplyError::from_static(
    "ERR this ONCE number was used for another transaction; the command was not applied. Use a \
     higher number",
);

/// EXEC itself was rejected with `error`.
pub(crate) fn exec_aborted_by(error: &ReplyError) -> ReplyError {
    let text = String::from_utf8_lossy(error.text());
    let reason = text.trim_prefix("ERR ");
    ReplyError::new(format!("EXECABORT Transaction discarded because of: {reason}"))
}

/// A RESP2 subscriber sent a command that is not allowed in subscriber mode.
pub(crate) fn subscriber_mode(name: &str) -> ReplyError {
    let name = name.to_ascii_lowercase();
    ReplyError::new(format!(
        "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
    ))
}

/// AUTH with only a password, if the `default` user has none. The text matches Redis's.
pub const NO_PASSWORD_CONFIGURED: ReplyError = ReplyError::from_static(
    "ERR AUTH <password> called without any password configured for the default user. Are you sure \
     your configuration is correct?",
);

/// The client has not authenticated.
pub(crate) const NO_AUTH: ReplyError = ReplyError::from_static("NOAUTH Authentication required.");

/// A large request does not fit on the disk.
pub(crate) const NO_DISK_SPACE: ReplyError = ReplyError::from_static(
    "TRYAGAIN the disk has no space for a request of this size; the command was not applied. Free \
     disk space and try again, or send smaller requests",
);

/// The disk is full.
pub(crate) const DISK_FULL: ReplyError = ReplyError::from_static(
    "TRYAGAIN the disk is full; the command was not applied, and no acknowledged write was \
     lost. Deletes are still accepted. Free disk space and try again",
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_state_outcome_and_advice() {
        let definite = [
            ("TRYAGAIN ", DISK_FULL),
            ("TRYAGAIN ", NO_DISK_SPACE),
            ("ERR ", WATCH_TOO_LARGE),
            ("ERR ", TRANSACTION_TOO_LARGE),
            ("OOM ", NO_MEMORY_FOR_REQUEST),
        ];
        let text = |error: &ReplyError| String::from_utf8_lossy(error.text()).into_owned();
        let advice = ["Try again", "try again", "Watch fewer keys", "Split it into smaller"];
        for (prefix, error) in definite {
            let text = text(&error);
            assert!(text.starts_with(prefix), "{text}");
            assert!(text.contains("not applied") || text.contains("nothing was"), "{text}");
            assert!(advice.iter().any(|advice| text.contains(advice)), "{text}");
        }
    }
}
