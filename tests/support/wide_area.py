"""A wide-area network between the machines of a private network, with delay, limited rates and loss.

The machines run real TCP.  Their packets pass through this program, because not every kernel has netem.
"""

import contextlib
import heapq
import json
import os
import random
import select
import shlex
import sys
import time
from pathlib import Path

from tests.support.long_line import device

_BUFFER_S = 0.1
_HOST_BYTE = 19
"""The offset of the last byte of the destination in an IPv4 header."""


def add_distant_machines(network, round_trips_ms, *, mbit, loss):
    """Add the machines named in ``round_trips_ms``.  The round trip between two is the larger of their times.

    Each can send ``mbit`` Mbit/s and receive as much.  The fraction ``loss`` of all packets is dropped.
    """
    network.add("router", "10.1.0.254")
    settings = shlex.quote(json.dumps([list(round_trips_ms.values()), mbit, loss]))
    network.run("router", f"cd {Path(__file__).parents[2]}; python -m {__name__} {settings} >/dev/null 2>&1")
    for number, machine in enumerate(round_trips_ms, 1):
        network.add(machine, f"10.1.0.{number}")
        network.run("router", f"ip link set wan{number} netns $(cat /run/machines/{machine}/pid)")
        # CUBIC is the usual default, and suffers more from loss than BBR.
        network.run(
            machine,
            f"""ip link delete eth0; ip link set wan{number} up; ip address add 10.1.0.{number} dev wan{number}
            ip route add 10.1.0.0/24 dev wan{number} congctl cubic""",
        )


class _Link:
    """One direction of a machine's link: a queue that drains at a fixed rate."""

    def __init__(self, mbit):
        self._byte_s = 8e-6 / mbit
        self._free_at = 0.0

    def carry(self, packet, now):
        """Return the time at which a packet has passed, or None if the queue is full."""
        if self._free_at > now + _BUFFER_S:
            return None
        self._free_at = max(now, self._free_at) + len(packet) * self._byte_s
        return self._free_at


def _route(round_trips_ms, mbit, loss):
    one_way_s = {device(b"wan%d" % number): ms / 2000 for number, ms in enumerate(round_trips_ms, 1)}
    if os.fork():
        return
    devices = dict(enumerate(one_way_s, 1))
    uplinks, downlinks = ({tun: _Link(mbit) for tun in one_way_s} for _ in range(2))
    events = []  # A packet is due twice: at the receiver's downlink, and after it.
    while True:
        wait_s = max(0, events[0][0] - time.monotonic()) if events else None
        for source in select.select(one_way_s, [], [], wait_s)[0]:
            packet = os.read(source, 2048)
            target = packet[0] >> 4 == 4 and devices.get(packet[_HOST_BYTE])
            if target and (sent := uplinks[source].carry(packet, time.monotonic())) and random.random() >= loss:
                heapq.heappush(events, (sent + max(one_way_s[source], one_way_s[target]), False, target, packet))
        while events and events[0][0] <= time.monotonic():
            due, has_arrived, target, packet = heapq.heappop(events)
            if has_arrived:
                with contextlib.suppress(OSError):  # The device is not up yet.
                    os.write(target, packet)
            elif received := downlinks[target].carry(packet, due):
                heapq.heappush(events, (received, True, target, packet))


if __name__ == "__main__":
    _route(*json.loads(sys.argv[1]))
