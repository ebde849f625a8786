//! The ways to name a past state, and their resolution to a position in the log.

use std::fmt;
use std::str::FromStr;

use chrono::{DateTime, SecondsFormat};

use super::{History, HistoryError, ReplaySource as _, Step};

/// A past state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Point {
    /// The state after the last committed entry.
    Latest,
    /// The state after the entry with this index.
    Index(u64),
    /// The state at this Unix time in milliseconds.
    Time(u64),
    /// The state before the last request in which FLUSHALL or FLUSHDB removed a key. If an entry
    /// flushes a database several times, the first time counts.
    BeforeFlush,
    /// The state before the flush in the entry with this index.
    BeforeFlushAt(u64),
}

const LATEST: &str = "latest";
const BEFORE_FLUSH: &str = "before-flush";

/// Formats Unix time in milliseconds as an RFC 3339 time in UTC, which [`Point`] parses.
pub fn format_time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.map_or_else(
        || format!("Unix time {unix_ms} ms"),
        |time| time.to_rfc3339_opts(SecondsFormat::Millis, true),
    )
}

impl FromStr for Point {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let time = || DateTime::parse_from_rfc3339(text).ok()?.timestamp_millis().try_into().ok();
        let point = match text.parse() {
            _ if text == LATEST => Some(Self::Latest),
            _ if text == BEFORE_FLUSH => Some(Self::BeforeFlush),
            Ok(index) => Some(Self::Index(index)),
            Err(_) => match text.split_once(':') {
                Some((BEFORE_FLUSH, index)) => index.parse().ok().map(Self::BeforeFlushAt),
                _ => time().map(Self::Time),
            },
        };
        point.ok_or(
            "expected a time ago such as 10m, a time with its zone such as 2030-01-31T09:30:00Z, \
             the index of an entry, `before-flush` or `latest`. `steadfast history list` shows the \
             points that are available",
        )
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str(LATEST),
            Self::Index(index) => write!(f, "entry {index}"),
            Self::Time(unix_ms) => f.write_str(&format_time(*unix_ms)),
            Self::BeforeFlush => f.write_str(BEFORE_FLUSH),
            Self::BeforeFlushAt(index) => write!(f, "{BEFORE_FLUSH}:{index}"),
        }
    }
}

/// A position in the log. A flush can share its entry with writes that were applied before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    /// The index of the last entry that is applied completely.
    pub index: u64,
    /// For the state before a flush, the number of requests that precede it in the next entry.
    pub requests: Option<u64>,
}

impl Position {
    /// Returns the value of `--to` that names this position.
    pub fn argument(self) -> String {
        match self.requests {
            None => self.index.to_string(),
            Some(_) => Point::BeforeFlushAt(self.index + 1).to_string(),
        }
    }
}

impl History<'_> {
    /// Returns the index of the last entry that the state at `point` includes completely. With
    /// `db`, only the flushes of that database count.
    ///
    /// # Errors
    /// Fails with the available ranges if the history does not have that state.
    pub fn resolve(&self, point: Point, db: Option<usize>) -> Result<u64, HistoryError> {
        match point {
            Point::Latest => {
                let last = self.ranges.last().map(|range| range.last);
                let last = last.filter(|last| self.log_end.is_some_and(|end| end <= *last));
                last.ok_or_else(|| HistoryError::LatestLost(self.ranges.clone()))
            }
            Point::Index(index) => self.range_of(index).map(|_| index),
            Point::Time(unix_ms) => self.index_at(unix_ms),
            Point::BeforeFlush | Point::BeforeFlushAt(_) => {
                Ok(self.state_at(point, db)?.position.index)
            }
        }
    }

    fn index_at(&self, unix_ms: u64) -> Result<u64, HistoryError> {
        let is_newest = |last| self.ranges.last().is_some_and(|newest| newest.last == last);
        let range = self.ranges.iter().rfind(|range| {
            let end_ms = if is_newest(range.last) {
                range.last_ms.max(self.current_until_ms)
            } else {
                range.last_ms
            };
            (range.first_ms..=end_ms).contains(&unix_ms)
        });
        let range = range.ok_or_else(|| self.unreachable(Point::Time(unix_ms)))?;
        let mut index = range.first;
        for entry in self.entries_after(index) {
            let entry = entry?;
            if index == range.last || entry.wall_ms().is_some_and(|time| time > unix_ms) {
                break;
            }
            index += 1;
            if entry.index != index {
                return Err(HistoryError::Trimmed(index));
            }
            self.context.report(Step::Reading, index - range.first, range.last - range.first)?;
        }
        Ok(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_are_parsed() {
        let noon = Point::Time(1_893_499_200_250);
        for (text, point) in [
            ("latest", Some(Point::Latest)),
            ("before-flush", Some(Point::BeforeFlush)),
            ("before-flush:7", Some(Point::BeforeFlushAt(7))),
            ("before-flush:", None),
            ("42", Some(Point::Index(42))),
            ("2030-01-01T12:00:00.250Z", Some(noon)),
            ("2030-01-01T13:00:00.250+01:00", Some(noon)),
            ("2030-01-01T12:00:00", None),
            ("1960-01-01T12:00:00Z", None),
            ("-1", None),
        ] {
            assert_eq!(text.parse().ok(), point, "{text}");
        }
        assert_eq!(noon.to_string(), "2030-01-01T12:00:00.250Z");
    }
}
