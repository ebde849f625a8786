//! Node configuration. Each setting is one [`Directive`] in a table, from which redis.conf, the
//! command line, CONFIG GET and SET, and docs/configuration.md are derived. Conflicting settings
//! are detected before the node starts.
//!
//! The tables are in `server`, `listeners`, `persistence`, `process`, `server_mode` and `shard`.
//! `ignored` lists the Redis settings that have no effect. `start` builds a [`Config`] from the lines that
//! `sources`, `environment` and `file` read, and `rewrite` implements CONFIG REWRITE.
//!
//! ACL users and settings that affect replies are replicated state. `start_values` decides which of
//! a node's configured values are applied to that state at startup.

mod access;
mod accessors;
mod announce;
pub(crate) mod banner;
mod cluster_secret;
mod console;
mod directive;
mod environment;
mod error;
mod file;
mod fsync;
mod ignored;
pub mod input_files;
pub(crate) mod limits;
mod listeners;
mod memory_plan;
mod node_id;
mod persistence;
mod process;
mod renaming;
mod rewrite;
pub mod secret;
mod server;
mod server_mode;
mod shard;
mod sources;
mod start;
pub(crate) mod start_values;
mod stats;
mod syntax;
pub(crate) mod users;
mod value;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use steadfast_core::acl::Users;
use steadfast_core::base::error::ReplyError;
use steadfast_core::entry::SEMANTICS_LEVEL;
use steadfast_core::state::settings::{self, Settings};
use steadfast_replication::api::CHANNEL_MESSAGES_MAX;
use steadfast_replication::driver::ReplicationConfig;
use steadfast_replication::membership::Member;
use steadfast_replication::node::NodeConfig;
use steadfast_replication::secret::ClusterSecret;
use steadfast_replication::storage::Fsync;
use steadfast_replication::types::PROPOSAL_BYTES_MAX;

pub use announce::AnnounceOverrides;
pub use console::{ConsoleAccess, ConsoleSettings};
pub(crate) use directive::is_secret;
pub use directive::{Directive, Effect, SECTIONS, Section, all as directives};
pub use environment::{environment_password, setting_variables};
pub use error::{ConfigError, TlsError, ValidationError, ValueError};
pub use input_files::redact_path;
pub use listeners::{AuthClients, TlsSettings};
pub use memory_plan::MemoryPlan;
pub use persistence::{ImportMode, Persistence, SaveRule};
pub use process::{LogFormat, LogLevel, LogSettings};
pub use server_mode::{Allowed, ServerMode};
pub use shard::ShardSettings;
pub use start::LoadedConfig;
pub use start_values::ConfigSources;
pub use stats::StatsSettings;
pub use users::UserLine;
pub(crate) use value::{AnnouncedAddress, parse_memory};
pub use value::{address, parse_address, parse_cluster};

use limits::{ClientsLimit, OutputLimits};
use secret::Secret;
use value::{expand_wildcard, is_valid_host};

use crate::resp::RequestLimits;

/// The upper bound of `max-request`. All chunks of a request must fit into the channel to the Raft
/// driver, because the event loop never waits for that channel.
const MAX_REQUEST_MAX: usize = CHANNEL_MESSAGES_MAX / 2 * PROPOSAL_BYTES_MAX;

