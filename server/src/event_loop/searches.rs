//! Runs searches in short steps, so that other commands need not wait for them.
//!
//! A search is a read. Its first step runs when its read index has been applied, and most searches
//! need no other. A longer one stays at the head of its client's reply queue, and a job continues
//! it between other work. Its results are those of the state in which it began, or began again.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::{
    SearchOrigin, SearchOutcome, SearchResults, SearchScope, StepLimits, SteppedSearch,
};

use super::reads::{Read, authorize_again};
use super::shard::jobs::Charge;
use crate::client::{Client, ReplyTo, WaitingRead};
use crate::frontend::{Cursor, Frontend};
use crate::replica::Replica;
use crate::replica::sandbox::contain_search;
use crate::resp::Protocol;

/// The number of searches that take turns. Further ones wait, and hold no memory meanwhile.
const RUNNING_MAX: usize = 8;
/// Only this many of them may be long, so that short searches need not wait until a long one ends.
const LONG_RUNNING_MAX: usize = 4;
/// The work after which a search is long, about 30 ms. Its duration would also depend on the load
/// of the machine.
const LONG_WORK: u64 = 100_000_000;
/// Searches run for half as long as the other work since their last turn, but at most this long.
pub(super) const TURN_MAX: Duration = Duration::from_millis(1);

const NO_CURSOR: ReplyError = ReplyError::from_static(
    "OOM this node has too many cursors, or no memory for the rows of another one. Close cursors \
     with FT.CURSOR DEL, load fewer fields, or read the rows in parts with LIMIT",
);

const CLIENT_GONE: ReplyError = ReplyError::from_static(
    "ERR the search was stopped, because its client has closed its side of the connection, and it \
     delays other long searches. Keep the connection open until the reply has arrived",
);

/// Programs create their index if `FT.INFO` fails with a certain text. Those for Valkey, such as mem0's
/// store, expect this one instead of [`ReplyError::UNKNOWN_INDEX`].
const UNKNOWN_INDEX_IN_VALKEY: ReplyError = ReplyError::from_static("Index not found");

/// What a search has proven to need.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SearchSize {
    Short,
    Long,
    /// The search has run out of memory while others were running. Only short ones may run with it.
    Large,
}

impl SearchSize {
    /// Returns how much the search counts toward [`LONG_RUNNING_MAX`].
    const fn weight(self) -> usize {
        match self {
            Self::Short => 0,
            Self::Long => 1,
            Self::Large => LONG_RUNNING_MAX,
        }
    }
}

/// A search whose read is at the head of its client's reply queue. That read has no read index
/// while the search exists, so that nothing else runs it.
struct Search {
    to: ReplyTo,
    read_index: Option<u64>,
    /// The log time at which the read runs.
    clock: UnixMillis,
    steps: SteppedSearch,
    /// The total time and work of the steps.
    took: Duration,
    work: u64,
    size: SearchSize,
    /// The error to reply with, if the parts could not be collected.
    failure: Option<ReplyError>,
    /// The memory of the parts that the search merges.
    _charges: Vec<Charge>,
}

/// The parts of a search from all shards, in the order of their slots.
pub(super) struct GatheredParts {
    pub(super) parts: Vec<Vec<u8>>,
    pub(super) charges: Vec<Charge>,
}

impl Search {
    fn new(
        (to, read_index): (ReplyTo, Option<u64>),
        clock: UnixMillis,
        scope: SearchScope,
    ) -> Self {
        let (steps, size) = (SteppedSearch::new(scope), SearchSize::Short);
        Self {
            to,
            read_index,
            clock,
            steps,
            took: Duration::ZERO,
            work: 0,
            size,
            failure: None,
            _charges: Vec::new(),
        }
    }

    fn record_pause(&mut self, work: u64) {
        coverage::reached(Mark::SearchPaused);
        self.work += work;
        if self.steps.awaits_memory() {
            self.size = SearchSize::Large;
        } else if self.work > LONG_WORK {
            self.size = self.size.max(SearchSize::Long);
        }
    }
}

/// Returns the read of a search, as if all its steps had run in a row until `now`.
fn read_of<'a>(
    client: &'a Client,
    waiting: &'a WaitingRead,
    argv: &'a [&'a [u8]],
    search: &Search,
    now: Duration,
) -> Read<'a> {
    let spec = waiting.route.spec().expect("a search is not node-local");
    let (user, began) = (waiting.login.name(), now.saturating_sub(search.took));
    Read { client, spec, argv, user, settings: waiting.settings, clock: search.clock, began }
}

/// How a step has ended.
#[derive(PartialEq, Eq)]
enum Progress {
    Paused,
    Answered,
    /// The read is gone, or waits for something else and then starts again.
    Abandoned,
}

