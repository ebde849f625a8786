//! `steadfast dev --demo`: a small load that checks its own results. It is an ordinary client of
//! the nodes, and does not know which of them are killed or paused.

mod counts;
mod session;
mod workloads;

use std::net::SocketAddr;
use std::time::Duration;
use std::{io, thread};

pub(super) use counts::DemoCounts;
use counts::Recorder;

/// The pause before a workload starts again after an unexpected reply.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// A handle to the running demo. Any thread may use it. The demo runs until the process ends, or until a
/// user flushes its keys or sets a password.
#[derive(Clone, Debug)]
pub(super) struct Demo(Recorder);

impl Demo {
    /// Returns the flags that the nodes need for the demo.
    pub(super) fn server_settings() -> Vec<String> {
        vec!["--once-window".to_owned(), workloads::OUTAGE_MAX.as_secs().to_string()]
    }

    /// Starts a thread for each workload. `groups` holds the client addresses of the nodes of each
    /// Raft group.
    pub(super) fn start(groups: &[Vec<SocketAddr>]) -> io::Result<Self> {
        let recorder = Recorder::new(groups.concat());
        for workload in workloads::ALL {
            let (groups, recorder) = (groups.to_vec(), recorder.clone());
            thread::Builder::new().name("steadfast-demo".to_owned()).spawn(move || {
                while recorder.counts().stopped.is_none() {
                    let Err(problem) = workload(&groups, &recorder);
                    recorder.report_unexpected(problem);
                    thread::sleep(RESTART_DELAY);
                }
            })?;
        }
        Ok(Self(recorder))
    }

    /// Returns the results so far.
    pub(super) fn counts(&self) -> DemoCounts {
        self.0.counts()
    }
}
