"""greenstalk clients as an application first writes them: they have no timeout and never reconnect.

  naive.py HOST:PORT

Each of five tubes has one producer and one worker. The output is that of load.py, with the client's name as the last word.
"""

import itertools
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable

import greenstalk  # type: ignore[import-not-found]

TUBES = 5
PUT_INTERVAL_SECONDS = 0.25
JOB_SECONDS = 0.1
LAST_JOB = "stop"

stopping = threading.Event()


def say(*words: str) -> None:
    sys.stdout.write(f"{time.time():.3f} {' '.join(words)} {threading.current_thread().name}\n")


def produce(client: greenstalk.Client, tube: str) -> None:
    for number in itertools.count():
        if stopping.wait(PUT_INTERVAL_SECONDS):
            break
        client.put(f"{tube}-{number}")
        say("put", f"{tube}-{number}")
    client.put(LAST_JOB)


def work(client: greenstalk.Client, _: str) -> None:
    while (job := client.reserve()).body != LAST_JOB:
        say("got", job.body)
        time.sleep(JOB_SECONDS)
        client.delete(job)
    client.delete(job)


def run(role: Callable[[greenstalk.Client, str], None], tube: str) -> None:
    host, port = sys.argv[1].rsplit(":", 1)
    try:
        with greenstalk.Client((host, int(port)), use=tube, watch=tube) as client:
            role(client, tube)
    except (OSError, greenstalk.Error) as error:
        say("error", type(error).__name__)


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    tubes = [f"{socket.gethostname()}-{number}" for number in range(TUBES)]
    threads = [
        threading.Thread(target=run, args=(role, tube), name=f"{role.__name__}-{tube}") for tube in tubes for role in (produce, work)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


if __name__ == "__main__":
    main()