/// The searches that need more steps.
#[derive(Default)]
pub(super) struct Searches {
    running: VecDeque<Search>,
    waiting_short: VecDeque<Search>,
    /// Also has the large searches.
    waiting_long: VecDeque<Search>,
    /// Advances by twice the time of each step that runs outside the job.
    busy_until: Duration,
}

impl Searches {
    pub(super) const fn runner<'a>(
        &'a mut self,
        front: &'a mut Frontend,
        replica: &'a mut Replica,
    ) -> SearchRunner<'a> {
        SearchRunner { front, replica, searches: self }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    fn has_room_for(&self, size: SearchSize) -> bool {
        let weight: usize = self.running.iter().map(|it| it.size.weight()).sum();
        self.running.len() < RUNNING_MAX && weight + size.weight() <= LONG_RUNNING_MAX
    }

    /// Queues a search that is new, or whose size has changed. One that has to wait starts again later.
    fn admit(&mut self, mut search: Search) {
        let has_room = self.has_room_for(search.size);
        let waiting = if search.size == SearchSize::Short {
            &mut self.waiting_short
        } else {
            &mut self.waiting_long
        };
        if has_room && waiting.is_empty() {
            self.running.push_back(search);
        } else {
            search.steps.reset();
            waiting.push_back(search);
        }
    }

    /// Long searches come first, because their own limit leaves room for short ones.
    fn start_waiting(&mut self) {
        while self.waiting_long.front().is_some_and(|next| self.has_room_for(next.size)) {
            self.running.extend(self.waiting_long.pop_front());
        }
        let count = self.waiting_short.len().min(RUNNING_MAX - self.running.len());
        self.running.extend(self.waiting_short.drain(..count));
    }

    fn has_long_search(&self) -> bool {
        !self.waiting_long.is_empty() || self.running.iter().any(|it| it.size != SearchSize::Short)
    }

    /// Returns whether a new search may take its first step at once. Many short searches in a row,
    /// as in a pipeline, would also block other clients, so the job runs those.
    fn may_run_now(&mut self, now: Duration) -> bool {
        self.busy_until = self.busy_until.clamp(now, now + TURN_MAX);
        self.busy_until < now + TURN_MAX / 2
    }
}

/// The parts of a node that a search uses.
pub(super) struct SearchRunner<'a> {
    front: &'a mut Frontend,
    replica: &'a mut Replica,
    searches: &'a mut Searches,
}

