//! Enforces the workspace's style rules: crate dependencies, line lengths, module
//! comments, banned markers and file names.

mod layers;
mod request_path;
mod vocabulary;
mod wording;

use std::fs;
use std::path::{Path, PathBuf};

use regex_automata::dfa::regex::Regex;
use regex_automata::nfa::thompson;
use regex_automata::util::syntax;

const COLUMNS_MAX: usize = 140;
/// Markers of unfinished work. An ignored test must give a reason, and CI runs every ignored test
/// (see `.ci/run`).
const BANNED: [&str; 6] = ["todo!(", "unimplemented!(", "FIXME", "dbg!(", "#[ignore]", "HACK"];
const VAGUE_FILE_NAMES: [&str; 5] = ["util", "utils", "helpers", "common", "manager"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .canonicalize()
        .expect("the workspace exists")
}

/// Returns all files in the source directories, sorted.
fn files() -> Vec<PathBuf> {
    fn walk(directory: &Path, found: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(directory).expect("the directory exists") {
            let path = entry.expect("the directory entry is readable").path();
            if path.is_dir() {
                walk(&path, found);
            } else {
                found.push(path);
            }
        }
    }
    let mut found = Vec::new();
    for directory in ["core", "replication", "server", "sim", "fuzz", "docs", ".ci/style"] {
        walk(&root().join(directory), &mut found);
    }
    found.sort();
    found
}

/// Returns a regular expression that finds any of `patterns` in bytes, without support for Unicode.
fn any_pattern(patterns: &[&str]) -> Regex {
    Regex::builder()
        .syntax(syntax::Config::new().unicode(false).utf8(false))
        .thompson(thompson::Config::new().utf8(false))
        .build_many(patterns)
        .expect("the patterns are valid")
}

fn rust_files() -> Vec<(PathBuf, String)> {
    let rust = files().into_iter().filter(|path| path.extension().is_some_and(|e| e == "rs"));
    rust.map(|path| (path.clone(), fs::read_to_string(path).expect("the file is UTF-8"))).collect()
}

/// `server` depends on `replication` and `core`, which share only `core/base`. `sim` may depend on
/// all of them, and nothing depends on `sim` or `fuzz`.
#[test]
fn dependencies_point_one_way() {
    let allowed: [(&str, &[&str]); 14] = [
        ("core/base", &[]),
        ("core", &["base"]),
        ("core/generate", &["core"]),
        ("core/lua", &["core"]),
        ("replication", &["base"]),
        ("server/status", &[]),
        ("server/console", &["status"]),
        ("server", &["console", "core", "lua", "replication", "status"]),
        ("server/ops", &["console", "core", "replication", "server"]),
        ("server/tools", &["console", "core", "ops", "replication", "server", "status"]),
        ("server/cli", &["base", "ops", "server", "tools"]),
        ("sim", &["core", "generate", "lua", "ops", "replication", "server", "status"]),
        ("fuzz", &["core", "lua", "replication", "server"]),
        ("fuzz/cost", &["core", "generate", "lua"]),
    ];
    for (directory, allowed_crates) in allowed {
        let manifest = fs::read_to_string(root().join(directory).join("Cargo.toml"))
            .expect("the manifest exists");
        let mut section = "";
        for line in manifest.lines() {
            if line.starts_with('[') {
                section = line;
            }
            let is_workspace_dependency =
                section == "[dependencies]" && line.starts_with("steadfast-");
            let name = line.split(['.', ' ', '=']).next().unwrap_or_default();
            assert!(
                !is_workspace_dependency
                    || allowed_crates.contains(&name.trim_start_matches("steadfast-")),
                "{directory} must not depend on {name}"
            );
        }
    }
}

/// An entry that exhausts a node's memory does so on every replica, and again after each restart.
#[test]
fn only_listed_code_has_an_unlimited_budget() {
    let mut callers = Vec::new();
    for (path, text) in rust_files() {
        let Ok(path) = path.strip_prefix(root().join("core/src")) else { continue };
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        callers.extend(code.matches("Budget::unlimited").map(|_| path.display().to_string()));
    }
    // Only `Indexes::shrink` runs while entries are applied. Expiry cannot fail, so the writer of a
    // document has paid for that memory.
    let (rdb, snapshot) = ("rdb/mod.rs", "snapshot/decode.rs");
    assert_eq!(callers, [rdb, rdb, "search/indexes.rs", snapshot, snapshot]);
}

