//! Parcels of gateways as they apply: each exactly once and in order, and the requests of a batch one after the other.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::admission::REQUEST_TOO_LARGE;
use super::{Handled, Outcome, Sink, StateMachine};
use crate::base::canary::{Canary, is_planted};
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::entry::{self, Body, EntryError, Parcel, Part, Request, Unblock};
use crate::state::eviction::PART_COPIES;
use crate::state::gateways::Dropped;
use crate::state::permissions::Origin;
use crate::state::waiters::Source;
use crate::state::{Intent, PREFETCHED_KEYS_MAX};
use crate::txn::Surroundings;

impl StateMachine {
    /// The sequence check: exactly the next parcel of the registered incarnation applies.
    pub(crate) fn parcel(
        &mut self,
        parcel: &Parcel<'_>,
        rng: &mut Rng,
        surroundings: &mut dyn Surroundings,
        sink: &mut dyn Sink,
    ) -> Result<(), EntryError> {
        let gateway = self.gateways.get_mut(&parcel.node);
        let gateway = gateway.filter(|gateway| gateway.state.incarnation == parcel.incarnation);
        let Some(gateway) = gateway else {
            self.statistics.fenced_parcels += 1;
            return Ok(());
        };
        let again = parcel.sequence <= gateway.state.passed;
        if again && !is_planted(Canary::ResendApplied) {
            self.statistics.duplicate_parcels += 1;
            return Ok(());
        }
        if parcel.sequence > gateway.state.passed + 1 {
            self.statistics.gap_parcels += 1;
            return Ok(());
        }
        gateway.state.passed = parcel.sequence.max(gateway.state.passed);
        let wants = sink.wants(parcel.node, parcel.incarnation);
        let has_parts = parcel.part != Part::Whole || !gateway.joined.is_empty();
        let is_kept = parcel.part != Part::Whole && gateway.dropped.is_none();
        let fits = !is_kept || self.make_room_for_part(parcel.bytes.len(), rng, surroundings, sink);
        let gateway = self.gateways.get_mut(&parcel.node).expect("it was found above");
        let batch = match gateway.join(parcel, fits) {
            Ok(batch) => batch,
            Err(dropped) => {
                self.weigh_gateways();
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
                            latest: self.stamp.time,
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
            self.weigh_gateways();
            self.keyspace.room.partial_bytes += PART_COPIES * joined.len() as u64;
        }
        self.run_batch(&batch, parcel, wants, rng, surroundings, sink);
        if has_parts {
            self.weigh_gateways();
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
        let shortfall = self.keyspace.shortfall_of_parts(more);
        if shortfall > 0 {
            self.evict_for_request(shortfall, shortfall, None, sink);
            self.serve_waiters(rng, surroundings, sink); // some wait only while their key exists
            self.deliver(sink);
        }
        self.release_local_memory_for(more, sink);
        self.keyspace.shortfall_of_parts(more) == 0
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
        let Parcel { node, incarnation, sequence, .. } = *parcel;
        let source = |request: &Request<'_>, position| Source {
            node,
            incarnation,
            sequence,
            position,
            client: request.client,
        };
        let mut argv = Vec::new();
        let restarted = self.statistics.requests == 0 && parcel.sequence > 1;
        if restarted && is_planted(Canary::EntryTwice) {
            for request in entry::decode_checked_batch(batch).flatten() {
                let source = source(&request, 0);
                let origin = Origin::of(&request, rng.next(), wants, source);
                self.request(&request, origin, &mut argv, surroundings, sink);
            }
        }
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
            self.keyspace.prefetch(Intent::Write, next.iter().filter_map(likely_key));
            for (request, position) in next.iter().zip(&mut positions) {
                sink.running(Some(request));
                let source = source(request, position);
                let origin = Origin::of(request, rng.next(), wants, source);
                if sink.skips(request) {
                    self.skip(request); // after its seed was drawn, so that later requests keep theirs
                    continue;
                }
                let handled = self.request(request, origin, &mut argv, surroundings, sink);
                let handled = Some(handled).filter(|_| wants);
                self.tell_outcome((sequence, position), request, handled, sink);
                self.serve_waiters(rng, surroundings, sink);
                self.deliver(sink);
            }
        }
        sink.running(None);
    }

    /// Tells what became of a request, if that is wanted, and delivers its messages.
    fn tell_outcome(
        &mut self,
        (sequence, position): (u64, u32),
        request: &Request<'_>,
        handled: Option<Handled>,
        sink: &mut dyn Sink,
    ) {
        self.tell_touched(handled.is_some().then_some(request.client), sink);
        match handled {
            Some(Handled::Outcome(outcome)) => sink.reply(sequence, position, outcome),
            Some(Handled::Waits) => sink.blocked(sequence, position),
            None => {}
        }
        self.deliver(sink);
    }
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
