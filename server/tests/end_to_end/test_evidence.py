"""docs/evidence.md covers every claim of the README, and names only checks that exist."""

import importlib
import re

import pytest

from harness.pages import ROOT

pytestmark = pytest.mark.repository

EVIDENCE = (ROOT / "docs/evidence.md").read_text()
# For each kind of check: the files that define such checks, and a pattern that captures their names.
DEFINITIONS = {
    "checker": [("sim/src/canary/checkers.rs", r'(?:checker|never_alone)\(\s*"(.+?)"')],
    "bug": [("sim/src/canary/*.rs", r'CanarySpec::new\(\s*"(.+?)"')],
    "scenario": [("sim/src/scenario/mod.rs", r'name: "(.+?)"')],
    "procedure": [("server/tests/end_to_end/production/procedures.py", r'Procedure\("(.+?)"')],
    "test": [
        ("server/tests/end_to_end/test_*.py", r"def (test_\w+)"),
        *((f"{crate}/tests/**/*.rs", r"(?s)#\[test\].*?fn (\w+)") for crate in ("core", "replication", "server/cli")),
    ],
}


def section(page, heading):
    """Returns the text of a section, with each link replaced by its text."""
    text = (ROOT / page).read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.sub(r"\[([^]]+)\]\([^)]+\)", r"\1", text)


def rows(text):
    """Returns the first two cells of each table row, without the headers."""
    return dict(re.findall(r"(?m)^\| (.+?) \|(.*?)\|.*\n(?!\|-)", text))


def test_every_guarantee_is_quoted_and_has_checks():
    guarantees = re.findall(r"(?m)^\d+\. \*\*(.+?)\.\*\*(.*(?:\n   .*)*)", section("README.md", "Guarantees"))
    evidence = section("docs/evidence.md", "Guarantees")
    quoted = re.findall(r"### (.+)\n\n> (.+)\n\n\| Claim .*\n.*\n\|", evidence)
    assert guarantees and quoted == [(title, " ".join(text.split())) for title, text in guarantees]
    for claim, checks in rows(evidence).items():
        assert all(re.fullmatch(rf"({'|'.join(DEFINITIONS)}) `[^`]+`", check.strip()) for check in checks.split(",")), claim


def test_every_row_of_the_comparison_is_covered():
    compared = list(rows(section("README.md", "How it compares")))
    assert compared and [row for row, checks in rows(section("docs/evidence.md", "Comparison")).items() if checks.strip()] == compared


@pytest.mark.parametrize("kind", DEFINITIONS)
def test_named_checks_exist(kind):
    named = set(re.findall(rf"\b{kind}\s`(.+?)`", EVIDENCE))
    sources = ((pattern, path.read_text()) for files, pattern in DEFINITIONS[kind] for path in ROOT.glob(files))
    defined = {name for pattern, text in sources for name in re.findall(pattern, text)}
    assert named and not named - defined


def test_named_benchmarks_exist():
    scripts = re.findall(r"server/bench/\w+\.py", EVIDENCE)
    assert scripts and not [script for script in scripts if not (ROOT / script).exists()]


def test_tables_show_the_stored_benchmark_results(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "server/bench")
    for path, text in importlib.import_module("results").updated_pages():
        assert path.read_text() == text, "run server/bench/charts.py"
