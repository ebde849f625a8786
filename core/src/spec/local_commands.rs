//! What the core knows about node-local commands, whose table and handlers are in the server.
//!
//! It knows their names, because ACL rules are replicated state and may name them. It has the entries of those that also run or are checked
//! in the log; the server's table takes these entries from here.

use super::{Arity, CommandSpec, Keys, Table, categories, flags};

/// The node-local commands, each with its subcommands. These include the subcommands of Redis that are not implemented, because ACL files
/// that were written for Redis name them. A test in the server compares the list with its table.
pub const LOCAL: &[(&str, &str)] = &[
    ("ACL", "CAT DELUSER DRYRUN GENPASS GETUSER HELP LIST LOAD LOG SAVE SETUSER USERS WHOAMI"),
    ("ASKING", ""),
    ("AUTH", ""),
    ("BGREWRITEAOF", ""),
    ("BGSAVE", ""),
    (
        "CLIENT",
        "CACHING CONSISTENCY GETNAME GETREDIR HELP ID INFO KILL LIST NO-EVICT NO-TOUCH PAUSE REPLY SETINFO SETNAME TRACKING \
         TRACKINGINFO UNBLOCK UNPAUSE",
    ),
    (
        "CLUSTER",
        "ADDSLOTS ADDSLOTSRANGE BUMPEPOCH COUNT-FAILURE-REPORTS COUNTKEYSINSLOT DELSLOTS DELSLOTSRANGE FAILOVER FLUSHSLOTS \
         FORGET GETKEYSINSLOT HELP INFO KEYSLOT LINKS MEET MYID MYSHARDID NODES REPLICAS REPLICATE RESET SAVECONFIG \
         SET-CONFIG-EPOCH SETSLOT SHARDS SLAVES SLOTS",
    ),
    ("COMMAND", "COUNT DOCS GETKEYS GETKEYSANDFLAGS HELP INFO LIST"),
    ("CONFIG", "GET HELP RESETSTAT REWRITE SET"),
    ("DEBUG", ""),
    ("DISCARD", ""),
    ("EXEC", ""),
    ("FAILOVER", ""),
    ("FENCEFLOOR", ""),
    ("HELLO", ""),
    ("INFO", ""),
    ("LASTSAVE", ""),
    ("LATENCY", "DOCTOR GRAPH HELP HISTOGRAM HISTORY LATEST RESET"),
    ("LOLWUT", ""),
    ("MEMORY", "DOCTOR HELP MALLOC-STATS PURGE STATS"),
    ("MODULE", "HELP LIST LOAD LOADEX UNLOAD"),
    ("MONITOR", ""),
    ("MULTI", ""),
    ("PSYNC", ""),
    ("QUIT", ""),
    ("RAFT", "ADD HELP NODES PROMOTE REMOVE STEPDOWN TRANSFER"),
    ("READONLY", ""),
    ("READWRITE", ""),
    ("REPLCONF", ""),
    ("REPLICAOF", ""),
    ("RESET", ""),
    ("ROLE", ""),
    ("SAVE", ""),
    ("SELECT", ""),
    (
        "SENTINEL",
        "CKQUORUM GET-MASTER-ADDR-BY-NAME HELP MASTER MASTERS MYID REPLICAS SENTINELS SLAVES",
    ),
    ("SHUTDOWN", ""),
    ("SLAVEOF", ""),
    ("SLOWLOG", "GET HELP LEN RESET"),
    ("SYNC", ""),
    ("UNWATCH", ""),
    ("WAIT", ""),
    ("WAITAOF", ""),
    ("WATCH", ""),
];

/// Commands of Redis that are not implemented. ACL rules may name them.
const MISSING: [&str; 2] = ["MIGRATE", "RESTORE-ASKING"];

