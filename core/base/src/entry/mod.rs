//! The byte format of a log entry's payload, including the gateways' proposals and their requests.
//! The format is frozen once released (see CONTRIBUTING.md). All integers are little-endian.
//!
//! ```text
//! entry    = version u8 (2) · time u64 · seed u64 · wall offset i64 · op*
//! op       = length u32 (of what follows) · kind u8 · body
//!   1 bootstrap    cluster id u128 · hash key u64 u64 · (setting u8 · value u64)*
//!                  · [255 u8 · users]
//!   2 register     node u64 · incarnation u64
//!                  · announced client address (UTF-8 `host:port`, may be empty)
//!   3 retire       node u64 · incarnation u64
//!   4 tick         (empty)
//!   5 proposal     node u64 · incarnation u64 · sequence u64
//!                  · part u8 (0 whole, 1 more follows, 2 last) · bytes
//!   6 level        level u32
//!   7 unreachable  node u64 · incarnation u64 · is unreachable u8
//!   8 cancel       index u64 · request number u64
//!   9 skip         request count u64    (never in the log, see `cancel`)
//! batch    = request*    (the bytes of a whole proposal, or of all parts joined)
//! request  = length u32 (of what follows) · kind u8 · client u64 · latest u64 · body
//!   1 command      call
//!   2 transaction  watch count u32 · watch* · call count u32 · call*
//!   3 unblock      client u64 (of the same gateway)
//!                  · mode u8 (0 disconnected, 1 timeout, 2 error, 3 unanswered)
//!   7 control      a protobuf message (`steadfast_core::machine::control`)
//! request  = length u32 (of what follows) · 4 u8 · user length u32 · user
//!            · renamed length u32 · renamed · request of another kind
//! request  = like kind 4, with 6 u8 and a password's SHA-256 (32 bytes) after `renamed`
//! request  = length u32 (of what follows) · 5 u8 · number u64 · session length u32 · session
//!            · request of kind 1, 2 or 7    (`ONCE`; may be wrapped in kind 4 or 6)
//! request  = length u32 (of what follows) · 8 u8 · request of another kind    (`CLIENT NO-TOUCH`)
//! request  = length u32 (of what follows) · 9 u8 · client name length u32 · client name
//!            · request of another kind    (since level 2; always the outermost)
//! request  = length u32 (of what follows) · 10 u8 · length u32 · argument number u32*
//!            · request of kind 1, 2 or 5    (since level 2; inside kinds 4, 6, 8 and 9. These arguments are
//!            frames. They are counted from 0 through all calls, and listed in ascending order)
//! watch    = db u16 · present u8 · revision u64 · key length u32 · key
//! call     = db u16 · argument count u32 (at least 1) · (length u32 · bytes)*
//! ```
//!
//! Decoding borrows from the input, never allocates more than the input's size, and never panics.
//! Tests: `core/tests/machine/properties.rs`, `fuzz`.

pub mod aliases;
pub mod cancel;
mod client_name;
mod compressed;
mod error;
pub mod name;
mod once;
mod requests;
mod versions;

use alloc::vec::Vec;

pub use client_name::push_named;
pub use compressed::{EXPANDED_BYTES_MAX, Expanded, compress_request};
pub use error::EntryError;
pub use once::{OnceId, push_once};
pub use requests::{
    command_name, push_control, push_no_touch, push_transaction, push_transaction_from,
    raise_latest,
};
pub use versions::{DIGEST_VERSION, ENTRY_VERSION, FIRST_LEVEL, SEMANTICS_LEVEL};

use aliases::RenamedCommands;
use cancel::RequestPosition;

use crate::stamp::{Stamp, UnixMillis, WallOffset};

/// The client id of requests that a node issues itself. No real client has this id. These requests
/// are not rejected when memory is full.
pub const INTERNAL_CLIENT: u64 = 0;
/// The client id of requests that a node issues for another shard, or for a move of slots. Unlike
/// [`INTERNAL_CLIENT`], it lets a command evict keys.
pub const SHARD_CLIENT: u64 = u64::MAX;

const HEADER_BYTES: usize = 25;
const PROPOSAL_HEADER_BYTES: usize = 26;
/// Written instead of a setting id to mark the start of the users.
const USERS_TAG: u8 = 255;
/// The size of a setting's id and value.
const SETTING_BYTES: usize = 9;

