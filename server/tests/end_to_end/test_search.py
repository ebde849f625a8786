"""JSON and search with redis-py on real nodes: both protocols, reads on other nodes, permissions, backups and restarts."""

import json
import statistics
import subprocess

import pytest
import redis

CREATE = "FT.CREATE items ON JSON PREFIX 1 item: SCHEMA $.owner AS owner TAG $.n AS n NUMERIC".split()


def found(client, query="*"):
    """Returns the total and the first keys of a search."""
    reply = client.execute_command("FT.SEARCH", "items", query, "NOCONTENT", "SORTBY", "n")
    return (reply["total_results"], [result["id"] for result in reply["results"]]) if isinstance(reply, dict) else (reply[0], reply[1:])


def connect(node, **options):
    return redis.Redis(port=node.port, decode_responses=True, **{"protocol": 2, **options})


def fill(client, count):
    pipeline = client.pipeline(transaction=False)
    for number in range(count):
        pipeline.execute_command("JSON.SET", f"item:{number}", "$", json.dumps({"owner": f"user{number % 2}", "n": number}))
    pipeline.execute()


@pytest.mark.parametrize("protocol", [2, 3])
def test_write_is_found_by_the_next_search_on_another_node(cluster, protocol):
    clients = [connect(node, protocol=protocol) for node in cluster.nodes]
    clients[0].execute_command(*CREATE)
    for number in range(60):
        clients[number % 3].execute_command("JSON.SET", "item:0", "$", json.dumps({"n": number}))
        assert found(clients[(number + 1) % 3], f"@n:[{number} {number}]") == (1, ["item:0"])


def test_search_waits_for_the_backfill(cluster):
    writer, reader = map(connect, cluster.followers())
    fill(writer, 20_000)
    create, in_transaction = writer.pipeline().execute_command(*CREATE).execute_command("FT.SEARCH", "items", "*").execute(False)
    assert create == "OK" and "not up to date yet" in str(in_transaction)
    assert found(reader, "@owner:{user1}")[0] == 10_000


@pytest.mark.parametrize("protocol", [2, 3])
def test_cursor_returns_the_rows_of_one_state_to_one_user(node, protocol):
    client = connect(node, protocol=protocol)
    client.execute_command(*CREATE)
    client.execute_command("ACL", "SETUSER", "bob", "on", ">secret", "+@all", "~*")
    fill(client, 7)

    def page(*command):
        reply, cursor = client.execute_command(*command)
        return [int(row[1]) for row in reply[1:]] if protocol == 2 else [int(row["extra_attributes"]["n"]) for row in reply["results"]], cursor

    aggregate = "FT.AGGREGATE items * LOAD 1 n WITHCURSOR COUNT 2".split()
    (rows, cursor), (_, deleted), (_, dropped) = (page(*aggregate) for _ in range(3))
    client.delete("item:3")
    with pytest.raises(redis.ResponseError, match="Cursor not found"):
        connect(node, username="bob", password="secret").execute_command("FT.CURSOR", "READ", "items", cursor)
    assert rows == [0, 1]
    assert page("FT.CURSOR", "READ", "items", cursor, "COUNT", 3) == ([2, 3, 4], cursor)
    assert page("FT.CURSOR", "READ", "items", cursor) == ([5, 6], 0)
    assert client.execute_command("FT.CURSOR", "DEL", "items", deleted) == "OK"
    for closed in (cursor, deleted, dropped):
        if closed == dropped:
            client.pipeline().execute_command("FT.DROPINDEX", "items").execute_command(*CREATE).execute()
        with pytest.raises(redis.ResponseError, match="Cursor not found"):
            page("FT.CURSOR", "READ", "items", closed)


def test_writes_continue_during_a_long_search_and_do_not_change_its_result(node):
    client, searcher = connect(node), redis.Connection(port=node.port, protocol=2, socket_timeout=None)
    client.execute_command(*CREATE)
    fill(client, 10_000)
    slow = "+".join(["log(@n + 1000)"] * 200)
    searcher.send_command("FT.AGGREGATE", "items", "*", "LOAD", 1, "n", "APPLY", slow, *"GROUPBY 0 REDUCE SUM 1 n AS sum".split())
    transfers = 0
    while not searcher.can_read():
        client.pipeline().execute_command("JSON.NUMINCRBY", "item:0", "n", 1).execute_command("JSON.NUMINCRBY", "item:9999", "n", -1).execute()
        transfers += 1
    assert searcher.read_response() == [1, [b"sum", str(sum(range(10_000))).encode()]]
    assert transfers > 2


