//! The main table of node-local and replicated settings.

use std::time::Duration;

use super::accessors::Accessors::{Custom, Parsed, Seconds, YesNo};
use super::accessors::{name_of, parse, set_named};
use super::directive::{Directive, Effect};
use super::error::ValueError;
use super::limits::ClientsLimit;
use super::listeners::FILE;
use super::renaming::rename;
use super::syntax::ValueSyntax;
use super::users::user_line;
use super::value::{is_valid_host, parse_cluster, parse_duration};
use super::{Config, ImportMode, fsync, node_id};

pub(super) const PORT: ValueSyntax = ValueSyntax::Number(0, 65_535);
pub(super) const SECONDS: ValueSyntax = ValueSyntax::Number(0, i32::MAX as i64);
const HOST: ValueSyntax = ValueSyntax::Text("host");
const IMPORTS: &[(&str, ImportMode)] = &[
    ("yes", ImportMode::Yes),
    ("supported", ImportMode::Supported),
    ("newer", ImportMode::Newer),
    ("no", ImportMode::No),
];

/// Defines a setting without aliases.
pub(super) const fn directive(
    name: &'static str,
    syntax: ValueSyntax,
    description: &'static str,
    effect: Effect,
) -> Directive {
    Directive { name, aliases: &[], syntax, description, effect }
}

pub(super) const NETWORK: &[Directive] = &[
    directive(
        "port",
        PORT,
        "TCP port for clients. 0 disables it",
        Effect::Runtime(Parsed(|c| &c.port, |c| &mut c.port)),
    ),
    directive(
        "bind",
        ValueSyntax::List("address ..."),
        "addresses to listen on for clients. `*` means all IPv4 addresses and `::*` all IPv6 \
         addresses. An address with a `-` prefix is skipped if it is unavailable",
        Effect::Runtime(Parsed(|c| &c.bind, |c| &mut c.bind)),
    ),
    directive(
        "protected-mode",
        ValueSyntax::YesNo,
        "accept only local clients while no password is set. This applies regardless of `bind`",
        Effect::Runtime(YesNo(|c| &c.protected_mode, |c| &mut c.protected_mode)),
    ),
    directive(
        "refuse-when-unavailable",
        ValueSyntax::YesNo,
        "while this cluster member cannot serve, refuse new connections except on loopback \
         addresses and the Unix socket. Set it if clients use one host name for all nodes, so that \
         they try its next address",
        Effect::Startup(YesNo(|c| &c.refuse_when_unavailable, |c| &mut c.refuse_when_unavailable)),
    ),
    directive(
        "maxclients",
        ValueSyntax::Number(1, u32::MAX as i64),
        "maximum number of connected clients",
        Effect::Runtime(Custom(
            |c| c.maxclients.to_string(),
            |c, text| {
                let count = parse(text)?;
                if count > c.maxclients_max {
                    return Err(ValueError::OpenFiles(c.maxclients_max));
                }
                c.maxclients = count;
                Ok(())
            },
        )),
    ),
    directive(
        "timeout",
        SECONDS,
        "seconds after which an idle connection is closed. Blocked clients, subscribers and \
         the tools that load data are exempt. 0 disables the timeout",
        Effect::Runtime(Seconds(|c| &c.timeout, |c| &mut c.timeout)),
    ),
    directive(
        "tcp-keepalive",
        SECONDS,
        "seconds of inactivity before TCP keepalive probes are sent to a client. 0 disables them",
        Effect::Runtime(Seconds(|c| &c.tcp_keepalive, |c| &mut c.tcp_keepalive)),
    ),
    Directive {
        name: "busy-reply-threshold",
        aliases: &["lua-time-limit"],
        syntax: ValueSyntax::Number(0, i64::MAX),
        description: "milliseconds a script may run before other clients get BUSY. 0 disables the BUSY \
             reply",
        effect: Effect::Runtime(Custom(
            |c| c.busy_reply_threshold.unwrap_or_default().as_millis().to_string(),
            |c, text| {
                let threshold = Duration::from_millis(parse(text)?);
                c.busy_reply_threshold = Some(threshold).filter(|it| !it.is_zero());
                Ok(())
            },
        )),
    },
];

