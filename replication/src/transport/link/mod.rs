//! The links themselves: a task for each peer that is dialled, one for each stream that was accepted.

mod admission;
mod snapshot;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadHalf};
use tokio::sync::{Notify, mpsc};
use tokio::task::{JoinHandle, JoinSet, spawn_local};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

pub use admission::Admission;

use snapshot::{Arriving, Failing, Transfers};

use super::frame::{self, FRAME_BYTES_MAX, GREETING_BYTES_MAX, Incoming, invalid, within};
use super::handshake::{HandshakeError, Held, Hello, Identity, Purpose, Welcome};
use super::queue::{Monotonic, Queue, Waiting};
use crate::membership::bootstrap::{Claim, Heard};
use crate::membership::{Member, Roster};
use crate::ports::{Clock, Net};
use crate::secret::ClusterSecret;
use crate::storage::Arrival;
use crate::types::SnapshotMeta;
use crate::wire::{PeerFrame, RaftMessage};

/// Written at once, if that much waits. No message of raft waits longer than such a write and one frame take.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// Streams that are served at once: a few for each member; beyond them somebody is only knocking.
const STREAMS_MAX: usize = 256;
const STREAM_BUFFER_BYTES: usize = 64 << 10;
/// Different refusals that are remembered as logged.
const TOLD_MAX: usize = 64;
const CONNECT_PATIENCE: Duration = Duration::from_secs(1);
/// For a whole greeting: a stranger who sends it byte by byte is not waited for.
const GREETING_PATIENCE: Duration = Duration::from_secs(2);
/// How often an idle link says that it is alive, and how long it may be silent.
const PING_EVERY: Duration = Duration::from_millis(300);
const SILENCE_MAX: Duration = Duration::from_millis(1500);
const RECONNECT_FIRST: Duration = Duration::from_millis(50);
const RECONNECT_MAX: Duration = Duration::from_millis(800);

/// What happens on the links.
#[derive(Debug)]
pub enum PeerEvent {
    /// A peer said who it is.
    Greeted {
        /// Who.
        peer: u64,
        /// Its incarnation.
        incarnation: u64,
        /// The highest semantics level that its release knows.
        level: u32,
    },
    /// What it said.
    Heard {
        /// The peer.
        peer: u64,
        /// Forming or formed.
        heard: Heard,
    },
    /// A peer has not proven the cluster secret, or has another `--cluster` list.
    Claimed {
        /// The id that it gave.
        peer: u64,
        /// What it says about itself.
        claim: Claim,
        /// Whether it answered at that node's address. Otherwise it called from an unknown one.
        was_dialled: bool,
    },
    /// A peer that forms the cluster with this node has sent the generated secret, and has shown its hash at its listed address.
    SecretReceived(ClusterSecret),
    /// A frame.
    Frame {
        /// The peer.
        from: u64,
        /// What it says.
        frame: PeerFrame,
    },
    /// The link to a peer is up.
    Up {
        /// The peer.
        peer: u64,
    },
    /// The link to a peer is down.
    Down {
        /// The peer.
        peer: u64,
    },
    /// A snapshot begins to come: the log has to take its state.
    SnapshotComes(Arrival),
    /// It is whole, and on the disk.
    SnapshotReceived {
        /// The raft message that announces it.
        message: RaftMessage,
        /// What it is.
        meta: SnapshotMeta,
        /// The number under which the log has its state.
        received: u64,
    },
    /// A snapshot was sent to a peer, or not.
    SnapshotSent {
        /// The peer.
        to: u64,
        /// Whether the peer has it whole.
        arrived: bool,
    },
}

