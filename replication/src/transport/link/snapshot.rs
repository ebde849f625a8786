//! Snapshots on their way between nodes: each has a stream of its own, and is taken when it is whole and matches its checksum.
//!
//! The state goes to the disk as it comes, and what has come stays there when a stream breaks. The receiver tells how much that is with
//! the next welcome, and who sends the same snapshot goes on from there. What turns out not to match is forgotten, and sent from its
//! beginning; whoever sent the rest of it is told, for its file may be what is damaged.
//!
//! A leader that was deposed may not know it, and send a snapshot as its successor does. The receiver takes that of the later term only:
//! else each would end the other's stream, for ever.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use tokio::io::{AsyncWrite, BufReader};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout};

use super::{Links, PeerEvent, RECONNECT_FIRST, Shared, greet};
use crate::membership::{Member, Membership, Roster};
use crate::ports::Net;
use crate::storage::{Arrival, PIECES_MAX, Part, Reading, Verdict};
use crate::transport::frame::{self, FRAME_BYTES_MAX, Incoming, invalid};
use crate::transport::handshake::{Held, Purpose};
use crate::types::SnapshotMeta;
use crate::wire::{RaftMessage, SnapshotMetadata};

const SNAPSHOT_PATIENCE: Duration = Duration::from_secs(10);
/// How often whoever receives a snapshot says that it still comes, and its word for having it whole.
const SNAPSHOT_SIGN_EVERY: Duration = Duration::from_secs(1);
const ARRIVED: &[u8] = b"arrived";
/// Its word for having it whole, and not as it was written. Earlier releases take it for the other one: their leader finds out from the log
/// that the snapshot is missing still.
const DAMAGED: &[u8] = b"damaged";
/// A snapshot that claims to be larger is refused.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 40;
/// Bytes of the state in a frame. One that has not come whole is sent again when a stream breaks.
const PART_BYTES: usize = 8 << 10;
/// Longest pause between two tries to send one.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// How often it is logged that a peer does not get its snapshot.
const TOLD_EVERY: Duration = Duration::from_secs(60);

/// The head of a snapshot stream.
#[derive(Clone, PartialEq, prost::Message)]
struct SnapshotHead {
    #[prost(message, optional, tag = "1")]
    message: Option<RaftMessage>,
    #[prost(message, optional, tag = "2")]
    metadata: Option<SnapshotMetadata>,
    #[prost(uint64, tag = "3")]
    bytes: u64,
    #[prost(uint32, tag = "4")]
    checksum: u32,
    #[prost(bytes = "bytes", tag = "5")]
    roster: Bytes,
    /// Where in the state the stream begins: as much as the receiver has said that it holds.
    #[prost(uint64, tag = "6")]
    from: u64,
}

/// A snapshot that comes, or that a stream has brought in part.
#[derive(Default)]
pub(super) struct Arriving {
    /// Streams that have brought some so far. What an older one still holds is not taken.
    streams: u64,
    /// The latest term of whoever has sent one.
    term: u64,
    /// Whether the newest of them goes on.
    is_open: bool,
    /// What it is, and how much has come.
    held: Option<Held>,
    way: Option<Way>,
}

/// The way of a state to the disk, and where it is said what became of it.
struct Way {
    /// Whoever sends the rest must name the same members: they stand before the state.
    membership: Membership,
    parts: mpsc::Sender<Part>,
    verdict: oneshot::Receiver<Verdict>,
}

impl Arriving {
    /// What is told to whoever sends the next one.
    pub(super) fn held(&self) -> Option<Held> {
        self.held.clone()
    }

