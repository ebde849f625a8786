"""Child processes, loopback ports and polling."""

import os
import shutil
import socket
import subprocess
import tempfile
import time
from pathlib import Path

# The range is below the kernel's ephemeral ports, so an outgoing connection cannot take a reserved port.
_CANDIDATE_PORTS = iter(range(10_000, 30_000))
_RESERVATIONS = []


def free_port():
    """Returns a free loopback TCP port and reserves it until this process exits.

    The reservation is a UDP socket bound to the same port number. Other test processes, including the Rust tests, skip such ports."""
    for port in _CANDIDATE_PORTS:
        reservation = socket.socket(type=socket.SOCK_DGRAM)
        try:
            reservation.bind(("127.0.0.1", port))
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(("127.0.0.1", port))
        except OSError:
            reservation.close()
            continue
        _RESERVATIONS.append(reservation)
        return port
    raise OSError("no port is free between 10000 and 30000")


def wait_until(description, condition, timeout=60, interval=0.02):
    """Polls `condition` and returns its first true result. Raises TimeoutError after `timeout` seconds."""
    deadline = time.monotonic() + timeout
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out after {timeout} s waiting until {description}")
        time.sleep(interval)
    return result


def wait_for_output(process, text, times=1):
    """Waits until a running process has printed `text` this many times."""

    def has_printed():
        assert process.poll() is None, f"the process exited with status {process.returncode}"
        return process.log.read_text().count(text) >= times

    wait_until(f"the process prints {text!r} {times} time(s)", has_printed)


def answers(port, host="127.0.0.1"):
    """Returns whether a server on this port replies to PING with PONG."""
    try:
        with socket.create_connection((host, port), timeout=2) as connection:
            connection.sendall(b"PING\r\n")
            return connection.recv(64).startswith(b"+PONG")
    except OSError:
        return False


class Processes:
    """A context manager that starts child processes and kills all of them on exit.

    The output of each process goes to a log file in `directory`. Without a directory, a temporary one is used and removed on exit."""

    def __init__(self, directory=None):
        self._owns_directory = directory is None
        self.directory = Path(directory or tempfile.mkdtemp(prefix="steadfast-"))
        self._started = []

    def start(self, argv, **popen_arguments):
        """Starts a process and returns its Popen, with the path of its log file in the attribute `log`."""
        log = self.directory / f"process-{len(self._started)}.log"
        with open(log, "wb") as output:
            process = subprocess.Popen(list(map(str, argv)), **{"stdout": output, "stderr": output, **popen_arguments})
        process.log = log
        self._started.append(process)
        return process

    def log_tails(self, lines=30):
        """Returns the command line and the last log lines of every process, for a failure report."""
        tails = ((process.args, process.log.read_text(errors="replace").splitlines()[-lines:]) for process in self._started)
        return "\n\n".join("\n".join(["$ " + " ".join(argv), *tail]) for argv, tail in tails)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for process in self._started:
            process.kill()
            process.wait()
        if self._owns_directory:
            shutil.rmtree(self.directory)
