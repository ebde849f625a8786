//! Limits the connections of a listener that anyone can reach. Rejecting new connections at the
//! limit would let idle ones keep everyone out, so an old connection is closed instead.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::ports::Task;

/// A connection stays open for at least this time multiplied by the limit. A flood then leaves time
/// for a handshake, and a full accept queue is still emptied within half a second.
const LIFETIME_PER_SLOT: Duration = Duration::from_micros(400);

/// While this flag is set, a connection is not closed in favor of a new one.
#[derive(Clone, Default)]
pub struct KeepOpen(Arc<AtomicBool>);

impl KeepOpen {
    /// Sets or clears the flag.
    pub fn set(&self, value: bool) {
        self.0.store(value, Ordering::Relaxed);
    }

    fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

struct ConnectionTask {
    ip: IpAddr,
    accepted_at: Instant,
    keep_open: KeepOpen,
    handle: Task,
}

/// The tasks that serve a listener's connections. Dropping the set closes the connections.
pub struct ConnectionTasks {
    limit: usize,
    /// Oldest first.
    tasks: Vec<ConnectionTask>,
}

impl ConnectionTasks {
    /// Creates a set for up to `limit` connections.
    pub const fn new(limit: usize) -> Self {
        Self { limit, tasks: Vec::new() }
    }

    /// Serves a connection from `ip` in the task that `serve` spawns. At the limit, first waits until another
    /// connection has ended or can be closed.
    pub async fn spawn(&mut self, ip: IpAddr, serve: impl FnOnce(KeepOpen) -> Task) {
        let lifetime = LIFETIME_PER_SLOT * self.limit as u32;
        loop {
            self.tasks.retain(|task| !task.handle.0.is_finished());
            if self.tasks.len() < self.limit {
                break;
            }
            let now = Instant::now();
            match self.next_to_close() {
                Some(task) if task.accepted_at + lifetime <= now => {
                    task.handle.0.abort();
                    let _ = (&mut task.handle.0).await; // the socket stays open until the task ends
                }
                task => sleep_until(task.map_or(now, |task| task.accepted_at) + lifetime).await,
            }
        }
        let keep_open = KeepOpen::default();
        let handle = serve(keep_open.clone());
        self.tasks.push(ConnectionTask { ip, accepted_at: Instant::now(), keep_open, handle });
    }

    /// Of the connections that may be closed, returns the oldest from the address with the most.
    fn next_to_close(&mut self) -> Option<&mut ConnectionTask> {
        let tasks: Vec<_> = self.tasks.iter_mut().filter(|task| !task.keep_open.get()).collect();
        let mut counts = BTreeMap::<IpAddr, usize>::new();
        for task in &tasks {
            *counts.entry(task.ip).or_default() += 1;
        }
        tasks.into_iter().rev().max_by_key(|task| counts[&task.ip])
    }
}
