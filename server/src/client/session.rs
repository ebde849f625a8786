//! The session of a connection: selected database, protocol, name, authentication, open transaction
//! and watched keys.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::state::pubsub::SubscriptionCounts;

use super::login::{Login, PastLogin};
use super::sentinel_events::SentinelSubscriptions;
use super::tracking_mode::{TrackingMode, TrackingPolicy};
use super::transaction::Transaction;
use super::waiting_read::CallSettings;
use crate::resp::Protocol;

/// The size of Redis's fixed reply buffer (`obl`), and of each block in its overflow reply list
/// (`oll`, `omem`).
pub(crate) const REPLY_BLOCK_BYTES: usize = 16 << 10;

/// The consistency level of a connection's reads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Consistency {
    /// A read sees every write that any node acknowledged before the read was sent.
    #[default]
    Linearizable,
    /// A read may miss writes that this node has not applied yet. It contacts no peer, so it also
    /// works during a partition.
    Stale,
}

/// Which replies are suppressed by CLIENT REPLY.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReplyMode {
    /// All replies are sent.
    #[default]
    On,
    /// The current command is CLIENT REPLY SKIP. Its reply and the next one are suppressed.
    SkipNext,
    /// The current command follows CLIENT REPLY SKIP.
    SkipCurrent,
    /// CLIENT REPLY OFF is in effect.
    Off,
}

/// The address of one end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    /// An IP address and port.
    Tcp(SocketAddr),
    /// The path of a Unix socket.
    Unix(Rc<str>),
}

impl Address {
    /// Returns true for a loopback address or a Unix socket.
    pub fn is_local(&self) -> bool {
        self.ip().is_none_or(|ip| ip.to_canonical().is_loopback())
    }

    /// Returns the IP address. A Unix socket has none.
    pub const fn ip(&self) -> Option<IpAddr> {
        match self {
            Self::Tcp(address) => Some(address.ip()),
            Self::Unix(_) => None,
        }
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self::Tcp(address)
    }
}

/// Uses the same format as Redis.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "{path}:0"),
        }
    }
}

/// The two ends of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoints {
    /// The client's address.
    pub client: Address,
    /// The address on this node that the client connected to, if known.
    pub local: Option<Address>,
    /// Whether the client connected to the Sentinel port.
    pub is_sentinel_port: bool,
    /// Whether the connection uses TLS.
    pub is_tls: bool,
}

/// A connection's buffer sizes and idle time. Sizes are in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BufferUsage {
    /// Unprocessed input.
    pub unread: usize,
    /// Free capacity of the input buffer.
    pub unread_free: usize,
    /// Output that is ready to be sent.
    pub output: usize,
    /// Total capacity of the output buffer.
    pub output_capacity: usize,
    /// Number of replies that are waiting for earlier ones.
    pub held_replies: usize,
    /// Total size of the held replies.
    pub held: usize,
    /// Time since the connection was last active.
    pub idle: Duration,
    /// Whether the client is blocked, or delayed by `CLIENT PAUSE`.
    pub is_blocked: bool,
}

/// What one session, or all sessions of a node, add to `INFO clients`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SessionCounts {
    /// The clients with subscriptions on the Sentinel port. The state counts the other subscribers.
    pub sentinel_subscribers: usize,
    /// The clients that watch keys.
    pub watching: usize,
    pub watched_keys: usize,
}

impl SessionCounts {
    /// Returns the totals after one session has changed from `old` to `new`.
    pub(super) const fn replacing(self, old: Self, new: Self) -> Self {
        Self {
            sentinel_subscribers: self.sentinel_subscribers + new.sentinel_subscribers
                - old.sentinel_subscribers,
            watching: self.watching + new.watching - old.watching,
            watched_keys: self.watched_keys + new.watched_keys - old.watched_keys,
        }
    }
}

