"""What the chart renders for given values. check.py runs these tests."""

import json
import re
import shutil
import tempfile
import unittest
from pathlib import Path

import yaml

from k8s.manual import kubernetes_pages, team_values
from rendering import CHART, DEPLOY, PRODUCTION, Json, RefusedError, render

SECURED: Json = {"api": {"enabled": True}, "accessSecret": "access", "tls": {"secret": "tls", "clients": True}}
CLIENT_CA: Json = {**SECURED, "tls": SECURED["tls"] | {"clientCaSecret": "teams"}}
BACKUPS: Json = {"accessSecret": "access", "backup": {"claim": "backups", "schedule": "@daily", "tokenSecret": "t", "restore": "latest"}}
RANGES: Json = {"sourceRanges": ["203.0.113.0/24"]}
TRANSFERS: Json = {"upload": {"image": "up"}, "download": {"image": "down"}}

# The values of chart 0.1.0. `helm upgrade --reuse-values` from it supplies no others.
FIRST_VALUES = {
    "": "replicas image imagePullSecrets fullnameOverride config storage resources api loadBalancer networkPolicy tls accessSecret "
    "spread drainSeconds partition backup groups monitoring testImage serviceAnnotations podAnnotations podLabels nodeSelector "
    "tolerations affinity priorityClassName env volumes volumeMounts",
    "loadBalancer": "enabled annotations sourceRanges externalTrafficPolicy",
    "tls": "peers clients secret issuer",
    "backup": "claim schedule keep tokenSecret restore",
}


def server_pod(values: Json) -> Json:
    pod: Json = render(values)["StatefulSet/trellis"]["spec"]["template"]
    return pod


def variables(container: Json) -> dict[str, str | None]:
    return {variable["name"]: variable.get("value") for variable in container["env"]}


def settings(values: Json) -> dict[str, str | None]:
    return variables(server_pod(values)["spec"]["containers"][0])


def pods(manifests: dict[str, Json]) -> list[Json]:
    specs = [manifest.get("spec", {}) for manifest in manifests.values()]
    specs += [spec["jobTemplate"]["spec"] for spec in specs if "jobTemplate" in spec]
    return [manifests["Pod/trellis-test"], *(spec["template"] for spec in specs if "template" in spec)]


def containers(pod: Json) -> list[Json]:
    return [*pod["spec"].get("initContainers", []), *pod["spec"]["containers"]]


def secret_of(pod: Json, path: str) -> str:
    """Returns the Secret that supplies a file of the node's container."""
    directory, _, file = path.rpartition("/")
    [name] = [mount["name"] for mount in pod["spec"]["containers"][0]["volumeMounts"] if mount["mountPath"] == directory]
    [volume] = [volume for volume in pod["spec"]["volumes"] if volume["name"] == name]
    if "secret" in volume:
        return str(volume["secret"]["secretName"])
    secrets = [source["secret"] for source in volume["projected"]["sources"]]
    [secret] = [secret for secret in secrets if {"key": file, "path": file} in secret["items"]]
    return str(secret["name"])


def with_backup(**values: object) -> Json:
    return {**BACKUPS, "backup": BACKUPS["backup"] | values}


def backup_pod(manifests: dict[str, Json]) -> Json:
    pod: Json = manifests["CronJob/trellis-backup"]["spec"]["jobTemplate"]["spec"]["template"]
    return pod


