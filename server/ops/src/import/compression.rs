//! Compresses the strings of a load. It does so from the first key on, because the data of a full node
//! fits only if all of it is compressed. The plan and the copier each follow the same rule.

use std::borrow::Cow;

use steadfast_core::rdb::{ValuePart, compress_payload, expand_payload, frame_of_payload};
use steadfast_server::redis_format::{RdbEntry, RdbItem};

use super::metadata::split_setting;
use super::status::TargetStatus;

/// How the strings of a load are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum LoadCompression {
    /// The target cannot store a frame.
    #[default]
    Unsupported,
    Off,
    /// Off, unless the file comes from a node that has compressed.
    LikeSource,
    On,
}

impl LoadCompression {
    pub(super) fn of(target: &TargetStatus) -> Self {
        match target.text("compression") {
            "" => Self::Unsupported,
            "yes" => Self::On,
            "auto" if target.evicts() && target.data_limit() < u64::MAX => Self::On,
            "auto" => Self::LikeSource,
            _ => Self::Off,
        }
    }

    /// Follows the settings of a backup, which precede its keys. An empty target is about to get them.
    pub(super) fn observe(&mut self, item: &RdbItem) {
        let (Self::LikeSource, RdbItem::Setting(text)) = (*self, item) else { return };
        let Some((name, value)) = split_setting(text) else { return };
        if name == "compression" && value == "yes"
            || name == "maxmemory-policy" && value != "noeviction"
        {
            *self = Self::On;
        }
    }

    /// Returns the entry as it is sent.
    pub(super) fn apply(self, entry: &RdbEntry) -> Cow<'_, RdbEntry> {
        let payload = match (self, frame_of_payload(&entry.payload)) {
            (Self::Unsupported, Some(frame)) => expand_payload(frame),
            (Self::On, None) if entry.part == ValuePart::Whole && !entry.keeps_encoding => {
                compress_payload(&entry.payload)
            }
            _ => None,
        };
        payload.map_or(Cow::Borrowed(entry), |payload| {
            Cow::Owned(RdbEntry { payload, ..entry.clone() })
        })
    }
}
