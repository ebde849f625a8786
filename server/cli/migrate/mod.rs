//! The tools that move data into and out of a node: `steadfast import` and `restore` (here), and `steadfast export`.
#![allow(clippy::print_stdout)] // a tool on the command line

pub(crate) mod args;
pub(crate) mod export;
mod follow;
mod psync;
mod report;

use std::path::Path;
use std::process::ExitCode;

use steadfast_server::config::address;
use steadfast_server::import::copier::{Before, Copier};
use steadfast_server::import::metadata::Shared;
use steadfast_server::import::report::Tally;
use steadfast_server::import::{copy, read_through};
use steadfast_server::redis_format::Files;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use args::{ImportArgs, RestoreArgs};
use follow::follow;
use report::{MigrateError, remarks, summary};

use crate::client::args::{NodeArgs, password};

/// A connection, whatever it runs on.
trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

/// Runs `steadfast import` to its end.
pub(crate) fn import(args: &ImportArgs) -> ExitCode {
    run(async {
        match &args.from {
            Some(from) => follow(args, from).await,
            None => import_files(args).await,
        }
    })
}

/// Runs `steadfast restore` to its end.
pub(crate) fn restore(args: &RestoreArgs) -> ExitCode {
    run(restore_backup(args))
}

fn run(work: impl Future<Output = Result<String, MigrateError>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let done = match runtime {
        Ok(runtime) => {
            let done = runtime.block_on(work);
            runtime.shutdown_background(); // it may wait for a signal that nobody sends any more
            done
        }
        Err(error) => Err(MigrateError::Runtime(error)),
    };
    match done {
        Ok(text) => {
            println!("{text}");
            ExitCode::SUCCESS
        }
        Err(text) => {
            eprintln!("steadfast: {text}.");
            ExitCode::FAILURE
        }
    }
}

async fn import_files(args: &ImportArgs) -> Result<String, MigrateError> {
    let files = Files::named(args.path.as_deref().unwrap_or_else(|| Path::new(".")))?;
    if args.keep && files.has_commands {
        return Err(MigrateError::KeepWithCommands);
    }
    let copier = connect(&args.target, files.has_commands).await?;
    let tally = bring_in(copier, files, before(args)).await?;
    judged(args, &tally, format!("imported {}", summary(&tally)))
}

async fn restore_backup(args: &RestoreArgs) -> Result<String, MigrateError> {
    let files = Files::rdb(&args.file);
    let mut copier = connect(&args.target, false).await?;
    let shared = Shared::new(args.target.user.as_deref().unwrap_or_default());
    copier.shared = Some(shared.keeping_passwords(copier.has_default_password().await?));
    let before = if args.empty_first { Before::Emptied } else { Before::MustBeEmpty };
    let tally = bring_in(copier, files, before).await?;
    let done = format!("restored {}{}", summary(&tally), remarks(&tally));
    if tally.is_whole() {
        return Ok(done);
    }
    Err(MigrateError::IncompleteRestore { done, missing: tally.missing() })
}

/// Writes what files hold into the node.
async fn bring_in(
    mut copier: Copier<Box<dyn Stream>>,
    files: Files,
    before: Before,
) -> Result<Tally, MigrateError> {
    copier.begin(before).await?;
    if before == Before::Emptied {
        read_through(&files).await?;
    }
    for path in &files.paths {
        eprintln!("reading {}", path.display());
    }
    let copied = copy(&mut copier, files, |text| eprintln!("{text}")).await;
    copied.map_err(|error| MigrateError::from(error).with_progress(&copier.tally))?;
    Ok(copier.tally)
}

fn before(args: &ImportArgs) -> Before {
    match (args.empty_first, args.keep) {
        (true, _) => Before::Emptied,
        (_, true) => Before::Kept,
        _ => Before::MustBeEmpty,
    }
}

/// What is left out counts as a failure, unless it was said that it does not.
fn judged(args: &ImportArgs, tally: &Tally, done: String) -> Result<String, MigrateError> {
    let done = done + &remarks(tally);
    if tally.is_whole() {
        return Ok(done);
    }
    let missing = tally.missing();
    if args.skip_unsupported {
        return Ok(format!("{done}. Left out, because there is no such thing here: {missing}"));
    }
    Err(MigrateError::IncompleteImport { done, missing })
}

async fn connect(args: &NodeArgs, puts_off: bool) -> Result<Copier<Box<dyn Stream>>, MigrateError> {
    let failed = |source| MigrateError::Connect { address: address(&args.host, args.port), source };
    let stream = TcpStream::connect((args.host.as_str(), args.port)).await.map_err(failed)?;
    stream.set_nodelay(true).map_err(failed)?;
    let stream: Box<dyn Stream> = if args.tls.tls {
        let (config, name) = args.tls.client(&args.host).map_err(failed)?;
        Box::new(TlsConnector::from(config).connect(name, stream).await.map_err(failed)?)
    } else {
        Box::new(stream)
    };
    let mut copier = Copier::new(stream, puts_off);
    if let Some(password) = password(args.password.as_ref()) {
        copier.authenticate(args.user.as_deref().unwrap_or_default(), &password).await?;
    }
    copier.wait_for_service().await?;
    Ok(copier)
}
