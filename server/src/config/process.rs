//! Process settings: logging, the PID file and the metrics endpoint.

use super::accessors::Accessors::{Custom, Parsed, YesNo};
use super::accessors::{name_of, set_named};
use super::directive::{Directive, Effect};
use super::server::{PORT, directive};
use super::syntax::ValueSyntax;

/// Redis's log levels. Each level includes those listed after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogLevel {
    /// Details for debugging the server itself.
    Debug,
    /// Frequent events, such as peers connecting and disconnecting.
    Verbose,
    /// Events of interest to an operator.
    Notice,
    /// Problems that need attention.
    Warning,
    /// Disables logging.
    Nothing,
}

/// The format of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Redis's text format.
    Text,
    /// One JSON object per line.
    Json,
}

/// Logging settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSettings {
    /// The minimum level to log.
    pub level: LogLevel,
    /// The log file; empty for standard output.
    pub file: String,
    /// The line format.
    pub format: LogFormat,
    /// Whether the log includes the source location of a panic.
    pub crash_log_enabled: bool,
}

impl Default for LogSettings {
    fn default() -> Self {
        Self {
            level: LogLevel::Notice,
            file: String::new(),
            format: LogFormat::Text,
            crash_log_enabled: true,
        }
    }
}

const LEVELS: &[(&str, LogLevel)] = &[
    ("debug", LogLevel::Debug),
    ("verbose", LogLevel::Verbose),
    ("notice", LogLevel::Notice),
    ("warning", LogLevel::Warning),
    ("nothing", LogLevel::Nothing),
];
const FORMATS: &[(&str, LogFormat)] = &[("text", LogFormat::Text), ("json", LogFormat::Json)];

/// The process settings.
pub(super) const TABLE: &[Directive] = &[
    directive(
        "loglevel",
        ValueSyntax::OneOf(&["debug", "verbose", "notice", "warning", "nothing"]),
        "minimum level of logged messages. If RUST_LOG is set, it takes precedence until CONFIG \
         SET changes this setting",
        Effect::Runtime(Custom(
            |c| name_of(LEVELS, c.logs.level).to_owned(),
            |c, text| set_named(&mut c.logs.level, LEVELS, text),
        )),
    ),
    directive(
        "logfile",
        ValueSyntax::Text("file"),
        "path of the log file. The default is standard output. The file can be rotated at any \
         time: after it is moved, a new file is created for the next log line",
        Effect::Startup(Parsed(|c| &c.logs.file, |c| &mut c.logs.file)),
    ),
    directive(
        "log-format",
        ValueSyntax::OneOf(&["text", "json"]),
        "format of log lines. `text` matches Redis, and `json` writes objects with `timestamp`, \
         `level` and `message`",
        Effect::Startup(Custom(
            |c| name_of(FORMATS, c.logs.format).to_owned(),
            |c, text| set_named(&mut c.logs.format, FORMATS, text),
        )),
    ),
    directive(
        "crash-log-enabled",
        ValueSyntax::YesNo,
        "log the source location of a crash in addition to its message",
        Effect::Runtime(YesNo(|c| &c.logs.crash_log_enabled, |c| &mut c.logs.crash_log_enabled)),
    ),
    directive(
        "pidfile",
        ValueSyntax::Text("file"),
        "file that holds the process ID while the node runs",
        Effect::Startup(Parsed(|c| &c.pidfile, |c| &mut c.pidfile)),
    ),
    directive(
        "metrics-port",
        PORT,
        "HTTP port for `/metrics`, `/healthz`, `/readyz` and the web console. Use 0 to disable it. \
         The three paths require no password and expose no secrets (docs/monitoring.md)",
        Effect::Startup(Parsed(|c| &c.metrics_port, |c| &mut c.metrics_port)),
    ),
    directive(
        "metrics-bind",
        ValueSyntax::List("address ..."),
        "addresses to listen on for `metrics-port`, in the same syntax as `bind`",
        Effect::Startup(Parsed(|c| &c.metrics_bind, |c| &mut c.metrics_bind)),
    ),
];