/// The settings and the transaction state of one connection.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools)] // the flags are independent
pub struct Session {
    /// The client ID, unique in this process.
    pub id: u64,
    /// Selected database.
    pub db: usize,
    /// The RESP version chosen with HELLO.
    pub protocol: Protocol,
    /// Set by AUTH and HELLO.
    pub(crate) login: Login,
    /// Set by CLIENT CONSISTENCY.
    pub consistency: Consistency,
    /// Set by CLIENT REPLY.
    pub reply_mode: ReplyMode,
    /// Set by CLIENT SETNAME.
    pub name: Vec<u8>,
    /// Set by CLIENT SETINFO LIB-NAME.
    pub library: Vec<u8>,
    /// Set by CLIENT SETINFO LIB-VER.
    pub library_version: Vec<u8>,
    /// The remote and local addresses.
    pub endpoints: Endpoints,
    /// When the connection was accepted, in Unix milliseconds.
    pub created_ms: u64,
    /// Name of the last command.
    pub last_command: &'static str,
    /// Subscriptions on the Sentinel port.
    pub events: SentinelSubscriptions,
    /// The queued commands and the watched keys.
    pub(crate) transaction: Transaction,
    /// The command name of the last EXEC, with the client's capitalization, for MONITOR.
    pub exec_name: [u8; 4],
    /// Set by MONITOR.
    pub is_monitor: bool,
    /// The login under which the client last ran MONITOR.
    pub(crate) monitor_login: Option<PastLogin>,
    /// Set by CLIENT NO-EVICT.
    pub no_evict: bool,
    /// Set by CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// Set by CLIENT TRACKING.
    pub tracking: Option<Box<TrackingMode>>,
    /// The login under which the client last enabled tracking. Cleared when tracking is turned off.
    pub(crate) tracking_login: Option<PastLogin>,
    /// Set by REPLCONF rdb-only: the client requests only an RDB dump, and will not try to
    /// replicate from this node.
    pub rdb_only: bool,
}

impl Session {
    /// Creates the session of a new connection.
    pub(crate) fn new(id: u64, endpoints: Endpoints, login: Login, created_ms: u64) -> Self {
        Self {
            id,
            db: 0,
            protocol: Protocol::Resp2,
            login,
            consistency: Consistency::Linearizable,
            reply_mode: ReplyMode::On,
            name: Vec::new(),
            library: Vec::new(),
            library_version: Vec::new(),
            endpoints,
            created_ms,
            last_command: "NULL",
            events: SentinelSubscriptions::default(),
            transaction: Transaction::default(),
            exec_name: *b"EXEC",
            is_monitor: false,
            monitor_login: None,
            no_evict: false,
            no_touch: false,
            tracking: None,
            tracking_login: None,
            rdb_only: false,
        }
    }

    /// Advances the CLIENT REPLY and CLIENT CACHING state at the start of a command.
    pub fn begin_command(&mut self) {
        self.reply_mode = match self.reply_mode {
            ReplyMode::SkipNext => ReplyMode::SkipCurrent,
            ReplyMode::Off => ReplyMode::Off,
            ReplyMode::On | ReplyMode::SkipCurrent => ReplyMode::On,
        };
        if let Some(mode) = self.tracking.as_mut().filter(|mode| mode.caching_flag) {
            // CLIENT CACHING applies to one command or transaction. Other CLIENT subcommands may
            // come in between.
            mode.caching_flag =
                self.transaction.is_open() || self.last_command.starts_with("CLIENT|");
        }
    }

    /// Returns true if the previous command was this one too.
    pub(crate) fn is_repeating(&self, command: &str) -> bool {
        self.last_command == command
    }

    /// Returns the settings for the current command.
    #[inline]
    pub(crate) fn call_settings(&self) -> CallSettings {
        let Self { db, consistency, no_touch, .. } = *self;
        let (protocol, is_tracked) = (self.reply_protocol(), self.tracks_reads());
        CallSettings { protocol, db, consistency, no_touch, is_tracked }
    }

    /// Returns the protocol for the current command's reply. If CLIENT REPLY suppresses the reply,
    /// returns the silent protocol. Push messages always use `protocol`.
    pub fn reply_protocol(&self) -> Protocol {
        if self.reply_mode == ReplyMode::On { self.protocol } else { Protocol::Silent }
    }

    /// Returns true if the keys that the current command reads must be tracked for client-side
    /// caching.
    pub fn tracks_reads(&self) -> bool {
        self.tracking.as_ref().is_some_and(|mode| mode.tracks_reads())
    }

    /// Handles CLIENT CACHING inside MULTI. A transaction is a single request, so if any of its
    /// reads are tracked, all are.
    pub fn queue_caching(&mut self, arg: &[u8]) {
        if let Some(mode) =
            self.tracking.as_mut().filter(|mode| mode.policy == TrackingPolicy::OptIn)
        {
            drop(mode.set_caching(arg)); // any error is reported when the command runs
        }
    }

