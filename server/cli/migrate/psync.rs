//! A running Redis, as its replicas see it: its whole state, then every command that changes it. The place in that stream is kept here, so
//! that a link that breaks is taken up where it broke, and nothing is applied twice. What is acknowledged to it is on the disk of the node
//! that is written to: a WAIT there counts.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use steadfast_server::import::ImportError;
use steadfast_server::import::feed::{Feed, Step, Stop};
use steadfast_server::redis_format::{Input, RdbReader, ReadError, next_command};
use steadfast_server::resp::encode_command;
use tokio::sync::watch;

use crate::client::{self, Place, Stream, Unreached};

/// A read is given up after so long, to see whether there is something else to do.
pub(super) const LOOK_UP: Duration = Duration::from_millis(100);
const ACKNOWLEDGED_EACH: Duration = Duration::from_secs(1);
/// A primary says something each ten seconds.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const TRY_AGAIN: Duration = Duration::from_millis(500);
/// Bytes behind a state whose length was not known when it began.
const END_MARK_BYTES: usize = 40;

/// Where it is, and how to get in.
#[derive(Clone)]
pub(super) struct Source {
    /// Answers are to be waited for no longer than `LOOK_UP`.
    pub(super) place: Place,
    pub(super) user: String,
    pub(super) password: Option<String>,
}

/// What the thread that reads and the task that writes tell each other.
#[derive(Default)]
pub(super) struct Progress {
    /// The place in the stream up to which all is on the node's disk.
    pub(super) confirmed: AtomicU64,
    /// Nothing more is wanted.
    pub(super) ended: AtomicBool,
}

/// A connection. While commands come it says each second how far they are applied.
struct Link {
    stream: Stream,
    progress: Arc<Progress>,
    acknowledges: bool,
    acknowledged: Instant,
    heard: Instant,
}

impl Link {
    fn write(&mut self, words: &[&str]) -> io::Result<()> {
        let mut request = Vec::new();
        encode_command(words, &mut request);
        self.stream.write_all(&request)?;
        self.stream.flush()
    }

    fn acknowledge(&mut self) -> io::Result<()> {
        self.acknowledged = Instant::now();
        let confirmed = self.progress.confirmed.load(Ordering::Acquire);
        self.write(&["REPLCONF", "ACK", &confirmed.to_string()])
    }
}

impl Read for Link {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if self.progress.ended.load(Ordering::Relaxed) {
                return Ok(0);
            }
            if self.acknowledges && self.acknowledged.elapsed() >= ACKNOWLEDGED_EACH {
                self.acknowledge()?;
            }
            match self.stream.read(buffer) {
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
                    ) =>
                {
                    if self.heard.elapsed() > SILENCE_MAX {
                        return Err(io::Error::new(io::ErrorKind::TimedOut, "it says nothing"));
                    }
                }
                read => {
                    self.heard = Instant::now();
                    return read;
                }
            }
        }
    }
}

/// Why a conversation ended.
#[derive(Debug, thiserror::Error)]
enum Broken {
    /// The network, or the other end is gone: it may work again.
    #[error("{0}")]
    Link(String),
    /// It will not.
    #[error("{0}")]
    Refused(String),
}

impl From<io::Error> for Broken {
    fn from(error: io::Error) -> Self {
        Self::Link(error.to_string())
    }
}

impl From<Unreached> for Broken {
    fn from(why: Unreached) -> Self {
        match why {
            // A certificate that is not believed now will not be later.
            Unreached::Socket(error) if error.kind() == io::ErrorKind::InvalidData => {
                Self::Refused(format!("no TLS with it: {error}"))
            }
            Unreached::Socket(error) => error.into(),
            Unreached::Tls(error) => Self::Refused(error.to_string()),
        }
    }
}

impl From<ReadError> for Broken {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Ended { .. } => Self::Link("it closed the connection".to_owned()),
            ReadError::Io(error) => error.into(),
            ReadError::Unsupported(_) => Self::Refused(error.to_string()),
            ReadError::Damaged { .. } => {
                Self::Refused(format!("what it sends is damaged: {error}"))
            }
        }
    }
}

impl Source {
    fn broken(&self, why: Broken) -> ImportError {
        ImportError::Primary { address: self.place.shown(), source: why.into() }
    }

