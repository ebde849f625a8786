//! The server's log: lines as Redis writes them, or JSON; on standard output or into a file that may be moved away at any time.
//! `loglevel` holds at once when CONFIG SET changes it. A panic is logged whole, wherever it happens.
//!
//! There is one log in a process. The simulator starts none: nothing here does anything there.

use std::backtrace::Backtrace;
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::panic::{self, PanicHookInfo};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use chrono::{DateTime, Local};
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Event, Level, Subscriber, dispatcher};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{ChronoLocal, FormatTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

use super::LoggingError;
use crate::config::{LogFormat, LogLevel, LogSettings};

/// Redis's own.
const TIME: &str = "%d %b %Y %H:%M:%S%.3f";

/// A moment of Unix time, as the log's lines have it.
pub fn date(seconds: u64) -> String {
    let time = i64::try_from(seconds).ok().and_then(|at| DateTime::from_timestamp(at, 0));
    let Some(time) = time else { return format!("Unix time {seconds}") }; // an RDB file may state any time
    time.with_timezone(&Local).format("%d %b %Y %H:%M:%S").to_string()
}

static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();
static CRASHES: AtomicBool = AtomicBool::new(true);

/// Begins to log. Once in a process.
///
/// # Errors
/// The log file cannot be written, or logging has already started.
pub fn start(settings: &LogSettings) -> Result<(), LoggingError> {
    let out = if settings.file.is_empty() {
        Out::Standard
    } else {
        let path = PathBuf::from(&settings.file);
        append_to(&path)
            .map_err(|source| LoggingError::File { path: settings.file.clone(), source })?;
        Out::File(path)
    };
    let asked = EnvFilter::try_from_default_env(); // RUST_LOG
    let (filter, handle) = reload::Layer::new(asked.unwrap_or_else(|_| filter(settings.level)));
    let lines = tracing_subscriber::fmt::layer().with_writer(out).log_internal_errors(false);
    let lines = match settings.format {
        LogFormat::Text => lines.with_ansi(false).event_format(Lines::new()).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).with_target(false).boxed(),
    };
    tracing_subscriber::registry().with(filter).with(lines).try_init()?;
    let _ = FILTER.set(handle);
    CRASHES.store(settings.crashes, Ordering::Relaxed);
    let usual = panic::take_hook();
    panic::set_hook(Box::new(move |what| {
        // Within the log itself there is none.
        if dispatcher::get_default(Dispatch::is::<NoSubscriber>) {
            usual(what);
        } else {
            log_panic(what);
        }
    }));
    Ok(())
}

/// CONFIG SET has changed something.
pub(crate) fn follow(settings: &LogSettings) {
    CRASHES.store(settings.crashes, Ordering::Relaxed);
    if let Some(handle) = FILTER.get() {
        let _ = handle.reload(filter(settings.level)); // it fails if there is no log any more
    }
}

/// This server's own lines at a level; of the crates that it is made of, warnings at the most.
fn filter(level: LogLevel) -> EnvFilter {
    EnvFilter::new(match level {
        LogLevel::Debug => "warn,steadfast=trace,raft=trace",
        LogLevel::Verbose => "warn,steadfast=debug,raft=debug",
        LogLevel::Notice => "warn,steadfast=info,raft=info",
        LogLevel::Warning => "warn",
        LogLevel::Nothing => "off",
    })
}

fn log_panic(what: &PanicHookInfo<'_>) {
    let payload = what.payload();
    let fixed = payload.downcast_ref::<&str>().copied();
    let text = fixed.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    let text = text.unwrap_or("it has no text");
    let place = what.location().map(ToString::to_string).unwrap_or_default();
    let thread = std::thread::current();
    let thread = thread.name().unwrap_or("unnamed");
    if CRASHES.load(Ordering::Relaxed) {
        let backtrace = Backtrace::force_capture();
        tracing::error!(thread, place, %backtrace, "internal error, a fault in this server: {text}");
    } else {
        tracing::error!("internal error, a fault in this server: {text}");
    }
}

/// Where lines go.
enum Out {
    Standard,
    /// Opened anew for each line, as in Redis: whoever moves the file away (logrotate) has to tell nobody.
    File(PathBuf),
}

fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path)
}

impl<'a> MakeWriter<'a> for Out {
    type Writer = Box<dyn Write>;

    fn make_writer(&'a self) -> Self::Writer {
        match self {
            Self::File(path) => match append_to(path) {
                Ok(file) => Box::new(file),
                Err(_) => Box::new(io::stdout()), // better there than nowhere
            },
            Self::Standard => Box::new(io::stdout()),
        }
    }
}

/// `7:M 21 Dec 2026 19:57:25.123 * Ready to accept connections tcp`: process, role, local time, level. What reads Redis's logs reads these.
struct Lines {
    time: ChronoLocal,
    process: u32,
}

impl Lines {
    fn new() -> Self {
        Self { time: ChronoLocal::new(TIME.to_owned()), process: std::process::id() }
    }
}

/// Redis's sign for a level.
const fn sign(level: Level) -> char {
    match level {
        Level::ERROR | Level::WARN => '#',
        Level::INFO => '*',
        Level::DEBUG => '-',
        Level::TRACE => '.',
    }
}

impl<S, N> FormatEvent<S, N> for Lines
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
        write!(writer, " {} ", sign(*event.metadata().level()))?;
        context.format_fields(writer.by_ref(), event)?;
        writeln!(writer)
    }
}
