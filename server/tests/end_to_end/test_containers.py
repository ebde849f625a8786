"""The image as a replacement for redis:7-alpine: the Dockerfile, the Compose files, launchpad.sh, and the container commands of the users'
document, verbatim. The tests use a real Docker Engine and both versions of Docker Compose.

They need a statically linked executable (`cargo static -p steadfast`) and `.ci/install containers`."""

import contextlib
import json
import os
import pty
import re
import socket
import struct
import subprocess
import textwrap
import threading
import urllib.request
import zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from harness.docker import REDIS_IMAGE, copy_workspace, create_redis_image, removing_containers, shell
from harness.isolation import CLIENT_PORT
from harness.pages import commands
from harness.plain_client import connect
from harness.processes import wait_until

pytestmark = [pytest.mark.full, pytest.mark.containers, pytest.mark.timeout(600)]

IMAGE_BYTES_MAX = 30_000_000  # the users' document plans for a base image of about this size
CONTAINER, VOLUME = "ai-launchpad_redis_1", "ai-launchpad_redis_data"

# The commands and YAML fragments of the users' document, and the upgrade procedure of docs/upgrades.md.
PING = "redis-cli -h localhost -p 6379 ping"
HEALTH_CHECK = "docker exec -it ai-launchpad_redis_1 redis-cli ping"
BACKUP = "docker run --rm -v ai-launchpad_redis_data:/data -v $(pwd):/backup alpine tar czf /backup/redis_backup.tar.gz /data"
RESTORE = "docker run --rm -v ai-launchpad_redis_data:/data -v $(pwd):/backup alpine tar xzf /backup/redis_backup.tar.gz -C /"
CLEAR = """\
./launchpad.sh stop
docker volume rm ai-launchpad_redis_data
./launchpad.sh run-local
"""
MEMORY = """\
deploy:
  resources:
    limits:
      memory: 512M  # Increase as needed
"""
PASSWORD = """\
env_file:
  - .env.redis
"""
COMMAND = """\
command: >
  redis-server
  --appendonly yes
  --maxmemory 256mb
  --maxmemory-policy allkeys-lru
  --save 900 1
  --save 300 10
"""
UPGRADE = """\
export COMPOSE_PROJECT_NAME=ai-launchpad COMPOSE_FILE=docker-compose.cluster.yml
(for node in redis-1 redis-2 redis-3; do docker compose up --detach --no-deps --wait $node || exit; done)
"""


@pytest.fixture(autouse=True)
def project(image, tmp_path, monkeypatch):
    """Runs each test in a fresh copy of the workspace."""
    monkeypatch.chdir(copy_workspace(tmp_path))
    with removing_containers():
        yield


def shell_with_terminal(command):
    """Runs a shell command on a pseudo-terminal, which `docker exec -it` requires, and returns its output."""
    controller, terminal = pty.openpty()
    process, output = subprocess.Popen(command, shell=True, stdin=terminal, stdout=terminal, stderr=terminal), b""
    os.close(terminal)
    with contextlib.suppress(OSError), open(controller, "rb", buffering=0) as reader:  # the read fails after the command has exited
        while chunk := reader.read(4096):
            output += chunk
    assert process.wait() == 0, output
    return output.decode().strip()


def output_of(command):
    """Returns the standard output of a shell command that may fail."""
    return subprocess.run(command, shell=True, capture_output=True, text=True, check=False).stdout.strip()


def inspect(field, container=CONTAINER):
    return json.loads(shell(f"docker inspect --format '{{{{json {field}}}}}' {container}"))


def redis_cli(arguments):
    return shell(f"redis-cli -h localhost -p 6379 {arguments}")


def wait_until_healthy(container=CONTAINER):
    wait_until(f"{container} is healthy", lambda: inspect(".State.Health.Status", container) == "healthy")


def wait_until_serving(container=CONTAINER):
    wait_until(f"{container} replies to PING", lambda: output_of(f"docker exec {container} redis-cli ping") == "PONG")


def run_local():
    shell("./launchpad.sh run-local")
    wait_until_serving()


def set_enable_redis(value):
    config = Path("services.config")
    assert "ENABLE_REDIS=true" in config.read_text()
    config.write_text(config.read_text().replace("ENABLE_REDIS=true", f"ENABLE_REDIS={value}"))


