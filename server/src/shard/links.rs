//! The tasks that dial, accept and serve the connections between shards.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::shard::{Layout, Shard};
use steadfast_replication::ports::{Listener, Net, Stream, Task, bind_first};
use steadfast_replication::transport::shard::ShardAuth;
use steadfast_replication::transport::{ConnectionTasks, Dialer, KeepOpen, LogLimit, frame};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, BufReader, DuplexStream};
use tokio::sync::{Notify, Semaphore};
use tokio::task::{AbortHandle, JoinSet, coop};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::connection::{
    self, INPUT_BYTES_MAX, SILENCE_MAX, SMALL_FRAME_BYTES, unexpected_frame, within,
};
use super::directory::{Admission, Direction, Directory, Link, ShardView};
use super::outbox::Outbox;
use super::problems::{Faults, LinkProblems};
use super::wire::{
    Body, CHUNK_BYTES, Command, Hello, Published, Refusal, Request, RequestFrame, Response, Status,
};
use crate::config::{ShardSettings, address};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// The pause before a node is dialled again. It doubles with each failure, up to the second value.
const REDIAL_PAUSES: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];
/// The estimated memory of a link, in bytes.
pub(crate) const LINK_BYTES: usize = 4 * SMALL_FRAME_BYTES;
/// How many copies of the definitions may be in memory for other shards at once.
const COPIES_MAX: usize = 2;
/// How long a request waits for a connection. Another node of the same shard may answer sooner.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A connection is reused for another request within this time. The other end counts it toward the
/// time in which it may log that request.
const IDLE_MAX: Duration = Duration::from_secs(2);

/// A shard's position in the layout, and the host and the port of one of its nodes.
type Target = (usize, (String, u16));

/// A connection whose request has ended, with the time at which it did.
type IdleConnection = (Target, Instant, Box<dyn Stream>);

/// Handles what the other shards send.
pub(crate) trait Receiver: Clone + 'static {
    /// Returns this node's estimate of log time.
    fn log_time(&self) -> UnixMillis;
    /// Returns the layout for other shards. It is empty if this node must not affect them.
    fn layout(&self) -> Bytes;
    /// Logs what only this layout of another shard knows, if anything.
    async fn merge(&self, layout: Bytes);
    /// Delivers a published message to this node's subscribers.
    fn deliver(&self, channel: &[u8], payload: &[u8]);
    /// Runs this shard's part of a search, and writes the reply to `output`.
    async fn search(&self, command: &Command, output: DuplexStream);
    /// Answers any other request, or returns `None` if its outcome is unknown. `accepted` is a log time
    /// from before the request was sent.
    async fn respond(&self, request: Request, accepted: UnixMillis) -> Option<Response>;
}

/// Why a [`Request`] got no response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RequestError {
    /// No node has received the request.
    NotSent,
    /// A node may have received the request. It was waiting for it before this time.
    Unanswered(Instant),
}

/// The links of this node, shared by their tasks and the event loop.
pub(crate) struct Links {
    net: Arc<dyn Net>,
    auth: ShardAuth,
    dialers: RefCell<BTreeMap<Target, Rc<Dialer>>>,
    directory: RefCell<Directory>,
    /// Notified when the directory or this node's status has changed.
    changed: Notify,
    status: RefCell<Rc<Status>>,
    outbox: RefCell<Outbox>,
    /// Notified when there is a new status or message to send.
    has_output: Notify,
    /// Notified when the outbox has removed a link.
    overflowed: Notify,
    overflow_count: Cell<u64>,
    faults: RefCell<Faults>,
    input: Semaphore,
    copies: Semaphore,
    idle: RefCell<Vec<IdleConnection>>,
    next_link: Cell<u64>,
    log_limit: RefCell<LogLimit>,
}

/// Removes a link from the directory and the outbox when its task ends or is aborted.
struct OpenLink<'a>(&'a Links, Link);

impl Drop for OpenLink<'_> {
    fn drop(&mut self) {
        let Self(links, link) = *self;
        links.directory.borrow_mut().remove(link);
        links.outbox.borrow_mut().remove_link(link.number);
        links.changed.notify_waiters();
    }
}

