//! A sans-IO codec for RESP2 and RESP3. It decodes commands and encodes replies for the server, and
//! does the reverse for clients. Every length is bounded.

mod decode;
mod encode;
mod reply;
mod skip_request;

pub use decode::{Decoded, Decoder, RequestLimits};
pub(crate) use decode::{TOO_LARGE, likely_keys};
pub(crate) use encode::encoded_bytes_max;
pub use encode::{encode, encode_command};
pub use reply::{Frame, FrameReader, read_reply};
pub(crate) use skip_request::{Discard, command_name};

/// The protocol version of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Protocol {
    /// RESP2.
    #[default]
    Resp2,
    /// RESP3, after HELLO 3.
    Resp3,
    /// Encodes nothing. Used after CLIENT REPLY OFF.
    Silent,
}