def edit_compose_file(name, fragment, indent="    "):
    """Replaces the service's setting that has the same key as the YAML fragment, or else inserts the fragment before `volumes`."""
    path, key, block = Path(name), fragment.split(":")[0], textwrap.indent(fragment, indent)
    text, replaced = re.subn(rf"(?m)^{indent}{key}:.*\n(?:{indent}  .*\n)*", lambda _: block, path.read_text())
    if not replaced:
        text = text.replace("    volumes:\n", block + "    volumes:\n", 1)
    assert block in text
    path.write_text(text)


def apply_documented_edits():
    for fragment in (COMMAND, MEMORY, PASSWORD):
        edit_compose_file("docker-compose.redis.yml", fragment)
    Path(".env.redis").write_text("REDIS_PASSWORD=your-secure-password\n")


def test_image_is_small():
    assert int(shell("docker image inspect --format '{{.Size}}' steadfast")) <= IMAGE_BYTES_MAX


def test_server_user_owns_only_the_data_directory():
    assert shell("docker run --rm steadfast find / -xdev -user redis") == "/data"


def test_launchpad_uses_a_prebuilt_image():
    Path("Dockerfile").unlink()
    Path("services.config").write_text('ENABLE_REDIS=true\r\nSTEADFAST_IMAGE = "prebuilt:RC1" # tags are case-sensitive\r\n')
    assert "Nothing was changed" in shell("! ./launchpad.sh build-local")
    shell("docker tag steadfast prebuilt:RC1 && docker tag alpine steadfast")
    try:
        shell("./launchpad.sh build-local")
        run_local()
        assert inspect(".Image") == inspect(".Id", "prebuilt:RC1")
    finally:
        shell("docker tag prebuilt:RC1 steadfast")


def test_launchpad_starts_nothing_when_redis_is_disabled():
    set_enable_redis("false")
    assert "enables no service" in shell("./launchpad.sh run-local")
    assert not shell("docker ps --all --quiet")


def test_documented_connection_and_troubleshooting_commands():
    run_local()
    wait_until_healthy()
    assert shell(PING) == "PONG"
    assert shell_with_terminal(HEALTH_CHECK) == "PONG"
    assert shell("docker run --rm --network ai-launchpad_backend steadfast redis-cli -h redis ping") == "PONG"
    assert CONTAINER in shell("./launchpad.sh status")
    assert "one durable node" in shell("./launchpad.sh logs redis")


def console_links():
    return re.findall(r"http://\S+", shell("./launchpad.sh run-local"))


def console_page(url):
    with urllib.request.build_opener(urllib.request.HTTPCookieProcessor).open(url) as response:
        return response.read().decode()


def test_published_console_needs_the_link_or_the_password():
    run_local()
    (link,) = console_links()
    assert "Healthy" in console_page(link)
    with pytest.raises(urllib.error.HTTPError, match="403"):
        console_page(urllib.request.Request("http://127.0.0.1:9121/session", b"", {"Origin": "http://127.0.0.1:9121"}))
    redis_cli("config set requirepass secret")
    assert 'type="password"' in console_page(link)


def test_container_runs_as_redis_user_with_memory_limit():
    run_local()
    assert_running_as(CONTAINER, 999)
    assert shell(f"docker exec {CONTAINER} sh -c 'id -u redis; id -g redis'").split() == ["999", "1000"]
    read_limit = "cat /sys/fs/cgroup/memory.max || cat /sys/fs/cgroup/memory/memory.limit_in_bytes"
    assert shell(f"docker exec {CONTAINER} sh -c '{read_limit}' 2>/dev/null").splitlines()[-1] == str(256 << 20)


def test_data_survives_stop_kill_and_restore_from_backup():
    run_local()
    assert redis_cli("set key one") == "OK"
    shell(f"docker stop {CONTAINER}")
    assert inspect(".State.ExitCode") == 0
    shell(f"docker start {CONTAINER}")
    wait_until_serving()
    assert redis_cli("get key") == "one"

    assert redis_cli("set key two") == "OK"
    shell(f"docker kill {CONTAINER} && docker start {CONTAINER}")
    wait_until_serving()
    assert redis_cli("get key") == "two"

    shell(BACKUP)
    shell(f"set -e\n{CLEAR}")
    wait_until_serving()
    assert redis_cli("dbsize") == "0"
    shell("./launchpad.sh stop")
    shell(RESTORE)
    run_local()
    assert redis_cli("get key") == "two"


