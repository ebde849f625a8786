//! Opens authenticated streams to one node, however slow the name server or the network is. The
//! node is a member of this cluster or of another shard.
//!
//! Name lookups run in the background and are never cancelled. While they are slow or fail, the
//! addresses from the last successful lookup are used.
//!
//! No single timeout suits a connection attempt. A short one fails forever on a slow network, and a
//! long one delays recovery after a partition. One attempt therefore gets a long timeout, and short
//! attempts run beside it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use atomic_refcell::AtomicRefCell;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use super::frame::with_timeout;
use super::{LogLimit, auth};
use crate::ports::{Net, Stream, Task};

/// The timeout of a short attempt, and the interval between two of them.
pub(super) const ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);
/// How long an attempt waits for a new lookup if earlier addresses are known.
const LOOKUP_WAIT: Duration = Duration::from_millis(50);

/// A stream whose remote end has proven that it knows the secret.
pub struct Authenticated {
    /// The open stream.
    pub stream: Box<dyn Stream>,
    /// The time that connecting and authenticating took.
    pub took: Duration,
}

/// The result of a node's name lookups.
#[derive(Default)]
struct Addresses {
    /// The addresses from the last successful lookup. The one that last worked comes first.
    known: AtomicRefCell<Vec<SocketAddr>>,
    lookup_ended: Notify,
    /// Whether any lookup has succeeded or failed.
    has_result: AtomicBool,
    warnings: AtomicRefCell<LogLimit>,
}

impl Addresses {
    /// Replaces the addresses, and keeps the order of those that were known.
    fn replace(&self, mut found: Vec<SocketAddr>) {
        let mut old = self.known.borrow_mut();
        found.sort_by_key(|address| old.iter().position(|it| it == address).unwrap_or(usize::MAX));
        *old = found;
    }

    /// Moves the first address to the end, so that the next long attempt uses another one.
    fn rotate(&self) {
        let mut known = self.known.borrow_mut();
        if !known.is_empty() {
            known.rotate_left(1);
        }
    }

    fn prefer(&self, address: SocketAddr) {
        self.known.borrow_mut().sort_by_key(|other| *other != address);
    }
}

/// Connects to one node, and remembers its addresses.
pub struct Dialer {
    net: Arc<dyn Net>,
    host: String,
    port: u16,
    addresses: Arc<Addresses>,
    /// Holds at most one task, because a real lookup occupies a thread until it ends.
    lookup: AtomicRefCell<Option<Task>>,
}

impl Dialer {
    /// Creates a dialer for `port` on `host`, which is a name or an IP address.
    pub fn new(net: Arc<dyn Net>, host: String, port: u16) -> Self {
        Self { net, host, port, addresses: Arc::default(), lookup: AtomicRefCell::default() }
    }

    /// Returns whether the first lookup of the name has yet to end.
    pub(super) fn is_resolving(&self) -> bool {
        !self.addresses.has_result.load(Relaxed)
    }

    /// Returns the stream of the first attempt that connects and passes `authenticate`.
    ///
    /// # Errors
    /// The long attempt has failed.
    pub async fn open<F: Future<Output = io::Result<Box<dyn Stream>>>>(
        &self,
        authenticate: impl Fn(Box<dyn Stream>) -> F,
    ) -> io::Result<Authenticated> {
        let attempt = |number| self.attempt(number, &authenticate);
        let short_attempts = async {
            let (mut number, mut started) = (0, Instant::now());
            loop {
                sleep_until(started + ATTEMPT_INTERVAL).await;
                (number, started) = (number + 1, Instant::now());
                if let Ok(opened) = with_timeout(ATTEMPT_INTERVAL, attempt(number)).await {
                    return opened;
                }
            }
        };
        tokio::select! {
            biased; // either stream will do
            opened = with_timeout(auth::TIMEOUT, attempt(0)) => {
                opened.inspect_err(|_| self.addresses.rotate())
            }
            opened = short_attempts => Ok(opened),
        }
    }

    /// Authenticates the first address that accepts a connection. Each `number` starts with another
    /// address, so that a silent address does not hide the rest.
    async fn attempt<F: Future<Output = io::Result<Box<dyn Stream>>>>(
        &self,
        number: usize,
        authenticate: &impl Fn(Box<dyn Stream>) -> F,
    ) -> io::Result<Authenticated> {
        let addresses = self.look_up().await;
        let mut last_error = io::Error::other("the host name has no known address");
        for address in addresses.iter().cycle().skip(number).take(addresses.len()) {
            let started = Instant::now();
            match self.net.connect(&self.host, *address).await {
                Ok(stream) => {
                    let stream = authenticate(stream).await?;
                    self.addresses.prefer(*address);
                    return Ok(Authenticated { stream, took: started.elapsed() });
                }
                // An untrusted certificate says more than another address's refusal.
                Err(_) if last_error.kind() == io::ErrorKind::PermissionDenied => {}
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Starts a lookup unless one is running, and returns the addresses to try.
    async fn look_up(&self) -> Vec<SocketAddr> {
        let ended = self.addresses.lookup_ended.notified();
        let is_new = self.begin_lookup();
        if self.addresses.known.borrow().is_empty() {
            ended.await;
        } else if is_new {
            let _ = timeout(LOOKUP_WAIT, ended).await; // a later attempt uses a late result
        }
        self.addresses.known.borrow().clone()
    }

    /// Returns false if a lookup is already running.
    fn begin_lookup(&self) -> bool {
        let mut lookup = self.lookup.borrow_mut();
        if lookup.as_ref().is_some_and(|it| !it.0.is_finished()) {
            return false;
        }
        let (net, addresses) = (Arc::clone(&self.net), Arc::clone(&self.addresses));
        let (host, port) = (self.host.clone(), self.port);
        *lookup = Some(self.net.spawn(Box::pin(async move {
            match net.resolve(&host, port).await {
                Ok(found) => addresses.replace(found),
                Err(error) => {
                    let line = format!(
                        "cannot resolve {host}, the host of another node: {error}. Retrying, and \
                         using its last known address, if any"
                    );
                    if addresses.warnings.borrow_mut().admit(&line) {
                        tracing::warn!("{line}");
                    }
                }
            }
            addresses.has_result.store(true, Relaxed);
            addresses.lookup_ended.notify_waiters();
        })));
        true
    }
}
