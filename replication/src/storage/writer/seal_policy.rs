//! Decides when an idle log gets a seal. That record lets recovery distinguish damage to the last data
//! record from a torn write.
//!
//! Any later record proves the same. Idle workers poll several times a second, and a seal between each
//! two polls would cost a sync and two pages.

use std::time::Duration;

use tokio::time::Instant;

const DELAY: Duration = Duration::from_millis(200);
/// The delay after [`STREAK_MAX`] seals that each came within this time of the one before.
const LONG_DELAY: Duration = Duration::from_secs(1);
const STREAK_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct SealPolicy {
    last_seal: Option<Instant>,
    streak: u32,
}

impl SealPolicy {
    /// Returns how long the log may be idle before it is sealed.
    pub(super) const fn delay(&self) -> Duration {
        if self.streak < STREAK_MAX { DELAY } else { LONG_DELAY }
    }

    pub(super) fn record_seal(&mut self, now: Instant) {
        let is_soon = self.last_seal.replace(now).is_some_and(|last| now - last < LONG_DELAY);
        self.streak = if is_soon { self.streak + 1 } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_polls_get_few_seals_and_a_pause_restores_the_short_delay() {
        for (interval, expected) in [(Duration::from_millis(280), 4), (2 * LONG_DELAY, 100)] {
            let (mut policy, start, mut seals) = (SealPolicy::default(), Instant::now(), 0);
            for write in 0..100 {
                if policy.delay() < interval {
                    policy.record_seal(start + interval * write + policy.delay());
                    seals += 1;
                }
            }
            assert_eq!(seals, expected);
            policy.record_seal(start + interval * 100 + policy.delay());
            assert_eq!(policy.delay(), DELAY);
        }
    }
}
