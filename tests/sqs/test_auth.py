"""Signatures, access keys and permissions."""

import datetime
import json
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest
from botocore import UNSIGNED, xform_name
from botocore.exceptions import ClientError

from harness import ACCOUNT, Cluster, Key, wait_for
from helpers import Json, Queue, json_headers, raises, send_http, sign, unique_name, wait_for_long_poll

PERMISSIONS = ["read", "produce", "consume", "admin"]
ANY = set(PERMISSIONS)
# The permissions on a queue that allow each action.
ALLOWED = {
    "CreateQueue": ANY,
    "GetQueueUrl": ANY,
    "GetQueueAttributes": ANY,
    "ListQueueTags": ANY,
    "ListDeadLetterSourceQueues": ANY,
    "ListMessageMoveTasks": ANY,
    "SendMessage": {"produce", "admin"},
    "SendMessageBatch": {"produce", "admin"},
    "ReceiveMessage": {"consume", "admin"},
    "ChangeMessageVisibility": {"consume", "admin"},
    "ChangeMessageVisibilityBatch": {"consume", "admin"},
    "DeleteMessage": {"consume", "admin"},
    "DeleteMessageBatch": {"consume", "admin"},
    "SetQueueAttributes": {"admin"},
    "TagQueue": {"admin"},
    "UntagQueue": {"admin"},
    "CancelMessageMoveTask": {"admin"},
    "StartMessageMoveTask": {"admin"},
    "PurgeQueue": {"admin"},
    "DeleteQueue": {"admin"},
}


def valid_requests(queue: Queue, destination: Queue, receipt: str = "receipt", task: str = "task") -> dict[str, Json]:
    """For each action. They all succeed in the order of `ALLOWED`."""
    url, arn = {"QueueUrl": queue.url}, {"SourceArn": queue.arn}
    send, delete, change = {"MessageBody": "body"}, {"ReceiptHandle": receipt}, {"ReceiptHandle": receipt, "VisibilityTimeout": 60}
    return {
        "AddPermission": url | {"Label": "label", "AWSAccountIds": [ACCOUNT], "Actions": ["*"]},
        "CancelMessageMoveTask": {"TaskHandle": task},
        "ChangeMessageVisibility": url | change,
        "ChangeMessageVisibilityBatch": url | {"Entries": [{"Id": "a", **change}]},
        "CreateQueue": {"QueueName": queue.name},
        "DeleteMessage": url | delete,
        "DeleteMessageBatch": url | {"Entries": [{"Id": "a", **delete}]},
        "DeleteQueue": url,
        "GetQueueAttributes": url,
        "GetQueueUrl": {"QueueName": queue.name},
        "ListDeadLetterSourceQueues": url,
        "ListMessageMoveTasks": arn,
        "ListQueueTags": url,
        "ListQueues": {},
        "PurgeQueue": url,
        "ReceiveMessage": url,
        "RemovePermission": url | {"Label": "label"},
        "SendMessage": url | send,
        "SendMessageBatch": url | {"Entries": [{"Id": "a", **send}]},
        "SetQueueAttributes": url | {"Attributes": {"DelaySeconds": "1"}},
        "StartMessageMoveTask": arn | {"DestinationArn": destination.arn},
        "TagQueue": url | {"Tags": {"a": "b"}},
        "UntagQueue": url | {"TagKeys": ["a"]},
    }


def error_of(request, **parameters: object) -> str | None:
    try:
        request(**parameters)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return None


def wait_at_all_nodes(cluster: Cluster, key: Key, error: str | None) -> None:
    clients = [cluster.client(key, node.api) for node in cluster.nodes]
    wait_for(f"the result {error} at all nodes", lambda: all(error_of(client.list_queues) == error for client in clients))


def with_last_digit_changed(text: str) -> str:
    return text[:-1] + ("1" if text.endswith("0") else "0")


@pytest.mark.fails("AddPermission", "RemovePermission")
def test_every_action_refuses_a_wrong_secret(cluster, queue):
    client = cluster.client(Key(cluster.key.id, with_last_digit_changed(cluster.key.secret)))
    requests = valid_requests(queue, queue)
    for action in client.meta.service_model.operation_names:
        with raises("SignatureDoesNotMatch"):
            getattr(client, xform_name(action))(**requests[action])
    assert queue.counts() == (0, 0, 0)


def test_an_unknown_key_is_refused(cluster):
    for key_id in ("unknown", "TRL", with_last_digit_changed(cluster.key.id)):
        with raises("InvalidClientTokenId"):
            cluster.client(Key(key_id, cluster.key.secret)).list_queues()


