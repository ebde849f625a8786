"""Lua scripts that could block a node, exhaust its memory, or give replicas different data. See also test_memory_limit.py."""

import contextlib
import random

import pytest
import redis

from harness.cgroups import peak_resident_bytes
from harness.datasets import connect

SMALL_BUDGET = 10_000_000
ENDLESS_COMPARISON = """redis.call('SET', 'started', 1)
local short = string.rep('z', 8000000)
local long = short .. 'z'
repeat until long < short"""
# In stock Lua, the addresses of the tables decide where the strings land, even after the tables have been removed.
STORE_KEY_ORDER = """local mixed, order = {}, {}
for i = 1, 50 do mixed[{}] = i end
for i = 1, 25 do mixed['field' .. i] = i end
for key, value in pairs(mixed) do
    order[#order + 1] = tostring(key) .. value
    if type(key) == 'table' then mixed[key] = nil end
end
redis.call('SET', KEYS[1], cjson.encode(mixed) .. table.concat(order))
return redis.call('GET', KEYS[1])"""


def restart(nodes):
    """Kills the nodes, so that they run the scripts in their logs again."""
    for node in nodes:
        node.kill()
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait()


@pytest.fixture(params=["one_node", "three_nodes"])
def nodes(request, start_node, start_cluster):
    flags = ("--appendfsync", "always")
    return [start_node(*flags)] if request.param == "one_node" else start_cluster(*flags).nodes


@pytest.mark.parametrize("budget", [SMALL_BUDGET, pytest.param(None, marks=pytest.mark.full)], ids=["small_budget", "default_budget"])
def test_budget_stops_an_endless_comparison_of_long_strings(nodes, budget):
    client = connect(nodes[0])
    if budget:
        client.config_set("script-instructions-max", budget)
    with pytest.raises(redis.ResponseError, match="budget of instructions"):
        client.eval(ENDLESS_COMPARISON, 0)
    assert connect(nodes[0]).incr("writes") == 1
    restart(nodes)
    assert [connect(node).mget("started", "writes") for node in nodes] == [[None, b"1"]] * len(nodes)


def test_key_order_of_a_table_is_the_same_on_all_nodes_and_after_a_restart(nodes):
    stored = connect(nodes[0]).eval(STORE_KEY_ORDER, 1, "order")
    assert stored.count(b"field") == 50
    assert [connect(node).get("order") for node in nodes] == [stored] * len(nodes)
    restart(nodes)
    assert [connect(node).get("order") for node in nodes] == [stored] * len(nodes)


def test_reply_of_a_script_counts_against_the_memory_budget(start_node):
    """The script holds 24 tables, but its reply would have 16 million arrays."""
    limit_bytes = 128 << 20
    node = start_node("--memory-limit", limit_bytes)
    with pytest.raises(redis.exceptions.OutOfMemoryError, match="not applied"):
        connect(node).eval("redis.call('SET', 'started', 1) local tree = {} for _ = 1, 23 do tree = {tree, tree} end return tree", 0)
    assert peak_resident_bytes(node.process.pid) < limit_bytes
    assert connect(node).exists("started") == 0


@pytest.mark.full
def test_reply_of_shared_tables_takes_bounded_memory_without_a_limit(start_node):
    """The reply has six million arrays. The node may send it or refuse it."""
    node = start_node()
    with contextlib.suppress(redis.ResponseError):
        connect(node).eval("local t = {} for _ = 1, 19 do t = {t, t} end return {t, t, t, t, t, t}", 0)
    assert peak_resident_bytes(node.process.pid) < 400 << 20
    assert connect(node).set("key", "value")


def test_similar_long_strings_cost_no_more_than_different_ones(node):
    """Stock Lua 5.1 hashes only a sample of a long string, so strings that differ in a few bytes collide."""
    client, rng, jobs = connect(node), random.Random(1), 10_000
    client.rpush("different", *(rng.randbytes(450) for _ in range(jobs)))
    client.rpush("similar", *(b"job %06d " % number + b"-" * 439 for number in range(jobs)))

    def fits(key, budget):
        client.config_set("script-instructions-max", budget)
        try:
            return client.eval("return #redis.call('LRANGE', KEYS[1], 0, -1)", 1, key) == jobs
        except redis.ResponseError as error:
            assert "budget of instructions" in str(error)
            client.connection_pool.disconnect()  # the node closes the connection
            return False

    budget = next(jobs << doublings for doublings in range(12) if fits("different", jobs << doublings))
    assert budget > jobs, "reading the strings is not charged"
    assert fits("similar", 2 * budget)


@pytest.mark.full
@pytest.mark.timeout(900)
def test_script_deletes_a_million_keys_by_pattern(start_node):
    client = redis.Redis("127.0.0.1", start_node("--appendfsync", "everysec").port)
    for first in range(0, 1_000_000, 10_000):
        client.mset({f"cache:products:{number:032x}": "v" for number in range(first, first + 10_000)})
    client.set("session", "stays")
    script = "local keys = redis.call('KEYS', ARGV[1]) for _, key in ipairs(keys) do redis.call('DEL', key) end return #keys"
    assert client.eval(script, 0, "cache:*") == 1_000_000
    assert client.keys() == [b"session"]
