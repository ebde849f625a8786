//! String operations for command handlers.

use super::{Expiry, Txn};
use crate::base::budget::{Budget, spare_bytes};
use crate::base::canary::{Canary, is_injected};
use crate::base::error::{ReplyError, Result};
use crate::base::stamp::{NEVER, UnixMillis};
use crate::level_1;
use crate::state::departures::next_lock_waiter;
use crate::types::value::{KeyRole, Value};

/// The per-key overhead of a write, in bytes: the slot entry and the undo record.
const KEY_BYTES: usize = 192;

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
        let length = self.view().string(key)?.map_or(0, <[u8]>::len);
        self.overwrite(key, length, tail)
    }

    /// Overwrites bytes starting at `offset`, padding with zero bytes if needed, and returns the
    /// new length.
    ///
    /// # Errors
    /// The key holds another type (WRONGTYPE), or the budget is exceeded.
    pub fn overwrite(&mut self, key: &[u8], offset: usize, bytes: &[u8]) -> Result<usize> {
        let found = self.view().locate_value(key);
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
}
