"""A private Docker Engine that keeps its state in one directory. It cannot reach a registry, so the tests create the base images.

Needs Linux, root and `.ci/install containers`."""

import contextlib
import io
import os
import re
import shutil
import subprocess
import tarfile
import tomllib
from pathlib import Path

import pytest

from .isolation import private_host
from .pages import ROOT, VERSION
from .processes import wait_until

BUSYBOX = "/bin/busybox"
REDIS_IMAGE = "redis:7"
BASE_IMAGE = re.search(r"(\S+) AS build$", (ROOT / "Dockerfile").read_text(), re.MULTILINE)[1]

# Like cargo, the stub fails if the manifest of a workspace member is missing. It then copies the executable under test.
CARGO_STUB = """\
#!/bin/sh
set -ex
[ "$*" = "static -p steadfast --target $(uname -m)-unknown-linux-gnu" ]
for member in {members}; do [ -f $member/Cargo.toml ]; done
mkdir -p $CARGO_TARGET_DIR/host/dist
cp /prebuilt $CARGO_TARGET_DIR/host/dist/steadfast
"""


def shell(command, timeout=300):
    """Runs a shell command, which must succeed, and returns its standard output and standard error."""
    result = subprocess.run(command, shell=True, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=timeout, check=False)
    if result.returncode != 0:
        raise AssertionError(f"`{command}` exited with status {result.returncode}: {result.stdout}")
    return result.stdout.strip()


def create_image(name, files=None):
    """Creates an image that contains BusyBox and `files`, which maps paths to contents. All files are executable."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.add(os.path.realpath(BUSYBOX), "bin/busybox")
        for link in ("bin/sh", "bin/tar", "bin/gzip", "bin/gunzip"):
            entry = tarfile.TarInfo(link)
            entry.type, entry.linkname = tarfile.SYMTYPE, "busybox"
            tar.addfile(entry)
        for path, content in (files or {}).items():
            entry = tarfile.TarInfo(path)
            entry.mode, entry.size = 0o755, len(content)
            tar.addfile(entry, io.BytesIO(content))
    subprocess.run(["docker", "import", "-", name], input=archive.getvalue(), check=True, stdout=subprocess.DEVNULL)


def program_files(*programs):
    """Returns the `files` of an image that has these programs and their shared libraries."""
    files = {f"bin/{Path(program).name}": Path(program).read_bytes() for program in programs}
    for arrow, path in re.findall(r"(=> )?(/\S+) \(0x", subprocess.check_output(["ldd", *programs], text=True)):
        files[f"lib/{Path(path).name}" if arrow else path[1:]] = Path(path).read_bytes()
    return files


def create_redis_image(installation):
    """Creates an image with the server and the client of a Redis installation, and with their shared libraries."""
    create_image(REDIS_IMAGE, program_files(installation / "bin/redis-server", installation / "bin/redis-cli"))


def copy_workspace(parent):
    ignored = shutil.ignore_patterns("target", ".git", "artifacts", "corpus", "__pycache__")
    return shutil.copytree(ROOT, parent / "ai-launchpad", ignore=ignored)


def build_image(binary, directory):
    """Builds the image `steadfast` from the Dockerfile. The base image of its build stage has stubs for cargo and apt-get."""
    members = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["members"]
    files = {
        "bin/cargo": CARGO_STUB.format(members=" ".join(members)).encode(),
        "bin/apt-get": b"#!/bin/sh\n",
        "prebuilt": Path(binary).read_bytes(),
        "etc/ssl/certs/ca-certificates.crt": Path("/etc/ssl/certs/ca-certificates.crt").read_bytes(),
    }
    create_image(BASE_IMAGE, files | program_files(shutil.which(f"{os.uname().machine}-linux-gnu-strip")))
    create_image("alpine")
    with contextlib.chdir(copy_workspace(directory)):
        shell("./launchpad.sh build-local")


def load_image(release):
    """Loads the image `steadfast` from a directory of release files."""
    create_image("alpine")
    shell(f"docker load --input '{release}/steadfast-{VERSION}-linux-amd64-image.tar.gz' && docker tag steadfast:{VERSION} steadfast")


@contextlib.contextmanager
def removing_containers():
    """On exit, prints the logs of all containers, and removes all containers, volumes and user-defined networks."""
    try:
        yield
        for container in shell("docker ps --all --quiet").split():
            print(shell(f"docker logs --tail 30 {container}"))
    finally:
        shell("docker ps --all --quiet | xargs --no-run-if-empty docker rm --force")
        shell("docker volume ls --quiet | xargs --no-run-if-empty docker volume rm")
        shell("docker network prune --force")


@contextlib.contextmanager
def docker_engine(processes, installation):
    """Runs a Docker Engine on a private host, and points the `docker` command at it until the context exits.

    `installation` is a directory with the unpacked Debian packages docker.io and containerd."""
    directory = processes.directory
    with private_host(), pytest.MonkeyPatch.context() as environment:
        environment.setenv("PATH", f"{installation}/usr/bin:{installation}/usr/sbin", prepend=os.pathsep)
        environment.setenv("DOCKER_HOST", f"unix://{directory}/docker.sock")
        paths = ["--data-root", directory / "data", "--exec-root", directory / "run", "--pidfile", directory / "pid"]
        # With ndots, the engine itself answers that a stopped container has no address. The private host has no name server to ask.
        options = ["--dns-opt", "ndots:1", "--exec-opt", "native.cgroupdriver=cgroupfs"]
        # Ctrl-C must not reach the engine, which is still needed to remove the containers.
        daemon = processes.start(["dockerd", *paths, *options, "--host", os.environ["DOCKER_HOST"]], start_new_session=True)

        def is_ready():
            assert daemon.poll() is None, f"dockerd exited with status {daemon.returncode}:\n{daemon.log.read_text()}"
            return subprocess.run(["docker", "info"], capture_output=True, check=False).returncode == 0

        try:
            wait_until("the Docker Engine is ready", is_ready)
            yield
        finally:
            daemon.terminate()
            daemon.wait()