pub(super) const SECURITY: &[Directive] = &[
    directive(
        "requirepass",
        ValueSyntax::Secret("password"),
        "password of the user `default`. It applies to **all nodes**. An empty value means no \
         password",
        Effect::Runtime(Custom(|c| c.requirepass.reveal().to_owned(), set_password)),
    ),
    directive(
        "user",
        ValueSyntax::SecretList("name rule ..."),
        "define an ACL user, with the rules of ACL SETUSER. Users are the same on **all nodes**. \
         When these lines are applied at startup, all other users are deleted",
        Effect::Repeated(|c, args| {
            let line = user_line(&c.user_lines, args)?;
            c.user_lines.push(line);
            Ok(())
        }),
    ),
    directive(
        "aclfile",
        FILE,
        "file that defines the ACL users. It is an alternative to `user` lines. It is read at \
         startup and by ACL LOAD, and written by ACL SAVE",
        Effect::Startup(Parsed(|c| &c.aclfile, |c| &mut c.aclfile)),
    ),
    directive(
        "reapply-config",
        ValueSyntax::YesNo,
        "force the replicated settings and ACL users in this node's flags and files onto the \
         cluster, whatever values it has now. A new password also resets the rules of the user \
         `default`. Set it for a single startup only, for example to recover from a lost password",
        Effect::Startup(YesNo(|c| &c.reapply_config, |c| &mut c.reapply_config)),
    ),
    directive(
        "acl-pubsub-default",
        ValueSyntax::OneOf(&["allchannels", "resetchannels"]),
        "default pub/sub channel access for ACL users. It applies to users that are created or \
         reset through this node",
        Effect::Runtime(Custom(
            |c| if c.all_channels_by_default { "allchannels" } else { "resetchannels" }.to_owned(),
            |c, text| {
                c.all_channels_by_default = text == "allchannels";
                Ok(())
            },
        )),
    ),
    directive(
        "acllog-max-len",
        ValueSyntax::Number(0, i64::MAX),
        "maximum number of entries in this node's ACL LOG",
        Effect::Runtime(Parsed(|c| &c.acllog_max_len, |c| &mut c.acllog_max_len)),
    ),
    directive(
        "rename-command",
        ValueSyntax::SecretList("command name"),
        "rename a command on this node. The new name also applies in scripts that clients of this \
         node run. An empty name disables the command",
        Effect::Repeated(rename),
    ),
];

