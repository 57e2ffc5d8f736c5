"""A cluster that requires signatures, behind HAProxy."""

import itertools
import json
import os
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import boto3
from botocore.config import Config

HOST = "127.0.0.1"
REGION = "us-east-1"
ACCOUNT = "000000000000"
# The protocol that the clients speak. See run.sh.
PROTOCOL = os.environ.get("SQS_PROTOCOL", "json")

# boto3 generates its client classes at run time.
Client = Any

# Below the ephemeral range, so that no outgoing connection takes the port of a stopped node.
_ports = itertools.count(20_000)
_key_numbers = itertools.count(1)


def wait_for[T](what: str, predicate: Callable[[], T | None], timeout: float = 30) -> T:
    """Returns the first true result of `predicate`."""
    deadline = time.monotonic() + timeout
    while not (result := predicate()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {timeout} s for {what}")
        time.sleep(0.05)
    return result


def free_port() -> int:
    while True:
        port = next(_ports)
        with socket.socket() as probe:
            try:
                probe.bind((HOST, port))
            except OSError:
                continue
        return port


def _get(url: str) -> str | None:
    try:
        with urllib.request.urlopen(url, timeout=5) as response:
            return str(response.read().decode())
    except OSError:
        return None


def _inherited_environment() -> dict[str, str]:
    # Trellis reads settings from variables with this prefix.
    return {name: value for name, value in os.environ.items() if not name.startswith("TRELLIS_")}


def _use_attribute_names(params: dict[str, Any], **_: object) -> None:
    """The model of the Query protocol is older than the parameter MessageSystemAttributeNames."""
    if "MessageSystemAttributeNames" in params:
        params["AttributeNames"] = [*params.get("AttributeNames", []), *params.pop("MessageSystemAttributeNames")]


def _add_empty_lists(model: Any, parsed: dict[str, Any], **_: object) -> None:
    """XML cannot represent the empty lists that a JSON response has."""
    for name in {"Successful", "Failed", "Results", "queueUrls"}.intersection(model.output_shape.members if model.output_shape else ()):
        parsed.setdefault(name, [])


@dataclass(frozen=True)
class Key:
    id: str
    secret: str
    name: str = ""


@dataclass
class Node:
    name: str
    data: Path
    log: Path
    beanstalk: tuple[str, int] = field(default_factory=lambda: (HOST, free_port()))
    peer_port: int = field(default_factory=free_port)
    admin_port: int = field(default_factory=free_port)
    api_port: int = field(default_factory=free_port)
    # These override the cluster's settings at the next start. An empty value omits the setting.
    settings: dict[str, str] = field(default_factory=dict)
    process: subprocess.Popen[bytes] | None = None

    @property
    def api(self) -> str:
        return f"http://{HOST}:{self.api_port}"

    @property
    def admin(self) -> str:
        return f"http://{HOST}:{self.admin_port}"

    @property
    def peer(self) -> str:
        return f"{HOST}:{self.peer_port}"


class Cluster:
    key: Key
    admin_token: str

    def __init__(self, binary: Path, directory: Path, nodes: int = 3, settings: dict[str, str] | None = None, port: int = 0) -> None:
        self.binary = binary
        self.directory = directory
        self.settings = settings or {}
        self.access_file = directory / "access.toml"
        self.nodes = [Node(f"n{i}", directory / f"n{i}", directory / f"n{i}.log") for i in range(nodes)]
        self.endpoint = f"http://{HOST}:{port or free_port()}"
        # The action and the error code, if any, of each response to a client of this cluster.
        self.calls: set[tuple[str, str | None]] = set()
        self._statistics = f"http://{HOST}:{free_port()}"
        self._haproxy: subprocess.Popen[bytes] | None = None
        self._session = boto3.Session(region_name=REGION)

    def __enter__(self) -> Cluster:
        self.directory.mkdir(parents=True, exist_ok=True)
        self.admin_token = ""
        create = ("token", "create", "--rights=admin", f"--file={self.access_file}", "--json")
        self.admin_token = json.loads(self.cli(*create, "admin"))["token"]
        created = json.loads(self.cli(*create, "--sqs", "admin-key"))
        self.key = Key(created["access_key_id"], created["token"], "admin-key")
        try:
            for i in range(len(self.nodes)):
                self.start(i)
            self._start_haproxy()
            self.wait_ready()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self._haproxy:
            self._haproxy.kill()
            self._haproxy.wait()
        for i in range(len(self.nodes)):
            self.kill(i)

    def start(self, i: int) -> None:
        """Returns before the node is ready."""
        node = self.nodes[i]
        settings = {
            "name": node.name,
            "data_dir": str(node.data),
            "port": str(node.beanstalk[1]),
            "peer_listen": node.peer,
            "admin_listen": f"{HOST}:{node.admin_port}",
            "api_listen": f"{HOST}:{node.api_port}",
            "initial_members": ",".join(f"{member.name}={member.peer}" for member in self.nodes),
            "admin_access": str(self.access_file),
            "api_auth": "all",
            **self.settings,
            **node.settings,
        }
        command = [str(self.binary), "serve", *(f"--set={name}={value}" for name, value in settings.items() if value)]
        with node.log.open("ab") as log:
            node.process = subprocess.Popen(command, stdout=log, stderr=log, env=_inherited_environment())

    def kill(self, i: int) -> None:
        node = self.nodes[i]
        if node.process:
            node.process.kill()
            node.process.wait()
            node.process = None

    def wait_ready(self, timeout: float = 60) -> None:
        """Waits until all started nodes are ready, and HAProxy uses exactly those."""
        wait_for("a ready cluster", self._is_ready, timeout)

    def _is_ready(self) -> bool:
        started = [node for node in self.nodes if node.process]
        for node in started:
            if node.process and node.process.poll() is not None:
                raise RuntimeError(f"{node.name} has exited:\n{node.log.read_text()[-4000:]}")
        if any(_get(f"{node.admin}/readyz") is None for node in started):
            return False
        rows = [line.split(",") for line in (_get(f"{self._statistics}/;csv") or "").splitlines()]
        used = {row[1] for row in rows if row[0] == "api" and row[1] != "BACKEND" and row[17] == "UP"}
        return used == {node.name for node in started}

    def _start_haproxy(self) -> None:
        servers = "\n".join(f"    server {node.name} {HOST}:{node.api_port} check port {node.admin_port}" for node in self.nodes)
        configuration = self.directory / "haproxy.cfg"
        configuration.write_text(f"""\
global
    maxconn 400
    nbthread 1
defaults
    mode http
    timeout connect 3s
    timeout check 5s
    timeout client 2m
    timeout server 2m
listen statistics
    bind {self._statistics.removeprefix("http://")}
    stats uri /
listen api
    bind {self.endpoint.removeprefix("http://")}
    balance roundrobin
    option redispatch 1
    # Otherwise the long poll of a client that has left continues, and takes a message.
    option abortonclose
    option httpchk GET /lb
    http-check disable-on-404
    default-server inter 250ms fall 2 rise 1
{servers}
""")
        with (self.directory / "haproxy.log").open("ab") as log:
            self._haproxy = subprocess.Popen(["haproxy", "-db", "-f", str(configuration)], stdout=log, stderr=log)

    def cli(self, *args: str) -> str:
        """Runs `trellis` with the admin token against the started nodes, and returns its standard output."""
        nodes = [node for node in self.nodes if node.process] or self.nodes
        environment = _inherited_environment() | {
            "TRELLIS_API": ",".join(node.api for node in nodes),
            "TRELLIS_ADDR": nodes[0].admin,
            "TRELLIS_TOKEN": self.admin_token,
        }
        result = subprocess.run([str(self.binary), *args], env=environment, capture_output=True, text=True, timeout=120, check=False)
        if result.returncode != 0:
            raise RuntimeError(f"trellis {' '.join(args)} exited with {result.returncode}:\n{result.stdout}{result.stderr}")
        return result.stdout

    def create_key(self, rights: list[str]) -> Key:
        """Creates a replicated key."""
        name = f"key-{next(_key_numbers)}"
        created = json.loads(self.cli("token", "create", name, "--sqs", "--rights", ",".join(rights), "--json"))
        return Key(created["access_key_id"], created["token"], name)

    def client(self, key: Key | None = None, endpoint: str | None = None, **botocore_config: Any) -> Client:
        """Unless `retries` is given, the client does not retry, so that a test sees every error."""
        key = key or self.key
        client = self._session.client(
            "sqs",
            endpoint_url=endpoint or self.endpoint,
            aws_access_key_id=key.id,
            aws_secret_access_key=key.secret,
            config=Config(**{"retries": {"total_max_attempts": 1}, "proxies": {}, **botocore_config}),
        )
        assert client.meta.service_model.protocol == PROTOCOL
        client.meta.events.register("after-call.sqs", self._record)
        if PROTOCOL == "query":
            client.meta.events.register("provide-client-params.sqs.ReceiveMessage", _use_attribute_names)
            client.meta.events.register("after-call.sqs", _add_empty_lists)
        return client

    def _record(self, model: Any, parsed: dict[str, Any], **_: object) -> None:
        self.calls.add((model.name, parsed.get("Error", {}).get("Code")))

    def environment(self) -> dict[str, str]:
        """The variables that direct an SDK in a child process to this cluster. Add them to `os.environ`."""
        return {
            "AWS_ACCESS_KEY_ID": self.key.id,
            "AWS_SECRET_ACCESS_KEY": self.key.secret,
            "AWS_REGION": REGION,
            "AWS_DEFAULT_REGION": REGION,
            "AWS_ENDPOINT_URL": self.endpoint,
            "AWS_ENDPOINT_URL_SQS": self.endpoint,
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        }
