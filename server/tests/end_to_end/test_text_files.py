"""Each kind of text file, as editors save it, gives the result of the clean file or a message that names the cause."""

import subprocess

import pytest
import redis

from harness.nodes import Node
from harness.processes import free_port, wait_for_output

SAVED_AS = {
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "utf8-bom": lambda text: text.encode("utf-8-sig"),
    "utf16-le": lambda text: ("\ufeff" + text.replace("\n", "\r\n")).encode("utf-16-le"),
    "utf16-be": lambda text: ("\ufeff" + text).encode("utf-16-be"),
    "no-final-newline": lambda text: text.rstrip("\n").encode(),
}
REFORMATTED = {
    "tabs": lambda text: text.replace(" ", "\t").encode(),
    "trailing-spaces": lambda text: text.replace("\n", "  \n").encode(),
    "upper-case-names": lambda text: "".join(f"{name.upper()} {rest}" for name, rest in split_lines(text)).encode(),
}
PASSWORD = "größe-密码"


def split_lines(text):
    return [line.split(" ", 1) for line in text.splitlines(keepends=True)]


@pytest.fixture
def file(tmp_path):
    """A function that stores bytes under a name and returns the path."""

    def store(name, content):
        (tmp_path / name).write_bytes(content)
        return tmp_path / name

    return store


@pytest.fixture
def refusal(binary, tmp_path):
    """A function that returns the message of a node that must not start."""

    def run(*arguments):
        argv = [binary, "server", *arguments, "--dir", tmp_path / "refused", "--port", str(free_port())]
        result = subprocess.run(argv, capture_output=True, text=True, timeout=60, check=False)
        assert result.returncode != 0
        return result.stderr

    return run


@pytest.fixture(scope="module")
def pem(module_processes, require):
    """The text of a self-signed certificate for 127.0.0.1, and that of its key."""
    require("openssl")
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=node -keyout key -out certificate"
    extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    subprocess.run([*command.split(), *extensions], cwd=module_processes.directory, check=True, capture_output=True)
    return [(module_processes.directory / name).read_text() for name in ("certificate", "key")]


@pytest.mark.parametrize("variant", SAVED_AS | REFORMATTED)
def test_settings_users_and_commands(variant, file, start_node, binary):
    save = (SAVED_AS | REFORMATTED)[variant]
    users = file("users.acl", save(f"user jörg on >{PASSWORD} ~* +@all\n# für die Anwendung\nuser default on nopass ~* +@all\n"))
    node = start_node("--include", file("redis.conf", save(f"maxclients 77\n# größer\naclfile {users}\n")))
    for index, options in enumerate([[], ["--pipe"]], start=3):
        commands = save(f"select {index}\nset schlüssel wert\n")
        # The server reads a piped line only when it ends.
        commands += b"\n" if options and variant == "no-final-newline" else b""
        subprocess.run([binary, "cli", "-p", str(node.port), *options], input=commands, check=True, timeout=60)
        client = redis.Redis(port=node.port, username="jörg", password=PASSWORD, db=index)
        assert client.get("schlüssel") == b"wert"
    assert client.config_get("maxclients") == {"maxclients": "77"}


@pytest.mark.parametrize("variant", SAVED_AS)
def test_password_secret_and_certificates(variant, file, pem, processes, binary, monkeypatch):
    save, tls_port = SAVED_AS[variant], free_port()
    monkeypatch.setenv("REDIS_PASSWORD_FILE", str(file("password", save(PASSWORD + "\n"))))
    members = ",".join(f"{number}=127.0.0.1:{free_port()}" for number in (1, 2))
    certificate, key = (file(name, save(text)) for name, text in zip(("certificate", "key"), pem, strict=True))
    tls = ["--tls-port", tls_port, "--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", certificate]
    # The members form a cluster only if both read the same secret.
    for number, write, flags in [(1, save, [*tls, "--tls-auth-clients", "no"]), (2, str.encode, [])]:
        secret = file(f"secret-{number}", write("ein Geheimnis für alle Mitglieder dieses Clusters\n"))
        node = Node(processes, binary, ["--node-id", number, "--cluster", members, "--cluster-secret-file", secret, *flags]).start()
    wait_for_output(node.process, "Ready to accept")
    trusted = file("trusted", pem[0].encode())
    assert redis.Redis("127.0.0.1", tls_port, password=PASSWORD, ssl=True, ssl_ca_certs=trusted).set("key", "value")


