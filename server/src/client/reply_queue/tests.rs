//! The reply queue sends replies in order, whenever they become known.

use std::cell::Cell;

use super::*;
use crate::client::Planned;
use crate::client::budget::Budget;
use crate::client::login::Credential;
use crate::client::packed::PackedCommands;
use crate::client::session::Consistency;
use crate::config::limits::OutputLimit;

fn read(word: &[u8]) -> Slot {
    Slot::Read(Box::new(WaitingRead {
        protocol: Protocol::Resp2,
        db: 0,
        user: None,
        credential: Credential::default(),
        command: PackedCommands::of(&[word]),
        consistency: Consistency::Linearizable,
        purpose: Purpose::Answer,
        is_kept: false,
        index: None,
        tick: None,
    }))
}

fn batched() -> Slot {
    Slot::Pending { protocol: Protocol::Resp2, exec: None }
}

/// A WATCH that is refused says so: the EXEC behind it must know.
#[test]
fn refused_watches_are_told() {
    let mut line = ReplyQueue::default();
    let mut place = |watch| {
        let Slot::Read(mut waiting) = read(b"WATCH") else { panic!("it is a read") };
        waiting.purpose = if watch { Purpose::Watch } else { Purpose::Answer };
        line.reserve(Slot::Read(waiting))
    };
    let (watch, other) = (place(true), place(false));
    let refusal = Reply::Error(errors::read_timed_out());
    assert!(line.fill(watch, &refusal) && !line.fill(other, &refusal));
}

const NO_LIMIT: OutputLimit =
    OutputLimit { hard_bytes: 0, soft_bytes: 0, soft_time: Duration::ZERO };

fn tell(line: &mut ReplyQueue, text: &'static str, limit: OutputLimit, now: u64) {
    let message = Reply::Push(vec![Reply::bulk(text.as_bytes())]);
    line.push(Protocol::Resp2, &message, limit, Duration::from_secs(now));
}

/// A message is in front of replies that are not known yet, and behind that of a transaction that was applied already.
#[test]
fn messages_stand_where_they_were_published() {
    let mut line = ReplyQueue::default();
    let write = line.reserve(batched());
    line.answer(Protocol::Resp2, &Reply::Ok);
    tell(&mut line, "a", NO_LIMIT, 0);
    assert!(!line.fill(write, &Reply::Int(1)));
    assert_eq!(line.output, b"*1\r\n$1\r\na\r\n:1\r\n+OK\r\n");
    line.output.clear();
    let plan = Some(Box::new(ExecPlan::default()));
    let exec = line.reserve(Slot::Pending { protocol: Protocol::Resp2, exec: plan });
    tell(&mut line, "b", NO_LIMIT, 0);
    assert!(line.take_plan(exec).is_some());
    tell(&mut line, "c", NO_LIMIT, 0);
    line.fill(exec, &Reply::Int(2));
    tell(&mut line, "d", NO_LIMIT, 0);
    let expected = b"*1\r\n$1\r\nb\r\n:2\r\n*1\r\n$1\r\nc\r\n*1\r\n$1\r\nd\r\n";
    assert_eq!(line.output, expected);
}

/// The hard limit ends a connection at once, the soft one when it has been exceeded without a break for its time. What has left
/// does not count.
#[test]
fn untaken_messages_end_the_connection() {
    let hard = OutputLimit { hard_bytes: 25, ..NO_LIMIT };
    let mut line = ReplyQueue::default();
    for now in 0..2 {
        tell(&mut line, "12345", hard, now); // 15 bytes
        line.sent += 15;
        assert!(!line.is_abandoned());
    }
    tell(&mut line, "12345", hard, 2);
    tell(&mut line, "12345", hard, 2);
    assert!(line.is_abandoned() && line.output.is_empty());
    tell(&mut line, "12345", hard, 3);
    assert!(line.output.is_empty(), "it is told nothing more");

    let soft = OutputLimit { soft_bytes: 25, soft_time: Duration::from_secs(60), ..NO_LIMIT };
    let mut line = ReplyQueue::default();
    let at = Duration::from_secs;
    tell(&mut line, "12345", soft, 0);
    tell(&mut line, "12345", soft, 1);
    line.bound(soft, at(61));
    line.sent = 10;
    line.bound(soft, at(62));
    line.sent = 0;
    line.bound(soft, at(63));
    line.bound(soft, at(123));
    assert!(!line.is_abandoned(), "60 seconds are allowed, and a break begins them anew");
    line.bound(soft, at(124));
    assert!(line.is_abandoned());
}

/// A client that takes some all the time, and never all, does not make its output grow.
#[test]
fn what_has_left_is_forgotten() {
    let mut line = ReplyQueue::default();
    for now in 0..1000 {
        tell(&mut line, "12345", NO_LIMIT, now);
        line.sent += if now == 0 { 5 } else { 15 };
        line.forget_sent();
        assert_eq!(line.unsent(), 10);
    }
    assert!(line.output.len() < 50);
}

