//! The HTTP routes `/metrics`, `/healthz`, `/readyz` and the web console. They run on their own
//! thread so that they stay responsive during a long script. The three endpoints are
//! unauthenticated, so they must not expose keys, values, addresses, or any settings other than
//! limits.

mod console;
mod metrics;

use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use steadfast_replication::api::Status;
use steadfast_replication::membership::bootstrap::{Exclusion, ExclusionReason};
use steadfast_replication::ports::{Clock, LISTENER_CONNECTIONS_MAX};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use console::{ConnectionRequest, LocalConnector};
use metrics::exposition::{ExpositionFormat, MetricFamilies};
use metrics::{NodeReport, ReportRequest};

use crate::config::{Config, ConsoleAccess};
use crate::event_loop::SharedEventLoop;

/// How long to wait for a report from the event loop. By the time this expires, Redis clients would
/// long since have considered the server slow.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

const TEXT: &str = "text/plain; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The requests of the HTTP thread that the node's event loop must serve.
pub struct HttpRequests {
    reports: mpsc::Receiver<ReportRequest>,
    connections: mpsc::Receiver<ConnectionRequest>,
}

impl HttpRequests {
    /// Creates the requests of a node that is monitored without an HTTP server, as in the simulator.
    pub fn without_server() -> (Self, Monitoring) {
        let (monitoring, reports) = Monitoring::new();
        (Self { reports, connections: mpsc::channel(1).1 }, monitoring)
    }

    /// Starts the tasks that serve the requests.
    pub(crate) fn spawn(self, tasks: &mut JoinSet<()>, event_loop: &SharedEventLoop) {
        tasks.spawn_local(metrics::serve_reports(Rc::clone(event_loop), self.reports));
        tasks.spawn_local(console::serve_connections(Rc::clone(event_loop), self.connections));
    }
}

/// Returns the routes of the metrics port, and the requests that they send to the event loop. The
/// caller must run [`Monitoring::wait_for_event_loop`].
pub fn router(
    config: &Config,
    console_token: Option<String>,
    clock: Arc<dyn Clock>,
) -> (Router, Arc<Monitoring>, HttpRequests) {
    let (monitoring, reports) = Monitoring::new();
    let (requests, connections) = mpsc::channel(LISTENER_CONNECTIONS_MAX);
    let monitoring = Arc::new(monitoring);
    let shard = config.shard.is_on().then(|| config.shard.name.clone());
    let label = shard.clone();
    let router = Router::new()
        .route("/metrics", get(move |node, headers| scrape(node, headers, clock, label)))
        .route("/healthz", get(health))
        .route("/readyz", get(readiness))
        .with_state(Arc::clone(&monitoring));
    let router = match config.console.access {
        ConsoleAccess::No => router.fallback(not_found),
        access => {
            let connector = LocalConnector { access, token: console_token, shard, requests };
            router.fallback_service(steadfast_console::router(connector, &config.console.hosts))
        }
    };
    (router, monitoring, HttpRequests { reports, connections })
}

/// The state behind `/metrics`, `/healthz` and `/readyz`.
pub struct Monitoring {
    report_requests: mpsc::Sender<ReportRequest>,
    /// This node's id and replication status, available after the event loop's first report.
    node_status: OnceLock<(u64, Arc<Status>)>,
}

impl Monitoring {
    fn new() -> (Self, mpsc::Receiver<ReportRequest>) {
        let (report_requests, reports) = mpsc::channel(LISTENER_CONNECTIONS_MAX);
        (Self { report_requests, node_status: OnceLock::new() }, reports)
    }

    /// Waits for the first report. The event loop does not start until the data directory is open,
    /// so it is normal to get no reports at first.
    pub async fn wait_for_event_loop(&self) {
        let (sender, receiver) = oneshot::channel();
        if self.report_requests.send(ReportRequest { has_prefixes: false, sender }).await.is_ok()
            && let Ok(report) = receiver.await
        {
            self.node_status.get_or_init(|| (report.node, report.status));
        }
    }

    /// Requests a report from the event loop. Returns `None` if it does not arrive in time.
    async fn request_report(&self, has_prefixes: bool) -> Option<NodeReport> {
        let (sender, receiver) = oneshot::channel();
        self.report_requests.try_send(ReportRequest { has_prefixes, sender }).ok()?;
        timeout(REPORT_TIMEOUT, receiver).await.ok()?.ok()
    }

