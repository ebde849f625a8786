//! Injected bugs in consumer groups and blocking stream reads.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

/// A job is lost if its worker does not receive the reply.
pub(super) const DELIVERY_NOT_PENDING: CanarySpec = CanarySpec::new(
    "delivery-not-pending",
    InjectedBug::Product(Canary::DeliveryNotPending),
    "entries delivered to a group are not added to its pending list",
    &["jobs", "replies"],
)
.found_in("jobs", 20);
/// Jobs are lost because of a client bug.
pub(super) const WORKERS_USE_NOACK: CanarySpec = CanarySpec::new(
    "workers-use-noack",
    InjectedBug::UntrackedJobs,
    "workers read jobs with NOACK and lose some of the replies",
    &["jobs"],
)
.found_in("jobs", 20)
.alone();
/// Several workers process the same job.
pub(super) const GROUP_CURSOR_NOT_ADVANCED: CanarySpec = CanarySpec::new(
    "group-cursor-not-advanced",
    InjectedBug::Product(Canary::GroupCursorNotAdvanced),
    "entries delivered by a blocking XREADGROUP are also delivered to the next worker",
    &["jobs", "replies"],
)
.found_in("jobs", 10);
/// The other readers stay blocked.
pub(super) const ONE_READER_WOKEN: CanarySpec = CanarySpec::new(
    "one-reader-woken",
    InjectedBug::Product(Canary::OneReaderWoken),
    "a new stream entry wakes only the first blocked reader",
    &["replies", "durability"],
)
.found_in("jobs", 20);
