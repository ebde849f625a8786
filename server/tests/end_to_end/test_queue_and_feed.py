"""With plain redis-py, QUEUE saves the jobs of killed workers, and FEED saves the events of disconnected consumers."""

import itertools

import pytest
import redis
import steadfast

from harness import isolation, snippets
from harness.clients import RETRY_TIMEOUT_SECONDS
from harness.job_workers import Journal, start_worker
from harness.processes import wait_until

JOBS, WORKERS, ROUNDS = 100, 3, 2


@pytest.mark.parametrize("has_rule", [True, False], ids=["with_rule", "without_rule"])
def test_the_queue_of_the_document_loses_the_jobs_of_killed_workers_only_without_a_rule(private_host, start_node, processes, has_rule):
    isolation.resolve_redis_to(1)
    start_node(port=6379)
    journal, producer = Journal(processes.directory), {}
    exec(snippets.QUEUE, producer)
    client = producer["redis_client"]
    if has_rule:
        client.execute_command("QUEUE", "SET", "tasks")
    for number in range(JOBS):
        producer["enqueue_task"]("tasks", number)

    def start(hang_at):
        return start_worker(processes, "apps.document_worker", JOURNAL=journal.path, HANG_AT=hang_at)

    for killed in range(WORKERS, WORKERS * ROUNDS + 1, WORKERS):
        workers = [start(hang_at=10) for _ in range(WORKERS)]
        wait_until("every worker is in the middle of a job", lambda: journal.runs("hanging").total() == killed)
        for worker in workers:
            worker.kill()
        wait_until("no job is pending", lambda: not has_rule or not client.execute_command("QUEUE", "PENDING", "tasks"))
    start(hang_at=0)
    wait_until("the last worker has emptied the queue", lambda: client.info("clients")["blocked_clients"] == 1)

    lost = set() if has_rule else {name.split()[1] for name in journal.runs("hanging")}
    assert journal.runs("done") == {f"done {number}": 1 for number in range(JOBS) if str(number) not in lost}
    assert client.keys() == []


def test_a_feed_consumer_sees_everything_once_and_in_order_across_reconnects_and_a_leader_kill(cluster):
    producer = steadfast.Redis(nodes=[("127.0.0.1", port) for port in cluster.ports], retry_timeout=RETRY_TIMEOUT_SECONDS)
    producer.execute_command("FEED", "SET", "expiries", "EVENTS", "x", "MATCH", "session:*")
    producer.execute_command("FEED", "SET", "messages", "CHANNELS", "news.*")
    numbers, positions, seen = itertools.count(), {"expiries": "0", "messages": "0"}, {"expiries": [], "messages": []}

    def produce():
        for number in itertools.islice(numbers, 20):
            producer.set(f"session:{number}", "data", px=1 + number)  # the keys expire in the order of their numbers
            producer.publish("news.sport", number)

    def connect(node):
        return redis.Redis(port=node.port, socket_timeout=None, decode_responses=True)

    def consume(consumer):
        for feed, entries in consumer.xread(positions, count=7, block=0):
            positions[feed] = entries[-1][0]
            seen[feed] += [fields for _, fields in entries]

    for node in cluster.nodes:
        produce()
        with connect(node) as consumer:
            consume(consumer)
    leader = cluster.leader()
    survivors = [node for node in cluster.nodes if node is not leader]
    with connect(leader) as consumer:
        consume(consumer)
        produce()
        leader.kill()
        with pytest.raises(redis.ConnectionError):
            consume(consumer)
    produce()
    for node in itertools.cycle(survivors):
        if all(len(entries) >= 100 for entries in seen.values()):
            break
        with connect(node) as consumer:
            consume(consumer)

    assert [(entry["event"], entry["key"]) for entry in seen["expiries"]] == [("expired", f"session:{number}") for number in range(100)]
    assert [(entry["channel"], entry["message"]) for entry in seen["messages"]] == [("news.sport", str(number)) for number in range(100)]
    for feed, entries in seen.items():
        assert [int(entry["seq"]) for entry in entries] == list(range(1, 101))
        assert producer.xlen(feed) == 100
