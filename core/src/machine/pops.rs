//! Keeps the jobs of a blocking pop until its gateway reports what became of the reply
//! (`state/tables/pops.rs`).

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use super::Sink;
use super::control::PopReport;
use super::reports::report_changes;
use crate::base::budget::NAME_COPIES;
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::DUE_WORK_MAX;
use crate::base::coverage::{self, Mark};
use crate::base::reply::Reply;
use crate::base::stamp::NEVER;
use crate::level_1;
use crate::state::State;
use crate::state::pubsub::Subscriber;
use crate::state::request::PoppedList;
use crate::state::tables::jobs::{cancel_delivery, jobs_of, row_key, uncount_delivery};
use crate::state::tables::pops::{
    Pop, PopId, await_report, has_jobs, mark_moved, pop_key, request_number, return_to_list,
    revision_of, select_pops,
};
use crate::state::tables::set_aside::set_aside;
use crate::state::tables::{TableId, delete_row};
use crate::state::waiters::RequestSource;

/// What is known about the reply of a pop that is not confirmed as sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    Unsent,
    Unknown,
}

/// Keeps the jobs in `reply`, if the request that has just been committed is a blocking pop. `session`
/// returns its `ONCE` session and number.
#[inline]
pub(super) fn keep_jobs(
    state: &mut State,
    source: RequestSource,
    reply: &Reply<'_>,
    session: impl FnOnce(&State) -> Option<(Vec<u8>, u64)>,
    sink: &mut dyn Sink,
) {
    if let Some(list) = state.request.popped.take() {
        let session = session(state);
        let session = session.as_ref().map(|(name, number)| (&name[..], *number));
        add_pop(state, (source, list), reply, session, sink);
    }
}

#[inline(never)]
fn add_pop(
    state: &mut State,
    (source, list): (RequestSource, PoppedList),
    reply: &Reply<'_>,
    session: Option<(&[u8], u64)>,
    sink: &mut dyn Sink,
) {
    let Reply::Array(parts) = reply else { return };
    let [Reply::Bulk(key), jobs] = &parts[..] else { return };
    let jobs = match jobs {
        _ if is_injected(Canary::PopFinalAtOnce) => return,
        _ if list.is_pending => &[],
        Reply::Array(jobs) => &jobs[..],
        job => core::slice::from_ref(job),
    };
    let id = PopId {
        index: state.applied_index() + 1,
        request: request_number(source.sequence, source.position),
    };
    let pop = Pop {
        index: id.index,
        revision: state.revision,
        client: source.client,
        db: list.db,
        key,
        end: list.end,
        expires_at: list.expires_at,
        has_moved: false,
        session,
    };
    let jobs =
        jobs.iter().filter_map(|it| if let Reply::Bulk(job) = it { Some(&**job) } else { None });
    pop.put(state, (&pop_key(source.node, source.incarnation, id.request), NEVER), jobs);
    state.commit();
    if sink.is_local_gateway(source.node, source.incarnation) {
        sink.popped(id);
    }
}

/// Applies [`super::control::Control::ReportPops`]. A report about a pop that has ended has no effect.
pub(super) fn apply_report(state: &mut State, node: u64, report: &PopReport, sink: &mut dyn Sink) {
    let key = |request: &u64| pop_key(node, report.incarnation, *request);
    for request in &report.sent {
        delete_row(state, TableId::Pops, &key(request));
    }
    state.commit();
    for (requests, delivery) in
        [(&report.unknown, Delivery::Unknown), (&report.unsent, Delivery::Unsent)]
    {
        let keys = requests.iter().map(key);
        let mut keys: Vec<_> =
            keys.filter_map(|key| Some((revision_of(state, &key)?, key))).collect();
        keys.sort_unstable();
        if delivery == Delivery::Unsent {
            keys.reverse(); // a queue regains its order if the newest pop is undone first
        }
        keys.iter().for_each(|(_, key)| end_pop(state, key, delivery, sink));
    }
}

