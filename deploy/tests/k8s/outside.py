"""Clients outside Kubernetes, on the two paths that docs/operations/kubernetes.md prints for them."""

import contextlib
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from . import changes, failures
from .clients import SCRIPTS, Load, report_loads, tally
from .commands import attempt, command, expect, wait
from .manual import code_block, fill_in
from .release import Release
from .sidecar import PAUSE_MAX, expect_undisturbed

PROXY = "127.0.0.1:12300"
HAPROXY = "127.0.0.1:12301"
# HAProxy notices a dead node after 10 s, and Kubernetes may send the next connection there too.
HAPROXY_PAUSE_MAX = 20


class OutsideLoad(Load):
    """Runs on the test's own machine."""

    def start(self, arguments: list[str], tube: str, **_: object) -> subprocess.Popen[str]:
        line = command("env", f"LOAD_TUBE={tube}", sys.executable, SCRIPTS / self.script, *arguments)
        return subprocess.Popen(line, stdout=subprocess.PIPE, text=True)

    def stop(self) -> None:
        self.output.terminate()


@contextlib.contextmanager
def running(*words: object) -> Iterator[None]:
    with subprocess.Popen(command(*words), stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.kill()


def wait_for_listener(address: str) -> None:
    connect = f"import socket; socket.create_connection({tuple(address.split(':'))})"
    wait(address, lambda: ((done := attempt(sys.executable, "-c", connect)).returncode == 0, done.stderr))


def node_ports(release: Release) -> list[str]:
    """The addresses of the balancer's node port on the three machines of the nodes."""
    port = release.kubectl("get", "service/trellis-external", "--output=jsonpath={.spec.ports[0].nodePort}")
    return [f"{pod['status']['hostIP']}:{port}" for pod in release.pods().values()]


def outside_workers(release: Release) -> None:
    """Clients of the proxy notice only pauses. Those of HAProxy are disconnected, but never wait for a dead node."""
    release.install("loadBalancer.enabled=true,loadBalancer.sourceRanges={0.0.0.0/0}")
    release.wait_rollout()
    addresses = node_ports(release)
    servers = {f"10.0.0.{number}:NODE_PORT": address for number, address in enumerate(addresses, 1)}
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as cleanup:
        config = Path(directory, "haproxy.cfg")
        config.write_text(fill_in(code_block("kubernetes.md", "srvtcpka"), servers | {"bind :11300": f"bind {HAPROXY}"}))
        cleanup.enter_context(running("haproxy", "-f", config))
        cleanup.enter_context(running(os.environ["TRELLIS"], "proxy", f"--listen={PROXY}", f"--to={','.join(addresses)}"))
        for address in (PROXY, HAPROXY):
            wait_for_listener(address)
        loads: list[Load] = [
            OutsideLoad(release, name, "load.py", address, tube=name) for name, address in (("proxy", PROXY), ("haproxy", HAPROXY))
        ]
        for load in loads:
            cleanup.callback(load.output.kill)
        for event in (failures.power_cut, changes.upgrade):
            print(f"  {event.__name__}", flush=True)
            event(release)
            report_loads(loads[:1], PAUSE_MAX)
            report_loads(loads[1:], HAPROXY_PAUSE_MAX)
        for load in loads:
            print(f"  {load.finish()}")
    expect_undisturbed(loads[0])
    errors = tally(loads[1].events, "error")
    expect("TimeoutError" not in errors, f"clients of HAProxy without a timeout would hang: {errors}")
