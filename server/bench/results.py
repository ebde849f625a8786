"""The stored run of overview.py, and the tables that the pages show of it. A test compares the pages with these tables."""

import json
import re
import statistics
from pathlib import Path

from compare import confidence_interval

ROOT = Path(__file__).resolve().parents[2]
RESULTS_FILE = ROOT / "server/bench/results.json"
SECONDS_BEFORE_KILL, SECONDS_AFTER_KILL, BUCKET_SECONDS = 2, 3, 0.05
GENERATED = re.compile(r"(?s)(?<=<!-- charts.py -->\n).*?(?=<!-- end -->)")


def read():
    return json.loads(RESULTS_FILE.read_text())


def _summary(ratios):
    return "{:.2f} ({:.2f} to {:.2f})".format(statistics.median(ratios), *confidence_interval(ratios))


def _short_table(results):
    group, rows = next(iter(results["ratios"].items()))
    lines = [f"| {label} | {statistics.median(ratios['rate']):.2f} |" for label, ratios in rows.items()]
    return [f"| {group} | Throughput relative to {results['peer']} |", "|---|--:|", *lines]


def _all_tables(results):
    lines = ["The ratios compare {steadfast} with {peer}, on a disk that syncs in {sync_ms} ms.".format(**results)]
    for group, rows in results["ratios"].items():
        lines += ["", f"| {group} | Throughput | CPU time per request |", "|---|--:|--:|"]
        lines += [f"| {label} | {_summary(ratios['rate'])} | {_summary(ratios['cpu'])} |" for label, ratios in rows.items()]
    return lines


def updated_pages():
    """Yields the path of each page that shows the results, and the text that the page must have."""
    for page, table in (("README.md", _short_table), ("docs/performance.md", _all_tables)):
        before, after = GENERATED.split((ROOT / page).read_text())
        yield ROOT / page, "\n".join([before, *table(read()), "", after])