pub(super) const CLIENTS: &[Directive] = &[
    directive(
        "client-output-buffer-limit",
        ValueSyntax::List("class hard soft seconds"),
        "limits on a client's unsent output. For each class (normal or pubsub), give a hard \
         limit, a soft limit, and how many seconds the soft limit may be exceeded for",
        Effect::Runtime(Custom(
            |c| c.output_limits.show(),
            |c, text| {
                c.output_limits = c.output_limits.with(text)?;
                Ok(())
            },
        )),
    ),
    directive(
        "client-query-buffer-limit",
        ValueSyntax::Memory(1 << 20, i64::MAX as u64),
        "maximum size of a client's unprocessed input. This includes commands queued by MULTI. A \
         client that exceeds it is disconnected",
        Effect::Runtime(Parsed(|c| &c.query_buffer_limit, |c| &mut c.query_buffer_limit)),
    ),
    directive(
        "maxmemory-clients",
        ValueSyntax::Text("memory or percent%"),
        "limit on the total memory of all client connections. Give a size, or a percentage of the \
         data limit such as 5%. 0 means no limit. When the limit is exceeded, the clients that \
         use the most memory are disconnected, unless they have set CLIENT NO-EVICT",
        Effect::Runtime(Custom(
            |c| c.maxmemory_clients.show(),
            |c, text| {
                c.maxmemory_clients = ClientsLimit::parse(text)?;
                Ok(())
            },
        )),
    ),
    directive(
        "proto-max-bulk-len",
        ValueSyntax::Memory(1 << 20, i64::MAX as u64),
        "maximum size of one command argument",
        Effect::Runtime(Parsed(|c| &c.proto_max_bulk_len, |c| &mut c.proto_max_bulk_len)),
    ),
    directive(
        "max-request",
        ValueSyntax::Memory(1 << 20, i64::MAX as u64),
        "maximum size of one request",
        Effect::Startup(Parsed(|c| &c.max_request, |c| &mut c.max_request)),
    ),
    directive(
        "request-timeout",
        ValueSyntax::Text("duration"),
        "how long a request may wait while the cluster makes no progress, before its connection is \
         closed. For example, 10s or 1500ms",
        Effect::Runtime(Custom(
            |c| c.request_timeout.as_millis().to_string(),
            |c, text| {
                c.request_timeout = parse_duration(text).ok_or(ValueError::Invalid(
                    "argument must be a duration, such as 10s or 1500ms",
                ))?;
                Ok(())
            },
        )),
    ),
    directive(
        "failover-timeout",
        ValueSyntax::Text("duration"),
        "how long the leader may be silent before this node tries to replace it, from 200ms to \
         3s. Raise it on every node if machines pause for longer, or if round trips between nodes \
         take more than 30 ms",
        Effect::Startup(Custom(
            |c| c.failover_timeout.as_millis().to_string(),
            |c, text| {
                c.failover_timeout = parse_duration(text)
                    .filter(|timeout| (200..=3000).contains(&timeout.as_millis()))
                    .ok_or(ValueError::Invalid(
                        "argument must be a whole number with a unit, from 200ms to 3s",
                    ))?;
                Ok(())
            },
        )),
    ),
    directive(
        "lease-reads",
        ValueSyntax::YesNo,
        "serve reads under the leader's lease, without a quorum round trip. This assumes that the \
         clock rates of any two nodes differ by less than 20%, and that clocks keep running while \
         a machine is paused. If you cannot guarantee this, set `no` on every node so that a \
         quorum confirms each read",
        Effect::Startup(YesNo(|c| &c.lease_reads, |c| &mut c.lease_reads)),
    ),
    directive(
        "tracking-table-max-keys",
        ValueSyntax::Number(0, i64::MAX),
        "maximum number of keys that a node tracks for CLIENT TRACKING. When the limit is \
         exceeded, keys are invalidated as if they had changed. 0 means no limit",
        Effect::Runtime(Parsed(|c| &c.tracking_table_max_keys, |c| &mut c.tracking_table_max_keys)),
    ),
];

pub(super) const DIAGNOSTICS: &[Directive] = &[
    Directive {
        name: "slowlog-log-slower-than",
        aliases: &["commandlog-execution-slower-than"],
        syntax: ValueSyntax::Number(-1, i64::MAX),
        description: "slow log threshold, in microseconds. 0 logs every command, and -1 logs none",
        effect: Effect::Runtime(Parsed(
            |c| &c.stats.slowlog_log_slower_than,
            |c| &mut c.stats.slowlog_log_slower_than,
        )),
    },
    Directive {
        name: "slowlog-max-len",
        aliases: &["commandlog-slow-execution-max-len"],
        syntax: ValueSyntax::Number(0, i64::MAX),
        description: "maximum number of entries in the slow log",
        effect: Effect::Runtime(Parsed(
            |c| &c.stats.slowlog_max_len,
            |c| &mut c.stats.slowlog_max_len,
        )),
    },
    directive(
        "latency-monitor-threshold",
        ValueSyntax::Number(0, i64::MAX),
        "minimum delay that the latency monitor records, in milliseconds. 0 disables the monitor",
        Effect::Runtime(Parsed(
            |c| &c.stats.latency_monitor_threshold,
            |c| &mut c.stats.latency_monitor_threshold,
        )),
    ),
    directive(
        "latency-tracking",
        ValueSyntax::YesNo,
        "record per-command latencies. LATENCY HISTOGRAM and INFO latencystats report them",
        Effect::Runtime(YesNo(|c| &c.stats.latency_tracking, |c| &mut c.stats.latency_tracking)),
    ),
    directive(
        "latency-tracking-info-percentiles",
        ValueSyntax::List("percentiles"),
        "percentiles that INFO latencystats reports",
        Effect::Runtime(Custom(
            |c| c.stats.show_percentiles(),
            |c, text| c.stats.set_percentiles(text),
        )),
    ),
];

