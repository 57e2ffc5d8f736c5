"""Terraform's AWS provider. The test mostly waits: the provider polls for 25 s after a change and 2 minutes after a deletion."""

import json
import shutil
from pathlib import Path

from harness import Client, Cluster
from tools.programs import INSTALLED, SOURCES, attributes, queue_names, queue_url, run


def test_apply_change_and_destroy(cluster: Cluster, sqs: Client, name: str, tmp_path: Path) -> None:
    shutil.copy(SOURCES / "terraform/main.tf", tmp_path)
    # With a mirror as its only installation method, Terraform contacts no registry.
    settings = tmp_path / "terraform.rc"
    settings.write_text(f'provider_installation {{\n  filesystem_mirror {{\n    path = "{INSTALLED}/terraform/plugins"\n  }}\n}}\n')
    variables = {
        "CHECKPOINT_DISABLE": "1",
        "TF_CLI_CONFIG_FILE": str(settings),
        "TF_VAR_endpoint": cluster.endpoint,
        "TF_VAR_prefix": name,
    }

    def terraform(*arguments: str) -> str:
        command = (f"{INSTALLED}/terraform/bin/terraform", *arguments, "-no-color", "-input=false")
        return run(cluster, tmp_path, *command, variables=variables, timeout=600).stdout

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
