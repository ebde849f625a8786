//! The server log: Redis-style lines or JSON, on standard output or in a file that may be rotated
//! at any time. `CONFIG SET loglevel` takes effect immediately. Panics on any thread are logged.
//!
//! Logging is global to the process. The simulator does not start it, so this module has no effect
//! there.

use std::backtrace::Backtrace;
use std::collections::BTreeMap;
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileTypeExt;
use std::panic::{self, PanicHookInfo};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use chrono::{DateTime, Local};
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Event, Level, Subscriber, dispatcher};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{ChronoLocal, FormatTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

use super::LoggingError;
use super::output_queue::OutputQueue;
use crate::config::{LogFormat, LogLevel, LogSettings};

/// The timestamp format of Redis's log.
const TIME_FORMAT: &str = "%d %b %Y %H:%M:%S%.3f";

/// Formats Unix time in seconds as a local date, in the style of the log.
pub fn format_date(seconds: u64) -> String {
    let time = i64::try_from(seconds).ok().and_then(|at| DateTime::from_timestamp(at, 0));
    // an RDB file may contain an arbitrary timestamp
    let Some(time) = time else { return format!("Unix time {seconds}") };
    time.with_timezone(&Local).format("%d %b %Y %H:%M:%S").to_string()
}

static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();
static QUEUE: OnceLock<Arc<OutputQueue>> = OnceLock::new();
static CRASH_LOG_ENABLED: AtomicBool = AtomicBool::new(true);

/// Starts logging. Call this once per process.
///
/// # Errors
/// The log file cannot be written, or logging has already started.
pub fn start(settings: &LogSettings) -> Result<(), LoggingError> {
    let out = if settings.file.is_empty() {
        LogOutput::Stdout
    } else {
        let path = PathBuf::from(&settings.file);
        // Opening a named pipe blocks until it has a reader.
        if !path.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo()) {
            append_to(&path)
                .map_err(|source| LoggingError::File { path: settings.file.clone(), source })?;
        }
        LogOutput::File(path)
    };
    let queue = OutputQueue::start(move |line| out.write(line)).map_err(LoggingError::Thread)?;
    let _ = QUEUE.set(Arc::clone(&queue));
    let env_filter = EnvFilter::try_from_default_env(); // RUST_LOG
    let (filter, handle) =
        reload::Layer::new(env_filter.unwrap_or_else(|_| filter(settings.level)));
    let layer = tracing_subscriber::fmt::layer().with_writer(queue).log_internal_errors(false);
    let lines = match settings.format {
        LogFormat::Text => layer.with_ansi(false).event_format(RedisFormatter::new()).boxed(),
        LogFormat::Json => layer.json().flatten_event(true).with_target(false).boxed(),
    };
    tracing_subscriber::registry().with(filter).with(lines).try_init()?;
    let _ = FILTER.set(handle);
    CRASH_LOG_ENABLED.store(settings.crash_log_enabled, Ordering::Relaxed);
    let default_hook = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        // No subscriber is available if the panic occurred inside the logger.
        if dispatcher::get_default(Dispatch::is::<NoSubscriber>) {
            default_hook(info);
        } else {
            log_panic(info);
        }
    }));
    Ok(())
}

/// Waits up to a second for the queued log lines to be written. Call this before the process exits.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.drain();
    }
}

/// Writes the process's last line to standard error. Gives up after a second.
pub fn print_exit_error(line: &str) {
    let write = |line: &[u8]| drop(io::stderr().write_all(line));
    match OutputQueue::start(write) {
        Ok(queue) => {
            drop(queue.as_ref().write_all(line.as_bytes()));
            queue.drain();
        }
        Err(_) => write(line.as_bytes()), // the line may be about the lack of threads
    }
}

/// Applies log settings after `CONFIG SET`.
pub(crate) fn reload_settings(settings: &LogSettings) {
    CRASH_LOG_ENABLED.store(settings.crash_log_enabled, Ordering::Relaxed);
    if let Some(handle) = FILTER.get() {
        let _ = handle.reload(filter(settings.level)); // fails only if the subscriber is gone
    }
}

/// Returns a filter that applies `level` to Steadfast and Raft. Other crates log only warnings and
/// errors.
fn filter(level: LogLevel) -> EnvFilter {
    EnvFilter::new(match level {
        LogLevel::Debug => "warn,steadfast=trace,raft=trace",
        LogLevel::Verbose => "warn,steadfast=debug,raft=debug",
        LogLevel::Notice => "warn,steadfast=info,raft=info",
        LogLevel::Warning => "warn",
        LogLevel::Nothing => "off",
    })
}

fn log_panic(info: &PanicHookInfo<'_>) {
    let payload = info.payload();
    let literal = payload.downcast_ref::<&str>().copied();
    let text = literal.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    let text = text.unwrap_or("no panic message");
    let location = info.location().map_or_default(ToString::to_string);
    if !is_panic_due(&location) {
        return;
    }
    let thread = std::thread::current();
    let thread = thread.name().unwrap_or("unnamed");
    if CRASH_LOG_ENABLED.load(Ordering::Relaxed) {
        let backtrace = Backtrace::force_capture();
        tracing::error!(thread, location, %backtrace, "internal error, a bug in this server: {text}");
    } else {
        tracing::error!("internal error, a bug in this server: {text}");
    }
}

/// Some panics are caught, and a client can repeat them. Each location is logged once a minute.
fn is_panic_due(location: &str) -> bool {
    static LOGGED_AT: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());
    let mut logged_at = LOGGED_AT.lock().unwrap_or_else(PoisonError::into_inner);
    let is_due = logged_at.get(location).is_none_or(|at| at.elapsed() >= Duration::from_secs(60));
    if is_due {
        logged_at.insert(location.to_owned(), Instant::now());
    }
    is_due
}

enum LogOutput {
    Stdout,
    /// Reopened for each line, as in Redis, so that log rotation needs no signal.
    File(PathBuf),
}

fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path)
}

impl LogOutput {
    /// Writes one line. Uses standard output if the file cannot be opened.
    fn write(&self, line: &[u8]) {
        if let Self::File(path) = self
            && let Ok(mut file) = append_to(path)
        {
            drop(file.write_all(line));
        } else {
            drop(io::stdout().write_all(line));
        }
    }
}

/// Formats lines like Redis, so that existing log parsers work: process id, role, local time, level
/// and message. Example: `7:M 21 Dec 2026 19:57:25.123 * Ready to accept connections tcp`.
struct RedisFormatter {
    time: ChronoLocal,
    process: u32,
}

impl RedisFormatter {
    fn new() -> Self {
        Self { time: ChronoLocal::new(TIME_FORMAT.to_owned()), process: std::process::id() }
    }
}

/// Returns the character that Redis uses for a level.
const fn level_char(level: Level) -> char {
    match level {
        Level::ERROR | Level::WARN => '#',
        Level::INFO => '*',
        Level::DEBUG => '-',
        Level::TRACE => '.',
    }
}

impl<S, N> FormatEvent<S, N> for RedisFormatter
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        write!(writer, "{}:M ", self.process)?;
        self.time.format_time(&mut writer)?;
        write!(writer, " {} ", level_char(*event.metadata().level()))?;
        context.format_fields(writer.by_ref(), event)?;
        writeln!(writer)
    }
}
