//! The HTTP port: `/metrics`, `/healthz` and `/readyz`. It runs on a thread of its own, so that it answers during a long script. It needs
//! no password, so it reveals no keys, values or addresses, and no settings except limits.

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

use metrics::exposition::{Families, Format};
use metrics::{Question, Report};

use crate::config::Config;
use crate::errors::RunError;
use crate::event_loop::listeners::bind;
use crate::os::{SystemClock, TokioNet};

/// Connections at once. For a further one another ends.
const CONNECTIONS_MAX: usize = 512;
/// Time for one of them, from its first byte to the end of its answer.
const CONNECTION_TIME: Duration = Duration::from_secs(5);
/// How long the event loop may take for an answer. Redis's own clients call a server slow long before.
const PATIENCE: Duration = Duration::from_secs(1);
/// Pause after `accept` failed.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

const TEXT: &str = "text/plain; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Why the HTTP port cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The port cannot be bound.
    #[error(transparent)]
    Bind(#[from] RunError),
    /// Its thread cannot be started.
    #[error("cannot start the port for figures: {0}")]
    Thread(#[from] std::io::Error),
}

/// Listens, if the settings name a port, and answers from now on. What comes back has to be answered by the node's event loop.
///
/// # Errors
/// The port cannot be bound, or the thread cannot start.
pub fn open(config: &Config) -> Result<Option<mpsc::Receiver<Question>>, HttpError> {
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
    let (ask, questions) = mpsc::channel(CONNECTIONS_MAX);
    let run = move || LocalSet::new().block_on(&runtime, serve(listeners, ask));
    let thread = std::thread::Builder::new().name("steadfast-http".to_owned());
    thread.spawn(run)?;
    Ok(Some(questions))
}

async fn serve(listeners: Vec<TcpListener>, ask: mpsc::Sender<Question>) {
    let port = Rc::new(Port { ask, known: RefCell::default(), visitors: RefCell::default() });
    let accepting = listeners.into_iter().map(|listener| {
        spawn_local(accept(Rc::clone(&port), listener));
    });
    accepting.for_each(drop);
    port.hear_first().await;
    std::future::pending::<()>().await;
}

async fn accept(port: Rc<Port>, listener: TcpListener) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => port.take_on(stream),
            Err(error) => {
                tracing::warn!("cannot accept a connection for figures: {error}; trying again");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Who is connected, in the order in which they came: `T` ends one.
#[derive(Debug)]
struct Visitors<T> {
    next: u64,
    all: BTreeMap<u64, Visitor<T>>,
}

#[derive(Debug)]
struct Visitor<T> {
    /// An answer is being made for it, which takes `PATIENCE` at the most. Before that it has not asked; behind it, it has to take it.
    is_answered: bool,
    end: T,
}

impl<T> Default for Visitors<T> {
    fn default() -> Self {
        Self { next: 0, all: BTreeMap::new() }
    }
}

impl<T> Visitors<T> {
    /// One more, by its number. If there are too many now, answers how to end the one that has been idle or slow for longest: whoever has
    /// asked gets an answer, however many only connect.
    fn add(&mut self, make: impl FnOnce(u64) -> T) -> Option<T> {
        let number = self.next;
        self.next += 1;
        self.all.insert(number, Visitor { is_answered: false, end: make(number) });
        if self.all.len() <= CONNECTIONS_MAX {
            return None;
        }
        let idle = self.all.iter().find(|(_, visitor)| !visitor.is_answered);
        let oldest = idle.or_else(|| self.all.first_key_value()).map(|(number, _)| *number);
        self.all.remove(&oldest?).map(|visitor| visitor.end)
    }

    fn answer(&mut self, number: u64, is_answered: bool) {
        if let Some(visitor) = self.all.get_mut(&number) {
            visitor.is_answered = is_answered;
        }
    }
}

struct Port {
    visitors: RefCell<Visitors<AbortHandle>>,
    ask: mpsc::Sender<Question>,
    /// This node's id and what replication publishes, once the event loop has said where.
    known: RefCell<Option<(u64, Arc<Status>)>>,
}

impl Port {
    /// The event loop begins once the data directory is open. From its first answer on its silence means something.
    async fn hear_first(&self) {
        let (asker, told) = oneshot::channel();
        if self.ask.send(Question(asker)).await.is_ok()
            && let Ok(report) = told.await
        {
            *self.known.borrow_mut() = Some((report.node, report.status));
        }
    }

    /// What the event loop says of itself; none if it does not get to it.
    async fn hear(&self) -> Option<Report> {
        let (asker, told) = oneshot::channel();
        self.ask.try_send(Question(asker)).ok()?;
        timeout(PATIENCE, told).await.ok()?.ok()
    }

    fn has_begun(&self) -> bool {
        self.known.borrow().is_some()
    }

    /// Serves a connection, beside all others.
    fn take_on(self: &Rc<Self>, stream: TcpStream) {
        let serve = |number| {
            let port = Rc::clone(self);
            let task = spawn_local(async move {
                let _ = timeout(CONNECTION_TIME, port.serve(number, stream)).await;
                port.visitors.borrow_mut().all.remove(&number);
            });
            task.abort_handle()
        };
        let too_many = self.visitors.borrow_mut().add(serve);
        if let Some(other) = too_many {
            other.abort();
        }
    }

    /// Answers one request; a further one needs a connection of its own.
    async fn serve(&self, number: u64, stream: TcpStream) {
        let answer = service_fn(|request| async move {
            self.visitors.borrow_mut().answer(number, true);
            let answer = self.answer(&request).await;
            self.visitors.borrow_mut().answer(number, false);
            Ok::<_, Infallible>(answer)
        });
        let mut http = http1::Builder::new();
        // An error is the other end's, who has gone or speaks something else.
        let _ = http.keep_alive(false).serve_connection(TokioIo::new(stream), answer).await;
    }

    async fn answer(&self, request: &Request<Incoming>) -> Response<String> {
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            let mut refused = said(StatusCode::METHOD_NOT_ALLOWED, "there is only GET and HEAD");
            refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return refused;
        }
        let outcome = match request.uri().path() {
            "/metrics" => return self.metrics(format_for(request)).await,
            "/healthz" => self.health().await,
            "/readyz" => self.readiness().await,
            _ => {
                let text = "there are /metrics, /healthz and /readyz";
                return said(StatusCode::NOT_FOUND, text);
            }
        };
        match outcome {
            Ok(text) => said(StatusCode::OK, text),
            Err(why) => said(StatusCode::SERVICE_UNAVAILABLE, &why.to_string()),
        }
    }

    async fn metrics(&self, format: Format) -> Response<String> {
        let report = self.hear().await;
        let mut families = Families::default();
        let up = f64::from(u8::from(report.is_some()));
        families.gauge("redis_up", "Whether the server answers", up);
        if let Some(report) = &report {
            metrics::redis::add(&mut families, &report.info);
            metrics::raft::add_report(&mut families, report);
        }
        let known = self.known.borrow().clone();
        if let Some((node, status)) = known {
            metrics::raft::add_status(&mut families, node, &status, &SystemClock);
        }
        let form = match format {
            Format::Prometheus => PROMETHEUS,
            Format::OpenMetrics => OPEN_METRICS,
        };
        response(StatusCode::OK, form, families.write(format))
    }

    /// Whether the process does its work. One that still reads its data does, however long that takes: to end it would not help.
    async fn health(&self) -> Result<&'static str, NotReady> {
        if !self.has_begun() {
            return Ok("ok: starting");
        }
        self.hear().await.map(|_| "ok").ok_or(NotReady::Busy)
    }

    async fn readiness(&self) -> Result<&'static str, NotReady> {
        if !self.has_begun() {
            return Err(NotReady::Starting);
        }
        self.hear().await.ok_or(NotReady::Busy)?.ready.map(|()| "ok")
    }
}

