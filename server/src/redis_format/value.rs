//! Where a value of an RDB file ends. Files do not say how long one is, so each type is followed through its parts; what they hold is not
//! looked at, for that is what RESTORE does. Values of modules are followed as well: there are none here, but something stands behind them.
//! Encodings that RESTORE does not know are converted on the way (`convert.rs`).

use std::io::Read;

use super::input::{Input, ReadError};

/// What a value is, for those that are not taken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// One that RESTORE takes.
    Known,
    /// A value of a module, by the name of its type.
    Module(String),
    /// An array of Redis 8.8.
    Array,
}

/// A length, or what stands in its place.
enum Length {
    Plain(u64),
    /// A string in another form.
    Special(u8),
}

/// Follows a value, and keeps its bytes if they are wanted.
pub(super) struct Walk<'a, R> {
    pub(super) input: &'a mut Input<R>,
    pub(super) kept: Option<Vec<u8>>,
}

impl<R: Read> Walk<'_, R> {
    /// Goes to the end of a value of this type, whose number has been taken. `None` if Redis 7.4 writes no such type.
    pub(super) fn value(&mut self, kind: u8) -> Result<Option<Kind>, ReadError> {
        match kind {
            // A string; or a collection in one: zipmap, ziplist, intset, listpack.
            0 | 9..=13 | 16 | 17 | 20 => self.string()?,
            // Lists, sets, lists of ziplists.
            1 | 2 | 14 => self.strings(1)?,
            4 => self.strings(2)?,
            3 => self.each(|walk| {
                walk.string()?;
                walk.score()
            })?,
            5 => self.each(|walk| {
                walk.string()?;
                walk.skip(8)
            })?,
            18 => self.each(|walk| {
                walk.count()?;
                walk.string()
            })?,
            24 => {
                self.skip(8)?;
                self.each(|walk| {
                    walk.count()?;
                    walk.string()?;
                    walk.string()
                })?;
            }
            25 => {
                self.skip(8)?;
                self.string()?;
            }
            7 => return self.module().map(Kind::Module).map(Some),
            15 | 19 | 21 => self.stream(kind)?,
            _ => return Ok(None),
        }
        Ok(Some(Kind::Known))
    }

    pub(super) fn each(
        &mut self,
        mut one: impl FnMut(&mut Self) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        let count = self.count()?;
        (0..count).try_for_each(|_| one(self))
    }

    /// A count, and so many times as many strings.
    fn strings(&mut self, times: u8) -> Result<(), ReadError> {
        self.each(|walk| (0..times).try_for_each(|_| walk.string()))
    }

    /// What a module has written says of each part what it is.
    fn module(&mut self) -> Result<String, ReadError> {
        self.kept = None;
        let name = module_name(self.count()?);
        self.module_parts()?;
        Ok(name)
    }

    pub(super) fn module_parts(&mut self) -> Result<(), ReadError> {
        loop {
            match self.count()? {
                0 => return Ok(()),
                1 | 2 => drop(self.count()?),
                3 => self.skip(4)?,
                4 => self.skip(8)?,
                5 => self.string()?,
                _ => return Err(self.input.damaged("a part of a module's value that is none")),
            }
        }
    }

    /// Entries by the listpack, numbers that are later than them, groups with what they have not confirmed, and their consumers.
    pub(super) fn stream(&mut self, kind: u8) -> Result<(), ReadError> {
        self.strings(2)?;
        // Length and last id; then the first id, the last one that was deleted, and how many there ever were.
        self.counts(if kind == 15 { 3 } else { 8 })?;
        self.each(|walk| {
            walk.string()?;
            walk.counts(if kind == 15 { 2 } else { 3 })?;
            walk.each(|walk| {
                walk.skip(16 + 8)?;
                walk.count().map(drop)
            })?;
            let consumers_at = walk.kept_bytes();
            let consumers = walk.count()?;
            let count_range = consumers_at..walk.kept_bytes();
            for _ in 0..consumers {
                walk.string()?;
                walk.skip(if kind >= 21 { 16 } else { 8 })?;
                walk.each(|walk| walk.skip(16))?;
            }
            if kind == 27 { walk.released_entries(consumers, count_range) } else { Ok(()) }
        })
    }

    pub(super) fn kept_bytes(&self) -> usize {
        self.kept.as_ref().map_or(0, Vec::len)
    }

    /// A walk over the same input that keeps nothing.
    pub(super) fn skipping(&mut self) -> Walk<'_, R> {
        Walk { input: &mut *self.input, kept: None }
    }

    /// Reads a string and returns its content, without keeping its bytes.
    pub(super) fn text(&mut self) -> Result<Vec<u8>, ReadError> {
        let mut walk = Walk { input: &mut *self.input, kept: Some(Vec::new()) };
        walk.string()?;
        let packed = walk.kept.expect("only a module value stops keeping bytes");
        let unpacked = steadfast_core::rdb::unpack(&packed);
        unpacked.ok_or_else(|| self.input.damaged("a string that can't be unpacked"))
    }

    pub(super) fn counts(&mut self, how_many: u8) -> Result<(), ReadError> {
        (0..how_many).try_for_each(|_| self.count().map(drop))
    }

    pub(super) fn skip(&mut self, length: u64) -> Result<(), ReadError> {
        let Self { input, kept } = self;
        input.take(length, &mut |piece| {
            if let Some(kept) = kept {
                kept.extend_from_slice(piece);
            }
        })
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        let array = self.input.array()?;
        if let Some(kept) = &mut self.kept {
            kept.extend_from_slice(&array);
        }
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
            0x82..0xC0 => return Err(self.input.damaged("a length that is none")),
            0xC0.. => Length::Special(first & 0x3F),
        })
    }

    pub(super) fn count(&mut self) -> Result<u64, ReadError> {
        match self.length()? {
            Length::Plain(count) => Ok(count),
            Length::Special(_) => Err(self.input.damaged("a string where a number is expected")),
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
            Length::Special(_) => return Err(self.input.damaged("a string of unknown form")),
        };
        self.skip(length)
    }

    /// A score as text, with its length in front; three lengths stand for what is no number.
    fn score(&mut self) -> Result<(), ReadError> {
        let [length] = self.array()?;
        if length < 253 { self.skip(length.into()) } else { Ok(()) }
    }
}

/// The name of a module's type: nine letters of six bits each, above ten bits of a version.
pub(super) fn module_name(id: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let letter = |at: u32| char::from(LETTERS[(id >> (10 + 6 * at)) as usize & 63]);
    (0..9).rev().map(letter).collect()
}
