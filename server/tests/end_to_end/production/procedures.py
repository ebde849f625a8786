"""The documented procedures, and failures of nodes. Commands come from the pages; only the names of files, containers and images change.

To add a procedure, write a function that takes a `Run`, and add it to PROCEDURES. Every procedure gets the checks of run.py."""

import itertools
import re
import time
from collections.abc import Callable
from dataclasses import dataclass

from harness.docker import REDIS_IMAGE, shell
from harness.pages import commands
from harness.processes import wait_until

from .application import WEB_CLIENTS
from .data import check_entries, check_orders, check_restored, read_contents, refill, write_batch, write_sessions
from .deployment import CPUS, NETWORK, ONE_NODE, THREE_NODES, address, connect, on_host, wait_until_serving
from .faults import cut_off, hung_disk
from .monitor import UNMONITORED

# A node closes a connection after 3 s, or after `request-timeout` if its write may still be logged. The client gets 2 s to reconnect.
PAUSE_SECONDS_MAX, PAUSE_WITH_WRITE_SECONDS_MAX = 5, 12
# ioredis waits 10 s for a connection to a container that has just ended.
RECONNECT_SECONDS_MAX = 15
# On a quarter of a core, a full node must stop and start within the first limit, and migrate from or to Redis within the second.
RESTART_SECONDS_MAX, MIGRATION_SECONDS_MAX = 45, 100
NO_QUORUM_SECONDS = 60
# A relative time must fall between two writes, although the tool takes a while to start.
QUIET_SECONDS = 10


@dataclass(frozen=True)
class Procedure:
    name: str
    steps: Callable
    file: str = ONE_NODE
    redis_flags: str | None = None
    """If set, the deployment starts as Redis, with these flags after those of the Compose file."""
    clients_on: str | None = None
    """The service to which the application connects at first. The default is the first service."""
    pause_seconds_max: int = PAUSE_SECONDS_MAX
    """The longest time for which a web client may have no successful request."""


def _prepare_release(deployment):
    """Changes every service, so that Compose replaces its container as it does for a new image."""
    for service in deployment.services():
        deployment.change(service, labels={"release": "next"})


def _expect_downtime(run):
    """As guides/queues.md says, a busy RQ worker exits if no node serves for several seconds. It does the same while Redis is down."""
    causes = ("redis.exceptions.ConnectionError", "redis.exceptions.BusyLoadingError")
    run.accept_errors(lambda event: event["name"] == "rq" and event["error"].startswith(causes))


def restart(run):
    _expect_downtime(run)
    _prepare_release(run.deployment)
    with run.deployment.expecting_new_containers():
        on_host(*commands("upgrades.md", "Upgrade a single node"))


def rolling_restart(run):
    _check_health(run.deployment)
    _prepare_release(run.deployment)
    with run.deployment.expecting_new_containers():
        on_host(*commands("upgrades.md", "Upgrade a cluster"))


def _check_health(deployment):
    """Checks the members. The suite caches some keys without a TTL, for which `steadfast status` rightly reports a warning."""
    deployment.in_node(commands("membership.md", "Check cluster health")[0].splitlines()[-1])


def _take_backup(deployment):
    deployment.in_node(commands("backup.md", "Back up over the network")[0])


def _load_backup_without_limits():
    """Loads the file into a new node, which has no reason to leave out a key. Returns a client of that node."""
    container = shell(f"docker run --detach --network {NETWORK} --volume $(pwd):/backup --label {UNMONITORED} steadfast")
    wait_until_serving(container)
    stored = re.search(r"with (\d+) keys", shell(f"docker exec {container} steadfast check /backup/redis.rdb").replace(",", ""))
    skipped = re.search(r"skipped (\d+) expired key", shell(f"docker exec {container} steadfast restore /backup/redis.rdb"))
    client = connect(container)
    info = client.info()
    keys = info["db0"]["keys"] + info["db1"]["keys"] + info["expired_keys"] + int(skipped[1] if skipped else 0)
    assert keys == int(stored[1]), f"the file has {stored[1]} keys, but {keys} were loaded or have expired"
    return client


def backup(run):
    acknowledged = [request["id"] for request in run.application.acknowledged()]
    _take_backup(run.deployment)

    def check_file():
        client = _load_backup_without_limits()
        check_orders(client, acknowledged)
        for check in run.data.checks().values():
            check(client)

    run.check_afterwards("file", check_file)