def test_documented_memory_password_and_command_edits_apply_to_running_service():
    run_local()
    apply_documented_edits()
    run_local()
    assert inspect(".HostConfig.Memory") == 512 << 20
    assert inspect(".Config.Cmd") == COMMAND.split()[2:]
    assert "NOAUTH" in output_of("redis-cli -h localhost -p 6379 get key")
    assert redis_cli("--no-auth-warning -a your-secure-password ping") == "PONG"
    # Inside the container, redis-cli reads the password from the environment.
    assert shell_with_terminal(HEALTH_CHECK) == "PONG"
    wait_until_healthy()
    shell("./launchpad.sh stop")


def start_container(flags="", arguments=""):
    container = shell(f"docker run --detach {flags} steadfast {arguments}")
    wait_until_serving(container)
    return container


def assert_running_as(container, user_id):
    """Checks all threads of the server."""
    process = re.search(r"process_id:(\d+)", shell(f"docker exec {container} redis-cli info server"))[1]
    status = shell(f"docker exec {container} sh -c 'cat /proc/{process}/task/*/status'")
    assert set(" ".join(re.findall(r"Uid:(.*)", status)).split()) == {str(user_id)}
    assert set(re.findall(r"CapPrm:\t(.*)", status)) == {16 * "0"}


def assert_configured_and_running_as(container, user_id):
    assert shell(f"docker exec {container} redis-cli config get maxclients").split() == ["maxclients", "77"]
    assert_running_as(container, user_id)
    assert shell(f"docker exec {container} redis-cli set key kept") == "OK"
    shell(f"docker restart --time 1 {container}")
    wait_until_serving(container)
    assert shell(f"docker exec {container} redis-cli get key") == "kept"
    shell(f"docker exec {container} steadfast status")


@pytest.mark.parametrize(
    ("flags", "arguments"),
    [
        pytest.param("", "--maxclients 77", id="flags_only"),
        pytest.param("-v $(pwd)/redis.conf:/etc/redis.conf:ro", "/etc/redis.conf", id="config_file"),
        pytest.param("--read-only", "redis-server --maxclients 77", id="read_only_root"),
        pytest.param("", "sh -c 'redis-server --maxclients 77'", id="shell"),
        pytest.param("-v $(pwd)/new:/data", "sh -c 'redis-server --maxclients 77; exit'", id="new_host_directory"),
        pytest.param("", "--dir /var/lib/redis/new --maxclients 77", id="missing_directories"),
        pytest.param("--cap-drop ALL --user 999:1000", "--maxclients 77", id="no_capabilities"),
        pytest.param("--cap-drop ALL --cap-add SETUID --cap-add SETGID --cap-add DAC_OVERRIDE", "--maxclients 77", id="no_chown"),
        pytest.param("", "sh -c 'echo maxclients 77 > /etc/redis.conf; exec redis-server /etc/redis.conf'", id="file_of_root"),
        pytest.param("--entrypoint sh", "-c '/usr/local/bin/docker-entrypoint.sh --maxclients 77'", id="script"),
        pytest.param("-e REDIS_ARGS='--maxclients 77 --user bob on'", "sh -c 'redis-server $REDIS_ARGS'", id="variable_passed_on"),
    ],
)
def test_entry_point_accepts_arguments_of_official_image(flags, arguments):
    Path("redis.conf").write_text("maxclients 77\n")
    assert_configured_and_running_as(start_container(flags, arguments), 999)


def test_command_and_health_check_of_the_valkey_image():
    flags = "--health-cmd 'valkey-cli ping | grep PONG' --health-interval 1s -e VALKEY_EXTRA_FLAGS='--maxclients 77'"
    container = start_container(flags, "valkey-server --save 30 1 --loglevel warning")
    wait_until_healthy(container)
    assert_configured_and_running_as(container, 999)


