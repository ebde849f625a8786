//! String operations for command handlers.

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::ops::Deref;

use super::{Expiry, Txn, View};
use crate::base::budget::{ALLOCATION_BYTES, Budget, spare_bytes};
use crate::base::canary::{Canary, is_injected};
use crate::base::compression::Frame;
use crate::base::cost::expansion_work;
use crate::base::error::{ReplyError, Result};
use crate::base::key_hash::slot_of;
use crate::base::reply::Reply;
use crate::base::stamp::{NEVER, UnixMillis};
use crate::base::xxh3::xxh3_128;
use crate::keyspace::Location;
use crate::level_1;
use crate::state::departures::next_lock_waiter;
use crate::types::value::{KeyRole, RecordRef, Value, ValueRef};

/// The per-key overhead of a write, in bytes: the slot entry and the undo record.
const KEY_BYTES: usize = 192;

/// The bytes of a stored string.
#[derive(Clone, Debug)]
pub enum Text<'a> {
    /// The string is stored as it is.
    Stored(&'a [u8]),
    /// The string is stored compressed.
    Expanded(Rc<Vec<u8>>),
}

impl Default for Text<'_> {
    fn default() -> Self {
        Self::Stored(&[])
    }
}

impl Deref for Text<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Stored(bytes) => bytes,
            Self::Expanded(bytes) => bytes,
        }
    }
}

impl<'a> View<'a> {
    /// Returns the string at `key`.
    ///
    /// # Errors
    /// The key holds another type (WRONGTYPE) or a damaged frame, or the budget is exceeded.
    #[inline]
    pub fn string(&self, key: &[u8]) -> Result<Option<Text<'a>>> {
        self.value(key).map(|value| self.string_of(key, value)).transpose()
    }

    /// Returns the string in `value`, which is stored at `key`.
    ///
    /// # Errors
    /// It has another type (WRONGTYPE) or a damaged frame, or the budget is exceeded.
    #[inline]
    pub(crate) fn string_of(&self, key: &[u8], value: ValueRef<'a>) -> Result<Text<'a>> {
        match value.as_string() {
            Some(bytes) => Ok(Text::Stored(bytes)),
            None => self.expand(key, value.as_frame().ok_or(ReplyError::WRONG_TYPE)?),
        }
    }

    #[inline(never)]
    fn expand(&self, key: &[u8], frame: Frame<'_>) -> Result<Text<'a>> {
        self.budget().reserve(frame.length() + 4 * ALLOCATION_BYTES)?;
        let (id, last) = (self.content_id(key), &self.state.local.last_expansion);
        let kept = last.get(id);
        let is_free =
            if self.may_expose_local_state() { kept.is_some() } else { last.repeats_charge(id) };
        if !is_free {
            self.work().expand(frame.length());
        }
        let text = kept.or_else(|| Some(last.keep(id, frame.expand()?)));
        text.map(Text::Expanded).ok_or(ReplyError::DAMAGED_VALUE)
    }

    /// Returns a hash that changes with the value at `key`. A revision would not work, because all of a
    /// script's changes share one.
    pub(super) fn content_id(&self, key: &[u8]) -> u128 {
        let digest = self.state.keyspace.db(self.db).slots().at(slot_of(key)).digest;
        digest.wrapping_add(xxh3_128(key))
    }

    /// Returns the string at `key` as a reply, or nil. A compressed one is expanded only when the reply is
    /// sent or copied, so that it needs no more memory than any other.
    ///
    /// # Errors
    /// The key holds another type (WRONGTYPE).
    #[inline]
    pub(crate) fn string_reply(&self, key: &[u8]) -> Result<Reply<'a>> {
        let Some(value) = self.value(key) else { return Ok(Reply::Nil) };
        if let Some(frame) = value.as_frame() {
            self.work().expand(frame.length());
            return Ok(Reply::Compressed(frame));
        }
        value.as_string().map(Reply::bulk).ok_or(ReplyError::WRONG_TYPE)
    }

    /// Returns the work of expanding the string at `key`, or 0 if it is not compressed.
    pub(crate) fn expansion_work(&self, key: &[u8]) -> usize {
        let item = self.state.keyspace.find_item(self.db, key);
        let frame = item.and_then(|(_, item)| item.record.value.as_frame());
        frame.map_or(0, |frame| expansion_work(frame.length()))
    }

    /// Returns the length of the string at `key`, or 0 if it is missing.
    ///
    /// # Errors
    /// The key holds another type (WRONGTYPE).
    pub fn string_length(&self, key: &[u8]) -> Result<usize> {
        let value = self.value(key);
        if is_injected(Canary::FrameLengthUsed)
            && let Some(frame) = value.and_then(ValueRef::as_frame)
        {
            return Ok(frame.0.len());
        }
        value.map_or(Some(0), ValueRef::string_length).ok_or(ReplyError::WRONG_TYPE)
    }
}

