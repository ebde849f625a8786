//! The `steadfast` binary: parses the command line, then runs a node or one of the tools in this folder.
//!
//! Each tool declares its own flags, and `args` collects them. Tools do not import each other: they share `client` (a connection to a
//! running node), and `replay` and `logged_requests` (the log of a stopped node).

mod args;
mod check;
mod client;
mod cluster;
mod entrypoint;
mod inspect;
mod logged_requests;
mod migrate;
mod recover;
mod redis_cli;
mod replay;

use std::error::Error;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use steadfast_replication::ports::Disk;
use steadfast_server::config::{Config, LogFormat, Started};
use steadfast_server::http;
use steadfast_server::import::{self, Predecessor};
use steadfast_server::os::{
    ApplyTracker, ClientNet, Credentials, FileDisk, NullDisk, PeerNet, PidFile, SpillingAllocator,
    SystemClock, SystemProcess, answer_parent, daemonize, draw_entropy, fit_open_files,
    learn_memory_limit, logging, set_process_title, set_up_allocator, stop_signal,
};
use steadfast_server::private_files::make_directory_private;
use steadfast_server::replica::rdb_save::RdbDirectory;
use steadfast_server::run::{Parts, Placement, run};
use tokio::runtime::{Builder, LocalOptions};

use args::{Command, CommandLine, server_options, server_version};

const _: () = assert!(
    !steadfast_core::base::canary::POSSIBLE,
    "the program is never built with planted bugs: leave the feature `canaries` to steadfast-sim"
);

/// A pause between scrubs that no process outlives.
const NEVER: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

#[global_allocator]
static ALLOCATOR: SpillingAllocator = SpillingAllocator::new();

/// The errors of a server's start that do not come from the library.
#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error("the environment variable {0} is not UTF-8. Set it to a text value")]
    Environment(String),
    #[error("cannot start: {0}")]
    System(#[source] io::Error),
}

fn main() -> ExitCode {
    let command = CommandLine::of(std::env::args_os()).command;
    if !matches!(command, Command::Server(_) | Command::Container(_)) && has_password_argument() {
        let _ = set_process_title("(arguments hidden)"); // a warning would change the output that scripts read
    }
    match command {
        Command::Cli(args) => redis_cli::run(&args.words),
        Command::Check { dir } => check::run(&dir),
        Command::Inspect(what) => inspect::run(&what),
        Command::Cluster(args) => cluster::run(&args),
        Command::Import(args) => migrate::import(&args),
        Command::Backup(args) => redis_cli::backup(&args),
        Command::Restore(args) => migrate::restore(&args),
        Command::Export(args) => migrate::export::run(&args),
        Command::Recover(args) => {
            let mut config = Config::default();
            learn_memory_limit(&mut config);
            // The output directory may not exist yet, and the input must not change.
            let beside_output = args.output.parent().unwrap_or(&args.output);
            let dir = if args.output.is_dir() { &args.output } else { beside_output };
            limit_allocator(&config, dir);
            recover::run(&args)
        }
        Command::Container(args) => entrypoint::run(&args.words),
        Command::Server(args) => serve(&args.words),
        Command::Completions { shell } => print(&CommandLine::completions(shell)),
        Command::Man { command } => print(&CommandLine::manual(command)),
    }
}

/// Whether the command line of a tool holds a password, as an option or in a URI.
fn has_password_argument() -> bool {
    std::env::args_os().skip(1).any(|word| {
        let word = word.to_string_lossy();
        let is_option = ["-a", "--pass", "--from-pass"].iter().any(|name| word.starts_with(name));
        is_option || word.contains("://") && word.contains('@')
    })
}

/// Replaces the arguments of a server with its address, as Redis does.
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
            "cannot set up a temporary file in {} for memory that does not fit: {error}. The node runs without it, and may exceed its \
             memory limit when its heap is fragmented",
            dir.display()
        );
    }
}

fn print(text: &[u8]) -> ExitCode {
    ExitCode::from(u8::from(io::stdout().write_all(text).is_err()))
}

