"""An Adf.QueueServer worker on a WebSocket, or a producer on a kept-alive HTTP connection."""

import http.client
import itertools
import json
import sys
import time
import urllib.request

import websockets.exceptions
import websockets.sync.client

from events import ADDRESS, TUBE, paced_keys, report

# The one error that a client may repeat its request after, because the request had no effect.
NOT_SERVING = "this node is not serving clients"


def work_until_closed() -> None:
    with websockets.sync.client.connect(f"ws://{ADDRESS}/queue/json") as socket:
        for number in itertools.count():
            for action in ["pull", "delete"]:
                socket.send(json.dumps({"action": action, "requestid": str(number), "queue": TUBE}))
                reply = json.loads(socket.recv())
                if reply["result"] != "ok":
                    report("error", repr(reply))
                    time.sleep(0.2)
                    break
                if action == "pull":
                    report("run", reply["body"])


def work() -> None:
    urllib.request.urlopen(f"http://{ADDRESS}/queue/createqueue.json?queue={TUBE}&requestid=0", b"").close()
    while True:
        try:
            work_until_closed()
        except websockets.exceptions.ConnectionClosedOK:
            time.sleep(0.2)


def produce() -> None:
    connection = http.client.HTTPConnection(ADDRESS, timeout=30)
    for key in paced_keys():
        while True:
            connection.request("POST", f"/queue/rpush.json?queue={TUBE}&requestid={key}", key)
            result = json.load(connection.getresponse())["result"]
            if result == "ok":
                break
            if NOT_SERVING not in result:
                report("error", result)
            time.sleep(0.2)
        report("put", key)


if __name__ == "__main__":
    {"worker": work, "producer": produce}[sys.argv[1]]()
