//! The settings of a node. Each setting is one [`Directive`] in a table, from which redis.conf, the command line, CONFIG GET and SET, and
//! docs/configuration.md are derived. Contradictions are found before the node starts.
//!
//! The tables are in `server`, `listeners`, `persistence`, `process` and `server_mode`; `ignored` has the settings of Redis that have no
//! effect here. `start` builds a [`Config`] from the lines that `sources` and `file` read, and `rewrite` is CONFIG REWRITE.
//!
//! Settings that change replies, and the ACL users, are replicated state. `start_values` decides which of a node's own values a start
//! applies to that state (docs/decisions/2026-12-26-flags-and-files-win.md).

mod access;
mod cluster_secret;
mod directive;
mod error;
mod file;
mod fsync;
mod ignored;
pub(crate) mod limits;
mod listeners;
mod persistence;
mod process;
mod renaming;
mod rewrite;
pub mod secret;
mod server;
mod server_mode;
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
use steadfast_replication::secret::ClusterSecret;
use steadfast_replication::storage::{Fsync, LogConfig};
use steadfast_replication::types::PARCEL_BYTES_MAX;

pub(crate) use directive::is_secret;
pub use directive::{Directive, Effect, all as directives};
pub use error::{ConfigError, TlsError, ValidationError, ValueError};
pub use listeners::{AuthClients, TlsSettings};
pub use persistence::{Import, Persistence, SaveRule};
pub use process::{LogFormat, LogLevel, LogSettings};
pub use server_mode::{Allowed, ServerMode};
pub use start::Started;
pub use start_values::Sources;
pub use stats::Watching;
pub use users::UserLine;
pub(crate) use value::{Announced, parse_memory};
pub use value::{address, parse_address, parse_cluster};

use limits::{ClientsLimit, OutputLimits};
use secret::Secret;
use value::may_be_host;

use crate::resp::Limits;

/// Bytes of one request, whatever the flags say: its parts must fit into the way to replication, which is never waited for.
const MAX_REQUEST_MAX: usize = CHANNEL_MESSAGES_MAX / 2 * PARCEL_BYTES_MAX;

