"""What the chart renders for `proxy.enabled`. check.py runs these tests."""

import json
import re
import unittest

import yaml

from k8s.manual import procedure
from rendering import CHART, DEPLOY, Json, RefusedError, render, render_beside

BALANCED: Json = {"loadBalancer": {"enabled": True, "sourceRanges": ["203.0.113.0/24"]}}
ON: Json = {"proxy": {"enabled": True}}
SECURED: Json = {"api": {"enabled": True}, "accessSecret": "access", "tls": {"secret": "tls", "clients": True}}
MONITORED: Json = {"monitoring": {part: {"enabled": True} for part in ("serviceMonitor", "rules", "dashboard")}}
CLIENTS = [{"podSelector": {"matchLabels": {"queue": "yes"}}}]
DAEMON_SET = "DaemonSet/trellis-proxy"
OWN_CLASS = "trellis.jobs.trellis"


def with_proxy(**values: object) -> Json:
    return {"proxy": {"enabled": True, **values}}


def proxy_pod(values: Json) -> Json:
    pod: Json = render(values)[DAEMON_SET]["spec"]["template"]
    return pod


def selects(selector: Json, labels: Json) -> bool:
    return bool(selector["matchLabels"].items() <= labels.items()) and all(
        labels.get(term["key"]) in term["values"] for term in selector.get("matchExpressions", [])
    )


def ports_open_to(policy: Json, labels: Json) -> set[str]:
    """The ports that a NetworkPolicy opens to a pod of its own namespace."""
    rules = [
        rule
        for rule in policy["spec"]["ingress"]
        if "from" not in rule or any(selects(peer["podSelector"], labels) for peer in rule["from"] if "podSelector" in peer)
    ]
    return {port["port"] for rule in rules for port in rule["ports"]}


def render_with_notes(values: Json, *installed: Json) -> tuple[dict[str, Json], str]:
    manifests = render_beside(values, installed)
    return manifests, manifests["Notes/notes"]["text"]


