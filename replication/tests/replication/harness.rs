//! Test harness for the transport and the driver: an in-memory network whose streams can fail
//! silently, a clock that follows tokio's paused time, and a gateway whose state machine records
//! the applied proposals.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use steadfast_base::entry::{self, BatchPart, Op};
use steadfast_base::stamp::{Stamp, UnixMillis};
use steadfast_replication::api::{CHANNEL_MESSAGES_MAX, DriverEvent, DriverRequest, Status};
use steadfast_replication::driver::{self, OpenError, ReplicationConfig};
use steadfast_replication::membership::{Member, Membership};
use steadfast_replication::node::io::{Input, Output};
use steadfast_replication::node::{InitialState, Node, NodeConfig};
use steadfast_replication::ports::{
    Accepted, BoxFuture, Clock, Listener, LocalBoxFuture, Net, Stream, Task,
};
use steadfast_replication::secret::ClusterSecret;
use steadfast_replication::storage::memory::MemoryDisk;
use steadfast_replication::storage::{CopyPolicy, DamagePolicy, Fsync, LogConfig, StateChunk};
use steadfast_replication::types::{Checkpoint, CommittedEntry, Role, is_checkpoint};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, LocalSet, spawn_local};
use tokio::time::{Instant, Sleep, sleep};

use crate::latency::delayed;

/// Returns the settings for a `Node` without I/O. It ticks every 30 ms, and a snapshot is due after
/// 3000 bytes of log.
pub fn node_config(node_id: u64) -> NodeConfig {
    NodeConfig {
        node_id,
        announced_address: String::new(),
        election_ticks: 10,
        failover_timeout: Duration::from_millis(300),
        heartbeat_ticks: 2,
        tick: Duration::from_millis(30),
        lease_reads: true,
        session_time: Duration::from_secs(20),
        settings: Vec::new(),
        users: Vec::new(),
        level: 1,
        snapshot_log_bytes: 3000,
        snapshot_log_grows: false,
        tail_bytes: 500,
        held_bytes: u64::MAX,
        seed: 1,
    }
}

/// Returns a node of a new cluster with these voters.
pub fn new_voter(config: NodeConfig, voters: &[u64]) -> Node {
    let membership = Membership::with_voters(voters);
    let start = InitialState { incarnation: 1, membership, ..InitialState::default() };
    Node::new(config, start).expect("node should start")
}

/// Steps `node` with one input at a fixed time of one second, flushes it, and returns its outputs.
pub fn step_and_flush(node: &mut Node, input: Input) -> Vec<Output> {
    let now = Duration::from_secs(1);
    node.step(now, 1000, input);
    node.flush(now, 1000);
    std::iter::from_fn(|| node.poll()).collect()
}

/// Runs a test on a single thread with paused time.
pub fn run<T>(test: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("runtime should build");
    // Boxed, so that the runtime is not compiled again for each test.
    let test: LocalBoxFuture<'_, T> = Box::pin(test);
    LocalSet::new().block_on(&runtime, test)
}

/// Waits until `condition` is true. Panics after one minute of simulated time.
pub async fn wait_for(description: &str, mut condition: impl FnMut() -> bool) {
    let started_at = Instant::now();
    while !condition() {
        assert!(
            started_at.elapsed() < Duration::from_secs(60),
            "timed out waiting until {description}"
        );
        sleep(Duration::from_millis(10)).await;
    }
}

// ---- network ----

#[derive(Debug, Default)]
struct NetworkState {
    listeners: BTreeMap<u16, mpsc::UnboundedSender<MemoryStream>>,
    /// `(dialer, listener)` for each pair of nodes that cannot open a stream in this direction.
    cut: BTreeSet<(u64, u64)>,
    /// `(dialer, listener, dead)` for each stream.
    streams: Vec<(u64, u64, Arc<AtomicBool>)>,
    /// The bandwidth of a stream in bytes per second, if limited.
    rate: Option<usize>,
    /// Overrides the default buffer size of a stream, in bytes.
    buffer: Option<usize>,
    /// If set, a stream breaks after the dialer has written this many bytes.
    breaks_after: Option<usize>,
    /// The total number of bytes that dialers have written.
    written: Arc<AtomicUsize>,
    /// The time that data takes in each direction of a new stream.
    latency: Duration,
    name_server: NameServer,
}

