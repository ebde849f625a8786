"""The web console, in Chromium and with plain HTTP requests that no browser would send."""

import contextlib
import http.client
import itertools
import os
import re
import signal
import socket
import ssl
import struct
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlencode

import pytest
import redis
from playwright.sync_api import expect, sync_playwright

from harness.authority import Authority
from harness.nodes import is_leader
from harness.processes import free_port, wait_until
from harness.resp import Client
from harness.shards import Shards

expect.set_options(timeout=30_000)

CHROMIUM = "/usr/bin/chromium"
PAGES = ["/", "/keys", "/locks", "/indexes", "/clients", "/history", "/prompt"]
SCRIPT = '"\'><img src=x onerror="window.injected=1"><script>window.injected=1</script>'
# An address of the test's private network that is not a loopback address.
REMOTE = "192.0.2.7"


@pytest.fixture(scope="module")
def browser():
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=CHROMIUM, args=["--host-resolver-rules=MAP *.example 127.0.0.1"])


@pytest.fixture
def page(browser):
    """A page with its own cookies. The test fails if a script throws or the page violates its content security policy."""
    context, problems = browser.new_context(), []
    opened = context.new_page()
    opened.on("pageerror", lambda error: problems.append(error))
    opened.on("console", lambda message: re.search("Content Security Policy|Trusted", message.text) and problems.append(message.text))
    yield opened
    context.close()
    assert not problems


@pytest.fixture
def start_console(start_node):
    """A function that starts a node with an HTTP port. The node gets the attributes `http_port`, `url` and `client`."""

    def start(*flags):
        port = free_port()
        node = start_node("--metrics-port", port, *flags)
        node.http_port, node.url, node.client = port, f"http://127.0.0.1:{port}", redis.Redis(port=node.port)
        return node

    return start


@pytest.fixture
def console(start_console):
    return start_console()


@pytest.fixture
def admin(page, console):
    """A node whose console `page` has opened as the user `admin`. The user `reader` has the same password, and may change nothing."""
    console.client.execute_command("ACL SETUSER admin on >pw ~* &* +@all")
    console.client.execute_command("ACL SETUSER reader on >pw ~* +@all -@write -client|kill")
    log_in(page, console.url, "admin", "pw")
    return console


@pytest.fixture
def three_consoles(cluster):
    """A cluster whose nodes have the attribute `url`."""
    for node in cluster.nodes:
        port = free_port()
        node.kill()
        node.start("--metrics-port", port).wait()
        node.url = f"http://127.0.0.1:{port}"
    return cluster


@pytest.fixture
def shards(page, processes, binary):
    """Two shards of one node. `page` has opened the console of the first, whose address is the attribute `url`."""
    started, port = Shards(processes, binary, ["--console-writes-without-password", "yes"], count=2, size=1, create=False), free_port()
    started.nodes[0].kill()
    started.nodes[0].start("--metrics-port", port).wait()
    started.url = f"http://127.0.0.1:{port}"
    open_console(page, started.url)
    return started


@pytest.fixture
def dev(processes, binary, tmp_path):
    """A running `steadfast dev --demo`, with the attributes `url` and `port`."""
    ports = [free_port()]
    while len(ports) < 31 or ports[-31] != ports[-1] - 30:
        ports.append(free_port())
    process = processes.start([binary, "dev", "--demo", "--port", ports[-31], "--dir", tmp_path / "dev"], stdin=subprocess.DEVNULL)
    process.url = wait_until("the URL is printed", lambda: re.search(r"Web console: +(\S+)\n", process.log.read_text()))[1]
    process.port = ports[-31]
    return process


def request(port, path, form=None, headers=None, host="127.0.0.1", tls=None):
    """Sends one request, and returns the response with its body in the attribute `text`."""
    connection = http.client.HTTPSConnection(host, port, context=tls) if tls else http.client.HTTPConnection(host, port)
    headers = {"Content-Type": "application/x-www-form-urlencoded", **(headers or {})}
    connection.request("POST" if form else "GET", path, form and urlencode(form), headers)
    response = connection.getresponse()
    response.text = response.read().decode()
    connection.close()
    return response


def request_in_session(port, path, headers=None, host="127.0.0.1", tls=None):
    """Begins a session without a password and requests `path`. If the node refuses the session, returns that response."""
    headers = {"Host": f"{host}:{port}", **(headers or {})}
    begun = request(port, "/session", {"": ""}, {**headers, "Origin": f"http://{headers['Host']}"}, host, tls)
    if not (cookie := begun.getheader("Set-Cookie")):
        return begun
    assert ("Secure" in cookie) == bool(tls)
    return request(port, path, None, {**headers, "Cookie": cookie.split(";")[0]}, host, tls)


def open_console(page, url):
    """Begins a session without a password, and waits for the page at `url`."""
    page.goto(url)
    with page.expect_navigation():
        page.get_by_role("button", name="Open the console").click()


def log_in(page, url, user, password):
    page.goto(f"{url}/login")
    page.get_by_label("User").fill(user)
    page.get_by_label("Password").fill(password)
    with page.expect_navigation():
        page.keyboard.press("Enter")


def follow(page, name, role="link"):
    """Clicks a link or a button, and waits for the next page."""
    with page.expect_navigation():
        page.get_by_role(role, name=name, exact=True).click()


def confirm(page, value=None):
    """Submits the form that confirms an action."""
    if value is not None:
        page.locator(".confirm [name=value]").fill(value)
    with page.expect_navigation():
        page.locator(".confirm button").click()


def run_at_prompt(page, commands):
    """Enters commands on the Prompt page, and returns the output."""
    page.get_by_label("Commands").fill(commands)
    with page.expect_navigation():
        page.keyboard.press("Enter")
    return page.locator(".output").first.inner_text()


def cells(page, name):
    """The cells of the table row whose heading is `name`."""
    return page.get_by_role("row").filter(has=page.get_by_role("rowheader", name=name, exact=True)).get_by_role("cell")


def shown_leader(page, other_than=None):
    """Waits until the Overview page names a leader, and returns its ID."""
    pattern = re.compile(rf"Node (?!{other_than})(\d) is the leader")
    expect(page.locator("#detail")).to_have_text(pattern)
    return int(wait_until("a leader is shown", lambda: pattern.search(page.locator("#detail").inner_text()))[1])


def test_every_page_works_on_an_empty_node_in_a_narrow_window(page, console):
    requested = []
    page.on("request", lambda sent: requested.append(sent.url))
    page.set_viewport_size({"width": 360, "height": 700})
    open_console(page, console.url)
    for tab, text in [("Keys", "No keys"), ("Locks and queues", "No locks"), ("Clients", "steadfast-console"),
                      ("History", "No recent flushes"), ("Indexes", "No search indexes"), ("Prompt", "read-only"),
                      ("Overview", "A single node")]:
        page.get_by_role("link", name=tab, exact=True).press("Enter")
        expect(page.locator("#content")).to_contain_text(text)
        assert page.evaluate("document.documentElement.scrollWidth") <= 360, tab
    assert all(url.startswith(console.url) for url in requested)


