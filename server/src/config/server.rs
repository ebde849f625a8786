//! Settings that a node goes by, and those that all nodes share.

use std::str::FromStr;
use std::time::Duration;

use super::directive::{Directive, Effect, Own};
use super::error::ValueError;
use super::limits::ClientsLimit;
use super::listeners::FILE;
use super::renaming::rename;
use super::syntax::Form;
use super::users::user_line;
use super::value::{may_be_host, parse_cluster, parse_duration};
use super::{Config, Import, fsync};

pub(super) const PORT: Form = Form::Number(0, 65_535);
pub(super) const SECONDS: Form = Form::Number(0, i32::MAX as i64);
const HOST: Form = Form::Word("host");
const IMPORTS: &[(&str, Import)] = &[
    ("yes", Import::Yes),
    ("supported", Import::Supported),
    ("newer", Import::Newer),
    ("no", Import::No),
];

pub(super) const fn own(
    show: fn(&Config) -> String,
    set: fn(&mut Config, &str) -> Result<(), ValueError>,
) -> Own {
    Own { show, set }
}

/// A directive with one name.
pub(super) const fn directive(
    name: &'static str,
    form: Form,
    about: &'static str,
    effect: Effect,
) -> Directive {
    Directive { name, others: &[], form, about, effect }
}