impl Txn<'_> {
    /// Stores a string at `key`, replacing any existing value of any type.
    #[inline(always)]
    // runs on every SET, and the call overhead would be about as large as the body
    #[allow(clippy::inline_always)]
    pub fn set_string(&mut self, key: &[u8], value: &[u8], expiry: Expiry) {
        if !self.state.budget().try_reserve(KEY_BYTES + key.len() + value.len()) {
            return;
        }
        self.notify_new(key);
        let expires_at = match expiry {
            Expiry::Keep if is_injected(Canary::KeepTtlClears) => NEVER,
            Expiry::Keep => self.live(key).map_or(NEVER, |(_, item)| item.record.expires_at),
            Expiry::Clear => NEVER,
            Expiry::At(at) if at <= self.now => {
                self.remove(key);
                return;
            }
            Expiry::At(at) => at.0.min(NEVER - 1),
        };
        self.state.set_string(self.db, key, value, (expires_at, None));
    }

    /// Stores a string that is created with `NX`, and may therefore be a lock.
    pub fn set_lock(&mut self, key: &[u8], value: &[u8], expiry: Expiry) {
        let (expires_at, role) = match expiry {
            Expiry::At(until) => {
                (until.0.min(NEVER - 1), KeyRole::lock(until.0.saturating_sub(self.now.0)))
            }
            _ if level_1::evicts_by_use(self.state.level) => {
                return self.set_string(key, value, expiry);
            }
            _ => (NEVER, Some(KeyRole::UNTIMED)),
        };
        if !self.state.budget().try_reserve(KEY_BYTES + key.len() + value.len()) {
            return;
        }
        self.notify_new(key);
        if expires_at <= self.now.0 {
            self.remove(key);
        } else {
            self.state.set_string(self.db, key, value, (expires_at, role));
        }
    }

    /// Stores a string as a lock that is never evicted. `until` must be later than now.
    ///
    /// # Errors
    /// The budget is exceeded.
    pub(crate) fn set_fair_lock(
        &mut self,
        key: &[u8],
        value: &[u8],
        until: UnixMillis,
    ) -> Result<()> {
        assert!(self.now < until && until.0 < NEVER, "a lock expires, and not at once");
        self.state.budget().reserve(KEY_BYTES + key.len() + value.len())?;
        self.notify_new(key);
        self.state.set_string(self.db, key, value, (until.0, Some(KeyRole::FAIR_LOCK)));
        Ok(())
    }

    /// Returns whether another client gets the lock at `key` before the calling client.
    pub(crate) fn has_earlier_lock_waiter(&self, key: &[u8]) -> bool {
        let first = next_lock_waiter(self.state, self.db, key, 0);
        first.and_then(|first| self.state.waiters.get(first)).is_some_and(|waiter| {
            (waiter.source.node, waiter.source.client) != (self.caller.node, self.caller.client)
        })
    }

    /// Appends to the string at `key`, creating it if needed, and returns the new length.
    ///
    /// # Errors
    /// The key holds another type (WRONGTYPE), or the budget is exceeded.
    pub fn append(&mut self, key: &[u8], tail: &[u8]) -> Result<usize> {
        let length = self.view().string_length(key)?;
        self.overwrite(key, length, tail)
    }

    /// Overwrites bytes starting at `offset`, padding with zero bytes if needed, and returns the
    /// new length.
    ///
    /// # Errors
    /// The key holds another type (WRONGTYPE), or the budget is exceeded.
    pub fn overwrite(&mut self, key: &[u8], offset: usize, bytes: &[u8]) -> Result<usize> {
        let found = self.view().locate_value(key);
        if let Some((location, _)) = found.filter(|(_, value)| value.as_frame().is_some()) {
            return self.overwrite_compressed(key, location, offset, bytes);
        }
        let old = found.map(|(_, value)| value.as_string().ok_or(ReplyError::WRONG_TYPE));
        let (location, length) =
            (found.map(|(existing, _)| existing), old.transpose()?.map_or(0, <[u8]>::len));
        let end = offset + bytes.len();
        // Reserve the bytes added past the string's old end, plus the overwritten bytes, which the
        // undo list keeps.
        if !is_injected(Canary::GrowthUncharged) {
            self.state.budget().reserve(KEY_BYTES + end - offset.min(length))?;
        }
        if end > length && !self.state.budget().try_reserve_temporary(spare_bytes(length)) {
            return Err(Budget::EXCEEDED);
        }
        if let Some(existing) = location {
            return Ok(self.state.overwrite(existing, offset, bytes));
        }
        let mut value = alloc::vec![0; end];
        value[offset..].copy_from_slice(bytes);
        self.notify_new(key);
        self.state.set(self.db, key, Value::Exact(value.into()), NEVER);
        Ok(end)
    }

    /// Replaces a compressed string with an edited copy that is not, because only a gateway compresses.
    #[cold]
    fn overwrite_compressed(
        &mut self,
        key: &[u8],
        location: Location,
        offset: usize,
        bytes: &[u8],
    ) -> Result<usize> {
        let (view, end) = (self.view(), offset + bytes.len());
        let RecordRef { value, expires_at, role, .. } = view.state.keyspace.item(location).record;
        let old = view.string_of(key, value)?;
        let length = old.len().max(end);
        view.budget().reserve(KEY_BYTES + key.len() + length)?;
        let mut text = alloc::vec![0; length];
        text[..old.len()].copy_from_slice(&old);
        text[offset..end].copy_from_slice(bytes);
        self.state.set(self.db, key, Value::Exact(text.into()), expires_at);
        role.into_iter().for_each(|role| self.state.add_role(location, role));
        Ok(length)
    }
}
