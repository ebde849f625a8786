//! What the clients did and saw: one operation a request, with its invocation and its return.

pub mod value;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use value::{Argv, Value, code, readable_argv};

/// The prefix of the keys that hold hashes whose fields expire.
pub const HASH_PREFIX: &[u8] = b"hash:";

/// A slow client reads this many bytes at a time.
pub const SLOW_BYTES: usize = 512;
/// The pause before each read of a slow client.
pub const SLOWNESS: Duration = Duration::from_millis(5);

/// How long a slow reader takes for so many bytes.
pub fn reading_takes(bytes: usize) -> Duration {
    SLOWNESS * bytes.div_ceil(SLOW_BYTES) as u32
}

/// One request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// One command.
    Command(Argv),
    /// `MULTI`, these commands, `EXEC`.
    Transaction(Vec<Argv>),
    /// `MULTI`, these commands, `DISCARD`: none of them is executed.
    Discarded(Vec<Argv>),
    /// One command that reads, by `CLIENT CONSISTENCY stale`; afterwards its connection is as it was.
    Stale(Argv),
}

/// What is served from applied state; it goes into the log only in front of a write of its connection.
const READS: [&[u8]; 24] = [
    b"EVAL_RO",
    b"FENCE",
    b"LLEN",
    b"LRANGE",
    b"GET",
    b"MGET",
    b"PTTL",
    b"EXISTS",
    b"STRLEN",
    b"WATCH",
    b"UNWATCH",
    b"GETRANGE",
    b"TTL",
    b"PEXPIRETIME",
    b"TYPE",
    b"TOUCH",
    b"DISCARD",
    b"HGET",
    b"HMGET",
    b"HEXISTS",
    b"HLEN",
    b"HPTTL",
    b"HTTL",
    b"HPEXPIRETIME",
];

impl Request {
    /// A command.
    pub fn command<const N: usize>(words: [&[u8]; N]) -> Self {
        Self::Command(words.iter().map(|word| word.to_vec()).collect())
    }

    /// For the trace.
    pub fn readable(&self) -> String {
        match self {
            Self::Command(argv) => readable_argv(argv),
            Self::Stale(argv) => format!("{} (stale)", readable_argv(argv)),
            Self::Transaction(calls) => {
                let calls: Vec<String> = calls.iter().map(readable_argv).collect();
                format!("MULTI{{{}}}", calls.join("; "))
            }
            Self::Discarded(calls) => {
                let calls: Vec<String> = calls.iter().map(readable_argv).collect();
                format!("DISCARD{{{}}}", calls.join("; "))
            }
        }
    }

    /// The command's name; `EXEC` or `DISCARD` for a transaction.
    pub fn name(&self) -> &[u8] {
        match self {
            Self::Command(argv) | Self::Stale(argv) => argv.first().map_or(&[], Vec::as_slice),
            Self::Transaction(_) => b"EXEC",
            Self::Discarded(_) => b"DISCARD",
        }
    }

    /// The calls that are to be executed; one, unless it is a transaction.
    pub fn calls(&self) -> &[Argv] {
        match self {
            Self::Command(argv) | Self::Stale(argv) => std::slice::from_ref(argv),
            Self::Transaction(calls) => calls,
            Self::Discarded(_) => &[],
        }
    }

    /// Whether it may be served without the log.
    pub fn is_read(&self) -> bool {
        READS.contains(&self.name())
    }

    /// Whether it may miss what was acknowledged before it.
    pub fn is_stale(&self) -> bool {
        matches!(self, Self::Stale(_))
    }
}

/// What is noted of a request that its own client cut off.
pub const CUT_OFF: &str = "it was cut off";

/// What a client knows of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It was executed and answered this.
    Reply(Value),
    /// It was definitely not applied.
    NotApplied(String),
    /// The server or the connection left it open.
    Unknown(String),
}

impl Outcome {
    /// The reply, if there is one.
    pub fn reply(&self) -> Option<&Value> {
        match self {
            Self::Reply(value) => Some(value),
            _ => None,
        }
    }

    /// Sorts a reply by the words that clients act on (docs/consistency.md).
    pub fn of(value: Value) -> Self {
        match value {
            Value::Error(text) => match code(&text) {
                "CLUSTERDOWN" | "TRYAGAIN" | "LOADING" | "EXECABORT" => Self::NotApplied(text),
                "UNKNOWN" => Self::Unknown(text),
                _ => Self::Reply(Value::Error(text)),
            },
            value => Self::Reply(value),
        }
    }

