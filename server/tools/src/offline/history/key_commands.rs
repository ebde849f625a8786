//! Describes a request as far as it concerns one key. The history of a key is passed on to people
//! who may not see other keys, so an argument is shown only if it is known to belong to that key.

use steadfast_core::commands::resolve;
use steadfast_core::entry::{Call, Request, RequestBody};
use steadfast_core::script::sha1_hex;
use steadfast_core::spec::{CommandSpec, Flags, Keys};
use steadfast_core::txn::Handler;

use crate::offline::logged_requests::{commands, database, shown, transaction_summary};

/// The most arguments that are shown for each command.
const SHOWN_ARGUMENTS_MAX: usize = 16;
/// Stands for arguments that are left out.
const OMITTED: &str = "...";
/// Where the inner command of FENCED begins.
const FENCED_COMMAND_AT: usize = 3;

/// Describes requests for the history of one key.
#[derive(Clone, Copy)]
pub(super) struct KeyCommands<'a> {
    pub(super) db: usize,
    pub(super) key: &'a [u8],
    pub(super) shows_values: bool,
}

impl KeyCommands<'_> {
    /// Describes a request in one line.
    pub(super) fn describe(self, request: &Request<'_>) -> String {
        match &request.body {
            RequestBody::Command(call) => self.describe_call(call),
            RequestBody::Transaction(transaction) => {
                let calls = transaction.calls().filter(|call| self.may_change_key(call));
                transaction_summary(transaction, calls.map(|call| self.describe_call(&call)))
            }
            RequestBody::Unblock { .. } | RequestBody::Control(_) => commands(request, 0),
        }
    }

    /// Returns whether a call names the key, or can change keys without naming them.
    fn may_change_key(self, call: &Call<'_>) -> bool {
        let argv: Vec<_> = call.arguments().collect();
        resolve(&argv).is_ok_and(|spec| {
            matches!(spec.handler, Handler::Script { .. })
                || matches!(spec.keys, Keys::None | Keys::Fenced { .. }) && spec.writes_data()
                || spec.keys.extract(&argv).any(|key| key == self.key)
        })
    }

    fn describe_call(self, call: &Call<'_>) -> String {
        let argv: Vec<_> = call.arguments().collect();
        self.describe_command(&argv, usize::from(call.db) == self.db) + &database(call)
    }

    fn describe_command(self, mut argv: &[&[u8]], is_in_database: bool) -> String {
        let mut words = Vec::new();
        let spec = loop {
            let Ok(spec) = resolve(argv) else { return "an invalid command".to_owned() };
            words.push(spec.name.replace('|', " "));
            let Keys::Fenced { .. } = spec.keys else { break spec };
            words.truncate(1); // a client can nest FENCED without a limit
            argv = &argv[FENCED_COMMAND_AT..];
        };
        if spec.name.starts_with("LOAD|") {
            return "a restore, undo or import".to_owned();
        }
        if let Handler::Script { .. } = spec.handler {
            // Neither the text of a script nor its arguments can be assigned to a key.
            words.push(script(spec, argv[1]));
        } else if is_in_database {
            words.extend(self.arguments(spec, argv));
        }
        words.join(" ")
    }

    /// Returns the key and the arguments that belong to it, or nothing if the key is not named.
    fn arguments(self, spec: &CommandSpec<Handler>, argv: &[&[u8]]) -> Vec<String> {
        let positions = spec.keys.positions(argv).unwrap_or_default();
        // Of several values for the same key, the last one counts.
        let Some(&at) = positions.iter().rfind(|at| argv[**at] == self.key) else {
            return Vec::new();
        };
        let all = spec.name.split('|').count()..argv.len();
        let own = match spec.keys {
            _ if !self.shows_values => at..at + 1,
            Keys::Sort => at..at + 1, // its patterns name other keys
            _ if positions.iter().all(|at| argv[*at] == self.key) => all.clone(),
            Keys::Range { step, .. } => at..argv.len().min(at + step),
            Keys::CountedPairs { .. } => at..argv.len().min(at + 2),
            _ => at..at + 1,
        };
        let end = own.end.min(own.start + SHOWN_ARGUMENTS_MAX);
        let quoted = argv[own.start..end].iter().map(|it| format!("\"{}\"", shown(it)));
        let omitted = |is_omitted: bool| is_omitted.then(|| OMITTED.to_owned()).into_iter();
        omitted(own.start > all.start).chain(quoted).chain(omitted(end < all.end)).collect()
    }
}

