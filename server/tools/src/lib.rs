//! The command line of the `steadfast` binary. [`run`] parses it, then runs a node or a tool.
//!
//! Each tool declares its own flags, and `args` collects them. `client` connects to a running node.
//! The tools in `offline` read a data directory, and those in `transfer` move data over a connection.
//!
//! Only the `dist` profile optimizes this crate, so loops over the data belong in the other crates.

mod args;
mod client;
mod cluster;
mod dev;
mod entrypoint;
mod offline;
mod progress;
mod redis_cli;
mod signals;
mod transfer;

use std::io::{self, Write};
use std::process::ExitCode;

use steadfast_server::config::Config;
use steadfast_server::os::{SpillingAllocator, detect_memory_limit, set_process_title};
use steadfast_server::start;

use args::{Command, CommandLine, server_options, server_version};
use offline::{archive, check, export, history, inspect, recover};

/// Runs the command in the process's arguments, and returns its exit code. `allocator` must be the
/// global allocator.
pub fn run(allocator: &SpillingAllocator) -> ExitCode {
    let command = CommandLine::parse_argv(std::env::args_os()).command;
    if !matches!(command, Command::Server(_) | Command::Container(_)) {
        if has_password_argument() {
            // fail silently, because scripts parse the output
            let _ = set_process_title("(arguments hidden)");
        }
        signals::handle_if_init_process();
    }
    match command {
        Command::Cli(args) => redis_cli::run(&args.args),
        Command::Check { dir } => check::run(&dir),
        Command::Inspect(target) => inspect::run(&target),
        Command::Cluster(args) => cluster::run(&args),
        Command::Dev(args) => dev::run(&args),
        Command::Import(args) => transfer::import(&args),
        Command::Backup(args) => transfer::backup::run(&args),
        Command::Restore(args) => transfer::restore(&args),
        Command::Export(args) => export::run(&args),
        Command::History(command) => history::run(&command),
        Command::Archive(args) => archive::run(&args),
        Command::Recover(args) => {
            let mut config = Config::default();
            detect_memory_limit(&mut config);
            // Choose a directory for the allocator's spill file. The output directory may not exist
            // yet, and the input directories must not be modified.
            let output_parent = args.output.parent().unwrap_or(&args.output);
            let dir = if args.output.is_dir() { &args.output } else { output_parent };
            start::limit_allocator(allocator, &config, dir);
            recover::run(&args)
        }
        Command::Container(args) => entrypoint::run(&args.args),
        Command::Server(args) => serve(&args.args, allocator),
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

fn print(text: &[u8]) -> ExitCode {
    ExitCode::from(u8::from(io::stdout().write_all(text).is_err()))
}

fn serve(args: &[String], allocator: &SpillingAllocator) -> ExitCode {
    match args.first().map(String::as_str) {
        Some("-v" | "-V" | "--version") => return print(server_version().as_bytes()),
        Some(arg @ ("-h" | "--help")) => {
            server_options().get_matches_from(["steadfast server", arg]);
        }
        _ => {}
    }
    start::serve(args, allocator)
}
