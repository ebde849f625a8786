//! Asks shards to move slots, and follows their progress. The source's leader does the work, so a
//! move continues if the tool is killed.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use steadfast_core::shard::{Layout, SlotSet};
use steadfast_ops::import::report::format_bytes;

use super::add::copy_functions;
use super::deployment::ShardClient;
use super::error::ShardError;
use super::plan::Move;
use super::report::MoveState;
use crate::progress::{Progress, Unit, print_notice};
use crate::signals::{SignalGuard, on_stop_signal};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Follows one move at a time. While it exists, Ctrl-C stops that move.
pub(super) struct Mover {
    progress: Progress,
    /// The number of slots that earlier moves have moved.
    moved: usize,
    /// How long a move may make no progress.
    timeout: Duration,
    is_interrupted: Arc<AtomicBool>,
    _signals: SignalGuard,
}

impl Mover {
    /// Starts to show the progress of moving `total` slots.
    pub(super) fn new(total: usize, timeout: Duration) -> Result<Self, ShardError> {
        let is_interrupted = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_interrupted);
        let signals = on_stop_signal(move |signal| {
            if flag.swap(true, Ordering::Relaxed) {
                print_notice("the move may continue. See `steadfast shard status`");
                signal.exit();
            }
            print_notice("stopping the move. Press Ctrl-C again to exit without waiting for that");
        });
        let signals = signals.map_err(ShardError::Signals)?;
        let progress = Progress::start("moving", Unit::Items("slots"), Some(total as u64));
        Ok(Self { progress, moved: 0, timeout, is_interrupted, _signals: signals })
    }

    /// Prints a line above the progress bar.
    pub(super) fn notice(&self, line: impl Display) {
        self.progress.notice(line);
    }

    /// Runs `moves`. Returns the slots that have stayed, because some were too large.
    pub(super) fn run(
        &mut self,
        shards: &mut [ShardClient],
        moves: &[Move],
        may_evict: bool,
    ) -> Result<SlotSet, ShardError> {
        // Clients and restores send no function to a shard without slots.
        for planned in moves {
            if let Ok([source, target]) = shards.get_disjoint_mut([planned.source, planned.target])
                && target.layout().owned_slots().is_empty()
            {
                copy_functions(source, target)?;
            }
        }
        // A slot that was too large may fit into the memory that the first round has freed.
        for takes_feeds in [false, false, true] {
            for planned in moves {
                let target = shards[planned.target].name().to_owned();
                let source = &mut shards[planned.source];
                let (owned, feeds) = (source.layout().owned_slots(), &source.report().feed_slots);
                let slots = planned.slots.intersection(&owned);
                let slots = match takes_feeds {
                    false => slots.difference(feeds),
                    true if slots == owned && slots.difference(feeds).is_empty() => slots,
                    true => continue,
                };
                if !slots.is_empty() {
                    self.move_slots(source, &target, &slots, may_evict)?;
                }
            }
        }
        let stayed = moves.iter().flat_map(|planned| {
            let owned = shards[planned.source].layout().owned_slots();
            planned.slots.intersection(&owned).ranges().collect::<Vec<_>>()
        });
        Ok(stayed.collect())
    }

    fn move_slots(
        &mut self,
        source: &mut ShardClient,
        target: &str,
        slots: &SlotSet,
        may_evict: bool,
    ) -> Result<(), ShardError> {
        self.check_interrupt()?;
        let (text, earlier) = (slots.to_string(), source.layout().plan().cloned());
        let mut command = vec!["CLUSTER", "MOVESLOTS", target, &text];
        command.extend(may_evict.then_some("EVICT"));
        source.repeat(|node| {
            let Err(error) = node.call(&command) else { return Ok(()) };
            // The shard rejects the command if an attempt with an unknown outcome has succeeded.
            let has_begun = error.is_rejection() && {
                node.refresh()?;
                let layout = &node.report.layout;
                layout.plan() != earlier.as_ref()
                    && MoveState::of(layout)
                        .is_some_and(|it| it.target == target && it.slots == *slots)
            };
            if has_begun { Ok(()) } else { Err(error) }
        })?;
        self.wait(source)?;
        match MoveState::of(source.layout()) {
            Some(state) if !state.plan.error.is_empty() && !state.remaining.is_empty() => {
                Err(ShardError::MoveFailed {
                    name: source.name().to_owned(),
                    state: state.to_string(),
                    suggests_eviction: !may_evict && state.plan.is_target_full,
                })
            }
            _ => Ok(()),
        }
    }

    /// Waits until the move of `source` has ended.
    pub(super) fn wait(&mut self, source: &mut ShardClient) -> Result<(), ShardError> {
        let position = |layout: &Layout| (layout.plan().cloned(), layout.outgoing());
        let (mut last, mut changed_at) = (position(source.layout()), Instant::now());
        while let Some(state) = MoveState::of(source.layout()) {
            let moved = self.moved + state.slots.len() - state.remaining.len();
            self.progress.set_done(moved as u64);
            let (name, bytes) = (source.name(), format_bytes(state.plan.moved_bytes));
            self.progress.set_detail(format_args!("{bytes} from {name} to {}", state.target));
            if !state.is_open {
                self.moved = moved;
                break;
            }
            let now = position(source.layout());
            if now != last {
                (last, changed_at) = (now, Instant::now());
            }
            // A large batch has more time.
            let batch_ms = last.1.map_or(0, |batch| batch.deadline() - batch.frozen_at);
            if changed_at.elapsed() > self.timeout + Duration::from_millis(batch_ms) {
                let target = state.target.to_owned();
                stop(source)?;
                return Err(ShardError::Stalled {
                    name: source.name().to_owned(),
                    target,
                    seconds: self.timeout.as_secs(),
                    frozen: SlotSet::from_iter([source.layout().frozen_slots()]),
                });
            }
            if state.plan.is_running && self.check_interrupt().is_err() {
                stop(source)?;
            }
            sleep(POLL_INTERVAL);
            source.refresh()?;
        }
        self.check_interrupt()
    }

    fn check_interrupt(&self) -> Result<(), ShardError> {
        if self.is_interrupted.load(Ordering::Relaxed) {
            Err(ShardError::Interrupted)
        } else {
            Ok(())
        }
    }
}

/// Lets no further batch begin.
fn stop(source: &mut ShardClient) -> Result<(), ShardError> {
    let target = MoveState::of(source.layout()).map_or_default(|it| it.target.to_owned());
    source.call(&["CLUSTER", "MOVESLOTS", &target, ""]).map(drop)
}