/// What the tasks of one node share.
struct Shared<N: Net> {
    net: N,
    identity: RefCell<Identity>,
    admission: Admission,
    /// Rung when a peer has dialled us: it is there, so a link to it need not wait any longer before it tries again.
    back: RefCell<BTreeMap<u64, Rc<Notify>>>,
    /// The disk of each peer, and the highest incarnation heard of it.
    incarnations: RefCell<BTreeMap<u64, (u128, u64)>>,
    /// The newest stream of messages of each peer. What an older one still holds comes too late.
    newest: RefCell<BTreeMap<u64, u64>>,
    /// What has come of a snapshot.
    arriving: RefCell<Arriving>,
    /// Peers that lack a snapshot which did not reach them.
    failing: RefCell<BTreeMap<u64, Failing>>,
    events: mpsc::Sender<PeerEvent>,
    /// Refusals that were logged already.
    told: RefCell<BTreeSet<String>>,
    monotonic: Monotonic,
}

/// The link to one peer, for as long as it is to be dialled.
struct Peer {
    queue: Queue,
    dialling: JoinHandle<()>,
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.dialling.abort();
    }
}

/// All links of one node.
pub struct Links<N: Net> {
    shared: Rc<Shared<N>>,
    peers: BTreeMap<u64, Peer>,
    accepting: Option<JoinHandle<()>>,
    /// Snapshots under way to peers.
    transfers: RefCell<Transfers>,
}

impl<N: Net> Links<N> {
    /// Begins to accept on `listener`. Must be called inside a `LocalSet`. `clock` is the one that log time runs by.
    pub fn start(
        net: N,
        clock: impl Clock,
        identity: Identity,
        admission: Admission,
        listener: Option<N::Listener>,
        events: mpsc::Sender<PeerEvent>,
    ) -> Self {
        let shared = Rc::new(Shared {
            net,
            identity: RefCell::new(identity),
            admission,
            back: RefCell::default(),
            incarnations: RefCell::default(),
            newest: RefCell::default(),
            arriving: RefCell::default(),
            failing: RefCell::default(),
            events,
            told: RefCell::default(),
            monotonic: Rc::new(move || clock.monotonic()),
        });
        let accepting = listener.map(|listener| spawn_local(accept(Rc::clone(&shared), listener)));
        Self { shared, peers: BTreeMap::new(), accepting, transfers: RefCell::default() }
    }

    /// Dials these from now on, and nobody else.
    pub fn dial(&mut self, peers: Vec<Member>) {
        self.peers.retain(|_, peer| peers.contains(&peer.queue.peer));
        for peer in peers {
            let shared = &self.shared;
            self.peers.entry(peer.id).or_insert_with(|| {
                let (queue, waiting) = Queue::of(peer.clone(), Rc::clone(&shared.monotonic));
                Peer { queue, dialling: spawn_local(dial(Rc::clone(shared), peer, waiting)) }
            });
        }
    }

    /// Who this node is, and who the others are.
    pub fn set_identity(&self, identity: Identity) {
        *self.shared.identity.borrow_mut() = identity;
    }

    /// The log has made other members, and knows it for ever.
    pub fn set_roster(&self, roster: Roster, voters: Vec<u64>) {
        let mut identity = self.shared.identity.borrow_mut();
        (identity.roster, identity.voters) = (roster, voters);
    }

    /// The log has come to this semantics level.
    pub fn set_level(&self, reached: u32) {
        self.shared.identity.borrow_mut().level_reached = reached;
    }

    /// The log says that these nodes have been at these incarnations: lower ones are refused from now on.
    pub fn learn(&self, incarnations: impl Iterator<Item = (u64, u64)>) {
        let identity = self.shared.identity.borrow();
        let mut known = self.shared.incarnations.borrow_mut();
        for (node, incarnation) in incarnations {
            let Some(storage) = identity.storage_of(node) else { continue };
            let heard = known.get(&node).filter(|(of, _)| *of == storage);
            if heard.is_none_or(|(_, heard)| incarnation > *heard) {
                known.insert(node, (storage, incarnation));
            }
        }
    }

    /// Puts a frame into a peer's queue; it may be dropped.
    pub fn send(&self, to: u64, frame: &PeerFrame) {
        if let Some(peer) = self.peers.get(&to) {
            peer.queue.push(frame);
        }
    }