    /// Returns the variable part of the session's memory, assuming that `more_keys` are also
    /// watched. The client and library names are counted four times, because CLIENT LIST copies
    /// them.
    pub fn memory_bytes(&self, more_keys: &[&[u8]]) -> usize {
        let names = self.name.len() + self.library.len() + self.library_version.len();
        let prefixes = self.tracking.as_ref().map_or(0, |mode| mode.prefix_bytes);
        self.transaction.memory_bytes(more_keys) + 4 * names + self.events.memory_bytes() + prefixes
    }

    pub(super) fn counts(&self) -> SessionCounts {
        let watched_keys = self.transaction.watched_count();
        let sentinel_subscribers = usize::from(!self.events.counts().is_empty());
        SessionCounts { sentinel_subscribers, watching: watched_keys.min(1), watched_keys }
    }

    /// Records the name of an EXEC exactly as the client sent it. MONITOR needs it later, once the
    /// transaction has been applied.
    pub fn record_exec_name(&mut self, argv: &[&[u8]]) {
        self.exec_name =
            argv.first().and_then(|name| name.first_chunk()).copied().unwrap_or(*b"EXEC");
    }

    /// Implements RESET, which restores the state of a new connection.
    pub(crate) fn reset(&mut self, login: Login) {
        let new = Self::new(self.id, self.endpoints.clone(), login, self.created_ms);
        let old = std::mem::replace(self, new);
        (self.library, self.library_version) = (old.library, old.library_version);
    }

    fn flags(&self, subscribed: bool, is_blocked: bool) -> String {
        let is_unix = matches!(self.endpoints.client, Address::Unix(_));
        let tracks =
            |predicate: fn(&TrackingMode) -> bool| self.tracking.as_deref().is_some_and(predicate);
        let all = [
            (is_unix, 'U'),
            (self.is_monitor, 'O'),
            (subscribed, 'P'),
            (self.transaction.is_open(), 'x'),
            (is_blocked, 'b'),
            (tracks(|_| true), 't'),
            (tracks(|mode| mode.is_redirect_broken), 'R'),
            (tracks(|mode| mode.broadcast), 'B'),
            (self.no_evict, 'e'),
            (self.no_touch, 'T'),
        ];
        let flags: String =
            all.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).collect();
        if flags.is_empty() { "N".to_owned() } else { flags }
    }

    /// Returns the connection's total memory in bytes, including its buffers.
    pub fn bytes(&self, usage: BufferUsage) -> usize {
        let buffers = usage.unread + usage.unread_free + usage.output_capacity + usage.held;
        size_of::<Self>()
            + self.transaction.queued_bytes()
            + self.transaction.watched_bytes()
            + buffers
    }

    /// Formats the connection's line for CLIENT LIST.
    pub fn client_list_line(
        &self,
        now_ms: u64,
        subscriptions: SubscriptionCounts,
        usage: BufferUsage,
    ) -> String {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let queued = self.transaction.queued_bytes();
        let overflow = usage.output.saturating_sub(REPLY_BLOCK_BYTES);
        format!(
            "id={} addr={} laddr={} fd=0 name={} age={} idle={} flags={} db={} sub={} psub={} ssub={} multi={} watch={} qbuf={} \
             qbuf-free={} argv-mem=0 multi-mem={queued} rbs={} rbp={} obl={} oll={} omem={} tot-mem={} events={} cmd={} \
             user={} redir={} resp={} lib-name={} lib-ver={}\n",
            self.id,
            self.endpoints.client,
            self.endpoints.local.as_ref().map_or_default(ToString::to_string),
            text(&self.name),
            now_ms.saturating_sub(self.created_ms) / 1000,
            usage.idle.as_secs(),
            self.flags(!subscriptions.is_empty(), usage.is_blocked),
            self.db,
            subscriptions.channels,
            subscriptions.patterns,
            subscriptions.shards,
            self.transaction.calls().map_or(-1, |calls| calls.count() as i64),
            self.transaction.watched_count(),
            usage.unread,
            usage.unread_free,
            usage.output_capacity,
            usage.output_capacity,
            usage.output - overflow,
            usage.held_replies + overflow.div_ceil(REPLY_BLOCK_BYTES),
            usage.held + overflow,
            self.bytes(usage),
            if usage.output > 0 { "rw" } else { "r" },
            self.last_command.to_ascii_lowercase(),
            text(self.login.name()),
            self.tracking.as_ref().map_or(-1, |mode| mode.redirect as i64),
            if self.protocol == Protocol::Resp3 { 3 } else { 2 },
            text(&self.library),
            text(&self.library_version),
        )
    }
}
