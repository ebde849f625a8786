//! Records which request the event loop is applying, and proves that no client has seen its result.
//!
//! The record is a few atomic words that outlive the process (`os/apply_record.rs`). The watchdog
//! thread reads them to report a request that does not finish. The next process reads them to
//! recover from a request that kills the node (docs/decisions/crash-loops.md), and to tell its
//! downtime from a step of the wall clock. It also learns which jobs were sent (docs/decisions/pops.md).
//! A process can be killed between any two stores, and each store since the last sync can be lost.

use std::cell::Cell;
use std::fmt;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use steadfast_core::acl::DEFAULT;
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::xxh3::xxh3_64;
use steadfast_core::entry::cancel::RequestPosition;
use steadfast_core::entry::{Principal, Request, name};
use steadfast_core::machine::StateMachine;
use steadfast_replication::shell::shell_word;
use steadfast_replication::types::{EarlierRuns, LogTimeReading};

use crate::ports::{Observer, PopProgress};

/// Longer user names are truncated.
const USER_BYTES_MAX: usize = 64;

/// Positions of the words in a record. An index of 0 means that no entry is being applied.
/// Likewise, a request number of 0 means no request, and a user length of 0 means no user. The file
/// has the same layout, with each word in little-endian order.
const INDEX: usize = 0;
/// The request's number in the lower half, and its mark or 0 in the upper half.
const REQUEST: usize = 1;
/// The seed of a mark. It depends on the run, and on whether the node applies the entry for the first time.
const MARK_SEED: usize = 2;
/// The number of repeated deaths since the node last served.
const REPEATED_DEATHS: usize = 3;
const USER_LENGTH: usize = 4;
const COMMAND: usize = 5;
const USER: usize = COMMAND + name::ENCODED_BYTES / 8;
/// The index and number of the last request in which a process has died since the node last served.
const DIED_IN: usize = USER + USER_BYTES_MAX / 8;
/// Until the node serves, the index and number of the request that its last serving process left marked.
const UNSEEN_FROM: usize = DIED_IN + 2;
/// The checksum of `UNSEEN_FROM`.
const CHECKSUM: usize = UNSEEN_FROM + 2;
/// The three fields of a [`LogTimeReading`], and their checksum.
const LOG_TIME: usize = CHECKSUM + 1;
/// The last incarnation that has served, a checksum of it, and one that also covers the mount.
const POPS_OWNER: usize = LOG_TIME + 4;
/// The two fields of that incarnation's [`PopProgress`].
const POPS: usize = POPS_OWNER + 3;
const WORDS: usize = POPS + 2;
const NUMBER_MASK: u64 = u32::MAX as u64;
const NO_REQUEST: RequestPosition = RequestPosition { index: 0, number: 0 };

/// The shortest time between two stored readings of log time.
const READING_INTERVAL_MS: u64 = 100;

/// The words in which an [`ApplyTracker`] keeps its state.
#[derive(Debug, Default)]
#[repr(transparent)]
pub struct ApplyRecord([AtomicU64; WORDS]);

impl Clone for ApplyRecord {
    fn clone(&self) -> Self {
        Self(self.0.each_ref().map(|word| word.load(Ordering::Acquire).into()))
    }
}

impl ApplyRecord {
    fn get(&self, word: usize) -> u64 {
        u64::from_le(self.0[word].load(Ordering::Acquire))
    }

    fn request_at(&self, word: usize) -> Option<RequestPosition> {
        let (index, number) = (self.get(word), self.get(word + 1) & NUMBER_MASK);
        (index > 0 && number > 0).then_some(RequestPosition { index, number })
    }

    fn set_request(&self, word: usize, request: RequestPosition) {
        self.set(word, request.index);
        self.set(word + 1, request.number);
    }

    #[inline]
    fn set(&self, word: usize, value: u64) {
        self.0[word].store(value.to_le(), Ordering::Release);
    }