def test_an_unsigned_request_is_refused(cluster, queue):
    client = cluster.client(signature_version=UNSIGNED)
    assert error_of(client.send_message, QueueUrl=queue.url, MessageBody="body") == "MissingAuthenticationToken"
    assert queue.counts() == (0, 0, 0)


def test_a_request_that_changed_after_signing_is_refused(cluster, queue):
    url, body = f"{cluster.endpoint}/", json.dumps({"QueueUrl": queue.url}).encode()
    headers = sign(cluster.key, url, json_headers("ListQueueTags"), body)
    changed = [
        (url, headers, body + b" "),
        (url, headers | {"X-Amz-Content-Sha256": "UNSIGNED-PAYLOAD"}, body + b" "),
        (url, headers | json_headers("DeleteQueue"), body),
        (url, headers | {"Host": "localhost"}, body),
        (queue.url, headers, body),
        (url, sign(cluster.key, url, json_headers("ListQueueTags"), body, service="sns"), body),
    ]
    for request in changed:
        assert send_http("POST", *request).error == (403, "SignatureDoesNotMatch"), request
    assert send_http("POST", url, headers, body).status == 200


def test_the_signature_must_cover_the_action(cluster):
    url = f"{cluster.endpoint}/"
    headers = json_headers("ListQueues") | sign(cluster.key, url, {}, b"{}")
    assert send_http("POST", url, headers, b"{}").error == (400, "IncompleteSignature")


@pytest.mark.parametrize(("minutes", "error"), [(-16, "SignatureDoesNotMatch"), (-14, None), (14, None), (16, "SignatureDoesNotMatch")])
def test_the_clocks_may_differ_by_15_minutes(sqs, minutes, error):
    skewed = datetime.datetime.now(datetime.UTC) + datetime.timedelta(minutes=minutes)
    with mock.patch("botocore.auth.get_current_datetime", return_value=skewed):
        assert error_of(sqs.list_queues) == error


def test_a_signature_may_name_any_region(cluster, queue):
    client = cluster.client(region_name="eu-central-1")
    assert client.meta.region_name == "eu-central-1"
    assert Queue(client, queue.name).attributes()["QueueArn"] == queue.arn


def test_a_replicated_key_works_at_once_and_until_it_is_revoked(cluster, queue):
    key = cluster.create_key([f"consume:{queue.name}"])
    client = cluster.client(key)
    assert [client.list_queues()["QueueUrls"] for _ in cluster.nodes] == [[queue.url]] * 3
    with ThreadPoolExecutor() as pool:
        poll = pool.submit(Queue(client, queue.name).receive, WaitTimeSeconds=20)
        wait_for_long_poll(cluster, queue)
        cluster.cli("token", "revoke", key.name)
        with raises("InvalidClientTokenId"):
            poll.result()
    wait_at_all_nodes(cluster, key, "InvalidClientTokenId")


def test_a_long_poll_gets_no_message_that_was_sent_after_its_key_was_revoked(cluster, queue):
    queue.set(VisibilityTimeout=600)
    key = cluster.create_key([f"consume:{queue.name}"])
    with ThreadPoolExecutor() as pool:
        poll = pool.submit(Queue(cluster.client(key), queue.name).receive, WaitTimeSeconds=20)
        wait_for_long_poll(cluster, queue)
        # A node checks a key again only after it has trusted it for half a second.
        time.sleep(0.5)
        cluster.cli("token", "revoke", key.name)
        queue.send()
        with raises("InvalidClientTokenId"):
            poll.result()
    message = queue.receive_one(MessageSystemAttributeNames=["ApproximateReceiveCount"])
    assert message["Attributes"] == {"ApproximateReceiveCount": "1"}


def test_a_key_in_the_access_file_works_until_it_is_revoked(cluster, queue):
    file = f"--file={cluster.access_file}"
    created = json.loads(cluster.cli("token", "create", queue.name, "--sqs", f"--rights=produce:{queue.name}", file, "--json"))
    key = Key(created["access_key_id"], created["token"])
    wait_at_all_nodes(cluster, key, None)
    limited = Queue(cluster.client(key), queue.name)
    limited.send()
    with raises("AccessDenied"):
        limited.receive()
    cluster.cli("token", "revoke", queue.name, file)
    wait_at_all_nodes(cluster, key, "InvalidClientTokenId")


