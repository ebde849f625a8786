//! A real redis-server to compare with, and a connection to it. Shared by the tests that Redis judges.

#![allow(dead_code, unreachable_pub)] // each test file uses its own part of this

use std::env;
use std::error::Error;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Process, Stdio};
use std::time::Duration;

use crate::script::Answer;

/// What Redis has not answered by then waits.
const SOON: Duration = Duration::from_millis(100);

/// Returns a free TCP port, and a UDP socket with the same number that reserves the port. Every test harness in this workspace skips
/// ports that are reserved in this way, so tests in different processes never pick the same one.
fn reserve_port() -> (u16, UdpSocket) {
    let reserve = |port| {
        let reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err().then_some((port, reservation))
    };
    (10_000..30_000).find_map(reserve).expect("loopback has a free port")
}

/// A Redis that ends with the test.
pub struct Redis {
    child: Child,
    port: u16,
    clock: Option<Clock>,
    _reservation: UdpSocket,
}

/// The wall clock of a Redis that is told the time: a file with its microseconds, which `clock.c` reads in place of the system's.
struct Clock {
    folder: PathBuf,
    file: File,
}

impl Clock {
    /// That of the server at this port.
    fn new(port: u16) -> Self {
        let folder = env::temp_dir().join(format!("steadfast-clock-{port}"));
        fs::create_dir_all(&folder).expect("there is room for temporary files");
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../core/tests/redis/clock.c");
        let library = folder.join("clock.so");
        let mut compiler = Process::new("cc");
        compiler.args(["-shared", "-fPIC", "-O1", "-o"]).arg(library).arg(source);
        assert!(compiler.status().expect("there is a C compiler").success());
        let file = File::create(folder.join("clock")).expect("the folder was just made");
        let clock = Self { folder, file };
        clock.set(0);
        clock
    }

    fn set(&self, millis: u64) {
        let bytes = (millis * 1000).to_le_bytes();
        self.file.write_all_at(&bytes, 0).expect("the file is open");
    }
}

impl Drop for Clock {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}

impl Redis {
    /// Starts the Redis 7.4 executable that `STEADFAST_REDIS` names. Panics if the variable is not set.
    pub fn start() -> Self {
        Self::start_with("STEADFAST_REDIS", |_| None)
    }

    /// Starts the executable that the environment variable names, with a clock that only `set_clock` advances. Panics if the variable
    /// is not set.
    pub fn start_of(variable: &str) -> Self {
        Self::start_with(variable, |port| Some(Clock::new(port)))
    }

    fn start_with(variable: &str, clock: impl FnOnce(u16) -> Option<Clock>) -> Self {
        let path = env::var_os(variable).unwrap_or_else(|| {
            panic!("{variable} is not set; run this test with .ci/test, which installs the server")
        });
        let (port, reservation) = reserve_port();
        let (mut server, clock) = (Process::new(path), clock(port));
        if let Some(clock) = &clock {
            server.env("LD_PRELOAD", clock.folder.join("clock.so"));
            server.env("CLOCK_FILE", clock.folder.join("clock"));
            // It waits by the wall clock, and would never stop looking at one that stands still.
            server.args(["--jemalloc-bg-thread", "no"]);
        }
        let port_text = port.to_string();
        let child = server
            .args(["--port", &port_text, "--bind", "127.0.0.1", "--save", "", "--appendonly", "no"])
            .current_dir(env::temp_dir())
            .stdout(Stdio::null())
            .spawn()
            .expect("the variable names a server");
        let mut redis = Self { child, port, clock, _reservation: reservation };
        redis.connect();
        redis
    }

    /// Sets the clock that this Redis was started with.
    pub fn set_clock(&self, millis: u64) {
        self.clock.as_ref().expect("it was started with one").set(millis);
    }

    /// A new connection; the first one waits until the server listens.
    pub fn connect(&mut self) -> Wire {
        for _ in 0..200 {
            if let Ok(stream) = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)) {
                stream.set_read_timeout(Some(Duration::from_secs(10))).expect("it is a time-out");
                return Wire(BufReader::new(stream));
            }
            assert!(
                self.child.try_wait().expect("it is our child").is_none(),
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
pub struct Wire(BufReader<TcpStream>);

impl Wire {
    pub fn ask(&mut self, argv: &[Vec<u8>]) -> Result<Answer, Box<dyn Error>> {
        self.send([argv])?;
        self.answer()
    }

    /// Sends many at once; `answer` reads what they are answered.
    pub fn send<'a>(
        &mut self,
        requests: impl IntoIterator<Item = &'a [Vec<u8>]>,
    ) -> Result<(), Box<dyn Error>> {
        let mut bytes = Vec::new();
        for argv in requests {
            bytes.extend(format!("*{}\r\n", argv.len()).bytes());
            for word in argv {
                bytes.extend(format!("${}\r\n", word.len()).bytes());
                bytes.extend_from_slice(word);
                bytes.extend_from_slice(b"\r\n");
            }
        }
        Ok(self.0.get_mut().write_all(&bytes)?)
    }

    /// Asks for something that may wait; none if it is not answered soon.
    pub fn ask_to_wait(&mut self, argv: &[Vec<u8>]) -> Result<Option<Answer>, Box<dyn Error>> {
        self.0.get_ref().set_read_timeout(Some(SOON))?;
        let answer = self.ask(argv);
        self.0.get_ref().set_read_timeout(Some(Duration::from_secs(10)))?;
        Ok(answer.ok())
    }

    /// The answer to what has waited, if it has come.
    pub fn waited(&mut self) -> Option<Answer> {
        self.0.get_ref().set_read_timeout(Some(SOON)).ok()?;
        let answer = self.answer().ok();
        self.0.get_ref().set_read_timeout(Some(Duration::from_secs(10))).ok()?;
        answer
    }

    /// What a subscriber has been sent: all that stands in front of the answer to a PING.
    pub fn messages(&mut self) -> Result<Vec<Answer>, Box<dyn Error>> {
        let mut messages = Vec::new();
        let mut next = self.ask(&[b"PING".to_vec()])?;
        let pong = Answer::Array([b"pong".to_vec(), Vec::new()].map(Answer::Bulk).into());
        while next != pong {
            messages.push(next);
            next = self.answer()?;
        }
        Ok(messages)
    }

    /// The next answer.
    pub fn answer(&mut self) -> Result<Answer, Box<dyn Error>> {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line)?;
        let text = line.strip_suffix(b"\r\n").ok_or("the line is cut")?;
        let (kind, rest) = text.split_first().ok_or("the line is empty")?;
        let number = || -> Result<i64, Box<dyn Error>> { Ok(std::str::from_utf8(rest)?.parse()?) };
        Ok(match kind {
            b'+' => Answer::Simple(rest.to_vec()),
            b'-' => Answer::Error(rest.to_vec()),
            b':' => Answer::Int(number()?),
            b'$' if rest == b"-1" => Answer::Nil,
            b'*' if rest == b"-1" => Answer::NilArray,
            b'$' => {
                let mut bytes = vec![0; usize::try_from(number()?)? + 2];
                self.0.read_exact(&mut bytes)?;
                bytes.truncate(bytes.len() - 2);
                Answer::Bulk(bytes)
            }
            b'*' => Answer::Array((0..number()?).map(|_| self.answer()).collect::<Result<_, _>>()?),
            other => return Err(format!("a reply of kind {other}").into()),
        })
    }
}
