"""The encryption attributes, which an operator with encrypted volumes can allow."""

from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from harness import Client, Cluster
from helpers import Queue, raises
from native import v1


def encryption(queue: Queue) -> dict[str, str]:
    return {name: value for name, value in queue.attributes().items() if name.startswith(("Kms", "Sqs"))}


def test_the_refusal_names_the_setting(sqs: Client, name: str) -> None:
    with pytest.raises(ClientError, match="sqs_encrypted_volumes"):
        Queue.create(sqs, name, SqsManagedSseEnabled="true")


def test_the_attributes_are_reported_only_while_the_setting_is_on(binary: Path, tmp_path: Path, name: str) -> None:
    with Cluster(binary, tmp_path, nodes=1, settings={"sqs_encrypted_volumes": "true"}) as cluster:
        for _ in range(2):
            queue = Queue.create(cluster.client(), name, SqsManagedSseEnabled="true")
        v1(cluster, "PUT", f"/queues/{name}", {"sqs": {}})
        assert encryption(queue) == {"SqsManagedSseEnabled": "true"}
        with raises("InvalidAttributeName"):
            queue.set(SqsManagedSseEnabled="true", KmsMasterKeyId="alias/key")
        queue.set(KmsMasterKeyId="alias/key")
        assert encryption(queue) == {"SqsManagedSseEnabled": "false", "KmsMasterKeyId": "alias/key", "KmsDataKeyReusePeriodSeconds": "300"}
        queue.set(SqsManagedSseEnabled="true")
        assert encryption(queue) == {"SqsManagedSseEnabled": "true"}

        cluster.kill(0)
        cluster.settings = {}
        cluster.start(0)
        cluster.wait_ready()
        assert encryption(Queue(cluster.client(), name)) == {"SqsManagedSseEnabled": "false"}
