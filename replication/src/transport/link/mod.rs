//! Peer links. There is one task for each dialled peer and one for each accepted stream.
//!
//! The tasks can move to another thread, but only one runs at a time (see `Net::spawn`).

mod admission;
mod snapshot;

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use atomic_refcell::AtomicRefCell;
use bytes::Bytes;
use prost::Message as _;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, ReadHalf};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

pub use admission::Admission;

use snapshot::{RetryState, SnapshotReceiver};

use super::dialer::{ATTEMPT_INTERVAL, Authenticated, Dialer};
use super::frame::{
    self, FRAME_BYTES_MAX, FrameDecoder, HANDSHAKE_BYTES_MAX, invalid, with_timeout,
};
use super::handshake::{
    HandshakeError, Hello, NodeIdentity, PartialSnapshot, StreamPurpose, Welcome,
};
use super::queue::{PeerQueue, PeerQueueReceiver};
use super::{ConnectionTasks, KeepOpen, LogLimit};
use crate::membership::bootstrap::{PeerClaim, PeerStatus};
use crate::membership::{Member, MemberList};
use crate::node::io::Input;
use crate::ports::{Clock, Listener, Net, Stream, Task};
use crate::secret::ClusterSecret;
use crate::storage::IncomingSnapshot;
use crate::wire::PeerFrame;

/// Target size of a batched write. A Raft message is delayed by at most one such write and one
/// frame.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// The interval at which the driver learns that a frame is still arriving.
const PARTIAL_FRAME_INTERVAL: Duration = Duration::from_millis(50);
const STREAM_BUFFER_BYTES: usize = 64 << 10;
const PONG_BUFFER_BYTES: usize = 256;
/// A stream that has carried nothing for this long gets a ping.
const PING_INTERVAL: Duration = Duration::from_millis(300);
/// Other data also causes a pong, at most this often.
const PONG_INTERVAL: Duration = Duration::from_millis(200);
/// A link is closed after this long without incoming data.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1500);
const RECONNECT_MIN: Duration = Duration::from_millis(50);
const RECONNECT_MAX: Duration = Duration::from_millis(800);

