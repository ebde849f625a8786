//! Injected bugs in how clients use locks and rate limiters, and in the errors that clients
//! receive.

use steadfast_core::base::canary::Canary;

use super::{CanarySpec, InjectedBug};

pub(super) const RELEASE_WITHOUT_TOKEN: CanarySpec = CanarySpec::new(
    "release-without-token",
    InjectedBug::UncheckedRelease,
    "a lock is released without checking the token",
    &["lock-token"],
)
.within(50)
.alone();
pub(super) const LOCK_OVERWRITTEN: CanarySpec = CanarySpec::new(
    "lock-overwritten",
    InjectedBug::LockOverwritten,
    "a lock is acquired by SET without NX, even if it is held",
    &["lock-exclusion"],
)
.within(50)
.alone();
pub(super) const EXTEND_WITH_WRONG_TOKEN: CanarySpec = CanarySpec::new(
    "extend-with-wrong-token",
    InjectedBug::ExtendWithWrongToken,
    "a lock is extended with a different token than it was acquired with",
    &["lock-retention"],
)
.within(50)
.alone();
pub(super) const LIMITER_NOT_ATOMIC: CanarySpec = CanarySpec::new(
    "limiter-not-atomic",
    InjectedBug::NonAtomicLimiter,
    "a rate limiter sets its window's TTL in a separate request, which may be lost",
    &["limiter-stuck"],
)
.within(50)
.alone();
pub(super) const LIMITER_CHECK_THEN_ACT: CanarySpec = CanarySpec::new(
    "limiter-check-then-act",
    InjectedBug::LimiterReadsBeforeIncrement,
    "a rate limiter admits a request based on a read before the increment",
    &["limiter-window"],
)
.within(50)
.alone();
/// The write may still be applied after the client has received the error.
pub(super) const SUBMITTED_WRITE_REJECTED: CanarySpec = CanarySpec::new(
    "submitted-write-rejected",
    InjectedBug::Product(Canary::SubmittedWriteRejected),
    "a submitted write with an unknown outcome is reported as not applied",
    &["not-applied"],
)
.within(50)
.alone();