def restore(run):
    with run.losing_writes():
        _take_backup(run.deployment)
        run.application.stop()  # the page requires this
        run.deployment.erase()
    run.deployment.up()
    (command,) = commands("backup.md", "Restore an RDB file")
    run.deployment.in_node(command.replace("monday.rdb", "redis.rdb"))
    expected = read_contents(_load_backup_without_limits())
    with run.deployment.without_cpu_limit():
        for container in run.deployment.containers():
            check_restored(connect(container), expected)


def _with_names(run, command):
    return re.sub(r"\bredis\b", run.deployment.container(), command).replace("IMAGE", "steadfast").strip()


def _undo(run, command, refills=False):
    client = run.client()
    client.flushall()
    if refills:
        refill(client)
        run.data.expect_no_cache()
    else:
        run.data.expect_eviction(0.7)  # the later writes take the place of older entries
    later = [key for batch in range(10) for key in write_batch(client, f"later-{batch}")]
    run.check_afterwards("later-writes", lambda: check_entries(client, later, share=1))
    on_host(f"{_with_names(run, command)} || [ $? = 3 ]")  # the old entries that no longer fit are left out


def undo(run):
    _undo(run, commands("guides/undo.md", "Undo a flush")[0])


def undo_after_refill(run):
    run.application.schedule_jobs()
    client = run.client()
    wait_until("Celery's worker holds the countdown jobs", lambda: not any("scheduled-" in job for job in client.lrange("celery", 0, -1)))
    _undo(run, commands("guides/undo.md", "Undo a flush")[0], refills=True)


def go_back(run):
    """A faulty release overwrites 2,000 of 12,000 sessions, while the cache keeps turning over."""
    client = run.client()
    sessions = write_sessions(client, 12_000)
    point = time.time() + 1
    time.sleep(QUIET_SECONDS)
    client.mset(dict.fromkeys(sessions[:2000], "null"))
    for batch in range(5):
        write_batch(client, f"before-{batch}")
    command = commands("guides/undo.md", "Go back to any point")[0]
    on_host(_with_names(run, command).replace("10m", f"{int(time.time() - point)}s"))
    for batch in range(10):
        write_batch(client, f"after-{batch}")
    run.data.expect_eviction(0.7)
    run.check_afterwards("sessions", lambda: check_entries(client, sessions, share=1))


def undo_in_own_container(run):
    """The page offers this command to give the tool more memory, so only its CPU is limited."""
    (command,) = commands("guides/undo.md", "If the tool needs too much memory")
    _undo(run, command.replace("docker run", f"docker run --cpus {CPUS}"))


def _start_member(deployment, documented_flags):
    """Starts a node with the flags of a documented `steadfast server` command and the other flags of the first service."""
    node_id = re.search(r"--node-id (\d+)", documented_flags)[1]
    host, definition = f"redis-{node_id}", deployment.definition()
    definition["command"] = re.sub(r"--(node-id|cluster|dir) \S+", "", definition["command"]).strip() + documented_flags
    definition |= {"networks": {"backend": {"aliases": ["redis", host]}}}
    if "--join" in documented_flags:
        deployment.define(host, definition | {"container_name": host, "ports": [], "volumes": [f"data{node_id}:/data", ".:/backup"]})
        deployment.compose(f"up --detach {host}")
    else:
        deployment.define(deployment.services()[0], definition)
        deployment.up()


def _change_membership(run, heading, voters):
    """Runs the commands of a section. Its last step, a new `--cluster` list, has no effect before the next restart."""
    for line in "".join(commands("membership.md", heading)).splitlines():
        line = re.sub(r"\bdata\d\b", "/data", line).replace("secret.txt", "/backup/secret.txt")
        if line.startswith("steadfast server"):
            _start_member(run.deployment, line.removeprefix("steadfast server"))
        else:
            run.deployment.in_node(line)

    def check_voters():
        members = {name: member["votes"] for name, member in run.client().info("raft").items() if name.startswith("raft_member_")}
        assert members == {f"raft_member_{node_id}": "yes" for node_id in voters}, f"the members are {members}"
        _check_health(run.deployment)

    run.check_afterwards("voters", check_voters)


def grow(run):
    _expect_downtime(run)  # the first step restarts the only node
    # The page asks for this flag, because all nodes get the host name `redis`.
    run.deployment.change("redis", command=f"{run.deployment.definition()['command'].strip()} --refuse-when-unavailable yes")
    _change_membership(run, "Grow from one node to three", voters=(1, 2, 3))
    run.deployment.wait()


