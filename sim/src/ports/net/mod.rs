//! Simulated TCP. Frames between nodes are observed so that `check::persistence` can verify that
//! append responses and granted votes are backed by durable data. Every stream is subject to its
//! node's network conditions and its process's gate.

use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use steadfast_replication::ports::{Accepted, BoxFuture, Listener, Net, Stream, Task};
use steadfast_server::ports::Listeners;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use turmoil::net::{TcpListener, TcpStream};

use crate::base::heap;
use crate::base::rng::SimRng;
use crate::ports::gate::Gate;

mod conditions;
mod faulty_stream;
mod tap;
mod window;

pub use conditions::{Delay, NetworkConditions, StreamFaults, StreamScope};
pub use tap::{ClientOutputs, Tap};
pub use window::ClientStream;

use faulty_stream::FaultyStream;
use tap::StreamMonitor;
use window::SendWindow;

/// The port for peer connections.
pub const PEER_PORT: u16 = 7000;
/// The port for links between shards.
pub const SHARD_PORT: u16 = 16379;
/// The port for client connections.
pub const CLIENT_PORT: u16 = 6379;
/// See [`NodeEnvironment::reads_late`].
const READ_PAUSE: Duration = Duration::from_millis(25);

/// The network environment of a node's process, from its start until it exits.
#[derive(Clone, Default)]
pub struct NodeEnvironment {
    /// The seed of the run.
    pub seed: u64,
    /// The node id.
    pub node: u64,
    /// The number of times that the node has been started.
    pub start: u64,
    /// The network conditions of the node.
    pub conditions: NetworkConditions,
    /// The gate of the process.
    pub gate: Gate,
    /// An optional additional observer of the frames between nodes.
    pub tap: Option<Arc<dyn Tap>>,
    /// If set, records what the node writes to its clients.
    pub outputs: Option<ClientOutputs>,
    /// Whether a connection's task pauses after each read. Requests then wait in the socket, where
    /// a running script finds them, although no simulated time passes during a script.
    pub reads_late: bool,
}

/// The networks for peers and for clients, on top of turmoil.
#[derive(Clone)]
pub struct TurmoilNet {
    persistence: Arc<dyn Tap>,
    /// Injected bug: an accepted stream panics after this many reads.
    reads_until_panic: Option<u32>,
    environment: NodeEnvironment,
    streams: Arc<AtomicU64>,
}

impl TurmoilNet {
    /// Creates a network without faults. `persistence` observes every frame that a node sends on
    /// its outgoing peer connections.
    pub fn new(persistence: Arc<dyn Tap>, reads_until_panic: Option<u32>) -> Self {
        Self {
            persistence,
            reads_until_panic,
            environment: NodeEnvironment::default(),
            streams: Arc::default(),
        }
    }

    /// Binds the network to the environment of one process.
    #[must_use]
    pub fn with_environment(self, environment: NodeEnvironment) -> Self {
        Self { environment, ..self }
    }

    /// `port` is that of the listening side. Faults treat links between shards as peer streams.
    fn stream(&self, stream: TcpStream, port: u16) -> FaultyStream<TcpStream> {
        let NodeEnvironment { seed, node, start, conditions, gate, .. } = &self.environment;
        let number = self.streams.fetch_add(1, Ordering::Relaxed) + 1;
        let rng = SimRng::new(*seed, format!("stream {number} of n{node} start {start}"));
        FaultyStream::new(stream, is_for_nodes(port), conditions.clone(), gate.clone(), rng)
    }

    /// Polls `future` only while the process is alive. It stays pending forever once the gate is
    /// closed.
    async fn while_alive<T>(&self, future: impl Future<Output = T>) -> T {
        let mut work = pin!(future);
        let gate = &self.environment.gate;
        poll_fn(|cx| {
            let _owner = heap::untracked();
            if gate.is_closed() { Poll::Pending } else { work.as_mut().poll(cx) }
        })
        .await
    }
}

fn is_for_nodes(port: u16) -> bool {
    [PEER_PORT, SHARD_PORT].contains(&port)
}

/// Clients connect only by TCP.
impl Listeners for TurmoilNet {
    type Stream = WatchedStream;
    type Listener = TcpListener;

    async fn bind(&self, _host: &str, port: u16) -> io::Result<TcpListener> {
        self.while_alive(TcpListener::bind(("0.0.0.0", port))).await
    }

    async fn accept(&self, listener: &mut TcpListener) -> io::Result<(WatchedStream, SocketAddr)> {
        let port = listener.local_addr()?.port();
        let (is_peer, is_client) = (port == PEER_PORT, !is_for_nodes(port));
        let (stream, address) = self.while_alive(listener.accept()).await?;
        let NodeEnvironment { node, tap, .. } = &self.environment;
        let monitor = is_peer.then(|| StreamMonitor::accepted(*node, tap.clone())).flatten();
        let inner = self.stream(stream, port);
        let window = is_client.then(|| SendWindow::open(address));
        let output =
            self.environment.outputs.clone().filter(|_| is_client).map(|it| (it.open(), it));
        let reads_until_panic = self.reads_until_panic;
        let pause = (self.environment.reads_late && is_client).then(|| Box::pin(sleep(READ_PAUSE)));
        Ok((WatchedStream { inner, monitor, window, output, pause, reads_until_panic }, address))
    }