def test_search_finds_only_the_keys_that_the_user_may_read(cluster):
    admin = connect(cluster.leader())
    admin.execute_command(*CREATE)
    fill(admin, 3)
    admin.execute_command("ACL", "SETUSER", "bob", "on", ">secret", "+@all", "~item:1")
    # The leader answers at once, and a follower after a read round.
    for node in cluster.nodes:
        assert found(connect(node)) == (3, ["item:0", "item:1", "item:2"])
        assert found(connect(node, username="bob", password="secret")) == (1, ["item:1"])


def test_documents_and_indexes_survive_a_restart_a_backup_and_a_flush(start_node, binary, tmp_path):
    def tool(node, *arguments):
        return subprocess.check_output([binary, *map(str, arguments), "--port", str(node.port)], stderr=subprocess.STDOUT, text=True)

    node, other = start_node(), start_node()
    client = connect(node)
    client.execute_command(*CREATE)
    client.execute_command("FT.ALTER", "items", "SCHEMA", "ADD", "$.n", "AS", "added", "NUMERIC")
    client.execute_command("FT.ALIASADD", "alias", "items")
    fill(client, 3)
    large = json.dumps({"n": 9, "text": "x" * 1_000_000}, separators=(",", ":"))
    client.execute_command("JSON.SET", "item:large", "$", large)
    client.save()
    expected = (4, ["item:0", "item:1", "item:2", "item:large"])
    node.kill()
    assert found(connect(node.start().wait())) == expected

    tool(node, "backup", tmp_path / "backup.rdb")
    tool(other, "restore", tmp_path / "backup.rdb")
    assert found(connect(other)) == expected
    assert connect(other).execute_command("FT.SEARCH", "alias", "@added:[9]", "NOCONTENT") == [1, "item:large"]
    assert connect(other).execute_command("JSON.GET", "item:large") == large
    assert "found 4 equal keys" in tool(other, "import", tmp_path / "backup.rdb", "--keep")


def test_backfill_does_not_queue_entries_before_those_of_clients(start_node):
    client, backlogs = connect(start_node("--appendfsync", "no")), []
    client.eval("for i = 1, 300 do redis.call('HSET', i, 'text', ARGV[1]) end", 0, " ".join(f"w{number}" for number in range(4000)))
    client.execute_command(*"FT.CREATE i SCHEMA text TEXT".split())
    while int(client.ft("i").info()["indexing"]):
        for info in (client.info("all") for _ in range(20)):
            backlogs.append(info["raft_commit_index"] - info["raft_applied_index"])
    assert statistics.median(backlogs) <= 4, backlogs


def test_restore_accepts_a_value_of_redis_stack(node):
    client = redis.Redis(port=node.port)
    client.execute_command("JSON.SET", "source", "$", '{"a": [1.0]}')
    payload = client.dump("source")
    # A module value: the id of ReJSON-RL in version 3, one string, and the end marker.
    assert payload[:-10] == b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03" + b'\x05\x0b{"a":[1.0]}' + b"\x00"
    client.restore("copy", 0, payload)
    assert client.execute_command("JSON.GET", "copy") == b'{"a":[1.0]}'


def test_info_lists_the_modules(node):
    assert [module["name"] for module in connect(node).info("modules")["modules"]] == ["ReJSON", "search"]


@pytest.mark.parametrize("drop, is_complete", [("FT._DROPINDEXIFX i", True), ("FT._DROPINDEXIFX i DD", False), ("FT._DROPIFX i", False)])
def test_import_skips_search_commands_unless_they_delete_keys(node, binary, tmp_path, drop, is_complete):
    lines = ["SELECT 0", "FT._CREATEIFNX i SCHEMA a TAG", "FT._ALIASADDIFNX alias i", "HSET k a b", drop]
    file = tmp_path / "stack.aof"
    file.write_bytes(b"".join(redis.Connection().pack_commands(line.split() for line in lines)))
    result = subprocess.run([binary, "import", file, "--port", str(node.port)], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert (result.returncode == 0) == is_complete, result.stdout
    assert "commands that define search indexes" in result.stdout
    assert connect(node).hget("k", "a") == "b"