/// All settings of a node. Made by `cli`, or by the simulator from `Config::default()`.
#[allow(clippy::struct_excessive_bools)] // each is a setting
#[derive(Debug, Clone)]
pub struct Config {
    /// Addresses for clients, in Redis's form.
    pub bind: String,
    /// Whether a server without a password serves its own machine only.
    pub protected_mode: bool,
    /// Port for clients; 0 for none.
    pub port: u16,
    /// A Unix socket for clients; empty for none.
    pub unixsocket: String,
    /// Its permissions; 0 for those that the umask leaves.
    pub unixsocketperm: u32,
    /// Connections that may wait to be accepted.
    pub tcp_backlog: u32,
    /// Where this node calls other nodes from; none if the system is to say.
    pub bind_source_addr: Option<IpAddr>,
    /// TLS, with clients and among nodes.
    pub tls: TlsSettings,
    /// Data directory.
    pub dir: String,
    /// RDB files, and whether anything is kept on disk.
    pub persistence: Persistence,
    /// Whether a member of a cluster of several may start from a copy of its data directory.
    pub adopt_copy: bool,
    /// What becomes of what a Redis has left in the data directory.
    pub import_redis: Import,
    /// Own id; 1 for a node on its own.
    pub node_id: u64,
    /// All nodes; empty for a node on its own.
    pub members: Vec<Member>,
    /// Whether a node with an empty directory waits to be added to a cluster, and forms none.
    pub join: bool,
    /// The file with the cluster secret; empty for none.
    pub cluster_secret_file: String,
    /// The cluster secret from that file or the environment; empty to use the stored one.
    pub cluster_secret: ClusterSecret,
    /// Where clients find this node, `host:port`; empty to follow from the other settings.
    pub announce: String,
    /// What of that is said by itself, as Redis has it.
    pub announced_parts: AnnouncedParts,
    /// A second port for clients, at which ROLE says `sentinel`; 0 for none.
    pub sentinel_port: u16,
    /// The name that Sentinel clients know the cluster by.
    pub sentinel_master: String,
    /// Cluster discovery, protected commands and background operation.
    pub mode: ServerMode,
    /// Durability.
    pub appendfsync: Fsync,
    /// How long a request may wait.
    pub request_timeout: Duration,
    /// Bytes of one request.
    pub max_request: usize,
    /// Bytes of one argument.
    pub proto_max_bulk_len: usize,
    /// Clients at once.
    pub maxclients: usize,
    /// Silence after which a connection ends, but for subscribers; zero for never.
    pub timeout: Duration,
    /// Silence after which the system asks whether a client is still there; zero for never.
    pub tcp_keepalive: Duration,
    /// How long a script runs before other clients get `BUSY`; zero for never.
    pub busy_reply_threshold: Duration,
    /// Output that clients may leave untaken, by class.
    pub output_limits: OutputLimits,
    /// Bytes that one client may have sent without their being run.
    pub query_buffer_limit: usize,
    /// What all clients' connections may take in memory.
    pub maxmemory_clients: ClientsLimit,
    /// Keys of which it is kept who has read them; 0 for any number.
    pub tracking_table_max_keys: usize,
    /// What is kept of the commands that run.
    pub watching: Watching,
    /// The last `requirepass` that this node was given, for CONFIG GET and REWRITE. Logins are checked against the replicated users.
    pub requirepass: Secret,
    /// A file of ACL users; empty for none.
    pub aclfile: String,
    /// The users of the file with which the node was started.
    pub user_lines: Vec<UserLine>,
    /// The users that `aclfile`, the `user` lines and `requirepass` defined at the start.
    pub users: Users,
    /// Where the settings came from.
    pub sources: Sources,
    /// Whether this start applies its replicated values even if they have not changed.
    pub reapply_config: bool,
    /// Whether new users hear all channels.
    pub hears_all_by_default: bool,
    /// Entries of the ACL log.
    pub acllog_max_len: usize,
    /// Commands that have other names here, as `steadfast_core::entry::aliases::Renamed` has them.
    pub renamed: Vec<u8>,
    /// Bytes of memory that this process may take; 0 if nobody has bounded it.
    pub memory_limit: u64,
    /// Bytes of memory that the machine has; 0 if that is not known. No flag: it is the limit where `memory_limit` is 0.
    pub machine_memory: u64,
    /// Bytes of log after which a snapshot is taken; 0 for as many as the last one has, from 64 MiB to 1 GiB.
    pub snapshot_log_bytes: u64,
    /// See `ReplicationConfig::held_bytes`; 0 for as much as memory allows.
    pub held_log_bytes: u64,
    /// Bytes of a snapshot that are encoded in one step, unless writes make it owe more. No flag: the simulator makes it small.
    pub snapshot_step_bytes: usize,
    /// Bytes of a snapshot that are written for each byte that writes make it keep, if those are more. No flag either.
    pub snapshot_pace: u64,
    /// The least of `snapshot_log_bytes` where that is 0: as Redis rewrites its own log. No flag either.
    pub snapshot_log_bytes_min: u64,
    /// Whether applied state answers writes that would change nothing. No flag: the simulator has seeds with and without.
    pub answers_no_ops: bool,
    /// Bytes of one log segment.
    pub segment_bytes: u64,
    /// What is logged, and where to.
    pub logs: LogSettings,
    /// The file for the process's id; empty for none.
    pub pidfile: String,
    /// Port for figures and health by HTTP; 0 for none.
    pub metrics_port: u16,
    /// Addresses for it, in Redis's form.
    pub metrics_bind: String,
    /// The file that it was started with.
    pub file: Option<String>,
    /// Values of directives that nothing here goes by, for whoever asks. Some are passwords.
    pub idle: BTreeMap<&'static str, Secret>,
    /// The replicated settings that the flags and files state.
    pub shared: BTreeMap<&'static str, String>,
    /// Length of a raft tick.
    pub tick: Duration,
    /// Whether a leader answers reads by itself while its lease holds.
    pub lease_reads: bool,
    /// Pause between two rounds in which all that lies on the disk is read again. No flag: the simulator makes it short.
    pub scrub_pause: Duration,
    /// The highest semantics level that is known. No flag: it is that of the release, and the simulator has releases of its own.
    pub level: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            bind: "127.0.0.1".to_owned(),
            protected_mode: true,
            port: 6379,
            unixsocket: String::new(),
            unixsocketperm: 0,
            tcp_backlog: 511,
            bind_source_addr: None,
            tls: TlsSettings::default(),
            dir: "./data".to_owned(),
            persistence: Persistence::default(),
            adopt_copy: false,
            import_redis: Import::Yes,
            node_id: 1,
            members: Vec::new(),
            join: false,
            cluster_secret_file: String::new(),
            cluster_secret: ClusterSecret::default(),
            announce: String::new(),
            announced_parts: AnnouncedParts::default(),
            sentinel_port: 0,
            sentinel_master: "mymaster".to_owned(),
            mode: ServerMode::default(),
            appendfsync: Fsync::Always,
            request_timeout: Duration::from_secs(10),
            max_request: 1 << 30,
            proto_max_bulk_len: 512 << 20,
            maxclients: 10_000,
            timeout: Duration::ZERO,
            tcp_keepalive: TCP_KEEPALIVE,
            busy_reply_threshold: Duration::from_secs(5),
            output_limits: OutputLimits::default(),
            query_buffer_limit: 1 << 30,
            maxmemory_clients: ClientsLimit::Bytes(0),
            tracking_table_max_keys: 1_000_000,
            watching: Watching::default(),
            requirepass: Secret::default(),
            aclfile: String::new(),
            user_lines: Vec::new(),
            users: Users::default(),
            sources: Sources::default(),
            reapply_config: false,
            hears_all_by_default: false,
            acllog_max_len: 128,
            renamed: Vec::new(),
            memory_limit: 0,
            machine_memory: 0,
            snapshot_log_bytes: 0,
            held_log_bytes: 0,
            snapshot_step_bytes: 64 << 10,
            snapshot_pace: 4,
            snapshot_log_bytes_min: 64 << 20,
            answers_no_ops: true,
            segment_bytes: 16 << 20,
            logs: LogSettings::default(),
            pidfile: String::new(),
            metrics_port: 0,
            metrics_bind: "127.0.0.1".to_owned(),
            file: None,
            idle: BTreeMap::new(),
            shared: BTreeMap::new(),
            tick: Duration::from_millis(50),
            lease_reads: true,
            scrub_pause: Duration::from_secs(600),
            level: SEMANTICS_LEVEL,
        }
    }
}