class Objects(unittest.TestCase):
    def test_the_proxy_is_off_by_default_and_changes_only_the_test_and_the_alerts(self) -> None:
        values = {**SECURED, **MONITORED, **BALANCED, "groups": ["trellis-b"]}
        without = render(values)
        manifests = render(values | ON)
        kinds = ("DaemonSet", "Service", "ServiceAccount", "NetworkPolicy", "ServiceMonitor")
        self.assertEqual(manifests.keys() - without.keys(), {f"{kind}/trellis-proxy" for kind in kinds})
        self.assertEqual({name for name in without if manifests[name] != without[name]}, {"Pod/trellis-test", "PrometheusRule/trellis"})
        self.assertEqual(render(values | {"proxy": None}), without)

    def test_the_service_leads_to_the_proxy_on_the_same_machine(self) -> None:
        manifests = render(ON | BALANCED | {"fullnameOverride": "queue", "service": {"type": "LoadBalancer"}})
        service = manifests["Service/queue-proxy"]["spec"]
        pod = manifests["DaemonSet/queue-proxy"]["spec"]["template"]
        self.assertEqual((service["type"], service["internalTrafficPolicy"], service["ports"][0]["port"]), ("ClusterIP", "Local", 11300))
        self.assertTrue(selects({"matchLabels": service["selector"]}, pod["metadata"]["labels"]))
        self.assertTrue(service["publishNotReadyAddresses"])
        self.assertIn("--to=queue-peers.jobs.svc:11300", pod["spec"]["containers"][0]["args"])

    def test_the_notes_give_the_address(self) -> None:
        self.assertIn("trellis-proxy.jobs:11300", render_with_notes(ON)[1])
        self.assertNotIn("proxy", render_with_notes({})[1])

    def test_nothing_for_the_nodes_selects_a_proxy(self) -> None:
        manifests = render({**ON, **MONITORED, **BALANCED, "podLabels": {"a": "b"}})
        labels = manifests[DAEMON_SET]["spec"]["template"]["metadata"]["labels"]
        selectors = [manifests[f"{kind}/trellis"]["spec"]["selector"] for kind in ("StatefulSet", "PodDisruptionBudget")]
        selectors += [{"matchLabels": manifests[f"Service/trellis{suffix}"]["spec"]["selector"]} for suffix in ("", "-peers", "-external")]
        self.assertEqual([selector for selector in selectors if selects(selector, labels)], [])
        services = {name: found["metadata"]["labels"] for name, found in manifests.items() if found["kind"] == "Service"}
        for monitor, service in (("trellis", "trellis-peers"), ("trellis-proxy", "trellis-proxy")):
            spec = manifests[f"ServiceMonitor/{monitor}"]["spec"]
            self.assertEqual([name for name, found in services.items() if selects(spec["selector"], found)], [f"Service/{service}"])
            self.assertIn(spec["endpoints"][0]["port"], [port["name"] for port in manifests[f"Service/{service}"]["spec"]["ports"]])

    def test_no_alert_or_panel_for_nodes_uses_a_metric_that_a_proxy_has(self) -> None:
        manifests = render(MONITORED)
        queries = [rule["expr"] for group in manifests["PrometheusRule/trellis"]["spec"]["groups"] for rule in group["rules"]]
        panels = json.loads(manifests["ConfigMap/trellis-dashboard"]["data"]["trellis.json"])["panels"]
        queries += [target["expr"] for panel in panels for target in panel.get("targets", [])]
        self.assertEqual([query for query in queries if re.search(r"\b(up\b|trellis_proxy_|process_|scrape_)", query)], [])

    def test_absent_values_have_their_defaults(self) -> None:
        defaults = yaml.safe_load((CHART / "values.yaml").read_text())["proxy"]
        self.assertEqual(render({"proxy": dict.fromkeys(defaults) | {"enabled": True}}), render(with_proxy(affinity=None)))

    def test_long_release_names_fit(self) -> None:
        for name in render(ON, release="r" * 53):
            self.assertLessEqual(len(name.partition("/")[2]), 253 if name.startswith("PriorityClass/") else 63, name)

    def test_a_proxy_runs_on_every_machine_whatever_the_nodes_placement(self) -> None:
        nodes = {"nodeSelector": {"pool": "queue"}, "tolerations": [{"key": "queue"}], "affinity": {"nodeAffinity": {}}}
        spec = proxy_pod(ON | nodes)["spec"]
        self.assertEqual(spec, proxy_pod(ON)["spec"])
        self.assertEqual((spec["nodeSelector"], spec["tolerations"]), ({"kubernetes.io/os": "linux"}, [{"operator": "Exists"}]))
        self.assertNotIn("tolerations", proxy_pod(with_proxy(tolerations=[]) | nodes)["spec"])
        self.assertNotIn("readyz", str(spec))

    def test_values_reach_the_pod(self) -> None:
        placement = {"tolerations": [{"key": "web"}], "priorityClassName": "high"}
        values = with_proxy(**placement, maxConnections=1000000, drainSeconds=600, resources={"limits": {"memory": "2Gi"}})
        spec = proxy_pod(values | {"priorityClassName": "low", "ipv6": True})["spec"]
        [container] = spec["containers"]
        self.assertEqual({key: spec[key] for key in placement}, placement)
        self.assertLessEqual({"--max-connections=1000000", "--drain-timeout=600", "--listen=[::]:11300"}, set(container["args"]))
        self.assertGreater(spec["terminationGracePeriodSeconds"], 600)
        self.assertEqual(container["resources"]["limits"], {"memory": "2Gi"})

    def test_the_default_affinity_avoids_serverless_machines_and_can_be_replaced_or_removed(self) -> None:
        required = "requiredDuringSchedulingIgnoredDuringExecution"
        [default] = proxy_pod(ON)["spec"]["affinity"]["nodeAffinity"][required]["nodeSelectorTerms"]
        self.assertIn({"key": "eks.amazonaws.com/compute-type", "operator": "NotIn", "values": ["fargate"]}, default["matchExpressions"])
        pools = [{"key": pool, "operator": "Exists"} for pool in ("web", "batch")]
        own = {"nodeAffinity": {required: {"nodeSelectorTerms": [{"matchExpressions": [pool]} for pool in pools]}}}
        terms = proxy_pod(with_proxy(affinity=own))["spec"]["affinity"]["nodeAffinity"][required]["nodeSelectorTerms"]
        self.assertEqual(terms, [{"matchExpressions": [pool]} for pool in pools])
        self.assertNotIn("affinity", proxy_pod(with_proxy(affinity=None))["spec"])

    def test_helm_test_runs_beside_a_proxy_and_uses_it(self) -> None:
        nodes = {"nodeSelector": {"pool": "queue"}, "tolerations": [{"key": "queue"}]}
        spec = render(ON | nodes)["Pod/trellis-test"]["spec"]
        self.assertIn("for service in trellis trellis-proxy;", spec["containers"][0]["args"][0])
        self.assertEqual({key: spec[key] for key in nodes}, nodes)
        terms = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "type", "operator": "In", "values": ["web"]}]}]}
        affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}
        for values in (with_proxy(nodeSelector={"pool": "web"}), with_proxy(tolerations=[]), with_proxy(affinity=affinity)):
            test = render(values | nodes)["Pod/trellis-test"]["spec"]
            proxy = proxy_pod(values)["spec"]
            for key in ("nodeSelector", "tolerations", "affinity"):
                self.assertEqual(test.get(key), proxy.get(key), key)

    def test_the_proxy_has_these_flags(self) -> None:
        source = (DEPLOY.parent / "crates/trellis/src/args/proxy.rs").read_text()
        flags = {f"--{field.replace('_', '-')}" for field in re.findall(r"^    pub (\w+):", source, re.M)}
        _, *arguments = proxy_pod(ON | {"config": {"log_format": "json"}})["spec"]["containers"][0]["args"]
        self.assertLessEqual({argument.partition("=")[0] for argument in arguments}, flags)