/// All settings of a node. The CLI parses them, and the simulator builds them from
/// `Config::default()`.
#[allow(clippy::struct_excessive_bools)] // each is a setting
#[derive(Debug, Clone)]
pub struct Config {
    /// The addresses to listen on for clients, in Redis's `bind` syntax.
    pub bind: String,
    /// Whether only local clients are accepted when no password is set.
    pub protected_mode: bool,
    /// Whether the eviction of keys without a TTL is a health warning.
    pub evict_warning: bool,
    /// Whether a cluster member listens only on loopback addresses while it cannot serve.
    pub refuse_when_unavailable: bool,
    /// Port for clients; 0 for none.
    pub port: u16,
    /// The path of the Unix socket for clients; empty for none.
    pub unixsocket: String,
    /// The permissions of the Unix socket; 0 to use the umask.
    pub unixsocketperm: u32,
    /// The listen backlog.
    pub tcp_backlog: u32,
    /// The source address of peer connections. With `None`, the OS chooses it.
    pub bind_source_addr: Option<IpAddr>,
    /// The address to listen on for peers. With `None`, it is this node's host in `members`.
    pub peer_bind: Option<IpAddr>,
    /// The port to listen on for peers. With 0, it is this node's port in `members`.
    pub peer_port: u16,
    /// TLS settings for client and peer connections.
    pub tls: TlsSettings,
    /// Data directory.
    pub dir: String,
    /// RDB file settings, and whether persistence is enabled.
    pub persistence: Persistence,
    /// Whether a member of a multi-node cluster may start from a copy of its data directory.
    pub adopt_copy: bool,
    /// What to do with Redis files found in the data directory.
    pub import_redis: ImportMode,
    /// This node's id; 1 for a standalone node.
    pub node_id: u64,
    /// All cluster members; empty for a standalone node.
    pub members: Vec<Member>,
    /// Whether a node with an empty directory waits to be added to a cluster instead of
    /// bootstrapping one.
    pub join: bool,
    /// The file with the cluster secret; empty for none.
    pub cluster_secret_file: String,
    /// The cluster secret from `cluster-secret-file` or the environment; empty to use the stored
    /// secret.
    pub cluster_secret: ClusterSecret,
    /// The shard that this node belongs to, if any.
    pub shard: ShardSettings,
    /// The `host:port` announced to clients; empty to derive it from the other settings.
    pub announce: String,
    /// Redis settings that override individual parts of the announced address.
    pub announce_overrides: AnnounceOverrides,
    /// A second client port, on which ROLE returns `sentinel`; 0 for none.
    pub sentinel_port: u16,
    /// The master name that Sentinel clients use for the cluster.
    pub sentinel_master: String,
    /// Cluster discovery, protected commands and background operation.
    pub mode: ServerMode,
    /// When the log is synced to disk.
    pub appendfsync: Fsync,
    /// How long a request may wait while the cluster makes no progress.
    pub request_timeout: Duration,
    /// The maximum size of a request, in bytes.
    pub max_request: usize,
    /// The maximum size of an argument, in bytes.
    pub proto_max_bulk_len: usize,
    /// The maximum number of connected clients.
    pub maxclients: usize,
    /// The highest `maxclients` that the open file limit allows. There is no flag for it.
    pub maxclients_max: usize,
    /// How long a connection may be idle before it is closed; zero to disable. Subscribers and
    /// the connections of loads are exempt.
    pub timeout: Duration,
    /// How long a connection may be idle before TCP keepalive probes are sent; zero to disable.
    pub tcp_keepalive: Duration,
    /// How long a script may run before other clients get `BUSY`. `None` disables that.
    pub busy_reply_threshold: Option<Duration>,
    /// Limits on unsent output, by client class.
    pub output_limits: OutputLimits,
    /// The maximum size of a client's unprocessed input, in bytes.
    pub query_buffer_limit: usize,
    /// The limit on the total memory of all client connections.
    pub maxmemory_clients: ClientsLimit,
    /// The maximum number of keys tracked for client-side caching; 0 for no limit.
    pub tracking_table_max_keys: usize,
    /// Slow log and latency monitor settings.
    pub stats: StatsSettings,
    /// The last `requirepass` that this node was given, for CONFIG GET and REWRITE. Logins are
    /// checked against the replicated users.
    pub requirepass: Secret,
    /// A file of ACL users; empty for none.
    pub aclfile: String,
    /// The `user` lines that the node was started with.
    pub user_lines: Vec<UserLine>,
    /// The users that `aclfile`, the `user` lines and `requirepass` defined at startup.
    pub users: Users,
    /// Where the settings came from.
    pub sources: ConfigSources,
    /// Whether startup applies this node's replicated values even if they have not changed.
    pub reapply_config: bool,
    /// Whether new users may access all pub/sub channels.
    pub all_channels_by_default: bool,
    /// The maximum number of entries in the ACL log.
    pub acllog_max_len: usize,
    /// The renamed commands, in the encoding of `steadfast_core::entry::aliases::Renamed`.
    pub renamed: Vec<u8>,
    /// The memory limit of this process, in bytes; 0 if there is none.
    pub memory_limit: u64,
    /// The machine's memory in bytes; 0 if unknown. It is used as the limit if `memory_limit` is 0.
    /// There is no flag for it.
    pub machine_memory: u64,
    /// The log size in bytes that triggers a snapshot. If 0, the size of the last snapshot is used,
    /// clamped to the range 64 MiB to 1 GiB.
    pub snapshot_log_bytes: u64,
    /// See `NodeConfig::held_bytes`; 0 to derive it from the memory limit.
    pub held_log_bytes: u64,
    /// The number of snapshot bytes encoded per step. Concurrent writes can force a larger step.
    /// There is no flag for it; the simulator lowers it.
    pub snapshot_step_bytes: usize,
    /// Controls the pace of snapshots. Concurrent writes force a snapshot to retain old values. For
    /// each byte retained, at least this many snapshot bytes are written. There is no flag for it.
    pub snapshot_pace: u64,
    /// The lowest snapshot threshold when `snapshot_log_bytes` is 0. It matches Redis's minimum
    /// size for an AOF rewrite. There is no flag for it.
    pub snapshot_log_bytes_min: u64,
    /// Whether no-op writes are answered from the applied state instead of being logged. There is
    /// no flag for it; the simulator tests both values.
    pub skip_noop_writes: bool,
    /// The level of Zstandard. Only the simulator changes it, so that its nodes compress differently.
    pub compression_level: i32,
    /// The size of a log segment, in bytes.
    pub segment_bytes: u64,
    /// Logging settings.
    pub logs: LogSettings,
    /// The path of the PID file; empty for none.
    pub pidfile: String,
    /// The HTTP port for metrics and health checks; 0 for none.
    pub metrics_port: u16,
    /// The addresses for `metrics_port`, in Redis's `bind` syntax.
    pub metrics_bind: String,
    /// The settings of the web console on `metrics_port`.
    pub console: ConsoleSettings,
    /// The config file that the node was started with.
    pub file: Option<String>,
    /// The values of ignored settings, kept for CONFIG GET. Some are passwords.
    pub ignored_values: BTreeMap<&'static str, Secret>,
    /// The replicated settings specified by this node's flags and files.
    pub replicated: BTreeMap<&'static str, String>,
    /// How long an empty node listens for an existing cluster before it forms one. Members redial
    /// at least every 1.8 seconds. There is no flag for it; the simulator shortens it.
    pub listen_time: Duration,
    /// The duration of a Raft tick.
    pub tick: Duration,
    /// Whether the leader serves reads without a quorum round trip while its lease is valid.
    pub lease_reads: bool,
    /// How long a leader may be silent before this node tries to replace it.
    pub failover_timeout: Duration,
    /// The pause between two scrubs of the data on disk. There is no flag for it; the simulator
    /// shortens it.
    pub scrub_pause: Duration,
    /// The work of one step of a search, in the units of `steadfast_core::base::cost`. The default
    /// takes about 0.2 ms. There is no flag for it; the simulator lowers it.
    pub search_step_work: u64,
    /// The pause between two steps of a search. There is no flag for it; the simulator sets it,
    /// because a step takes no simulated time.
    pub search_pause: Duration,
    /// The highest semantics level that this release supports. There is no flag for it; the
    /// simulator varies it to model other releases.
    pub semantics_level: u32,
}