class Settings(unittest.TestCase):
    def test_schema_lists_the_settings_of_the_server(self) -> None:
        source = (DEPLOY.parent / "crates/trellis/src/config.rs").read_text()
        fields = re.findall(r"^    pub (\w+):", source.partition("struct Config {")[2].partition("\n}")[0], re.M)
        allowed = json.loads((CHART / "values.schema.json").read_text())["properties"]["config"]["propertyNames"]["enum"]
        self.assertEqual(set(allowed), set(fields) - {"name", "peer_address", "initial_members", "join", "port", "user"})

    def test_values_reach_the_server_unchanged(self) -> None:
        found = settings({"config": {"disk_low_bytes": 10737418240, "rejoin": False, "push_allow": ["a", "b"], "log": '$(X) "y"'}})
        keys = ("DISK_LOW_BYTES", "REJOIN", "PUSH_ALLOW", "LOG")
        self.assertEqual([found[f"TRELLIS_{key}"] for key in keys], ["10737418240", "false", "a,b", '$$(X) "y"'])

    def test_an_unquoted_off_is_not_false(self) -> None:
        found = settings({**SECURED, "config": {"api_tls": False, "adf_listen": False}})
        self.assertEqual((found["TRELLIS_API_TLS"], found["TRELLIS_ADF_LISTEN"]), ("off", "off"))

    def test_the_grace_period_covers_the_drain_timeout(self) -> None:
        for timeout, grace in ((30, 300), (600, 870), ("45", 315), ("2min", 390), ("1h 30m", 5670)):
            spec = server_pod({"config": {"drain_timeout_s": timeout}})["spec"]
            self.assertEqual(spec["terminationGracePeriodSeconds"], grace, timeout)

    def test_env_replaces_a_setting(self) -> None:
        manifests = render({"env": [{"name": "TRELLIS_ADMIN_AUTH", "value": "all"}]})
        for name, index in (("StatefulSet/trellis", 0), ("Job/trellis-upgrade-check", 1)):
            env = manifests[name]["spec"]["template"]["spec"]["containers"][index]["env"]
            self.assertEqual([variable["value"] for variable in env if variable["name"] == "TRELLIS_ADMIN_AUTH"], ["all"])

    def test_no_setting_is_outside_the_pod_template(self) -> None:
        members = "ConfigMap/trellis-members"
        self.assertEqual(render({**SECURED, "config": {"log": "debug"}, "ipv6": True})[members], render({})[members])

    def test_scaling_restarts_no_pod(self) -> None:
        for replicas in (1, 5):
            self.assertEqual(server_pod({"replicas": replicas}), server_pod({}))

    def test_a_backup_is_verified_even_without_the_other_checks(self) -> None:
        manifests = render({"backup": {"verify": "a.trellis", "claim": "a"}, "upgradeCheck": {"enabled": False}})
        containers = manifests["Job/trellis-upgrade-check"]["spec"]["template"]["spec"]["containers"]
        self.assertEqual([container["name"] for container in containers], ["settings", "backup"])
        self.assertEqual(containers[1]["args"], ["backup", "verify", "/backups/a.trellis"])
        self.assertEqual(manifests["StatefulSet/trellis"], render({})["StatefulSet/trellis"])

    def test_values_added_later_may_be_absent(self) -> None:
        defaults = yaml.safe_load((CHART / "values.yaml").read_text())
        values: Json = {**SECURED, **BACKUPS, "loadBalancer": {"enabled": True, **RANGES}}
        without = values | dict.fromkeys(defaults.keys() - FIRST_VALUES[""].split())
        for key in ("loadBalancer", "tls", "backup"):
            without[key] = values[key] | dict.fromkeys(defaults[key].keys() - FIRST_VALUES[key].split())
        self.assertEqual(render(without), render(values))


