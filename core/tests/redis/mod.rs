//! Starts a real `redis-server` and connects to it. Shared by the tests that compare with Redis.

#![allow(dead_code, unreachable_pub)] // each test crate uses only part of this module

use std::env;
use std::error::Error;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Process, Stdio};
use std::time::Duration;

use crate::script::Resp2Reply;

/// A command that gets no reply within this time is considered blocked.
const BLOCK_TIMEOUT: Duration = Duration::from_millis(100);

/// Returns a free TCP port, and a UDP socket with the same number that reserves the port. Every
/// test harness in this workspace skips ports that are reserved in this way, so tests in different
/// processes never pick the same one.
fn reserve_port() -> (u16, UdpSocket) {
    let reserve = |port| {
        let reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err().then_some((port, reservation))
    };
    (10_000..30_000).find_map(reserve).expect("loopback has a free port")
}

/// A Redis process that is killed on drop.
pub struct Redis {
    child: Child,
    port: u16,
    clock: Option<FakeClock>,
    _reservation: UdpSocket,
}

/// A wall clock that the test controls: a file with the time in microseconds, which `clock.c` reads
/// instead of the system clock.
struct FakeClock {
    directory: PathBuf,
    file: File,
}

impl FakeClock {
    /// Compiles `clock.c` and creates the clock file for the server on `port`.
    fn new(port: u16) -> Self {
        let directory = env::temp_dir().join(format!("steadfast-clock-{port}"));
        fs::create_dir_all(&directory).expect("failed to create a temporary directory");
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../core/tests/redis/clock.c");
        let library = directory.join("clock.so");
        let mut compiler = Process::new("cc");
        compiler.args(["-shared", "-fPIC", "-O1", "-o"]).arg(library).arg(source);
        assert!(compiler.status().expect("failed to run the C compiler").success());
        let file = File::create(directory.join("clock")).expect("failed to create the clock file");
        let clock = Self { directory, file };
        clock.set(0);
        clock
    }

    fn set(&self, millis: u64) {
        let bytes = (millis * 1000).to_le_bytes();
        self.file.write_all_at(&bytes, 0).expect("failed to write the clock file");
    }
}

impl Drop for FakeClock {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.directory);
    }
}

impl Redis {
    /// Starts the Redis 7.4 executable given by `STEADFAST_REDIS`. Panics if the variable is not
    /// set.
    pub fn start() -> Self {
        Self::start_with("STEADFAST_REDIS", |_| None)
    }

    /// Starts the executable given by the environment variable. Its clock advances only when
    /// `set_clock` is called. Panics if the variable is not set.
    pub fn start_with_fake_clock(variable: &str) -> Self {
        Self::start_with(variable, |port| Some(FakeClock::new(port)))
    }

    fn start_with(variable: &str, clock: impl FnOnce(u16) -> Option<FakeClock>) -> Self {
        let path = env::var_os(variable).unwrap_or_else(|| {
            panic!("{variable} is not set; run this test with .ci/test, which installs the server")
        });
        let (port, reservation) = reserve_port();
        let (mut server, clock) = (Process::new(path), clock(port));
        if let Some(clock) = &clock {
            server.env("LD_PRELOAD", clock.directory.join("clock.so"));
            server.env("CLOCK_FILE", clock.directory.join("clock"));
            // jemalloc's background thread sleeps by the wall clock, and would spin if the clock
            // stood still.
            server.args(["--jemalloc-bg-thread", "no"]);
        }
        let port_text = port.to_string();
        let child = server
            .args(["--port", &port_text, "--bind", "127.0.0.1", "--save", "", "--appendonly", "no"])
            .current_dir(env::temp_dir())
            .stdout(Stdio::null())
            .spawn()
            .expect("failed to start the server");
        let mut redis = Self { child, port, clock, _reservation: reservation };
        redis.connect();
        redis
    }

    /// Sets the fake clock, in Unix milliseconds. Panics if the server was started without one.
    pub fn set_clock(&self, millis: u64) {
        self.clock.as_ref().expect("the server has no fake clock").set(millis);
    }