def test_keys_and_bearer_tokens_are_not_interchangeable(cluster):
    def status(token: str) -> int:
        return send_http("GET", f"{cluster.endpoint}/v1/queues", {"Authorization": f"Bearer {token}"}).status

    assert status(cluster.admin_token) == 200
    for key in (cluster.key, cluster.create_key(["admin:*"])):
        assert (status(key.id), status(key.secret)) == (401, 401)
    with raises("InvalidClientTokenId"):
        cluster.client(Key(cluster.admin_token, cluster.admin_token)).list_queues()
    headers = json_headers("ListQueues") | {"Authorization": f"Bearer {cluster.admin_token}"}
    assert send_http("POST", cluster.endpoint, headers, b"{}").error == (400, "IncompleteSignature")


@pytest.mark.parametrize("permission", [*PERMISSIONS, None])
def test_each_action_needs_its_permission(cluster, sqs, queue, name, permission):
    destination = Queue.create(sqs, unique_name(), RedrivePolicy=queue.as_target())
    queue.send_all(["body"] * 30)
    receipt = queue.receive_one()["ReceiptHandle"]
    task = sqs.start_message_move_task(SourceArn=queue.arn, DestinationArn=destination.arn, MaxNumberOfMessagesPerSecond=1)["TaskHandle"]
    client = cluster.client(cluster.create_key([f"admin:{destination.name}", *([f"{permission}:{name}"] if permission else [])]))
    listed = client.list_queues(QueueNamePrefix=name).get("QueueUrls")
    assert listed == ([queue.url] if permission else None)
    requests = valid_requests(queue, destination, receipt, task)
    errors = {action: error_of(getattr(client, xform_name(action)), **requests[action]) for action in ALLOWED}
    assert errors == {action: None if permission in allowed else "AccessDenied" for action, allowed in ALLOWED.items()}


def test_creating_a_queue_needs_admin_on_its_name(cluster, name):
    client = cluster.client(cluster.create_key([f"admin:{name}-own*", f"produce:{name}*"]))
    assert Queue.create(client, f"{name}-own-1").counts() == (0, 0, 0)
    with raises("AccessDenied"):
        Queue.create(client, f"{name}-other")


def test_changes_that_affect_another_queue_need_a_permission_there(cluster, sqs, queue, name):
    other = Queue.create(sqs, f"{name}-other")
    source = Queue.create(sqs, f"{name}-source", RedrivePolicy=queue.as_target())
    client = cluster.client(cluster.create_key([f"admin:{name}", f"consume:{other.name}", f"produce:{source.name}"]))
    denied = [
        lambda: Queue(client, name).set(RedrivePolicy=other.as_target()),
        lambda: client.start_message_move_task(SourceArn=queue.arn, DestinationArn=other.arn),
        # A redrive can reach any queue.
        lambda: client.start_message_move_task(SourceArn=queue.arn),
        # The deletion would change the source's redrive policy.
        lambda: client.delete_queue(QueueUrl=queue.url),
    ]
    for request in denied:
        with raises("AccessDenied"):
            request()
    with pytest.raises(ClientError, match="set DestinationArn"):
        client.start_message_move_task(SourceArn=queue.arn)
    assert "RedrivePolicy" in source.attributes()
    redriver = cluster.client(cluster.create_key([f"admin:{name}", "produce:*"]))
    assert redriver.start_message_move_task(SourceArn=queue.arn)["TaskHandle"]


def test_key_ids_and_secrets_are_neither_logged_nor_stored(binary, tmp_path, name):
    with Cluster(binary, tmp_path, nodes=1, settings={"log": "trace"}) as cluster:
        keys = [cluster.key, cluster.create_key(["admin:*"])]
        for key in keys:
            Queue.create(cluster.client(key), f"{name}-{key.name}").send()
            send_http("GET", cluster.client(key).generate_presigned_url("list_queues", HttpMethod="GET"), {})
            with raises("SignatureDoesNotMatch"):
                cluster.client(Key(key.id, "wrong")).list_queues()
            with raises("InvalidClientTokenId"):
                cluster.client(Key(key.secret, key.id)).list_queues()
        listing = cluster.cli("token", "list", "--json") + cluster.cli("token", "list", f"--file={cluster.access_file}", "--json")
        log = cluster.nodes[0].log
        # The audit log names each change, which shows that the log is complete.
        wait_for("the audit entries", lambda: all(f"CreateQueue {name}-{key.name}" in log.read_text() for key in keys))
    assert all(key.name in listing for key in keys)
    assert "salt" not in listing
    texts = {"token list": listing.encode()} | {str(path): path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
    assert [place for place, text in texts.items() for key in keys if key.id.encode() in text or key.secret.encode() in text] == []
