//! Planted bugs of streams: of groups of workers, and of those who wait.

use steadfast_core::base::canary::Canary;

use super::{Entry, Planted};

/// Nobody does a job whose worker was not told of it.
pub(super) const JOB_UNNOTED: Entry = Entry::new(
    "job-unnoted",
    Planted::Inside(Canary::JobUnnoted),
    "what a group was given is not pending until it is acknowledged",
    &["jobs", "replies"],
)
.found_in("jobs", 20);
/// The same by the workers' own fault.
pub(super) const WORKERS_DO_NOT_NOTE: Entry = Entry::new(
    "jobs-unnoted",
    Planted::JobsUnnoted,
    "workers take jobs with NOACK, and do not hear of some that they were given",
    &["jobs"],
)
.found_in("jobs", 20)
.alone();
/// Several do one job.
pub(super) const GIVEN_STAYS_NEW: Entry = Entry::new(
    "given-stays-new",
    Planted::Inside(Canary::GivenStaysNew),
    "what a worker gets that may wait is given to the next one as well",
    &["jobs", "replies"],
)
.found_in("jobs", 10);
/// The others wait in vain.
pub(super) const ONE_READER_WOKEN: Entry = Entry::new(
    "one-reader-woken",
    Planted::Inside(Canary::OneReaderWoken),
    "what comes into a stream is told to the first that waits for it, not to all",
    &["replies", "durability"],
)
.found_in("jobs", 20);
