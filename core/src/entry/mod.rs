//! The byte format of a log entry's payload, of the gateways' parcels in it, and of the requests in those.
//! Frozen once shipped (rule 11 of CONTRIBUTING.md). All integers are little-endian.
//!
//! ```text
//! entry    = version u8 (1) · time u64 · seed u64 · wall offset i64 · op*
//! op       = length u32 (of what follows) · kind u8 · body
//!   1 bootstrap  cluster id u128 · hash key u64 u64 · (setting u8 · value u64)* · [255 u8 · users]
//!   2 register   node u64 · incarnation u64 · announced client address (UTF-8 `host:port`, may be empty)
//!   3 retire     node u64 · incarnation u64
//!   4 tick       (empty)
//!   5 parcel     node u64 · incarnation u64 · sequence u64 · part u8 (0 whole, 1 more follows, 2 last) · bytes
//!   6 level      level u32
//!   7 away       node u64 · incarnation u64 · is away u8
//! batch    = request*                              (the bytes of a whole parcel, or of all its parts joined)
//! request  = length u32 (of what follows) · kind u8 · client u64 · latest u64 · body
//!   1 command      call
//!   2 transaction  watch count u32 · watch* · call count u32 · call*
//!   3 unblock      client u64 (of the same gateway) · how u8 (0 gone, 1 time-out, 2 error)
//! request  = length u32 (of what follows) · 4 u8 · user length u32 · user · renamed length u32 · renamed · request of another kind
//! request  = the same with 6 u8, and with the SHA-256 of a password (32 bytes) after `renamed`
//! watch    = db u16 · present u8 · revision u64 · key length u32 · key
//! call     = db u16 · argument count u32 (at least 1) · (length u32 · bytes)*
//! ```
//!
//! Decoding borrows, never allocates more than the input holds, and never panics. Tests: `tests/machine/laws.rs`, `fuzz`.

pub mod aliases;
pub mod name;
mod requests;
mod versions;

use alloc::vec::Vec;

pub use requests::{push_transaction, push_transaction_from, push_with_password, raise_latest};
pub use versions::{DIGEST_VERSION, ENTRY_VERSION, FIRST_LEVEL, SEMANTICS_LEVEL};

use aliases::Renamed;

use crate::base::stamp::{Stamp, UnixMillis, WallOffset};

/// Stands for the client where a node has something of its own to say: no client has this number. It is not refused for want of memory.
pub const NODE_ITSELF: u64 = 0;

const HEADER_BYTES: usize = 25;
const PARCEL_HEADER_BYTES: usize = 26;
/// Stands where the number of a setting would.
const USERS_FOLLOW: u8 = 255;
/// A setting's number and value.
const SETTING_BYTES: usize = 9;

/// Why an entry cannot be decoded: it was made by newer software, or by a bug. The node must stop, since
/// other nodes may understand it; a disk's damage is caught earlier, by the log's checksums.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EntryError {
    /// The bytes end in the middle of something, or a length reaches past its container.
    #[error("the entry ends in the middle of something")]
    Truncated,
    /// The entry's format version is not known here.
    #[error("the entry has format version {0}; this software reads {ENTRY_VERSION}")]
    UnknownVersion(u8),
    /// An operation of a kind that is not known here.
    #[error("the entry holds an operation of unknown kind {0}")]
    UnknownOp(u8),
    /// A request of a kind that is not known here.
    #[error("the entry holds a request of unknown kind {0}")]
    UnknownRequest(u8),
    /// From here on entries mean what a later release says that they mean.
    #[error("semantics level {level} begins here; this release knows levels up to {known}")]
    LaterLevel {
        /// The semantics level that begins.
        level: u32,
        /// The highest one that is known here.
        known: u32,
    },
    /// A value that the format forbids.
    #[error("the entry is malformed: {0}")]
    Malformed(&'static str),
    /// The entry is not the one after the last applied.
    #[error("entry {found} was to be applied where {expected} is next")]
    OutOfOrder {
        /// The index that would have been next.
        expected: u64,
        /// The index that came.
        found: u64,
    },
}

