"""Terraform's AWS provider. The test mostly waits: the provider polls for 25 s after a change and 2 minutes after a deletion."""

# mypy runs without pytest, so it sees no types for its decorators.
# mypy: allow-untyped-decorators

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import ACCOUNT, Client, Cluster
from tools import programs
from tools.programs import SOURCES, attributes, queue_names, queue_url


@pytest.fixture
def encrypted(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(binary, tmp_path_factory.mktemp("encrypted"), settings={"sqs_encrypted_volumes": "true"}) as started:
        yield started


def test_apply_change_and_destroy(encrypted: Cluster, name: str, tmp_path: Path) -> None:
    shutil.copy(SOURCES / "terraform/main.tf", tmp_path)
    sqs: Client = encrypted.client()
    variables = {"TF_VAR_endpoint": encrypted.endpoint, "TF_VAR_prefix": name}

    def terraform(*arguments: str) -> str:
        return programs.terraform(encrypted, tmp_path, variables, *arguments)

    orders, dead, events = f"{name}-orders", f"{name}-dead", f"{name}-events.fifo"

    def check_orders(visibility: int, delay: int, receives: int, tags: dict[str, str]) -> None:
        found = attributes(sqs, orders)
        assert (int(found["VisibilityTimeout"]), int(found["DelaySeconds"])) == (visibility, delay)
        assert json.loads(found["RedrivePolicy"]) == {"deadLetterTargetArn": attributes(sqs, dead)["QueueArn"], "maxReceiveCount": receives}
        assert sqs.list_queue_tags(QueueUrl=queue_url(sqs, orders))["Tags"] == tags

    terraform("init")
    assert "4 added, 0 changed, 0 destroyed" in terraform("apply", "-auto-approve")
    check_orders(45, 5, 4, {"team": "shop", "stage": "test"})
    assert attributes(sqs, events)["ContentBasedDeduplication"] == "true"
    assert (attributes(sqs, orders)["SqsManagedSseEnabled"], attributes(sqs, events)["KmsMasterKeyId"]) == ("true", "alias/events")
    assert sqs.list_queue_tags(QueueUrl=queue_url(sqs, dead))["Tags"] == {"account": ACCOUNT}
    allowed = {"redrivePermission": "byQueue", "sourceQueueArns": [attributes(sqs, orders)["QueueArn"]]}
    assert json.loads(attributes(sqs, dead)["RedriveAllowPolicy"]) == allowed
    # The exit status is 2 if the plan is not empty.
    terraform("plan", "-detailed-exitcode")

    variables["TF_VAR_changed"] = "true"
    assert "0 added, 2 changed, 0 destroyed" in terraform("apply", "-auto-approve")
    check_orders(120, 0, 7, {"team": "billing", "tier": "1"})
    assert attributes(sqs, events)["ContentBasedDeduplication"] == "false"
    terraform("plan", "-detailed-exitcode")

    assert "4 destroyed" in terraform("destroy", "-auto-approve")
    assert queue_names(sqs, name) == set()