def test_charts_and_events_follow_the_node_and_keep_the_focus(page, console):
    open_console(page, console.url)
    page.get_by_role("link", name="Keys").focus()
    console.client.set("k", "v" * 3_000_000)
    console.client.get("k")
    console.client.bgrewriteaof()
    expect(page.locator("figure", has_text="Memory")).to_contain_text(re.compile(r"peak [23](\.\d)? MB"))
    expect(page.locator("figure", has_text="Hit ratio")).to_contain_text("peak 100 %")
    expect(page.locator("figure", has_text="Write latency")).to_contain_text(re.compile(r"peak [\d.]+ ms"))
    expect(page.locator(".events")).to_contain_text("Node 1 saved a snapshot")
    expect(page.get_by_role("link", name="Keys")).to_be_focused()
    console.kill()
    expect(page.locator("#offline")).to_be_visible()


def test_keys_of_every_type_are_listed_and_shown(page, console):
    client = console.client
    client.set("t:string", "hello", ex=5000)
    client.rpush("t:list", *(f"element-{number}" for number in range(150)))
    client.hset("t:hash", "color", "green")
    client.sadd("t:set", "apple")
    client.zadd("t:zset", {"ada": 1.5})
    client.xadd("t:stream", {"sensor": "warm"})
    open_console(page, console.url)
    for kind, text in [("string", "hello"), ("hash", "colorgreen"), ("set", "apple"), ("zset", "ada1.5"), ("stream", "sensor warm"),
                       ("list", "element-99")]:
        page.goto(f"{console.url}/keys?prefix=t:")
        expect(cells(page, f"t:{kind}")).to_have_text([kind, re.compile(r"\d K?B"), re.compile("1 h 2" if kind == "string" else "No expiry")])
        page.get_by_role("link", name=f"t:{kind}").click()
        expect(page.get_by_role("region", name="Value")).to_contain_text(text)
    page.get_by_role("link", name="Next page").click()
    expect(page.locator("tbody tr").first).to_contain_text("100element-100")
    client.execute_command("JSON.SET", "t:json", "$", '{"markup": "<b>bold</b>"}')
    page.goto(f"{console.url}/key?name=t:json")
    expect(page.get_by_role("region", name="Value")).to_contain_text('"<b>bold</b>"')


def test_paging_finds_each_match_once(page, console):
    console.client.mset({f"{prefix}:{number}": 1 for prefix in ("user", "other") for number in range(130)})
    open_console(page, f"{console.url}/keys")
    page.get_by_label("Key pattern").fill("user:*")
    with page.expect_navigation():
        page.keyboard.press("Enter")
    pages = [page.get_by_role("rowheader").all_inner_texts()]
    while page.get_by_role("link", name="Next page").count():
        with page.expect_navigation():
            page.get_by_role("link", name="Next page").click()
        pages.append(page.get_by_role("rowheader").all_inner_texts())
    assert len(pages) > 1 and sorted(sum(pages, [])) == sorted(f"user:{number}" for number in range(130))


def test_pages_read_a_bounded_part_of_large_data(console):
    client = console.client
    for batch in range(15):
        client.mset({f"key:{batch}:{number}": 1 for number in range(10_000)})
    client.set("string", b"x" * 20_000_000)
    client.rpush("huge", b"x" * 20_000_000)
    client.rpush("large", *[b"x" * 200_000] * 100)
    for path, text in [("/keys?pattern=absent*", "No match"), ("/keys", "key:"), ("/locks", "No locks"), ("/key?name=string", "20,000,000"),
                       ("/key?name=huge", "Too large to show"), ("/key?name=large", "(195.3 KB)")]:
        client.config_resetstat()
        response = request_in_session(console.http_port, path)
        assert text in response.text and len(response.text) < 50_000, path
        assert client.info("stats")["total_net_output_bytes"] < 300_000, path


def test_binary_values_do_not_make_a_huge_page(console):
    value = b'\x01"' * 512
    with console.client.pipeline(transaction=False) as pipeline:
        for number in range(1100):
            pipeline.xadd("stream", {"a": 1} if number < 1000 else dict.fromkeys(range(20), value))
        pipeline.hset("hash", mapping=dict.fromkeys(range(100), value)).execute()
    for key in ("stream", "hash"):
        response = request_in_session(console.http_port, f"/key?name={key}")
        assert response.status == 200 and len(response.text) < 1_000_000


def test_hostile_names_and_values_are_shown_as_text(page, console):
    client, binary = console.client, b"\xff\x00\\x41&name=%2e#\xe2\x80\xae"
    client.config_set("slowlog-log-slower-than", 0)
    client.client_setname(SCRIPT.replace(" ", "/"))
    client.set(SCRIPT, SCRIPT, nx=True, ex=600)
    client.hset(binary, SCRIPT, b"\x80" + SCRIPT.encode())
    client.xgroup_create("stream", SCRIPT, mkstream=True)
    client.set("n" * 100_000, 1)
    visits = [("/locks", None), ("/clients", None), ("/keys", "onerror"), ("/keys", r"\xff\x00\x41&name=%2e#\xe2\x80\xae")]
    open_console(page, console.url)
    for path, link in visits:
        page.goto(console.url + path)
        if link:
            page.get_by_role("region", name="Keys", exact=True).get_by_role("link", name=link).click()
            expect(page.get_by_role("region", name="Value")).to_contain_text(SCRIPT)
        expect(page.locator("#content")).to_contain_text(SCRIPT)
        assert page.locator("main img, main script").count() == 0 and page.evaluate("window.injected") is None
    response = page.goto(f"{console.url}/keys?{urlencode({'pattern': SCRIPT})}")
    expect(page.get_by_label("Key pattern")).to_have_value(SCRIPT)
    policy = response.headers["content-security-policy"]
    assert "default-src 'none'" in policy and "frame-ancestors 'none'" in policy and "unsafe" not in policy


def test_locks_queues_and_consumer_groups(page, console):
    client, waiter, idle_worker, busy_worker = console.client, *(Client(console.port) for _ in range(3))
    token = client.execute_command("BSETNX", "lock:fair", "worker-a", 7_000_000, 0)
    waiter.send("BSETNX", "lock:fair", "worker-b", "1000", "0")
    client.set("lock:plain", "worker-c", nx=True, ex=7000)
    client.set("cached", "no lock", ex=7000)
    client.execute_command("QUEUE SET", "jobs:*")
    client.rpush("jobs:mail", "a", "b", "c", "d")
    client.rpush("jobs:mail:dead", "x", "y")
    busy_worker.call("BLPOP", "jobs:mail", "0")
    idle_worker.send("BLPOP", "jobs:empty", "0")
    client.xgroup_create("orders", "billing", mkstream=True)
    for _ in range(5):
        client.xadd("orders", {"n": 1})
    client.xreadgroup("billing", "one", {"orders": ">"}, count=2)
    open_console(page, f"{console.url}/locks")
    expect(cells(page, "lock:fair")).to_have_text(["worker-a", str(token), re.compile("1 h 5"), "1", "worker-b", ""])  # read-only
    expect(cells(page, "jobs:mail")).to_have_text(["3", "0", "1", "2"])
    expect(cells(page, "jobs:empty")).to_have_text(["0", "1", "0", "0"])
    expect(cells(page, "orders")).to_have_text(["billing", "3", "1", "0", "2"])
    expect(page.get_by_role("rowheader")).to_have_text(["lock:fair", "lock:plain", "jobs:empty", "jobs:mail", "orders"])
    client.delete("lock:plain")
    expect(cells(page, "lock:plain")).to_have_count(0)
    client.rpush("jobs:drained:dead", "x")
    expect(cells(page, "jobs:drained:dead")).to_have_text(["–", "0", "0", "1"])
    client.delete("jobs:mail")
    page.goto(f"{console.url}/locks?pattern=jobs:m*")
    expect(cells(page, "jobs:mail")).to_have_text(["0", "0", "1", "2"])


