//! Statistics of this node: counters, command timing, the slow log, the latency monitor and the ACL log.
//!
//! What this node does for its clients, in figures: for INFO, SLOWLOG, LATENCY, MONITOR and whoever measures. Nothing of it is part of the
//! state, and no command goes by it.
//!
//! A clock is read once a command, at its end, which is where the next one of the same connection begins (`Shell::run_command`); what goes
//! into the log is measured where it is applied (`replica/apply.rs`).

pub(crate) mod acl_log;
mod commands;
pub(crate) mod counters;
mod latency;
mod monitor;
mod rates;
mod redact;
mod saves;
mod script_log;
mod slowlog;
mod timing;

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::script::report::ScriptReport;
use steadfast_core::spec::Flags;

pub(crate) use commands::{CommandFigures, Commands};
pub(crate) use latency::{Latency, Sample};
pub(crate) use rates::{Rate, Traffic};
pub(crate) use saves::Saves;
pub(crate) use slowlog::Slowlog;

use script_log::ScriptLog;

use crate::client::Client;
use crate::config::Watching;
use crate::config::limits::OutputLimits;

/// See the file's head.
#[derive(Debug)]
pub struct Activity {
    /// By command and by error.
    pub commands: Commands,
    /// SLOWLOG.
    pub slowlog: Slowlog,
    /// LATENCY.
    pub latency: Latency,
    /// What goes over clients' connections.
    pub traffic: Rc<Traffic>,
    /// Commands, and bytes in and out, in the last moments.
    pub rates: [Rate; 3],
    /// Snapshots.
    pub saves: Saves,
    /// The most that the state has taken.
    pub peak_bytes: u64,
    /// What the process had in memory when this node began.
    pub startup_bytes: u64,
    /// Connections that MONITOR was said on.
    pub(crate) monitors: Vec<Rc<Client>>,
    /// When the command that runs began, on the monotonic clock; or those before it, if they are timed elsewhere and so is this one.
    pub(crate) began: Duration,
    /// There were some.
    pub(crate) is_behind: bool,
    /// The command that runs, unless its end is somewhere else.
    pub(crate) running: Option<Running>,
    /// The wall clock less the monotonic one, in microseconds.
    wall_offset_us: u64,
    /// A command that takes fewer nanoseconds is of no interest but for its figures.
    interest: u64,
    script_log: ScriptLog,
}

/// A command that runs, as its table has it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Running {
    pub(crate) name: &'static str,
    pub(crate) flags: Flags,
}

/// A command that has run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Finished<'a> {
    pub(crate) command: Running,
    pub(crate) argv: &'a [&'a [u8]],
    /// The database that is selected now.
    pub(crate) db: usize,
    pub(crate) took: Duration,
    pub(crate) has_failed: bool,
}

impl Activity {
    pub(crate) fn new(now: Duration, wall_ms: u64, watching: &Watching) -> Self {
        let mut activity = Self {
            commands: Commands::default(),
            slowlog: Slowlog::default(),
            latency: Latency::default(),
            traffic: Rc::default(),
            rates: [Rate::new(now); 3],
            saves: Saves::default(),
            peak_bytes: 0,
            startup_bytes: 0,
            monitors: Vec::new(),
            began: now,
            is_behind: false,
            running: None,
            wall_offset_us: 0,
            interest: 0,
            script_log: ScriptLog::default(),
        };
        activity.set_wall(now, wall_ms);
        activity.configure(watching);
        activity
    }

    /// Goes by other settings.
    pub(crate) fn configure(&mut self, watching: &Watching) {
        self.commands.is_tracking = watching.latency_tracking;
        self.slowlog.configure(watching);
        self.latency.threshold = watching.latency_threshold();
        self.find_interest();
    }

    /// Everything is of interest while somebody monitors.
    fn find_interest(&mut self) {
        let slow = self.slowlog.slower_than.unwrap_or(Duration::MAX).min(self.latency.threshold);
        self.interest = if self.monitors.is_empty() { nanos(slow) } else { 0 };
    }

