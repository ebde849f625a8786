//! The model of blocking pops whose replies are not confirmed yet.

use std::ops::Range;

use steadfast_core::base::key_hash::{slot_of, tag_for_slot};
use steadfast_core::entry::FIRST_LEVEL;
use steadfast_core::machine::control::PopReport;

use super::{ExecutedRequest, Item, Model, Position};
use crate::history::ConnectionId;

/// Ends the name of a list with jobs that may have been delivered.
pub const SET_ASIDE_SUFFIX: &[u8] = b":steadfast:unconfirmed";
const REPORT_WAIT_MS: u64 = 60_000;

/// What the running command has popped.
#[derive(Debug, Clone)]
pub(super) struct PoppedJob {
    pub(super) key: Vec<u8>,
    pub(super) is_from_left: bool,
    pub(super) list_deadline: Option<u64>,
    /// `None` if a rule has made the job pending.
    pub(super) element: Option<Vec<u8>>,
}

#[derive(Debug, Clone)]
struct UnconfirmedPop {
    job: PoppedJob,
    owner: ConnectionId,
    number: u64,
    at: Position,
    /// The `ONCE` session and the number of its request.
    session: Option<(Vec<u8>, u64)>,
    has_moved: bool,
    /// When the job is set aside without a report.
    due_at: Option<u64>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Pops {
    pub(super) running: Option<PoppedJob>,
    /// The oldest comes first.
    unconfirmed: Vec<UnconfirmedPop>,
}

impl Pops {
    /// Makes the pop of a `ONCE` request final, because its reply is repeated.
    pub(super) fn confirm_retried(&mut self, session: &[u8], number: u64) {
        self.unconfirmed.retain(|pop| pop.session != Some((session.to_vec(), number)));
    }

    pub(super) fn clear(&mut self) {
        self.unconfirmed.clear();
    }

    fn take(&mut self, matches: impl Fn(&UnconfirmedPop) -> bool) -> Vec<UnconfirmedPop> {
        self.unconfirmed.extract_if(.., |pop| matches(pop)).collect()
    }
}

impl Model {
    /// Keeps the job that `request` has just popped, if there is one.
    pub(super) fn keep_popped(&mut self, request: &ExecutedRequest, session: Option<&[u8]>) {
        let Some(job) = self.pops.running.take().filter(|_| self.eviction.level > FIRST_LEVEL)
        else {
            return;
        };
        let session = session.map(|name| (name.to_vec(), self.sessions[name].number));
        self.pops.unconfirmed.push(UnconfirmedPop {
            job,
            owner: request.connection(),
            number: request.number,
            at: self.position,
            session,
            has_moved: false,
            due_at: None,
        });
    }

    pub(super) fn report_pops(&mut self, node: u64, report: &PopReport) {
        let mut take = |numbers: &[u64]| {
            self.pops.take(|pop| {
                (pop.owner.node, pop.owner.incarnation) == (node, report.incarnation)
                    && numbers.contains(&pop.number)
            })
        };
        let [_, unknown, unsent] =
            [&report.sent, &report.unknown, &report.unsent].map(|it| take(it));
        unknown.into_iter().for_each(|pop| self.end_pop(pop, false));
        unsent.into_iter().rev().for_each(|pop| self.end_pop(pop, true));
    }

    /// Gives a node that is gone some time for its report. Its pending jobs do not wait for that.
    pub(super) fn await_reports(&mut self, node: u64) {
        for pop in self.pops.take(|pop| pop.owner.node == node && pop.job.element.is_none()) {
            self.end_pop(pop, true);
        }
        for pop in self.pops.unconfirmed.iter_mut().filter(|pop| pop.owner.node == node) {
            pop.due_at.get_or_insert(self.stamp + REPORT_WAIT_MS);
        }
    }

    /// Counts no delivery for the pending job of a connection that has closed without its reply.
    pub(super) fn cancel_pending_pop(&mut self, target: ConnectionId) {
        if self.eviction.level <= FIRST_LEVEL {
            self.queues.cancel_delivery(|owner, _| owner == target);
        }
        for pop in self.pops.take(|pop| pop.owner == target && pop.job.element.is_none()) {
            self.end_pop(pop, true);
        }
    }

    pub(super) fn end_overdue_pops(&mut self) {
        let now = self.stamp;
        for pop in self.pops.take(|pop| pop.due_at.is_some_and(|at| at <= now)) {
            self.end_pop(pop, false);
        }
    }

    /// The pops in `slots` stay on this shard, and can only be set aside from now on.
    pub(super) fn release_pops(&mut self, slots: &Range<u16>) {
        let is_last = self.served_at(u64::MAX).is_some_and(|served| served.len() == slots.len());
        self.pops.take(|_| is_last).into_iter().for_each(|pop| self.end_pop(pop, false));
        for pop in &mut self.pops.unconfirmed {
            pop.has_moved |= slots.contains(&slot_of(&pop.job.key));
        }
    }

    fn end_pop(&mut self, pop: UnconfirmedPop, is_unsent: bool) {
        let PoppedJob { key, is_from_left, list_deadline, element } = &pop.job;
        let Some(element) = element else {
            return self
                .queues
                .cancel_delivery(|owner, at| is_unsent && (owner, at) == (pop.owner, pop.at));
        };
        let is_new = !self.items.contains_key(key);
        if is_new && list_deadline.is_some_and(|deadline| deadline <= self.stamp) {
            return;
        }
        if is_unsent && !pop.has_moved {
            self.push_element(key, element, *is_from_left);
            if is_new {
                self.put(key, Some(Item { deadline: *list_deadline, ..self.items[key].clone() }));
            }
            if let Some((session, number)) = &pop.session {
                self.forget_reply(session, *number);
            }
        } else if let Some(list) = self.set_aside_list(key) {
            let deadline = self.items.get(&list).map_or(*list_deadline, |item| item.deadline);
            self.push_element(&list, element, !is_from_left);
            let deadline = deadline.zip(*list_deadline).map(|(one, other)| one.max(other));
            self.put(&list, Some(Item { deadline, ..self.items[&list].clone() }));
        } else {
            let due_at = Some(self.stamp + REPORT_WAIT_MS);
            self.pops.unconfirmed.push(UnconfirmedPop { due_at, number: u64::MAX, ..pop });
        }
    }

    fn set_aside_list(&self, queue: &[u8]) -> Option<Vec<u8>> {
        if self.serves(slot_of(queue), u64::MAX) {
            return Some(self.shard.key_beside(queue, SET_ASIDE_SUFFIX));
        }
        let tag = tag_for_slot(self.served_at(u64::MAX)?.iter().next()?);
        Some([b"{", tag.as_bytes(), b"}", queue, SET_ASIDE_SUFFIX].concat())
    }
}
