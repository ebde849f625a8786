//! Operations on the running load, for the handlers of the `LOAD` commands.

use super::{Txn, View};
use crate::acl::AclRequest;
use crate::base::error::{ReplyError, Result};
use crate::entry::Principal;
use crate::spec::local_commands::ACL_SETUSER;
use crate::state::load::deadlines::PostponedDeadlines;
use crate::state::load::keys::KeyLoader;
use crate::state::load::{self, LoadOption, LoadPhase, LoadRoom, RecordedWrite};
use crate::state::tables::load::{Load, current_load};
use crate::state::users::{check_permission, needs_acl_check};
use crate::state::{Replicated, State};
use crate::types::value::KeyRole;

const NOT_AN_ADMINISTRATOR: ReplyError = ReplyError::from_static(
    "NOPERM only an administrator may load data; nothing was changed. Connect as a user who may \
     run ACL SETUSER",
);
const OTHER_LOAD: ReplyError = ReplyError::from_static(
    "TRYAGAIN another restore or import has not ended; this one was not started. Wait for it, or \
     end it with LOAD ABORT",
);
const NOT_LOADING: ReplyError = ReplyError::from_static(
    "NOLOAD this connection is not running a load, or it was ended by LOAD ABORT, a flush, SWAPDB or \
     too many writes during an undo; the command was not applied. Start again",
);
const POSTPONED_FIELDS: ReplyError = ReplyError::from_static(
    "TRYAGAIN the field TTLs of this hash are still being imported; the command was not applied. \
     Wait until the import has ended",
);

/// Returns the state if the client is an administrator. A load can replace every key and setting,
/// so it is only for users who could give themselves those permissions anyway.
///
/// # Errors
/// The user may not run ACL SETUSER.
pub(crate) fn for_administrator<'a>(view: &View<'a>) -> Result<&'a Replicated> {
    let principal = Some(Principal { user: view.user, ..Principal::INTERNAL });
    let request = AclRequest::new(&ACL_SETUSER, &[b"ACL", b"SETUSER"]);
    if needs_acl_check(view.state, principal) {
        check_permission(view.state, principal, &request).map_err(|_| NOT_AN_ADMINISTRATOR)?;
    }
    Ok(view.state)
}

/// Returns the bytes of a key if it may be a held lock, 0 if it is not, and `None` if it is missing.
pub(crate) fn lock_bytes(view: &View<'_>, key: &[u8]) -> Option<u64> {
    let (_, item) = view.state.keyspace.live(view.db, key, view.state.stamp.time.0)?;
    Some(if item.record.role.is_some_and(KeyRole::may_be_lock) { item.used_bytes() } else { 0 })
}

/// Starts a load on the calling connection. Interrupts the load of a node that is unreachable, even
/// if the new one cannot start yet.
///
/// # Errors
/// The user is not an administrator, or an earlier load has not ended.
pub(crate) fn begin(tx: &mut Txn<'_>, option: Option<LoadOption>, name: Option<u64>) -> Result<()> {
    let state = for_administrator(&tx.view())?;
    if let Some(LoadPhase::Running(owner)) = state.load_phase()
        && state.gateways.get(owner.node).is_some_and(|it| it.unreachable_since.is_some())
    {
        load::end(tx.state, LoadPhase::Interrupted);
    }
    let earlier = current_load(tx.state);
    if earlier.is_some_and(|it| it.phase != LoadPhase::Interrupted || it.postponed_from.is_some()) {
        return Err(OTHER_LOAD);
    }
    load::begin(tx.state, tx.caller, option, name);
    Ok(())
}

/// Ends the load of any connection, and forgets that one was interrupted.
///
/// # Errors
/// The user is not an administrator.
pub(crate) fn abort(tx: &mut Txn<'_>) -> Result<()> {
    for_administrator(&tx.view())?;
    load::abort(tx.state);
    Ok(())
}

/// Interrupts the load of another connection if it has written to `db`, whose keys are about to be
/// flushed or swapped.
pub(super) fn interrupt_in(tx: &mut Txn<'_>, db: usize) {
    let phase = current_load(tx.state).filter(|load| load.has_written(db)).map(|load| load.phase);
    if matches!(phase, Some(LoadPhase::Running(owner)) if owner != tx.caller)
        && tx.state.key_count(db) > 0
    {
        load::end(tx.state, LoadPhase::Interrupted);
    }
}

/// Checks that the client may set the field deadline `at` in the hash at `key`. A load finds a hash
/// by its earliest deadline, so a true deadline would hide the postponed ones.
///
/// # Errors
/// The load of another connection has postponed deadlines in this hash.
pub(crate) fn check_field_deadlines(tx: &Txn<'_>, key: &[u8], at: u64) -> Result<()> {
    let is_postponed = PostponedDeadlines::of(tx.state).start().is_some_and(|from| {
        let hash = tx.live(key).and_then(|(_, item)| item.record.value.as_ttl_hash());
        hash.is_some_and(|hash| hash.first_deadline_from(from).is_some())
            && at < tx.wall_offset.to_log(load::POSTPONE_MS).0
            && tx.state.load_phase() != Some(LoadPhase::Running(tx.caller))
    });
    if is_postponed { Err(POSTPONED_FIELDS) } else { Ok(()) }
}

/// The load of the calling connection.
pub(crate) struct RunningLoad<'a> {
    state: &'a mut State,
    load: Load,
    db: usize,
}

impl<'a> RunningLoad<'a> {
    /// Returns the load that the calling connection has begun.
    ///
    /// # Errors
    /// There is no such load, or the user is not an administrator.
    pub(crate) fn of(tx: &'a mut Txn<'_>) -> Result<Self> {
        let load = current_load(for_administrator(&tx.view())?);
        let load =
            load.filter(|it| it.phase == LoadPhase::Running(tx.caller)).ok_or(NOT_LOADING)?;
        Ok(Self { state: tx.state, load, db: tx.db })
    }

    /// Marks the load as complete.
    pub(crate) fn finish(self) {
        load::finish(self.state);
    }

    /// Tells a later replay that this load undoes the flush in entry `index`.
    pub(crate) fn note_undo(self, index: u64) {
        self.state.local.writes.push_for_replay(|| RecordedWrite::Undoing(index));
    }

    /// Returns a loader for the selected database.
    pub(crate) fn keys(self, room: LoadRoom) -> KeyLoader<'a> {
        KeyLoader::new(self.state, self.load, self.db, room)
    }
}
