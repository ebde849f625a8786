//! The name of a request's client. It has no effect on the state, and only tells an operator which
//! client has sent the request. The format is described in the parent module.
//!
//! Each request carries the name, because a replay can start at any snapshot.

use alloc::vec::Vec;

use super::{EntryReader, Request, framed, put_length};

/// The kind of the request that wraps another one of a client with a name.
pub(super) const NAMED_KIND: u8 = 9;
/// A longer name is truncated in the log.
const NAME_BYTES_MAX: usize = 64;

/// Appends the request that `encode` writes, with the name of its client unless that is empty.
/// Semantics level 1 has no names.
#[inline]
pub fn push_named(batch: &mut Vec<u8>, name: &[u8], encode: impl FnOnce(&mut Vec<u8>)) {
    if name.is_empty() {
        return encode(batch);
    }
    let name = &name[..name.len().min(NAME_BYTES_MAX)];
    framed(batch, |batch| {
        batch.push(NAMED_KIND);
        put_length(batch, name.len());
        batch.extend_from_slice(name);
        encode(batch);
    });
}

impl<'a> Request<'a> {
    /// Returns the name of the client, if it had one. It is decoded on demand, so that it adds
    /// nothing to the size of each decoded request.
    pub fn client_name(&self) -> Option<&'a [u8]> {
        let (&kind, rest) = self.encoded.get(size_of::<u32>()..)?.split_first()?;
        EntryReader { rest }.try_bytes().filter(|_| kind == NAMED_KIND)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{
        Principal, command_name, decode_whole_batch, push_as, push_command, push_no_touch,
        raise_latest,
    };
    use super::*;
    use crate::stamp::UnixMillis;

    #[test]
    fn name_is_bounded_and_changes_nothing_else() {
        let plain = |it: &mut Vec<u8>| push_command(it, 7, UnixMillis(0), 0, &[b"DEL", b"key"]);
        let wrapped = |it: &mut Vec<u8>| {
            push_no_touch(it, |it| push_as(it, Principal::INTERNAL, None, plain));
        };
        for encode in [&plain as &dyn Fn(&mut Vec<u8>), &wrapped] {
            let [unnamed, named] = [&[][..], &[b'n'; 1000]].map(|name| {
                let mut batch = Vec::new();
                push_named(&mut batch, name, encode);
                raise_latest(&mut batch, UnixMillis(5)).expect("the request is valid");
                assert_eq!(command_name(&batch), Some(&b"DEL"[..]));
                batch
            });
            let [unnamed, named] =
                [&unnamed, &named].map(|it| decode_whole_batch(it).expect("it is valid")[0]);
            assert_eq!(unnamed.client_name(), None);
            assert_eq!(named.client_name(), Some(&[b'n'; NAME_BYTES_MAX][..]));
            assert_eq!(Request { encoded: unnamed.encoded, ..named }, unnamed);
            assert_eq!(named.latest, UnixMillis(5));
        }
    }
}
