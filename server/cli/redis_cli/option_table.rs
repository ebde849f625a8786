//! The options of redis-cli, one row each, in the order of `--help`. What makes no sense here has a row as well, which says what to use
//! instead.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Duration;

use super::options::{Input, Mode, Options, Resp3, help};
use super::print::{Form, complain, say};
use super::quote::{leading_number, unquoted};
use super::uri;
use super::{Stop, version};

pub(super) type Set = fn(&mut Options, &[u8]) -> Result<(), Stop>;

/// An option.
pub(super) struct Row {
    /// Its names, the first of which is shown.
    pub(super) names: &'static [&'static str],
    /// What its value is called; empty if it has none.
    pub(super) value: &'static str,
    /// Empty if there is nothing to choose it for: it is refused, and not shown.
    pub(super) about: &'static str,
    pub(super) set: Set,
}

const fn row(
    names: &'static [&'static str],
    value: &'static str,
    about: &'static str,
    set: Set,
) -> Row {
    Row { names, value, about, set }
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

/// A time in seconds, with decimals.
fn seconds(bytes: &[u8]) -> Option<Duration> {
    Duration::try_from_secs_f64(text(bytes).trim().parse().ok()?).ok()
}

fn port(number: i64) -> Result<u16, Stop> {
    u16::try_from(number).map_err(|_| Stop::failed("Invalid server port."))
}

fn mode(options: &mut Options, mode: Mode) {
    options.mode = Some(options.mode.map_or(mode, |other| other.min(mode)));
}

fn in_json(options: &mut Options, form: Form) {
    options.printer.form = form;
    if options.resp3 == Resp3::No {
        options.resp3 = Resp3::IfPossible;
    }
}

/// What makes no sense here, and what to use instead.
pub(super) const NO_CLUSTER: Set = |_, _| {
    Err(Stop::failed(
        "There is no Redis Cluster to manage here: nodes form theirs by themselves. `steadfast cluster` shows it and changes its members.",
    ))
};
const NO_REPLICA: Set = |_, _| {
    Err(Stop::failed(
        "Nobody can follow a node as a replica. MONITOR shows the commands of a node's clients, SUBSCRIBE '__keyevent@*__:*' what changes.",
    ))
};
const NO_DEBUGGER: Set = |_, _| {
    Err(Stop::failed(
        "There is no Lua debugger. redis.log() writes to the log of the node, and a script can return what it holds.",
    ))
};
const NO_CIPHERS: Set = |_, _| {
    Err(Stop::failed("Ciphers can't be chosen: all that are offered are safe. Leave this out."))
};

/// The options, in the order of `--help`.
pub(super) const ROWS: &[Row] = &[
    row(&["-h"], "hostname", "The server's host (127.0.0.1).", |it, value| {
        it.place.host = text(value);
        Ok(())
    }),
    row(&["-p"], "port", "The server's port (6379).", |it, value| {
        it.place.port = port(number(value))?;
        Ok(())
    }),
    row(
        &["-t"],
        "timeout",
        "How long connecting may take, in seconds; 0 is as long as the system tries.",
        |it, value| {
            let patience = seconds(value);
            let patience =
                patience.ok_or_else(|| Stop::failed("Invalid connection timeout for -t."))?;
            it.place.patience = Some(patience).filter(|patience| !patience.is_zero());
            Ok(())
        },
    ),
    row(&["-s"], "socket", "The server's Unix socket, instead of host and port.", |it, value| {
        it.place.socket = Some(path(value));
        Ok(())
    }),
    row(
        &["-a", "--pass"],
        "password",
        "Password. Others on the machine can see it: REDISCLI_AUTH or REDIS_PASSWORD in the environment is safer, and is taken without this.",
        |it, value| {
            it.password = Some(value.into());
            Ok(())
        },
    ),
    row(&["--user"], "username", "The user whose password it is.", |it, value| {
        it.user = Some(value.into());
        Ok(())
    }),
    row(&["--askpass"], "", "Ask for the password.", |it, _| {
        it.asks_password = true;
        Ok(())
    }),
    row(
        &["-u"],
        "uri",
        "All at once: redis://user:password@host:port/db, or rediss:// for TLS.",
        |it, value| {
            let found = uri::parse(value)?;
            it.place.tls.tls |= found.is_tls;
            it.place.host = found.host.unwrap_or_else(|| it.place.host.clone());
            it.place.port = found.port.map_or(Ok(it.place.port), port)?;
            it.user = found.user.or_else(|| it.user.take());
            it.password = found.password.or_else(|| it.password.take());
            it.db = found.db.unwrap_or(it.db);
            Ok(())
        },
    ),
    row(&["-r"], "repeat", "Send the command so many times; -1 is without end.", |it, value| {
        it.repeat = number(value);
        Ok(())
    }),
    row(
        &["-i"],
        "interval",
        "Seconds between commands with -r, between the steps of --stat and --scan, and after each 100 steps of --bigkeys and its kin.",
        |it, value| {
            it.interval = seconds(value).unwrap_or_default(); // as atof in redis-cli
            Ok(())
        },
    ),
    row(&["-n"], "db", "The database (0).", |it, value| {
        it.db = number(value);
        Ok(())
    }),
    row(&["-2"], "", "Speak RESP2.", |it, _| {
        it.resp2 = true;
        Ok(())
    }),
    row(&["-3"], "", "Speak RESP3.", |it, _| {
        it.resp3 = Resp3::Yes;
        Ok(())
    }),
    row(&["-x"], "", "The last argument is what standard input holds.", |it, _| {
        it.input = match it.input {
            Input::Named(_) => {
                return Err(Stop::failed("Options -x and -X are mutually exclusive."));
            }
            _ => Input::Last,
        };
        Ok(())
    }),
    row(&["-X"], "tag", "The argument that reads so is what standard input holds.", |it, value| {
        it.input = match it.input {
            Input::Last => return Err(Stop::failed("Options -x and -X are mutually exclusive.")),
            _ => Input::Named(value.into()),
        };
        Ok(())
    }),
    row(&["-d"], "delimiter", "What stands between elements in raw output (\\n).", |it, value| {
        it.printer.between = value.into();
        Ok(())
    }),
    row(&["-D"], "delimiter", "What stands behind answers in raw output (\\n).", |it, value| {
        it.printer.behind = value.into();
        Ok(())
    }),
    row(&["-c"], "", "Follow MOVED and ASK, as of a Redis Cluster.", |it, _| {
        it.follows_slots = true;
        Ok(())
    }),
    row(&["-e"], "", "End with 1 if the server answers an error.", |it, _| {
        it.fails_on_errors = true;
        Ok(())
    }),
    row(&["-4"], "", "Of a host's addresses, try those of IPv4 first.", |it, _| {
        it.place.prefers_ipv4 = Some(true);
        Ok(())
    }),
    row(&["-6"], "", "Of a host's addresses, try those of IPv6 first.", |it, _| {
        it.place.prefers_ipv4 = Some(false);
        Ok(())
    }),
    row(&["--tls"], "", "Speak TLS.", |it, _| {
        it.place.tls.tls = true;
        Ok(())
    }),
    row(&["--sni"], "host", "The name that the server is asked for.", |it, value| {
        it.place.tls.sni = Some(text(value));
        Ok(())
    }),
    row(
        &["--cacert"],
        "file",
        "Certificates of the authorities to believe; without them those of the system.",
        |it, value| {
            it.place.tls.cacert = Some(path(value));
            Ok(())
        },
    ),
    row(&["--cacertdir"], "dir", "A directory with such files.", |it, value| {
        it.place.tls.cacertdir = Some(path(value));
        Ok(())
    }),
    row(&["--insecure"], "", "Believe any certificate.", |it, _| {
        it.place.tls.insecure = true;
        Ok(())
    }),
    row(&["--cert"], "file", "A certificate to show to the server.", |it, value| {
        it.place.tls.cert = Some(path(value));
        Ok(())
    }),
    row(&["--key"], "file", "Its private key.", |it, value| {
        it.place.tls.key = Some(path(value));
        Ok(())
    }),
    row(&["--tls-ciphers"], "list", "", NO_CIPHERS),
    row(&["--tls-ciphersuites"], "list", "", NO_CIPHERS),
    row(&["--raw"], "", "Print nothing but what was answered, as into a pipe.", |it, _| {
        it.printer.form = Form::Raw;
        Ok(())
    }),
    row(&["--no-raw"], "", "Print for people, also into a pipe.", |it, _| {
        it.printer.form = Form::Standard;
        Ok(())
    }),
    row(&["--quoted-input"], "", "Arguments are quoted strings, as at the prompt.", |it, _| {
        it.quoted_input = true;
        Ok(())
    }),
    row(&["--csv"], "", "Print CSV.", |it, _| {
        it.printer.form = Form::Csv;
        Ok(())
    }),
    row(&["--json"], "", "Print JSON; by RESP3, unless there is -2.", |it, _| {
        in_json(it, Form::Json);
        Ok(())
    }),
    row(&["--quoted-json"], "", "Print JSON of ASCII alone.", |it, _| {
        in_json(it, Form::QuotedJson);
        Ok(())
    }),
    row(
        &["--show-pushes"],
        "yn",
        "Whether to print what comes without being asked for (yes on a terminal).",
        |it, value| {
            match value.first().map(u8::to_ascii_lowercase) {
                Some(b'y') => it.shows_pushes = true,
                Some(b'n') => it.shows_pushes = false,
                _ => complain(&format!(
                    "Unknown --show-pushes value '{}' (valid: '[y]es', '[n]o')",
                    text(value)
                )),
            }
            Ok(())
        },
    ),
    row(&["--stat"], "", "Print figures of the server again and again.", |it, _| {
        mode(it, Mode::Stat);
        Ok(())
    }),
    row(
        &["--latency"],
        "",
        "Measure how long PING takes: without end on a terminal, else for a second, or as long as -i says.",
        |it, _| {
            mode(it, Mode::Latency);
            Ok(())
        },
    ),
    row(
        &["--latency-history"],
        "",
        "The same, with a new line each 15 seconds, or as -i says.",
        |it, _| {
            it.keeps_history = true;
            mode(it, Mode::Latency);
            Ok(())
        },
    ),
    row(
        &["--latency-dist"],
        "",
        "The same as a spectrum, in 256 colours, each second or as -i says.",
        |it, _| {
            mode(it, Mode::LatencyDist);
            Ok(())
        },
    ),
    row(&["--mono"], "", "That spectrum in shades of grey.", |it, _| {
        it.is_mono = true;
        Ok(())
    }),
    row(
        &["--lru-test"],
        "keys",
        "Use the server as a cache of so many keys, 80 % of the reads going to 20 %.",
        |it, value| {
            it.lru_keys = number(value);
            mode(it, Mode::LruTest);
            Ok(())
        },
    ),
    row(&["--replica", "--slave"], "", "", NO_REPLICA),
    row(
        &["--rdb"],
        "filename",
        "Write all that the server holds to a file that Redis loads; - is standard output.",
        |it, value| {
            it.dump = Some(path(value));
            mode(it, Mode::Dump);
            Ok(())
        },
    ),
    row(
        &["--functions-rdb"],
        "filename",
        "Write the libraries of functions alone to such a file.",
        |it, value| {
            it.dump = Some(path(value));
            mode(it, Mode::Functions);
            Ok(())
        },
    ),
    row(
        &["--pipe"],
        "",
        "Send standard input, commands in the protocol, and count the answers.",
        |it, _| {
            mode(it, Mode::Pipe);
            Ok(())
        },
    ),
    row(
        &["--pipe-timeout"],
        "n",
        "Give up on --pipe if, all being sent, nothing is answered for so many seconds (30); 0 is never.",
        |it, value| {
            it.pipe_timeout = number(value);
            Ok(())
        },
    ),
    row(&["--bigkeys"], "", "Look for keys with many elements.", |it, _| {
        mode(it, Mode::BigKeys);
        Ok(())
    }),
    row(&["--memkeys"], "", "Look for keys that take much memory.", |it, _| {
        it.samples = 0;
        mode(it, Mode::MemKeys);
        Ok(())
    }),
    row(&["--memkeys-samples"], "n", "The same, by so many elements of each key.", |it, value| {
        it.samples = number(value);
        mode(it, Mode::MemKeys);
        Ok(())
    }),
    row(
        &["--hotkeys"],
        "",
        "Look for keys that are used often: only with a maxmemory-policy of LFU.",
        |it, _| {
            mode(it, Mode::HotKeys);
            Ok(())
        },
    ),
    row(&["--scan"], "", "List all keys, by SCAN.", |it, _| {
        mode(it, Mode::Scan);
        Ok(())
    }),
    row(
        &["--pattern"],
        "pat",
        "With --scan, --bigkeys and its kin: only keys like this (*).",
        |it, value| {
            it.pattern = Some(value.into());
            Ok(())
        },
    ),
    row(
        &["--count"],
        "count",
        "With the same: how many keys a step looks at (10).",
        |it, value| {
            it.count = number(value);
            Ok(())
        },
    ),
    row(&["--quoted-pattern"], "pat", "A pattern as a quoted string.", |it, value| {
        let wrong = || Stop::failed("Invalid quoted string specified for --quoted-pattern.");
        it.pattern = Some(unquoted(value).ok_or_else(wrong)?);
        Ok(())
    }),
    row(
        &["--intrinsic-latency"],
        "sec",
        "Measure for so many seconds how long the system keeps this process waiting.",
        |it, value| {
            it.intrinsic_seconds = number(value);
            mode(it, Mode::IntrinsicLatency);
            Ok(())
        },
    ),
    row(
        &["--eval"],
        "file",
        "Run the Lua script in this file. Arguments: its keys, a comma, its arguments.",
        |it, value| {
            it.script = Some(path(value));
            Ok(())
        },
    ),
    row(&["--ldb"], "", "", NO_DEBUGGER),
    row(&["--ldb-sync-mode"], "", "", NO_DEBUGGER),
    row(&["--cluster"], "command", "", NO_CLUSTER),
    row(&["--verbose"], "", "Taken, and without effect.", |_, _| Ok(())),
    row(&["--no-auth-warning"], "", "Do not warn of a password on the command line.", |it, _| {
        it.warns_of_password = false;
        Ok(())
    }),
    row(&["--help"], "", "Print this.", |_, _| help()),
    row(&["--version", "-v"], "", "Print the version.", |_, _| {
        say(format!("redis-cli {}\n", version()))?;
        Err(Stop::silent(0))
    }),
];
