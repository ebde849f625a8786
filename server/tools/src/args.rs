//! The top-level command line, and the shell completions and man pages that are generated from it.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::{Arg, Args, CommandFactory, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use steadfast_core::commands::REDIS_VERSION;
use steadfast_server::config::{Directive, Effect, SECTIONS, Section};

use crate::client::args::NodeArgs;
use crate::cluster::args::ClusterArgs;
use crate::dev::DevArgs;
use crate::offline::archive::ArchiveArgs;
use crate::offline::export::ExportArgs;
use crate::offline::history::HistoryCommand;
use crate::offline::inspect::InspectTarget;
use crate::offline::migrate::MigrateArgs;
use crate::offline::recover::RecoverArgs;
use crate::paths::PathKind;
use crate::redis_cli::cli_options;
use crate::shard::ShardArgs;
use crate::transfer::args::{ImportArgs, RestoreArgs, UndoArgs};
use crate::transfer::backup::BackupArgs;

const RESTORE_EXAMPLES: &str = "\
Examples:
  steadfast restore monday.rdb                     load a backup into an empty node
  steadfast restore monday.rdb --empty-first       replace all data with a backup
  steadfast restore --to 10m --match 'session:*'   take these keys back ten minutes";
const UNDO_EXAMPLES: &str = "\
Examples:
  steadfast undo                                   undo the last flush
  steadfast undo --db 1 --dry-run                  count the keys, for database 1
  steadfast undo --merge 'cart:*'                  bring these back in any case";
const LOAD_EXIT_CODES: &str =
    "Exits with 0 if nothing was left out, with 3 if something was, and with 1 after an error.";

/// A Redis-compatible replicated cache with durable writes and locks.
#[derive(Debug, Parser)]
// Test harnesses such as pytest-redis take the first number for the version of Redis.
#[command(name = "steadfast", version = format!("(Redis {REDIS_VERSION}) {}", env!("CARGO_PKG_VERSION")))]
pub(crate) struct CommandLine {
    /// The command to run (default: `server`).
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl CommandLine {
    /// Parses a command line, including the program name. The names `redis-server` and
    /// `valkey-server` imply the command `server`, and `redis-cli` and `valkey-cli` imply `cli`.
    /// Exits the process after printing help or a usage error.
    pub(crate) fn parse_argv(args: impl IntoIterator<Item = OsString>) -> Self {
        let mut argv: Vec<OsString> = args.into_iter().collect();
        let program = argv.first().and_then(|path| Path::new(path).file_name()?.to_str());
        let global_flags = ["-h", "--help", "-V", "--version"];
        let implied = match (program, argv.get(1).map(|first| first.to_string_lossy())) {
            (Some("redis-cli" | "valkey-cli"), _) => Some("cli"),
            (Some("redis-server" | "valkey-server"), _) | (_, None) => Some("server"),
            (_, Some(first)) => {
                let is_setting = first.starts_with('-') && !global_flags.contains(&&*first);
                is_setting.then_some("server")
            }
        };
        if let Some(implied) = implied {
            argv.insert(argv.len().min(1), implied.into());
        }
        // Bypass clap, because it would strip a `--` argument from the Redis command.
        if argv.get(1).is_some_and(|first| first == "cli") {
            return Self { command: Command::Cli(CliArgs { args: argv.split_off(2) }) };
        }
        let mut parsed = Self::try_parse_from(&argv).unwrap_or_else(|error| {
            // A tool without a host takes `-h` for help, and would exit with 0 without doing its work.
            let has_host = argv.iter().rev().skip(1).any(|it| it == "-h");
            if error.kind() == ErrorKind::DisplayHelp && has_host && !argv.contains(&"--help".into()) {
                let text = "this command connects to no node, so it has no -h HOST. Nothing was done. See --help\n";
                clap::Error::raw(ErrorKind::UnknownArgument, text).exit();
            }
            error.exit()
        });
        // Not a clap value parser, whose error message would repeat the password in the URI.
        if let Some(Err(error)) = parsed.command.node_mut().map(NodeArgs::resolve_uri) {
            clap::Error::raw(ErrorKind::InvalidValue, format!("{error}\n")).exit();
        }
        parsed
    }

    /// Returns the clap command, with the options of `server` and `cli` filled in.
    fn full_command() -> clap::Command {
        let mut all = Self::command();
        all = all.mut_subcommand("server", |_| server_options().name("server"));
        all.mut_subcommand("cli", |_| cli_options())
    }

    /// Returns the completion script for `shell`.
    pub(crate) fn completions(shell: Shell) -> Vec<u8> {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut Self::full_command(), "steadfast", &mut script);
        script
    }

