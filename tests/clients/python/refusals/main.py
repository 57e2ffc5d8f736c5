"""Prints how the library named by the argument reports refusals. See tests/clients/README.md."""

import asyncio
import os
import sys
from collections.abc import Callable, Iterable, Mapping

import aiostalk
import greenstalk
import pystalk
from beanstalk_exporter.client import BeanstalkClient

HOST, PORT = os.environ["ADDR"].rsplit(":", 1)
ADDRESS = HOST, int(PORT)
JOB = int(os.environ["FOREIGN_JOB"])


def report(command: str, call: Callable[[], object]) -> None:
    try:
        print(f"{command} returns {call()}")
    except Exception as error:
        print(f"{command} fails: {error!r}")


def with_greenstalk() -> None:
    client = greenstalk.Client(ADDRESS, use="foreign", watch="foreign")
    report("put", lambda: client.put("refused"))
    report("reserve", client.reserve)
    report("delete", lambda: client.delete(JOB))
    report("stats-job", lambda: client.stats_job(JOB))
    client.use("own")
    client.put("allowed")


def with_aiostalk() -> None:
    run = asyncio.new_event_loop().run_until_complete
    client = aiostalk.Client(ADDRESS, use="foreign", watch="foreign")
    run(client.connect())
    report("put", lambda: run(client.put(b"refused")))
    report("reserve", lambda: run(client.reserve()))
    report("delete", lambda: run(client.delete(JOB)))
    report("stats-job", lambda: run(client.stats_job(JOB)))
    run(client.use("own"))
    run(client.put(b"allowed"))
    run(client.close())


def with_pystalk() -> None:
    client = pystalk.BeanstalkClient(*ADDRESS)
    client.use("foreign")
    client.watch("foreign")
    report("put", lambda: client.put_job("refused"))
    report("reserve", lambda: client.reserve_job(0))
    report("delete", lambda: client.delete_job(JOB))
    report("stats-job", lambda: client.stats_job(JOB))
    client.use("own")
    client.put_job("allowed")


def with_exporter() -> None:
    client = BeanstalkClient(*ADDRESS, timeout=60)
    report("stats-tube", lambda: client.stats_tube("foreign"))
    tubes = client.list_tubes()
    assert "foreign" not in tubes, tubes


def print_tubes(tubes: Iterable[str], stats: Callable[[str], Mapping[str, object]]) -> None:
    for tube in tubes:
        print("ok", tube, stats(tube)["current-jobs-ready"])


def list_tubes(library: str) -> None:
    if library == "greenstalk":
        blocking = greenstalk.Client(ADDRESS)
        print_tubes(blocking.tubes(), blocking.stats_tube)
    elif library == "aiostalk":
        run = asyncio.new_event_loop().run_until_complete
        asynchronous = aiostalk.Client(ADDRESS)
        run(asynchronous.connect())
        print_tubes(run(asynchronous.tubes()), lambda tube: run(asynchronous.stats_tube(tube)))
        run(asynchronous.close())
    else:
        client = pystalk.BeanstalkClient(*ADDRESS) if library == "pystalk" else BeanstalkClient(*ADDRESS, timeout=60)
        print_tubes(client.list_tubes(), client.stats_tube)


PROGRAMS = {"greenstalk": with_greenstalk, "aiostalk": with_aiostalk, "pystalk": with_pystalk, "exporter": with_exporter}
if "LIST_ONLY" in os.environ:
    list_tubes(sys.argv[1])
else:
    PROGRAMS[sys.argv[1]]()
    print("ok allowed command")