class Upgrades(unittest.TestCase):
    def upgrade(self, values: Json, ready: int = 3) -> tuple[Json, str]:
        manifests, notes = render_with_notes(values, render(ON)[DAEMON_SET] | {"status": {"numberReady": ready}})
        return manifests[DAEMON_SET]["spec"], notes

    def test_kubernetes_replaces_no_proxy(self) -> None:
        self.assertEqual(render(ON)[DAEMON_SET]["spec"]["updateStrategy"], {"type": "OnDelete"})

    def test_an_upgrade_leaves_helm_nothing_to_wait_for_and_says_so(self) -> None:
        for values in (ON | {"image": {"tag": "new"}}, with_proxy(maxConnections=5), with_proxy(nodeSelector={"pool": "none"})):
            spec, notes = self.upgrade(values)
            self.assertEqual(spec, render(ON)[DAEMON_SET]["spec"])
            self.assertIn("proxy.revision", notes)
        self.assertNotIn("proxy.revision", self.upgrade(ON | {"replicas": 5, "config": {"log": "debug"}})[1])

    def test_new_values_apply_with_a_new_revision_or_if_no_proxy_works(self) -> None:
        for revision, ready in ((1800000000, 3), (1, 0)):
            values = with_proxy(revision=revision) | {"image": {"tag": "new"}}
            spec, notes = self.upgrade(values, ready)
            self.assertEqual(spec["template"], proxy_pod(values))
            self.assertNotIn("proxy.revision", notes)
            self.assertIn("until you delete their pods", notes)

    def test_the_notes_ask_for_no_renewal_if_the_proxies_are_current(self) -> None:
        for notes in (render_with_notes(ON)[1], self.upgrade(ON, ready=0)[1], self.upgrade(with_proxy(revision=2))[1]):
            self.assertNotIn("Renew", notes)

    def test_the_renewal_deletes_and_awaits_only_the_proxy_of_its_own_shard(self) -> None:
        selectors = [dict(term.split("=") for term in terms.split(",")) for terms in re.findall(r" -l (\S+)", procedure("k8s-renew-proxy"))]
        other = render(ON, release="trellis-b")["DaemonSet/trellis-b-proxy"]["spec"]["template"]
        for pod, is_selected in ((proxy_pod(ON), True), (other, False)):
            self.assertEqual([selects({"matchLabels": terms}, pod["metadata"]["labels"]) for terms in selectors], [is_selected] * 2)


class Priority(unittest.TestCase):
    def test_the_chart_brings_a_class_only_for_pods_without_another(self) -> None:
        cases: list[tuple[Json, str | None, str | None]] = [
            (ON, OWN_CLASS, OWN_CLASS),
            (with_proxy(priorityClassName="high"), OWN_CLASS, "high"),
            (ON | {"priorityClassName": "high"}, "high", "high"),
            (ON | {"priorityClass": {"create": False}}, None, None),
        ]
        for values, node, proxy in cases:
            manifests = render(values)
            specs = [manifests[name]["spec"]["template"]["spec"] for name in ("StatefulSet/trellis", DAEMON_SET)]
            self.assertEqual([spec.get("priorityClassName") for spec in specs], [node, proxy])
            self.assertEqual(f"PriorityClass/{OWN_CLASS}" in manifests, node == OWN_CLASS)

    def test_the_class_stays_while_the_installed_proxies_name_it(self) -> None:
        installed = render(ON)[DAEMON_SET] | {"status": {"numberReady": 3}}
        for revision, is_kept in ((1, True), (2, False)):
            manifests, _ = render_with_notes(with_proxy(revision=revision) | {"priorityClassName": "high"}, installed)
            self.assertEqual(f"PriorityClass/{OWN_CLASS}" in manifests, is_kept)

    def test_the_class_stays_for_the_pods_below_a_partition(self) -> None:
        nodes = render({})["StatefulSet/trellis"]
        installed = (
            nodes | {"status": {"currentRevision": "old"}},
            {"kind": "ControllerRevision", "metadata": {"name": "old"}, "data": nodes},
        )
        for partition, is_kept in ((2, True), (0, False)):
            manifests, _ = render_with_notes({"priorityClassName": "high", "partition": partition}, *installed)
            self.assertEqual(f"PriorityClass/{OWN_CLASS}" in manifests, is_kept)


