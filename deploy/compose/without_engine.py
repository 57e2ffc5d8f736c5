#!/usr/bin/env python3
"""What compose.yaml describes, on a machine without a container engine: each service is a process in a network of its own.

  without_engine.py up            start everything, and stop it at Ctrl-C
  without_engine.py run COMMAND   run a command beside the services: `run nc balancer 11300`

Needs root, haproxy and PyYAML; TRELLIS_BIN names the program (by default `trellis` on the path).
"""
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
NETWORK = "10.89.77"
OWN = f"{NETWORK}.1"  # of whoever asks from beside the services


def sh(*words, check=True):
    done = subprocess.run(list(map(str, words)), text=True, capture_output=True, timeout=60)
    if check and done.returncode:
        sys.exit(f"{' '.join(map(str, words))}: {done.stderr.strip()}")
    return done.stdout


class Compose:
    """The services of compose.yaml as processes. `prefix` starts the names of their networks."""

    def __init__(self, prefix="trellis"):
        import yaml

        self.prefix, self.processes, self.logs = prefix, {}, {}
        self.services = yaml.safe_load((HERE / "compose.yaml").read_text())["services"]
        self.addresses = {name: f"{NETWORK}.{number}" for number, name in enumerate(self.services, 10)}
        self.binary = os.environ.get("TRELLIS_BIN") or shutil.which("trellis") or sys.exit("TRELLIS_BIN names no program")
        self.folder = Path(tempfile.mkdtemp(prefix=f"{prefix}-"))

    def up(self):
        self._network("names", OWN)
        hosts = [f"{address}={name}" for name, address in self.addresses.items()]
        self.processes["names"] = self._spawn("names", "names", [sys.executable, __file__, "_names", *hosts])
        for name, service in self.services.items():
            self._network(name, self.addresses[name])
            if "depends_on" in service:  # those above are to be healthy
                self.wait_ready()
            self.start(name)

    def _network(self, name, address):
        """A network of one, plugged into the bridge that lies in the network of `names`."""
        space, bridge = f"{self.prefix}-{name}", f"{self.prefix}-names"
        sh("ip", "netns", "add", space)
        etc = Path("/etc/netns", space)
        etc.mkdir(parents=True, exist_ok=True)
        (etc / "resolv.conf").write_text(f"nameserver {OWN}\n")
        if name == "names":
            # Without a MAC address of its own, the bridge could change it when a service is added.
            sh("ip", "-n", space, "link", "add", "eth0", "address", "02:00:00:00:00:01", "type", "bridge")
        else:
            sh("ip", "-n", bridge, "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", space)
            sh("ip", "-n", bridge, "link", "set", name, "master", "eth0", "up")
        sh("ip", "-n", space, "addr", "add", f"{address}/24", "dev", "eth0")
        sh("ip", "-n", space, "link", "set", "eth0", "up")
        sh("ip", "-n", space, "link", "set", "lo", "up")

    def _spawn(self, name, space, command, **environment):
        self.logs[name] = self.folder / f"{name}.log"
        with open(self.logs[name], "ab") as log:
            return subprocess.Popen(["ip", "netns", "exec", f"{self.prefix}-{space}", *map(str, command)], stdin=subprocess.DEVNULL,
                                    stdout=log, stderr=log, env={"PATH": os.environ["PATH"], **environment}, start_new_session=True)

    def start(self, name):
        service = self.services[name]
        if "haproxy" in service["image"]:
            command, environment = ["haproxy", "-db", "-f", HERE / "haproxy.cfg"], {}
        else:
            command = [self.binary, "serve", "--config", HERE.parent / "image/etc/trellis/trellis.toml"]
            environment = {**service["environment"], "TRELLIS_DATA_DIR": str(self.folder / "volumes" / name)}
            (self.folder / "volumes").mkdir(exist_ok=True)
        self.processes[name] = self._spawn(name, name, command, **environment)

    def end(self, name, how=signal.SIGTERM):
        """Sends a signal, and waits for the end; the exit code."""
        self.processes[name].send_signal(how)
        return self.processes[name].wait(timeout=60)

    def run(self, *command, inside="names", **options):
        """A command beside the services, or inside one as `docker compose exec` does it; as subprocess.Popen."""
        return subprocess.Popen(["ip", "netns", "exec", f"{self.prefix}-{inside}", *map(str, command)], **options)

    def is_ready(self, name):
        asked = self.run(self.binary, "health", "--addr", f"{name}:11302", stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        return asked.wait(timeout=30) == 0

    def wait_ready(self, seconds=60):
        nodes = [name for name, service in self.services.items() if "environment" in service]
        until = time.monotonic() + seconds
        while waiting := [name for name in nodes if not self.is_ready(name)]:
            if time.monotonic() > until:
                sys.exit(f"not ready after {seconds} s: {', '.join(waiting)}; the logs are in {self.folder}")
            time.sleep(0.1)

    def down(self):
        for process in self.processes.values():
            if process.poll() is None:
                process.kill()
                process.wait()
        for name in [*self.services, "names"]:
            sh("ip", "netns", "delete", f"{self.prefix}-{name}", check=False)
            shutil.rmtree(Path("/etc/netns", f"{self.prefix}-{name}"), ignore_errors=True)
        shutil.rmtree(self.folder, ignore_errors=True)


def serve_names(hosts):
    """Tells IPv4 addresses of names, as an engine's own name server does."""
    known = dict(reversed(host.split("=")) for host in hosts)
    server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    server.bind((OWN, 53))
    while True:
        query, client = server.recvfrom(512)
        end = query.index(0, 12)
        labels, at = [], 12
        while at < end:
            labels.append(query[at + 1:at + 1 + query[at]].decode(errors="replace"))
            at += 1 + query[at]
        address = known.get(".".join(labels))
        wanted = address and query[end + 1:end + 3] == b"\0\1"
        answer = b"\xc0\x0c\0\1\0\1\0\0\0\1\0\4" + socket.inet_aton(address) if wanted else b""
        flags = b"\x85\x80" if address else b"\x85\x83"
        server.sendto(query[:2] + flags + bytes([0, 1, 0, bool(wanted), 0, 0, 0, 0]) + query[12:end + 5] + answer, client)


def main(command="", *words):
    if command == "_names":
        serve_names(words)
    elif command == "run" and words:
        os.execvp("ip", ["ip", "netns", "exec", "trellis-names", *words])
    elif command == "up" and not words:
        compose = Compose()
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        try:
            compose.up()
            print(f"ready; logs are in {compose.folder}. Try: {__file__} run nc balancer 11300", flush=True)
            signal.pause()
        except KeyboardInterrupt:
            pass
        finally:
            compose.down()
    else:
        sys.exit(__doc__.strip())


if __name__ == "__main__":
    main(*sys.argv[1:])
