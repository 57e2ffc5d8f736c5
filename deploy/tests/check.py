#!/usr/bin/env python3
"""Checks what lies in deploy/ without a cluster, in seconds; `make check` runs it.

  check.py            the chart against every Kubernetes it promises, the sidecar example, systemd units, alerts, dashboard, balancer
  check.py --write    also writes deploy/kustomize anew, which is rendered from the chart
"""
import contextlib
import json
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import kubernetes_validate
import yaml

from kustomize_base import kustomize_base
from rendering import CHART, DEPLOY, HELM, PRODUCTION, RefusedError, render

KUSTOMIZE = DEPLOY / "kustomize/trellis.yaml"
OLDEST = 28  # 1.28, as kubeVersion in Chart.yaml
SIDECAR = DEPLOY / "examples/proxy-sidecar.yaml"
OLDEST_WITH_SIDECARS = 29
RCLONE = yaml.safe_load((DEPLOY / "examples/backup-rclone.yaml").read_text())["backup"]

EVERYTHING = {
    "replicas": 5,
    "image": {"digest": f"sha256:{'0' * 64}"},
    "imagePullSecrets": [{"name": "registry"}],
    "config": {"log_format": "json", "body_bytes_max": 1048576, "listen": ["::"]},
    "storage": {"className": "ssd", "accessMode": "ReadWriteOncePod"},
    "api": {"enabled": True},
    "proxy": {"enabled": True, "nodeSelector": {"pool": "web"}, "affinity": {"nodeAffinity": {}}, "podAnnotations": {"a/b": "c"}},
    "loadBalancer": {"enabled": True, "sourceRanges": ["10.0.0.0/8"], "annotations": {"a/b": "c"}},
    "networkPolicy": {"clients": [{"podSelector": {"matchLabels": {"queue": "yes"}}}]},
    "backup": {"claim": "backups", "schedule": "0 3 * * *", "tokenSecret": "trellis-backup", "directory": "a", **RCLONE,
               "serviceAccountName": "backups", "volumes": [{"name": "cache", "emptyDir": {}}]},
    "jobResources": {"limits": {"cpu": 1}},
    "monitoring": {part: {"enabled": True, "labels": {"release": "prometheus"}} for part in ("serviceMonitor", "rules", "dashboard")},
    "tls": {"peers": "required", "clients": True, "clientCaSecret": "teams", "issuer": {"name": "trellis-ca"}}, "accessSecret": "trellis-access",
    "groups": ["trellis-b"], "serviceAnnotations": {"a/b": "c"}, "podAnnotations": {"a/b": "c"}, "podLabels": {"a/b": "c"}, "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "queue", "operator": "Exists"}], "priorityClassName": "high",
    "affinity": {"nodeAffinity": {}}, "env": [{"name": "RUST_BACKTRACE", "value": "1"}],
    "volumes": [{"name": "more", "emptyDir": {}}], "volumeMounts": [{"name": "more", "mountPath": "/more"}],
    "ingress": {"enabled": True, "className": "nginx", "host": "queues.example.com", "tlsSecret": "web", "annotations": {"a/b": "c"}},
    "service": {"type": "NodePort", "ipFamilyPolicy": "PreferDualStack"}, "ipv6": True, "commonLabels": {"a/b": "c"}, "jobAnnotations": {"a/b": "c"},
    "commonAnnotations": {"a/b": "c"}, "serviceAccount": {"annotations": {"a/b": "c"}},
    "topologySpreadConstraints": [{"topologyKey": "rack", "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway"}],
    "extraInitContainers": [{"name": "first", "image": "first"}], "extraContainers": [{"name": "sidecar", "image": "sidecar"}],
    "extraObjects": ["{apiVersion: v1, kind: ConfigMap, metadata: {name: {{ .Release.Name }}-extra}}"],
}
REFUSED = [{"replicas": 4}, {"replica": 3}, {"config": {"name": "a"}}, {"storage": {"size": "much"}}, {"image": {"digest": "latest"}},
           {"config": {"admin_tls": "required"}}, {"tls": {"peers": "both"}}, {"backup": {"schedule": "0 3 * * *"}}, {"backup": {"claim": "backups", "schedule": "daily"}}]
