//! Stream operations for command handlers, beyond those that all collections share.

use super::Txn;
use crate::base::error::{ReplyError, Result};
use crate::types::Stream;
use crate::types::value::{CollectionVariant, Value};

/// The number of tree edits that a command may make for each stream id in its arguments.
const EDITS_PER_ID: usize = 2;

impl Txn<'_> {
    /// Modifies the stream at `key`. `apply` returns a result and a flag that is true if it changed
    /// anything. The caller is responsible for publishing notifications.
    ///
    /// # Errors
    /// The key is missing or holds another type, or the budget is exceeded.
    pub(crate) fn change_stream<T>(
        &mut self,
        key: &[u8],
        apply: impl FnOnce(&mut Stream) -> (T, bool),
    ) -> Result<T> {
        self.change_stream_as(key, true, apply)
    }

    /// Like [`Self::change_stream`], for changes that affect only consumer groups. WATCH ignores
    /// these changes.
    ///
    /// # Errors
    /// See [`Self::change_stream`].
    pub(crate) fn change_groups<T>(
        &mut self,
        key: &[u8],
        apply: impl FnOnce(&mut Stream) -> (T, bool),
    ) -> Result<T> {
        self.change_stream_as(key, false, apply)
    }

    fn change_stream_as<T>(
        &mut self,
        key: &[u8],
        is_visible_to_watch: bool,
        apply: impl FnOnce(&mut Stream) -> (T, bool),
    ) -> Result<T> {
        let found = self.get::<Stream>(key)?.and_then(|_| self.live(key));
        let (location, _) = found.ok_or(ReplyError::NO_SUCH_KEY)?;
        let copied = self.reserve_edits(location, EDITS_PER_ID)?;
        self.state.record_copied_bytes(copied);
        Ok(self.state.change_with_visibility(location, is_visible_to_watch, |value: &mut Value| {
            apply(Stream::of_mut(value).expect("the type was checked above"))
        }))
    }
}