    /// Returns the man page of a subcommand, or the main page for `None`.
    pub(crate) fn manual(man_page: Option<ManPage>) -> Vec<u8> {
        let mut command = Self::full_command();
        if let Some(page) = man_page {
            let name = page
                .to_possible_value()
                .expect("no page is hidden from clap")
                .get_name()
                .to_owned();
            let found = command
                .find_subcommand(&name)
                .expect("every man page belongs to a subcommand")
                .clone();
            let title = format!("steadfast-{name}");
            command = found.name(title).bin_name(format!("steadfast {name}"));
        }
        let mut page = Vec::new();
        let rendered = clap_mangen::Man::new(command).render(&mut page);
        rendered.expect("writing to a Vec cannot fail");
        page
    }
}

/// The subcommands of `steadfast`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a node.
    #[command(disable_help_flag = true, disable_version_flag = true)]
    Server(ServerArgs),
    /// Run a cluster on this machine, for development and demonstrations.
    Dev(DevArgs),
    /// Show the health of a node, its cluster, or all shards. Exits with 0 if it is healthy, 1 if degraded,
    /// 2 if critical and 3 if unknown.
    Status(StatusArgs),
    /// Show the keys, memory, hits, misses and evictions of each prefix, and the hottest keys.
    Prefixes(StatusArgs),
    /// Show cluster status, transfer leadership, or change membership.
    Cluster(Box<ClusterArgs>),
    /// Create, add or remove shards, move slots between them, or show their status.
    Shard(Box<ShardArgs>),
    /// Import data from Redis files or from a running Redis server.
    #[command(after_help = LOAD_EXIT_CODES)]
    Import(ImportArgs),
    /// Back up a running node or cluster to an RDB file for `restore`. Redis can load it too, but
    /// needs the JSON module for JSON documents.
    Backup(BackupArgs),
    /// Load a backup or a dump.rdb. With --to, bring back the keys of an earlier point in time
    /// instead.
    #[command(before_help = RESTORE_EXAMPLES, after_help = LOAD_EXIT_CODES)]
    Restore(RestoreArgs),
    /// Bring back the keys that FLUSHALL or FLUSHDB has removed, and keep the later writes.
    #[command(before_help = UNDO_EXAMPLES, after_help = LOAD_EXIT_CODES)]
    Undo(UndoArgs),
    /// Export a data directory to an RDB file that Redis can load.
    Export(ExportArgs),
    /// List the points in time that can be restored, show the changes to a key, or remove the history.
    #[command(subcommand)]
    History(HistoryCommand),
    /// Copy a running node's log to a directory or a bucket continuously, for `restore --to`.
    Archive(ArchiveArgs),
    /// Build a new data directory from the directories of stopped nodes. Use this after quorum loss
    /// or corruption, or if a request in the log cannot be applied.
    Recover(RecoverArgs),
    /// Convert the data directories or the archive of version 0.1.0 into a new data directory.
    Migrate(MigrateArgs),
    /// Container entry point. Like the official Redis image, it accepts server flags, a
    /// configuration file, or a program to run.
    #[command(disable_help_flag = true, disable_version_flag = true)]
    Container(ContainerArgs),
    /// Verify a backup, an archive, or the data directory of a stopped node (read-only).
    Check {
        /// An RDB file, a directory, `s3://BUCKET/PATH`, or - for an RDB file on standard input.
        #[arg(value_parser = PathKind::LocalOrBucket)]
        path: PathBuf,
    },
    /// Print the log or snapshot in the data directory of a stopped node (read-only).
    #[command(subcommand)]
    Inspect(InspectTarget),
    /// Send a command to a server, or open an interactive prompt.
    #[command(disable_help_flag = true)]
    Cli(CliArgs),
    /// Print a shell completion script: `source <(steadfast completions bash)`.
    Completions {
        /// The shell to generate the script for.
        shell: Shell,
    },
    /// Print a man page: `steadfast man server | man -l -`.
    Man {
        /// The command to document. Omit it for the main page.
        command: Option<ManPage>,
    },
}

