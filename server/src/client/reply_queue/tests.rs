//! Tests for reply ordering and output limits.

use std::cell::Cell;

use steadfast_core::commands::lookup;

use super::*;
use crate::client::budget::Budget;
use crate::client::login::Login;
use crate::client::{CallSettings, PlannedCall};
use crate::config::limits::OutputLimit;

fn waiting(route: ReadRoute, name: &[u8]) -> ReplySlot {
    let read = WaitingRead::new(route, &[name], CallSettings::default(), Login::default());
    ReplySlot::Read(Rc::new(read))
}

fn read(name: &[u8]) -> ReplySlot {
    let spec = lookup(b"GET").expect("the command exists");
    waiting(ReadRoute::Command(spec, spec.handler.reader(&[]).expect("GET is a read")), name)
}

impl ReplyQueue {
    /// Answers the next read with the result of `run`, if there is one. Returns true if it did.
    fn run_head<'m>(
        &mut self,
        applied: u64,
        run: impl FnOnce(&WaitingRead) -> Option<Reply<'m>>,
    ) -> bool {
        let reply = self.next_read(applied).and_then(|(_, read)| run(&read));
        reply.is_some_and(|reply| self.answer_read(&reply))
    }
}

fn pending_slot() -> ReplySlot {
    ReplySlot::Pending { protocol: Protocol::Resp2, exec: None }
}

#[test]
fn only_a_lost_watch_closes_its_connection() {
    for (slot, error, closes) in [
        (waiting(ReadRoute::Watch, b"WATCH"), errors::LOADING, true),
        (waiting(ReadRoute::Watch, b"WATCH"), ReplyError::new("MOVED 1 host:1"), false),
        (read(b"GET"), errors::LOADING, false),
    ] {
        let mut queue = ReplyQueue::default();
        let ticket = queue.reserve(slot);
        queue.fill(ticket, &Reply::Error(error));
        assert_eq!(queue.is_closing(), closes);
    }
}

const NO_LIMIT: OutputLimit =
    OutputLimit { hard_bytes: 0, soft_bytes: 0, soft_time: Duration::ZERO };

fn push_message(queue: &mut ReplyQueue, text: &'static str, limit: OutputLimit, now: u64) {
    let message = Reply::Push(vec![Reply::bulk(text.as_bytes())]);
    queue.push(Protocol::Resp2, &message, limit, Duration::from_secs(now));
}

/// A message is sent before pending replies, but after the reply to a transaction that was already
/// applied.
#[test]
fn messages_are_ordered_by_publish_time() {
    let mut queue = ReplyQueue::default();
    let write = queue.reserve(pending_slot());
    queue.reply(Protocol::Resp2, &Reply::Ok);
    push_message(&mut queue, "a", NO_LIMIT, 0);
    queue.fill(write, &Reply::Int(1));
    assert_eq!(queue.output, b"*1\r\n$1\r\na\r\n:1\r\n+OK\r\n");
    queue.output.clear();
    let plan = Some(Box::new(ExecPlan::default()));
    let exec = queue.reserve(ReplySlot::Pending { protocol: Protocol::Resp2, exec: plan });
    push_message(&mut queue, "b", NO_LIMIT, 0);
    assert!(queue.take_plan(exec).is_some());
    push_message(&mut queue, "c", NO_LIMIT, 0);
    queue.fill(exec, &Reply::Int(2));
    push_message(&mut queue, "d", NO_LIMIT, 0);
    let expected = b"*1\r\n$1\r\nb\r\n:2\r\n*1\r\n$1\r\nc\r\n*1\r\n$1\r\nd\r\n";
    assert_eq!(queue.output, expected);
}

