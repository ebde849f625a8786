//! Commands that block: how they begin to wait, and how they end. A waiter is served in the same apply step as the request that made its
//! key ready, once that is done as a whole (a transaction, a script), in order of arrival; a served one may make another key ready
//! (BLMOVE). It runs again then with its own words, as in Redis 7.2 and later: of several keys the first that has something is taken.
//!
//! Others end a waiter too: its deadline by log time, CLIENT UNBLOCK, its connection's end, and its gateway's.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::{Outcome, Run, Sink, StateMachine};
use crate::acl::{Attempt, Context};
use crate::base::canary::{Canary, is_planted};
use crate::base::coverage::{self, Mark};
use crate::base::error::ReplyError;
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::base::stamp::{NEVER, UnixMillis};
use crate::commands::{lookup, resolve};
use crate::entry::aliases::Renamed;
use crate::entry::{By, Unblock};
use crate::spec::Awaits;
use crate::state::waiters::{Source, Waiter};
use crate::txn::{Blocking, Handler, Surroundings, View, Wait};
use crate::types::value::TypeName;

const UNBLOCKED: ReplyError = ReplyError::fixed("UNBLOCKED client unblocked via CLIENT UNBLOCK");

impl StateMachine {
    /// A request has found nothing: it stands in the line from now on.
    pub(super) fn begin_to_wait(
        &mut self,
        (source, by): (Source, Option<&[u8]>),
        db: usize,
        argv: &[&[u8]],
        wait: &Wait,
    ) {
        let words: Option<Vec<&[u8]>> =
            wait.words.as_ref().map(|words| words.iter().map(Vec::as_slice).collect());
        let argv = words.as_deref().unwrap_or(argv);
        let own =
            |words: &[&[u8]]| words.iter().map(|word| Box::from(*word)).collect::<Vec<Box<[u8]>>>();
        let spec = resolve(argv).expect("the command has just run");
        let Handler::Block { awaits, .. } = spec.handler else {
            unreachable!("only a blocking handler can wait")
        };
        let count = if awaits == Awaits::First { 1 } else { usize::MAX };
        let keys = spec.keys.of(argv).take(count).map(Box::from).collect();
        let mut waiter = Waiter::new(source, db, own(argv), moment(wait.until), keys, awaits);
        waiter.again = moment(wait.again);
        waiter.user = by.map(Box::from);
        self.state.add_waiter(waiter);
        coverage::reached(Mark::Blocked);
    }

    /// Serves those whose keys the last request has made ready.
    #[inline]
    pub(super) fn serve_waiters(
        &mut self,
        rng: &mut Rng,
        surroundings: &mut dyn Surroundings,
        sink: &mut dyn Sink,
    ) {
        if let Some(first) = self.state.next_ready() {
            self.serve_ready_keys(first, rng, surroundings, sink);
        }
    }

    #[inline(never)]
    fn serve_ready_keys(
        &mut self,
        first: (usize, Box<[u8]>),
        rng: &mut Rng,
        surroundings: &mut dyn Surroundings,
        sink: &mut dyn Sink,
    ) {
        // A retry examines all keys of a waiter. It is not repeated for each of them unless another waiter was served in between.
        let mut retried = BTreeSet::new();
        let mut first = Some(first);
        while let Some((db, key)) = first.take().or_else(|| self.state.next_ready()) {
            let mut from = 0;
            while let Some((number, kind)) = self.next_to_serve(db, &key, from) {
                if self.awaits_type(number, kind)
                    && retried.insert(number)
                    && self.serve(number, rng, surroundings, sink)
                {
                    retried.clear();
                }
                let is_last = kind == Some(TypeName::Stream) && is_planted(Canary::OneReaderWoken);
                from = if is_last { u64::MAX } else { number + 1 };
            }
        }
    }

    /// Whose turn it is, of those who wait for a key from this number on, and what the key holds. Where that can't be what anybody waits
    /// for, it is the turn of those who wait while something is there.
    fn next_to_serve(&self, db: usize, key: &[u8], from: u64) -> Option<(u64, Option<TypeName>)> {
        let kind = self.type_at(db, key);
        let next = match kind {
            Some(kind) if kind.is_queue() => self.next_in_line(db, key, from),
            _ => self.state.waiters.ending_with(db, key, from),
        };
        next.map(|number| (number, kind))
    }