impl Command {
    /// Returns the connection options, if the subcommand connects to a node.
    fn node_mut(&mut self) -> Option<&mut NodeArgs> {
        match self {
            Self::Status(args) | Self::Prefixes(args) => Some(&mut args.node),
            Self::Cluster(args) => Some(&mut args.node),
            Self::Shard(args) => Some(&mut args.node),
            Self::Backup(args) => Some(&mut args.node),
            Self::Import(args) => Some(&mut args.target),
            Self::Undo(args) => Some(&mut args.target),
            Self::Restore(args) => Some(&mut args.target),
            Self::History(HistoryCommand::Purge(args)) => Some(&mut args.node),
            _ => None,
        }
    }
}

/// The subcommands that have their own man page.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum ManPage {
    /// `steadfast server`, with all settings.
    Server,
    /// `steadfast cluster`.
    Cluster,
    /// `steadfast cli`.
    Cli,
}

/// The raw arguments of `steadfast server`. clap cannot parse redis-server's syntax, which has file
/// arguments and options with several values.
#[derive(Debug, Args)]
pub(crate) struct ServerArgs {
    /// An optional configuration file, followed by `--name value` overrides.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "SETTINGS")]
    pub(crate) args: Vec<String>,
}

/// Flags of `steadfast status` and `steadfast prefixes`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// The node to contact.
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// Print one JSON object instead of the table.
    #[arg(long)]
    pub(crate) json: bool,
}

/// The raw arguments of `steadfast container`.
#[derive(Debug, Args)]
pub(crate) struct ContainerArgs {
    /// A program and its arguments, or the arguments for a server.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGS")]
    pub(crate) args: Vec<String>,
}

/// Returns the output of `redis-server --version`, which scripts parse to find the Redis version.
pub(crate) fn server_version() -> String {
    format!(
        "Redis server v={REDIS_VERSION} sha=00000000:0 malloc=libc bits={} build=steadfast-{}\n",
        usize::BITS,
        env!("CARGO_PKG_VERSION")
    )
}

/// Returns the settings as clap options, for help, completions and man pages. Ignored and
/// unsupported settings are hidden.
pub(crate) fn server_options() -> clap::Command {
    let is_ignored = |effect: Effect| matches!(effect, Effect::Ignored(_) | Effect::Unsupported(_));
    let option = |directive: &Directive| {
        let description = directive.description;
        let summary = description.split_once(". ").map_or(description, |(first, _)| first);
        let default = directive.default_value().map(|value| format!(" [default: {value}]"));
        let default = default.unwrap_or_default();
        Arg::new(directive.name)
            .long(directive.name)
            .value_name(directive.syntax.placeholder())
            .num_args(1..)
            .help(format!("{summary}{default}"))
            .long_help(format!("{description}{default}"))
            .hide(is_ignored(directive.effect))
    };
    let options = |section: &'static Section| {
        section.directives().map(move |directive| option(directive).help_heading(section.title))
    };
    clap::Command::new("steadfast server")
        .next_line_help(true)
        .version(env!("CARGO_PKG_VERSION"))
        .about(
            "Run a node. Accepts redis.conf files and redis-server flags. See \
             docs/configuration.md for all settings.",
        )
        .arg(Arg::new("file").help("A configuration file (redis.conf), or - for standard input"))
        .args(SECTIONS.iter().flat_map(options))
}

