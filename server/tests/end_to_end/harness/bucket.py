"""SeaweedFS as an S3-compatible server on a local address."""

import json
import os
import urllib.error
import urllib.request
from pathlib import Path

from .authority import Authority
from .pages import ROOT
from .processes import free_port, wait_until

NAME = "my-bucket"


class Bucket:
    """A running server with one bucket. `variables` lets the tools reach it with TLS. The methods bypass its S3 authentication."""

    def __init__(self, processes, host="127.0.0.1"):
        program = Path(os.environ.get("STEADFAST_TOOLS", ROOT / "target/tools")).resolve() / "seaweedfs/bin/weed"
        assert program.is_file(), "this test needs SeaweedFS: run `.ci/install bucket`"
        directory = processes.directory / "seaweedfs"
        directory.mkdir()
        authority = Authority(directory, "bucket", server_names=f"DNS:localhost,IP:{host}")
        identity = {"name": "tools", "credentials": [{"accessKey": "key", "secretKey": "secret"}], "actions": ["Read", "Write", "List"]}
        (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        flags = {f"{service}.port{kind}": free_port() for service in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")}
        flags |= {"s3.port.https": free_port(), "s3.cert.file": authority.server.certificate, "s3.key.file": authority.server.key}
        flags |= {"dir": directory, "ip": host, "ip.bind": host, "s3.config": "s3.json", "s3.port.iceberg": 0}
        flags |= {"master.peers": "none", "master.volumeSizeLimitMB": 256, "volume.max": 100, "volume.minFreeSpace": 0}
        flags |= {"master.telemetry": "false", "filer.localSocket": "filer.sock", "s3.localSocket": "s3.sock"}
        self.process = processes.start([program, "server", "-s3", *(f"-{name}={value}" for name, value in flags.items())], cwd=directory)
        self._host, self.port = host, flags["s3.port"]
        self.variables = {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_CA_BUNDLE": authority.ca.certificate}
        self.variables |= {"AWS_ENDPOINT_URL": f"https://{host}:{flags['s3.port.https']}", "NO_PROXY": host}
        self._master = f"http://{host}:{flags['master.port']}"
        self._files = f"http://{host}:{flags['filer.port']}/buckets/{NAME}/"
        wait_until("SeaweedFS accepts writes", self._is_ready, timeout=120, interval=0.2)

    def _is_ready(self):
        assert self.process.poll() is None, self.process.log.read_text()
        try:
            http(f"http://{self._host}:{self.port}/status")
            self.create(NAME)
        except OSError:
            return False
        return True

    def create(self, name):
        """Creates a bucket, and waits until the server has allocated space for it."""
        http(f"{self._master}/dir/assign?collection={name}")
        http(self._files.replace(NAME, name) + "ready", method="PUT", data=b"yes")

    def names(self, folder):
        """Returns the sorted names of the objects and folders in a folder."""
        try:
            entries = json.loads(http(f"{self._files}{folder}/?limit=10000", headers={"Accept": "application/json"}))["Entries"]
        except urllib.error.HTTPError as error:
            assert error.code == 404
            return []
        return sorted(Path(entry["FullPath"]).name for entry in entries or [])

    def read(self, key):
        return http(self._files + key)

    def write(self, key, data):
        http(self._files + key, method="PUT", data=data)

    def delete(self, key):
        http(self._files + key, method="DELETE")


def http(url, **request):
    """Sends a request without a proxy, and returns the body of the response."""
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(urllib.request.Request(url, **request), timeout=30) as response:
        return response.read()
