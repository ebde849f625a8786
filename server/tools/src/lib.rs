//! The command line of the `steadfast` binary. [`run`] parses it, then runs a node or a tool.
//!
//! Each tool declares its own flags, and `args` collects them. `client` connects to a running node.
//! The tools in `offline` read a data directory, and those in `transfer` move data over a connection.
//!
//! Only the `dist` profile optimizes this crate, so loops over the data belong in the other crates.

mod args;
mod bucket;
mod client;
mod cluster;
mod dev;
mod entrypoint;
mod offline;
mod paths;
mod progress;
mod redis_cli;
mod schedule;
mod shard;
mod signals;
mod transfer;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use steadfast_ops::start;
use steadfast_server::os::{
    SpillingAllocator, drop_root, limit_tool_memory, set_process_title, temporary_dir,
};

use args::{Command, CommandLine, server_options, server_version};
use offline::past::DirArgs;
use offline::{archive, check, export, history, inspect, migrate, recover};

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
    if let Some(dir) = spill_dir(&command)
        && let Err(error) = limit_tool_memory(allocator, &dir)
    {
        eprintln!(
            "steadfast: this tool shares its memory limit with a node, and cannot create a temporary \
             file in {}: {error}. Nothing was changed. Set TMPDIR to a writable directory on a disk.",
            dir.display()
        );
        return ExitCode::FAILURE;
    }
    match command {
        Command::Cli(args) => redis_cli::run(&args.args),
        Command::Check { path } => check::run(&path),
        Command::Inspect(target) => inspect::run(&target),
        Command::Status(args) => shard::status::run_for_any_node(&args.node, args.json),
        Command::Prefixes(args) => cluster::prefixes::run(&args.node, args.json),
        Command::Cluster(args) => cluster::run(&args),
        Command::Shard(args) => shard::run(&args),
        // The nodes must be able to use the directories that this process creates.
        Command::Dev(args) => match drop_root() {
            Ok(()) => dev::run(&args),
            Err(error) => progress::exit_code(Err(error)),
        },
        Command::Import(args) => transfer::import(&args),
        Command::Backup(args) => transfer::backup::run(&args),
        Command::Restore(args) => transfer::restore(&args),
        Command::Undo(args) => transfer::restore(&args.to_restore()),
        Command::Export(args) => export::run(&args),
        Command::History(command) => history::run(&command),
        Command::Archive(args) => archive::run(&args),
        Command::Recover(args) => recover::run(&args),
        Command::Migrate(args) => migrate::run(&args),
        Command::Container(args) => entrypoint::run(&args.args),
        Command::Server(args) => serve(&args.args, allocator),
        Command::Completions { shell } => print(&CommandLine::completions(shell)),
        Command::Man { command } => print(&CommandLine::manual(command)),
    }
}

/// For a tool that reads stored data, returns where to keep the part that does not fit into memory.
fn spill_dir(command: &Command) -> Option<PathBuf> {
    match command {
        Command::Restore(args) if args.to.is_some() => Some(args.dirs()[0].temporary_dir()),
        Command::Undo(args) => Some(args.to_restore().dirs()[0].temporary_dir()),
        Command::Export(args) => Some(args.dir.temporary_dir()),
        Command::History(command) => command.replayed_dir().map(DirArgs::temporary_dir),
        Command::Recover(args) => Some(recover::temporary_dir(&args.output)),
        Command::Migrate(args) => Some(recover::temporary_dir(&args.output)),
        // These hold one value at a time, and at most a hash of each key. They also work on a
        // read-only file system.
        Command::Backup(_)
        | Command::Check { .. }
        | Command::Archive(_)
        | Command::Restore(_)
        | Command::Import(_) => {
            Some(temporary_dir().to_owned()).filter(|dir| tempfile::tempfile_in(dir).is_ok())
        }
        _ => None,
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