/// A WATCH as EXEC carries it: the precondition on one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Watched {
    /// Its database.
    pub db: u16,
    /// Whether the key lived when it was watched.
    pub present: bool,
    /// The state's revision when it was watched.
    pub revision: u64,
    /// The key.
    pub key: Vec<u8>,
}

/// Where a parcel stands in its batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    /// The parcel is a whole batch.
    Whole,
    /// More parts follow.
    More,
    /// The last part.
    Last,
}

/// A numbered piece of a gateway's batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Parcel<'a> {
    /// The gateway's node id.
    pub node: u64,
    /// Its incarnation.
    pub incarnation: u64,
    /// The parcel's number, from 1 in each incarnation.
    pub sequence: u64,
    /// Where it stands in its batch.
    pub part: Part,
    /// The batch, or a piece of it.
    pub bytes: &'a [u8],
}

/// One operation of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Op<'a> {
    /// The first operation of a cluster's life.
    Bootstrap {
        /// The cluster's identity; never 0.
        cluster_id: u128,
        /// Key of the keyspace's hash tables.
        hash_key: [u64; 2],
        /// What all nodes are set to at first, where that is no default: `Settings::read` takes it.
        settings: &'a [u8],
        /// The users that there are at first; empty for `default` alone, who may do everything.
        users: &'a [u8],
    },
    /// A gateway incarnation starts.
    Register {
        /// Its node id.
        node: u64,
        /// The new incarnation.
        incarnation: u64,
        /// Where it says that clients find it, `host:port`; empty if it does not say.
        announced: &'a str,
    },
    /// A gateway incarnation is given up by the leader.
    Retire {
        /// Its node id.
        node: u64,
        /// The incarnation that ends.
        incarnation: u64,
    },
    /// The leader does not hear a gateway, or hears it again.
    Away {
        /// Its node id.
        node: u64,
        /// Its incarnation.
        incarnation: u64,
        /// Whether what its clients wait for would reach nobody now.
        is_away: bool,
    },
    /// Time passes.
    Tick,
    /// A semantics level begins: every member runs a release that knows it.
    Level(u32),
    /// Requests.
    Parcel(Parcel<'a>),
}

/// One call: a command in a database.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Call<'a> {
    /// The database selected.
    pub db: u16,
    arguments: Reader<'a>,
}

impl<'a> Call<'a> {
    /// What is the first key of nearly all commands: the word behind its name or, where a script is called, behind the number of keys.
    pub(crate) fn likely_key(&self) -> Option<&'a [u8]> {
        let mut rest = self.arguments();
        let (name, second) = (rest.next()?, rest.next()?);
        if name.get(..4).is_none_or(|start| !start.eq_ignore_ascii_case(b"EVAL")) {
            return Some(second);
        }
        rest.nth(1)
    }

    /// The arguments, beginning with the name.
    #[inline]
    pub(crate) fn arguments(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut rest = self.arguments;
        core::iter::from_fn(move || rest.word())
    }

    /// Puts the words of the call, its name first, into `argv`.
    pub fn argv_into(&self, argv: &mut Vec<&'a [u8]>) {
        argv.clear();
        argv.extend(self.arguments());
    }
}

/// What a request asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Body<'a> {
    /// One command.
    Command(Call<'a>),
    /// A transaction.
    Transaction(Transaction<'a>),
    /// The end of what a client of this gateway waits for.
    Unblock {
        /// The client, as the gateway numbers it.
        client: u64,
        /// What it is answered.
        how: Unblock,
    },
}

/// How a client is ended that waits for a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unblock {
    /// Its connection is gone: it is answered nothing.
    Gone,
    /// As if its time were over.
    Timeout,
    /// With an error.
    Error,
}

/// The preconditions and calls of one EXEC.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transaction<'a> {
    watches: Reader<'a>,
    watch_count: u32,
    calls: Reader<'a>,
    call_count: u32,
}

/// A precondition, borrowed: see [`Watched`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Watch<'a> {
    /// Its database.
    pub db: u16,
    /// Whether the key lived when it was watched.
    pub present: bool,
    /// The state's revision when it was watched.
    pub revision: u64,
    /// The key.
    pub key: &'a [u8],
}

