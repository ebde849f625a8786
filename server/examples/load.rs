//! A closed-loop load for comparisons: each connection sends so many units at once, and the next ones when all of those are answered, as
//! redis-benchmark does. A unit is one command or several that belong together; its time runs from when it was sent to its last reply.
//!
//! Usage: `load [OPTIONS] -- COMMAND WORD.. [; COMMAND WORD..]`. In a word `__data__` stands for a value, `__rand__` for a number below
//! `--keys`, and `__unit__` for one that is the same all over the unit. Prints one line of JSON. `load --null PORT` is a server that says
//! OK to whatever comes: what it costs is what any server costs. With `--log FILE` it syncs what has come before it says so.

#![allow(clippy::print_stdout)] // what it is for

use std::collections::VecDeque;
use std::error::Error;
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Parser;
use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};

/// See the file's head.
#[derive(Parser)]
struct Arguments {
    /// Where the servers listen; connections take turns.
    #[arg(long, value_delimiter = ',', default_value = "6379")]
    port: Vec<u16>,
    #[arg(long, default_value_t = 50)]
    connections: usize,
    /// Units that a connection sends at once.
    #[arg(long, default_value_t = 1)]
    pipeline: usize,
    /// Units in all.
    #[arg(long, default_value_t = 100_000)]
    units: u64,
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// Of a value.
    #[arg(long, default_value_t = 64)]
    bytes: usize,
    /// Numbers count up: each key comes once.
    #[arg(long)]
    fill: bool,
    /// Numbers are drawn by Zipf's law: the one at place n comes 1/n times as often as the first.
    #[arg(long)]
    zipf: bool,
    /// Of a number, with zeros in front: where none may be, a word may begin with another digit.
    #[arg(long, default_value_t = 12)]
    digits: usize,
    /// Be a server that says OK to everything, on this port.
    #[arg(long)]
    null: Option<u16>,
    /// As that server, sync all that comes into this file before it is answered.
    #[arg(long, requires = "null")]
    log: Option<PathBuf>,
    #[arg(last = true)]
    words: Vec<String>,
}

type Outcome<T> = Result<T, Box<dyn Error>>;

/// What a unit is made of.
enum Part {
    Bytes(Vec<u8>),
    /// A number of its own.
    Random,
    /// That of the unit.
    Unit,
}

/// The bytes of a unit, and how many replies it gets.
fn unit_of(words: &[String], value: &str, digits: usize) -> (Vec<Part>, u64) {
    let (mut parts, mut bytes, mut replies) = (Vec::new(), Vec::new(), 0);
    for command in words.split(|word| word == ";") {
        replies += 1;
        bytes.extend(format!("*{}\r\n", command.len()).into_bytes());
        for word in command {
            let word = word.replace("__data__", value);
            let mut rest = word.as_str();
            let numbers = word.matches("__rand__").count() + word.matches("__unit__").count();
            let length = word.len() - numbers * "__rand__".len() + numbers * digits;
            bytes.extend(format!("${length}\r\n").into_bytes());
            while let Some(at) =
                rest.find("__rand__").into_iter().chain(rest.find("__unit__")).min()
            {
                let (before, number) = rest.split_at(at);
                bytes.extend(before.as_bytes());
                parts.push(Part::Bytes(std::mem::take(&mut bytes)));
                parts.push(if number.starts_with("__rand__") { Part::Random } else { Part::Unit });
                rest = &number["__rand__".len()..];
            }
            bytes.extend(rest.as_bytes());
            bytes.extend(b"\r\n");
        }
    }
    parts.push(Part::Bytes(bytes));
    (parts, replies)
}

/// Counts whole messages of RESP2 as they come.
#[derive(Default)]
struct Messages {
    /// What is left of the one that has begun: parts, and bytes of the present part.
    parts: u64,
    bytes: usize,
    line: Vec<u8>,
    errors: u64,
}

