"""Clients that cost little CPU time: one thread drives many connections."""

import json
import selectors
import socket
import struct
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any, BinaryIO, TypeVar

HOST = "127.0.0.1"
TIMEOUT_S = 90
# A busy machine causes these, and they say nothing about memory.
TRANSIENT = {"not_serving", "no_majority", "outcome_unknown"}

T = TypeVar("T")


class Failure(Exception):
    pass


def chunks(items: Iterable[T], size: int) -> Iterator[list[T]]:
    rest = iter(items)
    while chunk := list(islice(rest, size)):
        yield chunk


def request(method: str, path: str, body: object = None, headers: str = "") -> bytes:
    text = "" if body is None else json.dumps(body, separators=(",", ":"))
    return f"{method} {path} HTTP/1.1\r\nHost: {HOST}\r\n{headers}Content-Length: {len(text)}\r\n\r\n{text}".encode()


def upgrade(path: str) -> bytes:
    headers = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
    return f"GET {path} HTTP/1.1\r\nHost: {HOST}\r\n{headers}\r\n".encode()


def frame(value: object, padding: int = 0) -> bytes:
    """A WebSocket text frame. Its mask is zero, which leaves the payload as it is."""
    text = json.dumps(value).encode().ljust(padding)
    if len(text) < 126:
        return struct.pack("!BBI", 0x81, 0x80 | len(text), 0) + text
    if len(text) < 65536:
        return struct.pack("!BBHI", 0x81, 0xFE, len(text), 0) + text
    return struct.pack("!BBQI", 0x81, 0xFF, len(text), 0) + text


def put(body: bytes) -> bytes:
    return b"put 0 0 600 %d\r\n%s\r\n" % (len(body), body)


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection((HOST, port), timeout=TIMEOUT_S)
        self.input: BinaryIO = self.socket.makefile("rb")

    def line(self) -> bytes:
        if not (line := self.input.readline()):
            raise ConnectionError("the node closed the connection")
        return line.rstrip()

    def commands(self, commands: list[bytes]) -> list[bytes]:
        """Pipelines beanstalkd commands whose replies have one line."""
        self.socket.sendall(b"".join(commands))
        return [self.line() for _ in commands]

    def response(self) -> dict[str, Any]:
        length = 0
        while line := self.line():
            if line.lower().startswith(b"content-length:"):
                length = int(line[15:])
        return dict(json.loads(self.input.read(length))) if length else {}


class Http:
    def __init__(self, port: int) -> None:
        self.port = port
        self.connections: list[Connection] = []

    def concurrently(self, requests: list[bytes]) -> list[dict[str, Any]]:
        """Sends each request on its own connection, so that they share log entries. A refusal has a `code`."""
        responses: dict[int, dict[str, Any]] = {}
        deadline = time.monotonic() + TIMEOUT_S
        while pending := [n for n in range(len(requests)) if n not in responses]:
            self.connections += [Connection(self.port) for _ in range(len(pending) - len(self.connections))]
            for n, connection in zip(pending, self.connections, strict=False):
                connection.socket.sendall(requests[n])
            for n, connection in zip(pending, self.connections, strict=False):
                response = connection.response()
                if response.get("code") not in TRANSIENT or time.monotonic() > deadline:
                    responses[n] = response
            if len(responses) < len(requests):
                self.connections.clear()
                time.sleep(0.2)
        return [responses[n] for n in range(len(requests))]

    def call_all(self, requests: Iterable[bytes], width: int = 64) -> list[dict[str, Any]]:
        responses = [response for chunk in chunks(requests, width) for response in self.concurrently(chunk)]
        for response in responses:
            if "code" in response:
                raise Failure(f"{response['code']}: {response['detail']}")
        return responses

    def call(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        return self.call_all([request(method, path, body)])[0]


@dataclass
class Client:
    unsent: memoryview
    start: bytes = b""


class Crowd:
    """Connections that stay open until `close`, whatever the node responds."""

    def __init__(self) -> None:
        self.sockets: list[socket.socket] = []
        self.clients: list[Client] = []
        self.selector = selectors.DefaultSelector()

    def add(self, port: int, payloads: Iterable[bytes], *, reads: bool = True, handshake: bytes = b"") -> None:
        """Opens a connection for each payload, until the node stops accepting them."""
        for payload in payloads:
            connection, client = socket.socket(), Client(memoryview(payload))
            self.sockets.append(connection)
            if not reads:
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            connection.settimeout(3)
            try:
                connection.connect((HOST, port))
                if handshake:
                    connection.sendall(handshake)
                    client.start = connection.recv(4096)[:12]
            except OSError:
                return
            self.clients.append(client)
            connection.setblocking(False)
            self.selector.register(connection, selectors.EVENT_WRITE | (selectors.EVENT_READ if reads else 0), client)

    def run(self, seconds: float = 10, quiet: float = 2) -> None:
        """Sends and receives until the time is over, or nothing has moved for `quiet` seconds."""
        deadline, buffer = time.monotonic() + seconds, bytearray(1 << 20)
        while time.monotonic() < deadline and (ready := self.selector.select(quiet)):
            for key, events in ready:
                connection, client, wanted = key.fileobj, key.data, key.events
                assert isinstance(connection, socket.socket)
                try:
                    if events & selectors.EVENT_READ:
                        count = connection.recv_into(buffer)
                        client.start = client.start or bytes(buffer[: min(count, 12)])
                        wanted = wanted if count else 0
                    if events & selectors.EVENT_WRITE:
                        client.unsent = client.unsent[connection.send(client.unsent[: 1 << 18]) :]
                        wanted = wanted if client.unsent else wanted & ~selectors.EVENT_WRITE
                except BlockingIOError:
                    continue
                except OSError:
                    wanted = 0
                if not wanted:
                    self.selector.unregister(connection)
                elif wanted != key.events:
                    self.selector.modify(connection, wanted, client)

    def summary(self) -> str:
        """Counts the connections by their first HTTP status or beanstalkd reply."""
        starts = (client.start.removeprefix(b"HTTP/1.1 ").split() for client in self.clients)
        counts = Counter(words[0].decode(errors="replace") if words else "no response read" for words in starts)
        return ", ".join(f"{count} x {start}" for start, count in counts.most_common())

    def close(self) -> None:
        self.selector.close()
        for connection in self.sockets:
            # A reset frees the port at once, and discards what the node has not read.
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            connection.close()
