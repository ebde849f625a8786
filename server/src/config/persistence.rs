//! Settings that control when a node writes an RDB file, how much history it keeps, and whether
//! persistence is enabled.

use std::time::Duration;

use steadfast_replication::storage::{HistoryLimits, LogConfig};

use super::accessors::Accessors::{Custom, Seconds};
use super::accessors::yes_no;
use super::directive::{Directive, Effect, find};
use super::error::ValueError;
use super::server::directive;
use super::syntax::ValueSyntax;
use super::{Config, parse_memory};
use crate::redis_format::{RedisFileNames, is_reserved_name};

/// The value of `import-redis`: what a node does at startup with Redis files in its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportMode {
    /// Import them on the first start, and fail if any data would be lost.
    Yes,
    /// Import them on the first start, but skip what Steadfast does not support.
    Supported,
    /// Like `Yes`, but also replace the node's data if a restart finds an unknown RDB file or a
    /// newer append-only file.
    Newer,
    /// Ignore them.
    No,
}

/// A `save` rule. It triggers a save once both thresholds are reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SaveRule {
    /// The time since the last save.
    pub after: Duration,
    /// The number of changes since the last save.
    pub changes: u64,
}

/// By default, the log in the history may have this multiple of the data limit, up to the maximum.
const DEFAULT_HISTORY_FACTOR: u64 = 3;
const DEFAULT_HISTORY_BYTES_MAX: u64 = 1 << 30;

/// The values of `save`, `appendonly`, `dbfilename`, `shutdown-on-sigterm`,
/// `shutdown-on-sigint`, `history-retention` and `history-max-bytes`.
#[derive(Debug, Clone)]
pub struct Persistence {
    /// `None` if `save` was never set, which is not the same as `save ""`.
    save_rules: Option<Vec<SaveRule>>,
    append_only: bool,
    rdb_name: String,
    on_sigterm: String,
    on_sigint: String,
    history: HistoryLimits,
    /// Fixed at startup.
    is_off: bool,
}

impl Default for Persistence {
    fn default() -> Self {
        Self {
            save_rules: None,
            append_only: true,
            rdb_name: RedisFileNames::default().rdb,
            on_sigterm: "default".to_owned(),
            on_sigint: "default".to_owned(),
            history: HistoryLimits {
                retention: Duration::from_hours(24),
                bytes_max: DEFAULT_HISTORY_BYTES_MAX,
                is_auto: true,
            },
            is_off: false,
        }
    }
}

impl Persistence {
    /// Whether this node keeps its data only in memory.
    pub const fn is_off(&self) -> bool {
        self.is_off
    }

    /// Returns these settings with other limits for the retained history.
    #[must_use]
    pub fn with_history(self, history: HistoryLimits) -> Self {
        Self { history, ..self }
    }

    /// Whether the settings are `save ""` and `appendonly no`.
    pub(crate) fn is_off_requested(&self) -> bool {
        !self.append_only && self.save_rules.as_ref().is_some_and(Vec::is_empty)
    }

    /// The value of `appendonly`.
    pub const fn append_only(&self) -> bool {
        self.append_only
    }

    /// The `save` rules.
    pub(crate) fn save_rules(&self) -> &[SaveRule] {
        self.save_rules.as_deref().unwrap_or_default()
    }

    /// The value of `dbfilename`.
    pub fn rdb_name(&self) -> &str {
        &self.rdb_name
    }

    /// Returns whether the node writes an RDB file on SIGINT (if `is_interrupt`) or SIGTERM. `None`
    /// means that it writes one only if there are `save` rules.
    pub(crate) fn saves_on_signal(&self, is_interrupt: bool) -> Option<bool> {
        let options = if is_interrupt { &self.on_sigint } else { &self.on_sigterm };
        options.split(' ').find(|option| option.ends_with("save")).map(|option| option == "save")
    }

    /// Disables persistence if the settings request it and the node is not part of a cluster.
    pub(super) fn decide(&mut self, is_in_cluster: bool) {
        self.is_off = self.is_off_requested() && !is_in_cluster;
    }

