//! A mock host with a few test commands and a memory limit.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::script::{CallResult, ScriptEngine, ScriptFailure, ScriptHost, sha1_hex};
use steadfast_lua::LuaEngine;

/// The limits of one run.
#[derive(Clone, Copy)]
pub struct RunLimits {
    pub instructions: u64,
    pub bytes: usize,
}

pub type Outcome = Result<Reply<'static>, ScriptFailure>;

/// The error that is returned when the memory limit is reached.
pub const OUT_OF_MEMORY: &str = "OOM memory budget exceeded";

#[derive(Default, PartialEq, Eq, Debug)]
pub struct MockHost {
    /// Bytes that the engine may still reserve.
    pub available: usize,
    /// The bytes by which the last failed reservation exceeded the available memory.
    pub shortfall: usize,
    /// The counter of the `incr` command.
    pub count: i64,
    pub log: Vec<(u8, String)>,
    /// If set, the script is killed after this many polls.
    pub polls_max: Option<u32>,
}

impl MockHost {
    pub fn new(budget: RunLimits) -> Self {
        Self { available: budget.bytes, ..Self::default() }
    }

    /// Runs a script with the keys `k1` and `k2` and the argument `a1`, and checks that it releases
    /// all its memory.
    pub fn run(&mut self, engine: &mut LuaEngine, body: &str, instructions_max: u64) -> Outcome {
        let (sha, available) = (sha1_hex(body.as_bytes()), self.available);
        let sha = std::str::from_utf8(&sha).expect("hex");
        let outcome =
            engine.run(sha, body.as_bytes(), &[b"k1", b"k2"], &[b"a1"], instructions_max, self);
        assert_eq!(self.available, available, "{body}");
        outcome
    }
}

impl ScriptHost for MockHost {
    fn call(&mut self, argv: &[&[u8]]) -> Result<CallResult, ReplyError> {
        let reply = match argv {
            [b"echo", arg] => Reply::bulk_owned(*arg),
            [b"int"] => Reply::Int(42),
            [b"nil"] => Reply::Nil,
            [b"ok"] => Reply::Ok,
            [b"list"] => Reply::Array(vec![Reply::Int(1), Reply::Nil, Reply::bulk(b"x")]),
            [b"incr"] => {
                self.count += 1;
                Reply::Int(self.count)
            }
            [b"work"] => return Ok(CallResult { reply: Reply::Ok, instructions: 100_000 }),
            [b"panic"] => panic!("injected panic"),
            [_] => Reply::Error(ReplyError::from_static("ERR no such command")),
            _ => Reply::Int(argv.len() as i64),
        };
        Ok(CallResult { reply, instructions: 0 })
    }

    fn available_bytes(&self) -> usize {
        self.available
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), ReplyError> {
        if bytes > self.available {
            self.shortfall = bytes - self.available;
            return Err(ReplyError::from_static(OUT_OF_MEMORY));
        }
        self.available -= bytes;
        Ok(())
    }

    fn release(&mut self, bytes: usize) {
        self.available += bytes;
    }

    fn poll(&mut self) -> Result<(), ReplyError> {
        self.polls_max = self.polls_max.map(|polls| polls - 1);
        if self.polls_max == Some(0) { Err(ReplyError::from_static("ERR killed")) } else { Ok(()) }
    }

    fn log(&mut self, level: u8, message: &[u8]) {
        self.log.push((level, String::from_utf8_lossy(message).into_owned()));
    }

    fn seed(&self) -> u64 {
        7
    }
}