/// A precondition on one key, recorded by WATCH and sent with EXEC.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatchedKey {
    /// The key's database.
    pub db: u16,
    /// Whether the key existed when it was watched.
    pub present: bool,
    /// The state's revision when the key was watched.
    pub revision: u64,
    /// The key.
    pub key: Vec<u8>,
}

/// The position of a proposal within its batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchPart {
    /// The proposal contains a whole batch.
    Whole,
    /// More parts follow.
    More,
    /// The last part.
    Last,
}

/// A numbered batch of requests from a gateway, or a part of such a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Proposal<'a> {
    /// The gateway's node id.
    pub node: u64,
    /// The gateway's incarnation.
    pub incarnation: u64,
    /// The sequence number, which starts at 1 in each incarnation.
    pub sequence: u64,
    /// The position within the batch.
    pub part: BatchPart,
    /// The encoded batch, or a part of it.
    pub bytes: &'a [u8],
}

/// One operation of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Op<'a> {
    /// Initializes the cluster. This is always the first operation.
    Bootstrap {
        /// The cluster's identity; never 0.
        cluster_id: u128,
        /// Key of the keyspace's hash tables.
        hash_key: [u64; 2],
        /// The initial replicated settings that differ from the defaults, in the format of
        /// `Settings::read`.
        settings: &'a [u8],
        /// The initial ACL users. If empty, the only user is an unrestricted `default`.
        users: &'a [u8],
    },
    /// Registers a new incarnation of a gateway.
    Register {
        /// The gateway's node id.
        node: u64,
        /// The new incarnation.
        incarnation: u64,
        /// The address announced to clients as `host:port`, or empty if there is none.
        announced: &'a str,
    },
    /// Expires the session of a gateway incarnation.
    Retire {
        /// The gateway's node id.
        node: u64,
        /// The incarnation whose session expires.
        incarnation: u64,
    },
    /// Records that the leader has lost or regained contact with a gateway.
    Unreachable {
        /// The gateway's node id.
        node: u64,
        /// The gateway's incarnation.
        incarnation: u64,
        /// Set if the gateway is unreachable, in which case replies to its waiters would be lost.
        is_unreachable: bool,
    },
    /// Advances log time.
    Tick,
    /// Activates a semantics level that all members support.
    Level(u32),
    /// A gateway's requests.
    Proposal(Proposal<'a>),
    /// Cancels the requests from this position up to the previous entry.
    Cancel(RequestPosition),
    /// Skips requests of this entry. Their sequence numbers still advance.
    Skip {
        /// The number of requests that run before the rest are skipped.
        after: u64,
    },
}

/// A command with its arguments and database.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Call<'a> {
    /// The selected database.
    pub db: u16,
    arguments: EntryReader<'a>,
}

impl<'a> Call<'a> {
    /// Guesses the first key: the argument after the command name, or after `numkeys` for script
    /// calls. This is correct for nearly all commands.
    #[inline]
    pub fn likely_key(&self) -> Option<&'a [u8]> {
        let mut rest = self.arguments();
        let (name, second) = (rest.next()?, rest.next()?);
        if name.get(..4).is_none_or(|start| !start.eq_ignore_ascii_case(b"EVAL")) {
            return Some(second);
        }
        rest.nth(1)
    }

    /// The arguments, beginning with the name.
    #[inline]
    pub fn arguments(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut rest = self.arguments;
        core::iter::from_fn(move || rest.try_bytes())
    }

    /// Replaces the contents of `argv` with the call's arguments, starting with the command name.
    #[inline]
    pub fn argv_into(&self, argv: &mut Vec<&'a [u8]>) {
        argv.clear();
        argv.extend(self.arguments());
    }
}

/// The action that a request performs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestBody<'a> {
    /// One command.
    Command(Call<'a>),
    /// A transaction.
    Transaction(Transaction<'a>),
    /// Unblocks a blocked client of the same gateway.
    Unblock {
        /// The blocked client's id at the gateway.
        client: u64,
        /// The reply that the blocked client gets.
        mode: UnblockMode,
    },
    /// A request that a node issues itself, as an encoded `steadfast_core::machine::control::Control`.
    Control(&'a [u8]),
}

impl<'a> RequestBody<'a> {
    /// Returns the commands of the request.
    #[inline]
    pub fn calls(&self) -> impl Iterator<Item = Call<'a>> + use<'a> {
        let (single, several) = match self {
            Self::Command(call) => (Some(*call), None),
            Self::Transaction(transaction) => (None, Some(transaction.calls())),
            Self::Unblock { .. } | Self::Control(_) => (None, None),
        };
        single.into_iter().chain(several.into_iter().flatten())
    }
}

/// How a blocked client is unblocked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UnblockMode {
    /// The client has disconnected and gets no reply.
    Disconnected,
    /// The client gets a timeout reply.
    Timeout,
    /// The client gets an error.
    Error,
    /// The client disconnected while it held no job. If it holds one now, it has never received it.
    Unanswered,
}

impl UnblockMode {
    /// Returns whether the client's connection has ended.
    pub const fn is_disconnect(self) -> bool {
        matches!(self, Self::Disconnected | Self::Unanswered)
    }
}

/// The preconditions and calls of one EXEC.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transaction<'a> {
    watches: EntryReader<'a>,
    watch_count: u32,
    calls: EntryReader<'a>,
    call_count: u32,
}

