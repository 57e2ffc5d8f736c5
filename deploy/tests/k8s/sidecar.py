"""Clients that connect through the sidecar of deploy/examples, and must notice only pauses."""

import collections
import json
import os

from . import changes, failures
from .clients import Load, report_loads
from .commands import expect
from .release import DEPLOY, Json, Release

PAUSE_MAX = 8


def example_sidecar(release: Release) -> Json:
    """Returns the example's container, with this test's image and namespace."""
    manifest = (DEPLOY / "examples/proxy-sidecar.yaml").read_text().replace(".jobs.svc", f".{release.namespace}.svc")
    deployment = json.loads(release.kubectl("create", "--dry-run=client", "--output=json", "--filename=-", stdin=manifest))
    container: Json = deployment["spec"]["template"]["spec"]["initContainers"][0]
    return container | {"image": os.environ["IMAGE"]}


def proxy_sidecar(release: Release) -> None:
    release.install()
    release.wait_healthy()
    load = Load(release, "plain", "load.py", "127.0.0.1:11300", initContainers=[example_sidecar(release)])
    for event in (changes.upgrade, failures.leader_dies, failures.power_cut):
        print(f"  {event.__name__}", flush=True)
        event(release)
        report_loads([load], PAUSE_MAX)
    print(load.finish())
    expect_undisturbed(load)


def expect_undisturbed(load: Load) -> None:
    """The clients must have seen no error, and no job twice."""
    errors = [rest for _, kind, rest in load.events if kind == "error"]
    delivered = collections.Counter(rest[0] for _, kind, rest in load.events if kind == "got")
    repeated = [name for name, count in delivered.items() if count > 1]
    expect(not errors and not repeated, f"clients saw the errors {errors[:20]} and received {repeated[:20]} twice")
