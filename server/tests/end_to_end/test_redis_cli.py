"""Compares `steadfast cli` with Debian's redis-cli 7.0.

Both tools run with the same arguments against a redis-server and against a node. Their standard output, standard error and exit status must
be equal, except for the command lines in DIFFERENCES, which must differ. Interactive sessions on a terminal are compared too."""

import contextlib
import os
import pty
import re
import select
import signal
import socketserver
import subprocess
import threading
from typing import NamedTuple

import pytest
import redis

from harness.nodes import Node, RedisServer
from harness.processes import free_port, wait_until

REDIS_CLI = ["redis-cli"]
PASSWORD = "sesame"
CLIENT_CERTIFICATE = "--cert own.crt --key own.key"
CTRL_C = "\x03"
# A background job of a shell ignores SIGINT, and its children inherit that. This prefix restores the default action.
WITH_SIGINT = ["env", "--default-signal=INT"]

# The keys that exist before each invocation.
DATA_SET = [
    ["SET", "text", 'a "b"\\\r\n\t\a\b\x01\x7f é'],
    ["SET", "number", "12"],
    ["SET", "empty", ""],
    ["SET", "binary", b"\x00\xff\xfe"],
    ["RPUSH", "list", *(f"element {number}" for number in range(11))],
    ["RPUSH", "short", "one"],
    ["HSET", "hash", "field", "value", "other", "1.5"],
    ["SADD", "set", "member"],
    ["ZADD", "zset", "1", "one", "2.5", "two"],
]

# Each of these commands runs with each of the output options.
COMMANDS = [
    "ping", "echo hello", "get text", "get number", "get empty", "get binary", "get none", "incr number", "lrange list 0 -1",
    "lrange short 0 -1", "lrange none 0 -1", "hgetall hash", "hgetall none", "smembers set", "smembers none", "zrange zset 0 -1 withscores",
    "zscore zset two", "get list", "nosuch command", "set text", "config get maxmemory*", "config get nothing", "scan 0 match text",
    "hscan hash 0", "eval 'return {1,{2,{3,\"x\"},\"y\"},{}}' 0", "eval 'return redis.error_reply(\"MY error\")' 0",
    "eval 'return {redis.status_reply(\"fine\"),{err=\"inside\"},false}' 0", "object encoding list", "type zset", "exists text none",
    "mget text none binary", "blpop none 0.01", "client getname", "zadd zset incr 1 one", "expiretime none", "geohash none x",
    "xinfo help", "zmscore zset one none", "hrandfield hash 5 withvalues", "lpop list 2", "lmpop 1 list left count 2",
    "hello 3 setname", "client id x", "select 0", "select 99", "multi", "exec", "time x", "dbsize", "cluster nodes x",
]
OUTPUT_OPTIONS = ["", "--no-raw", "--raw", "--csv", "--json", "--quoted-json", "-3 --no-raw", "-3", "-2 --json", "-d , -D ;"]