impl Default for Config {
    #[allow(clippy::too_many_lines)] // one line for each setting
    fn default() -> Self {
        Self {
            bind: "127.0.0.1".to_owned(),
            protected_mode: true,
            evict_warning: true,
            refuse_when_unavailable: false,
            port: 6379,
            unixsocket: String::new(),
            unixsocketperm: 0,
            tcp_backlog: 511,
            bind_source_addr: None,
            peer_bind: None,
            peer_port: 0,
            tls: TlsSettings::default(),
            dir: "./data".to_owned(),
            persistence: Persistence::default(),
            adopt_copy: false,
            import_redis: ImportMode::Yes,
            node_id: 1,
            members: Vec::new(),
            join: false,
            cluster_secret_file: String::new(),
            cluster_secret: ClusterSecret::default(),
            shard: ShardSettings::default(),
            announce: String::new(),
            announce_overrides: AnnounceOverrides::default(),
            sentinel_port: 0,
            sentinel_master: "mymaster".to_owned(),
            mode: ServerMode::default(),
            appendfsync: Fsync::Always,
            request_timeout: Duration::from_secs(10),
            max_request: 1 << 30,
            proto_max_bulk_len: 512 << 20,
            maxclients: 10_000,
            maxclients_max: usize::MAX,
            timeout: Duration::ZERO,
            tcp_keepalive: TCP_KEEPALIVE,
            busy_reply_threshold: Some(Duration::from_secs(5)),
            output_limits: OutputLimits::default(),
            query_buffer_limit: 1 << 30,
            maxmemory_clients: ClientsLimit::Bytes(0),
            tracking_table_max_keys: 1_000_000,
            stats: StatsSettings::default(),
            requirepass: Secret::default(),
            aclfile: String::new(),
            user_lines: Vec::new(),
            users: Users::default(),
            sources: ConfigSources::default(),
            reapply_config: false,
            all_channels_by_default: false,
            acllog_max_len: 128,
            renamed: Vec::new(),
            memory_limit: 0,
            machine_memory: 0,
            snapshot_log_bytes: 0,
            held_log_bytes: 0,
            snapshot_step_bytes: 64 << 10,
            snapshot_pace: 4,
            snapshot_log_bytes_min: 64 << 20,
            skip_noop_writes: true,
            compression_level: steadfast_core::base::compression::LEVEL,
            segment_bytes: 16 << 20,
            logs: LogSettings::default(),
            pidfile: String::new(),
            metrics_port: 0,
            metrics_bind: "127.0.0.1".to_owned(),
            console: ConsoleSettings::default(),
            file: None,
            ignored_values: BTreeMap::new(),
            replicated: BTreeMap::new(),
            listen_time: Duration::from_secs(2),
            tick: Duration::from_millis(50),
            lease_reads: true,
            failover_timeout: Duration::from_millis(300),
            scrub_pause: Duration::from_secs(600),
            search_step_work: 500_000,
            search_pause: Duration::ZERO,
            semantics_level: SEMANTICS_LEVEL,
        }
    }
}

