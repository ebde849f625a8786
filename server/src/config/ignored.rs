//! Redis's directives that nothing here goes by, each with what takes its place; and those that are refused, with the reason. Names and
//! defaults are those of Redis 7.4 (<https://redis.io/docs/latest/operate/oss_and_stack/management/config/>).

use super::directive::{Directive, Effect};
use super::syntax::Form;

const YES_NO: Form = Form::YesNo;
const COUNT: Form = Form::Number(0, i64::MAX);
const INTEGER: Form = Form::Number(i64::MIN, i64::MAX);
const MEMORY: Form = Form::Memory(0, i64::MAX as u64);
const TEXT: Form = Form::Word("text");
const SECRET: Form = Form::Secret("text");

const LOG: &str = "every write is in the log before it is answered, and the log is cut short behind each snapshot";
const RDB_FILES: &str = "RDB files are always written with a checksum and without compression, and are synced as they grow";
const FAILED_SAVE: &str = "writes go on after a failed save, because they do not depend on the RDB file; INFO and the log report it";
const NO_PRIMARY: &str = "a node follows no Redis: to copy one, import its data (docs/migrating-from-redis.md); to have several nodes, name them with `cluster`";
const RAFT: &str = "nodes replicate by Raft, and a write is answered when a quorum has it";
const WRITES_EVERYWHERE: &str = "every node takes reads and writes";
const NO_BUS: &str = "there is no cluster bus";
const OWN_CLUSTER: &str =
    "the nodes are one shard that owns all slots; Raft decides on members and failover (`cluster`)";
const FORMS: &str = "values take Redis's default forms, the same on every node";
const STEPS: &str =
    "keys end at their time, and memory is freed and joined in small steps between requests";
const PROCESS: &str = "the process has no such part, or leaves this to the system";
const MODULES: &str = "there are no modules";
const VICTIMS: &str =
    "each victim is the best of 24 keys, and what goes in a turn is bounded so that nobody waits";
const TESTING: &str = "it exists for the tests of Redis itself";
const OBSOLETE: &str = "Redis 7.4 ignores it too";
const TLS_CLUSTER: &str =
    "there are no Redis replicas; in a cluster, `yes` switches on `tls-cluster` unless that is set";
const CIPHERS: &str = "keys are agreed on by elliptic curves, and ciphers are AES-GCM and ChaCha20-Poly1305: there is no weaker one to leave out";
const PASSPHRASE: &str =
    "a key without a passphrase does not need it, and a key with one is refused (docs/tls.md)";
const TICKETS: &str = "clients keep their sessions themselves, as tickets: `tls-session-caching`";
const SYSLOG: &str = "the log goes to standard output or into `logfile`: what runs the server (systemd, a container's engine) hands it on to syslog";
const FAULTS: &str = "of a fault the log says where in the server it was, and not which command";
const PAYLOADS: &str =
    "what RESTORE is given is always read to its end before anything of it counts";

const fn idle(
    name: &'static str,
    others: &'static [&'static str],
    form: Form,
    default: &'static str,
    about: &'static str,
) -> Directive {
    Directive { name, others, form, about, effect: Effect::Idle(default) }
}

const fn refused(
    name: &'static str,
    others: &'static [&'static str],
    form: Form,
    allowed: &'static str,
    about: &'static str,
) -> Directive {
    Directive { name, others, form, about, effect: Effect::Refused(allowed) }
}

