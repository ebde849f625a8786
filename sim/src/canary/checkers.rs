//! The list of all checkers.
//!
//! Each checker must be the sole detector of at least one injected bug, or its entry must explain
//! why that is impossible. Otherwise the checker could stop working without anyone noticing.

use super::{COVERAGE, DETERMINISM};

/// An entry in the list of checkers.
#[derive(Debug, Clone, Copy)]
pub struct CheckerSpec {
    /// The name that appears in its violations.
    pub check: &'static str,
    /// If the checker can never be the sole detector of a bug, the reason why.
    pub never_alone_because: Option<&'static str>,
}

const fn checker(check: &'static str) -> CheckerSpec {
    CheckerSpec { check, never_alone_because: None }
}

const fn never_alone(check: &'static str, reason: &'static str) -> CheckerSpec {
    CheckerSpec { check, never_alone_because: Some(reason) }
}

/// All checkers, in the order in which they are documented.
pub const CHECKERS: &[CheckerSpec] = &[
    checker("one-log"),
    checker("equal-state"),
    checker("one-leader"),
    checker("persistence"),
    checker("incarnations"),
    checker("durability"),
    checker("exactly-once"),
    checker("replies"),
    checker("not-applied"),
    checker("real-time"),
    checker("stale-read"),
    checker("lease"),
    checker("failover-time"),
    checker("rejections"),
    checker("expiry"),
    checker("watch"),
    never_alone(
        "linearizable",
        "either the log checker rejects the same history, or the disagreement is also reported",
    ),
    never_alone(
        "transactions",
        "either the log checker rejects the same history, or the disagreement is also reported",
    ),
    never_alone(
        "checker-disagreement",
        "it always accompanies the violation that the log checker missed",
    ),
    checker("total-balance"),
    checker("lock-exclusion"),
    checker("lock-token"),
    checker("lock-retention"),
    checker("fence"),
    checker("jobs"),
    checker("once"),
    checker("fair-lock"),
    checker("reliable-queue"),
    checker("feed"),
    checker("limiter-window"),
    checker("limiter-stuck"),
    checker("log-time"),
    checker("wall-time"),
    checker("messages"),
    checker("client-cache"),
    checker("sessions"),
    checker("discovery"),
    checker("divergence"),
    checker("history"),
    checker("final-state"),
    checker("protocol"),
    checker("no-panic"),
    checker("no-unexpected-exit"),
    checker("progress"),
    checker("availability"),
    checker("client-progress"),
    checker("readiness"),
    checker("late-write"),
    checker("outage"),
    checker("departures"),
    checker("backup"),
    checker("undo"),
    checker("one-owner"),
    checker("identity"),
    checker("definitions"),
    checker("conservation"),
    checker("moves-end"),
    checker("complete-search"),
    checker("stability"),
    checker("disk-usage"),
    checker("memory"),
    checker("capacity"),
    checker("eviction"),
    checker("start-values"),
    // These two checkers examine sets of runs rather than a single run, but are validated with
    // injected bugs in the same way.
    checker(DETERMINISM),
    checker(COVERAGE),
];

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::path::{Path, PathBuf};

    fn sources(directory: &Path, files: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(directory).expect("the source directory exists") {
            let path = entry.expect("the directory entry is readable").path();
            if path.is_dir() {
                sources(&path, files);
            } else if path.extension().is_some_and(|end| end == "rs") {
                files.push(path);
            }
        }
    }

    /// Checker names are unique, and every name that the sources use in a violation is listed.
    #[test]
    fn every_checker_is_listed_once() {
        for (at, checker) in CHECKERS.iter().enumerate() {
            let twice = CHECKERS.iter().skip(at + 1).any(|other| other.check == checker.check);
            assert!(!twice && checker.never_alone_because != Some(""), "{}", checker.check);
        }
        let mut files = Vec::new();
        sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut files);
        let mut named = std::collections::BTreeSet::new();
        for file in files {
            let text = fs::read_to_string(file).expect("the source file is UTF-8");
            let constructors = [concat!("Violation::", "new("), concat!("self.", "violated(")];
            for constructor in constructors {
                for found in text.split(constructor).skip(1) {
                    // The name may be on the next line. Names that are not string literals are
                    // skipped.
                    let Some(rest) = found.trim_start().strip_prefix('"') else { continue };
                    named.extend(rest.split('"').next().map(str::to_owned));
                }
            }
        }
        assert!(named.len() > 20, "{named:?}");
        for name in named {
            assert!(
                CHECKERS.iter().any(|checker| checker.check == name),
                "checker {name} is not listed"
            );
        }
    }
}