class Guards(unittest.TestCase):
    def test_a_proxy_reaches_only_the_beanstalkd_port_of_its_own_shard(self) -> None:
        values = {**SECURED, **ON, "networkPolicy": {"clients": CLIENTS}, "commonLabels": {"app.kubernetes.io/name": "trellis"}}
        labels = proxy_pod(values)["metadata"]["labels"]
        self.assertEqual(ports_open_to(render(values)["NetworkPolicy/trellis"], labels), {"beanstalk"})
        other_shard = render(values | {"groups": ["trellis"]}, release="trellis-b")["NetworkPolicy/trellis-b"]
        self.assertEqual(ports_open_to(other_shard, labels), set())

    def test_only_the_nodes_clients_reach_a_proxy(self) -> None:
        manifests = render(ON | {"networkPolicy": {"clients": CLIENTS, "admin": []}})
        policy = manifests["NetworkPolicy/trellis-proxy"]
        self.assertTrue(selects(policy["spec"]["podSelector"], manifests[DAEMON_SET]["spec"]["template"]["metadata"]["labels"]))
        test = manifests["Pod/trellis-test"]["metadata"]["labels"]
        for labels, expected in (({"queue": "yes"}, {"beanstalk"}), (test, {"beanstalk"}), ({}, set())):
            self.assertEqual(ports_open_to(policy, labels), expected)
        self.assertIn("beanstalk", ports_open_to(manifests["NetworkPolicy/trellis"], test))
        self.assertEqual(ports_open_to(render(ON)["NetworkPolicy/trellis-proxy"], {}), {"beanstalk"})

    def test_guards_that_a_proxy_would_bypass_are_refused(self) -> None:
        secret = {"secretKeyRef": {"name": "a", "key": "b"}}
        refused: list[Json] = [
            {"tls": SECURED["tls"] | {"required": True}},
            {"tls": SECURED["tls"] | {"required": True}, "config": {"listen": ["0.0.0.0"]}},
            {"config": {"listen_auth": "all"}},
            {"config": {"listen_auth": "remote"}},
            {"config": {"listen_allow": ["10.0.0.0/8"]}},
            {"config": {"listen": ["tls:0.0.0.0:11304"]}},
            {"config": {"listen": ["127.0.0.1", "tls:[::]:11300"]}},
            {"env": [{"name": "TRELLIS_LISTEN", "value": "[::1]:11300,tls:0.0.0.0:11304"}]},
            {"env": [{"name": "TRELLIS_LISTEN_AUTH", "value": "all"}]},
            {"env": [{"name": "TRELLIS_listen_auth", "value": "all"}]},
            {"env": [{"name": "TRELLIS_LISTEN_AUTH", "value": "$(MODE)"}]},
            {"env": [{"name": "TRELLIS_LISTEN_AUTH", "valueFrom": secret}]},
            {"env": [{"name": "TRELLIS_LISTEN_ALLOW", "value": "::1"}]},
        ]
        for values in refused:
            with self.subTest(values), self.assertRaisesRegex(RefusedError, "sidecar"):
                render(SECURED | ON | values)

    def test_an_open_plaintext_port_is_accepted(self) -> None:
        for listen in (["::"], ["tls:[::]:11304", "[::]:11300"], "0.0.0.0:11300,tls:0.0.0.0:11304"):
            render(SECURED | ON | {"config": {"listen": listen, "listen_auth": "none", "listen_allow": []}})

    def test_a_proxy_is_as_restricted_as_a_node_and_has_none_of_its_credentials(self) -> None:
        manifests = render(SECURED | ON | {"env": [{"name": "TRELLIS_TOKEN", "value": "secret"}]})
        proxy, node = (manifests[name]["spec"]["template"]["spec"] for name in (DAEMON_SET, "StatefulSet/trellis"))
        self.assertEqual(proxy["securityContext"], node["securityContext"])
        self.assertEqual(proxy["containers"][0]["securityContext"], node["containers"][0]["securityContext"])
        self.assertNotEqual(proxy["serviceAccountName"], node["serviceAccountName"])
        self.assertNotRegex(str(proxy), "host[NP]|volumes|'env'")
