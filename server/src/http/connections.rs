//! Accepts HTTP connections and passes their requests to a router. Each connection carries one
//! request and has a time limit, so slow or numerous clients cannot keep health checks out.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use axum::Router;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use steadfast_console::{Browser, Stream};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::{sleep, timeout};
use tower_service::Service;

use crate::os::Credentials;

/// Maximum number of open connections. At the limit, each new connection causes one to be evicted.
pub(super) const CONNECTIONS_MAX: usize = 512;
/// Maximum lifetime of a connection, including the time to send the response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before retrying a failed `accept`.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The first byte of a TLS connection. No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// Serves `router` on `listeners`, in tasks of the current `LocalSet`. Each request carries a
/// [`Browser`] extension. With `credentials`, a client may also use the TLS of the Redis port.
pub fn spawn_server(listeners: Vec<TcpListener>, router: Router, credentials: Option<Credentials>) {
    let server = Rc::new(HttpServer { router, credentials, connections: RefCell::default() });
    for listener in listeners {
        drop(spawn_local(accept(Rc::clone(&server), listener)));
    }
}

async fn accept(server: Rc<HttpServer>, listener: TcpListener) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => server.spawn_connection(stream),
            Err(error) => {
                tracing::warn!("failed to accept an HTTP connection, retrying: {error}");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// The open connections, in order of arrival. `T` is a handle that closes a connection.
#[derive(Debug)]
struct HttpConnections<T> {
    next_id: u64,
    all: BTreeMap<u64, HttpConnection<T>>,
}

#[derive(Debug)]
struct HttpConnection<T> {
    /// Set while the response to a GET or HEAD is being prepared. At other times, the connection
    /// may be waiting for the client to send its request or read the response.
    is_handling_request: bool,
    abort_handle: T,
}

impl<T> Default for HttpConnections<T> {
    fn default() -> Self {
        Self { next_id: 0, all: BTreeMap::new() }
    }
}

impl<T> HttpConnections<T> {
    /// Adds a connection. If the limit is exceeded, removes the oldest connection that is waiting
    /// on its client and returns that connection's handle. Idle connections therefore cannot
    /// displace a request in progress.
    fn add(&mut self, make: impl FnOnce(u64) -> T) -> Option<T> {
        let id = self.next_id;
        self.next_id += 1;
        self.all.insert(id, HttpConnection { is_handling_request: false, abort_handle: make(id) });
        if self.all.len() <= CONNECTIONS_MAX {
            return None;
        }
        let idle = self.all.iter().find(|(_, connection)| !connection.is_handling_request);
        let oldest = idle.or_else(|| self.all.first_key_value()).map(|(id, _)| *id);
        self.all.remove(&oldest?).map(|connection| connection.abort_handle)
    }

    fn set_handling_request(&mut self, id: u64, is_handling_request: bool) {
        if let Some(connection) = self.all.get_mut(&id) {
            connection.is_handling_request = is_handling_request;
        }
    }
}

struct HttpServer {
    router: Router,
    credentials: Option<Credentials>,
    connections: RefCell<HttpConnections<AbortHandle>>,
}

impl HttpServer {
    /// Serves a connection in its own task.
    fn spawn_connection(self: &Rc<Self>, stream: TcpStream) {
        let serve = |id| {
            let server = Rc::clone(self);
            let task = spawn_local(async move {
                // Ignore errors. They mean that the client disconnected or sent invalid data.
                let _ = timeout(CONNECTION_TIMEOUT, server.serve(id, stream)).await;
                server.connections.borrow_mut().all.remove(&id);
            });
            task.abort_handle()
        };
        let evicted = self.connections.borrow_mut().add(serve);
        if let Some(other) = evicted {
            other.abort();
        }
    }

    /// Serves a single request. Keep-alive is disabled.
    async fn serve(&self, id: u64, stream: TcpStream) -> io::Result<()> {
        let (address, server) = (stream.peer_addr()?, stream.local_addr()?);
        let (stream, is_tls) = self.negotiate(stream).await?;
        let browser = Browser { address, server, is_tls, is_proxied: false };
        let handle_request = service_fn(|mut request: Request<Incoming>| async move {
            // The handler of another method may wait for a request body that never arrives.
            let is_complete = [Method::GET, Method::HEAD].contains(request.method());
            self.connections.borrow_mut().set_handling_request(id, is_complete);
            request.extensions_mut().insert(browser);
            let response = self.router.clone().call(request).await;
            self.connections.borrow_mut().set_handling_request(id, false);
            response
        });
        let mut http = http1::Builder::new();
        let served = http.keep_alive(false).serve_connection(TokioIo::new(stream), handle_request);
        served.await.map_err(io::Error::other)
    }

    /// Performs a TLS handshake if the client begins one. Returns the stream and whether it uses TLS.
    async fn negotiate(&self, stream: TcpStream) -> io::Result<(Box<dyn Stream>, bool)> {
        let mut first_byte = [0];
        if let Some(acceptor) = self.credentials.as_ref().and_then(Credentials::client_acceptor)
            && stream.peek(&mut first_byte).await? == 1
            && first_byte == [TLS_HANDSHAKE]
        {
            return Ok((Box::new(acceptor.accept(stream).await?), true));
        }
        Ok((Box::new(stream), false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_connections_are_evicted_first() {
        let mut connections = HttpConnections::default();
        for number in 0..CONNECTIONS_MAX as u64 {
            assert_eq!(connections.add(|number| number), None, "{number}");
        }
        connections.set_handling_request(0, true);
        assert_eq!(connections.add(|number| number), Some(1));
        assert_eq!(connections.add(|number| number), Some(2));
        connections.set_handling_request(0, false);
        assert_eq!(
            connections.add(|number| number),
            Some(0),
            "a client that does not read its response is evicted"
        );
        (0..2000).for_each(|number| connections.set_handling_request(number, true));
        assert_eq!(
            connections.add(|number| number),
            Some(3 + CONNECTIONS_MAX as u64),
            "a client that has sent no request is evicted"
        );
    }
}
