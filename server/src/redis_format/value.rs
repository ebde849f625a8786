//! Finds the end of a value in an RDB file. The format does not store the length of a value, so
//! each type is walked part by part. The content is not validated, because RESTORE does that.
//! Module values other than JSON are unsupported, but are walked too in order to reach the data
//! after them.
//! Encodings that RESTORE does not support are converted along the way (`convert.rs`).

use std::io::Read;

use steadfast_core::rdb::is_json_module_type;

use super::input::{InputReader, ReadError};

/// Classifies an RDB value by whether it can be imported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RdbValueKind {
    /// A type that RESTORE accepts.
    Supported,
    /// A module value, with the name of its type.
    Module(String),
    /// A Redis 8.8 array.
    Array,
}

/// An RDB length field.
enum Length {
    Plain(u64),
    /// A special string encoding: an integer, or LZF compression.
    Special(u8),
}

/// Walks over a value, and optionally keeps its bytes.
pub(super) struct ValueWalker<'a, R> {
    pub(super) input: &'a mut InputReader<R>,
    pub(super) kept: Option<Vec<u8>>,
}

impl<R: Read> ValueWalker<'_, R> {
    /// Reads to the end of a value whose type byte was already consumed. Returns `None` if Redis
    /// 7.4 does not write this type.
    pub(super) fn value(&mut self, kind: u8) -> Result<Option<RdbValueKind>, ReadError> {
        match kind {
            // A string, or a collection stored as one: zipmap, ziplist, intset or listpack.
            0 | 9..=13 | 16 | 17 | 20 => self.string()?,
            // Lists, sets, lists of ziplists.
            1 | 2 | 14 => self.strings(1)?,
            4 => self.strings(2)?,
            3 => self.each(|walker| {
                walker.string()?;
                walker.score()
            })?,
            5 => self.each(|walker| {
                walker.string()?;
                walker.skip(8)
            })?,
            18 => self.each(|walker| {
                walker.count()?;
                walker.string()
            })?,
            24 => {
                self.skip(8)?;
                self.each(Self::field_with_deadline)?;
            }
            25 => {
                self.skip(8)?;
                self.string()?;
            }
            7 => return self.module().map(Some),
            15 | 19 | 21 => self.stream(kind)?,
            _ => return Ok(None),
        }
        Ok(Some(RdbValueKind::Supported))
    }

    pub(super) fn each(
        &mut self,
        mut read_element: impl FnMut(&mut Self) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        let count = self.count()?;
        (0..count).try_for_each(|_| read_element(self))
    }

    /// Reads an element count, followed by `per_element` strings per element.
    fn strings(&mut self, per_element: u8) -> Result<(), ReadError> {
        self.each(|walker| (0..per_element).try_for_each(|_| walker.string()))
    }

    /// Reads the deadline, the name and the value of a hash field.
    pub(super) fn field_with_deadline(&mut self) -> Result<(), ReadError> {
        self.count()?;
        self.string()?;
        self.string()
    }

    /// Reads a module value, whose parts are tagged with their types. Only a JSON document is kept.
    fn module(&mut self) -> Result<RdbValueKind, ReadError> {
        let id = self.count()?;
        if is_json_module_type(id) {
            return self.module_parts().map(|()| RdbValueKind::Supported);
        }
        self.kept = None;
        self.module_parts().map(|()| RdbValueKind::Module(module_name(id)))
    }

    pub(super) fn module_parts(&mut self) -> Result<(), ReadError> {
        loop {
            match self.count()? {
                0 => return Ok(()),
                1 | 2 => drop(self.count()?),
                3 => self.skip(4)?,
                4 => self.skip(8)?,
                5 => self.string()?,
                _ => return Err(self.input.damaged("unknown opcode in a module value")),
            }
        }
    }

    /// Reads a stream: its listpacks, its metadata, and its groups with their pending entries and
    /// consumers.
    pub(super) fn stream(&mut self, kind: u8) -> Result<(), ReadError> {
        self.strings(2)?;
        // The length and last ID. Newer types add the first ID, the highest deleted ID and the
        // number of entries ever added.
        self.counts(if kind == 15 { 3 } else { 8 })?;
        self.each(|walker| {
            walker.string()?;
            walker.counts(if kind == 15 { 2 } else { 3 })?;
            walker.each(|inner| {
                inner.skip(16 + 8)?;
                inner.count().map(drop)
            })?;
            let consumers_at = walker.kept_bytes();
            let consumers = walker.count()?;
            let count_range = consumers_at..walker.kept_bytes();
            for _ in 0..consumers {
                walker.string()?;
                walker.skip(if kind >= 21 { 16 } else { 8 })?;
                walker.each(|inner| inner.skip(16))?;
            }
            if kind == 27 { walker.released_entries(consumers, count_range) } else { Ok(()) }
        })
    }

    pub(super) fn kept_bytes(&self) -> usize {
        self.kept.as_ref().map_or(0, Vec::len)
    }

    /// Returns a walker over the same input that keeps no bytes.
    pub(super) fn skipping(&mut self) -> ValueWalker<'_, R> {
        ValueWalker { input: &mut *self.input, kept: None }
    }

    /// Reads a string and returns its content, without keeping its bytes.
    pub(super) fn text(&mut self) -> Result<Vec<u8>, ReadError> {
        let mut walker = ValueWalker { input: &mut *self.input, kept: Some(Vec::new()) };
        walker.string()?;
        let packed = walker.kept.expect("only a module value stops keeping bytes");
        let unpacked = steadfast_core::rdb::decode_string(&packed);
        unpacked.ok_or_else(|| self.input.damaged("a string cannot be decompressed"))
    }

    pub(super) fn counts(&mut self, count: u8) -> Result<(), ReadError> {
        (0..count).try_for_each(|_| self.count().map(drop))
    }

    pub(super) fn skip(&mut self, length: u64) -> Result<(), ReadError> {
        let Self { input, kept } = self;
        input.consume(length, &mut |chunk| {
            if let Some(kept) = kept {
                kept.extend_from_slice(chunk);
            }
        })
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        let array = self.input.array()?;
        self.keep(&array);
        Ok(array)
    }

    fn length(&mut self) -> Result<Length, ReadError> {
        let [first] = self.array()?;
        Ok(match first {
            0..0x40 => Length::Plain(first.into()),
            0x40..0x80 => {
                let [low] = self.array()?;
                Length::Plain(u64::from(first & 0x3F) << 8 | u64::from(low))
            }
            0x80 => Length::Plain(u32::from_be_bytes(self.array()?).into()),
            0x81 => Length::Plain(u64::from_be_bytes(self.array()?)),
            0x82..0xC0 => return Err(self.input.damaged("invalid length")),
            0xC0.. => Length::Special(first & 0x3F),
        })
    }

    pub(super) fn count(&mut self) -> Result<u64, ReadError> {
        match self.length()? {
            Length::Plain(count) => Ok(count),
            Length::Special(_) => Err(self.input.damaged("expected a number, found a string")),
        }
    }

    pub(super) fn string(&mut self) -> Result<(), ReadError> {
        let length = match self.length()? {
            Length::Plain(length) => length,
            Length::Special(0) => 1,
            Length::Special(1) => 2,
            Length::Special(2) => 4,
            Length::Special(3) => {
                let packed = self.count()?;
                self.count()?;
                packed
            }
            Length::Special(_) => return Err(self.input.damaged("unknown string encoding")),
        };
        self.skip(length)
    }

    /// Reads a score stored as length-prefixed text. The lengths 253 to 255 stand for NaN and the
    /// infinities.
    fn score(&mut self) -> Result<(), ReadError> {
        let [length] = self.array()?;
        if length < 253 { self.skip(length.into()) } else { Ok(()) }
    }
}

/// Decodes the name of a module type from its id: nine 6-bit characters above a 10-bit version.
pub(super) fn module_name(id: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let letter = |at: u32| char::from(LETTERS[(id >> (10 + 6 * at)) as usize & 63]);
    (0..9).rev().map(letter).collect()
}
