//! Writes lines on a separate thread, so that a full pipe, a paused terminal or a hung file system
//! cannot block the node. If the output falls too far behind, the oldest lines are dropped.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The limit on the queued lines. The newest line is kept even if it is longer.
const QUEUED_BYTES_MAX: usize = 512 << 10;
/// How long a caller waits for its line if the output is not behind. A line is thus normally written
/// before the process can crash.
const LINE_WAIT: Duration = Duration::from_millis(10);
/// How long an exit waits for the queued lines.
const EXIT_WAIT: Duration = Duration::from_secs(1);

/// The lines for one output. Each call of `write` queues one line.
#[derive(Default)]
pub(super) struct OutputQueue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    dropped: u64,
    /// Whether a line is queued or being written.
    is_busy: bool,
}

impl OutputQueue {
    /// Starts a thread that passes each line to `write`.
    pub(super) fn start(write: impl Fn(&[u8]) + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let shared = Arc::clone(&queue);
        std::thread::Builder::new().name("steadfast-out".to_owned()).spawn(move || {
            loop {
                write(&shared.next_line());
                shared.report_dropped();
            }
        })?;
        Ok(queue)
    }

    /// Waits until all lines are written, for at most [`EXIT_WAIT`].
    pub(super) fn drain(&self) {
        drop(self.changed.wait_timeout_while(self.lock(), EXIT_WAIT, |state| state.is_busy));
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn next_line(&self) -> Vec<u8> {
        let mut state = self.lock();
        loop {
            if let Some(line) = state.lines.pop_front() {
                state.bytes -= line.len();
                return line;
            }
            state.is_busy = false;
            self.changed.notify_all();
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Logs the number of dropped lines once the output has caught up.
    fn report_dropped(&self) {
        let mut state = self.lock();
        if state.lines.is_empty() && state.dropped > 0 {
            let count = std::mem::take(&mut state.dropped);
            drop(state);
            tracing::warn!("{count} log lines were dropped, because the log's output was too slow");
        }
    }
}

impl Write for &OutputQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.lock();
        state.bytes += line.len();
        while state.bytes > QUEUED_BYTES_MAX
            && let Some(oldest) = state.lines.pop_front()
        {
            state.bytes -= oldest.len();
            state.dropped += 1;
        }
        state.lines.push_back(line.to_vec());
        if !std::mem::replace(&mut state.is_busy, true) {
            self.changed.notify_all();
            drop(self.changed.wait_timeout_while(state, LINE_WAIT, |state| state.is_busy));
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