/// The default idle time before TCP keepalive probes are sent on an accepted connection, as in
/// Redis.
pub(crate) const TCP_KEEPALIVE: Duration = Duration::from_secs(300);

/// On a machine of this size, the log's share of memory covers all that the replication layer would
/// keep without a limit.
const LARGE_MACHINE_BYTES: u64 = 4 << 30;

/// The election timeout (0.7 s) and heartbeat interval (0.05 s), in ticks. Leases depend on the
/// election timeout, so all releases that form a cluster must agree on it.
const ELECTION_TICKS: usize = 14;
const HEARTBEAT_TICKS: usize = 1;

impl Config {
    /// Validates the settings against each other.
    ///
    /// # Errors
    /// A setting is invalid, or conflicts with another.
    pub(crate) fn validate(&self) -> Result<(), ValidationError> {
        if self.max_request > MAX_REQUEST_MAX {
            return Err(ValidationError::MaxRequest(self.max_request));
        }
        if !self.announce.is_empty() && parse_address(&self.announce).is_none() {
            return Err(ValidationError::Announce(self.announce.clone()));
        }
        for host in [&self.announce_overrides.ip, &self.announce_overrides.hostname] {
            if !is_valid_host(host) {
                return Err(ValidationError::AnnouncedHost(host.clone()));
            }
        }
        self.validate_listeners()?;
        shard::validate(self)?;
        if self.members.is_empty() && self.join {
            return Err(ValidationError::JoinWithoutCluster);
        }
        if self.members.is_empty() {
            return Ok(());
        }
        let mut ids: Vec<u64> = self.members.iter().map(|member| member.id).collect();
        ids.sort_unstable();
        ids.dedup();
        if ids.len() != self.members.len() {
            return Err(ValidationError::DuplicateId);
        }
        let Some(this_node) = self.members.iter().find(|member| member.id == self.node_id) else {
            return Err(ValidationError::NotAMember { id: self.node_id, ids });
        };
        let mut addresses: Vec<(&str, u16)> =
            self.members.iter().map(|member| (member.host.as_str(), member.port)).collect();
        addresses.sort_unstable();
        addresses.dedup();
        if addresses.len() != self.members.len() {
            return Err(ValidationError::DuplicateAddress);
        }
        if this_node.port == self.sentinel_port {
            return Err(ValidationError::PeerPort {
                flags: "--sentinel-port",
                port: this_node.port,
            });
        }
        if [self.port, self.tls.port].contains(&this_node.port) {
            return Err(ValidationError::PeerPort {
                flags: "--port or --tls-port",
                port: this_node.port,
            });
        }
        if self.appendfsync != Fsync::Always {
            return Err(ValidationError::FsyncInCluster);
        }
        Ok(())
    }