    /// Whether frames other than Raft messages are waiting in a peer's queue.
    pub fn has_queued_ops(&self, to: u64) -> bool {
        self.peers.get(&to).is_some_and(|peer| peer.queue.has_ops())
    }

    /// Puts a frame into every peer's queue.
    pub fn send_all(&self, frame: &PeerFrame) {
        self.peers.values().for_each(|peer| peer.queue.push(frame));
    }
}

impl<N: Net> Drop for Links<N> {
    fn drop(&mut self) {
        self.accepting.iter().for_each(JoinHandle::abort);
    }
}

/// Accepts streams of peers. They end with this task.
async fn accept<N: Net>(shared: Rc<Shared<N>>, mut listener: N::Listener) {
    let mut streams = JoinSet::new();
    loop {
        let accepted = shared.net.accept(&mut listener).await;
        while streams.try_join_next().is_some() {}
        match accepted {
            Ok(_) if streams.len() >= STREAMS_MAX => {}
            Ok((stream, address)) => {
                let shared = Rc::clone(&shared);
                streams.spawn_local(async move {
                    if let Err(error) = receive(&shared, stream).await {
                        tracing::debug!("the stream of a peer at {address} ended: {error}");
                        if error.kind() == io::ErrorKind::PermissionDenied {
                            shared.log_stranger(address, &error);
                        }
                    }
                });
            }
            Err(error) => {
                tracing::warn!("cannot accept a peer: {error}; trying again");
                sleep(RECONNECT_MAX).await;
            }
        }
    }
}

/// Serves one accepted stream to its end.
async fn receive<N: Net>(shared: &Shared<N>, stream: N::Stream) -> io::Result<()> {
    let mut stream = BufReader::with_capacity(STREAM_BUFFER_BYTES, stream);
    shared.authenticate_dialer(&mut stream).await?;
    let hello = Hello::from_bytes(read_greeting(&mut stream).await?);
    let hello = hello.ok_or_else(|| invalid("no hello"))?;
    let peer = hello.from;
    let verdict = shared.judge(&hello);
    let own_formed = shared.identity.borrow().record.is_some();
    let refusal = verdict.as_ref().err().map_or_else(String::new, ToString::to_string);
    let mut welcome = shared.identity.borrow().welcome(&hello, refusal);
    if let Some(own) = &mut welcome.hello {
        own.initial_list = shared.initial_list();
    }
    let formed = own_formed && matches!(verdict, Ok(Heard::Formed { .. }));
    if formed && hello.purpose == 1 {
        welcome.held = shared.arriving.borrow().held();
    }
    frame::write(&mut stream, &welcome.to_bytes(), CONNECT_PATIENCE).await?;
    let Ok(heard) = verdict else {
        if shared.identity.borrow().is_claimed(&hello) {
            shared.tell(PeerEvent::Heard { peer, heard: Heard::Elsewhere }).await?;
        }
        return Ok(());
    };
    shared.tell_greeting(&hello).await?;
    shared.report_hello(&hello, heard, false).await?;
    if !formed {
        return Ok(()); // nothing but greetings before both belong to one cluster
    }
    if hello.purpose == 1 {
        let received = shared.receive_snapshot(peer, stream).await;
        return received.inspect_err(|_| coverage::reached(Mark::InstallCutShort));
    }
    let number = shared.begin_stream(peer);
    shared.back(peer).notify_waiters();
    let mut answered = Instant::now();
    let mut incoming = Incoming::default();
    loop {
        let body = incoming.step(&mut stream, FRAME_BYTES_MAX, SILENCE_MAX).await?;
        if shared.newest.borrow().get(&peer) != Some(&number) {
            coverage::reached(Mark::StreamReplaced);
            return Err(invalid("a newer stream of the same peer took its place"));
        }
        if !shared.is_member(&hello) {
            return Err(invalid("the peer is no member any more"));
        }
        if shared.highest(peer, &hello) > hello.incarnation {
            coverage::reached(Mark::LaterStartKnown);
            return Err(invalid("the log knows a later start of this peer"));
        }
        // Signs of life go back while messages come, too, also in the middle of a large one: a ping may stand in line behind
        // megabytes of them, and on a slow link one value alone may take longer than a silence is borne.
        let is_ping = body.as_ref().is_some_and(Bytes::is_empty);
        if is_ping || answered.elapsed() >= PING_EVERY {
            answered = Instant::now();
            frame::write(&mut stream, &shared.clock_reading(), SILENCE_MAX).await?;
        }
        let Some(body) = body.filter(|_| !is_ping) else { continue };
        let frame = PeerFrame::decode(body).map_err(|_| invalid("a frame that is no message"))?;
        if frame.raft.as_ref().is_some_and(|raft| raft.from != peer) {
            return Err(invalid("a message in another node's name"));
        }
        shared.tell(PeerEvent::Frame { from: peer, frame }).await?;
    }
}

