//! Settings for how the server presents itself and how it is run: cluster discovery, protected
//! commands, and background operation.

use std::path::Path;

use steadfast_core::base::error::ReplyError;
use steadfast_core::state::settings;

use super::Config;
use super::accessors::Accessors::{Custom, YesNo};
use super::accessors::{name_of, set_named};
use super::directive::{Directive, Effect};
use super::error::ValueError;
use super::server::directive;
use super::syntax::ValueSyntax;

const ALLOWED: &[(&str, Allowed)] =
    &[("no", Allowed::No), ("yes", Allowed::Yes), ("local", Allowed::Local)];
const ALLOWED_SYNTAX: ValueSyntax = ValueSyntax::OneOf(&["no", "yes", "local"]);
/// Settings that would let a client make the server write to an arbitrary file.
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
    /// Returns whether a client may use the feature. `is_local` is true for a client on this
    /// machine.
    pub(crate) fn allows(self, is_local: bool) -> bool {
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
    /// Rejects a CONFIG SET of a protected setting, unless `enable-protected-configs` allows it for
    /// the client.
    pub(crate) fn check_config_set(
        &self,
        is_local: bool,
        argv: &[&[u8]],
    ) -> Result<(), ReplyError> {
        let is_named = |name: &&str| {
            argv.iter().skip(2).step_by(2).any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()))
        };
        match PROTECTED.into_iter().find(is_named) {
            Some(name) if !self.protected_configs.allows(is_local) => {
                Err(settings::invalid_value_error(name, "can't set protected config"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the mode that INFO and HELLO report. `at_sentinel` is true for a client on the
    /// Sentinel port.
    pub(crate) const fn name(&self, at_sentinel: bool) -> &'static str {
        match (at_sentinel, self.cluster_enabled) {
            (true, _) => "sentinel",
            (false, true) => "cluster",
            (false, false) => "standalone",
        }
    }
}

/// The server mode settings.
pub(super) const TABLE: &[Directive] = &[
    directive(
        "cluster-enabled",
        ValueSyntax::YesNo,
        "answer Redis Cluster clients. Without `shard`, the nodes appear as one shard that owns all \
         slots (docs/discovery.md). Replication does not depend on this setting; it is configured with \
         `cluster`",
        Effect::Startup(YesNo(|c| &c.mode.cluster_enabled, |c| &mut c.mode.cluster_enabled)),
    ),
    directive(
        "enable-debug-command",
        ALLOWED_SYNTAX,
        "which clients may run DEBUG. `local` means clients on the loopback interface or the Unix \
         socket",
        Effect::Startup(Custom(
            |c| name_of(ALLOWED, c.mode.debug_command).to_owned(),
            |c, text| set_named(&mut c.mode.debug_command, ALLOWED, text),
        )),
    ),
    directive(
        "enable-protected-configs",
        ALLOWED_SYNTAX,
        "which clients may use CONFIG SET on `dbfilename` and `dir`. `dir` can never change while \
         the node runs",
        Effect::Startup(Custom(
            |c| name_of(ALLOWED, c.mode.protected_configs).to_owned(),
            |c, text| set_named(&mut c.mode.protected_configs, ALLOWED, text),
        )),
    ),
    directive(
        "daemonize",
        ValueSyntax::YesNo,
        "run the server in the background. The command returns when the server is ready, or fails \
         with the server's error. Set `logfile` to keep the log. A server that runs as PID 1 in a \
         container stays in the foreground",
        Effect::Startup(YesNo(|c| &c.mode.daemonize, |c| &mut c.mode.daemonize)),
    ),
    directive(
        "supervised",
        ValueSyntax::OneOf(&["no", "systemd", "upstart", "auto"]),
        "whether a service manager supervises the server. With any value except `no`, a server \
         that systemd started with `Type=notify` ignores `daemonize`. Readiness is reported to \
         systemd regardless of this setting",
        Effect::Startup(Custom(
            |c| c.mode.supervisor.as_deref().unwrap_or("no").to_owned(),
            |c, text| {
                c.mode.supervisor = (text != "no").then(|| text.to_owned());
                Ok(())
            },
        )),
    ),
    directive(
        "loadmodule",
        ValueSyntax::List("path arguments"),
        "accepted only for redis-cell, whose command is built in. Any other module prevents \
         startup, because Steadfast cannot run modules and your data may depend on it",
        Effect::Repeated(load_module),
    ),
];

fn load_module(_: &mut Config, args: &[String]) -> Result<(), ValueError> {
    let name = args.first().and_then(|path| Path::new(path).file_stem());
    if name.is_some_and(|name| name == "libredis_cell") {
        return Ok(());
    }
    Err(ValueError::Invalid(
        "modules cannot be loaded, because their code could give different results on each node. Remove this setting if no client uses \
         the module",
    ))
}
