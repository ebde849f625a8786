"""A job that appends its name to a file, so that a test can count the runs of each job without relying on the server."""

import os
import time
from pathlib import Path


def record(name):
    """Appends `name` to the file that the environment variable JOURNAL names, and returns `name`."""
    with open(os.environ["JOURNAL"], "a") as journal:
        journal.write(f"{name}\n")
    return name


def hold(name):
    """Records that the job has started, and runs until the test creates the file `name` beside the journal. Then records `name`."""
    record(f"started {name}")
    while not Path(os.environ["JOURNAL"]).with_name(name).exists():
        time.sleep(0.1)
    return record(name)
