"""Single requests for the Kubernetes tests: `probe.py ACTION` reads its arguments as JSON and prints its result as JSON."""

import contextlib
import http.client
import json
import secrets
import socket
import ssl
import sys
import tempfile
from collections.abc import Callable


def put(host: str, count: int, tube: str = "default") -> dict[str, str]:
    """Returns the bodies of new jobs by their IDs."""
    jobs = {}
    with socket.create_connection((host, 11300), timeout=30) as connection, connection.makefile("rb") as replies:
        connection.sendall(f"use {tube}\r\n".encode())
        replies.readline()
        for _ in range(count):
            body = secrets.token_hex(8)
            connection.sendall(f"put 0 0 60 {len(body)}\r\n{body}\r\n".encode())
            reply = replies.readline().decode()
            if not reply.startswith("INSERTED "):
                sys.exit(f"put: {reply!r}")
            jobs[reply.split()[1]] = body
    return jobs


def missing(host: str, jobs: dict[str, str]) -> list[str]:
    """Returns the IDs of jobs that are absent or have another body."""
    absent = []
    with socket.create_connection((host, 11300), timeout=30) as connection, connection.makefile("rb") as replies:
        for job, body in jobs.items():
            connection.sendall(f"peek {job}\r\n".encode())
            if not replies.readline().startswith(b"FOUND") or replies.readline().strip().decode() != body:
                absent.append(job)
    return absent


def is_open(host: str, port: int) -> bool:
    try:
        socket.create_connection((host, port), timeout=5).close()
    except OSError:
        return False
    return True


def request(host: str, path: str, body: str | None = None, token: str = "", ca: str = "") -> int:
    """Returns the HTTP API's status code, or 0 if the connection fails. Uses TLS if a CA is given."""
    connection = http.client.HTTPConnection(host, 11303, timeout=30)
    if ca:
        connection = http.client.HTTPSConnection(host, 11303, timeout=30, context=ssl.create_default_context(cadata=ca))
    try:
        connection.request("POST" if body else "GET", path, body, {"Authorization": f"Bearer {token}"} if token else {})
        return connection.getresponse().status
    except OSError, http.client.HTTPException:
        return 0


def exchange(host: str, port: int, ca: str, identity: str, text: str) -> str:
    """Sends text with the certificate and key in `identity`. Returns the first data from the server, or the name of the TLS error."""
    context = ssl.create_default_context(cadata=ca)
    with tempfile.NamedTemporaryFile("w") as file:
        file.write(identity)
        file.flush()
        context.load_cert_chain(file.name)
    try:
        with context.wrap_socket(socket.create_connection((host, port), timeout=30), server_hostname=host) as connection:
            # After a refusal the write may fail, but only the read reports the server's alert.
            with contextlib.suppress(OSError):
                connection.sendall(text.encode())
            return connection.recv().decode(errors="replace").strip()
    except ssl.SSLError as error:
        return str(error.reason)


ACTIONS: dict[str, Callable[..., object]] = {"put": put, "missing": missing, "is_open": is_open, "request": request, "exchange": exchange}

if __name__ == "__main__":
    print(json.dumps(ACTIONS[sys.argv[1]](**json.load(sys.stdin))))