    /// Whose turn it is, of those who wait for a key from this number on.
    fn next_in_line(&self, db: usize, key: &[u8], from: u64) -> Option<u64> {
        let waiters = &self.state.waiters;
        let is_here = |number: &u64| {
            let node = waiters.get(*number).map(|waiter| waiter.source.node);
            let gateway = node.and_then(|node| self.state.gateways.get(node));
            let is_away = gateway.is_some_and(|gateway| gateway.away_since.is_some());
            if is_away {
                coverage::reached(Mark::WaiterPassedOver);
            }
            !is_away || is_planted(Canary::AwayServed)
        };
        let mut line = waiters.of_key(db, key, from);
        let turned = is_planted(Canary::WaitersLastInFirstOut);
        if turned { line.rfind(is_here) } else { line.find(is_here) }
    }

    /// The leader does not hear a gateway, whose waiters are passed over from now on: they would take elements that nobody gets. Or it
    /// hears it again: they are served with what has come meanwhile and is still there, in order of arrival.
    pub(super) fn note_away(
        &mut self,
        (node, incarnation): (u64, u64),
        is_away: bool,
        rng: &mut Rng,
        surroundings: &mut dyn Surroundings,
        sink: &mut dyn Sink,
    ) {
        let since = is_away.then_some(self.state.stamp.time);
        if self.state.gateways_mut().set_away(node, incarnation, since) && !is_away {
            for (db, key) in self.state.waiters.keys_of_node(node) {
                self.state.signal(db, &key);
            }
            self.serve_waiters(rng, surroundings, sink);
            self.deliver(sink);
        }
    }

    fn type_at(&self, db: usize, key: &[u8]) -> Option<TypeName> {
        let (now, seed) = (self.state.stamp.now(), 0);
        View::new(&self.state, db, now, now.time, seed).facts(key).map(|facts| facts.type_name)
    }

    /// Whether a waiter waits for a key of type `kind`, or must be retried whenever one of its keys changes or disappears.
    fn awaits_type(&self, number: u64, kind: Option<TypeName>) -> bool {
        let spec = self.state.waiters.get(number).and_then(|waiter| lookup(waiter.name()));
        let Some(Handler::Block { kind: wanted, awaits, .. }) = spec.map(|spec| spec.handler)
        else {
            return false;
        };
        Some(wanted) == kind || awaits == Awaits::AllWhileThere
    }

    /// Retries the command of a waiter. Returns whether the command has ended.
    fn serve(
        &mut self,
        number: u64,
        rng: &mut Rng,
        surroundings: &mut dyn Surroundings,
        sink: &mut dyn Sink,
    ) -> bool {
        let Some(waiter) = self.state.waiters.get(number) else { return false };
        let Some(spec) = lookup(waiter.name()) else { return false };
        let (source, db, words) = (waiter.source, waiter.db, waiter.argv.clone());
        let argv: Vec<&[u8]> = words.iter().map(|word| &**word).collect();
        let user = waiter.user.clone();
        let by = user.as_deref().map(|user| By { user, renamed: Renamed::default() });
        let run = Run { by, spec, db, seed: rng.next(), source };
        let attempt =
            Attempt { by, node: source.node, client: source.client, context: Context::Toplevel };
        let is_guarded = self.state.is_guarded(by);
        let outcome = match self.state.permit(attempt, spec, &argv) {
            Err(refusal) if is_guarded => Err(refusal), // its user may have lost what it had
            _ => self
                .atomically(None, sink, |machine, sink| {
                    machine.execute(run, &argv, surroundings, sink)
                })
                .and_then(|outcome| outcome),
        };
        let reply = match outcome {
            Ok(Blocking::Done(reply)) => reply,
            Ok(Blocking::Wait(wait)) => {
                self.state.waiters_mut().look_again(number, moment(wait.again));
                return false;
            }
            Err(error) => Reply::Error(error),
        };
        self.report_touched(
            sink.wants(source.node, source.incarnation).then_some(source.client),
            sink,
        );
        coverage::reached(Mark::WaiterServed);
        // Who moves elements and goes on waiting may wake himself for ever.
        if !is_planted(Canary::ServedTwice)
            || matches!(spec.handler, Handler::Block { awaits: Awaits::First, .. })
        {
            self.state.waiters_mut().remove(number);
        }
        if is_planted(Canary::WakeUpLost) {
            while self.state.next_ready().is_some() {}
        }
        answer((source, spec.name.as_bytes()), Outcome::Reply(reply), sink);
        true
    }

