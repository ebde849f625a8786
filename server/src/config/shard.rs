//! The settings of a node that is part of a shard.

use steadfast_core::shard::{SHARDS_MAX, USERS_BYTES_MAX, is_valid_name};
use steadfast_replication::secret::ClusterSecret;

use super::Config;
use super::accessors::Accessors::Parsed;
use super::cluster_secret::{self, SecretSource};
use super::directive::{Directive, Effect};
use super::error::{ConfigError, ValidationError};
use super::listeners::FILE;
use super::server::{PORT, directive};
use super::syntax::ValueSyntax;

/// The default distance between the client port and `cluster-port`, as in Redis.
const PORT_OFFSET: u16 = 10_000;

const SECRET: SecretSource = SecretSource {
    name: "shard secret",
    flag: "--shard-secret-file",
    variables: ["STEADFAST_SHARD_SECRET", "STEADFAST_SHARD_SECRET_OLD"],
};

/// The settings of a node that is part of a shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardSettings {
    /// The name of the node's shard; empty if the deployment has no shards.
    pub name: String,
    /// The port for the nodes of the other shards.
    pub port: u16,
    /// The file with the shard secret; empty for none.
    pub secret_file: String,
    /// The secret from that file or the environment, which the nodes of all shards share.
    pub secret: ClusterSecret,
}

impl ShardSettings {
    /// The most links in each direction that a node expects: those to shards of five nodes.
    pub(crate) const LINKS_MAX: usize = 5 * SHARDS_MAX;

    /// Returns whether the node is part of a shard.
    pub const fn is_on(&self) -> bool {
        !self.name.is_empty()
    }
}

/// The shard settings.
pub(super) const TABLE: &[Directive] = &[
    directive(
        "shard",
        ValueSyntax::Text("name"),
        "name of the shard that this node's group forms in a sharded deployment \
         (docs/sharding.md). It needs `cluster` and a shard secret, and implies `cluster-enabled`",
        Effect::Startup(Parsed(|c| &c.shard.name, |c| &mut c.shard.name)),
    ),
    directive(
        "cluster-port",
        PORT,
        "port for the nodes of the other shards, on the same address as the port for peers. 0 \
         means the client port plus 10000. It is not used without `shard`",
        Effect::Startup(Parsed(|c| &c.shard.port, |c| &mut c.shard.port)),
    ),
    directive(
        "shard-secret-file",
        FILE,
        "file with the secret that the nodes of all shards use to authenticate each other. During \
         a rotation, put both secrets on separate lines. Without this file, the secret comes from \
         STEADFAST_SHARD_SECRET",
        Effect::Startup(Parsed(|c| &c.shard.secret_file, |c| &mut c.shard.secret_file)),
    ),
];

/// Reads the secret and derives the other settings of a shard. Adds any warning to `notes`.
pub(super) fn complete(
    config: &mut Config,
    environment: &dyn Fn(&str) -> Option<String>,
    notes: &mut Vec<String>,
) -> Result<(), ConfigError> {
    let shard = &mut config.shard;
    if !shard.is_on() {
        return Ok(());
    }
    config.mode.cluster_enabled = true;
    if shard.port == 0 {
        let client_port = if config.port > 0 { config.port } else { config.tls.port };
        shard.port = client_port.checked_add(PORT_OFFSET).unwrap_or(0);
    }
    shard.secret = cluster_secret::read(&SECRET, &shard.secret_file, environment, notes)?;
    Ok(())
}

/// Checks the settings of a shard against the others.
pub(super) fn validate(config: &Config) -> Result<(), ValidationError> {
    let Config { shard, members, .. } = config;
    let peer_port = members.iter().find(|it| it.id == config.node_id).map_or(0, |it| it.port);
    let other_ports = [0, config.port, config.tls.port, config.metrics_port, peer_port];
    let need = match () {
        () if !shard.is_on() => return Ok(()),
        () if !is_valid_name(&shard.name) => {
            "a name of 1 to 32 lower-case letters, digits and hyphens"
        }
        () if members.is_empty() => {
            "--cluster and --node-id, even for one node: --cluster 1=HOST:PORT --node-id 1"
        }
        () if shard.secret.is_empty() => {
            "a secret that all shards share, in STEADFAST_SHARD_SECRET or --shard-secret-file. \
             Generate one with `openssl rand -hex 32`"
        }
        () if config.announced().is_empty() => "--port or --tls-port",
        () if other_ports.contains(&shard.port) => {
            "a --cluster-port that no other listener uses. The default is the client port plus 10000"
        }
        () if config.sentinel_port > 0 => "cluster clients: remove --sentinel-port",
        () if config.users.encoded_bytes() > USERS_BYTES_MAX => "ACL users of at most 1 MiB",
        () => return Ok(()),
    };
    Err(ValidationError::Shard(need))
}
