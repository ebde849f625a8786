"""Finds the jobs that Celery and RQ keep in the server, and that can therefore still run."""

import json


def _celery_jobs(client):
    """Celery delivers an unacknowledged job again after its visibility timeout. An operator can retry one that was set aside."""
    queued = map(json.loads, client.lrange("celery", 0, -1) + client.lrange("celery:steadfast:unconfirmed", 0, -1))
    delivered = (client.hget("unacked", tag) for tag in client.zrange("unacked_index", 0, -1))
    return {message["headers"]["id"] for message in [*queued, *(json.loads(entry)[0] for entry in delivered if entry)]}


def _rq_jobs(client):
    """RQ moves an interrupted job to its registry of failed jobs, from which an operator can queue it again."""
    queued = client.lrange("rq:queue:default", 0, -1) + client.lrange("rq:queue:default:intermediate", 0, -1)
    registries = ("wip", "failed", "scheduled")
    started = [entry.split(":")[0] for registry in registries for entry in client.zrange(f"rq:{registry}:default", 0, -1)]
    return {job_id for job_id in queued + started if client.hexists(f"rq:job:{job_id}", "data")}


def check_jobs(client, application, worker):
    """Fails if an acknowledged job of a worker has not run, is not in the server, and has not reached Celery either."""
    acknowledged, unfinished = application.acknowledged_jobs(worker), application.unfinished_jobs(worker)
    missing = unfinished - {"celery": _celery_jobs, "rq": _rq_jobs}[worker](client)
    if dropped := missing & application.jobs_read_by_celery():
        print(f"Celery's log shows that it has read these jobs, and it has dropped them: {sorted(dropped)}")
    lost = sorted(missing - dropped)
    print(account := f"{worker}: {len(acknowledged)} jobs acknowledged, {len(unfinished)} not run, {len(lost)} lost {lost[:10]}")
    assert acknowledged and not lost, account
