"""The kinds of certificates that nodes and tools accept. `openssl verify` shows what Redis and redis-cli would do."""

import itertools
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from harness.datasets import run_tool
from harness.processes import free_port

P256 = "ec -pkeyopt ec_paramgen_curve:P-256"
P521 = "ec -pkeyopt ec_paramgen_curve:P-521"
V1 = None
CA = ""  # the default extensions of `openssl req -x509`
NOT_CA = "-addext basicConstraints=CA:FALSE"

# Each chain starts with the trusted certificate, and ends with the presented one.
ACCEPTED = {
    "self-signed": [CA],
    "self-signed-not-ca": [NOT_CA],
    "self-signed-v1": [V1],
    "v1": [CA, V1],
    "v1-of-v1": [V1, V1],
    "marked-as-ca": [CA, CA],
    "intermediate": [CA, CA, V1],
}
REJECTED = {
    "issued-by-leaf": [CA, NOT_CA, V1],
    "issued-by-v1-leaf": [CA, V1, V1],
    "issued-by-trusted-leaf": [NOT_CA, V1],
    "too-long": ["-addext basicConstraints=CA:TRUE,pathlen:0", CA, V1],
    "issuer-must-not-sign": [CA, "-addext keyUsage=digitalSignature", V1],
    "other-purpose": [CA, "-addext extendedKeyUsage=codeSigning"],
    "issuer-for-other-purpose": [CA, "-addext extendedKeyUsage=codeSigning", V1],
    "unknown-extension": [CA, "-addext 1.2.3.4=critical,ASN1:NULL"],
    "excluded-name": ["-addext nameConstraints=permitted;DNS:example.org", "-addext subjectAltName=DNS:localhost"],
}


def openssl(line):
    subprocess.run(["openssl", *line.split()], capture_output=True, check=True)


@pytest.fixture
def create_chain(require, tmp_path):
    """A function that creates a chain. It returns the paths of the first certificate, of the rest, and of the last key."""
    require("openssl")
    numbers = itertools.count()

    def create(chain, first_key=P256, expired_depth=None):
        names = [tmp_path / f"certificate-{next(numbers)}" for _ in chain]
        for depth, (name, extensions) in enumerate(zip(names, chain, strict=True)):
            request = f"req -newkey {P256 if depth else first_key} -nodes -subj /CN=level-{depth} -keyout {name}.key"
            issuer = f"-CA {names[depth - 1]} -CAkey {names[depth - 1]}.key" if depth else ""
            if extensions is V1:
                openssl(f"{request} -out {name}.csr")
                days = -1 if depth == expired_depth else 2
                openssl(f"x509 -req -in {name}.csr -days {days} -out {name} {issuer or f'-key {name}.key'}")
                assert "Version: 1" in run_tool("openssl", "x509", "-text", "-in", name).stdout, "this test needs OpenSSL 3.0"
            else:
                openssl(f"{request} -x509 -out {name} {issuer} {extensions}")
        presented = names[-1].with_suffix(".chain")
        presented.write_text("".join(name.read_text() for name in reversed(names[1:] or names)))
        return names[0], presented, names[-1].with_suffix(".key")

    return create


@pytest.fixture
def serve(start_node):
    """A function that starts a node, and returns the flags that connect to its TLS port with the node's own certificate."""

    def start(ca, certificate, key, *flags):
        port = free_port()
        start_node("--tls-port", port, "--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", ca, *flags)
        return ["-p", port, "--tls", "--cert", certificate, "--key", key]

    return start


@pytest.fixture
def ping(binary):
    def run(*flags):
        result = run_tool(binary, "cli", *flags, "ping")
        return (result.stdout + result.stderr).strip()

    return run


def openssl_accepts(ca, certificate):
    return run_tool("openssl", "verify", "-purpose", "sslserver", "-CAfile", ca, "-untrusted", certificate, certificate).returncode == 0


@pytest.fixture
def assert_rejected(serve, ping):
    def check(ca, certificate, key):
        assert not openssl_accepts(ca, certificate)
        flags = serve(ca, certificate, key, "--tls-auth-clients", "optional")
        anonymous = flags[:3]
        assert ping(*anonymous, "--insecure") == "PONG"
        assert "certificate" in ping(*anonymous, "--cacert", ca), "the tool must reject the server"
        assert ping(*flags, "--insecure") != "PONG", "the node must reject the client"

    return check


