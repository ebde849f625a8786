//! The functions of expressions. Texts are sequences of bytes, as in RediSearch.

use alloc::format;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use chrono::{DateTime, Datelike, Utc};
use memchr::memmem::Finder;

use super::{dates, to_number};
use crate::base::cost::{SEARCH, VISIT};
use crate::base::cursor::excerpt;
use crate::base::error::{ReplyError, Result};
use crate::base::meter::Meter;
use crate::search::scalar::{PRINT_WORK, Scalar, parse_point};
use crate::types::geo::Point;

const SPLIT_PARTS_MAX: usize = 1024;
const MATCHED_TERMS_MAX: usize = 100;

/// The name of a function, its number of arguments, and its implementation.
#[derive(Debug)]
pub(super) struct Function(&'static str, RangeInclusive<usize>, fn(&Call<'_>) -> Result<Scalar>);

static FUNCTIONS: [Function; 32] = [
    Function("abs", 1..=1, |call| call.math(f64::abs)),
    Function("ceil", 1..=1, |call| call.math(libm::ceil)),
    Function("exp", 1..=1, |call| call.math(libm::exp)),
    Function("floor", 1..=1, |call| call.math(libm::floor)),
    Function("log", 1..=1, |call| call.math(libm::log)),
    Function("log2", 1..=1, |call| call.math(libm::log2)),
    Function("sqrt", 1..=1, |call| call.math(libm::sqrt)),
    Function("lower", 1..=1, |call| call.map_text(<[u8]>::to_ascii_lowercase)),
    Function("upper", 1..=1, |call| call.map_text(<[u8]>::to_ascii_uppercase)),
    Function("strlen", 1..=1, |call| Ok(Scalar::number(call.text(0)?.len() as f64))),
    Function("startswith", 2..=2, |call| {
        Ok(Scalar::truth(call.text(0)?.starts_with(call.text(1)?)))
    }),
    Function("contains", 2..=2, contains),
    Function("substr", 3..=3, substring),
    Function("format", 1..=u16::MAX as usize, format_text),
    Function("split", 1..=3, split),
    Function("to_number", 1..=1, |call| to_number(&call.arguments[0]).map(Scalar::number)),
    Function("to_str", 1..=1, |call| Scalar::text(&call.arguments[0].to_text(), call.meter)),
    // The evaluator tests a property itself, and passes only the chosen argument of `case`.
    Function("exists", 1..=1, |_| Ok(Scalar::truth(true))),
    Function("case", 3..=3, |call| Ok(call.arguments[0].clone())),
    Function("matched_terms", 0..=1, matched_terms),
    Function("geodistance", 2..=4, geo_distance),
    Function("timefmt", 1..=2, print_time),
    Function("parsetime", 2..=2, parse_time),
    Function("minute", 1..=1, |call| call.date(|it| it.timestamp() / 60 * 60)),
    Function("hour", 1..=1, |call| call.date(|it| it.timestamp() / 3600 * 3600)),
    Function("day", 1..=1, |call| call.date(|it| it.timestamp() / 86_400 * 86_400)),
    Function("month", 1..=1, |call| call.date(dates::start_of_month)),
    Function("year", 1..=1, |call| call.date(|it| it.year().into())),
    Function("monthofyear", 1..=1, |call| call.date(|it| it.month0().into())),
    Function("dayofmonth", 1..=1, |call| call.date(|it| it.day().into())),
    Function("dayofweek", 1..=1, |call| call.date(|it| it.weekday().num_days_from_sunday().into())),
    Function("dayofyear", 1..=1, |call| call.date(|it| it.ordinal0().into())),
];

impl Function {
    pub(super) fn named(name: &[u8]) -> Result<&'static Self> {
        let found = FUNCTIONS.iter().find(|it| name.eq_ignore_ascii_case(it.name().as_bytes()));
        found.ok_or_else(|| ReplyError::new(format!("Unknown function name '{}'", excerpt(name))))
    }

    pub(super) const fn name(&self) -> &'static str {
        self.0
    }

    pub(super) fn check_arity(&self, count: usize) -> Result<()> {
        let expected = match (self.1.start(), self.1.end()) {
            _ if self.1.contains(&count) => return Ok(()),
            (least, most) if least == most => format!("{least}"),
            (least, most) => format!("between {least} and {most}"),
        };
        Err(ReplyError::new(format!(
            "ERR Function '{}' expects {expected} arguments, but got {count}",
            self.name()
        )))
    }

    /// The caller has counted the work of a few passes over each argument.
    pub(super) fn call(&self, arguments: &[Scalar], meter: &Meter<'_>) -> Result<Scalar> {
        meter.spend(SEARCH)?;
        self.2(&Call { name: self.name(), arguments, meter })
    }
}

struct Call<'c> {
    name: &'static str,
    arguments: &'c [Scalar],
    meter: &'c Meter<'c>,
}