    /// Checks that there is at least one listener, that ports do not collide, and that the TLS
    /// files are configured.
    fn validate_listeners(&self) -> Result<(), ValidationError> {
        let (port, tls_port) = (self.port, self.tls.port);
        if port == 0 && tls_port == 0 && self.unixsocket.is_empty() {
            return Err(ValidationError::NoListener);
        }
        if tls_port > 0 && [port, self.sentinel_port].contains(&tls_port) {
            return Err(ValidationError::TlsPort(tls_port));
        }
        if self.sentinel_port == port && port != 0 {
            return Err(ValidationError::SentinelPort(port));
        }
        self.tls.validate()
    }

    /// Returns the hosts to listen on for clients, and whether each is optional.
    pub fn hosts(&self) -> impl Iterator<Item = (&str, bool)> {
        parse_bind_hosts(&self.bind)
    }

    /// Returns this node's host in `--cluster`, or an empty string for a standalone node.
    pub fn peer_host(&self) -> &str {
        self.members.iter().find(|member| member.id == self.node_id).map_or("", |it| &it.host)
    }

    /// Returns the host on which a cluster member listens for other nodes.
    pub fn peer_bind_host(&self) -> String {
        self.peer_bind.map_or_else(|| self.peer_host().to_owned(), |ip| ip.to_string())
    }

    /// Returns whether this node is started as one of several nodes, or to join a cluster.
    pub const fn is_cluster_member(&self) -> bool {
        self.join || self.members.len() > 1
    }

    /// Returns the hosts to listen on for metrics and health checks, and whether each is optional.
    pub fn metrics_hosts(&self) -> impl Iterator<Item = (&str, bool)> {
        parse_bind_hosts(&self.metrics_bind)
    }

    /// Whether followers report themselves as replicas. Cluster and Sentinel clients may check a
    /// node's role and expect replicas, but some ordinary clients refuse to write to a replica.
    pub(crate) const fn reports_replicas(&self) -> bool {
        self.mode.cluster_enabled || self.sentinel_port != 0
    }

    /// Returns how long a request may wait while the cluster makes no progress.
    pub const fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    /// Returns the memory available to this process in bytes: its limit, or else the machine's
    /// memory. Returns 0 if neither is known.
    pub const fn memory_bytes(&self) -> u64 {
        if self.memory_limit > 0 { self.memory_limit } else { self.machine_memory }
    }

    /// Returns how this node's memory is divided, or `None` if its size is unknown.
    pub fn memory_plan(&self) -> Option<MemoryPlan> {
        MemoryPlan::new(self.memory_bytes())
    }

    /// Returns how many bytes of data this node can hold, as counted by the state machine, or 0 for
    /// no limit.
    pub fn data_limit_bytes(&self) -> u64 {
        self.memory_plan().map_or(0, MemoryPlan::data_bytes)
    }

    /// Returns whether this node lacks the memory to hold two copies of a state of about
    /// `state_bytes`.
    pub(crate) fn is_memory_short(&self, state_bytes: u64) -> bool {
        self.held_log_bytes() < u64::MAX
            || self.machine_memory > 0 && 2 * state_bytes > self.data_limit_bytes()
    }

