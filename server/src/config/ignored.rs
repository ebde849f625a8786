//! Redis settings that Steadfast ignores or rejects, each with the reason. Names and defaults are
//! those of Redis 7.4 (<https://redis.io/docs/latest/operate/oss_and_stack/management/config/>), or of
//! the later version of Redis or Valkey that has added a setting.

use super::directive::{Directive, Effect};
use super::syntax::ValueSyntax;

const YES_NO: ValueSyntax = ValueSyntax::YesNo;
const COUNT: ValueSyntax = ValueSyntax::Number(0, i64::MAX);
const INTEGER: ValueSyntax = ValueSyntax::Number(i64::MIN, i64::MAX);
const MEMORY: ValueSyntax = ValueSyntax::Memory(0, i64::MAX as u64);
const TEXT: ValueSyntax = ValueSyntax::Text("text");
const SECRET: ValueSyntax = ValueSyntax::Secret("text");

const LOG: &str =
    "every write is logged before the reply is sent, and the log is truncated after each snapshot";
const RDB_FILES: &str = "RDB files are always checksummed and synced incrementally, and use LZF for the strings that are stored compressed";
const FAILED_SAVE: &str = "writes continue after a failed save, because they do not depend on the RDB file; INFO and \
     the log report the failure";
const NO_PRIMARY: &str = "a node cannot replicate from Redis. To copy a Redis server, import its data \
     (docs/migrating-from-redis.md). To run several nodes, list them in `cluster`";
const RAFT: &str =
    "nodes replicate with Raft, and a write is acknowledged once a quorum has stored it";
const WRITES_EVERYWHERE: &str = "every node accepts reads and writes";
const NO_BUS: &str = "there is no cluster bus; shards reach each other at `cluster-port`";
const RAFT_SHARDS: &str =
    "Raft handles the membership and the failover of each shard (see `cluster` and `shard`)";
const ENCODINGS: &str = "values use Redis's default encodings on every node";
const INCREMENTAL: &str =
    "keys expire on time, and memory is freed and defragmented in small steps between requests";
const PROCESS: &str = "Steadfast lacks this feature or leaves it to the operating system";
const MODULES: &str = "modules are not supported";
const EVICTION: &str = "eviction picks the best of 24 sampled keys, and limits its work per event loop iteration to \
     keep latency low";
const TESTING: &str = "it exists only for Redis's own tests";
const OBSOLETE: &str = "Redis 7.4 ignores it too";
const TLS_CLUSTER: &str = "there are no Redis replicas; in a cluster, `yes` enables `tls-cluster` unless that is set \
     explicitly";
const CIPHERS: &str = "TLS always uses elliptic-curve key exchange with AES-GCM or ChaCha20-Poly1305, so there are \
     no weak ciphers to disable";
const PASSPHRASE: &str = "private keys with a passphrase are not supported (docs/security.md#tls)";
const TICKETS: &str = "clients store their own sessions as tickets (see `tls-session-caching`)";
const SYSLOG: &str = "the log goes to standard output or `logfile`; use systemd or the container runtime to \
     forward it to syslog";
const CRASH_REPORTS: &str = "crash reports show the location in the code, but never the command";
const NEWER: &str = "Steadfast lacks the feature of Redis 8 or Valkey that this setting tunes";
const PAYLOADS: &str = "RESTORE always validates the whole payload before applying it";

const fn ignored(
    name: &'static str,
    aliases: &'static [&'static str],
    syntax: ValueSyntax,
    default: &'static str,
    description: &'static str,
) -> Directive {
    Directive { name, aliases, syntax, description, effect: Effect::Ignored(default) }
}

const fn unsupported(
    name: &'static str,
    aliases: &'static [&'static str],
    syntax: ValueSyntax,
    allowed: &'static str,
    description: &'static str,
) -> Directive {
    Directive { name, aliases, syntax, description, effect: Effect::Unsupported(allowed) }
}

