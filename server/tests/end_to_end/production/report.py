"""Compares results with docs/known-problems.md, and formats the table."""

import re
import textwrap


def known_problems(page):
    """Returns the listed checks. Each maps to the quoted texts in its row, one of which each of its failures must contain."""
    rows = re.findall(r"(?m)^\| `production/(.*?)`(.*)$", page)
    return {name: re.findall(r'"(.+?)"', problem) for name, problem in rows}


def unexpected_results(results, known):
    """Returns the reasons to fail the run. `results` maps each check that has run to its failures."""
    reasons = [f"production/{name} is listed, but no such check has run" for name in known if name not in results]
    for name, failures in results.items():
        if name in known and not failures:
            reasons.append(f"production/{name} passes: remove it from the list in docs/known-problems.md")
        unlisted = (failure for failure in sorted(failures) if not any(text in failure for text in known.get(name, [])))
        reasons += [f"production/{name} fails: {failure}" for failure in unlisted]
    return reasons


def summary(rows):
    """Returns the table, followed by the failed checks. Each row is a pair of its cells by column and its failures by check."""
    table = [list(rows[0][0]), *([str(cell) for cell in cells.values()] for cells, _ in rows)]
    widths = [max(map(len, column)) for column in zip(*table)]
    lines = ["  ".join(cell.ljust(width) for cell, width in zip(line, widths)).rstrip() for line in table]
    failed = (f"production/{name}" for _, results in rows for name, failures in results.items() if failures)
    return "\n".join([*lines, "", textwrap.fill(f"Failed checks: {', '.join(failed) or 'none'}", 140, break_on_hyphens=False)])
