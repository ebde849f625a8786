"""A Celery application with default settings. Running this module starts a worker for the server in the variable REDIS_URL."""

import os

from celery import Celery

from apps.journal import hold, record


def double(number):
    return 2 * number


def create_app(url):
    """Returns an application that has the tasks "double", "record" and "hold", and uses `url` as its broker and result backend."""
    app = Celery("celery_defaults", broker=url, backend=url, set_as_current=False)
    app.task(double, name="double", shared=False)
    app.task(record, name="record", shared=False, ignore_result=True)
    app.task(hold, name="hold", shared=False, ignore_result=True)
    return app


if __name__ == "__main__":
    create_app(os.environ["REDIS_URL"]).worker_main(["worker", "--pool", "solo", "--loglevel", "WARNING"])