impl SearchRunner<'_> {
    /// Runs one step of the next search, and marks its client as ready if it was answered. Returns false
    /// if there is no search.
    pub(super) fn continue_next(&mut self) -> bool {
        let Some(mut search) = self.searches.running.pop_front() else { return false };
        let size = search.size;
        match self.step_search(&mut search) {
            Progress::Paused if search.size == size => self.searches.running.push_back(search),
            Progress::Paused => self.searches.admit(search),
            Progress::Answered => self.front.clients.mark_ready(&search.to.client),
            Progress::Abandoned => {}
        }
        self.searches.start_waiting();
        self.charge_searches();
        true
    }

    /// Continues a search across shards, whose parts were requested at the monotonic time `began`. `read`
    /// is its reply slot and the read index that was taken from it.
    pub(super) fn merge(
        &mut self,
        read: (ReplyTo, Option<u64>),
        began: Duration,
        gathered: Result<GatheredParts, ReplyError>,
    ) {
        let now = self.front.env.now();
        let (clock, took) = (self.replica.log_time_at(now), now.saturating_sub(began));
        let (scope, charges, failure) = match gathered {
            Ok(it) => (SearchScope::Merge(it.parts.into()), it.charges, None),
            Err(error) => (SearchScope::Whole, Vec::new(), Some(error)),
        };
        self.searches.admit(Search {
            took,
            failure,
            _charges: charges,
            ..Search::new(read, clock, scope)
        });
        self.front.env.wake();
    }

    /// Starts the search `read` at log time `clock`. Its reply goes `to` the head of a reply queue.
    /// Returns true if it was answered.
    pub(super) fn begin_search(
        &mut self,
        to: ReplyTo,
        read: &WaitingRead,
        clock: UnixMillis,
        scope: SearchScope,
    ) -> bool {
        let mut search = Search::new((to, read.index.take()), clock, scope);
        if self.searches.may_run_now(self.front.env.now()) {
            let outcome = self.step_search(&mut search);
            self.searches.busy_until += 2 * search.took;
            if outcome != Progress::Paused {
                return outcome == Progress::Answered;
            }
        }
        self.searches.admit(search);
        self.front.env.wake();
        self.charge_searches();
        false
    }

    /// Charges the paused searches and the cursors to the memory for clients.
    pub(super) fn charge_searches(&self) {
        let paused: u64 = self.searches.running.iter().map(|it| it.steps.used_bytes()).sum();
        self.front
            .clients
            .budget()
            .set_search_bytes(paused as usize + self.front.cursors.used_bytes());
    }

    /// A client that times out closes its connection and sends its search again, so such searches
    /// would accumulate. A tool such as `nc` looks the same to the node, but still reads the reply.
    fn check_client(&self, search: &Search) -> Result<(), ReplyError> {
        let delays_others = search.size != SearchSize::Short && self.searches.has_long_search();
        if delays_others && search.to.client.has_input_ended() { Err(CLIENT_GONE) } else { Ok(()) }
    }

    fn step_search(&mut self, search: &mut Search) -> Progress {
        self.charge_searches();
        let client = Rc::clone(&search.to.client);
        let replies = client.replies.borrow();
        let is_wanted =
            replies.is_head(search.to.ticket) && self.front.clients.get(client.id).is_some();
        let Some(waiting) = replies.head_read().filter(|_| is_wanted).cloned() else {
            return Progress::Abandoned;
        };
        drop(replies);
        if self.replica.readable_index() < search.read_index {
            waiting.index.set(search.read_index);
            self.replica.await_read_index(&self.front.env, search.read_index, search.to.clone());
            return Progress::Abandoned;
        }
        let (argv, began) = (&waiting.command.first()[..], self.front.env.now());
        let limits = StepLimits {
            work: self.front.env.config().search_step_work,
            bytes: self.front.clients.budget().search_bytes_max(),
            retention_divisor: 2 + self.searches.running.len() as u64,
            shares_memory: search.size != SearchSize::Large && !self.searches.running.is_empty(),
        };
        let checked = search
            .failure
            .take()
            .map_or_else(|| self.check_client(search), Err)
            .and_then(|()| authorize_again(self.front, self.replica, &client, &waiting, argv));
        let outcome = checked.map_or_else(SearchOutcome::Failed, |()| {
            let read = read_of(&client, &waiting, argv, search, began);
            let (context, machine) =
                (read.context(self.front, self.replica), self.replica.machine());
            contain_search(|| machine.step_search(&mut search.steps, &context, argv, limits))
        });
        let took = self.front.env.now().saturating_sub(began);
        self.front.stats.activity.record_event("search-step", took, began + took);
        search.took += took;
        waiting.index.set(search.read_index.filter(|_| !matches!(outcome, SearchOutcome::Paused)));
        let read = read_of(&client, &waiting, argv, search, began + took);
        match outcome {
            SearchOutcome::Paused => {
                search.record_pause(limits.work);
                Progress::Paused
            }
            SearchOutcome::AwaitStamp(stamp) => {
                self.replica.await_tick(&self.front.env, &client, stamp, search.clock);
                Progress::Abandoned
            }
            SearchOutcome::Failed(error) => {
                let is_valkey = client.session.borrow().library.starts_with(b"valkey");
                let is_replaced = is_valkey && error == ReplyError::UNKNOWN_INDEX;
                let error = if is_replaced { UNKNOWN_INDEX_IN_VALKEY } else { error };
                self.answer_search(&search.to, &read, &Reply::Error(error))
            }
            SearchOutcome::Done(results, origin) => {
                self.send_results(&search.to, &read, results, origin)
            }
        }
    }

    fn send_results(
        &mut self,
        to: &ReplyTo,
        read: &Read<'_>,
        results: SearchResults,
        origin: SearchOrigin,
    ) -> Progress {
        let is_resp3 = read.settings.protocol == Protocol::Resp3;
        let Some(options) = results.cursor().filter(|it| results.continues_after(it.count)) else {
            return self.answer_search(to, read, &results.reply(is_resp3, usize::MAX, 0));
        };
        let cursor = Cursor::new(results, origin, options);
        let unique = [to.client.id, to.ticket, self.front.env.wall_ms()];
        let Some(id) =
            self.front.cursors.new_id(&cursor, unique, self.front.clients.budget().available())
        else {
            return self.answer_search(to, read, &Reply::Error(NO_CURSOR));
        };
        let progress =
            self.answer_search(to, read, &cursor.results().reply(is_resp3, options.count, id));
        if progress == Progress::Answered {
            self.front.cursors.insert_after_page(id, cursor, options.count, self.front.env.now());
            self.charge_searches();
        }
        progress
    }

    /// Abandons the search if its reply has to wait for memory.
    fn answer_search(&mut self, to: &ReplyTo, read: &Read<'_>, reply: &Reply<'_>) -> Progress {
        let is_answered = to.client.replies.borrow_mut().answer_read(reply);
        to.client.replies.borrow_mut().wake_after_reads(Some(to.ticket));
        if !is_answered {
            return Progress::Abandoned;
        }
        read.finish(self.front, self.replica, reply.as_error());
        Progress::Answered
    }
}
