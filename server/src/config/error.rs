//! Configuration errors. Messages match Redis's where Redis has one, and never include a password.
//! They do not quote a line of a file, because a key or a secret may have been given in its place.
#![allow(missing_docs)] // the messages document the variants

use std::error::Error;
use std::io;
use std::path::PathBuf;

use steadfast_core::base::error::ReplyError;
use thiserror::Error;

use super::MAX_REQUEST_MAX;
use super::cluster_secret::ADVICE;

/// An error in the flags, config files or environment.
#[derive(Debug, Error)]
pub enum ConfigError {
    #[error("cannot read the config file {path}: {source}")]
    Unreadable { path: String, source: io::Error },
    #[error("{location}: {reason}")]
    Syntax { location: String, reason: &'static str },
    #[error("{0}: includes are nested too deeply; check for an include loop")]
    IncludeLoop(String),
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Several(Vec<Self>),
    #[error("{0}: unknown setting. `steadfast server --help` lists the settings")]
    UnknownSetting(String),
    #[error("{location}: unknown setting. Did you mean `{suggestion}`?")]
    MisspelledSetting { location: String, suggestion: &'static str },
    #[error("{location}: separate `{name}` from its value with a space")]
    MissingSpace { location: String, name: &'static str },
    #[error(
        "{0}: this server cannot run as a Sentinel. No Sentinel is needed, because every node \
         answers Sentinel clients (docs/discovery.md)"
    )]
    Sentinel(String),
    #[error("{location}: invalid `{name}`: {source}")]
    FileValue { location: String, name: &'static str, source: ValueError },
    #[error("{location} {value}: {source}")]
    Value { location: String, value: String, source: ValueError },
    #[error(
        "cannot use the cluster secret in {origin}: {source}. Nothing was changed. It must be one line of text, or two during a \
         rotation. For a new cluster, {ADVICE}. To join a cluster, run `steadfast cluster \
         secret DIR` on a member."
    )]
    ClusterSecret { origin: String, source: Box<dyn Error + Send + Sync> },
    #[error(
        "cannot use the shard secret in {origin}: {source}. Nothing was changed. It must be one line of text, or two during a \
         rotation, and the same on all shards. For a new deployment, {ADVICE}."
    )]
    ShardSecret { origin: String, source: Box<dyn Error + Send + Sync> },
    #[error(
        "cannot use the file in {variable}: {source}. Mount the file, or remove the variable and \
         set REDIS_PASSWORD"
    )]
    PasswordFile { variable: &'static str, source: io::Error },
    #[error("{0} and {1} give different passwords. Remove one of the variables")]
    TwoPasswords(&'static str, &'static str),
    #[error(
        "the user `{0}` has an empty password, perhaps from a variable that is not set. Set a password, or use `nopass`"
    )]
    EmptyPassword(String),
    #[error("Aborting Redis startup because of ACL errors: {0}")]
    AclFile(#[from] AclFileError),
    #[error("Error in user declaration '{0}': Unmatched parenthesis")]
    UnclosedSelector(String),
    #[error("Error loading ACL rule '{rule}' for the user named '{user}': {reason}")]
    UserRule { user: String, rule: String, reason: &'static str },
    #[error("the ACL users exceed the size limit of 16 MiB")]
    UsersTooLarge,
    #[error(transparent)]
    Validation(#[from] ValidationError),
}

/// An invalid value for a setting, at startup or in CONFIG SET.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum ValueError {
    #[error("wrong number of arguments")]
    ArgumentCount,
    #[error("argument(s) must be one of the following: {}", .0.join(", "))]
    NotOneOf(&'static [&'static str]),
    #[error("argument must be between {min} and {max} inclusive")]
    OutOfRange { min: String, max: String },
    #[error(
        "The operating system is not able to handle the specified number of clients, try with {0}"
    )]
    OpenFiles(usize),
    #[error("can't set immutable config")]
    Immutable,
    #[error("`{0}` is not of the form id=host:port, with an id from 1 to 4294967295")]
    Member(String),
    #[error(
        "cannot derive a node id from the host name `{0}`, which does not end in a hyphen and a \
         number below 4294967295, as `redis-0` does. Rename the host, or give the id as a number"
    )]
    HostName(String),
    #[error(
        "Error in user declaration '{0}': Duplicate user found. A user can only be defined once in config files"
    )]
    DuplicateUser(String),
    /// The state machine rejected the value of a replicated setting.
    #[error("{}", String::from_utf8_lossy(.0.text()))]
    Replicated(ReplyError),
    /// The value violates a rule of the setting or of its syntax. The text states the rule.
    #[error("{0}")]
    Invalid(&'static str),
}