/// Why a health or readiness check fails.
#[derive(Debug, thiserror::Error)]
enum NotReady {
    #[error("this node is reading its data directory")]
    Starting,
    #[error("the event loop has not answered for {} s: a long command or script runs, or the node hangs", PATIENCE.as_secs())]
    Busy,
    #[error("this node is shutting down")]
    ShuttingDown,
    #[error("the state of this node has diverged from the cluster's and is being replaced")]
    Diverged,
    #[error(
        "the state of this node differs from another voter's, and more voters must report to decide which is right"
    )]
    Disputed,
    /// The Raft driver says what it waits for.
    #[error("{0}")]
    Waiting(String),
    #[error(
        "nobody leads: no majority of the nodes can be reached, or they are about to elect one"
    )]
    NoLeader,
    #[error("this node is reading its data, or joining its cluster")]
    Joining,
    #[error("this node is far behind, and takes on the state of another one")]
    Restoring,
}

/// The format that a request asks for.
fn format_for(request: &Request<Incoming>) -> Format {
    let asked = request.headers().get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let is_open = asked
        .flat_map(|value| value.split(','))
        .any(|kind| kind.trim_start().starts_with("application/openmetrics-text"));
    if is_open { Format::OpenMetrics } else { Format::Prometheus }
}

/// A response with one line of text.
fn said(status: StatusCode, text: &str) -> Response<String> {
    response(status, TEXT, format!("{text}\n"))
}

fn response(status: StatusCode, form: &'static str, text: String) -> Response<String> {
    let mut response = Response::new(text);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(form));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// However many connect and say nothing, there is room for one more; and whoever is being answered stays.
    #[test]
    fn who_says_nothing_makes_room() {
        let mut visitors = Visitors::default();
        for number in 0..CONNECTIONS_MAX as u64 {
            assert_eq!(visitors.add(|number| number), None, "{number}");
        }
        visitors.answer(0, true);
        assert_eq!(visitors.add(|number| number), Some(1));
        assert_eq!(visitors.add(|number| number), Some(2));
        visitors.answer(0, false);
        assert_eq!(visitors.add(|number| number), Some(0), "it does not take its answer");
        (0..2000).for_each(|number| visitors.answer(number, true));
        assert_eq!(
            visitors.add(|number| number),
            Some(3 + CONNECTIONS_MAX as u64),
            "it has not asked"
        );
    }
}