class Security(unittest.TestCase):
    def test_tokens_and_tls_cover_the_api(self) -> None:
        found = settings(SECURED)
        self.assertEqual((found["TRELLIS_API_AUTH"], found["TRELLIS_API_TLS"]), ("remote", "both"))
        self.assertEqual(settings({**SECURED, "config": {"admin_auth": "all"}})["TRELLIS_API_AUTH"], "all")
        self.assertEqual(settings({**SECURED, "config": {"api_auth": "none"}})["TRELLIS_API_AUTH"], "none")

    def test_an_open_api_is_refused_however_it_is_published(self) -> None:
        ways: list[Json] = [
            {},
            {"service": {"type": "NodePort"}},
            {"ingress": {"enabled": True, "host": "a"}},
            {"loadBalancer": {"enabled": True, "api": True, **RANGES}},
            {"env": [{"name": "TRELLIS_ADMIN_ACCESS", "value": "/own"}]},
        ]
        for values in ways:
            with self.subTest(values), self.assertRaisesRegex(RefusedError, "config.api_auth=none"):
                render({"api": {"enabled": True}, **values})

    def test_the_api_is_open_only_by_name(self) -> None:
        choices: list[tuple[Json, str | None]] = [
            ({"config": {"admin_access": "/own"}}, "remote"),
            ({"config": {"api_auth": "remote"}}, "remote"),
            ({"config": {"api_auth": "none"}}, "none"),
            ({"env": [{"name": "TRELLIS_API_AUTH", "value": "none"}]}, "none"),
            ({"env": [{"name": "TRELLIS_API_AUTH", "valueFrom": {"configMapKeyRef": {"name": "a", "key": "b"}}}]}, None),
        ]
        for values, expected in choices:
            self.assertEqual(settings({"api": {"enabled": True}, **values})["TRELLIS_API_AUTH"], expected, values)

    def test_client_rights_need_an_access_file_and_the_test_puts_no_job(self) -> None:
        restricted = {"config": {"listen_auth": "all"}}
        with self.assertRaisesRegex(RefusedError, "accessSecret"):
            render(restricted)
        self.assertEqual(settings({**SECURED, **restricted})["TRELLIS_LISTEN_AUTH"], "all")
        self.assertNotIn("put 0", str(render({**SECURED, **restricted})["Pod/trellis-test"]))

    def test_load_balancer_publishes_the_chosen_ports(self) -> None:
        for choice, expected in (({}, [11300, 11304]), ({"plaintext": False, "api": True}, [11304, 11303])):
            service = render({**SECURED, "loadBalancer": {"enabled": True, **RANGES, **choice}})["Service/trellis-external"]
            self.assertEqual([port["port"] for port in service["spec"]["ports"]], expected)

    def test_every_balancer_needs_source_ranges_unless_all_its_ports_authenticate(self) -> None:
        only_tls: Json = {"enabled": True, "plaintext": False}
        exposed: list[Json] = [
            {"loadBalancer": {"enabled": True}},
            {"service": {"type": "LoadBalancer"}},
            {**SECURED, "loadBalancer": only_tls},
            {**SECURED, "loadBalancer": {"enabled": True}, "config": {"listen_auth": "remote"}},
            {**CLIENT_CA, "loadBalancer": {"enabled": True}},
            {**CLIENT_CA, "loadBalancer": only_tls | {"api": True}, "config": {"api_auth": "none"}},
            {**CLIENT_CA, "loadBalancer": only_tls, "env": [{"name": "TRELLIS_TLS_CLIENTS", "value": "any"}]},
        ]
        for values in exposed:
            with self.subTest(values):
                with self.assertRaisesRegex(RefusedError, "0.0.0.0/0"):
                    render(values)
                manifests = render(values | {"loadBalancer": values.get("loadBalancer", {}) | RANGES}).values()
                balancers = [found["spec"] for found in manifests if found.get("spec", {}).get("type") == "LoadBalancer"]
                self.assertEqual([spec["loadBalancerSourceRanges"] for spec in balancers], [RANGES["sourceRanges"]])
        render({**CLIENT_CA, "loadBalancer": only_tls | {"api": True}})

    def test_certificate_and_api_know_all_names(self) -> None:
        tls = {"issuer": {"name": "ca"}, "extraNames": ["queues.example.com"]}
        values = {**SECURED, "tls": tls, "clusterDomain": "k8s.example"}
        for name in ("trellis.jobs.svc.k8s.example", "queues.example.com"):
            self.assertIn(name, render(values)["Certificate/trellis"]["spec"]["dnsNames"])
            self.assertIn(name, str(settings(values)["TRELLIS_API_HOSTS"]).split(","))

    def test_the_certificate_can_meet_the_policy_of_an_issuer(self) -> None:
        fields = {"commonName": "trellis-peers.jobs.svc", "privateKey": {"algorithm": "RSA"}}
        spec = render({"tls": {"issuer": {"name": "vault"}, "certificate": fields}})["Certificate/trellis"]["spec"]
        self.assertEqual(spec, render({"tls": {"issuer": {"name": "vault"}}})["Certificate/trellis"]["spec"] | fields)

    def test_refusals_name_the_cause(self) -> None:
        refused: list[tuple[Json, str]] = [
            ({"config": {"log_fromat": "json"}}, "log_fromat"),
            ({"ingress": {"enabled": True, "host": "a"}}, "api.enabled"),
            ({**SECURED, "ingress": {"enabled": True}}, "ingress.host"),
            ({"loadBalancer": {"enabled": True, "plaintext": False}}, "no port"),
            ({"tls": {"secret": "tls", "required": True}}, "tls.clients"),
            ({"backup": {"verify": "latest"}}, "backup.verify needs backup.storage.size"),
            ({"recovery": {"pod": "trellis-1"}}, "together"),
            ({"recovery": {"force": True}}, "recovery.force=false"),
            ({"recovery": {"pod": "trelis-1", "cluster": "ab"}}, "must be trellis-0"),
        ]
        for values, reason in refused:
            with self.subTest(values), self.assertRaisesRegex(RefusedError, reason):
                render(values)


