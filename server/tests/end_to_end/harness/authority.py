"""Test certificates, created with the openssl command as an operator would create them."""

import subprocess
from pathlib import Path
from typing import NamedTuple


class Identity(NamedTuple):
    """The paths of a certificate and its private key."""

    certificate: str
    key: str


def _openssl(*arguments):
    result = subprocess.run(["openssl", *arguments], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr


class Authority:
    """A certificate authority (`ca`) and three certificates that it signed: `server`, `client` and `version_1`.

    `version_1` has no extensions, like the X.509 version 1 certificates from Redis's gen-test-certs.sh."""

    def __init__(self, directory, name, server_names="DNS:localhost,IP:127.0.0.1"):
        self._prefix = f"{directory}/{name}-"
        self.ca = Identity(f"{self._prefix}ca.crt", f"{self._prefix}ca.key")
        _openssl("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", f"/CN={name}",
                 "-keyout", self.ca.key, "-out", self.ca.certificate)
        self.server = self._issue("server", f"subjectAltName={server_names}")
        self.client = self._issue("client", "extendedKeyUsage=clientAuth")
        self.version_1 = self._issue("version-1")

    def _issue(self, name, extension=None):
        key, certificate, request, extensions = (f"{self._prefix}{name}.{suffix}" for suffix in ("key", "crt", "csr", "ext"))
        _openssl("req", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={name}", "-keyout", key, "-out", request)
        signing = ["-CA", self.ca.certificate, "-CAkey", self.ca.key, "-CAcreateserial", "-days", "2"]
        if extension:
            Path(extensions).write_text(extension)
            signing += ["-extfile", extensions]
        _openssl("x509", "-req", "-in", request, "-out", certificate, *signing)
        return Identity(certificate, key)