impl<'a> Transaction<'a> {
    /// The preconditions.
    pub fn watches(&self) -> impl Iterator<Item = Watch<'a>> + use<'a> {
        let (mut rest, count) = (self.watches, self.watch_count);
        (0..count).map_while(move |_| rest.watch().ok())
    }

    /// The calls, in order.
    pub fn calls(&self) -> impl Iterator<Item = Call<'a>> + use<'a> {
        let (mut rest, count) = (self.calls, self.call_count);
        (0..count).map_while(move |_| rest.call().ok())
    }
}

/// On whose behalf a request runs, if that is not `default` on a node that calls commands by their names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct By<'a> {
    /// The name of an ACL user.
    pub user: &'a [u8],
    /// How scripts call commands.
    pub renamed: Renamed<'a>,
}

impl By<'_> {
    /// What the node says by itself, and whoever acts for it: no rule binds that, and nobody can be called so.
    pub const NODE_ITSELF: By<'static> = By { user: b" ", renamed: Renamed(&[]) };
}

/// One request of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Request<'a> {
    /// On whose behalf.
    pub by: Option<By<'a>>,
    /// The hash of a password that the user must still accept for the request to run.
    pub password: Option<&'a [u8; 32]>,
    /// The client's id at its gateway.
    pub client: u64,
    /// Past this log time it is not executed.
    pub latest: UnixMillis,
    /// What it asks for.
    pub body: Body<'a>,
}

// --- encoding -----------------------------------------------------------------------------------------

fn put_length(into: &mut Vec<u8>, length: usize) {
    let length = u32::try_from(length)
        .expect("requests are bounded far below 4 GiB before they are encoded");
    into.extend_from_slice(&length.to_le_bytes());
}

/// Writes `length u32`, then what `body` writes.
fn framed(into: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) {
    let start = into.len();
    into.extend_from_slice(&[0; 4]);
    body(into);
    let length = u32::try_from(into.len() - start - 4)
        .expect("requests are bounded far below 4 GiB before they are encoded");
    into[start..start + 4].copy_from_slice(&length.to_le_bytes());
}

fn put_call<W: AsRef<[u8]>>(into: &mut Vec<u8>, db: u16, argv: &[W]) {
    into.extend_from_slice(&db.to_le_bytes());
    put_length(into, argv.len());
    for word in argv {
        put_length(into, word.as_ref().len());
        into.extend_from_slice(word.as_ref());
    }
}

/// Appends a request that is one command. `argv` holds its name at least.
pub fn push_command(batch: &mut Vec<u8>, client: u64, latest: UnixMillis, db: u16, argv: &[&[u8]]) {
    framed(batch, |batch| {
        batch.push(1);
        batch.extend_from_slice(&client.to_le_bytes());
        batch.extend_from_slice(&latest.0.to_le_bytes());
        put_call(batch, db, argv);
    });
}

/// Appends the request that `encode` appends, on somebody's behalf.
pub fn push_by(batch: &mut Vec<u8>, by: By<'_>, encode: impl FnOnce(&mut Vec<u8>)) {
    framed(batch, |batch| {
        batch.push(4);
        for bytes in [by.user, by.renamed.0] {
            put_length(batch, bytes.len());
            batch.extend_from_slice(bytes);
        }
        encode(batch);
    });
}

/// Appends a request of `client` that ends what `target`, a client of the same gateway, waits for.
pub fn push_unblock(
    batch: &mut Vec<u8>,
    client: u64,
    latest: UnixMillis,
    target: u64,
    how: Unblock,
) {
    framed(batch, |batch| {
        batch.push(3);
        batch.extend_from_slice(&client.to_le_bytes());
        batch.extend_from_slice(&latest.0.to_le_bytes());
        batch.extend_from_slice(&target.to_le_bytes());
        batch.push(match how {
            Unblock::Gone => 0,
            Unblock::Timeout => 1,
            Unblock::Error => 2,
        });
    });
}

fn encode_op(kind: u8, capacity: usize, body: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut op = Vec::with_capacity(5 + capacity);
    framed(&mut op, |op| {
        op.push(kind);
        body(op);
    });
    op
}

