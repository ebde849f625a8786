//! Gives keys and hash fields their true deadlines after a load that has postponed them.
//!
//! In Redis's command stream, a key expires at the point where the primary sends a DEL for it. The
//! target would instead expire the key by its own clock, which is ahead of the stream. For example,
//! in `SET hits 1 PXAT …` followed by `INCR hits`, the key would expire early and INCR would
//! recreate it with no expiry. All deadlines are therefore moved far into the future.
//!
//! The state machine moves them back, so that this also happens if the tool is killed. It visits
//! them in ascending order. A restored deadline falls behind the position, and is not visited again.

use crate::base::cost::DUE_WORK_MAX;
use crate::base::stamp::{NEVER, Now, UnixMillis, WallOffset};
use crate::keyspace::Location;
use crate::state::local::lru::lru_word;
use crate::state::tables::load::{Load, LoadPhase, UnfinishedHash, current_load, put_load};
use crate::state::{Replicated, State};
use crate::types::value::Value;

/// How far deadlines are postponed, in milliseconds: about 1,900 years. It is a whole number of
/// seconds so that it also works for commands that take seconds.
pub const POSTPONE_MS: u64 = 60_000_000_000_000;

/// The deadlines that are still postponed in a state. A backup must hold their true values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PostponedDeadlines {
    from: u64,
    now: Now,
}

impl PostponedDeadlines {
    pub(crate) fn of(state: &Replicated) -> Self {
        let first = state.stamp.wall_offset.to_log(POSTPONE_MS).0;
        let from = current_load(state).and_then(|load| load.postponed_from);
        Self { from: from.map_or(NEVER, |from| from.max(first)), now: state.stamp.now() }
    }

    /// Returns the log time from which deadlines are postponed, or `None` if none is.
    pub(crate) fn start(self) -> Option<u64> {
        (self.from != NEVER).then_some(self.from)
    }

    /// Returns whether a key with this deadline exists only because the deadline is postponed.
    pub(crate) fn has_passed(self, deadline: u64) -> bool {
        (self.from..NEVER).contains(&deadline)
            && UnixMillis(deadline.saturating_sub(POSTPONE_MS)) <= self.now.time
    }

    /// Returns the time of the state, with the offset that gives the true Unix time of `deadline`.
    pub(crate) fn now_for(self, deadline: u64) -> Now {
        let delay = if (self.from..NEVER).contains(&deadline) { POSTPONE_MS } else { 0 };
        let wall_offset = WallOffset(self.now.wall_offset.0.saturating_sub_unsigned(delay));
        Now { wall_offset, ..self.now }
    }
}

/// Restores as many deadlines as one entry may, if a load has left any. Must be called between
/// requests.
pub(crate) fn restore_deadlines(state: &mut State) {
    let is_due =
        |it: &Load| it.postponed_from.is_some() && !matches!(it.phase, LoadPhase::Running(_));
    let Some(mut load) = current_load(state).filter(is_due) else { return };
    let (start, first) = (state.work().mark(), state.stamp.wall_offset.to_log(POSTPONE_MS).0);
    while let Some(from) = load.postponed_from
        && state.work().is_below(start, DUE_WORK_MAX)
    {
        state.work().insert(1);
        match load.unfinished_hash.take() {
            Some(hash) => load.unfinished_hash = restore_field(state, hash),
            None => restore_next(state, &mut load, from.max(first)),
        }
        state.commit();
    }
    put_load(state, &load);
    state.commit();
}

/// Restores the first deadline of a key at or after `from`, or starts on the fields of a hash.
fn restore_next(state: &mut State, load: &mut Load, from: u64) {
    let databases = || state.keyspace.databases().replicated().inspect(|_| state.work().visit(1));
    let key = databases().filter_map(|(db, it)| Some((it.deadlines().first_from(from)?, db))).min();
    let hash = databases()
        .filter_map(|(db, it)| Some((it.deadlines().first_field_from(from)?, db)))
        .min()
        .filter(|((at, _), _)| key.is_none_or(|(entry, _)| *at < entry.at));
    if let Some(((at, key), db)) = hash {
        load.postponed_from = Some(at);
        load.unfinished_hash = Some(UnfinishedHash { db, key: key.to_vec(), postponed_from: at });
        return;
    }
    load.postponed_from = key.map(|(entry, _)| entry.at);
    if let Some((entry, db)) = key {
        let location = state.keyspace.find_deadline(db, entry);
        let at = entry.at.saturating_sub(POSTPONE_MS);
        without_use(state, location, |state| state.set_deadline(location, at));
    }
}

/// Restores the deadline of one field. Returns `None` if the hash has no such field left.
fn restore_field(state: &mut State, hash: UnfinishedHash) -> Option<UnfinishedHash> {
    let location = state.keyspace.find(hash.db, &hash.key)?;
    let fields = state.keyspace.item(location).record.value.as_ttl_hash()?;
    let (at, field) = fields.first_deadline_from(hash.postponed_from)?;
    let field = field.to_vec();
    without_use(state, location, |state| {
        state.change(location, |value| {
            let Value::Hash(hash) = value else { unreachable!("the type was checked above") };
            hash.set_now(0);
            (hash.set_deadline(&field, at.saturating_sub(POSTPONE_MS)), true)
        });
    });
    Some(UnfinishedHash { postponed_from: at, ..hash })
}

/// Changes a key without counting that as a use. Every key with a TTL would otherwise seem to be used
/// more recently than any key without one.
fn without_use(state: &mut State, location: Location, change: impl FnOnce(&mut State)) {
    let word = lru_word(state, location);
    change(state);
    state.keyspace.eviction_data(location).set_lru_word(word);
}
