//! Implements MONITOR, which streams one line for each command that a client of this node runs.
//!
//! Admin commands and passwords are not shown. Unsent lines count toward the output buffer limit of
//! the `normal` class, or of the `pubsub` class if `normal` has no limit. This differs from Redis,
//! where a monitor that stops reading can use up all memory.

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::quoting::quoted;
use steadfast_core::base::reply::Reply;
use steadfast_core::script::report::ScriptCall;
use steadfast_core::spec::Flags;

use super::{Activity, FinishedCommand, redact};
use crate::client::Client;
use crate::config::limits::{OutputLimit, OutputLimits};

/// A line up to this length is built without checking the memory budget.
const LINE_BYTES_UNCHECKED: usize = 16 << 10;

/// Returns an upper bound on the length of an argument once it is quoted.
fn quoted_bytes_max(argument: &[u8]) -> usize {
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~') && !matches!(byte, b'\\' | b'"');
    2 + argument.iter().map(|byte| if is_plain(byte) { 1 } else { 4 }).sum::<usize>()
}

impl Activity {
    /// Whether any client is in MONITOR mode.
    pub(crate) fn has_monitors(&self) -> bool {
        !self.monitors.is_empty()
    }

    /// Turns MONITOR on or off for a client.
    pub(crate) fn set_monitor(&mut self, client: &Rc<Client>, enabled: bool) {
        self.monitors.retain(|other| other.id != client.id);
        if enabled {
            self.monitors.push(Rc::clone(client));
        }
        self.update_detail_threshold();
    }

    pub(super) fn feed_monitors(
        &self,
        client: &Client,
        finished: &FinishedCommand<'_>,
        now: Duration,
        limits: OutputLimits,
    ) {
        if finished.command.flags.contains(Flags::ADMIN) {
            return;
        }
        let address = client.session.borrow().endpoints.client.to_string();
        let args = redact::without_secrets(finished.command, finished.argv, finished.has_failed);
        self.send_monitor_line((finished.db, &address), args.iter().copied(), now, limits);
    }

    /// Sends monitors the commands that a script called. They follow the script's own line.
    pub(super) fn feed_script_calls(
        &self,
        calls: &[ScriptCall],
        now: Duration,
        limits: OutputLimits,
    ) {
        for (db, argv) in calls {
            self.send_monitor_line((*db, "lua"), argv.iter().map(Vec::as_slice), now, limits);
        }
    }

    fn send_monitor_line<'a>(
        &self,
        (db, source): (usize, &str),
        args: impl Iterator<Item = &'a [u8]> + Clone,
        now: Duration,
        limits: OutputLimits,
    ) {
        let bytes: usize = args.clone().map(|arg| quoted_bytes_max(arg) + 1).sum();
        // Claim three times the size, to cover the line itself, one quoted argument, and the copy
        // in the monitor's output.
        let fits = |monitor: &Rc<Client>| {
            bytes <= LINE_BYTES_UNCHECKED || monitor.account.claim(3 * bytes)
        };
        if !self.monitors.first().is_some_and(fits) {
            return self.monitors.iter().for_each(|monitor| monitor.replies.borrow_mut().evict());
        }
        let at = self.wall_us(now);
        let (seconds, micros) = (at / 1_000_000, at % 1_000_000);
        let mut line = format!("{seconds}.{micros:06} [{db} {source}]").into_bytes();
        for arg in args {
            line.push(b' ');
            line.extend(quoted(arg));
        }
        let line = Reply::Status(line.into());
        let normal = limits.normal;
        let limit = if normal == OutputLimit::default() { limits.pubsub } else { normal };
        for monitor in &self.monitors {
            let protocol = monitor.session.borrow().protocol;
            monitor.replies.borrow_mut().push(protocol, &line, limit, now);
        }
    }
}
