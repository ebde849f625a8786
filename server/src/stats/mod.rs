//! Statistics of this node: counters, command timing, MONITOR, the slow log, the latency monitor
//! and the ACL log. None of it is replicated, and no command's result depends on it.
//!
//! Commands that this node answers itself are timed in `timing.rs`. Logged commands are timed where
//! they are applied (`replica/apply.rs`).

pub(crate) mod acl_log;
mod commands;
mod counters;
pub(crate) mod events;
pub(crate) mod flush_log;
mod latency;
mod line_window;
mod monitor;
mod rates;
mod redact;
mod saves;
mod script_log;
mod slowlog;
pub(crate) mod timeline;
mod timing;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::script::report::ScriptReport;
use steadfast_core::spec::Flags;

pub(crate) use commands::{CommandStats, CommandStatsTable};
pub(crate) use counters::{Counter, Counters};
pub(crate) use latency::LatencyMonitor;
pub(crate) use rates::{Rate, Traffic};
pub(crate) use saves::SaveStats;
pub(crate) use slowlog::Slowlog;

use acl_log::AclLog;
use events::EventLog;
use flush_log::FlushLog;
use script_log::ScriptLog;
use timeline::Timeline;

use crate::client::Client;
use crate::config::StatsSettings;
use crate::config::limits::OutputLimits;
use crate::env::Env;

/// The command under which a transaction is recorded.
pub(crate) const EXEC: RunningCommand = RunningCommand { name: "EXEC", flags: Flags::SKIP_SLOWLOG };

/// All statistics of a node. The public fields are borrowed separately while entries are applied.
#[derive(Debug)]
pub(crate) struct Stats {
    pub(crate) counters: Counters,
    pub(crate) activity: Activity,
    /// Shared, because logins are also checked while a long script is being applied.
    pub(crate) acl_log: RefCell<AclLog>,
    pub(crate) timeline: Timeline,
    /// On a node that waits to become part of the first shard, the command and the monotonic time of
    /// the last request whose keys were in several slots.
    pub(crate) last_cross_slot: Option<(&'static str, Duration)>,
    samples: SampledStats,
}

/// The values that [`Stats`] measures at startup or by sampling.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SampledStats {
    /// When the node started, on the monotonic clock.
    pub(crate) started: Duration,
    /// When the node started, in Unix milliseconds.
    pub(crate) started_ms: u64,
    /// The resident memory of the process at startup.
    pub(crate) startup_bytes: u64,
    /// The peak memory use of the state.
    pub(crate) peak_bytes: u64,
    /// The recent rates of commands, received bytes and sent bytes.
    pub(crate) rates: [Rate; 3],
    /// The longest time for which a single snapshot step has blocked the event loop.
    pub(crate) snapshot_step_max: Duration,
}

impl Stats {
    pub(crate) fn new(env: &Env) -> Self {
        let (started, started_ms) = (env.now(), env.wall_ms());
        Self {
            counters: Counters::default(),
            activity: Activity::new(started, started_ms, &env.config().stats),
            acl_log: RefCell::default(),
            timeline: Timeline::default(),
            last_cross_slot: None,
            samples: SampledStats {
                started,
                started_ms,
                startup_bytes: env.process().usage().resident_bytes,
                peak_bytes: 0,
                rates: [Rate::new(started); 3],
                snapshot_step_max: Duration::ZERO,
            },
        }
    }

    pub(crate) const fn samples(&self) -> &SampledStats {
        &self.samples
    }

    /// Samples the rates, the peak of `used_bytes`, and the slowest sync of the log since the last
    /// call.
    pub(crate) fn sample(&mut self, env: &Env, used_bytes: u64, now: Duration) {
        let Self { counters, activity, samples, .. } = self;
        let (commands, traffic) = (counters.get(Counter::CommandsReceived), &activity.traffic);
        let counts = [commands, traffic.received.get(), traffic.sent.get()];
        samples.rates.iter_mut().zip(counts).for_each(|(rate, count)| rate.sample(count, now));
        samples.peak_bytes = samples.peak_bytes.max(used_bytes);
        let synced = env.process().take_longest_sync();
        counters.record_sync(synced);
        activity.record_event("aof-fsync-always", synced, now);
    }

    /// Records a step of saving or restoring a snapshot, and returns its duration.
    pub(crate) fn record_snapshot_step(&mut self, began: Duration, now: Duration) -> Duration {
        let took = now.saturating_sub(began);
        self.activity.record_event("snapshot-step", took, now);
        self.samples.snapshot_step_max = self.samples.snapshot_step_max.max(took);
        took
    }

    /// Implements CONFIG RESETSTAT.
    pub(crate) fn reset(&mut self, now: Duration) {
        self.activity.commands.reset();
        self.activity.traffic.reset();
        self.counters.reset();
        self.samples.rates = [Rate::new(now); 3];
        self.samples.snapshot_step_max = Duration::ZERO;
    }
}

/// The commands that run on a node, and how long they take.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// Statistics by command and by error code.
    pub(crate) commands: CommandStatsTable,
    /// SLOWLOG.
    pub(crate) slowlog: Slowlog,
    /// LATENCY.
    pub(crate) latency: LatencyMonitor,
    /// Network traffic of client connections.
    pub(crate) traffic: Rc<Traffic>,
    /// Snapshots.
    pub(crate) saves: SaveStats,
    /// INSPECT EVENTS.
    pub(crate) events: EventLog,
    /// The lines about flushes in the log.
    pub(crate) flush_log: FlushLog,
    /// Clients in MONITOR mode.
    monitors: Vec<Rc<Client>>,
    /// When the running command began, on the monotonic clock.
    began: Duration,
    /// Set if `began` is stale. This happens after running commands that are timed elsewhere.
    is_began_stale: bool,
    /// The running command, unless it is timed elsewhere.
    running: Option<RunningCommand>,
    /// The wall clock minus the monotonic clock, in microseconds.
    wall_offset_us: u64,
    /// A command that is faster than this is only counted. It is not passed to the slow log, the
    /// latency monitor or MONITOR.
    detail_threshold_nanos: u64,
    script_log: ScriptLog,
}

