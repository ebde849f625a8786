//! Sets up the process for `steadfast server`: loads the settings, starts logging, applies the
//! resource limits, and calls `run` with the real disk, network and clock.
//!
//! `first_start` imports the Redis files in a new node's directory, and `conflict` handles Redis
//! files that are found on a later startup. `monitor` repeats the checks while the node runs.

mod checks;
mod conflict;
mod console_token;
mod error;
mod first_start;
mod monitor;

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_replication::ports::Disk;
use steadfast_replication::storage::check_directory_format;
use tokio::runtime::Builder;
use tokio::task::{LocalSet, spawn_local};

pub use first_start::MARKER_FILE;

use error::StartError;

use steadfast_server::apply_tracker::ApplyTracker;
use steadfast_server::config::{
    Config, ConsoleAccess, LoadedConfig, LogFormat, MemoryPlan, input_files,
};
use steadfast_server::http::{self, HttpRequests};
use steadfast_server::os::{
    ClientNet, Credentials, FileDisk, NodeRuntime, NullDisk, PeerNet, PidFile, SpillingAllocator,
    SystemClock, SystemProcess, adjust_open_files_limit, daemonize, detect_memory_limit, drop_root,
    listen_tcp, logging, mark_unusual_requests, notify_parent, open_apply_record, prepare_as_root,
    random_seed, reap_orphans, restart_process, set_process_title, set_up_allocator,
    spawn_http_server, stop_signal,
};
use steadfast_server::private_files::make_directory_private;
use steadfast_server::replica::rdb_save::RdbDirectory;
use steadfast_server::run::{
    InitialImport, NodeDependencies, Placement, bind, needs_new_replay, run, was_removed,
};

/// A scrub interval long enough to disable scrubbing.
const NEVER: Duration = Duration::from_hours(30 * 365 * 24);

/// Flushes the log when the node stops, even after a panic.
struct FlushLog;

impl Drop for FlushLog {
    fn drop(&mut self) {
        logging::flush();
    }
}

/// Replaces the server's arguments in the process title with its address, as Redis does.
fn hide_arguments(config: &Config) {
    let host = config.bind.split_ascii_whitespace().next().unwrap_or("*");
    let title = match (config.port, config.tls.port) {
        (0, 0) => format!("unixsocket:{}", config.unixsocket),
        (0, port) | (port, _) => format!("{host}:{port}"),
    };
    if let Err(error) = set_process_title(&title)
        && std::env::args_os().len() > 1
    {
        tracing::info!(
            "cannot hide the command line from other users of this machine: {error}. Pass passwords in a file or in REDIS_PASSWORD"
        );
    }
}

/// Makes `allocator` release free pages near the memory limit, and then spill to a file in the data
/// directory if persistence is on. Logs a warning if it cannot.
fn limit_allocator(allocator: &SpillingAllocator, config: &Config) {
    let dir = (!config.persistence.is_off()).then(|| Path::new(&config.dir));
    let threshold = config.memory_plan().map_or(0, MemoryPlan::spill_threshold);
    if let Err(error) = allocator.set_limit(threshold, dir) {
        tracing::warn!(
            "cannot set up a temporary file in {} for spilling excess memory: {error}. The node \
             runs without it, and may exceed its memory limit when its heap is fragmented",
            config.dir
        );
        let _ = allocator.set_limit(threshold, None); // it can still release free pages
    }
}

/// Runs a node until it stops, and returns the exit code. `args` has the syntax of `redis-server`,
/// without the program name. `allocator` must be the global allocator. Errors go to standard error.
pub fn serve(args: &[String], allocator: &SpillingAllocator) -> ExitCode {
    let result = read_config(args);
    let started = result.and_then(|LoadedConfig { mut config, notes, stdin }| {
        if daemonize(&mut config, args, stdin.reveal())? {
            return Ok(());
        }
        let owner_warning = prepare_as_root(&config);
        drop_root()?;
        let logs_in_dir = Path::new(&config.logs.file).parent() == Some(config.dir.as_ref());
        if logs_in_dir && !config.persistence.is_off() {
            // any failure is reported when the log file is opened
            let _ = std::fs::create_dir_all(&config.dir);
        }
        logging::start(&config.logs)?;
        let _flush = FlushLog;
        owner_warning.iter().for_each(|warning| tracing::warn!("{warning}"));
        notes.iter().for_each(|note| tracing::info!("{note}"));
        // The error is printed to stderr below. Also log it if the log goes to a file or is
        // machine-readable.
        let logs_to_console = config.logs.file.is_empty() && config.logs.format == LogFormat::Text;
        start(config, allocator).inspect_err(|error| {
            // A node without a supervisor would stay down. Some inputs can be read only once.
            if needs_new_replay(&**error) && stdin.is_empty() && input_files::can_be_read_again() {
                tracing::warn!("this node restarts now: {error}");
                logging::flush();
                tracing::error!("cannot restart: {}", restart_process(args));
            }
            if !logs_to_console {
                tracing::error!("{error}");
            }
        })
    });
    match started {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            notify_parent(&error.to_string());
            logging::print_exit_error(&format!("steadfast: {error}\n"));
            if was_removed(&*error) { ExitCode::from(EXIT_REMOVED) } else { ExitCode::FAILURE }
        }
    }
}

/// The exit code of a node that its cluster has removed. The Helm chart's `run-node.sh` reads it.
const EXIT_REMOVED: u8 = 3;