/// A parcel as an encoded operation, its length included.
pub fn encode_parcel(
    node: u64,
    incarnation: u64,
    sequence: u64,
    part: Part,
    bytes: &[u8],
) -> Vec<u8> {
    encode_op(5, PARCEL_HEADER_BYTES + bytes.len(), |op| {
        op.extend_from_slice(&node.to_le_bytes());
        op.extend_from_slice(&incarnation.to_le_bytes());
        op.extend_from_slice(&sequence.to_le_bytes());
        op.push(match part {
            Part::Whole => 0,
            Part::More => 1,
            Part::Last => 2,
        });
        op.extend_from_slice(bytes);
    })
}

/// A tick as an encoded operation.
pub fn encode_tick() -> Vec<u8> {
    encode_op(4, 0, |_| ())
}

/// A registration as an encoded operation.
pub fn encode_register(node: u64, incarnation: u64, announced: &str) -> Vec<u8> {
    encode_op(2, 16 + announced.len(), |op| {
        op.extend_from_slice(&node.to_le_bytes());
        op.extend_from_slice(&incarnation.to_le_bytes());
        op.extend_from_slice(announced.as_bytes());
    })
}

/// The beginning of a semantics level as an encoded operation.
pub fn encode_level(level: u32) -> Vec<u8> {
    encode_op(6, 4, |op| op.extend_from_slice(&level.to_le_bytes()))
}

/// A retirement as an encoded operation.
pub fn encode_retire(node: u64, incarnation: u64) -> Vec<u8> {
    encode_op(3, 16, |op| {
        op.extend_from_slice(&node.to_le_bytes());
        op.extend_from_slice(&incarnation.to_le_bytes());
    })
}

/// That a gateway is not heard, or is heard again, as an encoded operation.
pub fn encode_away(node: u64, incarnation: u64, is_away: bool) -> Vec<u8> {
    encode_op(7, 17, |op| {
        op.extend_from_slice(&node.to_le_bytes());
        op.extend_from_slice(&incarnation.to_le_bytes());
        op.push(u8::from(is_away));
    })
}

/// A bootstrap as an encoded operation. `settings` is the result of `Settings::encode_changed`, and `users` that of `Users::write`; both
/// may be empty for the defaults.
pub fn encode_bootstrap(
    cluster_id: u128,
    hash_key: [u64; 2],
    settings: &[u8],
    users: &[u8],
) -> Vec<u8> {
    encode_op(1, 33 + settings.len() + users.len(), |op| {
        op.extend_from_slice(&cluster_id.to_le_bytes());
        op.extend_from_slice(&hash_key[0].to_le_bytes());
        op.extend_from_slice(&hash_key[1].to_le_bytes());
        op.extend_from_slice(settings);
        if !users.is_empty() {
            op.push(USERS_FOLLOW);
            op.extend_from_slice(users);
        }
    })
}

/// An entry of operations that are already encoded: they are joined, not encoded again.
pub fn encode_entry<'a>(
    stamp: Stamp,
    ops: impl IntoIterator<Item = &'a [u8], IntoIter: Clone>,
) -> Vec<u8> {
    let ops = ops.into_iter();
    // No more than it needs: the log keeps it.
    let mut entry = Vec::with_capacity(HEADER_BYTES + ops.clone().map(<[u8]>::len).sum::<usize>());
    entry.push(ENTRY_VERSION);
    entry.extend_from_slice(&stamp.time.0.to_le_bytes());
    entry.extend_from_slice(&stamp.seed.to_le_bytes());
    entry.extend_from_slice(&stamp.wall_offset.0.to_le_bytes());
    for op in ops {
        entry.extend_from_slice(op);
    }
    entry
}

// --- decoding -----------------------------------------------------------------------------------------

