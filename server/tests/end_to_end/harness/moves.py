"""Holds a move of one slot at a chosen step. A shard cannot commit a step while its followers are stopped, so the server needs no hooks."""

import contextlib
import signal

from .processes import wait_until
from .resp import Client
from .shards import inspect, slots_between

# The states of a batch after each step (core/src/machine/shard/moves.rs). The source and the target take turns.
_PATHS = (("frozen", "staged", "committed", "activated"), ("frozen", "aborted", "discarded"))
STEPS = tuple(dict.fromkeys(step for path in _PATHS for step in path))
_TARGET_STEPS = ("staged", "activated", "discarded")
# The field numbers of `LayoutRecord`, `MovePlan` and `Batch`, and the values of `BatchPhase`, in core/src/shard.
_PLAN, _OUTGOING, _INCOMING, _ENDED_BATCHES = 6, 7, 8, 9
_IS_RUNNING, _ERROR = 4, 6
_NUMBER, _SOURCE, _PHASE = 1, 2, 10
_PHASES = ("frozen", "committed", "aborted", "receiving", "staged")


def _varints(stream):
    value = shift = 0
    for byte in stream:
        value, shift = value | (byte & 127) << shift, shift + 7
        if byte < 128:
            yield value
            value = shift = 0


def _fields(message):
    """Decodes one level of a Protocol Buffers message that has only integers and strings of bytes."""
    stream, fields = iter(message), {}
    for tag in (numbers := _varints(stream)):
        value = next(numbers)
        fields[tag >> 3] = bytes(next(stream) for _ in range(value)) if tag & 7 == 2 else value
    return fields


class Progress:
    """The part of a node's shard in moves. `phase` is that of its outgoing batch."""

    def __init__(self, node):
        reply = inspect(node.port)
        layout = _fields(reply["encoded_layout"])
        plan, self.outgoing, self.incoming = (_fields(layout.get(field, b"")) for field in (_PLAN, _OUTGOING, _INCOMING))
        self.is_moving, self.error = bool(plan.get(_IS_RUNNING) or self.outgoing), plan.get(_ERROR, b"").decode()
        self.phase = _PHASES[self.outgoing.get(_PHASE, 0)] if self.outgoing else None
        self.ended_batches = dict(enumerate(_varints(layout.get(_ENDED_BATCHES, b""))))
        self.bounds = next(row["slots"] for row in reply["shards"] if row["name"] == reply["name"])


def send_signal(nodes, number):
    for node in nodes:
        node.process.send_signal(number)  # has no effect on a process that was killed


@contextlib.contextmanager
def stopped(nodes):
    """Stops these nodes until the block ends."""
    send_signal(nodes, signal.SIGSTOP)
    try:
        yield
    finally:
        send_signal(nodes, signal.SIGCONT)


class Move:
    """A move of one slot. `leaders` has the nodes that led the source and the target before it began."""

    def __init__(self, slot, source, target):
        self._slot, self._source, self._target = slot, source, target
        self.leaders = {"source": source.leader(), "target": target.leader()}
        self._followers = {
            side: [node for node in shard.nodes if node is not self.leaders[side]] for side, shard in zip(self.leaders, (source, target))
        }

    def start(self):
        with contextlib.closing(Client(self.leaders["source"].port)) as client:
            assert (reply := client.call("CLUSTER", "MOVESLOTS", self._target.name, str(self._slot))) == "+OK", reply

    def step(self):
        """Returns the last step that a leader has applied, or None if there is no batch."""
        source = Progress(self.leaders["source"])
        batch, phase = source.outgoing, source.phase
        try:
            target = Progress(self.leaders["target"])
        except ConnectionError:  # it has been without its followers for some seconds
            return phase
        if phase == "frozen" and _PHASES[target.incoming.get(_PHASE, 0)] == "staged":
            return "staged"
        if phase == "committed" and self._slot in slots_between(target.bounds):
            return "activated"
        if phase == "aborted" and target.ended_batches.get(batch.get(_SOURCE, 0), 0) >= batch[_NUMBER]:
            return "discarded"
        return phase

    def _run_until(self, step):
        path, previous = next(path for path in _PATHS if step in path), None
        send_signal(self._followers["target"], signal.SIGSTOP)
        self.start()
        with contextlib.suppress(TimeoutError, ConnectionError):
            for wanted in path[: path.index(step) + 1]:
                followers = self._followers["target" if wanted in _TARGET_STEPS else "source"]
                send_signal(followers, signal.SIGCONT)
                wait_until(f"the batch is {wanted}", lambda: self.step() != previous, timeout=10, interval=0.005)
                send_signal(followers, signal.SIGSTOP)
                if (previous := self.step()) != wanted:
                    break
        return previous == step

    @contextlib.contextmanager
    def held_at(self, step):
        """Starts the move, and provides whether it is held after `step`. An election or the batch's deadline can make it miss the step."""
        try:
            yield self._run_until(step)
        finally:
            send_signal(self._source.nodes + self._target.nodes, signal.SIGCONT)

    def wait(self):
        """Waits until the move has ended, and checks that the slot has moved."""

        def ended():
            with contextlib.suppress(ConnectionError):
                source = Progress(self._source.leader())
                # A new leader may not have applied the start of the move yet.
                has_outcome = source.error or self._slot not in slots_between(source.bounds)
                return not source.is_moving and has_outcome and source
            return None

        source = wait_until("the move has ended", ended, interval=0.05)
        assert self._slot not in slots_between(source.bounds), f"the slot has not moved: {source.error}"
