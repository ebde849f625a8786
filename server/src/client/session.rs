//! What a connection is: selected database, protocol, name, authentication, and an open MULTI with its watched keys.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::acl::DEFAULT;
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::Watched;
use steadfast_core::state::pubsub::Counts;

use super::login::{Credential, PastLogin};
use super::packed::PackedCommands;
use super::sentinel_events::Events;
use super::tracking_mode::{Choice, Mode};
use crate::errors;
use crate::resp::Protocol;

/// What a word takes besides its bytes.
const WORD_OVERHEAD_BYTES: usize = 24;
/// The memory of a watched key besides its bytes.
const WATCH_BYTES: usize = 96;
/// The memory that EXEC needs for each call of a transaction that has node-local commands.
const PLANNED_CALL_BYTES: usize = 32;
/// The size of Redis's fixed reply buffer (`obl`), and of each block in the list of further output (`oll`, `omem`).
pub(crate) const REPLY_BLOCK_BYTES: usize = 16 << 10;
/// Calls kept for one EXEC.
const QUEUED_CALLS_MAX: usize = 1 << 20;

/// What reads of a connection may miss.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Consistency {
    /// Nothing that was acknowledged before they were sent, on any node.
    #[default]
    Linearizable,
    /// What this node has not applied yet; it answers without asking anybody, also if it is cut off from the others.
    Stale,
}

/// What a connection is not answered (CLIENT REPLY).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Silence {
    /// Everything is answered.
    #[default]
    None,
    /// SKIP was said: neither that is answered nor the next command.
    Next,
    /// This is the next command.
    Current,
    /// OFF was said.
    Always,
}

/// Where one end of a connection is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    /// At a port of a machine.
    Net(SocketAddr),
    /// At this Unix socket.
    File(Rc<str>),
}

impl Address {
    /// Whether it is on this machine.
    pub fn is_local(&self) -> bool {
        self.ip().is_none_or(|ip| ip.to_canonical().is_loopback())
    }

    /// Its IP address, if it has one.
    pub const fn ip(&self) -> Option<IpAddr> {
        match self {
            Self::Net(address) => Some(address.ip()),
            Self::File(_) => None,
        }
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self::Net(address)
    }
}

/// As Redis writes it.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Net(address) => address.fmt(f),
            Self::File(path) => write!(f, "{path}:0"),
        }
    }
}

/// Where a connection goes from and to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ends {
    /// Where the client is.
    pub client: Address,
    /// Where it has reached this node, if the network can tell.
    pub own: Option<Address>,
    /// Whether that is the port of the sentinel.
    pub at_sentinel: bool,
    /// Whether it speaks TLS.
    pub speaks_tls: bool,
}

/// What a connection keeps in memory here, in bytes where nothing else is said, and since when it does nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Input that has not been run.
    pub unread: usize,
    /// Room behind it.
    pub unread_free: usize,
    /// Output that may leave.
    pub output: usize,
    /// Room that the output has in all.
    pub output_room: usize,
    /// Number of replies that wait for earlier ones.
    pub held_replies: usize,
    /// Their size.
    pub held: usize,
    /// How long it has neither said nor been told anything.
    pub idle: Duration,
    /// Whether its command is blocked, or held back by `CLIENT PAUSE`.
    pub is_blocked: bool,
}

/// What all connections of a node come to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Connections {
    /// Those with subscriptions.
    pub subscribers: usize,
    /// Those that watch keys, and how many keys.
    pub watching: usize,
    /// Keys that they watch.
    pub watched_keys: usize,
    /// The most input that one has, in bytes.
    pub input_max: usize,
    /// The most output.
    pub output_max: usize,
    /// What they take in memory.
    pub bytes: usize,
}

impl Connections {
    /// One more.
    pub(crate) fn add(&mut self, session: &Session, subscriptions: Counts, usage: Usage) {
        self.subscribers += usize::from(!subscriptions.is_empty());
        self.watching += usize::from(!session.watched.is_empty());
        self.watched_keys += session.watched.len();
        self.input_max = self.input_max.max(usage.unread);
        self.output_max = self.output_max.max(usage.output + usage.held);
        self.bytes += session.bytes(usage);
    }
}

