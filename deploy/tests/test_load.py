"""The HTTP client of k8s_check.py must be no kinder than an SDK, and its errors must fail a planned operation."""

import contextlib
import http.client
import http.server
import io
import threading
import unittest
from unittest import mock

from k8s.clients import HTTP_SCRIPT, Load, no_http_errors
from k8s.commands import CheckError
from load import managed


def send(*statuses: int, closes: bool = False, retry_seconds: float = 3600) -> tuple[list[str], int]:
    """Sends requests until a node has answered with each status. Returns the client's output, and its number of connections."""
    remaining = list(statuses)
    connections = set()
    keys = set()

    class Node(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            connections.add(self)
            keys.add(self.headers["Idempotency-Key"])
            self.send_response_only(remaining.pop(0))
            self.send_header("Content-Length", "2")
            if closes:
                self.send_header("Connection", "close")
            self.end_headers()
            self.wfile.write(b"{}")

    with (
        http.server.ThreadingHTTPServer(("127.0.0.1", 0), Node) as server,
        contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.server_port)) as connection,
        contextlib.redirect_stdout(io.StringIO()) as output,
        mock.patch.multiple(managed, RETRY_SECONDS=retry_seconds, RETRY_DELAY_SECONDS=0),
    ):
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        while remaining:
            managed.call(connection, "POST", "/", {}, key="key")
        server.shutdown()
    assert keys == {"key"}
    return [line.split(maxsplit=1)[1] for line in output.getvalue().splitlines()], len(connections)


class HttpClient(unittest.TestCase):
    def test_a_retry_keeps_the_connection(self) -> None:
        self.assertEqual(send(503, 503, 200), (["retry 503", "retry 503"], 1))

    def test_an_error_keeps_the_connection(self) -> None:
        self.assertEqual(send(503, 503, retry_seconds=-1), (["error 503", "error 503"], 1))

    def test_a_node_can_close_the_connection(self) -> None:
        self.assertEqual(send(503, 200, closes=True), (["retry 503"], 2))

    def test_a_refusal_is_not_retried(self) -> None:
        self.assertEqual(send(404), (["error 404"], 1))

    def test_only_an_error_of_a_new_request_fails_a_planned_operation(self) -> None:
        load = mock.Mock(Load, script=HTTP_SCRIPT, events=[(10.0, "put", ["a"])])
        load.name = "managed"
        with no_http_errors([load]):
            load.events += [(9.0, "error", ["TimeoutError"]), (11.0, "retry", ["503"])]
        with self.assertRaisesRegex(CheckError, "1 503"), no_http_errors([load]):
            load.events.append((12.0, "error", ["503"]))