    /// Returns how many bytes of the log may be kept in memory for lagging peers.
    fn held_log_bytes(&self) -> u64 {
        match self.held_log_bytes {
            0 if self.memory_limit == 0 && self.machine_memory >= LARGE_MACHINE_BYTES => u64::MAX,
            0 => self.memory_plan().map_or(u64::MAX, MemoryPlan::log_bytes),
            held => held,
        }
    }

    /// See [`MemoryPlan::apply_bytes_max`]. Returns `u64::MAX` if there is no limit.
    pub(crate) fn apply_bytes_max(&self) -> u64 {
        self.memory_plan().map_or(u64::MAX, MemoryPlan::apply_bytes_max)
    }

    /// Returns how long a node may be unreachable before the leader expires its session, which
    /// cancels its clients' blocking commands and subscriptions. The timeout exceeds both the
    /// request timeout and the duration of a leader change.
    pub fn session_timeout(&self) -> Duration {
        (self.request_timeout * 2).max(self.tick * 4 * ELECTION_TICKS as u32)
    }

    /// Returns the request size limits.
    pub const fn limits(&self) -> RequestLimits {
        RequestLimits {
            bulk_bytes_max: self.proto_max_bulk_len,
            request_bytes_max: self.max_request,
        }
    }

    /// Returns the configuration of the replication layer.
    pub(crate) fn replication(&self, seed: u64) -> ReplicationConfig {
        let snapshot_log_grows = self.snapshot_log_bytes == 0;
        let snapshot_log_bytes =
            if snapshot_log_grows { self.snapshot_log_bytes_min } else { self.snapshot_log_bytes };
        let mut users = Vec::new();
        if self.users != Users::default() {
            self.users.write(&mut users);
        }
        let node = NodeConfig {
            node_id: self.node_id,
            announced_address: self.announced(),
            snapshot_log_bytes,
            snapshot_log_grows,
            tail_bytes: snapshot_log_bytes / 4,
            held_bytes: self.held_log_bytes(),
            tick: self.tick,
            election_ticks: ELECTION_TICKS,
            heartbeat_ticks: HEARTBEAT_TICKS,
            lease_reads: self.lease_reads,
            failover_timeout: self.failover_timeout,
            session_time: self.session_timeout(),
            settings: {
                let mut settings = self.replicated_settings();
                settings.limit_to(self.semantics_level);
                settings.encode_changed()
            },
            users,
            level: self.semantics_level,
            seed,
        };
        ReplicationConfig {
            node,
            members: self.members.clone(),
            peer_bind: self.peer_bind,
            peer_port: Some(self.peer_port).filter(|port| *port != 0),
            joins: self.join,
            secret: self.cluster_secret.clone(),
            log: self.log_config(),
            adopt_copy: self.adopt_copy,
            capacity_bytes: self.data_limit_bytes(),
            shard: self.shard.name.clone(),
            listen_time: self.listen_time,
        }
    }

    /// Implements CONFIG GET: returns the local and replicated settings that match any of the
    /// patterns, sorted by name.
    pub fn matching(
        &self,
        cluster_settings: &Settings,
        patterns: &[&[u8]],
    ) -> Vec<(&'static str, String)> {
        let patterns: Vec<_> =
            patterns.iter().map(|pattern| pattern.to_ascii_lowercase()).collect();
        let is_listed =
            |name: &str| patterns.iter().any(|pattern| directive::is_listed(pattern, name));
        let mut matches = Vec::new();
        for directive in directives() {
            let names = directive.names().filter(|name| is_listed(name));
            matches.extend(
                names.filter_map(|it| Some((it, directive.value(self, cluster_settings)?))),
            );
        }
        matches.sort_unstable();
        matches
    }

