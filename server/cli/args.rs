//! The command line: `steadfast server` (also without a word), `cluster` and `cli`, and what shells and `man` learn from it.

use std::ffi::OsString;
use std::path::Path;

use clap::{Arg, Args, CommandFactory, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use steadfast_core::commands::REDIS_VERSION;
use steadfast_server::config::{Directive, Effect, directives};

use crate::cluster::args::ClusterArgs;
use crate::inspect::Inspected;
use crate::migrate::args::{ExportArgs, ImportArgs, RestoreArgs};
use crate::recover::RecoverArgs;
use crate::redis_cli::{BackupArgs, cli_options};

/// A replicated cache behind the Redis protocol whose acknowledged writes and locks hold.
#[derive(Debug, Parser)]
#[command(name = "steadfast", version)]
pub(crate) struct CommandLine {
    /// What to do; `server` if nothing is said.
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl CommandLine {
    /// What the words of a command line say. The program's own name counts: as `redis-server` it is a server, as `redis-cli` a client.
    /// Ends the process where there is nothing to run: with help, or with what is wrong.
    pub(crate) fn of(words: impl IntoIterator<Item = OsString>) -> Self {
        let mut words: Vec<OsString> = words.into_iter().collect();
        let program = words.first().and_then(|own| Path::new(own).file_name()?.to_str());
        let about_all = ["-h", "--help", "-V", "--version"];
        let implied = match (program, words.get(1).map(|first| first.to_string_lossy())) {
            (Some("redis-cli"), _) => Some("cli"),
            (Some("redis-server"), _) | (_, None) => Some("server"),
            (_, Some(first)) => {
                let is_setting = first.starts_with('-') && !about_all.contains(&&*first);
                is_setting.then_some("server")
            }
        };
        if let Some(implied) = implied {
            words.insert(words.len().min(1), implied.into());
        }
        // clap would take `--` out of what redis-cli is to send.
        if words.get(1).is_some_and(|first| first == "cli") {
            return Self { command: Command::Cli(CliArgs { words: words.split_off(2) }) };
        }
        Self::parse_from(words)
    }

    /// All commands with all of their options.
    fn described() -> clap::Command {
        let mut all = Self::command();
        all = all.mut_subcommand("server", |_| server_options().name("server"));
        all.mut_subcommand("cli", |_| cli_options())
    }

    /// A script that has a shell complete commands and options.
    pub(crate) fn completions(shell: Shell) -> Vec<u8> {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut Self::described(), "steadfast", &mut script);
        script
    }

    /// A page for `man`: of all, or of one of the commands.
    pub(crate) fn manual(of: Option<Page>) -> Vec<u8> {
        let mut command = Self::described();
        if let Some(page) = of {
            let name = page.to_possible_value().expect("no page is hidden").get_name().to_owned();
            let found = command.find_subcommand(&name).expect("each page is a command").clone();
            let title = format!("steadfast-{name}");
            command = found.name(title).bin_name(format!("steadfast {name}"));
        }
        let mut page = Vec::new();
        let rendered = clap_mangen::Man::new(command).render(&mut page);
        rendered.expect("a vector takes everything");
        page
    }
}

/// What the binary can do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a node.
    #[command(disable_help_flag = true, disable_version_flag = true)]
    Server(ServerArgs),
    /// Look at a cluster, have another node lead it, change who its members are.
    Cluster(Box<ClusterArgs>),
    /// Bring in what a Redis has written, or a running one.
    Import(ImportArgs),
    /// Write all that a running node or cluster holds to a file, which `restore` and Redis read.
    Backup(BackupArgs),
    /// Load a backup or a dump.rdb into a node, or into a new cluster: keys, users, and settings that all nodes share.
    Restore(RestoreArgs),
    /// Write a dump.rdb that Redis loads, out of a data directory.
    Export(ExportArgs),
    /// Build a new data directory from those of stopped nodes: after the loss of a quorum, damage, or a request that cannot be applied.
    Recover(RecoverArgs),
    /// Run what a container is told to, as the official image of Redis does: flags or a file for a server, or a program.
    #[command(disable_help_flag = true, disable_version_flag = true)]
    Container(ContainerArgs),
    /// Verify the data directory of a stopped node, or an unpacked copy of one. Changes nothing.
    Check {
        /// The directory.
        dir: String,
    },
    /// Print what stands in a data directory that no node runs on. Changes nothing.
    #[command(subcommand)]
    Inspect(Inspected),
    /// Talk to a server: one command, or a prompt.
    #[command(disable_help_flag = true)]
    Cli(CliArgs),
    /// Print a script that has a shell complete commands and options: `source <(steadfast completions bash)`.
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Print a page of the manual: `steadfast man server | man -l -`.
    Man {
        /// The command that it is about; all, if none is named.
        command: Option<Page>,
    },
}

