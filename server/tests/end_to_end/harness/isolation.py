"""A private loopback interface and a private /etc/hosts, for tests that need fixed ports and host names. Needs Linux, root and iproute2."""

import contextlib
import ctypes
import os
import subprocess
import tempfile

CLONE_FS, CLONE_NEWNS, CLONE_NEWNET = 0x00000200, 0x00020000, 0x40000000
CLIENT_PORT, PEER_PORT = 6379, 7000
HOSTS = "/etc/hosts"
HOSTS_LINE_BYTES = 40


def _call_libc(function, *arguments):
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments):
        error = ctypes.get_errno()
        raise OSError(error, f"{function}: {os.strerror(error)}")


@contextlib.contextmanager
def _descriptor(path, flags=os.O_RDONLY):
    descriptor = os.open(path, flags)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def network_namespace(path=None):
    """Moves the calling thread into the network namespace at `path`, or into a new one, and back on exit."""
    with _descriptor("/proc/thread-self/ns/net") as original:
        if path:
            with _descriptor(path) as target:
                _call_libc("setns", target, CLONE_NEWNET)
        else:
            _call_libc("unshare", CLONE_NEWNET)
        try:
            yield
        finally:
            _call_libc("setns", original, CLONE_NEWNET)


@contextlib.contextmanager
def _mount_namespace():
    """Moves the calling thread into a new mount namespace, and back on exit."""
    with _descriptor("/proc/thread-self/ns/mnt") as original, _descriptor("/") as root, _descriptor(".") as working_directory:
        _call_libc("unshare", CLONE_NEWNS)
        try:
            subprocess.run(["mount", "--make-rprivate", "/"], check=True)
            yield
        finally:
            # setns fails while another thread shares this thread's root and working directory, and it resets both directories.
            _call_libc("unshare", CLONE_FS)
            _call_libc("setns", original, CLONE_NEWNS)
            os.fchdir(root)
            os.chroot(".")
            os.fchdir(working_directory)


@contextlib.contextmanager
def private_host():
    """Gives the calling thread a private loopback interface and /etc/hosts. Threads and processes that it starts inherit both."""
    with tempfile.NamedTemporaryFile("w") as hosts, network_namespace(), _mount_namespace():
        hosts.write(_hosts_line("127.0.0.1", "localhost"))
        hosts.flush()
        subprocess.run(["mount", "--bind", hosts.name, HOSTS], check=True)
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        yield


def _hosts_line(ip_address, name):
    return f"{ip_address} {name}".ljust(HOSTS_LINE_BYTES - 1) + "\n"


def address(node_id):
    """Returns the loopback address of a node."""
    return f"127.0.0.{node_id}"


def resolve_redis_to(node_id):
    """Makes the host name `redis` resolve to a node. Call this only inside `private_host`.

    Lines have a fixed length and are replaced with a single write, so a concurrent lookup never sees a truncated file."""
    with _descriptor(HOSTS, os.O_RDWR) as hosts:
        assert os.read(hosts, HOSTS_LINE_BYTES).decode() == _hosts_line("127.0.0.1", "localhost"), f"{HOSTS} is not the private copy"
        os.pwrite(hosts, _hosts_line(address(node_id), "redis").encode(), HOSTS_LINE_BYTES)
