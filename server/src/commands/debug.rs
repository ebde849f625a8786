//! The DEBUG subcommands that client test suites use. None of them changes replicated state or
//! stops the node.

use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::machine::ReadOutcome;

use super::{Context, LocalOutcome};
use crate::client::session::Session;

type Result<T> = core::result::Result<T, ReplyError>;

const NOT_ALLOWED: ReplyError = ReplyError::from_static(
    "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it from a local connection, \
     otherwise you need to set this option in the configuration file, and then restart the server.",
);

/// The overhead of a DUMP payload: the type byte, the RDB version and the checksum.
const DUMP_FRAME_BYTES: usize = 11;

const HELP: [&str; 17] = [
    "DEBUG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ERROR <string>",
    "    Fail with the error text <string>.",
    "LOG <message>",
    "    Log <message> as a warning on this node.",
    "OBJECT <key>",
    "    Show the encoding, serialized length and idle time of <key> on this node.",
    "PROTOCOL <type>",
    "    Return a sample value of the RESP3 type <type>.",
    "RELOAD",
    "    No effect, because the data is already on disk.",
    "SLEEP <seconds>",
    "    Block this node's event loop for <seconds>, which may be fractional.",
    "DICT-RESIZING, PAUSE-CRON, QUICKLIST-PACKED-THRESHOLD, SET-ACTIVE-EXPIRE <value>",
    "    Accepted for compatibility and ignored.",
    "HELP",
    "    Show this list of subcommands.",
];

pub(super) fn debug(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    if !node.config().mode.debug_command.allows(session.endpoints.client.is_local()) {
        return Err(NOT_ALLOWED);
    }
    let [_, name, arguments @ ..] = argv else { return Err(ReplyError::SYNTAX) };
    match (&*name.to_ascii_uppercase(), arguments) {
        (b"ERROR", [text]) => Err(ReplyError::new(one_line(text))),
        (b"HELP", []) => Ok(Reply::Array(HELP.map(Reply::status).into())),
        (b"LOG", [text]) => {
            tracing::warn!("DEBUG LOG: {}", one_line(text));
            Ok(Reply::Ok)
        }
        (b"OBJECT", [key, ..]) => object(node, session.db, key),
        (b"PROTOCOL", [kind]) => protocol(session, kind),
        (b"SLEEP", [seconds]) => {
            // Redis treats an invalid number as zero.
            let seconds = one_line(seconds).parse().unwrap_or(0.0);
            node.front
                .env
                .process()
                .sleep(Duration::try_from_secs_f64(seconds).unwrap_or_default());
            Ok(Reply::Ok)
        }
        (b"RELOAD", [])
        | (
            b"DICT-RESIZING" | b"PAUSE-CRON" | b"QUICKLIST-PACKED-THRESHOLD" | b"SET-ACTIVE-EXPIRE",
            [_],
        ) => Ok(Reply::Ok),
        _ => Err(ReplyError::new(format!(
            "ERR unknown subcommand or wrong number of arguments for '{:.128}'. Try DEBUG HELP.",
            one_line(name)
        ))),
    }
}

fn one_line(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace(['\r', '\n'], " ")
}

fn object(node: &Context<'_>, db: usize, key: &[u8]) -> Result<Reply<'static>> {
    let machine = node.machine();
    let read = |argv: &[&[u8]]| match machine.read(db, argv, machine.last_stamp().time, 0) {
        ReadOutcome::Reply(reply) => reply.into_owned(),
        ReadOutcome::AwaitStamp(_) => Reply::Nil,
    };
    let Reply::Bulk(encoding) = read(&[b"OBJECT", b"ENCODING", key]) else {
        return Err(ReplyError::from_static("ERR no such key"));
    };
    let idle = if let Reply::Int(idle) = read(&[b"OBJECT", b"IDLETIME", key]) { idle } else { 0 };
    let length = match read(&[b"DUMP", key]) {
        Reply::Bulk(payload) => payload.len().saturating_sub(DUMP_FRAME_BYTES),
        Reply::Error(error) => return Err(error),
        _ => 0,
    };
    let used_at =
        (node.view().wall_us() / 1_000_000).saturating_sub(idle.unsigned_abs()) & 0xFF_FFFF;
    let text = format!(
        "Value at:0x0 refcount:1 encoding:{} serializedlength:{length} lru:{used_at} lru_seconds_idle:{idle}",
        one_line(&encoding)
    );
    Ok(Reply::Status(text.into_bytes().into()))
}

/// Returns the same values as Redis, because client tests compare them.
fn protocol(session: &Session, kind: &[u8]) -> Result<Reply<'static>> {
    let text = |text: &'static str| Reply::bulk(text.as_bytes());
    let numbers = || (0..3).map(Reply::Int).collect();
    let speaks_resp3 = session.protocol == crate::resp::Protocol::Resp3;
    Ok(match &*kind.to_ascii_lowercase() {
        b"string" => text("Hello World"),
        b"integer" => Reply::Int(12345),
        b"double" => Reply::Decimal(b"3.141".as_slice().into()),
        b"bignum" => Reply::BigNumber(b"1234567999999999999999999999999999999".as_slice().into()),
        b"null" => Reply::Nil,
        b"array" => Reply::Array(numbers()),
        b"set" => Reply::Set(numbers()),
        b"map" => Reply::Map((0..3).map(|key| (Reply::Int(key), Reply::Bool(key == 1))).collect()),
        b"attrib" => text("Some real reply following the attribute"),
        b"push" if speaks_resp3 => Reply::Several(vec![
            text("Some real reply following the push reply"),
            Reply::Push(vec![text("server-cpu-usage"), Reply::Int(42)]),
        ]),
        b"push" => {
            return Err(ReplyError::from_static("ERR RESP2 is not supported by this command"));
        }
        b"verbatim" => Reply::Verbatim(b"This is a verbatim\nstring".as_slice().into()),
        b"true" => Reply::Bool(true),
        b"false" => Reply::Bool(false),
        _ => {
            return Err(ReplyError::from_static(
                "ERR Wrong protocol type name. Please use one of the following: \
                 string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
            ));
        }
    })
}
