//! Tests of the coverage marks.

use std::fs;
use std::path::Path;

use steadfast_core::base::coverage::Mark;

use crate::tool::tool;

fn sources(directory: &Path, found: &mut String) {
    for entry in fs::read_dir(directory).expect("the directory exists") {
        let path = entry.expect("the directory entry is readable").path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|e| e == "rs") {
            found.push_str(&fs::read_to_string(&path).expect("the file is UTF-8"));
        }
    }
}

/// Every mark must be used in the code, or it could never be reached.
#[test]
fn every_mark_is_used() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut text = String::new();
    for directory in ["core/src", "replication/src", "server/src"] {
        sources(&root.join(directory), &mut text);
    }
    for mark in Mark::ALL {
        let site = format!("Mark::{}", mark.variant());
        let ends = |rest: &str| !rest.starts_with(|next: char| next.is_alphanumeric());
        let found = text.match_indices(&site).any(|(at, _)| ends(&text[at + site.len()..]));
        assert!(found, "{site} is never used");
    }
}

#[test]
fn runs_report_their_marks() {
    let stdout =
        tool(&["run", "--json", "--scenario", "replaced-before-sync", "--seed", "0"]).stdout;
    let report: serde_json::Value = serde_json::from_slice(&stdout).expect("it prints JSON");
    assert!(report["marks"]["entries-replaced"].as_u64() > Some(0));
}
