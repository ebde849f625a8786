//! A harness with two gateways, for the tests of ONCE, QUEUE, FEED and BSETNX. After every entry, it
//! checks that a replica without clients and a restored snapshot have the same state.

use steadfast_core::entry::{
    BatchPart, OnceId, Principal, SHARD_CLIENT, UnblockMode, WatchedKey, encode_proposal,
    encode_register, encode_tick, push_as, push_command, push_once, push_transaction, push_unblock,
};
use steadfast_core::machine::control::{Control, Settle};
use steadfast_lua::LuaEngine;

use crate::world::{NO_LIMIT, NODE, Recorded, TestSandbox, World, capacity, split_args};

/// The second gateway. Its clients get no replies, like clients whose node has died.
pub const OTHER_NODE: u64 = 2;

/// The sender of a request.
#[derive(Clone, Copy)]
pub struct Sender {
    pub node: u64,
    pub client: u64,
    pub user: Option<&'static str>,
    /// The `ONCE` session and number.
    pub once: Option<(&'static str, u64)>,
}

/// A client of the gateway whose replies are recorded.
pub const fn local(client: u64) -> Sender {
    Sender { node: NODE, client, user: None, once: None }
}

/// A client of [`OTHER_NODE`].
pub const fn remote(client: u64) -> Sender {
    Sender { node: OTHER_NODE, ..local(client) }
}

impl Sender {
    pub const fn once(self, session: &'static str, number: u64) -> Self {
        Self { once: Some((session, number)), ..self }
    }
}

pub struct TwoGateways {
    pub world: World,
    mirror: World,
    other_sequence: u64,
}

impl TwoGateways {
    pub fn new() -> Self {
        Self::of(World::new)
    }

    /// Returns a harness that runs scripts with the real engine.
    pub fn with_lua() -> Self {
        Self::of(|| World::with(TestSandbox::new(|| Box::new(LuaEngine::new()))))
    }

    /// Returns a harness whose replicas are the worlds that `world` creates.
    pub fn of(world: fn() -> World) -> Self {
        let mirror = World { muted: true, ..world() };
        let mut cluster = Self { world: world(), mirror, other_sequence: 0 };
        cluster.entry(encode_register(OTHER_NODE, 1, ""));
        cluster
    }

    /// Applies an entry with one operation.
    pub fn entry(&mut self, op: Vec<u8>) -> Recorded {
        let ops = [op];
        self.mirror.now = self.world.now;
        self.mirror.entry(&ops);
        let recorded = self.world.entry(&ops);
        assert_eq!(self.mirror.machine.digest(), self.world.machine.digest());
        self.mirror = self.mirror.restored(4096);
        assert_eq!(self.mirror.machine.stored_bytes(), self.world.machine.stored_bytes());
        recorded
    }

    /// Makes the state that of a new cluster, as `steadfast recover` does.
    pub fn recover(&mut self) {
        for world in [&mut self.world, &mut self.mirror] {
            let stamp = world.machine.last_stamp();
            world.machine.move_to_new_cluster(0xEC, stamp, &mut ());
            world.sequence = 0;
        }
        self.other_sequence = 0;
        self.entry(encode_register(NODE, 1, ""));
        self.entry(encode_register(OTHER_NODE, 1, ""));
    }

    pub fn advance(&mut self, ms: u64) -> Recorded {
        self.world.now += ms;
        self.entry(encode_tick())
    }

    fn request(&mut self, sender: Sender, encode: impl FnOnce(&mut Vec<u8>)) -> Recorded {
        let id =
            sender.once.map(|(session, number)| OnceId { session: session.as_bytes(), number });
        let encode = |batch: &mut Vec<u8>| push_once(batch, id.as_ref(), encode);
        let mut batch = Vec::new();
        match sender.user {
            Some(user) => {
                let principal = Principal { user: user.as_bytes(), ..Principal::INTERNAL };
                push_as(&mut batch, principal, None, encode);
            }
            None => encode(&mut batch),
        }
        let proposal = if sender.node == NODE {
            self.world.pipelined_proposal(&batch)
        } else {
            self.other_sequence += 1;
            encode_proposal(sender.node, 1, self.other_sequence, BatchPart::Whole, &batch)
        };
        self.entry(proposal)
    }

    /// Sends a command whose arguments are separated by spaces. As in a gateway, `ONCE` and
    /// `ONCE KEY key` settle the sender's request.
    pub fn send(&mut self, sender: Sender, line: &str) -> Recorded {
        if line == "ONCE" || line.starts_with("ONCE KEY ") {
            return self.settle(sender, line.strip_prefix("ONCE KEY "));
        }
        let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        self.send_argv(sender, 0, &argv)
    }

    /// Sends a command to the database `db`.
    pub fn send_argv(&mut self, sender: Sender, db: u16, argv: &[&[u8]]) -> Recorded {
        self.request(sender, |batch| push_command(batch, sender.client, NO_LIMIT, db, argv))
    }

    /// Sends a command from a local client, and returns its reply.
    pub fn ask(&mut self, sender: Sender, line: &str) -> String {
        self.send(sender, line).replies().concat()
    }

    /// Sends a command from a client that does nothing else, and returns its reply.
    pub fn query(&mut self, line: &str) -> String {
        self.ask(local(99), line)
    }

    /// Sends a control request from the local gateway.
    pub fn control(&mut self, control: &Control) -> Recorded {
        self.request(local(SHARD_CLIENT), |batch| control.push(batch, SHARD_CLIENT, NO_LIMIT))
    }

    /// Reports that the local node can hold `bytes` of data.
    pub fn set_capacity(&mut self, bytes: u64) {
        assert_eq!(self.control(&capacity(bytes)).replies(), ["Ok"]);
    }

    /// Makes the group a shard without slots, and returns the reply.
    pub fn name_shard(&mut self, name: &str) -> String {
        self.control(&Control::NameShard(name.into())).replies().concat()
    }

    /// Sends `ONCE` without a command. Only a shard needs `key`.
    fn settle(&mut self, sender: Sender, key: Option<&str>) -> Recorded {
        let settle = Control::Settle(Settle { key: key.map(Into::into) });
        self.request(sender, |batch| settle.push(batch, sender.client, NO_LIMIT))
    }

    /// Sends a transaction, and returns its reply if the client is local.
    pub fn exec(&mut self, sender: Sender, watched: &[WatchedKey], lines: &[&str]) -> String {
        let calls: Vec<_> = lines.iter().map(|line| (0, split_args(line))).collect();
        let encode =
            |batch: &mut Vec<u8>| push_transaction(batch, sender.client, NO_LIMIT, watched, &calls);
        self.request(sender, encode).replies().concat()
    }

    /// Reports that a client's connection has closed.
    pub fn disconnect(&mut self, sender: Sender) -> Recorded {
        let (client, mode) = (sender.client, UnblockMode::Disconnected);
        self.request(sender, |batch| push_unblock(batch, client, NO_LIMIT, client, mode))
    }
}

/// Returns the replies to the local blocked requests that an entry has ended.
pub fn served(recorded: &Recorded) -> Vec<&str> {
    recorded.served.iter().map(|(.., reply)| reply.as_str()).collect()
}

/// Returns the code of an error reply, with its leading `-`.
pub fn code(reply: &str) -> &str {
    reply.split(' ').next().unwrap_or_default()
}
