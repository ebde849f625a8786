//! The command table: one entry a command, one file a family, handlers below each table.
//! Dispatch, routing, COMMAND, key extraction, scripts and the documentation read it; nothing repeats it.

use crate::base::error::Result;
use crate::base::reply::Reply;
use crate::machine::blocking::{Awaits, Blocking, NothingCame};
use crate::spec::args::Args;
use crate::txn::{Txn, View};
use crate::types::value::TypeName;

mod bitmap;
mod connection;
mod generic;
mod geo;
mod hash;
mod hyperloglog;
mod list;
mod options;
mod pubsub;
mod scripting;
pub(crate) mod server;
mod set;
mod stream;
mod string;
mod table;
mod zset;

pub use hash::ttl::FIELD_DEADLINE_MAX;
pub(crate) use scripting::functions::function_stats;
pub use server::in_script::REDIS_VERSION;
pub(crate) use server::in_script::{SERVER_COMMAND_INSTRUCTIONS, server_command};
pub(crate) use server::{OF_GATEWAYS, SELECT, selected};
pub(crate) use table::{UNKNOWN_IN_SCRIPT, WRONG_NUMBER_IN_SCRIPT, is_container};
pub use table::{
    check_arity, group_of, is_container_of, keys_of, lookup, named, resolve, resolve_in_script,
    unknown_subcommand, wrong_arity,
};

use crate::spec::key_flags::KeyFlags;

/// Redis's command groups, as `COMMAND DOCS` names them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Group {
    /// `bitmap`
    Bitmap,
    /// `cluster`
    Cluster,
    /// `connection`
    Connection,
    /// `generic`
    Generic,
    /// `geo`
    Geo,
    /// `hash`
    Hash,
    /// `hyperloglog`
    HyperLogLog,
    /// `list`
    List,
    /// `pubsub`
    PubSub,
    /// `scripting`
    Scripting,
    /// `sentinel`
    Sentinel,
    /// `server`
    Server,
    /// `set`
    Set,
    /// `sorted-set`
    SortedSet,
    /// `stream`
    Stream,
    /// `string`
    String,
    /// `transactions`
    Transactions,
}

/// How many arguments a command takes, its name included.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Arity {
    /// This many.
    Exactly(usize),
    /// This many or more.
    AtLeast(usize),
}

/// Where the keys stand in argv (index 0 is the command's name), and what the command does with them ([`Keys::flags`]).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keys {
    /// No keys.
    None,
    /// From `first` to `last` (negative counts from the end), every `step`-th.
    Range {
        /// Index of the first key.
        first: usize,
        /// Index of the last key; negative counts from the end of argv.
        last: isize,
        /// Distance between keys.
        step: usize,
        /// What the command does with each key.
        flags: KeyFlags,
    },
    /// Consecutive keys, of which the first has another role than the rest (LMOVE, SINTERSTORE).
    FirstAndRest {
        /// Index of the first key.
        first: usize,
        /// Index of the last key; negative counts from the end of argv.
        last: isize,
        /// What the command does with the first key, and with each of the others.
        flags: [KeyFlags; 2],
    },
    /// A count stands at this index and the keys follow it (EVAL).
    Counted {
        /// Index of the count.
        at: usize,
        /// What the command does with each key.
        flags: KeyFlags,
    },
    /// The same, and behind each key stands its value (MSETEX).
    CountedPairs {
        /// Index of the count.
        at: usize,
    },
    /// Behind the word STREAMS, which stands at this index or later: the first half of what follows it (XREAD).
    Streams {
        /// Index of the first word that may be it.
        from: usize,
    },
    /// The first argument, and those of the command that stands behind the second (FENCED).
    Fenced,
    /// The first argument, and the one behind the last STORE (SORT).
    Sort,
    /// The first argument; patterns name further keys (SORT_RO).
    SortReadOnly,
    /// The first argument, and the one behind the last STORE or STOREDIST (GEORADIUS).
    Radius {
        /// Index of the first option.
        from: usize,
    },
    /// The first argument, and those behind the count that stands at this index (ZUNIONSTORE).
    FirstAndCounted {
        /// Index of the count.
        at: usize,
    },
}

impl Keys {
    /// One key at this index.
    pub const fn at(index: usize, flags: KeyFlags) -> Self {
        Self::Range { first: index, last: index as isize, step: 1, flags }
    }
}

/// Facts about a command that are not derived from its handler. READ or WRITE never stands here.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Flags(u32);