    /// Returns whether `/readyz` would succeed.
    pub async fn is_ready(&self) -> bool {
        self.check_ready().await.is_ok()
    }

    async fn check_ready(&self) -> Result<(), NotReady> {
        if !self.has_started() {
            return Err(NotReady::Starting);
        }
        let report = self.request_report(false).await.ok_or(NotReady::Busy)?;
        report.readiness_problem().map_or(Ok(()), |it| Err(NotReady::Problem(it.message.clone())))
    }

    fn has_started(&self) -> bool {
        self.node_status.get().is_some()
    }
}

async fn scrape(
    State(node): State<Arc<Monitoring>>,
    headers: HeaderMap,
    clock: Arc<dyn Clock>,
    shard: Option<String>,
) -> Response {
    let report = node.request_report(true).await;
    let mut families = MetricFamilies::new(shard);
    let up = f64::from(u8::from(report.is_some()));
    families.gauge("redis_up", "Whether the event loop responded to this scrape", up);
    if let Some(report) = &report {
        metrics::redis::add(&mut families, &report.info);
        metrics::raft::add_report(&mut families, report);
        metrics::prefixes::add(&mut families, &report.prefixes);
        report.shard.iter().for_each(|shard| metrics::shard::add(&mut families, shard));
    }
    if let Some((id, status)) = node.node_status.get() {
        metrics::raft::add_status(&mut families, *id, status, &*clock);
    }
    let format = format_for(&headers);
    let content_type = match format {
        ExpositionFormat::Prometheus => PROMETHEUS,
        ExpositionFormat::OpenMetrics => OPEN_METRICS,
    };
    response(StatusCode::OK, content_type, families.write(format))
}

/// The liveness check. A node that is still loading its data counts as live no matter how long that
/// takes, because restarting it would not help.
async fn health(State(node): State<Arc<Monitoring>>) -> Result<Response, NotReady> {
    if !node.has_started() {
        return Ok(text_response(StatusCode::OK, "ok: starting"));
    }
    node.request_report(false).await.ok_or(NotReady::Busy)?;
    Ok(text_response(StatusCode::OK, "ok"))
}

async fn readiness(State(node): State<Arc<Monitoring>>) -> Response {
    let Err(problem) = node.check_ready().await else { return text_response(StatusCode::OK, "ok") };
    let exclusion = node.node_status.get().and_then(|(_, status)| status.exclusion());
    (exclusion.map(exclusion_header), problem).into_response()
}

/// Returns the header that tells a script why a cluster does not accept this node, and which peer
/// has said so. The Helm chart's `run-node.sh` reads it.
fn exclusion_header(Exclusion { peer, reason }: Exclusion) -> [(&'static str, String); 1] {
    let reason = match reason {
        ExclusionReason::Replaced => "replaced",
        ExclusionReason::Unknown => "unknown",
        ExclusionReason::Removed => "removed",
    };
    [("steadfast-exclusion", format!("{reason} {peer}"))]
}

async fn not_found() -> Response {
    let text = "not found: the endpoints are /metrics, /healthz and /readyz";
    text_response(StatusCode::NOT_FOUND, text)
}

/// Why a health or readiness check fails.
#[derive(Debug, thiserror::Error)]
enum NotReady {
    #[error("this node is reading its data directory")]
    Starting,
    #[error("the event loop has not responded for {} s: a long command or script is running, or the \
         node is hung", REPORT_TIMEOUT.as_secs())]
    Busy,
    /// The message of a problem in `info/health.rs`.
    #[error("{0}")]
    Problem(String),
}

impl IntoResponse for NotReady {
    fn into_response(self) -> Response {
        text_response(StatusCode::SERVICE_UNAVAILABLE, &self.to_string())
    }
}

/// Selects the format from the request's `Accept` header.
fn format_for(headers: &HeaderMap) -> ExpositionFormat {
    let accepted = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let wants_open_metrics = accepted
        .flat_map(|value| value.split(','))
        .any(|kind| kind.trim_start().starts_with("application/openmetrics-text"));
    if wants_open_metrics { ExpositionFormat::OpenMetrics } else { ExpositionFormat::Prometheus }
}

/// Builds a response with one line of text.
fn text_response(status: StatusCode, text: &str) -> Response {
    response(status, TEXT, format!("{text}\n"))
}

fn response(status: StatusCode, content_type: &'static str, text: String) -> Response {
    (status, [(CONTENT_TYPE, content_type), (CACHE_CONTROL, "no-store")], text).into_response()
}
