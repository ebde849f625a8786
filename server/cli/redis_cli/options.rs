//! The command line of redis-cli, read by its own rules: options end at the first word that is none, `-h` is a host or a call for help,
//! and words may hold any bytes. So clap does not read it; shell completions and the manual are made by clap, from the same table
//! (`option_table`).

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;
use std::time::Duration;

use super::option_table::{NO_CLUSTER, ROWS, Row, text};
use super::print::{Form, Printer, complain, say};
use super::{Stop, version};
use crate::client::Place;
use crate::client::args::password;
use crate::client::tls::TlsArgs;

/// What redis-cli does instead of running a command. If several are asked for, the first of these is done.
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

/// Whether RESP3 is spoken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Resp3 {
    No,
    /// If the server can: JSON is better with it.
    IfPossible,
    Yes,
}

/// Where one of the arguments comes from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Input {
    None,
    /// Standard input is the last argument.
    Last,
    /// It takes the place of this argument.
    Named(Vec<u8>),
}

/// What the command line says.
#[derive(Clone, Debug)]
#[allow(clippy::struct_excessive_bools)] // switches, as people set them
pub(super) struct Options {
    pub(super) place: Place,
    pub(crate) user: Option<Vec<u8>>,
    pub(crate) password: Option<Vec<u8>>,
    pub(super) asks_password: bool,
    pub(super) warns_of_password: bool,
    pub(crate) db: i64,
    pub(super) resp2: bool,
    pub(super) resp3: Resp3,
    /// How often a command is sent; below 0 without end.
    pub(super) repeat: i64,
    pub(super) interval: Duration,
    pub(super) printer: Printer,
    pub(super) shows_pushes: bool,
    /// An error answer ends the tool with 1.
    pub(super) fails_on_errors: bool,
    pub(super) follows_slots: bool,
    pub(crate) input: Input,
    pub(super) quoted_input: bool,
    pub(super) script: Option<PathBuf>,
    pub(super) mode: Option<Mode>,
    /// Where `--rdb` and `--functions-rdb` write.
    pub(super) dump: Option<PathBuf>,
    /// `--latency-history`, `--mono`.
    pub(super) keeps_history: bool,
    pub(super) is_mono: bool,
    pub(super) pattern: Option<Vec<u8>>,
    pub(crate) count: i64,
    pub(super) samples: i64,
    pub(super) lru_keys: i64,
    pub(super) intrinsic_seconds: i64,
    pub(super) pipe_timeout: i64,
    /// The command and its arguments.
    pub(crate) words: Vec<Vec<u8>>,
}

impl Default for Options {
    fn default() -> Self {
        let for_people = std::io::stdout().is_terminal() || std::env::var_os("FAKETTY").is_some();
        let form = if for_people { Form::Standard } else { Form::Raw };
        Self {
            place: Place {
                host: "127.0.0.1".to_owned(),
                port: 6379,
                socket: None,
                tls: TlsArgs::default(),
                patience: None,
                answers_within: None,
                prefers_ipv4: None,
            },
            user: None,
            password: None,
            asks_password: false,
            warns_of_password: true,
            db: 0,
            resp2: false,
            resp3: Resp3::No,
            repeat: 1,
            interval: Duration::ZERO,
            printer: Printer { form, between: b"\n".into(), behind: b"\n".into() },
            shows_pushes: for_people,
            fails_on_errors: false,
            follows_slots: false,
            input: Input::None,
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
            words: Vec::new(),
        }
    }
}