/// See the file's head.
pub(super) const TABLE: &[Directive] = &[
    // ---- clients ---------------------------------------------------------------------------------------------------
    directive(
        "port",
        PORT,
        "port for clients; 0 for none",
        Effect::Live(own(|c| c.port.to_string(), |c, text| put(&mut c.port, text))),
    ),
    directive(
        "bind",
        Form::Words("address ..."),
        "addresses for clients; `*` and `::*` are all of IPv4 and IPv6, and one behind a `-` may be missing on this machine",
        Effect::Live(own(|c| c.bind.clone(), |c, text| put(&mut c.bind, text))),
    ),
    directive(
        "protected-mode",
        Form::YesNo,
        "whether a server without a password serves this machine only, wherever it listens",
        Effect::Live(own(
            |c| yes_no(c.protected_mode),
            |c, text| put_yes_no(&mut c.protected_mode, text),
        )),
    ),
    directive(
        "maxclients",
        Form::Number(1, u32::MAX as i64),
        "clients at once at the most",
        Effect::Live(own(|c| c.maxclients.to_string(), |c, text| put(&mut c.maxclients, text))),
    ),
    directive(
        "timeout",
        SECONDS,
        "seconds of silence after which a connection ends, but for one that waits or listens; 0 for never",
        Effect::Live(own(
            |c| c.timeout.as_secs().to_string(),
            |c, text| put_seconds(&mut c.timeout, text),
        )),
    ),
    directive(
        "tcp-keepalive",
        SECONDS,
        "seconds of silence after which the system asks whether a client is still there; 0 for never",
        Effect::Live(own(
            |c| c.tcp_keepalive.as_secs().to_string(),
            |c, text| put_seconds(&mut c.tcp_keepalive, text),
        )),
    ),
    Directive {
        name: "busy-reply-threshold",
        others: &["lua-time-limit"],
        form: Form::Number(0, i64::MAX),
        about: "milliseconds that a script runs before this node answers other clients with BUSY; 0 for never",
        effect: Effect::Live(own(
            |c| c.busy_reply_threshold.as_millis().to_string(),
            |c, text| {
                let mut millis = 0;
                put(&mut millis, text)
                    .map(|()| c.busy_reply_threshold = Duration::from_millis(millis))
            },
        )),
    },
    directive(
        "requirepass",
        Form::Secret("password"),
        "the password of the user `default` on **all nodes**; an empty one is none",
        Effect::Live(own(|c| c.requirepass.reveal().to_owned(), set_password)),
    ),
    directive(
        "user",
        Form::SecretWords("name rule ..."),
        "an ACL user, as ACL SETUSER makes it. Users are the same on **all nodes**; a start that applies these lines deletes all other users",
        Effect::Lines(|c, words| {
            let line = user_line(&c.user_lines, words)?;
            c.user_lines.push(line);
            Ok(())
        }),
    ),
    directive(
        "aclfile",
        FILE,
        "a file of ACL users, instead of `user` lines: it is read at each start and by ACL LOAD; ACL SAVE writes it",
        Effect::Start(own(|c| c.aclfile.clone(), |c, text| put(&mut c.aclfile, text))),
    ),
    directive(
        "reapply-config",
        Form::YesNo,
        "apply this node's replicated settings and ACL users to all nodes even if they have not changed since its last start, and reset \
         the user `default` to what its flags and files state. Use it for one start, such as after a lost password",
        Effect::Start(own(
            |c| yes_no(c.reapply_config),
            |c, text| put_yes_no(&mut c.reapply_config, text),
        )),
    ),
    directive(
        "acl-pubsub-default",
        Form::OneOf(&["allchannels", "resetchannels"]),
        "what users may hear that are made or reset by this node and are told nothing of channels",
        Effect::Live(own(
            |c| if c.hears_all_by_default { "allchannels" } else { "resetchannels" }.to_owned(),
            |c, text| {
                c.hears_all_by_default = text == "allchannels";
                Ok(())
            },
        )),
    ),
    directive(
        "acllog-max-len",
        Form::Number(0, i64::MAX),
        "entries of this node's ACL LOG at the most",
        Effect::Live(own(
            |c| c.acllog_max_len.to_string(),
            |c, text| put(&mut c.acllog_max_len, text),
        )),
    ),
    directive(
        "rename-command",
        Form::SecretWords("command name"),
        "another name for a command on this node, also in scripts that are run here; an empty one takes the command away",
        Effect::Lines(rename),
    ),
    directive(
        "client-output-buffer-limit",
        Form::Words("class hard soft seconds"),
        "output that clients may leave untaken: of a class (normal or pubsub) a hard limit, a soft one, and seconds for which that one may \
         be exceeded",
        Effect::Live(own(
            |c| c.output_limits.show(),
            |c, text| {
                c.output_limits = c.output_limits.with(text)?;
                Ok(())
            },
        )),
    ),
    directive(
        "client-query-buffer-limit",
        Form::Memory(1 << 20, i64::MAX as u64),
        "bytes that a client may have sent without their being run, what it has queued by MULTI counted in; beyond it the connection ends",
        Effect::Live(own(
            |c| c.query_buffer_limit.to_string(),
            |c, text| put(&mut c.query_buffer_limit, text),
        )),
    ),
    directive(
        "maxmemory-clients",
        Form::Word("memory or percent%"),
        "bytes that the connections of all clients may take, or a part of what data may take, such as 5%; 0 for any number. Beyond it \
         those end that take most, but for clients that have said CLIENT NO-EVICT",
        Effect::Live(own(
            |c| c.maxmemory_clients.show(),
            |c, text| {
                c.maxmemory_clients = ClientsLimit::parse(text)?;
                Ok(())
            },
        )),
    ),
    directive(
        "proto-max-bulk-len",
        Form::Memory(1 << 20, i64::MAX as u64),
        "bytes of one argument at the most",
        Effect::Live(own(
            |c| c.proto_max_bulk_len.to_string(),
            |c, text| put(&mut c.proto_max_bulk_len, text),
        )),
    ),
    directive(
        "max-request",
        Form::Memory(1 << 20, i64::MAX as u64),
        "bytes of one request at the most",
        Effect::Start(own(|c| c.max_request.to_string(), |c, text| put(&mut c.max_request, text))),
    ),
    directive(
        "request-timeout",
        Form::Word("duration"),
        "how long a request may wait while the cluster makes no progress, such as 10s or 1500ms",
        Effect::Live(own(
            |c| c.request_timeout.as_millis().to_string(),
            |c, text| {
                c.request_timeout =
                    parse_duration(text).ok_or(ValueError::Invalid("argument is no duration"))?;
                Ok(())
            },
        )),
    ),
    directive(
        "lease-reads",
        Form::YesNo,
        "whether a leader answers reads by itself while its lease holds. It trusts the clocks of two nodes to run apart by less than a \
         fifth, and to go on while a machine stands still; say no on every node where they do not, and each read asks a quorum",
        Effect::Start(own(
            |c| yes_no(c.lease_reads),
            |c, text| put_yes_no(&mut c.lease_reads, text),
        )),
    ),
    directive(
        "tracking-table-max-keys",
        Form::Number(0, i64::MAX),
        "keys of which a node keeps which clients have read them (CLIENT TRACKING); 0 for any number. Of those beyond it clients are \
         told as if they had changed",
        Effect::Live(own(
            |c| c.tracking_table_max_keys.to_string(),
            |c, text| put(&mut c.tracking_table_max_keys, text),
        )),
    ),
    // ---- what is kept of the commands that run ------------------------------------------------------------------------
    directive(
        "slowlog-log-slower-than",
        Form::Number(-1, i64::MAX),
        "microseconds from which on a command is kept in the slow log; 0 for all, -1 for none",
        Effect::Live(own(
            |c| c.watching.slowlog_log_slower_than.to_string(),
            |c, text| put(&mut c.watching.slowlog_log_slower_than, text),
        )),
    ),
    directive(
        "slowlog-max-len",
        Form::Number(0, i64::MAX),
        "commands that the slow log keeps",
        Effect::Live(own(
            |c| c.watching.slowlog_max_len.to_string(),
            |c, text| put(&mut c.watching.slowlog_max_len, text),
        )),
    ),
    directive(
        "latency-monitor-threshold",
        Form::Number(0, i64::MAX),
        "milliseconds from which on LATENCY keeps what has held up this node; 0 for nothing",
        Effect::Live(own(
            |c| c.watching.latency_monitor_threshold.to_string(),
            |c, text| put(&mut c.watching.latency_monitor_threshold, text),
        )),
    ),
    directive(
        "latency-tracking",
        Form::YesNo,
        "whether it is kept how long each command took, for LATENCY HISTOGRAM and INFO latencystats",
        Effect::Live(own(
            |c| yes_no(c.watching.latency_tracking),
            |c, text| put_yes_no(&mut c.watching.latency_tracking, text),
        )),
    ),
    directive(
        "latency-tracking-info-percentiles",
        Form::Words("percentiles"),
        "which percentiles INFO latencystats tells",
        Effect::Live(own(
            |c| c.watching.show_percentiles(),
            |c, text| c.watching.set_percentiles(text),
        )),
    ),
    // ---- the cluster -----------------------------------------------------------------------------------------------
    directive(
        "node-id",
        Form::Number(1, u32::MAX as i64),
        "this node's id in `cluster`",
        Effect::Start(own(|c| c.node_id.to_string(), |c, text| put(&mut c.node_id, text))),
    ),
    directive(
        "cluster",
        Form::Word("id=host:port,..."),
        "all nodes and where they reach each other: 1=host:port,2=host:port,3=host:port. A node that is named alone is a cluster of one, to \
         which others can be added while it runs (steadfast cluster add)",
        Effect::Start(own(show_members, |c, text| {
            c.members = if text.is_empty() { Vec::new() } else { parse_cluster(text)? };
            Ok(())
        })),
    ),
    directive(
        "join",
        Form::YesNo,
        "with an empty directory, wait to be added to a cluster that runs (steadfast cluster add), and form none. Later on it says nothing",
        Effect::Start(own(|c| yes_no(c.join), |c, text| put_yes_no(&mut c.join, text))),
    ),
    directive(
        "cluster-secret-file",
        FILE,
        "a file with the secret by which nodes authenticate each other, or with two on separate lines during a rotation. Without it the \
         secret comes from STEADFAST_CLUSTER_SECRET, or else is generated when the cluster forms (docs/membership.md)",
        Effect::Start(own(
            |c| c.cluster_secret_file.clone(),
            |c, text| put(&mut c.cluster_secret_file, text),
        )),
    ),
    directive(
        "announce",
        Form::Word("host:port"),
        "where clients find this node that ask for a cluster or for sentinels. Without it: on its host in `cluster`, at `port`; a node on its \
         own is where its client has reached it",
        Effect::Start(own(|c| c.announce.clone(), |c, text| put(&mut c.announce, text))),
    ),
    Directive {
        name: "cluster-announce-ip",
        others: &["replica-announce-ip", "slave-announce-ip"],
        form: HOST,
        about: "the host of `announce` alone. Without it, or a host name, it is where it is anyway",
        effect: Effect::Live(own(
            |c| c.announced_parts.ip.clone(),
            |c, text| put_host(&mut c.announced_parts.ip, text),
        )),
    },
    Directive {
        name: "cluster-announce-port",
        others: &["replica-announce-port", "slave-announce-port"],
        form: PORT,
        about: "the port of `announce` alone",
        effect: Effect::Live(own(
            |c| c.announced_parts.port.to_string(),
            |c, text| put(&mut c.announced_parts.port, text),
        )),
    },
    directive(
        "cluster-announce-tls-port",
        PORT,
        "the port that clients are told that speak TLS, if it is not `tls-port`",
        Effect::Live(own(
            |c| c.announced_parts.tls_port.to_string(),
            |c, text| put(&mut c.announced_parts.tls_port, text),
        )),
    ),
    directive(
        "cluster-announce-hostname",
        HOST,
        "the host of `announce` alone, where no IP address is announced",
        Effect::Live(own(
            |c| c.announced_parts.hostname.clone(),
            |c, text| put_host(&mut c.announced_parts.hostname, text),
        )),
    ),
    directive(
        "cluster-preferred-endpoint-type",
        Form::OneOf(&["ip", "hostname", "unknown-endpoint"]),
        "with `hostname`, this node announces `cluster-announce-hostname` even if `cluster-announce-ip` is set",
        Effect::Live(own(
            |c| c.announced_parts.endpoint_type.as_deref().unwrap_or("ip").to_owned(),
            |c, text| {
                c.announced_parts.endpoint_type = Some(text.to_owned());
                Ok(())
            },
        )),
    ),
    directive(
        "sentinel-port",
        PORT,
        "a second port for clients, such as 26379, for Sentinel clients that verify roles (redis-rs): ROLE answers `sentinel` there, and \
         followers report themselves as replicas at `port`",
        Effect::Start(own(
            |c| c.sentinel_port.to_string(),
            |c, text| put(&mut c.sentinel_port, text),
        )),
    ),
    directive(
        "sentinel-master",
        Form::Word("name"),
        "the name that Sentinel clients ask for",
        Effect::Start(own(
            |c| c.sentinel_master.clone(),
            |c, text| put(&mut c.sentinel_master, text),
        )),
    ),
    // ---- the disk --------------------------------------------------------------------------------------------------
    directive(
        "dir",
        Form::Word("directory"),
        "data directory; made if it is missing",
        Effect::Start(own(|c| c.dir.clone(), |c, text| put(&mut c.dir, text))),
    ),
    directive(
        "adopt-copy",
        Form::YesNo,
        "start from a copy of the data directory, although this is one of several nodes: only if the node was stopped when the copy was made \
         and has not run since, or if all nodes go back to copies together. A node on its own needs it only to keep a copy from before \
         others joined it, against what they say",
        Effect::Start(own(|c| yes_no(c.adopt_copy), |c, text| put_yes_no(&mut c.adopt_copy, text))),
    ),
    directive(
        "import-redis",
        Form::OneOf(&["yes", "supported", "newer", "no"]),
        "what a node does at its first start with what Redis has left in its directory: import it, and not start if anything would be missing \
         (yes); import it but for what there is not here, such as values of modules (supported); or leave it alone (no). If a later start \
         finds another dump.rdb or a newer append-only file, it replaces the node's data (newer) or is left alone (no); a node that \
         is told neither does not start",
        Effect::Start(own(
            |c| name_of(IMPORTS, c.import_redis).to_owned(),
            |c, text| put_named(&mut c.import_redis, IMPORTS, text),
        )),
    ),
    directive(
        "appendfsync",
        Form::OneOf(&["always", "everysec", "no"]),
        "when a write is answered: after it is on disk (always), or before. Then a loss of power takes what was not synced: at most the last \
         second (everysec), or what the system likes (no). Both are for a node on its own: a cluster always syncs. CONFIG SET \
         accepts a weaker value, which takes effect at a start after CONFIG REWRITE",
        Effect::Live(own(fsync::show, fsync::request)),
    ),
    directive(
        "snapshot-log-bytes",
        Form::Memory(0, i64::MAX as u64),
        "bytes of log after which a snapshot is taken; 0 for as many as the last snapshot has, from 64mb to 1gb, while the disk has room. Fewer shorten a start and spare room on the disk; more spare its time",
        Effect::Start(own(
            |c| c.snapshot_log_bytes.to_string(),
            |c, text| put(&mut c.snapshot_log_bytes, text),
        )),
    ),
    directive(
        "segment-bytes",
        Form::Memory(4096, i64::MAX as u64),
        "bytes of one log segment",
        Effect::Start(own(
            |c| c.segment_bytes.to_string(),
            |c, text| put(&mut c.segment_bytes, text),
        )),
    ),
    directive(
        "memory-limit",
        Form::Memory(0, i64::MAX as u64),
        "bytes of memory that this process may take; 0 for what its container or control group is given, or else the machine's memory. Data \
         may use at most three quarters of the smallest node's limit",
        Effect::Start(own(
            |c| c.memory_limit.to_string(),
            |c, text| put(&mut c.memory_limit, text),
        )),
    ),
    // ---- what all nodes share ----------------------------------------------------------------------------------------
    directive(
        "databases",
        Form::Number(1, i32::MAX as i64),
        "the number of databases; a value above 65536 means 65536. It never falls below the highest database that contains keys. An unused \
         database costs nothing, and a used one up to 3 MB in addition to `maxmemory`. From database 16 on, that counts against the data \
         limit that follows from `memory-limit`",
        Effect::Shared,
    ),
    directive(
        "notify-keyspace-events",
        Form::Word("classes"),
        "which events of keys are published, in Redis's letters",
        Effect::Shared,
    ),
    directive(
        "maxmemory",
        Form::Memory(0, u64::MAX),
        "bytes that all data may take, by a count that is the same on all nodes; 0 for no limit but `memory-limit`",
        Effect::Shared,
    ),
    directive(
        "maxmemory-policy",
        Form::OneOf(&[
            "volatile-lru",
            "volatile-lfu",
            "volatile-random",
            "volatile-ttl",
            "allkeys-lru",
            "allkeys-lfu",
            "allkeys-random",
            "noeviction",
        ]),
        "which keys go when memory is full",
        Effect::Shared,
    ),
    directive(
        "evict-protect",
        Form::YesNo,
        "whether eviction spares lists, sorted sets and streams without a TTL, and strings set with NX and a TTL while they take a small \
         share of memory (docs/eviction.md). When nothing else is left, writes are refused",
        Effect::Shared,
    ),
    directive(
        "evict-protect-keys",
        Form::Words("pattern ..."),
        "glob patterns for keys that are never evicted, whatever their type and `evict-protect`. A later value replaces the whole list",
        Effect::Shared,
    ),
    directive(
        "lfu-log-factor",
        Form::Number(0, i32::MAX as i64),
        "how much more slowly a key's frequency grows the higher it is",
        Effect::Shared,
    ),
    directive(
        "lfu-decay-time",
        Form::Number(0, i32::MAX as i64),
        "minutes without a use in which a key's frequency falls by one; 0 for never",
        Effect::Shared,
    ),
    directive(
        "script-instructions-max",
        Form::Number(1, 50_000_000_000),
        "instructions after which a script is stopped and undone, at the same one on every node",
        Effect::Shared,
    ),
    Directive {
        name: "min-replicas-to-write",
        others: &["min-slaves-to-write"],
        form: Form::Number(0, i32::MAX as i64),
        about: "nodes besides the leader that must be reachable, or writes get NOREPLICAS; 0 for no check. A single node has none. A write \
                needs a quorum whatever this says",
        effect: Effect::Shared,
    },
    Directive {
        name: "min-replicas-max-lag",
        others: &["min-slaves-max-lag"],
        form: Form::Number(0, i32::MAX as i64),
        about: "seconds for which an unreachable node still counts for `min-replicas-to-write`; 0 for no check",
        effect: Effect::Shared,
    },
    directive(
        "stream-node-max-entries",
        Form::Number(0, i64::MAX),
        "entries in one node of a stream; 0 for no limit. Approximate trimming (`~`) removes whole nodes",
        Effect::Shared,
    ),
    directive(
        "stream-node-max-bytes",
        Form::Memory(0, i64::MAX as u64),
        "bytes in one node of a stream, counted as Redis stores it; 0 for no limit",
        Effect::Shared,
    ),
    directive(
        "hll-sparse-max-bytes",
        Form::Memory(0, i64::MAX as u64),
        "size above which a HyperLogLog changes from the sparse to the dense encoding",
        Effect::Shared,
    ),
];

