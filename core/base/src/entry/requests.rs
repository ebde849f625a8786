//! Encodes transactions and control requests, and modifies already encoded requests. The format is
//! described in the parent module.

use alloc::vec::Vec;

use super::client_name::NAMED_KIND;
use super::compressed::COMPRESSED_KIND;
use super::once::ONCE_KIND;
use super::{EntryError, EntryReader, WatchedKey, framed, put_call, put_length};
use crate::stamp::UnixMillis;

/// The kind of the request that wraps another one of a client with `CLIENT NO-TOUCH`.
pub(super) const NO_TOUCH_KIND: u8 = 8;

/// Appends the request that `encode` writes. Its reads do not count as uses of their keys.
pub fn push_no_touch(batch: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
    framed(batch, |batch| {
        batch.push(NO_TOUCH_KIND);
        encode(batch);
    });
}

/// Appends a transaction request with the preconditions `watched`. Each call is a
/// `(database, argv)` pair.
pub fn push_transaction(
    batch: &mut Vec<u8>,
    client: u64,
    latest: UnixMillis,
    watched: &[WatchedKey],
    calls: &[(u16, Vec<Vec<u8>>)],
) {
    push_transaction_from(
        batch,
        client,
        latest,
        watched,
        calls.iter().map(|(db, argv)| (*db, argv)),
    );
}

/// Appends a transaction request, taking its calls from an iterator of `(database, argv)` pairs.
pub fn push_transaction_from<W: AsRef<[u8]>>(
    batch: &mut Vec<u8>,
    client: u64,
    latest: UnixMillis,
    watched: &[WatchedKey],
    calls: impl Iterator<Item = (u16, impl AsRef<[W]>)>,
) {
    framed(batch, |batch| {
        batch.push(2);
        batch.extend_from_slice(&client.to_le_bytes());
        batch.extend_from_slice(&latest.0.to_le_bytes());
        put_length(batch, watched.len());
        for watch in watched {
            batch.extend_from_slice(&watch.db.to_le_bytes());
            batch.push(u8::from(watch.present));
            batch.extend_from_slice(&watch.revision.to_le_bytes());
            put_length(batch, watch.key.len());
            batch.extend_from_slice(&watch.key);
        }
        let (count_at, mut count) = (batch.len(), 0_u32);
        put_length(batch, 0);
        for (db, argv) in calls {
            put_call(batch, db, argv.as_ref());
            count += 1;
        }
        batch[count_at..count_at + 4].copy_from_slice(&count.to_le_bytes());
    });
}

/// Appends a control request, whose message `encode` writes.
pub fn push_control(
    batch: &mut Vec<u8>,
    client: u64,
    latest: UnixMillis,
    encode: impl FnOnce(&mut Vec<u8>),
) {
    framed(batch, |batch| {
        batch.push(7);
        batch.extend_from_slice(&client.to_le_bytes());
        batch.extend_from_slice(&latest.0.to_le_bytes());
        encode(batch);
    });
}

impl<'a> EntryReader<'a> {
    /// Reads the password hash of a request, if requests of this kind have one.
    #[inline]
    pub(super) fn password(&mut self, kind: u8) -> Result<Option<&'a [u8; 32]>, EntryError> {
        if kind != 6 {
            return Ok(None);
        }
        let (password, rest) = self.rest.split_first_chunk().ok_or(EntryError::Truncated)?;
        self.rest = rest;
        Ok(Some(password))
    }
}

/// Raises the `latest` time of an encoded request to at least `latest`. Returns `None` if the bytes
/// are not a valid request.
#[inline]
pub fn raise_latest(request: &mut [u8], latest: UnixMillis) -> Option<()> {
    let mut body = EntryReader { rest: request.get(4..)? };
    let mut kind = body.u8().ok()?;
    if kind == NAMED_KIND {
        kind = body.bytes().and_then(|_| body.enter()).ok()?;
    }
    if kind == NO_TOUCH_KIND {
        kind = body.enter().ok()?;
    }
    if kind == 4 || kind == 6 {
        let (_user, _renamed, _password) =
            (body.try_bytes()?, body.try_bytes()?, body.password(kind).ok()?);
        kind = body.enter().ok()?;
    }
    if kind == COMPRESSED_KIND {
        kind = body.bytes().and_then(|_| body.enter()).ok()?;
    }
    if kind == ONCE_KIND {
        body.once_id().and_then(|_| body.enter()).ok()?;
    }
    let at = request.len() - body.rest.len() + size_of::<u64>(); // after the client
    let stamp = request.get_mut(at..)?.first_chunk_mut()?;
    *stamp = u64::from_le_bytes(*stamp).max(latest.0).to_le_bytes();
    Some(())
}

/// Returns the command name of the request that begins with `prefix`. Returns `None` if the request
/// is not a single command, or if `prefix` ends before the name does.
pub fn command_name(prefix: &[u8]) -> Option<&[u8]> {
    // The lengths are skipped, because they refer to bytes that have not arrived.
    let next_kind = |body: &mut EntryReader<'_>| body.u32().and_then(|_| body.u8()).ok();
    let mut body = EntryReader { rest: prefix };
    let mut kind = next_kind(&mut body)?;
    if kind == NAMED_KIND {
        kind = body.try_bytes().and_then(|_| next_kind(&mut body))?;
    }
    if kind == NO_TOUCH_KIND {
        kind = next_kind(&mut body)?;
    }
    if kind == 4 || kind == 6 {
        let (_user, _renamed, _password) =
            (body.try_bytes()?, body.try_bytes()?, body.password(kind).ok()?);
        kind = next_kind(&mut body)?;
    }
    if kind == COMPRESSED_KIND {
        kind = body.try_bytes().and_then(|_| next_kind(&mut body))?;
    }
    if kind == ONCE_KIND {
        body.once_id().ok()?;
        kind = next_kind(&mut body)?;
    }
    // the client, the latest time, the database and the argument count
    body.rest = body.rest.get(8 + 8 + 2 + 4..).filter(|_| kind == 1)?;
    body.try_bytes()
}
