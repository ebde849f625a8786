//! Words of commands on streams: ids that are met again, few groups, few consumers.

use crate::Dice;

/// Streams whose ids are times; those of the others are small.
const TIMED: &[u8] = b"q0";
/// The highest number in front of the dash of a small id: entries soon have no other.
const LAST: usize = 9;

/// No id is behind it.
const HIGHEST: &[u8] = b"18446744073709551615-18446744073709551615";

/// What stands for a value of a command's syntax. `by_id` says that a threshold is an id, `key` is the last key.
pub(crate) fn word(
    dice: &mut Dice<'_>,
    name: &str,
    word: &str,
    key: &[u8],
    by_id: bool,
) -> Option<Vec<u8>> {
    Some(match word {
        // For `MINID ~`, Redis also looks at the deleted entries of a node.
        "~" if dice.is_judged => b"=".to_vec(),
        "~" | "=" | "$" => word.as_bytes().to_vec(),
        "id" | "last-id" | "lastid" | "max-deleted-id" | "start" | "end" | "*"
            if dice.one_in(60) =>
        {
            dice.word(&["x", "", "-", "+", "$", ">", "0-0", "0", "5-", "18446744073709551615-*"])
        }
        "id" | "min-idle-time" | "ms" | "unix-time-milliseconds" | "count"
            if name == "XCLAIM" && dice.one_in(8) =>
        {
            b"x".to_vec()
        }
        "start" if dice.one_in(20) => [&b"("[..], HIGHEST].concat(),
        "end" if dice.one_in(20) => b"(0-0".to_vec(),
        "*" if key == TIMED => b"*".to_vec(),
        "*" | "id" if name == "XADD" => format!("{}-*", dice.below(LAST + 1)).into_bytes(),
        "id" if name == "XREADGROUP" && !dice.one_in(3) => b">".to_vec(),
        "id" if name.starts_with("XREAD") && dice.one_in(3) => b"0".to_vec(),
        "id" if name == "XREAD" && dice.one_in(8) => b"$".to_vec(),
        "start" if dice.one_in(2) => b"-".to_vec(),
        "end" if dice.one_in(2) => b"+".to_vec(),
        "start" | "end" if dice.one_in(4) => [b"(", &*id(dice)].concat(),
        "threshold" if !by_id => dice.named("", 40),
        "id" | "last-id" | "lastid" | "start" | "end" | "threshold" => id(dice),
        "max-deleted-id" => dice.word(&["0-1", "1-1", "5-0"]),
        "numids" => dice.word(&["1", "2"]),
        "group" => dice.named("g", 3),
        "consumer" => dice.named("c", 4),
        "min-idle-time" | "ms" => dice.word(&["0", "0", "1000", "40000", "-1"]),
        "entries-added" | "entries-read" if dice.one_in(6) => dice.word(&["-1", "-5"]),
        "entries-added" | "entries-read" => dice.named("", 90),
        _ => return None,
    })
}

/// An id that an entry may have.
fn id(dice: &mut Dice<'_>) -> Vec<u8> {
    let front = if dice.one_in(4) { dice.below(LAST + 2) } else { LAST };
    if dice.one_in(6) {
        return front.to_string().into_bytes();
    }
    format!("{front}-{}", dice.below(40)).into_bytes()
}
