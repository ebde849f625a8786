//! A simulated operator that keeps moving the slots which clients use, until the faults have healed.
//! It adds a shard that starts without slots, and finally empties and removes it.
//!
//! It sends the commands of `steadfast shard`, but reads the layouts from the observers. The first
//! slot of each shard stays, because the checks at the end of a run use it.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::shard::{Layout, REVISION_MARGIN, SlotSet};
use tokio::time::sleep;

use super::operator::{RETRY_INTERVAL, query};
use super::shard::{inspect_shard, random_node};
use super::{SharedClientState, fences};
use crate::base::rng::SimRng;
use crate::check::shard::is_moving;
use crate::client::{Client, Recorder};
use crate::history::Request;
use crate::history::value::{Argv, Value, argv};
use crate::plan::{LAST_SLOT, PlanHeader, WorkloadKind, shard_name};

/// The slots of a move are those of some of this many latest requests.
const RECENT_REQUESTS: usize = 40;
/// How often the operator raises the fencing tokens of a shard before a recovery, and by how much. The
/// sum stays below the margin that the successor of a lost shard adds.
const FLOORS_MAX: u64 = 9;
const FLOOR_STEP: u64 = REVISION_MARGIN / 12;

struct Operator {
    recorder: Recorder,
    rng: SimRng,
    shared: Rc<RefCell<SharedClientState>>,
}

/// Runs the operator, which begins once the slots are assigned.
pub async fn move_slots(
    recorder: Recorder,
    header: PlanHeader,
    shared: Rc<RefCell<SharedClientState>>,
) {
    let mut operator = Operator { recorder, rng: SimRng::new(header.seed, "moves"), shared };
    while operator.shared.borrow().awaits_slots {
        sleep(RETRY_INTERVAL).await;
    }
    let layout = operator.recorder.layout.clone();
    // The model does not know the feeds that a move adds to a new shard.
    if header.mix.kinds.contains(&WorkloadKind::Fences) && layout.added_shards().is_empty() {
        operator.add_feeds().await;
    }
    for shard in layout.added_shards() {
        operator.add(shard).await;
    }
    let pause_ms = operator.rng.pick(&[50, 200, 600]);
    let mut floors = if header.recovery.is_some() { FLOORS_MAX } else { 0 };
    while !operator.shared.borrow().healed {
        if floors > 0 && operator.rng.below(2000) < pause_ms {
            floors -= 1;
            operator.raise_tokens().await;
        }
        operator.start_move().await;
        sleep(Duration::from_millis(operator.rng.between(1, pause_ms))).await;
    }
    for shard in layout.added_shards() {
        operator.remove(shard).await;
    }
    operator.shared.borrow_mut().moves_slots = false;
}

impl Operator {
    fn layout_of(&self, shard: usize) -> Layout {
        let observations = self.recorder.observations[shard].borrow();
        let layout = observations.shard.as_ref().and_then(|observer| observer.layout());
        layout.expect("the shard has replied to the operator").clone()
    }

    /// Sends a command to a random node of a shard, and returns whether it has succeeded.
    async fn send(&mut self, shard: usize, command: &Argv) -> bool {
        let node = random_node(&self.recorder.layout, shard, &mut self.rng);
        query(node, command).await == Some(Value::ok())
    }