/// The hard limit applies immediately. The soft limit applies once it has been exceeded
/// continuously for `soft_time`. Output that was already sent does not count.
#[test]
fn output_limits_close_connection() {
    let hard = OutputLimit { hard_bytes: 25, ..NO_LIMIT };
    let mut queue = ReplyQueue::default();
    for now in 0..2 {
        push_message(&mut queue, "12345", hard, now); // 15 bytes
        queue.sent += 15;
        assert!(!queue.is_abandoned());
    }
    push_message(&mut queue, "12345", hard, 2);
    push_message(&mut queue, "12345", hard, 2);
    assert!(queue.is_abandoned() && queue.output.is_empty());
    push_message(&mut queue, "12345", hard, 3);
    assert!(queue.output.is_empty(), "an abandoned connection gets no more messages");

    let soft = OutputLimit { soft_bytes: 25, soft_time: Duration::from_secs(60), ..NO_LIMIT };
    let mut queue = ReplyQueue::default();
    let at = Duration::from_secs;
    push_message(&mut queue, "12345", soft, 0);
    push_message(&mut queue, "12345", soft, 1);
    queue.enforce_limit(soft, at(61));
    queue.sent = 10;
    queue.enforce_limit(soft, at(62));
    queue.sent = 0;
    queue.enforce_limit(soft, at(63));
    queue.enforce_limit(soft, at(123));
    assert!(
        !queue.is_abandoned(),
        "60 seconds are allowed, and dropping below the limit resets the timer"
    );
    queue.enforce_limit(soft, at(124));
    assert!(queue.is_abandoned());
}

/// The buffer must not grow when a client reads continuously but never drains it.
#[test]
fn sent_output_is_discarded() {
    let mut queue = ReplyQueue::default();
    for now in 0..1000 {
        push_message(&mut queue, "12345", NO_LIMIT, now);
        queue.sent += if now == 0 { 5 } else { 15 };
        queue.discard_sent();
        assert_eq!(queue.unsent(), 10);
    }
    assert!(queue.output.len() < 50);
}

#[test]
fn reads_pause_while_output_is_full() {
    let mut queue = ReplyQueue::default();
    let tickets = [queue.reserve(read(b"a")), queue.reserve(read(b"b"))];
    tickets.iter().for_each(|ticket| queue.confirm_read(*ticket, 5));
    let large = vec![b'x'; OUTPUT_BYTES_PAUSE];
    assert!(queue.run_head(5, |_| Some(Reply::bulk(&large))));
    assert!(!queue.run_head(5, |_| panic!("the output is full")));
    assert!(!queue.try_resume_reads());
    queue.output.clear();
    assert!(queue.try_resume_reads() && !queue.try_resume_reads(), "once");
    assert!(queue.run_head(5, |_| Some(Reply::Nil)) && queue.is_empty());
}

/// `await_stamp` returns the read once per stamp, even if the read was first delayed by a full
/// output buffer.
#[test]
fn read_awaiting_tick_keeps_first_deadline() {
    let (soon, later) = (UnixMillis(5), UnixMillis(6));
    let (first, second) = (Duration::from_secs(1), Duration::from_secs(2));
    let mut queue = ReplyQueue::default();
    let ticket = queue.reserve(read(b"a"));
    queue.confirm_read(ticket, 5);
    queue.output = vec![b'x'; OUTPUT_BYTES_PAUSE];
    assert!(!queue.run_head(5, |_| panic!("the output is full")));
    queue.output.clear();
    assert!(queue.try_resume_reads() && !queue.run_head(5, |_| None));
    assert_eq!(queue.await_stamp(soon, later, first), Some((ticket, first)));
    assert_eq!(queue.await_stamp(soon, later, second), None);
    assert_eq!(queue.await_stamp(later, UnixMillis(9), second), Some((ticket, first)));
    let mut clock = None;
    queue.run_head(5, |read| {
        clock = read.tick.get().map(|tick| tick.clock);
        None
    });
    assert_eq!(clock, Some(later), "the read keeps the time of its first run");
    assert!(queue.is_waiting_read(ticket));
    queue.fill(ticket, &Reply::Nil);
    assert!(!queue.is_waiting_read(ticket) && queue.await_stamp(later, later, second).is_none());
}