/// The borrowed form of [`WatchedKey`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Watch<'a> {
    /// The key's database.
    pub db: u16,
    /// Whether the key existed when it was watched.
    pub present: bool,
    /// The state's revision when the key was watched.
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

/// The ACL user and command aliases that a request runs with. It is omitted for the `default` user
/// on a node without aliases.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Principal<'a> {
    /// The name of an ACL user.
    pub user: &'a [u8],
    /// The aliases that scripts use to call commands.
    pub renamed: RenamedCommands<'a>,
}

impl Principal<'_> {
    /// The principal for requests that the node issues itself. It bypasses ACL rules, and its name
    /// is not a valid user name.
    pub const INTERNAL: Principal<'static> =
        Principal { user: b" ", renamed: RenamedCommands(&[]) };
}

/// One request of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Request<'a> {
    /// The user and aliases that the request runs with.
    pub principal: Option<Principal<'a>>,
    /// A password hash. If set, the request runs only if the password is still valid for the user.
    pub password: Option<&'a [u8; 32]>,
    /// Set if the request belongs to a `ONCE` session.
    pub once: Option<OnceId<'a>>,
    /// Set if the request's reads do not count as uses of their keys (`CLIENT NO-TOUCH`).
    pub no_touch: bool,
    /// The client's id at its gateway.
    pub client: u64,
    /// The last log time at which the request may be executed.
    pub latest: UnixMillis,
    /// The action to perform.
    pub body: RequestBody<'a>,
    /// The numbers of the arguments in `body` that are frames (see [`Self::expand`]).
    pub frames: &'a [u8],
    /// The whole request as it is in its batch.
    pub encoded: &'a [u8],
}

// ---- encoding ----

fn length_bytes(length: usize) -> [u8; 4] {
    // With `expect`, the error would be computed for every length.
    let Ok(length) = u32::try_from(length) else {
        unreachable!("requests are bounded far below 4 GiB before they are encoded")
    };
    length.to_le_bytes()
}

fn put_length(into: &mut Vec<u8>, length: usize) {
    into.extend_from_slice(&length_bytes(length));
}

/// Writes `length u32`, then what `body` writes.
fn framed(into: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) {
    let start = into.len();
    into.extend_from_slice(&[0; 4]);
    body(into);
    let length = length_bytes(into.len() - start - 4);
    into[start..start + 4].copy_from_slice(&length);
}

fn put_call<W: AsRef<[u8]>>(into: &mut Vec<u8>, db: u16, argv: &[W]) {
    into.extend_from_slice(&db.to_le_bytes());
    put_length(into, argv.len());
    for arg in argv {
        put_length(into, arg.as_ref().len());
        into.extend_from_slice(arg.as_ref());
    }
}

/// Appends a request with a single command. `argv` must contain at least the command name.
pub fn push_command(batch: &mut Vec<u8>, client: u64, latest: UnixMillis, db: u16, argv: &[&[u8]]) {
    framed(batch, |batch| {
        batch.push(1);
        batch.extend_from_slice(&client.to_le_bytes());
        batch.extend_from_slice(&latest.0.to_le_bytes());
        put_call(batch, db, argv);
    });
}

/// Appends the request that `encode` writes, wrapped to run as `principal`. If `password` is given,
/// the request runs only if that password is still valid for the user.
pub fn push_as(
    batch: &mut Vec<u8>,
    principal: Principal<'_>,
    password: Option<&[u8; 32]>,
    encode: impl FnOnce(&mut Vec<u8>),
) {
    framed(batch, |batch| {
        batch.push(if password.is_some() { 6 } else { 4 });
        for bytes in [principal.user, principal.renamed.0] {
            put_length(batch, bytes.len());
            batch.extend_from_slice(bytes);
        }
        if let Some(password) = password {
            batch.extend_from_slice(password);
        }
        encode(batch);
    });
}

