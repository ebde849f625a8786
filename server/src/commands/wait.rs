//! WAIT and WAITAOF, which block until the connection's writes are durable on a given number of
//! nodes.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::spec::{CommandFamily, CommandGroup, local_commands};

use super::LocalHandler::{self, Await};
use crate::replica::wait::{DeferredCommand, DurabilityRequirement, timeout};

type Result<T> = core::result::Result<T, ReplyError>;

pub(super) const FAMILY: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Generic,
    commands: &[
        local_commands::WAIT.with_handler(Await(wait)),
        local_commands::WAITAOF.with_handler(Await(wait_aof)),
    ],
};

/// <https://redis.io/docs/latest/commands/wait/>
fn wait(argv: &[&[u8]]) -> Result<DeferredCommand> {
    let replicas = parse_number(argv.get(1))?;
    Ok(DeferredCommand::Durability(DurabilityRequirement {
        local: None,
        replicas,
        timeout: timeout(argv.get(2))?,
    }))
}

/// <https://redis.io/docs/latest/commands/waitaof/>
fn wait_aof(argv: &[&[u8]]) -> Result<DeferredCommand> {
    let local = match parse_number(argv.get(1))? {
        0 => false,
        1 => true,
        _ => {
            let text = "ERR value is out of range, value must between 0 and 1";
            return Err(ReplyError::from_static(text));
        }
    };
    let replicas = parse_number(argv.get(2))?;
    if replicas < 0 {
        return Err(ReplyError::from_static("ERR value is out of range, must be positive"));
    }
    Ok(DeferredCommand::Durability(DurabilityRequirement {
        local: Some(local),
        replicas,
        timeout: timeout(argv.get(3))?,
    }))
}

fn parse_number(arg: Option<&&[u8]>) -> Result<i64> {
    arg.and_then(|arg| parse_int(arg)).ok_or(ReplyError::NOT_AN_INTEGER)
}
