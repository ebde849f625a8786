//! `cjson.encode`: converts a Lua value to JSON.

use crate::arguments::{Result, bad_argument, error, return_one};
use crate::context::{InvalidNumbers, JsonSettings};
use crate::meter::{MeteredBuffer, VALUE_INSTRUCTIONS};
use crate::numbers::{is_equal, print_general};
use crate::vm::{Arguments, Error, Results, Table, Value};

/// A hard limit on nesting depth, regardless of `encode_max_depth`. The limit is needed because the
/// encoder is recursive.
const DEPTH_MAX: i32 = 1000;

pub(super) fn encode<'a>(arguments: Arguments<'a>, settings: &JsonSettings) -> Result<Results<'a>> {
    let (Some(value), 1) = (arguments.get(1), arguments.count()) else {
        return Err(bad_argument(1, "expected 1 argument"));
    };
    let mut encoder = JsonEncoder { settings, out: MeteredBuffer::new(arguments.lua.meter()) };
    encoder.value(value, 0)?;
    return_one(arguments.lua.string(encoder.out.bytes()))
}

struct JsonEncoder<'a, 's> {
    settings: &'s JsonSettings,
    out: MeteredBuffer<'a>,
}

#[cold]
fn cannot_serialize(value: Value<'_>, reason: &str) -> Error {
    error(format!("Cannot serialise {}: {reason}", value.type_name()))
}

impl JsonEncoder<'_, '_> {
    fn value(&mut self, value: Value<'_>, depth: i32) -> Result<()> {
        self.out.meter().charge(VALUE_INSTRUCTIONS);
        match value {
            Value::String(text) => self.string(text.bytes()),
            Value::Boolean(flag) => self.out.extend(if flag { b"true" } else { b"false" }),
            Value::Nil | Value::Null => self.out.extend(b"null"),
            Value::Number(number) => self.number(number)?,
            Value::Table(table) => self.table(table, depth + 1)?,
            Value::Function(_) | Value::Coroutine(_) => {
                return Err(cannot_serialize(value, "type not supported"));
            }
        }
        Ok(())
    }

    fn number(&mut self, number: f64) -> Result<()> {
        match self.settings.encode_invalid {
            InvalidNumbers::Rejected if !number.is_finite() => {
                return Err(cannot_serialize(Value::Number(number), "must not be NaN or Inf"));
            }
            InvalidNumbers::Null if !number.is_finite() => self.out.extend(b"null"),
            _ => {
                let precision = self.settings.precision as usize;
                self.out.extend(&print_general(number, precision, self.out.meter()));
            }
        }
        Ok(())
    }

    fn string(&mut self, mut text: &[u8]) {
        let needs_escape = |byte: &u8| matches!(byte, ..0x20 | b'"' | b'\\' | b'/' | 0x7F);
        self.out.meter().charge(text.len() as u64 / 4);
        self.out.push(b'"');
        while let Some(position) = text.iter().position(needs_escape) {
            self.out.extend(&text[..position]);
            self.escape(text[position]);
            text = &text[position + 1..];
        }
        self.out.extend(text);
        self.out.push(b'"');
    }

    fn escape(&mut self, byte: u8) {
        self.out.meter().charge(2);
        let letter = match byte {
            b'"' | b'\\' | b'/' => byte,
            8 => b'b',
            b'\t' => b't',
            b'\n' => b'n',
            12 => b'f',
            b'\r' => b'r',
            _ => {
                let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
                let escape = [b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte & 15)];
                return self.out.extend(&escape);
            }
        };
        self.out.extend(&[b'\\', letter]);
    }

    fn table(&mut self, table: Table<'_>, depth: i32) -> Result<()> {
        if depth > self.settings.encode_depth_max.min(DEPTH_MAX) {
            return Err(error(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        match self.array_length(table)? {
            Some(length) => self.array(table, length, depth),
            None => self.object(table, depth),
        }
    }

    /// Returns the highest index if the table should be encoded as an array, meaning that all its
    /// keys are positive integers and it is not too sparse.
    fn array_length(&self, table: Table<'_>) -> Result<Option<usize>> {
        let (mut max, mut items) = (0_i32, 0_i32);
        for (key, _) in table.entries() {
            let Value::Number(index @ 1.0..) = key else { return Ok(None) };
            if !is_equal(index.floor(), index) {
                return Ok(None);
            }
            if index > f64::from(max) {
                // Redis converts the index to a C `int`.
                max = if index > f64::from(i32::MAX) { i32::MIN } else { index as i32 };
            }
            items += 1;
        }
        let JsonSettings { sparse_ratio, sparse_safe, sparse_to_object, .. } = *self.settings;
        if sparse_ratio > 0 && max > items.wrapping_mul(sparse_ratio) && max > sparse_safe {
            if !sparse_to_object {
                return Err(error("Cannot serialise table: excessively sparse array"));
            }
            return Ok(None);
        }
        Ok((max > 0).then_some(max as usize))
    }

    fn array(&mut self, table: Table<'_>, length: usize, depth: i32) -> Result<()> {
        self.out.push(b'[');
        for index in 1..=length {
            if index > 1 {
                self.out.push(b',');
            }
            self.value(table.at(index), depth)?;
        }
        self.out.push(b']');
        Ok(())
    }

    fn object(&mut self, table: Table<'_>, depth: i32) -> Result<()> {
        self.out.push(b'{');
        for (index, (key, value)) in table.entries().enumerate() {
            if index > 0 {
                self.out.push(b',');
            }
            match key {
                Value::String(text) => self.string(text.bytes()),
                Value::Number(number) => {
                    self.out.push(b'"');
                    self.number(number)?;
                    self.out.push(b'"');
                }
                _ => return Err(cannot_serialize(key, "table key must be a number or string")),
            }
            self.out.push(b':');
            self.value(value, depth)?;
        }
        self.out.push(b'}');
        Ok(())
    }
}
