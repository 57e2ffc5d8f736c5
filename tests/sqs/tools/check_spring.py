"""Spring Cloud AWS. The scenarios and their assertions are in spring/src/main/java/check/Scenarios.java."""

import re
from pathlib import Path

from harness import Client, Cluster
from tools.programs import INSTALLED, attributes, message_count, queue_names, run


def test_template_and_listeners(cluster: Cluster, sqs: Client, name: str, tmp_path: Path) -> None:
    class_path = f"{INSTALLED}/spring/classes:{INSTALLED}/spring/lib/*"
    # The JVM ignores HOME. Without its optimizing compiler, a short run needs less processor time.
    java = ("java", f"-Duser.home={tmp_path}", "-XX:TieredStopAtLevel=1", "-cp", class_path)
    result = run(cluster, tmp_path, *java, "check.Scenarios", f"--check.endpoint={cluster.endpoint}", f"--check.prefix={name}")
    # A listener logs a failed poll or acknowledgement and continues.
    assert not re.search(r"\bERROR\b", result.stdout), result.stdout

    queues = {f"{name}-{user}{suffix}" for user in ("template", "listener") for suffix in ("", ".fifo")}
    assert queue_names(sqs, name) == queues
    for queue in queues:
        assert (attributes(sqs, queue).get("FifoQueue") == "true") == queue.endswith(".fifo")
        assert message_count(sqs, queue) == 0
