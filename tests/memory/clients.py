"""Encodes requests, and sends those that prepare or inspect a cluster."""

import json
import socket
import struct
import time
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, BinaryIO

HOST = "127.0.0.1"
TIMEOUT_S = 90
# A busy machine causes these, and they say nothing about memory.
TRANSIENT = {"not_serving", "no_majority", "outcome_unknown"}


class Failure(Exception):
    pass


def chunks[T](items: Iterable[T], size: int) -> Iterator[list[T]]:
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
