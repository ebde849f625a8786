//! Starts nodes and sends commands to them. Tests wait for a condition, never for a fixed time.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};
use std::sync::{Mutex, Once};
use std::time::{Duration, Instant};
use std::{fs, thread};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use steadfast_core::base::reply::Reply;
use steadfast_server::os::raise_open_files_limit;
use steadfast_server::resp::read_reply;
use tokio::net::TcpSocket;

/// How long a test waits for a condition or a reply before it fails. Ten tests may share one core,
/// and a request that reaches the work limit takes several seconds of CPU time.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
/// The limit on open files that the test process asks for.
const OPEN_FILES: u64 = 8192;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);

/// Polls `condition` until it returns a value. Panics after `WAIT_TIMEOUT`.
pub(crate) fn wait_for<T>(description: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(started.elapsed() < WAIT_TIMEOUT, "timed out waiting until: {description}");
        // Each attempt costs the node CPU time, so a long wait polls less often.
        thread::sleep((started.elapsed() / 8).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
    }
}

/// Waits until a complete line of a log file contains `text`, and returns the whole file. A node
/// may reply to a request before it writes the lines about it.
pub(crate) fn wait_for_log(path: impl AsRef<Path>, text: &str) -> String {
    let mut printed = 0;
    wait_for(&format!("the log contains `{text}`"), || {
        let log = fs::read_to_string(&path).ok()?;
        // The test's output is shown if the wait times out.
        eprint!("{}", log.get(std::mem::replace(&mut printed, log.len())..).unwrap_or_default());
        (log.contains(text) && log.ends_with('\n')).then_some(log)
    })
}

/// Returns a free port and reserves it, so that no other test in any process takes it while a node
/// restarts.
///
/// The reservation is a UDP socket with the same port number. The TCP probe binds but does not
/// listen, because a child process forked by another test would inherit the listener until its
/// `exec` and then reset any connections to it. The ports are below the ephemeral range.
pub(crate) fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    static RAISED: Once = Once::new();
    static RESERVED: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());
    // Each reservation is an open file, and the default limit on macOS is 256.
    RAISED.call_once(|| _ = raise_open_files_limit(OPEN_FILES));
    loop {
        let port = 10_000 + NEXT.fetch_add(1, Ordering::Relaxed) % 20_000;
        let reservation = match UdpSocket::bind(("127.0.0.1", port)) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => continue,
            bound => bound.expect("reserve a port"),
        };
        let probe = TcpSocket::new_v4().expect("create TCP socket");
        probe.set_reuseaddr(true).expect("set SO_REUSEADDR");
        if probe.bind(([127, 0, 0, 1], port).into()).is_ok() {
            RESERVED.lock().expect("lock is not poisoned").push(reservation);
            return port;
        }
    }
}

/// A temporary directory that is removed on drop.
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
        fs::create_dir_all(&path).expect("create temporary directory");
        // On macOS, the temporary directory is behind a symbolic link.
        Self(path.canonicalize().expect("the directory exists"))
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

/// Copies the contents of the directory `from` into `to`, which is created if necessary.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("create directory");
    for entry in fs::read_dir(from).expect("list directory") {
        let name = entry.expect("list directory").file_name();
        let (from, to) = (from.join(&name), to.join(&name));
        if from.is_dir() {
            copy_dir(&from, &to);
        } else {
            fs::copy(from, to).expect("copy file");
        }
    }
}

/// Returns a command that runs the `steadfast` binary with `arguments`.
pub(crate) fn steadfast(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_steadfast"));
    command.args(arguments).stdin(Stdio::null());
    command
}

/// Runs the binary, asserts that it fails without a panic, and returns its standard error.
pub(crate) fn startup_error(arguments: &[&str]) -> String {
    let output = steadfast(arguments).output().expect("run steadfast");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success(), "{arguments:?} started: {stderr}");
    assert!(!stderr.contains("panicked"), "{stderr}");
    stderr
}

/// Compiles a C file of this directory into a library that a node can preload.
pub(crate) fn compile_library(source: &str, library: &Path) {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/node").join(source);
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-o"]).arg(library).arg(source).arg("-ldl");
    assert!(compiler.status().expect("run the C compiler").success());
}

/// A running node.
pub(crate) struct Node {
    pub(crate) port: u16,
    program: PathBuf,
    arguments: Vec<String>,
    environment: Vec<(&'static str, PathBuf)>,
    child: Child,
}

impl Node {
    /// Starts a node on a free port.
    pub(crate) fn start(dir: &Path, extra_args: &[&str]) -> Self {
        Self::launch(None, Vec::new(), dir, extra_args)
    }