    /// For the trace.
    pub fn readable(&self) -> String {
        match self {
            Self::Reply(value) => value.readable(),
            Self::NotApplied(text) => format!("not applied: {text}"),
            Self::Unknown(text) => format!("unknown: {text}"),
        }
    }
}

/// A connection, as the log names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId {
    /// The node.
    pub node: u64,
    /// Which start of that node.
    pub incarnation: u64,
    /// The client's id there.
    pub client: u64,
}

/// See the file's head.
#[derive(Debug, Clone)]
pub struct Operation {
    /// Which client.
    pub client: String,
    /// The connection; its operations stand in the history in the order they were sent.
    pub connection: ConnectionId,
    /// What was asked.
    pub request: Request,
    /// When.
    pub invoked: Duration,
    /// Highest index that any node had applied then.
    pub applied_at_invocation: u64,
    /// When the answer came; none if none came.
    pub returned: Option<Duration>,
    /// Highest index that any node had applied when it came.
    pub applied_at_return: u64,
    /// What it was.
    pub outcome: Outcome,
}

impl Operation {
    /// The read that says the same, with its reply, if this is a write that has answered that it changed nothing: it needs no log either.
    pub fn as_no_op(&self) -> Option<(Argv, Value)> {
        let Request::Command(argv) = &self.request else { return None };
        let has = |word: &[u8]| argv.iter().skip(3).any(|own| own == word);
        let (keys, existing) = match (self.request.name(), self.outcome.reply()?) {
            (b"SET", Value::Nil) if has(b"NX") && !has(b"GET") => (argv.get(1..2)?, 1),
            (b"SETNX", Value::Int(0)) => (argv.get(1..2)?, 1),
            (b"DEL" | b"UNLINK", Value::Int(0)) => (argv.get(1..)?, 0),
            (b"LPOP" | b"RPOP", Value::Nil) => (argv.get(1..2)?, 0),
            _ => return None,
        };
        // To the model a hash is its fields.
        let is_hash = matches!(keys, [key] if key.starts_with(HASH_PREFIX));
        let name: &[u8] = if is_hash { b"HLEN" } else { b"EXISTS" };
        Some(([&[name.to_vec()], keys].concat(), Value::Int(existing)))
    }

    /// Whether it may have been served without the log.
    pub fn is_like_read(&self) -> bool {
        self.request.is_read() || self.as_no_op().is_some()
    }

    /// For messages.
    pub fn readable(&self) -> String {
        format!(
            "{} on n{} at {:?}: {} -> {}",
            self.client,
            self.connection.node,
            self.invoked,
            self.request.readable(),
            self.outcome.readable()
        )
    }
}

/// What one connection was told without asking, from its first subscription to its end.
#[derive(Debug, Clone)]
pub struct Listening {
    /// Who.
    pub client: String,
    /// Where.
    pub connection: ConnectionId,
    /// The messages, in order.
    pub messages: Vec<Value>,
    /// Whether all subscriptions were ended in words, and confirmed: then no message is missing at the end.
    pub is_whole: bool,
}

/// What a node said of where the leader is.
#[derive(Debug, Clone)]
pub struct Direction {
    /// The node that was asked.
    pub node: u64,
    /// How.
    pub question: Argv,
    /// When.
    pub asked: Duration,
    /// When the answer had come.
    pub answered: Duration,
    /// The answer.
    pub said: Value,
}

/// All operations of a run, in the order of their invocation.
#[derive(Debug, Default)]
pub struct History {
    /// The operations.
    pub operations: Vec<Operation>,
    /// What was listened to.
    pub listenings: Vec<Listening>,
}

/// Shared by all clients. They write to it outside the simulated world.
pub type SharedHistory = Rc<RefCell<History>>;

impl History {
    /// A request is on its way; answers where to note what becomes of it.
    pub fn invoke(
        &mut self,
        client: &str,
        connection: ConnectionId,
        request: Request,
        (now, applied): (Duration, u64),
    ) -> usize {
        self.operations.push(Operation {
            client: client.to_owned(),
            connection,
            request,
            invoked: now,
            applied_at_invocation: applied,
            returned: None,
            applied_at_return: u64::MAX,
            outcome: Outcome::Unknown("no answer".to_owned()),
        });
        self.operations.len() - 1
    }

    /// What became of it.
    pub fn complete(&mut self, at: usize, outcome: Outcome, (now, applied): (Duration, u64)) {
        if let Some(operation) = self.operations.get_mut(at) {
            operation.outcome = outcome;
            operation.returned = Some(now);
            operation.applied_at_return = applied;
        }
    }
}