impl Links {
    pub(crate) fn new(net: Box<dyn Net>, auth: ShardAuth) -> Self {
        Self {
            net: net.into(),
            auth,
            dialers: RefCell::default(),
            directory: RefCell::default(),
            changed: Notify::new(),
            status: RefCell::default(),
            outbox: RefCell::default(),
            has_output: Notify::new(),
            overflowed: Notify::new(),
            overflow_count: Cell::new(0),
            faults: RefCell::default(),
            input: Semaphore::new(INPUT_BYTES_MAX),
            copies: Semaphore::new(COPIES_MAX),
            idle: RefCell::default(),
            next_link: Cell::new(0),
            log_limit: RefCell::default(),
        }
    }

    /// Adopts the applied layout, and sends this node's status if it has changed.
    pub(crate) fn update(&self, layout: &Layout, status: Status) {
        self.idle.borrow_mut().retain(|(_, since, _)| since.elapsed() < IDLE_MAX);
        let is_new = **self.status.borrow() != status;
        if is_new {
            self.status.replace(Rc::new(status));
            self.has_output.notify_waiters();
        }
        let has_changed = self.directory.borrow_mut().set_layout(layout);
        if has_changed {
            self.idle.take(); // they may lead to a group that was replaced
        }
        if has_changed || is_new {
            self.changed.notify_waiters();
        }
        self.faults.borrow_mut().update(&self.directory.borrow(), layout.version());
    }

    /// Returns the lasting faults of this node, whose definitions have this version.
    pub(crate) fn problems(&self, version: u64) -> LinkProblems {
        self.faults.borrow().problems(&self.directory.borrow(), version)
    }

    /// Returns how many links were closed because too many published messages were waiting.
    pub(crate) const fn overflow_count(&self) -> u64 {
        self.overflow_count.get()
    }

    /// Waits until `find` returns a value. It is called again after every change of a status.
    pub(crate) async fn wait_for<T>(&self, mut find: impl FnMut() -> Option<T>) -> T {
        loop {
            if let Some(found) = find() {
                return found;
            }
            self.changed.notified().await;
        }
    }

    /// Describes another shard, given its position and its entry in the layout.
    pub(crate) fn view(&self, shard: usize, recorded: &Shard) -> ShardView {
        self.directory.borrow().view(shard, recorded)
    }

    /// Returns the status that this node sends.
    pub(crate) fn own_status(&self) -> Status {
        Status::clone(&self.status.borrow())
    }

    /// Returns the highest version of the definitions on any linked node of another shard.
    pub(crate) fn version_of(&self, shard: usize) -> Option<u64> {
        self.directory.borrow().version_of(shard)
    }

    /// Returns the digest of the slot map of another shard, if a node of it is linked.
    pub(crate) fn map_digest_of(&self, shard: usize) -> Option<u64> {
        self.directory.borrow().best_report(shard).map(|status| status.map_digest)
    }

    /// Returns a revision that no fencing token of another shard has exceeded, if a node of it is linked.
    pub(crate) fn revision_max_of(&self, shard: usize) -> Option<u64> {
        self.directory.borrow().best_report(shard).map(|status| status.revision_max)
    }

    /// Makes [`Self::wait_for`] check its condition, because this node's state has changed.
    pub(crate) fn notify_changed(&self) {
        self.changed.notify_waiters();
    }

    /// Sends a published message to every linked node, at most once. `free_bytes` is the unused
    /// memory for clients.
    pub(crate) fn publish(&self, channel: &[u8], payload: &[u8], free_bytes: usize) {
        let removed = self.outbox.borrow_mut().push(free_bytes, |out| {
            let [channel, payload] = [channel, payload].map(Bytes::copy_from_slice);
            connection::encode(out, Some(Body::Published(Published { channel, payload })));
        });
        self.has_output.notify_waiters();
        if removed > 0 {
            self.overflowed.notify_waiters();
        }
    }

