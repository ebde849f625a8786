//! Prepares a command's arguments for display: redacts secrets and shortens long commands.

use steadfast_core::spec::Flags;

use super::RunningCommand;
use crate::config::is_secret;

/// The number of arguments kept per command, and of bytes kept per argument.
pub(super) const ARGS_MAX: usize = 32;
const ARG_BYTES_MAX: usize = 128;
const REDACTED: &[u8] = b"(redacted)";

/// Returns the arguments with `(redacted)` in place of those that may be passwords. If a command
/// that can take a password has failed, the password could be in any position.
pub(super) fn without_secrets<'a>(
    command: RunningCommand,
    argv: &[&'a [u8]],
    has_failed: bool,
) -> Vec<&'a [u8]> {
    let hides_all = command.flags.contains(Flags::SECRET_ARGUMENTS)
        || has_failed && command.flags.intersects(Flags::ADMIN | Flags::NO_AUTH);
    let is = |arg: Option<&&[u8]>, name: &str| {
        arg.is_some_and(|arg| arg.eq_ignore_ascii_case(name.as_bytes()))
    };
    let is_hidden = |at: usize| match command.name {
        name if hides_all => at >= name.split('|').count(),
        "HELLO" => {
            let (mut option, mut auth_end) = (2, 0);
            while option < at {
                let is_auth = is(argv.get(option), "AUTH");
                auth_end = if is_auth { option + 2 } else { 0 };
                option +=
                    if is_auth { 3 } else { 1 + usize::from(is(argv.get(option), "SETNAME")) };
            }
            (2..=auth_end).contains(&at)
        }
        "CONFIG|SET" => {
            at >= 3 && at % 2 == 1 && argv.get(at - 1).is_some_and(|name| is_secret(name))
        }

        _ => false,
    };
    argv.iter().enumerate().map(|(at, arg)| if is_hidden(at) { REDACTED } else { *arg }).collect()
}

/// Truncates arguments to SLOWLOG's limits on number and length, and notes how much was omitted.
/// `count` is the total number of arguments, and `args` may hold only a prefix of them.
pub(super) fn shortened(args: &[&[u8]], count: usize) -> Vec<Vec<u8>> {
    let shown = if count > ARGS_MAX { ARGS_MAX - 1 } else { count };
    let mut short: Vec<Vec<u8>> = args
        .iter()
        .take(shown)
        .map(|arg| match arg.get(..ARG_BYTES_MAX) {
            Some(start) if arg.len() > ARG_BYTES_MAX => {
                let more = arg.len() - ARG_BYTES_MAX;
                [start, format!("... ({more} more bytes)").as_bytes()].concat()
            }
            _ => arg.to_vec(),
        })
        .collect();
    if count > shown {
        short.push(format!("... ({} more arguments)", count - shown).into_bytes());
    }
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redacted(name: &'static str, line: &str) -> String {
        let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let flags = crate::commands::find(&argv).expect("the command exists").flags();
        let args = without_secrets(RunningCommand { name, flags }, &argv, false);
        args.iter().map(|arg| String::from_utf8_lossy(arg)).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn secrets_are_redacted() {
        for (name, line, shown) in [
            ("AUTH", "auth pw", "auth (redacted)"),
            ("AUTH", "AUTH me pw", "AUTH (redacted) (redacted)"),
            ("HELLO", "HELLO 3", "HELLO 3"),
            (
                "HELLO",
                "HELLO 3 SETNAME x auth me pw",
                "HELLO 3 SETNAME x auth (redacted) (redacted)",
            ),
            (
                "HELLO",
                "HELLO 3 SETNAME auth AUTH me x AUTH me pw",
                "HELLO 3 SETNAME auth AUTH (redacted) (redacted) AUTH (redacted) (redacted)",
            ),
            (
                "CONFIG|SET",
                "CONFIG SET port 1 RequirePass pw timeout 3",
                "CONFIG SET port 1 RequirePass (redacted) timeout 3",
            ),
            ("CONFIG|GET", "CONFIG GET requirepass", "CONFIG GET requirepass"),
            ("ACL|SETUSER", "ACL SETUSER me >pw", "ACL SETUSER (redacted) (redacted)"),
            ("SET", "SET auth pw", "SET auth pw"),
        ] {
            assert_eq!(redacted(name, line), shown);
        }
    }

    #[test]
    fn args_are_shortened_as_in_redis() {
        let long = vec![b'x'; 130];
        let args = [long.as_slice(); 32];
        let short = shortened(&args, 32);
        assert_eq!(short.len(), 32);
        assert!(short[0].ends_with(b"x... (2 more bytes)") && short[0].len() == 146);
        let more = [b"x".as_slice(); 40];
        assert_eq!(shortened(&more, 40).len(), 32);
        assert_eq!(shortened(&more, 40)[31], b"... (9 more arguments)");
    }
}
