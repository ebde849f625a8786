//! `steadfast import --from`: a running Redis is copied and followed, until everybody has moved over.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use steadfast_server::config::parse_address;
use steadfast_server::import::copier::Copier;
use steadfast_server::import::feed::{self, Batches, Step};
use steadfast_server::import::{ImportError, REPORTED_EACH};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::signal::ctrl_c;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use super::args::ImportArgs;
use super::psync::{LOOK_UP, Progress, Seen, Source};
use super::report::{MigrateError, summary};
use super::{before, connect, judged};
use crate::client::Place;
use crate::client::tls::TlsArgs;

/// How long connecting may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The Redis that is named.
fn source(args: &ImportArgs, from: &str) -> Result<Source, MigrateError> {
    let (host, port) =
        parse_address(from).ok_or_else(|| MigrateError::SourceAddress(from.to_owned()))?;
    let of_environment = || std::env::var("IMPORT_FROM_PASSWORD").ok();
    let password = args.from_pass.clone().or_else(of_environment);
    // `--sni` is the name of the node.
    let tls = TlsArgs { tls: args.from_tls, sni: None, ..args.target.tls.clone() };
    let place = Place {
        host,
        port,
        socket: None,
        tls,
        patience: Some(CONNECT_TIMEOUT),
        answers_within: Some(LOOK_UP),
        prefers_ipv4: None,
    };
    Ok(Source { place, user: args.from_user.clone(), password })
}

/// Copies a running Redis and follows it until it is enough.
pub(super) async fn follow(args: &ImportArgs, from: &str) -> Result<String, MigrateError> {
    let source = source(args, from)?;
    let mut copier = connect(&args.target, true).await?;
    copier.begin(before(args)).await?;
    let progress = Arc::new(Progress::default());
    let reads = (source.clone(), Arc::clone(&progress));
    let batches = feed::start(Arc::default(), move |feed| reads.0.follow(&reads.1, feed))?;
    let (tells, seen) = watch::channel(Seen::default());
    let watches = Arc::clone(&progress);
    let watcher = move || source.watch(&watches, &tells);
    let started = std::thread::Builder::new().name("steadfast-watch".to_owned()).spawn(watcher);
    started.map_err(ImportError::Thread)?;

    let mut following = Following { batches, seen, copied: false, until: None, lost: false };
    let followed = following.run(args, &mut copier, &progress).await;
    progress.ended.store(true, Ordering::Relaxed);
    let finished = match followed {
        Ok(()) => copier.finish().await.map_err(MigrateError::from),
        Err(why) => Err(why),
    };
    let tally = &copier.tally;
    finished.map_err(|why| why.with_progress(tally))?;
    let done = format!("copied {}", summary(tally));
    if following.lost {
        return Err(MigrateError::SourceLost { done });
    }
    let done = format!(
        "{done}. What is written to the old Redis from now on does not come here. If nobody wrote there when this ended, nothing is missing: \
         let the clients go to this node now"
    );
    judged(args, tally, done)
}

/// How following goes on, and when it is enough.
struct Following {
    batches: Batches,
    seen: watch::Receiver<Seen>,
    copied: bool,
    /// The source is asked once more how far it is, from this question on; that far it goes.
    until: Option<u64>,
    /// The source did not answer that.
    lost: bool,
}

impl Following {
    async fn run<S: AsyncRead + AsyncWrite>(
        &mut self,
        args: &ImportArgs,
        copier: &mut Copier<S>,
        progress: &Progress,
    ) -> Result<(), MigrateError> {
        let mut beat = interval(REPORTED_EACH);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut asked = Box::pin(asked_to_end());
        while !self.is_enough(copier.target.confirmed) {
            tokio::select! {
                biased; // who asks is heard first
                () = &mut asked => {
                    if !self.copied || self.until.is_some() {
                        return Err(MigrateError::Interrupted);
                    }
                    eprintln!("asked to end: waiting for what the Redis has written until now. Ask again to end at once");
                    self.until = Some(self.seen.borrow().asked + 2); // one question may be under way
                    asked = Box::pin(asked_to_end());
                }
                batch = self.batches.recv() => {
                    let batch = batch.ok_or(MigrateError::ReaderEnded)??;
                    self.take(args, copier, batch).await?;
                }
                advanced = copier.target.advance(&mut copier.tally), if copier.target.is_owed() => {
                    advanced?;
                }
                _ = self.seen.changed(), if self.until.is_some() => {}
                _ = beat.tick() => {
                    copier.look_at_evictions().await?;
                    self.report(copier);
                }
            }
            progress.confirmed.store(copier.target.confirmed, Ordering::Release);
            if !copier.tally.is_whole() && !args.skip_unsupported {
                return Err(MigrateError::Unsupported(copier.tally.missing()));
            }
        }
        Ok(())
    }

    async fn take<S: AsyncRead + AsyncWrite>(
        &mut self,
        args: &ImportArgs,
        copier: &mut Copier<S>,
        batch: Vec<Step>,
    ) -> Result<(), MigrateError> {
        for step in batch {
            match &step {
                Step::Note(text) => eprintln!("{text}"),
                Step::Copied(_) => {
                    eprintln!(
                        "copied {}; following what is written from now on. To move over without a loss: stop whoever writes to the old Redis (or \
                         say CLIENT PAUSE 600000 WRITE there), then end this with Ctrl-C; it waits for the last command",
                        copier.tally
                    );
                    self.copied = true;
                    self.until = args.until_synced.then(|| self.seen.borrow().asked + 2);
                }
                _ => {}
            }
            copier.take(step).await?;
        }
        Ok(())
    }

    /// Whether all is here that the source had when it was asked last.
    fn is_enough(&mut self, confirmed: u64) -> bool {
        let seen = *self.seen.borrow_and_update();
        if self.until.is_none_or(|until| seen.asked < until) {
            return false;
        }
        self.lost = seen.offset.is_none();
        seen.offset.is_none_or(|offset| offset <= confirmed)
    }

    fn report<S: AsyncRead + AsyncWrite>(&self, copier: &Copier<S>) {
        let how_far = match self.seen.borrow().offset {
            _ if !self.copied => "copying what is there".to_owned(),
            None => "the Redis does not answer".to_owned(),
            Some(offset) => {
                format!("{} bytes behind", offset.saturating_sub(copier.target.confirmed))
            }
        };
        eprintln!("{}; {how_far}", copier.tally);
    }
}

/// Resolves at Ctrl-C. Where that can't be heard, never.
async fn asked_to_end() {
    if ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}