def test_inspect_rejects_bad_arguments(console):
    for arguments, error in [("SCAN x * 1", "invalid cursor"), ("SCAN 0 * 1001", "count must"), ("AWAITED 0", "count must")]:
        with pytest.raises(redis.ResponseError, match=error):
            console.client.execute_command("INSPECT", *arguments.split())


@pytest.mark.parametrize("command", ["FLUSHALL", "FLUSHDB"])
def test_the_shown_command_undoes_a_flush(page, console, binary, command):
    client = redis.Redis(port=console.port, db=2)
    client.mset({"a": 1, "b": 2})
    client.execute_command(command)
    open_console(page, f"{console.url}/history")
    flush = page.locator(".flush")
    expect(flush).to_contain_text(f"{command} removed 2 keys")
    subprocess.run([binary, *flush.locator("code").inner_text().split()[1:]], check=True)
    assert client.mget("a", "b") == [b"1", b"2"]


def test_only_a_form_from_the_console_begins_a_session(console):
    port = console.http_port
    console.client.config_set("slowlog-log-slower-than", 0)
    console.client.client_setname("private-client")
    console.client.set("private-key", "private-value", nx=True, ex=600)
    for path in [*PAGES, "/key?name=private-key", "/session", "/login?user=default&password=x"]:
        response = request(port, path, headers={"Origin": console.url, "Sec-Fetch-Site": "same-origin"})
        text = response.text.replace(urlencode({"next": path}), "")  # a login leads back to the address of the request
        assert "private" not in text and 'id="content"' not in text and not response.getheader("Set-Cookie"), path
    assert "Healthy" in request(port, "/").text
    for headers in ({}, {"Origin": "null"}, {"Origin": "http://evil.example"}):
        assert request(port, "/session", {"": ""}, headers).status == 403
    elsewhere = {"Origin": console.url, "Referer": f"{console.url}@evil.example/"}
    assert request(port, "/session", {"": ""}, elsewhere).getheader("Location") == "/"
    assert "private-value" in request_in_session(port, "/key?name=private-key").text
    console.client.config_set("requirepass", "pw")
    assert request_in_session(port, "/").getheader("Location") == "/login"


def test_an_open_page_offers_a_new_session_when_its_own_has_ended(page, console):
    open_console(page, f"{console.url}/locks")
    page.context.clear_cookies()
    page.get_by_role("button", name="Open the console").click()
    expect(page.locator("#content")).to_contain_text("No locks")


def test_login_logout_and_a_revoked_password(page, console):
    node = console
    node.client.config_set("requirepass", "first")
    node.client = redis.Redis(port=node.port, password="first")
    for path in [*PAGES, "/key?name=k"]:
        assert request(node.http_port, path).getheader("Location").partition("?")[0] == "/login"
    log_in(page, node.url, "default", "wrong")
    expect(page.get_by_role("alert")).to_contain_text("does not accept")
    assert node.client.acl_log()[0]["reason"] == "auth"
    log_in(page, node.url, "default", "first")
    expect(page.locator("#status")).to_have_text("Healthy")
    (cookie,) = page.context.cookies()
    assert cookie["httpOnly"] and cookie["sameSite"] == "Lax"
    stolen = {"Cookie": f"{cookie['name']}={cookie['value']}"}
    assert request(node.http_port, "/", headers=stolen).status == 200
    page.get_by_role("button", name="Log out").click()
    expect(page.get_by_label("Password")).to_be_visible()
    assert request(node.http_port, "/", headers=stolen).status == 303

    log_in(page, node.url, "default", "first")
    expect(page.locator("#status")).to_have_text("Healthy")
    node.client.config_set("requirepass", "second")
    expect(page.get_by_label("Password")).to_be_visible()


def test_a_user_sees_only_what_the_acl_allows(page, console):
    client = console.client
    client.set("app:lock", "visible-value", nx=True, ex=600)
    client.set("secret", "hidden-value", nx=True, ex=600)
    client.execute_command("ACL SETUSER", "app", "on", ">pw", "%R~app:*", "+@read", "+inspect")
    log_in(page, console.url, "app", "pw")
    expect(page.locator("#content")).to_contain_text("No permission")
    for path, text in [("/keys", "1 key, "), ("/keys?pattern=*", "No permission"), ("/key?name=secret", "NOPERM"), ("/key?name=app:lock", "visible-value"),
                       ("/locks", "app:lock"), ("/clients", "NOPERM"), ("/history", "NOPERM")]:
        page.goto(console.url + path)
        expect(page.locator("#content")).to_contain_text(text)
        assert "hidden-value" not in page.content()
    client.acl_log_reset()
    page.goto(f"{console.url}/locks")
    assert "secret" not in page.content() and not [entry for entry in client.acl_log() if entry["reason"] == "key"]
    # `default` has no password here, so a session that went on after a failed AUTH would see everything.
    client.acl_deluser("app")
    page.goto(f"{console.url}/key?name=secret")
    expect(page.get_by_label("Password")).to_be_visible()


def test_the_documented_viewer_sees_every_page(page, console, pytestconfig):
    guide = (pytestconfig.rootpath / "../../../docs/console.md").read_text()
    console.client.execute_command(*re.search(r"^ACL SETUSER viewer.*", guide, re.MULTILINE)[0].split())
    console.client.rpush("list", "element")
    log_in(page, console.url, "viewer", "PASSWORD")
    expect(page.locator(".account")).to_contain_text("viewer")
    for path in [*PAGES, "/key?name=list"]:
        assert page.goto(console.url + path).ok and "No permission" not in page.content(), path


def test_a_renamed_command_is_not_available(start_console):
    node = start_console("--rename-command", "SCAN", "hidden-scan")
    node.client.set("a-key", 1)
    text = request_in_session(node.http_port, "/keys?pattern=*").text
    assert "renamed or disabled" in text and "a-key" not in text and "hidden-scan" not in text


def test_a_forbidden_command_is_not_shown_as_missing_data(page, console):
    console.client.xgroup_create("stream", "group", mkstream=True)
    console.client.execute_command("ACL SETUSER", "default", "-xinfo")
    open_console(page, f"{console.url}/locks")
    expect(cells(page, "stream")).to_have_text(["No permission"])


def test_a_failed_login_does_not_show_the_password(page, start_console):
    log_in(page, start_console("--rename-command", "AUTH", "hidden-auth").url, "default", "my-password")
    expect(page.locator("body")).to_contain_text("unknown command")
    assert "my-password" not in page.content()


def test_login_is_required_without_the_client_command(start_console):
    node = start_console("--rename-command", "CLIENT", "hidden-client")
    with contextlib.closing(Client(node.port)) as client:
        assert client.call("CONFIG", "SET", "requirepass", "pw") == "+OK"
    assert request(node.http_port, "/").getheader("Location") == "/login"


def test_an_escaped_wildcard_matches_only_itself(console):
    console.client.mset({"a*b": 1, "a-wildcard-b": 1})
    text = request_in_session(console.http_port, "/keys?" + urlencode({"pattern": r"a\x2a?"})).text
    assert "a*b" in text and "a-wildcard-b" not in text


