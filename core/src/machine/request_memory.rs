//! Estimates the memory of a large request before it enters the log, so that the leader can make
//! room for it. The estimate follows the charges in `txn/charges.rs`.

use alloc::vec::Vec;

use crate::base::budget::{ELEMENT_BYTES, REPLY_BYTES};
use crate::base::xxh3::xxh3_64;
use crate::commands::{lookup, resolve};
use crate::entry::{Call, RequestBody};
use crate::spec::{Categories, CommandSpec, Flags};
use crate::state::Replicated;
use crate::state::gateways::PART_COPIES;
use crate::txn::{Handler, temporary_bytes_min};
use crate::types::json::parsed_bytes;

/// How many leading arguments may be inspected before a request is charged for its memory.
pub(super) const LEADING_ARGUMENTS: usize = 1024;
/// The typical bytes that a new key takes besides its name and value, and that undoing it takes.
const KEY_BYTES: u64 = 80;
const UNDO_BYTES: u64 = 128;

/// The estimated memory of a request, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RequestMemory {
    /// The growth of the data, if all keys of the request are new.
    pub stored_bytes: u64,
    /// The memory that must be free (see [`Replicated::free_bytes`]), or 0 if even a full node has
    /// enough.
    pub room_bytes: u64,
}

/// The sizes of the arguments of a command.
#[derive(Clone, Copy, Debug, Default)]
struct ArgumentSizes {
    count: usize,
    bytes: usize,
    longest: usize,
}

impl ArgumentSizes {
    fn of(call: &Call<'_>) -> Self {
        call.arguments().fold(Self::default(), |sizes, argument| Self {
            count: sizes.count + 1,
            bytes: sizes.bytes + argument.len(),
            longest: sizes.longest.max(argument.len()),
        })
    }

    fn stored_bytes(self, spec: &CommandSpec<Handler>) -> u64 {
        let stores =
            spec.flags.contains(Flags::DENY_OOM) || matches!(spec.handler, Handler::Script { .. });
        let has_two_trees = spec.categories.intersects(Categories::SORTED_SET | Categories::GEO);
        let elements = if spec.categories.contains(Categories::STRING) { 0 } else { self.count };
        let copies = usize::from(stores) * if has_two_trees { 2 } else { 1 };
        (copies * (self.bytes + elements.saturating_sub(2) * ELEMENT_BYTES)) as u64
    }

    fn temporary_bytes(self, spec: &CommandSpec<Handler>) -> u64 {
        // Lua, a message or the lookups of a removal hold a copy that is not stored.
        let copied = if spec.flags.contains(Flags::DENY_OOM) { 0 } else { self.bytes };
        (temporary_bytes_min(spec, self.count, self.longest) + copied) as u64
    }
}

impl RequestMemory {
    /// Estimates the memory of a request that has `request_bytes` in the log. Returns `None` if the
    /// request cannot fit, or nothing may be evicted for it.
    pub fn of(state: &Replicated, body: &RequestBody<'_>, request_bytes: u64) -> Option<Self> {
        let (mut stored_bytes, mut temporary_bytes, mut keys) = (0, 0, 0);
        let (mut argv, mut changes) = (Vec::new(), Vec::new());
        for call in body.calls() {
            argv.clear();
            argv.extend(call.arguments().take(LEADING_ARGUMENTS));
            let Some(spec) = resolve(&argv).ok().filter(|it| it.handler.is_write()) else {
                continue;
            };
            let (sizes, only_deletes) =
                (ArgumentSizes::of(&call), spec.flags.contains(Flags::ONLY_DELETES));
            if only_deletes && matches!(body, RequestBody::Command(_))
                || spec.flags.contains(Flags::DENY_OOM) && !state.can_hold(sizes.longest as u64)
            {
                return None;
            }
            if only_deletes {
                continue;
            }
            let key = call.likely_key().unwrap_or_default();
            let may_be_indexed = spec.categories.intersects(Categories::HASH | Categories::JSON)
                && state.indexes.with_prefix_of(key).next().is_some();
            stored_bytes += sizes.stored_bytes(spec) * if may_be_indexed { 2 } else { 1 };
            let is_json = spec.categories.contains(Categories::JSON);
            let parsed: usize = argv.iter().filter(|_| is_json).map(|it| parsed_bytes(it)).sum();
            temporary_bytes = temporary_bytes.max(sizes.temporary_bytes(spec) + parsed as u64);
            match spec.keys.extract(&argv).count() {
                1 => changes.push(xxh3_64(key) ^ xxh3_64(spec.name.as_bytes())),
                leading_keys => keys += (leading_keys * sizes.count / argv.len()) as u64,
            }
        }
        changes.sort_unstable();
        changes.dedup();
        keys += changes.len() as u64;
        temporary_bytes += keys * UNDO_BYTES + (body.calls().count() * REPLY_BYTES) as u64;
        Self::new(state, request_bytes, stored_bytes + keys * KEY_BYTES, temporary_bytes)
    }

    fn new(state: &Replicated, request: u64, stored_bytes: u64, temporary: u64) -> Option<Self> {
        let (peak, headroom) = (request + stored_bytes + temporary, state.headroom());
        // The limits of `state/memory.rs` while the request runs, while it arrives, and afterwards.
        let limits = [peak, PART_COPIES * request + headroom / 4, stored_bytes + headroom / 2];
        let is_small = state.total_bytes_max().is_none() || peak.max(2 * request) <= headroom / 4;
        let room_bytes = limits.into_iter().max().filter(|_| !is_small).unwrap_or(0);
        (room_bytes <= state.free_bytes_max()).then_some(Self { stored_bytes, room_bytes })
    }
}

/// Returns whether a command that is still arriving could run after evictions. It has this name,
/// `request_bytes` in all, and an argument of `argument_bytes`. Returns `None` if the command is
/// unknown or only reads.
pub fn may_fit(
    state: &Replicated,
    name: &[u8],
    request_bytes: usize,
    argument_bytes: usize,
) -> Option<bool> {
    let spec = lookup(name).filter(|spec| spec.handler.is_write())?;
    let sizes = ArgumentSizes { count: 0, bytes: request_bytes, longest: argument_bytes };
    let (stored, temporary) = (sizes.stored_bytes(spec), sizes.temporary_bytes(spec));
    Some(RequestMemory::new(state, request_bytes as u64, stored, temporary).is_some())
}