/// How all name lookups are answered.
#[derive(Debug, Clone)]
struct NameServer {
    delay: Duration,
    /// The last byte of each address. Lookups fail if there is none.
    hosts: Vec<u8>,
}

impl Default for NameServer {
    fn default() -> Self {
        Self { delay: Duration::ZERO, hosts: vec![1] }
    }
}

/// Returns the address of a port. All other IP addresses are silent.
pub fn address_of(port: u16) -> SocketAddr {
    ([10, 0, 0, 1], port).into()
}

/// One node's handle to the in-memory network. Node `n` listens on port `n`.
#[derive(Debug, Clone)]
pub struct MemoryNet {
    node_id: u64,
    network: Arc<Mutex<NetworkState>>,
}

impl MemoryNet {
    pub fn new() -> Self {
        Self { node_id: 0, network: Arc::default() }
    }

    pub fn for_node(&self, node: u64) -> Self {
        Self { node_id: node, network: Arc::clone(&self.network) }
    }

    /// Partitions two nodes from each other. Their open streams fail silently and do not recover
    /// when the partition heals.
    pub fn cut(&self, one: u64, other: u64) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Like [`Self::cut`], but only for the streams that `dialer` opens.
    pub fn cut_one_way(&self, dialer: u64, listener: u64) {
        let mut network = self.state();
        network.cut.insert((dialer, listener));
        for (from, to, dead) in &network.streams {
            if (*from, *to) == (dialer, listener) {
                dead.store(true, Ordering::Relaxed);
            }
        }
    }

    fn state(&self) -> std::sync::MutexGuard<'_, NetworkState> {
        self.network.lock().expect("network lock should not be poisoned")
    }

    /// Makes lookups take `delay` and return 10.0.0.x for each x in `hosts`, or fail if it is
    /// empty.
    pub fn set_lookups(&self, delay: Duration, hosts: &[u8]) {
        self.state().name_server = NameServer { delay, hosts: hosts.to_vec() };
    }

    /// Delays the data in each direction of new streams.
    pub fn set_latency(&self, latency: Duration) {
        self.state().latency = latency;
    }

    pub fn heal(&self) {
        self.state().cut.clear();
    }

    /// Sets how many written but unread bytes a new stream can buffer.
    pub fn set_buffer(&self, bytes: usize) {
        self.state().buffer = Some(bytes);
    }

    /// Makes new streams break after the dialer has written `bytes` bytes.
    pub fn break_after(&self, bytes: Option<usize>) {
        self.state().breaks_after = bytes;
    }

    /// Returns the total number of bytes that dialers have written.
    pub fn written(&self) -> usize {
        self.state().written.load(Ordering::Relaxed)
    }

    /// Limits the bandwidth of each new stream.
    pub fn set_rate(&self, bytes_per_second: usize) {
        self.state().rate = Some(bytes_per_second);
    }
}

/// One end of a stream.
#[derive(Debug)]
struct MemoryStream {
    inner: DuplexStream,
    dead: Arc<AtomicBool>,
    rate: Option<usize>,
    pause: Option<Pin<Box<Sleep>>>,
    /// The number of bytes that can be written before the stream breaks.
    remaining_bytes: usize,
    written: Arc<AtomicUsize>,
}

/// The default buffer size of a stream. It models the kernel buffers at both ends.
const STREAM_BUFFER_BYTES: usize = 8 << 20;

impl AsyncRead for MemoryStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.dead.load(Ordering::Relaxed) {
            return Poll::Pending;
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        let Some(rate) = self.rate else {
            return Pin::new(&mut self.inner).poll_read(context, buffer);
        };
        // Deliver small chunks, like packets.
        let mut chunk = vec![0; buffer.remaining().min(rate.div_ceil(20))];
        let mut chunk_buffer = ReadBuf::new(&mut chunk);
        ready!(Pin::new(&mut self.inner).poll_read(context, &mut chunk_buffer))?;
        buffer.put_slice(chunk_buffer.filled());
        let read = chunk_buffer.filled().len() as u32;
        self.pause = Some(Box::pin(sleep(Duration::from_secs(1) * read / rate as u32)));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MemoryStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.dead.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(bytes.len()));
        }
        if self.remaining_bytes == 0 {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        let bytes = &bytes[..bytes.len().min(self.remaining_bytes)];
        let written = ready!(Pin::new(&mut self.inner).poll_write(context, bytes))?;
        self.remaining_bytes -= written;
        self.written.fetch_add(written, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

struct MemoryListener(mpsc::UnboundedReceiver<MemoryStream>);

impl Listener for MemoryListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async move {
            let stream = self.0.recv().await.ok_or(io::ErrorKind::BrokenPipe)?;
            Ok((Box::new(stream) as _, SocketAddr::from(([127, 0, 0, 1], 1))))
        })
    }
}