impl Flags {
    /// No flag.
    pub const NONE: Self = Self(0);
    /// O(1) or O(log n).
    pub const FAST: Self = Self(1);
    /// May grow memory: refused at maxmemory.
    pub const DENY_OOM: Self = Self(1 << 1);
    /// Not callable from scripts.
    pub const NO_SCRIPT: Self = Self(1 << 2);
    /// Not allowed inside MULTI.
    pub const NO_MULTI: Self = Self(1 << 3);
    /// For administrators.
    pub const ADMIN: Self = Self(1 << 4);
    /// Can remove a lot at once (`@dangerous`).
    pub const DANGEROUS: Self = Self(1 << 5);
    /// Allowed while the node is loading or has no quorum.
    pub const STALE: Self = Self(1 << 6);
    /// Allowed before AUTH.
    pub const NO_AUTH: Self = Self(1 << 7);
    /// May wait for a key.
    pub const BLOCKING: Self = Self(1 << 8);
    /// About channels and messages.
    pub const PUB_SUB: Self = Self(1 << 9);

    /// Tip: the reply may differ between calls on the same data.
    pub const NONDETERMINISTIC: Self = Self(1 << 20);
    /// Tip: the order of the reply's elements is not defined.
    pub const NONDETERMINISTIC_ORDER: Self = Self(1 << 21);
    /// Tip: a cluster client sends the command to every node.
    pub const REQUEST_ALL_NODES: Self = Self(1 << 22);
    /// Tip: a cluster client sends the command to every master.
    pub const REQUEST_ALL_SHARDS: Self = Self(1 << 23);
    /// Tip: a cluster client splits the command by its keys' slots.
    pub const REQUEST_MULTI_SHARD: Self = Self(1 << 24);
    /// Tip: a cluster client needs its own rule to route the command.
    pub const REQUEST_SPECIAL: Self = Self(1 << 25);
    /// Tip: one successful reply is enough.
    pub const RESPONSE_ONE_SUCCEEDED: Self = Self(1 << 26);
    /// Tip: all replies must be successful.
    pub const RESPONSE_ALL_SUCCEEDED: Self = Self(1 << 27);
    /// Tip: the result is the logical AND of the replies.
    pub const RESPONSE_AGG_LOGICAL_AND: Self = Self(1 << 28);
    /// Tip: the result is the smallest reply.
    pub const RESPONSE_AGG_MIN: Self = Self(1 << 29);
    /// Tip: the result is the sum of the replies.
    pub const RESPONSE_AGG_SUM: Self = Self(1 << 30);
    /// Tip: a cluster client needs its own rule to combine the replies.
    pub const RESPONSE_SPECIAL: Self = Self(1 << 31);

    /// The [command tips](https://redis.io/docs/latest/develop/reference/command-tips/) among these flags, as `COMMAND` names them.
    pub fn tips(self) -> impl Iterator<Item = &'static str> {
        let names = [
            (Self::NONDETERMINISTIC, "nondeterministic_output"),
            (Self::NONDETERMINISTIC_ORDER, "nondeterministic_output_order"),
            (Self::REQUEST_ALL_NODES, "request_policy:all_nodes"),
            (Self::REQUEST_ALL_SHARDS, "request_policy:all_shards"),
            (Self::REQUEST_MULTI_SHARD, "request_policy:multi_shard"),
            (Self::REQUEST_SPECIAL, "request_policy:special"),
            (Self::RESPONSE_ONE_SUCCEEDED, "response_policy:one_succeeded"),
            (Self::RESPONSE_ALL_SUCCEEDED, "response_policy:all_succeeded"),
            (Self::RESPONSE_AGG_LOGICAL_AND, "response_policy:agg_logical_and"),
            (Self::RESPONSE_AGG_MIN, "response_policy:agg_min"),
            (Self::RESPONSE_AGG_SUM, "response_policy:agg_sum"),
            (Self::RESPONSE_SPECIAL, "response_policy:special"),
        ];
        names.into_iter().filter(move |(tip, _)| self.has(*tip)).map(|(_, name)| name)
    }

    /// Both sets of flags.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether all flags of `other` are set.
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

/// What `COMMAND DOCS` and docs/commands.md say.
#[derive(Clone, Copy, Debug)]
pub struct Docs {
    /// One sentence.
    pub summary: &'static str,
    /// Arguments, in Redis's notation.
    pub syntax: &'static str,
    /// First Redis version that had it.
    pub since: &'static str,
    /// Complexity.
    pub complexity: &'static str,
}

/// One command. `H` is the handler type: the core's, or the server's for node-local commands.
#[derive(Clone, Copy, Debug)]
pub struct CommandSpec<H = Handler> {
    /// Upper case; `SCRIPT|LOAD` for a subcommand.
    pub name: &'static str,
    /// Argument count.
    pub arity: Arity,
    /// Key positions.
    pub keys: Keys,
    /// Flags.
    pub flags: Flags,
    /// What runs it.
    pub handler: H,
    /// Its documentation.
    pub docs: Docs,
}

impl<H> CommandSpec<H> {
    /// Adds flags to an entry that a helper function has built.
    #[must_use]
    pub const fn with(mut self, flags: Flags) -> Self {
        self.flags = self.flags.and(flags);
        self
    }
}

