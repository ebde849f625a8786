//! Repeats the checks of startup when their inputs change, so that a mistake shows as a health problem
//! before the next restart. The checks have a thread of their own, because they read the disk.
//!
//! Only the metadata of unchanged files is read. Anything else would look like a backup in progress
//! (`os/dir_watch.rs`).

use std::error::Error;
use std::io;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustix::fs::{Access, access};
use steadfast_replication::secret::ClusterSecret;
use steadfast_replication::shell::shell_word;
use steadfast_replication::storage::read_meta;
use steadfast_server::config::input_files::{self, FileVersion};
use steadfast_server::config::{Config, TlsSettings};
use steadfast_server::os::{Credentials, FileDisk, cgroup_memory_limit};
use steadfast_server::ports::FileReport;
use steadfast_server::private_files::parent_of;
use steadfast_server::replica::rdb_save::RdbDirectory;

use super::{MARKER_FILE, conflict};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often a failed check is repeated, in case its cause was temporary.
const RETRY_INTERVAL: Duration = Duration::from_secs(90);
const LIMIT_INTERVAL: Duration = Duration::from_secs(5);

/// What the checks of startup depend on.
#[derive(Clone, PartialEq, Eq)]
struct Inputs {
    files: Vec<Option<FileVersion>>,
    tls: TlsSettings,
    rdb: Option<FileVersion>,
    is_importing: bool,
    missing_file: Option<String>,
    is_writable: bool,
}

struct Monitor {
    /// The settings at startup.
    config: Config,
    credentials: Credentials,
    /// `None` on a node without persistence.
    disk: Option<Arc<FileDisk>>,
    rdb_directory: RdbDirectory,
    set_aside: Vec<PathBuf>,
    /// The `dbfilename` of the next startup.
    rdb_name: String,
    checked_at: Instant,
    last_seen: Option<Inputs>,
    last_checked: Option<Inputs>,
    /// Why the last check failed.
    failure: Option<String>,
    /// The memory limit of the cgroups at startup.
    first_limit: Option<u64>,
    /// Their latest limit, and when it was read.
    limit: (Option<u64>, Instant),
}

/// Starts the thread, and returns the report that it updates.
pub(super) fn spawn(
    config: &Config,
    credentials: &Credentials,
    disk: Option<Arc<FileDisk>>,
    rdb_directory: &RdbDirectory,
) -> io::Result<Arc<Mutex<FileReport>>> {
    let first_limit = cgroup_memory_limit();
    let mut monitor = Monitor {
        config: config.clone(),
        credentials: credentials.clone(),
        disk,
        rdb_directory: rdb_directory.clone(),
        set_aside: conflict::set_aside_files(config.dir.as_ref()),
        rdb_name: config.persistence.rdb_name().to_owned(),
        checked_at: Instant::now(),
        last_seen: None,
        last_checked: None,
        failure: None,
        first_limit,
        limit: (first_limit, Instant::now()),
    };
    let report = Arc::new(Mutex::new(monitor.poll()));
    let shared = Arc::clone(&report);
    std::thread::Builder::new().name("steadfast-check".to_owned()).spawn(move || {
        loop {
            std::thread::sleep(POLL_INTERVAL);
            let latest = monitor.poll();
            *shared.lock().unwrap_or_else(PoisonError::into_inner) = latest;
        }
    })?;
    Ok(report)
}

impl Monitor {
    fn poll(&mut self) -> FileReport {
        let (inputs, lowered_limit) = (self.inputs(), self.lowered_limit());
        // A file that is still changing may be incomplete.
        let is_stable = self.last_seen.replace(inputs.clone()).as_ref() == Some(&inputs);
        let is_retry_due = self.failure.is_some() && self.checked_at.elapsed() > RETRY_INTERVAL;
        if is_stable && (self.last_checked.as_ref() != Some(&inputs) || is_retry_due) {
            self.failure = self.check(&inputs).err().map(|error| error.to_string());
            (self.last_checked, self.checked_at) = (Some(inputs), Instant::now());
        }
        let unsafe_restart = self.failure.iter().map(|reason| {
            (
                "restart-unsafe",
                format!("this node would not survive a restart: {}", reason.trim_end_matches('.')),
            )
        });
        let set_aside = self.set_aside.iter().find(|path| path.exists()).map(|path| {
            let message = format!(
                "a backup in the data directory was not loaded, because the node starts from its log. \
                 To replace all data with it, run `steadfast restore {} --empty-first -p {}`. Then, or to \
                 keep the current data, move or delete that file",
                shell_word(path), if self.config.port > 0 { self.config.port } else { self.config.tls.port }
            );
            ("backup-not-loaded", message)
        });
        FileReport {
            warnings: unsafe_restart.chain(set_aside).chain(lowered_limit).collect(),
            archived_ms: self.disk.as_ref().and_then(|disk| disk.archived_ms()),
        }
    }

