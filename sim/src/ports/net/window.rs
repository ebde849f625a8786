//! Flow control from a node to a client. The turmoil network accepts any amount of data, whereas
//! real TCP blocks the writer once the socket buffers on both sides are full.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use turmoil::net::TcpStream;

use super::CLIENT_PORT;

/// The combined size of the socket buffers on both sides.
pub(super) const WINDOW_BYTES: usize = 256 << 10;

thread_local! {
    /// The open windows by client address. A run uses only one thread.
    static WINDOWS: RefCell<BTreeMap<SocketAddr, SendWindow>> = const { RefCell::new(BTreeMap::new()) };
    static LOGIN: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// The send window of one client stream. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub(super) struct SendWindow(Arc<Mutex<WindowState>>);

#[derive(Debug, Default)]
struct WindowState {
    /// Bytes that the node has written and the client has not read.
    unread: usize,
    writer: Option<Waker>,
    /// Set once the client has disconnected. Writes then bypass the window, and the network
    /// determines their result.
    closed: bool,
}

impl SendWindow {
    /// Creates the window for the stream to `client`. The node accepts the stream before the
    /// client's `connect` returns.
    pub(super) fn open(client: SocketAddr) -> Self {
        let window = Self::default();
        WINDOWS.with_borrow_mut(|windows| windows.insert(client, window.clone()));
        window
    }

    /// Returns how many bytes may be written, or `Pending` if the window is full.
    pub(super) fn poll_capacity(&self, context: &Context<'_>) -> Poll<usize> {
        let mut state = self.0.lock().expect("the window mutex is not poisoned");
        let capacity =
            if state.closed { usize::MAX } else { WINDOW_BYTES.saturating_sub(state.unread) };
        if capacity == 0 {
            state.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(capacity)
    }

    pub(super) fn wrote(&self, bytes: usize) {
        self.0.lock().expect("the window mutex is not poisoned").unread += bytes;
    }

    fn read(&self, bytes: usize) {
        self.update(|state| state.unread = state.unread.saturating_sub(bytes));
    }

    fn close(&self) {
        self.update(|state| state.closed = true);
    }

    fn update(&self, update: impl FnOnce(&mut WindowState)) {
        let writer = {
            let mut state = self.0.lock().expect("the window mutex is not poisoned");
            update(&mut state);
            state.writer.take()
        };
        writer.into_iter().for_each(Waker::wake);
    }
}

/// A client's stream to a node.
pub struct ClientStream {
    stream: TcpStream,
    address: SocketAddr,
    window: Option<SendWindow>,
}

impl ClientStream {
    /// Sets the arguments of the `AUTH` command with which all connections of this run begin.
    pub fn set_login(arguments: Option<&'static str>) {
        LOGIN.set(arguments);
    }

    /// Connects to the client port of `node`.
    ///
    /// # Errors
    /// The network fails, or the node does not accept the login.
    pub async fn connect(node: u64) -> io::Result<Self> {
        let stream = TcpStream::connect((format!("n{node}"), CLIENT_PORT)).await?;
        let address = stream.local_addr()?;
        let window = WINDOWS.with_borrow(|windows| windows.get(&address).cloned());
        let mut connected = Self { stream, address, window };
        if let Some(arguments) = LOGIN.get() {
            let mut reply = [0; 5];
            connected.write_all(format!("AUTH {arguments}\r\n").as_bytes()).await?;
            connected.read_exact(&mut reply).await?;
            if reply != *b"+OK\r\n" {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
        }
        Ok(connected)
    }
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        if let Some(window) = &self.window {
            window.close();
            WINDOWS.with_borrow_mut(|windows| windows.remove(&self.address));
        }
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if let Some(window) = &self.window {
            window.read(buffer.filled().len() - before);
        }
        read
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