    #[inline]
    fn set_bytes(&self, first_word: usize, bytes: &[u8]) {
        for (word, bytes) in (first_word..).zip(bytes.as_chunks().0) {
            self.set(word, u64::from_le_bytes(*bytes));
        }
    }

    #[inline(never)]
    fn set_user(&self, user: &[u8]) {
        let (mut padded, length) = ([0; USER_BYTES_MAX], user.len().min(USER_BYTES_MAX));
        padded[..length].copy_from_slice(&user[..length]);
        self.set_bytes(USER, &padded);
        self.set(USER_LENGTH, length as u64);
    }

    /// Returns the request that is running, if there is one.
    pub(crate) fn running_request(&self) -> Option<RequestPosition> {
        self.request_at(INDEX)
    }

    /// Marks the running request as unanswered, because it may kill the process. Only a marked request
    /// can be cancelled, and it costs a sync if it finishes. Any thread or signal handler may call this.
    pub fn mark(&self) {
        let Some(request) = self.running_request() else { return };
        let (old, new) = (request.number.to_le(), marked(self.get(MARK_SEED), request).to_le());
        // This fails if the request has finished, or already has a mark.
        let _ = self.0[REQUEST].compare_exchange(old, new, Ordering::AcqRel, Ordering::Relaxed);
    }

    /// Sets the number of the running request. Returns whether the previous one had a mark.
    #[inline]
    fn replace_request(&self, number: u64) -> bool {
        u64::from_le(self.0[REQUEST].swap(number.to_le(), Ordering::AcqRel)) > NUMBER_MASK
    }

    /// Returns the entry that is being applied, if there is one.
    pub(crate) fn position(&self) -> Option<ApplyPosition> {
        let words = (0..WORDS).map(|word| self.get(word));
        ApplyPosition::decode(&words.flat_map(u64::to_le_bytes).collect::<Vec<_>>())
    }
}

/// Returns the word `REQUEST` of a marked request. The mark is a checksum, so it fits no other request.
fn marked(seed: u64, RequestPosition { index, number }: RequestPosition) -> u64 {
    (xxh3_64([seed, index, number].map(u64::to_le_bytes).as_flattened()) | 1) << 32 | number
}

/// The real or simulated file that holds an [`ApplyRecord`].
pub trait RecordFile: Deref<Target = ApplyRecord> {
    /// Makes the record durable. Ends the process if that fails.
    fn sync(&self);
    /// Returns a value that changes whenever the file can lose unsynced writes without a reboot.
    fn mount_id(&self) -> Option<u64>;
}

/// An entry that is being applied, and the request in it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ApplyPosition {
    pub(crate) index: u64,
    /// `None` between the requests of an entry.
    request: Option<RunningRequest>,
}

#[derive(Debug, PartialEq, Eq)]
struct RunningRequest {
    /// The 1-based position of the request across all batches of the entry, as expected by
    /// `steadfast recover --skip`.
    number: u64,
    command: Vec<u8>,
    user: Vec<u8>,
}

impl ApplyPosition {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let from = |word: usize| bytes.get(8 * word..);
        let number = |word| Some(u64::from_le_bytes(*from(word)?.first_chunk()?));
        let user = from(USER)?.get(..usize::try_from(number(USER_LENGTH)?).ok()?)?;
        let request = RunningRequest {
            number: number(REQUEST)? & NUMBER_MASK,
            command: name::decode(from(COMMAND)?.first_chunk()?).to_ascii_uppercase(),
            user: if user.is_empty() { DEFAULT } else { user }.to_vec(),
        };
        let index = number(INDEX).filter(|index| *index > 0)?;
        Some(Self { index, request: Some(request).filter(|request| request.number > 0) })
    }

    /// Returns instructions for dropping this request from the data directory `dir`, including a
    /// description of what would be lost.
    pub(crate) fn how_to_skip(&self, dir: &Path) -> String {
        let (option, lost) = match &self.request {
            Some(request) => (
                format!("--skip {}:{}", self.index, request.number),
                "this request, which may have been acknowledged",
            ),
            // Skipping the entry's requests would not stop the work between them.
            None => (
                format!("--to {}", self.index - 1),
                "this entry and all later ones, which may have been acknowledged",
            ),
        };
        format!(
            "stop the node and run `steadfast recover --dir {} --output NEW_DIR {option} \
             --accept-loss`. That writes a new data directory without {lost}. In a cluster, stop \
             ALL nodes and give a --dir for each, or any writes that this node is missing will be \
             lost (docs/disaster-recovery.md).",
            shell_word(dir)
        )
    }
}

