//! Memory limits for clients: `maxmemory-clients` and `client-output-buffer-limit`.
//!
//! `client-output-buffer-limit` bounds a connection's unsent output, per client class, as in Redis.
//! Subscribers need a limit because messages are pushed to them. Normal clients do not need one,
//! because the node pauses the commands of a client that is not reading its replies. If a limit is
//! set for normal clients, it is checked before each large reply is sent. The soft limit is also
//! checked once per second.

use std::time::Duration;

use super::error::ValueError;
use super::parse_memory;

/// The output buffer limit of one client class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OutputLimit {
    /// The connection is closed as soon as its output exceeds this many bytes. 0 means no limit.
    pub hard_bytes: u64,
    /// The connection is closed if its output exceeds this many bytes for longer than `soft_time`.
    /// 0 means no limit.
    pub soft_bytes: u64,
    /// How long `soft_bytes` may be exceeded.
    pub soft_time: Duration,
}

/// The output buffer limits of all client classes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutputLimits {
    /// The limit for normal clients.
    pub normal: OutputLimit,
    /// The limit of the `slave` class, which applies to a client that downloads an RDB dump.
    pub replica: OutputLimit,
    /// The limit for subscribers.
    pub pubsub: OutputLimit,
}

impl Default for OutputLimits {
    /// Returns Redis's defaults.
    fn default() -> Self {
        let limit = |hard_bytes, soft_bytes| OutputLimit {
            hard_bytes,
            soft_bytes,
            soft_time: Duration::from_secs(60),
        };
        Self {
            normal: OutputLimit::default(),
            replica: limit(256 << 20, 64 << 20),
            pubsub: limit(32 << 20, 8 << 20),
        }
    }
}

impl OutputLimit {
    fn show(self) -> String {
        format!("{} {} {}", self.hard_bytes, self.soft_bytes, self.soft_time.as_secs())
    }
}

impl OutputLimits {
    /// Formats the limits for CONFIG GET.
    pub(crate) fn show(self) -> String {
        let (normal, replica, pubsub) = (self.normal, self.replica, self.pubsub);
        format!("normal {} slave {} pubsub {}", normal.show(), replica.show(), pubsub.show())
    }

    /// Returns a copy of these limits with the changes in `text` applied. `text` holds one or more
    /// `class hard soft seconds` groups.
    ///
    /// # Errors
    /// `text` is malformed. The message matches Redis's.
    pub(crate) fn with(mut self, text: &str) -> Result<Self, ValueError> {
        let args: Vec<&str> = text.split_ascii_whitespace().collect();
        let (classes, []) = args.as_chunks::<4>() else {
            return Err(ValueError::Invalid(
                "Wrong number of arguments in buffer limit configuration.",
            ));
        };
        for [class, hard, soft, seconds] in classes {
            let limit = match &*class.to_ascii_lowercase() {
                "normal" => &mut self.normal,
                "slave" | "replica" => &mut self.replica,
                "pubsub" => &mut self.pubsub,
                _ => {
                    return Err(ValueError::Invalid(
                        "Invalid client class specified in buffer limit configuration.",
                    ));
                }
            };
            *limit = parse(hard, soft, seconds).ok_or(ValueError::Invalid(
                "Error in hard, soft or soft_seconds setting in buffer limit configuration.",
            ))?;
        }
        Ok(self)
    }
}

fn parse(hard: &str, soft: &str, seconds: &str) -> Option<OutputLimit> {
    let memory = |text: &str| {
        parse_memory(text).filter(|_| text.starts_with(|first: char| first.is_ascii_digit()))
    };
    let seconds = seconds.parse::<u32>().ok()?;
    Some(OutputLimit {
        hard_bytes: memory(hard)?,
        soft_bytes: memory(soft)?,
        soft_time: Duration::from_secs(u64::from(seconds)),
    })
}

/// The minimum effective value of `maxmemory-clients`. Without it, an accidentally low value would
/// disconnect every client.
const CLIENTS_LIMIT_BYTES_MIN: u64 = 128 << 10;

/// The value of `maxmemory-clients`: the limit on the total memory of all connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientsLimit {
    /// A number of bytes; 0 for no limit.
    Bytes(u64),
    /// A percentage of the data limit. There is no limit if data is unlimited.
    Percent(u64),
}

impl ClientsLimit {
    /// Parses an amount of memory or a percentage.
    ///
    /// # Errors
    /// `text` is malformed. The message matches Redis's.
    pub(crate) fn parse(text: &str) -> Result<Self, ValueError> {
        const INVALID: ValueError =
            ValueError::Invalid("argument must be a memory or percent value");
        let Some(percent) = text.strip_suffix('%') else {
            return parse_memory(text).map(Self::Bytes).ok_or(INVALID);
        };
        let percent = percent.parse().map_err(|_| INVALID)?;
        if percent > 100 {
            return Err(ValueError::Invalid("percentage argument must be less or equal to 100"));
        }
        Ok(Self::Percent(percent))
    }

    /// Formats the limit for CONFIG GET.
    pub(crate) fn show(self) -> String {
        match self {
            Self::Bytes(bytes) => bytes.to_string(),
            Self::Percent(percent) => format!("{percent}%"),
        }
    }

    /// Returns the limit in bytes, given the data limit, or `None` if there is no limit.
    pub(crate) fn bytes(self, data: Option<u64>) -> Option<u64> {
        let bytes = match self {
            Self::Bytes(bytes) => bytes,
            Self::Percent(percent) => data.unwrap_or(0) / 100 * percent,
        };
        (bytes > 0).then_some(bytes.max(CLIENTS_LIMIT_BYTES_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_output_limit_classes() {
        let limits = OutputLimits::default();
        let text = "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60";
        assert_eq!(limits.show(), text);
        assert_eq!(limits.with(text), Ok(limits));
        let changed = limits
            .with("normal 7 8 9 pubsub 1mb 2k 3 REPLICA 4 5 6")
            .expect("the limits are valid");
        assert_eq!(changed.show(), "normal 7 8 9 slave 4 5 6 pubsub 1048576 2000 3");
        for (text, expected) in [
            ("pubsub 1mb 0", "Wrong number"),
            ("foo 1 2 3", "Invalid client class"),
            ("master 1 2 3", "Invalid client class"),
            ("pubsub x 0 0", "Error in hard"),
            ("pubsub 1 -1 0", "Error in hard"),
            ("pubsub 1 1 x", "Error in hard"),
        ] {
            let error = limits.with(text).expect_err(text).to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn parses_bytes_and_percentages() {
        for (text, shown, bytes) in [
            ("0", "0", None),
            ("1mb", "1048576", Some(1 << 20)),
            ("10", "10", Some(CLIENTS_LIMIT_BYTES_MIN)),
            ("5%", "5%", Some(50 << 20)),
            ("0%", "0%", None),
        ] {
            let limit = ClientsLimit::parse(text).expect(text);
            assert_eq!((&*limit.show(), limit.bytes(Some(1000 << 20))), (shown, bytes), "{text}");
        }
        assert_eq!(ClientsLimit::Percent(5).bytes(None), None);
        for invalid in ["x", "-1", "5.5%", "%", "101%"] {
            assert!(ClientsLimit::parse(invalid).is_err(), "{invalid}");
        }
    }
}