/// The name and flags of a running command, from the command table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RunningCommand {
    pub(crate) name: &'static str,
    pub(crate) flags: Flags,
}

/// A command that has run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FinishedCommand<'a> {
    pub(crate) command: RunningCommand,
    pub(crate) argv: &'a [&'a [u8]],
    /// The database that is selected after the command.
    pub(crate) db: usize,
    pub(crate) took: Duration,
    pub(crate) has_failed: bool,
}

impl Activity {
    fn new(now: Duration, wall_ms: u64, settings: &StatsSettings) -> Self {
        let mut activity = Self { began: now, ..Self::default() };
        activity.sync_wall_clock(now, wall_ms);
        activity.configure(settings);
        activity
    }

    /// Applies new settings.
    pub(crate) fn configure(&mut self, settings: &StatsSettings) {
        self.commands.is_tracking = settings.latency_tracking;
        self.slowlog.configure(settings);
        self.latency.threshold = settings.latency_threshold();
        self.update_detail_threshold();
    }

    /// Recomputes the threshold. It is zero while any client is in MONITOR mode.
    fn update_detail_threshold(&mut self) {
        let slow = self.slowlog.slower_than.unwrap_or(Duration::MAX).min(self.latency.threshold);
        self.detail_threshold_nanos = if self.monitors.is_empty() { nanos(slow) } else { 0 };
    }

    /// Counts a finished command. Returns whether its details must also be recorded.
    #[inline]
    fn count(&mut self, name: &'static str, nanos: u64, has_failed: bool) -> bool {
        self.commands.count(name, nanos, has_failed);
        nanos >= self.detail_threshold_nanos
    }

    /// Updates the offset between the wall clock and the monotonic clock.
    pub(crate) fn sync_wall_clock(&mut self, now: Duration, wall_ms: u64) {
        self.wall_offset_us = (wall_ms * 1000).saturating_sub(micros(now));
    }

    /// Converts a monotonic time to Unix microseconds.
    pub(crate) fn wall_us(&self, now: Duration) -> u64 {
        self.wall_offset_us + micros(now)
    }

    /// Records a command that finished at `now`.
    pub(crate) fn finish(
        &mut self,
        client: &Client,
        finished: &FinishedCommand<'_>,
        now: Duration,
        limits: OutputLimits,
    ) {
        let FinishedCommand { command, took, has_failed, .. } = *finished;
        if self.count(command.name, nanos(took), has_failed) {
            self.record_details(client, finished, now, limits);
        }
    }

    /// Passes a counted command to the slow log, the latency monitor and MONITOR clients.
    #[cold]
    fn record_details(
        &mut self,
        client: &Client,
        finished: &FinishedCommand<'_>,
        now: Duration,
        limits: OutputLimits,
    ) {
        self.record_if_slow(client, finished, now);
        if !self.monitors.is_empty() {
            self.feed_monitors(client, finished, now, limits);
        }
    }

    /// Records a script that has just finished: counts its calls, sends them to MONITOR clients,
    /// and writes its `redis.log` output to the server log.
    pub(crate) fn report_script(
        &mut self,
        report: &ScriptReport,
        now: Duration,
        limits: OutputLimits,
    ) {
        report.counts().iter().for_each(|count| self.commands.count_script_calls(count));
        report.errors().for_each(|(code, times)| self.commands.count_errors(code, times));
        self.feed_script_calls(report.calls(), now, limits);
        self.script_log.write(report, now);
    }

    fn record_if_slow(&mut self, client: &Client, finished: &FinishedCommand<'_>, now: Duration) {
        let FinishedCommand { command, argv, took, .. } = *finished;
        let event = if command.flags.contains(Flags::FAST) { "fast-command" } else { "command" };
        self.record_event(event, took, now);
        if !command.flags.contains(Flags::SKIP_SLOWLOG) && self.slowlog.is_slow(took) {
            let session = client.session.borrow();
            let first = argv.get(..redact::ARGS_MAX).unwrap_or(argv);
            let shown = redact::without_secrets(command, first, finished.has_failed);
            let args = redact::shortened(&shown, argv.len());
            let address = session.endpoints.client.to_string();
            self.slowlog.add(self.wall_us(now) / 1_000_000, took, args, address, &session.name);
        }
    }

    /// Records a latency event other than a command.
    pub(crate) fn record_event(&mut self, event: &'static str, took: Duration, now: Duration) {
        if took >= self.latency.threshold {
            self.latency.record(event, took, self.wall_us(now) / 1_000_000);
        }
    }

    /// Records a command that was rejected before it ran. `name` is `None` for an unknown command.
    pub(crate) fn record_rejection(&mut self, name: Option<&'static str>, error: &ReplyError) {
        if let Some(name) = name {
            self.commands.count_rejection(name);
        }
        self.commands.record_error(error);
    }
}

/// Converts a duration to nanoseconds, saturating at `u64::MAX`.
const fn nanos(time: Duration) -> u64 {
    time.as_secs().saturating_mul(1_000_000_000).saturating_add(time.subsec_nanos() as u64)
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