#[test]
fn files_have_a_module_comment_and_short_lines() {
    for (path, text) in rust_files() {
        assert!(
            text.starts_with("//!"),
            "{}: the file must start with a module comment",
            path.display()
        );
        for (at, line) in text.lines().enumerate() {
            let columns = line.chars().count();
            let is_text = line.contains('"'); // string literals are not wrapped
            assert!(
                is_text || columns <= COLUMNS_MAX,
                "{}:{}: {columns} columns",
                path.display(),
                at + 1
            );
        }
    }
}

#[test]
fn no_unfinished_work_or_vague_file_names() {
    for (path, text) in rust_files() {
        let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        assert!(
            !VAGUE_FILE_NAMES.contains(&stem.as_str()),
            "{}: use a more specific file name",
            path.display()
        );
        if path.ends_with(file!()) {
            continue; // this file contains the list
        }
        for word in BANNED {
            assert!(!text.contains(word), "{}: {word}", path.display());
        }
    }
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    let book = root().join("docs");
    let contents = fs::read_to_string(book.join("SUMMARY.md")).expect("the book has contents");
    for path in files() {
        let Ok(page) = path.strip_prefix(&book) else { continue };
        if page.extension().is_some_and(|it| it == "md") && page != Path::new("SUMMARY.md") {
            let link = format!("]({})", page.display());
            assert!(contents.contains(&link), "add {} to docs/SUMMARY.md", page.display());
        }
    }
}

/// Returns the number of words on a page, as `wc -w` counts them, or 0 if the page is generated.
fn handwritten_words(page: &Path) -> usize {
    let text = fs::read_to_string(page).expect("the page is readable");
    if text.contains("\n<!-- Generated ") { 0 } else { text.split_whitespace().count() }
}

/// To add to the manual beyond these limits, remove something else.
#[test]
fn the_manual_stays_short() {
    let is_page = |path: &PathBuf| {
        path.starts_with(root().join("docs")) && path.extension().is_some_and(|it| it == "md")
    };
    let all: usize = files().into_iter().filter(is_page).map(|it| handwritten_words(&it)).sum();
    let first_pages = ["README.md", "docs/getting-started.md", "docs/runbook.md"];
    let first: usize = first_pages.iter().map(|it| handwritten_words(&root().join(it))).sum();
    println!("handwritten words: {all} in the manual, {first} on the first pages");
    assert!(all <= 62_000 && first <= 4_000);
}

#[test]
fn the_runbook_has_a_row_for_every_alert() {
    let read = |path| fs::read_to_string(root().join(path)).expect("the file exists");
    let (rules, runbook) = (read("deploy/prometheus/alerts.yml"), read("docs/runbook.md"));
    let alerts: Vec<_> =
        rules.lines().filter_map(|it| it.trim().strip_prefix("- alert: ")).collect();
    let rows = runbook.lines().filter_map(|it| it.strip_prefix("| `")?.split('`').next());
    assert!(!alerts.is_empty());
    assert_eq!(rows.collect::<Vec<_>>(), alerts);
}

/// The feature `canaries` must never be enabled by default.
#[test]
fn injected_bugs_stay_out_of_releases() {
    for directory in ["core", "core/base", "core/lua", "replication", "server"] {
        let manifest = fs::read_to_string(root().join(directory).join("Cargo.toml"))
            .expect("the manifest exists");
        let on =
            manifest.lines().any(|line| line.starts_with("default") && line.contains("canaries"));
        assert!(!on, "{directory} enables injected bugs by default");
    }
}

/// A check that makes an exception for a defect names its row, so that both are removed together.
#[test]
fn exemptions_name_a_listed_problem() {
    let read = |path| fs::read_to_string(root().join(path)).expect("the page exists");
    let page = read("docs/known-problems.md") + &read("CONTRIBUTING.md");
    let reference = any_pattern(&[r"[Kk]nown[\s/!#]+problem[\s/!#]+`[a-z-]+`"]);
    for path in files() {
        let text = fs::read(&path).expect("the file is readable");
        for found in reference.find_iter(&text) {
            let name = text[found.range()].split(|byte| *byte == b'`').nth(1);
            let row = format!("\n| `{}` |", name.expect("the pattern has a name").escape_ascii());
            assert!(page.contains(&row), "{}: docs/known-problems.md lacks{row}", path.display());
        }
    }
}
