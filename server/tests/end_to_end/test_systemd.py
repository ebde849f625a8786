"""The systemd unit in deploy/. systemd checks the file, and the tests run its command line with a notification socket of their own."""

import contextlib
import re
import shlex
import socket
import subprocess
from pathlib import Path

import pytest

from harness.processes import free_port
from harness.resp import Client

UNIT = Path(__file__).resolve().parents[3] / "deploy/systemd/steadfast.service"


@pytest.fixture
def unit(binary, tmp_path):
    """The text of the unit, with the paths of the binary under test and of the test's directory."""
    text = UNIT.read_text().replace("/usr/local/bin/steadfast", binary)
    return text.replace("/etc/steadfast", str(tmp_path)).replace("/var/lib/steadfast", str(tmp_path / "data"))


@pytest.fixture
def start_service(unit, processes, tmp_path):
    """A function that runs the unit's command with a config file, waits for the notification, and returns the process and its port."""

    def start(config):
        assert "\nType=notify\n" in unit
        port = free_port()
        (tmp_path / "steadfast.conf").write_text(f"port {port}\n{config}\n")
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
            notifications.bind(f"\0steadfast-notify-{port}")
            notifications.settimeout(60)
            command = shlex.split(re.search(r"^ExecStart=(.+)$", unit, re.MULTILINE)[1])
            process = processes.start(command, env={"NOTIFY_SOCKET": f"@steadfast-notify-{port}"}, cwd="/")
            assert notifications.recv(64) == b"READY=1\n"
        return process, port

    return start


def test_unit_passes_systemd_analyze(unit, require, tmp_path):
    require("systemd-analyze")

    def verify(text):
        (tmp_path / UNIT.name).write_text(text)
        result = subprocess.run(["systemd-analyze", "verify", tmp_path / UNIT.name], capture_output=True, text=True, check=False)
        return result.returncode, result.stdout + result.stderr

    assert verify(unit) == (0, "")
    assert "ProtectHouse" in verify(unit.replace("ProtectHome", "ProtectHouse"))[1], "a misspelled setting must be reported"


def test_single_node_serves_once_it_is_ready_and_stops_cleanly(start_service):
    for expected in (":1", ":2"):
        # systemd accepts the notification only from the process that it has started, so the unit must override `daemonize`.
        process, port = start_service("daemonize yes")
        with contextlib.closing(Client(port)) as client:
            assert client.call("INCR", "starts") == expected
            assert client.info("process_id") == str(process.pid)
        process.terminate()
        assert process.wait() == 0


def test_cluster_member_is_ready_before_the_other_members_start(start_service):
    members = ",".join(f"{node_id}=127.0.0.1:{free_port()}" for node_id in (1, 2, 3))
    process, port = start_service(f"node-id 1\ncluster {members}")
    with contextlib.closing(Client(port)) as client:
        assert client.call("GET", "key").startswith("-LOADING")
    process.terminate()
    assert process.wait() == 0