impl Net for MemoryNet {
    fn spawn(&self, task: BoxFuture<'static, ()>) -> Task {
        Task(spawn_local(task))
    }

    fn resolve<'a>(
        &'a self,
        _host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move {
            let NameServer { delay, hosts } = self.state().name_server.clone();
            if !delay.is_zero() {
                sleep(delay).await;
            }
            if hosts.is_empty() {
                return Err(io::Error::other("the name server is down"));
            }
            Ok(hosts.into_iter().map(|host| ([10, 0, 0, host], port).into()).collect())
        })
    }

    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let port = address.port();
            let (sender, listener) = mpsc::unbounded_channel();
            let mut network = self.state();
            if network.listeners.get(&port).is_some_and(|old| !old.is_closed()) {
                return Err(io::ErrorKind::AddrInUse.into());
            }
            network.listeners.insert(port, sender);
            Ok(Box::new(MemoryListener(listener)) as _)
        })
    }

    fn connect<'a>(
        &'a self,
        _host: &'a str,
        address: SocketAddr,
    ) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let port = address.port();
            let to = u64::from(port);
            let stream = {
                let mut network = self.state();
                if network.cut.contains(&(self.node_id, to)) || address != address_of(port) {
                    None
                } else {
                    let listener =
                        network.listeners.get(&port).ok_or(io::ErrorKind::ConnectionRefused)?;
                    let (near, far) = duplex(network.buffer.unwrap_or(STREAM_BUFFER_BYTES));
                    let far = delayed(far, network.latency);
                    let dead = Arc::new(AtomicBool::new(false));
                    let end = |inner, remaining_bytes, written| MemoryStream {
                        inner,
                        dead: Arc::clone(&dead),
                        rate: network.rate,
                        pause: None,
                        remaining_bytes,
                        written,
                    };
                    let far = end(far, usize::MAX, Arc::default());
                    listener.send(far).map_err(|_| io::ErrorKind::ConnectionRefused)?;
                    let remaining_bytes = network.breaks_after.unwrap_or(usize::MAX);
                    let near = end(near, remaining_bytes, Arc::clone(&network.written));
                    network.streams.push((self.node_id, to, dead));
                    Some(near)
                }
            };
            match stream {
                Some(stream) => Ok(Box::new(stream) as _),
                None => std::future::pending().await, // a connection attempt across a partition hangs
            }
        })
    }
}

/// A clock that follows tokio's paused time.
#[derive(Debug, Clone)]
pub struct TestClock(Instant);

impl TestClock {
    pub fn new() -> Self {
        Self(Instant::now())
    }
}

impl Clock for TestClock {
    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }

    fn wall_us(&self) -> u64 {
        1_700_000_000_000_000 + self.0.elapsed().as_micros() as u64
    }
}

// ---- gateway ----

/// An applied proposal: (node, incarnation, sequence number, batch).
pub type AppliedProposal = (u64, u64, u64, Vec<u8>);

/// A state machine that applies a proposal only if it is the next in sequence from a registered
/// gateway.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct TestStateMachine {
    pub index: u64,
    pub gateways: BTreeMap<u64, (u64, u64)>,
    pub applied: Vec<AppliedProposal>,
    pub bootstraps: u64,
    /// The latest log time in the stamps of the applied entries.
    pub stamp: UnixMillis,
    /// A fake state digest. Tests change it to make the node diverge. It is included in snapshots.
    pub digest: u64,
}

