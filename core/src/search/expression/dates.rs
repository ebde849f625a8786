//! Converts between Unix times in seconds and dates in UTC.

use alloc::string::String;

use chrono::format::{Item, Parsed, StrftimeItems, parse_and_remainder};
use chrono::{DateTime, Datelike, Days, NaiveDate, Utc};

pub(super) fn date_of(seconds: f64) -> Option<DateTime<Utc>> {
    DateTime::from_timestamp(seconds as i64, 0).filter(|_| !seconds.is_nan())
}

/// Returns whether all directives of a format are known.
pub(super) fn is_valid(format: &str) -> bool {
    StrftimeItems::new(format).all(|item| item != Item::Error)
}

/// Like `strftime` in C.
pub(super) fn print(seconds: f64, format: &str) -> Option<String> {
    let mut text = String::new();
    date_of(seconds)?.format(format).write_to(&mut text).ok()?;
    Some(text).filter(|text| !text.is_empty())
}

/// Like `strptime` in C on a zeroed date, which is the day before 1 January 1900.
pub(super) fn parse(text: &str, format: &str) -> Option<i64> {
    let mut parsed = Parsed::new();
    parse_and_remainder(&mut parsed, text, StrftimeItems::new(format)).ok()?;
    let date = parsed.to_naive_date().ok().or_else(|| {
        let short_year = parsed.year_mod_100().map(|it| it + if it < 69 { 2000 } else { 1900 });
        let year = parsed.year().or(short_year).unwrap_or(1900);
        let first = NaiveDate::from_ymd_opt(year, parsed.month().unwrap_or(1), 1)?;
        first.pred_opt()?.checked_add_days(Days::new(parsed.day().unwrap_or(0).into()))
    })?;
    let parts = [parsed.hour_div_12(), parsed.hour_mod_12(), parsed.minute(), parsed.second()];
    let [half, hour, minute, second] = parts.map(|part| i64::from(part.unwrap_or(0)));
    let midnight = date.and_hms_opt(0, 0, 0)?.and_utc().timestamp();
    Some(parsed.timestamp().unwrap_or(midnight + ((12 * half + hour) * 60 + minute) * 60 + second))
}

pub(super) fn start_of_month(date: DateTime<Utc>) -> i64 {
    (date.timestamp() / 86_400 - i64::from(date.day0())) * 86_400
}