/// Redis's settings for where clients find a node: `cluster-announce-…`, and `replica-announce-…`, which are other names of the same here.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AnnouncedParts {
    /// The host; empty to follow from the other settings.
    pub ip: String,
    /// The host where no `ip` is said.
    pub hostname: String,
    /// The port; 0 to follow from the other settings.
    pub port: u16,
    /// That for TLS; 0 to follow from the other settings.
    pub tls_port: u16,
    /// The value of `cluster-preferred-endpoint-type`, if it is set.
    pub endpoint_type: Option<String>,
}

/// Part of the memory, beyond what the process takes by itself, that data may fill.
const ROOM_PERCENT: u64 = 75;
const PROCESS_BYTES: u64 = 24 << 20;
/// The part that they may fill in any case, however small it is.
const ROOM_PART_MIN: u64 = 4;
/// The part that one of several nodes gives to the log, for those that lack its end.
const HELD_LOG_PART: u64 = 8;
/// The most that the held log takes where only the machine limits memory.
const HELD_LOG_BYTES_UNLIMITED: u64 = 128 << 20;
/// The part that clients can always use, and its least size.
const CLIENT_PART: u64 = 16;
const CLIENT_BYTES_MIN: u64 = 8 << 20;

/// Silence on an accepted connection after which the system asks whether the other end is still there: Redis's default.
pub(crate) const TCP_KEEPALIVE: Duration = Duration::from_secs(300);

/// Ticks in the election timeout and between heartbeats: 0.7 s (an election begins 0.8 to 1.35 s after the leader's last word), and 0.1 s.
/// Nodes with other ones speak another `PROTOCOL`, for leases rely on it.
const ELECTION_TICKS: usize = 14;
const HEARTBEAT_TICKS: usize = 2;