/// Appends a request from `client` that unblocks `target`, a client of the same gateway.
pub fn push_unblock(
    batch: &mut Vec<u8>,
    client: u64,
    latest: UnixMillis,
    target: u64,
    mode: UnblockMode,
) {
    framed(batch, |batch| {
        batch.push(3);
        batch.extend_from_slice(&client.to_le_bytes());
        batch.extend_from_slice(&latest.0.to_le_bytes());
        batch.extend_from_slice(&target.to_le_bytes());
        batch.push(match mode {
            UnblockMode::Disconnected => 0,
            UnblockMode::Timeout => 1,
            UnblockMode::Error => 2,
            UnblockMode::Unanswered => 3,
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

/// Encodes a proposal operation, including its length prefix.
pub fn encode_proposal(
    node: u64,
    incarnation: u64,
    sequence: u64,
    part: BatchPart,
    bytes: &[u8],
) -> Vec<u8> {
    encode_op(5, PROPOSAL_HEADER_BYTES + bytes.len(), |op| {
        op.extend_from_slice(&node.to_le_bytes());
        op.extend_from_slice(&incarnation.to_le_bytes());
        op.extend_from_slice(&sequence.to_le_bytes());
        op.push(match part {
            BatchPart::Whole => 0,
            BatchPart::More => 1,
            BatchPart::Last => 2,
        });
        op.extend_from_slice(bytes);
    })
}

/// Encodes a tick operation.
pub fn encode_tick() -> Vec<u8> {
    encode_op(4, 0, |_| ())
}

/// Encodes an operation that registers a gateway incarnation.
pub fn encode_register(node: u64, incarnation: u64, announced: &str) -> Vec<u8> {
    encode_op(2, 16 + announced.len(), |op| {
        op.extend_from_slice(&node.to_le_bytes());
        op.extend_from_slice(&incarnation.to_le_bytes());
        op.extend_from_slice(announced.as_bytes());
    })
}

/// Encodes an operation that activates a semantics level.
pub fn encode_level(level: u32) -> Vec<u8> {
    encode_op(6, 4, |op| op.extend_from_slice(&level.to_le_bytes()))
}

/// Encodes an operation that expires a gateway's session.
pub fn encode_retire(node: u64, incarnation: u64) -> Vec<u8> {
    encode_op(3, 16, |op| {
        op.extend_from_slice(&node.to_le_bytes());
        op.extend_from_slice(&incarnation.to_le_bytes());
    })
}

/// Encodes an operation that marks a gateway as unreachable or reachable.
pub fn encode_unreachable(node: u64, incarnation: u64, is_unreachable: bool) -> Vec<u8> {
    encode_op(7, 17, |op| {
        op.extend_from_slice(&node.to_le_bytes());
        op.extend_from_slice(&incarnation.to_le_bytes());
        op.push(u8::from(is_unreachable));
    })
}

/// Encodes a bootstrap operation. `settings` comes from `Settings::encode_changed` and `users` from
/// `Users::write`. Either may be empty for the defaults.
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
            op.push(USERS_TAG);
            op.extend_from_slice(users);
        }
    })
}

/// Builds an entry from a stamp and operations that are already encoded.
pub fn encode_entry<'a>(
    stamp: Stamp,
    ops: impl IntoIterator<Item = &'a [u8], IntoIter: Clone>,
) -> Vec<u8> {
    let ops = ops.into_iter();
    // Allocate the exact size, because the log keeps this buffer.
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

// ---- decoding ----

/// A cursor that decodes values from borrowed bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct EntryReader<'a> {
    rest: &'a [u8],
}

impl<'a> EntryReader<'a> {
    /// Reads a length-prefixed byte string. Returns an `Option` because an error value would cost
    /// more than the decoding itself.
    #[inline]
    fn try_bytes(&mut self) -> Option<&'a [u8]> {
        let (length, rest) = self.rest.split_first_chunk()?;
        let (bytes, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        self.rest = rest;
        Some(bytes)
    }

    /// Reads an `N`-byte number. The bytes are converted before being wrapped in a `Result`,
    /// because a byte array inside a `Result` would be misaligned and need extra shifts.
    #[inline]
    fn number<const N: usize, T>(&mut self, from_bytes: fn([u8; N]) -> T) -> Result<T, EntryError> {
        let Some((head, rest)) = self.rest.split_first_chunk() else {
            return Err(EntryError::Truncated);
        };
        self.rest = rest;
        Ok(from_bytes(*head))
    }

