//! Makes a client behave like a cluster client. It keeps a connection to each shard, chooses the
//! shard by the slot of a request's first key, and follows `MOVED`. Requests without keys use the
//! connection of the previous request. The history records every attempt.
//!
//! The workloads do not know about slots. Keys that they use together get a common hash tag here.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_core::base::key_hash::slot_of;
use tokio::time::Instant;

use super::{Client, Connection};
use crate::history::{Outcome, Request};

/// The hash tag for each prefix of a key. Tags are appended, because the checkers and the model
/// recognize keys by their prefix. All other keys spread over the slots.
const HASH_TAGS: [(&str, &str); 15] = [
    ("register:", "register"),
    ("account:", "account"),
    ("short:", "short"),
    ("list:", "list"),
    ("once:counter:", "once"),
    ("queue:once", "once"),
    ("queue:0", "queue"),
    ("queue:1", "queue"),
    ("queue:2", "queue"),
    ("queue:jobs:", "queue"),
    ("queue:work:timed", WORK_QUEUE),
    ("queue:dead", WORK_QUEUE),
    ("queue:empty", WORK_QUEUE),
    ("jobs-done", WORK_QUEUE),
    ("absent", WORK_QUEUE),
];
/// This reliable queue has no hash tag, so that the server must add one to its dead-letter list.
const WORK_QUEUE: &str = "queue:work:plain";
/// An older idle connection is not used again. Its node may have lost power, and a simulated
/// machine does not reset such a connection after its restart. The limit is the time that
/// `check/availability.rs` allows after healing.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// What a client believes about the slots until a `MOVED` corrects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotMap {
    /// The client knows the owner of each slot.
    Correct,
    /// The client tries its current node first, and then the node in the error, as `redis-cli -c`
    /// does.
    Empty,
    /// The client takes the next shard for the owner of each slot.
    Wrong,
}

/// The routes of a client.
pub(super) struct Router {
    map: SlotMap,
    /// The shard of each slot for which the client has received `MOVED`.
    corrections: BTreeMap<u16, usize>,
    /// The node that the client uses in each shard.
    nodes: Vec<u64>,
    /// The open connections to the shards other than that of the current node, and their last use.
    idle: BTreeMap<usize, (Connection, Instant)>,
    /// The nodes that will never recover.
    avoided: Vec<u64>,
}

/// Returns `request` with a hash tag on each key that needs one.
pub fn with_hash_tags(mut request: Request) -> Request {
    let calls = match &mut request {
        Request::Command(call) | Request::Stale(call) => std::slice::from_mut(call),
        Request::Transaction(calls) | Request::Discarded(calls) => calls,
        Request::Once(_, inner) => {
            **inner = with_hash_tags((**inner).clone());
            return request;
        }
        Request::Settle(..) => return request,
    };
    for arg in calls.iter_mut().flatten() {
        let tag = HASH_TAGS.iter().find(|(prefix, _)| arg.starts_with(prefix.as_bytes()));
        if let Some((_, tag)) = tag.filter(|_| !arg.contains(&b'{')) {
            // In the pattern of a queue rule, the tag must precede the wildcard.
            let end = arg.len() - usize::from(arg.ends_with(b"*"));
            arg.splice(end..end, format!("{{{tag}}}").into_bytes());
        }
    }
    request
}

impl Client {
    /// Makes the client route its requests, if the run has shards.
    #[must_use]
    pub fn with_slot_map(mut self, map: SlotMap) -> Self {
        self.router = self.layout().is_sharded().then(|| Router {
            map,
            corrections: BTreeMap::new(),
            nodes: Vec::new(),
            idle: BTreeMap::new(),
            avoided: Vec::new(),
        });
        self.reset_routes();
        self
    }

    /// Keeps the routes away from `nodes`, once they are reset.
    pub fn avoid(&mut self, nodes: &[u64]) {
        if let Some(router) = &mut self.router {
            nodes.clone_into(&mut router.avoided);
        }
    }