/// An event that the transport reports to the driver.
#[derive(Debug)]
#[allow(clippy::large_enum_variant)] // nearly every event is a frame
pub enum PeerEvent {
    /// A peer has completed a handshake.
    Handshake {
        /// The peer's id.
        peer: u64,
        /// Its incarnation.
        incarnation: u64,
        /// The highest semantics level that the peer supports.
        level: u32,
        /// How many bytes of data the peer can hold; 0 for no limit.
        capacity_bytes: u64,
        /// The name of the peer's shard, or nothing.
        shard: String,
    },
    /// A peer has reported its cluster state.
    State {
        /// The peer.
        peer: u64,
        /// The reported state.
        peer_state: PeerStatus,
    },
    /// A peer has excluded this node in response to a hello that was sent before this node belonged
    /// to a cluster. Such a hello has no member list, so a peer that lags behind may be wrong.
    ExcludedWhileForming {
        /// The peer.
        peer: u64,
        /// The reported exclusion.
        peer_state: PeerStatus,
    },
    /// A peer has failed to prove that it knows the cluster secret, or has a different `--cluster`
    /// list.
    Claimed {
        /// The id that the peer claims.
        peer: u64,
        /// The peer's unverified state.
        claim: PeerClaim,
        /// `true` if this node dialled the peer at the claimed node's address, and `false` if the
        /// peer connected from an unverified address.
        was_dialled: bool,
    },
    /// A peer that is forming the cluster with this node has sent the generated secret. The secret
    /// matches the hash that the peer presented at its listed address.
    SecretReceived(ClusterSecret),
    /// A peer has sent a frame.
    Frame {
        /// The peer.
        from: u64,
        /// The decoded frame.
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
    /// A snapshot transfer has started, and the log writer must store its data.
    SnapshotIncoming(IncomingSnapshot),
    /// An input that the driver passes to the Raft node unchanged.
    Input(Input),
}

/// State shared by all link tasks of a node.
struct LinkContext {
    net: Arc<dyn Net>,
    identity: AtomicRefCell<NodeIdentity>,
    admission: Admission,
    /// Notified when a peer connects to this node, so that the link to that peer skips its
    /// reconnect backoff.
    redial: AtomicRefCell<BTreeMap<u64, Arc<Notify>>>,
    /// Each peer's storage id and highest known incarnation.
    incarnations: AtomicRefCell<BTreeMap<u64, (u128, u64)>>,
    /// The number of each peer's newest message stream. Data on older streams is discarded.
    newest_streams: AtomicRefCell<BTreeMap<u64, u64>>,
    /// The state of the incoming snapshot transfer.
    incoming_snapshot: AtomicRefCell<SnapshotReceiver>,
    /// Peers to which a snapshot transfer has failed.
    snapshot_retries: AtomicRefCell<BTreeMap<u64, RetryState>>,
    events: mpsc::Sender<PeerEvent>,
    warnings: AtomicRefCell<LogLimit>,
    /// A separate limit, so that unauthenticated dialers cannot suppress warnings about members.
    dialer_warnings: AtomicRefCell<LogLimit>,
    clock: Arc<dyn Clock>,
}

/// A peer, and the dialer for its address.
struct PeerDialer {
    peer: Member,
    dialer: Dialer,
}

/// The outgoing link to one peer. Dropping it stops its task.
struct PeerLink {
    queue: PeerQueue,
    dialer: Arc<PeerDialer>,
    _dial_task: Task,
}

/// All links of one node.
pub struct Links {
    shared: Arc<LinkContext>,
    peers: BTreeMap<u64, PeerLink>,
    _accept_task: Option<Task>,
    /// The latest snapshot transfer to each peer.
    transfers: AtomicRefCell<BTreeMap<u64, Task>>,
}

impl Links {
    /// Starts accepting peers on `listener`. `clock` must be the clock that drives log time.
    pub fn start(
        net: Box<dyn Net>,
        clock: Arc<dyn Clock>,
        identity: NodeIdentity,
        admission: Admission,
        listener: Option<Box<dyn Listener>>,
        events: mpsc::Sender<PeerEvent>,
    ) -> Self {
        let shared = Arc::new(LinkContext {
            net: net.into(),
            identity: AtomicRefCell::new(identity),
            admission,
            redial: AtomicRefCell::default(),
            incarnations: AtomicRefCell::default(),
            newest_streams: AtomicRefCell::default(),
            incoming_snapshot: AtomicRefCell::default(),
            snapshot_retries: AtomicRefCell::default(),
            events,
            warnings: AtomicRefCell::default(),
            dialer_warnings: AtomicRefCell::default(),
            clock,
        });
        let accept_task = listener
            .map(|listener| shared.net.spawn(Box::pin(accept(Arc::clone(&shared), listener))));
        Self {
            shared,
            peers: BTreeMap::new(),
            _accept_task: accept_task,
            transfers: AtomicRefCell::default(),
        }
    }

    /// Whether the first lookup of a dialled peer's name is still running.
    pub(crate) fn is_resolving(&self, peer: u64) -> bool {
        self.peers.get(&peer).is_some_and(|link| link.dialer.dialer.is_resolving())
    }

    /// Dials the given peers and drops the links to all others.
    pub fn dial(&mut self, peers: Vec<Member>) {
        self.peers.retain(|_, peer| peers.contains(&peer.dialer.peer));
        for peer in peers {
            let shared = &self.shared;
            self.peers.entry(peer.id).or_insert_with(|| {
                let (queue, outgoing) = PeerQueue::new(Arc::clone(&shared.clock));
                let dialer = Dialer::new(Arc::clone(&shared.net), peer.host.clone(), peer.port);
                let dialer = Arc::new(PeerDialer { peer, dialer });
                let dial = Box::pin(dial(Arc::clone(shared), Arc::clone(&dialer), outgoing));
                PeerLink { queue, dialer, _dial_task: shared.net.spawn(dial) }
            });
        }
    }

    /// Replaces the identity used in handshakes.
    pub fn set_identity(&self, identity: NodeIdentity) {
        *self.shared.identity.borrow_mut() = identity;
    }

    /// Updates the member list and the voters after a membership change has become final.
    pub fn set_member_list(&self, member_list: MemberList, voters: Vec<u64>) {
        let mut identity = self.shared.identity.borrow_mut();
        (identity.member_list, identity.voters) = (member_list, voters);
    }