# The text after `<` is the standard input. PORT is replaced by the port of the server, and SCRIPT by the path of a Lua script.
COMMAND_LINES = [
    "-r 3 ping", "-r 2 -i 0.01 incr number", "-r 0 ping", "-n 1 dbsize", "-n 1 set x y", "-n x dbsize", "-e nosuch", "-e get text",
    "-e --no-raw incr text", "-x set x < some text\n", "-x echo <", "-X tag set tag x < some", "-X tag set a tag < some", "-x ping < a b",
    "-X tag ping < x", "--quoted-input set 'x' '\"a\\x00b\"'", "--quoted-input get '\"a'", "--quoted-input get '\"text\"'",
    "--scan", "--scan --pattern t*", "--scan --no-raw --pattern b*", "--scan --quoted-pattern '\"\\x00*\"'", "--scan --quoted-pattern '\"'",
    "--scan --csv --pattern text", "--bigkeys", "--bigkeys --pattern text", "--bigkeys -i 0.001", "--memkeys --pattern none",
    "--eval SCRIPT text number , 1 2", "--eval SCRIPT", "--eval SCRIPT ,", "--eval SCRIPT , a , b", "--eval /no/such x",
    "--pipe < *1\r\n$4\r\nPING\r\n", "--pipe < PING\r\nNOSUCH\r\nSET a b\r\n", "--pipe <", "--pipe < SET a",
    "--pipe-timeout 5 --pipe < PING\n",
    "-a wrong ping", "-a wrong --no-auth-warning ping", "--pass wrong ping", "--user me ping", "--user me -a wrong ping",
    "-u redis://127.0.0.1:PORT/1 dbsize", "-u redis://me:x%41@127.0.0.1:PORT ping", "-u http://x ping", "-u redis://%4@x ping",
    "-u redis://%zz@x ping", "-u redis://localhost:PORT ping", "-h localhost ping", "-h 127.0.0.1 ping", "-h nosuchhost ping", "-p 1 ping",
    "-p", "-n", "--nosuch", "--nosuch ping", "-", "-- ping", "-s /no/such/socket ping", "-2 -3 ping",
    "-c -s x ping", "-x -X tag ping", "-c get text", "--show-pushes maybe ping", "--show-pushes no -3 ping", "-3 --no-raw hello",
    "--verbose ping", "ping -n 1", "set -h --help", "get --", "'' x", "PING", "pInG x", "--latency-history --nosuch",
    "<", "< ping\nget text\n\nnosuch\n\"open\n2 ping\n-1 ping\nselect 1\ndbsize\nquit\nping\n", "< ping", "< multi\nset a b\nexec\n",
    "--no-raw < ping\nget text\nlrange list 0 1\n:set hints\n:set what\n:get x\nrestart\n", "--csv < get text\n", "< 'a b'c\n",
    "< exit\n", "-n 1 < dbsize\nselect 0\ndbsize\n", "-e < nosuch\nping\n", "< connect 127.0.0.1 PORT\nping\n", "< 2 ping x\n 3x ping\n",
    "client kill type normal skipme no", "< client kill type normal skipme no\nping\nping\n", "--no-raw < subscribe\nping\n",
]

# Intended differences and their reasons. Two more are not tested here: the help and version texts differ, and after a lost connection
# `steadfast cli` selects the database that the prompt shows.
DIFFERENCES = {
    "-n 99 set a b": "redis-cli runs the command in database 0",
    "-n 3 -a wrong dbsize": "redis-cli runs the command in database 0 after a server without a password has rejected AUTH",
    "-p 70000 ping": "the port is rejected, as in redis-cli 7.2",
    "-t 1 ping": "an option of redis-cli 7.2",
    "--scan --count 5 --pattern text": "an option of redis-cli 7.2",
    "-4 ping": "an option of redis-cli 7.2",
    "--cluster": "Redis Cluster management is not supported",
    "--cluster info 127.0.0.1:PORT": "Redis Cluster management is not supported",
    "--ldb --eval SCRIPT": "the Lua debugger is not supported",
    "--rdb - x": "dumps through the replication protocol are not supported",
    "-u redis://:wrong@127.0.0.1:PORT ping": "redis-cli sends the empty string as a user name",
}

# Input for the interactive prompt. A step is a line, or a line and the output to wait for instead of the next prompt.
SESSIONS = {
    "transactions": [
        "ping", "select 3", "multi", "set a 1", "exec", "multi", "select 4", "discard", "dbsize", "nosuch", '"open', "2 ping", "-1 ping",
        "x y",
    ],
    "help_and_preferences": [
        ":set nohints", ":set what", ":what", "", "  ", "restart", "help get", "help @transactions", "help nosuch", "? config get", "PING",
        "QUIT",
    ],
    "interrupts": [
        ("subscribe a b", rb"3\) \(integer\) 2\r\n"), CTRL_C, "ping", "select 1", ("monitor", rb"OK\r\n|error.*> $"), CTRL_C, "dbsize",
        "exit",
    ],
    "connect_and_hello": [
        "connect 127.0.0.1 1", "ping", "connect 127.0.0.1 PORT", "ping", "hello 3", "hgetall hash", "zscore zset two", "hello 2",
        "hgetall hash",
    ],
    "lost_connection": ["client kill type normal skipme no", "ping", "dbsize", "reset", "dbsize", "auth x", "select 99", "exit now"],
}


class Result(NamedTuple):
    status: int
    stdout: bytes
    stderr: bytes


@pytest.fixture(scope="module")
def steadfast_cli(binary):
    return [binary, "cli"]