    fn read_now(&self, stream: &mut WatchedStream, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        poll_once(|context| stream.read_without_pause(context, &mut buffer))?;
        Ok(buffer.filled().len())
    }

    fn write_now(&self, stream: &mut WatchedStream, bytes: &[u8]) -> io::Result<usize> {
        poll_once(|context| Pin::new(stream).poll_write(context, bytes))
    }
}

/// Fails with `WouldBlock` if the operation is not ready.
fn poll_once<T>(poll: impl FnOnce(&mut Context<'_>) -> Poll<io::Result<T>>) -> io::Result<T> {
    match poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}

impl Net for TurmoilNet {
    /// A process is paused and killed as one `LocalSet`.
    fn spawn(&self, task: BoxFuture<'static, ()>) -> Task {
        Task(tokio::task::spawn_local(task))
    }

    fn resolve<'a>(
        &'a self,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move {
            // As in a container, a node finds its own name without a name server.
            if host != format!("n{}", self.environment.node) {
                self.environment.conditions.look_up_name().await?;
            }
            let ip = self.while_alive(async { turmoil::lookup(host) }).await;
            Ok(vec![SocketAddr::new(ip, port)])
        })
    }

    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = Listeners::bind(self, "", address.port()).await?;
            Ok(Box::new(PeerListener { listener, net: self.clone() }) as _)
        })
    }

    fn connect<'a>(
        &'a self,
        host: &'a str,
        address: SocketAddr,
    ) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let stream = self.while_alive(TcpStream::connect(address)).await?;
            let is_peer = address.port() == PEER_PORT;
            let NodeEnvironment { node, tap, .. } = &self.environment;
            let monitor = is_peer.then(|| {
                StreamMonitor::dialled(*node, host, Arc::clone(&self.persistence), tap.clone())
            });
            let inner = self.stream(stream, address.port());
            let stream = WatchedStream {
                inner,
                monitor,
                window: None,
                output: None,
                pause: None,
                reads_until_panic: None,
            };
            Ok(Box::new(stream) as _)
        })
    }
}

struct PeerListener {
    listener: TcpListener,
    net: TurmoilNet,
}

impl Listener for PeerListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async move {
            let (stream, address) = self.net.accept(&mut self.listener).await?;
            Ok((Box::new(stream) as _, address))
        })
    }
}

/// A simulated TCP stream with fault injection, frame monitoring and flow control.
pub struct WatchedStream {
    inner: FaultyStream<TcpStream>,
    monitor: Option<StreamMonitor>,
    /// The send window, which only client streams have.
    window: Option<SendWindow>,
    /// The number of this stream in the record of outputs, and that record.
    output: Option<(usize, ClientOutputs)>,
    /// The pause before the next read of the connection's task.
    pause: Option<Pin<Box<Sleep>>>,
    reads_until_panic: Option<u32>,
}

impl AsyncRead for WatchedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
        }
        let read = ready!(self.read_without_pause(cx, buf));
        if let Some(pause) = &mut self.pause {
            pause.as_mut().reset(Instant::now() + READ_PAUSE);
        }
        Poll::Ready(read)
    }
}

impl WatchedStream {
    fn read_without_pause(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(reads) = &mut self.reads_until_panic {
            *reads = reads.checked_sub(1).expect("injected bug: this connection's task panics");
        }
        let _owner = heap::untracked();
        let before = buf.filled().len();
        let read = self.inner.read(cx, buf);
        if let Some(monitor) = &mut self.monitor {
            monitor.read(buf.filled().get(before..).unwrap_or_default());
        }
        read
    }
}

impl AsyncWrite for WatchedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let _owner = heap::untracked();
        let capacity =
            self.window.as_ref().map_or(Poll::Ready(usize::MAX), |window| window.poll_capacity(cx));
        let bytes = bytes.get(..ready!(capacity).min(bytes.len())).unwrap_or_default();
        let count = ready!(self.inner.write(cx, bytes))?;
        if let Some(monitor) = &mut self.monitor {
            monitor.wrote(bytes.get(..count).unwrap_or_default());
        }
        if let Some(window) = &self.window {
            window.wrote(count);
        }
        if let Some((stream, outputs)) = &self.output {
            outputs.wrote(*stream, bytes.get(..count).unwrap_or_default());
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let _owner = heap::untracked();
        self.inner.flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let _owner = heap::untracked();
        self.inner.shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