/// Takes values off the front of borrowed bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// A length, and so many bytes. Without a reason where there are none: to carry one along costs more than the rest.
    #[inline]
    fn word(&mut self) -> Option<&'a [u8]> {
        let (length, rest) = self.rest.split_first_chunk()?;
        let (word, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        self.rest = rest;
        Some(word)
    }

    /// A number of so many bytes. They are in no result before it is one: there they would stand askew, and be shifted about.
    #[inline]
    fn number<const N: usize, T>(&mut self, of: fn([u8; N]) -> T) -> Result<T, EntryError> {
        let Some((head, rest)) = self.rest.split_first_chunk() else {
            return Err(EntryError::Truncated);
        };
        self.rest = rest;
        Ok(of(*head))
    }

    fn u8(&mut self) -> Result<u8, EntryError> {
        self.number(u8::from_le_bytes)
    }

    fn u32(&mut self) -> Result<u32, EntryError> {
        self.number(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, EntryError> {
        self.number(u64::from_le_bytes)
    }

    fn bytes(&mut self) -> Result<&'a [u8], EntryError> {
        self.word().ok_or(EntryError::Truncated)
    }

    /// All that is left, as text.
    fn text(&mut self) -> Result<&'a str, EntryError> {
        let bytes = core::mem::take(&mut self.rest);
        core::str::from_utf8(bytes).map_err(|_| EntryError::Malformed("a text that is no UTF-8"))
    }

    fn end(&self) -> Result<(), EntryError> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err(EntryError::Malformed("bytes after the end"))
        }
    }

    fn db(&mut self) -> Result<u16, EntryError> {
        self.number(u16::from_le_bytes)
    }

    #[inline]
    fn call(&mut self) -> Result<Call<'a>, EntryError> {
        let db = self.db()?;
        let count = self.u32()?;
        if count == 0 {
            return Err(EntryError::Malformed("a call without a command"));
        }
        let start = self.rest;
        for _ in 0..count {
            if self.word().is_none() {
                return Err(EntryError::Truncated);
            }
        }
        let used = start.len() - self.rest.len();
        Ok(Call { db, arguments: Reader { rest: &start[..used] } })
    }

    /// A call that all bytes here belong to, and that was found to be whole before.
    fn whole_call(&mut self) -> Result<Call<'a>, EntryError> {
        let (db, _) = (self.db()?, self.u32()?);
        Ok(Call { db, arguments: core::mem::take(self) })
    }

    fn watch(&mut self) -> Result<Watch<'a>, EntryError> {
        let db = self.db()?;
        let present = match self.u8()? {
            0 => false,
            1 => true,
            _ => return Err(EntryError::Malformed("a flag that is neither 0 nor 1")),
        };
        Ok(Watch { db, present, revision: self.u64()?, key: self.bytes()? })
    }

    fn transaction(&mut self) -> Result<Transaction<'a>, EntryError> {
        let watch_count = self.u32()?;
        let watches = *self;
        for _ in 0..watch_count {
            self.watch()?;
        }
        let call_count = self.u32()?;
        let calls = *self;
        for _ in 0..call_count {
            self.call()?;
        }
        Ok(Transaction { watches, watch_count, calls, call_count })
    }

    /// Inlined, so that who only checks builds nothing.
    #[inline(always)]
    #[allow(clippy::inline_always)] // measured: docs/performance.md
    fn request(&mut self, is_checked: bool) -> Result<Request<'a>, EntryError> {
        let mut body = Reader { rest: self.bytes()? };
        let (mut kind, mut by, mut password) = (body.u8()?, None, None);
        if kind == 4 || kind == 6 {
            by = Some(By { user: body.bytes()?, renamed: Renamed(body.bytes()?) });
            password = body.password(kind)?;
            let own = Reader { rest: body.bytes()? };
            body.end()?;
            body = own;
            kind = body.u8()?;
        }
        let (client, latest) = (body.u64()?, UnixMillis(body.u64()?));
        let what = match kind {
            1 if is_checked => Body::Command(body.whole_call()?),
            1 => Body::Command(body.call()?),
            2 => Body::Transaction(body.transaction()?),
            3 => Body::Unblock {
                client: body.u64()?,
                how: match body.u8()? {
                    0 => Unblock::Gone,
                    1 => Unblock::Timeout,
                    2 => Unblock::Error,
                    _ => return Err(EntryError::Malformed("an unknown way to unblock")),
                },
            },
            other => return Err(EntryError::UnknownRequest(other)),
        };
        body.end()?;
        Ok(Request { by, password, client, latest, body: what })
    }

    /// The settings of a bootstrap, and its users.
    fn first_state(&mut self) -> (&'a [u8], &'a [u8]) {
        let all = core::mem::take(&mut self.rest);
        let mut at = 0;
        while all.get(at).is_some_and(|number| *number != USERS_FOLLOW) {
            at += SETTING_BYTES;
        }
        let (settings, users) = all.split_at(at.min(all.len()));
        (settings, users.get(1..).unwrap_or_default())
    }

    fn op(&mut self) -> Result<Op<'a>, EntryError> {
        let mut body = Reader { rest: self.bytes()? };
        let op = match body.u8()? {
            1 => {
                let cluster_id = body.number(u128::from_le_bytes)?;
                let hash_key = [body.u64()?, body.u64()?];
                let (settings, users) = body.first_state();
                Op::Bootstrap { cluster_id, hash_key, settings, users }
            }
            2 => Op::Register {
                node: body.u64()?,
                incarnation: body.u64()?,
                announced: body.text()?,
            },
            3 => Op::Retire { node: body.u64()?, incarnation: body.u64()? },
            4 => Op::Tick,
            5 => Op::Parcel(Parcel {
                node: body.u64()?,
                incarnation: body.u64()?,
                sequence: body.u64()?,
                part: match body.u8()? {
                    0 => Part::Whole,
                    1 => Part::More,
                    2 => Part::Last,
                    _ => return Err(EntryError::Malformed("an unknown part of a batch")),
                },
                bytes: core::mem::take(&mut body.rest),
            }),
            6 => Op::Level(body.u32()?),
            7 => Op::Away { node: body.u64()?, incarnation: body.u64()?, is_away: body.u8()? == 1 },
            other => return Err(EntryError::UnknownOp(other)),
        };
        body.end()?;
        Ok(op)
    }
}