    /// Records the log's current semantics level.
    pub fn set_level(&self, reached: u32) {
        self.shared.identity.borrow_mut().level_reached = reached;
    }

    /// Records (node, incarnation) pairs from the log. Peers with older incarnations are rejected
    /// from now on.
    pub fn record_incarnations(&self, incarnations: impl Iterator<Item = (u64, u64)>) {
        let identity = self.shared.identity.borrow();
        let mut known = self.shared.incarnations.borrow_mut();
        for (node, incarnation) in incarnations {
            let Some(storage) = identity.storage_of(node) else { continue };
            let highest = known.get(&node).filter(|(known_storage, _)| *known_storage == storage);
            if highest.is_none_or(|(_, highest)| incarnation > *highest) {
                known.insert(node, (storage, incarnation));
            }
        }
    }

    /// Whether a peer has opened a message stream to this node since this node started.
    pub fn was_dialled_by(&self, peer: u64) -> bool {
        self.shared.newest_streams.borrow().contains_key(&peer)
    }

    /// Queues a frame for a peer. Delivery is not guaranteed.
    pub fn send(&self, to: u64, frame: &PeerFrame) {
        assert!(frame.raft.as_ref().is_none_or(|it| it.to == to), "a message has one receiver");
        if let Some(peer) = self.peers.get(&to) {
            peer.queue.push(frame);
        }
    }

    /// Whether frames other than Raft messages are waiting in a peer's queue.
    pub fn has_queued_ops(&self, to: u64) -> bool {
        self.peers.get(&to).is_some_and(|peer| peer.queue.has_ops())
    }