    /// Implements CONFIG SET for one node-local setting.
    ///
    /// # Errors
    /// The setting is unknown or immutable, or the value is invalid. The message matches Redis's.
    pub fn set(&mut self, name: &[u8], value: &[u8]) -> Result<(), ReplyError> {
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        let directive =
            directive::find(&name).filter(|it| !matches!(it.effect, Effect::Repeated(_)));
        let directive = directive.ok_or_else(|| settings::unknown_setting_error(&name))?;
        if name == "save" {
            self.persistence.clear_save_rules();
        }
        let changed = directive.apply_at_runtime(self, &String::from_utf8_lossy(value));
        changed.map_err(|reason| settings::invalid_value_error(&name, &reason.to_string()))
    }

    /// Returns the replicated settings to use if this node bootstraps the cluster.
    pub fn replicated_settings(&self) -> Settings {
        let mut settings = Settings::default();
        for (name, value) in &self.replicated {
            let set = settings.set(name.as_bytes(), value.as_bytes());
            set.expect("the setting is replicated").expect("the value was validated at startup");
        }
        settings
    }
}

/// Parses a `bind` value into hosts, and whether each is optional (has a `-` prefix).
fn parse_bind_hosts(text: &str) -> impl Iterator<Item = (&str, bool)> {
    text.split_ascii_whitespace().map(|address| {
        let (host, is_optional) = match address.strip_prefix('-') {
            Some(host) => (host, true),
            None => (address, false),
        };
        (expand_wildcard(host), is_optional)
    })
}