    /// A stream of the leader of this term goes on with what is held, or begins another; answers its number, and what the log has to take
    /// if it is another.
    fn open(
        &mut self,
        term: u64,
        meta: &SnapshotMeta,
        come: u64,
    ) -> io::Result<(u64, Option<Arrival>)> {
        if term < self.term {
            return Err(invalid("a snapshot of a leader that another has followed"));
        }
        self.term = term;
        let of = Held { come, ..Held::nothing_of(meta) };
        let is_same = |way: &Way| way.membership == meta.membership;
        if !self.held.as_ref().is_some_and(|held| held.is_part_of(&of))
            || !self.way.as_ref().is_some_and(is_same)
        {
            self.forget();
        }
        // An older stream may have brought more since this one was told where to begin: that comes twice.
        if self.held.as_ref().map_or(0, |held| held.come) < come {
            self.forget();
            return Err(invalid("a snapshot that goes on where nothing is held"));
        }
        if come > 0 {
            coverage::reached(Mark::SnapshotResumed);
        }
        let arrival = self.way.is_none().then(|| {
            let (parts, received) = mpsc::channel(PIECES_MAX);
            let (verdict, told) = oneshot::channel();
            let membership = meta.membership.clone();
            self.way = Some(Way { membership, parts, verdict: told });
            Arrival { meta: meta.clone(), parts: received, verdict }
        });
        self.streams += 1;
        (self.is_open, self.held) = (true, Some(of));
        Ok((self.streams, arrival))
    }

    /// The way for what a stream brings, and whether there is more to come.
    fn way(&self, stream: u64) -> io::Result<(mpsc::Sender<Part>, bool)> {
        let held = self.held.as_ref().zip(self.way.as_ref()).filter(|_| self.streams == stream);
        let (held, way) = held.ok_or_else(|| {
            coverage::reached(Mark::StreamReplaced);
            invalid("a newer stream took the place of this one")
        })?;
        Ok((way.parts.clone(), held.come < held.bytes))
    }

    /// Adds what a stream has brought, for which there is room.
    fn add(&mut self, stream: u64, room: mpsc::Permit<'_, Part>, chunk: Bytes) -> io::Result<()> {
        self.way(stream)?;
        if let Some(held) = &mut self.held {
            let at = held.come;
            held.come += chunk.len() as u64;
            room.send(Part::Bytes(at, chunk));
        }
        Ok(())
    }

    /// All is there: answers who says what became of it.
    fn end(&mut self, stream: u64) -> io::Result<Way> {
        self.way(stream)?;
        self.held = None;
        self.way.take().ok_or_else(|| invalid("a snapshot that was given up"))
    }

    fn close(&mut self, stream: u64) {
        self.is_open &= self.streams != stream;
    }

    fn forget(&mut self) {
        (self.held, self.way) = (None, None);
    }
}

impl Held {
    fn nothing_of(meta: &SnapshotMeta) -> Self {
        let SnapshotMeta { index, term, bytes, checksum, .. } = *meta;
        Self { index, term, bytes, checksum, come: 0 }
    }

    /// Whether what is held are the first bytes of that one. Snapshots of one entry may differ by node, but then also in what is compared.
    fn is_part_of(&self, other: &Self) -> bool {
        let begun = Self { come: other.come, ..self.clone() };
        begun == *other || is_planted(Canary::AnyBeginningTaken)
    }
}

/// Snapshots under way to peers, one to each at the most.
#[derive(Default)]
pub(super) struct Transfers {
    tasks: JoinSet<()>,
    newest: BTreeMap<u64, AbortHandle>,
}

/// A peer that did not get the snapshot that it was sent last.
#[derive(Clone, Copy)]
pub(super) struct Failing {
    /// How long the next try waits.
    pause: Duration,
    /// How much of it the peer had when it was last tried.
    come: u64,
    /// When that was logged.
    told: Instant,
}

impl<N: Net> Links<N> {
    /// Sends a snapshot, as it is read, on a stream of its own and reports how it went; false if there is no way to its receiver. One that
    /// is still under way to the same peer is given up without a report: it would be taken for that of this one.
    pub fn send_snapshot(&self, message: RaftMessage, reading: Reading) -> bool {
        let Some(peer) = self.peers.get(&message.to) else { return false };
        let (shared, peer) = (Rc::clone(&self.shared), peer.queue.peer.clone());
        let mut transfers = self.transfers.borrow_mut();
        while transfers.tasks.try_join_next().is_some() {}
        let to = peer.id;
        let task = transfers.tasks.spawn_local(async move {
            let sent = transfer(&shared, &peer, message, reading).await;
            let arrived = sent.is_ok();
            match sent {
                Ok(()) => shared.delivered(to),
                Err(error) => shared.not_delivered(to, &error).await,
            }
            // The driver is gone: nobody waits for it.
            let _ = shared.tell(PeerEvent::SnapshotSent { to, arrived }).await;
        });
        transfers.newest.insert(to, task).iter().for_each(AbortHandle::abort);
        true
    }