impl fmt::Display for ApplyPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "log entry {}", self.index)?;
        let Some(RunningRequest { number, command, user }) = &self.request else { return Ok(()) };
        write!(f, " (request {number}, command {}, ", command.escape_ascii())?;
        if user == Principal::INTERNAL.user {
            f.write_str("sent by the node itself)")
        } else {
            write!(f, "user {})", user.escape_ascii())
        }
    }
}

/// The [`Observer`] that keeps an [`ApplyRecord`] up to date, and reads the record that the
/// previous process has left.
pub struct ApplyTracker<R> {
    record: R,
    identity: Option<u64>,
    /// The data directory, for messages.
    dir: PathBuf,
    /// The number of times that the node has started.
    run: Cell<u64>,
    incarnation: Cell<u64>,
    earlier_pops: Cell<Option<(u64, PopProgress)>>,
    /// The `MARK_SEED` of new entries, once the node serves clients.
    serving_seed: Cell<Option<u64>>,
    /// The highest index that the state has reached in this process.
    applied: Cell<u64>,
    /// The number of requests in the current entry that have started.
    requests: Cell<u64>,
    /// The monotonic time from which the next reading of log time is stored.
    next_reading_ms: Cell<u64>,
    /// The position at which the previous process ended, until the outcome has been logged.
    ended_at: Cell<Option<ApplyPosition>>,
}

impl<R: RecordFile> ApplyTracker<R> {
    /// Creates a tracker for the data directory `dir`. `identity` must differ from that of the
    /// previous process if the file is a copy or the machine has restarted. If it is `None`, no request
    /// is ever cancelled.
    pub fn new(record: R, identity: Option<u64>, dir: PathBuf) -> Self {
        Self {
            record,
            identity,
            dir,
            run: Cell::new(0),
            incarnation: Cell::new(0),
            earlier_pops: Cell::new(None),
            serving_seed: Cell::new(None),
            applied: Cell::new(0),
            requests: Cell::new(0),
            next_reading_ms: Cell::new(0),
            ended_at: Cell::new(None),
        }
    }

    /// Returns the checksum of three words. It covers the run, so that a record is not trusted if
    /// any process has run without it.
    fn checksum(&self, run: u64, [first, second, third]: [u64; 3]) -> Option<u64> {
        let words = [self.identity?, run, first, second, third];
        Some(xxh3_64(words.map(u64::to_le_bytes).as_flattened()))
    }

    fn set_log_time(&self, reading: LogTimeReading) {
        let fields = [reading.monotonic_ms, reading.log_time_ms, reading.slack_ms];
        let words = fields.into_iter().chain(self.checksum(self.run.get(), fields));
        (LOG_TIME..).zip(words).for_each(|(word, value)| self.record.set(word, value));
    }

    fn read_log_time(&self) -> Option<LogTimeReading> {
        let [fields @ .., checksum] = [0, 1, 2, 3].map(|word| self.record.get(LOG_TIME + word));
        let [monotonic_ms, log_time_ms, slack_ms] = fields;
        (self.checksum(self.run.get().checked_sub(1)?, fields)? == checksum)
            .then_some(LogTimeReading { monotonic_ms, log_time_ms, slack_ms })
    }

