"""The application: the processes of apps/production.py and apps/production.js, on the Compose network and with Docker's name server."""

import contextlib
import itertools
import json
import os
import re
import signal
import subprocess
import time

from harness.docker import shell
from harness.job_workers import SUITE
from harness.processes import wait_until

from .deployment import NETWORK, inspect

WEB_CLIENTS = ("redis-py-5", "redis-py-8", "ioredis")
WORKERS = ("celery", "rq")
WORK_TIMEOUT_SECONDS = 60
# A worker that finishes no job for this long has none left.
IDLE_SECONDS = 5
LOGGED_ERROR_REPLY = re.compile(r"^redis\.exceptions\.(?!Connection|BusyLoading|Timeout).*", re.MULTILINE)
LOGGED_EXCEPTION = re.compile(r"^[\w.]+(?:Error|Exception)\b.*", re.MULTILINE)


def _command_lines(tools):
    def python(environment, role):
        return [tools / f"python-{environment}/bin/python", "-m", "apps.production", role]

    return {
        "redis-py-5": python("base", "web"),
        "redis-py-8": python("latest", "web"),
        "ioredis": [tools / "node/bin/node", SUITE / "apps/production.js"],
        "reader": python("base", "reader"),
        # Celery 5.7 needs kombu 5.7, which can crash after it loses a connection ("'NoneType' object has no attribute 'hostname'").
        "celery-producer": python("frameworks", "celery_producer"),
        "celery": python("frameworks", "celery_worker"),
        "rq-producer": python("latest", "rq_producer"),
        "rq": python("latest", "rq_worker"),
    }


def _join_network(hosts):
    """Starts an idle container. Returns the start of a command line that runs a program of this machine in that container's network."""
    container = inspect(shell(f"docker run --detach --network {NETWORK} alpine busybox sleep 1d"))
    # The PID namespace ends with `unshare`, which also kills the children of a worker.
    namespaces = ["nsenter", "--net", "--target", container["State"]["Pid"], "unshare", "--mount-proc", "--pid", "--kill-child"]
    script = 'mount --bind "$0" /etc/resolv.conf && mount --bind "$1" /etc/hosts && shift && "$@"'
    return [*namespaces, "sh", "-c", script, container["ResolvConfPath"], hosts]


