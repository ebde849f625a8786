"""The rows of commands.toml, and the commands that they cover."""

import hashlib
import re
import shlex
import tomllib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

TABLE = tomllib.loads(Path(__file__).with_name("commands.toml").read_text())


@dataclass(frozen=True)
class Family:
    """One size of a family. Each command line is a list of arguments for the load generator."""

    name: str
    setup: list[list[str]]
    fill: list[list[str]]
    rows: list[list[str]]
    count: int = 1000
    bytes: int = 64


def families() -> Iterator[Family]:
    for name, family in TABLE["families"].items():
        setup, fill, rows = ([shlex.split(line) for line in family.get(part, [])] for part in ("setup", "fill", "rows"))
        for script in (line[2] for line in setup if line[:2] == ["SCRIPT", "LOAD"]):
            sha = hashlib.sha1(script.encode()).hexdigest()
            rows = [[argument.replace("__sha__", sha) for argument in row] for row in rows]
        for size, dimensions in family.get("sizes", {"small": {}}).items():
            yield Family(f"{name}, {size}", setup, fill, rows, **dimensions)


def names_in(line: list[str], known: set[str]) -> set[str]:
    """Returns the commands of a line and of its scripts, in the notation of COMMAND LIST. `known` tells which have subcommands."""
    words = [argument.lower() for argument in [";", *line, ""]]
    starts = [(words[at + 1], words[at + 2]) for at in range(len(line)) if words[at] == ";"]
    names = {f"{first}|{second}" if f"{first}|{second}" in known else first for first, second in starts}
    return names | set(re.findall(r"redis\.call\('(\w+)'", " ".join(line)))


def uncovered(commands: Iterable[str]) -> set[str]:
    """Returns the commands that have neither a row nor a reason. HELP subcommands need none."""
    known = set(commands)
    timed = {name for family in families() for row in family.rows for name in names_in(row, known)}
    untimed = {name for names in TABLE["untimed"].values() for name in names}
    containers = {name.partition("|")[0] for name in known if "|" in name}
    return {name for name in known - timed - untimed - containers if name.partition("|")[0] not in untimed and not name.endswith("|help")}