# These metrics signal a fault, so their panel shows the worst shard.
NOT_SUMMED_OVER_SHARDS = ["trellis_unreachable_groups", "trellis_cluster_forked"]

problems = []


def problem(text):
    problems.append(text)


def versions_from(oldest):
    newest = int(kubernetes_validate.latest_version().split(".")[1])
    return [f"1.{minor}" for minor in range(oldest, newest + 1)]


def validate(manifest, versions):
    for version in versions:
        try:
            kubernetes_validate.validate(manifest, version, strict=True)
        except kubernetes_validate.ValidationError as error:
            problem(f"Kubernetes {version}: {manifest['kind']} {manifest['metadata']['name']}: {error.message}")


def check_chart():
    run(HELM, "lint", "--strict", CHART)
    versions = versions_from(OLDEST)
    restoring = {**EVERYTHING, "backup": {**EVERYTHING["backup"], "restore": "trellis-20261222T030000Z.trellis"}}
    recovering = {"recovery": {"pod": "trellis-1", "cluster": "0123456789abcdef"}}
    spread = {"spread": {"machines": "ScheduleAnyway", "zones": "DoNotSchedule"}}
    for values in ({}, {"replicas": 1}, spread, restoring, recovering, PRODUCTION, EVERYTHING):
        for found in render(values).values():
            if found["apiVersion"].startswith(("monitoring.coreos.com/", "cert-manager.io/")):
                continue  # other operators'; no schema of Kubernetes has them
            validate(found, versions)
    for values in REFUSED:
        with contextlib.suppress(RefusedError):
            render(values)
            problem(f"the chart's schema accepts {values}")
    print(f"chart: valid for Kubernetes {versions[0]} to {versions[-1]}")


def check_sidecar():
    """The example must be valid, and must name the chart's headless Service and beanstalkd port."""
    deployment = yaml.safe_load(SIDECAR.read_text())
    validate(deployment, versions_from(OLDEST_WITH_SIDECARS))
    [proxy] = deployment["spec"]["template"]["spec"]["initContainers"]
    services = [found for found in render({}).values() if found["kind"] == "Service"]
    [name] = [service["metadata"]["name"] for service in services if service["spec"].get("clusterIP") == "None"]
    [port] = {port["port"] for service in services for port in service["spec"]["ports"] if port["name"] == "beanstalk"}
    wanted = f"--to={name}.jobs.svc:{port}"
    if wanted not in proxy["args"]:
        problem(f"{SIDECAR.name} lacks the argument {wanted}")


def check_units():
    if not shutil.which("systemd-analyze"):
        print("systemd units: skipped, because systemd-analyze is not installed")
        return
    with tempfile.TemporaryDirectory() as directory:
        for unit in sorted((DEPLOY / "debian").glob("*.service")):
            # systemd-analyze requires the executable to exist.
            copy = Path(directory, unit.name)
            copy.write_text(unit.read_text().replace("=/usr/bin/trellis ", "=/bin/true "))
            done = subprocess.run(["systemd-analyze", "verify", "--man=no", copy], text=True, capture_output=True, timeout=60)
            # An unknown key or invalid value causes only a warning.
            if done.returncode or unit.name in done.stderr:
                problem(f"{unit.name}: {done.stderr.strip()}")


def check_needrestart() -> None:
    """Ubuntu Server restarts the services of an updated package or library, unless an override matches their units."""
    script = "do $ARGV[0] or $@ and die; exit !grep { $ARGV[1] =~ $_ && !$nrconf{override_rc}{$_} } keys %{$nrconf{override_rc}}"
    for unit in sorted((DEPLOY / "debian").glob("*.service")):
        if subprocess.run(["perl", "-e", script, DEPLOY / "debian/needrestart.conf", unit.name], timeout=60).returncode:
            problem(f"needrestart.conf does not exempt {unit.name}")


