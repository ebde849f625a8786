//! A connection, with what redis-cli remembers of it: the database, whether a transaction is open, the protocol. One that was lost is made
//! anew by the next command, as it was.

use std::io::{self, BufRead};
use std::thread::sleep;
use std::time::Duration;

use steadfast_server::resp::Frame;

use super::Stop;
use super::interrupts::Interrupts;
use super::options::{Options, Resp3};
use super::print::{Form, complain, say};
use super::quote::leading_number;
use crate::client::{Link, Unreached, plain};

/// Redirections that one command follows: nodes that send a client to each other do so for ever.
const REDIRECTIONS_MAX: usize = 16;
/// Between two tries to connect.
const BETWEEN_TRIES: Duration = Duration::from_secs(1);

/// See the file's head.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) options: Options,
    link: Option<Link>,
    db: i64,
    in_multi: bool,
    db_before_multi: i64,
    /// At a prompt: a lost connection ends nothing.
    pub(super) interrupts: Option<Interrupts>,
}

/// What a command is to redis-cli, apart from its words.
struct Kind {
    name: String,
    /// Its answer is text, to be printed as it is.
    is_text: bool,
}

impl Kind {
    fn of(words: &[Vec<u8>]) -> Self {
        let word = |at: usize| {
            let word = words.get(at).map(|word| String::from_utf8_lossy(word));
            word.unwrap_or_default().to_ascii_lowercase()
        };
        let (name, sub, count) = (word(0), word(1), words.len());
        let is_text = match (&*name, &*sub) {
            ("info" | "lolwut", _)
            | ("debug", "htstats" | "htstats-key" | "client-eviction")
            | ("memory", "malloc-stats" | "doctor")
            | ("client", "list" | "info")
            | ("proxy", "info") => true,
            ("cluster", "nodes" | "info") | ("latency", "doctor") => count == 2,
            ("latency", "graph") => count == 3,
            _ => false,
        };
        Self { name, is_text }
    }

    fn listens(&self) -> bool {
        ["subscribe", "psubscribe", "ssubscribe"].contains(&&*self.name)
    }
}

/// How a command ended.
enum Sent {
    Done,
    /// Another node has its slot.
    Elsewhere {
        is_asking: bool,
    },
}

impl Session {
    pub(crate) fn new(options: Options) -> Self {
        Self { options, link: None, db: 0, in_multi: false, db_before_multi: 0, interrupts: None }
    }

    pub(super) fn is_connected(&self) -> bool {
        self.link.is_some()
    }

    /// `host:port[db](TX)> `.
    pub(super) fn prompt(&self) -> String {
        if self.link.is_none() {
            return "not connected> ".to_owned();
        }
        let db = if self.db == 0 { String::new() } else { format!("[{}]", self.db) };
        let multi = if self.in_multi { "(TX)" } else { "" };
        format!("{}{db}{multi}> ", self.options.place.prompt())
    }

    /// Connects anew, and makes the connection what the options say.
    ///
    /// # Errors
    /// There is no server; or, unless at a prompt, no such database: a command would change another one.
    pub(crate) fn connect(&mut self) -> Result<(), Stop> {
        (self.link, self.db, self.in_multi) = (None, 0, false);
        let link = Link::open(&self.options.place).map_err(|why| {
            Stop::failed(match why {
                Unreached::Tls(why) => {
                    format!("Could not negotiate a TLS connection: {}", plain(&why))
                }
                Unreached::Socket(why) => {
                    let place = self.options.place.shown();
                    format!("Could not connect to Redis at {place}: {}", plain(&why))
                }
            })
        })?;
        self.link = Some(link);
        let greeted = self.greet();
        if greeted.is_err() {
            self.link = None;
        }
        greeted
    }

    fn greet(&mut self) -> Result<(), Stop> {
        if let Some(password) = self.options.password.clone() {
            let user = self.options.user.clone();
            let words = [Some(b"AUTH".to_vec()), user, Some(password)];
            let words: Vec<Vec<u8>> = words.into_iter().flatten().collect();
            if let Frame::Error(text) = self.call(&words)? {
                complain(&format!("AUTH failed: {}", String::from_utf8_lossy(&text)));
            }
        }
        self.select()?;
        if self.options.resp3 != Resp3::No
            && let Frame::Error(text) = self.call(&["HELLO", "3"])?
        {
            complain(&format!("HELLO 3 failed: {}", String::from_utf8_lossy(&text)));
        }
        Ok(())
    }

