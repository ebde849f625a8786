//! The values by which results are sorted, and with which FT.AGGREGATE computes.

use alloc::borrow::Cow;
use core::cmp::Ordering;

use crate::base::number::parse_double;

/// A number, a text or nothing.
#[derive(Clone, Debug)]
pub(crate) enum Scalar<'a> {
    /// Never NaN, whose bits differ between CPUs.
    Number(f64),
    Text(Cow<'a, [u8]>),
    Missing,
}

impl Scalar<'_> {
    /// Returns `Missing` for NaN.
    pub(crate) fn number(number: f64) -> Self {
        if number.is_nan() { Self::Missing } else { Self::Number(number + 0.0) }
    }

    /// Orders numbers before texts. Missing values come last in both directions.
    pub(crate) fn compare(&self, other: &Self, is_descending: bool) -> Ordering {
        let order = match (self, other) {
            (Self::Missing, Self::Missing) => return Ordering::Equal,
            (Self::Missing, _) => return Ordering::Greater,
            (_, Self::Missing) => return Ordering::Less,
            (Self::Number(one), Self::Number(other)) => one.total_cmp(other),
            (Self::Text(one), Self::Text(other)) => one.cmp(other),
            (Self::Number(_), Self::Text(_)) => Ordering::Less,
            (Self::Text(_), Self::Number(_)) => Ordering::Greater,
        };
        if is_descending { order.reverse() } else { order }
    }

    /// Returns NaN for a value that is not a number.
    pub(crate) fn to_number(&self) -> f64 {
        match self {
            Self::Number(number) => *number,
            Self::Text(text) => parse_double(text).unwrap_or(f64::NAN),
            Self::Missing => f64::NAN,
        }
    }

    pub(crate) fn is_true(&self) -> bool {
        match self {
            Self::Number(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::Missing => false,
        }
    }
}
