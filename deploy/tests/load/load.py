"""Ordinary clients of a beanstalkd: some put numbered jobs, some work them off, and all connect again when they must.

  load.py HOST:PORT [PRODUCERS [WORKERS]]

Each line on standard output is one thing that a client saw, with the time: `put NAME SECONDS` (it was acknowledged, after so long),
`got NAME`, `error WHAT`. At SIGTERM producers stop; workers end when nothing has come for three seconds. Standard library only.
"""
import os
import random
import signal
import socket
import sys
import threading
import time

TUBE = os.environ.get("LOAD_TUBE", "load")
PATIENCE = 30  # longer than a put may wait for a new leader
PACE = 0.02  # between two puts of one producer
stopping = threading.Event()


def say(*words):
    sys.stdout.write(f"{time.time():.3f} {' '.join(map(str, words))}\n")
    sys.stdout.flush()


class Client:
    def __init__(self, host, port):
        self.socket = socket.create_connection((host, port), timeout=PATIENCE)
        self.file = self.socket.makefile("rb")

    def ask(self, line, body=None):
        self.socket.sendall(line.encode() + b"\r\n" + (b"" if body is None else body + b"\r\n"))
        answer = self.file.readline()
        if not answer.endswith(b"\r\n"):
            raise EOFError("closed")
        return answer.decode().split()


def for_ever(address, life, *words):
    """Lives one connection after the other, as a client with a reconnect does."""
    while not life(address, *words):
        time.sleep(random.uniform(0.01, 0.05))


def guarded(life):
    def lived(address, *words):
        try:
            return life(Client(*address), *words)
        except (OSError, EOFError) as error:
            say("error", type(error).__name__)
            return False
    return lived


@guarded
def produce(client, number, count=[0]):
    client.ask(f"use {TUBE}")
    while not stopping.is_set():
        count[0] += 1
        name = f"python{os.getpid()}-{number}-{count[0]}"
        begin = time.monotonic()
        answer = client.ask(f"put 0 0 30 {len(name)}", name.encode())
        if answer[0] == "INSERTED":
            say("put", name, f"{time.monotonic() - begin:.3f}")
        else:
            say("error", answer[0])
        time.sleep(PACE)
    return True


@guarded
def work(client):
    client.ask(f"watch {TUBE}")
    client.ask("ignore default")
    while True:
        answer = client.ask("reserve-with-timeout 3")
        if answer[0] == "RESERVED":
            say("got", client.file.read(int(answer[2]) + 2).decode().strip())
            if (answer := client.ask(f"delete {answer[1]}"))[0] != "DELETED":
                say("error", "delete", answer[0])
        elif answer[0] == "TIMED_OUT" and stopping.is_set():
            return True
        elif answer[0] not in ("TIMED_OUT", "DEADLINE_SOON"):
            say("error", answer[0])


def main(address, producers="4", workers="4"):
    host, port = address.rsplit(":", 1)
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    threads = [threading.Thread(target=for_ever, args=((host, int(port)), produce, number)) for number in range(int(producers))]
    threads += [threading.Thread(target=for_ever, args=((host, int(port)), work)) for _ in range(int(workers))]
    for thread in threads:
        thread.start()
    for thread in threads:
        while thread.is_alive():
            thread.join(0.2)  # in pieces, or the signal would wait, too


main(*sys.argv[1:])
