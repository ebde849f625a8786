//! The table of redis-cli options. Unsupported options are included so that they can fail with an
//! error that suggests an alternative.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Duration;

use super::options::{Mode, Options, Resp3, StdinArg, help};
use super::print::{OutputFormat, print_error, write_stdout};
use super::quote::{leading_number, unquoted};
use super::{CliError, version};
use crate::client::uri;

pub(super) type CheckedSetter = fn(&mut Options, &[u8]) -> Result<(), CliError>;

/// The function that applies an option.
enum Setter {
    Flag(fn(&mut Options)),
    Value(fn(&mut Options, &[u8])),
    /// May fail or end the tool.
    Checked(CheckedSetter),
}

/// The definition of a command-line option.
pub(super) struct OptionSpec {
    /// The option's names, with the primary name first.
    pub(super) names: &'static [&'static str],
    /// The placeholder for the value. Empty if the option takes no value.
    pub(super) value: &'static str,
    /// The help text. Empty for unsupported options, which are hidden.
    pub(super) help: &'static str,
    set: Setter,
}

impl OptionSpec {
    /// Applies the option. `value` is empty if the option takes no value.
    pub(super) fn apply(&self, options: &mut Options, value: &[u8]) -> Result<(), CliError> {
        match self.set {
            Setter::Flag(set) => set(options),
            Setter::Value(set) => set(options, value),
            Setter::Checked(set) => set(options, value)?,
        }
        Ok(())
    }
}

const fn flag(
    names: &'static [&'static str],
    help: &'static str,
    set: fn(&mut Options),
) -> OptionSpec {
    OptionSpec { names, value: "", help, set: Setter::Flag(set) }
}

const fn option(
    names: &'static [&'static str],
    value: &'static str,
    help: &'static str,
    set: fn(&mut Options, &[u8]),
) -> OptionSpec {
    OptionSpec { names, value, help, set: Setter::Value(set) }
}

const fn checked(
    names: &'static [&'static str],
    value: &'static str,
    help: &'static str,
    set: CheckedSetter,
) -> OptionSpec {
    OptionSpec { names, value, help, set: Setter::Checked(set) }
}

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn path(bytes: &[u8]) -> PathBuf {
    PathBuf::from(OsStr::from_bytes(bytes))
}

fn number(bytes: &[u8]) -> i64 {
    leading_number(bytes).0
}

/// Parses a duration in seconds, which may be fractional.
fn seconds(bytes: &[u8]) -> Option<Duration> {
    Duration::try_from_secs_f64(text(bytes).trim().parse().ok()?).ok()
}

fn port(number: i64) -> Result<u16, CliError> {
    u16::try_from(number).map_err(|_| CliError::failed("Invalid server port."))
}

fn mode(options: &mut Options, mode: Mode) {
    options.mode = Some(options.mode.map_or(mode, |other| other.min(mode)));
}

fn set_json_format(options: &mut Options, format: OutputFormat) {
    options.printer.format = format;
    if options.resp3 == Resp3::No {
        options.resp3 = Resp3::IfPossible;
    }
}

/// Rejects the `--cluster` options.
pub(super) const NO_CLUSTER: CheckedSetter = |_, _| {
    Err(CliError::failed(
        "Redis Cluster management is not supported. Use `steadfast cluster` to show the cluster's \
         status or change its members, and `steadfast shard` to create or check shards.",
    ))
};
const NO_REPLICA: CheckedSetter = |_, _| {
    Err(CliError::failed(
        "Replica mode is not supported. Use MONITOR to see the commands of a node's clients, or \
         PSUBSCRIBE '__keyevent@*__:*' to see changes.",
    ))
};
const NO_DEBUGGER: CheckedSetter = |_, _| {
    Err(CliError::failed(
        "The Lua debugger is not supported. Use redis.log() to write to the node's log, or return \
         values from the script.",
    ))
};
const NO_CIPHERS: CheckedSetter = |_, _| {
    Err(CliError::failed(
        "Cipher selection is not supported, because only secure ciphers are offered. Remove this \
         option.",
    ))
};

