"""Fits the clients of a draw to the ports' connection limits, and judges how the nodes treated them."""

import math
from collections import Counter
from collections.abc import Iterator
from itertools import cycle, islice

import faults
from cluster import REMOTE_TUBE, Cluster, Port
from crowd import Client
from draw import Draw
from loads import Group

EXCESS_CONNECTIONS = 128
# The test's own connections may not have closed yet.
SPARE_CONNECTIONS = 16
# A load that gets one of these no longer tests what it should.
MISTAKES = {"404", "405", "413", "BAD_FORMAT", "EXPECTED_CRLF", "JOB_TOO_BIG", "UNKNOWN_COMMAND"}


class Traffic:
    def __init__(self, draw: Draw, cluster: Cluster, groups: list[tuple[str, Group]]) -> None:
        self.draw = draw
        self.leader_ports = {cluster.leader.port + port for port in Port}
        self.beanstalk_port = cluster.leader.port
        # For each port, how many of its clients may find no room.
        self.excess: dict[int, int] = {}
        arrivals: list[tuple[float, Client]] = []
        for position, port in sorted({(group.position, group.port) for _, group in groups}):
            node = cluster.by_position()[position]
            room = node.connections_max(port) - SPARE_CONNECTIONS
            total_max = room + EXCESS_CONNECTIONS if draw.exceeds_connections else room
            sharing = [(load, group) for load, group in groups if (group.position, group.port) == (position, port)]
            # Each group's count is rounded up, which adds less than one client.
            scale = min(1, (total_max - len(sharing)) / sum(group.count or total_max for _, group in sharing))
            self.excess[node.port + port] = -room
            for load, group in sharing:
                count = math.ceil(scale * (group.count or total_max))
                self.excess[node.port + port] += count
                scripts = islice(cycle(group.scripts), count)
                arrivals += [(n / count, Client(load, node.port + port, script)) for n, script in enumerate(scripts)]
        # All groups connect during the same period, so that none takes a port for itself.
        self.clients = [client for _, client in sorted(arrivals, key=lambda arrival: arrival[0])]

    def fault_may_disconnect(self, client: Client) -> bool:
        if self.draw.fault is faults.frozen_shard:
            first_line = (client.script.handshake or client.script.payload)[:100].partition(b"\r\n")[0]
            return first_line.endswith(REMOTE_TUBE.encode())
        if self.draw.fault is faults.drain:
            return client.port in self.leader_ports
        return self.draw.fault is faults.no_majority

    def wrongly_disconnected(self) -> Iterator[Client]:
        refusals_left = self.excess.get(self.beanstalk_port, 0)
        for client in self.clients:
            if not client.was_disconnected or client.script.stalls() or self.fault_may_disconnect(client):
                continue
            if client.port == self.beanstalk_port:
                # A full beanstalkd port closes only new connections.
                if not client.seen and refusals_left > 0:
                    refusals_left -= 1
                else:
                    yield client
            # A full HTTP port also closes established connections.
            elif self.excess[client.port] <= 0 and (client.is_in_handshake or client.owed > 0):
                yield client

    def mistaken(self) -> Iterator[Client]:
        return (client for client in self.clients if not MISTAKES.isdisjoint(client.seen))

    def summary(self) -> Iterator[str]:
        for load in self.draw.loads:
            clients = [client for client in self.clients if client.load == load.__name__]
            closed = [client for client in clients if client.was_disconnected]
            seen = Counter("closed while stalling" if client.script.stalls() else "disconnected" for client in closed)
            for client in clients:
                seen.update(client.seen)
            outcomes = ", ".join(f"{count} x {word}" for word, count in seen.most_common())
            yield f"{load.__name__}, {len(clients)} clients: {outcomes or 'no reply read'}"
