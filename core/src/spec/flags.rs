//! The flags of a table entry.

bitflags::bitflags! {
    /// Flags that control when a command is allowed and how it is handled. Whether a command goes
    /// through the log is determined by its handler, not by a flag.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
    pub struct Flags: u64 {
        /// Takes O(1) or O(log n) time.
        const FAST = 1;
        /// May increase memory usage, so it is rejected once `maxmemory` is reached.
        const DENY_OOM = 1 << 1;
        /// Scripts cannot call it.
        const NO_SCRIPT = 1 << 2;
        /// Not allowed inside `MULTI`.
        const NO_MULTI = 1 << 3;
        /// For administrators; `MONITOR` does not show it.
        const ADMIN = 1 << 4;
        /// Allowed while the node is loading or has no quorum.
        const STALE = 1 << 5;
        /// Allowed before `AUTH`.
        const NO_AUTH = 1 << 6;
        /// May block the client.
        const BLOCKING = 1 << 7;
        /// A pub/sub command.
        const PUB_SUB = 1 << 8;

        /// Sends a message to the channel in its first argument.
        const PUBLISHES = 1 << 9;
        /// Subscribes to the channels in its arguments.
        const SUBSCRIBES = 1 << 10;
        /// Ends subscriptions. Its permissions are not checked at apply time, because a node also
        /// sends it on behalf of closed connections.
        const UNSUBSCRIBES = 1 << 11;
        /// Its channels are patterns.
        const CHANNEL_PATTERNS = 1 << 12;
        /// Only deletes keys. It is accepted when the disk is full, and needs no memory per
        /// argument.
        const ONLY_DELETES = 1 << 13;
        /// Can acknowledge a job or release a lock, and adds no data. It is accepted when the disk is
        /// full.
        const RELEASES = 1 << 40;
        /// Acknowledges the client's pending job and takes the next one, if a queue rule applies.
        const POPS_JOB = 1 << 41;
        /// A write whose reads of keys count as hits and misses, and send `keymiss` events.
        const NOTIFIES_MISSES = 1 << 14;
        /// A write whose keys count as hits and misses, but send no `keymiss` event.
        const COUNTS_HITS = 1 << 58;
        /// A read that sends no `keymiss` event.
        const HIDES_MISSES = 1 << 15;
        /// Returns the time in microseconds, or runs a script that may ask for it.
        const READS_TIME = 1 << 57;
        /// Runs the cached script whose SHA-1 is its first argument.
        const SCRIPT_BY_SHA = 1 << 16;
        /// Runs the code of a function library.
        const RUNS_LIBRARY = 1 << 17;
        /// Compiles a script without running it.
        const COMPILES_SCRIPT = 1 << 39;
        /// May change the users, the replicated settings, the queue rules or the definitions of
        /// indexes, which all shards share.
        const CHANGES_DEFINITIONS = 1 << 45;
        /// Rejected by a shard. The command must not have a key.
        const NO_SHARDS = 1 << 46;
        /// A search, which a node runs in steps. With shards, a gateway runs it on all of them and
        /// merges the results. It can then not be part of a transaction or a script. The command must
        /// not have a key.
        const ALL_SHARDS = 1 << 47;
        /// Lists or deletes all keys, so a shard does not run it while some of its slots are moving.
        const ALL_SLOTS = 1 << 48;
        /// Begins a load, which is interrupted when its connection closes.
        const BEGINS_LOAD = 1 << 44;
        /// May define a feed, and so change where a message goes.
        const DEFINES_FEED = 1 << 49;
        /// Clients take its reply as proof that their next command will work. A RESP2 subscriber gets
        /// that reply in the form of a message.
        const HEALTH_CHECK = 1 << 50;
        /// Changes or enables push messages, which can overtake replies, or changes the name under which
        /// earlier commands may yet be logged. It therefore waits until its connection has no
        /// outstanding reply.
        const AWAITS_REPLIES = 1 << 51;
        /// Its reply tells a subscriber that all earlier messages were delivered, including those of its
        /// own commands. For a subscriber, it is therefore like `AWAITS_REPLIES`.
        const AWAITS_MESSAGES = 1 << 52;
        /// Stops the running script, if that is not a function.
        const KILLS_SCRIPT = 1 << 53;
        /// Stops the running function.
        const KILLS_FUNCTION = 1 << 54;
        /// Describes the running function.
        const REPORTS_FUNCTION = 1 << 55;

        /// A node-local command that has a separate implementation for scripts.
        const IN_SCRIPTS = 1 << 18;
        /// Never blocked by `CLIENT PAUSE`, because clients need it to connect or to end the pause.
        const NO_PAUSE = 1 << 19;
        /// Runs immediately inside `MULTI` instead of being queued.
        const NO_QUEUE = 1 << 20;
        /// Allowed for a RESP2 client that has subscriptions.
        const WHILE_SUBSCRIBED = 1 << 21;
        /// Administers the members. It is allowed while the node's state is disputed or has diverged,
        /// and its `LOADING` error says what the node is waiting for.
        const WHILE_DIVERGED = 1 << 22;
        /// May change ACL users. The calling client gets the reply even if the change closes its
        /// connection.
        const CHANGES_USERS = 1 << 23;
        /// Logs must not show its arguments.
        const SECRET_ARGUMENTS = 1 << 24;
        /// Never recorded in the slow log.
        const SKIP_SLOWLOG = 1 << 25;
        /// Returns one command description per argument, so the reply can be very large.
        const DESCRIBES_COMMANDS = 1 << 26;
        /// A command that runs by itself if it has no arguments, and has subcommands otherwise.
        const HAS_SUBCOMMANDS = 1 << 56;
        /// Clients use the reply to choose a node. An unavailable node closes the connection
        /// instead, because it might name itself.
        const DISCOVERY = 1 << 42;

        /// Tip: the reply may differ between calls on the same data.
        const NONDETERMINISTIC = 1 << 27;
        /// Tip: the order of the reply's elements is not defined.
        const NONDETERMINISTIC_ORDER = 1 << 28;
        /// Tip: a cluster client sends the command to every node.
        const REQUEST_ALL_NODES = 1 << 29;
        /// Tip: a cluster client sends the command to every master.
        const REQUEST_ALL_SHARDS = 1 << 30;
        /// Tip: a cluster client splits the command by its keys' slots.
        const REQUEST_MULTI_SHARD = 1 << 31;
        /// Tip: a cluster client needs command-specific logic to route the command.
        const REQUEST_SPECIAL = 1 << 32;
        /// Tip: one successful reply is enough.
        const RESPONSE_ONE_SUCCEEDED = 1 << 33;
        /// Tip: all replies must be successful.
        const RESPONSE_ALL_SUCCEEDED = 1 << 34;
        /// Tip: the result is the logical AND of the replies.
        const RESPONSE_AGG_LOGICAL_AND = 1 << 35;
        /// Tip: the result is the smallest reply.
        const RESPONSE_AGG_MIN = 1 << 36;
        /// Tip: the result is the sum of the replies.
        const RESPONSE_AGG_SUM = 1 << 37;
        /// Tip: a cluster client needs command-specific logic to combine the replies.
        const RESPONSE_SPECIAL = 1 << 38;
    }
}

impl Flags {
    /// Whether the command begins or ends subscriptions.
    pub const fn is_subscription(self) -> bool {
        self.intersects(Self::SUBSCRIBES.union(Self::UNSUBSCRIBES))
    }

    /// Returns the [command tips](https://redis.io/docs/latest/develop/reference/command-tips/)
    /// among these flags, using the names that `COMMAND` reports.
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
        names.into_iter().filter(move |(tip, _)| self.contains(*tip)).map(|(_, name)| name)
    }
}