def replace_node(run):
    _change_membership(run, "Replace a node", voters=(1, 2, 4))
    run.deployment.remove("redis-3")
    run.deployment.wait()


def _stop_for_migration(run):
    # A migration has downtime, and RQ exits when redis-py has used up its retries.
    run.accept_errors(lambda event: not event["is_reply"])
    run.deployment.compose("stop")


def from_redis(run):
    """Follows "Replace the image" in migrating-from-redis.md, which has no commands."""
    _stop_for_migration(run)
    run.deployment.use_steadfast()
    run.deployment.up()


def from_full_redis(run):
    run.data.expect_eviction(0.5)  # the data limit is lower than Redis's maxmemory
    from_redis(run)


def back_to_redis(run):
    export, install = commands("migrating-from-redis.md", "Go back to Redis")
    _stop_for_migration(run)
    run.deployment.on_volume(export)
    run.deployment.on_volume(install)
    run.deployment.use_redis("--appendonly no")
    run.deployment.up()
    run.client().config_set("appendonly", "yes")
    run.data.expect_plain_redis()


def from_redis_and_back(run):
    from_redis(run)
    run.application.work()
    _stop_for_migration(run)
    redis = f"docker run --rm --volumes-from {run.deployment.container()} {REDIS_IMAGE} redis-server --dir /data --appendonly yes"
    assert "Steadfast has the current data" in shell(f"! {redis}", timeout=60), "Redis does not say why it refuses the outdated files"
    back_to_redis(run)


def _find_node(deployment, role):
    def find():
        return next((container for container in deployment.containers() if connect(container).info("raft")["raft_role"] == role), None)

    return wait_until(f"a node is a {role}", find)


def node_faults(run):
    for fault, role in itertools.product((cut_off, hung_disk), ("follower", "leader")):
        container = _find_node(run.deployment, role)
        run.application.move(address(container))
        # With a hung disk, the other nodes commit the writes in flight at once.
        limits = dict.fromkeys(WEB_CLIENTS, PAUSE_WITH_WRITE_SECONDS_MAX if fault is cut_off else PAUSE_SECONDS_MAX)
        with fault(container):
            start = time.time()
            run.application.work()
            for name, seconds_max in (limits | {"reader": PAUSE_SECONDS_MAX}).items():
                run.check_pause(name, f"{fault.__name__} {role}", start, seconds_max)
        run.deployment.wait()


def no_quorum(run):
    """Kills the two nodes to which the application is not connected."""
    _expect_downtime(run)
    run.deployment.compose("kill redis-2 redis-3")
    time.sleep(NO_QUORUM_SECONDS)
    run.deployment.up()


PROCEDURES = [
    Procedure("restart", restart, pause_seconds_max=RESTART_SECONDS_MAX),
    Procedure("rolling-restart", rolling_restart, THREE_NODES, pause_seconds_max=RECONNECT_SECONDS_MAX),
    Procedure("node-faults", node_faults, THREE_NODES, pause_seconds_max=PAUSE_WITH_WRITE_SECONDS_MAX),
    Procedure("no-quorum", no_quorum, THREE_NODES, pause_seconds_max=NO_QUORUM_SECONDS + RESTART_SECONDS_MAX),
    Procedure("backup", backup),
    Procedure("cluster-backup", backup, THREE_NODES),
    Procedure("restore", restore),
    Procedure("cluster-restore", restore, THREE_NODES),
    Procedure("undo", undo),
    Procedure("cluster-undo", undo, THREE_NODES),
    Procedure("undo-after-refill", undo_after_refill),
    Procedure("go-back", go_back),
    Procedure("undo-in-own-container", undo_in_own_container),
    Procedure("grow", grow, pause_seconds_max=RESTART_SECONDS_MAX),
    Procedure("replace-node", replace_node, THREE_NODES, clients_on="redis-3", pause_seconds_max=RECONNECT_SECONDS_MAX),
    Procedure("from-redis", from_full_redis, redis_flags="", pause_seconds_max=MIGRATION_SECONDS_MAX),
    Procedure("back-to-redis", back_to_redis, pause_seconds_max=MIGRATION_SECONDS_MAX),
    # With a small cache and no JSON, so that all data must survive both directions.
    Procedure("from-redis-and-back", from_redis_and_back, redis_flags="--maxmemory 64mb", pause_seconds_max=RESTART_SECONDS_MAX),
]
