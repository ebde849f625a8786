//! Runs the client connections of a node, and serves them directly while a script blocks their
//! tasks (`crate::event_loop::busy`).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Waker};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::{spawn_local, yield_now};

use super::input::{FREE_INPUT_BYTES, discard};
use super::{
    Connection, READ_BYTES, RequestReader, encode_rejection, reject_connection, with_argv,
};
use crate::client::Client;
use crate::client::session::Endpoints;
use crate::event_loop::busy::{Responder, Sockets};
use crate::event_loop::listeners::kind::DirectListener;
use crate::event_loop::{EventLoop, SharedEventLoop};
use crate::ports::Listeners;
use crate::resp::{Decoded, command_name};
use crate::stats::Traffic;

/// The maximum number of connections accepted from one listener in one pass.
const ACCEPTS_MAX: usize = 256;

/// A connection that is shared between its task and the connection set.
type Shared<S> = RefCell<Connection<S>>;
/// Connections, keyed by client ID.
type ById<S> = BTreeMap<u64, Weak<Shared<S>>>;

/// The listeners and client connections of a node.
pub(crate) struct ConnectionSet<N: Listeners> {
    net: N,
    event_loop: Weak<RefCell<EventLoop>>,
    traffic: Rc<Traffic>,
    listeners: RefCell<Vec<Weak<DirectListener<N::Stream>>>>,
    /// The connections that have a task.
    spawned: Rc<RefCell<ById<N::Stream>>>,
    /// The connections that were accepted during a script. Their tasks are spawned when the script
    /// has ended.
    accepted: RefCell<Vec<Connection<N::Stream>>>,
}

impl<N: Listeners> ConnectionSet<N> {
    pub(crate) fn new(net: N, event_loop: &SharedEventLoop) -> Self {
        let traffic = Rc::clone(&event_loop.borrow().front.stats.activity.traffic);
        let (listeners, spawned, accepted) = Default::default();
        Self { net, event_loop: Rc::downgrade(event_loop), traffic, listeners, spawned, accepted }
    }

    /// Registers a listener, so that connections can be accepted from it while a script runs. It
    /// stays registered until its owner drops it.
    pub(crate) fn add_listener(&self, listener: &Rc<DirectListener<N::Stream>>) {
        let mut listeners = self.listeners.borrow_mut();
        listeners.retain(|listener| listener.strong_count() > 0);
        listeners.push(Rc::downgrade(listener));
    }

    /// Admits or rejects a new connection. This cannot be left to the connection's task, because a
    /// script may start before the task does. Returns true if the connection was admitted.
    pub(crate) fn add(
        &self,
        event_loop: &SharedEventLoop,
        stream: N::Stream,
        endpoints: Endpoints,
    ) -> bool {
        let speaks_tls = endpoints.is_tls;
        let admitted = event_loop.borrow_mut().accept_client(endpoints);
        let is_admitted = admitted.is_ok();
        match admitted {
            Ok(client) => self.spawn(Connection::new(Rc::clone(event_loop), stream, client)),
            // a reply would require a TLS handshake, and the node has no capacity for one
            Err(_) if speaks_tls => {}
            Err(error) => drop(spawn_local(async move { reject_connection(stream, &error).await })),
        }
        is_admitted
    }

    fn spawn(&self, connection: Connection<N::Stream>) {
        let (id, spawned) = (connection.client.id, Rc::clone(&self.spawned));
        let connection = Rc::new(RefCell::new(connection.of_net::<N>()));
        spawned.borrow_mut().insert(id, Rc::downgrade(&connection));
        drop(spawn_local(async move {
            while poll_fn(|context| connection.borrow_mut().poll(context)).await.is_continue() {
                // a task that woke itself would run again before any socket is polled
                yield_now().await;
            }
            spawned.borrow_mut().remove(&id);
        }));
    }

    fn accept_now(&self, responder: &mut Responder<'_>) {
        let Some(event_loop) = self.event_loop.upgrade() else { return };
        let mut accepted = self.accepted.borrow_mut();
        for listener in self.listeners.borrow().iter().filter_map(Weak::upgrade) {
            let (kind, accept) = &*listener;
            for (mut stream, address) in (0..ACCEPTS_MAX).map_while(|_| accept().ok()) {
                let endpoints = kind.prepare(&self.net, &stream, address, responder.config());
                let speaks_tls = endpoints.is_tls;
                match responder.admit(endpoints, accepted.len()) {
                    Ok(client) => {
                        let (event_loop, traffic) =
                            (Rc::clone(&event_loop), Rc::clone(&self.traffic));
                        accepted
                            .push(Connection::with_traffic(event_loop, stream, client, traffic));
                    }
                    Err(_) if speaks_tls => {}
                    Err(error) => drop(self.net.write_now(&mut stream, &encode_rejection(&error))),
                }
            }
        }
    }
}

impl<N: Listeners> Sockets for ConnectionSet<N> {
    fn serve(&self, responder: &mut Responder<'_>) {
        let mut spare = None;
        for connection in self.spawned.borrow().values().filter_map(Weak::upgrade) {
            // A connection is already borrowed if the script is running in its task.
            if let Ok(mut connection) = connection.try_borrow_mut() {
                connection.serve_now(&self.net, responder, &mut spare);
            }
        }
        self.accept_now(responder);
        // Closed connections must not count toward `maxclients`, or they could lock out the client
        // that would kill the script.
        self.accepted.borrow_mut().retain_mut(|connection| {
            let has_ended = connection.serve_now(&self.net, responder, &mut spare);
            if has_ended {
                connection.client.account.close();
            }
            !has_ended
        });
    }