/// See the file's head.
pub(super) const TABLE: &[Directive] = &[
    // ---- the log takes the place of the append-only file -----------------------------------------------------------------
    idle("aof-disable-auto-gc", &[], YES_NO, "no", LOG),
    idle("aof-load-truncated", &[], YES_NO, "yes", LOG),
    idle("aof-rewrite-incremental-fsync", &[], YES_NO, "yes", LOG),
    idle("aof-timestamp-enabled", &[], YES_NO, "no", LOG),
    idle("aof-use-rdb-preamble", &[], YES_NO, "yes", LOG),
    idle("appenddirname", &[], TEXT, "appendonlydir", LOG),
    idle("appendfilename", &[], TEXT, "appendonly.aof", LOG),
    idle("auto-aof-rewrite-min-size", &[], MEMORY, "67108864", LOG),
    idle("auto-aof-rewrite-percentage", &[], COUNT, "100", LOG),
    idle("no-appendfsync-on-rewrite", &[], YES_NO, "no", LOG),
    idle("rdb-del-sync-files", &[], YES_NO, "no", RAFT),
    idle("rdb-save-incremental-fsync", &[], YES_NO, "yes", RDB_FILES),
    idle("rdbchecksum", &[], YES_NO, "yes", RDB_FILES),
    idle("rdbcompression", &[], YES_NO, "yes", RDB_FILES),
    idle("stop-writes-on-bgsave-error", &[], YES_NO, "yes", FAILED_SAVE),
    // ---- replication is the cluster's own business ---------------------------------------------------------------------
    refused("replicaof", &["slaveof"], Form::Words("host port"), "", NO_PRIMARY),
    idle("masterauth", &[], SECRET, "", RAFT),
    idle("masteruser", &[], SECRET, "", RAFT),
    idle(
        "propagation-error-behavior",
        &[],
        Form::OneOf(&["ignore", "panic", "panic-on-replicas"]),
        "ignore",
        RAFT,
    ),
    idle("repl-backlog-size", &[], MEMORY, "1048576", RAFT),
    idle("repl-backlog-ttl", &[], COUNT, "3600", RAFT),
    idle("repl-disable-tcp-nodelay", &[], YES_NO, "no", RAFT),
    idle(
        "repl-diskless-load",
        &[],
        Form::OneOf(&["disabled", "on-empty-db", "swapdb", "flush-before-load"]),
        "disabled",
        RAFT,
    ),
    idle("repl-diskless-sync", &[], YES_NO, "yes", RAFT),
    idle("repl-diskless-sync-delay", &[], COUNT, "5", RAFT),
    idle("repl-diskless-sync-max-replicas", &[], COUNT, "0", RAFT),
    idle("repl-ping-replica-period", &["repl-ping-slave-period"], COUNT, "10", RAFT),
    idle("repl-timeout", &[], COUNT, "60", RAFT),
    idle("replica-announced", &[], YES_NO, "yes", RAFT),
    idle("replica-ignore-disk-write-errors", &[], YES_NO, "no", RAFT),
    idle("replica-ignore-maxmemory", &["slave-ignore-maxmemory"], YES_NO, "yes", RAFT),
    idle("replica-lazy-flush", &["slave-lazy-flush"], YES_NO, "no", RAFT),
    idle("replica-priority", &["slave-priority"], COUNT, "100", RAFT),
    idle("replica-serve-stale-data", &["slave-serve-stale-data"], YES_NO, "yes", RAFT),
    idle("tls-replication", &[], YES_NO, "no", TLS_CLUSTER),
    idle("replica-read-only", &["slave-read-only"], YES_NO, "no", WRITES_EVERYWHERE),
    // ---- there is one shard, which owns all slots ----------------------------------------------------------------------
    idle("cluster-announce-bus-port", &[], COUNT, "0", NO_BUS),
    idle("cluster-announce-human-nodename", &[], TEXT, "", NO_BUS),
    idle("cluster-allow-pubsubshard-when-down", &[], YES_NO, "yes", OWN_CLUSTER),
    idle("cluster-allow-reads-when-down", &[], YES_NO, "no", OWN_CLUSTER),
    idle("cluster-allow-replica-migration", &[], YES_NO, "yes", OWN_CLUSTER),
    idle("cluster-config-file", &[], TEXT, "nodes.conf", OWN_CLUSTER),
    idle("cluster-link-sendbuf-limit", &[], Form::Memory(0, u64::MAX), "0", OWN_CLUSTER),
    idle("cluster-migration-barrier", &[], COUNT, "1", OWN_CLUSTER),
    idle("cluster-node-timeout", &[], COUNT, "15000", OWN_CLUSTER),
    idle("cluster-port", &[], COUNT, "0", OWN_CLUSTER),
    idle("cluster-replica-no-failover", &["cluster-slave-no-failover"], YES_NO, "no", OWN_CLUSTER),
    idle(
        "cluster-replica-validity-factor",
        &["cluster-slave-validity-factor"],
        COUNT,
        "10",
        OWN_CLUSTER,
    ),
    idle("cluster-require-full-coverage", &[], YES_NO, "yes", OWN_CLUSTER),
    // ---- values: their forms follow Redis's defaults -------------------------------------------------------------------
    idle("hash-max-listpack-entries", &["hash-max-ziplist-entries"], COUNT, "512", FORMS),
    idle("list-compress-depth", &[], COUNT, "0", FORMS),
    idle("set-max-intset-entries", &[], COUNT, "512", FORMS),
    idle("set-max-listpack-entries", &[], COUNT, "128", FORMS),
    idle("zset-max-listpack-entries", &["zset-max-ziplist-entries"], COUNT, "128", FORMS),
    idle("hash-max-listpack-value", &["hash-max-ziplist-value"], MEMORY, "64", FORMS),
    idle("set-max-listpack-value", &[], MEMORY, "64", FORMS),
    idle("zset-max-listpack-value", &["zset-max-ziplist-value"], MEMORY, "64", FORMS),
    idle("list-max-listpack-size", &["list-max-ziplist-size"], INTEGER, "-2", FORMS),
    // ---- memory is freed in steps, by itself ---------------------------------------------------------------------------
    idle("active-defrag-cycle-max", &[], COUNT, "25", STEPS),
    idle("active-defrag-cycle-min", &[], COUNT, "1", STEPS),
    idle("active-defrag-ignore-bytes", &[], MEMORY, "104857600", STEPS),
    idle("active-defrag-max-scan-fields", &[], COUNT, "1000", STEPS),
    idle("active-defrag-threshold-lower", &[], COUNT, "10", STEPS),
    idle("active-defrag-threshold-upper", &[], COUNT, "100", STEPS),
    idle("active-expire-effort", &[], COUNT, "1", STEPS),
    idle("activedefrag", &[], YES_NO, "no", STEPS),
    idle("activerehashing", &[], YES_NO, "yes", STEPS),
    idle("dynamic-hz", &[], YES_NO, "yes", STEPS),
    idle("hz", &[], COUNT, "10", STEPS),
    idle("jemalloc-bg-thread", &[], YES_NO, "yes", STEPS),
    idle("lazyfree-lazy-eviction", &[], YES_NO, "no", STEPS),
    idle("lazyfree-lazy-expire", &[], YES_NO, "no", STEPS),
    idle("lazyfree-lazy-server-del", &[], YES_NO, "no", STEPS),
    idle("lazyfree-lazy-user-del", &[], YES_NO, "no", STEPS),
    idle("lazyfree-lazy-user-flush", &[], YES_NO, "no", STEPS),
    // ---- the process ---------------------------------------------------------------------------------------------------
    idle("always-show-logo", &[], YES_NO, "no", PROCESS),
    idle("aof-rewrite-cpulist", &["aof_rewrite_cpulist"], TEXT, "", PROCESS),
    idle("bgsave-cpulist", &["bgsave_cpulist"], TEXT, "", PROCESS),
    idle("bio-cpulist", &["bio_cpulist"], TEXT, "", PROCESS),
    idle("server-cpulist", &["server_cpulist"], TEXT, "", PROCESS),
    idle("crash-memcheck-enabled", &[], YES_NO, "yes", PROCESS),
    idle("disable-thp", &[], YES_NO, "yes", PROCESS),
    idle("ignore-warnings", &[], TEXT, "", PROCESS),
    idle("io-threads", &[], COUNT, "1", PROCESS),
    idle("io-threads-do-reads", &[], YES_NO, "no", PROCESS),
    idle("locale-collate", &[], TEXT, "", PROCESS),
    idle("max-new-connections-per-cycle", &[], COUNT, "10", PROCESS),
    idle("max-new-tls-connections-per-cycle", &[], COUNT, "1", PROCESS),
    idle("oom-score-adj", &[], Form::OneOf(&["no", "yes", "relative", "absolute"]), "no", PROCESS),
    idle("oom-score-adj-values", &[], Form::Words("main replica child"), "0 200 800", PROCESS),
    idle("proc-title-template", &[], TEXT, "{title} {listen-addr} {server-mode}", PROCESS),
    idle("set-proc-title", &[], YES_NO, "yes", PROCESS),
    idle("shutdown-timeout", &[], COUNT, "10", PROCESS),
    idle("socket-mark-id", &[], COUNT, "0", PROCESS),
    idle("enable-module-command", &[], Form::OneOf(&["no", "yes", "local"]), "no", MODULES),
    // ---- what is done in another way, or has nothing to be about -------------------------------------------------------
    idle("hide-user-data-from-log", &[], YES_NO, "no", FAULTS),
    idle("maxmemory-eviction-tenacity", &[], COUNT, "10", VICTIMS),
    idle("maxmemory-samples", &[], COUNT, "5", VICTIMS),
    idle("sanitize-dump-payload", &[], Form::OneOf(&["no", "yes", "clients"]), "no", PAYLOADS),
    idle("syslog-enabled", &[], YES_NO, "no", SYSLOG),
    idle("syslog-facility", &[], TEXT, "local0", SYSLOG),
    idle("syslog-ident", &[], TEXT, "redis", SYSLOG),
    idle("tls-ciphers", &[], TEXT, "", CIPHERS),
    idle("tls-ciphersuites", &[], TEXT, "", CIPHERS),
    idle("tls-client-key-file-pass", &[], SECRET, "", PASSPHRASE),
    idle("tls-dh-params-file", &[], TEXT, "", CIPHERS),
    idle("tls-key-file-pass", &[], SECRET, "", PASSPHRASE),
    idle("tls-session-cache-size", &[], COUNT, "20480", TICKETS),
    // ---- hidden and obsolete -------------------------------------------------------------------------------------------
    idle("cluster-ping-interval", &[], COUNT, "0", TESTING),
    idle("key-load-delay", &[], INTEGER, "0", TESTING),
    idle("loading-process-events-interval-bytes", &[], COUNT, "2097152", TESTING),
    idle("rdb-key-save-delay", &[], INTEGER, "0", TESTING),
    idle("use-exit-on-panic", &[], YES_NO, "no", TESTING),
    idle("watchdog-period", &[], COUNT, "0", TESTING),
    idle("list-max-ziplist-entries", &[], TEXT, "", OBSOLETE),
    idle("list-max-ziplist-value", &[], TEXT, "", OBSOLETE),
    idle("lua-replicate-commands", &[], TEXT, "", OBSOLETE),
];

/// Settings that no pattern of CONFIG GET matches.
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