    /// Removes all `save` rules. CONFIG SET replaces the rules, whereas each line of a file adds to
    /// them.
    pub(super) fn clear_save_rules(&mut self) {
        self.save_rules = Some(Vec::new());
    }
}

impl Config {
    /// Returns the settings of the write-ahead log.
    pub(super) fn log_config(&self) -> LogConfig {
        LogConfig {
            segment_bytes: self.segment_bytes,
            fsync: self.appendfsync,
            scrub_interval: self.scrub_pause,
            history: self.history_limits(),
            ..LogConfig::default()
        }
    }

    /// The limits of the retained history. A node without persistence keeps none.
    pub(crate) fn history_limits(&self) -> HistoryLimits {
        let (limits, data) = (self.persistence.history, self.data_limit_bytes());
        if self.persistence.is_off {
            HistoryLimits::default()
        } else if limits.is_auto && data > 0 {
            let bytes_max = data.saturating_mul(DEFAULT_HISTORY_FACTOR);
            HistoryLimits { bytes_max: bytes_max.min(DEFAULT_HISTORY_BYTES_MAX), ..limits }
        } else {
            limits
        }
    }

    /// The names of Redis's files in the data directory.
    pub fn file_names(&self) -> RedisFileNames {
        let (aof_dir, aof) =
            (self.setting_value("appenddirname"), self.setting_value("appendfilename"));
        RedisFileNames { rdb: self.persistence.rdb_name.clone(), aof_dir, aof }
    }

    fn setting_value(&self, name: &str) -> String {
        find(name).and_then(|directive| directive.show(self)).expect("the setting is node-local")
    }
}

/// The persistence settings.
pub(super) const TABLE: &[Directive] = &[
    directive(
        "history-retention",
        ValueSyntax::Number(0, i32::MAX as i64),
        "seconds for which this node keeps old snapshots and log segments, so that `steadfast \
         restore --to` can bring back earlier data. Deleted data stays on disk for at least as \
         long. 0 keeps no history",
        Effect::Runtime(Seconds(
            |c| &c.persistence.history.retention,
            |c| &mut c.persistence.history.retention,
        )),
    ),
    directive(
        "history-max-bytes",
        ValueSyntax::Text("memory | auto"),
        "disk space for this node's history. The oldest history is removed first, and the state \
         before the last flush is removed last. `auto` gives the log three times the node's data \
         limit, at most 1gb, adds a few snapshots, and always covers the last flush of three \
         databases. The node also removes history when the disk runs low on \
         space. 0 keeps no history",
        Effect::Runtime(Custom(
            |c| match c.persistence.history {
                HistoryLimits { is_auto: true, .. } => "auto".to_owned(),
                HistoryLimits { bytes_max, .. } => bytes_max.to_string(),
            },
            |c, text| {
                let history = &mut c.persistence.history;
                let is_auto = text.eq_ignore_ascii_case("auto");
                let bytes =
                    if is_auto { Some(DEFAULT_HISTORY_BYTES_MAX) } else { parse_memory(text) };
                history.bytes_max = bytes
                    .ok_or(ValueError::Invalid("argument must be a memory value or 'auto'"))?;
                history.is_auto = is_auto;
                Ok(())
            },
        )),
    ),
    directive(
        "save",
        ValueSyntax::List("seconds changes ..."),
        "when to write the RDB file automatically. A rule triggers once the given time has passed \
         and the given number of changes has been made. If any rule is set, the file is also \
         written at shutdown. The file is only for backups: durability comes from the log",
        Effect::Runtime(Custom(show_save_rules, add_save_rules)),
    ),
    directive(
        "appendonly",
        ValueSyntax::YesNo,
        "log all writes to disk. `no` disables persistence, but only on a standalone node that is \
         also started with `save \"\"`",
        Effect::Runtime(Custom(|c| yes_no(c.persistence.append_only), set_append_only)),
    ),
    directive(
        "dbfilename",
        ValueSyntax::Text("name"),
        "name of the RDB file in the data directory. SAVE, BGSAVE and `save` rules write it, and \
         the node looks for it at startup. Changing it with CONFIG SET requires \
         `enable-protected-configs`",
        Effect::Runtime(Custom(|c| c.persistence.rdb_name.clone(), set_rdb_name)),
    ),
    directive(
        "shutdown-on-sigterm",
        ValueSyntax::List("options"),
        "whether SIGTERM writes an RDB file. Use `save`, `nosave`, or `default` to write one if \
         there are `save` rules",
        Effect::Runtime(Custom(
            |c| c.persistence.on_sigterm.clone(),
            |c, text| set_shutdown_options(&mut c.persistence.on_sigterm, text),
        )),
    ),
    directive(
        "shutdown-on-sigint",
        ValueSyntax::List("options"),
        "whether SIGINT writes an RDB file. Use `save`, `nosave`, or `default` to write one if \
         there are `save` rules",
        Effect::Runtime(Custom(
            |c| c.persistence.on_sigint.clone(),
            |c, text| set_shutdown_options(&mut c.persistence.on_sigint, text),
        )),
    ),
];

