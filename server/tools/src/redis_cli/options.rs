//! Parses the command line using redis-cli's rules, which clap cannot express. Options end at the
//! first non-option argument, `-h` means either host or help, and arguments may contain arbitrary
//! bytes. clap is still used to generate the shell completions and the man page from the same table
//! (`option_table`).

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;
use std::time::Duration;

use super::option_table::{NO_CLUSTER, OPTIONS, OptionSpec, text};
use super::print::{OutputFormat, Printer, print_error, write_stdout};
use super::{CliError, version};
use crate::client::Endpoint;
use crate::client::args::password;
use crate::client::tls::TlsArgs;

/// A special mode that runs instead of a command. If several modes are given, the earliest variant
/// in this enum takes precedence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Mode {
    Latency,
    LatencyDist,
    Dump,
    Functions,
    Pipe,
    BigKeys,
    MemKeys,
    HotKeys,
    Stat,
    Scan,
    LruTest,
    IntrinsicLatency,
}

/// Whether to use RESP3.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Resp3 {
    No,
    /// Use RESP3 if the server supports it, because it gives better JSON output.
    IfPossible,
    Yes,
}

/// The argument, if any, that is read from standard input.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum StdinArg {
    None,
    /// Standard input is the last argument.
    Last,
    /// Standard input replaces the argument that equals this tag.
    Named(Vec<u8>),
}

/// The parsed command line.
#[derive(Clone, Debug)]
#[allow(clippy::struct_excessive_bools)] // command-line flags
pub(super) struct Options {
    pub(super) endpoint: Endpoint,
    pub(crate) user: Option<Vec<u8>>,
    pub(crate) password: Option<Vec<u8>>,
    pub(super) asks_password: bool,
    pub(super) warns_about_password: bool,
    pub(crate) db: i64,
    pub(super) resp2: bool,
    pub(super) resp3: Resp3,
    /// The number of times to run the command. A negative value repeats it forever.
    pub(super) repeat: i64,
    pub(super) interval: Duration,
    pub(super) printer: Printer,
    pub(super) shows_pushes: bool,
    /// Whether an error reply makes the tool exit with status 1.
    pub(super) fails_on_errors: bool,
    pub(super) follows_redirects: bool,
    pub(crate) input: StdinArg,
    pub(super) quoted_input: bool,
    pub(super) script: Option<PathBuf>,
    pub(super) mode: Option<Mode>,
    /// The output file of `--rdb` and `--functions-rdb`.
    pub(super) dump: Option<PathBuf>,
    /// Set by `--latency-history`.
    pub(super) keeps_history: bool,
    pub(super) is_mono: bool,
    pub(super) pattern: Option<Vec<u8>>,
    pub(crate) count: i64,
    pub(super) samples: i64,
    pub(super) lru_keys: i64,
    pub(super) intrinsic_seconds: i64,
    pub(super) pipe_timeout: i64,
    /// The command and its arguments.
    pub(crate) args: Vec<Vec<u8>>,
}

impl Default for Options {
    fn default() -> Self {
        let is_terminal = std::io::stdout().is_terminal() || std::env::var_os("FAKETTY").is_some();
        let format = if is_terminal { OutputFormat::Standard } else { OutputFormat::Raw };
        Self {
            endpoint: Endpoint::tcp("127.0.0.1".to_owned(), 6379, TlsArgs::default(), None),
            user: None,
            password: None,
            asks_password: false,
            warns_about_password: true,
            db: 0,
            resp2: false,
            resp3: Resp3::No,
            repeat: 1,
            interval: Duration::ZERO,
            printer: Printer {
                format,
                element_delimiter: b"\n".into(),
                reply_delimiter: b"\n".into(),
            },
            shows_pushes: is_terminal,
            fails_on_errors: false,
            follows_redirects: false,
            input: StdinArg::None,
            quoted_input: false,
            script: None,
            mode: None,
            dump: None,
            keeps_history: false,
            is_mono: false,
            pattern: None,
            count: 10,
            samples: 0,
            lru_keys: 0,
            intrinsic_seconds: 0,
            pipe_timeout: 30,
            args: Vec::new(),
        }
    }
}

