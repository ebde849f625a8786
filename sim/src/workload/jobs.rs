//! Jobs: they are put into a stream, and workers of one group take them or wait for them, do them and acknowledge them. Who takes long
//! loses them to others. Each job that was put in is given to somebody, acknowledged once, and not given out again after that. Others only
//! look what comes. Who must get what, and who waits in vain, the witness knows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::sleep;

use super::{Work, now};
use crate::history::Request;
use crate::history::value::{Argv, Value, argv};
use crate::plan::Planted;

const STREAM: &[u8] = b"jobs";
const GROUP: &[u8] = b"workers";
/// More than there ever are in a run.
const ALL: &[u8] = b"100000";

/// Jobs that a worker was given: their ids, and what they are.
type Given = Vec<(Vec<u8>, Vec<u8>)>;

/// What all clients know of the jobs.
#[derive(Debug, Clone, Default)]
pub(super) struct Monitor {
    /// What the cluster has said that it holds.
    put: BTreeSet<Vec<u8>>,
    /// What somebody was given.
    given: BTreeSet<Vec<u8>>,
    /// Ids that a group's new jobs had.
    new: BTreeSet<Vec<u8>>,
    /// When the acknowledgement of an id was answered.
    done: BTreeMap<Vec<u8>, Duration>,
}

impl Monitor {
    /// Somebody who had asked at `sent` was given this; it `is_new` to the group. Answers what is wrong with that.
    fn gives(&mut self, jobs: &Given, is_new: bool, sent: Duration) -> Option<String> {
        let mut wrong = None;
        for (id, job) in jobs {
            self.given.insert(job.clone());
            let name = String::from_utf8_lossy(id);
            if is_new && !self.new.insert(id.clone()) {
                wrong = Some(format!("{name} was new twice"));
            }
            if self.done.get(id).is_some_and(|done| *done < sent) {
                wrong = Some(format!("{name} was given out after it was acknowledged"));
            }
        }
        wrong
    }

    /// An acknowledgement has counted.
    fn acknowledges(&mut self, id: &[u8], now: Duration) -> Option<String> {
        let before = self.done.insert(id.to_vec(), now);
        before.map(|_| format!("{} was acknowledged twice", String::from_utf8_lossy(id)))
    }

    /// All that there was has been given out.
    fn ends(&self) -> Option<String> {
        let lost = self.put.difference(&self.given).next()?;
        Some(format!("nobody was given {}", String::from_utf8_lossy(lost)))
    }
}

/// The entries in a reply: `[[id, [field, value]], …]`.
fn entries(reply: &Value) -> Given {
    let Value::Array(entries) = reply else { return Given::new() };
    let job = |entry: &Value| {
        let Value::Array(parts) = entry else { return None };
        let [Value::Bulk(id), Value::Array(fields)] = parts.as_slice() else { return None };
        let [_, Value::Bulk(job)] = fields.as_slice() else { return None };
        Some((id.clone(), job.clone()))
    };
    entries.iter().filter_map(job).collect()
}

/// What is `at` such places in lists of lists.
fn inside<'v>(reply: &'v Value, at: &[usize]) -> Option<&'v Value> {
    at.iter().try_fold(reply, |value, at| match value {
        Value::Array(values) => values.get(*at),
        _ => None,
    })
}

impl Work {
    pub(super) async fn work_on_jobs(&mut self) {
        let jobs = match self.draws.below(20) {
            0..6 => return self.put_jobs().await,
            6..8 => return self.look_what_comes().await,
            8..16 => {
                let count = self.draws.between(1, 4).to_string();
                let patience_ms = if self.draws.chance(70) { self.patience_ms() } else { 0 };
                self.take_new(count.as_bytes(), patience_ms).await
            }
            16 => self.take_up_again().await,
            _ => {
                let idle = self.draws.between(0, 400).to_string();
                self.take_over(idle.as_bytes(), b"3").await
            }
        };
        self.do_jobs(jobs.unwrap_or_default()).await;
    }

    /// All that is left is done, and then there must be none that nobody has seen.
    pub(super) async fn finish_jobs(&mut self) {
        loop {
            let new = self.take_new(ALL, 0).await;
            let old = self.take_over(b"0", ALL).await;
            match new.zip(old) {
                Some((new, old)) if new.is_empty() && old.is_empty() => break,
                Some((_, pending)) => self.acknowledge(pending).await, // the new ones are among them
                None => sleep(Duration::from_millis(50)).await,
            }
        }
        let wrong = self.shared.borrow().jobs.ends();
        self.judge_jobs(wrong);
    }

    /// The reply to one call, if there is one.
    async fn ask(&mut self, call: Argv) -> Option<Value> {
        self.call(Request::Command(call)).await.reply().cloned()
    }

    async fn put_jobs(&mut self) {
        let jobs: Vec<Vec<u8>> = (0..self.draws.between(1, 3)).map(|_| self.fresh()).collect();
        let calls = jobs.iter().map(|job| argv([b"XADD", STREAM, b"*", b"job", job])).collect();
        let outcome = self.call(Request::Transaction(calls)).await;
        if let Some(Value::Array(ids)) = outcome.reply() {
            let put = jobs.into_iter().zip(ids).filter(|(_, id)| matches!(id, Value::Bulk(_)));
            self.shared.borrow_mut().jobs.put.extend(put.map(|(job, _)| job));
        }
    }

