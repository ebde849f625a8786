"""A Kubernetes machine in private namespaces: the kubelet, kube-proxy, containerd, runc and a CNI bridge. Needs Linux and root.

The machine cannot reach a registry, so this module builds its images."""

import contextlib
import hashlib
import io
import json
import os
import platform
import re
import subprocess
import tarfile
import tempfile
from pathlib import Path

from .chart import IMAGE, run, tool

ADDRESS = "10.87.0.1"
NEXT_TAG = "next"  # a second tag of the image, for upgrades
PAUSE_IMAGE = "registry.example.com/pause:1"
BUSYBOX = Path("/bin/busybox")

CONTAINERD = """\
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
restrict_oom_score_adj = true # root may lack CAP_SYS_RESOURCE
disable_apparmor = true # a profile would be loaded into the host's kernel
cni = {{bin_dir = "{plugins}", conf_dir = "{directory}/cni"}}
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
    "cgroupDriver": "cgroupfs", "failSwapOn": False, "oomScoreAdj": 0, "volumePluginDir": "/var/lib/volume-plugins",
    "clusterDNS": [ADDRESS], "clusterDomain": "cluster.local", "resolvConf": "",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}}, "authorization": {"mode": "AlwaysAllow"},
    # The host's disk may be nearly full for other reasons.
    "evictionHard": {"memory.available": "100Mi"}, "imageGCHighThresholdPercent": 100,
    "syncFrequency": "10s",  # how soon a changed Secret reaches a pod
}
BRIDGE = {
    "type": "bridge", "bridge": "pods", "isDefaultGateway": True, "hairpinMode": True,
    "ipam": {"type": "host-local", "subnet": "10.88.0.0/16"},
}


def _tar(files, links=()):
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for path, content in files.items():
            entry = tarfile.TarInfo(path)
            entry.mode, entry.size = 0o755, len(content)
            tar.addfile(entry, io.BytesIO(content))
        for path, target in links:
            entry = tarfile.TarInfo(path)
            entry.type, entry.linkname = tarfile.SYMTYPE, target
            tar.addfile(entry)
    return archive.getvalue()


def _images(binary):
    """Returns the pause image and the node's image, in the format of `docker save`. They have the programs of the Dockerfile's image."""
    libraries = re.findall(r"(/\S+) \(0x", subprocess.run(["ldd", binary], capture_output=True, text=True, check=False).stdout)
    files = {"bin/busybox": BUSYBOX, "bin/steadfast": binary} | {path[1:]: path for path in libraries}
    links = [(f"bin/{name}", "busybox") for name in run(BUSYBOX, "--list").split() if name != "busybox"]
    links += [(f"bin/{name}", "steadfast") for name in ("redis-server", "redis-cli")]
    layer = _tar({name: Path(path).read_bytes() for name, path in files.items()}, links)
    shared = {"os": "linux", "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]}
    shared["rootfs"] = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    tags = [f"{IMAGE['repository']}:{tag}" for tag in (IMAGE["tag"], NEXT_TAG)]
    documents = {
        "pause": shared | {"config": {"Entrypoint": ["/bin/sleep", "365d"]}},
        "node": shared | {"config": {"Entrypoint": ["steadfast", "container"], "Env": ["PATH=/bin"], "WorkingDir": "/data"}},
        "manifest.json": [
            {"Config": "pause", "RepoTags": [PAUSE_IMAGE], "Layers": ["layer"]},
            {"Config": "node", "RepoTags": tags, "Layers": ["layer"]},
        ],
    }
    return _tar({"layer": layer} | {name: json.dumps(document).encode() for name, document in documents.items()})


def _hierarchies():
    return run("findmnt", "--raw", "--noheadings", "--types=cgroup,cgroup2", "--output=TARGET").split()


@contextlib.contextmanager
def _control_groups():
    """Creates a group in each hierarchy. On exit, removes these groups and those inside them."""
    groups = []
    try:
        for hierarchy in _hierarchies():
            groups.append(group := Path(tempfile.mkdtemp(prefix="steadfast-machine-", dir=hierarchy)))
            for name in ("cpuset.cpus", "cpuset.mems"):  # with cgroup v1, a new group has no CPUs
                if (group.parent / name).exists():
                    (group / name).write_text((group.parent / name).read_text())
        yield groups
    finally:
        for group in groups:
            for path, _, _ in os.walk(group, topdown=False):
                os.rmdir(path)


@contextlib.contextmanager
def machine(processes, binary):
    """Runs the machine, and returns its first process. Use it inside `isolation.private_host`, whose network the machine shares.

    The directory of `processes` must have a file `kubeconfig`. The machine can write only there."""
    directory, containerd = processes.directory, Path(os.environ["STEADFAST_TOOLS"]) / "containerd/usr"
    (directory / "images.tar").write_bytes(_images(binary))
    (directory / "containerd.toml").write_text(CONTAINERD.format(pause=PAUSE_IMAGE, plugins=containerd / "lib/cni", directory=directory))
    (directory / "kubelet.json").write_text(json.dumps(KUBELET))
    (directory / "cni").mkdir()
    (directory / "cni/pods.conflist").write_text(json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [BRIDGE]}))
    environment = {"PATH": f"{containerd}/bin:{tool('kubernetes', 'kubelet').parent}:{os.environ['PATH']}", "NODE_IP": ADDRESS}
    with _control_groups() as groups:
        enter = "".join(f"echo $$ >{group}/cgroup.procs && " for group in groups) + 'exec unshare --cgroup "$@"'
        namespaces = ["unshare", "--mount", "--pid", "--ipc", "--uts", "--mount-proc", "--kill-child", "sh", "-c", enter, "sh"]
        script = Path(__file__).with_suffix(".sh")
        process = processes.start([*namespaces, script, directory], env=environment, stdin=subprocess.PIPE, start_new_session=True)
        try:
            yield process
        finally:
            process.stdin.close()
            process.wait()


def host_state():
    """Returns the parts of the host that a kubelet, kube-proxy or containerd changes if it is not isolated."""
    settings = [path for path in Path("/proc/sys").rglob("*") if path.is_file() and path.stat().st_mode & 0o600 == 0o600]
    settings += Path("/sys/module").glob("nf_conntrack/parameters/hashsize")
    state = {}
    for path in settings:
        if path.name != "ns_last_pid":  # a counter
            with contextlib.suppress(OSError):  # some settings cannot be read until they are set
                state[str(path)] = path.read_bytes()
    paths = ["/var/lib/kubelet", "/var/lib/containerd", "/var/lib/cni", "/var/log/pods", "/var/log/containers", "/etc/cni", "/opt/cni"]
    paths += ["/usr/libexec/kubernetes", "/run/containerd/runc/k8s.io", "/var/run/kubernetes"]
    return state | {
        "paths": {path: os.stat(path).st_mtime_ns for path in paths if os.path.exists(path)},
        "groups": {group for root in _hierarchies() for name in ("kube*", "k8s*", "steadfast-machine-*") for group in Path(root).glob(name)},
        "mounts": Path("/proc/thread-self/mounts").read_text(),
        "network": [run("ip", "-brief", "address"), *(run("iptables", "--table", table, "--list-rules") for table in ("filter", "nat"))],
    }