impl Config {
    /// Checks what no single flag can.
    ///
    /// # Errors
    /// A setting is invalid, or contradicts another.
    pub(crate) fn validate(&self) -> Result<(), ValidationError> {
        if self.max_request > MAX_REQUEST_MAX {
            return Err(ValidationError::MaxRequest(self.max_request));
        }
        if !self.announce.is_empty() && parse_address(&self.announce).is_none() {
            return Err(ValidationError::Announce(self.announce.clone()));
        }
        for host in [&self.announced_parts.ip, &self.announced_parts.hostname] {
            if !may_be_host(host) {
                return Err(ValidationError::AnnouncedHost(host.clone()));
            }
        }
        self.validate_listeners()?;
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
        let Some(own) = self.members.iter().find(|member| member.id == self.node_id) else {
            return Err(ValidationError::NotAMember { id: self.node_id, ids });
        };
        let mut addresses: Vec<(&str, u16)> =
            self.members.iter().map(|member| (member.host.as_str(), member.port)).collect();
        addresses.sort_unstable();
        addresses.dedup();
        if addresses.len() != self.members.len() {
            return Err(ValidationError::DuplicateAddress);
        }
        if own.port == self.sentinel_port {
            return Err(ValidationError::PeerPort { flags: "--sentinel-port", port: own.port });
        }
        if [self.port, self.tls.port].contains(&own.port) {
            return Err(ValidationError::PeerPort {
                flags: "--port or --tls-port",
                port: own.port,
            });
        }
        if self.appendfsync != Fsync::Always {
            return Err(ValidationError::FsyncInCluster);
        }
        Ok(())
    }

    /// Whether there is a port, or a file, for each way in.
    fn validate_listeners(&self) -> Result<(), ValidationError> {
        let (port, secure) = (self.port, self.tls.port);
        if port == 0 && secure == 0 && self.unixsocket.is_empty() {
            return Err(ValidationError::NoListener);
        }
        if secure > 0 && [port, self.sentinel_port].contains(&secure) {
            return Err(ValidationError::TlsPort(secure));
        }
        if self.sentinel_port == port && port != 0 {
            return Err(ValidationError::SentinelPort(port));
        }
        self.tls.validate()
    }

    /// Where this node says that clients find it, as `Announced` is written. One of several is on the host that the others know; of a node
    /// on its own only its clients can tell: empty.
    pub fn announced(&self) -> String {
        let own = self.members.iter().find(|member| member.id == self.node_id);
        let host = own.map(|own| own.host.clone()).unwrap_or_default();
        let announced = self.announced_at(host);
        let is_known = !announced.host.is_empty() && announced.port_for(false) > 0;
        if is_known { announced.to_string() } else { String::new() }
    }

    /// The same, if it is found on this host when nothing else is said.
    pub(crate) fn announced_at(&self, host: String) -> Announced {
        let (host, port) = parse_address(&self.announce).unwrap_or((host, self.port));
        let parts = &self.announced_parts;
        let by_name = parts.endpoint_type.as_deref() == Some("hostname");
        let preferred = if by_name { &parts.hostname } else { &parts.ip };
        let host =
            [preferred, &parts.ip, &parts.hostname, &host].into_iter().find(|it| !it.is_empty());
        let said_or = |said: u16, port: u16| if said > 0 { said } else { port };
        Announced {
            host: host.cloned().unwrap_or_default(),
            port: said_or(parts.port, port),
            tls_port: said_or(parts.tls_port, self.tls.port),
        }
    }

