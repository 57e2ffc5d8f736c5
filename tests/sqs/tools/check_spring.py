"""Spring Cloud AWS. The scenarios and their assertions are in spring/src/main/java/check/Scenarios.java."""

import re
from pathlib import Path

from harness import Client, Cluster
from tools.programs import attributes, message_count, queue_names, spring


def test_template_and_listeners(cluster: Cluster, sqs: Client, name: str, tmp_path: Path) -> None:
    output = spring(cluster, tmp_path, {}, f"--check.endpoint={cluster.endpoint}", f"--check.prefix={name}")
    # A listener logs a failed poll or acknowledgement and continues.
    assert not re.search(r"\bERROR\b", output), output

    queues = {f"{name}-{user}{suffix}" for user in ("template", "listener") for suffix in ("", ".fifo")}
    assert queue_names(sqs, name) == queues
    for queue in queues:
        assert (attributes(sqs, queue).get("FifoQueue") == "true") == queue.endswith(".fifo")
        assert message_count(sqs, queue) == 0
