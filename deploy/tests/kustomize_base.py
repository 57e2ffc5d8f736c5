"""Derives deploy/kustomize/trellis.yaml from the chart's default values."""

import yaml

from rendering import Json, render

HEADER = "# Generated from deploy/chart by `tests/run kustomize`. Do not edit.\n"


def use_names_from_annotations(template: Json) -> None:
    """Replaces the ConfigMap of members, whose text Kustomize cannot adapt to a name prefix. See names.yaml."""
    template["metadata"]["annotations"] |= {"trellis-statefulset": "trellis", "trellis-peers": "trellis-peers"}
    names = {"STATEFULSET": "trellis-statefulset", "PEERS": "trellis-peers"}
    members = ",".join(f"$(STATEFULSET)-{i}=$(STATEFULSET)-{i}.$(PEERS):11301" for i in range(3))
    container = template["spec"]["containers"][0]
    container["args"] = ["serve"]
    container["env"] += [
        *({"name": name, "valueFrom": {"fieldRef": {"fieldPath": f"metadata.annotations['{key}']"}}} for name, key in names.items()),
        {"name": "TRELLIS_NAME", "value": "$(POD_NAME)"},
        {"name": "TRELLIS_PEER_ADDRESS", "value": "$(POD_NAME).$(PEERS):11301"},
        {"name": "TRELLIS_INITIAL_MEMBERS", "value": members},
    ]
    container["volumeMounts"] = [mount for mount in container["volumeMounts"] if mount["name"] != "config"]
    del template["spec"]["volumes"]


def kustomize_base() -> str:
    # A PriorityClass belongs to no namespace, so the overlays of several namespaces would share it, and one could delete it.
    manifests = render({"priorityClass": {"create": False}})
    del manifests["ConfigMap/trellis-members"]
    template = manifests["StatefulSet/trellis"]["spec"]["template"]
    use_names_from_annotations(template)
    # An overlay chooses the image.
    del template["metadata"]["labels"]["app.kubernetes.io/version"]
    kept = [manifest for manifest in manifests.values() if "helm.sh/hook" not in manifest["metadata"].get("annotations", {})]
    for metadata in (manifest["metadata"] for manifest in kept):
        del metadata["namespace"], metadata["labels"]["app.kubernetes.io/managed-by"], metadata["labels"]["helm.sh/chart"]
    return HEADER + yaml.safe_dump_all(kept, sort_keys=False, width=140)
