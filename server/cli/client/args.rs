//! The connection and authentication flags that the tools share.

use clap::Args;

use super::tls::TlsArgs;

/// The address of a running node, and the credentials to use.
#[derive(Debug, Clone, Args)]
pub(crate) struct NodeArgs {
    /// The host of any node in the cluster. The other members are discovered through this node and
    /// contacted at their announced client addresses.
    #[arg(long, global = true, default_value = "127.0.0.1")]
    pub(crate) host: String,
    /// The node's client port.
    #[arg(short, long, global = true, default_value_t = 6379)]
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
}

/// Returns the explicit password, falling back to `REDISCLI_AUTH` and then `REDIS_PASSWORD`.
pub(crate) fn password(explicit: Option<&String>) -> Option<String> {
    let from_env = |name: &&str| std::env::var(name).ok().filter(|text| !text.is_empty());
    let env_password = || ["REDISCLI_AUTH", "REDIS_PASSWORD"].iter().find_map(from_env);
    explicit.cloned().or_else(env_password)
}
