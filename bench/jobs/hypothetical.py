"""Replicas and clients with a protocol feature patched out, to measure that feature's cost (paper, Figure 5).

Run ``python -m qunfs.bench.jobs.hypothetical replica DIR --server I --assume KIND`` and ``... client KIND
DIR``.  They monkey-patch the protocol, so both sides restart themselves as pure Python.

An *authenticator* is the vector of MACs, one for each server, with which a replica vouches for its history of an
object.
"""

import argparse
import logging
import os
import random
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from qunfs import native
from qunfs.cluster import load as load_cluster
from qunfs.protocol.model.errors import LocalError

# These must be lazy, because most of them depend on the MAC size, which `assume` changes first.
lazy from qunfs.bench.measure import client_loop
lazy from qunfs.cli.main import plain_errors
lazy from qunfs.host import processes
lazy from qunfs.protocol.client.server_choice import ServerSuspicion
lazy from qunfs.protocol.model import authenticator
lazy from qunfs.server import restarts


def _free_authenticators(mac_bytes: int) -> None:
    """Replace the authenticator with a stub whose MACs have ``mac_bytes`` bytes and are never computed or checked.

    Call this before importing any module that depends on the MAC size.
    """

    class StubAuthenticator:
        """An authenticator stub that accepts every history."""

        def __init__(self, _server: int, pair_keys: Mapping[int, bytes]) -> None:
            self._tags = authenticator.Tags(b"\1" * (mac_bytes * len(pair_keys)), b"")

        def set_incarnations(self, _numbers: Sequence[int]) -> None:
            """Ignore the servers' incarnation numbers, which the real authenticator's MACs depend on."""

        def tags(self, _obj: int, _history: object) -> authenticator.Tags:
            """Return the same constant MACs for every history."""
            return self._tags

        def invalid(self, _obj: int, _history: object, _mask: int, _macs: bytes) -> list[int]:
            """Return an empty list: no MAC is ever invalid."""
            return []

    replaced: Any = authenticator
    replaced.MAC_BYTES = mac_bytes
    replaced.Authenticator = StubAuthenticator


class _RandomOrder:
    """A replacement for the client's order of preference among the servers, which is shuffled for each request.

    Reading ``to_ask`` shuffles the order.  ``to_show`` and ``view``, which select the histories that a request carries,
    follow the latest shuffle.  They therefore select the histories of the quorum that was asked last.
    """

    def __init__(self, ordinary: Any, quorum: int) -> None:
        self._order = tuple(ordinary.to_ask)
        self._quorum = quorum

    @property
    def to_ask(self) -> tuple[int, ...]:
        self._order = tuple(random.sample(self._order, len(self._order)))
        return self._order

    @property
    def to_show(self) -> tuple[int, ...]:
        return self._order

    @property
    def view(self) -> int:
        return sum(1 << server for server in self._order[: self._quorum])


def _random_quorums() -> None:
    """Patch the client to use a random quorum for each request instead of the object's preferred quorum."""
    ordinary = ServerSuspicion.preference
    orders: dict[tuple[int, int], Any] = {}

    def preference(self: ServerSuspicion, obj: int) -> Any:
        known = orders.get((id(self), obj))
        if known is None:
            known = orders[id(self), obj] = _RandomOrder(ordinary(self, obj), self._quorums.q)
        return known

    replaced: Any = ServerSuspicion
    replaced.preference = preference


ASSUMPTIONS: Final[Mapping[str, Callable[[], None]]] = {
    "nothing": lambda: None,
    "zero-cost-authenticators": lambda: _free_authenticators(16),
    "no-authenticators": lambda: _free_authenticators(1),
    "random-quorums": _random_quorums,
}
"""Map from ``--assume`` value to the function that patches the protocol.

"no-authenticators" still uses one byte per MAC, because an empty vector would be treated as missing.
"""


def assume(kind: str) -> None:
    """Apply the patch ``kind`` to this process.  Raises LocalError if unpatchable compiled code is in use."""
    if native.active():
        raise LocalError("protocol variants run as pure Python only: set QUNFS_PURE=1")
    ASSUMPTIONS[kind]()


def _replica(options: argparse.Namespace) -> int:
    logging.basicConfig(stream=sys.stderr, level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    assume(options.assume)
    cluster = load_cluster(options.directory)
    cluster.data_directory(options.server)
    with processes.registered(cluster, options.server):
        return restarts.run(cluster, options.server, durability=options.durability)


def _client(options: argparse.Namespace) -> int:
    assume(options.assume)
    return client_loop.main()


def main() -> int:
    """Run a replica until SIGTERM, or run a client process.  Return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    roles = parser.add_subparsers(dest="role", required=True)
    replica = roles.add_parser("replica", help="run a replica")
    replica.add_argument("directory", type=Path, metavar="DIR", help="the cluster's directory")
    replica.add_argument("--server", type=int, required=True, metavar="I", help="the replica's number")
    replica.add_argument("--durability", choices=("sync", "async"), default="async")
    replica.add_argument("--assume", choices=ASSUMPTIONS, default="nothing", help="the protocol change to apply")
    client = roles.add_parser("client", help="run a client process of the counter benchmark")
    client.add_argument("assume", choices=ASSUMPTIONS, help="the protocol change to apply")
    client.add_argument("directory", type=Path, metavar="DIR", help="the directory of its log")
    options = parser.parse_args()
    if native.active():
        os.execve(sys.executable, sys.orig_argv, {**os.environ, native.PURE: "1"})  # noqa: S606
    with plain_errors("qunfs", 1):
        return _replica(options) if options.role == "replica" else _client(options)


if __name__ == "__main__":
    sys.exit(main())