    /// Returns the estimated bytes of all links and their buffers.
    pub(crate) fn memory_bytes(&self) -> usize {
        (self.directory.borrow().link_count() + self.idle.borrow().len()) * LINK_BYTES
            + self.outbox.borrow().memory_bytes()
            + (INPUT_BYTES_MAX - self.input.available_permits())
    }

    /// Sends a request to the first node of a shard that can be reached, and awaits the response.
    ///
    /// # Errors
    /// No node can be reached, or the node does not answer.
    pub(crate) async fn request(
        &self,
        shard: usize,
        request: Request,
    ) -> Result<Response, RequestError> {
        let addresses = self.directory.borrow().addresses_of(shard);
        for target in addresses.into_iter().map(|address| (shard, address)) {
            let Some(mut stream) = self.take_connection(&target).await else { continue };
            let unanswered = RequestError::Unanswered(Instant::now());
            connection::write(&mut stream, Some(request.into())).await.or(Err(unanswered))?;
            let Ok(Some(Body::Response(response))) =
                connection::read(&mut stream, &self.input).await
            else {
                return Err(unanswered);
            };
            self.idle.borrow_mut().push((target, Instant::now(), stream));
            return Ok(response);
        }
        Err(RequestError::NotSent)
    }

    /// Runs a search on one node of a shard. Later attempts choose other nodes. Passes the bytes of
    /// the reply to `receive` for as long as that returns true. Returns `None` if they are incomplete.
    pub(crate) async fn search(
        &self,
        (shard, attempt): (usize, usize),
        command: &Command,
        mut receive: impl FnMut(&[u8]) -> bool,
    ) -> Option<()> {
        let addresses = self.directory.borrow().addresses_of(shard);
        let target = (shard, addresses.get(attempt.checked_rem(addresses.len())?)?.clone());
        let mut stream = self.take_connection(&target).await?;
        connection::write(&mut stream, Some(Request::Search(command.clone()).into())).await.ok()?;
        loop {
            // Another node of the shard may answer sooner than one that misses a heartbeat.
            let frame = within(2 * HEARTBEAT_INTERVAL, connection::read(&mut stream, &self.input));
            match frame.await.ok()? {
                None => {}
                Some(Body::Response(response)) if response.bytes.is_empty() => break,
                Some(Body::Response(response)) if receive(&response.bytes) => {}
                Some(_) => return None,
            }
        }
        self.idle.borrow_mut().push((target, Instant::now(), stream));
        Some(())
    }

    /// Returns an idle connection to a node, or a new one.
    async fn take_connection(&self, target: &Target) -> Option<Box<dyn Stream>> {
        loop {
            let idle = self.idle.borrow_mut().extract_if(.., |it| it.0 == *target).next();
            let Some((_, since, mut stream)) = idle else { break };
            // A request on a connection that has been closed would have an unknown outcome.
            let is_open = tokio::select! {
                biased; // only what has already arrived counts
                _ = stream.read_u8() => false,
                () = ready(()) => true,
            };
            if is_open && since.elapsed() < IDLE_MAX {
                return Some(stream);
            }
        }
        let (stream, refusal) = within(CONNECT_TIMEOUT, self.connect(target)).await.ok()?;
        refusal.is_none().then_some(stream)
    }

    /// Listens on `port` at the first address of `host` that can be bound. A name that does not
    /// resolve is looked up again, as for the peer port.
    ///
    /// # Errors
    /// No address can be bound.
    pub(crate) async fn bind(&self, host: &str, port: u16) -> io::Result<Box<dyn Listener>> {
        loop {
            match self.net.resolve(host, port).await {
                Ok(addresses) => return Ok(bind_first(&*self.net, addresses).await?.0),
                Err(_) => sleep(REDIAL_PAUSES[1]).await,
            }
        }
    }

