"""A Taskiq application with default settings. Running this module starts a worker and a scheduler for the server in REDIS_URL."""

import asyncio
import os
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta

from taskiq import TaskiqScheduler
from taskiq.api import run_receiver_task, run_scheduler_task
from taskiq_redis import ListQueueBroker, ListRedisScheduleSource

from apps.journal import hold, record


def create_broker(url: str) -> ListQueueBroker:
    broker = ListQueueBroker(url)
    # Taskiq renames the function of a task, and RQ needs the original names.
    broker.register_task(lambda name: record(name), "record")
    broker.register_task(lambda name: hold(name), "hold")
    return broker


async def send(url: str, task: str, names: Iterable[str], delay: timedelta | None = None) -> None:
    """Sends one job of the task "record" or "hold" for each name."""
    broker, source = create_broker(url), ListRedisScheduleSource(url)
    job = broker.get_all_tasks()[task]
    for name in names:
        await (job.schedule_by_time(source, datetime.now(UTC) + delay, name) if delay else job.kiq(name))
    await broker.shutdown()


async def work(url: str) -> None:
    """Runs in one process, because the children of `taskiq worker` would outlive a kill."""
    broker = create_broker(url)
    await asyncio.gather(run_receiver_task(broker), run_scheduler_task(TaskiqScheduler(broker, [ListRedisScheduleSource(url)])))


if __name__ == "__main__":
    asyncio.run(work(os.environ["REDIS_URL"]))
