//! The byte format of a row's value: a sequence of fields, each prefixed with its length. A number
//! is a field of up to eight little-endian bytes. Decoding never panics.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use crate::base::error::ReplyError;
use crate::base::reply::Reply;
use crate::types::packed::{PackedIter, put_entry};

/// Returns the key of a row that belongs to a name in a database. Such rows sort by database.
pub(super) fn key_in_db(db: usize, name: &[u8]) -> Vec<u8> {
    [&(db as u16).to_be_bytes(), name].concat()
}

/// The inverse of [`key_in_db`].
pub(super) fn split_db(key: &[u8]) -> Option<(usize, &[u8])> {
    let (db, name) = key.split_first_chunk()?;
    Some((usize::from(u16::from_be_bytes(*db)), name))
}

/// Encodes each item as a field.
pub(super) fn encode_list<'a>(items: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    items.fold(&mut FieldWriter::default(), FieldWriter::bytes).finish()
}

/// The inverse of [`encode_list`].
pub(super) fn decode_list(bytes: &[u8]) -> Vec<&[u8]> {
    let mut fields = FieldReader::new(bytes);
    core::iter::from_fn(|| fields.bytes()).collect()
}

/// Builds the value of a row.
#[derive(Debug, Default)]
pub(in crate::state) struct FieldWriter(Vec<u8>);

impl FieldWriter {
    pub(in crate::state) fn reserve(&mut self, bytes: usize) {
        self.0.reserve_exact(bytes);
    }

    /// Takes the bytes that were written.
    pub(in crate::state) fn finish(&mut self) -> Vec<u8> {
        core::mem::take(&mut self.0)
    }

    pub(in crate::state) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        put_entry(&mut self.0, bytes);
        self
    }

    pub(in crate::state) fn number(&mut self, number: u64) -> &mut Self {
        let length = number.bit_width().div_ceil(8);
        self.bytes(&number.to_le_bytes()[..length as usize])
    }

    /// Writes a reply in a form that does not depend on the RESP version.
    pub(super) fn reply(&mut self, reply: &Reply<'_>) -> &mut Self {
        match reply {
            Reply::Ok => self.number(0),
            Reply::Nil => self.number(1),
            Reply::NilArray => self.number(2),
            Reply::Int(value) => self.number(3).number(*value as u64),
            Reply::Double(value) => self.number(4).number(value.to_bits()),
            Reply::Bool(value) => self.number(5).number(u64::from(*value)),
            Reply::Status(text) => self.number(6).bytes(text),
            Reply::Bulk(bytes) => self.number(7).bytes(bytes),
            Reply::Compressed(_) => self.reply(&reply.clone().into_owned()),
            Reply::Verbatim(text) => self.number(8).bytes(text),
            Reply::VerbatimAs(format, text) => self.number(9).bytes(format).bytes(text),
            Reply::BigNumber(digits) => self.number(10).bytes(digits),
            Reply::Decimal(digits) => self.number(11).bytes(digits),
            Reply::Error(error) => self.number(12).bytes(error.text()),
            Reply::Array(replies) => self.number(13).replies(replies),
            Reply::Set(replies) => self.number(14).replies(replies),
            Reply::Push(replies) => self.number(15).replies(replies),
            Reply::Several(replies) => self.number(16).replies(replies),
            Reply::Map(pairs) => self.number(17).pairs(pairs),
            Reply::Pairs(pairs) => self.number(18).pairs(pairs),
            Reply::Sections(pairs) => self.number(19).pairs(pairs),
            Reply::ByProtocol(both) => self.number(20).reply(&both[0]).reply(&both[1]),
        }
    }

    fn replies(&mut self, replies: &[Reply<'_>]) -> &mut Self {
        replies.iter().fold(self.number(replies.len() as u64), Self::reply)
    }

    fn pairs(&mut self, pairs: &[(Reply<'_>, Reply<'_>)]) -> &mut Self {
        let start = self.number(pairs.len() as u64);
        pairs.iter().fold(start, |out, (key, value)| out.reply(key).reply(value))
    }
}

