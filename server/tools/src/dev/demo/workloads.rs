//! The counter, the lock and the queue of the demo. Each workload is the only writer of its key and
//! has one write in flight, so it knows the exact reply that each write must get.
//!
//! A workload first deletes its key. After a loss, it continues from the state that it has found,
//! so that it counts each lost write once. After any other wrong reply, it returns.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use steadfast_core::base::number::parse_int;
use steadfast_server::resp::Frame;

use super::counts::Recorder;
use super::session::Session;

const COUNTER: &str = "demo:counter";
const LOCK: &str = "demo:lock";
const QUEUE: &str = "demo:queue";

/// The pause between two steps of the counter and of the queue.
const STEP_DELAY: Duration = Duration::from_millis(10);
/// How long a client waits for the lock. This must be well below the timeout for a reply.
const LOCK_WAIT_SECONDS: &str = "0.2";
/// The number of jobs that stay in the queue.
const QUEUE_DEPTH: i64 = 20;

/// The longest outage for which the checks are valid. It is the TTL of the lock and the cluster's
/// `once-window`.
pub(super) const OUTAGE_MAX: Duration = Duration::from_hours(24);

/// A workload. It takes the client addresses of each Raft group, and runs until it gets a wrong
/// reply that no lost write explains. The error describes that reply.
pub(super) type Workload = fn(&[Vec<SocketAddr>], &Recorder) -> Result<!, String>;

/// All workloads of the demo.
pub(super) const ALL: [Workload; 3] = [counter, lock, queue];

/// Increments a counter. Each reply must be the previous reply plus one.
fn counter(groups: &[Vec<SocketAddr>], recorder: &Recorder) -> Result<!, String> {
    let mut session = Session::new(groups, 0);
    number(&mut session, &["DEL", COUNTER])?;
    let mut expected = 1;
    loop {
        let value = number(&mut session, &["INCR", COUNTER])?;
        recorder.acknowledge(|counts| &mut counts.counter_writes)?;
        let problem = || format!("{COUNTER} is {value} instead of {expected}");
        if value > expected || value < 1 {
            return Err(problem());
        } else if value < expected {
            recorder.report_loss(expected.abs_diff(value), problem());
        }
        expected = value + 1;
        thread::sleep(STEP_DELAY);
    }
}

/// Passes a lock between two clients on different nodes. While one client holds the lock, the other
/// must time out. Each holder must get a higher fencing token.
fn lock(groups: &[Vec<SocketAddr>], recorder: &Recorder) -> Result<!, String> {
    let (mut holder, mut waiter) = (Session::new(groups, 1), Session::new(groups, 2));
    let ttl = OUTAGE_MAX.as_millis().to_string();
    let acquire = |session: &mut Session, owner: &str| {
        optional_number(session, &["BSETNX", LOCK, owner, &ttl, LOCK_WAIT_SECONDS])
    };
    number(&mut holder, &["DEL", LOCK])?;
    let mut last_token = 0;
    loop {
        let owner = format!("holder-after-{last_token}");
        let mut loss = None;
        if let Some(token) = acquire(&mut holder, &owner)? {
            recorder.acknowledge(|counts| &mut counts.lock_writes)?;
            if token <= last_token {
                return Err(format!("the fencing token of {LOCK} is {token} after {last_token}"));
            }
            last_token = token;
            if acquire(&mut waiter, "waiter")?.is_some() {
                loss = Some("was granted to a second client");
            } else if number(&mut holder, &["DELIFEQ", LOCK, &owner])? == 0 {
                loss = Some("no longer belonged to its holder");
            } else {
                recorder.acknowledge(|counts| &mut counts.lock_writes)?;
            }
        } else {
            loss = Some("is held although it was released");
        }
        if let Some(problem) = loss {
            recorder.report_loss(1, format!("{LOCK} {problem}"));
            number(&mut holder, &["DEL", LOCK])?;
        }
        std::mem::swap(&mut holder, &mut waiter);
    }
}

/// Pushes numbered jobs through one node and pops them through another. Every job must arrive once,
/// and in order.
fn queue(groups: &[Vec<SocketAddr>], recorder: &Recorder) -> Result<!, String> {
    let (mut producer, mut consumer) = (Session::new(groups, 2), Session::new(groups, 0));
    number(&mut producer, &["DEL", QUEUE])?;
    let (mut last_pushed, mut expected) = (0, 1);
    loop {
        while last_pushed < expected + QUEUE_DEPTH {
            last_pushed += 1;
            number(&mut producer, &["LPUSH", QUEUE, &last_pushed.to_string()])?;
            recorder.acknowledge(|counts| &mut counts.queue_writes)?;
        }
        let popped = optional_number(&mut consumer, &["RPOP", QUEUE])?;
        if let Some(job) = popped {
            recorder.acknowledge(|counts| &mut counts.queue_writes)?;
            if !(expected..=last_pushed).contains(&job) {
                return Err(format!("{QUEUE} delivered job {job} instead of job {expected}"));
            }
        }
        let missing = popped.unwrap_or(last_pushed + 1) - expected;
        if missing > 0 {
            let problem =
                format!("{QUEUE} lacks the jobs {expected} to {}", expected + missing - 1);
            recorder.report_loss(missing as u64, problem);
        }
        expected = popped.unwrap_or(last_pushed) + 1;
        thread::sleep(STEP_DELAY);
    }
}

/// Runs a write whose reply must be a number.
fn number(session: &mut Session, command: &[&str]) -> Result<i64, String> {
    optional_number(session, command)?.ok_or_else(|| unexpected(command, &Frame::Nil))
}

/// Runs a write whose reply must be a number or nil.
fn optional_number(session: &mut Session, command: &[&str]) -> Result<Option<i64>, String> {
    let reply = session.write(command);
    match &reply {
        Frame::Nil | Frame::NilArray => Some(None),
        Frame::Int(number) => Some(Some(*number)),
        Frame::Bulk(digits) => parse_int(digits).map(Some),
        _ => None,
    }
    .ok_or_else(|| unexpected(command, &reply))
}

fn unexpected(command: &[&str], reply: &Frame) -> String {
    let text = reply.text().map(|text| format!("{:.200}", text.escape_ascii().to_string()));
    format!("{} returned: {}", command[..2].join(" "), text.unwrap_or_else(|| format!("{reply:?}")))
}