@pytest.mark.parametrize("variant", ["crlf", "utf8-bom", "utf16-le", "utf16-be"])
def test_commands_follow_a_password_in_the_input(variant, start_node, binary):
    node = start_node()
    redis.Redis(port=node.port).config_set("requirepass", PASSWORD)
    for options in ([], ["--pipe"]):
        text = SAVED_AS[variant](f"{PASSWORD}\n" + "incr counter\n" * 100)
        subprocess.run([binary, "cli", "-p", str(node.port), "--askpass", *options], input=text, check=True, timeout=60)
    assert redis.Redis(port=node.port, password=PASSWORD).get("counter") == b"200"


def test_bundle_of_a_bucket_is_read_like_the_others(file, pem, binary, node):
    bundle = file("bundle", (pem[0] + pem[0].replace("CERTIFICATE", "TRUSTED CERTIFICATE")).encode("utf-16"))
    variables = {"AWS_CA_BUNDLE": str(bundle), "AWS_ENDPOINT_URL": f"https://127.0.0.1:{free_port()}"}
    argv = [binary, "backup", "-p", str(node.port), "s3://bucket/backup.rdb"]
    message = subprocess.run(argv, env=variables, capture_output=True, text=True, timeout=60, check=False).stderr
    assert "AWS_CA_BUNDLE" in message and "openssl x509" in message, message


def test_password_of_a_user_need_not_be_utf8(file, start_node):
    node = start_node("--aclfile", file("users.acl", b"user app on >gr\xf6\xdfe +ping\n"))
    assert redis.Redis(port=node.port, username="app", password=b"gr\xf6\xdfe").ping()


@pytest.mark.parametrize(("content", "cause"), [(b"word \n", "ends with a space"), (b"word\nnote\n", "several lines")])
def test_surplus_after_a_password_is_named(content, cause, file, processes, binary, monkeypatch):
    monkeypatch.setenv("REDIS_PASSWORD_FILE", str(file("password", content)))
    wait_for_output(Node(processes, binary).start().process, cause)


@pytest.mark.parametrize(
    ("flag", "content", "causes"),
    [
        ("--include", b"evict-protect-keys a:* # balances\n", ["a comment needs a line of its own"]),
        ("--include", b"port 1\n\xef\xbb\xbftimeout 1\n", ["line 2", "byte-order mark"]),
        ("--include", b"maxclient 1\nport 1\ntimeoutt 1\n", ["`maxclients`", "`timeout`"]),
        ("--include", b"# ours\rrequirepass word\r", ["line 1", "carriage return"]),
        ("--aclfile", b"# ours\ruser default on >word\r", [":1", "carriage return"]),
        ("--aclfile", b"user app on # the application\n", [":1", "a comment needs a line of its own"]),
    ],
)
def test_ambiguous_line_is_named(flag, content, causes, file, refusal):
    message = refusal(flag, file("file", content))
    assert all(cause in message for cause in causes), message


def test_no_certificate_of_a_bundle_is_skipped(file, pem, refusal):
    bundle = file("bundle", (pem[0] + pem[0].replace("CERTIFICATE", "TRUSTED CERTIFICATE")).encode())
    files = ["--tls-cert-file", file("certificate", pem[0].encode()), "--tls-key-file", file("key", pem[1].encode())]
    assert "openssl x509" in refusal("--tls-port", str(free_port()), *files, "--tls-ca-cert-file", bundle)
