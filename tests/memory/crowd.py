"""Drives thousands of clients from one thread, and records whether each got its replies."""

import select
import socket
import struct
import time
from collections import Counter, deque
from collections.abc import Iterator
from dataclasses import dataclass

from clients import HOST

# A node's longest wait for a budget is 60 s.
REPLY_TIMEOUT_S = 90
CONNECTS_PER_TURN = 100
PIECE_BYTES = 1 << 16
# From linux/tcp.h. A Python that was built with old kernel headers does not define it.
TCP_NOTSENT_LOWAT = 25


@dataclass(frozen=True)
class Script:
    """What one client does. It sends `payload` as fast as the node reads it."""

    payload: bytes
    # How many replies the node owes, apart from `USING` and the response to the handshake.
    replies: int = 1
    reads: bool = True
    # Whether the payload ends within a request.
    is_unfinished: bool = False
    # The client sends this first, and waits for its reply.
    handshake: bytes = b""

    def stalls(self) -> bool:
        return self.is_unfinished or not self.reads


class Replies:
    """Splits a stream into beanstalkd replies or HTTP responses. It skips their bodies, and all WebSocket frames."""

    def __init__(self) -> None:
        self.unparsed = b""
        self.skip = 0
        self.word = ""
        self.is_chunked = False
        self.is_websocket = False
        self.is_last = False

    def feed(self, data: bytes) -> Iterator[str]:
        """Yields the first word or the status of each reply that is now complete."""
        data = self.unparsed + data
        position = 0
        while not self.is_websocket:
            skipped = min(self.skip, len(data) - position)
            position += skipped
            self.skip -= skipped
            if self.word and not self.skip and not self.is_chunked:
                yield self.word
                self.is_websocket = self.word == "101"
                self.word = ""
                continue
            separator = b"\r\n\r\n" if data.startswith(b"HTTP/", position) else b"\r\n"
            end = data.find(separator, position)
            if end < 0:
                self.unparsed = data[position:]
                return
            self.parse(data[position:end].decode())
            position = end + len(separator)

    def parse(self, head: str) -> None:
        words = head.split()
        if self.is_chunked:
            self.skip = int(head, 16) + 2
            self.is_chunked = self.skip > 2
        elif head.startswith("HTTP/"):
            headers = dict(line.split(": ", 1) for line in head.lower().splitlines()[1:])
            self.word = words[1]
            self.skip = int(headers.get("content-length", 0))
            self.is_chunked = headers.get("transfer-encoding") == "chunked"
            self.is_last = headers.get("connection") == "close"
        else:
            self.word = words[0]
            self.skip = int(words[-1]) + 2 if self.word in ("OK", "FOUND", "RESERVED") else 0


class Client:
    def __init__(self, load: str, port: int, script: Script) -> None:
        self.load = load
        self.port = port
        self.script = script
        self.socket = socket.socket()
        self.unsent = memoryview(script.handshake or script.payload)
        self.is_in_handshake = bool(script.handshake)
        self.owed = script.replies
        self.parser = Replies()
        self.seen = Counter[str]()
        self.was_disconnected = False

    def connect(self) -> None:
        self.socket.setblocking(False)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # The clients' own buffers must not use up the machine's memory for TCP.
        self.socket.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, PIECE_BYTES // 4)
        if not self.script.reads:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        # A reset frees the port at once, and discards what the node has not read.
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.socket.connect_ex((HOST, self.port))

    def is_open(self) -> bool:
        return self.socket.fileno() >= 0

    def awaits_reply(self) -> bool:
        return self.is_open() and not self.script.stalls() and (self.is_in_handshake or self.owed > 0)

    def events(self) -> int:
        reads = self.script.reads or self.is_in_handshake
        return (select.EPOLLIN if reads else 0) | (select.EPOLLOUT if self.unsent else 0)

    def send(self) -> None:
        try:
            self.unsent = self.unsent[self.socket.send(self.unsent[:PIECE_BYTES]) :]
        except BlockingIOError:
            pass
        except OSError:
            # The node may have responded before it closed the connection, so `receive` decides.
            self.unsent = self.unsent[:0]

    def receive(self, is_ending: bool) -> None:
        try:
            data = self.socket.recv(PIECE_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self.was_disconnected = True
            self.socket.close()
        for word in self.parser.feed(data):
            self.seen[word] += 1
            leaves = self.parser.is_last
            if self.is_in_handshake:
                self.is_in_handshake = False
                self.unsent = memoryview(self.script.payload)
                leaves |= word not in ("101", "USING")
            elif word != "USING":
                self.owed -= 1
                leaves |= is_ending and self.owed > 0
            if leaves:
                self.socket.close()


class Crowd:
    """A client that has finished its script stays connected until `close`."""

    def __init__(self, clients: list[Client]) -> None:
        self.clients = clients
        self.unconnected = deque(clients)
        self.by_descriptor = {client.socket.fileno(): client for client in clients}
        self.poll = select.epoll()
        # For this long, the crowd has kept a client from sending or reading.
        self.longest_turn_s = 0.0

    def turn(self, is_ending: bool = False) -> None:
        started = time.monotonic()
        for _ in range(min(CONNECTS_PER_TURN, len(self.unconnected))):
            client = self.unconnected.popleft()
            client.connect()
            self.poll.register(client.socket, client.events())
        for descriptor, events in self.poll.poll(0.05, len(self.clients) + 1):
            client = self.by_descriptor[descriptor]
            wanted = client.events()
            if events & select.EPOLLOUT:
                client.send()
            if events & ~select.EPOLLOUT:
                client.receive(is_ending)
            if client.is_open() and client.events() != wanted:
                self.poll.modify(descriptor, client.events())
        self.longest_turn_s = max(self.longest_turn_s, time.monotonic() - started)

    def connect(self) -> None:
        while self.unconnected:
            self.turn()

    def run(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            self.turn()

    def finish(self) -> list[Client]:
        """Waits for each client's next reply, and returns the clients that got none.

        A client then abandons the rest of its pipeline, which bounds the cost of a draw. Stalled clients stay connected meanwhile.
        """
        deadline = time.monotonic() + REPLY_TIMEOUT_S
        for client in self.clients:
            while client.awaits_reply() and time.monotonic() < deadline:
                self.turn(is_ending=True)
        return [client for client in self.clients if client.awaits_reply()]

    def close(self) -> None:
        self.poll.close()
        for client in self.clients:
            client.socket.close()