/// Reads a command line without the program's own name.
///
/// # Errors
/// There is nothing to run: help was asked for and printed, or something is wrong.
pub(super) fn parse(words: &[OsString]) -> Result<Options, Stop> {
    let mut options = Options::default();
    let mut rest = words;
    while let [first, others @ ..] = rest
        && first.as_bytes().starts_with(b"-")
    {
        let name = first.as_bytes();
        let found = ROWS.iter().find(|row| row.names.iter().any(|own| own.as_bytes() == name));
        rest = match (found, others) {
            (Some(row), _) if row.value.is_empty() => {
                (row.set)(&mut options, b"")?;
                others
            }
            (Some(row), [value, others @ ..]) => {
                (row.set)(&mut options, value.as_bytes())?;
                others
            }
            (Some(_), []) if name == b"-h" => return help().map(|()| options),
            _ if name.starts_with(b"--cluster") => {
                return NO_CLUSTER(&mut options, b"").map(|()| options);
            }
            _ => {
                return Err(Stop::failed(format!(
                    "Unrecognized option or bad number of args for: '{}'",
                    text(name)
                )));
            }
        };
    }
    options.words = rest.iter().map(|word| word.clone().into_vec()).collect();
    if options.place.socket.is_some() && options.follows_slots {
        return Err(Stop::failed("Options -c and -s are mutually exclusive."));
    }
    if options.resp2 {
        if options.resp3 == Resp3::Yes {
            return Err(Stop::failed("Options -2 and -3 are mutually exclusive."));
        }
        options.resp3 = Resp3::No;
    }
    if options.password.is_some() && options.warns_of_password {
        complain(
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

Without a command there is a prompt; `help` tells more there.
";

/// The column in which texts begin.
const TEXT_AT: usize = 21;
const WIDTH: usize = 88;

/// Prints the options; answers that there is nothing more to do.
pub(super) fn help() -> Result<(), Stop> {
    let mut out =
        format!("redis-cli {}\n\nUsage: redis-cli [OPTIONS] [cmd [arg [arg ...]]]\n", version());
    for row in ROWS.iter().filter(|row| !row.about.is_empty()) {
        let value = if row.value.is_empty() { String::new() } else { format!(" <{}>", row.value) };
        let mut line = format!("  {}{value}", row.names.join(", "));
        for word in row.about.split(' ') {
            if line.len() < TEXT_AT {
                line = format!("{line:TEXT_AT$}");
            } else if line.len() + word.len() >= WIDTH {
                out.push_str(line.trim_end());
                out.push('\n');
                line = " ".repeat(TEXT_AT);
            } else {
                line.push(' ');
            }
            line.push_str(word);
        }
        out.push_str(&line);
        out.push('\n');
    }
    out.push_str(EXAMPLES);
    say(out)?;
    Err(Stop::silent(0))
}

/// The options as clap has them, for completions and the manual.
pub(crate) fn cli_options() -> clap::Command {
    let option = |row: &Row| {
        let mut own = clap::Arg::new(row.names[0]).help(row.about).hide(row.about.is_empty());
        for name in row.names {
            own = match name.strip_prefix("--") {
                Some(long) => own.long(long),
                None => own.short(name.chars().nth(1).unwrap_or('-')),
            };
        }
        if row.value.is_empty() {
            own.action(clap::ArgAction::SetTrue)
        } else {
            own.value_name(row.value)
        }
    };
    clap::Command::new("cli")
        .about("Talk to a server: one command, or a prompt. All of redis-cli's options are taken.")
        .disable_help_flag(true)
        .disable_version_flag(true)
        .args(ROWS.iter().filter(|row| !row.names.contains(&"--slave")).map(option))
        .arg(clap::Arg::new("command").num_args(0..).help("The command and its arguments"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(words: &[&str]) -> Result<Options, Stop> {
        parse(&words.iter().map(OsString::from).collect::<Vec<_>>())
    }

    /// Options end with the first word that is none, whatever follows; the first mode of redis-cli's order is done.
    #[test]
    fn as_redis_cli_reads_them() {
        let options = parsed(&["-p", "7", "-n", "3x", "--scan", "--bigkeys", "set", "-n", "--"]);
        let options = options.expect("all is well");
        assert_eq!((options.place.port, options.db, options.mode), (7, 3, Some(Mode::BigKeys)));
        assert_eq!(options.words, [&b"set"[..], b"-n", b"--"]);
        let refused = |words: &[&str]| parsed(words).expect_err("it can't be").text;
        assert_eq!(refused(&["-p"]), "Unrecognized option or bad number of args for: '-p'");
        assert_eq!(refused(&["-p", "70000"]), "Invalid server port.");
        assert!(refused(&["-2", "-3"]).contains("mutually exclusive"));
        assert!(refused(&["--cluster", "info"]).contains("steadfast cluster"));
        assert!(refused(&["--cluster-yes"]).contains("steadfast cluster"));
    }

    /// What completions and the manual are made from is a command that clap takes.
    #[test]
    fn clap_takes_the_table() {
        cli_options().debug_assert();
    }
}
