"""The six register protocols, which differ in the number of servers and the number of replies that they wait for.

                        self-verifying data (w = 1)      generic data (w = f+1)       n
    reliable network    a-dissemination                  a-masking                    2f + w
    unreliable          U-dissemination                  U-masking                    3f + w
    synchronous         self-timed dissemination         self-timed masking           f + θ + w

Up to ``f`` of the ``n`` servers may be Byzantine.  Self-verifying data is signed by its writer.  A reader accepts a
value that has ``w`` *witnesses*, servers that report it.  Each ``n`` is the smallest for which a read always hears from
``w`` correct servers that have the last complete write.

Nobody may wait for more than n-f servers.  The U- variants write to that many and read from that many.  The two sets
share n-2f servers, of which f may lie, so n-3f ≥ w.  The a- variants write to all servers, so n-2f ≥ w.  The self-timed
ones also write to all, and a read takes n-θ replies, so n-θ-f ≥ w.  After their time bound all correct servers have
replied, and n-f replies are enough.

A read that overlaps no write returns the last value written.  If it overlaps a write, *regular* semantics promise
the old or the new value, and *safe* semantics promise nothing.  θ is explained at ``Variant.theta``.
"""

import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import IntEnum

from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.limits import DEFAULT_LIMITS


class Network(IntEnum):
    """A variant's assumption about messages between correct clients and servers."""

    RELIABLE = 0
    """Every message eventually arrives."""
    UNRELIABLE = 1
    """A message eventually arrives if it is resent often enough."""
    SYNCHRONOUS = 2
    """Every request gets its reply within a known time bound."""


@dataclass(frozen=True, slots=True)
class Variant:
    """A register protocol with its fault tolerance and number of servers.  Create one with the functions below."""

    name: str
    network: Network
    self_verifying: bool
    f: int
    n: int
    theta: int
    """Number of servers that may be silent without delaying an operation (θ)."""
    bound_s: float = math.inf

    def witnesses(self) -> int:
        """Return the number of servers that must report a value before a reader accepts it."""
        return 1 if self.self_verifying else self.f + 1

    def read_quorum(self, bound_has_passed: bool = False) -> int:
        """Return the number of replies needed by a read, or by a write's request for timestamps."""
        return self.n - (self.f if bound_has_passed else self.theta)

    def write_quorum(self) -> int:
        """Return the number of acknowledgements that a write waits for, or 0 if it is delivered in the background."""
        return self.n - self.f if self.network is Network.UNRELIABLE else 0


def a_dissemination(f: int) -> Variant:
    """Return the signed variant with regular semantics on 2f+1 servers.  A write returns before others can see it."""
    return _checked(Variant("a-dissemination", Network.RELIABLE, True, f, 2 * f + 1, f))


def a_masking(f: int) -> Variant:
    """Return the unsigned variant with safe semantics on 3f+1 servers.  A write returns before others can see it."""
    return _checked(Variant("a-masking", Network.RELIABLE, False, f, 3 * f + 1, f))


def u_dissemination(f: int) -> Variant:
    """Return the signed variant with regular semantics on 3f+1 servers.  A write is complete when it returns."""
    return _checked(Variant("U-dissemination", Network.UNRELIABLE, True, f, 3 * f + 1, f))


def u_masking(f: int) -> Variant:
    """Return the unsigned variant with safe semantics on 4f+1 servers.  A write is complete when it returns."""
    return _checked(Variant("U-masking", Network.UNRELIABLE, False, f, 4 * f + 1, f))


def self_timed_dissemination(f: int, theta: int, bound_s: float) -> Variant:
    """Return the signed variant with regular semantics on f+θ+1 servers.

    A server that takes longer than ``bound_s`` seconds to reply counts as faulty.
    """
    return _checked(Variant("self-timed-dissemination", Network.SYNCHRONOUS, True, f, f + theta + 1, theta, bound_s))


def self_timed_masking(f: int, theta: int, bound_s: float) -> Variant:
    """Return the unsigned variant with safe semantics on 2f+θ+1 servers.

    A server that takes longer than ``bound_s`` seconds to reply counts as faulty.
    """
    return _checked(Variant("self-timed-masking", Network.SYNCHRONOUS, False, f, 2 * f + theta + 1, theta, bound_s))


def all_variants(f: int, theta: int, bound_s: float) -> dict[str, Variant]:
    """Return all six variants by name."""
    asynchronous = [a_dissemination(f), a_masking(f), u_dissemination(f), u_masking(f)]
    self_timed = [self_timed_dissemination(f, theta, bound_s), self_timed_masking(f, theta, bound_s)]
    return {variant.name: variant for variant in asynchronous + self_timed}


def possible_variants(f: int, theta: int, bound_s: float) -> list[Variant]:
    """Return those of the six variants that exist with these numbers."""
    makers: list[Callable[[], Variant]] = [
        lambda: a_dissemination(f),
        lambda: a_masking(f),
        lambda: u_dissemination(f),
        lambda: u_masking(f),
        lambda: self_timed_dissemination(f, theta, bound_s),
        lambda: self_timed_masking(f, theta, bound_s),
    ]
    found = []
    for make in makers:
        with suppress(LocalError):
            found.append(make())
    return found


def _checked(variant: Variant) -> Variant:
    if variant.f < 0 or variant.n > DEFAULT_LIMITS.servers_max:
        raise LocalError(
            f"f={variant.f}: choose 0 or more, so that there are at most {DEFAULT_LIMITS.servers_max} servers"
        )
    if not 0 <= variant.theta <= variant.f:
        raise LocalError(f"theta={variant.theta}: choose it from 0 to f={variant.f}")
    if variant.network is Network.SYNCHRONOUS and not 0 < variant.bound_s < math.inf:
        raise LocalError(f"bound_s={variant.bound_s}: give the seconds within which every correct server answers")
    return variant
