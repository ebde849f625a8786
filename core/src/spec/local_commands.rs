//! The core's metadata about node-local commands, whose table and handlers are in the server.
//!
//! The core needs their names because ACL rules are replicated state and may refer to them. This
//! module also defines the table entries of the local commands that the state machine runs or
//! checks. The server's table reuses those entries.

use super::{Arity, CommandSpec, Keys, Table, categories, flags};

/// The node-local commands with their subcommands. Unimplemented Redis subcommands are included,
/// because ACL files written for Redis refer to them. A test in the server compares this list with
/// its table.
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
        "ADDSHARD ADDSLOTS ADDSLOTSRANGE ASSIGN BUMPEPOCH COUNT-FAILURE-REPORTS COUNTKEYSINSLOT DELSLOTS DELSLOTSRANGE \
         DROPSHARD FAILOVER FLUSHSLOTS FORGET GETKEYSINSLOT HELP INFO KEYSLOT LEAVE LINKS MEET MERGE MOVESLOTS MYID \
         MYSHARDID NODES REPLACE REPLICAS REPLICATE RESET SAVECONFIG SET-CONFIG-EPOCH SETSLOT SHARDS SLAVES SLOTS",
    ),
    ("COMMAND", "COUNT DOCS GETKEYS GETKEYSANDFLAGS HELP INFO LIST"),
    ("CONFIG", "GET HELP RESETSTAT REWRITE SET"),
    ("DEBUG", ""),
    ("DISCARD", ""),
    ("EXEC", ""),
    ("FAILOVER", ""),
    ("FEED", "HELP"),
    ("FENCEFLOOR", ""),
    ("FT.CURSOR", "DEL HELP READ"),
    ("HELLO", ""),
    ("HOTKEYS", "GET HELP RESET START STOP"),
    ("INFO", ""),
    (
        "INSPECT",
        "ALLOWED AWAITED EVENTS GROUPS HELP KEY LAG PREFIXES SAMPLES SCAN SHARDS SLOTS STATUS USAGE",
    ),
    ("LASTSAVE", ""),
    ("LATENCY", "DOCTOR GRAPH HELP HISTOGRAM HISTORY LATEST RESET"),
    ("LOAD", "HELP"),
    ("LOLWUT", ""),
    ("MEMORY", "DOCTOR HELP MALLOC-STATS PURGE STATS"),
    ("MODULE", "HELP LIST LOAD LOADEX UNLOAD"),
    ("MONITOR", ""),
    ("MULTI", ""),
    ("ONCE", ""),
    ("PSYNC", ""),
    ("QUEUE", "HELP"),
    ("QUIT", ""),
    ("RAFT", "ADD FINALIZE HELP NODES PROMOTE PURGE REMOVE STEPDOWN TRANSFER"),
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

/// The commands and subcommands that were added after the first semantics level, each with its level. An
/// older release rejects an ACL rule that names them. A container stands for its subcommands too.
const ADDED: &[(&str, u32)] = &[("HOTKEYS", 2), ("INSPECT|ALLOWED", 2), ("INSPECT|USAGE", 2)];

fn is_added_after(level: u32, name: &[u8]) -> bool {
    let container = name.split(|byte| *byte == b'|').next().unwrap_or_default();
    let is_named =
        |added: &str| [name, container].iter().any(|it| it.eq_ignore_ascii_case(added.as_bytes()));
    ADDED.iter().any(|(added, at)| *at > level && is_named(added))
}

/// Redis commands that are not implemented. ACL rules may still name them.
const UNIMPLEMENTED: [&str; 2] = ["MIGRATE", "RESTORE-ASKING"];

/// `ACL DELUSER`
pub const ACL_DELUSER: CommandSpec<()> = CommandSpec {
    name: "ACL|DELUSER",
    arity: Arity::AtLeast(3),
    keys: Keys::None,
    flags: flags!(
        ADMIN
            | STALE
            | CHANGES_USERS
            | CHANGES_DEFINITIONS
            | SECRET_ARGUMENTS
            | REQUEST_ALL_NODES
            | RESPONSE_ALL_SUCCEEDED
    ),
    categories: categories!(),
    handler: (),
    summary: "Removes ACL users from the whole cluster and disconnects their clients.",
    syntax: "username [username ...]",
    since: "6.0.0",
    complexity: "O(1) per user, amortized",
};