    /// The hosts at which clients are waited for, and whether each may be missing on this machine.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = (&str, bool)> {
        hosts_of(&self.bind)
    }

    /// The same of the port for figures and health.
    pub(crate) fn metrics_hosts(&self) -> impl Iterator<Item = (&str, bool)> {
        hosts_of(&self.metrics_bind)
    }

    /// Port for clients.
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// How long a request may wait.
    pub const fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    /// Bytes of memory that this process may use: its limit, or else the machine's memory. 0 if neither is known.
    pub const fn memory_bytes(&self) -> u64 {
        if self.memory_limit > 0 { self.memory_limit } else { self.machine_memory }
    }

    /// Bytes that clients can use even when data fill `room_bytes`. `None` if there is no limit.
    pub(crate) fn client_bytes(&self) -> Option<u64> {
        (self.memory_bytes() > 0).then(|| CLIENT_BYTES_MIN.max(self.memory_bytes() / CLIENT_PART))
    }

    /// Bytes of data that this node can hold, by the state's own count; 0 for any number. What is left is for the process itself, for
    /// snapshots under way, and for what the allocator can't use.
    pub(crate) const fn room_bytes(&self) -> u64 {
        let data = self.memory_bytes() / 100 * ROOM_PERCENT;
        let data = data.saturating_sub(PROCESS_BYTES).saturating_sub(self.log_room_bytes());
        let least = self.memory_bytes() / ROOM_PART_MIN + 1;
        if self.memory_bytes() == 0 {
            0
        } else if data > least {
            data
        } else {
            least
        }
    }

    /// What such a log takes of the memory that data would have.
    const fn log_room_bytes(&self) -> u64 {
        match self.held_log_bytes() {
            _ if !self.join && self.members.is_empty() => 0,
            u64::MAX => HELD_LOG_BYTES_UNLIMITED,
            bytes => bytes,
        }
    }

    /// Whether this node can't hold two states at once, if each has about `state_bytes`.
    pub(crate) const fn is_memory_short(&self, state_bytes: u64) -> bool {
        self.held_log_bytes() < u64::MAX
            || self.machine_memory > 0 && 2 * state_bytes > self.room_bytes()
    }

    /// Bytes of the log that others may need, and that are kept in memory for them.
    const fn held_log_bytes(&self) -> u64 {
        match (self.held_log_bytes, self.memory_limit) {
            (0, 0) => u64::MAX,
            (0, limit) => limit / HELD_LOG_PART,
            (held, _) => held,
        }
    }

    /// The most that data may take together with what a snapshot under way keeps of it: a quarter of what is left beside the data.
    /// Beyond that writes wait for the snapshot. None if there is no limit.
    pub(crate) const fn snapshot_room_bytes(&self) -> Option<u64> {
        let data = self.room_bytes();
        let rest = self.memory_bytes().saturating_sub(data + PROCESS_BYTES);
        let rest = rest.saturating_sub(self.log_room_bytes());
        if self.memory_bytes() == 0 { None } else { Some(data + rest / 4) }
    }

    /// The most that data, the request being applied and a snapshot in progress may take together: five eighths of the memory beside the
    /// data. The rest is for clients and the allocator. `u64::MAX` if there is no limit.
    pub(crate) const fn apply_bytes_max(&self) -> u64 {
        let Some(with_snapshot) = self.snapshot_room_bytes() else { return u64::MAX };
        let (data, quarter) = (self.room_bytes(), with_snapshot - self.room_bytes());
        data + quarter * 5 / 2
    }

    /// How long a node may be silent until the leader gives up what its clients wait for, and are subscribed to. Longer than requests wait,
    /// and than any change of leaders takes.
    pub fn session_time(&self) -> Duration {
        (self.request_timeout * 2).max(self.tick * 4 * ELECTION_TICKS as u32)
    }

    /// Limits of requests.
    pub const fn limits(&self) -> Limits {
        Limits { bulk_bytes_max: self.proto_max_bulk_len, request_bytes_max: self.max_request }
    }

    /// Replication's part.
    pub(crate) fn replication(&self, seed: u64) -> ReplicationConfig {
        let snapshot_log_grows = self.snapshot_log_bytes == 0;
        let snapshot_log_bytes =
            if snapshot_log_grows { self.snapshot_log_bytes_min } else { self.snapshot_log_bytes };
        let mut users = Vec::new();
        if self.users != Users::default() {
            self.users.write(&mut users);
        }
        ReplicationConfig {
            node_id: self.node_id,
            members: self.members.clone(),
            joins: self.join,
            secret: self.cluster_secret.clone(),
            announced: self.announced(),
            log: LogConfig {
                segment_bytes: self.segment_bytes,
                fsync: self.appendfsync,
                scrub_pause: self.scrub_pause,
                ..LogConfig::default()
            },
            snapshot_log_bytes,
            snapshot_log_grows,
            adopt_copy: self.adopt_copy,
            tail_bytes: snapshot_log_bytes / 4,
            held_bytes: self.held_log_bytes(),
            tick: self.tick,
            election_ticks: ELECTION_TICKS,
            heartbeat_ticks: HEARTBEAT_TICKS,
            lease_reads: self.lease_reads,
            session_time: self.session_time(),
            settings: self.shared_settings().encode_changed(),
            users,
            level: self.level,
            seed,
        }
    }

    /// CONFIG GET, of these settings and those that all nodes share.
    pub fn matching(&self, shared: &Settings, patterns: &[&[u8]]) -> Vec<(&'static str, String)> {
        let patterns: Vec<_> =
            patterns.iter().map(|pattern| pattern.to_ascii_lowercase()).collect();
        let fits = |name: &str| patterns.iter().any(|pattern| directive::is_listed(pattern, name));
        let of_each = |directive: &'static Directive| {
            let replicated = || shared.all().find(|(name, _)| *name == directive.name);
            let value = directive.show(self).or_else(|| Some(replicated()?.1));
            value
                .into_iter()
                .flat_map(|value| directive.names().map(move |name| (name, value.clone())))
        };
        let all = directives().flat_map(of_each);
        let mut found: Vec<_> = all.filter(|(name, _)| fits(name)).collect();
        found.sort_unstable();
        found
    }

    /// CONFIG SET of one of these settings.
    ///
    /// # Errors
    /// Redis's texts for a setting that is not known, can't be changed while running, or does not take the value.
    pub fn set(&mut self, name: &[u8], value: &[u8]) -> Result<(), ReplyError> {
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        let directive = directive::named(&name).filter(|it| !matches!(it.effect, Effect::Lines(_)));
        let directive = directive.ok_or_else(|| settings::unknown(&name))?;
        if name == "save" {
            self.persistence.clear_save_rules();
        }
        let changed = directive.change(self, &String::from_utf8_lossy(value));
        changed.map_err(|why| settings::refusal(&name, &why.to_string()))
    }

    /// What all nodes are to share, if this one founds the cluster.
    pub fn shared_settings(&self) -> Settings {
        let mut settings = Settings::default();
        for (name, value) in &self.shared {
            let set = settings.set(name.as_bytes(), value.as_bytes());
            set.expect("the table names it").expect("it was looked at when it was said");
        }
        settings
    }
}