fn start(mut config: Config, allocator: &SpillingAllocator) -> Result<(), Box<dyn Error>> {
    hide_arguments(&config);
    set_up_allocator();
    adjust_open_files_limit(&mut config);
    detect_memory_limit(&mut config);
    let credentials = Credentials::new(&config.tls, config.peer_host())?;
    conflict::warn_about_dump_in_working_directory(&config);
    if config.persistence.is_off() {
        config.scrub_pause = NEVER; // no files to scrub
        limit_allocator(allocator, &config);
        let rdb_directory = RdbDirectory::new(&config.dir, None);
        let initial_import = first_start::start_in_memory_import(&config, &rdb_directory)?;
        return run_on(None, config, credentials, rdb_directory, initial_import);
    }
    #[cfg(target_os = "linux")]
    checks::check_no_redis(&config)?;
    let disk = FileDisk::open(&config.dir)?;
    check_directory_format(&disk)?; // the next steps change the directory
    checks::check_peer_port(&config, &disk)?;
    make_directory_private(config.dir.as_ref(), config.unixsocket.as_ref());
    limit_allocator(allocator, &config);
    let handle = disk.handle().map_err(StartError::System)?;
    let rdb_directory = RdbDirectory::new(&config.dir, Some(handle));
    let initial_import = first_start::start_initial_import(&config, &disk, &rdb_directory)?;
    let (names, marker) = (config.file_names(), Path::new(&config.dir).join(MARKER_FILE));
    if initial_import.is_none() {
        rdb_directory.with_known_files(|known| conflict::guard_redis_files(&names, known));
    }
    let disk = Arc::new(disk); // keeps the directory locked after the node has stopped
    run_on(Some(Arc::clone(&disk)), config, credentials, rdb_directory.clone(), initial_import)?;
    // After an unfinished import, Redis's files still have the current data.
    if !marker.exists() {
        rdb_directory.with_known_files(|known| conflict::guard_directory(&names, known));
    }
    Ok(())
}

/// Runs the node until it stops. `disk` is `None` for a node without persistence.
fn run_on(
    disk: Option<Arc<FileDisk>>,
    config: Config,
    credentials: Credentials,
    rdb_directory: RdbDirectory,
    initial_import: Option<InitialImport>,
) -> Result<(), Box<dyn Error>> {
    let file_report = monitor::spawn(&config, &credentials, disk.clone(), &rdb_directory)
        .map_err(StartError::System)?;
    let disk: Arc<dyn Disk> = match disk {
        Some(disk) => disk,
        None => Arc::new(NullDisk::default()),
    };
    let http_requests = start_http_server(&config, &credentials)?;
    let _pid_file = PidFile::write(&config.pidfile);
    let runtime = NodeRuntime::new().map_err(StartError::System)?;
    let seed = random_seed();
    let dir = Path::new(&config.dir);
    let (record, identity) = open_apply_record((!config.persistence.is_off()).then_some(dir));
    let stop = stop_signal(dir.into(), !config.persistence.is_off(), record.shared());
    mark_unusual_requests(record.shared());
    let dependencies = NodeDependencies {
        net: ClientNet::new(credentials.clone(), config.tcp_backlog),
        peers: Box::new(PeerNet::new(credentials.clone(), config.bind_source_addr)),
        shard_net: Box::new(PeerNet::new(credentials.clone(), config.bind_source_addr)),
        disk,
        clock: Arc::new(SystemClock),
        process: Rc::new(SystemProcess::new(credentials, file_report)),
        seed,
        observer: Rc::new(ApplyTracker::new(record, identity, dir.into())),
        placement: Placement::Threads(runtime.clone()),
        initial_import,
        rdb_directory: Some(rdb_directory),
        http_requests,
    };
    let node = async {
        if std::process::id() == 1 {
            spawn_local(reap_orphans());
        }
        run(config, dependencies, stop).await
    };
    Ok(runtime.block_on(node).map_err(StartError::System)??)
}

/// Starts the HTTP server on a thread of its own, if a metrics port is configured.
fn start_http_server(
    config: &Config,
    credentials: &Credentials,
) -> Result<Option<HttpRequests>, Box<dyn Error>> {
    let port = config.metrics_port;
    if port == 0 {
        return Ok(None);
    }
    let runtime = Builder::new_current_thread().enable_all().build().map_err(StartError::System)?;
    let listen = async |host: &str| listen_tcp(host, port).await;
    let settings = "--metrics-port or --metrics-bind";
    let listeners = runtime.block_on(bind(config.metrics_hosts(), port, settings, listen))?;
    let token = (config.console.access == ConsoleAccess::Yes).then(|| console_token::load(config));
    let (router, monitoring, requests) = http::router(config, token, Arc::new(SystemClock));
    let credentials = (config.console.access != ConsoleAccess::No).then(|| credentials.clone());
    let serve = async move {
        spawn_http_server(listeners, router, credentials);
        monitoring.wait_for_event_loop().await;
        std::future::pending::<()>().await;
    };
    let thread = std::thread::Builder::new().name("steadfast-http".to_owned());
    thread.spawn(move || LocalSet::new().block_on(&runtime, serve)).map_err(StartError::System)?;
    Ok(Some(requests))
}

/// Loads the configuration. Fails if an environment variable is not valid UTF-8, because a
/// non-UTF-8 password would otherwise be treated as unset.
fn read_config(args: &[String]) -> Result<LoadedConfig, Box<dyn Error>> {
    let invalid = std::cell::Cell::new(None);
    let loaded = Config::load(args, &|name| {
        std::env::var_os(name)?
            .into_string()
            .inspect_err(|_| invalid.set(Some(name.to_owned())))
            .ok()
    });
    match invalid.take() {
        Some(name) => Err(StartError::Environment(name).into()),
        None => Ok(loaded?),
    }
}
