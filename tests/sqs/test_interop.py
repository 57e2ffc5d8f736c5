"""Messages and settings that cross between SQS, beanstalkd, the native HTTP API and webhooks."""

import base64
import hashlib
import json
import queue
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from harness import HOST, Client, Cluster
from native import ATTRIBUTES, ATTRIBUTES_IN_V1, MIB, Beanstalk, Json, arn, create, depth, receive, v1

TEXTS = {
    "plain": "hello",
    "non-ascii": "grüß 世界 \U0001f600 \ufffd",
    "line-ends": "\r\na\rb\nc\r\n\t \r\n",
    "json": ' {"a": "\\u00e9",  "b": 1.50}\n',
    # Attributes are stored behind the body in this form.
    "like-attributes": 'x{"attributes":{"a":{"type":"String","value":"b"}}}',
}
MESSAGES = [
    *(pytest.param(text, {}, id=label) for label, text in TEXTS.items()),
    *(pytest.param(text, ATTRIBUTES, id=f"{label}-with-attributes") for label, text in TEXTS.items()),
    pytest.param("é" * (MIB // 2), {}, id="largest"),
    pytest.param("é" * (MIB // 2 - 50), ATTRIBUTES, id="large-with-attributes"),
]


@pytest.fixture(scope="module")
def cluster(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(binary, tmp_path_factory.mktemp("interop"), settings={"push_allow": f"{HOST}/32"}) as started:
        yield started


@pytest.fixture(scope="module")
def sqs(cluster: Cluster) -> Client:
    return cluster.client()


@pytest.fixture
def webhook() -> Iterator[tuple[str, queue.Queue[bytes]]]:
    """The URL of a receiver, and the bodies that it gets."""
    bodies: queue.Queue[bytes] = queue.Queue()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            bodies.put(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(204)
            self.end_headers()

    with ThreadingHTTPServer((HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://{HOST}:{server.server_port}/", bodies
        server.shutdown()


@pytest.mark.parametrize(("body", "attributes"), MESSAGES)
def test_beanstalkd_worker_gets_the_exact_body(cluster: Cluster, sqs: Client, name: str, body: str, attributes: Json) -> None:
    url = create(sqs, name)
    sqs.send_message(QueueUrl=url, MessageBody=body, MessageAttributes=attributes)
    # The leader and the followers load bodies by different paths.
    for node in cluster.nodes:
        with Beanstalk(node.beanstalk, name) as worker:
            job, peeked = worker.job("peek-ready")
            assert peeked == body.encode()
            for command in ("reserve-with-timeout 20", f"reserve-job {job}"):
                assert worker.job(command) == (job, peeked)
                assert worker.job(f"peek {job}") == (job, peeked)
                assert worker.command(f"release {job} 1024 0") == "RELEASED"
    [message] = receive(sqs, url)
    assert (message["Body"], message.get("MessageAttributes", {})) == (body, attributes)


@pytest.mark.parametrize(("body", "attributes"), MESSAGES)
def test_plain_tube_keeps_the_exact_body(cluster: Cluster, sqs: Client, name: str, body: str, attributes: Json) -> None:
    tube = f"{name}-plain"
    sqs.send_message(QueueUrl=create(sqs, name), MessageBody=body, MessageAttributes=attributes)
    with Beanstalk(cluster.nodes[0].beanstalk, tube) as worker:
        # A plain tube exists only while it has a job or a client.
        cluster.cli("queues", "move", name, "--to", tube, "--yes")
        assert not v1(cluster, "GET", f"/queues/{tube}")["managed"]
        job, reserved = worker.job("reserve-with-timeout 20")
        assert reserved == body.encode()
        assert worker.command(f"bury {job} 0") == "BURIED"
        for command in ("peek-buried", f"peek {job}", f"reserve-job {job}"):
            assert worker.job(command) == (job, reserved)
        assert worker.command(f"delete {job}") == "DELETED"


@pytest.mark.parametrize("body", [*TEXTS.values(), "x" * 65_535], ids=[*TEXTS, "largest"])
def test_sqs_gets_the_exact_text_of_a_put(cluster: Cluster, sqs: Client, name: str, body: str) -> None:
    url = create(sqs, name)
    with Beanstalk(cluster.nodes[0].beanstalk, name) as producer:
        job = producer.put(body.encode())
        [message] = receive(sqs, url)
        assert (message["Body"], message["MD5OfBody"]) == (body, hashlib.md5(body.encode()).hexdigest())
        assert "MessageAttributes" not in message
        sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
        assert producer.command(f"peek {job}") == "NOT_FOUND"


@pytest.mark.parametrize(
    ("body", "text", "encoding"),
    [(b"\xff\xfe", "//4=", "base64"), (b"a\x00b", "YQBi", "base64"), ("\uffff".encode(), "77+/", "base64"), (b"", " ", "empty")],
    ids=["not-utf-8", "control-character", "noncharacter", "empty"],
)
def test_body_that_sqs_forbids_is_encoded(cluster: Cluster, sqs: Client, name: str, body: bytes, text: str, encoding: str) -> None:
    url = create(sqs, name)
    with Beanstalk(cluster.nodes[0].beanstalk, name) as producer:
        producer.put(body)
    [message] = receive(sqs, url, MessageAttributeNames=[])
    assert (message["Body"], message["MD5OfBody"]) == (text, hashlib.md5(text.encode()).hexdigest())
    assert message["MessageAttributes"] == {"Trellis.Encoding": {"DataType": "String", "StringValue": encoding}}
    # SDKs that verify this sum would otherwise discard the message.
    summed = b"\0\0\0\x10Trellis.Encoding\0\0\0\x06String\x01" + len(encoding).to_bytes(4, "big") + encoding.encode()
    assert message["MD5OfMessageAttributes"] == hashlib.md5(summed).hexdigest()


@pytest.mark.parametrize(("body", "attributes"), MESSAGES)
def test_v1_gets_the_exact_body_and_the_attributes(cluster: Cluster, sqs: Client, name: str, body: str, attributes: Json) -> None:
    url = create(sqs, name)
    sent = sqs.send_message(QueueUrl=url, MessageBody=body, MessageAttributes=attributes)
    shown = v1(cluster, "GET", f"/queues/{name}/messages/{sent['MessageId']}?encoding=base64")
    [pulled] = v1(cluster, "POST", f"/queues/{name}/pull?encoding=base64", {"wait_s": 20})["messages"]
    for message in (shown, pulled):
        assert base64.b64decode(message["body_base64"]) == body.encode()
        assert message["body_bytes"] == len(body.encode())
        assert message.get("attributes") == (ATTRIBUTES_IN_V1 if attributes else None)
    v1(cluster, "POST", f"/queues/{name}/settle", {"ack": [pulled["lease_id"]]})
    assert depth(sqs, url) == 0


def test_v1_lists_a_json_body_with_attributes_as_json(cluster: Cluster, sqs: Client, name: str) -> None:
    sqs.send_message(QueueUrl=create(sqs, name), MessageBody='{"order": 17}', MessageAttributes=ATTRIBUTES)
    [message] = v1(cluster, "GET", f"/queues/{name}/messages")["messages"]
    assert (message["body"], message["attributes"]) == ({"order": 17}, ATTRIBUTES_IN_V1)


def test_webhook_gets_the_exact_bodies(cluster: Cluster, sqs: Client, name: str, webhook: tuple[str, queue.Queue[bytes]]) -> None:
    receiver, bodies = webhook
    url = create(sqs, name)
    cluster.cli("webhooks", "set", name, "--url", receiver)
    for case in MESSAGES:
        body, attributes = case.values
        sqs.send_message(QueueUrl=url, MessageBody=body, MessageAttributes=attributes)
        assert bodies.get(timeout=30) == body.encode(), case.id


@pytest.mark.parametrize(("method", "change"), [("PATCH", {"per_key": {"ordered": False}}), ("PUT", {})])
def test_v1_keeps_a_fifo_queue_ordered(cluster: Cluster, sqs: Client, name: str, method: str, change: Json) -> None:
    create(sqs, f"{name}.fifo")
    path = f"/queues/{name}.fifo"
    problem = v1(cluster, method, path, change, status=422)
    assert (problem["code"], problem["field"]) == ("contradiction", "per_key")
    assert v1(cluster, "PATCH", path, {"max_messages": 5})["settings"]["per_key"]["ordered"]


def test_v1_obeys_the_redrive_allow_policy(cluster: Cluster, sqs: Client, name: str) -> None:
    allowed, other = f"{name}-allowed", f"{name}-other"
    url = create(sqs, name, RedriveAllowPolicy=json.dumps({"redrivePermission": "byQueue", "sourceQueueArns": [arn(allowed)]}))
    change = {"dead_letter_queue": name}
    assert "RedriveAllowPolicy" in v1(cluster, "PUT", f"/queues/{other}", change, status=422)["detail"]
    v1(cluster, "PUT", f"/queues/{allowed}", change)
    assert sqs.list_dead_letter_source_queues(QueueUrl=url)["queueUrls"] == [f"{url}-allowed"]

    sqs.set_queue_attributes(QueueUrl=url, Attributes={"RedriveAllowPolicy": json.dumps({"redrivePermission": "denyAll"})})
    v1(cluster, "PUT", f"/queues/{other}", {})
    assert "RedriveAllowPolicy" in v1(cluster, "PATCH", f"/queues/{other}", change, status=422)["detail"]

    sqs.set_queue_attributes(QueueUrl=url, Attributes={"RedriveAllowPolicy": json.dumps({"redrivePermission": "allowAll"})})
    assert v1(cluster, "PATCH", f"/queues/{other}", change)["settings"]["dead_letter_queue"] == name
