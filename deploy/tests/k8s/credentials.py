"""Creates the Secrets for tokens and TLS."""

import os
import re
import shlex
import subprocess
import tempfile
from pathlib import Path

from .manual import procedure
from .release import Release
from .terminal import Terminal


def run_image(release: Release, arguments: list[str]) -> None:
    """Runs the image to its end in the pod `token`."""
    release.create_pod("token", {"image": os.environ["IMAGE"], "args": arguments})
    release.kubectl("wait", "pod/token", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=180s")


def without_docker(release: Release, script: str) -> str:
    """Runs the script's `docker run` as a pod, and replaces it with a command that prints the pod's output."""
    [(line, arguments)] = re.findall(r"(docker run --rm \S+ ([^|]+))", script)
    run_image(release, shlex.split(arguments))
    return script.replace(line, "kubectl logs token ")


def create_token(release: Release) -> str:
    """Creates an admin token, and the Secrets `access` and `token` for it."""
    run_image(release, ["token", "create", "test", "--rights=admin", "--file=-"])
    token, entry = release.kubectl("logs", "token").split("\n", 1)
    release.create("Secret", "access", stringData={"access.toml": entry})
    release.create("Secret", "token", stringData={"token": token})
    return token


def add_token(terminal: Terminal) -> str:
    """Adds an admin token to the terminal's access.toml, and uploads that, as the manual says. Returns the token."""
    token, entry = terminal.run(procedure("k8s-new-token")).split("\n", 1)
    file = terminal.directory / "access.toml"
    file.write_text(f"{file.read_text()}\n{entry}")
    terminal.run(procedure("k8s-write-access"))
    return token


def new_certificate(options: str, files: dict[str, str]) -> dict[str, str]:
    """Runs openssl in a directory with these files. Returns tls.crt and tls.key by name."""
    line = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -keyout tls.key -out tls.crt {options}"
    with tempfile.TemporaryDirectory() as directory:
        for name, text in files.items():
            Path(directory, name).write_text(text)
        subprocess.run(line.split(), cwd=directory, check=True, capture_output=True)
        return {name: Path(directory, name).read_text() for name in ("tls.crt", "tls.key")}


class Authority:
    """A self-signed CA."""

    def __init__(self, name: str) -> None:
        self.files = new_certificate(f"-subj /CN={name} -addext keyUsage=critical,keyCertSign", {})
        self.certificate = self.files["tls.crt"]

    def issue(self, *names: str, usages: str = "clientAuth") -> dict[str, str]:
        options = (
            "-subj /CN=test -CA ca.crt -CAkey ca.key -addext basicConstraints=critical,CA:FALSE"
            f" -addext extendedKeyUsage={usages} -addext subjectAltName={','.join(f'DNS:{name}' for name in names)}"
        )
        return new_certificate(options, {"ca.crt": self.certificate, "ca.key": self.files["tls.key"]})

    def issue_for_nodes(self, release: Release) -> dict[str, str]:
        return self.issue(f"trellis-peers.{release.namespace}.svc", "trellis", "localhost", usages="serverAuth,clientAuth")


def create_certificates(release: Release) -> Authority:
    """Creates the Secret `tls`, and returns its CA."""
    authority = Authority("nodes")
    release.create("Secret", "tls", stringData={"ca.crt": authority.certificate, **authority.issue_for_nodes(release)})
    return authority
