"""A producer or a worker of the HTTP API. Its connection stays open until the server closes it, also after an error response."""

import json
import sys
import time
from typing import Any

import urllib3

from events import ADDRESS, LEASE_SECONDS, TUBE, paced_keys, report

POOL = urllib3.PoolManager(retries=False, timeout=30)


def post(path: str, body: dict[str, Any]) -> Any:
    """Repeats the request until it succeeds. Only `not_serving` is no error, because the manual says that it had no effect."""
    while True:
        try:
            response = POOL.request("POST", f"http://{ADDRESS}/v1/queues/{TUBE}/{path}", json=body)
            if response.status < 300:
                return json.loads(response.data)
            if b'"not_serving"' not in response.data:
                report("error", f"{path}: {response.status} {response.data!r}")
        except urllib3.exceptions.HTTPError as error:
            report("error", f"{path}: {error!r}")
        time.sleep(0.2)


def work() -> None:
    while True:
        messages = post("pull", {"max": 10, "timeout_s": LEASE_SECONDS, "wait_s": 20})["messages"]
        for message in messages:
            report("run", message["body"]["to"])
        if messages:
            post("settle", {"ack": [message["lease_id"] for message in messages]})


def produce() -> None:
    for key in paced_keys():
        post("messages", {"body": {"to": key}})
        report("put", key)


if __name__ == "__main__":
    {"worker": work, "producer": produce}[sys.argv[1]]()
