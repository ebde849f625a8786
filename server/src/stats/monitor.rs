//! MONITOR: a line for each command that runs for a client of this node, to those who want to see them.
//!
//! What is for administrators is not shown, nor any password. A line goes by the limit for what clients leave untaken, as messages do: of
//! the class `normal`, or, where that has none, of `pubsub`. In Redis a client that takes nothing may fill all memory.

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::quoting::quoted;
use steadfast_core::base::reply::Reply;
use steadfast_core::script::report::ScriptCall;
use steadfast_core::spec::Flags;

use super::{Activity, Finished, redact};
use crate::client::Client;
use crate::config::limits::{OutputLimit, OutputLimits};

/// A line up to this length is built without asking the memory budget.
const LINE_BYTES_UNCHECKED: usize = 16 << 10;

/// An upper bound of the length of a quoted argument.
fn quoted_bytes_max(argument: &[u8]) -> usize {
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~') && !matches!(byte, b'\\' | b'"');
    2 + argument.iter().map(|byte| if is_plain(byte) { 1 } else { 4 }).sum::<usize>()
}

impl Activity {
    /// Whether any client runs MONITOR.
    pub(crate) fn has_monitors(&self) -> bool {
        !self.monitors.is_empty()
    }

    /// Begins or ends MONITOR for a client.
    pub(crate) fn monitor(&mut self, client: &Rc<Client>, begins: bool) {
        self.monitors.retain(|other| other.id != client.id);
        if begins {
            self.monitors.push(Rc::clone(client));
        }
        self.find_interest();
    }

    pub(super) fn show(
        &self,
        client: &Client,
        finished: &Finished<'_>,
        now: Duration,
        limits: OutputLimits,
    ) {
        if finished.command.flags.contains(Flags::ADMIN) {
            return;
        }
        let address = client.session.borrow().ends.client.to_string();
        let words = redact::without_secrets(finished.command, finished.argv);
        self.tell((finished.db, &address), words.iter().map(|word| &**word), now, limits);
    }

    /// What a script has called, behind the script.
    pub(super) fn show_called(&self, called: &[ScriptCall], now: Duration, limits: OutputLimits) {
        for (db, argv) in called {
            self.tell((*db, "lua"), argv.iter().map(Vec::as_slice), now, limits);
        }
    }

    fn tell<'a>(
        &self,
        (db, who): (usize, &str),
        words: impl Iterator<Item = &'a [u8]> + Clone,
        now: Duration,
        limits: OutputLimits,
    ) {
        let bytes: usize = words.clone().map(|word| quoted_bytes_max(word) + 1).sum();
        // The line and one quoted argument exist beside the copy in each monitor's output.
        let fits = |monitor: &Rc<Client>| {
            bytes <= LINE_BYTES_UNCHECKED || monitor.account.claim(3 * bytes)
        };
        if !self.monitors.first().is_some_and(fits) {
            return self.monitors.iter().for_each(|monitor| monitor.replies.borrow_mut().evict());
        }
        let at = self.wall_us(now);
        let (seconds, micros) = (at / 1_000_000, at % 1_000_000);
        let mut line = format!("{seconds}.{micros:06} [{db} {who}]").into_bytes();
        for word in words {
            line.push(b' ');
            line.extend(quoted(word));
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