class ClientCa(unittest.TestCase):
    def test_with_the_guides_values_only_the_client_port_trusts_the_teams(self) -> None:
        guide = yaml.safe_load(team_values())
        for source in ({"secret": "trellis-tls"}, {"issuer": {"name": "ca"}}):
            pod = server_pod({**guide, "api": {"enabled": True}, "tls": {**guide["tls"], **source, "peers": "required"}})
            found = variables(pod["spec"]["containers"][0])
            clients = found["TRELLIS_TLS_DIR"]
            self.assertEqual(found["TRELLIS_TLS_CLIENTS"], "certificate")
            self.assertEqual(secret_of(pod, f"{clients}/ca.crt"), guide["tls"]["clientCaSecret"])
            for path in (f"{clients}/tls.crt", f"{clients}/tls.key", f"{found['TRELLIS_PEER_TLS_DIR']}/ca.crt", str(found["TRELLIS_CA"])):
                self.assertEqual(secret_of(pod, path), "trellis-tls", path)

    def test_backups_keep_the_nodes_ca(self) -> None:
        self.assertEqual(backup_pod(render(BACKUPS | CLIENT_CA)), backup_pod(render(BACKUPS | SECURED)))

    def test_clients_can_still_share_the_nodes_ca(self) -> None:
        pod = server_pod({**SECURED, "config": {"tls_clients": "certificate"}})
        directory = variables(pod["spec"]["containers"][0])["TRELLIS_TLS_DIR"]
        self.assertEqual(secret_of(pod, f"{directory}/ca.crt"), "tls")

    def test_a_ca_that_is_unused_or_trusted_by_peers_is_refused(self) -> None:
        refused: list[tuple[Json, str]] = [
            ({"tls": CLIENT_CA["tls"] | {"clients": False}}, "needs tls.clients"),
            ({"tls": CLIENT_CA["tls"] | {"secret": "teams"}}, "the nodes' Secret"),
            ({"tls": {"issuer": {"name": "ca"}, "clients": True, "clientCaSecret": "trellis-tls"}}, "the nodes' Secret"),
            ({"config": {"tls_dir": "/own"}}, "no effect"),
            ({"env": [{"name": "TRELLIS_TLS_DIR", "value": "/own"}]}, "no effect"),
            ({"config": {"peer_tls_dir": "/etc/trellis-client-tls/"}}, "the peer port would trust"),
        ]
        for values, reason in refused:
            with self.subTest(values), self.assertRaisesRegex(RefusedError, reason):
                render(CLIENT_CA | values)