def test_only_the_files_of_redis_get_a_new_owner(tools, require):
    require(str(tools / "redis-7.4/bin/redis-server"), group="references")
    create_redis_image(tools / "redis-7.4")
    volume = "-v $(pwd)/data:/data"
    old = shell(f"docker run --detach {volume} {REDIS_IMAGE} sh -c 'umask 077; exec redis-server --dir /data --appendonly yes'")
    wait_until_serving(old)
    shell(f"docker exec {old} redis-cli set old value && docker stop {old}")
    others = [Path("data", name) for name in ("metadata.json", "log-of-backups", "nested/dump.rdb", "nested")]
    shell(f"mkdir data/nested && touch {' '.join(map(str, others))} && ln -s nested/dump.rdb data/dump.rdb.replaced")
    container = start_container(volume, "sh -c 'redis-server --appendonly yes --maxclients 77'")
    assert_configured_and_running_as(container, 999)
    assert shell(f"docker exec {container} redis-cli get old") == "value"
    assert {path.stat().st_uid for path in others} == {0}


@pytest.mark.parametrize("name", ["..", "/etc"])
def test_append_only_directory_outside_the_data_directory_keeps_its_owner(name):
    container = start_container("", f"--appenddirname {name}")
    assert shell(f"docker exec {container} stat -c %u / /etc").split() == ["0", "0"]


def test_secrets_are_read_before_the_rights_are_dropped():
    shell("umask 077; mkdir secrets; cd secrets; echo hunter2 > password; openssl req -x509 -nodes -subj /CN=a -keyout key -out crt")
    tls = "--tls-port 6380 --tls-cert-file /secrets/crt --tls-key-file /secrets/key --tls-auth-clients optional"
    shell("cd secrets; mkdir ca; cp crt ca; echo maxclients 77 > limits.conf")
    directories = "--tls-ca-cert-dir /secrets/ca --include '/secrets/*.conf'"
    container = start_container("-v $(pwd)/secrets:/secrets:ro -e REDIS_PASSWORD_FILE=/secrets/password", f"{tls} {directories}")
    assert_configured_and_running_as(container, 999)
    assert "NOAUTH" in output_of(f"docker exec -e REDIS_PASSWORD_FILE= {container} redis-cli -p 6380 --tls --insecure get key")


def test_server_that_cannot_drop_its_rights_does_not_start():
    assert "`user: " in shell("! docker run --cap-drop ALL steadfast")


@pytest.mark.parametrize("volume", ["", "-v $(pwd)/data:/data"])
def test_custom_user_is_kept_and_can_use_the_files_of_tools_that_run_as_root(volume):
    Path("data").mkdir()
    os.chown("data", 1234, 1234)
    container = start_container(f"--user 1234 {volume}", "--maxclients 77")
    assert_configured_and_running_as(container, 1234)
    shell(f"docker exec --user root {container} redis-cli --rdb dump.rdb && docker restart {container}")
    wait_until_serving(container)
    assert "steadfast restore /data/dump.rdb.not-loaded-1" in output_of(f"docker exec {container} steadfast status")


def test_unknown_peer_cannot_keep_the_cluster_from_forming():
    compose = "docker compose -p ai-launchpad -f docker-compose.cluster.yml"
    shell(f"{compose} up --detach redis-1")
    address = inspect(".NetworkSettings.Networks", "ai-launchpad-redis-1-1")["ai-launchpad_backend"]["IPAddress"]
    # An authentication challenge from node 2 to node 1, which claims that both are members of a cluster, and an empty proof.
    frames = [b"\x10\x02\x18\x01\x22\x20" + bytes(32) + b"\x28\x01\x30\x01", b""]

    def is_claim_rejected():
        with contextlib.suppress(ConnectionError), socket.create_connection((address, 7000)) as peer:
            peer.sendall(b"".join(struct.pack("<II", len(body), zlib.crc32(body)) + body for body in frames))
            peer.makefile("rb").read()
        return "no link with node 2: the two nodes do not have the same cluster secret" in shell(f"{compose} logs redis-1")

    wait_until("the node has received the claim", is_claim_rejected)
    shell(f"{compose} up --detach --wait", timeout=120)
    assert redis_cli("set key value") == "OK"


