//! Kills nodes while they apply a fatal request, and simulates the memory-mapped file in which a
//! node records that request.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::{Deref, Range};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_core::entry::Request;
use steadfast_core::entry::cancel::{RequestPosition, cancelled_from};
use steadfast_core::machine::StateMachine;
use steadfast_replication::api::Status;
use steadfast_replication::types::{EarlierRuns, LogTimeReading};
use steadfast_server::apply_tracker::{ApplyRecord, ApplyTracker, RecordFile};
use steadfast_server::ports::{Observer, PopProgress};

use crate::base::heap;
use crate::check::observer::NodeObserver;
use crate::plan::Poison;
use crate::ports::disk::SimDisk;

/// The exit message of a process that a fatal request has killed.
const KILLED_MESSAGE: &str = "killed by a fatal request";
/// The exit messages of a node that needs a restart to recover from such a request.
const RECOVERY_MESSAGES: [&str; 2] = ["it will try the request again", "to rebuild its state"];
/// The simulated kernel writes the mapped file to disk once in this many entries.
const WRITEBACK_ENTRIES: u64 = 50;

/// A [`Poison`] fault that has started.
struct ActivePoison {
    poison: Poison,
    until: Duration,
    /// The fatal request, once it has been chosen.
    request: Option<RequestPosition>,
}

/// A memory-mapped file. Its syncs take no time.
#[derive(Clone, Default)]
struct MappedFile {
    cached: Rc<ApplyRecord>,
    on_disk: Rc<RefCell<ApplyRecord>>,
    mounts: u64,
}

impl Deref for MappedFile {
    type Target = ApplyRecord;

    fn deref(&self) -> &ApplyRecord {
        &self.cached
    }
}

impl RecordFile for MappedFile {
    fn sync(&self) {
        self.on_disk.borrow_mut().clone_from(&self.cached);
    }

    fn mount_id(&self) -> Option<u64> {
        Some(self.mounts)
    }
}

/// The file with a node's apply record.
#[derive(Default)]
struct NodeRecord {
    mapped: MappedFile,
    identity: u64,
    /// The requests of the last cancellation that the node has applied from its current disk.
    cancelled: Option<Range<RequestPosition>>,
}

/// The fatal requests of a run, and the apply record of each node.
#[derive(Default)]
pub(super) struct Poisons {
    active: Vec<ActivePoison>,
    /// The last request that any node has started.
    newest: Option<RequestPosition>,
    files: BTreeMap<u64, NodeRecord>,
}

impl Poisons {
    /// Starts a fault that ends at `until`, unless it is permanent.
    pub(super) fn start(&mut self, poison: &Poison, until: Duration) {
        let until = if poison.is_permanent { Duration::MAX } else { until };
        self.active.push(ActivePoison { poison: poison.clone(), until, request: None });
    }

    /// Loses the unsynced writes to a node's record, as a volume does that drops and is mounted again.
    pub(super) fn lose_unsynced(&mut self, node: u64) {
        let file = self.files.entry(node).or_default();
        file.mapped.cached = Rc::new(file.mapped.on_disk.borrow().clone());
        file.mapped.mounts += 1;
        file.cancelled = None;
    }

    /// Like [`Self::lose_unsynced`], but the node can notice it, as after a reboot or on another disk.
    pub(super) fn lose_record(&mut self, node: u64) {
        self.lose_unsynced(node);
        self.files.entry(node).or_default().identity += 1;
    }

    /// Returns whether a fatal request explains an exit with `message`.
    pub(super) fn explains_exit(&self, message: &str) -> bool {
        let is_recovery = RECOVERY_MESSAGES.iter().any(|known| message.contains(known));
        message == KILLED_MESSAGE || is_recovery && !self.active.is_empty()
    }

    /// Records that `node` has applied a cancellation, and returns when it dies.
    fn cancel(&mut self, node: u64, requests: Range<RequestPosition>) -> Option<Death> {
        self.files.entry(node).or_default().cancelled = Some(requests);
        let nodes = &mut self.active.last_mut()?.poison.after_cancellation;
        nodes.remove(nodes.iter().position(|id| *id == node)?);
        Some(Death::BeforeNextEntry)
    }

    fn is_cancelled(&self, node: u64, position: RequestPosition) -> bool {
        let cancelled = self.files.get(&node).and_then(|file| file.cancelled.as_ref());
        cancelled.is_some_and(|requests| requests.contains(&position))
    }

