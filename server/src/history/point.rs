//! The ways to name a past state, and their resolution to the index of an entry.

use std::fmt;
use std::str::FromStr;

use chrono::{DateTime, SecondsFormat};
use steadfast_replication::ports::Disk;

use super::{History, HistoryError, NoClients, Progress};

/// A past state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Point {
    /// The state after the entry with this index.
    Index(u64),
    /// The state at this Unix time in milliseconds.
    Time(u64),
    /// The state before the last entry in which FLUSHALL or FLUSHDB removed a key.
    BeforeFlush,
}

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
            _ if text == BEFORE_FLUSH => Some(Self::BeforeFlush),
            Ok(index) => Some(Self::Index(index)),
            Err(_) => time().map(Self::Time),
        };
        point.ok_or(
            "expected `before-flush`, the index of an entry, or a time with its zone, such as \
             2030-01-31T09:30:00Z. `steadfast history list` shows the points that are available",
        )
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Index(index) => write!(f, "entry {index}"),
            Self::Time(unix_ms) => f.write_str(&format_time(*unix_ms)),
            Self::BeforeFlush => f.write_str(BEFORE_FLUSH),
        }
    }
}

impl<D: Disk> History<'_, D> {
    /// Returns the index of the last entry in the state that `point` names. `now_ms` is the current
    /// Unix time: a time between the newest entry and now names the newest entry.
    ///
    /// # Errors
    /// Fails with the available ranges if the history does not have that state.
    pub fn resolve(&self, point: Point, now_ms: u64) -> Result<u64, HistoryError> {
        match point {
            Point::Index(index) => self.range_of(index).map(|_| index),
            Point::Time(unix_ms) => self.index_at(unix_ms, now_ms),
            Point::BeforeFlush => Ok(self.last_flush()? - 1),
        }
    }

    fn index_at(&self, unix_ms: u64, now_ms: u64) -> Result<u64, HistoryError> {
        let is_newest = |last| self.ranges.last().is_some_and(|newest| newest.last == last);
        let range = self.ranges.iter().rfind(|range| {
            let end_ms =
                if is_newest(range.last) { range.last_ms.max(now_ms) } else { range.last_ms };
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
            self.report(Progress::Reading(index))?;
        }
        Ok(index)
    }

    /// Returns the index of the last flush. Only a replay can tell whether a command has flushed
    /// anything, so this replays the parts between the snapshots, newest first.
    fn last_flush(&self) -> Result<u64, HistoryError> {
        for range in self.ranges.iter().rev() {
            let mut end = range.last;
            for base in range.bases.iter().copied().rev() {
                let mut found = None;
                if base < end {
                    let mut replay = self.replay_from(base)?;
                    while replay.index() < end {
                        if replay.step(&mut NoClients)? > 0 {
                            found = Some(replay.index());
                        }
                    }
                }
                if let Some(index) = found {
                    return Ok(index);
                }
                end = base;
            }
        }
        Err(HistoryError::NoFlush(self.ranges.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_are_parsed() {
        let noon = Point::Time(1_893_499_200_250);
        for (text, point) in [
            ("before-flush", Some(Point::BeforeFlush)),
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