/// Sets a field to a value whose form was looked at.
pub(super) fn put<T: FromStr>(field: &mut T, text: &str) -> Result<(), ValueError> {
    *field = text.parse().map_err(|_| ValueError::Invalid("argument is out of range"))?;
    Ok(())
}

pub(super) fn put_seconds(field: &mut Duration, text: &str) -> Result<(), ValueError> {
    let mut seconds = 0;
    put(&mut seconds, text)?;
    *field = Duration::from_secs(seconds);
    Ok(())
}

pub(super) fn put_yes_no(field: &mut bool, text: &str) -> Result<(), ValueError> {
    *field = text == "yes";
    Ok(())
}

pub(super) fn yes_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}

fn put_host(field: &mut String, text: &str) -> Result<(), ValueError> {
    if !may_be_host(text) {
        return Err(ValueError::Invalid("argument is no host"));
    }
    text.clone_into(field);
    Ok(())
}

fn set_password(config: &mut Config, text: &str) -> Result<(), ValueError> {
    config.requirepass = text.into();
    Ok(())
}

/// Sets a field to the value that has this name.
pub(super) fn put_named<T: Copy>(
    field: &mut T,
    all: &[(&str, T)],
    text: &str,
) -> Result<(), ValueError> {
    *field = all.iter().find(|(name, _)| *name == text).expect("the form lists the same names").1;
    Ok(())
}

pub(super) fn name_of<T: Copy + PartialEq>(all: &[(&'static str, T)], value: T) -> &'static str {
    all.iter().find(|(_, own)| *own == value).expect("every value has a name").0
}

fn show_members(config: &Config) -> String {
    let one = |member: &steadfast_replication::membership::Member| {
        format!("{}={}:{}", member.id, member.host, member.port)
    };
    config.members.iter().map(one).collect::<Vec<_>>().join(",")
}
