//! Tells the state machine what has become of the replies to this node's blocking pops
//! (docs/decisions/pops.md).
//!
//! A node's proposals apply in order, and a report about a pop that has ended has no effect. It is therefore
//! safe to report any pop of this process as unsent, unless a connection is still writing its reply.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::PopId;
use steadfast_core::machine::control::{Control, PopReport};

use super::Replica;
use crate::client::pops::{PopLedger, PopOutcomes};
use crate::frontend::Frontend;
use crate::ports::Observer;

/// How long the report of a sent reply waits for another proposal, whose sync it can share.
const REPORT_DELAY: Duration = Duration::from_millis(100);
/// How long a shutdown waits for workers to read their jobs.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(1);
/// So many request numbers fit in a proposal with one part.
const REPORT_POPS_MAX: usize = 8192;

/// The pops of this process, and the reports about them.
pub(super) struct PopReports {
    pub(super) ledger: Rc<PopLedger>,
    /// When the sent replies must be reported.
    due_at: Option<Duration>,
    /// The sequence number of each report in flight, and the pops whose failure it logs.
    inflight: VecDeque<(u64, Vec<PopId>)>,
    /// When a shutdown gives up on the replies that are being written.
    closes_at: Option<Duration>,
}

impl PopReports {
    pub(super) fn new(observer: &Rc<dyn Observer>) -> Self {
        let ledger = PopLedger::new(Rc::clone(observer));
        Self { ledger, due_at: None, inflight: VecDeque::new(), closes_at: None }
    }
}

impl Replica {
    /// Proposes the outcomes that are due. Those of sent replies are due if `shares_sync` is set.
    #[inline]
    pub(crate) fn report_pops(&mut self, front: &Frontend, shares_sync: bool) {
        // Only the state can tell, because a node that stops counts all its proposals as done.
        while self.pops.inflight.front().is_some_and(|(it, _)| *it <= self.applied_sequence())
            && let Some((_, failed)) = self.pops.inflight.pop_front()
        {
            self.pops.ledger.close(&failed);
        }
        let (has_sent, has_failed) = self.pops.ledger.has_outcomes();
        let mut is_overdue = || {
            let now = front.env.now();
            now >= *self.pops.due_at.get_or_insert(now + REPORT_DELAY)
        };
        if has_failed || has_sent && (shares_sync || is_overdue()) {
            self.pops.due_at = None;
            let PopOutcomes { sent, unsent, unknown } = self.pops.ledger.take_outcomes();
            let sequence = self.propose_reports(self.incarnation(), [&sent, &unsent, &unknown]);
            self.pops.inflight.push_back((sequence, [unsent, unknown].concat()));
        }
    }

    /// Takes the sent, unsent and unknown pops of an incarnation. Returns the last sequence number.
    fn propose_reports(&mut self, incarnation: u64, pops: [&[PopId]; 3]) -> u64 {
        // A replay can add a sent pop to the unsent ones, and those must return newest first.
        let [sent, unsent, unknown] = pops.map(|pops| pops.chunks(REPORT_POPS_MAX));
        let numbers = |pops: &[PopId]| pops.iter().map(|it| it.request).collect();
        let empty = PopReport { incarnation, ..PopReport::default() };
        let reports = (sent.map(|it| PopReport { sent: numbers(it), ..empty.clone() }))
            .chain(unsent.rev().map(|it| PopReport { unsent: numbers(it), ..empty.clone() }))
            .chain(unknown.map(|it| PopReport { unknown: numbers(it), ..empty.clone() }));
        for report in reports {
            self.propose_control_until(UnixMillis(u64::MAX), &Control::ReportPops(report));
        }
        self.proposals.last_sequence()
    }

    /// Reports the pops of this node's earlier processes, which have all been applied by now.
    pub(super) fn report_earlier_pops(&mut self) {
        let mut by_incarnation: BTreeMap<u64, [Vec<PopId>; 3]> = BTreeMap::new();
        let record = self.observer.earlier_pops();
        for (incarnation, pop) in self.machine.unconfirmed_pops(self.node_id()) {
            let [sent, unsent, unknown] = by_incarnation.entry(incarnation).or_default();
            match record.filter(|(owner, _)| *owner == incarnation) {
                Some((_, progress)) if pop.index <= progress.sent_through => sent.push(pop),
                Some((_, progress)) if pop.index > progress.popped_through => unsent.push(pop),
                _ => unknown.push(pop),
            }
        }
        for (incarnation, pops) in by_incarnation {
            self.propose_reports(incarnation, pops.each_ref().map(Vec::as_slice));
        }
    }

    /// Gives up the pops that a snapshot contains, because it has no replies.
    pub(super) fn drop_skipped_pops(&self) {
        for (incarnation, pop) in self.machine.unconfirmed_pops(self.node_id()) {
            if incarnation == self.incarnation() {
                drop(self.pops.ledger.open(pop));
            }
        }
    }

    /// Reports all pops during a shutdown. Returns whether the log must stay open for them.
    pub(crate) fn finish_pops(&mut self, front: &Frontend) -> bool {
        let now = front.env.now();
        if now >= *self.pops.closes_at.get_or_insert(now + SHUTDOWN_WAIT) {
            front
                .clients
                .iter()
                .filter(|it| it.replies.borrow().has_pops())
                .for_each(|it| it.disconnect());
        }
        self.report_pops(front, true);
        let is_waiting = self.pops.ledger.has_open() || !self.pops.inflight.is_empty();
        // Otherwise the next process reports them.
        is_waiting
            && self.status().leader_id() != 0
            && !self.is_unavailable()
            && !self.has_timed_out(&front.env)
    }
}
