//! The modes that scan all keys: `--scan`, `--bigkeys`, `--memkeys` and `--hotkeys`. They are
//! read-only and work in small batches.

use std::fmt::Display;
use std::thread::sleep;

use steadfast_console::{Info, unescape};
use steadfast_core::base::glob;
use steadfast_core::base::quoting::quoted;
use steadfast_server::resp::Frame;
use steadfast_status::UsageReply;

use super::CliError;
use super::interrupts::Interrupts;
use super::print::{OutputFormat, print_error, write_stdout};
use super::session::Session;

/// With `-i`, the scan pauses after this many `SCAN` calls.
const STEPS_BETWEEN_PAUSES: u64 = 100;
const KEYS_PER_PROGRESS_LINE: u64 = 1_000_000;
/// The number of keys that `--hotkeys` reports.
const HOT_KEYS_MAX: usize = 16;

/// Iterates over the keyspace with `SCAN`.
struct KeyScanner {
    cursor: Vec<u8>,
    steps: u64,
    interrupts: Option<Interrupts>,
}

impl KeyScanner {
    fn new() -> Self {
        Self { cursor: b"0".into(), steps: 0, interrupts: Interrupts::deferred().ok() }
    }

    fn is_interrupted(&self) -> bool {
        self.interrupts.as_ref().is_some_and(Interrupts::interrupted)
    }

    /// Returns the next batch of keys, or `None` at the end or after an interrupt.
    fn next_batch(&mut self, session: &mut Session) -> Result<Option<Vec<Vec<u8>>>, CliError> {
        if self.steps > 0 && (self.cursor == b"0" || self.is_interrupted()) {
            return Ok(None);
        }
        let mut args = vec![b"SCAN".to_vec(), self.cursor.clone()];
        if let Some(pattern) = &session.options.pattern {
            args.extend([b"MATCH".to_vec(), pattern.clone()]);
        }
        args.extend([b"COUNT".to_vec(), session.options.count.to_string().into_bytes()]);
        let mut parts = match session.call(&args)? {
            Frame::Error(text) => {
                let text = String::from_utf8_lossy(&text);
                return Err(CliError::failed(format!("SCAN error: {text}")));
            }
            reply => reply.into_elements().into_iter(),
        };
        let (Some(Frame::Bulk(cursor)), Some(keys), None) =
            (parts.next(), parts.next(), parts.next())
        else {
            return Err(CliError::failed("Invalid reply to SCAN"));
        };
        (self.cursor, self.steps) = (cursor, self.steps + 1);
        let key = |key: Frame| key.text().map(<[u8]>::to_vec);
        Ok(Some(keys.into_elements().into_iter().filter_map(key).collect()))
    }

    fn pause(&self, session: &Session) {
        if self.steps.is_multiple_of(STEPS_BETWEEN_PAUSES) {
            sleep(session.options.interval);
        }
    }
}

/// Prints all keys.
pub(super) fn scan(session: &mut Session) -> Result<(), CliError> {
    let mut scanner = KeyScanner::new();
    while let Some(keys) = scanner.next_batch(session)? {
        let mut out = Vec::new();
        for key in keys {
            let is_formatted = session.options.printer.format == OutputFormat::Standard;
            out.extend(if is_formatted { quoted(&key) } else { key });
            out.push(b'\n');
        }
        write_stdout(out)?;
        sleep(session.options.interval);
    }
    Ok(())
}

/// Pipelines the commands and returns their replies.
fn pipeline(session: &mut Session, commands: &[Vec<Vec<u8>>]) -> Result<Vec<Frame>, CliError> {
    for command in commands {
        session.send(command)?;
    }
    commands.iter().map(|_| session.receive()).collect()
}

fn print_header(session: &mut Session, adjective: &str) -> Result<u64, CliError> {
    let total = match session.call(&["DBSIZE"])? {
        Frame::Int(total) => total.unsigned_abs(),
        reply => {
            let error = reply.lossy_text();
            return Err(CliError::failed(format!("Couldn't determine DBSIZE: {error}")));
        }
    };
    write_stdout(format!(
        "\n# Scanning the entire keyspace to find {adjective} keys as well as\n# average sizes \
         per key type.  You can use -i 0.1 to sleep 0.1 sec\n# per 100 SCAN commands (not usually \
         needed).\n\n"
    ))?;
    Ok(total)
}

/// Formats the progress as `[12.34%]`.
fn progress(sampled: u64, total: u64) -> String {
    let share = if total == 0 { 0.0 } else { 100.0 * sampled as f64 / total as f64 };
    format!("[{share:05.2}%]")
}

/// The statistics of one key type.
struct TypeStats {
    name: String,
    /// The command that returns the size of a value, in units of `unit`.
    length_command: Option<&'static str>,
    unit: &'static str,
    largest: u64,
    largest_key: Option<String>,
    keys: u64,
    total: u64,
}