    /// Returns the words from `POPS_OWNER` for an incarnation.
    fn pops_owner(&self, incarnation: u64) -> [Option<u64>; 3] {
        let mount = if is_injected(Canary::StalePopRecordTrusted) {
            Some(0)
        } else {
            self.record.mount_id()
        };
        let with_mount = mount.and_then(|mount| self.checksum(incarnation, [3, mount, 0]));
        [Some(incarnation), self.checksum(incarnation, [2, 0, 0]), with_mount]
    }

    /// An outdated `sent_through` is still true, but an outdated `popped_through` would repeat jobs.
    fn read_pops(&self) -> Option<(u64, PopProgress)> {
        let (record, incarnation) = (&self.record, self.record.get(POPS_OWNER));
        let holds =
            |at: usize| self.pops_owner(incarnation)[at] == Some(record.get(POPS_OWNER + at));
        let popped_through = if holds(2) { record.get(POPS + 1) } else { u64::MAX };
        holds(1)
            .then(|| (incarnation, PopProgress { sent_through: record.get(POPS), popped_through }))
    }

    /// Makes this incarnation the owner of the words for pops. They belong to nobody while they change.
    fn take_over_pops(&self) {
        self.record.set(POPS_OWNER, 0);
        self.pops_changed(PopProgress { sent_through: 0, popped_through: 0 });
        for (at, word) in self.pops_owner(self.incarnation.get()).into_iter().enumerate().rev() {
            self.record.set(POPS_OWNER + at, word.unwrap_or(0));
        }
    }

    fn serving_seed_of(&self, run: u64) -> Option<u64> {
        self.checksum(run, [0; 3])
    }

    fn unseen_checksum(&self, run: u64, request: RequestPosition) -> Option<u64> {
        self.checksum(run, [1, request.index, request.number])
    }

    /// Passes a proof on to the next process, or withdraws it.
    fn set_unseen_from(&self, request: Option<RequestPosition>) {
        let checksum = request.and_then(|it| self.unseen_checksum(self.run.get(), it));
        self.record.set_request(UNSEEN_FROM, request.unwrap_or(NO_REQUEST));
        self.record.set(CHECKSUM, checksum.unwrap_or(0));
    }

    /// Returns the first request whose result no earlier process has shown to a client, or `None` if
    /// the record does not prove that for any request.
    fn read_unseen_from(&self) -> Option<RequestPosition> {
        let (record, run) = (&self.record, self.run.get().checked_sub(1)?);
        let is_passed_on = |it: &_| self.unseen_checksum(run, *it) == Some(record.get(CHECKSUM));
        let seed = if is_injected(Canary::MarkOfReplayCounts) {
            record.get(MARK_SEED)
        } else {
            self.serving_seed_of(run)?
        };
        let is_marked = |it: &_| marked(seed, *it) == record.get(REQUEST);
        let passed_on = record.request_at(UNSEEN_FROM).filter(is_passed_on);
        passed_on.or_else(|| record.running_request().filter(is_marked))
    }

    /// Ends the running request, before any client can see its result, and starts the request `number`.
    #[inline]
    fn start_request(&self, number: u64) {
        if self.record.replace_request(number)
            && self.serving_seed.get().is_some()
            && !is_injected(Canary::MarkRemovalNotSynced)
        {
            self.record.sync();
        }
    }

    fn advance_to(&self, index: u64) {
        self.applied.set(self.applied.get().max(index));
    }

    /// Logs where the previous process ended, and what happens next.
    fn report_end(&self, position: &ApplyPosition, earlier: EarlierRuns) {
        let last = earlier.died_in.map(|[last, _]| last);
        let may_cancel = earlier.unseen_from.is_some() && earlier.unseen_from <= last;
        let next = if may_cancel {
            "The node has now died twice in a row, and no client of this node has seen the result. The node \
             skips the request until it is cancelled, or until another node has applied it."
                .to_owned()
        } else {
            format!(
                "Nothing was lost, and if the node just happened to be killed then, nothing is wrong. \
                 Act only if the node does not serve after three restarts. First try giving it more memory. As a last resort, {}",
                position.how_to_skip(&self.dir)
            )
        };
        tracing::warn!("the previous process ended while applying {position}. {next}");
    }
}