pub(super) const CLUSTER: &[Directive] = &[
    directive(
        "node-id",
        ValueSyntax::Text("id or hostname"),
        "this node's id in `cluster`. With the word `hostname`, the id is the number at the end \
         of the host name plus one, so the pod `redis-0` of a StatefulSet is node 1",
        Effect::Startup(Custom(|c| c.node_id.to_string(), node_id::set)),
    ),
    directive(
        "cluster",
        ValueSyntax::Text("id=host:port,..."),
        "IDs and peer addresses of all nodes. For example, 1=host:port,2=host:port,3=host:port. A \
         single entry creates a one-node cluster, which you can expand online with `steadfast \
         cluster add`",
        Effect::Startup(Custom(show_members, |c, text| {
            c.members = if text.is_empty() { Vec::new() } else { parse_cluster(text)? };
            Ok(())
        })),
    ),
    directive(
        "join",
        ValueSyntax::YesNo,
        "wait to be added to a running cluster instead of creating one. Add the node with \
         `steadfast cluster add`. This setting only matters while the data directory is empty",
        Effect::Startup(YesNo(|c| &c.join, |c| &mut c.join)),
    ),
    directive(
        "cluster-secret-file",
        FILE,
        "file with the secret that nodes use to authenticate each other. During a rotation, put \
         both secrets on separate lines. Without this file, the secret comes from \
         STEADFAST_CLUSTER_SECRET, or is generated when the cluster forms (docs/membership.md)",
        Effect::Startup(Parsed(|c| &c.cluster_secret_file, |c| &mut c.cluster_secret_file)),
    ),
    directive(
        "announce",
        ValueSyntax::Text("host:port"),
        "address that this node announces to Cluster and Sentinel clients. The default is the \
         node's host from `cluster`, combined with `port`. A standalone node announces the \
         address that the client connected to",
        Effect::Startup(Parsed(|c| &c.announce, |c| &mut c.announce)),
    ),
    Directive {
        name: "cluster-announce-ip",
        aliases: &["replica-announce-ip", "slave-announce-ip"],
        syntax: HOST,
        description: "override the host in `announce`",
        effect: Effect::Runtime(Custom(
            |c| c.announce_overrides.ip.clone(),
            |c, text| set_host(&mut c.announce_overrides.ip, text),
        )),
    },
    Directive {
        name: "cluster-announce-port",
        aliases: &["replica-announce-port", "slave-announce-port"],
        syntax: PORT,
        description: "override the port in `announce`",
        effect: Effect::Runtime(Parsed(
            |c| &c.announce_overrides.port,
            |c| &mut c.announce_overrides.port,
        )),
    },
    directive(
        "cluster-announce-tls-port",
        PORT,
        "port announced to TLS clients. The default is `tls-port`",
        Effect::Runtime(Parsed(
            |c| &c.announce_overrides.tls_port,
            |c| &mut c.announce_overrides.tls_port,
        )),
    ),
    directive(
        "cluster-announce-hostname",
        HOST,
        "host name to announce if `cluster-announce-ip` is not set",
        Effect::Runtime(Custom(
            |c| c.announce_overrides.hostname.clone(),
            |c, text| set_host(&mut c.announce_overrides.hostname, text),
        )),
    ),
    directive(
        "cluster-preferred-endpoint-type",
        ValueSyntax::OneOf(&["ip", "hostname", "unknown-endpoint"]),
        "whether to announce the IP address or the host name. With `hostname`, this node \
         announces `cluster-announce-hostname` even if `cluster-announce-ip` is set",
        Effect::Runtime(Custom(
            |c| c.announce_overrides.endpoint_type.as_deref().unwrap_or("ip").to_owned(),
            |c, text| {
                c.announce_overrides.endpoint_type = Some(text.to_owned());
                Ok(())
            },
        )),
    ),
    directive(
        "sentinel-port",
        PORT,
        "additional port for Sentinel clients, such as 26379. It is needed by clients that verify \
         roles, such as redis-rs. ROLE returns `sentinel` on this port, and setting it also makes \
         followers report themselves as replicas on `port`",
        Effect::Startup(Parsed(|c| &c.sentinel_port, |c| &mut c.sentinel_port)),
    ),
    directive(
        "sentinel-master",
        ValueSyntax::Text("name"),
        "master name that Sentinel clients look up",
        Effect::Startup(Parsed(|c| &c.sentinel_master, |c| &mut c.sentinel_master)),
    ),
];

