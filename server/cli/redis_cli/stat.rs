//! `--stat`: a line of the server's figures, again and again.

use std::thread::sleep;
use std::time::Duration;

use steadfast_server::resp::Frame;

use super::Stop;
use super::print::say;
use super::session::Session;

const LINES_A_HEAD: u32 = 20;
const HEAD: &str = "\
------- data ------ --------------------- load -------------------- - child -
keys       mem      clients blocked requests            connections          
";

/// Prints until somebody ends it.
pub(super) fn run(session: &mut Session) -> Result<(), Stop> {
    let interval = session.options.interval;
    let interval = if interval.is_zero() { Duration::from_secs(1) } else { interval };
    let mut before = None;
    for line in 0_u32.. {
        let info = match session.insist(&["INFO"])? {
            Frame::Error(text) => {
                return Err(Stop::failed(format!("ERROR: {}", String::from_utf8_lossy(&text))));
            }
            Frame::Bulk(text) | Frame::Verbatim(_, text) => {
                String::from_utf8_lossy(&text).into_owned()
            }
            other => return Err(Stop::failed(format!("the server answers {other:?}"))),
        };
        if line.is_multiple_of(LINES_A_HEAD) {
            say(HEAD)?;
        }
        let commands = field(&info, "total_commands_processed");
        say(figures(&info, commands, before.map_or(0, |before| commands - before)))?;
        before = Some(commands);
        sleep(interval);
    }
    Ok(())
}

/// A number of INFO, 0 if it is not there.
fn field(info: &str, name: &str) -> i64 {
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.and_then(|value| value.trim_end().parse().ok()).unwrap_or(0)
}

fn figures(info: &str, commands: i64, more: i64) -> String {
    let of_db = |line: &str| {
        let (db, facts) = line.strip_prefix("db")?.split_once(":keys=")?;
        db.parse::<u32>().ok()?;
        facts.split(',').next()?.parse::<i64>().ok()
    };
    let keys: i64 = info.lines().filter_map(of_db).sum();
    let child = match (
        field(info, "rdb_bgsave_in_progress"),
        field(info, "aof_rewrite_in_progress"),
        field(info, "loading"),
    ) {
        (0, 0, 0) => "",
        (_, 0, 0) => "SAVE",
        (0, _, 0) => "AOF",
        (_, _, 0) => "SAVE+AOF",
        _ => "LOAD",
    };
    format!(
        "{keys:<11}{:<8} {:<8}{:<8}{:<19} {:<12}{child}\n",
        amount(field(info, "used_memory")),
        field(info, "connected_clients"),
        field(info, "blocked_clients"),
        format!("{commands} (+{more})"),
        field(info, "total_connections_received"),
    )
}

/// Bytes for people: `1.50M`.
fn amount(bytes: i64) -> String {
    let units = [(1_i64 << 40, 'T'), (1 << 30, 'G'), (1 << 20, 'M'), (1 << 10, 'K')];
    match units.iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, name)) => format!("{:.2}{name}", bytes as f64 / *unit as f64),
        None => format!("{bytes}B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A line as redis-cli has it, from what INFO tells.
    #[test]
    fn figures_line_up() {
        let info = "used_memory:1572864\r\nconnected_clients:2\r\nblocked_clients:0\r\ntotal_connections_received:9\r\n\
                    rdb_bgsave_in_progress:1\r\ndb0:keys=5,expires=0\r\ndb10:keys=6,expires=0\r\n";
        let expected = "11         1.50M    2       0       70 (+5)             9           SAVE\n";
        assert_eq!(figures(info, 70, 5), expected);
    }
}
