//! `--stat`: prints a line of server statistics at regular intervals.

use std::thread::sleep;
use std::time::Duration;

use steadfast_console::Info;
use steadfast_server::resp::Frame;

use super::CliError;
use super::print::write_stdout;
use super::session::Session;

const LINES_PER_HEADER: u32 = 20;
const HEADER: &str = "\
------- data ------ --------------------- load -------------------- - child -
keys       mem      clients blocked requests            connections          
";

/// Runs until interrupted.
pub(super) fn run(session: &mut Session) -> Result<(), CliError> {
    let interval = session.options.interval;
    let interval = if interval.is_zero() { Duration::from_secs(1) } else { interval };
    let mut previous = None;
    for line in 0_u32.. {
        let info = match session.call_with_reconnect(&["INFO"])? {
            Frame::Error(text) => {
                return Err(CliError::failed(format!("ERROR: {}", String::from_utf8_lossy(&text))));
            }
            Frame::Bulk(text) | Frame::Verbatim(_, text) => {
                Info::parse(&String::from_utf8_lossy(&text))
            }
            other => return Err(CliError::failed(format!("unexpected reply to INFO: {other:?}"))),
        };
        if line.is_multiple_of(LINES_PER_HEADER) {
            write_stdout(HEADER)?;
        }
        let commands = info.number("total_commands_processed") as i64;
        write_stdout(format_stats(
            &info,
            commands,
            previous.map_or(0, |before| commands - before),
        ))?;
        previous = Some(commands);
        sleep(interval);
    }
    Ok(())
}

fn format_stats(info: &Info, commands: i64, new_commands: i64) -> String {
    let keys: u64 = info.key_counts().values().sum();
    let child = match (
        info.number("rdb_bgsave_in_progress"),
        info.number("aof_rewrite_in_progress"),
        info.number("loading"),
    ) {
        (0, 0, 0) => "",
        (_, 0, 0) => "SAVE",
        (0, _, 0) => "AOF",
        (_, _, 0) => "SAVE+AOF",
        _ => "LOAD",
    };
    format!(
        "{keys:<11}{:<8} {:<8}{:<8}{:<19} {:<12}{child}\n",
        format_bytes(info.number("used_memory") as i64),
        info.number("connected_clients"),
        info.number("blocked_clients"),
        format!("{commands} (+{new_commands})"),
        info.number("total_connections_received"),
    )
}

/// Formats a byte count with a unit, such as `1.50M`.
fn format_bytes(bytes: i64) -> String {
    let units = [(1_i64 << 40, 'T'), (1 << 30, 'G'), (1 << 20, 'M'), (1 << 10, 'K')];
    match units.iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, name)) => format!("{:.2}{name}", bytes as f64 / *unit as f64),
        None => format!("{bytes}B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stats_line_matches_redis_cli() {
        let info = "used_memory:1572864\r\nconnected_clients:2\r\nblocked_clients:0\r\ntotal_connections_received:9\r\n\
                    rdb_bgsave_in_progress:1\r\ndb0:keys=5,expires=0\r\ndb10:keys=6,expires=0\r\n";
        let expected = "11         1.50M    2       0       70 (+5)             9           SAVE\n";
        assert_eq!(format_stats(&Info::parse(info), 70, 5), expected);
    }
}