/// The options, in the order that `--help` lists them.
pub(super) const OPTIONS: &[OptionSpec] = &[
    option(
        &["-h", "--host"],
        "hostname",
        "Host to connect to (default: 127.0.0.1).",
        |options, value| options.endpoint.host = text(value),
    ),
    checked(&["-p", "--port"], "port", "Port to connect to (default: 6379).", |options, value| {
        options.endpoint.port = port(number(value))?;
        Ok(())
    }),
    checked(
        &["-t"],
        "timeout",
        "Connection timeout in seconds. Use 0 for the system default.",
        |options, value| {
            let timeout = seconds(value);
            let duration =
                timeout.ok_or_else(|| CliError::failed("Invalid connection timeout for -t."))?;
            options.endpoint.connect_timeout = Some(duration).filter(|timeout| !timeout.is_zero());
            Ok(())
        },
    ),
    option(
        &["-s"],
        "socket",
        "Connect to this Unix socket instead of a host and port.",
        |options, value| options.endpoint.socket = Some(path(value)),
    ),
    option(
        &["-a", "--pass"],
        "password",
        "Password to authenticate with. Other users of this machine may be able to see it, so \
         prefer setting REDISCLI_AUTH or REDIS_PASSWORD.",
        |options, value| options.password = Some(value.into()),
    ),
    option(&["--user"], "username", "ACL user to authenticate as.", |options, value| {
        options.user = Some(value.into());
    }),
    flag(&["--askpass"], "Prompt for the password.", |options| options.asks_password = true),
    checked(
        &["-u", "--uri"],
        "uri",
        "Connect with a URI: redis://user:password@host:port/db, or rediss:// for TLS.",
        |options, value| {
            let uri = uri::parse(value).map_err(|error| CliError::failed(error.to_string()))?;
            options.endpoint.tls.tls |= uri.is_tls;
            options.endpoint.host = uri.host.unwrap_or_else(|| options.endpoint.host.clone());
            options.endpoint.port = uri.port.map(number).map_or(Ok(options.endpoint.port), port)?;
            options.user = uri.user.or_else(|| options.user.take());
            options.password = uri.password.or_else(|| options.password.take());
            options.db = uri.db.map_or(options.db, number);
            Ok(())
        },
    ),
    option(
        &["-r"],
        "repeat",
        "Run the command this many times. -1 repeats it forever.",
        |options, value| options.repeat = number(value),
    ),
    option(
        &["-i"],
        "interval",
        "Seconds to wait between repetitions (-r), between the steps of --stat and --scan, and \
         after every 100 steps of --bigkeys, --memkeys and --hotkeys.",
        |options, value| {
            options.interval = seconds(value).unwrap_or_default(); // like atof in redis-cli
        },
    ),
    option(&["-n"], "db", "Database to select (default: 0).", |options, value| {
        options.db = number(value);
    }),
    flag(&["-2"], "Use the RESP2 protocol.", |options| options.resp2 = true),
    flag(&["-3"], "Use the RESP3 protocol.", |options| options.resp3 = Resp3::Yes),
    checked(&["-x"], "", "Append standard input as the last argument.", |options, _| {
        options.input = match options.input {
            StdinArg::Named(_) => {
                return Err(CliError::failed("Options -x and -X are mutually exclusive."));
            }
            _ => StdinArg::Last,
        };
        Ok(())
    }),
    checked(
        &["-X"],
        "tag",
        "Replace the argument that equals this tag with standard input.",
        |options, value| {
            options.input = match options.input {
                StdinArg::Last => {
                    return Err(CliError::failed("Options -x and -X are mutually exclusive."));
                }
                _ => StdinArg::Named(value.into()),
            };
            Ok(())
        },
    ),
    option(
        &["-d"],
        "delimiter",
        "Separator between elements in raw output (default: \\n).",
        |options, value| options.printer.element_delimiter = value.into(),
    ),
    option(
        &["-D"],
        "delimiter",
        "Terminator after each reply in raw output (default: \\n).",
        |options, value| options.printer.reply_delimiter = value.into(),
    ),
    flag(&["-c"], "Follow Redis Cluster redirects (MOVED and ASK).", |options| {
        options.follows_redirects = true;
    }),
    flag(&["-e"], "Exit with status 1 if the server replies with an error.", |options| {
        options.fails_on_errors = true;
    }),
    flag(&["-4"], "Try the host's IPv4 addresses first.", |options| {
        options.endpoint.prefers_ipv4 = Some(true);
    }),
    flag(&["-6"], "Try the host's IPv6 addresses first.", |options| {
        options.endpoint.prefers_ipv4 = Some(false);
    }),
    flag(&["--tls"], "Connect with TLS.", |options| options.endpoint.tls.tls = true),
    option(&["--sni"], "host", "Server name to request in the TLS handshake.", |options, value| {
        options.endpoint.tls.sni = Some(text(value));
    }),
    option(
        &["--cacert"],
        "file",
        "File of trusted CA certificates (default: the system's trust store).",
        |options, value| options.endpoint.tls.cacert = Some(path(value)),
    ),
    option(&["--cacertdir"], "dir", "Directory of trusted CA certificates.", |options, value| {
        options.endpoint.tls.cacertdir = Some(path(value));
    }),
    flag(&["--insecure"], "Do not verify the server's certificate.", |options| {
        options.endpoint.tls.insecure = true;
    }),
    option(
        &["--cert"],
        "file",
        "Client certificate to present to the server.",
        |options, value| options.endpoint.tls.cert = Some(path(value)),
    ),
    option(&["--key"], "file", "Private key of the client certificate.", |options, value| {
        options.endpoint.tls.key = Some(path(value));
    }),
    checked(&["--tls-ciphers"], "list", "", NO_CIPHERS),
    checked(&["--tls-ciphersuites"], "list", "", NO_CIPHERS),
    flag(
        &["--raw"],
        "Print replies without formatting (the default for pipes and files).",
        |options| options.printer.format = OutputFormat::Raw,
    ),
    flag(
        &["--no-raw"],
        "Use terminal-style formatting even when writing to a pipe or file.",
        |options| options.printer.format = OutputFormat::Standard,
    ),
    flag(
        &["--quoted-input"],
        "Parse arguments as quoted strings, as the prompt does.",
        |options| options.quoted_input = true,
    ),
    flag(&["--csv"], "Print replies as CSV.", |options| options.printer.format = OutputFormat::Csv),
    flag(&["--json"], "Print replies as JSON. Uses RESP3 unless -2 is given.", |options| {
        set_json_format(options, OutputFormat::Json);
    }),
    flag(&["--quoted-json"], "Print replies as JSON, escaping all non-ASCII bytes.", |options| {
        set_json_format(options, OutputFormat::QuotedJson);
    }),
    option(
        &["--show-pushes"],
        "yn",
        "Show or hide push messages (default: yes on a terminal).",
        |options, value| match value.first().map(u8::to_ascii_lowercase) {
            Some(b'y') => options.shows_pushes = true,
            Some(b'n') => options.shows_pushes = false,
            _ => print_error(&format!(
                "Unknown --show-pushes value '{}' (valid: '[y]es', '[n]o')",
                text(value)
            )),
        },
    ),
    flag(&["--stat"], "Print server statistics at regular intervals.", |options| {
        mode(options, Mode::Stat);
    }),
    flag(
        &["--latency"],
        "Measure PING latency. On a terminal, runs until interrupted. Otherwise, runs for one \
         second or for the interval set by -i.",
        |options| mode(options, Mode::Latency),
    ),
    flag(
        &["--latency-history"],
        "Measure PING latency, starting a new line every 15 seconds or at the interval set by -i.",
        |options| {
            options.keeps_history = true;
            mode(options, Mode::Latency);
        },
    ),
    flag(
        &["--latency-dist"],
        "Draw the PING latency distribution in 256 colors, every second or at the interval set by \
         -i.",
        |options| mode(options, Mode::LatencyDist),
    ),
    flag(&["--mono"], "Use shades of gray for --latency-dist.", |options| options.is_mono = true),
    option(
        &["--lru-test"],
        "keys",
        "Measure the cache hit rate over this many keys, with 80% of the reads going to 20% of \
         the keys.",
        |options, value| {
            options.lru_keys = number(value);
            mode(options, Mode::LruTest);
        },
    ),
    checked(&["--replica", "--slave"], "", "", NO_REPLICA),
    option(
        &["--rdb"],
        "filename",
        "Save the server's data to an RDB file, or to standard output with -.",
        |options, value| {
            options.dump = Some(path(value));
            mode(options, Mode::Dump);
        },
    ),
    option(
        &["--functions-rdb"],
        "filename",
        "Save only the function libraries to an RDB file.",
        |options, value| {
            options.dump = Some(path(value));
            mode(options, Mode::Functions);
        },
    ),
    flag(
        &["--pipe"],
        "Stream RESP commands from standard input, and count the replies.",
        |options| mode(options, Mode::Pipe),
    ),
    option(
        &["--pipe-timeout"],
        "n",
        "Once --pipe has sent all input, fail if no reply arrives for this many seconds (default: \
         30). 0 waits forever.",
        |options, value| options.pipe_timeout = number(value),
    ),
    flag(&["--bigkeys"], "Find the keys with the most elements.", |options| {
        mode(options, Mode::BigKeys);
    }),
    flag(&["--memkeys"], "Find the keys that use the most memory.", |options| {
        options.samples = 0;
        mode(options, Mode::MemKeys);
    }),
    option(
        &["--memkeys-samples"],
        "n",
        "Run --memkeys, sampling this many elements of each key.",
        |options, value| {
            options.samples = number(value);
            mode(options, Mode::MemKeys);
        },
    ),
    flag(
        &["--hotkeys"],
        "Find the most frequently used keys. Without an LFU maxmemory-policy, these are the keys that were recently read most.",
        |options| mode(options, Mode::HotKeys),
    ),
    flag(&["--scan"], "Print every key name, iterating with SCAN.", |options| {
        mode(options, Mode::Scan);
    }),
    option(
        &["--pattern"],
        "pat",
        "Limit --scan, --bigkeys, --memkeys and --hotkeys to keys that match this pattern \
         (default: *).",
        |options, value| options.pattern = Some(value.into()),
    ),
    option(
        &["--count"],
        "count",
        "Number of keys to examine in each SCAN call (default: 10).",
        |options, value| options.count = number(value),
    ),
    checked(
        &["--quoted-pattern"],
        "pat",
        "Like --pattern, but parsed as a quoted string.",
        |options, value| {
            let invalid =
                || CliError::failed("Invalid quoted string specified for --quoted-pattern.");
            options.pattern = Some(unquoted(value).ok_or_else(invalid)?);
            Ok(())
        },
    ),
    option(
        &["--intrinsic-latency"],
        "sec",
        "Measure the scheduling latency of this machine for this many seconds.",
        |options, value| {
            options.intrinsic_seconds = number(value);
            mode(options, Mode::IntrinsicLatency);
        },
    ),
    option(
        &["--eval"],
        "file",
        "Run the Lua script in this file. Pass its keys, then a comma, then its arguments.",
        |options, value| options.script = Some(path(value)),
    ),
    checked(&["--ldb"], "", "", NO_DEBUGGER),
    checked(&["--ldb-sync-mode"], "", "", NO_DEBUGGER),
    checked(&["--cluster"], "command", "", NO_CLUSTER),
    flag(&["--verbose"], "Accepted for compatibility, and ignored.", |_| {}),
    flag(
        &["--no-auth-warning"],
        "Suppress the warning about passwords on the command line.",
        |options| options.warns_about_password = false,
    ),
    checked(&["--help"], "", "Print this help.", |_, _| help()),
    checked(&["--version", "-v"], "", "Print the version.", |_, _| {
        write_stdout(format!("redis-cli {}\n", version()))?;
        Err(CliError::silent(0))
    }),
];
