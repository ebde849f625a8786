//! Applies proposals from gateways, exactly once and in order. The requests of a batch run
//! sequentially.

use alloc::borrow::Cow;
use alloc::rc::Rc;
use alloc::vec::Vec;

use super::admission::{REQUEST_TOO_LARGE, only_deletes};
use super::eviction::evict_for_request;
use super::reports::{deliver, report_touched};
use super::waiters::encode_as_waiting;
use super::{Executor, Outcome, RequestContext, RequestStatus};
use crate::base::canary::{Canary, is_injected};
use crate::base::prefetch::PREFETCHED_KEYS_MAX;
use crate::base::reply::Reply;
use crate::commands::resolve;
use crate::entry::{
    self, BatchPart, Call, EntryError, Proposal, Request, RequestBody, UnblockMode,
};
use crate::keyspace::prefetch::PrefetchIntent;
use crate::state::State;
use crate::state::gateways::{DropReason, OutOfSequence, PART_COPIES};
use crate::state::waiters::RequestSource;

impl Executor<'_> {
    /// Applies a proposal if it comes from the gateway's registered incarnation and has the next
    /// sequence number. Any other proposal is dropped. `requests` is its batch, if that is whole.
    pub(super) fn proposal(
        &mut self,
        proposal: &Proposal<'_>,
        requests: &[Request<'_>],
    ) -> Result<(), EntryError> {
        let gateway = match self.state.gateways_mut().advance(proposal) {
            Ok(gateway) => gateway,
            Err(reason) => {
                match reason {
                    OutOfSequence::Fenced => self.state.local.counters.fenced_proposals += 1,
                    OutOfSequence::Duplicate => self.state.local.counters.duplicate_proposals += 1,
                    OutOfSequence::Gap => self.state.local.counters.gap_proposals += 1,
                }
                return Ok(());
            }
        };
        let is_local = self.sink.is_local_gateway(proposal.node, proposal.incarnation);
        let has_parts = proposal.part != BatchPart::Whole || !gateway.joined.is_empty();
        let is_kept = proposal.part != BatchPart::Whole && gateway.dropped.is_none();
        let start = if gateway.joined.is_empty() { proposal.bytes } else { &gateway.joined };
        let is_deletion = is_kept && entry::command_name(start).is_some_and(only_deletes);
        let (earlier, bytes) = (gateway.joined.len() as u64, proposal.bytes.len() as u64);
        let fits = !is_kept
            || if is_deletion {
                self.reserve_for_deletion(bytes)
            } else {
                self.reserve_for_part(earlier, bytes)
            };
        let batch = match self.state.gateways_mut().join(proposal, fits, is_deletion) {
            Ok(batch) => batch,
            Err(dropped) => {
                let outcome = match dropped {
                    DropReason::Expired => Outcome::TooLate,
                    DropReason::TooLarge => {
                        self.state.local.counters.rejected_oom += 1;
                        // The request was discarded, but it must still be counted so that later
                        // requests in this entry keep their numbers.
                        let body =
                            RequestBody::Unblock { client: 0, mode: UnblockMode::Disconnected };
                        let placeholder = Request {
                            principal: None,
                            password: None,
                            once: None,
                            no_touch: false,
                            client: entry::INTERNAL_CLIENT,
                            latest: self.state.stamp.time,
                            body,
                            frames: &[],
                            encoded: &[],
                        };
                        self.take_cancelled();
                        self.sink.set_current_request(Some(&placeholder));
                        self.sink.should_skip(&placeholder, self.state);
                        self.sink.set_current_request(None);
                        Outcome::Reply(Reply::Error(REQUEST_TOO_LARGE))
                    }
                };
                if is_local {
                    // a multipart batch is a single request
                    self.sink.reply(proposal.sequence, 0, outcome);
                    self.sink.proposal_applied(proposal.sequence);
                }
                return Ok(());
            }
        };
        match &batch {
            Cow::Owned(joined) => {
                self.run_batch(&entry::decode_whole_batch(joined)?, proposal, is_local);
            }
            Cow::Borrowed(_) => self.run_batch(requests, proposal, is_local),
        }
        if has_parts {
            self.state.gateways_mut().update_totals();
        }
        if is_local {
            self.sink.proposal_applied(proposal.sequence);
        }
        Ok(())
    }

    /// Returns whether another `bytes` of a large request fit in memory, after its `earlier` bytes.
    /// Evicts keys first if necessary.
    fn reserve_for_part(&mut self, earlier: u64, bytes: u64) -> bool {
        let (needed, received) = (PART_COPIES * bytes, earlier + bytes);
        let shortfall = self.state.multipart_shortfall(needed);
        if shortfall > 0 {
            // A request usually stores another copy of itself. Evicting for that copy a part at a
            // time keeps the eviction of the last step short.
            let target = self.state.multipart_shortfall(needed + received);
            evict_for_request(self.state, received, shortfall, target, None, self.sink);
            self.serve_and_deliver(); // evicting a key unblocks some waiters
        }
        self.memory.release_local_memory_for(self.state, needed, self.sink);
        self.state.multipart_shortfall(needed) == 0
    }

    /// Returns whether another `bytes` of a command that only deletes keys fit in memory.
    fn reserve_for_deletion(&mut self, bytes: u64) -> bool {
        let needed = PART_COPIES * bytes;
        self.memory.release_local_memory_for(self.state, needed, self.sink);
        let shortfall =
            self.state.multipart_shortfall(self.state.gateways.deletion_bytes() + needed);
        shortfall <= self.state.deletion_bytes_max()
    }

    /// Runs the requests of a batch in order.
    fn run_batch(&mut self, batch: &[Request<'_>], proposal: &Proposal<'_>, is_local: bool) {
        if is_injected(Canary::EntryAppliedTwice) {
            self.inject_batch_twice(batch, proposal, is_local);
        }
        let mut argv = Vec::new();
        self.sink.batch_started(proposal.node);
        let mut positions = 0_u32..;
        for next in batch.chunks(PREFETCHED_KEYS_MAX) {
            self.state.keyspace.prefetch(PrefetchIntent::Write, next.iter().filter_map(likely_key));
            for (request, position) in next.iter().zip(&mut positions) {
                if self.take_cancelled() {
                    continue;
                }
                let source = source(proposal, request, position);
                if request.is_compressed() {
                    self.run_compressed(request, source, is_local);
                } else {
                    self.run_request(request, source, is_local, &mut argv);
                }
            }
        }
        self.sink.set_current_request(None);
    }

    /// Expands a request and runs it. The strings that it stores keep their frames (`txn/strings.rs`).
    #[inline(never)]
    fn run_compressed(&mut self, request: &Request<'_>, source: RequestSource, is_local: bool) {
        let bytes = request.expansion_bytes();
        self.memory.release_local_memory_for(self.state, bytes as u64, self.sink);
        self.state.work().expand(bytes);
        let expanded = request.expand().map(Rc::new);
        let plain = expanded.as_ref().map_or(*request, |it| it.request(request));
        self.state.request.expanded = expanded.clone().map(|it| (it, bytes));
        self.run_request(&plain, source, is_local, &mut Vec::new());
    }

    #[inline]
    fn run_request<'e>(
        &mut self,
        request: &Request<'e>,
        source: RequestSource,
        is_local: bool,
        argv: &mut Vec<&'e [u8]>,
    ) {
        self.sink.set_current_request(Some(request));
        let context = RequestContext::new(request, self.rng.next(), is_local, source);
        if self.sink.should_skip(request, self.state) {
            // The request's seed has already been generated, so skipping it does not change later seeds.
            self.state.request.expanded = None;
            return skip_request(self.state, request);
        }
        self.state.local.lru.set_no_touch(request.no_touch);
        let lookups = self.state.local.stats.lookups();
        let flushed = self.state.local.stats.flushed().count;
        let handled = self.apply_request(request, context, argv);
        self.state.request.expanded = None;
        if let keys @ 1.. = self.state.local.stats.flushed().count - flushed {
            self.sink.flushed(source.node, request, keys, self.state);
        }
        if !is_local {
            self.state.local.stats.reset_lookups(lookups); // the client's node counts them
        }
        self.report_outcome(source, request, is_local.then_some(handled));
        self.serve_and_deliver();
        self.sink.request_finished(self.state);
    }

    /// Counts the next request of the entry, and returns whether it is cancelled. A cancelled
    /// request gets no reply, because the process that sent it has ended.
    #[inline]
    fn take_cancelled(&mut self) -> bool {
        let Some(left) = self.skip_after else { return false };
        self.skip_after = Some(left.saturating_sub(1));
        *self.skipped_requests += u64::from(left == 0);
        left == 0
    }

    /// An injected bug: runs the first batch after a restart twice.
    fn inject_batch_twice(
        &mut self,
        batch: &[Request<'_>],
        proposal: &Proposal<'_>,
        is_local: bool,
    ) {
        if self.state.local.counters.requests == 0 && proposal.sequence > 1 {
            for request in batch {
                let context = RequestContext::new(
                    request,
                    self.rng.next(),
                    is_local,
                    source(proposal, request, 0),
                );
                self.apply_request(request, context, &mut Vec::new());
            }
        }
    }

    /// Reports a request's outcome, if its client is local, and delivers its messages.
    fn report_outcome(
        &mut self,
        RequestSource { node, sequence, position, .. }: RequestSource,
        request: &Request<'_>,
        handled: Option<RequestStatus>,
    ) {
        report_touched(self.state, handled.is_some().then_some(request.client), self.sink);
        match handled {
            Some(RequestStatus::Outcome(outcome)) => {
                if matches!(outcome, Outcome::NotServed(_)) {
                    self.sink.keep_request(request.encoded);
                }
                self.sink.reply(sequence, position, outcome);
            }
            Some(RequestStatus::Blocked) => {
                if self.state.shard().is_some() {
                    self.sink.keep_request(&encode_as_waiting(self.state, node, request));
                }
                self.sink.blocked(sequence, position);
            }
            None => {}
        }
        deliver(self.state, self.sink);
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
        RequestBody::Unblock { .. } | RequestBody::Control(_) => return None,
    };
    Some((usize::from(call.db), call.likely_key()?))
}

/// Accounts for a request that [`super::Sink::should_skip`] has excluded. Each skipped write still
/// consumes its revision, because later `WATCH` preconditions and `FENCED` commands in the log
/// refer to revisions.
#[cold]
fn skip_request(state: &mut State, request: &Request<'_>) {
    let is_write = |call: &Call<'_>| {
        let mut argv = Vec::new();
        call.argv_into(&mut argv);
        resolve(&argv).is_ok_and(|spec| spec.handler.reader(&argv).is_none())
    };
    state.skip_revisions(request.body.calls().filter(is_write).count() as u64);
}
