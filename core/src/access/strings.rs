//! How commands set strings, and change parts of them.

use super::{Expiry, Txn};
use crate::canary::{Canary, is_planted};
use crate::error::{ReplyError, Result};
use crate::record::NEVER;
use crate::stamp::UnixMillis;

impl Txn<'_> {
    /// Creates or overwrites. An overwrite of another type is fine here.
    pub fn set_string(&mut self, key: &[u8], value: &[u8], expiry: Expiry) {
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
        self.keyspace.set_string(self.db, key, value, (expires_at, false));
    }

    /// Creates a string that somebody relies on until its deadline: a lock. A time at or before now deletes.
    pub fn set_lock(&mut self, key: &[u8], value: &[u8], until: UnixMillis) {
        self.notify_new(key);
        if until <= self.now {
            self.remove(key);
        } else {
            self.keyspace.set_string(self.db, key, value, (until.0.min(NEVER - 1), true));
        }
    }

    /// Appends to the string at `key` (or creates it); answers the new length. WRONGTYPE as for `View::string`.
    pub fn append(&mut self, key: &[u8], tail: &[u8]) -> Result<usize> {
        let length = self.view().string(key)?.map_or(0, |value| value.len());
        self.overwrite(key, length, tail)
    }

    /// Overwrites bytes from `offset` on, padding with zero bytes; answers the new length. WRONGTYPE as for `View::string`.
    pub fn overwrite(&mut self, key: &[u8], offset: usize, bytes: &[u8]) -> Result<usize> {
        if let Some((place, value)) = self.view().placed_value(key) {
            value.as_string().ok_or(ReplyError::WRONG_TYPE)?;
            return Ok(self.keyspace.overwrite(place, offset, bytes));
        }
        let mut value = alloc::vec![0; offset];
        value.extend_from_slice(bytes);
        self.set_string(key, &value, Expiry::Clear);
        Ok(value.len())
    }
}
