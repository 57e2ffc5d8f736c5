"""Creating, listing, changing and deleting queues."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import ACCOUNT, PROTOCOL, wait_for
from helpers import INVALID, MIB, MISSING, Queue, bodies, call, raises, send_http
from native import v1

RANGES = {
    "DelaySeconds": (0, 900),
    "MaximumMessageSize": (1024, MIB),
    "MessageRetentionPeriod": (60, 1_209_600),
    "ReceiveMessageWaitTimeSeconds": (0, 20),
    "VisibilityTimeout": (0, 43_200),
}


@pytest.mark.succeeds("CreateQueue", "GetQueueUrl", "GetQueueAttributes")
def test_a_new_queue_has_the_defaults_of_aws(cluster, sqs, name):
    url = sqs.create_queue(QueueName=name)["QueueUrl"]
    assert url == f"{cluster.endpoint}/{ACCOUNT}/{name}"
    assert [sqs.get_queue_url(QueueName=name)["QueueUrl"] for _ in cluster.nodes] == [url] * 3
    attributes = Queue(sqs, name).attributes()
    assert int(attributes.pop("CreatedTimestamp")) == int(attributes.pop("LastModifiedTimestamp")) == pytest.approx(time.time(), abs=60)
    assert attributes == {
        "ApproximateNumberOfMessages": "0",
        "ApproximateNumberOfMessagesDelayed": "0",
        "ApproximateNumberOfMessagesNotVisible": "0",
        "DelaySeconds": "0",
        "MaximumMessageSize": "1048576",
        "MessageRetentionPeriod": "345600",
        "QueueArn": f"arn:aws:sqs:us-east-1:{ACCOUNT}:{name}",
        "ReceiveMessageWaitTimeSeconds": "0",
        "SqsManagedSseEnabled": "false",
        "VisibilityTimeout": "30",
    }


@pytest.mark.fails("CreateQueue")
def test_creating_again_compares_only_the_given_attributes(sqs, name):
    queue = Queue.create(sqs, name, VisibilityTimeout=45, DelaySeconds=3)
    assert sqs.create_queue(QueueName=name)["QueueUrl"] == queue.url
    assert sqs.create_queue(QueueName=name, Attributes={"VisibilityTimeout": "45"})["QueueUrl"] == queue.url
    with raises("QueueNameExists"):
        sqs.create_queue(QueueName=name, Attributes={"VisibilityTimeout": "30"})
    assert queue.attributes().items() >= {"VisibilityTimeout": "45", "DelaySeconds": "3"}.items()


def test_concurrent_creations_all_succeed(sqs, name):
    with ThreadPoolExecutor(6) as pool:
        urls = set(pool.map(lambda _: sqs.create_queue(QueueName=name)["QueueUrl"], range(6)))
    assert urls == {Queue(sqs, name).url}


@pytest.mark.parametrize("invalid", ["", "a" * 81, "a b", "a.b", "a/b", "-a", "é", "standard.fifo"])
def test_invalid_names_are_refused(sqs, invalid):
    with raises(INVALID):
        sqs.create_queue(QueueName=invalid)


def test_names_have_up_to_80_characters_and_are_case_sensitive(sqs, name):
    longest = f"{name}-_".ljust(80, "X")
    assert sqs.create_queue(QueueName=longest)["QueueUrl"].endswith(f"/{longest}")
    with raises("QueueDoesNotExist"):
        sqs.get_queue_url(QueueName=longest.lower())


@pytest.mark.fails("GetQueueUrl", "GetQueueAttributes", "SetQueueAttributes", "DeleteQueue", "PurgeQueue")
@pytest.mark.fails("ListQueueTags", "TagQueue", "UntagQueue", "ListDeadLetterSourceQueues")
def test_a_missing_queue_is_reported_and_not_created(sqs, absent):
    requests = [
        (sqs.get_queue_attributes, {}),
        (sqs.set_queue_attributes, {"Attributes": {"DelaySeconds": "1"}}),
        (sqs.delete_queue, {}),
        (sqs.purge_queue, {}),
        (sqs.list_queue_tags, {}),
        (sqs.tag_queue, {"Tags": {"a": "b"}}),
        (sqs.untag_queue, {"TagKeys": ["a"]}),
        (sqs.list_dead_letter_source_queues, {}),
    ]
    for action, parameters in requests:
        with raises("QueueDoesNotExist"):
            action(QueueUrl=absent.url, **parameters)
    with raises("QueueDoesNotExist"):
        sqs.get_queue_url(QueueName=absent.name)


def test_a_url_may_have_any_host_but_no_other_account(sqs, queue):
    for url in (queue.name, f"https://queues.test/{ACCOUNT}/{queue.name}"):
        assert sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"] == {"QueueArn": queue.arn}
    assert sqs.get_queue_url(QueueName=queue.name, QueueOwnerAWSAccountId=ACCOUNT)["QueueUrl"] == queue.url
    with raises("QueueDoesNotExist"):
        sqs.get_queue_attributes(QueueUrl=queue.url.replace(ACCOUNT, "123456789012"))
    with raises("QueueDoesNotExist"):
        sqs.get_queue_url(QueueName=queue.name, QueueOwnerAWSAccountId="123456789012")


@pytest.mark.succeeds("SetQueueAttributes")
@pytest.mark.fails("SetQueueAttributes")
@pytest.mark.parametrize("attribute", RANGES)
def test_the_range_of_an_attribute(queue, attribute):
    low, high = RANGES[attribute]
    for value in (low, high):
        queue.set(**{attribute: value})
        assert queue.attributes()[attribute] == str(value)
    for value in (low - 1, high + 1, "many", ""):
        with raises("InvalidAttributeValue"):
            queue.set(**{attribute: value})
    assert queue.attributes()[attribute] == str(high)


def test_an_invalid_attribute_refuses_the_whole_request(sqs, queue, absent):
    with raises("InvalidAttributeValue"):
        queue.set(DelaySeconds=5, VisibilityTimeout=-1)
    assert queue.attributes()["DelaySeconds"] == "0"
    with raises("InvalidAttributeValue"):
        Queue.create(sqs, absent.name, VisibilityTimeout=-1)
    with raises("QueueDoesNotExist"):
        absent.attributes()


def test_unknown_and_read_only_attributes_are_refused(sqs, queue):
    for attribute in ("Surprise", "QueueArn", "FifoQueue", "ContentBasedDeduplication"):
        with raises("InvalidAttributeName"):
            queue.set(**{attribute: "true"})
    with raises("InvalidAttributeName"):
        sqs.get_queue_attributes(QueueUrl=queue.url, AttributeNames=["Surprise"])


def test_only_the_requested_attributes_are_returned(sqs, queue):
    assert "Attributes" not in sqs.get_queue_attributes(QueueUrl=queue.url)
    found = sqs.get_queue_attributes(QueueUrl=queue.url, AttributeNames=["DelaySeconds", "RedrivePolicy"])
    assert found["Attributes"] == {"DelaySeconds": "0"}


def test_encryption_and_policies_are_refused_unless_they_are_off(queue):
    requests = {"Policy": "{}", "KmsMasterKeyId": "alias/key", "SqsManagedSseEnabled": "true", "KmsDataKeyReusePeriodSeconds": 60}
    for attribute, value in requests.items():
        with raises("UnsupportedOperation"):
            queue.set(**{attribute: value})
    queue.set(Policy="", KmsMasterKeyId="", SqsManagedSseEnabled="false", KmsDataKeyReusePeriodSeconds=300)
    assert queue.attributes()["SqsManagedSseEnabled"] == "false"


@pytest.mark.unsupported("AddPermission", "RemovePermission")
def test_permissions_are_refused(sqs, queue):
    with raises("UnsupportedOperation"):
        sqs.add_permission(QueueUrl=queue.url, Label="label", AWSAccountIds=[ACCOUNT], Actions=["SendMessage"])
    with raises("UnsupportedOperation"):
        sqs.remove_permission(QueueUrl=queue.url, Label="label")


@pytest.mark.succeeds("ListQueues")
def test_queues_are_listed_by_prefix_in_sorted_pages(sqs, name):
    urls = sorted(Queue.create(sqs, f"{name}-{letter}").url for letter in "cadb")
    everything = sqs.list_queues(QueueNamePrefix=name)
    assert everything["QueueUrls"] == urls
    assert "NextToken" not in everything
    assert set(urls) <= set(sqs.list_queues()["QueueUrls"])
    for size, expected in ((3, [urls[:3], urls[3:]]), (2, [urls[:2], urls[2:]])):
        pages = sqs.get_paginator("list_queues").paginate(QueueNamePrefix=name, PaginationConfig={"PageSize": size})
        assert [page["QueueUrls"] for page in pages] == expected


def test_a_page_token_outlives_its_queue(sqs, name):
    first, second = (Queue.create(sqs, f"{name}-{letter}") for letter in "ab")
    token = sqs.list_queues(QueueNamePrefix=name, MaxResults=1)["NextToken"]
    sqs.delete_queue(QueueUrl=first.url)
    assert sqs.list_queues(QueueNamePrefix=name, MaxResults=1, NextToken=token)["QueueUrls"] == [second.url]


@pytest.mark.fails("ListQueues", "ListDeadLetterSourceQueues")
@pytest.mark.parametrize("parameters", [{"MaxResults": 0}, {"MaxResults": 1001}, {"NextToken": "not a token"}])
def test_invalid_pages_are_refused(sqs, queue, parameters):
    with raises(INVALID):
        sqs.list_queues(**parameters)
    with raises(INVALID):
        sqs.list_dead_letter_source_queues(QueueUrl=queue.url, **parameters)


@pytest.mark.succeeds("TagQueue", "UntagQueue", "ListQueueTags")
def test_tags_are_added_replaced_and_removed(sqs, name):
    url = sqs.create_queue(QueueName=name, tags={"team": "mail", "stage": "test"})["QueueUrl"]
    sqs.tag_queue(QueueUrl=url, Tags={"stage": "production", "empty": ""})
    Queue(sqs, name).set(DelaySeconds=1)
    assert sqs.list_queue_tags(QueueUrl=url)["Tags"] == {"team": "mail", "stage": "production", "empty": ""}
    sqs.untag_queue(QueueUrl=url, TagKeys=["team", "empty", "unknown"])
    assert sqs.list_queue_tags(QueueUrl=url)["Tags"] == {"stage": "production"}


def test_the_limits_of_tags(sqs, queue):
    for invalid in ({"k" * 129: "v"}, {"k": "v" * 257}, {"": "v"}):
        with raises(INVALID):
            sqs.tag_queue(QueueUrl=queue.url, Tags=invalid)
    with raises(MISSING):
        sqs.tag_queue(QueueUrl=queue.url, Tags={})
    largest = {str(i).ljust(128, "k"): "v" * 256 for i in range(50)}
    sqs.tag_queue(QueueUrl=queue.url, Tags=largest)
    with raises(INVALID):
        sqs.tag_queue(QueueUrl=queue.url, Tags={"one": "more"})
    assert sqs.list_queue_tags(QueueUrl=queue.url)["Tags"] == largest


def test_concurrent_changes_are_all_kept(sqs, queue):
    tags = {f"tag-{i}": "value" for i in range(4)}
    with ThreadPoolExecutor(len(tags)) as pool:
        list(pool.map(lambda key: sqs.tag_queue(QueueUrl=queue.url, Tags={key: "value"}), tags))
    assert sqs.list_queue_tags(QueueUrl=queue.url)["Tags"] == tags


@pytest.mark.succeeds("PurgeQueue")
def test_a_purge_removes_messages_in_every_state_before_it_returns(sqs, queue):
    # More than one command of the purge can remove.
    queue.send_all(["visible"] * 300)
    queue.send(DelaySeconds=900)
    held = queue.receive_one()
    assert queue.counts() == (299, 1, 1)
    sqs.purge_queue(QueueUrl=queue.url)
    assert queue.counts() == (0, 0, 0)
    queue.delete(held)
    # AWS would refuse another purge for 60 seconds.
    sqs.purge_queue(QueueUrl=queue.url)
    queue.send("later")
    assert bodies(queue.receive()) == ["later"]


@pytest.mark.succeeds("DeleteQueue")
def test_a_queue_that_is_created_again_inherits_nothing(cluster, sqs, name):
    queue = Queue.create(sqs, name, VisibilityTimeout=600)
    sqs.tag_queue(QueueUrl=queue.url, Tags={"old": "tag"})
    queue.send_all(["old"] * 3)
    queue.send(DelaySeconds=900)
    held = queue.receive_one()
    sqs.delete_queue(QueueUrl=queue.url)
    for _ in cluster.nodes:
        with raises("QueueDoesNotExist"):
            queue.send()
    assert "QueueUrls" not in sqs.list_queues(QueueNamePrefix=name)

    sqs.create_queue(QueueName=name)
    assert queue.counts() == (0, 0, 0)
    assert queue.attributes()["VisibilityTimeout"] == "30"
    assert "Tags" not in sqs.list_queue_tags(QueueUrl=queue.url)
    queue.send("new")
    assert queue.receive_one()["Body"] == "new"
    queue.delete(held)
    assert queue.counts() == (0, 1, 0)


def test_a_redrive_policy_is_returned_as_set_and_can_be_removed(sqs, queue, name):
    dead = Queue.create(sqs, f"{name}-dead")
    # Terraform polls until it reads the ARN that it wrote.
    arn = dead.arn.replace("us-east-1", "eu-west-1")
    for given, count in (({"maxReceiveCount": "5"}, 5), ({"maxReceiveCount": 1000}, 1000), ({}, 10)):
        queue.set(RedrivePolicy=json.dumps({"deadLetterTargetArn": arn, **given}))
        assert json.loads(queue.attributes()["RedrivePolicy"]) == {"deadLetterTargetArn": arn, "maxReceiveCount": count}
    queue.set(RedrivePolicy="")
    assert "RedrivePolicy" not in queue.attributes()


def test_invalid_redrive_policies_are_refused(sqs, queue, name, absent):
    dead = Queue.create(sqs, f"{name}-dead")
    fifo = Queue.create(sqs, f"{name}.fifo")
    upstream = Queue.create(sqs, f"{name}-upstream", RedrivePolicy=queue.as_target())
    policies = ["{", "{}", '{"deadLetterTargetArn": "dead"}', dead.as_target(0), dead.as_target(1001)]
    for policy in [*policies, absent.as_target(), fifo.as_target(), queue.as_target(), upstream.as_target()]:
        with raises(INVALID):
            queue.set(RedrivePolicy=policy)
    assert "RedrivePolicy" not in queue.attributes()


@pytest.mark.succeeds("ListDeadLetterSourceQueues")
def test_the_sources_of_a_dead_letter_queue_are_listed_in_pages(sqs, queue, name):
    assert sqs.list_dead_letter_source_queues(QueueUrl=queue.url)["queueUrls"] == []
    urls = [Queue.create(sqs, f"{name}-{i}", RedrivePolicy=queue.as_target()).url for i in range(3)]
    pages = sqs.get_paginator("list_dead_letter_source_queues").paginate(QueueUrl=queue.url, PaginationConfig={"PageSize": 2})
    assert [page["queueUrls"] for page in pages] == [urls[:2], urls[2:]]


def test_a_redrive_allow_policy_limits_new_sources(sqs, queue, name):
    allowed, other = (Queue.create(sqs, f"{name}-{suffix}") for suffix in ("allowed", "other"))
    queue.set(RedriveAllowPolicy='{"redrivePermission": "denyAll"}')
    with raises(INVALID):
        allowed.set(RedrivePolicy=queue.as_target())
    with raises(INVALID):
        Queue.create(sqs, f"{name}-new", RedrivePolicy=queue.as_target())

    by_queue = {"redrivePermission": "byQueue", "sourceQueueArns": [allowed.arn]}
    queue.set(RedriveAllowPolicy=json.dumps(by_queue))
    assert json.loads(queue.attributes()["RedriveAllowPolicy"]) == by_queue
    allowed.set(RedrivePolicy=queue.as_target())
    with raises(INVALID):
        other.set(RedrivePolicy=queue.as_target())

    queue.set(RedriveAllowPolicy='{"redrivePermission": "allowAll"}')
    other.set(RedrivePolicy=queue.as_target())
    assert sqs.list_dead_letter_source_queues(QueueUrl=queue.url)["queueUrls"] == [allowed.url, other.url]


def test_invalid_redrive_allow_policies_are_refused(queue):
    for permission, arns in (("byQueue", []), ("byQueue", [queue.arn] * 11), ("denyAll", [queue.arn]), ("sometimes", [])):
        with raises(INVALID):
            queue.set(RedriveAllowPolicy=json.dumps({"redrivePermission": permission, "sourceQueueArns": arns}))


def test_deleting_a_dead_letter_queue_detaches_its_sources(sqs, queue, name):
    source = Queue.create(sqs, f"{name}-source", RedrivePolicy=queue.as_target())
    source.send()
    sqs.delete_queue(QueueUrl=queue.url)
    assert "RedrivePolicy" not in source.attributes()
    counts = [source.receive_one(VisibilityTimeout=0)["Attributes"]["ApproximateReceiveCount"] for _ in range(3)]
    assert counts == ["1", "2", "3"]


@pytest.mark.fails("CreateQueue")
def test_a_queue_cannot_be_created_while_it_is_being_deleted(cluster, sqs, queue):
    def create_during_deletion() -> bool:
        """False if the deletion ended before a request could see it."""
        sqs.create_queue(QueueName=queue.name)
        for _ in range(100):
            v1(cluster, "POST", f"/queues/{queue.name}/messages", {"messages": [{"body": 1}] * 100})
        with ThreadPoolExecutor() as pool:
            deletion = pool.submit(sqs.delete_queue, QueueUrl=queue.url)
            try:
                while not deletion.done():
                    sqs.create_queue(QueueName=queue.name)
            except sqs.exceptions.QueueDeletedRecently:
                return True
        return False

    wait_for("QueueDeletedRecently", create_during_deletion, timeout=120)


@pytest.mark.parametrize("action", ["purge_queue", "delete_queue"])
def test_emptying_a_source_keeps_its_dead_letters(sqs, queue, name, action):
    source = Queue.create(sqs, f"{name}-source", RedrivePolicy=queue.as_target())
    source.send("dead")
    source.change_visibility(source.receive_one(), 0)
    getattr(sqs, action)(QueueUrl=source.url)
    assert bodies(queue.receive()) == ["dead"]


def test_deeply_nested_input_is_refused_before_it_is_parsed(cluster, queue):
    nested = json.loads('{"":' * 100 + "0" + "}" * 100)
    response = call(cluster, "GetQueueAttributes", {"QueueUrl": queue.url, "Other": [nested] * 30})
    assert response.error == (400, INVALID)
    assert "JSON values" in response.json()["message"]
    with raises("InvalidAttributeValue"):
        queue.set(RedrivePolicy=json.dumps({"maxReceiveCount": [nested] * 40}))


def test_json_inside_a_string_is_not_parsed(cluster):
    response = call(cluster, "SendMessage", {"$serde_json::private::RawValue": json.dumps([{"": 0}] * 5000)})
    assert response.error == (400, INVALID)
    assert "RawValue" in response.json()["message"]


def test_a_url_that_boto3_has_presigned_works_only_in_the_query_protocol(sqs, queue):
    url = sqs.generate_presigned_url("send_message", Params={"QueueUrl": queue.url, "MessageBody": "body"}, HttpMethod="GET")
    # For JSON, boto3 puts the action into a signed header instead of the URL.
    expected = (200, (1, 0, 0)) if PROTOCOL == "query" else (403, (0, 0, 0))
    assert (send_http("GET", url, {}).status, queue.counts()) == expected
