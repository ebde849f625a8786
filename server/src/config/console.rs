//! The settings of the web console, and the check that a browser could also reach a Redis port.

use std::net::IpAddr;

use super::Config;
use super::accessors::Accessors::{Custom, Parsed, YesNo};
use super::accessors::{name_of, set_named};
use super::directive::{Directive, Effect};
use super::server::directive;
use super::syntax::ValueSyntax;

/// Which browsers may use the web console (`console`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ConsoleAccess {
    /// The node serves no console.
    No,
    /// Only browsers on this machine. A firewall may leave the HTTP port open while it blocks the
    /// Redis port, so this is the default.
    #[default]
    Local,
    /// Every browser that could also connect to a Redis port.
    Yes,
}

const ACCESS: &[(&str, ConsoleAccess)] =
    &[("no", ConsoleAccess::No), ("local", ConsoleAccess::Local), ("yes", ConsoleAccess::Yes)];

/// The settings of the web console.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConsoleSettings {
    /// Which browsers may use the console.
    pub access: ConsoleAccess,
    /// The host names that browsers may use in addition to `localhost` and IP addresses, separated
    /// by spaces.
    pub hosts: String,
    /// Whether a user who needs no password may change data.
    pub writes_without_password: bool,
}

pub(super) const TABLE: &[Directive] = &[
    directive(
        "console",
        ValueSyntax::OneOf(&["no", "local", "yes"]),
        "serve the web console on `metrics-port`. With `local`, only browsers on this machine may \
         use it. With `yes`, other browsers need a password or the token that the node logs \
         (docs/console.md)",
        Effect::Startup(Custom(
            |c| name_of(ACCESS, c.console.access).to_owned(),
            |c, text| set_named(&mut c.console.access, ACCESS, text),
        )),
    ),
    directive(
        "console-hosts",
        ValueSyntax::List("name ..."),
        "host names under which browsers may open the console, in addition to `localhost` and IP \
         addresses",
        Effect::Startup(Parsed(|c| &c.console.hosts, |c| &mut c.console.hosts)),
    ),
    directive(
        "console-writes-without-password",
        ValueSyntax::YesNo,
        "let the web console change data even if its user needs no password",
        Effect::Startup(YesNo(
            |c| &c.console.writes_without_password,
            |c| &mut c.console.writes_without_password,
        )),
    ),
];

impl Config {
    /// Returns whether `bind` lets a remote client connect to this node's address `local`. Host
    /// names in `bind` never match, because resolving them would block the event loop.
    pub(crate) fn binds(&self, local: IpAddr) -> bool {
        let mut bound = self.hosts().filter_map(|(host, _)| host.parse::<IpAddr>().ok());
        bound.any(|ip| ip == local || ip.is_unspecified() && ip.is_ipv4() == local.is_ipv4())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_covers_only_its_addresses_and_their_family() {
        for (bind, local, expected) in [
            ("127.0.0.1", "10.0.0.5", false),
            ("127.0.0.1 -10.0.0.5", "10.0.0.5", true),
            ("*", "10.0.0.5", true),
            ("*", "fd00::5", false),
            ("* -::*", "fd00::5", true),
            ("cache.internal", "10.0.0.5", false),
        ] {
            let config = Config { bind: bind.to_owned(), ..Config::default() };
            assert_eq!(config.binds(local.parse().unwrap()), expected, "{bind} {local}");
        }
    }
}