/// `ACL DELUSER`
pub const ACL_DELUSER: CommandSpec<()> = CommandSpec {
    name: "ACL|DELUSER",
    arity: Arity::AtLeast(3),
    keys: Keys::None,
    flags: flags!(
        ADMIN
            | STALE
            | CHANGES_USERS
            | SECRET_ARGUMENTS
            | REQUEST_ALL_NODES
            | RESPONSE_ALL_SUCCEEDED
    ),
    categories: categories!(),
    handler: (),
    summary: "Deletes ACL users on all nodes, and terminates their connections.",
    syntax: "username [username ...]",
    since: "6.0.0",
    complexity: "O(1) amortized time considering the typical user.",
};

/// `ACL LOAD`
pub const ACL_LOAD: CommandSpec<()> = CommandSpec {
    name: "ACL|LOAD",
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: flags!(ADMIN | STALE | CHANGES_USERS),
    categories: categories!(),
    handler: (),
    summary: "Reloads the rules from this node's ACL file, on all nodes.",
    syntax: "",
    since: "6.0.0",
    complexity: "O(N). Where N is the number of configured users.",
};

/// `ACL SETUSER`
pub const ACL_SETUSER: CommandSpec<()> = CommandSpec {
    name: "ACL|SETUSER",
    arity: Arity::AtLeast(3),
    keys: Keys::None,
    flags: flags!(
        ADMIN
            | STALE
            | CHANGES_USERS
            | SECRET_ARGUMENTS
            | REQUEST_ALL_NODES
            | RESPONSE_ALL_SUCCEEDED
    ),
    categories: categories!(),
    handler: (),
    summary: "Creates and modifies an ACL user and its rules on all nodes.",
    syntax: "username [rule [rule ...]]",
    since: "6.0.0",
    complexity: "O(N). Where N is the number of rules provided.",
};

/// `CLIENT UNBLOCK`
pub const CLIENT_UNBLOCK: CommandSpec<()> = CommandSpec {
    name: "CLIENT|UNBLOCK",
    arity: Arity::AtLeast(3),
    keys: Keys::None,
    flags: flags!(ADMIN),
    categories: categories!(CONNECTION),
    handler: (),
    summary: "Unblocks a client blocked by a blocking command from a different connection.",
    syntax: "client-id [TIMEOUT | ERROR]",
    since: "5.0.0",
    complexity: "O(log N) where N is the number of client connections",
};

/// `CONFIG SET`
pub const CONFIG_SET: CommandSpec<()> = CommandSpec {
    name: "CONFIG|SET",
    arity: Arity::AtLeast(4),
    keys: Keys::None,
    flags: flags!(ADMIN | STALE | REQUEST_ALL_NODES | RESPONSE_ALL_SUCCEEDED),
    categories: categories!(),
    handler: (),
    summary: "Sets configuration parameters in-flight.",
    syntax: "parameter value [parameter value ...]",
    since: "2.0.0",
    complexity: "O(N) where N is the number of parameters",
};

/// `INFO`
pub const INFO: CommandSpec<()> = CommandSpec {
    name: "INFO",
    arity: Arity::AtLeast(1),
    keys: Keys::None,
    flags: flags!(STALE | IN_SCRIPTS | NONDETERMINISTIC | REQUEST_ALL_SHARDS | RESPONSE_SPECIAL),
    categories: categories!(DANGEROUS),
    handler: (),
    summary: "Returns information and statistics about the server.",
    syntax: "[section [section ...]]",
    since: "1.0.0",
    complexity: "O(1)",
};

/// `LASTSAVE`
pub const LASTSAVE: CommandSpec<()> = CommandSpec {
    name: "LASTSAVE",
    arity: Arity::Exactly(1),
    keys: Keys::None,
    flags: flags!(FAST | STALE | IN_SCRIPTS | NONDETERMINISTIC),
    categories: categories!(ADMIN | DANGEROUS),
    handler: (),
    summary: "Returns the Unix timestamp of the last successful save of the RDB file.",
    syntax: "",
    since: "1.0.0",
    complexity: "O(1)",
};

