//! Encodes a hash whose fields have deadlines. Redis 7.4 and Valkey 9 have each added their own RDB
//! type for it, and neither reads that of the other. All times are Unix milliseconds.

use alloc::vec::Vec;

use super::rdb_type;
use super::write::{put_length, put_string};

/// The encoding of a hash whose fields have deadlines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum FieldTtlFormat {
    /// Each field follows its deadline, which is relative to the earliest one.
    #[default]
    Redis,
    /// Each field and value precede the absolute deadline.
    Valkey,
}

impl FieldTtlFormat {
    /// Appends the RDB type and all else that precedes the fields.
    pub(super) fn put_header(self, out: &mut Vec<u8>, earliest: u64, fields: usize) {
        match self {
            Self::Redis => {
                out.push(rdb_type::HASH_METADATA);
                out.extend_from_slice(&earliest.to_le_bytes());
            }
            Self::Valkey => out.push(rdb_type::VALKEY_HASH),
        }
        put_length(out, fields as u64);
    }

    /// Appends a field with its value and its deadline, if it has one.
    pub(super) fn put_field(
        self,
        out: &mut Vec<u8>,
        earliest: u64,
        (field, value): (&[u8], &[u8]),
        deadline: Option<u64>,
    ) {
        if self == Self::Redis {
            put_length(out, deadline.map_or(0, |at| at - earliest + 1));
        }
        put_string(out, field);
        put_string(out, value);
        if self == Self::Valkey {
            out.extend_from_slice(&deadline.map_or(-1, u64::cast_signed).to_le_bytes());
        }
    }
}
