//! The binary: parses the command line, builds the adapters, runs.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;

use steadfast_server::adapters::{
    ApplyTracker, ClientNet, Credentials, FileDisk, PeerNet, PidFile, SpillingAllocator,
    SystemClock, SystemProcess, answer_parent, daemonize, draw_entropy, fit_open_files,
    learn_memory_limit, set_up_allocator, stop_signal,
};
use steadfast_server::cli::{Command, CommandLine, server_options, server_version};
use steadfast_server::config::{Config, LogFormat, Started};
use steadfast_server::{
    Parts, Placement, check_tool, client_tool, cluster_tool, container, inspect_tool, logs,
    metrics, migration, recover_tool, run,
};
use tokio::runtime::{Builder, LocalOptions};

const _: () = assert!(
    !steadfast_core::canary::POSSIBLE,
    "the program is never built with planted bugs: leave the feature `canaries` to steadfast-sim"
);

#[global_allocator]
static ALLOCATOR: SpillingAllocator = SpillingAllocator::new();

fn main() -> ExitCode {
    match CommandLine::of(std::env::args_os()).command {
        Command::Cli(args) => client_tool::run(&args.words),
        Command::Check { dir } => check_tool::run(&dir),
        Command::Inspect(what) => inspect_tool::run(&what),
        Command::Cluster(args) => cluster_tool::run(&args),
        Command::Import(args) => migration::import(&args),
        Command::Backup(args) => client_tool::backup(&args),
        Command::Restore(args) => migration::restore(&args),
        Command::Export(args) => migration::export(&args),
        Command::Recover(args) => {
            let mut config = Config::default();
            learn_memory_limit(&mut config);
            // The output directory may not exist yet, and the input must not change.
            let beside_output = args.output.parent().unwrap_or(&args.output);
            let dir = if args.output.is_dir() { &args.output } else { beside_output };
            limit_allocator(&config, dir);
            recover_tool::run(&args)
        }
        Command::Container(args) => container::run(&args.words),
        Command::Server(args) => serve(&args.words),
        Command::Completions { shell } => print(&CommandLine::completions(shell)),
        Command::Man { command } => print(&CommandLine::manual(command)),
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
    ExitCode::from(u8::from(std::io::stdout().write_all(text).is_err()))
}

fn serve(words: &[String]) -> ExitCode {
    match words.first().map(String::as_str) {
        Some("-v" | "-V" | "--version") => return print(server_version().as_bytes()),
        Some(word @ ("-h" | "--help")) => {
            server_options().get_matches_from(["steadfast server", word]);
        }
        _ => {}
    }
    let started = Config::start(words, &|name| std::env::var(name).ok());
    let started = started.and_then(|Started { mut config, notes, stdin }| {
        if daemonize(&mut config, words, stdin.reveal())? {
            return Ok(());
        }
        if Path::new(&config.logs.file).parent() == Some(config.dir.as_ref()) {
            let _ = std::fs::create_dir_all(&config.dir); // opening the log file reports a failure
        }
        logs::start(&config.logs)?;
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
        Err(text) => {
            answer_parent(&text);
            eprintln!("steadfast: {text}");
            ExitCode::FAILURE
        }
    }
}

fn start(mut config: Config) -> Result<(), String> {
    set_up_allocator();
    fit_open_files(&mut config);
    learn_memory_limit(&mut config);
    let credentials = Credentials::new(&config.tls)?;
    let disk = FileDisk::open(&config.dir)?;
    limit_allocator(&config, config.dir.as_ref());
    let predecessor = migration::predecessor(&config, &disk)?;
    let questions = metrics::open(&config)?;
    let _pid_file = PidFile::write(&config.pidfile);
    let runtime = Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
    let runtime = runtime.map_err(|error| format!("cannot start: {error}"))?;
    if std::process::id() == 1 {
        runtime.spawn_local(container::bury_orphans());
    }
    let seed = draw_entropy();
    let tracker = Rc::new(ApplyTracker::new(&config.dir));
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
        questions,
    };
    let ended = runtime.block_on(run(config, parts, stop));
    tracker.end_replay();
    ended.map_err(|error| error.to_string())
}