    /// Starts a node with environment variables, which also apply after restarts.
    pub(crate) fn start_with_env(
        environment: Vec<(&'static str, PathBuf)>,
        dir: &Path,
        extra_args: &[&str],
    ) -> Self {
        Self::launch(None, environment, dir, extra_args)
    }

    /// Starts a node on a free port, with an optional config file.
    pub(crate) fn start_with_file(file: Option<&PathBuf>, dir: &Path, extra_args: &[&str]) -> Self {
        Self::launch(file, Vec::new(), dir, extra_args)
    }

    fn launch(
        file: Option<&PathBuf>,
        environment: Vec<(&'static str, PathBuf)>,
        dir: &Path,
        extra_args: &[&str],
    ) -> Self {
        let port = free_port();
        let mut arguments = vec!["server".to_owned()];
        arguments.extend(file.map(|file| file.display().to_string()));
        arguments.extend(["--port".to_owned(), port.to_string(), "--dir".to_owned()]);
        arguments.push(dir.display().to_string());
        arguments.extend(extra_args.iter().map(|&arg| arg.to_owned()));
        let program = PathBuf::from(env!("CARGO_BIN_EXE_steadfast"));
        let child = Self::spawn(&program, &arguments, &environment);
        Self { port, program, arguments, environment, child }
    }

    fn spawn(program: &Path, arguments: &[String], environment: &[(&str, PathBuf)]) -> Child {
        let mut child = Command::new(program)
            .args(arguments)
            .stdin(Stdio::null())
            .envs(environment.iter().cloned())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("spawn steadfast");
        // The test runner shows these lines only if the test fails.
        let errors = BufReader::new(child.stderr.take().expect("the output is piped"));
        thread::spawn(|| errors.lines().map_while(Result::ok).for_each(|line| eprintln!("{line}")));
        child
    }

    /// Kills the process with SIGKILL and waits for it to exit.
    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Starts the node again with the same arguments.
    pub(crate) fn restart(&mut self) {
        self.restart_once_with(&[]);
    }

    /// Starts the node again, with extra arguments for this run only.
    pub(crate) fn restart_once_with(&mut self, extra_args: &[&str]) {
        let more = extra_args.iter().map(|&arg| arg.to_owned());
        let arguments: Vec<String> = self.arguments.iter().cloned().chain(more).collect();
        self.child = Self::spawn(&self.program, &arguments, &self.environment);
    }

    /// Kills the node and restarts it, with extra arguments for this run only.
    pub(crate) fn kill_and_restart_with(&mut self, extra_args: &[&str]) {
        self.kill();
        self.restart_once_with(extra_args);
    }

    /// Kills the node and restarts it with another executable.
    pub(crate) fn replace_program(&mut self, program: PathBuf) {
        self.program = program;
        self.kill_and_restart_with(&[]);
    }

    pub(crate) fn process_id(&self) -> u32 {
        self.child.id()
    }

    /// Starts the node again, asserts that startup fails, and returns its standard error.
    pub(crate) fn restart_error(&self) -> String {
        startup_error(&self.arguments.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Sends the process a signal, such as `STOP`, `CONT` or `TERM`.
    pub(crate) fn signal(&self, name: &str) {
        let signal = match name {
            "ABRT" => Signal::ABORT,
            "CONT" => Signal::CONT,
            "HUP" => Signal::HUP,
            "INT" => Signal::INT,
            "KILL" => Signal::KILL,
            "STOP" => Signal::STOP,
            "TERM" => Signal::TERM,
            _ => panic!("unknown signal {name}"),
        };
        kill_process(Pid::from_child(&self.child), signal).expect("the process exists");
    }

    /// Sends SIGSTOP and waits until all threads have stopped. A thread can run for a short time
    /// after the signal is sent.
    pub(crate) fn pause(&self) {
        self.signal("STOP");
        let (pid, options) =
            (Pid::from_child(&self.child), WaitOptions::UNTRACED | WaitOptions::NOHANG);
        let (_, status) =
            wait_for("the process stops", || waitpid(Some(pid), options).expect("it is a child"));
        assert!(status.stopped(), "the process has exited: {status:?}");
    }

    /// Waits until the node has no lease, so that a read needs a quorum.
    pub(crate) fn wait_for_lease_expiry(&self) {
        wait_for("the lease expires", || (self.info("raft_lease")? == "none").then_some(()));
    }

    /// Waits for the process to exit and returns its exit code.
    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        wait_for("the process exits", || self.child.try_wait().expect("poll child process")).code()
    }

    /// Waits until the node is ready and returns a connected client.
    pub(crate) fn client(&self) -> Client {
        wait_for("the node is ready", || {
            let mut client = Client::connect(self.port).ok()?;
            let reply = client.call(&["PING"]).ok()?;
            (reply == Reply::status("PONG")).then_some(client)
        })
    }

    /// Returns the value of one INFO field.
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
    /// Asserts that the node closes the connection without sending anything more.
    #[track_caller]
    pub(crate) fn assert_closed(&mut self) {
        use io::ErrorKind::{ConnectionReset, UnexpectedEof};
        let error = self.receive().expect_err("the node sends no reply");
        assert!(matches!(error.kind(), UnexpectedEof | ConnectionReset), "{error}");
    }

    /// Asserts that a command closes the connection without a reply.
    #[track_caller]
    pub(crate) fn assert_closed_by(&mut self, argv: &[&str]) {
        self.send(argv).expect("send request");
        self.assert_closed();
    }

    pub(crate) fn connect(port: u16) -> io::Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        stream.set_write_timeout(Some(WAIT_TIMEOUT))?;
        Ok(Self { stream, input: Vec::new() })
    }

    pub(crate) fn send(&mut self, argv: &[&str]) -> io::Result<()> {
        use std::fmt::Write as _;
        let mut request = format!("*{}\r\n", argv.len());
        for arg in argv {
            write!(request, "${}\r\n{arg}\r\n", arg.len())
                .expect("writing to a string cannot fail");
        }
        self.send_raw(request.as_bytes())
    }

    pub(crate) fn send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// In non-blocking mode, I/O fails instead of waiting for the socket.
    pub(crate) fn set_nonblocking(&self, nonblocking: bool) {
        self.stream.set_nonblocking(nonblocking).expect("set non-blocking mode");
    }

    /// Closes the write half of the connection. Replies can still be received.
    pub(crate) fn shutdown_write(&self) -> io::Result<()> {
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
                // the process was paused, and nothing was read
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read?,
            };
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.input.extend_from_slice(&buffer[..read]);
        }
    }

