//! Manages a node's open client listeners, and applies address and certificate changes from CONFIG
//! SET.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::Poll;

use tokio::task::{AbortHandle, JoinSet, spawn_local};

use super::{BoundListener, Endpoint, accept, is_address_unavailable, scope_at_startup};
use crate::config::{Config, address};
use crate::event_loop::connection::ConnectionSet;
use crate::event_loop::{EventLoop, SharedEventLoop};
use crate::ports::{ListenError, ListenScope, Listeners, Reconfigure, TlsActivation};

fn bind_error(before: &Config, endpoint: &Endpoint, source: io::Error) -> ListenError {
    let is_new_host = before.hosts().all(|(host, _)| host != endpoint.host);
    let setting = if is_new_host || endpoint.kind.at_sentinel {
        "bind"
    } else if endpoint.kind.is_tls {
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
    /// Closes the listener and frees its address immediately. Merely aborting the task would leave
    /// the address bound until the event loop runs again.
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
    scope: ListenScope,
    /// Set if an address in `scope` could not be bound when the scope changed.
    is_incomplete: bool,
}

/// Starts a task for each listener. Also registers the listeners with the event loop, so that it
/// can reconfigure them and serve clients during long-running scripts.
pub(crate) fn spawn<N: Listeners>(
    tasks: &mut JoinSet<()>,
    event_loop: &SharedEventLoop,
    net: &N,
    bound_listeners: Vec<BoundListener<N::Listener>>,
) {
    let connections = Rc::new(ConnectionSet::new(net.clone(), event_loop));
    event_loop.borrow_mut().scripts.set_sockets(connections.clone());
    let mut set = ListenerSet {
        net: net.clone(),
        event_loop: Rc::downgrade(event_loop),
        connections,
        open: Vec::new(),
        scope: scope_at_startup(event_loop.borrow().config()),
        is_incomplete: false,
    };
    for bound_listener in bound_listeners {
        set.start(bound_listener, Some(&mut *tasks));
    }
    event_loop.borrow_mut().listeners = Box::new(set);
}

impl<N: Listeners> ListenerSet<N> {
    /// Spawns a task that accepts connections from a listener. The task is added to `tasks`, if
    /// given.
    fn start(
        &mut self,
        bound_listener: BoundListener<N::Listener>,
        tasks: Option<&mut JoinSet<()>>,
    ) {
        let Some(event_loop) = self.event_loop.upgrade() else { return };
        let direct =
            Rc::new((bound_listener.kind.clone(), self.net.acceptor(&bound_listener.listener)));
        self.connections.add_listener(&direct);
        let endpoint = bound_listener.endpoint.clone();
        let future = accept(
            event_loop,
            self.net.clone(),
            Rc::clone(&self.connections),
            bound_listener,
            direct,
        );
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

    fn close(&mut self, should_close: impl Fn(&Endpoint) -> bool) {
        self.open.extract_if(.., |open| should_close(&open.endpoint)).for_each(OpenListener::close);
    }

    /// Binds an endpoint. Returns `None` for an optional host that is not available on this
    /// machine.
    fn bind(&self, endpoint: &Endpoint) -> io::Result<Option<N::Listener>> {
        match self.net.bind_now(&endpoint.host, endpoint.port, endpoint.kind.is_tls) {
            Err(error) if endpoint.is_optional && is_address_unavailable(&error) => Ok(None),
            bound => bound.map(Some),
        }
    }

    /// Opens the listeners that `after` adds, and then closes those that it removes. If an old
    /// listener uses the same port as a new one, the old listener is closed first, because `*` and
    /// a specific address cannot share a port.
    fn switch(&mut self, before: &Config, after: &Config) -> Result<(), ListenError> {
        let configured = Endpoint::in_scope(after, self.scope);
        for endpoint in &configured {
            if self.is_open(endpoint) {
                continue;
            }
            let mut bound = self.bind(endpoint);
            if bound.as_ref().is_err_and(is_in_use) {
                self.close(|old| old.port == endpoint.port && !configured.contains(old));
                bound = self.bind(endpoint);
            }
            if let Some(listener) = bound.map_err(|error| bind_error(before, endpoint, error))? {
                self.start(endpoint.with_listener(listener), None);
            }
        }
        self.close(|old| !configured.contains(old));
        Ok(())
    }

    /// Reads the certificates if they changed, and test-binds each new address without touching the
    /// open listeners.
    fn prepare(
        &self,
        before: &Config,
        after: &Config,
    ) -> Result<Option<TlsActivation>, ListenError> {
        let activation = (after.tls != before.tls).then(|| self.net.read_tls(&after.tls));
        let tls_activation = activation.transpose().map_err(ListenError::Tls)?;
        let (old, configured) = (Endpoint::all(before), Endpoint::all(after));
        let will_be_freed = |port| {
            self.open
                .iter()
                .any(|it| it.endpoint.port == port && !configured.contains(&it.endpoint))
        };
        // The trial listeners stay open until the end, so that conflicts between two new addresses
        // are detected.
        let mut trials = Vec::new();
        for endpoint in configured.iter().filter(|it| !old.contains(it) && !self.is_open(it)) {
            match self.bind(endpoint) {
                Ok(listener) => trials.push(listener),
                Err(error) if is_in_use(&error) && will_be_freed(endpoint.port) => {}
                Err(error) => return Err(bind_error(before, endpoint, error)),
            }
        }
        drop(trials);
        Ok(tls_activation)
    }
}

impl<N: Listeners> Reconfigure for ListenerSet<N> {
    fn check(&self, before: &Config, after: &Config) -> Result<(), ListenError> {
        self.prepare(before, after).map(drop)
    }

    fn apply(&mut self, before: &Config, after: &Config) -> Result<(), ListenError> {
        let activation = self.prepare(before, after)?;
        if Endpoint::all(before) != Endpoint::all(after) {
            if let Err(error) = self.switch(before, after) {
                if let Err(rollback_error) = self.switch(after, before) {
                    tracing::error!(
                        "failed to reopen a previous listener: {rollback_error}. Restart the node"
                    );
                }
                return Err(error);
            }
            tracing::info!("listening for clients on {}", after.describe_listeners());
        }
        if let Some(activate) = activation {
            activate();
        }
        Ok(())
    }

    fn set_scope(&mut self, config: &Config, scope: ListenScope) {
        if std::mem::replace(&mut self.scope, scope) == scope && !self.is_incomplete {
            return;
        }
        let result = self.switch(config, config);
        let was_incomplete = std::mem::replace(&mut self.is_incomplete, result.is_err());
        match (result, scope) {
            (Err(_), _) if was_incomplete => {}
            (Err(error), _) => tracing::error!("{error}. This node keeps trying"),
            (Ok(()), ListenScope::All) => {
                tracing::info!("listening for clients on {}", config.describe_listeners());
            }
            (Ok(()), ListenScope::Loopback) => tracing::info!(
                "refusing connections from other machines while this node cannot serve"
            ),
        }
    }
}

fn is_in_use(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrInUse
}
