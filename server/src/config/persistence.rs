//! The settings that say when a node writes an RDB file, and whether it keeps anything on disk.

use std::time::Duration;

use super::Config;
use super::directive::{Directive, Effect, named};
use super::error::ValueError;
use super::server::{directive, own, yes_no};
use super::syntax::Form;
use crate::redis_format::{Names, is_reserved_name};

/// The value of `import-redis`: what a starting node does with the files of Redis in its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Import {
    /// Import them at the first start, and fail if anything would be missing.
    Yes,
    /// Import them at the first start, but skip what Steadfast does not support.
    Supported,
    /// Like `Yes`, and replace the node's data if a later start finds an unknown RDB file or a newer append-only file.
    Newer,
    /// Ignore them.
    No,
}

/// A `save` rule: write an RDB file when both this much time has passed and this many changes were made since the last one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SaveRule {
    /// The time since the last save.
    pub after: Duration,
    /// The number of changes since the last save.
    pub changes: u64,
}

/// The values of `save`, `appendonly`, `dbfilename`, `shutdown-on-sigterm` and `shutdown-on-sigint`.
#[derive(Debug, Clone)]
pub struct Persistence {
    /// `None` if `save` was never set, which is not the same as `save ""`.
    save_rules: Option<Vec<SaveRule>>,
    append_only: bool,
    rdb_name: String,
    on_sigterm: String,
    on_sigint: String,
    /// Decided at the start, and fixed from then on.
    is_off: bool,
}

impl Default for Persistence {
    fn default() -> Self {
        Self {
            save_rules: None,
            append_only: true,
            rdb_name: Names::default().rdb,
            on_sigterm: "default".to_owned(),
            on_sigint: "default".to_owned(),
            is_off: false,
        }
    }
}

impl Persistence {
    /// Whether this node keeps its data only in memory.
    pub const fn is_off(&self) -> bool {
        self.is_off
    }

    /// Whether the settings are `save ""` and `appendonly no`.
    pub(crate) fn is_asked_to_be_off(&self) -> bool {
        !self.append_only && self.save_rules.as_ref().is_some_and(Vec::is_empty)
    }

    /// The value of `appendonly`.
    pub(crate) const fn append_only(&self) -> bool {
        self.append_only
    }

    /// The `save` rules.
    pub(crate) fn save_rules(&self) -> &[SaveRule] {
        self.save_rules.as_deref().unwrap_or_default()
    }

    /// The value of `dbfilename`.
    pub(crate) fn rdb_name(&self) -> &str {
        &self.rdb_name
    }

    /// Whether SIGINT, or else SIGTERM, writes an RDB file. `None` leaves that to the `save` rules.
    pub(crate) fn saves_on_signal(&self, is_interrupt: bool) -> Option<bool> {
        let options = if is_interrupt { &self.on_sigint } else { &self.on_sigterm };
        options.split(' ').find(|option| option.ends_with("save")).map(|option| option == "save")
    }

    /// Switches persistence off if the settings ask for that and the node is not part of a cluster.
    pub(super) fn decide(&mut self, is_in_cluster: bool) {
        self.is_off = self.is_asked_to_be_off() && !is_in_cluster;
    }

    /// Removes all `save` rules. CONFIG SET replaces the rules, whereas each line of a file adds to them.
    pub(super) fn clear_save_rules(&mut self) {
        self.save_rules = Some(Vec::new());
    }
}

impl Config {
    /// The names of Redis's files in the data directory.
    pub(crate) fn file_names(&self) -> Names {
        let (folder, aof) = (self.shown("appenddirname"), self.shown("appendfilename"));
        Names { rdb: self.persistence.rdb_name.clone(), folder, aof }
    }

    fn shown(&self, name: &str) -> String {
        named(name)
            .and_then(|directive| directive.show(self))
            .expect("it is a setting of this node")
    }
}

/// The rows of these settings.
pub(super) const TABLE: &[Directive] = &[
    directive(
        "save",
        Form::Words("seconds changes ..."),
        "write the RDB file `dbfilename` when so many seconds have passed and so many changes were made, and at a shutdown. It is for \
         backups: durability comes from the log",
        Effect::Live(own(show_save_rules, add_save_rules)),
    ),
    directive(
        "appendonly",
        Form::YesNo,
        "`no` together with `save \"\"` at the start of a single node switches persistence off. In every other case all writes go to the log",
        Effect::Live(own(|c| yes_no(c.persistence.append_only), set_append_only)),
    ),
    directive(
        "dbfilename",
        Form::Word("name"),
        "the RDB file in the data directory that SAVE, BGSAVE and `save` rules write, and that a start looks for. CONFIG SET needs \
         `enable-protected-configs`",
        Effect::Live(own(|c| c.persistence.rdb_name.clone(), set_rdb_name)),
    ),
    directive(
        "shutdown-on-sigterm",
        Form::Words("options"),
        "whether SIGTERM writes an RDB file: `save`, `nosave`, or `default` to write one if there are `save` rules",
        Effect::Live(own(
            |c| c.persistence.on_sigterm.clone(),
            |c, text| put_shutdown_options(&mut c.persistence.on_sigterm, text),
        )),
    ),
    directive(
        "shutdown-on-sigint",
        Form::Words("options"),
        "whether SIGINT writes an RDB file: `save`, `nosave`, or `default` to write one if there are `save` rules",
        Effect::Live(own(
            |c| c.persistence.on_sigint.clone(),
            |c, text| put_shutdown_options(&mut c.persistence.on_sigint, text),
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
            "this node was started without persistence and can't begin a log while it runs. Run SAVE, then restart it with \
                    --appendonly yes",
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
            "the node uses such names for its own files: choose another, such as dump.rdb",
        ));
    }
    text.clone_into(&mut config.persistence.rdb_name);
    Ok(())
}

fn put_shutdown_options(field: &mut String, text: &str) -> Result<(), ValueError> {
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
