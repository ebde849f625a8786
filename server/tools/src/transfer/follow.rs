//! `steadfast import --from`: copies a running Redis server or Redis Cluster, and replicates its
//! writes until the clients have switched over. A source that cannot be replicated is copied once.
//!
//! This file writes to the target. Other threads read the source, through `shards`.

use std::cell::Cell;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use steadfast_core::state::load::LoadRoom;
use steadfast_ops::import::ImportError;
use steadfast_ops::import::copier::{CopyOptions, WhenFull};
use steadfast_ops::import::feed::ImportStep;
use steadfast_ops::import::report::ImportStats;
use steadfast_ops::import::source::spawn_feed;
use steadfast_server::config::parse_address;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval};

use super::args::ImportArgs;
use super::existing_data_policy;
use super::report::{TransferError, conclude, other_counts, summary};
use super::shards::{CopyReport, Shards};
use super::source::{Source, SourceError};
use super::targets::{Load, Target};
use crate::client::tls::TlsArgs;
use crate::client::uri::ServerUri;
use crate::progress::{Progress, Unit, print_notice};
use crate::signals::StopSignals;

/// How often the target is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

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
    Ok(Source::new((uri.host, uri.port), tls, args.from_user.clone().or(uri.user), password))
}

/// Copies the source, then replicates its writes until Ctrl-C. With `--until-synced`, stops as soon
/// as the target has caught up.
pub(super) async fn follow(args: &ImportArgs, from: &str) -> Result<String, TransferError> {
    let source = source(args, from)?;
    let mut signals = StopSignals::listen().map_err(TransferError::Runtime)?;
    let (shards, targets) = tokio::select! {
        biased; // handle Ctrl-C first
        () = signals.recv() => Err(TransferError::NothingWritten(TransferError::Interrupted.into())),
        prepared = prepare(args, &source) => prepared,
    }?;
    let (existing, has_commands) = (existing_data_policy(args), shards.refusal().is_none());
    let (room, when_full) = if args.evict {
        (LoadRoom::Evict, WhenFull::Fail)
    } else {
        (LoadRoom::UpTo(0), WhenFull::FailOnEviction)
    };
    let options = CopyOptions { existing, room, when_full, has_commands, ..CopyOptions::default() };
    let mut load = tokio::select! {
        biased; // handle Ctrl-C first
        () = signals.recv() => Err(TransferError::NothingWritten(TransferError::Interrupted.into())),
        load = Load::begin(&targets, options) => load,
    }?;
    let phase = Cell::new(Phase::Copying);
    let progress = Progress::start("copying", Unit::Items("keys"), shards.total_keys());
    let writer = Writer { args, shards: &shards, load: &mut load, phase: &phase, progress };
    let result = tokio::select! {
        biased; // handle Ctrl-C first
        () = wait_for_interrupt(&mut signals, &phase) => Err(TransferError::Interrupted),
        ending = writer.run(&source) => ending,
    };
    let stats = &load.stats();
    let ending = result.map_err(|error| error.with_progress(stats, existing, false))?;
    let done = match shards.count() {
        1 => format!("copied {}", summary(stats)),
        count => {
            format!("read all {count} primaries of the cluster, and copied {}", summary(stats))
        }
    };
    ending.conclude(stats, done)
}

/// Inspects the source and the targets. Changes neither.
async fn prepare(
    args: &ImportArgs,
    source: &Source,
) -> Result<(Arc<Shards>, Vec<Target>), TransferError> {
    let unwritten = |error: ImportError| TransferError::NothingWritten(Box::new(error.into()));
    let first = source.clone();
    let shards = spawn_blocking(move || Shards::discover(&first)).await;
    let shards = shards.map_err(|_| TransferError::ReaderEnded)?.map_err(unwritten)?;
    let targets = Target::find_all(&args.target).await?;
    let nodes = targets.iter().map(|target| &target.node).filter(|_| args.empty_first);
    let (emptied, primary) =
        (nodes.map(Source::of_node).collect::<Vec<_>>(), shards.first().clone());
    let is_same = spawn_blocking(move || emptied.iter().any(|it| is_same_cluster(&primary, it)));
    if is_same.await.map_err(|_| TransferError::ReaderEnded)? {
        let text = "it belongs to the same cluster as the target, so --empty-first would delete the \
                    data that is to be copied. Check -h and -p";
        return Err(unwritten(source.import_error(SourceError::Fatal(text.to_owned()))));
    }
    Ok((Arc::new(shards), targets))
}

/// Returns whether the source is the target node, or is known to be another node of its cluster.
fn is_same_cluster(source: &Source, target: &Source) -> bool {
    let cluster_id = |server: &Source| {
        let info = server.connect().ok()?.info("replication").ok()??;
        info.get("master_replid").map(str::to_owned)
    };
    source.address() == target.address()
        || cluster_id(source).is_some_and(|id| Some(id) == cluster_id(target))
}

