"""What an operator sees of SQS clients, and the settings and limits that apply to them."""

import http.client
import json
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from harness import HOST, Client, Cluster, Key, wait_for
from native import ATTRIBUTES, ATTRIBUTES_IN_V1, MIB, arn, create, depth, receive, redrive_policy, request, send_all, status_and_code, v1

PUBLIC_URL = "https://queues.example.test:8443"


@pytest.fixture(scope="module")
def open_cluster(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Requires no token, and has its own URL, region and account."""
    settings = {"api_auth": "none", "api_url": PUBLIC_URL, "sqs_region": "eu-north-1", "sqs_account": "123456789012"}
    with Cluster(binary, tmp_path_factory.mktemp("open"), nodes=1, settings=settings) as started:
        yield started


def headers_of(action: str) -> dict[str, str]:
    return {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"}


def metric(cluster: Cluster, name: str, **labels: str) -> float:
    """The sum of the first node's samples that have these labels."""
    lines = request("GET", f"{cluster.nodes[0].admin}/metrics").body.decode().splitlines()
    samples = [line for line in lines if line.startswith(f"{name}{{") and all(f'{key}="{value}"' in line for key, value in labels.items())]
    return sum(float(line.split()[-1]) for line in samples)


def test_show_accepts_a_message_id(cluster: Cluster, sqs: Client, name: str) -> None:
    sent = sqs.send_message(QueueUrl=create(sqs, name), MessageBody='{"order": 17}', MessageAttributes=ATTRIBUTES)
    timeline = json.loads(cluster.cli("queues", "show", sent["MessageId"], "--json"))
    message = timeline["message"]
    assert (timeline["status"], message["queue"], message["body"], message["attributes"]) == ("live", name, {"order": 17}, ATTRIBUTES_IN_V1)
    assert name in cluster.cli("queues", "show", sent["MessageId"])


def test_history_and_resend_keep_attributes(cluster: Cluster, sqs: Client, name: str) -> None:
    url = create(sqs, name)
    cluster.cli("queues", "set", name, "--history=1h")
    sent = sqs.send_message(QueueUrl=url, MessageBody='{"order": 17}', MessageAttributes=ATTRIBUTES)
    sqs.delete_message(QueueUrl=url, ReceiptHandle=receive(sqs, url)[0]["ReceiptHandle"])

    timeline = v1(cluster, "GET", f"/messages/{sent['MessageId']}")
    assert [(attempt["outcome"], attempt["worker"]["protocol"]) for attempt in timeline["attempts"]] == [("done", "sqs")]
    [found] = v1(cluster, "GET", f"/queues/{name}/search?text=order&state=finished")["messages"]
    for message in (timeline["message"], found):
        assert (message["body"], message["body_bytes"], message["attributes"]) == ({"order": 17}, 13, ATTRIBUTES_IN_V1)
    # Attributes are not part of the body.
    assert not v1(cluster, "GET", f"/queues/{name}/search?text=Number.int")["messages"]

    cluster.cli("queues", "resend", name, sent["MessageId"])
    [copy] = receive(sqs, url)
    assert (copy["Body"], copy["MessageAttributes"]) == ('{"order": 17}', ATTRIBUTES)
    assert copy["MessageId"] != sent["MessageId"]


def test_workers_list_shows_sqs_clients(cluster: Cluster, sqs: Client, name: str) -> None:
    def workers() -> list[tuple[str, str, int, int]]:
        listed = v1(cluster, "GET", f"/workers?queue={name}")["workers"]
        return [(entry["worker"]["protocol"], entry["worker"]["token"], entry["waiting"], entry["in_flight"]) for entry in listed]

    url = create(sqs, name)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(receive, sqs, url)
        assert wait_for("a waiting worker", workers) == [("sqs", cluster.key.name, 1, 0)]
        sqs.send_message(QueueUrl=url, MessageBody="x")
        waiting.result()
    wait_for("a worker with a message", lambda: workers() == [("sqs", cluster.key.name, 0, 1)])
    assert "sqs" in cluster.cli("queues", "workers", name).lower()


def test_metrics_count_requests_and_messages(binary: Path, tmp_path: Path, name: str) -> None:
    # Only the busiest queues have counters, so this one must not compete with those of other tests.
    with Cluster(binary, tmp_path, nodes=1) as cluster:
        sqs = cluster.client()
        url = create(sqs, name)
        for body in ("a", "b", "c"):
            sqs.send_message(QueueUrl=url, MessageBody=body)
        sqs.delete_message(QueueUrl=url, ReceiptHandle=receive(sqs, url, 2)[0]["ReceiptHandle"])
        with pytest.raises(sqs.exceptions.QueueDoesNotExist):
            sqs.send_message(QueueUrl=f"{url}-missing", MessageBody="x")
        request("POST", f"{cluster.endpoint}/", b"{}", headers_of("Invented"))

        requests = "trellis_sqs_requests_total"
        assert metric(cluster, requests, action="SendMessage", code="ok") == 3
        assert metric(cluster, requests, action="SendMessage", code="AWS.SimpleQueueService.NonExistentQueue") == 1
        assert metric(cluster, requests, action="unknown", code="InvalidAction") == 1
        events = {"sent": 3, "delivered": 2, "done": 1}
        wait_for(
            f"{events}", lambda: {it: metric(cluster, "trellis_queue_messages_total", queue=name, event=it) for it in events} == events
        )


def test_audit_log_has_administrative_actions(cluster: Cluster, sqs: Client, name: str) -> None:
    url = create(sqs, name)
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"VisibilityTimeout": "60"})
    sqs.tag_queue(QueueUrl=url, Tags={"team": "confidential-value"})
    sqs.untag_queue(QueueUrl=url, TagKeys=["team"])
    source = create(sqs, f"source-{name}", RedrivePolicy=redrive_policy(name))
    send_all(sqs, url, ["confidential-body"] * 60)
    task = sqs.start_message_move_task(SourceArn=arn(name), DestinationArn=arn(f"source-{name}"), MaxNumberOfMessagesPerSecond=1)
    sqs.cancel_message_move_task(TaskHandle=task["TaskHandle"])
    receive(sqs, url)
    sqs.delete_queue(QueueUrl=source)
    sqs.purge_queue(QueueUrl=url)
    sqs.delete_queue(QueueUrl=url)

    def logs() -> str:
        return "".join(node.log.read_text() for node in cluster.nodes)

    wait_for("the last audit entry", lambda: f"SQS DeleteQueue {name}" in logs())
    entries = dict(re.findall(rf"SQS (\w+) {name}\b(.*)", logs()))
    assert entries.keys() == {
        *("CreateQueue", "SetQueueAttributes", "TagQueue", "UntagQueue", "PurgeQueue", "DeleteQueue"),
        *("StartMessageMoveTask", "CancelMessageMoveTask"),
    }
    for action, entry in entries.items():
        assert re.search(rf'audit=true by="{cluster.key.name}" from={HOST} result=ok', entry), action
    assert "VisibilityTimeout" in entries["SetQueueAttributes"]
    assert "messages=" in entries["PurgeQueue"]
    assert not [secret for secret in (cluster.key.id, cluster.key.secret, "confidential") if secret in logs()]