class Application:
    """Runs the processes, and reads what they have recorded."""

    def __init__(self, processes, tools):
        self._hosts = processes.directory / "hosts"
        self._processes, self._command_lines, self._prefix = processes, _command_lines(tools), _join_network(self._hosts)
        self._variables = os.environ | {"PYTHONPATH": str(SUITE), "NODE_PATH": str(tools / "node-packages/node_modules")}
        self._running, self._exits, self._ids = {}, [], itertools.count()
        self._stops, self._logs = [], []

    def _journal(self, name):
        return self._processes.directory / f"{name}.journal"

    def _events(self, *names):
        return [json.loads(line) for name in names for line in self._journal(name).read_text().split("\n")[:-1]]

    def _successes(self, *names):
        return [event for event in self._events(*names) if "error" not in event]

    def _record_exits(self):
        for name, process in list(self._running.items()):
            has_exited, log = process.poll() is not None, process.log.read_text()
            if has_exited or "Unrecoverable error" in log:  # Celery logs this when it begins to exit, and sometimes hangs afterwards
                process.kill()
                replies = LOGGED_ERROR_REPLY.findall(log)
                ending = log.partition("quitting")[2] or log.rstrip().rpartition("\n")[2]  # RQ has survived earlier exceptions
                causes = replies or re.findall("Unrecoverable error.*", log)[:1] or LOGGED_EXCEPTION.findall(ending) or [log[-1000:]]
                self._exits.append({"name": name, "error": causes[-1], "is_reply": bool(replies)})
                del self._running[name]

    def _start_missing(self):
        self._record_exits()
        for name in self._command_lines.keys() - self._running.keys():
            self._journal(name).touch()
            variables = self._variables | {"JOURNAL": str(self._journal(name)), "CLIENT_ID": f"{name}-{next(self._ids)}"}
            self._running[name] = self._processes.start([*self._prefix, *self._command_lines[name]], env=variables, process_group=0)
            self._logs.append(self._running[name].log)

    def start(self, address):
        """Starts the processes. Their first connections go to the node at `address`, so that a result does not depend on that choice."""
        self._hosts.write_text(f"{address} redis\n")
        self.work()
        self._hosts.write_text("")

    def schedule_jobs(self):
        """Queues jobs for each worker that are not due before the end of the run."""
        for worker in WORKERS:
            command = [*self._prefix, *self._command_lines[worker][:-1], f"{worker}_schedule"]
            variables = self._variables | {"JOURNAL": str(self._journal(f"{worker}-producer"))}
            subprocess.run(list(map(str, command)), env=variables, check=True, timeout=WORK_TIMEOUT_SECONDS)

    def move(self, address):
        """Restarts the processes on the node at `address`."""
        self.stop()
        self.start(address)

    def work(self):
        """Waits until every process has completed new requests or jobs. Like a supervisor, starts the processes that are not running."""
        since, earlier_exits = time.time(), len(self._exits)

        def has_worked(name):
            self._start_missing()
            exits = [event["error"] for event in self._exits[earlier_exits:] if event["name"] == name]
            assert len(exits) <= 1, f"{name} has exited again after its restart: {exits[-1]}"
            # Celery fetches eight jobs ahead, which it can run without a server.
            return sum(event["start"] > since for event in self._successes(name)) >= 10

        for name in self._command_lines:
            try:
                wait_until(f"{name} works", lambda: has_worked(name), timeout=WORK_TIMEOUT_SECONDS, interval=0.5)
            except TimeoutError:
                self._print_state(name)
                raise

    def _print_state(self, name):
        """Prints the Python stacks of a process and its children, and the sockets and ARP entries of the whole application."""
        process = self._running[name]
        # apps/production.py handles this signal. The other programs in the group ignore it by default.
        os.killpg(process.pid, signal.SIGURG)
        command = [*map(str, self._prefix), "sh", "-c", "ss --tcp --numeric --options --info; ip -statistics neighbor"]
        network = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout
        with contextlib.suppress(TimeoutError):  # Node.js prints no stack
            wait_until("the stack is in the log", lambda: "most recent call first" in process.log.read_text(), timeout=5)
        print(f"{name} makes no progress. Its log ends with:\n{process.log.read_text()[-20_000:]}\nThe network:\n{network}")

    def stop(self):
        """Stops all processes, which does not count as a pause. The workers first finish their queues, because a kill can lose a job."""
        self._kill(f"{worker}-producer" for worker in WORKERS)
        since = time.time()

        def is_idle(worker):
            last_job = max([since, *(event["end"] for event in self._events(worker))])
            return not self.unfinished_jobs(worker) or time.time() > last_job + IDLE_SECONDS

        wait_until("the workers are idle", lambda: all(map(is_idle, WORKERS)), interval=0.5)
        self._kill(list(self._running))
        self._stops.append(time.time())

    def _kill(self, names):
        self._record_exits()
        for name in self._running.keys() & names:
            process = self._running.pop(name)
            process.kill()
            process.wait()

    def acknowledged_jobs(self, worker):
        """Returns the ids of the jobs that were queued for a worker without an error."""
        return {event["id"] for event in self._successes(f"{worker}-producer") if event["has_job"]}

    def unfinished_jobs(self, worker):
        """Returns the ids of the acknowledged jobs that have not run to their end."""
        return self.acknowledged_jobs(worker) - {event["id"] for event in self._events(worker)}

    def jobs_read_by_celery(self):
        """Returns the ids of the jobs that a worker has read from its socket, according to its log."""
        return {job_id for log in self._logs for job_id in re.findall(r"Celery has read (\S+)", log.read_text())}

    def errors(self):
        """Returns the exceptions that have reached the application's code.

        Each has the `name` of the process, the `error`, and `is_reply`, which is true for an error reply other than LOADING."""
        return [event | {"name": name} for name in self._command_lines for event in self._events(name) if "error" in event]

    def exits(self):
        """Returns the processes that have exited by themselves, with the fields of `errors`."""
        return list(self._exits)

    def acknowledged(self):
        """Returns the `id`, `start` and `end` of each successful request of the web clients."""
        return self._successes(*WEB_CLIENTS)

    def longest_pause(self, until, since=0, names=WEB_CLIENTS):
        """Returns the most seconds of a period for which one of these processes had no successful request."""
        times = ([*(max(event["end"], since) for event in self._successes(name)), until] for name in names)
        pauses = (pause for ends in times for pause in itertools.pairwise(ends))
        return max(min([end, *(stop for stop in self._stops if stop > start)]) - start for start, end in pauses)
