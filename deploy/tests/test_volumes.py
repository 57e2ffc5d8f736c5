"""What the chart refuses beside existing volumes. check.py runs these tests."""

import unittest

from rendering import Json, RefusedError, render_beside

LABELS = {"app.kubernetes.io/name": "trellis", "app.kubernetes.io/instance": "trellis", "app.kubernetes.io/component": "server"}
RESTORE: Json = {"backup": {"claim": "backups", "restore": "latest"}}
SLOW: Json = {"storage": {"className": "slow"}}


def claim(name: str = "data-trellis-0", phase: str = "Bound", **metadata: object) -> Json:
    return {
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": name, "labels": LABELS, **metadata},
        "spec": {"storageClassName": "fast"},
        "status": {"phase": phase},
    }


def stateful_set(name: str, class_name: str = "fast") -> Json:
    spec = {"selector": {"matchLabels": LABELS}, "volumeClaimTemplates": [{"spec": {"storageClassName": class_name}}]}
    return {"kind": "StatefulSet", "metadata": {"name": name}, "spec": spec}


class Volumes(unittest.TestCase):
    def test_a_change_that_hides_the_jobs_is_refused_with_the_way_out(self) -> None:
        renamed = [claim(), claim("data-queue-2-0"), stateful_set("queue-2")]
        cases: list[tuple[Json, list[Json], bool, str]] = [
            ({"fullnameOverride": "queue"}, [claim(), stateful_set("trellis")], True, "fullnameOverride=trellis"),
            ({"fullnameOverride": "queue"}, [claim()], False, "fullnameOverride=trellis"),
            ({}, renamed, True, "fullnameOverride=queue-2"),
            (RESTORE, [claim()], False, "no effect.*delete pvc"),
            (SLOW, [claim(), stateful_set("trellis")], True, "restore a backup"),
            (SLOW, [claim(phase="Pending")], False, "never had a volume.*delete pvc"),
            (
                {"backup": {"storage": {"size": "1Gi", "className": "slow"}}},
                [claim("trellis-backups", labels={})],
                False,
                "pvc trellis-backups",
            ),
        ]
        for values, installed, is_upgrade, reason in cases:
            with self.subTest(values), self.assertRaisesRegex(RefusedError, reason):
                render_beside(values, installed, is_upgrade=is_upgrade)

    def test_other_changes_are_accepted(self) -> None:
        foreign = claim("data-trellis-b-0", labels=LABELS | {"app.kubernetes.io/instance": "trellis-b"})
        cases: list[tuple[Json, list[Json], bool]] = [
            ({}, [claim()], False),
            ({"storage": {"className": "fast"}}, [claim()], False),
            (SLOW | RESTORE, [foreign, claim("backups", labels=None)], False),
            (RESTORE, [claim(deletionTimestamp="2027-01-01T00:00:00Z")], False),
            (SLOW | RESTORE, [claim()], True),
            (SLOW, [claim("data-trellis-4"), stateful_set("trellis", "slow")], True),
            ({}, [claim(), claim("data-earlier-0"), stateful_set("trellis")], True),
            ({}, [claim(), claim("data-earlier-0")], True),
        ]
        for values, installed, is_upgrade in cases:
            with self.subTest(values):
                self.assertIn("StatefulSet/trellis", render_beside(values, installed, is_upgrade=is_upgrade))