@pytest.fixture(scope="module")
def tools(steadfast_cli, require):
    """The two programs to compare, redis-cli first."""
    require("redis-cli")
    version = subprocess.run(["redis-cli", "--version"], capture_output=True, text=True, check=True).stdout
    assert version.startswith("redis-cli 7.0."), "these tests compare with redis-cli 7.0, which Debian 12 ships"
    return [REDIS_CLI, steadfast_cli]


@pytest.fixture(scope="module")
def home(module_processes):
    """The home directory and working directory of the tools. It contains script.lua."""
    (module_processes.directory / "script.lua").write_text("return {KEYS, ARGV}")
    return module_processes.directory


@pytest.fixture(scope="module", params=["steadfast", pytest.param("redis_server", marks=pytest.mark.full)])
def port(request, module_processes, binary, require):
    """The port of the server that both tools connect to."""
    if request.param == "steadfast":
        return Node(module_processes, binary).start().wait().port
    require("redis-server")
    # Active rehashing could change the order of the keys between the runs of the two tools.
    return RedisServer(module_processes, ["--activerehashing", "no"]).start().wait().port


def split_arguments(line):
    """Splits a line at spaces outside of single quotes."""
    return [quoted or plain for quoted, plain in re.findall(r"'([^']*)'|(\S+)", line)]


def reset_data(port):
    """Replaces all keys with DATA_SET. Uses a new connection, because some command lines disconnect all clients."""
    with redis.Redis(port=port) as client, client.pipeline(transaction=False) as pipe:
        for command in [["FLUSHALL"], *DATA_SET]:
            pipe.execute_command(*command)
        assert all(pipe.execute())


def environment(home, **variables):
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("REDIS")}
    return {**inherited, "HOME": str(home), "TERM": "dumb", **variables}


def normalize(output):
    """Removes nondeterministic output: client IDs, and whether a closed connection was reset, which depends on data in flight."""
    output = output.replace(b"Error: Connection reset by peer", b"Error: Server closed the connection")
    return re.sub(rb'("id"(?: =>|\r?\n *8\)) \(integer\)) \d+', rb"\1 ID", output)


def run(argv, home, stdin=None, **variables):
    source = {"stdin": subprocess.DEVNULL} if stdin is None else {"input": stdin}
    process = subprocess.run(list(map(str, argv)), **source, capture_output=True, timeout=60, cwd=home, env=environment(home, **variables))
    return Result(process.returncode, normalize(process.stdout), normalize(process.stderr))


def run_with_both(tools, port, home, line):
    """Runs a command line with each tool on the same data, and returns the two results."""
    command, has_stdin, stdin = line.replace("PORT", str(port)).partition("<")
    arguments = [argument.replace("SCRIPT", str(home / "script.lua")) for argument in split_arguments(command)]
    results = []
    for tool in tools:
        reset_data(port)
        result = run([*tool, "-p", port, *arguments], home, stdin.lstrip(" ").encode() if has_stdin else None)
        if "keys" in line:  # with --bigkeys and --memkeys, redis-cli lists the types in the varying order of a hash table
            result = result._replace(stdout=sorted(result.stdout.splitlines()))
        results.append(result)
    return results


def read_until(descriptor, pattern):
    """Reads until the output matches `pattern` or ends. Returns the output and whether it matched."""
    output = b""
    while not re.search(pattern, output, re.DOTALL):
        assert select.select([descriptor], [], [], 60)[0], f"timed out waiting for {pattern} after {output}"
        try:
            chunk = os.read(descriptor, 65536)
        except OSError:  # Linux reports EIO when the other side of a terminal is closed
            chunk = b""
        if not chunk:
            return output, False
        output += chunk
    return output, True