impl TypeStats {
    fn new(name: &str, length_command: Option<&'static str>, unit: &'static str) -> Self {
        let name = name.to_owned();
        Self { name, length_command, unit, largest: 0, largest_key: None, keys: 0, total: 0 }
    }
}

/// `(type name, length command, unit)` for each key type, in the order that redis-cli 7.0 prints
/// them.
const KEY_TYPES: [(&str, &str, &str); 6] = [
    ("list", "LLEN", "items"),
    ("hash", "HLEN", "fields"),
    ("string", "STRLEN", "bytes"),
    ("stream", "XLEN", "entries"),
    ("set", "SCARD", "members"),
    ("zset", "ZCARD", "members"),
];

/// Finds the largest key of each type, by element count or by memory usage.
pub(super) fn largest(session: &mut Session, by_memory: bool) -> Result<(), CliError> {
    let total = print_header(session, "biggest")?;
    let new_stats = |(name, command_name, unit)| {
        TypeStats::new(name, Some(command_name), if by_memory { "bytes" } else { unit })
    };
    let mut type_stats: Vec<TypeStats> = KEY_TYPES.into_iter().map(new_stats).collect();
    let mut scanner = KeyScanner::new();
    let (mut sampled, mut key_bytes, mut percent) = (0, 0, progress(0, total));
    while let Some(keys) = scanner.next_batch(session)? {
        percent = progress(sampled, total);
        let sized = sizes(session, &mut type_stats, keys, by_memory)?;
        for (key, at, size) in sized {
            let Some(stats) = type_stats.get_mut(at) else { continue };
            stats.total += size;
            stats.keys += 1;
            key_bytes += key.len();
            sampled += 1;
            if stats.largest < size {
                let name = String::from_utf8_lossy(&quoted(&key)).into_owned();
                write_stdout(format!(
                    "{percent} Biggest {:<6} found so far '{name}' with {size} {}\n",
                    stats.name, stats.unit
                ))?;
                (stats.largest, stats.largest_key) = (size, Some(name));
            }
            if sampled % KEYS_PER_PROGRESS_LINE == 0 {
                write_stdout(format!("{percent} Sampled {sampled} keys so far\n"))?;
            }
        }
        scanner.pause(session);
    }
    let mut out = vec![summary(&scanner, &percent, sampled)];
    let average = if sampled == 0 { 0.0 } else { key_bytes as f64 / sampled as f64 };
    out.push(format!("Total key length in bytes is {key_bytes} (avg len {average:.2})\n\n"));
    for stats in &type_stats {
        if let Some(key) = &stats.largest_key {
            out.push(format!(
                "Biggest {:>6} found '{key}' has {} {}\n",
                stats.name, stats.largest, stats.unit
            ));
        }
    }
    out.push("\n".to_owned());
    for stats in &type_stats {
        let share = if sampled == 0 { 0.0 } else { 100.0 * stats.keys as f64 / sampled as f64 };
        let average = if stats.keys == 0 { 0.0 } else { stats.total as f64 / stats.keys as f64 };
        out.push(format!(
            "{} {}s with {} {} ({share:05.2}% of keys, avg size {average:.2})\n",
            stats.keys, stats.name, stats.total, stats.unit
        ));
    }
    write_stdout(out.concat())
}

fn summary(scanner: &KeyScanner, percent: &str, sampled: u64) -> String {
    let so_far = if scanner.is_interrupted() { format!("{percent} ") } else { String::new() };
    format!("\n-------- summary -------\n\n{so_far}Sampled {sampled} keys in the keyspace!\n")
}

/// Returns `(key, index into type_stats, size)` for each key. Omits keys that no longer exist.
fn sizes(
    session: &mut Session,
    type_stats: &mut Vec<TypeStats>,
    keys: Vec<Vec<u8>>,
    by_memory: bool,
) -> Result<Vec<(Vec<u8>, usize, u64)>, CliError> {
    let types: Vec<_> = keys.iter().map(|key| vec![b"TYPE".to_vec(), key.clone()]).collect();
    let mut typed = Vec::new();
    for (key, reply) in keys.into_iter().zip(pipeline(session, &types)?) {
        let name = reply.lossy_text();
        if !matches!(reply, Frame::Status(_)) {
            return Err(CliError::failed(format!("TYPE returned an error: {name}")));
        }
        if name == "none" {
            continue;
        }
        let at = type_stats.iter().position(|stats| stats.name == name).unwrap_or_else(|| {
            type_stats.push(TypeStats::new(&name, None, if by_memory { "bytes" } else { "?" }));
            type_stats.len() - 1
        });
        typed.push((key, at));
    }
    let samples = session.options.samples;
    // There is no command for the length of an unknown type.
    let command_name =
        |at: usize| if by_memory { Some("MEMORY USAGE") } else { type_stats[at].length_command };
    let command = |(key, at): &(Vec<u8>, usize)| {
        let mut args: Vec<Vec<u8>> = command_name(*at)?.split(' ').map(Vec::from).collect();
        args.push(key.clone());
        if by_memory && samples > 0 {
            args.extend([b"SAMPLES".to_vec(), samples.to_string().into_bytes()]);
        }
        Some(args)
    };
    let commands: Vec<_> = typed.iter().filter_map(command).collect();
    let mut replies = pipeline(session, &commands)?.into_iter();
    let mut sized = Vec::new();
    for (key, at) in typed {
        let size = match command_name(at).map(|name| (name, replies.next())) {
            None => 0,
            Some((_, Some(Frame::Int(size)))) => size.unsigned_abs(),
            Some((name, _)) => {
                let key = String::from_utf8_lossy(&key);
                print_error(&format!("Warning:  {name} on '{key}' failed (may have changed type)"));
                0
            }
        };
        sized.push((key, at, size));
    }
    Ok(sized)
}