impl TestStateMachine {
    pub fn apply(&mut self, index: u64, payload: &[u8]) {
        assert_eq!(index, self.index + 1, "entries should be applied in order without gaps");
        self.index = index;
        if payload.is_empty() {
            return;
        }
        let (stamp, ops) = entry::decode_entry(payload).expect("entry should decode");
        self.stamp = self.stamp.max(stamp.time);
        for op in ops {
            match op.expect("operation should decode") {
                Op::Bootstrap { .. } => self.bootstraps += 1,
                Op::Register { node, incarnation, .. } => {
                    if self.gateways.get(&node).is_none_or(|(known, _)| *known < incarnation) {
                        self.gateways.insert(node, (incarnation, 0));
                    }
                }
                Op::Proposal(proposal) => {
                    let Some((incarnation, applied_sequence)) =
                        self.gateways.get_mut(&proposal.node)
                    else {
                        continue;
                    };
                    if *incarnation == proposal.incarnation
                        && *applied_sequence + 1 == proposal.sequence
                    {
                        *applied_sequence += 1;
                        let (node, number) = (proposal.node, proposal.sequence);
                        self.applied.push((node, *incarnation, number, proposal.bytes.to_vec()));
                    }
                }
                Op::Retire { .. }
                | Op::Unreachable { .. }
                | Op::Tick
                | Op::Level(_)
                | Op::Cancel(_)
                | Op::Skip { .. } => {}
            }
        }
    }

    fn restored(&self) -> DriverRequest {
        let gateways = self
            .gateways
            .iter()
            .map(|(node, (inc, applied_sequence))| (*node, *inc, *applied_sequence));
        let gateways = gateways.collect();
        DriverRequest::Restored { index: self.index, stamp: Stamp::default(), level: 1, gateways }
    }

    pub fn encode(&self) -> Bytes {
        let count = self.gateways.len() as u64;
        let mut fields = vec![self.index, self.bootstraps, self.stamp.0, self.digest, count];
        fields.extend(
            self.gateways
                .iter()
                .flat_map(|(node, (inc, applied_sequence))| [*node, *inc, *applied_sequence]),
        );
        let mut bytes: Vec<u8> = fields.iter().flat_map(|field| field.to_le_bytes()).collect();
        for (node, incarnation, number, batch) in &self.applied {
            let head = [*node, *incarnation, *number, batch.len() as u64];
            bytes.extend(head.iter().flat_map(|field| field.to_le_bytes()));
            bytes.extend(batch);
        }
        bytes.into()
    }

    pub fn decode(chunks: &[Bytes]) -> Self {
        let bytes = chunks.concat();
        let mut rest = &bytes[..];
        let read_u64 = |rest: &mut &[u8]| {
            let (head, tail) = rest.split_at(8);
            *rest = tail;
            u64::from_le_bytes(head.try_into().expect("slice should have eight bytes"))
        };
        let (index, bootstraps) = (read_u64(&mut rest), read_u64(&mut rest));
        let (stamp, digest) = (UnixMillis(read_u64(&mut rest)), read_u64(&mut rest));
        let mut machine = Self { index, bootstraps, stamp, digest, ..Self::default() };
        for _ in 0..read_u64(&mut rest) {
            let (node, inc, applied_sequence) =
                (read_u64(&mut rest), read_u64(&mut rest), read_u64(&mut rest));
            machine.gateways.insert(node, (inc, applied_sequence));
        }
        while !rest.is_empty() {
            let (node, inc, number) =
                (read_u64(&mut rest), read_u64(&mut rest), read_u64(&mut rest));
            let length = read_u64(&mut rest) as usize;
            let (batch, tail) = rest.split_at(length);
            rest = tail;
            machine.applied.push((node, inc, number, batch.to_vec()));
        }
        machine
    }
}

/// The events that a node's event loop has observed.
#[derive(Debug, Default)]
pub struct ObservedEvents {
    pub incarnation: u64,
    pub machine: TestStateMachine,
    pub restores: u64,
    pub read_indexes: Vec<(u64, u64)>,
    pub match_indexes: Vec<(u64, u64)>,
    pub exit_result: Option<Result<(), String>>,
}

/// A node whose driver, log writer and event loop run as local tasks.
pub struct RunningNode {
    pub id: u64,
    pub disk: MemoryDisk,
    pub status: Arc<Status>,
    pub observed: Rc<RefCell<ObservedEvents>>,
    requests: mpsc::Sender<DriverRequest>,
    next_sequence: u64,
    tasks: Vec<JoinHandle<()>>,
}

/// Returns the default cluster secret of the tests.
pub fn secret() -> ClusterSecret {
    ClusterSecret::parse("the secret of the tests").expect("secret should parse")
}

