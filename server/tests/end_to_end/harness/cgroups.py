"""Control groups with a memory or CPU limit, as in a container. Needs Linux and root. Supports cgroup v1 and v2."""

import contextlib
import os
import re
import signal
import tempfile
from pathlib import Path

from .processes import wait_until

_V1_ROOT, _V2_ROOT = Path("/sys/fs/cgroup/memory"), Path("/sys/fs/cgroup")


class Cgroup:
    """A context manager for a new control group. On exit, it kills the group's processes. The limits map file names to values."""

    def __init__(self, controller, v1_limits, v2_limits):
        self._is_v1 = (_V2_ROOT / controller).is_dir()
        self._root, self._limits = (_V2_ROOT / controller, v1_limits) if self._is_v1 else (_V2_ROOT, v2_limits)
        self._path = None

    def __enter__(self):
        self._path = Path(tempfile.mkdtemp(prefix="steadfast-", dir=self._root))
        try:
            for name, value in self._limits.items():
                (self._path / name).write_text(str(value))
        except OSError:
            self._path.rmdir()
            raise
        return self

    def __exit__(self, *_):
        for pid in self.pids():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        wait_until("the control group is empty", lambda: not self.pids())
        self._path.rmdir()

    def wrap(self, argv):
        """Returns a command line that joins the group and then executes `argv` with the same process ID."""
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', self._path / "cgroup.procs", *argv]

    def pids(self):
        """Returns the IDs of the processes in the group."""
        return [int(pid) for pid in (self._path / "cgroup.procs").read_text().split()]

    def add(self, pid):
        """Moves a running process into the group."""
        (self._path / "cgroup.procs").write_text(str(pid))


class CpuCgroup(Cgroup):
    """A control group that may use a share of one core in every 100 ms, as with `docker run --cpus`."""

    def __init__(self, cores):
        quota_us = int(cores * 100_000)
        super().__init__("cpu", {"cpu.cfs_quota_us": quota_us}, {"cpu.max": quota_us})

    def set_cores(self, cores):
        """Changes the share of a running group."""
        (self._path / next(iter(self._limits))).write_text(str(int(cores * 100_000)))

    def periods(self):
        """Returns the number of periods in which the group has run, and the number in which it has used up its quota."""
        counts = dict(line.split() for line in (self._path / "cpu.stat").read_text().splitlines())
        return int(counts["nr_periods"]), int(counts["nr_throttled"])

    def throttled_share(self):
        """Returns the share of the periods in which the group has used up its quota."""
        periods, throttled = self.periods()
        return throttled / periods


class DiskCgroup(Cgroup):
    """A control group that counts the bytes that reach the device of `directory`. It has no limit."""

    def __init__(self, directory):
        device = os.stat(directory).st_dev
        # Under cgroup v1, the kernel counts only after a rule has been written.
        super().__init__("blkio", {"blkio.throttle.write_bps_device": f"{os.major(device)}:{os.minor(device)} 0"}, {})

    def written_bytes(self):
        """Returns the total. Under cgroup v1, it includes only what the group's processes have synced."""
        name, pattern = ("blkio.throttle.io_service_bytes", r"Write (\d+)") if self._is_v1 else ("io.stat", r"wbytes=(\d+)")
        return sum(map(int, re.findall(pattern, (self._path / name).read_text())))


class MemoryCgroup(Cgroup):
    """A control group with a memory limit."""

    def __init__(self, limit_bytes):
        super().__init__("memory", {"memory.limit_in_bytes": limit_bytes}, {"memory.max": limit_bytes})
        self.limit_bytes = limit_bytes

    def oom_kills(self):
        """Returns how many processes in the group the kernel has killed for lack of memory."""
        events = (self._path / ("memory.oom_control" if self._is_v1 else "memory.events")).read_text()
        return int(dict(line.split() for line in events.splitlines())["oom_kill"])


def anonymous_bytes(group):
    """Returns the memory of a control group without its file cache. `group` is relative to the root of the hierarchy."""
    root, field = (_V1_ROOT, "rss") if _V1_ROOT.is_dir() else (_V2_ROOT, "anon")
    return int(dict(line.split() for line in (root / group / "memory.stat").read_text().splitlines())[field])


def peak_resident_bytes(pid):
    """Returns the peak resident set size of a running process."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) * 1024