def test_other_sites_cannot_use_a_session(page, console):
    open_console(page, console.url)
    token = page.locator("[name=token]").first.input_value()
    (cookie,) = page.context.cookies()
    attack = f'<form method="post" action="{console.url}/logout"><input name="token" value="{token}"><button>Go</button></form>'

    class Attacker(BaseHTTPRequestHandler):
        def do_GET(self):
            self.wfile.write(f"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n{attack}".encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Attacker) as site:
        threading.Thread(target=site.serve_forever, daemon=True).start()
        # The second origin differs only in its port, so the browser sends the cookie.
        for host in ("evil.example", "127.0.0.1"):
            page.goto(f"http://{host}:{site.server_port}")
            page.get_by_role("button").click()
            expect(page.locator("body")).to_contain_text("did not come from the console's own pages")
        site.shutdown()
    assert page.goto(f"http://rebound.example:{console.http_port}/keys").status == 403

    session = {"Cookie": f"{cookie['name']}={cookie['value']}"}
    for path in ("/logout", "/transfer", "/process", "/prompt"):
        form = {"token": "guessed", "node": 1, "action": "kill", "commands": "PING"}
        assert request(console.http_port, path, form, {**session, "Origin": console.url}).status == 403
        assert request(console.http_port, path, {**form, "token": token}, session).status == 403
    assert request(console.http_port, "/keys", headers={**session, "Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "image"}).status == 403
    assert token in request(console.http_port, "/", headers=session).text, "the session has survived"


@pytest.mark.parametrize(
    "flags, status, text",
    [
        (["--bind", "*", "--protected-mode", "no"], 403, "--console yes"),
        (["--console", "yes", "--protected-mode", "no"], 403, "--bind"),
        (["--console", "yes", "--bind", "*"], 403, "DENIED"),
        (["--console", "no", "--bind", "*", "--protected-mode", "no"], 404, "not found"),
        (["--console", "yes", "--bind", "*", "--protected-mode", "no"], 403, "needs its token"),
    ],
)
def test_another_machine_gets_no_more_than_from_the_redis_port(private_host, start_console, flags, status, text):
    subprocess.run(["ip", "address", "add", REMOTE, "dev", "lo"], check=True)
    node = start_console("--metrics-bind", "*", *flags)
    node.client.set("a-key", 1)
    response = request_in_session(node.http_port, "/keys", host=REMOTE)
    assert response.status == status and text in response.text
    assert request(node.http_port, "/metrics", host=REMOTE).status == 200


def test_a_local_proxy_does_not_bypass_protected_mode(start_console):
    node = start_console("--console", "yes", "--console-hosts", "cache.example")
    for headers in ({"X-Forwarded-For": REMOTE}, {"Host": "cache.example"}):
        assert "DENIED" in request_in_session(node.http_port, "/keys", headers=headers).text
    node.client.config_set("protected-mode", "no")
    assert request_in_session(node.http_port, "/keys", headers={"Host": "cache.example"}).status == 403


def test_another_machine_needs_the_token_or_a_password(private_host, start_console):
    subprocess.run(["ip", "address", "add", REMOTE, "dev", "lo"], check=True)
    node = start_console("--metrics-bind", "*", "--console", "yes", "--bind", "*", "--protected-mode", "no")
    node.client.set("a-key", 1)
    node.client.execute_command("ACL SETUSER admin on >pw ~* +@all")
    token = re.search(r"web console: http://\S+/\?token=(\w+)", node.process.log.read_text())[1]
    node.kill()
    node.start().wait()

    def sees_keys(path, form=None):
        begun = request(node.http_port, path, form, {"Origin": f"http://{REMOTE}:{node.http_port}"}, REMOTE)
        cookie = (begun.getheader("Set-Cookie") or "").split(";")[0]
        return "a-key" in request(node.http_port, "/keys", None, {"Cookie": cookie}, REMOTE).text

    assert sees_keys(f"/?token={token}")
    assert sees_keys("/login", {"user": "admin", "password": "pw"})
    assert sees_keys("/login", {"user": "default", "password": "", "token": token})
    assert not sees_keys("/login", {"user": "default", "password": "any password passes AUTH"})
    assert not any(sees_keys(f"/?token={wrong}") for wrong in ("", token[:-1], token + "0"))
    node.client.config_set("requirepass", "pw")
    assert not sees_keys(f"/?token={token}")


def test_a_tls_only_node_requires_tls_and_a_client_certificate(start_console, tmp_path):
    authority = Authority(tmp_path, "console")
    node = start_console("--tls-port", free_port(), "--tls-cert-file", authority.server.certificate, "--tls-key-file", authority.server.key,
                         "--tls-ca-cert-file", authority.ca.certificate)
    node.client.config_set("port", 0)
    for path in ("/keys", "/login"):
        response = request(node.http_port, path)
        assert response.status == 403 and "https://" in response.text
    assert request(node.http_port, "/readyz").status == 200
    tls = ssl.create_default_context(cafile=authority.ca.certificate)
    with pytest.raises(OSError):
        request_in_session(node.http_port, "/keys", tls=tls)
    tls.load_cert_chain(*authority.client)
    response = request_in_session(node.http_port, "/keys", tls=tls)
    assert response.status == 200


def test_unfinished_forms_do_not_keep_health_checks_out(console):
    host = f"127.0.0.1:{console.http_port}"
    head = (f"POST /login HTTP/1.1\r\nHost: {host}\r\nOrigin: http://{host}\r\nExpect: 100-continue\r\n"
            "Content-Type: application/x-www-form-urlencoded\r\nContent-Length: 100\r\n\r\n")
    stalled = []
    for _ in range(600):
        stalled.append(socket.create_connection(("127.0.0.1", console.http_port)))
        stalled[-1].sendall(head.encode())
        assert b"100 Continue" in stalled[-1].recv(100)
    assert request(console.http_port, "/healthz").status == 200
    for connection in stalled:
        connection.close()


def test_a_node_shows_a_transfer_the_leaders_death_and_the_loss_of_the_quorum(page, three_consoles):
    first, (second, watched) = three_consoles.leader(), three_consoles.followers()
    second_id = three_consoles.nodes.index(second) + 1
    redis.Redis(port=watched.port).set("a-key", 1)
    redis.Redis(port=first.port).execute_command("ACL SETUSER watcher on >pw +@all -raft|transfer")
    log_in(page, first.url, "watcher", "pw")
    expect(page.locator(f"#node-{second_id}")).to_be_visible()
    expect(page.get_by_role("button", name="Make leader")).to_have_count(0)
    page.goto("about:blank")
    page.context.clear_cookies()
    open_console(page, first.url)
    page.get_by_role("button", name=f"Make leader: node {second_id}").click()
    wait_until("leadership has moved", lambda: is_leader(second.port))

    open_console(page, watched.url)
    version = Client(second.port).info("steadfast_version")
    expect(page.locator(f"#node-{second_id} td")).to_have_text(["Leader", "Healthy", version, "0", "Make leader"])
    expect(page.locator(f"#node-{second_id}")).to_contain_text(f"127.0.0.1:{second.port}")
    expect(page.locator("#tolerated")).to_have_text("1")
    second.kill()
    leader = shown_leader(page, other_than=second_id)
    expect(page.locator("#status")).to_have_text("Degraded")
    expect(page.locator(f"#node-{second_id}")).to_contain_text("Down")
    expect(page.locator("#tolerated")).to_have_text("0")
    # Both remaining nodes have this warning, and the console lists it once.
    expect(page.locator("#problems p", has_text="Start the nodes that are down")).to_have_count(1)
    expect(page.locator(".events li").first).to_contain_text(f"Node {leader} leads term")

    first.kill()
    expect(page.locator("#status")).to_have_text("Critical")
    wait_until("the node knows no leader", lambda: Client(watched.port).info("raft_leader_id") == "0")
    page.goto(f"{watched.url}/keys")
    expect(page.locator("#content")).to_contain_text(re.compile("may be out of date.*a-key"))


def test_killing_the_leader_from_the_page_loses_no_write(page, dev):
    def acknowledged():
        return int(page.locator("#acknowledged").inner_text().replace(",", ""))

    open_console(page, dev.url)
    expect(page.locator("#status")).to_have_text("Healthy")
    expect(page.locator("#acknowledged")).not_to_have_text("0")
    killed = shown_leader(page)
    page.get_by_role("button", name=f"Kill node {killed}").click()
    leader = shown_leader(page, other_than=killed)
    expect(page.locator(f"#node-{killed}")).to_contain_text("Stopped")
    expect(page.locator(".events")).to_contain_text(f"Node {leader} leads term")
    before = acknowledged()
    wait_until("the demo writes again", lambda: acknowledged() > before + 100)
    expect(page.locator("#lost")).to_have_text("0")

    page.get_by_role("button", name=f"Pause node {leader}").click()
    expect(page.locator("#status")).to_have_text("Critical")
    page.get_by_role("button", name=f"Resume node {leader}").click()
    page.get_by_role("button", name=f"Restart node {killed}").click()
    expect(page.locator("#status")).to_have_text("Healthy")
    expect(page.locator("#lost")).to_have_text("0")
    follow(page, "Prompt")  # needs no password under `steadfast dev`
    assert run_at_prompt(page, "DECRBY demo:counter 7").startswith("(integer)")
    follow(page, "Overview")
    expect(page.locator("#lost")).to_have_text("7")


def test_only_a_user_who_may_shut_down_controls_processes(page, dev):
    redis.Redis(port=dev.port).execute_command("ACL SETUSER", "watcher", "on", ">pw", "+@all", "-shutdown")
    log_in(page, dev.url, "watcher", "pw")
    expect(page.get_by_role("button", name="Make leader: node 1")).to_be_visible()
    expect(page.get_by_role("button", name="Kill node 1")).to_have_count(0)
    form = {"token": page.locator("[name=token]").first.input_value(), "node": "1", "action": "kill"}
    page.request.post(f"{dev.url}/process", form=form, headers={"Origin": dev.url})
    assert redis.Redis(port=dev.port).ping()


def test_a_deleted_user_cannot_control_processes_by_using_up_connections(page, dev):
    clients = [redis.Redis(port=dev.port + offset, single_connection_client=True) for offset in range(3)]
    clients[0].execute_command("ACL SETUSER", "operator", "on", ">pw", "+@all")
    log_in(page, dev.url, "operator", "pw")
    expect(page.get_by_role("button", name="Kill node 1")).to_be_enabled()
    form = {"token": page.locator("[name=token]").first.input_value(), "node": "1", "action": "kill"}
    page.goto("about:blank")  # a refresh would end the session
    clients[0].acl_deluser("operator")
    for client in clients:
        client.config_set("maxclients", 1)
    page.request.post(f"{dev.url}/process", form=form, headers={"Origin": dev.url})
    assert clients[0].ping()


def test_one_hung_node_does_not_hide_the_others(page, dev):
    os.kill(redis.Redis(port=dev.port).info()["process_id"], signal.SIGSTOP)
    open_console(page, dev.url)
    expect(page.locator("#status")).to_have_text("Degraded")
    assert page.goto(f"{dev.url}/keys").ok


def test_the_overview_shows_limits_and_what_happened_before_it_was_opened(page, start_console):
    node = start_console("--maxmemory", "8mb", "--maxmemory-policy", "allkeys-lru")

    def intervals():
        return node.client.execute_command("INSPECT SAMPLES HOUR")

    wait_until("the node takes samples", intervals)
    for number in range(300):
        node.client.set(number, "v" * 500_000)
    evicted = node.client.info()["evicted_keys"]
    wait_until("the samples have all evictions", lambda: sum(row[8] for row in intervals()) >= evicted > 0)
    open_console(page, node.url)
    expect(page.locator("figure", has_text="Evictions")).to_contain_text(re.compile(r"peak [\d.]*[1-9].*−60 min"))
    expect(page.locator("figure", has_text="Write latency")).to_contain_text(re.compile(r"peak [\d.,]+ ms.*p50.*p99"))
    expect(page.locator("#resources")).to_contain_text(re.compile(r"of 8\.0 MB.*Compression saves [\d.]+ MB.*Process memory.*Disk\d+\.\d MB of .* free"))
    expect(page.locator(".summary").first).to_contain_text(f"127.0.0.1:{node.port}")
    assert page.locator(".topology").count() == 0


def test_every_node_shows_the_last_stored_backup(page, three_consoles, binary, tmp_path):
    source, other, _ = three_consoles.nodes
    back_up = [binary, "backup", "--port", str(source.port)]
    assert subprocess.run([*back_up, "/dev/full"], check=False).returncode == 1
    assert Client(source.port).info("backup_last_time") == "0"
    open_console(page, other.url)
    expect(page.locator("#backup")).to_contain_text("None known")
    subprocess.run([*back_up, tmp_path / "backup.rdb"], check=True)
    expect(page.locator("#backup")).to_contain_text(re.compile(r"\d s ago"))


def test_the_tree_counts_every_key_and_filters_by_type(page, console):
    client = console.client
    for batch in range(3):
        client.mset({f"cache:{batch}:{number}": "x" for number in range(10_000)})
    client.mset({f"user:{number}:name": "x" for number in range(5000)})
    client.rpush("cache:1:large", *[b"x" * 100_000] * 30)
    client.hset("settings", "a", 1)
    open_console(page, f"{console.url}/keys")
    expect(page.locator("#total")).to_contain_text("35,002 keys")
    tree = page.get_by_role("rowheader").filter(has_not_text=re.compile(r"\*$|^All keys$"))  # without the report by prefix
    expect(tree).to_have_text(["cache:…", "user:…", "Keys at this level", "settings"])
    expect(cells(page, "cache:…").first).to_have_text("30,001")
    follow(page, "cache:…")
    follow(page, "cache:1:…")
    expect(page.get_by_role("rowheader").first).to_have_text("cache:1:large")
    page.get_by_label("Type").select_option("list")
    follow(page, "Search", "button")
    expect(page.locator("#total")).to_have_text(f"1 key, {client.memory_usage('cache:1:large') / 2**20:.1f} MB")
    page.goto(f"{console.url}/keys?prefix=user:")
    expect(page.locator("#total")).to_contain_text("5,000 keys")
    expect(cells(page, "Other prefixes").first).to_have_text(re.compile(r"4,[89]\d\d"))


def test_many_similar_keys_do_not_hide_locks_and_queues(page, console):
    with console.client.pipeline(transaction=False) as pipeline:
        pipeline.mset({f"cache:{number}": 1 for number in range(40_000)})
        for number in range(600):
            pipeline.set(f"app:session:{number}", "x" * 100, nx=True, ex=600)
            pipeline.set(f"{number:x}-token", "x" * 100, nx=True, ex=86_400)
            pipeline.rpush(f"chat_{number}", "x" * 100)
        pipeline.set("app:lock:report", 1, nx=True, ex=600).set("mutex", 1, nx=True, ex=600).rpush("celery", 1).execute()
    open_console(page, f"{console.url}/locks")
    expect(page.get_by_role("link", name="app:session:* (600)")).to_be_visible()
    # The page shows three keys of each large group. Tokens with and without digits are separate groups.
    for region, first, large_groups in [("Locks", ["app:lock:report", "mutex"], 3), ("Queues", ["celery"], 1)]:
        names = page.get_by_role("region", name=region).get_by_role("rowheader").all_inner_texts()
        assert names[:len(first)] == first and len(names) == len(first) + 3 * large_groups
    follow(page, "app:session:* (600)")
    assert page.get_by_role("rowheader").count() > 3
    for letters in itertools.product("abcd", repeat=3):
        console.client.set(f"account:{''.join(letters)}:session", "x" * 100, nx=True, ex=600)
    page.goto(f"{console.url}/locks")
    expect(page.get_by_role("link", name="account:* (64)")).to_be_visible()
    expect(page.get_by_role("rowheader")).to_contain_text(["app:lock:report", "mutex", "celery"])


def test_indexes_can_be_queried_and_vectors_and_json_are_formatted(page, console):
    client = console.client
    client.execute_command(*"FT.CREATE docs PREFIX 1 doc: SCHEMA body TEXT v VECTOR FLAT 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC L2".split())
    for number in range(13):
        client.hset(f"doc:{number}", mapping={"body": "refund" if number else f"rare {SCRIPT}", "v": struct.pack("<2e", 0.5, -2)})
    client.mset({"embedding": struct.pack("<3f", 0.1, -0.25, 3), "session": '{"id":12345678901234567890,"roles":["a"]}'})
    open_console(page, f"{console.url}/indexes")
    expect(cells(page, "docs")).to_contain_text(["doc:*", "2 × FLOAT16", "13"])
    for query, text in [("@nothing:[", "returned an error"), ("refund", "12 matches"), ("rare", SCRIPT)]:
        page.get_by_label("Query").fill(query)
        follow(page, "Search", "button")
        expect(page.get_by_role("region", name="Results")).to_contain_text(text)
    follow(page, "doc:0")
    expect(page.locator("summary")).to_have_text("2 × FLOAT16 0.5, -2.0")
    page.goto(f"{console.url}/key?name=embedding")
    expect(page.locator("summary")).to_have_text("probably 3 × FLOAT32 0.1, -0.25, 3.0")
    page.goto(f"{console.url}/key?name=session")
    assert page.locator("pre").inner_text() == '{\n  "id": 12345678901234567890,\n  "roles": [\n    "a"\n  ]\n}'
    client.execute_command("ACL SETUSER default -ft.search")
    page.goto(f"{console.url}/indexes?index=docs&query=refund")
    expect(page.get_by_role("region", name="Results")).to_contain_text("NOPERM")


# The command that creates the data, the page, the link, the user's input, and a script that returns true only after the action.
ACTIONS = {
    "delete": ("SET k v", "/key?name=k", "Delete key", None, "r('EXISTS', 'k') == 0"),
    "expire": ("SET k v", "/key?name=k", "Expire key", "5000", "r('TTL', 'k') > 4000"),
    "persist": ("SET k v EX 5000", "/key?name=k", "Expire key", "", "r('TTL', 'k') == -1"),
    "string": ("SET k v EX 5000", "/key?name=k", "Edit key", "a\nb\\x00", r"r('GET', 'k') == 'a\nb\0' and r('TTL', 'k') > 0"),
    "json": ("JSON.SET k $ [1]", "/key?name=k", "Edit key", "[1, 2]", "r('JSON.GET', 'k') == '[1,2]'"),
    "field": ("HSETEX k EX 5000 FIELDS 1 f v", "/key?name=k", "Edit f", "new",
              "r('HGET', 'k', 'f') == 'new' and r('HTTL', 'k', 'FIELDS', 1, 'f')[1] > 0"),
    "element": ("RPUSH k a b", "/key?name=k", "Edit 1", "c", "table.concat(r('LRANGE', 'k', 0, -1)) == 'ac'"),
    "member": ("SADD k a", "/key?name=k", "Edit a", "b", "table.concat(r('SMEMBERS', 'k')) == 'b'"),
    "score": ("ZADD k 1 a", "/key?name=k", "Edit a", "2.5", "r('ZSCORE', 'k', 'a') == '2.5'"),
    "release": ("BSETNX k holder 5000000 0", "/locks", "Release k", None, "r('EXISTS', 'k') == 0"),
    "retry": ("RPUSH k:dead a b c", "/key?name=k:dead", "Retry 1", None,
              "r('LINDEX', 'k', 0) == 'b' and table.concat(r('LRANGE', 'k:dead', 0, -1)) == 'ac'"),
}


def check_action(page, node, path, link, value, is_done):
    """Checks that an action needs the permission, a password, the session's token and a confirmation, and then works."""
    log_in(page, node.url, "reader", "pw")
    assert page.goto(node.url + path).ok and "/action" not in page.content()
    log_in(page, node.url, "admin", "pw")
    page.goto(node.url + path)
    follow(page, link)
    node.client.execute_command("ACL SETUSER admin -@write -client|kill")
    confirm(page, value)
    expect(page.get_by_role("alert")).to_contain_text("Nothing was changed. NOPERM")
    node.client.execute_command("ACL SETUSER admin +@all")
    form = page.locator(".confirm").evaluate("form => Object.fromEntries(new FormData(form))") | ({} if value is None else {"value": value})
    for token, origin in [("guessed", node.url), (form["token"], "http://evil.example")]:
        assert page.request.post(f"{node.url}/action", form=form | {"token": token}, headers={"Origin": origin}).status == 403
    node.client.execute_command("ACL SETUSER admin nopass")
    confirm(page, value)
    expect(page.get_by_role("alert")).to_contain_text("read-only")
    read_only = page.request.get(node.url + path)
    assert read_only.ok and "/action" not in read_only.text()
    node.client.execute_command("ACL SETUSER admin >pw")
    assert not is_done()
    confirm(page)  # the form has kept the input
    expect(page.get_by_role("status")).to_be_visible()
    assert is_done()


@pytest.mark.parametrize("name", ACTIONS)
def test_an_action_on_a_key(page, admin, name):
    setup, path, link, value, condition = ACTIONS[name]
    admin.client.execute_command(*setup.split())
    check_action(page, admin, path, link, value, lambda: admin.client.eval(f"local r = redis.call return {condition}", 0))


def test_disconnecting_a_client(page, admin):
    victim = redis.Redis(port=admin.port, single_connection_client=True)
    number = victim.client_id()
    check_action(page, admin, "/clients", f"Disconnect {number}", None, lambda: not admin.client.client_list(client_id=[str(number)]))


def test_an_action_fails_if_its_subject_has_changed(page, admin):
    client = admin.client
    for name, changes in [("string", ["SET k other"]), ("string", ["DEL k"]), ("element", ["LPUSH k x"]), ("retry", ["LPOP k:dead"]),
                          ("persist", ["DEL k"]), ("retry", ["SET k string"]), ("release", ["DEL k", "SET k holder NX EX 5000"])]:
        setup, path, link, value, _ = ACTIONS[name]
        client.delete("k", "k:dead")
        client.execute_command(*setup.split())
        page.goto(admin.url + path)
        follow(page, link)
        for change in changes:
            client.execute_command(*change.split())
        before = client.dump("k"), client.dump("k:dead")
        confirm(page, value)
        expect(page.get_by_role("alert")).to_contain_text("Nothing was changed")
        assert (client.dump("k"), client.dump("k:dead")) == before


def test_saving_an_unedited_value_changes_no_byte(page, admin):
    for value in [b"\n\r\n\\x41\\\\n</textarea>&amp;\xc2\xa0 " + bytes(range(256)), b"\xff" * 16_384, b""]:
        admin.client.set(b"\r\n\xff", value)
        page.goto(admin.url + r"/key?name=\x0d\x0a\xff")
        follow(page, "Edit key")
        confirm(page)
        expect(page.get_by_role("status")).to_contain_text("replaced")
        assert admin.client.get(b"\r\n\xff") == value


def test_a_retry_on_a_full_node_loses_no_job(page, admin):
    client = admin.client
    client.execute_command("QUEUE SET jobs DEADLETTER failed")
    client.rpush("failed", "x" * 900_000)
    client.set("filler", "x" * 3_000_000)
    page.goto(f"{admin.url}/key?name=failed")
    follow(page, "Retry 0")
    client.config_set("maxmemory", "2mb")
    confirm(page)
    expect(page.get_by_role("alert")).to_contain_text("OOM")
    assert (client.llen("failed"), client.llen("jobs")) == (1, 0)
    client.config_set("maxmemory", 0)
    confirm(page)
    assert (client.llen("failed"), client.llen("jobs")) == (0, 1)


def test_the_console_of_a_shard_maps_the_slots_and_survives_another_shard(page, shards):
    expect(page.get_by_label("All shards")).to_contain_text("No slots are assigned")
    shards.create()
    expect(page.locator("#shard-b")).to_have_text(f"b8192-16383 (8,192)Healthy127.0.0.1:{shards.ports[1]}1 of 1")
    expect(page.locator(".slot-map text")).to_have_text(["a", "b"])
    for path in PAGES:
        assert page.goto(shards.url + path).status == 200
        expect(page.locator("#scope")).to_have_text("All shards" if path == "/indexes" else "Shard a")

    own, other = (shard.key("doc:") for shard in shards)
    redis.Redis(port=shards.ports[0]).execute_command("FT.CREATE docs SCHEMA title TEXT")
    for port, key in zip(shards.ports, (own, other), strict=True):
        redis.Redis(port=port).hset(key, "title", "refund")
    page.goto(f"{shards.url}/indexes?index=docs&query=refund")
    expect(page.get_by_label("Results")).to_contain_text("2 matches")
    follow(page, other)
    expect(page.locator(".problem")).to_contain_text(re.compile(f"belongs to another shard.*127.0.0.1:{shards.ports[1]}"))

    redis.Redis(port=shards.ports[0]).execute_command("CLUSTER", "MOVESLOTS", "b", "4000-4999,6000")
    page.goto(shards.url)
    expect(page.locator("#shard-b")).to_contain_text("4000-4999, 6000, 8192-16383 (9,193)")
    expect(page.locator(".slot-map text")).to_have_text(["a", "a", "a", "b", "b"])

    shards[1].kill()
    page.goto(f"{shards.url}/key?name={own}")
    expect(page.get_by_label("Value")).to_contain_text("refund")
    page.goto(f"{shards.url}/indexes?index=docs&query=refund")
    expect(page.get_by_label("Results")).to_contain_text("A shard is unavailable")
    page.goto(shards.url)
    expect(page.locator("#shard-b")).to_contain_text("Critical")
    expect(page.locator("#problems")).to_contain_text("no link to or from shard b")
    redis.Redis(port=shards.ports[0]).execute_command("CLUSTER", "MOVESLOTS", "b", "7000-7009")
    expect(page.locator("#shard-a")).to_contain_text("Moving 10 slots to shard b")


def test_a_retry_on_a_shard_does_not_guess_the_queue(page, shards):
    shards.create()
    client, queue = redis.Redis(port=shards.ports[0]), shards[0].key("jobs")
    client.execute_command("QUEUE", "SET", queue)
    client.rpush(queue, "waiting")
    client.rpush(f"{{{queue}}}:dead", "failed")
    page.goto(f"{shards.url}/key?name={{{queue}}}:dead")
    follow(page, "Retry 0")
    expect(page.get_by_label("Queue")).to_have_value("")
    page.goto(f"{shards.url}/locks")
    follow(page, "1")
    follow(page, "Retry 0")
    confirm(page)
    assert client.lrange(queue, 0, -1) == [b"failed", b"waiting"]


def test_the_prompt_runs_commands_as_the_user(page, admin):
    admin.client.rpush("long", *range(50_000))
    follow(page, "Prompt")
    output = run_at_prompt(page, "LRANGE long 0 -1\nDEL long")
    assert "not shown" in output and "were not sent" in output and len(output) < 20_000 and admin.client.exists("long")
    assert run_at_prompt(page, 'SELECT 2\nset "a b" "<b>\\xff"') == "OK\nOK"
    assert run_at_prompt(page, "MGET 'a b' missing") == "1) <b>\\xff\n2) (nil)"
    assert run_at_prompt(page, "MULTI\nINCR n\nLPOP n\nEXEC").startswith("OK\nQUEUED\nQUEUED\n1) (integer) 1\n2) (error) WRONGTYPE")
    page.reload()
    for commands in ["INCR n\nMULTI", "AUTH default x\nINCR n", '"RESET"', "MONITOR"]:
        assert run_at_prompt(page, commands).endswith("No command was run.")
    log_in(page, admin.url, "reader", "pw")
    page.goto(f"{admin.url}/prompt?db=2&commands=INCR+n")
    assert run_at_prompt(page, "GET n\nINCR n").startswith("1\n(error) NOPERM")


def test_without_a_password_only_a_setting_lets_the_prompt_write(page, console, start_console):
    console.client.set("k", "v")
    log_in(page, console.url, "default", "any password is accepted")
    follow(page, "Prompt")
    assert run_at_prompt(page, "GET k\nOBJECT ENCODING k\nPING") == "v\nembstr\nPONG"
    for command in ["DEL k", "EVAL \"redis.call('DEL', 'k')\" 0", "CONFIG SET requirepass x", "ACL SETUSER x on >x +@all", "SHUTDOWN",
                    "ONCE s 1 DEL k", "PUBLISH a b", "CONFIG 'SET' maxmemory 1", 'GET"DEL" k']:
        assert run_at_prompt(page, command).endswith("No command was run."), command
    open_console(page, start_console("--console-writes-without-password", "yes").url + "/prompt")
    assert run_at_prompt(page, "SET k v") == "OK"


def test_the_waiters_of_a_lock_are_listed_in_order(page, console):
    console.client.execute_command("BSETNX", "lock", "holder", 600_000, 0)
    names, waiters = ["zoe", "adam", SCRIPT[:30]], [Client(console.port) for _ in range(3)]
    for blocked, (name, waiter) in enumerate(zip(names, waiters), start=1):
        waiter.send("BSETNX", "lock", name, "600000", "0")
        wait_until("the client waits", lambda: console.client.info()["blocked_clients"] == blocked)
    open_console(page, f"{console.url}/locks")
    expect(page.locator(".line li")).to_have_text(names)


def test_the_documented_viewer_gets_no_button_that_it_may_not_use(page, three_consoles, pytestconfig):
    guide, node = (pytestconfig.rootpath / "../../../docs/console.md").read_text(), three_consoles.leader()
    client = redis.Redis(port=node.port)
    client.execute_command(*re.search(r"^ACL SETUSER viewer.*", guide, re.MULTILINE)[0].split())
    client.set("lock", "holder", nx=True, ex=600)
    log_in(page, node.url, "viewer", "PASSWORD")
    for path in ["/", "/locks", "/clients", "/key?name=lock"]:
        assert page.goto(node.url + path).ok and "/action" not in page.content() and "Make leader" not in page.content(), path
    assert not client.acl_log()
    client.execute_command("ACL SETUSER viewer ~* +del")
    page.reload()
    expect(page.locator(".actions a")).to_have_text(["Delete"])


@pytest.mark.parametrize("command", ["FLUSHALL", "FLUSHDB"])
def test_history_has_its_flush_and_its_size_after_a_restart(page, console, binary, command):
    client = redis.Redis(port=console.port, db=2)
    client.mset({number: os.urandom(1 << 20) for number in range(20)})
    client.save()
    client.execute_command(command)
    client.save()
    console.kill()
    console.start().wait()
    open_console(page, f"{console.url}/history")
    expect(page.locator(".flush")).to_have_count(1)
    assert float(re.search(r"([\d.]+) MB", page.locator(".summary").inner_text())[1]) >= 20
    subprocess.run([binary, *page.locator(".flush code").inner_text().split()[1:]], check=True)
    assert redis.Redis(port=console.port, db=2).dbsize() == 20


def test_the_slow_log_leads_to_its_client_among_many(page, console):
    clients = [Client(console.port) for _ in range(250)]
    for number, client in enumerate(clients):
        client.call("CLIENT", "SETNAME", f"worker-{number}")
    address = re.search(r" addr=(\S+)", clients[240].call("CLIENT", "INFO"))[1]
    clients[240].pipeline([["CONFIG", "SET", "slowlog-log-slower-than", limit] for limit in ("0", "10000000")])
    open_console(page, f"{console.url}/clients")
    names = page.locator("#clients td.key")
    expect(names).to_have_count(200)
    follow(page, "Next page")
    assert names.count() > 50
    with page.expect_navigation():
        page.get_by_role("link", name=address).first.click()
    expect(names).to_have_text(["worker-240"])
    page.get_by_label("Client", exact=True).fill("worker-249")
    follow(page, "Search", "button")
    expect(names).to_have_text(["worker-249"])


def read_all_pages(page):
    text = page.locator("pre.data").text_content()
    while page.get_by_role("link", name="Next page").count():
        follow(page, "Next page")
        text += page.locator("pre.data").text_content()
    return text


@pytest.mark.parametrize("command", ["SET k", "HSET k field", "RPUSH k short", "SADD k short", "ZADD k 1 short 2", "XADD k * field"])
def test_a_long_text_can_be_read_in_whole_characters(page, console, command):
    text = "é€😀" * 9000
    console.client.execute_command(*command.split(), text)
    open_console(page, f"{console.url}/key?name=k")
    assert "\\x" not in page.locator("#content").inner_text()
    if command != "SET k":
        follow(page, "Show all")
    assert read_all_pages(page).removeprefix("field: ").rstrip("\n") == text


@pytest.mark.parametrize(("command", "note"), [("FLUSHALL", "flushed"), ("ACL SETUSER default >pw", "password")])
def test_the_demo_says_why_it_has_stopped(page, dev, command, note):
    open_console(page, dev.url)
    expect(page.locator("#acknowledged")).not_to_have_text("0")
    client = Client(dev.port)
    client.pipeline([command.split(), ["CLIENT", "KILL", "TYPE", "normal"]])
    if note == "password":
        log_in(page, dev.url, "default", "pw")
    expect(page.locator("#demo-note")).to_contain_text(note)
    expect(page.locator("#lost")).to_have_text("0")


@pytest.mark.parametrize("name", ["q:a[1]", r"q:App\Models\User", r"q:App\xab"])
def test_a_name_with_pattern_characters_finds_its_key(page, console, name):
    console.client.rpush(name, "job")
    open_console(page, console.url)
    for path in ("/keys", "/locks"):
        page.goto(console.url + path)
        page.get_by_label("Key pattern").fill(name)
        follow(page, "Search", "button")
        expect(page.get_by_role("rowheader")).to_have_text([name])


def test_a_search_by_name_lists_only_a_lock_as_a_lock(page, console):
    console.client.set("lock[1]", "holder", nx=True, ex=600)
    console.client.set("plain[1]", "value", ex=600)
    open_console(page, f"{console.url}/locks?pattern=lock[1]")
    expect(page.get_by_role("rowheader")).to_have_text(["lock[1]"])
    page.goto(f"{console.url}/locks?pattern=plain[1]")
    expect(page.get_by_role("rowheader")).to_have_count(0)


def test_a_bad_address_gets_a_page_and_a_login_leads_only_to_own_pages(page, admin):
    assert page.goto(f"{admin.url}/keys?db=x").status == 400
    expect(page.get_by_role("heading")).to_have_text("Invalid request")
    for target in ["//evil.example", "/\\evil.example", "http://evil.example", "/\t/evil.example"]:
        response = request(admin.http_port, "/login?" + urlencode({"next": target}), {"user": "admin", "password": "pw"}, {"Origin": admin.url})
        assert response.getheader("Location") == "/"


def test_the_keys_page_shows_misses_by_prefix_and_the_hottest_keys(page, console):
    console.client.mset({"page:1": 1, "page:2": 2})
    console.client.mget("page:1", "page:1", "page:1", "page:3")
    open_console(page, f"{console.url}/keys")
    expect(cells(page, "page:*")).to_have_text(["2", re.compile("B"), "3", "1", "75%", "0"])
    expect(page.get_by_role("region", name="Hottest keys").get_by_role("link")).to_have_text(["page:1", "page:3"])


@pytest.mark.parametrize("route", ["https", "proxy", "https-proxy"])
def test_a_link_a_login_and_an_edit_work_over_https_and_behind_a_proxy(browser, start_console, tmp_path, route):
    authority = Authority(tmp_path, "console")
    tls = ["--tls-port", free_port(), "--tls-cert-file", authority.server.certificate, "--tls-key-file", authority.server.key]
    node = start_console("--console", "yes", "--console-hosts", "cache.example", *tls, "--tls-auth-clients", "no")
    node.client.config_set("requirepass", "pw")

    class Forward(BaseHTTPRequestHandler):
        def forward(self):
            upstream = http.client.HTTPConnection("127.0.0.1", node.http_port)
            body = self.rfile.read(int(self.headers["Content-Length"] or 0))
            upstream.request(self.command, self.path, body, {**self.headers, "X-Forwarded-For": REMOTE})
            response = upstream.getresponse()
            self.send_response_only(response.status)
            for header in response.getheaders():
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(response.read())

        do_GET = do_POST = forward

    client = redis.Redis(port=node.port, password="pw", db=3)
    client.set("a key", "old")
    with ThreadingHTTPServer(("127.0.0.1", 0), Forward) as proxy, browser.new_context(ignore_https_errors=True) as context:
        if route == "https-proxy":
            server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            server.load_cert_chain(*authority.server)
            proxy.socket = server.wrap_socket(proxy.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        page, port = context.new_page(), node.http_port if route == "https" else proxy.server_port
        page.goto(f"{'http' if route == 'proxy' else 'https'}://cache.example:{port}/key?db=3&name=a+key")
        for password in ("wrong", "pw"):
            page.get_by_label("Password").fill(password)
            follow(page, "Log in", "button")
        follow(page, "Edit key")
        confirm(page, "new")
        assert client.get("a key") == b"new" and context.cookies()[0]["secure"] == (route != "proxy")
        proxy.shutdown()