pub(super) const STORAGE: &[Directive] = &[
    directive(
        "dir",
        ValueSyntax::Text("directory"),
        "data directory. It is created if it does not exist",
        Effect::Startup(Parsed(|c| &c.dir, |c| &mut c.dir)),
    ),
    directive(
        "adopt-copy",
        ValueSyntax::YesNo,
        "allow a node with `cluster` to start from a copy of its data directory. This is safe only \
         if the node was stopped when the copy was made and has not run since, or if all nodes are \
         restored from copies together",
        Effect::Startup(YesNo(|c| &c.adopt_copy, |c| &mut c.adopt_copy)),
    ),
    directive(
        "import-redis",
        ValueSyntax::OneOf(&["yes", "supported", "newer", "no"]),
        "how to handle Redis files in the data directory. On the first startup, `yes` imports \
         them and refuses to start if any data would be lost, `supported` skips unsupported data \
         such as module values, and `no` ignores them. If the node finds a different dump.rdb or \
         a newer append-only file after a restart, `newer` replaces the node's data with that \
         file, `no` ignores the file, and the other values prevent startup, unless the file \
         is a backup of this cluster",
        Effect::Startup(Custom(
            |c| name_of(IMPORTS, c.import_redis).to_owned(),
            |c, text| set_named(&mut c.import_redis, IMPORTS, text),
        )),
    ),
    directive(
        "appendfsync",
        ValueSyntax::OneOf(&["always", "everysec", "no"]),
        "when the log is synced to disk. `always` syncs before a write is acknowledged. With \
         `everysec`, a power failure can lose up to one second of writes. With `no`, it can lose \
         everything that the OS has not flushed. `everysec` and `no` apply only to a standalone \
         node: a cluster always syncs. CONFIG SET accepts a weaker value, but it takes effect \
         only after CONFIG REWRITE and a restart",
        Effect::Runtime(Custom(fsync::show, fsync::request)),
    ),
    directive(
        "snapshot-log-bytes",
        ValueSyntax::Memory(0, i64::MAX as u64),
        "log size that triggers a snapshot. 0 uses the size of the last snapshot, clamped to the \
         range 64mb to 1gb, as long as the disk has enough free space. Smaller values speed up \
         restarts and save disk space, and larger values reduce disk I/O",
        Effect::Startup(Parsed(|c| &c.snapshot_log_bytes, |c| &mut c.snapshot_log_bytes)),
    ),
    directive(
        "segment-bytes",
        ValueSyntax::Memory(4096, i64::MAX as u64),
        "size of one log segment file",
        Effect::Startup(Parsed(|c| &c.segment_bytes, |c| &mut c.segment_bytes)),
    ),
    directive(
        "memory-limit",
        ValueSyntax::Memory(0, i64::MAX as u64),
        "memory limit of this process. 0 uses the limit of its container or cgroup, or else the \
         machine's memory. Data may use a share of the smallest limit in the cluster: two thirds of 256 MB, and less of a smaller limit",
        Effect::Startup(Parsed(|c| &c.memory_limit, |c| &mut c.memory_limit)),
    ),
];