impl Messages {
    fn count(&mut self, mut bytes: &[u8]) -> Outcome<u64> {
        let mut whole = 0;
        while !bytes.is_empty() {
            if self.bytes > 0 {
                let taken = self.bytes.min(bytes.len());
                (self.bytes, bytes) = (self.bytes - taken, &bytes[taken..]);
                if self.bytes > 0 {
                    break;
                }
            } else {
                let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else {
                    self.line.extend_from_slice(bytes);
                    break;
                };
                self.line.extend_from_slice(&bytes[..end]);
                bytes = &bytes[end + 1..];
                let line = &self.line;
                let length =
                    || Ok::<i64, Box<dyn Error>>(std::str::from_utf8(&line[1..])?.trim().parse()?);
                self.parts = self.parts.max(1);
                match line.first() {
                    Some(b'$') => {
                        self.bytes = usize::try_from(length()?).map_or(0, |length| length + 2);
                    }
                    Some(b'*') => self.parts += u64::try_from(length()?).unwrap_or(0),
                    Some(b'-') => self.errors += 1,
                    Some(b'+' | b':') => {}
                    _ => return Err("this is no RESP".into()),
                }
                self.line.clear();
                if self.bytes > 0 {
                    continue;
                }
            }
            self.parts -= 1;
            whole += u64::from(self.parts == 0);
        }
        Ok(whole)
    }
}

struct Connection {
    stream: TcpStream,
    unsent: Vec<u8>,
    /// When each unit was sent that is not answered, and replies that belong to the first of them.
    sent: VecDeque<Instant>,
    replies: u64,
    messages: Messages,
}

impl Connection {
    fn new(stream: TcpStream) -> Outcome<Self> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        let messages = Messages::default();
        Ok(Self { stream, unsent: Vec::new(), sent: VecDeque::new(), replies: 0, messages })
    }

    /// Reads all that is there, and notes what each unit took that has all its replies.
    fn receive(&mut self, bytes: &mut [u8], replies: u64, took: &mut Vec<Duration>) -> Outcome<()> {
        loop {
            let count = match self.stream.read(bytes) {
                Ok(0) => return Err("the server closed a connection".into()),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            };
            self.replies += self.messages.count(&bytes[..count])?;
            let now = Instant::now();
            while self.replies >= replies {
                self.replies -= replies;
                took.push(now - self.sent.pop_front().ok_or("a reply too many")?);
            }
            if self.sent.is_empty() {
                return Ok(()); // to ask for more would make the load slower than the servers
            }
        }
    }

    /// Sends what the system takes.
    fn flush(&mut self) -> Outcome<()> {
        match self.stream.write(&self.unsent) {
            Ok(written) => drop(self.unsent.drain(..written)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}

struct Draw(u64);

impl Draw {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 >> 8
    }

    fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }

    /// By Zipf's law, as the inverse of its distribution has it when numbers are dense.
    fn zipf_below(&mut self, end: u64) -> u64 {
        let share = self.next() as f64 / (1_u64 << 56) as f64;
        ((end as f64).powf(share) as u64 - 1).min(end - 1)
    }
}

fn watch(poll: &impl std::os::fd::AsFd, stream: &TcpStream, at: usize) -> Outcome<()> {
    let events = EventFlags::IN | EventFlags::OUT | EventFlags::ET;
    Ok(epoll::add(poll, stream, EventData::new_u64(at as u64), events)?)
}

fn main() -> Outcome<()> {
    let arguments = Arguments::parse();
    if let Some(port) = arguments.null {
        return say_ok(port, arguments.log.as_deref().map(Log::create).transpose()?);
    }
    let mut draw = Draw(0x9E37_79B9_7F4A_7C15);
    let value: String =
        (0..arguments.bytes).map(|_| char::from(b'0' + draw.below(75) as u8)).collect();
    let value = value.replace('_', "-");
    let (unit, replies) = unit_of(&arguments.words, &value, arguments.digits);
    let digits = arguments.digits;
    let poll = epoll::create(CreateFlags::CLOEXEC)?;
    let mut connections = Vec::new();
    for at in 0..arguments.connections {
        let port = arguments.port[at % arguments.port.len()];
        let connection = Connection::new(TcpStream::connect(("127.0.0.1", port))?)?;
        watch(&poll, &connection.stream, at)?;
        connections.push(connection);
    }
    let (mut begun, mut took) = (0, Vec::with_capacity(usize::try_from(arguments.units)?));
    let (mut events, mut bytes, began) =
        (Vec::with_capacity(1024), vec![0; 256 << 10], Instant::now());
    while (took.len() as u64) < arguments.units {
        events.clear();
        epoll::wait(&poll, spare_capacity(&mut events), None)?;
        for event in &events {
            let connection = &mut connections[usize::try_from(event.data.u64())?];
            connection.receive(&mut bytes, replies, &mut took)?;
            if connection.sent.is_empty() {
                while connection.sent.len() < arguments.pipeline && begun < arguments.units {
                    let number = if arguments.fill {
                        begun % arguments.keys
                    } else {
                        draw.below(arguments.keys)
                    };
                    for part in &unit {
                        let number = match part {
                            Part::Bytes(bytes) => {
                                connection.unsent.extend(bytes);
                                continue;
                            }
                            Part::Random if arguments.zipf => draw.zipf_below(arguments.keys),
                            Part::Random => draw.below(arguments.keys),
                            Part::Unit => number,
                        };
                        write!(connection.unsent, "{number:0digits$}")?;
                    }
                    begun += 1;
                    connection.sent.push_back(Instant::now());
                }
            }
            if !connection.unsent.is_empty() {
                connection.flush()?;
            }
        }
    }
    report(&mut took, began.elapsed(), connections.iter().map(|it| it.messages.errors).sum());
    Ok(())
}