/// A connection that is active or has unsent output keeps its buffers.
#[test]
fn idle_queue_frees_buffers() {
    let mut queue = ReplyQueue::default();
    let ticket = queue.reserve(pending_slot());
    queue.register_waker(Waker::noop());
    queue.fill(ticket, &Reply::Ok);
    (0..3).for_each(|now| queue.check_idle(Duration::from_secs(now), None));
    assert_eq!(queue.output, b"+OK\r\n", "unsent output is kept");
    queue.output.clear();
    queue.register_waker(Waker::noop());
    assert_eq!(
        queue.usage(Duration::from_secs(5)).idle,
        Duration::ZERO,
        "the connection is active"
    );
    queue.check_idle(Duration::from_secs(5), None);
    assert!(queue.output.capacity() > 0, "the connection was active since the last check");
    queue.check_idle(Duration::from_secs(6), None);
    assert_eq!((queue.output.capacity(), queue.slots.capacity()), (0, 0));
    assert_eq!(queue.usage(Duration::from_secs(9)).idle, Duration::from_secs(4));
    let next = queue.reserve(pending_slot());
    queue.fill(next, &Reply::Int(2));
    assert_eq!((next, &queue.output[..]), (ticket + 1, &b":2\r\n"[..]));
}

#[test]
fn replies_are_sent_in_request_order() {
    let mut queue = ReplyQueue::default();
    let first = queue.reserve(pending_slot());
    let second = queue.reserve(pending_slot());
    queue.reply(Protocol::Resp2, &Reply::Int(3));
    queue.fill(second, &Reply::Int(2));
    assert!(queue.output.is_empty());
    queue.fill(first, &Reply::Int(1));
    assert_eq!(queue.output, b":1\r\n:2\r\n:3\r\n");
    assert!(queue.is_empty());
}

/// A read index that arrives after the reads were batched is ignored.
#[test]
fn earlier_reads_are_batched_with_write() {
    let mut queue = ReplyQueue::default();
    let one = queue.reserve(read(b"one"));
    let two = queue.reserve(read(b"two"));
    let mut taken = Vec::new();
    queue.batch_reads(|ticket, read| taken.push((ticket, read.command.first().concat())));
    assert_eq!(taken, [(one, b"one".to_vec()), (two, b"two".to_vec())]);
    queue.confirm_read(one, 5);
    assert!(!queue.has_read_at_head() && !queue.is_waiting_read(one));
    queue.fill(two, &Reply::Int(2));
    queue.fill(one, &Reply::Int(1));
    assert_eq!(queue.output, b":1\r\n:2\r\n");
}

#[test]
fn reply_uses_protocol_at_time_of_request() {
    let mut queue = ReplyQueue::default();
    let old = queue.reserve(pending_slot());
    queue.reply(Protocol::Resp3, &Reply::Nil);
    queue.fill(old, &Reply::Nil);
    assert_eq!(queue.output, b"$-1\r\n_\r\n");
}

/// The plan can be taken only once, and is dropped if the EXEC is rejected.
#[test]
fn exec_merges_local_and_logged_replies() {
    let mut queue = ReplyQueue::default();
    let exec = |replies: &mut ReplyQueue| {
        let local = |name: &[u8]| PlannedCall::Local(vec![name.to_vec()]);
        let plan = ExecPlan {
            calls: vec![PlannedCall::Logged, local(b"one"), PlannedCall::Logged, local(b"two")],
            ..ExecPlan::default()
        };
        replies
            .reserve(ReplySlot::Pending { protocol: Protocol::Resp2, exec: Some(Box::new(plan)) })
    };
    let ran = exec(&mut queue);
    let plan = queue.take_plan(ran).expect("the slot holds the plan");
    assert!(queue.take_plan(ran).is_none() && !queue.is_empty(), "the reply is still outstanding");
    let mut order = Vec::new();
    let merged = plan.execute(vec![Reply::Ok, Reply::Int(9)], |argv| {
        order.push(argv.concat());
        Reply::Int(order.len() as i64)
    });
    assert_eq!(order, [b"one", b"two"]);
    queue.fill(ran, &merged);
    let refused = exec(&mut queue);
    queue.fill(refused, &Reply::NilArray);
    assert!(queue.take_plan(refused).is_none());
    assert_eq!(queue.output, b"*4\r\n+OK\r\n:1\r\n:9\r\n:2\r\n*-1\r\n");
}

