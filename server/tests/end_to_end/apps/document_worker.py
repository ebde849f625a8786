"""The queue consumer of the users' document, unchanged. Its job code hangs in the job with the number HANG_AT, until it is killed."""

import itertools
import os
import signal

from apps.journal import record
from harness import snippets

_jobs = itertools.count(1)


def process_task(task):
    if next(_jobs) == int(os.environ["HANG_AT"]):
        record(f"hanging {task}")
        signal.pause()
    record(f"done {task}")


if __name__ == "__main__":
    program = {"process_task": process_task}
    exec(snippets.QUEUE, program)
    program["process_queue"]("tasks")