/// The operations of an entry. Ends after the first error.
#[derive(Clone, Debug)]
pub struct OpIter<'a> {
    rest: Reader<'a>,
}

impl<'a> Iterator for OpIter<'a> {
    type Item = Result<Op<'a>, EntryError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.rest.is_empty() {
            return None;
        }
        let op = self.rest.op();
        if op.is_err() {
            self.rest.rest = &[];
        }
        Some(op)
    }
}

/// The requests of a batch. Ends after the first error.
#[derive(Clone, Debug)]
pub struct RequestIter<'a> {
    rest: Reader<'a>,
    is_checked: bool,
}

impl<'a> Iterator for RequestIter<'a> {
    type Item = Result<Request<'a>, EntryError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.rest.is_empty() {
            return None;
        }
        let request = self.rest.request(self.is_checked);
        if request.is_err() {
            self.rest.rest = &[];
        }
        Some(request)
    }
}

/// The stamp and the operations of an entry's payload, which is not empty.
pub fn decode_entry(payload: &[u8]) -> Result<(Stamp, OpIter<'_>), EntryError> {
    let mut rest = Reader { rest: payload };
    let version = rest.u8()?;
    if version != ENTRY_VERSION {
        return Err(EntryError::UnknownVersion(version));
    }
    let (time, seed) = (UnixMillis(rest.u64()?), rest.u64()?);
    Ok((Stamp { time, seed, wall_offset: WallOffset(rest.u64()? as i64) }, OpIter { rest }))
}

/// One encoded operation, its length included, and nothing after it.
pub fn decode_op(bytes: &[u8]) -> Result<Op<'_>, EntryError> {
    let mut rest = Reader { rest: bytes };
    let op = rest.op()?;
    rest.end()?;
    Ok(op)
}

/// Whether every request of a batch can be decoded.
pub fn check_batch(bytes: &[u8]) -> Result<(), EntryError> {
    let mut reader = Reader { rest: bytes };
    while !reader.rest.is_empty() {
        reader.request(false)?;
    }
    Ok(())
}

/// The requests of a batch.
pub fn decode_batch(bytes: &[u8]) -> RequestIter<'_> {
    RequestIter { rest: Reader { rest: bytes }, is_checked: false }
}

/// The same of a batch that `check_batch` has passed: nobody goes through the words of a command once more to find its end.
pub(crate) fn decode_checked_batch(bytes: &[u8]) -> RequestIter<'_> {
    RequestIter { is_checked: true, ..decode_batch(bytes) }
}