    /// Reads the next `length` bytes without parsing them.
    pub(crate) fn receive_raw(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = std::mem::take(&mut self.input);
        let buffered = bytes.len().min(length);
        self.input = bytes.split_off(buffered);
        bytes.resize(length, 0);
        self.stream.read_exact(&mut bytes[buffered..])?;
        Ok(bytes)
    }

    pub(crate) fn call(&mut self, argv: &[&str]) -> io::Result<Reply<'static>> {
        self.send(argv)?;
        self.receive()
    }

    /// Sends a command that must fail, and returns the error text.
    pub(crate) fn call_error(&mut self, argv: &[&str]) -> String {
        match self.call(argv).expect("connection is open") {
            Reply::Error(error) => String::from_utf8_lossy(error.text()).into_owned(),
            other => panic!("{argv:?} returned {other:?}"),
        }
    }
}

/// Formats a reply as text, with arrays in brackets.
pub(crate) fn format_reply(reply: &Reply<'_>) -> String {
    match reply {
        Reply::Ok => "OK".to_owned(),
        Reply::Bulk(text) | Reply::Status(text) => String::from_utf8_lossy(text).into_owned(),
        Reply::Int(number) => number.to_string(),
        Reply::Push(items) => {
            format!(">[{}]", items.iter().map(format_reply).collect::<Vec<_>>().join(" "))
        }
        Reply::Error(error) => format!("-{}", String::from_utf8_lossy(error.text())),
        Reply::Array(items) => {
            format!("[{}]", items.iter().map(format_reply).collect::<Vec<_>>().join(" "))
        }
        other => format!("{other:?}"),
    }
}

/// Sends a command whose arguments are separated by spaces, and returns the formatted reply.
pub(crate) fn query(client: &mut Client, line: &str) -> String {
    let argv: Vec<&str> = line.split(' ').collect();
    format_reply(&client.call(&argv).expect("connection is open"))
}

/// Receives the next reply or push message and formats it.
pub(crate) fn next_reply(client: &mut Client) -> String {
    format_reply(&client.receive().expect("connection is open"))
}