def check_python():
    ruff = "--no-cache --config pyproject.toml . ../sbom.py"
    with tempfile.TemporaryDirectory() as cache:
        for words in (f"ruff check {ruff}", f"ruff format --check {ruff}", f"mypy --cache-dir={cache}", "unittest test_chart test_load test_proxy test_volumes"):
            run(sys.executable, "-m", *words.split(), cwd=DEPLOY / "tests")


def check_rollbacks():
    """Helm counts a refused upgrade as a revision, so a rollback without a number can install the refused values."""
    docs = DEPLOY.parent / "docs"
    for page in (*docs.glob("operations/*.md"), *docs.glob("runbooks/*.md"), CHART / "templates/NOTES.txt"):
        if re.search(r"helm\s+rollback(?!\s+\S+\s+REVISION)", page.read_text()):
            problem(f"{page.name}: `helm rollback` needs a release and REVISION")


def check_versions():
    """A release raises the version in Cargo.toml, and here."""
    wanted = re.search(r'^version = "(.*)"$', (DEPLOY.parent / "Cargo.toml").read_text(), re.M)[1]
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    image = re.search(r"^ARG VERSION=(.*)$", (DEPLOY / "Dockerfile").read_text(), re.M)[1]
    sidecar = re.search(r"image: \S+/trellis:(.*)$", SIDECAR.read_text(), re.M)[1]
    versions = {"version in Chart.yaml": chart["version"], "appVersion in Chart.yaml": chart["appVersion"], "VERSION in Dockerfile": image,
                f"the image's tag in {SIDECAR.name}": sidecar, "the image's tag in values-production.yaml": PRODUCTION["image"]["tag"]}
    for page in [DEPLOY.parent / "README.md", DEPLOY / "Dockerfile", *sorted((DEPLOY.parent / "docs/operations").glob("*.md"))]:
        for match in re.finditer(r"(?:trellis[_:-]|image\.tag=)(\d+\.\d+\.\d+)", page.read_text()):
            versions[f"the version of {match[0]} in {page.name}"] = match[1]
    for what, found in versions.items():
        if found != wanted:
            problem(f"{what} is {found}, and Cargo.toml says {wanted}")


def check_line_endings():
    """The image is also built from checkouts on Windows, where Git writes CRLF unless an attribute forbids it."""
    if not (DEPLOY.parent / ".git").exists():
        print("line endings: skipped, because this is not a Git checkout")
        return
    files = subprocess.check_output(["git", "ls-files", "--eol"], cwd=DEPLOY.parent, text=True, timeout=60).splitlines()
    if wrong := [line.partition("\t")[2] for line in files if not re.match(r"i/-text|.* attr/-text|i/(lf|none) .* eol=lf", line)]:
        problem(f"{len(wrong)} files can have CRLF in a checkout, such as {wrong[0]}: see .gitattributes")


def check_rehearsal():
    """A manual run of the release workflow must skip every job that has the permission to publish."""
    workflow = yaml.safe_load((DEPLOY.parent / ".github/workflows/release.yml").read_text())
    for name, job in workflow["jobs"].items():
        can_write = "write" in str(job.get("permissions", workflow["permissions"]))
        if can_write and job.get("if") != "github.event_name == 'push'":
            problem(f"the job {name} in release.yml could publish during a rehearsal")


def check_compose():
    services = yaml.safe_load((DEPLOY / "compose/compose.yaml").read_text())["services"].values()
    built = [service["image"] for service in services if "build" in service]
    if len(built) != len(set(built)):
        problem("several services in compose.yaml build the same tag")


def check_kustomize(write):
    text = kustomize_base()
    if write:
        KUSTOMIZE.write_text(text)
    elif not KUSTOMIZE.exists() or KUSTOMIZE.read_text() != text:
        problem("deploy/kustomize/trellis.yaml is not what the chart renders: tests/run kustomize")


