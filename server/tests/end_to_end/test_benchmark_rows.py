"""The benchmark of all commands leaves none out."""

import importlib

from harness.pages import ROOT
from harness.resp import Client


def test_every_command_has_a_row_or_a_reason(node, monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "server/bench")
    uncovered = importlib.import_module("command_rows").uncovered
    assert uncovered([*Client(node.port).call("COMMAND", "LIST"), "invented"]) == {"invented"}
