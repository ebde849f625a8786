"""The tools against a bucket that differs from Amazon's, is busy, or loses connections. test_bucket.py uses a real server."""

import os
import subprocess

import pytest
import redis

from harness.faulty_bucket import BROKEN_DOWNLOAD, LOST_REPLY, FaultyBucket, error
from harness.processes import free_port
from harness.shards import Shards

URL = "s3://store/backup.rdb"
ONE_PART, TWO_PARTS = 1 << 20, 17 << 20


@pytest.fixture
def bucket(monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    with FaultyBucket() as server:
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
        yield server
        server.shutdown()


@pytest.fixture
def tool(binary, bucket):
    """A function that runs a tool against a node, checks its exit code and returns its error output."""

    def run(node, *arguments, status=0):
        result = subprocess.run([binary, *arguments, "-p", str(node.port)], capture_output=True, text=True, timeout=120, check=False)
        assert result.returncode == status, result.stderr
        return result.stderr

    return run


@pytest.mark.parametrize(
    ("size", "action", "faults"),
    [
        (ONE_PART, "get", [BROKEN_DOWNLOAD] * 8),
        (ONE_PART, "get", [error(503, "SlowDown")] * 4),
        (ONE_PART, "put", [LOST_REPLY]),
        (ONE_PART, "put", [error(500, "InternalError")] * 2),
        (TWO_PARTS, "complete", [LOST_REPLY]),
        (TWO_PARTS, "complete", [error(200, "InternalError")]),
    ],
    ids=["broken-download", "slow-down", "lost-upload-reply", "failed-upload", "lost-completion-reply", "error-with-200"],
)
def test_backup_and_restore_outlast_faults(size, action, faults, bucket, tool, node):
    bucket.listing_namespace = "http://doc.s3.amazonaws.com/2006-03-01"  # as in Google Cloud Storage
    bucket.faults[action].extend(faults)
    client, value = redis.Redis(port=node.port), os.urandom(size)
    client.set("key", value)
    tool(node, "backup", URL)
    client.delete("key")
    tool(node, "restore", URL)
    assert client.get("key") == value
    assert not bucket.faults[action]


@pytest.mark.parametrize(
    ("size", "action", "fault", "expected"),
    [
        (10 * ONE_PART, "put", error(403, "InvalidAccessKeyId"), "InvalidAccessKeyId"),
        (ONE_PART, "put", error(400, "ExpiredToken"), "a new AWS_SESSION_TOKEN"),
        (TWO_PARTS, "complete", error(200, "EntityTooSmall"), "EntityTooSmall"),
    ],
    ids=["before-the-body", "expired-token", "with-200"],
)
def test_refusal_shows_its_reason_and_leaves_nothing(size, action, fault, expected, bucket, tool, node):
    bucket.faults[action].extend([fault] * 10)
    redis.Redis(port=node.port).set("key", os.urandom(size))
    assert expected in tool(node, "backup", URL, status=1)
    assert (bucket.stored, bucket.parts) == ({}, {})


def test_proxy_is_chosen_by_the_scheme(tool, node, monkeypatch):
    closed_port = f"http://127.0.0.1:{free_port()}"
    monkeypatch.setenv("HTTPS_PROXY", closed_port)
    tool(node, "backup", URL)
    monkeypatch.setenv("HTTP_PROXY", closed_port)
    assert "no reply" in tool(node, "backup", URL + ".2", status=1)
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    tool(node, "backup", URL + ".2")


def test_shards_are_saved_to_a_folder_from_a_web_console_without_the_right_to_delete(bucket, tool, processes, binary):
    shards = Shards(processes, binary, count=2, size=1)
    node, key = shards.nodes[0], shards[0].key("key")
    client = redis.Redis(port=node.port)
    client.set(key, "value")
    bucket.stored["folder/"] = b""
    bucket.faults["delete"].extend([error(403, "AccessDenied")] * 10)
    tool(node, "backup", "s3://store/folder")
    assert "not empty" in tool(node, "backup", "s3://store/folder", status=1)
    client.delete(key)
    tool(node, "restore", "s3://store/folder")
    assert client.get(key) == b"value"
