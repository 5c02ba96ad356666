"""Measure a correct client's throughput and latency while another client floods the replicas.

``python -m qunfs.bench.workloads.attack.flood --kind tiny``

The program starts its own replicas in a temporary directory, and cannot be aimed at any others.
"""

import argparse
import multiprocessing
import sys
import time
from pathlib import Path
from typing import Final

import trio

from qunfs import cluster
from qunfs.bench.harness.cpu_usage import rss_bytes
from qunfs.bench.harness.replicas import running_pids
from qunfs.bench.system import interruptible, temporary_replicas
from qunfs.bench.workloads.counters.counter_client import increment_of
from qunfs.client.driver.client import QuClient, open_client
from qunfs.cluster import Cluster
from qunfs.net.connection import Connection
from qunfs.net.reactor import Reactor
from qunfs.net.tls import Peer
from qunfs.objects import REGISTRY
from qunfs.objects.ids import FIRST_COUNTER
from qunfs.protocol.model.messages import QueryItem, pack_query

UNDER_WAY: Final = {"tiny": 500, "long": 20}
"""Number of queries kept in flight on each connection, by kind of flood."""
UPDATES: Final = 200
"""Number of concurrent increments in the flood "updates"."""
START_S: Final = 2.0
"""Time that the flood gets to start before the measurement begins."""


class Flooder:
    """A client that floods all replicas over many connections, sending a new query for each reply."""

    def __init__(self, config: Cluster, name: str, kind: str, connections: int) -> None:
        self._kind = kind
        self._next = 1 << 40
        self._reactor = Reactor(self, config.client_tls(name), config.peers)
        for server, entry in enumerate(config.servers):
            for _ in range(connections):
                self._reactor.dial(Peer("server", server), entry.host, entry.port, config.local_directory(server))

    def run(self) -> None:
        """Keep flooding until the process is terminated."""
        while True:
            self._reactor.poll(1.0)

    def on_connected(self, connection: Connection) -> None:
        """Send the initial burst of queries on a new connection."""
        self._send_queries(connection, UNDER_WAY[self._kind])

    def on_frames(self, batch: list[tuple[Connection, bytes]]) -> None:
        """Send one new query for each reply."""
        for connection, _ in batch:
            self._send_queries(connection, 1)

    def on_closed(self, connection: Connection, reason: str) -> None:
        """Print a warning, because replicas are not expected to close the connection."""
        print(f"flood: {connection.peer} closed the connection: {reason}", file=sys.stderr)

    def on_dial_failed(self, peer: Peer, reason: str) -> None:
        """Print a warning about the failed connection attempt."""
        print(f"flood: {peer}: {reason}", file=sys.stderr)

    def _send_queries(self, connection: Connection, times: int) -> None:
        """Send ``times`` queries for nonexistent objects: one object each if "tiny", else the most that are allowed."""
        items, objects = (1, 1) if self._kind == "tiny" else (256, 8)
        for _ in range(times):
            first = self._next
            self._next = self._next + items * objects
            ids = [tuple(range(first + i * objects, first + (i + 1) * objects)) for i in range(items)]
            connection.send(pack_query(1, tuple(QueryItem(some, (b"",) * objects, want_auth=True) for some in ids)))


def flood(directory: str, name: str, kind: str, connections: int) -> None:
    """Run the flooding client.  This is the entry point of the child process."""
    config = cluster.load(Path(directory))
    if kind == "updates":
        trio.run(update, config, name)
    else:
        Flooder(config, name, kind, connections).run()


async def update(config: Cluster, name: str) -> None:
    """Flood the replicas with concurrent counter increments until cancelled."""
    async with open_client(config, name, REGISTRY) as core, trio.open_nursery() as nursery:
        for number in range(UPDATES):
            nursery.start_soon(increment, core, FIRST_COUNTER + 1000 + number, [])


async def increment(core: QuClient, counter: int, latencies: list[float]) -> None:
    """Increment a counter in a closed loop until cancelled, appending each latency to ``latencies``."""
    call = increment_of(counter)
    while True:
        began = time.monotonic()
        await core.update(call)
        latencies.append(time.monotonic() - began)


async def measure(config: Cluster, loops: int, seconds: float) -> list[float]:
    """Run the correct client for ``seconds``, and return its sorted latencies."""
    latencies: list[float] = []
    async with open_client(config, config.clients[0].name, REGISTRY) as core:
        with trio.move_on_after(seconds):
            async with trio.open_nursery() as nursery:
                for number in range(loops):
                    nursery.start_soon(increment, core, FIRST_COUNTER + number, latencies)
    return sorted(latencies)


def main() -> None:
    """Measure the correct client first alone and then during the flood, and print both results."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kind", choices=["tiny", "long", "updates"], default="tiny")
    parser.add_argument("--faults", type=int, default=1)
    parser.add_argument("--connections", type=int, default=16, help="flooding connections to each replica")
    parser.add_argument("--loops", type=int, default=1, help="concurrent loops of the correct client")
    parser.add_argument("--seconds", type=float, default=5.0)
    parser.add_argument("--durability", choices=["sync", "async"], default="async")
    options = parser.parse_args()
    with interruptible(), temporary_replicas(options.faults, options.durability) as system:
        config = system.cluster
        arguments = (str(config.directory), config.clients[1].name, options.kind, options.connections)
        other = multiprocessing.get_context("spawn").Process(target=flood, args=arguments, daemon=True)
        for beside in ("nobody", f"a flood ({options.kind})"):
            if beside != "nobody":
                other.start()
                time.sleep(START_S)
            latencies = trio.run(measure, config, options.loops, options.seconds)
            p50_ms = p99_ms = 0.0
            if latencies:
                p50_ms = latencies[int(len(latencies) * 0.5)] * 1000
                p99_ms = latencies[int(len(latencies) * 0.99)] * 1000
            memory = max(map(rss_bytes, running_pids(config))) / (1 << 20)
            print(
                f"beside {beside}: {len(latencies) / options.seconds:,.0f} increments/s, p50 {p50_ms:.1f} ms, "
                f"p99 {p99_ms:.1f} ms; largest replica {memory:.0f} MiB",
                flush=True,
            )
        other.terminate()
        other.join()


if __name__ == "__main__":
    main()
