//! Snapshots as this node took them: when the one under way began, and how long the last took.

use std::time::Duration;

/// Statistics of the snapshots of this node.
#[derive(Debug, Default)]
pub(crate) struct Saves {
    /// Times that a snapshot became durable.
    pub(crate) count: u64,
    /// Whether the last one was not.
    pub(crate) has_failed: bool,
    /// How long the last durable one took.
    pub(crate) last_took: Option<Duration>,
    /// When the one under way began, on the monotonic clock.
    pub(crate) began: Option<Duration>,
    /// When the last one was durable, as replication publishes it.
    last_save_ms: u64,
    /// The most that the state kept for the one that was begun last, and for the one before it, because it changed before it was written:
    /// bytes.
    kept: [u64; 2],
}

impl Saves {
    /// A snapshot begins.
    pub(crate) fn begin(&mut self, now: Duration) {
        self.began = Some(now);
        self.kept = [0, self.kept[0]];
    }

    /// The state keeps so much for it now.
    pub(crate) fn keeps(&mut self, bytes: u64) {
        self.kept[0] = self.kept[0].max(bytes);
    }

    /// The most that it has kept for the one under way, and for the last one that has ended.
    pub(crate) fn kept(&self) -> (u64, u64) {
        if self.began.is_some() { (self.kept[0], self.kept[1]) } else { (0, self.kept[0]) }
    }

    /// Looks whether the one under way is durable, or was given up.
    pub(crate) fn look(&mut self, is_saving: bool, last_save_ms: u64, now: Duration) {
        if is_saving {
            return;
        }
        let Some(began) = self.began.take() else { return };
        self.has_failed = last_save_ms == self.last_save_ms;
        if !self.has_failed {
            self.last_save_ms = last_save_ms;
            self.count += 1;
            self.last_took = Some(now.saturating_sub(began));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A snapshot counts once it is durable, and not if it was given up.
    #[test]
    fn only_durable_snapshots_count() {
        let at = Duration::from_secs;
        let mut saves = Saves::default();
        saves.begin(at(1));
        saves.look(true, 0, at(2));
        saves.keeps(300);
        saves.keeps(200);
        assert_eq!((saves.count, saves.kept()), (0, (300, 0)));
        saves.look(false, 9, at(4));
        assert_eq!(saves.count, 1);
        assert_eq!((saves.last_took, saves.began, saves.has_failed), (Some(at(3)), None, false));
        saves.begin(at(5));
        saves.look(false, 9, at(6));
        assert_eq!((saves.count, saves.has_failed), (1, true));
    }
}