/// A read cannot write: it is handed nothing to write with.
pub type ReadHandler = for<'a> fn(&View<'a>, Args<'_>) -> Result<Reply<'a>>;

/// What runs a command.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// Served from applied state.
    Read(ReadHandler),
    /// Goes through the log.
    Write(WriteHandler),
    /// Goes through the log where its words say that it may change something.
    Either {
        /// Whether they do; the name is the first of them.
        changes: fn(&[&[u8]]) -> bool,
        /// What runs it then.
        write: WriteHandler,
        /// What serves it otherwise, from applied state.
        read: ReadHandler,
    },
    /// Goes through the log, unless applied state shows that it would change nothing (`commands/options/no_op.rs`).
    Unless {
        /// Looks whether that is so.
        no_op: NoOpHandler,
        /// What runs it in the log.
        write: WriteHandler,
    },
    /// Runs a script. A read-only script is served from applied state, and any other goes through the log (`machine/script_reads.rs`).
    Script {
        /// Whether the script that the first argument gives or names cannot write.
        is_read_only: fn(&View<'_>, &[u8]) -> bool,
        /// Runs the script in either case.
        write: WriteHandler,
    },
    /// Goes through the log, and waits there for what it does not find.
    Block {
        /// Looks for it, and takes it.
        run: BlockHandler,
        /// What serves it from applied state where it is not told to wait, if it changes nothing.
        read: Option<ReadHandler>,
        /// What a key has to be to be looked into.
        kind: TypeName,
        /// Which of its keys it waits for.
        awaits: Awaits,
        /// What it answers where it can't wait.
        nothing: NothingCame,
    },
}

/// What runs a command that changes something.
pub type WriteHandler = fn(&mut Txn<'_>, Args<'_>) -> Result<Reply<'static>>;

/// What a write would answer in this state if it changed nothing, and told of nothing. None if it might, or would be refused.
pub type NoOpHandler = fn(&View<'_>, Args<'_>) -> Option<Reply<'static>>;

/// What runs a command that may block.
pub type BlockHandler = fn(&mut Txn<'_>, Args<'_>) -> Result<Blocking>;

/// The commands of one group.
#[derive(Clone, Copy, Debug)]
pub struct Family<H: 'static = Handler> {
    /// The group.
    pub group: Group,
    /// Its commands, sorted by name.
    pub commands: &'static [CommandSpec<H>],
}

/// Every family, in the order of docs/commands.md.
pub const FAMILIES: &[Family] = &[
    bitmap::FAMILY,
    string::condition::FAMILY,
    connection::FAMILY,
    generic::dump::FAMILY,
    string::fence::FAMILY,
    scripting::functions::FAMILY,
    generic::FAMILY,
    geo::FAMILY,
    hash::FAMILY,
    hash::ttl::FAMILY,
    hyperloglog::FAMILY,
    string::increx::FAMILY,
    server::FAMILY,
    list::FAMILY,
    list::blocking::FAMILY,
    list::multi_move::FAMILY,
    server::memory::FAMILY,
    generic::object::FAMILY,
    pubsub::FAMILY,
    scripting::FAMILY,
    set::FAMILY,
    generic::sort::FAMILY,
    stream::FAMILY,
    stream::delete::FAMILY,
    stream::groups::FAMILY,
    stream::info::FAMILY,
    stream::nack::FAMILY,
    stream::read::FAMILY,
    string::FAMILY,
    string::throttle::FAMILY,
    zset::FAMILY,
    zset::blocking::FAMILY,
];

/// Commands that a gateway answers itself. The core knows nothing of them but their names: a script that calls one is told
/// that it may not, instead of that there is no such command. Scripts have their own SELECT, INFO, LASTSAVE, WAIT and WAITAOF.
pub const GATEWAY_COMMANDS: &[&str] = &[
    "ACL",
    "ASKING",
    "AUTH",
    "BGREWRITEAOF",
    "BGSAVE",
    "CLIENT",
    "CLUSTER",
    "COMMAND",
    "CONFIG",
    "DEBUG",
    "DISCARD",
    "EXEC",
    "FAILOVER",
    "FENCEFLOOR",
    "HELLO",
    "INFO",
    "LASTSAVE",
    "LATENCY",
    "LOLWUT",
    "MEMORY",
    "MODULE",
    "MONITOR",
    "MULTI",
    "PSYNC",
    "QUIT",
    "RAFT",
    "READONLY",
    "READWRITE",
    "REPLCONF",
    "REPLICAOF",
    "RESET",
    "ROLE",
    "SAVE",
    "SELECT",
    "SENTINEL",
    "SHUTDOWN",
    "SLAVEOF",
    "SLOWLOG",
    "SYNC",
    "UNWATCH",
    "WAIT",
    "WAITAOF",
    "WATCH",
];