def type_on_terminal(processes, argv, steps, term="dumb", prompt=rb"> $"):
    """Runs a tool on a pseudo-terminal, types each step after the previous step has finished, and returns all output."""
    terminal, device = pty.openpty()
    streams = dict.fromkeys(["stdin", "stdout", "stderr"], device)
    tool = processes.start(["setsid", "--ctty", *WITH_SIGINT, *argv], **streams, env=environment(processes.directory, TERM=term))
    os.close(device)
    try:
        transcript, is_running = read_until(terminal, prompt)
        for step in steps:
            text, pattern = step if isinstance(step, tuple) else (step, prompt)
            assert is_running, f"the tool exited before {text!r} was typed: {transcript}"
            os.write(terminal, text.encode() if text == CTRL_C else text.encode() + b"\n")
            output, is_running = read_until(terminal, pattern)
            transcript += output
    finally:
        tool.kill()
        tool.wait()
        os.close(terminal)
    return transcript


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("options", OUTPUT_OPTIONS)
def test_reply_is_printed_like_redis_cli(tools, port, home, options, command):
    expected, actual = run_with_both(tools, port, home, f"{options} {command}")
    assert actual == expected


@pytest.mark.parametrize("line", COMMAND_LINES)
def test_command_line_behaves_like_redis_cli(tools, port, home, line):
    expected, actual = run_with_both(tools, port, home, line)
    assert actual == expected


@pytest.mark.parametrize("line", DIFFERENCES)
def test_intended_difference_from_redis_cli(tools, port, home, line):
    original, actual = run_with_both(tools, port, home, line)
    assert actual != original, f"expected a difference: {DIFFERENCES[line]}"


def test_hotkeys_without_lfu_differs_only_on_a_node(tools, port, home, request):
    original, actual = run_with_both(tools, port, home, "--hotkeys")
    if request.node.callspec.params["port"] == "steadfast":
        assert "LFU" in str(original) and "Sampled the reads" in str(actual)
    else:
        assert actual == original


@pytest.mark.parametrize("session", SESSIONS)
def test_prompt_behaves_like_redis_cli(tools, port, processes, session):
    """The terminal has no cursor movement, so the transcripts contain only text."""
    steps = [step.replace("PORT", str(port)) if isinstance(step, str) else step for step in SESSIONS[session]]
    transcripts = []
    for tool in tools:
        reset_data(port)
        transcript = normalize(type_on_terminal(processes, [*tool, "-p", port], steps))
        # In a command's syntax, redis-cli prints the node's words as they are, and `steadfast cli` writes `A|B`.
        transcripts.append(transcript.replace(b" | ", b"|").splitlines())
    expected, actual = transcripts
    assert actual == expected


@pytest.mark.parametrize("subscribe", ["subscribe", "psubscribe", "ssubscribe"])
@pytest.mark.parametrize("options", OUTPUT_OPTIONS)
def test_subscriber_prints_messages_like_redis_cli(tools, port, home, processes, options, subscribe):
    publish = "SPUBLISH" if subscribe == "ssubscribe" else "PUBLISH"
    results = []
    with redis.Redis(port=port) as client:
        for tool in tools:
            wait_until("earlier subscriptions have ended", lambda: client.execute_command(publish, "news", "probe") == 0)
            argv = [*WITH_SIGINT, *tool, "-p", port, *split_arguments(options), subscribe, "news"]
            subscriber = processes.start(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=environment(home))
            with subscriber.stdout as stdout:
                wait_until("the tool has subscribed", lambda: client.execute_command(publish, "news", "first") == 1)
                assert client.execute_command(publish, "news", "last") == 1
                output, has_last_message = read_until(stdout.fileno(), b"last")
                assert has_last_message, output
                subscriber.send_signal(signal.SIGINT)
                results.append((output + stdout.read(), subscriber.wait()))
    expected, actual = results
    assert actual == expected


@pytest.fixture(scope="module")
def tls_port(module_processes, home, require):
    """The port of a redis-server that requires client certificates. As in the Redis documentation, the certificate names no host."""
    require("openssl", "redis-server", "redis-cli")
    (home / "own.ext").write_text("keyUsage = digitalSignature, keyEncipherment\n")
    for arguments in (
        "req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.crt -days 9 -subj /CN=authority",
        "req -x509 -newkey rsa:2048 -nodes -keyout other.key -out other.crt -days 9 -subj /CN=other",
        "req -new -newkey rsa:2048 -nodes -keyout own.key -out own.csr -subj /CN=generic",
        "x509 -req -in own.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 9 -extfile own.ext -out own.crt",
    ):
        subprocess.run(["openssl", *arguments.split()], check=True, capture_output=True, cwd=home)
    port = free_port()
    files = ["--tls-cert-file", home / "own.crt", "--tls-key-file", home / "own.key", "--tls-ca-cert-file", home / "ca.crt"]
    module_processes.start(["redis-server", "--port", 0, "--tls-port", port, *files, "--save", "", "--dir", home])
    ping = [*REDIS_CLI, "-p", port, *f"--tls --cacert ca.crt {CLIENT_CERTIFICATE} ping".split()]
    wait_until("redis-server replies to PING over TLS", lambda: run(ping, home).stdout == b"PONG\n")
    return port


