//! Two state machines that apply the same commands and must agree. Also verifies that writes
//! predicted to be no-ops really are no-ops. Long arguments are logged compressed.

use steadfast_core::base::compression::LEVEL;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::{Stamp, UnixMillis};
use steadfast_core::commands::resolve;
use steadfast_core::entry::{encode_entry, encode_tick, push_command, push_transaction};
use steadfast_core::machine::{Outcome, ReadContext, ReadOutcome, Sink};
use steadfast_core::txn::Handler;

use crate::script::Resp2Reply;
use crate::world::{Argv, NO_LIMIT, NODE, Recorded, TestSandbox, World, compressed};

/// A sink that keeps the last reply.
#[derive(Default)]
struct LastReply(Option<Reply<'static>>);

impl Sink for LastReply {
    fn is_local_gateway(&self, node: u64, _incarnation: u64) -> bool {
        node == NODE
    }

    fn reply(&mut self, _sequence: u64, _position: u32, outcome: Outcome<'_>) {
        let Outcome::Reply(reply) = outcome else { panic!("requests have no deadline") };
        self.0 = Some(reply.into_owned());
    }
}

/// A machine that produces replies, and a mirror that applies the same entries silently.
pub struct ReplicaPair {
    pub world: World,
    mirror: World,
}

impl ReplicaPair {
    pub fn new() -> Self {
        Self::with(TestSandbox::default)
    }

    /// Creates a pair with the given sandbox.
    pub fn with(make_sandbox: fn() -> TestSandbox) -> Self {
        Self {
            world: World::with(make_sandbox()),
            mirror: World { muted: true, ..World::with(make_sandbox()) },
        }
    }

    /// Applies a command in database 0 on both machines and returns its reply.
    pub fn query(&mut self, argv: &[Vec<u8>]) -> Reply<'static> {
        self.query_in(0, argv)
    }

    /// Applies a command in `db` on both machines and returns its reply.
    pub fn query_in(&mut self, db: u16, argv: &[Vec<u8>]) -> Reply<'static> {
        let mut batch = Vec::new();
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        push_command(&mut batch, 1, NO_LIMIT, db, &argv);
        let no_op = self.as_no_op(db, &argv).map(|reply| (reply, self.world.machine.revision()));
        let reply = self.request(&batch);
        if let Some(predicted) = no_op {
            assert_eq!(
                predicted,
                (reply.clone(), self.world.machine.revision()),
                "the command was wrongly predicted to be a no-op"
            );
        }
        reply
    }

    /// Returns the reply that a gateway would send without using the log, if the command is a
    /// no-op.
    pub fn as_no_op(&self, db: u16, argv: &[&[u8]]) -> Option<Reply<'static>> {
        let spec = resolve(argv).ok()?;
        let Handler::WriteUnlessNoOp { no_op, .. } = spec.handler else { return None };
        let context = ReadContext { db: usize::from(db), ..self.world.read_context(0) };
        self.world.machine.no_op_reply(&context, (spec, no_op), argv)
    }

    /// Applies a transaction.
    pub fn exec(&mut self, calls: &[(u16, Argv)]) -> Reply<'static> {
        let mut batch = Vec::new();
        push_transaction(&mut batch, 1, NO_LIMIT, &[], calls);
        self.request(&batch)
    }

    /// Advances log time by applying a tick.
    pub fn advance(&mut self, millis: u64) {
        self.world.now += millis;
        self.apply(&encode_tick());
    }

    /// Runs a read on both machines and asserts that the replies are equal.
    pub fn read(&self, db: u16, argv: &[Vec<u8>]) -> Resp2Reply {
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        let read = |world: &World| {
            let clock = UnixMillis(self.world.now);
            match world.machine.read(usize::from(db), &argv, clock, 5) {
                ReadOutcome::Reply(reply) => Resp2Reply::from_reply(&reply),
                ReadOutcome::AwaitStamp(_) => panic!("the clock equals log time"),
            }
        };
        let (primary_reply, mirror_reply) = (read(&self.world), read(&self.mirror));
        assert_eq!(primary_reply, mirror_reply, "the replicas return different replies");
        primary_reply
    }

    fn request(&mut self, batch: &[u8]) -> Reply<'static> {
        let proposal = self.world.proposal(&compressed(batch, LEVEL));
        self.apply(&proposal).expect("every request gets a reply")
    }

    fn apply(&mut self, op: &[u8]) -> Option<Reply<'static>> {
        let index = self.world.machine.applied_index() + 1;
        let seed = index.wrapping_mul(0xabcd_ef97);
        let stamp = Stamp::new(UnixMillis(self.world.now), seed);
        let payload = encode_entry(stamp, [op]);
        let (mut sink, mut muted_sink) =
            (LastReply::default(), Recorded { muted: true, ..Recorded::default() });
        let (world, mirror) = (&mut self.world, &mut self.mirror);
        world
            .machine
            .apply(index, &payload, &mut world.sandbox, &mut sink)
            .expect("the entry is well formed");
        mirror
            .machine
            .apply(index, &payload, &mut mirror.sandbox, &mut muted_sink)
            .expect("the entry is well formed");
        assert_eq!(world.machine.digest(), mirror.machine.digest(), "the replicas differ");
        sink.0
    }

    /// Replaces the mirror with a restored snapshot of the first machine.
    pub fn restore_mirror(&mut self) {
        let restored = World { muted: true, ..self.world.restored(1021) };
        assert_eq!(
            restored.snapshot(),
            self.mirror.snapshot(),
            "the restored snapshot differs from the mirror"
        );
        assert_eq!(restored.machine.digest(), self.world.machine.digest());
        assert_eq!(restored.machine.used_bytes(), self.mirror.machine.used_bytes());
        self.mirror = restored;
    }

    /// Asserts that no command has panicked.
    pub fn assert_no_panics(&self) {
        assert_eq!(self.world.machine.statistics().contained_panics, 0);
    }
}