    /// What the group was not given yet, or what comes within that time, if there is nothing; none if nobody knows.
    async fn take_new(&mut self, count: &[u8], patience_ms: u64) -> Option<Given> {
        let (sent, name) = (now(), self.name.clone().into_bytes());
        let mut read = argv([b"XREADGROUP", b"GROUP", GROUP, &name, b"COUNT", count]);
        if patience_ms > 0 {
            read.extend(argv([b"BLOCK", patience_ms.to_string().as_bytes()]));
        }
        if self.is_planted(Planted::JobsUnnoted) {
            read.push(b"NOACK".to_vec());
        }
        read.extend(argv([b"STREAMS", STREAM, b">"]));
        let reply = self.ask(read).await?;
        if matches!(reply, Value::Error(_)) {
            self.ask(argv([b"XGROUP", b"CREATE", STREAM, GROUP, b"0", b"MKSTREAM"])).await;
            return None;
        }
        let jobs = inside(&reply, &[0, 1]).map(entries).unwrap_or_default();
        let wrong = self.shared.borrow_mut().jobs.gives(&jobs, true, sent);
        self.judge_jobs(wrong);
        Some(jobs)
    }

    /// What this worker was given and has not acknowledged, as after a start; none if nobody knows.
    async fn take_up_again(&mut self) -> Option<Given> {
        let (sent, name) = (now(), self.name.clone().into_bytes());
        let read = argv([b"XREADGROUP", b"GROUP", GROUP, &name, b"STREAMS", STREAM, b"0"]);
        let jobs = entries(inside(&self.ask(read).await?, &[0, 1])?);
        let wrong = self.shared.borrow_mut().jobs.gives(&jobs, false, sent);
        self.judge_jobs(wrong);
        Some(jobs)
    }

    /// What comes, whoever does it: from now on, or behind a job that somebody has taken.
    async fn look_what_comes(&mut self) {
        let known = self.shared.borrow().jobs.new.last().cloned();
        let behind = known.filter(|_| self.draws.chance(50)).unwrap_or_else(|| b"$".to_vec());
        let (count, ms) = (self.draws.between(1, 3).to_string(), self.patience_ms().to_string());
        let options: [&[u8]; 4] = [b"COUNT", count.as_bytes(), b"BLOCK", ms.as_bytes()];
        let read = [&[&b"XREAD"[..]], &options[..], &[b"STREAMS", STREAM, &behind]].concat();
        self.ask(read.into_iter().map(<[u8]>::to_vec).collect()).await;
    }

    /// What others have been given so long ago; none if nobody knows.
    async fn take_over(&mut self, idle_ms: &[u8], count: &[u8]) -> Option<Given> {
        let (sent, name) = (now(), self.name.clone().into_bytes());
        let claim: [&[u8]; 8] =
            [b"XAUTOCLAIM", STREAM, GROUP, &name, idle_ms, b"0", b"COUNT", count];
        let reply = self.ask(argv(claim)).await?;
        let jobs = entries(inside(&reply, &[1])?);
        let wrong = self.shared.borrow_mut().jobs.gives(&jobs, false, sent);
        self.judge_jobs(wrong);
        Some(jobs)
    }

    async fn do_jobs(&mut self, jobs: Given) {
        if jobs.is_empty() {
            return;
        }
        let span = self.draws.between(1, 200);
        sleep(Duration::from_millis(span)).await;
        if !self.draws.chance(10) {
            self.acknowledge(jobs).await; // or else others will do them
        }
    }

    async fn acknowledge(&mut self, jobs: Given) {
        for (id, _) in jobs {
            if self.ask(argv([b"XACK", STREAM, GROUP, &id])).await == Some(Value::Int(1)) {
                let wrong = self.shared.borrow_mut().jobs.acknowledges(&id, now());
                self.judge_jobs(wrong);
            }
        }
    }

    fn judge_jobs(&self, wrong: Option<String>) {
        if let Some(text) = wrong {
            self.violated("jobs", format!("{}: {text}", self.name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each thing that a group must not do is found, and nothing else.
    #[test]
    fn jobs_are_given_out_until_they_are_done() {
        let ms = Duration::from_millis;
        let job = |id: &str| vec![(id.as_bytes().to_vec(), [b"job ", id.as_bytes()].concat())];
        let mut monitor = Monitor::default();
        monitor.put.extend([b"job 1".to_vec(), b"job 2".to_vec()]);
        assert_eq!(monitor.gives(&job("1"), true, ms(1)), None);
        assert!(monitor.ends().is_some(), "the second was not given out");
        assert_eq!(monitor.gives(&job("1"), false, ms(2)), None);
        assert!(monitor.clone().gives(&job("1"), true, ms(2)).is_some(), "new twice");
        assert_eq!(monitor.acknowledges(b"1", ms(5)), None);
        assert_eq!(monitor.gives(&job("1"), false, ms(4)), None, "it was asked for before");
        assert!(monitor.gives(&job("1"), false, ms(6)).is_some());
        assert!(monitor.acknowledges(b"1", ms(7)).is_some());
        assert_eq!(monitor.gives(&job("2"), true, ms(8)), None);
        assert_eq!(monitor.ends(), None);
    }
}