fn show_save_rules(config: &Config) -> String {
    let show = |rule: &SaveRule| format!("{} {}", rule.after.as_secs(), rule.changes);
    config.persistence.save_rules().iter().map(show).collect::<Vec<_>>().join(" ")
}

/// Adds rules, or removes all of them if `text` is empty.
fn add_save_rules(config: &mut Config, text: &str) -> Result<(), ValueError> {
    const INVALID: ValueError = ValueError::Invalid("Invalid save parameters");
    let numbers: Result<Vec<u64>, _> = text.split_whitespace().map(str::parse).collect();
    let numbers = numbers.map_err(|_| INVALID)?;
    let (pairs, rest) = numbers.as_chunks::<2>();
    if !rest.is_empty() || pairs.iter().any(|[seconds, _]| *seconds == 0) {
        return Err(INVALID);
    }
    let rules = config.persistence.save_rules.get_or_insert_default();
    if pairs.is_empty() {
        rules.clear();
    }
    let rule =
        |&[seconds, changes]: &[u64; 2]| SaveRule { after: Duration::from_secs(seconds), changes };
    rules.extend(pairs.iter().map(rule));
    Ok(())
}

fn set_append_only(config: &mut Config, text: &str) -> Result<(), ValueError> {
    if text == "yes" && config.persistence.is_off {
        return Err(ValueError::Invalid(
            "this node was started without persistence and cannot enable it at runtime. Run SAVE, \
             then restart it with --appendonly yes",
        ));
    }
    config.persistence.append_only = text == "yes";
    Ok(())
}

fn set_rdb_name(config: &mut Config, text: &str) -> Result<(), ValueError> {
    if text.contains(['/', '\\', '\n']) {
        return Err(ValueError::Invalid("dbfilename can't be a path, just a filename"));
    }
    if is_reserved_name(text) {
        return Err(ValueError::Invalid(
            "this name is reserved for the node's own files: choose another, such as dump.rdb",
        ));
    }
    text.clone_into(&mut config.persistence.rdb_name);
    Ok(())
}

fn set_shutdown_options(field: &mut String, text: &str) -> Result<(), ValueError> {
    const OPTIONS: &[&str] = &["default", "save", "nosave", "now", "force"];
    let text = text.to_ascii_lowercase();
    let options: Vec<&str> = text.split_whitespace().collect();
    if options.is_empty() || !options.iter().all(|option| OPTIONS.contains(option)) {
        return Err(ValueError::NotOneOf(OPTIONS));
    }
    if options.contains(&"save") && options.contains(&"nosave") {
        return Err(ValueError::Invalid(
            "shutdown options SAVE and NOSAVE can't be used simultaneously",
        ));
    }
    *field = options.join(" ");
    Ok(())
}