    /// Counts a command that has run; whether there is more to be noted of it.
    #[inline]
    pub(crate) fn count(&mut self, name: &'static str, nanos: u64, has_failed: bool) -> bool {
        self.commands.count(name, nanos, has_failed);
        nanos >= self.interest
    }

    /// Takes both clocks' word for how far they are apart.
    pub(crate) fn set_wall(&mut self, now: Duration, wall_ms: u64) {
        self.wall_offset_us = (wall_ms * 1000).saturating_sub(micros(now));
    }

    /// The wall clock in microseconds, at a moment of the monotonic one.
    pub fn wall_us(&self, now: Duration) -> u64 {
        self.wall_offset_us + micros(now)
    }

    /// A command has run to its end, now.
    pub(crate) fn finish(
        &mut self,
        client: &Client,
        finished: &Finished<'_>,
        now: Duration,
        limits: OutputLimits,
    ) {
        let Finished { command, took, has_failed, .. } = *finished;
        if self.count(command.name, nanos(took), has_failed) {
            self.look_closer(client, finished, now, limits);
        }
    }

    /// Notes what there is to be noted of a command that is counted.
    #[cold]
    pub(crate) fn look_closer(
        &mut self,
        client: &Client,
        finished: &Finished<'_>,
        now: Duration,
        limits: OutputLimits,
    ) {
        self.note_slow(client, finished, now);
        if !self.monitors.is_empty() {
            self.show(client, finished, now, limits);
        }
    }

    /// Counts the calls of a script that has just finished, shows them to monitors, and writes its lines to the log.
    pub(crate) fn report_script(
        &mut self,
        report: &ScriptReport,
        now: Duration,
        limits: OutputLimits,
    ) {
        report.counts().iter().for_each(|count| self.commands.count_script_calls(count));
        report.errors().for_each(|(code, times)| self.commands.count_errors(code, times));
        self.show_called(report.calls(), now, limits);
        self.script_log.write(report, now);
    }

    /// Whether anybody wants to see the words of a command that took so long.
    pub(crate) fn wants_words(&self, took: Duration) -> bool {
        nanos(took) >= self.interest
    }

    fn note_slow(&mut self, client: &Client, finished: &Finished<'_>, now: Duration) {
        let Finished { command, argv, took, .. } = *finished;
        let second = self.wall_us(now) / 1_000_000;
        let event = if command.flags.contains(Flags::FAST) { "fast-command" } else { "command" };
        if took >= self.latency.threshold {
            self.latency.note(event, took, second);
        }
        if command.name != "EXEC" && self.slowlog.is_slow(took) {
            let session = client.session.borrow();
            let first = argv.get(..redact::WORDS_MAX).unwrap_or(argv);
            let words =
                redact::shortened(&redact::without_secrets(command.name, first), argv.len());
            self.slowlog.add(second, took, words, session.ends.client.to_string(), &session.name);
        }
    }

    /// Something else than a command has held up the event loop, or the log.
    pub(crate) fn note_event(&mut self, event: &'static str, took: Duration, now: Duration) {
        if took >= self.latency.threshold {
            self.latency.note(event, took, self.wall_us(now) / 1_000_000);
        }
    }

    /// A command was refused before it ran. One that nobody knows has no name.
    pub(crate) fn refuse(&mut self, name: Option<&'static str>, error: &ReplyError) {
        if let Some(name) = name {
            self.commands.refuse(name);
        }
        self.commands.note_error(error);
    }

    /// CONFIG RESETSTAT.
    pub(crate) fn reset(&mut self, now: Duration) {
        self.commands.reset();
        self.traffic.reset();
        self.rates = [Rate::new(now); 3];
    }
}

/// Up to the longest that can be counted.
pub(crate) const fn nanos(time: Duration) -> u64 {
    time.as_secs().saturating_mul(1_000_000_000).saturating_add(time.subsec_nanos() as u64)
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
