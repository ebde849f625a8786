//! The part of a request that `ONCE` adds. The format is described in the parent module.

use alloc::vec::Vec;

use super::{Call, EntryError, EntryReader, RequestBody, framed, put_length};
use crate::xxh3::xxh3_128_with_seed;

/// The kind of the request that wraps another request in a `ONCE` session.
pub(super) const ONCE_KIND: u8 = 5;

/// Identifies a request across all of its attempts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OnceId<'a> {
    /// The id that the client has chosen for its session.
    pub session: &'a [u8],
    /// The number of the request. It rises with each new request of the session.
    pub number: u64,
}

/// Appends the request that `encode` writes. If `id` is given, the request runs at most once.
#[inline]
pub fn push_once(batch: &mut Vec<u8>, id: Option<&OnceId<'_>>, encode: impl FnOnce(&mut Vec<u8>)) {
    let Some(id) = id else { return encode(batch) };
    framed(batch, |batch| {
        batch.push(ONCE_KIND);
        batch.extend_from_slice(&id.number.to_le_bytes());
        put_length(batch, id.session.len());
        batch.extend_from_slice(id.session);
        encode(batch);
    });
}

impl<'a> EntryReader<'a> {
    /// Reads the id in a request of [`ONCE_KIND`].
    #[inline]
    pub(super) fn once_id(&mut self) -> Result<OnceId<'a>, EntryError> {
        let number = self.u64()?;
        Ok(OnceId { session: self.bytes()?, number })
    }
}

impl RequestBody<'_> {
    /// Returns a hash of the request's commands. Watched keys are left out, because a client that
    /// retries on another connection cannot repeat them.
    pub fn fingerprint(&self) -> u64 {
        let add = |hash: u64, call: Call<'_>| {
            xxh3_128_with_seed(call.arguments.rest, hash ^ u64::from(call.db)) as u64
        };
        match self {
            Self::Command(call) => add(0, *call),
            Self::Transaction(transaction) => transaction.calls().fold(u64::MAX, add),
            Self::Unblock { .. } | Self::Control(_) => 0,
        }
    }
}