class Backups(unittest.TestCase):
    def test_jobs_that_block_others_have_a_deadline(self) -> None:
        manifests = render(with_backup(deadlineSeconds=600))
        self.assertEqual(manifests["CronJob/trellis-backup"]["spec"]["jobTemplate"]["spec"]["activeDeadlineSeconds"], 600)
        for hook in ("upgrade", "rollback"):
            self.assertIn("activeDeadlineSeconds", manifests[f"Job/trellis-{hook}-check"]["spec"])

    def test_what_cannot_work_is_refused(self) -> None:
        refused: list[tuple[Json, str]] = [
            (with_backup(tokenSecret=""), "needs backup.tokenSecret"),
            ({**BACKUPS, "accessSecret": ""}, "needs accessSecret"),
            (with_backup(claim="", restore=""), "schedule needs backup.storage.size, backup.claim or"),
            (with_backup(claim="", schedule=""), "restore needs backup.storage.size, backup.claim or"),
            (with_backup(storage={"size": "1Gi"}), "only one of"),
            (with_backup(schedule="@nightly"), "schedule"),
            (with_backup(schedule="0 3 30 2 *"), "never runs"),
            (with_backup(schedule="0 3 31 APR,6 *"), "never runs"),
            (with_backup(directory="../other"), "directory"),
            (with_backup(directory="group-1"), "directory"),
            (with_backup(upload={"args": ["copy"]}), "image"),
            ({**BACKUPS, "groups": ["trellis-b"]}, "latest could take the backups of another shard"),
            ({**with_backup(restore="", **TRANSFERS), "groups": ["trellis-b"]}, "upload could take the backups of another shard"),
        ]
        for values, reason in refused:
            with self.subTest(values), self.assertRaisesRegex(RefusedError, reason):
                render(values)

    def test_rare_dates_are_accepted(self) -> None:
        for schedule in ("0 3 30,31 4 *", "0 3 31 2,12 *", "0 3 30 2 MON"):
            render(with_backup(schedule=schedule))

    def test_every_container_sees_the_same_directory(self) -> None:
        for directory, expected in (("", None), (".", None), ("shard-1", "shard-1")):
            found = [container for pod in pods(render(with_backup(directory=directory, **TRANSFERS))) for container in containers(pod)]
            mounts = [mount for container in found for mount in container.get("volumeMounts", []) if mount["mountPath"] == "/backups"]
            self.assertEqual([mount.get("subPath") for mount in mounts], [expected] * 7)

    def test_transfers_run_in_order_and_need_no_claim(self) -> None:
        manifests = render(with_backup(claim="", serviceAccountName="cloud", volumes=[{"name": "key", "emptyDir": {}}], **TRANSFERS))
        node, hook = (manifests[name]["spec"]["template"] for name in ("StatefulSet/trellis", "Job/trellis-upgrade-check"))
        for pod, first in ((backup_pod(manifests), ["backup"]), (node, ["download", "restore"]), (hook, ["download"])):
            self.assertEqual([container["name"] for container in pod["spec"]["initContainers"]], first)
            self.assertEqual(pod["spec"]["serviceAccountName"], "cloud")
            self.assertEqual(pod["spec"]["volumes"][-2:], [{"name": "trellis-backups", "emptyDir": {}}, {"name": "key", "emptyDir": {}}])
        self.assertEqual(variables(containers(node)[0]), {"BACKUP_PREFIX": "jobs/trellis", "BACKUP_RESTORE": "latest"})

    def test_a_recovery_is_forced_only_on_request(self) -> None:
        for force in (False, True):
            pod = server_pod({"recovery": {"pod": "trellis-1", "cluster": "ab", "force": force}})
            self.assertEqual("--force" in pod["spec"]["initContainers"][0]["args"], force)

    def test_helm_test_expects_only_the_pods_that_run(self) -> None:
        for restore, count in (("latest", 1), ("", 5)):
            manifests = render({**with_backup(restore=restore), "replicas": 5})
            self.assertEqual(manifests["StatefulSet/trellis"]["spec"]["replicas"], count)
            self.assertIn(f"$(seq 0 {count - 1})", containers(manifests["Pod/trellis-test"])[0]["args"][0])

    def test_the_prefix_can_be_replaced(self) -> None:
        env = [{"name": "BACKUP_PREFIX", "value": "other"}]
        self.assertEqual(containers(backup_pod(render(with_backup(upload={"image": "up", "env": env}))))[1]["env"], env)

    def test_a_failed_upload_saves_no_further_backup_on_the_claim(self) -> None:
        self.assertEqual(backup_pod(render(with_backup(**TRANSFERS)))["spec"]["restartPolicy"], "OnFailure")

    def test_backup_values_restart_no_node(self) -> None:
        values = with_backup(restore="", directory="a", serviceAccountName="cloud", volumes=[{"name": "key"}], **TRANSFERS)
        self.assertEqual(server_pod(values), server_pod({"accessSecret": "access"}))

    def test_a_release_saves_only_its_own_shard(self) -> None:
        [container] = containers(backup_pod(render(BACKUPS)))
        self.assertEqual(variables(container)["TRELLIS_OWN_GROUP"], "true")

    def test_backups_use_tls_only_if_the_admin_port_offers_it(self) -> None:
        for mode, scheme in (("both", "https"), ("off", "http")):
            [container] = containers(backup_pod(render({**BACKUPS, **SECURED, "config": {"admin_tls": mode}})))
            self.assertEqual(variables(container)["TRELLIS_ADDR"], f"{scheme}://trellis-peers.jobs.svc:11302")


