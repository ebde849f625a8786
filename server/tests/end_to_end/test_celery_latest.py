"""The latest Celery with the latest redis-py that it supports, both with default settings.

test_frameworks.py covers failover, with older releases that can be installed together with arq."""

import gc

import pytest
from celery import group

from apps.celery_defaults import create_app
from harness.nodes import Server
from harness.job_workers import start_worker

JOBS = 20


@pytest.fixture
def app(processes, binary):
    """A Celery application with one worker. The node is started like redis-server, without the `server` subcommand."""
    url = f"redis://127.0.0.1:{Server(processes, [binary]).start().wait().port}/0"
    start_worker(processes, "apps.celery_defaults", REDIS_URL=url)
    with create_app(url) as app:
        yield app
        gc.collect()  # a result unsubscribes in its finalizer, which needs the node


def test_celery_group_returns_all_results(app):
    double = app.tasks["double"]
    results = group(double.s(number) for number in range(JOBS))().get(timeout=60)
    assert results == [2 * number for number in range(JOBS)]
