//! `steadfast import --from`: copies a running Redis server and replicates its writes until the
//! clients have switched over.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use steadfast_server::config::parse_address;
use steadfast_server::import::ImportError;
use steadfast_server::import::copier::{Copier, PROGRESS_INTERVAL};
use steadfast_server::import::feed::{Batches, ImportStep};
use steadfast_server::os::spawn_feed;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use super::args::ImportArgs;
use super::psync::{POLL_INTERVAL, PolledOffset, Source, SyncProgress};
use super::report::{TransferError, summary};
use super::{connect, existing_data_policy, import_result};
use crate::client::Endpoint;
use crate::client::tls::TlsArgs;
use crate::client::uri::ServerUri;
use crate::signals::StopSignals;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Builds the connection options for the source server.
fn source(args: &ImportArgs, from: &str) -> Result<Source, TransferError> {
    let uri = if from.contains("://") {
        ServerUri::parse(from).map_err(TransferError::SourceUri)?
    } else {
        let (host, port) = parse_address(from)
            .filter(|_| !from.contains('@'))
            .ok_or(TransferError::SourceAddress)?;
        ServerUri { is_tls: false, user: None, password: None, host, port }
    };
    let from_env = || std::env::var("IMPORT_FROM_PASSWORD").ok();
    let password = args.from_pass.clone().or(uri.password).or_else(from_env);
    // `--sni` applies only to the target node.
    let tls = TlsArgs { tls: args.from_tls || uri.is_tls, sni: None, ..args.target.tls.clone() };
    let endpoint = Endpoint {
        host: uri.host,
        port: uri.port,
        socket: None,
        tls,
        connect_timeout: Some(CONNECT_TIMEOUT),
        reply_timeout: Some(POLL_INTERVAL),
        prefers_ipv4: None,
    };
    let user = args.from_user.clone().or(uri.user).unwrap_or_default();
    Ok(Source { endpoint, user, password, progress: Arc::default() })
}

/// Copies the source, then replicates its writes until Ctrl-C. With `--until-synced`, stops as soon
/// as the target has caught up.
pub(super) async fn follow(args: &ImportArgs, from: &str) -> Result<String, TransferError> {
    let source = source(args, from)?;
    let mut copier = connect(&args.target, true).await?;
    copier.begin(existing_data_policy(args)).await?;
    let (progress, reader) = (Arc::clone(&source.progress), source.clone());
    let batches = spawn_feed(0, move |feed| reader.follow(feed))?;
    let (sender, source_offset) = watch::channel(PolledOffset::default());
    let watcher = move || source.poll_offset(&sender);
    let started = std::thread::Builder::new().name("steadfast-watch".to_owned()).spawn(watcher);
    started.map_err(ImportError::Thread)?;

    let mut follower =
        Follower { batches, source_offset, copied: false, final_poll: None, source_lost: false };
    let result = follower.run(args, &mut copier, &progress).await;
    progress.stopped.store(true, Ordering::Relaxed);
    let finished = match result {
        Ok(()) => copier.finish().await.map_err(TransferError::from),
        Err(error) => Err(error),
    };
    let stats = &copier.stats;
    finished.map_err(|error| error.with_progress(stats))?;
    let message = format!("copied {}", summary(stats));
    if follower.source_lost {
        return Err(TransferError::SourceLost { done: message });
    }
    let done = format!(
        "{message}. Later writes to the old Redis are not replicated. If no client was writing to \
         it when the import ended, nothing is missing and you can switch the clients to this node \
         now"
    );
    import_result(args, stats, done)
}

/// The state of the replication loop.
struct Follower {
    batches: Batches,
    source_offset: watch::Receiver<PolledOffset>,
    copied: bool,
    /// Set when the import is stopping. Once the poll count reaches this value, the loop exits as
    /// soon as the target has caught up with the polled offset.
    final_poll: Option<u64>,
    /// Whether the source failed to respond to the final poll.
    source_lost: bool,
}

impl Follower {
    async fn run(
        &mut self,
        args: &ImportArgs,
        copier: &mut Copier,
        progress: &SyncProgress,
    ) -> Result<(), TransferError> {
        let mut ticker = interval(PROGRESS_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut signals = StopSignals::listen().map_err(TransferError::Runtime)?;
        while !self.is_finished(copier.target.confirmed_offset) {
            tokio::select! {
                biased; // handle Ctrl-C first
                () = signals.recv() => {
                    if !self.copied || self.final_poll.is_some() {
                        return Err(TransferError::Interrupted);
                    }
                    eprintln!("stopping: waiting to catch up with the source. Press Ctrl-C again to \
                         exit immediately");
                    self.final_poll = Some(self.source_offset.borrow().polls + 2); // one poll may be in flight
                }
                batch = self.batches.recv() => {
                    let batch = batch.ok_or(TransferError::ReaderEnded)??;
                    self.apply_batch(args, copier, batch).await?;
                }
                advanced = copier.target.advance(&mut copier.stats), if copier.target.has_pending_replies() => {
                    advanced?;
                }
                _ = self.source_offset.changed(), if self.final_poll.is_some() => {}
                _ = ticker.tick() => {
                    copier.check_evictions().await?;
                    self.report(copier);
                }
            }
            progress.confirmed.store(copier.target.confirmed_offset, Ordering::Release);
            if !copier.stats.is_complete() && !args.skip_unsupported {
                return Err(TransferError::Unsupported(copier.stats.describe_omitted()));
            }
        }
        Ok(())
    }

    async fn apply_batch(
        &mut self,
        args: &ImportArgs,
        copier: &mut Copier,
        batch: Vec<ImportStep>,
    ) -> Result<(), TransferError> {
        for step in batch {
            match &step {
                ImportStep::Notice(text) => eprintln!("{text}"),
                ImportStep::SnapshotEnd(_) => {
                    eprintln!(
                        "copied {}; now following what is written to the source. To switch over \
                         without losing writes, stop all writers of the old Redis (or run CLIENT \
                         PAUSE 600000 WRITE on it), then press Ctrl-C. The import applies the \
                         remaining commands before it exits",
                        copier.stats
                    );
                    self.copied = true;
                    self.final_poll =
                        args.until_synced.then(|| self.source_offset.borrow().polls + 2);
                }
                _ => {}
            }
            copier.apply_step(step).await?;
        }
        Ok(())
    }

    /// Returns whether the import can stop. This requires that the final poll either failed or
    /// returned an offset that the target has confirmed.
    fn is_finished(&mut self, confirmed: u64) -> bool {
        let source_offset = *self.source_offset.borrow_and_update();
        if self.final_poll.is_none_or(|final_poll| source_offset.polls < final_poll) {
            return false;
        }
        self.source_lost = source_offset.offset.is_none();
        source_offset.offset.is_none_or(|offset| offset <= confirmed)
    }

    fn report(&self, copier: &Copier) {
        let status = match self.source_offset.borrow().offset {
            _ if !self.copied => "initial copy in progress".to_owned(),
            None => "the source is not responding".to_owned(),
            Some(offset) => {
                format!("{} bytes behind", offset.saturating_sub(copier.target.confirmed_offset))
            }
        };
        eprintln!("{}; {status}", copier.stats);
    }
}