/// The phase of an import, which decides what Ctrl-C does.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Copying,
    Following,
    /// The operator has pressed Ctrl-C once, and the target is catching up.
    Stopping,
}

/// Resolves on a signal that must end the import at once, even if the target does not respond.
async fn wait_for_interrupt(signals: &mut StopSignals, phase: &Cell<Phase>) {
    signals.recv().await;
    if phase.replace(Phase::Stopping) == Phase::Following {
        print_notice(
            "stopping: waiting to catch up with the source. Press Ctrl-C again to exit immediately",
        );
        signals.recv().await;
    }
}

/// How the reading of the source has ended.
enum Ending {
    CaughtUp,
    /// A shard did not respond to the final poll.
    SourceLost,
    CopiedOnce(CopyReport),
}

impl Ending {
    /// Adds what the copy may lack to `done`, which describes the data that was written.
    fn conclude(self, stats: &ImportStats, done: String) -> Result<String, TransferError> {
        print_notice("note: ACL users, passwords and settings are not copied");
        let conclude = |done: String| conclude(stats, &done, "--empty-first before you switch");
        let CopyReport { has_scanned, unread } = match self {
            Self::SourceLost => return Err(TransferError::SourceLost { done }),
            Self::CopiedOnce(report) => report,
            Self::CaughtUp => {
                let other = if stats.left_out_count() > 0 { " else" } else { "" };
                return conclude(format!(
                    "{done}. Later writes to the old Redis are not replicated. If no client was \
                     writing to it when the import ended, nothing{other} is missing and you can \
                     switch the clients to this node now"
                ));
            }
        };
        let method = if has_scanned {
            "The keys were read one by one with SCAN and DUMP, so this is not a point-in-time copy"
        } else {
            "The keys were read from a snapshot"
        };
        let done = format!(
            "{done}. {method}. Writes were not followed: if clients have written to the source \
             since the import began, stop them and import again with --empty-first"
        );
        if unread.is_empty() {
            return conclude(done);
        }
        let done = conclude(format!("{done}. Left out {}", Vec::from_iter(unread).join("; ")))?;
        Err(TransferError::Incomplete(done))
    }
}

/// Writes the steps of a running source to the target.
struct Writer<'a, 't> {
    args: &'a ImportArgs,
    shards: &'a Arc<Shards>,
    load: &'a mut Load<'t>,
    phase: &'a Cell<Phase>,
    progress: Progress,
}

impl Writer<'_, '_> {
    async fn run(mut self, source: &Source) -> Result<Ending, TransferError> {
        let ending = match self.shards.refusal() {
            Some(refusal) => self.copy_once(refusal).await,
            None => self.replicate().await,
        };
        source.stop();
        let ending = ending?;
        self.progress.set_detail("finishing");
        self.load.finish().await?;
        self.check_stats().map(|()| ending)
    }

    async fn copy_once(&mut self, refusal: &str) -> Result<Ending, TransferError> {
        self.progress.notice(format!("{refusal}; copying the data once, without later writes"));
        let (shards, (sender, report)) = (Arc::clone(self.shards), oneshot::channel());
        let mut batches =
            spawn_feed(move |feed| shards.copy(feed).map(|it| drop(sender.send(it))))?;
        while let Some(batch) = batches.recv().await {
            self.apply_batch(batch?).await?;
            self.load.check_targets().await?;
            self.check_stats()?;
        }
        report.await.map(Ending::CopiedOnce).map_err(|_| TransferError::ReaderEnded)
    }

