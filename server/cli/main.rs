//! The `steadfast` binary. It parses the command line, then runs a node or one of the tools in this
//! directory.
//!
//! Each tool declares its own flags, and `args` collects them. Tools do not import each other. They
//! share `client` for connecting to a running node, `replay` and `logged_requests` for reading the
//! log of a stopped node, and `past` for reading the retained history.

mod archive;
mod args;
mod check;
mod client;
mod cluster;
mod dev;
mod entrypoint;
mod history;
mod inspect;
mod logged_requests;
mod migrate;
mod past;
mod recover;
mod redis_cli;
mod replay;

use std::error::Error;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use steadfast_replication::ports::Disk;
use steadfast_server::config::{Config, LoadedConfig, LogFormat};
use steadfast_server::http;
use steadfast_server::import::{self, InitialImport};
use steadfast_server::os::{
    ApplyTracker, ClientNet, Credentials, FileDisk, NullDisk, PeerNet, PidFile, SpillingAllocator,
    SystemClock, SystemProcess, adjust_open_files_limit, daemonize, detect_memory_limit, logging,
    notify_parent, random_seed, set_process_title, set_up_allocator, stop_signal,
};
use steadfast_server::private_files::make_directory_private;
use steadfast_server::replica::rdb_save::RdbDirectory;
use steadfast_server::run::{NodeDependencies, Placement, run};
use tokio::runtime::{Builder, LocalOptions};

use args::{Command, CommandLine, server_options, server_version};

const _: () = assert!(
    !steadfast_core::base::canary::ENABLED,
    "the binary must not be built with injected bugs: only steadfast-sim may enable the \
     `canaries` feature"
);

/// A scrub interval long enough to disable scrubbing.
const NEVER: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

#[global_allocator]
static ALLOCATOR: SpillingAllocator = SpillingAllocator::new();

/// Startup errors that do not come from the library.
#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error("the environment variable {0} is not UTF-8. Set it to a text value")]
    Environment(String),
    #[error("cannot start: {0}")]
    System(#[source] io::Error),
}

fn main() -> ExitCode {
    let command = CommandLine::parse_argv(std::env::args_os()).command;
    if !matches!(command, Command::Server(_) | Command::Container(_)) && has_password_argument() {
        // fail silently, because scripts parse the output
        let _ = set_process_title("(arguments hidden)");
    }
    match command {
        Command::Cli(args) => redis_cli::run(&args.args),
        Command::Check { dir } => check::run(&dir),
        Command::Inspect(target) => inspect::run(&target),
        Command::Cluster(args) => cluster::run(&args),
        Command::Dev(args) => dev::run(&args),
        Command::Import(args) => migrate::import(&args),
        Command::Backup(args) => redis_cli::backup(&args),
        Command::Restore(args) => migrate::restore(&args),
        Command::Export(args) => migrate::export::run(&args),
        Command::History(command) => history::run(&command),
        Command::Archive(args) => archive::run(&args),
        Command::Recover(args) => {
            let mut config = Config::default();
            detect_memory_limit(&mut config);
            // Choose a directory for the allocator's spill file. The output directory may not exist
            // yet, and the input directories must not be modified.
            let output_parent = args.output.parent().unwrap_or(&args.output);
            let dir = if args.output.is_dir() { &args.output } else { output_parent };
            limit_allocator(&config, dir);
            recover::run(&args)
        }
        Command::Container(args) => entrypoint::run(&args.args),
        Command::Server(args) => serve(&args.args),
        Command::Completions { shell } => print(&CommandLine::completions(shell)),
        Command::Man { command } => print(&CommandLine::manual(command)),
    }
}

/// Returns whether a tool's command line contains a password, as an option or in a URI.
fn has_password_argument() -> bool {
    std::env::args_os().skip(1).any(|arg| {
        let text = arg.to_string_lossy();
        let is_option = ["-a", "--pass", "--from-pass"].iter().any(|name| text.starts_with(name));
        is_option || text.contains("://") && text.contains('@')
    })
}

/// Replaces the server's arguments in the process title with its address, as Redis does.
fn hide_arguments(config: &Config) {
    let host = config.bind.split_ascii_whitespace().next().unwrap_or("*");
    let title = match (config.port, config.tls.port) {
        (0, 0) => format!("unixsocket:{}", config.unixsocket),
        (0, port) | (port, _) => format!("{host}:{port}"),
    };
    if let Err(error) = set_process_title(&title) {
        tracing::info!(
            "cannot hide the command line from other users of this machine: {error}. Pass passwords in a file or in REDIS_PASSWORD"
        );
    }
}