/// The raw arguments of `steadfast cli`. The `redis_cli` module parses them the same way as
/// redis-cli.
#[derive(Debug, Args)]
pub(crate) struct CliArgs {
    /// Options, a command and its arguments.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) args: Vec<OsString>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tools_share_the_connection_options() {
        let tools = "status, prefixes, cluster status, shard status, backup file, restore file, import file, history purge";
        for tool in tools.split(", ") {
            for options in ["-h db -p 7 --user me -a p@ss --tls", "-u rediss://me:p%40ss@db:7"] {
                let line = format!("steadfast {tool} {options}");
                let mut parsed = CommandLine::parse_argv(line.split(' ').map(OsString::from));
                let node = parsed.command.node_mut().expect("the tool connects to a node");
                assert_eq!(
                    (node.host.as_str(), node.port, node.tls.tls),
                    ("db", 7, true),
                    "{line}"
                );
                let credentials = (node.user.as_deref(), node.password.as_deref());
                assert_eq!(credentials, (Some("me"), Some("p@ss")), "{line}");
            }
            let help = CommandLine::try_parse_from(format!("steadfast {tool} --help").split(' '));
            assert_eq!(help.expect_err("help is an error in clap").kind(), ErrorKind::DisplayHelp);
        }
    }

    #[test]
    fn every_path_rejects_unknown_url_schemes() {
        let tools = "backup, restore, restore --to 1 --dir, import, export, export f --dir, check, \
                     archive --to, archive --to a --dir, history list --dir, history purge --dir, \
                     recover --output o --dir, recover --dir d --output, inspect log, \
                     migrate --old-binary b --output o --dir, \
                     inspect snapshot, cluster secret, dev --dir";
        for tool in tools.split(", ") {
            let line = format!("steadfast {tool} ftp://me:hidden@host/a");
            let error = CommandLine::try_parse_from(line.split(' ')).expect_err(tool).to_string();
            assert!(error.contains("ftp:// URLs") && !error.contains("hidden"), "{tool}: {error}");
        }
    }

    #[test]
    fn uri_conflicts_with_a_port_after_the_subcommand() {
        let line = "steadfast cluster -u redis://db status -p 7";
        let mut parsed = CommandLine::parse_from(line.split(' '));
        assert!(parsed.command.node_mut().is_some_and(|node| node.resolve_uri().is_err()));
    }

    #[test]
    fn server_help_has_sections_and_defaults() {
        let help = server_options().render_help().to_string();
        let (_, network) = help.split_once("\nNetwork:\n").expect("the section exists");
        let (network, rest) = network.split_once("\nSecurity:\n").expect("the section exists");
        assert!(network.contains("--port") && network.contains("6379]"), "{network}");
        assert!(rest.contains("--maxmemory-policy") && rest.contains("noeviction]"), "{rest}");
    }

    #[test]
    fn cli_arguments_are_passed_through_unchanged() {
        let input = ["-p", "7", "set", "--", "-h", "--help"].map(OsString::from);
        for program in [&["/usr/bin/redis-cli"][..], &["steadfast", "cli"]] {
            let argv = program.iter().map(OsString::from).chain(input.clone());
            let Command::Cli(CliArgs { args }) = CommandLine::parse_argv(argv).command else {
                panic!("expected the cli command")
            };
            assert_eq!(args, input);
        }
    }

    #[test]
    fn completions_and_man_pages_include_all_options() {
        CommandLine::full_command().debug_assert();
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let script = String::from_utf8_lossy(&CommandLine::completions(shell)).into_owned();
            for option in ["maxclients", "bigkeys", "transfer"] {
                assert!(script.contains(option), "{shell}: {option}");
            }
        }
        for (page, option) in [
            (ManPage::Server, "maxclients"),
            (ManPage::Cli, "bigkeys"),
            (ManPage::Cluster, "transfer"),
        ] {
            let page = String::from_utf8_lossy(&CommandLine::manual(Some(page))).into_owned();
            assert!(page.contains(option) && page.starts_with(".ie"), "{page}");
        }
    }
}
