//! Collects the parts of a search from all shards, for the gateway that merges them.
//!
//! Each shard runs its part as a linearizable read of a client inside its own process, so the part
//! waits, takes turns and is limited like any other search. That client's reply is RESP, which the
//! link passes on unchanged.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::error::{Code, ReplyError};
use steadfast_core::commands::resolve;
use steadfast_core::machine::covers_all_slots;
use steadfast_core::shard::Layout;
use steadfast_core::spec::Flags;
use tokio::io::{AsyncReadExt, DuplexStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::jobs::Charge;
use super::{RETRY_PAUSE, ShardNode};
use crate::client::login::Login;
use crate::client::{CallSettings, ReadRoute, ReplyTo, SearchTarget};
use crate::event_loop::connection::serve_client;
use crate::event_loop::searches::GatheredParts;
use crate::shard::{CHUNK_BYTES, Command, FRAME_BYTES_MAX, LINK_BYTES};

/// How many searches take turns at once. Each has a connection to every other shard.
pub(super) const SEARCHES_MAX: u32 = 4;
/// After this time a search lets the next one begin, because it may be waiting for a backfill or for
/// a shard that is down.
const TURN_MAX: Duration = Duration::from_millis(500);
/// How long a search waits for a change of the definitions to reach all shards.
const DEFINITIONS_WAIT: Duration = Duration::from_secs(1);
/// A search that has waited for its turn until its deadline still asks this many nodes of a shard.
const ATTEMPTS_MIN: usize = 3;
/// A search is run at least this often if slots keep moving between its parts. About half of the
/// time of a move is free of batches.
const MOVE_ATTEMPTS_MIN: usize = 12;
/// How often a search checks whether its client is still connected.
const CLIENT_CHECK_INTERVAL: Duration = Duration::from_millis(200);

const NO_MEMORY_FOR_PARTS: ReplyError = ReplyError::from_static(
    "OOM the results of all shards do not fit into this node's memory for clients. Use a more \
     selective query, a lower LIMIT or KNN, or RETURN or NOCONTENT",
);
const NO_MEMORY_FOR_QUERY: ReplyError = ReplyError::from_static(
    "OOM a copy of the search for each shard does not fit into this node's memory for clients; it \
     was not run. Send it again, or use smaller parameters",
);
const QUERY_TOO_LARGE: ReplyError = ReplyError::from_static(
    "ERR with shards, a search and its parameters may have at most 1 MiB; it was not run",
);

impl ShardNode {
    /// Collects all parts, and then has the event loop merge them or send the error.
    pub(super) async fn search_all_shards(
        &self,
        command: Command,
        to: ReplyTo,
        read_index: Option<u64>,
    ) {
        let (began, command) = (self.event_loop.borrow().front.env.now(), Rc::new(command));
        let is_closed = async {
            while !to.client.is_closed() {
                sleep(CLIENT_CHECK_INTERVAL).await;
            }
        };
        let parts = tokio::select! {
            biased; // a search without a client must not begin
            () = is_closed => return,
            parts = self.collect_with_retry(&command) => parts,
        };
        self.event_loop.borrow_mut().search_runner().merge((to, read_index), began, parts);
    }

    /// Collects the parts, and does so again if a change of the definitions or other searches may have
    /// disturbed the first attempt.
    async fn collect_with_retry(&self, command: &Rc<Command>) -> Result<GatheredParts, ReplyError> {
        if command.argument_bytes() > FRAME_BYTES_MAX / 2 {
            return Err(QUERY_TOO_LARGE);
        }
        let deadline = Instant::now() + self.event_loop.borrow().config().request_timeout();
        let (version, mut parts) = (self.version(), self.collect_in_turn(command, deadline).await);
        if !self.all_have_version(version) {
            drop(parts);
            let are_equal = || self.all_have_version(self.version()).then_some(());
            let _ = timeout(DEFINITIONS_WAIT, self.links.wait_for(are_equal)).await;
            parts = self.collect_in_turn(command, deadline).await;
        }
        if !parts.as_ref().is_err_and(|error| error.code() == Some(Code::OutOfMemory)) {
            return parts;
        }
        let _all_permits = self.searches.acquire_many(SEARCHES_MAX).await;
        let wait_until = Instant::now() + TURN_MAX;
        while self.charged.parts.get() > 0 && Instant::now() < wait_until.max(deadline) {
            sleep(RETRY_PAUSE).await;
        }
        self.collect(command, deadline).await
    }

    /// Returns whether this shard and all linked shards have this version of the definitions.
    fn all_have_version(&self, version: u64) -> bool {
        let mut others = self.members().into_iter().filter_map(|at| self.links.version_of(at));
        self.version() == version && others.all(|other| other == version)
    }

    async fn collect_in_turn(
        &self,
        command: &Rc<Command>,
        deadline: Instant,
    ) -> Result<GatheredParts, ReplyError> {
        let permit = self.searches.acquire().await;
        let mut parts = pin!(self.collect(command, deadline));
        if let Ok(parts) = timeout(TURN_MAX, &mut parts).await {
            return parts;
        }
        drop(permit);
        parts.await
    }

    async fn collect(
        &self,
        command: &Rc<Command>,
        deadline: Instant,
    ) -> Result<GatheredParts, ReplyError> {
        // Each connection encodes the command, and then copies it into a frame.
        let mut connections = Charge::new(&self.charged.commands, 0);
        let bytes = self.members().len() * (LINK_BYTES + 2 * command.argument_bytes());
        if !self.grow_charge(&mut connections, bytes) {
            return Err(NO_MEMORY_FOR_QUERY);
        }
        let mut attempts = 1;
        loop {
            // A new shard may lack the index. It is asked only if it may have got its first slots.
            let has_slots =
                |at: &usize| self.with_layout(|it| it.slots_of(*at).iter().next()).is_some();
            let is_asked = |at: &usize| has_slots(at) || attempts > 1 && self.is_available(*at);
            let shards = self.members().into_iter().filter(is_asked);
            let gathered = self.collect_once(shards.collect(), command, deadline).await?;
            let is_last = attempts >= MOVE_ATTEMPTS_MIN && Instant::now() >= deadline;
            if is_last || covers_all_slots(&gathered.parts) {
                return Ok(gathered);
            }
            // The first retry begins when a batch has just ended, if the search is fast.
            sleep(if attempts > MOVE_ATTEMPTS_MIN { RETRY_PAUSE } else { Duration::ZERO }).await;
            attempts += 1;
        }
    }

    fn is_available(&self, shard: usize) -> bool {
        let is_available = |layout: &Layout| {
            layout.local_index() == Some(shard)
                || self.links.view(shard, &layout.shards()[shard]).status.is_available
        };
        self.with_layout(|layout| Some(is_available(layout))) == Some(true)
    }

    async fn collect_once(
        &self,
        shards: Vec<usize>,
        command: &Rc<Command>,
        deadline: Instant,
    ) -> Result<GatheredParts, ReplyError> {
        let (mut tasks, mut parts) = (JoinSet::new(), Vec::new());
        for shard in shards {
            let (node, command) = (self.clone(), Rc::clone(command));
            tasks.spawn_local(async move {
                node.fetch_part(shard, &command, deadline).await.map(|part| (shard, part))
            });
        }
        while let Some(part) = tasks.join_next().await {
            parts.push(part.expect("fetching a part does not panic")?);
        }
        parts.sort_unstable_by_key(|(shard, _)| *shard);
        let (parts, charges) = parts.into_iter().map(|(_, part)| part).unzip();
        Ok(GatheredParts { parts, charges })
    }

    /// Asks the nodes of a shard in turn, until one answers or `deadline` has passed.
    async fn fetch_part(
        &self,
        shard: usize,
        command: &Command,
        deadline: Instant,
    ) -> Result<(Vec<u8>, Charge), ReplyError> {
        let is_local = self.with_layout(Layout::local_index) == Some(shard);
        for attempt in 0.. {
            let is_linked = is_local || self.links.version_of(shard).is_some();
            if Instant::now() >= deadline && (attempt >= ATTEMPTS_MIN || !is_linked) {
                break;
            }
            let (mut reply, mut charge, mut fits) =
                (Vec::new(), Charge::new(&self.charged.parts, 0), true);
            let receive = |chunk: &[u8]| {
                // The vector may double, and then exists twice for a moment.
                fits = self.grow_charge(&mut charge, 2 * chunk.len());
                reply.extend_from_slice(if fits { chunk } else { &[] });
                fits
            };
            if is_local {
                self.search_locally(command, receive).await;
            } else {
                self.links.search((shard, attempt), command, receive).await;
            }
            if !fits {
                return Err(NO_MEMORY_FOR_PARTS);
            }
            match parse_part(reply) {
                Some(Ok(mut part)) => {
                    part.shrink_to_fit();
                    let charge = Charge::new(&self.charged.parts, part.capacity());
                    return Ok((part, charge));
                }
                Some(Err(error)) => return Err(error),
                None => sleep(RETRY_PAUSE).await,
            }
        }
        let name = self.with_layout(|layout| Some(layout.shards().get(shard)?.name.clone()));
        Err(ReplyError::new(format!(
            "CLUSTERDOWN the search needs all shards, but shard {} has not answered. See `steadfast \
             shard status`",
            name.unwrap_or_default()
        )))
    }

    async fn search_locally(&self, command: &Command, mut receive: impl FnMut(&[u8]) -> bool) {
        let (output, mut reply) = tokio::io::duplex(CHUNK_BYTES);
        let read = async move {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            while reply.read_buf(&mut chunk).await.is_ok_and(|it| it > 0) && receive(&chunk) {
                chunk.clear();
            }
        };
        tokio::join!(biased; self.run_part(command, output), read);
    }

    /// Searches this shard, and writes the reply to `output`. Writes nothing if the node cannot serve.
    pub(super) async fn run_part(&self, command: &Command, output: DuplexStream) {
        let _charge = Charge::new(&self.charged.commands, command.argument_bytes());
        let argv: Vec<&[u8]> = command.argv.iter().map(AsRef::as_ref).collect();
        let Some(spec) = resolve(&argv).ok().filter(|it| it.flags.contains(Flags::ALL_SHARDS))
        else {
            return;
        };
        let client = {
            let node = &mut *self.event_loop.borrow_mut();
            let login = Login::verified_elsewhere(&command.user);
            let can_serve = node.front.lifecycle.is_serving()
                && !node.replica.is_unavailable()
                && node.replica.check_health().is_ok();
            let Some(client) = can_serve.then(|| node.front.admit_for_shard(login)).flatten()
            else {
                return;
            };
            let route = ReadRoute::Search(spec, SearchTarget::ThisShard);
            node.front.env.wake();
            node.enqueue_read(&client, CallSettings::default(), route, &argv);
            client.replies.borrow_mut().close_after_replies();
            client
        };
        serve_client(Rc::clone(&self.event_loop), output, client).await;
    }
}

/// Returns the bulk string or the error in a RESP reply, or `None` if the reply is incomplete.
fn parse_part(mut reply: Vec<u8>) -> Option<Result<Vec<u8>, ReplyError>> {
    reply.truncate(reply.strip_suffix(b"\r\n")?.len());
    if let Some(error) = reply.strip_prefix(b"-") {
        return Some(Err(ReplyError::new(error)));
    }
    let header = reply.iter().position(|byte| *byte == b'\n')? + 1;
    if reply[..header] != *format!("${}\r\n", reply.len() - header).as_bytes() {
        return None;
    }
    reply.drain(..header);
    Some(Ok(reply))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node that fails while it sends its part must not make the results incomplete.
    #[test]
    fn truncated_reply_is_not_a_part() {
        let reply = b"$6\r\na\r\nb\r\n\r\n";
        assert_eq!(parse_part(reply.to_vec()), Some(Ok(b"a\r\nb\r\n".to_vec())));
        assert!((0..reply.len()).all(|end| parse_part(reply[..end].to_vec()).is_none()));
        assert_eq!(parse_part(b"-ERR no\r\n".to_vec()), Some(Err(ReplyError::new("ERR no"))));
    }
}
