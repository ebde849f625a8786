//! Running as a service: `daemonize`, and the readiness notification for systemd.
//!
//! The daemon is a second instance of this program. Its standard input is one end of a socket pair.
//! The parent sends the settings that it has read from its own standard input, and the daemon
//! responds with `READY` or with its startup error.

use std::env;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use rustix::io::Errno;
use rustix::process::{WaitOptions, setsid, wait};
use tokio::signal::unix::{SignalKind, signal};

use super::DaemonError;
use super::title::set_process_title;
use super::watchdog::stop_cause;
use crate::config::Config;

/// Set in the environment of the background process.
const IS_DAEMON: &str = "STEADFAST_DAEMON";
/// The environment variable with the address of systemd's notification socket (`man sd_notify`).
const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";
const READY: &str = "READY=1\n";
/// The daemon's `pidfile` if none is set, as in Redis.
const DEFAULT_PID_FILE: &str = "/var/run/redis.pid";

/// Implements `daemonize`. Returns `true` if a background process now runs the server. `arguments`
/// and `stdin` are the inputs from which `config` was loaded.
///
/// # Errors
/// The background process failed to start.
pub fn daemonize(
    config: &mut Config,
    arguments: &[String],
    stdin: &str,
) -> Result<bool, DaemonError> {
    let is_supervised = config.mode.supervisor.is_some() && env::var_os(NOTIFY_SOCKET).is_some();
    // A container stops when PID 1 exits, so PID 1 must stay in the foreground.
    if !config.mode.daemonize || is_supervised || std::process::id() == 1 {
        return Ok(false);
    }
    if env::var_os(IS_DAEMON).is_some() {
        match setsid() {
            // After `restart_process`, the daemon already leads its session.
            Ok(_) | Err(Errno::PERM) => {}
            Err(error) => return Err(io::Error::from(error).into()),
        }
        if config.pidfile.is_empty() {
            DEFAULT_PID_FILE.clone_into(&mut config.pidfile);
        }
        return Ok(false);
    }
    // This process lives until startup completes, and its arguments may contain passwords. If the
    // title cannot be changed, the daemon hits the same error and logs it.
    let _ = set_process_title("(waiting for the daemon)");
    match spawn_daemon(arguments, stdin)? {
        response if response == READY => Ok(true),
        reply if reply.is_empty() => Err(DaemonError::Exited),
        message => Err(DaemonError::Reported(message)),
    }
}

fn server_command(arguments: &[String]) -> io::Result<Command> {
    let mut command = Command::new(env::current_exe()?);
    // Under the name `redis-server`, the argument `server` would be treated as a config file.
    command.arg0("steadfast").arg("server").args(arguments);
    Ok(command)
}

/// Replaces this process with a new server that has these arguments. Returns only if that fails, or if
/// a signal has asked the process to stop.
pub fn restart_process(arguments: &[String]) -> io::Error {
    if stop_cause().is_some() {
        return io::ErrorKind::Interrupted.into();
    }
    server_command(arguments).map_or_else(|error| error, |mut command| command.exec())
}

fn spawn_daemon(arguments: &[String], stdin: &str) -> io::Result<String> {
    let (mut parent_end, daemon_end) = UnixStream::pair()?;
    server_command(arguments)?
        .env(IS_DAEMON, "1")
        .stdin(OwnedFd::from(daemon_end))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    parent_end.write_all(stdin.as_bytes())?;
    // On macOS, this fails if the daemon has already sent its error and exited.
    let _ = parent_end.shutdown(Shutdown::Write);
    let mut response = String::new();
    parent_end.read_to_string(&mut response)?;
    Ok(response)
}

/// Sends the startup result to the waiting parent, if this process is a daemon. Only the first call
/// has an effect.
pub fn notify_parent(text: &str) {
    if env::var_os(IS_DAEMON).is_some()
        && let Ok(descriptor) = io::stdin().as_fd().try_clone_to_owned()
    {
        let mut parent = UnixStream::from(descriptor);
        // This fails only if the parent has exited.
        let _ = parent.write_all(text.as_bytes()).and_then(|()| parent.shutdown(Shutdown::Write));
    }
}

/// Notifies the daemon's parent and systemd that startup has succeeded.
pub(super) fn report_ready() {
    notify_parent(READY);
    let Some(address) = env::var_os(NOTIFY_SOCKET) else { return };
    // Sending blocks while the socket's queue is full.
    let spawned = std::thread::Builder::new().spawn(move || {
        if let Err(error) = notify(address.as_bytes()) {
            tracing::warn!("cannot report readiness to systemd at {}: {error}", address.display());
        }
    });
    if let Err(error) = spawned {
        tracing::warn!("cannot start a thread to report readiness to systemd: {error}");
    }
}

fn notify(address: &[u8]) -> io::Result<usize> {
    let socket = UnixDatagram::unbound()?;
    #[cfg(target_os = "linux")]
    if let Some(name) = address.strip_prefix(b"@") {
        use std::os::{linux::net::SocketAddrExt, unix::net::SocketAddr};
        return socket.send_to_addr(READY.as_bytes(), &SocketAddr::from_abstract_name(name)?);
    }
    socket.send_to(READY.as_bytes(), std::ffi::OsStr::from_bytes(address))
}

/// Reaps orphaned processes, such as those left by `docker exec`. PID 1 in a container is
/// responsible for this. The server has no children of its own.
pub async fn reap_orphans() {
    let Ok(mut sigchld) = signal(SignalKind::child()) else { return };
    while sigchld.recv().await.is_some() {
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
    }
}
