//! What only a gateway can have said in the log, in words that name no command of the core: clients say them to their gateway, which looks
//! at them first (`server/src/commands/config.rs`, `event_loop/auth.rs`, `replica/blocked.rs`). CONFIG SET of what all nodes know, changes
//! of ACL users, and CLIENT UNBLOCK among the calls of a transaction; by itself that is a request of its own. And EVICT, MAKEROOM, USED,
//! REMOVED, CONFIGURE and `CLIENT KILL user`, which no client sends. FENCEFLOOR is checked by its gateway, too.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::admission::Aborted;
use super::start_config::{CONFIGURE, StartConfig};
use super::{Run, Sink, StateMachine};
use crate::acl::Attempt;
use crate::base::canary::{Canary, is_planted};
use crate::base::error::ReplyError;
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::commands::server::acl;
use crate::commands::server::config::{self, ANNOUNCED, ROOM};
use crate::entry::Unblock;
use crate::spec::local_commands::CLIENT_UNBLOCK;
use crate::state::eviction::{EVICT, MAKE_ROOM, REMOVED, USED};
use crate::state::waiters::Source;
use crate::txn::{Blocking, Surroundings};

/// Effects of a request that the undo list cannot reverse. They happen once the request has committed.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    /// Blocked requests to end, by their numbers.
    unblocked: BTreeMap<u64, Unblock>,
    /// The gateway's new client address.
    announced: Option<String>,
    /// Bytes of data that the gateway's node can hold.
    room_bytes: Option<u64>,
    /// The values that the gateway's node was started with.
    start_config: Option<Box<StartConfig>>,
    /// Users whose connections the other gateways are to close.
    disconnected: Vec<Vec<u8>>,
}

impl Deferred {
    pub(super) fn is_empty(&self) -> bool {
        self.unblocked.is_empty()
            && self.announced.is_none()
            && self.room_bytes.is_none()
            && self.start_config.is_none()
            && self.disconnected.is_empty()
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}

impl StateMachine {
    /// Runs a command that only gateways send. Returns `None` if `argv` is not such a command.
    pub(super) fn internal_command(
        &mut self,
        source: Source,
        db: usize,
        attempt: Attempt<'_>,
        argv: &[&[u8]],
        surroundings: &mut dyn Surroundings,
        sink: &mut dyn Sink,
    ) -> Result<Option<Reply<'static>>, Aborted> {
        if let [b"CLIENT", b"UNBLOCK", client, how] = argv {
            let client = parse_int(client).and_then(|client| u64::try_from(client).ok());
            let how = if *how == b"ERROR" { Unblock::Error } else { Unblock::Timeout };
            return Ok(client.map(|client| self.unblock_by(attempt, source, client, how)));
        }
        if let [EVICT, pairs @ ..] = argv {
            return Ok(Some(self.evict(db, pairs, sink)));
        }
        if let [MAKE_ROOM, bytes] = argv {
            return Ok(Some(self.make_room(bytes, sink)));
        }
        if let [REMOVED, node] = argv {
            return Ok(Some(self.forget_room(node)));
        }
        if let [b"FENCEFLOOR", token] = argv {
            self.state.raise_revision(parse_int(token).map_or(0, i64::unsigned_abs));
            return Ok(Some(Reply::Ok));
        }
        if let [USED, pairs @ ..] = argv {
            return Ok(Some(self.hear_of_uses(db, pairs)));
        }
        if let [CONFIGURE, arguments @ ..] = argv {
            self.deferred.start_config = self.parse_start_config(arguments).map(Box::new);
            let is_valid = self.deferred.start_config.is_some();
            return Ok(Some(if is_valid { Reply::Ok } else { Reply::Error(ReplyError::SYNTAX) }));
        }
        if let [b"CLIENT", b"KILL", user] = argv {
            self.deferred.disconnected.push(user.to_vec());
            return Ok(Some(Reply::Ok));
        }
        let Some(spec) = acl::resolve(argv).or_else(|| config::resolve(argv)) else {
            return Ok(None);
        };
        if self.state.is_guarded(attempt.by)
            && let Err(refusal) = self.state.permit(attempt, spec, argv)
        {
            return Ok(Some(Reply::Error(refusal)));
        }
        let run = Run { by: None, spec, db: 0, seed: 0, source };
        let is_own = || sink.wants(source.node, source.incarnation);
        if is_planted(Canary::SettingOfOneNode) && !is_own() {
            return Ok(Some(Reply::Ok));
        }
        let outcome = self.execute(run, argv, surroundings, sink)?;
        let set = outcome.map(|blocking| match blocking {
            Blocking::Done(reply) => reply,
            Blocking::Wait(_) => Reply::Nil, // it never does
        });
        if set == Ok(Reply::Ok) && spec.name == "CONFIG|SET" {
            self.announce(argv);
        }
        if set == Ok(Reply::Ok) && spec.name == "ACL|LOAD" {
            sink.acl_file_loaded();
        }
        Ok(Some(set.unwrap_or_else(Reply::Error)))
    }

    /// CLIENT UNBLOCK, if whoever says it still may. That a connection is gone its gateway says, and asks nobody.
    pub(super) fn unblock_by(
        &mut self,
        attempt: Attempt<'_>,
        source: Source,
        client: u64,
        how: Unblock,
    ) -> Reply<'static> {
        if how != Unblock::Gone
            && self.state.is_guarded(attempt.by)
            && let Err(refusal) =
                self.state.permit(attempt, &CLIENT_UNBLOCK, &[b"CLIENT", b"UNBLOCK"])
        {
            return Reply::Error(refusal);
        }
        let mut was_blocked = false;
        for number in self.waiters_of((source.node, source.incarnation), client) {
            was_blocked |= !self.deferred.unblocked.contains_key(&number);
            self.deferred.unblocked.entry(number).or_insert(how);
        }
        Reply::flag(was_blocked)
    }

    /// Where clients find the gateway from now on, and how much its node can hold, if it says so.
    fn announce(&mut self, argv: &[&[u8]]) {
        let (pairs, _) = argv[2..].as_chunks::<2>();
        let told =
            |name: &[u8]| pairs.iter().find(|[own, _]| *own == name).map(|[_, value]| *value);
        if let Some(address) = told(ANNOUNCED) {
            self.deferred.announced = Some(String::from_utf8_lossy(address).into_owned());
        }
        if let Some(bytes) = told(ROOM).and_then(parse_int) {
            self.deferred.room_bytes = Some(bytes.unsigned_abs());
        }
    }

    /// Carries out the deferred effects of a request from `source` that has committed.
    #[cold]
    pub(super) fn run_deferred(&mut self, source: Source, sink: &mut dyn Sink) {
        let Deferred { unblocked, announced, room_bytes, start_config, disconnected } =
            core::mem::take(&mut self.deferred);
        if let Some(config) = start_config {
            self.apply_start_config(source.node, *config, sink);
        }
        if !sink.wants(source.node, source.incarnation) {
            disconnected.into_iter().for_each(|user| sink.user_disconnected(user));
        }
        unblocked.into_iter().for_each(|(number, how)| self.end_waiter(number, how, sink));
        if let Some(address) = announced {
            self.state.gateways_mut().announce(source.node, address);
        }
        if let Some(bytes) = room_bytes {
            self.state.gateways_mut().set_room(source.node, bytes);
        }
    }
}
