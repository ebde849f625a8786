//! Parcels of gateways as they apply: each exactly once and in order, and the requests of a batch one after the other.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::Origin;
use super::admission::REQUEST_TOO_LARGE;
use super::{Handled, Outcome, Sink, StateMachine};
use crate::base::canary::{Canary, is_planted};
use crate::base::prefetch::PREFETCHED_KEYS_MAX;
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::entry::{self, Body, EntryError, Parcel, Part, Request, Unblock};
use crate::keyspace::prefetch::Intent;
use crate::state::gateways::{Dropped, OutOfSequence, PART_COPIES};
use crate::state::waiters::Source;
use crate::txn::Surroundings;

impl StateMachine {
    /// The sequence check: exactly the next parcel of the registered incarnation applies.
    pub(super) fn parcel(
        &mut self,
        parcel: &Parcel<'_>,
        rng: &mut Rng,
        surroundings: &mut dyn Surroundings,
        sink: &mut dyn Sink,
    ) -> Result<(), EntryError> {
        let gateway = match self.state.gateways_mut().advance(parcel) {
            Ok(gateway) => gateway,
            Err(why) => {
                match why {
                    OutOfSequence::Fenced => self.statistics.fenced_parcels += 1,
                    OutOfSequence::Duplicate => self.statistics.duplicate_parcels += 1,
                    OutOfSequence::Gap => self.statistics.gap_parcels += 1,
                }
                return Ok(());
            }
        };
        let wants = sink.wants(parcel.node, parcel.incarnation);
        let has_parts = parcel.part != Part::Whole || !gateway.joined.is_empty();
        let is_kept = parcel.part != Part::Whole && gateway.dropped.is_none();
        let fits = !is_kept || self.make_room_for_part(parcel.bytes.len(), rng, surroundings, sink);
        let batch = match self.state.gateways_mut().join(parcel, fits) {
            Ok(batch) => batch,
            Err(dropped) => {
                let outcome = match dropped {
                    Dropped::Expired => Outcome::TooLate,
                    Dropped::TooLarge => {
                        self.statistics.refused_full += 1;
                        // The request is gone, but it keeps its number among the requests of this entry.
                        let body = Body::Unblock { client: 0, how: Unblock::Gone };
                        let placeholder = Request {
                            by: None,
                            password: None,
                            client: entry::NODE_ITSELF,
                            latest: self.state.stamp.time,
                            body,
                        };
                        sink.running(Some(&placeholder));
                        sink.skips(&placeholder);
                        sink.running(None);
                        Outcome::Reply(Reply::Error(REQUEST_TOO_LARGE))
                    }
                };
                if wants {
                    sink.reply(parcel.sequence, 0, outcome); // what comes in parts is one request
                    sink.passed(parcel.sequence);
                }
                return Ok(());
            }
        };
        if let Cow::Owned(joined) = &batch {
            entry::check_batch(joined)?;
        }
        self.run_batch(&batch, parcel, wants, rng, surroundings, sink);
        if has_parts {
            self.state.gateways_mut().update_totals();
        }
        if wants {
            sink.passed(parcel.sequence);
        }
        Ok(())
    }

    /// Returns whether there is memory for another part of a large request, if necessary after evicting keys.
    fn make_room_for_part(
        &mut self,
        bytes: usize,
        rng: &mut Rng,
        surroundings: &mut dyn Surroundings,
        sink: &mut dyn Sink,
    ) -> bool {
        let more = PART_COPIES * bytes as u64;
        let shortfall = self.state.shortfall_of_parts(more);
        if shortfall > 0 {
            self.evict_for_request(shortfall, shortfall, None, sink);
            self.serve_waiters(rng, surroundings, sink); // some wait only while their key exists
            self.deliver(sink);
        }
        self.release_local_memory_for(more, sink);
        self.state.shortfall_of_parts(more) == 0
    }

    /// Runs the requests of a batch, one after the other.
    fn run_batch(
        &mut self,
        batch: &[u8],
        parcel: &Parcel<'_>,
        wants: bool,
        rng: &mut Rng,
        surroundings: &mut dyn Surroundings,
        sink: &mut dyn Sink,
    ) {
        if is_planted(Canary::EntryTwice) {
            self.inject_batch_twice(batch, parcel, wants, rng, surroundings, sink);
        }
        let mut argv = Vec::new();
        sink.begins();
        let mut requests = entry::decode_checked_batch(batch);
        let (mut next, mut positions) = (Vec::with_capacity(PREFETCHED_KEYS_MAX), 0_u32..);
        loop {
            next.clear();
            while next.len() < PREFETCHED_KEYS_MAX
                && let Some(Ok(request)) = requests.next()
            {
                next.push(request);
            }
            if next.is_empty() {
                break;
            }
            self.state.keyspace.prefetch(Intent::Write, next.iter().filter_map(likely_key));
            for (request, position) in next.iter().zip(&mut positions) {
                sink.running(Some(request));
                let source = source(parcel, request, position);
                let origin = Origin::of(request, rng.next(), wants, source);
                if sink.skips(request) {
                    self.skip(request); // after its seed was drawn, so that later requests keep theirs
                    continue;
                }
                let handled = self.request(request, origin, &mut argv, surroundings, sink);
                let handled = Some(handled).filter(|_| wants);
                self.tell_outcome((parcel.sequence, position), request, handled, sink);
                self.serve_waiters(rng, surroundings, sink);
                self.deliver(sink);
            }
        }
        sink.running(None);
    }

    /// An injected bug: the first batch after a restart runs an extra time.
    fn inject_batch_twice(
        &mut self,
        batch: &[u8],
        parcel: &Parcel<'_>,
        wants: bool,
        rng: &mut Rng,
        surroundings: &mut dyn Surroundings,
        sink: &mut dyn Sink,
    ) {
        if self.statistics.requests == 0 && parcel.sequence > 1 {
            for request in entry::decode_checked_batch(batch).flatten() {
                let origin = Origin::of(&request, rng.next(), wants, source(parcel, &request, 0));
                self.request(&request, origin, &mut Vec::new(), surroundings, sink);
            }
        }
    }

    /// Tells what became of a request, if that is wanted, and delivers its messages.
    fn tell_outcome(
        &mut self,
        (sequence, position): (u64, u32),
        request: &Request<'_>,
        handled: Option<Handled>,
        sink: &mut dyn Sink,
    ) {
        self.report_touched(handled.is_some().then_some(request.client), sink);
        match handled {
            Some(Handled::Outcome(outcome)) => sink.reply(sequence, position, outcome),
            Some(Handled::Waits) => sink.blocked(sequence, position),
            None => {}
        }
        self.deliver(sink);
    }
}

const fn source(parcel: &Parcel<'_>, request: &Request<'_>, position: u32) -> Source {
    let Parcel { node, incarnation, sequence, .. } = *parcel;
    Source { node, incarnation, sequence, position, client: request.client }
}

/// What a request probably looks up first, and in which database.
fn likely_key<'e>(request: &Request<'e>) -> Option<(usize, &'e [u8])> {
    let call = match &request.body {
        Body::Command(call) => *call,
        Body::Transaction(transaction) => transaction.calls().next()?,
        Body::Unblock { .. } => return None,
    };
    Some((usize::from(call.db), call.likely_key()?))
}
