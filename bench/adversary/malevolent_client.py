"""Run a Byzantine client: ``python -m qunfs.bench.adversary.malevolent_client DIR --client NAME --kind KIND``.

The client has valid keys.  It attacks only clusters that were marked with :func:`may_be_attacked`, and connects only to
loopback, whatever addresses cluster.toml lists.  Its rate and duration are bounded.
"""

import argparse
import json
import os
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Final

from qunfs.base.formatting import plain
from qunfs.bench.adversary.attacks import KINDS, Attack
from qunfs.cluster import Cluster, load
from qunfs.net.connection import Connection, send_each
from qunfs.net.reactor import Reactor
from qunfs.net.stop_signals import StopSignals
from qunfs.net.tls import Peer
from qunfs.objects.ids import FIRST_COUNTER
from qunfs.protocol.model.errors import LocalError, QunfsError

LOOPBACK: Final = "127.0.0.1"
PERMISSION: Final = "may-be-attacked"
"""Name of the marker file that must exist in a cluster's directory before the cluster can be attacked."""
RATE_MAX: Final = 1000.0
SECONDS_MAX: Final = 600.0
TIMEOUT_S: Final = 0.1
"""Timeout for the replies to a round, after which the next round starts anyway."""
REDIAL_S: Final = 0.25
START_S: Final = 10.0
"""Timeout for the initial connection to a quorum."""


def may_be_attacked(cluster: Cluster) -> None:
    """Mark a cluster as open to attacks.  Use this only for clusters with disposable data."""
    (cluster.directory / PERMISSION).touch()


class MalevolentClient:
    """A client that sends an attack's messages over real connections."""

    def __init__(self, cluster: Cluster, name: str, attack: Attack) -> None:
        self._cluster = cluster
        self._attack = attack
        self.reactor = Reactor(self, cluster.client_tls(name), cluster.peers)
        self._connections: list[list[Connection]] = [[] for _ in range(cluster.n)]
        self._redial: dict[int, float] = dict.fromkeys(range(cluster.n), 0.0)
        """Map from each server that lacks a connection to the time of the next connection attempt."""
        self.rounds = self.sent = 0

    # ---- reactor callbacks

    def on_connected(self, connection: Connection) -> None:
        """Record a new connection to a server, and schedule another if the attack wants more."""
        same = self._connections[connection.peer.index]
        same.append(connection)
        if len(same) * self._cluster.n < self._attack.connections:
            self._redial[connection.peer.index] = 0.0

    def on_frames(self, batch: list[tuple[Connection, bytes]]) -> None:
        """Pass the servers' replies to the attack."""
        for connection, payload in batch:
            self._attack.receive(connection.peer.index, payload)

    def on_closed(self, connection: Connection, reason: str) -> None:  # noqa: ARG002 - the shape of a handler
        """Forget a closed connection, and schedule a reconnect."""
        self._connections[connection.peer.index].remove(connection)
        self._redial[connection.peer.index] = time.monotonic() + REDIAL_S

    def on_dial_failed(self, peer: Peer, reason: str) -> None:  # noqa: ARG002 - the shape of a handler
        """Schedule another connection attempt."""
        self._redial[peer.index] = time.monotonic() + REDIAL_S

    # ---- the attack

    def run(self, stopping: StopSignals, rate: float, seconds: float) -> None:
        """Attack at up to ``rate`` rounds per second, until a signal arrives or ``seconds`` have passed.

        Raise LocalError if no quorum can be reached at the start.
        """
        self._connect(stopping)
        print(json.dumps({"ready": True}), flush=True)
        end = time.monotonic() + seconds
        last = 0.0
        while stopping.signal is None:
            now = time.monotonic()
            if now >= end:
                break
            self._dial(now)
            next_at = last + 1 / rate
            if self._attack.awaits_replies and not self._attack.is_answered():
                next_at = max(next_at, last + TIMEOUT_S)
            if now < next_at:
                self.reactor.poll(min(next_at, end) - now)
                continue
            last = now
            self._strike()
            self.reactor.poll(0)

    def _strike(self) -> None:
        self._attack.wall_ns = time.time_ns()
        out = self._attack.round()
        chosen = {
            server: connections[self.rounds % len(connections)]
            for server, connections in enumerate(self._connections)
            if connections
        }
        send_each(chosen, out)
        self.rounds += 1
        self.sent += len(out)

    def _connect(self, stopping: StopSignals) -> None:
        end = time.monotonic() + START_S
        while sum(map(bool, self._connections)) < self._cluster.quorums.q and stopping.signal is None:
            now = time.monotonic()
            if now > end:
                raise LocalError(f"{self._cluster.directory}: no quorum of replicas runs here; start them first")
            self._dial(now)
            self.reactor.poll(REDIAL_S)

    def _dial(self, now: float) -> None:
        for server, at in list(self._redial.items()):
            if at <= now:
                del self._redial[server]
                port = self._cluster.servers[server].port
                directory = self._cluster.local_directory(server)
                self.reactor.dial(Peer("server", server), LOOPBACK, port, directory)


def main(arguments: Sequence[str] | None = None) -> int:
    """Attack until the time is up or SIGTERM arrives, print statistics as JSON, and return the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m qunfs.bench.adversary.malevolent_client",
        description="Attack one counter of a cluster that was made to be attacked, as a client with valid keys.",
        epilog="`qunfs bench attack` makes such clusters, and starts this. Kinds: "
        + " ".join(f"{name}: {str(kind.__doc__).rstrip()}" for name, kind in KINDS.items()),
    )
    parser.add_argument("directory", type=Path, metavar="DIR", help="the cluster's directory")
    parser.add_argument("--client", required=True, metavar="NAME", help="the client whose keys to use")
    parser.add_argument("--kind", choices=KINDS, required=True, help="how it attacks")
    parser.add_argument(
        "--target", type=int, default=FIRST_COUNTER, metavar="ID", help="the object id of the counter to attack"
    )
    parser.add_argument(
        "--rate", type=float, metavar="N", help="maximum rounds per second (default: depends on --kind)"
    )
    parser.add_argument("--files", type=int, nargs="+", metavar="ID", help="the objects to lease (default: the root)")
    parser.add_argument("--seconds", type=float, default=10.0, metavar="S", help="duration of the attack (default: 10)")
    options = parser.parse_args(arguments)
    rate = KINDS[options.kind].rounds_per_s if options.rate is None else options.rate
    if not 0 < rate <= RATE_MAX or not 0 < options.seconds <= SECONDS_MAX:
        parser.error(f"give a --rate of at most {RATE_MAX:.0f} and --seconds of at most {SECONDS_MAX:.0f}")
    try:
        cluster = load(options.directory)
        if not (cluster.directory / PERMISSION).exists():
            raise LocalError(f"{cluster.directory}: not made to be attacked; run: qunfs bench attack")
        chance = Random(os.urandom(16))  # noqa: S311 - nothing is secret
        attack = KINDS[options.kind](cluster.client(options.client).index, cluster.quorums, options.target, chance)
        attack.files = options.files or attack.files
        attack.protocol = cluster.protocol
        client = MalevolentClient(cluster, options.client, attack)
        stopping = StopSignals()
        stopping.listen()
        with stopping.waking(client.reactor):
            client.run(stopping, rate, options.seconds)
    except QunfsError as error:
        print(f"qunfs: {plain(str(error))}", file=sys.stderr)
        return 1
    print(json.dumps({"rounds": client.rounds, "sent": client.sent, "accepted": attack.accepted}), flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