/// Identifies the script or the function that a command runs. `first` is its first argument.
fn script(spec: &CommandSpec<Handler>, first: &[u8]) -> String {
    if spec.flags.contains(Flags::RUNS_LIBRARY) {
        format!("of function {}", shown(first))
    } else if spec.flags.contains(Flags::SCRIPT_BY_SHA) {
        format!("of script {}", shown(first))
    } else {
        format!("of script {}", shown(&sha1_hex(first)))
    }
}

#[cfg(test)]
mod tests {
    use steadfast_core::base::stamp::UnixMillis;
    use steadfast_core::entry::{decode_whole_batch, push_command, push_transaction};

    use super::*;

    /// Describes commands that are separated by commas. Several of them form a transaction.
    fn describe(db: u16, lines: &str, shows_values: bool) -> String {
        let words = |line: &str| line.split(' ').map(Vec::from).collect::<Vec<_>>();
        let calls: Vec<_> = lines.split(", ").map(|line| (db, words(line))).collect();
        let mut batch = Vec::new();
        if let [(_, argv)] = &calls[..] {
            let argv: Vec<_> = argv.iter().map(Vec::as_slice).collect();
            push_command(&mut batch, 1, UnixMillis(0), db, &argv);
        } else {
            push_transaction(&mut batch, 1, UnixMillis(0), &[], &calls);
        }
        let requests = decode_whole_batch(&batch).expect("the batch is valid");
        KeyCommands { db: 0, key: b"k", shows_values }.describe(&requests[0])
    }

    #[test]
    fn other_keys_and_their_values_are_left_out() {
        let far = format!("{}SET k v", "SET other secret, ".repeat(20));
        for (lines, expected) in [
            ("set k v EX 5", r#"SET "k" "v" "EX" "5""#),
            ("SET other k", "SET"),
            ("MSET other secret k v more secret", r#"MSET ... "k" "v" ..."#),
            ("MSET k old other k k new", r#"MSET ... "k" "new""#),
            ("MSETEX 2 k v other secret EX 5", r#"MSETEX ... "k" "v" ..."#),
            ("JSON.MSET other $ 1 k $ 2", r#"JSON.MSET ... "k" "$" "2""#),
            ("DEL other k more", r#"DEL ... "k" ..."#),
            ("RENAME other k", r#"RENAME ... "k""#),
            ("BLPOP k other 0", r#"BLPOP "k" ..."#),
            ("SORT k BY other STORE k", r#"SORT ... "k""#),
            ("XGROUP CREATE k group 0", r#"XGROUP CREATE "k" "group" "0""#),
            ("FENCED lock 7 MSET other secret k v", r#"FENCED MSET ... "k" "v""#),
            ("FENCED k 7 SET other secret", "FENCED SET"),
            ("EVAL secret 1 k secret", "EVAL of script e5e9fa1ba31ecd1ae84f75caaa474f3a663f05f4"),
            ("EVALSHA 12ab 2 other k secret", "EVALSHA of script 12ab"),
            ("FCALL pay 1 k secret", "FCALL of function pay"),
            ("LOAD KEYS EVICT secret", "a restore, undo or import"),
            ("SET other secret, INCR k, FLUSHDB", r#"MULTI: INCR "k", FLUSHDB, 1 more command"#),
            (&far, r#"MULTI: SET "k" "v", 20 more commands"#),
        ] {
            assert_eq!(describe(0, lines, true), expected);
        }
        assert_eq!(describe(1, "SET k secret, MOVE k 0", true), "MULTI: SET in db 1, MOVE in db 1");
        assert_eq!(describe(0, "MSET other secret k v", false), r#"MSET ... "k" ..."#);
    }
}