/// Reads stop at full output, and go on when it has left.
#[test]
fn reads_wait_for_output_to_leave() {
    let mut line = ReplyQueue::default();
    let tickets = [line.reserve(read(b"a")), line.reserve(read(b"b"))];
    tickets.iter().for_each(|ticket| line.confirm_read(*ticket, 5));
    let large = vec![b'x'; OUTPUT_BYTES_PAUSE];
    assert!(line.run_head(5, |_| Some(Reply::bulk(&large))));
    assert!(!line.run_head(5, |_| panic!("the output is full")));
    assert!(!line.resumes());
    line.output.clear();
    assert!(line.resumes() && !line.resumes(), "once");
    assert!(line.run_head(5, |_| Some(Reply::Nil)) && line.is_empty());
}

/// A read that needs a tick is handed out once for each stamp, however often it is looked at, with the first one's deadline:
/// also one that was held up by its own client before.
#[test]
fn a_read_that_needs_a_tick_has_a_deadline() {
    let (soon, later) = (UnixMillis(5), UnixMillis(6));
    let (first, second) = (Duration::from_secs(1), Duration::from_secs(2));
    let mut line = ReplyQueue::default();
    let ticket = line.reserve(read(b"a"));
    line.confirm_read(ticket, 5);
    line.output = vec![b'x'; OUTPUT_BYTES_PAUSE];
    assert!(!line.run_head(5, |_| panic!("the output is full")));
    line.output.clear();
    assert!(line.resumes() && !line.run_head(5, |_| None));
    assert_eq!(line.await_stamp(soon, later, first), Some((ticket, first)));
    assert_eq!(line.await_stamp(soon, later, second), None);
    assert_eq!(line.await_stamp(later, UnixMillis(9), second), Some((ticket, first)));
    let mut clock = None;
    line.run_head(5, |read| {
        clock = read.tick.map(|tick| tick.clock);
        None
    });
    assert_eq!(clock, Some(later), "it goes by the time of its first run");
    assert!(line.is_waiting_read(ticket));
    line.fill(ticket, &Reply::Nil);
    assert!(!line.is_waiting_read(ticket) && line.await_stamp(later, later, second).is_none());
}

/// A connection that did nothing between two looks holds no buffers; one that is owed something, or works, keeps them.
#[test]
fn idle_lines_hold_nothing() {
    let mut line = ReplyQueue::default();
    let ticket = line.reserve(batched());
    line.sleep(Waker::noop());
    line.fill(ticket, &Reply::Ok);
    (0..3).for_each(|now| line.rest_if_idle(Duration::from_secs(now), None));
    assert_eq!(line.output, b"+OK\r\n", "it has not left");
    line.output.clear();
    line.sleep(Waker::noop());
    assert_eq!(line.usage(Duration::from_secs(5)).idle, Duration::ZERO, "it is at work");
    line.rest_if_idle(Duration::from_secs(5), None);
    assert!(line.output.capacity() > 0, "it was at work");
    line.rest_if_idle(Duration::from_secs(6), None);
    assert_eq!((line.output.capacity(), line.slots.capacity()), (0, 0));
    assert_eq!(line.usage(Duration::from_secs(9)).idle, Duration::from_secs(4));
    let next = line.reserve(batched());
    line.fill(next, &Reply::Int(2));
    assert_eq!((next, &line.output[..]), (ticket + 1, &b":2\r\n"[..]));
}

/// Replies leave in the order of their commands, whatever order they become known in.
#[test]
fn replies_leave_in_order() {
    let mut line = ReplyQueue::default();
    let first = line.reserve(batched());
    let second = line.reserve(batched());
    line.answer(Protocol::Resp2, &Reply::Int(3));
    line.fill(second, &Reply::Int(2));
    assert!(line.output.is_empty());
    line.fill(first, &Reply::Int(1));
    assert_eq!(line.output, b":1\r\n:2\r\n:3\r\n");
    assert!(line.is_empty());
}

/// A write takes the reads before it along, in order; their read round may still be answered and is ignored.
#[test]
fn a_write_takes_earlier_reads_along() {
    let mut line = ReplyQueue::default();
    let one = line.reserve(read(b"one"));
    let two = line.reserve(read(b"two"));
    let mut taken = Vec::new();
    line.batch_reads(|ticket, read| taken.push((ticket, read.command.first().concat())));
    assert_eq!(taken, [(one, b"one".to_vec()), (two, b"two".to_vec())]);
    line.confirm_read(one, 5);
    assert!(!line.heads_with_read() && !line.is_waiting_read(one));
    line.fill(two, &Reply::Int(2));
    line.fill(one, &Reply::Int(1));
    assert_eq!(line.output, b":1\r\n:2\r\n");
}