/// The settings and the transaction state of one connection.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools)] // each is a fact of its own
pub struct Session {
    /// Unique in this process.
    pub id: u64,
    /// Selected database.
    pub db: usize,
    /// Protocol.
    pub protocol: Protocol,
    /// Whether commands may run.
    pub authenticated: bool,
    /// Its ACL user; none for `default`.
    pub user: Option<Rc<[u8]>>,
    /// How it logged in.
    pub(crate) credential: Credential,
    /// CLIENT CONSISTENCY.
    pub consistency: Consistency,
    /// CLIENT REPLY.
    pub silence: Silence,
    /// CLIENT SETNAME.
    pub name: Vec<u8>,
    /// CLIENT SETINFO LIB-NAME.
    pub library: Vec<u8>,
    /// CLIENT SETINFO LIB-VER.
    pub library_version: Vec<u8>,
    /// Where the client is, and where it has reached this node.
    pub ends: Ends,
    /// Wall clock at the start.
    pub created_ms: u64,
    /// Name of the last command.
    pub last_command: &'static str,
    /// What it listens to at the sentinel's port.
    pub events: Events,
    /// An open transaction.
    pub multi: Option<Multi>,
    /// How the client spelled its last EXEC, for MONITOR.
    pub exec_name: [u8; 4],
    /// Preconditions of the next EXEC.
    pub watched: WatchedKeys,

    /// A WATCH could not be carried out: the next EXEC refuses.
    pub watch_refused: bool,
    /// MONITOR.
    pub monitors: bool,
    /// The login under which it last ran MONITOR.
    pub(crate) monitor_login: Option<PastLogin>,
    /// CLIENT NO-EVICT.
    pub no_evict: bool,
    /// CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// CLIENT TRACKING.
    pub tracking: Option<Box<Mode>>,
    /// The login under which it last switched tracking on, while that is on.
    pub(crate) tracking_login: Option<PastLogin>,
    /// REPLCONF rdb-only: it wants a dump of the state, and does not take this node for one that it could follow.
    pub takes_dump: bool,
}

/// The keys that a connection watches.
#[derive(Debug, Default)]
pub struct WatchedKeys {
    /// By database and key: whether the key existed, and the revision at which it was watched.
    keys: BTreeMap<(u16, Vec<u8>), (bool, u64)>,
    bytes: usize,
}

impl WatchedKeys {
    /// Adds a key unless it is watched already.
    fn insert(&mut self, Watched { db, present, revision, key }: Watched) {
        let bytes = key.len() + WORD_OVERHEAD_BYTES;
        self.keys.entry((db, key)).or_insert_with(|| {
            self.bytes += bytes;
            (present, revision)
        });
    }

    fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether no key is watched.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Removes all keys and returns them as the preconditions of an EXEC.
    pub fn take(&mut self) -> Vec<Watched> {
        let keys = std::mem::take(self).keys.into_iter();
        keys.map(|((db, key), (present, revision))| Watched { db, present, revision, key })
            .collect()
    }
}

/// An open transaction.
#[derive(Debug, Default)]
pub struct Multi {
    /// What was queued.
    pub calls: PackedCommands,
    /// The memory that EXEC needs to run the node-local commands among them; 0 if there are none.
    pub local_bytes: usize,
    /// Bytes of its words.
    pub bytes: usize,
    /// Whether something could not be queued: EXEC will refuse.
    pub failed: bool,
}

impl Session {
    /// A new connection.
    pub fn new(id: u64, ends: Ends, authenticated: bool, created_ms: u64) -> Self {
        Self {
            id,
            db: 0,
            protocol: Protocol::Resp2,
            authenticated,
            user: None,
            credential: Credential::default(),
            consistency: Consistency::Linearizable,
            silence: Silence::None,
            name: Vec::new(),
            library: Vec::new(),
            library_version: Vec::new(),
            ends,
            created_ms,
            last_command: "NULL",
            events: Events::default(),
            multi: None,
            exec_name: *b"EXEC",
            watched: WatchedKeys::default(),

            watch_refused: false,
            monitors: false,
            monitor_login: None,
            no_evict: false,
            no_touch: false,
            tracking: None,
            tracking_login: None,
            takes_dump: false,
        }
    }

    /// A further command has come.
    pub fn begin_command(&mut self) {
        self.silence = match self.silence {
            Silence::Next => Silence::Current,
            Silence::Always => Silence::Always,
            Silence::None | Silence::Current => Silence::None,
        };
        if let Some(mode) = self.tracking.as_mut().filter(|mode| mode.said_caching) {
            // It holds for one command, or transaction. Others that are about clients may come between.
            mode.said_caching = self.multi.is_some() || self.last_command.starts_with("CLIENT|");
        }
    }

    /// The protocol in which this command is answered. What it is told without asking is in its own.
    pub fn answers_in(&self) -> Protocol {
        if self.silence == Silence::None { self.protocol } else { Protocol::Silent }
    }