/// Returns whether only this machine can reach a host of the `bind` setting.
pub(crate) fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_member_holds_as_much_as_a_single_node() {
        let single = Config { memory_limit: 256 << 20, ..Config::default() };
        let member = Config { memory_limit: 256 << 20, ..cluster("1=a:1,2=b:1,3=c:1") };
        assert_eq!(member.data_limit_bytes(), single.data_limit_bytes());
    }

    /// Without a memory limit, the machine's memory bounds data and clients, but not the in-memory
    /// log.
    #[test]
    fn machine_memory_is_the_fallback_limit() {
        let config = Config { machine_memory: 8 << 30, ..cluster("1=a:1,2=b:1,3=c:1") };
        assert!(
            (5 << 30..6 << 30).contains(&config.data_limit_bytes()),
            "{}",
            config.data_limit_bytes()
        );
        let client_bytes = config.memory_plan().map(MemoryPlan::client_bytes);
        assert_eq!((client_bytes, config.held_log_bytes()), (Some(512 << 20), u64::MAX));
        assert!(!config.is_memory_short(1 << 30) && config.is_memory_short(4 << 30));
    }

    fn cluster(text: &str) -> Config {
        Config {
            members: parse_cluster(text).expect("the member list is valid"),
            ..Config::default()
        }
    }

    #[test]
    fn validation_reports_conflicts() {
        let three = "1=a:1,2=b:1,3=c:1";
        assert_eq!(cluster(three).validate(), Ok(()));
        let assert_rejected = |config: Config, expected: &str| {
            let text = config.validate().expect_err("validation fails").to_string();
            assert!(text.contains(expected), "{text}");
        };
        assert_rejected(Config { node_id: 9, ..cluster(three) }, "9");
        assert_rejected(Config { appendfsync: Fsync::No, ..cluster(three) }, "appendfsync");
        assert_rejected(Config { port: 1, ..cluster(three) }, "peer port");
        assert_rejected(Config { sentinel_port: 1, ..cluster(three) }, "peer port");
        assert_rejected(Config { sentinel_port: 6379, ..cluster(three) }, "also --port");
        assert_eq!(cluster("1=a:1").validate(), Ok(()), "a one-node cluster is valid");
        assert_rejected(Config { join: true, ..Config::default() }, "--join");
        assert_rejected(Config { max_request: 8 << 30, ..Config::default() }, "max-request");
        assert_rejected(cluster("1=a:1,1=b:1,3=c:1"), "twice");
        assert_rejected(cluster("1=a:1,2=a:1,3=c:1"), "address twice");
        for invalid in ["x", "1=", "0=a:1", "4294967296=a:1", "1=a", "1=:5", "1=a:x"] {
            assert!(parse_cluster(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn announced_address_is_derived_from_settings() {
        assert_eq!(Config::default().announced(), "");
        let three = cluster("1=a:1,2=[::1]:1,3=c:1");
        assert_eq!(three.announced(), "a:6379");
        let two = Config { node_id: 2, ..three.clone() };
        assert_eq!(two.announced(), "[::1]:6379");
        assert_eq!(parse_address(&two.announced()), Some(("::1".to_owned(), 6379)));
        let explicit = Config { announce: "redis.example:7".to_owned(), ..three };
        assert_eq!(
            (explicit.announced().as_str(), explicit.validate()),
            ("redis.example:7", Ok(()))
        );
        let with = |config: &Config, name: &str, value: &str| {
            let mut config = config.clone();
            assert_eq!(config.set(name.as_bytes(), value.as_bytes()), Ok(()), "{name}");
            config
        };
        let port = with(&two, "cluster-announce-port", "8");
        assert_eq!(port.announced(), "[::1]:8", "the host is unchanged");
        assert_eq!(with(&explicit, "replica-announce-port", "8").announced(), "redis.example:8");
        let named = with(&port, "cluster-announce-hostname", "b.example");
        assert_eq!(named.announced(), "b.example:8");
        assert_eq!(with(&named, "replica-announce-ip", "10.0.0.2").announced(), "10.0.0.2:8");
        assert_eq!(with(&Config::default(), "cluster-announce-port", "8").announced(), "");
        assert!(Config::default().set(b"cluster-announce-ip", b"a b").is_err());
        for invalid in ["a", "a:", ":1", "a:x", "a:70000", "a b:1", "a:0"] {
            let explicit = Config { announce: invalid.to_owned(), ..Config::default() };
            assert!(
                explicit.validate().is_err_and(|reason| reason.to_string().contains(invalid)),
                "{invalid}"
            );
        }
    }

    /// CONFIG GET accepts patterns. CONFIG SET rejects unknown and immutable settings.
    #[test]
    fn get_and_set() {
        let mut config = Config::default();
        assert_eq!(config.matching(&Settings::default(), &[b"MAXMEMORY-P*"]).len(), 1);
        assert!(config.set(b"maxclients", b"5").is_ok() && config.maxclients == 5);
        assert!(config.set(b"unixsocket", b"s").is_err());
        assert!(config.set(b"max-request", b"1GB").is_ok(), "the value is unchanged");
        assert!(config.set(b"max-request", b"2gb").is_err());
        assert!(config.set(b"save", b"").is_ok(), "the value is unchanged");
        assert!(config.set(b"nonsense", b"1").is_err());
        let all = config.matching(&Settings::default(), &[b"*"]);
        let names: Vec<_> = all.iter().map(|(name, _)| *name).collect();
        assert!(names.is_sorted() && names.len() > directives().count());
    }

    #[test]
    fn memory_values_accept_redis_units() {
        let mut config = Config::default();
        for (text, bytes) in [
            ("1mb", 1 << 20),
            ("2g", 2_000_000_000),
            ("2GB", 2 << 30),
            ("3M", 3_000_000),
            ("2000k", 2_000_000),
            ("1024Kb", 1 << 20),
            ("1048576b", 1 << 20),
            ("1048577", (1 << 20) + 1),
        ] {
            assert_eq!(config.set(b"proto-max-bulk-len", text.as_bytes()), Ok(()), "{text}");
            assert_eq!(config.proto_max_bulk_len, bytes, "{text}");
        }
        let range = "argument must be between 1048576 and 9223372036854775807 inclusive";
        let memory = "argument must be a memory value";
        for (text, reason) in [
            ("1k", range),
            ("", range),
            ("mb", range),
            ("99999999999999999999", range),
            ("8589934592gb", range),
            ("1mbx", memory),
            ("-1", memory),
            ("1.5mb", memory),
            ("1 mb", memory),
        ] {
            let error = config.set(b"proto-max-bulk-len", text.as_bytes()).expect_err(text);
            let start =
                "ERR CONFIG SET failed (possibly related to argument 'proto-max-bulk-len') - ";
            assert_eq!(error.text(), format!("{start}{reason}").as_bytes(), "{text}");
        }
    }
}