impl<R: RecordFile> Observer for ApplyTracker<R> {
    fn opened(&self, incarnation: u64) -> EarlierRuns {
        self.incarnation_raised(incarnation);
        self.earlier_pops.set(self.read_pops());
        let (record, unseen_from) = (&self.record, self.read_unseen_from());
        let last = record.running_request();
        // Without a mark, the process was killed for another reason than its request.
        let deaths =
            last.zip(record.request_at(DIED_IN)).filter(|_| record.get(REQUEST) > NUMBER_MASK);
        // In a pipeline of expensive requests, memory does not always run out in the same one.
        let died_in = deaths.map(<[_; 2]>::from).filter(|[last, before]| {
            last == before || unseen_from.is_some_and(|unseen| unseen <= *last.min(before))
        });
        let log_time = self.read_log_time().inspect(|reading| self.set_log_time(*reading));
        let holds = record.get(REPEATED_DEATHS);
        let earlier = EarlierRuns { died_in, unseen_from, holds, log_time };
        record.set(REPEATED_DEATHS, holds.saturating_add(died_in.is_some().into()));
        self.set_unseen_from(unseen_from);
        last.into_iter().for_each(|request| record.set_request(DIED_IN, request));
        if let Some(position) = record.position() {
            self.report_end(&position, earlier);
            self.ended_at.set(Some(position));
        }
        record.set_request(INDEX, NO_REQUEST);
        earlier
    }

    fn incarnation_raised(&self, incarnation: u64) {
        self.incarnation.set(incarnation);
        self.run.set(incarnation >> 32);
    }

    fn pops_changed(&self, progress: PopProgress) {
        self.record.set(POPS + 1, progress.popped_through);
        self.record.set(POPS, progress.sent_through);
    }

    fn earlier_pops(&self) -> Option<(u64, PopProgress)> {
        self.earlier_pops.get()
    }

    fn log_time_read(&self, reading: LogTimeReading) {
        if reading.monotonic_ms >= self.next_reading_ms.get() {
            self.next_reading_ms.set(reading.monotonic_ms + READING_INTERVAL_MS);
            self.set_log_time(reading);
        }
    }

    fn applying(&self, index: u64) {
        self.requests.set(0);
        // Clients may have seen the results of entries that are replayed, at startup or after a repair.
        let seed = self.serving_seed.get().filter(|_| index > self.applied.get());
        self.record.set(MARK_SEED, seed.unwrap_or(0));
        self.record.set(INDEX, index);
    }

    fn running(&self, request: Option<&Request<'_>>) {
        let record = &*self.record;
        let Some(request) = request else { return self.start_request(0) };
        self.requests.set(self.requests.get() + 1);
        self.start_request(self.requests.get());
        record.set_bytes(COMMAND, &name::encode(request));
        match &request.principal {
            None => record.set(USER_LENGTH, 0),
            Some(principal) => record.set_user(principal.user),
        }
    }

    fn applied(&self, index: u64, _term: u64, _payload: &[u8], _machine: &StateMachine) {
        self.start_request(0);
        self.advance_to(index);
        self.record.set(INDEX, 0);
    }

    fn restored(&self, machine: &StateMachine) {
        self.advance_to(machine.applied_index());
    }

    fn cancelled(&self, requests: u64) {
        let cause =
            self.ended_at.take().map_or_else(|| "one of them".to_owned(), |it| it.to_string());
        tracing::error!(
            "cancelled {requests} request(s), because no node could finish {cause}. They were not \
             applied, and no client has seen their results. Unless the nodes were stopped by hand, \
             please report this as a bug."
        );
    }