pub(super) const REPLICATED: &[Directive] = &[
    directive(
        "databases",
        ValueSyntax::Number(1, i32::MAX as i64),
        "number of databases. Values above 65535 are treated as 65535. The setting cannot be \
         lowered far enough to exclude a database that contains keys. An unused database costs \
         nothing. A database in use takes up to 3 MB on top of `maxmemory`. For databases 16 and \
         higher, this overhead counts against the data limit derived from `memory-limit`",
        Effect::Replicated,
    ),
    directive(
        "notify-keyspace-events",
        ValueSyntax::Text("classes"),
        "classes of keyspace events to publish. The letters are the same as in Redis",
        Effect::Replicated,
    ),
    directive(
        "maxmemory",
        ValueSyntax::Memory(0, u64::MAX),
        "memory limit for data. Usage is counted identically on all nodes. With 0, only \
         `memory-limit` applies",
        Effect::Replicated,
    ),
    directive(
        "maxmemory-policy",
        ValueSyntax::OneOf(&[
            "volatile-lru",
            "volatile-lfu",
            "volatile-random",
            "volatile-ttl",
            "allkeys-lru",
            "allkeys-lfu",
            "allkeys-random",
            "noeviction",
        ]),
        "which keys to evict when memory is full",
        Effect::Replicated,
    ),
    directive(
        "evict-protect",
        ValueSyntax::YesNo,
        "protect keys without a TTL, queues and locks from eviction, each within limits \
         (docs/eviction.md). If only protected keys remain, writes are rejected",
        Effect::Replicated,
    ),
    directive(
        "evict-protect-keys",
        ValueSyntax::List("pattern ..."),
        "glob patterns for keys that are never evicted. They apply regardless of the key's type \
         and of `evict-protect`. A new value replaces the whole list",
        Effect::Replicated,
    ),
    directive(
        "compression",
        ValueSyntax::OneOf(&["auto", "yes", "no"]),
        "when strings are stored compressed (docs/compression.md). With `auto`, that is under an \
         evicting policy, once the data uses half of the limit",
        Effect::Replicated,
    ),
    directive(
        "evict-warning",
        ValueSyntax::YesNo,
        "warn in the log and the status of this node while keys without a TTL are being evicted",
        Effect::Runtime(YesNo(|c| &c.evict_warning, |c| &mut c.evict_warning)),
    ),
    directive(
        "lfu-log-factor",
        ValueSyntax::Number(0, i32::MAX as i64),
        "growth factor of the logarithmic LFU counter. With higher values, the counter needs more \
         accesses to grow",
        Effect::Replicated,
    ),
    directive(
        "lfu-decay-time",
        ValueSyntax::Number(0, i32::MAX as i64),
        "minutes of inactivity after which a key's LFU counter drops by one. 0 disables decay",
        Effect::Replicated,
    ),
    directive(
        "script-instructions-max",
        ValueSyntax::Number(1, 50_000_000_000),
        "maximum number of instructions per script. A script that exceeds it is stopped and \
         rolled back, at the same instruction on every node",
        Effect::Replicated,
    ),
    Directive {
        name: "min-replicas-to-write",
        aliases: &["min-slaves-to-write"],
        syntax: ValueSyntax::Number(0, i32::MAX as i64),
        description: "number of reachable followers required for writes. With fewer, writes fail with \
             NOREPLICAS. 0 disables the check. A single node has no followers. Writes always need \
             a quorum, regardless of this setting",
        effect: Effect::Replicated,
    },
    Directive {
        name: "min-replicas-max-lag",
        aliases: &["min-slaves-max-lag"],
        syntax: ValueSyntax::Number(0, i32::MAX as i64),
        description: "number of seconds that an unreachable node still counts toward \
             `min-replicas-to-write`. 0 disables the check",
        effect: Effect::Replicated,
    },
    directive(
        "once-window",
        ValueSyntax::Number(1, i32::MAX as i64),
        "number of seconds for which a `ONCE` session is kept after its last use. Clients must stop \
         retrying a request well before that",
        Effect::Replicated,
    ),
    directive(
        "stream-node-max-entries",
        ValueSyntax::Number(0, i64::MAX),
        "maximum number of entries in one stream node. 0 means no limit. Approximate trimming \
         (`~`) removes whole nodes",
        Effect::Replicated,
    ),
    directive(
        "stream-node-max-bytes",
        ValueSyntax::Memory(0, i64::MAX as u64),
        "maximum size of one stream node. The size is counted as Redis would store it. 0 means no \
         limit",
        Effect::Replicated,
    ),
    directive(
        "hll-sparse-max-bytes",
        ValueSyntax::Memory(0, i64::MAX as u64),
        "size above which a HyperLogLog switches to the dense encoding",
        Effect::Replicated,
    ),
];

fn set_host(field: &mut String, text: &str) -> Result<(), ValueError> {
    if !is_valid_host(text) {
        return Err(ValueError::Invalid("argument must be a valid host name or IP address"));
    }
    text.clone_into(field);
    Ok(())
}

fn set_password(config: &mut Config, text: &str) -> Result<(), ValueError> {
    config.requirepass = text.into();
    Ok(())
}

fn show_members(config: &Config) -> String {
    let format_member = |member: &steadfast_replication::membership::Member| {
        format!("{}={}:{}", member.id, member.host, member.port)
    };
    config.members.iter().map(format_member).collect::<Vec<_>>().join(",")
}
