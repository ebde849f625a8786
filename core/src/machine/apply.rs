//! Applies proposals from gateways, exactly once and in order. The requests of a batch run
//! sequentially.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::RequestContext;
use super::admission::{REQUEST_TOO_LARGE, only_deletes};
use super::{Outcome, RequestStatus, Sink, StateMachine};
use crate::base::canary::{Canary, is_injected};
use crate::base::prefetch::PREFETCHED_KEYS_MAX;
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::entry::{self, BatchPart, EntryError, Proposal, Request, RequestBody, UnblockMode};
use crate::keyspace::prefetch::PrefetchIntent;
use crate::state::gateways::{DropReason, OutOfSequence, PART_COPIES};
use crate::state::waiters::RequestSource;
use crate::txn::Sandbox;

impl StateMachine {
    /// Applies a proposal if it comes from the gateway's registered incarnation and has the next
    /// sequence number. Any other proposal is dropped.
    pub(super) fn proposal(
        &mut self,
        proposal: &Proposal<'_>,
        rng: &mut Rng,
        sandbox: &mut dyn Sandbox,
        sink: &mut dyn Sink,
    ) -> Result<(), EntryError> {
        let gateway = match self.state.gateways_mut().advance(proposal) {
            Ok(gateway) => gateway,
            Err(reason) => {
                match reason {
                    OutOfSequence::Fenced => self.statistics.fenced_proposals += 1,
                    OutOfSequence::Duplicate => self.statistics.duplicate_proposals += 1,
                    OutOfSequence::Gap => self.statistics.gap_proposals += 1,
                }
                return Ok(());
            }
        };
        let is_local = sink.is_local_gateway(proposal.node, proposal.incarnation);
        let has_parts = proposal.part != BatchPart::Whole || !gateway.joined.is_empty();
        let is_kept = proposal.part != BatchPart::Whole && gateway.dropped.is_none();
        let start = if gateway.joined.is_empty() { proposal.bytes } else { &gateway.joined };
        let is_deletion = is_kept && entry::command_name(start).is_some_and(only_deletes);
        let (earlier, bytes) = (gateway.joined.len() as u64, proposal.bytes.len() as u64);
        let fits = !is_kept
            || if is_deletion {
                self.reserve_for_deletion(bytes, sink)
            } else {
                self.reserve_for_part(earlier, bytes, rng, sandbox, sink)
            };
        let batch = match self.state.gateways_mut().join(proposal, fits, is_deletion) {
            Ok(batch) => batch,
            Err(dropped) => {
                let outcome = match dropped {
                    DropReason::Expired => Outcome::TooLate,
                    DropReason::TooLarge => {
                        self.statistics.rejected_oom += 1;
                        // The request was discarded, but it must still be counted so that later
                        // requests in this entry keep their numbers.
                        let body =
                            RequestBody::Unblock { client: 0, mode: UnblockMode::Disconnected };
                        let placeholder = Request {
                            principal: None,
                            password: None,
                            once: None,
                            client: entry::INTERNAL_CLIENT,
                            latest: self.state.stamp.time,
                            body,
                        };
                        self.take_cancelled();
                        sink.set_current_request(Some(&placeholder));
                        sink.should_skip(&placeholder);
                        sink.set_current_request(None);
                        Outcome::Reply(Reply::Error(REQUEST_TOO_LARGE))
                    }
                };
                if is_local {
                    // a multipart batch is a single request
                    sink.reply(proposal.sequence, 0, outcome);
                    sink.proposal_applied(proposal.sequence);
                }
                return Ok(());
            }
        };
        if let Cow::Owned(joined) = &batch {
            entry::check_batch(joined)?;
        }
        self.run_batch(&batch, proposal, is_local, rng, sandbox, sink);
        if has_parts {
            self.state.gateways_mut().update_totals();
        }
        if is_local {
            sink.proposal_applied(proposal.sequence);
        }
        Ok(())
    }

    /// Returns whether another `bytes` of a large request fit in memory, after its `earlier` bytes.
    /// Evicts keys first if necessary.
    fn reserve_for_part(
        &mut self,
        earlier: u64,
        bytes: u64,
        rng: &mut Rng,
        sandbox: &mut dyn Sandbox,
        sink: &mut dyn Sink,
    ) -> bool {
        let (needed, received) = (PART_COPIES * bytes, earlier + bytes);
        let shortfall = self.state.multipart_shortfall(needed);
        if shortfall > 0 {
            // A request usually stores another copy of itself. Evicting for that copy a part at a
            // time keeps the eviction of the last step short.
            let target = self.state.multipart_shortfall(needed + received);
            self.evict_for_request(received, shortfall, target, None, sink);
            self.serve_and_deliver(rng, sandbox, sink); // evicting a key unblocks some waiters
        }
        self.release_local_memory_for(needed, sink);
        self.state.multipart_shortfall(needed) == 0
    }