fn report(took: &mut [Duration], all: Duration, errors: u64) {
    took.sort_unstable();
    let at = |share: f64| took[((took.len() - 1) as f64 * share) as usize].as_secs_f64() * 1e3;
    println!(
        r#"{{"units": {}, "seconds": {}, "p50": {:.4}, "p99": {:.4}, "p999": {:.4}, "errors": {errors}}}"#,
        took.len(),
        all.as_secs_f64(),
        at(0.5),
        at(0.99),
        at(0.999),
    );
}

/// The least that a log can do: it overwrites one file round and round, which needs neither room nor metadata.
struct Log {
    file: File,
    offset: u64,
    unwritten: Vec<u8>,
    /// Connections that wait for the next sync.
    waiting: Vec<usize>,
}

impl Log {
    const BYTES: u64 = 16 << 20;

    fn create(path: &Path) -> Outcome<Self> {
        let mut file = File::create(path)?;
        std::io::copy(&mut std::io::repeat(0).take(Self::BYTES), &mut file)?;
        file.sync_all()?;
        Ok(Self { file, offset: 0, unwritten: Vec::new(), waiting: Vec::new() })
    }

    /// Syncs, and answers who has waited for that.
    fn commit(&mut self, connections: &mut [Option<Connection>]) -> Outcome<()> {
        self.file.write_all_at(&self.unwritten, self.offset)?;
        self.file.sync_data()?;
        self.offset = (self.offset + self.unwritten.len() as u64) % Self::BYTES;
        self.unwritten.clear();
        for at in self.waiting.drain(..) {
            connections[at].as_mut().map_or(Ok(()), Connection::flush)?;
        }
        Ok(())
    }
}

fn say_ok(port: u16, mut log: Option<Log>) -> Outcome<()> {
    let listener = TcpListener::bind(("127.0.0.1", port))?;
    let poll = epoll::create(CreateFlags::CLOEXEC)?;
    epoll::add(&poll, &listener, EventData::new_u64(u64::MAX), EventFlags::IN)?;
    let mut connections: Vec<Option<Connection>> = Vec::new();
    let (mut events, mut bytes) = (Vec::with_capacity(1024), vec![0; 256 << 10]);
    loop {
        events.clear();
        // All that comes without waiting shares a sync.
        let due = log.as_mut().filter(|log| !log.waiting.is_empty());
        let patience = due.is_some().then(Timespec::default);
        epoll::wait(&poll, spare_capacity(&mut events), patience.as_ref())?;
        if let Some(log) = due.filter(|_| events.is_empty()) {
            log.commit(&mut connections)?;
        }
        for event in &events {
            let at = event.data.u64();
            if at == u64::MAX {
                let connection = Connection::new(listener.accept()?.0)?;
                epoll::add(
                    &poll,
                    &connection.stream,
                    EventData::new_u64(connections.len() as u64),
                    EventFlags::IN,
                )?;
                connections.push(Some(connection));
                continue;
            }
            let at = usize::try_from(at)?;
            let Some(connection) = &mut connections[at] else { continue };
            match connection.stream.read(&mut bytes) {
                Ok(count) if count > 0 => {
                    let whole = connection.messages.count(&bytes[..count])?;
                    (0..whole).for_each(|_| connection.unsent.extend(b"+OK\r\n"));
                    if let Some(log) = &mut log {
                        log.unwritten.extend(&bytes[..count]);
                        log.waiting.push(at);
                    } else {
                        connection.flush()?;
                    }
                }
                _ => connections[at] = None,
            }
        }
    }
}