    /// The log here is committed up to this index: what is held of a snapshot that is no newer is of no use.
    pub fn has_come_to(&self, index: u64) {
        let mut arriving = self.shared.arriving.borrow_mut();
        if !arriving.is_open && arriving.held.as_ref().is_some_and(|held| held.index <= index) {
            arriving.forget();
        }
    }
}

impl<N: Net> Shared<N> {
    /// The peer has so much of what it is sent. If that grows, tries follow each other as if none had failed.
    fn goes_on(&self, to: u64, come: u64) {
        if let Some(failing) = self.failing.borrow_mut().get_mut(&to) {
            if come > failing.come {
                failing.pause = RECONNECT_FIRST;
            }
            failing.come = come;
        }
    }

    fn delivered(&self, to: u64) {
        if self.failing.borrow_mut().remove(&to).is_some() {
            tracing::info!("node {to} has got a snapshot at last");
        }
    }

    /// Waits before the failure is reported, for it is sent again then: longer each time, until the peer dials.
    async fn not_delivered(&self, to: u64, error: &io::Error) {
        coverage::reached(Mark::SnapshotNotDelivered);
        let known = self.failing.borrow().get(&to).copied();
        let told = known.map(|known| known.told).filter(|told| told.elapsed() < TOLD_EVERY);
        if told.is_none() {
            tracing::warn!("a snapshot did not reach node {to}: {error}; it is tried again");
        }
        let pause = known.map_or(RECONNECT_FIRST, |known| known.pause);
        let is_back = timeout(pause, self.back(to).notified()).await.is_ok();
        let pause = if is_back { RECONNECT_FIRST } else { (pause * 2).min(RETRY_MAX) };
        let told = told.unwrap_or_else(Instant::now);
        let come = known.map_or(0, |known| known.come);
        self.failing.borrow_mut().insert(to, Failing { pause, come, told });
    }

    /// Receives what a peer sends on a stream for a snapshot.
    pub(super) async fn receive_snapshot(
        &self,
        peer: u64,
        mut stream: BufReader<N::Stream>,
    ) -> io::Result<()> {
        let head = frame::read(&mut stream, FRAME_BYTES_MAX, SNAPSHOT_PATIENCE).await?;
        let head = SnapshotHead::decode(head).map_err(|_| invalid("no snapshot head"))?;
        let (Some(message), Some(metadata)) = (head.message, head.metadata) else {
            return Err(invalid("a snapshot head without its message"));
        };
        let announced = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
        if message.from != peer || announced != Some(&metadata) {
            return Err(invalid("a snapshot that is not the one its message announces"));
        }
        let roster = Roster::decode(&head.roster).ok_or_else(|| invalid("a broken roster"))?;
        if head.bytes > SNAPSHOT_BYTES_MAX {
            return Err(invalid("a snapshot larger than any can be"));
        }
        let mut meta = metadata.into_meta();
        meta.membership.roster = roster;
        (meta.bytes, meta.checksum) = (head.bytes, head.checksum);
        let (number, arrival) = self.arriving.borrow_mut().open(message.term, &meta, head.from)?;
        if let Some(arrival) = arrival {
            self.tell(PeerEvent::SnapshotComes(arrival)).await?;
        }
        let verdict = self.receive_state(number, &mut stream).await;
        self.arriving.borrow_mut().close(number);
        match verdict? {
            Verdict::Whole(received) => {
                self.tell(PeerEvent::SnapshotReceived { message, meta, received }).await?;
                frame::write(&mut stream, ARRIVED, SNAPSHOT_PATIENCE).await
            }
            Verdict::Damaged => {
                frame::write(&mut stream, DAMAGED, SNAPSHOT_PATIENCE).await?;
                Err(invalid("a snapshot that does not match its checksum"))
            }
            Verdict::NoRoom => Err(invalid("there is no room for a snapshot")),
        }
    }

