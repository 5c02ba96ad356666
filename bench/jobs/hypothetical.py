"""Replicas and clients with a protocol feature patched out, to measure that feature's cost (paper, Figure 5).

Run ``python -m qunfs.bench.jobs.hypothetical KIND MODULE ARGUMENTS``.  It restarts itself as pure Python, patches
the protocol, and runs the module.

An *authenticator* is the vector of MACs, one for each server, with which a replica vouches for its history of an
object.
"""

import os
import random
import runpy
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from qunfs import native

# These must be lazy, because the client depends on the MAC size, which may be patched first.
lazy from qunfs.protocol.client.server_choice import ServerSuspicion
lazy from qunfs.protocol.model import authenticator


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
"""Map from KIND to the function that patches the protocol.

"no-authenticators" still uses one byte per MAC, because an empty vector would be treated as missing.
"""


if __name__ == "__main__":
    if native.active():  # Compiled code would ignore the patch.
        os.execve(sys.executable, sys.orig_argv, {**os.environ, native.PURE: "1"})  # noqa: S606
    ASSUMPTIONS[sys.argv.pop(1)]()
    runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)