/// The output limit for an unauthenticated client is 1 KiB, and is lifted once the client
/// authenticates.
#[test]
fn unauthenticated_client_has_low_output_limit() {
    let mut queue = ReplyQueue::default();
    while queue.can_run_command_as(true) {
        queue.reply(Protocol::Resp2, &Reply::Error(errors::NO_AUTH));
    }
    assert!((1024..1100).contains(&queue.unsent()), "{}", queue.unsent());
    assert!(!queue.can_run_command() && queue.can_run_command_as(false) && queue.can_run_command());
}

/// Tracked tickets are identified even if earlier requests never completed.
#[test]
fn tracked_tickets_are_identified() {
    let mut queue = ReplyQueue::default();
    let tickets: Vec<u64> = (0..5).map(|_| queue.reserve(pending_slot())).collect();
    [0, 1, 3].iter().for_each(|at| queue.mark_tracked(tickets[*at]));
    assert!(queue.take_tracked(tickets[1]), "the first request timed out");
    assert!(!queue.take_tracked(tickets[2]) && queue.take_tracked(tickets[3]));
    assert!(!queue.take_tracked(tickets[4]) && queue.tracked.is_empty());
}

#[test]
fn hard_limit_counts_invalidations_but_not_replies() {
    let limit = OutputLimit { hard_bytes: 1000, ..OutputLimit::default() };
    let mut queue = ReplyQueue::default();
    let message = Reply::Push(vec![Reply::bulk_owned(vec![b'k'; 300])]);
    let push_invalidation = |replies: &mut ReplyQueue| {
        replies.push_invalidation(Protocol::Resp3, &message, limit, Duration::ZERO);
    };
    queue.reply(Protocol::Resp3, &Reply::bulk_owned(vec![b'v'; 5000]));
    (0..3).for_each(|_| push_invalidation(&mut queue));
    assert!(!queue.is_abandoned());
    queue.sent = queue.output.len();
    queue.discard_sent();
    (0..3).for_each(|_| push_invalidation(&mut queue));
    assert!(!queue.is_abandoned(), "the earlier invalidations were sent");
    push_invalidation(&mut queue);
    assert!(queue.is_abandoned() && queue.is_over_output_limit());
}

#[test]
fn read_waiting_for_memory_is_retried_only_when_reply_fits() {
    let budget = Budget::new(Some(16 << 20), 0, false);
    let other = Account::new(&budget, 2, 0);
    let mut queue =
        ReplyQueue { account: Rc::new(Account::new(&budget, 1, 0)), ..ReplyQueue::default() };
    let ReplySlot::Read(waiting) = read(b"DUMP") else { panic!("expected a read slot") };
    waiting.index.set(Some(0));
    queue.reserve(ReplySlot::Read(waiting));
    let (value, runs) = (vec![0; 8 << 20], Cell::new(0));
    let mut poll = || {
        queue.account.begin_poll();
        queue.run_head(0, |_| {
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

#[test]
fn idle_time_starts_when_the_connection_is_accepted() {
    let (mut queue, seconds) = (ReplyQueue::new(Rc::default()), Duration::from_secs);
    assert_eq!(queue.usage(seconds(100)).idle, Duration::ZERO);
    for (now, is_closing) in [(100, false), (108, false), (109, true)] {
        queue.check_idle(seconds(now), Some(seconds(8)));
        assert_eq!(queue.is_closing(), is_closing, "at {now} s");
    }
}
