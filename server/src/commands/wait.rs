//! WAIT and WAITAOF: on how many disks what the connection wrote is. Table first; handlers below in the same order. `awaiting` waits.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::commands::{Arity, CommandSpec, Docs, Family, Flags, Group, Keys};

use super::LocalHandler::{self, Await};
use crate::replica::wait::{Awaited, Disks, timeout};

type Result<T> = core::result::Result<T, ReplyError>;

pub(super) const FAMILY: Family<LocalHandler> = Family {
    group: Group::Generic,
    commands: &[
        CommandSpec {
            name: "WAIT",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: Flags::BLOCKING.and(Flags::REQUEST_ALL_SHARDS).and(Flags::RESPONSE_AGG_MIN),
            handler: Await(wait),
            docs: Docs {
                summary: "Blocks until what the connection wrote is on the disks of other nodes.",
                syntax: "numreplicas timeout",
                since: "3.0.0",
                complexity: "O(1)",
            },
        },
        CommandSpec {
            name: "WAITAOF",
            arity: Arity::Exactly(4),
            keys: Keys::None,
            flags: Flags::BLOCKING.and(Flags::REQUEST_ALL_SHARDS).and(Flags::RESPONSE_AGG_MIN),
            handler: Await(wait_aof),
            docs: Docs {
                summary: "Blocks until what the connection wrote is on the disks of this node and of others.",
                syntax: "numlocal numreplicas timeout",
                since: "7.2.0",
                complexity: "O(1)",
            },
        },
    ],
};

/// <https://redis.io/docs/latest/commands/wait/>
fn wait(argv: &[&[u8]]) -> Result<Awaited> {
    let others = number(argv.get(1))?;
    Ok(Awaited::Disks(Disks { own: None, others, timeout: timeout(argv.get(2))? }))
}

/// <https://redis.io/docs/latest/commands/waitaof/>
fn wait_aof(argv: &[&[u8]]) -> Result<Awaited> {
    let own = match number(argv.get(1))? {
        0 => false,
        1 => true,
        _ => {
            let text = "ERR value is out of range, value must between 0 and 1";
            return Err(ReplyError::fixed(text));
        }
    };
    let others = number(argv.get(2))?;
    if others < 0 {
        return Err(ReplyError::fixed("ERR value is out of range, must be positive"));
    }
    Ok(Awaited::Disks(Disks { own: Some(own), others, timeout: timeout(argv.get(3))? }))
}

fn number(word: Option<&&[u8]>) -> Result<i64> {
    word.and_then(|word| parse_int(word)).ok_or(ReplyError::NOT_AN_INTEGER)
}