/// The protocol that was spoken when a command came is the one its reply is written in.
#[test]
fn protocol_belongs_to_the_command() {
    let mut line = ReplyQueue::default();
    let old = line.reserve(batched());
    line.answer(Protocol::Resp3, &Reply::Nil);
    line.fill(old, &Reply::Nil);
    assert_eq!(line.output, b"$-1\r\n_\r\n");
}

/// EXEC: local commands run in order once it ran, and their replies stand between those of the state machine. A plan is
/// handed out once, and a refusal ends it.
#[test]
fn local_commands_run_with_their_exec() {
    let mut line = ReplyQueue::default();
    let exec = |line: &mut ReplyQueue| {
        let local = |word: &[u8]| Planned::Here(vec![word.to_vec()]);
        let plan = ExecPlan {
            calls: vec![Planned::Logged, local(b"one"), Planned::Logged, local(b"two")],
            ..ExecPlan::default()
        };
        line.reserve(Slot::Pending { protocol: Protocol::Resp2, exec: Some(Box::new(plan)) })
    };
    let ran = exec(&mut line);
    let plan = line.take_plan(ran).expect("it is kept until then");
    assert!(line.take_plan(ran).is_none() && !line.is_empty(), "its reply is still owed");
    let mut order = Vec::new();
    let joined = plan.carry_out(vec![Reply::Ok, Reply::Int(9)], |argv| {
        order.push(argv.concat());
        Reply::Int(order.len() as i64)
    });
    assert_eq!(order, [b"one", b"two"]);
    line.fill(ran, &joined);
    let refused = exec(&mut line);
    line.fill(refused, &Reply::NilArray);
    assert!(line.take_plan(refused).is_none());
    assert_eq!(line.output, b"*4\r\n+OK\r\n:1\r\n:9\r\n:2\r\n*-1\r\n");
}

/// Who has not authenticated may leave a thousand bytes untaken, and goes on as everybody once it has.
#[test]
fn strangers_have_little_output() {
    let mut line = ReplyQueue::default();
    while line.is_open_to(true) {
        line.answer(Protocol::Resp2, &Reply::Error(errors::no_auth()));
    }
    assert!((1024..1100).contains(&line.unsent()), "{}", line.unsent());
    assert!(!line.is_open() && line.is_open_to(false) && line.is_open());
}

/// It is known of each request whether its client keeps what it reads, also if others before it never came back.
#[test]
fn kept_reads_are_told_from_others() {
    let mut line = ReplyQueue::default();
    let tickets: Vec<u64> = (0..5).map(|_| line.reserve(batched())).collect();
    [0, 1, 3].iter().for_each(|at| line.keep_reads(tickets[*at]));
    assert!(line.keeps_reads(tickets[1]), "the first was given up");
    assert!(!line.keeps_reads(tickets[2]) && line.keeps_reads(tickets[3]));
    assert!(!line.keeps_reads(tickets[4]) && line.kept.is_empty());
}

/// What a client is told beside its replies is bounded, and its replies are not.
#[test]
fn what_is_told_beside_replies_is_bounded() {
    let limit = OutputLimit { hard_bytes: 1000, ..OutputLimit::default() };
    let mut line = ReplyQueue::default();
    let told = Reply::Push(vec![Reply::bulk_owned(vec![b'k'; 300])]);
    let tell = |line: &mut ReplyQueue| line.tell(Protocol::Resp3, &told, limit, Duration::ZERO);
    line.answer(Protocol::Resp3, &Reply::bulk_owned(vec![b'v'; 5000]));
    (0..3).for_each(|_| tell(&mut line));
    assert!(!line.is_abandoned());
    line.sent = line.output.len();
    line.forget_sent();
    (0..3).for_each(|_| tell(&mut line));
    assert!(!line.is_abandoned(), "it has taken what it was told before");
    tell(&mut line);
    assert!(line.is_abandoned() && line.is_over_output_limit());
}

#[test]
fn a_read_that_waits_for_memory_runs_again_only_when_its_reply_fits() {
    let budget = Budget::new(Some(16 << 20), 0);
    let other = Account::new(&budget, 2, 0);
    let mut line =
        ReplyQueue { account: Rc::new(Account::new(&budget, 1, 0)), ..ReplyQueue::default() };
    let Slot::Read(mut waiting) = read(b"DUMP") else { panic!("it is a read") };
    waiting.index = Some(0);
    line.reserve(Slot::Read(waiting));
    let (value, runs) = (vec![0; 8 << 20], Cell::new(0));
    let mut poll = || {
        line.account.begin_poll();
        line.run_head(0, |_| {
            runs.set(runs.get() + 1);
            Some(Reply::bulk(&value))
        })
    };
    other.set_output(12 << 20);
    assert_eq!([poll(), poll(), poll()], [false; 3]);
    assert_eq!(runs.get(), 1);
    other.set_output(0);
    assert!(poll());
    assert_eq!(runs.get(), 2);
}
