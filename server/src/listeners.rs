//! Where clients come in: TCP ports, one for TLS, a Unix socket. What they are the network knows (`Listeners`); the connections that come
//! by them are served alike.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::canary::{Canary, is_planted};
use steadfast_replication::ports::{Clock, Net};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::busy::Busy;
use crate::config::{Config, TlsSettings, address};
use crate::connection::ConnectionSet;
use crate::run::RunError;
use crate::session::{Address, Ends};
use crate::shell::SharedShell;

/// Pause after `accept` failed (no file descriptors), so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The system has no IPv6 (EAFNOSUPPORT).
const NO_SUCH_FAMILY: i32 = 97;

/// Puts what was read in force.
pub type Renewal = Box<dyn FnOnce()>;
/// `Listeners::read_tls`, of whichever network there is.
pub(crate) type ReadsTls = Box<dyn Fn(&TlsSettings) -> Result<Renewal, String>>;

/// Accepts a waiting connection without the event loop, or fails with `WouldBlock`.
pub type Acceptor<S> = Box<dyn Fn() -> io::Result<(S, SocketAddr)>>;

/// What clients' network has besides plain TCP. One may have none of it, as the simulator's: then nothing here is asked of it.
pub trait Listeners: Net {
    /// As `bind`, for clients that speak TLS. A stream that is accepted shakes hands when it is first used, and fails if that takes long.
    fn bind_tls(
        &self,
        _host: &str,
        _port: u16,
    ) -> impl Future<Output = io::Result<Self::Listener>> {
        std::future::ready(Err(io::ErrorKind::Unsupported.into()))
    }
    /// A Unix socket at this path, with these permissions from its beginning; 0 leaves them to the umask. It goes with the listener. The
    /// address of what is accepted there says nothing.
    fn bind_unix(
        &self,
        _path: &str,
        _permissions: u32,
    ) -> impl Future<Output = io::Result<Self::Listener>> {
        std::future::ready(Err(io::ErrorKind::Unsupported.into()))
    }
    /// Reads the certificates and keys that these settings name.
    ///
    /// # Errors
    /// A sentence that says what is wrong with them. What was in force still is.
    fn read_tls(&self, _settings: &TlsSettings) -> Result<Renewal, String> {
        Ok(Box::new(|| ()))
    }
    /// Returns a function that accepts connections of `listener` while a script blocks the event loop.
    fn acceptor(&self, _listener: &Self::Listener) -> Acceptor<Self::Stream> {
        Box::new(|| Err(io::ErrorKind::WouldBlock.into()))
    }
    /// Reads while a script blocks the event loop. Returns 0 at the end of the stream. The caller must wake the stream's task afterwards.
    ///
    /// # Errors
    /// `WouldBlock` if nothing has arrived.
    fn read_now(&self, _stream: &mut Self::Stream, _buffer: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
    /// Writes while a script blocks the event loop. The caller must wake the stream's task afterwards.
    ///
    /// # Errors
    /// `WouldBlock` if the socket is full. The next write must then begin with the same bytes.
    fn write_now(&self, _stream: &mut Self::Stream, _bytes: &[u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

/// One place at which clients are waited for.
pub(crate) struct Entrance<L> {
    listener: L,
    kind: ListenerKind,
}

/// What all connections of one listener have in common.
#[derive(Clone)]
pub(crate) struct ListenerKind {
    at_sentinel: bool,
    speaks_tls: bool,
    /// Of a Unix socket.
    path: Option<Rc<str>>,
}

impl ListenerKind {
    /// Sets the socket options of an accepted stream, and returns its endpoints.
    pub(crate) fn prepare<N: Net>(
        &self,
        net: &N,
        stream: &N::Stream,
        address: SocketAddr,
        config: &Config,
    ) -> Ends {
        if let Err(error) = net.keep_alive(stream, config.tcp_keepalive) {
            tracing::warn!("cannot set tcp-keepalive of a connection: {error}");
        }
        let (client, own) = match &self.path {
            Some(path) => {
                let socket = Address::File(Rc::clone(path));
                (socket.clone(), Some(socket))
            }
            None => (address.into(), net.own_address(stream).map(Address::from)),
        };
        Ends { client, own, at_sentinel: self.at_sentinel, speaks_tls: self.speaks_tls }
    }
}

/// Listens wherever the settings say.
///
/// # Errors
/// `RunError::Bind`, for the first place that can't be had.
pub(crate) async fn open<N: Listeners>(
    net: &N,
    config: &Config,
) -> Result<Vec<Entrance<N::Listener>>, RunError> {
    let mut entrances = Vec::new();
    // Where there is no plain port the sentinel's is none either.
    let only_tls = config.port == 0 && config.tls.port > 0;
    for (port, at_sentinel, speaks_tls) in [
        (config.port, false, false),
        (config.tls.port, false, true),
        (config.sentinel_port, true, only_tls),
    ] {
        if port == 0 {
            continue;
        }
        let settings = "--port, --tls-port or --bind";
        let bound = bind(config.hosts(), port, settings, async |host: &str| {
            if speaks_tls { net.bind_tls(host, port).await } else { net.bind(host, port).await }
        });
        entrances.extend(bound.await?.into_iter().map(|listener| Entrance {
            listener,
            kind: ListenerKind { at_sentinel, speaks_tls, path: None },
        }));
    }
    if !config.unixsocket.is_empty() {
        let path: Rc<str> = config.unixsocket.as_str().into();
        let bound = net.bind_unix(&path, config.unixsocketperm).await;
        let listener = bound.map_err(|source| RunError::Bind {
            address: path.to_string(),
            settings: "--unixsocket",
            source,
        })?;
        let kind = ListenerKind { at_sentinel: false, speaks_tls: false, path: Some(path) };
        entrances.push(Entrance { listener, kind });
    }
    Ok(entrances)
}

/// Listens at each of these hosts; but for those that may be missing, and are. `settings` are those that say where.
///
/// # Errors
/// `RunError::Bind`, for the first one that can't be had.
pub(crate) async fn bind<'a, L>(
    hosts: impl Iterator<Item = (&'a str, bool)>,
    port: u16,
    settings: &'static str,
    listen: impl AsyncFn(&str) -> io::Result<L>,
) -> Result<Vec<L>, RunError> {
    let mut listeners = Vec::new();
    for (host, may_lack) in hosts {
        match listen(host).await {
            Ok(listener) => listeners.push(listener),
            Err(error) if may_lack && is_missing(&error) => {}
            Err(source) => {
                return Err(RunError::Bind { address: address(host, port), settings, source });
            }
        }
    }
    Ok(listeners)
}

/// Whether this machine does not have an address, or none of its kind.
fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::AddrNotAvailable | io::ErrorKind::Unsupported)
        || error.raw_os_error() == Some(NO_SUCH_FAMILY)
}

/// Starts a task for each listener, and lets the shell serve the listeners and their connections during long scripts.
pub(crate) fn spawn<N: Listeners, C: Clock>(
    tasks: &mut JoinSet<()>,
    shell: &SharedShell<C>,
    net: &N,
    listeners: Vec<Entrance<N::Listener>>,
) {
    let acceptors = listeners.iter().map(|it| (it.kind.clone(), net.acceptor(&it.listener)));
    let connections = Rc::new(ConnectionSet::new(net.clone(), shell, acceptors.collect()));
    shell.borrow_mut().busy = Busy::new(connections.clone());
    for listener in listeners {
        tasks.spawn_local(accept(Rc::clone(shell), net.clone(), Rc::clone(&connections), listener));
    }
}

/// Serves whoever comes.
async fn accept<N: Listeners, C: Clock>(
    shell: SharedShell<C>,
    net: N,
    connections: Rc<ConnectionSet<N, C>>,
    mut entrance: Entrance<N::Listener>,
) {
    loop {
        match net.accept(&mut entrance.listener).await {
            Ok((stream, address)) => {
                if is_planted(Canary::AcceptEnds) && shell.borrow().clients.len() > 100 {
                    return;
                }
                let ends = entrance.kind.prepare(&net, &stream, address, &shell.borrow().config);
                connections.add(&shell, stream, ends);
            }
            Err(error) => {
                tracing::warn!("cannot accept a connection: {error}; trying again");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// For the log: where clients come in.
pub(crate) fn described(config: &Config) -> String {
    let mut places = Vec::new();
    if config.port > 0 {
        places.push(format!("port {}", config.port));
    }
    if config.tls.port > 0 {
        places.push(format!("port {} for TLS", config.tls.port));
    }
    if !config.unixsocket.is_empty() {
        places.push(format!("the Unix socket {}", config.unixsocket));
    }
    format!("{}, {}", config.bind, places.join(", "))
}

/// The same for INFO, as Redis has it: a field each, whose number is that of its kind.
pub(crate) fn lines(config: &Config) -> impl Iterator<Item = (String, String)> {
    let hosts = config.bind.split_ascii_whitespace().map(|host| format!(",bind={host}"));
    let hosts: String = hosts.collect();
    let kinds = [
        (config.port > 0).then(|| format!("name=tcp{hosts},port={}", config.port)),
        (!config.unixsocket.is_empty()).then(|| format!("name=unix,bind={}", config.unixsocket)),
        (config.tls.port > 0).then(|| format!("name=tls{hosts},port={}", config.tls.port)),
    ];
    (0..).zip(kinds).filter_map(|(number, kind)| Some((format!("listener{number}"), kind?)))
}