    /// Serves the connections of `listener` for as long as the node runs.
    pub(crate) async fn accept_all(
        self: Rc<Self>,
        mut listener: Box<dyn Listener>,
        receiver: impl Receiver,
    ) {
        let mut tasks = ConnectionTasks::new(listener.connections_max() + ShardSettings::LINKS_MAX);
        loop {
            let Ok((stream, peer)) = listener.accept().await else {
                sleep(REDIAL_PAUSES[0]).await; // the process may be out of file descriptors
                continue;
            };
            let (links, receiver) = (Rc::clone(&self), receiver.clone());
            // The dialer logs the errors, because it knows which node it wanted to reach.
            let serve = move |keep_open| {
                Task(tokio::task::spawn_local(async move {
                    drop(links.accept(stream, keep_open, receiver).await);
                }))
            };
            tasks.spawn(peer.ip(), serve).await;
        }
    }

    /// Keeps a link open to each known node of the other shards, for as long as the node runs.
    pub(crate) async fn dial_all(self: Rc<Self>, receiver: impl Receiver) {
        let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<_, AbortHandle>::new());
        loop {
            let wanted: BTreeSet<Target> = {
                let directory = self.directory.borrow();
                let of =
                    |shard| directory.addresses_of(shard).into_iter().map(move |it| (shard, it));
                directory.others().flat_map(of).collect()
            };
            running.iter().filter(|(it, _)| !wanted.contains(it)).for_each(|(_, it)| it.abort());
            running.retain(|target, _| wanted.contains(target));
            self.dialers.borrow_mut().retain(|target, _| wanted.contains(target));
            for target in wanted {
                let dial = Rc::clone(&self).dial(target.clone(), receiver.clone());
                running.entry(target).or_insert_with(|| tasks.spawn_local(dial));
            }
            tokio::select! {
                biased; // a panic must stop the node
                Some(Err(error)) = tasks.join_next() => assert!(error.is_cancelled(), "{error}"),
                () = self.changed.notified() => {}
            }
        }
    }

    async fn dial(self: Rc<Self>, target: Target, receiver: impl Receiver) {
        let (&(shard, (ref host, port)), mut pause) = (&target, REDIAL_PAUSES[0]);
        loop {
            let generations = self.directory.borrow().generations(shard);
            let error = match self.connect(&target).await {
                _ if generations != self.directory.borrow().generations(shard) => continue,
                Ok((stream, Some(refusal))) => {
                    self.handle_refusal(shard, stream, refusal, &receiver).await
                }
                Ok((stream, None)) => {
                    pause = REDIAL_PAUSES[0];
                    let link = self.open_link(shard, Direction::Dialled);
                    self.outbox.borrow_mut().add_link(link.1.number);
                    self.serve(stream, link, None, &receiver).await
                }
                Err(error) => error,
            };
            let line = format!(
                "no link to shard {} at {}: {error}. Messages that are published meanwhile do not \
                 reach that node. If all addresses of that shard have changed, run `steadfast shard replace`",
                self.directory.borrow().name_of(shard),
                address(host, port)
            );
            if self.log_limit.borrow_mut().admit(&line) {
                tracing::warn!("{line}");
            }
            sleep(pause).await;
            pause = (2 * pause).min(REDIAL_PAUSES[1]);
        }
    }

    /// Opens a connection, and returns it with the refusal of the other end, if any.
    async fn connect(&self, target: &Target) -> io::Result<(Box<dyn Stream>, Option<Refusal>)> {
        let &(shard, (ref host, port)) = target;
        let (from, to, hello) = {
            let (directory, status) = (self.directory.borrow(), self.status.borrow());
            let local = directory.local_id().zip(directory.local_group());
            let (id, from) = local
                .filter(|_| directory.others().any(|it| it == shard))
                .ok_or(io::ErrorKind::NotFound)?;
            let node = status.nodes.iter().find(|it| it.id == status.node).cloned();
            let hello =
                Hello { from, to: directory.group_of(shard), node: node.unwrap_or_default() };
            (id, directory.id_of(shard), hello)
        };
        let new = || Rc::new(Dialer::new(Arc::clone(&self.net), host.clone(), port));
        let dialer = Rc::clone(self.dialers.borrow_mut().entry(target.clone()).or_insert_with(new));
        let opened = dialer.open(|mut stream| async move {
            self.auth.dial(&mut stream, from, to).await.map(|()| stream)
        });
        let mut stream = Box::pin(opened).await?.stream;
        connection::write(&mut stream, Some(Body::Hello(hello))).await?;
        match within(CONNECT_TIMEOUT, connection::read(&mut stream, &self.input)).await? {
            None => Ok((stream, None)),
            Some(Body::Refusal(refusal)) => Ok((stream, Some(refusal))),
            Some(_) => Err(unexpected_frame()),
        }
    }

    /// Exchanges what may let the next attempt succeed. Returns the reason of the refusal.
    async fn handle_refusal(
        &self,
        shard: usize,
        mut stream: Box<dyn Stream>,
        Refusal { layout, status }: Refusal,
        receiver: &impl Receiver,
    ) -> io::Error {
        let reason = if let Some(status) = status {
            self.directory.borrow_mut().record_unlinked(shard, status);
            self.changed.notify_waiters();
            "it knows this shard at other addresses, so this node may be a copy"
        } else {
            let own = Refusal { layout: receiver.layout(), status: None };
            drop(connection::write(&mut stream, Some(Body::Refusal(own))).await);
            "it is detached, or one of the two shards has an outdated layout"
        };
        receiver.merge(layout).await;
        io::Error::new(io::ErrorKind::PermissionDenied, reason)
    }

    async fn accept(
        &self,
        mut stream: Box<dyn Stream>,
        keep_open: KeepOpen,
        receiver: impl Receiver,
    ) -> io::Result<()> {
        let local = self.directory.borrow().local_id();
        let peer = self.auth.accept(&mut stream, local).await?;
        keep_open.set(true);
        let Some(Body::Hello(hello)) = connection::read(&mut stream, &self.input).await? else {
            return Err(unexpected_frame());
        };
        let admission = self.directory.borrow().admit(peer, &hello);
        let Admission::Accept(shard) = admission else {
            return self.refuse(stream, admission, &receiver).await;
        };
        let (link, mut accepted) =
            (self.open_link(shard, Direction::Accepted), receiver.log_time());
        connection::write(&mut stream, None).await?;
        loop {
            let request = match connection::read(&mut stream, &self.input).await? {
                _ if !self.directory.borrow().is_wanted(link.1) => return Ok(()),
                Some(Body::Status(status)) => {
                    return Err(self.serve(stream, link, Some(status), &receiver).await);
                }
                Some(Body::Request(RequestFrame { kind: Some(request) })) => request,
                _ => return Err(unexpected_frame()),
            };
            accepted = self.answer(&mut stream, request, accepted, &receiver).await?;
        }
    }

    /// Tells a dialer what this node knows. Takes nothing from one that may be a copy.
    async fn refuse(
        &self,
        mut stream: Box<dyn Stream>,
        reason: Admission,
        receiver: &impl Receiver,
    ) -> io::Result<()> {
        let status = (reason == Admission::OtherAddress).then(|| self.own_status());
        let refusal = Refusal { layout: receiver.layout(), status };
        connection::write(&mut stream, Some(Body::Refusal(refusal))).await?;
        if reason == Admission::OtherGroup
            && let Some(Body::Refusal(theirs)) = connection::read(&mut stream, &self.input).await?
        {
            receiver.merge(theirs.layout).await;
        }
        Ok(())
    }

    /// Answers a request that was sent after log time `accepted`. Returns such a time for the next
    /// request of the connection.
    async fn answer(
        &self,
        stream: &mut Box<dyn Stream>,
        request: Request,
        accepted: UnixMillis,
        receiver: &impl Receiver,
    ) -> io::Result<UnixMillis> {
        let _permit = match &request {
            Request::Search(command) => {
                let begun = receiver.log_time();
                return answer_search(stream, command, receiver).await.map(|()| begun);
            }
            Request::Definitions(()) => self.copies.acquire().await.ok(),
            _ => None,
        };
        let response = receiver.respond(request, accepted).await;
        let (response, answered) = (response.ok_or(io::ErrorKind::TimedOut)?, receiver.log_time());
        connection::write(stream, Some(Body::Response(response))).await.map(|()| answered)
    }

    fn open_link(&self, shard: usize, direction: Direction) -> OpenLink<'_> {
        let number = self.next_link.replace(self.next_link.get() + 1);
        let generations = self.directory.borrow().generations(shard);
        OpenLink(self, Link { number, shard, generations, direction })
    }

    /// Serves a link until it fails. `first` is the other end's status, if it has been read.
    async fn serve(
        &self,
        stream: Box<dyn Stream>,
        open: OpenLink<'_>,
        first: Option<Status>,
        receiver: &impl Receiver,
    ) -> io::Error {
        let ((reader, mut writer), link) = (tokio::io::split(stream), open.1);
        let mut reader = BufReader::with_capacity(SMALL_FRAME_BYTES, reader);
        let overflow = async {
            while link.direction == Direction::Accepted
                || self.outbox.borrow().has_link(link.number)
            {
                self.overflowed.notified().await;
            }
            self.overflow_count.update(|count| count + 1);
            Err(io::Error::other("too many published messages are waiting to be sent to it"))
        };
        let Err(error) = tokio::select! {
            biased; // the order does not matter
            ended = overflow => ended,
            ended = self.send(&mut writer, link) => ended,
            ended = self.receive(&mut reader, link, first, receiver) => ended,
        };
        error
    }

    async fn send(&self, writer: &mut (impl AsyncWrite + Unpin), link: Link) -> io::Result<!> {
        let mut sent: Option<Rc<Status>> = None;
        let mut heartbeat_at = Instant::now();
        loop {
            let status = Rc::clone(&self.status.borrow());
            let chunk = self.outbox.borrow_mut().next(link.number);
            if !sent.as_ref().is_some_and(|sent| Rc::ptr_eq(sent, &status)) {
                connection::write(writer, Some(Body::Status(Status::clone(&status)))).await?;
                sent = Some(status);
            } else if let Some(chunk) = chunk {
                frame::write_encoded(writer, &chunk, SILENCE_MAX).await?;
                self.outbox.borrow_mut().advance(link.number);
            } else if Instant::now() >= heartbeat_at {
                connection::write(writer, None).await?;
            } else {
                let _ = timeout_at(heartbeat_at, self.has_output.notified()).await;
                continue;
            }
            heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
        }
    }

    async fn receive(
        &self,
        reader: &mut (impl AsyncRead + Unpin),
        link: Link,
        first: Option<Status>,
        receiver: &impl Receiver,
    ) -> io::Result<!> {
        let (mut next, mut node) = (first.map(Body::Status), None);
        loop {
            if !self.directory.borrow().is_wanted(link) {
                return Err(io::Error::other("one of the two groups was replaced or removed"));
            }
            if node.is_some_and(|node| !self.directory.borrow().is_current(link, node)) {
                return Err(io::Error::other("a later link has replaced this one"));
            }
            match next {
                Some(Body::Status(status)) => {
                    node = Some(status.node);
                    self.directory.borrow_mut().record(link, status);
                    self.changed.notify_waiters();
                }
                Some(Body::Published(it)) => receiver.deliver(&it.channel, &it.payload),
                Some(_) => return Err(unexpected_frame()),
                None => {}
            }
            coop::consume_budget().await; // buffered frames must not keep the clients waiting
            next = connection::read(reader, &self.input).await?;
        }
    }
}

/// Sends the reply to this shard's part of a search, and heartbeats while the search runs.
async fn answer_search(
    stream: &mut (impl AsyncWrite + Unpin),
    command: &Command,
    receiver: &impl Receiver,
) -> io::Result<()> {
    let (output, mut reply) = tokio::io::duplex(CHUNK_BYTES);
    let send = async move {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        loop {
            let read =
                timeout(HEARTBEAT_INTERVAL, reply.read_buf(&mut chunk)).await.ok().transpose()?;
            let body = read.map(|_| Body::Response(Response::from_chunk(&chunk)));
            connection::write(stream, body).await?;
            if read == Some(0) {
                return Ok(());
            }
            chunk.clear();
        }
    };
    tokio::join!(biased; receiver.search(command, output), send).1
}