/// Reads a hello or a welcome.
async fn read_greeting<S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<Bytes> {
    within(GREETING_PATIENCE, frame::read(stream, GREETING_BYTES_MAX, CONNECT_PATIENCE)).await
}

/// Keeps the link to one peer up, until the driver is gone.
async fn dial<N: Net>(shared: Rc<Shared<N>>, peer: Member, mut waiting: Waiting) {
    let mut pause = RECONNECT_FIRST;
    loop {
        match greet(&shared, &peer, Purpose::Messages).await {
            Ok(Greeted { stream, formed: true, .. }) => {
                pause = RECONNECT_FIRST;
                if shared.tell(PeerEvent::Up { peer: peer.id }).await.is_err() {
                    return;
                }
                let error = talk(stream, &mut waiting).await;
                tracing::debug!("the link to node {} ended: {error}", peer.id);
                if shared.tell(PeerEvent::Down { peer: peer.id }).await.is_err() {
                    return;
                }
            }
            Ok(_) => pause = RECONNECT_FIRST * 4,
            Err(error) => {
                tracing::debug!("node {} can't be reached: {error}", peer.id);
                if error.kind() == io::ErrorKind::PermissionDenied {
                    shared.log_refusal(peer.id, &error.to_string()); // the network trusts no such peer
                }
            }
        }
        while waiting.try_next().is_some() {} // what waited is stale; raft and the outbox send anew
        let _ = timeout(pause, shared.back(peer.id).notified()).await; // either way it is time to try again
        pause = (pause * 2).min(RECONNECT_MAX);
    }
}

/// A stream that the peer has welcomed.
struct Greeted<S> {
    stream: S,
    /// Whether both sides belong to one cluster.
    formed: bool,
    /// What the peer holds of a snapshot.
    held: Option<Held>,
}

/// Connects and greets.
async fn greet<N: Net>(
    shared: &Shared<N>,
    peer: &Member,
    purpose: Purpose,
) -> io::Result<Greeted<N::Stream>> {
    let mut stream = within(CONNECT_PATIENCE, shared.net.connect(&peer.host, peer.port)).await?;
    shared.authenticate_listener(&mut stream, peer).await?;
    let hello = shared.identity.borrow().hello(peer.id, purpose);
    let hello = Hello { initial_list: shared.initial_list(), ..hello };
    frame::write(&mut stream, &hello.to_bytes(), CONNECT_PATIENCE).await?;
    let welcome = Welcome::from_bytes(read_greeting(&mut stream).await?);
    let welcome = welcome.ok_or_else(|| invalid("no welcome"))?;
    let excluded = welcome.excluded(shared.identity.borrow().record.as_ref());
    let theirs = welcome.hello.ok_or_else(|| invalid("a welcome from nobody"))?;
    if !welcome.refusal.is_empty() {
        shared.log_refusal(peer.id, &welcome.refusal);
    }
    if theirs.from != peer.id {
        return Err(invalid("another node answers there"));
    }
    if let Some(heard) = excluded {
        shared.tell(PeerEvent::Heard { peer: peer.id, heard }).await?;
        return Err(invalid("the peer's cluster shuts this node out"));
    }
    if !welcome.refusal.is_empty() {
        return Err(invalid("the peer refuses the link"));
    }
    let heard = shared.judge(&theirs).map_err(|error| {
        shared.log_refusal(peer.id, &error.to_string());
        invalid("the peer is not ours")
    })?;
    shared.tell_greeting(&theirs).await?;
    let own_formed = !hello.record.is_empty();
    let formed = matches!(heard, Heard::Formed { .. }) && own_formed;
    shared.report_hello(&theirs, heard, true).await?;
    Ok(Greeted { stream, formed, held: welcome.held })
}

