"""A userspace switch that delays and drops IP packets between network namespaces, separately for each direction.

It uses /dev/net/tun because not every kernel has netem."""

import collections
import fcntl
import itertools
import multiprocessing
import os
import random
import selectors
import signal
import struct
import time

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
PACKET_BYTES_MAX = 2048
IPV4_DESTINATION = slice(16, 20)


def create_tun(name):
    """Creates a TUN device in the network namespace of the calling thread. Returns the descriptor that reads and writes its packets."""
    descriptor = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    return descriptor


class Link:
    """The conditions from one host to another, in memory that the switch process shares.

    A link never reorders packets, because TCP would treat reordering as loss."""

    def __init__(self):
        self.blocked, self.delay, self.jitter, self.loss = (multiprocessing.RawValue("d", 0) for _ in range(4))

    def set_blocked(self, blocked):
        """A blocked link silently drops all packets, including those in flight."""
        self.blocked.value = blocked

    def set_conditions(self, delay, jitter, loss):
        """Delays each packet by `delay` to `delay + jitter` seconds, and drops it with the probability `loss`."""
        self.delay.value, self.jitter.value, self.loss.value = delay, jitter, loss


class Switch:
    """Forwards packets in a child process. `devices` maps each host's packed IPv4 address to its descriptor from `create_tun`."""

    def __init__(self, devices, seed):
        self.links = {pair: Link() for pair in itertools.permutations(devices, 2)}
        self._process = multiprocessing.get_context("fork").Process(target=_forward, args=(devices, self.links, seed), daemon=True)
        self._process.start()

    def close(self):
        """Stops the switch. Fails if its process has already exited."""
        status = self._process.exitcode
        self._process.kill()
        self._process.join()
        assert status is None, f"the switch exited early with status {status}"


def _forward(devices, links, seed):
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    rng, parent = random.Random(seed), os.getppid()
    queues = {pair: collections.deque() for pair in links}
    selector = selectors.DefaultSelector()
    for address, device in devices.items():
        selector.register(device, selectors.EVENT_READ, address)
    while os.getppid() == parent:
        next_due = min((queue[0][0] for queue in queues.values() if queue), default=float("inf"))
        ready = selector.select(min(next_due - time.monotonic(), 1))
        now = time.monotonic()
        for sender, _ in ready:
            for packet in _pending_packets(sender.fd):
                pair = sender.data, packet[IPV4_DESTINATION]
                link = links.get(pair)  # None for IPv6 packets and unknown destinations
                if link and rng.random() >= link.loss.value:
                    queues[pair].append((now + link.delay.value + link.jitter.value * rng.random(), packet))
        for (sender, receiver), queue in queues.items():
            while queue and queue[0][0] <= now:
                _, packet = queue.popleft()
                if not links[sender, receiver].blocked.value:
                    os.write(devices[receiver], packet)


def _pending_packets(device):
    while True:
        try:
            yield os.read(device, PACKET_BYTES_MAX)
        except BlockingIOError:
            return