/// Reads the value of a row. Each method returns `None` if the field is missing or invalid.
pub(in crate::state) struct FieldReader<'a>(PackedIter<'a>);

impl<'a> FieldReader<'a> {
    pub(in crate::state) fn new(value: &'a [u8]) -> Self {
        Self(PackedIter::from_rank(value, 0))
    }

    pub(in crate::state) fn is_empty(&self) -> bool {
        self.0.bytes_left() == 0
    }

    pub(in crate::state) fn bytes(&mut self) -> Option<&'a [u8]> {
        self.0.next()
    }

    pub(in crate::state) fn number(&mut self) -> Option<u64> {
        let bytes = self.bytes().filter(|bytes| bytes.len() <= size_of::<u64>())?;
        Some(bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// Reads the output of [`FieldWriter::reply`].
    pub(super) fn reply(&mut self) -> Option<Reply<'a>> {
        Some(match self.number()? {
            0 => Reply::Ok,
            1 => Reply::Nil,
            2 => Reply::NilArray,
            3 => Reply::Int(self.number()? as i64),
            4 => Reply::Double(f64::from_bits(self.number()?)),
            5 => Reply::Bool(self.number()? == 1),
            6 => Reply::Status(self.text()?),
            7 => Reply::Bulk(self.text()?),
            8 => Reply::Verbatim(self.text()?),
            9 => Reply::VerbatimAs(self.bytes()?.try_into().ok()?, self.text()?),
            10 => Reply::BigNumber(self.text()?),
            11 => Reply::Decimal(self.text()?),
            12 => Reply::Error(ReplyError::new(self.bytes()?)),
            13 => Reply::Array(self.replies()?),
            14 => Reply::Set(self.replies()?),
            15 => Reply::Push(self.replies()?),
            16 => Reply::Several(self.replies()?),
            17 => Reply::Map(self.pairs()?),
            18 => Reply::Pairs(self.pairs()?),
            19 => Reply::Sections(self.pairs()?),
            20 => Reply::by_protocol(self.reply()?, self.reply()?),
            _ => return None,
        })
    }

    fn text(&mut self) -> Option<Cow<'a, [u8]>> {
        self.bytes().map(Cow::Borrowed)
    }

    fn replies(&mut self) -> Option<Vec<Reply<'a>>> {
        (0..self.number()?).map(|_| self.reply()).collect()
    }

    fn pairs(&mut self) -> Option<Vec<(Reply<'a>, Reply<'a>)>> {
        (0..self.number()?).map(|_| Some((self.reply()?, self.reply()?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn every_kind_of_reply_round_trips() {
        let text = || Cow::Borrowed(&b"12"[..]);
        let pairs = || vec![(Reply::Int(0), Reply::Int(i64::MIN)), (Reply::Nil, Reply::NilArray)];
        let reply = Reply::Array(vec![
            Reply::Set(vec![Reply::Ok, Reply::Double(-0.5), Reply::Bool(true)]),
            Reply::Push(vec![Reply::Status(text()), Reply::Bulk(text()), Reply::Verbatim(text())]),
            Reply::Several(vec![Reply::BigNumber(text()), Reply::Decimal(text())]),
            Reply::VerbatimAs(*b"mkd", text()),
            Reply::Error(ReplyError::WRONG_TYPE),
            Reply::Map(pairs()),
            Reply::Pairs(pairs()),
            Reply::Sections(pairs()),
            Reply::by_protocol(Reply::Nil, Reply::Ok),
        ]);
        let bytes = FieldWriter::default().reply(&reply).finish();
        assert_eq!(FieldReader::new(&bytes).reply(), Some(reply));
        assert!((0..bytes.len()).all(|end| FieldReader::new(&bytes[..end]).reply().is_none()));
    }
}