def test_server_reaps_orphaned_processes():
    container = start_container()
    orphan = shell(f"docker exec {container} sh -c 'sleep 600 >/dev/null 2>&1 & echo $!'")
    assert "PPid:\t1\n" in shell(f"docker exec {container} cat /proc/{orphan}/status")
    shell(f"docker exec {container} kill {orphan}")
    wait_until("the orphan is reaped", lambda: orphan not in shell(f"docker exec {container} ls /proc").split())


class Incrementer:
    """Increments one key through each of `addresses` in rotation, and counts the outcomes."""

    def __init__(self, addresses):
        self.addresses, self.acknowledged, self.unknown, self.stop = addresses, 0, 0, threading.Event()

    def run(self):
        while not self.stop.is_set():
            for address in self.addresses:
                with connect(CLIENT_PORT, address) as client:
                    try:
                        client.incr("counter")
                        self.acknowledged += 1
                    except (redis.ConnectionError, redis.TimeoutError):
                        self.unknown += 1


def test_rolling_upgrade_of_three_nodes_loses_no_write():
    set_enable_redis("cluster")
    links = console_links()
    containers = shell("docker ps --format '{{.Names}}'").split()
    assert len(containers) == 3
    for container in containers:
        wait_until_healthy(container)
    for node in (1, 2, 3):
        assert f'Node {node}<small class="muted"> this node' in console_page(links[node - 1])
        assert f"raft_node_id:{node}" in shell(f"redis-cli -h localhost -p {6378 + node} info raft")

    def addresses():
        return [inspect(".NetworkSettings.Networks", container)["ai-launchpad_backend"]["IPAddress"] for container in containers]

    incrementer = Incrementer(addresses())
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(incrementer.run)
        try:
            wait_until("an increment succeeds before the upgrade", lambda: incrementer.acknowledged > 0)
            edit_compose_file("docker-compose.cluster.yml", MEMORY, indent="  ")
            shell(f"set -e\n{UPGRADE}")
            target = incrementer.acknowledged + 10
            incrementer.addresses = addresses()
            wait_until("increments succeed after the upgrade", lambda: incrementer.acknowledged >= target)
        finally:
            incrementer.stop.set()
            running.result()

    status = f"docker exec {containers[0]} steadfast cluster status >&2 && echo healthy"
    wait_until("the cluster is healthy", lambda: output_of(status) == "healthy")  # peers may still be reconnecting
    assert [inspect(".HostConfig.Memory", container) for container in containers] == [512 << 20] * 3
    count = int(shell("docker run --rm --network ai-launchpad_backend steadfast redis-cli -h redis get counter"))
    assert incrementer.acknowledged <= count <= incrementer.acknowledged + incrementer.unknown
    shell("./launchpad.sh stop")


def test_tasks_of_the_runbook():
    """Runs the tasks in one shell, with the steps that the page describes in words."""
    cli = "docker compose exec -T $NODE redis-cli"
    steps = {
        "Tasks with Docker Compose": f"{cli} set key value && sed -i -E 's/# (env_file:|  - .env.redis)/\\1/' docker-compose.*.yml",
        "Set a password": "redis-cli -h localhost get key | grep NOAUTH",
        "Back up": "",
        "Grow to three nodes": "",
        "Restore a backup": f"{cli} flushall",
        "Undo a flush": "",
        "Replace a node": "docker compose exec -T redis-3 redis-cli get key",
    }
    script = "".join(f"{''.join(commands('runbook.md', heading))}{afterwards}\n" for heading, afterwards in steps.items())
    Path("tasks.sh").write_text(script)
    assert shell("sh -e tasks.sh </dev/null").splitlines()[-1] == "value"


def test_launchpad_falls_back_to_compose_version_1(monkeypatch, tmp_path):
    run_local()  # version 1 must accept the volume that version 2 created
    shell("./launchpad.sh stop")
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path / "client-without-plugins"))
    monkeypatch.setenv("COLUMNS", "999")  # version 1 wraps container names to fit the terminal width
    apply_documented_edits()
    run_local()
    assert inspect(".Config.Labels")["com.docker.compose.version"].startswith("1.")
    assert shell_with_terminal(HEALTH_CHECK) == "PONG"
    assert CONTAINER in shell("./launchpad.sh status")
    assert inspect(".HostConfig.Memory") == 512 << 20
    assert VOLUME in shell("docker volume ls")
    shell("./launchpad.sh stop")
