"""Runs Helm on the chart in deploy/helm."""

import os
import subprocess
from pathlib import Path

import yaml

from .pages import ROOT, VERSION

CHART = ROOT / "deploy/helm/steadfast"
RELEASE, NAMESPACE = "steadfast", "cache"
IMAGE = {"repository": "registry.example.com/steadfast", "tag": VERSION}


def tool(group, name):
    """Returns the path of a program that `.ci/install GROUP` installs."""
    path = Path(os.environ["STEADFAST_TOOLS"]) / group / "bin" / name
    assert path.exists(), f"this test needs {name}: run `.ci/install {group}`"
    return path


def run(*argv, stdin="", fails=False):
    """Runs a program, which must succeed, and returns its output. With `fails`, it must fail, and its error output is returned."""
    result = subprocess.run(list(map(str, argv)), input=stdin, capture_output=True, text=True, check=False)
    assert (result.returncode != 0) == fails, f"{argv} exited with {result.returncode}:\n{result.stdout}{result.stderr}"
    return result.stderr if fails else result.stdout


def helm(*arguments, fails=False, **values):
    """Runs a Helm command that takes the chart as its last argument. `values` override the chart's defaults and the test image."""
    flags = ["--namespace", NAMESPACE, "--values", "-"]
    return run(tool("chart", "helm"), *arguments, CHART, *flags, stdin=yaml.safe_dump({"image": IMAGE, **values}), fails=fails)


def render(**values):
    """Returns the output of `helm template` as a dict from (kind, name) to the object."""
    objects = filter(None, yaml.safe_load_all(helm("template", RELEASE, **values)))
    return {(item["kind"], item["metadata"]["name"]): item for item in objects}


def pod_host(ordinal, stateful_set=RELEASE):
    """Returns the DNS name that Kubernetes gives to a pod of the release."""
    return f"{stateful_set}-{ordinal}.{stateful_set}-headless.{NAMESPACE}.svc.cluster.local"
