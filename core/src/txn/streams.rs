//! What commands on streams need beside what all collections do.

use super::Txn;
use crate::base::error::{ReplyError, Result};
use crate::types::Stream;
use crate::types::value::{Value, Variant};

/// Places in a stream's trees that a command may edit for each id that it names.
const LEDGER_EDITS: usize = 2;

impl Txn<'_> {
    /// Changes the stream at `key` by `work`, which answers whether it has changed anything, and leaves it to the caller to tell what that
    /// is.
    ///
    /// # Errors
    /// No stream lives there.
    pub(crate) fn change_stream<T>(
        &mut self,
        key: &[u8],
        work: impl FnOnce(&mut Stream) -> (T, bool),
    ) -> Result<T> {
        self.change_stream_as(key, true, work)
    }

    /// The same of what its groups know alone: who watches the key sees no change.
    ///
    /// # Errors
    /// No stream lives there.
    pub(crate) fn change_groups<T>(
        &mut self,
        key: &[u8],
        work: impl FnOnce(&mut Stream) -> (T, bool),
    ) -> Result<T> {
        self.change_stream_as(key, false, work)
    }

    fn change_stream_as<T>(
        &mut self,
        key: &[u8],
        is_seen: bool,
        work: impl FnOnce(&mut Stream) -> (T, bool),
    ) -> Result<T> {
        let found = self.get::<Stream>(key)?.and_then(|_| self.live(key));
        let (place, _) = found.ok_or(ReplyError::NO_SUCH_KEY)?;
        let copied = self.reserve_edits(place, LEDGER_EDITS)?;
        self.state.note_copies(copied);
        Ok(self.state.change_as(place, is_seen, |value: &mut Value| {
            work(Stream::of_mut(value).expect("its type was looked at above"))
        }))
    }
}
