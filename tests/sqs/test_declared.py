"""Queues that a project file or the CLI has created, as SQS clients see them."""

import json

from helpers import INVALID, Queue, bodies, catch_up, raises

TIMESTAMPS = {"CreatedTimestamp", "LastModifiedTimestamp"}


def settings(queue: Queue) -> dict[str, str]:
    return {key: value for key, value in queue.attributes().items() if key not in TIMESTAMPS | {"QueueArn"}}


def test_a_declared_queue_equals_one_that_a_client_has_created(cluster, sqs, name, tmp_path):
    attributes = {"VisibilityTimeout": 0, "DelaySeconds": 2, "ContentBasedDeduplication": "true", "DeduplicationScope": "messageGroup"}
    project = tmp_path / "project.toml"
    lines = [f"{key} = {value!r}" for key, value in attributes.items()]
    project.write_text("\n".join(["[[queues.sqs]]", f"queue = '{name}.fifo'", *lines]))
    cluster.cli("apply", "-f", str(project))
    cluster.cli("queues", "create", f"{name}-cli.fifo", *(f"--sqs-attribute={key}={value}" for key, value in attributes.items()))
    expected = settings(Queue.create(sqs, f"{name}-client.fifo", **attributes))
    for declared in (f"{name}.fifo", f"{name}-cli.fifo"):
        assert settings(Queue.create(sqs, declared, **attributes)) == expected


def test_a_queue_that_drops_messages_does_not_match_until_it_is_converted(cluster, sqs, name):
    cluster.cli("queues", "create", name, "--exhausted", "drop")
    with raises("QueueNameExists"):
        Queue.create(sqs, name)
    cluster.cli("queues", "set", name, "--sqs")
    queue = Queue.create(sqs, name)
    queue.send()
    for _ in range(6):
        queue.change_visibility(queue.receive_one(), 0)
    assert queue.counts() == (1, 0, 0)


def test_an_unordered_queue_with_a_fifo_name_refuses_groups_until_it_is_converted(cluster, sqs, name):
    queue = Queue(sqs, f"{name}.fifo")
    cluster.cli("queues", "create", queue.name, "--exhausted", "bury")
    with raises("QueueNameExists"):
        Queue.create(sqs, queue.name)
    with raises(INVALID):
        queue.send(MessageGroupId="g")
    cluster.cli("queues", "set", queue.name, "--sqs-attribute", "ContentBasedDeduplication=true")
    catch_up(cluster, queue)
    queue.send_all(["first", "second"], MessageGroupId="g")
    assert bodies(queue.receive(1)) == ["first"]
    assert queue.receive() == []


def test_a_conversion_keeps_a_declared_value_that_the_queue_already_had(cluster, sqs, name, tmp_path):
    for queue in (name, f"{name}-cli"):
        cluster.cli("queues", "create", queue, "--max-retries", "3")
    project = tmp_path / "project.toml"
    redrive = f"{{deadLetterTargetArn = '{name}-dead', maxReceiveCount = 4}}"
    project.write_text(f"[[queues.sqs]]\nqueue = '{name}'\nRedrivePolicy = {redrive}\n")
    cluster.cli("apply", "-f", str(project))
    cluster.cli("queues", "set", f"{name}-cli", "--sqs", "--dead-letter-queue", f"{name}-dead")
    for queue in (name, f"{name}-cli"):
        assert json.loads(Queue(sqs, queue).attributes()["RedrivePolicy"])["maxReceiveCount"] == 4
