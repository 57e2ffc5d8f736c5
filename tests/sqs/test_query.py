"""What only the Query protocol has: GET requests, presigned URLs, queues named by the path, and STS."""

import datetime
import urllib.parse
from pathlib import Path
from unittest import mock
from xml.etree import ElementTree

import boto3
import pytest
from botocore.auth import SigV4Auth, SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from harness import ACCOUNT, REGION, Client, Cluster, Key
from helpers import INVALID, MIB, Queue, Response, bodies, send_http, sign

FORM = {"Content-Type": "application/x-www-form-urlencoded"}
BODY = "<a b='c'>&amp; ]]> 1+1=2\r\n é"


def encode(action: str, **parameters: str) -> str:
    return urllib.parse.urlencode({"Action": action, "Version": "2012-11-05", **parameters}, quote_via=urllib.parse.quote)


def post(cluster: Cluster, url: str, form: str, service: str = "sqs") -> Response:
    return send_http("POST", url, sign(cluster.key, url, FORM, form.encode(), service), form.encode())


def presign(key: Key, url: str, expires: int = 60) -> str:
    request = AWSRequest("GET", url)
    SigV4QueryAuth(Credentials(key.id, key.secret), "sqs", REGION, expires=expires).add_auth(request)
    return str(request.url)


def text(response: Response, element: str) -> str | None:
    return ElementTree.fromstring(response.body).findtext(f".//{{*}}{element}")


def sts(cluster: Cluster, key: Key) -> Client:
    return boto3.client("sts", REGION, endpoint_url=cluster.endpoint, aws_access_key_id=key.id, aws_secret_access_key=key.secret)


def test_the_path_names_the_queue(cluster: Cluster, queue: Queue) -> None:
    for url in (queue.url, f"{cluster.endpoint}/queue/{queue.name}"):
        assert text(post(cluster, url, encode("SendMessage", MessageBody=BODY)), "MessageId")
        assert text(post(cluster, url, encode("ReceiveMessage")), "Body") == BODY


def test_a_get_request_is_executed_and_not_cached(cluster: Cluster, queue: Queue) -> None:
    request = AWSRequest("GET", f"{queue.url}?{encode('SendMessage', MessageBody=BODY)}")
    SigV4Auth(Credentials(cluster.key.id, cluster.key.secret), "sqs", REGION).add_auth(request)
    response = send_http("GET", request.url, dict(request.headers))
    assert (response.status, response.headers["Cache-Control"]) == (200, "no-store")
    assert text(response, "RequestId") == response.headers["x-amzn-RequestId"]
    assert bodies(queue.receive()) == [BODY]


def test_a_presigned_url_allows_only_its_own_request(cluster: Cluster, queue: Queue) -> None:
    url = presign(cluster.key, f"{queue.url}?{encode('SendMessage', MessageBody='signed')}")
    changed = [
        ("GET", url.replace("signed&", "other&"), b""),
        ("GET", url.replace("Expires=60", "Expires=61"), b""),
        ("GET", url + "&DelaySeconds=1", b""),
        ("GET", url, b"DelaySeconds=1"),
        ("POST", url, b""),
    ]
    for method, target, body in changed:
        assert text(send_http(method, target, {}, body), "Code") == "SignatureDoesNotMatch", (method, target, body)
    assert send_http("GET", url, {}).status == 200
    assert bodies(queue.receive()) == ["signed"]


@pytest.mark.parametrize(("expires", "code"), [(3500, "SignatureDoesNotMatch"), (3700, None), (8 * 86_400, "IncompleteSignature")])
def test_a_presigned_url_expires(cluster: Cluster, expires: int, code: str | None) -> None:
    an_hour_ago = datetime.datetime.now(datetime.UTC) - datetime.timedelta(hours=1)
    with mock.patch("botocore.auth.get_current_datetime", return_value=an_hour_ago):
        url = presign(cluster.key, f"{cluster.endpoint}/?{encode('ListQueues')}", expires)
    assert text(send_http("GET", url, {}), "Code") == code