@pytest.mark.parametrize(
    ("line", "status"),
    [
        (f"-p PORT --tls --cacert ca.crt {CLIENT_CERTIFICATE} ping", 0),
        (f"-p PORT --tls --insecure {CLIENT_CERTIFICATE} ping", 0),
        (f"-p PORT --tls --cacert ca.crt {CLIENT_CERTIFICATE} --sni redis ping", 0),
        (f"-p PORT --tls --cacert ca.crt {CLIENT_CERTIFICATE} --scan", 0),
        (f"-u rediss://127.0.0.1:PORT/1 --cacert ca.crt {CLIENT_CERTIFICATE} dbsize", 0),
        (f"-p PORT --tls {CLIENT_CERTIFICATE} ping", 1),
        (f"-p PORT --tls --cacert other.crt {CLIENT_CERTIFICATE} ping", 1),
        ("-p PORT --tls --cacert ca.crt ping", 1),
        ("-p PORT --tls --cacert /no/such ping", 1),
        ("-p PORT ping", 1),
    ],
)
def test_tls_options_behave_like_redis_cli(tools, tls_port, home, line, status):
    results = [run([*tool, *line.replace("PORT", str(tls_port)).split()], home) for tool in tools]
    # The two TLS libraries describe certificate errors differently, so only the start of an error message is compared.
    expected, actual = (result._replace(stderr=result.stderr[:7]) for result in results)
    assert actual == expected
    assert actual.status == status


def test_pipe_mode_over_tls(steadfast_cli, tls_port, home):
    argv = [*steadfast_cli, "-p", tls_port, *f"--tls --cacert ca.crt {CLIENT_CERTIFICATE} --pipe".split()]
    assert run(argv, home, b"SET a b\r\n" * 50_000).stdout.endswith(b"errors: 0, replies: 50000\n")


