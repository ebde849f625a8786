//! Two machines that apply the same commands and must agree: one answers, the other only applies. A write that the state takes for a no-op
//! must turn out to be one.

use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::{Stamp, UnixMillis};
use steadfast_core::commands::resolve;
use steadfast_core::entry::{encode_entry, encode_tick, push_command, push_transaction};
use steadfast_core::machine::{Outcome, ReadOutcome, Sink};
use steadfast_core::txn::Handler;

use crate::script::Answer;
use crate::world::{Heard, NO_LIMIT, NODE, Net, Words, World};

/// Keeps one reply.
#[derive(Default)]
struct Ear(Option<Reply<'static>>);

impl Sink for Ear {
    fn wants(&self, node: u64, _incarnation: u64) -> bool {
        node == NODE
    }

    fn reply(&mut self, _sequence: u64, _position: u32, outcome: Outcome<'_>) {
        let Outcome::Reply(reply) = outcome else { panic!("nothing has a limit") };
        self.0 = Some(reply.into_owned());
    }

    fn passed(&mut self, _sequence: u64) {}
}

/// A machine that answers, and one that only applies.
pub struct Twins {
    pub world: World,
    mirror: World,
}

impl Twins {
    pub fn new() -> Self {
        Self::with(Net::default)
    }

    /// The same with an interpreter of the test's choice.
    pub fn with(net: fn() -> Net) -> Self {
        Self { world: World::with(net()), mirror: World { deaf: true, ..World::with(net()) } }
    }

    /// Applies a command on both, which must agree.
    pub fn ask(&mut self, argv: &[Vec<u8>]) -> Reply<'static> {
        self.ask_in(0, argv)
    }

    /// The same in another database.
    pub fn ask_in(&mut self, db: u16, argv: &[Vec<u8>]) -> Reply<'static> {
        let mut batch = Vec::new();
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        push_command(&mut batch, 1, NO_LIMIT, db, &argv);
        let no_op = self.as_no_op(db, &argv).map(|reply| (reply, self.world.machine.revision()));
        let reply = self.request(&batch);
        if let Some(foreseen) = no_op {
            assert_eq!(foreseen, (reply.clone(), self.world.machine.revision()), "it was no no-op");
        }
        reply
    }

    /// What a gateway would answer without the log.
    pub fn as_no_op(&self, db: u16, argv: &[&[u8]]) -> Option<Reply<'static>> {
        let Handler::Unless { no_op, .. } = resolve(argv).ok()?.handler else { return None };
        self.world.machine.answer_no_op(no_op, usize::from(db), argv, UnixMillis(self.world.now))
    }

    /// Applies a transaction.
    pub fn exec(&mut self, calls: &[(u16, Words)]) -> Reply<'static> {
        let mut batch = Vec::new();
        push_transaction(&mut batch, 1, NO_LIMIT, &[], calls);
        self.request(&batch)
    }

    /// Log time goes on.
    pub fn advance(&mut self, millis: u64) {
        self.world.now += millis;
        self.apply(&encode_tick());
    }

    /// Reads from what is applied; both must answer the same.
    pub fn read(&self, db: u16, argv: &[Vec<u8>]) -> Answer {
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        let read = |world: &World| {
            let clock = UnixMillis(self.world.now);
            match world.machine.read(usize::from(db), &argv, clock, 5) {
                ReadOutcome::Reply(reply) => Answer::of(&reply),
                ReadOutcome::AwaitStamp(_) => panic!("log time is the clock's"),
            }
        };
        let (here, there) = (read(&self.world), read(&self.mirror));
        assert_eq!(here, there, "the replicas read differently");
        here
    }

    fn request(&mut self, batch: &[u8]) -> Reply<'static> {
        let parcel = self.world.parcel(batch);
        self.apply(&parcel).expect("every request is answered")
    }

    fn apply(&mut self, op: &[u8]) -> Option<Reply<'static>> {
        let index = self.world.machine.applied_index() + 1;
        let seed = index.wrapping_mul(0xabcd_ef97);
        let stamp = Stamp::new(UnixMillis(self.world.now), seed);
        let payload = encode_entry(stamp, [op]);
        let (mut ear, mut deaf) = (Ear::default(), Heard { deaf: true, ..Heard::default() });
        let (world, mirror) = (&mut self.world, &mut self.mirror);
        world.machine.apply(index, &payload, &mut world.net, &mut ear).expect("it is well formed");
        mirror.machine.apply(index, &payload, &mut mirror.net, &mut deaf).expect("it is too");
        assert_eq!(world.machine.digest(), mirror.machine.digest(), "the replicas differ");
        ear.0
    }

    /// From here on the second one is one that was restored.
    pub fn restore(&mut self) {
        let restored = World { deaf: true, ..self.world.restored(1021) };
        assert_eq!(restored.snapshot(), self.mirror.snapshot(), "a snapshot is the state");
        assert_eq!(restored.machine.digest(), self.world.machine.digest());
        assert_eq!(restored.machine.used_bytes(), self.mirror.machine.used_bytes());
        self.mirror = restored;
    }

    /// Nothing that was asked has panicked.
    pub fn assert_sound(&self) {
        assert_eq!(self.world.machine.statistics().contained_panics, 0);
    }
}
