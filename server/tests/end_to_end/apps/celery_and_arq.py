"""The Celery application and the arq settings for the workers of test_frameworks.py.

Only worker processes import this module. The environment variable WORKER_CONFIG holds their connection settings as JSON."""

import json
import os

from arq.connections import RedisSettings
from celery import Celery

from .journal import record

CONFIG = json.loads(os.environ["WORKER_CONFIG"])

app = Celery("celery_and_arq", broker=CONFIG.get("broker"), backend=CONFIG.get("backend"))
app.conf.update(broker_connection_retry_on_startup=True, result_backend_transport_options={"master_name": "mymaster"})
app.task(record, name="record")


async def arq_record(_context, name):
    return record(name)


class WorkerSettings:
    functions = [arq_record]
    queue_name = CONFIG.get("queue")
    poll_delay = 0.05
    redis_settings = RedisSettings(**CONFIG.get("arq", {}))
