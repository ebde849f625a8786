//! The values that searches return, sort by and compute with.

use alloc::borrow::Cow;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::base::budget::ALLOCATION_BYTES;
use crate::base::cost::VISIT;
use crate::base::error::Result;
use crate::base::meter::Meter;
use crate::base::number::{parse_double, print_digits};
use crate::types::geo::Point;

/// The work of [`print_number`].
pub(crate) const PRINT_WORK: usize = 12 * VISIT;
const SCALAR_BYTES: usize = 24;

/// The value of a property. A clone shares its contents.
///
/// Its order is total: null, numbers, texts, lists and then missing values.
#[derive(Clone, Debug, Default)]
pub(crate) enum Scalar {
    Null,
    /// Use [`Self::number`] to create one.
    Number(f64),
    Text(Rc<[u8]>),
    List(Rc<[Self]>),
    /// A value to compute with, and another one to return, such as all matches of a JSON path.
    ReturnedAs(Rc<[Self; 2]>),
    #[default]
    Missing,
}

impl Scalar {
    /// Removes the sign of zero and the bits of NaN, which differ between CPUs.
    pub(crate) fn number(number: f64) -> Self {
        Self::Number(if number.is_nan() { f64::NAN.abs() } else { number + 0.0 })
    }

    pub(crate) fn truth(value: bool) -> Self {
        Self::Number(u8::from(value).into())
    }

    /// Reserves memory for a copy of a text, and makes it.
    pub(crate) fn text(text: &[u8], meter: &Meter<'_>) -> Result<Self> {
        meter.allocate(ALLOCATION_BYTES + text.len()).map(|()| Self::Text(text.into()))
    }

    /// Returns the value to compute with.
    pub(crate) fn plain(&self) -> &Self {
        if let Self::ReturnedAs(pair) = self { &pair[0] } else { self }
    }

    pub(crate) fn is_missing(&self) -> bool {
        matches!(self.plain(), Self::Missing)
    }

    pub(crate) fn as_text(&self) -> Option<&[u8]> {
        if let Self::Text(text) = self.plain() { Some(text) } else { None }
    }

    /// Returns the elements of a list, or else the value itself.
    pub(crate) fn elements(&self) -> &[Self] {
        if let Self::List(elements) = self { elements } else { core::slice::from_ref(self) }
    }

    pub(crate) fn to_number(&self) -> Option<f64> {
        match self.plain() {
            Self::Number(number) => Some(*number),
            other => parse_double(other.as_text()?),
        }
    }

    /// Returns a text or a printed number. Any other value gives an empty text.
    pub(crate) fn to_text(&self) -> Cow<'_, [u8]> {
        match self.plain() {
            Self::Number(number) => print_number(*number).into_bytes().into(),
            other => other.as_text().unwrap_or_default().into(),
        }
    }

    pub(crate) fn is_true(&self) -> bool {
        match self.plain() {
            Self::Number(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(elements) => !elements.is_empty(),
            _ => false,
        }
    }

    /// Returns the estimated memory in bytes, as if nothing were shared.
    pub(crate) fn used_bytes(&self) -> usize {
        SCALAR_BYTES
            + match self {
                Self::Text(text) => ALLOCATION_BYTES + text.len(),
                Self::List(elements) => Self::total_bytes(elements),
                Self::ReturnedAs(pair) => Self::total_bytes(&**pair),
                Self::Null | Self::Number(_) | Self::Missing => 0,
            }
    }

    /// Returns the estimated memory of an allocation that holds `values`, in bytes.
    pub(crate) fn total_bytes(values: &[Self]) -> usize {
        ALLOCATION_BYTES + values.iter().map(Self::used_bytes).sum::<usize>()
    }

    /// Returns the value as a client gets it, with its numbers as texts.
    pub(crate) fn printed(&self, meter: &Meter<'_>) -> Result<Self> {
        match self {
            Self::Number(_) => {
                meter.spend(PRINT_WORK).and_then(|()| Self::text(&self.to_text(), meter))
            }
            Self::List(elements) => {
                meter.allocate(2 * SCALAR_BYTES * elements.len())?;
                elements.iter().map(|it| it.printed(meter)).collect::<Result<_>>().map(Self::List)
            }
            Self::ReturnedAs(pair) => pair[1].printed(meter),
            Self::Null | Self::Text(_) | Self::Missing => Ok(self.clone()),
        }
    }
}

impl Ord for Scalar {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |value: &Self| match value {
            Self::Null => 0,
            Self::Number(_) => 1,
            Self::Text(_) => 2,
            Self::List(_) => 3,
            Self::ReturnedAs(_) | Self::Missing => 4,
        };
        match (self.plain(), other.plain()) {
            (Self::Number(one), Self::Number(other)) => one.total_cmp(other),
            (Self::Text(one), Self::Text(other)) => one.cmp(other),
            (Self::List(one), Self::List(other)) => one.cmp(other),
            (one, other) => rank(one).cmp(&rank(other)),
        }
    }
}

impl PartialOrd for Scalar {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Scalar {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Scalar {}

/// Maps a double to an integer with the same order. Both zeros are equal.
pub(crate) fn sortable_bits(number: f64) -> u64 {
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// The inverse of [`sortable_bits`].
pub(crate) const fn from_sortable_bits(bits: u64) -> f64 {
    f64::from_bits(if bits >> 63 == 1 { bits ^ 1 << 63 } else { !bits })
}

/// Parses `longitude,latitude`.
pub(super) fn parse_point(text: &[u8]) -> Option<Point> {
    let parts = text.split(|byte| matches!(byte, b',' | b' ')).filter(|it| !it.is_empty());
    let numbers: Vec<_> = parts.take(3).map(parse_double).collect();
    let [longitude, latitude] = numbers[..] else { return None };
    Point::new(longitude?, latitude?)
}

/// Prints a number as RediSearch does: an integer exactly, and any other number with 12 digits.
pub(crate) fn print_number(number: f64) -> String {
    if libm::modf(number).0 == 0.0 && number.abs() < i64::MAX as f64 {
        return format!("{}", number as i64);
    }
    print_digits(number, 12)
}
