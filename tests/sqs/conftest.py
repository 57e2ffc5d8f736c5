"""The shared cluster, and the check that a test does what its markers claim."""

import os
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from harness import Client, Cluster
from helpers import Queue, unique_name


@pytest.fixture(scope="session")
def binary() -> Path:
    if "SQS_CHECK_ISOLATED" not in os.environ:
        pytest.exit("start these tests with run.sh, which isolates them from the network", returncode=2)
    return Path(os.environ["TRELLIS_BIN"])


@pytest.fixture(scope="session")
def cluster(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(binary, tmp_path_factory.mktemp("cluster")) as started:
        yield started
    # A panic in a request's task leaves the node running.
    assert not [line for node in started.nodes for line in node.log.read_text().splitlines() if "panicked" in line]


@pytest.fixture(scope="session")
def sqs(cluster: Cluster) -> Client:
    return cluster.client()


@pytest.fixture
def name() -> str:
    return unique_name()


@pytest.fixture
def queue(sqs: Client, name: str) -> Queue:
    return Queue.create(sqs, name)


@pytest.fixture
def absent(sqs: Client) -> Queue:
    return Queue(sqs, unique_name())


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Function) -> Generator[None]:
    """test_model.py counts markers, so each must be backed by a response."""
    claims = [(kind, action) for kind in ("succeeds", "fails", "unsupported") for mark in item.iter_markers(kind) for action in mark.args]
    if not claims:
        return (yield)
    calls = item.funcargs["cluster"].calls
    calls.clear()
    yield
    seen = {("succeeds" if code is None else "fails", action) for action, code in calls}
    seen |= {("unsupported", action) for action, code in calls if code == "AWS.SimpleQueueService.UnsupportedOperation"}
    assert set(claims) <= seen, "a marker names a response that the test did not get"