@contextlib.contextmanager
def fake_server(reply, repeat=False):
    """Yields the port of a server that reads one request, sends `reply` once or endlessly, and closes the connection."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with contextlib.suppress(OSError):  # the tool may disconnect at any time
                self.request.recv(4096)
                self.request.sendall(reply)
                while repeat:
                    self.request.sendall(reply)

        def finish(self):
            self.request.close()

    with socketserver.TCPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture(
    params=[
        pytest.param((b"", False), id="no_reply"),
        pytest.param((b"HTTP/1.1 400 Bad Request\r\n\r\n", False), id="http"),
        pytest.param((b"$5\r\nab", False), id="truncated_string"),
        pytest.param((b"$-7\r\n", False), id="negative_length"),
        pytest.param((b"*2\r\n+a\r\n", False), id="truncated_array"),
        pytest.param((b"*99999999999\r\n", False), id="huge_array"),
        pytest.param((b"%x\r\n", False), id="invalid_length"),
        pytest.param((b"\r\n", False), id="empty_line"),
        pytest.param((b"\x15\x03\x01\x00\x02\x02\x16", False), id="tls_alert"),
        pytest.param((b"x" * 65536, True), id="endless_garbage"),
        pytest.param((b"*1\r\n" * 10000, True), id="endless_nesting"),
        pytest.param((b"+" * 65536, True), id="endless_line"),
    ]
)
def malformed_port(request):
    """The port of a server that sends a malformed reply."""
    with fake_server(*request.param) as port:
        yield port


@pytest.mark.parametrize("line", ["ping", "--scan", "--bigkeys", "--pipe", "--no-raw subscribe x", "--tls ping"])
def test_malformed_reply_is_reported_with_status_1(steadfast_cli, malformed_port, home, line):
    result = run([*steadfast_cli, "-p", malformed_port, *line.split()], home, b"PING\r\n")
    assert result.status == 1
    assert result.stderr
    assert b"panicked" not in result.stderr


def test_malformed_reply_to_commands_from_stdin_is_reported_with_status_0(steadfast_cli, malformed_port, home):
    result = run([*steadfast_cli, "-p", malformed_port], home, b"ping\nping\n")
    assert result.status == 0
    assert b"Error: " in result.stderr
    assert b"panicked" not in result.stderr


def test_error_reply_before_a_disconnect_is_printed(steadfast_cli, home):
    with fake_server(b"-DENIED go away\r\n") as port:
        assert run([*steadfast_cli, "-p", port, "ping"], home) == (0, b"DENIED go away\n\n", b"")


@pytest.mark.parametrize("needs_password", [True, False], ids=["requirepass", "no_requirepass"])
class TestPasswordFromEnvironment:
    """A health check must succeed with a password in its environment, whether or not the node requires one."""

    @pytest.fixture
    def cli(self, steadfast_cli, processes, binary, home, needs_password):
        """A function that runs a command line against a new node, with additional environment variables."""
        node = Node(processes, binary, ["--requirepass", PASSWORD] if needs_password else []).start()

        def cli(line, **variables):
            return run([*steadfast_cli, "-p", node.port, *line.split()], home, **variables)

        # redis-cli also exits with 0 if the reply is LOADING.
        wait_until("the node serves", lambda: cli(f"-a {PASSWORD} ping" if needs_password else "ping").stdout == b"PONG\n")
        return cli

    @pytest.mark.parametrize("variable", ["REDIS_PASSWORD", "REDISCLI_AUTH"])
    def test_ping_succeeds(self, cli, needs_password, variable):
        result = cli("ping", **{variable: PASSWORD})
        assert (result.status, result.stdout) == (0, b"PONG\n")
        if needs_password:
            assert result.stderr == b""
        else:
            assert result.stderr.startswith(b"AUTH failed: ERR AUTH <password> called without")

    def test_rediscli_auth_takes_precedence(self, cli):
        result = cli("ping", REDISCLI_AUTH=PASSWORD, REDIS_PASSWORD="another")
        assert (result.status, result.stdout) == (0, b"PONG\n")

    def test_ping_without_a_password(self, cli, needs_password):
        assert cli("ping").stdout == (b"NOAUTH Authentication required.\n\n" if needs_password else b"PONG\n")

    def test_database_is_selected_after_auth(self, cli):
        result = cli("-n 3 set a b", REDIS_PASSWORD=PASSWORD)
        assert (result.status, result.stdout) == (0, b"OK\n")
        assert cli("dbsize", REDIS_PASSWORD=PASSWORD).stdout == b"0\n"
        assert cli("-n 3 dbsize", REDIS_PASSWORD=PASSWORD).stdout == b"1\n"


@pytest.fixture
def type_on_xterm(steadfast_cli, node, processes):
    """A function that types steps into `steadfast cli` on a terminal with cursor movement, which enables line editing."""
    return lambda *steps: type_on_terminal(processes, [*steadfast_cli, "-p", node.port], steps, "xterm", prompt=rb"> ")


def test_hints_completion_and_history(type_on_xterm, processes):
    next_prompt = rb".*\x1b\[\?2004h.*> "  # input that is typed before the next prompt may be lost
    transcript = type_on_xterm(
        ("set a ", rb"value.*ERR" + next_prompt),
        ("get te", rb"nil" + next_prompt),
        ("config set requirepass ''", rb"OK" + next_prompt),
        ("pin\tg", rb"PONG|ERR"),
    )
    assert b"value" in transcript, "the hint for SET is missing"

    history = processes.directory / ".rediscli_history"
    assert "get te" in history.read_text().splitlines()
    assert "requirepass" not in history.read_text()
    assert history.stat().st_mode & 0o777 == 0o600

    arrow_up = "\x1b[A"
    assert b"ping" in type_on_xterm((arrow_up, rb"PONG|ERR|OK|nil")).lower()


def test_pasted_lines_run_as_separate_commands(type_on_xterm):
    assert b"(integer) 2" in type_on_xterm(("\x1b[200~set pasted 1\nincr pasted\x1b[201~", rb"\(integer\) 2|ERR"))