    /// Goes to the database that was asked for, if the connection is not there.
    fn select(&mut self) -> Result<(), Stop> {
        let wanted = self.options.db;
        if wanted == self.db {
            return Ok(());
        }
        let Frame::Error(text) = self.call(&["SELECT", &wanted.to_string()])? else {
            self.db = wanted;
            return Ok(());
        };
        let why = format!("SELECT {wanted} failed: {}", String::from_utf8_lossy(&text));
        // Who is not let in changes nothing anywhere; AUTH may come next.
        if self.interrupts.is_none() && !text.starts_with(b"NOAUTH") {
            return Err(Stop::failed(why));
        }
        complain(&why);
        Ok(())
    }

    /// Sends a command of the tool's own, and answers what the server does.
    pub(super) fn call<W: AsRef<[u8]>>(&mut self, words: &[W]) -> Result<Frame, Stop> {
        self.send(words)?;
        self.receive()
    }

    /// The same, over as many connections as it takes, for modes that go on without end.
    pub(super) fn insist(&mut self, words: &[&str]) -> Result<Frame, Stop> {
        const CLEARED: &str = "\r\x1b[0K";
        let mut tries = 0;
        loop {
            match self.call(words) {
                Ok(answer) if tries == 0 => return Ok(answer),
                Ok(answer) => return say(CLEARED).map(|()| answer),
                Err(why) if why.is_final => return Err(why),
                Err(_) => tries += 1,
            }
            say(format!("{CLEARED}Reconnecting... {tries}\r"))?;
            if self.connect().is_err() || tries > 1 {
                sleep(BETWEEN_TRIES);
            }
        }
    }

    /// Sends without waiting for the answer.
    pub(crate) fn send<W: AsRef<[u8]>>(&mut self, words: &[W]) -> Result<(), Stop> {
        let link =
            self.link.as_mut().ok_or_else(|| Stop::lost(&io::ErrorKind::UnexpectedEof.into()))?;
        link.send(words).map_err(|why| {
            // A server that turns a client away says why, and ends the connection.
            let said = link.receive().ok();
            let text = said.as_ref().and_then(Frame::text).map(String::from_utf8_lossy);
            text.map_or_else(|| Stop::lost(&why), Stop::failed)
        })
    }

    /// What the server sends that is no answer.
    pub(crate) fn raw(&mut self) -> Result<&mut impl BufRead, Stop> {
        let link = self.link.as_mut();
        link.map(Link::raw).ok_or_else(|| Stop::lost(&io::ErrorKind::UnexpectedEof.into()))
    }

    /// The next answer. What came without being asked for is printed, or passed over.
    pub(crate) fn receive(&mut self) -> Result<Frame, Stop> {
        loop {
            let answer = self.receive_any()?;
            if !matches!(answer, Frame::Push(_)) {
                return Ok(answer);
            }
            if self.options.shows_pushes {
                say(self.pushed(&answer))?;
            }
        }
    }

    fn receive_any(&mut self) -> Result<Frame, Stop> {
        let link =
            self.link.as_mut().ok_or_else(|| Stop::lost(&io::ErrorKind::UnexpectedEof.into()))?;
        link.receive().map_err(|why| Stop::lost(&why))
    }

    /// Ends the session for its connection, on which nothing is under way.
    pub(super) fn into_link(self) -> Option<Link> {
        self.link
    }

    fn pushed(&self, answer: &Frame) -> Vec<u8> {
        if self.options.printer.form == Form::Standard
            && let [Frame::Bulk(kind), Frame::Array(keys)] = answer.list()
            && kind == b"invalidate"
        {
            let keys = keys.iter().filter_map(Frame::text);
            let keys: Vec<_> = keys.map(|key| [b"'", key, b"'"].concat()).collect();
            return [b"-> invalidate: ", &*keys.join(&b", "[..]), b"\n"].concat();
        }
        self.options.printer.shown(answer, false)
    }

    /// Runs a command as often as is said, and prints what is answered.
    ///
    /// # Errors
    /// The connection was lost, or the tool is to end.
    pub(super) fn run(&mut self, words: &[Vec<u8>], repeat: i64) -> Result<(), Stop> {
        if self.link.is_none() {
            self.connect()?;
        }
        for _ in 0..REDIRECTIONS_MAX {
            match self.repeat(words, repeat) {
                Ok(Sent::Done) => return Ok(()),
                Ok(Sent::Elsewhere { is_asking }) => {
                    self.connect()?;
                    if is_asking {
                        self.call(&["ASKING"])?;
                    }
                }
                Err(stop) => {
                    self.link = None;
                    return Err(stop);
                }
            }
        }
        Err(Stop::failed("Error: the nodes send this command to each other without end"))
    }