/// Sends frames until the link fails; answers why it ended.
async fn talk<S: AsyncRead + AsyncWrite + Unpin + 'static>(
    stream: S,
    waiting: &mut Waiting,
) -> io::Error {
    let (reader, mut writer) = tokio::io::split(stream);
    waiting.echo_us.set(0);
    let mut listener = spawn_local(listen(reader, Rc::clone(&waiting.echo_us)));
    let mut beat = interval(PING_EVERY);
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut out = Vec::new();
    let error = loop {
        out.clear();
        tokio::select! {
            biased; // the ping first: it comes seldom, and must come under a constant stream of messages, too
            _ = beat.tick() => frame::encode(&mut out, &[]),
            // The other end is gone or silent: what is written from here on would be lost without a word.
            _ = &mut listener => break io::ErrorKind::UnexpectedEof.into(),
            first = waiting.next() => {
                let Some(first) = first else { break io::ErrorKind::BrokenPipe.into() };
                frame::encode(&mut out, &first);
                while out.len() < BATCH_BYTES_MAX
                    && let Some(next) = waiting.try_next()
                {
                    frame::encode(&mut out, &next);
                }
            }
        }
        let written = tokio::select! {
            biased; // what is written to the end was written
            written = frame::write_encoded(&mut writer, &out, SILENCE_MAX) => written,
            // Bytes that the system takes say nothing of the other end: only what comes from there is a sign of life.
            _ = &mut listener => Err(io::ErrorKind::UnexpectedEof.into()),
        };
        if let Err(error) = written {
            break error;
        }
    };
    listener.abort();
    error
}

/// Listens to signs of life, and notes the clock that they tell; ends when the other end is gone or silent for too long.
async fn listen<S: AsyncRead + AsyncWrite>(mut reader: ReadHalf<S>, echo_us: Rc<Cell<u64>>) {
    let mut incoming = Incoming::default();
    while let Ok(sign) = incoming.step(&mut reader, FRAME_BYTES_MAX, SILENCE_MAX).await {
        if let Some(reading) = sign.and_then(|sign| sign[..].try_into().ok()) {
            echo_us.set(u64::from_le_bytes(reading));
        }
    }
}