    /// Hands on what comes until all of the state is there; answers what became of it.
    async fn receive_state(
        &self,
        number: u64,
        stream: &mut BufReader<N::Stream>,
    ) -> io::Result<Verdict> {
        let (mut incoming, mut signs) = (Incoming::default(), Signs::new());
        loop {
            let (parts, has_more) = self.arriving.borrow().way(number)?;
            if !has_more {
                break;
            }
            let chunk = incoming.step(stream, FRAME_BYTES_MAX, SNAPSHOT_PATIENCE).await?;
            signs.give(stream).await?;
            let Some(chunk) = chunk else { continue };
            if chunk.is_empty() {
                return Err(invalid("a snapshot that ends early"));
            }
            match signs.during(parts.reserve(), stream).await? {
                Ok(room) => self.arriving.borrow_mut().add(number, room, chunk)?,
                Err(_) => break, // the log has given it up, and says why
            }
        }
        let Way { parts, verdict, .. } = self.arriving.borrow_mut().end(number)?;
        let _ = signs.during(parts.send(Part::End), stream).await?;
        let told = signs.during(verdict, stream).await?;
        told.map_err(|_| invalid("the log has ended"))
    }
}

/// What the sender is told while it waits: it may be done while much of the snapshot is still on its way, or being checked, and must not
/// take that for silence.
struct Signs(Instant);

impl Signs {
    fn new() -> Self {
        Self(Instant::now())
    }

    /// Gives one, if it is time.
    async fn give(&mut self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        if self.0.elapsed() < SNAPSHOT_SIGN_EVERY {
            return Ok(());
        }
        self.0 = Instant::now();
        frame::write(stream, &[], SNAPSHOT_PATIENCE).await
    }

    /// Gives them until something is done that may take long.
    async fn during<T>(
        &mut self,
        work: impl Future<Output = T>,
        stream: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<T> {
        let mut work = pin!(work);
        loop {
            match timeout(SNAPSHOT_SIGN_EVERY, &mut work).await {
                Ok(done) => return Ok(done),
                Err(_elapsed) => self.give(stream).await?,
            }
        }
    }
}

async fn transfer<N: Net>(
    shared: &Shared<N>,
    peer: &Member,
    message: RaftMessage,
    Reading { meta, from, mut pieces, refused }: Reading,
) -> io::Result<()> {
    let greeted = greet(shared, peer, Purpose::Snapshot).await?;
    if !greeted.formed {
        return Err(invalid("the peer is not ready for it"));
    }
    let is_of_this =
        |held: &Held| held.come <= meta.bytes && held.is_part_of(&Held::nothing_of(&meta));
    let held = greeted.held.filter(is_of_this);
    let come = held.map_or(0, |held| held.come);
    shared.goes_on(peer.id, come);
    let _ = from.send(come); // a reader that is gone sends no pieces
    let metadata = Some(SnapshotMetadata::from_meta(&meta));
    let message = Some(message);
    let (bytes, checksum) = (meta.bytes, meta.checksum);
    let roster = meta.membership.roster.encode().into();
    let head = SnapshotHead { message, metadata, bytes, checksum, roster, from: come };
    let (mut reader, mut writer) = tokio::io::split(greeted.stream);
    let send = async {
        frame::write(&mut writer, &head.encode_to_vec(), SNAPSHOT_PATIENCE).await?;
        let (mut unsent, mut frames) = (meta.bytes - come, Vec::new());
        while unsent > 0
            && let Some(piece) = pieces.recv().await
        {
            frames.clear();
            piece.chunks(PART_BYTES).for_each(|part| frame::encode(&mut frames, part));
            frame::write_encoded(&mut writer, &frames, SNAPSHOT_PATIENCE).await?;
            unsent = unsent.saturating_sub(piece.len() as u64);
        }
        // The receiver hears of it by the end of the stream.
        if unsent > 0 { Err(invalid("it can't be read to its end")) } else { Ok(()) }
    };
    let hear = async {
        loop {
            let word = frame::read(&mut reader, FRAME_BYTES_MAX, SNAPSHOT_PATIENCE).await?;
            if !word.is_empty() {
                return Ok(word);
            }
        }
    };
    let ((), word) = tokio::try_join!(send, hear)?;
    if word == DAMAGED {
        let _ = refused.send(()); // a reader that has read all from the beginning knows that it was whole
        while pieces.recv().await.is_some() {} // the file is read again, and not sent anew before it is known to be whole
        return Err(invalid("all of it came, and does not match its checksum"));
    }
    Ok(())
}