/// `ACL LOAD`
pub const ACL_LOAD: CommandSpec<()> = CommandSpec {
    name: "ACL|LOAD",
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: flags!(ADMIN | STALE | CHANGES_USERS | CHANGES_DEFINITIONS),
    categories: categories!(),
    handler: (),
    summary: "Replaces the users of the whole cluster with those in this node's ACL file.",
    syntax: "",
    since: "6.0.0",
    complexity: "O(N) for N users",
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
            | CHANGES_DEFINITIONS
            | SECRET_ARGUMENTS
            | REQUEST_ALL_NODES
            | RESPONSE_ALL_SUCCEEDED
    ),
    categories: categories!(),
    handler: (),
    summary: "Applies rules to an ACL user on all nodes, creating the user if needed.",
    syntax: "username [rule [rule ...]]",
    since: "6.0.0",
    complexity: "O(N) for N rules",
};

/// `CLIENT UNBLOCK`
pub const CLIENT_UNBLOCK: CommandSpec<()> = CommandSpec {
    name: "CLIENT|UNBLOCK",
    arity: Arity::AtLeast(3),
    keys: Keys::None,
    flags: flags!(ADMIN),
    categories: categories!(CONNECTION),
    handler: (),
    summary: "Ends another client's blocking command with a timeout or an error.",
    syntax: "client-id [TIMEOUT | ERROR]",
    since: "5.0.0",
    complexity: "O(log N) for N connected clients",
};

/// `CLUSTER ASSIGN`
pub const CLUSTER_ASSIGN: CommandSpec<()> = CommandSpec {
    name: "CLUSTER|ASSIGN",
    arity: Arity::AtLeast(7),
    keys: Keys::None,
    flags: flags!(ADMIN | NO_MULTI),
    categories: categories!(),
    handler: (),
    summary: "Gives a new shard the slots and the addresses of all shards, for `steadfast shard create`.",
    syntax: "name cluster-id first-slot last-slot nodes [name cluster-id first-slot last-slot nodes ...]",
    since: "0.2.0",
    complexity: "O(N^2) for N shards",
};

/// `CLUSTER ADDSHARD`
pub const CLUSTER_ADDSHARD: CommandSpec<()> = CommandSpec {
    name: "CLUSTER|ADDSHARD",
    arity: Arity::Exactly(5),
    summary: "Adds a shard without slots to the layout of the configuration shard, for `steadfast shard add`.",
    syntax: "name cluster-id nodes",
    ..CLUSTER_ASSIGN
};

/// `CLUSTER LEAVE`
pub const CLUSTER_LEAVE: CommandSpec<()> = CommandSpec {
    name: "CLUSTER|LEAVE",
    arity: Arity::Exactly(2),
    summary: "Removes this shard, which must have no slots, for `steadfast shard`.",
    syntax: "",
    ..CLUSTER_ASSIGN
};

/// `CLUSTER DROPSHARD`
pub const CLUSTER_DROPSHARD: CommandSpec<()> = CommandSpec {
    name: "CLUSTER|DROPSHARD",
    arity: Arity::Exactly(3),
    summary: "Gives up a lost shard and its keys, for `steadfast shard`.",
    syntax: "name",
    ..CLUSTER_ASSIGN
};

/// `CLUSTER REPLACE`
pub const CLUSTER_REPLACE: CommandSpec<()> = CommandSpec {
    name: "CLUSTER|REPLACE",
    arity: Arity::Exactly(3),
    summary: "Attaches this Raft group to a deployment as the shard of its name, for `steadfast shard`.",
    syntax: "layout",
    ..CLUSTER_ASSIGN
};

/// `CLUSTER MERGE`
pub const CLUSTER_MERGE: CommandSpec<()> = CommandSpec {
    name: "CLUSTER|MERGE",
    arity: Arity::Exactly(3),
    summary: "Gives this shard what another one knows about shards and slots, for `steadfast shard`.",
    syntax: "layout",
    ..CLUSTER_ASSIGN
};

/// `CLUSTER MOVESLOTS`
pub const CLUSTER_MOVESLOTS: CommandSpec<()> = CommandSpec {
    name: "CLUSTER|MOVESLOTS",
    arity: Arity::AtLeast(4),
    summary: "Starts to move slots to another shard, or stops if there are no slots, for `steadfast shard`.",
    syntax: "target slots [EVICT]",
    ..CLUSTER_ASSIGN
};

/// `CONFIG SET`
pub const CONFIG_SET: CommandSpec<()> = CommandSpec {
    name: "CONFIG|SET",
    arity: Arity::AtLeast(4),
    keys: Keys::None,
    flags: flags!(ADMIN | STALE | CHANGES_DEFINITIONS | REQUEST_ALL_NODES | RESPONSE_ALL_SUCCEEDED),
    categories: categories!(),
    handler: (),
    summary: "Changes one or more settings at run time.",
    syntax: "parameter value [parameter value ...]",
    since: "2.0.0",
    complexity: "O(N) for N parameters",
};