def test_full_queue_throttles_sends(cluster: Cluster, sqs: Client, name: str) -> None:
    url = create(sqs, name)
    cluster.cli("queues", "set", name, "--max-messages=2")
    sqs.send_message(QueueUrl=url, MessageBody="a")
    batch = sqs.send_message_batch(QueueUrl=url, Entries=[{"Id": body, "MessageBody": body} for body in ("b", "c")])
    assert [entry["Id"] for entry in batch["Successful"]] == ["b"]
    assert [(entry["Id"], entry["Code"]) for entry in batch["Failed"]] == [("c", "RequestThrottled")]
    with pytest.raises(ClientError, match="RequestThrottled"):
        sqs.send_message(QueueUrl=url, MessageBody="d")
    sqs.delete_message(QueueUrl=url, ReceiptHandle=receive(sqs, url)[0]["ReceiptHandle"])
    sqs.send_message(QueueUrl=url, MessageBody="d")
    assert depth(sqs, url) == 2


@pytest.mark.parametrize(
    ("action", "limit", "code"),
    [
        ("SendMessage", 8 * MIB, "InvalidParameterValue"),
        ("SendMessageBatch", 8 * MIB, "AWS.SimpleQueueService.BatchRequestTooLong"),
        ("CreateQueue", MIB, "InvalidParameterValue"),
    ],
)
def test_oversized_request_is_refused_before_its_body(open_cluster: Cluster, action: str, limit: int, code: str) -> None:
    with closing(http.client.HTTPConnection(HOST, open_cluster.nodes[0].api_port, timeout=30)) as connection:
        # No body follows, so a node that waited for one could not give this response.
        connection.request("POST", "/", None, headers_of(action) | {"Content-Length": str(limit + 1)})
        response = connection.getresponse()
        assert (response.status, response.headers["x-amzn-query-error"]) == (400, f"{code};Sender")
        assert response.headers["Connection"] == "close"
        assert re.search(rf"{limit}|{limit // MIB} MiB", json.loads(response.read())["message"])


