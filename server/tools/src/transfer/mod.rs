//! The tools that move data into and out of a node: `steadfast import`, `restore`, `undo` and
//! `backup`.

pub(crate) mod args;
pub(crate) mod backup;
mod files;
mod follow;
mod merge;
mod psync;
mod report;
mod restore_past;
mod scan;
mod shards;
mod slots;
mod source;
mod targets;

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use steadfast_ops::import::ImportError;
use steadfast_ops::import::copier::{Copier, ExistingData};
use steadfast_replication::ports::Stream;
use steadfast_server::config::address;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use args::{ImportArgs, RestoreArgs};
use follow::follow;
use report::TransferError;

use crate::client::TLS_HANDSHAKE_TIMEOUT;
use crate::client::args::{NodeArgs, password};
use crate::client::tls::explain_certificate_error;
use crate::progress::{print_notice, print_result};

/// How long a target may stay silent while a reply is outstanding.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// The tool says at this interval that it is waiting for a target to serve, at most this often.
const WAIT_INTERVAL: Duration = Duration::from_secs(5);
const WAIT_INTERVALS_MAX: u32 = 120;

/// Runs `steadfast import` and returns its exit code.
pub(crate) fn import(args: &ImportArgs) -> ExitCode {
    run(async {
        match &args.from {
            Some(from) => follow(args, from).await,
            None => files::import(args, args.path.as_ref().expect("clap requires a path")).await,
        }
    })
}

/// Runs `steadfast restore` and returns its exit code.
pub(crate) fn restore(args: &RestoreArgs) -> ExitCode {
    match (args.to, &args.file) {
        (Some(point), _) => run(restore_past::run(args, point)),
        (None, file) => run(async {
            connect(&args.target).await?; // opening a backup in a bucket downloads it
            files::restore(args, files::open_backup(file.as_ref().expect("clap requires a file"))?)
                .await
        }),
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
        Err(error) => {
            print_notice(format_args!("steadfast: {error}."));
            error.exit_code()
        }
    }
}

fn existing_data_policy(args: &ImportArgs) -> ExistingData {
    match (args.empty_first, args.keep) {
        (true, _) => ExistingData::Flush,
        (_, true) => ExistingData::Keep,
        _ => ExistingData::MustBeEmpty,
    }
}

/// Connects to a node, and waits until it has loaded its data.
async fn connect(args: &NodeArgs) -> Result<Copier, TransferError> {
    let give_up = async {
        let address = address(&args.host, args.port);
        for _ in 0..WAIT_INTERVALS_MAX {
            sleep(WAIT_INTERVAL).await;
            print_notice(format_args!("waiting for {address} to serve"));
        }
        let source = io::Error::other("it does not serve. Check it with `steadfast status`");
        TransferError::Connect { address, source }
    };
    tokio::select! {
        biased; // a node that serves is not given up
        copier = log_in(args) => copier,
        error = give_up => Err(error),
    }
}

async fn log_in(args: &NodeArgs) -> Result<Copier, TransferError> {
    let connect_error =
        |source| TransferError::Connect { address: address(&args.host, args.port), source };
    let with_advice =
        |text: &str| connect_error(io::Error::other(format!("{text}. {}", args.tls.advice())));
    let stream =
        TcpStream::connect((args.host.as_str(), args.port)).await.map_err(connect_error)?;
    stream.set_nodelay(true).map_err(connect_error)?;
    let stream: Box<dyn Stream> = if args.tls.tls {
        let (config, name) = args.tls.client_config(&args.host).map_err(connect_error)?;
        let connected =
            timeout(TLS_HANDSHAKE_TIMEOUT, TlsConnector::from(config).connect(name, stream));
        let connected = connected.await.map_err(|_| with_advice("the TLS handshake timed out"))?;
        Box::new(connected.map_err(explain_certificate_error).map_err(connect_error)?)
    } else {
        Box::new(stream)
    };
    let mut copier = Copier::new(stream, Some(REPLY_TIMEOUT));
    let explain = |error| match error {
        ImportError::ConnectionLost(_) | ImportError::Protocol => with_advice(&error.to_string()),
        ImportError::NoReply(_) => connect_error(io::Error::other(error.to_string())),
        error => error.into(),
    };
    if let Some(password) = password(args.password.as_ref()) {
        copier
            .authenticate(args.user.as_deref().unwrap_or_default(), &password)
            .await
            .map_err(explain)?;
    }
    copier.wait_until_serving().await.map_err(explain)?;
    Ok(copier)
}