/// Parses a command line without the program name.
///
/// # Errors
/// Fails if the options are invalid. Also returns an error with exit code 0 after printing the help
/// or the version.
pub(super) fn parse(args: &[OsString]) -> Result<Options, CliError> {
    let mut options = Options::default();
    let mut rest = args;
    while let [first, others @ ..] = rest
        && first.as_bytes().starts_with(b"-")
    {
        let name = first.as_bytes();
        let found = OPTIONS
            .iter()
            .find(|spec| spec.names.iter().any(|candidate| candidate.as_bytes() == name));
        rest = match (found, others) {
            (Some(spec), _) if spec.value.is_empty() => {
                spec.apply(&mut options, b"")?;
                others
            }
            (Some(spec), [value, others @ ..]) => {
                spec.apply(&mut options, value.as_bytes())?;
                others
            }
            (Some(_), []) if name == b"-h" => return help().map(|()| options),
            _ if name.starts_with(b"--cluster") => {
                return NO_CLUSTER(&mut options, b"").map(|()| options);
            }
            _ => {
                return Err(CliError::failed(format!(
                    "Unrecognized option or bad number of args for: '{}'",
                    text(name)
                )));
            }
        };
    }
    options.args = rest.iter().map(|arg| arg.clone().into_vec()).collect();
    if options.endpoint.socket.is_some() && options.follows_redirects {
        return Err(CliError::failed("Options -c and -s are mutually exclusive."));
    }
    if options.resp2 {
        if options.resp3 == Resp3::Yes {
            return Err(CliError::failed("Options -2 and -3 are mutually exclusive."));
        }
        options.resp3 = Resp3::No;
    }
    if options.password.is_some() && options.warns_about_password {
        print_error(
            "Warning: Using a password with '-a' or '-u' option on the command line interface may not be safe.",
        );
    }
    options.password = options.password.or_else(|| password(None).map(String::into_bytes));
    Ok(options)
}

const EXAMPLES: &str = "
Examples:
  redis-cli -x set logo < logo.png
  redis-cli -r 10 -i 1 info stats
  redis-cli --eval script.lua key1 key2 , argument1 argument2
  redis-cli --scan --pattern 'session:*'

Without a command, an interactive prompt opens. Type `help` there for more.
";

/// The column at which option descriptions start.
const HELP_COLUMN: usize = 21;
const WIDTH: usize = 88;

/// Prints the usage. Always returns an error, so that the tool exits.
pub(super) fn help() -> Result<(), CliError> {
    let mut out =
        format!("redis-cli {}\n\nUsage: redis-cli [OPTIONS] [cmd [arg [arg ...]]]\n", version());
    for spec in OPTIONS.iter().filter(|row| !row.help.is_empty()) {
        let value =
            if spec.value.is_empty() { String::new() } else { format!(" <{}>", spec.value) };
        let mut line = format!("  {}{value}", spec.names.join(", "));
        for word in spec.help.split(' ') {
            if line.len() < HELP_COLUMN {
                line = format!("{line:HELP_COLUMN$}");
            } else if line.len() + word.len() >= WIDTH {
                out.push_str(line.trim_end());
                out.push('\n');
                line = " ".repeat(HELP_COLUMN);
            } else {
                line.push(' ');
            }
            line.push_str(word);
        }
        out.push_str(&line);
        out.push('\n');
    }
    out.push_str(EXAMPLES);
    write_stdout(out)?;
    Err(CliError::silent(0))
}

/// Returns the options as a clap command, for completions and the man page.
pub(crate) fn cli_options() -> clap::Command {
    let option = |spec: &OptionSpec| {
        let mut arg = clap::Arg::new(spec.names[0]).help(spec.help).hide(spec.help.is_empty());
        for name in spec.names {
            arg = match name.strip_prefix("--") {
                Some(long) => arg.long(long),
                None => arg.short(name.chars().nth(1).unwrap_or('-')),
            };
        }
        if spec.value.is_empty() {
            arg.action(clap::ArgAction::SetTrue)
        } else {
            arg.value_name(spec.value)
        }
    };
    clap::Command::new("cli")
        .about(
            "Send a command to a server, or open an interactive prompt. Accepts the options of \
             redis-cli.",
        )
        .disable_help_flag(true)
        .disable_version_flag(true)
        .args(OPTIONS.iter().filter(|spec| !spec.names.contains(&"--slave")).map(option))
        .arg(clap::Arg::new("command").num_args(0..).help("The command and its arguments"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(args: &[&str]) -> Result<Options, CliError> {
        parse(&args.iter().map(OsString::from).collect::<Vec<_>>())
    }

    /// Options end at the first non-option argument, and modes have the same precedence as in
    /// redis-cli.
    #[test]
    fn options_are_parsed_like_redis_cli() {
        let options = parsed(&["-p", "7", "-n", "3x", "--scan", "--bigkeys", "set", "-n", "--"]);
        let options = options.expect("the options are valid");
        assert_eq!((options.endpoint.port, options.db, options.mode), (7, 3, Some(Mode::BigKeys)));
        assert_eq!(options.args, [&b"set"[..], b"-n", b"--"]);
        let error_of = |args: &[&str]| parsed(args).expect_err("the options are invalid").text;
        assert_eq!(error_of(&["-p"]), "Unrecognized option or bad number of args for: '-p'");
        assert_eq!(error_of(&["-p", "70000"]), "Invalid server port.");
        assert!(error_of(&["-2", "-3"]).contains("mutually exclusive"));
        assert!(error_of(&["--cluster", "info"]).contains("steadfast cluster"));
        assert!(error_of(&["--cluster-yes"]).contains("steadfast cluster"));
    }

    #[test]
    fn clap_accepts_the_option_table() {
        cli_options().debug_assert();
    }
}
