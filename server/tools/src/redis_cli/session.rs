//! A connection and the state that redis-cli tracks for it: the selected database, an open
//! transaction and the protocol. After a disconnect, the next command reconnects and selects the
//! same database.

use std::io::{self, BufRead};
use std::thread::sleep;
use std::time::Duration;

use steadfast_core::base::error::Code;
use steadfast_server::resp::Frame;

use super::CliError;
use super::interrupts::Interrupts;
use super::options::{Options, Resp3};
use super::print::{OutputFormat, print_error, write_stdout};
use super::quote::leading_number;
use crate::client::{ConnectError, Connection, io_error_message};

/// The maximum number of redirects per command, which prevents endless loops.
const REDIRECTIONS_MAX: usize = 16;
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// A client session that can outlive its connection.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) options: Options,
    connection: Option<Connection>,
    db: i64,
    in_multi: bool,
    db_before_multi: i64,
    /// Set only in interactive mode, where errors do not make the tool exit.
    pub(super) interrupts: Option<Interrupts>,
}

/// The properties of a command that affect how redis-cli handles it.
struct CommandTraits {
    name: String,
    /// Whether the reply is text that is printed unchanged.
    is_text: bool,
}

impl CommandTraits {
    fn from_args(args: &[Vec<u8>]) -> Self {
        let arg = |at: usize| {
            let text = args.get(at).map(|arg_text| String::from_utf8_lossy(arg_text));
            text.unwrap_or_default().to_ascii_lowercase()
        };
        let (name, sub, count) = (arg(0), arg(1), args.len());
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

    fn is_subscribe(&self) -> bool {
        ["subscribe", "psubscribe", "ssubscribe"].contains(&&*self.name)
    }
}

/// The outcome of running a command.
enum CommandOutcome {
    Done,
    /// The server redirected the command to another node.
    Redirected {
        is_asking: bool,
    },
}

impl Session {
    pub(crate) fn new(options: Options) -> Self {
        Self {
            options,
            connection: None,
            db: 0,
            in_multi: false,
            db_before_multi: 0,
            interrupts: None,
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// Returns the prompt, in the format `host:port[db](TX)> `.
    pub(super) fn prompt(&self) -> String {
        if self.connection.is_none() {
            return "not connected> ".to_owned();
        }
        let db = if self.db == 0 { String::new() } else { format!("[{}]", self.db) };
        let multi = if self.in_multi { "(TX)" } else { "" };
        format!("{}{db}{multi}> ", self.options.endpoint.prompt())
    }

    /// Opens a new connection, and sends `AUTH`, `SELECT` and `HELLO` as the options require.
    ///
    /// # Errors
    /// Fails if the server is unreachable. Outside the prompt, also fails if `SELECT` fails,
    /// because the command would otherwise run on the wrong database.
    pub(crate) fn connect(&mut self) -> Result<(), CliError> {
        (self.connection, self.db, self.in_multi) = (None, 0, false);
        let connection = Connection::open(&self.options.endpoint).map_err(|error| {
            CliError::failed(match error {
                ConnectError::Tls(error) => {
                    format!("Could not negotiate a TLS connection: {}", io_error_message(&error))
                }
                ConnectError::Socket(error) => {
                    let address = self.options.endpoint.display_address();
                    format!("Could not connect to Redis at {address}: {}", io_error_message(&error))
                }
            })
        })?;
        self.connection = Some(connection);
        let result = self.handshake();
        if result.is_err() {
            self.connection = None;
        }
        result
    }

    fn handshake(&mut self) -> Result<(), CliError> {
        if let Some(password) = self.options.password.clone() {
            let user = self.options.user.clone();
            let args = [Some(b"AUTH".to_vec()), user, Some(password)];
            let argv: Vec<Vec<u8>> = args.into_iter().flatten().collect();
            if let Frame::Error(text) = self.call(&argv)? {
                print_error(&format!("AUTH failed: {}", String::from_utf8_lossy(&text)));
            }
        }
        self.select()?;
        if self.options.resp3 != Resp3::No
            && let Frame::Error(text) = self.call(&["HELLO", "3"])?
        {
            print_error(&format!("HELLO 3 failed: {}", String::from_utf8_lossy(&text)));
        }
        Ok(())
    }

    /// Selects the requested database, unless it is already selected.
    fn select(&mut self) -> Result<(), CliError> {
        let db = self.options.db;
        if db == self.db {
            return Ok(());
        }
        let Frame::Error(text) = self.call(&["SELECT", &db.to_string()])? else {
            self.db = db;
            return Ok(());
        };
        let message = format!("SELECT {db} failed: {}", String::from_utf8_lossy(&text));
        // NOAUTH is not fatal. An unauthenticated client cannot change anything, and its next
        // command may be AUTH.
        if self.interrupts.is_none() && Code::of(&text) != Some(Code::NoAuth) {
            return Err(CliError::failed(message));
        }
        print_error(&message);
        Ok(())
    }

    /// Sends a command and returns its reply without printing it.
    pub(super) fn call<W: AsRef<[u8]>>(&mut self, args: &[W]) -> Result<Frame, CliError> {
        self.send(args)?;
        self.receive()
    }

    /// Like `call`, but reconnects and retries until it gets a reply. Used by the modes that run
    /// indefinitely.
    pub(super) fn call_with_reconnect(&mut self, args: &[&str]) -> Result<Frame, CliError> {
        const CLEAR_LINE: &str = "\r\x1b[0K";
        let mut tries = 0;
        loop {
            match self.call(args) {
                Ok(reply) if tries == 0 => return Ok(reply),
                Ok(frame) => return write_stdout(CLEAR_LINE).map(|()| frame),
                Err(error) if error.is_fatal => return Err(error),
                Err(_) => tries += 1,
            }
            write_stdout(format!("{CLEAR_LINE}Reconnecting... {tries}\r"))?;
            if self.connect().is_err() || tries > 1 {
                sleep(RECONNECT_DELAY);
            }
        }
    }

    fn connection(&mut self) -> Result<&mut Connection, CliError> {
        let lost = || CliError::connection_lost(&io::ErrorKind::UnexpectedEof.into());
        self.connection.as_mut().ok_or_else(lost)
    }

    /// Sends a command without waiting for its reply.
    pub(crate) fn send<W: AsRef<[u8]>>(&mut self, args: &[W]) -> Result<(), CliError> {
        let connection = self.connection()?;
        connection.send(args).map_err(|error| {
            // A server that rejects a client sends an error before it closes the connection.
            let reply = connection.receive().ok();
            let text = reply.as_ref().and_then(Frame::text).map(String::from_utf8_lossy);
            text.map_or_else(|| CliError::connection_lost(&error), CliError::failed)
        })
    }

    /// Returns a reader for raw input, such as an RDB transfer.
    pub(crate) fn raw(&mut self) -> Result<&mut impl BufRead, CliError> {
        self.connection().map(Connection::raw)
    }

    /// Returns the next reply. Push messages are printed or skipped, depending on the options.
    pub(crate) fn receive(&mut self) -> Result<Frame, CliError> {
        loop {
            let reply = self.receive_any()?;
            if !matches!(reply, Frame::Push(_)) {
                return Ok(reply);
            }
            if self.options.shows_pushes {
                write_stdout(self.format_push(&reply))?;
            }
        }
    }

    fn receive_any(&mut self) -> Result<Frame, CliError> {
        self.connection()?.receive().map_err(|error| CliError::connection_lost(&error))
    }

    /// Consumes the session and returns its connection. There must be no outstanding replies.
    pub(super) fn into_connection(self) -> Option<Connection> {
        self.connection
    }

    fn format_push(&self, reply: &Frame) -> Vec<u8> {
        if self.options.printer.format == OutputFormat::Standard
            && let [Frame::Bulk(kind), Frame::Array(keys)] = reply.list()
            && kind == b"invalidate"
        {
            let keys = keys.iter().filter_map(Frame::text);
            let keys: Vec<_> = keys.map(|key| [b"'", key, b"'"].concat()).collect();
            return [b"-> invalidate: ", &*keys.join(&b", "[..]), b"\n"].concat();
        }
        self.options.printer.render(reply, false)
    }

    /// Runs a command `repeat` times and prints the replies.
    ///
    /// # Errors
    /// Fails if the connection is lost or the tool must exit.
    pub(super) fn run(&mut self, args: &[Vec<u8>], repeat: i64) -> Result<(), CliError> {
        if self.connection.is_none() {
            self.connect()?;
        }
        for _ in 0..REDIRECTIONS_MAX {
            match self.repeat(args, repeat) {
                Ok(CommandOutcome::Done) => return Ok(()),
                Ok(CommandOutcome::Redirected { is_asking }) => {
                    self.connect()?;
                    if is_asking {
                        self.call(&["ASKING"])?;
                    }
                }
                Err(error) => {
                    self.connection = None;
                    return Err(error);
                }
            }
        }
        Err(CliError::failed("Error: too many redirects"))
    }

    fn repeat(&mut self, args: &[Vec<u8>], repeat: i64) -> Result<CommandOutcome, CliError> {
        let traits = CommandTraits::from_args(args);
        let mut remaining = repeat;
        while remaining != 0 {
            remaining -= i64::from(remaining > 0);
            self.send(args)?;
            if traits.name == "monitor" || traits.is_subscribe() {
                match self.listen(&traits)? {
                    CommandOutcome::Done => continue,
                    redirect @ CommandOutcome::Redirected { .. } => return Ok(redirect),
                }
            }
            let reply = match self.receive() {
                // A successful SHUTDOWN closes the connection without a reply.
                Err(_) if traits.name == "shutdown" => {
                    self.connection = None;
                    return Ok(CommandOutcome::Done);
                }
                frame => frame?,
            };
            if let Some(redirect) = self.parse_redirect(&reply) {
                return Ok(redirect);
            }
            if let Frame::Error(text) = &reply
                && self.options.fails_on_errors
                && self.interrupts.is_none()
            {
                return Err(CliError::failed(String::from_utf8_lossy(text)));
            }
            write_stdout(self.options.printer.render(&reply, traits.is_text))?;
            self.update_state(&traits.name, args, &reply)?;
            sleep(self.options.interval);
        }
        Ok(CommandOutcome::Done)
    }

    /// Prints incoming messages until an error, a redirect or an interrupt occurs.
    fn listen(&mut self, traits: &CommandTraits) -> Result<CommandOutcome, CliError> {
        if traits.is_subscribe() && self.options.printer.format != OutputFormat::Raw {
            write_stdout("Reading messages... (press Ctrl-C to quit)\n")?;
        }
        if let (Some(interrupts), Some(connection)) = (&self.interrupts, &mut self.connection) {
            interrupts.check_and_clear();
            interrupts.set_socket_to_close(connection.socket().try_clone().ok());
        }
        let result = loop {
            match self.receive_any() {
                Ok(reply) => {
                    if let Some(redirect) = self.parse_redirect(&reply) {
                        break Ok(redirect);
                    }
                    write_stdout(self.options.printer.render(&reply, false))?;
                    if matches!(reply, Frame::Error(_)) {
                        break Ok(CommandOutcome::Done);
                    }
                }
                Err(error) => break Err(error),
            }
        };
        let Some(interrupts) = self.interrupts.clone() else { return result };
        interrupts.set_socket_to_close(None);
        if interrupts.check_and_clear() {
            self.connect().map(|()| CommandOutcome::Done)
        } else {
            result
        }
    }

    /// If `-c` is set and the reply is a `MOVED` or `ASK` redirect, points the session at the
    /// redirect's address.
    fn parse_redirect(&mut self, reply: &Frame) -> Option<CommandOutcome> {
        let Frame::Error(text) = reply else { return None };
        let text = String::from_utf8_lossy(text).into_owned();
        let args: Vec<&str> = text.split(' ').collect();
        let (["MOVED" | "ASK", slot, address], true) = (&*args, self.options.follows_redirects)
        else {
            return None;
        };
        let (host, port) = address.rsplit_once(':')?;
        self.options.endpoint.port = port.parse().ok()?;
        if !host.is_empty() {
            host.clone_into(&mut self.options.endpoint.host);
        }
        if self.interrupts.is_some() {
            let address = self.options.endpoint.display_address();
            write_stdout(format!("-> Redirected to slot [{slot}] located at {address}\n")).ok()?;
        }
        Some(CommandOutcome::Redirected { is_asking: text.starts_with("ASK") })
    }

    /// Updates the tracked connection state after a command.
    fn update_state(
        &mut self,
        name: &str,
        args: &[Vec<u8>],
        reply: &Frame,
    ) -> Result<(), CliError> {
        let is_error = matches!(reply, Frame::Error(_));
        match (name, args) {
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
                if is_error || matches!(reply, Frame::Nil | Frame::NilArray) {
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