/// Hosts as `bind` has them, and whether each may be missing on this machine.
fn hosts_of(text: &str) -> impl Iterator<Item = (&str, bool)> {
    text.split_ascii_whitespace().map(|address| {
        let (host, may_lack) = match address.strip_prefix('-') {
            Some(host) => (host, true),
            None => (address, false),
        };
        let host = match host {
            "*" => "0.0.0.0",
            "::*" => "::",
            named => named,
        };
        (host, may_lack)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A container's data never get all of its memory, and always some of it.
    #[test]
    fn data_have_room_in_any_container() {
        for (limit, room) in
            [(0, 0), (256 << 20, 168 << 20), (32 << 20, 8 << 20), (1 << 20, 256 << 10)]
        {
            let config = Config { memory_limit: limit, ..Config::default() };
            assert!(config.room_bytes().abs_diff(room) < 100, "{limit}: {}", config.room_bytes());
        }
        // One of several holds a part of its log, for those who lack it.
        let one = Config { memory_limit: 256 << 20, ..cluster("1=a:1,2=b:1,3=c:1") };
        assert!(one.room_bytes().abs_diff(136 << 20) < 100, "{}", one.room_bytes());
    }

    /// Without a limit the machine's memory bounds data and clients, but the log is held and states are restored as if nothing did.
    #[test]
    fn the_machine_is_the_limit_of_last_resort() {
        let config = Config { machine_memory: 8 << 30, ..cluster("1=a:1,2=b:1,3=c:1") };
        assert!((5 << 30..6 << 30).contains(&config.room_bytes()), "{}", config.room_bytes());
        assert_eq!((config.client_bytes(), config.held_log_bytes()), (Some(512 << 20), u64::MAX));
        assert!(!config.is_memory_short(1 << 30) && config.is_memory_short(4 << 30));
    }

    fn cluster(text: &str) -> Config {
        Config { members: parse_cluster(text).expect("it parses"), ..Config::default() }
    }

    /// Each contradiction is named.
    #[test]
    fn contradictions_are_named() {
        let three = "1=a:1,2=b:1,3=c:1";
        assert_eq!(cluster(three).validate(), Ok(()));
        let refused = |config: Config, word: &str| {
            let text = config.validate().expect_err("it must be refused").to_string();
            assert!(text.contains(word), "{text}");
        };
        refused(Config { node_id: 9, ..cluster(three) }, "9");
        refused(Config { appendfsync: Fsync::No, ..cluster(three) }, "appendfsync");
        refused(Config { port: 1, ..cluster(three) }, "peer port");
        refused(Config { sentinel_port: 1, ..cluster(three) }, "peer port");
        refused(Config { sentinel_port: 6379, ..cluster(three) }, "also --port");
        assert_eq!(cluster("1=a:1").validate(), Ok(()), "it can grow");
        refused(Config { join: true, ..Config::default() }, "--join");
        refused(Config { max_request: 8 << 30, ..Config::default() }, "max-request");
        refused(cluster("1=a:1,1=b:1,3=c:1"), "twice");
        refused(cluster("1=a:1,2=a:1,3=c:1"), "address twice");
        for wrong in ["x", "1=", "0=a:1", "4294967296=a:1", "1=a", "1=:5", "1=a:x"] {
            assert!(parse_cluster(wrong).is_err(), "{wrong}");
        }
    }

    /// Where clients find a node: as it is told, or else on the host that its peers know, at its own port.
    #[test]
    fn addresses_follow() {
        assert_eq!(Config::default().announced(), "");
        let three = cluster("1=a:1,2=[::1]:1,3=c:1");
        assert_eq!(three.announced(), "a:6379");
        let two = Config { node_id: 2, ..three.clone() };
        assert_eq!(two.announced(), "[::1]:6379");
        assert_eq!(parse_address(&two.announced()), Some(("::1".to_owned(), 6379)));
        let told = Config { announce: "redis.example:7".to_owned(), ..three };
        assert_eq!((told.announced().as_str(), told.validate()), ("redis.example:7", Ok(())));
        let with = |config: &Config, name: &str, value: &str| {
            let mut config = config.clone();
            assert_eq!(config.set(name.as_bytes(), value.as_bytes()), Ok(()), "{name}");
            config
        };
        let port = with(&two, "cluster-announce-port", "8");
        assert_eq!(port.announced(), "[::1]:8", "the host is what it was");
        assert_eq!(with(&told, "replica-announce-port", "8").announced(), "redis.example:8");
        let named = with(&port, "cluster-announce-hostname", "b.example");
        assert_eq!(named.announced(), "b.example:8");
        assert_eq!(with(&named, "replica-announce-ip", "10.0.0.2").announced(), "10.0.0.2:8");
        assert_eq!(with(&Config::default(), "cluster-announce-port", "8").announced(), "");
        assert!(Config::default().set(b"cluster-announce-ip", b"a b").is_err());
        for wrong in ["a", "a:", ":1", "a:x", "a:70000", "a b:1", "a:0"] {
            let told = Config { announce: wrong.to_owned(), ..Config::default() };
            assert!(told.validate().is_err_and(|why| why.to_string().contains(wrong)), "{wrong}");
        }
    }

    /// CONFIG GET takes patterns; CONFIG SET refuses what is unknown or fixed.
    #[test]
    fn get_and_set() {
        let mut config = Config::default();
        assert!(config.matching(&Settings::default(), &[b"MAXMEMORY-P*"]).len() == 1);
        assert!(config.set(b"maxclients", b"5").is_ok() && config.maxclients == 5);
        assert!(config.set(b"unixsocket", b"s").is_err());
        assert!(config.set(b"max-request", b"1GB").is_ok(), "it is what it was");
        assert!(config.set(b"max-request", b"2gb").is_err());
        assert!(config.set(b"save", b"").is_ok(), "setting what is set changes nothing");
        assert!(config.set(b"nonsense", b"1").is_err());
        let all = config.matching(&Settings::default(), &[b"*"]);
        let names: Vec<_> = all.iter().map(|(name, _)| *name).collect();
        assert!(names.is_sorted() && names.len() > directives().count());
    }

    /// Amounts of memory in Redis's units, refused in its words.
    #[test]
    fn memory_has_units() {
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
        for (text, why) in [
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
            assert_eq!(error.text(), format!("{start}{why}").as_bytes(), "{text}");
        }
    }
}