/// Settings that conflict, or that require another setting.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum ValidationError {
    #[error("--max-request {0} is too large: the maximum is {MAX_REQUEST_MAX} bytes")]
    MaxRequest(usize),
    #[error("--announce {0} is not of the form host:port")]
    Announce(String),
    #[error("`{0}` is not a valid host to announce to clients")]
    AnnouncedHost(String),
    #[error("--join needs --cluster with this node's peer address")]
    JoinWithoutCluster,
    #[error("--cluster needs --node-id to identify this node")]
    ClusterWithoutNodeId,
    #[error("--node-id needs --cluster: a standalone node always has id 1")]
    NodeIdWithoutCluster,
    #[error(
        "maxmemory must be 0 or at least 100k on a cluster member, but is {0} bytes. Check the unit"
    )]
    MaxmemoryTooSmall(u64),
    #[error("--cluster lists the same node id twice")]
    DuplicateId,
    #[error("--cluster lists the same address twice")]
    DuplicateAddress,
    #[error(
        "--node-id {id} is not among the nodes {ids:?} of --cluster: add this node's address to \
         --cluster"
    )]
    NotAMember { id: u64, ids: Vec<u64> },
    #[error(
        "{flags} {port} is also this node's peer port in --cluster: clients and peers need \
         separate ports"
    )]
    PeerPort { flags: &'static str, port: u16 },
    #[error(
        "--appendfsync everysec and no are only allowed on a standalone node: in a cluster, \
         losing an unsynced vote or acknowledged entry in a power failure could make replicas \
         diverge"
    )]
    FsyncInCluster,
    #[error("--shard needs {0}")]
    Shard(&'static str),
    #[error(
        "Configured to not listen anywhere, exiting. Clients need --port, --tls-port or --unixsocket"
    )]
    NoListener,
    #[error("--tls-port {0} is also --port or --sentinel-port: TLS clients need a separate port")]
    TlsPort(u16),
    #[error(
        "--sentinel-port {0} is also --port, which already answers Sentinel clients: choose \
         another port or omit the setting"
    )]
    SentinelPort(u16),
    #[error("--tls-port needs --tls-cert-file and --tls-key-file")]
    TlsFiles,
    #[error(
        "--tls-port needs --tls-cert-file and --tls-key-file, and --tls-ca-cert-file or \
         --tls-ca-cert-dir to verify client certificates (--tls-auth-clients no disables \
         verification)"
    )]
    MutualTlsFiles,
    #[error(
        "--tls-cluster yes needs --tls-cert-file and --tls-key-file, and --tls-ca-cert-file or --tls-ca-cert-dir"
    )]
    ClusterTlsFiles,
    #[error("--tls-client-cert-file and --tls-client-key-file must be set together")]
    TlsClientFiles,
    #[error(
        "Configuring Redis with users defined in redis.conf and at the same setting an ACL file path is invalid. This setup is very \
         likely to lead to configuration errors and security holes, please define either an ACL file or declare users directly in \
         your redis.conf, but not both."
    )]
    UsersAndAclFile,
}

/// An error while loading an ACL file.
#[derive(Debug, Error)]
pub enum AclFileError {
    #[error("Error loading ACLs, opening file '{}': {}", .path.display(), strerror(.source))]
    Unreadable { path: PathBuf, source: io::Error },
    /// One message for each invalid line.
    #[error("{}WARNING: ACL errors detected, no change to the previously active ACL rules was performed", .0.concat())]
    Lines(Vec<String>),
}

/// An error while applying the TLS settings.
#[derive(Debug, Error)]
pub enum TlsError {
    #[error(transparent)]
    Validation(#[from] ValidationError),
    #[error(
        "cannot use --{flag} {path}: {source}. Nothing was changed. Provide a PEM file that this \
         process can read"
    )]
    File { flag: &'static str, path: String, source: Box<dyn Error + Send + Sync> },
    #[error(
        "{problem}: {source}. Nothing was changed. Correct the files before this node restarts. To \
         change the CA, follow docs/security.md#tls"
    )]
    Rejected { problem: &'static str, source: Box<dyn Error + Send + Sync> },
    #[error("cannot use --tls-protocols {protocols}: {source}")]
    Protocols { protocols: String, source: tokio_rustls::rustls::Error },
    #[error("cannot generate TLS session ticket keys: {0}")]
    TicketKeys(#[source] tokio_rustls::rustls::Error),
    #[error("cannot start the thread steadfast-tls: {0}")]
    Thread(#[source] io::Error),
}

/// Formats an error like C's `strerror`, without the OS error code.
fn strerror(error: &io::Error) -> String {
    let text = error.to_string();
    text.split_once(" (os error").map_or(&*text, |(text, _)| text).to_owned()
}
