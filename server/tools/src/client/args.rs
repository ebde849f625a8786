//! The connection and authentication flags that the tools share.

use clap::{ArgAction, Args};
use steadfast_server::config::{environment_password, parse_address};

use super::tls::TlsArgs;
use super::uri::{DEFAULT_HOST, DEFAULT_PORT, ServerUri, UriError};

/// The address of a running node, and the credentials to use.
#[derive(Debug, Clone, Default, Args)]
#[command(disable_help_flag = true)] // as in redis-cli, `-h` is the host
pub(crate) struct NodeArgs {
    /// The node as a URI: `redis://user:password@host:port`, or `rediss://` for TLS.
    #[arg(short, long, global = true, conflicts_with_all = ["host", "port"])]
    uri: Option<String>,
    /// The host of any node in the cluster. The other members are discovered through this node and
    /// contacted at their announced client addresses.
    #[arg(short, long, global = true, default_value = DEFAULT_HOST)]
    pub(crate) host: String,
    /// The node's client port.
    #[arg(short, long, global = true, default_value_t = DEFAULT_PORT)]
    pub(crate) port: u16,
    /// The password. Defaults to the environment variable REDISCLI_AUTH or REDIS_PASSWORD.
    #[arg(short = 'a', long = "pass", global = true)]
    pub(crate) password: Option<String>,
    /// The ACL user to authenticate as.
    #[arg(long, global = true)]
    pub(crate) user: Option<String>,
    /// TLS options.
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    /// Print help.
    #[arg(long, global = true, action = ArgAction::Help)]
    help: Option<bool>,
}

impl NodeArgs {
    /// Copies the parts of `--uri` into the other fields. `--user` and `--pass` take precedence.
    ///
    /// # Errors
    /// Fails if the URI is invalid, or if a host or port is also given.
    pub(crate) fn resolve_uri(&mut self) -> Result<(), UriError> {
        if self.host.contains(['/', '@']) {
            return Err(UriError::InHost);
        }
        let Some(text) = self.uri.take() else { return Ok(()) };
        // clap misses the conflict if the options are on different sides of a subcommand.
        if self.host != DEFAULT_HOST || self.port != DEFAULT_PORT {
            return Err(UriError::Conflict);
        }
        let uri = ServerUri::parse(&text)?;
        (self.host, self.port) = (uri.host, uri.port);
        self.user = self.user.take().or(uri.user);
        self.password = self.password.take().or(uri.password);
        self.tls.tls |= uri.is_tls;
        Ok(())
    }

    /// Returns the same options for the node at another address.
    pub(crate) fn with_address(&self, host: String, port: u16) -> Self {
        Self { host, port, ..self.clone() }
    }

    /// Like [`Self::with_address`], but takes `host:port`. Returns `None` for any other text.
    pub(crate) fn at(&self, address: &str) -> Option<Self> {
        parse_address(address).map(|(host, port)| self.with_address(host, port))
    }
}

/// Returns the explicit password, falling back to `REDISCLI_AUTH` and then to the password that a node
/// would take from the environment.
pub(crate) fn password(explicit: Option<&String>) -> Option<String> {
    let variable = |name: &str| std::env::var(name).ok().filter(|text| !text.is_empty());
    // If the variables are unusable, the server reports that a password is missing.
    let of_node = || environment_password(&variable).ok().filter(|it| !it.is_empty());
    let given = explicit.cloned().or_else(|| variable("REDISCLI_AUTH"));
    given.or_else(|| Some(of_node()?.reveal().to_owned()))
}
