#!/usr/bin/env python3
"""Counts the instructions per request of the hot paths. Unlike a duration, the count does not depend on other load. Needs Valgrind.

`.ci/full instructions` runs this script with --gate on the dist build. After an optimization, lower the budget in instructions.txt."""

import argparse
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

REQUESTS = 10_000
BUDGETS = Path(__file__).with_name("instructions.txt")
# The C library selects its copy routines by processor model, so counts differ slightly between machines.
TOLERANCE = 1.05


def count_instructions(program, name, requests):
    argv = ["valgrind", "--tool=callgrind", "--callgrind-out-file=/dev/null", program, name, str(requests)]
    result = subprocess.run(argv, capture_output=True, text=True, check=False)
    found = re.search(r"Collected : (\d+)", result.stderr)
    if result.returncode != 0 or not found:
        sys.exit(f"{' '.join(argv)} failed: {result.stderr[-2000:]}")
    return int(found[1])


def main():
    budgets = {name: int(count) for name, count in map(str.split, BUDGETS.read_text(encoding="utf-8").splitlines())}
    if not budgets:
        sys.exit("instructions.txt is empty, so nothing would be checked. Restore it from Git.")
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the hot_paths executable; the budgets apply to the dist build")
    parser.add_argument("names", nargs="*", help=f"the paths to measure (default: {' '.join(budgets)})")
    parser.add_argument("--gate", action="store_true", help="fail if a count exceeds its budget by more than 5 %%")
    arguments = parser.parse_intermixed_args()
    names = arguments.names or list(budgets)

    over_budget = []
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        runs = {(name, n): pool.submit(count_instructions, arguments.program, name, n) for name in names for n in (0, REQUESTS)}
        for name in names:
            count = (runs[name, REQUESTS].result() - runs[name, 0].result()) // REQUESTS
            print(f"{name:8}{count:8}  budget {budgets[name]}", flush=True)
            if count > budgets[name] * TOLERANCE:
                over_budget.append(name)
    if arguments.gate and over_budget:
        sys.exit(f"over budget: {', '.join(over_budget)}. If the cost is necessary, raise it in instructions.txt and explain why.")


if __name__ == "__main__":
    main()