/// `INFO`
pub const INFO: CommandSpec<()> = CommandSpec {
    name: "INFO",
    arity: Arity::AtLeast(1),
    keys: Keys::None,
    flags: flags!(STALE | IN_SCRIPTS | NONDETERMINISTIC | REQUEST_ALL_SHARDS | RESPONSE_SPECIAL),
    categories: categories!(DANGEROUS),
    handler: (),
    summary: "Reports the status and counters of this node, by section.",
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
    summary: "Reports when this node last wrote its RDB file, in Unix seconds.",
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
    summary: "Switches the connection to another database.",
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
    summary: "Waits until other nodes have persisted the connection's earlier writes.",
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
    summary: "Waits until this node and other nodes have persisted the connection's earlier writes.",
    syntax: "numlocal numreplicas timeout",
    since: "7.2.0",
    complexity: "O(1)",
};

/// A stand-in for any other node-local command, used when a script checks its user's permissions.
/// The core does not know the command's categories, so it assumes the most privileged ones.
pub(crate) const ANY: CommandSpec<()> =
    CommandSpec { name: "", flags: flags!(ADMIN), categories: categories!(), ..SELECT };

/// The kind of command that an ACL rule refers to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommandKind {
    /// A command without subcommands.
    Plain,
    /// A command with subcommands, each of which has its own entry.
    Container,
    /// A subcommand of a container.
    Subcommand,
}

/// Returns whether `name` is a node-local command or container at a semantics level, ignoring case.
pub fn is_local(name: &[u8], level: u32) -> bool {
    subcommands_of(name).is_some() && !is_added_after(level, name)
}

fn subcommands_of(name: &[u8]) -> Option<&'static str> {
    LOCAL
        .iter()
        .find(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name))
        .map(|(_, subcommands)| *subcommands)
}

/// Whether an ACL rule can name this command or `container|subcommand`. `commands` is the core's
/// table.
pub fn is_known<H>(name: &str, commands: &Table<H>) -> bool {
    command_kind(name, commands).is_some()
}

/// The commands that an ACL rule can name: those of a table, and the node-local ones.
pub trait CommandNames {
    /// Returns the kind of the command or `container|subcommand`, ignoring case.
    fn kind_of(&self, name: &str) -> Option<CommandKind>;
}

impl<H> CommandNames for Table<H> {
    fn kind_of(&self, name: &str) -> Option<CommandKind> {
        command_kind(name, self)
    }
}

/// The commands that exist at a semantics level.
pub(crate) struct AtLevel<'a, H: 'static>(&'a Table<H>, u32);

impl<H> Table<H> {
    pub(crate) const fn at_level(&self, level: u32) -> AtLevel<'_, H> {
        AtLevel(self, level)
    }
}

impl<H> CommandNames for AtLevel<'_, H> {
    fn kind_of(&self, name: &str) -> Option<CommandKind> {
        let Self(commands, level) = *self;
        command_kind(name, commands).filter(|_| !is_added_after(level, name.as_bytes()))
    }
}

fn command_kind<H>(name: &str, commands: &Table<H>) -> Option<CommandKind> {
    let is_in_table = commands.get(name.as_bytes()).is_some();
    if let Some((container, name)) = name.split_once('|') {
        let mut local =
            subcommands_of(container.as_bytes()).into_iter().flat_map(str::split_whitespace);
        return (is_in_table || local.any(|known| known.eq_ignore_ascii_case(name)))
            .then_some(CommandKind::Subcommand);
    }
    match subcommands_of(name.as_bytes()) {
        Some("") => Some(CommandKind::Plain),
        Some(_) => Some(CommandKind::Container),
        None if is_in_table
            || UNIMPLEMENTED.iter().any(|known| known.eq_ignore_ascii_case(name)) =>
        {
            Some(CommandKind::Plain)
        }
        None => commands.is_container(name.as_bytes()).then_some(CommandKind::Container),
    }
}

/// Returns whether a lower-case command rule applies to the command `name`. A rule for a container
/// also applies to its subcommands.
pub(crate) fn rule_matches(rule: &str, name: &str) -> bool {
    let has_prefix = name.get(..rule.len()).is_some_and(|head| head.eq_ignore_ascii_case(rule));
    has_prefix && (name.len() == rule.len() || name.as_bytes().get(rule.len()) == Some(&b'|'))
}