def test_url_region_and_account_settings(open_cluster: Cluster, name: str) -> None:
    sqs = open_cluster.client()
    url = create(sqs, name)
    assert url == f"{PUBLIC_URL}/123456789012/{name}"
    assert sqs.get_queue_url(QueueName=name)["QueueUrl"] == url
    assert sqs.list_queues(QueueNamePrefix=name)["QueueUrls"] == [url]
    attributes = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]
    assert attributes == {"QueueArn": f"arn:aws:sqs:eu-north-1:123456789012:{name}"}
    sqs.send_message(QueueUrl=url, MessageBody="x")
    assert receive(sqs, url)[0]["Attributes"]["SenderId"] == "123456789012"
    with pytest.raises(sqs.exceptions.QueueDoesNotExist, match="sqs_account"):
        sqs.send_message(QueueUrl=f"{PUBLIC_URL}/000000000000/{name}", MessageBody="x")


def test_only_a_port_without_tokens_accepts_any_keys(cluster: Cluster, open_cluster: Cluster, name: str) -> None:
    invented = Key("test", "test")
    sqs = open_cluster.client(invented)
    url = create(sqs, name)
    sqs.send_message(QueueUrl=url, MessageBody="x")
    assert receive(sqs, url)[0]["Body"] == "x"
    with pytest.raises(ClientError) as refused:
        create(cluster.client(invented), name)
    assert status_and_code(refused.value) == (403, "InvalidClientTokenId")


@pytest.mark.parametrize("foreign", [{"Origin": "https://other.example.test"}, {"Host": "other.example.test"}], ids=["origin", "host"])
def test_port_without_tokens_refuses_other_sites(open_cluster: Cluster, name: str, foreign: dict[str, str]) -> None:
    api, body = open_cluster.nodes[0].api, json.dumps({"QueueName": name}).encode()
    refused = request("POST", f"{api}/", body, headers_of("CreateQueue") | foreign)
    assert (refused.status, refused.headers["x-amzn-query-error"]) == (403, "AccessDenied;Sender")
    assert "QueueUrls" not in open_cluster.client().list_queues(QueueNamePrefix=name)
    assert request("POST", f"{api}/", body, headers_of("CreateQueue") | {"Origin": api}).status == 200


def test_root_still_serves_the_dashboard(cluster: Cluster, open_cluster: Cluster) -> None:
    for endpoint in (cluster.endpoint, open_cluster.endpoint):
        page = request("GET", f"{endpoint}/")
        assert (page.status, page.headers.get_content_type()) == (200, "text/html")
        assert b"Trellis" in page.body