    /// Queues a frame for every peer.
    pub fn send_all(&self, frame: &PeerFrame) {
        self.peers.values().for_each(|peer| peer.queue.push(frame));
    }
}

/// Accepts streams from peers. Aborting this task closes them all.
async fn accept(shared: Arc<LinkContext>, mut listener: Box<dyn Listener>) {
    let mut streams = ConnectionTasks::new(listener.connections_max());
    loop {
        match listener.accept().await {
            Ok((stream, address)) => {
                let (net, shared, ip) = (&*shared.net, Arc::clone(&shared), address.ip());
                let serve = move |keep_open| async move {
                    if let Err(error) = receive(&shared, stream, keep_open).await {
                        tracing::debug!("stream from the peer at {address} closed: {error}");
                        if error.kind() == io::ErrorKind::PermissionDenied {
                            shared.log_dialer(&format!("no link with the peer at {ip}: {error}"));
                        }
                    }
                };
                streams.spawn(ip, |keep_open| net.spawn(Box::pin(serve(keep_open)))).await;
            }
            Err(error) => {
                tracing::warn!("failed to accept a peer connection, retrying: {error}");
                sleep(RECONNECT_MAX).await;
            }
        }
    }
}

/// Serves an accepted stream until it closes.
async fn receive(
    shared: &LinkContext,
    mut stream: Box<dyn Stream>,
    keep_open: KeepOpen,
) -> io::Result<()> {
    let accepted_at = Instant::now();
    shared.authenticate_dialer(&mut stream).await?;
    let mut wait_max = response_timeout(accepted_at.elapsed());
    keep_open.set(true);
    let mut stream = BufReader::with_capacity(STREAM_BUFFER_BYTES, stream);
    let hello = Hello::decode(read_handshake(&mut stream, wait_max).await?);
    let hello = hello.map_err(|_| invalid("malformed hello"))?;
    let peer = hello.from;
    let result = shared.validate_hello(&hello);
    let is_local_formed = shared.identity.borrow().record.is_some();
    let rejection = result.as_ref().err().map_or_else(String::new, ToString::to_string);
    let mut welcome = shared.identity.borrow().welcome(&hello, rejection);
    if let Some(local) = &mut welcome.hello {
        local.initial_list = shared.initial_list();
    }
    let formed = is_local_formed && matches!(result, Ok(PeerStatus::Formed { .. }));
    if formed && hello.purpose == 1 {
        welcome.partial_snapshot = shared.incoming_snapshot.borrow().partial();
    }
    frame::write(&mut stream, &welcome.encode_to_vec(), wait_max).await?;
    let Ok(peer_state) = result else {
        if shared.identity.borrow().is_claimed_by_other_cluster(&hello) {
            shared.emit(PeerEvent::State { peer, peer_state: PeerStatus::OtherCluster }).await?;
        }
        return Ok(());
    };
    shared.report_handshake(&hello).await?;
    shared.report_hello(&hello, peer_state, false).await?;
    if !formed {
        return Ok(()); // only handshakes are exchanged until both nodes belong to the same cluster
    }
    if hello.purpose == 1 {
        let received = shared.receive_snapshot(peer, stream).await;
        return received.inspect_err(|_| coverage::reached(Mark::InstallInterrupted));
    }
    let number = shared.begin_stream(peer);
    shared.redial(peer).notify_waiters();
    let mut next_pong = Instant::now();
    let mut reader = FrameDecoder::default();
    let mut partial_since = None;
    loop {
        let body = reader.step(&mut stream, FRAME_BYTES_MAX, wait_max).await?;
        wait_max = IDLE_TIMEOUT;
        if shared.newest_streams.borrow().get(&peer) != Some(&number) {
            coverage::reached(Mark::StreamReplaced);
            return Err(invalid("replaced by a newer stream from the same peer"));
        }
        if !shared.is_member(&hello) {
            return Err(invalid("the peer is no longer a member"));
        }
        if shared.highest_incarnation(&hello) > hello.incarnation {
            coverage::reached(Mark::NewerIncarnationKnown);
            return Err(invalid("the log has a newer incarnation of this peer"));
        }
        // Keep sending pongs while data is arriving, even in the middle of a frame. A busy peer
        // sends no pings, and on a slow link a single frame can take longer than the idle timeout.
        let is_ping = body.as_ref().is_some_and(Bytes::is_empty);
        if is_ping || Instant::now() >= next_pong {
            next_pong = Instant::now() + PONG_INTERVAL;
            frame::write(&mut stream, &shared.clock_reading(), IDLE_TIMEOUT).await?;
        }
        partial_since = shared.report_partial_frame(peer, body.is_none(), partial_since).await?;
        let Some(body) = body.filter(|_| !is_ping) else { continue };
        let frame = PeerFrame::decode(body).map_err(|_| invalid("malformed frame"))?;
        if frame.raft.as_ref().is_some_and(|raft| raft.from != peer) {
            return Err(invalid("the message's sender does not match the peer"));
        }
        shared.emit(PeerEvent::Frame { from: peer, frame }).await?;
    }
}

/// Returns how long to wait for a response on a stream whose authentication took the given time.
/// Only the handshake and the first ping and pong need this. Later ones arrive at a steady rate,
/// whatever the latency is.
fn response_timeout(authentication: Duration) -> Duration {
    IDLE_TIMEOUT + authentication
}

/// Reads a hello or a welcome. The timeout covers the whole message, so that a peer cannot hold a
/// stream open by sending one byte at a time.
async fn read_handshake<S: AsyncRead + Unpin>(
    stream: &mut S,
    wait_max: Duration,
) -> io::Result<Bytes> {
    with_timeout(wait_max, frame::read(stream, HANDSHAKE_BYTES_MAX, wait_max)).await
}

/// Maintains the link to one peer until the driver stops.
async fn dial(shared: Arc<LinkContext>, dialer: Arc<PeerDialer>, mut outgoing: PeerQueueReceiver) {
    let peer = &dialer.peer;
    let mut backoff = RECONNECT_MIN;
    loop {
        let mut connecting = pin!(connect(&shared, &dialer, StreamPurpose::Messages));
        let connected = loop {
            match timeout(ATTEMPT_INTERVAL, &mut connecting).await {
                Ok(connected) => break connected,
                Err(_elapsed) => discard_stale(&mut outgoing),
            }
        };
        match connected {
            Ok(EstablishedStream { stream, formed: true, wait_max, .. }) => {
                backoff = RECONNECT_MIN;
                if shared.emit(PeerEvent::Up { peer: peer.id }).await.is_err() {
                    return;
                }
                let error = send_loop(&*shared.net, stream, &mut outgoing, wait_max).await;
                tracing::debug!("link to node {} closed: {error}", peer.id);
                if shared.emit(PeerEvent::Down { peer: peer.id }).await.is_err() {
                    return;
                }
            }
            Ok(_) => backoff = RECONNECT_MIN * 4,
            Err(error) => {
                tracing::debug!("failed to connect to node {}: {error}", peer.id);
                if error.kind() == io::ErrorKind::PermissionDenied {
                    // the peer's certificate is not trusted
                    shared.log_rejection(peer.id, &error.to_string());
                }
            }
        }
        discard_stale(&mut outgoing);
        // retry after either the backoff or a notification
        let _ = timeout(backoff, shared.redial(peer.id).notified()).await;
        backoff = (backoff * 2).min(RECONNECT_MAX);
    }
}

/// Drops the frames that were queued while a link was down. Raft and the outbox resend them.
fn discard_stale(outgoing: &mut PeerQueueReceiver) {
    while outgoing.try_next().is_some() {}
}

/// A dialled stream that has completed the handshake.
struct EstablishedStream<S> {
    stream: S,
    /// Whether both sides belong to one cluster.
    formed: bool,
    /// The timeout for the first response.
    wait_max: Duration,
    /// The peer's progress in an interrupted snapshot transfer.
    partial_snapshot: Option<PartialSnapshot>,
}

/// Connects to a peer, authenticates it and performs the handshake.
async fn connect(
    shared: &LinkContext,
    PeerDialer { peer, dialer }: &PeerDialer,
    purpose: StreamPurpose,
) -> io::Result<EstablishedStream<Box<dyn Stream>>> {
    let opened = dialer.open(|mut stream| async move {
        shared.authenticate_listener(&mut stream, peer).await.map(|()| stream)
    });
    let Authenticated { mut stream, took } = opened.await?;
    let wait_max = response_timeout(took);
    let hello = shared.identity.borrow().hello(peer.id, purpose);
    let hello = Hello { initial_list: shared.initial_list(), ..hello };
    frame::write(&mut stream, &hello.encode_to_vec(), wait_max).await?;
    let welcome = Welcome::decode(read_handshake(&mut stream, wait_max).await?);
    let welcome = welcome.map_err(|_| invalid("malformed welcome"))?;
    let excluded = welcome.excluded(shared.identity.borrow().record.as_ref());
    let remote = welcome.hello.ok_or_else(|| invalid("the welcome has no identity"))?;
    if !welcome.rejection.is_empty() {
        shared.log_rejection(peer.id, &welcome.rejection);
    }
    if remote.from != peer.id {
        return Err(invalid("a different node responded at this address"));
    }
    let is_local_formed = !hello.record.is_empty();
    if let Some(peer_state) = excluded {
        let event = if is_local_formed {
            PeerEvent::State { peer: peer.id, peer_state }
        } else {
            PeerEvent::ExcludedWhileForming { peer: peer.id, peer_state }
        };
        shared.emit(event).await?;
        return Err(invalid("the peer's cluster excludes this node"));
    }
    if !welcome.rejection.is_empty() {
        return Err(invalid("the peer rejected the link"));
    }
    let peer_state = shared.validate_hello(&remote).map_err(|error| {
        shared.log_rejection(peer.id, &error.to_string());
        invalid("the peer's identity was rejected")
    })?;
    shared.report_handshake(&remote).await?;
    let formed = matches!(peer_state, PeerStatus::Formed { .. }) && is_local_formed;
    // Only a dialled node is reported, so that a second process with a member's id cannot take over
    // from another address.
    if let PeerStatus::Forming(storage_id) = peer_state
        && shared.joined_with_other_disk(peer.id, storage_id)
    {
        shared.emit(PeerEvent::Input(Input::EmptyDisk { peer: peer.id, storage_id })).await?;
    }
    shared.report_hello(&remote, peer_state, true).await?;
    Ok(EstablishedStream { stream, formed, wait_max, partial_snapshot: welcome.partial_snapshot })
}

/// Sends frames until the link fails, and returns the error.
async fn send_loop<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    net: &dyn Net,
    stream: S,
    outgoing: &mut PeerQueueReceiver,
    first_pong_timeout: Duration,
) -> io::Error {
    let (reader, mut writer) = tokio::io::split(stream);
    outgoing.echo_us.store(0, Relaxed);
    let mut pong_reader =
        net.spawn(Box::pin(read_pongs(reader, Arc::clone(&outgoing.echo_us), first_pong_timeout)));
    let mut ticker = interval(PING_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut out = Vec::new();
    loop {
        out.clear();
        tokio::select! {
            biased; // frames last, so that constant traffic cannot hide a silent peer
            _ = ticker.tick() => frame::encode(&mut out, &[]),
            // The peer is gone or silent, so further writes would be lost silently.
            _ = &mut pong_reader.0 => break io::ErrorKind::UnexpectedEof.into(),
            first = outgoing.next() => {
                let Some(first) = first else { break io::ErrorKind::BrokenPipe.into() };
                frame::encode(&mut out, &first);
                while out.len() < BATCH_BYTES_MAX
                    && let Some(next) = outgoing.try_next()
                {
                    frame::encode(&mut out, &next);
                }
                ticker.reset(); // a ping of its own would wake both nodes again
            }
        }
        let written = tokio::select! {
            biased; // prefer a completed write
            // There is no timeout, because a full send buffer takes long to drain on a slow link.
            written = async { writer.write_all(&out).await?; writer.flush().await } => written,
            // A successful write only means that the kernel accepted the bytes. Only pongs prove
            // that the peer is alive.
            _ = &mut pong_reader.0 => Err(io::ErrorKind::UnexpectedEof.into()),
        };
        if let Err(error) = written {
            break error;
        }
    }
}

/// Reads pongs and records their clock readings. Returns when the peer disconnects or times out.
async fn read_pongs<S: AsyncRead + AsyncWrite>(
    reader: ReadHalf<S>,
    echo_us: Arc<AtomicU64>,
    mut wait_max: Duration,
) {
    // One read then gets a whole pong, and shows that no other follows.
    let mut reader = BufReader::with_capacity(PONG_BUFFER_BYTES, reader);
    let mut incoming = FrameDecoder::default();
    while let Ok(pong) = incoming.step(&mut reader, FRAME_BYTES_MAX, wait_max).await {
        wait_max = IDLE_TIMEOUT;
        if let Some(reading) = pong.and_then(|pong| pong[..].try_into().ok()) {
            echo_us.store(u64::from_le_bytes(reading), Relaxed);
        }
    }
}

impl LinkContext {
    /// Sends an event to the driver. Fails if the driver has stopped, which closes the stream.
    async fn emit(&self, event: PeerEvent) -> io::Result<()> {
        self.events.send(event).await.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    /// Tells the driver at intervals that a frame is still arriving. Takes and returns the start of
    /// the current interval.
    async fn report_partial_frame(
        &self,
        from: u64,
        is_partial: bool,
        since: Option<Instant>,
    ) -> io::Result<Option<Instant>> {
        let mut since = is_partial.then(|| since.unwrap_or_else(Instant::now));
        if since.is_some_and(|since| since.elapsed() >= PARTIAL_FRAME_INTERVAL) {
            since = Some(Instant::now());
            self.emit(PeerEvent::Input(Input::PartialFrame { from })).await?;
        }
        Ok(since)
    }

    /// Returns the body of a pong: the local monotonic clock in microseconds.
    fn clock_reading(&self) -> [u8; 8] {
        let micros = u64::try_from(self.clock.monotonic().as_micros()).unwrap_or(0);
        micros.to_le_bytes()
    }

    /// Returns the notifier that ends the reconnect backoff for `peer`.
    fn redial(&self, peer: u64) -> Arc<Notify> {
        Arc::clone(self.redial.borrow_mut().entry(peer).or_default())
    }

    /// Whether the sender of `hello` is still a member.
    fn is_member(&self, hello: &Hello) -> bool {
        let known = self.identity.borrow().storage_of(hello.from);
        known == hello.storage() || is_injected(Canary::WipedNodeAccepted)
    }

    /// Assigns a number to a peer's new stream, which invalidates its older streams.
    fn begin_stream(&self, peer: u64) -> u64 {
        let mut newest_streams = self.newest_streams.borrow_mut();
        let number = newest_streams.entry(peer).or_default();
        *number += 1;
        *number
    }

    /// Validates a peer's hello and records its incarnation. Logs the reason if the peer is
    /// rejected.
    fn validate_hello(&self, hello: &Hello) -> Result<PeerStatus, HandshakeError> {
        let peer_state = self.check(hello);
        match &peer_state {
            Err(error) => {
                coverage::reached(Mark::PeerRejected);
                self.log_rejection(hello.from, &error.to_string());
            }
            // Complete the handshake anyway, so that the response can explain the problem.
            Ok(PeerStatus::Forming(storage))
                if self.joined_with_other_disk(hello.from, *storage) =>
            {
                let text = "it has lost its disk, and a majority of the voters must register its \
                     new one. If no majority is left, see docs/disaster-recovery.md";
                self.log_rejection(hello.from, text);
            }
            Ok(_) => {}
        }
        peer_state
    }

    fn check(&self, hello: &Hello) -> Result<PeerStatus, HandshakeError> {
        let peer = hello.from;
        let highest_incarnation = self.highest_incarnation(hello);
        let peer_state = self.identity.borrow().check(hello, highest_incarnation)?;
        let storage = hello.storage().ok_or(HandshakeError::NoStorageId)?;
        let mut identity = self.identity.borrow_mut();
        let is_formed = identity.record.is_some();
        let (has_list, is_listed) =
            (self.admission.forms_with_others(), self.admission.lists(peer));
        // Do not reject a bootstrapping peer here. It needs a response so that both nodes can
        // report both lists.
        // After a membership change, a member that has lost its disk may have an outdated list.
        let is_unknown_peer = matches!(&peer_state, PeerStatus::Formed { member_list, .. }
            if member_list.version() == 0 || member_list.get(identity.node_id).is_none());
        if !is_formed && has_list && !is_listed && is_unknown_peer {
            return Err(HandshakeError::NotListed(peer));
        }
        if let PeerStatus::Formed { member_list, .. } = &peer_state
            && is_formed
            && identity.is_newer_list(member_list)
        {
            coverage::reached(Mark::MemberGossipReceived);
            identity.peer_list = member_list.clone();
        }
        let is_known = is_formed && identity.storage_of(peer) == Some(storage);
        drop(identity);
        // Incarnations are tracked per disk, so ignore the incarnation of a disk that never joined.
        if is_known || !is_formed && has_list && is_listed {
            self.incarnations.borrow_mut().insert(peer, (storage, hello.incarnation));
        }
        Ok(peer_state)
    }

    /// Returns the highest known incarnation of a peer with the storage id in `hello`.
    fn highest_incarnation(&self, hello: &Hello) -> u64 {
        let known = self.incarnations.borrow().get(&hello.from).copied();
        known
            .filter(|(known_storage, _)| Some(*known_storage) == hello.storage())
            .map_or(0, |(_, highest_incarnation)| highest_incarnation)
    }

    /// Reports a peer's incarnation and semantics level to the driver, unless the peer uses a
    /// member's id with a different disk.
    async fn report_handshake(&self, hello: &Hello) -> io::Result<()> {
        if hello.storage().is_some_and(|storage| self.joined_with_other_disk(hello.from, storage)) {
            return Ok(());
        }
        let Hello { from: peer, incarnation, level, capacity_bytes, .. } = *hello;
        let shard = hello.shard.clone();
        self.emit(PeerEvent::Handshake { peer, incarnation, level, capacity_bytes, shard }).await
    }

    /// Whether this peer's id is registered with a different storage id.
    fn joined_with_other_disk(&self, peer: u64, storage: u128) -> bool {
        self.identity.borrow().storage_of(peer).is_some_and(|joined| joined != storage)
    }

    /// Logs a rejected link once.
    fn log_rejection(&self, peer: u64, text: &str) {
        self.warn_once(&format!("no link with node {peer}: {text}"));
    }

    /// Logs a warning about a member, unless it was logged recently.
    fn warn_once(&self, line: &str) {
        if self.warnings.borrow_mut().admit(line) {
            tracing::warn!("{line}");
        }
    }

    /// Logs a warning about an unauthenticated dialer once.
    fn log_dialer(&self, line: &str) {
        if self.dialer_warnings.borrow_mut().admit(line) {
            tracing::warn!("{line}");
        }
    }
}