/// `SELECT`
pub const SELECT: CommandSpec<()> = CommandSpec {
    name: "SELECT",
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: flags!(FAST | STALE | IN_SCRIPTS | NO_PAUSE),
    categories: categories!(CONNECTION),
    handler: (),
    summary: "Changes the selected database.",
    syntax: "index",
    since: "1.0.0",
    complexity: "O(1)",
};

/// `WAIT`
pub const WAIT: CommandSpec<()> = CommandSpec {
    name: "WAIT",
    arity: Arity::Exactly(3),
    keys: Keys::None,
    flags: flags!(BLOCKING | IN_SCRIPTS | REQUEST_ALL_SHARDS | RESPONSE_AGG_MIN),
    categories: categories!(CONNECTION),
    handler: (),
    summary: "Blocks until what the connection wrote is on the disks of other nodes.",
    syntax: "numreplicas timeout",
    since: "3.0.0",
    complexity: "O(1)",
};

/// `WAITAOF`
pub const WAITAOF: CommandSpec<()> = CommandSpec {
    name: "WAITAOF",
    arity: Arity::Exactly(4),
    keys: Keys::None,
    flags: flags!(BLOCKING | IN_SCRIPTS | REQUEST_ALL_SHARDS | RESPONSE_AGG_MIN),
    categories: categories!(CONNECTION),
    handler: (),
    summary: "Blocks until what the connection wrote is on the disks of this node and of others.",
    syntax: "numlocal numreplicas timeout",
    since: "7.2.0",
    complexity: "O(1)",
};

/// Stands for any other node-local command when a script asks whether its user may call it. The core does not know the command's
/// categories, so it assumes the most restricted ones.
pub(crate) const ANY: CommandSpec<()> =
    CommandSpec { name: "", flags: flags!(ADMIN), categories: categories!(), ..SELECT };

/// What a rule can name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Named {
    /// A command without subcommands.
    Plain,
    /// A command whose subcommands are commands of their own.
    Container,
    /// One of these.
    Subcommand,
}

/// Whether this is the name of a node-local command or container, in any case.
pub fn is_local(name: &[u8]) -> bool {
    subcommands_of(name).is_some()
}

fn subcommands_of(name: &[u8]) -> Option<&'static str> {
    LOCAL
        .iter()
        .find(|(own, _)| own.as_bytes().eq_ignore_ascii_case(name))
        .map(|(_, subcommands)| *subcommands)
}

/// Whether an ACL rule can name this command or `container|subcommand`. `commands` is the core's table.
pub fn is_known<H>(name: &str, commands: &Table<H>) -> bool {
    named(name, commands).is_some()
}

/// The kind of command that has this name, in any case.
pub(crate) fn named<H>(name: &str, commands: &Table<H>) -> Option<Named> {
    let is_in_table = commands.get(name.as_bytes()).is_some();
    if let Some((container, name)) = name.split_once('|') {
        let mut local =
            subcommands_of(container.as_bytes()).into_iter().flat_map(str::split_whitespace);
        return (is_in_table || local.any(|own| own.eq_ignore_ascii_case(name)))
            .then_some(Named::Subcommand);
    }
    match subcommands_of(name.as_bytes()) {
        Some("") => Some(Named::Plain),
        Some(_) => Some(Named::Container),
        None if is_in_table || MISSING.iter().any(|own| own.eq_ignore_ascii_case(name)) => {
            Some(Named::Plain)
        }
        None => commands.is_container(name.as_bytes()).then_some(Named::Container),
    }
}

/// Whether a rule that names a command, in lower case, speaks of this one: a container's speaks of its subcommands.
pub(crate) fn speaks_of(rule: &str, name: &str) -> bool {
    let head = name.get(..rule.len()).is_some_and(|head| head.eq_ignore_ascii_case(rule));
    head && (name.len() == rule.len() || name.as_bytes().get(rule.len()) == Some(&b'|'))
}
