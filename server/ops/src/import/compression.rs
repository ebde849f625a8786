//! Compresses the strings of a load. It does so from the first key on, because the data of a full node
//! fits only if all of it is compressed. For the same reason, a string that its source has stored compressed
//! is compressed under any setting.

use std::borrow::Cow;

use steadfast_core::rdb::{ValuePart, compress_payload, expand_payload, frame_of_payload};
use steadfast_server::redis_format::RdbEntry;

use super::status::TargetStatus;

/// How the strings of a load are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum LoadCompression {
    /// The target cannot store a frame.
    #[default]
    Unsupported,
    Off,
    On,
}

impl LoadCompression {
    pub(super) fn of(target: &TargetStatus) -> Self {
        match target.text("compression") {
            "" => Self::Unsupported,
            "yes" => Self::On,
            "auto" if target.evicts() && target.data_limit() < u64::MAX => Self::On,
            _ => Self::Off,
        }
    }

    /// Returns the entry as it is sent.
    pub(super) fn apply(self, entry: &RdbEntry) -> Cow<'_, RdbEntry> {
        let is_wanted =
            entry.part == ValuePart::Whole && entry.compresses.unwrap_or(self == Self::On);
        let payload = match (self, frame_of_payload(&entry.payload)) {
            (Self::Unsupported, Some(frame)) => expand_payload(frame),
            (Self::Off | Self::On, None) if is_wanted => compress_payload(&entry.payload),
            _ => None,
        };
        payload.map_or(Cow::Borrowed(entry), |payload| {
            Cow::Owned(RdbEntry { payload, ..entry.clone() })
        })
    }
}