    async fn send_until_applied(&mut self, shard: usize, command: &Argv) {
        while !self.send(shard, command).await {
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Makes each shard record the events of one key. A move must add no event.
    async fn add_feeds(&mut self) {
        let (layout, pattern) = (&self.recorder.layout, [fences::LOCK, b"*"].concat());
        let mut client = Client::new("c0".to_owned(), 1, self.recorder.clone());
        for shard in layout.shards() {
            let key = layout.key_on(shard, b"feed:fences");
            let set = Request::command([
                b"FEED", b"SET", &key, b"EVENTS", b"g$x", b"MATCH", &pattern, b"LOCAL",
            ]);
            loop {
                client.move_to(random_node(layout, shard, &mut self.rng));
                if client.call(set.clone()).await.reply().is_some() {
                    break;
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Sends `FENCEFLOOR` to a random shard, as an import does.
    async fn raise_tokens(&mut self) {
        let shard = self.rng.below(self.recorder.layout.owners().len() as u64) as usize;
        let last =
            self.recorder.observations[shard].borrow().log.values().last().map(|it| it.revision);
        let floor = (last.unwrap_or(0) + FLOOR_STEP).to_string();
        self.send(shard, &argv([b"FENCEFLOOR", floor.as_bytes()])).await;
    }

    /// Gives the map of the shard `from` to the shard `to`.
    async fn merge(&mut self, from: usize, to: usize) {
        let command = argv([b"CLUSTER", b"MERGE", &self.layout_of(from).encode()]);
        self.send_until_applied(to, &command).await;
    }

    /// The other shards must learn of the new one by themselves.
    async fn add(&mut self, shard: usize) {
        let reply = inspect_shard(&self.recorder.layout, shard, &mut self.rng).await;
        let [name, id, nodes] =
            [&reply.name, &reply.cluster_id, &reply.encoded_nodes].map(String::as_bytes);
        self.send_until_applied(0, &argv([b"CLUSTER", b"ADDSHARD", name, id, nodes])).await;
        self.merge(0, shard).await;
    }

    async fn remove(&mut self, shard: usize) {
        let owners = self.recorder.layout.owners();
        while !self.layout_of(shard).is_removed() {
            let layout = self.layout_of(shard);
            if layout.owned_slots().is_empty() && !is_moving(&layout) {
                self.send(shard, &argv([b"CLUSTER", b"LEAVE"])).await;
            } else if !is_moving(&layout) {
                let target = self.rng.below(owners.len() as u64) as usize;
                self.send(shard, &move_command(target, layout.served_slots(), true)).await;
            }
            sleep(RETRY_INTERVAL).await;
        }
        for other in self.recorder.layout.shards().filter(|other| *other != shard) {
            self.merge(shard, other).await;
        }
    }

    /// Asks a random shard to give away some slots that are in use. Sometimes stops its move instead.
    async fn start_move(&mut self) {
        let count = self.recorder.layout.shards().len() as u64;
        let source = self.rng.below(count) as usize;
        let target = (source + self.rng.between(1, count - 1) as usize) % count as usize;
        let layout = self.layout_of(source);
        let is_running = layout.plan().is_some_and(|plan| plan.is_running);
        let slots = if is_running { SlotSet::default() } else { self.busy_slots(&layout) };
        if !slots.is_empty() || is_running && self.rng.chance(3) {
            let command = move_command(target, &slots, self.rng.chance(50));
            self.send(source, &command).await;
        }
    }

    /// Returns ranges around a few slots of `source` that clients have just used.
    fn busy_slots(&mut self, source: &Layout) -> SlotSet {
        let history = self.recorder.history.borrow();
        let recent = history.operations.iter().rev().take(RECENT_REQUESTS);
        let mut used: Vec<u16> = recent.flat_map(|it| it.request.slots()).collect();
        used.retain(|slot| source.served_slots().contains(*slot));
        let mut slots = SlotSet::default();
        for _ in 0..used.len().min(self.rng.between(1, 3) as usize) {
            let (slot, margin) = (self.rng.pick(&used), self.rng.pick(&[0, 0, 0, 10, 500]));
            slots.set(slot.saturating_sub(margin)..LAST_SLOT.min(slot + margin) + 1, true);
        }
        let layout = &self.recorder.layout;
        let first_slots = layout.owners().map(|shard| *layout.slots(shard).start()).collect();
        slots.intersection(source.served_slots()).difference(&first_slots)
    }
}

fn move_command(target: usize, slots: &SlotSet, may_evict: bool) -> Argv {
    let (target, slots) = (shard_name(target), slots.to_string());
    let mut command = argv([b"CLUSTER", b"MOVESLOTS", target.as_bytes(), slots.as_bytes()]);
    command.extend(may_evict.then(|| b"EVICT".to_vec()));
    command
}
