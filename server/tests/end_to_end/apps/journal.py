"""A job that appends its name to a file, so that a test can count the runs of each job without relying on the server."""

import os


def record(name):
    """Appends `name` to the file that the environment variable JOURNAL names, and returns `name`."""
    with open(os.environ["JOURNAL"], "a") as journal:
        journal.write(f"{name}\n")
    return name