/// Prints the keys that the node has seen read most. Returns false if the server does not report that.
fn print_most_read(session: &mut Session) -> Result<bool, CliError> {
    let reply = session.call(&["INSPECT", "USAGE"])?;
    let Some(usage) = reply.text().and_then(UsageReply::from_json) else { return Ok(false) };
    let keys = usage.hottest.iter().filter(|key| i64::from(key.db) == session.options.db);
    let keys = keys.map(|key| (key.reads, unescape(&key.name)));
    let keys = keys.filter(|(_, name)| {
        session.options.pattern.as_ref().is_none_or(|it| glob::matches(it, name))
    });
    let lines = keys
        .take(HOT_KEYS_MAX)
        .map(|(reads, name)| hot_key_line(reads, &String::from_utf8_lossy(&quoted(&name))));
    let (seconds, lines) = (usage.milliseconds.div_ceil(1000), lines.collect::<String>());
    write_stdout(format!(
        "\n-------- summary -------\n\nSampled the reads on this node in the last {seconds} s. \
         Only its {} most read keys are known, across all databases.\n{lines}",
        usage.hottest.len()
    ))?;
    Ok(true)
}

fn hot_key_line(counter: impl Display, key: &str) -> String {
    format!("hot key found with counter: {counter}\tkeyname: {key}\n")
}

/// Finds the most frequently used keys according to the server's LFU counters, or else its sample of reads.
pub(super) fn hottest(session: &mut Session) -> Result<(), CliError> {
    let total = print_header(session, "hot")?;
    // A scan would add its own reads to the sample.
    let memory = Info::parse(&session.call(&["INFO", "memory"])?.lossy_text());
    let has_no_counters = memory.get("maxmemory_policy").is_some_and(|it| !it.ends_with("lfu"));
    if has_no_counters && print_most_read(session)? {
        return Ok(());
    }
    let mut scanner = KeyScanner::new();
    // Sorted by ascending frequency.
    let mut hottest: Vec<(i64, String)> = Vec::new();
    let (mut sampled, mut percent) = (0, progress(0, total));
    while let Some(keys) = scanner.next_batch(session)? {
        percent = progress(sampled, total);
        let command = |key: &Vec<u8>| vec![b"OBJECT".to_vec(), b"FREQ".to_vec(), key.clone()];
        let replies = pipeline(session, &keys.iter().map(command).collect::<Vec<_>>())?;
        for (key, reply) in keys.into_iter().zip(replies) {
            sampled += 1;
            if sampled % KEYS_PER_PROGRESS_LINE == 0 {
                write_stdout(format!("{percent} Sampled {sampled} keys so far\n"))?;
            }
            let frequency = match reply {
                Frame::Int(counter) => counter,
                Frame::Error(text) if !text.starts_with(b"ERR no such key") => {
                    return Err(CliError::failed(format!(
                        "Error: {}",
                        String::from_utf8_lossy(&text)
                    )));
                }
                _ => continue, // the key was deleted
            };
            let at = hottest.partition_point(|(other, _)| *other < frequency);
            if frequency == 0 || (hottest.len() == HOT_KEYS_MAX && at == 0) {
                continue;
            }
            let key = String::from_utf8_lossy(&quoted(&key)).into_owned();
            write_stdout(format!(
                "{percent} Hot key '{key}' found so far with counter {frequency}\n"
            ))?;
            hottest.insert(at, (frequency, key));
            if hottest.len() > HOT_KEYS_MAX {
                hottest.remove(0);
            }
        }
        scanner.pause(session);
    }
    let mut out = vec![summary(&scanner, &percent, sampled)];
    for (frequency, key) in hottest.iter().rev() {
        out.push(hot_key_line(frequency, key));
    }
    write_stdout(out.concat())
}
