"""An S3-compatible server, and the chart values that use it."""

import os
import secrets

from .release import DEPLOY, Release

RCLONE_EXAMPLE = DEPLOY / "examples/backup-rclone.yaml"


def rclone_flags() -> list[str]:
    """The arguments of `helm install` for the rclone example."""
    flags = [f"--values={RCLONE_EXAMPLE}"]
    if image := os.environ.get("RCLONE_IMAGE"):
        flags.append(f"--set=backup.upload.image={image},backup.download.image={image}")
    return flags


def start_server(site: Release) -> dict[str, str]:
    """Starts SeaweedFS in a namespace of its own. Returns the contents of the Secret that the rclone example reads."""
    key, secret = "trellis", secrets.token_hex(16)
    container = {
        "image": os.environ.get("S3_IMAGE", "docker.io/chrislusf/seaweedfs:4.18"),
        "command": ["weed", "server", "-s3", "-dir=/tmp", "-ip=127.0.0.1", "-ip.bind=0.0.0.0", "-master.volumeSizeLimitMB=64"],
        "args": ["-volume.max=32", "-master.telemetry=false"],
        "env": [{"name": "AWS_ACCESS_KEY_ID", "value": key}, {"name": "AWS_SECRET_ACCESS_KEY", "value": secret}],
        "readinessProbe": {"tcpSocket": {"port": 8333}, "periodSeconds": 2},
        "volumeMounts": [{"name": "data", "mountPath": "/tmp"}],
    }
    # The Service would set S3_PORT to a URL, which weed would read as its flag -s3.port.
    site.create_pod("s3", container, enableServiceLinks=False, volumes=[{"name": "data", "emptyDir": {}}])
    site.kubectl("label", "pod/s3", "app=s3")
    site.kubectl("expose", "pod/s3", "--port=8333")
    site.kubectl("wait", "pod/s3", "--for=condition=Ready", "--timeout=300s")
    return {
        "BUCKET": "backups",
        "RCLONE_CONFIG_STORE_TYPE": "s3",
        "RCLONE_CONFIG_STORE_PROVIDER": "SeaweedFS",
        "RCLONE_CONFIG_STORE_ENDPOINT": f"http://s3.{site.namespace}.svc:8333",
        "RCLONE_CONFIG_STORE_ACCESS_KEY_ID": key,
        "RCLONE_CONFIG_STORE_SECRET_ACCESS_KEY": secret,
    }
