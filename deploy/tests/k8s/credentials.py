"""Creates the Secrets for tokens and TLS."""

import os
import subprocess
import tempfile
from pathlib import Path

from .release import Release


def create_token(release: Release) -> str:
    """Creates an admin token, and the Secrets `access` and `token` for it."""
    arguments = ["token", "create", "test", "--rights=admin", "--file=-"]
    release.create_pod("token", {"image": os.environ["IMAGE"], "args": arguments})
    release.kubectl("wait", "pod/token", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=180s")
    token, entry = release.kubectl("logs", "token").split("\n", 1)
    release.create("Secret", "access", stringData={"access.toml": entry})
    release.create("Secret", "token", stringData={"token": token})
    return token


def create_certificates(release: Release) -> str:
    """Creates the Secret `tls`, and returns the CA's certificate."""
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30"
    authority = f"{new} -subj /CN=ca -keyout ca.key -out ca.crt -addext keyUsage=critical,keyCertSign"
    node = (
        f"{new} -subj /CN=node -CA ca.crt -CAkey ca.key -keyout tls.key -out tls.crt"
        " -addext basicConstraints=critical,CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth"
        f" -addext subjectAltName=DNS:trellis-peers.{release.namespace}.svc,DNS:trellis"
    )
    with tempfile.TemporaryDirectory() as directory:
        for line in (authority, node):
            subprocess.run(line.split(), cwd=directory, check=True, capture_output=True)
        files = {name: Path(directory, name).read_text() for name in ("ca.crt", "tls.crt", "tls.key")}
    release.create("Secret", "tls", stringData=files)
    return files["ca.crt"]
