//! How commands set strings, and change parts of them.

use super::{Expiry, Txn};
use crate::base::canary::{Canary, is_planted};
use crate::base::error::{ReplyError, Result};
use crate::base::stamp::{NEVER, UnixMillis};
use crate::types::value::{TtlClass, Value};

/// Bytes that setting a key takes beside its name and value: its place, and its undo record.
const KEY_BYTES: usize = 192;

impl Txn<'_> {
    /// Creates or overwrites. An overwrite of another type is fine here.
    #[inline(always)]
    #[allow(clippy::inline_always)] // every SET runs it, and the call costs about as much as the body
    pub fn set_string(&mut self, key: &[u8], value: &[u8], expiry: Expiry) {
        if !self.state.budget().admits(KEY_BYTES + key.len() + value.len()) {
            return;
        }
        self.notify_new(key);
        let expires_at = match expiry {
            Expiry::Keep if is_planted(Canary::KeepClears) => NEVER,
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

    /// Creates a string that somebody relies on until its deadline: a lock. A time at or before now deletes.
    pub fn set_lock(&mut self, key: &[u8], value: &[u8], until: UnixMillis) {
        if !self.state.budget().admits(KEY_BYTES + key.len() + value.len()) {
            return;
        }
        self.notify_new(key);
        if until <= self.now {
            self.remove(key);
        } else {
            let ttl = TtlClass::of(until.0 - self.now.0);
            self.state.set_string(self.db, key, value, (until.0.min(NEVER - 1), ttl));
        }
    }

    /// Appends to the string at `key` (or creates it); answers the new length. WRONGTYPE as for `View::string`.
    pub fn append(&mut self, key: &[u8], tail: &[u8]) -> Result<usize> {
        let length = self.view().string(key)?.map_or(0, |value| value.len());
        self.overwrite(key, length, tail)
    }

    /// Overwrites bytes from `offset` on, padding with zero bytes; answers the new length. WRONGTYPE as for `View::string`.
    pub fn overwrite(&mut self, key: &[u8], offset: usize, bytes: &[u8]) -> Result<usize> {
        let found = self.view().placed_value(key);
        let old = found.map(|(_, value)| value.as_string().ok_or(ReplyError::WRONG_TYPE));
        let (place, length) =
            (found.map(|(place, _)| place), old.transpose()?.map_or(0, <[u8]>::len));
        let end = offset + bytes.len();
        // The string grows by the bytes after its old end, and the undo list keeps the overwritten ones.
        if !is_planted(Canary::GrowthUncharged) {
            self.state.budget().reserve(KEY_BYTES + end - offset.min(length))?;
        }
        if let Some(place) = place {
            return Ok(self.state.overwrite(place, offset, bytes));
        }
        let mut value = alloc::vec![0; end];
        value[offset..].copy_from_slice(bytes);
        self.notify_new(key);
        self.state.set(self.db, key, Value::Exact(value.into()), NEVER);
        Ok(end)
    }
}