/// The ignored and unsupported settings.
pub(super) const TABLE: &[Directive] = &[
    // ---- append-only and RDB files ----
    ignored("aof-disable-auto-gc", &[], YES_NO, "no", LOG),
    ignored("aof-load-truncated", &[], YES_NO, "yes", LOG),
    ignored("aof-rewrite-incremental-fsync", &[], YES_NO, "yes", LOG),
    ignored("aof-timestamp-enabled", &[], YES_NO, "no", LOG),
    ignored("aof-use-rdb-preamble", &[], YES_NO, "yes", LOG),
    ignored("appenddirname", &[], TEXT, "appendonlydir", LOG),
    ignored("appendfilename", &[], TEXT, "appendonly.aof", LOG),
    ignored("auto-aof-rewrite-min-size", &[], MEMORY, "67108864", LOG),
    ignored("auto-aof-rewrite-percentage", &[], COUNT, "100", LOG),
    ignored("no-appendfsync-on-rewrite", &[], YES_NO, "no", LOG),
    ignored("rdb-del-sync-files", &[], YES_NO, "no", RAFT),
    ignored("rdb-save-incremental-fsync", &[], YES_NO, "yes", RDB_FILES),
    ignored("rdbchecksum", &[], YES_NO, "yes", RDB_FILES),
    ignored("rdbcompression", &[], YES_NO, "yes", RDB_FILES),
    ignored("stop-writes-on-bgsave-error", &[], YES_NO, "yes", FAILED_SAVE),
    // ---- replication ----
    unsupported("replicaof", &["slaveof"], ValueSyntax::List("host port"), "", NO_PRIMARY),
    ignored("masterauth", &["primaryauth"], SECRET, "", RAFT),
    ignored("masteruser", &["primaryuser"], SECRET, "", RAFT),
    ignored(
        "propagation-error-behavior",
        &[],
        ValueSyntax::OneOf(&["ignore", "panic", "panic-on-replicas"]),
        "ignore",
        RAFT,
    ),
    ignored("repl-backlog-size", &[], MEMORY, "1048576", RAFT),
    ignored("repl-backlog-ttl", &[], COUNT, "3600", RAFT),
    ignored("repl-disable-tcp-nodelay", &[], YES_NO, "no", RAFT),
    ignored(
        "repl-diskless-load",
        &[],
        ValueSyntax::OneOf(&["disabled", "on-empty-db", "swapdb", "flush-before-load"]),
        "disabled",
        RAFT,
    ),
    ignored("repl-diskless-sync", &[], YES_NO, "yes", RAFT),
    ignored("repl-diskless-sync-delay", &[], COUNT, "5", RAFT),
    ignored("repl-diskless-sync-max-replicas", &[], COUNT, "0", RAFT),
    ignored("repl-ping-replica-period", &["repl-ping-slave-period"], COUNT, "10", RAFT),
    ignored("repl-timeout", &[], COUNT, "60", RAFT),
    ignored("replica-announced", &[], YES_NO, "yes", RAFT),
    ignored("replica-ignore-disk-write-errors", &[], YES_NO, "no", RAFT),
    ignored("replica-ignore-maxmemory", &["slave-ignore-maxmemory"], YES_NO, "yes", RAFT),
    ignored("replica-lazy-flush", &["slave-lazy-flush"], YES_NO, "no", RAFT),
    ignored("replica-priority", &["slave-priority"], COUNT, "100", RAFT),
    ignored("replica-serve-stale-data", &["slave-serve-stale-data"], YES_NO, "yes", RAFT),
    ignored("tls-replication", &[], YES_NO, "no", TLS_CLUSTER),
    ignored("replica-read-only", &["slave-read-only"], YES_NO, "no", WRITES_EVERYWHERE),
    // ---- Redis Cluster ----
    ignored("cluster-announce-bus-port", &[], COUNT, "0", NO_BUS),
    ignored("cluster-announce-human-nodename", &[], TEXT, "", NO_BUS),
    ignored("cluster-allow-pubsubshard-when-down", &[], YES_NO, "yes", RAFT_SHARDS),
    ignored("cluster-allow-reads-when-down", &[], YES_NO, "no", RAFT_SHARDS),
    ignored("cluster-allow-replica-migration", &[], YES_NO, "yes", RAFT_SHARDS),
    ignored("cluster-config-file", &[], TEXT, "nodes.conf", RAFT_SHARDS),
    ignored("cluster-link-sendbuf-limit", &[], ValueSyntax::Memory(0, u64::MAX), "0", RAFT_SHARDS),
    ignored("cluster-migration-barrier", &[], COUNT, "1", RAFT_SHARDS),
    ignored("cluster-node-timeout", &[], COUNT, "15000", RAFT_SHARDS),
    ignored(
        "cluster-replica-no-failover",
        &["cluster-slave-no-failover"],
        YES_NO,
        "no",
        RAFT_SHARDS,
    ),
    ignored(
        "cluster-replica-validity-factor",
        &["cluster-slave-validity-factor"],
        COUNT,
        "10",
        RAFT_SHARDS,
    ),
    ignored("cluster-require-full-coverage", &[], YES_NO, "yes", RAFT_SHARDS),
    // ---- value encodings ----
    ignored("hash-max-listpack-entries", &["hash-max-ziplist-entries"], COUNT, "512", ENCODINGS),
    ignored("list-compress-depth", &[], COUNT, "0", ENCODINGS),
    ignored("set-max-intset-entries", &[], COUNT, "512", ENCODINGS),
    ignored("set-max-listpack-entries", &[], COUNT, "128", ENCODINGS),
    ignored("zset-max-listpack-entries", &["zset-max-ziplist-entries"], COUNT, "128", ENCODINGS),
    ignored("hash-max-listpack-value", &["hash-max-ziplist-value"], MEMORY, "64", ENCODINGS),
    ignored("set-max-listpack-value", &[], MEMORY, "64", ENCODINGS),
    ignored("zset-max-listpack-value", &["zset-max-ziplist-value"], MEMORY, "64", ENCODINGS),
    ignored("list-max-listpack-size", &["list-max-ziplist-size"], INTEGER, "-2", ENCODINGS),
    // ---- expiry, defragmentation and freeing ----
    ignored("active-defrag-cycle-max", &[], COUNT, "25", INCREMENTAL),
    ignored("active-defrag-cycle-min", &[], COUNT, "1", INCREMENTAL),
    ignored("active-defrag-ignore-bytes", &[], MEMORY, "104857600", INCREMENTAL),
    ignored("active-defrag-max-scan-fields", &[], COUNT, "1000", INCREMENTAL),
    ignored("active-defrag-threshold-lower", &[], COUNT, "10", INCREMENTAL),
    ignored("active-defrag-threshold-upper", &[], COUNT, "100", INCREMENTAL),
    ignored("active-expire-effort", &[], COUNT, "1", INCREMENTAL),
    ignored("activedefrag", &[], YES_NO, "no", INCREMENTAL),
    ignored("activerehashing", &[], YES_NO, "yes", INCREMENTAL),
    ignored("dynamic-hz", &[], YES_NO, "yes", INCREMENTAL),
    ignored("hz", &[], COUNT, "10", INCREMENTAL),
    ignored("jemalloc-bg-thread", &[], YES_NO, "yes", INCREMENTAL),
    ignored("lazyfree-lazy-eviction", &[], YES_NO, "no", INCREMENTAL),
    ignored("lazyfree-lazy-expire", &[], YES_NO, "no", INCREMENTAL),
    ignored("lazyfree-lazy-server-del", &[], YES_NO, "no", INCREMENTAL),
    ignored("lazyfree-lazy-user-del", &[], YES_NO, "no", INCREMENTAL),
    ignored("lazyfree-lazy-user-flush", &[], YES_NO, "no", INCREMENTAL),
    // ---- process ----
    ignored("always-show-logo", &[], YES_NO, "no", PROCESS),
    ignored("aof-rewrite-cpulist", &["aof_rewrite_cpulist"], TEXT, "", PROCESS),
    ignored("bgsave-cpulist", &["bgsave_cpulist"], TEXT, "", PROCESS),
    ignored("bio-cpulist", &["bio_cpulist"], TEXT, "", PROCESS),
    ignored("server-cpulist", &["server_cpulist"], TEXT, "", PROCESS),
    ignored("crash-memcheck-enabled", &[], YES_NO, "yes", PROCESS),
    ignored("disable-thp", &[], YES_NO, "yes", PROCESS),
    ignored("ignore-warnings", &[], TEXT, "", PROCESS),
    ignored("io-threads", &[], COUNT, "1", PROCESS),
    ignored("io-threads-do-reads", &[], YES_NO, "no", PROCESS),
    ignored("locale-collate", &[], TEXT, "", PROCESS),
    ignored("max-new-connections-per-cycle", &[], COUNT, "10", PROCESS),
    ignored("max-new-tls-connections-per-cycle", &[], COUNT, "1", PROCESS),
    ignored(
        "oom-score-adj",
        &[],
        ValueSyntax::OneOf(&["no", "yes", "relative", "absolute"]),
        "no",
        PROCESS,
    ),
    ignored(
        "oom-score-adj-values",
        &[],
        ValueSyntax::List("main replica child"),
        "0 200 800",
        PROCESS,
    ),
    ignored("proc-title-template", &[], TEXT, "{title} {listen-addr} {server-mode}", PROCESS),
    ignored("set-proc-title", &[], YES_NO, "yes", PROCESS),
    ignored("shutdown-timeout", &[], COUNT, "10", PROCESS),
    ignored("socket-mark-id", &[], COUNT, "0", PROCESS),
    ignored(
        "enable-module-command",
        &[],
        ValueSyntax::OneOf(&["no", "yes", "local"]),
        "no",
        MODULES,
    ),
    // ---- other ----
    ignored("hide-user-data-from-log", &[], YES_NO, "no", CRASH_REPORTS),
    ignored("maxmemory-eviction-tenacity", &[], COUNT, "10", EVICTION),
    ignored("maxmemory-samples", &[], COUNT, "5", EVICTION),
    ignored(
        "sanitize-dump-payload",
        &[],
        ValueSyntax::OneOf(&["no", "yes", "clients"]),
        "no",
        PAYLOADS,
    ),
    ignored("syslog-enabled", &[], YES_NO, "no", SYSLOG),
    ignored("syslog-facility", &[], TEXT, "local0", SYSLOG),
    ignored("syslog-ident", &[], TEXT, "redis", SYSLOG),
    ignored("tls-ciphers", &[], TEXT, "", CIPHERS),
    ignored("tls-ciphersuites", &[], TEXT, "", CIPHERS),
    ignored("tls-client-key-file-pass", &[], SECRET, "", PASSPHRASE),
    ignored("tls-dh-params-file", &[], TEXT, "", CIPHERS),
    ignored("tls-key-file-pass", &[], SECRET, "", PASSPHRASE),
    ignored("tls-session-cache-size", &[], COUNT, "20480", TICKETS),
    // ---- Redis 8 and Valkey ----
    ignored("active-defrag-cycle-us", &[], COUNT, "500", INCREMENTAL),
    ignored("aof-load-corrupt-tail-max-size", &[], MEMORY, "0", LOG),
    ignored("array-slice-size", &[], COUNT, "4096", NEWER),
    ignored("array-sparse-kmax", &[], COUNT, "10", NEWER),
    ignored("array-sparse-kmin", &[], COUNT, "5", NEWER),
    ignored("availability-zone", &[], TEXT, "", NEWER),
    ignored("cluster-slot-stats-enabled", &[], TEXT, "no", NEWER),
    ignored("commandlog-large-reply-max-len", &[], COUNT, "128", NEWER),
    ignored("commandlog-large-request-max-len", &[], COUNT, "128", NEWER),
    ignored("commandlog-reply-larger-than", &[], INTEGER, "1048576", NEWER),
    ignored("commandlog-request-larger-than", &[], INTEGER, "1048576", NEWER),
    ignored("dual-channel-replication-enabled", &[], YES_NO, "no", RAFT),
    ignored("extended-redis-compatibility", &[], YES_NO, "no", NEWER),
    ignored("key-memory-histograms", &[], YES_NO, "no", NEWER),
    ignored("lookahead", &[], COUNT, "16", NEWER),
    ignored("prefetch-batch-max-size", &[], COUNT, "16", NEWER),
    ignored("rdb-version-check", &[], TEXT, "strict", NEWER),
    ignored("replica-full-sync-buffer-limit", &[], MEMORY, "0", RAFT),
    ignored("stream-idmp-duration", &[], COUNT, "100", NEWER),
    ignored("stream-idmp-maxsize", &[], COUNT, "100", NEWER),
    // ---- hidden and obsolete ----
    ignored("cluster-ping-interval", &[], COUNT, "0", TESTING),
    ignored("key-load-delay", &[], INTEGER, "0", TESTING),
    ignored("loading-process-events-interval-bytes", &[], COUNT, "2097152", TESTING),
    ignored("rdb-key-save-delay", &[], INTEGER, "0", TESTING),
    ignored("use-exit-on-panic", &[], YES_NO, "no", TESTING),
    ignored("watchdog-period", &[], COUNT, "0", TESTING),
    ignored("list-max-ziplist-entries", &[], TEXT, "", OBSOLETE),
    ignored("list-max-ziplist-value", &[], TEXT, "", OBSOLETE),
    ignored("lua-replicate-commands", &[], TEXT, "", OBSOLETE),
];

/// Settings that CONFIG GET reports only by exact name, not for a pattern.
pub(super) const HIDDEN: [&str; 10] = [
    "aof-disable-auto-gc",
    "cluster-ping-interval",
    "key-load-delay",
    "list-max-ziplist-entries",
    "list-max-ziplist-value",
    "loading-process-events-interval-bytes",
    "lua-replicate-commands",
    "rdb-key-save-delay",
    "use-exit-on-panic",
    "watchdog-period",
];