def check_current_values(panel: dict) -> None:
    """A panel without a time axis shows the present. A range query would keep the last value of a series that has ended."""
    if panel["type"] == "timeseries":
        return
    for target in panel.get("targets", []):
        if not target.get("instant") or target.get("range"):
            problem(f"the panel {panel['title']!r} can show a past value as the present; make query {target['refId']} instant")


def check_monitoring():
    dashboard = json.loads((CHART / "files/dashboard.json").read_text())
    runbooks = "https://docs.example/runbooks/"
    rules = render({**EVERYTHING, "monitoring": {"rules": {"enabled": True, "runbookBaseUrl": runbooks}}})["PrometheusRule/trellis"]["spec"]
    with tempfile.TemporaryDirectory() as directory:
        rendered = Path(directory, "rendered.yaml")
        rendered.write_text(yaml.safe_dump(rules))
        run("promtool", "check", "rules", CHART / "files/rules.yaml", rendered)
        run("promtool", "test", "rules", DEPLOY / "tests/rules.yaml", shutil.copy(DEPLOY / "tests/release_rules.yaml", directory))
    query = re.search(r"&autoscaler >-\n(.*?)\n *eval_time", (DEPLOY / "tests/rules.yaml").read_text(), re.S)[1]
    if query not in (DEPLOY.parent / "docs/operations/kubernetes-operations.md").read_text():
        problem("the autoscaler's query in kubernetes-operations.md is not the one that deploy/tests/rules.yaml tests")
    for panel in dashboard["panels"]:
        check_current_values(panel)
    asked = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]
    for expression in asked:
        if expression.startswith("max(") and not any(metric in expression for metric in NOT_SUMMED_OVER_SHARDS):
            problem(f"a panel shows only the largest shard; use sum(max by (namespace, job) (...)) instead of {expression}")
        rule = {"groups": [{"name": "panel", "rules": [{"record": "panel", "expr": expression.replace("$__rate_interval", "5m")}]}]}
        run("promtool", "check", "rules", "/dev/stdin", stdin=json.dumps(rule))
    described = (DEPLOY.parent / "docs/reference/metrics.md").read_text()
    for metric in sorted(set(re.findall(r"\btrellis_\w+", json.dumps(rules).replace("\\n", " ") + " ".join(asked)))):
        if f"`{re.sub('_(total|bucket)$', '', metric)}`" not in described:
            problem(f"the metric {metric} is asked for, and docs/reference/metrics.md does not know it")
    headings = re.findall(r"^#+ (.*)$", (DEPLOY.parent / "docs/runbooks/alerts.md").read_text(), re.M)
    for group in rules["groups"]:
        for rule in group["rules"]:
            alert = rule["alert"]
            if alert not in headings:
                problem(f"docs/runbooks/alerts.md has no heading {alert}")
            if rule["annotations"]["runbook_url"] != f"{runbooks}alerts.md#{alert.lower()}":
                problem(f"the runbook_url of {alert} must be docs/runbooks/alerts.md#{alert.lower()}")


def run(*command, stdin=None, cwd=None):
    done = subprocess.run([str(word) for word in command], input=stdin, text=True, capture_output=True, timeout=300, cwd=cwd)
    if done.returncode:
        problem(f"{' '.join(map(str, command))}: {(done.stdout + done.stderr).strip()}")


def main():
    check_versions()
    check_rollbacks()
    check_line_endings()
    check_rehearsal()
    check_compose()
    check_kustomize("--write" in sys.argv[1:])
    check_chart()
    check_sidecar()
    check_units()
    check_needrestart()
    check_python()
    check_monitoring()
    run("haproxy", "-c", "-q", "-f", DEPLOY / "compose/haproxy.cfg")
    for text in problems:
        print(f"error: deploy: {text}", file=sys.stderr)
    sys.exit(bool(problems))


main()
