"""Worker processes of job queue libraries. They run the modules in apps/."""

import collections
import contextlib
import os
import sys
from pathlib import Path

SUITE = Path(__file__).resolve().parent.parent


def start_worker(processes, module, *arguments, **variables):
    """Starts `python -m module` with additional environment variables, and returns its Popen."""
    environment = os.environ | {"PYTHONPATH": str(SUITE)} | {name: str(value) for name, value in variables.items()}
    return processes.start([sys.executable, "-m", module, *arguments], env=environment, cwd=processes.directory)


@contextlib.contextmanager
def dramatiq_worker(processes, set_up, **variables):
    """Runs a Dramatiq worker that is configured by the function of apps/dramatiq_actors.py with the name `set_up`."""
    worker = start_worker(processes, "dramatiq", f"apps.dramatiq_actors:{set_up}", "--processes", 1, "--threads", 2, **variables)
    try:
        yield worker
    finally:
        worker.terminate()  # SIGKILL would leave its child processes running
        worker.wait()


class Journal:
    """The file in which apps/journal.py records every run of a job."""

    def __init__(self, directory):
        self.path = directory / "journal"
        self.path.touch()

    def runs(self, prefix=""):
        """Returns the number of runs of each job whose name starts with `prefix`."""
        return collections.Counter(name for name in self.path.read_text().splitlines() if name.startswith(prefix))