    /// Opens a connection, waiting for the server to listen if necessary.
    pub fn connect(&mut self) -> RedisConnection {
        for _ in 0..200 {
            if let Ok(stream) = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)) {
                stream
                    .set_read_timeout(Some(Duration::from_secs(10)))
                    .expect("failed to set the read timeout");
                return RedisConnection(BufReader::new(stream));
            }
            assert!(
                self.child.try_wait().expect("failed to poll the server process").is_none(),
                "Redis did not start"
            );
            std::thread::sleep(Duration::from_millis(20));
        }
        panic!("Redis did not listen");
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// One RESP2 connection.
pub struct RedisConnection(BufReader<TcpStream>);

impl RedisConnection {
    pub fn query(&mut self, argv: &[Vec<u8>]) -> Result<Resp2Reply, Box<dyn Error>> {
        self.send([argv])?;
        self.read_reply()
    }

    /// Sends pipelined requests without reading their replies.
    pub fn send<'a>(
        &mut self,
        requests: impl IntoIterator<Item = &'a [Vec<u8>]>,
    ) -> Result<(), Box<dyn Error>> {
        let mut bytes = Vec::new();
        for argv in requests {
            bytes.extend(format!("*{}\r\n", argv.len()).bytes());
            for arg in argv {
                bytes.extend(format!("${}\r\n", arg.len()).bytes());
                bytes.extend_from_slice(arg);
                bytes.extend_from_slice(b"\r\n");
            }
        }
        Ok(self.0.get_mut().write_all(&bytes)?)
    }

    /// Sends a command that may block. Returns `None` if no reply arrives within `BLOCK_TIMEOUT`.
    pub fn query_blocking(
        &mut self,
        argv: &[Vec<u8>],
    ) -> Result<Option<Resp2Reply>, Box<dyn Error>> {
        self.0.get_ref().set_read_timeout(Some(BLOCK_TIMEOUT))?;
        let reply = self.query(argv);
        self.0.get_ref().set_read_timeout(Some(Duration::from_secs(10)))?;
        Ok(reply.ok())
    }

    /// Returns the reply to a blocked command, if it has arrived.
    pub fn poll_reply(&mut self) -> Option<Resp2Reply> {
        self.0.get_ref().set_read_timeout(Some(BLOCK_TIMEOUT)).ok()?;
        let reply = self.read_reply().ok();
        self.0.get_ref().set_read_timeout(Some(Duration::from_secs(10))).ok()?;
        reply
    }

    /// Returns the messages that a subscriber has received. Sends a PING and reads up to its reply.
    pub fn messages(&mut self) -> Result<Vec<Resp2Reply>, Box<dyn Error>> {
        let mut messages = Vec::new();
        let mut next = self.query(&[b"PING".to_vec()])?;
        let pong = Resp2Reply::Array([b"pong".to_vec(), Vec::new()].map(Resp2Reply::Bulk).into());
        while next != pong {
            messages.push(next);
            next = self.read_reply()?;
        }
        Ok(messages)
    }

    /// Reads the next reply.
    pub fn read_reply(&mut self) -> Result<Resp2Reply, Box<dyn Error>> {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line)?;
        let text = line.strip_suffix(b"\r\n").ok_or("truncated reply")?;
        let (kind, rest) = text.split_first().ok_or("empty reply")?;
        let number = || -> Result<i64, Box<dyn Error>> { Ok(std::str::from_utf8(rest)?.parse()?) };
        Ok(match kind {
            b'+' => Resp2Reply::Simple(rest.to_vec()),
            b'-' => Resp2Reply::Error(rest.to_vec()),
            b':' => Resp2Reply::Int(number()?),
            b'$' if rest == b"-1" => Resp2Reply::Nil,
            b'*' if rest == b"-1" => Resp2Reply::NilArray,
            b'$' => {
                let mut bytes = vec![0; usize::try_from(number()?)? + 2];
                self.0.read_exact(&mut bytes)?;
                bytes.truncate(bytes.len() - 2);
                Resp2Reply::Bulk(bytes)
            }
            b'*' => Resp2Reply::Array(
                (0..number()?).map(|_| self.read_reply()).collect::<Result<_, _>>()?,
            ),
            other => return Err(format!("unknown reply type {other}").into()),
        })
    }
}