    /// Whether it may keep copies of what this command reads, and is to be told when they are old.
    pub fn remembers_reads(&self) -> bool {
        self.tracking.as_ref().is_some_and(|mode| mode.remembers_reads())
    }

    /// CLIENT CACHING is queued for an EXEC, which is one request: if it is to remember some of what it reads, it remembers all.
    pub fn queue_caching(&mut self, word: &[u8]) {
        if let Some(mode) = self.tracking.as_mut().filter(|mode| mode.choice == Choice::OptIn) {
            drop(mode.say_caching(word)); // what is wrong with it is answered when it runs
        }
    }

    /// WATCH: a key that is watched already keeps its first precondition.
    pub fn watch(&mut self, tokens: Vec<Watched>) {
        tokens.into_iter().for_each(|token| self.watched.insert(token));
    }

    /// What EXEC will carry of them.
    pub const fn watched_bytes(&self) -> usize {
        self.watched.bytes
    }

    /// UNWATCH. Returns the preconditions that were removed.
    pub fn unwatch(&mut self) -> Vec<Watched> {
        self.watch_refused = false;
        self.watched.take()
    }

    /// The memory of the session that grows with its commands, if `more_keys` were watched as well. A transaction counts twice, because
    /// EXEC copies it. Names count four times, because CLIENT LIST copies them.
    pub fn memory_bytes(&self, more_keys: &[&[u8]]) -> usize {
        let more: usize = more_keys.iter().map(|key| key.len() + WORD_OVERHEAD_BYTES).sum();
        let watched =
            2 * (self.watched.bytes + more) + WATCH_BYTES * (self.watched.len() + more_keys.len());
        let multi = self.multi.as_ref().map_or(0, |multi| {
            let planned = if multi.local_bytes > 0 { multi.calls.count() } else { 0 };
            2 * multi.calls.bytes() + multi.local_bytes + planned * PLANNED_CALL_BYTES
        });
        let names = self.name.len() + self.library.len() + self.library_version.len();
        let prefixes = self.tracking.as_ref().map_or(0, |mode| mode.prefix_bytes);
        watched + multi + 4 * names + self.events.memory_bytes() + prefixes
    }