class Production(unittest.TestCase):
    def test_nothing_is_random_and_the_api_stays_closed(self) -> None:
        self.assertEqual(render(PRODUCTION), render(PRODUCTION))
        self.assertNotIn("TRELLIS_API_LISTEN", settings(PRODUCTION))

    def test_the_charts_claim_is_kept_and_has_a_first_pod(self) -> None:
        manifests = render(PRODUCTION)
        annotations = manifests["PersistentVolumeClaim/trellis-backups"]["metadata"]["annotations"]
        self.assertEqual(annotations["helm.sh/resource-policy"], "keep")
        self.assertIn("Prune=false", annotations["argocd.argoproj.io/sync-options"])
        [job] = [manifest for name, manifest in manifests.items() if name.startswith("Job/trellis-bind-")]
        for pod in (job["spec"]["template"], backup_pod(manifests)):
            self.assertEqual(pod["spec"]["volumes"][0]["persistentVolumeClaim"], {"claimName": "trellis-backups"})
        self.assertNotIn(f"Job/{job['metadata']['name']}", render(PRODUCTION | {"image": {"tag": "new"}}))

    def test_a_shard_with_the_charts_claim_needs_no_directory(self) -> None:
        values = PRODUCTION | {"groups": ["trellis"], "backup": PRODUCTION["backup"] | {"restore": "latest"}}
        self.assertIn("PersistentVolumeClaim/trellis-b-backups", render(values, release="trellis-b"))