    /// Returns whether another `bytes` of a command that only deletes keys fit in memory.
    fn reserve_for_deletion(&mut self, bytes: u64, sink: &mut dyn Sink) -> bool {
        let needed = PART_COPIES * bytes;
        self.release_local_memory_for(needed, sink);
        let shortfall =
            self.state.multipart_shortfall(self.state.gateways.deletion_bytes() + needed);
        shortfall <= self.state.deletion_bytes_max()
    }

    /// Runs the requests of a batch in order.
    fn run_batch(
        &mut self,
        batch: &[u8],
        proposal: &Proposal<'_>,
        is_local: bool,
        rng: &mut Rng,
        sandbox: &mut dyn Sandbox,
        sink: &mut dyn Sink,
    ) {
        if is_injected(Canary::EntryAppliedTwice) {
            self.inject_batch_twice(batch, proposal, is_local, rng, sandbox, sink);
        }
        let mut argv = Vec::new();
        sink.batch_started(proposal.node);
        let mut requests = entry::decode_checked_batch(batch);
        let (mut next, mut positions) = (Vec::with_capacity(PREFETCHED_KEYS_MAX), 0_u32..);
        loop {
            next.clear();
            while next.len() < PREFETCHED_KEYS_MAX
                && let Some(request) = requests.next()
            {
                next.push(request);
            }
            if next.is_empty() {
                break;
            }
            self.state.keyspace.prefetch(PrefetchIntent::Write, next.iter().filter_map(likely_key));
            for (request, position) in next.iter().zip(&mut positions) {
                if self.take_cancelled() {
                    continue;
                }
                sink.set_current_request(Some(request));
                let source = source(proposal, request, position);
                let context = RequestContext::new(request, rng.next(), is_local, source);
                if sink.should_skip(request) {
                    // the request's seed has already been generated, so skipping it does not change
                    // later seeds
                    self.skip(request);
                    continue;
                }
                let handled = self.request(request, context, &mut argv, sandbox, sink);
                let handled = Some(handled).filter(|_| is_local);
                self.report_outcome((proposal.sequence, position), request, handled, sink);
                self.serve_and_deliver(rng, sandbox, sink);
                sink.request_finished(self);
            }
        }
        sink.set_current_request(None);
    }

    /// Counts the next request of the entry, and returns whether it is cancelled. A cancelled
    /// request gets no reply, because the process that sent it has ended.
    #[inline]
    fn take_cancelled(&mut self) -> bool {
        let Some(left) = self.skip_after else { return false };
        self.skip_after = Some(left.saturating_sub(1));
        self.skipped_requests += u64::from(left == 0);
        left == 0
    }

    /// An injected bug: runs the first batch after a restart twice.
    fn inject_batch_twice(
        &mut self,
        batch: &[u8],
        proposal: &Proposal<'_>,
        is_local: bool,
        rng: &mut Rng,
        sandbox: &mut dyn Sandbox,
        sink: &mut dyn Sink,
    ) {
        if self.statistics.requests == 0 && proposal.sequence > 1 {
            for request in entry::decode_checked_batch(batch) {
                let context = RequestContext::new(
                    &request,
                    rng.next(),
                    is_local,
                    source(proposal, &request, 0),
                );
                self.request(&request, context, &mut Vec::new(), sandbox, sink);
            }
        }
    }

    /// Reports a request's outcome, if its client is local, and delivers its messages.
    fn report_outcome(
        &mut self,
        (sequence, position): (u64, u32),
        request: &Request<'_>,
        handled: Option<RequestStatus>,
        sink: &mut dyn Sink,
    ) {
        self.report_touched(handled.is_some().then_some(request.client), sink);
        match handled {
            Some(RequestStatus::Outcome(outcome)) => sink.reply(sequence, position, outcome),
            Some(RequestStatus::Blocked) => sink.blocked(sequence, position),
            None => {}
        }
        self.deliver(sink);
    }
}

const fn source(proposal: &Proposal<'_>, request: &Request<'_>, position: u32) -> RequestSource {
    let Proposal { node, incarnation, sequence, .. } = *proposal;
    RequestSource { node, incarnation, sequence, position, client: request.client }
}

/// Returns the database and the key that a request is likely to look up first.
fn likely_key<'e>(request: &Request<'e>) -> Option<(usize, &'e [u8])> {
    let call = match &request.body {
        RequestBody::Command(call) => *call,
        RequestBody::Transaction(transaction) => transaction.calls().next()?,
        RequestBody::Unblock { .. } => return None,
    };
    Some((usize::from(call.db), call.likely_key()?))
}