    /// A node divides its memory only at startup, so it cannot follow `docker update` or the resize of a pod.
    fn lowered_limit(&mut self) -> Option<(&'static str, String)> {
        if self.limit.1.elapsed() > LIMIT_INTERVAL {
            self.limit = (cgroup_memory_limit(), Instant::now());
        }
        let planned = self.config.memory_bytes();
        let limit =
            self.limit.0.filter(|it| *it < planned.min(self.first_limit.unwrap_or(u64::MAX)))?;
        let message = format!(
            "the memory limit has been lowered to {limit} bytes, but this node still plans with {planned}. \
             Restart it before the kernel kills it"
        );
        Some(("memory-limit-lowered", message))
    }

    fn inputs(&self) -> Inputs {
        let dir = Path::new(&self.config.dir);
        Inputs {
            files: input_files::versions(),
            tls: self.credentials.settings(),
            rdb: self.rdb_directory.version_of_other_file(&self.rdb_name),
            is_importing: dir.join(MARKER_FILE).exists(),
            missing_file: self.disk.as_ref().and_then(|disk| disk.missing_file()),
            is_writable: access(dir, Access::WRITE_OK).is_ok(),
        }
    }

    fn check(&mut self, inputs: &Inputs) -> Result<(), Box<dyn Error>> {
        let now = &self.config;
        let next = if input_files::needs_root() { now.clone() } else { now.reload()? };
        next.persistence.rdb_name().clone_into(&mut self.rdb_name);
        // The TLS thread checks the files that are in use.
        if next.tls != inputs.tls {
            drop(self.credentials.read(&next.tls)?);
        }
        check_outputs(now, &next)?;
        let Some(disk) = self.disk.as_deref() else { return Ok(()) };
        if let Some(name) = &inputs.missing_file {
            return Err(
                format!("{}/{name} has been deleted. Run `steadfast backup` now", now.dir).into()
            );
        }
        if !inputs.is_writable {
            return Err(format!("{} is not writable. Check its owner and its disk", now.dir).into());
        }
        check_identity(now, &next)?;
        if next.cluster_secret != now.cluster_secret && !next.members.is_empty() {
            let stored = read_meta(disk)?.map_or_default(|meta| meta.secret);
            let working = if now.cluster_secret.is_empty() { &stored } else { &now.cluster_secret };
            check_secret("cluster", working, &next.cluster_secret)?;
        }
        check_secret("shard", &now.shard.secret, &next.shard.secret)?;
        let conflict = self
            .rdb_directory
            .read_known_files(|known| conflict::next_conflict(&next, disk, known));
        conflict.filter(|_| !inputs.is_importing).map_or(Ok(()), |text| Err(text.into()))
    }
}

/// Checks the addresses and the output files that are new in `next`.
fn check_outputs(now: &Config, next: &Config) -> Result<(), String> {
    for (host, _) in next.hosts().filter(|(_, is_optional)| !is_optional && next.bind != now.bind) {
        UdpSocket::bind((host, 0)).map_err(|error| format!("cannot bind to {host}: {error}"))?;
    }
    for (old, new) in [(&now.logs.file, &next.logs.file), (&now.unixsocket, &next.unixsocket)] {
        if new != old && !new.is_empty() && access(new, Access::WRITE_OK).is_err() {
            access(parent_of(new.as_ref()), Access::WRITE_OK)
                .map_err(|error| format!("cannot create {new}: {error}"))?;
        }
    }
    Ok(())
}

/// Checks that the node would find its data, and its place in the cluster, with the settings `next`.
fn check_identity(now: &Config, next: &Config) -> Result<(), String> {
    let changes = [
        ("dir", next.dir != now.dir),
        ("appendonly", next.persistence.is_off()),
        ("node-id", next.node_id != now.node_id),
        ("cluster", next.members.is_empty() && now.is_cluster_member()),
        ("tls-cluster", next.tls.cluster != now.tls.cluster && now.is_cluster_member()),
        ("shard", next.shard.name != now.shard.name && now.shard.is_on()),
    ];
    changes.iter().find(|(_, is_changed)| *is_changed).map_or(Ok(()), |(name, _)| {
        Err(format!(
            "`{name}` has changed in the config file, so the node would lose its data or its peers. \
             Undo the change, unless you intend that"
        ))
    })
}

fn check_secret(name: &str, working: &ClusterSecret, next: &ClusterSecret) -> Result<(), String> {
    if working.is_empty() || next.is_empty() || next.shares_key_with(working) {
        return Ok(());
    }
    Err(format!(
        "the other nodes would reject the new {name} secret. To rotate it, add the current secret as \
         the second line of the file"
    ))
}
