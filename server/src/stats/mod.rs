//! Statistics of this node: counters, command timing, MONITOR, the slow log, the latency monitor and the ACL log. None of it is replicated,
//! and no command's result depends on it.
//!
//! Commands that this node answers itself are timed in `timing.rs`. Logged commands are timed where they are applied (`replica/apply.rs`).

pub(crate) mod acl_log;
mod commands;
mod counters;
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
pub(crate) use counters::{Counter, Counters};
pub(crate) use latency::{Latency, Sample};
pub(crate) use rates::{Rate, Traffic};
pub(crate) use saves::Saves;
pub(crate) use slowlog::Slowlog;

use acl_log::AclLog;
use script_log::ScriptLog;

use crate::client::Client;
use crate::config::Watching;
use crate::config::limits::OutputLimits;
use crate::env::Env;

/// A transaction, as the statistics name it.
pub(crate) const EXEC: Running = Running { name: "EXEC", flags: Flags::SKIP_SLOWLOG };

/// All statistics of a node. The public fields are borrowed separately while entries are applied.
#[derive(Debug)]
pub(crate) struct Stats {
    pub(crate) counters: Counters,
    pub(crate) activity: Activity,
    pub(crate) acl_log: AclLog,
    samples: Samples,
}

/// The values that [`Stats`] has measured at the start and by sampling.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Samples {
    /// When the node started, on the monotonic clock.
    pub(crate) started: Duration,
    /// When the node started, in Unix milliseconds.
    pub(crate) started_ms: u64,
    /// The resident memory of the process at the start.
    pub(crate) startup_bytes: u64,
    /// The most memory that the state has used.
    pub(crate) peak_bytes: u64,
    /// The recent rates of commands, received bytes and sent bytes.
    pub(crate) rates: [Rate; 3],
    /// The longest that one step of a snapshot has blocked the event loop.
    pub(crate) snapshot_step_max: Duration,
}

impl Stats {
    pub(crate) fn new(env: &Env) -> Self {
        let (started, started_ms) = (env.now(), env.wall_ms());
        Self {
            counters: Counters::default(),
            activity: Activity::new(started, started_ms, &env.config().watching),
            acl_log: AclLog::default(),
            samples: Samples {
                started,
                started_ms,
                startup_bytes: env.process().usage().resident_bytes,
                peak_bytes: 0,
                rates: [Rate::new(started); 3],
                snapshot_step_max: Duration::ZERO,
            },
        }
    }

    pub(crate) const fn samples(&self) -> &Samples {
        &self.samples
    }

    /// Samples the rates, the peak of `used_bytes`, and the slowest sync of the log since the last call.
    pub(crate) fn sample(&mut self, env: &Env, used_bytes: u64, now: Duration) {
        let Self { counters, activity, samples, .. } = self;
        let (commands, traffic) = (counters.get(Counter::CommandsReceived), &activity.traffic);
        let counts = [commands, traffic.received.get(), traffic.sent.get()];
        samples.rates.iter_mut().zip(counts).for_each(|(rate, count)| rate.look(count, now));
        samples.peak_bytes = samples.peak_bytes.max(used_bytes);
        let synced = env.process().take_longest_sync();
        counters.note_sync(synced);
        activity.note_event("aof-fsync-always", synced, now);
    }

    /// Records a step of saving or restoring a snapshot, and returns its duration.
    pub(crate) fn note_snapshot_step(&mut self, began: Duration, now: Duration) -> Duration {
        let took = now.saturating_sub(began);
        self.activity.note_event("snapshot-step", took, now);
        self.samples.snapshot_step_max = self.samples.snapshot_step_max.max(took);
        took
    }

    /// CONFIG RESETSTAT.
    pub(crate) fn reset(&mut self, now: Duration) {
        self.activity.commands.reset();
        self.activity.traffic.reset();
        self.counters.reset();
        self.samples.rates = [Rate::new(now); 3];
        self.samples.snapshot_step_max = Duration::ZERO;
    }
}

/// The commands that run on a node, and how long they take.
#[derive(Debug)]
pub(crate) struct Activity {
    /// By command and by error.
    pub(crate) commands: Commands,
    /// SLOWLOG.
    pub(crate) slowlog: Slowlog,
    /// LATENCY.
    pub(crate) latency: Latency,
    /// What goes over clients' connections.
    pub(crate) traffic: Rc<Traffic>,
    /// Snapshots.
    pub(crate) saves: Saves,
    /// Connections that MONITOR was said on.
    monitors: Vec<Rc<Client>>,
    /// When the running command began, on the monotonic clock.
    began: Duration,
    /// Whether `began` is outdated, because commands that are timed elsewhere have run since.
    is_behind: bool,
    /// The running command, unless it is timed elsewhere.
    running: Option<Running>,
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
    fn new(now: Duration, wall_ms: u64, watching: &Watching) -> Self {
        let mut activity = Self {
            commands: Commands::default(),
            slowlog: Slowlog::default(),
            latency: Latency::default(),
            traffic: Rc::default(),
            saves: Saves::default(),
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
    fn count(&mut self, name: &'static str, nanos: u64, has_failed: bool) -> bool {
        self.commands.count(name, nanos, has_failed);
        nanos >= self.interest
    }

    /// Takes both clocks' word for how far they are apart.
    pub(crate) fn set_wall(&mut self, now: Duration, wall_ms: u64) {
        self.wall_offset_us = (wall_ms * 1000).saturating_sub(micros(now));
    }

    /// The wall clock in microseconds, at a moment of the monotonic one.
    pub(crate) fn wall_us(&self, now: Duration) -> u64 {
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
    fn look_closer(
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
    fn wants_words(&self, took: Duration) -> bool {
        nanos(took) >= self.interest
    }

    fn note_slow(&mut self, client: &Client, finished: &Finished<'_>, now: Duration) {
        let Finished { command, argv, took, .. } = *finished;
        let second = self.wall_us(now) / 1_000_000;
        let event = if command.flags.contains(Flags::FAST) { "fast-command" } else { "command" };
        if took >= self.latency.threshold {
            self.latency.note(event, took, second);
        }
        if !command.flags.contains(Flags::SKIP_SLOWLOG) && self.slowlog.is_slow(took) {
            let session = client.session.borrow();
            let first = argv.get(..redact::WORDS_MAX).unwrap_or(argv);
            let words = redact::shortened(&redact::without_secrets(command, first), argv.len());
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
}

/// Up to the longest that can be counted.
const fn nanos(time: Duration) -> u64 {
    time.as_secs().saturating_mul(1_000_000_000).saturating_add(time.subsec_nanos() as u64)
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
