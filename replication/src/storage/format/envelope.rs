//! The envelope with which every file that holds data begins. Its layout never changes, so that
//! each release can tell an intact file of another release from a damaged one.
//!
//! ```text
//! envelope = magic (7 bytes) · format u8 · length u32 (of the body) · body
//!            · crc32 u32 (of all preceding bytes)
//! ```

use bytes::Buf as _;
use steadfast_base::format::FORMAT;

const MAGIC_BYTES: usize = 7;
const PREFIX_BYTES: usize = 12;
const CHECKSUM_BYTES: usize = 4;
/// Limits the memory that a damaged length can claim.
const BODY_BYTES_MAX: usize = 8 << 20;

/// A kind of file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Format {
    magic: &'static [u8; MAGIC_BYTES],
}

/// The reason why an envelope cannot be opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FormatError {
    /// The bytes are incomplete, corrupted, or of another kind.
    Damaged,
    /// The envelope is intact, and has this format number instead of [`FORMAT`].
    OtherFormat(u8),
}

impl Format {
    pub(crate) const META: Self = Self { magic: b"SFMETA\0" };
    pub(crate) const SEGMENT: Self = Self { magic: b"SFSEG\0\0" };
    pub(crate) const SNAPSHOT: Self = Self { magic: b"SFSNAP\0" };
    pub(crate) const LOG_END: Self = Self { magic: b"SFEND\0\0" };
    pub(crate) const ORIGIN: Self = Self { magic: b"SFORIG\0" };
    pub(crate) const ADOPTION: Self = Self { magic: b"SFADOP\0" };

    /// Returns an envelope that contains `body`.
    pub(crate) fn wrap(self, body: &[u8]) -> Vec<u8> {
        assert!(body.len() <= BODY_BYTES_MAX, "a longer body could not be read back");
        let length = (body.len() as u32).to_le_bytes();
        let mut bytes = [self.magic, &[FORMAT][..], &length, body].concat();
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }

    /// Returns the length that the envelope at the start of `bytes` claims to have.
    pub(crate) fn claimed_len(self, bytes: &[u8]) -> Option<usize> {
        let length = bytes.strip_prefix(self.magic)?.get(1..)?.try_get_u32_le().ok()? as usize;
        (length <= BODY_BYTES_MAX).then(|| envelope_len(length))
    }

    /// Returns the body of the envelope at the start of `bytes`. The checksum is verified first, so
    /// a corrupted format number is not mistaken for that of another release.
    pub(crate) fn body(self, bytes: &[u8]) -> Result<&[u8], FormatError> {
        // Development builds of 0.1.0 had no envelope. Their `meta` continues with a node id.
        if let Some([format @ 5, _, _, _, _, 0, 0, 0, 0, ..]) = bytes.strip_prefix(self.magic)
            && self.magic == Self::META.magic
        {
            return Err(FormatError::OtherFormat(*format));
        }
        let envelope = self.claimed_len(bytes).and_then(|length| bytes.get(..length));
        let (covered, _) = envelope
            .and_then(<[u8]>::split_last_chunk)
            .filter(|(covered, checksum)| crc32fast::hash(covered).to_le_bytes() == **checksum)
            .ok_or(FormatError::Damaged)?;
        match covered[MAGIC_BYTES] {
            FORMAT => Ok(&covered[PREFIX_BYTES..]),
            other => Err(FormatError::OtherFormat(other)),
        }
    }
}

/// Returns the length of an envelope whose body has `body_len` bytes.
pub(crate) const fn envelope_len(body_len: usize) -> usize {
    PREFIX_BYTES + body_len + CHECKSUM_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meta_without_an_envelope_has_another_format() {
        let bytes = b"SFMETA\0\x05\x01\0\0\0\0\0\0\0 and the rest";
        assert_eq!(Format::META.body(bytes), Err(FormatError::OtherFormat(5)));
    }

    #[test]
    fn any_change_is_damage() {
        let (format, body) = (Format::META, b"contents");
        let bytes = format.wrap(body);
        assert_eq!(format.body(&[&bytes[..], b"rest"].concat()), Ok(&body[..]));
        assert_eq!(Format::ORIGIN.body(&bytes), Err(FormatError::Damaged));
        for bit in 0..bytes.len() * 8 {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(format.body(&changed), Err(FormatError::Damaged));
            assert_eq!(format.body(&bytes[..bit / 8]), Err(FormatError::Damaged));
        }
    }
}