fn limit_allocator(config: &Config, dir: &Path) {
    if let Err(error) = ALLOCATOR.set_limit(config.memory_bytes(), dir) {
        tracing::warn!(
            "cannot set up a temporary file in {} for spilling excess memory: {error}. The node \
             runs without it, and may exceed its memory limit when its heap is fragmented",
            dir.display()
        );
    }
}

fn print(text: &[u8]) -> ExitCode {
    ExitCode::from(u8::from(io::stdout().write_all(text).is_err()))
}

fn serve(args: &[String]) -> ExitCode {
    match args.first().map(String::as_str) {
        Some("-v" | "-V" | "--version") => return print(server_version().as_bytes()),
        Some(arg @ ("-h" | "--help")) => {
            server_options().get_matches_from(["steadfast server", arg]);
        }
        _ => {}
    }
    let result = read_config(args);
    let started = result.and_then(|LoadedConfig { mut config, notes, stdin }| {
        if daemonize(&mut config, args, stdin.reveal())? {
            return Ok(());
        }
        let logs_in_dir = Path::new(&config.logs.file).parent() == Some(config.dir.as_ref());
        if logs_in_dir && !config.persistence.is_off() {
            // any failure is reported when the log file is opened
            let _ = std::fs::create_dir_all(&config.dir);
        }
        logging::start(&config.logs)?;
        notes.iter().for_each(|note| tracing::info!("{note}"));
        // The error is printed to stderr below. Also log it if the log goes to a file or is
        // machine-readable.
        let logs_to_console = config.logs.file.is_empty() && config.logs.format == LogFormat::Text;
        start(config).inspect_err(|error| {
            if !logs_to_console {
                tracing::error!("{error}");
            }
        })
    });
    match started {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            notify_parent(&error.to_string());
            eprintln!("steadfast: {error}");
            ExitCode::FAILURE
        }
    }
}

fn start(mut config: Config) -> Result<(), Box<dyn Error>> {
    hide_arguments(&config);
    set_up_allocator();
    adjust_open_files_limit(&mut config);
    detect_memory_limit(&mut config);
    let credentials = Credentials::new(&config.tls)?;
    import::warn_about_dump_in_working_directory(&config);
    if config.persistence.is_off() {
        config.scrub_pause = NEVER; // no files to scrub
        let rdb_directory = RdbDirectory::new(&config.dir, None);
        let initial_import = import::start_in_memory_import(&config, &rdb_directory)?;
        return run_on(
            Arc::new(NullDisk::default()),
            config,
            credentials,
            rdb_directory,
            initial_import,
        );
    }
    let disk = FileDisk::open(&config.dir)?;
    make_directory_private(config.dir.as_ref(), config.unixsocket.as_ref());
    limit_allocator(&config, config.dir.as_ref());
    let handle = disk.handle().map_err(StartError::System)?;
    let rdb_directory = RdbDirectory::new(&config.dir, Some(handle));
    let initial_import = import::start_initial_import(&config, &disk, &rdb_directory)?;
    run_on(Arc::new(disk), config, credentials, rdb_directory, initial_import)
}

/// Runs the node on `disk` until it stops.
fn run_on(
    disk: Arc<dyn Disk>,
    config: Config,
    credentials: Credentials,
    rdb_directory: RdbDirectory,
    initial_import: Option<InitialImport>,
) -> Result<(), Box<dyn Error>> {
    let http_requests = http::open(&config, &credentials)?;
    let _pid_file = PidFile::write(&config.pidfile);
    let runtime = Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
    let runtime = runtime.map_err(StartError::System)?;
    if std::process::id() == 1 {
        runtime.spawn_local(entrypoint::reap_orphans());
    }
    let seed = random_seed();
    let tracker = Rc::new(ApplyTracker::new((!config.persistence.is_off()).then_some(&config.dir)));
    let stop = stop_signal(config.dir.clone().into());
    let dependencies = NodeDependencies {
        net: ClientNet::new(credentials.clone(), config.tcp_backlog),
        peers: Box::new(PeerNet::new(credentials, config.bind_source_addr)),
        disk,
        clock: Arc::new(SystemClock),
        process: Rc::new(SystemProcess),
        seed,
        observer: tracker.clone(),
        placement: Placement::Threads,
        initial_import,
        rdb_directory: Some(rdb_directory),
        http_requests,
    };
    let result = runtime.block_on(run(config, dependencies, stop));
    tracker.end_replay();
    Ok(result?)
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
