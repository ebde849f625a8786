//! Hashes that locate a key: its cluster hash slot, and its position in that slot's table. The
//! table hash is keyed with replicated state, so that clients cannot force collisions. Nothing that
//! a client sees depends on it.

use alloc::string::{String, ToString};

use siphasher::sip::SipHasher13;

/// Slots per database, as in Redis Cluster.
pub const SLOTS: usize = 16_384;

/// Slicing-by-8 tables: `CRC16[n][b]` is the CRC of the byte `b` followed by `n` zero bytes.
static CRC16: [[u16; 256]; 8] = crc16_tables();

const fn crc16_tables() -> [[u16; 256]; 8] {
    let mut tables = [[0; 256]; 8];
    let mut at = 0;
    while at < 8 * 256 {
        let (distance, byte) = (at / 256, at % 256);
        let mut crc = if distance == 0 { (byte as u16) << 8 } else { tables[distance - 1][byte] };
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
            bit += 1;
        }
        tables[distance][byte] = crc;
        at += 1;
    }
    tables
}

/// Processes eight bytes at a time, with independent table lookups.
#[inline(always)]
#[allow(clippy::inline_always)] // runs for every key
fn crc16(bytes: &[u8]) -> u16 {
    let (chunks, rest) = bytes.as_chunks::<8>();
    let crc = chunks.iter().fold(0_u16, |crc, chunk| {
        let [high, low] = crc.to_be_bytes();
        let first = CRC16[7][usize::from(chunk[0] ^ high)] ^ CRC16[6][usize::from(chunk[1] ^ low)];
        (2..8).fold(first, |sum, at| sum ^ CRC16[7 - at][usize::from(chunk[at])])
    });
    rest.iter().fold(crc, |crc, byte| (crc << 8) ^ CRC16[0][usize::from((crc >> 8) as u8 ^ byte)])
}

/// Returns a mask with the high bit set in each byte of `word` that equals `byte`. Bytes above a
/// match may be false positives.
pub(crate) const fn equal_bytes(word: u64, byte: u8) -> u64 {
    const LOW: u64 = 0x0101_0101_0101_0101;
    let difference = word ^ (LOW * byte as u64);
    difference.wrapping_sub(LOW) & !difference & (LOW << 7)
}

/// Checks eight bytes at a time. For a short key, a search routine optimized for long inputs would
/// take as long as the CRC itself.
fn has_brace(key: &[u8]) -> bool {
    let contains_brace = |chunk: &[u8; 8]| equal_bytes(u64::from_le_bytes(*chunk), b'{') != 0;
    match key.last_chunk() {
        Some(last) => {
            contains_brace(last) || key[..key.len() - 1].as_chunks().0.iter().any(contains_brace)
        }
        None => key.contains(&b'{'),
    }
}

/// Returns the cluster hash slot of a key: the CRC16 (XMODEM) of its hash tag, or of the whole key
/// if it has none.
pub fn slot_of(key: &[u8]) -> u16 {
    if has_brace(key) { slot_of_tagged(key) } else { crc16(key) % SLOTS as u16 }
}

#[inline(never)]
fn slot_of_tagged(key: &[u8]) -> u16 {
    crc16(hash_tag(key).unwrap_or(key)) % SLOTS as u16
}

/// Returns the bytes between the first `{` of a key and the next `}`, unless there are none.
pub(crate) fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[key.iter().position(|&byte| byte == b'{')? + 1..];
    rest.iter()
        .position(|&byte| byte == b'}')
        .filter(|&close| close > 0)
        .map(|close| &rest[..close])
}

/// Returns a short hash tag of letters and digits, without the braces, whose keys are in `slot`.
/// The slot must be below [`SLOTS`].
pub fn tag_for_slot(slot: u16) -> String {
    // The last two bytes of a text can give it any CRC. Running the CRC backwards finds them.
    let step_back = |crc: u16, _| (crc >> 1) ^ if crc & 1 == 0 { 0 } else { 0x8810 };
    let wanted = [0, 1, 2, 3].map(|high| (0..16).fold(high << 14 | slot, step_back));
    let tag = (0..u32::MAX).map(|number| number.to_string()).find_map(|mut tag| {
        let ends = wanted.map(|crc| (crc ^ crc16(tag.as_bytes())).to_be_bytes());
        let end = ends.into_iter().find(|end| end.iter().all(u8::is_ascii_alphanumeric))?;
        tag.extend(end.map(char::from));
        Some(tag)
    });
    tag.expect("about one number in five has a suitable ending")
}

/// The keyed hash of a key within its slot.
pub(crate) fn hash_of(hash_key: [u64; 2], key: &[u8]) -> u64 {
    SipHasher13::new_with_keys(hash_key[0], hash_key[1]).hash(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_match_redis_cluster() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
        let bytes: [u8; 40] = core::array::from_fn(|at| (at * 89) as u8);
        for length in 0..=bytes.len() {
            let by_bits = bytes[..length].iter().fold(0_u16, |crc, byte| {
                (0..8).fold(crc ^ u16::from(*byte) << 8, |crc, _| {
                    (crc << 1) ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 }
                })
            });
            assert_eq!(crc16(&bytes[..length]), by_bits, "{length}");
        }
        assert_eq!(slot_of(b"foo"), 12_182);
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"{user1000}.followers"));
        assert_eq!(slot_of(b"foo{}{bar}"), crc16(b"foo{}{bar}") % 16_384);
        assert_eq!(slot_of(b"foo{{bar}}zap"), slot_of(b"{bar"));
    }

    #[test]
    fn every_slot_has_a_short_tag() {
        for slot in 0..SLOTS as u16 {
            let tag = tag_for_slot(slot);
            assert_eq!(slot_of(alloc::format!("{{{tag}}}key").as_bytes()), slot);
            assert!(tag.len() <= 6, "{tag}");
        }
    }

    #[test]
    fn brace_is_found_at_any_position() {
        for (length, at) in (0..26).flat_map(|length| (0..length).map(move |at| (length, at))) {
            for byte in 0..=u8::MAX {
                let mut key = [b'z'; 26];
                key[at] = byte;
                assert_eq!(has_brace(&key[..length]), byte == b'{');
            }
        }
    }
}
