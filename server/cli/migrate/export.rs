//! `steadfast export`: the state in a data directory as a dump.rdb. The directory is read and nothing in it is changed; what stands in the
//! file is the state as one entry of the log left it.
#![allow(clippy::print_stdout)] // a tool on the command line

use std::collections::BTreeSet;
use std::fs;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use steadfast_core::machine::StateMachine;
use steadfast_replication::storage::recovered;
use steadfast_server::os::FileDisk;
use steadfast_server::private_files::create_private_file;
use steadfast_server::redis_format::{Reads, write_state};

use super::args::ExportArgs;
use super::report::ExportError;
use crate::replay::{self, ReplayError};

/// Runs the tool to its end.
pub(crate) fn run(args: &ExportArgs) -> ExitCode {
    match export(args) {
        Ok(text) => {
            println!("{text}");
            ExitCode::SUCCESS
        }
        Err(text) => {
            eprintln!("steadfast: {text}");
            ExitCode::FAILURE
        }
    }
}

fn export(args: &ExportArgs) -> Result<String, ExportError> {
    let file = args.file.display();
    if args.file.exists() {
        return Err(ExportError::FileExists(args.file.clone()));
    }
    let (machine, note) = state_in(&args.dir)?;
    let mut part = args.file.clone().into_os_string();
    part.push(".part");
    let part = PathBuf::from(part);
    let written = write(&machine, &part).and_then(|written| {
        fs::rename(&part, &args.file)?;
        Ok(written)
    });
    let (keys, reads) = written.map_err(|source| {
        let _ = fs::remove_file(&part); // it may not be there
        ExportError::Write { path: args.file.clone(), source }
    })?;
    let reads = if reads == Reads::Redis70 { "7.0" } else { "7.4" };
    Ok(format!("wrote {keys} keys to {file}, for Redis {reads} and later{note}"))
}

/// The state after the last entry of a directory's log, and a remark for the operator. The stored commit index is no limit: it lags behind
/// the acknowledged writes, and no client was told that a later entry was not applied.
fn state_in(dir: &Path) -> Result<(StateMachine, String), ExportError> {
    replay::check_import_finished(dir)?;
    let mut log = replay::open(dir)?;
    if !log.is_complete() {
        // A torn last write and a copy of a running node are incomplete too, but a node would start from them.
        drop(log);
        let disk = FileDisk::existing(&dir.to_string_lossy()).map_err(ReplayError::from)?;
        recovered(&disk).map_err(ExportError::Damaged)?;
        drop(disk); // it holds the directory's lock
        log = replay::open(dir)?;
    }
    if log.meta().is_some_and(|meta| meta.lost_to.is_some()) {
        return Err(ExportError::Diverged(dir.into()));
    }
    log.damage().for_each(|damage| eprintln!("{damage}"));
    let end = log.end().index;
    if end == 0 {
        return Err(ReplayError::NoData(dir.into()).into());
    }
    let machine = replay::replay(&log, end, &BTreeSet::new())?.machine;
    let note = if log.voters().ids().count() > 1 {
        format!(
            ". This is one member's log, up to entry {end}; other members may have later writes. To be sure of all acknowledged writes, \
             run `steadfast recover` on the directories of a majority, and export the result"
        )
    } else {
        String::new()
    };
    Ok((machine, note))
}

fn write(machine: &StateMachine, path: &Path) -> std::io::Result<(u64, Reads)> {
    for reads in [Reads::Redis70, Reads::Redis74] {
        let mut out = BufWriter::new(create_private_file(path)?);
        if let Some(keys) = write_state(machine, reads, &mut out)? {
            out.into_inner()?.sync_all()?;
            return Ok((keys, reads));
        }
    }
    Err(std::io::Error::other("a value that no Redis reads"))
}