/// Returns test settings with small log segments.
pub fn config(id: u64, members: &[u64]) -> ReplicationConfig {
    let member = |id: &u64| Member { id: *id, host: format!("node-{id}"), port: *id as u16 };
    ReplicationConfig {
        node: NodeConfig {
            snapshot_log_bytes: 64 << 20,
            tail_bytes: 4096,
            tick: Duration::from_millis(50),
            election_ticks: 14,
            heartbeat_ticks: 1,
            seed: id * 77,
            ..node_config(id)
        },
        members: members.iter().map(member).collect(),
        peer_bind: None,
        peer_port: None,
        joins: false,
        secret: secret(),
        log: LogConfig {
            backup_bytes: u64::MAX,
            segment_bytes: 64 << 10,
            fsync: Fsync::Always,
            reserve_bytes: 0,
            copies: CopyPolicy::Adopt,
            damage: DamagePolicy::Reject,
            cached_entry_bytes: 0,
            keep_snapshot_in_memory: true,
            scrub_interval: Duration::from_secs(600),
            history: LogConfig::default().history,
        },
        adopt_copy: false,
        capacity_bytes: 0,
        shard: String::new(),
        listen_time: Duration::from_secs(2),
    }
}

/// The node ids of the three-node cluster that most tests use.
pub const NODE_IDS: [u64; 3] = [1, 2, 3];

/// Starts one node of the three-node cluster from `disk`.
pub async fn start(net: &MemoryNet, id: u64, disk: MemoryDisk) -> RunningNode {
    RunningNode::start(net, config(id, &NODE_IDS), disk).await.expect("open should succeed")
}

/// Starts a new three-node cluster and waits until all gateways are registered.
pub async fn start_three(net: &MemoryNet) -> Vec<RunningNode> {
    let mut nodes = Vec::new();
    for id in NODE_IDS {
        nodes.push(start(net, id, MemoryDisk::default()).await);
    }
    wait_for("all gateways are registered", || nodes.iter().all(RunningNode::is_registered)).await;
    nodes
}

/// Waits until all nodes have the same state.
pub async fn wait_until_equal(nodes: &[RunningNode]) {
    wait_for("all nodes have the same state", || {
        nodes.windows(2).all(|pair| pair[0].machine() == pair[1].machine())
    })
    .await;
}

impl RunningNode {
    /// Starts a node from `disk`.
    pub async fn start(
        net: &MemoryNet,
        config: ReplicationConfig,
        disk: MemoryDisk,
    ) -> Result<Self, OpenError> {
        let id = config.node.node_id;
        let opened = driver::open(config, Arc::new(disk.clone())).await?;
        let incarnation = opened.incarnation();
        let (worker, writer, driver) = opened.into_parts();
        let status = Arc::new(Status::default());
        let observed = Rc::new(RefCell::new(ObservedEvents { incarnation, ..Default::default() }));
        let (requests, request_rx) = mpsc::channel(CHANNEL_MESSAGES_MAX);
        let (events, received) = mpsc::channel(CHANNEL_MESSAGES_MAX);
        let drive = driver.run(
            Box::new(net.for_node(id)),
            Arc::new(TestClock::new()),
            request_rx,
            events,
            Arc::clone(&status),
        );
        let run_event_loop = serve(id, Rc::clone(&observed), received, requests.clone());
        let loops = [spawn_local(worker.run()), spawn_local(writer.run())];
        let tasks =
            loops.into_iter().chain([spawn_local(drive), spawn_local(run_event_loop)]).collect();
        Ok(Self { id, disk, status, observed, requests, next_sequence: 1, tasks })
    }

    pub fn incarnation(&self) -> u64 {
        self.observed.borrow().incarnation
    }

    /// Submits the next proposal of this node's gateway.
    pub fn submit(&mut self, value_bytes: usize) {
        let mut batch = Vec::new();
        let name = format!("{}:{}:{}", self.id, self.incarnation(), self.next_sequence);
        let value = vec![b'x'; value_bytes];
        let argv: [&[u8]; 3] = [b"SET", name.as_bytes(), &value];
        entry::push_command(&mut batch, 1, UnixMillis(u64::MAX), 0, &argv);
        let proposal = entry::encode_proposal(
            self.id,
            self.incarnation(),
            self.next_sequence,
            BatchPart::Whole,
            &batch,
        );
        self.send(DriverRequest::Proposal { sequence: self.next_sequence, op: proposal.into() });
        self.next_sequence += 1;
    }