    #[inline]
    fn u8(&mut self) -> Result<u8, EntryError> {
        self.number(u8::from_le_bytes)
    }

    #[inline]
    fn u32(&mut self) -> Result<u32, EntryError> {
        self.number(u32::from_le_bytes)
    }

    #[inline]
    fn u64(&mut self) -> Result<u64, EntryError> {
        self.number(u64::from_le_bytes)
    }

    #[inline]
    fn bytes(&mut self) -> Result<&'a [u8], EntryError> {
        self.try_bytes().ok_or(EntryError::Truncated)
    }

    /// Reads the remaining bytes as text.
    fn text(&mut self) -> Result<&'a str, EntryError> {
        let bytes = core::mem::take(&mut self.rest);
        core::str::from_utf8(bytes).map_err(|_| EntryError::Malformed("invalid UTF-8"))
    }

    #[inline]
    fn end(&self) -> Result<(), EntryError> {
        if self.rest.is_empty() { Ok(()) } else { Err(EntryError::Malformed("trailing bytes")) }
    }

    #[inline]
    fn db(&mut self) -> Result<u16, EntryError> {
        self.number(u16::from_le_bytes)
    }

    #[inline]
    fn call(&mut self) -> Result<Call<'a>, EntryError> {
        let db = self.db()?;
        let count = self.u32()?;
        if count == 0 {
            return Err(EntryError::Malformed("call without a command"));
        }
        let start = self.rest;
        for _ in 0..count {
            if self.try_bytes().is_none() {
                return Err(EntryError::Truncated);
            }
        }
        let used = start.len() - self.rest.len();
        Ok(Call { db, arguments: EntryReader { rest: &start[..used] } })
    }

    fn watch(&mut self) -> Result<Watch<'a>, EntryError> {
        let db = self.db()?;
        let present = match self.u8()? {
            0 => false,
            1 => true,
            _ => return Err(EntryError::Malformed("flag is neither 0 nor 1")),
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

    /// Continues with the wrapped request that makes up the remaining bytes, and returns its kind.
    #[inline]
    fn enter(&mut self) -> Result<u8, EntryError> {
        let inner = EntryReader { rest: self.bytes()? };
        self.end()?;
        *self = inner;
        self.u8()
    }

    /// Inlined so that the compiler can skip building the request when the caller only validates
    /// it.
    #[inline(always)]
    #[allow(clippy::inline_always)] // measurably faster
    fn request(&mut self) -> Result<Request<'a>, EntryError> {
        let start = self.rest;
        let mut body = EntryReader { rest: self.bytes()? };
        let encoded = &start[..start.len() - self.rest.len()];
        let (mut kind, mut principal, mut password, mut once) = (body.u8()?, None, None, None);
        let (mut no_touch, mut frames) = (false, &[][..]);
        // Most requests are plain commands or transactions.
        if kind > 2 {
            if kind == client_name::NAMED_KIND {
                kind = body.bytes().and_then(|_| body.enter())?;
            }
            no_touch = kind == requests::NO_TOUCH_KIND;
            if no_touch {
                kind = body.enter()?;
            }
            if kind == 4 || kind == 6 {
                let (user, renamed) = (body.bytes()?, RenamedCommands(body.bytes()?));
                (principal, password) = (Some(Principal { user, renamed }), body.password(kind)?);
                kind = body.enter()?;
            }
            if kind == compressed::COMPRESSED_KIND {
                frames = body.bytes()?;
                kind = body.enter()?;
            }
            if kind == once::ONCE_KIND {
                once = Some(body.once_id()?);
                kind = body.enter()?;
            }
        }
        let (client, latest) = (body.u64()?, UnixMillis(body.u64()?));
        let request_body = match kind {
            1 => RequestBody::Command(body.call()?),
            2 => RequestBody::Transaction(body.transaction()?),
            3 => RequestBody::Unblock {
                client: body.u64()?,
                mode: match body.u8()? {
                    0 => UnblockMode::Disconnected,
                    1 => UnblockMode::Timeout,
                    2 => UnblockMode::Error,
                    3 => UnblockMode::Unanswered,
                    _ => return Err(EntryError::Malformed("unknown unblock mode")),
                },
            },
            7 => RequestBody::Control(core::mem::take(&mut body.rest)),
            other => return Err(EntryError::UnknownRequest(other)),
        };
        body.end()?;
        let body = request_body;
        Ok(Request { principal, password, once, no_touch, client, latest, body, frames, encoded })
    }

    /// Reads the settings and users of a bootstrap operation.
    fn settings_and_users(&mut self) -> (&'a [u8], &'a [u8]) {
        let all = core::mem::take(&mut self.rest);
        let mut at = 0;
        while all.get(at).is_some_and(|number| *number != USERS_TAG) {
            at += SETTING_BYTES;
        }
        let (settings, users) = all.split_at(at.min(all.len()));
        (settings, users.get(1..).unwrap_or_default())
    }

    fn op(&mut self) -> Result<Op<'a>, EntryError> {
        let mut body = EntryReader { rest: self.bytes()? };
        let op = match body.u8()? {
            1 => {
                let cluster_id = body.number(u128::from_le_bytes)?;
                let hash_key = [body.u64()?, body.u64()?];
                let (settings, users) = body.settings_and_users();
                Op::Bootstrap { cluster_id, hash_key, settings, users }
            }
            2 => Op::Register {
                node: body.u64()?,
                incarnation: body.u64()?,
                announced: body.text()?,
            },
            3 => Op::Retire { node: body.u64()?, incarnation: body.u64()? },
            4 => Op::Tick,
            5 => Op::Proposal(Proposal {
                node: body.u64()?,
                incarnation: body.u64()?,
                sequence: body.u64()?,
                part: match body.u8()? {
                    0 => BatchPart::Whole,
                    1 => BatchPart::More,
                    2 => BatchPart::Last,
                    _ => return Err(EntryError::Malformed("unknown batch part")),
                },
                bytes: core::mem::take(&mut body.rest),
            }),
            6 => Op::Level(body.u32()?),
            7 => Op::Unreachable {
                node: body.u64()?,
                incarnation: body.u64()?,
                is_unreachable: body.u8()? == 1,
            },
            8 => Op::Cancel(body.position()?),
            9 => Op::Skip { after: body.u64()? },
            other => return Err(EntryError::UnknownOp(other)),
        };
        body.end()?;
        Ok(op)
    }
}

