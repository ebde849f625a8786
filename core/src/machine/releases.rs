//! Recognizes the commands that acknowledge a job or release a lock. A node accepts them while its
//! disk is full, because finished jobs would otherwise run again, and locks would stay taken.

use super::StateMachine;
use crate::base::cost::Work;
use crate::base::stamp::NEVER;
use crate::spec::{CommandSpec, Flags};
use crate::state::pubsub::Subscriber;
use crate::txn::Handler;
use crate::types::value::{CollectionRef, RecordRef};

/// The size limit for a call or the source of a script that releases a lock.
const SCRIPT_BYTES_MAX: usize = 4096;
/// A token is at least as long as a UUID in hex. The names of ordinary fields are shorter.
const FIELD_TOKEN_BYTES_MIN: usize = 32;

impl StateMachine {
    /// Returns whether a command looks like an acknowledgment or a release in the applied state.
    /// For `FENCED`, pass the inner command.
    pub fn is_release(
        &self,
        (client, db): (Subscriber, usize),
        spec: &CommandSpec<Handler>,
        argv: &[&[u8]],
    ) -> bool {
        let is_small = argv.iter().map(|it| it.len() + 4).sum::<usize>() <= SCRIPT_BYTES_MAX;
        if let Handler::Script { .. } = spec.handler {
            // Only running a script would show its effect. But a script that releases or extends a
            // lock is given the holder's token, which only the holder knows.
            let mut keys = spec.keys.extract(argv);
            let arguments = argv.get(3 + keys.len()..).unwrap_or_default();
            return is_small
                && keys.any(|key| {
                    let lock = self.state.keyspace.live(db, key, self.state.stamp.time.0);
                    lock.is_some_and(|(_, item)| names_holder(arguments, item.record))
                });
        }
        spec.flags.intersects(Flags::RELEASES | Flags::ONLY_DELETES)
            || spec.flags.contains(Flags::POPS_JOB) && self.holds_job(client)
            // Libraries load their release script when they first need it.
            || spec.flags.contains(Flags::COMPILES_SCRIPT) && is_small
    }
}

/// A lock holds its token as a string or, if it is reentrant, as a field of a hash that expires.
fn names_holder(arguments: &[&[u8]], lock: RecordRef<'_>) -> bool {
    match lock.value.as_collection() {
        Some(CollectionRef::Hash(hash)) => {
            let is_token = |it: &&[u8]| it.len() >= FIELD_TOKEN_BYTES_MIN && hash.get(it).is_some();
            lock.expires_at != NEVER && arguments.iter().any(is_token)
        }
        _ => arguments.iter().any(|token| lock.value.is_string(token, &Work::default())),
    }
}
