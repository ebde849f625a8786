//! Finds the end of a value in an RDB file. The format does not store the length of a value, so
//! each type is walked part by part. The content is not validated, because RESTORE does that.
//! Module values other than JSON are unsupported, but are walked too in order to reach the data
//! after them.
//! Encodings that RESTORE does not support are converted along the way (`convert.rs`), and a
//! large value is cut into parts (`split.rs`).

use std::io::Read;

use steadfast_core::base::compression::LENGTHS;
use steadfast_core::rdb::is_json_module_type;

use super::input::{InputReader, ReadError};
use super::split::Splitter;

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
    /// Takes the kept bytes whenever they make a part.
    pub(super) splitter: Option<Splitter<'a>>,
}

impl<'a, R> ValueWalker<'a, R> {
    /// Creates a walker that does not split the value.
    pub(super) const fn new(input: &'a mut InputReader<R>, kept: Option<Vec<u8>>) -> Self {
        Self { input, kept, splitter: None }
    }
}

impl<'a, R: Read> ValueWalker<'a, R> {
    fn splitting(&mut self) -> Option<(&mut Splitter<'a>, &mut Vec<u8>)> {
        self.splitter.as_mut().zip(self.kept.as_mut())
    }

    /// Reads to the end of a value whose type byte was already consumed. Returns `None` if Redis
    /// 7.4 does not write this type.
    pub(super) fn value(&mut self, kind: u8) -> Result<Option<RdbValueKind>, ReadError> {
        match kind {
            0 => self.string_value()?,
            // A collection stored as a string: zipmap, ziplist, intset or listpack.
            9..=13 | 16 | 17 | 20 => self.string()?,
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
        let level = self.splitting().map_or(0, |(splitter, kept)| splitter.begin_sequence(kept));
        let count = self.count()?;
        for left in (1..=count).rev() {
            if let Some((splitter, kept)) = self.splitting() {
                splitter.set_elements_left(level, left, kept);
                splitter.begin_element(left < count, kept)?;
            }
            read_element(self)?;
        }
        if let Some((splitter, kept)) = self.splitting() {
            splitter.set_elements_left(level, 0, kept);
        }
        Ok(())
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
            if kind != 27 {
                return walker.each(|walker| walker.consumer(kind));
            }
            // The conversion may change the number of consumers, so they must be in one part.
            let (splitter, consumers_at) = (walker.splitter.take(), walker.kept_bytes());
            let consumers = walker.count()?;
            let count_range = consumers_at..walker.kept_bytes();
            (0..consumers).try_for_each(|_| walker.consumer(kind))?;
            walker.splitter = splitter;
            walker.released_entries(consumers, count_range)
        })
    }

    fn consumer(&mut self, kind: u8) -> Result<(), ReadError> {
        self.string()?;
        self.skip(if kind >= 21 { 16 } else { 8 })?;
        self.each(|walker| walker.skip(16))
    }

    pub(super) fn kept_bytes(&self) -> usize {
        self.kept.as_ref().map_or(0, Vec::len)
    }

    /// Returns a walker over the same input that keeps no bytes.
    pub(super) fn skipping(&mut self) -> ValueWalker<'_, R> {
        ValueWalker::new(self.input, None)
    }

    /// Reads a string and returns its content, without keeping its bytes.
    pub(super) fn text(&mut self) -> Result<Vec<u8>, ReadError> {
        if self.input.peek()?.is_some_and(|first| first < 0xC0) {
            let length = self.skipping().count()?;
            return self.input.bytes(length);
        }
        let mut walker = ValueWalker::new(self.input, Some(Vec::new()));
        walker.string()?;
        let packed = walker.kept.expect("only a module value stops keeping bytes");
        let unpacked = steadfast_core::rdb::decode_string(&packed);
        unpacked.ok_or_else(|| self.input.damaged("a string cannot be decompressed"))
    }

    pub(super) fn counts(&mut self, count: u8) -> Result<(), ReadError> {
        (0..count).try_for_each(|_| self.count().map(drop))
    }

    pub(super) fn skip(&mut self, length: u64) -> Result<(), ReadError> {
        let Self { input, kept, .. } = self;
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

    /// Reads what precedes the bytes of a string. Returns their number, and the length of the
    /// string if they are compressed.
    fn string_header(&mut self) -> Result<(u64, Option<u64>), ReadError> {
        Ok(match self.length()? {
            Length::Plain(length) => (length, None),
            Length::Special(width @ 0..=2) => (1 << width, None),
            Length::Special(3) => {
                let (stored, length) = (self.count()?, self.count()?);
                self.splitter.iter_mut().for_each(|it| it.add_compressed(length));
                (stored, Some(length))
            }
            Length::Special(_) => return Err(self.input.damaged("unknown string encoding")),
        })
    }

    pub(super) fn string(&mut self) -> Result<(), ReadError> {
        let (stored, _) = self.string_header()?;
        self.skip(stored)
    }

    fn string_value(&mut self) -> Result<(), ReadError> {
        let (stored, length) = self.string_header()?;
        match &mut self.splitter {
            // A string can be compressed only as a whole.
            Some(splitter) if length.unwrap_or(stored) > *LENGTHS.end() as u64 => {
                self.kept = Some(splitter.split_string(self.input, stored, length)?);
                Ok(())
            }
            _ => self.skip(stored),
        }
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