impl<N: Net> Shared<N> {
    /// An error means that the driver is gone: then every stream ends.
    async fn tell(&self, event: PeerEvent) -> io::Result<()> {
        self.events.send(event).await.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    /// What a sign of life says: the own clock, in microseconds.
    fn clock_reading(&self) -> [u8; 8] {
        let micros = u64::try_from((self.monotonic)().as_micros()).unwrap_or(0);
        micros.to_le_bytes()
    }

    /// What is rung when a peer has dialled.
    fn back(&self, peer: u64) -> Rc<Notify> {
        Rc::clone(self.back.borrow_mut().entry(peer).or_default())
    }

    /// Whether a peer that has said hello is a member still.
    fn is_member(&self, hello: &Hello) -> bool {
        let known = self.identity.borrow().storage_of(hello.from);
        known == hello.storage() || is_planted(Canary::WipedNodeTaken)
    }

    /// Names a new stream of a peer; older ones end.
    fn begin_stream(&self, peer: u64) -> u64 {
        let mut newest = self.newest.borrow_mut();
        let number = newest.entry(peer).or_default();
        *number += 1;
        *number
    }

    /// Checks a peer's words and remembers its incarnation.
    fn judge(&self, hello: &Hello) -> Result<Heard, HandshakeError> {
        let heard = self.check(hello);
        match &heard {
            Err(error) => {
                coverage::reached(Mark::LinkRefused);
                self.log_refusal(hello.from, &error.to_string());
            }
            // It is heard out all the same: the answer tells it what is wrong.
            Ok(Heard::Forming(storage)) if self.joined_with_another(hello.from, *storage) => {
                let text = "it has an empty or replaced disk and may not vote under its old id";
                self.log_refusal(hello.from, text);
            }
            Ok(_) => {}
        }
        heard
    }

    fn check(&self, hello: &Hello) -> Result<Heard, HandshakeError> {
        let peer = hello.from;
        let highest = self.highest(peer, hello);
        let heard = self.identity.borrow().check(hello, highest)?;
        let storage = hello.storage().ok_or(HandshakeError::NoStorageId)?;
        let mut identity = self.identity.borrow_mut();
        let is_formed = identity.record.is_some();
        let (has_list, is_listed) =
            (self.admission.forms_with_others(), self.admission.lists(peer));
        // A forming peer is answered, so that both nodes can show both lists.
        if !is_formed && has_list && !is_listed && matches!(heard, Heard::Formed { .. }) {
            return Err(HandshakeError::NotListed(peer));
        }
        if let Heard::Formed { roster, .. } = &heard
            && is_formed
            && identity.is_news(roster)
        {
            coverage::reached(Mark::RosterHeard);
            identity.heard = roster.clone();
        }
        let is_known = is_formed && identity.storage_of(peer) == Some(storage);
        drop(identity);
        // Start numbers count per disk: one that never joined says nothing about the one that did.
        if is_known || !is_formed && has_list && is_listed {
            self.incarnations.borrow_mut().insert(peer, (storage, hello.incarnation));
        }
        Ok(heard)
    }

    /// The highest incarnation known of a peer with that disk.
    fn highest(&self, peer: u64, hello: &Hello) -> u64 {
        let known = self.incarnations.borrow().get(&peer).copied();
        known.filter(|(of, _)| Some(*of) == hello.storage()).map_or(0, |(_, highest)| highest)
    }

    /// Says what a peer's greeting tells of its release and its start. Whoever has an empty disk and a member's id does not speak for that.
    async fn tell_greeting(&self, hello: &Hello) -> io::Result<()> {
        if hello.storage().is_some_and(|storage| self.joined_with_another(hello.from, storage)) {
            return Ok(());
        }
        let (peer, incarnation, level) = (hello.from, hello.incarnation, hello.level);
        self.tell(PeerEvent::Greeted { peer, incarnation, level }).await
    }

    /// Whether the cluster knows this peer with another disk.
    fn joined_with_another(&self, peer: u64, storage: u128) -> bool {
        let identity = self.identity.borrow();
        identity.roster.storage_of(peer).is_some_and(|joined| joined != storage)
    }

    /// Logs a refusal once.
    fn log_refusal(&self, peer: u64, text: &str) {
        self.log_once(format!("no link with node {peer}: {text}"));
    }

    /// Logs once that the network trusts nobody at this address.
    fn log_stranger(&self, address: SocketAddr, error: &io::Error) {
        self.log_once(format!("no link with whoever calls from {}: {error}", address.ip()));
    }

    fn log_once(&self, text: String) {
        let mut told = self.told.borrow_mut();
        if told.len() >= TOLD_MAX {
            told.clear();
        }
        if !told.contains(&text) {
            tracing::warn!("{text}");
            told.insert(text);
        }
    }
}
