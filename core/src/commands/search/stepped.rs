//! Runs FT.SEARCH, FT.AGGREGATE and FT.HYBRID, either at once or in steps between other commands.
//! Both ways use the same code, and give the results of the state in which the search began.

use alloc::boxed::Box;
use alloc::rc::{Rc, Weak};
use alloc::vec::Vec;
use core::ops::Range;
use core::pin::Pin;
use core::task::Poll;

use super::request::charge_options;
use super::results::SearchResults;
use super::scope::{SearchScope, definition_hash, searched_slots};
use super::{aggregate, find, find_index, hybrid, info, permissions};
use crate::base::budget::Budget;
use crate::base::cost::{EXCESS_MAX, Work};
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::base::reply::Reply;
use crate::search::execute::{SearchContext, Searcher};
use crate::search::index::Index;
use crate::search::parts::{Coverage, check_coverage};
use crate::search::schema::Schema;
use crate::spec::KeyAccess;
use crate::spec::args::{Args, keyword};
use crate::txn::{SearchUser, View, temporary_bytes};

/// Other commands run between the steps of a search, so it may do ten times as much work as other commands.
const STEPPED_WORK_MAX: u64 = 10 * EXCESS_MAX;
/// A search that had to start again this often runs without pausing.
const RESTARTS_MAX: u32 = 2;

/// The index and the permissions with which a search has begun.
#[derive(Clone, Debug)]
pub struct SearchOrigin {
    schema: Weak<Schema>,
    user: SearchUser,
}

impl SearchOrigin {
    /// Returns whether a search of `index` by the user of `view` would have the same origin.
    pub(crate) fn is_current(&self, view: &View<'_>, index: &[u8]) -> bool {
        find_index(view, index).is_ok_and(|(_, it)| Rc::as_ptr(it.schema()) == self.schema.as_ptr())
            && view.search_user() == self.user
    }
}

/// The limits of one step of a search.
#[derive(Clone, Copy, Debug)]
pub struct StepLimits {
    /// The work after which the search pauses, in the units of [`crate::base::cost`].
    pub work: u64,
    /// The memory that the search may hold, in bytes.
    pub bytes: u64,
    /// The part of the unused memory that old versions of changed keys may take until the next
    /// step, as a divisor.
    pub retention_divisor: u64,
    /// Whether other searches will free memory. A search that lacks memory then stops, instead of
    /// running without a pause: see [`SteppedSearch::awaits_memory`].
    pub shares_memory: bool,
}

/// A search that a node runs in steps, with [`crate::machine::StateMachine::step_search`].
#[derive(Default)]
pub struct SteppedSearch {
    running: Option<Running>,
    restarts: u32,
    scope: SearchScope,
    /// The slots that the shard served in the state that the results come from.
    slots: Vec<Range<u16>>,
}

struct Running {
    origin: SearchOrigin,
    context: Rc<SearchContext>,
    budget: Rc<Budget>,
    future: Pin<Box<dyn Future<Output = Result<SearchResults>>>>,
}

impl SteppedSearch {
    /// Creates a search that has not begun.
    pub const fn new(scope: SearchScope) -> Self {
        Self { running: None, restarts: 0, scope, slots: Vec::new() }
    }

    /// Frees the search's memory. Its next step starts again.
    pub fn reset(&mut self) {
        (self.running, self.restarts) = (None, 0);
    }

    /// Returns the memory that the search holds between two steps, in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.running
            .as_ref()
            .map_or(0, |it| it.budget.reserved() + it.retained_bytes().unwrap_or(0))
    }

    /// After a step has paused, returns whether the search has run out of memory. It then holds
    /// none, and its next step starts again.
    pub const fn awaits_memory(&self) -> bool {
        self.running.is_none()
    }

    /// Runs one step. Returns `None` if the search needs more.
    pub(crate) fn step(
        &mut self,
        view: &View<'_>,
        argv: &[&[u8]],
        limits: StepLimits,
    ) -> Result<Option<(SearchResults, SearchOrigin)>> {
        let mut outcome = if argv[0].eq_ignore_ascii_case(b"FT.INFO") {
            self.slots = searched_slots(view, &self.scope);
            let results = info::run_in_scope(view, Args::new(argv), &self.scope)?;
            Some((results, origin(view, argv, &self.scope)?.1))
        } else {
            self.step_query(view, argv, limits)?
        };
        if let (SearchScope::Part, Some((results, _))) = (&self.scope, &mut outcome) {
            let (slots, definition) =
                (core::mem::take(&mut self.slots), definition_hash(view, argv[1])?);
            results.set_coverage(&Coverage { slots, definition });
        }
        Ok(outcome)
    }

    fn step_query(
        &mut self,
        view: &View<'_>,
        argv: &[&[u8]],
        limits: StepLimits,
    ) -> Result<Option<(SearchResults, SearchOrigin)>> {
        let is_stale = |it: &mut Running| {
            it.retained_bytes().is_none() || !it.origin.is_current(view, argv[1])
        };
        self.restarts += u32::from(self.running.take_if(is_stale).is_some());
        if self.running.is_none() {
            self.slots = searched_slots(view, &self.scope);
        }
        if self.restarts >= RESTARTS_MAX {
            return run_at_once(view, argv, &self.scope).map(Some);
        }
        let mut running =
            self.running.take().map_or_else(|| Running::new(view, argv, &self.scope), Ok)?;
        let retained = running.retained_bytes().unwrap_or(0);
        running.budget.set_limit(limits.bytes.saturating_sub(retained));
        running.context.pause_after(limits.work);
        match view.poll_search(&running.context, running.future.as_mut()) {
            Poll::Ready(Ok(results)) => Ok(Some((results, running.origin))),
            _ if limits.shares_memory && running.budget.reserve(0).is_err() => Ok(None),
            // A search that does not pause may also use the memory for applying entries.
            _ if running.budget.reserve(0).is_err() => {
                drop(running);
                self.slots = searched_slots(view, &self.scope);
                run_at_once(view, argv, &self.scope).map(Some)
            }
            Poll::Ready(Err(error)) => Err(error),
            Poll::Pending => {
                let bytes_max = retained + running.budget.available() / limits.retention_divisor;
                view.keep_old_versions(running.context.reader(), bytes_max as usize);
                self.running = Some(running);
                Ok(None)
            }
        }
    }
}