    fn connect(&self, progress: &Arc<Progress>) -> Result<Input<Link>, Broken> {
        let stream = client::Link::open(&self.place)?.into_stream();
        let (progress, now) = (Arc::clone(progress), Instant::now());
        let link = Link { stream, progress, acknowledges: false, acknowledged: now, heard: now };
        let mut input = Input::new(link, 0);
        if let Some(password) = &self.password {
            let words = match &*self.user {
                "" => vec!["AUTH", password],
                user => vec!["AUTH", user, password],
            };
            expect(&mut input, &words)?;
        }
        expect(&mut input, &["PING"])?;
        Ok(input)
    }

    /// Copies and follows it until nobody wants more.
    pub(super) fn follow(&self, progress: &Arc<Progress>, feed: &mut Feed) -> Result<(), Stop> {
        let begun = self.begin(progress, feed);
        let (mut input, mut id) = begun.map_err(|stop| match stop {
            Ok(broken) => Stop::Failed(self.broken(broken)),
            Err(stop) => stop,
        })?;
        let mut done = input.at();
        loop {
            let broken = loop {
                if input.is_drained() {
                    feed.flush()?;
                }
                match next_command(&mut input) {
                    Ok(Some(words)) => {
                        done = input.at();
                        feed.push(Step::Command(words, done))?;
                    }
                    Ok(None) => break Broken::Link("it closed the connection".to_owned()),
                    Err(error) => break error.into(),
                }
            };
            if progress.ended.load(Ordering::Relaxed) {
                return Ok(());
            }
            if let Broken::Refused(_) = broken {
                return Err(Stop::Failed(self.broken(broken)));
            }
            feed.push(Step::Note(format!("{}; trying to go on", self.broken(broken))))?;
            feed.flush()?;
            input = loop {
                match self.resume(progress, &mut id, done) {
                    Ok(input) => break input,
                    Err(Broken::Link(_)) if progress.ended.load(Ordering::Relaxed) => {
                        return Ok(());
                    }
                    Err(Broken::Link(_)) => sleep(TRY_AGAIN),
                    Err(refused) => {
                        return Err(Stop::Failed(self.broken(refused)));
                    }
                }
            };
            feed.push(Step::Note("the link is back, and nothing was missed".to_owned()))?;
        }
    }

    /// Gets the whole state; answers the connection, where commands follow, and the name of their stream.
    fn begin(
        &self,
        progress: &Arc<Progress>,
        feed: &mut Feed,
    ) -> Result<(Input<Link>, String), Result<Broken, Stop>> {
        let mut input = self.introduce(progress).map_err(Ok)?;
        let answer = ask(&mut input, &["PSYNC", "?", "-1"]).map_err(Ok)?;
        let words: Vec<&str> = answer.split(' ').collect();
        let unexpected = || Ok(Broken::Refused(format!("it answers PSYNC with `{answer}`")));
        let &["+FULLRESYNC", id, offset] = &words[..] else { return Err(unexpected()) };
        let offset = offset.parse().map_err(|_| unexpected())?;
        let id = id.to_owned();
        let head = skip_to_line(&mut input).map_err(Ok)?;
        let mark = head.strip_prefix("$EOF:").map(str::to_owned);
        let length: Option<u64> = head.strip_prefix('$').and_then(|text| text.parse().ok());
        if mark.is_none() && length.is_none() {
            return Err(Ok(Broken::Refused(format!(
                "it sends `{head}` in the place of its state"
            ))));
        }
        let begins = input.at();
        let read = |error: ReadError| Ok(error.into());
        let mut rdb = RdbReader::new(&mut input).map_err(read)?;
        while let Some(item) = rdb.next_item().map_err(read)? {
            feed.push(Step::Item(item)).map_err(Err)?;
        }
        let is_at_end = match mark {
            Some(mark) => {
                let end: [u8; END_MARK_BYTES] = input.array().map_err(read)?;
                end == *mark.as_bytes()
            }
            None => Some(input.at() - begins) == length,
        };
        if !is_at_end {
            let why = "its state does not end where it should";
            return Err(Ok(Broken::Refused(why.to_owned())));
        }
        input.renumber(offset);
        progress.confirmed.store(offset, Ordering::Release);
        feed.push(Step::Copied(offset)).and_then(|()| feed.flush()).map_err(Err)?;
        let link = input.source();
        link.acknowledges = true;
        link.acknowledge().map_err(|error| Ok(error.into()))?; // a primary that sent its state from memory waits for this
        Ok((input, id))
    }