@pytest.mark.parametrize("name", ACCEPTED)
def test_certificate_is_accepted_only_from_the_trusted_key(create_chain, serve, ping, assert_rejected, name):
    ca, certificate, key = create_chain(ACCEPTED[name])
    assert openssl_accepts(ca, certificate)
    for protocol in ("TLSv1.2", "TLSv1.3"):
        assert ping(*serve(ca, certificate, key, "--tls-protocols", protocol), "--cacert", ca) == "PONG"
    assert_rejected(ca, *create_chain(ACCEPTED[name])[1:])  # the same names, but other keys


@pytest.mark.parametrize("name", REJECTED)
def test_restrictions_of_a_chain_are_enforced(create_chain, assert_rejected, name):
    assert_rejected(*create_chain(REJECTED[name]))


@pytest.mark.parametrize(("chain", "depth"), [([V1], 0), ([V1, V1], 0), ([V1, V1], 1)])
def test_expired_certificate_is_rejected(create_chain, assert_rejected, chain, depth):
    assert_rejected(*create_chain(chain, expired_depth=depth))


@pytest.mark.parametrize("key_type", ["rsa:2048", "ed25519", "ec -pkeyopt ec_paramgen_curve:P-384"])
def test_backup_and_restore_accept_a_self_signed_certificate(binary, create_chain, serve, tmp_path, key_type):
    ca, certificate, key = create_chain([CA], key_type)
    flags = serve(ca, certificate, key)
    for tool in ("backup", "restore"):
        result = run_tool(binary, tool, tmp_path / "backup.rdb", *flags, "--cacert", ca)
        assert result.returncode == 0, result.stderr


@pytest.mark.parametrize(
    ("chain", "is_accepted"),
    [([CA], True), (["-addext subjectAltName=IP:127.0.0.1"], True), (["-addext subjectAltName=DNS:other"], False), ([CA, CA], False)],
)
def test_bucket_certificate_must_name_the_host_or_be_the_ca(binary, create_chain, chain, is_accepted):
    ca, certificate, key = create_chain(chain)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    with HTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        variables = {"AWS_ENDPOINT_URL": f"https://127.0.0.1:{server.server_port}", "AWS_CA_BUNDLE": str(ca)}
        result = subprocess.run([binary, "check", "s3://bucket/file"], env=variables, capture_output=True, text=True, timeout=60)
        server.shutdown()
    assert ("the server replied 501" if is_accepted else "AWS_CA_BUNDLE") in result.stderr


def test_system_certificates_need_the_host_name(create_chain, serve, ping, monkeypatch, tmp_path):
    ca, certificate, key = create_chain(["-addext subjectAltName=DNS:node.example"])
    flags = serve(ca, certificate, key)
    monkeypatch.setenv("SSL_CERT_FILE", str(ca))
    assert ping(*flags, "--sni", "node.example") == "PONG"
    assert "for a different host" in ping(*flags)
    (tmp_path / "empty").mkdir()
    assert "no trusted CA" in ping(*flags, "--cacertdir", tmp_path / "empty")


@pytest.mark.parametrize(
    ("key_type", "name"), [(P521, "ECDSA with P-521"), ("ed448", "Ed448"), ("rsa:1024", "RSA with 1024 bits"), ("rsa-pss", "RSA-PSS")]
)
def test_unsupported_key_type_is_named(binary, create_chain, serve, ping, tmp_path, key_type, name):
    message = f"unsupported key type {name}"
    ca, certificate, key = create_chain([CA, NOT_CA], key_type)
    flags = serve(ca, certificate, key)
    assert message in ping(*flags, "--cacert", ca)
    assert message in ping(*flags[:3], "--insecure", "--cert", ca, "--key", f"{ca}.key")
    files = ["--tls-cert-file", ca, "--tls-key-file", f"{ca}.key", "--tls-ca-cert-file", ca]
    result = run_tool(binary, "server", "--dir", tmp_path / "data", "--port", 0, "--tls-port", free_port(), *files)
    assert message in result.stdout + result.stderr
