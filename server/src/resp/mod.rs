//! RESP2 and RESP3, sans-IO: bytes in, commands out; replies in, bytes out; and the other way round for clients. Limits on every length.

mod decode;
mod encode;
mod reply;
mod skip_request;

pub use decode::{Decoded, Decoder, Limits};
pub(crate) use decode::{TOO_LARGE, likely_keys, take_name_and_key};
pub(crate) use encode::encoded_bytes_max;
pub use encode::{encode, encode_command};
pub use reply::{Frame, FrameReader, read_reply};
pub(crate) use skip_request::{Discard, command_name};

/// The protocol that a connection speaks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Protocol {
    /// RESP2.
    #[default]
    Resp2,
    /// RESP3, after HELLO 3.
    Resp3,
    /// Nothing is said at all: how commands are answered after CLIENT REPLY OFF.
    Silent,
}
