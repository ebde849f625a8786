//! The flags with which a tool names a running node and logs in.

use clap::Args;

use super::tls::TlsArgs;

/// A running node, and who speaks to it.
#[derive(Debug, Clone, Args)]
pub(crate) struct NodeArgs {
    /// Any node: those of a cluster are found from it, where they announce themselves to clients.
    #[arg(long, global = true, default_value = "127.0.0.1")]
    pub(crate) host: String,
    /// Its port for clients.
    #[arg(short, long, global = true, default_value_t = 6379)]
    pub(crate) port: u16,
    /// Password; without it that of the environment, in REDISCLI_AUTH or REDIS_PASSWORD.
    #[arg(short = 'a', long = "pass", global = true)]
    pub(crate) password: Option<String>,
    /// The user whose password it is.
    #[arg(long, global = true)]
    pub(crate) user: Option<String>,
    /// How to speak to it.
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

/// The password that a client is given, or else that of the environment.
pub(crate) fn password(given: Option<&String>) -> Option<String> {
    let of_environment = |name: &&str| std::env::var(name).ok().filter(|text| !text.is_empty());
    let found = || ["REDISCLI_AUTH", "REDIS_PASSWORD"].iter().find_map(of_environment);
    given.cloned().or_else(found)
}
