//! Modes that go through all keys: `--scan`, `--bigkeys`, `--memkeys` and `--hotkeys`. They read, and ask for little at a time.

use std::thread::sleep;

use steadfast_core::base::quoting::quoted;
use steadfast_server::resp::Frame;

use super::Stop;
use super::interrupts::Interrupts;
use super::print::{Form, complain, say};
use super::session::Session;

/// After so many steps there is a pause, if one was asked for.
const STEPS_BETWEEN_PAUSES: u64 = 100;
/// How often a search tells how far it is.
const KEYS_BETWEEN_NEWS: u64 = 1_000_000;
/// How many of the hottest keys are told.
const HOTTEST: usize = 16;

/// Steps through the keys.
struct Walk {
    cursor: Vec<u8>,
    steps: u64,
    interrupts: Option<Interrupts>,
}

impl Walk {
    fn new() -> Self {
        Self { cursor: b"0".into(), steps: 0, interrupts: Interrupts::noted().ok() }
    }

    fn is_interrupted(&self) -> bool {
        self.interrupts.as_ref().is_some_and(Interrupts::was_hit)
    }

    /// Some keys; none after the last ones.
    fn step(&mut self, session: &mut Session) -> Result<Option<Vec<Vec<u8>>>, Stop> {
        if self.steps > 0 && (self.cursor == b"0" || self.is_interrupted()) {
            return Ok(None);
        }
        let mut words = vec![b"SCAN".to_vec(), self.cursor.clone()];
        if let Some(pattern) = &session.options.pattern {
            words.extend([b"MATCH".to_vec(), pattern.clone()]);
        }
        words.extend([b"COUNT".to_vec(), session.options.count.to_string().into_bytes()]);
        let mut parts = match session.call(&words)? {
            Frame::Error(text) => {
                let text = String::from_utf8_lossy(&text);
                return Err(Stop::failed(format!("SCAN error: {text}")));
            }
            answer => answer.into_elements().into_iter(),
        };
        let (Some(Frame::Bulk(cursor)), Some(keys), None) =
            (parts.next(), parts.next(), parts.next())
        else {
            return Err(Stop::failed("The server's answer to SCAN is none"));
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
pub(super) fn scan(session: &mut Session) -> Result<(), Stop> {
    let mut walk = Walk::new();
    while let Some(keys) = walk.step(session)? {
        let mut out = Vec::new();
        for key in keys {
            let for_people = session.options.printer.form == Form::Standard;
            out.extend(if for_people { quoted(&key) } else { key });
            out.push(b'\n');
        }
        say(out)?;
        sleep(session.options.interval);
    }
    Ok(())
}

/// Asks the same of many keys at once.
fn ask_all(session: &mut Session, commands: &[Vec<Vec<u8>>]) -> Result<Vec<Frame>, Stop> {
    for command in commands {
        session.send(command)?;
    }
    commands.iter().map(|_| session.receive()).collect()
}

fn begin(session: &mut Session, wanted: &str) -> Result<u64, Stop> {
    let total = match session.call(&["DBSIZE"])? {
        Frame::Int(total) => total.unsigned_abs(),
        answer => {
            let why = String::from_utf8_lossy(answer.text().unwrap_or_default()).into_owned();
            return Err(Stop::failed(format!("Couldn't determine DBSIZE: {why}")));
        }
    };
    say(format!(
        "\n# Scanning the entire keyspace to find {wanted} keys as well as
# average sizes per key type.  You can use -i 0.1 to sleep 0.1 sec
# per 100 SCAN commands (not usually needed).\n\n"
    ))?;
    Ok(total)
}

/// `[12.34%]`
fn progress(sampled: u64, total: u64) -> String {
    let share = if total == 0 { 0.0 } else { 100.0 * sampled as f64 / total as f64 };
    format!("[{share:05.2}%]")
}

/// What was found of a type.
struct Kind {
    name: String,
    /// The command that counts its elements, and what they are called.
    counted_by: Option<&'static str>,
    unit: &'static str,
    largest: u64,
    largest_key: Option<String>,
    keys: u64,
    total: u64,
}

impl Kind {
    fn new(name: &str, counted_by: Option<&'static str>, unit: &'static str) -> Self {
        let name = name.to_owned();
        Self { name, counted_by, unit, largest: 0, largest_key: None, keys: 0, total: 0 }
    }
}

/// In the order in which redis-cli 7.0 tells of them.
const KINDS: [(&str, &str, &str); 6] = [
    ("list", "LLEN", "items"),
    ("hash", "HLEN", "fields"),
    ("string", "STRLEN", "bytes"),
    ("stream", "XLEN", "entries"),
    ("set", "SCARD", "members"),
    ("zset", "ZCARD", "members"),
];

/// Finds the key of each type with the most elements, or that takes the most memory.
pub(super) fn largest(session: &mut Session, by_memory: bool) -> Result<(), Stop> {
    let total = begin(session, "biggest")?;
    let of_row =
        |(name, by, unit)| Kind::new(name, Some(by), if by_memory { "bytes" } else { unit });
    let mut kinds: Vec<Kind> = KINDS.into_iter().map(of_row).collect();
    let mut walk = Walk::new();
    let (mut sampled, mut letters, mut shown) = (0, 0, progress(0, total));
    while let Some(keys) = walk.step(session)? {
        shown = progress(sampled, total);
        let sized = sizes(session, &mut kinds, keys, by_memory)?;
        for (key, at, size) in sized {
            let Some(kind) = kinds.get_mut(at) else { continue };
            kind.total += size;
            kind.keys += 1;
            letters += key.len();
            sampled += 1;
            if kind.largest < size {
                let name = String::from_utf8_lossy(&quoted(&key)).into_owned();
                say(format!(
                    "{shown} Biggest {:<6} found so far '{name}' with {size} {}\n",
                    kind.name, kind.unit
                ))?;
                (kind.largest, kind.largest_key) = (size, Some(name));
            }
            if sampled % KEYS_BETWEEN_NEWS == 0 {
                say(format!("{shown} Sampled {sampled} keys so far\n"))?;
            }
        }
        walk.pause(session);
    }
    let mut out = vec![summary(&walk, &shown, sampled)];
    let average = if sampled == 0 { 0.0 } else { letters as f64 / sampled as f64 };
    out.push(format!("Total key length in bytes is {letters} (avg len {average:.2})\n\n"));
    for kind in &kinds {
        if let Some(key) = &kind.largest_key {
            out.push(format!(
                "Biggest {:>6} found '{key}' has {} {}\n",
                kind.name, kind.largest, kind.unit
            ));
        }
    }
    out.push("\n".to_owned());
    for kind in &kinds {
        let share = if sampled == 0 { 0.0 } else { 100.0 * kind.keys as f64 / sampled as f64 };
        let average = if kind.keys == 0 { 0.0 } else { kind.total as f64 / kind.keys as f64 };
        out.push(format!(
            "{} {}s with {} {} ({share:05.2}% of keys, avg size {average:.2})\n",
            kind.keys, kind.name, kind.total, kind.unit
        ));
    }
    say(out.concat())
}

fn summary(walk: &Walk, shown: &str, sampled: u64) -> String {
    let so_far = if walk.is_interrupted() { format!("{shown} ") } else { String::new() };
    format!("\n-------- summary -------\n\n{so_far}Sampled {sampled} keys in the keyspace!\n")
}

/// Keys with the place of their type among `kinds`, and their size. Those that are gone by now are left out.
fn sizes(
    session: &mut Session,
    kinds: &mut Vec<Kind>,
    keys: Vec<Vec<u8>>,
    by_memory: bool,
) -> Result<Vec<(Vec<u8>, usize, u64)>, Stop> {
    let types: Vec<_> = keys.iter().map(|key| vec![b"TYPE".to_vec(), key.clone()]).collect();
    let mut typed = Vec::new();
    for (key, answer) in keys.into_iter().zip(ask_all(session, &types)?) {
        let name = match &answer {
            Frame::Status(name) => String::from_utf8_lossy(name).into_owned(),
            other => {
                let why = String::from_utf8_lossy(other.text().unwrap_or_default());
                return Err(Stop::failed(format!("TYPE returned an error: {why}")));
            }
        };
        if name == "none" {
            continue;
        }
        let at = kinds.iter().position(|kind| kind.name == name).unwrap_or_else(|| {
            kinds.push(Kind::new(&name, None, if by_memory { "bytes" } else { "?" }));
            kinds.len() - 1
        });
        typed.push((key, at));
    }
    let samples = session.options.samples;
    let command = |(key, at): &(Vec<u8>, usize)| {
        let counted_by = kinds.get(*at).and_then(|kind| kind.counted_by);
        let mut words = match counted_by {
            _ if by_memory => vec![b"MEMORY".to_vec(), b"USAGE".to_vec(), key.clone()],
            Some(by) => vec![by.as_bytes().to_vec(), key.clone()],
            None => return None, // a type that nobody knows to count
        };
        if by_memory && samples > 0 {
            words.extend([b"SAMPLES".to_vec(), samples.to_string().into_bytes()]);
        }
        Some(words)
    };
    let commands: Vec<_> = typed.iter().map(command).collect();
    let asked: Vec<_> = commands.iter().flatten().cloned().collect();
    let mut answers = ask_all(session, &asked)?.into_iter();
    let mut sized = Vec::new();
    for ((key, at), command) in typed.into_iter().zip(commands) {
        let size = match command.map(|command| (answers.next(), command)) {
            None => 0,
            Some((Some(Frame::Int(size)), _)) => size.unsigned_abs(),
            Some((_, command)) => {
                let by =
                    String::from_utf8_lossy(command.first().map_or(b"", |by| &**by)).into_owned();
                let by = if by_memory { "MEMORY USAGE".to_owned() } else { by };
                let key = String::from_utf8_lossy(&key);
                complain(&format!("Warning:  {by} on '{key}' failed (may have changed type)"));
                0
            }
        };
        sized.push((key, at, size));
    }
    Ok(sized)
}

/// Finds the keys that are used most often, as the server's LFU counts.
pub(super) fn hottest(session: &mut Session) -> Result<(), Stop> {
    let total = begin(session, "hot")?;
    let mut walk = Walk::new();
    // The coldest first.
    let mut hottest: Vec<(i64, String)> = Vec::new();
    let (mut sampled, mut shown) = (0, progress(0, total));
    while let Some(keys) = walk.step(session)? {
        shown = progress(sampled, total);
        let command = |key: &Vec<u8>| vec![b"OBJECT".to_vec(), b"FREQ".to_vec(), key.clone()];
        let answers = ask_all(session, &keys.iter().map(command).collect::<Vec<_>>())?;
        for (key, answer) in keys.into_iter().zip(answers) {
            sampled += 1;
            if sampled % KEYS_BETWEEN_NEWS == 0 {
                say(format!("{shown} Sampled {sampled} keys so far\n"))?;
            }
            let uses = match answer {
                Frame::Int(uses) => uses,
                Frame::Error(text) if !text.starts_with(b"ERR no such key") => {
                    return Err(Stop::failed(format!("Error: {}", String::from_utf8_lossy(&text))));
                }
                _ => continue, // it was deleted
            };
            let at = hottest.partition_point(|(other, _)| *other < uses);
            if uses == 0 || (hottest.len() == HOTTEST && at == 0) {
                continue;
            }
            let key = String::from_utf8_lossy(&quoted(&key)).into_owned();
            say(format!("{shown} Hot key '{key}' found so far with counter {uses}\n"))?;
            hottest.insert(at, (uses, key));
            if hottest.len() > HOTTEST {
                hottest.remove(0);
            }
        }
        walk.pause(session);
    }
    let mut out = vec![summary(&walk, &shown, sampled)];
    for (uses, key) in hottest.iter().rev() {
        out.push(format!("hot key found with counter: {uses}\tkeyname: {key}\n"));
    }
    say(out.concat())
}