impl Call<'_> {
    fn invalid(&self, position: usize, expected: &str) -> ReplyError {
        let (name, number) = (self.name, position + 1);
        ReplyError::new(format!(
            "ERR Invalid type or value for argument {number} of '{name}': expected {expected}"
        ))
    }

    fn text(&self, position: usize) -> Result<&[u8]> {
        self.arguments[position].as_text().ok_or_else(|| self.invalid(position, "a string"))
    }

    fn text_or(&self, position: usize, default: &'static [u8]) -> Result<&[u8]> {
        if position < self.arguments.len() { self.text(position) } else { Ok(default) }
    }

    fn date_format(&self) -> Result<&str> {
        let format = self.text_or(1, b"%FT%TZ")?;
        // One directive can stand for a whole date.
        self.meter
            .spend(SEARCH * format.len())
            .and_then(|()| self.meter.allocate(32 * format.len()))?;
        let format = str::from_utf8(format).ok().filter(|it| dates::is_valid(it));
        format.ok_or_else(|| self.invalid(1, "a format of strftime"))
    }

    fn math(&self, function: fn(f64) -> f64) -> Result<Scalar> {
        Ok(Scalar::number(self.arguments[0].to_number().map_or(f64::NAN, function)))
    }

    fn map_text(&self, function: fn(&[u8]) -> Vec<u8>) -> Result<Scalar> {
        let Some(text) = self.arguments[0].as_text() else { return Ok(Scalar::Null) };
        self.meter.allocate(text.len()).and_then(|()| Scalar::text(&function(text), self.meter))
    }

    fn date(&self, part: fn(DateTime<Utc>) -> i64) -> Result<Scalar> {
        let date = self.arguments[0].to_number().filter(|it| *it >= 0.0).and_then(dates::date_of);
        Ok(date.map_or(Scalar::Null, |date| Scalar::number(part(date) as f64)))
    }
}

/// Counts occurrences, including those that overlap.
fn contains(call: &Call<'_>) -> Result<Scalar> {
    let (text, finder) = (call.text(0)?, Finder::new(call.text(1)?));
    let (mut start, mut count) = (0, 0.0);
    while let Some(offset) = text.get(start..).and_then(|rest| finder.find(rest)) {
        call.meter.spend(VISIT + 4 * finder.needle().len())?;
        (start, count) = (start + offset + 1, count + 1.0);
    }
    Ok(Scalar::number(count))
}

/// A negative offset counts from the end, and a negative length leaves that many bytes out.
fn substring(call: &Call<'_>) -> Result<Scalar> {
    let position = |argument: usize, text: &[u8]| {
        let (number, length) = (to_number(&call.arguments[argument])? as i64, text.len() as i64);
        Ok(if number < 0 { length + number } else { number }.clamp(0, length) as usize)
    };
    let text = call.text(0)?;
    let rest = &text[position(1, text)?..];
    position(2, rest).and_then(|end| Scalar::text(&rest[..end], call.meter))
}

fn format_text(call: &Call<'_>) -> Result<Scalar> {
    call.meter.spend(PRINT_WORK * call.arguments.len())?;
    call.meter.allocate(2 * Scalar::total_bytes(call.arguments))?;
    let (mut bytes, mut values, mut out) =
        (call.text(0)?.iter(), call.arguments[1..].iter(), Vec::new());
    let invalid = || call.invalid(0, "only %% and one %s for each further argument");
    while let Some(&byte) = bytes.next() {
        match (byte == b'%').then(|| bytes.next()) {
            None | Some(Some(b'%')) => out.push(byte),
            Some(Some(b's')) => match values.next().ok_or_else(invalid)?.plain() {
                Scalar::Null => out.extend(b"(null)"),
                value => out.extend_from_slice(&value.to_text()),
            },
            Some(_) => return Err(invalid()),
        }
    }
    Scalar::text(&out, call.meter)
}

/// Splits at any byte of the second argument, and trims the bytes of the third.
fn split(call: &Call<'_>) -> Result<Scalar> {
    let (text, separators, trimmed) =
        (call.text(0)?, call.text_or(1, b",")?, call.text_or(2, b" ")?);
    call.meter.spend(text.len() * (16 + separators.len() + trimmed.len()))?;
    let parts = text.split(|byte| separators.contains(byte)).filter_map(|part| {
        let is_kept = |byte| !trimmed.contains(byte);
        part.get(part.iter().position(is_kept)?..=part.iter().rposition(is_kept)?)
    });
    let copy = |part| call.meter.allocate(VISIT / 2).and_then(|()| Scalar::text(part, call.meter));
    parts.take(SPLIT_PARTS_MAX).map(copy).collect::<Result<_>>().map(Scalar::List)
}

fn matched_terms(call: &Call<'_>) -> Result<Scalar> {
    let count = call.arguments.get(1).and_then(Scalar::to_number).map(|count| count as usize);
    let count = count.filter(|it| (1..MATCHED_TERMS_MAX).contains(it)).unwrap_or(MATCHED_TERMS_MAX);
    match call.arguments[0].elements() {
        [] => Ok(Scalar::Null),
        all => {
            let words = &all[..count.min(all.len())];
            call.meter.allocate(Scalar::total_bytes(words)).map(|()| Scalar::List(words.into()))
        }
    }
}

/// Each point is a text or two numbers. The result is in meters, with two decimals.
fn geo_distance(call: &Call<'_>) -> Result<Scalar> {
    let point = |values: &[Scalar]| match values {
        [longitude, latitude] => Point::new(longitude.to_number()?, latitude.to_number()?),
        [text] => parse_point(text.as_text()?),
        _ => None,
    };
    let starts_with_pair = call.arguments[0].to_number().is_some();
    let (one, other) = call.arguments.split_at(1 + usize::from(starts_with_pair));
    let meters = point(one).zip(point(other)).map_or(f64::NAN, |(one, other)| one.distance(other));
    Ok(Scalar::number(libm::round(meters * 100.0) / 100.0))
}

fn print_time(call: &Call<'_>) -> Result<Scalar> {
    let format = call.date_format()?;
    let text = call.arguments[0].to_number().and_then(|seconds| dates::print(seconds, format));
    text.map_or(Ok(Scalar::Null), |text| Scalar::text(text.as_bytes(), call.meter))
}

fn parse_time(call: &Call<'_>) -> Result<Scalar> {
    let (text, format) = (str::from_utf8(call.text(0)?), call.date_format()?);
    let seconds = text.ok().and_then(|text| dates::parse(text, format));
    Ok(seconds.map_or(Scalar::Null, |seconds| Scalar::number(seconds as f64)))
}
