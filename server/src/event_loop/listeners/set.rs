//! The open client listeners of a node, and how CONFIG SET changes their addresses and certificates.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::Poll;

use tokio::task::{AbortHandle, JoinSet, spawn_local};

use super::{Endpoint, Entrance, accept, is_missing};
use crate::config::{Config, address};
use crate::event_loop::connection::ConnectionSet;
use crate::event_loop::{EventLoop, SharedEventLoop};
use crate::ports::{ListenError, Listeners, Reconfigure, Renewal};

fn bind_error(before: &Config, endpoint: &Endpoint, source: io::Error) -> ListenError {
    let is_new_host = before.hosts().all(|(host, _)| host != endpoint.host);
    let setting = if is_new_host || endpoint.kind.at_sentinel {
        "bind"
    } else if endpoint.kind.speaks_tls {
        "tls-port"
    } else {
        "port"
    };
    ListenError::Bind { setting, address: address(&endpoint.host, endpoint.port), source }
}

/// The future that owns a listener and accepts from it. `None` once the listener is closed.
type AcceptLoop = RefCell<Option<Pin<Box<dyn Future<Output = ()>>>>>;

/// An open TCP listener.
struct OpenListener {
    endpoint: Endpoint,
    accept_loop: Weak<AcceptLoop>,
    task: AbortHandle,
}

impl OpenListener {
    /// Frees the address at once. An aborted task alone would hold it until the event loop runs again.
    fn close(self) {
        drop(self.accept_loop.upgrade().and_then(|accept_loop| accept_loop.take()));
        self.task.abort();
    }
}

struct ListenerSet<N: Listeners> {
    net: N,
    event_loop: Weak<RefCell<EventLoop>>,
    connections: Rc<ConnectionSet<N>>,
    open: Vec<OpenListener>,
}

/// Starts a task for each listener. Lets the event loop change the listeners, and serve them and their connections during long scripts.
pub(crate) fn spawn<N: Listeners>(
    tasks: &mut JoinSet<()>,
    event_loop: &SharedEventLoop,
    net: &N,
    entrances: Vec<Entrance<N::Listener>>,
) {
    let connections = Rc::new(ConnectionSet::new(net.clone(), event_loop));
    event_loop.borrow_mut().scripts.serve(connections.clone());
    let mut set = ListenerSet {
        net: net.clone(),
        event_loop: Rc::downgrade(event_loop),
        connections,
        open: Vec::new(),
    };
    for entrance in entrances {
        set.start(entrance, Some(&mut *tasks));
    }
    event_loop.borrow_mut().listeners = Box::new(set);
}

impl<N: Listeners> ListenerSet<N> {
    /// Accepts from a listener in a new task, which joins `tasks` if they are given.
    fn start(&mut self, entrance: Entrance<N::Listener>, tasks: Option<&mut JoinSet<()>>) {
        let Some(event_loop) = self.event_loop.upgrade() else { return };
        let direct = Rc::new((entrance.kind.clone(), self.net.acceptor(&entrance.listener)));
        self.connections.add_listener(&direct);
        let endpoint = entrance.endpoint.clone();
        let future =
            accept(event_loop, self.net.clone(), Rc::clone(&self.connections), entrance, direct);
        let owned: Rc<AcceptLoop> = Rc::new(RefCell::new(Some(Box::pin(future))));
        let accept_loop = Rc::downgrade(&owned);
        let run = poll_fn(move |context| {
            owned.borrow_mut().as_mut().map_or(Poll::Ready(()), |it| it.as_mut().poll(context))
        });
        let task = match tasks {
            Some(tasks) => tasks.spawn_local(run),
            None => spawn_local(run).abort_handle(),
        };
        self.open.extend(endpoint.map(|endpoint| OpenListener { endpoint, accept_loop, task }));
    }

    fn is_open(&self, endpoint: &Endpoint) -> bool {
        self.open.iter().any(|open| open.endpoint == *endpoint)
    }

    fn close(&mut self, is_due: impl Fn(&Endpoint) -> bool) {
        self.open.extract_if(.., |open| is_due(&open.endpoint)).for_each(OpenListener::close);
    }

    /// Returns `None` for an optional host that this machine lacks.
    fn bind(&self, endpoint: &Endpoint) -> io::Result<Option<N::Listener>> {
        match self.net.bind_now(&endpoint.host, endpoint.port, endpoint.kind.speaks_tls) {
            Err(error) if endpoint.is_optional && is_missing(&error) => Ok(None),
            bound => bound.map(Some),
        }
    }

    /// Opens the listeners that `after` adds, and then closes those that it removes. A listener that holds the port of a new one is closed
    /// first, because `*` and a single address cannot share a port.
    fn switch(&mut self, before: &Config, after: &Config) -> Result<(), ListenError> {
        let wanted = Endpoint::all(after);
        for endpoint in &wanted {
            if self.is_open(endpoint) {
                continue;
            }
            let mut bound = self.bind(endpoint);
            if bound.as_ref().is_err_and(is_in_use) {
                self.close(|old| old.port == endpoint.port && !wanted.contains(old));
                bound = self.bind(endpoint);
            }
            if let Some(listener) = bound.map_err(|why| bind_error(before, endpoint, why))? {
                self.start(endpoint.with(listener), None);
            }
        }
        self.close(|old| !wanted.contains(old));
        Ok(())
    }

    /// Reads changed certificates, and tries each new address without touching the open listeners.
    fn prepare(&self, before: &Config, after: &Config) -> Result<Option<Renewal>, ListenError> {
        let renewal = (after.tls != before.tls).then(|| self.net.read_tls(&after.tls));
        let renewal = renewal.transpose().map_err(ListenError::Tls)?;
        let (old, wanted) = (Endpoint::all(before), Endpoint::all(after));
        let will_be_freed = |port| {
            self.open.iter().any(|it| it.endpoint.port == port && !wanted.contains(&it.endpoint))
        };
        // The trial listeners stay open until the end, so that two new addresses that collide are noticed.
        let mut trials = Vec::new();
        for endpoint in wanted.iter().filter(|it| !old.contains(it) && !self.is_open(it)) {
            match self.bind(endpoint) {
                Ok(listener) => trials.push(listener),
                Err(error) if is_in_use(&error) && will_be_freed(endpoint.port) => {}
                Err(error) => return Err(bind_error(before, endpoint, error)),
            }
        }
        drop(trials);
        Ok(renewal)
    }
}

impl<N: Listeners> Reconfigure for ListenerSet<N> {
    fn check(&self, before: &Config, after: &Config) -> Result<(), ListenError> {
        self.prepare(before, after).map(drop)
    }

    fn apply(&mut self, before: &Config, after: &Config) -> Result<(), ListenError> {
        let renewal = self.prepare(before, after)?;
        if Endpoint::all(before) != Endpoint::all(after) {
            if let Err(error) = self.switch(before, after) {
                if let Err(lost) = self.switch(after, before) {
                    tracing::error!("{lost}, where this node listened before. Restart the node");
                }
                return Err(error);
            }
            tracing::info!("listening for clients on {}", after.describe_listeners());
        }
        if let Some(renew) = renewal {
            renew();
        }
        Ok(())
    }
}

fn is_in_use(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrInUse
}
