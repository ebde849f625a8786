//! WAIT and WAITAOF: on how many disks what the connection wrote is. Table first; handlers below in the same order.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::spec::{Family, Group, local_commands};

use super::LocalHandler::{self, Await};
use crate::replica::wait::{Awaited, Disks, timeout};

type Result<T> = core::result::Result<T, ReplyError>;

pub(super) const FAMILY: Family<LocalHandler> = Family {
    group: Group::Generic,
    commands: &[
        local_commands::WAIT.with_handler(Await(wait)),
        local_commands::WAITAOF.with_handler(Await(wait_aof)),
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
