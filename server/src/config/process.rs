//! Settings of the process itself: what it logs and where to, and where it is watched.

use super::directive::{Directive, Effect, Own};
use super::server::{PORT, directive, name_of, put, put_named, put_yes_no, yes_no};
use super::syntax::Form;

/// What is logged: Redis's levels, each with all that stand below it here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogLevel {
    /// Also what helps to find a fault in the server itself.
    Debug,
    /// Also what happens often, such as links between nodes that come and go.
    Verbose,
    /// What an operator may want to know of.
    Notice,
    /// What somebody should look at.
    Warning,
    /// Nothing at all.
    Nothing,
}

/// How a line of the log looks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// As Redis writes it.
    Text,
    /// An object of JSON.
    Json,
}

/// What is logged, and where to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSettings {
    /// What.
    pub level: LogLevel,
    /// The file; empty for standard output.
    pub file: String,
    /// How.
    pub format: LogFormat,
    /// Whether a panic is logged with where it came from.
    pub crashes: bool,
}

impl Default for LogSettings {
    fn default() -> Self {
        Self {
            level: LogLevel::Notice,
            file: String::new(),
            format: LogFormat::Text,
            crashes: true,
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

/// See the file's head.
pub(super) const TABLE: &[Directive] = &[
    directive(
        "loglevel",
        Form::OneOf(&["debug", "verbose", "notice", "warning", "nothing"]),
        "what is logged. Where the environment has RUST_LOG, that counts until this is changed by CONFIG SET",
        Effect::Live(Own {
            show: |c| name_of(LEVELS, c.logs.level).to_owned(),
            set: |c, text| put_named(&mut c.logs.level, LEVELS, text),
        }),
    ),
    directive(
        "logfile",
        Form::Word("file"),
        "file for the log; without one it goes to standard output. The file may be moved away at any time: the next line begins a new one",
        Effect::Start(Own {
            show: |c| c.logs.file.clone(),
            set: |c, text| put(&mut c.logs.file, text),
        }),
    ),
    directive(
        "log-format",
        Form::OneOf(&["text", "json"]),
        "how a line of the log looks: as Redis writes it, or an object with `timestamp`, `level` and `message`",
        Effect::Start(Own {
            show: |c| name_of(FORMATS, c.logs.format).to_owned(),
            set: |c, text| put_named(&mut c.logs.format, FORMATS, text),
        }),
    ),
    directive(
        "crash-log-enabled",
        Form::YesNo,
        "whether the log says of a fault in the server where in it that was, and not only what",
        Effect::Live(Own {
            show: |c| yes_no(c.logs.crashes),
            set: |c, text| put_yes_no(&mut c.logs.crashes, text),
        }),
    ),
    directive(
        "pidfile",
        Form::Word("file"),
        "a file that holds the process's id while the node runs",
        Effect::Start(Own {
            show: |c| c.pidfile.clone(),
            set: |c, text| put(&mut c.pidfile, text),
        }),
    ),
    directive(
        "metrics-port",
        PORT,
        "port for `/metrics`, `/healthz` and `/readyz` by HTTP (docs/monitoring.md); 0 for none. It asks for no password, and tells no secrets",
        Effect::Start(Own {
            show: |c| c.metrics_port.to_string(),
            set: |c, text| put(&mut c.metrics_port, text),
        }),
    ),
    directive(
        "metrics-bind",
        Form::Words("address ..."),
        "addresses for `metrics-port`, as in `bind`",
        Effect::Start(Own {
            show: |c| c.metrics_bind.clone(),
            set: |c, text| put(&mut c.metrics_bind, text),
        }),
    ),
];
