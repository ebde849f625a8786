"""One run of one procedure: fills a deployment, starts the application, runs the procedure and checks the outcome."""

import contextlib
import itertools
import subprocess
import time

import redis

from .application import WORKERS, Application
from .data import MB, Data, check_orders
from .deployment import Deployment, address, connect
from .jobs import check_jobs
from .monitor import Monitor

DISK_BYTES_MAX = 2_500_000_000  # "Size the disk" in deployment.md


class Checks:
    """Collects the failures of the checks of one procedure."""

    def __init__(self, name):
        self._name, self._results = name, {}

    def _record(self, aspect, failures):
        self._results.setdefault(f"{self._name}/{aspect}".rstrip("/"), set()).update(failures)

    def _check(self, aspect, check, *arguments):
        """Runs a check, records its result under the name PROCEDURE/ASPECT, and returns whether it has passed."""
        failures = []
        try:
            check(*arguments)
        except (AssertionError, TimeoutError, subprocess.TimeoutExpired, redis.RedisError) as error:
            failures.append(str(error) or repr(error))
        self._record(aspect, failures)
        return not failures


class Run(Checks):
    """A procedure works with `deployment`, `data` and `application`."""

    def __init__(self, procedure, processes, tools):
        super().__init__(procedure.name)
        self._procedure, self._processes = procedure, processes
        self._lost_periods, self._final_checks, self._is_accepted = [], {}, lambda _: False
        self.deployment = Deployment(procedure.file)
        if procedure.redis_flags is not None:
            self.deployment.use_redis(procedure.redis_flags)
        self.deployment.up()
        with self.deployment.without_cpu_limit():
            client = self.client()
            self.data = Data(client, is_plain=procedure.redis_flags is not None)
            for check in self.data.checks().values():
                check(client)
        self.application = Application(processes, tools)
        self.application.start(address(self.deployment.container(procedure.clients_on)))

    def client(self):
        return connect(self.deployment.container())

    @contextlib.contextmanager
    def losing_writes(self):
        """Accepts the loss of the application's writes in this context, such as the writes between a backup and its restore."""
        start = time.time()
        yield
        self._lost_periods.append((start, time.time()))

    def accept_errors(self, is_accepted):
        """Accepts the application's errors and exits that this function selects. The table still counts them."""
        self._is_accepted = is_accepted

    def check_afterwards(self, aspect, check):
        """Adds a check, which runs after the measurements, even if a later step fails."""
        self._final_checks[aspect] = check

    def check_pause(self, name, fault, since, seconds_max):
        """Checks the longest pause that a process has had since the start of a fault."""
        seconds = self.application.longest_pause(time.time(), since, [name])
        self._check_limit("pauses", f"{fault}: the pause of {name} in seconds", seconds, seconds_max)

    def _check_limit(self, aspect, description, value, limit):
        print(message := f"{description} is {round(value, 1)}, and the limit is {limit}")
        self._record(aspect, [message] if value > limit else [])

    def execute(self):
        """Returns the measurements by column, and the failures of each check. The data is checked only if the steps succeed."""
        with Monitor(self._processes) as monitor:
            start = time.time()
            is_complete = self._check("", self._procedure.steps, self)
            seconds = time.time() - start
            if is_complete:
                self._check("progress", self.application.work)
            pause_seconds = self.application.longest_pause(until=time.time())
            self.application.stop()
            measurements = {"seconds": round(seconds)} | self._measurements(monitor, pause_seconds)
        self._check_limit("pauses", "the longest pause in seconds", pause_seconds, self._procedure.pause_seconds_max)
        self._check_limit("stops", "the number of slow stops", monitor.slow_stops(), 0)
        self._check_limit("disk", "the largest volume in bytes", monitor.peaks()[1], DISK_BYTES_MAX)
        # An exit may be why the steps have failed, so one row of the known problems must cover both.
        self._check("nodes" if is_complete else "", monitor.check, self.deployment.services())
        self._check_application()
        if is_complete:
            self._check_data()
        for aspect, check in self._final_checks.items():
            self._check(aspect, check)
        return measurements, self._results

    def _check_application(self):
        errors = itertools.filterfalse(self._is_accepted, self.application.errors())
        self._record("replies", ("{name} got {error}".format(**event) for event in errors if event["is_reply"]))
        exits = itertools.filterfalse(self._is_accepted, self.application.exits())
        self._record("workers", ("{name} exited after {error}".format(**event) for event in exits))

    def _check_data(self):
        requests = self.application.acknowledged()
        for start, end in self._lost_periods:
            requests = [request for request in requests if request["end"] < start or request["start"] > end]
        with self.deployment.without_cpu_limit():
            for client in map(connect, self.deployment.containers()):
                self._check("writes", check_orders, client, [request["id"] for request in requests])
                for worker in WORKERS:
                    self._check(worker, check_jobs, client, self.application, worker)
                for aspect, check in self.data.checks().items():
                    self._check(aspect, check, client)

    def _measurements(self, monitor, pause_seconds):
        memory_bytes, disk_bytes = monitor.peaks()
        return {
            "client errors": len(self.application.errors()),
            "exited workers": ",".join(sorted(event["name"] for event in self.application.exits())) or "-",
            "longest pause": f"{pause_seconds:.1f} s",
            "peak memory": f"{memory_bytes // MB} MB",
            "peak disk": f"{disk_bytes // MB} MB",
            "slow stops": monitor.slow_stops(),
        }