    fn spawn_accepted(&self) -> Vec<Rc<Client>> {
        let spawn = |connection: Connection<N::Stream>| {
            let client = Rc::clone(&connection.client);
            self.spawn(connection);
            client
        };
        self.accepted.take().into_iter().map(spawn).collect()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Answers the commands that have arrived, without using the event loop and without blocking.
    /// Returns true if the connection has ended.
    fn serve_now(
        &mut self,
        net: &impl Listeners<Stream = S>,
        responder: &mut Responder<'_>,
        spare: &mut Option<Box<RequestReader>>,
    ) -> bool {
        if responder.has_killed() || !responder.may_serve(&self.client) {
            return false;
        }
        responder.answer_waiting_reads(&self.client);
        let served = self.answer_input(net, responder, spare).and_then(|()| self.write_now(net));
        self.check_allowance();
        let mut replies = self.client.replies.borrow_mut();
        if served.is_err() {
            replies.abandon();
        }
        replies.wake(); // the task takes over when the script has ended
        let is_done =
            replies.is_closing() || self.client.has_input_ended() && self.reader.is_none();
        let has_ended =
            replies.is_abandoned() || is_done && replies.is_empty() && replies.unsent() == 0;
        if has_ended {
            // Only the task can close the socket. Shut it down now, so that the client does not
            // have to wait.
            let context = &mut Context::from_waker(Waker::noop());
            let _ = Pin::new(&mut self.stream).poll_shutdown(context);
        }
        has_ended
    }

    /// Reads from the socket once and answers all complete commands, provided that the replies can
    /// be sent now.
    fn answer_input(
        &mut self,
        net: &impl Listeners<Stream = S>,
        responder: &mut Responder<'_>,
        spare: &mut Option<Box<RequestReader>>,
    ) -> io::Result<()> {
        let client = &*self.client;
        if !accepts_commands(client, responder) {
            return Ok(());
        }
        let reader = self.reader.take().or_else(|| spare.take());
        let mut reader =
            reader.unwrap_or_else(|| Box::new(RequestReader::new(responder.config().limits())));
        let has_free_memory = client.account.budget().is_half_free();
        let bytes_max = if has_free_memory { READ_BYTES } else { FREE_INPUT_BYTES };
        answer_commands(client, &mut reader, responder, bytes_max);
        if !self.client.has_input_ended() && accepts_commands(client, responder) {
            match net.read_now(&mut self.stream, reader.space_up_to(bytes_max)) {
                Ok(0) => self.client.end_input(),
                Ok(bytes) => {
                    reader.filled += bytes;
                    self.traffic.receive(bytes);
                    answer_commands(client, &mut reader, responder, bytes_max);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        // A request that the client has left incomplete will never run.
        if reader.is_empty() || self.client.has_input_ended() && accepts_commands(client, responder)
        {
            client.account.release_input(0);
            if reader.is_empty() {
                reader.trim();
                *spare = Some(reader);
            }
        } else {
            if reader.usage().0 <= READ_BYTES {
                reader.shrink_to(0);
            }
            client.account.release_input(reader.held_bytes());
            self.reader = Some(reader);
        }
        Ok(())
    }

    fn write_now(&mut self, net: &impl Listeners<Stream = S>) -> io::Result<()> {
        self.withhold_pops_if_closed();
        let mut replies = self.client.replies.borrow_mut();
        if replies.unsent() == 0 {
            return Ok(());
        }
        match net.write_now(&mut self.stream, replies.unsent_output()) {
            Ok(written) => {
                replies.mark_sent(written);
                self.traffic.send(written);
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        replies.discard_sent();
        replies.release_buffers();
        Ok(())
    }
}

/// Whether the client's next command can be answered now. If an earlier reply is pending, a `BUSY`
/// reply would be stuck behind it until the script ends, and by then the command could run
/// normally.
fn accepts_commands(client: &Client, responder: &Responder<'_>) -> bool {
    let must_authenticate = responder.must_authenticate(&client.session.borrow());
    let mut replies = client.replies.borrow_mut();
    !responder.has_killed() && replies.is_empty() && replies.can_run_command_as(must_authenticate)
}

/// Answers the complete commands in `reader`. An incomplete command is rejected and skipped once it
/// exceeds `bytes_max`.
fn answer_commands(
    client: &Client,
    reader: &mut RequestReader,
    responder: &mut Responder<'_>,
    bytes_max: usize,
) {
    while accepts_commands(client, responder) {
        if reader.discard.is_some() && !discard(client, reader) || reader.start == reader.filled {
            return;
        }
        let must_authenticate = responder.must_authenticate(&client.session.borrow());
        reader.decoder.set_limits(responder.config().limits(), must_authenticate);
        let input = &reader.input[reader.start..reader.filled];
        match reader.decoder.decode(input) {
            Decoded::Command { consumed } => {
                let source = reader.decoder.unquoted().unwrap_or(input);
                if !with_argv(source, reader.decoder.argv(), |argv| responder.run(client, argv)) {
                    return;
                }
                reader.start += consumed;
                if client.account.is_unauthenticated()
                    && client.session.borrow().login.is_authenticated()
                {
                    client.account.record_login();
                }
            }
            Decoded::NeedMore if input.len() <= bytes_max => return,
            Decoded::NeedMore => {
                let name = command_name(input);
                responder.reject_large(client, name.get(..FREE_INPUT_BYTES).unwrap_or(name));
                reader.begin_discard();
            }
            Decoded::Error(error) => client.close_with_error(error),
        }
    }
}
