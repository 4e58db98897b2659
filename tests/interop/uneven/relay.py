"""Forwards IPv4 packets between TUN devices, with a delay, a bandwidth and a loss rule for each direction.

Usage: relay.py FD...   The Nth descriptor is the device of the host whose address ends in N.

Each line of the standard input is a JSON array: source, destination and the fields of `Link`. An empty line confirms it.
"""

import heapq
import itertools
import json
import os
import select
import socket
import sys
import time
from collections import defaultdict
from dataclasses import dataclass

# A narrow link drops the packets that would wait longer, like a router with a full buffer.
BUFFER_SECONDS = 0.1


@dataclass
class Link:
    delay_ms: float = 0
    mbits: float | None = None
    # "all" drops every packet. "data" lets TCP connect and acknowledge, like a proxy that has stopped forwarding.
    drop: str | None = None
    # Restricts `drop` to one destination port.
    port: int | None = None
    busy_until: float = 0

    def drops(self, packet):
        if not self.drop or packet[9] != socket.IPPROTO_TCP:
            return False
        segment = packet[(packet[0] & 15) * 4:]
        has_data = len(segment) > (segment[12] >> 4) * 4
        return self.port in (None, int.from_bytes(segment[2:4], "big")) and (self.drop == "all" or has_data)

    def arrival(self, packet, now):
        """When the packet arrives, or None if it is lost."""
        if self.drops(packet) or self.busy_until > now + BUFFER_SECONDS:
            return None
        self.busy_until = max(self.busy_until, now) + (len(packet) * 8e-6 / self.mbits if self.mbits else 0)
        return self.busy_until + self.delay_ms / 1000


def main():
    devices = dict(enumerate(map(int, sys.argv[1:]), 1))
    links, in_flight, order = defaultdict(Link), [], itertools.count()
    while True:
        timeout = max(0, in_flight[0][0] - time.monotonic()) if in_flight else None
        for ready in select.select([sys.stdin, *devices.values()], [], [], timeout)[0]:
            if ready is sys.stdin:
                source, destination, fields = json.loads(sys.stdin.readline() or sys.exit())
                links[source, destination] = Link(**fields)
                print(flush=True)
                continue
            packet = os.read(ready, 65536)
            source, destination = packet[15], packet[19]
            if packet[0] >> 4 == 4 and (arrival := links[source, destination].arrival(packet, time.monotonic())):
                heapq.heappush(in_flight, (arrival, next(order), devices[destination], packet))
        while in_flight and in_flight[0][0] <= time.monotonic():
            os.write(*heapq.heappop(in_flight)[2:])


main()