    fn serving(&self) {
        if self.serving_seed.get().is_some() {
            return;
        }
        // The registration follows every entry that an earlier process may have applied.
        self.serving_seed.set(Some(self.serving_seed_of(self.run.get()).unwrap_or(0)));
        self.set_unseen_from(None);
        self.record.set(DIED_IN, 0);
        self.record.set(REPEATED_DEATHS, 0);
        self.take_over_pops();
        self.record.sync();
        if let Some(ApplyPosition { index, .. }) = self.ended_at.take() {
            tracing::warn!("the node got past log entry {index} this time: do not skip it");
        }
    }
}

#[cfg(test)]
mod tests {
    use steadfast_core::base::stamp::UnixMillis;
    use steadfast_core::entry::{decode_batch, push_command};

    use super::*;

    /// A record, and the version of it that is on the disk.
    #[derive(Default)]
    struct Pages {
        cached: ApplyRecord,
        durable: std::cell::RefCell<ApplyRecord>,
        syncs: Cell<u64>,
        mounts: Cell<u64>,
    }

    impl Pages {
        fn write_back(&self) {
            self.durable.replace(self.cached.clone());
        }

        fn lose_unsynced(&self) {
            self.mounts.update(|count| count + 1);
            (0..WORDS).for_each(|word| self.cached.set(word, self.durable.borrow().get(word)));
        }
    }