    /// Those whose deadline has come are answered that nothing came.
    pub(super) fn time_out_waiters(&mut self, sink: &mut dyn Sink) {
        let now = self.state.stamp.time.0;
        while let Some((_, number)) =
            self.state.waiters.first_deadline().filter(|(deadline, _)| *deadline <= now)
        {
            coverage::reached(Mark::WaiterTimedOut);
            self.end_waiter(number, Unblock::Timeout, sink);
        }
    }

    /// Those who look at their keys again at a time that has come may be served.
    pub(super) fn wake_waiters(&mut self) {
        let now = self.state.stamp.time.0;
        while let Some((_, number)) =
            self.state.waiters.first_look().filter(|(again, _)| *again <= now)
        {
            self.state.waiters_mut().look_again(number, NEVER);
            let Some(waiter) = self.state.waiters.get(number) else { continue };
            let (db, keys) = (waiter.db, waiter.keys().to_vec());
            keys.iter().for_each(|key| self.state.signal(db, key));
        }
    }

    /// The numbers of the blocked requests of a client of this gateway.
    pub(super) fn waiters_of(&self, gateway: (u64, u64), client: u64) -> Vec<u64> {
        let mut meant = self.state.waiters.of_client(gateway.0, client);
        meant.retain(|number| {
            let waiter = self.state.waiters.get(*number);
            waiter.is_some_and(|waiter| waiter.source.incarnation == gateway.1)
        });
        meant
    }

    /// A gateway has begun anew, or has not been heard for long: nobody hears what its waiters would get. If it lives, they are told.
    pub(super) fn forget_waiters(&mut self, node: u64, sink: &mut dyn Sink) {
        let meant = self.state.waiters.of_node(node);
        if is_planted(Canary::GhostWaiters) {
            return;
        }
        for number in meant {
            coverage::reached(Mark::WaiterForgotten);
            if let Some(waiter) = self.state.waiters_mut().remove(number) {
                answer((waiter.source, waiter.name()), Outcome::GivenUp, sink);
            }
        }
    }

    pub(super) fn end_waiter(&mut self, number: u64, how: Unblock, sink: &mut dyn Sink) {
        let Some(waiter) = self.state.waiters_mut().remove(number) else { return };
        let reply = match how {
            Unblock::Gone => return,
            Unblock::Error => Reply::Error(UNBLOCKED),
            Unblock::Timeout => Reply::NilArray, // whatever it answers where it can't wait
        };
        answer((waiter.source, waiter.name()), Outcome::Reply(reply), sink);
    }

    /// Requests of a gateway's incarnation that wait: (sequence, position) of each.
    pub fn waiting(&self, node: u64, incarnation: u64) -> Vec<(u64, u32)> {
        let all = self.state.waiters.iter().map(|(_, waiter)| waiter.source);
        let own = all.filter(|source| (source.node, source.incarnation) == (node, incarnation));
        own.map(|source| (source.sequence, source.position)).collect()
    }

    /// Requests that wait, of all gateways.
    pub fn waiter_count(&self) -> usize {
        self.state.waiters.len()
    }
}

/// A time as waiters have it.
fn moment(time: Option<UnixMillis>) -> u64 {
    time.map_or(NEVER, |time| time.0.min(NEVER - 1))
}

/// Tells how the command of this name has ended.
fn answer((source, name): (Source, &[u8]), outcome: Outcome<'_>, sink: &mut dyn Sink) {
    if sink.wants(source.node, source.incarnation) {
        if let Outcome::Reply(Reply::Error(error)) = &outcome
            && let Some(spec) = lookup(name)
        {
            sink.failed(spec, error);
        }
        sink.served(source.sequence, source.position, outcome);
    }
}

/// What a command that may wait answers where it can't.
pub(super) fn nothing_came(argv: &[&[u8]]) -> Reply<'static> {
    match resolve(argv).map(|spec| spec.handler) {
        Ok(Handler::Block { nothing, .. }) => nothing.reply(),
        _ => Reply::Nil,
    }
}
