//! Starts nodes and talks to them. Waiting here is always for a condition, never for a time.

use std::io::{self, Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use steadfast_core::base::reply::Reply;
use steadfast_server::resp::read_reply;
use tokio::net::TcpSocket;

/// How long a condition may take before the test says that it never came true.
const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until `condition` answers something.
pub(crate) fn wait_for<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(began.elapsed() < PATIENCE, "waited in vain: {what}");
        thread::sleep(Duration::from_millis(5));
    }
}

/// A port that was free a moment ago, and that no other test is given, in this process or in another one: its node may be down for a
/// while, and come back. Nobody listens there to find out: a process that another test starts just then would have the listener too until
/// it runs its own program, and would cut off who connects. Ports are below those that the system gives to whoever connects. The sign that
/// one is given away is its UDP port, which nobody uses.
pub(crate) fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    static GIVEN: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());
    loop {
        let port = 10_000 + NEXT.fetch_add(1, Ordering::Relaxed) % 20_000;
        let Ok(sign) = UdpSocket::bind(("127.0.0.1", port)) else { continue };
        let probe = TcpSocket::new_v4().expect("the system has TCP");
        probe.set_reuseaddr(true).expect("as servers do");
        if probe.bind(([127, 0, 0, 1], port).into()).is_ok() {
            GIVEN.lock().expect("nobody panics with it").push(sign);
            return port;
        }
    }
}

/// A directory of its own that goes with the test.
pub(crate) struct TempDir(PathBuf);

impl TempDir {
    pub(crate) fn new() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!(
            "steadfast-test-{}-{}",
            std::process::id(),
            COUNT.fetch_add(1, Ordering::Relaxed)
        );
        let path = std::env::temp_dir().join(name);
        fs::create_dir_all(&path).expect("the temporary directory is writable");
        Self(path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// The binary with these arguments, not yet started.
pub(crate) fn steadfast(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_steadfast"));
    command.args(arguments).stdin(Stdio::null());
    command
}

/// What the binary says on standard error when it must refuse to start.
pub(crate) fn refusal(arguments: &[&str]) -> String {
    let output = steadfast(arguments).output().expect("the binary runs");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success(), "{arguments:?} started: {said}");
    assert!(!said.contains("panicked"), "{said}");
    said
}

/// A running node.
pub(crate) struct Node {
    pub(crate) port: u16,
    arguments: Vec<String>,
    environment: Vec<(&'static str, PathBuf)>,
    child: Child,
}

impl Node {
    /// Starts a node on a port of its own; `more` are further arguments.
    pub(crate) fn start(dir: &Path, more: &[&str]) -> Self {
        Self::launch(None, Vec::new(), dir, more)
    }