    struct TestFile<'a>(&'a Pages);

    impl Deref for TestFile<'_> {
        type Target = ApplyRecord;

        fn deref(&self) -> &ApplyRecord {
            &self.0.cached
        }
    }

    impl RecordFile for TestFile<'_> {
        fn mount_id(&self) -> Option<u64> {
            Some(self.0.mounts.get())
        }

        fn sync(&self) {
            self.0.write_back();
            self.0.syncs.set(self.0.syncs.get() + 1);
        }
    }

    type Tracker<'a> = ApplyTracker<TestFile<'a>>;

    fn start(pages: &Pages, run: u64, identity: u64) -> (Tracker<'_>, EarlierRuns) {
        let tracker = ApplyTracker::new(TestFile(pages), Some(identity), PathBuf::new());
        let earlier = tracker.opened(run << 32);
        (tracker, earlier)
    }

    fn serve(pages: &Pages, run: u64) -> Tracker<'_> {
        let (tracker, _) = start(pages, run, 7);
        tracker.serving();
        tracker
    }

    /// Applies the log up to the start of a request.
    fn run_to(tracker: &Tracker<'_>, index: u64, number: u64) {
        let mut batch = Vec::new();
        push_command(&mut batch, 1, UnixMillis(0), 0, &[b"FLUSHDB"]);
        let request = decode_batch(&batch).flatten().next();
        tracker.applied(index - 1, 1, &[], &StateMachine::new());
        tracker.applying(index);
        (0..number).for_each(|_| tracker.running(request.as_ref()));
    }

    fn mark(tracker: &Tracker<'_>, index: u64, number: u64) {
        run_to(tracker, index, number);
        tracker.record.mark();
    }

    /// Returns the record of a first run that died in a marked request while it served clients.
    fn killed_in(index: u64, number: u64) -> Pages {
        let pages = Pages::default();
        mark(&serve(&pages, 1), index, number);
        pages
    }

    const fn at(index: u64, number: u64) -> RequestPosition {
        RequestPosition { index, number }
    }

    #[test]
    fn second_death_counts_unless_it_is_in_another_request_that_a_client_has_seen() {
        for (second, counts) in [(at(9, 3), true), (at(12, 1), true), (at(9, 2), false)] {
            let (pages, died_in) = (killed_in(9, 3), counts.then_some([second, at(9, 3)]));
            let proof = EarlierRuns { unseen_from: Some(at(9, 3)), ..EarlierRuns::default() };
            let (tracker, earlier) = start(&pages, 2, 7);
            assert_eq!(earlier, proof);
            mark(&tracker, second.index, second.number);
            assert_eq!(start(&pages, 3, 7).1, EarlierRuns { died_in, ..proof });
            let after_hold = EarlierRuns { holds: counts.into(), ..proof };
            assert_eq!(start(&pages, 4, 7).1, after_hold, "a restart ends a hold");
        }
    }

    #[test]
    fn ordinary_request_costs_no_sync_and_causes_no_hold() {
        let pages = Pages::default();
        run_to(&serve(&pages, 1), 9, 3);
        run_to(&start(&pages, 2, 7).0, 9, 3);
        assert_eq!((start(&pages, 3, 7).1, pages.syncs.get()), (EarlierRuns::default(), 1));
    }

    #[test]
    fn lost_writes_do_not_bring_back_a_mark_or_a_proof() {
        let pages = Pages::default();
        let tracker = serve(&pages, 1);
        mark(&tracker, 9, 3);
        pages.write_back();
        tracker.running(None);
        pages.lose_unsynced();
        assert_eq!(start(&pages, 2, 7).1.unseen_from, None);

        let pages = killed_in(9, 3);
        let (tracker, _) = start(&pages, 2, 7);
        pages.write_back();
        tracker.serving();
        pages.lose_unsynced();
        assert_eq!(start(&pages, 3, 7).1.unseen_from, None);
    }

    #[test]
    fn mark_in_a_replay_proves_nothing() {
        let pages = Pages::default();
        mark(&start(&pages, 1, 7).0, 9, 3);
        assert_eq!(start(&pages, 2, 7).1.unseen_from, None);
        let repaired = serve(&pages, 3);
        run_to(&repaired, 20, 1);
        mark(&repaired, 9, 3);
        assert_eq!(start(&pages, 4, 7).1.unseen_from, None);
    }

    #[test]
    fn log_time_is_passed_on_until_the_machine_restarts() {
        let pages = Pages::default();
        let reading = LogTimeReading { monotonic_ms: 1, log_time_ms: 2, slack_ms: 3 };
        start(&pages, 1, 7).0.log_time_read(reading);
        let found = [(2, 7), (3, 7), (4, 8)].map(|(run, boot)| start(&pages, run, boot).1.log_time);
        assert_eq!(found, [Some(reading), Some(reading), None]);
    }

    #[test]
    fn pops_count_as_unsent_only_while_the_record_is_current() {
        let (pages, progress) =
            (Pages::default(), PopProgress { sent_through: 5, popped_through: 8 });
        let tracker = serve(&pages, 1);
        tracker.pops_changed(progress);
        let found =
            [(2, 7), (3, 7), (4, 8)].map(|(run, boot)| start(&pages, run, boot).0.earlier_pops());
        assert_eq!(found, [Some((1 << 32, progress)), Some((1 << 32, progress)), None]);
        pages.write_back();
        tracker.pops_changed(PopProgress { sent_through: 9, popped_through: 9 });
        pages.lose_unsynced();
        let outdated = PopProgress { popped_through: u64::MAX, ..progress };
        assert_eq!(start(&pages, 5, 7).0.earlier_pops(), Some((1 << 32, outdated)));
    }

    #[test]
    fn death_between_requests_proves_nothing() {
        assert_eq!(start(&killed_in(9, 0), 2, 7).1.unseen_from, None);
    }

    #[test]
    fn mark_is_not_trusted_in_a_copy_after_a_missed_run_or_after_damage() {
        for (run, identity, stored_index) in [(2, 8, 9), (3, 7, 9), (2, 7, 8)] {
            let pages = killed_in(9, 3);
            pages.cached.set(INDEX, stored_index);
            assert_eq!(start(&pages, run, identity).1.unseen_from, None);
            let (tracker, earlier) = start(&pages, run + 1, identity);
            assert_eq!(earlier.unseen_from, None);
            tracker.serving();
            mark(&tracker, 20, 1);
            assert_eq!(start(&pages, run + 2, identity).1.unseen_from, Some(at(20, 1)));
        }
    }
}