impl Running {
    fn new(view: &View<'_>, argv: &[&[u8]], scope: &SearchScope) -> Result<Self> {
        let ((origin, context), scope) = (begin(view, argv, scope)?, scope.clone());
        let (context, budget) = (Rc::new(context), Rc::new(Budget::default()));
        let bytes = temporary_bytes(argv) + argv.iter().map(|arg| arg.len()).sum::<usize>();
        view.meter().temporarily(|| view.budget().reserve(bytes))?;
        let future = Box::pin({
            let (context, budget, user) =
                (Rc::clone(&context), Rc::clone(&budget), origin.user.clone());
            let (arguments, seed) =
                (argv.iter().map(|arg| arg.to_vec()).collect::<Vec<_>>(), view.seed());
            async move {
                budget.reserve(bytes)?;
                let (argv, work) =
                    (arguments.iter().map(Vec::as_slice).collect::<Vec<_>>(), Work::default());
                let meter = Meter::with_limit(&budget, &work, STEPPED_WORK_MAX);
                search(&context, &user, (&argv, seed, &scope), &meter).await
            }
        });
        Ok(Self { origin, context, budget, future })
    }

    fn retained_bytes(&self) -> Option<u64> {
        self.context.reader().retained_bytes().map(|bytes| bytes as u64)
    }
}

/// Finds the index, and checks that the parts to merge come from the same one.
fn origin<'a>(
    view: &View<'a>,
    argv: &[&[u8]],
    scope: &SearchScope,
) -> Result<(&'a Index, SearchOrigin)> {
    let (_, index) = find_index(view, argv[1])?;
    if let SearchScope::Merge(parts) = scope {
        check_coverage(parts, definition_hash(view, argv[1])?)?;
    }
    Ok((index, SearchOrigin { schema: Rc::downgrade(index.schema()), user: view.search_user() }))
}

fn begin(
    view: &View<'_>,
    argv: &[&[u8]],
    scope: &SearchScope,
) -> Result<(SearchOrigin, SearchContext)> {
    charge_options(argv, &view.meter())?;
    let (index, origin) = origin(view, argv, scope)?;
    if !matches!(scope, SearchScope::Merge(_)) {
        view.await_index(index)?;
    }
    Ok((origin, view.begin_search(index)))
}

async fn search(
    context: &SearchContext,
    user: &SearchUser,
    (argv, seed, scope): (&[&[u8]], u64, &SearchScope),
    meter: &Meter<'_>,
) -> Result<SearchResults> {
    let permissions = permissions(user, argv, KeyAccess::READ, context.reader().schema(), meter)?;
    // A merge reads no document, and each shard has applied the permissions.
    let permissions = permissions.filter(|_| !matches!(scope, SearchScope::Merge(_)));
    let searcher = &Searcher::new(context, permissions.as_ref(), meter).await?;
    let args = Args::new(&argv[1..]);
    match keyword(argv[0]).as_slice() {
        b"FT.SEARCH" => Box::pin(find::run(searcher, args, scope)).await,
        b"FT.HYBRID" => Box::pin(hybrid::run(searcher, args, seed, scope)).await,
        _ => Box::pin(aggregate::run(searcher, args, seed, scope)).await,
    }
}

fn run_at_once(
    view: &View<'_>,
    argv: &[&[u8]],
    scope: &SearchScope,
) -> Result<(SearchResults, SearchOrigin)> {
    let (origin, context) = begin(view, argv, scope)?;
    let results = view.finish_search(
        &context,
        search(&context, &origin.user, (argv, view.seed(), scope), &view.meter()),
    );
    Ok((results?, origin))
}

/// The handler for scripts, transactions and the log. No node keeps a cursor for those, so the
/// reply has all rows.
pub(super) fn run<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    let meter = view.meter();
    let (results, _) = meter.temporarily(|| run_at_once(view, args.argv(), &SearchScope::Whole))?;
    meter.allocate(results.used_bytes(usize::MAX))?;
    let [resp2, resp3] = [false, true].map(|is_resp3| {
        let reply = results.reply(is_resp3, usize::MAX, 0);
        meter.allocate(reply.borrowed_bytes()).map(|()| reply.into_owned())
    });
    Ok(Reply::by_protocol(resp2?, resp3?))
}
