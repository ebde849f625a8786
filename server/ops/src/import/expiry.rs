//! Postpones the expiry times in Redis's commands while they are replayed. The node restores them
//! at the end of the load. `core/src/state/load/deadlines.rs` explains why.

use steadfast_core::base::number::parse_int;
use steadfast_core::commands::FIELD_DEADLINE_MAX;
use steadfast_core::rdb;
use steadfast_core::state::load::POSTPONE_MS;

/// The largest payload that a server accepts as one argument (`proto-max-bulk-len`).
const PAYLOAD_BYTES_MAX: usize = 512 << 20;

/// Postpones any absolute expiry times in a command.
///
/// Relative times are left unchanged, because they are measured from when the command runs. Only
/// Redis versions before 6.2 send them.
pub(super) fn postpone_in_command(args: &mut [Vec<u8>]) {
    let name = args[0].to_ascii_uppercase();
    let is = |arg: &[u8], name: &str| arg.eq_ignore_ascii_case(name.as_bytes());
    match &*name {
        b"PEXPIREAT" => add_to_arg(args.get_mut(2), POSTPONE_MS, u64::MAX),
        b"EXPIREAT" => add_to_arg(args.get_mut(2), POSTPONE_MS / 1000, u64::MAX),
        b"HPEXPIREAT" => add_to_arg(args.get_mut(2), POSTPONE_MS, FIELD_DEADLINE_MAX),
        b"HEXPIREAT" => add_to_arg(args.get_mut(2), POSTPONE_MS / 1000, FIELD_DEADLINE_MAX / 1000),
        b"RESTORE" => {
            let is_absolute = args.iter().skip(4).any(|arg| is(arg, "ABSTTL"));
            if is_absolute && args.get(2).is_some_and(|at| at != b"0") {
                add_to_arg(args.get_mut(2), POSTPONE_MS, u64::MAX);
            }
            args.get_mut(3).into_iter().for_each(postpone_in_payload);
        }
        b"SET" | b"GETEX" | b"HSETEX" | b"HGETEX" => {
            let max = if name[0] == b'H' { FIELD_DEADLINE_MAX } else { u64::MAX };
            let mut at = if name == b"SET" { 3 } else { 2 };
            while let Some(arg) = args.get(at) {
                if is(arg, "FIELDS") {
                    let count = args.get(at + 1).and_then(|count| parse_int(count)).unwrap_or(0);
                    let width = if name == b"HSETEX" { 2 } else { 1 };
                    let arg_count = usize::try_from(count).unwrap_or(0).saturating_mul(width);
                    at = at.saturating_add(arg_count).saturating_add(1);
                } else if is(arg, "PXAT") {
                    add_to_arg(args.get_mut(at + 1), POSTPONE_MS, max);
                } else if is(arg, "EXAT") {
                    add_to_arg(args.get_mut(at + 1), POSTPONE_MS / 1000, max / 1000);
                }
                at = at.saturating_add(1);
            }
        }
        _ => {}
    }
}

/// Postpones the field expiry times in a DUMP payload. The rewritten payload is uncompressed and may
/// exceed the size limit, in which case the original is kept.
fn postpone_in_payload(payload: &mut Vec<u8>) {
    let later = rdb::shift_field_deadlines(payload, POSTPONE_MS);
    if let Some(later) = later.filter(|later| later.len() <= PAYLOAD_BYTES_MAX) {
        *payload = later;
    }
}

/// Adds `by` to a numeric argument, capping the result at `max`. An invalid number is left
/// unchanged, so that the command rejects it.
fn add_to_arg(arg: Option<&mut Vec<u8>>, by: u64, max: u64) {
    let Some(digits) = arg else { return };
    let number = str::from_utf8(digits).ok().and_then(|text| text.parse::<i64>().ok());
    if let Some(later) = number.and_then(|number| number.checked_add_unsigned(by)) {
        *digits = later.min(i64::try_from(max).unwrap_or(i64::MAX)).to_string().into_bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Relative times are not changed, nor are keys and values that look like options.
    #[test]
    fn only_absolute_times_are_postponed() {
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
            let mut args: Vec<Vec<u8>> =
                command.split(' ').map(|arg| arg.as_bytes().to_vec()).collect();
            postpone_in_command(&mut args);
            assert_eq!(args.join(&b' '), expected.as_bytes(), "{command}");
        }
    }
}