@pytest.mark.parametrize(
    ("form", "code"),
    [
        ("", "MissingAction"),
        ("Action=%3CPublish%3E%01", "InvalidAction"),
        ("Action=SendMessage&MessageBody=%FF", "MalformedQueryString"),
        ("Action=SendMessage&MessageBody=a&Surprise=1", INVALID),
        ("Action=SendMessage&MessageBody=a" + "&a" * MIB, INVALID),
        (
            "Action=SendMessageBatch&SendMessageBatchRequestEntry.1.MessageBody=" + "a" * 3 * MIB,
            "AWS.SimpleQueueService.BatchRequestTooLong",
        ),
    ],
    ids=lambda value: value[:40],
)
def test_an_invalid_form_gets_an_error_in_xml(cluster: Cluster, queue: Queue, form: str, code: str) -> None:
    response = post(cluster, queue.url, form)
    assert (response.status, text(response, "Code"), text(response, "Type")) == (400, code, "Sender")
    assert queue.counts() == (0, 0, 0)


def test_a_web_page_cannot_use_a_port_without_tokens(binary: Path, tmp_path: Path, name: str) -> None:
    with Cluster(binary, tmp_path, nodes=1, settings={"api_auth": "none"}) as cluster:
        url = f"{cluster.endpoint}/?{encode('CreateQueue', QueueName=name)}"
        for method, headers in (("GET", {"User-Agent": "Mozilla/5.0"}), ("POST", {"Origin": "null"})):
            assert text(send_http(method, url, headers), "Code") == "AccessDenied"
        assert send_http("HEAD", url, {}).status == 400
        assert "QueueUrls" not in cluster.client().list_queues()
        assert text(send_http("GET", url, {}), "QueueUrl") == f"{cluster.endpoint}/{ACCOUNT}/{name}"


def test_a_web_page_cannot_use_a_proxy_that_signs_its_requests(cluster: Cluster, queue: Queue) -> None:
    url = f"{queue.url}?{encode('SendMessage', MessageBody='sent')}"
    browser = {"User-Agent": "Mozilla/5.0"}
    for method, headers in (("GET", browser), ("POST", {"Origin": "https://other.example"})):
        request = AWSRequest(method, url, FORM)
        SigV4Auth(Credentials(cluster.key.id, cluster.key.secret), "sqs", REGION).add_auth(request)
        assert text(send_http(method, url, dict(request.headers) | headers), "Code") == "AccessDenied"
    assert queue.counts() == (0, 0, 0)
    assert send_http("GET", presign(cluster.key, url), browser).status == 200


def test_get_caller_identity_names_the_key(cluster: Cluster) -> None:
    key = cluster.create_key(["read:nothing"])
    identity = sts(cluster, key).get_caller_identity()
    assert (identity["Account"], identity["Arn"]) == (ACCOUNT, f"arn:aws:iam::{ACCOUNT}:user/{key.name}")
    with pytest.raises(ClientError, match="SignatureDoesNotMatch"):
        sts(cluster, Key(key.id, "wrong")).get_caller_identity()
    with pytest.raises(ClientError, match="InvalidAction"):
        sts(cluster, key).get_session_token()
    assert text(post(cluster, f"{cluster.endpoint}/", encode("ListQueues"), service="sts"), "Code") == "SignatureDoesNotMatch"


def test_the_largest_message_may_consist_of_markup(cluster: Cluster, queue: Queue) -> None:
    queue.send("&" * MIB)
    assert text(post(cluster, queue.url, encode("ReceiveMessage")), "Body") == "&" * MIB


def test_an_unsigned_form_of_an_sdk_gets_xml_on_any_path(cluster: Cluster) -> None:
    response = send_http("POST", f"{cluster.endpoint}/orders", FORM | {"User-Agent": "aws-sdk-java/1.11"}, b"Action=ReceiveMessage")
    assert text(response, "Code") == "MissingAuthenticationToken"
