"""A Compose project in the working directory, made from one of the repository's Compose files."""

import contextlib
import json
import re
import shlex
import shutil
from pathlib import Path

import redis
import yaml

from harness.docker import REDIS_IMAGE, shell
from harness.isolation import CLIENT_PORT
from harness.pages import ROOT
from harness.processes import answers, wait_until

ONE_NODE, THREE_NODES = "docker-compose.redis.yml", "docker-compose.cluster.yml"
PROJECT = "ai-launchpad"
NETWORK = f"{PROJECT}_backend"
CPUS = 0.25
TIMEOUT_SECONDS = 300


def inspect(container):
    return json.loads(shell(f"docker inspect {container}"))[0]


def address(container):
    return inspect(container)["NetworkSettings"]["Networks"][NETWORK]["IPAddress"]


def connect(container):
    """Returns a client for the checks, which bypasses the host name."""
    return redis.Redis(address(container), protocol=2, decode_responses=True, socket_timeout=TIMEOUT_SECONDS)


class Deployment:
    """The services of a Compose file. Each also gets a CPU limit, and the working directory as /backup for the files of the tools."""

    def __init__(self, file):
        self._file = file
        self._project = json.loads(json.dumps(yaml.safe_load((ROOT / file).read_text())))  # JSON separates what YAML anchors share
        for service in self._project["services"].values():
            service.pop("build", None)  # the image has been built
        for service in map(self._project["services"].get, self.services()):
            service["deploy"]["resources"]["limits"]["cpus"] = str(CPUS)
            service["volumes"].append(".:/backup")
        for name in ("launchpad.sh", "services.config"):
            shutil.copy(ROOT / name, name)
        Path().chmod(0o777)
        self._original = self.definition()

    def services(self):
        """Returns the names of the services that run a node."""
        return [name for name in self._project["services"] if name != "redis-secret"]

    def definition(self, service=None):
        """Returns a copy of the settings of a service, by default of the first one."""
        return json.loads(json.dumps(self._project["services"][service or self.services()[0]]))

    def define(self, service, definition):
        """Adds a service to the Compose file or replaces its settings. The containers do not change."""
        self._project["services"][service] = definition
        self._project["volumes"].setdefault(definition["volumes"][0].split(":")[0], None)
        self._save()

    def change(self, service, **settings):
        """Changes some settings of a service in the Compose file."""
        self.define(service, self.definition(service) | settings)

    def use_redis(self, flags):
        """Changes the single node to Redis in the Compose file, with the defaults of the official image and additional flags."""
        self.compose("create --no-recreate")  # a new volume gets its owner from the image, and the Redis image here has no /data
        command = re.sub(r"--(metrics-\w+|console) \S+", "", self._original["command"]) + f" --dir /data --protected-mode no {flags}"
        # The kernel would kill a full Redis, because the Compose file's maxmemory equals its memory limit.
        deploy = {"resources": {"limits": {"cpus": str(CPUS)}}}
        self.change("redis", image=REDIS_IMAGE, user="999:1000", command=command, deploy=deploy)

    def use_steadfast(self):
        """Reverts `use_redis`."""
        self.define("redis", self._original)

    def remove(self, service):
        """Removes a service and its container."""
        self.compose(f"rm --stop --force {service}")
        del self._project["services"][service]
        self._save()

    def _save(self):
        Path(self._file).write_text(yaml.safe_dump(self._project))

    def compose(self, arguments):
        self._save()
        return shell(f"docker compose -p {PROJECT} -f {self._file} {arguments}")

    def container(self, service=None):
        """Returns the name of the container of a service, by default of the first one."""
        return self.definition(service).get("container_name", f"{PROJECT}-{service or self.services()[0]}-1")

    def containers(self):
        return [self.container(service) for service in self.services()]

    def up(self):
        """Applies the Compose file, and waits until all nodes serve."""
        self.compose("up --detach")
        self.wait()

    def wait(self):
        for container in self.containers():
            wait_until_serving(container)

    def erase(self):
        """Removes the containers and their volumes."""
        volumes = [mount["Name"] for it in self.containers() for mount in inspect(it)["Mounts"] if mount["Destination"] == "/data"]
        shell(f"docker rm --force {' '.join(self.containers())} && docker volume rm {' '.join(volumes)}")

    @contextlib.contextmanager
    def without_cpu_limit(self):
        containers = " ".join(self.containers())
        shell(f"docker update --cpus $(nproc) {containers}")
        yield
        shell(f"docker update --cpus {CPUS} {containers}")

    @contextlib.contextmanager
    def expecting_new_containers(self):
        """On exit, checks that all containers have been replaced, and waits until they serve."""
        old = {inspect(container)["Id"] for container in self.containers()}
        yield
        assert old.isdisjoint(inspect(container)["Id"] for container in self.containers()), "a container was not replaced"
        self.wait()

    def in_node(self, script):
        """Runs shell commands in /backup of the first node's container, where they share the node's limits. They must succeed."""
        on_host(f"docker exec --workdir /backup {self.container()} sh -ec {shlex.quote(script.strip())}")

    def on_volume(self, script):
        """Runs shell commands in a new container with the volume and the limits of the first node. They must succeed."""
        limits = f"--cpus {CPUS} --memory {self.definition()['deploy']['resources']['limits']['memory']}"
        on_host(f"docker run --rm {limits} --volumes-from {self.container()} steadfast sh -ec {shlex.quote(script.strip())}")


def on_host(script):
    """Runs shell commands, which must succeed, and prints them with their output."""
    print("$", script.strip())
    print(shell(f"set -e; exec </dev/null; {script.strip()}", TIMEOUT_SECONDS))


def wait_until_serving(container):
    """Waits until the server in a container replies to PING. Fails as soon as the server has exited."""

    def serves():
        state = inspect(container)
        if state["RestartCount"] or not state["State"]["Running"]:
            raise AssertionError(f"{container} has exited:\n{shell(f'docker logs {container}')}")
        return answers(CLIENT_PORT, state["NetworkSettings"]["Networks"][NETWORK]["IPAddress"])

    wait_until(f"{container} serves", serves, TIMEOUT_SECONDS, interval=0.5)