/// Lets the pops of a node that is gone wait for its next process. Its pending jobs return now, and count
/// no delivery that it has not confirmed.
pub(super) fn await_reports(state: &mut State, node: u64, sink: &mut dyn Sink) {
    for key in select_pops(state, |key, _| key.starts_with(&node.to_be_bytes())) {
        if has_jobs(state, &key) {
            await_report(state, &key, None);
        } else {
            end_pop(state, &key, Delivery::Unsent, sink);
        }
        state.commit();
    }
}

/// Counts no delivery for the pending job of a connection that has closed without its reply.
pub(super) fn cancel_pending_pop(state: &mut State, owner: Subscriber, sink: &mut dyn Sink) {
    if level_1::pops_at_once(state.level) {
        return cancel_delivery(state, owner);
    }
    if !jobs_of(state, owner.node, Some(owner.client)).is_empty() {
        let is_own = |key: &[u8], pop: &Pop<'_>| {
            key.starts_with(&owner.node.to_be_bytes())
                && pop.client == owner.client
                && !has_jobs(state, key)
        };
        select_pops(state, is_own)
            .iter()
            .for_each(|key| end_pop(state, key, Delivery::Unsent, sink));
    }
}

/// Sets aside as many of the pops whose report is overdue as one entry may.
#[inline(never)]
pub(super) fn end_overdue_pops(state: &mut State, sink: &mut dyn Sink) {
    let due = state.tables.get(TableId::Pops).due(state.stamp.time.0);
    let mut due: Vec<_> = due.map(|key| (revision_of(state, key), Arc::clone(key))).collect();
    due.sort_unstable();
    let start = state.work().mark();
    let delivery = if is_injected(Canary::UnreportedPopReturns) {
        Delivery::Unsent
    } else {
        Delivery::Unknown
    };
    for (_, key) in due {
        if state.work().is_below(start, DUE_WORK_MAX) {
            end_pop(state, &key, delivery, sink);
        }
    }
}

/// Sets all pops aside, because no gateway can report on them.
pub(super) fn end_all_pops(state: &mut State, sink: &mut dyn Sink) {
    select_pops(state, |_, _| true)
        .iter()
        .for_each(|key| end_pop(state, key, Delivery::Unknown, sink));
}

/// Prepares the pops for a move of `slots`. They stay on this shard, whose gateways report on them, unless
/// it is left without a slot for their jobs.
pub(super) fn release_slots(state: &mut State, slots: &Range<u16>, sink: &mut dyn Sink) {
    if state.shard().is_some_and(|layout| layout.served_slots().len() == slots.len()) {
        end_all_pops(state, sink);
    }
    mark_moved(state, slots);
}

fn end_pop(state: &mut State, key: &[u8], delivery: Delivery, sink: &mut dyn Sink) {
    let Some(row) = delete_row(state, TableId::Pops, key) else { return };
    let Some((pop, jobs)) = Pop::decode(&row) else { return state.commit() };
    let (jobs, now): (Vec<_>, _) = (jobs.collect(), state.stamp.time.0);
    state.charge_due_item(NAME_COPIES * pop.key.len() + row.value.len());
    if jobs.is_empty() {
        if let (Delivery::Unsent, Some(node)) = (delivery, key.first_chunk()) {
            uncount_delivery(
                state,
                &row_key(&[u64::from_be_bytes(*node), pop.client, pop.revision]),
            );
        }
    } else if pop.expires_at <= now && state.keyspace.live(pop.db, pop.key, now).is_none() {
        // The jobs would have expired with their list.
    } else if delivery == Delivery::Unsent && !pop.has_moved && return_to_list(state, &pop, &jobs) {
        coverage::reached(Mark::UnsentJobReturned);
        state.local.counters.returned_jobs += jobs.len() as u64;
    } else if set_aside(state, &pop, &jobs) {
        coverage::reached(Mark::JobSetAside);
    } else {
        // No node has the ID 0, so no later report can take this pop for sent.
        await_report(state, &pop_key(0, pop.client, pop.revision), Some(row.clone()));
    }
    state.commit();
    report_changes(state, sink);
}
