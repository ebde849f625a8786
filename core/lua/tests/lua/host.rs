//! A host with a few made-up commands and a memory limit.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::script::{Called, ScriptEngine, ScriptFailure, ScriptHost, sha1_hex};
use steadfast_lua::Engine;

/// The limits of one run.
#[derive(Clone, Copy)]
pub struct Budget {
    pub instructions: u64,
    pub bytes: usize,
}

pub type Outcome = Result<Reply<'static>, ScriptFailure>;

/// The error when the limit on memory is reached.
pub const OUT_OF_MEMORY: &str = "OOM over the budget of memory";

#[derive(Default, PartialEq, Eq, Debug)]
pub struct Host {
    /// Bytes that the engine may still reserve.
    pub available: usize,
    /// The size of the reservation that has failed, beyond what was available.
    pub missing: usize,
    /// The value of the command `incr`.
    pub count: i64,
    pub log: Vec<(u8, String)>,
    /// The script is killed when it has polled this many times.
    pub polls_max: Option<u32>,
}

impl Host {
    pub fn new(budget: Budget) -> Self {
        Self { available: budget.bytes, ..Self::default() }
    }

    /// Runs a script with the keys `k1` and `k2` and the argument `a1`, and checks that it releases all its memory.
    pub fn run(&mut self, engine: &mut Engine, body: &str, instructions_max: u64) -> Outcome {
        let (sha, available) = (sha1_hex(body.as_bytes()), self.available);
        let sha = std::str::from_utf8(&sha).expect("hex");
        let outcome =
            engine.run(sha, body.as_bytes(), &[b"k1", b"k2"], &[b"a1"], instructions_max, self);
        assert_eq!(self.available, available, "{body}");
        outcome
    }
}

impl ScriptHost for Host {
    fn call(&mut self, argv: &[&[u8]]) -> Result<Called, ReplyError> {
        let reply = match argv {
            [b"echo", word] => Reply::bulk_owned(*word),
            [b"int"] => Reply::Int(42),
            [b"nil"] => Reply::Nil,
            [b"ok"] => Reply::Ok,
            [b"list"] => Reply::Array(vec![Reply::Int(1), Reply::Nil, Reply::bulk(b"x")]),
            [b"incr"] => {
                self.count += 1;
                Reply::Int(self.count)
            }
            [b"work"] => return Ok(Called { reply: Reply::Ok, instructions: 100_000 }),
            [b"panic"] => panic!("planted"),
            [_] => Reply::Error(ReplyError::fixed("ERR no such command")),
            _ => Reply::Int(argv.len() as i64),
        };
        Ok(Called { reply, instructions: 0 })
    }

    fn available_bytes(&self) -> usize {
        self.available
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), ReplyError> {
        if bytes > self.available {
            self.missing = bytes - self.available;
            return Err(ReplyError::fixed(OUT_OF_MEMORY));
        }
        self.available -= bytes;
        Ok(())
    }

    fn release(&mut self, bytes: usize) {
        self.available += bytes;
    }

    fn poll(&mut self) -> Result<(), ReplyError> {
        self.polls_max = self.polls_max.map(|polls| polls - 1);
        if self.polls_max == Some(0) { Err(ReplyError::fixed("ERR killed")) } else { Ok(()) }
    }

    fn log(&mut self, level: u8, message: &[u8]) {
        self.log.push((level, String::from_utf8_lossy(message).into_owned()));
    }

    fn seed(&self) -> u64 {
        7
    }
}
