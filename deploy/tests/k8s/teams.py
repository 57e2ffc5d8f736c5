"""Two teams share a cluster that is set up with the examples of docs/operations/security.md and kubernetes.md."""

import json

from . import failures, manual
from .clients import Client, Load, report_loads
from .commands import expect, run, wait
from .credentials import Authority, add_token, create_certificates
from .release import CHART, Release
from .sidecar import PAUSE_MAX, example_sidecar, expect_undisturbed
from .terminal import open_terminal

CA_SECRET = "trellis-client-ca"
PEER_PORT = 11301
CLIENT_PORT = 11304
UNTRUSTED = "TLSV1_ALERT_UNKNOWN_CA"


def create_access_secret(release: Release) -> str:
    """Adds a token to the guide's entries, and returns it. An invalid file must not replace the Secret."""
    query = ("get", "secret/trellis-access", "--output=jsonpath={.data}")
    with open_terminal(release) as terminal:
        file = terminal.directory / "access.toml"
        file.write_text(manual.team_entries())
        token = add_token(terminal)
        before = release.kubectl(*query)
        file.write_text(manual.team_entries().replace("rights", "rihgts"))
        terminal.expect_refusal("rihgts", manual.procedure("k8s-write-access"))
    expect(release.kubectl(*query) == before, "an invalid access file replaced the Secret")
    return token


def start_team(release: Release, name: str, nodes: Authority, teams: Authority) -> Load:
    """Starts the team's producers and workers behind its own proxy."""
    release.create("Secret", name, stringData={"ca.crt": nodes.certificate, **teams.issue(f"{name}.jobs.example.com")})
    proxy = example_sidecar(release)
    proxy["args"] = [word for word in proxy["args"] if not word.startswith("--to=")]
    proxy["args"] += [f"--to=tls:trellis-peers.{release.namespace}.svc:{CLIENT_PORT}", "--ca=/team/ca.crt", "--tls-dir=/team"]
    proxy["volumeMounts"] = [{"name": "team", "mountPath": "/team"}]
    volumes = [{"name": "team", "secret": {"secretName": name}}]
    return Load(release, name, "load.py", "127.0.0.1:11300", tube=f"{name}-load", initContainers=[proxy], volumes=volumes)


def check_trust(client: Client, nodes: Authority, teams: Authority) -> None:
    """Each port trusts only its own CA, rights are enforced, and a CA that is added to the Secret takes effect."""
    release = client.release

    def exchange(port: int, files: dict[str, str], text: str = "") -> str:
        host = f"trellis-peers.{release.namespace}.svc"
        return str(client.call("exchange", host=host, port=port, ca=nodes.certificate, identity="".join(files.values()), text=text))

    def put_into_default(files: dict[str, str]) -> str:
        return exchange(CLIENT_PORT, files, "put 0 0 60 1\r\nx\r\n")

    reply = exchange(PEER_PORT, teams.issue_for_nodes(release))
    expect(reply == UNTRUSTED, f"the peer port answered a certificate from the teams' CA with {reply!r}")
    added = Authority("added")
    for authority, expected in ((teams, "UNKNOWN_COMMAND"), (nodes, UNTRUSTED), (added, UNTRUSTED)):
        reply = put_into_default(authority.issue("shop.jobs.example.com"))
        expect(reply == expected, f"the client port answered {reply!r} instead of {expected}")

    patch = {"stringData": {"ca.crt": teams.certificate + added.certificate}}
    release.kubectl("patch", f"secret/{CA_SECRET}", f"--patch={json.dumps(patch)}")
    renewed = added.issue("shop.jobs.example.com")
    wait("a node to trust the added CA", lambda: ((seen := put_into_default(renewed)) == "UNKNOWN_COMMAND", seen))


def two_teams(release: Release) -> None:
    nodes = create_certificates(release)
    teams = Authority("teams")
    # The NetworkPolicy would keep the test's client from the peer port.
    release.install("api.enabled=true,config.api_auth=remote,tls.secret=tls,tls.peers=required,networkPolicy.enabled=false")
    client = Client(release)
    release.wait_rollout()
    token = create_access_secret(release)
    # As with cert-manager, the Secret also has the CA's own tls.crt and tls.key, which must not replace those of the nodes.
    release.create("Secret", CA_SECRET, stringData={"ca.crt": teams.certificate, **teams.files})
    run(*release.helm_line("upgrade", release.name, CHART, "--reuse-values", "--values=-"), stdin=manual.team_values())
    release.wait_rollout()

    # Operators, backups and HTTP clients need no client certificate.
    release.helm("test", release.name)
    release.trellis("trellis-0", "queues", "list")
    release.trellis("trellis-0", "upgrade", "check", "--addr=https://localhost:11302")
    status = client.call("request", host="trellis", path="/v1/queues", ca=nodes.certificate, token=token)
    expect(status == 200, f"a request with the access file's token returned {status}")
    check_trust(client, nodes, teams)

    loads = [start_team(release, name, nodes, teams) for name in ("shop", "billing")]
    failures.leader_dies(release)
    report_loads(loads, PAUSE_MAX)
    for load in loads:
        print(f"  {load.finish()}")
        expect_undisturbed(load)