    pub fn send(&self, message: DriverRequest) {
        self.requests.try_send(message).expect("request channel should have capacity");
    }

    pub fn is_leader(&self) -> bool {
        self.status.role() == Role::Leader
    }

    pub fn machine(&self) -> TestStateMachine {
        self.observed.borrow().machine.clone()
    }

    pub fn is_registered(&self) -> bool {
        let observed = self.observed.borrow();
        observed.machine.gateways.get(&self.id).is_some_and(|(inc, _)| *inc == self.incarnation())
    }

    /// Returns whether this node has applied all of its own proposals.
    pub fn has_applied_all(&self) -> bool {
        let observed = self.observed.borrow();
        observed.machine.gateways.get(&self.id)
            == Some(&(self.incarnation(), self.next_sequence - 1))
    }

    /// Simulates a power cut and returns the disk, which keeps only synced data.
    pub async fn crash(self) -> MemoryDisk {
        self.tasks.iter().for_each(JoinHandle::abort);
        for task in self.tasks {
            let _ = task.await; // the task was aborted
        }
        self.disk.after_power_cut(|| false)
    }

    /// Shuts the node down cleanly and returns its disk.
    pub async fn stop(self) -> MemoryDisk {
        self.send(DriverRequest::Shutdown);
        wait_for("the node stops", || self.observed.borrow().exit_result.is_some()).await;
        assert_eq!(self.observed.borrow().exit_result, Some(Ok(())));
        self.crash().await
    }
}

/// Stands in for the event loop: handles driver events and reports progress.
async fn serve(
    id: u64,
    observed: Rc<RefCell<ObservedEvents>>,
    mut events: mpsc::Receiver<DriverEvent>,
    requests: mpsc::Sender<DriverRequest>,
) {
    let send = |message| requests.try_send(message).is_ok();
    while let Some(mut message) = events.recv().await {
        let mut chunks = Vec::new();
        if let DriverEvent::Restore { chunks: chunk_rx, .. } = &mut message {
            while let Some(chunk) = chunk_rx.recv().await {
                chunks.push(chunk);
            }
        }
        let mut state = observed.borrow_mut();
        match message {
            DriverEvent::Apply { entries } => {
                for CommittedEntry { index, payload, .. } in entries {
                    let before = state.machine.stamp;
                    state.machine.apply(index, &payload);
                    if is_checkpoint(index, before, state.machine.stamp) {
                        let digest = state.machine.digest.into();
                        send(DriverRequest::Checkpoint(Checkpoint { index, digest }));
                    }
                }
            }
            DriverEvent::Restore { index, .. } => {
                state.machine = TestStateMachine::decode(&chunks);
                state.restores += 1;
                assert_eq!(state.machine.index, index);
                send(state.machine.restored());
            }
            DriverEvent::IncarnationRaised(incarnation) => state.incarnation = incarnation,
            DriverEvent::Replayed => drop(send(state.machine.restored())),
            DriverEvent::ReadIndex { round, index } => state.read_indexes.push((round, index)),
            DriverEvent::TakeSnapshot { chunks } => {
                send(DriverRequest::SnapshotStarted { index: state.machine.index, state_bytes: 0 });
                let chunk = StateChunk { bytes: state.machine.encode(), is_last: true };
                chunks.try_send(chunk).expect("channel should have capacity for the first chunk");
            }
            DriverEvent::MatchIndexes { match_indexes, .. } => state.match_indexes = match_indexes,
            DriverEvent::StatusChanged
            | DriverEvent::SpaceReserved { .. }
            | DriverEvent::SnapshotRead(_) => {}
            DriverEvent::Fatal(error) => state.exit_result = Some(Err(error.to_string())),
            DriverEvent::Stopped => state.exit_result = Some(Ok(())),
        }
        let known = state.machine.gateways.get(&id).filter(|(inc, _)| *inc == state.incarnation);
        send(DriverRequest::Applied {
            index: state.machine.index,
            applied_sequence: known.map_or(0, |(_, applied_sequence)| *applied_sequence),
            registered: known.is_some(),
        });
    }
}
