//! Counts and records the disk operations of a process. A trigger can kill the process at a chosen
//! operation.

use serde::{Deserialize, Serialize};

use super::faults::FileFilter;

/// A kind of disk operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum IoKind {
    /// A file is created.
    Create,
    /// An existing file is opened.
    Open,
    /// Bytes are read.
    Read,
    /// Bytes are written.
    Write,
    /// The length of a file is set.
    SetLen,
    /// A file is synced.
    Sync,
    /// The directory is synced.
    SyncDirectory,
    /// A file is renamed.
    Rename,
    /// A file is removed.
    Remove,
}

impl IoKind {
    /// All kinds of operations.
    pub const ALL: [Self; 9] = [
        Self::Create,
        Self::Open,
        Self::Read,
        Self::Write,
        Self::SetLen,
        Self::Sync,
        Self::SyncDirectory,
        Self::Rename,
        Self::Remove,
    ];
    /// Returns whether the operation modifies the disk or makes data durable.
    pub fn is_mutating(self) -> bool {
        !matches!(self, Self::Open | Self::Read)
    }

    /// Returns the name used in traces.
    pub fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Open => "open",
            Self::Read => "read",
            Self::Write => "write",
            Self::SetLen => "set-len",
            Self::Sync => "sync",
            Self::SyncDirectory => "sync-directory",
            Self::Rename => "rename",
            Self::Remove => "remove",
        }
    }
}

/// The point within an operation at which a process is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum IoPhase {
    /// Before the operation has any effect.
    Before,
    /// After the delay of a sync, but before it takes effect. Equivalent to `Before` for other
    /// operations.
    During,
    /// After the operation has taken effect, but before the process sees the result.
    After,
}

/// Kills the process at a chosen disk operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IoTrigger {
    /// The kind of operation to count. `None` counts all mutating operations.
    pub kind: Option<IoKind>,
    /// The files whose operations count.
    pub filter: FileFilter,
    /// The occurrence at which to fire, counted from 1.
    pub nth: u64,
    /// The point within the operation.
    pub moment: IoPhase,
}

/// A recorded disk operation. For a rename, `file` is the old name. For a directory sync, it is
/// empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IoEvent {
    /// The kind of operation.
    pub kind: IoKind,
    /// The name of the file at that time, or empty if it had been removed.
    pub file: String,
    /// The offset of a read or write, or the new length for `SetLen`.
    pub offset: u64,
    /// The length of a read or write.
    pub bytes: u64,
}

impl std::fmt::Display for IoEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { kind, file, offset, bytes } = self;
        write!(f, "{kind:?} {file}")?;
        match kind {
            IoKind::Read | IoKind::Write => write!(f, " {bytes} at {offset}"),
            IoKind::SetLen => write!(f, " to {offset}"),
            _ => Ok(()),
        }
    }
}

/// The trigger, counters and recorded operations of a disk. A copy of the disk does not inherit
/// them.
#[derive(Debug, Default)]
pub(super) struct IoMonitor {
    pub(super) trigger: Option<IoTrigger>,
    pub(super) fired: Option<IoEvent>,
    counts: [u64; IoKind::ALL.len()],
    pub(super) events: Option<Vec<IoEvent>>,
}

impl IoMonitor {
    /// Returns whether a trigger or recording needs the file name of each operation.
    pub(super) fn needs_file_names(&self) -> bool {
        self.trigger.is_some() || self.events.is_some()
    }

    pub(super) fn count(&mut self, kind: IoKind) {
        if let Some(count) = self.counts.get_mut(kind as usize) {
            *count += 1;
        }
    }

    pub(super) fn count_of(&self, kind: IoKind) -> u64 {
        self.counts.get(kind as usize).copied().unwrap_or(0)
    }

    /// Counts an operation against the trigger. If the trigger fires, returns the point at which
    /// the process dies.
    pub(super) fn check_trigger(&mut self, event: &IoEvent) -> Option<IoPhase> {
        let trigger = self.trigger.as_mut()?;
        let counted = match trigger.kind {
            Some(kind) => kind == event.kind,
            None => event.kind.is_mutating(),
        };
        if !counted || !trigger.filter.matches(&event.file) {
            return None;
        }
        trigger.nth = trigger.nth.saturating_sub(1);
        if trigger.nth > 0 {
            return None;
        }
        let syncs = matches!(event.kind, IoKind::Sync | IoKind::SyncDirectory);
        let moment = if syncs || trigger.moment == IoPhase::After {
            trigger.moment
        } else {
            IoPhase::Before
        };
        self.trigger = None;
        Some(moment)
    }
}
