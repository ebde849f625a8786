//! The protobuf form of a 128-bit integer, which protobuf lacks.

/// A `u128` in a protobuf message. Its encoding has the same size for every value.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Uint128 {
    #[prost(fixed64, required, tag = "1")]
    low: u64,
    #[prost(fixed64, required, tag = "2")]
    high: u64,
}

impl From<u128> for Uint128 {
    fn from(value: u128) -> Self {
        Self { low: value as u64, high: (value >> 64) as u64 }
    }
}

impl From<Uint128> for u128 {
    fn from(value: Uint128) -> Self {
        Self::from(value.high) << 64 | Self::from(value.low)
    }
}