/// An iterator over the operations of an entry. It ends after the first error.
#[derive(Clone, Debug)]
pub struct OpIter<'a> {
    rest: EntryReader<'a>,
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

/// An iterator over the requests of a batch. It ends after the first error.
#[derive(Clone, Debug)]
pub struct RequestIter<'a> {
    rest: EntryReader<'a>,
}

impl<'a> Iterator for RequestIter<'a> {
    type Item = Result<Request<'a>, EntryError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.rest.is_empty() {
            return None;
        }
        let request = self.rest.request();
        if request.is_err() {
            self.rest.rest = &[];
        }
        Some(request)
    }
}

/// Decodes a non-empty entry payload into its stamp and operations.
///
/// # Errors
/// The payload is truncated, or has an unknown version.
pub fn decode_entry(payload: &[u8]) -> Result<(Stamp, OpIter<'_>), EntryError> {
    let mut rest = EntryReader { rest: payload };
    let version = rest.u8()?;
    if version != ENTRY_VERSION {
        return Err(EntryError::UnknownVersion(version));
    }
    let (time, seed) = (UnixMillis(rest.u64()?), rest.u64()?);
    Ok((Stamp { time, seed, wall_offset: WallOffset(rest.u64()? as i64) }, OpIter { rest }))
}

/// Decodes exactly one length-prefixed operation.
///
/// # Errors
/// The bytes are not exactly one valid operation.
pub fn decode_op(bytes: &[u8]) -> Result<Op<'_>, EntryError> {
    let mut rest = EntryReader { rest: bytes };
    let op = rest.op()?;
    rest.end()?;
    Ok(op)
}

/// Returns an iterator over the requests of a batch.
#[inline]
pub fn decode_batch(bytes: &[u8]) -> RequestIter<'_> {
    RequestIter { rest: EntryReader { rest: bytes } }
}

/// Decodes all requests of a batch.
///
/// # Errors
/// A request is truncated or malformed, or has an unknown kind.
#[inline]
pub fn decode_whole_batch(bytes: &[u8]) -> Result<Vec<Request<'_>>, EntryError> {
    let (mut reader, mut requests) = (EntryReader { rest: bytes }, Vec::new());
    while !reader.rest.is_empty() {
        requests.push(reader.request()?);
    }
    Ok(requests)
}
