//! `steadfast migrate`: converts the directories or the archive of a version before 0.2.0. Only the
//! old program can replay its log, so it does that on a copy (`old_program.rs`). This tool converts
//! the snapshot that results, writes it as a new data directory, and reads that back.
//!
//! The snapshots of development builds differ from one to the next. Their data takes the way through
//! an RDB file, which the new node imports. See docs/upgrades.md.
#![allow(clippy::print_stdout)] // command-line tool

mod error;
mod old_files;
mod old_program;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use steadfast_core::machine::StateMachine;
use steadfast_replication::shell::shell_word;
use steadfast_server::private_files::{create_private_file, rename_durably, with_suffix};

use error::MigrateError;
use old_files::Writer;
use old_program::OldProgram;

use crate::offline::check::rdb::verify_rdb;
use crate::offline::recover::{
    RecoverError, ShardOutputs, check_distinct, how_to_start, output, random_id,
};
use crate::offline::{past, replay};
use crate::paths::PathKind;
use crate::progress::{exit_code, print_notice};
use crate::signals::{StopSignals, on_stop_signal};

/// The file that a node imports at its first start.
const RDB_FILE: &str = "dump.rdb";
const OUTCOME: &str = "Nothing was migrated, and the input was not changed.";

/// Flags of `steadfast migrate`.
#[derive(Debug, Clone, Args)]
pub(crate) struct MigrateArgs {
    /// The data directory of a stopped node. For a cluster, repeat this option for at least a majority
    /// of the members, and with shards, do so for each shard. It may also be an archive, such as
    /// `s3://BUCKET/PATH`.
    #[arg(long = "dir", value_name = "DIR", required = true, value_parser = PathKind::LocalOrBucket)]
    dirs: Vec<PathBuf>,
    /// The `steadfast` program that has written the data.
    #[arg(long, value_name = "FILE", value_parser = PathKind::Local)]
    old_binary: PathBuf,
    /// The new data directory. It must be empty or not exist. With several shards, it gets one
    /// subdirectory for each.
    #[arg(long, value_name = "NEW_DIR", value_parser = PathKind::Local)]
    pub(crate) output: PathBuf,
    /// Write the new directory even if it may lack acknowledged writes.
    #[arg(long)]
    accept_loss: bool,
}

/// Runs the tool. The report goes to standard output, and errors go to standard error.
pub(crate) fn run(args: &MigrateArgs) -> ExitCode {
    let prepared = output::check(&args.output, &args.dirs).map_err(MigrateError::from);
    let result = prepared.and_then(|()| {
        let parent = output::temporary_dir(&args.output);
        let work = tempfile::Builder::new().prefix("steadfast-migrate-").tempdir_in(&parent);
        let work = work.map_err(MigrateError::io("create a directory in", &parent))?;
        let (work_path, shards) = (work.path().to_owned(), ShardOutputs::default());
        let interrupted_shards = shards.clone();
        let _handler = on_stop_signal(move |signal| {
            // It holds a copy of the data, to which the main thread may still be adding files.
            let has_grown = |error: io::Error| error.kind() == io::ErrorKind::DirectoryNotEmpty;
            while fs::remove_dir_all(&work_path).is_err_and(has_grown) {}
            interrupted_shards.remove_all();
            print_notice(format!("steadfast: interrupted. {OUTCOME}"));
            signal.exit()
        });
        migrate(args, work.path(), &shards).inspect_err(|_| shards.remove_all())
    });
    exit_code(result.map_err(|error| format!("{error}\n{OUTCOME}")))
}

fn migrate(args: &MigrateArgs, work: &Path, shards: &ShardOutputs) -> Result<(), MigrateError> {
    check_distinct(&args.dirs)?;
    let writer = old_files::writer_of(&args.dirs)?;
    let program = old_program::locate(&args.old_binary)?;
    let copies = old_files::copy_all(&args.dirs, work)?;
    let old = OldProgram { path: &program, copies: &copies, originals: &args.dirs };
    let recovered = work.join("recovered");
    if writer == Writer::Version0_1 {
        old.recover(&recovered, args.accept_loss)?;
        let snapshots = old_files::open_snapshots(&recovered)?;
        // The open files stay readable, and the work directory may be inside the output.
        fs::remove_dir_all(work).map_err(MigrateError::io("remove", work))?;
        convert(snapshots, &args.output, shards)?;
    } else {
        let is_archive = args.dirs.iter().any(|dir| past::is_archive(dir));
        let source = match &copies[..] {
            _ if !is_archive && old.can_recover() => {
                old.recover(&recovered, args.accept_loss).map(|()| &recovered)?
            }
            [only] if args.accept_loss => only,
            _ => return Err(MigrateError::CannotCompareLogs),
        };
        let file = work.join(RDB_FILE);
        old.export(source, is_archive, &file)?;
        let exported = File::open(&file).map_err(MigrateError::io("read", &file))?;
        fs::remove_dir_all(work).map_err(MigrateError::io("remove", work))?;
        store_export(exported, &args.output)?;
    }
    println!(
        "For a cluster, then add the other members with empty directories (docs/membership.md).\n\
         Keep the old directories and the old program for as long as you need their history."
    );
    Ok(())
}

/// Writes a directory for each snapshot, and verifies it. A snapshot has a name if it is one of several
/// shards.
fn convert(
    snapshots: Vec<(Option<PathBuf>, File)>,
    output: &Path,
    shards: &ShardOutputs,
) -> Result<(), MigrateError> {
    let mut instructions = Vec::new();
    for (name, file) in snapshots {
        let dir = name.as_ref().map_or_else(|| output.to_owned(), |name| output.join(name));
        let mut machine = StateMachine::from(old_files::read_state(file)?);
        let signals = StopSignals::listen().map_err(RecoverError::Runtime)?;
        output::write(&dir, random_id()?, &mut machine, &signals)?;
        name.inspect(|_| shards.add(dir.clone()));
        let (index, digest, keys) =
            (machine.applied_index(), machine.digest(), machine.memory_stats().keys);
        instructions.push(how_to_start(&dir, &machine));
        drop((machine, signals)); // two states may not fit into memory

        let written = replay::replay(&replay::open(&dir)?, index, &BTreeSet::new())?;
        if written.machine.digest() != digest {
            return Err(MigrateError::Differs(dir));
        }
        println!("Converted {keys} keys. The new directory has the same data as the replayed log.");
    }
    instructions.iter().for_each(|text| println!("{text}"));
    Ok(())
}

/// Makes the export of a development build the RDB file of a new directory. The file gets its name only
/// once it has been verified.
fn store_export(mut exported: File, output: &Path) -> Result<(), MigrateError> {
    let (_lock, path) = (output::open(output)?, output.join(RDB_FILE));
    let (part, to_error) = (with_suffix(&path, ".part"), MigrateError::io("write", &path));
    let mut file = create_private_file(&part).map_err(&to_error)?;
    io::copy(&mut exported, &mut file).and_then(|_| file.sync_all()).map_err(&to_error)?;
    let written = File::open(&part).map_err(&to_error)?;
    let keys = verify_rdb(written, &|_, _| ()).map_err(MigrateError::Export)?.keys;
    rename_durably(&part, &path).map_err(&to_error)?;
    let dir = shell_word(output);
    println!(
        "Wrote {keys} keys to {}. From a development build, only the keys and the functions are sure \
         to arrive. The password and the users may not, and the settings, ONCE sessions and cached \
         scripts do not.\n\
         Keep all old nodes stopped, and start one node with `steadfast server --dir {dir}`. Give \
         it your password, users and settings. It imports the file.",
        path.display()
    );
    Ok(())
}