    /// Returns when `node` dies if it starts the request at `position`.
    fn start_request(&mut self, node: u64, position: RequestPosition) -> Option<Death> {
        let (is_new, mut death) = (self.newest < Some(position), None);
        self.newest = self.newest.max(Some(position));
        for ActivePoison { poison, until, request } in &mut self.active {
            if is_new && request.is_none() {
                *request = (poison.after_requests == 0).then_some(position);
                poison.after_requests = poison.after_requests.saturating_sub(1);
            }
            if *request != Some(position) || turmoil::sim_elapsed() >= Some(*until) {
                continue;
            }
            if poison.nodes.contains(&node) {
                death = Some(Death::Now);
            } else if poison.after_restart.contains(&node) {
                poison.nodes.push(node);
                death.get_or_insert(Death::BeforeNextEntry);
            }
        }
        death
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Death {
    BeforeNextEntry,
    Now,
}

/// The observer of a simulated process. It passes each call to the production tracker and to the
/// checkers. A killed process runs on until its task yields, but neither of them hears from it.
pub(super) struct ProcessObserver {
    tracker: ApplyTracker<MappedFile>,
    record: MappedFile,
    checkers: NodeObserver,
    poisons: Rc<RefCell<Poisons>>,
    disk: SimDisk,
    exit_message: Rc<RefCell<Option<String>>>,
    position: Cell<RequestPosition>,
    death: Cell<Option<Death>>,
}

impl ProcessObserver {
    /// Creates the observer of the process that has mounted `disk`.
    pub(super) fn new(
        checkers: NodeObserver,
        poisons: &Rc<RefCell<Poisons>>,
        disk: &SimDisk,
        exit_message: &Rc<RefCell<Option<String>>>,
    ) -> Self {
        let files = &mut poisons.borrow_mut().files;
        let file = files.entry(checkers.node).or_default();
        Self {
            tracker: ApplyTracker::new(file.mapped.clone(), Some(file.identity), PathBuf::new()),
            record: file.mapped.clone(),
            checkers,
            poisons: Rc::clone(poisons),
            disk: disk.clone(),
            exit_message: Rc::clone(exit_message),
            position: Cell::new(RequestPosition::after_entry(0)),
            death: Cell::new(None),
        }
    }

    fn is_alive(&self) -> bool {
        self.death.get() != Some(Death::Now)
    }

    fn notify(&self, call: impl Fn(&dyn Observer)) {
        if self.is_alive() {
            call(&self.tracker);
            call(&self.checkers);
        }
    }

    fn kill(&self, message: &str) {
        self.death.set(Some(Death::Now));
        self.disk.kill();
        *self.exit_message.borrow_mut() = Some(message.to_owned());
    }
}

impl Observer for ProcessObserver {
    fn opened(&self, incarnation: u64) -> EarlierRuns {
        self.checkers.opened(incarnation);
        self.tracker.opened(incarnation)
    }

    fn driver_starting(&self, status: &Arc<Status>) {
        self.checkers.driver_starting(status);
    }

    fn incarnation_raised(&self, incarnation: u64) {
        self.notify(|it| it.incarnation_raised(incarnation));
    }

    fn log_time_read(&self, reading: LogTimeReading) {
        self.notify(|it| it.log_time_read(reading));
    }

    fn applying(&self, index: u64) {
        if self.death.get() == Some(Death::BeforeNextEntry) {
            self.kill(KILLED_MESSAGE);
        }
        if index.is_multiple_of(WRITEBACK_ENTRIES) {
            self.record.sync();
        }
        self.position.set(RequestPosition { index, number: 1 });
        self.notify(|it| it.applying(index));
    }

    fn running(&self, request: Option<&Request<'_>>) {
        self.notify(|it| it.running(request));
        if request.is_none() || !self.is_alive() {
            return;
        }
        let (_untracked, position) = (heap::untracked(), self.position.get());
        self.position.set(RequestPosition { number: position.number + 1, ..position });
        if self.poisons.borrow().is_cancelled(self.checkers.node, position) {
            return self.kill(&format!("it ran request {position}, which its own log cancels"));
        }
        let death = self.poisons.borrow_mut().start_request(self.checkers.node, position);
        if death.is_some() {
            // Such a request takes long, so the kernel writes its mark to the disk.
            self.record.mark();
            self.record.sync();
        }
        match death {
            Some(Death::Now) => self.kill(KILLED_MESSAGE),
            later => self.death.set(later.or_else(|| self.death.get())),
        }
    }

    fn pops_changed(&self, progress: PopProgress) {
        self.notify(|it| it.pops_changed(progress));
    }

    fn earlier_pops(&self) -> Option<(u64, PopProgress)> {
        self.tracker.earlier_pops()
    }

    fn serving(&self) {
        self.notify(|it| it.serving());
    }

    fn payload_to_apply<'p>(&self, index: u64, payload: &'p [u8]) -> Cow<'p, [u8]> {
        self.checkers.payload_to_apply(index, payload)
    }

    fn victim_spared(&self, key: &[u8]) {
        self.checkers.victim_spared(key);
    }

    fn applied(&self, index: u64, term: u64, payload: &[u8], machine: &StateMachine) {
        self.notify(|it| it.applied(index, term, payload, machine));
        if let Some(from) = cancelled_from(payload).filter(|_| self.death.get().is_none()) {
            let requests = from..RequestPosition { index, number: 0 };
            self.death.set(self.poisons.borrow_mut().cancel(self.checkers.node, requests));
        }
    }

    fn restored(&self, machine: &StateMachine) {
        self.notify(|it| it.restored(machine));
    }
}