/// What has a page of its own.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Page {
    /// `steadfast server`, with all settings.
    Server,
    /// `steadfast cluster`.
    Cluster,
    /// `steadfast cli`.
    Cli,
}

/// What stands behind `steadfast server`. Not clap reads it: redis-server's command line has files, and names with several words.
#[derive(Debug, Args)]
pub(crate) struct ServerArgs {
    /// A file of settings, if there is one, then `--name value` for each that is to be different.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "SETTINGS")]
    pub(crate) words: Vec<String>,
}

/// What stands behind `steadfast container`.
#[derive(Debug, Args)]
pub(crate) struct ContainerArgs {
    /// A program and its arguments, or what a server takes.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "WORDS")]
    pub(crate) words: Vec<String>,
}

/// What `redis-server --version` says, for whoever reads there which Redis this is like.
pub(crate) fn server_version() -> String {
    format!(
        "Redis server v={REDIS_VERSION} sha=00000000:0 malloc=libc bits={} build=steadfast-{}\n",
        usize::BITS,
        env!("CARGO_PKG_VERSION")
    )
}

/// The settings as options, for whoever asks which there are. Those that nothing goes by are not among them.
pub(crate) fn server_options() -> clap::Command {
    let is_idle = |effect: Effect| matches!(effect, Effect::Idle(_) | Effect::Refused(_));
    let option = |directive: &Directive| {
        Arg::new(directive.name)
            .long(directive.name)
            .value_name(directive.form.readable())
            .num_args(1..)
            .help(directive.about)
            .hide(is_idle(directive.effect))
    };
    clap::Command::new("steadfast server")
        .version(env!("CARGO_PKG_VERSION"))
        .about("Run a node. What redis.conf and redis-server take is taken, too: docs/configuration.md says what each setting does.")
        .arg(Arg::new("file").help("A file of settings (redis.conf), or - for standard input"))
        .args(directives().map(option))
}

/// What stands behind `steadfast cli`. Not clap reads it: `redis_cli` does, as redis-cli would.
#[derive(Debug, Args)]
pub(crate) struct CliArgs {
    /// Options, a command and its arguments.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) words: Vec<OsString>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What redis-cli is to send reaches it as it was typed, whatever it looks like to clap, and under either name.
    #[test]
    fn words_for_redis_cli_are_left_alone() {
        let typed = ["-p", "7", "set", "--", "-h", "--help"].map(OsString::from);
        for program in [&["/usr/bin/redis-cli"][..], &["steadfast", "cli"]] {
            let words = program.iter().map(OsString::from).chain(typed.clone());
            let Command::Cli(CliArgs { words }) = CommandLine::of(words).command else {
                panic!("it is redis-cli")
            };
            assert_eq!(words, typed);
        }
    }

    /// Shells and the manual know the settings of a server and the options of redis-cli.
    #[test]
    fn completions_and_the_manual_have_all_options() {
        CommandLine::described().debug_assert();
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let script = String::from_utf8_lossy(&CommandLine::completions(shell)).into_owned();
            for option in ["maxclients", "bigkeys", "transfer"] {
                assert!(script.contains(option), "{shell}: {option}");
            }
        }
        for (page, option) in
            [(Page::Server, "maxclients"), (Page::Cli, "bigkeys"), (Page::Cluster, "transfer")]
        {
            let page = String::from_utf8_lossy(&CommandLine::manual(Some(page))).into_owned();
            assert!(page.contains(option) && page.starts_with(".ie"), "{page}");
        }
    }
}