    /// MULTI.
    pub fn begin_multi(&mut self) -> Reply<'static> {
        if self.multi.is_some() {
            return Reply::Error(errors::NESTED_MULTI);
        }
        self.multi = Some(Multi::default());
        Reply::Ok
    }

    /// Remembers the spelling of an EXEC, which MONITOR shows only after the transaction has been applied.
    pub fn note_exec(&mut self, argv: &[&[u8]]) {
        self.exec_name =
            argv.first().and_then(|name| name.first_chunk()).copied().unwrap_or(*b"EXEC");
    }

    /// DISCARD.
    pub fn discard(&mut self) -> Reply<'static> {
        if self.multi.take().is_none() {
            return Reply::Error(errors::DISCARD_WITHOUT_MULTI);
        }
        if !is_planted(Canary::DiscardKeepsWatches) {
            self.unwatch();
        }
        Reply::Ok
    }

    /// Keeps a command for EXEC. The whole transaction becomes one request, of `bytes_max` at the most. `local_bytes` is the memory that
    /// EXEC needs to run the command on this node, and `fits` says whether the session may grow to a given size.
    pub fn queue(
        &mut self,
        argv: &[&[u8]],
        local_bytes: usize,
        bytes_max: usize,
        fits: impl FnOnce(usize) -> bool,
    ) -> Reply<'static> {
        let memory = self.memory_bytes(&[]) + 2 * PackedCommands::bytes_of(argv) + local_bytes;
        let Some(multi) = &mut self.multi else {
            return Reply::Error(errors::EXEC_WITHOUT_MULTI);
        };
        multi.bytes += argv.iter().map(|word| word.len() + WORD_OVERHEAD_BYTES).sum::<usize>();
        let refusal = if multi.calls.count() >= QUEUED_CALLS_MAX
            || multi.bytes + self.watched.bytes > bytes_max
        {
            errors::TRANSACTION_TOO_LARGE
        } else if fits(memory) {
            multi.calls.push(argv);
            multi.local_bytes += local_bytes;
            return Reply::status("QUEUED");
        } else {
            errors::NO_MEMORY_FOR_REQUEST
        };
        // EXEC will refuse, so the calls are not needed any more.
        *multi = Multi { bytes: multi.bytes, failed: true, ..Multi::default() };
        Reply::Error(refusal)
    }

    /// EXEC will refuse.
    pub fn fail_multi(&mut self) {
        if let Some(multi) = &mut self.multi {
            multi.failed = true;
        }
    }

    /// RESET: as if newly connected.
    pub fn reset(&mut self, authenticated: bool, now: UnixMillis) {
        let new = Self::new(self.id, self.ends.clone(), authenticated, self.created_ms);
        let old = std::mem::replace(self, new);
        (self.library, self.library_version) = (old.library, old.library_version);
        self.credential = Credential::anonymous(now);
    }

    fn flags(&self, subscribed: bool, is_blocked: bool) -> String {
        let by_file = matches!(self.ends.client, Address::File(_));
        let tracks = |what: fn(&Mode) -> bool| self.tracking.as_deref().is_some_and(what);
        let all = [
            (by_file, 'U'),
            (self.monitors, 'O'),
            (subscribed, 'P'),
            (self.multi.is_some(), 'x'),
            (is_blocked, 'b'),
            (tracks(|_| true), 't'),
            (tracks(|mode| mode.is_broken), 'R'),
            (tracks(|mode| mode.broadcast), 'B'),
            (self.no_evict, 'e'),
            (self.no_touch, 'T'),
        ];
        let flags: String =
            all.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).collect();
        if flags.is_empty() { "N".to_owned() } else { flags }
    }

    /// What it has queued for an EXEC.
    pub fn queued_bytes(&self) -> usize {
        self.multi.as_ref().map_or(0, |multi| multi.bytes)
    }

    /// What it takes in memory.
    pub fn bytes(&self, usage: Usage) -> usize {
        let buffers = usage.unread + usage.unread_free + usage.output_room + usage.held;
        size_of::<Self>() + self.queued_bytes() + self.watched_bytes() + buffers
    }

    /// One line of CLIENT LIST; `subscriptions` is what the state says that it is subscribed to.
    pub fn line(&self, now_ms: u64, subscriptions: Counts, usage: Usage) -> String {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let queued = self.queued_bytes();
        let overflow = usage.output.saturating_sub(REPLY_BLOCK_BYTES);
        format!(
            "id={} addr={} laddr={} fd=0 name={} age={} idle={} flags={} db={} sub={} psub={} ssub={} multi={} watch={} qbuf={} \
             qbuf-free={} argv-mem=0 multi-mem={queued} rbs={} rbp={} obl={} oll={} omem={} tot-mem={} events={} cmd={} \
             user={} redir={} resp={} lib-name={} lib-ver={}\n",
            self.id,
            self.ends.client,
            self.ends.own.as_ref().map(ToString::to_string).unwrap_or_default(),
            text(&self.name),
            now_ms.saturating_sub(self.created_ms) / 1000,
            usage.idle.as_secs(),
            self.flags(!subscriptions.is_empty(), usage.is_blocked),
            self.db,
            subscriptions.channels,
            subscriptions.patterns,
            subscriptions.shards,
            self.multi.as_ref().map_or(-1, |multi| multi.calls.count() as i64),
            self.watched.len(),
            usage.unread,
            usage.unread_free,
            usage.output_room,
            usage.output_room,
            usage.output - overflow,
            usage.held_replies + overflow.div_ceil(REPLY_BLOCK_BYTES),
            usage.held + overflow,
            self.bytes(usage),
            if usage.output > 0 { "rw" } else { "r" },
            self.last_command.to_ascii_lowercase(),
            text(self.user.as_deref().unwrap_or(DEFAULT)),
            self.tracking.as_ref().map_or(-1, |mode| mode.redirect as i64),
            if self.protocol == Protocol::Resp3 { 3 } else { 2 },
            text(&self.library),
            text(&self.library_version),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A key that is watched again keeps its first precondition, in its own database.
    #[test]
    fn keys_are_watched_once() {
        let client = SocketAddr::from(([127, 0, 0, 1], 1)).into();
        let ends = Ends { client, own: None, at_sentinel: false, speaks_tls: false };
        let mut session = Session::new(1, ends, true, 0);
        let token = |db, revision| Watched { db, present: true, revision, key: b"k".to_vec() };
        session.watch(vec![token(0, 1), token(1, 2)]);
        session.watch(vec![token(0, 3), token(1, 4)]);
        assert_eq!(session.watched_bytes(), 2 * (token(0, 1).key.len() + WORD_OVERHEAD_BYTES));
        assert_eq!(session.watched.take(), [token(0, 1), token(1, 2)]);
        session.watch(vec![token(0, 5)]);
        session.watch_refused = true;
        session.unwatch();
        assert!(session.watched.is_empty() && !session.watch_refused);
    }
}