fn serve(words: &[String]) -> ExitCode {
    match words.first().map(String::as_str) {
        Some("-v" | "-V" | "--version") => return print(server_version().as_bytes()),
        Some(word @ ("-h" | "--help")) => {
            server_options().get_matches_from(["steadfast server", word]);
        }
        _ => {}
    }
    let started = read_config(words);
    let started = started.and_then(|Started { mut config, notes, stdin }| {
        if daemonize(&mut config, words, stdin.reveal())? {
            return Ok(());
        }
        let logs_in_dir = Path::new(&config.logs.file).parent() == Some(config.dir.as_ref());
        if logs_in_dir && !config.persistence.is_off() {
            let _ = std::fs::create_dir_all(&config.dir); // opening the log file reports a failure
        }
        logging::start(&config.logs)?;
        notes.iter().for_each(|note| tracing::info!("{note}"));
        // Who has started it reads it below; who reads the log elsewhere, or by machine, has to find it there.
        let is_read = config.logs.file.is_empty() && config.logs.format == LogFormat::Text;
        start(config).inspect_err(|why| {
            if !is_read {
                tracing::error!("{why}");
            }
        })
    });
    match started {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            answer_parent(&error.to_string());
            eprintln!("steadfast: {error}");
            ExitCode::FAILURE
        }
    }
}

fn start(mut config: Config) -> Result<(), Box<dyn Error>> {
    hide_arguments(&config);
    set_up_allocator();
    fit_open_files(&mut config);
    learn_memory_limit(&mut config);
    let credentials = Credentials::new(&config.tls)?;
    import::warn_of_dump_in_working_directory(&config);
    if config.persistence.is_off() {
        config.scrub_pause = NEVER; // there is nothing to read back
        let rdb_directory = RdbDirectory::new(&config.dir, None);
        let predecessor = import::predecessor_in_memory(&config, &rdb_directory)?;
        return run_on(NullDisk::default(), config, credentials, rdb_directory, predecessor);
    }
    let disk = FileDisk::open(&config.dir)?;
    make_directory_private(config.dir.as_ref(), config.unixsocket.as_ref());
    limit_allocator(&config, config.dir.as_ref());
    let handle = disk.handle().map_err(StartError::System)?;
    let rdb_directory = RdbDirectory::new(&config.dir, Some(handle));
    let predecessor = import::predecessor(&config, &disk, &rdb_directory)?;
    run_on(disk, config, credentials, rdb_directory, predecessor)
}

/// Runs the node on `disk` until it ends.
fn run_on(
    disk: impl Disk,
    config: Config,
    credentials: Credentials,
    rdb_directory: RdbDirectory,
    predecessor: Option<Predecessor>,
) -> Result<(), Box<dyn Error>> {
    let questions = http::open(&config)?;
    let _pid_file = PidFile::write(&config.pidfile);
    let runtime = Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
    let runtime = runtime.map_err(StartError::System)?;
    if std::process::id() == 1 {
        runtime.spawn_local(entrypoint::bury_orphans());
    }
    let seed = draw_entropy();
    let tracker = Rc::new(ApplyTracker::new((!config.persistence.is_off()).then_some(&config.dir)));
    let stop = stop_signal(config.dir.clone().into());
    let parts = Parts {
        net: ClientNet::new(credentials.clone(), config.tcp_backlog),
        peers: PeerNet::new(credentials, config.bind_source_addr),
        disk,
        clock: SystemClock,
        process: Rc::new(SystemProcess),
        seed,
        observer: tracker.clone(),
        placement: Placement::Threads,
        predecessor,
        rdb_directory: Some(rdb_directory),
        questions,
    };
    let ended = runtime.block_on(run(config, parts, stop));
    tracker.end_replay();
    Ok(ended?)
}

/// Reads the configuration. A variable that is not UTF-8 is an error, so that such a password does not count as no password.
fn read_config(words: &[String]) -> Result<Started, Box<dyn Error>> {
    let invalid = std::cell::Cell::new(None);
    let started = Config::start(words, &|name| {
        std::env::var_os(name)?
            .into_string()
            .inspect_err(|_| invalid.set(Some(name.to_owned())))
            .ok()
    });
    match invalid.take() {
        Some(name) => Err(StartError::Environment(name).into()),
        None => Ok(started?),
    }
}
