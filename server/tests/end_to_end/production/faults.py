"""Faults of a node whose process keeps running, and whose clients can still reach it. Each lasts until its context exits."""

import contextlib
from pathlib import Path

from harness.docker import shell
from harness.processes import Processes, wait_until

from .deployment import inspect

PEER_PORT = 7000


@contextlib.contextmanager
def cut_off(container):
    """Drops all packets between a node and its peers."""
    iptables = f"nsenter --net --target {inspect(container)['State']['Pid']} iptables"
    rules = [f"{chain} -p tcp --{port} {PEER_PORT} -j DROP" for chain in ("INPUT", "OUTPUT") for port in ("sport", "dport")]
    shell(" && ".join(f"{iptables} --append {rule}" for rule in rules))
    try:
        yield
    finally:
        shell(" && ".join(f"{iptables} --delete {rule}" for rule in rules))


@contextlib.contextmanager
def hung_disk(container):
    """Keeps the next sync of a node's log from returning."""
    pids = shell(f"docker top {container} -o pid").split()[1:]
    threads = (thread for pid in pids for thread in Path(f"/proc/{pid}").glob("task/*"))
    thread = next(thread.name for thread in threads if (thread / "comm").read_text() == "steadfast-log\n")
    with Processes() as processes:
        strace = processes.start(["strace", "--attach", thread, "--trace=fdatasync", "--inject=fdatasync:delay_enter=1000s"])
        wait_until("the node waits for a sync", lambda: "fdatasync(" in strace.log.read_text())
        yield