    /// Closes the idle connections and forgets all corrections. A wrong route never replaces a
    /// connection otherwise, because the workloads rely on its state, such as its watched keys.
    pub(super) fn reset_routes(&mut self) {
        let (Some(router), layout) = (&mut self.router, &self.recorder.layout) else { return };
        router.corrections.clear();
        router.idle.clear();
        let choose = |shard| {
            let usable = layout.nodes(shard).filter(|node| !router.avoided.contains(node));
            usable.cycle().nth(self.node as usize).expect("a majority of each shard recovers")
        };
        router.nodes = layout.shards().map(choose).collect();
        router.nodes[layout.shard_of(self.node)] = self.node;
    }

    /// Adds hash tags to `requests`, and switches to the shard that is believed to own the first
    /// key.
    pub(super) fn route(&mut self, requests: Vec<Request>) -> Vec<Request> {
        let (Some(router), layout) = (&mut self.router, &self.recorder.layout) else {
            return requests;
        };
        let requests: Vec<Request> = requests.into_iter().map(with_hash_tags).collect();
        let current = layout.shard_of(self.node);
        let owner = |slot| match (router.corrections.get(&slot), router.map) {
            (Some(shard), _) => *shard,
            (None, SlotMap::Correct) => layout.owner_of(slot),
            (None, SlotMap::Empty) => current,
            (None, SlotMap::Wrong) => (layout.owner_of(slot) + 1) % layout.owners().len(),
        };
        let shard = requests.iter().flat_map(Request::keys).next().map(slot_of).map(owner);
        if let Some(shard) = shard.filter(|shard| *shard != current) {
            router.idle.extend(self.connection.take().map(|it| (current, (it, Instant::now()))));
            let idle = router.idle.remove(&shard).filter(|(_, since)| since.elapsed() < IDLE_MAX);
            (self.node, self.connection) = (router.nodes[shard], idle.map(|(it, _)| it));
        }
        requests
    }

    /// Sends a pipeline to one shard, and then the redirected requests to the next, in their order.
    pub(super) async fn follow_redirects(&mut self, requests: Vec<Request>) -> Vec<Outcome> {
        let mut outcomes = vec![Outcome::NotApplied(String::new()); requests.len()];
        let mut pending: Vec<usize> = (0..requests.len()).collect();
        // The limit ends the redirects between nodes that disagree about a move, and wrong ones,
        // which `check/shard` reports.
        for _ in 0..=self.layout().shards().len() {
            let batch = self.route(pending.iter().map(|at| requests[*at].clone()).collect());
            for (at, outcome) in pending.iter().zip(self.exchange(&batch).await) {
                outcomes[*at] = outcome;
            }
            pending.retain(|at| self.correct_route(&outcomes[*at]));
            if pending.is_empty() {
                break;
            }
        }
        outcomes
    }

    /// Sends a request that relies on the state of its connection, and does not follow `MOVED`.
    pub async fn call_without_redirect(&mut self, request: Request) -> Outcome {
        let requests = self.route(vec![request]);
        let outcome = self.exchange(&requests).await.remove(0);
        self.correct_route(&outcome);
        outcome
    }

    /// Learns the owner of a slot from a `MOVED` error. Returns false for any other outcome.
    fn correct_route(&mut self, outcome: &Outcome) -> bool {
        let (Some(router), Some((slot, node))) = (&mut self.router, outcome.moved_to()) else {
            return false;
        };
        let layout = &self.recorder.layout;
        let shard = layout.shard_of(node);
        router.corrections.insert(slot, shard);
        let is_connected = shard == layout.shard_of(self.node) || router.idle.contains_key(&shard);
        if router.map == SlotMap::Empty && !is_connected && !router.avoided.contains(&node) {
            router.nodes[shard] = node;
        }
        true
    }
}