    /// Connects as a replica does.
    fn introduce(&self, progress: &Arc<Progress>) -> Result<Input<Link>, Broken> {
        let mut input = self.connect(progress)?;
        // An old one may not know what it is told here; it matters to people alone.
        ask(&mut input, &["REPLCONF", "listening-port", "0"])?;
        // Valkey 9 sends hashes with field deadlines only to a replica that names such a release. Redis answers with an error.
        ask(&mut input, &["REPLCONF", "version", "9.1.0"])?;
        expect(&mut input, &["REPLCONF", "capa", "eof", "capa", "psync2"])?;
        Ok(input)
    }

    /// Takes up the stream behind `done`.
    fn resume(
        &self,
        progress: &Arc<Progress>,
        id: &mut String,
        done: u64,
    ) -> Result<Input<Link>, Broken> {
        let mut input = self.introduce(progress)?;
        let answer = ask(&mut input, &["PSYNC", id, &(done + 1).to_string()])?;
        let mut words = answer.split(' ');
        match words.next() {
            Some("+CONTINUE") => {
                if let Some(new) = words.next() {
                    new.clone_into(id); // another primary has taken over
                }
                input.renumber(done);
                input.source().acknowledges = true;
                Ok(input)
            }
            Some("+FULLRESYNC") => Err(Broken::Refused(
                "it was restarted, or keeps too little of what it has sent (repl-backlog-size), and would have to send everything anew"
                    .to_owned(),
            )),
            _ if answer.starts_with("-LOADING") || answer.starts_with("-NOMASTERLINK") => {
                Err(Broken::Link(answer))
            }
            _ => Err(Broken::Refused(format!("it answers PSYNC with `{answer}`"))),
        }
    }

    /// Tells again and again how far its stream is: how often it was asked, and what it said last; none if it can't be asked.
    pub(super) fn watch(&self, progress: &Arc<Progress>, tells: &watch::Sender<Seen>) {
        let mut connected: Option<Input<Link>> = None;
        while !progress.ended.load(Ordering::Relaxed) {
            let asked = match connected.take() {
                Some(input) => Ok(input),
                None => self.connect(progress),
            };
            let offset = asked.and_then(|mut input| {
                let offset = offset_of(&mut input)?;
                connected = Some(input);
                Ok(offset)
            });
            tells.send_modify(|seen| {
                *seen = Seen { asked: seen.asked + 1, offset: offset.ok() };
            });
            sleep(LOOK_UP);
        }
    }
}

/// What is known of how far the source's stream is.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Seen {
    pub(super) asked: u64,
    pub(super) offset: Option<u64>,
}

fn offset_of(input: &mut Input<Link>) -> Result<u64, Broken> {
    let head = ask(input, &["INFO", "replication"])?;
    let length = head.strip_prefix('$').and_then(|text| text.parse().ok());
    let length: u64 = length.ok_or_else(|| Broken::Refused(head.clone()))?;
    let text = input.bytes(length + 2)?;
    let text = String::from_utf8_lossy(&text);
    let offset = text.lines().find_map(|line| line.strip_prefix("master_repl_offset:"));
    let offset = offset.and_then(|number| number.trim().parse().ok());
    offset.ok_or_else(|| Broken::Refused("it does not say how far it is".to_owned()))
}

/// The first line of an answer.
fn ask(input: &mut Input<Link>, words: &[&str]) -> Result<String, Broken> {
    input.source().write(words)?;
    skip_to_line(input)
}

/// The next line that is not empty: a primary that prepares its state says so by empty ones.
fn skip_to_line(input: &mut Input<Link>) -> Result<String, Broken> {
    loop {
        let line = input.line()?;
        if !line.is_empty() {
            return Ok(String::from_utf8_lossy(&line).into_owned());
        }
    }
}

fn expect(input: &mut Input<Link>, words: &[&str]) -> Result<(), Broken> {
    let answer = ask(input, words)?;
    if answer.starts_with('+') {
        return Ok(());
    }
    let name = words[0];
    let text = format!("it answers {name} with `{}`", answer.trim_start_matches('-'));
    let is_passing = answer.starts_with("-LOADING");
    Err(if is_passing { Broken::Link(text) } else { Broken::Refused(text) })
}