    async fn replicate(&mut self) -> Result<Ending, TransferError> {
        let shards = Arc::clone(self.shards);
        let mut batches = spawn_feed(move |feed| shards.replicate(feed))?;
        let mut polls = Polls::start(self.shards)?;
        let mut ticker = interval(CHECK_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased; // a busy source must not delay the checks
                polled = polls.changed() => polled?,
                _ = ticker.tick() => self.load.check_targets().await?,
                batch = batches.recv() => {
                    self.apply_batch(batch.ok_or(TransferError::ReaderEnded)??).await?;
                }
                advanced = self.load.advance() => advanced?,
            }
            self.check_stats()?;
            if self.phase.get() == Phase::Copying {
                continue;
            }
            self.shards.offsets().for_each(|it| it.confirm(self.load.confirmed_offset()));
            let must_stop = self.args.until_synced || self.phase.get() == Phase::Stopping;
            let is_final = must_stop && polls.are_final();
            match polls.lag(self.shards) {
                Lag { bytes: 0, all_respond: true } if is_final => return Ok(Ending::CaughtUp),
                Lag { bytes: 0, .. } if is_final => return Ok(Ending::SourceLost),
                Lag { bytes, all_respond: true } => {
                    self.progress.set_detail(format_args!("{bytes} bytes behind"));
                }
                Lag { .. } => self.progress.set_detail("the source is not responding"),
            }
        }
    }

    async fn apply_batch(&mut self, batch: Vec<ImportStep>) -> Result<(), TransferError> {
        for step in batch {
            match step {
                ImportStep::Notice(text) => self.progress.notice(text),
                ImportStep::SnapshotEnd(_) => {
                    self.load.apply_step(step).await?;
                    self.load.check_targets().await?;
                    self.start_following();
                }
                _ => self.load.apply_step(step).await?,
            }
        }
        let (stats, is_copying) = (self.load.stats(), self.phase.get() == Phase::Copying);
        self.progress.set_done(if is_copying { stats.keys } else { stats.commands });
        Ok(())
    }

    fn start_following(&mut self) {
        self.phase.set(Phase::Following);
        if !self.args.until_synced {
            self.progress.notice(format!(
                "copied {}{}; now following what is written to the source. To switch over without \
                 losing writes, stop all writers of the old Redis (or run CLIENT PAUSE 600000 WRITE \
                 on {}), then press Ctrl-C. The import applies the remaining commands before it \
                 exits",
                self.load.stats(),
                other_counts(&self.load.stats(), false),
                if self.shards.count() == 1 { "it" } else { "each primary" }
            ));
        }
        self.progress.restart("following", Unit::Items("commands"), None);
    }

    /// Fails if the target does not support data that was sent to it.
    fn check_stats(&self) -> Result<(), TransferError> {
        let is_complete = self.load.copiers.iter().all(|copier| copier.stats.is_complete());
        if !is_complete && !self.args.skip_unsupported {
            return Err(TransferError::Unsupported(self.load.stats().describe_omitted()));
        }
        Ok(())
    }
}

/// The results of the threads that poll the replication offset of each shard.
struct Polls {
    latest: watch::Receiver<Vec<PolledOffset>>,
    errors: mpsc::UnboundedReceiver<ImportError>,
    /// The number of polls that each shard must reach before the import can stop.
    final_counts: Option<Vec<u64>>,
}

/// The number of polls so far, and the result of the latest one (`None` if it failed).
#[derive(Clone, Copy, Default)]
struct PolledOffset {
    count: u64,
    offset: Option<u64>,
}

/// How far the target is behind the shards that respond.
struct Lag {
    bytes: u64,
    all_respond: bool,
}

impl Polls {
    fn start(shards: &Arc<Shards>) -> Result<Self, ImportError> {
        let (results, latest) = watch::channel(vec![PolledOffset::default(); shards.count()]);
        let (failures, errors) = mpsc::unbounded_channel();
        for shard in 0..shards.count() {
            let (shards, results, failures) =
                (Arc::clone(shards), results.clone(), failures.clone());
            let publish = move |offset| {
                results.send_modify(|all| {
                    all[shard] = PolledOffset { count: all[shard].count + 1, offset }
                });
            };
            let poll = move || {
                if let Err(error) = shards.poll(shard, publish) {
                    drop(failures.send(error)); // the import may have ended
                }
            };
            let started = thread::Builder::new().name("steadfast-watch".to_owned()).spawn(poll);
            started.map_err(ImportError::Thread)?;
        }
        Ok(Self { latest, errors, final_counts: None })
    }

    /// Waits for the next poll of any shard. This method is cancel safe.
    async fn changed(&mut self) -> Result<(), ImportError> {
        tokio::select! {
            biased; // an error ends the import
            Some(error) = self.errors.recv() => Err(error),
            Ok(()) = self.latest.changed() => Ok(()),
            // A reader has stopped the source, and the feed delivers the reason.
            else => std::future::pending().await,
        }
    }

    /// Returns whether the latest poll of every shard began after the first call of this method.
    fn are_final(&mut self) -> bool {
        let latest = self.latest.borrow();
        // One poll may be in flight.
        let counts =
            self.final_counts.get_or_insert_with(|| latest.iter().map(|it| it.count + 2).collect());
        self.errors.is_empty()
            && latest.iter().zip(counts).all(|(polled, count)| polled.count >= *count)
    }

    fn lag(&self, shards: &Shards) -> Lag {
        let latest = self.latest.borrow();
        let pairs = latest.iter().zip(shards.offsets());
        let behind =
            pairs.filter_map(|(polled, it)| Some(polled.offset?.saturating_sub(it.confirmed())));
        Lag { bytes: behind.sum(), all_respond: latest.iter().all(|it| it.offset.is_some()) }
    }
}