    /// Starts a node with these environment variables, which it keeps across restarts.
    pub(crate) fn start_in(
        environment: Vec<(&'static str, PathBuf)>,
        dir: &Path,
        more: &[&str],
    ) -> Self {
        Self::launch(None, environment, dir, more)
    }

    /// Starts a node on a port of its own, with a config file if one is given.
    pub(crate) fn start_with_file(file: Option<&PathBuf>, dir: &Path, more: &[&str]) -> Self {
        Self::launch(file, Vec::new(), dir, more)
    }

    fn launch(
        file: Option<&PathBuf>,
        environment: Vec<(&'static str, PathBuf)>,
        dir: &Path,
        more: &[&str],
    ) -> Self {
        let port = free_port();
        let mut arguments = vec!["server".to_owned()];
        arguments.extend(file.map(|file| file.display().to_string()));
        arguments.extend(["--port".to_owned(), port.to_string(), "--dir".to_owned()]);
        arguments.push(dir.display().to_string());
        arguments.extend(more.iter().map(|&word| word.to_owned()));
        let child = Self::spawn(&arguments, &environment);
        Self { port, arguments, environment, child }
    }

    fn spawn(arguments: &[String], environment: &[(&str, PathBuf)]) -> Child {
        let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
        steadfast(&words)
            .envs(environment.iter().cloned())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("the binary was built by cargo")
    }

    /// Ends the process as a power switch would, as far as a process can tell.
    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Starts it again with the same arguments.
    pub(crate) fn restart(&mut self) {
        self.restart_once_with(&[]);
    }

    /// Starts it again with the same arguments, and this time more of them.
    pub(crate) fn restart_once_with(&mut self, more: &[&str]) {
        let more = more.iter().map(|&word| word.to_owned());
        let arguments: Vec<String> = self.arguments.iter().cloned().chain(more).collect();
        self.child = Self::spawn(&arguments, &self.environment);
    }

    /// Kills it, and starts it with the same arguments and these.
    pub(crate) fn kill_and_restart_with(&mut self, more: &[&str]) {
        self.kill();
        self.restart_once_with(more);
    }

    /// The id of its process.
    pub(crate) fn process_id(&self) -> u32 {
        self.child.id()
    }

    /// What it says on standard error when it must refuse to start again.
    pub(crate) fn refused(&self) -> String {
        refusal(&self.arguments.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Stops or continues the process, or asks it to end: `STOP`, `CONT`, `TERM`.
    pub(crate) fn signal(&self, name: &str) {
        let status = Command::new("kill")
            .arg(format!("-{name}"))
            .arg(self.child.id().to_string())
            .status()
            .expect("kill is part of every POSIX system");
        assert!(status.success());
    }

    /// Stops the process. The signal alone does not: a thread may go on until its core gets to it, so Linux is asked.
    pub(crate) fn pause(&self) {
        self.signal("STOP");
        let tasks = format!("/proc/{}/task", self.child.id());
        let is_stopped = |task: &Path| {
            let stat = fs::read_to_string(task.join("stat")).unwrap_or_default();
            stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with('T'))
        };
        if Path::new(&tasks).exists() {
            wait_for("all threads stand still", || {
                let mut all = fs::read_dir(&tasks).ok()?.flatten();
                all.all(|task| is_stopped(&task.path())).then_some(())
            });
        }
    }

    /// Waits until it has no lease any more: then it answers no read without a quorum.
    pub(crate) fn outlive_lease(&self) {
        wait_for("the lease ends", || (self.info("raft_lease")? == "none").then_some(()));
    }

    /// Waits for the process to end; answers its exit code.
    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        wait_for("the process ends", || self.child.try_wait().expect("it is our child")).code()
    }

    /// A client, as soon as the node serves.
    pub(crate) fn client(&self) -> Client {
        wait_for("the node serves", || {
            let mut client = Client::connect(self.port).ok()?;
            let reply = client.call(&["PING"]).ok()?;
            (reply == Reply::status("PONG")).then_some(client)
        })
    }

    /// One field of INFO.
    pub(crate) fn info(&self, field: &str) -> Option<String> {
        let mut client = Client::connect(self.port).ok()?;
        let Reply::Bulk(text) = client.call(&["INFO", "everything"]).ok()? else { return None };
        let text = String::from_utf8(text.into_owned()).ok()?;
        let line = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        line.map(str::to_owned)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A small blocking client.
pub(crate) struct Client {
    stream: TcpStream,
    input: Vec<u8>,
}

impl Client {
    pub(crate) fn connect(port: u16) -> io::Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        Ok(Self { stream, input: Vec::new() })
    }

    pub(crate) fn send(&mut self, argv: &[&str]) -> io::Result<()> {
        use std::fmt::Write as _;
        let mut request = format!("*{}\r\n", argv.len());
        for word in argv {
            write!(request, "${}\r\n{word}\r\n", word.len()).expect("a string takes everything");
        }
        self.send_raw(request.as_bytes())
    }

    pub(crate) fn send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// Whether to fail instead of waiting for room.
    pub(crate) fn set_nonblocking(&self, is_so: bool) {
        self.stream.set_nonblocking(is_so).expect("it is a socket");
    }

    /// Sends nothing more, and still listens.
    pub(crate) fn finish(&self) -> io::Result<()> {
        self.stream.shutdown(std::net::Shutdown::Write)
    }

    pub(crate) fn receive(&mut self) -> io::Result<Reply<'static>> {
        loop {
            if let Some((reply, consumed)) = read_reply(&self.input)? {
                self.input.drain(..consumed);
                return Ok(reply);
            }
            let mut buffer = [0; 4096];
            let read = match self.stream.read(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue, // nothing was read: the process was paused
                read => read?,
            };
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.input.extend_from_slice(&buffer[..read]);
        }
    }

    /// The next bytes, as they come.
    pub(crate) fn receive_raw(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = std::mem::take(&mut self.input);
        let had = bytes.len().min(length);
        self.input = bytes.split_off(had);
        bytes.resize(length, 0);
        self.stream.read_exact(&mut bytes[had..])?;
        Ok(bytes)
    }

    pub(crate) fn call(&mut self, argv: &[&str]) -> io::Result<Reply<'static>> {
        self.send(argv)?;
        self.receive()
    }

    /// The text of the error that a command must answer.
    pub(crate) fn refused(&mut self, argv: &[&str]) -> String {
        match self.call(argv).expect("the connection holds") {
            Reply::Error(error) => String::from_utf8_lossy(error.text()).into_owned(),
            other => panic!("{argv:?} answered {other:?}"),
        }
    }
}

/// A reply as words, arrays in brackets.
pub(crate) fn words(reply: &Reply<'_>) -> String {
    match reply {
        Reply::Ok => "OK".to_owned(),
        Reply::Bulk(text) | Reply::Status(text) => String::from_utf8_lossy(text).into_owned(),
        Reply::Int(number) => number.to_string(),
        Reply::Push(items) => {
            format!(">[{}]", items.iter().map(words).collect::<Vec<_>>().join(" "))
        }
        Reply::Error(error) => format!("-{}", String::from_utf8_lossy(error.text())),
        Reply::Array(items) => {
            format!("[{}]", items.iter().map(words).collect::<Vec<_>>().join(" "))
        }
        other => format!("{other:?}"),
    }
}

/// What a client is answered to a line, in words.
pub(crate) fn said(client: &mut Client, line: &str) -> String {
    let argv: Vec<&str> = line.split(' ').collect();
    words(&client.call(&argv).expect("the connection holds"))
}

/// The next thing that comes, in words.
pub(crate) fn heard(client: &mut Client) -> String {
    words(&client.receive().expect("the connection holds"))
}
