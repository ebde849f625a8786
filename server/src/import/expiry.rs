//! Deadlines while commands of a Redis are repeated. There a key ends when its primary says so, by a DEL in its place among the commands;
//! here it would end by the clock, which is ahead: `SET hits 1 PXAT …` and `INCR hits` would leave a counter that never ends. So all
//! deadlines stand far in the future until the last command has come, and are put back then.

use steadfast_core::base::number::parse_int;
use steadfast_core::commands::FIELD_DEADLINE_MAX;
use steadfast_core::rdb;

/// Milliseconds by which they are put off: some two thousand years. Whole seconds, for commands that count in those.
pub(super) const PUT_OFF_MS: u64 = 60_000_000_000_000;

/// Bytes of a payload that a server takes as one word (`proto-max-bulk-len`).
pub(super) const PAYLOAD_BYTES_MAX: usize = 512 << 20;

/// Puts off the deadlines that a command sets, if they are dates. Spans of time (which only Redis before 6.2 sends) count from when
/// the command runs, and stay. Answers whether they are deadlines of fields.
pub(super) fn put_off(words: &mut [Vec<u8>]) -> bool {
    let name = words[0].to_ascii_uppercase();
    let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    match &*name {
        b"PEXPIREAT" => add(words.get_mut(2), PUT_OFF_MS, u64::MAX),
        b"EXPIREAT" => add(words.get_mut(2), PUT_OFF_MS / 1000, u64::MAX),
        b"HPEXPIREAT" => add(words.get_mut(2), PUT_OFF_MS, FIELD_DEADLINE_MAX),
        b"HEXPIREAT" => add(words.get_mut(2), PUT_OFF_MS / 1000, FIELD_DEADLINE_MAX / 1000),
        b"RESTORE" => {
            let is_date = words.iter().skip(4).any(|word| is(word, "ABSTTL"));
            if is_date && words.get(2).is_some_and(|at| at != b"0") {
                add(words.get_mut(2), PUT_OFF_MS, u64::MAX);
            }
            return words.get_mut(3).is_some_and(put_off_in);
        }
        b"SET" | b"GETEX" | b"HSETEX" | b"HGETEX" => {
            let latest = if name[0] == b'H' { FIELD_DEADLINE_MAX } else { u64::MAX };
            let mut at = if name == b"SET" { 3 } else { 2 };
            while let Some(word) = words.get(at) {
                if is(word, "FIELDS") {
                    let count = words.get(at + 1).and_then(|count| parse_int(count)).unwrap_or(0);
                    let width = if name == b"HSETEX" { 2 } else { 1 };
                    let words = usize::try_from(count).unwrap_or(0).saturating_mul(width);
                    at = at.saturating_add(words).saturating_add(1);
                } else if is(word, "PXAT") {
                    add(words.get_mut(at + 1), PUT_OFF_MS, latest);
                } else if is(word, "EXAT") {
                    add(words.get_mut(at + 1), PUT_OFF_MS / 1000, latest / 1000);
                }
                at = at.saturating_add(1);
            }
        }
        _ => {}
    }
    matches!(&*name, b"HPEXPIREAT" | b"HEXPIREAT" | b"HSETEX" | b"HGETEX")
}

/// Puts off the deadlines of fields in a payload; whether there are any. They stay where it would become too long, for it is not compressed
/// any more.
pub(super) fn put_off_in(payload: &mut Vec<u8>) -> bool {
    let later = rdb::with_later_fields(payload, PUT_OFF_MS);
    let later = later.filter(|later| later.len() <= PAYLOAD_BYTES_MAX);
    later.map(|later| *payload = later).is_some()
}

/// What is no number is left, for the command to refuse.
fn add(word: Option<&mut Vec<u8>>, by: u64, latest: u64) {
    let Some(word) = word else { return };
    let number = str::from_utf8(word).ok().and_then(|text| text.parse::<i64>().ok());
    if let Some(later) = number.and_then(|number| number.checked_add_unsigned(by)) {
        *word = later.min(i64::try_from(latest).unwrap_or(i64::MAX)).to_string().into_bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each form of a date is put off by the same; spans, values and keys that look like one stay.
    #[test]
    fn only_dates_are_put_off() {
        for (command, expected) in [
            ("HPEXPIREAT k 5 FIELDS 1 f", "HPEXPIREAT k 60000000000005 FIELDS 1 f"),
            ("HPEXPIREAT k 70368744177663 FIELDS 1 f", "HPEXPIREAT k 70368744177663 FIELDS 1 f"),
            ("HSETEX k FIELDS 1 PXAT 5 PXAT 5", "HSETEX k FIELDS 1 PXAT 5 PXAT 60000000000005"),
            ("HSETEX k EXAT 5 FIELDS 1 EXAT 5", "HSETEX k EXAT 60000000005 FIELDS 1 EXAT 5"),
            ("HSETEX k FIELDS 9223372036854775807 a b", "HSETEX k FIELDS 9223372036854775807 a b"),
            ("HGETEX k FIELDS 1 EXAT EXAT 5", "HGETEX k FIELDS 1 EXAT EXAT 60000000005"),
            ("PEXPIREAT k 5", "PEXPIREAT k 60000000000005"),
            ("pexpireat k 5 GT", "pexpireat k 60000000000005 GT"),
            ("EXPIREAT k 5", "EXPIREAT k 60000000005"),
            ("SET PXAT PXAT", "SET PXAT PXAT"),
            ("SET k PXAT PXAT 7", "SET k PXAT PXAT 60000000000007"),
            ("SET k v EXAT 7 GET", "SET k v EXAT 60000000007 GET"),
            ("SET k v PX 7", "SET k v PX 7"),
            ("RESTORE k 5 x ABSTTL", "RESTORE k 60000000000005 x ABSTTL"),
            ("RESTORE k 0 x ABSTTL", "RESTORE k 0 x ABSTTL"),
            ("RESTORE k 5 x", "RESTORE k 5 x"),
            ("PEXPIREAT k x", "PEXPIREAT k x"),
        ] {
            let mut words: Vec<Vec<u8>> =
                command.split(' ').map(|word| word.as_bytes().to_vec()).collect();
            put_off(&mut words);
            assert_eq!(words.join(&b' '), expected.as_bytes(), "{command}");
        }
    }
}
