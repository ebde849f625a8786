//! The HTTP server for `/metrics`, `/healthz` and `/readyz`. It runs on its own thread so that it
//! stays responsive during a long script. The endpoints are unauthenticated, so they must not
//! expose keys, values, addresses, or any settings other than limits.

pub(crate) mod metrics;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{ACCEPT, ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use steadfast_replication::api::Status;
use steadfast_replication::ports::Net;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, LocalSet, spawn_local};
use tokio::time::{sleep, timeout};

use metrics::exposition::{ExpositionFormat, MetricFamilies};
use metrics::{NodeReport, ReportRequest};

use crate::config::Config;
use crate::errors::RunError;
use crate::event_loop::listeners::bind;
use crate::os::{SystemClock, TokioNet};

/// Maximum number of open connections. At the limit, each new connection causes one to be evicted.
const CONNECTIONS_MAX: usize = 512;
/// Maximum lifetime of a connection, including the time to send the response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a report from the event loop. By the time this expires, Redis clients would
/// long since have considered the server slow.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before retrying a failed `accept`.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

const TEXT: &str = "text/plain; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// An error starting the HTTP server.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The port cannot be bound.
    #[error(transparent)]
    Bind(#[from] RunError),
    /// The HTTP thread cannot be started.
    #[error("cannot start the metrics server: {0}")]
    Thread(#[from] std::io::Error),
}

/// Starts the HTTP server if a metrics port is configured. Returns a channel of report requests,
/// which the node's event loop must serve.
///
/// # Errors
/// Fails if the port cannot be bound or the thread cannot be started.
pub fn open(config: &Config) -> Result<Option<mpsc::Receiver<ReportRequest>>, HttpError> {
    let port = config.metrics_port;
    if port == 0 {
        return Ok(None);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let net = TokioNet;
    let listeners = bind(
        config.metrics_hosts(),
        port,
        "--metrics-port or --metrics-bind",
        async |host: &str| net.bind(host, port).await,
    );
    let listeners = runtime.block_on(listeners)?;
    let (report_requests, receiver) = mpsc::channel(CONNECTIONS_MAX);
    let run = move || LocalSet::new().block_on(&runtime, serve(listeners, report_requests));
    let thread = std::thread::Builder::new().name("steadfast-http".to_owned());
    thread.spawn(run)?;
    Ok(Some(receiver))
}

async fn serve(listeners: Vec<TcpListener>, report_requests: mpsc::Sender<ReportRequest>) {
    let server = Rc::new(HttpServer {
        report_requests,
        node_status: RefCell::default(),
        connections: RefCell::default(),
    });
    let accepting = listeners.into_iter().map(|listener| {
        spawn_local(accept(Rc::clone(&server), listener));
    });
    accepting.for_each(drop);
    server.wait_for_event_loop().await;
    std::future::pending::<()>().await;
}

async fn accept(server: Rc<HttpServer>, listener: TcpListener) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => server.spawn_connection(stream),
            Err(error) => {
                tracing::warn!("failed to accept a metrics connection, retrying: {error}");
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
    /// Set while a response is being prepared, which takes at most `REPORT_TIMEOUT`. At other
    /// times, the connection is waiting for the client to send its request or read the response.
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
    connections: RefCell<HttpConnections<AbortHandle>>,
    report_requests: mpsc::Sender<ReportRequest>,
    /// This node's id and replication status, available after the event loop's first report.
    node_status: RefCell<Option<(u64, Arc<Status>)>>,
}

impl HttpServer {
    /// Waits for the first report. The event loop does not start until the data directory is open,
    /// so it is normal to get no reports at first.
    async fn wait_for_event_loop(&self) {
        let (sender, receiver) = oneshot::channel();
        if self.report_requests.send(ReportRequest(sender)).await.is_ok()
            && let Ok(report) = receiver.await
        {
            *self.node_status.borrow_mut() = Some((report.node, report.status));
        }
    }

    /// Requests a report from the event loop. Returns `None` if it does not arrive in time.
    async fn request_report(&self) -> Option<NodeReport> {
        let (sender, receiver) = oneshot::channel();
        self.report_requests.try_send(ReportRequest(sender)).ok()?;
        timeout(REPORT_TIMEOUT, receiver).await.ok()?.ok()
    }

    fn has_started(&self) -> bool {
        self.node_status.borrow().is_some()
    }

    /// Serves a connection in its own task.
    fn spawn_connection(self: &Rc<Self>, stream: TcpStream) {
        let serve = |id| {
            let server = Rc::clone(self);
            let task = spawn_local(async move {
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
    async fn serve(&self, id: u64, stream: TcpStream) {
        let handle_request = service_fn(|request| async move {
            self.connections.borrow_mut().set_handling_request(id, true);
            let response = self.handle_request(&request).await;
            self.connections.borrow_mut().set_handling_request(id, false);
            Ok::<_, Infallible>(response)
        });
        let mut http = http1::Builder::new();
        // Ignore errors. They mean that the client disconnected or sent invalid HTTP.
        let _ = http.keep_alive(false).serve_connection(TokioIo::new(stream), handle_request).await;
    }

    async fn handle_request(&self, request: &Request<Incoming>) -> Response<String> {
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            let mut rejection = text_response(
                StatusCode::METHOD_NOT_ALLOWED,
                "method not allowed: use GET or HEAD",
            );
            rejection.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return rejection;
        }
        let outcome = match request.uri().path() {
            "/metrics" => return self.metrics(format_for(request)).await,
            "/healthz" => self.health().await,
            "/readyz" => self.readiness().await,
            _ => {
                let text = "not found: the endpoints are /metrics, /healthz and /readyz";
                return text_response(StatusCode::NOT_FOUND, text);
            }
        };
        match outcome {
            Ok(text) => text_response(StatusCode::OK, text),
            Err(reason) => text_response(StatusCode::SERVICE_UNAVAILABLE, &reason.to_string()),
        }
    }

    async fn metrics(&self, format: ExpositionFormat) -> Response<String> {
        let report = self.request_report().await;
        let mut families = MetricFamilies::default();
        let up = f64::from(u8::from(report.is_some()));
        families.gauge("redis_up", "Whether the event loop responded to this scrape", up);
        if let Some(report) = &report {
            metrics::redis::add(&mut families, &report.info);
            metrics::raft::add_report(&mut families, report);
        }
        let node_status = self.node_status.borrow().clone();
        if let Some((node, status)) = node_status {
            metrics::raft::add_status(&mut families, node, &status, &SystemClock);
        }
        let content_type = match format {
            ExpositionFormat::Prometheus => PROMETHEUS,
            ExpositionFormat::OpenMetrics => OPEN_METRICS,
        };
        response(StatusCode::OK, content_type, families.write(format))
    }

    /// The liveness check. A node that is still loading its data counts as live no matter how long
    /// that takes, because restarting it would not help.
    async fn health(&self) -> Result<&'static str, NotReady> {
        if !self.has_started() {
            return Ok("ok: starting");
        }
        self.request_report().await.map(|_| "ok").ok_or(NotReady::Busy)
    }

    async fn readiness(&self) -> Result<&'static str, NotReady> {
        if !self.has_started() {
            return Err(NotReady::Starting);
        }
        self.request_report().await.ok_or(NotReady::Busy)?.ready.map(|()| "ok")
    }
}

/// Why a health or readiness check fails.
#[derive(Debug, thiserror::Error)]
enum NotReady {
    #[error("this node is reading its data directory")]
    Starting,
    #[error("the event loop has not responded for {} s: a long command or script is running, or the \
         node is hung", REPORT_TIMEOUT.as_secs())]
    Busy,
    #[error("this node is shutting down")]
    ShuttingDown,
    #[error("the state of this node has diverged from the cluster's and is being replaced")]
    Diverged,
    #[error(
        "the state of this node differs from another voter's, and it is waiting for more voters \
         to confirm which is correct"
    )]
    Disputed,
    /// The Raft driver is waiting, for the given reason.
    #[error("{0}")]
    Waiting(String),
    #[error("no leader: a majority of the nodes is unreachable, or an election is in progress")]
    NoLeader,
    #[error("this node is loading its data or joining its cluster")]
    Joining,
    #[error("this node is far behind and is installing a snapshot from another node")]
    Restoring,
    #[error("this node is recovering its log from the other nodes and cannot vote yet")]
    Rejoining,
    #[error(
        "node {0} is running but has not connected to this node yet: it may have an outdated \
         address for this node"
    )]
    AwaitingVoter(u64),
}

/// Selects the format from the request's `Accept` header.
fn format_for(request: &Request<Incoming>) -> ExpositionFormat {
    let accepted = request.headers().get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let wants_open_metrics = accepted
        .flat_map(|value| value.split(','))
        .any(|kind| kind.trim_start().starts_with("application/openmetrics-text"));
    if wants_open_metrics { ExpositionFormat::OpenMetrics } else { ExpositionFormat::Prometheus }
}

/// Builds a response with one line of text.
fn text_response(status: StatusCode, text: &str) -> Response<String> {
    response(status, TEXT, format!("{text}\n"))
}

fn response(status: StatusCode, content_type: &'static str, text: String) -> Response<String> {
    let mut response = Response::new(text);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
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
