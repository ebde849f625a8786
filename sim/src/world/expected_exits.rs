//! Decides whether a process was allowed to exit on its own. An exit is allowed soon after a disk
//! error, or if the disk was damaged. The exit message must name that cause, so that a disk fault
//! cannot hide an unrelated exit.

use std::time::Duration;

/// A process that cannot continue after a disk error must exit within this time, not counting
/// pauses.
const EXIT_WINDOW: Duration = Duration::from_secs(1);

/// Exit messages that are expected after a failed disk operation.
const DISK_ERROR_MESSAGES: [&str; 2] = ["cannot use the data directory", DISK_FULL_MESSAGE];
/// Exit messages that are expected after corruption. Either the data is invalid or unreadable, or
/// the end of the log is damaged. Damage at the end of the log looks like a power cut until a
/// leader reveals that the node had acknowledged the missing entries.
const CORRUPTION_MESSAGES: [&str; 4] = [
    "is damaged at byte",
    "cannot use the data directory: read",
    LOST_WRITES_MESSAGE,
    // The snapshot was damaged after startup had verified it. The next startup detects the damage.
    "Restart this node: it verifies the file at startup",
];
/// Exit messages that are expected after a disk was restored. The node itself, its peers or a
/// leader may detect this.
const RESTORED_DISK_MESSAGES: [&str; 4] = [
    "this data directory is a copy",
    "its disk went back in time",
    "has registered that directory instead",
    LOST_WRITES_MESSAGE,
];
/// The exit message of a node that is no longer a member.
pub(super) const REMOVED_MESSAGE: &str = "was removed from its cluster";
/// The exit message for a full disk. A replaced disk may fill up before the node has reserved the
/// space that it needs to start.
const DISK_FULL_MESSAGE: &str = "the disk of the data directory is full";
const LOST_WRITES_MESSAGE: &str = "Its disk has lost synced writes";

/// The changes made to a disk without the node's knowledge.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct DiskDamage {
    /// Data on the disk was corrupted.
    pub(super) corrupted: bool,
    /// The disk was replaced with an empty one.
    pub(super) wiped: bool,
    /// The disk was restored from a backup.
    pub(super) restored: Option<RestoredBackup>,
}

/// The kind of backup from which a disk was restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RestoredBackup {
    Complete,
    /// The backup was made before the node's first start had written the file `origin`, so it
    /// cannot be told from one that was only partly unpacked.
    WithoutOrigin,
}

impl DiskDamage {
    /// Returns whether the damage explains an exit with `message`, no matter when the exit happens.
    /// `lacks_reserve` is set if the disk has no space reserved for startup.
    fn explains_exit(self, message: &str, lacks_reserve: bool) -> bool {
        let contains_any = |known: &[&str]| known.iter().any(|known| message.contains(known));
        let is_restored = self.restored.is_some();
        self.corrupted && contains_any(&CORRUPTION_MESSAGES)
            || is_restored && contains_any(&RESTORED_DISK_MESSAGES)
            || self.restored == Some(RestoredBackup::WithoutOrigin)
                && contains_any(&["a backup was only partly unpacked"])
            || (self.wiped || is_restored) && lacks_reserve && contains_any(&[DISK_FULL_MESSAGE])
    }
}

/// The time of the last disk error, kept only as long as the error is recent enough to explain an
/// exit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RecentDiskError(Option<Duration>);

impl RecentDiskError {
    /// Advances to `now`. A new error restarts the window, and a pause extends it.
    pub(super) fn update(&mut self, now: Duration, has_failed: bool, is_paused: bool) {
        let known = self.0.filter(|at| now <= *at + EXIT_WINDOW);
        self.0 = if has_failed || is_paused && known.is_some() { Some(now) } else { known };
    }

    /// Returns whether a recent disk error or the damage to the disk explains an exit with
    /// `message`.
    pub(super) fn explains_exit(
        self,
        message: &str,
        damage: Option<DiskDamage>,
        lacks_reserve: bool,
    ) -> bool {
        self.0.is_some() && DISK_ERROR_MESSAGES.iter().any(|known| message.contains(known))
            || damage.is_some_and(|damage| damage.explains_exit(message, lacks_reserve))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk error explains an exit that follows soon or after a pause, and only if the message
    /// names the disk.
    #[test]
    fn disk_error_explains_exit_only_for_a_while() {
        let ms = Duration::from_millis;
        let message =
            "the log cannot continue: cannot use the data directory: write disk/log-1: no";
        let mut disk_error = RecentDiskError::default();
        assert!(!disk_error.explains_exit(message, None, false));
        disk_error.update(ms(100), true, false);
        disk_error.update(ms(1000), false, false);
        assert!(
            disk_error.explains_exit(message, None, false)
                && !disk_error.explains_exit("a task ended", None, false)
        );
        for at in 10..50 {
            disk_error.update(ms(at * 100), false, true);
        }
        disk_error.update(ms(5500), false, false);
        assert!(disk_error.explains_exit(message, None, false), "the process was paused");
        disk_error.update(ms(6500), false, false);
        assert!(!disk_error.explains_exit(message, None, false));
    }

    #[test]
    fn damage_explains_only_matching_exit_messages() {
        let corrupted = DiskDamage { corrupted: true, ..DiskDamage::default() };
        let replaced =
            DiskDamage { restored: Some(RestoredBackup::Complete), ..DiskDamage::default() };
        let message = "the disk of the data directory is full: write disk/meta: no";
        for (damage, lacks_reserve, expected) in
            [(replaced, true, true), (replaced, false, false), (corrupted, true, false)]
        {
            let explains_exit =
                RecentDiskError::default().explains_exit(message, Some(damage), lacks_reserve);
            assert_eq!(explains_exit, expected, "{damage:?} {lacks_reserve}");
        }
        for (message, by_corruption, by_replacement) in [
            ("log-1 is damaged at byte 7: a checksum", true, false),
            ("this data directory is a copy: identity was made", false, true),
            ("cannot use the data directory: read log-1: no", true, false),
            ("cannot use the data directory: write log-1: no", false, false),
            ("a task ended", false, false),
        ] {
            let disk_error = RecentDiskError::default();
            assert_eq!(
                disk_error.explains_exit(message, Some(corrupted), false),
                by_corruption,
                "{message}"
            );
            assert_eq!(
                disk_error.explains_exit(message, Some(replaced), false),
                by_replacement,
                "{message}"
            );
            assert!(!disk_error.explains_exit(message, None, false), "{message}");
        }
    }
}
