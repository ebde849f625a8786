//! The errors of settings. Where Redis has a text for a case, the text is Redis's. No error quotes a password.
#![allow(missing_docs)] // the messages document the variants

use std::error::Error;
use std::io;
use std::path::PathBuf;

use steadfast_core::base::error::ReplyError;
use thiserror::Error;

use super::MAX_REQUEST_MAX;
use super::cluster_secret::ADVICE;

/// Why the flags, files and environment do not give a configuration.
#[derive(Debug, Error)]
pub enum ConfigError {
    #[error("cannot read the settings in {path}: {source}")]
    Unreadable { path: String, source: io::Error },
    #[error("{place}: {reason}")]
    Syntax { place: String, reason: &'static str },
    #[error("{0}: files include each other without end")]
    IncludeLoop(String),
    #[error("{place}: there is no setting `{name}` (docs/configuration.md lists them)")]
    UnknownSetting { place: String, name: String },
    #[error(
        "{0}: this server cannot run as a Sentinel, and needs none: every node answers Sentinel clients (docs/discovery.md)"
    )]
    Sentinel(String),
    #[error("{place} {value}: {source}")]
    Value { place: String, value: String, source: ValueError },
    #[error(
        "cannot use the cluster secret in {origin}: {source}. Nothing was changed. It must be one line of text, or two during a \
         rotation; {ADVICE}."
    )]
    ClusterSecret { origin: String, source: Box<dyn Error + Send + Sync> },
    #[error("Aborting Redis startup because of ACL errors: {0}")]
    AclFile(#[from] AclFileError),
    #[error("Error in user declaration '{0}': Unmatched parenthesis")]
    UnclosedSelector(String),
    #[error("Error loading ACL rule '{rule}' for the user named '{user}': {reason}")]
    UserRule { user: String, rule: String, reason: &'static str },
    #[error("the users take more than 16 MiB")]
    UsersTooLarge,
    #[error(transparent)]
    Validation(#[from] ValidationError),
}

/// Why one setting does not accept a value, at a start or in CONFIG SET.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum ValueError {
    #[error("wrong number of arguments")]
    ArgumentCount,
    #[error("argument(s) must be one of the following: {}", .0.join(", "))]
    NotOneOf(&'static [&'static str]),
    #[error("argument must be between {min} and {max} inclusive")]
    OutOfRange { min: String, max: String },
    #[error("can't set immutable config")]
    Immutable,
    #[error("`{0}` is not of the form id=host:port, with an id from 1 to 4294967295")]
    Member(String),
    #[error(
        "Error in user declaration '{0}': Duplicate user found. A user can only be defined once in config files"
    )]
    DuplicateUser(String),
    /// The state machine rejects the value of a replicated setting.
    #[error("{}", String::from_utf8_lossy(.0.text()))]
    Replicated(ReplyError),
    /// The value breaks a rule of this setting or of its form. The text states the rule.
    #[error("{0}")]
    Invalid(&'static str),
}

/// Settings that contradict each other, or that lack another setting.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum ValidationError {
    #[error(
        "--max-request {0} is more than this server can take on at once: it may be {MAX_REQUEST_MAX} bytes at the most"
    )]
    MaxRequest(usize),
    #[error("--announce {0} is not of the form host:port")]
    Announce(String),
    #[error("`{0}` is no host that clients could be told of")]
    AnnouncedHost(String),
    #[error("--join needs --cluster with this node in it: where do the others reach it?")]
    JoinWithoutCluster,
    #[error("--cluster needs --node-id: which of the nodes is this one?")]
    ClusterWithoutNodeId,
    #[error("--node-id needs --cluster: a node on its own is node 1")]
    NodeIdWithoutCluster,
    #[error("--cluster names a node id twice")]
    DuplicateId,
    #[error("--cluster names an address twice")]
    DuplicateAddress,
    #[error(
        "--node-id {id} is not among the nodes {ids:?} of --cluster: each node must find its own address there"
    )]
    NotAMember { id: u64, ids: Vec<u64> },
    #[error(
        "{flags} {port} is also this node's peer port in --cluster: clients and peers need a port each"
    )]
    PeerPort { flags: &'static str, port: u16 },
    #[error(
        "--appendfsync everysec and no are for a node on its own: in a cluster an unsynced vote or acknowledged entry that a power cut \
         takes back makes two histories"
    )]
    FsyncInCluster,
    #[error(
        "Configured to not listen anywhere, exiting. Clients need --port, --tls-port or --unixsocket"
    )]
    NoListener,
    #[error(
        "--tls-port {0} is also --port or --sentinel-port: clients that speak TLS need one of their own"
    )]
    TlsPort(u16),
    #[error(
        "--sentinel-port {0} is also --port, where Sentinel clients are answered in any case: choose another, or leave it out"
    )]
    SentinelPort(u16),
    #[error("--tls-port needs --tls-cert-file and --tls-key-file")]
    TlsFiles,
    #[error(
        "--tls-port needs --tls-cert-file and --tls-key-file, and --tls-ca-cert-file or --tls-ca-cert-dir, by which clients' \
         certificates are known (--tls-auth-clients no asks for none)"
    )]
    MutualTlsFiles,
    #[error(
        "--tls-cluster yes needs --tls-cert-file and --tls-key-file, and --tls-ca-cert-file or --tls-ca-cert-dir"
    )]
    ClusterTlsFiles,
    #[error("--tls-client-cert-file and --tls-client-key-file need each other")]
    TlsClientFiles,
    #[error(
        "Configuring Redis with users defined in redis.conf and at the same setting an ACL file path is invalid. This setup is very \
         likely to lead to configuration errors and security holes, please define either an ACL file or declare users directly in \
         your redis.conf, but not both."
    )]
    UsersAndAclFile,
}

/// Why an ACL file cannot be loaded.
#[derive(Debug, Error)]
pub enum AclFileError {
    #[error("Error loading ACLs, opening file '{}': {}", .path.display(), without_code(.source))]
    Unreadable { path: PathBuf, source: io::Error },
    /// One message for each wrong line.
    #[error("{}WARNING: ACL errors detected, no change to the previously active ACL rules was performed", .0.concat())]
    Lines(Vec<String>),
}

/// Why the TLS settings cannot be put into effect.
#[derive(Debug, Error)]
pub enum TlsError {
    #[error(transparent)]
    Validation(#[from] ValidationError),
    #[error(
        "cannot use --{flag} {path}: {source}. Nothing was changed. Give a file in PEM form that this process may read"
    )]
    File { flag: &'static str, path: String, source: Box<dyn Error + Send + Sync> },
    #[error("cannot use --tls-protocols {protocols}: {source}")]
    Protocols { protocols: String, source: tokio_rustls::rustls::Error },
    #[error("cannot make keys for TLS: {0}")]
    TicketKeys(#[source] tokio_rustls::rustls::Error),
    #[error("cannot start the thread steadfast-tls: {0}")]
    Thread(#[source] io::Error),
}

/// The text of an error as C's `strerror` gives it.
fn without_code(error: &io::Error) -> String {
    let text = error.to_string();
    text.split_once(" (os error").map_or(&*text, |(text, _)| text).to_owned()
}
