#!/usr/bin/env python3
"""Measures the server's CPU time per charged instruction for each Lua operator and library function, relative to an empty loop.

Each operation of lua_operations.py runs in an endless loop until a known `script-instructions-max` stops it. The time and the charge of
the loop's setup are subtracted. A ratio above 20 is marked with `!`: a script can use that operation to block the node for too long. A
ratio far below 1 means that honest scripts are stopped too early. Exits with status 1 if a row is marked.

A command is charged after it has run, so a budget below the cost of one large command overstates its ratio."""

import itertools
import sys

import common
from common import Client, Node, Processes, cpu_seconds
from lua_operations import FILL, LOOPS, PRELUDE, SCRIPTS

RATIO_MAX = 20
ENTRIES = 100_000
FILL_TIMEOUT_SECONDS = 300
AMPLE_INSTRUCTIONS = 10_000_000_000
# The rate of `os.clock`; see core/src/base/cost.rs.
INSTRUCTIONS_PER_SECOND = 200_000_000
OUT_OF_INSTRUCTIONS = "budget of instructions"
# How much of the available memory a script holds while it creates garbage.
MEMORY_SHARES = {f"garbage with {share:.1%} of the memory in use": share for share in (0.9, 0.99, 0.999)}


class Failure(Exception):
    """A script did not end as expected, so there is no measurement."""


class Subject:
    """A node that runs scripts. It is replaced if a script blocks or ends it."""

    def __init__(self, options, processes, *flags, entries=ENTRIES):
        self._options, self._processes, self._flags, self._entries = options, processes, flags, entries
        self._start()

    def _start(self):
        self._node = Node(self._processes, self._options.steadfast, ["--appendfsync", "no", *self._flags]).start().wait()
        self._client = Client(self._node.port)
        self._client.socket.settimeout(FILL_TIMEOUT_SECONDS)
        assert self._client.call("EVAL", FILL, "0", str(self._entries)) == ":3"
        self._client.socket.settimeout(self._options.timeout)

    def run(self, script, instructions):
        """Runs a script with this budget. Returns its reply as text, and the CPU seconds that the server used."""
        assert self._client.call("CONFIG", "SET", "script-instructions-max", str(int(instructions))) == "+OK"
        before = cpu_seconds(self._node)
        try:
            reply = self._client.call("EVAL", script, "0")
            problem = "the connection was closed" if reply == "" else None
        except OSError as error:
            problem = f"no reply: {error}"
        if problem:
            self._node.kill()
            self._start()
            raise Failure(problem)
        seconds = cpu_seconds(self._node) - before
        if isinstance(reply, str) and reply.startswith("-"):  # the node closes the connection of a stopped script
            self._client.socket.close()
            self._client = Client(self._node.port)
            self._client.socket.settimeout(self._options.timeout)
        return reply if isinstance(reply, str) else "an array", seconds

    def instructions_of(self, code):
        """Returns the charge of some code, and its CPU seconds. `os.clock` counts charged instructions."""
        reply, seconds = self.run(f"local clock_start = os.clock() {code} return tostring(os.clock() - clock_start)", AMPLE_INSTRUCTIONS)
        if reply.startswith("-"):
            raise Failure(reply)
        return float(reply) * INSTRUCTIONS_PER_SECOND, seconds

    def measure_loop(self, code, instructions, endings=(OUT_OF_INSTRUCTIONS,)):
        """Returns the CPU seconds per instruction of an endless loop's budget. The reply must contain one of `endings`."""
        setup, _, body = code.rpartition("@")
        setup_instructions, setup_seconds = self.instructions_of(PRELUDE + setup)
        instructions = max(instructions, setup_instructions / 2)  # keeps the noise of a long setup small
        reply, seconds = self.run(f"{PRELUDE}{setup} while true do i = i + 1 {body} end", setup_instructions + instructions)
        if not any(ending in reply for ending in endings):
            raise Failure(reply)
        return max(seconds - setup_seconds, 0) / instructions

    def measure_script(self, script, instructions):
        """Returns the CPU seconds per instruction of a script, with the smallest budget that suffices, to within a third."""
        worst = 0
        for attempt in itertools.count():
            reply, seconds = self.run(f"{script} -- {attempt}", instructions)  # a new text must be compiled again
            worst = max(worst, seconds / instructions)
            if OUT_OF_INSTRUCTIONS in reply or worst > 1e-6:
                return worst
            if reply.startswith("-"):
                raise Failure(reply)
            instructions *= 0.75


def hold(tables):
    return f"local held for j = 1, {int(tables)} do held = {{held}} end "


def tables_that_fit(subject):
    """Returns how many small tables a script can hold, to within 0.02 %."""
    low, high = 0, 1 << 21
    while high - low > high / 5000:
        middle = (low + high) // 2
        reply, _ = subject.run(hold(middle), AMPLE_INSTRUCTIONS)
        low, high = (low, middle) if reply.startswith("-OOM") else (middle, high)
    return low


def measurements(options, processes, subject):
    """Yields the name of each selected row, and a function that measures it."""

    def selected(rows):
        return [(name, value) for name, value in rows.items() if any(text in name for text in options.filters or [""])]

    for name, code in selected(LOOPS):
        yield name, lambda: subject.measure_loop(code, options.instructions)
    for name, script in selected(SCRIPTS):
        yield name, lambda: subject.measure_script(script, 4 * options.instructions)
    if shares := selected(MEMORY_SHARES):
        small = Subject(options, processes, "--memory-limit", "128mb", entries=1)
        tables = tables_that_fit(small)
        endings = (OUT_OF_INSTRUCTIONS, "-OOM")  # the engine may stop the script instead of collecting all the time
        for name, share in shares:
            yield name, lambda: small.measure_loop(hold(tables * share) + "@ n = {}", options.instructions, endings)


def main():
    parser = common.argument_parser(__doc__, "steadfast")
    parser.add_argument("filters", nargs="*", metavar="filter", help="measure only the rows whose name contains one of these texts")
    common.add_count(parser, "--instructions", 20_000_000, "budget of each loop")
    common.add_count(parser, "--timeout", 20, "seconds after which a script counts as endless")
    options = parser.parse_args()
    rows, marked = 0, []
    with Processes() as processes:
        subject = Subject(options, processes)
        empty = min(subject.measure_script("while true do end", 2 * options.instructions) for _ in range(3))
        print(f"{'empty loop':50} {empty * 1e9:8.2f} ns {1:8.1f}")
        for name, measure in measurements(options, processes, subject):
            try:
                seconds = measure()
                result, is_marked = f"{seconds * 1e9:8.2f} ns {seconds / empty:8.1f}", seconds > RATIO_MAX * empty
            except Failure as failure:
                result, is_marked = str(failure)[:200], True
            print(f"{name:50} {result}{' !' * is_marked}", flush=True)
            rows += 1
            marked += [name] * is_marked
    if not rows:
        parser.error("no row matches the filters")
    print(f"\n{len(marked)} of {rows} rows are above {RATIO_MAX} or failed", *marked, sep="\n    ")
    sys.exit(bool(marked))


if __name__ == "__main__":
    main()
