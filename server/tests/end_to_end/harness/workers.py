"""Background threads that put load on a server."""

import threading
from concurrent.futures import ThreadPoolExecutor

from .processes import wait_until


class Workers:
    """A context manager that calls each of `steps` repeatedly, in one thread per step.

    `counts[i]` is the number of completed calls of `steps[i]`. An exception in a step is raised by the wait methods and on exit."""

    def __init__(self, steps):
        self._steps = list(steps)
        self.counts = [0] * len(self._steps)
        self._stopping = threading.Event()

    def __enter__(self):
        self._pool = ThreadPoolExecutor(len(self._steps))
        self._futures = [self._pool.submit(self._repeat, index) for index in range(len(self._steps))]
        return self

    def __exit__(self, *_):
        self._stopping.set()
        self._pool.shutdown()
        self._raise_errors()  # if the block has failed too, Python reports both exceptions

    def wait_until(self, description, condition, timeout=60):
        """Like `processes.wait_until`, but fails at once if a step has failed."""

        def check():
            self._raise_errors()
            return condition()

        return wait_until(description, check, timeout)

    def wait_for_progress(self, steps=1):
        """Waits until every worker has completed this many more steps."""
        targets = [count + steps for count in self.counts]
        self.wait_until(f"every worker has completed {steps} more steps", lambda: all(map(int.__ge__, self.counts, targets)))

    def _repeat(self, index):
        while not self._stopping.is_set():
            self._steps[index]()
            self.counts[index] += 1

    def _raise_errors(self):
        for future in self._futures:
            if future.done():
                future.result()
