//! The tools that move data into and out of a node: `steadfast import` and `restore` (here), and
//! `steadfast backup`.
#![allow(clippy::print_stdout)] // command-line tool

pub(crate) mod args;
pub(crate) mod backup;
mod follow;
mod merge;
mod psync;
mod report;
mod restore_past;
mod scan;
mod shards;
mod slots;
mod source;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use steadfast_replication::ports::Stream;
use steadfast_server::config::address;
use steadfast_server::import::copier::{Copier, ExistingData};
use steadfast_server::import::metadata::BackupMetadata;
use steadfast_server::import::report::ImportStats;
use steadfast_server::os::{SystemClock, read_redis_files, verify_redis_files};
use steadfast_server::redis_format::RedisFiles;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use args::{ImportArgs, RestoreArgs};
use follow::follow;
use report::{TransferError, notes, summary};

use crate::client::args::{NodeArgs, password};
use crate::client::tls::explain_certificate_error;
use crate::progress::{print_notice, print_result};

/// Runs `steadfast import` and returns its exit code.
pub(crate) fn import(args: &ImportArgs) -> ExitCode {
    run(async {
        match &args.from {
            Some(from) => follow(args, from).await,
            None => import_files(args).await,
        }
    })
}

/// Runs `steadfast restore` and returns its exit code.
pub(crate) fn restore(args: &RestoreArgs) -> ExitCode {
    match (args.to, &args.file) {
        (Some(point), _) => run(restore_past::run(args, point)),
        (None, file) => run(restore_backup(args, file.as_ref().expect("clap requires a file"))),
    }
}

fn run(work: impl Future<Output = Result<String, TransferError>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(TransferError::Runtime).and_then(|runtime| {
        let outcome = runtime.block_on(work);
        runtime.shutdown_background(); // a task may still be waiting for a signal
        outcome
    });
    match result {
        Ok(text) => {
            print_result(text);
            ExitCode::SUCCESS
        }
        Err(text) => {
            print_notice(format_args!("steadfast: {text}."));
            ExitCode::FAILURE
        }
    }
}

async fn import_files(args: &ImportArgs) -> Result<String, TransferError> {
    let files = RedisFiles::from_path(args.path.as_deref().unwrap_or_else(|| Path::new(".")))?;
    if args.keep && files.has_commands {
        return Err(TransferError::KeepWithCommands);
    }
    let copier = connect(&args.target, files.has_commands).await?;
    let stats = copy_files(copier, files, existing_data_policy(args)).await?;
    import_result(args, &stats, format!("imported {}", summary(&stats)))
}

async fn restore_backup(args: &RestoreArgs, file: &Path) -> Result<String, TransferError> {
    let files = RedisFiles::rdb(file);
    let mut copier = connect(&args.target, false).await?;
    let metadata = BackupMetadata::new(args.target.user.as_deref().unwrap_or_default());
    copier.metadata = Some(metadata.keeping_passwords(copier.has_default_password().await?));
    let existing_data_policy =
        if args.empty_first { ExistingData::Flush } else { ExistingData::MustBeEmpty };
    let stats = copy_files(copier, files, existing_data_policy).await?;
    let message = format!("restored {}{}", summary(&stats), notes(&stats));
    if stats.is_complete() {
        return Ok(message);
    }
    Err(TransferError::IncompleteRestore { done: message, missing: stats.describe_omitted() })
}

/// Copies the contents of `files` to the target node.
async fn copy_files(
    mut copier: Copier,
    files: RedisFiles,
    existing_data_policy: ExistingData,
) -> Result<ImportStats, TransferError> {
    copier.begin(existing_data_policy).await?;
    if existing_data_policy == ExistingData::Flush {
        verify_redis_files(&files).await?;
    }
    for path in &files.paths {
        eprintln!("reading {}", path.display());
    }
    let copied = copier.copy(read_redis_files(files)?, &|text| eprintln!("{text}")).await;
    copied.map_err(|error| TransferError::from(error).with_progress(&copier.stats))?;
    Ok(copier.stats)
}

fn existing_data_policy(args: &ImportArgs) -> ExistingData {
    match (args.empty_first, args.keep) {
        (true, _) => ExistingData::Flush,
        (_, true) => ExistingData::Keep,
        _ => ExistingData::MustBeEmpty,
    }
}

/// Returns the final message. Unsupported data is an error unless `--skip-unsupported` is set.
fn import_result(
    args: &ImportArgs,
    stats: &ImportStats,
    message: String,
) -> Result<String, TransferError> {
    let done = message + &notes(stats);
    if stats.is_complete() {
        return Ok(done);
    }
    let missing = stats.describe_omitted();
    if args.skip_unsupported {
        return Ok(format!("{done}. Skipped unsupported data: {missing}"));
    }
    Err(TransferError::IncompleteImport { done, missing })
}

async fn connect(args: &NodeArgs, postpones_expiry: bool) -> Result<Copier, TransferError> {
    let connect_error =
        |source| TransferError::Connect { address: address(&args.host, args.port), source };
    let stream =
        TcpStream::connect((args.host.as_str(), args.port)).await.map_err(connect_error)?;
    stream.set_nodelay(true).map_err(connect_error)?;
    let stream: Box<dyn Stream> = if args.tls.tls {
        let (config, name) = args.tls.client_config(&args.host).map_err(connect_error)?;
        let connected = TlsConnector::from(config).connect(name, stream).await;
        Box::new(connected.map_err(explain_certificate_error).map_err(connect_error)?)
    } else {
        Box::new(stream)
    };
    let mut copier = Copier::new(stream, Arc::new(SystemClock), postpones_expiry);
    if let Some(password) = password(args.password.as_ref()) {
        copier.authenticate(args.user.as_deref().unwrap_or_default(), &password).await?;
    }
    copier.wait_until_serving().await?;
    Ok(copier)
}
