//! The conditions under which a node refuses to start, before it changes its data directory.

use std::net::ToSocketAddrs;

use steadfast_replication::ports::Disk;
use steadfast_replication::storage::read_meta;
use steadfast_server::config::Config;

use super::error::StartError;

/// Two servers would acknowledge different writes, and each would overwrite files of the other.
#[cfg(target_os = "linux")]
pub(super) fn check_no_redis(config: &Config) -> Result<(), StartError> {
    use steadfast_server::os::is_used_by_redis;
    use steadfast_server::redis_format::RedisFiles;

    let dir = std::path::Path::new(&config.dir);
    let files = RedisFiles::find_in(dir, &config.file_names()).ok().flatten();
    let append_only = files.filter(|it| it.has_commands).map_or_default(|it| it.paths);
    if is_used_by_redis(dir, &append_only) {
        return Err(StartError::RedisIsRunning(config.dir.clone()));
    }
    Ok(())
}

/// Until nodes have a secret, anyone who reaches a peer port can take part in forming their cluster.
pub(super) fn check_peer_port(config: &Config, disk: &dyn Disk) -> Result<(), StartError> {
    if config.members.is_empty() || !config.cluster_secret.is_empty() || config.tls.cluster {
        return Ok(());
    }
    // An unreadable directory is reported when it is opened.
    // A recovered node has a cluster, and generates its secret without sending it.
    let is_new = read_meta(disk)
        .is_ok_and(|meta| meta.is_none_or(|it| it.secret.is_empty() && it.formation.is_empty()));
    let host = config.peer_bind_host();
    let is_loopback =
        || (&*host, 0).to_socket_addrs().is_ok_and(|mut all| all.all(|it| it.ip().is_loopback()));
    if is_new && !is_loopback() { Err(StartError::OpenPeerPort(host)) } else { Ok(()) }
}