    fn repeat(&mut self, words: &[Vec<u8>], repeat: i64) -> Result<Sent, Stop> {
        let kind = Kind::of(words);
        let mut left = repeat;
        while left != 0 {
            left -= i64::from(left > 0);
            self.send(words)?;
            if kind.name == "monitor" || kind.listens() {
                self.listen(&kind)?;
                continue;
            }
            let answer = match self.receive() {
                // It does what it was told.
                Err(_) if kind.name == "shutdown" => {
                    self.link = None;
                    return Ok(Sent::Done);
                }
                answer => answer?,
            };
            if let Some(elsewhere) = self.redirected(&answer) {
                return Ok(elsewhere);
            }
            if let Frame::Error(text) = &answer
                && self.options.fails_on_errors
                && self.interrupts.is_none()
            {
                return Err(Stop::failed(String::from_utf8_lossy(text)));
            }
            say(self.options.printer.shown(&answer, kind.is_text))?;
            self.remember(&kind.name, words, &answer)?;
            sleep(self.options.interval);
        }
        Ok(Sent::Done)
    }

    /// Prints what comes, until there is an error or somebody interrupts.
    fn listen(&mut self, kind: &Kind) -> Result<(), Stop> {
        if kind.listens() && self.options.printer.form != Form::Raw {
            say("Reading messages... (press Ctrl-C to quit)\n")?;
        }
        if let (Some(interrupts), Some(link)) = (&self.interrupts, &mut self.link) {
            interrupts.take();
            interrupts.end(link.socket().same().ok());
        }
        let ended = loop {
            match self.receive_any() {
                Ok(answer) => {
                    say(self.options.printer.shown(&answer, false))?;
                    if matches!(answer, Frame::Error(_)) {
                        break Ok(());
                    }
                }
                Err(why) => break Err(why),
            }
        };
        let Some(interrupts) = self.interrupts.clone() else { return ended };
        interrupts.end(None);
        if interrupts.take() { self.connect() } else { ended }
    }

    /// Where a node of a Redis Cluster sends the client: `MOVED slot host:port`, or `ASK`.
    fn redirected(&mut self, answer: &Frame) -> Option<Sent> {
        let Frame::Error(text) = answer else { return None };
        let text = String::from_utf8_lossy(text).into_owned();
        let words: Vec<&str> = text.split(' ').collect();
        let (["MOVED" | "ASK", slot, place], true) = (&*words, self.options.follows_slots) else {
            return None;
        };
        let (host, port) = place.rsplit_once(':')?;
        self.options.place.port = port.parse().ok()?;
        if !host.is_empty() {
            host.clone_into(&mut self.options.place.host);
        }
        if self.interrupts.is_some() {
            let place = self.options.place.shown();
            say(format!("-> Redirected to slot [{slot}] located at {place}\n")).ok()?;
        }
        Some(Sent::Elsewhere { is_asking: text.starts_with("ASK") })
    }

    /// What an answer says of the connection.
    fn remember(&mut self, name: &str, words: &[Vec<u8>], answer: &Frame) -> Result<(), Stop> {
        let is_error = matches!(answer, Frame::Error(_));
        match (name, words) {
            ("select", [_, db]) if !is_error => {
                self.db = leading_number(db).0;
                self.options.db = self.db;
            }
            ("auth", _) if !is_error => self.select()?,
            ("multi", [_]) if !is_error => {
                self.in_multi = true;
                self.db_before_multi = self.db;
            }
            ("exec", [_]) if self.in_multi => {
                self.in_multi = false;
                if is_error || matches!(answer, Frame::Nil | Frame::NilArray) {
                    (self.db, self.options.db) = (self.db_before_multi, self.db_before_multi);
                }
            }
            ("discard", [_]) if !is_error => {
                self.in_multi = false;
                (self.db, self.options.db) = (self.db_before_multi, self.db_before_multi);
            }
            ("reset", [_]) if !is_error => {
                (self.db, self.options.db, self.in_multi) = (0, 0, false);
            }
            _ => {}
        }
        Ok(())
    }
}
