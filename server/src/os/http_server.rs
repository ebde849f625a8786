//! Accepts HTTP connections and passes their requests to a router. Each connection carries one
//! request and has a time limit, so slow or numerous clients cannot keep health checks out.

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
use steadfast_replication::ports::Task;
use steadfast_replication::transport::{ConnectionTasks, KeepOpen};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};
use tower_service::Service;

use super::limits::listener_connections_max;
use super::{Credentials, net};

/// Maximum size of a request's URL and headers, which include the cookies of all ports of the host.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// Maximum lifetime of a connection, including the time to send the response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before retrying a failed `accept`.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The first byte of a TLS connection. No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// Serves `router` on `listeners`, in tasks of the current `LocalSet`. Each request carries a
/// [`Browser`] extension. With `credentials`, a client may also use the TLS of the Redis port.
pub fn spawn_http_server(
    listeners: Vec<TcpListener>,
    router: Router,
    credentials: Option<Credentials>,
) {
    let connections = Mutex::new(ConnectionTasks::new(listener_connections_max()));
    let server = Rc::new(HttpServer { router, credentials, connections });
    for listener in listeners {
        drop(spawn_local(accept(Rc::clone(&server), listener)));
    }
}

async fn accept(server: Rc<HttpServer>, listener: TcpListener) {
    loop {
        match net::accept(&listener).await {
            Ok((stream, address)) => {
                let shared = Rc::clone(&server);
                let serve = |keep_open| {
                    Task(spawn_local(async move {
                        // Ignore errors. They mean that the client disconnected or sent invalid data.
                        let _ = timeout(CONNECTION_TIMEOUT, shared.serve(stream, &keep_open)).await;
                    }))
                };
                server.connections.lock().await.spawn(address.ip(), serve).await;
            }
            Err(error) => {
                tracing::warn!("failed to accept an HTTP connection, retrying: {error}");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

struct HttpServer {
    router: Router,
    credentials: Option<Credentials>,
    connections: Mutex<ConnectionTasks>,
}

impl HttpServer {
    /// Serves a single request. Keep-alive is disabled.
    async fn serve(&self, stream: TcpStream, keep_open: &KeepOpen) -> io::Result<()> {
        let (address, server) = (stream.peer_addr()?, stream.local_addr()?);
        let (stream, is_tls) = self.negotiate(stream).await?;
        let browser = Browser { address, server, is_tls, is_proxied: false, has_token: false };
        let handle_request = service_fn(|mut request: Request<Incoming>| async move {
            // The handler of another method may wait for a request body that never arrives.
            let is_complete = [Method::GET, Method::HEAD].contains(request.method());
            keep_open.set(is_complete);
            request.extensions_mut().insert(browser);
            let response = self.router.clone().call(request).await;
            keep_open.set(false);
            response
        });
        let mut http = http1::Builder::new();
        http.keep_alive(false).max_buf_size(HEAD_BYTES_MAX);
        let served = http.serve_connection(TokioIo::new(stream), handle_request);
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
