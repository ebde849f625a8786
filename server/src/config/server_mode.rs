//! Settings for how the server presents itself and how it is run: cluster discovery, protected commands, and background operation.

use std::path::Path;

use steadfast_core::base::error::ReplyError;
use steadfast_core::state::settings;

use super::Config;
use super::directive::{Directive, Effect};
use super::error::ValueError;
use super::server::{directive, name_of, own, put_named, put_yes_no, yes_no};
use super::syntax::Form;

const ALLOWED: &[(&str, Allowed)] =
    &[("no", Allowed::No), ("yes", Allowed::Yes), ("local", Allowed::Local)];
const ALLOWED_FORM: Form = Form::OneOf(&["no", "yes", "local"]);
/// Settings with which a client could make the server write to a file of its choice.
const PROTECTED: [&str; 2] = ["dbfilename", "dir"];

/// Which clients may use a protected feature.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Allowed {
    /// No client.
    #[default]
    No,
    /// Every client.
    Yes,
    /// Clients on the loopback interface or the Unix socket.
    Local,
}

impl Allowed {
    /// Whether a client may use the feature. `is_local` says whether it is on this machine.
    pub(crate) fn admits(self, is_local: bool) -> bool {
        self == Self::Yes || self == Self::Local && is_local
    }
}

/// How the server presents itself and how it is run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServerMode {
    /// Whether the node answers the discovery commands of Redis Cluster.
    pub cluster_enabled: bool,
    /// Which clients may run DEBUG.
    pub debug_command: Allowed,
    /// Which clients may change `dir` and `dbfilename` with CONFIG SET.
    pub protected_configs: Allowed,
    /// Whether the server runs in the background.
    pub daemonize: bool,
    /// The value of `supervised`, unless it is `no`.
    pub supervisor: Option<String>,
}

impl ServerMode {
    /// Refuses a CONFIG SET that names a protected setting, unless `enable-protected-configs` admits the client.
    pub(crate) fn check_config_set(
        &self,
        is_local: bool,
        argv: &[&[u8]],
    ) -> Result<(), ReplyError> {
        let is_named = |name: &&str| {
            argv.iter().skip(2).step_by(2).any(|word| word.eq_ignore_ascii_case(name.as_bytes()))
        };
        match PROTECTED.into_iter().find(is_named) {
            Some(name) if !self.protected_configs.admits(is_local) => {
                Err(settings::refusal(name, "can't set protected config"))
            }
            _ => Ok(()),
        }
    }

    /// The mode that INFO and HELLO report to a client, which may be connected to the Sentinel port.
    pub(crate) const fn name(&self, at_sentinel: bool) -> &'static str {
        match (at_sentinel, self.cluster_enabled) {
            (true, _) => "sentinel",
            (false, true) => "cluster",
            (false, false) => "standalone",
        }
    }
}

impl Config {
    /// Whether followers report themselves as replicas. Cluster and Sentinel clients may verify that, but some plain clients refuse to
    /// write to a replica.
    pub(crate) const fn reports_replicas(&self) -> bool {
        self.mode.cluster_enabled || self.sentinel_port != 0
    }
}

/// The rows of these settings.
pub(super) const TABLE: &[Directive] = &[
    directive(
        "cluster-enabled",
        Form::YesNo,
        "whether this node answers Redis Cluster clients, as a member of one shard that owns all slots (docs/discovery.md). Replication \
         does not need it: nodes form a cluster by the setting `cluster`",
        Effect::Start(own(
            |c| yes_no(c.mode.cluster_enabled),
            |c, text| put_yes_no(&mut c.mode.cluster_enabled, text),
        )),
    ),
    directive(
        "enable-debug-command",
        ALLOWED_FORM,
        "which clients may run DEBUG; `local` means those on the loopback interface or the Unix socket",
        Effect::Start(own(
            |c| name_of(ALLOWED, c.mode.debug_command).to_owned(),
            |c, text| put_named(&mut c.mode.debug_command, ALLOWED, text),
        )),
    ),
    directive(
        "enable-protected-configs",
        ALLOWED_FORM,
        "which clients may name `dbfilename` and `dir` in CONFIG SET. `dir` can never change while the node runs",
        Effect::Start(own(
            |c| name_of(ALLOWED, c.mode.protected_configs).to_owned(),
            |c, text| put_named(&mut c.mode.protected_configs, ALLOWED, text),
        )),
    ),
    directive(
        "daemonize",
        Form::YesNo,
        "whether the server runs in the background. The command returns when the server is ready, or fails with the server's error. \
         Set `logfile` to keep the log. The first process of a container stays in the foreground",
        Effect::Start(own(
            |c| yes_no(c.mode.daemonize),
            |c, text| put_yes_no(&mut c.mode.daemonize, text),
        )),
    ),
    directive(
        "supervised",
        Form::OneOf(&["no", "systemd", "upstart", "auto"]),
        "with any value but `no`, a server that systemd started with `Type=notify` ignores `daemonize`. It reports readiness to systemd \
         with every value",
        Effect::Start(own(
            |c| c.mode.supervisor.as_deref().unwrap_or("no").to_owned(),
            |c, text| {
                c.mode.supervisor = (text != "no").then(|| text.to_owned());
                Ok(())
            },
        )),
    ),
    directive(
        "loadmodule",
        Form::Words("path arguments"),
        "accepted for redis-cell, whose command is built in. Any other module prevents the start: it may guard or process data, and \
         modules cannot run here",
        Effect::Lines(load_module),
    ),
];

fn load_module(_: &mut Config, words: &[String]) -> Result<(), ValueError> {
    let name = words.first().and_then(|path| Path::new(path).file_stem());
    if name.is_some_and(|name| name == "libredis_cell") {
        return Ok(());
    }
    Err(ValueError::Invalid(
        "modules cannot be loaded, because their code could give different results on each node. Remove this setting if no client uses \
         the module",
    ))
}