class Platform(unittest.TestCase):
    def test_annotations_reach_every_object_and_replace_none_of_its_own(self) -> None:
        values = PRODUCTION | {"serviceAccount": {"annotations": {"role": "b"}}}
        plain = render(values)
        self.assertEqual(plain["ServiceAccount/trellis"]["metadata"]["annotations"], {"role": "b"})
        for name, manifest in render(values | {"commonAnnotations": {"team": "a", "role": "c"}}).items():
            own = plain[name]["metadata"].get("annotations", {})
            self.assertEqual(manifest["metadata"]["annotations"], {"team": "a", "role": "c"} | own, name)

    def test_every_pod_has_an_account_of_the_release_and_a_true_version(self) -> None:
        for image, version in (({"tag": "1.2"}, "1.2"), ({"digest": f"sha256:{'0' * 64}"}, None)):
            manifests = render(PRODUCTION | {"image": image})
            for pod in pods(manifests):
                self.assertIn(f"ServiceAccount/{pod['spec']['serviceAccountName']}", manifests)
                self.assertEqual(pod["metadata"]["labels"].get("app.kubernetes.io/version"), version)

    def test_hooks_need_no_object_that_the_upgrade_creates(self) -> None:
        manifests = render({})
        for action in ("upgrade", "rollback"):
            spec = manifests[f"Job/trellis-{action}-check"]["spec"]["template"]["spec"]
            self.assertNotIn("priorityClassName", spec)
            annotations = manifests[f"ServiceAccount/{spec['serviceAccountName']}"]["metadata"]["annotations"]
            self.assertIn(f"pre-{action}", annotations["helm.sh/hook"])
            self.assertLess(int(annotations["helm.sh/hook-weight"]), 0)

    def test_a_spread_constraint_replaces_only_that_of_its_own_key(self) -> None:
        machines, zones = server_pod({})["spec"]["topologySpreadConstraints"]
        for key, kept in (("rack", [machines, zones]), (zones["topologyKey"], [machines]), (machines["topologyKey"], [zones])):
            own = {"topologyKey": key, "maxSkew": 2, "whenUnsatisfiable": "DoNotSchedule"}
            found = server_pod({"topologySpreadConstraints": [own]})["spec"]["topologySpreadConstraints"]
            self.assertEqual(found, [own | {"labelSelector": machines["labelSelector"]}, *kept])

    def test_one_alias_keeps_its_selector_and_two_are_refused(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            parent = Path(directory)
            shutil.copytree(CHART, parent / "charts/trellis")
            aliases = [{"name": "trellis", "version": "*", "alias": alias, "condition": f"{alias}.enabled"} for alias in ("jobs", "mail")]
            (parent / "Chart.yaml").write_text(json.dumps({"apiVersion": "v2", "name": "a", "version": "1.0.0", "dependencies": aliases}))
            selector = render({"mail": {"enabled": False}}, "shop", parent)["StatefulSet/shop-jobs"]["spec"]["selector"]["matchLabels"]
            labels = {"name": "trellis", "instance": "shop", "component": "server"}
            self.assertEqual(selector, {f"app.kubernetes.io/{key}": value for key, value in labels.items()})
            with self.assertRaisesRegex(RefusedError, "includes the Trellis chart twice"):
                render({}, "shop", parent)

    def test_job_resources_reach_every_container_outside_the_nodes(self) -> None:
        for pod in pods(render({**with_backup(**TRANSFERS), "jobResources": {"limits": {"cpu": "500m"}}})):
            if pod["metadata"]["labels"]["app.kubernetes.io/component"] != "server":
                for container in containers(pod):
                    self.assertEqual(container["resources"]["limits"].keys(), {"cpu", "memory"}, container["name"])

    def test_helm_test_puts_no_job_into_a_shard(self) -> None:
        self.assertIn("put 0", str(render({})["Pod/trellis-test"]))
        self.assertNotIn("put 0", str(render({"groups": ["trellis-b"]})["Pod/trellis-test"]))

    def test_the_manual_pauses_syncing_before_it_deletes_the_statefulset_or_recovers(self) -> None:
        pages = kubernetes_pages()
        blocks = [re.split(r"kubectl delete statefulset \w|recovery\.pod=\w", section) for page in pages for section in page.split("\n## ")]
        introductions = [parts[0] for parts in blocks if len(parts) > 1]
        self.assertEqual(len(introductions), 3)
        for introduction in introductions:
            self.assertRegex(introduction, r"\[[Pp]ause Argo CD or Flux\]")

    def test_common_values_reach_every_object_and_pod(self) -> None:
        manifests = render({**BACKUPS, "commonLabels": {"team": "a"}, "nodeSelector": {"pool": "b"}, "openshift": True})
        for manifest in manifests.values():
            namespace = None if manifest["kind"] == "PriorityClass" else "jobs"
            self.assertEqual((manifest["metadata"].get("namespace"), manifest["metadata"]["labels"]["team"]), (namespace, "a"))
        self.assertEqual(len(pods(manifests)), 7)
        for pod in pods(manifests):
            self.assertEqual((pod["metadata"]["labels"]["team"], pod["spec"]["nodeSelector"]), ("a", {"pool": "b"}))
            self.assertFalse({"runAsUser", "runAsGroup", "fsGroup"} & pod["spec"]["securityContext"].keys())

    def test_a_required_spread_over_zones_needs_three(self) -> None:
        _, zones = server_pod({"spread": {"zones": "DoNotSchedule"}})["spec"]["topologySpreadConstraints"]
        self.assertEqual(zones["minDomains"], 3)

    def test_a_preferred_spread_over_machines_needs_no_zone_labels(self) -> None:
        values: Json = {"spread": {"machines": "ScheduleAnyway"}, "affinity": {"nodeAffinity": {}}}
        self.assertEqual(server_pod(values)["spec"]["affinity"].keys(), {"nodeAffinity", "podAntiAffinity"})
        own: Json = {"podAntiAffinity": {}}
        self.assertEqual(server_pod(values | {"affinity": own})["spec"]["affinity"], own)

    def test_shards_trust_a_release_with_another_name_and_an_external_issuer(self) -> None:
        tls = {"peers": "required", "issuer": {"name": "ca", "kind": "StepIssuer", "group": "certmanager.step.sm"}}
        certificate = render({"tls": tls, "fullnameOverride": "queue"}, release="b")["Certificate/queue"]["spec"]
        trusted = str(settings({"tls": tls, "groups": ["b"]})["TRELLIS_PEER_TLS_NAMES"]).split(",")
        self.assertIn(trusted[1], certificate["dnsNames"])
        self.assertEqual(certificate["issuerRef"], tls["issuer"])

    def test_a_mesh_can_reach_the_pods(self) -> None:
        manifests = render({"networkPolicy": {"istioAmbient": True}})
        self.assertIn({"ports": [{"port": 15008}]}, manifests["NetworkPolicy/trellis"]["spec"]["ingress"])
        self.assertEqual([port["port"] for port in manifests["Service/trellis-peers"]["spec"]["ports"]], [11300, 11301, 11302])

    def test_a_port_with_optional_tls_declares_no_protocol(self) -> None:
        required = {**SECURED, "tls": SECURED["tls"] | {"required": True}}
        for values, expected in (({**SECURED, "tls": {}}, ("http", "tcp")), (SECURED, (None, "tcp")), (required, ("https", "tcp"))):
            protocols = {port["name"]: port.get("appProtocol") for port in render(values)["Service/trellis-peers"]["spec"]["ports"]}
            self.assertEqual((protocols["api"], protocols["admin"]), expected)

    def test_alerts_link_to_the_published_manual(self) -> None:
        values = {"monitoring": {"rules": {"enabled": True, "manualUrl": "https://docs.example/trellis/"}}}
        for group in render(values)["PrometheusRule/trellis"]["spec"]["groups"]:
            for rule in group["rules"]:
                expected = f"https://docs.example/trellis/runbooks/alerts.html#{rule['alert'].lower()}"
                self.assertEqual(rule["annotations"]["runbook_url"], expected)

    def test_names_that_look_like_other_types_stay_strings(self) -> None:
        def with_name(name: str) -> str:
            values = with_backup(tokenSecret=name, keep=1000000) | {"fullnameOverride": name, "accessSecret": name}
            values |= {"tls": {"secret": name, "issuer": {"name": name}}, "storage": {"className": name}}
            return json.dumps(render(values | {"api": {"enabled": True}, "ingress": {"enabled": True, "host": "a"}}))

        expected = with_name("plainname")
        self.assertIn("--keep=1000000", expected)
        for name in ("on", "2027"):
            self.assertEqual(json.loads(with_name(name)), json.loads(expected.replace("plainname", name)))

    def test_any_tag_gives_a_valid_label(self) -> None:
        for tag, label in ((20261225, "20261225"), (f"0.2.0@sha256:{'0' * 64}", "0.2.0"), (f"{'a' * 62}-b", "a" * 62)):
            statefulset = render({"image": {"tag": tag}})["StatefulSet/trellis"]
            self.assertEqual(statefulset["metadata"]["labels"]["app.kubernetes.io/version"], label)
            self.assertEqual(statefulset["spec"]["template"]["spec"]["containers"][0]["image"], f"trellis:{tag}")

    def test_long_release_names_fit(self) -> None:
        for length in (42, 53):
            manifests = render(PRODUCTION, release="r" * length)
            self.assertEqual(len(manifests), len(render(PRODUCTION)))
            for kind, name in (key.split("/") for key in manifests):
                self.assertLessEqual(len(name), {"CronJob": 52, "StatefulSet": 52, "PriorityClass": 253}.get(kind, 63), name)
